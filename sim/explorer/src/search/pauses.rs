//! Measures the pauses of the processes in a replayed run.

use std::sync::Arc;

use rowlock_model::schedule::Choice;

use crate::state::global::GlobalState;
use crate::state::programs::START_REQUEST;

/// The longest pause of a process in a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LongestPause {
    /// The label of the process.
    pub process: Arc<str>,
    /// The length of the pause, in microseconds.
    pub micros: i64,
    /// Whether the pause came before the first step of the process, so that it merely started late.
    pub is_late_start: bool,
    /// Whether the process has still not started at the end of the run. The run then does not need
    /// this process to be slow, and the pause only served to let time pass.
    pub is_absent: bool,
}

/// Measures the pauses of a run.
#[derive(Default)]
pub(super) struct PauseLog {
    /// For each process, the length of its current pause.
    current: Vec<i64>,
    longest: Option<LongestPause>,
}

impl PauseLog {
    /// Updates the length of each process's current pause, and the longest pause so far, after
    /// `choice` has been applied.
    pub(super) fn record(&mut self, global: &GlobalState, choice: Choice) {
        self.current.resize(global.state.processes.len(), 0);
        for (process, micros) in self.current.iter_mut().enumerate() {
            let is_paused = global.state.processes[process].pause.is_paused();
            // If the process takes a step other than a late start, it had already started before
            // its pause.
            let goes_on = matches!(choice, Choice::Step(own, request)
                if usize::from(own.0) == process && request.0 != START_REQUEST);
            match choice {
                _ if !is_paused && !goes_on => *micros = 0,
                Choice::Advance(by) => *micros += by,
                _ => {}
            }
            let is_late_start = global.is_at_start(process) && !goes_on;
            // A late start often coincides with the pause of another process. If both are equally
            // long, the pause is reported, because it is the more surprising one.
            let is_longer =
                |old: &LongestPause| (*micros, !is_late_start) > (old.micros, !old.is_late_start);
            if *micros > 0 && self.longest.as_ref().is_none_or(is_longer) {
                self.longest = Some(LongestPause {
                    process: Arc::clone(&global.config.actors[process].name),
                    micros: *micros,
                    is_late_start,
                    is_absent: is_late_start,
                });
            }
            let name = &global.config.actors[process].name;
            if let Some(longest) = self.longest.as_mut().filter(|old| old.process == *name) {
                longest.is_absent &= is_late_start;
            }
            if !is_paused {
                *micros = 0;
            }
        }
    }

    pub(super) fn longest(self) -> Option<LongestPause> {
        self.longest
    }
}
