//! Implements `ALTER TABLE` as SQLite does, by editing the SQL text stored in `sqlite_master` and
//! parsing it again.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, ErrorClass, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{KeyPart, Table};
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::parse::rewrite;
use rowlock_sql_mysql_sqlite::plan::expr::{Expr, Unary};
use rowlock_sql_mysql_sqlite::plan::{Ddl, PlanKind, Redefinition};
use rowlock_sql_mysql_sqlite::value::truth;

use crate::ddl::sql_error;
use crate::exec::Exec;
use crate::image::SchemaEntry;

/// Returns whether SQLite accepts `expr` as the constant default of an added column: a literal,
/// optionally with a sign or a cast.
fn is_literal(expr: &Expr) -> bool {
    match expr {
        Expr::Const(_) => true,
        Expr::Unary {
            op: Unary::Negate | Unary::Plus,
            expr,
            ..
        }
        | Expr::Cast { expr, .. } => is_literal(expr),
        _ => false,
    }
}

/// Adds the schema entry to an error from reparsing, as in `error in view v after drop column: no
/// such column: z`.
fn with_entry_context(entry: &SchemaEntry, after: &str, stop: Stop) -> Stop {
    match stop {
        Stop::Error(error) if error.class != ErrorClass::Unsupported => {
            let kind = entry.kind;
            let name = &entry.name;
            let message = &error.message;
            sql_error(format!("error in {kind} {name}{after}: {message}"))
        }
        other => other,
    }
}

impl Exec<'_> {
    pub(super) fn alter_table(
        &mut self,
        table: &Arc<Table>,
        change: &Redefinition,
    ) -> Result<(), Stop> {
        if table.name.to_ascii_lowercase().starts_with("sqlite_") {
            let name = &table.name;
            return Err(sql_error(format!("table {name} may not be altered")));
        }
        match change {
            Redefinition::AddColumn(definition) => self.add_column(table, definition),
            Redefinition::DropColumn(name) => self.drop_column(table, name),
            Redefinition::RenameColumn { from, to, quoted } => {
                self.rename_column(table, (from, to), *quoted)
            }
            Redefinition::Rename(name) => self.rename_table(table, name),
        }
    }

    /// Parses and binds a stored definition.
    pub(super) fn reparse(&self, text: &str) -> Result<Ddl, Stop> {
        let mut parsed = rowlock_sql_mysql_sqlite::parse(text, Dialect::Sqlite).into_iter();
        let Some(parsed) = parsed.next() else {
            panic!("a stored text is empty")
        };
        match rowlock_sql_mysql_sqlite::bind(&parsed?, &self.image, &[])?.kind {
            PlanKind::Ddl(ddl) => Ok(*ddl),
            other => panic!("a stored definition should be DDL, not {other:?}"),
        }
    }

    /// Rebuilds a table and its indexes from their stored SQL. `after` names the change in error
    /// messages. Without it, errors read as if the edited text had been submitted directly.
    fn reload(&mut self, old: &Table, name: &str, after: Option<&str>) -> Result<Arc<Table>, Stop> {
        let entries = self.image.schema.entries.clone();
        let belongs_to_table = |entry: &&SchemaEntry| {
            entry.table.eq_ignore_ascii_case(name)
                && entry.temporary == old.temporary
                && ["table", "index"].contains(&entry.kind)
        };
        let mut table = Arc::new(old.clone());
        for entry in entries.iter().filter(belongs_to_table) {
            let Some(text) = &entry.sql else {
                continue;
            };
            let read = self.reparse(text).map_err(|stop| match after {
                Some(after) => with_entry_context(entry, after, stop),
                None => stop,
            })?;
            let mut changed = match read {
                Ddl::CreateTable { table, .. } => *table,
                Ddl::CreateIndex { table, index, .. } => {
                    let mut grown = (*table).clone();
                    grown.indexes.push(*index);
                    grown
                }
                other => panic!("expected a table or an index, not {other:?}"),
            };
            changed.id = old.id;
            changed.temporary = old.temporary;
            self.replace_table(changed);
            let schema = &self.image.schema;
            table = match schema.table_in(name, old.temporary) {
                Some(table) => Arc::clone(table),
                None => panic!("table {name} was just stored"),
            };
        }
        Ok(table)
    }

    /// Checks that all views still bind. They must be valid both before and after a change.
    fn check_views(&self, after: &str) -> Result<(), Stop> {
        for entry in &self.image.schema.entries {
            if entry.kind == "view"
                && let Some(view) = self
                    .image
                    .schema
                    .views
                    .get(&entry.name.to_ascii_lowercase())
            {
                let mut parsed =
                    rowlock_sql_mysql_sqlite::parse(&view.query, Dialect::Sqlite).into_iter();
                let Some(Ok(parsed)) = parsed.next() else {
                    panic!("the stored query of a view does not parse")
                };
                rowlock_sql_mysql_sqlite::bind(&parsed, &self.image, &[])
                    .map_err(|error| with_entry_context(entry, after, error.into()))?;
            }
        }
        Ok(())
    }

    fn edit_definitions(
        &mut self,
        change: impl Fn(&SchemaEntry, &str) -> Option<String>,
    ) -> Result<(), Stop> {
        let mut entries = self.image.schema.entries.clone();
        for entry in &mut entries {
            let Some(text) = &entry.sql else {
                continue;
            };
            let Some(changed) = change(entry, text) else {
                let kind = entry.kind;
                let name = &entry.name;
                let feature = format!("renaming an object that the {kind} {name} may reference");
                return Err(DbError::unsupported(feature, None).into());
            };
            entry.sql = Some(changed.into());
        }
        self.schema_mut().entries = entries;
        Ok(())
    }

    fn edit_table(&mut self, table: &Table, change: impl Fn(&str) -> String) -> Result<(), Stop> {
        let is_target = |entry: &SchemaEntry| {
            entry.kind == "table"
                && entry.temporary == table.temporary
                && entry.name.eq_ignore_ascii_case(&table.name)
        };
        self.edit_definitions(|entry, text| {
            Some(if is_target(entry) {
                change(text)
            } else {
                text.to_owned()
            })
        })
    }

    fn add_column(&mut self, table: &Arc<Table>, definition: &str) -> Result<(), Stop> {
        self.edit_table(table, |text| rewrite::add_column(text, definition))?;
        let changed = self.reload(table, &table.name, None)?;
        let Some((at, column)) = changed.columns.iter().enumerate().next_back() else {
            panic!("a column was added")
        };
        if changed.indexes.len() > table.indexes.len() || changed.rowid_alias != table.rowid_alias {
            let is_primary = changed.primary().is_some() != table.primary().is_some()
                || changed.rowid_alias != table.rowid_alias;
            let kind = if is_primary { "PRIMARY KEY" } else { "UNIQUE" };
            return Err(sql_error(format!("Cannot add a {kind} column")));
        }
        let rows = self.image.data(table.id).rows().clone();
        // SQLite does not rewrite existing rows. They get the default when they are read.
        let mut value = Value::Null;
        if !rows.is_empty() && column.generated.is_none() {
            let refers = changed.foreign_keys.len() > table.foreign_keys.len();
            let has_default = match &column.default {
                Some(Expr::Const(value)) => !value.is_null(),
                default => default.is_some(),
            };
            if refers && has_default && self.settings.foreign_keys {
                let message = "Cannot add a REFERENCES column with non-NULL default value";
                return Err(sql_error(message));
            }
            if column.not_null.is_some() && !has_default {
                let message = "Cannot add a NOT NULL column with default value NULL";
                return Err(sql_error(message));
            }
            if column.default.as_ref().is_some_and(|d| !is_literal(d)) {
                return Err(sql_error("Cannot add a column with non-constant default"));
            }
            if let Some(default) = &column.default {
                let default = Executor::new(self, Dialect::Sqlite).value(default)?;
                value = coerce_for_storage(column, default, true, 1, Dialect::Sqlite)?;
            }
        }
        for (rowid, row) in &rows {
            let mut values = row.to_vec();
            values.push(value.clone());
            if let Some(generated) = &column.generated {
                let computed = self.eval_on_row(generated, &values.clone().into(), *rowid)?;
                values[at] = coerce_for_storage(column, computed, true, 1, Dialect::Sqlite)?;
            }
            let values = values.into();
            for check in &changed.checks {
                if truth(&self.eval_on_row(&check.expr, &values, *rowid)?) == Some(false) {
                    return Err(sql_error("CHECK constraint failed"));
                }
            }
            self.image.data_mut(table.id).insert(*rowid, values);
        }
        Ok(())
    }

    fn drop_column(&mut self, table: &Arc<Table>, name: &Arc<str>) -> Result<(), Stop> {
        let Some(at) = table.column(name) else {
            panic!("the column was looked up")
        };
        let is_key = |primary: bool| {
            table.indexes.iter().any(|index| {
                let single = primary || index.keys.len() == 1;
                let part = |key: &rowlock_sql_mysql_sqlite::catalog::IndexKey| {
                    key.part == KeyPart::Column(at)
                };
                index.from_constraint
                    && index.primary == primary
                    && single
                    && index.keys.iter().any(part)
            })
        };
        if table.rowid_alias == Some(at) || is_key(true) {
            let message = format!("cannot drop PRIMARY KEY column: \"{name}\"");
            return Err(sql_error(message));
        }
        if is_key(false) {
            return Err(sql_error(format!("cannot drop UNIQUE column: \"{name}\"")));
        }
        if table.columns.len() == 1 {
            let message = format!("cannot drop column \"{name}\": no other columns exist");
            return Err(sql_error(message));
        }
        self.check_views("")?;
        self.edit_table(table, |text| rewrite::drop_column(text, name))?;
        self.reload(table, &table.name, Some(" after drop column"))?;
        self.check_views(" after drop column")?;
        let narrow = |(rowid, row): (&i64, &Row)| {
            let mut values = row.to_vec();
            values.remove(at);
            (*rowid, values.into())
        };
        let data = self.image.data_mut(table.id);
        *data = data.rows().iter().map(narrow).collect();
        Ok(())
    }

    fn rename_column(
        &mut self,
        table: &Arc<Table>,
        (from, to): (&Arc<str>, &Arc<str>),
        quoted: bool,
    ) -> Result<(), Stop> {
        self.check_views("")?;
        if table.column(to).is_some() && !from.eq_ignore_ascii_case(to) {
            let name = &table.name;
            let message =
                format!("error in table {name} after rename: duplicate column name: {to}");
            return Err(sql_error(message));
        }
        self.edit_definitions(|entry, text| match entry.kind {
            "table" => {
                let defines_column = entry.name.eq_ignore_ascii_case(&table.name);
                let names = (&**from, &**to);
                let changed =
                    rewrite::rename_column(text, defines_column, &table.name, names, quoted);
                Some(changed)
            }
            "index" if entry.table.eq_ignore_ascii_case(&table.name) => {
                Some(rewrite::rename_index_column(text, (from, to), quoted))
            }
            "index" => Some(text.to_owned()),
            // Renaming here would require resolving which table the column belongs to.
            _ => (!rewrite::mentions(text, from)).then(|| text.to_owned()),
        })?;
        self.reload_all(" after rename")
    }

    fn rename_table(&mut self, table: &Arc<Table>, to: &Arc<str>) -> Result<(), Stop> {
        let schema = &self.image.schema;
        if self.name_conflict(to, table.temporary).is_some() || schema.table_of_index(to).is_some()
        {
            let message = "there is already another table or index with this name";
            return Err(sql_error(format!("{message}: {to}")));
        }
        self.check_views("")?;
        self.edit_definitions(|_, text| rewrite::rename_table(text, &table.name, to))?;
        let schema = self.schema_mut();
        schema.remove(&table.name, table.temporary);
        for entry in &mut schema.entries {
            if !entry.table.eq_ignore_ascii_case(&table.name) || entry.temporary != table.temporary
            {
                continue;
            }
            entry.table = Arc::clone(to);
            if entry.kind == "table" {
                entry.name = Arc::clone(to);
            }
            let automatic = format!("sqlite_autoindex_{}_", table.name);
            if let Some(number) = entry.name.strip_prefix(&*automatic) {
                entry.name = format!("sqlite_autoindex_{to}_{number}").into();
            }
        }
        let mut renamed = (**table).clone();
        renamed.name = Arc::clone(to);
        self.replace_table(renamed);
        self.rename_sequence(&table.name, to);
        self.reload_all(" after rename")
    }

    /// Reparses all stored definitions, since names in them may have changed.
    fn reload_all(&mut self, after: &str) -> Result<(), Stop> {
        let tables: Vec<Arc<Table>> = self.image.schema.tables.values().cloned().collect();
        for table in tables {
            self.reload(&table, &table.name, Some(after))?;
        }
        let entries = self.image.schema.entries.clone();
        for entry in &entries {
            let Some(text) = &entry.sql else {
                continue;
            };
            match entry.kind {
                "trigger" => {
                    let Ddl::CreateTrigger { trigger, .. } = self.reparse(text)? else {
                        panic!("the stored text of a trigger should define a trigger")
                    };
                    let triggers = &mut self.schema_mut().triggers;
                    if let Some(old) = triggers.iter_mut().find(|t| t.name == trigger.name) {
                        *old = trigger;
                    }
                }
                "view" => {
                    let Ddl::CreateView { view, .. } = self.reparse(text)? else {
                        panic!("the stored text of a view should define a view")
                    };
                    let lower = view.name.to_ascii_lowercase();
                    self.schema_mut().views.insert(lower, view);
                }
                _ => {}
            }
        }
        self.check_views(after)
    }
}
