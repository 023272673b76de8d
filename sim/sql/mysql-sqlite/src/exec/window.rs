//! Executes window functions.

use std::cmp::Ordering;
use std::ops::Range;

use rowlock_engine::interrupt;
use rowlock_model::Value;
use rust_decimal::Decimal;

use super::Executor;
use super::group::AggregateInput;
use super::select::compare_key;
use crate::exec::eval::{Frame, Tuple, eval};
use crate::exec::storage::{Stop, Storage};
use crate::limits;
use crate::plan::expr::{FrameBound, Window, WindowFrame, WindowKind};
use crate::plan::query::{Cte, SortBy, SortKey};
use crate::value::{as_decimal, as_int_rounded, compare};

/// An input row for window functions: either source rows or the values of a group.
pub(super) type WindowInput = (Vec<Option<Tuple>>, Vec<Value>);

impl<'e, S: Storage> Executor<'e, S> {
    /// Computes the value of every window function for each input row.
    pub(super) fn windows(
        &mut self,
        windows: &[Window],
        inputs: &[WindowInput],
        with: &[Cte],
        outer: Option<&Frame<'_>>,
    ) -> Result<Vec<Vec<Value>>, Stop> {
        let mut values = vec![Vec::new(); inputs.len()];
        for window in windows {
            let column = self.window(window, inputs, with, outer)?;
            for (row, value) in values.iter_mut().zip(column) {
                row.push(value);
            }
        }
        Ok(values)
    }

    fn window(
        &mut self,
        window: &Window,
        inputs: &[WindowInput],
        with: &[Cte],
        outer: Option<&Frame<'_>>,
    ) -> Result<Vec<Value>, Stop> {
        let mut keys = Vec::new();
        for (tuples, group) in inputs {
            limits::work(1)?;
            let frame = Frame {
                rows: tuples,
                group,
                windows: &[],
                with,
                outer,
            };
            let mut partition = Vec::new();
            for (key, _) in &window.partition {
                partition.push(eval(key, &frame, self)?);
            }
            let mut order = Vec::new();
            for key in &window.order {
                if let SortBy::Expr(by) = &key.by {
                    order.push(eval(by, &frame, self)?);
                }
            }
            let args = self.values(&window.args, &frame)?;
            let sample = match &window.kind {
                WindowKind::Aggregate(aggregate) => self.aggregate_input(aggregate, &frame)?,
                _ => None,
            };
            keys.push((partition, order, args, sample));
        }
        let same_partition = |a: usize, b: usize| {
            let pairs = keys[a].0.iter().zip(&keys[b].0).zip(&window.partition);
            pairs
                .map(|((a, b), (_, by))| compare(*by, a, b))
                .find(|ordering| *ordering != Ordering::Equal)
                .unwrap_or(Ordering::Equal)
        };
        let by_order = |a: usize, b: usize| {
            let pairs = keys[a].1.iter().zip(&keys[b].1).zip(&window.order);
            pairs
                .map(|((a, b), key)| compare_key(key, a, b))
                .find(|ordering| *ordering != Ordering::Equal)
                .unwrap_or(Ordering::Equal)
        };
        let mut indexes: Vec<usize> = (0..inputs.len()).collect();
        interrupt::sort_by(&mut indexes, &|a, b| {
            same_partition(*a, *b).then_with(|| by_order(*a, *b))
        })?;
        let mut values = vec![Value::Null; inputs.len()];
        let mut begin = 0;
        while begin < indexes.len() {
            let mut end = begin + 1;
            while end < indexes.len() && same_partition(indexes[begin], indexes[end]).is_eq() {
                end += 1;
            }
            let rows = &indexes[begin..end];
            let partition_rows = Partition {
                rows,
                order: &window.order,
                keys: &keys,
            };
            let mut dense = 0;
            for (i, row) in rows.iter().enumerate() {
                limits::work(rows.len())?;
                let peers = partition_rows.peers(i);
                dense += i64::from(peers.start == i);
                let args = &keys[*row].2;
                let value_of_row = |at: Option<&usize>| {
                    let value = at.and_then(|at| keys[*at].2.first());
                    value.cloned().unwrap_or(Value::Null)
                };
                let shifted = |by: i64| {
                    let index = by.saturating_add(i as i64);
                    let found = usize::try_from(index).ok().and_then(|p| rows.get(p));
                    match found {
                        Some(other) => keys[*other].2.first().cloned(),
                        None => args.get(2).cloned(),
                    }
                    .unwrap_or(Value::Null)
                };
                let number = || args.get(1).and_then(as_int_rounded).unwrap_or(1);
                let frame = &rows[partition_rows.frame(&window.frame, i)];
                values[*row] = match &window.kind {
                    WindowKind::RowNumber => Value::Int(i as i64 + 1),
                    WindowKind::Rank => Value::Int(peers.start as i64 + 1),
                    WindowKind::DenseRank => Value::Int(dense),
                    WindowKind::Ntile => {
                        let parts = args.first().and_then(as_int_rounded).unwrap_or(1);
                        Value::Int(ntile_bucket(
                            i,
                            rows.len(),
                            usize::try_from(parts).unwrap_or(1).max(1),
                        ))
                    }
                    WindowKind::PercentRank => Value::Float(match rows.len() {
                        1 => 0.0,
                        count => peers.start as f64 / (count - 1) as f64,
                    }),
                    WindowKind::CumeDist => Value::Float(peers.end as f64 / rows.len() as f64),
                    WindowKind::Lag => shifted(number().saturating_neg()),
                    WindowKind::Lead => shifted(number()),
                    WindowKind::FirstValue => value_of_row(frame.first()),
                    WindowKind::LastValue => value_of_row(frame.last()),
                    WindowKind::NthValue => {
                        let index = usize::try_from(number().saturating_sub(1)).ok();
                        value_of_row(index.and_then(|index| frame.get(index)))
                    }
                    WindowKind::Aggregate(aggregate) => {
                        let samples = frame.iter().filter_map(|r| keys[*r].3.clone());
                        self.aggregate(aggregate, samples.collect())?
                    }
                };
            }
            begin = end;
        }
        Ok(values)
    }
}

/// The precomputed values of an input row: partition keys, sort keys, arguments and aggregate
/// input.
type RowKeys = (Vec<Value>, Vec<Value>, Vec<Value>, Option<AggregateInput>);

/// The rows of a partition, in sort order.
struct Partition<'k> {
    rows: &'k [usize],
    order: &'k [SortKey],
    keys: &'k [RowKeys],
}

impl Partition<'_> {
    /// Returns the range of a row's peers: the rows with equal sort keys, including itself.
    fn peers(&self, row: usize) -> Range<usize> {
        let is_peer = |other: &usize| {
            let a = &self.keys[self.rows[row]].1;
            let b = &self.keys[*other].1;
            let mut pairs = a.iter().zip(b).zip(self.order);
            pairs.all(|((a, b), key)| compare_key(key, a, b).is_eq())
        };
        let start = self.rows.iter().position(is_peer).unwrap_or(row);
        let end = self.rows.iter().rposition(is_peer).unwrap_or(row) + 1;
        start..end
    }

    /// Returns the range of rows in a row's frame.
    fn frame(&self, frame: &WindowFrame, row: usize) -> Range<usize> {
        let count = self.rows.len();
        let peers = if frame.by_rows {
            row..row + 1
        } else {
            self.peers(row)
        };
        let has_offset =
            |bound| matches!(bound, FrameBound::Preceding(_) | FrameBound::Following(_));
        let start = match frame.start {
            FrameBound::UnboundedPreceding => 0,
            FrameBound::UnboundedFollowing => count,
            FrameBound::Preceding(n) if frame.by_rows => row.saturating_sub(n as usize),
            FrameBound::Following(n) if frame.by_rows => row + n as usize,
            bound if has_offset(bound) && self.sort_value(row).is_some() => {
                let min_offset = distance(bound);
                let within = |at: &usize| self.distance(row, *at).is_some_and(|d| d >= min_offset);
                (0..count).find(within).unwrap_or(count)
            }
            _ => peers.start,
        };
        let end = match frame.end {
            FrameBound::UnboundedPreceding => 0,
            FrameBound::UnboundedFollowing => count,
            FrameBound::Preceding(n) if frame.by_rows => (row + 1).saturating_sub(n as usize),
            FrameBound::Following(n) if frame.by_rows => row + 1 + n as usize,
            bound if has_offset(bound) && self.sort_value(row).is_some() => {
                let max_offset = distance(bound);
                let within = |at: &usize| self.distance(row, *at).is_some_and(|d| d <= max_offset);
                (0..count).rfind(within).map_or(0, |at| at + 1)
            }
            _ => peers.end,
        };
        let end = end.min(count);
        start.min(end)..end
    }

    /// Returns the value of the single sort key, or `None` if it is NULL.
    fn sort_value(&self, at: usize) -> Option<Decimal> {
        let value = self.keys[self.rows[at]].1.first()?;
        (!value.is_null()).then(|| as_decimal(value))
    }

    /// Returns the difference between two rows' sort values, in the direction of the sort.
    fn distance(&self, from: usize, to: usize) -> Option<Decimal> {
        let distance = self.sort_value(to)?.saturating_sub(self.sort_value(from)?);
        Some(if self.order[0].descending {
            -distance
        } else {
            distance
        })
    }
}

fn distance(bound: FrameBound) -> Decimal {
    match bound {
        FrameBound::Preceding(n) => -Decimal::from(n),
        FrameBound::Following(n) => Decimal::from(n),
        FrameBound::UnboundedPreceding
        | FrameBound::CurrentRow
        | FrameBound::UnboundedFollowing => Decimal::ZERO,
    }
}

/// Returns a row's 1-based `NTILE` bucket. The first buckets get one extra row if needed.
fn ntile_bucket(at: usize, count: usize, parts: usize) -> i64 {
    let size = count / parts;
    let larger = count % parts;
    let in_larger = larger * (size + 1);
    let tile = if at < in_larger {
        at / (size + 1)
    } else {
        larger + (at - in_larger) / size.max(1)
    };
    tile as i64 + 1
}
