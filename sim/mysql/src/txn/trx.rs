//! InnoDB transactions: their read view, locks and undo log.

use std::hash::Hash;
use std::num::NonZeroU32;

use rowlock_engine::world::Digest;
use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use crate::lock::victims::RangeScans;
use crate::lock::{LockKind, Mode, RowWait, TableMode};
use crate::storage::key::{Key, Pos};
use crate::storage::layout::IndexId;
use crate::storage::records::Record;

/// An undo log entry for one physical change.
#[derive(Clone, Debug, PartialEq)]
pub enum Undo {
    /// A row got a new version. Undoing it removes that version, and the record too if no version
    /// remains. Counts as one change in the transaction's weight.
    Row {
        /// The table.
        table: TableId,
        /// The clustered index.
        index: IndexId,
        /// The row's key.
        key: Key,
    },
    /// A secondary index record was inserted, delete-marked or unmarked.
    Entry {
        /// The table.
        table: TableId,
        /// The index.
        index: IndexId,
        /// The record's key.
        key: Key,
        /// The previous state of the record, or `None` if it was inserted.
        before: Option<Box<Record>>,
    },
}

impl Undo {
    /// Returns the table, index and key of the affected record.
    pub fn record_ref(&self) -> (TableId, IndexId, &Key) {
        match self {
            Undo::Row { table, index, key } => (*table, *index, key),
            Undo::Entry {
                table, index, key, ..
            } => (*table, *index, key),
        }
    }
}

/// The InnoDB transaction of a session.
#[derive(Clone, Debug)]
pub struct Trx {
    /// The owning session.
    pub session: SessionId,
    /// Whether InnoDB has joined, that is, the transaction has read or locked something.
    pub joined: bool,
    /// The ID, assigned at the first write. Only reports use it, so it is not hashed.
    pub id: Option<NonZeroU32>,
    /// The isolation level.
    pub level: Isolation,
    /// The last commit number that the read view sees, if one is open.
    pub view: Option<u64>,
    /// Whether the read view predates the current step, so that later commits cannot affect it.
    pub keeps_view: bool,
    /// The undo log, oldest first.
    pub undo: Vec<Undo>,
    /// The positions whose queues have a lock or a request of this transaction, each once, in the
    /// order in which they were first locked.
    pub locks: Vec<(TableId, IndexId, Pos)>,
    /// The structures that hold the granted record locks, sorted. They count toward the weight
    /// until the transaction ends, even after their locks are released.
    pub lock_structs: Vec<(IndexId, Mode, LockKind)>,
    /// The weight of the changes and locks that are not simulated, in an `ALTER TABLE` that copies.
    pub copy_weight: usize,
    /// The scans that would make the transaction heavier in a busier table.
    pub range_scans: RangeScans,
    /// The table locks, in acquisition order.
    pub tables: Vec<(TableId, TableMode)>,
    /// The record lock that the transaction is waiting for.
    pub wait: Option<RowWait>,
    /// Whether the running statement replaces or updates duplicates (`REPLACE`,
    /// `ON DUPLICATE KEY UPDATE`).
    pub handles_duplicates: bool,
    /// Whether the running statement has locked a record to check for a duplicate key. Set only
    /// where [`Flavor::inherits_locks_by_mode`](crate::flavor::Flavor::inherits_locks_by_mode) is
    /// false, and only at READ COMMITTED and below.
    pub has_checked_duplicate: bool,
    /// Whether the transaction was chosen as a deadlock victim while waiting, and has already been
    /// rolled back.
    pub is_deadlock_victim: bool,
}

impl Trx {
    /// Creates the transaction state of a session before it begins.
    pub fn new(session: SessionId) -> Trx {
        Trx {
            session,
            joined: false,
            id: None,
            level: Isolation::RepeatableRead,
            view: None,
            keeps_view: false,
            undo: Vec::new(),
            locks: Vec::new(),
            lock_structs: Vec::new(),
            copy_weight: 0,
            range_scans: RangeScans::default(),
            tables: Vec::new(),
            wait: None,
            handles_duplicates: false,
            has_checked_duplicate: false,
            is_deadlock_victim: false,
        }
    }

    /// Returns the number of row changes. Repeated changes to one row count separately.
    pub fn rows_modified(&self) -> usize {
        let rows = |undo: &&Undo| matches!(undo, Undo::Row { .. });
        self.undo.iter().filter(rows).count()
    }

    /// Adds the transaction to `digest`. `rank` maps a commit number to the number of read views
    /// that do not see that commit.
    pub fn digest(&self, rank: impl Fn(u64) -> u64, digest: &mut Digest) {
        self.session.hash(digest);
        self.joined.hash(digest);
        self.level.hash(digest);
        self.view.map(rank).hash(digest);
        for undo in &self.undo {
            undo.record_ref().hash(digest);
            if let Undo::Entry { before, .. } = undo {
                before
                    .as_ref()
                    .map(|b| (b.newest.deleted, b.holder()))
                    .hash(digest);
            }
        }
        digest.word(self.undo.len() as u64);
        // The locked positions follow from the lock queues, but their order determines which waiter
        // is granted first.
        self.locks.hash(digest);
        self.lock_structs.hash(digest);
        self.copy_weight.hash(digest);
        self.range_scans.hash(digest);
        self.tables.hash(digest);
        self.wait.hash(digest);
        self.handles_duplicates.hash(digest);
        self.has_checked_duplicate.hash(digest);
        self.is_deadlock_victim.hash(digest);
    }
}
