//! The *plan* of an episode, which says as data what is done to the workers.
//!
//! A plan is a list of [rules](Rule), each of which has a [trigger](Trigger) and an [action](Action).
//! For example, this plan lets a worker crash between its claim and its handler:
//!
//! | Trigger | Action |
//! | --- | --- |
//! | `AfterPreviousJob(0)` | `AddJob` |
//! | `At { place: claim, moment: After, passes: 0 }` | `Inject(crash)` |
//!
//! Triggers and actions combine freely, within the limits of [`Plan::validate`]. The other fields of a plan say how the steps are
//! ordered and how time passes between the actions. All times are in microseconds.

use std::collections::BTreeSet;

use rowlock_model::fault::FaultKind;
use rowlock_model::schedule::Loss;
use serde::{Deserialize, Serialize};

use super::time::{FINAL_SETTLING, LEAST_LATENESS, YEAR};
pub(crate) use rowlock_testbed::PlaceKind;

/// Everything that is decided in advance about one test of the workers (an episode).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Plan {
    /// The seed for the random decisions that are made while the episode runs, such as which step
    /// comes next.
    pub(crate) seed: u64,
    pub(crate) order: Order,
    pub(crate) timers: Timers,
    pub(crate) settling: Settling,
    /// The number of [steps of the budget](rowlock_model::work) since its fault after which the episode is given
    /// up. The wait for a job that may be lost does not count, because it decides the verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cost_max: Option<u64>,
    /// Whether the programs do their work once and exit. As in the exhaustive search, such a program
    /// is not started again after a crash, since it would then repeat its work.
    pub(crate) runs_once: bool,
    /// Whether a deadlock on MySQL or MariaDB always gets a victim that needs a busier table, if it has
    /// one. Otherwise the usual victim and the others take turns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_busier_table: bool,
    /// The states of the jobs for which the [patience](Timers::patience) was chosen. It says nothing about a job in another
    /// state. A saved run has none, because its workers may have changed since then.
    #[serde(skip)]
    pub(crate) expected_states: Vec<JobState>,
    /// Each rule fires at most once. The rules that add jobs fire in their order, and so do those that inject
    /// faults. Other rules that are due at the same time also fire in their order, and before a job.
    pub(crate) rules: Vec<Rule>,
}

/// The digests that identify a statement, as in the record of its commit.
pub(crate) type Statement = (u64, Option<u64>);

/// The state in which the workers have left a job, without its times and IDs. A queue is assumed to treat two
/// jobs with equal states alike.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobState {
    /// The statements with which workers have changed the rows of the job.
    pub(crate) writes: BTreeSet<Statement>,
    /// The last of those workers is still running. Many queues recover only the jobs of dead workers.
    pub(crate) has_live_owner: bool,
    /// A rule has stopped some workers, which the job may need.
    pub(crate) lacks_workers: bool,
}

/// How freely the steps of the workers are interleaved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Order {
    /// No statement is interrupted, and no reply is held back.
    Orderly,
    /// A statement may be paused in the middle of its execution, and a reply may be held back so that
    /// a worker gets other replies or notifications first.
    Disorderly,
    /// Like `Disorderly`, but a write is paused whenever another worker can run, and idle workers wake
    /// up together even if no delay is allowed. The other worker can then take the same job if a claim
    /// in a single statement lacks its lock.
    Racing,
}

/// When the timers of the workers fire. The module [`pace`](super::pace) explains why they are late.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Timers {
    pub(crate) punctuality: Punctuality,
    /// By how much a timer that must be on time may still be late.
    pub(crate) tolerance: i64,
    /// For how long a timer may be postponed so that it fires together with the timer of another
    /// worker. Workers that wake at the same time compete for the same job.
    pub(crate) gathering: i64,
    /// Whether timers that may be late are much later than usual, because the long waits of a sweep
    /// would otherwise take too many steps.
    pub(crate) is_hurried: bool,
    /// The length of the horizon in an exact episode, if it is not the usual one. A job that is unfinished after this time
    /// counts as lost, unless the judge [needs a skipped day](crate::judge::Judge::needs_day) for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) patience: Option<i64>,
}

/// How many steps an episode spends on firing timers on time, from the fewest to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Punctuality {
    /// Timers are exact while a job is [in flight](super::pace).
    #[serde(alias = "late")]
    Usual,
    /// Timers are also on time for the first steps of any other wait.
    Punctual,
    /// No time is skipped before a whole [horizon](super::history::Horizon) has passed, however many steps that takes.
    Exact,
}

/// For how long the workers keep running after the last job, event or fault of an episode, in case
/// they still have something to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Settling {
    /// The length of the wait.
    pub(crate) micros: i64,
    /// The number of steps of the budget after which a long wait is cut short.
    pub(crate) steps_max: Option<u64>,
    /// Whether a long wait is cut short once a job has been repeated after a fault.
    pub(crate) ends_at_repetition: bool,
    /// Whether the wait is extended for a worker that has not repeated its `LISTEN`.
    pub(crate) awaits_listeners: bool,
    /// Only the saved orders of version 0.5.0 have this. It asks for a [horizon](super::history::Horizon) after the last job,
    /// so such a plan becomes exact when it is read.
    #[serde(default, skip_serializing)]
    pub(crate) horizon_steps_max: Option<u64>,
}

impl Settling {
    /// Lengthens the wait for a plan that replaces a run which has lasted for `micros`. The faults and episodes
    /// that the plan omits may have mattered only because they let time pass, so it waits twice as long.
    pub(crate) fn outlast(&mut self, micros: i64) {
        self.micros = self.micros.max(FINAL_SETTLING.min(2 * micros));
    }
}

/// An action, and the trigger at which it is performed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Rule {
    pub(crate) trigger: Trigger,
    pub(crate) action: Action,
}

/// The point of an episode at which a rule fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub(crate) enum Trigger {
    /// The episode begins.
    Now,
    /// All workers wait for the first time. A fault strikes a random instance of `program`.
    Idle { program: usize },
    /// An instance of `program` is about to send a statement, after its instances have sent `passes` others.
    Statement { program: usize, passes: usize },
    /// A worker is about to send the statement with this [digest](Place::site), with which it looks for jobs.
    /// If no worker does so for a long time, the rule fires while they wait.
    Poll { site: u64 },
    /// A worker reaches `place`, after the workers have passed it `passes` times. If the plan adds
    /// jobs, only the steps after the first of them count.
    At {
        place: Place,
        moment: Moment,
        passes: usize,
    },
    /// The producer has added a job, and no worker has reacted to it, even to its notification,
    /// unless the producer had to wait in between. The first job comes when the workers wait.
    WithPreviousJob,
    /// The workers wait, and this much time has passed since the previous job or, if there is none,
    /// since the episode began.
    AfterPreviousJob(i64),
    /// The server has executed a statement of any worker, which has not got the reply. The number says
    /// how many statements are skipped first. If the workers send too few, the rule fires while they wait.
    DuringStatement(usize),
    /// The workers wait, and the next timers of two of them fire together. The number says how many such meetings pass
    /// first. Until then, the timers drift toward each other without a [skip](super::history::is_skip), as real ones do.
    Meeting(usize),
    /// The producer has added all jobs of the plan.
    JobsAdded,
    /// A worker reports a job of the episode as handled.
    JobHandled,
    /// This much time has passed since the episode began, and its jobs are not all finished.
    JobWaiting(i64),
    /// A job counts as lost while the worker `suspect` is [in doubt](super::history::Doubt). The episode
    /// then goes on, to show whether the action rescues the job.
    JobLost { suspect: usize },
    /// The plan's fault is near the end of its [length](Fault::length): the time since it struck is
    /// `length - min(lead_max, length / 4)`.
    LateInFault {
        lead_max: i64,
        /// The time after the beginning of the episode from which the length is counted until the fault
        /// has struck. If this is `None`, the length is always counted from the beginning of the episode.
        onset: Option<i64>,
    },
}

/// When a rule fires, relative to the step at its [place](Place).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Moment {
    /// The worker has sent the statement, and the server has not executed it.
    Before,
    /// The server has executed the statement, and the worker has not got the reply.
    InFlight,
    After,
    /// All workers wait for the first time after the step, as when a handler sleeps after its claim.
    NextWait,
}

/// What a rule does. Workers are given by their indexes in the [roster](super::roster::Roster).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// The producer adds the next job.
    AddJob,
    /// A fault strikes the worker that has caused the trigger, or a random one if no worker has.
    Inject(Fault),
    /// The worker that has caused the trigger takes no step for as long as another process can take one.
    /// No time passes meanwhile, so this only chooses an order, and is no fault.
    Hold,
    /// The steps of the worker that the last fault has struck precede those of the others, and only its statements are
    /// [polls](Trigger::Poll). Like a hold, this only chooses an order.
    PreferStruck,
    /// These workers start. Without such a rule, a worker starts at the beginning of its run.
    Start(Vec<usize>),
    /// These workers take no step for the rest of the episode, and their timers do not fire. This is
    /// no fault of the table, and the user may not have allowed it.
    Suspend(Vec<usize>),
    /// These workers crash, and start again unless they are suspended. This is no fault of the table either.
    Crash(Vec<usize>),
    /// The clock advances by this much. To any workers that are running, this is like a suspension.
    Advance(i64),
    /// A job whose handler [fails](Fault::fails_handler) in this episode need not be handled any more, unless
    /// it already has been. A queue may give up on such a job, but must still handle all others.
    ExemptFailedJob,
    /// The episode and its run end at once, and the unfinished jobs do not count as lost.
    End,
}

/// A point in a worker's code at which a fault can be injected. It is a statement or a reported
/// event, regardless of the values in it and of the instance that performs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Place {
    /// The index of the program.
    pub(crate) program: usize,
    /// A digest of the program and the text of the statement or event, without variable parts such
    /// as numbers.
    pub(crate) site: u64,
    /// The digest of the statement that the same transaction has executed last, if there is one. It
    /// distinguishes statements with the same text, such as the `COMMIT` of two different
    /// transactions. A request that only prepares a statement does not count.
    pub(crate) previous: Option<u64>,
    pub(crate) kind: PlaceKind,
}

impl Place {
    /// Returns whether the step is an event or a write. A worker that reaches such a step is
    /// claiming, handling or finishing a job, and not just polling.
    pub(crate) fn is_work(self) -> bool {
        matches!(self.kind, PlaceKind::Event | PlaceKind::Write)
    }
}

/// A fault, without the point at which it strikes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Fault {
    pub(crate) injection: Injection,
    /// The greatest length of a delay or an outage. For other faults, it matters only to
    /// [`Trigger::LateInFault`].
    pub(crate) length: i64,
    pub(crate) wakener: Wakener,
}

impl Fault {
    /// Returns a fault that does not end early.
    pub(crate) fn new(injection: Injection, length: i64) -> Fault {
        Fault {
            injection,
            length,
            wakener: Wakener::Nothing,
        }
    }

    pub(crate) fn kind(self) -> FaultKind {
        match self.injection {
            Injection::Pause
            | Injection::SlowReply
            | Injection::SlowStatement
            | Injection::LateCommit => FaultKind::Delay,
            Injection::Crash | Injection::HandlerCrash => FaultKind::Crash,
            Injection::Drop(_) => FaultKind::Drop,
            Injection::Kill(_) => FaultKind::Kill,
            Injection::Outage(_) => FaultKind::Outage,
            Injection::Shutdown => FaultKind::Shutdown,
            Injection::Error => FaultKind::Error,
        }
    }

    /// Returns whether the fault ends one call of a handler before its event, and leaves the worker running.
    pub(crate) fn fails_handler(self) -> bool {
        matches!(self.injection, Injection::Error | Injection::HandlerCrash)
    }

    /// Returns whether the fault only makes a worker slow.
    pub(crate) fn is_delay(self) -> bool {
        self.kind() == FaultKind::Delay
    }
}

/// A way to inject a fault. Some kinds of faults have several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Injection {
    Crash,
    /// The worker is stopped for some time. It takes no step, and its timers do not fire.
    Pause,
    /// The reply to a statement of the worker is held back for some time. The worker's timers still
    /// fire. This is possible only while a statement is [in flight](Moment::InFlight).
    SlowReply,
    /// A statement of the worker reaches the server only after some time, so that it holds no lock
    /// meanwhile. The worker's timers and its other connections continue. This is possible only
    /// [before](Moment::Before) a statement.
    SlowStatement,
    /// The transaction that adds the next job commits only when the workers next wait, so the job after it
    /// becomes visible first. No time passes meanwhile, because a correct outbox may wait briefly for a gap
    /// in its numbers. This strikes no worker, and needs a producer that [can do it](super::roster::Roster::can_commit_late).
    LateCommit,
    /// The connection of a statement breaks. This too is possible only before that statement.
    Drop(Loss),
    Kill(Victim),
    Outage(OutageForm),
    Shutdown,
    /// The write of an event returns an error. This is possible only [before](Moment::Before) an event.
    Error,
    /// The child process that is about to report an event is killed, and the rest of its worker keeps running.
    HandlerCrash,
}

/// The session that the server terminates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Victim {
    /// The session of the statement at which the fault is aimed. At an event, this is like `Random`.
    Sender,
    /// Any session on which the worker depends, such as an idle one that holds the lock of its job.
    Random,
}

/// The variant of an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct OutageForm {
    /// Whether all workers are affected, as in a restart. Otherwise only one is, and the others can
    /// take its locks.
    pub(crate) is_total: bool,
    /// Whether the server sends an error before it closes the connections.
    pub(crate) is_announced: bool,
}

impl OutageForm {
    pub(crate) const RESTART: OutageForm = OutageForm::nth(0);

    /// Cycles through the four forms.
    pub(crate) const fn nth(number: usize) -> OutageForm {
        OutageForm {
            is_total: number.is_multiple_of(2),
            is_announced: matches!(number % 4, 0 | 3),
        }
    }
}

/// The kind of step of another worker that can end an injected delay early. The delayed worker then
/// resumes while the other one is in the middle of a job, which is when races between them are likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Wakener {
    Nothing,
    Event,
    Write,
    /// The step at the place of the pause. The paused worker then runs alone until it has to wait, so
    /// both are in the same critical section, and the one whose lease has expired leaves it first.
    SamePlace,
}

impl Trigger {
    /// Returns the rule that performs `action` at this trigger.
    pub(crate) fn then(self, action: Action) -> Rule {
        Rule {
            trigger: self,
            action,
        }
    }

    /// Returns the trigger that occurs when a worker first reaches `place`.
    pub(crate) fn at(place: Place, moment: Moment) -> Trigger {
        Trigger::At {
            place,
            moment,
            passes: 0,
        }
    }

    pub(crate) fn place(self) -> Option<Place> {
        match self {
            Trigger::At { place, .. } => Some(place),
            _ => None,
        }
    }

    /// Returns the [`Moment`] of a trigger that has a place.
    pub(crate) fn moment(self) -> Option<Moment> {
        match self {
            Trigger::At { moment, .. } => Some(moment),
            _ => None,
        }
    }

    /// Returns the number of occurrences that the trigger lets pass, if it counts any.
    pub(crate) fn passes_mut(&mut self) -> Option<&mut usize> {
        match self {
            Trigger::Statement { passes, .. }
            | Trigger::At { passes, .. }
            | Trigger::DuringStatement(passes)
            | Trigger::Meeting(passes) => Some(passes),
            _ => None,
        }
    }
}

impl Rule {
    pub(crate) fn adds_job(&self) -> bool {
        self.action == Action::AddJob
    }

    /// Returns the fault that the rule injects, if it injects one.
    pub(crate) fn fault(&self) -> Option<Fault> {
        match self.action {
            Action::Inject(fault) => Some(fault),
            _ => None,
        }
    }

    /// Iterates over the lengths of time in the rule.
    fn times(&self) -> impl Iterator<Item = i64> + use<> {
        let of_trigger = match self.trigger {
            Trigger::AfterPreviousJob(micros) | Trigger::JobWaiting(micros) => [micros, 0],
            Trigger::LateInFault { lead_max, onset } => [lead_max, onset.unwrap_or(0)],
            _ => [0, 0],
        };
        let of_action = match self.action {
            Action::Inject(fault) => fault.length,
            Action::Advance(micros) => micros,
            _ => 0,
        };
        of_trigger.into_iter().chain([of_action])
    }

    /// Returns whether the rule injects a fault, or has no meaning without one.
    pub(crate) fn belongs_to_fault(&self) -> bool {
        self.fault().is_some()
            || matches!(self.trigger, Trigger::LateInFault { .. })
            || self.action == Action::ExemptFailedJob
    }

    /// Returns the place at which the rule fires while the step there has not been executed. A connection whose
    /// reply is lost breaks only after the execution.
    pub(crate) fn preceded_place(&self) -> Option<Place> {
        let injection = self.fault().map(|fault| fault.injection);
        self.trigger.place().filter(|_| {
            self.trigger.moment() == Some(Moment::Before)
                && injection != Some(Injection::Drop(Loss::ReplyLost))
        })
    }

    /// Returns the program that must stop before its events, so that the rule can strike inside its handler.
    /// Otherwise a program runs on after an event until its next wait, and reads its clock before any pause.
    pub(crate) fn stopped_program(&self) -> Option<usize> {
        let place = self.trigger.place()?;
        let fault = self.fault()?;
        let needs_stop = fault.fails_handler() || fault.injection == Injection::Pause;
        let is_before_event =
            place.kind == PlaceKind::Event && self.trigger.moment() == Some(Moment::Before);
        (needs_stop && is_before_event).then_some(place.program)
    }
}

impl Plan {
    /// Returns the number of jobs that the plan adds.
    pub(crate) fn jobs(&self) -> usize {
        self.rules.iter().filter(|rule| rule.adds_job()).count()
    }

    /// Returns the first fault of the plan, if it has one.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.rules.iter().find_map(Rule::fault)
    }

    /// Iterates over the rules that inject faults.
    pub(crate) fn faulty_rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(|rule| rule.fault().is_some())
    }

    /// Returns the plan without the rules that [belong to its faults](Rule::belongs_to_fault).
    pub(crate) fn without_faults(&self) -> Plan {
        let mut plan = self.clone();
        plan.rules.retain(|rule| !rule.belongs_to_fault());
        plan
    }

    /// Returns by how much the rules of the plan [advance](Action::Advance) the clock.
    pub(crate) fn advance(&self) -> i64 {
        let micros = self.rules.iter().filter_map(|rule| match rule.action {
            Action::Advance(micros) => Some(micros),
            _ => None,
        });
        micros.sum()
    }

    /// Returns the worker that the plan [suspects](Trigger::JobLost) of having stalled.
    pub(crate) fn suspect(&self) -> Option<usize> {
        self.rules.iter().find_map(|rule| match rule.trigger {
            Trigger::JobLost { suspect } => Some(suspect),
            _ => None,
        })
    }

    /// Returns whether the plan adds a job, and a worker starts only [late in a fault](Trigger::LateInFault).
    /// That worker may then find the job abandoned.
    pub(crate) fn has_late_start(&self) -> bool {
        let is_late_start = |rule: &Rule| {
            matches!(
                (rule.trigger, &rule.action),
                (Trigger::LateInFault { .. }, Action::Start(_))
            )
        };
        self.jobs() > 0 && self.rules.iter().any(is_late_start)
    }

    /// Returns whether the plan concerns the start of the workers, and must therefore be the first of its run.
    pub(crate) fn begins_run(&self) -> bool {
        self.rules.iter().any(|rule| {
            matches!(rule.trigger, Trigger::Statement { .. })
                || matches!(rule.action, Action::Start(_))
        })
    }

    /// Returns whether workers start only after the jobs have been added.
    pub(crate) fn has_backlog(&self) -> bool {
        let is_start = |rule: &Rule| matches!(rule.action, Action::Start(_));
        self.rules
            .iter()
            .any(|rule| rule.trigger == Trigger::JobsAdded && is_start(rule))
    }

    /// Returns whether no episode can follow this one in its run.
    pub(crate) fn ends_run(&self) -> bool {
        self.rules.iter().any(|rule| rule.action == Action::End)
    }

    pub(crate) fn is_exact(&self) -> bool {
        self.timers.punctuality == Punctuality::Exact
    }

    /// Returns the plan with exact timers, in which the workers keep running for `settling` microseconds after the last job.
    /// See [`Timers::patience`] for `patience`.
    pub(crate) fn exact(&self, patience: Option<i64>, settling: i64) -> Plan {
        let mut plan = self.clone();
        plan.timers.punctuality = Punctuality::Exact;
        // Before the first job of a backlog is taken, a gathering only stands for a slower start.
        if !self.has_backlog() {
            plan.timers.gathering = self.timers.gathering.min(LEAST_LATENESS);
        }
        plan.timers.patience = patience.map(|micros| micros.min(YEAR));
        plan.settling = Settling {
            micros: settling.min(YEAR),
            ..Settling::default()
        };
        plan.cost_max = None;
        plan.expected_states.clear();
        plan
    }

    /// Returns the plan with the usual timers, which may skip time.
    pub(crate) fn inexact(&self) -> Plan {
        let mut plan = self.clone();
        plan.timers.punctuality = Punctuality::Usual;
        plan.timers.patience = None;
        plan
    }

    /// Exchanges the parts that two workers have in the rules.
    pub(crate) fn swap_workers(&mut self, first: usize, second: usize) {
        let swap = |worker: &mut usize| {
            if [first, second].contains(worker) {
                *worker = first + second - *worker;
            }
        };
        for rule in &mut self.rules {
            if let Trigger::JobLost { suspect } = &mut rule.trigger {
                swap(suspect);
            }
            if let Action::Start(all) | Action::Suspend(all) | Action::Crash(all) = &mut rule.action
            {
                all.iter_mut().for_each(swap);
            }
        }
    }

    /// Checks that a runner can perform every rule, and that the judge can read the result.
    ///
    /// # Errors
    /// Describes the first rule or number for which that is not so.
    pub(crate) fn validate(&self) -> Result<(), &'static str> {
        let times = [
            self.timers.tolerance,
            self.timers.gathering,
            self.timers.patience.unwrap_or(0),
            self.settling.micros,
        ];
        let mut times = times
            .into_iter()
            .chain(self.rules.iter().flat_map(Rule::times));
        if times.any(|micros| !(0..=YEAR).contains(&micros)) {
            return Err("a time is negative, or longer than a year");
        }
        let mut later_faults = self.faulty_rules().skip(1).filter_map(Rule::fault);
        if later_faults.any(|fault| fault.injection != Injection::Crash) {
            return Err("only a crash can follow the first fault of an episode");
        }
        // Faults fire one after another, so they can share a place.
        let mut places =
            Vec::from_iter(self.faulty_rules().filter_map(|rule| rule.trigger.place()));
        places.dedup();
        let others = self.rules.iter().filter(|rule| rule.fault().is_none());
        places.extend(others.filter_map(|rule| rule.trigger.place()));
        if BTreeSet::from_iter(&places).len() < places.len() {
            return Err("two rules have the same place");
        }
        let first_job = self.rules.iter().find(|rule| rule.adds_job());
        if first_job.is_some_and(|rule| rule.trigger.place().is_some()) {
            return Err("the first job cannot wait for a place, which counts only after that job");
        }
        self.rules
            .iter()
            .try_for_each(|rule| self.validate_rule(rule))
    }

    fn validate_rule(&self, rule: &Rule) -> Result<(), &'static str> {
        let moment = match rule.trigger {
            Trigger::Statement { .. } => Some(Moment::Before),
            trigger => trigger.moment(),
        };
        match (rule.trigger, rule.fault().map(|fault| fault.injection)) {
            (Trigger::Now, Some(_)) => Err("a fault must wait until a worker has started"),
            (Trigger::LateInFault { .. }, _) if self.fault().is_none() => {
                Err("`late-in-fault` needs a fault")
            }
            (Trigger::JobLost { .. }, _) if !matches!(rule.action, Action::Crash(_)) => {
                Err("only a crash can follow `job-lost`")
            }
            _ if rule.action == Action::Hold && moment.is_none() => {
                Err("a worker can be held only at a step")
            }
            (Trigger::WithPreviousJob, _) if !rule.adds_job() => {
                Err("only a job can follow `with-previous-job`")
            }
            (Trigger::Meeting(_), _) if !rule.adds_job() => Err("only a job can follow `meeting`"),
            (_, Some(Injection::SlowReply)) if moment != Some(Moment::InFlight) => {
                Err("a reply can be slow only while its statement is in flight")
            }
            (_, Some(Injection::SlowStatement | Injection::Drop(_)))
                if moment != Some(Moment::Before) =>
            {
                Err("a statement can be slow or lose its connection only before it is executed")
            }
            (_, Some(Injection::Error | Injection::HandlerCrash))
                if rule.stopped_program().is_none() =>
            {
                Err("a handler can fail only before an event")
            }
            _ => Ok(()),
        }
    }

    /// Iterates over the workers that the rules name.
    pub(crate) fn workers(&self) -> impl Iterator<Item = usize> {
        let acted_on = self.rules.iter().flat_map(|rule| match &rule.action {
            Action::Start(workers) | Action::Suspend(workers) | Action::Crash(workers) => {
                &workers[..]
            }
            Action::AddJob
            | Action::Inject(_)
            | Action::Hold
            | Action::PreferStruck
            | Action::Advance(_)
            | Action::ExemptFailedJob
            | Action::End => &[],
        });
        acted_on.copied().chain(self.suspect())
    }
}

#[cfg(test)]
impl Plan {
    /// Returns an orderly plan with these rules, which does not settle.
    pub(crate) fn with_rules(rules: Vec<Rule>) -> Plan {
        Plan {
            seed: 0,
            order: Order::Orderly,
            timers: Timers {
                punctuality: Punctuality::Usual,
                tolerance: 0,
                gathering: 0,
                is_hurried: false,
                patience: None,
            },
            settling: Settling::default(),
            cost_max: None,
            runs_once: false,
            expected_states: Vec::new(),
            has_busier_table: false,
            rules,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_invalid_if_a_runner_would_ignore_one_of_its_rules() {
        let place = Place {
            program: 0,
            site: 1,
            previous: None,
            kind: PlaceKind::Write,
        };
        let at = |moment| Trigger::at(place, moment);
        let inject = |injection| Action::Inject(Fault::new(injection, 0));
        let drop = || inject(Injection::Drop(Loss::ReplyLost));
        let late = Trigger::LateInFault {
            lead_max: 0,
            onset: None,
        };
        let validate = |rules: &[Rule]| Plan::with_rules(rules.to_vec()).validate();
        assert_eq!(validate(&[at(Moment::Before).then(drop())]), Ok(()));
        for rules in [
            &[at(Moment::After).then(drop())][..],
            &[at(Moment::Before).then(inject(Injection::SlowReply))],
            &[at(Moment::Before).then(Action::AddJob)],
            &[
                at(Moment::Before).then(drop()),
                at(Moment::After).then(Action::End),
            ],
            &[
                at(Moment::Before).then(drop()),
                late.then(inject(Injection::Pause)),
            ],
            &[Trigger::Now.then(inject(Injection::Crash))],
            &[Trigger::Now.then(Action::Advance(i64::MAX))],
            &[Trigger::AfterPreviousJob(-1).then(Action::AddJob)],
            &[Trigger::JobLost { suspect: 0 }.then(Action::End)],
            &[Trigger::WithPreviousJob.then(Action::End)],
            &[Trigger::JobsAdded.then(Action::Hold)],
            &[late.then(Action::Start(vec![0]))],
        ] {
            assert!(validate(rules).is_err(), "{rules:?}");
        }
    }
}
