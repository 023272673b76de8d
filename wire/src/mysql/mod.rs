//! The server's side of one connection in MySQL's protocol, as a state machine without I/O
//! ("Client/Server Protocol" in MySQL's source documentation).
//!
//! Each request to the simulated server is a step that the explorer must schedule. To keep searches
//! small, the connection handles the handshake and the bookkeeping of prepared statements without a
//! request. It answers [pings](Pings) without one too, unless its session may be lost. The options
//! of the handshake are applied before the first request.

mod results;
mod text;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use mysql_common::collations::{Collation, CollationId};
use mysql_common::constants::{CapabilityFlags, StatusFlags};
use rowlock_engine::database::Response;
use rowlock_engine::mysql_protocol::MySqlReport;
use rowlock_engine::protocol::{ClientReply, ClientRequest, ExtendedAction, ExtendedStatement};
use rowlock_model::schedule::ProtocolStep;
use rowlock_model::{DbError, Dialect, ErrorClass, Value, sql_text};
use rowlock_mysql_packets::{
    Command, Inbox, Login, OkPacket, Outbox, Parameters, error, kills_anonymous_connection,
};

use self::results::{Format, ResultWriter, status_flags};
use crate::{ClientConnection, Demand, Greeting, Pings};

/// The default of `max_prepared_stmt_count`.
const MAX_STATEMENTS: usize = 16_382;

/// The reason for a request, which determines what is done with its reply.
#[derive(Debug)]
enum Purpose {
    /// The request applies options of the handshake, such as the character set. The client's own
    /// request, which is stored here, is submitted once that has succeeded.
    Connect(Box<(ClientRequest, Purpose)>),
    Results(Format),
    Prepare,
    /// The request tests whether the session is alive. If so, the client gets these packets.
    Ping(Vec<u8>),
}

#[derive(Debug)]
struct Prepared {
    sql: Arc<str>,
    /// The database that was current when the statement was prepared. A real server resolves the
    /// names in `sql` there.
    database: Arc<str>,
    parameters: Parameters,
}

/// The state of one client connection.
#[derive(Debug)]
pub(crate) struct MySqlConnection {
    dialect: Dialect,
    /// The name of the database that the handshake selects.
    database: Arc<str>,
    /// The session's database after the last request, if there was one.
    current_database: Option<Arc<str>>,
    /// Whether the session has yet to change from the default database to `database`.
    must_select_database: bool,
    inbox: Inbox,
    outbox: Outbox,
    /// The packets for the client that precede those in `outbox`.
    output: Vec<u8>,
    pings: Pings,
    demands: VecDeque<Demand>,
    /// The connection parameters from the client's handshake response, or `None` until that
    /// arrives.
    login: Option<Login>,
    /// Whether the options of the handshake, such as the character set, have been sent to the
    /// simulated server.
    is_initialized: bool,
    is_closed: bool,
    allows_multiple_statements: bool,
    outstanding: Option<(Arc<str>, Purpose)>,
    statements: BTreeMap<u32, Prepared>,
    last_statement_id: u32,
    status: StatusFlags,
}

impl MySqlConnection {
    /// Creates a connection whose output begins with the initial handshake.
    pub(crate) fn new(greeting: &Greeting) -> MySqlConnection {
        let mut outbox = Outbox::default();
        outbox.greet(&greeting.setting("version"), greeting.pid as u32);
        MySqlConnection {
            dialect: greeting.dialect,
            database: greeting.setting("database"),
            current_database: None,
            must_select_database: false,
            inbox: Inbox::default(),
            outbox,
            output: Vec::new(),
            pings: greeting.pings.clone(),
            demands: VecDeque::new(),
            login: None,
            is_initialized: false,
            is_closed: false,
            allows_multiple_statements: false,
            outstanding: None,
            statements: BTreeMap::new(),
            last_statement_id: 0,
            status: StatusFlags::SERVER_STATUS_AUTOCOMMIT,
        }
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.outstanding = None;
        self.demands.push_back(Demand::Close);
    }

    /// Processes one packet, and returns whether there was one. An error ends the connection.
    fn advance(&mut self) -> Result<bool, DbError> {
        let Some(packet) = self.inbox.pop()? else {
            return Ok(false);
        };
        self.outbox.reply_to(&packet);
        if self.login.is_none() {
            let login = Login::parse(&packet.body)?;
            self.outbox.admit(&login);
            self.allows_multiple_statements = login
                .capabilities
                .contains(CapabilityFlags::CLIENT_MULTI_STATEMENTS);
            self.login = Some(login);
            return Ok(true);
        }
        self.output.extend(self.outbox.take());
        let command = Command::parse(&packet.body);
        if let Err(error) = command.clone().and_then(|command| self.dispatch(command)) {
            let sql = match command {
                Ok(Command::Query(sql) | Command::Prepare(sql)) => {
                    String::from_utf8_lossy(sql).into()
                }
                Ok(Command::Execute(id, _)) if self.statements.contains_key(&id) => {
                    Arc::clone(&self.statements[&id].sql)
                }
                _ => "".into(),
            };
            self.raise(error, sql);
        }
        let reply = self.outbox.take();
        let is_ping = !reply.is_empty() && self.demands.is_empty();
        if is_ping && self.pings.record() {
            // If the session has ended, its error gets the sequence number of the withheld reply.
            self.outbox.reply_to(&packet);
            self.submit(ClientRequest::Query("".into()), Purpose::Ping(reply));
        } else {
            self.output.extend(reply);
        }
        Ok(true)
    }

    fn dispatch(&mut self, command: Command<'_>) -> Result<(), DbError> {
        match command {
            Command::Quit => self.close(),
            Command::Ping => self.outbox.ok(OkPacket::new(self.status)),
            Command::Query(bytes) => self.query(self.decode(bytes)?)?,
            Command::InitDb(name) => {
                let name = self.decode(name)?;
                // If the handshake names a database that does not exist, that name is an alias of
                // the default database.
                let is_alias = self.login.iter().any(|login| login.database == *name);
                if is_alias && !self.is_initialized {
                    // Only the server's first reply shows whether a database with this name exists.
                    let request = self.initialization(false, None);
                    self.submit(request, Purpose::Results(Format::Text));
                    return Ok(());
                }
                let name = if is_alias { &self.database } else { &name };
                self.query(format!("USE `{}`", name.replace('`', "``")).into())?;
            }
            Command::Prepare(_) if self.statements.len() >= MAX_STATEMENTS => {
                let message = format!(
                    "Can't create more than max_prepared_stmt_count statements (current value: \
                     {MAX_STATEMENTS})"
                );
                return Err(error(1461, "42000", message));
            }
            Command::Prepare(bytes) => {
                let request = step(ExtendedAction::Describe, self.decode(bytes)?, Vec::new());
                self.submit(request, Purpose::Prepare);
            }
            Command::Execute(id, body) => {
                let database = self.current_database.clone();
                let statement = self.statement(id, "mysqld_stmt_execute")?;
                let args = statement.parameters.bind(body)?;
                if database.is_some_and(|current| current != statement.database) {
                    let feature = "a statement that was prepared in another database";
                    return Err(DbError::unsupported(feature, None));
                }
                let request = step(ExtendedAction::Execute, Arc::clone(&statement.sql), args);
                self.submit(request, Purpose::Results(Format::Binary));
            }
            Command::SendLongData(id, index, data) => {
                if let Some(statement) = self.statements.get_mut(&id) {
                    statement.parameters.append_long_data(index, data);
                }
            }
            Command::CloseStatement(id) => drop(self.statements.remove(&id)),
            Command::ResetStatement(id) => {
                self.statement(id, "mysqld_stmt_reset")?.parameters.reset();
                self.outbox.ok(OkPacket::new(self.status));
            }
            Command::SetMultiStatements(is_allowed) => {
                self.allows_multiple_statements = is_allowed;
                self.outbox.eof(self.status, 0);
            }
            // MySQL returns to the server's collation, and MariaDB to that of the handshake.
            Command::ResetConnection if self.dialect == Dialect::MySql => self.reset(Some(0)),
            Command::ResetConnection => self.reset(None),
            Command::ChangeUser(collation) => self.reset(collation),
            Command::Unsupported(feature) => return Err(DbError::unsupported(feature, None)),
        }
        Ok(())
    }

    /// Converts the bytes of a client's command to a string, with hexadecimal literals in place of
    /// binary strings that are not UTF-8. Fails with `unsupported` if invalid bytes remain.
    fn decode(&self, bytes: &[u8]) -> Result<Arc<str>, DbError> {
        let collation = self.login.as_ref().map_or(0, |login| login.collation);
        let is_utf8 = self
            .collation(collation.into())
            .is_none_or(|collation| collation.charset().starts_with("utf8"));
        let text = text::decode(bytes, is_utf8);
        text.ok_or_else(|| DbError::unsupported("text that is not UTF-8", None))
    }

    fn query(&mut self, sql: Arc<str>) -> Result<(), DbError> {
        if sql.chars().all(|c| c == ';' || c.is_ascii_whitespace()) {
            return Err(error(1065, "42000", "Query was empty"));
        }
        if kills_anonymous_connection(&sql) {
            self.demands.push_back(Demand::Cancel { pid: 0, secret: 0 });
            return Ok(());
        }
        // A semicolon may be inside a stored program instead of separating statements. Send the
        // text as a single statement, and let the server reject it if there are several.
        let must_be_single =
            !self.allows_multiple_statements && sql_text::statements(&sql, self.dialect).len() > 1;
        let request = if must_be_single {
            step(ExtendedAction::Execute, sql, Vec::new())
        } else {
            ClientRequest::Query(sql)
        };
        self.submit(request, Purpose::Results(Format::Text));
        Ok(())
    }

    fn statement(&mut self, id: u32, command: &str) -> Result<&mut Prepared, DbError> {
        self.statements.get_mut(&id).ok_or_else(|| {
            let message = format!("Unknown prepared statement handler ({id}) given to {command}");
            error(1243, "HY000", message)
        })
    }

    /// Starts the session afresh, with the collation of the handshake unless another is given.
    fn reset(&mut self, collation: Option<u16>) {
        self.statements.clear();
        let request = self.initialization(true, collation);
        self.submit(request, Purpose::Results(Format::Text));
    }

    /// Returns the collation with this ID, or `None` if the server does not have it. MySQL and
    /// MariaDB then use their default collation.
    fn collation(&self, id: u16) -> Option<Collation<'static>> {
        let id = CollationId::from(id);
        let collation = (id != CollationId::UNKNOWN_COLLATION_ID).then(|| Collation::from(id))?;
        (self.dialect == Dialect::MySql || !collation.collation().contains("_0900_"))
            .then_some(collation)
    }

    /// Returns the request that applies the options of the handshake.
    fn initialization(&mut self, resets: bool, collation: Option<u16>) -> ClientRequest {
        self.is_initialized = true;
        let login = self.login.as_ref().expect("commands follow the handshake");
        let names = match self.collation(collation.unwrap_or(login.collation.into())) {
            Some(known) => format!("{} COLLATE {}", known.charset(), known.collation()),
            None => "utf8mb4".to_owned(),
        };
        let action = ExtendedAction::Initialize {
            counts_found_rows: login
                .capabilities
                .contains(CapabilityFlags::CLIENT_FOUND_ROWS),
            resets,
        };
        let command = if resets {
            ProtocolStep::Reset
        } else {
            ProtocolStep::Connect
        };
        let sql = format!("{} SET NAMES {names}", command.comment());
        step(action, sql.into(), Vec::new())
    }

    fn submit(&mut self, mut request: ClientRequest, mut purpose: Purpose) {
        if std::mem::take(&mut self.must_select_database) {
            purpose = Purpose::Connect(Box::new((request, purpose)));
            request = ClientRequest::Query(format!("USE `{}`", self.database).into());
        }
        if !self.is_initialized {
            purpose = Purpose::Connect(Box::new((request, purpose)));
            request = self.initialization(false, None);
        }
        let sql = match &request {
            ClientRequest::Query(sql) => sql,
            ClientRequest::Extended(statement, _) => &statement.sql,
        };
        self.outstanding = Some((Arc::clone(sql), purpose));
        self.demands.push_back(Demand::Request(request));
    }

    /// Sends the client an error that this connection has detected itself, without involving the
    /// simulated server. An unsupported feature is also reported to the caller.
    fn raise(&mut self, error: DbError, sql: Arc<str>) {
        self.outbox.error(&error);
        if error.class == ErrorClass::Unsupported {
            self.demands.push_back(Demand::Unsupported(sql, error));
        }
    }

    fn writer(&mut self) -> ResultWriter<'_> {
        ResultWriter {
            outbox: &mut self.outbox,
            database: &self.database,
            has_extended_metadata: self.login.iter().any(|login| login.has_extended_metadata),
        }
    }

    /// Records the session's database. The first reply also tells whether the database that the handshake
    /// names exists.
    fn follow_database(&mut self, report: &MySqlReport) {
        let previous = self.current_database.replace(Arc::clone(&report.database));
        if previous.is_none()
            && let Some(login) = &self.login
            && let Some(named) = report
                .databases
                .iter()
                .find(|name| ***name == *login.database)
        {
            self.must_select_database = *named != report.database;
            self.database = Arc::clone(named);
        }
    }

    fn answer_prepare(&mut self, sql: &Arc<str>, reply: &ClientReply) -> Result<(), DbError> {
        let report = &reply.report.mysql;
        let id = self.last_statement_id.wrapping_add(1);
        self.writer().prepared(id, report)?;
        self.last_statement_id = id;
        let statement = Prepared {
            sql: Arc::clone(sql),
            database: Arc::clone(&report.database),
            parameters: Parameters::new(report.parameters),
        };
        self.statements.insert(id, statement);
        Ok(())
    }
}

impl ClientConnection for MySqlConnection {
    fn receive(&mut self, bytes: &[u8]) {
        if !self.is_closed {
            self.inbox.push(bytes);
        }
    }

    fn poll(&mut self) -> Option<Demand> {
        while self.demands.is_empty() && !self.is_closed && self.outstanding.is_none() {
            match self.advance() {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => self.terminate(&error),
            }
        }
        self.demands.pop_front()
    }

    fn complete(&mut self, reply: &ClientReply) {
        let error = reply.response.error();
        if let Some(error) = error.filter(|error| error.class == ErrorClass::ConnectionLost) {
            return self.terminate(error);
        }
        let Some((sql, purpose)) = self.outstanding.take() else {
            return;
        };
        self.status = status_flags(reply.report.mysql.status);
        self.follow_database(&reply.report.mysql);
        let outcome = match (purpose, error, &reply.response) {
            (Purpose::Connect(_), Some(error), _) => return self.terminate(error),
            (Purpose::Connect(next), None, _) => return self.submit(next.0, next.1),
            (Purpose::Ping(reply), None, _) => return self.output.extend(reply),
            (Purpose::Prepare, None, _) => self.answer_prepare(&sql, reply),
            (Purpose::Results(format), _, Response::Exec(Ok(result))) => {
                self.writer().statement(result, &reply.report.mysql, format)
            }
            (Purpose::Results(_), _, Response::Batch(Ok(batch))) => {
                self.writer().batch(batch, &reply.report.mysql)
            }
            _ => Ok(()),
        };
        match (outcome, error) {
            (Err(error), _) => self.raise(error, sql),
            (Ok(()), Some(error)) => self.outbox.error(error),
            (Ok(()), None) => {}
        }
    }

    fn terminate(&mut self, error: &DbError) {
        if self.is_closed {
            return;
        }
        // A driver generates these errors itself when the connection closes.
        if !matches!(&*error.code, "2006" | "2013" | "08006") {
            if self.login.is_none() && error.code.as_ref() == "1040" {
                // The error takes the place of the greeting.
                self.outbox = Outbox::default();
            }
            self.outbox.error(error);
        }
        self.demands
            .retain(|demand| !matches!(demand, Demand::Request(_)));
        self.close();
    }

    fn take_output(&mut self) -> Vec<u8> {
        self.output.extend(self.outbox.take());
        std::mem::take(&mut self.output)
    }
}

fn step(action: ExtendedAction, sql: Arc<str>, args: Vec<Value>) -> ClientRequest {
    let statement = ExtendedStatement {
        sql,
        parameter_types: Arc::new([]),
        action,
        syncs: true,
        // Unlike PostgreSQL, MySQL locks the tables of a prepared statement in the same order as
        // those of a plain query, so the simulator need not know that the statement was prepared.
        prepared: None,
    };
    ClientRequest::Extended(statement, args.into())
}
