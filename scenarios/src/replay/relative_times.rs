//! Turns the relative times of a saved order back into timestamps.
//!
//! The counterexample of a program has `start+00:00:30` in place of a timestamp that is 30 seconds
//! after the start of the run. In a replay, that means 30 seconds after the start of the replay. The
//! setup ends just before the start, so `setup+00:00:30` and `setup time` count from there too.

use std::ops::Range;

use rowlock_model::schedule::Statement;
use rowlock_model::value::civil;
use rowlock_model::{Dialect, Value};

/// The origins of relative times, each with its distance from the start in microseconds.
const ORIGINS: [(&str, i64); 2] = [("start", 0), ("setup", SETUP_MICROS)];
const SETUP_MICROS: i64 = -1;

/// Stands for any time during the setup. These are ordinary words, so they count only as a whole
/// value or a whole string constant.
const SETUP_TIME: &str = "setup time";

/// Finds the first relative time in `text`. Returns its bytes and its offset in microseconds.
fn find(text: &str) -> Option<(Range<usize>, i64)> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    text.char_indices().find_map(|(start, _)| {
        let (before, rest) = text.split_at(start);
        if let Some(after) = rest.strip_prefix(SETUP_TIME) {
            let is_quoted = before.ends_with('\'') && after.starts_with('\'');
            let bytes = start..start + SETUP_TIME.len();
            return (is_quoted || text == SETUP_TIME).then_some((bytes, SETUP_MICROS));
        }
        let (origin, distance) = ORIGINS.iter().find(|(name, _)| rest.starts_with(name))?;
        let (length, micros) = offset(&rest[origin.len()..])?;
        let end = start + origin.len() + length;
        let is_whole = !before.ends_with(is_word) && !text[end..].starts_with(is_word);
        is_whole.then_some((start..end, micros + distance))
    })
}

/// Reads an offset such as `+25:00:01.5` at the start of `text`. Returns its length and its value.
fn offset(text: &str) -> Option<(usize, i64)> {
    let rest = text.strip_prefix(['+', '-'])?;
    let is_part = |c: char| c.is_ascii_digit() || matches!(c, ':' | '.');
    let time = rest.split(|c| !is_part(c)).next()?;
    let time = time.trim_end_matches([':', '.']);
    let (whole, fraction) = time.split_once('.').unwrap_or((time, ""));
    let [hours, minutes, seconds] = Vec::from_iter(whole.split(':'))[..] else {
        return None;
    };
    let number = |digits: &str| digits.parse::<u32>().ok().map(i64::from);
    let seconds = (number(hours)? * 60 + number(minutes)?) * 60 + number(seconds)?;
    let fraction = number(&format!("{fraction:0<6.6}"))?;
    let micros = seconds.checked_mul(1_000_000)?.checked_add(fraction)?;
    let sign = if text.starts_with('-') { -1 } else { 1 };
    Some((1 + time.len(), sign * micros))
}

/// Returns whether a value is a relative time and nothing else.
pub(super) fn is_relative_time(value: &Value) -> bool {
    matches!(value, Value::Text(text) if find(text).is_some_and(|(bytes, _)| bytes.len() == text.len()))
}

/// Returns whether the SQL or an argument of `statement` contains a relative time.
pub(super) fn has_relative_time(statement: &Statement) -> bool {
    find(&statement.text()).is_some() || statement.args.iter().any(contains_relative_time)
}

fn contains_relative_time(value: &Value) -> bool {
    match value {
        Value::Text(text) => find(text).is_some(),
        Value::Array(items) => items.iter().any(contains_relative_time),
        _ => false,
    }
}

/// The time at which a replay has started, on the clock of its server.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplayStart {
    pub(super) micros: i64,
    pub(super) dialect: Dialect,
}

impl ReplayStart {
    /// Replaces the relative times in the SQL and the arguments of `statement`.
    pub(super) fn resolve(self, statement: &mut Statement) {
        statement.sql = self.in_text(&statement.sql).into();
        if let Some(sql) = statement.parsed_sql().map(|sql| self.in_text(sql)) {
            statement.extended_mut().parsed_sql = Some(sql.into());
        }
        for arg in &mut statement.args {
            *arg = self.in_value(arg);
        }
    }

    fn in_value(self, value: &Value) -> Value {
        match value {
            Value::Text(text) => Value::text(self.in_text(text)),
            Value::Array(items) => Value::Array(items.iter().map(|v| self.in_value(v)).collect()),
            _ => value.clone(),
        }
    }

    fn in_text(self, mut text: &str) -> String {
        let mut resolved = String::new();
        while let Some((bytes, offset)) = find(text) {
            resolved += &text[..bytes.start];
            resolved += &civil::timestamp(self.micros.saturating_add(offset));
            if self.dialect == Dialect::Postgres {
                resolved += "+00";
            }
            text = &text[bytes.end..];
        }
        resolved + text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_time_counts_from_the_start_of_the_replay() {
        let start = ReplayStart {
            micros: civil::DAY_MICROS,
            dialect: Dialect::Postgres,
        };
        assert_eq!(
            start.in_text("start+1 IN ('start+25:00:01.5', 'start-00:00:30')"),
            "start+1 IN ('1970-01-03 01:00:01.5+00', '1970-01-01 23:59:30+00')"
        );
        assert_eq!(
            start.in_text("('setup time', 'setup+00:00:01')"),
            "('1970-01-01 23:59:59.999999+00', '1970-01-02 00:00:00.999999+00')"
        );
        for text in ["restart+00:00:30", "start+00:00:30s", "the setup time"] {
            assert_eq!(start.in_text(text), text);
        }
        assert!(is_relative_time(&Value::text("setup time")));
        assert!(is_relative_time(&Value::text("start+00:00:00.000002")));
        assert!(!is_relative_time(&Value::text("at start+00:00:00")));
    }
}
