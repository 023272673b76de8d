//! Reads the committed contents of the user's tables.

use std::sync::Arc;

use rowlock_model::sql_text::is_named;
use rowlock_model::{DbError, ErrorClass, Row};
use rowlock_oracle::Table;

use super::Halt;
use super::execution::Execution;
use super::restore::SavedRows;

/// Returns a query whose one value depends on all rows of a PostgreSQL table, but not on their order.
pub(crate) fn postgres_checksum(item: &str) -> String {
    format!("SELECT coalesce(sum(hashtextextended(ROW(t.*)::text, 0)), 0)::text FROM ONLY {item} t")
}

fn unreadable(error: DbError) -> Halt {
    match error.class {
        ErrorClass::ConnectionLost => Halt::server("cannot read the tables")(error),
        _ => Halt::Limit(format!("the tables cannot be read: {error}")),
    }
}

impl Execution<'_> {
    /// Returns whether the run may have written to the table `name`, which may be qualified with a
    /// schema.
    fn may_have_written_to(&self, name: &str) -> bool {
        let is_written =
            |saved: &SavedRows| saved.written.iter().any(|table| is_named(name, table));
        self.saved.as_ref().is_none_or(is_written)
    }

    /// Returns the name of each table, with the SQL that refers to the table in a `FROM` clause.
    pub(crate) fn list_tables(&mut self) -> Result<Vec<(String, String)>, DbError> {
        if let Some(items) = self.saved.as_ref().and_then(|saved| saved.items.as_ref()) {
            return Ok(items.to_vec());
        }
        let sql = self.database.dbms.info().tables;
        let result = self.try_query(sql)?;
        let rows = result.rows.iter();
        let items = Vec::from_iter(rows.map(|row| (row[0].to_string(), row[1].to_string())));
        if let Some(saved) = &mut self.saved {
            saved.items = Some(items.as_slice().into());
        }
        Ok(items)
    }

    /// Returns the initial contents of all tables, and caches them for later runs. The run must not
    /// have written anything yet.
    pub(crate) fn initial_tables(&mut self) -> Result<Arc<[Table]>, Halt> {
        if let Some(tables) = self.saved.as_ref().and_then(|saved| saved.tables.clone()) {
            return Ok(tables);
        }
        let tables: Arc<[Table]> = self.tables()?.into();
        if let Some(saved) = &mut self.saved {
            saved.tables = Some(Arc::clone(&tables));
        }
        Ok(tables)
    }

    /// Returns all tables, sorted by name.
    pub(crate) fn tables(&mut self) -> Result<Vec<Table>, Halt> {
        self.tables_named(|_| true)
    }

    /// Returns the tables whose names satisfy `is_wanted`.
    pub(crate) fn tables_named(
        &mut self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<Table>, Halt> {
        let mut tables = Vec::new();
        let initial = self.saved.as_ref().and_then(|saved| saved.tables.clone());
        let listed = self.list_tables().map_err(unreadable)?.into_iter();
        for (at, (name, item)) in listed.enumerate().filter(|(_, (name, _))| is_wanted(name)) {
            if let Some(initial) = initial
                .as_ref()
                .filter(|_| !self.may_have_written_to(&name))
            {
                tables.push(initial[at].clone());
                continue;
            }
            let result = self.try_query(&format!("SELECT * FROM {item}"));
            let result = result.map_err(unreadable)?;
            tables.push(Table {
                name: name.into(),
                columns: result.columns.iter().map(|c| c.name.clone()).collect(),
                rows: result.rows.to_vec(),
            });
        }
        Ok(tables)
    }

    /// Returns a fingerprint of all tables that changes when a write is committed, or `None` if a
    /// table is locked. On MySQL, it does not change if a write stores the values that a row
    /// already had.
    pub(crate) fn data_version(&mut self) -> Option<Vec<Row>> {
        let tables = self.list_tables().ok()?;
        self.version_of(tables)
    }

    /// Like [`data_version`](Self::data_version), for the tables that the run may have written.
    pub(crate) fn written_version(&mut self) -> Option<Vec<Row>> {
        let mut tables = self.list_tables().ok()?;
        tables.retain(|(name, _)| self.may_have_written_to(name));
        self.version_of(tables)
    }

    fn version_of(&mut self, tables: Vec<(String, String)>) -> Option<Vec<Row>> {
        let items = Vec::from_iter(tables.into_iter().map(|(_, item)| item));
        if items.is_empty() {
            return Some(Vec::new());
        }
        let sql = (self.database.dbms.info().data_version)(&items);
        let rows = self.try_query(&sql).ok()?.rows.to_vec();
        // MySQL reports a table that it cannot read with a warning and no checksum.
        rows.iter().all(|row| !row[1].is_null()).then_some(rows)
    }
}
