//! DDL statements. Each one implicitly commits the open transaction and runs as its own
//! transaction.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::stamp;
use rowlock_engine::trace::TraceEvent;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Column, Table, TableId, View, unqualified};
use rowlock_sql_mysql_sqlite::errors::cannot_drop;
use rowlock_sql_mysql_sqlite::exec::assign::check_timestamp_default;
use rowlock_sql_mysql_sqlite::plan::{Alter, Ddl};

use crate::database::MySql;
use crate::errors;
use crate::session::open_tables::new_parents;
use crate::session::state::InfoMessage;
use crate::session::statement::{Interrupt, PlannedStatement, notices};
use crate::storage::journal::StatementJournal;
use crate::storage::layout::{IndexId, IndexLayout, TableLayout};
use crate::storage::records::{Record, Version, Writer};

impl MySql {
    pub(crate) fn ddl(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        planned: &PlannedStatement,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        self.store.schema().unmodeled.check_ddl(ddl)?;
        self.open_tables_for_ddl(session, ddl, planned, journal)?;
        // Once it has its locks, DDL has no preemption points.
        let preemptor = std::mem::take(&mut self.store.preemptor);
        let result = self.run_locked_ddl(session, ddl, planned, journal);
        self.store.preemptor = preemptor;
        result
    }

    fn run_locked_ddl(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        planned: &PlannedStatement,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        self.store.check_foreign_key_users(session, ddl)?;
        self.check_parents(session, ddl)?;
        if let Ddl::CreateTable {
            table,
            rows: Some(query),
            if_not_exists,
            ..
        } = ddl
        {
            if let Some(source) = planned.locked_for_update().first()
                && self.store.flavor.rejects_locking_source()
            {
                let name = &table.name;
                let message =
                    format!("Can't update table '{source}' while '{name}' is being created.");
                return Err(errors::mysql(1746, "HY000", message).into());
            }
            return self.create_table_as_select(session, table, query, *if_not_exists, journal);
        }
        let before = self.store.mark();
        if let Err(error) = self.change_schema(session, ddl, &mut journal.warnings) {
            if !matches!(ddl, Ddl::DropTable { .. }) {
                // The old table may already be gone when a row fails to fit the new one.
                self.store.undo_to(before);
            }
            return Err(error.into());
        }
        self.update_locked_tables(session, ddl)?;
        if let Some(reason) = ddl.rewrites_rows() {
            self.store
                .world
                .trace
                .push(session, TraceEvent::Untraced(reason));
        }
        let state = self.store.session_mut(session);
        state.row_count = 0;
        state.info_message = match ddl {
            Ddl::AlterTable { .. } => InfoMessage::NotModeled,
            Ddl::CreateIndex { .. } | Ddl::DropIndex { .. } => InfoMessage::Records {
                records: 0,
                warnings: journal.warnings.len(),
            },
            _ => InfoMessage::Empty,
        };
        if let Ddl::AlterTable { table, actions } = ddl
            && let [Alter::Option(name, _)] = &actions[..]
            && name.eq_ignore_ascii_case("optimize")
        {
            return Ok(optimize_result(&self.store.qualified(&table.name)));
        }
        Ok(QueryResult {
            affected: self.copied_rows(session, ddl),
            notices: notices(journal),
            ..QueryResult::tag(planned.plan.tag)
        })
    }

    /// Checks that the open transaction, or one that would start now, is not read-only.
    /// `SET TRANSACTION` characteristics for the next transaction do not apply to a statement that
    /// is its own transaction.
    pub(crate) fn check_writable(&self, session: SessionId) -> Result<(), DbError> {
        let state = self.store.session(session);
        let read_only = if state.in_transaction {
            state.read_only
        } else {
            state.settings.read_only
        };
        if read_only {
            Err(errors::read_only(self.store.flavor))
        } else {
            Ok(())
        }
    }

    /// Checks that the parent tables of new foreign keys exist, if `foreign_key_checks` is on.
    fn check_parents(&self, session: SessionId, ddl: &Ddl) -> Result<(), DbError> {
        let child = match ddl {
            Ddl::CreateTable { table, .. }
                if !table.temporary && !self.table_exists(session, table) =>
            {
                &table.name
            }
            Ddl::AlterTable { table, .. } => &table.name,
            _ => return Ok(()),
        };
        let is_missing =
            |parent: &Arc<str>| parent != child && self.store.schema().table(parent).is_none();
        let checks = self.store.session(session).settings.foreign_key_checks;
        let Some(parent) = new_parents(ddl)
            .into_iter()
            .find(is_missing)
            .filter(|_| checks)
        else {
            return Ok(());
        };
        Err(if self.store.flavor.is_mariadb() {
            let (database, child) = self.store.split_name(child);
            let reason = "errno: 150 \"Foreign key constraint is incorrectly formed\"";
            errors::mysql(
                1005,
                "HY000",
                format!("Can't create table `{database}`.`{child}` ({reason})"),
            )
        } else {
            errors::mysql(
                1824,
                "HY000",
                format!(
                    "Failed to open the referenced table '{}'",
                    unqualified(&parent)
                ),
            )
        })
    }

    /// Returns the number of rows that a DDL statement copied, which is all or none. A temporary
    /// table is always copied.
    fn copied_rows(&self, session: SessionId, ddl: &Ddl) -> u64 {
        let table = match ddl {
            Ddl::AlterTable { table, actions } => {
                let renamed = actions.iter().find_map(|action| match action {
                    Alter::Rename(name) => Some(name),
                    _ => None,
                });
                // MariaDB renames a table without copying it.
                if renamed.is_some() && actions.len() == 1 && self.store.flavor.is_mariadb() {
                    return 0;
                }
                Some((table, renamed.unwrap_or(&table.name)))
            }
            Ddl::CreateIndex { table, .. }
            | Ddl::DropIndex {
                table: Some(table), ..
            } => Some((table, &table.name)),
            _ => None,
        };
        let layout = table.and_then(|(table, name)| {
            if table.temporary {
                self.store.schema().temporary(session, name)
            } else {
                self.store
                    .schema()
                    .table(name)
                    .filter(|_| self.uses_copy_algorithm(session, ddl))
            }
        });
        layout.map_or(0, |layout| self.committed_rows(layout).len() as u64)
    }

    fn change_schema(
        &mut self,
        session: SessionId,
        ddl: &Ddl,
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        match ddl {
            Ddl::CreateTable {
                table,
                if_not_exists,
                ..
            } => self.create_table(session, table, *if_not_exists, warnings),
            Ddl::DropTable {
                names,
                if_exists,
                temporary,
            } => {
                let own_tables: Vec<_> = names
                    .iter()
                    .filter_map(|name| self.store.schema().temporary(session, name).cloned())
                    .collect();
                for layout in &own_tables {
                    self.remove_temporary(session, layout);
                }
                let dropped = |name: &&Arc<str>| own_tables.iter().all(|s| s.table.name != **name);
                let rest: Vec<Arc<str>> = names.iter().filter(dropped).cloned().collect();
                self.drop_tables(session, &rest, *if_exists, *temporary, warnings)
            }
            Ddl::CreateIndex {
                table,
                index,
                if_not_exists,
                ..
            } => {
                if *if_not_exists && table.index(&index.name).is_some() {
                    warnings.push((1061, format!("Duplicate key name '{}'", index.name)));
                    return Ok(());
                }
                let action = Alter::AddIndex(index.clone());
                self.alter(session, table, std::slice::from_ref(&action), warnings)
            }
            Ddl::DropIndex {
                name,
                table: Some(table),
                if_exists,
            } => match table.index(name) {
                Some(at) => self.alter(session, table, &[Alter::DropIndex(at)], warnings),
                None => {
                    let error = cannot_drop(self.store.flavor.dialect(), "INDEX", name);
                    if !*if_exists {
                        return Err(error);
                    }
                    warnings.push((1091, error.message.to_string()));
                    Ok(())
                }
            },
            Ddl::DropIndex { .. } => Err(DbError::unsupported("DROP INDEX without a table", None)),
            Ddl::AlterTable { table, actions } => self.alter(session, table, actions, warnings),
            Ddl::Truncate(table) => self.truncate_table(session, table),
            Ddl::Rename(pairs) => self.rename_tables(session, pairs),
            Ddl::CreateView {
                view,
                if_not_exists,
                or_replace,
                replaces,
                ..
            } => self.create_view(view, *if_not_exists, *or_replace, *replaces),
            Ddl::CreateProgram {
                program,
                if_not_exists,
            } => self.create_program(session, program, *if_not_exists, warnings),
            Ddl::DropProgram {
                kind,
                name,
                if_exists,
            } => self.drop_program(*kind, name, *if_exists, warnings),
            Ddl::CreateTrigger { .. } | Ddl::DropTrigger { .. } | Ddl::Redefine { .. } => {
                Err(DbError::unsupported("a SQLite-only DDL statement", None))
            }
            Ddl::DropView { name, if_exists } => self.drop_view(name, *if_exists, warnings),
        }
    }

    /// Drops tables and views.
    pub(super) fn drop_relations(
        &mut self,
        session: SessionId,
        relations: Vec<Arc<str>>,
    ) -> Result<(), DbError> {
        let is_view = |name: &Arc<str>| self.store.schema().view(name).is_some();
        let (views, tables): (Vec<_>, Vec<_>) = relations.into_iter().partition(is_view);
        let warnings = &mut Vec::new();
        self.drop_tables(session, &tables, false, false, warnings)?;
        for view in &views {
            self.drop_view(view, false, warnings)?;
        }
        Ok(())
    }

    /// Executes `TRUNCATE TABLE`, which replaces the table with an empty one.
    fn truncate_table(&mut self, session: SessionId, table: &Table) -> Result<(), DbError> {
        let checks = self.store.session(session).settings.foreign_key_checks && !table.temporary;
        let children = self.store.schema().child_tables(&table.name);
        if let Some((child, at)) = children
            .iter()
            .find(|(child, _)| checks && child.table.id != table.id)
        {
            let (database, name) = self.store.split_name(&child.table.name);
            let key = &child.table.foreign_keys[*at].name;
            let constraint = format!("`{database}`.`{name}`, CONSTRAINT `{key}`");
            let message = format!(
                "Cannot truncate a table referenced in a foreign key constraint ({constraint})"
            );
            return Err(errors::mysql(1701, "42000", message));
        }
        let layout = self.store.layout(table.id);
        self.remove_table(&layout);
        let mut table = Table::clone(table);
        table.id = self.next_table_id();
        if table.temporary {
            self.put_temporary(session, &Arc::new(table))
        } else {
            self.put_table(&Arc::new(table), None, Vec::new())
        }
    }

    /// Executes `RENAME TABLE`.
    fn rename_tables(
        &mut self,
        session: SessionId,
        pairs: &[(Arc<Table>, Arc<str>)],
    ) -> Result<(), DbError> {
        for (table, name) in pairs {
            // MySQL's `RENAME TABLE` ignores temporary tables.
            if table.temporary && !self.store.flavor.is_mariadb() {
                return match self.store.schema().table(&table.name) {
                    None => Err(self.no_such_table(&table.name)),
                    Some(_) => Err(DbError::unsupported(
                        "RENAME TABLE of a table shadowed by a temporary table",
                        None,
                    )),
                };
            }
            // An earlier rename may have changed its constraints.
            let current = self.store.schema().layout(table.id);
            let current = Arc::clone(current.map_or(table, |layout| &layout.table));
            let action = Alter::Rename(Arc::clone(name));
            self.alter(session, &current, &[action], &mut Vec::new())?;
        }
        Ok(())
    }

    /// Creates a view, or replaces an existing one if `replaces` is set.
    fn create_view(
        &mut self,
        view: &View,
        if_not_exists: bool,
        or_replace: bool,
        replaces: bool,
    ) -> Result<(), DbError> {
        let name = &view.name;
        if replaces || or_replace {
            if self.store.schema().table(name).is_some() {
                let (database, name) = self.store.split_name(name);
                let message = self.store.flavor.not_a_view(database, name);
                return Err(errors::mysql(1347, "HY000", message));
            }
            if replaces && self.store.schema().view(name).is_none() {
                return Err(self.no_such_table(name));
            }
        } else if self.store.schema().view(name).is_some()
            || self.store.schema().table(name).is_some()
        {
            if if_not_exists {
                return Ok(());
            }
            return Err(table_exists_error(name));
        }
        let stamp = stamp::fresh();
        let view = Arc::new(View::clone(view));
        self.store
            .schema_mut()
            .put_view(&Arc::clone(&view.name), Some(view), stamp);
        Ok(())
    }

    /// Executes `DROP VIEW`.
    fn drop_view(
        &mut self,
        name: &Arc<str>,
        if_exists: bool,
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        if self.store.schema().view(name).is_none() {
            let (database, name) = self.store.split_name(name);
            let (code, message) = self.store.flavor.unknown_view(database, name);
            if !if_exists {
                return Err(errors::mysql(code, "42S02", message));
            }
            warnings.push((code, message));
            return Ok(());
        }
        let stamp = stamp::fresh();
        self.store.schema_mut().put_view(name, None, stamp);
        Ok(())
    }

    pub(crate) fn next_table_id(&mut self) -> TableId {
        let counters = self.store.world.counters_mut();
        counters.table += 1;
        TableId(counters.table)
    }

    pub(crate) fn next_index_id(&mut self) -> IndexId {
        let counters = self.store.world.counters_mut();
        counters.index += 1;
        IndexId(counters.index)
    }

    /// Checks the defaults of new or redefined columns. The binder cannot do so, because the server
    /// commits the open transaction first, and checks nothing if the table to create exists.
    pub(super) fn check_defaults(&self, columns: &[Column]) -> Result<(), DbError> {
        let flavor = self.store.flavor;
        columns.iter().try_for_each(|column| {
            check_timestamp_default(column, flavor.dialect(), flavor.has_wide_timestamps())
        })
    }

    pub(crate) fn create_table(
        &mut self,
        session: SessionId,
        table: &Table,
        if_not_exists: bool,
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        if self.table_exists(session, table) {
            if !if_not_exists {
                return Err(table_exists_error(&table.name));
            }
            warnings.push((1050, table_exists_error(&table.name).message.to_string()));
            return Ok(());
        }
        self.check_defaults(&table.columns)?;
        let mut table = table.clone();
        table.id = self.next_table_id();
        let id = table.id;
        let first = table.first_auto_increment;
        if table.temporary {
            self.put_temporary(session, &Arc::new(table))?;
        } else {
            add_foreign_key_indexes(&mut table);
            self.put_table(&Arc::new(table), None, Vec::new())?;
        }
        if let Some(first) = first.and_then(|n| i64::try_from(n).ok()).filter(|n| *n > 1) {
            self.store.set_next_auto_increment(id, first);
        }
        Ok(())
    }

    fn drop_tables(
        &mut self,
        session: SessionId,
        names: &[Arc<str>],
        if_exists: bool,
        temporary: bool,
        warnings: &mut Vec<(u16, String)>,
    ) -> Result<(), DbError> {
        let missing: Vec<String> = names
            .iter()
            .filter(|name| temporary || self.store.schema().table(name).is_none())
            .map(|name| self.store.qualified(name))
            .collect();
        // On MySQL the statement is atomic. MariaDB drops the tables that exist.
        let fails = !missing.is_empty() && !if_exists && !self.store.flavor.is_mariadb();
        for name in names.iter().filter(|_| !temporary && !fails) {
            let Some(layout) = self.store.schema().table(name).cloned() else {
                continue;
            };
            let checks = self.store.session(session).settings.foreign_key_checks;
            let children = if checks {
                self.store.schema().child_tables(name)
            } else {
                Vec::new()
            };
            if let Some((child, at)) = children
                .iter()
                .find(|(c, _)| !names.contains(&c.table.name))
            {
                if self.store.flavor.is_mariadb() {
                    let message =
                        "Cannot delete or update a parent row: a foreign key constraint fails";
                    return Err(errors::mysql(1451, "23000", message));
                }
                let constraint = &child.table.foreign_keys[*at].name;
                return Err(errors::mysql(
                    3730,
                    "HY000",
                    format!(
                        "Cannot drop table '{}' referenced by a foreign key constraint \
                         '{constraint}' on table '{}'.",
                        unqualified(name),
                        unqualified(&child.table.name)
                    ),
                ));
            }
            self.remove_table(&layout);
            self.store.schema_mut().remove_triggers(name);
        }
        if if_exists {
            let note = |names: String| (1051, format!("Unknown table '{names}'"));
            if !self.store.flavor.combines_missing_table_notes() {
                warnings.extend(missing.into_iter().map(note));
            } else if missing.is_empty() {
            } else {
                warnings.push(note(missing.join(",")));
            }
            return Ok(());
        }
        if missing.is_empty() {
            return Ok(());
        }
        let text = missing.join(",");
        Err(errors::mysql(
            1051,
            "42S02",
            format!("Unknown table '{text}'"),
        ))
    }

    pub(crate) fn remove_table(&mut self, layout: &Rc<TableLayout>) {
        let id = layout.table.id;
        let server = self.store.server();
        let mut record_refs = server.history.iter().chain(&server.garbage);
        if record_refs.any(|(table, ..)| *table == id) {
            let server = self.store.server_mut();
            server.history.retain(|(table, ..)| *table != id);
            server.garbage.retain(|(table, ..)| *table != id);
        }
        for index in &layout.indexes {
            self.store.drop_index(index.id);
        }
        self.store.drop_table_counters(layout.table.id);
        let stamp = stamp::fresh();
        self.store.schema_mut().remove(layout.table.id, stamp);
    }

    /// Adds a table to the schema and builds its new indexes from `rows`.
    pub(crate) fn put_table(
        &mut self,
        table: &Arc<Table>,
        old: Option<&TableLayout>,
        rows: Vec<(Row, u64)>,
    ) -> Result<(), DbError> {
        // Any existing snapshot is older than the index.
        let created = self.store.world.counters().commit + 1;
        let mut fresh: Vec<IndexId> = Vec::new();
        let count = table.indexes.len() + 1;
        let ids: Vec<IndexId> = (0..count).map(|_| self.next_index_id()).collect();
        let mut ids = ids.into_iter();
        let layout = TableLayout::new(table, old, created, || {
            let id = ids.next().unwrap_or(IndexId(0));
            fresh.push(id);
            id
        });
        for id in &fresh {
            // Advance the counter only if an index is created. A commit with no effect would
            // distinguish read views that see the same data.
            self.store.world.counters_mut().commit = created;
            self.store.create_index(table.id, *id);
        }
        if old.is_none() {
            let next = first_free_number(table, &rows);
            self.store.create_table_counters(table.id, next);
        }
        for (row, number) in &rows {
            for index in layout.indexes.iter().filter(|i| fresh.contains(&i.id)) {
                self.insert_index_record(&layout, index, row, *number)?;
            }
        }
        let stamp = stamp::fresh();
        self.store.schema_mut().put(layout, stamp);
        Ok(())
    }

    pub(crate) fn insert_index_record(
        &mut self,
        layout: &TableLayout,
        index: &IndexLayout,
        row: &Row,
        number: u64,
    ) -> Result<(), DbError> {
        let key = layout.key(index, row);
        let clustered = layout.is_clustered(index);
        let declared = index.declared_fields(&key);
        if index.unique && !declared.iter().any(crate::storage::key::KeyField::is_null) {
            let first = crate::storage::key::Key(declared.into());
            let found = self.store.records(index.id).iter_from(&first).next();
            if found.is_some_and(|(key, _)| key.starts_with(declared)) {
                let at = layout.indexes.iter().position(|i| i.id == index.id);
                let text = self.store.key_text(layout, at.unwrap_or(0), row);
                let name = &layout.table.name;
                return Err(errors::duplicate(
                    self.store.flavor,
                    name,
                    &index.name,
                    &text,
                ));
            }
        }
        let record = Record {
            newest: Version {
                row: if clustered {
                    row.clone()
                } else {
                    layout.index_values(index, row).into()
                },
                deleted: false,
                writer: Writer::Committed(number),
                trx_id: None,
            },
            older: Vec::new(),
            row_key: (!clustered).then(|| layout.key(layout.clustered(), row)),
        };
        self.store.put_record(index.id, key, record);
        Ok(())
    }

    /// Returns the committed rows of a table with their commit numbers. They cannot change, because
    /// the table is locked exclusively.
    pub(crate) fn committed_rows(&self, layout: &TableLayout) -> Vec<(Row, u64)> {
        let records = self.store.records(layout.clustered().id);
        let rows = records.iter().filter(|(_, r)| !r.newest.deleted);
        let row = |(_, record): (&crate::storage::key::Key, &Record)| {
            let number = match record.newest.writer {
                Writer::Committed(number) => number,
                Writer::Active(_) => 0,
            };
            (record.newest.row.clone(), number)
        };
        rows.map(row).collect()
    }
}

/// Returns the number that follows the greatest one in the `AUTO_INCREMENT` column of `rows`.
pub(super) fn first_free_number(table: &Table, rows: &[(Row, u64)]) -> i64 {
    let number = |(row, _): &(Row, u64)| row[table.auto_increment()?].as_int();
    let greatest = rows.iter().filter_map(number).fold(0, i64::max);
    greatest.saturating_add(1)
}

/// Adds an index for each foreign key that lacks one, named after the constraint or its first
/// column.
pub(crate) fn add_foreign_key_indexes(table: &mut Table) {
    for key in table.foreign_keys.clone() {
        let covered = table.indexes.iter().any(|index| {
            let columns: Vec<usize> = index.keys.iter().filter_map(|k| k.column()).collect();
            columns.starts_with(&key.columns)
        });
        if covered {
            continue;
        }
        let named = !key.name.is_empty()
            && !key
                .name
                .starts_with(&format!("{}_ibfk_", unqualified(&table.name)));
        let name = if named {
            Arc::clone(&key.name)
        } else {
            Arc::clone(&table.columns[key.columns[0]].name)
        };
        let part = |column: &usize| rowlock_sql_mysql_sqlite::catalog::IndexKey {
            part: rowlock_sql_mysql_sqlite::catalog::KeyPart::Column(*column),
            collation: table.columns[*column].collation,
            descending: false,
            prefix: None,
        };
        let keys = key.columns.iter().map(part).collect();
        table
            .indexes
            .push(rowlock_sql_mysql_sqlite::catalog::Index {
                name,
                keys,
                unique: false,
                primary: false,
                filter: None,
                on_conflict: rowlock_sql_mysql_sqlite::catalog::ConflictAction::Abort,
                from_constraint: true,
                is_implicit: true,
            });
    }
}

/// Returns the result set of `OPTIMIZE TABLE`, which InnoDB implements as a table rebuild.
fn optimize_result(table: &str) -> QueryResult {
    let row = |kind: &str, text: &str| {
        vec![
            Value::text(table),
            Value::text("optimize"),
            Value::text(kind),
            Value::text(text),
        ]
    };
    const NOTE: &str = "Table does not support optimize, doing recreate + analyze instead";
    super::show::text_result(
        &["Table", "Op", "Msg_type", "Msg_text"],
        vec![row("note", NOTE), row("status", "OK")],
    )
}

/// Returns error 1050 (`ER_TABLE_EXISTS_ERROR`).
pub(crate) fn table_exists_error(name: &str) -> DbError {
    let name = unqualified(name);
    errors::mysql(1050, "42S01", format!("Table '{name}' already exists"))
}
