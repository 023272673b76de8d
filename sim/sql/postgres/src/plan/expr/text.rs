//! String functions. Positions count characters and start at 1.

use base64::engine::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rowlock_engine::interrupt;
use rowlock_engine::like::{self, TrailingEscape};
use rowlock_model::{DbError, Value};

use super::function::Side;
use crate::plan::types::{Type, input};

/// `substring(s from start for count)`.
pub(super) fn substring(s: &str, start: i64, count: Option<i64>) -> Result<String, DbError> {
    let end = match count {
        Some(n) if n < 0 => return Err(negative_length()),
        Some(n) => start.saturating_add(n),
        None => i64::MAX,
    };
    Ok(s.chars()
        .zip(1i64..)
        .filter(|(_, i)| *i >= start && *i < end)
        .map(|(c, _)| c)
        .collect())
}

fn negative_length() -> DbError {
    DbError::postgres("22011", "negative substring length not allowed")
}

/// `overlay(whole placing part from start for count)`, on characters or bytes. `count` defaults to the
/// length of `part`. A negative one repeats the items before `start` after `part`.
pub(super) fn overlay<T: Copy>(
    whole: &[T],
    part: &[T],
    start: i64,
    count: Option<i64>,
) -> Result<Vec<T>, DbError> {
    if start < 1 {
        return Err(negative_length());
    }
    let end = start + count.unwrap_or(part.len() as i64);
    if i32::try_from(end).is_err() {
        return Err(DbError::postgres("22003", "integer out of range"));
    }
    let offset = |position: i64| (position - 1).clamp(0, whole.len() as i64) as usize;
    Ok([&whole[..offset(start)], part, &whole[offset(end)..]].concat())
}

/// `left(s, n)`. A negative `n` drops that many characters from the end.
pub(super) fn left(s: &str, n: i64) -> String {
    let count = s.chars().count() as i64;
    let keep = if n < 0 { count + n } else { n };
    s.chars().take(keep.max(0) as usize).collect()
}

/// `right(s, n)`. A negative `n` drops that many characters from the start.
pub(super) fn right(s: &str, n: i64) -> String {
    let count = s.chars().count() as i64;
    let keep = if n < 0 { count + n } else { n }.clamp(0, count);
    s.chars().skip((count - keep) as usize).collect()
}

/// `lpad` and `rpad`. A string that is too long is truncated on the right.
pub(super) fn pad(s: &str, length: i64, fill: &str, end: Side) -> String {
    let length = length.max(0) as usize;
    let count = s.chars().count();
    if count >= length || fill.is_empty() {
        return s.chars().take(length).collect();
    }
    let padding: String = fill.chars().cycle().take(length - count).collect();
    match end {
        Side::Start => padding + s,
        _ => s.to_owned() + &padding,
    }
}

/// `btrim`, `ltrim`, `rtrim`.
pub(super) fn trim(s: &str, set: &str, end: Side) -> String {
    let within = |c: char| interrupt::may_continue(set.len()) && set.contains(c);
    match end {
        Side::Start => s.trim_start_matches(within),
        Side::End => s.trim_end_matches(within),
        Side::Both => s.trim_matches(within),
    }
    .to_owned()
}

/// `initcap`.
pub(super) fn init_cap(s: &str) -> String {
    let mut out = String::new();
    let mut inside = false;
    for c in s.chars() {
        if inside {
            out.extend(c.to_lowercase());
        } else {
            out.extend(c.to_uppercase());
        }
        inside = c.is_alphanumeric();
    }
    out
}

/// `translate`.
pub(super) fn translate(s: &str, from: &str, to: &str) -> String {
    s.chars()
        .take_while(|_| interrupt::may_continue(from.len() * 16))
        .filter_map(|c| match from.chars().position(|f| f == c) {
            Some(i) => to.chars().nth(i),
            None => Some(c),
        })
        .collect()
}

/// `split_part`; negative positions count from the end.
pub(super) fn split_part(s: &str, separator: &str, n: i64) -> Result<String, DbError> {
    if n == 0 {
        return Err(DbError::postgres(
            "22023",
            "field position must not be zero",
        ));
    }
    let parts: Vec<&str> = if separator.is_empty() {
        vec![s]
    } else {
        s.split(separator).collect()
    };
    let index = if n > 0 { n - 1 } else { parts.len() as i64 + n };
    let part = usize::try_from(index).ok().and_then(|i| parts.get(i));
    Ok(part.copied().unwrap_or("").to_owned())
}

/// Checks the index argument of `get_byte` or `set_byte`, which counts from 0.
pub(super) fn byte_index(data: &[u8], index: i64) -> Result<usize, DbError> {
    let valid = usize::try_from(index).ok().filter(|at| *at < data.len());
    valid.ok_or_else(|| {
        let last = data.len() as i64 - 1;
        DbError::postgres(
            "2202E",
            format!("index {index} out of valid range, 0..{last}"),
        )
    })
}

/// `chr`.
pub(super) fn character(code: i64) -> Result<String, DbError> {
    if code == 0 {
        return Err(DbError::postgres("54000", "null character not permitted"));
    }
    u32::try_from(code)
        .ok()
        .and_then(char::from_u32)
        .map(String::from)
        .ok_or_else(|| {
            DbError::postgres(
                "54000",
                format!("requested character too large for encoding: {code}"),
            )
        })
}

/// `upper`. The server maps one character at a time, so `ß` does not become `SS`.
pub(super) fn upper(s: &str) -> String {
    let upper = |c: char| match c.to_uppercase() {
        mut mapped if mapped.len() == 1 => mapped.next().unwrap_or(c),
        _ => c,
    };
    s.chars().map(upper).collect()
}

/// `quote_literal`.
pub(super) fn quote_literal(s: &str) -> String {
    let doubled = s.replace('\'', "''");
    if s.contains('\\') {
        format!("E'{}'", doubled.replace('\\', "\\\\"))
    } else {
        format!("'{doubled}'")
    }
}

/// `format`: `%s`, `%I`, `%L`, `%%` and positions (`%1$s`).
pub(super) fn format(args: &[&Value]) -> Result<Value, DbError> {
    let Some(pattern) = args[0].as_str() else {
        return Ok(Value::Null);
    };
    let too_few_arguments = || DbError::postgres("22023", "too few arguments for format()");
    let mut out = String::new();
    let mut total = interrupt::RunningTotal::default();
    let mut next = 1;
    let mut chars = pattern.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '%' {
            out.push(c);
            continue;
        }
        let mut number = String::new();
        while let Some(d) = chars.next_if(char::is_ascii_digit) {
            number.push(d);
        }
        let unterminated = || DbError::postgres("22023", "unterminated format() type specifier");
        let kind = chars.next().ok_or_else(unterminated)?;
        let kind = if kind == '$' {
            next = number.parse().map_err(|_| too_few_arguments())?;
            if next == 0 {
                let message = "format specifies argument 0, but arguments are numbered from 1";
                return Err(DbError::postgres("22023", message));
            }
            chars.next().ok_or_else(unterminated)?
        } else if number.is_empty() {
            kind
        } else {
            return Err(DbError::unsupported("a width in format()", None));
        };
        if matches!(kind, '-' | '*' | '0'..='9') {
            return Err(DbError::unsupported("a width in format()", None));
        }
        if kind == '%' {
            out.push('%');
            continue;
        }
        let arg = args.get(next).ok_or_else(too_few_arguments)?;
        next += 1;
        total.add(interrupt::size_of_value(arg))?;
        match (kind, arg.as_str()) {
            ('s', text) => out.push_str(text.unwrap_or("")),
            ('I', Some(text)) => out.push_str(&crate::plan::qualified::quote_identifier(text)),
            ('I', None) => {
                return Err(DbError::postgres(
                    "22004",
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
            ('L', Some(text)) => out.push_str(&quote_literal(text)),
            ('L', None) => out.push_str("NULL"),
            (other, _) => {
                return Err(DbError::postgres(
                    "22023",
                    format!("unrecognized format() type specifier \"{other}\""),
                ));
            }
        }
    }
    Ok(Value::text(out))
}

/// `LIKE`.
pub(super) fn like(
    s: &str,
    pattern: &str,
    escape: &str,
    ignore_case: bool,
) -> Result<bool, DbError> {
    let mut escapes = escape.chars();
    let escape = escapes.next();
    if escapes.next().is_some() {
        return Err(DbError::postgres("22025", "invalid escape string")
            .with_detail("Escape string must be empty or one character."));
    }
    let matches = |s: &str, pattern: &str| like::matches(s, pattern, escape, |a, b| a == b);
    let result = if ignore_case {
        matches(&s.to_lowercase(), &pattern.to_lowercase())
    } else {
        matches(s, pattern)
    };
    result.map_err(|TrailingEscape| {
        DbError::postgres("22025", "LIKE pattern must not end with escape character")
    })
}

/// `convert_from` for valid UTF-8.
pub(super) fn convert_from<'b>(bytes: &'b [u8], encoding: &str) -> Result<&'b str, DbError> {
    let is_utf8 = encoding.replace('-', "").eq_ignore_ascii_case("utf8");
    let text = std::str::from_utf8(bytes).ok();
    text.filter(|text| is_utf8 && !text.contains('\0'))
        .ok_or_else(|| DbError::unsupported("convert_from of anything but valid UTF-8", None))
}

fn unknown_encoding(name: &str) -> DbError {
    DbError::postgres("22023", format!("unrecognized encoding: \"{name}\""))
}

/// `encode` to `hex`, `base64` or `escape`.
pub(super) fn encode(bytes: &[u8], encoding: &str) -> Result<String, DbError> {
    match encoding.to_ascii_lowercase().as_str() {
        "hex" => Ok(hex::encode(bytes)),
        "base64" => {
            // A newline follows every line of 76 characters, including the last.
            let lines = bytes.chunks(57).map(|line| match line.len() {
                57 => STANDARD.encode(line) + "\n",
                _ => STANDARD.encode(line),
            });
            Ok(lines.collect())
        }
        "escape" => Ok(escaped(bytes)),
        _ => Err(unknown_encoding(encoding)),
    }
}

/// Encodes in `escape` format: zero and non-ASCII bytes become octal escapes, and backslashes are
/// doubled.
fn escaped(bytes: &[u8]) -> String {
    let mut out = String::new();
    for byte in bytes {
        match byte {
            0 | 128.. => out.push_str(&format!("\\{byte:03o}")),
            b'\\' => out.push_str("\\\\"),
            _ => out.push(char::from(*byte)),
        }
    }
    out
}

/// `decode` from `hex`, `base64` or `escape`.
pub(super) fn decode(text: &str, encoding: &str) -> Result<Vec<u8>, DbError> {
    let input = |text: &str| match input::parse(text, Type::Bytea)? {
        Value::Bytes(bytes) => Ok(bytes.to_vec()),
        _ => Ok(Vec::new()),
    };
    match encoding.to_ascii_lowercase().as_str() {
        "hex" => input(&format!("\\x{text}")),
        "base64" => from_base64(text),
        // Same as `bytea` input, except that `\x` does not introduce hex format.
        "escape" if text.starts_with("\\x") => Err(DbError::postgres(
            "22P02",
            "invalid input syntax for type bytea",
        )),
        "escape" => input(text),
        _ => Err(unknown_encoding(encoding)),
    }
}

/// Decodes base64 as PostgreSQL does. Whitespace is ignored, and after the first `=` every group of
/// four digits yields only as many bytes as the padded group (`encode.c`, observed).
fn from_base64(text: &str) -> Result<Vec<u8>, DbError> {
    let invalid = |message: String| DbError::postgres("22023", message);
    let mut out = Vec::new();
    let mut group = Vec::with_capacity(4);
    let mut bytes = 3;
    for c in text.chars() {
        let digit = match c {
            ' ' | '\t' | '\n' | '\r' => continue,
            '=' if bytes < 3 => b'A',
            '=' if group.len() >= 2 => {
                bytes = group.len() - 1;
                b'A'
            }
            '=' => {
                let message = "unexpected \"=\" while decoding base64 sequence";
                return Err(invalid(message.to_owned()));
            }
            'A'..='Z' | 'a'..='z' | '0'..='9' | '+' | '/' => c as u8,
            _ => {
                let message =
                    format!("invalid symbol \"{c}\" found while decoding base64 sequence");
                return Err(invalid(message));
            }
        };
        group.push(digit);
        if group.len() == 4 {
            let decoded = STANDARD.decode(&group).unwrap_or_default();
            out.extend(decoded.iter().take(bytes));
            group.clear();
        }
    }
    if group.is_empty() {
        Ok(out)
    } else {
        Err(invalid("invalid base64 end sequence".to_owned()))
    }
}

/// Returns `bytes` if the server can allocate a string of that length (`MaxAllocSize`).
pub(super) fn checked_length(bytes: usize) -> Result<usize, DbError> {
    const MAX_BYTES: usize = (1 << 30) - 5;

    if bytes <= MAX_BYTES {
        Ok(bytes)
    } else {
        Err(DbError::postgres("54000", "requested length too large"))
    }
}
