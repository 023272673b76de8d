//! Divides a MySQL client's bytes into requests, and follows the server's replies to them.
//!
//! The proxy performs the handshake with a program itself, and logs in to the server with the
//! program's capabilities. Each command is then one request. It is forwarded unchanged, unless
//! Rowlock rewrites it to try a fix, or [substitutes other values](super::swap) in it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_codec::command::tokens;
use rowlock_model::schedule::{ProtocolStep, Statement};
use rowlock_model::{DbError, Dialect, Isolation, TransactionStatus, sql_text};
use rowlock_mysql_packets::{
    ANONYMOUS_CONNECTION_ID, Command, Inbox, Login, Outbox, Parameters, kills_anonymous_connection,
};

use crate::client::DbSession;
use crate::client::mysql::{
    COM_INIT_DB, COM_QUERY, COM_RESET_CONNECTION, COM_STMT_CLOSE, command, interpolate,
};
use crate::mysql::decode::Format;
use crate::mysql::reply::{Form, Reply};
use crate::proxy::connection::{Connection, Unscheduled};
use crate::proxy::request::{Frontend, Incoming, Request, RequestEnd};
use crate::proxy::swap::Direction;

/// The maximum length of one chunk of a MySQL packet. A chunk of exactly this length means that the
/// packet continues in the next chunk.
const MAX_CHUNK_BYTES: usize = 0xff_ffff;

/// The range of bytes that contains the ID of the prepared statement, in the packet of a command
/// such as `COM_STMT_EXECUTE`.
const STATEMENT_ID: std::ops::Range<usize> = 5..9;

/// Queries the isolation level of a session. It asks for both names of the variable, because
/// MariaDB has `transaction_isolation` only since 11.1, and MySQL 8 lacks `tx_isolation`.
const ISOLATION_QUERY: &str =
    "SHOW VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation')";

/// Returns whether `sql` may contain `LOCK TABLES`.
pub(super) fn mentions_lock(sql: &str) -> bool {
    tokens(sql, Dialect::MySql).any(|token| token.eq_ignore_ascii_case("LOCK"))
}

pub(super) fn isolation_sql(level: Isolation) -> String {
    format!("SET SESSION TRANSACTION ISOLATION LEVEL {}", level.name())
}

/// Asks a session for its default isolation level.
pub(super) fn default_level(backend: &mut DbSession) -> Result<Option<Isolation>, DbError> {
    let rows = backend.query(ISOLATION_QUERY, &[])?.rows;
    let value = rows.first().map(|row| row[1].to_string());
    Ok(value.as_deref().and_then(Isolation::of_setting))
}

/// The MySQL-specific state of a connection.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The packets for the client.
    pub(super) outbox: Outbox,
    /// The options with which the client has logged in, or `None` until it has answered the
    /// server's greeting.
    pub(crate) login: Option<Login>,
    /// The name of the database that the session really uses on the server. It replaces the
    /// database name that the client has given in its handshake.
    pub(super) database: String,
    /// The statement that sets the isolation level of the process. It must be run again after the
    /// client resets the connection, because a reset restores the server's default.
    pub(super) isolation_sql: String,
    /// Whether the client is known to have set an isolation level itself.
    has_own_isolation: bool,
    statements: BTreeMap<u32, (Arc<str>, Parameters)>,
    /// Maps the ID by which the client knows a prepared statement to the ID that the statement now
    /// has on the server. It has an entry only if the proxy has prepared the statement again, with
    /// another text.
    substitutes: BTreeMap<u32, u32>,
    /// Collects the server's reply to the client's current request. It is `None` if no reply is
    /// expected.
    reply: Option<Reply>,
    /// Collects the server's reply to a statement that Rowlock has added in order to try a fix. The
    /// client does not get this reply.
    added_reply: Option<Reply>,
    /// Whether the session may hold locks from `LOCK TABLES`. A `BEGIN` would release them, and so
    /// could affect other sessions.
    pub(super) may_lock_tables: bool,
}

fn request(bytes: Vec<u8>, statement: Option<Statement>) -> Request {
    Request {
        bytes,
        end: RequestEnd::Query,
        statement,
        ..Request::default()
    }
}

/// Returns the request for a statement of a script. Its arguments are sent as literals.
pub(crate) fn script_request(
    session: &mut Session,
    statement: Statement,
) -> Result<Request, DbError> {
    let bytes = command(COM_QUERY, &interpolate(&statement.sql, &statement.args)?);
    session.reply = Some(Reply::new(Form::Results(Format::Text)));
    Ok(request(bytes, Some(statement)))
}

/// Returns the number of bytes of the first packet, if all of it has arrived.
fn packet_length(buffer: &[u8]) -> Option<usize> {
    let mut end = 0;
    loop {
        let [low, middle, high, _] = *buffer.get(end..)?.first_chunk()?;
        let length = u32::from_le_bytes([low, middle, high, 0]) as usize;
        end += 4 + length;
        if length < MAX_CHUNK_BYTES {
            return (end <= buffer.len()).then_some(end);
        }
    }
}

impl Session {
    /// Creates the state of a new connection, and returns the greeting for its client.
    pub(super) fn accept(version: &str, database: &str) -> (Session, Vec<u8>) {
        let mut session = Session {
            database: database.to_owned(),
            ..Session::default()
        };
        session.outbox.greet(version, ANONYMOUS_CONNECTION_ID);
        let greeting = session.outbox.take();
        (session, greeting)
    }

    /// Removes the next packet from the buffer of `frontend`. The previous request must have completed.
    pub(crate) fn next(&mut self, frontend: &mut Frontend) -> Option<Incoming> {
        let Frontend { buffer, swap, .. } = frontend;
        let mut bytes: Vec<u8> = buffer.drain(..packet_length(buffer)?).collect();
        if let [_, _, _, 0, COM_QUERY, sql @ ..] = &mut bytes[..] {
            swap.in_sql(sql, Dialect::MySql, Direction::ToServer);
        }
        let mut inbox = Inbox::default();
        inbox.push(&bytes);
        let Ok(Some(packet)) = inbox.pop() else {
            return Some(Incoming::End);
        };
        self.outbox.reply_to(&packet);
        if self.login.is_none() {
            return Some(Login::parse(&packet.body).map_or(Incoming::End, Incoming::Login));
        }
        let mut request = request(bytes, None);
        let text = |bytes: &[u8]| Arc::<str>::from(String::from_utf8_lossy(bytes));
        let parsed = Command::parse(&packet.body);
        if let Ok(
            Command::Execute(id, _)
            | Command::SendLongData(id, ..)
            | Command::CloseStatement(id)
            | Command::ResetStatement(id),
        ) = parsed
            && let Some(substitute) = self.substitutes.get(&id)
        {
            request.bytes[STATEMENT_ID].copy_from_slice(&substitute.to_le_bytes());
        }
        let form = match parsed {
            Ok(Command::Quit) => return Some(Incoming::End),
            Ok(Command::Unsupported(feature)) => return Some(Incoming::Unsupported(feature)),
            Ok(Command::Query(sql)) if kills_anonymous_connection(&text(sql)) => {
                return Some(Incoming::Unsupported("KILL to cancel its own statement"));
            }
            Ok(Command::Query(sql)) => {
                request.statement = Some(Statement::batch(text(sql)));
                Some(Form::Results(Format::Text))
            }
            Ok(Command::InitDb(name)) => {
                let mut name = text(name);
                if self.login.iter().any(|login| login.database == *name) {
                    name = self.database.as_str().into();
                }
                request.bytes = command(COM_INIT_DB, &*name);
                request.statement = Some(Statement::batch(format!("USE `{name}`")));
                Some(Form::Results(Format::Text))
            }
            // Treat a change of user as a plain reset. The session uses Rowlock's account on the
            // server in any case, and not the user that the client has named.
            Ok(Command::ResetConnection | Command::ChangeUser(_)) => {
                self.statements.clear();
                self.substitutes.clear();
                request.bytes = command(COM_RESET_CONNECTION, "");
                request.statement = Some(Statement {
                    batch: true,
                    ..Statement::protocol(ProtocolStep::Reset, Some("ROLLBACK"))
                });
                Some(Form::Results(Format::Text))
            }
            Ok(Command::Prepare(sql)) => {
                request.analyzes = Some(text(sql));
                Some(Form::Prepared)
            }
            Ok(Command::Execute(id, body)) => {
                request.statement = self.statements.get_mut(&id).map(|(sql, parameters)| {
                    // The server gets the arguments even if they cannot be read.
                    let args = parameters.bind(body).unwrap_or_default();
                    let packet = &mut request.bytes[STATEMENT_ID.end..];
                    swap.in_mysql_values(packet, &args, Direction::ToServer);
                    let args = args.iter().map(|value| swap.apply_to_value(value));
                    Statement::new(Arc::clone(sql), Vec::from_iter(args))
                });
                Some(Form::Results(Format::Binary))
            }
            Ok(Command::SendLongData(id, index, data)) => {
                if let Some((_, parameters)) = self.statements.get_mut(&id) {
                    parameters.append_long_data(index, data);
                }
                None
            }
            Ok(Command::CloseStatement(id)) => {
                self.statements.remove(&id);
                self.substitutes.remove(&id);
                None
            }
            Ok(Command::ResetStatement(id)) => {
                if let Some((_, parameters)) = self.statements.get_mut(&id) {
                    parameters.reset();
                }
                Some(Form::Single)
            }
            Ok(Command::Ping | Command::SetMultiStatements(_)) | Err(_) => Some(Form::Single),
        };
        if form.is_none() {
            request.end = RequestEnd::Flush;
        }
        self.reply = form.map(Reply::new);
        Some(Incoming::Request(request))
    }

    /// Prepares some of the client's statements again with a new text. `replace` gets the text of
    /// each prepared statement, and returns the new text, or `None` to leave the statement alone.
    /// The client keeps using its old statement IDs. The session must be idle.
    pub(crate) fn prepare_again(
        &mut self,
        backend: &mut DbSession,
        replace: impl Fn(&str) -> Option<String>,
    ) -> Result<(), DbError> {
        for (id, (sql, _)) in &self.statements {
            if let Some(text) = replace(sql) {
                // No statement has the ID 0, so the client gets an error for an invalid text.
                let new = backend.prepare_mysql(&text)?.unwrap_or(0);
                let old = self.substitutes.insert(*id, new).unwrap_or(*id);
                backend.send(&command(COM_STMT_CLOSE, &old.to_le_bytes()));
            }
        }
        Ok(())
    }

    /// Changes the isolation level that Rowlock has given an idle session from `last` to `new`. If
    /// the session's level is not `last`, the client has set a level itself, and that level is
    /// kept.
    pub(crate) fn change_isolation(
        &mut self,
        backend: &mut DbSession,
        last: Isolation,
        new: Isolation,
    ) -> Result<(), DbError> {
        self.has_own_isolation |= default_level(backend)?.is_some_and(|level| level != last);
        self.isolation_sql = isolation_sql(new);
        if !self.has_own_isolation {
            backend.query(&self.isolation_sql, &[])?;
        }
        Ok(())
    }

    /// Declares that the server's next reply belongs to a statement that Rowlock has added, so that
    /// it is not forwarded to the client.
    pub(crate) fn expect_added_reply(&mut self) {
        self.added_reply = Some(Reply::new(Form::Results(Format::Text)));
    }

    /// Returns whether a request can be forwarded to the server at once, without waiting for the
    /// scheduler, because other sessions cannot observe it. `unscheduled` selects the kinds of
    /// request for which that is allowed.
    pub(crate) fn is_unscheduled(
        &self,
        request: &Request,
        status: TransactionStatus,
        unscheduled: Unscheduled,
    ) -> bool {
        let Some(Statement { sql, .. }) = &request.statement else {
            return match request.analyzes {
                Some(_) => unscheduled.parses,
                // A client does not notice if a command without a reply fails.
                None => unscheduled.pings || request.end == RequestEnd::Flush,
            };
        };
        if !unscheduled.local_statements || sql_text::statements(sql, Dialect::MySql).len() != 1 {
            return false;
        }
        let words: Vec<String> = tokens(sql, Dialect::MySql)
            .map(str::to_ascii_uppercase)
            .collect();
        let has = |word: &str| words.iter().any(|found| found.contains(word));
        // `BEGIN` and `SET autocommit` commit an open transaction.
        let is_idle = status == TransactionStatus::Idle && !self.may_lock_tables;
        match words.first().map(String::as_str) {
            // MySQL executes the contents of these comments, which can be any SQL.
            _ if sql.contains("/*!") || sql.contains("/*M!") => false,
            Some("SAVEPOINT" | "RELEASE") => true,
            Some("BEGIN" | "START") => is_idle && !has("SNAPSHOT") && !has("ATOMIC"),
            Some("SET") => {
                let reaches_further = ["GLOBAL", "PERSIST", "STATEMENT", "PASSWORD", "NEXT"];
                !sql.contains('(')
                    && !reaches_further.into_iter().any(has)
                    && (is_idle || !has("AUTOCOMMIT"))
            }
            _ => false,
        }
    }
}

impl Connection {
    /// Reads the packets that a MySQL server has sent, and queues them for the client. When the
    /// last packet of a reply arrives, marks the running request as complete.
    pub(crate) fn pump_mysql(&mut self) {
        let (Some(session), Some(backend)) = (&mut self.mysql, &mut self.backend) else {
            return;
        };
        while let Some(packet) = backend.receive_packet() {
            if session.added_reply.is_none() {
                let swap = &self.frontend.swap;
                let reply = session.reply.as_ref().filter(|_| !swap.is_empty());
                let mut body = Cow::from(&packet.body);
                if let Some(row) = reply.and_then(|reply| reply.row(&packet.body)) {
                    swap.in_mysql_values(body.to_mut(), &row, Direction::ToClient);
                }
                session.outbox.packet(&body);
                self.output.extend(session.outbox.take());
            }
            let Some(running) = self.running.as_mut().filter(|r| !r.is_complete) else {
                continue;
            };
            let mut packet = Some(packet);
            let ends = |reply: &mut Reply| packet.take().is_some_and(|packet| reply.push(packet));
            let expected = match session.added_reply {
                Some(_) => &mut session.added_reply,
                None => &mut session.reply,
            };
            let Some(reply) = expected.take_if(ends) else {
                continue;
            };
            let request = &running.request;
            let sql = request.statement.as_ref().map_or("", |s| &*s.sql);
            if let (Some((id, count)), Some(sql)) = (reply.prepared(), &request.analyzes) {
                session
                    .statements
                    .insert(id, (Arc::clone(sql), Parameters::new(count)));
            }
            running.result = reply.decode(sql, self.status);
            running.has_matched = reply.has_matched_row();
            let is_reset = request.statement.iter().any(|s| s.is(ProtocolStep::Reset));
            if is_reset && running.result.error.is_none() {
                running.result.error = backend.query(&session.isolation_sql, &[]).err();
            }
            session.may_lock_tables |= mentions_lock(sql);
            // An error has no status flags, and the statement may have started a transaction.
            self.status = match running.result.error {
                Some(_) => TransactionStatus::InTransaction,
                None => running.result.status,
            };
            running.is_complete = true;
            self.is_in_pipeline = false;
        }
    }
}
