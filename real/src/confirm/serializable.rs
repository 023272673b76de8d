//! Checks `serializable` on the server: the committed transactions of a run are sent again, one at
//! a time, in every order that keeps the order within each process.
//!
//! A server cannot undo a committed transaction, so each order starts from the initial state. A
//! transaction that changes nothing does not multiply the orders. It is tried at each point of an
//! order until it gives its original results.
//!
//! A server cannot repeat its clock or its random numbers either. If no order matches and some
//! differ only in values, all orders are therefore tried a second time. The columns that differ
//! between the two passes hold generated values, and are no longer compared.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::{BatchResult, ErrorClass, Row, Value, sql_text};
use rowlock_oracle::Table;
use rowlock_program::ConnectionId;
use rowlock_scenarios::Case;

use crate::client;
use crate::halt::{Halt, Interrupt, check_interrupt};
use crate::proxy::connection::Connection;
use crate::proxy::database::Database;
use crate::proxy::dbms::Handshake;
use crate::proxy::driver::AGREEMENT_INTERVAL;
use crate::proxy::execution::{Execution, Policy};
use crate::proxy::request::Incoming;
use crate::search::server::commits::{CommitLog, Logged, Transaction};

/// The maximum duration of the check.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The transactions that a concurrent run has committed, and the tables after them.
pub(super) struct History {
    transactions: Vec<Transaction>,
    /// The parameters with which each connection has logged in, by the index of the connection.
    handshakes: Vec<Handshake>,
    tables: Vec<Table>,
}

impl Execution<'_> {
    /// Returns what the run has committed since [`log_commits`](Self::log_commits).
    pub(super) fn history(&mut self) -> Result<History, Halt> {
        let log = self.listeners.detach::<CommitLog>().unwrap_or_default();
        if log.is_partial {
            let reason = "a program uses COPY or fetches rows in parts, so its transactions \
                          cannot be repeated one after another to compare the results";
            return Err(Halt::Limit(reason.to_owned()));
        }
        let handshake = |connection: &Connection| Handshake {
            parameters: connection.parameters.clone(),
            login: connection.mysql.as_ref().and_then(|s| s.login.clone()),
        };
        Ok(History {
            transactions: log.committed,
            handshakes: self.connections.iter().map(handshake).collect(),
            tables: self.tables()?,
        })
    }
}

/// Where a set of compared rows comes from: the result of a statement, or the final contents of a
/// table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// The indexes of a transaction, of its statement, and of that statement's result.
    Result(usize, usize, usize),
    Table(Arc<str>),
}

/// The state of the search for a serial order of the committed transactions that gives the same
/// results as one concurrent run.
struct Search<'a> {
    case: &'a Case,
    history: &'a History,
    deadline: Instant,
    /// Whether each transaction is known to change something.
    has_effect: Vec<bool>,
    /// The columns that hold generated values.
    volatile: BTreeSet<(Source, usize)>,
    /// The values that the `volatile` columns of query results had in the concurrent run, as text.
    /// A later statement that contains one of them cannot be repeated faithfully.
    generated: BTreeSet<String>,
    /// The results and tables of the serial runs that differed from those of the concurrent run
    /// only in their values. They are compared with a second pass over the same orders, to find the
    /// columns that hold generated values.
    mismatches: Vec<(Source, Vec<Row>)>,
    /// A reason why finding no equivalent serial order would not prove a violation, such as a
    /// statement that uses a generated value. The result is then inconclusive.
    doubt: Option<&'static str>,
}

/// The result of running the transactions in one serial order.
enum Ending {
    /// This order of processes is equivalent to the concurrent run.
    Equivalent(Vec<usize>),
    Different,
    /// A transaction that was assumed to change nothing has changed rows, sequences or locks. Its
    /// position in the order matters after all, so the search starts again.
    Restart,
}

/// Returns the labels of the processes in a serial order of the transactions that is equivalent to
/// `history`, or `None` if there is no such order.
pub(super) fn find_order(
    database: &mut Database,
    case: &Case,
    history: &History,
    interrupt: Interrupt<'_>,
) -> Result<Option<String>, Halt> {
    let mut search = Search {
        case,
        history,
        deadline: Instant::now() + TIMEOUT,
        has_effect: history.transactions.iter().map(|t| t.has_written).collect(),
        volatile: BTreeSet::new(),
        generated: BTreeSet::new(),
        mismatches: Vec::new(),
        doubt: None,
    };
    let mut earlier: Option<Vec<(Source, Vec<Row>)>> = None;
    loop {
        if let Some(mut order) = search.try_orders(database, interrupt)? {
            order.dedup();
            let labels = order.iter().map(|process| &*case.processes[*process].label);
            return Ok(Some(Vec::from_iter(labels).join(", ")));
        }
        let mismatches = std::mem::take(&mut search.mismatches);
        match earlier.take() {
            Some(earlier) if search.learn(&earlier, &mismatches) => {}
            None if !mismatches.is_empty() => {
                earlier = Some(mismatches);
                std::thread::sleep(AGREEMENT_INTERVAL);
            }
            _ => {
                return search
                    .doubt
                    .map_or(Ok(None), |doubt| Err(Halt::Limit(doubt.into())));
            }
        }
    }
}

/// Returns the selected columns of some rows as text, in sorted order.
fn project(rows: &[Row], is_selected: impl Fn(usize) -> bool) -> Vec<Vec<Option<String>>> {
    let text = |value: &Value| (!value.is_null()).then(|| value.to_string());
    let select = |row: &Row| {
        let selected = (0..row.len()).filter(|at| is_selected(*at));
        selected.map(|at| text(&row[at])).collect()
    };
    let mut rows: Vec<_> = rows.iter().map(select).collect();
    rows.sort();
    rows
}

impl Search<'_> {
    /// Takes the mismatched rows from two passes over the same serial orders, and marks the columns
    /// in which the passes differ as generated, so that they are no longer compared. Returns
    /// whether it has found new ones.
    fn learn(&mut self, first: &[(Source, Vec<Row>)], second: &[(Source, Vec<Row>)]) -> bool {
        let known = self.volatile.len();
        if !first.iter().map(|m| &m.0).eq(second.iter().map(|m| &m.0)) {
            self.doubt = Some(
                "running the transactions one after another had different results in two runs \
                 of the same order, so there is no reliable result to compare with",
            );
        }
        for ((source, a), (_, b)) in first.iter().zip(second).filter(|(a, b)| a.0 == b.0) {
            let width = a.first().map_or(0, |row| row.len());
            let differs = |at: &usize| project(a, |c| c == *at) != project(b, |c| c == *at);
            for column in (0..width).filter(differs) {
                self.volatile.insert((source.clone(), column));
                if let Source::Result(transaction, statement, reply) = *source {
                    let logged = &self.history.transactions[transaction].statements[statement];
                    let rows = logged.result.replies[reply].rows.iter();
                    self.generated
                        .extend(rows.map(|row| spelling(&row[column])));
                }
            }
        }
        self.volatile.len() > known
    }

    fn try_orders(
        &mut self,
        database: &mut Database,
        interrupt: Interrupt<'_>,
    ) -> Result<Option<Vec<usize>>, Halt> {
        let mut pending = Vec::new();
        let mut ending = Ending::Restart;
        loop {
            match ending {
                Ending::Equivalent(order) => return Ok(Some(order)),
                Ending::Different => {}
                Ending::Restart => {
                    pending = vec![Vec::new()];
                    self.doubt = None;
                    self.mismatches.clear();
                }
            }
            let Some(choices) = pending.pop() else {
                return Ok(None);
            };
            database.reset(self.case, interrupt)?;
            let mut run = Execution::new(database, Policy::default(), interrupt)?;
            ending = self.follow(&mut run, choices, &mut pending)?;
        }
    }

    /// Runs the transactions in one serial order, and compares their results with the concurrent
    /// run. `choices` has the indexes of the first transactions to run, counting only those that
    /// change something. After those, it takes the first possible transaction each time, and adds
    /// the other possibilities to `pending`, to be tried in later runs.
    fn follow(
        &mut self,
        run: &mut Execution<'_>,
        mut choices: Vec<usize>,
        pending: &mut Vec<Vec<usize>>,
    ) -> Result<Ending, Halt> {
        let transactions = &self.history.transactions;
        let mut remaining: BTreeSet<usize> = (0..transactions.len()).collect();
        let next = |remaining: &BTreeSet<usize>| {
            let mut first = BTreeMap::new();
            for at in remaining {
                first.entry(transactions[*at].process).or_insert(*at);
            }
            BTreeSet::from_iter(first.into_values())
        };
        let mut order = Vec::new();
        for depth in 0.. {
            let before = state(run)?;
            let mut failed = BTreeSet::new();
            while let Some(at) = next(&remaining)
                .into_iter()
                .find(|at| !self.has_effect[*at] && !failed.contains(at))
            {
                if self.send(run, at)? {
                    remaining.remove(&at);
                } else {
                    failed.insert(at);
                }
                if state(run)? != before {
                    self.has_effect[at] = true;
                    return Ok(Ending::Restart);
                }
            }
            if remaining.is_empty() {
                break;
            }
            if depth == choices.len() {
                let mut candidates = next(&remaining)
                    .into_iter()
                    .filter(|at| self.has_effect[*at]);
                let Some(first) = candidates.next() else {
                    return Ok(Ending::Different);
                };
                pending.extend(candidates.map(|other| [&choices[..], &[other]].concat()));
                choices.push(first);
            }
            if !self.send(run, choices[depth])? {
                return Ok(Ending::Different);
            }
            remaining.remove(&choices[depth]);
            order.push(transactions[choices[depth]].process);
        }
        let expected = &self.history.tables;
        let actual = run.tables()?;
        let is_same = expected.len() == actual.len()
            && expected
                .iter()
                .zip(&actual)
                .all(|(a, b)| self.rows_match(Source::Table(a.name.clone()), &a.rows, &b.rows));
        Ok(if is_same {
            Ending::Equivalent(order)
        } else {
            Ending::Different
        })
    }

    fn rows_match(&mut self, source: Source, expected: &[Row], actual: &[Row]) -> bool {
        let is_stable = |column| !self.volatile.contains(&(source.clone(), column));
        let is_same = project(expected, is_stable) == project(actual, is_stable);
        if !is_same && expected.len() == actual.len() {
            self.mismatches.push((source, actual.to_vec()));
        }
        is_same
    }

    /// Repeats the committed transaction with the index `number`. Returns whether each statement
    /// had the same result as in the concurrent run.
    fn send(&mut self, run: &mut Execution<'_>, number: usize) -> Result<bool, Halt> {
        let transaction = &self.history.transactions[number];
        let at = self.session(run, transaction)?;
        if transaction.statements.is_empty() {
            return run.close_backend(at).map(|()| true);
        }
        // In PostgreSQL, the statements of a pipeline share a transaction even without `BEGIN`.
        // They are now sent one at a time, so they need an explicit one.
        if run.database.dbms.info().has_pipelines && transaction.statements.len() > 1 {
            control(&mut run.connections[at], "BEGIN");
        }
        for (position, logged) in transaction.statements.iter().enumerate() {
            let expected = &logged.result;
            let actual = self.execute(run, at, logged)?;
            let code = |result: &BatchResult| result.error.as_ref().map(|e| e.code.clone());
            let mut replies = expected
                .replies
                .iter()
                .enumerate()
                .rev()
                .zip(actual.replies.iter().rev());
            let is_same = code(expected) == code(&actual)
                && replies.all(|((reply, a), b)| {
                    let source = Source::Result(number, position, reply);
                    (a.affected == b.affected || !a.rows.is_empty())
                        && self.rows_match(source, &a.rows, &b.rows)
                });
            if is_same {
                continue;
            }
            let statement = &logged.statement;
            let args = statement.args.iter().map(|arg| format!(" {arg}"));
            let text = statement.sql.to_string() + &String::from_iter(args);
            if self.generated.iter().any(|value| text.contains(value)) {
                self.doubt = Some(
                    "a statement uses a value that the server generates differently in each \
                     run, such as a timestamp, so the transactions cannot be repeated one \
                     after another to compare the results",
                );
            }
            if actual
                .error
                .iter()
                .any(|error| error.class == ErrorClass::Contention)
            {
                self.doubt = Some(
                    "a statement waits for a lock when the transactions are repeated one \
                     after another, so the results cannot be compared",
                );
            }
            control(&mut run.connections[at], "ROLLBACK");
            return Ok(false);
        }
        Ok(control(&mut run.connections[at], "COMMIT"))
    }

    /// Returns the index of the connection on which to repeat `transaction`. Each connection of the
    /// concurrent run has one counterpart, which is opened on first use with the same parameters.
    fn session(&self, run: &mut Execution<'_>, transaction: &Transaction) -> Result<usize, Halt> {
        let peer = ConnectionId(transaction.connection as u32);
        if let Some(at) = run.connections.iter().position(|c| c.peer == peer) {
            return Ok(at);
        }
        let handshake = &self.history.handshakes[transaction.connection];
        let process = &self.case.processes[transaction.process];
        let failed = Halt::server("cannot connect to the server");
        let backend = run.database.dbms.reconnect(handshake, process.isolation);
        let mut backend = backend.map_err(&failed)?;
        if let Some(script) = &process.connect {
            for range in sql_text::statements(&script.text, run.database.dbms.dialect()) {
                backend.query(&script.text[range], &[]).map_err(&failed)?;
            }
        }
        let mut connection = Connection::new(transaction.process, peer);
        connection.backend = Some(backend);
        connection.frontend.has_started = true;
        run.connections.push(connection);
        Ok(run.connections.len() - 1)
    }

    /// Sends a statement again. On MySQL, only its last result is returned.
    fn execute(
        &self,
        run: &mut Execution<'_>,
        at: usize,
        logged: &Logged,
    ) -> Result<BatchResult, Halt> {
        let connection = &mut run.connections[at];
        let mut result = BatchResult::default();
        if let Some(backend) = connection
            .backend
            .as_mut()
            .filter(|_| logged.standalone.is_empty())
        {
            match backend.query(&logged.statement.sql, &logged.statement.args) {
                Ok(reply) => result.replies.push(reply),
                Err(error) => result.error = Some(error),
            }
        } else {
            connection.frontend.buffer.clone_from(&logged.standalone);
            if let Some(Incoming::Request(request)) = connection.frontend.next() {
                connection.start(request);
            }
            while connection.is_busy() && Instant::now() < self.deadline {
                check_interrupt(run.interrupt)?;
                client::wait(&connection.backend, Duration::from_millis(50));
                connection.pump();
            }
            result = connection.running.take().map_or(result, |r| r.result);
        }
        match &result.error {
            _ if Instant::now() > self.deadline => Err(Halt::Limit(format!(
                "repeating the transactions one after another in every order took more than \
                 {} s",
                TIMEOUT.as_secs()
            ))),
            Some(error) if error.class == ErrorClass::ConnectionLost => Err(Halt::Limit(format!(
                "a statement failed when the transactions were repeated one after another: \
                 {error}"
            ))),
            _ => Ok(result),
        }
    }
}

/// Returns a piece of text that a statement contains if it uses this value, however the client
/// formats it. For a timestamp, that is only its date.
fn spelling(value: &Value) -> String {
    match value {
        Value::Timestamp(micros) | Value::TimestampTz(micros) => {
            Value::Date(micros.div_euclid(86_400_000_000) as i32).to_string()
        }
        _ => value.to_string(),
    }
}

/// Runs a statement that starts or ends a transaction. Returns whether it succeeded.
fn control(connection: &mut Connection, sql: &str) -> bool {
    connection
        .backend
        .as_mut()
        .is_some_and(|backend| backend.query(sql, &[]).is_ok())
}

/// Returns a value that changes with the rows, the sequences and the locks of sessions.
fn state(run: &mut Execution<'_>) -> Result<(Option<Vec<Row>>, Vec<Row>), Halt> {
    let sql = run.database.dbms.info().state_besides_rows;
    Ok((run.data_version(), run.query(sql)?.rows.to_vec()))
}
