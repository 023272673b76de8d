//! Finds the end of a job's handler in a history.

use std::collections::BTreeSet;

use crate::history::{Entry, Record, Writer};

/// The end of a job's handler, with or without success.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handler {
    /// The index of the entry.
    pub(super) at: usize,
    pub(super) worker: usize,
    pub(super) job: u32,
}

impl Handler {
    /// Returns the handler that has reported a job in the entry with the index `at`, if that is such a report.
    pub(super) fn of_report(entries: &[Entry], at: usize) -> Option<Handler> {
        match entries[at].record {
            Record::Event { worker, job, .. } => job.map(|job| Handler { at, worker, job }),
            _ => None,
        }
    }

    /// Returns the last handler that has failed.
    pub(super) fn of_failure(entries: &[Entry]) -> Option<Handler> {
        let mut numbered = entries.iter().enumerate().rev();
        let (at, worker, failed) = numbered.find_map(|(at, entry)| match &entry.record {
            Record::HandlerFailed { worker, line } => Some((at, *worker, line)),
            _ => None,
        })?;
        let mut unreported = BTreeSet::new();
        let mut last_reported = 0;
        for entry in &entries[start_of_episode(&entries[..at])..] {
            match &entry.record {
                Record::Changed {
                    writer: Writer::Producer(job),
                    ..
                } => drop(unreported.insert(*job)),
                &Record::Event {
                    job: Some(job),
                    ref line,
                    ..
                } => {
                    if line == failed {
                        return Some(Handler { at, worker, job });
                    }
                    unreported.remove(&job);
                    last_reported = job;
                }
                _ => {}
            }
        }
        // The line of a retry can differ from the one that has failed, for example in the number of the attempt.
        let job = unreported.first().copied().unwrap_or(last_reported);
        Some(Handler { at, worker, job })
    }

    /// Returns the handler that has failed in the last episode, or else the first that has succeeded in it.
    pub(super) fn of_last_episode(entries: &[Entry]) -> Option<Handler> {
        let start = start_of_episode(entries);
        let failure = Handler::of_failure(entries).filter(|it| it.at >= start);
        failure.or_else(|| (start..entries.len()).find_map(|at| Handler::of_report(entries, at)))
    }
}

/// Returns the index of the entry with which the last episode begins.
pub(super) fn start_of_episode(entries: &[Entry]) -> usize {
    let is_start = |entry: &Entry| matches!(entry.record, Record::Began(_));
    entries.iter().rposition(is_start).unwrap_or(0)
}
