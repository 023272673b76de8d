//! The end of transactions: commit, rollback, savepoints, and the purge behind them.

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;

use super::trx::Undo;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::{IndexId, IndexLayout, TableLayout};
use crate::storage::object::{RecordRef, name};
use crate::storage::records::{Version, Writer};
use crate::storage::store::Store;
use rowlock_engine::trace::TraceEvent;
use rowlock_sql_mysql_sqlite::catalog::TableId;

impl Store {
    /// A transaction that reads or locks something of InnoDB takes part from then on.
    pub fn join(&mut self, session: SessionId, level: Isolation) {
        if !self.trx(session).joined {
            let trx = self.trx_mut(session);
            trx.joined = true;
            trx.level = level;
        }
    }

    /// Opens the transaction's read view if none is open.
    pub fn open_view(&mut self, session: SessionId) -> u64 {
        if let Some(view) = self.trx(session).view {
            return view;
        }
        let view = self.world.counters().commit;
        self.trx_mut(session).view = Some(view);
        self.views_changed();
        view
    }

    /// A step of a session is over. If its read view stays, it matters which one it is: who commits
    /// before, and who after.
    pub fn keep_view(&mut self, session: SessionId) {
        let trx = self.trx(session);
        if trx.view.is_none() || trx.keeps_view {
            return;
        }
        self.trx_mut(session).keeps_view = true;
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::SESSIONS);
            self.world.footprint.read(name::SCHEMA);
            for other in self.sessions().filter(|other| *other != session) {
                self.world.footprint.read(name::commits(other));
            }
        }
    }

    /// Closes the transaction's read view.
    pub fn close_view(&mut self, session: SessionId) {
        if self.trx(session).view.is_some() {
            self.frees_garbage |= self.trx(session).keeps_view;
            let trx = self.trx_mut(session);
            trx.view = None;
            trx.keeps_view = false;
            self.views_changed();
        }
    }

    /// Commits: changes become visible, locks go.
    pub fn commit(&mut self, session: SessionId) {
        let undo = std::mem::take(&mut self.trx_mut(session).undo);
        if undo.is_empty() {
            self.world.trace.push(session, TraceEvent::Committed(None));
        } else {
            self.world.footprint.write(name::commits(session));
            let counters = self.world.counters_mut();
            counters.commit += 1;
            counters.committed += 1;
            let number = counters.commit;
            self.world
                .trace
                .push(session, TraceEvent::Committed(Some(number)));
            for change in &undo {
                self.mark_committed(session, change, number);
            }
            let record_refs = undo.iter().map(|change| {
                let (table, index, key) = change.record_ref();
                (table, index, key.clone())
            });
            let record_refs: Vec<_> = record_refs.collect();
            self.server_mut().history.extend(record_refs);
        }
        self.finish_transaction(session);
    }

    /// A record that the transaction wrote has a committed newest version from now on. Versions in
    /// between were seen by nobody who looks at committed ones.
    fn mark_committed(&mut self, session: SessionId, change: &Undo, number: u64) {
        let (_, index, key) = change.record_ref();
        if self.records(index).get(key).and_then(|r| r.holder()) != Some(session) {
            return;
        }
        let record = self.record_mut(index, key, true);
        record.newest.writer = Writer::Committed(number);
        record.older.retain(|v| v.writer != Writer::Active(session));
    }

    /// Undoes everything and gives all locks back.
    pub fn rollback(&mut self, session: SessionId) {
        self.world.trace.push(session, TraceEvent::RolledBack);
        self.rollback_engine(session);
    }

    /// The same within InnoDB alone: the transaction of the session may go on.
    pub fn rollback_engine(&mut self, session: SessionId) {
        self.undo_changes(session, 0, false);
        self.finish_transaction(session);
    }

    fn finish_transaction(&mut self, session: SessionId) {
        self.release_locks(session);
        self.close_view(session);
        let trx = self.trx_mut(session);
        trx.joined = false;
        trx.handles_duplicates = false;
    }

    /// Undoes what the transaction did after its first `keep` changes; locks stay.
    pub fn rollback_to(&mut self, session: SessionId, keep: usize) {
        self.undo_changes(session, keep, true);
    }

    fn undo_changes(&mut self, session: SessionId, keep: usize, partial: bool) {
        while self.trx(session).undo.len() > keep {
            match self.trx_mut(session).undo.pop() {
                Some(Undo::Row { table, index, key }) => {
                    self.undo_row(session, table, index, &key, partial);
                }
                Some(Undo::Entry {
                    table,
                    index,
                    key,
                    before: Some(before),
                }) => {
                    self.writes_row_distribution(index);
                    *self.record_mut(index, &key, false) = *before;
                    self.server_mut().history.push((table, index, key));
                }
                Some(Undo::Entry {
                    table, index, key, ..
                }) => self.undo_insert(session, table, index, &key, partial),
                None => unreachable!("the length was checked"),
            }
        }
    }

    fn undo_row(
        &mut self,
        session: SessionId,
        table: TableId,
        index: IndexId,
        key: &Key,
        partial: bool,
    ) {
        if self.world.trace.traces_rows() {
            self.trace_undone(session, table, index, key);
        }
        if self
            .records(index)
            .get(key)
            .is_some_and(|r| r.older.is_empty())
        {
            self.undo_insert(session, table, index, key, partial);
            return;
        }
        let record = self.record_mut(index, key, false);
        let undone = record.newest.deleted;
        record.newest = record.older.remove(0);
        if record.newest.deleted != undone {
            self.writes_row_distribution(index);
        }
        self.server_mut().history.push((table, index, key.clone()));
    }

    fn undo_insert(
        &mut self,
        session: SessionId,
        table: TableId,
        index: IndexId,
        key: &Key,
        partial: bool,
    ) {
        let layout = self.layout(table);
        let Some(index) = layout.indexes.iter().find(|i| i.id == index) else {
            return;
        };
        let level = self.trx(session).level;
        if partial && self.flavor.partial_rollback_leaves_gaps(level) {
            self.hold_explicitly(session, table, index, &Pos::Record(key.clone()));
        }
        let keeps = partial
            && self
                .flavor
                .partial_rollback_leaves_gaps(Isolation::RepeatableRead);
        self.remove_from_index(&layout, index, key, keeps.then_some(session));
    }

    /// Takes a record out of its index; what was locked of it is locked of the gap from now on. `undone` is
    /// the transaction that undoes its insert and keeps its lock at every level.
    fn remove_from_index(
        &mut self,
        layout: &TableLayout,
        index: &IndexLayout,
        key: &Key,
        undone: Option<SessionId>,
    ) {
        let successor = self.records(index.id).successor(key);
        let pos = Pos::Record(key.clone());
        self.merge_gap(layout.table.id, index, &pos, &successor, undone);
        self.remove_record(index.id, key);
    }

    /// Takes records away that nobody can see and nobody waits for, and versions that nobody can
    /// see. The server does this in the background, mostly within milliseconds: here it is done between
    /// steps, as soon as nobody is about to go on (`busy`) and might be on the way to such a record.
    ///
    /// What must stay is looked at again when a reason for that ends: then the step depends on who leaves
    /// something, and who leaves something on such steps.
    pub fn purge(&mut self, busy: impl FnOnce(&Store) -> bool) {
        let frees = std::mem::take(&mut self.frees_garbage);
        if frees {
            self.world.footprint.read(name::GARBAGE);
        }
        let server = self.server();
        if server.history.is_empty() && (!frees || server.garbage.is_empty()) {
            return;
        }
        self.world.footprint.read(name::READY);
        let busy = busy(self);
        let server = self.server_mut();
        let mut record_refs = std::mem::take(&mut server.history);
        if frees {
            record_refs.append(&mut server.garbage);
        }
        record_refs.sort();
        record_refs.dedup();
        if busy {
            // The list must follow from the records, whenever they were written.
            record_refs.retain(|record_ref| self.has_garbage(record_ref));
        } else {
            let oldest = self.sessions().filter_map(|s| self.trx(s).view).min();
            record_refs.retain(|record_ref| !self.purge_record(record_ref, oldest));
        }
        if !record_refs.is_empty() {
            self.world.footprint.write(name::GARBAGE);
            self.server_mut().garbage.append(&mut record_refs);
        }
    }

    /// Whether there is something of a record that a purge may take away some day.
    fn has_garbage(&mut self, (table, index, key): &RecordRef) -> bool {
        let layout = self.schema().layout(*table);
        layout.is_some_and(|layout| layout.indexes.iter().any(|i| i.id == *index))
            && self
                .record(*index, key)
                .is_some_and(|r| r.newest.deleted || !r.older.is_empty())
    }

    /// Whether nothing is left behind of a record, or its writer will see to it.
    fn purge_record(&mut self, (table, index, key): &RecordRef, oldest: Option<u64>) -> bool {
        let Some(layout) = self.schema().layout(*table).cloned() else {
            return true;
        };
        let Some(index) = layout.indexes.iter().find(|i| i.id == *index) else {
            return true;
        };
        match layout.is_clustered(index) {
            true => self.purge_row(&layout, index, key, oldest),
            false => self.purge_entry(&layout, index, key),
        }
    }

    /// Whether nobody waits for a lock on a record.
    fn has_no_waiters(&mut self, index: IndexId, key: &Key) -> bool {
        let locks = self.locks(index, &Pos::Record(key.clone()));
        if locks.iter().any(|l| l.waiting) {
            return false;
        }
        let pos = Pos::Record(key.clone());
        // Who was granted it just now has not gone on yet.
        !self.sessions().any(|s| {
            let wait = self.trx(s).wait.as_ref();
            wait.is_some_and(|w| w.index == index && w.pos == pos)
        })
    }

    fn purge_row(
        &mut self,
        layout: &TableLayout,
        index: &IndexLayout,
        key: &Key,
        oldest: Option<u64>,
    ) -> bool {
        let Some(record) = self.records(index.id).get(key) else {
            return true;
        };
        let old = |v: &Version| match v.writer {
            Writer::Active(_) => false,
            Writer::Committed(number) => oldest.is_none_or(|oldest| number <= oldest),
        };
        // The first version that everybody sees hides all behind it.
        let kept = record.versions().position(old);
        let surplus = kept.is_some_and(|kept| kept < record.older.len());
        let is_purgeable = kept == Some(0) && record.newest.deleted;
        let committed = |v: &Version| matches!(v.writer, Writer::Committed(_));
        // What is not committed does not count: its writer brings the record here again.
        let mut committed_versions = record.versions().filter(|v| committed(v));
        let clean = committed_versions.next().is_none_or(|v| !v.deleted)
            && committed_versions.next().is_none();
        drop(committed_versions);
        let current = kept.is_some() && kept == record.versions().position(committed);
        if let Some(kept) = kept.filter(|_| surplus) {
            self.record_mut(index.id, key, false).older.truncate(kept);
        }
        if is_purgeable && self.has_no_waiters(index.id, key) {
            self.remove_from_index(layout, index, key, None);
            return true;
        }
        clean || (current && !is_purgeable)
    }

    fn purge_entry(&mut self, layout: &TableLayout, index: &IndexLayout, key: &Key) -> bool {
        let Some(record) = self.records(index.id).get(key) else {
            return true;
        };
        if !record.newest.deleted {
            return true;
        }
        if record.holder().is_some() {
            return true;
        }
        let row_key = record.row_key.clone();
        let row = row_key.and_then(|row| self.records(layout.clustered().id).get(&row));
        let needed = row.is_some_and(|row| {
            let mut versions = row.versions().filter(|v| !v.deleted);
            versions.any(|v| layout.key(index, &v.row) == *key)
        });
        if needed || !self.has_no_waiters(index.id, key) {
            return false;
        }
        self.remove_from_index(layout, index, key, None);
        true
    }
}
