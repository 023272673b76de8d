//! The *history* of a run, which lists what has happened since the workers started from the setup.
//!
//! A runner appends a [`Record`] for each thing that it does or observes, and leaves the verdict to the judge.
//! The history keeps all of them until the verdict, together with a [`Summary`] that answers the
//! frequent questions, such as how many jobs have been added. All times are in microseconds.

mod claims;
mod doubts;
mod horizon;
mod job_rows;
mod order;
mod progress;
mod record;
mod submission;
mod summary;
mod text;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::claims::Claims;
pub(crate) use self::doubts::Doubt;
pub(crate) use self::horizon::{Horizon, LossEvidence, is_skip};
pub(crate) use self::job_rows::JobRows;
pub(crate) use self::record::{
    Ending, Entry, EventRole, Exit, LostJob, Position, Postponement, Reaction, Record, RowChange,
    Writer,
};
pub(crate) use self::submission::Recovery;
pub(crate) use self::summary::{InjectedFault, REPETITIONS_MAX, Strike, Summary};
use crate::plan::Place;
use crate::roster::Roster;

/// The entries of one run, in the order in which they were recorded.
#[derive(Debug)]
pub(crate) struct History {
    entries: Vec<Entry>,
    summary: Summary,
}

impl History {
    /// Returns the history of a run in which nothing has happened.
    pub(crate) fn new(roster: &Roster) -> History {
        History {
            entries: Vec::new(),
            summary: Summary::new(roster),
        }
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        debug_assert_eq!(self.broken_rule(&entry), None, "{entry}");
        self.summary.observe(&entry);
        self.entries.push(entry);
    }

    /// Returns the last entry, and the summary that includes it.
    ///
    /// # Panics
    /// Panics if the history is empty.
    pub(crate) fn latest(&self) -> (&Entry, &Summary) {
        let entry = self.entries.last().expect("an entry has been pushed");
        (entry, &self.summary)
    }

    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entries of the last `count` episodes, or all entries if the run has fewer.
    pub(crate) fn last_episodes(&self, count: usize) -> &[Entry] {
        let starts = self.entries.iter().enumerate().rev();
        let starts = starts.filter(|(_, entry)| matches!(entry.record, Record::Began(_)));
        let first = starts.take(count).last().map_or(0, |(at, _)| at);
        &self.entries[first..]
    }

    /// Returns the number of steps in the last complete round, which lies between the last two waits.
    pub(crate) fn last_round(&self) -> usize {
        let mut waits = self.entries.iter().rev();
        let mut wait = || waits.find(|entry| matches!(entry.record, Record::Waited { .. }));
        wait()
            .zip(wait())
            .map_or(0, |(last, earlier)| last.steps - earlier.steps)
    }

    /// Returns the statement that the workers have sent most often in the latest episode.
    pub(crate) fn most_frequent_statement(&self) -> Option<&str> {
        let mut counts = BTreeMap::new();
        for entry in self.last_episodes(1) {
            if let Record::Statement { sql, .. } = &entry.record {
                *counts.entry(&**sql).or_insert(0) += 1;
            }
        }
        let (sql, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        Some(sql)
    }

    /// Returns whether a second worker has sent the statement of `place` between the same two waits as the first worker
    /// that has reached `place` in the latest episode. The statement of the second worker need not have found a row.
    pub(crate) fn has_rival_at(&self, place: Place) -> bool {
        let reached = |entry: &Entry| match entry.record {
            Record::Reached { worker, place } => Some((worker, place)),
            _ => None,
        };
        let is_wait = |entry: &Entry| matches!(entry.record, Record::Waited { .. });
        let rounds = self.last_episodes(1).split(is_wait);
        let mut rounds = rounds.map(|round| Vec::from_iter(round.iter().filter_map(reached)));
        let first = rounds.find(|round| round.iter().any(|(_, other)| *other == place));
        let visits = first.into_iter().flatten();
        let senders = visits.filter(|(_, other)| other.site == place.site);
        BTreeSet::from_iter(senders.map(|(worker, _)| worker)).len() > 1
    }

    pub(crate) fn summary(&self) -> &Summary {
        &self.summary
    }
}
