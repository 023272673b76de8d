//! SQLite's file locks, which determine when a connection may read, write and commit.
//!
//! The rules model the observable behavior of `pager.c` and `wal.c`. [The README](super) describes
//! them.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::errors;

use crate::Sqlite;
use crate::session::{Lock, LockRequest};

/// The reason why a lock is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockError {
    /// Another connection holds a conflicting lock (`SQLITE_BUSY`).
    Busy,
    /// The connection's snapshot is stale (`SQLITE_BUSY_SNAPSHOT`).
    StaleSnapshot,
}

/// Returns the `SQLITE_BUSY` error.
pub(super) fn busy() -> DbError {
    errors::sqlite(5, "database is locked")
}

/// Returns the `SQLITE_BUSY_SNAPSHOT` error.
pub(super) fn busy_snapshot() -> DbError {
    errors::sqlite(517, "database is locked")
}

impl LockError {
    pub(super) fn error(self) -> DbError {
        match self {
            LockError::Busy => busy(),
            LockError::StaleSnapshot => busy_snapshot(),
        }
    }
}

impl Sqlite {
    /// Returns the other connections that hold at least the lock `least`, in ascending order.
    fn other_holders(&self, session: SessionId, least: Lock) -> Vec<SessionId> {
        self.sessions()
            .filter(|other| {
                let state = self.session(*other);
                *other != session && state.lock.max(state.retained_lock) >= least
            })
            .collect()
    }

    /// Returns the connections that block `session` from getting the lock that it needs.
    pub(super) fn blockers(&self, session: SessionId, need: LockRequest) -> Vec<SessionId> {
        match (need, self.file().wal) {
            (LockRequest::Read, true) => Vec::new(),
            (LockRequest::Read, false) => self.other_holders(session, Lock::Pending),
            (LockRequest::Write, _) => self.other_holders(session, Lock::Reserved),
            (LockRequest::Exclusive, _) => self.other_holders(session, Lock::Shared),
            (LockRequest::Checkpoint(mode), _) => self.checkpoint_blockers(session, mode),
        }
    }

    /// Acquires a SHARED lock and takes a snapshot, unless the connection already has one.
    pub(super) fn lock_shared(&mut self, session: SessionId) -> Result<(), LockError> {
        if self.session(session).lock >= Lock::Shared {
            return Ok(());
        }
        self.record_shared(session);
        if !self.blockers(session, LockRequest::Read).is_empty() {
            return Err(LockError::Busy);
        }
        let file = self.file();
        let snapshot = (file.image.clone(), file.version);
        let wal = file.wal;
        let log_mark = self.current_read_mark();
        let state = self.session_mut(session);
        state.observe_commit(snapshot.1, wal);
        state.read_mark = log_mark;
        state.lock = Lock::Shared;
        state.snapshot = Some(snapshot);
        state.seen_wal = Some(wal);
        Ok(())
    }

    /// Acquires a RESERVED lock, unless the connection already has one. On failure, a SHARED lock
    /// that was taken for this purpose is released.
    pub(super) fn lock_reserved(&mut self, session: SessionId) -> Result<(), LockError> {
        let held = self.session(session).lock;
        if held >= Lock::Reserved {
            return Ok(());
        }
        self.record_writer();
        self.lock_shared(session)?;
        let lock_error = if !self.blockers(session, LockRequest::Write).is_empty() {
            Some(LockError::Busy)
        } else if self.file().wal && self.has_stale_snapshot(session) {
            Some(LockError::StaleSnapshot)
        } else {
            None
        };
        match lock_error {
            None => {
                self.session_mut(session).lock = Lock::Reserved;
                Ok(())
            }
            Some(lock_error) => {
                if held == Lock::None {
                    let state = self.session_mut(session);
                    state.lock = Lock::None;
                    state.read_mark = 0;
                    state.snapshot = None;
                }
                Err(lock_error)
            }
        }
    }

    /// Returns whether a commit has happened since the connection took its snapshot.
    fn has_stale_snapshot(&self, session: SessionId) -> bool {
        let committed = self.file().version;
        let snapshot = &self.session(session).snapshot;
        snapshot.as_ref().is_some_and(|(_, v)| *v != committed)
    }

    /// Acquires an EXCLUSIVE lock (rollback journal only). On failure the connection keeps a
    /// PENDING lock, which blocks new readers.
    pub(super) fn lock_exclusive(&mut self, session: SessionId) -> Result<(), LockError> {
        self.record_exclusive(session);
        let alone = self.blockers(session, LockRequest::Exclusive).is_empty();
        self.session_mut(session).lock = if alone {
            Lock::Exclusive
        } else {
            Lock::Pending
        };
        if alone { Ok(()) } else { Err(LockError::Busy) }
    }
}
