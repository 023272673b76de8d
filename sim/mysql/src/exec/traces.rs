//! Telling which rows a scan looks for and reads.
//!
//! A locking scan has no snapshot: of each place in its index it sees what is committed when it comes there. So
//! it is told in stretches, one for each step in which it gets on.

use std::rc::Rc;

use rowlock_engine::trace::{Condition, Search, Sees, Trace};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Isolation, Row};
use rowlock_sql_mysql_sqlite::catalog::TableId;
use rowlock_sql_mysql_sqlite::exec::storage::StoredRow;

use super::handler::Handler;
use crate::lock::OnBusy;
use crate::optimizer::range::KeyRange;
use crate::storage::journal::Scanning;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::IndexId;
use crate::storage::scan::{At, Plan};
use crate::storage::store::Store;

impl Scanning {
    /// Whether it would still come to a row with these values.
    fn has_ahead(&self, row: &Row) -> bool {
        let Scanning { plan, cursor, .. } = self;
        let key = plan.shape.key(plan.index_shape(), row);
        if !self.parts.is_empty() {
            return self.found.contains(&key) || self.parts.iter().any(|part| part.has_ahead(row));
        }
        let has = |range: &KeyRange| !range.is_past(&key, false) && !range.is_past(&key, true);
        let [range, later @ ..] = &plan.ranges[cursor.range..] else {
            return false;
        };
        let is_beyond = |pos: &Pos| match pos {
            Pos::Record(at) => key != *at && (key < *at) == plan.reverse_in(range),
            Pos::Supremum => plan.reverse_in(range),
        };
        let is_ahead = match &cursor.at {
            At::Start => true,
            At::On(pos) => is_beyond(pos) || matches!(pos, Pos::Record(at) if *at == key),
            At::Behind(pos) => is_beyond(pos),
            At::End => false,
        };
        (is_ahead && has(range)) || later.iter().any(has)
    }

    /// The version that a row stands for which it has given.
    fn image_of(&self, row: &StoredRow<Key>) -> &Row {
        let given = self.given.iter().rfind(|found| found.key == row.id);
        &given.expect("what is read was given").row
    }

    /// All that [`has_ahead`](Self::has_ahead) follows from.
    fn position(&self) -> String {
        let Scanning { plan, cursor, .. } = self;
        let parts: Vec<String> = self.parts.iter().map(Scanning::position).collect();
        let left = &plan.ranges[cursor.range..];
        format!(
            "{:?}",
            (
                plan.index,
                plan.reverse,
                left,
                &cursor.at,
                &self.found,
                parts
            )
        )
    }
}

impl Handler<'_> {
    /// Tells what a scan has done since it was told of last.
    pub(crate) fn trace_scan(
        &mut self,
        number: usize,
        condition: Condition,
        read: &[StoredRow<Key>],
    ) {
        let scan = &mut self.run.scans[number];
        let from = scan.traced.take();
        let to = Rc::new(scan.clone());
        scan.traced = Some(Rc::clone(&to));
        let plan = &to.plan;
        let table = plan.shape.table.id.0;
        let mut conditions = vec![condition];
        if plan.lock.is_some() && !plan.lookup && !plan.is_clustered() {
            // It has read entries of the index, and no version of their rows.
            let (shape, index) = (Rc::clone(&plan.shape), plan.index);
            let key = move |row: &Row| shape.key(&shape.indexes[index], row);
            let keys: Vec<Key> = read.iter().map(|row| key(to.image_of(row))).collect();
            conditions.push(Condition::new(&format!("{keys:?}"), move |row| {
                keys.contains(&key(row)).then(Vec::new)
            }));
        } else {
            for row in read {
                let row = Row::clone(to.image_of(row));
                self.store
                    .world
                    .trace
                    .push(self.session, Trace::Read { table, row });
            }
        }
        let stretch = [from.as_ref(), Some(&to)].map(|scan| scan.map(|scan| scan.position()));
        if stretch[0] == stretch[1] {
            return;
        }
        let trx = self.store.trx(self.session);
        let sees = match (plan.lock, trx.view) {
            (None, _) if trx.level == Isolation::ReadUncommitted => Sees::Everything,
            (None, Some(view)) => Sees::Upto(view),
            _ => Sees::Committed,
        };
        for condition in conditions {
            let (from, to) = (from.clone(), Rc::clone(&to));
            let search = Search {
                table,
                condition: condition.within(&format!("{stretch:?}"), move |row| {
                    from.as_ref().is_none_or(|from| from.has_ahead(row)) && !to.has_ahead(row)
                }),
                sees,
                skips: plan.busy == OnBusy::Skip,
                finds: !read.is_empty(),
                rechecked: Vec::new(),
            };
            self.store
                .world
                .trace
                .push(self.session, Trace::Search(search));
        }
    }
}

impl Store {
    /// A scan passes over the row of a record of an index, because somebody has locked it.
    pub(crate) fn trace_skipped(
        &mut self,
        session: SessionId,
        plan: &Plan,
        index: IndexId,
        key: &Key,
    ) {
        if !self.world.trace.wants_rows() {
            return;
        }
        let entry = self.records(index).get(key);
        let key = entry
            .and_then(|entry| entry.row_key.as_ref())
            .unwrap_or(key);
        let Some(record) = self.records(plan.shape.clustered().id).get(key) else {
            return;
        };
        let mut versions = record.committed().into_iter().chain(Some(&record.newest));
        if let Some(version) = versions.find(|version| !version.deleted) {
            let (table, row) = (plan.shape.table.id.0, Row::clone(&version.row));
            self.world
                .trace
                .push(session, Trace::Skipped { table, row });
        }
    }

    /// The newest version of a row is about to be taken back.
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
        let version = match ended {
            true => record.older.first().unwrap_or(&record.newest),
            false => &record.newest,
        };
        let row = version.row.clone();
        self.world.trace.push(
            session,
            Trace::Undone {
                table: table.0,
                row,
                ended,
            },
        );
    }
}
