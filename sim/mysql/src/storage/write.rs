//! Physical row writes. Inserts, updates and deletes modify the clustered index first, then each
//! secondary index.
//!
//! A written row needs no explicit lock: its uncommitted newest version acts as an implicit one
//! (see [`super::records::Writer`]). Each step of a write may wait. Completed steps stay in effect,
//! and the step that waited is retried.

use std::ops::Bound;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::preemption::{PointKind, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::key::{Key, KeyField, Pos};
use super::layout::{IndexLayout, TableLayout};
use super::online_build::WriteStage;
use super::records::{Record, Version, Writer};
use super::store::Store;
use crate::lock::{LockError, LockKind, LockWaitPolicy, Mode, TableMode};
use crate::txn::trx::Undo;

/// The reason why a row was not written.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteError {
    /// A lock request was not granted.
    Lock(LockError),
    /// A unique index already has an equal key. Holds the position of the index in the layout and
    /// the key of the conflicting row.
    Duplicate(usize, Key),
    /// Under snapshot isolation, a conflicting record is newer than the read view.
    RecordChanged,
    /// A foreign key constraint failed.
    ForeignKey(ForeignKeyError),
    /// A cascade was too deep, or was interrupted.
    Limit(Box<DbError>),
    /// The write was preempted between two of its steps.
    Paused(PreemptionPoint),
}

impl WriteError {
    /// Returns whether the write will continue from its [`WriteProgress`].
    pub(crate) fn is_suspension(&self) -> bool {
        matches!(
            self,
            WriteError::Lock(LockError::Wait) | WriteError::Paused(_)
        )
    }
}

/// A foreign key violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKeyError {
    /// `true` for a child row without a parent, `false` for a parent row that has children.
    pub is_child: bool,
    /// The constraint description that the server appends to the error message.
    pub constraint: String,
}

impl From<LockError> for WriteError {
    fn from(lock_error: LockError) -> WriteError {
        WriteError::Lock(lock_error)
    }
}

/// The progress of a row write, kept across waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WriteProgress {
    /// The length of the undo log at the start of the write.
    pub undo_start: Option<usize>,
    /// The number of completed steps.
    pub steps_done: usize,
    /// The latest step whose preemption point the write has passed.
    pub passed_point: Option<usize>,
    /// Whether the row itself has been modified.
    pub written: bool,
    /// The cascaded write that is in progress within the current step.
    pub child: Option<Box<CascadedWrite>>,
    /// The number of cascades that led to this write. If there is one, the parent check is skipped.
    pub cascade_depth: u8,
    /// The duplicate that `REPLACE` or `ON DUPLICATE KEY UPDATE` is handling: the position of the
    /// index in the layout and the key of the conflicting row.
    pub duplicate: Option<(usize, Key)>,
}

/// A write to a child row, cascaded from its parent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CascadedWrite {
    /// The child table.
    pub table: TableId,
    /// The old row.
    pub old: Row,
    /// The new row, or `None` for a delete.
    pub new: Option<Row>,
    /// The progress of the write.
    pub progress: WriteProgress,
}

impl Store {
    /// Returns whether snapshot isolation forbids locking or modifying a record because it is newer
    /// than the read view.
    pub fn is_changed_since_view(&self, session: SessionId, record: &Record) -> bool {
        let trx = self.trx(session);
        let checks = self.session_flavor(session).checks_snapshot();
        let Some(view) = trx.view.filter(|_| checks) else {
            return false;
        };
        !record.newest.writer.is_visible(session, view)
    }

    fn begin_write(&mut self, session: SessionId, progress: &mut WriteProgress) {
        if progress.undo_start.is_none() {
            progress.undo_start = Some(self.trx(session).undo.len());
        }
    }

    /// Rolls back a failed write. A write that is only waiting keeps its changes.
    fn finish_write(
        &mut self,
        session: SessionId,
        progress: &WriteProgress,
        result: Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let fails = matches!(
            result,
            Err(WriteError::Duplicate(..)
                | WriteError::RecordChanged
                | WriteError::ForeignKey(_)
                | WriteError::Limit(_))
        );
        if let Some(base) = progress.undo_start.filter(|_| fails) {
            self.rollback_to(session, base);
        }
        result
    }

    /// Inserts a row. `duplicate_lock_mode` is the lock mode for duplicate key checks.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn insert_row(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        row: &Row,
        duplicate_lock_mode: Mode,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        self.begin_write(session, progress);
        let mut result = Ok(());
        if progress.steps_done == 0 {
            result = self.check_parents_first(session, layout, None, row);
        }
        if result.is_ok() {
            self.lock_table(session, layout.table.id, TableMode::IntentionExclusive);
        }
        while progress.steps_done < layout.indexes.len() && result.is_ok() {
            let index_no = progress.steps_done;
            self.pause_before_entry(layout, index_no, row, progress)?;
            result = self.check_parents_for_index(session, layout, index_no, row);
            if result.is_ok() {
                result = self.insert_step(session, layout, index_no, row, duplicate_lock_mode);
            }
            if result.is_ok() {
                progress.steps_done += 1;
            }
        }
        if result.is_ok() {
            self.log_write(layout, row, WriteStage::Complete);
        }
        self.finish_write(session, progress, result)
    }

    /// Pauses a write once before the duplicate check of a unique secondary index, if that index has a
    /// record with the key of `row`. Other sessions can then wait for the part of the row that is already
    /// written, even if the check is going to fail and remove it. If the key is free, a session that takes
    /// it during the pause could as well have taken it before the write.
    fn pause_before_entry(
        &mut self,
        layout: &TableLayout,
        index_no: usize,
        row: &Row,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[index_no];
        let step = Some(progress.steps_done);
        if index_no == 0
            || !index.unique
            || std::mem::replace(&mut progress.passed_point, step) == step
            || !self.preemptor.is_armed()
        {
            return Ok(());
        }
        let key = layout.key(index, row);
        let fields = index.declared_fields(&key);
        if fields.iter().any(KeyField::is_null) || self.first_equal(index, fields).is_none() {
            return Ok(());
        }
        let name = format!("{}.{}", layout.table.name, index.name);
        let point = self.preemptor.reach(PointKind::IndexEntry, &name);
        point.map_or(Ok(()), |point| Err(WriteError::Paused(point)))
    }

    /// Returns the position of the first record of an index that starts with `fields`, even if it is
    /// delete-marked.
    fn first_equal(&mut self, index: &IndexLayout, fields: &[KeyField]) -> Option<Pos> {
        let prefix = Key(fields.into());
        let pos = match self.records(index.id).first(Bound::Included(&prefix)) {
            Some((found, _)) => Pos::Record(found.clone()),
            None => Pos::Supremum,
        };
        self.record_newest_read(index.id, &pos);
        matches!(&pos, Pos::Record(found) if found.starts_with(fields)).then_some(pos)
    }

    fn insert_step(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index_no: usize,
        row: &Row,
        duplicate_lock_mode: Mode,
    ) -> Result<(), WriteError> {
        if index_no == 0 {
            self.insert_clustered(session, layout, row, duplicate_lock_mode)?;
            self.log_write(layout, row, WriteStage::Clustered);
            Ok(())
        } else {
            self.insert_entry(session, layout, index_no, row, duplicate_lock_mode)
        }
    }

    fn insert_clustered(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        row: &Row,
        duplicate_lock_mode: Mode,
    ) -> Result<(), WriteError> {
        let index = layout.clustered();
        let key = layout.key(index, row);
        let record_pos = Pos::Record(key.clone());
        let version = Version {
            row: row.clone(),
            deleted: false,
            writer: Writer::Active(session),
            trx_id: self.ensure_trx_id(session),
        };
        self.record_newest_read(index.id, &record_pos);
        if self.record(index.id, &key).is_some() {
            self.begin_duplicate_check(session);
            self.lock_record(
                session,
                layout,
                index,
                &record_pos,
                duplicate_lock_mode,
                LockKind::Record,
                LockWaitPolicy::Wait,
            )?;
            // The lock was granted without waiting, so the record still exists.
            if let Some(record) = self.records(index.id).get(&key) {
                if self.is_changed_since_view(session, record) {
                    return Err(WriteError::RecordChanged);
                }
                if !record.newest.deleted {
                    return Err(WriteError::Duplicate(0, key));
                }
            }
            self.lock_for_change(session, layout, index, &record_pos)?;
            self.push_version(session, layout, &key, version);
            return Ok(());
        }
        let successor = self.records(index.id).successor(&key);
        self.record_newest_read(index.id, &successor);
        self.lock_gap_for_insert(session, layout, index, &successor)?;
        self.world.trace.push(
            session,
            TraceEvent::Write {
                table: layout.table.id.0,
                old: None,
                new: Some(row.clone()),
            },
        );
        let record = Record {
            newest: version,
            older: Vec::new(),
            row_key: None,
        };
        self.put_record(index.id, key.clone(), record);
        self.split_gap(layout.table.id, index, &record_pos, &successor);
        self.trx_mut(session).undo.push(Undo::Row {
            table: layout.table.id,
            index: index.id,
            key,
        });
        Ok(())
    }

    fn push_version(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        key: &Key,
        version: Version,
    ) {
        let index = layout.clustered().id;
        let new = (!version.deleted).then(|| version.row.clone());
        let record = self.record_mut(index, key, false);
        let old = std::mem::replace(&mut record.newest, version);
        let changes_row_count = new.is_some() == old.deleted;
        let before = (!old.deleted).then(|| old.row.clone());
        record.older.insert(0, old);
        if changes_row_count {
            self.record_row_distribution_write(index);
        }
        self.world.trace.push(
            session,
            TraceEvent::Write {
                table: layout.table.id.0,
                old: before,
                new,
            },
        );
        self.trx_mut(session).undo.push(Undo::Row {
            table: layout.table.id,
            index,
            key: key.clone(),
        });
    }

    fn insert_entry(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index_no: usize,
        row: &Row,
        duplicate_lock_mode: Mode,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[index_no];
        let key = layout.key(index, row);
        let has_null = index.declared_fields(&key).iter().any(KeyField::is_null);
        if index.unique && !has_null {
            self.check_unique(session, layout, index_no, &key, duplicate_lock_mode)?;
        }
        let record_pos = Pos::Record(key.clone());
        let record = Record {
            newest: Version {
                row: layout.index_values(index, row).into(),
                deleted: false,
                writer: Writer::Active(session),
                trx_id: None,
            },
            older: Vec::new(),
            row_key: Some(layout.key(layout.clustered(), row)),
        };
        let before = self.record(index.id, &key).cloned();
        match before {
            Some(before) => {
                self.lock_for_change(session, layout, index, &record_pos)?;
                self.record_row_distribution_write(index.id);
                *self.record_mut(index.id, &key, false) = record;
                self.log_entry(session, layout, index, key, Some(before));
            }
            None => {
                let successor = self.records(index.id).successor(&key);
                self.record_newest_read(index.id, &successor);
                self.lock_gap_for_insert(session, layout, index, &successor)?;
                self.put_record(index.id, key.clone(), record);
                self.split_gap(layout.table.id, index, &record_pos, &successor);
                self.log_entry(session, layout, index, key, None);
            }
        }
        Ok(())
    }

    fn log_entry(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        key: Key,
        before: Option<Record>,
    ) {
        self.trx_mut(session).undo.push(Undo::Entry {
            table: layout.table.id,
            index: index.id,
            key,
            before: before.map(Box::new),
        });
    }

    /// Checks a unique secondary index for duplicates. If it has equal records, delete-marked or
    /// not, locks each of them and the following record with next-key locks, at every isolation
    /// level.
    fn check_unique(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index_no: usize,
        key: &Key,
        duplicate_lock_mode: Mode,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[index_no];
        let unique_fields = index.declared_fields(key).to_vec();
        let Some(mut pos) = self.first_equal(index, &unique_fields) else {
            return Ok(());
        };
        let equal =
            |pos: &Pos| matches!(pos, Pos::Record(found) if found.starts_with(&unique_fields));
        self.begin_duplicate_check(session);
        loop {
            // On the record after the equal ones, a plain INSERT on MySQL locks only the gap.
            let kind = if !equal(&pos)
                && duplicate_lock_mode == Mode::S
                && self.flavor.duplicate_check_locks_gap_only()
            {
                LockKind::Gap
            } else {
                LockKind::NextKey
            };
            self.lock_record(
                session,
                layout,
                index,
                &pos,
                duplicate_lock_mode,
                kind,
                LockWaitPolicy::Wait,
            )?;
            let Pos::Record(found) = &pos else {
                return Ok(());
            };
            if !equal(&pos) {
                return Ok(());
            }
            let record = self.records(index.id).get(found);
            if let Some(record) = record
                && !record.newest.deleted
            {
                let row = record.row_key.clone();
                return Err(WriteError::Duplicate(
                    index_no,
                    row.unwrap_or_else(|| found.clone()),
                ));
            }
            pos = self.records(index.id).successor(found);
            self.record_newest_read(index.id, &pos);
        }
    }

    /// Updates a row from `old` to `new`.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn update_row(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        old: &Row,
        new: &Row,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        self.begin_write(session, progress);
        let mut result = Ok(());
        if progress.steps_done == 0 && progress.cascade_depth == 0 {
            result = self.check_parents_first(session, layout, Some(old), new);
        }
        // Each index takes two steps, one for the old record and one for the new. Child rows are
        // handled first, or between the two steps of the index that they reference.
        let steps = 2 * layout.indexes.len() + 1;
        let child_check_step = if self.flavor.checks_foreign_keys_first() {
            0
        } else {
            2 * self.referenced_index(layout) + 1
        };
        while progress.steps_done < steps && result.is_ok() {
            let step = progress.steps_done - usize::from(progress.steps_done > child_check_step);
            result = if progress.steps_done == child_check_step {
                self.check_children(session, layout, old, Some(new), None, progress)
            } else if step.is_multiple_of(2) {
                self.update_old_record(session, layout, step / 2, old, new)
            } else {
                let index = &layout.indexes[step / 2];
                if layout.key(index, old) != layout.key(index, new) {
                    self.pause_before_entry(layout, step / 2, new, progress)?;
                }
                // A cascaded update skips the parent check, because the new parent is still being
                // written.
                let checks = progress.cascade_depth == 0;
                self.insert_new_record(session, layout, step / 2, (old, new), checks)
            };
            if result.is_ok() {
                progress.written |= progress.steps_done != child_check_step;
                progress.steps_done += 1;
            }
        }
        if result.is_ok() {
            self.log_write(layout, new, WriteStage::Complete);
        }
        self.finish_write(session, progress, result)
    }

    fn update_old_record(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index_no: usize,
        old: &Row,
        new: &Row,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[index_no];
        let key = layout.key(index, old);
        let key_changes = key != layout.key(index, new);
        if index_no > 0 {
            if key_changes {
                self.delete_mark_entry(session, layout, index, &key)?;
            }
            return Ok(());
        }
        self.lock_for_change(session, layout, index, &Pos::Record(key.clone()))?;
        let version = Version {
            row: if key_changes {
                old.clone()
            } else {
                new.clone()
            },
            deleted: key_changes,
            writer: Writer::Active(session),
            trx_id: self.ensure_trx_id(session),
        };
        self.push_version(session, layout, &key, version);
        if !key_changes {
            self.log_write(layout, new, WriteStage::Clustered);
        }
        Ok(())
    }

    fn insert_new_record(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index_no: usize,
        (old, new): (&Row, &Row),
        checks_parents: bool,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[index_no];
        let key = layout.key(index, new);
        if key != layout.key(index, old) {
            if checks_parents {
                self.check_parents_for_index(session, layout, index_no, new)?;
            }
            // `REPLACE` and `ON DUPLICATE KEY UPDATE` check for duplicates with exclusive locks.
            let duplicates = self.trx(session).handles_duplicates;
            let duplicate_lock_mode = if duplicates { Mode::X } else { Mode::S };
            return self.insert_step(session, layout, index_no, new, duplicate_lock_mode);
        }
        // Keys that compare equal may still store different values, such as `a` and `A`.
        if index_no > 0 && layout.index_values(index, old) != layout.index_values(index, new) {
            self.lock_for_change(session, layout, index, &Pos::Record(key.clone()))?;
            let record = self.record_mut(index.id, &key, false);
            let before = record.clone();
            record.newest.row = layout.index_values(index, new).into();
            record.newest.writer = Writer::Active(session);
            self.log_entry(session, layout, index, key, Some(before));
        }
        Ok(())
    }

    fn delete_mark_entry(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        index: &IndexLayout,
        key: &Key,
    ) -> Result<(), WriteError> {
        self.lock_for_change(session, layout, index, &Pos::Record(key.clone()))?;
        self.record_row_distribution_write(index.id);
        let record = self.record_mut(index.id, key, false);
        let before = record.clone();
        record.newest.deleted = true;
        record.newest.writer = Writer::Active(session);
        self.log_entry(session, layout, index, key.clone(), Some(before));
        Ok(())
    }

    /// Deletes a row by delete-marking its records, which remain until they are purged.
    /// `replacement` is the new row if the delete is part of a `REPLACE`.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn delete_row(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        old: &Row,
        replacement: Option<&Row>,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        self.begin_write(session, progress);
        let mut result = Ok(());
        let steps = layout.indexes.len() + 1;
        while progress.steps_done < steps && result.is_ok() {
            // Child rows are handled before the row, or between the row and its secondary index
            // records.
            let first = self.flavor.checks_foreign_keys_first();
            let child_check_step = usize::from(!first);
            result = match progress.steps_done {
                step if step == child_check_step => {
                    self.check_children(session, layout, old, None, replacement, progress)
                }
                0 | 1 => self.delete_mark_row(session, layout, old),
                step => {
                    let index = &layout.indexes[step - 1];
                    let key = layout.key(index, old);
                    self.delete_mark_entry(session, layout, index, &key)
                }
            };
            if result.is_ok() {
                progress.steps_done += 1;
            }
        }
        self.finish_write(session, progress, result)
    }

    fn delete_mark_row(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        old: &Row,
    ) -> Result<(), WriteError> {
        let index = layout.clustered();
        let key = layout.key(index, old);
        self.lock_for_change(session, layout, index, &Pos::Record(key.clone()))?;
        let version = Version {
            row: old.clone(),
            deleted: true,
            writer: Writer::Active(session),
            trx_id: self.ensure_trx_id(session),
        };
        self.push_version(session, layout, &key, version);
        Ok(())
    }

    /// Returns the newest version of a row, unless it is delete-marked.
    pub fn newest_row(&mut self, layout: &TableLayout, key: &Key) -> Option<Row> {
        let record = self.record(layout.clustered().id, key)?;
        (!record.newest.deleted).then(|| record.newest.row.clone())
    }

    /// Formats a key for a duplicate key error: its declared fields, joined by `-`.
    pub fn key_text(&self, layout: &TableLayout, index_no: usize, row: &[Value]) -> String {
        let index = &layout.indexes[index_no];
        let key_values = layout.index_values(index, row);
        let fields = key_values[..index.declared_columns].iter();
        let fields: Vec<String> = fields.map(crate::errors::display_value).collect();
        fields.join("-")
    }
}
