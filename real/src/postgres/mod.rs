//! Live sessions on PostgreSQL. Requests are sent through sqlx, and results are decoded from the
//! recorded protocol messages.

pub(crate) mod frontend;
pub(crate) mod message;
mod prepared;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use rowlock_codec::postgres::{decode, encode, types};
use rowlock_model::client_action::ClientAction;
use rowlock_model::sql_text;
use rowlock_model::{BatchResult, DbError, Dialect, ErrorClass, Isolation, QueryResult, Value};
use sqlx::postgres::{PgArguments, PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{Arguments, AssertSqlSafe, ConnectOptions, Connection, Executor, Row};

use crate::directory::private_directory;
use crate::error::{self, UrlError};
use crate::sandbox::{self, Sandbox};
use crate::session::{DriverConnection, debug_target, with_connect_timeout};
use crate::tap::{Endpoint, Tap};
use decode::Format;
use encode::Argument;
use message::{Message, Splitter, TextMessage};
use prepared::StatementCache;
use types::{TypeNames, UserType};

/// The file name of the PostgreSQL socket for `PORT`.
const SOCKET_NAME: &str = ".s.PGSQL.1";
const PORT: u16 = 1;

/// The number of notifications that a connection keeps. Older ones are dropped, because most
/// clients never take any.
const NOTIFICATIONS_MAX: usize = 10_000;

/// The address and credentials of a PostgreSQL server.
#[derive(Clone)]
pub struct PostgresTarget {
    options: PgConnectOptions,
    endpoint: Endpoint,
    types: TypeNames,
    /// Whether the server is sandboxed.
    pub(crate) sandbox: Sandbox,
}

impl std::fmt::Debug for PostgresTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        debug_target(
            f,
            "PostgresTarget",
            &self.endpoint,
            self.options.get_database(),
        )
    }
}

impl PostgresTarget {
    /// Parses a URL of the form `postgres://user:password@host:port/database`.
    ///
    /// # Errors
    /// Fails if the URL is malformed or requires TLS, which is not supported. The error never
    /// includes the URL.
    pub fn from_url(url: &str) -> Result<PostgresTarget, UrlError> {
        let options = PgConnectOptions::from_str(url).map_err(|_| UrlError::Malformed)?;
        let needs_tls = matches!(
            options.get_ssl_mode(),
            PgSslMode::Require | PgSslMode::VerifyCa | PgSslMode::VerifyFull
        );
        if needs_tls {
            return Err(UrlError::Tls);
        }
        Ok(PostgresTarget::from_options(options))
    }

    /// Creates a target for a server that listens on a Unix socket in `directory`.
    pub fn on_socket(directory: &std::path::Path, user: &str, database: &str) -> PostgresTarget {
        let options = PgConnectOptions::new_without_pgpass()
            .socket(directory)
            .port(5432)
            .username(user)
            .database(database);
        PostgresTarget::from_options(options)
    }

    fn from_options(options: PgConnectOptions) -> PostgresTarget {
        let port = options.get_port();
        let in_directory = |directory: &std::path::Path| {
            Endpoint::Socket(directory.join(format!(".s.PGSQL.{port}")))
        };
        let endpoint = match options.get_socket() {
            Some(directory) => in_directory(directory),
            None if options.get_host().starts_with('/') => {
                in_directory(std::path::Path::new(options.get_host()))
            }
            None => Endpoint::Tcp(options.get_host().to_owned(), port),
        };
        PostgresTarget {
            options: options.disable_statement_logging(),
            endpoint,
            types: TypeNames::default(),
            sandbox: Sandbox::Off,
        }
    }

    /// Returns the name of the database to connect to.
    pub fn database(&self) -> &str {
        let default = self.options.get_username();
        self.options.get_database().unwrap_or(default)
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn user(&self) -> &str {
        self.options.get_username()
    }

    /// Returns the command-line options that the URL passes to each backend.
    pub(crate) fn startup_options(&self) -> &str {
        self.options.get_options().unwrap_or("")
    }

    pub(crate) fn password(&self) -> Option<Vec<u8>> {
        // sqlx reveals the password only in a URL, and panics if the user or host is unusual.
        let options = self.options.clone().username("user").host("localhost");
        crate::session::percent_decode(options.to_url_lossy().password()?)
    }

    /// Returns a target that logs in with `password`.
    pub(crate) fn with_password(mut self, password: &str) -> PostgresTarget {
        self.options = self.options.password(password);
        self
    }

    /// Returns a target for a different database on the same server.
    #[must_use]
    pub fn with_database(&self, database: &str) -> PostgresTarget {
        PostgresTarget {
            options: self.options.clone().database(database),
            types: TypeNames::default(),
            ..self.clone()
        }
    }

    /// Returns a target that sets a parameter at connection start, so that `RESET` restores this
    /// value.
    #[must_use]
    pub fn with_setting(&self, name: &str, value: &str) -> PostgresTarget {
        let mut target = self.clone();
        target.options = target.options.options([(name, value)]);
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
        target.options = target.options.application_name(name);
        target
    }

    /// Returns the text to send to this server for `sql`.
    pub(crate) fn adapt<'a>(&self, sql: &'a str) -> Cow<'a, str> {
        match self.sandbox {
            Sandbox::On => sandbox::postgres::delegate(sql),
            Sandbox::Off => Cow::Borrowed(sql),
        }
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self) -> Result<PostgresConn, DbError> {
        with_connect_timeout(PostgresConn::open(self)).await
    }
}

/// An sqlx connection, with a tap that records the messages that the server sends.
#[derive(Debug)]
pub(crate) struct PostgresConn {
    connection: PgConnection,
    tap: Arc<Tap<Message>>,
    target: PostgresTarget,
    pid: i32,
    version: String,
    broken: bool,
    /// The prepared statement cache. If `None`, each statement is prepared for one execution and
    /// then closed.
    prepared: Option<StatementCache>,
    /// The channel and payload of each notification that the client has not taken, oldest first.
    notifications: VecDeque<(Arc<str>, Arc<str>)>,
}

impl PostgresConn {
    async fn open(target: &PostgresTarget) -> Result<PostgresConn, DbError> {
        let name = target.options.get_application_name().unwrap_or("");
        [
            target.user(),
            target.database(),
            target.startup_options(),
            name,
        ]
        .into_iter()
        .try_for_each(error::check_login_field)?;
        let directory = private_directory("tap").map_err(error::from_io)?;
        let socket = directory.path().join(SOCKET_NAME);
        let tap = Tap::open::<Splitter>(&target.endpoint, &socket, |_| {})
            .await
            .map_err(error::from_io)?;
        let options = target
            .options
            .clone()
            .socket(directory.path())
            .port(PORT)
            .ssl_mode(PgSslMode::Disable);
        let connection = match PgConnection::connect_with(&options).await {
            Ok(connection) => connection,
            Err(failure) => {
                return Err(
                    server_error(&tap.messages(), "").unwrap_or_else(|| error::from_sqlx(&failure))
                );
            }
        };
        let messages = tap.messages();
        let messages_of_kind = |kind| messages.iter().filter(move |m: &&Message| m.kind == kind);
        let pid = messages_of_kind(message::BACKEND_KEY_DATA)
            .map(|m| message::backend_pid(&m.body))
            .next()
            .unwrap_or(0);
        let version = messages_of_kind(message::PARAMETER_STATUS)
            .map(|m| message::parameter(&m.body))
            .find(|(name, _)| name == "server_version")
            .map_or_else(String::new, |(_, version)| version);
        Ok(PostgresConn {
            connection,
            tap,
            target: target.clone(),
            pid,
            version,
            broken: false,
            prepared: None,
            notifications: VecDeque::new(),
        })
    }

    /// Enables the prepared statement cache. Each statement is then parsed once, and planned once
    /// if the server chooses a generic plan. This is intended for services; a replay plans every
    /// statement for its arguments.
    pub(crate) fn with_statement_cache(mut self) -> PostgresConn {
        self.prepared = Some(StatementCache::default());
        self
    }

    /// Returns the process ID of the backend.
    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns the server's name and version, such as `PostgreSQL 15.18`.
    pub(crate) fn version(&self) -> String {
        let number = self.version.split(' ').next().unwrap_or("");
        format!("PostgreSQL {number}")
    }

    /// Converts the connection into one whose responses are read as raw protocol messages.
    pub(crate) fn into_raw(mut self) -> RawConn {
        let (queries, mut queue) = tokio::sync::mpsc::unbounded_channel::<String>();
        // Discard the messages from connection startup and setup.
        self.tap.take();
        let (tap, pid) = (Arc::clone(&self.tap), self.pid);
        tokio::spawn(async move {
            while let Some(sql) = queue.recv().await {
                let sql = self.target.adapt(&sql).into_owned();
                // Errors are read from the tap.
                let _ = self
                    .connection
                    .execute(sqlx::raw_sql(AssertSqlSafe(sql)))
                    .await;
            }
            let _ = self.connection.close().await;
        });
        RawConn { queries, tap, pid }
    }

    /// Sends one request and returns all response messages, up to `ReadyForQuery`.
    ///
    /// # Errors
    /// Fails if the connection is lost or sqlx cannot send the request.
    async fn request(
        &mut self,
        sql: &str,
        args: Option<PgArguments>,
    ) -> Result<Vec<Message>, DbError> {
        self.keep_notifications();
        self.tap.discard_through(Message::is_ready);
        if self.broken || self.tap.is_closed() {
            return Err(self.connection_lost_error(sql));
        }
        let text = AssertSqlSafe(self.target.adapt(sql).into_owned());
        let is_extended = args.is_some();
        let result = match args {
            None => self.connection.execute(sqlx::raw_sql(text)).await,
            Some(args) => {
                // sqlx overwrites the unnamed statement when it looks up an unknown type. Use a
                // named statement instead, and close it below unless it is cached.
                let query = sqlx::query_with(text, args).persistent(true);
                self.connection.execute(query).await
            }
        };
        if let Err(failure) = &result {
            if self.tap.has(Message::is_error) {
                // sqlx returns at the error, before the `ReadyForQuery` that carries the
                // transaction status.
                self.tap.wait_for_response(message::is_complete).await;
            } else if let sqlx::Error::Encode(cause) = failure {
                return Err(DbError::new(
                    ErrorClass::Invalid,
                    "22023",
                    cause.to_string(),
                ));
            } else {
                // Protocol synchronization is lost, for example after COPY, so the connection
                // cannot be reused.
                self.broken = true;
                if !self.tap.is_closed() && matches!(failure, sqlx::Error::Protocol(_)) {
                    return Err(DbError::postgres(
                        "08P01",
                        "COPY to or from the client is not supported; the session is closed",
                    ));
                }
                return Err(self.connection_lost_error(sql));
            }
        }
        let mut messages = self.tap.messages();
        messages.retain(|m| m.kind != message::NOTIFICATION);
        if self.target.sandbox == Sandbox::On {
            messages.iter().for_each(sandbox::postgres::observe);
        }
        if !message::is_complete(&messages) {
            self.broken = true;
            return Err(self.connection_lost_error(sql));
        }
        if is_extended && self.prepared.is_none() {
            self.clear_statement_cache().await;
        }
        self.resolve_unknown_types(&messages).await;
        Ok(messages)
    }

    /// Moves the notifications that have arrived from the tap to the queue of the connection.
    fn keep_notifications(&mut self) {
        for arrived in self.tap.take_matching(|m| m.kind == message::NOTIFICATION) {
            if let TextMessage::Notification(n) = arrived.to_text() {
                if self.notifications.len() == NOTIFICATIONS_MAX {
                    self.notifications.pop_front();
                }
                self.notifications
                    .push_back((n.channel.into(), n.payload.into()));
            }
        }
    }

    async fn clear_statement_cache(&mut self) {
        if let Some(prepared) = &mut self.prepared {
            *prepared = StatementCache::default();
        }
        // A failure here means a broken connection, which the next request reports.
        let _ = self.connection.clear_cached_statements().await;
    }

    /// Sends a statement with the extended query protocol and returns its response, including the
    /// row description.
    async fn request_extended(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> Result<Vec<Message>, DbError> {
        let types: Vec<u32> = args.iter().map(encode::oid).collect();
        if self
            .prepared
            .as_ref()
            .is_some_and(|p| !p.is_compatible(sql, &types))
        {
            self.clear_statement_cache().await;
        }
        let mut arguments = PgArguments::default();
        for value in args {
            let added = arguments.add(Argument(value));
            added.map_err(|cause| DbError::new(ErrorClass::Invalid, "22023", cause.to_string()))?;
        }
        let messages = self.request(sql, Some(arguments)).await?;
        Ok(match &mut self.prepared {
            Some(prepared) => prepared.with_description(sql, types, messages),
            None => extended_query_response(messages),
        })
    }

    /// Returns the error for a lost connection, using the server's last error if it sent one.
    fn connection_lost_error(&self, sql: &str) -> DbError {
        server_error(&self.tap.messages(), sql).unwrap_or_else(|| {
            DbError::connection_lost("server closed the connection unexpectedly")
        })
    }

    /// Looks up unknown result types on a separate connection, so that nothing runs in the user's
    /// transaction. A type that is not committed yet is reported by its OID.
    async fn resolve_unknown_types(&self, messages: &[Message]) {
        let missing = messages
            .iter()
            .filter(|m| m.kind == message::ROW_DESCRIPTION)
            .flat_map(|m| message::row_description(&m.body))
            .any(|column| self.target.types.is_unknown(column.oid));
        if missing {
            // If the lookup fails, types are named by OID and values are returned as text.
            let _ = self.fetch_types().await;
        }
    }

    async fn fetch_types(&self) -> Result<(), sqlx::Error> {
        let options = self.target.options.clone().ssl_mode(PgSslMode::Disable);
        let mut connection = PgConnection::connect_with(&options).await?;
        let rows = connection
            .fetch_all(sqlx::raw_sql(
                "SELECT oid, typname, typtype, \
                 CASE WHEN typelem <> 0 AND typlen = -1 THEN typelem ELSE 0 END AS item \
                 FROM pg_catalog.pg_type",
            ))
            .await?;
        for row in rows {
            let column = |name: &str| row.try_get_unchecked::<String, _>(name);
            let (Ok(oid), Ok(item)) = (column("oid")?.parse(), column("item")?.parse()) else {
                continue;
            };
            let user_type = UserType {
                name: column("typname")?.into(),
                is_enum: column("typtype")? == "e",
                element: (item != 0).then_some(item),
            };
            self.target.types.insert(oid, user_type);
        }
        connection.close().await
    }
}

/// A connection that sends simple queries and exposes the raw response messages.
#[derive(Debug)]
pub(crate) struct RawConn {
    queries: tokio::sync::mpsc::UnboundedSender<String>,
    tap: Arc<Tap<Message>>,
    pid: i32,
}

impl RawConn {
    /// Sends `sql` as one simple query.
    pub(crate) fn send(&self, sql: &str) {
        // A lost connection is detected through the tap.
        let _ = self.queries.send(sql.to_owned());
    }

    /// Returns the messages received since the last call.
    pub(crate) fn take(&self) -> Vec<Message> {
        self.tap.take()
    }

    /// Waits up to `time` for new messages or for the connection to close.
    pub(crate) async fn changed(&self, time: Duration) {
        self.tap.changed(time).await;
    }

    /// Returns whether the server has closed the connection.
    pub(crate) fn ended(&self) -> bool {
        self.tap.is_closed()
    }

    /// Returns the process ID of the backend.
    pub(crate) fn pid(&self) -> i32 {
        self.pid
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

/// Extracts the response to an extended query. sqlx first describes the statement, may then look up
/// types, and finally executes it, so the description is in the first group of messages and the
/// result is in the last.
fn extended_query_response(messages: Vec<Message>) -> Vec<Message> {
    let mut groups: Vec<Vec<Message>> = vec![Vec::new()];
    for message in messages {
        let ends = message.is_ready();
        if let Some(group) = groups.last_mut() {
            group.push(message);
        }
        if ends {
            groups.push(Vec::new());
        }
    }
    groups.retain(|group| !group.is_empty());
    let last = groups.pop().unwrap_or_default();
    let mut result: Vec<Message> = groups
        .into_iter()
        .next()
        .unwrap_or_default()
        .into_iter()
        .filter(|m| !m.is_ready())
        .collect();
    result.extend(last);
    result
}

impl DriverConnection for PostgresConn {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    async fn take_notification(&mut self, waits: bool) -> Result<QueryResult, DbError> {
        loop {
            // Outside a transaction, the server sends all pending notifications before it reports
            // that it is ready, so an empty query leaves none in transit.
            let messages = self.request("", None).await?;
            if let Some(error) = server_error(&messages, "") {
                return Err(error);
            }
            self.keep_notifications();
            if !waits || !self.notifications.is_empty() {
                let oldest = self.notifications.pop_front();
                return Ok(ClientAction::notification_result(oldest));
            }
            let is_notification = |m: &Message| m.kind == message::NOTIFICATION;
            (self.tap)
                .wait_for_response(|messages| messages.iter().any(is_notification))
                .await;
        }
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        // Send multiple statements with the extended protocol so that the server rejects them. The
        // simple protocol would run them all.
        let is_single = sql_text::statements(sql, Dialect::Postgres).len() <= 1;
        let (messages, format) = if args.is_empty() && is_single {
            (self.request(sql, None).await?, Format::Text)
        } else {
            let mut messages = self.request_extended(sql, args).await?;
            if self.prepared.is_some() && prepared::is_stale(&messages) {
                // The table has changed since the statement was prepared, or the prepared
                // statements were discarded.
                self.clear_statement_cache().await;
                if prepared::is_idle(&messages) {
                    // Retrying is safe, because nothing was executed and no transaction was
                    // aborted.
                    messages = self.request_extended(sql, args).await?;
                }
            }
            (messages, Format::Binary)
        };
        let mut batch = message::batch(&messages, sql, format, &self.target.types);
        if let Some(error) = batch.error {
            return Err(error);
        }
        // An empty query produces no result.
        Ok(batch.replies.pop().unwrap_or_default())
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let messages = self.request(sql, None).await?;
        let batch = message::batch(&messages, sql, Format::Text, &self.target.types);
        match batch.error {
            Some(error) if error.class == ErrorClass::ConnectionLost => Err(error),
            _ => Ok(batch),
        }
    }

    async fn close(self) -> Result<(), DbError> {
        if self.tap.is_closed() {
            self.tap.discard_through(Message::is_ready);
            return Err(self.connection_lost_error(""));
        }
        self.connection
            .close()
            .await
            .map_err(|failure| error::from_sqlx(&failure))
    }
}
