//! Row granularity: a statement gives way between two record locks.
//!
//! A server takes the record locks of one statement one after the other, and others run between them. In
//! row granularity the statement stops there, as if it waited, and goes on when it is told to. It does so
//!
//! * before each place that a locking scan looks at and whose lock its transaction does not hold yet, the
//!   place behind the last record included (at READ COMMITTED nothing is locked there, but what others
//!   inserted meanwhile is found),
//! * between the record of a secondary index and its row in the clustered index,
//! * before each row that is inserted.
//!
//! The scan stands *behind* what it looked at last: a record that is inserted between that and the place
//! before which it pauses comes next. What follows from a row's lock (waiting for it, its records in other
//! indexes, duplicates, foreign keys) is not divided further.

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;

use super::{LockKind, Mode};
use crate::exec::handler::Handler;
use crate::optimizer::range::KeyRange;
use crate::session::state::WaitReason;
use crate::storage::key::Pos;
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::records::Record;
use crate::storage::scan::{Cursor, CursorPosition, ScanPlan, ScanStop};
use crate::storage::store::Store;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;

/// Past which pause a scan was let, until it has looked at what comes behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PauseTaken {
    /// None: it pauses before the next place.
    #[default]
    Nothing,
    /// That before the place at which it looks.
    Position,
    /// That before the row of the secondary record at which it looks as well.
    Row,
}

impl Store {
    /// Whether statements pause before record locks.
    pub(crate) fn set_pauses(&mut self, pauses: bool) {
        self.pauses = pauses;
    }

    /// Stops a locking scan before the place that it would look at next, once.
    ///
    /// # Errors
    /// [`ScanStop::Paused`]: it pauses. The next call goes on.
    pub(crate) fn pause_before_position(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        cursor: &mut Cursor,
        pos: &Pos,
    ) -> Result<(), ScanStop> {
        if !self.pauses || cursor.pause_taken != PauseTaken::Nothing || cursor.must_lock {
            return Ok(());
        }
        let Some(mode) = plan.lock else { return Ok(()) };
        let index = plan.index_layout();
        let takes_lock = self.trx(session).level > Isolation::ReadCommitted
            || match (pos, range) {
                (Pos::Supremum, _) => false,
                (Pos::Record(key), KeyRange::Exact(parts)) => key.starts_with(parts),
                (Pos::Record(_), _) => true,
            };
        // Who waited for a place stands on it.
        let waited = matches!(cursor.at, CursorPosition::On(_));
        let nothing = !takes_lock && cursor.first;
        if waited || nothing || self.holds_record_lock(session, index, pos, mode) {
            return Ok(());
        }
        // That nothing lies before it has decided where the scan pauses.
        self.reads_newest(index.id, pos);
        cursor.pause_taken = PauseTaken::Position;
        Err(ScanStop::Paused(self.position_name(
            &plan.layout,
            index,
            pos,
        )))
    }

    /// Stops a locking scan between a secondary record and its row, once.
    ///
    /// # Errors
    /// [`ScanStop::Paused`]: it pauses. The next call goes on.
    pub(crate) fn pause_before_row(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        cursor: &mut Cursor,
        pos: &Pos,
        mode: Mode,
    ) -> Result<(), ScanStop> {
        let index = plan.layout.clustered();
        if !self.pauses
            || cursor.pause_taken == PauseTaken::Row
            || self.holds_record_lock(session, index, pos, mode)
        {
            return Ok(());
        }
        cursor.pause_taken = PauseTaken::Row;
        Err(ScanStop::Paused(self.position_name(
            &plan.layout,
            index,
            pos,
        )))
    }

    /// Whether a transaction has a lock on a record already, explicit or by having written it.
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

    /// A place of an index, for a person: `job.PRIMARY (2)`.
    fn position_name(&self, layout: &TableLayout, index: &IndexLayout, pos: &Pos) -> String {
        let (table, name) = (&layout.table.name, &index.name);
        let data = match pos {
            Pos::Supremum => "supremum".to_owned(),
            Pos::Record(_) => self.lock_data(layout, index, pos).0,
        };
        format!("{table}.{name} ({data})")
    }
}

impl Handler<'_> {
    /// Stops the statement before it inserts a row, once.
    ///
    /// # Errors
    /// [`Stop::Wait`]: it pauses. The next run goes on from here.
    pub(crate) fn pause_before_insert(
        &mut self,
        layout: &TableLayout,
        row: &rowlock_model::Row,
    ) -> Result<(), Stop> {
        if !self.store.pauses || self.journal.insert_pause_taken {
            return Ok(());
        }
        self.journal.insert_pause_taken = true;
        let index = layout.clustered();
        let values: Vec<String> = layout
            .index_values(index, row)
            .iter()
            .map(crate::errors::display_value)
            .collect();
        let name = format!(
            "{}.{} ({})",
            layout.table.name,
            index.name,
            values.join(", ")
        );
        self.waiting = Some(WaitReason::Pause(name));
        Err(Stop::Wait)
    }
}
