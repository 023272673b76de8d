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
//! A worker that claims its jobs one by one can likewise take more of them than it has free handlers, so
//! that a lease runs while its job waits in memory. Such workers get a backlog of exactly their *capacity*,
//! which is the number of jobs that they take together before they finish one.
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
use super::plan::{HOUR, Plan, RACE_GATHERING, SHORT_SETTLING, Sampler, max_delay};
use super::story::duration;
use super::sweep::BATCH_JOBS;
use super::{Halt, SeriesRun};
use crate::state::global::PathAbort;

/// The number of jobs in the first backlog. With fewer, the first worker to start often finishes all of
/// them before the second has sent its first claim.
const JOBS: usize = 6;

/// The number of jobs in the largest batch or capacity that is tested.
const BATCH_MAX: usize = 100;

/// The numbers of jobs in the [measurements](Backlog::Measurement). Adding a job costs steps, so the larger
/// measurement is made only if the smaller one had too few jobs.
const MEASURED_JOBS: [usize; 2] = [24, BATCH_MAX + 1];

/// The backlogs after the first may use the steps that the check has left, divided by this number.
const BUDGET_DIVISOR: u64 = 10;

/// The backlogs on which the workers are tested, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backlog {
    /// A few jobs, which show how the workers treat old jobs.
    First,
    /// This many jobs, which only measure the size of a batch and the capacity of the workers. The
    /// episode ends as soon as one job has been handled.
    Measurement(usize),
    /// This many jobs, which are exactly one batch, or the capacity of the workers.
    Exact(usize),
}

impl Backlog {
    fn jobs(self) -> usize {
        match self {
            Backlog::First => JOBS,
            Backlog::Measurement(jobs) | Backlog::Exact(jobs) => jobs,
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
    let (size, test) = describe_test(rows, micros);
    Note::coverage(format!(
        "one statement of a worker reads or changes {size} rows, which may be a batch of jobs; \
         {test}; if a batch has a lease, check that the lease outlasts the whole batch and any \
         pause that you want to tolerate"
    ))
}

/// Like [`batch_note`], for workers that have this `capacity`.
fn capacity_note(capacity: usize, micros: i64) -> Note {
    let (size, test) = describe_test(capacity, micros);
    Note::coverage(format!(
        "the workers change the rows of {size} jobs before they finish one; {test}; if a claimed job can wait \
         for a free handler, check that its lease covers that wait"
    ))
}

/// Returns `size` as text, such as `more than 100`, and a clause that describes the test of that many
/// jobs, which has taken `micros` microseconds.
fn describe_test(size: usize, micros: i64) -> (String, String) {
    let jobs = size.min(BATCH_MAX);
    let more = if size > jobs { "more than " } else { "" };
    let test = format!(
        "the workers needed {} for {jobs} waiting jobs, which Rowlock tried only at their start \
         and without a fault",
        duration(micros)
    );
    (format!("{more}{jobs}"), test)
}

/// The largest number of rows that each statement has returned or changed. The key is the
/// [digest](super::places::site) of the statement.
type RowCounts = BTreeMap<u64, usize>;

/// What an episode with a backlog has shown about the workers.
#[derive(Clone, Debug, Default)]
pub(super) struct BacklogFacts {
    workers: usize,
    row_counts: RowCounts,
    /// The number of jobs that the workers had [taken](super::claims::Claims::taken) when the first job was handled.
    taken_jobs: Option<usize>,
    /// The period from the start of the workers until the last handled job, in microseconds.
    period: Range<i64>,
}

impl BacklogFacts {
    /// Records that a job is handled at the time `now`, when the workers have taken `taken_jobs` jobs.
    pub(super) fn note_handled_job(&mut self, taken_jobs: usize, now: i64) {
        self.taken_jobs.get_or_insert(taken_jobs);
        self.period.end = now;
    }

    /// Returns whether the workers have taken this many `jobs` before they finished one.
    pub(super) fn has_taken(&self, jobs: usize) -> bool {
        self.taken_jobs == Some(jobs)
    }

    /// Returns how long the workers have needed for the jobs, in microseconds.
    fn micros(&self) -> i64 {
        self.period.end - self.period.start
    }
}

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

/// A function that runs the episode with a backlog, as [`SeriesRun::run_backlog`] does.
type RunBacklog<'a> = dyn FnMut(Backlog) -> Result<Option<BacklogFacts>, Halt> + 'a;

/// The longest backlog with which the workers have been measured so far.
struct Measured {
    jobs: usize,
    facts: BacklogFacts,
}

impl Measured {
    /// Measures again with more jobs, for as long as the backlog `has_too_few_jobs` and can grow.
    /// Returns whether each of those episodes could be judged.
    fn grow(
        &mut self,
        has_too_few_jobs: fn(&Measured) -> bool,
        run: &mut RunBacklog<'_>,
    ) -> Result<bool, Halt> {
        for jobs in MEASURED_JOBS {
            if jobs > self.jobs && has_too_few_jobs(self) {
                let Some(facts) = run(Backlog::Measurement(jobs))? else {
                    return Ok(false);
                };
                *self = Measured { jobs, facts };
            }
        }
        Ok(true)
    }

    fn may_hide_batch(&self) -> bool {
        self.facts
            .row_counts
            .values()
            .any(|rows| *rows >= self.jobs)
    }

    fn may_hide_capacity(&self) -> bool {
        self.facts.has_taken(self.jobs)
    }
}

/// Runs the further backlogs that are needed according to `first`, and returns the notes on those that
/// have passed. The batches precede the capacity, whose test costs more steps.
fn test_further_backlogs(
    first: &BacklogFacts,
    run: &mut RunBacklog<'_>,
) -> Result<Vec<Note>, Halt> {
    let mut notes = Vec::new();
    let mut measured = Measured {
        jobs: JOBS,
        facts: first.clone(),
    };
    if !measured.grow(Measured::may_hide_batch, run)? {
        return Ok(notes);
    }
    let batches = batch_sizes(&first.row_counts, &measured.facts.row_counts);
    for &rows in &batches {
        let Some(facts) = run(Backlog::Exact(rows.min(BATCH_MAX)))? else {
            return Ok(notes);
        };
        notes.push(batch_note(rows, facts.micros()));
    }
    // If each worker takes only one job or one batch, the other episodes already keep it busy.
    let covered_jobs = first.workers * batches.last().copied().unwrap_or(1);
    if covered_jobs < BATCH_MAX
        && measured.grow(Measured::may_hide_capacity, run)?
        && let Some(jobs) = measured
            .facts
            .taken_jobs
            .filter(|jobs| *jobs > covered_jobs)
        && let Some(facts) = run(Backlog::Exact(jobs.min(BATCH_MAX)))?
    {
        notes.push(capacity_note(jobs, facts.micros()));
    }
    Ok(notes)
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
        let Some(first) = self.run_backlog(Backlog::First, steps, SHORT_SETTLING, sampler)? else {
            return Ok(());
        };
        // Jobs can outlast a lease only if they take time.
        if !self.tally.places.has_lead_ins() {
            return Ok(());
        }
        let end = work::spent().saturating_add(steps.max(work::left() / BUDGET_DIVISOR));
        // A rival that has taken over one of the last jobs reports the job only when its handler ends.
        // A handler takes no longer than the whole first backlog did, but late timers can double that time.
        let settling = SHORT_SETTLING.max(2 * first.micros());
        let mut run = |backlog| {
            self.run_backlog(
                backlog,
                end.saturating_sub(work::spent()),
                settling,
                sampler,
            )
        };
        let notes = test_further_backlogs(&first, &mut run)?;
        self.tally.backlog_gaps.extend(notes);
        Ok(())
    }

    /// Starts again from the setup, and runs an episode with `backlog` for at most `steps`
    /// steps. The workers keep running for `settling` microseconds after the last job. The row counts in
    /// the result omit the statements that occur only at startup. If the episode cannot be judged,
    /// this returns `None`, and leaves a note with the reason.
    fn run_backlog(
        &mut self,
        backlog: Backlog,
        steps: u64,
        settling: i64,
        sampler: &mut Sampler,
    ) -> Result<Option<BacklogFacts>, Halt> {
        // A user who rules out long pauses of a worker has not ruled out a long queue.
        let age = max_delay(&self.run.bounds).max(HOUR);
        let plan = Plan {
            backlog_age: Some(age),
            ends_after_one_job: matches!(backlog, Backlog::Measurement(_)),
            gathering: RACE_GATHERING,
            settling,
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
                "as many jobs as the workers can take at once, as in a full batch"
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
        let mut facts = std::mem::take(&mut self.deployment.backlog);
        facts
            .row_counts
            .retain(|site, _| places.iter().any(|place| place.site == *site));
        Ok(Some(facts))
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
        let largest = self.deployment.backlog.row_counts.entry(site).or_default();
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
        self.deployment.backlog.workers = self.workers().count();
        self.deployment.backlog.period = self.now()..self.now();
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

    /// Returns the backlogs after the first, for two workers that claim `batch` jobs in one statement, and
    /// that together take `capacity` jobs at once.
    fn further_backlogs(batch: usize, capacity: usize) -> Vec<Backlog> {
        let facts = |backlog: Backlog| BacklogFacts {
            workers: 2,
            row_counts: RowCounts::from([(0, batch.min(backlog.jobs()))]),
            taken_jobs: Some(capacity.min(backlog.jobs())),
            period: 0..0,
        };
        let mut backlogs = Vec::new();
        let result = test_further_backlogs(&facts(Backlog::First), &mut |backlog| {
            backlogs.push(backlog);
            Ok(Some(facts(backlog)))
        });
        assert!(result.is_ok());
        backlogs
    }

    #[test]
    fn a_backlog_has_exactly_one_batch_or_the_capacity_of_the_workers() {
        use Backlog::Exact;
        let [short, long] = MEASURED_JOBS.map(Backlog::Measurement);
        assert_eq!(further_backlogs(1, 2), []);
        assert_eq!(further_backlogs(1, 4), [Exact(4)]);
        assert_eq!(further_backlogs(1, 22), [short, Exact(22)]);
        assert_eq!(further_backlogs(1, 24), [short, long, Exact(24)]);
        assert_eq!(further_backlogs(1, 1_000), [short, long, Exact(100)]);
        assert_eq!(further_backlogs(3, 6), [Exact(3), short]);
        assert_eq!(further_backlogs(3, 18), [Exact(3), short, Exact(18)]);
        assert_eq!(further_backlogs(20, 40), [short, Exact(20), long]);
        assert_eq!(further_backlogs(40, 80), [short, long, Exact(40)]);
    }
}
