//! Recognizes the numbers and intervals in a reply that were computed from times, such as the age of
//! a row.
//!
//! They move with the clock, so they are no sign of progress. Their last digits count the ticks of
//! the server's clock, which would make nearly every interleaving a history of its own.

use std::sync::Arc;

use rowlock_engine::database::Response;
use rowlock_engine::protocol::ClientReply;
use rowlock_model::{Dialect, QueryResult, Value, sql_text};
use rust_decimal::Decimal;
use rust_decimal::prelude::ToPrimitive;

use super::tokens::{SECOND, Token, Tokens};

/// The functions that turn a time or an interval into a number.
const CONVERSIONS: [&str; 5] = [
    "DATE_PART",
    "EXTRACT",
    "TIMESTAMPDIFF",
    "TIME_TO_SEC",
    "UNIX_TIMESTAMP",
];

/// The resolution of a duration in a history, in microseconds.
const RESOLUTION: i64 = 10_000;

/// The longest duration, in microseconds: ten years. A greater number is a point in time, which a
/// program may send back as the version of a row.
const DURATION_MAX: u64 = 3_650 * 86_400 * SECOND as u64;

/// Returns whether a column of the result with this index is not simply read from a table.
fn is_computed(reply: &ClientReply, result: usize, column: usize) -> bool {
    let report = &reply.report;
    let postgres = report
        .descriptions
        .get(result)
        .and_then(|description| Some(description.columns.as_ref()?.get(column)?.origin.is_none()));
    let mysql = report
        .mysql
        .results
        .get(result)
        .and_then(|metadata| Some(metadata.columns.get(column)?.origin.is_none()));
    postgres.or(mysql).unwrap_or(false)
}

/// Replaces the computed intervals in the reply to `sql`, and the computed numbers if the statement
/// converts a time to a number. Returns `None` if that changes nothing.
fn map_durations(
    sql: &str,
    dialect: Dialect,
    reply: &ClientReply,
    replace: &mut dyn FnMut(&Value) -> Option<Value>,
) -> Option<ClientReply> {
    let is_conversion = |word: &str| {
        let name = word.rsplit('.').next().unwrap_or(word);
        CONVERSIONS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name))
    };
    let mut converts = None;
    let mut changed = None::<ClientReply>;
    for (at, result) in results(&reply.response).iter().enumerate() {
        let mut rows = None;
        for (row, values) in result.rows.iter().enumerate() {
            for (column, value) in values.iter().enumerate() {
                let is_duration = match value {
                    Value::Interval { .. } => is_computed(reply, at, column),
                    Value::Int(_) | Value::Float(_) | Value::Decimal(_) => {
                        is_computed(reply, at, column)
                            && *converts.get_or_insert_with(|| {
                                sql_text::words(sql, dialect).any(is_conversion)
                            })
                    }
                    _ => false,
                };
                if let Some(new) = is_duration.then(|| replace(value)).flatten() {
                    let rows = rows.get_or_insert_with(|| result.rows.to_vec());
                    Arc::make_mut(&mut rows[row])[column] = new;
                }
            }
        }
        if let Some(rows) = rows {
            match &mut changed.get_or_insert_with(|| reply.clone()).response {
                Response::Exec(Ok(result)) => result.rows = rows.into(),
                Response::Batch(Ok(batch)) => batch.replies[at].rows = rows.into(),
                Response::Exec(Err(_)) | Response::Batch(Err(_)) => {}
            }
        }
    }
    changed
}

/// Returns the results of the statements that a response completes.
pub(super) fn results(response: &Response) -> &[QueryResult] {
    match response {
        Response::Exec(Ok(result)) => std::slice::from_ref(result),
        Response::Batch(Ok(batch)) => &batch.replies,
        Response::Exec(Err(_)) | Response::Batch(Err(_)) => &[],
    }
}

/// Returns the reply to `sql` with all durations equal, or `None` if it has none.
pub(super) fn masked(sql: &str, dialect: Dialect, reply: &ClientReply) -> Option<ClientReply> {
    map_durations(sql, dialect, reply, &mut |_| Some(Value::Int(0)))
}

/// Returns a duration in microseconds, if it has the resolution of the server's clock. Data is
/// usually coarser, and a quotient finer.
fn ticks(value: &Value) -> Option<i64> {
    let micros = match value {
        Value::Interval { micros, .. } => *micros,
        Value::Float(seconds) => {
            let micros = (seconds * 1e6).round();
            (micros / 1e6 == *seconds).then_some(micros as i64)?
        }
        Value::Decimal(seconds) => {
            let micros = seconds.checked_mul(SECOND.into())?;
            micros.to_i64().filter(|_| micros.is_integer())?
        }
        _ => return None,
    };
    (micros % 1_000 != 0 && micros.unsigned_abs() < DURATION_MAX).then_some(micros)
}

/// Moves a duration to within a microsecond of the nearest multiple of the resolution. It stays on
/// its side, so that a comparison with a round limit keeps its outcome.
fn round(micros: i64) -> i64 {
    let nearest = (micros + RESOLUTION / 2).div_euclid(RESOLUTION) * RESOLUTION;
    nearest + (micros - nearest).signum()
}

/// Returns the reply to `sql` with rounded durations, or `None` if that changes nothing or would make
/// two of them equal.
pub(super) fn rounded(sql: &str, dialect: Dialect, reply: &ClientReply) -> Option<ClientReply> {
    let mut all = Vec::new();
    let reply = map_durations(sql, dialect, reply, &mut |value| {
        let exact = ticks(value)?;
        all.push(exact);
        let micros = Some(round(exact)).filter(|micros| *micros != exact)?;
        Some(match *value {
            Value::Interval { months, days, .. } => Value::Interval {
                months,
                days,
                micros,
            },
            Value::Float(_) => Value::Float(micros as f64 / 1e6),
            _ => Value::Decimal(Decimal::new(micros, 6)),
        })
    })?;
    all.sort_unstable();
    all.dedup();
    let keeps_order = all.windows(2).all(|pair| round(pair[0]) != round(pair[1]));
    keeps_order.then_some(reply)
}

/// Returns a duration in its own unit, which is the second for an interval.
fn amount(value: &Value) -> Option<f64> {
    match value {
        Value::Interval { days, micros, .. } => {
            Some(f64::from(*days) * 86_400.0 + *micros as f64 / 1e6)
        }
        Value::Int(number) => Some(*number as f64),
        Value::Float(number) => Some(*number),
        Value::Decimal(number) => number.to_f64(),
        _ => None,
    }
}

/// Returns the change per second of a duration that has kept pace with the clock in some unit, or 0.
fn rate(change: f64, seconds: f64) -> f64 {
    // A whole number may be off by one.
    let fits = |rate: &f64| (change.abs() - rate * seconds).abs() < 1.0 + rate * seconds / 10.0;
    let rate = [1.0, 1e3, 1e6, 1.0 / 60.0].into_iter().find(fits);
    rate.filter(|_| change.abs() > 0.5)
        .map_or(0.0, |rate| rate.copysign(change))
}

/// The parts of a reply that move with the clock, such as the age of a row that nobody renews.
pub(super) struct Trend {
    /// Each duration with its change per second.
    durations: Vec<(f64, f64)>,
    /// The timestamps that show the current time.
    clocks: Vec<i64>,
}

impl Trend {
    /// Compares two replies to `sql`, each given with its time. Returns `None` if nothing moves.
    pub(super) fn between(
        sql: &str,
        dialect: Dialect,
        [(earlier, then), (latest, now)]: [(&ClientReply, i64); 2],
    ) -> Option<Trend> {
        let seconds = Some((now - then) as f64 / 1e6).filter(|seconds| *seconds > 0.0)?;
        let [old, new] = [earlier, latest].map(|reply| {
            let mut amounts = Vec::new();
            map_durations(sql, dialect, reply, &mut |value| {
                amounts.push(amount(value).unwrap_or(0.0));
                None
            });
            amounts
        });
        let pairs = old.into_iter().zip(new);
        let durations = Vec::from_iter(pairs.map(|(old, new)| (new, rate(new - old, seconds))));
        let pairs = earlier.tokens().into_iter().zip(latest.tokens());
        let clocks = Vec::from_iter(pairs.filter_map(|pair| match pair {
            // A placeholder is far from the clock.
            (Token::Timestamp(old), Token::Timestamp(new))
                if new.abs_diff(now) < DURATION_MAX
                    && rate(new.saturating_sub(old) as f64 / 1e6, seconds) == 1.0 =>
            {
                Some(new)
            }
            _ => None,
        }));
        let moves = !clocks.is_empty() || durations.iter().any(|(_, rate)| *rate != 0.0);
        moves.then_some(Trend { durations, clocks })
    }

    /// Returns for how many microseconds the longest of the moving durations has run.
    pub(super) fn age(&self) -> u64 {
        let moving = self.durations.iter().filter(|(_, rate)| *rate != 0.0);
        let ages = moving.map(|(amount, rate)| (amount / rate * 1e6).abs() as u64);
        ages.filter(|age| *age < DURATION_MAX).max().unwrap_or(0)
    }

    /// Returns what the latest reply would be this many microseconds later.
    pub(super) fn extend(
        &self,
        sql: &str,
        dialect: Dialect,
        latest: &ClientReply,
        later: i64,
    ) -> ClientReply {
        let mut durations = self.durations.iter();
        let extended = map_durations(sql, dialect, latest, &mut |value| {
            let (_, rate) = durations.next()?;
            let change = rate * later as f64 / 1e6;
            Some(match *value {
                Value::Interval {
                    months,
                    days,
                    micros,
                } => Value::Interval {
                    months,
                    days,
                    micros: micros.checked_add((change * 1e6) as i64)?,
                },
                Value::Int(number) => Value::Int(number.checked_add(change as i64)?),
                Value::Float(number) => Value::Float(number + change),
                Value::Decimal(number) => {
                    Value::Decimal(number.checked_add((change as i64).into())?)
                }
                _ => return None,
            })
        });
        extended
            .as_ref()
            .unwrap_or(latest)
            .map_tokens(&mut |token| match token {
                Token::Timestamp(at) if self.clocks.contains(&at) => Token::Timestamp(at + later),
                other => other,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_keeps_the_side_of_a_round_limit() {
        let rounded = [3, 29_990_017, 29_999_983, -17].map(round);
        assert_eq!(rounded, [1, 29_990_001, 29_999_999, -1]);
    }

    #[test]
    fn only_durations_with_the_resolution_of_the_clock_are_rounded() {
        assert_eq!(ticks(&Value::Float(29.990_017)), Some(29_990_017));
        for other in [1.234, 1.0 / 3.0, 1_800_000_000.000_017, f64::INFINITY] {
            assert_eq!(ticks(&Value::Float(other)), None, "{other}");
        }
    }
}
