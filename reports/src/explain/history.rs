//! Extracts the reads and the committed writes of a run from its steps and states.

use rowlock_model::inspection::{RowVersion, ServerState, TableState, Trace, VersionStatus};

use super::sentence::{Phrase, code, list, phrase};
use super::{label, process};
use crate::frame::{EventKind, Tone};
use crate::html::Run;

/// A `SELECT` that completed.
pub(super) struct Read<'a> {
    pub step: usize,
    pub actor: &'a str,
    sql: &'a str,
    pub result: &'a str,
}

/// A change to one row that was committed later in the run.
pub(super) struct Write<'a> {
    pub step: usize,
    pub commit_step: usize,
    pub actor: &'a str,
    pub table: &'a TableState,
    /// The versions in the table before the step.
    before: &'a [RowVersion],
    row: u64,
    old: Option<&'a RowVersion>,
    new: Option<&'a RowVersion>,
}

impl Read<'_> {
    /// Returns whether the query names `table` directly after `FROM` or `JOIN`.
    pub(super) fn reads(&self, table: &str) -> bool {
        // Every second piece is the content of a string literal.
        let outside_literals = self.sql.split('\'').step_by(2);
        let words: Vec<&str> = outside_literals
            .flat_map(|text| text.split(|c: char| c.is_whitespace() || "(),;".contains(c)))
            .filter(|word| !word.is_empty())
            .collect();
        words.windows(2).any(|pair| {
            let name = pair[1].replace(['"', '`'], "");
            let name = name.strip_prefix("public.").unwrap_or(&name);
            let is_source = |keyword| pair[0].eq_ignore_ascii_case(keyword);
            (is_source("from") || is_source("join")) && name.eq_ignore_ascii_case(table)
        })
    }
}

/// Returns the completed queries, in order.
pub(super) fn reads(run: &Run) -> Vec<Read<'_>> {
    let mut reads = Vec::new();
    let mut in_flight = std::collections::BTreeMap::new();
    for (step, frame) in super::frames(run) {
        let actor = frame.actor.as_str();
        if let Some(statement) = &frame.statement {
            in_flight.insert(actor, &*statement.sql);
        }
        let Some(outcome) = frame.outcome.as_ref().filter(|o| o.tone != Tone::Waits) else {
            continue;
        };
        let Some(sql) = in_flight.remove(actor) else {
            continue;
        };
        let first_word = sql.split_whitespace().next().unwrap_or_default();
        let is_delivered = matches!(
            frame.kind,
            EventKind::Step | EventKind::Resume | EventKind::Continue | EventKind::Route(_)
        );
        if is_delivered && outcome.tone == Tone::Done && first_word.eq_ignore_ascii_case("select") {
            reads.push(Read {
                step,
                actor,
                sql,
                result: &outcome.text,
            });
        }
    }
    reads
}

/// Returns whether two entries of different states describe the same row version.
pub(crate) fn is_same_version(a: &RowVersion, b: &RowVersion) -> bool {
    a.row == b.row
        && a.location == b.location
        && a.xmin.as_ref().map(|xmin| &xmin.id) == b.xmin.as_ref().map(|xmin| &xmin.id)
        && a.values == b.values
}

fn versions<'a>(state: &'a ServerState, table: &str) -> &'a [RowVersion] {
    let found = state.tables.iter().find(|other| other.name == table);
    found.map_or(&[], |table| &table.versions)
}

/// Returns the version that a row will have if the transactions in progress commit.
fn newest(versions: &[RowVersion], row: u64) -> Option<&RowVersion> {
    use VersionStatus::{Live, Uncommitted};
    (versions.iter()).rfind(|v| v.row == row && matches!(v.status, Live | Uncommitted))
}

/// Returns the writes that were committed and whose author is certain, in order.
pub(super) fn writes<'a>(run: &'a Run, trace: &'a Trace) -> Vec<Write<'a>> {
    let mut writes = Vec::new();
    for ((step, states), events) in (1..).zip(trace.states.windows(2)).zip(&run.steps) {
        let only_actor = match events.actions.as_slice() {
            [action] => Some(action.frame.actor.as_str()).filter(|actor| !actor.is_empty()),
            _ => None,
        };
        for table in &states[1].tables {
            let before = versions(&states[0], &table.name);
            if before == table.versions {
                continue;
            }
            let mut rows: Vec<u64> = before
                .iter()
                .chain(&table.versions)
                .map(|v| v.row)
                .collect();
            rows.sort_unstable();
            rows.dedup();
            for row in rows {
                let (old, new) = (newest(before, row), newest(&table.versions, row));
                let is_written = match new {
                    Some(new) => !before.iter().any(|v| is_same_version(v, new)),
                    // The disappearance of an uncommitted row can be a rollback.
                    None => old.is_some_and(|old| old.status == VersionStatus::Live),
                };
                if !is_written {
                    continue;
                }
                let creator = new.and_then(|new| new.xmin.as_ref()?.session);
                if let Some(actor) = creator.and_then(|id| label(trace, id)).or(only_actor)
                    && let Some(delay) = commit_delay(&trace.states[step..], table, row, new)
                {
                    writes.push(Write {
                        step,
                        commit_step: step + delay,
                        actor,
                        table,
                        before,
                        row,
                        old,
                        new,
                    });
                }
            }
        }
    }
    writes
}

/// Returns the index of the first state in which a write is committed, or `None` if it is undone
/// or replaced before that. `new` is `None` for a deletion.
fn commit_delay(
    states: &[ServerState],
    table: &TableState,
    row: u64,
    new: Option<&RowVersion>,
) -> Option<usize> {
    for (delay, state) in states.iter().enumerate() {
        let versions = versions(state, &table.name);
        let is_committed = match new {
            Some(new) => match versions.iter().rfind(|v| is_same_version(v, new))?.status {
                VersionStatus::Live | VersionStatus::Deleting => true,
                VersionStatus::Uncommitted => false,
                VersionStatus::Dead => return None,
            },
            None if newest(versions, row).is_some() => return None,
            None => (versions.iter()).all(|v| v.row != row || v.status == VersionStatus::Dead),
        };
        if is_committed {
            return Some(delay);
        }
    }
    None
}

impl Write<'_> {
    pub(super) fn is_same_row(&self, other: &Write<'_>) -> bool {
        self.row == other.row && self.table.name == other.table.name
    }

    /// Returns whether the write was made by the process to which a session belongs.
    pub(super) fn is_by(&self, actor: &str) -> bool {
        process(self.actor) == process(actor)
    }

    /// Describes the write as a verb phrase. If `earlier` wrote the same row, that row is not
    /// named again.
    pub(super) fn describe(&self, earlier: Option<&Write<'_>>) -> Phrase {
        let text = |value: &Option<String>| value.as_deref().unwrap_or("NULL").to_owned();
        let table = code(&self.table.name);
        let key = (self.old.and_then(|old| old.values.first())).zip(self.table.columns.first());
        let row = match key {
            _ if earlier.is_some_and(|earlier| self.is_same_row(earlier)) => "the same row".into(),
            Some((value, column)) => {
                let key = code(&format!("{column} = {}", text(value)));
                // The first column need not be unique.
                let mut others = self.before.iter().filter(|v| v.row != self.row);
                if others.any(|v| v.values.first() == Some(value)) {
                    phrase!["a row of ", table.clone(), " with ", key]
                } else {
                    phrase!["the ", table.clone(), " row with ", key]
                }
            }
            None => phrase!["a row of ", table.clone()],
        };
        match (self.old, self.new) {
            (_, None) => phrase!["deleted ", row],
            (None, Some(new)) => {
                let values: Vec<String> = new.values.iter().map(text).collect();
                let values = code(&format!("({})", values.join(", ")));
                phrase!["inserted ", values, " into ", table]
            }
            (Some(old), Some(new)) if old.values == new.values => {
                phrase!["updated ", row, " to the values that it already had"]
            }
            (Some(old), Some(new)) => {
                let columns = self.table.columns.iter().zip(&old.values).zip(&new.values);
                let changed = columns.filter(|((_, old), new)| old != new);
                let assignments =
                    changed.map(|((column, _), new)| code(&format!("{column} = {}", text(new))));
                phrase!["set ", list(assignments), " in ", row]
            }
        }
    }
}
