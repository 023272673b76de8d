//! Runs one *episode* of the live mode, which consists of a few jobs and at most one fault. It
//! picks each step at random, adds the jobs, and injects the fault.
//!
//! The module `waiting` decides what happens while no step is enabled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use rowlock_engine::trace::TraceLevel;
use rowlock_model::client_action::ClientAction;
use rowlock_model::fault::{FaultKind, FaultTable, ONLY_A_FAULT_REPEATS, Repetition};
use rowlock_model::live::{FaultCount, LiveCounts};
use rowlock_model::note::Note;
use rowlock_model::schedule::{Choice, ProcessId, SessionId};
use rowlock_model::verdict::Bounds;
use rowlock_model::{DbError, ErrorClass, Property, Value, work};

use super::backlog::BacklogFacts;
use super::claims::Claims;
use super::disruption::{Outage, Shutdown};
use super::doubts::Doubts;
use super::evidence::{Evidence, REPETITIONS_MAX};
use super::places::{self, LeadIns, Place, PlaceKind, Places};
use super::plan::{
    Arrival, Fault, Injection, MILLISECOND, Moment, Plan, SECOND, SETTLING, Sampler, Wakener,
};
use super::solo::{SoloStage, Stall};
use super::statements::Statements;
use super::submission::{Recovery, Submission};
use super::sweep::Strike;
use super::waiting::{Quiet, Waiting};
use crate::error::ExploreError;
use crate::property::check::PropertyChecker;
use crate::runtime::{
    EmittedEvent, HostRequest, PRODUCER_FAILURE_EVENT, REFUSALS_EVENT, RESTART_EVENT,
};
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::trie::Action;

/// The time after which a worker that has ended, or a producer that has failed, starts again, as
/// under a process manager.
const RESTART_DELAY: i64 = SECOND;

/// The number of consecutive steps after which the clock advances although the workers have not
/// slept. Some workers poll without ever sleeping, and time would otherwise never pass. The first
/// value applies normally, and the second once the workers have been found to poll like that.
const BUSY_STEPS: (usize, usize) = (500, 20);

/// When a statement is interrupted at random, the place is drawn from at most this many of the
/// first points at which it can be interrupted.
const PREEMPTION_POINT_MAX: usize = 8;

/// How an episode (a random test with a few jobs and at most one fault) ends, unless a step
/// violates a property.
pub(super) enum Outcome {
    Done,
    /// The end condition with this name is never met, typically because a job was lost. The `Quiet`
    /// value is the point of the run after which nothing relevant happened.
    Lost(Quiet, Property),
    /// The process that adds the jobs does not finish.
    Blocked,
    /// A fault or the absence of the workers has made that process fail, and it is unknown whether its
    /// job exists.
    JobInDoubt,
    /// Rowlock has stopped running a worker's program, for example because it has reached a limit.
    CutOff,
    /// The episode has reached the maximum number of steps.
    TooLong,
    /// The check has no steps left. The value is the end condition that was not met yet, if any.
    OutOfBudget(Option<Property>),
}

/// An injected delay that is still in progress: either a worker is paused, or its statement or the
/// reply to it is held back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delay {
    pub(super) process: usize,
    pub(super) since: i64,
    pub(super) until: i64,
    /// The connection of a [slow statement](Injection::SlowStatement).
    held_connection: Option<usize>,
}

/// A fault that has been injected.
#[derive(Clone, Debug)]
pub(super) struct InjectedFault {
    pub(super) fault: Fault,
    pub(super) process: usize,
    /// The index in the path of the first step that the fault affects.
    pub(super) step: usize,
    /// The index in the path of the statement or event at which the fault was aimed, if that step
    /// was executed just before the fault. It is `None` if the fault came first.
    pub(super) after: Option<usize>,
    /// The server's time at which the fault was injected, and the time at which it ended if it lasts
    /// for some time and is over. Both are in microseconds.
    pub(super) period: (i64, Option<i64>),
    /// If the fault is a delay, the time at which a worker last reported an event
    /// during it.
    last_event: Option<i64>,
}

impl InjectedFault {
    /// Proposes a shorter length for a delay, in order to simplify a counterexample
    /// that ends at `end_micros`. The proposal lasts until 10 seconds after the last event that a
    /// worker reported during the delay, or is `SETTLING` if there was no such event. Returns
    /// `None` for other faults, and unless the proposal is less than half of the actual length.
    pub(super) fn shorter_length(&self, end_micros: i64) -> Option<i64> {
        let (since, until) = self.period;
        let needed = self
            .last_event
            .map_or(SETTLING, |at| at - since + 10 * SECOND);
        (self.fault.injection.is_delay() && 2 * needed < until.unwrap_or(end_micros) - since)
            .then_some(needed)
    }
}

/// The state of the workers that lasts from one episode to the next. An episode is a random test
/// with a few jobs and at most one fault, and the same running workers handle many of them.
#[derive(Debug, Default)]
pub(super) struct Deployment {
    /// How often the workers of this series had been started from the setup before.
    pub(super) number: i64,
    /// The plans of the episodes that have begun.
    pub(super) plans: Vec<Plan>,
    /// When each worker that is not running is to start.
    pub(super) starts: BTreeMap<usize, i64>,
    /// The workers that have exited because they found no more work, and have not started again.
    exited: BTreeSet<usize>,
    /// The programs that have exited without any wait when they were started during an outage, by their
    /// indexes among the process specifications. Another such start would only repeat that.
    pub(super) need_database: BTreeSet<usize>,
    /// The number of jobs that have been added.
    pub(super) jobs: u32,
    /// The highest number of a job that a worker may have been handling while a timer was late.
    pub(super) delayed_jobs: u32,
    /// Whether a worker has begun to handle a job in a [punctual](Plan::is_punctual) episode.
    pub(super) is_punctual: bool,
    /// The length of the path at the first tolerated repetition of a job.
    pub(super) first_repetition: Option<usize>,
    /// The process that adds the jobs.
    pub(super) producer: Option<usize>,
    submission: Submission,
    /// Whether the workers have finished starting, so that jobs may arrive.
    pub(super) is_ready: bool,
    /// Whether the workers poll without sleeping, so that they could still take steps when the
    /// clock last had to advance.
    is_busy: bool,
    /// How often each event has been reported.
    events: BTreeMap<Arc<str>, u32>,
    /// The events that have reported a job as handled, if the contract of a job queue is checked.
    handled_events: BTreeSet<Arc<str>>,
    pub(super) backlog: BacklogFacts,
    /// For each connection, the digest that identifies the text of the last statement that it has executed.
    last_sites: BTreeMap<usize, Option<u64>>,
    pub(super) injected_faults: Vec<InjectedFault>,
    /// The index in the path of each step in which a worker has committed changes.
    pub(super) commits: BTreeSet<usize>,
    /// The longest time by which a worker's timer has fired after it was due, in microseconds.
    pub(super) lateness: i64,
    /// Whether a timer has fired later than the maximum delay allows, which is done to reach a
    /// distant time in few steps, or the workers have started that late for a [backlog](super::backlog). A
    /// violation after that is not reported, because the lateness may have caused it.
    pub(super) exceeds_bounds: bool,
    /// For how long the workers are known to stay idle at the end of the last episode, in
    /// microseconds: the time from its last job, event or fault to the first timer that it did not
    /// wait for. It is `None` if no timer was left.
    pub(super) idle_micros: Option<i64>,
    evidence: Evidence,
    pub(super) doubts: Doubts,
    /// Whether a write may have recovered a job only because the heartbeat of its worker was late. See
    /// [`Waiting::must_yield`].
    pub(super) has_doubtful_recovery: bool,
    pub(super) stall: Option<Stall>,
}

/// The statistics of a series of episodes, and the statements and events that were seen in them, at
/// which later episodes can inject faults.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) counts: LiveCounts,
    pub(super) faults: FaultTable,
    pub(super) places: Places,
    /// What became of the fault of the latest episode.
    pub(super) strike: Strike,
    pub(super) steps: u64,
    /// For how long the workers kept running after their last job in the episode that waits the
    /// longest, in microseconds. See [`Deployment::idle_micros`].
    pub(super) idle_micros: Option<i64>,
    /// A property whose violation was not reported, because timers had fired later than the maximum
    /// delay allows, which may have caused it.
    pub(super) discarded: Option<Property>,
    /// A kind of fault after which a [solo](super::solo) has lost its job, although its worker was not
    /// stalled. The worker may have discarded the job, or the job may have needed one of the other workers.
    pub(super) suspected_fault: Option<FaultKind>,
    /// What the episodes with a [backlog](super::backlog) have not covered.
    pub(super) backlog_gaps: Vec<Note>,
    /// Whether a job was repeated after late timers, and not when they fired on time.
    pub(super) has_late_repetition: bool,
    /// The number of episodes that have ended with [`Outcome::JobInDoubt`].
    pub(super) jobs_in_doubt: u64,
    /// The first error of invalid SQL, with the label of the worker that got it.
    pub(super) invalid_sql: Option<(Arc<str>, DbError)>,
    /// Whether a worker has got a serialization failure.
    pub(super) has_serialization_failure: bool,
    /// Whether a worker has exited because of an error, and not because of a shutdown, and was
    /// to be started again.
    pub(super) relies_on_restart: bool,
    pub(super) statements: Statements,
    /// The names of the end conditions that were not satisfied at some time in an episode.
    pub(super) unmet: BTreeSet<String>,
    /// The programs that are known to finish jobs, because a step of theirs has satisfied the end
    /// conditions. Each is given by its index among the process specifications.
    pub(super) handlers: BTreeSet<usize>,
}

/// The state of one running *episode*: a random test that gives the workers a few jobs, injects at
/// most one fault, and lasts until the jobs are done.
pub(super) struct Episode<'a> {
    pub(super) global: &'a mut GlobalState,
    pub(super) checks: &'a mut PropertyChecker,
    pub(super) deployment: &'a mut Deployment,
    pub(super) tally: &'a mut Tally,
    pub(super) bounds: &'a Bounds,
    pub(super) plan: &'a Plan,
    pub(super) waiting: Waiting,
    /// The jobs that have not arrived yet.
    pub(super) arrivals: VecDeque<Arrival>,
    /// When the last job arrived, or the episode began.
    pub(super) last_arrival: i64,
    pub(super) delay: Option<Delay>,
    pub(super) outage: Option<Outage>,
    pub(super) shutdown: Option<Shutdown>,
    /// A fault that has reached its place and strikes at the [next wait](Moment::NextWait), with its
    /// worker and the index in the path of the step at that place.
    pub(super) postponed: Option<(Fault, usize, Option<usize>)>,
    pub(super) solo_stage: Option<SoloStage>,
    pub(super) claims: Claims,
    pub(super) lead_ins: LeadIns,
    /// Whether a worker has satisfied the end conditions since [`check_end`](Self::check_end) last ran.
    pub(super) has_finished_jobs: bool,
    /// The fault that is planned for this episode, or `None` once it has been injected.
    pub(super) fault: Option<Fault>,
    /// The time at which a worker starts [late](Fault::has_late_rival).
    pub(super) late_start: Option<i64>,
    /// The [starts](Deployment::starts) that wait until the [backlog](super::backlog) is complete.
    pub(super) withheld_starts: BTreeMap<usize, i64>,
    /// Whether a program that [runs once](Plan::runs_once) has failed because of a delay. A delay
    /// can make any program time out, so the rest of such a run is not checked.
    has_timed_out: bool,
    /// The process that runs alone until it has to wait. See [`Wakener::SamePlace`],
    /// [`Plan::is_race`] and [`Arrival::Together`].
    favored: Option<usize>,
    /// The number of jobs that earlier episodes have added.
    earlier_jobs: u32,
    pub(super) sampler: Sampler,
}

impl Deployment {
    /// Returns the initial bookkeeping for processes that have not started yet. All workers are due
    /// to start at once.
    pub(super) fn new(global: &GlobalState) -> Deployment {
        let processes = 0..global.state.processes.len();
        let workers = processes
            .clone()
            .filter(|p| global.worker_start(*p).is_some());
        Deployment {
            starts: workers.map(|process| (process, 0)).collect(),
            producer: processes
                .into_iter()
                .find(|p| job_step(global, *p).is_some()),
            ..Deployment::default()
        }
    }

    /// Postpones the start of one worker until near the end of the fault of `plan`, and returns the
    /// new time. The fault is assumed to begin at the time `from`. The first instance of the program
    /// that it strikes starts as usual.
    fn postpone_rival(&mut self, global: &GlobalState, plan: &Plan, from: i64) -> Option<i64> {
        let fault = plan.fault.filter(|fault| fault.has_late_rival)?;
        // A worker that keeps running may take a job over only in its periodic maintenance.
        let lead = if plan.runs_once {
            SETTLING.min(fault.length / 4)
        } else {
            fault.length / 4
        };
        let is_instance = |at: usize| global.config.actors[at].trie == fault.place.program;
        let struck = (0..global.config.actors.len()).find(|at| is_instance(*at))?;
        // An enqueued job may need the other programs, such as a scheduler, to reach the fault.
        let is_rival = |at: usize| at != struck && (self.producer.is_none() || is_instance(at));
        let (_, due) = self.starts.iter_mut().rfind(|(at, _)| is_rival(**at))?;
        *due = from + fault.length - lead;
        Some(*due)
    }

    /// Returns the [age of the backlog](Plan::backlog_age) with which this run has begun, or else 0.
    pub(super) fn backlog_age(&self) -> i64 {
        self.plans
            .first()
            .and_then(|plan| plan.backlog_age)
            .unwrap_or(0)
    }

    /// Returns the kind of the latest fault.
    pub(super) fn last_kind(&self) -> Option<FaultKind> {
        self.injected_faults
            .last()
            .map(|injected| injected.fault.injection.kind())
    }

    /// Returns whether it is unknown if the last job has been added, so that no later state of this
    /// run can be judged.
    pub(super) fn has_job_in_doubt(&self) -> bool {
        self.submission.recovery() == Some(Recovery::StartOver)
    }
}

/// Returns the event with this name, if `process` has emitted one in the last step.
pub(super) fn emitted<'a>(
    global: &'a GlobalState,
    process: usize,
    name: &str,
) -> Option<&'a EmittedEvent> {
    let trie = &global.tries[global.config.actors[process].trie];
    let entered = global.effects.entered.iter();
    let mut events = entered.flat_map(|(_, node)| &trie.node(*node).emitted);
    events.find(|event| &*event.name == name)
}

/// Returns the step with which `process` begins to add the next job, or `None` if it is not the
/// process that adds jobs or is still adding the previous one.
fn job_step(global: &GlobalState, process: usize) -> Option<Choice> {
    global.local_step(process, |action| matches!(action, ClientAction::Enqueue(_)))
}

impl<'a> Episode<'a> {
    pub(super) fn new(
        (global, checks): (&'a mut GlobalState, &'a mut PropertyChecker),
        (deployment, tally): (&'a mut Deployment, &'a mut Tally),
        bounds: &'a Bounds,
        plan: &'a Plan,
    ) -> Episode<'a> {
        let now = global.db.now_micros();
        deployment.evidence.has_jobs |= deployment.producer.is_none();
        // The faults of earlier episodes do not excuse the repetition of a new job.
        global.config.excused_jobs = global.config.excused_jobs.min(deployment.jobs);
        if plan.solo.is_some() {
            global.config.excused_jobs = u32::MAX;
        }
        tally.strike = Strike::Unreached;
        let mut withheld_starts = BTreeMap::new();
        if plan.backlog_age.is_some() {
            withheld_starts.append(&mut deployment.starts);
            // The written rows show which jobs the workers have taken.
            global.config.trace_level = TraceLevel::Rows;
        }
        // A job takes time to reach its acknowledgment. `record_injection` corrects this estimate.
        let fault_time = now + SETTLING * i64::from(plan.has_late_start());
        Episode {
            withheld_starts,
            late_start: deployment.postpone_rival(global, plan, fault_time),
            has_timed_out: false,
            favored: None,
            earlier_jobs: deployment.jobs,
            waiting: Waiting::new(now),
            global,
            checks,
            deployment,
            tally,
            bounds,
            plan,
            arrivals: plan.arrivals.iter().copied().collect(),
            last_arrival: now,
            delay: None,
            outage: None,
            shutdown: None,
            postponed: None,
            solo_stage: plan.solo.map(|solo| SoloStage::Paused(now + solo.patience)),
            claims: Claims::default(),
            lead_ins: LeadIns::default(),
            has_finished_jobs: false,
            fault: plan.fault,
            sampler: Sampler::new(plan.seed, 0),
        }
    }

    /// Runs the episode, for at most `steps_max` steps.
    pub(super) fn run(mut self, steps_max: usize) -> Result<Outcome, PathAbort> {
        let first = self.global.state.path.len();
        let mut busy_steps = 0;
        // The processes that have taken a step since the last wait.
        let mut have_acted = BTreeSet::new();
        // The steps that wait until no other is enabled.
        let mut yielding = Vec::new();
        // The step among those that repeats a job, and the number of commits when it began to wait.
        let mut repetition = None;
        self.check_end()?;
        while self.global.state.path.len() - first < steps_max {
            if let Some((choice, commits)) = repetition
                && (self.deployment.commits.len() > commits || work::is_exhausted())
                && self.enabled().contains(&choice)
            {
                repetition = None;
                self.take(choice)?;
            }
            if self.global.has_lost_worker() {
                return Ok(Outcome::CutOff);
            }
            // The producer may need the tables that a worker creates when it starts.
            let needs_workers = self.is_building_backlog() && self.deployment.submission.has_failed;
            if needs_workers || self.deployment.has_job_in_doubt() {
                return Ok(Outcome::JobInDoubt);
            }
            let has_measured =
                self.plan.ends_after_one_job && !self.deployment.handled_events.is_empty();
            if self.has_timed_out || has_measured {
                return Ok(Outcome::Done);
            }
            if work::is_exhausted() {
                // The job may only be waiting for a worker that a solo has stopped, or that starts late.
                let unmet = self
                    .waiting
                    .unmet_condition()
                    .filter(|_| !self.is_waiting_expected_in_solo() && !self.awaits_late_start());
                return Ok(Outcome::OutOfBudget(unmet));
            }
            if self.delay.is_some_and(|delay| delay.until <= self.now()) {
                self.end_delay();
            }
            if self.is_within_batch() {
                self.favored = self.favored.or(self.deployment.producer);
                if self.can_add_job() {
                    self.add_job()?;
                    continue;
                }
            }
            let mut enabled = self.enabled();
            let has_steps = !enabled.is_empty();
            // After a pause, a fixed-rate timer fires once for each missed tick, so a worker can
            // poll hundreds of times without sleeping. Such a worker may take only one step between
            // two waits, as if it slept.
            enabled.retain(|choice| {
                let process = self.global.process_of(*choice);
                !process.is_some_and(|worker| {
                    have_acted.contains(&worker) && self.is_catching_up(worker)
                })
            });
            if enabled.iter().any(|choice| !yielding.contains(choice)) {
                enabled.retain(|choice| !yielding.contains(choice));
            }
            let favored = self.favored;
            let is_favored = |choice: &Choice| self.global.process_of(*choice) == favored;
            if favored.is_some() && enabled.iter().any(is_favored) {
                enabled.retain(is_favored);
            } else {
                self.favored = None;
            }
            let patience = if self.deployment.is_busy {
                BUSY_STEPS.1
            } else {
                BUSY_STEPS.0
            };
            match self.sampler.pick(&enabled) {
                Some(choice) if busy_steps < patience => {
                    // Workers that never sleep would keep a yielding step waiting forever.
                    let may_yield = !self.deployment.is_busy && !yielding.contains(&choice);
                    if may_yield && self.repeats_job_without_fault(choice) {
                        repetition = Some((choice, self.deployment.commits.len()));
                        yielding.push(choice);
                        continue;
                    }
                    if let Some(step) = self.step_of_recovery(choice) {
                        if may_yield && self.waiting.must_yield(step) {
                            yielding.push(choice);
                            continue;
                        }
                        self.note_step_of_recovery(step);
                    }
                    yielding.retain(|other| *other != choice);
                    busy_steps += 1;
                    have_acted.extend(self.global.process_of(choice));
                    self.take(choice)?;
                }
                next => {
                    busy_steps = 0;
                    have_acted.clear();
                    yielding.clear();
                    self.favored = None;
                    self.deployment.is_busy = next.is_some();
                    if let Some(outcome) = self.wait(has_steps)?
                        && let Some(outcome) = self.conclude_solo(outcome)?
                    {
                        if matches!(outcome, Outcome::Done) {
                            self.add_final_notes();
                        }
                        return Ok(outcome);
                    }
                }
            }
        }
        Ok(Outcome::TooLong)
    }

    /// Returns whether the step `choice` reports a job as handled again, in a run without a fault.
    ///
    /// Such a step ends the run with a violation, so it is postponed until the next commit, or until no
    /// other step is enabled. The worker that handled the job first can thus acknowledge it, and the
    /// explanation can name the query that has missed the acknowledgment.
    fn repeats_job_without_fault(&self, choice: Choice) -> bool {
        let Some(Action::Local(action)) = self.global.action_of(choice) else {
            return false;
        };
        self.plan.fault.is_none()
            && self.deployment.injected_faults.is_empty()
            && action
                .effect_text()
                .is_some_and(|line| self.deployment.handled_events.contains(line))
    }

    /// Returns whether the next job arrives together with the previous one of this episode.
    fn is_within_batch(&self) -> bool {
        self.deployment.jobs > self.earlier_jobs
            && matches!(self.arrivals.front(), Some(Arrival::Together))
    }

    /// Returns whether the episode has a [late start](Plan::has_late_start) that is not due yet.
    fn awaits_late_start(&self) -> bool {
        self.plan.has_late_start() && self.late_start.is_some_and(|due| due > self.now())
    }

    pub(super) fn now(&self) -> i64 {
        self.global.db.now_micros()
    }

    fn is_worker(&self, process: usize) -> bool {
        self.global.config.actors[process].is_external && self.deployment.producer != Some(process)
    }

    pub(super) fn workers(&self) -> impl Iterator<Item = usize> {
        (0..self.global.state.processes.len()).filter(|process| self.is_worker(*process))
    }

    /// Returns the connections of a process that both it and the server take to be open.
    pub(super) fn open_connections(&self, process: usize) -> impl Iterator<Item = usize> {
        let connections = &self.global.state.connections;
        (0..connections.len()).filter(move |at| {
            usize::from(connections[*at].process) == process && self.global.is_connected(*at)
        })
    }

    /// Returns whether a fault that lasts for some time is in effect.
    fn has_lasting_fault(&self) -> bool {
        self.delay.is_some()
            || self.next_stage().is_some()
            || matches!(self.solo_stage, Some(SoloStage::Paused(_)))
    }

    /// Returns whether a worker may have periodic statements left to send when time passes.
    pub(super) fn has_missed_polls(&self) -> bool {
        self.deployment.is_busy || self.workers().any(|worker| self.is_catching_up(worker))
    }

    fn is_catching_up(&self, process: usize) -> bool {
        self.global.state.processes[process].phase == Phase::Running
            && self.global.node(process).is_repeating()
    }

    /// Returns whether a process is currently stopped by an injected pause or by a solo. It then takes
    /// no step, and its timers do not fire.
    pub(super) fn is_paused(&self, process: usize) -> bool {
        let is_pause = self
            .plan
            .fault
            .is_some_and(|f| f.injection == Injection::Pause);
        self.is_sidelined(process)
            || (is_pause && self.delay.is_some_and(|delay| delay.process == process))
    }

    pub(super) fn enabled(&mut self) -> Vec<Choice> {
        let mut enabled = Vec::new();
        self.global.work_choices(&mut enabled);
        enabled.retain(|choice| match (*choice, self.delay) {
            (Choice::Step(ProcessId(own), _), _) if self.is_sidelined(own.into()) => false,
            (Choice::Step(ProcessId(own), _), Some(delay)) if usize::from(own) == delay.process => {
                let is_held = match self.global.action_of(*choice) {
                    Some(Action::Local(ClientAction::DeliverReply)) => {
                        delay.held_connection.is_none()
                    }
                    Some(Action::Run(local, _)) => {
                        delay.held_connection
                            == Some(self.global.find_connection(delay.process, *local))
                    }
                    _ => false,
                };
                !is_held && !self.is_paused(delay.process)
            }
            (choice, _) => is_work(choice),
        });
        for (&process, &due) in &self.deployment.starts {
            if due <= self.now() && !self.is_sidelined(process) {
                enabled.extend(self.start_step(process));
            }
        }
        enabled
    }

    /// Executes an enabled step. If the episode's fault is aimed at this step, the fault is
    /// injected. If the next job is planned to arrive during this statement, the job is added.
    fn take(&mut self, choice: Choice) -> Result<(), PathAbort> {
        let process = self.global.process_of(choice);
        let Some(process) = process.filter(|process| self.is_worker(*process)) else {
            self.apply(choice)?;
            // Check the end conditions now. The workers may finish the new job before the next
            // wait, and it would then go unnoticed that the conditions were unmet.
            return self.check_end();
        };
        let Some(site) = places::site(self.global, choice) else {
            return self.apply_preemptibly(process, choice);
        };
        let connection = match self.global.action_of(choice) {
            Some(Action::Run(local, _)) => Some(self.global.find_connection(process, *local)),
            _ => None,
        };
        if let Some(fault) = self.fault_at(process, choice, (site, connection)) {
            return self.inject(fault, process, choice, connection);
        }
        if connection.is_none() {
            return self.apply(choice);
        }
        let brings_job = self.count_statement();
        let is_disorderly = self.plan.is_disorderly && self.has_other_input(process, choice);
        if is_disorderly && (brings_job || self.sampler.chance(1, 4)) {
            self.hold_reply(process)?;
        }
        self.apply_preemptibly(process, choice)?;
        if self.plan.backlog_age.is_some() {
            self.count_rows(site);
        }
        if brings_job {
            self.add_job()?;
        }
        Ok(())
    }

    /// Counts one statement of a worker, for a job that is planned to arrive after a certain number
    /// of statements. Returns whether the job must arrive during this statement.
    fn count_statement(&mut self) -> bool {
        let is_possible = self.deployment.is_ready && self.can_add_job();
        match self.arrivals.front_mut().filter(|_| is_possible) {
            Some(Arrival::AtStatement(0)) => true,
            Some(Arrival::AtStatement(left)) => {
                *left -= 1;
                false
            }
            Some(Arrival::Together | Arrival::After(_)) | None => false,
        }
    }

    /// Returns whether a worker is waiting for another reply or for a notification besides the
    /// reply to the statement of `choice`. Holding back that reply can then change the order of the
    /// worker's inputs.
    fn has_other_input(&self, process: usize, choice: Choice) -> bool {
        self.global.node(process).pending.iter().any(|pending| {
            matches!(pending.action, Action::Run(..) | Action::Notified(_))
                && !matches!(choice, Choice::Step(_, own) if own.0 == pending.id)
        })
    }

    fn hold_reply(&mut self, process: usize) -> Result<(), PathAbort> {
        match self.hold_step(process) {
            Some(hold) => self.apply(hold),
            None => Ok(()),
        }
    }

    fn hold_step(&self, process: usize) -> Option<Choice> {
        let is_hold = |action: &ClientAction| *action == ClientAction::HoldReply;
        self.global.local_step(process, is_hold)
    }

    /// Applies a step of a worker. If the episode allows preemptions and another process is ready
    /// to run, then with a probability of 3 in 10 the statement is paused at a random point in its
    /// execution. In an episode that is a [race](Plan::is_race), that probability
    /// is 1 for a write.
    fn apply_preemptibly(&mut self, process: usize, choice: Choice) -> Result<(), PathAbort> {
        let is_other = |other: &usize| *other != process && self.global.is_active(*other);
        let active = Vec::from_iter((0..self.global.state.processes.len()).filter(is_other));
        let is_possible = self.plan.is_disorderly
            && self.bounds.preemptions > 0
            && self.global.state.processes[process].phase == Phase::Running
            && !active.is_empty();
        if !is_possible {
            return self.apply(choice);
        }
        let rival = active.into_iter().find(|other| self.is_worker(*other));
        let rival = rival
            .filter(|_| self.plan.is_race && places::kind(self.global, choice) == PlaceKind::Write);
        let may_preempt = rival.is_some() || self.sampler.chance(3, 10);
        let mut limit = PREEMPTION_POINT_MAX;
        while let Some(run) = choice.as_run().filter(|_| may_preempt && limit > 0) {
            let point = 1 + self.sampler.below(limit);
            if self.global.has_preemption_point(run, point as u16) {
                self.favored = self.favored.or(rival);
                return self.apply(Choice::Preempt(run, point as u16));
            }
            limit = point - 1;
        }
        self.apply(choice)
    }

    /// Returns whether the producer is ready for a job. After a failure, it must wait until the
    /// fault is over, and until the server has finished the statements of the failed attempt, which
    /// may still add the job.
    pub(super) fn can_add_job(&self) -> bool {
        let Some(producer) = self.deployment.producer else {
            return false;
        };
        let must_wait = self.deployment.submission.has_failed
            && (self.has_lasting_fault() || self.global.is_active(producer));
        !must_wait && job_step(self.global, producer).is_some()
    }

    /// Starts to add the next job, and executes the steps of the process that adds it until that
    /// process finishes or has to wait. If an external command adds the jobs, only its first step
    /// is executed here.
    pub(super) fn add_job(&mut self) -> Result<(), PathAbort> {
        let Some(producer) = self.deployment.producer else {
            return Ok(());
        };
        let mut next = job_step(self.global, producer);
        self.arrivals.pop_front();
        let is_new = !self.deployment.submission.has_failed;
        self.tally.counts.jobs += u64::from(is_new);
        self.deployment.jobs += u32::from(is_new);
        self.waiting.note_arrival();
        let soon = self.now() + RESTART_DELAY;
        let restarts = self.deployment.exited.iter().map(|worker| (*worker, soon));
        self.deployment.starts.extend(restarts);
        self.deployment.submission = Submission {
            has_met_fault: self.has_lasting_fault() || self.is_building_backlog(),
            ..Submission::default()
        };
        self.deployment.evidence.note_arrival();
        while let Some(choice) = next {
            self.apply(choice)?;
            self.check_end()?;
            // The statements of a command are interleaved with those of the workers.
            if self.global.config.actors[producer].is_external {
                break;
            }
            let mut enabled = self.enabled().into_iter();
            next = enabled.find(|choice| self.global.process_of(*choice) == Some(producer));
        }
        self.last_arrival = self.now();
        self.waiting.note_disturbance(self.now());
        Ok(())
    }

    /// Returns the episode's fault if it must be injected at the step `choice`. `site` identifies
    /// the statement or event of that step. In an episode that has no fault, the step is instead
    /// recorded as a place at which later episodes can inject one.
    fn fault_at(
        &mut self,
        process: usize,
        choice: Choice,
        (site, connection): (u64, Option<usize>),
    ) -> Option<Fault> {
        let previous = connection.and_then(|at| {
            let last = self.deployment.last_sites.entry(at).or_default();
            let previous =
                last.filter(|_| self.global.db.has_transaction(self.global.server_id(at)));
            // A driver may prepare a statement only once per connection. Its first execution would
            // then be a place of its own, which no later fault could reach.
            let request = places::request(self.global, choice);
            *last = if request.is_some_and(HostRequest::only_prepares) {
                previous
            } else {
                Some(site)
            };
            previous
        });
        if connection.is_some() {
            self.waiting
                .last_statements
                .insert(process, (site, previous));
        }
        if let Some(fault) = self.fault.filter(|fault| !fault.injection.is_at_place()) {
            let is_due = fault.injection.moment() == Some(Moment::Starting)
                && fault.place.program == self.global.config.actors[process].trie
                && connection.is_some()
                && self.is_possible(fault.injection, process, connection);
            return if is_due { self.count_pass() } else { None };
        }
        let has_work =
            self.arrivals.len() < self.plan.arrivals.len() || self.plan.arrivals.is_empty();
        let is_awaited =
            |fault: &Fault| fault.wakener == Wakener::SamePlace && self.has_lasting_delay(process);
        let awaited = self.plan.fault.filter(is_awaited);
        let is_aimed = self
            .fault
            .or(awaited)
            .is_some_and(|fault| fault.place.site == site);
        if !has_work || !(is_aimed || self.plan.fault.is_none()) {
            return None;
        }
        let place = Place {
            program: self.global.config.actors[process].trie,
            site,
            previous,
            kind: places::kind(self.global, choice),
        };
        if awaited.is_some_and(|fault| fault.place == place) {
            self.favored = self.delay.map(|delay| delay.process);
            self.end_delay();
        }
        // If no process adds jobs, the start-up of a worker cannot be distinguished from its work
        // until the first write or event, so earlier steps become places only if they are lead-ins.
        let is_starting = self.deployment.producer.is_none()
            && self.deployment.commits.is_empty()
            && self.deployment.events.is_empty()
            && !place.is_work();
        if self.plan.fault.is_none() && !is_starting {
            self.tally.places.add(place);
        }
        // In a batch, the wait between two jobs would look like a part of the second handler.
        if self.plan.fault.is_none() && self.plan.arrivals.len() <= 1 {
            self.lead_ins.record(process, place);
        }
        let fault = self.fault.filter(|fault| fault.place == place)?;
        // This becomes `Hit` once the fault has been injected.
        self.tally.strike = Strike::Impossible;
        if !self.is_possible(fault.injection, process, connection) {
            return None;
        }
        self.count_pass()
    }

    /// Counts a step at which the episode's fault could strike, and returns the fault if it does.
    fn count_pass(&mut self) -> Option<Fault> {
        let fault = self.fault.as_mut()?;
        if fault.passes > 0 {
            fault.passes -= 1;
            return None;
        }
        self.fault.take()
    }

    /// Returns whether a fault can strike a worker whose next step uses `connection`.
    pub(super) fn is_possible(
        &self,
        injection: Injection,
        process: usize,
        connection: Option<usize>,
    ) -> bool {
        match injection {
            Injection::Crash | Injection::Shutdown(_) => {
                self.global.config.actors[process].may_crash
            }
            Injection::Pause | Injection::Outage(..) => true,
            Injection::SlowReply => self.hold_step(process).is_some(),
            Injection::SlowStatement | Injection::Drop(_) => {
                connection.is_some_and(|at| self.global.is_connected(at))
            }
            Injection::Kill => !self.sessions_in_use(process, connection).is_empty(),
        }
    }

    /// Returns the sessions on which a worker depends at its next step: the `connection` of that
    /// step, and those that listen for notifications or hold a transaction or a lock, such as an
    /// idle session that guards the current job.
    fn sessions_in_use(&self, process: usize, connection: Option<usize>) -> Vec<SessionId> {
        let global = &*self.global;
        let holds_resources = |at| !global.db.held_resources(global.server_id(at)).is_empty();
        let listens = |at| {
            global.node(process).pending.iter().any(|pending| {
                matches!(pending.action, Action::Notified(local) if global.find_connection(process, local) == at)
            })
        };
        self.open_connections(process)
            .filter(|at| connection == Some(*at) || listens(*at) || holds_resources(*at))
            .map(|at| SessionId(at as u8))
            .collect()
    }

    fn inject(
        &mut self,
        fault: Fault,
        process: usize,
        choice: Choice,
        connection: Option<usize>,
    ) -> Result<(), PathAbort> {
        let mut after = None;
        let moment = fault.injection.moment();
        let holds_reply =
            fault.injection == Injection::SlowReply || moment == Some(Moment::InFlight);
        if holds_reply {
            self.hold_reply(process)?;
        }
        let is_after = match fault.injection {
            Injection::Crash | Injection::Pause => fault.is_after,
            _ => holds_reply || matches!(moment, Some(Moment::After | Moment::NextWait)),
        };
        if is_after {
            after = Some(self.global.state.path.len());
            self.apply(choice)?;
            if self.global.state.processes[process].phase != Phase::Running {
                return Ok(());
            }
        }
        match moment {
            Some(Moment::NextWait) => {
                self.postponed = Some((fault, process, after));
                return Ok(());
            }
            Some(_) => return self.strike(fault, process, after),
            None => self.record_injection(fault, process, after),
        }
        let now = self.now();
        let id = ProcessId(process as u8);
        match (fault.injection, choice) {
            (Injection::Crash, _) => self.apply(Choice::Crash(id)),
            (Injection::Drop(loss), Choice::Step(_, request)) => {
                self.apply(Choice::LoseConnection(id, request, loss))
            }
            (Injection::Kill, _) => {
                let sessions = self.sessions_in_use(process, connection);
                let drawn = sessions[self.sampler.below(sessions.len())];
                let sending = connection.map(|at| SessionId(at as u8));
                let aimed = sending.filter(|session| !fault.is_after && sessions.contains(session));
                let session = aimed.unwrap_or(drawn);
                self.deployment.doubts.note_loss(
                    process,
                    &[session.0.into()],
                    self.deployment.jobs,
                );
                self.apply(Choice::Kill(session))
            }
            _ => {
                self.delay = Some(Delay {
                    process,
                    since: now,
                    until: now + fault.length,
                    held_connection: connection
                        .filter(|_| fault.injection == Injection::SlowStatement),
                });
                Ok(())
            }
        }
    }

    /// Records that a fault strikes in the next step. `after` is as in [`InjectedFault`].
    pub(super) fn record_injection(&mut self, fault: Fault, process: usize, after: Option<usize>) {
        let now = self.now();
        self.deployment.injected_faults.push(InjectedFault {
            fault,
            process,
            step: self.global.state.path.len(),
            after,
            period: (now, None),
            last_event: None,
        });
        self.waiting.note_disturbance(now);
        if self.awaits_late_start() {
            self.late_start = self.deployment.postpone_rival(self.global, self.plan, now);
        }
        self.deployment.submission.has_met_fault = true;
        self.global.config.excused_jobs = u32::MAX;
        self.tally.strike = Strike::Hit;
        let counts = &mut self.tally.counts;
        let count: &mut FaultCount = match fault.injection {
            Injection::Crash => &mut counts.crashes,
            Injection::Pause => &mut counts.pauses,
            // To its worker, a slow statement looks like a slow reply.
            Injection::SlowReply | Injection::SlowStatement => &mut counts.slow_replies,
            Injection::Drop(_) | Injection::Kill => &mut counts.drops,
            Injection::Outage(..) => &mut counts.outages,
            Injection::Shutdown(_) => &mut counts.shutdowns,
        };
        count.all += 1;
        count.during_work += u64::from(fault.strikes_work());
    }

    fn end_delay(&mut self) {
        let now = self.now();
        let Some(delay) = self.delay.take() else {
            return;
        };
        let longest = &mut self.tally.counts.longest_pause_ms;
        *longest = (*longest).max((now.min(delay.until) - delay.since).unsigned_abs() / 1_000);
        self.end_fault();
    }

    /// Records that the latest fault is over.
    pub(super) fn end_fault(&mut self) {
        let now = self.now();
        if let Some(injected) = self.deployment.injected_faults.last_mut() {
            injected.period.1 = Some(now);
        }
        self.waiting.note_disturbance(now);
    }

    /// Possibly ends the delay of another worker early, because `process` has
    /// just reported an event or committed a write, as `cause` says. The delayed worker then
    /// resumes while `process` is in the middle of a job.
    ///
    /// This happens with a probability of `cases` in 4, and only if the fault was planned to end on
    /// this kind of step and has lasted for more than 100 ms.
    fn may_end_delay(&mut self, process: usize, cause: Wakener, cases: usize) {
        let is_wakener = self.plan.fault.is_some_and(|fault| fault.wakener == cause);
        if is_wakener && self.has_lasting_delay(process) && self.sampler.chance(cases, 4) {
            self.end_delay();
        }
    }

    /// Returns whether a worker other than `process` has been delayed for more than 100 ms.
    fn has_lasting_delay(&self, process: usize) -> bool {
        self.delay.is_some_and(|delay| {
            delay.process != process && self.now() - delay.since > 100 * MILLISECOND
        })
    }

    /// Records the request of the last step of a worker. `has_written` says whether the server's count
    /// of writes has increased in that step.
    fn record_statement(&mut self, process: usize, has_written: bool) {
        let global = &*self.global;
        let Some(connection) = global.effects.session.map(usize::from) else {
            return;
        };
        let statements = &mut self.tally.statements;
        let trie = &global.tries[global.config.actors[process].trie];
        if let Some((node, at)) = global.effects.request
            && let Some(sql) = trie.node(node).host_request(at).sql()
        {
            statements.record(connection, sql);
            if global
                .effects
                .response
                .as_ref()
                .is_none_or(|response| response.error().is_none())
            {
                self.deployment.doubts.note_statement(
                    process,
                    connection,
                    sql,
                    global.state.path.len() - 1,
                );
            }
        }
        if has_written && self.deployment.evidence.has_jobs {
            statements.commit(connection);
        }
        statements.retain_open(|at| global.db.has_transaction(global.server_id(at)));
    }

    /// Applies a choice and checks the invariants. For a step of a worker, it also records the
    /// commits and events, which show whether jobs are being handled and determine when the episode
    /// ends.
    pub(super) fn apply(&mut self, choice: Choice) -> Result<(), PathAbort> {
        let process = self.global.process_of(choice);
        let event = match self.global.action_of(choice) {
            Some(Action::Local(action)) => action.effect_text().and_then(|line| {
                places::site(self.global, choice).map(|site| (Arc::clone(line), site))
            }),
            _ => None,
        };
        let has_rival = process.is_some_and(|process| self.has_rival(process));
        let monitor_states = self.global.state.monitor_states.clone();
        let commits = self.global.write_count();
        let committed = self.global.db.committed_version();
        self.tally.steps += 1;
        self.global.apply(choice)?;
        self.track_claims();
        let has_written = self.global.write_count() > commits;
        if let Some(producer) = process.filter(|_| process == self.deployment.producer) {
            self.track_producer(producer, has_written)?;
        }
        self.checks.check_after_step(self.global, Some(committed))?;
        let Some(process) = process.filter(|process| self.is_worker(*process)) else {
            return Ok(());
        };
        self.track_instance(process, choice)?;
        if let Some(job) = self.global.findings.repeated_job.take()
            && self.plan.solo.is_none()
        {
            self.note_repetition(job);
        }
        self.record_statement(process, has_written);
        let earlier_events = self.deployment.evidence.events();
        if has_written {
            self.deployment
                .commits
                .insert(self.global.state.path.len() - 1);
            self.tally.counts.overlaps += u64::from(has_rival);
            self.deployment.evidence.note_commit();
            self.waiting.has_worked = true;
            self.waiting.note_commit(process);
            self.may_end_delay(process, Wakener::Write, 1);
        }
        let states = monitor_states.iter().zip(&self.global.state.monitor_states);
        for (monitor, (before, after)) in self.global.monitors.iter().zip(states) {
            if before != after {
                self.tally.counts.counted.insert(monitor.name().to_owned());
                if let Some((line, _)) = &event
                    && (monitor.name() == ONLY_A_FAULT_REPEATS || !self.global.has_contract())
                {
                    self.claims.note_event(line);
                    if self.global.has_contract() {
                        self.deployment.handled_events.insert(Arc::clone(line));
                        if self.plan.backlog_age.is_some() {
                            let now = self.now();
                            let backlog = &mut self.deployment.backlog;
                            backlog.note_handled_job(self.claims.taken.len(), now);
                            // A backlog can have more events than usually extend an episode.
                            self.waiting.settle_anew(now);
                        }
                    }
                }
            }
        }
        let may_finish_job = has_written || event.is_some();
        if let Some((line, site)) = event {
            if monitor_states == self.global.state.monitor_states {
                self.deployment.evidence.note_event(process, &line, site);
            } else {
                self.tally.counts.events += 1;
            }
            self.note_event(process, line);
        }
        self.tally.counts.events += self.deployment.evidence.events();
        self.tally.counts.events -= earlier_events;
        if may_finish_job {
            self.track_completion(process)?;
        }
        Ok(())
    }

    /// Finds out whether the last step of a worker has finished the last job.
    fn track_completion(&mut self, process: usize) -> Result<(), PathAbort> {
        if self.waiting.unmet_condition().is_none() || self.has_finished_jobs {
            return Ok(());
        }
        self.has_finished_jobs = match self.checks.check_terminal(self.global) {
            Err(PathAbort::Violation { .. }) => false,
            result => result.map(|_| true)?,
        };
        if self.has_finished_jobs {
            for place in self.lead_ins.of(process) {
                self.tally.places.add_lead_in(place);
            }
            self.tally
                .handlers
                .insert(self.global.config.actors[process].trie);
            self.deployment
                .doubts
                .note_finished_job(process, self.earlier_jobs);
            self.claims.note_completion();
        }
        Ok(())
    }

    /// Records that a job was handled again, and that a fault has excused this.
    fn note_repetition(&mut self, job: u32) {
        let Some(injected) = self.deployment.injected_faults.last() else {
            return;
        };
        let (since, until) = injected.period;
        let pause_ms = (until.unwrap_or(self.now()) - since).unsigned_abs() / 1_000;
        let injection = injected.fault.injection;
        let row = self.tally.faults.row(Some(injection.kind()));
        // The job of an earlier episode may have been repeated because of an earlier pause. With a late
        // start, the time only shows when the other worker was started.
        let is_measured = job > self.earlier_jobs && !self.plan.has_late_start();
        row.add_repetition(Repetition {
            pause_ms: (injection.is_delay() && is_measured).then_some(pause_ms),
            example: None,
        });
        let steps = self.global.state.path.len();
        self.deployment.first_repetition.get_or_insert(steps);
    }

    /// Records a step of the producer. If the producer has failed in that step, its job is scheduled
    /// again.
    ///
    /// # Errors
    /// Returns the producer's error if no fault can have caused it.
    fn track_producer(&mut self, producer: usize, has_written: bool) -> Result<(), ExploreError> {
        let submission = &mut self.deployment.submission;
        submission.has_committed |= has_written;
        let Some(failure) = emitted(self.global, producer, PRODUCER_FAILURE_EVENT) else {
            return Ok(());
        };
        submission.has_failed = true;
        if submission.recovery() == Some(Recovery::Impossible) {
            let name = &self.global.config.actors[producer].name;
            let reason = failure.values[0].as_str().unwrap_or_default();
            return Err(ExploreError::Setup(format!(
                "a job could not be added: {name}: {reason}"
            )));
        }
        self.last_arrival = self.now();
        self.arrivals.push_front(Arrival::After(RESTART_DELAY));
        Ok(())
    }

    /// Returns whether a worker other than `process` has a statement under way or a transaction
    /// open.
    fn has_rival(&self, process: usize) -> bool {
        let connections = self.global.state.connections.iter().enumerate();
        let owners = connections.map(|(at, conn)| (at, usize::from(conn.process)));
        let mut rivals = owners
            .filter(|(_, owner)| *owner != process && self.deployment.producer != Some(*owner));
        rivals.any(|(at, owner)| {
            self.global.is_active(owner)
                || self.global.db.has_transaction(self.global.server_id(at))
        })
    }

    fn note_event(&mut self, process: usize, line: Arc<str>) {
        let count = self.deployment.events.entry(line).or_default();
        *count += 1;
        let count = *count;
        if count <= REPETITIONS_MAX {
            let now = self.now();
            self.waiting.note_event(now, count);
            let injected = self.deployment.injected_faults.last_mut();
            if let Some(injected) = injected.filter(|_| self.delay.is_some()) {
                injected.last_event = Some(now);
            }
        }
        // An event that is repeated shows that the job of the delayed worker has been taken over.
        self.may_end_delay(process, Wakener::Event, if count > 1 { 3 } else { 1 });
    }

    /// Returns whether a worker that has exited for lack of work need not start before the next job,
    /// because another instance of its program will look for work. Starts are expensive, so only
    /// disorderly episodes let several instances look at once.
    fn has_other_visitor(&self, process: usize) -> bool {
        let actors = &self.global.config.actors;
        let mut starting = self.deployment.starts.keys();
        !self.plan.is_disorderly
            && self.plan.solo.is_none()
            && !self.awaits_late_start()
            && starting.any(|other| actors[*other].trie == actors[process].trie)
    }

    /// Updates the bookkeeping for a worker after its step `choice`. It records the first error
    /// caused by invalid SQL, counts a timer that had no effect, and schedules a restart if the
    /// worker has crashed or exited.
    fn track_instance(&mut self, process: usize, choice: Choice) -> Result<(), PathAbort> {
        self.track_disruption(process, choice);
        let global = &*self.global;
        let error = global.effects.response.as_ref().and_then(|r| r.error());
        if let Some(error) = error.filter(|error| error.is_invalid_sql()) {
            let label = &global.config.actors[process].name;
            let first = &mut self.tally.invalid_sql;
            first.get_or_insert_with(|| (Arc::clone(label), error.clone()));
        }
        self.tally.has_serialization_failure |=
            error.is_some_and(|e| e.class == ErrorClass::Serialization);
        let has_lost_session = error.is_some_and(|e| e.class == ErrorClass::ConnectionLost);
        let needs_restart = emitted(global, process, RESTART_EVENT).is_some();
        let has_failed = matches!(choice, Choice::Crash(_)) || needs_restart;
        self.tally.relies_on_restart |= needs_restart
            && !self.plan.runs_once
            && self.deployment.last_kind() != Some(FaultKind::Shutdown);
        let has_exited = global.effects.finished && self.deployment.producer.is_some();
        if global.was_silent_timer() {
            *self.waiting.silent_timers.entry(process).or_default() += 1;
        }
        let last_fault = self.deployment.injected_faults.last();
        let doubts = &mut self.deployment.doubts;
        if has_lost_session && last_fault.is_some() {
            let connection = global.effects.session.map(usize::from);
            doubts.note_loss(process, connection.as_slice(), self.deployment.jobs);
        }
        if let Some(doubt) = doubts.workers.get_mut(&process)
            && let Some(event) = emitted(global, process, REFUSALS_EVENT)
            && let Value::Int(count) = event.values[0]
        {
            doubt.refusals += count.unsigned_abs();
        }
        if has_failed || global.effects.finished {
            doubts.note_end(process);
        }
        // A worker learns that an idle session has ended only when it next uses that session.
        if has_lost_session && last_fault.is_some() {
            self.global.config.excused_jobs = u32::MAX;
        }
        if matches!(choice, Choice::Step(..)) {
            self.deployment.starts.remove(&process);
            self.deployment.exited.remove(&process);
        }
        if self.plan.runs_once {
            let is_delayed = last_fault.is_some_and(|last| last.fault.injection.is_delay());
            self.has_timed_out |= has_failed && is_delayed;
        } else if has_failed || has_exited {
            if self.delay.is_some_and(|delay| delay.process == process) {
                self.end_delay();
            }
            let mut due = self.now() + RESTART_DELAY;
            if !has_failed {
                // A program that exits when it finds nothing to do is started again for later jobs.
                self.check_end()?;
                self.deployment.exited.insert(process);
                due = due.max(self.next_visit());
            }
            if has_failed || !self.has_other_visitor(process) {
                self.deployment.starts.insert(process, due);
            }
            self.deployment.evidence.restarted.insert(process);
            self.waiting.note_restart();
        }
        Ok(())
    }
}
