//! Row-level `INSERT` and `REPLACE` for the handler: `AUTO_INCREMENT` values and the handling of
//! duplicate keys.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::key_gap;
use rowlock_model::preemption::PointKind;
use rowlock_model::{Isolation, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, Table};
use rowlock_sql_mysql_sqlite::exec::storage::{NewRow, Stop};
use rowlock_sql_mysql_sqlite::exec::time_zone::shift_row;
use rowlock_sql_mysql_sqlite::plan::program::{Event, TriggerTiming};
use rowlock_sql_mysql_sqlite::plan::{Upsert, UpsertTarget};

use super::handler::Handler;
use crate::errors;
use crate::lock::{LockError, LockKind, LockWaitPolicy, Mode};
use crate::session::sql_mode::SqlMode;
use crate::session::state::WaitReason;
use crate::storage::journal::JournalEntry;
use crate::storage::key::{Key, Pos};
use crate::storage::layout::TableLayout;
use crate::storage::records::Record;
use crate::storage::store::Store;
use crate::storage::write::{WriteError, WriteProgress};

impl Store {
    /// Returns whether a table has delete triggers.
    pub(crate) fn has_delete_triggers(&self, table: &Table) -> bool {
        let fires = |before| {
            let event = Event::Delete;
            let firing = TriggerTiming { before, event };
            !self.schema().triggers(&table.name, firing).is_empty()
        };
        fires(true) || fires(false)
    }
}

impl Handler<'_> {
    /// Completes a new row with its generated values. Returns an entry with the code 2 (skipped) if
    /// `IGNORE` drops the row first.
    pub(crate) fn complete_row(
        &mut self,
        layout: &TableLayout,
        row: &NewRow,
        or: Option<ConflictAction>,
    ) -> Result<JournalEntry, Stop> {
        if layout.table.auto_increment().is_some() {
            // Where the SQL layer checks foreign keys, a row that waits or fails draws no value.
            let values: Row = row.values.as_slice().into();
            let session = self.session;
            if let Err(error) = self
                .store
                .check_parents_first(session, layout, None, &values)
            {
                return self.skip_or_fail(error, layout, &values, or);
            }
        }
        let (row, number) = self.fill_generated_values(layout, row)?;
        let number = number.map_or(0, |number| number as u64);
        let row = Some((Key([].into()), row));
        Ok(JournalEntry::Inserted(0, number, row))
    }

    /// Adds the hidden columns to a new row and fills in its `AUTO_INCREMENT` value.
    fn fill_generated_values(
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
                        auto_increment.reserve(self.reserve_values(layout, count)?, count);
                    }
                    number = Some(auto_increment.next_value());
                    values[column] = number.map_or(Value::Null, Value::Int);
                }
                Some(explicit_value) => auto_increment.skip_past(explicit_value),
            }
            self.journal.auto_increment = auto_increment;
        }
        if layout.hidden_key {
            values.push(Value::Int(self.store.allocate_row_id(layout.table.id)));
        }
        Ok((values.into(), number))
    }

    /// Reserves `count` values from the table's `AUTO_INCREMENT` counter and returns the first.
    fn reserve_values(&mut self, layout: &TableLayout, count: i64) -> Result<i64, Stop> {
        if !self.journal.ignores_clock {
            // A statement that starts later can still draw an earlier value.
            self.preemption_point(PointKind::Call, "AUTO_INCREMENT")?;
        }
        let is_bulk = self.journal.auto_increment.is_bulk();
        match self.store.lock_auto_inc(self.session, layout, is_bulk) {
            Ok(()) => {}
            Err(LockError::Deadlock) => {
                // The error code does not say that the transaction has ended.
                self.store.trx_mut(self.session).is_deadlock_victim = true;
                return Err(errors::auto_increment_failed(&errors::deadlock()).into());
            }
            Err(LockError::Busy) => {
                return Err(errors::auto_increment_failed(&errors::lock_wait_timeout()).into());
            }
            Err(LockError::Wait) => {
                self.journal.waits_to_reserve = true;
                return Err(self.lock_error_to_stop(LockError::Wait));
            }
        }
        // Another session can draw a later value and still insert its row first.
        self.store.preemptor.record_progress();
        let gap = i64::from(self.store.has_key_gaps) * key_gap(layout.table.id.0);
        let first = self
            .store
            .next_auto_increment(layout.table.id)
            .saturating_add(gap);
        self.store
            .set_next_auto_increment(layout.table.id, first + count);
        Ok(first)
    }

    /// Moves the `AUTO_INCREMENT` counter past a value that a row specified itself. The server does
    /// so only after the insert, and after a duplicate key only for `INSERT .. SELECT`.
    pub(crate) fn follow_explicit_value(
        &mut self,
        layout: &TableLayout,
        row: &Row,
        outcome: &Result<JournalEntry, Stop>,
    ) -> Result<(), Stop> {
        let Some(column) = layout.table.auto_increment() else {
            return Ok(());
        };
        let is_bulk = self.journal.auto_increment.is_bulk();
        match outcome {
            Ok(JournalEntry::Inserted(kind, ..)) if *kind < 2 || is_bulk => {
                if self.journal.replay().is_some() {
                    return Ok(());
                }
                let locked = self.store.lock_auto_inc(self.session, layout, is_bulk);
                locked.map_err(|lock_error| self.lock_error_to_stop(lock_error))?;
                self.journal.record(JournalEntry::Flag(true));
            }
            Err(Stop::Error(error)) if is_bulk && &*error.code == "1062" => {}
            _ => return Ok(()),
        }
        self.raise_counter(layout, &row[column]);
        Ok(())
    }

    /// Makes the next `AUTO_INCREMENT` value of a table greater than `value`.
    pub(crate) fn raise_counter(&mut self, layout: &TableLayout, value: &Value) {
        let table = layout.table.id;
        if let Value::Int(value) = *value
            && value >= self.store.next_auto_increment(table)
        {
            self.store
                .set_next_auto_increment(table, value.saturating_add(1));
        }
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
        self.preemption_point(PointKind::Insert, &layout.table.name)?;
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

    pub(crate) fn insert_live(
        &mut self,
        layout: &Rc<TableLayout>,
        row: &Row,
        or: Option<ConflictAction>,
        upserts: &[Upsert],
    ) -> Result<JournalEntry, Stop> {
        let replaces = or == Some(ConflictAction::Replace);
        let check = if self.store.trx(self.session).handles_duplicates {
            Mode::X
        } else {
            Mode::S
        };
        loop {
            let mut progress = std::mem::take(&mut self.journal.progress);
            let is_resumed = progress.duplicate.is_some();
            // Locking or changing the conflicting row can block too.
            let result = if let Some((at, key)) = progress.duplicate.take() {
                Err(WriteError::Duplicate(at, key))
            } else {
                let result = self
                    .store
                    .insert_row(self.session, layout, row, check, &mut progress);
                if let Err(error) = &result
                    && error.is_suspension()
                {
                    self.journal.progress = progress;
                    return Err(self.write_error_to_stop(error.clone(), layout, row));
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
                Err(WriteError::Duplicate(at, key)) if replaces => {
                    if !is_resumed && self.store.preemptor.is_armed() {
                        self.pause_before_replacing(layout, at, &key)?;
                    }
                    if self.replaces_in_place(layout, at) {
                        return self.replace_in_place(layout, (at, key), row, progress);
                    }
                    self.delete_conflicting_row(layout, (at, key), row, progress)?;
                    self.journal.replaced += 1;
                }
                Err(WriteError::Duplicate(at, key)) => {
                    let declared = layout.indexes[at].declared;
                    let clause = upserts.iter().position(|u| u.target.handles(declared));
                    if let Some(clause) = clause {
                        if check == Mode::S {
                            self.upgrade_duplicate_lock(layout, at, &key, is_resumed)?;
                        }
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
                Err(other) => return self.skip_or_fail(other, layout, row, or),
            }
        }
    }

    /// Marks the preemption point at which `REPLACE` has locked the row that conflicts in index `at`.
    fn pause_before_replacing(
        &mut self,
        layout: &TableLayout,
        at: usize,
        key: &Key,
    ) -> Result<(), Stop> {
        self.lock_conflicting_row(layout, at, key)?;
        let preemptor = &mut self.store.preemptor;
        let Some(point) = preemptor.reach(PointKind::Change, &layout.table.name) else {
            return Ok(());
        };
        self.journal.progress.duplicate = Some((at, key.clone()));
        self.waiting = Some(WaitReason::Pause(point));
        Err(Stop::Wait)
    }

    /// Locks the record in index `at` exclusively, after a duplicate check has locked it in shared
    /// mode. `key` is the key of its row. Another statement can get a shared lock in between.
    fn upgrade_duplicate_lock(
        &mut self,
        layout: &TableLayout,
        at: usize,
        key: &Key,
        is_resumed: bool,
    ) -> Result<(), Stop> {
        let index = &layout.indexes[at];
        let mut records = self.store.records(index.id).iter();
        let found = records.find(|(index_key, record)| {
            !record.newest.deleted && record.row_key.as_ref().unwrap_or(index_key) == key
        });
        let Some(pos) = found.map(|(index_key, _)| Pos::Record(index_key.clone())) else {
            return Ok(());
        };
        drop(records);
        self.journal.progress.duplicate = Some((at, key.clone()));
        if !is_resumed
            && let Some(point) = self
                .store
                .point_before_upgrade(self.session, layout, index, &pos)
        {
            self.waiting = Some(WaitReason::Pause(point));
            return Err(Stop::Wait);
        }
        let has_gap = at != 0
            && self.store.trx(self.session).level > Isolation::ReadCommitted
            && !self.store.flavor.unique_secondary_without_gap();
        let kind = if has_gap {
            LockKind::NextKey
        } else {
            LockKind::Record
        };
        let session = self.session;
        let wait = LockWaitPolicy::Wait;
        let locked = self
            .store
            .lock_record(session, layout, index, &pos, Mode::X, kind, wait);
        locked.map_err(|lock_error| self.lock_error_to_stop(lock_error))?;
        self.journal.progress.duplicate = None;
        Ok(())
    }

    /// Skips a row without a parent under `IGNORE`. Stops the statement for any other error.
    fn skip_or_fail(
        &mut self,
        error: WriteError,
        layout: &TableLayout,
        row: &Row,
        or: Option<ConflictAction>,
    ) -> Result<JournalEntry, Stop> {
        match error {
            WriteError::ForeignKey(error) if or == Some(ConflictAction::Ignore) => {
                let error = errors::foreign_key(error.is_child, &error.constraint);
                self.journal
                    .warnings
                    .push((1452, error.message.to_string()));
                Ok(JournalEntry::Inserted(2, 0, None))
            }
            other => Err(self.write_error_to_stop(other, layout, row)),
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
        (at, key): (usize, Key),
        row: &Row,
        mut progress: WriteProgress,
    ) -> Result<JournalEntry, Stop> {
        let Some(record) = self.lock_conflicting_row(layout, at, &key)? else {
            return Ok(JournalEntry::Inserted(2, 0, None));
        };
        // If the update was partly applied before a wait, the old row is the previous version.
        let old = record.older.first().filter(|_| progress.written);
        let old = &old.unwrap_or(&record.newest).row;
        let changes = old != row;
        if changes {
            let result = self
                .store
                .update_row(self.session, layout, old, row, &mut progress);
            if result.as_ref().is_err_and(WriteError::is_suspension) {
                progress.duplicate = Some((at, key));
                self.journal.progress = progress;
            }
            result.map_err(|error| self.write_error_to_stop(error, layout, row))?;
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
        (at, key): (usize, Key),
        row: &Row,
        mut progress: WriteProgress,
    ) -> Result<(), Stop> {
        let Some(record) = self.lock_conflicting_row(layout, at, &key)? else {
            return Ok(());
        };
        let old = &record.newest.row;
        let result = self
            .store
            .delete_row(self.session, layout, old, Some(row), &mut progress);
        if result.as_ref().is_err_and(WriteError::is_suspension) {
            progress.duplicate = Some((at, key));
            self.journal.progress = progress;
        }
        result.map_err(|error| self.write_error_to_stop(error, layout, old))
    }

    /// Locks the row that conflicts in index `at` as `SELECT .. FOR UPDATE` on its unique key
    /// would, and returns its record.
    fn lock_conflicting_row(
        &mut self,
        layout: &TableLayout,
        at: usize,
        key: &Key,
    ) -> Result<Option<Record>, Stop> {
        let clustered = layout.clustered();
        let pos = Pos::Record(key.clone());
        let mode = Mode::X;
        let kind = LockKind::Record;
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
            self.journal.progress.duplicate = Some((at, key.clone()));
            return Err(self.lock_error_to_stop(lock_error));
        }
        match self.store.record(clustered.id, key).cloned() {
            Some(record) if self.store.is_changed_since_view(self.session, &record) => {
                Err(errors::record_changed(&layout.table.name).into())
            }
            record => Ok(record),
        }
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
