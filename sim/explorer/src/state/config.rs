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

/// The processes, the options that affect which choices are enabled, and the work that a step does
/// for the current search.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) actors: Vec<Actor>,
    /// The node at which each process started.
    pub(crate) initial_nodes: Vec<NodeId>,
    /// The server session id of connection 0. The setup may have used lower ids.
    pub(crate) first_session: u8,
    /// The server's count of writes after the setup.
    pub(crate) initial_writes: u64,
    /// The changes that the connect scripts have made before the first step, each with the index of its program.
    pub(crate) changes_on_connect: Vec<(ConnectChange, usize)>,
    /// Whether every process was declared with exactly one session.
    pub(super) one_session_each: bool,
    /// Whether a finished process must have released all its resources.
    pub(crate) no_leak: bool,
    /// The findings that count as passing, with those that they cover.
    pub(crate) tolerated: Vec<Finding>,
    /// The finding of the counterexample that is being shrunk or explained. The judge's findings that
    /// do not cover it count as passing.
    pub(crate) sought: Option<Finding>,
    /// Whether the server detects a crash immediately, making it one event instead of several.
    pub(crate) detect_crashes_immediately: bool,
    /// The maximum number of rounds per process, or 0 for no limit.
    pub(crate) rounds: u32,
    /// The number of sleeps that each process may finish without using the clock budget.
    pub(crate) sleeps: u32,
    /// The number of server timeouts that a run may reach without the clock budget.
    pub(crate) timeouts: u32,
    /// Whether a statement is preempted only if its prefix conflicts with another enabled choice.
    pub(crate) prunes_preemptions: bool,
    /// Whether some process takes notifications.
    pub(crate) has_notifications: bool,
    /// Whether some process is an external program.
    pub(crate) has_programs: bool,
    /// Whether this is the live mode, whose programs do not count for `has_programs`.
    pub(crate) is_live: bool,
    /// The time on the grid at which the processes start.
    pub(crate) start_time: i64,
    /// The greatest length of a pause, in steps of the time grid.
    pub(crate) max_delay_steps: u32,
    /// How the program of each trie uses the time, as far as that is known. Each level of delays sets this.
    pub(crate) time_use: Vec<TimeUse>,
    /// Whether a pause is extended beyond the known deadlines to its greatest length, if the time is measured.
    pub(crate) has_longest_pauses: bool,
    /// Whether the bounds allow any clock advance other than the end of a sleep.
    pub(crate) has_clock_budget: bool,
    /// Whether that bound is not the user's. See [`Explorer::default_clock`](crate::Explorer::default_clock).
    pub(crate) has_default_clock: bool,
    /// Whether the clock may advance only so that sorted timestamps differ.
    pub(crate) separates_sorted_times: bool,
    /// The ticks at which the clock stops instead of deadlines, which only tests request.
    pub(crate) ticks: Option<Ticks>,
    /// The queries of the properties, whose comparisons with the clock imply deadlines.
    pub(crate) property_queries: Vec<StatementId>,
    /// The server's memoization mode during a stateful search.
    pub(crate) memo_mode: MemoMode,
    /// Whether the hash is updated when processes change. It is not needed unless states are
    /// counted.
    pub(crate) is_hashed: bool,
    /// Whether to track footprints for [`GlobalState::take_footprint`].
    pub(crate) tracks_footprints: bool,
    /// Whether to record [`StepEffects::response`].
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
    /// Whether the server lists all of its deadlines.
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
            is_external: spec.is_program(),
            stores_deadlines: spec.stores_deadlines,
            may_crash: !spec.crash_exempt.contains(&copy),
            takes_notifications: actions().any(ClientAction::uses_session),
            signals,
            idle_steps: idle_steps.map(|step| Arc::clone(&step.name)).collect(),
        })
    }
}
