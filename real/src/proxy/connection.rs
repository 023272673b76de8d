//! One connection through the proxy: the request that it holds, the request that the server is
//! executing, and the replies that the client has not received yet.

use std::collections::VecDeque;
use std::sync::Arc;

use rowlock_model::redact;
use rowlock_model::rewrite::TransactionState;
use rowlock_model::schedule::{ProtocolStep, Statement};
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Outcome, QueryResult, Row, TransactionStatus, Value,
    sql_text,
};
use rowlock_program::ConnectionId;
use tokio::runtime::Runtime;

use super::request::{Frontend, Request, RequestEnd, read_values};
use super::settings::Settings;
use super::swap::Direction;
use super::warm::SessionState;
use super::{Halt, mysql};
use crate::client::DbSession;
use crate::harness::cached;
use crate::postgres::frontend::{close_statement, encode_extended, frame};
use crate::postgres::message::{self, Message, Reader};
use crate::postgres::types::TypeNames;

/// A request that the server is executing.
#[derive(Debug, Default)]
pub(crate) struct Running {
    pub(crate) request: Request,
    /// When it was sent, in microseconds since 1970-01-01 UTC.
    pub(crate) start_micros: i64,
    pub(crate) result: BatchResult,
    rows: Vec<Row>,
    pub(crate) is_complete: bool,
    /// Whether MySQL reported that an `UPDATE` matched a row, which it need not have changed.
    pub(crate) has_matched: bool,
    pub(crate) has_waited: bool,
    /// Whether it has not been sent yet, because it waits for a server connection of the pooler.
    is_queued: bool,
    /// The process IDs of the backends that block it.
    pub(crate) blockers: Vec<i32>,
}

impl Running {
    pub(crate) fn outcome(&self) -> Outcome {
        // A message can quote a result of any run, not only of the counterexample.
        for reply in &self.result.replies {
            redact::remember(|secrets| secrets.add_result(reply));
        }
        match &self.result.error {
            Some(error) => Outcome::Failed(error.clone()),
            None => Outcome::Done(self.result.replies.last().cloned().unwrap_or_default()),
        }
    }
}

/// The state of a connection that goes through a [pooler](super::pooler).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pooled {
    /// It is between two transactions.
    Unassigned,
    /// It has the server connection whose backend has this process ID.
    Assigned(i32),
    /// A fault has ended it.
    Terminated,
}

#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) process: usize,
    /// The process's name for the connection. For a script, it is the number of the session.
    pub(crate) peer: ConnectionId,
    /// The name in events. It is assigned at the connection's first event.
    pub(crate) label: Option<Arc<str>>,
    pub(crate) frontend: Frontend,
    /// The protocol version and the parameters of PostgreSQL's startup message.
    pub(crate) version: u32,
    pub(crate) parameters: Vec<(String, String)>,
    /// All options with which the backend was opened. A spare backend is reused only if these are equal.
    pub(crate) login: String,
    /// Whether the backend has the `deadlock_timeout` of the policy.
    pub(crate) has_scaled_check: bool,
    /// The database of PostgreSQL that it has connected to, if a program has created that.
    pub(crate) database: Option<String>,
    /// The state of a MySQL connection, which uses only the buffer and the swap of `frontend`.
    pub(crate) mysql: Option<mysql::Session>,
    /// `None` before the startup message, and after the backend has exited.
    pub(crate) backend: Option<DbSession>,
    /// Present if `backend` is a session of the pooler instead of the server.
    pub(crate) pooled: Option<Pooled>,
    /// Whether its request stays queued until the caller chooses a server connection for it.
    pub(crate) awaits_route: bool,
    /// Whether its session was terminated while it was idle, and the client is not to learn of that yet.
    pub(crate) withholds_termination: bool,
    pub(crate) held: Option<Request>,
    /// The requests that follow `held`, if a fix has added some.
    pub(crate) queued: VecDeque<Request>,
    /// Its transaction, while a fix is being tried.
    pub(crate) transaction: TransactionState,
    /// Whether its script has ended or its HTTP server has responded, which ends an added transaction.
    pub(crate) has_finished: bool,
    /// Whether the client has already seen the held request fail with a connection error.
    pub(crate) is_late: bool,
    pub(crate) running: Option<Running>,
    /// The outcome of the last request.
    pub(crate) outcome: Option<Outcome>,
    /// The results that preceded `outcome`, if the request had several statements.
    pub(crate) earlier_results: Vec<QueryResult>,
    /// The replies that the client has not received yet.
    pub(crate) output: Vec<u8>,
    /// Whether the replies are kept until the rest of their pipeline has run.
    pub(crate) withholds_output: bool,
    /// Whether the client has closed or lost the connection, or has crashed.
    pub(crate) is_orphan: bool,
    /// Whether the orphan was found to hold a transaction or a lock, which closing it releases.
    pub(crate) awaits_close: bool,
    /// Whether it was still open when its program exited.
    pub(crate) is_left_open: bool,
    pub(crate) status: TransactionStatus,
    /// Whether a statement has been executed since the last `Sync`.
    pub(crate) is_in_pipeline: bool,
    /// Whether the server skips messages until the next `Sync`, because of an error.
    skips: bool,
    pub(crate) listens: bool,
    pub(crate) settings: Settings,
    /// Whether the other sessions proceed without waiting until its request completes or blocks.
    pub(crate) is_racing: bool,
    /// Whether its request runs in a transaction block that the proxy opened and has yet to commit.
    pub(crate) defers_commit: bool,
    /// Whether one of its requests has been scheduled in this run.
    pub(crate) was_released: bool,
    /// The number of its transaction among those of its process, if the policy asks for one.
    pub(crate) number: Option<usize>,
    /// The state of its session, while that is out of the database.
    pub(crate) detached: Option<SessionState>,
}

/// Returns the words of a single statement in uppercase, or `None` if there are several statements.
fn words(sql: &str) -> Option<Vec<String>> {
    let text = match &sql_text::statements(sql, Dialect::Postgres)[..] {
        [] => "",
        [only] => &sql[only.clone()],
        _ => return None,
    };
    let words = text.split_whitespace().take(2);
    let word = |word: &str| word.trim_end_matches(';').to_ascii_uppercase();
    Some(words.map(word).collect())
}

impl Request {
    /// Returns whether it is an empty query.
    pub(crate) fn is_ping(&self) -> bool {
        let words = self.statement.as_ref().and_then(|s| words(&s.sql));
        words.is_some_and(|words| words.is_empty())
    }

    /// Returns whether it executes a statement that other sessions can neither observe nor affect.
    fn has_local_statement(&self) -> bool {
        let Some(words) = self.statement.as_ref().and_then(|s| words(&s.sql)) else {
            return false;
        };
        match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["SET", "CONSTRAINTS"] => false,
            [] | ["BEGIN" | "START" | "SET" | "RESET" | "SHOW", ..] => true,
            ["SAVEPOINT" | "RELEASE" | "DEALLOCATE", ..] => true,
            _ => false,
        }
    }

    /// Returns the statement that represents the request in a schedule.
    pub(crate) fn step(&self) -> Statement {
        match (&self.statement, &self.analyzes) {
            (Some(statement), _) => statement.clone(),
            _ if self.continues => Statement::protocol(ProtocolStep::Fetch, None),
            (None, Some(sql)) => Statement::protocol(ProtocolStep::Parse, Some(sql)),
            (None, None) => Statement::protocol(ProtocolStep::Sync, None),
        }
    }
}

/// The kinds of request that are released without being scheduled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unscheduled {
    /// Statements such as `BEGIN` and `SET`, which involve only their own session.
    pub(crate) local_statements: bool,
    /// Requests that only parse a statement, where that takes no lasting snapshot.
    pub(crate) parses: bool,
}

impl Connection {
    pub(crate) fn new(process: usize, peer: ConnectionId) -> Connection {
        Connection {
            process,
            peer,
            ..Connection::default()
        }
    }

    /// Returns the process ID of the backend, or 0 if there is none.
    pub(crate) fn pid(&self) -> i32 {
        match (&self.backend, self.pooled) {
            (Some(backend), None) => backend.pid,
            (Some(backend), Some(Pooled::Assigned(pid))) if !backend.is_closed => pid,
            _ => 0,
        }
    }

    /// Returns whether the pooler must assign it a server connection before a request can run.
    pub(crate) fn needs_server_connection(&self) -> bool {
        self.pooled == Some(Pooled::Unassigned)
    }

    /// Returns whether its request waits for a server connection of the pooler.
    pub(crate) fn is_queued(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.is_queued)
    }

    /// Sends the request that has waited for a server connection.
    pub(super) fn send_queued(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_queued = false;
            if let Some(backend) = &mut self.backend {
                backend.send(&running.request.bytes);
            }
        }
    }

    /// Returns whether the server is executing a request.
    pub(crate) fn is_busy(&self) -> bool {
        self.running.as_ref().is_some_and(|r| !r.is_complete)
    }

    /// Returns whether it has no transaction, not even the implicit one of a pipeline.
    pub(crate) fn is_idle(&self) -> bool {
        self.status == TransactionStatus::Idle && !self.is_in_pipeline
    }

    /// Returns whether the proxy can send a request of its own without disturbing the client's.
    pub(crate) fn is_ready(&self) -> bool {
        let is_in_copy = self.frontend.copy.is_some();
        // Behind a pooler, a request of the proxy could need a server connection that the schedule has not
        // assigned. On a terminated session, it would consume the error that is meant for the client.
        let has_session = self.pooled.is_none() && !self.withholds_termination;
        has_session && self.running.is_none() && !self.is_in_pipeline && !self.skips && !is_in_copy
    }

    /// Runs a statement of the proxy. A simple query would destroy the unnamed prepared statement.
    pub(crate) fn run_hidden(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<Vec<Message>, DbError> {
        let Some(backend) = &mut self.backend else {
            return Ok(Vec::new());
        };
        // A statement that has failed is not closed, and its portal lasts until the rollback.
        let name = &format!("rowlock {sql}");
        backend.request(&[close_statement(name), encode_extended(name, sql, args)?].concat())
    }

    /// Makes the server [cache](crate::harness::cached) the plans of the functions and triggers that
    /// these statements run, if the client cannot notice.
    pub(crate) fn cache(
        &mut self,
        runtime: &Runtime,
        statements: &[Statement],
    ) -> Result<(), Halt> {
        let is_idle = self.is_ready() && self.status == TransactionStatus::Idle;
        // The replies could include notifications, which the client would never get.
        if !is_idle || self.listens || self.is_orphan {
            return Ok(());
        }
        let execute = async |sql: &str, args: &[Value]| {
            let messages = self.run_hidden(sql, args)?;
            message::last_result(&messages, sql)
        };
        match runtime.block_on(cached::cache(execute, statements)) {
            Err(error) if error.class != ErrorClass::ConnectionLost => {
                Err(Halt::server("cannot cache a statement")(error))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the held request is released at once.
    pub(crate) fn holds_unscheduled(&self, unscheduled: Unscheduled) -> bool {
        let Some(request) = &self.held else {
            return false;
        };
        if let Some(session) = &self.mysql {
            return session.is_unscheduled(request, self.status, unscheduled);
        }
        let is_in_block = self.status != TransactionStatus::Idle;
        let ends_transaction = matches!(request.end, RequestEnd::Sync | RequestEnd::Query);
        let commits = ends_transaction && self.is_in_pipeline && !is_in_block;
        let is_copy_data = request.continues && matches!(request.bytes[0], b'd' | b'c' | b'f');
        if self.skips || is_copy_data {
            true
        } else if commits || request.continues {
            false
        } else if request.statement.is_some() {
            request.is_ping() || (unscheduled.local_statements && request.has_local_statement())
        } else {
            request.analyzes.is_none() || (unscheduled.parses && !self.settings.may_keep_snapshot)
        }
    }

    /// Records the settings that a statement may change.
    pub(crate) fn note_settings(&mut self, statement: &Statement) {
        let dialect = self.dialect();
        self.settings.read(&statement.sql, &statement.args, dialect);
    }

    /// Sends a request to the server.
    pub(crate) fn start(&mut self, mut request: Request) {
        let start_micros = super::recording::now_micros();
        if let Some(statement) = &request.statement {
            self.note_settings(statement);
            self.is_in_pipeline |= !request.has_local_statement();
        }
        if let Some(session) = self.mysql.as_mut().filter(|_| request.is_added) {
            session.expect_added_reply();
        }
        self.withholds_termination = false;
        let is_queued = self.needs_server_connection();
        if let Some(backend) = self.backend.as_mut().filter(|_| !is_queued) {
            backend.send(&request.bytes);
        }
        if self.skips {
            request.replies.clear();
        }
        let awaits_ready = match request.end {
            RequestEnd::Sync => true,
            RequestEnd::Query => !self.skips,
            RequestEnd::Flush | RequestEnd::Pipeline => false,
        };
        self.running = Some(Running {
            is_complete: !awaits_ready && request.replies.is_empty(),
            request,
            start_micros,
            is_queued,
            ..Running::default()
        });
    }

    /// Reads what the server has sent. Returns whether that completed a request.
    pub(crate) fn pump(&mut self) -> bool {
        if self.withholds_termination {
            return false;
        }
        let was_busy = self.is_busy();
        if self.mysql.is_some() {
            self.pump_mysql();
        } else {
            while let Some(received) = self.backend.as_mut().and_then(DbSession::receive) {
                self.accept(&received);
            }
        }
        let is_closed = self.backend.as_ref().is_none_or(|b| b.is_closed);
        if let Some(running) = &mut self.running
            && is_closed
            && !running.is_complete
        {
            let lost = || DbError::connection_lost("the server closed the connection");
            running.result.error.get_or_insert_with(lost);
            running.is_complete = true;
        }
        was_busy && !self.is_busy()
    }

    /// Returns the body of a `DataRow` with the values that the client knows.
    fn swapped_back(&self, body: &[u8]) -> Vec<u8> {
        let mut body = body.to_vec();
        if let Some(Running { request, .. }) = &self.running {
            let oid = |index: usize| request.columns.get(index).map(|column| column.oid);
            let swap = &self.frontend.swap;
            swap.in_postgres_values(&mut body, &request.formats, oid, Direction::ToClient);
        }
        body
    }

    /// Queues a message for the client, and adds it to the result of the running request.
    pub(crate) fn accept(&mut self, received: &Message) {
        let Message { kind, body } = received;
        match *kind {
            message::NOTIFICATION => self.output.extend(frame(*kind, body)),
            _ if self.running.as_ref().is_some_and(|r| r.request.is_added) => {}
            // A driver that saw the added transaction would not begin one of its own.
            message::READY_FOR_QUERY if self.transaction.is_added() => {
                self.output.extend(frame(*kind, b"I"));
            }
            message::DATA_ROW if !self.frontend.swap.is_empty() => {
                self.output.extend(frame(*kind, &self.swapped_back(body)));
            }
            _ => self.output.extend(frame(*kind, body)),
        }
        let Some(running) = self.running.as_mut().filter(|r| !r.is_complete) else {
            return;
        };
        let request = &mut running.request;
        let described = request.replies.front().and_then(Option::as_ref);
        let described = described.and_then(|name| self.frontend.statements.get_mut(name));
        let mut reader = Reader(body);
        match *kind {
            b't' => {
                if let Some(prepared) = described {
                    prepared.parameter_types = (0..reader.u16()).map(|_| reader.u32()).collect();
                }
            }
            message::ROW_DESCRIPTION => {
                request.columns = message::row_description(body);
                if let Some(prepared) = described {
                    prepared.columns = request.columns.clone();
                }
            }
            message::DATA_ROW => {
                let oid = |index: usize| request.columns.get(index).map(|column| column.oid);
                let row = read_values(&mut reader, &request.formats, oid);
                running.rows.push(row.into());
            }
            // `PortalSuspended` has no tag.
            message::COMMAND_COMPLETE | b's' => {
                let (tag, affected) = message::command_tag(body);
                self.listens |= &*tag == "LISTEN";
                let types = TypeNames::default();
                running.result.replies.push(QueryResult {
                    columns: request
                        .columns
                        .drain(..)
                        .map(|c| types.column(&c.name, c.oid))
                        .collect(),
                    rows: std::mem::take(&mut running.rows).into(),
                    affected,
                    tag,
                    ..QueryResult::default()
                });
            }
            message::ERROR => {
                let sql = request.statement.as_ref().map_or("", |s| &*s.sql);
                running.result.error = Some(message::error(body, sql));
                self.skips = request.end != RequestEnd::Query;
                request.replies.clear();
            }
            // `CopyInResponse`
            b'G' => {
                self.frontend.copy = Some(request.end);
                running.result.replies.push(QueryResult::tag("COPY"));
                running.is_complete = true;
            }
            message::READY_FOR_QUERY => {
                self.status = message::status(body);
                if self.status == TransactionStatus::Idle && self.pooled.is_some() {
                    self.pooled = Some(Pooled::Unassigned);
                }
                self.skips = false;
                self.is_in_pipeline = false;
                running.result.status = self.status;
                running.is_complete = true;
            }
            _ => {}
        }
        if matches!(kind, b'1' | b'2' | b'3' | b'T' | b'n' | b'C' | b'I' | b's') {
            request.replies.pop_front();
        }
        let is_flushed = matches!(request.end, RequestEnd::Flush | RequestEnd::Pipeline);
        running.is_complete |= is_flushed && request.replies.is_empty();
    }

    /// Fetches the notifications that committed transactions have sent to an idle listener. The
    /// server delivers pending notifications before `ReadyForQuery`, so the round trip makes the
    /// time of their arrival reproducible.
    pub(crate) fn fetch_notifications(&mut self) {
        if self.listens
            && self.status == TransactionStatus::Idle
            && self.is_ready()
            && let Some(backend) = &mut self.backend
            && let Ok(mut messages) = backend.request(&frame(b'S', &[]))
        {
            messages.pop();
            messages.iter().for_each(|received| self.accept(received));
        }
    }

    /// Disconnects the client, and discards the requests that have not reached the server.
    pub(crate) fn abandon(&mut self) {
        self.is_orphan = true;
        self.held = None;
        self.queued.clear();
        self.frontend.buffer.clear();
    }
}
