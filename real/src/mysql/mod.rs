//! Live sessions on MySQL and MariaDB.
//!
//! Affected row counts report changed rows, which is the server's default. With
//! `CLIENT_FOUND_ROWS`, which sqlx, JDBC and some other drivers always set, the server reports
//! matched rows instead; see [`MySqlTarget::with_found_rows`].

pub(crate) mod decode;
pub(crate) mod packet;
pub(crate) mod reply;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rowlock_codec::command::command_tag;
use rowlock_model::extended::Extended;
use rowlock_model::sql_text;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Isolation, QueryResult, TransactionStatus, Value,
};
use rowlock_mysql_packets::Login;

use crate::client::mysql::{self, COM_QUERY, COM_STMT_CLOSE, COM_STMT_PREPARE, command};
use crate::client::{AsyncBackend, DbSession, Endpoint, PREPARED_MAX};
use crate::connection_url::mysql::MySqlUrl;
use crate::error::UrlError;
use crate::sandbox::{self, Sandbox};
use crate::session::{DriverConnection, debug_target};
use decode::Format;
use reply::{Form, Reply};

/// The address and credentials of a MySQL or MariaDB server.
#[derive(Clone)]
pub struct MySqlTarget {
    endpoint: Endpoint,
    user: String,
    password: Option<Vec<u8>>,
    database: Option<String>,
    /// The statement that sets the time zone and the character set of a session.
    settings: String,
    isolation: Option<Isolation>,
    found_rows: bool,
    /// Whether the server is sandboxed.
    pub(crate) sandbox: Sandbox,
}

impl std::fmt::Debug for MySqlTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        debug_target(f, "MySqlTarget", &self.endpoint, self.database())
    }
}

impl MySqlTarget {
    /// Parses a URL of the form `mysql://user:password@host:port/database`. The scheme may also be
    /// `mariadb`.
    ///
    /// # Errors
    /// Fails if the URL is malformed, has an unknown parameter, or requires TLS, which is not
    /// supported. The error never includes the URL.
    pub fn from_url(url: &str) -> Result<MySqlTarget, UrlError> {
        MySqlUrl::parse(url).map(MySqlTarget::new)
    }

    /// Creates a target for a server that listens on a Unix socket.
    pub fn on_socket(socket: impl AsRef<Path>, user: &str) -> MySqlTarget {
        let endpoint = Endpoint::Socket(socket.as_ref().to_owned());
        MySqlTarget::new(MySqlUrl::new(endpoint, user))
    }

    fn new(url: MySqlUrl) -> MySqlTarget {
        let mut settings = format!("SET time_zone = '{}', NAMES {}", url.time_zone, url.charset);
        if let Some(collation) = url.collation {
            settings += &format!(" COLLATE {collation}");
        }
        MySqlTarget {
            endpoint: url.endpoint,
            user: url.user,
            password: url.password.map(String::into_bytes),
            database: url.database,
            settings,
            isolation: None,
            found_rows: false,
            sandbox: Sandbox::Off,
        }
    }

    /// Returns the name of the database to connect to.
    pub fn database(&self) -> Option<&str> {
        self.database.as_deref()
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    pub(crate) fn password(&self) -> Option<&[u8]> {
        self.password.as_deref()
    }

    /// Returns a target for a different database on the same server.
    #[must_use]
    pub fn with_database(&self, database: &str) -> MySqlTarget {
        let mut target = self.clone();
        target.database = Some(database.to_owned());
        target
    }

    /// Returns a target whose sessions use the given default isolation level.
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> MySqlTarget {
        let mut target = self.clone();
        target.isolation = Some(isolation);
        target
    }

    /// Returns a target on which `UPDATE` reports matched rather than changed rows if `found_rows`
    /// is set (the protocol's `CLIENT_FOUND_ROWS` flag).
    #[must_use]
    pub fn with_found_rows(&self, found_rows: bool) -> MySqlTarget {
        let mut target = self.clone();
        target.found_rows = found_rows;
        target
    }

    /// Opens a connection.
    pub(crate) async fn connect(&self) -> Result<MySqlConn, DbError> {
        let target = self.clone();
        let backend = AsyncBackend::open(move || {
            // Log in with MariaDB's default collation, because both servers support it. `SET NAMES`
            // then replaces it.
            let login = Login::internal(Dialect::MariaDb, target.found_rows);
            let mut backend = DbSession::open_mysql(&target, &login)?;
            backend.query(&target.settings, &[])?;
            if let Some(level) = target.isolation.map(Isolation::name) {
                backend.query(
                    &format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}"),
                    &[],
                )?;
            }
            Ok(backend)
        });
        let backend = backend.await?;
        Ok(MySqlConn {
            dialect: if backend.version.contains("MariaDB") {
                Dialect::MariaDb
            } else {
                Dialect::MySql
            },
            backend,
            status: TransactionStatus::Idle,
            termination: None,
            prepared: BTreeMap::new(),
            sandbox: self.sandbox,
        })
    }
}

/// An asynchronous client connection to a MySQL or MariaDB server.
#[derive(Debug)]
pub(crate) struct MySqlConn {
    backend: AsyncBackend,
    dialect: Dialect,
    status: TransactionStatus,
    /// The error with which the server ended the idle session.
    termination: Option<DbError>,
    /// The ID and the number of parameters of each prepared statement, by its text.
    prepared: BTreeMap<String, (u32, usize)>,
    sandbox: Sandbox,
}

impl MySqlConn {
    /// Returns the connection ID, as used by `KILL`.
    pub(crate) fn connection_id(&self) -> u32 {
        self.backend.pid as u32
    }

    /// Returns the version as `VERSION()` gives it.
    pub(crate) fn full_version(&self) -> &str {
        &self.backend.version
    }

    /// Returns the server's name and version, such as `MariaDB 10.11.14`.
    pub(crate) fn version(&self) -> String {
        let number = self.backend.version.split('-').next().unwrap_or("");
        match self.dialect {
            Dialect::MariaDb => format!("MariaDB {number}"),
            _ => format!("MySQL {number}"),
        }
    }

    /// Sends one command and returns its reply.
    async fn exchange(&mut self, request: &[u8], form: Form) -> Result<Reply, DbError> {
        self.check_open()?;
        self.backend.send(request);
        let mut reply = Reply::new(form);
        while let Some(packet) = self.backend.next(DbSession::receive_packet).await {
            if reply.push(packet) {
                return Ok(reply);
            }
        }
        Err(self.connection_lost_error())
    }

    /// Fails if the server has ended the session. The server sends a packet between commands only
    /// to announce that, so any such packet is taken as the error that explains it.
    fn check_open(&mut self) -> Result<(), DbError> {
        if let Some(packet) = self.backend.receive_packet() {
            self.termination = Some(packet::error(&packet.body));
        }
        if self.termination.is_some() || self.backend.is_closed {
            Err(self.connection_lost_error())
        } else {
            Ok(())
        }
    }

    /// Returns `sql` as it must be sent to this server. A sandboxed session may not run
    /// `SET GLOBAL`, so harmless uses of it are rewritten as calls of a privileged procedure.
    fn adapt(&self, sql: &str) -> String {
        match self.sandbox {
            Sandbox::On => sandbox::mysql::delegate(sql, self.dialect).into_owned(),
            Sandbox::Off => sql.to_owned(),
        }
    }

    /// Sends `sql` with the text protocol.
    async fn request(&mut self, sql: &str) -> Result<Reply, DbError> {
        let request = command(COM_QUERY, &self.adapt(sql));
        self.exchange(&request, Form::Results(Format::Text)).await
    }

    /// Executes `sql` as a prepared statement. If it cannot be prepared, returns that reply.
    async fn request_prepared(&mut self, sql: &str, args: &[Value]) -> Result<Reply, DbError> {
        if !self.prepared.contains_key(sql) {
            if self.prepared.len() == PREPARED_MAX {
                for (id, _) in std::mem::take(&mut self.prepared).into_values() {
                    self.backend
                        .send(&command(COM_STMT_CLOSE, &id.to_le_bytes()));
                }
            }
            let request = command(COM_STMT_PREPARE, &self.adapt(sql));
            let reply = self.exchange(&request, Form::Prepared).await?;
            let Some(statement) = reply.prepared() else {
                return Ok(reply);
            };
            self.prepared.insert(sql.to_owned(), statement);
        }
        let (id, parameters) = self.prepared[sql];
        let request = mysql::execute(id, args)?;
        if parameters != args.len() {
            let message = "Incorrect arguments to EXECUTE";
            return Err(DbError::new(ErrorClass::Invalid, "1210", message));
        }
        self.exchange(&request, Form::Results(Format::Binary)).await
    }

    /// Returns the error for a lost connection, using the server's last error if it sent one.
    fn connection_lost_error(&self) -> DbError {
        let mut error = self
            .termination
            .clone()
            .unwrap_or_else(|| DbError::connection_lost("Lost connection to server during query"));
        error.class = ErrorClass::ConnectionLost;
        error
    }

    fn decode_batch(&mut self, reply: &Reply, format: Format, tags: &[Arc<str>]) -> BatchResult {
        let batch = packet::batch(&reply.packets, format, tags, self.status);
        self.status = batch.status;
        batch
    }
}

impl DriverConnection for MySqlConn {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        // As on PostgreSQL, multiple statements are sent as a prepared statement so that the server
        // rejects them.
        let is_single = sql_text::statements(sql, self.dialect).len() <= 1;
        let (reply, format) = if args.is_empty() && is_single {
            (self.request(sql).await?, Format::Text)
        } else {
            (self.request_prepared(sql, args).await?, Format::Binary)
        };
        let mut batch = self.decode_batch(&reply, format, &[command_tag(sql, self.dialect)]);
        if let Some(error) = batch.error {
            return Err(error);
        }
        let last = batch.replies.pop().unwrap_or_default();
        Ok(last.merge_preceding(batch.replies))
    }

    async fn repeat(
        &mut self,
        sql: &str,
        args: &[Value],
        step: &Extended,
    ) -> Result<QueryResult, DbError> {
        let Some(parsed) = &step.parsed_sql else {
            return self.execute(sql, args).await;
        };
        let request = command(COM_STMT_PREPARE, &self.adapt(parsed));
        let reply = self.exchange(&request, Form::Prepared).await?;
        if let Some((id, _)) = reply.prepared() {
            self.backend
                .send(&command(COM_STMT_CLOSE, &id.to_le_bytes()));
            return Ok(QueryResult::default());
        }
        let batch = self.decode_batch(&reply, Format::Binary, &[]);
        batch.error.map_or(Ok(QueryResult::default()), Err)
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let tags: Vec<Arc<str>> = sql_text::statements(sql, self.dialect)
            .into_iter()
            .map(|range| command_tag(&sql[range], self.dialect))
            .collect();
        if tags.is_empty() {
            return Ok(BatchResult::default());
        }
        let reply = self.request(sql).await?;
        let batch = self.decode_batch(&reply, Format::Text, &tags);
        match batch.error {
            Some(error) if error.class == ErrorClass::ConnectionLost => Err(error),
            _ => Ok(batch),
        }
    }

    async fn close(mut self) -> Result<(), DbError> {
        self.check_open()?;
        self.backend.quit();
        Ok(())
    }
}
