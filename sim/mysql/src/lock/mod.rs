//! InnoDB record and table locks: modes, kinds and conflict rules.
//!
//! A record lock covers a record, the gap before it, or both (a *next-key* lock). Gap locks exist
//! only to block inserts: a gap lock request never waits, but an insert waits for the gap locks of
//! other transactions. The supremum pseudo-record has only a gap.

mod acquire;
pub(crate) mod auto_inc;
mod deadlock;
pub(crate) mod global_read;
pub(crate) mod mdl;
pub mod pause;
pub(crate) mod ready;
mod release;
mod report;
pub mod user_lock;
pub(crate) mod victims;

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use rowlock_model::schedule::SessionId;

pub use self::acquire::{LockError, LockGrant, LockWaitPolicy};
pub use self::report::{ListedLock, mode_name};
use rowlock_engine::world::Digest;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use self::victims::Candidacy;
use crate::storage::key::Pos;
use crate::storage::layout::IndexId;

/// The strength of a record lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Mode {
    /// Shared.
    S,
    /// Exclusive.
    X,
}

/// The part of the index that a record lock covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LockKind {
    /// The record and the gap before it.
    NextKey,
    /// The record only.
    Record,
    /// Only the gap before the record.
    Gap,
    /// An insert intention lock on the gap before the record. It waits for gap locks and blocks
    /// nothing.
    InsertIntention,
    /// The AUTO-INC lock of a table. It has a queue of its own in the clustered index.
    AutoInc,
}

/// A granted or waiting lock on a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordLock {
    /// The session that holds or requested the lock.
    pub owner: SessionId,
    /// The lock mode.
    pub mode: Mode,
    /// Whether the lock covers the record, the gap or both.
    pub kind: LockKind,
    /// Whether the request is still waiting.
    pub waiting: bool,
}

/// Returns whether a request must wait for another transaction's lock on the same record.
/// Corresponds to InnoDB's `lock_rec_has_to_wait`.
pub fn must_wait(mode: Mode, kind: LockKind, supremum: bool, other: &RecordLock) -> bool {
    if mode == Mode::S && other.mode == Mode::S {
        return false;
    }
    let insert = kind == LockKind::InsertIntention;
    if !insert && (supremum || kind == LockKind::Gap || other.kind == LockKind::Gap) {
        return false;
    }
    if insert && other.kind == LockKind::Record {
        return false;
    }
    other.kind != LockKind::InsertIntention
}

impl RecordLock {
    /// Returns whether this lock is granted and already satisfies the request.
    pub(crate) fn covers(&self, mode: Mode, kind: LockKind, supremum: bool) -> bool {
        !self.waiting
            && self.kind != LockKind::InsertIntention
            && self.mode >= mode
            && (supremum || self.kind == LockKind::NextKey || self.kind == kind)
    }
}

/// The record locks of one index, with one queue per position in request order.
#[derive(Clone, Debug)]
pub struct RecordLocks {
    /// The index.
    pub index: IndexId,
    pub(super) queues: BTreeMap<Pos, Vec<RecordLock>>,
}

impl RecordLocks {
    /// Creates an empty lock table for an index.
    pub fn new(index: IndexId) -> RecordLocks {
        RecordLocks {
            index,
            queues: BTreeMap::new(),
        }
    }

    /// Returns the lock queue of a position.
    pub fn queue(&self, pos: &Pos) -> &[RecordLock] {
        self.queues.get(pos).map_or(&[], |queue| &queue[..])
    }

    /// Adds all locks to `digest`.
    pub fn digest(&self, digest: &mut Digest) {
        digest.word(u64::from(self.index.0));
        for (pos, queue) in &self.queues {
            pos.hash(digest);
            queue.hash(digest);
        }
        digest.write_usize(self.queues.len());
    }
}

/// The mode of a table lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum TableMode {
    /// Intention shared (`IS`): the transaction takes shared row locks.
    IntentionShared,
    /// Intention exclusive (`IX`): the transaction takes exclusive row locks.
    IntentionExclusive,
    /// `LOCK TABLES .. READ`.
    Shared,
    /// `LOCK TABLES .. WRITE`.
    Exclusive,
}

impl TableMode {
    /// Returns whether holding this mode makes a request for `other` unnecessary.
    pub fn covers(self, other: TableMode) -> bool {
        use TableMode as T;
        self == other
            || matches!(
                (self, other),
                (T::IntentionExclusive | T::Shared, T::IntentionShared)
                    | (
                        T::Exclusive,
                        T::IntentionShared | T::IntentionExclusive | T::Shared
                    )
            )
    }

    /// Returns the server's name for the mode.
    pub fn name(self) -> &'static str {
        match self {
            TableMode::IntentionShared => "IS",
            TableMode::IntentionExclusive => "IX",
            TableMode::Shared => "S",
            TableMode::Exclusive => "X",
        }
    }
}

/// The record lock that a transaction is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RowWait {
    /// The table.
    pub table: TableId,
    /// The index.
    pub index: IndexId,
    /// The position in the index.
    pub pos: Pos,
    /// Whether the wait is over.
    pub granted: bool,
    /// The one blocker that InnoDB tracks for deadlock detection. `None` once the wait is over.
    pub blocker: Option<SessionId>,
    /// Orders the waits that complete a cycle of blockers, tracked or not: a later one has a higher
    /// rank than the other waits of its cycle. It is 0 for all other waits.
    pub cycle_rank: u8,
    /// Whether the transaction may become the victim of the last deadlock that this wait was part of.
    pub candidacy: Candidacy,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the conflict matrix in `README.md`. Rows are requests and columns are held locks.
    fn table() -> Vec<Vec<bool>> {
        let text = include_str!("../../README.md");
        let from = text
            .find("| request \\ held")
            .expect("the README contains the conflict matrix");
        let lines = text[from..]
            .lines()
            .take_while(|line| line.starts_with('|'));
        let cells = |line: &str| -> Vec<bool> {
            let inner = line.trim_matches('|');
            inner
                .split('|')
                .skip(1)
                .map(|cell| cell.trim() == "X")
                .collect()
        };
        lines.skip(2).map(cells).collect()
    }

    #[test]
    fn conflicts_match_readme_matrix() {
        let kinds = [
            LockKind::NextKey,
            LockKind::Record,
            LockKind::Gap,
            LockKind::InsertIntention,
        ];
        let table = table();
        assert_eq!(table.len(), kinds.len());
        for (request, row) in kinds.iter().zip(&table) {
            for (held, expected) in kinds.iter().zip(row) {
                let lock = |mode| RecordLock {
                    owner: SessionId(1),
                    mode,
                    kind: *held,
                    waiting: false,
                };
                let waits = |a, b| must_wait(a, *request, false, &lock(b));
                assert_eq!(waits(Mode::X, Mode::X), *expected, "{request:?} {held:?}");
                assert_eq!(waits(Mode::S, Mode::X), *expected, "{request:?} {held:?}");
                assert!(!waits(Mode::S, Mode::S));
            }
        }
    }
}
