//! The state of a run, as it follows from the entries of its [history](super) so far.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rowlock_model::fault::FaultKind;
use rowlock_model::{ErrorClass, Property};

use super::doubts::Doubts;
use super::horizon::{Horizon, is_skip};
use super::progress::JobProgress;
use super::record::{Ending, Entry, EventRole, LostJob, Position, Postponement, Record, Writer};
use super::submission::Submission;
use crate::plan::{Action, Fault, JobState, Plan, Trigger};
use crate::roster::Roster;

/// How often the same event can be reported and still count as work on a job. An event that is
/// repeated more often is assumed to be a heartbeat, which a worker reports forever.
pub(crate) const REPETITIONS_MAX: u32 = 8;

/// A fault that has been injected.
#[derive(Clone, Debug)]
pub(crate) struct InjectedFault {
    pub(crate) trigger: Trigger,
    pub(crate) fault: Fault,
    pub(crate) worker: usize,
    /// The index of its episode among the [plans](Summary::plans).
    pub(crate) episode: usize,
    /// The index of the first step that the fault affects.
    pub(crate) step: usize,
    /// The index of the statement or event at which the fault was aimed, if that step was executed
    /// just before the fault. It is `None` if the fault came first.
    pub(crate) after: Option<usize>,
    /// The time at which the fault was injected.
    pub(crate) since: i64,
    /// The time at which the fault ended, if it lasts for some time and is over.
    pub(crate) until: Option<i64>,
    /// If the fault is a delay, the time at which a worker last reported an event during it.
    pub(crate) last_event: Option<i64>,
    /// Whether the process that the fault has struck is still running.
    pub(crate) has_survivor: bool,
    /// Whether that process had claimed a job of the episode, and had not acknowledged it yet.
    pub(crate) has_met_job: bool,
    /// Whether that process has committed a change since.
    pub(crate) has_reaction: bool,
}

impl InjectedFault {
    /// Returns whether the fault can make a statement of any worker wait.
    pub(crate) fn can_slow_reply(&self) -> bool {
        matches!(self.fault.kind(), FaultKind::Delay | FaultKind::Outage)
    }

    /// Returns for how long the fault has lasted at the time `now`.
    pub(crate) fn micros(&self, now: i64) -> i64 {
        self.until.unwrap_or(now) - self.since
    }

    /// Returns whether the fault has struck while a worker claimed, handled or finished a job.
    pub(crate) fn strikes_work(&self) -> bool {
        self.trigger.place().is_some_and(|place| place.is_work())
    }
}

/// The outcome of the last fault that was planned for an episode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Strike {
    /// No worker has reached the place of the fault.
    #[default]
    Unreached,
    /// The fault cannot happen at its place. For example, a worker has no session to terminate there.
    Impossible,
    /// The fault was injected.
    Hit,
    /// The episode cannot be judged, for example because its timers were later than the bounds allow.
    Discarded,
    /// The episode has reached the limit on its steps.
    Endless,
}

/// The state of a run after the entries so far.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// The [number](Record::Restored) of the run.
    pub(crate) number: u32,
    /// The time at which the run began.
    pub(crate) since: i64,
    /// The plans of the episodes that have begun.
    pub(crate) plans: Vec<Plan>,
    /// The time at which each of them began.
    pub(crate) beginnings: Vec<i64>,
    /// The number of jobs that have been added.
    pub(crate) jobs: u32,
    pub(crate) submission: Submission,
    pub(crate) faults: Vec<InjectedFault>,
    /// The index of each step in which a worker has committed changes.
    pub(crate) commits: BTreeSet<usize>,
    /// How often each event has been reported, by its text.
    pub(crate) events: BTreeMap<Arc<str>, u32>,
    /// The events that have reported a job as [handled](EventRole::Handled).
    pub(crate) handled: BTreeSet<Arc<str>>,
    /// The events of the jobs that are [exempt](Action::ExemptFailedJob), each with the worker that has failed to
    /// report it.
    pub(crate) exempt: Vec<(usize, Arc<str>)>,
    /// The longest time by which a worker's timer has fired after it was due.
    pub(crate) lateness: i64,
    /// The longest time by which a rule has [advanced](Action::Advance) the clock.
    pub(crate) advance: i64,
    pub(crate) doubts: Doubts,
    pub(crate) progress: JobProgress,
    /// The workers that have not ended, or have started again.
    alive: BTreeSet<usize>,
    pub(crate) episode: EpisodeSummary,
}

/// The part of a [`Summary`] that concerns only the latest episode.
#[derive(Debug, Default)]
pub(crate) struct EpisodeSummary {
    /// The time at which the episode began.
    pub(crate) since: i64,
    /// The number of jobs that earlier episodes have added.
    pub(crate) earlier_jobs: u32,
    /// The number of faults that earlier episodes have injected.
    earlier_faults: usize,
    /// When the last job arrived or failed to, or else when the episode began.
    pub(crate) last_arrival: i64,
    pub(crate) strike: Strike,
    /// The first end condition that is violated, with the description of the violation.
    pub(crate) unmet: Option<(Property, String)>,
    /// Whether the end conditions were violated at some point and satisfied later, which shows that a
    /// job was completed.
    pub(crate) has_completed: bool,
    /// The first worker that has reported a job as [handled](EventRole::Handled).
    pub(crate) first_handler: Option<usize>,
    /// Whether a worker has reported an event or changed rows since a job last arrived at an empty
    /// queue. Until then, no worker can have a lease.
    pub(crate) is_handling: bool,
    /// The latest [postponement](Record::Postponed) of a start that has not happened yet.
    pub(crate) postponed: Option<Postponement>,
    /// The workers that a rule has [suspended](Action::Suspend), if such a rule has fired.
    pub(crate) suspended: Option<Vec<usize>>,
    /// Whether a rule has made workers [crash](Action::Crash).
    pub(crate) has_planned_crash: bool,
    /// Whether a rule has advanced the clock while workers were running, which pauses them all.
    has_planned_pause: bool,
    /// The worker whose [handler has failed](Record::HandlerFailed), and the event that it has not reported.
    failure: Option<(usize, Arc<str>)>,
    /// Whether a rule has [exempted](Action::ExemptFailedJob) the job of that failure, which may be yet to come.
    exempts_failure: bool,
    /// The job that has counted as lost, although the episode went on.
    pub(crate) overdue: Option<LostJob>,
    /// The latest [horizon](Record::Horizon).
    pub(crate) horizon: Option<Horizon>,
    /// The states of the jobs that were unfinished at its end.
    pub(crate) horizon_states: Vec<JobState>,
}

impl Summary {
    pub(super) fn new(roster: &Roster) -> Summary {
        Summary {
            alive: roster.indexes().collect(),
            ..Summary::default()
        }
    }

    /// Returns the plan of the latest episode.
    ///
    /// # Panics
    /// Panics if no episode has begun.
    pub(crate) fn plan(&self) -> &Plan {
        self.plans.last().expect("an episode has begun")
    }

    /// Returns the index of the episode that has added the job with this number, or else that of the latest.
    pub(crate) fn episode_of(&self, job: u32) -> usize {
        let mut jobs = 0;
        let adds_job = |plan: &Plan| {
            jobs += plan.jobs();
            jobs >= job as usize
        };
        let found = self.plans.iter().position(adds_job);
        found.unwrap_or(self.plans.len() - 1)
    }

    /// Returns whether no wait of the run has been a [skip](super::is_skip).
    pub(crate) fn is_exact(&self) -> bool {
        !is_skip(self.lateness)
    }

    /// Returns how old the first jobs of the run are planned to be when the workers start.
    pub(crate) fn backlog_age(&self) -> i64 {
        self.plans.first().map_or(0, Plan::advance)
    }

    /// Returns the faults of the latest episode.
    pub(crate) fn own_faults(&self) -> &[InjectedFault] {
        &self.faults[self.episode.earlier_faults..]
    }

    /// Iterates over the faults that have struck in the episode with this index.
    pub(crate) fn faults_of(&self, episode: usize) -> impl Iterator<Item = &InjectedFault> {
        self.faults.iter().filter(move |it| it.episode == episode)
    }

    /// Returns the last two faults of the run, if they have struck in the same episode.
    pub(crate) fn double_fault(&self) -> Option<&[InjectedFault; 2]> {
        let pair = self.faults.last_chunk();
        pair.filter(|[first, second]| first.episode == second.episode)
    }

    /// Returns the kind of the latest fault of the run.
    pub(crate) fn last_kind(&self) -> Option<FaultKind> {
        self.faults.last().map(|injected| injected.fault.kind())
    }

    /// Returns the fault of `kind` that the latest episode has injected, unless that is over.
    pub(crate) fn ongoing(&self, kind: FaultKind) -> Option<&InjectedFault> {
        let mut faults = self.own_faults().iter();
        faults.find(|injected| injected.fault.kind() == kind && injected.until.is_none())
    }

    /// Returns whether something keeps a worker from going on for now: a delay, an outage, a shutdown,
    /// or a suspension that no crash has ended.
    pub(crate) fn has_lasting_fault(&self) -> bool {
        let lasting = [FaultKind::Delay, FaultKind::Outage, FaultKind::Shutdown];
        lasting.into_iter().any(|kind| self.ongoing(kind).is_some())
            || (self.episode.suspended.is_some() && !self.episode.has_planned_crash)
    }

    /// Returns whether the start of all workers is put off until further notice.
    pub(crate) fn withholds_workers(&self) -> bool {
        self.episode.postponed == Some(Postponement::Total)
    }

    /// Returns whether the jobs of the episode may be waiting for a worker whose start is scheduled for
    /// a time after `now`.
    pub(crate) fn awaits_start(&self, now: i64) -> bool {
        matches!(self.episode.postponed, Some(Postponement::Until(due)) if due > now)
            && self.plan().jobs() > 0
    }

    /// Returns whether a rule has paused workers or made them crash in the latest episode. The user
    /// may have allowed neither pauses nor crashes.
    pub(crate) fn has_stopped_workers(&self) -> bool {
        let episode = &self.episode;
        episode.suspended.is_some() || episode.has_planned_crash || episode.has_planned_pause
    }

    /// Returns the numbers and the states of the unfinished jobs.
    pub(crate) fn unfinished_jobs(&self) -> Vec<(u32, JobState)> {
        let mut jobs = self.progress.unfinished_jobs();
        for (_, state) in &mut jobs {
            state.lacks_workers = self.has_stopped_workers();
        }
        jobs
    }

    /// Returns the states of the unfinished jobs.
    pub(crate) fn unfinished_states(&self) -> Vec<JobState> {
        Vec::from_iter(self.unfinished_jobs().into_iter().map(|(_, state)| state))
    }

    /// Returns the first end condition that is violated.
    pub(crate) fn unmet_condition(&self) -> Option<&Property> {
        self.episode.unmet.as_ref().map(|(property, _)| property)
    }

    /// Describes the current point of the run, which has taken `steps` steps until the time `micros`.
    pub(crate) fn position(&self, steps: usize, micros: i64) -> Position {
        Position {
            steps,
            micros,
            lateness: self.lateness,
        }
    }

    pub(crate) fn is_suspended(&self, worker: usize) -> bool {
        let suspended = self.episode.suspended.as_ref();
        suspended.is_some_and(|workers| workers.contains(&worker))
    }

    /// Returns how often the event with this text has been reported.
    pub(crate) fn count_of(&self, line: &str) -> u32 {
        self.events.get(line).copied().unwrap_or(0)
    }

    /// Returns whether a worker has noticed that a fault has ended a connection, if it gets this error.
    pub(crate) fn is_loss(&self, class: ErrorClass) -> bool {
        class == ErrorClass::ConnectionLost && !self.faults.is_empty()
    }

    pub(super) fn observe(&mut self, entry: &Entry) {
        let now = entry.micros;
        // The progress forgets the holder of a job once it has seen a fault.
        let has_met_job = match entry.record {
            Record::FaultBegan { worker, .. } => {
                self.progress.is_holding(worker, self.episode.earlier_jobs)
            }
            _ => false,
        };
        self.progress.observe(entry);
        match &entry.record {
            Record::Restored(number) => (self.number, self.since) = (*number, now),
            Record::Began(plan) => {
                self.plans.push(Plan::clone(plan));
                self.beginnings.push(now);
                self.episode = EpisodeSummary {
                    since: now,
                    last_arrival: now,
                    earlier_jobs: self.jobs,
                    earlier_faults: self.faults.len(),
                    ..EpisodeSummary::default()
                };
            }
            Record::Ended(Ending::Settled {
                listener_wait: Some(micros),
                ..
            }) => self.doubts.note_wait(*micros),
            Record::Acted(action) => self.note_action(action),
            Record::Postponed(postponement) => self.episode.postponed = Some(*postponement),
            Record::Waited { late } => self.lateness = self.lateness.max(*late),
            Record::JobBegun => {
                let is_new = !self.submission.has_failed;
                self.jobs += u32::from(is_new);
                self.episode.is_handling &= self.episode.unmet.is_some();
                self.submission = Submission {
                    is_new,
                    has_met_fault: self.has_lasting_fault() || self.withholds_workers(),
                    ..Submission::default()
                };
            }
            Record::JobSent => self.episode.last_arrival = now,
            Record::ProducerCommitted => self.submission.has_committed = true,
            Record::ProducerFailed(_) => {
                self.submission.has_failed = true;
                self.episode.last_arrival = now;
            }
            &Record::FaultBegan {
                trigger,
                fault,
                worker,
                after,
            } => self.note_fault(InjectedFault {
                trigger,
                fault,
                worker,
                episode: self.plans.len() - 1,
                step: entry.steps,
                after,
                since: now,
                until: None,
                last_event: None,
                has_survivor: true,
                has_met_job,
                has_reaction: false,
            }),
            Record::FaultEnded(at) => self.faults[*at].until = Some(now),
            Record::HandlerFailed { worker, line } => {
                // The error may have ended the loop that takes this worker's jobs.
                let doubt = self.doubts.note_fault(*worker, self.jobs);
                doubt.has_failed_handler = true;
                self.episode.failure = Some((*worker, Arc::clone(line)));
                self.exempt_failed_job();
            }
            Record::Disconnected {
                worker,
                connections,
            } => self.doubts.note_loss(*worker, connections, self.jobs),
            Record::Started { worker } => drop(self.alive.insert(*worker)),
            Record::Exited { worker, .. } => {
                self.alive.remove(worker);
                self.doubts.note_end(*worker);
                for injected in &mut self.faults {
                    injected.has_survivor &= injected.worker != *worker;
                }
            }
            Record::Reached { place, .. } => {
                let last = self.plan().faulty_rules().last();
                let is_aim = last.is_some_and(|rule| rule.trigger.place() == Some(*place));
                // This becomes `Hit` once the fault has been injected.
                if is_aim && self.episode.strike == Strike::Unreached {
                    self.episode.strike = Strike::Impossible;
                }
            }
            Record::Statement {
                worker,
                connection,
                sql,
            } => self
                .doubts
                .note_statement(*worker, *connection, sql, entry.steps - 1),
            Record::Error {
                worker,
                connection,
                error,
            } if self.is_loss(error.class) => {
                self.doubts
                    .note_loss(*worker, connection.as_slice(), self.jobs);
            }
            Record::Changed {
                writer: Writer::Worker(worker) | Writer::Stopping(worker),
                ..
            } => {
                for injected in &mut self.faults {
                    injected.has_reaction |= injected.has_survivor && injected.worker == *worker;
                }
            }
            Record::Committed { .. } => {
                self.commits.insert(entry.steps - 1);
                self.episode.is_handling = true;
            }
            Record::Event {
                worker, line, role, ..
            } => self.note_event(*worker, line, *role, now),
            Record::Unmet(unmet) => {
                self.episode.has_completed |= self.episode.unmet.is_some() && unmet.is_none();
                self.episode.unmet.clone_from(unmet);
            }
            Record::Finished { worker } => self
                .doubts
                .note_finished_job(*worker, self.episode.earlier_jobs),
            Record::Horizon(horizon) => {
                self.episode.horizon = Some(*horizon);
                self.episode.horizon_states = self.unfinished_states();
            }
            Record::Overdue(lost) => self.episode.overdue = Some(lost.clone()),
            _ => {}
        }
    }

    fn note_action(&mut self, action: &Action) {
        match action {
            Action::Start(_) => self.episode.postponed = None,
            Action::Suspend(workers) => {
                let suspended = self.episode.suspended.get_or_insert_default();
                suspended.extend(workers);
            }
            Action::Crash(_) => self.episode.has_planned_crash = true,
            Action::Advance(micros) => {
                self.advance = self.advance.max(*micros);
                self.episode.has_planned_pause |= !self.withholds_workers();
            }
            Action::ExemptFailedJob => {
                self.episode.exempts_failure = true;
                self.exempt_failed_job();
            }
            Action::AddJob
            | Action::Inject(_)
            | Action::Hold
            | Action::PreferStruck
            | Action::End => {}
        }
    }

    fn exempt_failed_job(&mut self) {
        let is_due = self.episode.exempts_failure;
        let failure = self.episode.failure.take_if(|_| is_due);
        self.exempt
            .extend(failure.filter(|(_, line)| !self.handled.contains(line)));
    }

    fn note_fault(&mut self, injected: InjectedFault) {
        if self.own_faults().len() + 1 >= self.plan().faulty_rules().count() {
            self.episode.strike = Strike::Hit;
        }
        self.submission.has_met_fault = true;
        if injected.fault.kind() == FaultKind::Shutdown {
            // The worker may clean up something that the others need, such as a shared subscription.
            for other in self.alive.iter().filter(|other| **other != injected.worker) {
                self.doubts.note_fault(*other, self.jobs);
            }
        }
        self.faults.push(injected);
    }

    fn note_event(&mut self, worker: usize, line: &Arc<str>, role: EventRole, now: i64) {
        if role == EventRole::Handled {
            self.handled.insert(Arc::clone(line));
            self.episode.first_handler.get_or_insert(worker);
        }
        let count = self.events.entry(Arc::clone(line)).or_default();
        *count += 1;
        if *count <= REPETITIONS_MAX {
            self.episode.is_handling = true;
            for injected in &mut self.faults[self.episode.earlier_faults..] {
                if injected.fault.is_delay() && injected.until.is_none() {
                    injected.last_event = Some(now);
                }
            }
        }
    }
}
