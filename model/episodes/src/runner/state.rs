//! The state that the runner needs to carry out a plan, and the questions that all its parts ask.
//! Whatever only matters to the result is in the history instead. All times are in microseconds.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::client_action::Disruption;
use rowlock_model::schedule::Choice;

use super::agenda::Agenda;
use super::forecast::Forecast;
use super::statements::Statements;
use crate::history::{Ending, Entry, Record, Summary};
use crate::judge::Judge;
use crate::pace::Pace;
use crate::plan::{Fault, Injection, Place, Plan, Rule};
use rowlock_testbed::sampler::Sampler;
use rowlock_testbed::{Abort, Command, Effects, Role, Testbed};

/// The places of the steps of one run of a replay.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trail {
    /// The [digests](Place::site) of the statements that the workers have gained since the plans were saved.
    pub(crate) added_sites: BTreeSet<u64>,
    /// The indexes of the steps that have sent those statements.
    pub(crate) added_steps: BTreeSet<usize>,
    /// The index and the place of each other step in which a worker has sent a statement or reported an event.
    pub(crate) places: Vec<(usize, Place)>,
}

/// Why an episode takes no further step.
pub(super) enum Stop {
    End(Ending),
    Abort(Abort),
}

impl From<Abort> for Stop {
    fn from(abort: Abort) -> Stop {
        Stop::Abort(abort)
    }
}

/// The state that lasts from one episode to the next, because the same running workers handle many of them.
#[derive(Debug, Default)]
pub(super) struct Run {
    /// The role of each process.
    pub(super) roles: Vec<Role>,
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
    pub(super) forecast: Forecast,
    /// The number of [exempt](Summary::exempt) jobs of which the testbed has been told.
    pub(super) exemptions: usize,
    /// Whether the next deadlock with several possible victims gets one that needs a busier table.
    pub(super) is_other_victim_next: bool,
    pub(super) pace: Pace,
    /// The places of the steps so far, if the run is a replay.
    pub(super) trail: Option<Trail>,
}

impl Run {
    /// Returns the state for processes that have not started yet. All workers are due to start at once.
    pub(super) fn new(testbed: &dyn Testbed) -> Run {
        let roles = Vec::from_iter(testbed.processes().into_iter().map(|process| process.role));
        let can_start = |process: &usize| testbed.command(*process, Command::Start).is_some();
        let unstarted = BTreeSet::from_iter((0..roles.len()).filter(can_start));
        Run {
            producer: roles
                .iter()
                .position(|role| matches!(role, Role::Producer { .. })),
            roles,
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
    /// A value of [`work::done`](rowlock_model::work::done).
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
    pub(super) testbed: &'a mut dyn Testbed,
    pub(super) run: &'a mut Run,
    pub(super) statements: &'a mut Statements,
    pub(super) judge: &'a mut Judge,
    pub(super) plan: &'a Plan,
    pub(super) agenda: Agenda,
    /// The rules that have reached their places, and fire at the [next wait](crate::plan::Moment::NextWait).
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
    /// The worker that is [preferred](crate::plan::Action::PreferStruck).
    pub(super) preferred: Option<usize>,
    /// The worker that is [held](crate::plan::Action::Hold).
    pub(super) held: Option<usize>,
    pub(super) sampler: Sampler,
    /// The effects of the latest step.
    pub(super) effects: Effects,
}

/// Returns the entry for something that happens in the current state.
pub(super) fn entry(testbed: &dyn Testbed, record: Record) -> Entry {
    Entry {
        steps: testbed.steps().len(),
        micros: testbed.now(),
        record,
    }
}

impl<'a> Episode<'a> {
    pub(super) fn new(
        testbed: &'a mut dyn Testbed,
        (run, statements): (&'a mut Run, &'a mut Statements),
        judge: &'a mut Judge,
        plan: &'a Plan,
    ) -> Episode<'a> {
        Episode {
            testbed,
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
            preferred: None,
            held: None,
            sampler: Sampler::new(plan.seed, 0),
            effects: Effects::default(),
        }
    }

    /// Appends an entry to the history.
    pub(super) fn record(&mut self, record: Record) {
        self.judge.record(entry(self.testbed, record));
        let (entry, summary) = self.judge.history().latest();
        self.run.pace.observe(entry, summary);
    }

    pub(super) fn summary(&self) -> &Summary {
        self.judge.summary()
    }

    pub(super) fn now(&self) -> i64 {
        self.testbed.now()
    }

    /// Returns the number of steps that the run has taken.
    pub(super) fn steps(&self) -> usize {
        self.testbed.steps().len()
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
        self.testbed.is_alive(process)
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
        let sessions = self.testbed.sessions(process).into_iter();
        sessions.filter(|it| it.is_open).map(|it| it.connection)
    }

    /// Returns the step with which the producer follows `command`, if there is a producer that can do so now.
    pub(super) fn producer_step(&self, command: Command) -> Option<Choice> {
        self.testbed.command(self.run.producer?, command)
    }
}
