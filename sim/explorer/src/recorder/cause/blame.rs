//! Derives the statements to blame from the facts of a cause. They come in pairs: the *check* is a
//! read whose result went stale, and the *act* is the statement that relied on that result.
//!
//! The check is taken from the same facts as the explanation in the report, so the explanation and
//! the reported source lines cannot disagree.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rowlock_model::blame::{Blame, BlameKind, BlamedStatement};
use rowlock_model::call_stack::{Mention, calls};
use rowlock_model::cause::{Cause, Change, ChangeKind, Fact, Pattern};
use rowlock_model::sql_text::{Statement, fold, is_named};

use super::accesses::{Accesses, Write};
use super::{Effects, is_same_sender, process, start_of};

/// Returns the pairs of statements to blame for a cause. Each has a *check*, whose result went
/// stale, and an *act*, which relied on it. In a deadlock, they are the statements that took one
/// lock and waited for the next. The pair with the latest act comes first.
pub(super) fn derive(cause: &Cause, effects: &Effects<'_>, log: &Accesses<'_>) -> Vec<Blame> {
    let stale = cause.facts.iter().filter_map(|fact| {
        let (read, change, is_made) = match fact {
            Fact::Missed { read, change, .. } => (*read, change, true),
            Fact::Preceded { read, change, .. } => (*read, change, false),
            _ => return None,
        };
        let stale = StaleRead {
            read,
            change,
            cause,
            effects,
            log,
        };
        let (kind, act) = stale.act();
        Some(Blame {
            kind,
            check: blamed(log, stale.check(), Some(&change.table)),
            act: blamed(log, act, None),
            interference: is_made.then(|| change.clone()),
        })
    });
    let mut all = Vec::from_iter(stale.chain(acquisitions(cause, log)));
    let missed = Vec::from_iter(all.iter().filter_map(|blame| blame.interference.clone()));
    all.retain(|blame| !is_first_writer(blame, &missed));
    if let Some(first) = all.first().cloned() {
        all.retain(|other| *other == first || !is_mirror(&first, other, cause, log));
    }
    all.sort_by_key(|blame| Reverse(blame.act.event));
    without_cache(all, log)
}

/// Removes the pairs whose stale read is on the [table that replaces the application's
/// cache](Accesses::uses_cache), because that statement is not in the user's code.
///
/// If the write that relied on such a read is the user's own, and is in no remaining pair, the
/// first such write is kept in a pair of its own. It is used as both the check and the act, and the
/// check has no table.
fn without_cache(all: Vec<Blame>, log: &Accesses<'_>) -> Vec<Blame> {
    let reads_cache = |blame: &Blame| log.uses_cache(blame.check.event);
    let (cached, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(reads_cache);
    let sql = |act: &BlamedStatement| log.statement(act.event).map(|statement| &statement.sql);
    let has_check = |act: &BlamedStatement| others.iter().any(|other| sql(&other.act) == sql(act));
    let mut acts = cached.into_iter().map(|blame| blame.act);
    let act = acts.find(|act| !log.uses_cache(act.event) && !has_check(act));
    others.extend(act.map(|act| Blame {
        kind: BlameKind::StaleRead,
        check: BlamedStatement::new(act.event, None),
        act,
        interference: None,
    }));
    others
}

/// Returns whether two processes have written the same row, and the process of `blame` did so
/// first. Its check was then still true when it acted, so only the other process is to blame.
///
/// `missed` holds every change that some check of the violation has missed. The function tests that
/// the change which this check missed came after its act, and that `missed` has an earlier change
/// to the same row.
///
/// `Search::has_written_first` in `races` asks a similar question while the cause is still being
/// chosen, and accepts any write of the reader to the row. This function runs afterward and is
/// stricter: the earlier write counts only if a check has missed it too. It identifies the row by
/// its primary key, so it returns false for a table without one.
fn is_first_writer(blame: &Blame, missed: &[Change]) -> bool {
    let own = blame.interference.as_ref();
    let own = own.filter(|change| change.step > blame.act.event && !change.key.is_empty());
    own.is_some_and(|change| {
        let mut earlier = missed.iter().filter(|other| other.step < change.step);
        earlier.any(|other| other.table == change.table && other.key == change.key)
    })
}

/// Returns whether the pair `other` is a duplicate of `first`, because it only shows the second
/// process going through the same code. That is assumed if the session of `first` also sends the
/// SQL of the stale read in `other`.
///
/// Both pairs are kept for a deadlock, and for a write skew in which they have the same read, since
/// each process then contributes a pair of its own.
fn is_mirror(first: &Blame, other: &Blame, cause: &Cause, log: &Accesses<'_>) -> bool {
    let sql = |step: usize| log.statement(step).map(|statement| &statement.sql);
    let is_skew = cause.pattern == Some(Pattern::WriteSkew)
        && sql(first.check.event) == sql(other.check.event);
    let is_shared = |step: usize| {
        log.events[step].actor == log.events[first.check.event].actor
            && sql(step) == sql(other.check.event)
    };
    other.kind != BlameKind::Deadlock && !is_skew && (0..log.events.len()).any(is_shared)
}

/// Describes the statement of a step as one to blame. If `table` is `None`, its table is the first
/// one that the statement writes, or else the first one that it names.
pub(super) fn blamed(log: &Accesses<'_>, step: usize, table: Option<&String>) -> BlamedStatement {
    let named = || {
        let written = log.parsed(step).flat_map(|statement| statement.writes());
        let mut names = written
            .map(|write| write.table)
            .chain(log.parsed(step).filter_map(|statement| statement.table()));
        let name = names.next()?;
        let known = log.tables.names().find(|known| name.matches(known));
        Some(known.map_or(name.name, str::to_owned))
    };
    BlamedStatement::new(start_of(log.events, step), table.cloned().or_else(named))
}

/// Returns the statements to blame for a deadlock or a chain of lock waits. For each session that
/// both waits and blocks another one, the pair consists of the step that took the blocking lock and
/// the step that waits.
fn acquisitions(cause: &Cause, log: &Accesses<'_>) -> Vec<Blame> {
    let waits = cause.facts.iter().filter_map(|fact| match *fact {
        Fact::Waits {
            waiter,
            step,
            blocker,
            held,
            ..
        } => Some((waiter, step, blocker, held)),
        _ => None,
    });
    let is_queue = cause.pattern == Some(Pattern::LockQueue);
    let is_waiting = |session| waits.clone().any(|(waiter, ..)| waiter == session);
    if is_queue && !waits.clone().all(|(_, _, blocker, _)| is_waiting(blocker)) {
        return Vec::new();
    }
    let sides = waits.clone().filter_map(|(session, step, ..)| {
        let (_, blocked, _, held) = waits
            .clone()
            .find(|(_, _, blocker, _)| *blocker == session)?;
        let taken = held.map(|(taken, _)| taken);
        // In a lock queue, a session blocks others merely by waiting ahead of them, so its request
        // is blamed.
        let taken = taken.or(is_queue.then_some(step));
        let taken = taken.or_else(|| locking_write(log, step, blocked))?;
        Some(Blame {
            kind: BlameKind::Deadlock,
            check: blamed(log, taken, None),
            act: blamed(log, step, None),
            interference: None,
        })
    });
    sides.collect()
}

/// Guesses which write took a lock that the server does not list, such as the lock on a newly
/// inserted unique key. The holder is the transaction that waits in `step`, and `blocked` is the
/// step that waits for that lock.
///
/// Returns the transaction's first write to the table of the blocked statement. If there is none,
/// returns its only write, or `None` if it has none or several.
fn locking_write(log: &Accesses<'_>, step: usize, blocked: usize) -> Option<usize> {
    let is_own = |at: &usize| log.events[*at].actor == log.events[step].actor;
    let earlier = (0..start_of(log.events, step)).rev().filter(is_own);
    let open = earlier.take_while(|at| log.transaction_boundary(*at).is_none());
    let writes = Vec::from_iter(open.filter(|at| log.is_write(*at)));
    let table = blamed(log, blocked, None).table;
    let is_contested = |at: &&usize| table.iter().any(|table| log.writes_to(**at, table));
    let only = writes.first().filter(|_| writes.len() == 1);
    writes.iter().rfind(is_contested).or(only).copied()
}

/// A read that did not see a change by another process, with the context that is needed to find the
/// statements to blame.
pub(super) struct StaleRead<'a> {
    pub(super) read: usize,
    pub(super) change: &'a Change,
    pub(super) cause: &'a Cause,
    pub(super) effects: &'a Effects<'a>,
    pub(super) log: &'a Accesses<'a>,
}

impl StaleRead<'_> {
    /// Returns whether `step` belongs to whoever made the stale read. Normally, that is any session
    /// of the same process. If the missed write is in that process too, as when one server handles
    /// two requests at once, it must be the same session.
    pub(super) fn is_own(&self, step: usize) -> bool {
        let [reader, writer, event] =
            [self.read, self.change.step, step].map(|at| &self.log.events[at]);
        if process(reader) == process(writer) {
            is_same_sender(reader, event)
        } else {
            process(event) == process(reader)
        }
    }

    /// Returns the write that the stale read did not see, or `None` if the run ends before that
    /// write is made.
    pub(super) fn missed(&self) -> Option<&Write<'_>> {
        let mut writes = self.log.writes.iter();
        writes.find(|write| self.log.change(write).as_ref() == Some(self.change))
    }

    /// Returns the step to report as the stale check. This is the stale read itself, unless the
    /// missed change is an insert or a delete that earlier queries of the reader also missed. It is
    /// then the first of those queries that searches by the same columns, after the reader's last
    /// write to the table.
    ///
    /// For a missed delete, any such query counts, because code that has found a row relies on it
    /// from then on. For a missed insert, a query counts only if it [leads to the
    /// read](Self::leads_to_read).
    fn check(&self) -> usize {
        let log = self.log;
        // For a missed update, the stale values come from this particular read, and not from an
        // earlier one such as that of a middleware.
        let is_lookup = self.change.kind != ChangeKind::Update && log.is_query(self.read);
        let Some(missed) = self.missed().filter(|_| is_lookup) else {
            return self.read;
        };
        let columns = searched_columns(log, self.read, missed.table);
        let is_same_lookup = |step: &usize| {
            let reads = log.reads.iter().filter(|read| read.step == *step);
            let mut reads = reads.filter(|read| !log.precedes_row(read, missed));
            log.is_query(*step)
                && reads.any(|read| log.sees(read, missed) == Some(false))
                && log.reflects(*step, missed) != Some(false)
                && searched_columns(log, *step, missed.table) == columns
                && (self.change.kind == ChangeKind::Delete || self.leads_to_read(*step))
        };
        let earlier = (0..self.read).rev().filter(|step| self.is_own(*step));
        let since_write = earlier.take_while(|step| !log.writes_to(*step, &self.change.table));
        since_write
            .filter(is_same_lookup)
            .last()
            .unwrap_or(self.read)
    }

    /// Returns whether the earlier query `lookup` belongs to the same check as the stale read. It
    /// does if the function that sent it is still on the call stack at the read, which is assumed
    /// if the stacks are unknown.
    ///
    /// If that function has returned, its query may have had any purpose, whereas the read is known
    /// to stop the process if it sees the change. The exception is a read whose table is not
    /// mentioned by any function on its stack. A framework has then sent it to repeat the
    /// application's own test, so the earlier query is the better one to report.
    fn leads_to_read(&self, lookup: usize) -> bool {
        let stacks = &self.effects.evidence.stacks;
        let stack = |step: usize| stacks.get(&start_of(self.log.events, step));
        let sender = stack(lookup).and_then(|frames| calls(frames).first());
        sender.zip(stack(self.read)).is_none_or(|(sender, frames)| {
            frames.iter().any(|frame| frame.is_in_same_function(sender))
                || frames.iter().all(|frame| frame.mention <= Mention::Nothing)
        })
    }
}

/// Returns the columns of a table that the condition of the statement in `step` names.
pub(super) fn searched_columns(log: &Accesses<'_>, step: usize, table: u32) -> BTreeSet<String> {
    let in_condition = |query: Statement<'_>| {
        let end = query.tokens().len();
        let start = (0..end).find(|at| query.is(*at, &["where"])).unwrap_or(end);
        let end = query
            .find(start, &["group", "order", "returning"])
            .unwrap_or(end);
        let names = query.tokens()[start..end].iter().filter_map(|t| t.name());
        Vec::from_iter(names.map(fold))
    };
    let columns = log.tables.columns(table);
    let names = log.parsed(step).flat_map(in_condition);
    names
        .filter(|name| columns.iter().any(|column| is_named(column, name)))
        .collect()
}
