//! Applies foreign key actions (`CASCADE`, `SET NULL`, `SET DEFAULT` and `RESTRICT`) when a parent
//! row changes.

use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_engine::trace::{Cascade, TraceEvent};
use rowlock_model::{Dialect, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{ConflictAction, ForeignKey, ReferentialAction, Table};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::exec::eval::{Frame, eval};
use rowlock_sql_mysql_sqlite::exec::storage::{NewRow, Stop, Storage};

use crate::exec::{ChildReference, Exec};
use crate::foreign_key;

impl Exec<'_> {
    /// Returns the foreign keys that reference a table, each with its child table and the
    /// referenced columns.
    fn referencing_keys(&self, table: &Table) -> Result<Vec<ChildReference>, Stop> {
        let mut found = Vec::new();
        for child in self.image.schema.tables.values() {
            for key in &child.foreign_keys {
                if !key.parent.eq_ignore_ascii_case(&table.name) {
                    continue;
                }
                match foreign_key::parent_columns(key, table) {
                    Some(columns) => found.push((Arc::clone(child), key.clone(), columns)),
                    None => return Err(foreign_key::mismatch_error(child, key).into()),
                }
            }
        }
        Ok(found)
    }

    /// Applies the foreign key actions for a parent row that was deleted or updated.
    pub(super) fn apply_foreign_key_actions(
        &mut self,
        table: &Arc<Table>,
        old: &Row,
        new: Option<&Row>,
    ) -> Result<(), Stop> {
        for (child, key, columns) in self.referencing_keys(table)? {
            let values: Vec<Value> = columns.iter().map(|c| old[*c].clone()).collect();
            let same = |new: &Row| columns.iter().all(|c| new[*c] == old[*c]);
            if values.iter().any(Value::is_null) || new.is_some_and(same) {
                continue;
            }
            let action = match new {
                Some(_) => key.on_update,
                None => key.on_delete,
            };
            if action == ReferentialAction::NoAction {
                continue;
            }
            self.check_trigger_depth()?;
            let data = self.image.data(child.id);
            let children = foreign_key::child_rowids(data, &key, (table, &columns), old)?;
            if children.is_empty() {
                continue;
            }
            if action == ReferentialAction::Restrict {
                return Err(self.on_constraint_violation(
                    ConflictAction::Abort,
                    foreign_key::restrict_error(),
                ));
            }
            if let Some(tracing) = self.tracing.as_mut().filter(|_| !child.temporary) {
                let rows = self.image.data(child.id).rows();
                for row in children.iter().filter_map(|rowid| rows.get(rowid)) {
                    tracing.traces.push(TraceEvent::Cascade(Cascade {
                        table: child.id.0,
                        row: Row::clone(row),
                        deletes: action == ReferentialAction::Cascade && new.is_none(),
                        parent: Arc::clone(&table.name),
                    }));
                }
            }
            self.depth += 1;
            let result = stack::grow(|| {
                children
                    .into_iter()
                    .try_for_each(|rowid| match (action, new) {
                        (ReferentialAction::Cascade, None) => {
                            self.delete_with_triggers(&child, rowid).map(|_| ())
                        }
                        _ => self.update_child(&child, rowid, &key, action, &columns, new),
                    })
            });
            self.depth -= 1;
            result?;
        }
        Ok(())
    }

    /// Updates a child row as its foreign key action requires.
    fn update_child(
        &mut self,
        child: &Arc<Table>,
        rowid: i64,
        key: &ForeignKey,
        action: ReferentialAction,
        columns: &[usize],
        new: Option<&Row>,
    ) -> Result<(), Stop> {
        let Some(row) = self.stored_row(child, rowid) else {
            return Ok(());
        };
        let mut values = row.values.to_vec();
        for (position, column) in key.columns.iter().enumerate() {
            values[*column] = match (action, new) {
                (ReferentialAction::Cascade, Some(new)) => new[columns[position]].clone(),
                (ReferentialAction::SetDefault, _) => match &child.columns[*column].default {
                    Some(default) => {
                        let value = {
                            let mut executor = Executor::new(self, Dialect::Sqlite);
                            eval(default, &Frame::empty(None), &mut executor)?
                        };
                        coerce_for_storage(
                            &child.columns[*column],
                            value,
                            true,
                            1,
                            Dialect::Sqlite,
                        )?
                    }
                    None => Value::Null,
                },
                _ => Value::Null,
            };
            if values[*column].is_null() && child.columns[*column].not_null.is_some() {
                let message = format!(
                    "NOT NULL constraint failed: {}.{}",
                    child.name, child.columns[*column].name
                );
                let error = errors::sqlite(1299, message);
                return Err(self.on_constraint_violation(ConflictAction::Abort, error));
            }
        }
        let new_rowid = match child.rowid_alias {
            Some(alias) => values[alias].as_int().unwrap_or(rowid),
            None => rowid,
        };
        let new = NewRow {
            values,
            rowid: Some(new_rowid),
        };
        self.update(child, &row, new, &key.columns, None)
            .map(|_| ())
    }

    /// Checks that each foreign key of a child table has a valid parent key.
    pub(super) fn check_parent_keys(&self, table: &Table) -> Result<(), Stop> {
        if !self.settings.foreign_keys {
            return Ok(());
        }
        for key in &table.foreign_keys {
            let Some(parent) = self.image.schema.table(&key.parent) else {
                let message = format!("no such table: main.{}", key.parent);
                return Err(errors::sqlite(1, message).into());
            };
            if foreign_key::parent_columns(key, parent).is_none() {
                return Err(foreign_key::mismatch_error(table, key).into());
            }
        }
        Ok(())
    }
}
