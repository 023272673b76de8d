//! The preemption points of a statement.
//!
//! A real server takes the record locks of a statement one at a time, and other sessions run in
//! between. A preempted statement is suspended as if it were waiting, until the explorer continues
//! it. It can pause:
//!
//! * between two metadata locks of a schema change or of `LOCK TABLES`,
//! * before each position that a locking scan visits and its transaction has not locked yet,
//!   including the position after the last record (READ COMMITTED locks nothing there, but finds
//!   rows that others inserted during the pause),
//! * between a secondary index record and its row in the clustered index,
//! * before each position of a READ UNCOMMITTED scan, which has no read view,
//! * between reading the clock and drawing `AUTO_INCREMENT` values,
//! * before each row that it inserts, once the row has its `AUTO_INCREMENT` value,
//! * between the shared and the exclusive lock that `REPLACE` takes on a table with delete triggers,
//! * between locking a row and changing it, if the change affects index records or child rows,
//! * before the duplicate check of a unique secondary index that has a record with the new key,
//! * before `GET_LOCK`,
//! * before the next statement of a trigger, a routine or a multi-statement request,
//! * before it commits in autocommit mode.
//!
//! A paused scan is positioned *after* the last record that it visited, so a record inserted
//! between there and the pause position comes next. The write of one row has no further
//! points between its index records and its foreign key checks.

use rowlock_model::Isolation;
use rowlock_model::preemption::{LockStage, PointKind, PreemptionPoint, RequestedLock};
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;

use super::mdl::MdlRequest;
use super::{LockKind, Mode};
use crate::database::MySql;
use crate::exec::handler::Handler;
use crate::optimizer::range::KeyRange;
use crate::session::state::WaitReason;
use crate::session::statement::{Interrupt, mdl_error_to_interrupt};
use crate::storage::key::Pos;
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::records::Record;
use crate::storage::scan::{Cursor, CursorPosition, ScanPlan, ScanStop};
use crate::storage::store::Store;

/// The pause that a scan has already taken at its current position. It is reset once the scan moves
/// on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PauseTaken {
    /// None: the scan pauses before the next position.
    #[default]
    Nothing,
    /// The pause before the current position.
    Position,
    /// Also the pause before the row of the current secondary index record.
    Row,
}

impl Store {
    /// Pauses a locking scan once before its next position.
    ///
    /// # Errors
    /// Returns [`ScanStop::Paused`] if the scan pauses. The next call continues.
    pub(crate) fn pause_before_position(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        cursor: &mut Cursor,
        pos: &Pos,
    ) -> Result<(), ScanStop> {
        if !self.preemptor.is_armed() {
            return Ok(());
        }
        let index = plan.index_layout();
        let is_point = cursor.pause_taken == PauseTaken::Nothing
            && !cursor.must_lock
            && self.is_point_before(session, plan, range, cursor, pos);
        if !is_point {
            self.preemptor.record_progress();
            return Ok(());
        }
        // The pause position depends on there being no record before it.
        self.record_newest_read(index.id, pos);
        let name = self.position_name(&plan.layout, index, pos);
        let Some(point) = self.preemptor.reach(PointKind::Row, &name) else {
            return Ok(());
        };
        cursor.pause_taken = PauseTaken::Position;
        Err(ScanStop::Paused(point))
    }

    /// Returns whether other sessions can affect what a scan finds or does at `pos`.
    fn is_point_before(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        cursor: &Cursor,
        pos: &Pos,
    ) -> bool {
        let Some(mode) = plan.lock else {
            return self.trx(session).level == Isolation::ReadUncommitted;
        };
        let takes_lock = self.trx(session).level > Isolation::ReadCommitted
            || match (pos, range) {
                (Pos::Supremum, _) => false,
                (Pos::Record(key), KeyRange::Exact(parts)) => key.starts_with(parts),
                (Pos::Record(_), _) => true,
            };
        // A scan that waited for a position is already on it.
        let waited = matches!(cursor.at, CursorPosition::On(_));
        let nothing = !takes_lock && cursor.first;
        !waited && !nothing && !self.holds_record_lock(session, plan.index_layout(), pos, mode)
    }

    /// Pauses a locking scan once between a secondary index record and its row.
    ///
    /// # Errors
    /// Returns [`ScanStop::Paused`] if the scan pauses. The next call continues.
    pub(crate) fn pause_before_row(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        cursor: &mut Cursor,
        pos: &Pos,
        mode: Mode,
    ) -> Result<(), ScanStop> {
        let index = plan.layout.clustered();
        if !self.preemptor.is_armed()
            || cursor.pause_taken == PauseTaken::Row
            || self.holds_record_lock(session, index, pos, mode)
        {
            return Ok(());
        }
        let name = self.position_name(&plan.layout, index, pos);
        let Some(point) = self.preemptor.reach(PointKind::Row, &name) else {
            return Ok(());
        };
        cursor.pause_taken = PauseTaken::Row;
        Err(ScanStop::Paused(point))
    }

    /// Returns the point between the shared and the exclusive lock on a duplicate record, if the
    /// statement pauses there.
    pub(crate) fn point_before_upgrade(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        pos: &Pos,
    ) -> Option<PreemptionPoint> {
        if !self.preemptor.is_armed() || self.holds_record_lock(session, index, pos, Mode::X) {
            return None;
        }
        let name = self.position_name(layout, index, pos);
        self.preemptor.reach(PointKind::Row, &name)
    }

    /// Returns the point before the commit of an autocommit statement if the statement pauses there.
    /// There is no point if the transaction holds no row locks.
    pub(crate) fn pause_before_commit(&mut self, session: SessionId) -> Option<PreemptionPoint> {
        let trx = self.trx(session);
        let holds_locks = !trx.undo.is_empty() || !trx.locks.is_empty();
        let commits = holds_locks && !self.session(session).in_transaction;
        commits.then(|| self.preemptor.reach(PointKind::Commit, ""))?
    }

    /// Returns whether the transaction already holds an explicit or implicit lock on a record.
    fn holds_record_lock(
        &mut self,
        session: SessionId,
        index: &IndexLayout,
        pos: &Pos,
        mode: Mode,
    ) -> bool {
        let supremum = pos.is_supremum();
        let holds = |lock: &super::RecordLock| {
            lock.owner == session && lock.covers(mode, LockKind::Record, supremum)
        };
        let wrote = match pos {
            Pos::Record(key) => {
                let record = self.record(index.id, key);
                record.and_then(Record::holder) == Some(session)
            }
            Pos::Supremum => false,
        };
        wrote || self.locks(index.id, pos).iter().any(holds)
    }

    /// Formats an index position for display, such as `job.PRIMARY (2)`.
    fn position_name(&self, layout: &TableLayout, index: &IndexLayout, pos: &Pos) -> String {
        let table = &layout.table.name;
        let name = &index.name;
        let data = match pos {
            Pos::Supremum => "supremum".to_owned(),
            Pos::Record(_) => self.lock_data(layout, index, pos).0,
        };
        format!("{table}.{name} ({data})")
    }
}

impl MySql {
    /// Acquires a metadata lock of a schema change or of `LOCK TABLES`, and marks the preemption
    /// point before it.
    ///
    /// Queries and writes have no such points. Their locks conflict only with those of these
    /// statements, so two statements can take their tables in opposite orders whenever this one can
    /// pause. Nor is there a point next to the lock on a name that is still free, which no query holds.
    ///
    /// # Errors
    /// Fails as [`Store::lock_metadata`] does, or pauses. The next pass continues from here.
    pub(crate) fn lock_preemptibly(
        &mut self,
        session: SessionId,
        request: MdlRequest<'_>,
        stage: LockStage,
    ) -> Result<(), Interrupt> {
        let store = &mut self.store;
        if store.preemptor.is_armed_for_tables()
            && store.schema().has_relation(request.object)
            && !store.holds_metadata(session, request.object, request.mode)
        {
            let is_contended = store.record_contention(request.object, request.mode);
            let lock = RequestedLock {
                table: request.object.into(),
                stage,
            };
            if let Some(point) = store.preemptor.reach_table_lock(lock, is_contended) {
                return Err(Interrupt::Wait(WaitReason::Pause(point)));
            }
        }
        let taken = store.lock_metadata(session, request);
        taken.map_err(mdl_error_to_interrupt)
    }
}

impl Handler<'_> {
    /// Marks the preemption point before a write or a call, which the journal records next.
    ///
    /// # Errors
    /// Returns [`Stop::Wait`] if the statement pauses. The next pass continues from here.
    pub(crate) fn preemption_point(&mut self, kind: PointKind, object: &str) -> Result<(), Stop> {
        if std::mem::replace(&mut self.journal.is_past_point, true) {
            return Ok(());
        }
        let Some(point) = self.store.preemptor.reach(kind, object) else {
            return Ok(());
        };
        self.waiting = Some(WaitReason::Pause(point));
        Err(Stop::Wait)
    }
}
