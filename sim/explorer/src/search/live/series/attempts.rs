//! Keeps a queue that limits its attempts from being blamed for a job that two faults have interrupted.
//!
//! The history does not show whether a write at a [recovery point](crate::search::live::catalog::recovery) only
//! puts a job back, or already begins its second attempt. If a crash there loses the job, a control therefore
//! interrupts the second attempt on purpose. The loss counts only if the job survives that control.

use super::state::{Failure, Halt, SeriesRun};
use crate::search::live::catalog::job_path::CorePoint;
use crate::search::live::catalog::recovery::with_second_attempt_interrupted;
use crate::search::live::history::Strike;
use crate::search::live::judge::{Judgment, Unknown};
use crate::search::live::runner::Runner;

impl<R: Runner> SeriesRun<'_, R> {
    /// Decides whether the `failure` of an episode of a sweep counts.
    ///
    /// # Errors
    /// Returns the failure if it counts, and the reason if the control cannot finish.
    pub(super) fn allow_for_limited_attempts(&mut self, failure: Box<Failure>) -> Result<(), Halt> {
        let summary = failure.history.summary();
        let is_doubtful = failure.finding.wait_micros.is_some() && summary.own_faults().len() > 1;
        let habits = self.profile.habits.get().filter(|_| is_doubtful);
        let Some(handler) = habits.and_then(|it| it.path.place_of(CorePoint::Handler)) else {
            return Err(Halt::Failed(failure));
        };
        let control = with_second_attempt_interrupted(summary.plan(), handler);
        let counts = self.judge.tally.counts.clone();
        let judgment = self.rerun(&[control])?;
        self.judge.tally.counts = counts;
        self.is_open = false;
        match judgment {
            Judgment::Passed if self.strike == Strike::Hit => Err(Halt::Failed(failure)),
            // The job is lost in the control too, so no crash can be judged at this point.
            Judgment::Violated(_) => {
                self.strike = Strike::Impossible;
                Ok(())
            }
            Judgment::Unknown(reason)
                if reason.is_unfinished() || reason == Unknown::OutOfBudget =>
            {
                Err(Halt::Unknown(Unknown::Unfinished(failure.finding.property)))
            }
            _ => {
                self.strike = Strike::Discarded;
                Ok(())
            }
        }
    }
}
