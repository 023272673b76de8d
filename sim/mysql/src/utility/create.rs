//! `CREATE TABLE .. SELECT` and temporary tables. A temporary table is visible to one session only
//! and needs no locks.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::observation::Observed;
use rowlock_engine::stamp;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, QueryResult, Row};
use rowlock_sql_mysql_sqlite::catalog::{Table, TableId};
use rowlock_sql_mysql_sqlite::exec::assign::coerce_for_storage;
use rowlock_sql_mysql_sqlite::exec::storage::{NewRow, Storage};
use rowlock_sql_mysql_sqlite::plan::query::{OutputColumn, Query};

use crate::database::MySql;
use crate::exec::execute::UsedTables;
use crate::exec::handler::{Handler, StatementInfo};
use crate::session::state::InfoMessage;
use crate::session::statement::{Interrupt, notices, stop_to_interrupt};
use crate::storage::journal::StatementJournal;
use crate::storage::layout::{IndexId, TableLayout};

impl MySql {
    /// Executes `CREATE TABLE .. SELECT`. The source is read as for `INSERT .. SELECT`, and a
    /// non-temporary table becomes visible only once it contains all rows.
    pub(crate) fn create_table_as_select(
        &mut self,
        session: SessionId,
        table: &Table,
        query: &Query,
        if_not_exists: bool,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        if self.table_exists(session, table) {
            self.create_table(session, table, if_not_exists, &mut journal.warnings)?;
            return Ok(QueryResult::tag("CREATE TABLE"));
        }
        self.check_defaults(&table.columns)?;
        let info = StatementInfo {
            writes: true,
            ..StatementInfo::default()
        };
        let dialect = self.store.flavor.dialect();
        let selected = self.execute(
            session,
            &[],
            (info, UsedTables::default()),
            journal,
            |executor| executor.rows_to_store(query),
        )?;
        let mut rows: Vec<Row> = Vec::new();
        for (number, values) in selected.iter().enumerate() {
            let mut row = Vec::new();
            for column in &table.columns {
                let same = |c: &OutputColumn| c.name.eq_ignore_ascii_case(&column.name);
                let value = match query.columns.iter().position(same) {
                    Some(at) => {
                        coerce_for_storage(column, values[at].clone(), true, number + 1, dialect)?
                    }
                    None => self.new_column_value(session, column)?,
                };
                row.push(value);
            }
            rows.push(row.into());
        }
        let count = rows.len();
        let mut new_table = table.clone();
        new_table.id = self.next_table_id();
        let new_table = Arc::new(new_table);
        if table.temporary {
            self.put_temporary(session, &new_table)?;
        } else {
            self.put_table(&new_table, None, Vec::new())?;
        }
        let before = self.store.trx(session).undo.len();
        if let Err(error) = self.populate_new_table(session, &new_table, rows) {
            self.store.rollback_to(session, before);
            let layout = self.store.layout(new_table.id);
            self.remove_table(&layout);
            return Err(error);
        }
        let state = self.store.session_mut(session);
        state.row_count = count as i64;
        state.info_message = InfoMessage::Records {
            records: count as u64,
            warnings: journal.warnings.len(),
        };
        Ok(QueryResult {
            affected: count as u64,
            notices: notices(journal),
            ..QueryResult::tag("CREATE TABLE")
        })
    }

    pub(crate) fn table_exists(&self, session: SessionId, table: &Table) -> bool {
        if table.temporary {
            self.store
                .schema()
                .temporary(session, &table.name)
                .is_some()
        } else {
            self.store.schema().table(&table.name).is_some()
        }
    }

    /// Creates an empty temporary table.
    pub(crate) fn put_temporary(
        &mut self,
        session: SessionId,
        table: &Arc<Table>,
    ) -> Result<(), DbError> {
        if !table.foreign_keys.is_empty() {
            return Err(DbError::unsupported(
                "foreign keys on a temporary table",
                None,
            ));
        }
        self.store.observe(Observed::Sessions);
        let created = self.store.world.counters_mut().commit;
        let ids: Vec<IndexId> = (0..=table.indexes.len())
            .map(|_| self.next_index_id())
            .collect();
        let mut ids = ids.into_iter();
        let layout = TableLayout::new(table, None, created, || ids.next().unwrap_or(IndexId(0)));
        for index in &layout.indexes {
            self.store.create_index(table.id, index.id);
        }
        self.store.create_table_counters(table.id, 1);
        let stamp = stamp::fresh();
        self.store
            .schema_mut()
            .put_temporary(session, layout, stamp);
        Ok(())
    }

    /// Inserts rows into a table that no other session can see. The inserts roll back with the
    /// transaction.
    fn populate_new_table(
        &mut self,
        session: SessionId,
        table: &Arc<Table>,
        rows: Vec<Row>,
    ) -> Result<(), Interrupt> {
        let mut journal = StatementJournal::new(self.store.now_unrecorded());
        let mut handler = Handler {
            store: &mut self.store,
            journal: &mut journal,
            session,
            args: &[],
            info: StatementInfo {
                writes: true,
                ..StatementInfo::default()
            },
            waiting: None,
            invocation: None,
        };
        for row in rows {
            let new = NewRow {
                values: row.to_vec(),
                rowid: None,
            };
            handler
                .insert(table, new, None, &[])
                .map_err(|stop| stop_to_interrupt(stop, None))?;
        }
        Ok(())
    }

    /// Drops the temporary tables of a session that is ending.
    pub(crate) fn drop_temporaries(&mut self, session: SessionId) {
        let temporary_tables = self.store.schema().temporary_tables(session);
        let temporary_tables: Vec<TableId> = temporary_tables.map(|(_, id)| id).collect();
        for id in temporary_tables {
            let layout = self.store.layout(id);
            self.remove_table(&layout);
        }
    }

    /// Drops a temporary table and removes its entries from the transaction's undo log.
    pub(crate) fn remove_temporary(&mut self, session: SessionId, layout: &Rc<TableLayout>) {
        let id = layout.table.id;
        let removed: Vec<usize> = self
            .store
            .trx(session)
            .undo
            .iter()
            .enumerate()
            .filter(|(_, change)| change.record_ref().0 == id)
            .map(|(at, _)| at)
            .collect();
        if !removed.is_empty() {
            let should_retain = |change: &crate::txn::trx::Undo| change.record_ref().0 != id;
            self.store.trx_mut(session).undo.retain(should_retain);
            for savepoint in &mut self.store.session_mut(session).savepoints {
                let changes = savepoint.undo_len.iter_mut();
                changes.for_each(|n| *n -= removed.iter().filter(|at| **at < *n).count());
            }
        }
        self.remove_table(layout);
    }
}
