//! Ends transactions and sessions across all subsystems: rows, locks, the schema and settings.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Request, Response, terminated_error};
use rowlock_engine::server_ids;
use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use crate::Store;
use crate::session::state::{BlockState, PendingRequest, WaitReason};
use crate::storage::object::name;

/// Returns the process ID of the first connection that has this session ID.
pub fn pid(session: SessionId) -> i64 {
    server_ids::POSTGRES_PROCESS.start + i64::from(session.0)
}

/// Returns the virtual transaction ID. On a real server its second part counts the session's
/// transactions. Here it is always 1, so that states can repeat.
pub(crate) fn virtual_xid(session: SessionId) -> String {
    format!("{}/1", u32::from(session.0) + 3)
}

impl Store {
    /// Returns the process ID of a session, as reported by `pg_backend_pid()`.
    pub(crate) fn pid(&self, session: SessionId) -> i64 {
        if session.0 >= self.session_count() {
            return pid(session);
        }
        let predecessors = self.session(session).predecessors;
        server_ids::process_id(server_ids::POSTGRES_PROCESS, session, predecessors)
    }

    /// Returns the session that has a process ID, even if it has been terminated.
    pub(crate) fn session_with_pid(&self, pid: i64) -> Option<SessionId> {
        let mut sessions = (0..self.session_count()).map(SessionId);
        sessions.find(|session| self.pid(*session) == pid)
    }

    /// Commits the open transaction of a session.
    pub(crate) fn commit_block(&mut self, session: SessionId) {
        self.trace_locks();
        self.record_start_time_dependency(session);
        self.commit_temporary(session);
        self.commit_catalog(session);
        self.commit_notifications(session);
        self.commit(session);
        let state = self.session_mut(session);
        state.retain_cursors(|cursor| {
            cursor.committed = cursor.hold;
            cursor.hold
        });
        state.settings.commit();
        state.close_transaction();
    }

    /// Makes a transaction's schema changes visible to all sessions.
    #[inline]
    pub(crate) fn commit_catalog(&mut self, session: SessionId) {
        if self.has_catalog_edits(session) {
            self.catalog_mut().commit(session);
            // Query results may change even if no row was written.
            self.world.counters_mut().committed += 1;
        }
    }

    /// Prepares the session's open transaction under `identifier` and leaves the block.
    pub(crate) fn prepare_block(&mut self, session: SessionId, identifier: &Arc<str>) {
        self.record_start_time_dependency(session);
        self.prepare(session, identifier);
        let state = self.session_mut(session);
        state.settings.commit();
        state.close_transaction();
    }

    /// Records a clock dependency when a transaction ends at the timestamp at which it started.
    /// While it is open, other transactions advance the clock to avoid starting at that timestamp.
    /// A transaction that no other step has observed has no such effect.
    fn record_start_time_dependency(&mut self, session: SessionId) {
        let now = self.now_unrecorded();
        let state = self.session(session);
        let is_seen = state.block != BlockState::Idle || state.pending.is_some();
        if is_seen && state.transaction.is_some_and(|t| t.start_micros == now) {
            self.now_micros();
        }
    }

    /// Rolls back the transaction, including a failed one, and leaves the block.
    pub(crate) fn abort_block(&mut self, session: SessionId) {
        self.record_start_time_dependency(session);
        if self.xact(session).is_open() {
            self.rollback_catalog(session, 0);
            self.rollback(session);
        }
        let state = self.session_mut(session);
        state.retain_cursors(|cursor| cursor.committed);
        state.settings.abort();
        state.close_transaction();
    }

    /// Handles a statement error by immediately rolling back the transaction or its innermost
    /// savepoint. An explicit block stays open in the failed state.
    pub(crate) fn fail_block(&mut self, session: SessionId) {
        match self.session(session).block {
            BlockState::Idle | BlockState::Implicit => self.abort_block(session),
            BlockState::Open => {
                // First roll back the PL/pgSQL exception blocks that the error propagated out of.
                while self.xact(session).levels.len() > self.session(session).savepoints.len() + 1 {
                    self.rollback_savepoint(session);
                }
                if self.session(session).savepoints.is_empty() {
                    self.rollback_catalog(session, 0);
                    self.rollback(session);
                    let state = self.session_mut(session);
                    state.settings.abort();
                    state.deferred = Rc::default();
                } else {
                    self.rollback_savepoint(session);
                }
                self.session_mut(session).block = BlockState::Failed;
            }
            BlockState::Failed => {}
        }
    }

    /// Rolls back the innermost nesting level.
    pub(crate) fn rollback_savepoint(&mut self, session: SessionId) {
        let level = (self.xact(session).levels.len() - 1) as u8;
        self.rollback_catalog(session, level);
        self.rollback_level(session);
        let state = self.session_mut(session);
        state.retain_cursors(|cursor| cursor.committed || cursor.level < level);
        state.settings.rollback();
        if state.deferred.iter().any(|d| d.level >= level) {
            Rc::make_mut(&mut state.deferred).retain(|d| d.level < level);
        }
    }

    /// Merges the catalog changes, notifications and cursors of a released savepoint into its
    /// parent.
    pub(crate) fn release_catalog(&mut self, session: SessionId, level: u8) {
        self.release_notify_level(session, level);
        if !self.session(session).cursors.is_empty() {
            self.session_mut(session).retain_cursors(|cursor| {
                cursor.level = cursor.level.min(level.saturating_sub(1));
                true
            });
        }
        if self.has_catalog_edits(session) {
            self.catalog_mut().release(session, level);
        }
    }

    /// Discards the catalog changes and pending notifications at `level` and deeper.
    fn rollback_catalog(&mut self, session: SessionId, level: u8) {
        self.rollback_notify_level(session, level);
        if self.has_catalog_edits(session) {
            self.catalog_mut().rollback(session, level);
        }
    }

    /// Aborts a blocked request after an error.
    pub(crate) fn abort_request(&mut self, session: SessionId) {
        self.record_start_time_dependency(session);
        self.cancel_wait(session);
        self.set_pending(session, None);
        self.fail_block(session);
        self.end_statement(session);
    }

    /// Releases the snapshots of a statement after it has succeeded or failed.
    pub(crate) fn end_statement(&mut self, session: SessionId) {
        let xact = self.xact(session);
        if xact.snapshots.is_empty() && xact.xmin.is_none() {
            return;
        }
        let retained = usize::from(
            self.session(session)
                .transaction
                .is_some_and(|t| t.snapshot.is_some()),
        );
        if retained > 0 {
            self.keep_snapshots(session, retained);
        } else if self.release_snapshots(session) {
            self.settle_commits();
        }
    }

    /// Terminates a session from the server side.
    pub(crate) fn terminate_session(&mut self, session: SessionId, error: DbError) {
        if self.session(session).terminated.is_some() {
            return;
        }
        self.record_start_time_dependency(session);
        if self.xact(session).is_open() {
            self.rollback_catalog(session, 0);
        }
        self.end_session(session);
        self.discard_temporary(session);
        self.stop_listening(session);
        self.set_pending(session, None);
        let state = self.session_mut(session);
        state.settings.abort();
        state.close_transaction();
        state.terminated = Some(Box::new(error));
    }

    /// Handles `pg_terminate_backend` or `pg_cancel_backend` from another session. Returns whether
    /// the target session exists.
    ///
    /// A blocked session receives the error when it is resumed. An idle session is terminated
    /// immediately but ignores a cancellation.
    pub(crate) fn interrupt(&mut self, session: SessionId, error: DbError) -> bool {
        self.world.footprint.write(name::SIGNALS);
        if self.session(session).terminated.is_some() {
            return false;
        }
        let fatal = error.code == terminated_error().code;
        let pending = self.session(session).pending.clone();
        match pending {
            None if fatal => self.terminate_session(session, error),
            None => {}
            Some(pending) if matches!(pending.waiting, WaitReason::Interrupted(_)) && !fatal => {}
            Some(pending) => {
                if fatal {
                    self.terminate_session(session, error.clone());
                } else {
                    self.abort_request(session);
                }
                let response = match &pending.request {
                    Request::Exec(..) => Response::Exec(Err(error)),
                    Request::Batch(_) if fatal => Response::Batch(Err(error)),
                    Request::Batch(_) => Response::Batch(Ok(rowlock_model::BatchResult {
                        replies: pending.results.clone(),
                        error: Some(error),
                        status: self.session(session).status(),
                    })),
                };
                let interrupted = PendingRequest {
                    waiting: WaitReason::Interrupted(Box::new(response)),
                    ..PendingRequest::clone(&pending)
                };
                self.set_pending(session, Some(Rc::new(interrupted)));
            }
        }
        true
    }
}
