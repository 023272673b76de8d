//! Records the transactions that the processes of a run commit, and summarizes the statements and
//! errors of each process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::schedule::Statement;
use rowlock_model::sql_text::Verb;
use rowlock_model::{BatchResult, Dialect, ErrorClass, QueryResult, Row, TransactionStatus};
use rowlock_oracle::{Access, Exchange, StatementSummary};

use crate::proxy::connection::Running;
use crate::proxy::execution::Execution;
use crate::proxy::listener::Listener;
use crate::proxy::request::{Request, RequestEnd};
use crate::proxy::sqlite::FileStep;

/// A statement with its result.
#[derive(Clone, Debug)]
pub(crate) struct Logged {
    pub(crate) statement: Statement,
    /// The protocol messages that run this statement in another session. See
    /// [`Request::standalone`](crate::proxy::request::Request::standalone).
    pub(crate) standalone: Vec<u8>,
    pub(crate) result: BatchResult,
}

/// A committed transaction, or the end of a session if it has no statements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transaction {
    pub(crate) process: usize,
    pub(crate) connection: usize,
    pub(crate) statements: Vec<Logged>,
    /// Whether it wrote a row, even if it left the values as they were.
    pub(crate) has_written: bool,
    /// Whether an HTTP server committed it before it received a request.
    pub(crate) is_startup: bool,
}

/// The transaction that a connection has not ended yet.
#[derive(Debug, Default)]
struct Open {
    statements: Vec<Logged>,
    /// Whether a reply has counted a written row.
    has_written: bool,
    /// The value of `has_written` at each savepoint.
    savepoints: Vec<bool>,
    is_in_block: bool,
    has_failed: bool,
}

/// The committed transactions of a run.
#[derive(Debug, Default)]
pub(crate) struct CommitLog {
    open: BTreeMap<usize, Open>,
    /// In the order of their commits.
    pub(crate) committed: Vec<Transaction>,
    /// The number of leading entries of `committed` that have been processed, so that their
    /// `has_written` is final.
    seen: usize,
    /// A value that changes whenever a write is committed. Comparing it before and after a commit
    /// detects writes that no reply counts, such as those of a function. It takes a query, so it is
    /// read only while one of the `writers` has a transaction.
    data_version: Option<Vec<Row>>,
    /// The number of tables that the run may have written when `data_version` was read, which
    /// covers only those tables. It is `None` if `data_version` covers all tables.
    extent: Option<usize>,
    /// The connections whose transactions may write.
    writers: BTreeSet<usize>,
    /// For each table of a SQLite file, the process of each commit that has changed it.
    file_writers: BTreeMap<Arc<str>, Vec<usize>>,
    /// Whether the log is incomplete, because a statement continued in further requests that are
    /// not recorded, such as `COPY` data or fetches from a portal.
    pub(crate) is_partial: bool,
    /// The tables in which a lost update can be detected only from the order of reads and commits,
    /// because their values cannot be compared. See
    /// [`Oracle::watches`](rowlock_oracle::Oracle::watches).
    pub(crate) watched: Vec<Arc<str>>,
    /// The statements and commits of the clients, if a table is watched.
    pub(crate) accesses: Vec<Access>,
    /// A summary of the statements of each process, by its index. For an HTTP server, it omits the
    /// statements before the first request.
    pub(crate) summaries: BTreeMap<usize, StatementSummary>,
}

fn command(reply: &QueryResult) -> &str {
    reply.tag.split(' ').next().unwrap_or_default()
}

/// Returns whether a statement failed only because of other sessions.
fn has_conflict(result: &BatchResult) -> bool {
    use ErrorClass::{Cancelled, Contention, Deadlock, Serialization, TransactionAborted};
    let class = result.error.as_ref().map(|error| error.class);
    matches!(
        class,
        Some(Serialization | Deadlock | Contention | Cancelled | TransactionAborted)
    )
}

impl CommitLog {
    /// Returns who has committed each change to each table of a SQLite file, apart from the changes of `process`.
    /// A writer is identified by its group and by the position of its first commit to that table, so that
    /// identical processes are interchangeable.
    fn commits_of_rivals(
        &self,
        run: &Execution<'_>,
        process: usize,
    ) -> BTreeMap<Arc<str>, Vec<(Arc<str>, usize)>> {
        let mut commits = BTreeMap::new();
        for (table, writers) in &self.file_writers {
            let rivals = writers.iter().filter(|writer| **writer != process);
            for rival in rivals.clone() {
                let first = rivals.clone().take_while(|other| *other != rival).count();
                let own: &mut Vec<_> = commits.entry(Arc::clone(table)).or_default();
                own.push((Arc::clone(&run.members[*rival].group), first));
            }
        }
        commits
    }

    fn commit(&mut self, process: usize, connection: usize) {
        let open = self.open.remove(&connection).unwrap_or_default();
        if !open.statements.is_empty() {
            self.committed.push(Transaction {
                process,
                connection,
                statements: open.statements,
                has_written: open.has_written,
                is_startup: false,
            });
        }
    }

    /// Records a completed request. Returns whether its connection has a transaction afterward that
    /// can still commit.
    fn record(
        &mut self,
        process: usize,
        connection: usize,
        running: &Running,
        dialect: Dialect,
    ) -> bool {
        let is_mysql = matches!(dialect, Dialect::MySql | Dialect::MariaDb);
        let request = &running.request;
        let result = &running.result;
        self.is_partial |= request.continues;
        let begins = matches!(result.replies.first().map(command), Some("BEGIN" | "START"));
        if is_mysql && begins {
            self.commit(process, connection);
        }
        let open = self.open.entry(connection).or_default();
        if let Some(statement) = request.statement.clone().filter(|_| !has_conflict(result)) {
            open.statements.push(Logged {
                statement,
                standalone: request.standalone.clone(),
                result: result.clone(),
            });
        }
        open.has_written |= running.has_matched;
        for reply in &result.replies {
            match command(reply) {
                "SAVEPOINT" => open.savepoints.push(open.has_written),
                "RELEASE" => drop(open.savepoints.pop()),
                "ROLLBACK" => open.has_written = open.savepoints.last() == Some(&true),
                name => {
                    open.has_written |= Verb::of_tag(name).is_write_or_copy() && reply.affected > 0
                }
            }
        }
        let last = result.replies.last().map(command);
        let has_status = matches!(request.end, RequestEnd::Query | RequestEnd::Sync);
        let ends = match &result.error {
            // MySQL's reply to a failed statement has no status.
            Some(error) if is_mysql => {
                !open.is_in_block
                    || matches!(
                        error.class,
                        ErrorClass::Deadlock | ErrorClass::Serialization
                    )
            }
            _ if is_mysql && request.statement.is_none() => false,
            _ if has_status => {
                open.is_in_block = result.status != TransactionStatus::Idle;
                !open.is_in_block
            }
            _ => false,
        };
        // In a pipeline, the transaction of a failed statement ends only at the next `Sync`.
        if result.error.is_some() || last.is_some() {
            open.has_failed = result.error.is_some() || last == Some("ROLLBACK");
        }
        let is_in_transaction = !ends && (result.error.is_none() || open.is_in_block);
        if ends && open.has_failed {
            self.open.remove(&connection);
        } else if ends || (last == Some("COMMIT") && !open.has_failed) {
            self.commit(process, connection);
        }
        is_in_transaction
    }
}

/// Adds a step of a program on SQLite to the summary of its process. The SQL is known only if the
/// program logs it. `has_logged_write` tracks whether a logged write of the current transaction has
/// matched a row. If none has, the writes are inferred from the rows that have changed in the file.
fn summarize_file_step(
    summary: &mut StatementSummary,
    step: &FileStep,
    has_logged_write: &mut bool,
) {
    let refusal = step.unlogged_refusal();
    let end = Exchange {
        connection: 0,
        sql: "",
        replies: &[],
        error: None,
        accepts_error: false,
        has_matched: false,
        is_in_transaction: step.is_writing,
    };
    for (statement, result) in step.results() {
        // A write that has matched no row is evidence that the process lost a race and rightly did
        // nothing. An unknown row count must therefore not be treated as 0.
        let has_matched = matches!(statement.end, Some(Ok(None | Some(1..))));
        *has_logged_write |= has_matched && Verb::of(&statement.sql, Dialect::Sqlite).is_write();
        let exchange = Exchange {
            sql: &statement.sql,
            replies: result.as_ref().map_or(&[], std::slice::from_ref),
            error: result.as_ref().err(),
            has_matched,
            is_in_transaction: true,
            ..end
        };
        summary.record(&exchange, Dialect::Sqlite);
    }
    summary.record(
        &Exchange {
            error: refusal.as_ref(),
            ..end
        },
        Dialect::Sqlite,
    );
    for change in step.changes.iter().filter(|_| !*has_logged_write) {
        summary.record_change(&change.table.name, change.has_deleted());
    }
    *has_logged_write &= step.is_writing;
}

/// Returns whether a process is an HTTP server that has not received a request yet.
fn is_starting(run: &Execution<'_>, process: usize) -> bool {
    let state = run.members[process].server.state.as_ref();
    state.is_some_and(|state| state.sent == 0)
}

/// Returns the number of tables that a run may have written, if they are known.
fn extent(run: &Execution<'_>) -> Option<usize> {
    run.saved.as_ref().map(|saved| saved.written.len())
}

impl Execution<'_> {
    /// Starts to record the committed transactions.
    pub(crate) fn log_commits(&mut self) {
        self.listeners.attach(CommitLog::default());
    }

    /// Returns the committed transactions, if they are recorded.
    pub(crate) fn commits(&self) -> Option<&CommitLog> {
        self.listeners.get()
    }
}

impl Listener for CommitLog {
    /// Before a request that may write, reads `data_version`, so that a change can be detected at
    /// the commit. The earlier reading is kept if it still covers all tables that the run may have
    /// written.
    fn on_request(&mut self, run: &mut Execution<'_>, at: usize, _: &Request) {
        if run.tracker().is_none_or(|tracker| tracker.may_write(at)) {
            self.writers.insert(at);
        }
        if !self.writers.is_empty() && (self.data_version.is_none() || self.extent != extent(run)) {
            self.extent = extent(run);
            self.data_version = run.written_version();
        }
    }

    /// Logs the statements, errors and commit of one step of a program on SQLite. Only one
    /// connection to the file can write at a time, so all connections of a process are logged as
    /// one.
    fn on_file_step(&mut self, run: &mut Execution<'_>, step: &FileStep) {
        let process = step.process;
        let errors = step
            .results()
            .filter_map(|(_, result)| result.err())
            .chain(step.unlogged_refusal());
        run.members[process]
            .errors
            .extend(errors.map(|error| error.message.to_string().into()));
        if is_starting(run, process) {
            return;
        }
        if step.accesses.has_begun {
            let snapshot = self.commits_of_rivals(run, process);
            let summary = self.summaries.entry(process).or_default();
            summary.record_snapshot(&snapshot, !step.statements.is_empty());
        }
        let open = self.open.entry(process).or_default();
        summarize_file_step(
            self.summaries.entry(process).or_default(),
            step,
            &mut open.has_written,
        );
        for change in &step.changes {
            let writers = self.file_writers.entry(Arc::clone(&change.table.name));
            writers.or_default().push(process);
        }
        if !step.changes.is_empty() {
            self.summaries.entry(process).or_default().record_commit();
            self.committed.push(Transaction {
                process,
                has_written: true,
                ..Transaction::default()
            });
        }
        if !self.watched.is_empty() {
            let succeeded = step.results().filter(|(_, result)| result.is_ok());
            let access = |sql| Access::Statement((process, 0), Arc::clone(sql), Vec::new());
            self.accesses
                .extend(succeeded.map(|(statement, _)| access(&statement.sql)));
            self.log_accesses(run, &[]);
        }
        self.seen = self.committed.len();
    }

    /// Logs the end of a session as a transaction without statements. It releases the session's
    /// locks, so a serial replay of the log must include it.
    fn on_close(&mut self, run: &Execution<'_>, at: usize) {
        self.open.remove(&at);
        self.writers.remove(&at);
        self.committed.push(Transaction {
            process: run.connections[at].process,
            connection: at,
            ..Transaction::default()
        });
    }

    fn on_completions(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        let dialect = run.database.dbms.dialect();
        for (at, running) in completed {
            let process = run.connections[*at].process;
            let is_in_transaction = self.record(process, *at, running, dialect);
            if !is_starting(run, process) {
                let statement = running.request.statement.as_ref();
                let exchange = Exchange {
                    connection: *at,
                    sql: statement.map_or("", |statement| &statement.sql),
                    replies: &running.result.replies,
                    error: running.result.error.as_ref(),
                    accepts_error: run.members[process]
                        .current_step()
                        .is_some_and(|step| step.continue_on_error),
                    has_matched: running.has_matched,
                    is_in_transaction,
                };
                let summary = self.summaries.entry(process).or_default();
                if run.members[process].has_lost_connection {
                    summary.record_disturbance();
                }
                summary.record(&exchange, dialect);
            }
            let error = running.result.error.iter();
            run.members[process]
                .errors
                .extend(error.map(|e| e.message.to_string().into()));
        }
        for transaction in &mut self.committed[self.seen..] {
            transaction.is_startup = is_starting(run, transaction.process);
        }
        let new = self.committed[self.seen..].iter_mut();
        let may_write = |t: &Transaction| t.has_written || self.writers.contains(&t.connection);
        let new = Vec::from_iter(new.filter(|t| !t.statements.is_empty() && may_write(t)));
        self.writers.retain(|at| {
            let connection = &run.connections[*at];
            connection.running.is_some() || !connection.is_idle()
        });
        if !new.is_empty() {
            // No reply counts the rows that a function or a `WITH` query writes.
            let is_unclear = !new.iter().any(|transaction| transaction.has_written);
            let is_needed = is_unclear || !self.writers.is_empty();
            let version = is_needed.then(|| run.written_version()).flatten();
            let is_known = version.is_some() && self.data_version.is_some();
            if is_unclear && is_known && version != self.data_version {
                new.into_iter().for_each(|t| t.has_written = true);
            }
            self.data_version = version;
        }
        for transaction in &self.committed[self.seen..] {
            if transaction.has_written && !transaction.is_startup {
                let summary = self.summaries.entry(transaction.process).or_default();
                summary.record_commit();
            }
        }
        if !self.watched.is_empty() {
            self.log_accesses(run, completed);
        }
        self.seen = self.committed.len();
    }
}

impl CommitLog {
    /// Appends the latest commit, with the rows of the watched tables, and then the completed
    /// statements to `accesses`. The commit comes first, because a statement that completes at the
    /// same time may have waited for it, and then sees its rows.
    fn log_accesses(&mut self, run: &mut Execution<'_>, completed: &[(usize, Running)]) {
        let is_watched = |name: &str| self.watched.iter().any(|table| **table == *name);
        if let Some(writer) = self.committed[self.seen..].iter().find(|t| t.has_written)
            && let Ok(tables) = run.tables_named(is_watched)
        {
            let client = (writer.process, writer.connection);
            self.accesses.push(Access::Commit(client, tables));
        }
        for (at, running) in completed {
            if let (Some(statement), None) = (&running.request.statement, &running.result.error) {
                let client = (run.connections[*at].process, *at);
                let sql = Arc::clone(&statement.sql);
                self.accesses.push(Access::Statement(
                    client,
                    sql,
                    running.result.replies.clone(),
                ));
            }
        }
    }
}
