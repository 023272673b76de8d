//! Placeholders for the carried values that a setup stores, but that the simulator cannot compute.
//!
//! Examples are the input `POINT EMPTY` and the default `ST_MakePoint(0, 0)`. Such a value must not stop a
//! check that never reads it. When a setup script ends, each column that holds a placeholder is marked as
//! [unmodeled](crate::plan::catalog::Column::unmodeled), so no checked statement sees one.

use rowlock_model::{DbError, ErrorClass, Value};

use super::carried_in;
use crate::plan::types::Type;
use crate::plan::types::convert::{Conversion, convert};

/// The first character of a placeholder. PostgreSQL allows it in no text.
const MARK: char = '\0';

/// Returns a placeholder of the type `ty`. It includes `source`, so that a unique index can tell two apart.
pub(in crate::plan) fn new(source: &Value, ty: Type) -> Value {
    let placeholder = Value::text(format!("{MARK}{source}"));
    match ty {
        Type::Array(_) => Value::Array([placeholder].into()),
        _ => placeholder,
    }
}

/// Converts input text to the type `to`, or to a placeholder if that input is not modeled. `modifier` is
/// the value of `pg_attribute.atttypmod`.
pub(in crate::plan) fn parse_or_new(
    text: &Value,
    modifier: &Value,
    to: Type,
) -> Result<Value, DbError> {
    let modifier = match (carried_in(to), modifier) {
        (Some(ty), Value::Int(stored)) => ty.stored_modifier(*stored as i32),
        _ => None,
    };
    let conversion = Conversion {
        from: Type::Unknown,
        to,
        modifier,
        explicit: false,
        labels: None,
    };
    match convert(text, conversion) {
        Err(error) if error.class == ErrorClass::Unsupported => Ok(new(text, to)),
        result => result,
    }
}

/// Returns whether a value is a placeholder, or is an array or a row that contains one.
pub fn is_in(value: &Value) -> bool {
    match value {
        Value::Text(text) => text.contains(MARK),
        Value::Array(items) => items.iter().any(is_in),
        _ => false,
    }
}
