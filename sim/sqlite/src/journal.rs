//! Switches the file between a rollback journal and a write-ahead log.
//!
//! The rules are those of `OP_JournalMode` in `vdbe.c`. A switch first reads the file, and then asks
//! for more without calling the busy handler. Other connections can run in between.

use rowlock_model::preemption::PointKind;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::errors;

use crate::Sqlite;
use crate::lock::busy;
use crate::session::{Lock, LockRequest};
use crate::statement::Interrupt;
use crate::wal::Wal;

impl Sqlite {
    /// Runs `PRAGMA journal_mode = ..`, which needs exclusive access to the file.
    pub(super) fn set_journal_mode(
        &mut self,
        session: SessionId,
        wal: bool,
    ) -> Result<(), Interrupt> {
        self.record_mode_read();
        if self.file().wal != wal {
            if self.session(session).in_transaction {
                let direction = if wal { "into" } else { "out of" };
                let message =
                    format!("cannot change {direction} wal mode from within a transaction");
                return Err(Interrupt::error(errors::sqlite(1, message)));
            }
            self.record_exclusive(session);
            self.record_writer();
            self.record_commit();
            if wal {
                self.lock_to_enter_wal(session)?;
            } else {
                self.lock_to_leave_wal(session)?;
            }
            self.file_mut().wal = wal;
            self.file_mut().log = Wal::default();
            self.world.counters_mut().committed += 1;
        }
        self.session_mut(session).seen_wal = Some(wal);
        Ok(())
    }

    /// Takes each lock level in turn, as `sqlite3BtreeSetVersion` does, and releases the file.
    fn lock_to_enter_wal(&mut self, session: SessionId) -> Result<(), Interrupt> {
        if self.session(session).lock == Lock::None {
            self.lock_shared(session).map_err(|lock_error| {
                self.handle_lock_error(session, lock_error, true, LockRequest::Read)
            })?;
            self.pause_before_switch()?;
        }
        let locked = match self.lock_reserved(session) {
            Ok(()) => self.lock_exclusive(session).map_err(|lock_error| {
                self.handle_lock_error(session, lock_error, true, LockRequest::Exclusive)
            }),
            Err(lock_error) => Err(Interrupt::error(lock_error.error())),
        };
        if !matches!(locked, Err(Interrupt::Wait(_))) {
            self.release(session);
        }
        locked
    }

    /// Opens the log, and fails unless no other connection has it open, as `sqlite3PagerCloseWal` does.
    fn lock_to_leave_wal(&mut self, session: SessionId) -> Result<(), Interrupt> {
        if !self.keeps_wal_open(session) {
            self.session_mut(session).seen_wal = Some(true);
            self.pause_before_switch()?;
        }
        let mut others = self.sessions().filter(|other| *other != session);
        if others.any(|other| self.keeps_wal_open(other))
            || !self.blockers(session, LockRequest::Exclusive).is_empty()
        {
            return Err(Interrupt::error(busy()));
        }
        Ok(())
    }

    fn pause_before_switch(&mut self) -> Result<(), Interrupt> {
        self.preemptor.record_progress();
        match self.preemptor.reach(PointKind::JournalSwitch, "") {
            Some(point) => Err(Interrupt::Pause(point)),
            None => Ok(()),
        }
    }

    /// Returns whether a connection keeps the write-ahead log open.
    fn keeps_wal_open(&self, session: SessionId) -> bool {
        let state = self.session(session);
        state.gone.is_none() && state.seen_wal == Some(true)
    }
}
