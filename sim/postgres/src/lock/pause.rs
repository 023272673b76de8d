//! The preemption points of a statement.
//!
//! Reads under a snapshot do not depend on when they happen. Everything else that a statement does
//! can interleave with other sessions, so the statement can pause before it
//!
//! * locks, updates or deletes a row that it does not hold yet, including the rows that foreign key
//!   checks look up,
//! * locks a table after another, or upgrades such a lock, where both are
//!   [contended](rowlock_engine::contention),
//! * builds an index concurrently, for which it has locked the table,
//! * inserts a row,
//! * adds an index entry of a row or checks an exclusion constraint, where that can change a result
//!   (see `exec/index_entries.rs`),
//! * calls a sequence or advisory lock function,
//! * runs the next statement of a function, a trigger or a multi-statement message,
//! * reads under a new SERIALIZABLE snapshot, because these reads take SIREAD locks, or
//! * commits, unless the client sent a `COMMIT` that has nothing else to do.
//!
//! A paused statement is suspended like one that waits, and continues by being rerun. DDL that has
//! its locks and the consequences of one lock request (waiting, locking the newest version instead)
//! are not split further.

use std::sync::Arc;

use rowlock_engine::contention::TableRequest;
use rowlock_model::Isolation;
use rowlock_model::preemption::{LockStage, PointKind, PreemptionPoint, RequestedLock};
use rowlock_model::schedule::SessionId;
use rowlock_model::table_lock::TableLockMode;

use super::{LockMode, LockModeSet, WaitPolicy, conflicts, conflicts_of_all, mode_name};
use crate::{RelId, Snapshot, StatementJournal, Stop, Store, Suspended, Tag, VersionId};

impl Store {
    /// Marks a preemption point inside a statement. The action that follows must record an entry in
    /// the journal, so that a rerun can tell this point from the next one of its kind.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the statement pauses. The rerun continues from this point.
    #[inline]
    pub(crate) fn preemption_point(
        &mut self,
        run: &mut StatementJournal,
        kind: PointKind,
        object: &str,
    ) -> Result<(), Stop> {
        if run.is_replaying() {
            return Ok(());
        }
        match run.suspended_state() {
            Some(Suspended::Pause(point, _)) if point.kind == kind => run.clear_wait(),
            // The rerun has not reached the place where the statement was suspended.
            Some(_) => {}
            None => {
                if let Some(point) = self.preemptor.reach(kind, object) {
                    return Err(run.suspend(Suspended::Pause(point, None)));
                }
            }
        }
        Ok(())
    }

    /// Marks the preemption point before a statement first locks a row.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the statement pauses. The rerun continues from this point.
    #[inline]
    pub(crate) fn pause_before_row(
        &mut self,
        run: &mut StatementJournal,
        snapshot: &Snapshot,
        version: VersionId,
    ) -> Result<(), Stop> {
        if !self.preemptor.is_armed() {
            return Ok(());
        }
        // Whether there is a point depends on who holds the row.
        self.read_row_lock(version);
        if !self.visible(run.session, snapshot, version) || self.is_held_by(run.session, version) {
            self.preemptor.record_progress();
            return Ok(());
        }
        let name = self.row_name(version);
        match self.preemptor.reach(PointKind::Row, &name) {
            Some(point) => Err(run.suspend(Suspended::Pause(point, Some(version)))),
            None => Ok(()),
        }
    }

    /// Records a request for a table lock, and marks the preemption point before it.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the statement pauses. The rerun continues from this point.
    #[inline]
    pub(super) fn pause_before_table(
        &mut self,
        run: &mut StatementJournal,
        table: RelId,
        mode: LockMode,
        policy: WaitPolicy,
    ) -> Result<(), Stop> {
        if run.is_paused_before(PointKind::TableLock) {
            run.clear_wait();
        }
        if run.suspended_state().is_some() || !self.differences.is_recording() {
            return Ok(());
        }
        let is_contended = self.contention.record(TableRequest {
            table: table.0.into(),
            mode: LockModeSet::default().with(mode).0,
            conflicts: conflicts(mode).0,
        });
        if !self.preemptor.is_armed_for_tables() || policy != WaitPolicy::Block {
            return Ok(());
        }
        let held = self.held_modes(run.session, Tag::Relation(table));
        if conflicts(mode).0 & !conflicts_of_all(held).0 == 0 {
            return Ok(());
        }
        // No other session can lock a table that is not committed. An index is locked only under a
        // lock on its table.
        let (schema, _) = self.catalog_unrecorded().view(None);
        let name = match (schema.tables.get(&table), schema.sequences.get(&table)) {
            (Some(table), _) => &table.name,
            (None, Some(sequence)) => &sequence.name,
            (None, None) => return Ok(()),
        };
        // A replay needs the mode to tell an upgrade from the step's earlier locks on the table.
        let upgrade = TableLockMode::from_pg_locks(mode_name(mode)).filter(|_| !held.is_empty());
        let lock = RequestedLock {
            table: Arc::clone(name),
            stage: upgrade.map_or(LockStage::Initial, LockStage::Upgrade),
        };
        match self.preemptor.reach_table_lock(lock, is_contended) {
            Some(point) => Err(run.suspend(Suspended::Pause(point, None))),
            None => Ok(()),
        }
    }

    /// Marks the preemption point of `CREATE INDEX CONCURRENTLY` between locking its table and waiting
    /// for other transactions. A statement that asks for the table in between can deadlock with it.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the statement pauses. The rerun continues from this point.
    pub(crate) fn pause_before_index_build(
        &mut self,
        run: &mut StatementJournal,
        table: &Arc<str>,
    ) -> Result<(), Stop> {
        if run.is_replaying() {
            return Ok(());
        }
        if run.is_paused_before(PointKind::TableLock) {
            run.clear_wait();
        }
        if run.suspended_state().is_some() || !self.preemptor.is_armed_for_tables() {
            return Ok(());
        }
        let waits = RequestedLock {
            table: Arc::clone(table),
            stage: LockStage::IndexBuild,
        };
        // The waits count as contended, since any statement of another session can hold a snapshot.
        match self.preemptor.reach_table_lock(waits, true) {
            Some(point) => Err(run.suspend(Suspended::Pause(point, None))),
            None => Ok(()),
        }
    }

    /// Abandons the table lock before which a statement is suspended, so that it can request those
    /// of a new plan. It keeps the lock if it has waited for it.
    pub(crate) fn abandon_table_request(&mut self, run: &StatementJournal) {
        if !run.is_paused_before(PointKind::TableLock) {
            self.finish_wait(run.session);
        }
    }

    /// Returns the point before a commit if the transaction pauses there. There is no point if
    /// other sessions cannot tell whether the transaction has ended.
    pub(crate) fn pause_before_commit(&mut self, session: SessionId) -> Option<PreemptionPoint> {
        if !self.preemptor.is_armed() {
            return None;
        }
        let is_advisory = |(tag, _): &(Tag, _)| matches!(tag, Tag::Advisory(_));
        let mut levels = self.xact(session).levels.iter();
        let holds_locks =
            levels.any(|level| !level.xids.is_empty() || level.locks.iter().any(is_advisory));
        let is_serializable = self
            .session(session)
            .transaction
            .is_some_and(|t| t.modes.isolation == Isolation::Serializable && t.snapshot.is_some());
        (holds_locks || is_serializable).then(|| self.preemptor.reach(PointKind::Commit, ""))?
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
