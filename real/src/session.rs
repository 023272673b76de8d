//! Live sessions. Each consists of a task that owns the connection and a channel that sends it
//! commands.
//!
//! Because the task runs the statement, dropping a future does not cancel it. The statement
//! continues, and the next request waits in the channel.

use std::future::Future;
use std::sync::Arc;

use rowlock_model::extended::Extended;
use rowlock_model::{BatchResult, DbError, Dialect, QueryResult, Session, Value};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;

use crate::client::Endpoint;
use crate::mysql::MySqlConn;
use crate::postgres::PostgresConn;
use crate::sqlite::SqliteConn;

/// A database connection that handles one request at a time.
pub(crate) trait DriverConnection: Send + 'static {
    /// Returns the dialect of the database.
    fn dialect(&self) -> Dialect;

    /// Executes one statement with its arguments, and returns the result. See [`Session::execute`].
    fn execute(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send;

    /// Repeats a program's `step` of the extended query protocol, which either executes `sql` or only
    /// prepares a statement. The default implementation executes `sql`.
    fn repeat(
        &mut self,
        sql: &str,
        args: &[Value],
        _step: &Extended,
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send {
        self.execute(sql, args)
    }

    /// Executes any number of statements without arguments, and returns their results up to the
    /// first error. See [`Session::batch_execute`].
    fn batch_execute(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<BatchResult, DbError>> + Send;

    /// Takes the oldest notification that the connection has received. If there is none, waits for
    /// one or returns no row, depending on `_waits`. The default implementation fails as
    /// unsupported.
    fn take_notification(
        &mut self,
        _waits: bool,
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send {
        std::future::ready(Err(DbError::unsupported(
            "notifications on this server",
            None,
        )))
    }

    /// From now on, executes `sql` through one prepared statement that stays on the server, instead
    /// of preparing it each time. The default implementation does nothing.
    fn keep_prepared(&mut self, _sql: &str) {}

    /// Closes the connection, and waits until the close has been sent to the server.
    fn close(self) -> impl Future<Output = Result<(), DbError>> + Send;
}

/// Formats a target for `Debug`, without its password.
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
    Repeat(
        Arc<str>,
        Arc<[Value]>,
        Extended,
        oneshot::Sender<Result<QueryResult, DbError>>,
    ),
    Batch(Arc<str>, oneshot::Sender<Result<BatchResult, DbError>>),
    TakeNotification(bool, oneshot::Sender<Result<QueryResult, DbError>>),
    KeepPrepared(Arc<str>),
    Close(oneshot::Sender<Result<(), DbError>>),
}

/// The receiver for the result of a statement in flight. Dropping it does not cancel the statement.
pub(crate) type Pending<T> = oneshot::Receiver<Result<T, DbError>>;

/// An open connection to a live server.
#[derive(Debug)]
pub struct LiveSession {
    dialect: Dialect,
    backend: i64,
    version: Arc<str>,
    commands: mpsc::UnboundedSender<Command>,
    task: Option<AbortHandle>,
}

impl LiveSession {
    pub(crate) fn from_postgres(connection: PostgresConn) -> LiveSession {
        let pid = connection.pid().into();
        let version = connection.version();
        LiveSession::start(connection, pid, version)
    }

    pub(crate) fn from_sqlite(connection: SqliteConn) -> LiveSession {
        let version = connection.version();
        LiveSession::start(connection, 0, version)
    }

    pub(crate) fn from_mysql(connection: MySqlConn) -> LiveSession {
        let id = connection.connection_id().into();
        let version = connection.version();
        LiveSession::start(connection, id, version)
    }

    fn start(connection: impl DriverConnection, backend: i64, version: String) -> LiveSession {
        let (commands, queue) = mpsc::unbounded_channel();
        let dialect = connection.dialect();
        let task = tokio::spawn(serve(connection, queue));
        LiveSession {
            dialect,
            backend,
            version: version.into(),
            commands,
            task: Some(task.abort_handle()),
        }
    }

    /// Returns a session that is already closed.
    pub(crate) fn closed(dialect: Dialect) -> LiveSession {
        LiveSession {
            dialect,
            backend: 0,
            version: "".into(),
            commands: mpsc::unbounded_channel().0,
            task: None,
        }
    }

    /// Drops the connection without a termination message, even if a statement is in flight.
    pub(crate) fn abort(&self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }

    /// Returns the server's ID for this session: the backend process ID on PostgreSQL, the
    /// connection ID on MySQL and MariaDB, and 0 on SQLite.
    pub fn backend(&self) -> i64 {
        self.backend
    }

    /// Returns the server's name and version.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Queues a statement, which is sent as soon as the session is idle.
    pub(crate) fn start_exec(&self, sql: &str, args: &[Value]) -> Pending<QueryResult> {
        let (sender, pending) = oneshot::channel();
        // If the task has exited, the sender is dropped and the receiver reports the error.
        let _ = self
            .commands
            .send(Command::Exec(sql.into(), args.into(), sender));
        pending
    }

    /// Queues a step of the extended query protocol. See [`DriverConnection::repeat`].
    pub(crate) fn start_repeat(
        &self,
        sql: &str,
        args: &[Value],
        step: &Extended,
    ) -> Pending<QueryResult> {
        let (sender, pending) = oneshot::channel();
        let command = Command::Repeat(sql.into(), args.into(), step.clone(), sender);
        let _ = self.commands.send(command);
        pending
    }

    /// Queues a request for the oldest notification. See [`Session::take_notification`].
    pub(crate) fn start_take_notification(&self, waits: bool) -> Pending<QueryResult> {
        let (sender, pending) = oneshot::channel();
        let _ = self.commands.send(Command::TakeNotification(waits, sender));
        pending
    }

    /// Makes the later executions of `sql` share one prepared statement.
    pub(crate) fn keep_prepared(&self, sql: &str) {
        let _ = self.commands.send(Command::KeepPrepared(sql.into()));
    }

    /// Queues a batch, which is sent as soon as the session is idle.
    pub(crate) fn start_batch(&self, sql: &str) -> Pending<BatchResult> {
        let (sender, pending) = oneshot::channel();
        let _ = self.commands.send(Command::Batch(sql.into(), sender));
        pending
    }
}

/// Runs the task that owns a connection.
async fn serve(mut connection: impl DriverConnection, mut queue: mpsc::UnboundedReceiver<Command>) {
    while let Some(command) = queue.recv().await {
        // Ignore send errors: the caller may have stopped waiting, but the statement still runs.
        match command {
            Command::Exec(sql, args, sender) => {
                let _ = sender.send(connection.execute(&sql, &args).await);
            }
            Command::Repeat(sql, args, step, sender) => {
                let _ = sender.send(connection.repeat(&sql, &args, &step).await);
            }
            Command::Batch(sql, sender) => {
                let _ = sender.send(connection.batch_execute(&sql).await);
            }
            Command::TakeNotification(waits, sender) => {
                let _ = sender.send(connection.take_notification(waits).await);
            }
            Command::KeepPrepared(sql) => connection.keep_prepared(&sql),
            Command::Close(sender) => {
                let _ = sender.send(connection.close().await);
                return;
            }
        }
    }
    let _ = connection.close().await;
}

pub(crate) fn session_closed_error() -> DbError {
    DbError::connection_lost("the session is closed")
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

    async fn take_notification(&mut self, waits: bool) -> Result<QueryResult, DbError> {
        self.start_take_notification(waits)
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
