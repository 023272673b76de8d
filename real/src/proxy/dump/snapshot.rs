//! Reads the rows of a database through a connection of the application or of its tests, so that
//! the uncommitted rows of that connection are included. It sends only queries, and so changes
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_oracle::Table;

use super::{BATCH_ROWS, Query, mysql};

/// The number of rows of one table above which a database is not copied.
const MAX_ROWS: usize = 1_000_000;

/// The maximum number of SQL expressions that `evaluate` combines into one query. SQLite allows at
/// most 500 terms in a compound `SELECT`.
const EXPRESSIONS_PER_QUERY: usize = 200;

/// Lists the table, the name and the type of each column that can be inserted into, the table's
/// qualified name, and whether the column is `GENERATED ALWAYS AS IDENTITY`.
const POSTGRES_COLUMNS: &str = "
SELECT relname::text, attname::text, atttypid::regtype::text,
    relnamespace::regnamespace::text || '.' || quote_ident(relname), (attidentity = 'a')::int::text
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute ON attrelid = c.oid
WHERE c.oid >= 16384 AND relkind = 'r' AND relpersistence <> 't'
    AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    AND c.oid NOT IN (SELECT objid FROM pg_catalog.pg_depend WHERE objid >= 16384 AND deptype = 'e')
ORDER BY 4, attnum";

/// Lists the sequences, the functions that can write, and the indexes.
const POSTGRES_OBJECTS: &str = "
SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'INDEX' END,
    relnamespace::regnamespace::text || '.' || quote_ident(relname)
FROM pg_catalog.pg_class
WHERE oid >= 16384 AND relkind IN ('S', 'i') AND relpersistence <> 't'
    AND relnamespace <> 'pg_toast'::regnamespace
UNION ALL
SELECT 'FUNCTION', proname::text FROM pg_catalog.pg_proc
WHERE oid >= 16384 AND provolatile = 'v'
    AND oid NOT IN (SELECT objid FROM pg_catalog.pg_depend WHERE objid >= 16384 AND deptype = 'e')
ORDER BY 1, 2";

/// Lists the columns of SQLite's tables, in the same form as [`POSTGRES_COLUMNS`]. However, the
/// qualified name is empty, and the last value is whether the column is part of the primary key.
const SQLITE_COLUMNS: &str = "
SELECT m.name, c.name, lower(c.type), '', CAST(c.pk > 0 AS text)
FROM sqlite_master m, pragma_table_info(m.name) c WHERE m.type = 'table' ORDER BY 1, c.cid";

/// The table in which SQLite keeps the last key of each `AUTOINCREMENT` column.
const SQLITE_SEQUENCES: &str = "sqlite_sequence";

/// A description of a database's schema. It has the tables with their columns, and a list of other
/// objects, such as indexes and functions. Comparing two catalogs shows whether the schema has
/// changed.
#[derive(Clone, Debug)]
pub struct Catalog {
    dialect: Dialect,
    tables: Vec<CatalogTable>,
    /// The objects other than tables, such as sequences, indexes and functions. Each entry is the
    /// kind and the name of an object.
    objects: Vec<Vec<String>>,
    /// Maps the qualified name of a table or sequence to the qualified name of the copy from which
    /// its contents are read. There are entries only if the tests work on copies in another schema.
    origins: BTreeMap<String, String>,
    conversions: Vec<Conversion>,
}

/// A rule for converting the values of a SQLite column to the notation of another database. The
/// fields are the table, the column, and the SQLite expression that returns the converted value.
pub type Conversion = (String, String, String);

/// Two catalogs are equal if they have the same dialect, tables and other objects. It does not
/// matter whether their rows are read from copies in another schema, or are converted.
impl PartialEq for Catalog {
    fn eq(&self, other: &Catalog) -> bool {
        (self.dialect, &self.tables, &self.objects)
            == (other.dialect, &other.tables, &other.objects)
    }
}

/// The contents of a database, as [`Catalog::rows`] reads them.
#[derive(Debug, Default)]
pub struct Rows<'a> {
    /// A script that inserts the rows of all tables that have at most 1,000 rows. It must run with
    /// foreign keys and triggers turned off.
    pub script: String,
    /// The tables that have more than 1,000 rows, whose rows are not in `script`. Each comes with a
    /// fingerprint that changes when its rows change.
    pub large: Vec<(&'a CatalogTable, String)>,
    /// A script that restores the current values of the sequences, with one statement for each
    /// sequence.
    pub sequences: String,
}

/// A table in a [`Catalog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogTable {
    /// The rows that the catalog query has returned for this table, one for each column. There is
    /// at least one. Each row starts with the table's name, the column's name and the column's
    /// type.
    columns: Vec<Vec<String>>,
}

impl CatalogTable {
    /// Returns the name of the table, without a schema and without quotes.
    pub fn name(&self) -> &str {
        &self.columns[0][0]
    }

    /// Returns the names of the columns that can be inserted into.
    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| &*column[1])
    }

    /// Returns the names of the columns whose type is `timestamp` or `datetime`.
    pub fn timestamp_columns(&self) -> impl Iterator<Item = &str> {
        let is_timestamp = |column: &&Vec<String>| {
            let name = column[2].split([' ', '(']).next();
            matches!(name, Some("timestamp" | "datetime"))
        };
        let columns = self.columns.iter().filter(is_timestamp);
        columns.map(|column| &*column[1])
    }

    /// Returns the names of the columns whose values the built-in check `no race` compares between
    /// runs. `ignore` lists the tables and columns that are excluded from that comparison.
    pub fn compared_columns(&self, ignore: &[String]) -> Vec<Arc<str>> {
        let table = Table {
            name: self.name().into(),
            columns: self.columns().map(Arc::from).collect(),
            rows: Vec::new(),
        };
        rowlock_oracle::compared_columns(&table, ignore)
    }

    /// Returns the columns that the catalog query has flagged. On PostgreSQL these are the columns
    /// that are `GENERATED ALWAYS AS IDENTITY`, and on SQLite those of the primary key.
    fn flagged(&self) -> impl Iterator<Item = &Vec<String>> {
        self.columns.iter().filter(|column| column[4] == "1")
    }
}

fn quote(name: &str, dialect: Dialect) -> String {
    match dialect {
        Dialect::MySql | Dialect::MariaDb => crate::harness::mysql::quote_identifier(name),
        Dialect::Postgres | Dialect::Sqlite => format!("\"{}\"", name.replace('"', "\"\"")),
    }
}

/// Removes the prefix `schema` from a qualified PostgreSQL name, so that `public.job` becomes
/// `job`. Returns `None` if the name is in another schema.
fn name_in<'a>(qualified: &'a str, schema: &str) -> Option<&'a str> {
    let quoted = || qualified.strip_prefix(&quote(schema, Dialect::Postgres));
    let rest = qualified.strip_prefix(schema).or_else(quoted)?;
    rest.strip_prefix('.')
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Runs a query, and fails unless each row has `width` columns. The check is needed because `query`
/// may relay the rows from another process.
fn rows_of(query: Query<'_>, sql: &str, width: usize) -> Result<Vec<Vec<String>>, String> {
    let rows = query(sql)?;
    if rows.iter().all(|row| row.len() == width) {
        Ok(rows)
    } else {
        Err(
            "a query of Rowlock has returned the wrong number of columns; this is a bug in \
             Rowlock; please report it"
                .to_owned(),
        )
    }
}

/// Returns the value of each expression.
fn evaluate(query: Query<'_>, expressions: &[String]) -> Result<Vec<String>, String> {
    let mut values = Vec::new();
    for chunk in expressions.chunks(EXPRESSIONS_PER_QUERY) {
        let sql = format!("SELECT {}", chunk.join(", "));
        values.extend(rows_of(query, &sql, chunk.len())?.concat());
    }
    Ok(values)
}

impl Catalog {
    /// Reads the catalog. For [`Dialect::MySql`], it finds out whether the server is MariaDB.
    ///
    /// # Errors
    /// Returns the message of a query that has failed.
    pub fn read(mut dialect: Dialect, query: Query<'_>) -> Result<Catalog, String> {
        let (columns, objects) = match dialect {
            Dialect::Postgres => (
                rows_of(query, POSTGRES_COLUMNS, 5)?,
                rows_of(query, POSTGRES_OBJECTS, 2)?,
            ),
            Dialect::Sqlite => (rows_of(query, SQLITE_COLUMNS, 5)?, Vec::new()),
            Dialect::MySql | Dialect::MariaDb => {
                if query("SELECT VERSION()")?
                    .concat()
                    .concat()
                    .contains("MariaDB")
                {
                    dialect = Dialect::MariaDb;
                }
                (
                    rows_of(query, mysql::COLUMNS, 3)?,
                    rows_of(query, mysql::OBJECTS[1], 2)?,
                )
            }
        };
        let tables = columns.chunk_by(|a, b| (&a[0], a.get(3)) == (&b[0], b.get(3)));
        let tables = tables.map(|columns| CatalogTable {
            columns: columns.to_vec(),
        });
        Ok(Catalog {
            dialect,
            tables: tables.collect(),
            objects,
            origins: BTreeMap::new(),
            conversions: Vec::new(),
        })
    }

    /// Returns this catalog with `conversions`, which are SQL expressions that are read in place of
    /// some SQLite columns, in order to convert their values for another database.
    #[must_use]
    pub fn with_conversions(self, conversions: Vec<Conversion>) -> Catalog {
        Catalog {
            conversions,
            ..self
        }
    }

    /// Detects whether the tests work on a copy of this catalog's tables in another PostgreSQL
    /// schema. Some test runners make such a copy for each worker.
    ///
    /// `current` is the catalog as it is now, and `schemas` is the search path. This examines the
    /// first schema on that path that has tables. If that schema is new, and contains tables or
    /// sequences with the same names as in this catalog, the result is this catalog, changed to
    /// read their contents from there. Otherwise it is `None`.
    pub fn copied_to(&self, current: &Catalog, schemas: &[String]) -> Option<Catalog> {
        let has_tables = |catalog: &Catalog, schema: &str| {
            let mut names = catalog.tables.iter().filter_map(|t| t.columns[0].get(3));
            names.any(|name| name_in(name, schema).is_some())
        };
        let schema = schemas.iter().find(|schema| has_tables(current, schema))?;
        if has_tables(self, schema) {
            return None;
        }
        let mut origins = BTreeMap::new();
        for copy in current.relations() {
            let Some(name) = name_in(copy, schema) else {
                continue;
            };
            let suffix = format!(".{name}");
            let originals = self.relations().filter(|name| name.ends_with(&suffix));
            origins.extend(
                originals
                    .take(1)
                    .map(|name| (name.to_owned(), copy.to_owned())),
            );
        }
        (!origins.is_empty()).then(|| Catalog {
            origins,
            ..self.clone()
        })
    }

    /// Returns the qualified names of the tables and sequences of PostgreSQL.
    fn relations(&self) -> impl Iterator<Item = &str> {
        let tables = self.tables.iter().filter_map(|t| t.columns[0].get(3));
        tables
            .map(String::as_str)
            .chain(self.objects_of("SEQUENCE"))
    }

    /// Returns the qualified name of the table or sequence from which the contents of `name` are
    /// read. That is `name` itself, unless the tests work on a copy in another schema.
    fn origin<'a>(&'a self, name: &'a str) -> &'a str {
        self.origins.get(name).map_or(name, String::as_str)
    }

    /// Returns the kind of the database.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Returns the tables of the database, sorted by name.
    pub fn tables(&self) -> &[CatalogTable] {
        &self.tables
    }

    /// Returns the names of the stored functions and procedures that may write.
    pub fn routines(&self) -> impl Iterator<Item = &str> {
        self.objects_of("FUNCTION")
            .chain(self.objects_of("PROCEDURE"))
    }

    fn objects_of(&self, kind: &'static str) -> impl Iterator<Item = &str> {
        let objects = self.objects.iter().filter(move |object| object[0] == kind);
        objects.map(|object| &*object[1])
    }

    /// Returns the script that creates the objects of a MySQL or MariaDB database, without rows.
    ///
    /// # Errors
    /// Returns the message of a query that has failed.
    pub fn mysql_schema(query: Query<'_>) -> Result<String, String> {
        mysql::objects(query, &[])
    }

    /// Reads the current rows of the tables that satisfy `wanted`. `target` is the dialect in which
    /// the returned scripts are written. It can differ from the dialect of the database only if the
    /// database is SQLite.
    ///
    /// # Errors
    /// Returns the message of a query that has failed, or names a table with more than a million
    /// rows.
    pub fn rows(
        &self,
        wanted: &dyn Fn(&CatalogTable) -> bool,
        target: Dialect,
        query: Query<'_>,
    ) -> Result<Rows<'_>, String> {
        let tables = Vec::from_iter(self.tables.iter().filter(|table| wanted(table)));
        let count = |table: &&CatalogTable| {
            let item = self.item(table);
            let limit = MAX_ROWS + 1;
            format!("(SELECT count(*) FROM (SELECT 1 FROM {item} LIMIT {limit}) AS t)")
        };
        let counts = evaluate(query, &Vec::from_iter(tables.iter().map(count)))?;
        let mut rows = Rows::default();
        for (&table, count) in tables.iter().zip(counts) {
            match count.parse::<usize>() {
                Ok(0) => {}
                Ok(..=BATCH_ROWS) => rows.script += &self.inserts(table, target, query)?,
                Ok(..=MAX_ROWS) => rows.large.push((table, self.version(table, query)?)),
                _ => {
                    return Err(format!(
                        "`{}` has more than a million rows, which is too many to copy; use less \
                         test data",
                        table.name()
                    ));
                }
            }
        }
        let sequences = match (self.dialect, target) {
            (Dialect::Postgres, _) => {
                let restore = |name| set_sequence(name, self.origin(name));
                Vec::from_iter(self.objects_of("SEQUENCE").map(restore))
            }
            (Dialect::Sqlite, Dialect::Postgres) => {
                Vec::from_iter(tables.iter().filter_map(|table| self.set_serial(table)))
            }
            _ => Vec::new(),
        };
        let sequences = evaluate(query, &sequences)?;
        let calls = sequences.iter().map(|call| format!("SELECT {call};\n"));
        rows.sequences = calls.collect();
        Ok(rows)
    }

    /// Returns a script in the dialect `target` that inserts the current rows of `table`. `target`
    /// can differ from the dialect of the database only if the database is SQLite.
    ///
    /// # Errors
    /// Returns the message of a query that has failed.
    pub fn inserts(
        &self,
        table: &CatalogTable,
        target: Dialect,
        query: Query<'_>,
    ) -> Result<String, String> {
        if let Dialect::MySql | Dialect::MariaDb = self.dialect {
            return mysql::inserts(query, &self.item(table), &Vec::from_iter(&table.columns));
        }
        // Every value is a string, which the server converts to the type of its column.
        let value = |column: &str| {
            let mut conversions = self.conversions.iter();
            let name =
                match conversions.find(|entry| (&*entry.0, &*entry.1) == (table.name(), column)) {
                    Some((.., expression)) => format!("({expression})"),
                    None => quote(column, self.dialect),
                };
            let (bytes, text) = match (self.dialect, target) {
                (Dialect::Postgres, _) => return format!("quote_nullable({name}::text)"),
                (_, Dialect::Postgres) => (r"'''\x'", format!("CAST({name} AS text)")),
                _ => ("'x'''", format!(r"replace({name}, '\', '\\')")),
            };
            format!(
                "CASE typeof({name}) WHEN 'blob' THEN {bytes} || hex({name}) || '''' \
                 ELSE quote({text}) END"
            )
        };
        let values = Vec::from_iter(table.columns().map(value)).join(", ");
        let rows = query(&format!("SELECT {values} FROM {}", self.item(table)))?;
        let rows = Vec::from_iter(rows.iter().map(|row| format!("({})", row.join(", "))));
        let columns = Vec::from_iter(table.columns().map(|name| quote(name, target))).join(", ");
        let (name, clause) = match (self.dialect, table.flagged().next()) {
            (Dialect::Postgres, None) => (table.columns[0][3].clone(), ""),
            (Dialect::Postgres, _) => (table.columns[0][3].clone(), " OVERRIDING SYSTEM VALUE"),
            _ => (quote(table.name(), target), ""),
        };
        let insert = |batch: &[String]| {
            let batch = batch.join(",\n");
            format!("INSERT INTO {name} ({columns}){clause} VALUES\n{batch};\n")
        };
        Ok(rows.chunks(BATCH_ROWS).map(insert).collect())
    }

    /// Returns a fingerprint of a table that changes when its rows change. Computing it is faster
    /// than reading the rows.
    fn version(&self, table: &CatalogTable, query: Query<'_>) -> Result<String, String> {
        let literals = |separator| {
            let literal = |name| format!("quote({})", quote(name, self.dialect));
            Vec::from_iter(table.columns().map(literal)).join(separator)
        };
        let values = match self.dialect {
            // A write makes a row version with another address or transaction, and `TRUNCATE` makes
            // another file (PostgreSQL manual, "System Columns").
            Dialect::Postgres => format!(
                "sum(hashtext(xmin::text || ctid::text))::text, pg_relation_filenode({})::text",
                literal(self.origin(&table.columns[0][3]))
            ),
            Dialect::MySql | Dialect::MariaDb => {
                let row = literals(" AS BINARY), CAST(");
                format!("sum(crc32(concat_ws(',', CAST({row} AS BINARY))))")
            }
            // SQLite has no hash function, so the values are concatenated instead.
            Dialect::Sqlite => format!("group_concat({})", literals(" || ',' || ")),
        };
        let sql = format!("SELECT count(*), {values} FROM {}", self.item(table));
        Ok(query(&sql)?.concat().join(" "))
    }

    /// Returns the SQL that refers to a table in a `FROM` clause.
    fn item(&self, table: &CatalogTable) -> String {
        match self.dialect {
            Dialect::Postgres => format!("ONLY {}", self.origin(&table.columns[0][3])),
            dialect => quote(table.name(), dialect),
        }
    }

    /// Helps to copy a table from SQLite to PostgreSQL, so that PostgreSQL generates the same next
    /// key as SQLite would.
    ///
    /// Returns a SQLite expression whose value is the text of a `setval` call for PostgreSQL. That
    /// call does nothing if the key has no sequence there. Returns `None` unless the table's
    /// primary key is a single integer column.
    fn set_serial(&self, table: &CatalogTable) -> Option<String> {
        let [key] = Vec::from_iter(table.flagged())[..] else {
            return None;
        };
        let names = BTreeSet::from_iter(self.tables.iter().map(CatalogTable::name));
        let last = if names.contains(SQLITE_SEQUENCES) {
            format!(
                "(SELECT seq FROM {SQLITE_SEQUENCES} WHERE name = {})",
                literal(table.name())
            )
        } else {
            "NULL".to_owned()
        };
        let name = self.item(table);
        let column = quote(&key[1], self.dialect);
        let sequence = format!(
            "pg_get_serial_sequence({}, {})",
            literal(&name),
            literal(&key[1])
        );
        let start = literal(&format!("setval({sequence}, "));
        matches!(&*key[2], "integer" | "bigint" | "smallint" | "int").then(|| {
            format!(
                "(SELECT {start} || (max(coalesce({last}, max({column}), 0), 0) + 1) || ', false)' \
                 FROM {name})"
            )
        })
    }
}

/// Returns a PostgreSQL expression whose value is the text of a `setval` call. Running that call
/// later sets the sequence `name` to the state that the sequence `origin` has now.
fn set_sequence(name: &str, origin: &str) -> String {
    let start = literal(&format!("setval({}, ", literal(name)));
    format!("(SELECT {start} || last_value || ', ' || is_called || ')' FROM {origin})")
}
