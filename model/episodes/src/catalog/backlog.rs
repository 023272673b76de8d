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

use rowlock_model::note::Note;

use super::sweep::BATCH_JOBS;
use super::{Catalog, RACE_GATHERING, burst};
use crate::history::{Claims, EventRole, History, Record};
use crate::judge::{Places, Unknown};
use crate::plan::{Action, Plan, Trigger};
use crate::time::{HOUR, duration, max_delay};

/// The number of jobs in the first backlog. With fewer, the first worker to start often finishes all of
/// them before the second has sent its first claim.
const JOBS: usize = 6;

/// The number of jobs in the largest batch or capacity that is tested.
pub(crate) const BATCH_MAX: usize = 100;

/// The numbers of jobs in the [measurements](Backlog::Measurement). Adding a job costs steps, so the larger
/// measurement is made only if the smaller one had too few jobs.
const MEASURED_JOBS: [usize; 2] = [24, BATCH_MAX + 1];

/// The backlogs on which the workers are tested, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    /// A few jobs, which show how the workers treat old jobs.
    First,
    /// This many jobs, which only measure the size of a batch and the capacity of the workers. The
    /// episode ends as soon as one job has been handled.
    Measurement(usize),
    /// This many jobs, which may be exactly one batch.
    Exact(usize),
    /// This many jobs, which are the capacity of the workers.
    Capacity(usize),
    /// This many jobs, which the [generator](super::generator) has drawn.
    Drawn(usize),
}

impl Backlog {
    fn jobs(self) -> usize {
        match self {
            Backlog::First => JOBS,
            Backlog::Measurement(jobs)
            | Backlog::Exact(jobs)
            | Backlog::Capacity(jobs)
            | Backlog::Drawn(jobs) => jobs,
        }
    }
}

impl Catalog {
    /// Returns the plan of the episode with `backlog`. The workers keep running for `settling`
    /// microseconds after the last job. Unless the jobs `are_old`, they arrive together when the workers have started.
    pub(crate) fn backlog(&mut self, backlog: Backlog, settling: i64, are_old: bool) -> Plan {
        // A user who rules out long pauses of a worker has not ruled out a long queue.
        let age = max_delay(&self.bounds).max(HOUR);
        let mut plan = self.settling_for(backlog.jobs(), settling);
        plan.timers.gathering = RACE_GATHERING;
        // The lateness of each timer in a handler would add up over the jobs of a batch.
        plan.timers.tolerance = 0;
        if are_old {
            plan.rules.extend([
                Trigger::JobsAdded.then(Action::Advance(age)),
                Trigger::JobsAdded.then(Action::Start(self.roster.indexes().collect())),
            ]);
        } else {
            plan.rules = burst(backlog.jobs());
        }
        if let Backlog::Measurement(_) = backlog {
            plan.rules.push(Trigger::JobHandled.then(Action::End));
        }
        plan
    }
}

/// Returns the number of jobs that are waiting when the workers of `plan` start.
pub(crate) fn waiting_jobs(plan: &Plan) -> usize {
    if plan.has_backlog() { plan.jobs() } else { 0 }
}

/// Returns the note on an episode with `backlog` that could not be judged for this `reason`. Its jobs had
/// an `age` in microseconds.
pub(crate) fn gap_note(backlog: Backlog, reason: &Unknown, age: i64) -> Note {
    let subject = if !matches!(backlog, Backlog::First | Backlog::Drawn(_)) || age == 0 {
        "as many jobs as the workers can take at once, as in a full batch"
    } else {
        &format!(
            "any jobs that are {} old when the workers start",
            duration(age)
        )
    };
    let reason = match reason {
        Unknown::Discarded(property) => &format!(
            "a run with {} such jobs violates `{property}`, which is a bug unless the queue may \
             discard old jobs",
            backlog.jobs()
        ),
        Unknown::JobInDoubt => "the jobs could not all be added while no worker was running",
        Unknown::OutOfBudget => "the budget was too small for that run",
        // The first backlog has shown that the workers accept old jobs.
        _ if backlog != Backlog::First => {
            "that run did not finish, most likely because the budget was too small"
        }
        _ => {
            "that run did not finish, either because it takes too many steps, or because the workers \
             leave such jobs waiting, which is a bug unless they are meant to expire"
        }
    };
    Note::coverage(format!("the result does not cover {subject}: {reason}")).under_row(None)
}

/// Returns what remains unknown after the workers have handled a batch in `micros` microseconds, and have
/// repeated no job. `rows` is the size of the batch, of which at most [`BATCH_MAX`] jobs were tested.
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
    .in_background()
}

/// Returns `size` as text, such as `more than 100`, and a clause that describes the test of that many
/// jobs, which has taken `micros` microseconds.
fn describe_test(size: usize, micros: i64) -> (String, String) {
    let jobs = size.min(BATCH_MAX);
    let more = if size > jobs { "more than " } else { "" };
    let test = format!(
        "the workers needed {} for {jobs} waiting jobs",
        duration(micros)
    );
    (format!("{more}{jobs}"), test)
}

/// The largest number of rows that each statement has returned or changed. The key is the
/// [digest](crate::plan::Place::site) of the statement.
type RowCounts = BTreeMap<u64, usize>;

/// What an episode with a backlog has shown about the workers.
#[derive(Clone, Debug, Default)]
pub(crate) struct BacklogFacts {
    /// The number of workers that have started.
    workers: usize,
    row_counts: RowCounts,
    /// The number of jobs that the workers had [taken](Claims::taken) when the first job was handled.
    taken_jobs: Option<usize>,
    /// The period from the start of the workers, or the arrival of the jobs, until the last handled job, in microseconds.
    period: Range<i64>,
}

impl BacklogFacts {
    /// Reads the facts from the history of an episode with a backlog.
    pub(crate) fn of(history: &History) -> BacklogFacts {
        let mut facts = BacklogFacts::default();
        let mut claims = Claims::default();
        for entry in history.entries() {
            claims.observe(entry);
            match &entry.record {
                Record::Started { .. } | Record::JobSent if facts.taken_jobs.is_none() => {
                    facts.workers += usize::from(matches!(entry.record, Record::Started { .. }));
                    facts.period = entry.micros..entry.micros;
                }
                Record::Rows { site, count } => {
                    let largest = facts.row_counts.entry(*site).or_default();
                    *largest = (*largest).max(*count);
                }
                Record::Event {
                    role: EventRole::Handled,
                    ..
                } => {
                    facts.taken_jobs.get_or_insert(claims.taken.len());
                    facts.period.end = entry.micros;
                }
                _ => {}
            }
        }
        facts
    }

    /// Omits the row counts of the statements that are not among `places`, such as those that occur only
    /// at startup.
    pub(crate) fn retain_places(&mut self, places: &Places) {
        self.row_counts
            .retain(|site, _| places.all().iter().any(|place| place.site == *site));
    }

    /// Returns whether the workers have taken this many `jobs` before they finished one.
    pub(crate) fn has_taken(&self, jobs: usize) -> bool {
        self.taken_jobs == Some(jobs)
    }

    /// Returns how long the workers have needed for the jobs, in microseconds.
    pub(crate) fn micros(&self) -> i64 {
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

/// A function that runs the episode with a backlog. It returns `None` if that episode cannot be judged.
type RunBacklog<'a, E> = dyn FnMut(Backlog) -> Result<Option<BacklogFacts>, E> + 'a;

/// The longest backlog with which the workers have been measured so far.
struct Measured {
    jobs: usize,
    facts: BacklogFacts,
}

impl Measured {
    /// Measures again with more jobs, for as long as the backlog `has_too_few_jobs` and can grow.
    /// Returns whether each of those episodes could be judged.
    fn grow<E>(
        &mut self,
        has_too_few_jobs: fn(&Measured) -> bool,
        run: &mut RunBacklog<'_, E>,
    ) -> Result<bool, E> {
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
///
/// `claim_may_expire` says whether a claim may be a lease that expires while the earlier jobs of its batch are handled.
/// The note on a batch then appears under the row `none`. Otherwise only `-v` shows it.
pub(crate) fn test_further_backlogs<E>(
    first: &BacklogFacts,
    claim_may_expire: bool,
    run: &mut RunBacklog<'_, E>,
) -> Result<Vec<Note>, E> {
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
        let note = batch_note(rows, facts.micros());
        // A statement that changes every waiting job may be that of a scheduler, and gets a note of its own below.
        notes.push(if claim_may_expire && rows <= BATCH_MAX {
            note.under_row(None)
        } else {
            note.in_background()
        });
    }
    // If each worker takes only one job or one batch, the other episodes already keep it busy.
    let covered_jobs = first.workers * batches.last().copied().unwrap_or(1);
    if covered_jobs < BATCH_MAX
        && measured.grow(Measured::may_hide_capacity, run)?
        && let Some(jobs) = measured
            .facts
            .taken_jobs
            .filter(|jobs| *jobs > covered_jobs)
        && let Some(facts) = run(Backlog::Capacity(jobs.min(BATCH_MAX)))?
    {
        notes.push(capacity_note(jobs, facts.micros()));
    } else if batches.last().is_some_and(|rows| *rows > BATCH_MAX) && measured.may_hide_capacity() {
        let text = "one statement changes every waiting job, so Rowlock could not measure how many jobs the workers \
                    take at once";
        notes.push(Note::coverage(text).under_row(None));
    }
    Ok(notes)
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
        let result = test_further_backlogs(&facts(Backlog::First), false, &mut |backlog| {
            backlogs.push(backlog);
            Ok::<_, ()>(Some(facts(backlog)))
        });
        assert!(result.is_ok());
        backlogs
    }

    #[test]
    fn a_backlog_has_exactly_one_batch_or_the_capacity_of_the_workers() {
        use Backlog::{Capacity, Exact};
        let [short, long] = MEASURED_JOBS.map(Backlog::Measurement);
        assert_eq!(further_backlogs(1, 2), []);
        assert_eq!(further_backlogs(1, 4), [Capacity(4)]);
        assert_eq!(further_backlogs(1, 22), [short, Capacity(22)]);
        assert_eq!(further_backlogs(1, 24), [short, long, Capacity(24)]);
        assert_eq!(further_backlogs(1, 1_000), [short, long, Capacity(100)]);
        assert_eq!(further_backlogs(3, 6), [Exact(3), short]);
        assert_eq!(further_backlogs(3, 18), [Exact(3), short, Capacity(18)]);
        assert_eq!(further_backlogs(20, 40), [short, Exact(20), long]);
        assert_eq!(further_backlogs(40, 80), [short, long, Exact(40)]);
    }
}
