//! The *history* of a run, which lists what has happened since the workers started from the setup.
//!
//! A runner appends a [`Record`] for each thing that it does or observes, and leaves the verdict to the judge.
//! The history keeps all of them until the verdict, together with a [`Summary`] that answers the
//! frequent questions, such as how many jobs have been added. All times are in microseconds.

mod claims;
mod doubts;
mod record;
mod submission;
mod summary;

pub(crate) use self::claims::Claims;
pub(crate) use self::doubts::Doubt;
pub(crate) use self::record::{
    Ending, Entry, EventRole, Exit, LostJob, Position, Postponement, Reaction, Record, RowChange,
    Writer,
};
pub(crate) use self::submission::Recovery;
pub(crate) use self::summary::{InjectedFault, REPETITIONS_MAX, Strike, Summary};
use crate::search::live::roster::Roster;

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

    pub(crate) fn summary(&self) -> &Summary {
        &self.summary
    }
}
