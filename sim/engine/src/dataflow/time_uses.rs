//! Finds out whether statements do more with times than to store, return and sort them.

use std::collections::BTreeSet;

use rowlock_model::Value;

use super::flow::{ColumnId, Origin, StatementFlow, Use};
use super::usage::ResultUse;

/// The uses of times through which the length of a pause can matter, although no deadline shows it.
/// Storing, returning and sorting a timestamp are not among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimeUses {
    /// Whether a statement or a constraint computes with a timestamp that is stored or that a client
    /// has sent, or compares it with another value.
    pub inspects_timestamps: bool,
    /// Whether one does so with a reading of the server's clock, or returns one.
    pub inspects_clock: bool,
    /// Whether a statement that does so also stores a computed value that is no timestamp, such as
    /// the tokens that a bucket has gained.
    pub stores_measurement: bool,
}

/// The accumulated facts from which [`TimeUses`] follow. Every field only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TimeFacts {
    /// The relations between timestamp columns and the clock that single statements show.
    direct: TimeUses,
    /// Whether a statement inspects a time that it has got from a client.
    inspects_sent_time: bool,
    /// The columns of any type that a statement or the schema inspects.
    inspected: BTreeSet<ColumnId>,
    /// The columns that receive the server's clock.
    with_clock: BTreeSet<ColumnId>,
    /// The columns that receive a time from a client.
    with_sent_time: BTreeSet<ColumnId>,
}

/// Returns whether a value is a timestamp, or a string that contains one in the format of ISO 8601.
pub(super) fn has_timestamp(value: &Value) -> bool {
    match value {
        Value::Timestamp(_) | Value::TimestampTz(_) => true,
        Value::Text(text) => spells_timestamp(text),
        Value::Array(items) => items.iter().any(has_timestamp),
        _ => false,
    }
}

fn spells_timestamp(text: &str) -> bool {
    const PATTERN: &[u8] = b"0000-00-00T00:00";
    let fits = |(actual, expected): (&u8, &u8)| match expected {
        b'0' => actual.is_ascii_digit(),
        b'T' => matches!(actual, b'T' | b' '),
        _ => actual == expected,
    };
    let mut windows = text.as_bytes().windows(PATTERN.len());
    windows.any(|window| window.iter().zip(PATTERN).all(fits))
}

/// Returns the values on which a use depends in a way that a pause can change.
fn inspected_by(each: &Use) -> Vec<&Origin> {
    use Origin::{Clock, Column, Timestamp};
    match each {
        Use::Observe(origin)
        | Use::Assign(Column(_), origin @ (Clock { .. } | Timestamp { .. })) => {
            vec![origin]
        }
        // The first comparison sorts rows, and the others have derived deadlines.
        Use::Equate(a, b) | Use::Order(a, b) => match (a, b) {
            _ if a == b => Vec::new(),
            (Timestamp { .. }, Clock { .. }) | (Clock { .. }, Timestamp { .. }) => Vec::new(),
            _ => vec![a, b],
        },
        Use::Assign(..) | Use::Return(..) | Use::TestNull(_) => Vec::new(),
    }
}

impl TimeFacts {
    /// Returns the facts before any statement. A constraint matters only once a time is written to one
    /// of its columns.
    pub(super) fn of_schema(schema: &StatementFlow) -> TimeFacts {
        let inspected = schema.essential_uses().flat_map(inspected_by);
        TimeFacts {
            inspected: inspected.filter_map(Origin::column).collect(),
            ..TimeFacts::default()
        }
    }

    pub(super) fn add_flow(&mut self, flow: &StatementFlow, result: ResultUse) {
        use Origin::{Clock, Column, Computed, Timestamp};
        let mut inspected = Vec::new();
        let mut stores_number = false;
        for each in flow.essential_uses() {
            inspected.extend(inspected_by(each));
            match each {
                Use::Return(_, origin @ Clock { .. }) if result != ResultUse::Ignored => {
                    inspected.push(origin);
                }
                Use::Assign(Column(_), Computed | Clock { .. } | Timestamp { .. }) => {
                    stores_number = true;
                }
                Use::Assign(column, Clock { .. }) => self.with_clock.extend(column.column()),
                _ => {}
            }
        }
        let inspects_clock = inspected.iter().any(|o| matches!(o, Clock { .. }));
        self.direct.inspects_clock |= inspects_clock;
        self.direct.stores_measurement |= inspects_clock && stores_number;
        self.direct.inspects_timestamps |= inspected.iter().any(|o| matches!(o, Timestamp { .. }));
        let columns = inspected.into_iter().filter_map(Origin::column);
        self.inspected.extend(columns);
        self.trace_sent_time(flow, |origin| match origin {
            Origin::Text(text) => spells_timestamp(text),
            _ => *origin == Origin::FixedTime,
        });
    }

    /// Records what `flow` does with the times that a client has sent, which `is_time` recognizes.
    pub(super) fn trace_sent_time(
        &mut self,
        flow: &StatementFlow,
        is_time: impl Fn(&Origin) -> bool,
    ) {
        for each in flow.essential_uses() {
            self.inspects_sent_time |= inspected_by(each).into_iter().any(&is_time);
            if let Use::Assign(column, value) = each
                && is_time(value)
            {
                self.with_sent_time.extend(column.column());
            }
        }
    }

    /// Returns the conclusions. `observes_everything` says whether code has run that is not analyzed.
    pub(super) fn uses(&self, reads_clock: bool, observes_everything: bool) -> TimeUses {
        let inspects_stored = self.direct.inspects_timestamps || observes_everything;
        TimeUses {
            inspects_timestamps: inspects_stored
                || self.inspects_sent_time
                || !self.with_sent_time.is_disjoint(&self.inspected),
            // Any stored timestamp may be a reading of the clock.
            inspects_clock: self.direct.inspects_clock
                || (reads_clock && inspects_stored)
                || !self.with_clock.is_disjoint(&self.inspected),
            stores_measurement: self.direct.stores_measurement,
        }
    }
}
