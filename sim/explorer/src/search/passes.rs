//! Iterative context bounding (Musuvathi and Qadeer, PLDI 2007): searches with atomic statements
//! first, and then with one more preemption per run in each pass. A bug therefore gets a schedule
//! with as few preemptions as possible.

use rowlock_model::inconclusive::SearchStage;
use rowlock_model::verdict::{Exploration, Limits, Verdict};

use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::progress::OnProgress;
use crate::state::global::{Budget, GlobalState};
use crate::state::learned::Counters;

impl GlobalState {
    /// Sets how many times a run from the current state may interrupt a statement midway (preempt
    /// it).
    pub(crate) fn set_preemptions(&mut self, preemptions: u32) {
        self.set_budget(Budget {
            preemptions,
            ..self.state.budget
        });
    }
}

impl ActiveExploration {
    /// Runs all phases of an exhaustive exploration. For external programs, it first tries the
    /// schedule in which the processes alternate after every step. It then calls `search` [once per
    /// bound on preemptions](Self::in_passes) with the default query plans, and for external
    /// programs also once per bound on delays. Finally, it explores the alternative query plans.
    pub(crate) fn in_passes_and_plans<T: AsMut<Exploration> + From<Exploration>>(
        &mut self,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
        mut search: impl FnMut(&mut Self, &mut OnProgress<'_>) -> Result<T, ExploreError>,
    ) -> Result<T, ExploreError> {
        if self.global.config.has_programs {
            self.begin_level(0);
        }
        let mut found = match self.try_lockstep()? {
            Some(exploration) => exploration.into(),
            None if self.global.config.has_programs => self.in_levels(progress, &mut search)?,
            None => self.in_passes(&mut |run| search(run, progress))?,
        };
        self.explore_plans(found.as_mut(), limits, progress)?;
        self.explain_delays(found.as_mut());
        Ok(found)
    }

    /// Calls `search` once for each preemption bound, until a pass finds a violation or cannot
    /// finish. Returns the result of the last pass, which covers the earlier ones.
    pub(super) fn in_passes<T: AsMut<Exploration>>(
        &mut self,
        search: &mut dyn FnMut(&mut Self) -> Result<T, ExploreError>,
    ) -> Result<T, ExploreError> {
        let mut bound = 0;
        loop {
            self.global.set_preemptions(bound);
            self.global.findings.has_preemption = false;
            self.global.counters = Counters::default();
            let mut result = search(self)?;
            let has_more = bound < self.bounds.preemptions
                && (bound == 0 || self.global.findings.has_preemption);
            match &mut result.as_mut().verdict {
                // A vacuous result is not final either: a `sometimes` condition may occur only with
                // a preemption.
                Verdict::Holds | Verdict::Vacuous(_) if has_more => bound += 1,
                Verdict::Incomplete(reason) if bound > 0 => {
                    *reason = reason.clone().at(SearchStage::AfterPreemptions(bound - 1));
                    return Ok(result);
                }
                _ => return Ok(result),
            }
        }
    }
}
