//! Row-level `INSERT` and `REPLACE` for the handler: `AUTO_INCREMENT` values and the handling of
//! duplicate keys.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, Table};
use rowlock_sql_mysql_sqlite::exec::storage::{NewRow, Stop};
use rowlock_sql_mysql_sqlite::exec::time_zone::shift_row;
use rowlock_sql_mysql_sqlite::plan::program::{Event, TriggerTiming};
use rowlock_sql_mysql_sqlite::plan::{Upsert, UpsertTarget};

use super::handler::Handler;
use crate::errors;
use crate::lock::{LockError, LockKind, LockWaitPolicy, Mode};
use crate::session::sql_mode::SqlMode;
use crate::storage::journal::JournalEntry;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::TableLayout;
use crate::storage::write::{WriteError, WriteProgress};

impl Handler<'_> {
    /// Adds the hidden columns to a new row and fills in its `AUTO_INCREMENT` value.
    pub(crate) fn fill_generated_values(
        &mut self,
        layout: &TableLayout,
        row: &NewRow,
    ) -> Result<(Row, Option<i64>), Stop> {
        let mut values = row.values.clone();
        shift_row(&layout.table, &mut values, -self.utc_offset_micros());
        let sql_mode = self.store.session(self.session).settings.sql_mode;
        let mut number = None;
        if let Some(column) = layout.table.auto_increment() {
            let explicit_value = match &values[column] {
                Value::Null => None,
                Value::Int(0) if !sql_mode.contains(SqlMode::NO_AUTO_VALUE_ON_ZERO) => None,
                Value::Int(i) => Some(*i),
                _ => Some(0),
            };
            let mut auto_increment = self.journal.auto_increment;
            auto_increment.reclaim_unused();
            match explicit_value {
                None => {
                    if let Some(count) = auto_increment.count_to_reserve() {
                        let first = self.store.next_auto_increment(layout.table.id);
                        self.store
                            .set_next_auto_increment(layout.table.id, first + count);
                        auto_increment.reserve(first, count);
                    }
                    number = Some(auto_increment.next_value());
                    values[column] = number.map_or(Value::Null, Value::Int);
                }
                Some(explicit_value) => {
                    auto_increment.skip_past(explicit_value);
                    if explicit_value >= self.store.next_auto_increment(layout.table.id) {
                        self.store
                            .set_next_auto_increment(layout.table.id, explicit_value + 1);
                    }
                }
            }
            self.journal.auto_increment = auto_increment;
        }
        if layout.hidden_key {
            values.push(Value::Int(self.store.allocate_row_id(layout.table.id)));
        }
        Ok((values.into(), number))
    }

    /// Inserts a row, or returns the journaled outcome during a replay.
    pub(crate) fn insert_journaled(
        &mut self,
        layout: &Rc<TableLayout>,
        row: &Row,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<JournalEntry, Stop> {
        if let Some(entry) = self.journal.replay() {
            return Ok(entry);
        }
        self.pause_before_insert(layout, row)?;
        let entry = self.insert_live(layout, row, or, upserts)?;
        self.journal.record(entry.clone());
        Ok(entry)
    }

    /// Executes `REPLACE` on a table with delete triggers, firing them for each conflicting row in
    /// turn.
    pub(crate) fn replace_with_triggers(
        &mut self,
        table: &Arc<Table>,
        layout: &Rc<TableLayout>,
        row: &Row,
    ) -> Result<JournalEntry, Stop> {
        const ANY_CONFLICT: [Upsert; 1] = [Upsert {
            target: UpsertTarget::Any,
            set: None,
            filter: None,
        }];
        let mut replaced = 0;
        loop {
            let entry = self.insert_journaled(layout, row, None, &ANY_CONFLICT)?;
            let (key, old) = match entry {
                JournalEntry::Inserted(3, _, Some(found)) => found,
                JournalEntry::Inserted(0, _, done) if replaced > 0 => {
                    return Ok(JournalEntry::Inserted(1, replaced, done));
                }
                other => return Ok(other),
            };
            let old = self.stored_row(table, key, &old);
            let firing = |before| TriggerTiming {
                before,
                event: Event::Delete,
            };
            self.fire_triggers(table, firing(true), Some(&old.values), None)?;
            if self.journal.replay().is_none() {
                let deleted = self.delete_live(layout, &old, false)?;
                self.journal.record(deleted);
            }
            self.fire_triggers(table, firing(false), Some(&old.values), None)?;
            replaced += 1;
        }
    }

    /// Returns whether a table has delete triggers.
    pub(crate) fn has_delete_triggers(&self, table: &Table) -> bool {
        let fires = |before| {
            let event = Event::Delete;
            let firing = TriggerTiming { before, event };
            !self.store.schema().triggers(&table.name, firing).is_empty()
        };
        fires(true) || fires(false)
    }

    pub(crate) fn insert_live(
        &mut self,
        layout: &Rc<TableLayout>,
        row: &Row,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<JournalEntry, Stop> {
        let replaces = or == Some(ConflictAction::Replace);
        let check = if replaces || !upserts.is_empty() {
            Mode::X
        } else {
            Mode::S
        };
        loop {
            let mut progress = std::mem::take(&mut self.journal.progress);
            // Deleting the conflicting row can block too.
            let result = if let Some(at) = progress.replacing.take() {
                Err(WriteError::Duplicate(at, Key([].into())))
            } else {
                let result = self
                    .store
                    .insert_row(self.session, layout, row, check, &mut progress);
                if matches!(result, Err(WriteError::Lock(LockError::Wait))) {
                    self.journal.progress = progress;
                    return Err(self.lock_error_to_stop(LockError::Wait));
                }
                progress = WriteProgress::default();
                result
            };
            match result {
                Ok(()) => {
                    let key = layout.key(layout.clustered(), row);
                    let replaced = self.journal.replaced;
                    let kind = u8::from(replaced > 0);
                    return Ok(JournalEntry::Inserted(
                        kind,
                        replaced,
                        Some((key, row.clone())),
                    ));
                }
                Err(WriteError::Duplicate(at, _))
                    if replaces && self.replaces_in_place(layout, at) =>
                {
                    return self.replace_in_place(layout, at, row, progress);
                }
                Err(WriteError::Duplicate(at, _)) if replaces => {
                    self.delete_conflicting_row(layout, at, row, progress)?;
                    self.journal.replaced += 1;
                }
                Err(WriteError::Duplicate(at, key)) => {
                    let declared = layout.indexes[at].declared;
                    let clause = upserts.iter().position(|u| u.target.handles(declared));
                    if let Some(clause) = clause {
                        return self.upsert_conflict(layout, at, key, clause);
                    }
                    if or == Some(ConflictAction::Ignore) {
                        let error = self.duplicate_error(layout, at, row);
                        self.journal
                            .warnings
                            .push((1062, error.message.to_string()));
                        return Ok(JournalEntry::Inserted(2, 0, None));
                    }
                    return Err(self.duplicate_error(layout, at, row).into());
                }
                Err(WriteError::ForeignKey(error)) if or == Some(ConflictAction::Ignore) => {
                    let error = errors::foreign_key(error.is_child, &error.constraint);
                    self.journal
                        .warnings
                        .push((1452, error.message.to_string()));
                    return Ok(JournalEntry::Inserted(2, 0, None));
                }
                Err(other) => return Err(self.write_error_to_stop(other, layout, row)),
            }
        }
    }

    /// Returns whether `REPLACE` updates the conflicting row in place: no later unique index can
    /// have another duplicate, and nothing depends on the row's deletion.
    fn replaces_in_place(&self, layout: &TableLayout, at: usize) -> bool {
        let last = layout.indexes.iter().rposition(|index| index.unique);
        last == Some(at)
            && (self.store.flavor.replaces_parents_in_place()
                || self
                    .store
                    .schema()
                    .child_tables(&layout.table.name)
                    .is_empty())
    }

    /// Executes `REPLACE` by updating the conflicting row with the new values.
    fn replace_in_place(
        &mut self,
        layout: &Rc<TableLayout>,
        at: usize,
        row: &Row,
        mut progress: WriteProgress,
    ) -> Result<JournalEntry, Stop> {
        let Some((key, found)) = self.find_conflicting_row(layout, at, row) else {
            return Ok(JournalEntry::Inserted(2, 0, None));
        };
        self.lock_conflicting_row(layout, at, &key)?;
        let clustered = layout.clustered().id;
        let old = match self.store.records(clustered).get(&key) {
            Some(record) if progress.written => {
                let before = record.older.first().unwrap_or(&record.newest);
                before.row.clone()
            }
            _ => found,
        };
        let changes = old != *row;
        if changes {
            let result = self
                .store
                .update_row(self.session, layout, &old, row, &mut progress);
            if matches!(result, Err(WriteError::Lock(LockError::Wait))) {
                progress.replacing = Some(at);
                self.journal.progress = progress;
                return Err(self.lock_error_to_stop(LockError::Wait));
            }
            if let Err(other) = result {
                return Err(self.write_error_to_stop(other, layout, row));
            }
        }
        let key = layout.key(layout.clustered(), row);
        let replaced = self.journal.replaced + u64::from(changes);
        Ok(JournalEntry::Inserted(
            1,
            replaced,
            Some((key, row.clone())),
        ))
    }

    /// Deletes the row that conflicts in index `at`, for `REPLACE`.
    fn delete_conflicting_row(
        &mut self,
        layout: &Rc<TableLayout>,
        at: usize,
        row: &Row,
        mut progress: WriteProgress,
    ) -> Result<(), Stop> {
        let Some((key, old)) = self.find_conflicting_row(layout, at, row) else {
            return Ok(());
        };
        self.lock_conflicting_row(layout, at, &key)?;
        let result = self
            .store
            .delete_row(self.session, layout, &old, Some(row), &mut progress);
        match result {
            Ok(()) => Ok(()),
            Err(WriteError::Lock(LockError::Wait)) => {
                progress.replacing = Some(at);
                self.journal.progress = progress;
                Err(self.lock_error_to_stop(LockError::Wait))
            }
            Err(other) => Err(self.write_error_to_stop(other, layout, &old)),
        }
    }

    /// Returns the row that has the same declared key as `row` in index `at`.
    fn find_conflicting_row(
        &mut self,
        layout: &TableLayout,
        at: usize,
        row: &Row,
    ) -> Option<(Key, Row)> {
        let index = &layout.indexes[at];
        let search_key = layout.key(index, row);
        let search_key = index.declared_fields(&search_key).to_vec();
        let first = Key(search_key.clone().into());
        let records = self.store.records(index.id);
        let mut in_index = records.iter_from(&first);
        // If a delete had to wait, the row is already delete-marked, but its record in this index
        // may not be.
        let found = in_index.find(|(key, record)| {
            key.starts_with(&search_key) && (at == 0 || !record.newest.deleted)
        });
        let key = found.map(|(key, r)| r.row_key.clone().unwrap_or_else(|| key.clone()))?;
        drop(in_index);
        let record = self.store.record(layout.clustered().id, &key)?;
        Some((key, record.newest.row.clone()))
    }

    /// Locks the conflicting row as `SELECT .. FOR UPDATE` on its unique key would.
    fn lock_conflicting_row(
        &mut self,
        layout: &TableLayout,
        at: usize,
        key: &Key,
    ) -> Result<(), Stop> {
        let clustered = layout.clustered();
        let _ = at;
        let pos = Pos::Record(key.clone());
        let (mode, kind) = (Mode::X, LockKind::Record);
        let locked = self.store.lock_record(
            self.session,
            layout,
            clustered,
            &pos,
            mode,
            kind,
            LockWaitPolicy::Wait,
        );
        if let Err(lock_error) = locked {
            return Err(self.lock_error_to_stop(lock_error));
        }
        let changed = self
            .store
            .records(clustered.id)
            .get(key)
            .is_some_and(|r| self.store.is_changed_since_view(self.session, r));
        if changed {
            return Err(errors::record_changed(&layout.table.name).into());
        }
        Ok(())
    }

    fn upsert_conflict(
        &mut self,
        layout: &TableLayout,
        at: usize,
        key: Key,
        clause: usize,
    ) -> Result<JournalEntry, Stop> {
        self.lock_conflicting_row(layout, at, &key)?;
        let row = self.store.newest_row(layout, &key);
        Ok(JournalEntry::Inserted(
            3,
            clause as u64,
            row.map(|row| (key, row)),
        ))
    }
}
