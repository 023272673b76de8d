//! The results of the serial runs. `property::race` fills them in and reads them. They are kept with the
//! state because a step depends on them: they tell which tables to watch, and whether runs are judged.

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Choice;
use rowlock_oracle::{Oracle, Run};

/// The serial runs, with which other runs are compared.
#[derive(Default)]
pub(crate) struct SerialResults {
    /// The tables and columns that are not compared.
    pub(crate) ignore: Vec<String>,
    /// The plans that the serial runs have used, once there are any runs.
    pub(crate) plans: Option<Vec<PlanChoice>>,
    pub(crate) oracle: Option<Oracle>,
    /// The serial runs in which all processes have run.
    pub(crate) complete_runs: Vec<Run>,
    /// The number of turns in such a run.
    pub(crate) turns: usize,
    /// Why there is no oracle, unless the serial runs are still in progress.
    pub(crate) shortfall: Option<VacuousReason>,
    /// A process that never ends when it runs after all others. Such a run cannot be judged.
    pub(crate) looping: Option<Arc<str>>,
    /// The oracle for runs in which the clock has jumped, once there has been one.
    pub(crate) after_jump: Option<Oracle>,
    /// The serial runs with a series of jumps of the clock, by their lengths in microseconds.
    pub(crate) jumps: BTreeMap<Vec<i64>, JumpRuns>,
    /// How often such runs have been wanted. Each time, the search starts again.
    pub(crate) jump_requests: usize,
    /// Whether a run that needs such runs counts as a violation instead. The other threads of a search
    /// then leave it to the first one.
    pub(crate) omits_jumps: bool,
}

/// The serial runs with a series of jumps of the clock, placed between the turns in every way.
pub(crate) enum JumpRuns {
    /// They must be run once the explorer is back in the initial state.
    Wanted,
    /// The programs could not be started often enough, which voids the current search.
    Refused,
    /// This oracle accepts them too.
    Known(Box<Oracle>),
}

/// A step of a serial run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Take(Choice),
    /// The next sleep or timeout of this process ends.
    Wait(usize),
}
