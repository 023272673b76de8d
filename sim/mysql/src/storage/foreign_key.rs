//! Foreign key checks and cascades. Writing a child row takes a shared lock on its parent. Deleting
//! or updating a parent row scans for children, and either cascades to them or fails (MySQL manual,
//! "FOREIGN KEY Constraints").

use std::fmt::Write as _;
use std::rc::Rc;

use rowlock_engine::trace::{Cascade, TraceEvent};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Isolation, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{ForeignKey, ReferentialAction};
use rowlock_sql_mysql_sqlite::limits;

use super::key::{Key, KeyField, Pos};
use super::layout::{IndexLayout, TableLayout};
use super::store::Store;
use super::write::{CascadedWrite, ForeignKeyError, WriteError, WriteProgress};
use crate::lock::{LockKind, LockWaitPolicy, Mode, TableMode};

/// Returns the first index whose leading columns are `columns`, with its position.
fn supporting_index<'s>(
    layout: &'s TableLayout,
    columns: &[usize],
) -> Option<(usize, &'s IndexLayout)> {
    let fits = |(_, index): &(usize, &IndexLayout)| index.columns.starts_with(columns);
    layout.indexes.iter().enumerate().find(fits)
}

/// Returns the parent columns that a foreign key references.
fn parent_columns(parent: &TableLayout, key: &ForeignKey) -> Vec<usize> {
    if key.parent_columns.is_empty() {
        let clustered = parent.clustered();
        return clustered.columns[..clustered.declared_columns].to_vec();
    }
    let columns = key.parent_columns.iter();
    columns
        .filter_map(|name| parent.table.column(name))
        .collect()
}

/// Encodes foreign key values as an index key prefix, or returns `None` if any is NULL.
fn key_prefix(index: &IndexLayout, values: &[Value]) -> Option<Vec<KeyField>> {
    let part = |(at, value): (usize, &Value)| {
        let part = index.ascending_field(at, value);
        (!part.is_null()).then(|| part.with_direction(index.descending[at]))
    };
    values.iter().enumerate().map(part).collect()
}

impl Store {
    fn foreign_key_error(
        &self,
        is_child: bool,
        child: &TableLayout,
        key: &ForeignKey,
        parent: &TableLayout,
    ) -> WriteError {
        let quoted = |names: Vec<&str>| {
            let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
            names.join(", ")
        };
        let columns = key.columns.iter().map(|c| &*child.table.columns[*c].name);
        let parents = parent_columns(parent, key);
        let parents = parents.iter().map(|c| &*parent.table.columns[*c].name);
        let (database, name) = self.split_name(&child.table.name);
        let mut constraint = format!(
            "`{database}`.`{name}`, CONSTRAINT `{}` FOREIGN KEY ({}) REFERENCES {} ({})",
            key.name,
            quoted(columns.collect()),
            self.quoted_parent(&child.table, key),
            quoted(parents.collect()),
        );
        for (event, action) in [("DELETE", key.on_delete), ("UPDATE", key.on_update)] {
            let action = match action {
                ReferentialAction::NoAction | ReferentialAction::SetDefault => continue,
                ReferentialAction::Restrict => "RESTRICT",
                ReferentialAction::Cascade => "CASCADE",
                ReferentialAction::SetNull => "SET NULL",
            };
            let _ = write!(constraint, " ON {event} {action}");
        }
        WriteError::ForeignKey(ForeignKeyError {
            is_child,
            constraint,
        })
    }

    /// Returns whether a row satisfies a foreign key that is being added. The parent table cannot
    /// change concurrently.
    pub(crate) fn has_parent(&self, key: &ForeignKey, row: &Row) -> bool {
        let Some(parent) = self.schema().table(&key.parent).cloned() else {
            return false;
        };
        let Some((_, index)) = supporting_index(&parent, &parent_columns(&parent, key)) else {
            return true;
        };
        let values: Vec<Value> = key.columns.iter().map(|at| row[*at].clone()).collect();
        key_prefix(index, &values).is_none_or(|parts| {
            let mut records = self.records(index.id).iter();
            records.any(|(found, record)| found.starts_with(&parts) && !record.newest.deleted)
        })
    }

    /// On servers that check foreign keys before writing the row, checks all foreign keys whose
    /// columns change.
    pub(crate) fn check_parents_first(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        old: Option<&Row>,
        row: &Row,
    ) -> Result<(), WriteError> {
        if !self.flavor.checks_foreign_keys_first() || layout.table.foreign_keys.is_empty() {
            return Ok(());
        }
        for at in 0..layout.indexes.len() {
            self.check_parents(session, layout, at, old, row)?;
        }
        Ok(())
    }

    /// On servers that check foreign keys per index, checks those that index `at` supports before
    /// its record is inserted.
    pub(crate) fn check_parents_for_index(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        at: usize,
        row: &Row,
    ) -> Result<(), WriteError> {
        if self.flavor.checks_foreign_keys_first() {
            return Ok(());
        }
        self.check_parents(session, layout, at, None, row)
    }

    /// Checks and locks the parent rows for the foreign keys that index `at` supports, skipping
    /// keys that are unchanged from `old`.
    pub(crate) fn check_parents(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        at: usize,
        old: Option<&Row>,
        row: &Row,
    ) -> Result<(), WriteError> {
        if !self.session(session).settings.foreign_key_checks {
            return Ok(());
        }
        let table = std::sync::Arc::clone(&layout.table);
        for key in &table.foreign_keys {
            if supporting_index(layout, &key.columns).map(|(at, _)| at) != Some(at) {
                continue;
            }
            let same = |old: &Row| key.columns.iter().all(|c| old[*c] == row[*c]);
            if old.is_some_and(same) {
                continue;
            }
            let values: Vec<Value> = key.columns.iter().map(|c| row[*c].clone()).collect();
            let Some(parent) = self.schema().table(&key.parent).cloned() else {
                continue;
            };
            let columns = parent_columns(&parent, key);
            let Some((_, index)) = supporting_index(&parent, &columns) else {
                continue;
            };
            let Some(parts) = key_prefix(index, &values) else {
                continue;
            };
            self.lock_table(session, parent.table.id, TableMode::IntentionShared);
            if !self.lock_parent(session, &parent, index, &parts)? {
                return Err(self.foreign_key_error(true, layout, key, &parent));
            }
        }
        Ok(())
    }

    /// Locks the parent record in shared mode. Returns `false` if there is none.
    fn lock_parent(
        &mut self,
        session: SessionId,
        parent: &TableLayout,
        index: &IndexLayout,
        parts: &[KeyField],
    ) -> Result<bool, WriteError> {
        let gaps = self.trx(session).level > Isolation::ReadCommitted;
        let prefix = Key(parts.into());
        let first = self.records(index.id).iter_from(&prefix).next();
        let mut pos = first.map_or(Pos::Supremum, |(key, _)| Pos::Record(key.clone()));
        loop {
            self.record_newest_read(index.id, &pos);
            let mode = Mode::S;
            let found = match &pos {
                Pos::Record(key) if key.starts_with(parts) => key.clone(),
                _ => {
                    if gaps {
                        self.lock_record(
                            session,
                            parent,
                            index,
                            &pos,
                            mode,
                            LockKind::Gap,
                            LockWaitPolicy::Wait,
                        )?;
                    }
                    return Ok(false);
                }
            };
            self.lock_record(
                session,
                parent,
                index,
                &pos,
                mode,
                LockKind::Record,
                LockWaitPolicy::Wait,
            )?;
            let record = self.records(index.id).get(&found);
            if let Some(record) = record {
                if self.is_changed_since_view(session, record) {
                    return Err(WriteError::RecordChanged);
                }
                if !record.newest.deleted {
                    return Ok(true);
                }
            }
            pos = self.records(index.id).successor(&found);
        }
    }

    /// Returns the position of the index that child tables reference. If they reference different
    /// indexes, the first child decides.
    pub(crate) fn referenced_index(&self, layout: &TableLayout) -> usize {
        let children = self.schema().child_tables(&layout.table.name);
        let first = children.first().and_then(|(child, at)| {
            let columns = parent_columns(layout, &child.table.foreign_keys[*at]);
            supporting_index(layout, &columns)
        });
        first.map_or(0, |(index, _)| index)
    }

    /// Applies referential actions to the children of a row that was just delete-marked or updated.
    pub(crate) fn check_children(
        &mut self,
        session: SessionId,
        layout: &TableLayout,
        old: &Row,
        new: Option<&Row>,
        by: Option<&Row>,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        self.finish_child(session, progress)?;
        if !self.session(session).settings.foreign_key_checks {
            return Ok(());
        }
        let surviving = new.or(by.filter(|_| self.flavor.keeps_children_of_replaced()));
        let children = self.schema().child_tables(&layout.table.name);
        for (child, at) in children {
            let key = child.table.foreign_keys[at].clone();
            let columns = parent_columns(layout, &key);
            let values: Vec<Value> = columns.iter().map(|c| old[*c].clone()).collect();
            let key_changes =
                surviving.is_none_or(|new| columns.iter().any(|c| new[*c] != old[*c]));
            if !key_changes {
                continue;
            }
            let Some((_, index)) = supporting_index(&child, &key.columns) else {
                continue;
            };
            let Some(parts) = key_prefix(index, &values) else {
                continue;
            };
            let index = index.clone();
            self.cascade_to_children(session, layout, &child, &key, &index, &parts, new, progress)?;
        }
        Ok(())
    }

    /// Completes a cascaded change to a child row that was interrupted by a lock wait.
    fn finish_child(
        &mut self,
        session: SessionId,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        let Some(mut child) = progress.child.take() else {
            return Ok(());
        };
        let layout = self.layout(child.table);
        let result = match &child.new {
            None => self.delete_row(session, &layout, &child.old, None, &mut child.progress),
            Some(new) => self.update_row(session, &layout, &child.old, new, &mut child.progress),
        };
        if result.is_err() {
            progress.child = Some(child);
        }
        result
    }

    #[expect(clippy::too_many_arguments, reason = "a foreign key has two sides")]
    fn cascade_to_children(
        &mut self,
        session: SessionId,
        parent: &TableLayout,
        child: &Rc<TableLayout>,
        key: &ForeignKey,
        index: &IndexLayout,
        parts: &[KeyField],
        new: Option<&Row>,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        let action = if new.is_none() {
            key.on_delete
        } else {
            key.on_update
        };
        let restricts = matches!(
            action,
            ReferentialAction::NoAction
                | ReferentialAction::Restrict
                | ReferentialAction::SetDefault
        );
        let record_only = self.flavor.cascade_reads_child_shared();
        let shared = record_only || restricts;
        let (mode, intention) = if shared {
            (Mode::S, TableMode::IntentionShared)
        } else {
            (Mode::X, TableMode::IntentionExclusive)
        };
        self.lock_table(session, child.table.id, intention);
        // A parent can have any number of children, unless the foreign key is unique.
        let has_one_child = index.unique && parts.len() == index.declared_columns;
        if !restricts && !has_one_child {
            self.trx_mut(session).range_scans.add_other();
        }
        let gaps = self.trx(session).level > Isolation::ReadCommitted;
        let first = self.records(index.id).iter_from(&Key(parts.into())).next();
        let mut pos = first.map_or(Pos::Supremum, |(key, _)| Pos::Record(key.clone()));
        loop {
            self.record_newest_read(index.id, &pos);
            let found = match &pos {
                Pos::Record(found) if found.starts_with(parts) => found.clone(),
                _ => {
                    if gaps {
                        self.lock_record(
                            session,
                            child,
                            index,
                            &pos,
                            mode,
                            LockKind::Gap,
                            LockWaitPolicy::Wait,
                        )?;
                    }
                    return Ok(());
                }
            };
            let kind = if gaps && !record_only {
                LockKind::NextKey
            } else {
                LockKind::Record
            };
            self.lock_record(
                session,
                child,
                index,
                &pos,
                mode,
                kind,
                LockWaitPolicy::Wait,
            )?;
            let record = self.records(index.id).get(&found);
            let row_key = record
                .filter(|r| !r.newest.deleted)
                .map(|r| r.row_key.clone().unwrap_or_else(|| found.clone()));
            if let Some(row_key) = row_key {
                if restricts {
                    return Err(self.foreign_key_error(false, child, key, parent));
                }
                self.cascade_to_row(session, parent, child, key, &row_key, new, progress)?;
            }
            pos = self.records(index.id).successor(&found);
        }
    }

    #[expect(clippy::too_many_arguments, reason = "a foreign key has two sides")]
    fn cascade_to_row(
        &mut self,
        session: SessionId,
        parent: &TableLayout,
        child: &Rc<TableLayout>,
        key: &ForeignKey,
        row_key: &Key,
        new: Option<&Row>,
        progress: &mut WriteProgress,
    ) -> Result<(), WriteError> {
        self.lock_table(session, child.table.id, TableMode::IntentionExclusive);
        let clustered = child.clustered();
        let pos = Pos::Record(row_key.clone());
        let mode = Mode::X;
        let kind = LockKind::Record;
        self.lock_record(
            session,
            child,
            clustered,
            &pos,
            mode,
            kind,
            LockWaitPolicy::Wait,
        )?;
        let Some(old) = self.newest_row(child, row_key) else {
            return Ok(());
        };
        self.check_cascade(progress.cascade_depth + 1)
            .map_err(|error| WriteError::Limit(Box::new(error)))?;
        let changed = match (new, key.on_delete, key.on_update) {
            (None, ReferentialAction::Cascade, _) => None,
            (None, ..) => Some(self.with_foreign_key_values(key, &old, None)),
            (Some(new), _, ReferentialAction::Cascade) => {
                let columns = parent_columns(parent, key);
                let values: Vec<Value> = columns.iter().map(|c| new[*c].clone()).collect();
                Some(self.with_foreign_key_values(key, &old, Some(&values)))
            }
            (Some(_), ..) => Some(self.with_foreign_key_values(key, &old, None)),
        };
        if self.world.trace.traces_rows() {
            let cascade = Cascade {
                table: child.table.id.0,
                row: Row::clone(&old),
                deletes: changed.is_none(),
                parent: parent.table.name.clone(),
            };
            self.world.trace.push(session, TraceEvent::Cascade(cascade));
        }
        progress.child = Some(Box::new(CascadedWrite {
            table: child.table.id,
            old,
            new: changed,
            progress: WriteProgress {
                undo_start: progress.undo_start,
                cascade_depth: progress.cascade_depth + 1,
                ..WriteProgress::default()
            },
        }));
        self.finish_child(session, progress)
    }

    /// Checks that a change may cascade to a row that is `depth` levels below the statement's own.
    fn check_cascade(&self, depth: u8) -> Result<(), DbError> {
        match depth {
            ..15 => limits::work(16),
            // MariaDB fails too, with an error that depends on the statement.
            _ if self.flavor.is_mariadb() => Err(DbError::unsupported(
                "a cascade through more than 15 levels",
                None,
            )),
            _ => {
                let message = "Foreign key cascade delete/update exceeds max depth of 15.";
                Err(crate::errors::mysql(3008, "HY000", message))
            }
        }
    }

    /// Returns a child row with its foreign key columns set to `values`, or to NULL if that is
    /// `None`.
    fn with_foreign_key_values(
        &self,
        key: &ForeignKey,
        old: &Row,
        values: Option<&[Value]>,
    ) -> Row {
        let mut row = old.to_vec();
        for (i, column) in key.columns.iter().enumerate() {
            row[*column] = values.map_or(Value::Null, |values| values[i].clone());
        }
        row.into()
    }
}
