//! Decides which conflicts of a process are due to concurrency, and which of those explain a failure.
//!
//! A request that fails after a conflict need not have failed because of it. For example, it may ignore
//! the unique violation with which it records a visit, and respond with 403 because it has read an
//! account in the middle of a rival's work.
//!
//! A conflict therefore explains a failure only if it is all that the race has changed for the process:
//! every other reply must be the one that the process gets in one serial run in which it succeeds. Any
//! other reply may be the cause, so the run is then for review.

use std::collections::BTreeSet;

use rowlock_model::finding::Subject;
use rowlock_model::sql_text::TableName;

use crate::form::count;
use crate::lines::{Atom, Cell, Line, Source};
use crate::matching::Comparison;
use crate::outcome::{Actor, Outcome, Sample};
use crate::summary::{Conflict, ConflictKey, Conflicts};

/// Iterates over the rows that a run has added to `table` or removed from it.
fn changed_rows<'a>(
    outcome: &'a Outcome,
    table: &'a TableName,
) -> impl Iterator<Item = &'a Line> + Clone {
    let rows = outcome.lines_from(Source::Row);
    rows.filter(|line| table.matches(&line.table))
}

/// Returns whether a run has changed timestamps in `table`, and nothing else there.
fn changes_only_times(outcome: &Outcome, table: &TableName) -> bool {
    let is_time = |cell: &&Cell| matches!(cell.atoms[..], [(_, Atom::Time(_))]);
    let rows = changed_rows(outcome, table);
    let cells = rows.clone().flat_map(|line| &line.cells);
    let columns = BTreeSet::from_iter(cells.filter(is_time).map(|cell| &cell.subject));
    let rest = rows.map(|line| {
        let cells = line.cells.iter().filter(|c| !columns.contains(&c.subject));
        (Vec::from_iter(cells.map(|cell| &cell.atoms)), line.sign)
    });
    !columns.is_empty() && count(rest).is_empty()
}

/// Returns whether none of the requests to the process with this index, or that process itself, reports a failure.
fn succeeds(outcome: &Outcome, process: usize) -> bool {
    let mut own = outcome.actors.iter().filter(|a| a.process == process);
    own.all(|actor| !actor.answer.reports_failure())
}

impl Comparison<'_> {
    /// Iterates over the requests to the process with this index, or has only that process itself.
    fn actors_of(&self, process: usize) -> impl Iterator<Item = &Actor> {
        self.run.actors.iter().filter(move |a| a.process == process)
    }

    /// Returns the database conflicts that concurrency has caused in the process with this index.
    ///
    /// The conflicts that the process, or its requests, also meet when running alone are
    /// subtracted. For example, an `UPDATE` that marks notices as read matches no row whenever
    /// there are none, so it is no evidence of a competing request.
    pub(crate) fn new_conflicts(&self, process: usize) -> Conflicts {
        self.conflicts_beyond(process, |serial, _| serial.actors.len() == 1)
    }

    /// Returns the conflicts of a process, without as many as each of its actors meets in a serial
    /// run. Only those serial runs count for which `is_usual` returns true. It gets the run, and the
    /// index of the actor's process in that run.
    fn conflicts_beyond(&self, process: usize, is_usual: fn(&Sample, usize) -> bool) -> Conflicts {
        let mut remaining = self.run.processes[process].summary.conflicts().clone();
        for actor in self.actors_of(process) {
            let mut usual = Vec::new();
            for serial in &self.oracle.samples {
                let peers = serial.actors.iter().filter(|a| a.class == actor.class);
                let peers = peers.filter(|peer| is_usual(serial, peer.process));
                usual.extend(peers.map(|a| serial.processes[a.process].summary.usual_conflicts()));
            }
            for (key, number) in &mut remaining {
                let most = usual.iter().filter_map(|serial| serial.get(key)).max();
                *number = number.saturating_sub(most.copied().unwrap_or(0));
            }
        }
        remaining.retain(|_, number| *number > 0);
        remaining
    }

    /// Returns how many locks the process with this index has missed because of concurrency.
    pub(crate) fn missed_locks(&self, process: usize) -> usize {
        let conflicts = self.new_conflicts(process).into_iter();
        let missed = conflicts.filter(|((conflict, _), _)| *conflict == Conflict::MissedLock);
        missed.map(|(_, number)| number as usize).sum()
    }

    /// Returns how many of the [new conflicts](Self::new_conflicts) of a process explain a failure.
    ///
    /// A conflict despite which the same request or process succeeds in a serial run does not. For
    /// example, an `UPDATE` that counts the first visit of a day matches no row in the second request.
    /// Neither does an [incidental](Self::is_incidental) conflict, and none does unless the process has
    /// otherwise had [the replies of a success](Self::has_replies_of_success).
    pub(crate) fn fatal_conflicts(&self, process: usize) -> usize {
        if !self.has_replies_of_success(process) {
            return 0;
        }
        let conflicts = self.conflicts_beyond(process, |serial, process| {
            serial.actors.len() == 1 || succeeds(serial, process)
        });
        let all = conflicts.iter();
        let fatal = all.filter(|(conflict, _)| !self.is_incidental(process, conflict));
        fatal.map(|(_, number)| *number as usize).sum()
    }

    /// Returns whether a conflict is a write that has matched no row, in a table in which the process
    /// changes nothing but timestamps, such as `last_seen`. Such a write need not belong to the work
    /// that was left undone.
    fn is_incidental(&self, process: usize, conflict: &ConflictKey) -> bool {
        let (Conflict::Overtaken, Some(table)) = conflict else {
            return false;
        };
        let summary = &self.run.processes[process].summary;
        let actors = self.actors_of(process);
        let mut alone = actors.flat_map(|actor| self.runs_alone(&actor.class));
        summary.refused_tables().all(|name| **name != *table.name)
            && alone.any(|serial| changes_only_times(serial, table))
    }

    /// Returns whether a process has had, apart from its conflicts, the same replies as in some serial run
    /// in which it succeeds. For an HTTP server, that run must have the same kinds of request to one server.
    fn has_replies_of_success(&self, process: usize) -> bool {
        let classes = BTreeSet::from_iter(self.actors_of(process).map(|actor| &actor.class));
        let replies = self.run.processes[process].summary.replies();
        let is_generated = |table: &TableName, column: &str| self.is_generated(table, column);
        let is_table = |name: &TableName| self.tables.iter().any(|table| name.matches(&table.name));
        self.oracle.samples.iter().any(|serial| {
            serial.processes.iter().enumerate().any(|(at, peer)| {
                let actors = serial.actors.iter().filter(|a| a.process == at);
                BTreeSet::from_iter(actors.map(|actor| &actor.class)) == classes
                    && succeeds(serial, at)
                    && replies.agree_with(peer.summary.replies(), is_generated, is_table)
            })
        })
    }

    /// Returns whether some serial run stores a time or a generated value in this column.
    fn is_generated(&self, table: &TableName, column: &str) -> bool {
        let samples = self.oracle.samples.iter();
        let rows = samples.flat_map(|serial| changed_rows(serial, table));
        rows.flat_map(|line| &line.cells).any(|cell| {
            matches!(&cell.subject, Subject::Column(_, name) if **name == *column)
                && self.forms.is_generated(cell)
        })
    }
}
