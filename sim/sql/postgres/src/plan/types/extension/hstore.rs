//! The formats of `hstore` (manual, "hstore External Representation").
//!
//! The binary format is the number of pairs, followed by each key and each value with its length.

use std::slice;

use rowlock_model::{DbError, Value};

use super::{Format, skip, take};

pub(super) const FORMAT: Format = Format { encode, decode };

/// The length that stands for a NULL value.
const NULL_LENGTH: i32 = -1;

type Pair = (String, Option<String>);

/// Sorts the pairs as the server does, with shorter keys first. Returns `None` if a key has two
/// different values, because the manual does not say which one is kept.
fn sorted(mut pairs: Vec<Pair>) -> Option<Vec<Pair>> {
    pairs.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
    pairs.dedup();
    pairs
        .windows(2)
        .all(|two| two[0].0 != two[1].0)
        .then_some(pairs)
}

/// Consumes a key or a value, and also returns whether it was quoted. Without quotes, it ends before
/// white space or `end`.
fn word(text: &mut &str, end: char) -> Option<(String, bool)> {
    *text = text.trim_ascii_start();
    let is_quoted = skip(text, "\"").is_some();
    let mut word = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.push(chars.next()?),
            '"' if is_quoted => break,
            _ if !is_quoted && (c == end || c.is_ascii_whitespace()) => break,
            _ => word.push(c),
        }
        *text = chars.as_str();
    }
    if is_quoted {
        skip(text, "\"")?;
    }
    (is_quoted || !word.is_empty()).then_some((word, is_quoted))
}

fn encode(mut text: &str) -> Option<Vec<u8>> {
    let mut pairs = Vec::new();
    while !text.trim_ascii_start().is_empty() {
        let (key, _) = word(&mut text, '=')?;
        skip(&mut text, "=>")?;
        let (value, is_quoted) = word(&mut text, ',')?;
        let is_null = !is_quoted && value.eq_ignore_ascii_case("null");
        pairs.push((key, (!is_null).then_some(value)));
        if !text.trim_ascii_start().is_empty() {
            skip(&mut text, ",")?;
        }
    }
    let pairs = sorted(pairs)?;
    let mut bytes = Vec::from((pairs.len() as u32).to_be_bytes());
    for field in pairs
        .into_iter()
        .flat_map(|(key, value)| [Some(key), value])
    {
        let length = field.as_ref().map_or(NULL_LENGTH, |text| text.len() as i32);
        bytes.extend(length.to_be_bytes());
        bytes.extend(field.unwrap_or_default().bytes());
    }
    Some(bytes)
}

fn decode(mut bytes: &[u8]) -> Option<String> {
    let count = u32::from_be_bytes(take(&mut bytes)?);
    let mut field = || match i32::from_be_bytes(take(&mut bytes)?) {
        NULL_LENGTH => Some(None),
        length => {
            let text = str::from_utf8(bytes.split_off(..usize::try_from(length).ok()?)?).ok()?;
            (!text.contains('\0')).then(|| Some(text.to_owned()))
        }
    };
    let pairs: Option<Vec<Pair>> = (0..count).map(|_| Some((field()??, field()?))).collect();
    to_text(pairs?).filter(|_| bytes.is_empty())
}

fn to_text(pairs: Vec<Pair>) -> Option<String> {
    let quote = |text: String| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let print =
        |(key, value): Pair| format!("{}=>{}", quote(key), value.map_or("NULL".into(), quote));
    let printed = Vec::from_iter(sorted(pairs)?.into_iter().map(print));
    Some(printed.join(", "))
}

/// Evaluates the function `hstore` on a key and a value, or on two arrays of them. It is modeled because
/// psycopg2 writes every dictionary as a call of it.
pub(in crate::plan) fn make_hstore(keys: &Value, values: &Value) -> Result<Value, DbError> {
    if keys.is_null() {
        return Ok(Value::Null);
    }
    let [keys, values] = [keys, values].map(|argument| match argument {
        Value::Array(items) => &items[..],
        single => slice::from_ref(single),
    });
    let string = |value: &Value| value.as_str().map(str::to_owned);
    let pairs: Option<Vec<Pair>> = keys
        .iter()
        .zip(values)
        .map(|(key, value)| Some((string(key)?, string(value))))
        .collect();
    match pairs.and_then(to_text) {
        Some(text) if keys.len() == values.len() => Ok(Value::text(text)),
        _ => Err(DbError::unsupported(
            "these arguments of the function hstore",
            None,
        )),
    }
}
