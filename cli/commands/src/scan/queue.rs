//! Runs the races of a scan on several threads while the tests go on, within a time budget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_model::redact;
use rowlock_program::Scanning;
use rowlock_reports::scan::{Coverage, Group, Race, RaceReport, Reason, ScanReport, Sighting};

use super::capture::Test;
use super::plan::Planner;
use super::race::{Effort, Job, Racer};
use super::state::States;
use super::{ScanObserver, ScanOptions};
use crate::run::Failure;
use crate::{Threads, supervise};

/// The number of races that wait for the rest of the budget, at most. Each may hold a process.
const MAX_DEFERRED: usize = 200;

/// The size of a worker's stack in bytes, which is that of a main thread on Linux.
const STACK_BYTES: usize = 8 << 20;

/// How long [`Scan::add`] keeps the tests waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Until the races of the test are over.
    Now,
    /// Until they are about to start, so that the tokens of the test do not expire.
    Soon,
    /// Not at all.
    Later,
}

/// A scan in progress.
pub(crate) struct Scan<'a> {
    pub(crate) states: States,
    scanning: Arc<Scanning>,
    options: &'a ScanOptions,
    progress: &'a dyn ScanObserver,
    workers: usize,
    /// The time for which races may run.
    budget: Option<Duration>,
    planner: Mutex<Planner<'a>>,
    queue: Mutex<Queue>,
    changed: Condvar,
}

/// The races, each of which is known by its position in the order of planning.
#[derive(Default)]
struct Queue {
    planned: usize,
    waiting: VecDeque<(usize, Job)>,
    running: BTreeSet<usize>,
    /// The races that get the rest of a budget once every request has had its cheapest orders: those that
    /// have had only those, and the pairs.
    deferred: VecDeque<(usize, Job)>,
    reports: BTreeMap<usize, RaceReport>,
    /// The tentative races that were skipped, each with its reason. They have no reports.
    withdrawn: Vec<(Race, String)>,
    /// The first race that has tried fixes for each finding.
    fixers: BTreeMap<Group, usize>,
    /// The time during which a race has been running, up to `last_change`.
    spent: Duration,
    last_change: Option<Instant>,
    /// Whether the tests have ended.
    is_closed: bool,
    notes: BTreeSet<String>,
    failure: Option<Failure>,
}

impl Queue {
    /// Brings `spent` up to date. This precedes each change of `running`.
    fn charge(&mut self) {
        let previous = self.last_change.replace(Instant::now());
        let busy = previous.filter(|_| !self.running.is_empty());
        self.spent += busy.map_or(Duration::ZERO, |since| since.elapsed());
    }

    fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        self.waiting.clear();
        self.deferred.clear();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
    progress: &dyn ScanObserver,
    recorder: impl FnOnce(&Scan<'_>) -> Result<(), Failure>,
) -> Result<ScanReport, Failure> {
    let budget = Duration::from_millis(options.check.explore.limits.time_ms);
    let workers = options.check.jobs.unwrap_or(Threads::all_cores().count());
    let scan = Scan {
        states: States::new(options.database, options.all_ignored()),
        scanning: Scanning::begin(&options.services),
        options,
        progress,
        workers: workers.max(1),
        budget: Some(budget).filter(|budget| !budget.is_zero()),
        planner: Mutex::new(Planner::new(options)),
        queue: Mutex::default(),
        changed: Condvar::new(),
    };
    scan.check_services()?;
    thread::scope(|scope| {
        let start = |_| {
            let worker = thread::Builder::new().stack_size(STACK_BYTES);
            worker.spawn_scoped(scope, || scan.work()).map(drop)
        };
        let recorded = (0..scan.workers)
            .try_for_each(start)
            .map_err(|error| Failure::Environment(format!("cannot start a thread: {error}")))
            .and_then(|()| supervise::catch(|| recorder(&scan)).flatten());
        progress.recorded();
        scan.update(|queue| {
            queue.is_closed = true;
            recorded.unwrap_or_else(|failure| queue.fail(failure));
        });
    });
    // A refusal may be the cause of any other failure.
    scan.check_services()?;
    let queue = std::mem::take(&mut *lock(&scan.queue));
    let mut planner = lock(&scan.planner);
    for (race, reason) in queue.withdrawn {
        planner.withdraw(&race, reason);
    }
    let mut report = planner.report();
    report.races.splice(..0, queue.reports.into_values());
    let unknown = scan.states.unknown(&options.ignore).into_iter();
    let unknown = unknown.map(|name| format!("Not ignored: `{name}` matches no table or column"));
    report.notes.extend(unknown.chain(queue.notes));
    queue.failure.map_or(Ok(report), Err)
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

    /// Adds remarks to the summary, unless it has them already.
    pub(crate) fn note(&self, notes: Vec<String>) {
        lock(&self.queue).notes.extend(notes);
    }

    /// Plans the races of a test.
    pub(crate) fn add(&self, mut test: Test, pace: Pace) {
        for request in &mut test.requests {
            request.hide_secrets(&redact::known());
        }
        let jobs = lock(&self.planner).plan(test);
        let own = self.update(|queue| {
            let first = queue.planned;
            if queue.failure.is_none() {
                queue.planned += jobs.len();
                for (at, job) in (first..).zip(jobs) {
                    let may_wait = job.requests.len() > 1 && pace != Pace::Now;
                    if may_wait && self.budget.is_some() && queue.deferred.len() < MAX_DEFERRED {
                        queue.deferred.push_back((at, job));
                    } else {
                        queue.waiting.push_back((at, job));
                    }
                }
            }
            first..queue.planned
        });
        drop(self.wait_while(|queue| match pace {
            Pace::Now => {
                let waiting = queue.waiting.iter().map(|(at, _)| at);
                waiting.chain(&queue.running).any(|at| own.contains(at))
            }
            Pace::Soon => queue.waiting.len() > self.workers,
            Pace::Later => false,
        }));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let result = change(&mut queue);
        let left = queue.waiting.len() + queue.running.len() + queue.deferred.len();
        self.progress.races(queue.planned - left, queue.planned);
        self.changed.notify_all();
        result
    }

    fn wait_while(&self, condition: impl FnMut(&mut Queue) -> bool) -> MutexGuard<'_, Queue> {
        let queue = self.changed.wait_while(lock(&self.queue), condition);
        queue.unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next race. Returns `None` if there will be no other.
    fn next(&self) -> Option<(usize, Job, Effort)> {
        let mut queue = self.wait_while(|queue| {
            let may_get_more = queue.deferred.is_empty() && !queue.running.is_empty();
            queue.waiting.is_empty() && (!queue.is_closed || may_get_more)
        });
        let is_brief = self.budget.is_some() && !queue.waiting.is_empty();
        let (at, job) = queue
            .waiting
            .pop_front()
            .or_else(|| queue.deferred.pop_front())?;
        queue.charge();
        queue.running.insert(at);
        self.changed.notify_all();
        let left = self.budget.map(|all| all.saturating_sub(queue.spent));
        let deadline = left.map(|left| Instant::now() + left);
        Some((at, job, Effort { is_brief, deadline }))
    }

    fn work(&self) {
        let mut racer = Racer::new(self.options);
        while let Some((at, job, effort)) = self.next() {
            let skipped = |reason: Reason| Ok(RaceReport::skipped(job.race.clone(), reason));
            let result = if supervise::is_interrupted() {
                skipped(Reason::Interrupted)
            } else if effort.deadline.is_some_and(|end| end <= Instant::now()) {
                skipped(Reason::OutOfTime)
            } else {
                let wants_fixes = |sighting: &Sighting| {
                    // They come after the cheapest orders of all races.
                    !effort.is_brief && self.wants_fixes(at, &job, sighting)
                };
                supervise::catch(|| racer.run(&job, effort, &wants_fixes)).flatten()
            };
            self.update(|queue| {
                queue.charge();
                queue.running.remove(&at);
                match self.check_services().and(result) {
                    Ok(report) => record(queue, (at, job), effort, report),
                    Err(failure) => queue.fail(failure),
                }
            });
        }
        self.note(racer.notes);
    }

    /// Returns whether a sighting may be the one that is shown for its finding. Whichever thread is
    /// faster, that of the first race gets fixes.
    fn wants_fixes(&self, at: usize, job: &Job, sighting: &Sighting) -> bool {
        // A request against itself is easier to understand than a pair.
        let rank = (job.requests.len() - 1) * (usize::MAX / 2) + at;
        let mut queue = lock(&self.queue);
        let first = queue
            .fixers
            .entry(sighting.group(&job.race))
            .or_insert(rank);
        *first = rank.min(*first);
        *first == rank
    }
}

fn record(queue: &mut Queue, (at, job): (usize, Job), effort: Effort, mut report: RaceReport) {
    let is_open = effort.is_brief && matches!(report.coverage, Coverage::CutShort(_));
    let has_sightings = report.sightings.iter().any(|s| s.report.is_some());
    if let Some(brief) = queue.reports.remove(&at) {
        // By now the budget may be used up, or the tokens of the test may have expired.
        if let Coverage::Skipped(reason) = report.coverage {
            report = RaceReport {
                coverage: Coverage::CutShort(reason),
                ..brief
            };
        } else {
            let groups = BTreeSet::from_iter(report.sightings.iter().map(|s| s.group(&job.race)));
            let others = brief.sightings.into_iter();
            report
                .sightings
                .extend(others.filter(|s| !groups.contains(&s.group(&job.race))));
        }
    }
    match report.coverage {
        Coverage::Skipped(reason) if job.is_tentative && reason != Reason::OutOfTime => {
            queue
                .withdrawn
                .push((report.race, reason.as_str().to_owned()));
        }
        _ => {
            queue.reports.insert(at, report);
        }
    }
    if is_open && queue.failure.is_none() && queue.deferred.len() < MAX_DEFERRED {
        // The fixes for a finding are worth more than the other orders of a race that has none.
        if has_sightings {
            queue.deferred.push_front((at, job));
        } else {
            queue.deferred.push_back((at, job));
        }
    }
}
