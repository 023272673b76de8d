//! Runs the work of the [queue](super::plan::queue) on several threads while the tests are running.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_reports::scan::{Race, RaceReport, Reason, ScanReport};

use super::options::{Protection, ScanObserver, ScanOptions, lock};
use super::plan::planner::{Depth, Planner};
use super::plan::queue::{Assignment, Order, Queue, Work};
use super::race::probe;
use super::race::racer::Racer;
use super::race::results::{Results, Sources};
use super::request::capture::Test;
use super::request::spec::RaceSpec;
use crate::run::Failure;
use crate::{Threads, supervise};

/// The interval at which the progress is reported while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The size of a worker's stack in bytes, which is that of a main thread on Linux.
const STACK_BYTES: usize = 8 << 20;

/// The shared state of the worker threads while they run the races of one
/// [agenda](super::passes::Agenda), which is a list of tests to race.
pub(crate) struct Scan<'a> {
    protection: &'a Protection,
    observer: &'a dyn ScanObserver,
    workers: usize,
    planner: Mutex<Planner<'a>>,
    queue: Mutex<Queue>,
    changed: Condvar,
    /// The results of the races that have ended. A thread that holds this lock must not lock the
    /// queue.
    results: Mutex<Results>,
}

/// Starts the worker threads, calls `recorder`, and races the requests of the tests that it adds.
/// If `only` is set, only races between the same routes as one of those run (see
/// [`Planner::repeating`]).
///
/// # Errors
/// Fails if `recorder` does, if an allowed or trusted service is a database server, or if no race
/// can run.
pub(super) fn run(
    options: &ScanOptions,
    only: Option<&[Race]>,
    observer: &dyn ScanObserver,
    protection: &Protection,
    recorder: impl FnOnce(&Scan<'_>) -> Result<(), Failure>,
) -> Result<(ScanReport, Sources), Failure> {
    let workers = options.check.jobs.unwrap_or(Threads::all_cores().count());
    let scan = Scan {
        protection,
        observer,
        workers: workers.max(1),
        planner: Mutex::new(Planner::new(options).repeating(only)),
        queue: Mutex::new(Queue::new(options.budget())),
        results: Mutex::default(),
        changed: Condvar::new(),
    };
    thread::scope(|scope| {
        let start = |_| {
            let worker = thread::Builder::new().stack_size(STACK_BYTES);
            worker.spawn_scoped(scope, || scan.work(options)).map(drop)
        };
        let recorded = (0..scan.workers)
            .try_for_each(start)
            .map_err(|error| Failure::Environment(format!("cannot start a thread: {error}")))
            .and_then(|()| supervise::catch(|| recorder(&scan)).flatten());
        scan.unless_failed(recorded);
        scan.update(|queue| queue.is_closed = true);
        scan.drain();
    });
    // If an allowed service has turned out to be a database server, that error comes first, because
    // it may be the cause of any other failure.
    protection.check()?;
    let mut results = std::mem::take(&mut *lock(&scan.results));
    let sources = std::mem::take(&mut results.sources);
    let mut report = lock(&scan.planner).report(&results.unraced);
    results.complete(&mut report);
    let has_findings = report.races.iter().any(RaceReport::has_new_finding);
    match lock(&scan.queue).failure.take() {
        // Ctrl-C signals the whole process group, and so also ends the database servers. The
        // resulting failure must not discard the findings.
        Some(failure) if !(supervise::is_interrupted() && has_findings) => Err(failure),
        _ => Ok((report, sources)),
    }
}

impl Scan<'_> {
    /// Returns whether the races of a further test would still run.
    pub(super) fn has_time(&self) -> bool {
        let queue = lock(&self.queue);
        let is_spent = queue.budget_left(Instant::now()) == Some(Duration::ZERO);
        !is_spent && queue.failure.is_none() && !supervise::is_interrupted()
    }

    /// Begins a run of the test suite that will add this number of `tests`, whose races are
    /// executed in this `order`.
    pub(super) fn begin_pass(&self, order: Order, tests: usize) {
        self.update(|queue| {
            queue.order = order;
            queue.tests_left = tests;
        });
    }

    /// Plans the races of a test, and returns when the test may go on.
    pub(super) fn add(&self, test: Test, depth: Depth) {
        lock(&self.results)
            .locks
            .extend(test.requests.iter().map(|request| request.locks.clone()));
        let wait = test.wait;
        let work = {
            let mut planner = lock(&self.planner);
            let races = planner.plan_to(depth, test).into_iter().map(Work::Race);
            races.chain(planner.take_probes().into_iter().map(Work::Probe))
        };
        let added = self.update(|queue| queue.add(work, wait));
        drop(self.wait_while(|queue| queue.blocks_test(&added, wait, self.workers)));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let result = change(&mut queue);
        for (position, work) in queue.cancelled.drain(..) {
            lock(&self.results).cancel(position, work);
        }
        let progress = queue.progress(self.workers, Instant::now());
        self.observer.update(progress);
        self.changed.notify_all();
        result
    }

    /// Ends the current run of the test suite, and waits until all of its races are over. Meanwhile
    /// it reports the progress at intervals.
    pub(super) fn drain(&self) {
        self.update(|queue| queue.tests_left = 0);
        let mut queue = lock(&self.queue);
        loop {
            let progress = queue.progress(self.workers, Instant::now());
            if progress.done == progress.planned {
                return;
            }
            self.observer.update(progress);
            let woken = self.changed.wait_timeout(queue, PROGRESS_INTERVAL);
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn wait_while(&self, condition: impl FnMut(&mut Queue) -> bool) -> MutexGuard<'_, Queue> {
        let queue = self.changed.wait_while(lock(&self.queue), condition);
        queue.unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next entry of the queue. Returns `None` if no work is left and none will be
    /// added.
    fn next(&self) -> Option<(Work, Assignment)> {
        let mut queue = self.wait_while(|queue| queue.blocks_worker());
        self.changed.notify_all();
        queue.start(Instant::now())
    }

    fn work(&self, options: &ScanOptions) {
        let mut racer = Racer::new(options, &self.results, self.observer);
        while let Some((work, assignment)) = self.next() {
            match work {
                Work::Race(spec) => self.race(&mut racer, spec, assignment),
                Work::Probe(probe) => {
                    let specs = probe::run(&mut racer, &probe, assignment);
                    let specs = self.unless_failed(specs).unwrap_or_default();
                    self.update(|queue| queue.end_probe(assignment, specs, Instant::now()));
                }
            }
        }
    }

    fn race(&self, racer: &mut Racer<'_>, spec: RaceSpec, mut assignment: Assignment) {
        let report = if supervise::is_interrupted() {
            None
        } else if assignment.is_overdue(Instant::now()) {
            Some(spec.skipped(Reason::OutOfTime))
        } else {
            let raced = supervise::catch(|| {
                let startup = racer.start_server(&spec)?;
                lock(&self.queue).excuse_startup(&mut assignment, startup);
                racer.race(&spec, assignment)
            });
            self.unless_failed(raced.flatten())
        };
        let report = report.unwrap_or_else(|| spec.skipped(Reason::Interrupted));
        lock(&self.results).add(assignment.position, &spec, report.clone());
        self.update(|queue| queue.end_race(assignment, spec, &report, Instant::now()));
    }

    /// Returns the value of `result`. If that is an error, or if an allowed service has turned out
    /// to be a database server, it ends the scan with that failure and returns `None`.
    fn unless_failed<T>(&self, result: Result<T, Failure>) -> Option<T> {
        let fail = |failure| self.update(|queue| queue.fail(failure));
        self.protection.check().and(result).map_err(fail).ok()
    }
}
