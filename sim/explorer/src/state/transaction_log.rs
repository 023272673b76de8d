//! The *log* of each process: its committed transactions, made of statements and their responses.
//! Rolled-back transactions are omitted. `property::serializability` looks for a serial order of
//! the logged transactions that gives the same responses.
//!
//! The committed transactions cannot be derived from the resulting state, so the logs are part of
//! the explored state. Two executions stay distinct as long as their responses differ, and no
//! response is lost. Each process has its own log, so commuting steps produce the same logs and the
//! other reductions still apply. Symmetry reduction is disabled.
//!
//! The server reports where transactions end. A log cannot be split within a request. If one
//! request contains several transactions, as a multi-statement script can, or one transaction
//! starts the next, as with `COMMIT AND CHAIN`, they are logged as one unit.

use std::hash::Hash;

use rowlock_engine::database::{BoxedEngine, Progress, Request, Response};
use rowlock_engine::trace::{TraceEvent, TraceLevel, VolatileInputs};
use rowlock_engine::world::Digest;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::SessionId;
use rowlock_model::{ErrorClass, Guarantee};
use rustc_hash::FxHashMap;

use super::global::{GlobalState, PathAbort};
use super::hash::{Digests, digest_of, mix};

/// The id of an interned log, which is a list of statements or of committed transactions. Id 0 is
/// the empty log.
pub(crate) type LogId = u32;

/// One statement of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LoggedStatement {
    pub(crate) request: u32,
    pub(crate) response: u32,
    /// The time at which the statement started.
    pub(crate) start_micros: i64,
    /// The time of its response.
    pub(crate) end_micros: i64,
    pub(crate) volatile_inputs: VolatileInputs,
}

/// A unit of one session's work that runs without interleaving in a serial execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transaction {
    pub(crate) session: SessionId,
    steps: LogId,
    /// Whether the unit is not exactly one transaction: it spans several, or contains a
    /// multi-statement script that a concurrency error stopped halfway. If no serial order exists
    /// for a log with such a unit, the verdict is `unsupported` instead of a violation.
    pub(crate) is_inexact: bool,
    /// Whether the session closes afterwards.
    pub(crate) closes: bool,
}

/// A transaction with its statements.
pub(crate) type LoggedTransaction = (Transaction, Vec<LoggedStatement>);

/// A session's log of its open transaction, and its in-flight request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SessionLog {
    log: LogId,
    /// The id of the in-flight request plus 1, or 0 if there is none.
    pending_request: u32,
    /// The start time of that request. It is not hashed, because the server's state includes it.
    start_micros: i64,
    volatile_inputs: VolatileInputs,
    /// Whether the session has committed or rolled back since this log of its statements was
    /// started.
    ends: TransactionEnds,
    /// Whether the session still held locks after its last transaction.
    keeps_locks: bool,
}

/// Records whether a session has committed or rolled back during the statements in its
/// `SessionLog`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct TransactionEnds {
    committed: bool,
    rolled_back: bool,
    /// Whether the logged statements are not exactly one transaction: they span several, or include
    /// a script that a concurrency error stopped halfway. See [`Transaction::is_inexact`].
    is_inexact: bool,
}

impl TransactionEnds {
    fn add(&mut self, commits: bool) {
        self.is_inexact |= self.committed || self.rolled_back;
        self.committed |= commits;
        self.rolled_back |= !commits;
    }
}

enum UndoEntry {
    Session(usize, SessionLog),
    Process(usize, LogId),
}

/// Interns values as integer ids.
#[derive(Debug)]
pub(crate) struct Interner<T> {
    /// The values, by id.
    pub(crate) list: Vec<T>,
    ids: FxHashMap<T, u32>,
    digests: Digests,
}

impl<T: Clone + Eq + Hash> Interner<T> {
    fn new() -> Interner<T> {
        Interner {
            list: Vec::new(),
            ids: FxHashMap::default(),
            digests: Digests::default(),
        }
    }

    /// Returns the id of `value`, adding it if it is new. The digest of a new value is computed
    /// from `content`, which must be the value with each interned id in it replaced by that id's
    /// digest. The digest then does not depend on the order of interning.
    fn intern(&mut self, value: T, content: &impl Hash) -> u32 {
        if let Some(existing) = self.ids.get(&value) {
            return *existing;
        }
        let number = self.list.len() as u32;
        self.list.push(value.clone());
        self.ids.insert(value, number);
        self.digests.push(digest_of(content));
        number
    }

    /// Returns the digest of a log, which is 0 for the empty one.
    fn log_digest(&self, log: LogId) -> u128 {
        log.checked_sub(1).map_or(0, |id| self.digests.get(id))
    }
}

/// The transaction logs of all processes.
pub(crate) struct TransactionLogs {
    /// A copy of the initial database, with the sessions open.
    pub(crate) initial_db: BoxedEngine,
    pub(crate) requests: Interner<Request>,
    pub(crate) responses: Interner<Response>,
    /// Statement logs as linked lists of (prefix, statement), with ids starting at 1.
    steps: Interner<(LogId, LoggedStatement)>,
    /// Transaction logs as linked lists of (prefix, transaction), with ids starting at 1.
    transactions: Interner<(LogId, Transaction)>,
    sessions: Vec<SessionLog>,
    processes: Vec<LogId>,
    journal: Vec<UndoEntry>,
    hash: u128,
    /// The cached results of the serializability check, by [`key`](Self::key): a description of the
    /// violation, or `None` if there is a serial order.
    pub(crate) cache: FxHashMap<(Vec<LogId>, u128), Option<String>>,
    /// The connection that received a response in the current step, and that response.
    last_response: Option<(usize, Response)>,
}

const SESSION: u64 = 0x7365_7231;
const PROCESS: u64 = 0x7365_7232;

impl SessionLog {
    fn hash(self, at: usize, steps: &Interner<(LogId, LoggedStatement)>) -> u128 {
        let key_of = |open: SessionLog| {
            let log = steps.log_digest(open.log);
            (log, open.volatile_inputs, open.ends, open.keeps_locks)
        };
        if key_of(self) == key_of(SessionLog::default()) {
            return 0;
        }
        let mut digest = Digest::new(SESSION);
        (at, key_of(self)).hash(&mut digest);
        digest.finish128()
    }
}

impl TransactionLogs {
    pub(crate) fn new(start: BoxedEngine, processes: usize) -> TransactionLogs {
        TransactionLogs {
            initial_db: start,
            requests: Interner::new(),
            responses: Interner::new(),
            steps: Interner::new(),
            transactions: Interner::new(),
            sessions: Vec::new(),
            processes: vec![0; processes],
            journal: Vec::new(),
            hash: 0,
            cache: FxHashMap::default(),
            last_response: None,
        }
    }

    pub(crate) fn mark(&self) -> usize {
        self.journal.len()
    }

    pub(crate) fn undo_to(&mut self, mark: usize) {
        while self.journal.len() > mark {
            match self.journal.pop() {
                Some(UndoEntry::Session(at, old)) => self.put_session(at, old),
                Some(UndoEntry::Process(at, old)) => self.put_process(at, old),
                None => break,
            }
        }
    }

    pub(crate) fn hash(&self) -> u128 {
        self.hash
    }

    /// Makes the serial executions use the same plans as the concurrent one.
    pub(crate) fn use_plans(&mut self, plans: &[PlanChoice]) {
        self.initial_db.use_plans(plans);
        self.cache.clear();
    }

    /// Returns whether two different requests or responses have had the same digest. The hash of
    /// the logs then depends on the order in which the search first saw them.
    pub(crate) fn is_order_dependent(&self) -> bool {
        self.requests.digests.has_collision || self.responses.digests.has_collision
    }

    fn put_session(&mut self, at: usize, new: SessionLog) {
        let old = std::mem::replace(&mut self.sessions[at], new);
        self.hash = self.hash.wrapping_sub(old.hash(at, &self.steps));
        self.hash = self.hash.wrapping_add(new.hash(at, &self.steps));
    }

    fn put_process(&mut self, at: usize, new: LogId) {
        let old = std::mem::replace(&mut self.processes[at], new);
        let [old, new] = [old, new].map(|log| self.transactions.log_digest(log));
        let change = new
            .wrapping_sub(old)
            .wrapping_mul(mix(PROCESS, at as u64, 0) | 1);
        self.hash = self.hash.wrapping_add(change);
    }

    fn set_session(&mut self, at: usize, new: SessionLog) {
        if self.sessions.len() <= at {
            self.sessions.resize(at + 1, SessionLog::default());
        }
        if self.sessions[at] != new {
            self.journal.push(UndoEntry::Session(at, self.sessions[at]));
            self.put_session(at, new);
        }
    }

    fn set_process(&mut self, at: usize, new: LogId) {
        self.journal
            .push(UndoEntry::Process(at, self.processes[at]));
        self.put_process(at, new);
    }

    fn session(&self, at: usize) -> SessionLog {
        self.sessions.get(at).copied().unwrap_or_default()
    }

    /// Records that a request was sent on a connection.
    pub(crate) fn record_request(&mut self, conn: usize, request: &Request, start_micros: i64) {
        let pending_request = self.requests.intern(request.clone(), request) + 1;
        let old = self.session(conn);
        self.set_session(
            conn,
            SessionLog {
                pending_request,
                start_micros,
                ..old
            },
        );
    }

    /// Returns whether a session has committed work that is not in the log of its process yet.
    pub(crate) fn has_unlogged_commit(&self) -> bool {
        self.sessions.iter().any(|open| open.ends.committed)
    }

    /// Returns the key under which the result of the serializability check is cached: the log of
    /// each process, and a hash of the final `rows`.
    pub(crate) fn key(&self, rows: &impl Hash) -> (Vec<LogId>, u128) {
        let mut digest = Digest::new(SESSION);
        rows.hash(&mut digest);
        (self.processes.clone(), digest.finish128())
    }

    /// Returns the log of each process, oldest transaction first.
    pub(crate) fn logs(&self) -> Vec<Vec<LoggedTransaction>> {
        let with_statements = |t: Transaction| (t, Self::collect_list(&self.steps.list, t.steps));
        let log = |id: &LogId| {
            let transactions = Self::collect_list(&self.transactions.list, *id);
            transactions.into_iter().map(with_statements).collect()
        };
        self.processes.iter().map(log).collect()
    }

    /// Returns the process of each logged transaction, in the order of their commits.
    pub(crate) fn commit_order(&self) -> Vec<usize> {
        let process = |entry: &UndoEntry| match entry {
            UndoEntry::Process(process, _) => Some(*process),
            UndoEntry::Session(..) => None,
        };
        self.journal.iter().filter_map(process).collect()
    }

    /// Returns the items of the linked list that ends at `last`, oldest first.
    fn collect_list<T: Copy>(list: &[(LogId, T)], mut last: LogId) -> Vec<T> {
        let mut found = Vec::new();
        while last > 0 {
            let (before, value) = list[last as usize - 1];
            found.push(value);
            last = before;
        }
        found.reverse();
        found
    }
}

/// Returns whether a request failed because of concurrency, so that it would not fail when run
/// alone.
fn is_concurrency_error(response: &Response) -> bool {
    response.error().is_some_and(|error| {
        matches!(
            error.class,
            ErrorClass::Serialization
                | ErrorClass::Deadlock
                | ErrorClass::Contention
                | ErrorClass::Cancelled
                | ErrorClass::TransactionAborted
                | ErrorClass::ConnectionLost
        )
    })
}

/// Creates the `unsupported` result for a run whose serializability cannot be checked because it
/// uses `feature`.
pub(crate) fn unsupported(feature: &str) -> PathAbort {
    let guarantee = Guarantee::Serializable;
    PathAbort::unsupported(format!(
        "the guarantee `{guarantee}` cannot be checked with {feature}; use the guarantee `no race` \
         instead"
    ))
}

pub(crate) const INEXACT: &str = "several transactions in one script, `CALL` or chain, or a script \
    that stopped halfway, because Rowlock cannot split these when it looks for an equivalent run \
    with one transaction at a time";

impl GlobalState {
    /// Starts logging committed transactions. Must be called before the processes start.
    pub(crate) fn enable_transaction_logs(&mut self) {
        let start = self.db.clone();
        self.state.serial = Some(Box::new(TransactionLogs::new(
            start,
            self.config.actors.len(),
        )));
        self.config.trace_level = self.config.trace_level.max(TraceLevel::Transactions);
    }

    /// Records the response if the server has completed a session's request.
    pub(crate) fn record_progress(&mut self, conn: usize, progress: &Progress) {
        if let (Some(serial), Progress::Done(response)) = (&mut self.state.serial, progress) {
            serial.last_response = Some((conn, response.clone()));
        }
    }

    /// Updates the logs with the last step's response and with the transactions and sessions that
    /// it ended.
    pub(crate) fn extend_logs(&mut self) -> Result<(), PathAbort> {
        let Some(mut serial) = self.state.serial.take() else {
            return Ok(());
        };
        let mut last_response = serial.last_response.take();
        let extended = (0..self.state.connections.len()).try_for_each(|at| {
            let mut open = serial.session(at);
            self.log_traces(&mut serial, at, &mut open)?;
            if let Some((_, response)) = last_response.take_if(|(conn, _)| *conn == at) {
                self.log_response(&mut serial, at, &mut open, response);
            }
            if self.db.is_terminated(self.server_id(at)) {
                self.log_end(&mut serial, at, std::mem::take(&mut open))?;
            }
            serial.set_session(at, open);
            Ok(())
        });
        self.state.serial = Some(serial);
        extended
    }

    fn log_traces(
        &self,
        serial: &mut TransactionLogs,
        at: usize,
        open: &mut SessionLog,
    ) -> Result<(), PathAbort> {
        let server = self.server_id(at);
        let request = open
            .pending_request
            .checked_sub(1)
            .map(|number| &serial.requests.list[number as usize]);
        let mut is_ahead = match request {
            Some(Request::Batch(text)) => !text.trim().trim_end_matches(';').contains(';'),
            _ => true,
        };
        for (_, trace) in self.traces.iter().filter(|(of, _)| *of == server) {
            match trace {
                TraceEvent::Committed(_) => open.ends.add(true),
                TraceEvent::RolledBack => open.ends.add(false),
                TraceEvent::ImplicitCommit if std::mem::take(&mut is_ahead) && open.log != 0 => {
                    self.log_commit(serial, at, open, false);
                }
                TraceEvent::Prepared(_) => return Err(unsupported("PREPARE TRANSACTION")),
                TraceEvent::Started(micros) => open.start_micros = *micros,
                TraceEvent::Routed(backend) => open.volatile_inputs.backend = Some(*backend),
                TraceEvent::RandomDraw(drawn) => {
                    open.volatile_inputs.drawn = open.volatile_inputs.drawn.or(Some(*drawn))
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn log_response(
        &self,
        serial: &mut TransactionLogs,
        at: usize,
        open: &mut SessionLog,
        response: Response,
    ) {
        let Some(request) = std::mem::take(&mut open.pending_request).checked_sub(1) else {
            return;
        };
        let server = self.server_id(at);
        let is_connected = !self.db.is_terminated(server);
        let volatile_inputs = std::mem::take(&mut open.volatile_inputs);
        let is_undone = open.ends.rolled_back || response.error().is_some();
        let is_partial =
            matches!(&response, Response::Batch(Ok(batch)) if !batch.replies.is_empty());
        open.ends.is_inexact |= is_concurrency_error(&response) && is_partial;
        if !is_concurrency_error(&response) || is_partial {
            let step = LoggedStatement {
                request,
                response: serial.responses.intern(response.clone(), &response),
                start_micros: open.start_micros,
                end_micros: self.db.now_micros(),
                volatile_inputs,
            };
            let content = (
                serial.steps.log_digest(open.log),
                serial.requests.digests.get(step.request),
                serial.responses.digests.get(step.response),
                (step.start_micros, step.end_micros, volatile_inputs),
            );
            open.log = serial.steps.intern((open.log, step), &content) + 1;
        }
        if is_connected && self.db.has_transaction(server) {
            return;
        }
        if open.ends.committed || !is_undone {
            self.log_commit(serial, at, open, false);
        }
        *open = SessionLog {
            keeps_locks: if is_connected {
                !self.db.held_resources(server).is_empty()
            } else {
                open.keeps_locks
            },
            ..SessionLog::default()
        };
    }

    /// Commits the statements that a session has logged so far, by appending them to the log of its
    /// process as one transaction.
    fn log_commit(
        &self,
        serial: &mut TransactionLogs,
        at: usize,
        open: &mut SessionLog,
        closes: bool,
    ) {
        let process = usize::from(self.state.connections[at].process);
        let transaction = Transaction {
            session: self.server_id(at),
            steps: std::mem::take(&mut open.log),
            is_inexact: std::mem::take(&mut open.ends).is_inexact,
            closes,
        };
        let before = serial.processes[process];
        let content = (
            serial.transactions.log_digest(before),
            serial.steps.log_digest(transaction.steps),
            (transaction.session, transaction.is_inexact, closes),
        );
        let after = serial.transactions.intern((before, transaction), &content) + 1;
        serial.set_process(process, after);
    }

    /// Handles the end of a session, which discards its uncommitted work and releases its locks.
    fn log_end(
        &self,
        serial: &mut TransactionLogs,
        at: usize,
        mut open: SessionLog,
    ) -> Result<(), PathAbort> {
        if open.ends.committed && open.pending_request != 0 {
            return Err(unsupported(INEXACT));
        }
        if open.ends.committed {
            self.log_commit(serial, at, &mut open, true);
        } else if open.keeps_locks {
            self.log_commit(serial, at, &mut SessionLog::default(), true);
        }
        Ok(())
    }
}
