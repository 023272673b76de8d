//! The *shrinker*, which replaces a counterexample with [simpler](crate::catalog::simpler) runs that
//! violate the same property.

use rowlock_model::fault::FaultKind;
use rowlock_model::work::Allowance;

use super::state::{Failure, Halt, SeriesRun};
use crate::catalog::simpler::{Candidate, Original, PASSES};
use crate::judge::{Control, Judgment};
use crate::time::NOTABLE_LATENESS;
use rowlock_testbed::Error;

/// The result of trying a simpler run.
enum Trial {
    Passed,
    /// The run violates the same property as the original.
    Accepted(Box<Failure>),
    Rejected,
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
                let plans = Control::WithoutFaults.apply(&simpler.history.summary().plans);
                let trial = self.try_run(plans.into(), &simpler)?;
                simpler.finding.needs_fault = matches!(trial, Trial::Passed);
            }
            return Ok(simpler);
        }
        let needs_fault = match found.as_original().without_faults() {
            Some(plans) => match self.try_run(plans.into(), &found)? {
                Trial::Accepted(faultless) => return Ok(faultless),
                trial => matches!(trial, Trial::Passed),
            },
            None => false,
        };
        for pass in PASSES {
            let candidates = pass(found.as_original());
            found = self.first_accepted(candidates, &found)?.unwrap_or(found);
        }
        found.finding.needs_fault = needs_fault;
        Ok(found)
    }

    /// Chooses the row of `found`, if it has lost a job without a fault but after late timers. Those are a delay, so the
    /// loss belongs to the row `delay`, unless the job is also lost with timers on time. In that case the run with
    /// those timers replaces `found`. It may take as many steps as a call of `steps` returns.
    ///
    /// Returns false if that run was needed, and has not decided whether the job is lost without a delay.
    ///
    /// # Errors
    /// Returns only an internal error.
    pub(crate) fn attribute_loss(
        &mut self,
        found: &mut Failure,
        steps: &dyn Fn() -> u64,
    ) -> Result<bool, Error> {
        let Some(plans) = found.as_original().without_late_timers() else {
            return Ok(true);
        };
        found.finding.fault = Some(FaultKind::Delay);
        let steps @ 1.. = steps() else {
            return Ok(false);
        };
        let _allowance = Allowance::part(steps);
        match self.try_run(plans.into(), found)? {
            Trial::Passed => {}
            // Timers are still late until a worker first writes or reports an event.
            Trial::Accepted(punctual) if punctual.finding.end.lateness < NOTABLE_LATENESS => {
                *found = *punctual;
            }
            Trial::Accepted(_) | Trial::Rejected => return Ok(false),
        }
        Ok(true)
    }

    fn first_accepted(
        &mut self,
        candidates: Vec<Candidate>,
        original: &Failure,
    ) -> Result<Option<Box<Failure>>, Error> {
        for candidate in candidates {
            if let Trial::Accepted(simpler) = self.try_run(candidate, original)? {
                return Ok(Some(simpler));
            }
        }
        Ok(None)
    }

    fn try_run(&mut self, candidate: Candidate, original: &Failure) -> Result<Trial, Error> {
        Ok(match self.run_candidate(&candidate) {
            Ok(true) => Trial::Passed,
            Err(Halt::Failed(other))
                if other.finding.property == original.finding.property
                    && (other.finding.stall.is_some() || !candidate.ends_with_solo)
                    && other.steps.len() < candidate.steps_limit =>
            {
                Trial::Accepted(other)
            }
            Err(Halt::Error(error))
                if matches!(
                    *error,
                    Error::Testbed {
                        is_internal: true,
                        ..
                    }
                ) =>
            {
                return Err(*error);
            }
            Ok(false) | Err(_) => Trial::Rejected,
        })
    }

    /// Runs a candidate, and returns whether it has passed, unless it fails or cannot be judged.
    fn run_candidate(&mut self, candidate: &Candidate) -> Result<bool, Halt> {
        match self.rerun(&candidate.plans)? {
            // Late timers may have caused this repetition. The control with exact timers would discard the
            // recordings that the replay of the counterexample needs.
            Judgment::NeedsControl(control, _) if control.repeats_start() => return Ok(false),
            judgment => self.resolve(judgment)?,
        }
        if candidate.ends_with_solo
            && let Some(&worker) = self.suspects().first()
        {
            self.run_solo(worker, 0)?;
        }
        Ok(true)
    }
}
