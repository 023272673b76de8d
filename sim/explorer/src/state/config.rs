//! The configuration of a global state, which no step changes.

use std::sync::Arc;

use rowlock_engine::database::{MemoMode, StatementId};
use rowlock_engine::trace::TraceLevel;
use rowlock_model::Isolation;
use rowlock_model::client_action::ClientAction;
use rowlock_model::finding::Finding;

use super::client_actions::SIGNALS_MAX;
use super::connect_script::ConnectChange;
use super::global::PathAbort;
use super::stops::Ticks;
use super::trie::NodeId;
use crate::program::{ProcessSpec, TimeUse};

/// The settings of the current search: the processes, the options that determine which choices are
/// enabled, and which information is recorded at each step.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) actors: Vec<Actor>,
    /// For each process, the trie node that represents its initial state.
    pub(crate) initial_nodes: Vec<NodeId>,
    /// The server session id of connection 0. The setup may have used lower ids.
    pub(crate) first_session: u8,
    /// The server's count of writes after the setup.
    pub(crate) initial_writes: u64,
    /// The changes to the schema or the journal mode that connect scripts (the SQL that runs on
    /// each new session) have made before the first step. Each comes with the index of the
    /// `ProcessSpec` whose script made it.
    pub(crate) changes_on_connect: Vec<(ConnectChange, usize)>,
    /// Whether every process was declared with exactly one session.
    pub(super) one_session_each: bool,
    /// Whether a finished process must have released all its resources.
    pub(crate) no_leak: bool,
    /// The findings that do not count as violations, for example because they have been reported
    /// already. A finding is also tolerated if one of these has the same kind and all of its
    /// subjects (see `Finding::covers`).
    pub(crate) tolerated: Vec<Finding>,
    /// The finding to reproduce while a counterexample is being shrunk or explained. The `no race`
    /// check then reports only a finding that has the same kind and all of its subjects, so that
    /// the counterexample does not turn into one for another problem.
    pub(crate) sought: Option<Finding>,
    /// Whether the server detects a crash immediately, making it one event instead of several.
    pub(crate) detect_crashes_immediately: bool,
    /// The maximum number of rounds (calls of its step function) per process, or 0 for no limit.
    pub(crate) rounds: u32,
    /// The number of sleeps that each process may finish without counting against the bound on
    /// clock advances (`Bounds::clock`).
    pub(crate) sleeps: u32,
    /// How often per run the clock may advance to a server timeout, such as `lock_timeout`, without
    /// counting against `Bounds::clock`.
    pub(crate) timeouts: u32,
    /// Whether a statement is preempted (interrupted midway) only if the part that runs before the
    /// interruption conflicts with another enabled choice. Other preemptions add no behavior.
    pub(crate) prunes_preemptions: bool,
    /// Whether some script has a step that waits or polls for a PostgreSQL notification (`LISTEN`).
    pub(crate) has_notifications: bool,
    /// Whether some process is an external program.
    pub(crate) has_programs: bool,
    /// Whether the explorer is used for episodes, which run workers that never exit under random schedules.
    /// Those workers are external programs too, but do not set `has_programs`.
    pub(crate) is_live: bool,
    /// The time at which the processes start, in microseconds since 1970, rounded down to the 10 ms
    /// resolution of external programs' clocks (`TIME_GRID`).
    pub(crate) start_time: i64,
    /// `Bounds::max_delay_ms`, in units of `TIME_GRID`, which is 10 ms.
    pub(crate) max_delay_steps: u32,
    /// Whether `max_delay_steps` is Rowlock's default instead of a value that the user has set.
    pub(crate) has_default_max_delay: bool,
    /// The longest time for which a process may be stalled, in the same unit. It exceeds
    /// `max_delay_steps` only in order to outlast a [lease](super::leases).
    pub(crate) longest_pause_steps: u32,
    /// For each `ProcessSpec`, what is known about how its program depends on time. This is updated
    /// whenever a search with another bound on delays begins.
    pub(crate) time_use: Vec<TimeUse>,
    /// Whether the search also stalls a process for the maximum time, `longest_pause_steps`, and not
    /// only until the known deadlines. This applies only if some code computes with the time, so
    /// that it may have a deadline that is not known.
    pub(crate) has_longest_pauses: bool,
    /// See [`Explorer::of_lasting_workers`](crate::Explorer::of_lasting_workers).
    pub(crate) has_lasting_workers: bool,
    /// For episodes, the highest number of a job that may be handled again. While episodes run, that
    /// is any job, because their judge decides about a repetition. The replay of a counterexample lowers it.
    pub(crate) excused_jobs: u32,
    /// For episodes, the events of the jobs that need not be handled, because their handlers have failed. Other
    /// end conditions cannot tell such a job from a lost one, so they are not checked unless this is empty.
    pub(crate) exempt_events: Vec<std::sync::Arc<str>>,
    /// Whether the bounds allow a fault that can interrupt a process: a crash, a terminated session,
    /// a lost connection or a cancellation.
    pub(crate) has_faults: bool,
    /// Whether the bounds allow any clock advance other than the end of a sleep.
    pub(crate) has_clock_budget: bool,
    /// Whether the bound on clock advances is Rowlock's default instead of a value that the user
    /// has set. See [`Explorer::default_clock`](crate::Explorer::default_clock).
    pub(crate) has_default_clock: bool,
    /// Whether the search tries an advance of one second whose only purpose is to give different
    /// values to stored timestamps that a statement sorts.
    pub(crate) separates_sorted_times: bool,
    /// If set, the clock advances in fixed intervals instead of to deadlines. Only tests use this,
    /// to check that stopping at deadlines loses no outcome.
    pub(crate) ticks: Option<Ticks>,
    /// The queries of the properties. If one compares a value with the clock, the search must also
    /// try the time at which the result of that comparison changes.
    pub(crate) property_queries: Vec<StatementId>,
    /// Whether and how the server reuses the cached results of statements, during a search that
    /// stores its visited states.
    pub(crate) memo_mode: MemoMode,
    /// Whether the hash of the global state is updated when processes change. It is not needed
    /// unless states are counted.
    pub(crate) is_hashed: bool,
    /// Whether to record the objects that each step reads and writes, for
    /// [`GlobalState::take_footprint`].
    pub(crate) tracks_footprints: bool,
    /// Whether to keep the server's response to each step in [`StepEffects::response`] even if no
    /// monitor needs it, as when a schedule is replayed for a report.
    pub(crate) recording: bool,
    /// The level of tracing requested from the server.
    pub(crate) trace_level: TraceLevel,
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
    /// Whether every time that matters to this process is the end of a sleep or a value in a
    /// timestamp column. The search then need not look for others by running the process at later
    /// times. See `ProcessSpec::with_stored_deadlines`.
    pub(crate) stores_deadlines: bool,
    pub(crate) may_crash: bool,
    pub(crate) takes_notifications: bool,
    /// The signals that the process waits for.
    pub(crate) signals: Vec<Arc<str>>,
    /// The steps in which the process may wait forever.
    pub(crate) idle_steps: Vec<Arc<str>>,
}

impl Actor {
    /// Configures instance number `copy` of a process, counted from 1.
    pub(super) fn new(spec: &ProcessSpec, copy: usize, trie: usize) -> Result<Actor, PathAbort> {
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
                "`{}` waits for more than {SIGNALS_MAX} different signals, which Rowlock does not \
                 support; use fewer signal names in its `wait_for` steps",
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
            is_external: spec.is_program(),
            stores_deadlines: spec.stores_deadlines,
            may_crash: !spec.crash_exempt.contains(&copy),
            takes_notifications: actions().any(ClientAction::uses_session),
            signals,
            idle_steps: idle_steps.map(|step| Arc::clone(&step.name)).collect(),
        })
    }
}
