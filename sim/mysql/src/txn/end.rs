//! The end of transactions: commit, rollback, savepoints, and the purge behind them.

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;

use super::trx::Undo;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::{IndexId, IndexShape, Shape};
use crate::storage::object::{Place, name};
use crate::storage::records::{Version, Writer};
use crate::storage::store::Store;
use rowlock_engine::trace::Trace;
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
            self.world.trace.push(session, Trace::Committed(None));
        } else {
            self.world.footprint.write(name::commits(session));
            let counters = self.world.counters_mut();
            counters.commit += 1;
            counters.committed += 1;
            let number = counters.commit;
            self.world
                .trace
                .push(session, Trace::Committed(Some(number)));
            for change in &undo {
                self.stamp(session, change, number);
            }
            let places = undo.iter().map(|change| {
                let (table, index, key) = change.place();
                (table, index, key.clone())
            });
            let places: Vec<_> = places.collect();
            self.server_mut().history.extend(places);
        }
        self.finish(session);
    }

    /// A record that the transaction wrote has a committed newest version from now on. Versions in
    /// between were seen by nobody who looks at committed ones.
    fn stamp(&mut self, session: SessionId, change: &Undo, number: u64) {
        let (_, index, key) = change.place();
        if self.records(index).get(key).and_then(|r| r.holder()) != Some(session) {
            return;
        }
        let record = self.record_mut(index, key, true);
        record.newest.writer = Writer::Committed(number);
        record.older.retain(|v| v.writer != Writer::Active(session));
    }

    /// Undoes everything and gives all locks back.
    pub fn rollback(&mut self, session: SessionId) {
        self.world.trace.push(session, Trace::RolledBack);
        self.leave(session);
    }

    /// The same within InnoDB alone: the transaction of the session may go on.
    pub fn leave(&mut self, session: SessionId) {
        self.undo_changes(session, 0, false);
        self.finish(session);
    }

    fn finish(&mut self, session: SessionId) {
        self.release_locks(session);
        self.close_view(session);
        let trx = self.trx_mut(session);
        trx.joined = false;
        trx.duplicates = false;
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
                    self.population_changes(index);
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
        if self.world.trace.wants_rows() {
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
            self.population_changes(index);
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
        let shape = self.shape(table);
        let Some(index) = shape.indexes.iter().find(|i| i.id == index) else {
            return;
        };
        let level = self.trx(session).level;
        if partial && self.flavour.partial_rollback_leaves_gaps(level) {
            self.hold_explicitly(session, table, index, &Pos::Record(key.clone()));
        }
        let keeps = partial
            && self
                .flavour
                .partial_rollback_leaves_gaps(Isolation::RepeatableRead);
        self.take_out(&shape, index, key, keeps.then_some(session));
    }

    /// Takes a record out of its index; what was locked of it is locked of the gap from now on. `undone` is
    /// the transaction that undoes its insert and keeps its lock at every level.
    fn take_out(
        &mut self,
        shape: &Shape,
        index: &IndexShape,
        key: &Key,
        undone: Option<SessionId>,
    ) {
        let successor = self.records(index.id).successor(key);
        let pos = Pos::Record(key.clone());
        self.merge_gap(shape.table.id, index, &pos, &successor, undone);
        self.take_record(index.id, key);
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
        let mut places = std::mem::take(&mut server.history);
        if frees {
            places.append(&mut server.garbage);
        }
        places.sort();
        places.dedup();
        if busy {
            // The list must follow from the records, whenever they were written.
            places.retain(|place| self.has_leftovers(place));
        } else {
            let oldest = self.sessions().filter_map(|s| self.trx(s).view).min();
            places.retain(|place| !self.purge_place(place, oldest));
        }
        if !places.is_empty() {
            self.world.footprint.write(name::GARBAGE);
            self.server_mut().garbage.append(&mut places);
        }
    }

    /// Whether there is something of a record that a purge may take away some day.
    fn has_leftovers(&mut self, (table, index, key): &Place) -> bool {
        let shape = self.schema().shape(*table);
        shape.is_some_and(|shape| shape.indexes.iter().any(|i| i.id == *index))
            && self
                .record(*index, key)
                .is_some_and(|r| r.newest.deleted || !r.older.is_empty())
    }

    /// Whether nothing is left behind of a record, or its writer will see to it.
    fn purge_place(&mut self, (table, index, key): &Place, oldest: Option<u64>) -> bool {
        let Some(shape) = self.schema().shape(*table).cloned() else {
            return true;
        };
        let Some(index) = shape.indexes.iter().find(|i| i.id == *index) else {
            return true;
        };
        match shape.is_clustered(index) {
            true => self.purge_row(&shape, index, key, oldest),
            false => self.purge_entry(&shape, index, key),
        }
    }

    /// Whether nobody waits for a lock on a record.
    fn is_quiet(&mut self, index: IndexId, key: &Key) -> bool {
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
        shape: &Shape,
        index: &IndexShape,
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
        let ghost = kept == Some(0) && record.newest.deleted;
        let committed = |v: &Version| matches!(v.writer, Writer::Committed(_));
        // What is not committed does not count: its writer brings the record here again.
        let mut settled = record.versions().filter(|v| committed(v));
        let clean = settled.next().is_none_or(|v| !v.deleted) && settled.next().is_none();
        drop(settled);
        let current = kept.is_some() && kept == record.versions().position(committed);
        if let Some(kept) = kept.filter(|_| surplus) {
            self.record_mut(index.id, key, false).older.truncate(kept);
        }
        if ghost && self.is_quiet(index.id, key) {
            self.take_out(shape, index, key, None);
            return true;
        }
        clean || (current && !ghost)
    }

    fn purge_entry(&mut self, shape: &Shape, index: &IndexShape, key: &Key) -> bool {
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
        let row = row_key.and_then(|row| self.records(shape.clustered().id).get(&row));
        let needed = row.is_some_and(|row| {
            let mut versions = row.versions().filter(|v| !v.deleted);
            versions.any(|v| shape.key(index, &v.row) == *key)
        });
        if needed || !self.is_quiet(index.id, key) {
            return false;
        }
        self.take_out(shape, index, key, None);
        true
    }
}
