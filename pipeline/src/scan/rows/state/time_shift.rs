//! Keeps rows from aging between their test and their race.
//!
//! The application and the database both compare times with the real clock, and a server's clock
//! cannot be set back. So the times in the rows move forward by as long as the rows have waited.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, LazyLock};
use std::time::{SystemTime, UNIX_EPOCH};

use regex::{Captures, Regex};
use rowlock_oracle::tokens::{SECOND, Token, replace_in_text};
use rowlock_program::unix_time::{MAX_DISTANCE_MICROS, UnixTime};

use super::State;

/// A timestamp that is a multiple of this (five minutes) is not moved. It was probably not read
/// from the clock, but chosen, like the time of an appointment, or it names a period, like the key
/// of a daily total. A request would compute the same value again, and must still find it.
const ROUND_MICROS: i64 = 5 * 60 * SECOND;

/// Matches a number that is long enough to be a Unix time. It also matches the fractional part of
/// any other number, so that those digits are not mistaken for a Unix time.
static LONG_NUMBER: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?-u)(?<whole>\b\d{10,19})(?<fraction>\.\d+)?\b|\.\d+";
    Regex::new(pattern).expect("the pattern is valid")
});

/// Moves the timestamps in recorded rows forward by the time that has passed since they were
/// recorded. For example, a token that had one minute left in its test then still has one minute
/// left in the race.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimeShift {
    /// When the rows were read, in microseconds since 1970-01-01 UTC.
    origin_micros: i64,
    seconds: i64,
    /// The times that occur in the requests or their statements, in the same unit as
    /// `origin_micros`. The requests are sent again unchanged, so these times must not be moved in
    /// the rows either. Such a time may be a part of a name, as in `sku-1772366467123`.
    quoted: Arc<BTreeSet<i64>>,
}

/// Returns the timestamps in a text, and its Unix times near `origin_micros`, in microseconds.
fn times_in(text: &str, origin_micros: i64) -> Vec<i64> {
    let numbers = LONG_NUMBER.captures_iter(text);
    let numbers = numbers.filter_map(|found| found.name("whole")?.as_str().parse().ok());
    let unix_times = numbers.filter_map(|number| UnixTime::near(number, origin_micros));
    let mut times = Vec::from_iter(unix_times.map(|time| time.micros as i64));
    replace_in_text(&text.into(), &mut |token| {
        if let Token::Timestamp(micros) = token {
            times.push(micros);
        }
        token
    });
    times
}

impl TimeShift {
    /// Returns the shift for rows that were read at `origin`. `texts` are the input and the
    /// statements of the requests that will run on them.
    pub(crate) fn since<'a>(
        origin: SystemTime,
        texts: impl Iterator<Item = &'a String>,
    ) -> TimeShift {
        let since_epoch = origin.duration_since(UNIX_EPOCH).unwrap_or_default();
        let origin_micros = since_epoch.as_micros() as i64;
        TimeShift {
            origin_micros,
            seconds: origin.elapsed().unwrap_or_default().as_secs() as i64,
            quoted: Arc::new(
                texts
                    .flat_map(|text| times_in(text, origin_micros))
                    .collect(),
            ),
        }
    }

    /// Returns whether a timestamp should be moved. It should if it was presumably computed from
    /// the clock during the test: it is within a day of the recording, is not a round time, and
    /// does not occur in a request.
    fn moves(&self, micros: i64) -> bool {
        micros.abs_diff(self.origin_micros) <= MAX_DISTANCE_MICROS
            && micros % ROUND_MICROS != 0
            && !self.quoted.contains(&micros)
    }

    /// Moves the timestamps and the Unix times in a script, also those inside JSON or other text.
    pub(crate) fn apply(&self, script: &Arc<str>) -> Arc<str> {
        if self.seconds == 0 {
            return Arc::clone(script);
        }
        let script = replace_in_text(script, &mut |token| match token {
            Token::Timestamp(micros) if self.moves(micros) => {
                Token::Timestamp(micros + self.seconds * SECOND)
            }
            other => other,
        });
        let replace = |found: &Captures<'_>| {
            let moved = self.move_number(found);
            moved.unwrap_or_else(|| found[0].to_owned())
        };
        LONG_NUMBER.replace_all(&script, replace).into()
    }

    /// Moves the times in a script back, so that it can be added to the rows as they were recorded.
    pub(crate) fn undo(&self, script: &Arc<str>) -> Arc<str> {
        let back = TimeShift {
            seconds: -self.seconds,
            ..self.clone()
        };
        back.apply(script)
    }

    /// Returns the time that corresponds to the moment of the recording after the shift, which is
    /// roughly the present, in microseconds since 1970-01-01 UTC.
    pub(crate) fn now_micros(&self) -> i64 {
        self.origin_micros + self.seconds * SECOND
    }

    fn move_number(&self, found: &Captures<'_>) -> Option<String> {
        let number: i64 = found.name("whole")?.as_str().parse().ok()?;
        let time = UnixTime::near(number as f64, self.origin_micros)?;
        let fraction = found.name("fraction").map_or("", |part| part.as_str());
        self.moves(time.micros as i64).then(|| {
            format!(
                "{}{fraction}",
                number + self.seconds * time.units_per_second
            )
        })
    }
}

impl State {
    pub(crate) fn shifted(&self, shift: TimeShift) -> State {
        State {
            rows: shift.apply(&self.rows.as_str().into()).to_string(),
            shift,
            ..self.clone()
        }
    }

    /// Returns other versions of this database to try if the requests do not behave as in their
    /// test when they start from `moved`, which is this database with its timestamps moved forward.
    ///
    /// In the first version, the times that occur in the requests are moved too, since a request
    /// may merely repeat a deadline that it has read from the rows. The last resort is the rows
    /// exactly as they were recorded, which a request needs if it carries a signature of one of
    /// their timestamps.
    pub(crate) fn other_times(&self, moved: &State) -> VecDeque<State> {
        let all_moved = self.shifted(TimeShift {
            quoted: Arc::default(),
            ..moved.shift.clone()
        });
        let moves_large_tables = moved.shift.seconds > 0 && !self.large.is_empty();
        let recorded = (moved.rows != self.rows || moves_large_tables).then(|| self.clone());
        let all_moved = Some(all_moved).filter(|state| state.rows != moved.rows);
        all_moved.into_iter().chain(recorded).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(script: &str) -> String {
        // 2026-03-01 12:00:07 UTC
        let origin_micros = 1_772_366_407 * SECOND;
        let shift = TimeShift {
            origin_micros,
            seconds: 90,
            quoted: Arc::new(
                times_in("/sku-1772366401123?at=2026-03-01T12:00:02Z", origin_micros)
                    .into_iter()
                    .collect(),
            ),
        };
        shift.apply(&script.into()).to_string()
    }

    #[test]
    fn times_near_the_recording_move_in_any_notation() {
        for (old, new) in [
            (
                "('2026-03-01 12:01:07.250000+00')",
                "('2026-03-01 12:02:37.250000+00')",
            ),
            (
                r#"('{"until": "2026-03-01T04:01:07.000001-08:00"}')"#,
                r#"('{"until": "2026-03-01T04:02:37.000001-08:00"}')"#,
            ),
            (
                "(1772366467, '1772366467.5')",
                "(1772366557, '1772366557.5')",
            ),
            ("('1772366467123')", "('1772366557123')"),
        ] {
            assert_eq!(moved(old), new);
        }
    }

    #[test]
    fn a_time_that_a_request_refers_to_stays() {
        let script = "('sku-1772366401123', '2026-03-01 12:00:02+00')";
        assert_eq!(moved(script), script);
    }

    #[test]
    fn other_values_stay() {
        let script = "('2026-03-01 14:30:00', '2026-03-01', '1990-03-01 12:01:07', 1772366400, \
                      'a1772366467', 0.1772366467, 17723664671, 4155550123)";
        assert_eq!(moved(script), script);
    }
}
