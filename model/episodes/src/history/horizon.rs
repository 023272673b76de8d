//! Skips of time, and the *horizon* for which the workers must run without one before a wait proves anything.
//!
//! A skipped day reaches the deadlines on the clock, but has only about sixty polls. It therefore shows nothing
//! about code that counts its polls, such as a reaper that runs after every 2,000 of them, and it lets deadlines expire that
//! a punctual worker would have renewed. No finite run shows that a polling worker never acts, so a result that rests on the
//! horizon states that assumption.

use rowlock_model::scope::counted;

use crate::time::{LEAST_LATENESS, duration};

/// The least number of steps in a horizon. Workers that poll rarely get more time until they have taken them.
const HORIZON_STEPS: u64 = 1_000;

/// Returns whether a wait is a *skip*, if its first timer fires this many microseconds `late`. A skip is a pause of all
/// workers, and so a delay. A run without one is *exact*.
pub(crate) fn is_skip(late: i64) -> bool {
    late > LEAST_LATENESS
}

/// The part of a horizon through which the workers have run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// The time that has passed with exact timers.
    pub(crate) micros: i64,
    /// How often a worker has sent statements between two waits, summed over the workers.
    pub(crate) polls: u64,
    /// The number of [steps of the budget](rowlock_model::work), in which the start of a program counts many times.
    pub(crate) steps: u64,
}

impl Horizon {
    /// Returns whether the workers have taken the least number of steps, in however short a time.
    pub(crate) fn has_enough_steps(self) -> bool {
        self.steps >= HORIZON_STEPS
    }

    /// Returns whether this is the whole of a horizon of `length` microseconds.
    pub(crate) fn is_complete(self, length: i64) -> bool {
        self.has_enough_steps() && self.micros >= length
    }

    /// Estimates the steps that a horizon of `length` microseconds takes. Returns 0 until the rate is known.
    pub(crate) fn steps_for(self, length: i64) -> u64 {
        let product = u128::from(self.steps) * u128::from(length.unsigned_abs());
        let steps = product.checked_div(self.micros.unsigned_abs().into());
        steps.filter(|_| self.has_enough_steps()).unwrap_or(0) as u64
    }

    /// Describes the horizon, as in `1 h (7200 polls)`.
    pub(crate) fn text(self) -> String {
        let polls = counted(self.polls, "poll", "polls");
        format!("{} ({polls})", duration(self.micros))
    }
}

/// The reason for which a job that is still unfinished counts as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossEvidence {
    /// No worker will wake up again.
    NoTimer,
    /// The [rows](super::JobRows) of the job have been deleted.
    RowsDeleted,
    /// The workers have run through the whole horizon.
    Horizon,
    /// They have done so in an earlier episode, with a job in the same [state](crate::plan::JobState).
    EarlierHorizon,
}
