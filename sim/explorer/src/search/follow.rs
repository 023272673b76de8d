//! Runs external programs in the order of a counterexample that an earlier check has saved.
//!
//! The programs may have changed since then. Each step is therefore checked against the bounds, so
//! that a violation is one that a search could report too.

use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::preemption::PausePoint;
use rowlock_model::schedule::{Choice, Event, Schedule};
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{Outcome, work};

use crate::error::ExploreError;
use crate::explorer::{ActiveExploration, Explorer};
use crate::state::global::PathAbort;

impl Explorer {
    /// Follows `saved` for as long as the processes and the bounds permit, with at most `delays`
    /// delays. Returns the result and the events that have run. Without a violation, the verdict is
    /// `incomplete`.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn follow(
        self,
        saved: &Schedule,
        delays: u32,
    ) -> Result<(Exploration, Vec<Event>), ExploreError> {
        let mut events = Vec::new();
        let found = self.run_limited(|run, _| {
            run.switch_plans(&saved.plans);
            run.global.set_preemptions(run.bounds.preemptions);
            let permitted = Schedule {
                events: run.permitted_events(saved, delays)?,
                plans: saved.plans.clone(),
            };
            let verdict = match run
                .global
                .replay_schedule(&mut run.checks, &permitted, None)
            {
                Ok(mut replayed) => {
                    events.clone_from(&replayed.schedule.events);
                    replayed.schedule.plans.clone_from(&saved.plans);
                    let unproven = Verdict::Incomplete(IncompleteReason::OneSchedule);
                    replayed.into_violation().map_or(unproven, Verdict::from)
                }
                Err(ExploreError::Unsupported(what)) => Verdict::Unsupported(Box::new(what)),
                Err(error) => return Err(error),
            };
            let mut found = run.exploration(verdict, run.counts());
            run.explain_delays(&mut found);
            Ok(found)
        })?;
        Ok((found, events))
    }
}

impl ActiveExploration {
    /// Returns the events of `saved` up to the first one that is not permitted.
    fn permitted_events(
        &mut self,
        saved: &Schedule,
        delays: u32,
    ) -> Result<Vec<Event>, ExploreError> {
        loop {
            self.begin_level(delays);
            let start = self.global.mark();
            let observed = self.global.observation_count();
            let mut before_pause = start;
            let mut permitted = Vec::new();
            let mut is_stuck_in_pause = false;
            for event in &saved.events {
                if !self.global.has_pause() {
                    before_pause = self.global.mark();
                }
                let Some(choice) = self.permitted_choice(event) else {
                    is_stuck_in_pause = self.global.has_pause();
                    break;
                };
                permitted.push(event.clone());
                match self.global.apply(choice) {
                    Ok(()) => {}
                    Err(PathAbort::Error(error)) => return Err(error),
                    Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => break,
                }
            }
            // A timer may fire during a slow reply only if the program is known to handle that timeout.
            // Finding that out needs the recording of a run with a prompt reply, whatever its result.
            if is_stuck_in_pause {
                self.global.undo_to(before_pause);
                if let Err(PathAbort::Error(error)) = self.run_lockstep(&mut Vec::new()) {
                    return Err(error);
                }
            }
            self.global.undo_to(start);
            let has_learned = self.global.observation_count() != observed
                || (is_stuck_in_pause && self.examine_time_use());
            if !has_learned || work::is_exhausted() {
                return Ok(permitted);
            }
        }
    }

    /// Returns the choice that repeats `event` in the current state, if that is permitted.
    fn permitted_choice(&mut self, event: &Event) -> Option<Choice> {
        if !self.global.is_permitted(event.choice) {
            return None;
        }
        let preempted = match (event.choice.as_run(), &event.outcome) {
            (Some(run), Some(Outcome::Pauses(Some(point @ PausePoint::Preemption(_))))) => {
                self.global.preemption_named(run, point)
            }
            _ => None,
        };
        match preempted {
            Some(_) if self.global.state.budget.preemptions == 0 => None,
            _ => preempted.or(Some(event.choice)),
        }
    }
}
