//! Input functions: parse values from text, with the server's error messages.

use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Value};
use rust_decimal::Decimal;

use super::{Type, bits, datetime, json, network, number, range};

/// Returns 22P02 for text that is not a valid value of the type.
pub fn invalid(ty: Type, text: &str) -> DbError {
    DbError::postgres(
        "22P02",
        format!("invalid input syntax for type {}: \"{text}\"", ty.name()),
    )
}

/// Parses `text` as a value of `ty`. The caller applies modifiers.
///
/// # Errors
/// Returns 22P02, 22003, 22007 or 22008 for invalid input, and `unsupported` for input that is not
/// modeled.
pub fn parse(text: &str, ty: Type) -> Result<Value, DbError> {
    Ok(match ty {
        Type::Bool => Value::Bool(boolean(text).ok_or_else(|| invalid(ty, text))?),
        Type::Int2 | Type::Int4 | Type::Int8 | Type::Oid | Type::Xid | Type::Xid8 => {
            Value::Int(integer(text, ty)?)
        }
        Type::Float4 | Type::Float8 => Value::Float(float(text, ty)?),
        Type::Numeric => Value::Decimal(decimal(text)?),
        Type::Text | Type::Varchar | Type::Char | Type::Citext | Type::Unknown | Type::Record => {
            Value::text(text)
        }
        Type::Name => Value::text(crate::plan::qualified::truncate(text)),
        Type::Bytea => Value::Bytes(bytes(text)?.into()),
        Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz => datetime::parse(text, ty)?,
        Type::Interval => datetime::parse_interval(text, "second")?,
        Type::Uuid => Value::text(uuid(text).ok_or_else(|| invalid(ty, text))?),
        Type::Inet | Type::Cidr => network::parse(text, ty)?,
        Type::Carried(ty) => Value::text(ty.parse(text)?),
        Type::MacAddr => network::parse_mac(text)?,
        Type::Json => {
            json::admit(text)?;
            if json::parse(text).is_none() {
                // The server's `json` type decodes escapes only when it extracts a value.
                let without_surrogates = text.replace("\\ud", "\\u0").replace("\\uD", "\\u0");
                return Err(match json::parse(&without_surrogates) {
                    Some(_) => DbError::unsupported("an unpaired surrogate in json", None),
                    None => json_error(),
                });
            }
            Value::text(text)
        }
        Type::Jsonb => {
            json::admit(text)?;
            let json = json::parse(text).ok_or_else(json_error)?;
            if json.contains_nul() {
                return Err(DbError::postgres(
                    "22P05",
                    "unsupported Unicode escape sequence",
                ));
            }
            Value::text(json.to_string())
        }
        Type::Row(row) => row.parse(text)?,
        Type::Array(element) => array(text, ty, *element)?,
        Type::Bit => Value::text(bits::parse(text)?),
        Type::Range(element) => Value::text(range::parse(text, *element)?),
        Type::Tid => Value::text(tid(text).ok_or_else(|| invalid(ty, text))?),
        Type::InternalChar => Value::text(text.chars().take(1).collect::<String>()),
        Type::Vector(element) => {
            let parse = |item| integer(item, *element).map(|n| n.to_string());
            let items: Result<Vec<String>, DbError> = text.split_whitespace().map(parse).collect();
            Value::text(items?.join(" "))
        }
        Type::RegClass | Type::Reg(_) | Type::NodeTree | Type::Void | Type::Enum(_) => {
            return Err(DbError::unsupported(format!("text as {}", ty.name()), None));
        }
    })
}

fn json_error() -> DbError {
    DbError::postgres("22P02", "invalid input syntax for type json")
}

fn boolean(text: &str) -> Option<bool> {
    let lower = text.trim().to_ascii_lowercase();
    if lower.is_empty() {
        return None;
    }
    match lower.as_str() {
        "1" => return Some(true),
        "0" => return Some(false),
        "o" => return None,
        _ => {}
    }
    for (word, value) in [
        ("true", true),
        ("yes", true),
        ("on", true),
        ("false", false),
        ("no", false),
        ("off", false),
    ] {
        if word.starts_with(&lower) {
            return Some(value);
        }
    }
    None
}

/// Returns the error for text that is not a plain decimal number. Since version 16, the server
/// accepts underscores between digits, as in `1_000`, and other bases, as in `0x1F`.
fn invalid_number(ty: Type, text: &str) -> DbError {
    let trimmed = text.trim();
    let unsigned = trimmed.strip_prefix(['-', '+']).unwrap_or(trimmed);
    let lower = unsigned.to_ascii_lowercase();
    let is_number = |text: &str, radix: u32| {
        let mut groups = text.split('_');
        groups.all(|group| !group.is_empty() && group.chars().all(|c| c.is_digit(radix)))
    };
    let has_base = [("0x", 16), ("0o", 8), ("0b", 2)]
        .iter()
        .any(|(prefix, radix)| {
            let digits = lower.strip_prefix(prefix);
            digits.is_some_and(|d| is_number(d.strip_prefix('_').unwrap_or(d), *radix))
        });
    let has_underscores = lower.contains('_')
        && match ty {
            Type::Int2 | Type::Int4 | Type::Int8 => is_number(&lower, 10),
            Type::Numeric => {
                let mut parts = lower.split(['.', 'e', '+', '-']);
                parts.all(|part| part.is_empty() || is_number(part, 10))
            }
            _ => false,
        };
    if has_base || has_underscores {
        DbError::unsupported("a number with underscores or in another base", None)
    } else {
        invalid(ty, text)
    }
}

fn integer(text: &str, ty: Type) -> Result<i64, DbError> {
    let trimmed = text.trim();
    let digits = trimmed.strip_prefix(['-', '+']).unwrap_or(trimmed);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(invalid_number(ty, text));
    }
    trimmed
        .parse::<i64>()
        .ok()
        .filter(|v| number::in_range(*v, ty))
        .ok_or_else(|| {
            DbError::postgres(
                "22003",
                format!("value \"{text}\" is out of range for type {}", ty.name()),
            )
        })
}

fn float(text: &str, ty: Type) -> Result<f64, DbError> {
    let trimmed = text.trim();
    let lower = trimmed.to_ascii_lowercase();
    let unsigned = lower.strip_prefix(['-', '+']).unwrap_or(&lower);
    let named = matches!(unsigned, "nan" | "inf" | "infinity");
    let looks_numeric = unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    if !named && !looks_numeric {
        return Err(invalid(ty, text));
    }
    let value: f64 = lower.parse().map_err(|_| invalid_number(ty, text))?;
    let value = match ty {
        Type::Float4 => lower.parse::<f32>().map_or(value, f64::from),
        _ => value,
    };
    let mantissa = lower.split('e').next().unwrap_or_default();
    let underflows = value == 0.0 && mantissa.contains(|c: char| matches!(c, '1'..='9'));
    if (value.is_infinite() && !named) || underflows {
        return Err(DbError::postgres(
            "22003",
            format!("\"{text}\" is out of range for type {}", ty.name()),
        ));
    }
    Ok(value)
}

/// Parses a `numeric`, preserving its scale.
///
/// # Errors
/// Returns 22P02 for invalid syntax, and `unsupported` for NaN, infinity and more than 28 digits.
pub fn decimal(text: &str) -> Result<Decimal, DbError> {
    let trimmed = text.trim();
    let bad = || invalid_number(Type::Numeric, text);
    let unsigned = trimmed.strip_prefix(['-', '+']).unwrap_or(trimmed);
    match unsigned.to_ascii_lowercase().as_str() {
        "nan" | "inf" | "infinity" => {
            return Err(DbError::unsupported("infinite or NaN numeric values", None));
        }
        _ => {}
    }
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((m, e)) => (m, e.parse::<i32>().map_err(|_| bad())?),
        None => (unsigned, 0),
    };
    if exponent.unsigned_abs() >= i32::MAX.unsigned_abs() / 2 {
        return Err(DbError::postgres("22003", "value overflows numeric format"));
    }
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all_digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    if whole.len() + fraction.len() == 0 || !all_digits(whole) || !all_digits(fraction) {
        return Err(bad());
    }
    let digits = format!("{whole}{fraction}");
    let mut value: i128 = digits.trim_start_matches('0').parse().or_else(|_| {
        if digits.bytes().all(|b| b == b'0') {
            Ok(0)
        } else {
            Err(number::too_wide())
        }
    })?;
    let mut scale = fraction.len() as i32 - exponent;
    if value == 0 {
        scale = scale.max(0);
    }
    while scale < 0 {
        value = value.checked_mul(10).ok_or_else(number::too_wide)?;
        scale += 1;
    }
    if trimmed.starts_with('-') {
        value = -value;
    }
    Decimal::try_from_i128_with_scale(value, scale as u32).map_err(|_| number::too_wide())
}

fn bytes(text: &str) -> Result<Vec<u8>, DbError> {
    let bad = || DbError::postgres("22P02", "invalid input syntax for type bytea");
    if let Some(hex) = text.strip_prefix("\\x") {
        let digits: Vec<u8> = hex
            .bytes()
            .filter(|b| !b.is_ascii_whitespace())
            .map(|b| (b as char).to_digit(16).map(|d| d as u8).ok_or(b))
            .collect::<Result<_, u8>>()
            .map_err(|b| {
                DbError::postgres(
                    "22023",
                    format!("invalid hexadecimal digit: \"{}\"", b as char),
                )
            })?;
        if !digits.len().is_multiple_of(2) {
            return Err(DbError::postgres(
                "22023",
                "invalid hexadecimal data: odd number of digits",
            ));
        }
        return Ok(digits.chunks(2).map(|p| p[0] * 16 + p[1]).collect());
    }
    let mut out = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        rest = after;
        if first != b'\\' {
            out.push(first);
        } else if let Some(after) = rest.strip_prefix(b"\\") {
            out.push(b'\\');
            rest = after;
        } else {
            let octal = rest.get(..3).ok_or_else(bad)?;
            let text = std::str::from_utf8(octal).map_err(|_| bad())?;
            out.push(u8::from_str_radix(text, 8).map_err(|_| bad())?);
            rest = &rest[3..];
        }
    }
    Ok(out)
}

fn uuid(text: &str) -> Option<String> {
    let inner = text
        .strip_prefix('{')
        .and_then(|t| t.strip_suffix('}'))
        .unwrap_or(text);
    let hex: String = inner
        .chars()
        .filter(|c| *c != '-')
        .collect::<String>()
        .to_ascii_lowercase();
    // A hyphen may follow any group of four digits.
    let is_grouped = inner
        .split('-')
        .all(|group| !group.is_empty() && group.len() % 4 == 0);
    if !is_grouped || hex.len() != 32 || !hex.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    Some(format!(
        "{}-{}-{}-{}-{}",
        &hex[..8],
        &hex[8..12],
        &hex[12..16],
        &hex[16..20],
        &hex[20..]
    ))
}

fn tid(text: &str) -> Option<String> {
    let inner = text.trim().strip_prefix('(')?.strip_suffix(')')?;
    let (block, item) = inner.split_once(',')?;
    let block: u32 = block.trim().parse().ok()?;
    let item: u16 = item.trim().parse().ok()?;
    Some(format!("({block},{item})"))
}

/// Parses a one-dimensional array literal such as `{1,2,NULL,"a b"}`.
fn array(text: &str, ty: Type, element: Type) -> Result<Value, DbError> {
    let bad = || DbError::postgres("22P02", format!("malformed array literal: \"{text}\""));
    if let Some((bounds, items)) = text.trim().split_once("]=")
        && let Some(bounds) = bounds.strip_prefix('[')
        && !items.contains('=')
    {
        let (lower, upper) = bounds.split_once(':').unwrap_or(("1", bounds));
        let count = match array(items, ty, element)? {
            Value::Array(items) => items.len(),
            _ => 0,
        };
        let lower = lower.parse::<i64>();
        let upper = upper.parse::<i64>();
        let length = lower
            .ok()
            .zip(upper.ok())
            .map(|(l, u)| i128::from(u) - i128::from(l) + 1);
        return if length.is_some_and(|length| length <= 0 || length == count as i128) {
            Err(DbError::unsupported("an array with explicit bounds", None))
        } else {
            Err(bad())
        };
    }
    let inner = text
        .trim()
        .strip_prefix('{')
        .and_then(|t| t.strip_suffix('}'))
        .ok_or_else(bad)?;
    let delimiter = super::extension::array_delimiter(element);
    let mut items: Vec<Value> = Vec::new();
    let mut chars = inner.chars().peekable();
    if inner.trim().is_empty() {
        return Ok(Value::Array(Arc::from(items)));
    }
    let mut total = interrupt::RunningTotal::default();
    loop {
        total.add(size_of::<Value>())?;
        let mut word = String::new();
        let mut quoted = false;
        while chars.peek().is_some_and(|c| c.is_ascii_whitespace()) {
            chars.next();
        }
        if chars.peek() == Some(&'"') {
            quoted = true;
            chars.next();
            loop {
                match chars.next().ok_or_else(bad)? {
                    '"' => break,
                    '\\' => word.push(chars.next().ok_or_else(bad)?),
                    c => word.push(c),
                }
            }
            while chars.peek().is_some_and(|c| c.is_ascii_whitespace()) {
                chars.next();
            }
        } else {
            while let Some(&c) = chars.peek() {
                match c {
                    _ if c == delimiter => break,
                    '{' | '}' | '"' if c == '{' => {
                        return Err(DbError::unsupported(
                            format!("multidimensional {} values", ty.name()),
                            None,
                        ));
                    }
                    '}' | '"' => return Err(bad()),
                    '\\' => {
                        chars.next();
                        word.push(chars.next().ok_or_else(bad)?);
                    }
                    _ => {
                        word.push(c);
                        chars.next();
                    }
                }
            }
            word.truncate(word.trim_end().len());
            if word.is_empty() {
                return Err(bad());
            }
        }
        items.push(if !quoted && word.eq_ignore_ascii_case("null") {
            Value::Null
        } else {
            parse(&word, element)?
        });
        match chars.next() {
            None => break,
            Some(c) if c == delimiter => {}
            Some(_) => return Err(bad()),
        }
    }
    Ok(Value::Array(Arc::from(items)))
}
