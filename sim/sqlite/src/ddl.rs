//! Implements DDL statements. In SQLite they are transactional like any other write.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{DbError, Dialect};
use rowlock_sql_mysql_sqlite::catalog::{Index, Table, View};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::Executor;
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::parse::rewrite::normalize_create;
use rowlock_sql_mysql_sqlite::plan::query::Query;
use rowlock_sql_mysql_sqlite::plan::trigger::Trigger;
use rowlock_sql_mysql_sqlite::plan::{Ddl, Redefinition};
use rowlock_sql_mysql_sqlite::types::Affinity;

use crate::exec::{Exec, duplicate_error};
use crate::image::{Schema, SchemaEntry};

pub(super) fn sql_error(message: impl Into<String>) -> Stop {
    errors::sqlite(1, message).into()
}

/// Determines from the names alone whether a DDL statement has nothing to write. Returns
/// `Some(true)` for a no-op (`IF [NOT] EXISTS`), `Some(false)` for an error, and `None` if it must
/// run.
pub(super) fn precheck(schema: &Schema, ddl: &Ddl) -> Option<bool> {
    let lower = |name: &str| name.to_ascii_lowercase();
    let is_view = |name: &str| schema.views.contains_key(&lower(name));
    let is_trigger = |name: &str| {
        schema
            .triggers
            .iter()
            .any(|trigger| trigger.name.eq_ignore_ascii_case(name))
    };
    let (writes_nothing, is_allowed) = match ddl {
        Ddl::CreateTable {
            table,
            if_not_exists,
            ..
        } => {
            let exists = schema.table_in(&table.name, table.temporary).is_some();
            let is_taken = exists || (!table.temporary && is_view(&table.name));
            (is_taken, if_not_exists)
        }
        Ddl::CreateView {
            view,
            if_not_exists,
            ..
        } => {
            let exists = schema.table_in(&view.name, false).is_some();
            (exists || is_view(&view.name), if_not_exists)
        }
        Ddl::CreateIndex {
            index,
            if_not_exists,
            ..
        } => (schema.table_of_index(&index.name).is_some(), if_not_exists),
        Ddl::CreateTrigger {
            trigger,
            if_not_exists,
            ..
        } => (is_trigger(&trigger.name), if_not_exists),
        Ddl::DropTable {
            names, if_exists, ..
        } => {
            let exists = |name: &Arc<str>| schema.tables.contains_key(&lower(name));
            (!names.iter().any(exists), if_exists)
        }
        Ddl::DropIndex {
            name, if_exists, ..
        } => (schema.table_of_index(name).is_none(), if_exists),
        Ddl::DropView { name, if_exists } => (!is_view(name), if_exists),
        Ddl::DropTrigger { name, if_exists } => (!is_trigger(name), if_exists),
        Ddl::Redefine {
            table,
            change: Redefinition::Rename(name),
        } => {
            let exists = schema.table_in(name, table.temporary).is_some();
            (exists || schema.table_of_index(name).is_some(), &false)
        }
        _ => return None,
    };
    writes_nothing.then_some(*is_allowed)
}

/// Generates the stored SQL of a table made by `CREATE TABLE ... AS SELECT`.
fn create_table_sql(table: &Table) -> String {
    let plain = |name: &str| {
        let mut letters = name.chars();
        let first = |c: char| c.is_ascii_alphabetic() || c == '_';
        letters.next().is_some_and(first) && letters.all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let name = |name: &str| {
        if plain(name) {
            name.to_owned()
        } else {
            format!("\"{}\"", name.replace('"', "\"\""))
        }
    };
    let columns: Vec<String> = table
        .columns
        .iter()
        .map(|column| {
            let kind = match column.affinity() {
                Affinity::Blob => "",
                Affinity::Text => " TEXT",
                Affinity::Numeric => " NUM",
                Affinity::Integer => " INT",
                Affinity::Real => " REAL",
            };
            name(&column.name) + kind
        })
        .collect();
    format!("CREATE TABLE {}({})", name(&table.name), columns.join(","))
}

impl Exec<'_> {
    pub(super) fn schema_mut(&mut self) -> &mut Schema {
        Rc::make_mut(&mut self.image.schema)
    }

    pub(super) fn ddl(&mut self, ddl: &Ddl) -> Result<(), Stop> {
        match ddl {
            Ddl::CreateTable {
                table,
                if_not_exists,
                rows,
                text,
            } => self.create_table(table, *if_not_exists, rows.as_deref(), text),
            Ddl::DropTable {
                names, if_exists, ..
            } => {
                for name in names {
                    self.drop_table(name, *if_exists)?;
                }
                Ok(())
            }
            Ddl::CreateIndex {
                table,
                index,
                if_not_exists,
                text,
            } => self.create_index(table, index, *if_not_exists, text),
            Ddl::DropIndex {
                name, if_exists, ..
            } => self.drop_index(name, *if_exists),
            Ddl::CreateView {
                view,
                if_not_exists,
                text,
                ..
            } => self.create_view(view, *if_not_exists, text),
            Ddl::DropView { name, if_exists } => {
                let lower = name.to_ascii_lowercase();
                if !self.image.schema.views.contains_key(&lower) {
                    return if *if_exists {
                        Ok(())
                    } else {
                        Err(sql_error(format!("no such view: {name}")))
                    };
                }
                let schema = self.schema_mut();
                schema.views.remove(&lower);
                schema
                    .entries
                    .retain(|e| e.kind != "view" || !e.name.eq_ignore_ascii_case(name));
                Ok(())
            }
            Ddl::CreateTrigger {
                trigger,
                if_not_exists,
                text,
            } => self.create_trigger(trigger, *if_not_exists, text),
            Ddl::DropTrigger { name, if_exists } => {
                let same = |other: &str| other.eq_ignore_ascii_case(name);
                if !self.image.schema.triggers.iter().any(|t| same(&t.name)) {
                    return if *if_exists {
                        Ok(())
                    } else {
                        Err(sql_error(format!("no such trigger: {name}")))
                    };
                }
                let schema = self.schema_mut();
                schema.triggers.retain(|t| !same(&t.name));
                schema
                    .entries
                    .retain(|e| e.kind != "trigger" || !same(&e.name));
                Ok(())
            }
            Ddl::Redefine { table, change } => self.alter_table(table, change),
            Ddl::AlterTable { .. }
            | Ddl::Truncate(_)
            | Ddl::Rename(_)
            | Ddl::CreateProgram { .. }
            | Ddl::DropProgram { .. } => {
                Err(DbError::unsupported("this statement on SQLite", None).into())
            }
        }
    }

    /// Returns the error message if the name is already used in the main or, if `temporary` is set,
    /// the temporary schema.
    pub(super) fn name_conflict(&self, name: &str, temporary: bool) -> Option<String> {
        let lower = name.to_ascii_lowercase();
        if self.image.schema.table_in(name, temporary).is_some() {
            return Some(format!("table {name} already exists"));
        }
        if !temporary && self.image.schema.views.contains_key(&lower) {
            return Some(format!("view {name} already exists"));
        }
        None
    }

    fn create_table(
        &mut self,
        table: &Table,
        if_not_exists: bool,
        rows: Option<&Query>,
        text: &Arc<str>,
    ) -> Result<(), Stop> {
        if let Some(message) = self.name_conflict(&table.name, table.temporary) {
            return if if_not_exists {
                Ok(())
            } else {
                Err(sql_error(message))
            };
        }
        if table.name.to_ascii_lowercase().starts_with("sqlite_") {
            let message = format!("object name reserved for internal use: {}", table.name);
            return Err(sql_error(message));
        }
        if self.image.schema.table_of_index(&table.name).is_some() {
            let message = format!("there is already an index named {}", table.name);
            return Err(sql_error(message));
        }
        let sql = match rows {
            Some(_) => create_table_sql(table),
            None => normalize_create(text),
        };
        let rows = match rows {
            Some(query) => Executor::new(self, Dialect::Sqlite).rows(query)?,
            None => Vec::new(),
        };
        let mut table = table.clone();
        table.id = if table.temporary {
            self.image.schema.next_temporary_id()
        } else {
            self.schema_mut().next_id()
        };
        let table = Arc::new(table);
        let schema = self.schema_mut();
        schema.put(Arc::clone(&table));
        schema.entries.push(SchemaEntry {
            kind: "table",
            name: table.name.clone(),
            table: table.name.clone(),
            sql: Some(sql.into()),
            temporary: table.temporary,
        });
        for index in &table.indexes {
            if !table.without_rowid || !index.primary {
                schema.entries.push(SchemaEntry {
                    kind: "index",
                    name: index.name.clone(),
                    table: table.name.clone(),
                    sql: None,
                    temporary: table.temporary,
                });
            }
        }
        if table.autoincrement {
            if table.temporary {
                let feature = "AUTOINCREMENT in a temporary table";
                return Err(DbError::unsupported(feature, None).into());
            }
            self.create_sequence()?;
        }
        self.image.create(table.id);
        self.writes.insert(table.id);
        for (i, row) in rows.iter().enumerate() {
            let mut values = Vec::new();
            for (value, column) in row.iter().zip(&table.columns) {
                values.push(coerce_for_storage(
                    column,
                    value.clone(),
                    true,
                    1,
                    Dialect::Sqlite,
                )?);
            }
            self.image
                .data_mut(table.id)
                .insert(i as i64 + 1, values.into());
        }
        Ok(())
    }

    fn drop_table(&mut self, name: &str, if_exists: bool) -> Result<(), Stop> {
        let lower = name.to_ascii_lowercase();
        let Some(table) = self.image.schema.tables.get(&lower).cloned() else {
            return if if_exists {
                Ok(())
            } else {
                Err(sql_error(format!("no such table: {name}")))
            };
        };
        if lower.starts_with("sqlite_") {
            return Err(sql_error(format!("table {name} may not be dropped")));
        }
        let temporary = table.temporary;
        let is_parent = |child: &Arc<Table>| {
            let mut keys = child.foreign_keys.iter();
            keys.any(|key| key.parent.eq_ignore_ascii_case(name))
        };
        if self.settings.foreign_keys && self.image.schema.tables.values().any(is_parent) {
            // Dropping acts like deleting all rows: foreign key actions cascade or fail. No trigger
            // fires.
            let rowids: Vec<i64> = self.image.data(table.id).rows().keys().copied().collect();
            for rowid in rowids {
                self.delete_row(&table, rowid)?;
            }
        }
        self.drop_sequence(&table.name);
        self.schema_mut().remove(name, temporary);
        let entries = &mut self.schema_mut().entries;
        let belongs_to_table = |e: &SchemaEntry| {
            e.table.eq_ignore_ascii_case(name) && e.temporary == temporary && e.kind != "view"
        };
        entries.retain(|e| !belongs_to_table(e));
        if !temporary {
            let triggers = &mut self.schema_mut().triggers;
            triggers.retain(|trigger| !trigger.table.eq_ignore_ascii_case(name));
        }
        self.image.drop(table.id);
        self.writes.insert(table.id);
        Ok(())
    }

    fn create_index(
        &mut self,
        table: &Arc<Table>,
        index: &Index,
        if_not_exists: bool,
        text: &Arc<str>,
    ) -> Result<(), Stop> {
        if self.image.schema.table_of_index(&index.name).is_some() {
            return if if_not_exists {
                Ok(())
            } else {
                Err(sql_error(format!("index {} already exists", index.name)))
            };
        }
        if self.name_conflict(&index.name, false).is_some() {
            let message = format!("there is already a table named {}", index.name);
            return Err(sql_error(message));
        }
        self.check_unique(table, index)?;
        let mut grown = (**table).clone();
        grown.indexes.push(index.clone());
        self.replace_table(grown);
        self.schema_mut().entries.push(SchemaEntry {
            kind: "index",
            name: index.name.clone(),
            table: table.name.clone(),
            sql: Some(normalize_create(text).into()),
            temporary: table.temporary,
        });
        Ok(())
    }

    /// Checks that no two existing rows have the same key in a new unique index.
    fn check_unique(&mut self, table: &Table, index: &Index) -> Result<(), Stop> {
        if !index.unique {
            return Ok(());
        }
        for (rowid, row) in self.image.data(table.id).to_vec() {
            if self
                .find_duplicate(table, index, &row, rowid, Some(rowid))?
                .is_some()
            {
                return Err(duplicate_error(table, Some(index)).into());
            }
        }
        Ok(())
    }

    pub(super) fn replace_table(&mut self, table: Table) {
        self.writes.insert(table.id);
        self.schema_mut().put(Arc::new(table));
    }

    fn drop_index(&mut self, name: &str, if_exists: bool) -> Result<(), Stop> {
        let Some(table) = self.image.schema.table_of_index(name).cloned() else {
            return if if_exists {
                Ok(())
            } else {
                Err(sql_error(format!("no such index: {name}")))
            };
        };
        let mut table = (*table).clone();
        let position = table.index(name).unwrap_or(0);
        if table.indexes[position].from_constraint {
            return Err(sql_error(
                "index associated with UNIQUE or PRIMARY KEY constraint cannot be dropped",
            ));
        }
        table.indexes.remove(position);
        self.replace_table(table);
        let entries = &mut self.schema_mut().entries;
        entries.retain(|e| e.kind != "index" || !e.name.eq_ignore_ascii_case(name));
        Ok(())
    }

    fn create_trigger(
        &mut self,
        trigger: &Arc<Trigger>,
        if_not_exists: bool,
        text: &Arc<str>,
    ) -> Result<(), Stop> {
        let same = |other: &Arc<Trigger>| other.name.eq_ignore_ascii_case(&trigger.name);
        if self.image.schema.triggers.iter().any(same) {
            return if if_not_exists {
                Ok(())
            } else {
                Err(sql_error(format!(
                    "trigger {} already exists",
                    trigger.name
                )))
            };
        }
        let schema = self.schema_mut();
        schema.triggers.push(Arc::clone(trigger));
        schema.entries.push(SchemaEntry {
            kind: "trigger",
            name: trigger.name.clone(),
            table: trigger.table.clone(),
            sql: Some(normalize_create(text).into()),
            temporary: false,
        });
        Ok(())
    }

    fn create_view(
        &mut self,
        view: &Arc<View>,
        if_not_exists: bool,
        text: &Arc<str>,
    ) -> Result<(), Stop> {
        if let Some(message) = self.name_conflict(&view.name, false) {
            return if if_not_exists {
                Ok(())
            } else {
                Err(sql_error(message))
            };
        }
        let lower = view.name.to_ascii_lowercase();
        let schema = self.schema_mut();
        schema.views.insert(lower, Arc::clone(view));
        schema.entries.push(SchemaEntry {
            kind: "view",
            name: view.name.clone(),
            table: view.name.clone(),
            sql: Some(normalize_create(text).into()),
            temporary: false,
        });
        Ok(())
    }
}
