//! The *judge*, which decides from the [history](super::history) of a run what that run shows.
//!
//! The judge is a pure fold over the entries of the history. A runner passes it each entry at once, and
//! can therefore stop at the first violation. When an episode has ended, [`Judge::judgment`] says whether it
//! has passed. The [`Tally`] has the repetitions and the notes for the table of guarantees. The series adds
//! the episode and its violation once their controls have run.
//!
//! A violation needs evidence. If something that Rowlock has done may have caused a failure, although the
//! user has not allowed it, the judgment is [unknown](Unknown), or asks for a [control](Control).
//!
//! **A [skip](crate::history::is_skip) of time may suggest a result, but only a run with exact timers decides one.** A skip
//! is a delay, so only the row `delay` accepts it. In any other row, a violation needs a [witness](Witnesses) at once. A
//! recovery or a tolerated repetition becomes a [suggestion](Suggestion), whose witness can wait until the run is over.
//!
//! The monitors of the properties see no faults, so they report every repetition of a job. In an
//! episode, this module excuses a repetition that follows a fault, and records it in the table. In
//! a search, the explorer does so, in `sim/explorer/src/state/observe.rs`.

mod control;
mod evidence;
mod failure;
mod judgment;
mod places;
mod suggestion;
mod tally;
#[cfg(test)]
mod tests;
mod witness;
mod witnessed;

use rowlock_model::Property;
use rowlock_model::fault::{FaultKind, ONLY_A_FAULT_REPEATS, Repetition};
use rowlock_model::verdict::Bounds;

pub(crate) use self::control::{
    ControlResult, Testimony, conclude_second_attempt, conclude_without_faults, second_attempt,
    without_faults,
};
pub(crate) use self::failure::{Account, Aftermath, is_retried, is_shared_failure};
pub(crate) use self::judgment::{Control, Finding, Judgment, Stall, Unknown};
pub(crate) use self::places::Places;
use self::suggestion::Skips;
pub(crate) use self::suggestion::{Miss, Question, Suggestion};
pub(crate) use self::tally::Tally;
pub(crate) use self::witness::Witnesses;
pub(crate) use self::witnessed::Witnessed;
use crate::history::{
    Ending, Entry, Exit, History, Horizon, LossEvidence, LostJob, Position, Postponement, Record,
    Recovery, Summary, is_skip,
};
use crate::plan::{JobState, Place};
use crate::roster::Roster;
use crate::time::{NOTABLE_LATENESS, allowed_lateness, horizon, max_delay};

/// Judges the runs of one series, one after the other.
#[derive(Debug)]
pub(crate) struct Judge {
    roster: Roster,
    bounds: Bounds,
    history: History,
    run: RunState,
    pub(crate) tally: Tally,
    /// The places that every job reaches, once they are known.
    pub(crate) path: Vec<Place>,
    /// The one among them at which a job is reported as handled.
    pub(crate) handler: Option<Place>,
    /// What the exact runs of this series and of the earlier ones have shown.
    pub(crate) witnessed: Witnessed,
    /// The results of the runs so far that still need a witness.
    pub(crate) suggestions: Vec<Suggestion>,
    /// The entries of all runs as text, if that is kept.
    pub(crate) transcript: Option<String>,
}

/// What the judge has concluded from the history of the current run.
#[derive(Debug, Default)]
struct RunState {
    /// The highest number of a job whose repetition is excused. See [`RunState::excuse`].
    excused_jobs: u32,
    /// The highest number of a job that a worker may have been handling while a timer was late.
    delayed_jobs: u32,
    /// The sum of the lateness of the episode's timers since a worker may have begun a job. Timers that are each
    /// only slightly late can together make a handler outlast its lease.
    drift: i64,
    has_job_in_flight: bool,
    /// The number of steps up to the first excused repetition of a job that needs no witness.
    first_repetition: Option<usize>,
    first_suggested_repetition: Option<usize>,
    /// Whether the current wait for a job has passed through a horizon before the first skip of the run.
    has_exact_horizon: bool,
    has_met_expected_state: bool,
    skips: Skips,
    has_spared_victim: bool,
    /// Why the rest of the latest episode does not matter, if that is so.
    decision: Option<Decision>,
    /// The suspect of the latest episode, as it was when its job counted as lost.
    stall: Option<Stall>,
    /// Whether the jobs of the latest episode had to wait for the start of the workers.
    has_waiting_jobs: bool,
}

/// A reason to end an episode early.
#[derive(Debug)]
enum Decision {
    /// The job with this number was handled again, and nothing excuses that.
    Repeated(u32),
    /// The producer has failed for this reason, although no fault can have caused that.
    BrokenProducer(String),
    JobInDoubt,
    /// A program that [runs once](crate::plan::Plan::runs_once) has failed after a delay. A delay can make any
    /// program time out, so the rest of such a run is not checked.
    TimedOut,
}

/// Returns whether the fault of the latest episode has struck, if it has one, and a job is in a state that its plan expects.
fn is_in_expected_state(summary: &Summary) -> bool {
    let Some(plan) = summary.plans.last() else {
        return false;
    };
    let expected = &plan.expected_states;
    !expected.is_empty()
        && (plan.fault().is_none() || !summary.own_faults().is_empty())
        && summary
            .unfinished_states()
            .iter()
            .any(|it| expected.contains(it))
}

impl RunState {
    /// Decides which jobs may be handled again. A repetition is excused if a fault has struck, or a worker
    /// has noticed a lost connection, since the episode of that job began.
    ///
    /// It would not be safe to excuse only faults between the claim and the acknowledgment. For example, a
    /// session that ends before the claim can let a heartbeat expire later. That interval only selects the
    /// [repetitions](Tally::unexplained_repetition) that get a control without faults.
    fn excuse(&mut self, record: &Record, summary: &Summary) {
        self.excused_jobs = match record {
            Record::Began(_) => self.excused_jobs.min(summary.jobs),
            Record::FaultBegan { .. } => u32::MAX,
            Record::Acted(_) if summary.has_stopped_workers() => u32::MAX,
            // A worker learns that an idle session has ended only when it next uses that session.
            Record::Error { error, .. } if summary.is_loss(error.class) => u32::MAX,
            _ => return,
        };
    }

    fn observe(&mut self, entry: &Entry, summary: &Summary) {
        self.excuse(&entry.record, summary);
        match &entry.record {
            Record::Began(_) => {
                self.decision = None;
                self.stall = None;
                self.has_waiting_jobs = false;
                self.has_exact_horizon = false;
                self.has_met_expected_state = false;
                self.drift = 0;
            }
            Record::Postponed(Postponement::Total) => self.has_waiting_jobs = true,
            Record::Waited { late } => {
                self.has_met_expected_state =
                    self.has_met_expected_state || is_in_expected_state(summary);
                self.drift += i64::from(summary.episode.is_handling) * late;
                if is_skip(*late) {
                    self.skips.note_skip(summary, entry.micros);
                    let handled = summary.episode.is_handling.then_some(summary.jobs);
                    let last = handled.or(summary.progress.unacknowledged_jobs().max());
                    self.delayed_jobs = self.delayed_jobs.max(last.unwrap_or(0));
                }
            }
            Record::Horizon(_) => self.has_exact_horizon |= summary.is_exact(),
            // The skipped day has brought a change, so a longer exact wait may bring the rest.
            Record::Unmet(Some(_)) if !summary.is_exact() && summary.episode.overdue.is_none() => {
                self.has_exact_horizon = false;
            }
            Record::Ended(ending) if !summary.plans.is_empty() => {
                self.skips.end_episode(ending, summary, entry.micros)
            }
            // A visible claim shows that the earlier waits were not part of a handler.
            Record::Committed { .. }
                if !self.has_job_in_flight && summary.progress.has_job_in_flight() =>
            {
                self.drift = 0;
            }
            Record::Repeated(job) if *job > self.excused_jobs => {
                self.decision = Some(Decision::Repeated(*job));
            }
            Record::ProducerFailed(reason)
                if summary.submission.recovery() == Some(Recovery::Impossible) =>
            {
                self.decision = Some(Decision::BrokenProducer(reason.clone()));
            }
            // The producer may need the tables that a worker creates when it starts.
            Record::ProducerFailed(_) if summary.withholds_workers() => {
                self.decision = Some(Decision::JobInDoubt);
            }
            Record::ProducerFailed(_) | Record::ProducerCommitted
                if summary.submission.recovery() == Some(Recovery::StartOver) =>
            {
                self.decision = Some(Decision::JobInDoubt);
            }
            Record::Exited {
                exit: Exit::Failure | Exit::Crash,
                ..
            } if summary.plan().runs_once && summary.last_kind() == Some(FaultKind::Delay) => {
                self.decision = Some(Decision::TimedOut);
            }
            Record::SparedVictim => self.has_spared_victim = true,
            Record::Overdue(_) => self.stall = Stall::of_suspect(summary),
            _ => {}
        }
        self.has_job_in_flight = summary.progress.has_job_in_flight();
    }
}

impl Judge {
    pub(crate) fn new(roster: Roster, bounds: Bounds) -> Judge {
        let mut tally = Tally::default();
        tally.begin_run(&roster);
        Judge {
            history: History::new(&roster),
            roster,
            bounds,
            run: RunState::default(),
            tally,
            path: Vec::new(),
            handler: None,
            witnessed: Witnessed::default(),
            suggestions: Vec::new(),
            transcript: None,
        }
    }

    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    pub(crate) fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn summary(&self) -> &Summary {
        self.history.summary()
    }

    /// Ends the current run, and returns its history. Later entries belong to a new run.
    pub(crate) fn end_run(&mut self) -> History {
        let found = std::mem::take(&mut self.run).skips.into_suggestions();
        let open = found.filter(|it| !self.witnessed.covers(it));
        self.suggestions.extend(open);
        self.tally.begin_run(&self.roster);
        std::mem::replace(&mut self.history, History::new(&self.roster))
    }

    /// Appends an entry to the history.
    pub(crate) fn record(&mut self, entry: Entry) {
        if let Some(transcript) = &mut self.transcript {
            *transcript += &format!("{entry}\n");
        }
        self.history.push(entry);
        let (entry, summary) = self.history.latest();
        self.run.observe(entry, summary);
        self.tally.observe(entry, summary, &self.roster);
        match entry.record {
            Record::Repeated(job) if !self.is_decided() && !summary.has_stopped_workers() => {
                self.tolerate_repetition(job);
            }
            Record::Ended(Ending::Lost(LostJob {
                evidence: Some(LossEvidence::Horizon),
                ..
            }))
            | Record::Overdue(LostJob {
                evidence: Some(LossEvidence::Horizon),
                ..
            }) if summary.plan().timers.patience.is_none() => {
                for state in summary.unfinished_states() {
                    self.witnessed
                        .add_dormant(state, self.run.has_exact_horizon);
                }
            }
            _ => {}
        }
    }

    /// Acts on the latest entry, in which a fault excuses the repetition of `job`.
    fn tolerate_repetition(&mut self, job: u32) {
        let is_evidence = self.is_evidence(self.summary().lateness);
        let (entry, summary) = self.history.latest();
        self.run
            .first_suggested_repetition
            .get_or_insert(entry.steps);
        self.run
            .skips
            .note_repetition(job, is_evidence, summary, entry.micros);
        self.tally.note_excuse(job, entry.micros, summary);
        if let Some(kind) = summary.last_kind().filter(|_| is_evidence) {
            self.run.first_repetition.get_or_insert(entry.steps);
            self.tally.add_repetition(job, entry.micros, summary);
            self.witnessed.add_repetition(kind);
        }
    }

    /// Records a repetition that a control has [attributed to a delay](ControlResult::Delayed).
    pub(crate) fn add_late_repetition(&mut self) {
        self.tally.has_late_repetition = true;
        if max_delay(&self.bounds) > 0 {
            let row = self.tally.faults.row(Some(FaultKind::Delay));
            row.add_repetition(Repetition::default());
        }
    }

    /// Returns whether further steps cannot change the judgment of the current episode.
    pub(crate) fn is_decided(&self) -> bool {
        self.run.decision.is_some()
    }

    /// Like [`first_repetition`](Self::first_repetition), but the repetition may still need a witness.
    pub(crate) fn first_suggested_repetition(&self) -> Option<usize> {
        self.run.first_suggested_repetition
    }

    /// Returns whether a fault has excused the repetition of a job, even if that still needs a witness.
    pub(crate) fn has_repetition(&self) -> bool {
        self.run.first_suggested_repetition.is_some()
    }

    /// Returns the number of steps up to the first repetition of a job that a fault has excused, and that needs no witness.
    pub(crate) fn first_repetition(&self) -> Option<usize> {
        self.run.first_repetition
    }

    /// Returns whether a deadlock of the run has [spared a possible victim](Record::SparedVictim).
    pub(crate) fn has_spared_victim(&self) -> bool {
        self.run.has_spared_victim
    }

    /// Returns whether a timer or the start of the workers was later than the maximum delay allows. That
    /// is done to reach a distant time in few steps, but it may be the cause of any later violation.
    pub(crate) fn exceeds_bounds(&self) -> bool {
        self.summary().lateness > allowed_lateness(&self.bounds) || self.is_too_old()
    }

    /// Returns whether a rule has advanced the clock by more than the maximum delay.
    fn is_too_old(&self) -> bool {
        self.summary().advance > max_delay(&self.bounds)
    }

    /// Returns whether the run has had no fault but delays, and may have timers that are this late.
    fn is_within_delay(&self, lateness: i64) -> bool {
        let summary = self.summary();
        summary.faults.iter().all(|it| it.fault.is_delay())
            && lateness.max(1) <= max_delay(&self.bounds)
            && !summary.has_stopped_workers()
    }

    /// Returns whether the run decides a result of its row, at a point at which timers had been this late.
    fn is_evidence(&self, lateness: i64) -> bool {
        !is_skip(lateness) || (self.is_within_delay(lateness) && !self.summary().faults.is_empty())
    }

    /// Returns the length of a horizon in microseconds.
    pub(crate) fn horizon(&self) -> i64 {
        horizon(&self.bounds)
    }

    /// Like [`horizon`](Self::horizon), but the plan of the latest episode may have a length of its own.
    pub(crate) fn patience(&self) -> i64 {
        self.summary()
            .plan()
            .timers
            .patience
            .unwrap_or(self.horizon())
    }

    /// Returns whether the unfinished jobs count as lost only after a skipped day. The [patience](Self::patience) of a witness
    /// replaces that day, unless a job is in another state than the [expected](crate::plan::Plan::expected_states) ones.
    pub(crate) fn needs_day(&self) -> bool {
        let summary = self.summary();
        let plan = summary.plan();
        let is_expected = |state: &JobState| plan.expected_states.contains(state);
        plan.timers.patience.is_none()
            // Once the skipped day has begun, it continues even if a job enters an expected state.
            || !summary.is_exact()
            || !summary.unfinished_states().iter().all(is_expected)
    }

    /// Returns whether a job has waited in one of the [expected](crate::plan::Plan::expected_states) states, since the fault of
    /// the latest episode.
    pub(crate) fn has_met_expected_state(&self) -> bool {
        self.run.has_met_expected_state
    }

    /// Returns whether an ordinary episode needs a horizon for a job that has waited `since` this point. That is so if the
    /// loss may stand in the row `delay`. Any other is decided by the horizon of a witness.
    pub(crate) fn needs_own_horizon(&self, since: Position) -> bool {
        self.is_within_delay(since.lateness) && !self.discards_loss()
    }

    /// Returns whether no lost job would count. A queue may discard old jobs by design, or those that precede its
    /// consumer's subscription.
    fn discards_loss(&self) -> bool {
        !self.summary().has_stopped_workers() && (self.run.has_waiting_jobs || self.is_too_old())
    }

    /// Returns why the unfinished jobs count as lost unless a skipped day brings them back, given that they have waited
    /// through this much of a horizon. Returns `None` if a worker may still take them.
    ///
    /// Even a job without rows gets the least number of steps, because a worker may have it in its memory.
    pub(crate) fn evidence_of_loss(&self, so_far: Horizon) -> Option<LossEvidence> {
        let summary = self.summary();
        let plan = summary.plan();
        let has_shortcut = so_far.has_enough_steps() && plan.timers.patience.is_none();
        let is_dormant = |state| self.witnessed.is_dormant(state, plan.is_exact());
        if has_shortcut && summary.progress.are_unfinished_jobs_deleted() {
            Some(LossEvidence::RowsDeleted)
        } else if so_far.is_complete(self.patience()) {
            Some(LossEvidence::Horizon)
        } else {
            let is_known = has_shortcut && summary.unfinished_states().iter().all(is_dormant);
            is_known.then_some(LossEvidence::EarlierHorizon)
        }
    }

    /// Returns the judgment of the episode that has just ended. A run in which none has begun has passed.
    pub(crate) fn judgment(&self) -> Judgment {
        let judgment = self.read_ending();
        if let Judgment::Violated(finding) = &judgment {
            let is_exact = !is_skip(finding.end.lateness) || self.run.has_exact_horizon;
            assert!(
                is_exact || finding.fault == Some(FaultKind::Delay),
                "no result outside the row `delay` rests on a skip"
            );
        }
        judgment
    }

    fn read_ending(&self) -> Judgment {
        let Some(
            end @ Entry {
                record: Record::Ended(ending),
                ..
            },
        ) = self.history.entries().last()
        else {
            return match self.summary().plans[..] {
                [] => Judgment::Passed,
                _ => Unknown::CutOff.into(),
            };
        };
        let here = self.summary().position(end.steps, end.micros);
        match ending {
            Ending::Settled { .. } => match &self.summary().episode.overdue {
                Some(lost) => self.judge_lost_job(lost, end.micros, self.run.stall),
                None => Judgment::Passed,
            },
            Ending::Planned => Judgment::Passed,
            Ending::Lost(lost) => self.judge_lost_job(lost, end.micros, None),
            Ending::Violated(property) => self.judge_violation(property, here),
            Ending::Decided => match &self.run.decision {
                Some(Decision::Repeated(job)) => self.judge_repetition(*job, here),
                Some(Decision::BrokenProducer(reason)) => {
                    Unknown::BrokenProducer(reason.clone()).into()
                }
                Some(Decision::JobInDoubt) => Unknown::JobInDoubt.into(),
                Some(Decision::TimedOut) => Judgment::Passed,
                None => Unknown::CutOff.into(),
            },
            Ending::OutOfBudget => match self.summary().unmet_condition() {
                Some(property) if !self.expects_waiting(end.micros) => {
                    Unknown::Unfinished(property.clone()).into()
                }
                _ => Unknown::OutOfBudget.into(),
            },
            Ending::Blocked => Unknown::Blocked.into(),
            Ending::CutOff => Unknown::CutOff.into(),
            Ending::TooLong => Unknown::TooLong.into(),
        }
    }

    fn judge_violation(&self, property: &Property, end: Position) -> Judgment {
        let finding = self.finding(property.clone(), end, None);
        if self.is_too_old() && !property.is_stated_as(ONLY_A_FAULT_REPEATS) {
            Unknown::Discarded(finding.property).into()
        } else if self.summary().has_stopped_workers() {
            Unknown::FailsAlone(finding.property).into()
        } else if self.is_evidence(end.lateness) {
            Judgment::Violated(finding)
        } else {
            Judgment::NeedsControl(Control::WithoutSkips, finding)
        }
    }

    /// Even in the row `delay`, a repetition needs a witness after late timers, which would excuse it.
    fn judge_repetition(&self, job: u32, end: Position) -> Judgment {
        let mut finding = self.finding(Property::Stated(ONLY_A_FAULT_REPEATS.into()), end, None);
        let has_drifted = is_skip(self.run.drift) && !self.summary().plan().is_exact();
        finding.repeated_job = Some(job);
        finding.is_tolerable_delay = job <= self.run.delayed_jobs || has_drifted;
        if is_skip(end.lateness) || has_drifted {
            Judgment::NeedsControl(Control::WithoutSkips, finding)
        } else {
            Judgment::Violated(finding)
        }
    }

    /// `stall` is the worker that has finished the job only after a restart, if there is one.
    fn judge_lost_job(&self, lost: &LostJob, now: i64, stall: Option<Stall>) -> Judgment {
        let summary = self.summary();
        let property = lost.property.clone();
        let mut finding = self.finding_of_loss(lost, now);
        finding.stall = stall;
        let has_own_horizon = summary.plan().is_exact() || self.needs_own_horizon(lost.since);
        let is_evidence = self.run.has_exact_horizon
            || summary.is_exact()
            || (finding.is_within_delay && !summary.faults.is_empty());
        if self.discards_loss() {
            Unknown::Discarded(property).into()
        } else if summary.has_stopped_workers() && summary.faults.is_empty() {
            // The job needs one of the suspended workers even in a run without a fault.
            Unknown::FailsAlone(property).into()
        } else if lost.evidence.is_none() && has_own_horizon {
            Unknown::SuspectedLoss(property).into()
        } else if lost.evidence.is_none() || !is_evidence {
            Judgment::NeedsControl(Control::WithoutSkips, finding)
        } else if summary.has_stopped_workers() {
            Judgment::NeedsControl(Control::WithoutFaults, finding)
        } else if let Some(handler) = self.handler.filter(|_| summary.own_faults().len() > 1) {
            Judgment::NeedsControl(Control::SecondAttempt(handler), finding)
        } else {
            Judgment::Violated(finding)
        }
    }

    /// Returns the finding of a run in which the job `lost` has waited until the time `now`.
    pub(crate) fn finding_of_loss(&self, lost: &LostJob, now: i64) -> Box<Finding> {
        let wait_micros = Some(now - lost.since.micros);
        self.finding(lost.property.clone(), lost.since, wait_micros)
    }

    /// Returns whether a job that is still waiting at the time `now` is no sign of a bug, because it may be
    /// waiting for the end of a fault, or for a worker that a rule has stopped or that starts late.
    fn expects_waiting(&self, now: i64) -> bool {
        let summary = self.summary();
        let episode = &summary.episode;
        let is_standby =
            Stall::of_suspect(summary).is_some_and(|stall| stall.doubt.suggests_standby());
        let awaits_other = summary.has_stopped_workers()
            && episode.overdue.is_none()
            && (!episode.has_planned_crash || is_standby);
        let lasting = [FaultKind::Delay, FaultKind::Outage];
        let awaits_end = lasting
            .into_iter()
            .any(|kind| summary.ongoing(kind).is_some());
        awaits_other || awaits_end || summary.awaits_start(now)
    }

    /// Returns the finding of a run that violates `property` at the point `end`.
    fn finding(&self, property: Property, end: Position, wait_micros: Option<i64>) -> Box<Finding> {
        let summary = self.summary();
        let age = summary.backlog_age();
        // A late start of the workers counts as a delay, unless a job is lost or repeated.
        let is_late = age >= NOTABLE_LATENESS
            && wait_micros.is_none()
            && !property.is_stated_as(ONLY_A_FAULT_REPEATS);
        Box::new(Finding {
            property,
            fault: summary.last_kind().or(is_late.then_some(FaultKind::Delay)),
            end,
            wait_micros,
            stall: None,
            needs_fault: false,
            excused_jobs: self.run.excused_jobs,
            repeated_job: None,
            is_within_delay: self.is_within_delay(end.lateness),
            is_tolerable_delay: false,
            witness_steps: None,
        })
    }
}
