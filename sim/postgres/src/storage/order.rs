//! The sort order of values and keys in indexes.

use std::cmp::Ordering;

use rowlock_engine::interrupt;
use rowlock_model::{Value, comparisons};

/// Compares two values of the same type in B-tree order, with NULLs last. Text is compared bytewise
/// (collation "C").
///
/// # Panics
/// Panics if the types are not comparable. An index column holds values of a single type.
#[inline]
pub fn compare_values(a: &Value, b: &Value) -> Ordering {
    let ordering = compare_unrecorded(a, b);
    comparisons::record(ordering, (a, b));
    ordering
}

fn compare_unrecorded(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Null, Value::Null) => Ordering::Equal,
        (Value::Null, _) => Ordering::Greater,
        (_, Value::Null) => Ordering::Less,
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Int(a), Value::Int(b)) => a.cmp(b),
        (Value::Float(a), Value::Float(b)) => compare_floats(*a, *b),
        (Value::Decimal(a), Value::Decimal(b)) => a.cmp(b),
        (Value::Text(a), Value::Text(b)) => compare_bytes(a.as_bytes(), b.as_bytes()),
        (Value::Bytes(a), Value::Bytes(b)) => compare_bytes(a, b),
        (Value::Date(a), Value::Date(b)) => a.cmp(b),
        (Value::Time(a), Value::Time(b))
        | (Value::Timestamp(a), Value::Timestamp(b))
        | (Value::TimestampTz(a), Value::TimestampTz(b)) => a.cmp(b),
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
        (Value::Array(a), Value::Array(b)) => {
            interrupt::charge(size_of_val(&**a));
            let differs = a.iter().zip(b.iter()).map(|(x, y)| compare_values(x, y));
            let first = differs.into_iter().find(|order| order.is_ne());
            first.unwrap_or_else(|| a.len().cmp(&b.len()))
        }
        // An index on one numeric type can be searched with another.
        (Value::Int(a), Value::Float(b)) => compare_floats(*a as f64, *b),
        (Value::Float(a), Value::Int(b)) => compare_floats(*a, *b as f64),
        (Value::Int(a), Value::Decimal(b)) => rust_decimal::Decimal::from(*a).cmp(b),
        (Value::Decimal(a), Value::Int(b)) => a.cmp(&rust_decimal::Decimal::from(*b)),
        (a, b) => panic!("cannot compare {a:?} and {b:?}"),
    }
}

/// Returns the same value for all values that [`compare_values`] considers equal.
pub(crate) fn representative(value: &Value) -> Value {
    match value {
        Value::Decimal(number) => match i64::try_from(*number) {
            Ok(integer) if number.fract().is_zero() => Value::Int(integer),
            _ => Value::Decimal(number.normalize()),
        },
        Value::Float(number) if number.fract() == 0.0 => Value::Int(*number as i64),
        Value::Interval {
            months,
            days,
            micros,
        } => Value::Int(interval_span(*months, *days, *micros) as i64),
        Value::Array(items) => Value::Array(items.iter().map(representative).collect()),
        other => other.clone(),
    }
}

#[inline]
fn compare_bytes(a: &[u8], b: &[u8]) -> Ordering {
    interrupt::charge(a.len().min(b.len()));
    a.cmp(b)
}

/// Compares floats. NaN equals itself and is greater than all other values, and -0 equals 0
/// (PostgreSQL manual, section 8.1.3).
fn compare_floats(a: f64, b: f64) -> Ordering {
    match a.partial_cmp(&b) {
        Some(order) => order,
        None => a.is_nan().cmp(&b.is_nan()),
    }
}

/// Returns the length of an interval in microseconds for comparison, assuming 30-day months and
/// 24-hour days.
fn interval_span(months: i32, days: i32, micros: i64) -> i128 {
    let days = i128::from(months) * 30 + i128::from(days);
    days * 86_400_000_000 + i128::from(micros)
}

/// Compares two keys column by column. `order` holds the `DESC` and `NULLS FIRST` flags of each
/// column. A shorter key equals every key that it is a prefix of.
#[inline]
pub fn compare_keys(a: &[Value], b: &[Value], order: &[(bool, bool)]) -> Ordering {
    // Most keys are a single integer, and key comparison is the most frequent operation. Without
    // this fast path, a statement executes about 10% more instructions.
    if let ([Value::Int(a)], [Value::Int(b)], [(false, _)]) = (a, b, order)
        && !comparisons::is_recording()
    {
        return a.cmp(b);
    }
    compare_any_keys(a, b, order)
}

fn compare_any_keys(a: &[Value], b: &[Value], order: &[(bool, bool)]) -> Ordering {
    for ((a, b), (descending, nulls_first)) in a.iter().zip(b).zip(order) {
        let compared = match (a.is_null(), b.is_null()) {
            (true, true) => Ordering::Equal,
            (true, false) if *nulls_first => Ordering::Less,
            (true, false) => Ordering::Greater,
            (false, true) if *nulls_first => Ordering::Greater,
            (false, true) => Ordering::Less,
            (false, false) if *descending => compare_values(b, a),
            (false, false) => compare_values(a, b),
        };
        if compared.is_ne() {
            return compared;
        }
    }
    Ordering::Equal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nulls_and_directions() {
        let null = [Value::Null];
        let one = [Value::Int(1)];
        let two = [Value::Int(2)];
        assert_eq!(compare_keys(&one, &two, &[(false, false)]), Ordering::Less);
        assert_eq!(compare_keys(&one, &two, &[(true, true)]), Ordering::Greater);
        assert_eq!(
            compare_keys(&null, &two, &[(false, false)]),
            Ordering::Greater
        );
        assert_eq!(compare_keys(&null, &two, &[(true, true)]), Ordering::Less);
        assert_eq!(compare_keys(&[], &two, &[(true, true)]), Ordering::Equal);
    }

    #[test]
    fn equal_keys_have_one_footprint_name() {
        let name = |value| {
            crate::storage::object::name::key(
                rowlock_sql_postgres::plan::catalog::RelationId(1),
                &[value],
            )
        };
        let decimal = |digits, scale| Value::Decimal(rust_decimal::Decimal::new(digits, scale));
        assert_eq!(name(decimal(15, 1)), name(decimal(150, 2)));
        assert_eq!(name(decimal(20, 1)), name(Value::Int(2)));
        assert_eq!(name(Value::Float(-0.0)), name(Value::Float(0.0)));
        assert_ne!(name(decimal(15, 1)), name(Value::Int(1)));
    }

    #[test]
    fn nan_is_the_greatest_number() {
        // SELECT 'NaN'::float8 > 'Infinity'::float8, 'NaN'::float8 = 'NaN'::float8: t, t.
        let nan = Value::Float(f64::NAN);
        assert_eq!(
            compare_values(&nan, &Value::Float(f64::INFINITY)),
            Ordering::Greater
        );
        assert_eq!(compare_values(&nan, &nan), Ordering::Equal);
    }
}
