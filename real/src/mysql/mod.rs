//! Live sessions on MySQL and MariaDB.
//!
//! Affected row counts report changed rows, which is the server's default. With
//! `CLIENT_FOUND_ROWS`, which sqlx, JDBC and some other drivers always set, the server reports
//! matched rows instead; see [`MySqlTarget::with_found_rows`].

pub(crate) mod decode;
pub(crate) mod packet;
pub(crate) mod reply;

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use rowlock_codec::command::command_tag;
use rowlock_model::sql_text;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Isolation, QueryResult, TransactionStatus, Value,
};
use sqlx::mysql::{MySqlArguments, MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, Executor};

use crate::directory::private_directory;
use crate::error::{self, UrlError};
use crate::sandbox::{self, Sandbox};
use crate::session::{DriverConnection, debug_target, percent_decode, with_connect_timeout};
use crate::tap::{Endpoint, Tap};
use decode::Format;
use packet::{Handshake, Packet, Splitter};

/// The address and credentials of a MySQL or MariaDB server.
#[derive(Clone)]
pub struct MySqlTarget {
    options: MySqlConnectOptions,
    endpoint: Endpoint,
    isolation: Option<Isolation>,
    found_rows: bool,
    /// Whether the server is sandboxed.
    pub(crate) sandbox: Sandbox,
}

impl std::fmt::Debug for MySqlTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        debug_target(
            f,
            "MySqlTarget",
            &self.endpoint,
            self.options.get_database(),
        )
    }
}

impl MySqlTarget {
    /// Parses a URL of the form `mysql://user:password@host:port/database`.
    ///
    /// # Errors
    /// Fails if the URL is malformed or requires TLS, which is not supported. The error never
    /// includes the URL.
    pub fn from_url(url: &str) -> Result<MySqlTarget, UrlError> {
        let options = MySqlConnectOptions::from_str(url).map_err(|_| UrlError::Malformed)?;
        let needs_tls = matches!(
            options.get_ssl_mode(),
            MySqlSslMode::Required | MySqlSslMode::VerifyCa | MySqlSslMode::VerifyIdentity
        );
        if needs_tls {
            return Err(UrlError::Tls);
        }
        Ok(MySqlTarget::from_options(options))
    }

    /// Creates a target for a server that listens on a Unix socket.
    pub fn on_socket(socket: impl AsRef<Path>, user: &str) -> MySqlTarget {
        let options = MySqlConnectOptions::new().socket(socket).username(user);
        MySqlTarget::from_options(options)
    }

    fn from_options(options: MySqlConnectOptions) -> MySqlTarget {
        let endpoint = match options.get_socket() {
            Some(socket) => Endpoint::Socket(PathBuf::from(socket)),
            None => Endpoint::Tcp(options.get_host().to_owned(), options.get_port()),
        };
        MySqlTarget {
            options: options
                .disable_statement_logging()
                // Keep the server's own `sql_mode`, which sqlx would otherwise extend.
                .pipes_as_concat(false)
                .no_engine_substitution(false),
            endpoint,
            isolation: None,
            found_rows: false,
            sandbox: Sandbox::Off,
        }
    }

    /// Returns the name of the database to connect to.
    pub fn database(&self) -> Option<&str> {
        self.options.get_database()
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn user(&self) -> &str {
        self.options.get_username()
    }

    pub(crate) fn password(&self) -> Option<Vec<u8>> {
        // sqlx reveals the password only in a URL, and panics if the user or host is unusual.
        let options = self.options.clone().username("user").host("localhost");
        percent_decode(options.to_url_lossy().password()?)
    }

    /// Returns a target for a different database on the same server.
    #[must_use]
    pub fn with_database(&self, database: &str) -> MySqlTarget {
        let mut target = self.clone();
        target.options = target.options.database(database);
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
        with_connect_timeout(MySqlConn::open(self)).await
    }
}

/// An sqlx connection, with a tap that records the packets that the server sends.
#[derive(Debug)]
pub(crate) struct MySqlConn {
    connection: MySqlConnection,
    tap: Arc<Tap<Packet>>,
    handshake: Handshake,
    dialect: Dialect,
    status: TransactionStatus,
    broken: bool,
    sandbox: Sandbox,
}

impl MySqlConn {
    async fn open(target: &MySqlTarget) -> Result<MySqlConn, DbError> {
        error::check_login_field(target.user())?;
        error::check_login_field(target.database().unwrap_or_default())?;
        let directory = private_directory("tap").map_err(error::from_io)?;
        let socket = directory.path().join("s");
        let patch_handshake = match target.found_rows {
            true => |_: &mut [u8]| {},
            false => packet::clear_found_rows_flag,
        };
        let tap = Tap::open::<Splitter>(&target.endpoint, &socket, patch_handshake)
            .await
            .map_err(error::from_io)?;
        let options = target
            .options
            .clone()
            .socket(&socket)
            .ssl_mode(MySqlSslMode::Disabled);
        let connected = MySqlConnection::connect_with(&options).await;
        let packets = tap.take();
        let connection = match connected {
            Ok(connection) => connection,
            Err(failure) => {
                return Err(last_error(&packets).unwrap_or_else(|| error::from_sqlx(&failure)));
            }
        };
        let handshake = packets.first().map(|p| packet::parse_handshake(&p.body));
        let handshake = handshake.unwrap_or_default();
        let dialect = match handshake.version.contains("MariaDB") {
            true => Dialect::MariaDb,
            false => Dialect::MySql,
        };
        let mut link = MySqlConn {
            connection,
            tap,
            handshake,
            dialect,
            status: TransactionStatus::Idle,
            broken: false,
            sandbox: target.sandbox,
        };
        if let Some(isolation) = target.isolation {
            let level = isolation.name();
            let sql = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
            link.execute(&sql, &[]).await?;
        }
        Ok(link)
    }

    /// Returns the connection ID, as used by `KILL`.
    pub(crate) fn connection_id(&self) -> u32 {
        self.handshake.connection_id
    }

    /// Returns the version as `VERSION()` gives it.
    pub(crate) fn full_version(&self) -> &str {
        &self.handshake.version
    }

    /// Returns the server's name and version, such as `MariaDB 10.11.14`.
    pub(crate) fn version(&self) -> String {
        let number = self.handshake.version.split('-').next().unwrap_or("");
        match self.dialect {
            Dialect::MariaDb => format!("MariaDB {number}"),
            _ => format!("MySQL {number}"),
        }
    }

    /// Sends one request and returns the packets of its response.
    async fn request(
        &mut self,
        sql: &str,
        args: Option<MySqlArguments>,
    ) -> Result<Vec<Packet>, DbError> {
        if self.broken || self.tap.is_closed() {
            return Err(self.connection_lost_error());
        }
        // Discard packets left over from sqlx's own requests. A fatal error among them would
        // already have closed the connection.
        self.tap.take();
        let text = AssertSqlSafe(match self.sandbox {
            Sandbox::On => sandbox::mysql::delegate(sql, self.dialect).into_owned(),
            Sandbox::Off => sql.to_owned(),
        });
        let result = match args {
            None => self.connection.execute(sqlx::raw_sql(text)).await,
            Some(args) => {
                let query = sqlx::query_with(text, args).persistent(true);
                self.connection.execute(query).await
            }
        };
        match result {
            Ok(_) => Ok(self.tap.take()),
            Err(sqlx::Error::Database(_)) => Ok(self.tap.take()),
            // The number of arguments is wrong, so nothing was executed.
            Err(sqlx::Error::Protocol(message)) if message.contains("parameters") => {
                Err(DbError::new(
                    ErrorClass::Invalid,
                    "1210",
                    "Incorrect arguments to EXECUTE",
                ))
            }
            Err(_) => {
                self.broken = true;
                Err(self.connection_lost_error())
            }
        }
    }

    /// Returns the error for a lost connection, using the server's last error if it sent one.
    fn connection_lost_error(&self) -> DbError {
        let mut error = last_error(&self.tap.messages())
            .unwrap_or_else(|| DbError::connection_lost("Lost connection to server during query"));
        error.class = ErrorClass::ConnectionLost;
        error
    }

    fn decode_batch(
        &mut self,
        packets: &[Packet],
        format: Format,
        tags: &[Arc<str>],
    ) -> BatchResult {
        let batch = packet::batch(
            packet::last_response(packets),
            self.handshake.deprecate_eof,
            format,
            tags,
            self.status,
        );
        self.status = batch.status;
        if let (Sandbox::On, Some(error)) = (self.sandbox, &batch.error) {
            sandbox::mysql::observe(error);
        }
        batch
    }
}

/// Returns the last error that the server sent.
fn last_error(packets: &[Packet]) -> Option<DbError> {
    packets
        .iter()
        .rev()
        .find(|p| p.body.first() == Some(&0xff))
        .map(|p| packet::error(&p.body))
}

fn bind(arguments: &mut MySqlArguments, value: &Value) -> Result<(), DbError> {
    let unsupported = "MySQL does not support interval or array arguments";
    rowlock_codec::arguments::add(arguments, value, "1210", unsupported)
}

impl DriverConnection for MySqlConn {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        // As on PostgreSQL, multiple statements are sent as a prepared statement so that the server
        // rejects them.
        let is_single = sql_text::statements(sql, self.dialect).len() <= 1;
        let (packets, format) = if args.is_empty() && is_single {
            (self.request(sql, None).await?, Format::Text)
        } else {
            let mut arguments = MySqlArguments::default();
            for value in args {
                bind(&mut arguments, value)?;
            }
            (self.request(sql, Some(arguments)).await?, Format::Binary)
        };
        let mut batch = self.decode_batch(&packets, format, &[command_tag(sql, self.dialect)]);
        if let Some(error) = batch.error {
            return Err(error);
        }
        let last = batch.replies.pop().unwrap_or_default();
        Ok(last.merge_preceding(batch.replies))
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let tags: Vec<Arc<str>> = sql_text::statements(sql, self.dialect)
            .into_iter()
            .map(|range| command_tag(&sql[range], self.dialect))
            .collect();
        if tags.is_empty() {
            return Ok(BatchResult::default());
        }
        let packets = self.request(sql, None).await?;
        let batch = self.decode_batch(&packets, Format::Text, &tags);
        match batch.error {
            Some(error) if error.class == ErrorClass::ConnectionLost => Err(error),
            _ => Ok(batch),
        }
    }

    async fn close(self) -> Result<(), DbError> {
        if self.tap.is_closed() {
            return Err(self.connection_lost_error());
        }
        self.connection
            .close()
            .await
            .map_err(|failure| error::from_sqlx(&failure))
    }
}
