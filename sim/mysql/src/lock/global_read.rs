//! `FLUSH TABLES WITH READ LOCK`: nobody changes anything, and nobody commits changes, until `UNLOCK
//! TABLES`.
//!
//! It is two metadata locks, one that every change needs while it runs and one that every commit of changes
//! needs. While nobody asks for the first, changes do not either: who is in the way then is found among
//! the statements that wait.

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Reply};

use super::mdl::MetaMode;
use crate::database::InnoDb;
use crate::errors;
use crate::session::state::Waiting;
use crate::session::statement::{Halt, metadata_halt};
use crate::storage::journal::Run;
use crate::storage::object::name;
use crate::storage::store::Store;

/// The lock that changes need.
pub(crate) const GLOBAL: &str = "GLOBAL\0";

/// The lock that commits of changes need.
const COMMIT: &str = "COMMIT\0";

impl Store {
    /// The sessions whose statements run and are in the way of a lock of the whole server. On MariaDB
    /// those that only read are not.
    pub(crate) fn in_way_of_read_lock(&self, session: SessionId) -> Vec<SessionId> {
        let reads_count = !self.flavour.is_mariadb();
        let runs = |other: &SessionId| {
            let flight = self.session(*other).flight.as_ref();
            let counts = |run: &Run| run.changes_tables || (run.reads_tables && reads_count);
            *other != session && flight.is_some_and(|flight| counts(&flight.run))
        };
        self.sessions().filter(runs).collect()
    }

    /// Whether a session waits for tables that are in use.
    fn waits_for_flush(&self) -> Option<SessionId> {
        self.sessions().find(|session| {
            let flight = self.session(*session).flight.as_ref();
            flight.is_some_and(|flight| flight.waiting == Waiting::Flush)
        })
    }
}

impl InnoDb {
    /// `FLUSH TABLES WITH READ LOCK`, from its begin or from where it waited.
    pub(crate) fn lock_all_for_reading(
        &mut self,
        session: SessionId,
        run: &mut Run,
    ) -> Result<Reply, Halt> {
        if !self.store.session(session).locked_tables.is_empty() {
            return Err(errors::tables_are_locked().into());
        }
        self.commit_first(session, run)?;
        self.take(session, GLOBAL, MetaMode::SharedReadOnly, true)?;
        self.store.world.footprint.read(name::WAITS);
        if !self.store.in_way_of_read_lock(session).is_empty() {
            return Err(Halt::Wait(Waiting::Flush));
        }
        self.take(session, COMMIT, MetaMode::SharedReadOnly, true)?;
        Ok(Reply::tag("FLUSH"))
    }

    /// Ends such a lock.
    pub(crate) fn unlock_all(&mut self, session: SessionId) {
        if self.store.has_read_lock(session, GLOBAL) {
            self.store.unlock_metadata(session, COMMIT, true);
            self.store.unlock_metadata(session, GLOBAL, true);
        }
    }

    /// Changes may come at any time until the statement ends, or, if `explicit`, until `UNLOCK TABLES`.
    pub(crate) fn announce_changes(
        &mut self,
        session: SessionId,
        explicit: bool,
    ) -> Result<(), Halt> {
        if self.store.has_read_lock(session, GLOBAL) {
            let message = "Can't execute the query because you have a conflicting read lock";
            return Err(errors::mysql(1223, "HY000", message).into());
        }
        self.take(session, GLOBAL, MetaMode::SharedWrite, explicit)
    }

    /// Before a statement uses tables: one that changes them waits until nobody keeps it from that.
    pub(crate) fn begin_use(
        &mut self,
        session: SessionId,
        changes: bool,
        run: &mut Run,
    ) -> Result<(), Halt> {
        if run.within.is_some() || run.reads_tables {
            return Ok(());
        }
        if self.store.is_asked_for(GLOBAL) {
            if changes {
                self.announce_changes(session, false)?;
            }
            if self.store.waits_for_flush().is_some() && !self.store.flavour.is_mariadb() {
                let what = "a statement while FLUSH TABLES WITH READ LOCK waits for tables in use";
                return Err(DbError::unsupported(what, None).into());
            }
        }
        run.reads_tables = true;
        run.changes_tables = changes;
        Ok(())
    }

    /// After a statement that used tables.
    pub(crate) fn end_use(&mut self, session: SessionId, run: &mut Run) {
        let used = std::mem::take(&mut run.reads_tables);
        let changed = std::mem::take(&mut run.changes_tables);
        if !used || !self.store.is_asked_for(GLOBAL) {
            return;
        }
        if changed {
            self.store.unlock_metadata(session, GLOBAL, false);
        }
        if let Some(waiter) = self.store.waits_for_flush() {
            self.store.lets_go_on(waiter);
        }
    }

    /// Before a transaction is committed that has changed something.
    pub(crate) fn begin_commit(&mut self, session: SessionId) -> Result<(), Halt> {
        if self.store.trx(session).undo.is_empty() || !self.store.is_asked_for(COMMIT) {
            return Ok(());
        }
        if !self.store.has_read_lock(session, COMMIT) {
            self.take(session, COMMIT, MetaMode::SharedWrite, false)?;
            self.store.unlock_metadata(session, COMMIT, false);
        }
        Ok(())
    }

    fn take(
        &mut self,
        session: SessionId,
        lock: &str,
        mode: MetaMode,
        explicit: bool,
    ) -> Result<(), Halt> {
        let taken = self
            .store
            .lock_metadata(session, lock, mode, explicit, true);
        taken.map_err(metadata_halt)
    }
}
