//! Statement arguments for MySQL, MariaDB and SQLite, which take their type from the value.

use rowlock_model::{DbError, ErrorClass, Value};
use sqlx::{Arguments, Encode, Type};

/// Adds an argument, typed according to its variant. Decimals and temporal values are sent as text,
/// which MySQL converts and SQLite's own functions expect.
///
/// # Errors
/// Fails if the value is an interval or an array, with `unsupported` as the message, or if sqlx
/// cannot encode it. In both cases the error has the code `code`.
pub(super) fn add<A: Arguments>(
    arguments: &mut A,
    value: &Value,
    code: &str,
    unsupported: &str,
) -> Result<(), DbError>
where
    i64: for<'q> Encode<'q, A::Database> + Type<A::Database>,
    Option<i64>: for<'q> Encode<'q, A::Database> + Type<A::Database>,
    f64: for<'q> Encode<'q, A::Database> + Type<A::Database>,
    Vec<u8>: for<'q> Encode<'q, A::Database> + Type<A::Database>,
    String: for<'q> Encode<'q, A::Database> + Type<A::Database>,
{
    let added = match value {
        Value::Null => arguments.add(None::<i64>),
        Value::Bool(b) => arguments.add(i64::from(*b)),
        Value::Int(i) => arguments.add(*i),
        Value::Float(x) => arguments.add(*x),
        Value::Bytes(bytes) => arguments.add(bytes.to_vec()),
        Value::Text(_)
        | Value::Decimal(_)
        | Value::Date(_)
        | Value::Time(_)
        | Value::Timestamp(_) => arguments.add(value.to_string()),
        Value::TimestampTz(micros) => arguments.add(Value::Timestamp(*micros).to_string()),
        Value::Interval { .. } | Value::Array(_) => {
            return Err(DbError::new(ErrorClass::Invalid, code, unsupported));
        }
    };
    added.map_err(|cause| DbError::new(ErrorClass::Invalid, code, cause.to_string()))
}
