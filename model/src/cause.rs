//! Why a run violates its property, as derived from its reads, writes, waits and faults.
//!
//! A step is the index of an event in the run's schedule. Reports put these values into words.

use serde::{Deserialize, Serialize};

use crate::schedule::SessionId;

/// The explanation of a violation: the kind of bug, and the reads, writes, waits and faults that
/// led to it. The default value means that no explanation could be derived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    /// The kind of bug, if the facts amount to a known one.
    pub pattern: Option<Pattern>,
    /// Adya's name of the anomaly, such as `G-single`, if the facts form a cycle of transactions.
    pub anomaly: Option<String>,
    /// The events that led to the violation, in the order in which a report should present them.
    pub facts: Vec<Fact>,
    /// Whether the facts explain only why one statement had its result, and not the whole
    /// violation. Steps that they do not mention may then be relevant too.
    pub is_partial: bool,
}

/// A kind of concurrency bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pattern {
    /// A process overwrote a change that was made after it had read the row.
    LostUpdate,
    /// A process looked for rows, missed one that another inserted, and inserted too.
    CheckThenInsert,
    /// Each process changed what another one had read.
    WriteSkew,
    /// A process saw some of the changes of another, but not all.
    ReadSkew,
    /// A process acted on data that it had read, but that another process had since changed or was
    /// about to change.
    CheckThenAct,
    /// The server failed a statement because of a conflict with a concurrent transaction.
    SerializationFailure,
    /// A transaction read a change that was not committed.
    DirtyRead,
    /// Transactions took locks in different orders, and wait for each other.
    LockOrder,
    /// Transactions share a lock, and wait for each other to get a stronger one. SQLite fails the
    /// statement instead of waiting.
    LockUpgrade,
    /// SQLite failed a change of the journal mode because another connection was using the file.
    JournalSwitch,
    /// InnoDB failed a statement because its table or index is newer than the transaction's snapshot.
    TableChanged,
    /// A statement waits behind a request for a table lock that has not been granted either.
    LockQueue,
    /// A cycle of waits includes an insert into a locked gap of an index.
    GapLock,
    /// The clock passed a deadline that one process had stored, and another took over the row, or
    /// the same process claimed it again.
    ExpiredLease,
    /// A process stopped partway through its work, after it had already done something permanent,
    /// such as a commit or sending a mail.
    CrashBetweenEffects,
    /// A statement took effect, but its client saw an error or had stopped waiting.
    LostReply,
    /// A query did not see a change that another process had already made.
    StaleRead,
    /// A process overwrote the change of another without having read the row.
    BlindWrite,
    /// An update or a deletion matched no row, because the row had changed.
    UnmatchedWrite,
    /// An update matched a row, but the server did not count it because no value changed.
    UnchangedRow,
    /// A process changed a new row that has the key of a deleted row which it had read.
    ReusedId,
    /// The action of a foreign key changed rows.
    Cascade,
    /// A transaction was committed although one of its statements did not get a lock.
    PartialCommit,
    /// A statement timed out, failed or skipped rows because another session held a lock.
    LockNotAvailable,
    /// The server released a lock whose holder had not given it up.
    LostLock,
    /// A session got an advisory lock that it already held.
    LockTakenTwice,
}

impl Pattern {
    /// Returns the name in ordinary words, such as `lost update`.
    pub fn name(self) -> &'static str {
        match self {
            Pattern::LostUpdate => "lost update",
            Pattern::CheckThenInsert => "check then insert",
            Pattern::WriteSkew => "write skew",
            Pattern::ReadSkew => "read skew",
            Pattern::CheckThenAct => "check then act",
            Pattern::SerializationFailure => "serialization failure",
            Pattern::DirtyRead => "dirty read",
            Pattern::LockOrder => "lock order",
            Pattern::LockUpgrade => "lock upgrade",
            Pattern::JournalSwitch => "journal mode switch",
            Pattern::TableChanged => "table definition changed",
            Pattern::LockQueue => "lock queue",
            Pattern::GapLock => "gap lock",
            Pattern::ExpiredLease => "expired lease",
            Pattern::CrashBetweenEffects => "crash between two effects",
            Pattern::LostReply => "lost reply",
            Pattern::StaleRead => "stale read",
            Pattern::BlindWrite => "blind write",
            Pattern::UnmatchedWrite => "unmatched write",
            Pattern::UnchangedRow => "unchanged row",
            Pattern::ReusedId => "reused ID",
            Pattern::Cascade => "foreign key cascade",
            Pattern::PartialCommit => "partial commit",
            Pattern::LockNotAvailable => "lock not available",
            Pattern::LostLock => "lost lock",
            Pattern::LockTakenTwice => "lock taken twice",
        }
    }
}

/// Something that happened in a run, and on which its violation depends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    /// The statement of step `read` did not see a change that affects its result.
    Missed {
        /// The step that read.
        read: usize,
        /// The steps of the first few earlier queries in the same session that also missed the
        /// change. They are listed because Rowlock cannot see which of the results the program has
        /// used.
        earlier_reads: Vec<usize>,
        /// The change, which another process made.
        change: Change,
    },
    /// The statement of step `read` read data that another process was about to change. That change
    /// comes only after the last step of the counterexample. If the read is delayed until after the
    /// change, it has another result and the violation disappears.
    Preceded {
        /// The step that read.
        read: usize,
        /// The step in which the other process had read the same row, if it had.
        other_read: Option<usize>,
        /// The change that the other process is about to make. The write itself is not part of the
        /// run, so its `step` is instead the last step of that process on which the violation
        /// depends.
        change: Change,
    },
    /// The statement of step `read` saw a change.
    Saw {
        /// The step that read.
        read: usize,
        /// The change, which another process made.
        change: Change,
    },
    /// A row was changed after another process had changed it.
    Overwrote {
        /// The step of the earlier change.
        earlier: usize,
        /// The later change.
        change: Change,
        /// The columns whose update was lost: the earlier step changed them, and the later step
        /// overwrote them without taking that change into account.
        lost: Vec<String>,
    },
    /// The statement of this step failed.
    Failed(usize),
    /// These writes produced the rows that the violated property examined.
    Wrote(Vec<Change>),
    /// A session waits for another one.
    Waits {
        /// The index in [`Trace::states`](crate::inspection::Trace::states) of a state with the wait.
        state: usize,
        /// The session that waits.
        waiter: SessionId,
        /// The step in which it began to wait.
        step: usize,
        /// The session for which it waits.
        blocker: SessionId,
        /// The step in which `blocker` took the conflicting lock, and the index of that lock among
        /// the locks of the state. It is `None` if that is unknown, or if `blocker` holds no such
        /// lock and is only ahead in the queue for it.
        held: Option<(usize, usize)>,
    },
    /// The clock passed a deadline, which let another process take a row, or its holder claim it again.
    Expired {
        /// The change that stored the deadline.
        claim: Change,
        /// The step in which the clock advanced.
        advance: usize,
        /// The step in which the row was taken.
        takeover: usize,
    },
    /// This step is a crash, a lost connection, a cancellation, a timeout or an advance of the clock.
    /// If the step is an ordinary request of a program, that program has timed out waiting for the reply.
    Fault(usize),
    /// The server executed the statement of this step, but its client had stopped waiting for it.
    Discarded(usize),
    /// A read missed a change that had already been made, because the change was uncommitted or was
    /// committed after the read's snapshot was taken.
    Invisible {
        /// The step that read.
        read: usize,
        /// The step that had committed the change after the read's snapshot was taken, if any had.
        commit: Option<usize>,
    },
    /// A statement affected no row, because a change had made a row fail its condition.
    Unmatched {
        /// The step of the statement.
        step: usize,
        /// The write after which the row no longer satisfied the statement's condition.
        change: Change,
    },
    /// The update of this step matched a row, changed no value, and reported no affected rows.
    Unchanged(usize),
    /// A process read a row, that row was deleted, and a new row got the same key. The process then
    /// changed the new row instead of the one that it had read.
    Reused {
        /// The step that read the old row.
        read: usize,
        /// The deletion of the old row, the insertion of the new one, and the change to the new
        /// row.
        changes: [Change; 3],
    },
    /// The referential action of a foreign key, such as `ON DELETE CASCADE`, changed a row.
    Cascaded {
        /// The change to the referencing row.
        change: Change,
        /// The name of the referenced table.
        parent: String,
    },
    /// This step committed a transaction in which a statement had failed.
    Committed(usize),
    /// A query skipped rows that another session had locked.
    Skipped {
        /// The step of the query.
        read: usize,
        /// The name of the table.
        table: String,
        /// The step that took the locks.
        taken: usize,
    },
    /// SQLite refused the write lock to a connection that had read the file, and did not wait.
    NotUpgraded {
        /// The step that took the read lock.
        read: usize,
        /// The step that asked for the write lock.
        write: usize,
        /// The reason for the refusal.
        obstacle: UpgradeObstacle,
    },
    /// A schema change built a table or one of its indexes after a transaction had taken its snapshot.
    Rebuilt {
        /// The step that took the snapshot.
        snapshot: usize,
        /// The step in which the schema change took effect.
        change: usize,
        /// The name of the table.
        table: String,
    },
    /// A session held a lock.
    Held {
        /// The index in [`Trace::states`](crate::inspection::Trace::states) of a state with the lock.
        state: usize,
        /// The index of the lock in that state.
        lock: usize,
        /// The step that took it.
        taken: usize,
        /// What later happened to the lock.
        fate: LockFate,
    },
}

/// Why SQLite did not let a connection upgrade its read lock to the write lock. See
/// [`Fact::NotUpgraded`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeObstacle {
    /// Another connection held the write lock, which it had taken in this step (`SQLITE_BUSY`).
    Writer(usize),
    /// Another connection had committed in this step, after the read (`SQLITE_BUSY_SNAPSHOT`).
    Commit(usize),
    /// The file cannot leave WAL mode while another connection has it open.
    OpenConnection,
}

/// What later happened to a lock that a session held ([`Fact::Held`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockFate {
    /// It is still held at the end of the run.
    Kept,
    /// Its holder asked for it again in this step, and got it.
    Retaken(usize),
    /// Another session asked for it in this step, and did not get it.
    Refused(usize),
    /// The server released the lock although its holder had not asked for that, for example because
    /// the holder's session was terminated.
    Lost {
        /// The step in which the server released the lock.
        step: usize,
        /// The step in which another session took the lock, if one did.
        next: Option<usize>,
    },
}

/// A write to one row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The step that wrote.
    pub step: usize,
    /// Whether the row was inserted, updated or deleted.
    pub kind: ChangeKind,
    /// The name of the table.
    pub table: String,
    /// The columns of the row's primary key with their values. Empty if there is none.
    pub key: Vec<(String, String)>,
}

/// The kind of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The row is new.
    Insert,
    /// The row got new values.
    Update,
    /// The row was removed.
    Delete,
}

impl Fact {
    /// Returns the steps that this fact mentions, as indexes of events in the run's schedule.
    pub fn steps(&self) -> Vec<usize> {
        match self {
            Fact::Missed {
                read,
                earlier_reads,
                change,
            } => [&earlier_reads[..], &[*read, change.step]].concat(),
            Fact::Saw { read, change } => vec![*read, change.step],
            Fact::Preceded {
                read,
                other_read,
                change,
            } => other_read
                .iter()
                .copied()
                .chain([*read, change.step])
                .collect(),
            Fact::Overwrote {
                earlier, change, ..
            } => vec![*earlier, change.step],
            Fact::Failed(step)
            | Fact::Fault(step)
            | Fact::Discarded(step)
            | Fact::Unchanged(step)
            | Fact::Committed(step) => vec![*step],
            Fact::Invisible { read, commit } => commit.iter().copied().chain([*read]).collect(),
            Fact::Unmatched { step, change } => vec![change.step, *step],
            Fact::Reused { read, changes } => {
                let changes = changes.iter().map(|change| change.step);
                [*read].into_iter().chain(changes).collect()
            }
            Fact::Cascaded { change, .. } => vec![change.step],
            Fact::Skipped { read, taken, .. } => vec![*taken, *read],
            Fact::NotUpgraded {
                read,
                write,
                obstacle,
            } => match *obstacle {
                UpgradeObstacle::Writer(step) | UpgradeObstacle::Commit(step) => {
                    vec![*read, step, *write]
                }
                UpgradeObstacle::OpenConnection => vec![*read, *write],
            },
            Fact::Rebuilt {
                snapshot, change, ..
            } => vec![*snapshot, *change],
            Fact::Held { taken, fate, .. } => match *fate {
                LockFate::Kept => vec![*taken],
                LockFate::Retaken(step) | LockFate::Refused(step) => vec![*taken, step],
                LockFate::Lost { step, next } => [*taken, step].into_iter().chain(next).collect(),
            },
            Fact::Wrote(changes) => changes.iter().map(|change| change.step).collect(),
            Fact::Waits { step, held, .. } => {
                held.iter().map(|held| held.0).chain([*step]).collect()
            }
            Fact::Expired {
                claim,
                advance,
                takeover,
            } => vec![claim.step, *advance, *takeover],
        }
    }

    /// Returns the changes that the fact mentions.
    pub fn changes_mut(&mut self) -> &mut [Change] {
        match self {
            Fact::Missed { change, .. }
            | Fact::Preceded { change, .. }
            | Fact::Saw { change, .. }
            | Fact::Overwrote { change, .. }
            | Fact::Unmatched { change, .. }
            | Fact::Cascaded { change, .. }
            | Fact::Expired { claim: change, .. } => std::slice::from_mut(change),
            Fact::Wrote(changes) => changes,
            Fact::Reused { changes, .. } => changes,
            Fact::Failed(_)
            | Fact::Waits { .. }
            | Fact::Fault(_)
            | Fact::Discarded(_)
            | Fact::Invisible { .. }
            | Fact::Unchanged(_)
            | Fact::Committed(_)
            | Fact::Skipped { .. }
            | Fact::NotUpgraded { .. }
            | Fact::Rebuilt { .. }
            | Fact::Held { .. } => &mut [],
        }
    }
}
