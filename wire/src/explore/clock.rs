//! Starts the simulated clock at the time that the programs see, and keeps reports independent of
//! that time.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use rowlock_model::program::START_FRACTION;
use rowlock_model::value::civil;
use rowlock_model::verdict::Violation;
use rowlock_model::{Outcome, Value};

use super::tokens::{SECOND, Token, rewrite_text, uuid_version};

/// A timestamp counts as derived from the simulated clock if it is less than this many microseconds
/// after a multiple of 50 ms since the start. Programs add round durations to the time, and each
/// reading advances the clock slightly.
const TICKS_MAX: i64 = 10_000;

/// The largest distance from a clock reading, in microseconds, at which a timestamp counts as
/// derived from that reading: ten years.
const OFFSET_MAX: u64 = 3_660 * civil::DAY_MICROS.unsigned_abs();

fn with_offset(origin: &str, offset_micros: i64) -> String {
    let sign = if offset_micros < 0 { '-' } else { '+' };
    format!("{origin}{sign}{}", civil::time(offset_micros.abs()))
}

/// Returns the system time in microseconds since 1970-01-01 UTC.
pub(super) fn real_time_micros() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as i64)
}

/// Rounds a time down to the start of a second of the simulated clock. Those seconds begin
/// [`START_FRACTION`] microseconds after each whole second.
pub(super) fn start_of_second(micros: i64) -> i64 {
    (micros - START_FRACTION) / SECOND * SECOND + START_FRACTION
}

/// The time at which an exploration of programs starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartTime {
    /// When the setup command started.
    setup_micros: i64,
    /// The clock readings of the setup command's statements, such as the results of `now()`, oldest
    /// first.
    setup_readings: Vec<i64>,
    micros: i64,
}

impl StartTime {
    /// Returns a start time for the simulated clock that is at most one second before the current
    /// real time.
    pub fn now() -> StartTime {
        let micros = start_of_second(real_time_micros());
        StartTime {
            setup_micros: micros,
            setup_readings: Vec::new(),
            micros,
        }
    }

    /// Returns the start time to use once a setup command has run on the real clock. It is later
    /// than all readings of that command, and at most one second in the future.
    #[must_use]
    pub fn after_setup(self, setup_readings: Vec<i64>) -> StartTime {
        StartTime {
            setup_readings,
            micros: StartTime::now().micros + SECOND,
            ..self
        }
    }

    /// Returns the first start time after `micros`, the time at which a program of the setup has left
    /// the simulated clock.
    #[must_use]
    pub fn after(self, micros: i64) -> StartTime {
        StartTime {
            micros: start_of_second(micros) + SECOND,
            ..self
        }
    }

    /// Returns the time in microseconds since 1970-01-01 UTC.
    pub fn micros(&self) -> i64 {
        self.micros
    }

    /// Rewrites the timestamps of a counterexample relative to this time, as in `start+00:00:30`,
    /// so that equal counterexamples are displayed identically. A replay of the statements alone
    /// counts these times from its own start.
    pub fn make_relative(&self, violation: &mut Violation) {
        violation.detail = self.in_text(&violation.detail);
        for (_, output) in &mut violation.output {
            *output = self.in_text(output);
        }
        let workers = violation
            .story
            .iter_mut()
            .flat_map(|story| &mut story.workers);
        for line in workers.flat_map(|worker| &mut worker.output) {
            line.text = self.in_text(&line.text);
        }
        for event in &mut violation.schedule.events {
            if let Some(statement) = &mut event.statement {
                statement.sql = self.in_text(&statement.sql).into();
                if let Some(sql) = statement.parsed_sql().map(|sql| self.in_text(sql)) {
                    statement.extended_mut().parsed_sql = Some(sql.into());
                }
                statement.args = statement
                    .args
                    .iter()
                    .map(|arg| self.in_value(arg))
                    .collect();
            }
            match &mut event.outcome {
                Some(Outcome::Done(result)) => {
                    let row = |row: &Arc<[Value]>| row.iter().map(|v| self.in_value(v)).collect();
                    result.rows = result.rows.iter().map(row).collect();
                }
                Some(Outcome::Failed(error)) => {
                    for text in std::iter::once(&mut error.message).chain(&mut error.detail) {
                        *text = self.in_text(text).into();
                    }
                }
                _ => {}
            }
        }
        if let Some(trace) = &mut violation.trace {
            let tables = trace.states.iter_mut().flat_map(|state| &mut state.tables);
            let versions = tables.flat_map(|table| &mut table.versions);
            let values = versions.flat_map(|version| version.values.iter_mut().flatten());
            let changes = trace.cause.facts.iter_mut().flat_map(|f| f.changes_mut());
            let keys = changes
                .flat_map(|change| &mut change.key)
                .map(|part| &mut part.1);
            for text in values
                .chain(keys)
                .chain(trace.cycle.iter_mut().map(|edge| &mut edge.object))
            {
                *text = self.in_text(text);
            }
        }
    }

    fn relative(&self, micros: i64) -> Option<String> {
        if (self.setup_micros..self.micros).contains(&micros) {
            return Some("setup time".to_owned());
        }
        // A timestamp that is a whole number of seconds away from a reading, such as
        // `now() + interval '30 s'`, was almost certainly computed from that reading.
        let offsets = self
            .setup_readings
            .iter()
            .rev()
            .filter_map(|at| micros.checked_sub(*at));
        let mut offsets = offsets.filter(|offset| offset.unsigned_abs() < OFFSET_MAX);
        if let Some(offset) = offsets.find(|offset| offset % SECOND == 0) {
            return Some(with_offset("setup", offset));
        }
        let offset = micros.checked_sub(self.micros)?;
        // The sleeps of programs are multiples of 10 ms.
        let is_round = offset.rem_euclid(SECOND / 20) < TICKS_MAX
            || offset.rem_euclid(SECOND / 100) < TICKS_MAX / 4;
        (is_round && offset.unsigned_abs() < OFFSET_MAX).then(|| with_offset("start", offset))
    }

    fn in_text(&self, text: &str) -> String {
        rewrite_text(text, &|token| match token {
            Token::Timestamp(micros) => self.relative(micros),
            Token::Uuid(uuid) => {
                let high = (uuid >> 64) as i64;
                let low = uuid as u64;
                let micros = (high >> 16) * 1_000 + (high & 0xfff);
                let is_generated = uuid_version(uuid) == Some(7) && low == 1 << 63;
                Some(format!(
                    "uuidv7({})",
                    self.relative(micros).filter(|_| is_generated)?
                ))
            }
        })
    }

    fn in_value(&self, value: &Value) -> Value {
        match value {
            Value::Timestamp(micros) | Value::TimestampTz(micros) => self
                .relative(*micros)
                .map_or_else(|| value.clone(), Value::text),
            Value::Text(text) => Value::text(self.in_text(text)),
            Value::Array(items) => Value::Array(items.iter().map(|v| self.in_value(v)).collect()),
            _ => value.clone(),
        }
    }
}
