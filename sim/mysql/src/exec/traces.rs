//! Traces the rows that a scan searches for and reads.
//!
//! A locking scan has no snapshot: at each index position it sees the data that is committed when
//! it arrives. It is therefore traced in segments, one for each step in which it advances.

use std::rc::Rc;

use rowlock_engine::trace::{ScanPredicate, ScanVisibility, TraceEvent, TracedScan};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Row};
use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::exec::storage::StoredRow;

use super::handler::Handler;
use crate::lock::LockWaitPolicy;
use crate::optimizer::range::KeyRange;
use crate::storage::journal::ScanState;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::IndexId;
use crate::storage::scan::{CursorPosition, ScanPlan};
use crate::storage::store::Store;

impl ScanState {
    /// Returns whether the scan has yet to reach a row with these values.
    pub(crate) fn has_ahead(&self, row: &Row) -> bool {
        let ScanState { plan, cursor, .. } = self;
        let key = plan.layout.key(plan.index_layout(), row);
        if self
            .merge
            .as_ref()
            .is_some_and(|merge| merge.has_ahead(&key, row))
        {
            return true;
        }
        let has = |range: &KeyRange| !range.is_past(&key, false) && !range.is_past(&key, true);
        let [range, later @ ..] = &plan.ranges[cursor.range..] else {
            return false;
        };
        let is_beyond = |pos: &Pos| match pos {
            Pos::Record(at) => key != *at && (key < *at) == plan.is_reverse(range),
            Pos::Supremum => plan.is_reverse(range),
        };
        let is_ahead = match &cursor.at {
            CursorPosition::Start => true,
            CursorPosition::On(pos) => {
                is_beyond(pos) || matches!(pos, Pos::Record(at) if *at == key)
            }
            CursorPosition::After(pos) => is_beyond(pos),
            CursorPosition::End => false,
        };
        (is_ahead && has(range)) || later.iter().any(has)
    }

    /// Returns the full row version behind a row that the scan returned.
    fn row_image(&self, row: &StoredRow<Key>) -> &Row {
        let returned = self.returned_rows.iter().rfind(|found| found.key == row.id);
        &returned
            .expect("every row that was read was returned by the scan")
            .row
    }

    /// Encodes all state that [`has_ahead`](Self::has_ahead) depends on.
    fn position(&self) -> String {
        let ScanState { plan, cursor, .. } = self;
        let merge = self.merge.as_ref().map(|merge| {
            let parts: Vec<String> = merge.parts.iter().map(ScanState::position).collect();
            (&merge.method, parts)
        });
        let left = &plan.ranges[cursor.range..];
        format!("{:?}", (plan.index, plan.reverse, left, &cursor.at, merge))
    }
}

impl Handler<'_> {
    /// Traces the progress of a scan since it was last traced.
    pub(crate) fn trace_scan(
        &mut self,
        number: usize,
        condition: ScanPredicate,
        read: &[StoredRow<Key>],
    ) {
        let scan = &mut self.journal.scans[number];
        let from = scan.traced.take();
        let to = Rc::new(scan.clone());
        scan.traced = Some(Rc::clone(&to));
        let plan = &to.plan;
        let table = plan.layout.table.id.0;
        let mut conditions = vec![condition];
        let index = to
            .merge
            .as_ref()
            .map_or(plan.index, |merge| merge.parts[0].plan.index);
        if plan.lock.is_some() && !plan.lookup && index != 0 {
            // The scan read only index entries, not versions of their rows.
            let layout = Rc::clone(&plan.layout);
            let key = move |row: &Row| layout.key(&layout.indexes[index], row);
            let keys: Vec<Key> = read.iter().map(|row| key(to.row_image(row))).collect();
            conditions.push(ScanPredicate::new(&format!("{keys:?}"), move |row| {
                keys.contains(&key(row)).then(Vec::new)
            }));
        } else {
            for row in read {
                let row = Row::clone(to.row_image(row));
                self.store
                    .world
                    .trace
                    .push(self.session, TraceEvent::Read { table, row });
            }
        }
        let stretch = [from.as_ref(), Some(&to)].map(|scan| scan.map(|scan| scan.position()));
        if stretch[0] == stretch[1] {
            return;
        }
        let trx = self.store.trx(self.session);
        let visibility = match (plan.lock, trx.view) {
            (None, _) if trx.level == Isolation::ReadUncommitted => ScanVisibility::Uncommitted,
            (None, Some(view)) => ScanVisibility::UpTo(view),
            _ => ScanVisibility::Committed,
        };
        for condition in conditions {
            let from = from.clone();
            let to = Rc::clone(&to);
            let search = TracedScan {
                table,
                predicate: condition.restrict(&format!("{stretch:?}"), move |row| {
                    from.as_ref().is_none_or(|from| from.has_ahead(row)) && !to.has_ahead(row)
                }),
                visibility,
                skips_locked: plan.wait_policy == LockWaitPolicy::Skip,
                found_row: !read.is_empty(),
                rechecked: Vec::new(),
            };
            self.store
                .world
                .trace
                .push(self.session, TraceEvent::Scan(search));
        }
    }
}

impl Store {
    /// Traces that a scan skipped the row of an index record because it is locked.
    pub(crate) fn trace_skipped(
        &mut self,
        session: SessionId,
        plan: &ScanPlan,
        index: IndexId,
        key: &Key,
    ) {
        if !self.world.trace.traces_rows() {
            return;
        }
        let entry = self.records(index).get(key);
        let key = entry
            .and_then(|entry| entry.row_key.as_ref())
            .unwrap_or(key);
        let Some(record) = self.records(plan.layout.clustered().id).get(key) else {
            return;
        };
        let mut versions = record.committed().into_iter().chain(Some(&record.newest));
        if let Some(version) = versions.find(|version| !version.deleted) {
            let table = plan.layout.table.id.0;
            let row = Row::clone(&version.row);
            self.world
                .trace
                .push(session, TraceEvent::Skipped { table, row });
        }
    }

    /// Traces that the newest version of a row is about to be rolled back.
    pub(crate) fn trace_undone(
        &mut self,
        session: SessionId,
        table: TableId,
        index: IndexId,
        key: &Key,
    ) {
        let Some(record) = self.records(index).get(key) else {
            return;
        };
        let ended = record.newest.deleted;
        let version = if ended {
            record.older.first().unwrap_or(&record.newest)
        } else {
            &record.newest
        };
        let row = version.row.clone();
        self.world.trace.push(
            session,
            TraceEvent::Undone {
                table: table.0,
                row,
                deleted: ended,
            },
        );
    }
}
