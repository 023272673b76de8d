//! Comparison and ordering of values of the same type.

use std::cmp::Ordering;

use rowlock_engine::interrupt;
use rowlock_model::{Value, comparisons};

use super::{Compare, Comparison};
use crate::plan::types::datetime::interval_span;
use crate::plan::types::{Type, composite, json, network, range};

impl Compare {
    /// Returns whether an ordering satisfies the operator.
    #[inline]
    pub fn holds(self, ordering: Ordering) -> bool {
        match self {
            Compare::Eq => ordering == Ordering::Equal,
            Compare::Ne => ordering != Ordering::Equal,
            Compare::Lt => ordering == Ordering::Less,
            Compare::Le => ordering != Ordering::Greater,
            Compare::Gt => ordering == Ordering::Greater,
            Compare::Ge => ordering != Ordering::Less,
        }
    }

    /// Returns the commutator: the equivalent operator with its operands swapped.
    #[must_use]
    pub fn flipped(self) -> Compare {
        match self {
            Compare::Lt => Compare::Gt,
            Compare::Le => Compare::Ge,
            Compare::Gt => Compare::Lt,
            Compare::Ge => Compare::Le,
            same => same,
        }
    }

    /// Returns the operator's SQL symbol.
    pub fn symbol(self) -> &'static str {
        match self {
            Compare::Eq => "=",
            Compare::Ne => "<>",
            Compare::Lt => "<",
            Compare::Le => "<=",
            Compare::Gt => ">",
            Compare::Ge => ">=",
        }
    }
}

/// Orders two non-NULL values of the same type. Inside arrays, NULL sorts last. NaN equals itself
/// and is greater than any other float.
///
/// # Panics
/// Panics if the values are of different kinds, which indicates a bug in the plan.
#[inline]
pub fn order(a: &Value, b: &Value, by: &Comparison) -> Ordering {
    let ordering = order_unrecorded(a, b, by);
    comparisons::record(ordering, (a, b));
    ordering
}

fn order_unrecorded(a: &Value, b: &Value, by: &Comparison) -> Ordering {
    match (a, b) {
        (Value::Int(x), Value::Int(y)) => x.cmp(y),
        (Value::Text(x), Value::Text(y)) => {
            interrupt::charge(x.len() + y.len());
            match by {
                Comparison::Char => x.trim_end_matches(' ').cmp(y.trim_end_matches(' ')),
                Comparison::Enum(ty) => {
                    let at = |s: &str| ty.labels.iter().position(|l| &**l == s);
                    at(x).cmp(&at(y))
                }
                Comparison::Plain => x.cmp(y),
                Comparison::Citext => x.to_lowercase().cmp(&y.to_lowercase()),
                Comparison::Row(fields) => order_rows(x, y, fields),
                Comparison::Range(element) => range::order(x, y, *element),
                Comparison::Network => network::order(x, y),
                Comparison::Tid => {
                    let x = x.split(',');
                    let y = y.split(',');
                    x.map(|n| (n.len(), n)).cmp(y.map(|n| (n.len(), n)))
                }
                Comparison::Jsonb if x == y => Ordering::Equal,
                Comparison::Jsonb => match (json::parse(x), json::parse(y)) {
                    (Some(x), Some(y)) => x.order(&y),
                    _ => panic!("compared {a:?} with {b:?} as jsonb"),
                },
            }
        }
        (Value::Bool(x), Value::Bool(y)) => x.cmp(y),
        (Value::Decimal(x), Value::Decimal(y)) => x.cmp(y),
        (Value::Float(x), Value::Float(y)) => x
            .partial_cmp(y)
            .unwrap_or_else(|| x.is_nan().cmp(&y.is_nan())),
        (Value::Timestamp(x), Value::Timestamp(y))
        | (Value::TimestampTz(x), Value::TimestampTz(y))
        | (Value::Time(x), Value::Time(y)) => x.cmp(y),
        (Value::Date(x), Value::Date(y)) => x.cmp(y),
        (
            Value::Interval {
                months: m1,
                days: d1,
                micros: u1,
            },
            Value::Interval {
                months: m2,
                days: d2,
                micros: u2,
            },
        ) => interval_span(*m1, *d1, *u1).cmp(&interval_span(*m2, *d2, *u2)),
        (Value::Bytes(x), Value::Bytes(y)) => {
            interrupt::charge(x.len());
            x.cmp(y)
        }
        (Value::Array(x), Value::Array(y)) => {
            interrupt::charge(size_of_val(&**x));
            for (a, b) in x.iter().zip(y.iter()) {
                let each = match (a.is_null(), b.is_null()) {
                    (true, true) => Ordering::Equal,
                    (true, false) => Ordering::Greater,
                    (false, true) => Ordering::Less,
                    (false, false) => order(a, b, by),
                };
                if each != Ordering::Equal {
                    return each;
                }
            }
            x.len().cmp(&y.len())
        }
        _ => panic!("compared {a:?} with {b:?}"),
    }
}

/// Orders two composite values, given as text.
#[cold]
fn order_rows(a: &str, b: &str, fields: &[(Type, Comparison)]) -> Ordering {
    let values = |row| composite::values(row, fields.iter().map(|(ty, _)| *ty));
    let a = values(a);
    let b = values(b);
    let pairs = a.iter().zip(&b).zip(fields);
    pairs
        .map(|((a, b), (_, by))| sort_order(a, b, by, false, false))
        .find(|ordering| ordering.is_ne())
        .unwrap_or(Ordering::Equal)
}

/// Evaluates `a op b`. Returns `None` (unknown) if either value is NULL.
#[inline(always)]
pub fn compare(op: Compare, a: &Value, b: &Value, by: &Comparison) -> Option<bool> {
    match (a, b, by) {
        _ if comparisons::is_recording() => compare_recorded(op, a, b, by),
        (Value::Int(a), Value::Int(b), _) => Some(op.holds(a.cmp(b))),
        // Fast path: equality can reject strings of different lengths without reading them.
        (Value::Text(a), Value::Text(b), Comparison::Plain)
            if op == Compare::Eq && a.len() < 1024 =>
        {
            Some(a == b)
        }
        (Value::Null, ..) | (_, Value::Null, _) => None,
        _ => Some(op.holds(order_unrecorded(a, b, by))),
    }
}

#[cold]
fn compare_recorded(op: Compare, a: &Value, b: &Value, by: &Comparison) -> Option<bool> {
    let ordering = (!a.is_null() && !b.is_null()).then(|| order_unrecorded(a, b, by))?;
    comparisons::record_operator(|ordering| op.holds(ordering), ordering, (a, b));
    Some(op.holds(ordering))
}

/// Returns whether two values are equal, treating NULL as equal to NULL. Used for `DISTINCT`,
/// grouping and `IS NOT DISTINCT FROM`.
pub fn is_not_distinct(a: &Value, b: &Value, by: &Comparison) -> bool {
    match (a.is_null(), b.is_null()) {
        (true, true) => true,
        (false, false) => order(a, b, by) == Ordering::Equal,
        _ => false,
    }
}

/// Orders two values of a sort key, honoring its direction and NULL placement.
pub fn sort_order(
    a: &Value,
    b: &Value,
    by: &Comparison,
    descending: bool,
    nulls_first: bool,
) -> Ordering {
    let null = if nulls_first {
        Ordering::Less
    } else {
        Ordering::Greater
    };
    match (a.is_null(), b.is_null()) {
        (true, true) => Ordering::Equal,
        (true, false) => null,
        (false, true) => null.reverse(),
        (false, false) if descending => order(b, a, by),
        (false, false) => order(a, b, by),
    }
}

/// Evaluates a row comparison, given each pair of fields and how it is compared.
pub fn compare_fields<'v>(
    op: Compare,
    fields: impl Iterator<Item = (&'v Value, &'v Value, &'v Comparison)>,
) -> Option<bool> {
    match op {
        Compare::Eq | Compare::Ne => {
            let mut unknown = false;
            for (a, b, by) in fields {
                match compare(Compare::Eq, a, b, by) {
                    Some(true) => {}
                    Some(false) => return Some(op == Compare::Ne),
                    None => unknown = true,
                }
            }
            (!unknown).then_some(op == Compare::Eq)
        }
        _ => {
            for (a, b, by) in fields {
                if a.is_null() || b.is_null() {
                    return None;
                }
                let ordering = order(a, b, by);
                if ordering != Ordering::Equal {
                    return Some(op.holds(ordering));
                }
            }
            Some(op.holds(Ordering::Equal))
        }
    }
}
