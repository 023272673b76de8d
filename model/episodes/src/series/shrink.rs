//! The *shrinker*, which replaces a counterexample with [simpler](crate::catalog::simpler) runs that
//! violate the same property.

use rowlock_model::fault::FaultKind;

use super::state::{Failure, Halt, SeriesRun};
use super::trials::{Start, Trial};
use crate::catalog::simpler::{Candidate, Original, PASSES, with_skips};
use crate::judge::{Control, Judgment, without_faults};
use crate::time::SHORT_SETTLING;
use rowlock_testbed::Error;

/// The result of trying a simpler run.
enum Outcome {
    Passed,
    /// The run violates the same property as the original.
    Accepted(Box<Failure>),
    Rejected,
}

fn is_internal(error: &Error) -> bool {
    matches!(
        error,
        Error::Testbed {
            is_internal: true,
            ..
        }
    )
}

impl Failure {
    fn as_original(&self) -> Original<'_> {
        Original {
            summary: self.history.summary(),
            finding: &self.finding,
        }
    }
}

impl SeriesRun<'_> {
    /// Returns the simplest run that violates the same property as `found`, which may be `found` itself.
    /// It also finds out whether the violation [needs a fault](crate::judge::Finding::needs_fault).
    ///
    /// # Errors
    /// Returns only an internal error. A simpler run that has any other is rejected.
    pub(crate) fn shrink(&mut self, mut found: Box<Failure>) -> Result<Box<Failure>, Error> {
        if found.as_original().may_have_stall() {
            let candidates = self.catalog.single_faults(found.as_original());
            let Some(mut simpler) = self.first_accepted(candidates, &found)? else {
                return Ok(found);
            };
            // A stall is reported only if its control has shown that it needs the fault.
            if !simpler.finding.needs_fault {
                let plans = without_faults(&simpler.history.summary().plans);
                let outcome = self.try_run(plans.into(), &simpler)?;
                simpler.finding.needs_fault = matches!(outcome, Outcome::Passed);
            }
            return Ok(simpler);
        }
        let needs_fault = match found.as_original().without_faults() {
            Some(plans) => match self.try_run(plans.into(), &found)? {
                Outcome::Accepted(faultless) => return Ok(faultless),
                outcome => matches!(outcome, Outcome::Passed),
            },
            None => false,
        };
        // Each candidate would follow every poll for as long as this witness has.
        let summary = found.history.summary();
        let is_costly = match found.finding.wait_micros {
            Some(_) => summary.plan().timers.patience.is_some(),
            None => with_skips(summary, found.steps.len()).is_some(),
        };
        for pass in PASSES.into_iter().filter(|_| !is_costly) {
            let candidates = pass(found.as_original());
            found = self.first_accepted(candidates, &found)?.unwrap_or(found);
        }
        found.finding.needs_fault = needs_fault;
        Ok(found)
    }

    /// Returns the same episodes [with skips](with_skips) in place of `found`, if that is too long to read and they violate
    /// the same property. A lost job is left alone, because its counterexample ends before the wait.
    ///
    /// # Errors
    /// Returns only an internal error.
    pub(crate) fn abridge(&mut self, found: Box<Failure>) -> Result<Box<Failure>, Error> {
        let plans = with_skips(found.history.summary(), found.steps.len());
        let Some(plans) = plans.filter(|_| found.finding.wait_micros.is_none()) else {
            return Ok(found);
        };
        let trial = Trial::uncounted(plans, Start::Beside);
        let judgment = match self.with_reserve(true, |run| run.trials.run(trial)) {
            Err(error) if is_internal(&error) => return Err(error),
            Err(_) => return Ok(found),
            Ok(judgment) => judgment,
        };
        Ok(match judgment {
            Judgment::NeedsControl(Control::WithoutSkips, mut finding)
                if finding.has_same_result(&found.finding) =>
            {
                finding.needs_fault = found.finding.needs_fault;
                finding.witness_steps = Some(found.steps.len());
                self.failure(finding)
            }
            _ => found,
        })
    }

    fn first_accepted(
        &mut self,
        candidates: Vec<Candidate>,
        original: &Failure,
    ) -> Result<Option<Box<Failure>>, Error> {
        for candidate in candidates {
            if let Outcome::Accepted(simpler) = self.try_run(candidate, original)? {
                return Ok(Some(simpler));
            }
        }
        Ok(None)
    }

    fn try_run(&mut self, candidate: Candidate, original: &Failure) -> Result<Outcome, Error> {
        Ok(match self.run_candidate(&candidate, original) {
            Ok(true) => Outcome::Passed,
            Err(Halt::Failed(other))
                if other.finding.property == original.finding.property
                    && (other.finding.stall.is_some() || !candidate.ends_with_solo)
                    && other.steps.len() < candidate.steps_limit =>
            {
                Outcome::Accepted(other)
            }
            Err(Halt::Error(error)) if is_internal(&error) => return Err(*error),
            Ok(false) | Err(_) => Outcome::Rejected,
        })
    }

    /// Runs a candidate, and returns whether it has passed, unless it fails or cannot be judged.
    fn run_candidate(&mut self, candidate: &Candidate, original: &Failure) -> Result<bool, Halt> {
        let trial = Trial::uncounted(candidate.plans.clone(), Start::Beside);
        let mut judgment = self.trials.run(trial)?;
        if let (Judgment::Passed, true, Some(&worker)) =
            (&judgment, candidate.ends_with_solo, self.suspects().first())
        {
            let solo = self
                .catalog
                .solo(worker, 0, &self.trials.judge.tally.handlers);
            judgment = self.trials.play(&solo.exact(None, SHORT_SETTLING))?;
        }
        // The shrinker runs no witness, so only a counterexample that has needed its skips may keep them.
        let is_moved = original.finding.fault == Some(FaultKind::Delay)
            && original.history.summary().faults.is_empty();
        match judgment {
            Judgment::NeedsControl(Control::WithoutSkips, mut finding)
                if is_moved && finding.is_within_delay && !finding.is_tolerable_delay =>
            {
                finding.fault = Some(FaultKind::Delay);
                Err(Halt::Failed(self.failure(finding)))
            }
            Judgment::NeedsControl(Control::WithoutSkips, _) => Ok(false),
            judgment => self.resolve(judgment).map(|()| true),
        }
    }
}
