//! Tests the workers on a *backlog*: jobs that were added long before the workers start.
//!
//! In the other episodes without a fault, a worker takes each job within moments. They therefore miss
//! a bug that needs an old job, such as a lease that counts from the creation of the job instead of
//! from its claim. Pausing the workers would age the jobs too, but a pause is a fault, which excuses
//! a repetition.
//!
//! A job that is never handled is no violation here. A queue may discard old jobs by design, or those
//! that were added before its consumer subscribed.

use rowlock_engine::interrupt;
use rowlock_model::note::Note;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Verdict;
use rowlock_model::work::Allowance;

use super::episode::Episode;
use super::plan::{HOUR, Plan, RACE_GATHERING, Sampler, max_delay};
use super::story::duration;
use super::{Halt, SeriesRun};
use crate::state::global::PathAbort;

/// The number of jobs in a backlog. With fewer, the first worker to start often finishes all of them
/// before the second has sent its first claim.
const JOBS: usize = 6;

/// Returns why the episode could not be judged, unless `halt` must end the series.
fn gap(halt: &Halt) -> Option<String> {
    Some(match halt {
        Halt::Failed(_) | Halt::Error(_) => return None,
        Halt::Inconclusive(verdict)
            if interrupt::is_pending() || matches!(**verdict, Verdict::Unsupported(_)) =>
        {
            return None;
        }
        Halt::Discarded(property) => {
            format!(
                "they violate `{property}`, which is a bug unless you expect that of such old jobs"
            )
        }
        Halt::JobInDoubt => {
            "the jobs could not all be added while no worker was running".to_owned()
        }
        Halt::OutOfBudget => "the budget was too small for that run".to_owned(),
        Halt::Inconclusive(_) => {
            "that run did not finish, either because it takes too many steps, or because the workers \
             leave such jobs waiting, which is a bug unless they are meant to expire"
                .to_owned()
        }
    })
}

impl SeriesRun<'_> {
    /// Starts again from the setup, and runs the episode with a backlog for at most `steps` steps.
    ///
    /// # Errors
    /// Returns the failure of that episode, or the reason why the check cannot go on.
    pub(super) fn test_backlog(&mut self, steps: u64, sampler: &mut Sampler) -> Result<(), Halt> {
        // A user who rules out long pauses of a worker has not ruled out a long queue.
        let age = max_delay(&self.run.bounds).max(HOUR);
        let plans = vec![Plan {
            backlog_age: Some(age),
            gathering: RACE_GATHERING,
            ..Plan::orderly(sampler, JOBS, None)
        }];
        self.forget();
        let allowance = Allowance::part(steps);
        let mut result = self.rerun(&plans);
        drop(allowance);
        self.plans = plans;
        if let Err(Halt::Failed(failure)) = result {
            result = self.repeat_on_time(failure);
            // A repetition whose cause remains unknown must not pass.
            if matches!(result, Err(Halt::Inconclusive(_))) {
                return result;
            }
        }
        if let Some(reason) = result.as_ref().err().and_then(gap) {
            self.tally.backlog_gap = Some(Note::coverage(format!(
                "the result does not cover jobs that are {} old when the workers start: {reason}",
                duration(age)
            )));
            return Ok(());
        }
        self.tally.counts.episodes += 1;
        self.tally.faults.row(None).episodes += 1;
        result
    }
}

impl Episode<'_> {
    /// Returns whether the workers have not started yet, because the backlog is incomplete.
    pub(super) fn is_building_backlog(&self) -> bool {
        !self.withheld_starts.is_empty()
    }

    /// Lets the jobs of a complete backlog age, and then lets the workers start. Returns whether that
    /// was due.
    pub(super) fn release_backlog(&mut self) -> Result<bool, PathAbort> {
        let is_due = self.is_building_backlog() && self.arrivals.is_empty() && self.can_add_job();
        let Some(age) = self.plan.backlog_age.filter(|_| is_due) else {
            return Ok(false);
        };
        self.deployment.exceeds_bounds |= age > max_delay(self.bounds);
        if age > 0 {
            self.apply(Choice::Advance(age))?;
        }
        self.deployment.starts = std::mem::take(&mut self.withheld_starts);
        self.waiting.note_disturbance(self.now());
        Ok(true)
    }
}
