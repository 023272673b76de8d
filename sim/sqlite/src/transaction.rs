//! Transactions and savepoints.

use std::rc::Rc;

use rowlock_model::DbError;
use rowlock_model::schedule::SessionId;

use crate::Sqlite;
use crate::foreign_key;
use crate::lock::Refused;
use crate::session::{Lock, Need, Savepoint};
use crate::statement::Halt;
use crate::wal::Log;
use rowlock_engine::trace::Trace;
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::parse::ast::BeginKind;

fn error(message: &str) -> Halt {
    Halt::error(errors::sqlite(1, message))
}

impl Sqlite {
    /// What becomes of a refused lock: with a timeout, and where the busy handler is asked, the
    /// connection waits.
    pub(super) fn refused(
        &self,
        session: SessionId,
        refused: Refused,
        handler: bool,
        need: Need,
    ) -> Halt {
        let timeout = self.session(session).settings.busy_timeout_ms;
        match refused {
            Refused::Busy if handler && timeout > 0 => Halt::Wait(need),
            _ => Halt::error(refused.error()),
        }
    }

    pub(super) fn begin(&mut self, session: SessionId, kind: BeginKind) -> Result<(), Halt> {
        let is_nested = self.session(session).in_transaction;
        let had = self.session(session).lock;
        let handler = !is_nested || had == Lock::None;
        if kind != BeginKind::Deferred && !(is_nested && had >= Lock::Reserved) {
            // Of a second attempt of BEGIN EXCLUSIVE, the lock is there already.
            self.lock_reserved(session)
                .map_err(|refused| self.refused(session, refused, handler, Need::Write))?;
            if kind == BeginKind::Exclusive
                && !self.file().wal
                && let Err(refused) = self.lock_exclusive(session)
            {
                if is_nested {
                    let what = "BEGIN EXCLUSIVE inside of a transaction while others read";
                    return Err(Halt::error(DbError::unsupported(what, None)));
                }
                let halt = self.refused(session, refused, true, Need::Alone);
                if !matches!(halt, Halt::Wait(_)) {
                    self.rollback(session);
                }
                return Err(halt);
            }
        }
        if is_nested {
            // It has taken its lock before it notices, and keeps it.
            return Err(error("cannot start a transaction within a transaction"));
        }
        let state = self.session_mut(session);
        state.in_transaction = true;
        state.temporary_before = Some(Rc::clone(&state.temporary));
        Ok(())
    }

    /// `COMMIT`. Busy, the transaction stays open and may be committed again.
    pub(super) fn commit_statement(&mut self, session: SessionId) -> Result<(), Halt> {
        if !self.session(session).in_transaction {
            return Err(error("cannot commit - no transaction is active"));
        }
        self.commit(session)
    }

    /// Ends the transaction, or the statement that is one.
    pub(super) fn commit(&mut self, session: SessionId) -> Result<(), Halt> {
        let state = self.session(session);
        if state.lock < Lock::Reserved {
            self.world.trace.push(session, Trace::Committed(None));
            self.end(session);
            return Ok(());
        }
        let dirty = state.dirty;
        if state.settings.foreign_keys
            && let (Some(work), Some((start, _))) = (&state.work, &state.snapshot)
            && foreign_key::violations(work, foreign_key::Which::Deferred, state.settings)
                > foreign_key::violations(start, foreign_key::Which::Deferred, state.settings)
        {
            return Err(Halt::error(foreign_key::failed()));
        }
        if !self.file().wal {
            self.lock_exclusive(session)
                .map_err(|refused| self.refused(session, refused, true, Need::Alone))?;
        }
        if !dirty {
            // Nothing was written; a rollback journal wanted to be alone all the same.
            self.world.trace.push(session, Trace::Committed(None));
            self.end(session);
            return Ok(());
        }
        let work = self.session_mut(session).work.take();
        if let Some(work) = &work {
            if !Rc::ptr_eq(&work.schema, &self.file().image.schema) {
                self.note_new_schema();
            }
            for table in work.changed_tables(&self.file().image) {
                self.note_table(table, true);
            }
        }
        self.note_commit();
        if let Some(work) = &work {
            self.log_commit(session, work);
        }
        let file = self.file_mut();
        if let Some(work) = work {
            file.image = Rc::new(work);
        }
        // Pages were written, whatever is on them: snapshots taken before are old.
        file.version += 1;
        let version = file.version;
        self.session_mut(session).data_version.1 = Some(version);
        self.world
            .trace
            .push(session, Trace::Committed(Some(version)));
        self.world.counters_mut().committed += 1;
        self.touch_sessions();
        self.end(session);
        Ok(())
    }

    /// Ends a transaction whose changes have become part of the file, or of the temporary tables.
    fn end(&mut self, session: SessionId) {
        if self.session(session).temporary_before.is_some() {
            self.session_mut(session).temporary_before = None;
        }
        self.release(session);
    }

    /// `VACUUM` writes the whole file anew. Rows of tables without a key and without an index are numbered
    /// from 1.
    pub(super) fn vacuum(&mut self, session: SessionId) -> Result<(), Halt> {
        if self.session(session).in_transaction {
            return Err(error("cannot VACUUM from within a transaction"));
        }
        self.lock_reserved(session)
            .map_err(|refused| self.refused(session, refused, true, Need::Write))?;
        let committed = Rc::clone(&self.file().image);
        let mut image = (*committed).clone();
        for table in committed.schema.tables.values() {
            let is_numbered =
                table.rowid_alias.is_none() && !table.without_rowid && table.indexes.is_empty();
            if is_numbered {
                let rows = std::mem::take(&mut image.data_mut(table.id).rows);
                image.data_mut(table.id).rows = (1..).zip(rows.into_values()).collect();
            }
        }
        let state = self.session_mut(session);
        state.work = Some(image);
        state.writes_all = true;
        state.dirty = true;
        Ok(())
    }

    /// Ends the transaction and forgets what it did.
    pub(super) fn rollback(&mut self, session: SessionId) {
        self.world.trace.push(session, Trace::RolledBack);
        self.release(session);
    }

    fn release(&mut self, session: SessionId) {
        let state = self.session(session);
        if state.lock == Lock::None && !state.in_transaction {
            return;
        }
        let held = state.lock.max(state.kept);
        if held != Lock::None {
            self.note_release(session, held >= Lock::Reserved);
        }
        self.session_mut(session).release();
    }

    pub(super) fn rollback_statement(&mut self, session: SessionId) -> Result<(), Halt> {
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
        let work = state.work.clone();
        let temporary = Rc::clone(&state.temporary);
        state.savepoints.push(Savepoint {
            name: name.into(),
            work,
            temporary,
        });
    }

    fn find_savepoint(&self, session: SessionId, name: &str) -> Result<usize, Halt> {
        let savepoints = &self.session(session).savepoints;
        let found = savepoints
            .iter()
            .rposition(|savepoint| savepoint.name.eq_ignore_ascii_case(name));
        found.ok_or_else(|| error(&format!("no such savepoint: {name}")))
    }

    /// `ROLLBACK TO`: the locks stay.
    pub(super) fn rollback_to(&mut self, session: SessionId, name: &str) -> Result<(), Halt> {
        let place = self.find_savepoint(session, name)?;
        self.world
            .trace
            .push(session, Trace::Lost("ROLLBACK TO on SQLite"));
        let state = self.session_mut(session);
        state.savepoints.truncate(place + 1);
        state.work = state.savepoints[place].work.clone();
        state.temporary = Rc::clone(&state.savepoints[place].temporary);
        Ok(())
    }

    /// `RELEASE`: of the savepoint that began the transaction, it is `COMMIT`.
    pub(super) fn release_savepoint(&mut self, session: SessionId, name: &str) -> Result<(), Halt> {
        let place = self.find_savepoint(session, name)?;
        if place == 0 && self.session(session).begun_by_savepoint {
            return self.commit(session);
        }
        self.session_mut(session).savepoints.truncate(place);
        Ok(())
    }

    /// `PRAGMA journal_mode = ..`: the file must be nobody else's.
    pub(super) fn set_journal_mode(&mut self, session: SessionId, wal: bool) -> Result<(), Halt> {
        self.note_mode();
        if self.file().wal == wal {
            return Ok(());
        }
        if self.session(session).in_transaction {
            let message = match wal {
                true => "cannot change into wal mode from within a transaction",
                false => "cannot change out of wal mode from within a transaction",
            };
            return Err(error(message));
        }
        let open = !wal
            && self
                .sessions()
                .any(|other| other != session && self.keeps_log(other));
        self.note_exclusive(session);
        self.note_writer();
        self.note_commit();
        if open || !self.in_the_way(session, Need::Alone).is_empty() {
            // The busy handler is asked for readers only.
            let handler = wal && self.in_the_way(session, Need::Write).is_empty();
            return Err(self.refused(session, Refused::Busy, handler, Need::Alone));
        }
        self.file_mut().wal = wal;
        self.file_mut().log = Log::default();
        self.session_mut(session).seen_wal = Some(wal);
        Ok(())
    }

    /// Whether a connection keeps the write-ahead log open.
    fn keeps_log(&self, session: SessionId) -> bool {
        let state = self.session(session);
        state.gone.is_none() && state.seen_wal == Some(true)
    }
}

/// The error of a connection that was ended from outside.
pub(super) fn ended() -> DbError {
    DbError::connection_lost("the connection is closed")
}
