//! Tolerates parameters in which a program reports on itself, such as its memory use.
//!
//! No seed or clock determines them. If they are all that differs between two runs with the same
//! seed and the same clock, the values of the first run are kept.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use regex::{Captures, Regex};
use rowlock_engine::protocol::ClientRequest;
use rowlock_model::Value;

use crate::explore::run::Behavior;

/// The least integer that is taken for a measurement. A smaller one is more likely a key or a count,
/// on which the result depends.
const INTEGER_MIN: u64 = 1_000;

/// A string or a number in JSON. Only the number is captured.
static JSON_SCALAR: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#""(?:[^"\\]|\\.)*"|(-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?)"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// The parameters that have held measurements, each as a statement and an index.
#[derive(Default)]
pub(in crate::explore) struct Measurements(Mutex<BTreeSet<(Arc<str>, usize)>>);

/// Returns whether two different numbers may be measurements of one quantity.
fn may_be_measured(numbers: [&str; 2]) -> bool {
    let is_small = |text: &&str| {
        text.parse::<i64>()
            .is_ok_and(|n| n.unsigned_abs() < INTEGER_MIN)
    };
    !numbers.iter().all(is_small)
}

/// Returns `other` with the measurements of `kept`, or `None` if it cannot have any. A text must be a
/// number, or a JSON object or array.
fn with_measurements(kept: &Value, other: &Value) -> Option<Value> {
    match (kept, other) {
        (Value::Text(kept), Value::Text(other)) => {
            if !other.starts_with(['{', '[']) && other.parse::<f64>().is_err() {
                return None;
            }
            let scalars = JSON_SCALAR.captures_iter(kept);
            let mut numbers = scalars.filter_map(|found| Some(found.get(1)?.as_str()));
            let text = JSON_SCALAR.replace_all(other, |found: &Captures<'_>| {
                let first = found.get(1).and_then(|_| numbers.next());
                let first = first.filter(|first| may_be_measured([first, &found[0]]));
                first.unwrap_or(&found[0]).to_owned()
            });
            Some(Value::text(&*text))
        }
        (Value::Int(_), Value::Int(_))
        | (Value::Float(_), Value::Float(_))
        | (Value::Decimal(_), Value::Decimal(_)) => {
            may_be_measured([&kept.to_string(), &other.to_string()]).then(|| kept.clone())
        }
        _ => None,
    }
}

impl Measurements {
    /// Gives `other` the measurements of `kept`. Further parameters are taken for measurements only
    /// if `may_learn`, which requires that neither a seed nor a clock explains the difference.
    pub(super) fn adopt(&self, kept: &Behavior, other: &mut Behavior, may_learn: bool) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for ((_, kept), (_, other)) in kept.requests.iter().zip(&mut other.requests) {
            let (ClientRequest::Extended(first, kept), ClientRequest::Extended(second, values)) =
                (kept, other)
            else {
                continue;
            };
            for at in 0..kept.len().min(values.len()) {
                let parameter = (Arc::clone(&first.sql), at);
                if kept[at] != values[at]
                    && first == second
                    && (may_learn || known.contains(&parameter))
                    && let Some(value) = with_measurements(&kept[at], &values[at])
                    && value != values[at]
                {
                    Arc::make_mut(values)[at] = value;
                    known.insert(parameter);
                }
            }
        }
    }

    /// Returns whether a statement has had a measurement among its parameters.
    pub(super) fn occur_in(&self, sql: &str) -> bool {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.iter().any(|(known, _)| **known == *sql)
    }

    /// Returns the number of each parameter, counted from 1, and the beginning of its statement.
    pub(in crate::explore) fn describe(&self) -> Vec<String> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let describe = |(sql, at): &(Arc<str>, usize)| {
            let start: Vec<&str> = sql.split_whitespace().take(3).collect();
            format!("parameter {} of `{} ...`", at + 1, start.join(" "))
        };
        let distinct: BTreeSet<String> = known.iter().map(describe).collect();
        distinct.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_or_fractional_numbers_are_measurements() {
        let adopt = |kept, other| with_measurements(&Value::text(kept), &Value::text(other));
        assert_eq!(
            adopt(
                r#"{"rss":51200,"cpu":0,"job":1,"name":"a\"5000"}"#,
                r#"{"rss":52000,"cpu":0.01,"job":2,"name":"a\"6000"}"#
            ),
            Some(Value::text(
                r#"{"rss":51200,"cpu":0,"job":2,"name":"a\"6000"}"#
            ))
        );
        assert_eq!(adopt("51200", "52000"), Some(Value::text("51200")));
        assert_eq!(adopt("host:51200", "host:52000"), None);
    }
}
