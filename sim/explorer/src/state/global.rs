//! The global state of the model: one simulated server, and the processes and connections around
//! it.
//!
//! Everything outside the server is kept in small `Copy` records. Each change saves the old record
//! in an undo log and updates a 128-bit sum of hashes, so backtracking is cheap and the fingerprint
//! is maintained incrementally.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_engine::database::{BoxedEngine, Mark, MemoMode, Progress, Request, Response};
use rowlock_engine::interrupt;
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::verdict::{Bounds, SqlOwner, Unsupported};
use rowlock_model::{DbError, ErrorClass, Isolation};
use rustc_hash::FxHashMap;

use super::client_actions::SIGNALS_MAX;
use super::hash::mix;
use super::trie::{NodeId, PollContext, Trie};
use crate::error::ExploreError;
use crate::program::ProcessSpec;
use crate::property::dependency_graph::History;
use crate::property::monitor::DynMonitor;
use crate::property::serializability::SerializabilityChecker;
use crate::reduction::footprints::ExplorerObject;

/// The lifecycle phase of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Running,
    Done,
    Crashed,
}

/// The state of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessState {
    pub(crate) node: NodeId,
    pub(crate) phase: Phase,
    /// The number of rounds started. Counted only if rounds are bounded.
    pub(crate) rounds: u32,
    /// The number of its sleeps that have ended, up to the bound.
    pub(crate) sleeps: u32,
    /// For each of [`Actor::signals`], the number of occurrences that the process has not consumed,
    /// packed into one word.
    pub(crate) signals: u32,
    /// A copy of [`Node::sole_request`](super::trie::Node::sole_request) for its node, cached
    /// because every state reads it.
    pub(crate) sole_request: Option<u32>,
}

/// The client's view of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientState {
    /// The client believes that it is connected.
    Open,
    /// The client has received a connection-lost error.
    Lost,
    /// The client closed the connection or crashed.
    Closed,
}

/// The client side of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Connection {
    pub(crate) process: u8,
    /// The session's index within its process.
    pub(crate) local: u16,
    pub(crate) client: ClientState,
    /// The id of the in-flight request, if any.
    pub(crate) in_flight: Option<u32>,
    /// A delayed request that will reach the server although its client has received a connection
    /// error, as its key in [`GlobalState::late_requests`].
    pub(crate) late: Option<u64>,
}

/// A sleep in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) process: u8,
    pub(crate) request: u32,
    /// The server time at which the sleep ends.
    pub(crate) due: i64,
}

/// The remaining budgets for faults, clock advances and preemptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub(crate) struct Budget {
    pub(crate) crashes: u32,
    pub(crate) kills: u32,
    pub(crate) losses: u32,
    pub(crate) clock: u32,
    pub(crate) cancels: u32,
    pub(crate) preemptions: u32,
}

/// The previous state of a process or connection, with its index and hash. Nearly every step
/// changes one, so each kind has its own undo log and needs no dispatch on a tag.
#[derive(Clone, Copy, Debug)]
struct UndoEntry<T> {
    at: usize,
    state: T,
    hash: u128,
}

/// An undo record for any other change.
#[derive(Clone, Debug)]
enum JournalEntry {
    ConnectionAdded,
    Timers(Vec<Timer>),
    Monitor(u8, u32),
}

/// A position in the undo logs of the server and the explorer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GlobalMark {
    db: Mark,
    path: usize,
    journal: usize,
    processes: usize,
    connections: usize,
    /// Saved so that undoing needs no rehashing.
    hash: u128,
    budget: Budget,
    disconnected: usize,
    writers: usize,
    serial: usize,
    history: usize,
}

/// The reason why a path is aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathAbort {
    /// A property is violated.
    Violation { property: String, detail: String },
    /// A process uses a feature that the simulator does not support.
    Unsupported(Unsupported),
    /// The exploration itself failed.
    Error(ExploreError),
}

impl PathAbort {
    /// Creates an abort for an unsupported feature that is not tied to a statement.
    pub(crate) fn unsupported(feature: String) -> PathAbort {
        PathAbort::Unsupported(Unsupported {
            what: feature,
            sql: None,
            position: None,
            owner: None,
        })
    }

    /// Creates an abort for a failed property query.
    pub(crate) fn from_query_error(property: &str, error: DbError) -> PathAbort {
        PathAbort::from_sql_error(SqlOwner::Property(property.to_owned()), error)
    }

    /// Creates an abort for failed SQL that belongs to no process.
    pub(crate) fn from_sql_error(owner: SqlOwner, error: DbError) -> PathAbort {
        match error.class {
            ErrorClass::Unsupported => PathAbort::Unsupported(Unsupported {
                what: format!("{owner}: {}", error.message),
                sql: None,
                position: error.position,
                owner: Some(owner),
            }),
            _ => PathAbort::Error(ExploreError::Sql { owner, error }),
        }
    }
}

impl From<ExploreError> for PathAbort {
    fn from(error: ExploreError) -> PathAbort {
        PathAbort::Error(error)
    }
}

/// The effects of the last choice, recorded for monitors and schedules.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepEffects {
    pub(crate) process: Option<u8>,
    pub(crate) session: Option<u8>,
    /// The node and index of the request that was sent or completed.
    pub(crate) request: Option<(NodeId, usize)>,
    pub(crate) response: Option<Response>,
    pub(crate) waits: bool,
    pub(crate) pauses: bool,
    /// Nodes that processes entered.
    pub(crate) entered: Vec<(u8, NodeId)>,
    pub(crate) finished: bool,
}

/// The static configuration of one named process instance.
#[derive(Clone, Debug)]
pub(crate) struct Actor {
    pub(crate) name: Arc<str>,
    pub(crate) trie: usize,
    pub(crate) skew_micros: i64,
    pub(crate) isolation: Option<Isolation>,
    pub(crate) sessions: usize,
    pub(crate) cancellable: bool,
    pub(crate) connect: Option<Arc<str>>,
    pub(crate) reconnects: bool,
    pub(crate) is_external: bool,
    pub(crate) may_crash: bool,
    pub(crate) takes_notifications: bool,
    /// The signals that the process waits for.
    pub(crate) signals: Vec<Arc<str>>,
    /// The steps in which the process may wait forever.
    pub(crate) idle_steps: Vec<Arc<str>>,
}

/// Options that affect which choices are enabled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rules {
    /// Whether the server detects a crash immediately, making it one event instead of several.
    pub(crate) detect_crashes_immediately: bool,
    /// The maximum number of rounds per process, or 0 for no limit.
    pub(crate) rounds: u32,
    /// The number of sleeps that each process may finish without using the clock budget.
    pub(crate) sleeps: u32,
    /// Whether a statement is preempted only if its prefix conflicts with another enabled choice.
    pub(crate) prunes_preemptions: bool,
    /// Whether some process takes notifications.
    pub(crate) has_notifications: bool,
    /// Whether some process is an external program.
    pub(crate) has_programs: bool,
    /// Whether the bounds allow any clock advance other than the end of a sleep.
    pub(crate) has_clock_budget: bool,
}

/// The state of the whole system: the server, the processes, their connections and the monitors.
pub(crate) struct GlobalState {
    pub(crate) db: BoxedEngine,
    pub(crate) actors: Vec<Actor>,
    pub(crate) tries: Vec<Trie>,
    pub(crate) processes: Vec<ProcessState>,
    /// The node at which each process started.
    pub(crate) initial_nodes: Vec<NodeId>,
    pub(crate) connections: Vec<Connection>,
    pub(crate) timers: Vec<Timer>,
    pub(crate) budget: Budget,
    pub(crate) monitors: Vec<Box<dyn DynMonitor>>,
    pub(crate) monitor_states: Vec<u32>,
    /// For each monitor, whether it has reported its required event.
    pub(crate) occurred: Vec<bool>,
    pub(crate) rules: Rules,
    /// The server session id of connection 0. The setup may have used lower ids.
    pub(crate) first_session: u8,
    /// The delayed requests, by digest.
    pub(crate) late_requests: FxHashMap<u64, Request>,
    /// The choices that led to the current state.
    pub(crate) path: Vec<Choice>,
    journal: Vec<JournalEntry>,
    old_processes: Vec<UndoEntry<ProcessState>>,
    old_connections: Vec<UndoEntry<Connection>>,
    hash: u128,
    /// The hash of each process's state, independent of its index. Multiplied by the factor for the
    /// index, it is a term of the total hash.
    pub(crate) process_hashes: Vec<u128>,
    factors: Vec<u128>,
    /// Each connection's term of the total hash.
    connection_hashes: Vec<u128>,
    /// Whether the hash is updated when processes change. It is not needed unless states are
    /// counted.
    pub(crate) is_hashed: bool,
    /// The number of connections that are lost or closed.
    pub(crate) disconnected: usize,
    /// A cached time and its term of the fingerprint.
    now_hash: (i64, u128),
    /// Whether every process was declared with exactly one session.
    one_session_each: bool,
    pub(crate) effects: StepEffects,
    /// Whether to record [`StepEffects::response`].
    pub(crate) recording: bool,
    /// The number of statements submitted so far.
    pub(crate) statements: u64,
    /// The number of statements that blocked.
    pub(crate) waits: u64,
    pub(crate) contention: Contention,
    /// Whether a preemption has been enabled in some state.
    pub(crate) found_preemption: bool,
    /// Whether an error has named sessions, which rules out symmetry reduction.
    pub(crate) identity_observed: bool,
    /// Whether a process has read its name or drawn a random number.
    pub(crate) name_observed: bool,
    /// Whether a monitor has seen a name or a generated UUID in an event.
    pub(crate) event_has_identifier: bool,
    /// Whether a process has started a sleep that takes time.
    pub(crate) has_slept: bool,
    /// The programs that were idle while a deadline may have passed during the work of another
    /// process, with the longest such advance in microseconds. It is `i64::MAX` if one did pass.
    pub(crate) missed_deadline: BTreeMap<usize, i64>,
    /// The number of renamings that symmetry reduction has created, over all searches.
    pub(crate) renamings: Cell<u32>,
    /// Whether a process has read its clock and the server has been informed.
    pub(crate) clock_observed: bool,
    /// Whether to track footprints for [`GlobalState::take_footprint`].
    pub(crate) tracks_footprints: bool,
    /// The server's memoization mode during a stateful search.
    pub(crate) memo_mode: MemoMode,
    /// The explorer objects that the last choice accessed.
    pub(crate) touched: Vec<u64>,
    pub(crate) server_events: Vec<rowlock_engine::database::ServerEvent>,
    /// The logs of committed transactions, if serializability is checked.
    pub(crate) serial: Option<Box<SerializabilityChecker>>,
    /// The history of reads and writes, if anomalies are checked.
    pub(crate) history: Option<Box<History>>,
    /// Whether a finished process must have released all its resources.
    pub(crate) no_leak: bool,
    /// The level of tracing requested from the server.
    pub(crate) trace_level: TraceLevel,
    /// The trace events of the last step.
    pub(crate) traces: Vec<(SessionId, TraceEvent)>,
}

/// Tracks whether processes conflicted at all: one blocked, was aborted, or accessed an object that
/// another had written on the same path.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contention {
    pub(crate) found: bool,
    /// The objects written on the current path, each with the writing process.
    pub(crate) writers: Vec<(u64, u8)>,
}

const PROCESS: u64 = 1;
const CONNECTION: u64 = 2;
const TIMER: u64 = 3;
const BUDGET: u64 = 4;
const MONITOR: u64 = 5;
const NOW: u64 = 6;
/// The server's fingerprint is also a sum of hashes. This factor keeps the two sums from colliding.
const SERVER: u128 = 0x9e37_79b9_7f4a_7c15_d6e8_feb8_6659_fd93;

impl GlobalState {
    /// Creates the initial state and opens the sessions of all processes in declaration order.
    pub(crate) fn new(
        mut db: BoxedEngine,
        specs: &[ProcessSpec],
        bounds: &Bounds,
        monitors: Vec<Box<dyn DynMonitor>>,
        detect_crashes_immediately: bool,
    ) -> Result<GlobalState, PathAbort> {
        let total =
            |each: fn(&ProcessSpec) -> usize| specs.iter().map(each).fold(0, usize::saturating_add);
        let processes = total(|spec| spec.count);
        let sessions = total(|spec| spec.count.saturating_mul(spec.sessions));
        if processes > 200 || sessions > 200 {
            return Err(PathAbort::Error(ExploreError::TooMany(format!(
                "{processes} processes with {sessions} sessions; at most 200 of each"
            ))));
        }
        let mut actors = Vec::new();
        let mut tries = Vec::new();
        for spec in specs {
            for copy in 1..=spec.count {
                actors.push(Actor::new(spec, copy, tries.len())?);
            }
            tries.push(Trie::new(spec.program.clone(), db.dialect(), spec.sessions));
        }
        let mut connections = Vec::new();
        let mut base = None;
        for (process, actor) in actors.iter().enumerate() {
            for local in 0..actor.sessions {
                let id = open_session(&mut db, actor, local as u16)?;
                base.get_or_insert(id.0);
                connections.push(Connection::open(process, local as u16));
            }
        }
        let processes = vec![
            ProcessState {
                node: NodeId::NONE,
                phase: Phase::Running,
                rounds: 0,
                sleeps: 0,
                signals: 0,
                sole_request: None,
            };
            actors.len()
        ];
        let one_session_each = actors.iter().all(|actor| actor.sessions == 1);
        let has_notifications = actors.iter().any(|actor| actor.takes_notifications);
        let mut global = GlobalState {
            db,
            actors,
            tries,
            processes,
            initial_nodes: Vec::new(),
            connections,
            timers: Vec::new(),
            budget: Budget {
                crashes: bounds.crashes,
                kills: bounds.kills,
                losses: bounds.losses,
                clock: bounds.clock,
                cancels: bounds.cancels,
                // Each pass of the search sets this.
                preemptions: 0,
            },
            monitor_states: vec![0; monitors.len()],
            occurred: vec![false; monitors.len()],
            monitors,
            rules: Rules {
                detect_crashes_immediately,
                rounds: bounds.rounds,
                sleeps: bounds.sleeps,
                prunes_preemptions: false,
                has_notifications,
                has_programs: specs.iter().any(|spec| spec.external.is_some()),
                has_clock_budget: bounds.clock > 0,
            },
            first_session: base.unwrap_or(0),
            late_requests: FxHashMap::default(),
            path: Vec::new(),
            journal: Vec::new(),
            old_processes: Vec::new(),
            old_connections: Vec::new(),
            hash: 0,
            process_hashes: Vec::new(),
            factors: Vec::new(),
            connection_hashes: Vec::new(),
            is_hashed: true,
            disconnected: 0,
            now_hash: (0, mix(NOW, 0, 0)),
            one_session_each,
            effects: StepEffects::default(),
            recording: false,
            statements: 0,
            waits: 0,
            contention: Contention::default(),
            found_preemption: false,
            identity_observed: false,
            name_observed: false,
            event_has_identifier: false,
            has_slept: false,
            missed_deadline: BTreeMap::new(),
            renamings: Cell::new(0),
            clock_observed: false,
            tracks_footprints: false,
            memo_mode: MemoMode::Off,
            touched: Vec::new(),
            server_events: Vec::new(),
            serial: None,
            history: None,
            no_leak: false,
            trace_level: TraceLevel::Off,
            traces: Vec::new(),
        };
        global.recompute_hash();
        Ok(global)
    }

    /// Starts every process. Called once, before the search.
    pub(crate) fn start(&mut self) -> Result<(), PathAbort> {
        for process in 0..self.actors.len() {
            let context = self.poll_context(process);
            let trie = self.actors[process].trie;
            let root = self.tries[trie].root(0, &context, &mut *self.db)?;
            self.record_observations(trie, root);
            self.initial_nodes.push(root);
            self.enter(process, root)?;
        }
        Ok(())
    }

    pub(crate) fn poll_context(&self, process: usize) -> PollContext {
        let actor = &self.actors[process];
        PollContext {
            process,
            name: Arc::clone(&actor.name),
            now_micros: self.db.now_micros() + actor.skew_micros,
        }
    }

    /// Returns the server session id of a connection.
    #[inline]
    pub(crate) fn server_id(&self, conn: usize) -> SessionId {
        SessionId(self.first_session + conn as u8)
    }

    /// Returns the connection index of a server session.
    pub(crate) fn connection_index(&self, session: SessionId) -> usize {
        usize::from(session.0 - self.first_session)
    }

    /// Returns a range of indexes that contains all connections of a process. It may contain others
    /// too.
    #[inline]
    pub(crate) fn connection_range(&self, process: usize) -> std::ops::Range<usize> {
        match self.has_one_session_each() {
            true => process..process + 1,
            false => 0..self.connections.len(),
        }
    }

    /// Returns the connection that a process knows by the index `local`. This is the newest match,
    /// since lost harness sessions are replaced.
    #[inline]
    pub(crate) fn find_connection(&self, process: usize, local: u16) -> usize {
        if local == 0 && self.has_one_session_each() {
            return process;
        }
        self.connections
            .iter()
            .rposition(|conn| usize::from(conn.process) == process && conn.local == local)
            .expect("a process only sends requests on its own sessions")
    }

    #[inline]
    pub(crate) fn node(&self, process: usize) -> &super::trie::Node {
        self.tries[self.actors[process].trie].node(self.processes[process].node)
    }

    /// Returns the estimated memory usage of the tries in bytes. They grow in every search mode.
    pub(crate) fn bytes(&self) -> u64 {
        self.tries
            .iter()
            .map(|trie| trie.len() as u64 * 2_000)
            .sum()
    }

    /// Returns the name of a session: the process name, followed by a number if the process has
    /// several sessions.
    pub(crate) fn session_name(&self, conn: usize) -> Arc<str> {
        let Connection { process, local, .. } = self.connections[conn];
        let actor = &self.actors[usize::from(process)];
        match actor.sessions {
            1 if local == 0 => Arc::clone(&actor.name),
            _ => format!("{}/{}", actor.name, local + 1).into(),
        }
    }

    /// Returns the process that acts in a choice.
    #[inline]
    pub(crate) fn process_of(&self, choice: Choice) -> Option<usize> {
        match choice {
            Choice::Step(ProcessId(p), _)
            | Choice::Crash(ProcessId(p))
            | Choice::LoseConnection(ProcessId(p), ..)
            | Choice::Cancel(ProcessId(p), _) => Some(usize::from(p)),
            Choice::Resume(s)
            | Choice::Continue(s)
            | Choice::Route(s, _)
            | Choice::Deadlock(s)
            | Choice::Expire(s)
            | Choice::DetectDisconnect(s)
            | Choice::Kill(s)
            | Choice::RunLate(s) => self
                .connections
                .get(usize::from(s.0))
                .map(|conn| usize::from(conn.process)),
            Choice::Advance(_) => None,
            Choice::Preempt(run, _) => self.process_of(run.into()),
        }
    }

    #[inline]
    pub(crate) fn mark(&self) -> GlobalMark {
        GlobalMark {
            db: self.db.mark(),
            path: self.path.len(),
            journal: self.journal.len(),
            processes: self.old_processes.len(),
            connections: self.old_connections.len(),
            hash: self.hash,
            budget: self.budget,
            disconnected: self.disconnected,
            writers: self.contention.writers.len(),
            serial: self.serial.as_ref().map_or(0, |serial| serial.mark()),
            history: self.history.as_ref().map_or(0, |history| history.mark()),
        }
    }

    #[inline]
    pub(crate) fn undo_to(&mut self, mark: GlobalMark) {
        self.db.undo_to(mark.db);
        self.path.truncate(mark.path);
        self.contention.writers.truncate(mark.writers);
        if let Some(serial) = &mut self.serial {
            serial.undo_to(mark.serial);
        }
        if let Some(history) = &mut self.history {
            history.undo_to(mark.history);
        }
        self.hash = mark.hash;
        self.budget = mark.budget;
        self.disconnected = mark.disconnected;
        for entry in self.old_processes[mark.processes..].iter().rev() {
            self.processes[entry.at] = entry.state;
            self.process_hashes[entry.at] = entry.hash;
        }
        self.old_processes.truncate(mark.processes);
        // Restore connections before removing those that were added.
        for entry in self.old_connections[mark.connections..].iter().rev() {
            self.connections[entry.at] = entry.state;
            self.connection_hashes[entry.at] = entry.hash;
        }
        self.old_connections.truncate(mark.connections);
        while self.journal.len() > mark.journal {
            let Some(old) = self.journal.pop() else { break };
            match old {
                JournalEntry::ConnectionAdded => {
                    self.connection_hashes.pop();
                    self.connections.pop();
                }
                JournalEntry::Timers(old) => self.timers = old,
                JournalEntry::Monitor(at, old) => self.monitor_states[usize::from(at)] = old,
            }
        }
    }

    /// Sets the server's memoization mode. It stays off while tracing, which must see every
    /// statement.
    pub(crate) fn set_memo_mode(&mut self, mode: MemoMode) {
        let mode = if self.is_tracing() {
            MemoMode::Off
        } else {
            mode
        };
        let sessions = self.first_session + self.connections.len() as u8;
        if let Some(server) = self.db.memoization() {
            server.set_memo_mode(mode, sessions);
        }
    }

    /// Returns a number that changes whenever a step reveals something that invalidates earlier
    /// fingerprints, footprints or lists of choices.
    #[inline]
    pub(crate) fn rules_version(&self) -> u64 {
        let advances_further = self.clock_observed && self.rules.has_clock_budget;
        2 * self.db.rules_version() + u64::from(advances_further)
    }

    /// Returns the number of kinds of state that statements have observed. If it grows during a run,
    /// the run may have lacked data that the server did not track yet, so its failure proves nothing.
    pub(crate) fn observation_count(&self) -> usize {
        self.db.observations().len()
    }

    /// Returns the fingerprint of the global state.
    #[inline(always)]
    pub(crate) fn fingerprint(&mut self) -> u128 {
        debug_assert!(
            self.is_hashed,
            "a fingerprint was requested while hashing was disabled"
        );
        let now = self.db.now_micros();
        let hashed_time = self.hashed_time(now);
        if self.now_hash.0 != hashed_time {
            self.now_hash = (hashed_time, mix(NOW, hashed_time as u64, 0));
        }
        let mut sum = self.hash.wrapping_add(self.now_hash.1);
        if let Some(serial) = &self.serial {
            sum = sum.wrapping_add(serial.hash());
        }
        if let Some(history) = &self.history {
            sum = sum.wrapping_add(history.hash());
        }
        for timer in &self.timers {
            sum = sum.wrapping_add(timer.hash(timer.process, now));
        }
        let server = self.db.fingerprint();
        sum.wrapping_add(server.wrapping_mul(SERVER))
    }

    /// Returns the time to include in the fingerprint, which is 0 if absolute time is abstracted
    /// away.
    #[inline]
    fn hashed_time(&mut self, now_micros: i64) -> i64 {
        match self.db.uses_relative_time() {
            true => 0,
            false => now_micros,
        }
    }

    /// Returns whether every process has only its one declared session, so that process and
    /// connection indexes coincide.
    #[inline]
    pub(crate) fn has_one_session_each(&self) -> bool {
        self.one_session_each && self.connections.len() == self.actors.len()
    }

    /// Combines a server fingerprint with the rest of the state, under a renumbering of processes
    /// and connections.
    pub(crate) fn combine_permuted(&mut self, server: u128, process: &[u8], conn: &[u8]) -> u128 {
        let now = self.db.now_micros();
        let hashed_time = self.hashed_time(now);
        let mut sum = self
            .hash
            .wrapping_add(match self.now_hash.0 == hashed_time {
                true => self.now_hash.1,
                false => mix(NOW, hashed_time as u64, 0),
            });
        for (at, hash) in self.process_hashes.iter().enumerate() {
            let new = usize::from(process[at]);
            if new != at {
                let factor = self.factors[new].wrapping_sub(self.factors[at]);
                sum = sum.wrapping_add(hash.wrapping_mul(factor));
            }
        }
        let moved = |at: usize| usize::from(conn[at]) != at;
        let one_session_each = self.has_one_session_each();
        for (at, state) in self
            .connections
            .iter()
            .enumerate()
            .filter(|(at, _)| moved(*at))
        {
            let (owner, new) = (process[usize::from(state.process)], usize::from(conn[at]));
            let renamed = Connection {
                process: owner,
                ..*state
            };
            if one_session_each {
                // Open connections are interchangeable, so only the others need adjusting.
                let open = |at: usize| Connection::open(at, 0);
                if *state != open(at) {
                    sum = sum.wrapping_sub(self.connection_hashes[at]);
                    sum = sum.wrapping_add(open(at).hash(at));
                    sum = sum.wrapping_add(renamed.hash(new));
                    sum = sum.wrapping_sub(open(new).hash(new));
                }
                continue;
            }
            sum = sum.wrapping_sub(self.connection_hashes[at]);
            sum = sum.wrapping_add(renamed.hash(new));
        }
        for timer in &self.timers {
            let new = process[usize::from(timer.process)];
            sum = sum.wrapping_add(timer.hash(new, now));
        }
        sum.wrapping_add(server.wrapping_mul(SERVER))
    }

    /// Computes the hash of everything outside the server, before the processes start.
    fn recompute_hash(&mut self) {
        let mut sum = self.budget.hash();
        self.process_hashes = self.processes.iter().map(|state| state.hash(0)).collect();
        // Random factors, so that different assignments of states to processes give different sums.
        let indexes = 0..self.processes.len() as u64;
        self.factors = indexes.map(|at| mix(PROCESS, at, 0) | 1).collect();
        for (hash, factor) in self.process_hashes.iter().zip(&self.factors) {
            sum = sum.wrapping_add(hash.wrapping_mul(*factor));
        }
        let connections = self.connections.iter().enumerate();
        self.connection_hashes = connections.map(|(at, conn)| conn.hash(at)).collect();
        for part in &self.connection_hashes {
            sum = sum.wrapping_add(*part);
        }
        self.hash = self.monitor_hashes().fold(sum, u128::wrapping_add);
    }

    /// Returns each monitor's term of the hash.
    pub(crate) fn monitor_hashes(&self) -> impl Iterator<Item = u128> {
        (0..self.monitors.len()).map(|at| self.monitor_hash(at))
    }

    fn monitor_hash(&self, at: usize) -> u128 {
        let digest = self.monitors[at].digests().get(self.monitor_states[at]);
        digest.wrapping_mul(mix(MONITOR, at as u64, 0) | 1)
    }

    /// Returns the digest of a process's history, or 0 if the process has ended.
    #[inline(always)]
    pub(crate) fn history_digest(&self, process: usize) -> u128 {
        let trie = &self.tries[self.actors[process].trie];
        trie.digests.get(self.processes[process].node.0)
    }

    /// Replaces one term of the hash.
    #[inline]
    fn rehash(&mut self, old: u128, new: u128) {
        self.hash = self.hash.wrapping_sub(old).wrapping_add(new);
    }

    #[inline(always)]
    pub(crate) fn set_process(&mut self, at: usize, new: ProcessState) {
        let before = self.process_hashes[at];
        self.old_processes.push(UndoEntry {
            at,
            state: self.processes[at],
            hash: before,
        });
        self.processes[at] = new;
        if self.is_hashed {
            let hash = new.hash(self.history_digest(at));
            self.process_hashes[at] = hash;
            let change = hash.wrapping_sub(before).wrapping_mul(self.factors[at]);
            self.hash = self.hash.wrapping_add(change);
        }
    }

    #[inline(always)]
    pub(crate) fn set_connection(&mut self, at: usize, new: Connection) {
        let (old, before) = (self.connections[at], self.connection_hashes[at]);
        if old != new {
            let hash = new.hash(at);
            self.connections[at] = new;
            self.connection_hashes[at] = hash;
            self.disconnected -= usize::from(old.client != ClientState::Open);
            self.disconnected += usize::from(new.client != ClientState::Open);
            self.rehash(before, hash);
            self.old_connections.push(UndoEntry {
                at,
                state: old,
                hash: before,
            });
        }
    }

    pub(crate) fn add_connection(&mut self, conn: Connection) {
        self.touch(ExplorerObject::Sessions);
        self.journal.push(JournalEntry::ConnectionAdded);
        let hash = conn.hash(self.connections.len());
        self.hash = self.hash.wrapping_add(hash);
        self.connection_hashes.push(hash);
        self.connections.push(conn);
    }

    pub(crate) fn set_timers(&mut self, timers: Vec<Timer>) {
        if timers != self.timers {
            self.touch(ExplorerObject::Time);
            let old = std::mem::replace(&mut self.timers, timers);
            self.journal.push(JournalEntry::Timers(old));
        }
    }

    #[inline(always)]
    pub(crate) fn set_budget(&mut self, new: Budget) {
        self.rehash(self.budget.hash(), new.hash());
        self.budget = new;
    }

    pub(crate) fn set_monitor(&mut self, at: usize, new: u32) {
        let old = self.monitor_states[at];
        if old != new {
            self.journal.push(JournalEntry::Monitor(at as u8, old));
            let before = self.monitor_hash(at);
            self.monitor_states[at] = new;
            self.rehash(before, self.monitor_hash(at));
        }
    }
}

impl Actor {
    /// Configures instance number `copy` of a process, counted from 1.
    fn new(spec: &ProcessSpec, copy: usize, trie: usize) -> Result<Actor, PathAbort> {
        let actions = || spec.steps.iter().filter_map(|step| step.action.as_ref());
        let mut signals = Vec::new();
        for action in actions() {
            if let ClientAction::WaitForSignal(name) = action
                && !signals.contains(name)
            {
                signals.push(Arc::clone(name));
            }
        }
        if signals.len() > SIGNALS_MAX {
            return Err(PathAbort::unsupported(format!(
                "`{}` waits for more than {SIGNALS_MAX} different signals",
                spec.name
            )));
        }
        let idle_steps = spec.steps.iter().filter(|step| step.may_wait_forever);
        Ok(Actor {
            name: spec.instance_name(copy),
            trie,
            skew_micros: spec.skew_micros,
            isolation: spec.isolation,
            sessions: spec.sessions,
            cancellable: spec.cancellable,
            connect: spec.connect.clone(),
            reconnects: spec.reconnects,
            is_external: spec.external.is_some(),
            may_crash: !spec.crash_exempt.contains(&copy),
            takes_notifications: actions().any(ClientAction::uses_session),
            signals,
            idle_steps: idle_steps.map(|step| Arc::clone(&step.name)).collect(),
        })
    }
}

impl Timer {
    /// Hashes the timer as if it belonged to `process`.
    pub(crate) fn hash(&self, process: u8, now_micros: i64) -> u128 {
        let owner = u64::from(process) << 32 | u64::from(self.request);
        mix(TIMER, owner, (self.due - now_micros) as u64)
    }
}

impl ProcessState {
    #[inline(always)]
    fn hash(&self, history: u128) -> u128 {
        let counts = u64::from(self.sleeps) << 32 | u64::from(self.rounds);
        let tag = PROCESS << 32 | u64::from(self.signals);
        mix(tag, self.phase as u64, counts).wrapping_add(history)
    }
}

impl Connection {
    pub(crate) fn open(process: usize, local: u16) -> Connection {
        Connection {
            process: process as u8,
            local,
            client: ClientState::Open,
            in_flight: None,
            late: None,
        }
    }

    #[inline]
    pub(crate) fn hash(&self, at: usize) -> u128 {
        let owner = u64::from(self.process) << 16 | u64::from(self.local);
        let client = owner << 8 | self.client as u64;
        let requests = self.in_flight.map_or(0, |r| u64::from(r) + 1) ^ self.late.unwrap_or(0);
        mix(CONNECTION << 32 | at as u64, client, requests)
    }
}

impl Budget {
    /// Sums each count times a random factor, so that spending one unit is a subtraction.
    #[inline(always)]
    fn hash(&self) -> u128 {
        let counts = [
            self.crashes,
            self.kills,
            self.losses,
            self.clock,
            self.cancels,
            self.preemptions,
        ];
        let part = |kind: usize| mix(BUDGET, kind as u64, 0).wrapping_mul(counts[kind].into());
        part(0)
            .wrapping_add(part(1))
            .wrapping_add(part(2))
            .wrapping_add(part(3))
            .wrapping_add(part(4))
            .wrapping_add(part(5))
    }
}

/// Opens session `local` of a process, under the name that schedules use, and runs its connect
/// script.
pub(crate) fn open_session(
    db: &mut BoxedEngine,
    actor: &Actor,
    local: u16,
) -> Result<SessionId, PathAbort> {
    let session = match local {
        0 => db.connect_client(actor.isolation, &actor.name),
        _ => db.connect_client(actor.isolation, &format!("{}/{}", actor.name, local + 1)),
    };
    if actor.is_external {
        let Some(server) = db.protocol() else {
            let feature = "external programs need PostgreSQL without a pooler, or MySQL".to_owned();
            return Err(PathAbort::unsupported(feature));
        };
        server.attach(session);
    }
    if actor.takes_notifications
        && let Some(server) = db.protocol()
    {
        server.keep_notifications(session);
    }
    let Some(script) = &actor.connect else {
        return Ok(session);
    };
    let owner = || SqlOwner::ConnectScript(actor.name.to_string());
    let progress = interrupt::during(
        || interrupt::describe_statement(owner(), script),
        || db.submit(session, &Request::Batch(Arc::clone(script))),
    );
    let error = match progress {
        Progress::Done(Response::Batch(Ok(batch))) => batch.error,
        Progress::Done(Response::Batch(Err(error)) | Response::Exec(Err(error))) => Some(error),
        Progress::Done(Response::Exec(Ok(_))) => None,
        Progress::Blocked | Progress::Paused => {
            Some(DbError::unsupported("a connect script that waits", None))
        }
    };
    match error {
        None => Ok(session),
        Some(error) => Err(PathAbort::from_sql_error(owner(), error)),
    }
}

/// Returns the error that a client gets on a connection that the server terminated.
pub(crate) fn terminated_error() -> DbError {
    DbError::postgres(
        "57P01",
        "terminating connection due to administrator command",
    )
}

/// Returns the error that a client gets when its connection breaks.
pub(crate) fn connection_lost_error() -> DbError {
    DbError::connection_lost("the connection is lost")
}
