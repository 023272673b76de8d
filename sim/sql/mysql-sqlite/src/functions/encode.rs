//! MySQL and MariaDB functions that convert between strings and bytes: hexadecimal, Base64 and
//! UUIDs.

use base64::alphabet;
use base64::engine::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD};
use rowlock_model::{Dialect, Value};

use super::{Function, as_bytes};
use crate::errors;
use crate::exec::storage::Stop;
use crate::value::{as_int_rounded, mysql_text};

/// Evaluates one of these functions. No argument may be NULL.
///
/// # Errors
/// Returns MySQL's error 1411 if the argument is not a valid UUID.
pub(crate) fn call(function: Function, args: &[Value]) -> Result<Value, Stop> {
    let text = || mysql_text(&args[0]);
    let swapped = args.get(1).and_then(as_int_rounded).unwrap_or(0) != 0;
    Ok(match function {
        Function::Unhex => unhex(&text()).map_or(Value::Null, bytes),
        Function::ToBase64 => Value::text(to_base64(&as_bytes(&args[0], Dialect::MySql))),
        Function::FromBase64 => from_base64(&text()).map_or(Value::Null, bytes),
        Function::IsUuid => Value::Int(i64::from(parse_uuid(&text()).is_some())),
        Function::UuidToBin => {
            let Some(uuid) = parse_uuid(&text()) else {
                return Err(incorrect_string_value(&text(), "uuid_to_bin"));
            };
            bytes(if swapped {
                // Reorder the time fields so that the most significant comes first.
                [&uuid[6..8], &uuid[4..6], &uuid[..4], &uuid[8..]].concat()
            } else {
                uuid
            })
        }
        _ => {
            let value = as_bytes(&args[0], Dialect::MySql);
            if value.len() != 16 {
                return Err(incorrect_string_value(&text(), "bin_to_uuid"));
            }
            let uuid = if swapped {
                [&value[4..8], &value[2..4], &value[..2], &value[8..]].concat()
            } else {
                value
            };
            let digits = hex::encode(uuid);
            let part = |range: std::ops::Range<usize>| &digits[range];
            let parts = [
                part(0..8),
                part(8..12),
                part(12..16),
                part(16..20),
                part(20..32),
            ];
            Value::text(parts.join("-"))
        }
    })
}

fn incorrect_string_value(text: &str, function: &str) -> Stop {
    let message = format!("Incorrect string value: '{text}' for function {function}");
    errors::mysql(1411, "HY000", message).into()
}

fn bytes(bytes: Vec<u8>) -> Value {
    Value::Bytes(bytes.into())
}

/// Decodes hexadecimal digits. An odd number of digits is padded with a leading zero.
pub(crate) fn unhex(text: &str) -> Option<Vec<u8>> {
    let padding = "0".repeat(text.len() % 2);
    hex::decode(padding + text).ok()
}

/// Parses a UUID in a format that MySQL accepts: with dashes, without dashes, or with dashes inside
/// braces.
fn parse_uuid(text: &str) -> Option<Vec<u8>> {
    let inner = text.strip_prefix('{').and_then(|t| t.strip_suffix('}'));
    let has_dashes = |text: &str| {
        let mut chars = text.char_indices();
        text.len() == 36 && chars.all(|(at, c)| (c == '-') == matches!(at, 8 | 13 | 18 | 23))
    };
    let digits = match inner.unwrap_or(text) {
        text if has_dashes(text) => text.replace('-', ""),
        _ if text.len() == 32 => text.to_owned(),
        _ => return None,
    };
    unhex(&digits)
}

/// Encodes as Base64 in lines of 76 characters, as the servers do.
fn to_base64(bytes: &[u8]) -> String {
    let lines = bytes.chunks(57).map(|line| STANDARD.encode(line));
    lines.collect::<Vec<_>>().join("\n")
}

/// Decodes Base64, ignoring whitespace and trailing bits in the last digit.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    const LENIENT: GeneralPurpose = GeneralPurpose::new(
        &alphabet::STANDARD,
        GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
    );
    let digits: Vec<u8> = text.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
    LENIENT.decode(digits).ok()
}

/// Implements `SUBSTRING_INDEX(x, separator, n)`: the text before the n-th separator or, for
/// negative `n`, after the n-th separator from the end.
pub(crate) fn substring_index(text: &str, separator: &str, count: i64) -> String {
    if separator.is_empty() || count == 0 {
        return String::new();
    }
    let occurrence = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    let cut = if count > 0 {
        text.match_indices(separator).nth(occurrence - 1)
    } else {
        text.rmatch_indices(separator).nth(occurrence - 1)
    };
    match cut {
        None => text.to_owned(),
        Some((at, _)) if count > 0 => text[..at].to_owned(),
        Some((at, _)) => text[at + separator.len()..].to_owned(),
    }
}
