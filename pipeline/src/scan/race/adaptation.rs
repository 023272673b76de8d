//! Adapts the tables of tests that run on SQLite to the database server on which the races run.
//!
//! SQLite accepts definitions and values that other servers reject ("Quirks, Caveats, and Gotchas
//! In SQLite" in its manual). Only the server can say which, so after a race has failed to start,
//! it gets the statements one by one. For each rejected statement, the scan makes the smallest
//! change that cannot cause a false finding:
//!
//! - A foreign key, or an index that is not unique, is omitted.
//! - A table with a value that does not fit gets columns as wide as those of SQLite.
//! - After any other error, the whole table is omitted, and the requests that use it are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::sql_text::{self, Statement, Token, fold};
use rowlock_model::{DbError, Dialect};
use rowlock_reports::scan::Reason;

use crate::scan::request::capture::Captured;
use crate::scan::rows::shape::{names, statements};
use crate::scan::rows::state::State;

/// A callback that runs two lists of statements in an empty database: first those that create the
/// schema, and then those that insert the rows. It returns each statement's error, if any.
pub(super) type Load<'a, E> =
    &'a mut dyn FnMut(&[&str], &[&str]) -> Result<Vec<Option<DbError>>, E>;

/// The SQLSTATEs `string_data_right_truncation` and `numeric_value_out_of_range`.
const DOES_NOT_FIT: [&str; 2] = ["22001", "22003"];

/// Lifts the limits on the lengths and the ranges in the PostgreSQL table named `{table}`.
const WIDENING: &str = "
DO $$ DECLARE statement text; BEGIN
    FOR statement IN
        SELECT format('ALTER TABLE %s ALTER %I TYPE %s', c.oid::regclass, attname,
            CASE typname WHEN 'numeric' THEN 'numeric'
                WHEN 'varchar' THEN 'varchar COLLATE ' || attcollation::regcollation ELSE 'int8' END)
        FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
        WHERE lower(relname) = {table} AND relkind = 'r' AND c.oid >= 16384 AND attnum > 0
            AND typname IN ('int2', 'int4', 'numeric', 'varchar')
        UNION ALL
        SELECT format('ALTER SEQUENCE %s AS int8', seqrelid::regclass)
        FROM pg_sequence JOIN pg_depend ON objid = seqrelid JOIN pg_class c ON c.oid = refobjid
        WHERE lower(relname) = {table}
    LOOP EXECUTE statement; END LOOP;
END $$";

/// The changes that make a database server accept a schema and rows that come from SQLite. Tables
/// are identified by their case-folded names.
#[derive(Clone, Debug, Default)]
pub(super) struct Adaptation {
    /// The rejected schema statements that can be omitted without omitting a table, such as one
    /// that adds a foreign key. Each has its error message.
    dispensable: BTreeMap<String, String>,
    widened: BTreeSet<String>,
    /// The tables that cannot be created, each with the first error.
    undefined: BTreeMap<String, String>,
    /// The tables that are omitted because the server has rejected their rows in the most recently
    /// loaded database. Each has its error message.
    unfilled: BTreeMap<String, String>,
    /// The statements that were rejected only after the tables in `unfilled` had been omitted, such
    /// as a foreign key that refers to one of them. Each has its error message.
    dependent: BTreeMap<String, String>,
}

/// Returns the table that a statement of a schema or of its rows belongs to.
fn table_of(statement: &Statement<'_>) -> Option<String> {
    let after = |keyword| statement.table_at(statement.find(0, &[keyword])? + 1);
    let table = match statement.keyword(0)? {
        "insert" => statement.table(),
        "create" | "alter" if statement.is(1, &["table"]) => after("table"),
        "create" if statement.is(1, &["index", "unique"]) => after("on"),
        // This is `SELECT setval(...)`, whose first string names the table of the sequence.
        "select" => {
            let mut tokens = statement.tokens().iter();
            let name = statement.string(tokens.position(|t| matches!(t, Token::Text(_)))?)?;
            return Some(fold(&sql_text::unquote(&name, '"')));
        }
        _ => None,
    };
    table.map(|table| table.name)
}

/// Returns whether a statement adds a plain index, or a foreign key, which SQLite does not enforce
/// by default.
fn is_dispensable(statement: &Statement<'_>) -> bool {
    statement.is_phrase(0, &["create", "index"])
        || (statement.is(0, &["alter"]) && statement.has_phrase(&["foreign", "key"]))
}

/// Stores `error` under `key`, which is a table or a statement, unless that key already has an
/// error. Returns whether the error was stored.
fn add_first_error(errors: &mut BTreeMap<String, String>, key: String, error: &DbError) -> bool {
    let is_first = !errors.contains_key(&key);
    errors.entry(key).or_insert(error.message.to_string());
    is_first
}

impl Adaptation {
    /// Forgets the tables and statements that were omitted only because the server has rejected the
    /// rows of one test. The rows of another test may load.
    pub(super) fn forget_rows(&mut self) {
        self.unfilled.clear();
        self.dependent.clear();
    }

    /// Loads the schema and the rows of `state` repeatedly, and after each attempt omits or widens
    /// what the server has rejected, until no error leads to a further change. Returns whether any
    /// change was added.
    pub(super) fn learn<E>(&mut self, state: &State, load: Load<'_, E>) -> Result<bool, E> {
        let mut has_changed = false;
        loop {
            let adapted = self.apply(state);
            let schema = statements(&adapted.schema, state.database);
            let rows = statements(&adapted.rows, state.database);
            let errors = load(&schema, &rows)?;
            let mut errors = errors.iter();
            let mut has_learned = false;
            for (sql, error) in schema.iter().zip(&mut errors) {
                has_learned |= error
                    .as_ref()
                    .is_some_and(|error| self.refuse_definition(sql, error, state.database));
            }
            // Errors in the rows may be mere consequences of errors in the schema, so they are
            // examined only once the schema loads.
            if !has_learned {
                let was_widened = self.widened.clone();
                for (sql, error) in rows.iter().zip(errors) {
                    has_learned |= error.as_ref().is_some_and(|error| {
                        self.refuse_rows(sql, error, state.database, &was_widened)
                    });
                }
            }
            if !has_learned {
                return Ok(has_changed);
            }
            has_changed = true;
        }
    }

    /// Handles the server's `error` for a statement of the schema, by omitting that statement or
    /// its whole table from now on. Returns whether this is a new change.
    fn refuse_definition(&mut self, sql: &str, error: &DbError, dialect: Dialect) -> bool {
        let Some(statement) = Statement::parse(sql, dialect) else {
            return false;
        };
        let (tables, statements) = if self.unfilled.is_empty() {
            (&mut self.undefined, &mut self.dispensable)
        } else {
            (&mut self.unfilled, &mut self.dependent)
        };
        let (refused, key) = match table_of(&statement) {
            Some(table) if !is_dispensable(&statement) => (tables, table),
            // Omitting a type or an extension is safe, because a table that needs it is then
            // rejected too.
            _ => (statements, sql.trim().to_owned()),
        };
        add_first_error(refused, key, error)
    }

    /// Handles the server's `error` for a statement that loads rows. If a value does not fit, the
    /// columns of its table are widened, unless the table is in `was_widened`. Otherwise the table
    /// is omitted. Returns whether this is a new change.
    fn refuse_rows(
        &mut self,
        sql: &str,
        error: &DbError,
        dialect: Dialect,
        was_widened: &BTreeSet<String>,
    ) -> bool {
        let Some(table) = Statement::parse(sql, dialect).as_ref().and_then(table_of) else {
            return false;
        };
        if DOES_NOT_FIT.contains(&&*error.code) && !was_widened.contains(&table) {
            return self.widened.insert(table);
        }
        add_first_error(&mut self.unfilled, table, error)
    }

    /// Returns the tables that are omitted because the server has rejected their definitions or
    /// their rows, each with its error message.
    fn omitted(&self) -> impl Iterator<Item = (&String, &String)> {
        self.undefined.iter().chain(&self.unfilled)
    }

    fn omits(&self, table: &str) -> bool {
        self.omitted().any(|(omitted, _)| omitted == table)
    }

    /// Returns a copy of `state` without the tables and statements that the server has rejected,
    /// and with wider columns where values did not fit.
    pub(super) fn apply(&self, state: &State) -> State {
        let keep = |script: &str| {
            let mut kept = String::new();
            for sql in statements(script, state.database) {
                let sql = sql.trim();
                let Some(statement) = Statement::parse(sql, state.database) else {
                    continue;
                };
                let is_omitted = table_of(&statement).is_some_and(|table| self.omits(&table));
                let is_refused =
                    self.dispensable.contains_key(sql) || self.dependent.contains_key(sql);
                if !is_omitted && !is_refused {
                    kept += &format!("{};\n", statement.text(0..statement.tokens().len()));
                }
            }
            kept
        };
        let mut schema = state.schema.to_string();
        for table in &self.widened {
            let name = format!("'{}'", table.replace('\'', "''"));
            schema += &format!(";{};", WIDENING.replace("{table}", &name));
        }
        let mut adapted = state.clone();
        adapted.schema = keep(&schema).into();
        adapted.rows = keep(&state.rows);
        adapted
            .large
            .retain(|large| !self.omits(&fold(large.name())));
        adapted
    }

    /// Returns why `requests` cannot be raced, if one of them uses a table that is omitted because
    /// the server has rejected it.
    pub(super) fn obstacle(&self, requests: &[Arc<Captured>], database: Dialect) -> Option<Reason> {
        let statements = requests.iter().flat_map(|request| &request.statements);
        let used = BTreeSet::from_iter(statements.flat_map(|sql| names(sql, Dialect::Sqlite)));
        let (table, error) = self.omitted().find(|(table, _)| used.contains(*table))?;
        Some(Reason::Obstacle {
            cause: format!(
                "it uses the table `{table}`, which could not be copied from SQLite to {database}: {error}"
            ),
            advice: Some("run the tests on the database that production uses".to_owned()),
        })
    }

    /// Returns a remark for the report on each foreign key that the server has rejected although
    /// both of its tables exist.
    pub(super) fn notes(&self, database: Dialect) -> impl Iterator<Item = String> {
        self.dispensable.iter().filter_map(move |(sql, error)| {
            let statement = Statement::parse(sql, database)?;
            let target = statement.table_at(statement.find(0, &["references"])? + 1)?;
            let table = table_of(&statement)?;
            (!self.omits(&table) && !self.omits(&target.name)).then(|| {
                format!(
                    "The races ran without a foreign key from `{table}` to `{}`, which {database} \
                     rejects: {error}",
                    target.name
                )
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scan::plan::planner::tests::{BUY, test};

    const SCHEMA: &str = r#"
        CREATE TABLE seat (id serial, n int);
        CREATE TABLE "Note" (id serial, seat int);
        CREATE INDEX by_n ON seat (n);
        CREATE UNIQUE INDEX one_note ON "Note" (seat);
        ALTER TABLE seat ADD FOREIGN KEY (n) REFERENCES "Note" (seat);"#;
    const ROWS: &str = r#"
        INSERT INTO "seat" ("id", "n") VALUES ('1', '2');
        INSERT INTO "Note" ("id", "seat") VALUES ('1', '1');
        SELECT setval(pg_get_serial_sequence('"Note"', 'id'), 2, false);"#;

    fn state() -> State {
        let request = test(&[("POST", "/", BUY)]).requests.remove(0);
        State {
            schema: SCHEMA.into(),
            rows: ROWS.to_owned(),
            ..State::clone(&request.replay.unwrap().state)
        }
    }

    /// Adapts the test schema to a fake server that rejects each statement containing `text` with
    /// the SQLSTATE `code`. Returns the adaptation, and the resulting SQL for the schema and the
    /// rows.
    fn adapt(text: &str, code: &str) -> (Adaptation, String) {
        let state = state();
        let mut load = |schema: &[&str], rows: &[&str]| {
            let is_wide = schema.concat().contains("int8");
            let has_notes = schema.concat().contains(r#"TABLE "Note""#);
            let error = |sql: &&str| {
                let lacks_target = !has_notes && sql.contains("REFERENCES");
                let error = DbError::new(rowlock_model::ErrorClass::Invalid, code, "no");
                (lacks_target || (sql.contains(text) && !is_wide)).then_some(error)
            };
            Ok::<_, ()>(schema.iter().chain(rows).map(error).collect())
        };
        let mut adaptation = Adaptation::default();
        assert_eq!(adaptation.learn(&state, &mut load), Ok(true));
        let adapted = adaptation.apply(&state);
        (adaptation, format!("{}{}", adapted.schema, adapted.rows))
    }

    fn stops(adaptation: &Adaptation, sql: &str) -> bool {
        let request = test(&[("POST", "/", sql)]).requests.remove(0);
        let reason = adaptation.obstacle(&[Arc::new(request)], Dialect::Postgres);
        reason.is_some()
    }

    #[test]
    fn a_refused_foreign_key_or_plain_index_costs_no_table() {
        for (text, notes) in [("FOREIGN KEY", 1), ("by_n", 0)] {
            let (adaptation, script) = adapt(text, "42830");
            assert!(!script.contains(text) && script.contains("one_note"));
            assert!(!stops(&adaptation, BUY));
            assert_eq!(adaptation.notes(Dialect::Postgres).count(), notes);
        }
    }

    #[test]
    fn a_refused_unique_index_or_row_costs_only_its_table() {
        for text in ["one_note", r#"INTO "Note""#] {
            let (adaptation, script) = adapt(text, "22P02");
            assert!(!script.contains("setval") && !script.contains(r#"TABLE "Note""#));
            assert!(script.contains(r#"INTO "seat""#));
            assert!(stops(&adaptation, r#"DELETE FROM "Note""#) && !stops(&adaptation, BUY));
        }
    }

    #[test]
    fn the_rows_of_one_test_cost_later_ones_no_foreign_key() {
        let (mut adaptation, script) = adapt(r#"INTO "Note""#, "22P02");
        assert!(!script.contains("FOREIGN KEY"));
        adaptation.forget_rows();
        assert!(adaptation.apply(&state()).schema.contains("FOREIGN KEY"));
    }

    #[test]
    fn a_value_that_does_not_fit_widens_its_table() {
        let (adaptation, script) = adapt(r#"INTO "seat""#, "22003");
        assert!(script.contains("= 'seat'") && !stops(&adaptation, BUY));
    }
}
