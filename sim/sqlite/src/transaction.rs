//! Transactions and savepoints.

use std::rc::Rc;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::parse::ast::BeginKind;

use crate::lock::LockError;
use crate::session::{Lock, LockRequest, Savepoint};
use crate::statement::Interrupt;
use crate::{Sqlite, foreign_key};

fn error(message: &str) -> Interrupt {
    Interrupt::error(errors::sqlite(1, message))
}

impl Sqlite {
    /// Handles a failed lock attempt. The connection waits if it has a busy timeout and SQLite
    /// would invoke the busy handler. Otherwise the statement fails.
    pub(super) fn handle_lock_error(
        &self,
        session: SessionId,
        lock_error: LockError,
        uses_busy_handler: bool,
        need: LockRequest,
    ) -> Interrupt {
        let timeout = self.session(session).settings.busy_timeout_ms;
        match lock_error {
            LockError::Busy if uses_busy_handler && timeout > 0 => Interrupt::Wait(need),
            _ => Interrupt::error(lock_error.error()),
        }
    }

    pub(super) fn begin(&mut self, session: SessionId, kind: BeginKind) -> Result<(), Interrupt> {
        let is_nested = self.session(session).in_transaction;
        let held = self.session(session).lock;
        let uses_busy_handler = !is_nested || held == Lock::None;
        if kind != BeginKind::Deferred && !(is_nested && held >= Lock::Reserved) {
            // On a retry of BEGIN EXCLUSIVE, the lock is already held.
            self.lock_reserved(session).map_err(|lock_error| {
                self.handle_lock_error(session, lock_error, uses_busy_handler, LockRequest::Write)
            })?;
            if kind == BeginKind::Exclusive
                && !self.file().wal
                && let Err(lock_error) = self.lock_exclusive(session)
            {
                if is_nested {
                    let feature =
                        "BEGIN EXCLUSIVE inside a transaction while other connections read";
                    return Err(Interrupt::error(DbError::unsupported(feature, None)));
                }
                let interrupt =
                    self.handle_lock_error(session, lock_error, true, LockRequest::Exclusive);
                if !matches!(interrupt, Interrupt::Wait(_)) {
                    self.rollback(session);
                }
                return Err(interrupt);
            }
        }
        if is_nested {
            // SQLite takes the lock before it detects the nesting, and keeps it.
            return Err(error("cannot start a transaction within a transaction"));
        }
        let state = self.session_mut(session);
        state.in_transaction = true;
        state.temporary_before = Some(Rc::clone(&state.temporary));
        Ok(())
    }

    /// Runs `COMMIT`. If the file is busy, the transaction stays open and the commit can be
    /// retried.
    pub(super) fn commit_statement(&mut self, session: SessionId) -> Result<(), Interrupt> {
        if !self.session(session).in_transaction {
            return Err(error("cannot commit - no transaction is active"));
        }
        self.commit(session)
    }

    /// Commits the transaction, or the autocommit statement.
    pub(super) fn commit(&mut self, session: SessionId) -> Result<(), Interrupt> {
        let state = self.session(session);
        if state.lock < Lock::Reserved {
            self.world.trace.push(session, TraceEvent::Committed(None));
            self.end_transaction(session);
            return Ok(());
        }
        let dirty = state.dirty;
        if state.settings.foreign_keys
            && let (Some(private_image), Some((start, _))) = (&state.private_image, &state.snapshot)
            && foreign_key::adds_violations(
                start,
                private_image,
                foreign_key::CheckTiming::Deferred,
                state.settings,
            )
            .map_err(Interrupt::error)?
        {
            return Err(Interrupt::error(foreign_key::violation_error()));
        }
        if !self.file().wal {
            self.lock_exclusive(session).map_err(|lock_error| {
                self.handle_lock_error(session, lock_error, true, LockRequest::Exclusive)
            })?;
        }
        if !dirty {
            // Nothing was written, but a rollback journal needed the exclusive lock anyway.
            self.world.trace.push(session, TraceEvent::Committed(None));
            self.end_transaction(session);
            return Ok(());
        }
        let private_image = self.session_mut(session).private_image.take();
        if let Some(private_image) = &private_image {
            if !Rc::ptr_eq(&private_image.schema, &self.file().image.schema) {
                self.record_schema_write();
                self.outdate_cached_schemas(session);
            }
            for table in private_image.changed_tables(&self.file().image) {
                self.record_table(table, true);
            }
        }
        self.record_commit();
        if let Some(private_image) = &private_image {
            self.append_to_wal(session, private_image);
        }
        let file = self.file_mut();
        if let Some(private_image) = private_image {
            file.image = Rc::new(private_image);
        }
        // Pages were written, so earlier snapshots are stale even if the contents are equal.
        file.version += 1;
        let version = file.version;
        self.session_mut(session).data_version.1 = Some(version);
        self.world
            .trace
            .push(session, TraceEvent::Committed(Some(version)));
        self.world.counters_mut().committed += 1;
        self.touch_sessions();
        self.end_transaction(session);
        Ok(())
    }

    /// Ends a transaction whose changes to the file and to temporary tables have been committed.
    fn end_transaction(&mut self, session: SessionId) {
        if self.session(session).temporary_before.is_some() {
            self.session_mut(session).temporary_before = None;
        }
        self.release(session);
    }

    /// Runs `VACUUM`, which rewrites the whole file. Rows of tables without a primary key or an
    /// index are renumbered from 1.
    pub(super) fn vacuum(&mut self, session: SessionId) -> Result<(), Interrupt> {
        if self.session(session).in_transaction {
            return Err(error("cannot VACUUM from within a transaction"));
        }
        self.lock_reserved(session).map_err(|lock_error| {
            self.handle_lock_error(session, lock_error, true, LockRequest::Write)
        })?;
        let committed = Rc::clone(&self.file().image);
        let mut image = (*committed).clone();
        for table in committed.schema.tables.values() {
            let is_numbered =
                table.rowid_alias.is_none() && !table.without_rowid && table.indexes.is_empty();
            if is_numbered {
                let data = image.data_mut(table.id);
                *data = (1..).zip(data.rows().values().cloned()).collect();
            }
        }
        let state = self.session_mut(session);
        state.private_image = Some(image);
        state.writes_all = true;
        state.dirty = true;
        Ok(())
    }

    /// Rolls back the transaction.
    pub(super) fn rollback(&mut self, session: SessionId) {
        self.world.trace.push(session, TraceEvent::RolledBack);
        self.release(session);
    }

    /// Ends the transaction and releases its locks, without recording a commit or a rollback.
    pub(super) fn release(&mut self, session: SessionId) {
        let state = self.session(session);
        if state.lock == Lock::None && !state.in_transaction {
            return;
        }
        let held = state.lock.max(state.retained_lock);
        if held != Lock::None {
            self.record_release(session, held >= Lock::Reserved);
        }
        self.trace_locks();
        self.session_mut(session).release();
    }

    pub(super) fn rollback_statement(&mut self, session: SessionId) -> Result<(), Interrupt> {
        if !self.session(session).in_transaction {
            return Err(error("cannot rollback - no transaction is active"));
        }
        self.rollback(session);
        Ok(())
    }

    pub(super) fn savepoint(&mut self, session: SessionId, name: &str) {
        let state = self.session_mut(session);
        if !state.in_transaction {
            state.in_transaction = true;
            state.begun_by_savepoint = true;
            state.temporary_before = Some(Rc::clone(&state.temporary));
        }
        let private_image = state.private_image.clone();
        let temporary = Rc::clone(&state.temporary);
        state.savepoints.push(Savepoint {
            name: name.into(),
            private_image,
            temporary,
        });
    }

    fn find_savepoint(&self, session: SessionId, name: &str) -> Result<usize, Interrupt> {
        let savepoints = &self.session(session).savepoints;
        let found = savepoints
            .iter()
            .rposition(|savepoint| savepoint.name.eq_ignore_ascii_case(name));
        found.ok_or_else(|| error(&format!("no such savepoint: {name}")))
    }

    /// Runs `ROLLBACK TO`, which keeps the locks.
    pub(super) fn rollback_to(&mut self, session: SessionId, name: &str) -> Result<(), Interrupt> {
        let index = self.find_savepoint(session, name)?;
        self.world
            .trace
            .push(session, TraceEvent::Untraced("ROLLBACK TO on SQLite"));
        let state = self.session_mut(session);
        state.savepoints.truncate(index + 1);
        state.private_image = state.savepoints[index].private_image.clone();
        state.temporary = Rc::clone(&state.savepoints[index].temporary);
        Ok(())
    }

    /// Runs `RELEASE`. Releasing the savepoint that started the transaction commits it.
    pub(super) fn release_savepoint(
        &mut self,
        session: SessionId,
        name: &str,
    ) -> Result<(), Interrupt> {
        let index = self.find_savepoint(session, name)?;
        if index == 0 && self.session(session).begun_by_savepoint {
            return self.commit(session);
        }
        self.session_mut(session).savepoints.truncate(index);
        Ok(())
    }
}

/// Returns the error for a connection that was terminated externally.
pub(super) fn closed_error() -> DbError {
    DbError::connection_lost("the connection is closed")
}
