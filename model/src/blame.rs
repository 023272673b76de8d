//! The statements to blame for a violation, and the rows that it leaves wrong.
//!
//! A race is described by two statements of one process: the *check*, whose result another process
//! made stale, and the *act*, which relied on that result. The source lines of a finding, its
//! identity and its fix all follow from this pair.

mod identity;
mod place;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::call_stack::StackFrame;
use crate::cause::Change;
use crate::finding::{Finding, FindingKind, Subject};
use crate::sql_text::Verb;
use crate::verdict::Violation;

pub use identity::Identity;

/// A check and its act, which were sent in this order, and by one process unless the kind says otherwise.
///
/// Most violations have one. A write skew and a deadlock have one for each process.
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
    /// Another process changed the rows that the check returned, or the number that it wrote.
    StaleRead,
    /// The check went stale, but the process has stopped short of the write that it guards, and only its
    /// answer is wrong. The act is that write in the other process, which has passed the same check.
    Forestalled,
    /// The check went stale, but no write has relied on it. The act is a later query that has seen a write
    /// of the other process, so the two results were never true together.
    Reread,
    /// No stale check is known. The check is a write, and another process runs between it and the act.
    /// Either that process writes to the same table, which is the interference, and the act reads both
    /// writes; or the act is a second write, and that process sees only the first.
    Interrupted,
    /// The process holds the lock of the check while it waits for that of the act.
    Deadlock,
}

/// A check or an act.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlamedStatement {
    /// The index in the schedule of the event that sent it.
    pub event: usize,
    /// The table concerned, if it is known. For a stale check, that is the one that was changed.
    pub table: Option<String>,
    /// The innermost call of its stack that is not in a shared helper. An act that is a query or an increment
    /// is placed at its `caller` instead. It is `None` for a step of a script, and if the stack is unknown or
    /// has no such call.
    pub place: Option<StackFrame>,
    /// The call that leads to it in the function that both checks and acts, if that is known. A getter
    /// and a setter can serve several such functions, each of which has a race of its own.
    pub caller: Option<StackFrame>,
    /// One word that tells it from the other statements of the program without a line number or a
    /// value, such as `spend@3fa2c1`: its function or else its command, and a checksum.
    pub signature: String,
    /// Its command. For a statement that writes inside `WITH`, this is the command of the first write.
    pub verb: Verb,
}

impl BlamedStatement {
    /// Creates one whose place, signature and command are left to
    /// [`Violation::place_blame`](crate::verdict::Violation::place_blame).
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
    /// Returns whether it names the cause of its violation, and not only a place at which a process was
    /// [interrupted](BlameKind::Interrupted).
    pub fn is_cause(&self) -> bool {
        self.kind != BlameKind::Interrupted
    }
}

impl Violation {
    /// Returns whether it has a check and an act that are its [cause](Blame::is_cause).
    pub fn has_cause(&self) -> bool {
        self.blame.iter().any(Blame::is_cause)
    }

    /// Returns whether there is no reason to report `other` beside it. Both come from one search.
    ///
    /// Each check is a finding of its own, for which the violation with the worst kind stands. One
    /// without a [cause](Self::has_cause) is superseded by any whose finding [covers](Finding::covers)
    /// its own, unless that one tells less about the same finding.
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
                // Of two symptoms, the one that reaches the checked table shows more of the race.
                let rank = |kind, blame: &Blame| (kind, blame.act.table != blame.check.table);
                (self.has_first_check_of(other) || other.has_first_check_of(self))
                    && rank(own.kind, first) <= rank(theirs.kind, second)
            }
        }
    }

    /// Returns whether a process only words its answer differently here, because a later query has caught
    /// the change that its check missed, while in `other` it misses that change up to its write.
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

    /// Returns whether the first check of `other` is among its own. Different processes can share the
    /// code of a check, so theirs must also have the same act.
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

/// The rows of a table that tell the end of a run from the end of the closest serial run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongRows {
    /// The name of the table.
    pub table: String,
    /// The names of its columns.
    pub columns: Vec<String>,
    /// The columns whose values differ. There are none if only the number of rows does. The other
    /// columns can still have different generated values, such as times.
    pub differing: Vec<String>,
    /// The rows concerned at the end of the concurrent run, each with one SQL literal for each column.
    pub concurrent: Vec<Vec<String>>,
    /// The rows concerned at the end of the serial run, in the same form.
    pub serial: Vec<Vec<String>>,
    /// Whether there are more such rows than these.
    pub is_cut: bool,
}
