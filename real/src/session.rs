//! A live session: a task that owns the connection, and a channel to it.
//!
//! The task is why a dropped future cancels nothing: the statement was handed over, the task goes
//! on with it, and the next request waits in the channel.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{BatchResult, DbError, Dialect, QueryResult, Session, Value};
use tokio::sync::{mpsc, oneshot};

use crate::mysql::MySqlConn;
use crate::postgres::PostgresConn;
use crate::sqlite::SqliteConn;
use crate::tap::Endpoint;

/// A connection that does one thing after another.
pub(crate) trait DriverConnection: Send + 'static {
    /// Which database this is.
    fn dialect(&self) -> Dialect;

    /// See [`Session::exec`].
    fn execute(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send;

    /// See [`Session::batch`].
    fn batch_execute(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<BatchResult, DbError>> + Send;

    /// See [`Session::close`].
    fn close(self) -> impl Future<Output = Result<(), DbError>> + Send;
}

/// How long a server may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for a connection to be opened, but not for ever.
pub(crate) async fn with_connect_timeout<T>(
    opening: impl Future<Output = Result<T, DbError>>,
) -> Result<T, DbError> {
    match tokio::time::timeout(CONNECT_TIMEOUT, opening).await {
        Ok(result) => result,
        Err(_) => Err(DbError::connection_lost(
            "the server did not accept the connection in time",
        )),
    }
}

/// Shows where a target is, without its options: they hold the password.
pub(crate) fn debug_target(
    f: &mut std::fmt::Formatter<'_>,
    name: &str,
    endpoint: &Endpoint,
    database: Option<&str>,
) -> std::fmt::Result {
    f.debug_struct(name)
        .field("endpoint", endpoint)
        .field("database", &database)
        .finish_non_exhaustive()
}

enum Command {
    Exec(
        Arc<str>,
        Arc<[Value]>,
        oneshot::Sender<Result<QueryResult, DbError>>,
    ),
    Batch(Arc<str>, oneshot::Sender<Result<BatchResult, DbError>>),
    Close(oneshot::Sender<Result<(), DbError>>),
}

/// An answer that is on its way. Dropping it cancels nothing.
pub(crate) type Pending<T> = oneshot::Receiver<Result<T, DbError>>;

/// One open connection to a live server.
#[derive(Debug)]
pub struct LiveSession {
    dialect: Dialect,
    backend: i64,
    version: Arc<str>,
    commands: mpsc::UnboundedSender<Command>,
}

impl LiveSession {
    pub(crate) fn from_postgres(connection: PostgresConn) -> LiveSession {
        let (pid, version) = (connection.pid().into(), connection.version());
        LiveSession::start(connection, pid, version)
    }

    pub(crate) fn from_sqlite(connection: SqliteConn) -> LiveSession {
        let version = connection.version();
        LiveSession::start(connection, 0, version)
    }

    pub(crate) fn from_mysql(connection: MySqlConn) -> LiveSession {
        let (id, version) = (connection.connection_id().into(), connection.version());
        LiveSession::start(connection, id, version)
    }

    fn start(connection: impl DriverConnection, backend: i64, version: String) -> LiveSession {
        let (commands, queue) = mpsc::unbounded_channel();
        let dialect = connection.dialect();
        tokio::spawn(serve(connection, queue));
        LiveSession {
            dialect,
            backend,
            version: version.into(),
            commands,
        }
    }

    /// A session that has ended.
    pub(crate) fn closed(dialect: Dialect) -> LiveSession {
        LiveSession {
            dialect,
            backend: 0,
            version: "".into(),
            commands: mpsc::unbounded_channel().0,
        }
    }

    /// The number by which the server knows this session: the process id of its backend
    /// (PostgreSQL), the connection id (MySQL, MariaDB), 0 (SQLite).
    pub fn backend(&self) -> i64 {
        self.backend
    }

    /// The server's name and version.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Hands over a statement; it is sent as soon as the session is idle.
    pub(crate) fn start_exec(&self, sql: &str, args: &[Value]) -> Pending<QueryResult> {
        let (sender, pending) = oneshot::channel();
        // If the task is gone, the answer's sender is dropped, and the receiver tells.
        let _ = self
            .commands
            .send(Command::Exec(sql.into(), args.into(), sender));
        pending
    }

    /// Hands over a script; it is sent as soon as the session is idle.
    pub(crate) fn start_batch(&self, sql: &str) -> Pending<BatchResult> {
        let (sender, pending) = oneshot::channel();
        let _ = self.commands.send(Command::Batch(sql.into(), sender));
        pending
    }
}

/// The task that owns a connection.
async fn serve(mut connection: impl DriverConnection, mut queue: mpsc::UnboundedReceiver<Command>) {
    while let Some(command) = queue.recv().await {
        // Nobody may listen for an answer any more; the statement was run all the same.
        match command {
            Command::Exec(sql, args, sender) => {
                let _ = sender.send(connection.execute(&sql, &args).await);
            }
            Command::Batch(sql, sender) => {
                let _ = sender.send(connection.batch_execute(&sql).await);
            }
            Command::Close(sender) => {
                let _ = sender.send(connection.close().await);
                return;
            }
        }
    }
    let _ = connection.close().await;
}

pub(crate) fn session_closed_error() -> DbError {
    DbError::connection_lost("the session has ended")
}

impl Session for LiveSession {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        self.start_exec(sql, args)
            .await
            .unwrap_or_else(|_| Err(session_closed_error()))
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        self.start_batch(sql)
            .await
            .unwrap_or_else(|_| Err(session_closed_error()))
    }

    async fn close(self) -> Result<(), DbError> {
        let (sender, pending) = oneshot::channel();
        let _ = self.commands.send(Command::Close(sender));
        pending
            .await
            .unwrap_or_else(|_| Err(session_closed_error()))
    }
}
