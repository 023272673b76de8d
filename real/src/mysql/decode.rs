//! Decodes MySQL values from the text protocol and from the binary protocol of prepared statements.

use mysql_common::constants::ColumnType;
use mysql_common::io::ParseBuf;
use mysql_common::value::{BinValue, Value as WireValue, ValueDeserializer};
use rowlock_codec::iso;
use rowlock_model::Value;
use rowlock_model::value::civil;
use rust_decimal::Decimal;

use super::packet::ColumnDefinition;

/// The wire format of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Binary,
}

/// Decodes a text protocol value. Unrecognized forms are returned as text.
pub(super) fn from_text(column: &ColumnDefinition, bytes: &[u8]) -> Value {
    let text = String::from_utf8_lossy(bytes);
    let decoded = match column.kind {
        1 | 2 | 3 | 8 | 9 | 13 => match text.parse() {
            Ok(i) => Some(Value::Int(i)),
            // The value exceeds the range of a signed integer.
            Err(_) => decimal(&text),
        },
        0 | 246 => decimal(&text),
        4 => text.parse::<f32>().ok().map(|x| Value::Float(x.into())),
        5 => text.parse().ok().map(Value::Float),
        10 => iso::date(&text).map(Value::Date),
        11 => iso::signed_time(&text).map(Value::Time),
        7 | 12 => iso::timestamp(&text).map(Value::Timestamp),
        _ => None,
    };
    decoded.unwrap_or_else(|| string_or_bits(column, bytes))
}

fn decimal(text: &str) -> Option<Value> {
    Decimal::from_str_exact(text).ok().map(Value::Decimal)
}

/// Decodes strings, binary strings and bit fields.
fn string_or_bits(column: &ColumnDefinition, bytes: &[u8]) -> Value {
    match column.kind {
        16 if bytes.len() <= 8 => {
            let bits = bytes.iter().fold(0u64, |n, b| n << 8 | u64::from(*b));
            Value::Int(bits as i64)
        }
        // Numbers, dates and JSON also report the binary character set, but are text.
        249..=254 if column.is_binary => Value::Bytes(bytes.into()),
        _ => Value::text(String::from_utf8_lossy(bytes).as_ref()),
    }
}

/// Consumes a binary protocol value. Returns `None` if it is malformed.
pub(super) fn from_binary(column: &ColumnDefinition, buffer: &mut ParseBuf<'_>) -> Option<Value> {
    // Only integers, floating-point numbers and temporal values are not sent as their text.
    if !matches!(column.kind, 1..=5 | 7..=13) {
        return Some(from_text(column, buffer.checked_eat_lenenc_str()?));
    }
    let kind = ColumnType::try_from(column.kind).ok()?;
    let parsed = buffer.parse::<ValueDeserializer<BinValue>>((kind, column.flags));
    let time = |days: i64, [hours, minutes, seconds]: [u8; 3], micros: u32| {
        let seconds = i64::from(hours) * 3600 + i64::from(minutes) * 60 + i64::from(seconds);
        days * civil::DAY_MICROS + seconds * 1_000_000 + i64::from(micros)
    };
    Some(match parsed.ok()?.0 {
        WireValue::Int(number) => Value::Int(number),
        WireValue::UInt(number) => {
            i64::try_from(number).map_or_else(|_| Value::Decimal(number.into()), Value::Int)
        }
        WireValue::Float(number) => Value::Float(number.into()),
        WireValue::Double(number) => Value::Float(number),
        WireValue::Date(year, month, day, hours, minutes, seconds, micros) => {
            let days = civil::days(year.into(), month.into(), day.into());
            match kind {
                ColumnType::MYSQL_TYPE_DATE => Value::Date(i32::try_from(days).ok()?),
                _ => Value::Timestamp(time(days, [hours, minutes, seconds], micros)),
            }
        }
        WireValue::Time(is_negative, days, hours, minutes, seconds, micros) => {
            let micros = time(days.into(), [hours, minutes, seconds], micros);
            Value::Time(if is_negative { -micros } else { micros })
        }
        WireValue::NULL | WireValue::Bytes(_) => return None,
    })
}
