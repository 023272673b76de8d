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
use rowlock_program::{Admission, ConnectionId};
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
    /// The time at which the request was sent, in microseconds since 1970-01-01 UTC.
    pub(crate) start_micros: i64,
    pub(crate) result: BatchResult,
    rows: Vec<Row>,
    pub(crate) is_complete: bool,
    /// Whether MySQL has reported that an `UPDATE` matched a row. This is also true if the row
    /// already had the new values, and so was not changed.
    pub(crate) has_matched: bool,
    pub(crate) has_waited: bool,
    /// Whether the server ignores the request, because an earlier statement of its pipeline has failed.
    pub(crate) is_skipped: bool,
    /// Whether the request has not been sent yet, because it waits until the connection pooler
    /// (PgBouncer) has a free server connection.
    is_queued: bool,
    /// The process IDs of the server sessions whose locks block the request.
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
    /// The client connection is between two transactions, so the pooler has not assigned it a
    /// server connection.
    Unassigned,
    /// The pooler has assigned the client a server connection, whose backend has this process ID.
    Assigned(i32),
    /// An injected fault has terminated the connection's session.
    Terminated,
}

/// The proxy's state for one database connection of a client, which is a program or a script.
///
/// Each request of the client is first `held` in the proxy. When it is released, it is `running` on
/// the server, and the server's replies collect in `output` until they are passed to the client.
/// Only the proxy sets the flags. The caller of a run uses the operations in [`holds`](super::holds).
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) process: usize,
    /// The ID of this connection among the connections of its client process. For a script, it is
    /// the number of the script's session.
    pub(crate) peer: ConnectionId,
    /// The connection's name in the events of a schedule, such as `worker-1/2`. It is assigned when
    /// the first event of the connection is recorded.
    pub(crate) label: Option<Arc<str>>,
    pub(crate) frontend: Frontend,
    /// The protocol version and the parameters of PostgreSQL's startup message.
    pub(crate) version: u32,
    pub(crate) parameters: Vec<(String, String)>,
    /// The protocol version, startup parameters and options with which the server session was
    /// opened, as one string. An idle session from an earlier connection is reused only if this
    /// string is equal.
    pub(crate) login: String,
    /// Whether the session's `deadlock_timeout` has been overridden with the value that the run's
    /// policy gives to its process.
    pub(super) has_scaled_check: bool,
    /// The PostgreSQL database that the client has connected to, if one of the programs has created
    /// that database. `None` means the database of the setup.
    pub(crate) database: Option<String>,
    /// The protocol state of a MySQL connection, or `None` on PostgreSQL. A MySQL connection uses
    /// only the fields `buffer` and `swap` of `frontend`.
    pub(crate) mysql: Option<mysql::Session>,
    /// The session on the database server. It is `None` before the client's startup message, and
    /// after the session has ended.
    pub(crate) backend: Option<DbSession>,
    /// The state of the connection in the connection pooler (PgBouncer). It is present only if
    /// `backend` is connected to the pooler instead of directly to the server.
    pub(crate) pooled: Option<Pooled>,
    /// Whether the request must stay in the pooler's queue until the caller chooses a server
    /// connection for it. Otherwise it gets the first free one.
    pub(super) awaits_route: bool,
    /// Whether the session was terminated while it was idle, and the proxy is hiding that from the
    /// client for now. The client finds out when it sends its next request.
    pub(super) withholds_termination: bool,
    /// Whether the client gets no reply for now, because a schedule has delayed it.
    pub(super) withholds_reply: bool,
    /// Whether an outage keeps the client from logging in.
    pub(crate) admission: Admission,
    pub(crate) held: Option<Request>,
    /// Whether the client has sent a cancel request for this connection that the proxy has not passed on.
    /// See `Execution::holds_cancellations`.
    pub(super) has_held_cancellation: bool,
    /// The requests to send after `held`. This queue is used while Rowlock tries a fix for a race,
    /// because a fix can add statements, such as `BEGIN`, around those of the client.
    pub(crate) queued: VecDeque<Request>,
    /// The state of the connection's transaction, including whether Rowlock has added that
    /// transaction. It is tracked only while Rowlock tries a fix for a race by rewriting
    /// statements.
    pub(crate) transaction: TransactionState,
    /// Whether the client's script has ended, or its HTTP server has sent a response. If Rowlock
    /// has added a transaction in order to try a fix, that transaction ends at this point.
    pub(super) has_finished: bool,
    /// Whether the client has already got a connection error for the held request. The request
    /// still runs on the server later, like a statement that was in flight when the connection
    /// broke.
    pub(super) is_late: bool,
    pub(crate) running: Option<Running>,
    /// The result or error of the last request that has completed on this connection.
    pub(crate) outcome: Option<Outcome>,
    /// The results that preceded `outcome`, if the request had several statements.
    pub(crate) earlier_results: Vec<QueryResult>,
    /// The replies that the client has not received yet.
    pub(crate) output: Vec<u8>,
    /// Whether the proxy keeps the replies in `output` from the client for now. It does so when it
    /// has split a pipeline of statements into several requests, until the last of them has run.
    pub(super) withholds_output: bool,
    /// Whether the client has closed or lost the connection, or has crashed.
    pub(super) is_orphan: bool,
    /// Whether the connection has ended, and a new one may take its index.
    pub(super) is_vacant: bool,
    /// Whether the client is gone, but its session still holds a transaction or a lock. Closing the
    /// session would release that, so the caller chooses when it happens.
    pub(super) awaits_close: bool,
    /// Whether the connection has lasted until the step in which the program has exited, unless that exit is
    /// [like a crash](rowlock_program::Exit::is_like_crash).
    pub(super) ends_at_exit: bool,
    /// Who has closed the program's socket, once the program has exited.
    pub(super) closer: rowlock_program::Closer,
    /// Whether the client has sent PostgreSQL's `Terminate` or MySQL's `COM_QUIT`.
    pub(super) has_goodbye: bool,
    pub(crate) status: TransactionStatus,
    /// Whether a statement has been executed since the last `Sync`.
    pub(super) is_in_pipeline: bool,
    /// Whether the server skips messages until the next `Sync`, because of an error.
    pub(super) skips: bool,
    pub(super) listens: bool,
    pub(crate) settings: Settings,
    /// Whether the request runs concurrently with the other sessions. Normally the proxy waits
    /// until a request has completed or is blocked, before it lets another session proceed.
    pub(super) is_racing: bool,
    /// Whether the proxy has wrapped the request in a transaction block of its own, in order to
    /// pause the statement before its implicit commit, and has yet to commit that block.
    pub(super) defers_commit: bool,
    /// Whether the scheduler has released at least one request of this connection in the current
    /// run.
    pub(super) was_released: bool,
    /// The number that identifies this connection among those of its process, if the process uses a
    /// connection pool. It is assigned for each transaction, so that it does not depend on which
    /// connection the pool hands out. See `Execution::assign_number`.
    pub(crate) number: Option<usize>,
    /// The saved state of the session, such as its settings and prepared statements. It is present
    /// while the session is detached from the database, so that the database can be replaced
    /// between runs.
    pub(crate) detached: Option<SessionState>,
}

/// Returns the first two words of a statement in uppercase, or `None` if `sql` has several
/// statements.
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
    /// Returns whether the request neither parses nor executes a statement, like `COM_PING`, an empty
    /// query or a lone `Sync`. Drivers send such requests to test a connection.
    pub(crate) fn is_ping(&self) -> bool {
        match &self.statement {
            Some(statement) => statement.is_ping(),
            None => self.analyzes.is_none(),
        }
    }

    /// Returns whether the request executes a statement that other sessions can neither observe nor
    /// affect, such as `BEGIN` or `SET`.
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
        let step = match (&self.statement, &self.analyzes) {
            (Some(statement), _) => statement.clone(),
            _ if self.continues => Statement::protocol(ProtocolStep::Fetch, None),
            (None, Some(sql)) => Statement::protocol(ProtocolStep::Parse, Some(sql)),
            (None, None) if self.end == RequestEnd::Query => Statement::ping(),
            (None, None) => Statement::protocol(ProtocolStep::Sync, None),
        };
        match &self.parameter_types {
            Some(types) if !step.batch && !self.continues => step.sent_with(
                types,
                matches!(self.end, RequestEnd::Sync | RequestEnd::Query),
            ),
            _ => step,
        }
    }
}

/// The kinds of request that the proxy forwards to the server at once, instead of holding them
/// until the scheduler releases them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unscheduled {
    /// The [pings](Request::is_ping). They must be held if a fault can make them fail.
    pub(crate) pings: bool,
    /// Statements such as `BEGIN` and `SET`, which involve only their own session.
    pub(crate) local_statements: bool,
    /// Requests that only parse (prepare) a statement. On PostgreSQL, these are still held if the
    /// session may use `REPEATABLE READ` or `SERIALIZABLE`, where parsing can take the
    /// transaction's snapshot.
    pub(crate) parses: bool,
}

impl Default for Unscheduled {
    fn default() -> Unscheduled {
        Unscheduled {
            pings: true,
            local_statements: false,
            parses: false,
        }
    }
}

impl Connection {
    pub(crate) fn new(process: usize, peer: ConnectionId) -> Connection {
        Connection {
            process,
            peer,
            ..Connection::default()
        }
    }

    /// Returns whether the client has closed or lost the connection, or has crashed.
    pub(crate) fn is_orphan(&self) -> bool {
        self.is_orphan
    }

    /// Returns whether the client has already got a connection error for the held request.
    pub(crate) fn is_late(&self) -> bool {
        self.is_late
    }

    /// Returns whether the connection has ended, and a new one may take its index.
    pub(crate) fn is_vacant(&self) -> bool {
        self.is_vacant
    }

    /// Returns whether the client is gone, but its session still holds a transaction or a lock.
    pub(crate) fn awaits_close(&self) -> bool {
        self.awaits_close
    }

    /// Returns whether the session has run `LISTEN`.
    pub(crate) fn listens(&self) -> bool {
        self.listens
    }

    /// Returns whether a statement has been executed since the last `Sync`.
    pub(crate) fn is_in_pipeline(&self) -> bool {
        self.is_in_pipeline
    }

    /// Returns whether other sessions proceed while the request is executing.
    pub(crate) fn is_racing(&self) -> bool {
        self.is_racing
    }

    /// Returns whether the proxy holds a cancel request for this connection.
    pub(crate) fn has_held_cancellation(&self) -> bool {
        self.has_held_cancellation
    }

    /// Returns whether the replies wait for the rest of a pipeline.
    pub(crate) fn withholds_output(&self) -> bool {
        self.withholds_output
    }

    /// Returns whether the client has yet to learn that its idle session was terminated.
    pub(crate) fn withholds_termination(&self) -> bool {
        self.withholds_termination
    }

    /// Returns the process ID of the backend, or 0 if there is none.
    pub(crate) fn pid(&self) -> i32 {
        match (&self.backend, self.pooled) {
            (Some(backend), None) => backend.pid,
            (Some(backend), Some(Pooled::Assigned(pid))) if !backend.is_closed => pid,
            _ => 0,
        }
    }

    /// Returns whether the connection goes through a connection pooler, and must be assigned a
    /// server connection before a request can run.
    pub(crate) fn needs_server_connection(&self) -> bool {
        self.pooled == Some(Pooled::Unassigned)
    }

    /// Returns whether the connection's request is waiting until the connection pooler has a free
    /// server connection.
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

    /// Returns whether the session is outside a transaction. The implicit transaction of an
    /// unfinished pipeline counts as a transaction too.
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

    /// Runs a statement of the proxy itself in the client's PostgreSQL session, and returns the
    /// replies instead of passing them to the client.
    ///
    /// It uses a named prepared statement, because a simple query would destroy the client's
    /// unnamed prepared statement.
    pub(crate) fn run_hidden(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<Vec<Message>, DbError> {
        let Some(backend) = &mut self.backend else {
            return Ok(Vec::new());
        };
        // If an earlier call has failed, its prepared statement was not closed, so close that
        // first. Its portal exists until the rollback, so each SQL text gets a different name.
        let name = &format!("rowlock {sql}");
        backend.request(&[close_statement(name), encode_extended(name, sql, args)?].concat())
    }

    /// Makes the server [cache](crate::harness::cached) the plans of the functions and triggers
    /// that `statements` run, by executing the statements in this session and rolling them back.
    /// Does nothing if the client could notice that, for example because it is in a transaction.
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
            Err(error) if error.class != ErrorClass::ConnectionLost => Err(Halt::server(
                "cannot make the server cache a query plan",
            )(error)),
            _ => Ok(()),
        }
    }

    /// Returns whether the held request can be forwarded to the server at once, without waiting for
    /// the scheduler. The data of a `COPY` is an example. `unscheduled` allows further kinds of
    /// request.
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
        } else if request.is_ping() {
            let has_reply = ends_transaction || !request.replies.is_empty();
            unscheduled.pings || !has_reply
        } else if request.statement.is_some() {
            unscheduled.local_statements && request.has_local_statement()
        } else {
            unscheduled.parses && !self.settings.may_keep_snapshot
        }
    }

    /// Records the isolation levels and timeouts that `statement` may set in this session.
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
            is_skipped: self.skips,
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

    /// Returns the body of a `DataRow` message as the client must see it. If the proxy substitutes
    /// other values for those that the client sends (its `swap`), this restores the client's
    /// values.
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
        let added_error = self.relay_added_error(received);
        let Message { kind, body } = added_error.as_ref().unwrap_or(received);
        let cancels_itself = self.running.iter().any(|r| r.request.cancels_itself);
        match *kind {
            // These messages answer the statement with which the proxy cancels the request.
            b'1' | b'2' | b'3' | message::ROW_DESCRIPTION if cancels_itself => return,
            message::NOTIFICATION => self.output.extend(frame(*kind, body)),
            _ if self.running.as_ref().is_some_and(|r| r.request.is_added) => {}
            // Report the session as idle during a transaction that Rowlock has added to try a fix.
            // A driver that saw the open transaction would not send its own `BEGIN`.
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
                // The cancellation has come too late, unless the client has sent further requests.
                self.has_held_cancellation &= !self.frontend.buffer.is_empty();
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

    /// Rolls back the transaction of an idle session, if it has one. Returns whether the session is alive.
    pub(crate) fn roll_back(&mut self) -> bool {
        let is_done = self
            .backend
            .as_mut()
            .is_some_and(|backend| backend.query("ROLLBACK", &[]).is_ok());
        if is_done {
            self.status = TransactionStatus::Idle;
        }
        is_done
    }

    /// Disconnects the client, and discards the requests that have not reached the server.
    pub(crate) fn abandon(&mut self) {
        self.is_orphan = true;
        self.held = None;
        self.queued.clear();
        self.frontend.buffer.clear();
    }
}
