//! Live sessions on PostgreSQL.

mod extended;
pub(crate) mod frontend;
pub(crate) mod message;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use rowlock_codec::postgres::{decode, encode, types};
use rowlock_model::client_action::ClientAction;
use rowlock_model::extended::Extended;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Isolation, QueryResult, TransactionStatus, Value,
    sql_text,
};

use crate::client::{AsyncBackend, DbSession, Endpoint, PREPARED_MAX};
use crate::connection_url::environment::ProcessEnvironment;
use crate::connection_url::postgres::PostgresUrl;
use crate::error::UrlError;
use crate::sandbox::{self, Sandbox};
use crate::session::{DriverConnection, debug_target};
use decode::Format;
use message::{Message, TextMessage};
use types::{TypeNames, UserType};

/// The port of a server, unless its URL names one. It is also part of the name of a socket.
pub(crate) const DEFAULT_PORT: u16 = 5432;

/// The settings that the decoding of results relies on.
const SESSION_PARAMETERS: [(&str, &str); 4] = [
    ("DateStyle", "ISO, MDY"),
    ("client_encoding", "UTF8"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "2"),
];

/// The number of notifications that a connection keeps. Older ones are dropped, because most
/// clients never take any.
const NOTIFICATIONS_MAX: usize = 10_000;

/// The address and credentials of a PostgreSQL server.
#[derive(Clone)]
pub struct PostgresTarget {
    endpoint: Endpoint,
    user: String,
    password: Option<Vec<u8>>,
    database: String,
    application_name: Option<String>,
    /// The command-line options of each backend.
    options: String,
    types: TypeNames,
    /// Whether the server is sandboxed.
    pub(crate) sandbox: Sandbox,
}

impl std::fmt::Debug for PostgresTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        debug_target(f, "PostgresTarget", &self.endpoint, Some(&self.database))
    }
}

impl PostgresTarget {
    /// Parses a URL of the form `postgres://user:password@host:port/database`. As in libpq, the
    /// parts that it omits come from variables such as `PGHOST`, and from `~/.pgpass`.
    ///
    /// # Errors
    /// Fails if the URL is malformed, has an unknown parameter, or requires TLS, which is not
    /// supported. The error never includes the URL.
    pub fn from_url(url: &str) -> Result<PostgresTarget, UrlError> {
        let url = PostgresUrl::parse(url, &ProcessEnvironment)?;
        Ok(PostgresTarget {
            password: url.password.map(String::into_bytes),
            application_name: url.application_name,
            options: url.options,
            ..PostgresTarget::new(url.endpoint, &url.user, &url.database)
        })
    }

    /// Creates a target for a server that listens on a Unix socket in `directory`.
    pub fn on_socket(directory: &Path, user: &str, database: &str) -> PostgresTarget {
        let endpoint = Endpoint::Socket(socket_in(directory, DEFAULT_PORT));
        PostgresTarget::new(endpoint, user, database)
    }

    fn new(endpoint: Endpoint, user: &str, database: &str) -> PostgresTarget {
        PostgresTarget {
            endpoint,
            user: user.to_owned(),
            password: None,
            database: database.to_owned(),
            application_name: None,
            options: String::new(),
            types: TypeNames::default(),
            sandbox: Sandbox::Off,
        }
    }

    /// Returns the name of the database to connect to.
    pub fn database(&self) -> &str {
        &self.database
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    /// Returns the command-line options that are passed to each backend.
    pub(crate) fn startup_options(&self) -> &str {
        &self.options
    }

    pub(crate) fn password(&self) -> Option<&[u8]> {
        self.password.as_deref()
    }

    /// Returns a target that logs in with `password`.
    pub(crate) fn with_password(mut self, password: &str) -> PostgresTarget {
        self.password = Some(password.into());
        self
    }

    /// Returns a target for a different database on the same server.
    #[must_use]
    pub fn with_database(&self, database: &str) -> PostgresTarget {
        PostgresTarget {
            database: database.to_owned(),
            types: TypeNames::default(),
            ..self.clone()
        }
    }

    /// Returns a target that sets a parameter at connection start, so that `RESET` restores this
    /// value.
    #[must_use]
    pub fn with_setting(&self, name: &str, value: &str) -> PostgresTarget {
        let mut target = self.clone();
        append_setting(&mut target.options, name, value);
        target
    }

    /// Returns a target whose sessions use the given default isolation level.
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> PostgresTarget {
        self.with_setting("default_transaction_isolation", isolation.name())
    }

    /// Returns a target with the given `application_name`, which appears in `pg_stat_activity`.
    #[must_use]
    pub fn with_application_name(&self, name: &str) -> PostgresTarget {
        let mut target = self.clone();
        target.application_name = Some(name.to_owned());
        target
    }

    /// Returns the statement that lets a session read every row of tables with row-level security.
    /// If the session's user lacks the privilege for that, its later queries on such tables fail,
    /// instead of silently returning only some of the rows.
    pub(crate) fn bypass_row_security(&self) -> String {
        let role = match self.sandbox {
            Sandbox::On => format!("('role', '{}'),", sandbox::postgres::UNRESTRICTED),
            Sandbox::Off => String::new(),
        };
        // Replace `$user` in the search path with the name of the session's user. After the change
        // of role, it would otherwise mean the schema of the new role.
        format!(
            "SELECT pg_catalog.set_config(name, value, false) FROM (VALUES
                ('search_path', pg_catalog.replace(pg_catalog.current_setting('search_path'),
                    '\"$user\"', pg_catalog.quote_ident(session_user))),
                {role} ('row_security', 'off')) AS setting (name, value)"
        )
    }

    /// Returns `sql` as it must be sent to this server. On a sandboxed server, statements such as
    /// `CREATE EXTENSION` and `CREATE ROLE` are rewritten to work without superuser rights.
    pub(crate) fn adapt<'a>(&self, sql: &'a str) -> Cow<'a, str> {
        match self.sandbox {
            Sandbox::On => sandbox::postgres::delegate(sql),
            Sandbox::Off => Cow::Borrowed(sql),
        }
    }

    /// Opens a connection with the settings that the decoding of results relies on, and blocks
    /// until the server is ready.
    pub(crate) fn log_in(&self) -> Result<DbSession, DbError> {
        let name = self
            .application_name
            .as_deref()
            .map(|name| ("application_name", name));
        let parameters = SESSION_PARAMETERS.into_iter().chain(name);
        let parameters = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
        DbSession::open(
            self,
            frontend::PROTOCOL_3_0,
            &Vec::from_iter(parameters),
            "",
        )
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self) -> Result<PostgresConn, DbError> {
        let target = self.clone();
        Ok(PostgresConn {
            backend: AsyncBackend::open(move || target.log_in()).await?,
            target: self.clone(),
            received: Vec::new(),
            is_abandoned: false,
            caching: Caching::Listed(BTreeSet::new()),
            prepared: BTreeMap::new(),
            notifications: VecDeque::new(),
        })
    }
}

/// Returns the path of the socket that a server with `port` creates in `directory`.
pub(crate) fn socket_in(directory: &Path, port: u16) -> PathBuf {
    directory.join(format!(".s.PGSQL.{port}"))
}

/// Appends `-c name=value` to the command-line options of a backend.
pub(crate) fn append_setting(options: &mut String, name: &str, value: &str) {
    options.push_str(" -c ");
    // The server splits the options at white space.
    for c in format!("{name}={value}").chars() {
        if c == '\\' || c.is_whitespace() {
            options.push('\\');
        }
        options.push(c);
    }
}

/// The statements that stay prepared after their execution.
#[derive(Debug)]
enum Caching {
    /// Every statement that has arguments stays prepared.
    WithArguments,
    /// Only the statements with these SQL texts stay prepared.
    Listed(BTreeSet<String>),
}

impl Caching {
    fn applies(&self, sql: &str, args: &[Value]) -> bool {
        match self {
            Caching::WithArguments => !args.is_empty(),
            Caching::Listed(texts) => texts.contains(sql),
        }
    }
}

/// An asynchronous client connection to a PostgreSQL server.
#[derive(Debug)]
pub(crate) struct PostgresConn {
    backend: AsyncBackend,
    target: PostgresTarget,
    /// The messages since the last `ReadyForQuery`, such as the reason for terminating the session.
    received: Vec<Message>,
    /// Whether this client has closed the connection in the middle of a response. It does so if the
    /// server starts a `COPY` to or from the client, which is not supported.
    is_abandoned: bool,
    caching: Caching,
    /// The number N of each statement that is prepared under the name `rowlock_N`, by its SQL text
    /// and the OIDs of its argument types.
    prepared: BTreeMap<(String, Vec<u32>), usize>,
    /// The channel and payload of each notification that the client has not taken, oldest first.
    notifications: VecDeque<(Arc<str>, Arc<str>)>,
}

impl PostgresConn {
    /// Enables the prepared statement cache. Each statement is then parsed once, and planned once
    /// if the server chooses a generic plan. This is intended for services; a replay plans every
    /// statement for its arguments.
    pub(crate) fn with_statement_cache(mut self) -> PostgresConn {
        self.caching = Caching::WithArguments;
        self
    }

    /// Returns the process ID of the backend.
    pub(crate) fn pid(&self) -> i32 {
        self.backend.pid
    }

    /// Returns the server's name and version, such as `PostgreSQL 15.18`.
    pub(crate) fn version(&self) -> String {
        let number = self.backend.version.split(' ').next().unwrap_or("");
        format!("PostgreSQL {number}")
    }

    /// Sends one request and returns all response messages, up to `ReadyForQuery`. `sql` is the
    /// text to which the positions of errors refer.
    async fn exchange(&mut self, request: &[u8], sql: &str) -> Result<Vec<Message>, DbError> {
        let ends = [message::READY_FOR_QUERY];
        self.exchange_until(request, sql, &ends).await
    }

    /// Like [`exchange`](Self::exchange), up to the first message whose type byte is in `ends`.
    async fn exchange_until(
        &mut self,
        request: &[u8],
        sql: &str,
        ends: &[u8],
    ) -> Result<Vec<Message>, DbError> {
        self.check_open(sql)?;
        self.backend.send(request);
        while let Some(received) = self.backend.next(DbSession::receive).await {
            if message::COPY_RESPONSES.contains(&received.kind) {
                self.is_abandoned = true;
                self.backend.quit();
                return Err(DbError::postgres(
                    "08P01",
                    "COPY to or from the client is not supported; the session is closed",
                ));
            }
            let is_last = ends.contains(&received.kind);
            self.keep(received);
            if is_last {
                return Ok(std::mem::take(&mut self.received));
            }
        }
        Err(self.connection_lost_error(sql))
    }

    /// Reads what has arrived since the last response, and fails if the session has ended.
    fn check_open(&mut self, sql: &str) -> Result<(), DbError> {
        while !self.is_abandoned
            && let Some(received) = self.backend.receive()
        {
            self.keep(received);
        }
        if self.is_abandoned || self.backend.is_closed {
            Err(self.connection_lost_error(sql))
        } else {
            Ok(())
        }
    }

    fn keep(&mut self, received: Message) {
        if received.kind != message::NOTIFICATION {
            self.received.push(received);
        } else if let TextMessage::Notification(n) = received.to_text() {
            if self.notifications.len() == NOTIFICATIONS_MAX {
                self.notifications.pop_front();
            }
            self.notifications
                .push_back((n.channel.into(), n.payload.into()));
        }
    }

    /// Sends `sql` with the simple query protocol.
    async fn request(&mut self, sql: &str) -> Result<Vec<Message>, DbError> {
        let request = frontend::query(&self.target.adapt(sql));
        self.exchange(&request, sql).await
    }

    /// Sends a statement with the extended query protocol, and asks for binary results.
    async fn request_extended(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<Vec<Message>, DbError> {
        let key = (sql.to_owned(), args.iter().map(encode::oid).collect());
        let mut name = String::new();
        let mut request = Vec::new();
        let mut is_prepared = false;
        let is_cached = self.caching.applies(sql, args);
        if is_cached {
            let prepared = &mut self.prepared;
            is_prepared = prepared.contains_key(&key);
            if !is_prepared && prepared.len() == PREPARED_MAX {
                prepared.clear();
            }
            let number = prepared.get(&key).copied().unwrap_or(prepared.len());
            name = format!("rowlock_{number}");
            if !is_prepared {
                // The name may have been used before the cache was cleared.
                request = frontend::close_statement(&name);
            }
        }
        if !is_prepared {
            request.extend(frontend::parse(&name, &self.target.adapt(sql), args));
        }
        request.extend(frontend::execute("", &name, args, Format::Binary)?);
        request.extend(frontend::sync());
        let messages = self.exchange(&request, sql).await?;
        if is_cached && messages.iter().any(|m| m.kind == message::PARSE_COMPLETE) {
            self.prepared.insert(key, self.prepared.len());
        }
        Ok(messages)
    }

    /// Returns the error for a lost connection, using the server's last error if it sent one.
    fn connection_lost_error(&self, sql: &str) -> DbError {
        server_error(&self.received, sql).unwrap_or_else(|| {
            DbError::connection_lost("server closed the connection unexpectedly")
        })
    }

    /// Decodes a response. Unknown result types are looked up on a separate connection, so that
    /// nothing runs in the user's transaction. A type that is not committed yet is reported by its
    /// OID.
    async fn decode(&self, messages: &[Message], sql: &str, format: Format) -> BatchResult {
        let missing = messages
            .iter()
            .filter(|m| m.kind == message::ROW_DESCRIPTION)
            .flat_map(|m| message::row_description(&m.body))
            .any(|column| self.target.types.is_unknown(column.oid));
        if missing {
            // If the lookup fails, types are named by OID and values are returned as text.
            let _ = self.fetch_types().await;
        }
        message::batch(messages, sql, format, &self.target.types)
    }

    async fn fetch_types(&self) -> Result<(), DbError> {
        let sql = "SELECT oid, typname, typtype, \
                   CASE WHEN typelem <> 0 AND typlen = -1 THEN typelem ELSE 0 END \
                   FROM pg_catalog.pg_type";
        let mut connection = self.target.connect().await?;
        for received in connection.request(sql).await? {
            if let TextMessage::Row(row) = received.to_text()
                && let [Some(oid), Some(name), Some(kind), Some(item)] = &row[..]
                && let (Ok(oid), Ok(item)) = (oid.parse(), item.parse::<u32>())
            {
                let user_type = UserType {
                    name: name.as_str().into(),
                    is_enum: kind == "e",
                    element: (item != 0).then_some(item),
                };
                self.target.types.insert(oid, user_type);
            }
        }
        connection.backend.quit();
        Ok(())
    }
}

/// Returns the last error among the messages.
fn server_error(messages: &[Message], sql: &str) -> Option<DbError> {
    messages
        .iter()
        .rev()
        .find(|m| m.is_error())
        .map(|m| message::error(&m.body, sql))
}

/// Returns whether a statement failed because its prepared form is stale: its result columns have
/// changed (0A000), or it does not exist on the server (26000).
fn is_stale(messages: &[Message]) -> bool {
    messages.iter().filter(|m| m.is_error()).any(|error| {
        // Check the routine, because 0A000 covers many errors and the message is localized.
        message::routine(&error.body) == "RevalidateCachedQuery"
            || &*message::error(&error.body, "").code == "26000"
    })
}

impl DriverConnection for PostgresConn {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn take_notification(&mut self, waits: bool) -> Result<QueryResult, DbError> {
        // Outside a transaction, the server sends all pending notifications before it reports that
        // it is ready, so an empty query leaves none in transit.
        if let Some(error) = server_error(&self.request("").await?, "") {
            return Err(error);
        }
        while waits && self.notifications.is_empty() {
            match self.backend.next(DbSession::receive).await {
                Some(received) => self.keep(received),
                None => return Err(self.connection_lost_error("")),
            }
        }
        let oldest = self.notifications.pop_front();
        Ok(ClientAction::notification_result(oldest))
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        // Send multiple statements with the extended protocol so that the server rejects them. The
        // simple protocol would run them all.
        let is_single = sql_text::statements(sql, Dialect::Postgres).len() <= 1;
        let is_cached = self.caching.applies(sql, args);
        let (messages, format) = if args.is_empty() && is_single && !is_cached {
            (self.request(sql).await?, Format::Text)
        } else {
            let mut messages = self.request_extended(sql, args).await?;
            if is_cached && is_stale(&messages) {
                // The table has changed since the statement was prepared, or the prepared
                // statements were discarded.
                self.prepared.clear();
                let status = messages.last().map(|ready| message::status(&ready.body));
                if status == Some(TransactionStatus::Idle) {
                    // Retrying is safe, because nothing was executed and no transaction was
                    // aborted.
                    messages = self.request_extended(sql, args).await?;
                }
            }
            (messages, Format::Binary)
        };
        let mut batch = self.decode(&messages, sql, format).await;
        if let Some(error) = batch.error {
            return Err(error);
        }
        // An empty query produces no result.
        Ok(batch.replies.pop().unwrap_or_default())
    }

    async fn repeat(
        &mut self,
        sql: &str,
        args: &[Value],
        step: &Extended,
    ) -> Result<QueryResult, DbError> {
        // A plan that the schedule wants cached belongs to a named statement.
        if self.caching.applies(sql, args) {
            self.execute(sql, args).await
        } else {
            self.repeat_extended(sql, args, step).await
        }
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let messages = self.request(sql).await?;
        let batch = self.decode(&messages, sql, Format::Text).await;
        match batch.error {
            Some(error) if error.class == ErrorClass::ConnectionLost => Err(error),
            _ => Ok(batch),
        }
    }

    fn keep_prepared(&mut self, sql: &str) {
        if let Caching::Listed(texts) = &mut self.caching {
            texts.insert(sql.to_owned());
        }
    }

    async fn close(mut self) -> Result<(), DbError> {
        if !self.is_abandoned {
            self.check_open("")?;
            self.backend.quit();
        }
        Ok(())
    }
}
