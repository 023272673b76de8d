//! Maintains `sqlite_sequence`, which holds the largest rowid ever used by each `AUTOINCREMENT`
//! table. It is an ordinary table that programs can read, update and delete from.

use std::sync::Arc;

use rowlock_model::{Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Table, TableId};
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::plan::Ddl;
use rowlock_sql_mysql_sqlite::value::as_int_truncated;

use crate::exec::Exec;
use crate::image::SchemaEntry;

/// The table name.
pub(super) const NAME: &str = "sqlite_sequence";

const DEFINITION: &str = "CREATE TABLE sqlite_sequence(name,seq)";

impl Exec<'_> {
    /// Creates `sqlite_sequence` when the first table needs it.
    pub(super) fn create_sequence(&mut self) -> Result<(), Stop> {
        if self.image.schema.table_in(NAME, false).is_some() {
            return Ok(());
        }
        let Ddl::CreateTable { mut table, .. } = self.reparse(DEFINITION)? else {
            panic!("the definition of sqlite_sequence should be a CREATE TABLE")
        };
        table.id = self.schema_mut().next_id();
        self.image.create(table.id);
        self.schema_mut().put(Arc::new(*table));
        self.schema_mut().entries.push(SchemaEntry {
            kind: "table",
            name: NAME.into(),
            table: NAME.into(),
            sql: Some(DEFINITION.into()),
            temporary: false,
        });
        Ok(())
    }

    /// Returns the id of `sqlite_sequence`, and the rowid and value of a table's entry if it has
    /// one.
    fn sequence_entry(&self, table: &str) -> Option<(TableId, Option<(i64, i64)>)> {
        let sequences = self.image.schema.table_in(NAME, false)?.id;
        let is_match = |row: &Row| matches!(&row[0], Value::Text(name) if &**name == table);
        let rows = self.image.data(sequences).rows();
        let found = rows.iter().find(|(_, row)| is_match(row));
        let number = found.map(|(rowid, row)| (*rowid, as_int_truncated(&row[1])));
        Some((sequences, number))
    }

    /// Returns the largest rowid that the table has ever used.
    pub(super) fn max_used_rowid(&self, table: &Table) -> i64 {
        let found = self
            .sequence_entry(&table.name)
            .and_then(|(_, number)| number);
        found.map_or(0, |(_, number)| number)
    }

    /// Records that the table has used this rowid.
    pub(super) fn record_rowid(&mut self, table: &Table, number: i64) {
        if !table.autoincrement {
            return;
        }
        let Some((sequences, found)) = self.sequence_entry(&table.name) else {
            return;
        };
        if found.is_some_and(|(_, old)| old >= number) {
            return;
        }
        let rows = self.image.data_mut(sequences);
        let last = rows.rows().last().map_or(0, |(rowid, _)| *rowid);
        let entry_rowid = found.map_or(last + 1, |(rowid, _)| rowid);
        let row = Row::from([Value::Text(table.name.clone()), Value::Int(number)]);
        rows.insert(entry_rowid, row);
        self.writes.insert(sequences);
    }

    /// Updates the entry of a renamed table.
    pub(super) fn rename_sequence(&mut self, old: &str, new: &Arc<str>) {
        if let Some((sequences, Some((rowid, number)))) = self.sequence_entry(old) {
            let row = Row::from([Value::Text(Arc::clone(new)), Value::Int(number)]);
            self.image.data_mut(sequences).insert(rowid, row);
        }
    }

    /// Removes the entry of a dropped table.
    pub(super) fn drop_sequence(&mut self, table: &str) {
        if let Some((sequences, Some((rowid, _)))) = self.sequence_entry(table) {
            self.image.data_mut(sequences).remove(rowid);
        }
    }
}
