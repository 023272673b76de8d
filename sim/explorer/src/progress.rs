//! The reports that a search gives while it runs.

use std::ops::ControlFlow;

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
