//! The server's side of one connection, as a state machine without I/O (PostgreSQL manual,
//! "Frontend/Backend Protocol", section "Message Flow").
//!
//! Each request to the simulated server is a step that the explorer must schedule. A connection
//! therefore makes as few requests as it can, and acts on the messages of the extended query
//! protocol only when the `Sync` or `Flush` that ends their group has arrived. The requests then
//! depend only on the client's bytes, and not on how they were split into reads.

mod backend;
mod codec;
mod copy;
mod copy_format;
mod database;
mod extended;
mod frontend;
mod lexer;
mod pooler;
mod savepoints;
mod simple;
mod startup;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::BytesMut;
use rowlock_engine::database::Response;
use rowlock_engine::protocol::{
    ClientReply, ClientRequest, ColumnDescription, Description, ExtendedAction, ExtendedStatement,
    Notification,
};
use rowlock_model::{DbError, ErrorClass, QueryResult, TransactionStatus, Value};

use self::backend::Outbox;
use self::copy::CopyIn;
use self::copy_format::CopyOptions;
use self::extended::{Execution, Portal, Statement, unknown_portal};
use self::frontend::{Frontend, Inbox};
use self::startup::StartupSettings;
use crate::{ClientConnection, Demand, Greeting};

/// A statement that fails. It aborts the server's transaction after an error that the connection
/// detected itself.
const ABORT_SQL: &str = "DO $$BEGIN RAISE 'protocol-level error'; END$$";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Startup,
    Open,
    Closed,
}

/// The reason for a request, which determines what is done with its reply.
#[derive(Debug)]
enum Purpose {
    /// Applies the client's startup parameters with `SET`. The client's own request, which is
    /// stored here, is submitted once that has succeeded.
    Settings(Box<(ClientRequest, Purpose)>),
    Query,
    /// Analyzes a statement, to be stored under this name.
    Parse(String, Statement),
    /// Describes the cursor with this name.
    DescribeCursor(String),
    /// Fetches up to this many rows from the cursor with this name.
    FetchCursor(String, Option<usize>),
    Execute(Box<Execution>),
    /// Finds the column types for `COPY FROM STDIN`.
    StartCopyIn(Arc<CopyOptions>),
    FinishCopyIn,
    CopyOut(Arc<CopyOptions>),
    /// Gets the error for a `Bind` message in a failed transaction.
    RefuseBind,
    Sync,
    Abort,
    /// Tests whether the session is alive. If so, the client gets these messages.
    Ping(BytesMut),
}

/// How far the current group of messages has been processed. A group ends with a message after
/// which the client may wait for a response, such as `Sync`, `Flush` or `Query`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Group {
    /// The next message begins a group.
    Ended,
    /// No message of the group has needed the server so far. The responses to its messages begin at
    /// this byte of the output.
    Local(usize),
    /// A request has been sent to the server for the group.
    Submitted,
}

/// The state of one connection in PostgreSQL's protocol. It performs no I/O and reads no clock.
///
/// The caller passes the client's bytes to [`receive`](Self::receive), calls [`poll`](Self::poll)
/// until it returns `None`, and sends the result of [`take_output`](Self::take_output).
#[derive(Debug)]
pub struct Connection {
    greeting: Greeting,
    phase: Phase,
    inbox: Inbox,
    outbox: Outbox,
    demands: VecDeque<Demand>,
    outstanding: Option<(ClientRequest, Purpose)>,
    startup: StartupSettings,
    /// The error with which to answer the startup message.
    rejection: Option<DbError>,
    statements: BTreeMap<String, Statement>,
    portals: BTreeMap<String, Portal>,
    /// The names of the savepoints of the transaction, outermost first.
    savepoints: Vec<String>,
    /// Whether the client has used `DECLARE`, which creates a portal in the simulated server.
    has_declared: bool,
    /// The remaining statements of a simple query that is executed one statement at a time.
    script: Option<VecDeque<Arc<str>>>,
    copy_in: Option<CopyIn>,
    status: TransactionStatus,
    /// Whether the server is in a transaction block that the client started explicitly.
    in_block: bool,
    /// Whether the server may have an implicit transaction, which the next `Sync` must end.
    needs_sync: bool,
    /// Whether messages are discarded until the next `Sync`, because of an error.
    is_skipping: bool,
    group: Group,
}

impl Connection {
    /// Creates a connection that waits for the client's startup packet.
    pub fn new(greeting: Greeting) -> Connection {
        Connection {
            greeting,
            phase: Phase::Startup,
            inbox: Inbox::default(),
            outbox: Outbox::default(),
            demands: VecDeque::new(),
            outstanding: None,
            startup: StartupSettings::default(),
            rejection: None,
            statements: BTreeMap::new(),
            portals: BTreeMap::new(),
            savepoints: Vec::new(),
            has_declared: false,
            script: None,
            copy_in: None,
            status: TransactionStatus::Idle,
            in_block: false,
            needs_sync: false,
            is_skipping: false,
            group: Group::Ended,
        }
    }

    /// Buffers bytes from the client.
    pub fn receive(&mut self, bytes: &[u8]) {
        if self.phase != Phase::Closed {
            self.inbox.bytes.extend_from_slice(bytes);
        }
    }

    /// Processes buffered messages until the caller must do something, such as execute a request,
    /// and returns what that is. Returns `None` if more bytes are needed, a request is outstanding,
    /// or the connection is closed.
    pub fn poll(&mut self) -> Option<Demand> {
        loop {
            if std::mem::take(&mut self.outbox.has_overflowed) {
                self.terminate(&DbError::unsupported("a response of this size", None));
            }
            if let Some(demand) = self.demands.pop_front() {
                return Some(demand);
            }
            let has_advanced = match self.phase {
                Phase::Startup => self.advance_startup(),
                Phase::Open => self.outstanding.is_none() && self.advance(),
                Phase::Closed => false,
            };
            if !has_advanced {
                return None;
            }
        }
    }

    /// Processes the server's reply to the outstanding request. If there is none, only an error
    /// that ends the session has an effect.
    pub fn complete(&mut self, reply: &ClientReply) {
        let outstanding = self.outstanding.take();
        if let Some(error) = reply.response.error()
            && is_fatal(error)
        {
            return self.terminate(error);
        }
        let Some((request, purpose)) = outstanding else {
            return;
        };
        let (sql, syncs) = match &request {
            ClientRequest::Query(sql) => (sql, true),
            ClientRequest::Extended(statement, _) => (&statement.sql, statement.syncs),
        };
        let results = match &reply.response {
            Response::Exec(Ok(result)) => std::slice::from_ref(result),
            Response::Batch(Ok(batch)) => &batch.replies[..],
            Response::Exec(Err(_)) | Response::Batch(Err(_)) => &[],
        };
        self.track_session(sql, results, reply.report.status, syncs);
        let answer = Answer {
            sql,
            results,
            descriptions: &reply.report.descriptions,
            error: reply.response.error(),
        };
        self.dispatch_answer(purpose, &answer);
        if self.phase == Phase::Open {
            for (name, value) in &reply.report.changed_settings {
                self.outbox.setting(name, value);
            }
            self.outbox.notifications(&reply.report.notifications);
        }
    }

    /// Delivers notifications to an idle client.
    pub fn notify(&mut self, notifications: &[Notification]) {
        if self.phase == Phase::Open {
            self.outbox.notifications(notifications);
        }
    }

    /// Ends the connection because of `error`. The client receives it with the severity `FATAL`,
    /// unless it represents a network failure (08006), in which case the connection just closes.
    pub fn terminate(&mut self, error: &DbError) {
        if self.phase == Phase::Closed {
            return;
        }
        if &*error.code != "08006" {
            self.outbox.error("FATAL", error, "");
        }
        self.demands
            .retain(|demand| !matches!(demand, Demand::Request(_)));
        self.close();
    }

    /// Returns and clears the bytes to send to the client.
    pub fn take_output(&mut self) -> Vec<u8> {
        if let Group::Local(start) = &mut self.group {
            *start = 0;
        }
        std::mem::take(&mut self.outbox.bytes).into()
    }

    /// Returns the `application_name` of the startup packet. Unlike other startup parameters, it is
    /// not sent to the server with `SET`.
    pub fn application_name(&self) -> Option<&str> {
        self.startup.application_name.as_deref()
    }

    fn close(&mut self) {
        self.phase = Phase::Closed;
        self.outstanding = None;
        self.demands.push_back(Demand::Close);
    }

    /// Processes one message or statement, and returns whether there was one.
    fn advance(&mut self) -> bool {
        self.inbox.decode();
        if self.copy_in.is_some() {
            return self.advance_copy_in();
        }
        if self.script.is_some() {
            self.advance_script();
            return true;
        }
        if !self.inbox.has_group() {
            return false;
        }
        let Some(message) = self.inbox.pop() else {
            return false;
        };
        if self.group == Group::Ended {
            self.group = Group::Local(self.outbox.bytes.len());
        }
        if let Some(error) = self.pooler_refusal(&message) {
            self.terminate(&error);
        } else if let Err(error) = self.dispatch_message(message) {
            self.raise(&error, &"".into());
        }
        true
    }

    fn dispatch_message(&mut self, message: Frontend) -> Result<(), DbError> {
        match message {
            Frontend::Terminate => self.close(),
            Frontend::Malformed(error) => self.terminate(&error),
            Frontend::Sync => {
                self.is_skipping = false;
                self.start_script(VecDeque::new());
            }
            Frontend::Flush => self.end_group(),
            _ if self.is_skipping => {}
            Frontend::Query(sql) => self.query(sql.into()),
            Frontend::Parse(message) => self.parse(message)?,
            Frontend::Bind(message) => self.bind(&message)?,
            Frontend::DescribeStatement(name) => self.describe_statement(&name)?,
            Frontend::DescribePortal(name) => self.describe_portal(name)?,
            Frontend::Execute(name, limit) => self.execute(name, limit)?,
            Frontend::CloseStatement(name) => self.close_statement(&name),
            Frontend::ClosePortal(name) => self.close_portal(&name),
            Frontend::Rejected(error) => return Err(error),
            // A client may still be sending the data of a `COPY` that has failed.
            Frontend::CopyData(_) | Frontend::CopyDone | Frontend::CopyFail(_) => {}
        }
        Ok(())
    }

    /// Ends the current group of messages. If the connection has answered all of them by itself,
    /// the group is a [ping](crate::Pings), and its responses may have to wait for the server.
    fn end_group(&mut self) {
        if let Group::Local(start) = self.group
            && start < self.outbox.bytes.len()
            && self.greeting.pings.record()
        {
            let responses = self.outbox.bytes.split_off(start);
            // After a `Flush`, an implicit transaction must stay open.
            let syncs = !self.needs_sync;
            let request = if syncs {
                ClientRequest::Query("".into())
            } else {
                untyped_request(ExtendedAction::Execute, "".into(), [], syncs)
            };
            self.submit(request, Purpose::Ping(responses));
        }
        self.group = Group::Ended;
    }

    fn dispatch_answer(&mut self, purpose: Purpose, answer: &Answer<'_>) {
        if matches!(
            purpose,
            Purpose::Query | Purpose::Execute(_) | Purpose::FinishCopyIn
        ) {
            self.overtake_portals();
        }
        let outcome = match (purpose, answer.error) {
            (Purpose::Abort, _) => return,
            (Purpose::Settings(_), Some(error)) => return self.terminate(error),
            (Purpose::Settings(next), None) => {
                if self.greeting.is_pooled {
                    self.startup.forget_values();
                }
                return self.demand(next.0, next.1);
            }
            (Purpose::Ping(responses), None) => return self.outbox.bytes.unsplit(responses),
            (Purpose::Ping(_), Some(error)) => return self.terminate(error),
            (Purpose::Query, _) => self.answer_query(answer),
            (Purpose::Execute(execution), _) => self.answer_execute(*execution, answer),
            (Purpose::FetchCursor(name, _), Some(error)) if &*error.code == "34000" => {
                return self.send_error(&unknown_portal(&name), "");
            }
            (Purpose::Sync | Purpose::RefuseBind, _) | (_, Some(_)) => Ok(()),
            (Purpose::Parse(name, statement), None) => self.answer_parse(name, statement, answer),
            (Purpose::DescribeCursor(name), None) => self.answer_describe_cursor(&name, answer),
            (Purpose::FetchCursor(_, limit), None) => self.answer_fetch_cursor(limit, answer),
            (Purpose::StartCopyIn(options), None) => self.start_copy_in(options, answer),
            (Purpose::FinishCopyIn, None) => self.send_result(answer, 0),
            (Purpose::CopyOut(options), None) => self.answer_copy_out(&options, answer),
        };
        match (outcome, answer.error) {
            (Err(error), _) => self.raise(&error, answer.sql),
            (Ok(()), Some(error)) => self.send_error(error, answer.sql),
            (Ok(()), None) => {}
        }
    }

    /// Updates the state that depends on the statements that the server has executed.
    fn track_session(
        &mut self,
        sql: &str,
        results: &[QueryResult],
        status: TransactionStatus,
        syncs: bool,
    ) {
        let was_in_block = self.in_block;
        let mut has_begun = false;
        for (at, result) in results.iter().enumerate() {
            match &*result.tag {
                "BEGIN" | "START TRANSACTION" => has_begun = true,
                "CLOSE CURSOR ALL" => self.portals.clear(),
                "DECLARE CURSOR" => self.has_declared = true,
                "COMMIT" => self.end_transaction(),
                tag @ ("SAVEPOINT" | "RELEASE" | "ROLLBACK") => self.track_savepoint(tag, sql, at),
                "DEALLOCATE ALL" => self.statements.retain(|name, _| name.is_empty()),
                "DISCARD ALL" => {
                    self.statements.retain(|name, _| name.is_empty());
                    self.portals.clear();
                    self.startup.restore_all();
                }
                "RESET" => self.startup.restore_after_reset(sql),
                _ => {}
            }
        }
        self.status = status;
        self.in_block = status != TransactionStatus::Idle && (syncs || was_in_block || has_begun);
        self.needs_sync = !syncs && !self.in_block;
        if was_in_block && !self.in_block {
            self.end_transaction();
        }
    }

    fn submit(&mut self, request: ClientRequest, purpose: Purpose) {
        self.group = Group::Submitted;
        // Pending startup settings are applied with a simple query. That must wait while it would
        // commit an implicit transaction, or fail in an aborted one.
        let can_set = !self.needs_sync && self.status != TransactionStatus::Failed;
        let (request, purpose) = match can_set.then(|| self.startup.take_query()).flatten() {
            Some(sql) => (
                ClientRequest::Query(sql),
                Purpose::Settings(Box::new((request, purpose))),
            ),
            None => (request, purpose),
        };
        self.demand(request, purpose);
    }

    /// Passes a request to the caller, without applying pending startup settings first.
    fn demand(&mut self, request: ClientRequest, purpose: Purpose) {
        self.demands.push_back(Demand::Request(request.clone()));
        self.outstanding = Some((request, purpose));
    }

    /// Returns whether the next thing that needs the server is the end of the implicit transaction:
    /// a `Sync`, or the end of a simple query. The current request can then end the transaction
    /// too, which saves a request.
    fn is_sync_next(&self) -> bool {
        if let Some(script) = &self.script {
            return script.is_empty();
        }
        let is_local = |message: &&Frontend| match message {
            Frontend::CloseStatement(_) | Frontend::ClosePortal(_) => true,
            Frontend::DescribeStatement(name) => self.statements.contains_key(name),
            _ => false,
        };
        let next = self.inbox.upcoming().find(|message| !is_local(message));
        matches!(next, Some(Frontend::Sync))
    }

    /// Reports an error, and discards the rest of the simple query or of the pipeline.
    fn send_error(&mut self, error: &DbError, sql: &str) {
        self.outbox.error("ERROR", error, sql);
        self.copy_in = None;
        match &mut self.script {
            Some(script) => script.clear(),
            None => self.is_skipping = true,
        }
    }

    /// Sends the client an error that the connection has detected itself. A real server would abort
    /// the open transaction, so a failing statement is sent to the simulated one to do the same.
    fn raise(&mut self, error: &DbError, sql: &Arc<str>) {
        self.send_error(error, sql);
        if error.class == ErrorClass::Unsupported {
            let demand = Demand::Unsupported(Arc::clone(sql), error.clone());
            self.demands.push_back(demand);
        }
        if self.needs_sync || self.status == TransactionStatus::InTransaction {
            let request = untyped_request(ExtendedAction::Execute, ABORT_SQL.into(), [], true);
            self.submit(request, Purpose::Abort);
        }
    }

    /// Fails if the transaction is aborted. Operations that the connection answers itself must
    /// check this, because the server does not see them.
    fn check_not_aborted(&self) -> Result<(), DbError> {
        match self.status {
            TransactionStatus::Failed => Err(DbError::postgres(
                "25P02",
                "current transaction is aborted, commands ignored until end of transaction block",
            )),
            _ => Ok(()),
        }
    }
}

impl ClientConnection for Connection {
    fn receive(&mut self, bytes: &[u8]) {
        Connection::receive(self, bytes);
    }

    fn poll(&mut self) -> Option<Demand> {
        Connection::poll(self)
    }

    fn complete(&mut self, reply: &ClientReply) {
        Connection::complete(self, reply);
    }

    fn reject(&mut self, error: DbError) {
        self.rejection = Some(error);
    }

    fn terminate(&mut self, error: &DbError) {
        Connection::terminate(self, error);
    }

    fn take_output(&mut self) -> Vec<u8> {
        Connection::take_output(self)
    }

    fn is_pipelining(&self) -> bool {
        // The `Sync` or `Flush` of an outstanding extended query is still queued, and does not
        // count as a further request.
        let is_extended = matches!(self.outstanding, Some((ClientRequest::Extended(..), _)));
        self.inbox.groups() > usize::from(is_extended && self.script.is_none())
    }

    fn notify(&mut self, notifications: &[Notification]) {
        Connection::notify(self, notifications);
    }

    fn application_name(&self) -> Option<&str> {
        Connection::application_name(self)
    }

    fn database(&self) -> Option<&str> {
        self.startup.database.as_deref()
    }

    fn database_statement(&self, sql: &str) -> Option<crate::DatabaseStatement> {
        database::parse(sql)
    }
}

/// A reply, in the same form for both query protocols.
struct Answer<'a> {
    sql: &'a Arc<str>,
    /// The results of the statements that succeeded.
    results: &'a [QueryResult],
    descriptions: &'a [Description],
    error: Option<&'a DbError>,
}

impl Answer<'_> {
    /// Returns the description of a statement that has succeeded.
    fn description(&self, index: usize) -> Result<&Description, DbError> {
        let width = self.results.get(index).map(|result| result.columns.len());
        let matches_result = |description: &&Description| {
            let described = description.columns.as_ref().map_or(0, Vec::len);
            width.is_none_or(|width| width == 0 || width == described)
        };
        let description = self.descriptions.get(index).filter(matches_result);
        description
            .ok_or_else(|| DbError::unsupported("describing the result of this statement", None))
    }

    /// Returns the result columns of a statement that has succeeded, if it has a result set.
    fn columns(&self, index: usize) -> Result<Option<&[ColumnDescription]>, DbError> {
        Ok(self.description(index)?.columns.as_deref())
    }
}

/// Creates a request of the extended protocol that declares no parameter types.
fn untyped_request(
    action: ExtendedAction,
    sql: Arc<str>,
    args: impl Into<Arc<[Value]>>,
    syncs: bool,
) -> ClientRequest {
    let statement = ExtendedStatement {
        sql,
        parameter_types: Arc::new([]),
        action,
        syncs,
        prepared: None,
    };
    ClientRequest::Extended(statement, args.into())
}

fn protocol_violation(message: impl Into<Arc<str>>) -> DbError {
    DbError::postgres("08P01", message)
}

/// Returns whether an error from the server ends the session. A wrong number of parameters is in
/// the same SQLSTATE class as a lost connection, but does not.
fn is_fatal(error: &DbError) -> bool {
    error.class == ErrorClass::ConnectionLost && &*error.code != "08P01"
}
