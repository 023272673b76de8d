//! `FLUSH TABLES WITH READ LOCK`: nobody changes anything, and nobody commits changes, until `UNLOCK
//! TABLES`.
//!
//! It is two metadata locks, one that every change needs while it runs and one that every commit of changes
//! needs. While nobody asks for the first, changes do not either: who is in the way then is found among
//! the statements that wait.

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult};

use super::mdl::MdlMode;
use crate::database::MySql;
use crate::errors;
use crate::session::state::WaitReason;
use crate::session::statement::{Interrupt, mdl_error_to_interrupt};
use crate::storage::journal::StatementJournal;
use crate::storage::object::name;
use crate::storage::store::Store;

/// The lock that changes need.
pub(crate) const GLOBAL: &str = "GLOBAL\0";

/// The lock that commits of changes need.
const COMMIT: &str = "COMMIT\0";

impl Store {
    /// The sessions whose statements run and are in the way of a lock of the whole server. On MariaDB
    /// those that only read are not.
    pub(crate) fn global_read_lock_blockers(&self, session: SessionId) -> Vec<SessionId> {
        let reads_count = !self.flavor.is_mariadb();
        let runs = |other: &SessionId| {
            let pending = self.session(*other).pending.as_ref();
            let counts = |journal: &StatementJournal| {
                journal.changes_tables || (journal.reads_tables && reads_count)
            };
            *other != session && pending.is_some_and(|pending| counts(&pending.journal))
        };
        self.sessions().filter(runs).collect()
    }

    /// Whether a session waits for tables that are in use.
    fn flush_waiter(&self) -> Option<SessionId> {
        self.sessions().find(|session| {
            let pending = self.session(*session).pending.as_ref();
            pending.is_some_and(|pending| pending.waiting == WaitReason::Flush)
        })
    }
}

impl MySql {
    /// `FLUSH TABLES WITH READ LOCK`, from its begin or from where it waited.
    pub(crate) fn acquire_global_read_lock(
        &mut self,
        session: SessionId,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        if !self.store.session(session).locked_tables.is_empty() {
            return Err(errors::tables_are_locked().into());
        }
        self.commit_once(session, journal)?;
        self.acquire_mdl(session, GLOBAL, MdlMode::SharedReadOnly, true)?;
        self.store.world.footprint.read(name::WAITS);
        if !self.store.global_read_lock_blockers(session).is_empty() {
            return Err(Interrupt::Wait(WaitReason::Flush));
        }
        self.acquire_mdl(session, COMMIT, MdlMode::SharedReadOnly, true)?;
        Ok(QueryResult::tag("FLUSH"))
    }

    /// Ends such a lock.
    pub(crate) fn release_global_read_lock(&mut self, session: SessionId) {
        if self.store.has_read_lock(session, GLOBAL) {
            self.store.unlock_metadata(session, COMMIT, true);
            self.store.unlock_metadata(session, GLOBAL, true);
        }
    }

    /// Changes may come at any time until the statement ends, or, if `explicit`, until `UNLOCK TABLES`.
    pub(crate) fn acquire_global_write_intention(
        &mut self,
        session: SessionId,
        explicit: bool,
    ) -> Result<(), Interrupt> {
        if self.store.has_read_lock(session, GLOBAL) {
            let message = "Can't execute the query because you have a conflicting read lock";
            return Err(errors::mysql(1223, "HY000", message).into());
        }
        self.acquire_mdl(session, GLOBAL, MdlMode::SharedWrite, explicit)
    }

    /// Before a statement uses tables: one that changes them waits until nobody keeps it from that.
    pub(crate) fn begin_table_use(
        &mut self,
        session: SessionId,
        changes: bool,
        journal: &mut StatementJournal,
    ) -> Result<(), Interrupt> {
        if journal.caller_context.is_some() || journal.reads_tables {
            return Ok(());
        }
        if self.store.is_mdl_requested(GLOBAL) {
            if changes {
                self.acquire_global_write_intention(session, false)?;
            }
            if self.store.flush_waiter().is_some() && !self.store.flavor.is_mariadb() {
                let feature =
                    "a statement while FLUSH TABLES WITH READ LOCK waits for tables in use";
                return Err(DbError::unsupported(feature, None).into());
            }
        }
        journal.reads_tables = true;
        journal.changes_tables = changes;
        Ok(())
    }

    /// After a statement that used tables.
    pub(crate) fn end_table_use(&mut self, session: SessionId, journal: &mut StatementJournal) {
        let used = std::mem::take(&mut journal.reads_tables);
        let changed = std::mem::take(&mut journal.changes_tables);
        if !used || !self.store.is_mdl_requested(GLOBAL) {
            return;
        }
        if changed {
            self.store.unlock_metadata(session, GLOBAL, false);
        }
        if let Some(waiter) = self.store.flush_waiter() {
            self.store.record_wakeup(waiter);
        }
    }

    /// Before a transaction is committed that has changed something.
    pub(crate) fn begin_commit(&mut self, session: SessionId) -> Result<(), Interrupt> {
        if self.store.trx(session).undo.is_empty() || !self.store.is_mdl_requested(COMMIT) {
            return Ok(());
        }
        if !self.store.has_read_lock(session, COMMIT) {
            self.acquire_mdl(session, COMMIT, MdlMode::SharedWrite, false)?;
            self.store.unlock_metadata(session, COMMIT, false);
        }
        Ok(())
    }

    fn acquire_mdl(
        &mut self,
        session: SessionId,
        lock: &str,
        mode: MdlMode,
        explicit: bool,
    ) -> Result<(), Interrupt> {
        let taken = self
            .store
            .lock_metadata(session, lock, mode, explicit, true);
        taken.map_err(mdl_error_to_interrupt)
    }
}
