//! The interface that the connections of both wire protocols have.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rowlock_engine::protocol::{ClientReply, ClientRequest, Notification, Protocol};
use rowlock_model::{DbError, Dialect};
use rowlock_program::WireProtocol;

/// The server parameters that a client receives when it connects.
#[derive(Clone, Debug)]
pub struct Greeting {
    /// The database product, which determines the protocol.
    pub dialect: Dialect,
    /// The settings to report with `ParameterStatus`.
    pub settings: Vec<(Arc<str>, Arc<str>)>,
    /// The process ID of the session.
    pub pid: i32,
    /// The key that a cancel request must contain.
    pub secret: i32,
    /// Whether the client connects to a transaction pooler, which answers some messages itself.
    pub is_pooled: bool,
    /// Whether the connection asks the server before it answers a ping.
    pub pings: Pings,
}

/// How the connections of one client treat its *pings*. A ping is any message whose reply does not
/// depend on the database, such as `COM_PING`, `COM_STMT_RESET`, an empty query or a lone `Sync`.
///
/// A ping can fail only if the session has ended. Every request adds orders to a search, so by
/// default a connection assumes that its session is alive, and answers a ping by itself.
#[derive(Clone, Debug, Default)]
pub struct Pings {
    are_requests: bool,
    /// Whether any connection has answered a ping by itself. All clones share this flag.
    has_assumed_session: Arc<AtomicBool>,
    /// Whether the server has ended a session of the client in some run. All clones share this flag.
    has_lost_session: Arc<AtomicBool>,
}

impl Pings {
    /// If `are_requests` is true, a connection sends the server an empty statement for each ping.
    /// The client gets its reply only if that statement succeeds.
    pub fn new(are_requests: bool) -> Pings {
        Pings {
            are_requests,
            ..Pings::default()
        }
    }

    /// Records that the client has sent a ping, and returns whether the server must be asked.
    pub(crate) fn record(&self) -> bool {
        self.has_assumed_session
            .store(!self.are_requests, Ordering::Relaxed);
        self.are_requests
    }

    /// Records that the server has ended a session that the client had not closed.
    pub(crate) fn note_lost_session(&self) {
        self.has_lost_session.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_lost_session(&self) -> bool {
        self.has_lost_session.load(Ordering::Relaxed)
    }

    /// Returns whether a ping may have succeeded although its session had ended.
    pub(crate) fn may_be_wrong(&self) -> bool {
        self.has_lost_session() && self.has_assumed_session.load(Ordering::Relaxed)
    }
}

/// Something that a [`ClientConnection`] needs from its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Demand {
    /// Execute this request, and pass the reply to [`ClientConnection::complete`].
    Request(ClientRequest),
    /// The client connected only to cancel the request of another connection. Close it afterwards.
    Cancel {
        /// The process ID of the other connection.
        pid: i32,
        /// The key of the other connection.
        secret: i32,
    },
    /// The connection itself, rather than the server, has answered this statement with an
    /// `unsupported` error. The connection remains usable, but the client no longer sees what a
    /// real server would send, so the caller must not base a verdict on this run.
    Unsupported(Arc<str>, DbError),
    /// Send the remaining output, then close the connection and terminate its session.
    Close,
}

/// The server's side of one connection. It performs no I/O and reads no clock.
///
/// The caller passes the client's bytes to [`receive`](Self::receive), calls [`poll`](Self::poll)
/// until it returns `None`, and sends the result of [`take_output`](Self::take_output). A new
/// connection may have output before it has received anything.
pub trait ClientConnection: Send {
    /// Buffers bytes from the client.
    fn receive(&mut self, bytes: &[u8]);

    /// Processes buffered messages until the caller must do something, such as execute a request,
    /// and returns what that is. Returns `None` if more bytes are needed, a request is outstanding,
    /// or the connection is closed.
    fn poll(&mut self) -> Option<Demand>;

    /// Processes the server's reply to the outstanding request. If there is none, only an error
    /// that ends the session has an effect.
    fn complete(&mut self, reply: &ClientReply);

    /// Ends the connection because of `error`. The client receives the error, unless it represents
    /// a network failure, in which case the connection just closes.
    fn terminate(&mut self, error: &DbError);

    /// Makes a new connection end with `error` when the client tries to log in.
    fn reject(&mut self, error: DbError) {
        self.terminate(&error);
    }

    /// Returns and clears the bytes to send to the client.
    fn take_output(&mut self) -> Vec<u8>;

    /// Returns whether the client has sent another request after the outstanding one.
    fn is_pipelining(&self) -> bool {
        false
    }

    /// Delivers notifications to an idle client, if the protocol has them.
    fn notify(&mut self, _notifications: &[Notification]) {}

    /// Delivers the messages that the server has sent to a listening client between two requests: notifications, or
    /// the error that ends its session.
    fn wake_listener(&mut self, reply: &ClientReply) {
        match reply.response.error() {
            Some(error) => self.terminate(error),
            None => self.notify(&reply.report.notifications),
        }
    }

    /// Returns the name that the client gave itself when it connected, if the protocol has one.
    fn application_name(&self) -> Option<&str> {
        None
    }

    /// Returns the database that the client named, if each database needs an engine of its own.
    fn database(&self) -> Option<&str> {
        None
    }

    /// Parses `sql` if it creates, drops or lists databases. The caller must handle such a
    /// statement itself, because each simulated database is a separate engine. Returns `None` for
    /// any other statement.
    fn database_statement(&self, _sql: &str) -> Option<DatabaseStatement> {
        None
    }
}

/// A statement that creates, drops or lists databases. Each simulated database is a separate
/// engine, so no single engine can execute it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseStatement {
    /// `CREATE DATABASE` for an empty database with this name.
    Create(String),
    /// `DROP DATABASE`.
    Drop {
        /// The name of the database.
        name: String,
        /// `IF EXISTS`.
        if_exists: bool,
        /// `WITH (FORCE)`, which terminates the sessions that are connected to it.
        is_forced: bool,
    },
    /// A statement that names `pg_database`.
    List,
}

/// Returns the protocol that the clients of a database speak.
pub fn protocol_of(dialect: Dialect) -> WireProtocol {
    match dialect {
        Dialect::MySql | Dialect::MariaDb => WireProtocol::MySql,
        Dialect::Postgres | Dialect::Sqlite => WireProtocol::Postgres,
    }
}

impl Greeting {
    /// Returns the greeting of `server` for the session with the process ID `pid`.
    pub fn new(server: &dyn Protocol, pid: i32, secret: i32) -> Greeting {
        Greeting {
            dialect: server.protocol_dialect(),
            settings: server.startup_settings(),
            pid,
            secret,
            is_pooled: false,
            pings: Pings::default(),
        }
    }

    /// Returns a greeting with a fixed process ID and key. With the real ones, a program would
    /// receive different bytes depending on the order in which sessions were opened, and could not
    /// be recorded once for all schedules.
    pub(crate) fn anonymous(server: &dyn Protocol) -> Greeting {
        let pid = match protocol_of(server.protocol_dialect()) {
            WireProtocol::MySql => rowlock_mysql_packets::ANONYMOUS_CONNECTION_ID as i32,
            WireProtocol::Postgres => 1,
        };
        Greeting::new(server, pid, 0)
    }

    /// Returns the greeting, with a fixed process ID and key, for a program under test. Such a
    /// program connects through the transaction pooler if the server has one, whereas a setup
    /// command always connects directly.
    pub(crate) fn for_checked_program(server: &dyn Protocol, pings: Pings) -> Greeting {
        Greeting {
            is_pooled: server.has_pooler(),
            pings,
            ..Greeting::anonymous(server)
        }
    }

    /// Creates the connection for a client that has just connected.
    pub fn accept(&self) -> Box<dyn ClientConnection> {
        match protocol_of(self.dialect) {
            WireProtocol::Postgres => Box::new(crate::Connection::new(self.clone())),
            WireProtocol::MySql => Box::new(crate::mysql::MySqlConnection::new(self)),
        }
    }

    /// Returns the value of a setting, or the empty string.
    pub(crate) fn setting(&self, name: &str) -> Arc<str> {
        let found = self.settings.iter().find(|(known, _)| **known == *name);
        found
            .map(|(_, value)| Arc::clone(value))
            .unwrap_or_default()
    }
}
