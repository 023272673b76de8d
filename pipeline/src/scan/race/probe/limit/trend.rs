//! Extrapolates the value of one cell (one column of one row) from its values after the first and
//! the second of many equal requests.

use std::sync::Arc;

use rowlock_model::Value;
use rowlock_program::unix_time::UnixTime;

/// The maximum number of characters or bytes of a random value that are overwritten with a counter,
/// in order to derive distinct synthetic values from it.
const NUMBER_WIDTH: usize = 6;

/// The relative error up to which two floating-point sums count as equal.
const TOLERANCE: f64 = 1e-6;

/// The value of a cell as a function of the number of requests.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Trend {
    /// The value stops changing. The first field is the value after one request, and the second is
    /// the value after two or more.
    Settled(Value, Value),
    /// A number or a timestamp that changes by the same amount with each request. The fields are
    /// its values after the first and the second request.
    Linear(Value, Value),
    /// A text with a number in it that grows by one, such as `INV-007`.
    Numbered {
        first: Value,
        prefix: String,
        /// The number after the second request.
        second: u64,
        width: usize,
        suffix: String,
    },
    /// A random value that is new for each request, such as a token. The fields are its values in
    /// the first two requests. Synthetic values are derived from the first by writing a counter
    /// into it.
    Fresh(Value, Value),
}

/// Returns whether a value is a timestamp, or a number that is presumably a reading of the clock.
pub(super) fn is_time(value: &Value, now_micros: i64) -> bool {
    let is_number = matches!(value, Value::Int(_) | Value::Float(_) | Value::Decimal(_));
    let number = is_number.then(|| value.to_string().parse().ok()).flatten();
    matches!(
        value,
        Value::Timestamp(_) | Value::TimestampTz(_) | Value::Time(_)
    ) || number.is_some_and(|number| UnixTime::near(number, now_micros).is_some())
}

/// Returns the lengths in bytes of the common prefix and the common suffix of two texts. Characters
/// next to the differing part are not counted as common while they satisfy `is_in_run`. With
/// digits, for example, `INV-109` and `INV-110` have the prefix `INV-`, so that the whole number
/// counts as different.
fn common_ends(first: &str, second: &str, is_in_run: fn(&u8) -> bool) -> (usize, usize) {
    let pairs = first.chars().zip(second.chars());
    let start = pairs.take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8());
    let start: usize = start.sum();
    let pairs = first[start..]
        .chars()
        .rev()
        .zip(second[start..].chars().rev());
    let end = pairs.take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8());
    let end: usize = end.sum();
    let before = first[..start].bytes().rev().take_while(is_in_run);
    let after = first[first.len() - end..].bytes().take_while(is_in_run);
    (start - before.count(), end - after.count())
}

/// Derives a new value from `first` by writing `number` over the end of the last word in which it
/// differs from `second`. Digits are valid in a UUID as well as in a slug or an email address, and
/// the text keeps its length unless the word is too short.
fn renumbered(first: &str, second: &str, number: u64) -> String {
    let (_, end) = common_ends(first, second, u8::is_ascii_alphanumeric);
    let head = first[..first.len() - end].trim_end_matches(|c: char| !c.is_alphanumeric());
    let word = head.bytes().rev().take_while(u8::is_ascii_alphanumeric);
    let width = word.count().saturating_sub(1).min(NUMBER_WIDTH);
    // The result must differ from the values of both real requests. For example, the number 1 would
    // turn `k1` into `k1` again.
    let make = |number: u64| {
        let kept = &head[..head.len() - width];
        format!("{kept}{number:0width$}{}", &first[head.len()..])
    };
    let plain = make(number);
    if plain == first || plain == second {
        let padded = format!("0{number:0width$}");
        return format!(
            "{}{padded}{}",
            &head[..head.len() - width],
            &first[head.len()..]
        );
    }
    plain
}

impl Trend {
    pub(super) fn constant(value: &Value) -> Trend {
        Trend::Settled(value.clone(), value.clone())
    }

    /// Returns the trend of a number that changes by the same amount each time, if both are
    /// numbers.
    pub(super) fn linear(first: &Value, second: &Value) -> Option<Trend> {
        use Value::{Decimal, Float, Int};
        let are_numbers = matches!(
            (first, second),
            (Int(_), Int(_)) | (Decimal(_), Decimal(_)) | (Float(_), Float(_))
        );
        are_numbers.then(|| Trend::Linear(first.clone(), second.clone()))
    }

    /// Returns a trend in which an integer or a timestamp grows by one (or by one microsecond) with
    /// each request, which is just enough to keep the values distinct. Returns `None` for other
    /// types.
    pub(super) fn ascending(first: &Value) -> Option<Trend> {
        let next = match first {
            Value::Int(number) => Value::Int(number.checked_add(1)?),
            Value::Timestamp(micros) => Value::Timestamp(micros.checked_add(1)?),
            Value::TimestampTz(micros) => Value::TimestampTz(micros.checked_add(1)?),
            _ => return None,
        };
        Some(Trend::Linear(first.clone(), next))
    }

    /// Returns the trend of two texts that differ only in a number, which is greater by one in the
    /// second. The first text may also have no number, as with `slug` before `slug-2`.
    pub(super) fn numbered(first: &Value, second: &Value) -> Option<Trend> {
        let earlier = first.as_str()?;
        let later = second.as_str()?;
        let (start, end) = common_ends(earlier, later, u8::is_ascii_digit);
        let old = &earlier[start..earlier.len() - end];
        let new = &later[start..later.len() - end];
        let is_separator = |c: char| old.is_empty() && !c.is_alphanumeric();
        let digits = new.trim_matches(is_separator);
        let number: u64 = digits.parse().ok()?;
        let start = start + new.find(digits)?;
        let is_next = old.is_empty() || number.checked_sub(old.parse().ok()?) == Some(1);
        is_next.then(|| Trend::Numbered {
            first: first.clone(),
            prefix: later[..start].to_owned(),
            second: number,
            width: digits.len(),
            suffix: later[start + digits.len()..].to_owned(),
        })
    }

    /// Returns the trend of a random value that is new for each request, such as a token. Returns
    /// `None` unless both values are texts, or both are byte strings.
    pub(super) fn fresh(first: &Value, second: &Value) -> Option<Trend> {
        use Value::{Bytes, Text};
        let are_strings = matches!((first, second), (Text(_), Text(_)) | (Bytes(_), Bytes(_)));
        are_strings.then(|| Trend::Fresh(first.clone(), second.clone()))
    }

    /// Returns the number of requests after which a number is exactly zero, if there is one.
    pub(super) fn zero(&self) -> Option<u64> {
        let Trend::Linear(first, second) = self else {
            return None;
        };
        let number = |value: &Value| value.to_string().parse::<f64>().ok();
        let steps = number(first)? / (number(first)? - number(second)?);
        let count = (steps.round() as u64).checked_add(1)?;
        (number(&self.at(count))? == 0.0).then_some(count)
    }

    /// Returns the value after `count` requests, where `count` is at least 1. A number that would
    /// overflow stays at the minimum or maximum of its type.
    pub(super) fn at(&self, count: u64) -> Value {
        let steps = i64::try_from(count.saturating_sub(1)).unwrap_or(i64::MAX);
        let sum = |a: i64, b: i64| a.saturating_add(b.saturating_sub(a).saturating_mul(steps));
        match self {
            Trend::Settled(first, _) | Trend::Numbered { first, .. } if steps == 0 => first.clone(),
            Trend::Settled(_, later) => later.clone(),
            Trend::Linear(first, second) => match (first, second) {
                (Value::Int(a), Value::Int(b)) => Value::Int(sum(*a, *b)),
                (Value::Timestamp(a), Value::Timestamp(b)) => Value::Timestamp(sum(*a, *b)),
                (Value::TimestampTz(a), Value::TimestampTz(b)) => Value::TimestampTz(sum(*a, *b)),
                (Value::Float(a), Value::Float(b)) => Value::Float(a + (b - a) * steps as f64),
                (Value::Decimal(a), Value::Decimal(b)) => {
                    let change = b.saturating_sub(*a).saturating_mul(steps.into());
                    Value::Decimal(a.saturating_add(change))
                }
                _ => second.clone(),
            },
            Trend::Numbered {
                prefix,
                second,
                width,
                suffix,
                ..
            } => {
                let number = second.saturating_add_signed(steps - 1);
                Value::text(format!("{prefix}{number:0width$}{suffix}"))
            }
            Trend::Fresh(Value::Text(first), Value::Text(second)) => {
                Value::text(renumbered(first, second, count))
            }
            Trend::Fresh(Value::Bytes(first), _) => {
                let mut bytes = first.to_vec();
                let number = count.to_le_bytes().into_iter().take(NUMBER_WIDTH);
                for (byte, digit) in bytes.iter_mut().rev().zip(number) {
                    *byte = digit;
                }
                Value::Bytes(Arc::from(bytes))
            }
            Trend::Fresh(first, _) => first.clone(),
        }
    }

    /// Returns whether a real request has left the value that is expected after `count` requests.
    pub(super) fn predicts(&self, count: u64, real: &Value) -> bool {
        match (self.at(count), real) {
            (Value::Float(a), Value::Float(b)) => (a - b).abs() <= TOLERANCE * a.abs().max(1.0),
            (Value::Decimal(a), Value::Decimal(b)) => a == *b,
            (expected, real) => expected == *real,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_text_has_the_form_of_the_real_ones_but_equals_neither() {
        let uuids = [
            "0b9c2f6e-51d1-4a53-9f0a-7d3c1be2a4f1",
            "e4a7d210-8c3b-4f6e-b1d2-90ab3c5e77c1",
        ];
        for ([first, second], number, expected) in [
            (uuids, 17, "0b9c2f6e-51d1-4a53-9f0a-7d3c1b000017"),
            (["ann@example.com", "bob@example.com"], 7, "a07@example.com"),
            (["k", "l"], 1000, "k1000"),
            (["key1", "key2"], 3, "k003"),
            (["k1", "k2"], 2, "k02"),
            (["é", "è"], 1, "é1"),
        ] {
            assert_eq!(renumbered(first, second, number), expected);
        }
    }

    #[test]
    fn only_a_number_that_steps_onto_zero_reaches_it() {
        let zero = |first: i64, second: i64| Trend::Linear(first.into(), second.into()).zero();
        assert_eq!([zero(9, 6), zero(10, 7), zero(1, 2)], [Some(4), None, None]);
    }

    #[test]
    fn a_number_in_a_text_goes_on() {
        let trend = |first: &str, second: &str| Trend::numbered(&first.into(), &second.into());
        let invoices = trend("2026/009-A", "2026/010-A").unwrap();
        assert_eq!(invoices.at(100), "2026/108-A".into());
        let names = trend("Copy", "Copy (2)").unwrap();
        assert_eq!(
            [names.at(1), names.at(3)],
            ["Copy".into(), "Copy (3)".into()]
        );
        assert_eq!(trend("a1", "a7"), None);
    }
}
