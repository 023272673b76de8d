//! The global state of the model: one simulated server, and the processes and connections around
//! it.
//!
//! Everything outside the server is kept in small `Copy` records. Each change saves the old record
//! in an undo log and updates a 128-bit sum of hashes, so backtracking is cheap and the fingerprint
//! is maintained incrementally.

use std::cell::Cell;
use std::sync::Arc;

use rowlock_engine::database::{BoxedEngine, Mark, MemoMode, Progress, Request, Response};
use rowlock_engine::interrupt;
use rowlock_engine::protocol::ClientReply;
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::program::coarse_time;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::verdict::{Bounds, SqlOwner, Unsupported};
use rowlock_model::{DbError, ErrorClass, Guarantee, Property};
use rustc_hash::{FxHashMap, FxHashSet};

use super::clock_experiment::ClockExperimentCache;
use super::config::{Actor, Config};
use super::delays::{Pause, grid_steps};
use super::hash::mix;
use super::history::History;
use super::learned::{Counters, Fact, Findings, Learned};
use super::monitor::DynMonitor;
use super::object::ExplorerObject;
use super::outcome::OutcomeTracker;
use super::transaction_log::TransactionLogs;
use super::trie::{NodeId, PollContext, Trie};
use crate::error::ExploreError;
use crate::program::{ProcessSpec, TimeUse};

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
    /// The number of times that the process has begun another round, that is, another call of its
    /// step function. Counted only if `Bounds::rounds` limits the rounds.
    pub(crate) rounds: u32,
    /// The number of sleeps that the process has finished. Counting stops at `Bounds::sleeps`.
    pub(crate) sleeps: u32,
    /// For each signal that the process can wait for ([`Actor::signals`]), how often it has been
    /// sent and not yet consumed by this process. The counters are packed into one word, with four
    /// bits each.
    pub(crate) signals: u32,
    /// Whether the process is stalled while the clock advances, as in a long garbage collection.
    /// See [`super::delays`].
    pub(crate) pause: Pause,
    /// The hash of the process's `Tally`, which records its events, answers and writes for the
    /// `no race` check, or 0 if nothing has been recorded. See [`super::outcome`].
    pub(crate) tally: u64,
    /// The id of the process's only pending request, if that is a statement on its first session.
    /// This is a copy of [`Node::sole_request`](super::trie::Node::sole_request), cached because
    /// the search reads it in every state.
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
    /// The session exists on the server, but the client has not opened the connection yet. Sessions
    /// are created in advance so that their numbers do not depend on the order in which programs
    /// connect. See [`GlobalState::reserved_connection`].
    Reserved,
}

impl ClientState {
    fn is_disconnected(self) -> bool {
        matches!(self, ClientState::Lost | ClientState::Closed)
    }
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
    /// Whether a delay has been spent on the unanswered statement of this connection, so that the
    /// program's other inputs can pass it. See [`super::delays`].
    pub(crate) is_held_back: bool,
}

/// A sleep in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) process: u8,
    pub(crate) request: u32,
    /// The server time at which the sleep ends.
    pub(crate) due: i64,
}

/// The numbers of faults, clock advances, preemptions and delays that the current run may still
/// use. The last three fields instead record what has happened in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub(crate) struct Budget {
    pub(crate) crashes: u32,
    pub(crate) kills: u32,
    pub(crate) drops: u32,
    pub(crate) clock: u32,
    pub(crate) cancels: u32,
    pub(crate) preemptions: u32,
    pub(crate) delays: u32,
    /// The number of times that the clock has advanced to a server timeout, such as `lock_timeout`,
    /// although the user has not allowed clock advances. See [`super::sleeps`].
    pub(crate) timeouts: u32,
    /// Whether a process has failed or stopped on the error of a timeout that `timeouts` counts.
    /// The end of such a run is not checked, because a timeout can make any process fail.
    pub(crate) has_given_up: bool,
    /// Whether the run has had a fault that excuses the repetition of a job. It is recorded only
    /// for [workers that keep running](crate::Explorer::of_lasting_workers).
    pub(crate) has_fault: bool,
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

/// The reason why the search cannot continue the current run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PathAbort {
    /// A property is violated.
    Violation {
        property: Property,
        detail: String,
        /// The kind of problem and what it affects, if a built-in check has classified the
        /// violation. See [`Violation::finding`](rowlock_model::verdict::Violation::finding).
        finding: Option<Finding>,
    },
    /// A process uses a feature that the simulator does not support.
    Unsupported(Unsupported),
    /// The exploration itself failed.
    Error(ExploreError),
}

impl PathAbort {
    /// Creates an abort for the violation of a property. The `no race` check does not use this
    /// function, because it supplies a more detailed `finding` of its own.
    pub(crate) fn violation(property: Property, detail: String) -> PathAbort {
        let kind = match property {
            Property::Stuck => Some(FindingKind::Stuck),
            Property::Guarantee(Guarantee::NoLeak) => Some(FindingKind::Leak),
            _ => None,
        };
        PathAbort::Violation {
            property,
            detail,
            finding: kind.map(Finding::of),
        }
    }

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

/// The property checks that must run during a step, when a process fails or finishes, or when a
/// transaction ends. Apart from monitors, this trait is the only way in which the `state` module
/// calls the `property` module.
pub(crate) trait StepChecks {
    /// Returns whether the failure of a process is a result that the `no race` check evaluates when
    /// the run ends, such as a program's exit status. Otherwise the failure is a violation at once.
    fn is_answer(&self, global: &GlobalState, process: usize) -> bool;

    /// Checks that a process that has just finished has released all its resources, such as locks.
    /// Called only if [`Config::no_leak`] is set. `last` is the node at which the process has finished.
    fn check_leaks(
        &self,
        global: &mut GlobalState,
        process: usize,
        last: NodeId,
    ) -> Result<(), PathAbort>;

    /// Checks the recorded reads and writes ([`State::history`]) for isolation anomalies. Called
    /// after a transaction has ended.
    fn check_history(&self, global: &mut GlobalState) -> Result<(), PathAbort>;
}

/// The effects of the last choice, recorded for monitors and schedules.
#[derive(Clone, Debug, Default)]
pub(crate) struct StepEffects {
    pub(crate) process: Option<u8>,
    pub(crate) session: Option<u8>,
    /// The request that was sent or completed, as the trie node at which the process was, and the
    /// index among that node's pending requests.
    pub(crate) request: Option<(NodeId, usize)>,
    pub(crate) response: Option<Response>,
    pub(crate) waits: bool,
    pub(crate) pauses: bool,
    /// Whether a delay had paused the program before this step.
    pub(crate) follows_pause: bool,
    /// The trie nodes that processes moved to during the step, each with the index of its process.
    pub(crate) entered: Vec<(u8, NodeId)>,
    pub(crate) finished: bool,
}

/// The simulated server and its clients, together with the configuration, statistics and caches of
/// the search. Backtracking restores only `db` and `state`.
pub(crate) struct GlobalState {
    pub(crate) db: BoxedEngine,
    pub(crate) state: State,
    pub(crate) config: Config,
    pub(crate) counters: Counters,
    pub(crate) learned: Learned,
    pub(crate) findings: Findings,
    /// Whether a program has exited in some run with a lock in a session that it may or may not have closed itself.
    pub(crate) has_possible_leak: bool,
    pub(super) step_checks: &'static dyn StepChecks,
    /// The data for comparing the outcome of a run with those of running the processes one after
    /// another. Present only if the guarantee `no race` is checked.
    pub(crate) race: Option<Box<OutcomeTracker>>,

    // Tables and caches. Each thread of a parallel search has its own, and numbers their entries
    // differently. A fingerprint must therefore never contain the id of an entry.
    pub(crate) tries: Vec<Trie>,
    pub(crate) monitors: Vec<Box<dyn DynMonitor>>,
    /// The statements that reach the server only after their client has received a connection
    /// error, keyed by their hash.
    pub(crate) late_requests: FxHashMap<u64, Request>,
    /// The number of renamings (permutations of session ids and process names) that symmetry
    /// reduction has created, over all searches. It gives each renaming a unique number.
    pub(crate) renamings: Cell<u32>,
    pub(super) clock_experiments: ClockExperimentCache,
    /// The time that was last hashed, and the value that it adds to the fingerprint.
    now_hash: (i64, u128),

    // Buffers for the current step.
    pub(crate) effects: StepEffects,
    /// The ids of the objects outside the server (`ExplorerObject`) that the last choice accessed.
    pub(crate) touched: Vec<u64>,
    pub(crate) server_events: Vec<rowlock_engine::database::ServerEvent>,
    /// The events that the server has traced in the last step, such as row reads, row writes and
    /// commits, each with its session.
    pub(crate) traces: Vec<(SessionId, TraceEvent)>,
    /// The distinct replies without rows that programs have got in episodes. Each step keeps its reply, and
    /// those to the polls of an idle worker share one of these.
    pub(crate) empty_replies: FxHashSet<Arc<ClientReply>>,
}

/// The state of the processes, their connections and the monitors, with its undo logs.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) processes: Vec<ProcessState>,
    pub(crate) connections: Vec<Connection>,
    pub(crate) timers: Vec<Timer>,
    pub(crate) budget: Budget,
    pub(crate) monitor_states: Vec<u32>,
    /// The logs of committed transactions, if serializability is checked.
    pub(crate) serial: Option<Box<TransactionLogs>>,
    /// The history of reads and writes, if anomalies are checked.
    pub(crate) history: Option<Box<History>>,
    /// The number of connections that are lost or closed.
    pub(crate) disconnected: usize,
    /// The objects written on the current path, each with the writing process.
    pub(crate) writers: Vec<(u64, u8)>,
    /// The choices that led to the current state.
    pub(crate) path: Vec<Choice>,
    hash: u128,
    /// The hash of each process's state, independent of its index. The total `hash` is a sum that
    /// includes each of these, multiplied by a factor that depends on the index of the process.
    pub(crate) process_hashes: Vec<u128>,
    factors: Vec<u128>,
    /// The hash of each connection. The total `hash` is a sum that includes these.
    connection_hashes: Vec<u128>,
    journal: Vec<JournalEntry>,
    old_processes: Vec<UndoEntry<ProcessState>>,
    old_connections: Vec<UndoEntry<Connection>>,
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
        step_checks: &'static dyn StepChecks,
        detect_crashes_immediately: bool,
    ) -> Result<GlobalState, PathAbort> {
        let total =
            |each: fn(&ProcessSpec) -> usize| specs.iter().map(each).fold(0, usize::saturating_add);
        let processes = total(|spec| spec.count);
        let sessions = total(|spec| spec.count.saturating_mul(spec.sessions));
        if processes > 200 || sessions > 200 {
            return Err(PathAbort::Error(ExploreError::TooMany(format!(
                "there are {processes} processes with {sessions} sessions, but Rowlock supports at \
                 most 200 of each; use fewer processes, or fewer sessions in each"
            ))));
        }
        let mut actors = Vec::new();
        let mut tries = Vec::new();
        for spec in specs {
            for copy in 1..=spec.count {
                actors.push(Actor::new(spec, copy, tries.len())?);
            }
            tries.push(Trie::new(spec, db.dialect()));
        }
        let mut connections = Vec::new();
        let mut base = None;
        let mut changes_on_connect = Vec::new();
        for (process, actor) in actors.iter().enumerate() {
            let changes = super::connect_script::changes(&db, actor);
            let version = db.committed_version();
            for local in 0..actor.sessions {
                let id = open_session(&mut db, actor, local as u16)?;
                base.get_or_insert(id.0);
                connections.push(Connection::open(process, local as u16));
            }
            if db.committed_version() != version {
                changes_on_connect.extend(changes.into_iter().map(|change| (change, actor.trie)));
            }
        }
        let processes = vec![
            ProcessState {
                node: NodeId::NONE,
                phase: Phase::Running,
                rounds: 0,
                sleeps: 0,
                signals: 0,
                pause: Pause::default(),
                tally: 0,
                sole_request: None,
            };
            actors.len()
        ];
        let one_session_each = actors.iter().all(|actor| actor.sessions == 1);
        let has_notifications = actors.iter().any(|actor| actor.takes_notifications);
        let has_programs = specs.iter().any(|spec| spec.external.is_some());
        let config = Config {
            actors,
            initial_nodes: Vec::new(),
            first_session: base.unwrap_or(0),
            initial_writes: 0,
            changes_on_connect,
            one_session_each,
            no_leak: false,
            tolerated: Vec::new(),
            sought: None,
            detect_crashes_immediately,
            rounds: bounds.rounds,
            sleeps: bounds.sleeps,
            timeouts: u32::from(bounds.clock == 0 && !has_programs),
            prunes_preemptions: false,
            has_notifications,
            has_programs,
            is_live: specs.iter().any(|spec| spec.live.is_some()),
            start_time: coarse_time(db.now_micros()),
            max_delay_steps: grid_steps(bounds.max_delay_ms.saturating_mul(1_000)),
            has_default_max_delay: false,
            longest_pause_steps: grid_steps(bounds.max_delay_ms.saturating_mul(1_000)),
            time_use: vec![TimeUse::default(); specs.len()],
            has_longest_pauses: true,
            has_lasting_workers: false,
            excused_jobs: 0,
            exempt_events: Vec::new(),
            has_faults: [bounds.crashes, bounds.kills, bounds.drops, bounds.cancels] != [0; 4],
            has_clock_budget: bounds.clock > 0,
            has_default_clock: false,
            separates_sorted_times: true,
            ticks: None,
            property_queries: Vec::new(),
            memo_mode: MemoMode::Off,
            is_hashed: true,
            tracks_footprints: false,
            recording: false,
            trace_level: TraceLevel::Off,
        };
        let state = State {
            processes,
            connections,
            budget: Budget {
                crashes: bounds.crashes,
                kills: bounds.kills,
                drops: bounds.drops,
                clock: bounds.clock,
                cancels: bounds.cancels,
                // Each pass of the search sets the preemptions and the delays.
                ..Budget::default()
            },
            monitor_states: vec![0; monitors.len()],
            ..State::default()
        };
        let mut global = GlobalState {
            db,
            state,
            config,
            counters: Counters::default(),
            learned: Learned::default(),
            findings: Findings {
                occurred: vec![false; monitors.len()],
                has_counted: vec![false; monitors.len()],
                ..Findings::default()
            },
            has_possible_leak: false,
            step_checks,
            race: None,
            tries,
            monitors,
            late_requests: FxHashMap::default(),
            renamings: Cell::new(0),
            clock_experiments: ClockExperimentCache::default(),
            now_hash: (0, mix(NOW, 0, 0)),
            effects: StepEffects::default(),
            touched: Vec::new(),
            server_events: Vec::new(),
            traces: Vec::new(),
            empty_replies: FxHashSet::default(),
        };
        global.recompute_hash();
        Ok(global)
    }

    /// Starts every process. Called once, before the search.
    pub(crate) fn start(&mut self) -> Result<(), PathAbort> {
        for process in 0..self.config.actors.len() {
            let root = self.root(process)?;
            self.config.initial_nodes.push(root);
            self.enter(process, root)?;
        }
        Ok(())
    }

    /// Returns the trie node that represents the initial state of a process that starts at the
    /// current time.
    pub(super) fn root(&mut self, process: usize) -> Result<NodeId, PathAbort> {
        let context = self.poll_context(process);
        let trie = self.config.actors[process].trie;
        let root = self.tries[trie].root(0, &context, &mut *self.db)?;
        self.record_observations(trie, root);
        Ok(root)
    }

    pub(crate) fn poll_context(&self, process: usize) -> PollContext {
        let actor = &self.config.actors[process];
        PollContext {
            process,
            name: Arc::clone(&actor.name),
            now_micros: self.db.now_micros() + actor.skew_micros,
        }
    }

    /// Returns the server session id of a connection.
    #[inline]
    pub(crate) fn server_id(&self, conn: usize) -> SessionId {
        SessionId(self.config.first_session + conn as u8)
    }

    /// Returns the connection index of a server session.
    pub(crate) fn connection_index(&self, session: SessionId) -> usize {
        usize::from(session.0 - self.config.first_session)
    }

    /// Returns a range of indexes that contains all connections of a process. It may contain others
    /// too.
    #[inline]
    pub(crate) fn connection_range(&self, process: usize) -> std::ops::Range<usize> {
        if self.has_one_session_each() {
            process..process + 1
        } else {
            0..self.state.connections.len()
        }
    }

    /// Returns the index of the connection that a process calls its session number `local`. A lost
    /// session is replaced by a new one with the same `local`, so this returns the newest match.
    #[inline]
    pub(crate) fn find_connection(&self, process: usize, local: u16) -> usize {
        if local == 0 && self.has_one_session_each() {
            return process;
        }
        self.state
            .connections
            .iter()
            .rposition(|conn| usize::from(conn.process) == process && conn.local == local)
            .expect("a process only sends requests on its own sessions")
    }

    #[inline]
    pub(crate) fn node(&self, process: usize) -> &super::trie::Node {
        self.tries[self.config.actors[process].trie].node(self.state.processes[process].node)
    }

    /// Returns the estimated memory usage in bytes of the tries, which record the behavior of the
    /// processes. They grow in every search mode.
    pub(crate) fn bytes(&self) -> u64 {
        self.tries
            .iter()
            .map(|trie| trie.len() as u64 * 2_000)
            .sum()
    }

    /// Returns the name of a session: the process name, followed by a number if the process has
    /// several sessions.
    pub(crate) fn session_name(&self, conn: usize) -> Arc<str> {
        let Connection { process, local, .. } = self.state.connections[conn];
        let actor = &self.config.actors[usize::from(process)];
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
                .state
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
            path: self.state.path.len(),
            journal: self.state.journal.len(),
            processes: self.state.old_processes.len(),
            connections: self.state.old_connections.len(),
            hash: self.state.hash,
            budget: self.state.budget,
            disconnected: self.state.disconnected,
            writers: self.state.writers.len(),
            serial: self.state.serial.as_ref().map_or(0, |serial| serial.mark()),
            history: self
                .state
                .history
                .as_ref()
                .map_or(0, |history| history.mark()),
        }
    }

    #[inline]
    pub(crate) fn undo_to(&mut self, mark: GlobalMark) {
        self.db.undo_to(mark.db);
        self.state.path.truncate(mark.path);
        self.state.writers.truncate(mark.writers);
        if let Some(serial) = &mut self.state.serial {
            serial.undo_to(mark.serial);
        }
        if let Some(history) = &mut self.state.history {
            history.undo_to(mark.history);
        }
        self.state.hash = mark.hash;
        self.state.budget = mark.budget;
        self.state.disconnected = mark.disconnected;
        for entry in self.state.old_processes[mark.processes..].iter().rev() {
            self.state.processes[entry.at] = entry.state;
            self.state.process_hashes[entry.at] = entry.hash;
        }
        self.state.old_processes.truncate(mark.processes);
        // Restore connections before removing those that were added.
        for entry in self.state.old_connections[mark.connections..].iter().rev() {
            self.state.connections[entry.at] = entry.state;
            self.state.connection_hashes[entry.at] = entry.hash;
        }
        self.state.old_connections.truncate(mark.connections);
        while self.state.journal.len() > mark.journal {
            let Some(old) = self.state.journal.pop() else {
                break;
            };
            match old {
                JournalEntry::ConnectionAdded => {
                    self.state.connection_hashes.pop();
                    self.state.connections.pop();
                }
                JournalEntry::Timers(old) => self.state.timers = old,
                JournalEntry::Monitor(at, old) => self.state.monitor_states[usize::from(at)] = old,
            }
        }
    }

    /// Sets whether and how the server reuses the cached results of statements. Caching stays off
    /// while statements are traced, because the trace must include every one.
    pub(crate) fn set_memo_mode(&mut self, mode: MemoMode) {
        let mode = if self.is_tracing() {
            MemoMode::Off
        } else {
            mode
        };
        let sessions = self.config.first_session + self.state.connections.len() as u8;
        if let Some(server) = self.db.memoization() {
            server.set_memo_mode(mode, sessions);
        }
    }

    /// Returns a number that changes whenever a step disproves an assumption of the search, for
    /// example that no process reads its clock. Fingerprints, footprints and lists of choices that
    /// were computed before the change are no longer valid.
    #[inline]
    pub(crate) fn rules_version(&self) -> u64 {
        let adds_stops = |fact| u64::from(self.config.has_clock_budget && self.learned.knows(fact));
        let version = self.db.rules_version() + self.jump_requests() as u64;
        4 * version + 2 * adds_stops(Fact::Slept) + adds_stops(Fact::ClockObserved)
    }

    /// Returns a counter that grows whenever a statement reads server state that the simulator
    /// tracks only on demand, such as `pg_locks`. If it grows during a run, that run may have seen
    /// incomplete data, so a failure in it proves nothing.
    ///
    /// It also grows whenever the `no race` check cannot evaluate a run yet, because it first needs
    /// further serial runs to compare it with.
    pub(crate) fn observation_count(&self) -> usize {
        self.db.observations().len() + self.jump_requests()
    }

    #[inline]
    fn jump_requests(&self) -> usize {
        let race = self.race.as_ref();
        race.map_or(0, |race| race.serial_results.jump_requests)
    }

    /// Returns whether a run with this finding counts as passing.
    pub(crate) fn tolerates(&self, finding: &Finding) -> bool {
        let mut tolerated = self.config.tolerated.iter();
        tolerated.any(|known| known.covers(finding))
    }

    /// Returns the fingerprint of the global state: a hash of the server, the processes and the
    /// time, by which a search recognizes a state that it has visited.
    #[inline(always)]
    pub(crate) fn fingerprint(&mut self) -> u128 {
        debug_assert!(
            self.config.is_hashed,
            "a fingerprint was requested while hashing was disabled"
        );
        let now = self.db.now_micros();
        let hashed_time = self.hashed_time(now);
        if self.now_hash.0 != hashed_time {
            self.now_hash = (hashed_time, mix(NOW, hashed_time as u64, 0));
        }
        let mut sum = self.state.hash.wrapping_add(self.now_hash.1);
        if let Some(serial) = &self.state.serial {
            sum = sum.wrapping_add(serial.hash());
        }
        if let Some(history) = &self.state.history {
            sum = sum.wrapping_add(history.hash());
        }
        for timer in &self.state.timers {
            sum = sum.wrapping_add(timer.hash(timer.process, now));
        }
        let server = self.db.fingerprint();
        sum.wrapping_add(server.wrapping_mul(SERVER))
    }

    /// Returns the time to include in the fingerprint, which is 0 if absolute time is abstracted
    /// away.
    #[inline]
    fn hashed_time(&mut self, now_micros: i64) -> i64 {
        if self.db.uses_relative_time() {
            0
        } else {
            now_micros
        }
    }

    /// Returns whether every process has only its one declared session, so that process and
    /// connection indexes coincide.
    #[inline]
    pub(crate) fn has_one_session_each(&self) -> bool {
        self.config.one_session_each && self.state.connections.len() == self.config.actors.len()
    }

    /// Returns the fingerprint that the state would have if its processes and connections were
    /// renumbered, for symmetry reduction. `process` and `conn` map each old index to the new one,
    /// and `server` is the server's fingerprint under the same renumbering.
    pub(crate) fn combine_permuted(&mut self, server: u128, process: &[u8], conn: &[u8]) -> u128 {
        let now = self.db.now_micros();
        let hashed_time = self.hashed_time(now);
        let mut sum = self
            .state
            .hash
            .wrapping_add(if self.now_hash.0 == hashed_time {
                self.now_hash.1
            } else {
                mix(NOW, hashed_time as u64, 0)
            });
        for (at, hash) in self.state.process_hashes.iter().enumerate() {
            let new = usize::from(process[at]);
            if new != at {
                let factor = self.state.factors[new].wrapping_sub(self.state.factors[at]);
                sum = sum.wrapping_add(hash.wrapping_mul(factor));
            }
        }
        let moved = |at: usize| usize::from(conn[at]) != at;
        let one_session_each = self.has_one_session_each();
        for (at, state) in self
            .state
            .connections
            .iter()
            .enumerate()
            .filter(|(at, _)| moved(*at))
        {
            let owner = process[usize::from(state.process)];
            let new = usize::from(conn[at]);
            let renamed = Connection {
                process: owner,
                ..*state
            };
            if one_session_each {
                // Permuting idle open connections leaves the sum of their hashes unchanged, so only
                // a connection in another state needs a correction.
                let open = |at: usize| Connection::open(at, 0);
                if *state != open(at) {
                    sum = sum.wrapping_sub(self.state.connection_hashes[at]);
                    sum = sum.wrapping_add(open(at).hash(at));
                    sum = sum.wrapping_add(renamed.hash(new));
                    sum = sum.wrapping_sub(open(new).hash(new));
                }
                continue;
            }
            sum = sum.wrapping_sub(self.state.connection_hashes[at]);
            sum = sum.wrapping_add(renamed.hash(new));
        }
        for timer in &self.state.timers {
            let new = process[usize::from(timer.process)];
            sum = sum.wrapping_add(timer.hash(new, now));
        }
        sum.wrapping_add(server.wrapping_mul(SERVER))
    }

    /// Computes the hash of everything outside the server, before the processes start.
    fn recompute_hash(&mut self) {
        let mut sum = self.state.budget.hash();
        self.state.process_hashes = self
            .state
            .processes
            .iter()
            .map(|state| state.hash(0))
            .collect();
        // Random factors, so that different assignments of states to processes give different sums.
        let indexes = 0..self.state.processes.len() as u64;
        self.state.factors = indexes.map(|at| mix(PROCESS, at, 0) | 1).collect();
        for (hash, factor) in self.state.process_hashes.iter().zip(&self.state.factors) {
            sum = sum.wrapping_add(hash.wrapping_mul(*factor));
        }
        let connections = self.state.connections.iter().enumerate();
        self.state.connection_hashes = connections.map(|(at, conn)| conn.hash(at)).collect();
        for part in &self.state.connection_hashes {
            sum = sum.wrapping_add(*part);
        }
        self.state.hash = self.monitor_hashes().fold(sum, u128::wrapping_add);
    }

    /// Returns the value that each monitor's current state adds to the hash of the global state.
    pub(crate) fn monitor_hashes(&self) -> impl Iterator<Item = u128> {
        (0..self.monitors.len()).map(|at| self.monitor_hash(at))
    }

    fn monitor_hash(&self, at: usize) -> u128 {
        let digest = self.monitors[at]
            .digests()
            .get(self.state.monitor_states[at]);
        digest.wrapping_mul(mix(MONITOR, at as u64, 0) | 1)
    }

    /// Returns the hash of a process's history (the inputs that it has received in its current
    /// round), or 0 if the process has ended.
    #[inline(always)]
    pub(crate) fn history_digest(&self, process: usize) -> u128 {
        let trie = &self.tries[self.config.actors[process].trie];
        trie.digests.get(self.state.processes[process].node.0)
    }

    /// Replaces `old` with `new` in the hash of the state, which is a sum of the hashes of its
    /// parts.
    #[inline]
    fn rehash(&mut self, old: u128, new: u128) {
        self.state.hash = self.state.hash.wrapping_sub(old).wrapping_add(new);
    }

    #[inline(always)]
    pub(crate) fn set_process(&mut self, at: usize, new: ProcessState) {
        let before = self.state.process_hashes[at];
        self.state.old_processes.push(UndoEntry {
            at,
            state: self.state.processes[at],
            hash: before,
        });
        self.state.processes[at] = new;
        if self.config.is_hashed {
            let hash = new.hash(self.history_digest(at));
            self.state.process_hashes[at] = hash;
            let change = hash
                .wrapping_sub(before)
                .wrapping_mul(self.state.factors[at]);
            self.state.hash = self.state.hash.wrapping_add(change);
        }
    }

    #[inline(always)]
    pub(crate) fn set_connection(&mut self, at: usize, new: Connection) {
        let old = self.state.connections[at];
        let before = self.state.connection_hashes[at];
        if old != new {
            let hash = new.hash(at);
            self.state.connections[at] = new;
            self.state.connection_hashes[at] = hash;
            self.state.disconnected -= usize::from(old.client.is_disconnected());
            self.state.disconnected += usize::from(new.client.is_disconnected());
            self.rehash(before, hash);
            self.state.old_connections.push(UndoEntry {
                at,
                state: old,
                hash: before,
            });
        }
    }

    pub(crate) fn add_connection(&mut self, conn: Connection) {
        self.touch(ExplorerObject::Sessions);
        self.state.journal.push(JournalEntry::ConnectionAdded);
        let hash = conn.hash(self.state.connections.len());
        self.state.hash = self.state.hash.wrapping_add(hash);
        self.state.connection_hashes.push(hash);
        self.state.connections.push(conn);
    }

    pub(crate) fn set_timers(&mut self, timers: Vec<Timer>) {
        if timers != self.state.timers {
            self.touch(ExplorerObject::Time);
            let old = std::mem::replace(&mut self.state.timers, timers);
            self.state.journal.push(JournalEntry::Timers(old));
        }
    }

    #[inline(always)]
    pub(crate) fn set_budget(&mut self, new: Budget) {
        self.rehash(self.state.budget.hash(), new.hash());
        self.state.budget = new;
    }

    pub(crate) fn set_monitor(&mut self, at: usize, new: u32) {
        let old = self.state.monitor_states[at];
        if old != new {
            self.state
                .journal
                .push(JournalEntry::Monitor(at as u8, old));
            let before = self.monitor_hash(at);
            self.state.monitor_states[at] = new;
            self.rehash(before, self.monitor_hash(at));
        }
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
        let phase = self.phase as u64 | u64::from(self.pause.0) << 8;
        mix(tag, phase ^ self.tally, counts).wrapping_add(history)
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
            is_held_back: false,
        }
    }

    #[inline]
    pub(crate) fn hash(&self, at: usize) -> u128 {
        let owner = u64::from(self.process) << 16 | u64::from(self.local);
        let client = owner << 8 | u64::from(self.is_held_back) << 7 | self.client as u64;
        let requests = self.in_flight.map_or(0, |r| u64::from(r) + 1) ^ self.late.unwrap_or(0);
        mix(CONNECTION << 32 | at as u64, client, requests)
    }
}

impl Budget {
    /// Hashes the budgets as the sum of each count times its own pseudorandom factor. Using one
    /// unit of a budget therefore lowers the hash by a constant.
    #[inline(always)]
    fn hash(&self) -> u128 {
        let counts = [
            self.crashes,
            self.kills,
            self.drops,
            self.clock,
            self.cancels,
            self.preemptions,
            self.delays,
            self.timeouts << 2 | u32::from(self.has_fault) << 1 | u32::from(self.has_given_up),
        ];
        let part = |kind: usize| mix(BUDGET, kind as u64, 0).wrapping_mul(counts[kind].into());
        part(0)
            .wrapping_add(part(1))
            .wrapping_add(part(2))
            .wrapping_add(part(3))
            .wrapping_add(part(4))
            .wrapping_add(part(5))
            .wrapping_add(part(6))
            .wrapping_add(part(7))
    }
}

/// Opens session `local` of a process, under the name that schedules use, and runs its connect
/// script.
pub(crate) fn open_session(
    db: &mut BoxedEngine,
    actor: &Actor,
    local: u16,
) -> Result<SessionId, PathAbort> {
    let session = db.connect_client(actor.isolation, &client_name(actor, local));
    set_up_session(db, actor, session)
}

/// Like [`open_session`], but reuses the id `session` of a terminated session of an external
/// program.
pub(super) fn reopen_session(
    db: &mut BoxedEngine,
    actor: &Actor,
    local: u16,
    session: SessionId,
) -> Result<SessionId, PathAbort> {
    let server = db.protocol().expect("a program has connected to it");
    server.reopen(session, actor.isolation);
    db.set_client_name(session, &client_name(actor, local));
    set_up_session(db, actor, session)
}

fn client_name(actor: &Actor, local: u16) -> String {
    match local {
        0 => actor.name.to_string(),
        _ => format!("{}/{}", actor.name, local + 1),
    }
}

fn set_up_session(
    db: &mut BoxedEngine,
    actor: &Actor,
    session: SessionId,
) -> Result<SessionId, PathAbort> {
    if actor.is_external {
        let Some(server) = db.protocol() else {
            let feature = "external programs need PostgreSQL or MySQL".to_owned();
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
            let feature = "a connect script that waits, as for a lock or in a sleep; move the \
                           statement that waits into a step";
            Some(DbError::unsupported(feature, None))
        }
    };
    match error {
        None => Ok(session),
        Some(error) => Err(PathAbort::from_sql_error(owner(), error)),
    }
}

/// Returns the error that a client gets when its connection breaks.
pub(crate) fn connection_lost_error() -> DbError {
    DbError::connection_lost("the connection is lost")
}
