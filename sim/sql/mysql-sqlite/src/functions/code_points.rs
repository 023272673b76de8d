//! SQLite's functions that make text from code points. Its command `.dump` uses them for line breaks.

use rowlock_model::{DbError, Value};

use crate::errors;

/// Implements `char(x, ..)` for the code points of characters other than NUL.
pub(super) fn from_numbers(args: &[Value]) -> Result<Value, DbError> {
    let character = |arg: &Value| character(arg.as_int().and_then(|n| u32::try_from(n).ok()));
    let text: Result<String, DbError> = args.iter().map(character).collect();
    text.map(Value::text)
}

/// Implements `unistr(x)` (SQLite manual, "Built-In Scalar SQL Functions").
pub(super) fn unescape(mut rest: &str) -> Result<Value, DbError> {
    let mut text = String::new();
    while let Some((plain, escape)) = rest.split_once('\\') {
        text += plain;
        let digits = match escape.as_bytes().first() {
            Some(b'\\') => {
                text.push('\\');
                rest = &escape[1..];
                continue;
            }
            Some(b'u') => 1..5,
            Some(b'+') => 1..7,
            Some(b'U') => 1..9,
            _ => 0..4,
        };
        let number = escape
            .get(digits.clone())
            .filter(|number| number.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .ok_or_else(|| errors::sqlite(1, "invalid Unicode escape"))?;
        text.push(character(u32::from_str_radix(number, 16).ok())?);
        rest = &escape[digits.end..];
    }
    Ok(Value::text(text + rest))
}

fn character(code_point: Option<u32>) -> Result<char, DbError> {
    let character = code_point.and_then(char::from_u32).filter(|c| *c != '\0');
    character.ok_or_else(|| DbError::unsupported("a code point that is NUL or no character", None))
}
