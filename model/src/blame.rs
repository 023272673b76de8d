//! The statements to blame for a violation, and the rows that it leaves wrong.
//!
//! A race is described by two statements of one process: the *check*, whose result another process
//! made stale, and the *act*, which relied on that result. The source lines of a finding, its
//! identity and its fix all follow from this pair.

mod identity;
mod place;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Isolation;
use crate::call_stack::StackFrame;
use crate::cause::Change;
use crate::finding::{Finding, FindingKind, Subject};
use crate::sql_text::Verb;
use crate::verdict::Violation;

pub use identity::Identity;

/// The two statements that cause a race. The *check* is a read whose result another process has
/// made stale, such as the `SELECT` of a balance. The *act* is the later statement that relies on
/// that result, such as the `UPDATE` that withdraws money. The same process sends both, unless
/// [`kind`](Self::kind) says otherwise.
///
/// Most violations have one such pair. A write skew and a deadlock have one for each process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blame {
    /// How the two statements are related.
    pub kind: BlameKind,
    /// The statement whose result went stale. In a deadlock, the one that took the first lock.
    pub check: BlamedStatement,
    /// The statement that relied on the check. In a deadlock, the one that waits for the second lock.
    pub act: BlamedStatement,
    /// The write of another process that made the check stale. A deadlock has none.
    pub interference: Option<Change>,
}

/// The relation between the statements of a [`Blame`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BlameKind {
    /// The ordinary case: another process has changed the data that the first statement (the check)
    /// saw, and the second statement (the act) relied on the old result. That result is the rows
    /// that a query returned, or the number of rows that a write matched.
    StaleRead,
    /// The first statement (the check) went stale, but its process never sent the write that the
    /// check guards, so only its response is wrong. The write that is reported as the act is that
    /// of the other process, which had passed the same check.
    Forestalled,
    /// The first statement (the check) went stale, but no write relied on it. The second statement
    /// (the act) is a later query that saw a write of the other process. The process has thus
    /// combined two results that were never true at the same time.
    Reread,
    /// No stale read is known. Instead, the first statement (the check) is a write, and another
    /// process runs between it and the second statement (the act). There are two forms:
    ///
    /// - The other process writes to the same table, and the act is a query that sees both writes.
    ///   For example, a request increments a counter and then selects it.
    /// - The act is a second write, and the other process sees only the first. For example, it sees
    ///   an order without its items.
    Interrupted,
    /// The process is part of a deadlock. It holds the lock that its first statement (the check)
    /// took, while its second statement (the act) waits for another lock.
    Deadlock,
}

/// One of the two statements of a [`Blame`], with its location in the source code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlamedStatement {
    /// The index of the event that sent this statement, in the schedule of the violating run.
    pub event: usize,
    /// The table that the statement concerns, if it is known. For a read that went stale, this is
    /// the table that the other process changed.
    pub table: Option<String>,
    /// The source line at which the statement is reported. That is the innermost frame of its call
    /// stack that is not in a generic helper, such as a wrapper of `execute`.
    ///
    /// If the second statement of the race is a query, or an increment such as `SET n = n + 1`, it
    /// is correct in itself and is reported at its `caller` instead. The value is `None` for a step
    /// of an SQL script, and if the call stack is unknown or has no suitable frame.
    pub place: Option<StackFrame>,
    /// The line that leads to this statement in the function that leads to both statements of the
    /// race, if that is known. For example, `withdraw()` calls `get_balance()` and then
    /// `set_balance()`. Other functions may call the same two helpers, and this field distinguishes
    /// their races.
    pub caller: Option<StackFrame>,
    /// An identifier for the statement that does not depend on line numbers or on values, such as
    /// `spend@3fa2c1`. It consists of the name of the function that sends the statement (or the SQL
    /// command, if the source is unknown) and a checksum.
    pub signature: String,
    /// The statement's SQL command, such as `UPDATE`. For a statement that writes inside `WITH`,
    /// this is the command of the first write.
    pub verb: Verb,
}

impl BlamedStatement {
    /// Creates a statement from the index of its event and its table. The other fields stay empty
    /// until [`Violation::place_blame`](crate::verdict::Violation::place_blame) fills them in.
    pub fn new(event: usize, table: Option<String>) -> BlamedStatement {
        BlamedStatement {
            event,
            table,
            place: None,
            caller: None,
            signature: String::new(),
            verb: Verb::Other,
        }
    }
}

impl Blame {
    /// Returns whether the two statements identify the cause of the violation, such as a stale read
    /// or a deadlock. Otherwise, they only show where a process was
    /// [interrupted](BlameKind::Interrupted) by another.
    pub fn is_cause(&self) -> bool {
        self.kind != BlameKind::Interrupted
    }
}

impl Violation {
    /// Returns whether the statements that [cause](Blame::is_cause) this violation are known, such
    /// as a stale read and the write that relied on it.
    pub fn has_cause(&self) -> bool {
        self.blame.iter().any(Blame::is_cause)
    }

    /// Returns the isolation level at which the server ran the statement that `event` sends or
    /// continues, if the trace shows it.
    pub fn level_at(&self, event: usize) -> Option<Isolation> {
        let levels = &self.trace.as_ref()?.levels;
        let events = &self.schedule.events;
        let actor = &events.get(event)?.actor;
        let is_own = |at: &usize| events[*at].actor == *actor;
        let sends = |at: &usize| events[*at].statement.is_some();
        // A statement that waits, for a lock or for a pooler, spans several events of its session.
        let start = (0..=event).filter(is_own).rfind(sends)?;
        let rest = (start + 1..events.len()).filter(is_own);
        let mut steps = std::iter::once(start).chain(rest.take_while(|at| !sends(at)));
        steps.find_map(|at| levels.get(&at).copied())
    }

    /// Returns the isolation levels of the blamed statements, and of the writes that made them stale.
    /// If no statement is blamed, the levels are those of the [relevant events](Self::relevant_events).
    pub fn blamed_levels(&self) -> BTreeSet<Isolation> {
        let mut events = Vec::new();
        for blame in &self.blame {
            events.extend([blame.check.event, blame.act.event]);
            events.extend(blame.interference.as_ref().map(|change| change.step));
        }
        if events.is_empty() {
            events.clone_from(&self.relevant_events);
        }
        events.iter().filter_map(|at| self.level_at(*at)).collect()
    }

    /// Returns whether this violation makes it unnecessary to report `other`, which must come from
    /// the same search.
    ///
    /// Each stale read (a *check*) is reported once. Of two violations with the same check, the one
    /// with the more severe kind of finding is kept. A violation without a known
    /// [cause](Self::has_cause) is superseded by any whose finding [covers](Finding::covers) its
    /// own. The exception is that, for equal findings, a violation that names no statements never
    /// supersedes one that does. Violations of a property that the user has stated have no finding,
    /// and are never superseded.
    pub fn supersedes(&self, other: &Violation) -> bool {
        let (Some(own), Some(theirs)) = (&self.finding, &other.finding) else {
            return false;
        };
        let causes = [self, other].map(|found| found.blame.iter().find(|blame| blame.is_cause()));
        let tells_less = self.blame.is_empty() && !other.blame.is_empty() && theirs.covers(own);
        match causes.into() {
            (_, None) => own.covers(theirs) && !tells_less,
            (None, Some(_)) => false,
            _ if self.is_near_miss_of(other) => false,
            _ if other.is_near_miss_of(self) => true,
            (Some(first), Some(second)) => {
                // For the same kind of finding, prefer the violation whose second statement uses
                // the table that was checked, because it shows more of the race.
                let rank = |kind, blame: &Blame| (kind, blame.act.table != blame.check.table);
                (self.has_first_check_of(other) || other.has_first_check_of(self))
                    && rank(own.kind, first) <= rank(theirs.kind, second)
            }
        }
    }

    /// Returns whether this violation is a milder form of the race in `other`.
    ///
    /// In both, the same process reads a table and misses the same kind of change by another
    /// process. In `other`, it goes on to write on the basis of that stale read. Here it does not,
    /// for example because a later query sees the change in time, so only the content of its answer
    /// differs and not its HTTP status.
    fn is_near_miss_of(&self, other: &Violation) -> bool {
        let is_wording = |finding: &Finding| {
            finding.kind == FindingKind::Answer && !finding.subjects.contains(&Subject::Status)
        };
        let describe = |violation: &Violation| {
            let blame = violation.blame.first()?;
            let change = blame.interference.as_ref()?;
            let check = violation.schedule.events.get(blame.check.event)?;
            let missed = (check.actor.clone(), change.table.clone(), change.kind);
            Some((blame.kind == BlameKind::StaleRead, missed))
        };
        self.finding.as_ref().is_some_and(is_wording)
            && matches!((describe(self), describe(other)),
                (Some((false, own)), Some((true, theirs))) if own == theirs)
    }

    /// Returns whether the first stale read (check) that `other` blames is also blamed by this
    /// violation: the same code, reading the same table.
    ///
    /// Different processes can share the code of a check, such as a common getter. If the two
    /// checks come from different processes, the statements that rely on them must therefore be the
    /// same too.
    fn has_first_check_of(&self, other: &Violation) -> bool {
        let is_same = |ours: &BlamedStatement, theirs: &BlamedStatement| {
            ours.table == theirs.table && self.origin(ours) == other.origin(theirs)
        };
        let actor = |violation: &Violation, blame: &Blame| {
            let event = violation.schedule.events.get(blame.check.event);
            event.map(|event| event.actor.clone())
        };
        other.blame.first().is_some_and(|theirs| {
            self.blame.iter().any(|ours| {
                is_same(&ours.check, &theirs.check)
                    && (actor(self, ours) == actor(other, theirs)
                        || is_same(&ours.act, &theirs.act))
            })
        })
    }

    /// Returns what identifies the code that sent a statement: its SQL, its step's name and its stack.
    fn origin(&self, statement: &BlamedStatement) -> Option<impl PartialEq> {
        let event = self.schedule.events.get(statement.event)?;
        let sql = event.statement.as_ref().map(|sent| &sent.sql);
        Some((sql, &event.step, self.stacks.get(&statement.event)))
    }
}

/// One way in which the outcome of a run differs from that of the closest serial run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptom {
    /// The table whose rows differ. It is `None` for an effect, a response or an output.
    pub table: Option<String>,
    /// A clause such as `account.balance is 70 instead of 40`, with secrets masked.
    pub text: String,
}

/// The rows of one table in which the end of a concurrent run differs from the end of the most
/// similar serial run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongRows {
    /// The name of the table.
    pub table: String,
    /// The names of its columns.
    pub columns: Vec<String>,
    /// The columns whose values differ. There are none if only the number of rows does. The other
    /// columns can still have different generated values, such as times.
    pub differing: Vec<String>,
    /// The rows that either run has changed, as they are at the end of the concurrent run. Each has
    /// one SQL literal for each column.
    pub concurrent: Vec<Vec<String>>,
    /// The rows that either run has changed, as they are at the end of the serial run. Each has one
    /// SQL literal for each column.
    pub serial: Vec<Vec<String>>,
    /// Whether `concurrent` or `serial` has been truncated, because there are too many rows to
    /// show.
    pub is_cut: bool,
}
