//! The interface between the explorer and a simulated database server.
//!
//! A server is a value that changes only through the methods of [`Database`] and can be rolled back
//! to an earlier [`Mark`]. It reports its canonical fingerprint and the footprint of its last step.
//! Everything above that (processes, clients, faults, budgets) belongs to the explorer.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use rowlock_model::definition::Definition;
use rowlock_model::inspection::ServerState;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PausePoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::sql_text::Verb;
use rowlock_model::{
    BatchResult, DbError, Dialect, Isolation, QueryResult, Row, ServerVersion, Value,
};

use crate::dataflow::{AbstractState, UsageOptions, UsageSummary};
use crate::deadlock::Deadlocks;
use crate::difference::AppliedDifference;
use crate::observation::Observation;
use crate::omission::Omission;
use crate::protocol::Protocol;
use crate::server_ids::RandomUsage;
use crate::trace::{Tracer, VolatileInputs};
use crate::uncommitted;
use crate::world::Digest;
pub use crate::world::Renaming;

/// A position in the undo log of a [`Database`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub usize);

/// The handle of a prepared statement. Cheap to copy and compare.
///
/// Its number depends on the order in which a search prepares statements, so it hashes as a digest
/// of the statement instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatementId(pub u32, u64);

impl StatementId {
    /// Returns the handle of `statement`, which is at `index` in a server's list of statements.
    ///
    /// # Panics
    /// Panics if the index does not fit into 32 bits.
    pub fn new(index: usize, statement: &(impl Hash + ?Sized)) -> StatementId {
        let mut digest = Digest::new(310);
        statement.hash(&mut digest);
        let index = u32::try_from(index).expect("fewer than 2^32 statements");
        StatementId(index, digest.finish())
    }
}

impl Hash for StatementId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.1);
    }
}

/// A request for a session to execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// One prepared statement with its arguments.
    Exec(StatementId, Arc<[Value]>),
    /// A multi-statement script sent as one message. The server's implicit transaction rules apply.
    Batch(Arc<str>),
}

/// The response to a [`Request`]. Its variant matches that of the request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// The result of a [`Request::Exec`].
    Exec(Result<QueryResult, DbError>),
    /// The result of a [`Request::Batch`]. It is `Err` only if the connection is lost.
    Batch(Result<BatchResult, DbError>),
}

impl Response {
    /// Returns the results of the statements that have succeeded.
    pub fn replies(&self) -> &[QueryResult] {
        match self {
            Response::Exec(Ok(result)) => std::slice::from_ref(result),
            Response::Batch(Ok(batch)) => &batch.replies,
            Response::Exec(Err(_)) | Response::Batch(Err(_)) => &[],
        }
    }

    /// Returns the error of the statement or script, if any.
    pub fn error(&self) -> Option<&DbError> {
        match self {
            Response::Exec(Err(error)) | Response::Batch(Err(error)) => Some(error),
            Response::Batch(Ok(batch)) => batch.error.as_ref(),
            Response::Exec(Ok(_)) => None,
        }
    }
}

/// The status of a request after the server has run it as far as possible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The request completed. The session is idle, or terminated after a fatal error.
    Done(Response),
    /// The session is blocked. It may appear in [`Database::pending`] later.
    Blocked,
    /// The session was preempted, or waits for the pooler to choose a server connection.
    Paused,
}

/// The outcome of submitting a request to a server that may intern its responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitResult {
    /// The request succeeded. [`InternResponses::interned_response`] returns the response for this
    /// number.
    Interned(u32),
    /// Any other outcome.
    Other(Progress),
}

/// An event that the server may perform spontaneously, without a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ServerEvent {
    /// A blocked session whose lock was granted resumes. If several are ready, their order is
    /// nondeterministic. InnoDB also offers this event without a grant ([`Wait::granted`]) if a
    /// delayed purge may remove the record that the session waits for.
    Resume(SessionId),
    /// A session that was preempted continues. This event is never forced to happen next.
    Continue(SessionId),
    /// The pooler assigns this session's transaction to the server connection with this zero-based
    /// index.
    Route(SessionId, u8),
    /// The deadlock check of a blocked session runs and finds a cycle through that session. It
    /// does not wait for the clock, but is enabled only if it can precede the waiters' timeouts.
    /// InnoDB offers it only with a plan that [offers victims](PlanChoice::offers_victims).
    Deadlock(SessionId),
    /// A server timer of this session expires at the current time. The timeouts of statements
    /// expire in the order of their deadlines.
    Expire(SessionId),
}

/// Describes a blocked session, for schedules and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The blocked session.
    pub session: SessionId,
    /// The sessions that block it, in ascending order, as `pg_blocking_pids` would return them.
    pub blockers: Vec<SessionId>,
    /// A human-readable description of the lock object: `row job (0,1)`,
    /// `transaction of session 2`, `advisory 7`.
    pub object: String,
    /// Whether the lock has been granted, although the session has not resumed yet.
    pub granted: bool,
}

/// Returns the sessions that `session` waits for, directly or not, given the direct `blockers` of
/// each session. The result includes `session` if it is in a cycle.
pub fn transitive_blockers(
    session: SessionId,
    mut blockers: impl FnMut(SessionId) -> Vec<SessionId>,
) -> BTreeSet<SessionId> {
    let mut reached = BTreeSet::new();
    let mut unvisited = vec![session];
    while let Some(waiter) = unvisited.pop() {
        let direct = blockers(waiter).into_iter();
        unvisited.extend(direct.filter(|blocker| reached.insert(*blocker)));
    }
    reached
}

/// Describes a paused session, for schedules and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The paused session.
    pub session: SessionId,
    /// The session's next action.
    pub before: PausePoint,
}

/// The objects that one step read and wrote, as 64-bit identifiers. Two steps of different sessions
/// that do not conflict commute: either order gives the same state, responses and footprints.
///
/// Identifiers below [`Footprint::SHARED_BELOW`] denote server-wide objects that all sessions write
/// (the commit order, the clock, the schema). A conflict on one of them does not count as
/// contention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Footprint {
    /// The objects that were read but not written, in ascending order.
    pub reads: Vec<u64>,
    /// The objects that were written, in ascending order.
    pub writes: Vec<u64>,
}

impl Footprint {
    /// The exclusive upper bound of the identifiers of server-wide objects. See [`Footprint`].
    pub const SHARED_BELOW: u64 = 0x400;

    /// Returns whether the two steps are dependent: one writes an object that the other reads or
    /// writes.
    pub fn conflicts(&self, other: &Footprint) -> bool {
        intersects(&self.writes, &other.writes)
            || intersects(&self.writes, &other.reads)
            || intersects(&self.reads, &other.writes)
    }
}

fn intersects(a: &[u64], b: &[u64]) -> bool {
    let mut i = 0;
    let mut j = 0;
    while i < a.len() && j < b.len() {
        match a[i].cmp(&b[j]) {
            std::cmp::Ordering::Less => i += 1,
            std::cmp::Ordering::Greater => j += 1,
            std::cmp::Ordering::Equal => return true,
        }
    }
    false
}

/// Whether the fingerprint includes physical row order or absolute time. Leaving them out merges
/// more states, and is sound only while no program observes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Abstraction {
    /// The property is part of the state.
    #[default]
    Exact,
    /// The property is part of the state, and the server records where a program observes it.
    ExactTracked,
    /// The property is part of the state only where a program has observed it.
    UntilObserved,
    /// The property is never part of the state, even if observed. Unsound; used by tests that must
    /// detect the error.
    AlwaysUnsound,
}

/// Whether a server memoizes steps, reusing the result of the same step in an equal state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoMode {
    /// Every step is executed.
    #[default]
    Off,
    /// Steps are memoized by state.
    On,
    /// Steps are memoized without regard to the state. Unsound; used by tests that must detect the
    /// error.
    IgnoreState,
    /// Steps are memoized, but each is also executed and compared with its memoized result. Used by
    /// tests.
    Verified,
}

/// A simulated database server. Sessions are numbered from 0 in the order of the calls to
/// [`connect`](Self::connect).
pub trait Database {
    /// Returns the database product that this server simulates.
    fn dialect(&self) -> Dialect;

    /// Returns the product and version that this server simulates.
    fn server_version(&self) -> ServerVersion;

    /// Opens a session with the default isolation level `isolation`, or the server's default if it
    /// is `None`.
    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId;

    /// Sets the name that a session's client sends when it connects (`application_name` in
    /// PostgreSQL). Servers without this concept ignore it.
    fn set_client_name(&mut self, session: SessionId, name: &str);

    /// Connects a client by calling [`connect`](Self::connect) and
    /// [`set_client_name`](Self::set_client_name). With a pooler, the result is a session of the
    /// pooler.
    fn connect_client(&mut self, isolation: Option<Isolation>, name: &str) -> SessionId {
        let session = self.connect(isolation);
        self.set_client_name(session, name);
        session
    }

    /// Prepares a statement. It is parsed once, planned at its first execution, and replanned when
    /// the catalog changes. Invalid or unsupported SQL is accepted here and fails when executed, as
    /// on a real server.
    fn prepare(&mut self, sql: &str) -> StatementId;

    /// Returns the SQL text of `statement`.
    fn text(&self, statement: StatementId) -> Arc<str>;

    /// Submits a request to an idle session and runs it until it completes or blocks. A terminated
    /// session responds with the error that terminated it.
    ///
    /// # Panics
    /// Panics if the session is busy.
    fn submit(&mut self, session: SessionId, request: &Request) -> Progress;

    /// Performs one server event listed by [`pending`](Self::pending).
    fn apply_event(&mut self, event: ServerEvent) -> Progress;

    /// Collects all currently enabled server events in `out`, in ascending order.
    fn pending(&self, out: &mut Vec<ServerEvent>);

    /// Terminates a session on the server side: rolls back its transaction, releases all its locks
    /// and abandons any running or blocked request. Used for kills and for detected client
    /// disconnects.
    fn terminate(&mut self, session: SessionId);

    /// Returns whether the session has a running or blocked request.
    fn is_busy(&self, session: SessionId) -> bool;

    /// Returns whether the session was terminated, explicitly or by a fatal error.
    fn is_terminated(&self, session: SessionId) -> bool;

    /// Returns the response that tells the client of a terminated session why it has ended, or `None`
    /// if the session is alive. A terminated session answers every request with that error.
    fn termination_response(&mut self, session: SessionId) -> Option<Response> {
        if !self.is_terminated(session) {
            return None;
        }
        match self.submit(session, &Request::Batch("".into())) {
            Progress::Done(response) => Some(response),
            Progress::Blocked | Progress::Paused => None,
        }
    }

    /// Returns the blocked sessions and their blockers, in ascending order of session.
    fn waits(&self) -> Vec<Wait>;

    /// Returns a session that waits for a lock although nothing blocks its request. Such a session
    /// reveals a bug in the simulator. The explorer asks after every step that blocks, so this must
    /// be cheap.
    fn waiter_without_blocker(&self) -> Option<SessionId>;

    /// Returns the paused sessions, in ascending order of session.
    fn pauses(&self) -> Vec<Pause>;

    /// Returns the information string that accompanied the session's last response (`mysql_info`).
    /// It is empty if there was none, and `None` if it is unknown.
    fn info(&self, session: SessionId) -> Option<String>;

    /// Returns the server's clock, in microseconds since 1970-01-01 00:00:00 UTC.
    fn now_micros(&self) -> i64;

    /// Advances the server's clock to `now_micros`.
    fn set_now_micros(&mut self, now_micros: i64);

    /// Collects the future timestamps at which the passage of time alone could change behavior:
    /// server timers, values in time-typed columns, such as a lease's expiry, and the times at which
    /// comparisons of those values with the clock change. They are unsorted and may repeat. One that
    /// equals the current time means that a strict comparison is about to change.
    fn deadlines(&self, out: &mut Vec<i64>);

    /// Returns the earliest future time at which a timeout that a client has set ends a statement, a
    /// transaction or a session. The server's defaults and sleeps in SQL do not count.
    fn next_timeout(&self) -> Option<i64> {
        None
    }

    /// Returns whether a server timer may eventually end this session's statement, its transaction
    /// or the session itself. Returns `true` if unknown.
    fn has_timeouts(&self, session: SessionId) -> bool;

    /// Returns the operations that a wire protocol needs, if this server has them.
    fn protocol(&mut self) -> Option<&mut dyn Protocol>;
}

/// The time at which the clock of a new server starts, in microseconds since 1970. It is 2030-01-01 00:00:00 UTC.
pub const START_MICROS: i64 = 1_893_456_000_000_000;

/// Returns the error (57P01) that a client gets on a connection that PostgreSQL has terminated.
pub fn terminated_error() -> DbError {
    let message = "terminating connection due to administrator command";
    DbError::postgres("57P01", message)
}

/// Returns the gap of the key generator with this ID. See [`Configure::set_key_gaps`]. The keys of
/// different generators then rarely coincide, and a few dozen of them still fit into 16 bits.
pub fn key_gap(generator: u32) -> i64 {
    1_000 + i64::from(generator % 101) * 7
}

/// Server and connection options that a scenario sets before the search starts.
pub trait Configure: Database {
    /// Routes clients through a pooler with `size` server connections, or connects them directly if
    /// `size` is 0. Must be called before the first client connects.
    ///
    /// # Errors
    /// Fails if `size` is not 0 and this server has no pooler.
    fn set_pool_size(&mut self, size: u8) -> Result<(), DbError> {
        if size == 0 {
            return Ok(());
        }
        let feature = format!("a pooler in front of {}", self.dialect());
        Err(DbError::unsupported(feature, None))
    }

    /// Returns the number of server connections in the pool, or 0 if there is no pooler.
    fn pool_size(&self) -> u8 {
        0
    }

    /// Sets whether an `UPDATE` reports matched rows instead of changed rows to clients that
    /// connect later (`CLIENT_FOUND_ROWS` in MySQL and MariaDB). Other servers always report
    /// matched rows and ignore the setting.
    fn set_found_rows(&mut self, _found_rows: bool) {}

    /// Returns the last value passed to [`set_found_rows`](Self::set_found_rows).
    fn counts_found_rows(&self) -> bool {
        false
    }

    /// Returns the roles that clients have created.
    fn roles(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the [clause](rowlock_model::scope::role_clause) that names the role of the sessions, if
    /// that role bypasses the row-level security of a table.
    fn role_clause(&self) -> Option<String> {
        None
    }

    /// Makes the server maintain the data for its system views (locks, sessions), and include it in
    /// the fingerprint, as if a statement had read them. Not affected by undo.
    fn enable_system_views(&mut self);

    /// Lets the server stop maintaining data that no statement has [observed](crate::observation).
    /// The first statement that needs such data then fails as unsupported, and changes
    /// [`Backtrack::rules_version`]. The caller must undo all steps since this call and take them
    /// again. Not affected by undo.
    fn track_only_observed(&mut self);

    /// Declares whether the following statements belong to the setup. The server then assumes that
    /// their rows satisfy the types and constraints that it does not model, where it would report a
    /// checked statement as unsupported.
    fn set_loading(&mut self, is_loading: bool);

    /// Sets whether sequences, `AUTO_INCREMENT` columns and rowids skip [`key_gap`] values before
    /// each key. Comparing runs with and without gaps shows where such keys are stored. Not affected
    /// by undo.
    fn set_key_gaps(&mut self, has_gaps: bool);

    /// Makes every session generate the random values and UUIDs that would come `count` draws later.
    /// Comparing runs with different counts shows where such values are stored. Not affected by undo.
    fn skip_draws(&mut self, _count: u64) {}

    /// Returns which kinds of random values the clients have drawn.
    fn random_usage(&self) -> RandomUsage {
        RandomUsage::default()
    }

    /// Returns whether queries and writes have preemption points. If not, a verdict claims only
    /// atomic statements, although some other requests may pause.
    fn is_preemptible(&self) -> bool;

    /// Returns whether any table lock is [contended](crate::contention). If not, no statement needs
    /// to pause between table locks. Not affected by undo.
    fn has_contended_tables(&self) -> bool {
        false
    }

    /// Selects the point at which the next call to [`Database::submit`] or
    /// [`Database::apply_event`] pauses. The caller resets it to `None` after that call. Not
    /// affected by undo.
    fn set_pause(&mut self, at: Option<PauseAt>);
}

/// The query plans that a server may choose instead of its default ones.
pub trait Plans {
    /// Returns the alternative plans of the statements that sessions have executed since the last
    /// call to [`use_plans`](Self::use_plans), in a deterministic order. Not affected by undo.
    ///
    /// A plan is listed only if the real server picks it unforced at some table size. It may be
    /// omitted if it would have behaved like the plan in use in every execution so far. The queries
    /// of [`Audit::query`] contribute nothing.
    fn alternative_plans(&self) -> Vec<PlanChoice>;

    /// Makes the listed statements use the named plans, and all others their default plans. Not
    /// affected by undo, so no statement may be in progress. A server lists no alternative plans
    /// before the first call, which is made after the setup.
    fn use_plans(&mut self, plans: &[PlanChoice]);
}

/// Read access for properties: committed data, held resources, and traces of reads and writes.
pub trait Audit {
    /// Returns whether the session has an open transaction block, whose work is neither committed
    /// nor rolled back.
    fn has_transaction(&self, session: SessionId) -> bool;

    /// Describes the resources that a finished session still holds: first its open transaction, if
    /// it [has one](Self::has_transaction), and then its session-level locks.
    fn held_resources(&self, session: SessionId) -> Vec<String>;

    /// Describes the resources still held by the pooler's idle server connections.
    fn pool_held_resources(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the committed user tables in a fixed order, by names that are valid in a query.
    /// Temporary tables are excluded.
    fn tables(&self) -> Vec<String>;

    /// Lists the committed tables, views, routines, triggers and foreign keys. Objects that are not
    /// modeled may be missing, since a statement that depends on one is unsupported.
    fn definitions(&self) -> Vec<Definition>;

    /// Returns a select list for one of the [`tables`](Self::tables). It omits the columns that are
    /// not modeled, which no checked statement can read or write.
    fn select_list(&self, table: &str) -> String {
        let _ = table;
        "*".to_owned()
    }

    /// Returns whether a sequence or `AUTO_INCREMENT` can fill a column. The table and the position of the column
    /// are those of a traced write.
    fn is_serial(&self, _table: u32, _column: usize) -> bool {
        false
    }

    /// Returns the tracer that records the reads and writes of statements, or `None` if the server
    /// does not support tracing.
    fn tracer(&mut self) -> Option<&mut Tracer>;

    /// Makes the next request of an idle session use the volatile inputs recorded in the trace of
    /// another run. No other session may have an open transaction.
    fn replay_inputs(&mut self, session: SessionId, inputs: VolatileInputs);

    /// Runs a query on the current committed state, outside all sessions. Used to evaluate
    /// invariants.
    ///
    /// Table locks do not block the query. It runs as if the blocking sessions had been terminated,
    /// which leaves the committed state unchanged.
    ///
    /// # Errors
    /// Returns the error that the server would report, or `unsupported` if the query blocks and
    /// also observes uncommitted state.
    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError>;

    /// Like [`query`](Self::query), for callers that only test whether a row exists. The row order
    /// does not count as observed.
    ///
    /// # Errors
    /// Returns the error that the server would report.
    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError>;

    /// Returns a version of the committed state visible to [`query`](Self::query). It stays the
    /// same until a commit or a clock advance, so callers can skip repeated queries.
    fn committed_version(&self) -> u64;

    /// Returns the known differences from the real server that apply to the statements executed so
    /// far. Not affected by undo.
    fn applied_differences(&self) -> Vec<AppliedDifference>;

    /// Returns what the simulator has left out for the statements executed so far. Not affected by
    /// undo.
    fn omissions(&self) -> Vec<Omission> {
        Vec::new()
    }

    /// Returns the deadlocks that have occurred so far. Not affected by undo.
    fn deadlocks(&self) -> Deadlocks {
        Deadlocks::default()
    }

    /// Returns whether a session that has a pending [`ServerEvent::Deadlock`] would be the victim only
    /// if the tables had more rows than they have now.
    fn needs_busier_table(&self, _victim: SessionId) -> bool {
        false
    }

    /// Returns the first statement after the setup that made each kind of observation. Not affected
    /// by undo.
    fn observations(&self) -> Arc<[Observation]>;

    /// Describes the current rows, transactions and locks, for a report. The call has no effect on
    /// the state, its fingerprint or any footprint.
    ///
    /// Call [`Configure::enable_system_views`] before the statements of interest. Otherwise
    /// PostgreSQL omits what can never block a session: locks on indexes and on new relations, and
    /// the `xmax` of transactions that have ended.
    ///
    /// * A dead version is listed only while a snapshot or a lock needs it, as if `VACUUM` or the
    ///   purge ran continuously. A rollback removes its versions at once.
    /// * Temporary tables are not listed.
    /// * PostgreSQL's `virtualxid` locks are listed only while a session waits for them.
    /// * InnoDB's lock on an uncommitted record has the kind `IMPLICIT` until a conflict makes it
    ///   explicit. Its transaction IDs count the writing transactions from 1.
    /// * A lock on an idle server connection of the pooler belongs to no session.
    fn inspect(&mut self) -> ServerState;
}

/// The operations that a depth-first search needs: undo, state fingerprints and step footprints.
pub trait Backtrack {
    /// Returns the current position in the undo log.
    fn mark(&self) -> Mark;

    /// Restores the state at `mark`, removing any sessions opened since. Prepared statements are
    /// kept.
    fn undo_to(&mut self, mark: Mark);

    /// Returns the canonical fingerprint of the whole server state. It is equal for states that no
    /// client can distinguish: transaction IDs are hashed by role, and timestamps relative to the
    /// current time unless programs observe them.
    fn fingerprint(&mut self) -> u128;

    /// Returns the components of the fingerprint, for debugging differences: the digest and a
    /// human-readable description of each object.
    fn fingerprint_parts(&self) -> Vec<(u128, String)>;

    /// Describes the kind of object that has this identifier in a footprint.
    fn object_kind(&self, name: u64) -> String;

    /// Summarizes the identifiers that new tables and indexes would get, if the fingerprint does
    /// not determine them. Clients cannot observe them, but they affect the fingerprints and
    /// footprints of later steps.
    fn next_object_ids(&self) -> u64;

    /// Returns the version of the rules that fingerprints and footprints follow. It increases when
    /// a program observes something that is normally hidden, such as a transaction ID. Values
    /// recorded under different versions are not comparable.
    fn rules_version(&self) -> u64;

    /// Returns the version of the rules that the fingerprint follows. Neither fingerprints nor
    /// footprint identifiers are comparable across versions.
    fn fingerprint_rules(&self) -> u64;

    /// Clears the recorded footprint and starts recording. Call this before a step.
    fn begin_footprint(&mut self);

    /// Stops recording, so that steps whose footprint is not needed avoid the overhead.
    fn end_footprint(&mut self);

    /// Returns the footprint recorded since [`begin_footprint`](Self::begin_footprint).
    fn footprint(&self) -> Footprint;

    /// Like `footprint`, but overwrites the argument so that the server can reuse its allocations.
    fn footprint_into(&self, footprint: &mut Footprint);
}

/// Support for the state-space reductions.
///
/// The operations of each optional reduction form a trait of their own, which is reached through an
/// accessor. By default it returns `None`, and the search does without that reduction. For the other
/// methods, a server that does not know must return the conservative value that the method
/// documents. A wrong value can make the search skip a violation.
pub trait Reduce {
    /// Returns whether this engine's footprints have been verified to be complete, meaning that
    /// random programs reach the same final states with and without partial-order reduction. If
    /// not, the explorer ignores them and tries every interleaving.
    fn has_verified_footprints(&self) -> bool;

    /// Returns whether any prepared or executed statement may distinguish sessions by ID or client
    /// name.
    fn exposes_session_ids(&self) -> bool;

    /// Starts the [data-flow analysis](crate::dataflow) of all later statements. The call is made
    /// after the setup. It also makes [`Database::deadlines`] list the times that comparisons with
    /// the clock imply.
    fn track_usage(&mut self, options: UsageOptions);

    /// Returns the conclusions of the data-flow analysis. The default value is the conservative one.
    fn usage_summary(&self) -> UsageSummary;

    /// Returns the operations for abstract fingerprints. They exist if and only if
    /// [`UsageSummary::has_projection`] holds.
    fn abstract_state(&mut self) -> Option<&mut dyn AbstractState> {
        None
    }

    /// Whether a search memoizes the steps of this server instead of executing them again in an
    /// equal state. This requires that the [`fingerprint`](Backtrack::fingerprint) determines the
    /// response, the successor state and the footprint of a step, including the footprint's
    /// identifiers. It pays off only if executing a statement costs more than a lookup.
    fn is_memoizable(&self) -> bool;

    /// Returns the operations that leave row order and absolute time out of the fingerprint, if
    /// the server can detect when a program observes them.
    fn order_and_time(&mut self) -> Option<&mut dyn OrderAndTime> {
        None
    }

    /// Returns the operations of symmetry reduction, if the server has them. Otherwise
    /// [`exposes_session_ids`](Self::exposes_session_ids) must return `true`.
    fn session_renaming(&mut self) -> Option<&mut dyn RenameSessions> {
        None
    }

    /// Returns the operations that identify responses by number, if the server has them.
    fn response_interning(&mut self) -> Option<&mut dyn InternResponses> {
        None
    }

    /// Returns the controls of the memo table, if this is a wrapper that has one.
    fn memoization(&mut self) -> Option<&mut dyn Memoize> {
        None
    }
}

/// Leaves physical row order and absolute time out of the fingerprint while no program observes
/// them.
pub trait OrderAndTime {
    /// Sets how the fingerprint treats physical row order. Not affected by undo.
    fn set_row_order(&mut self, order: Abstraction);

    /// Returns the value set by [`set_row_order`](Self::set_row_order).
    fn row_order(&self) -> Abstraction;

    /// Sets how the fingerprint treats absolute time. If it is abstracted away, the fingerprint
    /// uses timestamps relative to the current time. Not affected by undo.
    fn set_clock_abstraction(&mut self, clock: Abstraction);

    /// Returns the value set by [`set_clock_abstraction`](Self::set_clock_abstraction).
    fn clock_abstraction(&self) -> Abstraction;

    /// Records that code outside the server has observed the absolute time.
    fn mark_clock_observed(&mut self);

    /// Returns whether the fingerprint currently uses timestamps relative to the current time.
    fn uses_relative_time(&self) -> bool;
}

/// Hashes the state under another numbering of its sessions, for symmetry reduction.
pub trait RenameSessions {
    /// Returns the fingerprint that the state would have if its sessions were renumbered. The result
    /// is meaningful only if programs observe neither session IDs nor anything derived from them;
    /// see [`Reduce::exposes_session_ids`].
    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> u128;

    /// Returns a hash of the session's role in the server state that does not depend on session
    /// numbering. `alone` maps this session to 1 and all others to 0. The better the hash
    /// distinguishes different sessions, the more symmetric states are recognized.
    fn session_color(&mut self, session: SessionId, alone: &Renaming) -> u128;
}

/// Identifies frequent responses by number, so that the explorer need not compare them.
pub trait InternResponses {
    /// Like [`Database::submit`], but may return the response by number. A caller that has seen
    /// the number before need not inspect the response again.
    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult;

    /// Returns the interned response with this number.
    fn interned_response(&self, number: u32) -> Response;
}

/// Reuses the result of a step that was already executed in an equal state.
pub trait Memoize {
    /// Sets the memoization mode and clears the memo table. `sessions` is the number of sessions
    /// open at that point. Only marks of the current state and of earlier states remain valid
    /// across this call.
    fn set_memo_mode(&mut self, memory: MemoMode, sessions: u8);

    /// Returns the number of steps that were requested, and the number that were executed.
    fn memo_stats(&self) -> (u64, u64);

    /// Calls `work` with the underlying server, which executes every step. `work` must undo them.
    fn bypass(&mut self, work: &mut dyn FnMut(&mut BoxedEngine));
}

/// A complete simulated server. It is implemented for every type that has all six traits.
///
/// A method on which soundness depends has no default, so a wrapper that forgets to forward it does
/// not compile.
pub trait Engine:
    Database + Configure + Plans + Audit + Backtrack + Reduce + Debug + 'static
{
    /// Returns a copy of the server as a trait object.
    fn clone_boxed(&self) -> BoxedEngine;
}

impl<T> Engine for T
where
    T: Database + Configure + Plans + Audit + Backtrack + Reduce + Clone + Debug + 'static,
{
    fn clone_boxed(&self) -> BoxedEngine {
        Box::new(self.clone())
    }
}

/// The operations of [`OrderAndTime`] on any server. Without that capability, row order and time are
/// always part of the state.
impl dyn Engine {
    /// See [`OrderAndTime::set_row_order`].
    pub fn set_row_order(&mut self, order: Abstraction) {
        if let Some(server) = self.order_and_time() {
            server.set_row_order(order);
        }
    }

    /// See [`OrderAndTime::row_order`].
    pub fn row_order(&mut self) -> Abstraction {
        self.order_and_time()
            .map_or(Abstraction::Exact, |server| server.row_order())
    }

    /// See [`OrderAndTime::set_clock_abstraction`].
    pub fn set_clock_abstraction(&mut self, clock: Abstraction) {
        if let Some(server) = self.order_and_time() {
            server.set_clock_abstraction(clock);
        }
    }

    /// See [`OrderAndTime::clock_abstraction`].
    pub fn clock_abstraction(&mut self) -> Abstraction {
        self.order_and_time()
            .map_or(Abstraction::Exact, |server| server.clock_abstraction())
    }

    /// See [`OrderAndTime::uses_relative_time`].
    #[inline]
    pub fn uses_relative_time(&mut self) -> bool {
        self.order_and_time()
            .is_some_and(|server| server.uses_relative_time())
    }
}

/// A simulated server of any type.
///
/// The explorer uses dynamic dispatch so that it is compiled once, in its own crate and with that
/// crate's optimization level, instead of once per server in every test binary.
pub type BoxedEngine = Box<dyn Engine>;

impl Clone for BoxedEngine {
    fn clone(&self) -> BoxedEngine {
        (**self).clone_boxed()
    }
}

/// Implements [`Audit::query`] by running the query in a temporary session and undoing its effects.
///
/// # Errors
/// The query's own error, or `unsupported` if it is not a read-only query, or if it waits for a
/// lock and reads uncommitted state.
pub fn query_committed<D: Database + Backtrack>(
    db: &mut D,
    query: StatementId,
    args: &[Value],
) -> Result<Vec<Row>, DbError> {
    let mark = db.mark();
    let mut terminated = Vec::new();
    let progress = loop {
        // Use a temporary session that is undone afterwards.
        let before = db.mark();
        let session = db.connect(None);
        let request = Request::Exec(query, args.into());
        let (progress, saw_uncommitted) = uncommitted::track(|| db.submit(session, &request));
        if let Progress::Done(Response::Exec(Ok(result))) = &progress
            && !is_query_result(result)
        {
            let error = DbError::unsupported("a property that changes data", None);
            break Progress::Done(Response::Exec(Err(error)));
        }
        if saw_uncommitted && !terminated.is_empty() {
            break Progress::Blocked;
        }
        if saw_uncommitted || progress != Progress::Blocked {
            break progress;
        }
        let own_wait = db
            .waits()
            .into_iter()
            .filter(|wait| wait.session == session);
        let Some(blocker) = own_wait
            .flat_map(|wait| wait.blockers)
            .find(|b| !terminated.contains(b))
        else {
            break progress;
        };
        db.undo_to(before);
        db.terminate(blocker);
        terminated.push(blocker);
    };
    db.undo_to(mark);
    match progress {
        Progress::Done(Response::Exec(result)) => Ok(result?.rows.to_vec()),
        Progress::Done(Response::Batch(_)) => unreachable!("the request was a single statement"),
        Progress::Blocked | Progress::Paused => Err(DbError::unsupported(
            "a property's query that waits for a lock",
            None,
        )),
    }
}

/// Returns whether a result comes from a query, and not from a command or a write.
fn is_query_result(result: &QueryResult) -> bool {
    result.tag.starts_with("SELECT")
        || (!result.columns.is_empty() && !Verb::of_tag(&result.tag).is_write())
}
