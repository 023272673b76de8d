//! A connection to the server on which messages are sent and received unchanged.
//!
//! Sessions, the spec harness and the proxy all use it. A driver would hide what they compare, such
//! as command tags, notices and the transaction status.

mod asynchronous;
pub(crate) mod mysql;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use rowlock_model::schedule::Statement;
use rowlock_model::{DbError, ErrorClass, QueryResult, Value};
use rowlock_mysql_packets::Inbox;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::error::from_io;
use crate::halt::Halt;
use crate::postgres::PostgresTarget;
use crate::postgres::frontend::{PROTOCOL_3_0, c_string, encode, frame};
use crate::postgres::message::{self, Message, Reader, Splitter};
use crate::sandbox::{self, Sandbox};
pub(crate) use asynchronous::AsyncBackend;

/// The maximum time that the server may take to accept a connection, and for each step of a login.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum time that a blocking method waits for a response of the server, once the login has
/// completed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum time that a checked statement may run without completing or blocking.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the reason to stop a run in which a statement has exceeded [`STATEMENT_TIMEOUT`].
pub(crate) fn slow_statement() -> Halt {
    Halt::Limit(format!(
        "a statement ran for {} s without finishing or waiting for a lock; make it faster, for \
         example by starting from fewer rows",
        STATEMENT_TIMEOUT.as_secs()
    ))
}

/// The maximum time to wait until a session has dropped its temporary tables and exited. Its database cannot be
/// dropped before that.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of statements that a session keeps prepared. When a further one is needed,
/// the whole cache is cleared.
pub(crate) const PREPARED_MAX: usize = 100;

/// The address at which a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    /// A Unix domain socket.
    Socket(PathBuf),
    /// A TCP host and port.
    Tcp(String, u16),
}

/// Divides the server's bytes into the messages of its protocol.
#[derive(Debug)]
enum Decoder {
    Postgres(Splitter),
    MySql(Inbox),
}

/// A connection to a backend process. No method blocks unless it says so.
#[derive(Debug)]
pub(crate) struct DbSession {
    socket: File,
    decoder: Decoder,
    unsent: VecDeque<u8>,
    timeout: Duration,
    sandbox: Sandbox,
    /// The version that the server announced.
    pub(crate) version: String,
    /// The process ID of the backend, or the connection ID on MySQL.
    pub(crate) pid: i32,
    /// The messages from the end of the authentication to the first `ReadyForQuery`.
    pub(crate) greeting: Vec<Message>,
    /// Whether the server has closed the connection. PostgreSQL does so after releasing all locks.
    pub(crate) is_closed: bool,
}

impl DbSession {
    /// Opens the socket.
    fn new(endpoint: &Endpoint, decoder: Decoder, sandbox: Sandbox) -> Result<DbSession, DbError> {
        Ok(DbSession {
            socket: connect_socket(endpoint).map_err(from_io)?,
            decoder,
            unsent: VecDeque::new(),
            timeout: CONNECT_TIMEOUT,
            sandbox,
            version: String::new(),
            pid: 0,
            greeting: Vec::new(),
            is_closed: false,
        })
    }

    /// Connects for Rowlock's own use, and waits until the server is ready.
    pub(crate) fn connect(target: &PostgresTarget, name: &str) -> Result<DbSession, DbError> {
        let parameters = [
            ("application_name".to_owned(), format!("rowlock {name}")),
            ("client_encoding".to_owned(), "UTF8".to_owned()),
            ("DateStyle".to_owned(), "ISO".to_owned()),
        ];
        DbSession::open(target, PROTOCOL_3_0, &parameters, "")
    }

    /// Connects with a client's startup parameters, and waits until the server is ready. The user
    /// and the database are those of `target`. The client's own options override `options`.
    pub(crate) fn open(
        target: &PostgresTarget,
        version: u32,
        parameters: &[(String, String)],
        options: &str,
    ) -> Result<DbSession, DbError> {
        let mut backend = DbSession::new(
            target.endpoint(),
            Decoder::Postgres(Splitter::default()),
            target.sandbox,
        )?;
        let mut options = format!("{} {options}", target.startup_options());
        let mut body = version.to_be_bytes().to_vec();
        let mut add = |name: &str, value: &str| {
            for field in [name, value] {
                check_login_field(field)?;
                body.extend(c_string(field));
            }
            Ok::<_, DbError>(())
        };
        add("user", target.user())?;
        add("database", target.database())?;
        for (name, value) in parameters {
            match name.as_str() {
                // An empty name would end the list.
                "" | "user" | "database" => {}
                "options" => options = format!("{options} {value}"),
                _ => add(name, value)?,
            }
        }
        if !options.trim().is_empty() {
            add("options", options.trim())?;
        }
        body.push(0);
        // A startup message has no type byte.
        backend.send(&frame(0, &body)[1..]);
        backend.authenticate(target)?;
        backend.version = backend.setting("server_version").unwrap_or_default();
        backend.timeout = RESPONSE_TIMEOUT;
        Ok(backend)
    }

    /// Answers authentication requests (PostgreSQL manual, "Message Flow", section "Start-up").
    fn authenticate(&mut self, target: &PostgresTarget) -> Result<(), DbError> {
        let password = || {
            let missing = || DbError::postgres("28P01", "the server requires a password");
            target.password().ok_or_else(missing)
        };
        let mut scram = None;
        loop {
            let received = self.next()?;
            if received.kind == message::ERROR {
                return Err(message::error(&received.body, ""));
            }
            if received.kind == message::BACKEND_KEY_DATA {
                self.pid = message::backend_pid(&received.body);
            }
            let mut reader = Reader(&received.body);
            match ((received.kind == b'R').then(|| reader.u32()), &mut scram) {
                (None | Some(0), _) => {
                    let is_ready = received.kind == message::READY_FOR_QUERY;
                    self.greeting.push(received);
                    if is_ready {
                        return Ok(());
                    }
                }
                (Some(3), _) => self.send(&frame(b'p', &[password()?, &[0]].concat())),
                (Some(5), _) => {
                    let salt = reader.u32().to_be_bytes();
                    let hash = md5_hash(target.user().as_bytes(), password()?, salt);
                    self.send(&frame(b'p', &c_string(&hash)));
                }
                (Some(10), _) => {
                    let exchange = ScramSha256::new(password()?, ChannelBinding::unsupported());
                    let mut body = c_string(SCRAM_SHA_256);
                    body.extend((exchange.message().len() as u32).to_be_bytes());
                    body.extend(exchange.message());
                    self.send(&frame(b'p', &body));
                    scram = Some(exchange);
                }
                (Some(11), Some(exchange)) => {
                    exchange.update(reader.0).map_err(from_io)?;
                    self.send(&frame(b'p', exchange.message()));
                }
                (Some(12), Some(exchange)) => exchange.finish(reader.0).map_err(from_io)?,
                (Some(method), _) => {
                    let text = format!(
                        "the server asks for authentication method {method}, which Rowlock does \
                         not support; allow scram-sha-256, md5, password or trust in pg_hba.conf"
                    );
                    return Err(DbError::postgres("28000", text));
                }
            }
        }
    }

    /// Returns the value that the server reported for a setting at startup.
    pub(crate) fn setting(&self, name: &str) -> Option<String> {
        let reports = self.greeting.iter();
        let reports = reports.filter(|report| report.kind == message::PARAMETER_STATUS);
        let mut settings = reports.map(|report| message::parameter(&report.body));
        settings.find_map(|(key, value)| (key == name).then_some(value))
    }

    /// Sends bytes, buffering what the socket does not accept.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.unsent.extend(bytes);
        while !self.unsent.is_empty() {
            match self.socket.write(self.unsent.as_slices().0) {
                Ok(length) => drop(self.unsent.drain(..length)),
                Err(error) if is_transient(&error) => break,
                // Ignore the write error. The next read reports the closed connection, after it has
                // returned any last error message of the server.
                Err(_) => self.unsent.clear(),
            }
        }
    }

    /// Returns the next message, if it has arrived.
    pub(crate) fn receive(&mut self) -> Option<Message> {
        let received = self.receive_with(|decoder| match decoder {
            Decoder::Postgres(splitter) => splitter.pop(),
            Decoder::MySql(_) => None,
        })?;
        if self.sandbox == Sandbox::On {
            sandbox::postgres::observe(&received);
        }
        Some(received)
    }

    /// Reads until `decode` yields something, or until nothing more has arrived.
    fn receive_with<T>(&mut self, decode: impl Fn(&mut Decoder) -> Option<T>) -> Option<T> {
        self.send(&[]);
        loop {
            let received = decode(&mut self.decoder);
            if received.is_some() || self.is_closed {
                return received;
            }
            let mut buffer = [0; 8 * 1024];
            match self.socket.read(&mut buffer) {
                Ok(length @ 1..) => match &mut self.decoder {
                    Decoder::Postgres(splitter) => splitter.push(&buffer[..length]),
                    Decoder::MySql(inbox) => inbox.push(&buffer[..length]),
                },
                Err(error) if is_transient(&error) => return None,
                Ok(_) | Err(_) => self.is_closed = true,
            }
        }
    }

    /// Waits for the next message.
    fn next(&mut self) -> Result<Message, DbError> {
        self.wait_for(DbSession::receive)
    }

    /// Waits until `receive` yields something.
    fn wait_for<T>(&mut self, receive: fn(&mut DbSession) -> Option<T>) -> Result<T, DbError> {
        let start = Instant::now();
        loop {
            if let Some(received) = receive(self) {
                return Ok(received);
            }
            if self.is_closed {
                return Err(DbError::connection_lost("the server closed the connection"));
            }
            if start.elapsed() > self.timeout {
                return Err(DbError::connection_lost("the server does not respond"));
            }
            wait([&*self], Duration::from_secs(1));
        }
    }

    /// Sends a request and waits for all messages up to and including `ReadyForQuery`.
    pub(crate) fn request(&mut self, bytes: &[u8]) -> Result<Vec<Message>, DbError> {
        self.send(bytes);
        let mut messages = Vec::new();
        loop {
            let received = self.next()?;
            let is_ready = received.kind == message::READY_FOR_QUERY;
            messages.push(received);
            if is_ready {
                return Ok(messages);
            }
        }
    }

    /// Runs a script, or one statement with arguments, and waits for the last result.
    pub(crate) fn query(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        if let Decoder::MySql(_) = self.decoder {
            return self.query_mysql(sql, args);
        }
        let statement = Statement {
            batch: args.is_empty(),
            ..Statement::new(sql, args.to_vec())
        };
        let messages = self.request(&encode(&statement)?)?;
        message::last_result(&messages, sql)
    }

    /// Asks the backend to exit.
    pub(crate) fn quit(&mut self) {
        self.send(&match self.decoder {
            Decoder::Postgres(_) => frame(b'X', &[]),
            // `COM_QUIT`
            Decoder::MySql(_) => vec![1, 0, 0, 0, 1],
        });
    }

    /// Asks the backend to exit, and waits up to `timeout` until it has.
    pub(crate) fn close(&mut self, timeout: Duration) {
        self.quit();
        let start = Instant::now();
        while !self.is_closed && start.elapsed() < timeout {
            if self.receive().is_none() {
                wait([&*self], timeout);
            }
        }
    }
}

/// Waits up to `timeout` until one of the connections can make progress.
pub(crate) fn wait<'a>(backends: impl IntoIterator<Item = &'a DbSession>, timeout: Duration) {
    let open = backends.into_iter().filter(|backend| !backend.is_closed);
    let mut interests: Vec<PollFd<'_>> = open
        .map(|backend| {
            if backend.unsent.is_empty() {
                PollFd::new(&backend.socket, PollFlags::IN)
            } else {
                PollFd::new(&backend.socket, PollFlags::IN | PollFlags::OUT)
            }
        })
        .collect();
    if !interests.is_empty() {
        // Every caller checks its condition again, so an interrupted wait is harmless.
        let _ = poll(&mut interests, Timespec::try_from(timeout).ok().as_ref());
    }
}

/// Rejects a NUL character in a field of a startup packet or handshake. It would end the field, and
/// the server would read the rest as other fields, such as the user.
fn check_login_field(text: &str) -> Result<(), DbError> {
    let message = "a connection parameter cannot contain a NUL character";
    if text.contains('\0') {
        Err(DbError::new(ErrorClass::Invalid, "08001", message))
    } else {
        Ok(())
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

fn connect_socket(endpoint: &Endpoint) -> io::Result<File> {
    let socket: OwnedFd = match endpoint {
        Endpoint::Socket(path) => {
            let stream = UnixStream::connect(path)?;
            stream.set_nonblocking(true)?;
            stream.into()
        }
        Endpoint::Tcp(host, port) => {
            let mut connected = Err(io::Error::from(io::ErrorKind::AddrNotAvailable));
            for address in (host.as_str(), *port).to_socket_addrs()? {
                connected =
                    connected.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
            }
            let stream: TcpStream = connected?;
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            stream.into()
        }
    };
    Ok(socket.into())
}
