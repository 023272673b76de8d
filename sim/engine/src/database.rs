//! What the explorer sees of a simulated database server.
//!
//! The server is a value that changes only through the calls of [`Database`], can be put back
//! to an earlier [`Mark`], and knows its own canonical fingerprint and the footprint of its last
//! step. Everything above it (processes, clients, faults, budgets) belongs to the explorer.

use std::fmt::Debug;
use std::sync::Arc;

use rowlock_model::schedule::{Granularity, SessionId};
use rowlock_model::{BatchResult, DbError, Dialect, Isolation, QueryResult, Row, Value};

use crate::trace::{Tracer, VolatileInputs};
use crate::uncommitted;
pub use crate::world::Renaming;

/// A position in the undo log of a [`Database`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub usize);

/// A statement text that was prepared once; cheap to copy and to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StatementId(pub u32);

/// What a session is asked to run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// One prepared statement with its arguments.
    Exec(StatementId, Arc<[Value]>),
    /// A script sent as one message: implicit transaction rules of the server apply.
    Batch(Arc<str>),
}

/// The answer to a [`Request`], of the matching kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// To [`Request::Exec`].
    Exec(Result<QueryResult, DbError>),
    /// To [`Request::Batch`]; `Err` only when the connection is gone.
    Batch(Result<BatchResult, DbError>),
}

impl Response {
    /// The error, of the statement or of the script.
    pub fn error(&self) -> Option<&DbError> {
        match self {
            Response::Exec(Err(error)) | Response::Batch(Err(error)) => Some(error),
            Response::Batch(Ok(batch)) => batch.error.as_ref(),
            Response::Exec(Ok(_)) => None,
        }
    }
}

/// How far a session got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The request is answered; the session is idle, or gone after a fatal error.
    Done(Response),
    /// The session waits; it may appear in [`Database::pending`] later.
    Blocked,
    /// The session pauses before a row lock ([`Granularity::Row`]); it can go on at any time.
    Paused,
}

/// What became of a request, where the server may answer by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubmitResult {
    /// It is answered, without an error, with what [`Database::known_answer`] has under this number.
    Interned(u32),
    /// Anything else.
    Other(Progress),
}

/// Something that the server may do by itself, without a client asking.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ServerEvent {
    /// A waiting session was granted what it waits for and goes on. Several at once: open order.
    Resume(SessionId),
    /// A session that pauses before a row lock goes on. What comes next is open: nothing has to.
    Continue(SessionId),
    /// A pooler in front of the server gives the transaction of this session one of its server
    /// connections, by its place from 0.
    Route(SessionId, u8),
    /// The deadlock check of a waiting session would find a cycle through itself now.
    Deadlock(SessionId),
    /// A server timer of this session is due at the present time.
    Expire(SessionId),
}

/// Why a session waits, for schedules and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    /// The session that waits.
    pub session: SessionId,
    /// The sessions that it waits for, ascending, as `pg_blocking_pids` would give them.
    pub blockers: Vec<SessionId>,
    /// What it waits on, for a person: `row job (0,1)`, `transaction of session 2`, `advisory 7`.
    pub object: String,
    /// Granted already, but not yet resumed.
    pub granted: bool,
}

/// Where a session pauses, for schedules and reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The session.
    pub session: SessionId,
    /// The row that it will lock next, for a person: `job (0,1)`.
    pub before: String,
}

/// The objects that one step read and wrote, as 64-bit names. Two steps of different sessions that
/// do not conflict commute: same state, same answers, same footprints.
///
/// Names below [`Footprint::SHARED_BELOW`] are things of the whole server (the order of commits, the
/// clock, the schema) that everybody writes: two processes that meet there do not contend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Footprint {
    /// Objects read, ascending, without those written.
    pub reads: Vec<u64>,
    /// Objects written, ascending.
    pub writes: Vec<u64>,
}

impl Footprint {
    /// See [`Footprint`].
    pub const SHARED_BELOW: u64 = 0x400;

    /// Whether the two steps depend on each other.
    pub fn conflicts(&self, other: &Footprint) -> bool {
        intersects(&self.writes, &other.writes)
            || intersects(&self.writes, &other.reads)
            || intersects(&self.reads, &other.writes)
    }
}

fn intersects(a: &[u64], b: &[u64]) -> bool {
    let (mut i, mut j) = (0, 0);
    while i < a.len() && j < b.len() {
        match a[i].cmp(&b[j]) {
            std::cmp::Ordering::Less => i += 1,
            std::cmp::Ordering::Greater => j += 1,
            std::cmp::Ordering::Equal => return true,
        }
    }
    false
}

/// Whether something counts that few programs can see: the order in which tables keep their rows, or
/// what time it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Abstraction {
    /// It is part of the state.
    #[default]
    Exact,
    /// So it is, and the server notes where some program has seen it.
    ExactTracked,
    /// It is part of the state only where some program has seen it.
    UntilObserved,
    /// It is no part of the state, whoever sees it. Wrong, for tests that must then fail.
    AlwaysUnsound,
}

/// Whether a server looks up what it did before in an equal state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoMode {
    /// It does not.
    #[default]
    Off,
    /// It does.
    On,
    /// It does not look at the state. Wrong, for tests that must then fail.
    IgnoreState,
}

/// One simulated database server. Sessions are numbered from 0 in the order of [`connect`](Self::connect).
pub trait Database {
    /// Which product this behaves like.
    fn dialect(&self) -> Dialect;

    /// Opens a session whose default isolation level is `isolation` (the server's default if `None`).
    fn connect(&mut self, isolation: Option<Isolation>) -> SessionId;

    /// The client of a session says its name while it connects (PostgreSQL: `application_name`).
    /// Servers that know no such thing ignore it.
    fn set_client_name(&mut self, session: SessionId, name: &str);

    /// A client connects: [`connect`](Self::connect) and [`name_client`](Self::name_client). Behind a
    /// pooler this is a session of the pooler.
    fn connect_client(&mut self, isolation: Option<Isolation>, name: &str) -> SessionId;

    /// Prepares a text: parsed once, planned when first run and again when the catalogue changes.
    /// Unsupported or wrong texts are accepted here and answered with their error when run, as a
    /// server would.
    fn prepare(&mut self, sql: &str) -> StatementId;

    /// The text that was prepared as `statement`.
    fn text(&self, statement: StatementId) -> Arc<str>;

    /// Gives a request to an idle session and runs it until it is answered or waits. A session that
    /// is gone answers with the error that ended it.
    ///
    /// # Panics
    /// If the session is busy; the explorer must not do that.
    fn submit(&mut self, session: SessionId, request: &Request) -> Progress;

    /// Carries out one internal event that [`pending`](Self::pending) listed.
    fn apply_event(&mut self, event: ServerEvent) -> Progress;

    /// Everything that the server may do by itself now, ascending.
    fn pending(&self, out: &mut Vec<ServerEvent>);

    /// Ends a session from the server's side: rollback, all its locks released, its request (if one
    /// is running or waiting) abandoned. Used for kills, and for clients whose loss is noticed.
    fn terminate(&mut self, session: SessionId);

    /// Whether the session has a request that is running or waiting.
    fn is_busy(&self, session: SessionId) -> bool;

    /// Whether the session is gone (terminated, or ended by a fatal error).
    fn is_terminated(&self, session: SessionId) -> bool;

    /// Who waits for whom, ascending by session.
    fn waits(&self) -> Vec<Wait>;

    /// Where sessions pause, ascending by session.
    fn pauses(&self) -> Vec<Pause>;

    /// What the server told besides the last answer of a session, as a line (`mysql_info`); empty if
    /// nothing, `None` where that is not known.
    fn info(&self, session: SessionId) -> Option<String>;

    /// The server's clock: microseconds since 1970-01-01 00:00:00 UTC.
    fn now_micros(&self) -> i64;

    /// Moves the server's clock forward to `now_micros`.
    fn set_now_micros(&mut self, now_micros: i64);

    /// Instants after now at which something could change by time alone: server timers, and values
    /// of time-typed columns (a lease's expiry). Unsorted, may repeat.
    fn deadlines(&self, out: &mut Vec<i64>);

    /// Whether a timer of the server may end this session's statement, transaction or session at
    /// some time. A server that cannot tell says yes.
    fn has_timeouts(&self, session: SessionId) -> bool;
}

/// Server and connection options that a scenario sets before the search starts.
pub trait Configure {
    /// Clients that connect from now on do so through a pooler with so many server connections;
    /// 0: directly. Before the first client connects.
    ///
    /// # Errors
    /// There is no pooler in front of this server.
    fn set_pool_size(&mut self, size: u8) -> Result<(), DbError>;

    /// Server connections of the pooler in front of this server; 0: there is none.
    fn pool_size(&self) -> u8;

    /// Clients that connect from now on count the rows that an `UPDATE` matches, or those that it
    /// changes: `CLIENT_FOUND_ROWS` of MySQL and MariaDB. Other servers always count matched rows, and
    /// ignore it.
    fn set_found_rows(&mut self, found_rows: bool);

    /// What [`count_found_rows`](Self::count_found_rows) said last.
    fn counts_found_rows(&self) -> bool;

    /// Somebody may look at the server's own views (locks, sessions) at any time: from now on the
    /// server keeps what they show. Not undone. A database that keeps it anyway, or prepares texts
    /// that look at views, needs no telling.
    fn enable_system_views(&mut self);

    /// From now on statements pause, or do not pause, between two row locks. Not undone.
    ///
    /// # Errors
    /// The engine has no such points.
    fn set_granularity(&mut self, granularity: Granularity) -> Result<(), DbError>;
}

/// Read access for properties: committed data, held resources, and traces of reads and writes.
pub trait Audit {
    /// Whether a transaction block is open in a session: what it did so far is neither committed nor
    /// rolled back.
    fn has_transaction(&self, session: SessionId) -> bool;

    /// What a session that has nothing to do any more keeps from others, for a person: an open
    /// transaction, locks of the session.
    fn held_resources(&self, session: SessionId) -> Vec<String>;

    /// The same of the server connections of a pooler that work for nobody.
    fn pool_held_resources(&self) -> Vec<String>;

    /// The committed tables of users, each as a query may name it, in a fixed order; temporary ones
    /// left out.
    fn tables(&self) -> Vec<String>;

    /// Where the server tells what statements read and write; `None` if it cannot tell.
    fn tracer(&mut self) -> Option<&mut Tracer>;

    /// The next request of an idle session is given what one was given in another run, whose trace has told it.
    /// No other session has a transaction open.
    fn replay_inputs(&mut self, session: SessionId, chance: VolatileInputs);

    /// Runs a query on the committed state as of now, outside every session. For properties.
    ///
    /// A lock on a table does not keep it out: it is asked as if whoever is in the way were gone, which changes
    /// nothing that is committed.
    ///
    /// # Errors
    /// What the server would answer; `unsupported` if it waits and looks at more than what is committed.
    fn query(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError>;

    /// As [`query`](Self::query), for whoever asks only whether there is a row: the order of the rows
    /// does not count as seen.
    ///
    /// # Errors
    /// What the server would answer.
    fn query_unordered(&mut self, query: StatementId, args: &[Value]) -> Result<Vec<Row>, DbError>;

    /// A name for the committed state that [`query`](Self::query) can see: equal while no commit
    /// and no clock move happened. Lets a caller skip queries.
    fn committed_version(&self) -> u64;
}

/// The operations that a depth-first search needs: undo, state fingerprints and step footprints.
pub trait Backtrack {
    /// The present position in the undo log.
    fn mark(&self) -> Mark;

    /// Puts everything back to `mark`, sessions opened since included. Prepared texts stay.
    fn undo_to(&mut self, mark: Mark);

    /// The canonical fingerprint of the whole server state: equal for states that no client can
    /// tell apart (transaction ids by role, times relative to now where programs cannot see them).
    fn fingerprint(&mut self) -> u128;

    /// Everything that the fingerprint is made of, for whoever looks for a difference: the digest of each
    /// object, and the object for a person.
    fn fingerprint_parts(&self) -> Vec<(u128, String)>;

    /// What kind of object has this name in a footprint, for a person.
    fn object_kind(&self, name: u64) -> String;

    /// Which numbers new tables and indexes would get, if the fingerprint does not say. No client can tell, but
    /// the fingerprints and footprints of later steps follow from it.
    fn next_object_ids(&self) -> u64;

    /// Which rules the fingerprint and the footprints follow. It grows when a program turns out to
    /// see what programs normally cannot (a transaction id, say), and then what was recorded before
    /// is not to be compared with what is recorded after.
    fn rules_version(&self) -> u64;

    /// Which rules the fingerprint follows. Where it has changed, fingerprints taken before and after are not
    /// to be compared, nor the names in footprints.
    fn fingerprint_rules(&self) -> u64;

    /// Forgets the recorded footprint and records from now on; call before a step.
    fn begin_footprint(&mut self);

    /// Stops recording: steps whose footprint nobody asks for should not pay for it.
    fn end_footprint(&mut self);

    /// The footprint recorded since [`begin_footprint`](Self::begin_footprint).
    fn footprint(&self) -> Footprint;

    /// The same in place of `footprint`, whose memory a server may use again.
    fn footprint_into(&self, footprint: &mut Footprint);
}

/// Support for the state-space reductions: symmetry, abstraction of row order and time, and
/// memoization.
///
/// A server that does not support a reduction must return the conservative value that the method
/// documents. A wrong value here can make the search skip a violation.
pub trait Reduce {
    /// Whether the footprints of this engine were shown to be whole: random programs come to the same
    /// ends with and without leaving out what commutes. Unless they were, the explorer does not rely
    /// on them and tries every order.
    fn has_verified_footprints(&self) -> bool;

    /// What the order of rows counts for from now on. Not undone; a server whose rows have no order
    /// but that of their keys, or that cannot tell who sees it, ignores it.
    fn set_row_order(&mut self, order: Abstraction);

    /// See [`set_row_order`](Self::set_row_order).
    fn row_order(&self) -> Abstraction;

    /// What the time counts for from now on. Where it does not count, the fingerprint has all times
    /// relative to now. Not undone; a server that cannot tell who sees it ignores it.
    fn set_clock_abstraction(&mut self, clock: Abstraction);

    /// See [`set_clock`](Self::set_clock).
    fn clock_abstraction(&self) -> Abstraction;

    /// Somebody has seen what time it is, outside of the server.
    fn mark_clock_observed(&mut self);

    /// Whether the fingerprint has times relative to now at present.
    fn uses_relative_time(&self) -> bool;

    /// What the fingerprint would be if sessions had other numbers; `None` from a server that cannot
    /// tell, or in a state in which it cannot. Programs must not see the numbers then, nor anything
    /// that depends on them: see [`shows_sessions`](Self::shows_sessions).
    fn fingerprint_renamed(&mut self, renaming: &Renaming) -> Option<u128>;

    /// A hash of how a session stands in the server, whatever numbers it and others have; `alone`
    /// gives it the number 1 and all others 0. The better it tells apart sessions that differ, the
    /// more symmetric states are recognised.
    fn session_color(&mut self, session: SessionId, alone: &Renaming) -> u128;

    /// Whether some text that was prepared or run may tell sessions apart by their numbers or the
    /// names of their clients.
    fn exposes_session_ids(&self) -> bool;

    /// Whether a search looks up what this server did before in an equal state, instead of asking it again.
    /// What a step answers, touches and leaves must follow from the [`fingerprint`](Self::fingerprint),
    /// the names in its footprint included, and statements must cost more than to look them up.
    fn is_memoizable(&self) -> bool;

    /// Whether what was done in an equal state is looked up from now on; then so many sessions are open.
    /// What it knew is forgotten. No mark is valid on both sides of this call but those of the state in which it
    /// is made, and of those before. Most servers remember nothing.
    fn set_memo_mode(&mut self, memory: MemoMode, sessions: u8);

    /// How many steps were asked of a server that remembers, and how many it has carried out.
    fn memo_stats(&self) -> (u64, u64);

    /// As [`submit`](Self::submit). A server that gives few different answers may number them: whoever
    /// has seen a number before need not look at the answer again.
    fn submit_interned(&mut self, session: SessionId, request: &Request) -> SubmitResult;

    /// The answer that was given by number.
    fn interned_response(&self, number: u32) -> Response;
}

/// A complete simulated server. It is implemented for every type that has all five traits.
///
/// None of those traits has a default method, so a wrapper that forgets to forward one does not
/// compile.
pub trait Engine: Database + Configure + Audit + Backtrack + Reduce + Debug + 'static {
    /// Returns a copy of the server as a trait object.
    fn clone_boxed(&self) -> BoxedEngine;
}

impl<T> Engine for T
where
    T: Database + Configure + Audit + Backtrack + Reduce + Clone + Debug + 'static,
{
    fn clone_boxed(&self) -> BoxedEngine {
        Box::new(self.clone())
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
/// The query's own error, or `unsupported` if it waits for a lock and reads uncommitted state.
pub fn query_committed<D: Database + Backtrack>(
    db: &mut D,
    query: StatementId,
    args: &[Value],
) -> Result<Vec<Row>, DbError> {
    let mark = db.mark();
    let mut terminated = Vec::new();
    let progress = loop {
        // A session of its own that leaves no trace.
        let before = db.mark();
        let session = db.connect(None);
        let request = Request::Exec(query, args.into());
        let (progress, saw_uncommitted) = uncommitted::track(|| db.submit(session, &request));
        if saw_uncommitted && !terminated.is_empty() {
            break Progress::Blocked;
        }
        if saw_uncommitted || progress != Progress::Blocked {
            break progress;
        }
        let own = db
            .waits()
            .into_iter()
            .filter(|wait| wait.session == session);
        let Some(blocker) = own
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
        Progress::Done(Response::Batch(_)) => unreachable!("a statement was sent"),
        Progress::Blocked | Progress::Paused => Err(DbError::unsupported(
            "a property's query that waits for a lock",
            None,
        )),
    }
}
