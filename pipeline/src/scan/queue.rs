//! Runs the races of a scan on several threads while the tests go on, within a time budget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rowlock_model::redact;
use rowlock_program::Scanning;
use rowlock_reports::scan::{
    Cost, Coverage, FindingKind, Identity, Race, RaceReport, Reason, ScanReport, Sighting,
};

use super::capture::{Handler, Test};
use super::plan::Planner;
use super::probe::{Claimed, Claims, FOLLOW_UPS_MAX, Gap, Prober, Probing, follow_ups};
use super::race::{Effort, Job, Racer};
use super::state::States;
use super::{ScanObserver, ScanOptions, ScanProgress, lock};
use crate::run::Failure;
use crate::{Threads, supervise};

/// The number of races that hold a process while they wait for the rest of the budget, at most.
const MAX_DEFERRED: usize = 200;

/// The same number for the probes and the other races that come after those.
const MAX_EXTRAS: usize = 100;

/// The part of a budget during which the probes of tests that cannot wait may run: the first quarter.
const EARLY_PROBES_DIVISOR: u32 = 4;

/// The interval at which the progress is reported while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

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
    planner: Mutex<Planner<'a>>,
    claimed: Claimed,
    queue: Mutex<Queue>,
    changed: Condvar,
}

/// What a worker does next.
enum Work {
    Race(usize, Job, Effort),
    Probe {
        at: usize,
        probing: Probing,
        /// Whether it has waited for the end of the plain races, as those that it leads to must.
        is_late: bool,
    },
}

/// The races and the probes, each of which is known by its position in the order of planning. The positions
/// after that of a probe are kept for the races that it leads to.
#[derive(Default)]
struct Queue {
    /// The time for which races may run.
    budget: Option<Duration>,
    /// The number of races and probes.
    planned: usize,
    next_position: usize,
    waiting: VecDeque<(usize, Job)>,
    running: BTreeSet<usize>,
    /// The races that have made way for those that were waiting, before they had their cheapest orders.
    postponed: VecDeque<(usize, Job)>,
    /// The races that get the rest of a budget once every request has had its cheapest orders: those that
    /// have had only those, and the pairs.
    deferred: VecDeque<(usize, Job)>,
    /// The races that are not plain, which get what those leave of a budget.
    extras: VecDeque<(usize, Job)>,
    /// The probes that take their turns among the waiting races.
    probes: VecDeque<(usize, Probing)>,
    /// The probes that start after all races, in the remaining time of the budget.
    late_probes: VecDeque<(usize, Probing)>,
    /// The routes whose probes have left something out, by the cause.
    gaps: BTreeMap<Gap, BTreeSet<String>>,
    reports: BTreeMap<usize, RaceReport>,
    /// The tentative races that were skipped, each with its reason. They have no reports.
    withdrawn: Vec<(Race, String)>,
    /// The worst kind of each finding for which fixes were tried, and the first race that has done so.
    /// The races against a rival count apart, since their sighting may be shown although it is not the worst.
    fixers: BTreeMap<(Identity, bool), (FindingKind, usize)>,
    /// The findings that the observer has been told of, each with the races that have shown it.
    announced: BTreeMap<Identity, BTreeSet<usize>>,
    /// The sightings that each running race has confirmed so far.
    provisional: BTreeMap<usize, RaceReport>,
    cost: Cost,
    runs_by_basis: BTreeMap<&'static str, u64>,
    /// The number of tests that were not recorded.
    unrecorded: usize,
    /// See [`ScanReport::problem`].
    problem: Option<String>,
    /// When the first test ended, and the share of the tests that had ended then.
    first_test: Option<(Instant, f64)>,
    /// The time that the remaining tests will take, with their races, if that is known.
    tests_time: Option<Duration>,
    /// The number of times that a race has run, and the sum of their durations.
    finished: (u32, Duration),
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

    fn budget_left(&mut self) -> Option<Duration> {
        self.charge();
        self.budget.map(|all| all.saturating_sub(self.spent))
    }

    /// Returns the time that a probe may take, if there is a budget. One that cannot wait for the plain
    /// races of later tests must not use that up.
    fn time_for_probe(&mut self, is_late: bool) -> Option<Duration> {
        let left = self.budget_left()?;
        let early = (self.budget? / EARLY_PROBES_DIVISOR).saturating_sub(self.spent);
        Some(if is_late { left } else { early })
    }

    /// Returns the number of races and probes that can start while the tests go on.
    fn urgent(&self) -> usize {
        self.waiting.len() + self.probes.len()
    }

    /// Returns the number of those that wait for the end of the tests.
    fn later(&self) -> usize {
        self.postponed.len() + self.deferred.len() + self.extras.len() + self.late_probes.len()
    }

    /// Counts a race or a probe, and returns the first of the positions that it gets.
    fn reserve(&mut self, positions: usize) -> usize {
        self.planned += 1;
        self.next_position += positions;
        self.next_position - positions
    }

    fn progress(&mut self, workers: usize) -> ScanProgress {
        let left = self.urgent() + self.running.len() + self.later();
        let (count, time) = self.finished;
        let rounds = left.div_ceil(workers) as u32;
        let races_time = time.checked_div(count).map(|mean| mean * rounds);
        let races_time = match self.budget_left() {
            Some(budget) => Some(races_time.map_or(budget, |time| time.min(budget))),
            None => races_time,
        };
        let tests_time = if self.is_closed {
            Some(Duration::ZERO)
        } else {
            self.tests_time
        };
        let has_run = |(at, _): &&(usize, Job)| self.reports.contains_key(at);
        ScanProgress {
            done: self.planned - left,
            begun: self.deferred.iter().filter(has_run).count(),
            planned: self.planned,
            remaining: races_time
                .zip(tests_time)
                .map(|(races, tests)| races + tests),
        }
    }

    /// Adds a race. With a budget, a pair waits until every request has been raced against itself,
    /// and a race that is not plain until the pairs are over, unless its test cannot go on before it is.
    fn push(&mut self, job: Job, pace: Pace) {
        let at = self.reserve(1);
        let is_plain = job.race.basis.is_plain();
        let is_first = is_plain && job.requests.len() == 1;
        if self.failure.is_some() {
            self.store(at, RaceReport::skipped(job.race, Reason::Interrupted));
        } else if self.budget.is_none() || is_first || pace == Pace::Now {
            self.waiting.push_back((at, job));
        } else if is_plain && self.has_room_for(&job) {
            self.deferred.push_back((at, job));
        } else if !is_plain && self.make_room_for_extra(&job) {
            self.extras.push_back((at, job));
        } else {
            let report = RaceReport::skipped(job.race, Reason::CrowdedOut);
            self.reports.insert(at, report);
        }
    }

    /// Adds a probe. With a budget, it waits for all races, unless its test cannot go on before it is over.
    fn push_probe(&mut self, probing: Probing, pace: Pace) {
        if self.failure.is_some() {
            return;
        }
        let at = self.reserve(1 + FOLLOW_UPS_MAX);
        if self.budget.is_none() || pace == Pace::Now {
            self.probes.push_back((at, probing));
        } else if self.has_room_for_extra(&probing.job) {
            self.late_probes.push_back((at, probing));
        } else {
            self.add_gap(Gap::CrowdedOut, &probing);
        }
    }

    fn add_gap(&mut self, gap: Gap, probing: &Probing) {
        let routes = probing.job.race.routes.iter().cloned();
        self.gaps.entry(gap).or_default().extend(routes);
    }

    /// Returns whether a race can wait for the deferred ones, if need be in place of the last probe.
    fn make_room_for_extra(&mut self, job: &Job) -> bool {
        if self.has_room_for_extra(job) {
            return true;
        }
        let evicted = self.late_probes.pop_back();
        evicted
            .inspect(|(_, probing)| self.add_gap(Gap::CrowdedOut, probing))
            .is_some()
    }

    /// Adds the races that the probe at a position has led to. They are next in their turn.
    fn follow_up(&mut self, probe_at: usize, jobs: Vec<Job>, is_late: bool) {
        let queue = if is_late {
            &mut self.extras
        } else {
            &mut self.waiting
        };
        let positions = probe_at + 1..=probe_at + FOLLOW_UPS_MAX;
        for (at, job) in positions.zip(jobs).filter(|_| self.failure.is_none()) {
            self.planned += 1;
            let place = queue.partition_point(|(other, _)| *other < at);
            queue.insert(place, (at, job));
        }
    }

    /// Starts the next race or probe, if there is one.
    fn start_work(&mut self) -> Option<Work> {
        let next_race = self.waiting.front().map_or(usize::MAX, |(at, _)| *at);
        let is_probe_next = self.probes.front().is_some_and(|(at, _)| *at < next_race);
        if !is_probe_next && let Some((at, job, effort)) = self.start_next() {
            return Some(Work::Race(at, job, effort));
        }
        let is_late = self.probes.is_empty();
        let queues = [&mut self.probes, &mut self.late_probes];
        let (at, probing) = queues.into_iter().find_map(VecDeque::pop_front)?;
        self.charge();
        self.running.insert(at);
        Some(Work::Probe {
            at,
            probing,
            is_late,
        })
    }

    /// Starts the next race, if there is one. With a budget, every request has its cheapest orders before any
    /// race has more, and the slow ones have them last.
    fn start_next(&mut self) -> Option<(usize, Job, Effort)> {
        let is_first_turn = !self.waiting.is_empty();
        let is_brief = self.budget.is_some() && (is_first_turn || !self.postponed.is_empty());
        let queues = self.races();
        let (at, job) = queues.into_iter().find_map(VecDeque::pop_front)?;
        let left = self.budget_left();
        self.running.insert(at);
        let now = Instant::now();
        // Most races take far less than an equal share, and the first one has to start the servers.
        let slice = left
            .filter(|_| !self.waiting.is_empty())
            .map(|left| left / 2);
        let effort = Effort {
            is_brief,
            deadline: left.map(|left| now + left),
            slice_end: slice.map(|slice| now + slice),
        };
        Some((at, job, effort))
    }

    /// Accounts for a race or a probe that has been running since `start`.
    fn end(&mut self, at: usize, start: Instant, cost: Cost) {
        self.charge();
        self.running.remove(&at);
        self.cost += cost;
        self.finished.0 += 1;
        self.finished.1 += start.elapsed();
    }

    /// Returns whether a race can be deferred.
    fn has_room_for(&self, job: &Job) -> bool {
        !holds_process(job) || self.deferred.len() < MAX_DEFERRED
    }

    /// Returns whether a job can wait for the deferred races.
    fn has_room_for_extra(&self, job: &Job) -> bool {
        !holds_process(job) || self.extras.len() + self.late_probes.len() < MAX_EXTRAS
    }

    /// Returns the races that have yet to run, in their order.
    fn races(&mut self) -> [&mut VecDeque<(usize, Job)>; 4] {
        [
            &mut self.waiting,
            &mut self.postponed,
            &mut self.deferred,
            &mut self.extras,
        ]
    }

    /// Stores the report of a race, and keeps the sightings of an earlier report on it.
    fn store(&mut self, at: usize, mut report: RaceReport) {
        if let Some(earlier) = self.reports.remove(&at) {
            // By now the budget may be used up, or the tokens of the test may have expired.
            if let Coverage::Skipped(reason) = report.coverage {
                report = RaceReport {
                    coverage: Coverage::CutShort(reason),
                    ..earlier
                };
            } else {
                report.keep_sightings(earlier.sightings);
                // A search that has only just begun again does not undo the earlier runs.
                report.runs = report.runs.max(earlier.runs);
            }
        }
        self.reports.insert(at, report);
    }

    /// Takes note of a race that has run, and defers it if there is more to do. Returns the announced
    /// sightings that have turned out to be no findings.
    fn finish(
        &mut self,
        (at, job): (usize, Job),
        effort: Effort,
        report: RaceReport,
    ) -> Option<RaceReport> {
        let has_yielded = effort.slice_end.is_some()
            && effort.deadline.is_some_and(|end| Instant::now() < end)
            && report.coverage == Coverage::CutShort(Reason::OutOfTime);
        // A search that was left to finish, or to yield, has the last word on its sightings.
        let was_stopped = matches!(&report.coverage,
            Coverage::Skipped(reason) | Coverage::CutShort(reason)
                if reason.is_external() || matches!(reason, Reason::Failed(_)));
        let provisional = self.provisional.remove(&at);
        if let Some(confirmed) = provisional.clone().filter(|_| was_stopped && !has_yielded) {
            self.store(at, confirmed);
        }
        let is_open = effort.is_brief && matches!(report.coverage, Coverage::CutShort(_));
        let has_sightings = report.sightings.iter().any(|s| s.report.is_some());
        match &report.coverage {
            // Rows that Rowlock has made are no reason to complain about a request.
            Coverage::Skipped(reason)
                if job.race.basis.limit.is_some()
                    && !reason.is_external()
                    && !self.reports.contains_key(&at) =>
            {
                let route = job.race.routes.join("`, `");
                let reason = reason.as_str();
                let note = format!("Not raced: `{route}` at its limit: {reason}");
                self.notes.insert(note);
            }
            Coverage::Skipped(reason)
                if job.is_tentative && !reason.is_external() && !self.reports.contains_key(&at) =>
            {
                let reason = reason.as_str().to_owned();
                self.withdrawn.push((report.race, reason));
            }
            _ => self.store(at, report),
        }
        if has_yielded && self.failure.is_none() {
            self.postponed.push_back((at, job));
        } else if is_open && self.failure.is_none() && self.has_room_for(&job) {
            // The fixes for a finding are worth more than the other orders of a race that has none.
            if has_sightings {
                self.deferred.push_front((at, job));
            } else {
                let is_pair = |(_, other): &(usize, Job)| other.requests.len() > 1;
                let first_pair = self.deferred.iter().position(is_pair);
                let place = first_pair.unwrap_or(self.deferred.len());
                self.deferred.insert(place, (at, job));
            }
        }
        provisional.map(|report| self.retract(at, report))
    }

    /// Keeps the sightings of a running race in case it is stopped. Returns those of new findings.
    fn announce<'a>(&mut self, at: usize, report: &'a RaceReport) -> Vec<&'a Sighting> {
        let mut latest = report.clone();
        if let Some(earlier) = self.provisional.remove(&at) {
            latest.keep_sightings(earlier.sightings);
        }
        self.provisional.insert(at, latest);
        let unaccepted = report.sightings.iter().filter(|s| s.report.is_some());
        let is_new = |sighting: &&Sighting| {
            let identity = sighting.identity(&report.race);
            let races = self.announced.entry(identity).or_default();
            races.insert(at) && races.len() == 1
        };
        unaccepted.filter(is_new).collect()
    }

    /// Returns the report of a race with only the announced findings that no race has anymore, and forgets those.
    fn retract(&mut self, at: usize, mut provisional: RaceReport) -> RaceReport {
        let last = self.reports.get(&at).map_or(&[][..], |own| &own.sightings);
        let race = &provisional.race;
        provisional.sightings.retain(|sighting| {
            let identity = sighting.identity(race);
            let stands = last.iter().any(|own| own.identity(race) == identity);
            let Some(races) = self.announced.get_mut(&identity).filter(|_| !stands) else {
                return false;
            };
            races.remove(&at);
            races.is_empty() && self.announced.remove(&identity).is_some()
        });
        provisional
    }

    /// Ends the scan. Its report is shown only if it was also interrupted.
    fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        self.probes.clear();
        self.late_probes.clear();
        let queues = self.races();
        for (at, job) in queues.map(std::mem::take).into_iter().flatten() {
            self.store(at, RaceReport::skipped(job.race, Reason::Interrupted));
        }
    }
}

fn holds_process(job: &Job) -> bool {
    let mut replays = job.requests.iter().flat_map(|request| &request.replay);
    replays.any(|replay| matches!(replay.handler, Handler::Fork(_)))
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
        planner: Mutex::new(Planner::new(options)),
        claimed: Claimed::default(),
        queue: Mutex::new(Queue {
            budget: Some(budget).filter(|budget| !budget.is_zero()),
            ..Queue::default()
        }),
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
        scan.watch();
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
    let gaps = queue.gaps.iter().map(|(gap, routes)| gap.note(routes));
    report.notes.extend(unknown.chain(gaps).chain(queue.notes));
    report.notes.extend(scan.states.note_on_hidden_rows());
    report.cost = queue.cost;
    report.runs_by_basis = queue.runs_by_basis;
    report.unrecorded = queue.unrecorded;
    report.problem = queue.problem;
    let has_all_tests =
        queue.unrecorded == 0 && report.problem.is_none() && !supervise::is_interrupted();
    scan.states
        .log()
        .withdraw_indexes(&mut report, has_all_tests);
    match queue.failure {
        // A signal to the process group also ends the servers. That must not cost the findings.
        Some(_) if supervise::is_interrupted() && !queue.announced.is_empty() => Ok(report),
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

    /// Adds remarks to the summary, unless it has them already.
    pub(crate) fn note(&self, notes: Vec<String>) {
        lock(&self.queue).notes.extend(notes);
    }

    /// Returns whether the time budget is used up, so that further tests need not be recorded.
    pub(crate) fn is_spent(&self) -> bool {
        lock(&self.queue).budget_left() == Some(Duration::ZERO)
    }

    /// Counts tests that have run without being recorded.
    pub(crate) fn add_unrecorded(&self, tests: usize) {
        lock(&self.queue).unrecorded += tests;
    }

    /// Records why requests may be missing. A scan with such a problem does not pass.
    pub(crate) fn set_problem(&self, problem: Option<String>) {
        lock(&self.queue).problem = problem;
    }

    /// Estimates the time of the remaining tests from the share of all tests that has run.
    pub(crate) fn set_share_of_tests(&self, share: f64) {
        let mut queue = lock(&self.queue);
        let (start, first) = *queue.first_test.get_or_insert((Instant::now(), share));
        let seconds = start.elapsed().as_secs_f64() * (1.0 - share) / (share - first);
        queue.tests_time = Duration::try_from_secs_f64(seconds).ok();
    }

    /// Plans the races of a test.
    pub(crate) fn add(&self, mut test: Test, pace: Pace) {
        for request in &mut test.requests {
            request.hide_secrets(&redact::known());
            let dialect = request.replay.as_ref().map(|replay| replay.state.database);
            let dialect = dialect.unwrap_or(crate::Dialect::Postgres);
            self.states.log().add_request(&request.statements, dialect);
        }
        let (jobs, probes) = {
            let mut planner = lock(&self.planner);
            (planner.plan(test), planner.take_probes())
        };
        let own = self.update(|queue| {
            let first = queue.next_position;
            for job in jobs {
                queue.push(job, pace);
            }
            for probing in probes {
                queue.push_probe(probing, pace);
            }
            first..queue.next_position
        });
        drop(self.wait_while(|queue| match pace {
            Pace::Now => {
                let waiting = queue.waiting.iter().map(|(at, _)| at);
                let probes = queue.probes.iter().map(|(at, _)| at);
                let mut open = waiting.chain(probes).chain(&queue.running);
                open.any(|at| own.contains(at))
            }
            Pace::Soon => queue.urgent() > self.workers,
            Pace::Later => false,
        }));
    }

    fn update<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = lock(&self.queue);
        let result = change(&mut queue);
        self.progress.update(queue.progress(self.workers));
        self.changed.notify_all();
        result
    }

    /// Reports the progress at intervals, until the last race is over.
    fn watch(&self) {
        let mut queue = lock(&self.queue);
        loop {
            let progress = queue.progress(self.workers);
            if progress.done == progress.planned {
                return;
            }
            self.progress.update(progress);
            let woken = self.changed.wait_timeout(queue, PROGRESS_INTERVAL);
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn wait_while(&self, condition: impl FnMut(&mut Queue) -> bool) -> MutexGuard<'_, Queue> {
        let queue = self.changed.wait_while(lock(&self.queue), condition);
        queue.unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for the next race or probe. Returns `None` if there will be no other.
    fn next(&self) -> Option<Work> {
        let mut queue = self.wait_while(|queue| {
            let may_get_more = queue.later() == 0 && !queue.running.is_empty();
            queue.urgent() == 0 && (!queue.is_closed || may_get_more)
        });
        let next = queue.start_work();
        self.changed.notify_all();
        next
    }

    fn work(&self) {
        let mut racer = Racer::new(self.options);
        while let Some(work) = self.next() {
            match work {
                Work::Race(at, job, effort) => self.race(&mut racer, (at, job), effort),
                Work::Probe {
                    at,
                    probing,
                    is_late,
                } => self.probe(&mut racer, (at, &probing), is_late),
            }
        }
        self.note(racer.notes);
    }

    fn probe(&self, racer: &mut Racer<'_>, (at, probing): (usize, &Probing), is_late: bool) {
        let start = Instant::now();
        let time = lock(&self.queue).time_for_probe(is_late);
        let deadline = time.map(|time| start + time);
        let own = Claimed::default();
        let is_thorough = self.options.is_thorough;
        let claimed = if is_thorough { &own } else { &self.claimed };
        let claims = Claims { claimed, at };
        let mut prober = Prober::new(racer, claims, self.options.all_ignored(), deadline);
        let jobs = supervise::catch(|| follow_ups(&mut prober, probing));
        let mut cost = prober.cost;
        let gap = prober.gap;
        let failure = prober.failure;
        cost.probe_runs = cost.all_runs - cost.rival_probe_runs;
        let jobs = jobs.unwrap_or_else(|failure| {
            racer.discard_server(&probing.job);
            let route = probing.job.race.routes.join("`, `");
            self.note(vec![format!(
                "Not raced: `{route}` at its limit: {failure}"
            )]);
            Vec::new()
        });
        self.update(|queue| {
            queue.end(at, start, cost);
            if let Some(failure) = self.check_services().err().or(failure) {
                queue.fail(failure);
            }
            if let Some(gap) = gap {
                queue.add_gap(gap, probing);
            }
            queue.follow_up(at, jobs, is_late);
        });
    }

    fn race(&self, racer: &mut Racer<'_>, (at, job): (usize, Job), effort: Effort) {
        let start = Instant::now();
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
            let found = |report: &RaceReport| self.announce(at, report);
            supervise::catch(|| racer.run(&job, effort, &wants_fixes, &found)).flatten()
        };
        let cost = result.as_ref().map_or(Cost::default(), |own| own.cost);
        self.update(|queue| {
            queue.end(at, start, cost);
            let basis = job.race.basis.name();
            *queue.runs_by_basis.entry(basis).or_default() += cost.all_runs;
            let report = self.check_services().and(result).unwrap_or_else(|failure| {
                queue.fail(failure);
                RaceReport::skipped(job.race.clone(), Reason::Interrupted)
            });
            if let Some(retracted) = queue.finish((at, job), effort, report) {
                for sighting in &retracted.sightings {
                    self.progress.withdrawn(&retracted, sighting);
                }
            }
        });
    }

    /// Passes on the new findings of a race that is still running.
    fn announce(&self, at: usize, report: &RaceReport) {
        let mut queue = lock(&self.queue);
        for sighting in queue.announce(at, report) {
            self.progress.found(report, sighting);
        }
    }

    /// Returns whether a sighting may be the one that is shown for its finding. Whichever thread is
    /// faster, the worst kind gets fixes in the first race that has it.
    fn wants_fixes(&self, at: usize, job: &Job, sighting: &Sighting) -> bool {
        // A request against itself is easier to understand than a pair, and a plain race than any other.
        let complexity = job.requests.len() - 1 + 2 * usize::from(!job.race.basis.is_plain());
        let rank = complexity * (usize::MAX / 4) + at;
        let rank = (sighting.finding.kind, rank);
        let mut queue = lock(&self.queue);
        let first = queue
            .fixers
            .entry((sighting.identity(&job.race), job.race.basis.has_rival()))
            .or_insert(rank);
        *first = rank.min(*first);
        *first == rank
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::{BUY, test};
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Returns a queue with the races of two requests and of their two pairs, followed by a third request.
    fn queue(budget: Option<Duration>) -> Queue {
        let options = ScanOptions::default();
        let mut planner = Planner::new(&options);
        let mut jobs = planner.plan(test(&[("POST", "/a", BUY), ("POST", "/b", BUY)]));
        jobs.extend(planner.plan(test(&[("POST", "/c", "DELETE FROM note")])));
        let mut queue = Queue {
            budget,
            ..Queue::default()
        };
        for job in jobs {
            queue.push(job, Pace::Later);
        }
        queue
    }

    #[test]
    fn with_a_budget_no_pair_comes_first_even_if_it_cannot_wait() {
        let mut queue = queue(Some(MINUTE));
        let (_, pair) = queue.deferred[0].clone();
        for _ in 0..MAX_DEFERRED {
            queue.push(pair.clone(), Pace::Later);
        }
        let first = queue
            .waiting
            .iter()
            .map(|(_, job)| job.race.routes.join(", "));
        assert_eq!(Vec::from_iter(first), ["POST /a", "POST /b", "POST /c"]);
        assert_eq!(queue.deferred.len(), MAX_DEFERRED);
        let skipped = Vec::from_iter(queue.reports.into_values().map(|report| report.coverage));
        assert_eq!(skipped, vec![Coverage::Skipped(Reason::CrowdedOut); 2]);
    }

    #[test]
    fn the_remaining_time_is_that_of_the_races_left_within_the_budget() {
        for (budget, expected) in [(None, 5 * MINUTE), (Some(2 * MINUTE), 2 * MINUTE)] {
            let mut queue = queue(budget);
            queue.finished = (2, 2 * MINUTE);
            assert_eq!(queue.progress(1).remaining, None);
            queue.is_closed = true;
            assert_eq!(queue.progress(1).remaining, Some(expected));
        }
    }

    /// Ends a race that has announced a sighting with a report that lacks it. Returns the numbers of the
    /// sightings that are kept and that are retracted.
    fn end_after_a_sighting(coverage: Coverage) -> (usize, usize) {
        let mut queue = queue(None);
        let (at, job) = queue.waiting.pop_front().unwrap();
        let last = RaceReport {
            coverage,
            ..RaceReport::skipped(job.race.clone(), Reason::Interrupted)
        };
        let sighting = Sighting {
            finding: rowlock_model::finding::Finding::of(FindingKind::Lost),
            blame: Vec::new(),
            detail: String::new(),
            answers: Vec::new(),
            report: None,
        };
        queue
            .announced
            .insert(sighting.identity(&job.race), [at].into());
        let confirmed = RaceReport {
            sightings: vec![sighting],
            coverage: Coverage::Complete,
            ..last.clone()
        };
        queue.provisional.insert(at, confirmed);
        let effort = Effort {
            is_brief: false,
            deadline: None,
            slice_end: None,
        };
        let retracted = queue.finish((at, job), effort, last).unwrap();
        (
            queue.reports[&at].sightings.len(),
            retracted.sightings.len(),
        )
    }

    #[test]
    fn a_sighting_outlives_the_interruption_of_its_race_but_not_its_verdict() {
        let interrupted = Coverage::Skipped(Reason::Interrupted);
        assert_eq!(end_after_a_sighting(interrupted), (1, 0));
        let failed = Coverage::CutShort(Reason::Failed(String::new()));
        assert_eq!(end_after_a_sighting(failed), (1, 0));
        assert_eq!(end_after_a_sighting(Coverage::Complete), (0, 1));
    }

    #[test]
    fn a_brief_race_goes_on_before_the_pairs_and_keeps_its_runs() {
        let mut queue = queue(Some(MINUTE));
        let mut next = queue.waiting.pop_front();
        for (is_brief, runs) in [(true, 3), (false, 0)] {
            let (at, job) = next.unwrap();
            assert_eq!(at, 0);
            let report = RaceReport {
                coverage: Coverage::CutShort(Reason::OutOfTime),
                runs,
                ..RaceReport::skipped(job.race.clone(), Reason::OutOfTime)
            };
            let effort = Effort {
                is_brief,
                deadline: None,
                slice_end: None,
            };
            queue.finish((at, job), effort, report);
            next = queue.deferred.pop_front();
        }
        assert_eq!(queue.reports[&0].runs, 3);
    }

    #[test]
    fn a_slow_race_has_its_cheapest_orders_last_but_before_any_race_goes_on() {
        let mut queue = queue(Some(MINUTE));
        let mut turns = Vec::new();
        while let Some((at, job, effort)) = queue.start_next().filter(|next| next.2.is_brief) {
            let route = job.race.routes.join(", ");
            let reason = match effort.slice_end {
                Some(_) if route == "POST /a" => Reason::OutOfTime,
                _ => Reason::Unfinished(String::new()),
            };
            let report = RaceReport {
                coverage: Coverage::CutShort(reason),
                ..RaceReport::skipped(job.race.clone(), Reason::OutOfTime)
            };
            queue.finish((at, job), effort, report);
            turns.push(route);
        }
        assert_eq!(turns, ["POST /a", "POST /b", "POST /c", "POST /a"]);
    }

    #[test]
    fn a_probe_and_its_races_follow_their_test_or_with_a_budget_all_plain_races() {
        for (budget, expected) in [
            (None, "/a, probe /a, limit /a, /b, probe /b, limit /b"),
            (
                Some(MINUTE),
                "/a, /b, probe /a, limit /a, probe /b, limit /b",
            ),
        ] {
            let options = ScanOptions::default();
            let mut planner = Planner::new(&options);
            let mut queue = Queue {
                budget,
                ..Queue::default()
            };
            for (route, sql) in [("/a", BUY), ("/b", "DELETE FROM note")] {
                for job in planner.plan(test(&[("POST", route, sql)])) {
                    queue.push(job, Pace::Later);
                }
                for probing in planner.take_probes() {
                    queue.push_probe(probing, Pace::Later);
                }
            }
            let mut turns = Vec::new();
            while let Some(work) = queue.start_work() {
                let (kind, job) = match work {
                    Work::Race(_, job, _) => (job.race.basis.limit.map_or("", |_| "limit "), job),
                    Work::Probe {
                        at,
                        mut probing,
                        is_late,
                    } => {
                        probing.job.race.basis.limit = Some(4);
                        queue.follow_up(at, vec![probing.job.clone()], is_late);
                        ("probe ", probing.job)
                    }
                };
                turns.push(format!("{kind}{}", job.requests[0].route));
            }
            assert_eq!(turns.join(", "), expected);
        }
    }

    #[test]
    fn a_probe_that_cannot_wait_leaves_most_of_a_budget_to_later_tests() {
        let mut queue = queue(Some(8 * MINUTE));
        queue.spent = MINUTE;
        assert_eq!(queue.time_for_probe(false), Some(MINUTE));
        assert_eq!(queue.time_for_probe(true), Some(7 * MINUTE));
    }

    #[test]
    fn races_that_a_failure_cancels_are_still_counted() {
        let mut queue = queue(Some(MINUTE));
        queue.fail(Failure::BrokenPipe);
        assert_eq!(queue.reports.len(), queue.planned);
    }
}
