//! Finds the places from which the processes sent the statements of a counterexample.

use std::collections::BTreeMap;
use std::rc::Rc;

use rowlock_engine::trace::RoutineStatement;
use rowlock_model::call_stack::{CallStack, StackFrame};
use rowlock_model::verdict::Violation;

use crate::explorer::{ActiveExploration, Explorer};
use crate::program::ProcessSpec;
use crate::search::replay::ReplayResult;

/// Returns the frame for a file and a line of Rust code, if they are the user's own.
pub(crate) type Locator = fn(&str, u32) -> Option<StackFrame>;

/// Returns the frame for a statement inside a stored function.
pub(crate) type RoutineLocator = Rc<dyn Fn(&RoutineStatement) -> Option<StackFrame>>;

impl Explorer {
    /// Makes [`record_traces`](Self::record_traces) blame the statements inside a stored function
    /// instead of the call of that function. `locator` returns the source line of such a statement.
    #[doc(hidden)]
    #[must_use]
    pub fn locate_routines(
        mut self,
        locator: impl Fn(&RoutineStatement) -> Option<StackFrame> + 'static,
    ) -> Explorer {
        self.routine_locator = Some(Rc::new(locator));
        self
    }

    /// Makes [`record_traces`](Self::record_traces) also record the source line of each call that
    /// Rust code makes on a session. `locator` converts a file and a line into a stack frame, or
    /// returns `None` for code that is not the user's.
    #[doc(hidden)]
    #[must_use]
    pub fn locate_calls(mut self, locator: Locator) -> Explorer {
        self.locator = Some(locator);
        self
    }
}

impl ActiveExploration {
    /// Fills [`Violation::stacks`], unless a replay does not repeat the counterexample exactly.
    pub(super) fn add_stacks(&mut self, violation: &mut Violation) {
        if !self.specs.iter().any(ProcessSpec::is_program) && self.locator.is_none() {
            return;
        }
        let schedule = &violation.schedule;
        let replayed = self
            .global
            .replay_schedule(&mut self.checks, schedule, None);
        let Some(replayed) = replayed
            .ok()
            .filter(|r| r.schedule.events == schedule.events)
        else {
            return;
        };
        violation.stacks.extend(self.stacks_of(&replayed));
    }

    /// Returns the call stack of each step of a replay that has one. This may start the programs again.
    pub(super) fn stacks_of(&self, replayed: &ReplayResult) -> BTreeMap<usize, CallStack> {
        let mut found = BTreeMap::new();
        for (event, call) in &replayed.callers {
            let frame = self
                .locator
                .and_then(|locator| locator(call.file(), call.line()));
            found.extend(frame.map(|frame| (*event, vec![frame])));
        }
        let mut processes = 0..0;
        for spec in &self.specs {
            processes = processes.end..processes.end + spec.count;
            let (events, origins): (Vec<usize>, Vec<_>) = replayed
                .origins
                .iter()
                .filter(|(_, process, _)| processes.contains(process))
                .map(|(event, _, origin)| (*event, *origin))
                .unzip();
            let stacks = match (&spec.external, &spec.live) {
                (Some(program), _) => program.stacks(&origins),
                (None, Some(program)) => program.stacks(&origins),
                (None, None) => continue,
            };
            let stacks = events.into_iter().zip(stacks);
            found.extend(stacks.filter(|(_, stack)| !stack.is_empty()));
        }
        found
    }
}
