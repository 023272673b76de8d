//! The reports that a search gives while it runs.

use std::ops::ControlFlow;

use rowlock_model::work;

/// The number of transitions that take as long as one [step](work) of a check of programs.
const TRANSITIONS_PER_STEP: u64 = 50;

/// Charges a search of programs for its transition with this number. Returns the reason to stop
/// instead if the search has no steps left.
pub(crate) fn charge_transition(number: u64) -> Option<String> {
    if work::is_exhausted() {
        return Some("the budget has run out".to_owned());
    }
    work::charge(number.is_multiple_of(TRANSITIONS_PER_STEP).into());
    None
}

/// A progress report of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of distinct states so far.
    pub states: u64,
    /// The number of transitions so far.
    pub transitions: u64,
    /// The number of events from the initial state to the state that is being explored.
    pub depth: u32,
    /// The number of executions so far, in the random mode.
    pub executions: u64,
    /// The estimated memory usage in bytes.
    pub memory_bytes: u64,
}

impl Progress {
    /// Passes the report to the callback. Returns the reason to stop if the callback requests it or
    /// the memory limit is exceeded.
    pub(crate) fn report(&self, memory_max: u64, progress: &mut OnProgress<'_>) -> Option<String> {
        let is_full = self.memory_bytes > memory_max;
        progress(self)
            .break_value()
            .or_else(|| is_full.then(|| format!("memory limit of {memory_max} bytes")))
    }
}

/// A progress callback. It may stop the search by returning a reason, such as `time`.
pub type OnProgress<'a> = dyn FnMut(&Progress) -> ControlFlow<String> + 'a;
