//! Encodes arguments in PostgreSQL's binary format.
//!
//! `Null` is sent without a type, so that the server infers one. Every other value has the type of
//! its variant (`Int` is `int8`, `Text` is `text`). A statement that needs another type must cast
//! the argument (`$1::jsonb`); otherwise the server's error is returned.

use rowlock_model::Value;

use super::decode::{EPOCH_DAYS, EPOCH_MICROS};
use super::types::array_type;
use crate::{array, numeric};

/// The reason why a value has no binary form.
pub type EncodeError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the type OID of an argument, or 0 to let the server infer it.
pub fn oid(value: &Value) -> u32 {
    match value {
        Value::Null => 0,
        Value::Bool(_) => 16,
        Value::Int(_) => 20,
        Value::Float(_) => 701,
        Value::Decimal(_) => 1700,
        Value::Text(_) => 25,
        Value::Bytes(_) => 17,
        Value::Date(_) => 1082,
        Value::Time(_) => 1083,
        Value::Timestamp(_) => 1114,
        Value::TimestampTz(_) => 1184,
        Value::Interval { .. } => 1186,
        // An array without a non-null element is sent as `text[]`.
        Value::Array(items) => array_type(item_oid(items)).unwrap_or(1009),
    }
}

fn item_oid(items: &[Value]) -> u32 {
    items.iter().map(oid).find(|oid| *oid != 0).unwrap_or(25)
}

/// Appends the binary form of a value. Returns `false` for null, which has none.
pub fn write(value: &Value, out: &mut Vec<u8>) -> Result<bool, EncodeError> {
    match value {
        Value::Null => return Ok(false),
        Value::Bool(b) => out.push(u8::from(*b)),
        Value::Int(i) => out.extend(i.to_be_bytes()),
        Value::Float(x) => out.extend(x.to_be_bytes()),
        Value::Decimal(decimal) => {
            out.extend(numeric::encode(&decimal.to_string()).ok_or("invalid decimal")?);
        }
        Value::Text(text) => out.extend(text.as_bytes()),
        Value::Bytes(bytes) => out.extend(bytes.iter()),
        Value::Date(infinite @ (i32::MAX | i32::MIN)) => out.extend(infinite.to_be_bytes()),
        Value::Date(days) => out.extend(days.wrapping_sub(EPOCH_DAYS).to_be_bytes()),
        Value::Time(micros) => out.extend(micros.to_be_bytes()),
        Value::Timestamp(infinite @ (i64::MAX | i64::MIN))
        | Value::TimestampTz(infinite @ (i64::MAX | i64::MIN)) => {
            out.extend(infinite.to_be_bytes());
        }
        Value::Timestamp(micros) | Value::TimestampTz(micros) => {
            out.extend(micros.wrapping_sub(EPOCH_MICROS).to_be_bytes());
        }
        Value::Interval {
            months,
            days,
            micros,
        } => {
            out.extend(micros.to_be_bytes());
            out.extend(days.to_be_bytes());
            out.extend(months.to_be_bytes());
        }
        Value::Array(items) => array(items, out)?,
    }
    Ok(true)
}

fn array(items: &[Value], out: &mut Vec<u8>) -> Result<(), EncodeError> {
    let item = item_oid(items);
    if items.iter().any(|v| !v.is_null() && oid(v) != item) {
        return Err("all elements of an array argument must have the same type".into());
    }
    if array_type(item).is_none() {
        return Err("arrays of arrays are not supported as arguments".into());
    }
    out.extend(array::header(item, items, (!items.is_empty()).then_some(1)));
    for value in items {
        let mut bytes = Vec::new();
        let length = if write(value, &mut bytes)? {
            i32::try_from(bytes.len())?
        } else {
            -1
        };
        out.extend(length.to_be_bytes());
        out.extend(bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rust_decimal::Decimal;

    use super::*;
    use crate::postgres::decode::{Format, value};
    use crate::postgres::types::TypeNames;

    /// Encoding and then decoding a value returns the original.
    #[test]
    fn binary_forms_round_trip() {
        let decimal = |text: &str| Value::Decimal(Decimal::from_str_exact(text).unwrap());
        let values = [
            Value::Int(-1),
            Value::Bool(true),
            Value::from("ä"),
            Value::Date(0),
            Value::Timestamp(1),
            Value::TimestampTz(-1),
            Value::TimestampTz(i64::MAX),
            Value::Interval {
                months: -1,
                days: 2,
                micros: 3,
            },
            Value::Array([Value::Int(1), Value::Null].into()),
            Value::Array([].into()),
            decimal("0"),
            decimal("0.00"),
            decimal("0.0001"),
            decimal("-12345.6789"),
            decimal("10000"),
            decimal("100000000.5"),
            decimal("0.00001"),
        ];
        for original in values {
            let mut bytes = Vec::new();
            write(&original, &mut bytes).unwrap();
            let read = value(
                oid(&original),
                Format::Binary,
                &bytes,
                &TypeNames::default(),
            );
            assert_eq!(read, original);
        }
    }
}
