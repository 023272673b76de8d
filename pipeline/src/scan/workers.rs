//! Runs the work of the [queue](super::plan::queue) on several threads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_reports::scan::{Race, RaceReport, Reason};

use super::options::{Protection, ScanObserver, ScanOptions, lock};
use super::plan::notes::Notes;
use super::plan::planner::Planner;
use super::plan::queue::{Assignment, Position, Queue};
use super::plan::selection::Selection;
use super::race::racer::Racer;
use super::race::results::{Raced, Results};
use super::race::{late_fork, probe};
use super::request::capture::{NoteId, Standing, Test};
use super::request::spec::{RaceSpec, Work};
use super::rows::shape::Vocabulary;
use crate::run::Failure;
use crate::{Threads, supervise};

/// The interval at which the progress is reported while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The size of a worker's stack in bytes, which is that of a main thread on Linux.
const STACK_BYTES: usize = 8 << 20;

/// The shared state of the worker threads while they race one version of the code.
pub(crate) struct Scan<'a> {
    options: &'a ScanOptions,
    protection: &'a Protection,
    observer: &'a dyn ScanObserver,
    workers: usize,
    /// A thread that holds this lock must not lock the queue.
    pub(super) planner: Mutex<Planner<'a>>,
    queue: Mutex<Queue>,
    changed: Condvar,
    /// The results of the races that have ended. A thread that holds this lock must not lock the
    /// queue.
    results: Mutex<Results>,
}

/// Starts the worker threads, and calls `body`, which adds tests and collects their results.
/// If `only` is set, only races between the same routes as one of those run (see
/// [`Planner::repeating`]).
///
/// # Errors
/// Fails if `body` does, or if a thread cannot be started.
pub(super) fn run<T>(
    options: &ScanOptions,
    only: Option<&[Race]>,
    observer: &dyn ScanObserver,
    protection: &Protection,
    body: impl FnOnce(&Scan<'_>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let workers = options.check.jobs.unwrap_or(Threads::all_cores().count());
    let scan = Scan {
        options,
        protection,
        observer,
        workers: workers.max(1),
        planner: Mutex::new(Planner::new(options).repeating(only)),
        queue: Mutex::new(Queue::new(options)),
        results: Mutex::default(),
        changed: Condvar::new(),
    };
    thread::scope(|scope| {
        let start = |_| {
            // `benches/scan/cost.py` recognizes the time of the races by this name.
            let worker = thread::Builder::new()
                .name("racer".to_owned())
                .stack_size(STACK_BYTES);
            worker.spawn_scoped(scope, || scan.work()).map(drop)
        };
        let result = (0..scan.workers)
            .try_for_each(start)
            .map_err(|error| Failure::Environment(format!("cannot start a thread: {error}")))
            .and_then(|()| supervise::catch(|| body(&scan)).flatten());
        scan.update(|queue| queue.is_closed = true);
        result
    })
}

impl Scan<'_> {
    /// Returns why the races of a further test would not run, or `None` if they would.
    pub(super) fn stop_reason(&self) -> Option<Reason> {
        let queue = lock(&self.queue);
        if queue.failure.is_some() || supervise::is_interrupted() {
            return Some(Reason::Interrupted);
        }
        (queue.budget_left(Instant::now()) == Some(Duration::ZERO)).then_some(Reason::OutOfTime)
    }

    /// Makes new work wait for the tests again, until [`drain`](Self::drain) is called. See
    /// [`Queue::is_deferring`] for the argument.
    pub(super) fn begin_tests(&self, is_deferring: bool) {
        let mut queue = lock(&self.queue);
        queue.is_draining = false;
        queue.is_deferring = is_deferring;
    }

    /// Returns whether any race or probe has run.
    pub(super) fn has_run_work(&self) -> bool {
        lock(&self.queue).has_run_work()
    }

    /// Plans the races of a test, and returns when the test may go on. `latest` has the table and
    /// column names of the most recently read schema.
    pub(super) fn add(&self, test: Test, latest: &Vocabulary) {
        let locks = test.requests.iter().map(|request| request.locks.clone());
        lock(&self.results).locks.extend(locks);
        let waits = test.waits;
        let forks = lock(&self.queue).count_test(&test);
        let work = lock(&self.planner).add(test, latest);
        let added = self.update(|queue| queue.add(work, forks, waits));
        self.pause_test(&added);
    }

    /// Frees a fork of an earlier test, if there is one, so that the running test can make another.
    /// This waits for races, or cancels the least useful work if the time is used up.
    pub(super) fn free_fork(&self) {
        self.update(Queue::reserve_fork);
        self.pause_test(&Range::default());
    }

    /// Returns when the test whose work has the positions `added` may go on.
    fn pause_test(&self, added: &Range<Position>) {
        let mut queue = self.wait_while(|queue| queue.blocks_test(added, Instant::now()));
        let is_deferring = queue.is_deferring;
        let cancel = |at, work| {
            if is_deferring {
                lock(&self.planner).withdraw(work);
            } else {
                lock(&self.results).cancel(at, work, Reason::OutOfTime);
            }
        };
        queue.release_test(added, || lock(&self.planner).pairs.release_fork(), cancel);
        self.changed.notify_all();
    }

    /// Searches races of a pull request again, and tries fixes for their findings.
    pub(super) fn try_fixes(&self, races: &[Race]) {
        self.update(|queue| queue.add_fixes(races));
        self.drain();
        // The findings are valid without fixes.
        let failure = lock(&self.queue).failure.take();
        lock(&self.results)
            .notes
            .extend(failure.map(|failure| format!("No fixes were tried: {failure}")));
    }

    /// Returns the requests that have been raced against their copies, each with its standing.
    pub(super) fn standings(&self) -> BTreeMap<NoteId, Standing> {
        lock(&self.results).standings()
    }

    /// Returns the results so far. `selection` has the requests of `notes` that were to be raced.
    ///
    /// # Errors
    /// Fails if the tests could not be run, if an allowed or trusted service is a database server,
    /// or if no race can run.
    pub(super) fn results(&self, notes: &Notes, selection: &Selection) -> Result<Raced, Failure> {
        // If an allowed service has turned out to be a database server, that error comes first,
        // because it may be the cause of any other failure.
        self.protection.check()?;
        let mut results = lock(&self.results).clone();
        if !self.options.is_thorough {
            results.drop_replaced();
        }
        let sources = std::mem::take(&mut results.sources);
        let mut report = lock(&self.planner).report(&results.unraced);
        results.complete(&mut report);
        selection.complete(
            notes,
            self.stop_reason().as_ref(),
            self.options,
            &mut report,
        );
        let has_findings = report.races.iter().any(RaceReport::has_new_finding);
        match lock(&self.queue).failure.take() {
            // Ctrl-C signals the whole process group, and so also ends the database servers. The
            // resulting failure must not discard the findings.
            Some(failure) if !(supervise::is_interrupted() && has_findings) => Err(failure),
            _ => Ok(Raced { report, sources }),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let result = change(&mut queue);
        for (position, work) in queue.cancelled.drain(..) {
            lock(&self.results).cancel(position, work, Reason::Interrupted);
        }
        self.changed.notify_all();
        result
    }

    /// Runs all work that has been added, and waits until it is over.
    pub(super) fn drain(&self) {
        self.update(|queue| queue.is_draining = true);
        drop(self.wait_while(|queue| !queue.is_empty()));
    }

    /// Waits while `condition` holds, and meanwhile reports the progress at intervals.
    fn wait_while(&self, condition: impl Fn(&Queue) -> bool) -> MutexGuard<'_, Queue> {
        let mut queue = lock(&self.queue);
        while condition(&queue) {
            self.observer
                .update(queue.progress(self.workers, Instant::now()));
            let woken = self.changed.wait_timeout(queue, PROGRESS_INTERVAL);
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
        queue
    }

    /// Waits for the next entry of the queue. Returns `None` once the queue is closed.
    fn next(&self) -> Option<(Work, Assignment)> {
        let mut queue = lock(&self.queue);
        while !queue.is_closed {
            if let Some(next) = queue.start(Instant::now()) {
                return Some(next);
            }
            queue = self
                .changed
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
        }
        None
    }

    fn work(&self) {
        let mut racer = Racer::new(self.options, &self.results, self.observer);
        while let Some((work, mut assignment)) = self.next() {
            let prepared =
                supervise::catch(|| self.prepare(&mut racer, work.spec(), &mut assignment));
            let is_ready = self.unless_failed(prepared.flatten()) == Some(true);
            // The work is dropped before the queue is updated, so that a waiting test finds its forks
            // gone.
            match work {
                Work::Race(spec) if is_ready => self.race(&mut racer, spec, assignment),
                Work::Probe(probe) if is_ready => {
                    let found = self.unless_failed(probe::run(&mut racer, &probe, assignment));
                    drop(probe);
                    self.update(|queue| {
                        queue.end_probe(assignment, found.unwrap_or_default(), Instant::now())
                    });
                }
                unready => {
                    lock(&self.planner).withdraw(unready);
                    self.update(|queue| queue.end(assignment, Instant::now()));
                }
            }
        }
    }

    /// Starts the database server for a race or a probe. Returns false if the work needs new forks.
    fn prepare(
        &self,
        racer: &mut Racer<'_>,
        spec: &RaceSpec,
        assignment: &mut Assignment,
    ) -> Result<bool, Failure> {
        if supervise::is_interrupted() || assignment.is_overdue(Instant::now()) {
            return Ok(true);
        }
        let startup = racer.start_server(spec)?;
        lock(&self.queue).excuse_startup(assignment, startup);
        late_fork::are_usable(racer, spec, assignment.deadline)
    }

    fn race(&self, racer: &mut Racer<'_>, spec: RaceSpec, assignment: Assignment) {
        let report = if supervise::is_interrupted() {
            None
        } else if assignment.is_overdue(Instant::now()) {
            Some(spec.skipped(Reason::OutOfTime))
        } else {
            let raced = supervise::catch(|| racer.race(&spec, assignment));
            self.unless_failed(raced.flatten())
        };
        let report = report.unwrap_or_else(|| spec.skipped(Reason::Interrupted));
        if assignment.is_repeated() && assignment.tries_fixes {
            lock(&self.results).add_fixes(assignment.position, &report);
        } else if assignment.is_repeated() {
            lock(&self.results).replace(assignment.position, &spec, report.clone());
        } else {
            lock(&self.results).add(assignment.position, &spec, report.clone());
        }
        self.update(|queue| queue.end_race(assignment, spec, &report, Instant::now()));
    }

    /// Returns the value of `result`. If that is an error, or if an allowed service has turned out
    /// to be a database server, it ends the scan with that failure and returns `None`.
    pub(super) fn unless_failed<T>(&self, result: Result<T, Failure>) -> Option<T> {
        let fail = |failure| self.update(|queue| queue.fail(failure));
        self.protection.check().and(result).map_err(fail).ok()
    }
}
