//! Identifiers that a server assigns, such as process ids, transaction ids and UUIDs.
//!
//! They differ between the simulator and a real server, so a replay has to recognize them.

use crate::schedule::Event;
use crate::{Outcome, Value};

/// A kind of ID that the server assigns, and that therefore differs between servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerIdKind {
    /// A session ID, from `pg_backend_pid()` or `CONNECTION_ID()`.
    Process,
    /// A transaction ID, from `pg_current_xact_id()`.
    Transaction,
}

/// The node field (last six bytes) of every UUID that the simulator generates, in hex. It spells
/// `rowloc` in ASCII.
pub const UUID_NODE: &str = "726f776c6f63";

/// Returns the session and transaction IDs in the arguments and results of `events`, sorted and
/// without duplicates. `numbered` returns the kind of ID that an integer is, or `None` for an
/// ordinary number.
pub fn collect_server_ids<'a>(
    events: impl IntoIterator<Item = &'a Event>,
    numbered: impl Fn(i64) -> Option<ServerIdKind>,
) -> Vec<(ServerIdKind, i64)> {
    let mut found = Vec::new();
    for event in events {
        if let Some(statement) = &event.statement {
            statement
                .args
                .iter()
                .for_each(|v| collect(v, &numbered, &mut found));
        }
        if let Some(Outcome::Done(result)) = &event.outcome {
            let values = result.rows.iter().flat_map(|row| row.iter());
            values.for_each(|value| collect(value, &numbered, &mut found));
        }
    }
    found.sort_unstable();
    found.dedup();
    found
}

fn collect(
    value: &Value,
    numbered: &impl Fn(i64) -> Option<ServerIdKind>,
    found: &mut Vec<(ServerIdKind, i64)>,
) {
    match value {
        Value::Int(number) => found.extend(numbered(*number).map(|kind| (kind, *number))),
        Value::Array(items) => items.iter().for_each(|item| collect(item, numbered, found)),
        _ => {}
    }
}
