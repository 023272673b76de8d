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
//! The monitors of the properties see no faults, so they report every repetition of a job. In an
//! episode, this module excuses a repetition that follows a fault, and records it in the table. In
//! a search, the explorer does so, in `sim/explorer/src/state/observe.rs`.

mod control;
mod evidence;
mod failure;
mod horizon;
mod judgment;
mod places;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use rowlock_model::Property;
use rowlock_model::fault::{FaultKind, ONLY_A_FAULT_REPEATS, Repetition};
use rowlock_model::verdict::Bounds;

pub(crate) use self::control::ControlResult;
pub(crate) use self::failure::{Account, Aftermath, is_retried, is_shared_failure};
pub(crate) use self::judgment::{Control, Finding, Judgment, Stall, Unknown};
pub(crate) use self::places::Places;
pub(crate) use self::tally::Tally;
use crate::history::{
    Ending, Entry, Exit, History, JobState, LostJob, Position, Postponement, Record, Recovery,
    Summary,
};

use crate::roster::Roster;
use crate::time::{LEAST_LATENESS, NOTABLE_LATENESS, allowed_lateness, max_delay};

/// Judges the runs of one series, one after the other.
#[derive(Debug)]
pub(crate) struct Judge {
    roster: Roster,
    bounds: Bounds,
    history: History,
    run: RunState,
    pub(crate) tally: Tally,
    /// The states in which a job has waited through a whole horizon, in this series or an earlier one.
    pub(crate) dormant_states: BTreeSet<JobState>,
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
    /// The jobs that were reported as handled, but whose workers were still busy with them while a timer was late.
    delayed_acknowledgments: BTreeSet<u32>,
    /// The sum of the lateness of the episode's timers since a worker may have begun a job. Timers that are each
    /// only slightly late can together make a handler outlast its lease.
    drift: i64,
    has_job_in_flight: bool,
    /// The number of steps up to the first excused repetition of a job.
    first_repetition: Option<usize>,
    /// Whether the latest episode has a [doubtful recovery](Record::DoubtfulRecovery).
    has_doubtful_recovery: bool,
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

    fn observe(&mut self, entry: &Entry, summary: &Summary, tally: &mut Tally) {
        self.excuse(&entry.record, summary);
        match &entry.record {
            Record::Began(_) => {
                self.decision = None;
                self.stall = None;
                self.has_waiting_jobs = false;
                self.has_doubtful_recovery = false;
                self.drift = 0;
            }
            Record::Postponed(Postponement::Total) => self.has_waiting_jobs = true,
            Record::Waited { late } if summary.episode.is_handling => {
                self.drift += late;
                if *late > LEAST_LATENESS {
                    self.delayed_jobs = summary.jobs;
                    let lingering = summary.progress.lingering_jobs();
                    self.delayed_acknowledgments.extend(lingering);
                }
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
            Record::Repeated(job) if !summary.has_stopped_workers() => {
                self.first_repetition.get_or_insert(entry.steps);
                tally.add_repetition(*job, entry.micros, summary);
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
            Record::DoubtfulRecovery => self.has_doubtful_recovery = true,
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
            dormant_states: BTreeSet::new(),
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
        self.run = RunState::default();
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
        self.run.observe(entry, summary, &mut self.tally);
        self.tally.observe(entry, summary, &self.roster);
        if matches!(entry.record, Record::Horizon(horizon) if horizon.is_complete()) {
            self.note_complete_horizon();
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

    /// Returns whether every job so far may be handled again.
    pub(crate) fn excuses_all_jobs(&self) -> bool {
        self.run.excused_jobs >= self.summary().jobs
    }

    /// Returns the number of steps up to the first repetition of a job that a fault has excused.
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
        self.is_beyond_bounds(self.summary().lateness)
    }

    /// Like [`exceeds_bounds`](Self::exceeds_bounds), at a point at which timers had been this late.
    fn is_beyond_bounds(&self, lateness: i64) -> bool {
        lateness > allowed_lateness(&self.bounds)
            || self.summary().advance > max_delay(&self.bounds)
    }

    /// Returns the judgment of the episode that has just ended. A run in which none has begun has passed.
    pub(crate) fn judgment(&self) -> Judgment {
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
                None => match self.summary().last_kind() {
                    Some(kind) if self.run.has_doubtful_recovery => {
                        Unknown::DoubtfulRecovery(kind).into()
                    }
                    _ => Judgment::Passed,
                },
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
        if self.exceeds_bounds() && !property.is_stated_as(ONLY_A_FAULT_REPEATS) {
            Unknown::Discarded(property.clone()).into()
        } else if self.summary().has_stopped_workers() {
            Unknown::FailsAlone(property.clone()).into()
        } else {
            Judgment::Violated(self.finding(property.clone(), end, None))
        }
    }

    /// A repetition counts even if timers were later than the bounds allow, because its control shows
    /// whether they have caused it.
    fn judge_repetition(&self, job: u32, end: Position) -> Judgment {
        let finding = self.finding(Property::Stated(ONLY_A_FAULT_REPEATS.into()), end, None);
        let control = Control::ExactTimers { job };
        let plans = &self.summary().plans;
        let may_be_delayed = job <= self.run.delayed_jobs || self.run.drift > LEAST_LATENESS;
        if may_be_delayed && control.apply(plans) != *plans {
            Judgment::NeedsControl(control, finding)
        } else if self.run.delayed_acknowledgments.contains(&job) {
            Unknown::DelayedAcknowledgment.into()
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
        if self.discards_loss(lost.since) {
            Unknown::Discarded(property).into()
        } else if lost.evidence.is_none() {
            // The job has waited for a day, in which even a standby would have taken over.
            Unknown::SuspectedLoss(property).into()
        } else if summary.has_stopped_workers() {
            // The job may need one of the suspended workers even in a run without a fault.
            if summary.faults.is_empty() {
                Unknown::FailsAlone(property).into()
            } else {
                Judgment::NeedsControl(Control::WithoutFaults, finding)
            }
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
        // Late timers and a late start of the workers count as a delay, unless a job is lost or repeated.
        let is_late = end.lateness.max(age) >= NOTABLE_LATENESS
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
        })
    }
}
