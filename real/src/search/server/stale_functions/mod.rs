//! Keeps a check on PostgreSQL from passing if a process calls a *stale* function. That is a PL/pgSQL
//! function which depends on the type of a column, has existed since the start of the run, and has not been
//! replaced when that type changed.
//!
//! A connection keeps such a function as it has compiled it, with the old type, and a later call then fails,
//! usually with 42804 (PostgreSQL manual, "Plan Caching"). In production, the connections of a pool have
//! called the function before the migration. Those of a run have no such history.
//!
//! The changes are found by comparing the server's catalog with its state before the run's first change of
//! the schema, so it does not matter which statements have made them.

mod function;

use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::definition::Definition;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::sql_text::{Statement, fold};
use rowlock_oracle::TableAccesses;

use self::function::{Column, Function};
use super::accesses::Analysis;
use super::coverage::read_definitions;
use crate::halt::Halt;
use crate::proxy::connection::Running;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::Request;

/// Lists the user's PL/pgSQL functions with the fields of a [`Function`]. Lists of names are separated by
/// line breaks.
const FUNCTIONS: &str = "
SELECT p.oid || ' ' || p.xmin, proname::text, prosrc, coalesce(array_to_string(proargnames, E'\\n'), ''),
    array_to_string(ARRAY(
        SELECT CASE typtype WHEN 'p' THEN 'record' ELSE typname::text END FROM pg_type
        WHERE oid = ANY (coalesce(proallargtypes, proargtypes::oid[]))
        UNION SELECT relname::text FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgfoid = p.oid
    ), E'\\n')
FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE p.oid >= 16384 AND lanname = 'plpgsql'";

/// Lists the columns of the user's tables, views and composite types with the fields of a [`Column`].
const COLUMNS: &str = "
SELECT attrelid || ' ' || attnum, relnamespace::text, relname::text, attname::text, atttypid::text,
    atttypmod::text
FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f', 'c') AND relpersistence <> 't'
    AND attnum > 0 AND NOT attisdropped";

/// The catalog before the first change of the schema. Without functions, the other lists are not read.
#[derive(Default)]
struct InitialCatalog {
    functions: Vec<Function>,
    columns: Vec<Column>,
    definitions: Vec<Definition>,
}

/// Follows a run, and reports the calls of stale functions as leftovers.
#[derive(Default)]
pub(crate) struct StaleFunctions {
    initial: Option<InitialCatalog>,
    /// The connections whose open transactions may have changed the schema.
    migrating: BTreeSet<usize>,
    /// The body of each stale function, with the leftover for a call of it.
    stale: Vec<(String, Leftover)>,
}

impl StaleFunctions {
    /// Starts to follow `run`, if it is on PostgreSQL.
    pub(crate) fn attach(run: &mut Execution<'_>) {
        if run.database.dbms.dialect() == Dialect::Postgres {
            run.listeners.attach(StaleFunctions::default());
        }
    }

    /// Finds the functions that are stale in the committed catalog.
    fn refresh(&mut self, run: &mut Execution<'_>) -> Result<(), Halt> {
        let Some(initial) = &self.initial else {
            return Ok(());
        };
        let columns = read_columns(run)?;
        let changes = function::changes(&initial.columns, &columns);
        self.stale.clear();
        if changes.is_empty() {
            return Ok(());
        }
        let current = read_functions(run)?;
        let accesses = TableAccesses::new(Dialect::Postgres, &initial.definitions);
        for function in &initial.functions {
            if !current.iter().any(|it| it.version == function.version) {
                continue;
            }
            let tables = accesses.coverage(&function.body).tables;
            let mut changes = changes.iter();
            if let Some(change) = changes.find(|change| function.depends_on(change, &tables)) {
                let leftover = stale_call(&function.name, change.column);
                self.stale.push((function.body.clone(), leftover));
            }
        }
        Ok(())
    }

    /// Reports the stale functions that the statements in `sql` may call.
    fn report_calls(&self, run: &mut Execution<'_>, sql: &str) {
        let Some(initial) = self.initial.as_ref().filter(|_| !self.stale.is_empty()) else {
            return;
        };
        let mut accesses = TableAccesses::new(Dialect::Postgres, &initial.definitions);
        // The list is empty only if it could not be read.
        if initial.definitions.is_empty() {
            accesses.add_unknown();
        }
        for statement in Statement::batch(sql, Dialect::Postgres) {
            if !statement.has_schema_change() {
                accesses.add_sql(statement.text(0..statement.tokens().len()));
            }
        }
        for (body, leftover) in &self.stale {
            if accesses.may_run(body) {
                run.histories.leave_out(leftover.clone());
            }
        }
    }
}

impl Listener for StaleFunctions {
    fn on_request(&mut self, run: &mut Execution<'_>, at: usize, request: &Request) {
        let Some(statement) = &request.statement else {
            return;
        };
        // The analysis of a search spares most runs from reading the catalog.
        let is_plain = |analysis: Arc<Analysis>| !analysis.has_unknown_effects(&statement.sql);
        if self.initial.is_none() && run.database.analysis().is_some_and(is_plain) {
            return;
        }
        let initial = self.initial.get_or_insert_with(|| {
            let read = InitialCatalog::read(run).inspect_err(|_| report_unreadable(run));
            read.unwrap_or_default()
        });
        if !initial.functions.is_empty() && initial.may_be_changed_by(&statement.sql) {
            self.migrating.insert(at);
        }
    }

    fn on_completions(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        let may_have_committed = completed.iter().any(|(at, _)| self.migrating.contains(at));
        if may_have_committed && self.refresh(run).is_err() {
            report_unreadable(run);
        }
        for (at, running) in completed {
            if run.connections[*at].is_idle() {
                self.migrating.remove(at);
            }
            if let Some(statement) = &running.request.statement {
                self.report_calls(run, &statement.sql);
            }
        }
    }
}

impl InitialCatalog {
    fn read(run: &mut Execution<'_>) -> Result<InitialCatalog, Halt> {
        let functions = read_functions(run)?;
        if functions.is_empty() {
            return Ok(InitialCatalog::default());
        }
        Ok(InitialCatalog {
            functions,
            columns: read_columns(run)?,
            definitions: read_definitions(run, Dialect::Postgres),
        })
    }

    /// Returns whether `sql` changes the schema, or runs code that may do so.
    fn may_be_changed_by(&self, sql: &str) -> bool {
        let mut accesses = TableAccesses::new(Dialect::Postgres, &self.definitions);
        accesses.add_sql(sql);
        accesses.is_opaque()
            || Statement::batch(sql, Dialect::Postgres)
                .any(|statement| statement.has_schema_change())
    }
}

fn read_functions(run: &mut Execution<'_>) -> Result<Vec<Function>, Halt> {
    let names = |list: String| list.lines().map(fold).collect();
    let rows = run.query(FUNCTIONS)?.rows;
    let functions = rows.iter().map(|row| Function {
        version: row[0].to_string(),
        name: row[1].to_string(),
        body: row[2].to_string(),
        arguments: names(row[3].to_string()),
        given_types: names(row[4].to_string()),
    });
    Ok(functions.collect())
}

fn read_columns(run: &mut Execution<'_>) -> Result<Vec<Column>, Halt> {
    let rows = run.query(COLUMNS)?.rows;
    let columns = rows.iter().map(|row| Column {
        id: row[0].to_string(),
        schema: row[1].to_string(),
        table: row[2].to_string(),
        name: row[3].to_string(),
        ty: row[4].to_string(),
        modifier: row[5].to_string(),
    });
    Ok(columns.collect())
}

fn stale_call(function: &str, column: &Column) -> Leftover {
    let Column { table, name, .. } = column;
    let reason = format!(
        "the type of `{table}.{name}` changes, so the PL/pgSQL function `{function}` can fail with an error \
         such as 42804 on a connection that has called it before the check"
    );
    Leftover::new(LeftoverKind::Uncontrolled, &reason).hint(
        "repeat its `CREATE OR REPLACE FUNCTION` in the transaction that changes the type, which makes \
         every connection compile it again",
    )
}

fn report_unreadable(run: &mut Execution<'_>) {
    let reason = "the server's catalog could not be read, so it is unknown whether a change of the schema \
        affects a PL/pgSQL function";
    run.histories
        .leave_out(Leftover::new(LeftoverKind::Uncontrolled, reason));
}
