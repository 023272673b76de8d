//! What the serial runs have shown. `property::race` fills it in and reads it. It is kept with the
//! state because a step depends on it: it tells which tables to watch, and which failures are answers.

use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::Choice;
use rowlock_oracle::{Oracle, Run, SerialRun};

/// The serial runs, with which other runs are compared.
#[derive(Default)]
pub(crate) struct Baseline {
    /// The tables and columns that are not compared.
    pub(crate) ignore: Vec<String>,
    /// The plans that the serial runs have used, once there are any runs.
    pub(crate) plans: Option<Vec<PlanChoice>>,
    /// The serial runs and the steps of the first complete one, until the perturbed run has
    /// repeated it.
    pub(crate) awaiting_perturbed_run: Option<(Vec<SerialRun>, Vec<Step>)>,
    pub(crate) oracle: Option<Oracle>,
    /// The serial runs in which all processes have run, once the perturbed run has.
    pub(crate) complete_runs: Vec<Run>,
    /// Why there is no oracle, unless the serial runs are still in progress.
    pub(crate) shortfall: Option<VacuousReason>,
    /// The remark on the first outcome that was accepted with one.
    pub(crate) warning: Option<String>,
}

/// A step of a serial run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Take(Choice),
    /// The next sleep or timeout of this process ends.
    Wait(usize),
}
