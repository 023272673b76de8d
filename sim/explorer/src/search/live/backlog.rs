//! Tests the workers on a *backlog*: jobs that were added long before the workers start.
//!
//! In the other episodes without a fault, a worker takes each job within moments. They therefore miss
//! a bug that needs an old job, such as a lease that counts from the creation of the job instead of
//! from its claim. Pausing the workers would age the jobs too, but a pause is a fault, which excuses
//! a repetition.
//!
//! A worker may also claim a *batch* of jobs under one lease, which must then last until the last of them
//! is finished. Only a backlog of exactly one batch shows whether it does: with fewer jobs the worker
//! finishes sooner, and with more its rival is too busy to take over. The numbers of rows in the
//! workers' statements reveal the size of a batch.
//!
//! A job that is never handled is no violation here. A queue may discard old jobs by design, or those
//! that were added before its consumer subscribed.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::database::Response;
use rowlock_engine::interrupt;
use rowlock_model::note::Note;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Verdict;
use rowlock_model::work::{self, Allowance};

use super::episode::Episode;
use super::places::Places;
use super::plan::{HOUR, Plan, RACE_GATHERING, Sampler, max_delay};
use super::story::duration;
use super::sweep::BATCH_JOBS;
use super::{Halt, SeriesRun};
use crate::state::global::PathAbort;

/// The number of jobs in the first backlog. With fewer, the first worker to start often finishes all of
/// them before the second has sent its first claim.
const JOBS: usize = 6;

/// The number of jobs in the largest batch that is tested.
const BATCH_MAX: usize = 100;

/// The number of jobs in the *probe*, a backlog that only measures the size of a batch. Its episode ends
/// as soon as one job has been handled.
const PROBE_JOBS: usize = BATCH_MAX + 1;

/// The probe and the batches may use the steps that the check has left, divided by this number.
const BUDGET_DIVISOR: u64 = 10;

/// Returns why the episode with `plan` could not be judged, unless `halt` must end the series.
fn gap(halt: &Halt, plan: &Plan) -> Option<String> {
    Some(match halt {
        Halt::Failed(_) | Halt::Error(_) => return None,
        Halt::Inconclusive(verdict)
            if interrupt::is_pending() || matches!(**verdict, Verdict::Unsupported(_)) =>
        {
            return None;
        }
        Halt::Discarded(property) => format!(
            "a run with {} such jobs violates `{property}`, which is a bug unless the queue may \
             discard old jobs",
            plan.backlog_jobs()
        ),
        Halt::JobInDoubt => {
            "the jobs could not all be added while no worker was running".to_owned()
        }
        Halt::OutOfBudget => "the budget was too small for that run".to_owned(),
        // The first backlog has shown that the workers accept old jobs.
        Halt::Inconclusive(_) if plan.fills_batch() => {
            "that run did not finish, most likely because the budget was too small".to_owned()
        }
        Halt::Inconclusive(_) => {
            "that run did not finish, either because it takes too many steps, or because the workers \
             leave such jobs waiting, which is a bug unless they are meant to expire"
                .to_owned()
        }
    })
}

/// The largest number of rows that each statement has returned or changed. The key is the
/// [digest](super::places::site) of the statement.
pub(super) type RowCounts = BTreeMap<u64, usize>;

/// Returns the sizes that a batch may have, from the row counts with the `first` backlog and with the `probe`.
///
/// A statement that has taken the whole first backlog counts only if it gets more rows in the probe. Batches
/// of up to [`BATCH_JOBS`] are left out, because the other episodes have them.
fn batch_sizes(first: &RowCounts, probe: &RowCounts) -> BTreeSet<usize> {
    let size = |(site, rows): (&u64, &usize)| {
        if *rows < JOBS {
            Some(*rows).filter(|rows| *rows > BATCH_JOBS)
        } else {
            probe.get(site).copied().filter(|more| more > rows)
        }
    };
    first.iter().filter_map(size).collect()
}

impl Plan {
    /// Returns the number of jobs in the backlog, or 0 if the episode has none.
    pub(super) fn backlog_jobs(&self) -> usize {
        self.backlog_age.map_or(0, |_| self.arrivals.len())
    }

    /// Returns whether the episode has a backlog whose size was chosen to fill a batch.
    pub(super) fn fills_batch(&self) -> bool {
        self.backlog_jobs() > BATCH_JOBS && self.backlog_jobs() != JOBS
    }

    /// Returns whether the episode is the [probe](PROBE_JOBS).
    pub(super) fn is_probe(&self) -> bool {
        self.backlog_jobs() == PROBE_JOBS
    }
}

impl SeriesRun<'_> {
    /// Runs the episodes with a backlog. The first of them may take `steps` steps.
    ///
    /// # Errors
    /// Returns the failure of such an episode, or the reason why the check cannot go on.
    pub(super) fn test_backlog(&mut self, steps: u64, sampler: &mut Sampler) -> Result<(), Halt> {
        let Some(first) = self.run_backlog(JOBS, steps, sampler)? else {
            return Ok(());
        };
        // A batch can outlast a lease only if its jobs take time.
        if !self.tally.places.has_lead_ins() {
            return Ok(());
        }
        let end = work::spent().saturating_add(steps.max(work::left() / BUDGET_DIVISOR));
        let left = || end.saturating_sub(work::spent());
        let mut probe = RowCounts::new();
        if first.values().any(|rows| *rows >= JOBS) {
            let counts = self.tally.counts.clone();
            probe = self
                .run_backlog(PROBE_JOBS, left(), sampler)?
                .unwrap_or_default();
            // The probe leaves its jobs unfinished, which must not look as if they were lost.
            self.tally.counts = counts;
        }
        let sizes = batch_sizes(&first, &probe);
        for jobs in BTreeSet::from_iter(sizes.iter().map(|jobs| BATCH_MAX.min(*jobs))) {
            if self.run_backlog(jobs, left(), sampler)?.is_none() {
                return Ok(());
            }
        }
        if sizes.last() > Some(&BATCH_MAX) {
            self.tally.backlog_gap = Some(Note::coverage(format!(
                "the result covers only batches of up to {BATCH_MAX} jobs, and one statement of a \
                 worker reads or changes more; if it claims them, check that their lease lasts until \
                 the last of them is finished"
            )));
        }
        Ok(())
    }

    /// Starts again from the setup, and runs an episode with a backlog of `jobs` jobs for at most `steps`
    /// steps. Returns the row counts of the statements that do not only occur at startup. If the episode cannot be judged,
    /// it returns `None`, and leaves a note with the reason.
    fn run_backlog(
        &mut self,
        jobs: usize,
        steps: u64,
        sampler: &mut Sampler,
    ) -> Result<Option<RowCounts>, Halt> {
        // A user who rules out long pauses of a worker has not ruled out a long queue.
        let age = max_delay(&self.run.bounds).max(HOUR);
        let plan = Plan {
            backlog_age: Some(age),
            gathering: RACE_GATHERING,
            ..Plan::orderly(sampler, jobs, None)
        };
        self.forget();
        self.plans = vec![plan.clone()];
        let allowance = Allowance::part(steps);
        let mut result = self.rerun(std::slice::from_ref(&plan));
        drop(allowance);
        if let Err(Halt::Failed(failure)) = result {
            result = self.repeat_on_time(failure);
            // A repetition whose cause remains unknown must not pass.
            if let Err(halt @ Halt::Inconclusive(_)) = result {
                return Err(halt);
            }
        }
        if let Some(reason) = result.as_ref().err().and_then(|halt| gap(halt, &plan)) {
            let age = duration(age);
            let subject = if plan.fills_batch() {
                "a full batch of jobs"
            } else if self.tally.places.has_lead_ins() {
                &format!("a full batch, or any jobs that are {age} old when the workers start")
            } else {
                &format!("jobs that are {age} old when the workers start")
            };
            let text = format!("the result does not cover {subject}: {reason}");
            self.tally.backlog_gap = Some(Note::coverage(text));
            return Ok(None);
        }
        self.tally.counts.episodes += 1;
        self.tally.faults.row(None).episodes += u64::from(!plan.is_probe());
        result?;
        let places = self.profile.places.get().map_or(&[][..], Places::all);
        let mut counts = std::mem::take(&mut self.deployment.row_counts);
        counts.retain(|site, _| places.iter().any(|place| place.site == *site));
        Ok(Some(counts))
    }
}

impl Episode<'_> {
    /// Returns whether the workers have not started yet, because the backlog is incomplete.
    pub(super) fn is_building_backlog(&self) -> bool {
        !self.withheld_starts.is_empty()
    }

    /// Records how many rows the last step has returned or changed. `site` is the digest of its statement.
    pub(super) fn count_rows(&mut self, site: u64) {
        let results = match &self.global.effects.response {
            Some(Response::Exec(Ok(result))) => std::slice::from_ref(result),
            Some(Response::Batch(Ok(batch))) => &batch.replies[..],
            _ => return,
        };
        let largest = self.deployment.row_counts.entry(site).or_default();
        for result in results {
            *largest = result
                .rows
                .len()
                .max(result.affected as usize)
                .max(*largest);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_as_many_jobs_as_a_statement_has_rows() {
        // The position in each list identifies a statement.
        let sizes = |first: &[usize], probe: &[usize]| {
            let [first, probe] =
                [first, probe].map(|rows| (0..).zip(rows.iter().copied()).collect());
            Vec::from_iter(batch_sizes(&first, &probe))
        };
        assert_eq!(sizes(&[0, 1, 2], &[]), [0; 0]);
        assert_eq!(sizes(&[0, 1, 3], &[]), [3]);
        assert_eq!(sizes(&[1, 6], &[1, 6]), [0; 0]);
        // The setup has added a seventh job, and the worker also reads 90 rows of settings.
        assert_eq!(sizes(&[7, 90], &[40, 90]), [40]);
        // One statement schedules all jobs, and another claims some of them.
        assert_eq!(sizes(&[6, 6], &[101, 40]), [40, 101]);
    }
}
