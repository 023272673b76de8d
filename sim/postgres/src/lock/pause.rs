//! Preemption points for row granularity: a statement yields before it locks a row.
//!
//! A server acquires a statement's row locks one at a time, and other sessions can run in between.
//! At row granularity, the statement suspends at each of these points as if it were waiting, and
//! resumes when it is scheduled again. It pauses before locking any row that is visible to its
//! snapshot and not yet locked by its transaction. This covers the rows of `SELECT .. FOR ..`,
//! `UPDATE` and `DELETE`, and the rows that foreign key checks look up. The consequences of a lock
//! request (waiting, locking the newest version instead, `ON CONFLICT`) are not split further.

use rowlock_model::schedule::SessionId;

use crate::{Snapshot, StatementJournal, Stop, Store, Suspended, VersionId};

impl Store {
    /// Sets whether statements pause before row locks.
    pub(crate) fn set_pauses(&mut self, pauses: bool) {
        self.pauses = pauses;
    }

    /// Pauses the statement before it first locks a row, if pausing is enabled.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the statement pauses. The rerun continues from this point.
    pub(crate) fn pause_before(
        &self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        version: VersionId,
    ) -> Result<(), Stop> {
        let pauses = self.pauses
            && self.visible(run.session, snapshot, version)
            && !self.is_held_by(run.session, version);
        match pauses {
            true => Err(run.suspend(Suspended::Pause(version))),
            false => Ok(()),
        }
    }

    fn is_held_by(&self, session: SessionId, version: VersionId) -> bool {
        let holders = self.version(version).holders.iter();
        holders.into_iter().any(|h| h.owner.session == session)
    }

    /// Returns a human-readable name for a row, such as `job (0,2)`.
    pub(crate) fn row_name(&self, version: VersionId) -> String {
        let (page, item) = self.ctid(version);
        let (schema, _) = self.catalog_unrecorded().view(None);
        let table = self.version(version).table;
        match schema.name(table) {
            Some(table) => format!("{table} ({page},{item})"),
            None => format!("({page},{item})"),
        }
    }
}
