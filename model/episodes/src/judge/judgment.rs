//! The results of the judge.

use rowlock_model::Property;
use rowlock_model::fault::FaultKind;

use crate::history::{Doubt, Position, Summary};
use crate::plan::Place;

/// What an episode shows.
#[derive(Debug)]
pub(crate) enum Judgment {
    Passed,
    Violated(Box<Finding>),
    /// The finding counts only if a second run, which the control describes, supports it.
    NeedsControl(Control, Box<Finding>),
    Unknown(Unknown),
}

/// A *control* repeats a run with one change, in order to decide whether its finding counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    /// No time is skipped. See [`Witnesses`](super::Witnesses).
    WithoutSkips,
    /// No episode has a fault.
    WithoutFaults,
    /// The second of two faults that have lost a job strikes at the end of the handler, which has this place. The history
    /// does not show whether a write of a recovery only puts a job back, or already begins its last permitted attempt.
    SecondAttempt(Place),
}

/// Why an episode shows neither a pass nor a violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unknown {
    /// The property is violated, but the episode is not counted. For example, its lost job had been added before the
    /// workers started.
    Discarded(Property),
    /// The property is violated while some workers are suspended, which may be the only cause.
    FailsAlone(Property),
    /// Like `FailsAlone`, for a job that is not lost without the faults of the run. No worker has stalled,
    /// so either one has discarded the job, or the job has needed one of the suspended workers.
    LostAlone(Property),
    /// A fault or the absence of the workers has made the producer fail, and it is unknown whether its
    /// job exists.
    JobInDoubt,
    /// The producer has failed for this reason, although no fault can have caused that.
    BrokenProducer(String),
    /// The producer does not finish.
    Blocked,
    /// The check has run out of steps, and no job is suspected to be lost.
    OutOfBudget,
    /// The check has run out of steps while this end condition was not met.
    Unfinished(Property),
    /// This end condition is unmet, and the check has spent its steps before it had [evidence](crate::history::LossEvidence)
    /// of a loss.
    SuspectedLoss(Property),
    /// A run of this row has a violation if its workers are made to wake up together, and no exact one has repeated it.
    NeedsGathering(Option<FaultKind>),
    /// Two faults have lost a job, just as two interrupted attempts do.
    LimitedAttempts,
    /// The check has run out of steps during this control.
    Uncontrolled(Control),
    /// The episode has reached the maximum number of steps.
    TooLong,
    /// Rowlock has stopped running a worker's program, for example because it has reached a limit.
    CutOff,
}

impl Unknown {
    /// Returns whether the episode has ended before its plan, so that a control shows nothing.
    pub(crate) fn is_cut_short(&self) -> bool {
        self.is_unfinished() || *self == Unknown::OutOfBudget
    }

    /// Returns whether the episode was left unfinished although it may have a bug to show. The check can
    /// then not pass, whereas it can simply leave out an episode with one of the other reasons.
    pub(crate) fn is_unfinished(&self) -> bool {
        match self {
            Unknown::Blocked
            | Unknown::Unfinished(_)
            | Unknown::SuspectedLoss(_)
            | Unknown::NeedsGathering(_)
            | Unknown::Uncontrolled(_)
            | Unknown::TooLong
            | Unknown::CutOff => true,
            Unknown::Discarded(_)
            | Unknown::FailsAlone(_)
            | Unknown::LostAlone(_)
            | Unknown::LimitedAttempts
            | Unknown::JobInDoubt
            | Unknown::BrokenProducer(_)
            | Unknown::OutOfBudget => false,
        }
    }
}

impl From<Unknown> for Judgment {
    fn from(reason: Unknown) -> Judgment {
        Judgment::Unknown(reason)
    }
}

/// The violation of a property by a run.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) property: Property,
    /// The row of the table to which the violation is attributed.
    pub(crate) fault: Option<FaultKind>,
    /// The end of the counterexample.
    pub(crate) end: Position,
    /// If the violation is a job that was never finished: for how long the workers kept running
    /// after `end` without finishing it, in microseconds.
    pub(crate) wait_micros: Option<i64>,
    /// The stalled worker, if that is why a job is lost.
    pub(crate) stall: Option<Stall>,
    /// Whether a fault is known to be necessary, because a [control](Control::WithoutFaults) has passed.
    pub(crate) needs_fault: bool,
    /// The highest number of a job whose repetition was excused at the end of the run.
    pub(crate) excused_jobs: u32,
    /// The number of the job that was handled again, if that is the violation.
    pub(crate) repeated_job: Option<u32>,
    /// Whether the run has had no fault but delays, and the bounds allow its skips as such.
    pub(crate) is_within_delay: bool,
    /// Whether timers were late while the repeated job was being handled, which excuses it if they have caused it.
    pub(crate) is_tolerable_delay: bool,
    /// If the run skips time only in order to be short enough to read, the number of steps of its witness.
    pub(crate) witness_steps: Option<usize>,
}

impl Finding {
    /// Returns whether `other` gives the same row of the table the same result.
    pub(crate) fn has_same_result(&self, other: &Finding) -> bool {
        (&self.property, self.fault, self.stall.is_some())
            == (&other.property, other.fault, other.stall.is_some())
    }
}

/// A worker that is alive, but has left a job waiting until it was restarted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stall {
    pub(crate) worker: usize,
    pub(crate) doubt: Doubt,
}

impl Stall {
    /// Describes the suspect of the latest episode, if there is one that is still in doubt.
    pub(super) fn of_suspect(summary: &Summary) -> Option<Stall> {
        let worker = summary.plan().suspect()?;
        Some(Stall {
            worker,
            doubt: *summary.doubts.workers.get(&worker)?,
        })
    }
}
