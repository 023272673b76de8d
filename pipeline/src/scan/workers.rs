//! Runs the work of the [queue](super::queue) on several threads while the tests are running.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_model::redact;
use rowlock_program::Scanning;
use rowlock_reports::scan::{RaceReport, Reason, ScanReport};

use super::capture::Test;
use super::plan::Planner;
use super::queue::{Assignment, Queue, Wait, Work};
use super::race::Racer;
use super::results::Results;
use super::spec::RaceSpec;
use super::state::States;
use super::{ScanObserver, ScanOptions, lock, probe};
use crate::run::Failure;
use crate::{Threads, supervise};

/// The interval at which the progress is reported while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The size of a worker's stack in bytes, which is that of a main thread on Linux.
const STACK_BYTES: usize = 8 << 20;

/// A scan in progress.
pub(crate) struct Scan<'a> {
    pub(crate) states: States,
    scanning: Arc<Scanning>,
    observer: &'a dyn ScanObserver,
    workers: usize,
    planner: Mutex<Planner<'a>>,
    queue: Mutex<Queue>,
    changed: Condvar,
    /// A thread that holds this lock must not lock the queue.
    pub(super) results: Mutex<Results>,
    /// When the first test ended, and the share of the tests that had ended then.
    first_test: OnceLock<(Instant, f64)>,
}

/// Fails if races could change the user's files, and the user has not agreed to that.
pub(crate) fn require_confinement() -> Result<(), Failure> {
    let outcome = rowlock_program::is_confined();
    outcome
        .map(drop)
        .map_err(|error| Failure::Usage(error.to_string()))
}

/// Races the tests that `recorder` adds.
///
/// # Errors
/// Fails if `recorder` does, if a service is a database server, or if no race can run.
pub(crate) fn run(
    options: &ScanOptions,
    observer: &dyn ScanObserver,
    recorder: impl FnOnce(&Scan<'_>) -> Result<(), Failure>,
) -> Result<ScanReport, Failure> {
    let budget = Duration::from_millis(options.check.explore.limits.time_ms);
    let workers = options.check.jobs.unwrap_or(Threads::all_cores().count());
    let scan = Scan {
        states: States::new(options.database, options.all_ignored()),
        scanning: Scanning::begin(&options.services),
        observer,
        workers: workers.max(1),
        planner: Mutex::new(Planner::new(options)),
        queue: Mutex::new(Queue::new(Some(budget).filter(|budget| !budget.is_zero()))),
        results: Mutex::default(),
        first_test: OnceLock::new(),
        changed: Condvar::new(),
    };
    scan.check_services()?;
    thread::scope(|scope| {
        let start = |_| {
            let worker = thread::Builder::new().stack_size(STACK_BYTES);
            worker.spawn_scoped(scope, || scan.work(options)).map(drop)
        };
        let recorded = (0..scan.workers)
            .try_for_each(start)
            .map_err(|error| Failure::Environment(format!("cannot start a thread: {error}")))
            .and_then(|()| supervise::catch(|| recorder(&scan)).flatten());
        observer.recorded();
        scan.unless_failed(recorded);
        scan.update(|queue| queue.is_closed = true);
        scan.watch();
    });
    // A refusal may be the cause of any other failure.
    scan.check_services()?;
    let results = std::mem::take(&mut *lock(&scan.results));
    let mut report = lock(&scan.planner).report(&results.unraced);
    let unknown = scan.states.unknown(&options.ignore).into_iter();
    let unknown = unknown.map(|name| format!("Not ignored: `{name}` matches no table or column"));
    report.notes.extend(unknown);
    results.complete(&mut report);
    report.notes.extend(scan.states.note_on_hidden_rows());
    let is_interrupted = supervise::is_interrupted();
    let has_all_tests = report.unrecorded == 0 && report.problem.is_none() && !is_interrupted;
    scan.states
        .log()
        .withdraw_indexes(&mut report, has_all_tests);
    let has_findings = report.races.iter().any(RaceReport::has_new_finding);
    match lock(&scan.queue).failure.take() {
        // A signal to the process group also ends the servers. That must not cost the findings.
        Some(_) if is_interrupted && has_findings => Ok(report),
        Some(failure) => Err(failure),
        None => Ok(report),
    }
}

impl Scan<'_> {
    /// Notes the addresses of the user's databases. Those that are not valid are left out.
    ///
    /// # Errors
    /// Fails if an allowed or ignored service is one of those databases, or any other.
    pub(crate) fn protect(&self, databases: &[String]) -> Result<(), Failure> {
        for database in databases.iter().filter_map(|text| text.parse().ok()) {
            self.scanning.add_database(database);
        }
        self.check_services()
    }

    /// Fails if an allowed or ignored service has turned out to be a database server.
    fn check_services(&self) -> Result<(), Failure> {
        match self.scanning.refusal() {
            Some(refusal) => Err(Failure::Usage(refusal.to_string())),
            None => Ok(()),
        }
    }

    /// Returns whether the time budget is used up, so that further tests need not be recorded.
    pub(crate) fn is_spent(&self) -> bool {
        lock(&self.queue).budget_left(Instant::now()) == Some(Duration::ZERO)
    }

    /// Estimates the time of the remaining tests from the share of all tests that has run.
    pub(crate) fn set_share_of_tests(&self, share: f64) {
        let (start, first) = self.first_test.get_or_init(|| (Instant::now(), share));
        let seconds = start.elapsed().as_secs_f64() * (1.0 - share) / (share - first);
        lock(&self.queue).tests_time = Duration::try_from_secs_f64(seconds).ok();
    }

    /// Plans the races of a test.
    pub(crate) fn add(&self, mut test: Test, wait: Wait) {
        for request in &mut test.requests {
            request.hide_secrets(&redact::known());
            let dialect = request.replay.as_ref().map(|replay| replay.state.database);
            let dialect = dialect.unwrap_or(crate::Dialect::Postgres);
            self.states.log().add_request(&request.statements, dialect);
        }
        let work = {
            let mut planner = lock(&self.planner);
            let races = planner.plan(test).into_iter().map(Work::Race);
            races.chain(planner.take_probes().into_iter().map(Work::Probe))
        };
        let added = self.update(|queue| queue.add(work, wait));
        drop(self.wait_while(|queue| queue.blocks_test(&added, wait, self.workers)));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let result = change(&mut queue);
        for (position, work, reason) in queue.cancelled.drain(..) {
            lock(&self.results).cancel(position, work, reason);
        }
        let progress = queue.progress(self.workers, Instant::now());
        self.observer.update(progress);
        self.changed.notify_all();
        result
    }

    /// Reports the progress at intervals, until the last race is over.
    fn watch(&self) {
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

    /// Waits for the next race or probe. Returns `None` if there will be no other.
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

    fn race(&self, racer: &mut Racer<'_>, spec: RaceSpec, assignment: Assignment) {
        let report = if supervise::is_interrupted() {
            None
        } else if assignment.is_overdue(Instant::now()) {
            Some(spec.skipped(Reason::OutOfTime))
        } else {
            self.unless_failed(supervise::catch(|| racer.race(&spec, assignment)).flatten())
        };
        let report = report.unwrap_or_else(|| spec.skipped(Reason::Interrupted));
        lock(&self.results).add(assignment.position, &spec, report.clone());
        self.update(|queue| queue.end_race(assignment, spec, &report, Instant::now()));
    }

    /// Returns the value of a result, or ends the scan if it is an error or a service has been refused.
    fn unless_failed<T>(&self, result: Result<T, Failure>) -> Option<T> {
        let fail = |failure| self.update(|queue| queue.fail(failure));
        self.check_services().and(result).map_err(fail).ok()
    }
}
