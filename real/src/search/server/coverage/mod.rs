//! Finds out whether the processes of a run try to write the tables that the queries of the
//! properties read. A check in which they never do is [`vacuous`](rowlock_oracle::PropertyFacts).
//!
//! The footprints of steps cannot answer this. They count a table as written if a statement only
//! locks it, or reads it while writing another.

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::definition::{Definition, KeyAction, WriteKinds};
use rowlock_model::inconclusive::QueryCoverage;
use rowlock_model::sql_text::TableName;
use rowlock_model::{Dialect, Value};
use rowlock_oracle::TableAccesses;
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Property, When};

use super::accesses::{is_private_function, without_mysql_quotes};
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::Request;
use crate::proxy::sqlite::FileStep;

/// The facts about the initial state of the database that the coverage of queries depends on. They
/// are the same in all runs.
#[derive(Debug)]
pub(crate) struct InitialState {
    definitions: Vec<Definition>,
    /// For each of the [queries](Case::queries) of the case, whether it returns a row.
    has_rows: Vec<bool>,
    /// The writes that the locks of SQLite have shown in the runs of episodes so far.
    on_file: WriteLog,
}

impl InitialState {
    /// Examines the database of a run whose processes have not started. Returns `None` if the case
    /// has no query.
    pub(crate) fn read(run: &mut Execution<'_>, case: &Case) -> Option<InitialState> {
        case.queries().next()?;
        let has_rows = |(_, sql)| {
            run.observe(sql, &[])
                .is_ok_and(|found| !found.rows.is_empty())
        };
        Some(InitialState {
            has_rows: case.queries().map(has_rows).collect(),
            definitions: read_definitions(run, case.database),
            on_file: WriteLog::default(),
        })
    }

    /// Returns the coverage of each query in a run that has stopped, and to which a [`WriteLog`] was
    /// attached.
    pub(super) fn coverage(&self, run: &mut Execution<'_>, case: &Case) -> Vec<QueryCoverage> {
        let log: WriteLog = run.listeners.detach().unwrap_or_default();
        // A program on SQLite usually creates its tables itself.
        let current = run
            .file
            .is_some()
            .then(|| read_definitions(run, case.database));
        self.coverage_in(case, current.as_ref().unwrap_or(&self.definitions), log)
    }

    /// Adds the tables that a finished run on SQLite has created or written to the facts for
    /// [`coverage_by`](Self::coverage_by). A [`WriteLog`] must have been attached to it.
    pub(crate) fn add_run_on_file(&mut self, run: &mut Execution<'_>) {
        let log: WriteLog = run.listeners.detach().unwrap_or_default();
        self.on_file.tables.extend(log.tables);
        self.on_file.has_unknown |= log.has_unknown;
        let definitions = read_definitions(run, Dialect::Sqlite);
        if definitions.len() > self.definitions.len() {
            self.definitions = definitions;
        }
    }

    /// Like [`coverage`](Self::coverage), for processes that have sent these `statements`.
    pub(crate) fn coverage_by(
        &self,
        case: &Case,
        statements: &BTreeSet<Arc<str>>,
    ) -> Vec<QueryCoverage> {
        let log = WriteLog {
            statements: statements.clone(),
            ..self.on_file.clone()
        };
        self.coverage_in(case, &self.definitions, log)
    }

    fn coverage_in(
        &self,
        case: &Case,
        definitions: &[Definition],
        log: WriteLog,
    ) -> Vec<QueryCoverage> {
        let mut accesses = TableAccesses::new(case.database, definitions);
        let scripts = case.processes.iter().filter_map(|p| p.connect.as_ref());
        for sql in scripts.map(|script| &script.text).chain(&log.statements) {
            accesses.add_sql(sql);
        }
        for (table, kinds) in log.tables {
            accesses.add_table_write(table, kinds);
        }
        if log.has_unknown {
            accesses.add_unknown();
        }
        let coverage = |((property, sql), has_rows): ((&Property, &str), &bool)| {
            let mut query = QueryCoverage {
                name: property.name.to_string(),
                is_sometimes: property.when == When::Sometimes,
                ..accesses.coverage(sql)
            };
            query.set_initial_result(*has_rows);
            query
        };
        case.queries().zip(&self.has_rows).map(coverage).collect()
    }
}

/// Records what the processes of a run send to the database.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteLog {
    statements: BTreeSet<Arc<str>>,
    /// The tables of a SQLite file that may have been written, in addition to what `statements` shows.
    tables: BTreeSet<(TableName, WriteKinds)>,
    /// Whether a process may have written tables that are not known.
    has_unknown: bool,
}

impl Listener for WriteLog {
    fn on_request(&mut self, _: &mut Execution<'_>, _: usize, request: &Request) {
        if let Some(statement) = &request.statement {
            // Text that is not UTF-8 is read as empty.
            self.has_unknown |= statement.sql.is_empty() && str::from_utf8(&request.bytes).is_err();
            self.statements.insert(Arc::clone(&statement.sql));
        }
    }

    fn on_file_step(&mut self, _: &mut Execution<'_>, step: &FileStep) {
        let logged = step.statements.iter();
        self.statements
            .extend(logged.map(|statement| Arc::clone(&statement.sql)));
        for change in &step.changes {
            self.tables
                .insert((TableName::new(None, &change.table.name), WriteKinds::NONE));
        }
        // If the statements of a program are not logged, a transaction with the write lock may have
        // tried to write any table whose pages its connection has read.
        if step.accesses.has_write_locked && step.statements.is_empty() {
            self.has_unknown |= step.tables.is_none();
            for table in step.tables.iter().flatten() {
                self.tables
                    .insert((TableName::new(None, table), WriteKinds::ALL));
            }
        }
    }
}

/// Lists the definitions of the database. The list is empty if the catalog cannot be read, so that
/// no query is known to read a table.
pub(super) fn read_definitions(run: &mut Execution<'_>, dialect: Dialect) -> Vec<Definition> {
    let sql = match dialect {
        Dialect::Postgres => include_str!("postgres.sql"),
        Dialect::MySql | Dialect::MariaDb => include_str!("mysql.sql"),
        Dialect::Sqlite => include_str!("sqlite.sql"),
    };
    let rows = run.query(sql).unwrap_or_default().rows;
    rows.iter()
        .filter_map(|row| parse_row(row, dialect))
        .collect()
}

/// Converts a row of the query that lists the definitions. Its columns are:
///
/// 1. the kind of definition;
/// 2. the schema of the object, which for a trigger is its table, and for a foreign key the child;
/// 3. the name of that object;
/// 4. its SQL, which is empty or null if it is not available, or one column that a foreign key
///    references;
/// 5. the events of a trigger, or the `ON UPDATE` action of a foreign key;
/// 6. the `ON DELETE` action;
/// 7. the schema of the parent table;
/// 8. the name of the parent table.
fn parse_row(row: &[Value], dialect: Dialect) -> Option<Definition> {
    let optional = |at: usize| row[at].as_str().filter(|text| !text.is_empty());
    let text = |at: usize| optional(at).unwrap_or_default();
    let name = TableName::new(optional(1), text(2));
    let parent = TableName::new(optional(6), text(7));
    let sql = optional(3).map(|sql| match dialect {
        Dialect::Postgres | Dialect::Sqlite => Arc::from(sql),
        // It is not certain where the strings of this text end, so both readings are analyzed. The
        // second alone would miss an `UPDATE` after a comment that ends with a word such as `key`.
        Dialect::MySql | Dialect::MariaDb => {
            format!("{sql}\n;{}", without_mysql_quotes(sql)).into()
        }
    });
    let action = |at: usize| match text(at) {
        "NO ACTION" | "RESTRICT" => KeyAction::Check,
        "CASCADE" => KeyAction::Cascade,
        _ => KeyAction::Set,
    };
    Some(match text(0) {
        "foreign key" => Definition::ForeignKey {
            child: name,
            parent,
            parent_columns: Vec::from_iter(optional(3).map(Arc::from)),
            on_update: action(4),
            on_delete: action(5),
        },
        kind if dialect == Dialect::Sqlite => {
            Definition::from_sqlite_schema(kind, text(2), text(3))?
        }
        "table" => Definition::Table(name),
        "view" => Definition::View { name, query: sql },
        "routine" if sql.is_none() && is_private_function(&name.name) => return None,
        "routine" => Definition::Routine { name, body: sql },
        "trigger" => Definition::Trigger {
            table: name,
            events: WriteKinds::from_keywords(text(4)),
            code: sql,
        },
        "inheritance" => Definition::Inheritance {
            child: name,
            parent,
        },
        _ => return None,
    })
}
