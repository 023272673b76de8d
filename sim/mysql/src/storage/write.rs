//! Inserting, changing and deleting rows: the clustered index first, then each secondary one.
//!
//! A row that is written needs no lock of its own: that its newest version is not committed is the lock
//! (see [`super::records::Writer`]). Each step may wait; what was done before it stays done, and the
//! step is tried again.

use std::ops::Bound;

use rowlock_model::schedule::SessionId;
use rowlock_model::{Row, Value};

use super::key::{Key, KeyField, Pos};
use super::layout::{IndexLayout, TableLayout};
use super::records::{Record, Version, Writer};
use super::store::Store;
use crate::lock::{LockError, LockKind, LockWaitPolicy, Mode, TableMode};
use crate::txn::trx::Undo;
use rowlock_engine::trace::TraceEvent;
use rowlock_sql_mysql_sqlite::catalog::TableId;

/// Why a row was not written.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteError {
    /// Somebody has something locked.
    Lock(LockError),
    /// A unique index has an equal row: the index's position in the shape, and the key of that row.
    Duplicate(usize, Key),
    /// Snapshot isolation: a record in the way is newer than the read view.
    RecordChanged,
    /// A foreign key refuses: its message and whether this row is the child.
    ForeignKey(ForeignKeyError),
}

/// A foreign key refuses a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKeyError {
    /// The row is a child without a parent; otherwise a parent with children.
    pub is_child: bool,
    /// The constraint, as the server shows it behind its message.
    pub constraint: String,
}

impl From<LockError> for WriteError {
    fn from(lock_error: LockError) -> WriteError {
        WriteError::Lock(lock_error)
    }
}

/// How far writing a row has got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct WriteProgress {
    /// The transaction's changes when it began.
    pub undo_start: Option<usize>,
    /// How many steps are done.
    pub steps_done: usize,
    /// The row itself is changed already.
    pub written: bool,
    /// A row of another table that is being changed inside the present step.
    pub child: Option<Box<CascadedWrite>>,
    /// It follows a change of its parent, which is not looked for.
    pub cascaded: bool,
    /// `REPLACE` is deleting the row that is in the way in this index.
    pub replacing: Option<usize>,
}

/// A child row that is changed because its parent is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CascadedWrite {
    /// Its table.
    pub table: TableId,
    /// What it was.
    pub old: Row,
    /// What it will be; `None` if it is deleted.
    pub new: Option<Row>,
    /// How far that has got.
    pub progress: WriteProgress,
}

impl Store {
    /// Whether snapshot isolation forbids to touch a record.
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

    /// What a failed write did is undone; a wait keeps it.
    fn finish_write(
        &mut self,
        session: SessionId,
        progress: &WriteProgress,
        result: Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let fails = matches!(
            result,
            Err(WriteError::Duplicate(..) | WriteError::RecordChanged | WriteError::ForeignKey(_))
        );
        if let Some(base) = progress.undo_start.filter(|_| fails) {
            self.rollback_to(session, base);
        }
        result
    }

    /// Inserts a row. `check` is the lock that duplicates are checked with.
    ///
    /// # Errors
    /// See [`Obstacle`].
    pub fn insert_row(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        row: &Row,
        check: Mode,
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
            let at = progress.steps_done;
            result = self.check_parents_for_index(session, layout, at, row);
            if result.is_ok() {
                result = self.insert_step(session, layout, at, row, check);
            }
            if result.is_ok() {
                progress.steps_done += 1;
            }
        }
        self.finish_write(session, progress, result)
    }

    fn insert_step(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        at: usize,
        row: &Row,
        check: Mode,
    ) -> Result<(), WriteError> {
        if at == 0 {
            self.insert_clustered(session, layout, row, check)
        } else {
            self.insert_entry(session, layout, at, row, check)
        }
    }

    fn insert_clustered(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        row: &Row,
        check: Mode,
    ) -> Result<(), WriteError> {
        let index = layout.clustered();
        let key = layout.key(index, row);
        let here = Pos::Record(key.clone());
        let version = Version {
            row: row.clone(),
            deleted: false,
            writer: Writer::Active(session),
        };
        self.reads_newest(index.id, &here);
        if self.record(index.id, &key).is_some() {
            self.lock_record(
                session,
                layout,
                index,
                &here,
                check,
                LockKind::Record,
                LockWaitPolicy::Wait,
            )?;
            // Nothing waited, so it is still there.
            if let Some(record) = self.records(index.id).get(&key) {
                if self.is_changed_since_view(session, record) {
                    return Err(WriteError::RecordChanged);
                }
                if !record.newest.deleted {
                    return Err(WriteError::Duplicate(0, key));
                }
            }
            self.lock_for_change(session, layout, index, &here)?;
            self.push_version(session, layout, &key, version);
            return Ok(());
        }
        let successor = self.records(index.id).successor(&key);
        self.reads_newest(index.id, &successor);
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
        self.split_gap(layout.table.id, index, &here, &successor);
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
            self.writes_row_distribution(index);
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
        at: usize,
        row: &Row,
        check: Mode,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[at];
        let key = layout.key(index, row);
        let null = index.declared_fields(&key).iter().any(KeyField::is_null);
        if index.unique && !null {
            self.check_unique(session, layout, at, &key, check)?;
        }
        let here = Pos::Record(key.clone());
        let record = Record {
            newest: Version {
                row: layout.index_values(index, row).into(),
                deleted: false,
                writer: Writer::Active(session),
            },
            older: Vec::new(),
            row_key: Some(layout.key(layout.clustered(), row)),
        };
        let before = self.record(index.id, &key).cloned();
        match before {
            Some(before) => {
                self.lock_for_change(session, layout, index, &here)?;
                self.writes_row_distribution(index.id);
                *self.record_mut(index.id, &key, false) = record;
                self.log_entry(session, layout, index, key, Some(before));
            }
            None => {
                let successor = self.records(index.id).successor(&key);
                self.reads_newest(index.id, &successor);
                self.lock_gap_for_insert(session, layout, index, &successor)?;
                self.put_record(index.id, key.clone(), record);
                self.split_gap(layout.table.id, index, &here, &successor);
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

    /// Looks for an equal record in a unique secondary index. If there are any, marked as deleted or not,
    /// they are locked one after the other, and so is the record behind them, each with its gap, at
    /// every level.
    fn check_unique(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        at: usize,
        key: &Key,
        check: Mode,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[at];
        let unique_fields = index.declared_fields(key).to_vec();
        let prefix = Key(unique_fields.clone().into());
        let mut pos = match self.records(index.id).first(Bound::Included(&prefix)) {
            Some((found, _)) => Pos::Record(found.clone()),
            None => Pos::Supremum,
        };
        self.reads_newest(index.id, &pos);
        let equal =
            |pos: &Pos| matches!(pos, Pos::Record(found) if found.starts_with(&unique_fields));
        if !equal(&pos) {
            return Ok(());
        }
        loop {
            // What is behind the equal records: a plain INSERT on MySQL locks the gap only.
            let kind =
                if !equal(&pos) && check == Mode::S && self.flavor.duplicate_check_locks_gap_only()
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
                check,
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
                    at,
                    row.unwrap_or_else(|| found.clone()),
                ));
            }
            pos = self.records(index.id).successor(found);
            self.reads_newest(index.id, &pos);
        }
    }

    /// Gives the row with this key new values.
    ///
    /// # Errors
    /// See [`Obstacle`].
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
        if progress.steps_done == 0 && !progress.cascaded {
            result = self.check_parents_first(session, layout, Some(old), new);
        }
        // Two steps an index: the old record, the new one. The children come first, or between the two of the
        // index that they refer to.
        let steps = 2 * layout.indexes.len() + 1;
        let children = match self.flavor.checks_foreign_keys_first() {
            true => 0,
            false => 2 * self.referenced_index(layout) + 1,
        };
        while progress.steps_done < steps && result.is_ok() {
            let at = progress.steps_done - usize::from(progress.steps_done > children);
            result = if progress.steps_done == children {
                self.check_children(session, layout, old, Some(new), None, progress)
            } else if at.is_multiple_of(2) {
                self.update_old_record(session, layout, at / 2, old, new)
            } else {
                // Who changes with its parent is not asked for it: that comes into being.
                let checks = !progress.cascaded;
                self.insert_new_record(session, layout, at / 2, (old, new), checks)
            };
            if result.is_ok() {
                progress.written |= progress.steps_done != children;
                progress.steps_done += 1;
            }
        }
        self.finish_write(session, progress, result)
    }

    fn update_old_record(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        at: usize,
        old: &Row,
        new: &Row,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[at];
        let key = layout.key(index, old);
        let key_changes = key != layout.key(index, new);
        if at > 0 {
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
        };
        self.push_version(session, layout, &key, version);
        Ok(())
    }

    fn insert_new_record(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        at: usize,
        (old, new): (&Row, &Row),
        checks_parents: bool,
    ) -> Result<(), WriteError> {
        let index = &layout.indexes[at];
        let key = layout.key(index, new);
        if key != layout.key(index, old) {
            if checks_parents {
                self.check_parents_for_index(session, layout, at, new)?;
            }
            // `REPLACE` and `ON DUPLICATE KEY UPDATE` check for duplicates exclusively.
            let duplicates = self.trx(session).handles_duplicates;
            let check = if duplicates { Mode::X } else { Mode::S };
            return self.insert_step(session, layout, at, new, check);
        }
        // Equal keys may still look different (`a` and `A`).
        if at > 0 && layout.index_values(index, old) != layout.index_values(index, new) {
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
        self.writes_row_distribution(index.id);
        let record = self.record_mut(index.id, key, false);
        let before = record.clone();
        record.newest.deleted = true;
        record.newest.writer = Writer::Active(session);
        self.log_entry(session, layout, index, key.clone(), Some(before));
        Ok(())
    }

    /// Deletes a row: its records are marked, and stay until nobody needs them. `by` is the row that
    /// takes its place, if it is a `REPLACE` that deletes.
    ///
    /// # Errors
    /// See [`Obstacle`].
    pub fn delete_row(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        old: &Row,
        by: Option<&Row>,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        self.begin_write(session, progress);
        let mut result = Ok(());
        let steps = layout.indexes.len() + 1;
        while progress.steps_done < steps && result.is_ok() {
            // The children come before the row, or between it and its secondary records.
            let first = self.flavor.checks_foreign_keys_first();
            let children = usize::from(!first);
            result = match progress.steps_done {
                at if at == children => {
                    self.check_children(session, layout, old, None, by, progress)
                }
                0 | 1 => self.delete_mark_row(session, layout, old),
                at => {
                    let index = &layout.indexes[at - 1];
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
        };
        self.push_version(session, layout, &key, version);
        Ok(())
    }

    /// The newest version of a row that is not deleted.
    pub fn newest_row(&mut self, layout: &TableLayout, key: &Key) -> Option<Row> {
        let record = self.record(layout.clustered().id, key)?;
        (!record.newest.deleted).then(|| record.newest.row.clone())
    }

    /// The text of a key in the message of a duplicate: its declared fields, joined by `-`.
    pub fn key_text(&self, layout: &TableLayout, at: usize, row: &[Value]) -> String {
        let index = &layout.indexes[at];
        let shown = layout.index_values(index, row);
        let fields = shown[..index.declared_columns].iter();
        let fields: Vec<String> = fields.map(crate::errors::display_value).collect();
        fields.join("-")
    }
}
