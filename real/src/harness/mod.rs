//! Implements [`Harness`] for live servers.
//!
//! The server reports whether a session is blocked; it is never inferred from elapsed time. After a
//! statement is sent, [`settle`](Harness::settle) waits until every busy session has either responded
//! or is reported as blocked. A slow statement that is not blocked is awaited.

pub(crate) mod cached;
pub(crate) mod delete_triggers;
mod foreign_key_gate;
pub(crate) mod free;
pub(crate) mod gate;
mod index_gate;
pub(crate) mod metadata_gate;
pub(crate) mod mysql;
mod plans;
mod poll;
pub(crate) mod pooled;
pub(crate) mod postgres;
pub(crate) mod restore;
mod split;
mod sqlite;
pub(crate) mod suspend;
pub(crate) mod table_gate;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::select_all;
use rowlock_model::client_action::ClientAction;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::PreemptionPoint;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Isolation, QueryResult, Session, Value,
};
use rowlock_scenarios::harness::{
    Blocked, Completion, Harness, HarnessError, MySqlClient, Pauses, Plans, Pooler,
    StatementResult, Waiters,
};
use rowlock_scenarios::replay::deadlines::{PlannedSql, Timeouts};
use rowlock_scenarios::replay::free::FreeHarness;
use tokio::runtime::Runtime;

use crate::client::STATEMENT_TIMEOUT;
use crate::halt::Halt;
use crate::sandbox::Sandbox;
use crate::server::clock::ServerClock;
use crate::server::timers::Backend;
use crate::server::{MySqlServer, PostgresServer};
use crate::session::{DriverConnection, LiveSession, Pending, session_closed_error};
use crate::target::Target;
use gate::Gates;
use mysql::MySqlHarness;
use postgres::PostgresHarness;
use split::SplitStatement;
use sqlite::SqliteHarness;
use table_gate::TableGate;

/// The maximum time to wait for terminated sessions to exit.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// The initial and maximum intervals at which the server is polled for blocked sessions.
const POLL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(10));

/// The values of PostgreSQL's `deadlock_timeout` with which a replay controls which session is
/// aborted in a deadlock.
///
/// The server checks for a deadlock once per wait, when this timeout expires. The victim is the
/// first session to check after the cycle has formed. A session that the schedule names as a victim
/// therefore gets a short timeout, though long enough for the schedule to close the cycle first.
/// All other sessions get one so long that they never check during a schedule.
///
/// Neither value is used if it could [change](rowlock_scenarios::replay::deadlines) whether a
/// deadlock check or a timeout such as `lock_timeout` ends a wait first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeadlockTimeouts {
    /// The `deadlock_timeout` of the sessions that the schedule aborts in a deadlock.
    pub victim: Duration,
    /// The `deadlock_timeout` of the sessions that must not become the victim of a deadlock.
    pub other: Duration,
}

impl Default for DeadlockTimeouts {
    fn default() -> DeadlockTimeouts {
        DeadlockTimeouts {
            victim: Duration::from_millis(500),
            other: Duration::from_secs(3_600),
        }
    }
}

/// The placeholder ID of the sessions in which the harness holds locks in order to pause the
/// statements under test.
const KEEPER: SessionId = SessionId(u8::MAX);

/// Runs schedules on a live server. Dropping it stops everything that it started.
#[derive(Debug)]
pub struct LiveHarness {
    // Field order matters: the sessions and the server must be dropped before the runtime.
    sessions: Vec<SessionSlot>,
    gates: Option<Gates>,
    table_gate: Option<TableGate>,
    /// The point at which each session pauses in its next step.
    pauses: Vec<(SessionId, PreemptionPoint)>,
    /// The points at which statements have been paused exactly where the schedule asks, and not
    /// only approximately. See [`Pauses::exact_pauses`].
    exact_pauses: Vec<PreemptionPoint>,
    /// Whether a statement in flight may terminate other sessions.
    may_terminate: bool,
    /// The backends that are known to have exited.
    exited_backends: Vec<i64>,
    plans: plans::ForcedPlans,
    /// Whether any statement that the run has declared in advance [may
    /// be](delete_triggers::may_replace) a MySQL `REPLACE`. Adding a `DELETE` trigger would then
    /// change the locks that it takes.
    may_replace: bool,
    /// The saved copy of the initial rows, if there is one. It is restored before each round in
    /// which the processes run freely, without a schedule.
    saved_rows: Option<Vec<restore::SavedTable>>,
    server: Server,
    runtime: Runtime,
}

#[derive(Debug)]
enum Server {
    Postgres(Box<PostgresHarness>),
    MySql(Box<MySqlHarness>),
    Sqlite(SqliteHarness),
}

/// Evaluates the same expression for whichever kind of server is in use.
macro_rules! on {
    ($server:expr, $name:ident => $what:expr) => {
        match $server {
            Server::Postgres($name) => $what,
            Server::MySql($name) => $what,
            Server::Sqlite($name) => $what,
        }
    };
}

// Declared here because it uses the macro.
mod preempt;

/// A database session that the harness has opened for a client, with its request in flight, if any.
#[derive(Debug)]
struct SessionSlot {
    session: LiveSession,
    label: String,
    busy: Option<InFlightRequest>,
    /// Whether the client has disconnected, so that responses are discarded.
    disconnected: bool,
    /// The statement that is being sent in parts, if any.
    split: Option<SplitStatement>,
}

impl SessionSlot {
    fn start(&mut self, statement: &Statement) {
        self.busy = Some(if let Some(action) = statement.action() {
            let waits = *action == ClientAction::WaitForNotification;
            InFlightRequest::Exec(self.session.start_take_notification(waits))
        } else if let Some(step) = &statement.extended {
            let Statement { sql, args, .. } = statement;
            InFlightRequest::Exec(self.session.start_repeat(sql, args, step))
        } else if statement.batch {
            InFlightRequest::Batch(self.session.start_batch(&statement.sql))
        } else {
            InFlightRequest::Exec(self.session.start_exec(&statement.sql, &statement.args))
        });
    }
}

/// A request in flight.
#[derive(Debug)]
enum InFlightRequest {
    Exec(Pending<QueryResult>),
    Batch(Pending<BatchResult>),
}

impl InFlightRequest {
    async fn response(&mut self) -> StatementResult {
        match self {
            InFlightRequest::Exec(pending) => StatementResult::Exec(
                pending
                    .await
                    .unwrap_or_else(|_| Err(session_closed_error())),
            ),
            InFlightRequest::Batch(pending) => StatementResult::Batch(
                pending
                    .await
                    .unwrap_or_else(|_| Err(session_closed_error())),
            ),
        }
    }
}

/// Creates a harness error from a message.
pub(crate) fn harness_error(message: impl Into<String>) -> HarnessError {
    HarnessError::new(message)
}

/// Returns a function that converts an error of the harness's own statements, adding `context`.
pub(crate) fn with_context(context: &str) -> impl Fn(DbError) -> HarnessError {
    let context = context.to_owned();
    move |error| harness_error(format!("{context}: {error}"))
}

/// Starts a throwaway PostgreSQL server, of the version that `target` names if it names one.
pub(crate) fn start_postgres(
    target: &Target,
    sandbox: Sandbox,
) -> Result<Arc<PostgresServer>, HarnessError> {
    let server = PostgresServer::start_with(target.postgres_version(), sandbox);
    server
        .map(Arc::new)
        .map_err(|e| harness_error(e.to_string()))
}

impl LiveHarness {
    /// Opens a harness on `target`. Starts a throwaway server in a [`Sandbox`], or checks that the
    /// database named by a URL is marked as disposable.
    ///
    /// # Errors
    /// Fails if the server is not installed, does not start or is unreachable, or if the database
    /// is not marked as disposable.
    pub fn open(target: &Target) -> Result<LiveHarness, HarnessError> {
        LiveHarness::open_with(target, Sandbox::On)
    }

    /// Like [`open`](Self::open), with a choice of whether a throwaway server is sandboxed.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub fn open_with(target: &Target, sandbox: Sandbox) -> Result<LiveHarness, HarnessError> {
        let timeouts = DeadlockTimeouts::default();
        match target {
            Target::Postgres | Target::PostgresVersion(_) => {
                let server =
                    PostgresServer::start_preferring_clock(target.postgres_version(), sandbox)
                        .map_err(|e| harness_error(e.to_string()))?;
                LiveHarness::on_server(Arc::new(server), timeouts)
            }
            Target::PostgresUrl(target) => {
                let runtime = runtime()?;
                let server = runtime.block_on(PostgresHarness::on_url(target, timeouts))?;
                Ok(LiveHarness::from_parts(
                    Server::Postgres(Box::new(server)),
                    runtime,
                ))
            }
            Target::MySql(flavour, version) => {
                let server = MySqlServer::start_with(*flavour, version.as_deref(), &[], sandbox)
                    .map_err(|e| harness_error(e.to_string()))?;
                LiveHarness::on_mysql_server(Arc::new(server))
            }
            Target::MySqlUrl(target, dialect) => {
                let runtime = runtime()?;
                let server = runtime.block_on(MySqlHarness::on_url(target, *dialect))?;
                Ok(LiveHarness::from_parts(
                    Server::MySql(Box::new(server)),
                    runtime,
                ))
            }
            Target::Sqlite(journal) => {
                let runtime = runtime()?;
                let server = runtime.block_on(SqliteHarness::open(*journal, sandbox))?;
                Ok(LiveHarness::from_parts(Server::Sqlite(server), runtime))
            }
        }
    }

    /// Opens a harness with its own database on a shared throwaway server. Harnesses on the same
    /// server are isolated from each other, except in server-wide views.
    ///
    /// # Errors
    /// Fails if the server is unreachable.
    pub fn on_server(
        server: Arc<PostgresServer>,
        timeouts: DeadlockTimeouts,
    ) -> Result<LiveHarness, HarnessError> {
        let runtime = runtime()?;
        let server = runtime.block_on(PostgresHarness::on_server(server, timeouts))?;
        Ok(LiveHarness::from_parts(
            Server::Postgres(Box::new(server)),
            runtime,
        ))
    }

    /// Opens a harness on a throwaway MySQL or MariaDB server. No other harness may use the server,
    /// because user-level locks are server-wide.
    ///
    /// # Errors
    /// Fails if the server is unreachable.
    pub fn on_mysql_server(server: Arc<MySqlServer>) -> Result<LiveHarness, HarnessError> {
        let runtime = runtime()?;
        let server = runtime.block_on(MySqlHarness::on_server(server))?;
        Ok(LiveHarness::from_parts(
            Server::MySql(Box::new(server)),
            runtime,
        ))
    }

    fn from_parts(server: Server, runtime: Runtime) -> LiveHarness {
        LiveHarness {
            sessions: Vec::new(),
            gates: None,
            table_gate: None,
            pauses: Vec::new(),
            exact_pauses: Vec::new(),
            may_terminate: false,
            may_replace: false,
            exited_backends: Vec::new(),
            saved_rows: None,
            plans: plans::ForcedPlans::default(),
            server,
            runtime,
        }
    }

    fn clock(&self) -> Option<&ServerClock> {
        match &self.server {
            Server::Postgres(server) => server.server()?.clock(),
            _ => None,
        }
    }

    fn slot(&mut self, session: SessionId) -> Result<&mut SessionSlot, HarnessError> {
        self.sessions
            .get_mut(usize::from(session.0))
            .ok_or_else(|| harness_error(format!("there is no session {}", session.0)))
    }

    /// Returns the sessions with a statement in flight, each with its backend ID.
    fn busy(&self) -> Vec<(SessionId, i64)> {
        let mut all = self.backends();
        all.retain(|(id, _)| self.sessions[usize::from(id.0)].busy.is_some());
        all
    }

    /// Returns every session with its backend ID. With a pooler, only sessions that have a server
    /// connection are included.
    fn backends(&self) -> Vec<(SessionId, i64)> {
        if let Some(pooled) = self.pooled() {
            return pooled.users();
        }
        let backend = |(i, slot): (usize, &SessionSlot)| (session_id(i), slot.session.backend());
        self.sessions.iter().enumerate().map(backend).collect()
    }

    /// Terminates a pooled session and its server connection, if it has one.
    fn terminate_pooled(&mut self, session: SessionId) -> Result<(), HarnessError> {
        let Server::Postgres(server) = &mut self.server else {
            return Err(harness_error("a pooler is only supported for PostgreSQL"));
        };
        self.runtime.block_on(server.terminate_pooled(session))?;
        let closed = LiveSession::closed(Dialect::Postgres);
        let open = std::mem::replace(&mut self.slot(session)?.session, closed);
        // The pooler may have closed it already.
        let _ = self.runtime.block_on(open.close());
        Ok(())
    }

    fn pooled(&self) -> Option<&pooled::PoolController> {
        match &self.server {
            Server::Postgres(server) => server.pooled.as_ref(),
            _ => None,
        }
    }

    /// Sends a statement without waiting for the response.
    fn start(&mut self, session: SessionId, statement: &Statement) -> Result<(), HarnessError> {
        let statement = &self.force_plans(session, statement)?;
        self.close_table_gate(session)?;
        self.slot(session)?.start(statement);
        Ok(())
    }

    /// With a pooler, releases the server connections of finished transactions.
    fn free_connections(&mut self) -> Result<(), HarnessError> {
        let users = self.backends();
        let completed: Vec<(SessionId, i64)> = users
            .into_iter()
            .filter(|(id, _)| self.sessions[usize::from(id.0)].busy.is_none())
            .collect();
        match &mut self.server {
            Server::Postgres(server) if server.pooled.is_some() => {
                self.runtime.block_on(server.free_connections(&completed))
            }
            _ => Ok(()),
        }
    }

    /// Waits up to `time` for the first response, then collects all that are ready. Returns whether
    /// any session completed.
    fn collect_responses(&mut self, time: Duration, out: &mut Vec<Completion>) -> bool {
        let before = out.len();
        let mut time = time;
        loop {
            let mut waiting = Vec::new();
            for (i, slot) in self.sessions.iter_mut().enumerate() {
                if let Some(request) = &mut slot.busy {
                    waiting.push(Box::pin(async move { (i, request.response().await) }));
                }
            }
            if waiting.is_empty() {
                break;
            }
            let first = self.runtime.block_on(async {
                let first = tokio::time::timeout(time, select_all(waiting)).await;
                first.ok().map(|(result, _, _)| result)
            });
            let Some((i, result)) = first else {
                break;
            };
            self.sessions[i].busy = None;
            let result = self.advance_split(session_id(i), Some(result));
            if let Some(result) = result.filter(|_| !self.sessions[i].disconnected) {
                out.push(Completion {
                    session: session_id(i),
                    result,
                });
            } else {
                // The client gets no response, but the completion still counts as progress.
                return true;
            }
            time = Duration::ZERO;
        }
        out.len() > before
    }

    /// Waits until every busy session is blocked or has responded.
    fn wait_until_quiescent(&mut self, out: &mut Vec<Completion>) -> Result<(), HarnessError> {
        let mut poll = POLL.0;
        let mut deadline = Instant::now() + STATEMENT_TIMEOUT;
        loop {
            if self.collect_responses(poll, out) {
                // A session completed, which may have unblocked others.
                poll = POLL.0;
                deadline = Instant::now() + STATEMENT_TIMEOUT;
            }
            let busy = self.busy();
            if busy.is_empty() {
                return Ok(());
            }
            let running = self.running(&busy)?;
            // If a response arrived after the poll, sessions reported as blocked may be running
            // again.
            if running.is_empty() && !self.collect_responses(Duration::ZERO, out) {
                return Ok(());
            }
            if let Some(session) = running.first().filter(|_| Instant::now() > deadline) {
                let label = &self.sessions[usize::from(session.0)].label;
                return Err(harness_error(format!(
                    "a statement of session `{label}` ran for {} s without finishing or waiting \
                     for a lock; make it faster, for example by starting from fewer rows",
                    STATEMENT_TIMEOUT.as_secs()
                )));
            }
            poll = (poll * 2).min(POLL.1);
        }
    }

    /// Returns the sessions in `busy` that are neither reported as blocked nor suspended.
    fn running(&mut self, busy: &[(SessionId, i64)]) -> Result<Vec<SessionId>, HarnessError> {
        let mut all = self.backends();
        all.extend(self.table_gate.iter().map(|gate| (KEEPER, gate.locker())));
        let mut running =
            on!(&mut self.server, server => self.runtime.block_on(server.running(busy, &all)))?;
        let paused = self.paused()?;
        running.retain(|session| paused.iter().all(|paused| paused.session != *session));
        Ok(running)
    }

    /// Waits, for a limited time, until as many sessions have exited as the responses report
    /// terminated. A terminating statement returns before its target has exited and released its
    /// locks.
    fn await_terminations(&mut self, completions: &[Completion]) -> Result<(), HarnessError> {
        let Server::Postgres(server) = &mut self.server else {
            return Ok(());
        };
        let reported: usize = completions.iter().map(terminated_session_count).sum();
        let backends: Vec<i64> = self.sessions.iter().map(|s| s.session.backend()).collect();
        let deadline = Instant::now() + END_TIMEOUT;
        while reported > 0 && Instant::now() < deadline {
            let gone = self.runtime.block_on(server.exited_backends(&backends))?;
            // Count only the sessions that had not exited before.
            let new = gone
                .iter()
                .filter(|pid| !self.exited_backends.contains(pid))
                .count();
            if new >= reported {
                break;
            }
            std::thread::sleep(POLL.0);
        }
        self.exited_backends = self.runtime.block_on(server.exited_backends(&backends))?;
        Ok(())
    }

    fn sorted(mut completions: Vec<Completion>) -> Vec<Completion> {
        completions.sort_by_key(|completion| completion.session);
        completions
    }
}

/// Returns the number of sessions that a response reports as terminated: the count of true values,
/// or a single integer.
fn terminated_session_count(completion: &Completion) -> usize {
    let result = match &completion.result {
        StatementResult::Exec(Ok(result)) => Some(result),
        StatementResult::Batch(Ok(batch)) => batch.replies.last(),
        _ => None,
    };
    let rows = result.map_or(&[][..], |result| &result.rows[..]);
    let values = rows.iter().flat_map(|row| row.iter());
    let ended = values.map(|value| match value {
        Value::Bool(true) => 1,
        Value::Int(n) if rows.len() == 1 => usize::try_from(*n).unwrap_or(0),
        _ => 0,
    });
    ended.sum()
}

/// Runs a setup script as one message.
pub(crate) async fn run_setup_script(
    session: &mut impl DriverConnection,
    script: &str,
) -> Result<(), HarnessError> {
    match session.batch_execute(script).await.map(|batch| batch.error) {
        Ok(None) => Ok(()),
        Ok(Some(error)) | Err(error) => Err(harness_error(format!(
            "setup failed: error {}: {}{}",
            error.code,
            error.message,
            error_location(script, error.position)
        ))),
    }
}

/// Returns a message suffix that quotes the SQL at an error's position.
fn error_location(script: &str, position: Option<usize>) -> String {
    let Some(rest) = position.and_then(|p| script.get(p..)) else {
        return String::new();
    };
    let line = rest.lines().next().unwrap_or("");
    let start: String = rowlock_model::redact::mask(line).chars().take(60).collect();
    format!(", at `{start}`")
}

pub(crate) fn runtime() -> Result<Runtime, HarnessError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("rowlock-live")
        .enable_all()
        .build()
        .map_err(|cause| harness_error(format!("cannot start threads: {cause}")))
}

fn session_id(index: usize) -> SessionId {
    SessionId(u8::try_from(index).expect("connect() limits the number of sessions"))
}

fn clock_error(halt: Halt) -> HarnessError {
    harness_error(halt.into_error().to_string())
}

/// Lets real time pass for a clock advance. The sessions keep running on their own threads.
fn wait_for_clock(by: Duration) -> Result<(), HarnessError> {
    const LONGEST: Duration = Duration::from_hours(1);
    if by > LONGEST {
        return Err(HarnessError::new(format!(
            "the schedule advances the clock by {} s, but a replay on this server waits in real \
             time, and for at most an hour; use shorter leases, sleeps or timeouts",
            by.as_secs()
        )));
    }
    std::thread::sleep(by);
    Ok(())
}

impl Harness for LiveHarness {
    fn dialect(&self) -> Dialect {
        on!(&self.server, server => server.dialect())
    }

    fn version(&mut self) -> Result<String, HarnessError> {
        Ok(on!(&self.server, server => server.version()))
    }

    fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError> {
        if let Server::Postgres(server) = &mut self.server {
            server.resume_all();
        }
        if let Some(clock) = self.clock() {
            clock.reset().map_err(clock_error)?;
        }
        self.sessions.clear();
        self.gates = None;
        self.table_gate = None;
        self.pauses.clear();
        self.exact_pauses.clear();
        self.may_terminate = false;
        self.exited_backends.clear();
        self.saved_rows = None;
        let setup = &self.plans.begin_run(setup);
        on!(&mut self.server, server => self.runtime.block_on(server.reset(setup)))?;
        let delays_purge = self
            .plans
            .requested
            .iter()
            .any(PlanChoice::is_delayed_purge);
        match &mut self.server {
            Server::MySql(server) if delays_purge => self.runtime.block_on(server.delay_purge()),
            _ => Ok(()),
        }
    }

    fn connect(
        &mut self,
        label: &str,
        isolation: Option<Isolation>,
    ) -> Result<SessionId, HarnessError> {
        let index = self.sessions.len();
        let number = u8::try_from(index)
            .map_err(|_| harness_error("a replay cannot open more than 256 database sessions"))?;
        let id = SessionId(number);
        let connected = on!(&mut self.server, server => {
            self.runtime.block_on(server.connect(id, label, isolation))
        });
        self.sessions.push(SessionSlot {
            session: connected?,
            label: label.to_owned(),
            busy: None,
            disconnected: false,
            split: None,
        });
        Ok(id)
    }

    fn send(&mut self, session: SessionId, statement: &Statement) -> Result<(), HarnessError> {
        let slot = self.slot(session)?;
        if slot.busy.is_some() {
            return Err(harness_error(format!("session `{}` is busy", slot.label)));
        }
        if let Server::Sqlite(server) = &mut self.server {
            server.record_sql(&statement.sql);
        }
        self.may_terminate |= statement.sql.contains("pg_terminate_backend");
        if let Server::Postgres(server) = &mut self.server
            && let Some(pooled) = &mut server.pooled
        {
            if pooled.is_queued(session) {
                let message = format!("session {} is waiting for a server connection", session.0);
                return Err(harness_error(message));
            }
            if !self.runtime.block_on(pooled.admit(session, statement))? {
                return Ok(());
            }
        }
        self.start_preemptible(session, statement)
    }

    fn settle(&mut self, first: Option<SessionId>) -> Result<Vec<Completion>, HarnessError> {
        if let Server::Sqlite(server) = &mut self.server {
            server.first = first;
        }
        let mut completions = Vec::new();
        self.wait_until_quiescent(&mut completions)?;
        if let Some(gate) = &mut self.table_gate
            && self.runtime.block_on(gate.end_step())?
        {
            self.wait_until_quiescent(&mut completions)?;
        }
        if std::mem::take(&mut self.may_terminate) {
            self.await_terminations(&completions)?;
            self.wait_until_quiescent(&mut completions)?;
        }
        if let Server::Postgres(server) = &mut self.server
            && server.resume_deferred()
        {
            self.wait_until_quiescent(&mut completions)?;
        }
        self.free_connections()?;
        Ok(LiveHarness::sorted(completions))
    }

    fn blocked(&mut self) -> Result<Vec<Blocked>, HarnessError> {
        let busy = self.busy();
        let all = self.backends();
        let labels: Vec<&str> = self.sessions.iter().map(|s| s.label.as_str()).collect();
        let mut blocked = on!(&mut self.server, server => {
            self.runtime.block_on(server.blocked(&busy, &all, &labels))
        })?;
        // A session at a gate waits for a lock too.
        if let Some(gates) = &mut self.gates {
            let paused = self.runtime.block_on(gates.paused())?;
            blocked.retain(|blocked| paused.iter().all(|p| p.session != blocked.session));
        }
        Ok(blocked)
    }

    fn deadlock(&mut self, victim: SessionId) -> Result<Vec<Completion>, HarnessError> {
        let label = self.slot(victim)?.label.clone();
        let time = on!(&self.server, server => server.victim_timeout())?;
        let mut completions = Vec::new();
        if !self.collect_responses(time, &mut completions) {
            return Err(harness_error(format!(
                "the schedule expects a deadlock to abort the statement of `{label}`, but the \
                 server detected none within {} s",
                time.as_secs()
            )));
        }
        self.wait_until_quiescent(&mut completions)?;
        Ok(LiveHarness::sorted(completions))
    }

    fn plan_deadlines(&mut self, sql: &PlannedSql) -> Option<Vec<Timeouts>> {
        match &mut self.server {
            Server::Postgres(server) => server.plan_deadlines(sql),
            // The other servers check for a deadlock as a wait begins.
            _ => None,
        }
    }

    fn plan_victims(&mut self, victims: &[SessionId]) -> Result<(), HarnessError> {
        let sessions = self.sessions.iter_mut().enumerate();
        let open = sessions
            .map(|(i, slot)| (session_id(i), &mut slot.session))
            .collect();
        on!(&mut self.server, server => {
            self.runtime.block_on(server.plan_victims(victims, open))
        })
    }

    fn drop_client(&mut self, session: SessionId) -> Result<(), HarnessError> {
        // Leave the connection open but unused, as if the client machine had lost its network. The
        // server detects this only when the session is terminated.
        let is_embedded = matches!(self.server, Server::Sqlite(_));
        self.slot(session)?.disconnected = true;
        if is_embedded {
            return self.terminate(session);
        }
        Ok(())
    }

    fn terminate(&mut self, session: SessionId) -> Result<(), HarnessError> {
        if self.pooled().is_some() {
            return self.terminate_pooled(session);
        }
        let backend = self.slot(session)?.session.backend();
        if let Some(gate) = &mut self.table_gate {
            // A suspended backend would not handle the signal.
            gate.resume(session);
        }
        match &mut self.server {
            Server::Postgres(server) => self.runtime.block_on(server.terminate(backend)),
            Server::MySql(server) => self.runtime.block_on(server.terminate(backend)),
            Server::Sqlite(server) => {
                let open = std::mem::replace(
                    &mut self.sessions[usize::from(session.0)].session,
                    LiveSession::closed(Dialect::Sqlite),
                );
                match self.runtime.block_on(server.close(session, open)) {
                    // The session was already closed when its client disconnected.
                    Err(error) if error.class == ErrorClass::ConnectionLost => Ok(()),
                    closed => closed.map_err(with_context("cannot close a session")),
                }
            }
        }
    }

    fn advance(&mut self, by: Duration) -> Result<(), HarnessError> {
        if let Server::Sqlite(server) = &mut self.server {
            return server.advance(by);
        }
        // PgBouncer has timers of its own, which follow the real time.
        let Some(clock) = self.clock().filter(|_| self.pooled().is_none()) else {
            return wait_for_clock(by);
        };
        let backends = Vec::from_iter(self.sessions.iter().map(|slot| Backend {
            pid: slot.session.backend() as i32,
            is_busy: slot.busy.is_some(),
        }));
        let proceed = || ControlFlow::Continue(());
        clock.skip(by, &backends, &proceed).map_err(clock_error)
    }

    fn query(&mut self, sql: &str) -> Result<Result<QueryResult, DbError>, HarnessError> {
        on!(&mut self.server, server => self.runtime.block_on(server.query(sql)))
    }

    fn pauses(&mut self) -> Option<&mut dyn Pauses> {
        Some(self)
    }

    fn waiters(&mut self) -> Option<&mut dyn Waiters> {
        let can_hold = match &self.server {
            Server::Postgres(server) => server.can_suspend(),
            Server::MySql(_) => false,
            Server::Sqlite(_) => true,
        };
        can_hold.then_some(self)
    }

    fn plans(&mut self) -> Option<&mut dyn Plans> {
        Some(self)
    }

    fn pooler(&mut self) -> Option<&mut dyn Pooler> {
        matches!(self.server, Server::Postgres(_)).then_some(self)
    }

    fn mysql_client(&mut self) -> Option<&mut dyn MySqlClient> {
        matches!(self.server, Server::MySql(_)).then_some(self)
    }

    fn free(&mut self) -> Option<&mut dyn FreeHarness> {
        Some(self)
    }
}

impl Waiters for LiveHarness {
    fn hold(&mut self, sessions: &[SessionId]) -> Result<(), HarnessError> {
        let backends: Vec<i64> = self
            .backends()
            .into_iter()
            .filter(|(id, _)| sessions.contains(id))
            .map(|(_, backend)| backend)
            .collect();
        match &mut self.server {
            Server::Postgres(server) => server.suspend(&backends),
            Server::Sqlite(server) => {
                server.held = sessions.to_vec();
                Ok(())
            }
            Server::MySql(_) => Ok(()),
        }
    }

    fn prioritize(&mut self, session: SessionId) -> Result<(), HarnessError> {
        let others: Vec<i64> = self
            .busy()
            .into_iter()
            .filter(|(id, _)| *id != session)
            // These must stay suspended when the others resume.
            .filter(|(id, _)| !self.table_gate.iter().any(|gate| gate.holds(*id)))
            .map(|(_, backend)| backend)
            .collect();
        match &mut self.server {
            Server::Postgres(server) => server.defer(&others),
            _ => Ok(()),
        }
    }
}

impl Plans for LiveHarness {
    fn set_plans(&mut self, plans: &[PlanChoice]) {
        self.plans.requested = plans.to_vec();
        self.plans.cached.clear();
        self.plans.announced = 0;
        self.may_replace = false;
    }

    fn announce(&mut self, statement: &Statement) {
        self.plans.announce(statement);
        self.may_replace |= delete_triggers::may_replace(&statement.sql);
    }

    fn alternative_plans(&self) -> Vec<PlanChoice> {
        Vec::new()
    }

    fn unforced_plans(&self) -> Vec<PlanChoice> {
        self.plans.unforced.clone()
    }
}

impl Pooler for LiveHarness {
    fn pool(&mut self, size: u8) -> Result<(), HarnessError> {
        match &mut self.server {
            Server::Postgres(server) => server.set_pool_size(size),
            _ => Err(harness_error("a pooler is only supported for PostgreSQL")),
        }
    }

    fn route(&mut self, session: SessionId, backend: u8) -> Result<(), HarnessError> {
        let Server::Postgres(server) = &mut self.server else {
            return Err(harness_error("a pooler is only supported for PostgreSQL"));
        };
        let Some(pooled) = &mut server.pooled else {
            return Err(harness_error("no pooler is configured"));
        };
        let statement = self.runtime.block_on(pooled.route(session, backend))?;
        self.start(session, &statement)
    }
}

impl MySqlClient for LiveHarness {
    fn count_found_rows(&mut self, found_rows: bool) {
        if let Server::MySql(server) = &mut self.server {
            server.set_found_rows(found_rows);
        }
    }

    fn info(&self, _: SessionId) -> Option<String> {
        None
    }
}
