//! The [`Session`] and [`Host`] traits, through which code under test reaches the database and its
//! runtime, and the result types of statements.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::client_action::ClientAction;
use crate::{DbError, Dialect, Value};

/// A column of a query result.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Column {
    /// The column name, as reported by the server.
    pub name: Arc<str>,
    /// The server's name for the column type, in lowercase (`int4`, `text`, `timestamptz`,
    /// `bigint`).
    pub type_name: Arc<str>,
}

/// A row of a query result, with one value per column.
pub type Row = Arc<[Value]>;

/// A notice or warning that the server sent with a result.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notice {
    /// The severity, such as `NOTICE` or `WARNING`.
    pub severity: Arc<str>,
    /// The message text.
    pub message: Arc<str>,
}

/// The result of one statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueryResult {
    /// The result columns. Empty if the statement has no result set.
    pub columns: Arc<[Column]>,
    /// The rows, in the order received.
    pub rows: Arc<[Row]>,
    /// The number of affected rows as the server counts them, or 0 if it reports none.
    pub affected: u64,
    /// The command tag without its counts, such as `SELECT`, `UPDATE` or `COMMIT`. A `COMMIT` that
    /// returns the tag `ROLLBACK` did not commit.
    pub tag: Arc<str>,
    /// The notices received while the statement ran.
    pub notices: Arc<[Notice]>,
}

impl QueryResult {
    /// Creates a result that has only a command tag.
    pub fn tag(tag: &str) -> QueryResult {
        QueryResult {
            tag: tag.into(),
            ..QueryResult::default()
        }
    }

    /// Merges the results of a multi-result statement such as `CALL`. `self` is the final result
    /// and `before` holds the earlier ones. The merged result has the rows of the last result set.
    #[must_use]
    pub fn merge_preceding(self, before: Vec<QueryResult>) -> QueryResult {
        let rows = before.into_iter().rev().find(|r| !r.columns.is_empty());
        match rows {
            Some(rows) if self.columns.is_empty() => QueryResult {
                columns: rows.columns,
                rows: rows.rows,
                ..self
            },
            _ => self,
        }
    }

    /// Returns the value of the named column in the first row.
    pub fn first(&self, column: &str) -> Option<&Value> {
        let index = self.columns.iter().position(|c| &*c.name == column)?;
        self.rows.first()?.get(index)
    }

    /// Returns the value of the first column in the first row.
    pub fn scalar(&self) -> Option<&Value> {
        self.rows.first()?.first()
    }
}

/// The transaction state of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TransactionStatus {
    /// No transaction is open.
    #[default]
    Idle,
    /// A transaction is open.
    InTransaction,
    /// The open transaction has failed and accepts only a statement that ends it.
    Failed,
}

/// The result of a multi-statement batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BatchResult {
    /// The result of each statement that completed.
    pub replies: Vec<QueryResult>,
    /// The error that stopped the batch, if any.
    pub error: Option<DbError>,
    /// The session's transaction status after the batch.
    pub status: TransactionStatus,
}

/// An open database connection.
///
/// Dropping a future returned by [`execute`](Session::execute) or
/// [`batch_execute`](Session::batch_execute) does not cancel the statement. It keeps running on the
/// server, and the next call on the session waits for it to finish.
pub trait Session: Send {
    /// Returns the database product that the session is connected to.
    fn dialect(&self) -> Dialect;

    /// Executes one statement with its arguments and returns the result. Placeholders use the
    /// server's syntax: `$1` for PostgreSQL and `?` for the others.
    ///
    /// # Errors
    /// Returns the server's error, or an error of class [`crate::ErrorClass::ConnectionLost`].
    fn execute(
        &mut self,
        sql: &str,
        args: &[Value],
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send;

    /// Executes any number of statements, sent as one message without arguments, and returns their
    /// results up to the first error.
    ///
    /// # Errors
    /// Fails only if the connection is lost. A statement error is returned in the [`BatchResult`].
    fn batch_execute(
        &mut self,
        sql: &str,
    ) -> impl Future<Output = Result<BatchResult, DbError>> + Send;

    /// Permits the session to give up on its next request if the server has not answered within
    /// `limit`. The request then fails with [`crate::ErrorClass::ConnectionLost`], and the session
    /// is closed. A server that has vanished sends no error, so nothing else would end that wait.
    ///
    /// The default does nothing, which is right for a simulated server, because that always answers.
    fn limit_next_request(&mut self, limit: Duration) {
        let _ = limit;
    }

    /// Removes and returns the oldest `NOTIFY` message that this session has received. If there is
    /// none, this waits for one if `waits` is true, and otherwise returns a result without rows.
    ///
    /// # Errors
    /// Fails if the connection is lost, or if this kind of session has no notifications.
    #[doc(hidden)]
    fn take_notification(
        &mut self,
        waits: bool,
    ) -> impl Future<Output = Result<QueryResult, DbError>> + Send {
        let _ = waits;
        std::future::ready(Err(DbError::unsupported(
            "notifications on this session",
            None,
        )))
    }

    /// Closes the connection and waits until the close has been sent. Dropping a session also
    /// closes it.
    ///
    /// # Errors
    /// Fails if the connection was already lost.
    fn close(self) -> impl Future<Output = Result<(), DbError>> + Send;
}

/// A handle to a task spawned on a [`Host`].
pub trait Task<T>: Send {
    /// Waits for the task to finish. Returns `None` if it was aborted.
    fn join(self) -> impl Future<Output = Option<T>> + Send;

    /// Cancels the task at its current await point.
    fn abort(&self);
}

/// The error returned when [`Host::timeout`] expires before its future completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("the operation timed out")]
pub struct Elapsed;

/// The runtime of one process: it opens connections and provides the clock, tasks and random
/// numbers.
///
/// In the simulator, all of these are part of the explored state and controlled by the explorer.
/// With a live server, they are provided by tokio and the system clock.
pub trait Host: Clone + Send + Sync + 'static {
    /// The type of connection that this host opens.
    type Session: Session + 'static;
    /// The type of handle that `spawn` returns.
    type Task<T: Send + 'static>: Task<T>;

    /// Opens a connection to the database that this host is configured for.
    ///
    /// # Errors
    /// Fails if the server rejects the connection or is unreachable.
    fn connect(&self) -> impl Future<Output = Result<Self::Session, DbError>> + Send;

    /// Opens a connection that may be held, or may wait for a lock, for a long time. A host that
    /// lends its connections from a pool keeps this one from occupying a place in that pool.
    ///
    /// # Errors
    /// Same as [`connect`](Self::connect).
    fn connect_dedicated(&self) -> impl Future<Output = Result<Self::Session, DbError>> + Send {
        self.connect()
    }

    /// Returns a name that is the same for all hosts of this operating system process that use the
    /// same SQLite database, or `None` if there is no such name. Hosts with the same name share the
    /// locks that are kept in memory. A simulated host has none, because all simulated processes
    /// run in one real process.
    fn database_identity(&self) -> Option<Arc<str>> {
        None
    }

    /// Returns the host's time in microseconds since 1970-01-01 00:00:00 UTC. This clock may differ
    /// from the server's, and it may jump.
    fn now_micros(&self) -> i64;

    /// Sleeps for `duration` on the host's clock. In the simulator, each process may finish
    /// [`Bounds::sleeps`](crate::verdict::Bounds::sleeps) sleeps.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Like [`sleep`](Self::sleep), but for a background timer that normally does not expire,
    /// because the work that it accompanies finishes first. An example is the interval between two
    /// heartbeats while a job is being handled.
    ///
    /// The simulator treats it like a timeout. As long as other work can proceed, it expires only
    /// through one of the clock advances that [`Bounds::clock`](crate::verdict::Bounds::clock)
    /// allows, or because an ordinary sleep outlasts it.
    fn background_sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.sleep(duration)
    }

    /// Waits for `future` for at most `duration`. The future is dropped on timeout.
    fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> + Send
    where
        F::Output: Send;

    /// Spawns a task in this process. The tasks of a process share memory and end when it crashes.
    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Self::Task<T>;

    /// Returns a random number, intended for jitter.
    fn random(&self) -> u64;

    /// Returns the name of the process, which is stable and unique among the processes that use the
    /// same database.
    fn process_name(&self) -> Arc<str>;

    /// Names the calling task's next request for schedules, monitors and reports. This does not
    /// affect execution. A live host may log the name.
    fn name_step(&self, name: &str) {
        let _ = name;
    }

    /// Emits an application event (`holds 7`, `sent mail`) to monitors, without making a request. A
    /// live host may log the event.
    fn emit(&self, name: &str, values: &[Value]) {
        let _ = (name, values);
    }

    /// Lets the scheduler choose one of `actions` and perform it. None of them uses a database
    /// session. `step` is the name of the scenario's step to which they belong. Returns the index
    /// of the chosen action, or `None` if the host has no scheduler.
    #[doc(hidden)]
    fn perform_one(
        &self,
        step: &str,
        actions: &[ClientAction],
    ) -> impl Future<Output = Option<usize>> + Send {
        let _ = (step, actions);
        std::future::ready(None)
    }
}
