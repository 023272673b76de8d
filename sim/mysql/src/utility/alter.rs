//! Execution of `ALTER TABLE`.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Column, Table, unqualified};
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::plan::Alter;
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use super::algorithm::Algorithm;
use super::ddl::{add_foreign_key_indexes, first_free_number, table_exists_error};
use super::existing_rows::Conversion;
use crate::database::MySql;
use crate::exec::handler::Handler;
use crate::storage::journal::StatementJournal;
use crate::storage::layout::{TableLayout, clustered_index_position};
use crate::storage::online_build::ColumnSource;

/// Returns the old layout with its index columns remapped to their positions in the altered table.
fn remap_index_columns(old: &TableLayout, sources: &[ColumnSource]) -> TableLayout {
    let mut layout = old.clone();
    for column in layout
        .indexes
        .iter_mut()
        .flat_map(|index| &mut index.columns)
    {
        let position = sources
            .iter()
            .position(|source| *source == ColumnSource::Column(*column));
        // The hidden row ID comes after all other columns.
        *column = position.unwrap_or(sources.len());
    }
    layout
}

/// Returns whether an `ALTER TABLE` option leaves the columns, keys and rows unchanged.
fn is_inert_option(name: &str) -> bool {
    [
        "force",
        "optimize",
        "engine",
        "algorithm",
        "lock",
        "comment",
        "keys",
    ]
    .iter()
    .any(|candidate| name.eq_ignore_ascii_case(candidate))
}

/// Removes the old row IDs from the rows of a rebuilt table, and numbers the rows from 1 if the
/// table has a hidden clustered index.
fn assign_row_ids(rows: &mut [(Row, u64)], new: &Table) {
    let hidden = clustered_index_position(new).is_none();
    let width = new.columns.len();
    for (at, (row, _)) in rows.iter_mut().enumerate() {
        let column_values = row.iter().take(width).cloned();
        let number = hidden.then_some(Value::Int(at as i64 + 1));
        *row = column_values.chain(number).collect();
    }
}

/// Fills the new `AUTO_INCREMENT` column at position `at` with consecutive numbers.
fn number_rows(rows: &mut [(Row, u64)], at: usize, first: i64) {
    for (offset, (row, _)) in (0..).zip(rows) {
        let mut values = row.to_vec();
        values[at] = Value::Int(first.max(1).saturating_add(offset));
        *row = values.into();
    }
}

/// Renames the constraints whose names look generated from `old_name`, the former name of the table.
fn rename_constraints(table: &mut Table, old_name: &str, is_mariadb: bool) {
    let old = unqualified(old_name);
    let new = unqualified(&table.name);
    let rename = |name: &mut Arc<str>, marker: &str| {
        if let Some(rest) = name
            .strip_prefix(old)
            .filter(|rest| rest.starts_with(marker))
        {
            *name = format!("{new}{rest}").into();
        }
    };
    for key in &mut table.foreign_keys {
        rename(&mut key.name, "_ibfk_");
    }
    for name in table
        .checks
        .iter_mut()
        .filter_map(|check| check.name.as_mut())
    {
        rename(name, if is_mariadb { "." } else { "_chk_" });
    }
}

impl MySql {
    pub(crate) fn alter(
        &mut self,
        session: SessionId,
        table: &Arc<Table>,
        actions: &[Alter],
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        self.redefine_table(session, table, actions, warnings)?;
        let new_name = actions.iter().rev().find_map(|action| match action {
            Alter::Rename(name) => Some(name),
            _ => None,
        });
        match new_name {
            Some(name) if !table.temporary => self.redirect_foreign_keys(&table.name, name),
            _ => Ok(()),
        }
    }

    /// Makes the foreign keys that reference a renamed table follow it.
    fn redirect_foreign_keys(&mut self, from: &str, to: &Arc<str>) -> Result<(), DbError> {
        for (child, at) in self.store.schema().child_tables(from) {
            // Another key of the child may have been changed already.
            let layout = self.store.layout(child.table.id);
            let mut table = Table::clone(&layout.table);
            table.foreign_keys[at].parent = Arc::clone(to);
            self.put_table(&Arc::new(table), Some(&*layout), Vec::new())?;
        }
        Ok(())
    }

    /// Gives a table the definition and the rows that `actions` lead to.
    fn redefine_table(
        &mut self,
        session: SessionId,
        table: &Arc<Table>,
        actions: &[Alter],
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        let mut old = self.store.layout(table.id);
        let mut new = Table::clone(table);
        let mut rows = self.committed_rows(&old);
        let algorithm = self.algorithm(session, table, actions);
        let mut rebuilt = algorithm > Algorithm::Keep;
        let mut sources: Vec<ColumnSource> =
            (0..table.columns.len()).map(ColumnSource::Column).collect();
        let mut next_auto_increment = None;
        for action in actions {
            self.check_new_default(&new, action)?;
            match action {
                Alter::AddColumn { column, at, .. } => {
                    let at = at.unwrap_or(new.columns.len());
                    let value = match self.new_column_value(session, column) {
                        // Only an old snapshot could read the value.
                        Err(_) if column.default.is_none() && rows.is_empty() => Value::Null,
                        value => value?,
                    };
                    change_rows(&mut rows, |values| values.insert(at, value.clone()));
                    sources.insert(at, ColumnSource::Default(value));
                }
                Alter::DropColumn(at) => {
                    change_rows(&mut rows, |values| {
                        values.remove(*at);
                    });
                    sources.remove(*at);
                }
                Alter::MoveColumn { from, to } => {
                    change_rows(&mut rows, |values| {
                        let value = values.remove(*from);
                        values.insert(*to, value);
                    });
                    let source = sources.remove(*from);
                    sources.insert(*to, source);
                }
                Alter::AddIndex(index) => {
                    let mut others = new.indexes.iter().filter(|old| !old.is_replaced_by(index));
                    if others.any(|other| other.name.eq_ignore_ascii_case(&index.name)) {
                        let message = format!("Duplicate key name '{}'", index.name);
                        return Err(crate::errors::mysql(1061, "42000", message));
                    }
                }
                Alter::RenameIndex(at, name) => {
                    // Renaming keeps the identity of the index, also for older snapshots.
                    let mut renamed = TableLayout::clone(&old);
                    for index in &mut renamed.indexes {
                        if index.name == new.indexes[*at].name {
                            index.name = Arc::clone(name);
                        }
                    }
                    old = Rc::new(renamed);
                }
                Alter::Rename(name) => self.check_new_name(session, table, name)?,
                Alter::ChangeColumn(..)
                | Alter::RenameColumn(..)
                | Alter::AddCheck(_)
                | Alter::DropCheck(_)
                | Alter::DropIndex(_)
                | Alter::SetDefault(..)
                | Alter::AddForeignKey(_)
                | Alter::DropForeignKey(_) => {}
                Alter::Option(name, value) if name.eq_ignore_ascii_case("auto_increment") => {
                    next_auto_increment = value.parse().ok();
                }
                Alter::Option(name, _) if is_inert_option(name) => {}
                Alter::Option(name, _) => {
                    return Err(DbError::unsupported(format!("ALTER TABLE .. {name}"), None));
                }
            }
            new.apply(action);
            if matches!(action, Alter::AddForeignKey(_)) {
                add_foreign_key_indexes(&mut new);
            }
        }
        new.drop_replaced_indexes();
        let old_column = |source: &ColumnSource| match source {
            ColumnSource::Column(at) => Some(&table.columns[*at]),
            ColumnSource::Default(_) => None,
        };
        let conversion = Conversion {
            session,
            table: &new,
            old_columns: sources.iter().map(old_column).collect(),
            is_copy: algorithm == Algorithm::Copy || table.temporary,
        };
        if let Some(at) = new.auto_increment()
            && conversion.old_columns[at].is_none()
        {
            number_rows(&mut rows, at, next_auto_increment.unwrap_or(1));
        }
        self.convert_rows(&conversion, &mut rows, warnings)?;
        self.validate_foreign_keys(&conversion, table, actions, &rows)?;
        rename_constraints(&mut new, &table.name, self.store.flavor.is_mariadb());
        let current_auto_increment = self.store.next_auto_increment(table.id);
        let id = new.id;
        let key = |table: &Table| {
            clustered_index_position(table).map(|at| Arc::clone(&table.indexes[at].name))
        };
        rebuilt |= key(table) != key(&new);
        if rebuilt || table.temporary {
            assign_row_ids(&mut rows, &new);
        }
        let auto_increment = next_auto_increment
            .unwrap_or(current_auto_increment)
            .max(first_free_number(&new, &rows));
        if table.temporary {
            return self.replace_temporary(session, &old, new, &rows, auto_increment);
        }
        if rebuilt {
            return self.replace_with_copy(&old, new, rows, auto_increment);
        }
        let new = Arc::new(new);
        self.put_table(&new, Some(&remap_index_columns(&old, &sources)), rows)?;
        self.move_columns(&old, &sources);
        let layout = self.store.layout(id);
        for index in &old.indexes {
            if !layout.indexes.iter().any(|i| i.id == index.id) {
                self.store.drop_index(index.id);
            }
        }
        if next_auto_increment.is_some() {
            self.store.set_next_auto_increment(id, auto_increment);
        }
        Ok(())
    }

    /// Checks the default that `action` gives to a column of `table`, if any.
    fn check_new_default(&self, table: &Table, action: &Alter) -> Result<(), DbError> {
        let column = match action {
            Alter::AddColumn { column, .. } | Alter::ChangeColumn(_, column) => (**column).clone(),
            Alter::SetDefault(at, default) => Column {
                default: default.clone(),
                has_default_expression: false,
                ..table.columns[*at].clone()
            },
            _ => return Ok(()),
        };
        self.check_defaults(&[column])
    }

    /// Returns an error if `table` cannot be renamed to `name` because the name is in use.
    fn check_new_name(
        &self,
        session: SessionId,
        table: &Table,
        name: &Arc<str>,
    ) -> Result<(), DbError> {
        let schema = self.store.schema();
        let is_taken = if table.temporary {
            schema.temporary(session, name).is_some()
        } else {
            schema.relation_names().contains(name)
        };
        if is_taken {
            return Err(table_exists_error(name));
        }
        Ok(())
    }

    /// Replaces a temporary table with its altered definition and rows.
    fn replace_temporary(
        &mut self,
        session: SessionId,
        old: &Rc<TableLayout>,
        mut new: Table,
        rows: &[(Row, u64)],
        auto_increment: i64,
    ) -> Result<(), DbError> {
        self.remove_table(old);
        new.id = self.next_table_id();
        let new = Arc::new(new);
        self.put_temporary(session, &new)?;
        let layout = self.store.layout(new.id);
        for (row, number) in rows {
            for index in &layout.indexes {
                self.insert_index_record(&layout, index, row, *number)?;
            }
        }
        self.store.set_next_auto_increment(new.id, auto_increment);
        self.skip_row_ids(&layout, rows.len());
        Ok(())
    }

    /// Replaces a table with a rebuilt copy, which older snapshots cannot read.
    fn replace_with_copy(
        &mut self,
        old: &Rc<TableLayout>,
        mut new: Table,
        rows: Vec<(Row, u64)>,
        auto_increment: i64,
    ) -> Result<(), DbError> {
        self.remove_table(old);
        new.id = self.next_table_id();
        let id = new.id;
        let count = rows.len();
        self.put_table(&Arc::new(new), None, rows)?;
        self.store.set_next_auto_increment(id, auto_increment);
        let layout = self.store.layout(id);
        self.skip_row_ids(&layout, count);
        Ok(())
    }

    /// Rewrites every row version in the clustered index to the new column list. Secondary indexes
    /// hold only their own columns.
    fn move_columns(&mut self, old: &TableLayout, sources: &[ColumnSource]) {
        let width = old.table.columns.len();
        if sources
            .iter()
            .cloned()
            .eq((0..width).map(ColumnSource::Column))
        {
            return;
        }
        let index = old.clustered().id;
        let records = self.store.records(index).iter();
        let records: Vec<_> = records
            .map(|(key, record)| (key.clone(), record.clone()))
            .collect();
        for (key, mut record) in records {
            for version in record.older.iter_mut().chain([&mut record.newest]) {
                let values = sources.iter().map(|source| match source {
                    ColumnSource::Column(at) => &version.row[*at],
                    ColumnSource::Default(value) => value,
                });
                version.row = values.chain(&version.row[width..]).cloned().collect();
            }
            self.store.put_record(index, key, record);
        }
    }

    /// Skips the hidden row IDs that the existing rows use.
    fn skip_row_ids(&mut self, layout: &TableLayout, count: usize) {
        if layout.hidden_key {
            for _ in 0..count {
                self.store.allocate_row_id(layout.table.id);
            }
        }
    }

    /// Returns the value that existing rows get in a new column.
    pub(crate) fn new_column_value(
        &mut self,
        session: SessionId,
        column: &Column,
    ) -> Result<Value, DbError> {
        let Some(default) = &column.default else {
            // Without a default, existing rows get NULL or the zero value of the type.
            return Ok(match (&column.not_null, &column.ty) {
                (None, _) => Value::Null,
                (Some(_), DeclaredType::Int { .. }) => Value::Int(0),
                (
                    Some(_),
                    DeclaredType::Char(_) | DeclaredType::Varchar(_) | DeclaredType::Text(_),
                ) => Value::text(""),
                (Some(_), DeclaredType::Varbinary(_) | DeclaredType::Blob(_)) => {
                    Value::Bytes([].into())
                }
                (Some(_), DeclaredType::Enum(labels)) => Value::text(&*labels[0]),
                (Some(_), DeclaredType::Json) if !self.store.flavor.is_mariadb() => {
                    Value::text("null")
                }
                (
                    Some(_),
                    DeclaredType::Decimal { .. } | DeclaredType::Float | DeclaredType::Double,
                ) => {
                    coerce_for_storage(column, Value::Int(0), true, 1, self.store.flavor.dialect())?
                }
                _ => {
                    let feature = "a new column that is NOT NULL and has no default";
                    return Err(DbError::unsupported(feature, None));
                }
            });
        };
        let value = self.evaluate_for_ddl(session, |executor| executor.value(default))?;
        coerce_for_storage(column, value, true, 1, self.store.flavor.dialect())
    }

    pub(super) fn evaluate_for_ddl<T>(
        &mut self,
        session: SessionId,
        body: impl FnOnce(&mut Executor<'_, Handler<'_>>) -> Result<T, Stop>,
    ) -> Result<T, DbError> {
        let mut journal = StatementJournal::new(self.store.now_unrecorded());
        let mut handler = Handler {
            store: &mut self.store,
            journal: &mut journal,
            session,
            args: &[],
            info: crate::exec::handler::StatementInfo::default(),
            waiting: None,
            invocation: None,
        };
        let dialect = handler.store.flavor.dialect();
        body(&mut Executor::new(&mut handler, dialect)).map_err(|stop| match stop {
            Stop::Error(error) => *error,
            Stop::Wait => DbError::unsupported("an expression in DDL that blocks", None),
        })
    }
}

fn change_rows(rows: &mut [(Row, u64)], change: impl Fn(&mut Vec<Value>)) {
    for (row, _) in rows {
        let mut values = row.to_vec();
        change(&mut values);
        *row = values.into();
    }
}
