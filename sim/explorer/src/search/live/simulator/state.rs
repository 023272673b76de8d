//! The state that the simulator needs to carry out a plan, and the questions that all its parts ask.
//! Whatever only matters to the result is in the history instead. All times are in microseconds.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::schedule::Choice;

use super::statements::Statements;
use crate::property::check::PropertyChecker;
use crate::runtime::EmittedEvent;
use crate::search::live::history::{Ending, Entry, Record, RowChange, Summary};
use crate::search::live::judge::Judge;
use crate::search::live::pace::Pace;
use crate::search::live::plan::{Fault, Injection, Place, Plan, Rule};
use crate::search::live::runner::Agenda;
use crate::search::live::sampler::Sampler;
use crate::state::global::{GlobalState, PathAbort, Phase};

/// Why an episode takes no further step.
pub(super) enum Stop {
    End(Ending),
    Abort(PathAbort),
}

impl From<PathAbort> for Stop {
    fn from(abort: PathAbort) -> Stop {
        Stop::Abort(abort)
    }
}

/// The state that lasts from one episode to the next, because the same running workers handle many of them.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// The process that adds the jobs.
    pub(super) producer: Option<usize>,
    /// The number of the latest job that was to [commit late](Injection::LateCommit).
    pub(super) late_job: Option<u32>,
    /// When each worker that is not running is to start.
    pub(super) starts: BTreeMap<usize, i64>,
    /// The workers that have not started in this run.
    pub(super) unstarted: BTreeSet<usize>,
    /// The workers that have exited because they found no more work, and have not started again.
    pub(super) exited: BTreeSet<usize>,
    /// The programs that have exited without any wait when they were started during an outage. Another
    /// such start would only repeat that.
    pub(super) need_database: BTreeSet<usize>,
    /// Whether the workers have finished starting, so that jobs may arrive.
    pub(super) is_ready: bool,
    /// Whether the workers poll without sleeping, so that they could still take steps when the
    /// clock last had to advance.
    pub(super) is_busy: bool,
    /// For each connection, the digest that identifies the text of the last statement that it has executed.
    pub(super) last_sites: BTreeMap<usize, Option<u64>>,
    /// The changes of each connection's open transaction.
    pub(super) uncommitted: BTreeMap<usize, Vec<RowChange>>,
    /// Whether the next deadlock with several possible victims gets one that needs a busier table.
    pub(super) is_other_victim_next: bool,
    pub(super) pace: Pace,
}

impl Run {
    /// Returns the state for processes that have not started yet. All workers are due to start at once.
    pub(super) fn new(global: &GlobalState, producer: Option<usize>) -> Run {
        let processes = 0..global.state.processes.len();
        let unstarted =
            BTreeSet::from_iter(processes.filter(|p| global.worker_start(*p).is_some()));
        Run {
            producer,
            starts: unstarted.iter().map(|worker| (*worker, 0)).collect(),
            unstarted,
            ..Run::default()
        }
    }
}

/// The worker that has caused a trigger, and its step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) worker: usize,
    /// The step, unless it has been taken.
    pub(super) choice: Option<Choice>,
    /// The connection of the step, if it is a statement.
    pub(super) connection: Option<usize>,
    /// The index of the step, if it has been taken.
    pub(super) after: Option<usize>,
}

impl Target {
    /// Returns a target that is not about to take a step.
    pub(super) fn waiting(worker: usize) -> Target {
        Target {
            worker,
            choice: None,
            connection: None,
            after: None,
        }
    }
}

/// An injected delay that is still in progress: either a worker is paused, or its statement or the
/// reply to it is held back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delay {
    /// Its index among the faults of the run.
    pub(super) index: usize,
    pub(super) fault: Fault,
    pub(super) worker: usize,
    pub(super) place: Option<Place>,
    pub(super) since: i64,
    /// The connection of a [slow statement](Injection::SlowStatement).
    pub(super) held_connection: Option<usize>,
}

impl Delay {
    pub(super) fn until(self) -> i64 {
        self.since + self.fault.length
    }
}

/// An outage in progress. Its steps are numbers of steps of the run.
#[derive(Debug)]
pub(super) struct Outage {
    /// Its index among the faults of the run.
    pub(super) index: usize,
    pub(super) workers: Vec<usize>,
    /// The workers that have started during the outage, each with the time of that start. They do not
    /// start again before its end.
    pub(super) restarted: BTreeMap<usize, i64>,
    /// The stages that remain, the next one last.
    pub(super) stages: Vec<Stage>,
    /// The step until which timers fire on time, since workers count their attempts to connect. Each
    /// failed attempt lowers it by one, because a single step can contain many attempts.
    pub(super) punctual_until: usize,
}

/// A later stage of an outage, which begins at `time`, at `step` or at `spent`, whichever comes first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stage {
    pub(super) disruption: Disruption,
    pub(super) time: i64,
    pub(super) step: usize,
    /// A value of [`work::spent`](rowlock_model::work::spent).
    pub(super) spent: u64,
}

/// A shutdown whose worker has not ended yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shutdown {
    /// Its index among the faults of the run.
    pub(super) index: usize,
    pub(super) worker: usize,
    /// The time at which the worker is killed.
    pub(super) deadline: i64,
    /// Whether the signal has ended the program at once.
    pub(super) is_unhandled: bool,
}

/// The state of one running episode.
pub(super) struct Episode<'a> {
    pub(super) global: &'a mut GlobalState,
    pub(super) checks: &'a mut PropertyChecker,
    pub(super) run: &'a mut Run,
    pub(super) statements: &'a mut Statements,
    pub(super) judge: &'a mut Judge,
    pub(super) plan: &'a Plan,
    pub(super) agenda: Agenda,
    /// The rules that have reached their places, and fire at the [next wait](crate::search::live::plan::Moment::NextWait).
    pub(super) postponed: Vec<(Rule, Target)>,
    pub(super) delay: Option<Delay>,
    pub(super) outage: Option<Outage>,
    pub(super) shutdown: Option<Shutdown>,
    /// For each connection, the digest of its last statement, and that of the statement before it in
    /// the same transaction.
    pub(super) last_statements: BTreeMap<usize, (u64, Option<u64>)>,
    /// Whether a worker has satisfied the end conditions since [`check_end`](Self::check_end) last ran.
    pub(super) has_finished_jobs: bool,
    /// The process that runs alone until it has to wait.
    pub(super) favored: Option<usize>,
    /// The worker that is [held](crate::search::live::plan::Action::Hold).
    pub(super) held: Option<usize>,
    pub(super) sampler: Sampler,
}

/// Returns the step with which `process` begins to add the next job, or `None` if it is not the
/// process that adds jobs or is still adding the previous one.
pub(super) fn job_step(global: &GlobalState, process: usize) -> Option<Choice> {
    global.local_step(process, |action| matches!(action, ClientAction::Enqueue(_)))
}

/// Returns the step with which the producer `process` decides that its next job [commits
/// late](Injection::LateCommit), if it can do so now.
pub(super) fn late_job_step(global: &GlobalState, process: usize) -> Option<Choice> {
    global.local_step(process, |action| {
        matches!(action, ClientAction::HoldCommit(_))
    })
}

/// Returns the entry for something that happens in the current state.
pub(super) fn entry(global: &GlobalState, record: Record) -> Entry {
    Entry {
        steps: global.state.path.len(),
        micros: global.db.now_micros(),
        record,
    }
}

impl<'a> Episode<'a> {
    pub(super) fn new(
        (global, checks): (&'a mut GlobalState, &'a mut PropertyChecker),
        (run, statements): (&'a mut Run, &'a mut Statements),
        judge: &'a mut Judge,
        plan: &'a Plan,
    ) -> Episode<'a> {
        Episode {
            global,
            checks,
            run,
            statements,
            judge,
            plan,
            agenda: Agenda::new(plan),
            postponed: Vec::new(),
            delay: None,
            outage: None,
            shutdown: None,
            last_statements: BTreeMap::new(),
            has_finished_jobs: false,
            favored: None,
            held: None,
            sampler: Sampler::new(plan.seed, 0),
        }
    }

    /// Appends an entry to the history.
    pub(super) fn record(&mut self, record: Record) {
        self.judge.record(entry(self.global, record));
        let (entry, summary) = self.judge.history().latest();
        self.run.pace.observe(entry, summary);
    }

    pub(super) fn summary(&self) -> &Summary {
        self.judge.summary()
    }

    pub(super) fn now(&self) -> i64 {
        self.global.db.now_micros()
    }

    /// Returns the number of steps that the run has taken.
    pub(super) fn steps(&self) -> usize {
        self.global.state.path.len()
    }

    pub(super) fn is_worker(&self, process: usize) -> bool {
        self.judge.roster().workers.contains_key(&process)
    }

    pub(super) fn workers(&self) -> Vec<usize> {
        self.judge.roster().indexes().collect()
    }

    pub(super) fn program(&self, worker: usize) -> usize {
        self.judge.roster().program(worker)
    }

    /// Returns whether a process is running, or has yet to start for the first time.
    pub(super) fn is_alive(&self, process: usize) -> bool {
        self.global.state.processes[process].phase == Phase::Running
    }

    /// Returns whether a process is suspended, or stopped by an injected pause. It then takes no step, and
    /// its timers do not fire.
    pub(super) fn is_paused(&self, process: usize) -> bool {
        self.summary().is_suspended(process)
            || self.delay.is_some_and(|delay| {
                delay.worker == process && delay.fault.injection == Injection::Pause
            })
    }

    /// Returns the connections of a process that both it and the server take to be open.
    pub(super) fn open_connections(&self, process: usize) -> impl Iterator<Item = usize> {
        let connections = &self.global.state.connections;
        (0..connections.len()).filter(move |at| {
            usize::from(connections[*at].process) == process && self.global.is_connected(*at)
        })
    }

    /// Returns the event with this name, if `process` has emitted one in the last step.
    pub(super) fn emitted(&self, process: usize, name: &str) -> Option<&EmittedEvent> {
        let global = &*self.global;
        let trie = &global.tries[global.config.actors[process].trie];
        let entered = global.effects.entered.iter();
        let mut events = entered.flat_map(|(_, node)| &trie.node(*node).emitted);
        events.find(|event| &*event.name == name)
    }
}
