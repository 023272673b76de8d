//! The statements to blame for a violation, and the rows that it leaves wrong.
//!
//! A race is described by two statements of one process: the *check*, whose result another process
//! made stale, and the *act*, which relied on that result. The source lines of a finding, its
//! identity and its fix all follow from this pair.

use serde::{Deserialize, Serialize};

use crate::call_stack::StackFrame;
use crate::cause::Change;

/// A check and its act, which the same process sent in this order.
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
    /// The innermost call of its stack that is not in a shared helper. It is `None` for a step of a
    /// script, and if the stack is unknown or has no such call.
    pub place: Option<StackFrame>,
}

/// The rows of a table that tell the end of a run from the end of the closest serial run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongRows {
    /// The name of the table.
    pub table: String,
    /// The names of its columns.
    pub columns: Vec<String>,
    /// The rows concerned at the end of the concurrent run, each with one SQL literal for each column.
    pub concurrent: Vec<Vec<String>>,
    /// The rows concerned at the end of the serial run, in the same form.
    pub serial: Vec<Vec<String>>,
}
