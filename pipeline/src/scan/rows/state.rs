//! The database before a request, as scripts that create it on another server.

mod extensions;
mod row_security;
pub(crate) mod time_shift;

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use rowlock_model::redact;
use rowlock_real::proxy::{Catalog, CatalogTable, Conversion};
use rowlock_real::search::LazyTable;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::row_security::RowSecurity;
use self::time_shift::TimeShift;
use super::shape::{Vocabulary, names};
use super::tables::TableLog;
use crate::Dialect;
use crate::scan::options::{ScanOptions, lock};

/// The number of versions of each large table's rows that are cached. When a test rolls back its
/// changes, the table returns to an earlier version, which then need not be read again.
const VERSIONS_KEPT: usize = 3;

/// The contents of a database.
#[derive(Clone, Debug)]
pub(crate) struct State {
    /// The dialect of the scripts, which is never SQLite.
    pub(crate) database: Dialect,
    /// The script that creates the empty tables. States with equal schemas share one allocation.
    pub(crate) schema: Arc<str>,
    /// The script that fills all tables except those in `large`, and sets the sequences. It must
    /// run with foreign keys and triggers turned off.
    pub(crate) rows: String,
    /// The rows of the tables that are too large to be read before every request. Several states
    /// share an entry as long as its table has not changed.
    pub(crate) large: Vec<Arc<LargeTable>>,
    pub(crate) read_at: SystemTime,
    /// How far the recorded timestamps are moved forward, so that the rows are as old in a race as
    /// in their test. This has already been applied to `rows`, and is applied to `large` when those
    /// tables are loaded.
    pub(crate) shift: TimeShift,
    /// A hash of the schema and the rows. It omits the sequences, which a rollback does not
    /// restore.
    pub(crate) fingerprint: u64,
    pub(crate) vocabulary: Arc<Vocabulary>,
}

impl State {
    /// Returns whether both have the same tables, rows and sequences.
    pub(crate) fn is_same(&self, other: &State) -> bool {
        self.fingerprint == other.fingerprint && self.rows == other.rows
    }

    /// Returns whether a text occurs in the schema or in any row.
    pub(crate) fn contains(&self, text: &str) -> bool {
        self.rows.contains(text)
            || self.schema.contains(text)
            || self.large.iter().any(|table| table.script.contains(text))
    }

    /// Returns whether the tests use SQLite, so that the scripts were translated for another
    /// database. The server may reject parts of such scripts.
    pub(crate) fn is_translated(&self) -> bool {
        self.vocabulary.dialect == Dialect::Sqlite
    }

    /// Returns this state with further changes to its rows. `script` runs after the script in
    /// `rows`, likewise with foreign keys and triggers turned off.
    pub(crate) fn with_changes(&self, script: &str) -> State {
        State {
            rows: format!("{}\n{script}", self.rows),
            fingerprint: xxh3_64_with_seed(script.as_bytes(), self.fingerprint),
            ..self.clone()
        }
    }

    /// Returns the large tables, which the script in `rows` leaves empty. A race loads each only if
    /// a statement can read it.
    pub(crate) fn lazy_tables(&self) -> Vec<Arc<LazyTable>> {
        let lazy = |large: &Arc<LargeTable>| {
            let script = Arc::clone(&large.script);
            let shift = self.shift.clone();
            Arc::new(LazyTable::new(large.name(), move || shift.apply(&script)))
        };
        self.large.iter().map(lazy).collect()
    }

    /// Returns the script that fills all tables.
    pub(crate) fn all_rows(&self) -> String {
        let tables = self.lazy_tables();
        String::from_iter(tables.iter().map(|table| table.script())) + &self.rows
    }
}

/// The rows of a table that is too large to be read before every request.
#[derive(Debug)]
pub(crate) struct LargeTable {
    table: CatalogTable,
    /// A hash of the version marker that the database has reported for this table. While it stays
    /// the same, the rows need not be read again.
    version: u64,
    script: Arc<str>,
    /// A hash of `script`, the SQL that inserts the table's rows.
    pub(crate) fingerprint: u64,
}

impl LargeTable {
    pub(crate) fn name(&self) -> &str {
        self.table.name()
    }
}

/// The tables of an application's models, in the dialect of the races.
#[derive(Debug, serde::Deserialize)]
pub(crate) struct Models {
    /// The script that creates the tables.
    script: String,
    conversions: Vec<Conversion>,
}

impl From<String> for Models {
    fn from(script: String) -> Models {
        Models {
            script,
            conversions: Vec::new(),
        }
    }
}

/// A connection to the database that the tests use. Each error is a sentence for the user.
pub(crate) trait Source {
    /// Runs a query, and returns its rows as text.
    fn query(&mut self, sql: &str) -> Result<Vec<Vec<String>>, String>;

    /// Returns the tables whose rows are read.
    fn catalog(&mut self, dialect: Dialect) -> Result<Catalog, String> {
        Catalog::read(dialect, &mut |sql| self.query(sql))
    }

    /// Fails if the schema cannot be dumped at the moment, because an open transaction of a test
    /// has locked a table. Unlike an error of the dump itself, this error is not cached.
    fn check_unlocked(&mut self) -> Result<(), String> {
        Ok(())
    }

    /// Returns a dump of the schema, if the database is PostgreSQL.
    fn dump_schema(&mut self) -> Result<String, String>;

    /// Returns the tables of the application's models in another database.
    fn model_schema(&mut self, _target: Dialect) -> Result<Models, String> {
        Err(
            "the scan cannot derive the tables from the application's models; run the tests on \
             the kind of database that the races use"
                .to_owned(),
        )
    }
}

/// SQL that the test plugin adds to the schema (`setup`) and to the rows of a recorded database,
/// such as a table in which it stores the application's in-memory cache.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Additions {
    pub(crate) setup: Option<String>,
    pub(crate) rows: Option<String>,
}

#[derive(Debug)]
struct Schema {
    script: Arc<str>,
    /// A hash of the script.
    fingerprint: u64,
    /// The names of the tables that the script creates.
    tables: BTreeSet<String>,
    conversions: Vec<Conversion>,
    vocabulary: Arc<Vocabulary>,
}

/// An entry in the cache of schemas. The key is a catalog together with the SQL that the test
/// plugin has added to it. The value is the schema, or the reason why it cannot be read.
type Known = (Catalog, Option<String>, Result<Arc<Schema>, String>);

/// Reads the contents of the tests' database before each request. It caches schemas and large
/// tables, so that each is read only once.
#[derive(Debug, Default)]
pub(crate) struct States {
    /// The kind of database for the races, if the user has named one with `--on`.
    pub(crate) target: Option<Dialect>,
    ignore: Vec<String>,
    known: Mutex<Vec<Known>>,
    latest: Mutex<Option<Arc<Vocabulary>>>,
    /// The latest versions of the large tables, most recently used first.
    large: Mutex<VecDeque<Arc<LargeTable>>>,
    log: Mutex<TableLog>,
    /// The tables of which row-level security may have hidden some rows.
    filtered: Mutex<BTreeSet<String>>,
}

impl States {
    pub(crate) fn new(options: &ScanOptions) -> States {
        States {
            target: options.database,
            ignore: options.all_ignored(),
            ..States::default()
        }
    }

    /// Returns the table and column names of the most recently read schema. The result is empty if
    /// none has been read.
    pub(crate) fn vocabulary(&self) -> Arc<Vocabulary> {
        let latest = lock(&self.latest).clone();
        latest.unwrap_or_else(|| Arc::new(Vocabulary::of_tables(&[], &[])))
    }

    /// Returns the rows that the tables have held in all the states that were read.
    pub(crate) fn log(&self) -> MutexGuard<'_, TableLog> {
        lock(&self.log)
    }

    /// Reads the current state of a database of the given kind.
    ///
    /// # Errors
    /// Returns the reason for which requests from this state cannot be raced.
    pub(crate) fn read(
        &self,
        dialect: Dialect,
        source: &mut dyn Source,
        additions: Additions,
    ) -> Result<Arc<State>, String> {
        let (catalog, database, schema) = self.read_tables(dialect, source, additions.setup)?;
        let catalog = catalog.with_conversions(schema.conversions.clone());
        let rows = catalog.rows(
            &|table| schema.tables.contains(table.name()),
            database,
            &mut |sql| source.query(sql),
        );
        let read = rows.map_err(unreadable)?;
        let mut seed = schema.fingerprint;
        let mut large = Vec::new();
        for (table, version) in read.large {
            let script = || catalog.inserts(table, database, &mut |sql| source.query(sql));
            let table = self.large_table(table, &version, database, script);
            let table = table.map_err(unreadable)?;
            seed = xxh3_64_with_seed(&table.fingerprint.to_le_bytes(), seed);
            large.push(table);
        }
        let rows = read.script + additions.rows.as_deref().unwrap_or_default();
        self.remember(&rows, database);
        Ok(Arc::new(State {
            database,
            schema: Arc::clone(&schema.script),
            fingerprint: xxh3_64_with_seed(rows.as_bytes(), seed),
            rows: rows + &read.sequences,
            large,
            read_at: SystemTime::now(),
            shift: TimeShift::default(),
            vocabulary: Arc::clone(&schema.vocabulary),
        }))
    }

    /// Adds the rows of a script to the log, and their secrets to those that the output masks.
    fn remember(&self, script: &str, database: Dialect) {
        // Most tables have the same rows before every request, and the search for secrets is slow.
        let unseen = self.log().add_rows(script, database);
        redact::remember(|secrets| secrets.add_sql(&unseen, &[], database));
    }

    /// Reads the structure of the tests' database. Returns its list of tables, the kind of database
    /// on which the races will run, and the schema in that database's dialect.
    fn read_tables(
        &self,
        dialect: Dialect,
        source: &mut dyn Source,
        setup: Option<String>,
    ) -> Result<(Catalog, Dialect, Arc<Schema>), String> {
        let catalog = source.catalog(dialect).map_err(unreadable)?;
        let database = match (catalog.dialect(), self.target) {
            (Dialect::Sqlite, target) => target.unwrap_or(Dialect::Postgres),
            (used, Some(on)) if (used == Dialect::Postgres) != (on == Dialect::Postgres) => {
                return Err(format!("the tests use {used}, but --on names {on}"));
            }
            (used, target) => target.unwrap_or(used),
        };
        let schema = self.schema(&catalog, database, source, setup)?;
        *lock(&self.latest) = Some(Arc::clone(&schema.vocabulary));
        Ok((catalog, database, schema))
    }

    /// Returns the rows of a large table from the cache, if it has an entry with this `version`
    /// marker. Otherwise it calls `script` to read them, and caches the result.
    fn large_table(
        &self,
        table: &CatalogTable,
        version: &str,
        database: Dialect,
        script: impl FnOnce() -> Result<String, String>,
    ) -> Result<Arc<LargeTable>, String> {
        let version = xxh3_64(version.as_bytes());
        let mut known = lock(&self.large);
        let is_current = |old: &Arc<LargeTable>| old.version == version && old.table == *table;
        let position = known.iter().position(is_current);
        let current = match position.and_then(|at| known.remove(at)) {
            Some(current) => current,
            None => {
                let script = script()?;
                self.remember(&script, database);
                Arc::new(LargeTable {
                    table: table.clone(),
                    version,
                    fingerprint: xxh3_64(script.as_bytes()),
                    script: script.into(),
                })
            }
        };
        known.push_front(Arc::clone(&current));
        let mut versions = 0;
        known.retain(|old| {
            versions += usize::from(old.table == *table);
            old.table != *table || versions <= VERSIONS_KEPT
        });
        Ok(current)
    }

    /// Returns the entries of `--ignore` that name nothing in any schema that has been read.
    pub(crate) fn unknown(&self, ignore: &[String]) -> Vec<String> {
        let known = lock(&self.known);
        let is_named = |entry: &str| {
            let mut tables = known.iter().flat_map(|(catalog, ..)| catalog.tables());
            tables.any(|table| match table.compared_columns(&[]) {
                // The whole table is ignored by default, so only its name can be matched.
                all if all.is_empty() => entry
                    .split('.')
                    .any(|part| part.eq_ignore_ascii_case(table.name())),
                all => table.compared_columns(&[entry.to_owned()]) != all,
            })
        };
        // The catalog has its tables without their schemas.
        let is_known = |entry: &str| {
            is_named(entry)
                || entry
                    .split_once('.')
                    .is_some_and(|(_, rest)| is_named(rest))
        };
        let unknown = ignore
            .iter()
            .filter(|entry| !known.is_empty() && !is_known(entry));
        unknown.cloned().collect()
    }

    /// Returns a note for the report if the states may lack rows that a policy hides from the
    /// tests.
    pub(crate) fn note_on_hidden_rows(&self) -> Option<String> {
        let tables = Vec::from_iter(lock(&self.filtered).iter().cloned());
        (!tables.is_empty()).then(|| {
            format!(
                "Row-level security: the races start with only those rows of {} that the connection of \
                 the tests could see before each request",
                tables.join(", ")
            )
        })
    }

    fn schema(
        &self,
        catalog: &Catalog,
        target: Dialect,
        source: &mut dyn Source,
        setup: Option<String>,
    ) -> Result<Arc<Schema>, String> {
        let mut known = lock(&self.known);
        if let Some((.., schema)) = known.iter().find(|k| (&k.0, &k.1) == (catalog, &setup)) {
            return schema.clone();
        }
        source.check_unlocked()?;
        let security = match catalog.dialect() {
            Dialect::Postgres => RowSecurity::read(source)?,
            _ => RowSecurity::default(),
        };
        let filtered = security.filtered_tables().map(str::to_owned);
        lock(&self.filtered).extend(filtered);
        let schema = read_schema(catalog, target, source, &security).map(|models| {
            let script = models.script;
            // The added SQL comes first, because a dump leaves `search_path` empty.
            let added = setup.iter().map(|setup| format!("{setup}\n;\n"));
            let whole = added.collect::<String>() + &script;
            Arc::new(Schema {
                tables: tables_in(&script, target, catalog),
                fingerprint: xxh3_64(whole.as_bytes()),
                script: whole.into(),
                conversions: models.conversions,
                vocabulary: Arc::new(
                    Vocabulary::new(catalog, &self.ignore).defined_by(&script, target),
                ),
            })
        });
        known.push((catalog.clone(), setup, schema.clone()));
        schema
    }
}

fn unreadable(error: String) -> String {
    format!("the rows in the test's database cannot be read: {error}")
}

/// Returns the tables of a catalog that a script names.
fn tables_in(script: &str, dialect: Dialect, catalog: &Catalog) -> BTreeSet<String> {
    let named = BTreeSet::from_iter(names(script, dialect));
    let tables = catalog.tables().iter().map(|table| table.name().to_owned());
    BTreeSet::from_iter(tables.filter(|name| named.contains(&name.to_lowercase())))
}

fn read_schema(
    catalog: &Catalog,
    target: Dialect,
    source: &mut dyn Source,
    security: &RowSecurity,
) -> Result<Models, String> {
    match catalog.dialect() {
        Dialect::Sqlite if target == Dialect::Postgres => {
            let mut models = source.model_schema(target)?;
            let script = &models.script;
            models.script =
                extensions::for_models(script) + &extensions::collations(script) + script;
            Ok(models)
        }
        Dialect::Sqlite => source.model_schema(target),
        Dialect::MySql | Dialect::MariaDb => {
            Catalog::mysql_schema(&mut |sql| source.query(sql)).map(Models::from)
        }
        Dialect::Postgres => {
            let all = BTreeSet::from_iter(catalog.tables().iter().map(|table| table.name()));
            let dump = source.dump_schema().and_then(|dump| {
                if tables_in(&dump, target, catalog).len() == all.len() {
                    Ok(security.apply_to(&dump))
                } else {
                    Err(
                        "the test has not committed the transaction that creates its tables"
                            .to_owned(),
                    )
                }
            });
            let script = dump.or_else(|error| {
                if security.applies() {
                    return Err(format!(
                        "{error}, and the tables cannot be created from the application's models \
                         instead, because those lack the row-level security policies"
                    ));
                }
                let models = source.model_schema(target).map_err(|_| error)?;
                Ok::<_, String>(extensions::installed(source)? + &models.script)
            });
            script.map(Models::from)
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn state(rows: &str) -> Arc<State> {
        let vocabulary = Vocabulary::of_tables(&["seat", "note"], &["owner", "seen"]);
        let vocabulary = vocabulary.with_timestamp("seat", "seen");
        Arc::new(State {
            database: Dialect::Postgres,
            schema: "".into(),
            rows: rows.to_owned(),
            large: Vec::new(),
            read_at: std::time::SystemTime::now(),
            shift: Default::default(),
            fingerprint: xxh3_64(rows.as_bytes()),
            vocabulary: Arc::new(vocabulary.ignoring("session")),
        })
    }
}
