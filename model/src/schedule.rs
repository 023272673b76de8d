//! Choices and schedules. A choice is one nondeterministic decision of the explorer, and a schedule
//! is a sequence of choices that reproduces a run.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::client_action::ClientAction;
use crate::extended::Extended;
use crate::plan::PlanChoice;
use crate::preemption::PreemptionPoint;
use crate::{Outcome, Value};

/// Identifies a process by its index in the exploration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProcessId(pub u8);

/// Identifies a session. Sessions are numbered in the order in which they connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionId(pub u8);

impl SessionId {
    /// A tag that is combined with a session number when hashing it. A hasher that recognizes the
    /// tag can renumber sessions, and so detect states that differ only in their session numbers.
    pub const HASH_TAG: u128 = 0x5e55_1040_c3a1_9f27_7b0d_e6f2_84c9_3b00;
}

/// Hashes the number together with [`SessionId::HASH_TAG`] as a single 128-bit word.
impl std::hash::Hash for SessionId {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        state.write_u128(SessionId::HASH_TAG | u128::from(self.0));
    }
}

/// Identifies a request that a process is waiting for. There is one per pending await, numbered
/// within the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId(pub u32);

/// What happens to a statement that is in flight when its connection is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Loss {
    /// The statement never reached the server.
    NotArrived,
    /// The statement took effect, but its response was lost.
    ReplyLost,
    /// The statement reached the server and will run, but only after the client has seen the
    /// connection error.
    StillRunning,
}

/// The points at which a statement can be preempted by another one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Granularity {
    /// Other sessions can run in the middle of a statement only if it blocks on a lock. Otherwise,
    /// statements are atomic.
    Statement,
    /// A statement can also be paused at each [preemption point](crate::preemption::PointKind),
    /// such as before it locks a row, so that other sessions run. SQLite's queries and writes have
    /// no such points.
    #[default]
    Row,
}

impl fmt::Display for Granularity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Granularity::Statement => "statement",
            Granularity::Row => "row",
        })
    }
}

impl std::str::FromStr for Granularity {
    type Err = String;

    fn from_str(text: &str) -> Result<Granularity, String> {
        match text {
            "statement" => Ok(Granularity::Statement),
            "row" => Ok(Granularity::Row),
            _ => Err(format!(
                "invalid granularity `{text}`; expected `statement` or `row`"
            )),
        }
    }
}

/// One nondeterministic decision of the explorer. Execution between two choices is deterministic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Choice {
    /// Performs a process's pending request, such as sending a statement or ending a sleep.
    Step(ProcessId, RequestId),
    /// Resumes a session whose lock was granted. If the server does not define the wake-up order of
    /// several waiters, each is a separate choice.
    Resume(SessionId),
    /// Continues a statement that was preempted.
    Continue(SessionId),
    /// The pooler assigns a session's new transaction to the server connection with this zero-based
    /// index.
    Route(SessionId, u8),
    /// A waiting session runs its deadlock check, finds a cycle and aborts its statement. On MySQL and
    /// MariaDB, this choice exists only with a plan that [offers victims](crate::plan::PlanChoice::offers_victims).
    Deadlock(SessionId),
    /// A server timeout (lock, statement or idle timeout) fires in a session.
    Expire(SessionId),
    /// The process crashes. Its sessions remain on the server until the server detects the
    /// disconnect.
    Crash(ProcessId),
    /// The server detects that a session's client has disconnected, and terminates the session.
    #[serde(rename = "notice")]
    DetectDisconnect(SessionId),
    /// The server terminates a session, as on an administrator command or a failover.
    Kill(SessionId),
    /// The connection is lost while a process's pending statement is in flight.
    #[serde(rename = "lose")]
    LoseConnection(ProcessId, RequestId, Loss),
    /// Runs a statement whose client has already seen a connection error ([`Loss::StillRunning`]).
    #[serde(rename = "late")]
    RunLate(SessionId),
    /// All clocks advance by this many microseconds.
    Advance(i64),
    /// The task that is waiting for a request is canceled at its await.
    Cancel(ProcessId, RequestId),
    /// Runs a statement only up to its preemption point with this
    /// [number](crate::preemption::PauseAt::numbered), and pauses it there so that other sessions
    /// can run.
    ///
    /// A [`Schedule`] does not store this variant. It stores the underlying choice, such as
    /// [`Step`](Self::Step), with the outcome [`Outcome::Pauses`]. That names the point by a
    /// description instead of a number, so that a replay on a real server can find it too.
    Preempt(Run, u16),
}

/// A choice in which a session executes SQL, and which can therefore be preempted. The variants are
/// those of [`Choice`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Run {
    /// Performs a process's pending request, such as sending a statement.
    Step(ProcessId, RequestId),
    /// Resumes a blocked statement whose lock was granted.
    Resume(SessionId),
    /// Continues a statement that was paused in the middle of its execution.
    Continue(SessionId),
    /// Runs a session's statement on the connection pooler's server connection with this index.
    Route(SessionId, u8),
    /// Runs a statement whose client has already seen a connection error.
    Late(SessionId),
}

impl From<Run> for Choice {
    fn from(run: Run) -> Choice {
        match run {
            Run::Step(process, request) => Choice::Step(process, request),
            Run::Resume(session) => Choice::Resume(session),
            Run::Continue(session) => Choice::Continue(session),
            Run::Route(session, backend) => Choice::Route(session, backend),
            Run::Late(session) => Choice::RunLate(session),
        }
    }
}

impl Choice {
    /// Returns how far this choice advances the clock.
    pub fn clock_advance(self) -> Duration {
        match self {
            Choice::Advance(micros) => Duration::from_micros(micros.max(0).unsigned_abs()),
            _ => Duration::ZERO,
        }
    }

    /// Returns the choice as a [`Run`], if it is of a kind that can execute SQL.
    pub fn as_run(self) -> Option<Run> {
        match self {
            Choice::Step(process, request) => Some(Run::Step(process, request)),
            Choice::Resume(session) => Some(Run::Resume(session)),
            Choice::Continue(session) => Some(Run::Continue(session)),
            Choice::Route(session, backend) => Some(Run::Route(session, backend)),
            Choice::RunLate(session) => Some(Run::Late(session)),
            _ => None,
        }
    }

    /// Returns the same choice without its preemption, if it has one.
    pub fn uninterrupted(self) -> Choice {
        match self {
            Choice::Preempt(run, _) => run.into(),
            choice => choice,
        }
    }
}

/// One entry in a schedule: a choice, with the details needed to display it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The choice that was made.
    pub choice: Choice,
    /// The label of the acting process or session, such as `worker-1`, or `worker-1/2` for its
    /// second session. Empty for clock events.
    pub actor: Arc<str>,
    /// The name of the step, if the process names its steps.
    pub step: Option<Arc<str>>,
    /// The statement that was sent, with its arguments.
    pub statement: Option<Statement>,
    /// The immediate outcome of the step.
    pub outcome: Option<Outcome>,
}

/// Returns the final result of the statement that `events[start]` sends, which a later event of the
/// same session may hold if the statement had to wait. If the statement never finishes, returns its
/// last wait or pause.
pub fn final_outcome(events: &[Event], start: usize) -> Option<&Outcome> {
    let own = events[start..].iter();
    let own = own.filter(|event| event.actor == events[start].actor);
    let mut last = None;
    for outcome in own.filter_map(|event| event.outcome.as_ref()) {
        last = Some(outcome);
        if !matches!(outcome, Outcome::Waits(_) | Outcome::Pauses(_)) {
            break;
        }
    }
    last
}

/// A statement as sent to the server, or another request that a schedule records in its place.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Statement {
    /// Whether this entry is SQL, a client action without SQL, or another protocol message.
    pub kind: StatementKind,
    /// The SQL text. For the other kinds, this is the start of the [text](Self::text) that reports and
    /// schedule files show.
    pub sql: Arc<str>,
    /// The bound arguments.
    pub args: Vec<Value>,
    /// Whether it was sent as a batch: any number of statements in one message, without arguments.
    pub batch: bool,
    /// Further details, if a program has sent the step with the extended query protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extended: Option<Box<Extended>>,
}

/// The kinds of request that a [`Statement`] can represent.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StatementKind {
    /// SQL that the code under test sent.
    Sql,
    /// An action that sends no SQL.
    Action(ClientAction),
    /// A message of a wire protocol other than a query.
    Protocol(ProtocolStep),
}

/// A wire protocol message that is not a query, but is still a separate event in a schedule. It is
/// shown as an SQL comment, such as `/* Sync */`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ProtocolStep {
    /// Analyzes a statement without executing it.
    Parse,
    /// Ends PostgreSQL's implicit transaction.
    Sync,
    /// Fetches more rows from a portal.
    Fetch,
    /// Applies the options of a MySQL handshake.
    Connect,
    /// Resets a MySQL session.
    Reset,
}

impl ProtocolStep {
    /// All variants of this enum.
    pub const ALL: [ProtocolStep; 5] = [
        ProtocolStep::Parse,
        ProtocolStep::Sync,
        ProtocolStep::Fetch,
        ProtocolStep::Connect,
        ProtocolStep::Reset,
    ];

    /// Returns the SQL comment that represents this message in a schedule, such as `/* Parse */`.
    pub fn comment(self) -> &'static str {
        match self {
            ProtocolStep::Parse => "/* Parse */",
            ProtocolStep::Sync => "/* Sync */",
            ProtocolStep::Fetch => "/* Execute */",
            ProtocolStep::Connect => "/* Connect */",
            ProtocolStep::Reset => "/* Reset */",
        }
    }
}

impl Statement {
    /// Creates a single statement with its arguments.
    pub fn new(sql: impl Into<Arc<str>>, args: Vec<Value>) -> Statement {
        Statement {
            kind: StatementKind::Sql,
            sql: sql.into(),
            args,
            batch: false,
            extended: None,
        }
    }

    /// Creates a batch: any number of statements that are sent in one message, without arguments.
    pub fn batch(sql: impl Into<Arc<str>>) -> Statement {
        Statement {
            batch: true,
            ..Statement::new(sql, Vec::new())
        }
    }

    /// Creates an entry for the wire protocol message `step`. Its text is a comment that names the
    /// message, followed by `sql` if that is given, as in `/* Parse */ SELECT 1`.
    pub fn protocol(step: ProtocolStep, sql: Option<&str>) -> Statement {
        let comment = step.comment();
        let mut statement = Statement {
            kind: StatementKind::Protocol(step),
            ..Statement::new(comment, Vec::new())
        };
        match (step, sql) {
            (_, None) => {}
            (ProtocolStep::Parse, Some(sql)) => {
                statement.extended_mut().parsed_sql = Some(sql.into());
            }
            (_, Some(sql)) => statement.sql = format!("{comment} {sql}").into(),
        }
        statement
    }

    /// Creates the entry for a *ping*, a request with which a driver tests its connection. A comment has
    /// the same effect as an empty query, and shows its purpose in a report.
    pub fn ping() -> Statement {
        Statement::batch("/* Ping */")
    }

    /// Returns whether this is a query without a statement, as a [ping](Self::ping) is.
    pub fn is_ping(&self) -> bool {
        self.kind == StatementKind::Sql
            && crate::sql_text::statements(&self.sql, crate::Dialect::Postgres).is_empty()
    }

    /// Returns the client action, such as waiting for a notification, if this entry records one
    /// instead of SQL.
    pub fn action(&self) -> Option<&ClientAction> {
        match &self.kind {
            StatementKind::Action(action) => Some(action),
            StatementKind::Sql | StatementKind::Protocol(_) => None,
        }
    }

    /// Returns whether this entry records the wire protocol message `step`.
    pub fn is(&self, step: ProtocolStep) -> bool {
        self.kind == StatementKind::Protocol(step)
    }
}

impl Event {
    /// Returns the action that the event performs in place of a statement, if any.
    pub fn action(&self) -> Option<&ClientAction> {
        self.statement.as_ref()?.action()
    }

    /// Returns the point at which the event's statement is preempted, if it names one.
    pub fn preemption_point(&self) -> Option<&PreemptionPoint> {
        self.outcome.as_ref()?.preemption_point()
    }
}

/// A sequence of events, starting from the initial state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The events, in order.
    pub events: Vec<Event>,
    /// The statements that use a plan other than their default one, throughout the run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub plans: Vec<PlanChoice>,
}

impl Schedule {
    /// Returns `Granularity::Row` if the schedule pauses any statement in the middle of its
    /// execution, and `Granularity::Statement` otherwise.
    pub fn granularity(&self) -> Granularity {
        match self.preemptions() {
            0 => Granularity::Statement,
            _ => Granularity::Row,
        }
    }

    /// Returns the number of events at which a statement is preempted.
    pub fn preemptions(&self) -> u32 {
        let points = self.events.iter().filter_map(Event::preemption_point);
        points.count() as u32
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::NotArrived => "not-arrived",
            Loss::ReplyLost => "reply-lost",
            Loss::StillRunning => "still-running",
        })
    }
}
