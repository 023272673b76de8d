//! Decides which conflicts of a process are due to concurrency, and which of those explain a failure.
//!
//! A request that fails after a conflict need not have failed because of it. For example, it may ignore
//! the unique violation with which it records a visit, and respond with 403 because it has read an
//! account in the middle of a rival's work. A query of a table that a rival writes is therefore a
//! competing explanation, and [`Comparison::fatal_conflicts`] accepts a conflict in spite of such a
//! query only with further evidence.

use std::collections::BTreeSet;

use rowlock_model::sql_text::TableName;

use crate::form::count;
use crate::lines::{Atom, Cell, Line, Source};
use crate::matching::Comparison;
use crate::outcome::{Actor, Class, Outcome, Sample, with_prefixes};
use crate::summary::{Conflict, ConflictKey, Conflicts};

/// Iterates over the rows that a run has added to `table` or removed from it, each with its sign.
fn changed_rows<'a>(
    outcome: &'a Outcome,
    table: &'a TableName,
) -> impl Iterator<Item = (&'a Line, i32)> + Clone {
    let rows = outcome.lines_from(Source::Row);
    let own = rows.filter(|line| table.matches(&line.table));
    own.map(|line| (line, line.sign))
}

/// Returns whether some added and removed rows cancel out, apart from the columns that hold timestamps.
fn differ_only_in_times<'a>(rows: impl Iterator<Item = (&'a Line, i32)> + Clone) -> bool {
    let is_time = |cell: &&Cell| matches!(cell.atoms[..], [(_, Atom::Time(_))]);
    let cells = rows.clone().flat_map(|(line, _)| &line.cells);
    let columns = BTreeSet::from_iter(cells.filter(is_time).map(|cell| &cell.subject));
    let rest = rows.map(|(line, sign)| {
        let cells = line.cells.iter().filter(|c| !columns.contains(&c.subject));
        (Vec::from_iter(cells.map(|cell| &cell.atoms)), sign)
    });
    count(rest).is_empty()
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
    /// Neither does an [incidental](Self::is_incidental) conflict, or one beside which the failure
    /// [has another explanation](Self::has_other_explanation).
    pub(crate) fn fatal_conflicts(&self, process: usize) -> usize {
        let conflicts = self.conflicts_beyond(process, |serial, process| {
            let mut own = serial.actors.iter().filter(|a| a.process == process);
            serial.actors.len() == 1 || own.all(|actor| !actor.answer.reports_failure())
        });
        let fatal = conflicts.iter().filter(|(conflict, _)| {
            !self.is_incidental(process, conflict) && !self.has_other_explanation(process, conflict)
        });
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
        let alone = actors.flat_map(|actor| self.runs_alone(&actor.class));
        let mut changes = alone.map(|serial| changed_rows(serial, table));
        summary.refused_tables().all(|name| **name != *table.name)
            && changes.any(|rows| rows.clone().next().is_some() && differ_only_in_times(rows))
    }

    /// Returns whether the result of a query may have made a process fail, instead of `conflict`. That
    /// requires a [contended](Self::is_contended) table, and one of these conditions:
    ///
    /// - The process has continued after the conflict, and has queried that table, which is not the
    ///   table of the conflict.
    /// - The process does not [need](Self::needs_write) the write that has met the conflict, and the
    ///   query is more than the one check for that write.
    ///
    /// A process that needs its write has stopped for a good reason. If it ignored that conflict
    /// instead, the search would report a run in which it succeeds without the write.
    fn has_other_explanation(&self, process: usize, conflict: &ConflictKey) -> bool {
        let (kind, own) = conflict;
        let queries = self.run.processes[process].summary.queries();
        let is_other = |table: &TableName| own.as_ref().is_none_or(|own| !own.may_equal(table));
        let is_contended = |table: &TableName| self.is_contended(process, table);
        if queries
            .after(conflict)
            .any(|t| is_other(t) && is_contended(t))
        {
            return true;
        }
        let Some(own) = own.as_ref().filter(|_| *kind != Conflict::MissedLock) else {
            return false;
        };
        let further = queries
            .all()
            .filter(|(t, is_repeated)| *is_repeated || is_other(t));
        let mut further = further
            .map(|(table, _)| table)
            .chain(queries.after(conflict));
        further.any(is_contended)
            && !self
                .actors_of(process)
                .all(|actor| self.needs_write(&actor.class, own))
    }

    /// Returns whether another process may have changed what `process` reads under this name. That is
    /// assumed for a view, and for a rival whose writes are hidden in stored functions.
    fn is_contended(&self, process: usize, name: &TableName) -> bool {
        let all = self.run.processes.iter().enumerate();
        let mut rivals = all.filter(|(at, rival)| *at != process && rival.writes > 0);
        let is_table = self.tables.iter().any(|table| name.matches(&table.name));
        let has_changed = changed_rows(&self.run, name).next().is_some();
        rivals.any(|(_, rival)| {
            !is_table
                || has_changed
                || rival.summary.has_written(&name.name)
                || !rival.summary.has_written_rows()
        })
    }

    /// Returns whether the requests or processes of a [`Class`] need all their writes to `table`. They
    /// do if each of their successful turns in the serial runs has the same number of those writes, and
    /// changes more than timestamps in that table.
    fn needs_write(&self, class: &Class, table: &TableName) -> bool {
        let successes = |outcome: &Outcome| {
            let own = outcome.actors.iter().filter(|a| a.class == *class);
            own.filter(|actor| !actor.answer.reports_failure()).count()
        };
        let writes = |outcome: &Outcome| -> i64 {
            let summaries = outcome.processes.iter().map(|process| &process.summary);
            summaries
                .map(|s| i64::from(s.writes_to(&table.name).matched))
                .sum()
        };
        let mut numbers = BTreeSet::new();
        for (after, prefixes) in with_prefixes(&self.oracle.samples) {
            let before = prefixes.last().copied();
            let Some(before) = before.filter(|before| successes(before) < successes(after)) else {
                continue;
            };
            let earlier = changed_rows(before, table).map(|(line, sign)| (line, -sign));
            if differ_only_in_times(changed_rows(after, table).chain(earlier)) {
                return false;
            }
            numbers.insert(writes(after) - writes(before));
        }
        numbers.len() <= 1
    }
}
