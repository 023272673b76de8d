//! The keys of the tables, from the catalog of the server.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::sql_text::{fold, is_named};
use rowlock_model::{Dialect, Row, Value};
use rowlock_oracle::Table;

/// Lists each key on one column, with its table, its column, the table and the column that it refers
/// to if it is a foreign key, and its name. Primary keys come first.
const POSTGRES: &str = "
SELECT t.relname::text, a.attname::text, p.relname::text, k.attname::text, c.conname::text
FROM pg_catalog.pg_constraint c
    JOIN pg_catalog.pg_class t ON t.oid = c.conrelid
    JOIN pg_catalog.pg_attribute a ON a.attrelid = c.conrelid AND a.attnum = c.conkey[1]
    LEFT JOIN pg_catalog.pg_class p ON p.oid = c.confrelid
    LEFT JOIN pg_catalog.pg_attribute k ON k.attrelid = c.confrelid AND k.attnum = c.confkey[1]
WHERE c.contype IN ('p', 'u', 'f') AND cardinality(c.conkey) = 1
ORDER BY c.contype <> 'p', 1, 2, 3";

/// Like [`POSTGRES`], but also has a row for each column of a composite key. InnoDB locks no gap for
/// a row that is found by all columns of a unique key (MySQL manual, "InnoDB Locking").
const MYSQL: &str = "
SELECT table_name, column_name, referenced_table_name, referenced_column_name, constraint_name
FROM information_schema.key_column_usage WHERE table_schema = database()
ORDER BY constraint_name <> 'PRIMARY', 1, 2, 3";

/// Lists the table and the column of each part of an index on MySQL and MariaDB. The column is `NULL`
/// if the part is an expression.
const MYSQL_INDEXES: &str = "
SELECT table_name, column_name FROM information_schema.statistics WHERE table_schema = database()";

/// Lists the columns that an `UPDATE` can change without naming them on MySQL and MariaDB. Their
/// `EXTRA` is `on update CURRENT_TIMESTAMP` or `STORED GENERATED`, for example.
const MYSQL_COMPUTED: &str = "
SELECT table_name, column_name FROM information_schema.columns
WHERE table_schema = database() AND extra NOT IN ('', 'auto_increment', 'DEFAULT_GENERATED')";

/// The folded names of a table and of its column.
type Column = (String, String);

/// The unique keys and the foreign keys of a database.
#[derive(Debug, Default)]
pub(super) struct Keys {
    /// The folded names of the table and of the columns of each unique key.
    unique: Vec<(String, Vec<String>)>,
    foreign: Vec<(Column, Column)>,
    /// On MySQL and MariaDB, the folded names of the table and of the column of each part of an index.
    /// The column is `None` if the server computes the part, so that any `UPDATE` may change it. The
    /// list is `None` if the indexes are unknown.
    indexed: Option<Vec<(String, Option<String>)>>,
}

/// Returns the folded name in the column `at` of a row of the catalog.
fn name(row: &Row, at: usize) -> Option<String> {
    match row.get(at)? {
        Value::Bytes(bytes) => Some(fold(&String::from_utf8_lossy(bytes))),
        value => value.as_str().map(fold),
    }
}

/// Reads the contents of [`Keys::indexed`].
fn read_indexed(
    mut query: impl FnMut(&str) -> Option<Vec<Row>>,
) -> Option<Vec<(String, Option<String>)>> {
    let mut columns = |sql: &str| -> Option<Vec<(String, Option<String>)>> {
        let column = |row: &Row| Some((name(row, 0)?, name(row, 1)));
        query(sql)?.iter().map(column).collect()
    };
    let computed = columns(MYSQL_COMPUTED)?;
    let mut parts = columns(MYSQL_INDEXES)?;
    for part in parts.iter_mut().filter(|part| computed.contains(part)) {
        part.1 = None;
    }
    Some(parts)
}

/// Returns the name that a column has in its table.
pub(super) fn column_of<'a>(table: &'a Table, folded: &str) -> Option<&'a Arc<str>> {
    table.columns.iter().find(|name| fold(name) == folded)
}

impl Keys {
    /// Reads the keys from the system catalog, using `query` to run the SQL. The result is empty if
    /// the query fails, and for SQLite, whose fixes need no keys.
    pub(super) fn read(dialect: Dialect, mut query: impl FnMut(&str) -> Option<Vec<Row>>) -> Keys {
        let rows = match dialect {
            Dialect::Postgres => query(POSTGRES),
            Dialect::MySql | Dialect::MariaDb => query(MYSQL),
            Dialect::Sqlite => None,
        };
        let rows = rows.unwrap_or_default();
        // On MySQL, a unique key and a foreign key of one table can have the same name.
        let identity = |row: &Row| [0, 2, 4].map(|at| name(row, at));
        let mut columns_of: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for row in &rows {
            let columns = columns_of.entry(identity(row)).or_default();
            columns.extend(name(row, 1));
        }
        let mut keys = Keys::default();
        for row in &rows {
            let Some((table, columns)) = name(row, 0).zip(columns_of.remove(&identity(row))) else {
                continue;
            };
            match (name(row, 2).zip(name(row, 3)), &columns[..]) {
                (None, _) => keys.unique.push((table, columns)),
                (Some(parent), [column]) => keys.foreign.push(((table, column.clone()), parent)),
                // A fix finds a parent row by a single column.
                (Some(_), _) => {}
            }
        }
        if matches!(dialect, Dialect::MySql | Dialect::MariaDb) {
            keys.indexed = read_indexed(query);
        }
        keys
    }

    /// Returns whether an `UPDATE` of `table` that sets the column with this folded name may change an
    /// entry of an index. That is assumed if the indexes are unknown.
    pub(super) fn may_change_index(&self, table: &Table, column: &str) -> bool {
        self.indexed.as_ref().is_none_or(|parts| {
            let mut own = parts.iter().filter(|(name, _)| is_named(&table.name, name));
            own.any(|(_, part)| part.as_ref().is_none_or(|part| part == column))
        })
    }

    /// Iterates over the unique keys of `table`, starting with the primary key. Each is a list of
    /// case-folded column names. Composite keys are included only on MySQL and MariaDB.
    pub(super) fn unique_keys(&self, table: &Table) -> impl Iterator<Item = &[String]> {
        let keys = self.unique.iter();
        keys.filter(|(name, _)| is_named(&table.name, name))
            .map(|(_, columns)| &columns[..])
    }

    /// Iterates over the case-folded names of the columns of `table` that are unique on their own,
    /// starting with the primary key.
    pub(super) fn unique<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a str> {
        self.unique_keys(table).filter_map(|key| match key {
            [column] => Some(column.as_str()),
            _ => None,
        })
    }

    /// Returns whether `child` has a foreign key to another table `parent`.
    pub(super) fn refers(&self, child: &Table, parent: &Table) -> bool {
        let is_between = |(from, to): &(Column, Column)| {
            is_named(&child.name, &from.0) && is_named(&parent.name, &to.0)
        };
        child.name != parent.name && self.foreign.iter().any(is_between)
    }

    /// Returns whether the [parents](Self::parent) come from foreign keys, and not from names.
    pub(super) fn are_parents_declared(&self) -> bool {
        !self.foreign.is_empty()
    }

    /// Returns a column of `table` that is in no known key, or else its first column. A key is often
    /// generated, and the server then refuses to set it.
    pub(super) fn plain_column<'a>(&self, table: &'a Table) -> Option<&'a Arc<str>> {
        let is_key = |name: &str| self.unique_keys(table).flatten().any(|key| key == name);
        let mut columns = table.columns.iter();
        let plain = columns.find(|name| !is_key(&fold(name)));
        plain.or(table.columns.first())
    }

    /// Returns the table and the column among `tables` to which a column of `child` refers.
    ///
    /// In a schema that declares no foreign key at all, `team_id` refers to a table such as `app_teams`.
    pub(super) fn parent<'a>(
        &self,
        tables: &'a [Table],
        child: &Table,
        column: &str,
    ) -> Option<(&'a Table, &'a Arc<str>)> {
        if !self.are_parents_declared() {
            let parent = namesake(tables, child, column)?;
            let mut names = self.unique(parent).take(1).chain([column, "id"]);
            return Some((parent, names.find_map(|name| column_of(parent, name))?));
        }
        let mut keys = self.foreign.iter();
        let (_, (name, key)) = keys.find(|(referencing, _)| {
            is_named(&child.name, &referencing.0) && referencing.1 == column
        })?;
        let parent = tables.iter().find(|table| is_named(&table.name, name))?;
        Some((parent, column_of(parent, key)?))
    }
}

/// Guesses from its name which table a column of `child` refers to, such as `teams` or `app_team`
/// for `team_id`. Returns `None` if no table matches, or if several match only with a prefix.
fn namesake<'a>(tables: &'a [Table], child: &Table, column: &str) -> Option<&'a Table> {
    let stem = column.strip_suffix("id").unwrap_or(column);
    let stem = Some(stem.trim_end_matches('_')).filter(|stem| !stem.is_empty())?;
    // Some ORMs name the table of `LineItem` `shop_lineitem`.
    let stems = [stem.to_owned(), stem.replace('_', "")];
    let ends = stems.map(|stem| ["", "s", "es"].map(|plural| format!("_{stem}{plural}")));
    let others = || tables.iter().filter(|table| table.name != child.name);
    let name = |table: &Table| format!("_{}", table.name.to_lowercase().replace('.', "_"));
    let exact = others().find(|table| ends.iter().flatten().any(|end| name(table) == *end));
    let mut prefixed =
        others().filter(|table| ends.iter().flatten().any(|end| name(table).ends_with(end)));
    // An ambiguous name gives no table. A lock on the wrong one could appear to fix the race,
    // because in tests the rows of many tables have the same ID.
    exact.or_else(|| prefixed.next().filter(|_| prefixed.next().is_none()))
}
