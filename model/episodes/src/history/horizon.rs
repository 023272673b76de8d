//! The *horizon*, for which the workers run with exact timers after Rowlock has skipped a long time.
//!
//! A skipped day reaches the deadlines on the clock, but has only about sixty polls. It therefore shows nothing
//! about code that counts its polls, such as a reaper that runs after every 2,000 of them. No finite run shows that
//! a polling worker never acts, so a result that rests on the horizon states that assumption.

use rowlock_model::scope::counted;

use crate::time::{HORIZON, LEAST_LATENESS, duration};

/// The least number of steps in a horizon. Workers that poll rarely get more time until they have taken them.
const HORIZON_STEPS: u64 = 1_000;

/// The factor by which timers without an effect are slowed once the rate of the polls is known. Some drivers
/// wake up ten times a second while they wait, which would take nearly all steps of a horizon. A worker that counts
/// such wake-ups then polls less often, so the horizon lasts longer, by at most this factor.
const SILENT_SLOWDOWN: i64 = 5;

/// The part of a horizon through which the workers have run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// The time that has passed with exact timers.
    pub(crate) micros: i64,
    /// How often a worker has sent statements between two waits, summed over the workers.
    pub(crate) polls: u64,
    /// The number of polls in a whole horizon, at the rate of the first steps. It is `None` during those steps.
    pub(crate) expected_polls: Option<u64>,
    /// The number of steps of the run.
    pub(crate) steps: u64,
    /// The number of [steps of the budget](rowlock_model::work), in which the start of a program counts many times.
    pub(crate) cost: u64,
}

impl Horizon {
    /// Returns whether the workers have taken the least number of steps, in however short a time.
    pub(crate) fn has_enough_steps(self) -> bool {
        self.steps.max(self.cost) >= HORIZON_STEPS
    }

    pub(crate) fn is_complete(self) -> bool {
        let has_enough_polls = self.polls >= self.expected_polls.unwrap_or(0);
        let factor = if has_enough_polls { 1 } else { SILENT_SLOWDOWN };
        self.has_enough_steps() && self.micros >= factor * HORIZON
    }

    /// Adds the `polls` of one round, after which the horizon has taken `steps` and has had this `cost`.
    pub(crate) fn add_round(&mut self, polls: u64, steps: u64, cost: u64) {
        self.polls += polls;
        self.steps = steps;
        self.cost = cost;
        if self.expected_polls.is_none() && self.has_enough_steps() {
            self.expected_polls = Some(self.project(self.polls));
        }
    }

    /// Returns the least time that passes after timers which have had no effect.
    pub(crate) fn silent_gap(self) -> i64 {
        LEAST_LATENESS * self.expected_polls.map_or(1, |_| SILENT_SLOWDOWN)
    }

    /// Returns the value that a `count` reaches in a whole horizon, if it keeps growing as it has so far.
    fn project(self, count: u64) -> u64 {
        let projected = (count * HORIZON.unsigned_abs()).checked_div(self.micros.unsigned_abs());
        projected.unwrap_or(0)
    }

    /// Estimates the steps of the budget that the whole horizon takes.
    pub(crate) fn whole_cost(self) -> u64 {
        self.project(self.cost).max(HORIZON_STEPS)
    }

    /// Describes the horizon, as in `10 min (1200 polls)`.
    pub(crate) fn text(self) -> String {
        let polls = counted(self.polls, "poll", "polls");
        format!("{} ({polls})", duration(self.micros))
    }
}

/// The reason for which a job that is unfinished after a skipped day counts as lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossEvidence {
    /// No worker will wake up again.
    NoTimer,
    /// The [rows](super::JobRows) of the job have been deleted.
    RowsDeleted,
    /// The workers have run through the whole horizon.
    Horizon,
    /// They have done so in an earlier episode, with a job in the same [state](super::JobState).
    EarlierHorizon,
}
