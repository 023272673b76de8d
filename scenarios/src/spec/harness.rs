//! The interface through which the isolation spec runner drives a server.

use rowlock_model::Notice;

use crate::harness::HarnessError;

/// The index of a connection. 0 is the control connection for setup and teardown, and the spec's
/// sessions follow in order.
pub type ConnectionIndex = usize;

/// The state of a query after waiting for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryStatus {
    /// The query has completed.
    Finished,
    /// The query is blocked by another session of the spec.
    Blocked,
    /// The query can never complete. Holds the reason.
    Stuck(String),
}

/// A result set in text format, as the simple query protocol returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The rows, with `None` for `NULL`.
    pub rows: Vec<Vec<Option<String>>>,
}

/// An error, with the fields that the tester prints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReport {
    /// The severity, such as `ERROR` or `FATAL`.
    pub severity: String,
    /// The message.
    pub message: String,
    /// Whether the error means that the simulator does not support the statement, as opposed to a
    /// server error.
    pub is_unsupported: bool,
}

/// The response to one simple query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Results {
    /// The result set of each statement that returned columns.
    pub tables: Vec<Table>,
    /// The error that terminated the query, if any.
    pub error: Option<ErrorReport>,
}

/// A notification that a session received from `NOTIFY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// The channel.
    pub channel: String,
    /// The payload, which may be empty.
    pub payload: String,
    /// The sending connection, or `Err` with its process ID if it does not belong to the spec.
    pub from: Result<ConnectionIndex, i64>,
}

/// A server with a control connection and one connection per session. The connections are reused
/// for all permutations of a spec.
pub trait SpecHarness {
    /// Creates an empty database and opens one connection per entry of `names`, which are used as
    /// application names.
    ///
    /// # Errors
    /// Fails if the server is unreachable or unusable.
    fn open(&mut self, names: &[String]) -> Result<(), HarnessError>;

    /// Starts a permutation with the current connections and database. `more` is false for the last
    /// one. A harness that recognizes the current state may return memoized results for as long as
    /// it receives the same queries as before.
    fn begin_permutation(&mut self, more: bool) {
        let _ = more;
    }

    /// Sends `sql` as one simple query on an idle connection.
    ///
    /// # Errors
    /// Fails if the connection is busy or the server is unreachable.
    fn send(&mut self, connection: ConnectionIndex, sql: &str) -> Result<(), HarnessError>;

    /// Waits for the pending query. If `until_done` is set, time advances until it completes, so
    /// that server timers (deadlock checks and timeouts) fire. Otherwise the wait also ends when
    /// the server reports that another session of the spec blocks it.
    ///
    /// # Errors
    /// Fails if the server is unreachable.
    fn wait(
        &mut self,
        connection: ConnectionIndex,
        until_done: bool,
    ) -> Result<QueryStatus, HarnessError>;

    /// Takes the results of the completed query. They can be taken only once.
    ///
    /// # Errors
    /// Fails if no results are available.
    fn results(&mut self, connection: ConnectionIndex) -> Result<Results, HarnessError>;

    /// Returns the notices that the connection has received since the last call.
    fn notices(&mut self, connection: ConnectionIndex) -> Vec<Notice>;

    /// Returns the notifications that the connection has received since the last call.
    fn notifications(&mut self, connection: ConnectionIndex) -> Vec<Notification>;
}
