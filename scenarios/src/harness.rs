//! The `Harness` trait: a database whose sessions are driven step by step by the caller. Schedules
//! and test scripts run through this interface on both the simulator and live servers.

use std::time::Duration;

use rowlock_model::inspection::Trace;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PausePoint, PreemptionPoint};
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::{BatchResult, DbError, Dialect, Isolation, QueryResult};

use crate::replay::deadlines::{PlannedSql, Timeouts};
use crate::replay::free::FreeHarness;

/// The label of a blocker that the harness cannot identify. It matches any blockers.
pub const UNKNOWN_BLOCKER: &str = "another connection";

/// A failure of the harness itself, as opposed to an error returned by a statement. For example,
/// the server is unreachable or is not disposable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct HarnessError {
    /// A human-readable message. It never contains a password or a URL that includes one.
    pub message: String,
    /// Whether the server works, but cannot be made to follow the order of the schedule.
    pub cannot_force: bool,
    /// The error of the setup, with its position in the script, if the script itself is at fault.
    pub setup_error: Option<Box<rowlock_model::DbError>>,
}

impl HarnessError {
    /// Creates an error that aborts the run.
    pub fn new(message: impl Into<String>) -> HarnessError {
        HarnessError {
            message: message.into(),
            cannot_force: false,
            setup_error: None,
        }
    }

    /// Creates an error for a setup script that failed.
    pub fn setup(error: rowlock_model::DbError) -> HarnessError {
        HarnessError {
            message: format!("the setup failed: {error}"),
            cannot_force: false,
            setup_error: Some(Box::new(error)),
        }
    }

    /// Creates an error which says that the order of the schedule cannot be forced. Any method of
    /// a live harness may return it, and the processes of the schedule then
    /// [run freely](crate::replay::free::reproduce) instead.
    pub fn cannot_force(reason: impl Into<String>) -> HarnessError {
        HarnessError {
            message: reason.into(),
            cannot_force: true,
            setup_error: None,
        }
    }
}

/// The result of a [`Statement`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatementResult {
    /// The result of a single statement.
    Exec(Result<QueryResult, DbError>),
    /// The result of a batch. It is `Err` only if the connection was lost.
    Batch(Result<BatchResult, DbError>),
}

/// A completed statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The session that ran the statement.
    pub session: SessionId,
    /// The result of the statement.
    pub result: StatementResult,
}

/// A blocked session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// The session.
    pub session: SessionId,
    /// The sessions of this harness that block it, in ascending order (`pg_blocking_pids` in
    /// PostgreSQL).
    pub blockers: Vec<SessionId>,
    /// Whether the server can name blockers. Otherwise `blockers` is empty.
    pub names_blockers: bool,
    /// A human-readable description of the object that it waits for. Never compared.
    pub object: String,
}

/// A session that was preempted, or that waits for the pooler to choose a server connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Paused {
    /// The session.
    pub session: SessionId,
    /// What it will do next.
    pub before: PausePoint,
}

/// A nondeterministic choice that a simulated harness made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The zero-based index of the chosen alternative. 0 is the default.
    pub taken: u16,
    /// The number of alternatives.
    pub alternatives: u16,
}

/// A server whose sessions are scheduled by the caller. Sessions are numbered from 0 in connection
/// order.
///
/// Every harness has the required methods. The others return its optional capabilities. A harness
/// error aborts the run and is never confused with a statement's result.
pub trait Harness {
    /// Returns the dialect of the database.
    fn dialect(&self) -> Dialect;

    /// Returns the server's name and version for reports, such as `PostgreSQL 15.18` or
    /// `simulated PostgreSQL 15`.
    fn version(&mut self) -> Result<String, HarnessError>;

    /// Closes every session, creates an empty database and runs each setup script in it as one
    /// batch.
    fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError>;

    /// Opens a session. `label` is used in messages and as the `application_name`.
    fn connect(
        &mut self,
        label: &str,
        isolation: Option<Isolation>,
    ) -> Result<SessionId, HarnessError>;

    /// Sends a statement on an idle session without waiting for its result. On PostgreSQL, it may
    /// also be a [poll](rowlock_model::client_action::ClientAction::PollNotification).
    fn send(&mut self, session: SessionId, statement: &Statement) -> Result<(), HarnessError>;

    /// Waits until every session is idle, closed or blocked, and returns the statements completed
    /// since the last call. `first` names the session to resume first where the server leaves the
    /// order unspecified. A live server ignores it; see [`Waiters::prioritize`].
    fn settle(&mut self, first: Option<SessionId>) -> Result<Vec<Completion>, HarnessError>;

    /// Returns the sessions that are currently blocked, in ascending order.
    fn blocked(&mut self) -> Result<Vec<Blocked>, HarnessError>;

    /// Resolves an existing deadlock by firing the deadlock check of `victim`, then settles. A live
    /// harness arranges this in advance as far as the server allows, with a per-session
    /// `deadlock_timeout` in PostgreSQL; see [`Harness::plan_victims`].
    fn deadlock(&mut self, victim: SessionId) -> Result<Vec<Completion>, HarnessError>;

    /// Declares the SQL of a run, after the reset and before the first session connects. Returns the
    /// timeouts of each process if they keep the harness from selecting deadlock victims. The caller
    /// must then [pace](crate::replay::deadlines::Pacer) the events.
    fn plan_deadlines(&mut self, _sql: &PlannedSql) -> Option<Vec<Timeouts>> {
        None
    }

    /// Declares which sessions will be deadlock victims. Must be called before the first statement.
    fn plan_victims(&mut self, victims: &[SessionId]) -> Result<(), HarnessError>;

    /// Disconnects a session's client without notifying the server. A statement in flight keeps
    /// running.
    fn drop_client(&mut self, session: SessionId) -> Result<(), HarnessError>;

    /// Terminates the session on the server, by `pg_terminate_backend`, `KILL` or closing the file.
    fn terminate(&mut self, session: SessionId) -> Result<(), HarnessError>;

    /// Advances the server's clock. A live harness sleeps in real time if it cannot set that clock.
    fn advance(&mut self, by: Duration) -> Result<(), HarnessError>;

    /// Runs a query on the committed state, outside the scheduled sessions.
    fn query(&mut self, sql: &str) -> Result<Result<QueryResult, DbError>, HarnessError>;

    /// Returns the interface for preempting statements, if the harness can do so.
    fn pauses(&mut self) -> Option<&mut dyn Pauses> {
        None
    }

    /// Returns the interface for holding back waiters, if that is possible in the current run.
    fn waiters(&mut self) -> Option<&mut dyn Waiters> {
        None
    }

    /// Returns the interface for choosing query plans, if the harness can do so.
    fn plans(&mut self) -> Option<&mut dyn Plans> {
        None
    }

    /// Returns the interface of the pooler, if one is available for this server.
    fn pooler(&mut self) -> Option<&mut dyn Pooler> {
        None
    }

    /// Returns the interface for MySQL's client options, if the server is MySQL or MariaDB.
    fn mysql_client(&mut self) -> Option<&mut dyn MySqlClient> {
        None
    }

    /// Returns the interface for recording states, which only a simulated harness has.
    fn tracing(&mut self) -> Option<&mut dyn Tracing> {
        None
    }

    /// Returns the interface of the simulator, which only a simulated harness has.
    fn simulation(&mut self) -> Option<&mut dyn Simulation> {
        None
    }

    /// Returns the interface for running sessions concurrently, which only a live harness has.
    fn free(&mut self) -> Option<&mut dyn FreeHarness> {
        None
    }
}

/// Preempts statements at chosen points. See [`Harness::pauses`].
pub trait Pauses {
    /// Prepares the server for the preemptions of a schedule. Must be called after
    /// [`reset`](Harness::reset) and before the first statement, and lasts until the next reset.
    ///
    /// # Errors
    /// Fails if this server cannot pause statements.
    fn prepare_pauses(&mut self, points: &[PauseAt]) -> Result<(), HarnessError>;

    /// Selects the point at which each of these sessions pauses when it next executes SQL, whether
    /// it starts, resumes or continues a statement. All other sessions run until they finish or
    /// block. Replaces the previous selection.
    ///
    /// # Errors
    /// Fails if the server cannot be reached.
    fn set_pauses(&mut self, pauses: &[(SessionId, PauseAt)]) -> Result<(), HarnessError>;

    /// Returns the sessions that are currently paused, in ascending order.
    ///
    /// # Errors
    /// Fails if the server cannot be queried.
    fn paused(&mut self) -> Result<Vec<Paused>, HarnessError>;

    /// Continues a paused session until its selected point or the end of its statement. Use
    /// [`settle`](Harness::settle) to wait for that.
    ///
    /// # Errors
    /// Fails if the session is not paused.
    fn proceed(&mut self, session: SessionId) -> Result<(), HarnessError>;

    /// Returns the points at which a live harness has arranged an exact pause in the current run.
    /// It holds a statement only near any other point.
    fn exact_pauses(&self) -> &[PreemptionPoint];
}

/// Decides when blocked sessions resume. See [`Harness::waiters`].
pub trait Waiters {
    /// Keeps these blocked sessions from resuming until a later call omits them or the harness is
    /// [reset](Harness::reset). This reproduces a slow wake-up, during which other sessions can
    /// overtake a waiter.
    ///
    /// # Errors
    /// Fails if a waiter cannot be held back.
    fn hold(&mut self, sessions: &[SessionId]) -> Result<(), HarnessError>;

    /// Holds back all other waiters until the next [`settle`](Harness::settle) finds `session` idle or
    /// blocked. Call this before an action that may unblock several sessions. A simulated harness
    /// chooses in `settle` instead.
    ///
    /// # Errors
    /// Fails if a waiter cannot be held back.
    fn prioritize(&mut self, session: SessionId) -> Result<(), HarnessError>;
}

/// Chooses the query plans of statements. See [`Harness::plans`].
pub trait Plans {
    /// Makes the listed statements use the given query plans, starting from the next
    /// [`reset`](Harness::reset). A live harness forces them as far as it can; see
    /// [`unforced_plans`](Self::unforced_plans).
    fn set_plans(&mut self, plans: &[PlanChoice]);

    /// Announces a statement that the run is going to send, after [`set_plans`](Self::set_plans).
    /// A live harness needs it to force [`PlanChoice::Cached`], and to choose triggers that leave
    /// its locks unchanged.
    fn announce(&mut self, _statement: &Statement) {}

    /// Returns the alternative plans of the statements that have run since the last reset, provided
    /// that [`set_plans`](Self::set_plans) was called before it. A live harness returns none.
    fn alternative_plans(&self) -> Vec<PlanChoice>;

    /// Returns the requested plans that could not be forced when their statements were sent, since
    /// the last reset. A simulated harness returns none.
    fn unforced_plans(&self) -> Vec<PlanChoice>;
}

/// Puts a transaction-mode pooler in front of the server. See [`Harness::pooler`].
pub trait Pooler {
    /// Routes sessions opened from now on through a transaction-mode pooler with `size` server
    /// connections, or directly to the server if `size` is 0. Must be called after
    /// [`reset`](Harness::reset), which clears the setting, and before the first session is opened.
    ///
    /// # Errors
    /// Fails if the pooler cannot be used with this server.
    fn pool(&mut self, size: u8) -> Result<(), HarnessError>;

    /// Has the pooler assign the server connection with zero-based index `backend` to a waiting
    /// session. Use [`settle`](Harness::settle) to wait for the result.
    ///
    /// # Errors
    /// Fails if the session is not waiting for a server connection, or if that connection is in
    /// use.
    fn route(&mut self, session: SessionId, backend: u8) -> Result<(), HarnessError>;
}

/// The options and results that only MySQL's protocol has. See [`Harness::mysql_client`].
pub trait MySqlClient {
    /// Sets whether `UPDATE` reports matched rather than changed rows in sessions opened from now
    /// on (`CLIENT_FOUND_ROWS` in MySQL and MariaDB).
    fn count_found_rows(&mut self, found_rows: bool);

    /// Returns the info string of a session's last result (`mysql_info`), such as
    /// `Rows matched: 1  Changed: 1  Warnings: 0`. It is empty if the server sent none, and `None`
    /// if the harness cannot provide it.
    fn info(&self, session: SessionId) -> Option<String>;
}

/// Records the states of the server. See [`Harness::tracing`].
pub trait Tracing {
    /// Starts recording a [`Trace`] of the next run.
    fn start_trace(&mut self);

    /// Appends the server's current state to the trace, if one is being recorded.
    fn trace_state(&mut self);

    /// Stops recording and returns the trace, if one was being recorded.
    fn finish_trace(&mut self) -> Option<Trace>;
}

/// Controls what a real server decides by itself. See [`Harness::simulation`].
pub trait Simulation {
    /// Sets the alternatives that the harness takes at successive nondeterministic choices,
    /// starting from the next [`reset`](Harness::reset). After the list is exhausted, it takes the
    /// first alternative.
    fn set_decisions(&mut self, choices: &[u16]);

    /// Returns the decisions made since the last reset.
    fn decisions(&self) -> Vec<Decision>;

    /// Sets whether the harness offers [`Waiters`], so that it can imitate a server whose waiters
    /// cannot be held back.
    fn set_holds_waiters(&mut self, holds_waiters: bool);

    /// Returns the kind of server-assigned ID that `number` is, if it is one. The simulator uses
    /// IDs that are unlikely to occur in data.
    fn server_id_kind(&self, number: i64) -> Option<ServerIdKind>;

    /// Lets a caller that loops without sending a statement notice a limit.
    ///
    /// # Errors
    /// Fails if the simulator has reached its time or memory limit, or was interrupted.
    fn check_limits(&self) -> Result<(), HarnessError>;
}
