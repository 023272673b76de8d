//! Finds the frame of each row in a window's partition (manual, "Window Function Calls").

use std::cmp::Ordering;
use std::ops::Range;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::expr::function::Arithmetic;
use rowlock_sql_postgres::plan::expr::{FrameBound, FrameUnit, Function, Window};
use rowlock_sql_postgres::plan::types::Type;
use rust_decimal::Decimal;

use super::order::RowComparator;
use crate::compare_values;

const NO_TIME: Value = Value::Interval {
    months: 0,
    days: 0,
    micros: 0,
};

/// A sorted partition.
pub(super) struct Partition<'a> {
    window: &'a Window,
    /// The sort keys of each row.
    keys: Vec<&'a [Value]>,
    /// The groups of rows that are equal in the window's order. Without an order, all rows are peers.
    pub(super) peers: Vec<Range<usize>>,
}

/// Checks the value of the offset at the start or the end of a frame.
///
/// # Errors
/// Returns 22004 if it is null, and 22013 if it is negative.
pub(super) fn check_offset(offset: &Value, unit: FrameUnit, is_end: bool) -> Result<(), DbError> {
    let side = if is_end { "ending" } else { "starting" };
    let zero = match offset {
        Value::Null => {
            return Err(DbError::postgres(
                "22004",
                format!("frame {side} offset must not be null"),
            ));
        }
        Value::Interval { .. } => NO_TIME,
        _ => Value::Int(0),
    };
    let message = match unit {
        _ if compare_values(offset, &zero).is_ge() => return Ok(()),
        FrameUnit::Range => "invalid preceding or following size in window function".to_owned(),
        FrameUnit::Rows | FrameUnit::Groups => format!("frame {side} offset must not be negative"),
    };
    Err(DbError::postgres("22013", message))
}

/// Adds an offset to a sort key, or subtracts it. Integers become `numeric` and dates become timestamps.
fn shift(key: &Value, offset: &Value, subtracts: bool) -> Result<Value, DbError> {
    let function = match (offset, subtracts) {
        (Value::Interval { .. }, false) => Function::TimestampPlusInterval,
        (Value::Interval { .. }, true) => Function::TimestampMinusInterval,
        (_, false) => Function::Arithmetic(Arithmetic::Add, Type::Numeric),
        (_, true) => Function::Arithmetic(Arithmetic::Subtract, Type::Numeric),
    };
    let widen = |value: &Value| match value {
        Value::Int(n) => Value::Decimal(Decimal::from(*n)),
        other => other.clone(),
    };
    function.call(&[&widen(key), &widen(offset)])
}

impl<'a> Partition<'a> {
    /// Creates the partition whose rows have these sort keys.
    pub(super) fn new(
        window: &'a Window,
        keys: Vec<&'a [Value]>,
        order: &RowComparator,
    ) -> Partition<'a> {
        let mut end = 0;
        let groups = keys.chunk_by(|a, b| order.compare(b, a).is_eq());
        let peers = groups
            .map(|group| {
                end += group.len();
                end - group.len()..end
            })
            .collect();
        Partition {
            window,
            keys,
            peers,
        }
    }

    /// Returns the frame of a row in the peer group `group`. `offsets` holds the [checked](check_offset)
    /// offsets of the two bounds.
    pub(super) fn frame(
        &self,
        row: usize,
        group: usize,
        offsets: &[Value; 2],
    ) -> Result<Range<usize>, DbError> {
        let start = self.boundary(row, group, &offsets[0], false)?;
        let end = self.boundary(row, group, &offsets[1], true)?;
        Ok(start..end.max(start))
    }

    /// Returns the position of the first row of a frame, or the position after its last row.
    fn boundary(
        &self,
        row: usize,
        group: usize,
        offset: &Value,
        is_end: bool,
    ) -> Result<usize, DbError> {
        let frame = &self.window.frame;
        let count = self.keys.len();
        let (distance, precedes) = match if is_end { &frame.end } else { &frame.start } {
            FrameBound::Unbounded => return Ok(if is_end { count } else { 0 }),
            FrameBound::CurrentRow => (0, false),
            FrameBound::Offset { precedes, .. } if frame.unit != FrameUnit::Range => {
                let distance = offset.as_int().and_then(|n| usize::try_from(n).ok());
                (distance.unwrap_or(count).min(count), *precedes)
            }
            // A null key is within any distance of other null keys only.
            FrameBound::Offset { .. } if self.keys[row][0].is_null() => (0, false),
            FrameBound::Offset { precedes, .. } => {
                return self.range_boundary(row, offset, *precedes, is_end);
            }
        };
        let step = |from: usize| {
            if precedes {
                (from + usize::from(is_end)).saturating_sub(distance)
            } else {
                from + usize::from(is_end) + distance
            }
        };
        Ok(match frame.unit {
            FrameUnit::Rows => step(row).min(count),
            FrameUnit::Range | FrameUnit::Groups => self
                .peers
                .get(step(group))
                .map_or(count, |peers| peers.start),
        })
    }

    fn range_boundary(
        &self,
        row: usize,
        offset: &Value,
        precedes: bool,
        is_end: bool,
    ) -> Result<usize, DbError> {
        let sort = &self.window.sort[0];
        let limit = shift(&self.keys[row][0], offset, precedes != sort.descending)?;
        interrupt::reserve(size_of_val(&self.peers[..]))?;
        for peers in &self.peers {
            let ordering = match &self.keys[peers.start][0] {
                Value::Null if sort.nulls_first => continue,
                Value::Null => return Ok(peers.start),
                date @ Value::Date(_) => compare_values(&shift(date, &NO_TIME, false)?, &limit),
                key => compare_values(key, &limit),
            };
            match if sort.descending {
                ordering.reverse()
            } else {
                ordering
            } {
                Ordering::Greater => return Ok(peers.start),
                Ordering::Equal if !is_end => return Ok(peers.start),
                _ => {}
            }
        }
        Ok(self.keys.len())
    }
}
