//! Keeps a queue that limits its attempts from being blamed for a job that two faults have interrupted.
//!
//! The history does not show whether a write at a [recovery point](crate::catalog::recovery) only
//! puts a job back, or already begins its second attempt. If a crash there loses the job, a control therefore
//! interrupts the second attempt on purpose. The loss counts only if the job survives that control.

use rowlock_model::note::Note;

use super::state::{Failure, Halt, SeriesRun};
use crate::catalog::job_path::CorePoint;
use crate::catalog::recovery::with_second_attempt_interrupted;
use crate::history::Strike;
use crate::judge::{Finding, Judgment, Unknown};
use crate::plan::Place;
use rowlock_testbed::Error;

impl SeriesRun<'_> {
    /// Decides whether the `failure` of an episode of a sweep counts.
    ///
    /// # Errors
    /// Returns the failure if it counts, that of the control if it has another violation, and the reason if the
    /// control cannot finish.
    pub(super) fn allow_for_limited_attempts(&mut self, failure: Box<Failure>) -> Result<(), Halt> {
        let habits = self.profile.habits.get();
        let handler = habits.and_then(|it| it.path.place_of(CorePoint::Handler));
        let Some(judgment) = self.interrupt_second_attempt(&failure, handler)? else {
            return Err(Halt::Failed(failure));
        };
        match judgment {
            Judgment::Passed if self.strike == Strike::Hit => Err(Halt::Failed(failure)),
            // The job is lost in the control too, so no crash can be judged at this point.
            Judgment::Violated(found) if shows_limit(&failure.finding, &found, self.strike) => {
                let text = "a job is lost after two interrupted attempts, which Rowlock assumes is intended";
                let note = Note::coverage(text).under_row(self.series.fault);
                if !self.gaps.notes.contains(&note) {
                    self.gaps.notes.push(note);
                }
                self.strike = Strike::Impossible;
                Ok(())
            }
            judgment => match self.resolve(judgment) {
                Err(Halt::Unknown(reason))
                    if reason.is_unfinished() || reason == Unknown::OutOfBudget =>
                {
                    Err(Halt::Unknown(Unknown::Unfinished(failure.finding.property)))
                }
                Ok(()) | Err(Halt::Unknown(_)) => {
                    self.strike = Strike::Discarded;
                    Ok(())
                }
                Err(halt) => Err(halt),
            },
        }
    }

    /// Returns whether a limit on attempts explains the `failure` of a saved episode. The workers report a job
    /// at the place `handler`.
    pub(super) fn has_limited_attempts(
        &mut self,
        failure: &Failure,
        handler: Option<Place>,
    ) -> Result<bool, Error> {
        Ok(matches!(
            self.interrupt_second_attempt(failure, handler)?,
            Some(Judgment::Violated(found)) if shows_limit(&failure.finding, &found, self.strike)
        ))
    }

    /// Runs the control for `failure`, and returns its judgment. There is no control unless two faults have lost
    /// a job, and the place of the `handler` is known.
    fn interrupt_second_attempt(
        &mut self,
        failure: &Failure,
        handler: Option<Place>,
    ) -> Result<Option<Judgment>, Error> {
        let summary = failure.history.summary();
        let is_doubtful = failure.finding.wait_micros.is_some() && summary.own_faults().len() > 1;
        let Some(handler) = handler.filter(|_| is_doubtful) else {
            return Ok(None);
        };
        let control = with_second_attempt_interrupted(summary.plan(), handler);
        let counts = self.judge.tally.counts.clone();
        let judgment = self.rerun(&[control])?;
        self.judge.tally.counts = counts;
        self.is_open = false;
        Ok(Some(judgment))
    }
}

/// Returns whether the finding of the `control` shows that a limit on attempts explains the `original` loss.
/// `strike` says what became of the control's second fault.
fn shows_limit(original: &Finding, control: &Finding, strike: Strike) -> bool {
    strike == Strike::Hit
        && control.wait_micros.is_some()
        && control.stall.is_none()
        && control.property == original.property
}

#[cfg(test)]
mod tests {
    use rowlock_model::Property;

    use super::*;
    use crate::history::{Doubt, Position};
    use crate::judge::Stall;

    fn loss(property: &str) -> Finding {
        Finding {
            property: Property::Stated(property.into()),
            fault: None,
            end: Position {
                steps: 1,
                micros: 0,
                lateness: 0,
            },
            wait_micros: Some(1),
            stall: None,
            needs_fault: false,
            excused_jobs: 0,
        }
    }

    #[test]
    fn only_the_same_loss_after_both_faults_shows_a_limit() {
        let original = loss("no job is lost");
        assert!(shows_limit(&original, &original, Strike::Hit));
        assert!(!shows_limit(&original, &original, Strike::Unreached));
        let no_loss = Finding {
            wait_micros: None,
            ..original.clone()
        };
        let stalled = Finding {
            stall: Some(Stall {
                worker: 0,
                doubt: Doubt::default(),
            }),
            ..original.clone()
        };
        for control in [no_loss, stalled, loss("no lease is left")] {
            assert!(!shows_limit(&original, &control, Strike::Hit));
        }
    }
}
