//! Decodes PostgreSQL values from the text format (simple protocol) and the binary format (extended
//! protocol).
//!
//! Types without their own `Value` variant are returned as text. In binary format, types whose
//! encoding is not their text (`tsvector`, ranges and others) are returned as
//! [`Value::Bytes`]; cast them to `text` to read them.

use std::net::{Ipv4Addr, Ipv6Addr};

use rowlock_model::Value;
use rust_decimal::Decimal;

use super::types::{TypeNames, element_type};
use crate::{array, iso, numeric};

/// The wire format of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The form that the type's output function prints.
    Text,
    /// The form that the type's send function writes.
    Binary,
}

/// Microseconds from 1970-01-01 to PostgreSQL's epoch, 2000-01-01.
pub(super) const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// Days from 1970-01-01 to PostgreSQL's epoch.
pub(super) const EPOCH_DAYS: i32 = 10_957;

/// Decodes a non-null value. Unrecognized forms are returned as text or bytes.
pub fn value(oid: u32, format: Format, bytes: &[u8], types: &TypeNames) -> Value {
    match format {
        Format::Text => {
            let text = String::from_utf8_lossy(bytes);
            from_text(oid, &text, types).unwrap_or_else(|| Value::text(text.as_ref()))
        }
        Format::Binary => {
            from_binary(oid, bytes, types).unwrap_or_else(|| match std::str::from_utf8(bytes) {
                Ok(text) if is_text_in_binary(oid, types) => Value::text(text),
                _ => Value::Bytes(bytes.into()),
            })
        }
    }
}

/// Returns whether the binary format of a type is the same as its text.
fn is_text_in_binary(oid: u32, types: &TypeNames) -> bool {
    matches!(
        oid,
        18 | 19 | 25 | 114 | 142 | 194 | 705 | 1042 | 1043 | 2278
    ) || types.user_type(oid).is_some_and(|t| t.is_enum)
}

fn from_text(oid: u32, text: &str, types: &TypeNames) -> Option<Value> {
    if let Some(item) = element_type(oid).or_else(|| types.user_type(oid)?.element) {
        return array_from_text(item, text, types);
    }
    match oid {
        16 => Some(Value::Bool(text == "t")),
        17 => bytes_from_hex(text).map(|b| Value::Bytes(b.into())),
        20 | 21 | 23 | 26 | 28 | 29 | 5069 => text.parse().ok().map(Value::Int),
        700 => text.parse::<f32>().ok().map(|x| Value::Float(f64::from(x))),
        701 => text.parse().ok().map(Value::Float),
        1082 => iso::date(text).map(Value::Date),
        1083 => iso::time(text).map(Value::Time),
        1114 => iso::timestamp(text).map(Value::Timestamp),
        1184 => iso::timestamp_with_zone(text).map(Value::TimestampTz),
        1186 => interval(text),
        1700 => decimal(text),
        _ => None,
    }
}

/// Converts an `inet` or a `cidr` to its output text.
fn network_address(bytes: &[u8]) -> Option<String> {
    let [_family, mask, is_cidr, _size, address @ ..] = bytes else {
        return None;
    };
    let host = match <[u8; 16]>::try_from(address).map(u128::from_be_bytes) {
        // The server prints an IPv4-compatible address in dotted notation.
        Ok(bits @ 0x1_0000..=0xffff_ffff) => format!("::{}", Ipv4Addr::from_bits(bits as u32)),
        Ok(bits) => Ipv6Addr::from_bits(bits).to_string(),
        Err(_) => Ipv4Addr::from(<[u8; 4]>::try_from(address).ok()?).to_string(),
    };
    Some(
        if *is_cidr == 0 && usize::from(*mask) == 8 * address.len() {
            host
        } else {
            format!("{host}/{mask}")
        },
    )
}

fn from_binary(oid: u32, bytes: &[u8], types: &TypeNames) -> Option<Value> {
    if element_type(oid).is_some() || types.user_type(oid).is_some_and(|t| t.element.is_some()) {
        return array_from_binary(bytes, types);
    }
    match oid {
        16 => Some(Value::Bool(bytes.first()? != &0)),
        17 => Some(Value::Bytes(bytes.into())),
        20 | 5069 => read_i64(bytes).map(Value::Int),
        21 => Some(Value::Int(
            i16::from_be_bytes(bytes.try_into().ok()?).into(),
        )),
        23 => read_i32(bytes).map(|i| Value::Int(i.into())),
        24 | 26 | 28 | 29 | 2205 | 2206 => Some(Value::Int(
            u32::from_be_bytes(bytes.try_into().ok()?).into(),
        )),
        27 => {
            let block = u32::from_be_bytes(bytes.get(..4)?.try_into().ok()?);
            let item = u16::from_be_bytes(bytes.get(4..)?.try_into().ok()?);
            Some(Value::text(format!("({block},{item})")))
        }
        700 => Some(Value::Float(
            f32::from_be_bytes(bytes.try_into().ok()?).into(),
        )),
        650 | 869 => network_address(bytes).map(Value::text),
        701 => Some(Value::Float(f64::from_be_bytes(bytes.try_into().ok()?))),
        829 => {
            let octets: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            Some(Value::text(octets.join(":")))
        }
        1082 => Some(Value::Date(match read_i32(bytes)? {
            infinite @ (i32::MAX | i32::MIN) => infinite,
            days => days.checked_add(EPOCH_DAYS)?,
        })),
        1083 => read_i64(bytes).map(Value::Time),
        1114 => Some(Value::Timestamp(to_unix_epoch(read_i64(bytes)?)?)),
        1184 => Some(Value::TimestampTz(to_unix_epoch(read_i64(bytes)?)?)),
        1186 => Some(Value::Interval {
            micros: read_i64(bytes.get(..8)?)?,
            days: read_i32(bytes.get(8..12)?)?,
            months: read_i32(bytes.get(12..)?)?,
        }),
        1700 => decimal(&numeric::decode(bytes)?),
        2950 => uuid(bytes).map(Value::text),
        3220 => {
            let lsn = read_i64(bytes)? as u64;
            Some(Value::text(format!("{:X}/{:X}", lsn >> 32, lsn as u32)))
        }
        // `jsonb` is a version byte followed by the text.
        3802 => std::str::from_utf8(bytes.get(1..)?).ok().map(Value::text),
        _ => None,
    }
}

/// Converts from PostgreSQL's epoch to the Unix epoch, preserving `infinity` and `-infinity`.
fn to_unix_epoch(micros: i64) -> Option<i64> {
    match micros {
        i64::MAX | i64::MIN => Some(micros),
        micros => micros.checked_add(EPOCH_MICROS),
    }
}

fn read_i64(bytes: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(bytes.try_into().ok()?))
}

fn read_i32(bytes: &[u8]) -> Option<i32> {
    Some(i32::from_be_bytes(bytes.try_into().ok()?))
}

fn uuid(bytes: &[u8]) -> Option<String> {
    let hex = hex::encode(bytes);
    (hex.len() == 32).then(|| {
        [
            &hex[..8],
            &hex[8..12],
            &hex[12..16],
            &hex[16..20],
            &hex[20..],
        ]
        .join("-")
    })
}

fn bytes_from_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("\\x")?).ok()
}

/// Parses a `numeric`. Values that do not fit a `Decimal` (`NaN`, or more than 28 digits) are
/// returned as text.
fn decimal(text: &str) -> Option<Value> {
    match Decimal::from_str_exact(text) {
        Ok(decimal) => Some(Value::Decimal(decimal)),
        Err(_) => Some(Value::text(text)),
    }
}

/// Parses an interval in `IntervalStyle = postgres`, such as `1 year 2 mons -3 days +04:05:06.7`.
fn interval(text: &str) -> Option<Value> {
    let mut months = 0i32;
    let mut days = 0i32;
    let mut micros = 0i64;
    let mut words = text.split(' ');
    while let Some(word) = words.next() {
        if word.contains(':') {
            micros = iso::signed_time(word)?;
            continue;
        }
        let count: i32 = word.parse().ok()?;
        match words.next()? {
            "year" | "years" => months = months.checked_add(count.checked_mul(12)?)?,
            "mon" | "mons" => months = months.checked_add(count)?,
            "day" | "days" => days = count,
            _ => return None,
        }
    }
    Some(Value::Interval {
        months,
        days,
        micros,
    })
}

/// Parses an array literal such as `{1,NULL,"a \"b\""}`, which may be nested. Arrays with
/// nondefault lower bounds are left as text.
fn array_from_text(item: u32, text: &str, types: &TypeNames) -> Option<Value> {
    let mut rest = text;
    let array = array_items(item, &mut rest, types)?;
    rest.is_empty().then_some(array)
}

fn array_items(item: u32, rest: &mut &str, types: &TypeNames) -> Option<Value> {
    *rest = rest.strip_prefix('{')?;
    let mut items = Vec::new();
    if let Some(after) = rest.strip_prefix('}') {
        *rest = after;
        return Some(Value::Array(items.into()));
    }
    loop {
        items.push(if rest.starts_with('{') {
            array_items(item, rest, types)?
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let mut text = String::new();
            let mut chars = quoted.char_indices();
            loop {
                match chars.next()?.1 {
                    '"' => break,
                    '\\' => text.push(chars.next()?.1),
                    other => text.push(other),
                }
            }
            *rest = chars.as_str();
            value(item, Format::Text, text.as_bytes(), types)
        } else {
            let end = rest.find([',', '}'])?;
            let (text, after) = rest.split_at(end);
            *rest = after;
            match text {
                "NULL" => Value::Null,
                text => value(item, Format::Text, text.as_bytes(), types),
            }
        });
        let separator = rest.chars().next()?;
        *rest = &rest[1..];
        match separator {
            ',' => {}
            '}' => return Some(Value::Array(items.into())),
            _ => return None,
        }
    }
}

fn array_from_binary(bytes: &[u8], types: &TypeNames) -> Option<Value> {
    let (oid, items) = array::split(bytes).ok()?;
    let decode = |item: Option<&[u8]>| {
        item.map_or(Value::Null, |bytes| {
            value(oid, Format::Binary, bytes, types)
        })
    };
    Some(Value::Array(items.into_iter().map(decode).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(oid: u32, text: &str) -> String {
        value(oid, Format::Text, text.as_bytes(), &TypeNames::default()).to_string()
    }

    #[test]
    fn times_read_as_the_server_prints_them() {
        assert_eq!(text(1082, "2026-11-30"), "2026-11-30");
        assert_eq!(
            text(1114, "1999-12-31 23:59:59.25"),
            "1999-12-31 23:59:59.25"
        );
        assert_eq!(
            text(1184, "2026-11-30 05:30:00+05:30"),
            "2026-11-30 00:00:00+00"
        );
        assert_eq!(
            text(1184, "2026-11-29 23:00:00-01"),
            "2026-11-30 00:00:00+00"
        );
        assert_eq!(text(1186, "1 year 2 mons 1 day"), "1 year 2 mons 1 day");
        assert_eq!(text(1186, "-00:00:01.5"), "-00:00:01.5");
    }

    #[test]
    fn arrays_keep_nulls_and_quoted_items() {
        let array = value(
            1009,
            Format::Text,
            br#"{a,NULL,"NULL","b \"c\"",""}"#,
            &TypeNames::default(),
        );
        let expected = [
            Value::from("a"),
            Value::Null,
            Value::from("NULL"),
            Value::from("b \"c\""),
            Value::from(""),
        ];
        assert_eq!(array, Value::Array(expected.into()));
        assert_eq!(text(1007, "{{1,2},{3,4}}"), "{{1,2},{3,4}}");
        // `Value::Array` cannot represent other lower bounds.
        assert_eq!(text(1007, "[0:1]={1,2}"), "[0:1]={1,2}");
    }

    #[test]
    fn numerics_keep_scale_or_fall_back_to_text() {
        assert_eq!(text(1700, "1.10"), "1.10");
        assert_eq!(text(1700, "NaN"), "NaN");
        let long = "1".repeat(40);
        assert_eq!(text(1700, &long), long);
    }
}
