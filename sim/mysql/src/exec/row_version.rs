//! Resolves an index record to the row version that a scan returns: the locked row from the
//! clustered index, the last committed version, or the version visible to a read view.

use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Value};

use crate::lock::pause::PauseTaken;
use crate::lock::{LockError, LockGrant, LockKind, LockWaitPolicy, Mode};
use crate::optimizer::range::KeyRange;
use crate::storage::key::{Key, Pos};
use crate::storage::records::Record;
use crate::storage::scan::{AcquiredLock, Cursor, ScanPlan, ScanStop, ScannedRow, VisitOutcome};
use crate::storage::store::Store;

impl Store {
    /// Performs a semi-consistent read of a record that another transaction has locked.
    pub(crate) fn read_semi_consistent(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        key: &Key,
    ) -> VisitOutcome {
        let record = self.records(plan.index_layout().id).get(key);
        let version = if self.session_flavor(session).checks_snapshot() {
            record.map(|record| &record.newest)
        } else {
            record.and_then(Record::committed)
        };
        let Some(version) = version.filter(|v| !v.deleted) else {
            return VisitOutcome::Next;
        };
        if range.is_past(key, plan.is_reverse(range)) {
            return VisitOutcome::RangeEnds;
        }
        VisitOutcome::Row(ScannedRow {
            key: key.clone(),
            row: version.row.clone(),
            tentative: true,
        })
    }

    /// Returns the row of a locked secondary index record, locking it in the clustered index unless
    /// the index is covering.
    pub(crate) fn look_up_row(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        cursor: &mut Cursor,
        record: &Record,
        mode: Mode,
    ) -> Result<Option<ScannedRow>, ScanStop> {
        let layout = &plan.layout;
        let Some(key) = record.row_key.clone() else {
            return Ok(None);
        };
        if !plan.lookup {
            let width = layout.table.columns.len() + usize::from(layout.hidden_key);
            let mut row = vec![Value::Null; width];
            for (column, value) in plan
                .index_layout()
                .columns
                .iter()
                .zip(record.newest.row.iter())
            {
                row[*column] = value.clone();
            }
            return Ok(Some(ScannedRow {
                key,
                row: row.into(),
                tentative: false,
            }));
        }
        let clustered = layout.clustered();
        let pos = Pos::Record(key.clone());
        self.pause_before_row(session, plan, cursor, &pos, mode)?;
        match self.lock_record(
            session,
            layout,
            clustered,
            &pos,
            mode,
            LockKind::Record,
            plan.wait_policy,
        ) {
            Ok(LockGrant::AlreadyHeld) => {}
            Ok(LockGrant::New) => cursor.acquired.push(AcquiredLock {
                index: clustered.id,
                pos,
                mode,
                span: LockKind::Record,
            }),
            Err(LockError::Busy) if plan.wait_policy == LockWaitPolicy::Skip => {
                self.trace_skipped(session, plan, clustered.id, &key);
                return Ok(None);
            }
            Err(lock_error) => {
                // A record that the scan waited for stays locked.
                cursor.pause_taken = PauseTaken::Position;
                return Err(lock_error.into());
            }
        }
        let Some(row) = self.record(clustered.id, &key).cloned() else {
            return Ok(None);
        };
        if self.is_changed_since_view(session, &row) {
            return Err(ScanStop::RecordChanged);
        }
        if row.newest.deleted {
            self.release_unmatched(session, plan, cursor);
            return Ok(None);
        }
        Ok(Some(ScannedRow {
            key,
            row: row.newest.row,
            tentative: false,
        }))
    }

    /// Visits one position without locking. Reads the version visible to the read view, or the
    /// newest version at READ UNCOMMITTED.
    pub(crate) fn read_consistent(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        range: &KeyRange,
        pos: &Pos,
    ) -> VisitOutcome {
        let index = plan.index_layout();
        let dirty = self.trx(session).level == Isolation::ReadUncommitted;
        // The data visible to an existing read view cannot change, so the read needs no footprint.
        let is_view_fixed = !dirty && self.trx(session).keeps_view;
        if dirty {
            rowlock_engine::uncommitted::mark_observed();
            self.record_newest_read(index.id, pos);
        } else if !is_view_fixed {
            self.record_committed_read(index.id, pos);
        }
        let Pos::Record(key) = pos else {
            return if plan.is_reverse(range) {
                VisitOutcome::Next
            } else {
                VisitOutcome::RangeEnds
            };
        };
        if range.is_past(key, plan.is_reverse(range)) {
            return VisitOutcome::RangeEnds;
        }
        let row_key = match self.records(index.id).get(key) {
            Some(record) if !plan.is_clustered() => record.row_key.clone(),
            _ => Some(key.clone()),
        };
        let Some(row_key) = row_key else {
            return VisitOutcome::Next;
        };
        let clustered = plan.layout.clustered().id;
        let here = Pos::Record(row_key.clone());
        if dirty {
            self.record_newest_read(clustered, &here);
        } else if !is_view_fixed {
            self.record_committed_read(clustered, &here);
        }
        let view = self.trx(session).view.unwrap_or(u64::MAX);
        let record = self.records(clustered).get(&row_key);
        let visible = record.and_then(|record| {
            if dirty {
                Some(&record.newest)
            } else {
                record.visible_version(session, view)
            }
        });
        let Some(version) = visible.filter(|v| !v.deleted) else {
            return VisitOutcome::Next;
        };
        // Skip a secondary index record that belongs to a different version of the row.
        if !plan.is_clustered() && plan.layout.key(index, &version.row) != *key {
            return VisitOutcome::Next;
        }
        VisitOutcome::Row(ScannedRow {
            key: row_key,
            row: version.row.clone(),
            tentative: false,
        })
    }
}
