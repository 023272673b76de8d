//! Determines from the statements of a request what it reads and writes, and whether it is similar
//! to another request.
//!
//! The statements are in the dialect of the tests and have the placeholders of a driver, so they
//! are only tokenized and not parsed. Their names are looked up in the catalog. The result is
//! approximate, and only selects what is raced.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::sql_text::{self, Statement, Token, Verb, Write, skip_quoted_or_comment};
use rowlock_real::proxy::{Catalog, CatalogTable};
use xxhash_rust::xxh3::xxh3_64;

use crate::Dialect;

/// The names of the tables, columns and routines in a database, in lowercase.
#[derive(Debug)]
pub(crate) struct Vocabulary {
    /// The kind of the tests' database.
    pub(crate) dialect: Dialect,
    /// Each table, with those of its columns that the scan does not ignore when it compares
    /// results.
    tables: BTreeMap<String, BTreeSet<String>>,
    columns: BTreeSet<String>,
    /// Each table, with its columns that hold a date and a time.
    timestamps: BTreeMap<String, BTreeSet<String>>,
    routines: BTreeSet<String>,
    /// A hash of the statements that define each table, with its constraints, indexes and triggers.
    pub(crate) definitions: BTreeMap<String, u64>,
}

impl Vocabulary {
    pub(crate) fn new(catalog: &Catalog, ignore: &[String]) -> Vocabulary {
        let tables = || catalog.tables().iter();
        let entry = |table: &CatalogTable| {
            let compared = table.compared_columns(ignore);
            let compared = compared.iter().map(|column| column.to_lowercase());
            (table.name().to_lowercase(), compared.collect())
        };
        let timestamps = |table: &CatalogTable| {
            let columns = table.timestamp_columns().map(str::to_lowercase);
            (table.name().to_lowercase(), columns.collect())
        };
        Vocabulary {
            dialect: catalog.dialect(),
            timestamps: tables().map(timestamps).collect(),
            tables: tables().map(entry).collect(),
            columns: tables()
                .flat_map(|table| table.columns())
                .map(str::to_lowercase)
                .collect(),
            routines: catalog.routines().map(str::to_lowercase).collect(),
            definitions: BTreeMap::new(),
        }
    }

    /// Stores for each table a hash of the statements in the schema `script` that define it,
    /// including its constraints, indexes and triggers.
    pub(crate) fn defined_by(mut self, script: &str, dialect: Dialect) -> Vocabulary {
        for sql in statements(script, dialect) {
            let subjects = BTreeSet::from_iter(names(head(sql, dialect), dialect));
            let mut tables = Vec::from_iter(self.tables.keys().filter(|t| subjects.contains(*t)));
            // The definition of a routine counts for all tables, because it may be the body of any
            // table's trigger.
            if tables.is_empty() && !subjects.is_disjoint(&self.routines) {
                tables.extend(self.tables.keys());
            }
            for table in tables {
                // The hashes are added, so that the result does not depend on the order in which an
                // ORM creates the indexes.
                let sum = self.definitions.entry(table.clone()).or_default();
                *sum = sum.wrapping_add(xxh3_64(sql.trim().as_bytes()));
            }
        }
        self
    }

    /// Returns whether the database has a stored routine that may write.
    pub(crate) fn has_routines(&self) -> bool {
        !self.routines.is_empty()
    }

    pub(crate) fn has_routine(&self, name: &str) -> bool {
        self.routines.contains(name)
    }

    pub(crate) fn has_table(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    /// Returns whether the scan ignores all columns of a table when it compares results, as it does
    /// for the table of login sessions.
    pub(crate) fn ignores_table(&self, table: &str) -> bool {
        self.tables.get(table).is_some_and(BTreeSet::is_empty)
    }

    /// Returns whether a table is known, and races do not compare this column of it.
    pub(crate) fn ignores_column(&self, table: &str, column: &str) -> bool {
        let compared = self.tables.get(table);
        compared.is_some_and(|compared| !compared.contains(column))
    }

    /// Adds a table of which no column is compared.
    #[cfg(test)]
    pub(crate) fn ignoring(mut self, table: &str) -> Vocabulary {
        self.tables.insert(table.to_owned(), BTreeSet::new());
        self
    }

    /// Declares a column of a table as a timestamp.
    #[cfg(test)]
    pub(crate) fn with_timestamp(mut self, table: &str, column: &str) -> Vocabulary {
        let columns = self.timestamps.entry(table.to_owned()).or_default();
        columns.insert(column.to_owned());
        self
    }

    /// Returns a vocabulary without routines, in which all tables have the same columns.
    pub(crate) fn of_tables(tables: &[&str], columns: &[&str]) -> Vocabulary {
        let columns = BTreeSet::from_iter(columns.iter().map(|&column| column.to_owned()));
        Vocabulary {
            dialect: Dialect::Postgres,
            tables: BTreeMap::from_iter(tables.iter().map(|&t| (t.to_owned(), columns.clone()))),
            columns,
            timestamps: BTreeMap::new(),
            routines: BTreeSet::new(),
            definitions: BTreeMap::new(),
        }
    }
}

/// Returns the keywords and names among some tokens, in lowercase.
fn lowercase_names(tokens: &[Token]) -> impl Iterator<Item = String> {
    tokens.iter().filter_map(Token::name).map(str::to_lowercase)
}

/// Returns the keywords, names and numbers of some SQL, in lowercase and without quotes.
pub(crate) fn names(sql: &str, dialect: Dialect) -> impl Iterator<Item = String> {
    Statement::batch(sql, dialect)
        .flat_map(|statement| Vec::from_iter(lowercase_names(statement.tokens())))
}

/// Splits a script into its statements.
pub(crate) fn statements(script: &str, dialect: Dialect) -> Vec<&str> {
    let ranges = sql_text::statements(script, dialect).into_iter();
    ranges.map(|range| &script[range]).collect()
}

/// Returns a statement up to its first parenthesis. That part names the table of a `CREATE TABLE`
/// or an `INSERT`, so callers can avoid tokenizing the rest, which may have many rows.
pub(crate) fn head(sql: &str, dialect: Dialect) -> &str {
    let mut at = 0;
    while let Some(next) = sql[at..].chars().next().filter(|next| *next != '(') {
        at = skip_quoted_or_comment(sql, at, dialect).unwrap_or(at + next.len_utf8());
    }
    &sql[..at]
}

/// A summary of a statement by which similar statements are recognized: its commands, tables and
/// columns, and the expressions of an `UPDATE`. It omits constants and the lengths of lists, so
/// statements that differ only in those have the same shape.
pub(crate) type Shape = BTreeSet<String>;

/// The element of a [`Shape`] that stands for a clause such as `FOR UPDATE`.
const LOCKING: &str = "for update";

/// Returns the tables and columns that each statement names, without regard to order and
/// repetition.
pub(crate) fn outline<'a>(
    statements: impl IntoIterator<Item = &'a str>,
    known: &Vocabulary,
) -> BTreeSet<Shape> {
    let is_known = |name: &String| known.tables.contains_key(name) || known.columns.contains(name);
    let shape = |sql| names(sql, known.dialect).filter(is_known).collect();
    statements.into_iter().map(shape).collect()
}

/// Returns each table that `statements` first read and later write, with the command of that write.
/// Ignored tables are omitted.
pub(crate) fn checked_writes(
    statements: &[String],
    known: &Vocabulary,
) -> BTreeSet<(String, &'static str)> {
    let mut read = BTreeSet::new();
    let mut checked = BTreeSet::new();
    for statement in statements
        .iter()
        .flat_map(|sql| Statement::batch(sql, known.dialect))
    {
        let writes = statement.writes();
        if writes.is_empty() {
            read.extend(lowercase_names(statement.tokens()));
        }
        for write in writes {
            let table = write.table.name.to_lowercase();
            if read.contains(&table) && !known.ignores_table(&table) {
                checked.insert((table, write.verb.keyword()));
            }
        }
    }
    checked
}

/// Returns what matters for a race in the statements of a request: their order, their transactions
/// and locks, their conditions, and what they write. Values, the lengths of lists and the returned
/// columns are left out.
///
/// The result consists of the pairs of neighboring statements, so that the length of a loop does
/// not count.
pub(crate) fn skeleton(statements: &[String], known: &Vocabulary) -> BTreeSet<[String; 2]> {
    let all = statements
        .iter()
        .flat_map(|sql| Statement::batch(sql, known.dialect));
    let mut previous = String::new();
    let mut pairs = BTreeSet::new();
    for current in all.map(|statement| essence(&statement, known)) {
        pairs.insert([std::mem::replace(&mut previous, current.clone()), current]);
    }
    pairs.retain(|[first, second]| first != second);
    pairs
}

/// Reduces a statement to the keywords, names and operators that matter for a race. Values,
/// generated aliases and the returned columns are dropped. A [`skeleton`] consists of such texts.
fn essence(statement: &Statement<'_>, known: &Vocabulary) -> String {
    let is_after = |at: usize, symbols: &str| {
        let mut before = symbols.chars().rev().zip(1..);
        before.all(|(symbol, back)| at >= back && statement.is_symbol(at - back, symbol))
    };
    let mut words = Vec::new();
    let mut is_in_result = false;
    for (at, token) in statement.tokens().iter().enumerate() {
        is_in_result &= !token.is("from");
        let name = token.name().unwrap_or_default().to_lowercase();
        // These are `%s`, `%(name)s`, `:name` and a cast.
        let is_value = ["%", "%(", ":"].iter().any(|symbols| is_after(at, symbols))
            || (token.is("s") && is_after(at, ")"))
            || ["true", "false", "default", "null"]
                .iter()
                .any(|word| token.is(word));
        let is_known = known.tables.contains_key(&name) || known.columns.contains(&name);
        // Generated names, such as those of aliases, have digits.
        let is_keyword = token.word().is_some() && !name.contains(|c: char| c.is_ascii_digit());
        let is_function = statement.is_symbol(at + 1, '(');
        match token {
            _ if is_value || (is_in_result && !is_function) => {}
            Token::Symbol(operator @ ('+' | '-' | '<' | '>' | '=' | '!')) => {
                words.push(operator.to_string())
            }
            _ if is_known || is_keyword => words.push(name),
            _ => {}
        }
        is_in_result |= token.is("select") || token.is("returning");
        if token.is("savepoint") {
            break;
        }
    }
    words.join(" ")
}

/// The reads and writes of a request in its test.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// A summary of each statement that writes, with its commands, tables and columns but without
    /// its values.
    pub(crate) writes: BTreeSet<Shape>,
    /// The tables that the request has written, apart from ignored ones. If it calls a stored
    /// routine, all tables count as written.
    pub(crate) written: BTreeSet<String>,
    /// The tables in `written` that a statement has named as its target, each with the command of
    /// that write.
    pub(crate) targets: BTreeSet<(Verb, String)>,
    /// A summary (tables and columns, without values) of each query that reads a table in
    /// `written`, or that locks rows of any table.
    pub(crate) checks: BTreeSet<Shape>,
    /// The tables that the request has read or written.
    pub(crate) touched: BTreeSet<String>,
    /// The tables in which the request looks for existing rows, to read or to change them. A plain
    /// `INSERT` does not look for rows, so it adds no table here.
    searched: BTreeSet<String>,
    /// The request's writes to the tables in `written`.
    changes: BTreeSet<TableWrite>,
}

/// A write to one table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TableWrite {
    table: String,
    /// The columns that are set, if the write is an `UPDATE` that sets nothing but timestamps.
    timestamps: Option<BTreeSet<String>>,
}

/// Returns those of the `compared` columns that the `SET` clause names, if the write is an
/// `UPDATE`.
fn updated_columns(
    statement: &Statement<'_>,
    write: &Write,
    compared: &BTreeSet<String>,
) -> Option<BTreeSet<String>> {
    let rest = statement.tokens()[write.position..].iter();
    let clause = rest.skip_while(|token| !token.is("set"));
    let names = clause
        .take_while(|token| !token.is("where"))
        .filter_map(Token::name)
        .map(str::to_lowercase);
    (write.verb == Verb::Update).then(|| names.filter(|name| compared.contains(name)).collect())
}

/// Returns whether a statement adds rows without looking at any: it is an `INSERT` that has neither
/// a query nor a rule for duplicate keys.
fn is_plain_insert(statement: &Statement<'_>) -> bool {
    const SEARCHES: [&str; 4] = ["select", "table", "conflict", "duplicate"];
    statement.is_phrase(0, &["insert", "into"])
        && !(0..statement.tokens().len()).any(|at| statement.is(at, &SEARCHES))
}

/// Returns whether a query reads from something other than a known table or PostgreSQL's catalog,
/// such as a view. `SELECT 1` reads from nothing.
fn reads_unknown_source(statement: &Statement<'_>, known: &Vocabulary) -> bool {
    let starts = (0..statement.tokens().len()).filter(|&at| statement.is(at, &["from", "join"]));
    let sources = starts.filter_map(|at| statement.table_at(at + 1));
    let mut names = sources.map(|source| source.name.to_lowercase());
    statement.verb() == Verb::Select
        && names.any(|name| !known.tables.contains_key(&name) && !name.starts_with("pg_"))
}

impl Usage {
    pub(crate) fn of(statements: &[String], known: &Vocabulary) -> Usage {
        let mut usage = Usage::default();
        // A trigger, a view or a function can search a table that no statement names.
        let mut has_hidden_reads = known.has_routines();
        let batches = statements
            .iter()
            .map(|sql| Statement::batch(sql, known.dialect));
        for statement in batches.flatten() {
            let words = Vec::from_iter(lowercase_names(statement.tokens()));
            let names = || words.iter();
            let is_table = |name: &&String| known.tables.contains_key(*name);
            let routines = names().filter(|name| known.routines.contains(*name));
            let mut shape = Shape::from_iter(routines.cloned());
            // A routine or a view can write anywhere.
            if !shape.is_empty() {
                usage.add_all_tables(known);
            }
            for write in statement.writes() {
                shape.insert(write.verb.keyword().to_lowercase());
                let exact = known.tables.get_key_value(&write.table.name);
                let mut tables = known.tables.iter();
                match exact.or_else(|| tables.find(|(name, _)| write.table.matches(name))) {
                    Some((table, compared)) => {
                        let updated = updated_columns(&statement, &write, compared);
                        usage.add_target(write.verb, table, updated, known);
                    }
                    None => {
                        shape.insert(write.table.name.to_lowercase());
                        usage.add_all_tables(known);
                    }
                }
            }
            usage.touched.extend(names().filter(is_table).cloned());
            has_hidden_reads |= reads_unknown_source(&statement, known);
            if !is_plain_insert(&statement) {
                usage.searched.extend(names().filter(is_table).cloned());
            }
            let is_known = |name: &&String| is_table(name) || known.columns.contains(*name);
            if shape.is_empty() {
                // Only the part from `FROM` on counts, because it matters which rows the query
                // finds, and not which columns it returns.
                let search = names().skip_while(|name| *name != "from");
                let mut query = Shape::from_iter(search.filter(is_known).cloned());
                query.extend(statement.locking_clause().map(|_| LOCKING.to_owned()));
                usage.checks.insert(query);
                continue;
            }
            shape.extend(names().filter(is_known).cloned());
            // `SET n = n + 1` and `SET n = 2` have the same names, but only the second can lose an
            // update.
            if statement.verb() == Verb::Update {
                shape.insert(essence(&statement, known));
            }
            usage.writes.insert(shape);
        }
        usage
            .changes
            .retain(|write| !known.ignores_table(&write.table));
        usage.written = usage
            .changes
            .iter()
            .map(|write| write.table.clone())
            .collect();
        usage
            .targets
            .retain(|(_, table)| usage.written.contains(table));
        usage
            .checks
            .retain(|query| query.contains(LOCKING) || !query.is_disjoint(&usage.written));
        usage.touched.extend(usage.written.iter().cloned());
        if has_hidden_reads {
            usage.searched.clone_from(&usage.touched);
        }
        usage
    }

    /// Records a write to a table. For an `UPDATE`, `updated` has the columns that it sets, apart
    /// from ignored ones (see [`updated_columns`]). If that set is empty, as when only `last_login`
    /// is set, the write is not recorded.
    fn add_target(
        &mut self,
        verb: Verb,
        table: &str,
        updated: Option<BTreeSet<String>>,
        known: &Vocabulary,
    ) {
        if updated.as_ref().is_some_and(BTreeSet::is_empty) {
            return;
        }
        let timestamps = known.timestamps.get(table);
        self.targets.insert((verb, table.to_owned()));
        self.changes.insert(TableWrite {
            table: table.to_owned(),
            timestamps: updated.filter(|set| timestamps.is_some_and(|all| set.is_subset(all))),
        });
    }

    /// Adds a statement that may read and write any table.
    fn add_all_tables(&mut self, known: &Vocabulary) {
        self.searched.extend(known.tables.keys().cloned());
        self.changes
            .extend(known.tables.keys().map(|table| TableWrite {
                table: table.clone(),
                timestamps: None,
            }));
    }

    /// Returns the written tables that count in a race with the other request.
    ///
    /// If requests to different routes both make an `UPDATE` that only sets the same timestamps,
    /// that write does not count. A middleware that records a user's last visit would otherwise
    /// pair all routes.
    pub(crate) fn written_beside(&self, other: &Usage, is_same_route: bool) -> BTreeSet<String> {
        let counts = |write: &&TableWrite| {
            is_same_route || write.timestamps.is_none() || !other.changes.contains(*write)
        };
        let writes = self.changes.iter().filter(counts);
        writes.map(|write| write.table.clone()).collect()
    }

    /// Returns the tables in which this request [may write](Self::written_beside) rows that the
    /// other request reads or writes. The values in the statements are unknown, so any search of a
    /// table may find any row.
    ///
    /// Two requests that only insert into a table, such as a log, share none of its rows.
    pub(crate) fn affected_tables(&self, other: &Usage, is_same_route: bool) -> BTreeSet<String> {
        let mut tables = self.written_beside(other, is_same_route);
        tables.retain(|table| {
            other.searched.contains(table)
                || (self.searched.contains(table) && other.written.contains(table))
        });
        tables
    }

    /// Returns whether this request may write rows that the other request reads or writes; see
    /// [`affected_tables`](Self::affected_tables).
    pub(crate) fn affects(&self, other: &Usage, is_same_route: bool) -> bool {
        !self.affected_tables(other, is_same_route).is_empty()
    }

    /// Returns whether one of its statements both inserts rows and names a table.
    pub(crate) fn inserts_into(&self, table: &str) -> bool {
        let mut writes = self.writes.iter();
        writes.any(|shape| shape.contains("insert") && shape.contains(table))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parenthesis_in_a_name_does_not_end_the_head() {
        let sql = r#"INSERT INTO "prix (€)" (a) VALUES (1)"#;
        assert_eq!(head(sql, Dialect::Postgres), r#"INSERT INTO "prix (€)" "#);
    }

    #[test]
    fn a_guarded_write_is_not_like_an_unguarded_one() {
        let known = Vocabulary::of_tables(&["t", "parent"], &["id", "n"]);
        let shapes = |sql: &str| {
            let usage = Usage::of(&[sql.into()], &known);
            (usage.writes, usage.checks)
        };
        let unguarded = shapes("UPDATE t SET n = 2 WHERE id = 1");
        assert_eq!(
            shapes("SELECT n FROM parent; UPDATE t SET n = 3 WHERE id = 4"),
            unguarded
        );
        for guarded in [
            "UPDATE t SET n = n + 1 WHERE id = 1",
            "UPDATE t SET n = 2 WHERE id = 1 AND n = 1",
            "SELECT n FROM parent FOR UPDATE; UPDATE t SET n = 2 WHERE id = 1",
        ] {
            assert_ne!(shapes(guarded), unguarded, "{guarded}");
        }
    }

    #[test]
    fn a_skeleton_has_the_locks_and_conditions_of_a_request_but_not_its_values() {
        let known = Vocabulary::of_tables(&["t"], &["id", "n"]);
        let is_same =
            |[a, b]: [&str; 2]| skeleton(&[a.into()], &known) == skeleton(&[b.into()], &known);
        for pair in [
            [
                "SELECT id FROM t WHERE n IN (%s)",
                "SELECT id, n AS m FROM t WHERE n IN (%(n)s, 'x', $2::int)",
            ],
            [
                "INSERT INTO t VALUES (1) RETURNING id",
                "INSERT INTO t VALUES (NULL), (?) RETURNING n",
            ],
            [
                "SAVEPOINT a; DELETE FROM t",
                "SAVEPOINT b; DELETE FROM t; DELETE FROM t",
            ],
        ] {
            assert!(is_same(pair), "{pair:?}");
        }
        for pair in [
            ["SELECT n FROM t", "SELECT n FROM t FOR UPDATE"],
            [
                "SELECT pg_advisory_lock(1)",
                "SELECT pg_try_advisory_lock(1)",
            ],
            ["UPDATE t SET n = n + $1", "UPDATE t SET n = $1"],
            [
                "UPDATE t SET n = 1 WHERE id = 1",
                "UPDATE t SET n = 1 WHERE id = 1 AND n = 0",
            ],
            ["BEGIN", "BEGIN ISOLATION LEVEL SERIALIZABLE"],
            [
                "BEGIN; TABLE t; DELETE FROM t; COMMIT",
                "TABLE t; BEGIN; DELETE FROM t; COMMIT",
            ],
        ] {
            assert!(!is_same(pair), "{pair:?}");
        }
    }

    #[test]
    fn a_constraint_changes_the_definition_of_its_own_table_only() {
        let definitions = |more: &str| {
            let script = format!("CREATE TABLE a (id int); CREATE TABLE b (id int); {more}");
            let known = Vocabulary::of_tables(&["a", "b"], &["id"]);
            known.defined_by(&script, Dialect::Postgres).definitions
        };
        for sql in [
            "CREATE UNIQUE INDEX i ON b (id)",
            "ALTER TABLE b ADD FOREIGN KEY (id) REFERENCES a",
        ] {
            assert_eq!(definitions(sql)["a"], definitions("")["a"]);
            assert_ne!(definitions(sql)["b"], definitions("")["b"]);
        }
    }

    fn usage(sql: &str) -> Usage {
        let known = Vocabulary::of_tables(&["account", "entry"], &["id", "balance"]);
        let mut known = known.ignoring("session");
        known.routines.insert("settle".to_owned());
        Usage::of(&[sql.to_owned()], &known)
    }

    #[test]
    fn only_the_target_of_a_write_is_written() {
        let cases = [
            ("SELECT * FROM account FOR NO KEY UPDATE", ""),
            (
                "SELECT 'update account', \"delete\" FROM entry -- insert",
                "",
            ),
            ("SELECT replace(id, 'a', 'b') FROM entry", ""),
            (
                "UPDATE public.\"account\" SET id = (SELECT id FROM entry)",
                "account",
            ),
            (
                "INSERT INTO entry SELECT * FROM account ON CONFLICT DO UPDATE SET id = 1",
                "entry",
            ),
            (
                "WITH d AS (DELETE FROM entry RETURNING id) TABLE account",
                "entry",
            ),
            ("DELETE FROM session", ""),
            ("UPDATE account SET last_login = now() WHERE id = 1", ""),
            ("SELECT settle(1)", "account entry"),
        ];
        for (sql, written) in cases {
            assert_eq!(
                Vec::from_iter(usage(sql).written).join(" "),
                written,
                "{sql}"
            );
        }
    }

    #[test]
    fn an_inserted_row_affects_only_a_request_that_searches_its_table() {
        let known = Vocabulary::of_tables(&["account", "entry"], &["id", "balance"]);
        let usage = |sql: &str| Usage::of(&[sql.to_owned()], &known);
        let insert = usage("INSERT INTO entry (balance) VALUES (%s) RETURNING id");
        for query in ["", "SELECT 1;", "SELECT set_config('a', 'b', true);"] {
            let other = usage(&format!("{query} INSERT INTO entry VALUES (1)"));
            assert!(!insert.affects(&other, false), "{query}");
        }
        for sql in [
            "SELECT count(*) FROM entry",
            "DELETE FROM entry",
            "INSERT INTO entry VALUES (1) ON CONFLICT DO NOTHING",
            "INSERT IGNORE INTO entry VALUES (1)",
            "INSERT INTO account SELECT * FROM entry",
            "SELECT * FROM some_view; INSERT INTO entry VALUES (1)",
        ] {
            assert!(insert.affects(&usage(sql), false), "{sql}");
        }
    }

    #[test]
    fn constants_and_the_lengths_of_lists_are_no_part_of_a_shape() {
        let first = usage("UPDATE account SET balance = 5 WHERE id IN (%s, %s)");
        assert_eq!(
            first,
            usage("UPDATE account SET balance = 'x' WHERE id IN (%(id_1)s)")
        );
        assert_ne!(
            first,
            usage("UPDATE account SET id = 5 WHERE id IN (%s, %s)")
        );
    }
}
