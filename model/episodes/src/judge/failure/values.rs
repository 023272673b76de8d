//! Reads the values of a row. A failure can take more or less time than a success, and can draw other random
//! numbers, so two runs are compared without their times and generated names.

use std::collections::BTreeSet;

use rowlock_model::Value;
use rowlock_model::value::civil;

use crate::time::{FINAL_SETTLING, HOUR, MILLISECOND, SECOND, YEAR};

/// The least integer that is taken for a time. This is the number of seconds from 1970 to 2001.
const EARLIEST_EPOCH: i64 = 1_000_000_000;

/// The least length of a hexadecimal word that is taken for a generated name. Other words need twice as much.
const GENERATED_LENGTH: usize = 8;

/// The shape of a UUID, as in [`fits`].
const UUID: &str = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";

/// A value without its times and generated names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    /// `NULL`, or an empty text, array or JSON object.
    Blank,
    /// A point in time or a duration.
    Time,
    /// A time that a run does not reach while it waits for a retry. A queue can set a job aside with such a time,
    /// whereas a heartbeat writes one in the near future.
    DistantTime,
    /// An integer that may be such a time, but lies so many years ahead that it may as well be a generated ID.
    LargeNumber,
    Number(i64),
    Words(Vec<String>),
}

impl Form {
    /// Returns the form of a `value` that is written at the time `now`.
    pub(super) fn of(value: &Value, now: i64) -> Form {
        let of_time = |micros| {
            if micros == i64::MIN || micros > now + FINAL_SETTLING {
                Form::DistantTime
            } else {
                Form::Time
            }
        };
        let word = |token: &Token| match token {
            _ if let Some(micros) = token.time() => format!("<{:?}>", of_time(micros)),
            Token::Word(word) if !is_generated(word) || is_opaque(value) => word.clone(),
            _ => "<name>".to_owned(),
        };
        match (value, &tokens(value)[..]) {
            (_, []) => Form::Blank,
            (_, [Token::Word(word)]) if epoch(word) > Some(now + 10 * YEAR) => Form::LargeNumber,
            (_, [token]) if let Some(micros) = token.time() => of_time(micros),
            (Value::Int(number), _) => Form::Number(*number),
            (Value::Text(text), tokens) if is_identifier(text) => {
                Form::Words(vec![Vec::from_iter(tokens.iter().map(word)).join("_")])
            }
            (_, tokens) => Form::Words(tokens.iter().map(word).collect()),
        }
    }

    pub(super) fn is_time(&self) -> bool {
        matches!(self, Form::Time | Form::DistantTime | Form::LargeNumber)
    }

    pub(super) fn is_number(&self) -> bool {
        matches!(self, Form::Number(_))
    }
}

/// Returns the microseconds since 1970 if `value` is a time.
pub(super) fn time_of(value: &Value) -> Option<i64> {
    match &tokens(value)[..] {
        [token] => token.time(),
        _ => None,
    }
}

/// Returns the words and integers in `value`, such as `id` and `7` in `{"id": 7}`.
pub(super) fn words(value: &Value) -> BTreeSet<String> {
    let words = tokens(value).into_iter().filter_map(|token| match token {
        Token::Word(word) => Some(word),
        Token::Time(_) => None,
    });
    words.collect()
}

/// Returns whether `word` counts the time since 1970, and lies within about a day of `now`. A large ID does not.
pub(super) fn is_current_time(word: &str, now: i64) -> bool {
    epoch(word).is_some_and(|micros| micros.abs_diff(now) <= FINAL_SETTLING.unsigned_abs())
}

/// Returns whether `value` has a binary format, in which the ID of a job cannot be found.
pub(super) fn is_opaque(value: &Value) -> bool {
    matches!(value, Value::Bytes(bytes) if str::from_utf8(bytes).is_err())
}

/// A part of a value.
enum Token {
    /// A time in microseconds since 1970, or a duration.
    Time(i64),
    Word(String),
}

impl Token {
    fn time(&self) -> Option<i64> {
        match self {
            Token::Time(micros) => Some(*micros),
            Token::Word(word) => epoch(word),
        }
    }
}

/// Converts an integer that is large enough for a time to microseconds. Its magnitude shows its unit.
fn epoch(word: &str) -> Option<i64> {
    let count: i64 = word.parse().ok()?;
    let mut units = [1, MILLISECOND, SECOND].into_iter();
    let unit = units.find(|unit| count >= EARLIEST_EPOCH * SECOND / unit)?;
    Some(count.saturating_mul(unit))
}

/// Returns whether `text` is one name, as the state `in_progress` is.
fn is_identifier(text: &str) -> bool {
    text.chars()
        .all(|c| c.is_alphanumeric() || c == '_' || c == '-')
}

fn is_generated(word: &str) -> bool {
    let is_hexadecimal = word.bytes().all(|byte| byte.is_ascii_hexdigit());
    let has_digit = word.bytes().any(|byte| byte.is_ascii_digit());
    let is_decimal = word.bytes().all(|byte| byte.is_ascii_digit());
    let length = GENERATED_LENGTH * if is_hexadecimal { 1 } else { 2 };
    has_digit && !is_decimal && word.len() >= length
}

fn tokens(value: &Value) -> Vec<Token> {
    let time = |micros| vec![Token::Time(micros)];
    match value {
        Value::Null => Vec::new(),
        Value::Timestamp(micros) | Value::TimestampTz(micros) => time(*micros),
        Value::Date(days) => time(i64::from(*days).saturating_mul(24 * HOUR)),
        Value::Float(seconds) => time(fractional(*seconds)),
        Value::Time(_) | Value::Interval { .. } => time(0),
        Value::Array(items) => items.iter().flat_map(tokens).collect(),
        Value::Bytes(bytes) => match str::from_utf8(bytes) {
            Ok(text) => split(text),
            // A binary UUID then equals the same UUID in a text.
            Err(_) => split(value.to_string().trim_start_matches("\\x")),
        },
        Value::Text(text) => split(text),
        Value::Bool(_) | Value::Int(_) | Value::Decimal(_) => split(&value.to_string()),
    }
}

/// Converts a number with a fraction, which is taken for seconds, to microseconds.
fn fractional(seconds: f64) -> i64 {
    (seconds * SECOND as f64).max(0.0) as i64
}

/// Returns whether `text` begins with this `shape`, in which `9` is a digit, `x` is a hexadecimal digit, and `T` may
/// also be a space.
fn fits(text: &str, shape: &str) -> bool {
    let is_match = |(byte, expected): (u8, u8)| match expected {
        b'9' => byte.is_ascii_digit(),
        b'x' => byte.is_ascii_hexdigit(),
        b'T' => byte == b'T' || byte == b' ',
        _ => byte == expected,
    };
    text.len() >= shape.len() && text.bytes().zip(shape.bytes()).all(is_match)
}

fn split(mut text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    while let Some(start) = text.find(char::is_alphanumeric) {
        let (token, length) = first_token(&text[start..]);
        tokens.push(token);
        text = &text[start + length..];
    }
    tokens
}

/// Returns the token with which `text` begins, and its length.
fn first_token(text: &str) -> (Token, usize) {
    // This is the end of the letters, digits and `separators` that begin at the index `from`.
    let end = |from: usize, separators: &str| {
        let length = text[from..].find(|c: char| !c.is_alphanumeric() && !separators.contains(c));
        length.map_or(text.len(), |length| from + length)
    };
    let number = |from: usize, to: usize| text[from..to].parse::<u32>().unwrap_or(0);
    let word = &text[..end(0, "")];
    if fits(text, UUID) {
        let digits = text[..UUID.len()].replace('-', "").to_lowercase();
        (Token::Word(digits), UUID.len())
    } else if fits(text, "9999-99-99") {
        let day = civil::days(number(0, 4).into(), number(5, 7), number(8, 10)) * 24 * HOUR;
        if fits(text, "9999-99-99T99:99:99") {
            let seconds = (number(11, 13) * 60 + number(14, 16)) * 60 + number(17, 19);
            (
                Token::Time(day + i64::from(seconds) * SECOND),
                end(19, "-:.+"),
            )
        } else {
            (Token::Time(day), end(0, "-:.+"))
        }
    } else if fits(text, "99:99:99") || fits(text, "9:99:99") {
        (Token::Time(0), end(0, ":."))
    } else if let Ok(whole) = word.parse::<u64>()
        && fits(&text[word.len()..], ".9")
    {
        (
            Token::Time(fractional(whole as f64)),
            end(word.len() + 1, ""),
        )
    } else {
        (Token::Word(word.to_owned()), word.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000 * SECOND;

    fn form(text: &str) -> Form {
        Form::of(&Value::text(text), NOW)
    }

    #[test]
    fn times_and_generated_names_are_ignored() {
        for (one, other) in [
            (
                r#"{"at":"2027-01-04T10:00:00.1Z","status":2}"#,
                r#"{"at":"2027-01-04T10:00:01.25Z","status":2}"#,
            ),
            ("at:2027-01-04 10:00:00+00", "at:2027-01-04 11:00:07+00"),
            ("took 0.25s, 0:00:01", "took 1.5s, 0:00:02"),
            ("ended 1800000000", "ended 1800000001"),
            ("host-3fa85f6457", "host-0b17c2d9e4"),
            (
                "3fa85f64-5717-4562-b3fc-2c963f66afa6",
                "0b17c2d9-0000-4000-8000-2c963f66afa7",
            ),
        ] {
            assert_eq!(form(one), form(other), "{one}");
        }
    }

    #[test]
    fn other_numbers_are_not() {
        for (one, other) in [("2", "3"), ("step 1000", "step 2000"), ("é-1000", "é-2000")] {
            assert_ne!(form(one), form(other), "{one}");
        }
        assert_eq!(Form::of(&Value::Int(-2), NOW), Form::Number(-2));
    }

    #[test]
    fn a_time_of_any_type_can_be_distant() {
        let week = 7 * 24 * HOUR;
        for (micros, expected) in [(NOW + HOUR, Form::Time), (NOW + week, Form::DistantTime)] {
            let numbers = [1, MILLISECOND, SECOND].map(|unit| Value::Int(micros / unit));
            let others = [
                Value::TimestampTz(micros),
                Value::Float((micros / SECOND) as f64),
                Value::text(civil::timestamp(micros)),
            ];
            for value in numbers.iter().chain(&others) {
                assert_eq!(time_of(value), Some(micros), "{value}");
                assert_eq!(Form::of(value, NOW), expected, "{value}");
            }
        }
    }

    #[test]
    fn a_number_is_no_word_of_a_longer_number_or_of_a_time() {
        let has_12 = |text: &str| words(&Value::text(text)).contains("12");
        assert!(has_12(r#"{"id":12}"#) && has_12("job-12 failed"));
        assert!(!has_12("job 120") && !has_12("2027-12-12 12:12:12") && !has_12("12.5"));
    }
}
