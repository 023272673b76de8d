//! Decides which race or probe runs next, and how much of the time budget it gets. A *probe* is a
//! search for further races of a request, at a limit such as a quota or with other values.
//!
//! Work waits until the last test has ended, so that the most useful races run first. It runs
//! earlier only if its test [waits](Test::waits) for it, or if there are too many forks. Work that
//! could disturb the user's tests never runs earlier; see [`Queue::is_deferring`].
//!
//! The queue is plain data, and never reads the clock. Its threads are in
//! [`workers`](crate::scan::workers).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use rowlock_reports::scan::{Coverage, Race, RaceReport, Reason};

use crate::run::Failure;
use crate::scan::options::{ScanOptions, ScanProgress};
use crate::scan::request::capture::{FORKS_MAX, PausedFork, Rank, Test};
use crate::scan::request::spec::{ProbeSpec, RaceSpec, Work};

/// Identifies an entry of the queue, in the order of planning. A planned race or probe has 0 as its
/// second number. A probe searches for further races, and those that the probe at `(7, 0)` finds
/// are at `(7, 1)`, `(7, 2)` and so on.
pub(crate) type Position = (usize, usize);

/// The priority of an entry of the queue. Earlier variants run first, and entries of equal priority
/// run in the order of their positions.
///
/// Under a time budget, a race may get a brief first search, and be queued again afterward. The
/// `u32` in such a priority is the value of [`Queue::finished`] when the brief search ended, so it
/// orders those races by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The race of a pull request's changed route against a copy of itself, its probe, and the races
    /// that the probe finds. A race in a new quota shows only just before that quota is used up.
    ChangedRoute,
    /// The first search of a request against a copy of itself.
    Copy(Rank),
    /// A slow race that was stopped during its brief first search, so that other races could have
    /// theirs. That search is repeated.
    Yielded(u32),
    /// The full search of a race whose brief first search has found an error. It runs early,
    /// because finding a fix for that error is worth more than trying further orders of other
    /// races.
    Fixes(Reverse<u32>),
    /// In a pull request, another search of a race that has a finding. It has no deadline.
    Repeated,
    /// The full search of a request against a copy of itself, after a brief first search without a
    /// new error.
    Resumed(u32),
    /// A race between two different requests of one test.
    Pair,
    /// A race that is not [plain](rowlock_reports::scan::Basis::is_plain): it has a direct call of
    /// a function, requests from two tests, a copy of a request with other values, or initial rows
    /// from just before a limit such as a quota.
    Extra,
    /// A search for further races, such as one just before a quota is used up.
    Probe,
}

impl Priority {
    /// Returns whether this is the priority of a race that has had its brief first search, and is
    /// waiting for its full search.
    fn is_resumed(self) -> bool {
        matches!(self, Priority::Fixes(_) | Priority::Resumed(_))
    }
}

/// The position in the queue and the time limits of an entry that a worker thread has taken from
/// it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Assignment {
    pub(crate) position: Position,
    priority: Priority,
    start: Instant,
    /// Whether a race stops after the few orders that expose most races.
    pub(crate) is_brief: bool,
    pub(crate) tries_fixes: bool,
    /// The time at which the work must stop, if the scan has a budget.
    pub(crate) deadline: Option<Instant>,
    /// The time at which a race stops and is queued again, so that other requests get their first
    /// race. It is `None` if no other request is waiting for that.
    pub(crate) slice_end: Option<Instant>,
}

impl Assignment {
    /// Returns whether the race has had a search with a finding, whose result this one may replace.
    pub(crate) fn is_repeated(&self) -> bool {
        self.priority == Priority::Repeated
    }

    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|end| end <= now)
    }
}

/// The work of a scan that is waiting or running, and its time budget. The work consists of races,
/// and of *probes*, which look for further races.
#[derive(Default)]
pub(crate) struct Queue {
    waiting: BTreeMap<(Priority, Position), Work>,
    running: BTreeSet<Position>,
    /// The entries that will not run because a fatal error has ended the scan. The caller takes
    /// them from here, and reports the races among them as skipped.
    pub(crate) cancelled: Vec<(Position, Work)>,
    /// The positions of the work for which some test is waiting.
    awaited: Vec<Range<Position>>,
    forks: Vec<Weak<PausedFork>>,
    /// The amount by which [`FORKS_MAX`] is lowered while a running test waits for a fork.
    reserved: usize,
    /// Whether this is the scan of a pull request. Such a scan does not pass once any race has run
    /// out of time, so it neither rations its budget nor begins with brief searches.
    is_pull_request: bool,
    /// In a pull request, the races that have shown an error. They keep their forks, so that fixes
    /// can be tried if the error turns out to be new.
    unfixed: BTreeMap<Position, RaceSpec>,
    tries_fixes: bool,
    /// The total number of entries that have been added, including those that have ended.
    planned: usize,
    /// The number of times that a worker has finished a race or a probe. A race with a brief and a
    /// full search counts twice.
    finished: u32,
    /// The total duration of the work that `finished` counts.
    finished_time: Duration,
    /// The time for which work may run.
    budget: Option<Duration>,
    /// The part of the budget that was used before `busy_since`. It counts the time during which at
    /// least one worker was busy, so parallel work counts once and idle time not at all.
    spent: Duration,
    busy_since: Option<Instant>,
    /// The longest time that a worker has taken to start its database server. This time has been
    /// added to `budget`, so that starting servers does not use it up.
    startup: Duration,
    /// The number of tests that have ended.
    tests_done: usize,
    /// The number of tests that are still to come in the user's run of the suite.
    tests_left: usize,
    /// Whether the last test of the current run has ended, so that all work may start.
    pub(crate) is_draining: bool,
    /// Whether no work may start before the last test, because it could change a service that later
    /// tests use. Work that cannot wait that long is given up, and its test has to run again.
    pub(crate) is_deferring: bool,
    /// Whether all work has ended and none will be added, so that the workers can exit.
    pub(crate) is_closed: bool,
    /// The first error that has ended the scan.
    pub(crate) failure: Option<Failure>,
}

impl Queue {
    pub(crate) fn new(options: &ScanOptions) -> Queue {
        Queue {
            budget: options.budget(),
            is_pull_request: options.since.is_some(),
            tries_fixes: options.since.is_none(),
            ..Queue::default()
        }
    }

    /// Counts a test that has ended, and returns its forks for [`add`](Self::add).
    pub(crate) fn count_test(&mut self, test: &Test) -> Vec<Weak<PausedFork>> {
        self.tests_done += 1;
        self.tests_left = test.total.saturating_sub(self.tests_done);
        let forks = test.requests.iter().filter_map(|request| request.fork());
        forks.map(Arc::downgrade).collect()
    }

    /// Adds the work and the forks of a test. Returns the positions of the work, which also cover
    /// any races that its probes will add. If the test `waits`, that work may start until the test
    /// is [released](Self::release_test).
    pub(crate) fn add(
        &mut self,
        all: Vec<Work>,
        forks: Vec<Weak<PausedFork>>,
        waits: bool,
    ) -> Range<Position> {
        self.forks.extend(forks);
        self.forks.retain(|fork| fork.strong_count() > 0);
        let first = (self.planned, 0);
        for work in all {
            self.insert(Queue::priority(&work), (self.planned, 0), work);
            self.planned += 1;
        }
        let added = first..(self.planned, 0);
        self.awaited.extend(waits.then(|| added.clone()));
        added
    }

    fn priority(work: &Work) -> Priority {
        match work {
            Work::Race(spec) | Work::Probe(ProbeSpec { spec, .. })
                if !spec.is_pair() && spec.requests[0].role.has_changed_route() =>
            {
                Priority::ChangedRoute
            }
            Work::Probe(_) => Priority::Probe,
            Work::Race(spec) if !spec.race.basis.is_plain() => Priority::Extra,
            Work::Race(spec) if spec.is_pair() => Priority::Pair,
            Work::Race(spec) => Priority::Copy(spec.requests[0].role.rank.unwrap_or_default()),
        }
    }

    fn insert(&mut self, priority: Priority, position: Position, work: Work) {
        if self.failure.is_some() {
            self.cancelled.push((position, work));
        } else {
            self.waiting.insert((priority, position), work);
        }
    }

    fn count(&self, is_counted: impl Fn(Priority) -> bool) -> usize {
        self.waiting.keys().filter(|key| is_counted(key.0)).count()
    }

    fn live_forks(&self) -> usize {
        self.forks
            .iter()
            .filter(|fork| fork.strong_count() > 0)
            .count()
    }

    /// Returns whether the tests that have ended hold too many forks.
    fn is_crowded(&self) -> bool {
        self.live_forks() + self.reserved > FORKS_MAX
    }

    /// Requires one more fork to be freed before the running test is [released](Self::release_test).
    pub(crate) fn reserve_fork(&mut self) {
        self.reserved = FORKS_MAX.saturating_sub(self.live_forks().saturating_sub(1));
    }

    /// Returns the waiting entries that may start now, the most useful first.
    ///
    /// While tests are left, work gets only the share of the budget that corresponds to the finished
    /// tests. Otherwise the pairs of the first tests could leave no time for the last routes.
    /// The race of a request against its copy may exceed that share if its test waits for it.
    fn ready(&self, now: Instant) -> impl Iterator<Item = (Priority, Position)> {
        let tests = (self.tests_done + self.tests_left).max(1);
        let share = self
            .budget
            .filter(|_| !self.is_pull_request)
            .map(|all| all / tests as u32 * self.tests_done as u32);
        let has_time = share.is_none_or(|share| self.spent(now) < share);
        let is_crowded = self.is_crowded();
        self.waiting.keys().copied().filter(move |(priority, at)| {
            let is_awaited = self.is_awaited(at);
            let is_copy = matches!(priority, Priority::Copy(_));
            let is_urgent = (is_awaited && (has_time || is_copy)) || (is_crowded && has_time);
            self.is_draining || (is_urgent && !self.is_deferring)
        })
    }

    /// Returns whether the test whose work has the positions `added` must still wait, either for that
    /// work or for a fork to become free. It also waits for running work, which would otherwise
    /// compete with the next test, unless that work belongs to a waiting test of another process.
    pub(crate) fn blocks_test(&self, added: &Range<Position>, now: Instant) -> bool {
        let is_crowded = self.is_crowded();
        let waits = self.awaited.contains(added);
        let mut ready = self.ready(now);
        let is_own = |at: &Position| is_crowded || (waits && added.contains(at));
        self.running
            .iter()
            .any(|at| is_own(at) || !self.is_awaited(at))
            || ready.any(|(_, at)| is_own(&at))
    }

    fn is_awaited(&self, at: &Position) -> bool {
        self.awaited.iter().any(|range| range.contains(at))
    }

    /// Notes that the test whose work has the positions `added` continues. If there are too many
    /// forks although no work can run, it frees the least useful: first those that were kept for
    /// fixes, then those that `release_kept` gives up, and then those of the last waiting work, which
    /// it passes to `cancel`. While the queue [defers](Self::is_deferring) its work, `cancel` also gets
    /// the work for which the test would have waited.
    pub(crate) fn release_test(
        &mut self,
        added: &Range<Position>,
        mut release_kept: impl FnMut() -> bool,
        mut cancel: impl FnMut(Position, Work),
    ) {
        if self.is_deferring && self.awaited.contains(added) {
            let keys = self.waiting.keys().filter(|(_, at)| added.contains(at));
            self.remove(keys.copied().collect(), &mut cancel);
        }
        self.awaited.retain(|range| range != added);
        while self.is_crowded() {
            if self.unfixed.pop_last().is_none() && !release_kept() {
                let keys = self.work_of_last_fork();
                if keys.is_empty() {
                    break;
                }
                self.remove(keys, &mut cancel);
            }
        }
        self.reserved = 0;
    }

    fn remove(&mut self, keys: Vec<(Priority, Position)>, mut cancel: impl FnMut(Position, Work)) {
        for key in keys {
            if let Some(work) = self.waiting.remove(&key) {
                cancel(key.1, work);
            }
        }
    }

    /// Returns all waiting entries that need the fork whose turn would come last.
    fn work_of_last_fork(&self) -> Vec<(Priority, Position)> {
        let mut by_fork: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (key, work) in &self.waiting {
            for fork in work
                .spec()
                .requests
                .iter()
                .filter_map(|request| request.fork())
            {
                by_fork.entry(Arc::as_ptr(fork)).or_default().push(*key);
            }
        }
        by_fork.into_values().max().unwrap_or_default()
    }

    /// Returns whether no work is waiting or running.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    /// Returns whether any race or probe has run.
    pub(crate) fn has_run_work(&self) -> bool {
        self.finished > 0
    }

    fn spent(&self, now: Instant) -> Duration {
        self.spent + self.busy_since.map_or(Duration::ZERO, |since| now - since)
    }

    pub(crate) fn budget_left(&self, now: Instant) -> Option<Duration> {
        Some(self.budget?.saturating_sub(self.spent(now)))
    }

    /// Takes the work with the highest priority, if any may start.
    pub(crate) fn start(&mut self, now: Instant) -> Option<(Work, Assignment)> {
        let (priority, position) = self.ready(now).next()?;
        let work = self.waiting.remove(&(priority, position))?;
        self.running.insert(position);
        self.busy_since.get_or_insert(now);
        let left = self
            .budget_left(now)
            .filter(|_| priority != Priority::Repeated);
        let is_awaited = self.count(|other| matches!(other, Priority::Copy(_))) > 0;
        let is_first_search = matches!(priority, Priority::Copy(_) | Priority::Yielded(_));
        let is_brief = left.is_some() && is_first_search && !self.is_pull_request;
        let assignment = Assignment {
            position,
            priority,
            start: now,
            is_brief,
            tries_fixes: self.tries_fixes && !is_brief,
            deadline: left.map(|left| now + left),
            // A race may use half of the remaining budget, and not just an equal share. Most races
            // take far less than their share, and the first one needs extra time to create the
            // tables.
            slice_end: left
                .filter(|_| is_brief && is_awaited)
                .map(|left| now + left / 2),
        };
        Some((work, assignment))
    }

    /// Extends the time budget and the deadlines of `assignment` by the time that its worker has
    /// taken to start a database server. Otherwise, under a short budget, the first and most useful
    /// race could be stopped before its first run. Workers start their servers in parallel, so the
    /// budget grows only by the longest of these times.
    pub(crate) fn excuse_startup(&mut self, assignment: &mut Assignment, startup: Duration) {
        let added = startup.saturating_sub(self.startup);
        self.startup += added;
        self.budget = self.budget.map(|budget| budget + added);
        assignment.deadline = assignment.deadline.map(|end| end + startup);
        assignment.slice_end = assignment.slice_end.map(|end| end + startup);
    }

    /// Marks work as no longer running, without queuing anything in its place.
    pub(crate) fn end(&mut self, ended: Assignment, now: Instant) {
        self.running.remove(&ended.position);
        self.spent = self.spent(now);
        self.busy_since = (!self.running.is_empty()).then_some(now);
        self.finished += 1;
        self.finished_time += now - ended.start;
    }

    /// Marks a probe as finished, and adds the further races (`specs`) that it has found. These run
    /// before the probes that were planned later.
    pub(crate) fn end_probe(&mut self, ended: Assignment, specs: Vec<RaceSpec>, now: Instant) {
        self.end(ended, now);
        self.planned += specs.len();
        let priority = ended.priority.min(Priority::Extra);
        for (spec, number) in specs.into_iter().zip(1..) {
            self.insert(priority, (ended.position.0, number), Work::Race(spec));
        }
    }

    /// Marks a race as finished. If it has had only a brief search that left some orders untried,
    /// it is queued again.
    pub(crate) fn end_race(
        &mut self,
        ended: Assignment,
        spec: RaceSpec,
        report: &RaceReport,
        now: Instant,
    ) {
        self.end(ended, now);
        if self.is_pull_request && report.has_new_finding() {
            // A search keeps only the most significant symptom of each cause. One that was cut short
            // may therefore report another symptom of an old race than the search on the base does.
            if report.coverage == Coverage::CutShort(Reason::OutOfTime) {
                self.insert(Priority::Repeated, ended.position, Work::Race(spec));
            } else {
                self.unfixed.insert(ended.position, spec);
            }
            return;
        }
        let could_yield = ended.slice_end.is_some() && !ended.is_overdue(now);
        let priority = match report.coverage {
            Coverage::Complete | Coverage::Skipped(_) => return,
            Coverage::CutShort(Reason::OutOfTime) if could_yield => {
                Priority::Yielded(self.finished)
            }
            _ if report.has_new_finding() => Priority::Fixes(Reverse(self.finished)),
            _ => Priority::Resumed(self.finished),
        };
        if ended.is_brief {
            self.insert(priority, ended.position, Work::Race(spec));
        }
    }

    /// Queues those of `races` again that still have their forks, this time with the search for
    /// fixes.
    pub(crate) fn add_fixes(&mut self, races: &[Race]) {
        self.tries_fixes = true;
        for (position, spec) in std::mem::take(&mut self.unfixed) {
            // A report may name other initial rows than the plan, so the races need not be equal.
            let is_same =
                |race: &Race| race.identity == spec.race.identity && race.test == spec.race.test;
            if races.iter().any(is_same) {
                self.insert(Priority::Repeated, position, Work::Race(spec));
            }
        }
    }

    /// Ends the scan, and cancels all work that has not started.
    pub(crate) fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        for ((_, position), work) in std::mem::take(&mut self.waiting) {
            self.cancelled.push((position, work));
        }
    }

    pub(crate) fn progress(&self, workers: usize, now: Instant) -> ScanProgress {
        let left = self.waiting.len() + self.running.len();
        let mean = self.finished_time.checked_div(self.finished);
        let estimate = mean.map(|mean| mean * left.div_ceil(workers) as u32);
        ScanProgress {
            done: self.planned - left,
            begun: self.count(Priority::is_resumed),
            planned: self.planned,
            tests_left: if self.is_draining { 0 } else { self.tests_left },
            estimate: estimate.filter(|_| self.is_draining),
            budget_left: self.budget_left(now),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
