//! What a connection is doing: its transaction, its locks, the request in flight.

use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, QueryResult, TransactionStatus};

use crate::image::{Image, TempTables};
use crate::wal::CheckpointMode;
use rowlock_engine::database::Request;
use rowlock_engine::world::Digest;

/// How strongly a connection holds the file ("File Locking And Concurrency In SQLite Version 3",
/// section 3). In a write-ahead log `Shared` is a read mark and `Reserved` the write lock; the others
/// do not occur.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Lock {
    /// Nothing.
    #[default]
    None,
    /// Reads.
    Shared,
    /// Means to write; others may still begin to read.
    Reserved,
    /// Waits for readers to end; nobody may begin to read.
    Pending,
    /// Writes into the file.
    Exclusive,
}

/// An open savepoint.
#[derive(Clone, Debug)]
pub(super) struct Savepoint {
    pub(super) name: Arc<str>,
    /// The own image when it was set; `None` if nothing was changed yet.
    pub(super) private_image: Option<Image>,
    pub(super) temporary: Rc<TempTables>,
}

/// What a connection has set with `PRAGMA`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Settings {
    pub(super) busy_timeout_ms: i64,
    pub(super) foreign_keys: bool,
    /// Until the end of the transaction.
    pub(super) defer_foreign_keys: bool,
    /// Without effect between connections that share no cache.
    pub(super) read_uncommitted: bool,
    pub(super) synchronous: Synchronous,
    /// Its statements may not write.
    pub(super) query_only: bool,
    /// `locking_mode = exclusive`: locks stay when a transaction ends.
    pub(super) exclusive_mode: bool,
    /// What was set of the numbers that only the connection itself can see.
    pub(super) inert: [Option<i64>; INERT_COUNT],
}

/// How many such numbers there are.
pub(super) const INERT_COUNT: usize = 12;

/// `PRAGMA synchronous`, which decides what a power loss may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Synchronous(pub(super) u8);

/// What `last_insert_rowid()`, `changes()` and `total_changes()` tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Counts {
    pub(super) last_insert_rowid: i64,
    pub(super) changes: i64,
    pub(super) total_changes: i64,
}

/// What a waiting connection polls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LockRequest {
    /// To read.
    Read,
    /// To write.
    Write,
    /// That all readers are gone.
    Exclusive,
    /// That nobody keeps a checkpoint from ending.
    Checkpoint(CheckpointMode),
}

/// A request that was begun and waits.
#[derive(Clone, Debug)]
pub(super) struct PendingRequest {
    pub(super) request: Request,
    /// For a script: the replies of the statements before the one that waits.
    pub(super) replies: Vec<QueryResult>,
    /// The statement has done its work and waits to commit; this is its reply.
    pub(super) finished: Option<QueryResult>,
    pub(super) lock_request: LockRequest,
    /// When the busy handler was first called in this statement.
    pub(super) since_micros: i64,
}

/// The state of a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionState {
    pub(super) lock: Lock,
    /// What it reads, and the number of the commit that made it; present from `Shared` on.
    pub(super) snapshot: Option<(Rc<Image>, u64)>,
    /// What it has made of it; present once something was changed.
    pub(super) private_image: Option<Image>,
    /// It has written pages, even if a savepoint took back what was on them: the commit writes.
    pub(super) dirty: bool,
    /// After `BEGIN` or an outermost `SAVEPOINT`.
    pub(super) in_transaction: bool,
    /// The transaction was begun by its first savepoint, and is committed by releasing it.
    pub(super) begun_by_savepoint: bool,
    pub(super) savepoints: Vec<Savepoint>,
    pub(super) settings: Settings,
    pub(super) counts: Counts,
    /// How many random numbers it was given.
    pub(super) drawn: u64,
    pub(super) pending: Option<Rc<PendingRequest>>,
    /// Its temporary tables, and what they were when its transaction began.
    pub(super) temporary: Rc<TempTables>,
    pub(super) temporary_before: Option<Rc<TempTables>>,
    /// The lock that it kept after its last transaction.
    pub(super) retained_lock: Lock,
    /// Up to which page of the write-ahead log it reads; 0 if not beyond the file.
    pub(super) read_mark: u32,
    /// It writes every page (`VACUUM`).
    pub(super) writes_all: bool,
    /// The busy timeout of the checkpoint that it waits with has run out.
    pub(super) checkpoint_timed_out: bool,
    /// `PRAGMA data_version`, less what it begins with, and the commit that it was told of last.
    pub(super) data_version: (i64, Option<u64>),
    /// The connection was closed or killed.
    pub(super) gone: Option<Rc<DbError>>,
    /// The journal mode that it found when it read the file last; from then on it keeps a
    /// write-ahead log open.
    pub(super) seen_wal: Option<bool>,
}

impl SessionState {
    /// What its statements read: its own image, else its snapshot, else what is committed.
    pub(super) fn image<'i>(&'i self, committed: &'i Rc<Image>) -> &'i Image {
        match (&self.private_image, &self.snapshot) {
            (Some(private_image), _) => private_image,
            (None, Some((image, _))) => image,
            (None, None) => committed,
        }
    }

    /// It begins to read, or has made, this commit. Where others made it, `PRAGMA data_version` changes.
    pub(super) fn observe_commit(&mut self, commit: u64, is_wal: bool) {
        let (version, seen) = self.data_version;
        let has_changed = match seen {
            Some(seen) => seen != commit,
            // A log that is opened is news as well.
            None => is_wal,
        };
        self.data_version = (version + i64::from(has_changed), Some(commit));
    }

    pub(super) fn status(&self) -> TransactionStatus {
        match self.in_transaction {
            true => TransactionStatus::InTransaction,
            false => TransactionStatus::Idle,
        }
    }

    /// Ends the transaction without a trace of what it did.
    pub(super) fn release(&mut self) {
        self.retained_lock = match self.settings.exclusive_mode {
            true => self.lock.max(self.retained_lock),
            false => Lock::None,
        };
        if let Some(before) = self.temporary_before.take() {
            self.temporary = before;
        }
        self.read_mark = 0;
        self.writes_all = false;
        self.lock = Lock::None;
        self.snapshot = None;
        self.private_image = None;
        self.dirty = false;
        self.in_transaction = false;
        self.begun_by_savepoint = false;
        self.savepoints.clear();
        self.settings.defer_foreign_keys = false;
    }

    /// Adds what decides the connection's future. `committed` is the number of the last commit;
    /// `exact` counts what `changes()` and its like tell.
    pub(super) fn digest(&self, committed: u64, exact: bool, digest: &mut Digest) {
        if self.gone.is_some() {
            digest.word(1);
            return;
        }
        self.lock.hash(digest);
        if let Some((image, version)) = &self.snapshot {
            digest.wide(image.digest());
            // Whether it is old decides whether it can write.
            (*version == committed).hash(digest);
        }
        if let Some(private_image) = &self.private_image {
            digest.wide(private_image.digest());
        }
        (self.in_transaction, self.begun_by_savepoint, self.dirty).hash(digest);
        for savepoint in &self.savepoints {
            savepoint.name.hash(digest);
            if let Some(private_image) = &savepoint.private_image {
                digest.wide(private_image.digest());
            }
            savepoint.temporary.hash(digest);
        }
        self.temporary.hash(digest);
        if let Some(before) = &self.temporary_before {
            before.hash(digest);
        }
        self.retained_lock.hash(digest);
        self.settings.hash(digest);
        self.seen_wal.hash(digest);
        self.drawn.hash(digest);
        if exact {
            self.counts.hash(digest);
            self.read_mark.hash(digest);
            let (version, seen) = self.data_version;
            (version, seen.map(|seen| seen == committed)).hash(digest);
        }
        if let Some(pending) = &self.pending {
            pending.request.hash(digest);
            pending.replies.hash(digest);
            pending.finished.hash(digest);
            pending.lock_request.hash(digest);
            digest.write_i64(pending.since_micros);
        }
    }
}
