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
        search: impl FnOnce(&mut ActiveExploration, &Limits) -> Result<T, ExploreError>,
    ) -> Result<T, ExploreError> {
        let limits = self.limits.clone();
        let scope = self.scope();
        let _limits = limits::enforce(&limits);
        let result = self.start().and_then(|started| match started {
            Ok(mut run) => run.describing_panics(|run| {
                if let Some(exploration) = run.without_search() {
                    return Ok(exploration.into());
                }
                let mut found = search(run, &limits)?;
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
        let incomplete = Verdict::stopped(reason);
        let Ok(mut result) = result else {
            return Ok(Exploration::new(incomplete, scope).into());
        };
        let exploration = result.as_mut();
        match &exploration.verdict {
            Verdict::Violated(_) => {}
            verdict @ Verdict::Incomplete(_) if !verdict.is_clean_sample() => {}
            _ => {
                exploration.verdict = incomplete;
                exploration.notes.clear();
            }
        }
        Ok(result)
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
