//! Recognizes a failure that the queue has recorded for several jobs at once.

use std::collections::{BTreeMap, BTreeSet};

use super::values::Form;
use crate::history::{Entry, JobRows, Record, RowChange, Writer};

/// A change of a row, without what differs from job to job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Insertion,
    /// The index and the new value of each column that has changed.
    Update(Vec<(usize, Form)>),
    Deletion,
}

impl Change {
    /// Describes a change that is committed at the time `now`. Returns `None` for an update that only replaces
    /// times with other times, as a heartbeat does.
    fn of(change: &RowChange, now: i64) -> Option<Change> {
        let (old, new) = match (&change.old, &change.new) {
            (None, _) => return Some(Change::Insertion),
            (_, None) => return Some(Change::Deletion),
            (Some(old), Some(new)) => (old, new),
        };
        let mut columns = Vec::new();
        for (at, (old, new)) in old.iter().zip(new.iter()).enumerate() {
            let form = Form::of(new, now);
            if form != Form::of(old, now) {
                columns.push((at, form));
            }
        }
        (!columns.is_empty()).then_some(Change::Update(columns))
    }
}

/// Returns whether the `entries` of an episode leave several jobs unhandled, whose rows have all got the same changes
/// since a handler has failed. The queue may then have passed them to one call of that handler.
pub(crate) fn is_shared_failure(entries: &[Entry]) -> bool {
    let mut rows = JobRows::default();
    let mut unhandled: BTreeMap<u32, BTreeSet<(u32, Change)>> = BTreeMap::new();
    let mut has_failed = false;
    for entry in entries {
        match &entry.record {
            Record::HandlerFailed { .. } => has_failed = true,
            Record::Event { job: Some(job), .. } => drop(unhandled.remove(job)),
            Record::Changed { writer, changes } => {
                let found = rows.commit(*writer, changes);
                if let Writer::Producer(job) = *writer {
                    unhandled.entry(job).or_default();
                    continue;
                }
                for found in found.iter().filter(|_| has_failed) {
                    let Some(change) = Change::of(found.change, entry.micros) else {
                        continue;
                    };
                    for (job, seen) in &mut unhandled {
                        if found.jobs.contains(job) {
                            seen.insert((found.change.table, change.clone()));
                        }
                    }
                }
            }
            _ => {}
        }
    }
    let all = Vec::from_iter(unhandled.values());
    all.len() > 1 && all.iter().all(|seen| !seen.is_empty() && *seen == all[0])
}
