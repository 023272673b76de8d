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
use std::ops::Range;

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

/// The measurement and the batches may use the steps that the check has left, divided by this number.
const BUDGET_DIVISOR: u64 = 10;

/// The backlogs on which the workers are tested, in this order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Backlog {
    /// A few jobs, which show how the workers treat old jobs.
    First,
    /// More jobs than the largest batch that is tested. They only measure the size of a batch, so the
    /// episode ends as soon as one job has been handled.
    Measurement,
    /// Exactly one batch, which has this many jobs.
    Batch(usize),
}

impl Backlog {
    fn jobs(self) -> usize {
        match self {
            Backlog::First => JOBS,
            Backlog::Measurement => BATCH_MAX + 1,
            Backlog::Batch(jobs) => jobs,
        }
    }
}

/// Returns why the episode with `backlog` could not be judged, unless `halt` must end the series.
fn gap(halt: &Halt, backlog: Backlog) -> Option<String> {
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
            backlog.jobs()
        ),
        Halt::JobInDoubt => {
            "the jobs could not all be added while no worker was running".to_owned()
        }
        Halt::OutOfBudget => "the budget was too small for that run".to_owned(),
        // The first backlog has shown that the workers accept old jobs.
        Halt::Inconclusive(_) if backlog != Backlog::First => {
            "that run did not finish, most likely because the budget was too small".to_owned()
        }
        Halt::Inconclusive(_) => {
            "that run did not finish, either because it takes too many steps, or because the workers \
             leave such jobs waiting, which is a bug unless they are meant to expire"
                .to_owned()
        }
    })
}

/// Returns what remains unknown after the workers have handled a batch in `micros` microseconds, and have
/// repeated no job. `rows` is the size of the batch, of which at most [`BATCH_MAX`] jobs were tested.
///
/// The lease may have expired unnoticed, as it does if a periodic task releases jobs and was not yet due.
fn batch_note(rows: usize, micros: i64) -> Note {
    let jobs = rows.min(BATCH_MAX);
    let more = if rows > jobs { "more than " } else { "" };
    Note::coverage(format!(
        "one statement of a worker reads or changes {more}{jobs} rows, which may be a batch of jobs; \
         the workers needed {} for {jobs} waiting jobs, which Rowlock tried only at their start and \
         without a fault; if a batch has a lease, check that the lease outlasts the whole batch and \
         any pause that you want to tolerate",
        duration(micros)
    ))
}

/// The largest number of rows that each statement has returned or changed. The key is the
/// [digest](super::places::site) of the statement.
pub(super) type RowCounts = BTreeMap<u64, usize>;

/// Returns the sizes that a batch may have, from the row counts with the `first` backlog and those `measured` with
/// [many jobs](Backlog::Measurement).
///
/// A count above [`JOBS`] is a batch only if it grows in the measurement.
/// Batches of up to [`BATCH_JOBS`] are left out, because the other episodes have them. All sizes from
/// [`BATCH_MAX`] upward are tested with the same backlog, so only the largest of them is returned.
fn batch_sizes(first: &RowCounts, measured: &RowCounts) -> BTreeSet<usize> {
    let size = |(site, rows): (&u64, &usize)| {
        if *rows < JOBS {
            Some(*rows).filter(|rows| *rows > BATCH_JOBS)
        } else {
            measured
                .get(site)
                .copied()
                .filter(|more| more > rows || [*rows, *more] == [JOBS; 2])
        }
    };
    let mut sizes = BTreeSet::from_iter(first.iter().filter_map(size));
    let largest = sizes.split_off(&BATCH_MAX).pop_last();
    sizes.extend(largest);
    sizes
}

impl Plan {
    /// Returns the number of jobs in the backlog, or 0 if the episode has none.
    pub(super) fn backlog_jobs(&self) -> usize {
        self.backlog_age.map_or(0, |_| self.arrivals.len())
    }
}

impl SeriesRun<'_> {
    /// Runs the episodes with a backlog. The first of them may take `steps` steps.
    ///
    /// # Errors
    /// Returns the failure of an episode with a backlog, or the reason why the check cannot go on.
    pub(super) fn test_backlog(&mut self, steps: u64, sampler: &mut Sampler) -> Result<(), Halt> {
        let Some(first) = self.run_backlog(Backlog::First, steps, sampler)? else {
            return Ok(());
        };
        // A batch can outlast a lease only if its jobs take time.
        if !self.tally.places.has_lead_ins() {
            return Ok(());
        }
        let end = work::spent().saturating_add(steps.max(work::left() / BUDGET_DIVISOR));
        let left = || end.saturating_sub(work::spent());
        let measured = if first.values().any(|rows| *rows >= JOBS) {
            self.run_backlog(Backlog::Measurement, left(), sampler)?
        } else {
            None
        };
        for rows in batch_sizes(&first, &measured.unwrap_or_default()) {
            let batch = Backlog::Batch(rows.min(BATCH_MAX));
            if self.run_backlog(batch, left(), sampler)?.is_none() {
                break;
            }
            let Range { start, end } = self.deployment.backlog_period;
            self.tally.backlog_gaps.push(batch_note(rows, end - start));
        }
        Ok(())
    }

    /// Starts again from the setup, and runs an episode with `backlog` for at most `steps`
    /// steps. Returns the row counts of the statements that do not only occur at startup. If the episode cannot be judged,
    /// it returns `None`, and leaves a note with the reason.
    fn run_backlog(
        &mut self,
        backlog: Backlog,
        steps: u64,
        sampler: &mut Sampler,
    ) -> Result<Option<RowCounts>, Halt> {
        // A user who rules out long pauses of a worker has not ruled out a long queue.
        let age = max_delay(&self.run.bounds).max(HOUR);
        let plan = Plan {
            backlog_age: Some(age),
            ends_after_one_job: backlog == Backlog::Measurement,
            gathering: RACE_GATHERING,
            ..Plan::orderly(sampler, backlog.jobs(), None)
        };
        let counts_before = self.tally.counts.clone();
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
        let gap = result.as_ref().err().and_then(|halt| gap(halt, backlog));
        let ends_series = result.is_err() && gap.is_none();
        if plan.ends_after_one_job && !ends_series {
            // The jobs that the episode leaves unfinished must not look as if they were lost.
            self.tally.counts = counts_before;
        } else if gap.is_none() {
            self.tally.counts.episodes += 1;
            self.tally.faults.row(None).episodes += 1;
        }
        if let Some(reason) = gap {
            let age = duration(age);
            let subject = if backlog != Backlog::First {
                "a full batch of jobs"
            } else if self.tally.places.has_lead_ins() {
                &format!("a full batch, or any jobs that are {age} old when the workers start")
            } else {
                &format!("jobs that are {age} old when the workers start")
            };
            let text = format!("the result does not cover {subject}: {reason}");
            self.tally.backlog_gaps.push(Note::coverage(text));
            return Ok(None);
        }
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
        let Some(response) = &self.global.effects.response else {
            return;
        };
        let largest = self.deployment.row_counts.entry(site).or_default();
        for result in response.replies() {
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
        self.deployment.backlog_period = self.now()..self.now();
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
        let sizes = |first: &[usize], measured: &[usize]| {
            let [first, measured] =
                [first, measured].map(|rows| (0..).zip(rows.iter().copied()).collect());
            Vec::from_iter(batch_sizes(&first, &measured))
        };
        assert_eq!(sizes(&[0, 1, 2], &[]), [0; 0]);
        assert_eq!(sizes(&[0, 1, 3], &[]), [3]);
        assert_eq!(sizes(&[1, 6], &[1, 6]), [6]);
        // The setup has added a seventh job, and the worker also reads 90 rows of settings.
        assert_eq!(sizes(&[7, 90], &[40, 90]), [40]);
        // One statement schedules all jobs, and another claims some of them.
        assert_eq!(sizes(&[6, 6], &[101, 40]), [40, 101]);
        assert_eq!(sizes(&[6, 6, 6], &[100, 101, 202]), [202]);
    }
}
