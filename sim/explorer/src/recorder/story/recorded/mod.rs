//! Builds the log of an episode on a real database.
//!
//! Such a database shows the result of each statement, and the rows that each transaction has committed. It does not show
//! which statement has read or written which row, so this module infers that from the tables that the statements name.

use std::collections::BTreeMap;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::schedule::{Choice, Event, ProtocolStep, Statement, StatementKind};
use rowlock_model::sql_text::{self, TransactionControl, Verb, shape, tokens};
use rowlock_model::story::LockWait;
use rowlock_model::{Dialect, ErrorClass, Outcome, QueryResult, Row, Value};
use rowlock_testbed::{RecordedRun, RecordedStep, RowChange};

use super::log::{Log, Process, Session, Step, connection_name};
use super::run::returned_rows;
use super::statements::PreparedStatements;
use crate::recorder::tables::Tables;

/// The only resource that a session is known to hold.
const OPEN_TRANSACTION: &str = "an open transaction";

/// The text that stands for a statement on SQLite that has committed changes, if the driver does not show its SQL.
const UNKNOWN_SQL: &str = "(not shown by the driver)";

/// A request of a session.
#[derive(Clone)]
struct Request {
    statement: Statement,
    /// Its text, in which a prepared statement replaces its `EXECUTE`.
    sql: String,
    /// The step in which it was sent, or in which it has ended once it has.
    step: usize,
}

/// The state of a session while the log is built.
#[derive(Default)]
struct Connection {
    prepared: PreparedStatements,
    latest: Option<Request>,
    /// The requests of the open transaction that may have changed rows.
    writers: Vec<Request>,
    has_transaction: bool,
    wait: Option<LockWait>,
}

struct Builder<'a> {
    /// The log so far. Its rows are those that have been committed by its last step.
    log: Log,
    /// The label of each connection. The same label always gets the same index.
    labels: Vec<&'a str>,
    connections: BTreeMap<usize, Connection>,
}

/// Returns whether `result` is that of a write which has changed no row.
pub(super) fn is_empty_write(result: &QueryResult) -> bool {
    Verb::of_tag(&result.tag).is_write() && result.affected == 0
}

/// Returns whether there are `values`, and each of them is an argument of `statement` or a constant that follows `=`.
pub(super) fn has_constants(statement: &Statement, values: &[&Value], dialect: Dialect) -> bool {
    let words = Vec::from_iter(tokens(&statement.sql, dialect).filter(|it| !it.trim().is_empty()));
    let compared = words.windows(2).filter(|pair| pair[0] == "=");
    let compared = compared.map(|pair| pair[1].trim_matches('\'').to_owned());
    let constants = Vec::from_iter(compared.chain(statement.args.iter().map(Value::to_string)));
    !values.is_empty() && values.iter().all(|it| constants.contains(&it.to_string()))
}

/// Iterates over the committed rows of the tables that `sql` names as those that it searches.
pub(super) fn searched_rows<'a>(
    log: &'a Log,
    sql: &str,
) -> impl Iterator<Item = &'a (u32, Row)> + use<'a> {
    let parts = sql_text::Statement::batch(sql, log.dialect);
    let named = Vec::from_iter(parts.flat_map(|part| part.searched_tables()));
    log.rows.iter().filter(move |(table, _)| {
        let name = log.tables.name(*table);
        name.is_some_and(|name| named.iter().any(|it| it.matches(name)))
    })
}

impl Log {
    /// Returns the log of an episode on a real database, which has no stacks yet.
    pub(super) fn recorded(run: &RecordedRun<'_>) -> Log {
        let timers = run.steps.last().map_or(&[][..], |last| &last.timers[..]);
        let workers = run.workers.iter().enumerate().map(|(at, name)| Process {
            name: name.to_string(),
            next_timer: timers.get(at).copied().flatten(),
        });
        let tables = run.initial_rows.iter();
        let rows = tables
            .flat_map(|(table, rows)| rows.iter().map(|row| (*table as u32, Row::clone(row))));
        let mut builder = Builder {
            log: Log {
                dialect: run.dialect,
                steps: Vec::new(),
                faults: run.lasting_faults.to_vec(),
                stacks: BTreeMap::new(),
                tables: Tables::recorded(run.tables),
                workers: workers.collect(),
                is_complete: true,
                rows: rows.collect(),
                sessions: BTreeMap::new(),
                server: None,
            },
            labels: Vec::new(),
            connections: BTreeMap::new(),
        };
        for (event, recorded) in run.events.iter().zip(run.steps) {
            builder.add(event, recorded);
        }
        let mut log = builder.log;
        for (at, connection) in builder.connections {
            let session = Session {
                holds: connection.holds(),
                wait: connection.wait,
            };
            log.sessions.insert(at, session);
        }
        if let Some(last) = log.steps.last_mut() {
            last.output = run.output.to_vec();
        }
        log
    }
}

impl Connection {
    fn holds(&self) -> Vec<String> {
        Vec::from_iter(self.has_transaction.then(|| OPEN_TRANSACTION.to_owned()))
    }
}

impl<'a> Builder<'a> {
    fn add(&mut self, event: &'a Event, recorded: &RecordedStep) {
        let mut step = Step::new(event.clone(), recorded.micros);
        step.exit = recorded.exit;
        step.is_refused = recorded.is_refused;
        if event.action().is_some() && !recorded.changes.is_empty() {
            // A write needs a statement. One of the protocol is not listed among the statements of its worker.
            step.event.statement = Some(Statement {
                sql: UNKNOWN_SQL.into(),
                ..Statement::protocol(ProtocolStep::Sync, None)
            });
            step.event.outcome = Some(Outcome::Done(QueryResult::default()));
        }
        let is_of_session = step.event.action().is_none()
            && (step.event.outcome.is_some()
                || matches!(event.choice, Choice::Kill(_) | Choice::DetectDisconnect(_)));
        let connection = is_of_session.then(|| self.index(&event.actor));
        step.connection = connection;
        self.log.steps.push(step);
        if let Some(index) = connection {
            let mut connection = self.connections.remove(&index).unwrap_or_default();
            self.add_request((index, &mut connection), recorded);
            self.connections.insert(index, connection);
        }
        self.close_sessions(recorded);
    }

    fn index(&mut self, label: &'a str) -> usize {
        let known = self.labels.iter().position(|it| *it == label);
        known.unwrap_or_else(|| {
            self.labels.push(label);
            self.labels.len() - 1
        })
    }

    /// Completes the last step, which sends or ends a request of the connection `index`.
    fn add_request(
        &mut self,
        (index, connection): (usize, &mut Connection),
        recorded: &RecordedStep,
    ) {
        let at = self.log.steps.len() - 1;
        let Event {
            statement, outcome, ..
        } = self.log.steps[at].event.clone();
        if let Some(statement) = statement {
            let has_failed = matches!(outcome, Some(Outcome::Failed(_)));
            let resolved = connection
                .prepared
                .follow(&statement.sql, self.log.dialect, has_failed);
            connection.latest = Some(Request {
                sql: resolved.map_or_else(|| statement.sql.to_string(), |it| it.sql),
                statement,
                step: at,
            });
        }
        connection.wait = None;
        match &outcome {
            Some(Outcome::Waits(blockers)) => {
                connection.wait = Some(LockWait {
                    lock: String::new(),
                    blockers: blockers.iter().map(|it| connection_name(it)).collect(),
                });
            }
            Some(outcome) => self.end_request((index, &mut *connection), outcome, recorded),
            None => {}
        }
        let step = &mut self.log.steps[at];
        step.wait.clone_from(&connection.wait);
        step.has_transaction = connection.has_transaction;
        step.holds = connection.holds();
    }

    /// Adds the results, the reads and the commit or rollback of a request that ends in the last step.
    fn end_request(
        &mut self,
        (index, connection): (usize, &mut Connection),
        outcome: &Outcome,
        recorded: &RecordedStep,
    ) {
        let at = self.log.steps.len() - 1;
        let Some(request) = connection
            .latest
            .clone()
            .map(|it| Request { step: at, ..it })
        else {
            return;
        };
        let mut results = recorded.earlier_results.clone();
        let mut is_rollback = true;
        let mut has_transaction = connection.has_transaction;
        let mut may_write = !recorded.changes.is_empty();
        if let Outcome::Done(result) = outcome {
            results.push(result.clone());
            is_rollback = &*result.tag == "ROLLBACK";
            may_write = results.len() > 1 || !is_empty_write(result);
            for part in sql_text::Statement::batch(&request.sql, self.log.dialect) {
                has_transaction = match part.transaction_control() {
                    Some(TransactionControl::Begin) => true,
                    Some(
                        TransactionControl::Commit { chains }
                        | TransactionControl::Rollback { chains },
                    ) => chains,
                    _ => has_transaction,
                };
            }
        }
        let reads = self.reads(&request.sql, &results);
        let step = &mut self.log.steps[at];
        step.traces
            .extend(reads.into_iter().map(|read| (index, read)));
        step.results = results;
        if may_write && request.statement.kind == StatementKind::Sql {
            connection.writers.push(request);
        }
        // After its client has lost the connection, a request may still commit. Otherwise the session's end rolls it back.
        let is_lost =
            matches!(outcome, Outcome::Failed(it) if it.class == ErrorClass::ConnectionLost);
        connection.has_transaction = recorded.has_transaction.unwrap_or(has_transaction);
        if recorded.changes.is_empty() && (connection.has_transaction || is_lost) {
            return;
        }
        let writers = std::mem::take(&mut connection.writers);
        for change in &recorded.changes {
            let step = self.writer(&writers, change).map_or(at, |it| it.step);
            let write = self.apply(change);
            self.log.steps[step].traces.push((index, write));
        }
        let end = if is_rollback && recorded.changes.is_empty() {
            TraceEvent::RolledBack
        } else {
            TraceEvent::Committed(None)
        };
        self.log.steps[at].traces.push((index, end));
    }

    /// Returns a read of each committed row whose values are in the `results` of `sql`.
    fn reads(&self, sql: &str, results: &[QueryResult]) -> Vec<TraceEvent> {
        if results.iter().all(|result| result.rows.is_empty()) {
            return Vec::new();
        }
        let rows = searched_rows(&self.log, sql).enumerate();
        let images = Vec::from_iter(rows.map(|(at, (table, row))| (*table, at, row)));
        let returned = results
            .iter()
            .flat_map(|result| returned_rows(&self.log.tables, result, &images));
        Vec::from_iter(returned.map(|(image, _)| TraceEvent::Read {
            table: images[image].0,
            row: Row::clone(images[image].2),
        }))
    }

    /// Returns the one among the `writers` of a transaction that has made a change, or `None` if that is not evident.
    fn writer<'r>(&self, writers: &'r [Request], change: &RowChange) -> Option<&'r Request> {
        let dialect = self.log.dialect;
        let table = self.log.tables.name(change.table)?;
        let is_possible = |write: &sql_text::Write| {
            write.table.matches(table)
                && match write.verb {
                    Verb::Delete => change.new.is_none(),
                    Verb::Insert | Verb::Update => change.new.is_some(),
                    _ => true,
                }
        };
        let having = |test: &dyn Fn(sql_text::Statement<'_>) -> bool| {
            let has_part = |it: &&Request| sql_text::Statement::batch(&it.sql, dialect).any(test);
            Vec::from_iter(writers.iter().filter(has_part))
        };
        let mut found = having(&|part| part.writes().iter().any(is_possible));
        if found.is_empty() {
            // A function, a trigger or a foreign key has made the change.
            found = having(&|part| !part.writes().is_empty() || part.functions().next().is_some());
        }
        // A loop sends the same statement for each job.
        let first = shape(&found.first()?.sql, dialect);
        if found.len() > 1 && found.iter().all(|it| shape(&it.sql, dialect) == first) {
            let row = change.new.as_ref().or(change.old.as_ref())?;
            let key = self.log.tables.key_positions(change.table);
            let key = Vec::from_iter(key.into_iter().filter_map(|at| row.get(at)));
            found.retain(|it| has_constants(&it.statement, &key, dialect));
        }
        found.first().copied().filter(|_| found.len() == 1)
    }

    /// Applies a change to the committed rows, and returns its write.
    fn apply(&mut self, change: &RowChange) -> TraceEvent {
        let RowChange { table, old, new } = change.clone();
        let rows = &mut self.log.rows;
        // The versions of a row are linked by their addresses, so the old one must be the known allocation.
        let known = rows
            .iter()
            .position(|it| it.0 == table && Some(&it.1) == old.as_ref());
        let old = known.map(|at| rows.remove(at).1).or(old);
        rows.extend(new.clone().map(|row| (table, row)));
        TraceEvent::Write { table, old, new }
    }

    /// Ends the sessions that have ended in the last step, and rolls back their transactions.
    fn close_sessions(&mut self, recorded: &RecordedStep) {
        let Some(step) = self.log.steps.last_mut() else {
            return;
        };
        // SQLite has no server that would keep a session after its process has ended.
        let ends_all = self.log.dialect == Dialect::Sqlite
            && (step.exit.is_some() || matches!(step.event.choice, Choice::Crash(_)));
        for (index, label) in self.labels.iter().enumerate() {
            let is_closed = recorded.closed.iter().any(|it| **it == **label)
                || (ends_all && connection_name(label).worker == step.process());
            if is_closed && self.connections.remove(&index).is_some() {
                step.closed.push(index);
                step.traces.push((index, TraceEvent::RolledBack));
            }
        }
    }
}

#[cfg(test)]
mod tests;
