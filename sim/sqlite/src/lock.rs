//! Who may read, write and commit, and what happens to those who may not.
//!
//! The rules are those of `pager.c` and `wal.c` as seen from outside; [the README](super) tells them.

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use crate::Sqlite;
use crate::session::{Lock, LockRequest};
use rowlock_sql_mysql_sqlite::errors;

/// Why a lock is not to be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockError {
    /// Others are in the way: `SQLITE_BUSY`.
    Busy,
    /// The snapshot is old: `SQLITE_BUSY_SNAPSHOT`.
    StaleSnapshot,
}

/// `SQLITE_BUSY`.
pub(super) fn busy() -> DbError {
    errors::sqlite(5, "database is locked")
}

/// `SQLITE_BUSY_SNAPSHOT`.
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
    /// Other connections that hold at least this lock, ascending.
    fn other_holders(&self, session: SessionId, least: Lock) -> Vec<SessionId> {
        self.sessions()
            .filter(|other| {
                let state = self.session(*other);
                *other != session && state.lock.max(state.retained_lock) >= least
            })
            .collect()
    }

    /// Who keeps a connection from what it needs.
    pub(super) fn blockers(&self, session: SessionId, need: LockRequest) -> Vec<SessionId> {
        match (need, self.file().wal) {
            (LockRequest::Read, true) => Vec::new(),
            (LockRequest::Read, false) => self.other_holders(session, Lock::Pending),
            (LockRequest::Write, _) => self.other_holders(session, Lock::Reserved),
            (LockRequest::Exclusive, _) => self.other_holders(session, Lock::Shared),
            (LockRequest::Checkpoint(mode), _) => self.checkpoint_blockers(session, mode),
        }
    }

    /// Begins to read, if the connection does not yet.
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

    /// Begins to write, if the connection does not yet. What was begun to read for it is ended again
    /// if that fails.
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

    /// Whether something was committed since the connection began to read.
    fn has_stale_snapshot(&self, session: SessionId) -> bool {
        let committed = self.file().version;
        let snapshot = &self.session(session).snapshot;
        snapshot.as_ref().is_some_and(|(_, v)| *v != committed)
    }

    /// Shuts all readers out (rollback journal). Whoever fails keeps `Pending`: no new reader begins.
    pub(super) fn lock_exclusive(&mut self, session: SessionId) -> Result<(), LockError> {
        self.record_exclusive(session);
        let alone = self.blockers(session, LockRequest::Exclusive).is_empty();
        self.session_mut(session).lock = match alone {
            true => Lock::Exclusive,
            false => Lock::Pending,
        };
        match alone {
            true => Ok(()),
            false => Err(LockError::Busy),
        }
    }
}
