//! Runs a search within its time and memory limits, and describes where it was when it stopped.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use rowlock_engine::{interrupt, limits, panics};
use rowlock_model::Property;
use rowlock_model::verdict::{Exploration, Limits, Verdict};

use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};

/// The number of choices that the report of a panic lists.
const CHOICES_SHOWN: usize = 100;

impl Explorer {
    /// Runs the setup and then `search`. If a limit interrupts either, the verdict is `incomplete`
    /// unless a violation was found before.
    pub(crate) fn run_limited<T: AsMut<Exploration> + From<Exploration>>(
        self,
        search: impl FnMut(&mut ActiveExploration, &Limits) -> Result<T, ExploreError>,
    ) -> Result<T, ExploreError> {
        let limits = self.limits.clone();
        let scope = self.scope();
        let goes_on = self.goes_on;
        let unwanted = self.tolerated.clone();
        let _limits = limits::enforce(&limits);
        let result = self.start().and_then(|started| match started {
            Ok(mut run) => run.describing_panics(|run| {
                if let Some(mut exploration) = run.without_search() {
                    run.add_stopped_run(&mut exploration);
                    return Ok(exploration.into());
                }
                let mut found = run.past_findings(&limits, goes_on, search)?;
                run.add_stopped_run(found.as_mut());
                run.add_traces(found.as_mut(), &unwanted);
                let verdict = &found.as_mut().verdict;
                if scope.has_programs
                    && matches!(verdict, Verdict::Violated(v) if v.property == Property::Failed)
                {
                    run.check_setup()?;
                }
                Ok(found)
            }),
            Err(exploration) => Ok(exploration.into()),
        });
        let Some(reason) = interrupt::description() else {
            return result;
        };
        let Ok(mut result) = result else {
            return Ok(Exploration::new(Verdict::stopped(reason), scope).into());
        };
        note_interrupt(result.as_mut());
        Ok(result)
    }
}

/// Makes a result incomplete if a limit has interrupted the search before it found anything.
pub(super) fn note_interrupt(exploration: &mut Exploration) {
    let Some(reason) = interrupt::description() else {
        return;
    };
    match &exploration.verdict {
        Verdict::Violated(_) | Verdict::Review(_) => {}
        verdict @ Verdict::Incomplete(_) if !verdict.is_clean_sample() => {}
        _ => {
            exploration.verdict = Verdict::stopped(reason);
            exploration.notes.clear();
        }
    }
}

impl ActiveExploration {
    /// Runs `body`. If it panics, adds the current schedule to the context of the panic.
    pub(crate) fn describing_panics<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        catch_unwind(AssertUnwindSafe(|| body(self))).unwrap_or_else(|payload| {
            let global = &self.global;
            if let Some(choice) = global.state.path.last() {
                panics::add_context(format!("last step: {}", global.describe_step(*choice)));
                let skipped = global.state.path.len().saturating_sub(CHOICES_SHOWN);
                let choices = global
                    .describe_path(&global.state.path[skipped..])
                    .join(", ");
                let start = if skipped > 0 { "..., " } else { "" };
                panics::add_context(format!("schedule: {start}{choices}"));
            }
            resume_unwind(payload)
        })
    }
}
