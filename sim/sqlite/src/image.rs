//! An image: one state of the whole database file.
//!
//! SQLite has one writer at a time, and no connection sees a partial transaction, so the file can
//! be modeled as a value. A reader holds an image, a writer modifies a private image, and a commit
//! replaces the committed image with it. Tables are shared between images until they are modified
//! (copy-on-write).

use std::collections::BTreeMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::Digest;
use rowlock_model::{Row, Value};
use rowlock_sql_mysql_sqlite::catalog::{Catalog, Relation, Table, TableId, View, VirtualTable};
use rowlock_sql_mysql_sqlite::plan::trigger::Trigger;
use rowlock_sql_mysql_sqlite::types::{Affinity, DeclaredType};

use crate::rows::TableData;

/// The first table id used for temporary tables.
const FIRST_TEMPORARY: u32 = 1 << 31;

/// Returns whether a table is temporary, and thus private to one connection.
pub(super) fn is_temporary(table: TableId) -> bool {
    table.0 >= FIRST_TEMPORARY
}

/// The tables, indexes, views and triggers of a database.
#[derive(Clone, Debug, Default)]
pub(super) struct Schema {
    /// The tables by lowercase name, including the temporary tables of the current connection.
    pub(super) tables: BTreeMap<String, Arc<Table>>,
    pub(super) views: BTreeMap<String, Arc<View>>,
    /// The triggers in creation order.
    pub(super) triggers: Vec<Arc<Trigger>>,
    /// The rows of `sqlite_master` in creation order.
    pub(super) entries: Vec<SchemaEntry>,
    next_id: u32,
}

/// A row of `sqlite_master`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SchemaEntry {
    pub(super) kind: &'static str,
    pub(super) name: Arc<str>,
    pub(super) table: Arc<str>,
    /// The defining SQL. Indexes created for constraints have none.
    pub(super) sql: Option<Arc<str>>,
    /// Whether the entry belongs to `sqlite_temp_master`.
    pub(super) temporary: bool,
}

/// Returns the key under which a main table is stored while a temporary table of the same name
/// shadows it.
fn shadowed_key(lower: &str) -> String {
    format!("\0{lower}")
}

impl Schema {
    pub(super) fn table(&self, name: &str) -> Option<&Arc<Table>> {
        self.tables.get(&name.to_ascii_lowercase())
    }

    /// Returns the table that has an index with this name.
    pub(super) fn table_of_index(&self, name: &str) -> Option<&Arc<Table>> {
        let mut tables = self.tables.values();
        tables.find(|table| table.index(name).is_some())
    }

    /// Looks up a table in the main schema or, if `temporary` is set, in the temporary schema.
    pub(super) fn table_in(&self, name: &str, temporary: bool) -> Option<&Arc<Table>> {
        let lower = name.to_ascii_lowercase();
        let found = self.tables.get(&lower).filter(|t| t.temporary == temporary);
        found.or_else(|| {
            self.tables
                .get(&shadowed_key(&lower))
                .filter(|_| !temporary)
        })
    }

    /// Inserts a table, replacing the one with the same name in its schema.
    pub(super) fn put(&mut self, table: Arc<Table>) {
        let lower = table.name.to_ascii_lowercase();
        let first = self.tables.get(&lower).cloned();
        match first.filter(|first| first.temporary != table.temporary) {
            None => self.tables.insert(lower, table),
            Some(_) if !table.temporary => self.tables.insert(shadowed_key(&lower), table),
            Some(first) => {
                self.tables.insert(shadowed_key(&lower), first);
                self.tables.insert(lower, table)
            }
        };
    }

    /// Removes a table.
    pub(super) fn remove(&mut self, name: &str, temporary: bool) {
        let lower = name.to_ascii_lowercase();
        let hidden = self.tables.remove(&shadowed_key(&lower));
        let first = self.tables.get(&lower);
        // Otherwise the shadowed table was the one to remove.
        if first.is_some_and(|first| first.temporary == temporary) {
            self.tables.remove(&lower);
            if let Some(hidden) = hidden {
                self.tables.insert(lower, hidden);
            }
        }
    }

    pub(super) fn next_id(&mut self) -> TableId {
        self.next_id += 1;
        TableId(self.next_id)
    }

    /// Returns an id for a new temporary table. Each connection numbers its own, in a separate
    /// range.
    pub(super) fn next_temporary_id(&self) -> TableId {
        let temporary = self.tables.values().filter(|table| table.temporary);
        let last = temporary.map(|table| table.id.0).max();
        TableId(last.map_or(FIRST_TEMPORARY, |last| last + 1))
    }

    fn hash(&self, digest: &mut Digest) {
        for table in self.tables.values() {
            table.id.hash(digest);
            table.name.hash(digest);
            for column in &table.columns {
                column.name.hash(digest);
                column.ty.hash(digest);
            }
            for index in &table.indexes {
                index.name.hash(digest);
                index.unique.hash(digest);
            }
        }
        self.entries.hash(digest);
    }
}

/// The temporary tables of a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct TempTables {
    tables: Vec<(Arc<Table>, Rc<TableData>)>,
    entries: Vec<SchemaEntry>,
}

impl TempTables {
    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    pub(super) fn hash(&self, digest: &mut Digest) {
        self.entries.hash(digest);
        for (_, data) in &self.tables {
            digest.wide(data.digest());
        }
    }
}

/// A state of the database file.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) schema: Rc<Schema>,
    tables: BTreeMap<TableId, Rc<TableData>>,
    /// `PRAGMA user_version` and `PRAGMA application_id`.
    pub(super) header_fields: [i32; 2],
}

impl Image {
    /// Returns the image as a connection sees it, with its temporary tables shadowing the main
    /// tables.
    pub(super) fn with_temp_tables(mut self, temporary: &TempTables) -> Image {
        if temporary.is_empty() {
            return self;
        }
        let schema = Rc::make_mut(&mut self.schema);
        for (table, data) in &temporary.tables {
            schema.put(Arc::clone(table));
            self.tables.insert(table.id, Rc::clone(data));
        }
        schema.entries.extend(temporary.entries.iter().cloned());
        self
    }

    /// Splits a connection's view into the main image and its temporary tables. `file` is the
    /// previous main schema, and the same `Rc` is reused if that schema is unchanged.
    pub(super) fn split_temp_tables(mut self, file: &Rc<Schema>) -> (Image, TempTables) {
        if Rc::ptr_eq(&self.schema, file) {
            return (self, TempTables::default());
        }
        let is_own = |table: &&Arc<Table>| table.temporary;
        let own_tables: Vec<Arc<Table>> = self
            .schema
            .tables
            .values()
            .filter(is_own)
            .cloned()
            .collect();
        let schema = Rc::make_mut(&mut self.schema);
        let mut temporary = TempTables::default();
        for table in own_tables {
            schema.remove(&table.name, true);
            let data = self.tables.remove(&table.id).unwrap_or_default();
            temporary.tables.push((table, data));
        }
        temporary.entries = Vec::from_iter(schema.entries.extract_if(.., |e| e.temporary));
        let same = schema.entries == file.entries
            && schema.tables.len() == file.tables.len()
            && schema
                .tables
                .iter()
                .zip(&file.tables)
                .all(|(a, b)| Arc::ptr_eq(a.1, b.1))
            && schema.triggers.len() == file.triggers.len();
        if same {
            self.schema = Rc::clone(file);
        }
        (self, temporary)
    }

    pub(super) fn data(&self, table: TableId) -> &Rc<TableData> {
        match self.tables.get(&table) {
            Some(data) => data,
            None => panic!("{table:?} is read after it was dropped"),
        }
    }

    /// Returns the rows of a table for modification.
    pub(super) fn data_mut(&mut self, table: TableId) -> &mut TableData {
        Rc::make_mut(self.tables.entry(table).or_default())
    }

    pub(super) fn create(&mut self, table: TableId) {
        self.tables.insert(table, Rc::default());
    }

    pub(super) fn drop(&mut self, table: TableId) {
        self.tables.remove(&table);
    }

    pub(super) fn row(&self, table: TableId, rowid: i64) -> Option<&Row> {
        self.tables.get(&table)?.rows().get(&rowid)
    }

    /// Returns a digest of everything that a reader can see.
    pub(super) fn digest(&self) -> u128 {
        let mut digest = Digest::new(0x696d_6167);
        self.schema.hash(&mut digest);
        self.header_fields.hash(&mut digest);
        for (table, data) in &self.tables {
            table.hash(&mut digest);
            digest.wide(data.digest());
        }
        digest.finish128()
    }

    /// Returns the tables whose data differs between two images, compared by pointer identity.
    pub(super) fn changed_tables(&self, other: &Image) -> Vec<TableId> {
        let same = |table: &TableId, data: &Rc<TableData>| {
            other
                .tables
                .get(table)
                .is_some_and(|old| Rc::ptr_eq(old, data))
        };
        let mut changed: Vec<TableId> = self
            .tables
            .iter()
            .filter(|(table, data)| !same(table, data))
            .map(|(table, _)| *table)
            .collect();
        changed.extend(
            other
                .tables
                .keys()
                .filter(|table| !self.tables.contains_key(table)),
        );
        changed
    }
}

impl Catalog for Image {
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Relation> {
        let lower = name.to_ascii_lowercase();
        let space = schema.map(str::to_ascii_lowercase);
        let table = match space.as_deref() {
            None => self.schema.tables.get(&lower),
            Some("main") => self.schema.table_in(name, false),
            Some("temp") => self.schema.table_in(name, true),
            Some(_) => return None,
        };
        if let Some(table) = table {
            return Some(Relation::Table(Arc::clone(table)));
        }
        let is_temp = space.as_deref() == Some("temp");
        if let Some(view) = self.schema.views.get(&lower).filter(|_| !is_temp) {
            return Some(Relation::View(Arc::clone(view)));
        }
        let master = |name| Some(Relation::Virtual(Arc::new(master_table(name))));
        match &*lower {
            "sqlite_temp_master" | "sqlite_temp_schema" => master(TEMP_MASTER),
            "sqlite_master" | "sqlite_schema" if is_temp => master(TEMP_MASTER),
            "sqlite_master" | "sqlite_schema" => master(MASTER),
            _ => None,
        }
    }

    fn database(&self) -> &str {
        "main"
    }
}

/// The name of the table that lists the main schema.
const MASTER: &str = "sqlite_master";
/// The name of the table that lists the temporary schema.
const TEMP_MASTER: &str = "sqlite_temp_master";

/// Returns the definition of `sqlite_master`, without the `rootpage` column.
fn master_table(name: &str) -> VirtualTable {
    let text = || DeclaredType::Sqlite {
        name: "TEXT".into(),
        affinity: Affinity::Text,
    };
    let columns = ["type", "name", "tbl_name", "sql"];
    VirtualTable {
        name: name.into(),
        columns: columns.map(|name| (name.into(), text())).to_vec(),
        ..VirtualTable::default()
    }
}

/// Returns the rows of `sqlite_master` or `sqlite_temp_master`, or `None` for any other table.
pub(super) fn master_rows(schema: &Schema, table: &str) -> Option<Vec<Row>> {
    let row = |entry: &SchemaEntry| -> Row {
        Arc::from([
            Value::text(entry.kind),
            Value::Text(entry.name.clone()),
            Value::Text(entry.table.clone()),
            entry.sql.clone().map_or(Value::Null, Value::Text),
        ])
    };
    let temporary = match table {
        MASTER => false,
        TEMP_MASTER => true,
        _ => return None,
    };
    let visible = schema.entries.iter().filter(|e| e.temporary == temporary);
    Some(visible.map(row).collect())
}
