//! Keeps a check on PostgreSQL from passing if a process calls a *stale* function. That is a PL/pgSQL
//! function which has existed since the start of the run, and has not been replaced since the type of a
//! column on which it depends has changed.
//!
//! A connection keeps such a function as it has compiled it, with the old type, and a later call then fails,
//! usually with 42804 (PostgreSQL manual, "Plan Caching"). In production, the connections of a pool have
//! called the function before the migration. Those of a run have no such history.
//!
//! A replacement in the transaction that changes the type comes too late for two kinds of calls: those that
//! the transaction itself makes before the replacement, and those that wait for it inside the function.
//!
//! The changes are found by comparing the server's catalog with its earlier state, so it does not matter
//! which statements have made them.

mod catalog;
mod function;

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::Dialect;
use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::sql_text::{Statement, fold};

pub(in crate::search) use self::catalog::Catalog;
use self::function::{Column, Function, is_named};
use crate::halt::Halt;
use crate::proxy::connection::Running;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::Request;

/// The remedy for a call that begins after the change.
const REPLACE: &str = "repeat its `CREATE OR REPLACE FUNCTION` in the transaction that changes the type, \
    before that transaction calls it, which makes every connection compile it again";

/// The remedy for a call that has begun before the change.
const REWRITE: &str = "a call that waits for the migration goes on with the old function, so first deploy \
    one that reads the column into a variable of the new type";

/// Follows a run, and reports the calls of stale functions as leftovers.
#[derive(Default)]
pub(crate) struct StaleFunctions {
    /// The latest committed catalog. It is first read before a request that may change the schema.
    catalog: Option<Arc<Catalog>>,
    /// The ID of each function that has existed since the start, with the catalog in which its current
    /// version first appeared.
    origins: BTreeMap<String, Arc<Catalog>>,
    /// For each connection, the requests of its open transaction since the first that may have changed
    /// the schema.
    migrations: BTreeMap<usize, Vec<Arc<str>>>,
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

    /// Reads the initial catalog, unless the analysis of a search shows that `sql` cannot change it. The
    /// runs of a search share what they have read.
    fn start(&mut self, run: &mut Execution<'_>, sql: &str) {
        let analysis = run.database.analysis();
        if analysis.iter().any(|it| !it.has_unknown_effects(sql)) {
            return;
        }
        let shared = analysis.as_ref().map(|it| &it.initial_catalog);
        let known = shared.and_then(|it| it.lock().ok()?.clone());
        let read = Catalog::read(run, known).inspect_err(|_| report_unreadable(run));
        let catalog = read.unwrap_or_default();
        if let Some(Ok(mut shared)) = shared.map(|it| it.lock()) {
            *shared = Some(Arc::clone(&catalog));
        }
        for function in &catalog.functions {
            self.origins
                .insert(function.id.clone(), Arc::clone(&catalog));
        }
        self.catalog = Some(catalog);
    }

    /// Finds the functions that are stale after a transaction with these `requests` has ended, and reports
    /// the calls that overlap with it. `waiting` are the requests of others that may have waited for it.
    fn end_migration(
        &mut self,
        run: &mut Execution<'_>,
        requests: &[Arc<str>],
        waiting: &[Arc<str>],
    ) -> Result<(), Halt> {
        let now = Catalog::read(run, self.catalog.clone())?;
        let before = self.catalog.replace(Arc::clone(&now)).unwrap_or_default();
        if Arc::ptr_eq(&before, &now) {
            return Ok(());
        }
        self.stale.clear();
        let origins = std::mem::take(&mut self.origins);
        // Most functions have the same origin.
        let mut changes = BTreeMap::new();
        for old in &before.functions {
            let Some(origin) = origins.get(&old.id) else {
                continue;
            };
            let new = now.functions.iter().find(|it| it.id == old.id);
            let is_kept = new.is_some_and(|new| new.version == old.version);
            if new.is_some() {
                let origin = if is_kept { origin } else { &now };
                self.origins.insert(old.id.clone(), Arc::clone(origin));
            }
            let changes = changes
                .entry(Arc::as_ptr(origin))
                .or_insert_with(|| function::changes(&origin.columns, &now.columns));
            if changes.is_empty() {
                continue;
            }
            let tables = before.tables_read_by(&old.body);
            let calls = |sql: &str| before.accesses(sql).may_run(&old.body);
            for change in changes.iter().filter(|it| old.depends_on(it, &tables)) {
                let leftover = stale_call(old, change.column);
                if old.may_wait_inside(change, &tables) && waiting.iter().any(|sql| calls(sql)) {
                    run.histories.leave_out(leftover.clone().hint(REWRITE));
                }
                if is_kept {
                    self.stale.push((old.body.clone(), leftover.hint(REPLACE)));
                } else if before_replacement(requests, change.column, old).any(calls) {
                    run.histories.leave_out(leftover.hint(REPLACE));
                }
            }
        }
        for sql in requests {
            self.report_calls(run, sql);
        }
        Ok(())
    }

    /// Reports the stale functions that the statements in `sql` may call.
    fn report_calls(&self, run: &mut Execution<'_>, sql: &str) {
        let Some(catalog) = self.catalog.as_ref().filter(|_| !self.stale.is_empty()) else {
            return;
        };
        let accesses = catalog.accesses(sql);
        for (body, leftover) in &self.stale {
            if accesses.may_run(body) {
                run.histories.leave_out(leftover.clone());
            }
        }
    }
}

impl Listener for StaleFunctions {
    fn on_request(&mut self, run: &mut Execution<'_>, at: usize, request: &Request) {
        let Some(sql) = sql_of(request) else {
            return;
        };
        if self.catalog.is_none() {
            self.start(run, &sql);
        }
        let Some(catalog) = self.catalog.as_ref().filter(|_| !self.origins.is_empty()) else {
            return;
        };
        if self.migrations.contains_key(&at) || catalog.may_be_changed_by(&sql) {
            self.migrations.entry(at).or_default().push(sql);
        }
    }

    fn on_completions(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        for (at, running) in completed {
            let Some(requests) = self.migrations.remove(at) else {
                continue;
            };
            // One request can end a transaction and begin the next.
            let is_idle = run.connections[*at].is_idle();
            if is_idle || sql_of(&running.request).is_some_and(|sql| ends_transaction(&sql)) {
                let others = completed.iter().filter(|(other, _)| other != at);
                let unfinished = run.connections.iter().flat_map(|it| &it.running);
                let waiting = others.map(|(_, it)| it).chain(unfinished);
                let waiting = waiting.filter(|it| it.has_waited);
                let waiting = Vec::from_iter(waiting.filter_map(|it| sql_of(&it.request)));
                if self.end_migration(run, &requests, &waiting).is_err() {
                    report_unreadable(run);
                }
            }
            if !is_idle {
                self.migrations.insert(*at, requests);
            }
        }
        for sql in completed.iter().filter_map(|(_, it)| sql_of(&it.request)) {
            self.report_calls(run, &sql);
        }
    }
}

fn sql_of(request: &Request) -> Option<Arc<str>> {
    Some(Arc::clone(&request.statement.as_ref()?.sql))
}

fn ends_transaction(sql: &str) -> bool {
    Statement::batch(sql, Dialect::Postgres).any(|statement| statement.ends_transaction())
}

/// Returns the statements of a transaction from its first change of the schema that names `column`, up to
/// the first that names `function`, or drops or disables a trigger.
fn before_replacement<'r>(
    requests: &'r [Arc<str>],
    column: &Column,
    function: &Function,
) -> impl Iterator<Item = &'r str> {
    let changes = |statement: &Statement<'_>, name: &str| {
        let mut tokens = statement.tokens().iter();
        statement.changes_schema() && tokens.any(|token| is_named(token, &fold(name)))
    };
    let removes_trigger = |statement: &Statement<'_>| {
        statement.has_phrase(&["drop", "trigger"]) || statement.has_phrase(&["disable", "trigger"])
    };
    requests
        .iter()
        .flat_map(|sql| Statement::batch(sql, Dialect::Postgres))
        .take_while(move |it| !changes(it, &function.name) && !removes_trigger(it))
        .skip_while(move |it| !changes(it, &column.name))
        .map(|it| it.text(0..it.tokens().len()))
}

fn stale_call(function: &Function, column: &Column) -> Leftover {
    let Column { table, name, .. } = column;
    let reason = format!(
        "the type of `{table}.{name}` changes, so the PL/pgSQL function `{}` can fail with an error such \
         as 42804 on a connection that has called it before the check",
        function.name
    );
    Leftover::new(LeftoverKind::Uncontrolled, &reason)
}

fn report_unreadable(run: &mut Execution<'_>) {
    let reason = "the server's catalog could not be read, so it is unknown whether a change of the schema \
        affects a PL/pgSQL function";
    run.histories
        .leave_out(Leftover::new(LeftoverKind::Uncontrolled, reason));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_statements_between_a_change_and_the_replacement_use_the_old_function() {
        let column = Column {
            name: "n".to_owned(),
            ..Column::default()
        };
        let function = Function {
            name: "f".to_owned(),
            ..Function::default()
        };
        for (requests, expected) in [
            (
                "ALTER TABLE t ALTER n TYPE text; CALL|DROP FUNCTION f",
                true,
            ),
            (
                "DROP FUNCTION f|ALTER TABLE t ALTER n TYPE text; CALL",
                false,
            ),
            ("ALTER TABLE t ADD m text|CALL|ALTER TABLE t DROP n", false),
            ("DROP TRIGGER g ON t|ALTER TABLE t DROP n|CALL", false),
        ] {
            let list = Vec::from_iter(requests.split('|').map(Arc::from));
            let is_found = before_replacement(&list, &column, &function).any(|it| it == "CALL");
            assert_eq!(is_found, expected, "{requests}");
        }
    }
}
