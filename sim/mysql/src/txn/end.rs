//! Commit, rollback and rollback to a savepoint, read view lifetime, and the purge of old versions.

use std::num::NonZeroU32;

use rowlock_engine::interrupt;
use rowlock_engine::trace::TraceEvent;
use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::trx::Undo;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::{IndexId, IndexLayout, TableLayout};
use crate::storage::object::{RecordRef, name};
use crate::storage::records::{Version, Writer};
use crate::storage::store::Store;

impl Store {
    /// Registers InnoDB in the session's transaction, which happens on its first read or lock.
    pub fn join(&mut self, session: SessionId, level: Isolation) {
        if !self.trx(session).joined {
            let trx = self.trx_mut(session);
            trx.joined = true;
            trx.level = level;
        }
    }

    /// Returns the ID of the session's transaction, assigning one if necessary.
    pub(crate) fn ensure_trx_id(&mut self, session: SessionId) -> Option<NonZeroU32> {
        if self.trx(session).id.is_none() {
            let counters = self.world.counters_mut();
            counters.trx = counters.trx.wrapping_add(1);
            let id = NonZeroU32::new(counters.trx);
            self.trx_mut(session).id = id;
        }
        self.trx(session).id
    }

    /// Opens the transaction's read view if it has none, and returns it.
    pub fn open_view(&mut self, session: SessionId) -> u64 {
        if let Some(view) = self.trx(session).view {
            return view;
        }
        let view = self.world.counters().commit;
        self.trx_mut(session).view = Some(view);
        self.views_changed();
        view
    }

    /// Called at the end of a step. If the read view outlives the step, the step depends on the
    /// commits of all other sessions, because their order decides which changes it sees.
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

    /// Commits the transaction: makes its changes visible and releases its locks.
    pub fn commit(&mut self, session: SessionId) {
        self.trace_locks();
        let undo = std::mem::take(&mut self.trx_mut(session).undo);
        if undo.is_empty() {
            self.world.trace.push(session, TraceEvent::Committed(None));
        } else {
            self.log_commit(session, &undo);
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

    /// Marks the newest version of a record that the transaction wrote as committed. Its
    /// intermediate versions are dropped, since no reader of committed data saw them.
    fn mark_committed(&mut self, session: SessionId, change: &Undo, number: u64) {
        let (_, index, key) = change.record_ref();
        if self.records(index).get(key).and_then(|r| r.holder()) != Some(session) {
            return;
        }
        let record = self.record_mut(index, key, true);
        record.newest.writer = Writer::Committed(number);
        record.older.retain(|v| v.writer != Writer::Active(session));
    }

    /// Rolls back the transaction and releases all its locks.
    pub fn rollback(&mut self, session: SessionId) {
        self.world.trace.push(session, TraceEvent::RolledBack);
        self.rollback_engine(session);
    }

    /// Rolls back only the InnoDB transaction. The session's transaction may continue.
    pub fn rollback_engine(&mut self, session: SessionId) {
        self.undo_changes(session, 0, false);
        self.finish_transaction(session);
    }

    fn finish_transaction(&mut self, session: SessionId) {
        self.release_locks(session);
        self.close_view(session);
        let trx = self.trx_mut(session);
        trx.joined = false;
        trx.id = None;
        trx.handles_duplicates = false;
        trx.has_checked_duplicate = false;
    }

    /// Undoes all but the first `keep` changes of the transaction. Locks are retained.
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
                    self.record_row_distribution_write(index);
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
            self.record_row_distribution_write(index);
        }
        self.log_undo(table, index, key);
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
        // An interrupted statement needs no locks.
        if partial && self.flavor.partial_rollback_leaves_gaps(level) && interrupt::may_continue(0)
        {
            self.hold_explicitly(session, table, index, &Pos::Record(key.clone()));
        }
        self.remove_from_index(&layout, index, key);
    }

    /// Removes a record from its index, turning the locks on it into gap locks on its successor.
    pub(super) fn remove_from_index(
        &mut self,
        layout: &TableLayout,
        index: &IndexLayout,
        key: &Key,
    ) {
        let successor = self.records(index.id).successor(key);
        let pos = Pos::Record(key.clone());
        self.merge_gap(layout.table.id, index, &pos, &successor);
        self.remove_record(index.id, key);
    }

    /// Removes the delete-marked records and versions that no transaction can see, and wakes the
    /// transactions that wait for those records. A real server purges in the background. The
    /// simulator purges between steps, once no session is about to resume (`busy`) and might reach
    /// such a record. See also `purge_timing.rs`.
    ///
    /// Records that must be kept are revisited when a reason to keep them ends. A step that does so
    /// is dependent on the steps that leave garbage, and vice versa.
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
            // The list must be a function of the records alone, regardless of when they were
            // written.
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

    /// Returns whether a record has a delete mark or old versions that a later purge may remove.
    fn has_garbage(&mut self, (table, index, key): &RecordRef) -> bool {
        let layout = self.schema().layout(*table);
        layout.is_some_and(|layout| layout.indexes.iter().any(|i| i.id == *index))
            && self
                .record(*index, key)
                .is_some_and(|r| r.newest.deleted || !r.older.is_empty())
    }

    /// Purges one record. Returns `true` if no garbage remains, or if its writer will queue it
    /// again.
    fn purge_record(&mut self, (table, index, key): &RecordRef, oldest: Option<u64>) -> bool {
        let Some(layout) = self.schema().layout(*table).cloned() else {
            return true;
        };
        let Some(index) = layout.indexes.iter().find(|i| i.id == *index) else {
            return true;
        };
        if layout.is_clustered(index) {
            self.purge_row(&layout, index, key, oldest)
        } else {
            self.purge_entry(&layout, index, key)
        }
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
        // The newest version that is visible to all read views hides all older ones.
        let position = record.versions().position(old);
        let surplus = position.is_some_and(|position| position < record.older.len());
        let is_purgeable = position == Some(0) && record.newest.deleted;
        let committed = |v: &Version| matches!(v.writer, Writer::Committed(_));
        // Ignore uncommitted versions: their writer will queue the record again.
        let mut committed_versions = record.versions().filter(|v| committed(v));
        let clean = committed_versions.next().is_none_or(|v| !v.deleted)
            && committed_versions.next().is_none();
        drop(committed_versions);
        let current = position.is_some() && position == record.versions().position(committed);
        if let Some(position) = position.filter(|_| surplus) {
            self.record_mut(index.id, key, false)
                .older
                .truncate(position);
        }
        if is_purgeable && self.purge_timing.removes_record() {
            self.remove_from_index(layout, index, key);
        }
        is_purgeable || clean || current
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
        let is_obsolete = self.is_obsolete(layout, index, key);
        if is_obsolete && self.purge_timing.removes_record() {
            self.remove_from_index(layout, index, key);
        }
        is_obsolete
    }
}
