//! Maps the timestamps that a process read, and later sends back, to those of another server.
//!
//! Unlike IDs, timestamps do not form a bijection: two readings of the simulated clock can be equal
//! where those of a real clock differ. Each process therefore has its own mapping. A stored
//! constant is the same on both servers, so it maps to itself.

use std::sync::Arc;

use rowlock_model::schedule::Event;
use rowlock_model::{Outcome, Value};

use crate::schedule::process_of;

/// The timestamps that the results of a replay have contained so far.
#[derive(Debug, Default)]
pub(super) struct TimestampMap(Vec<Reading>);

/// A timestamp in a result, as the schedule records it and as the server returned it.
#[derive(Debug)]
struct Reading {
    process: String,
    step: Option<Arc<str>>,
    expected: Value,
    actual: Value,
}

impl TimestampMap {
    /// Records the timestamps in `actual`, an outcome that matches that of `event`.
    pub(super) fn record(&mut self, event: &Event, actual: &Outcome) {
        let (Some(Outcome::Done(expected)), Outcome::Done(actual)) = (&event.outcome, actual)
        else {
            return;
        };
        let process = process_of(&event.actor);
        let mut readings = Vec::new();
        for (expected, actual) in expected.rows.iter().zip(actual.rows.iter()) {
            for (expected, actual) in expected.iter().zip(actual.iter()) {
                if matches!(actual, Value::Timestamp(_) | Value::TimestampTz(_)) {
                    readings.push(Reading {
                        process: process.to_owned(),
                        step: event.step.clone(),
                        expected: expected.clone(),
                        actual: actual.clone(),
                    });
                }
            }
        }
        // A binding refers to the latest result of a step that runs again, as in a retry.
        self.0.retain(|old| {
            old.process != process
                || old.step != event.step
                || readings.iter().all(|new| new.expected != old.expected)
        });
        self.0.extend(readings);
    }

    /// Maps an argument of `event` to the timestamp that the server returned in its place. A value
    /// that the process has not read is unchanged.
    ///
    /// # Errors
    /// Fails if the value stands for several timestamps. A schedule does not record which of them
    /// is bound, and a wrong guess could confirm a violation that the scenario cannot produce.
    pub(super) fn translate(&self, event: &Event, value: &Value) -> Result<Value, String> {
        if let Value::Array(items) = value {
            let items = items.iter().map(|item| self.translate(event, item));
            let items: Result<Vec<Value>, String> = items.collect();
            return Ok(Value::Array(items?.into()));
        }
        let process = process_of(&event.actor);
        let readings = self.0.iter();
        let mut readings = readings.filter(|r| r.process == process && r.expected == *value);
        let Some(first) = readings.next() else {
            return Ok(value.clone());
        };
        if readings.any(|other| other.actual != first.actual) {
            return Err(format!(
                "the statement uses the timestamp {value} from an earlier result, but on this \
                 server {process} read several different timestamps in its place, so Rowlock \
                 cannot tell which one to send"
            ));
        }
        Ok(first.actual.clone())
    }
}

/// Replaces each timestamp in ISO 8601 notation by the same one.
pub(super) fn mask_timestamps(text: &str) -> String {
    const MASK: &str = "0000-00-00 00:00:00";
    let fits = |(mask, byte): (u8, u8)| match mask {
        b'0' => byte.is_ascii_digit(),
        b' ' => matches!(byte, b' ' | b'T'),
        _ => byte == mask,
    };
    let mut masked = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if rest.len() >= MASK.len() && MASK.bytes().zip(rest.bytes()).all(fits) {
            masked.push_str(MASK);
            rest = &rest[MASK.len()..];
            if let Some(fraction) = rest.strip_prefix('.') {
                rest = fraction.trim_start_matches(|c: char| c.is_ascii_digit());
            }
        } else {
            masked.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    masked
}
