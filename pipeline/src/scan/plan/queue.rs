//! Decides which race or probe runs next, and how much of the time budget it gets. A *probe* is a
//! search for further races of a request, at a limit such as a quota or with other values.
//!
//! The queue is plain data, and never reads the clock. Its threads are in
//! [`workers`](crate::scan::workers).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use rowlock_reports::scan::{Coverage, RaceReport, Reason};

use crate::run::Failure;
use crate::scan::options::ScanProgress;
use crate::scan::request::capture::Wait;
use crate::scan::request::spec::{ProbeSpec, RaceSpec};

/// Under a time budget, a race first gets a brief search, and then waits in the queue for its full
/// search. A waiting race may keep a paused test process alive. Once this many races are waiting,
/// further races with such a process get no full search, in order to limit memory.
const MAX_RESUMED: usize = 200;

/// Limits the share of the time budget for *probes* that cannot be postponed. A probe is a search
/// for further races, such as one just before a quota is used up. Probes normally run last, but
/// some tests must finish their races before their teardown. Under [`Order::CopiesFirst`], the
/// probes of such tests may run only until the time budget divided by this number is spent, which
/// leaves time for the other tests.
const EARLY_PROBES_DIVISOR: u32 = 4;

/// The order in which the races and probes from one run of the tests are executed. A *probe* is a
/// search for further races, just before a limit such as a quota or against a copy of a request
/// with other values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Order {
    /// All work runs in the order of planning, so no request has to wait for long.
    #[default]
    AsPlanned,
    /// The race of each request against a copy of itself runs first. All other work waits until the
    /// current run of the tests has no tests left.
    ///
    /// Under a time budget the races against copies begin with a
    /// [brief](Assignment::is_brief) search, and their full searches are postponed too. This
    /// repeats some runs, but finds more if the budget is too short for all races.
    CopiesFirst,
}

/// Identifies an entry of the queue, in the order of planning. A planned race or probe has 0 as its
/// second number. A probe searches for further races, and those that the probe at `(7, 0)` finds
/// are at `(7, 1)`, `(7, 2)` and so on.
pub(crate) type Position = (usize, usize);

/// An entry of the queue: either a race, or a *probe*. A probe looks for further races of a
/// request, just before a limit such as a quota or against a copy with other values.
pub(crate) enum Work {
    Race(RaceSpec),
    Probe(ProbeSpec),
}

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
    /// This work starts while the tests are still running, and may use the whole time budget.
    ChangedRoute,
    /// Work that may start while the tests are still running. It is ordered by the
    /// [rank](crate::scan::request::capture::Role::rank) of its request, where 0 is the most useful.
    Urgent(usize),
    /// A slow race that was stopped during its brief first search, so that other races could have
    /// theirs. That search is repeated.
    Yielded(u32),
    /// The full search of a race whose brief first search has found an error. It runs early,
    /// because finding a fix for that error is worth more than trying further orders of other
    /// races.
    Fixes(Reverse<u32>),
    /// The full search of a request against a copy of itself, after a brief first search without a
    /// new error.
    Resumed(u32),
    /// The full search of a race between two different requests, after a brief first search without
    /// a new error.
    ResumedPair(Reverse<u32>),
    /// The first search of a race between two different requests of one test.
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
        matches!(
            self,
            Priority::Fixes(_) | Priority::Resumed(_) | Priority::ResumedPair(_)
        )
    }
}

/// The position in the queue and the time limits of an entry that a worker thread has taken from
/// it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Assignment {
    pub(crate) position: Position,
    priority: Priority,
    start: Instant,
    /// Whether a race stops after the few orders that expose most races, and tries no fixes.
    pub(crate) is_brief: bool,
    /// The time at which the work must stop, if the scan has a budget.
    pub(crate) deadline: Option<Instant>,
    /// The time at which a race stops and is queued again, so that other requests get their first
    /// race. It is `None` if no other request is waiting for that.
    pub(crate) slice_end: Option<Instant>,
}

impl Assignment {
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
    /// The order in which the work from the current run of the tests is executed.
    pub(crate) order: Order,
    /// The number of tests whose work the current run of the test suite has yet to add.
    pub(crate) tests_left: usize,
    /// Whether the last run of the tests has ended, so that no further test will add work.
    pub(crate) is_closed: bool,
    /// The first error that has ended the scan.
    pub(crate) failure: Option<Failure>,
}

impl Queue {
    pub(crate) fn new(budget: Option<Duration>) -> Queue {
        Queue {
            budget,
            ..Queue::default()
        }
    }

    /// Adds the races and probes of a test. Returns the range of their positions, which also covers
    /// any races that those probes will add.
    pub(crate) fn add(&mut self, all: impl Iterator<Item = Work>, wait: Wait) -> Range<Position> {
        let first = (self.planned, 0);
        self.tests_left = self.tests_left.saturating_sub(1);
        let mut all = Vec::from_iter(all.map(|work| (Queue::priority(&work), work)));
        if wait == Wait::ForEnd {
            all.sort_by_key(|(priority, _)| *priority);
        }
        let is_urgent = self.order == Order::AsPlanned || wait == Wait::ForEnd;
        for (usual, work) in all {
            let priority = if is_urgent {
                usual.min(Priority::Urgent(0))
            } else {
                usual
            };
            self.insert(priority, (self.planned, 0), work);
            self.planned += 1;
        }
        first..(self.planned, 0)
    }

    /// Returns the priority that new work gets if it may be postponed until later tests have added
    /// theirs.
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
            Work::Race(spec) => Priority::Urgent(spec.requests[0].role.rank.unwrap_or_default()),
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

    fn urgent(&self) -> impl Iterator<Item = (Position, &Work)> {
        let urgent = self
            .waiting
            .range(..(Priority::Urgent(usize::MAX), (self.planned, 0)));
        urgent.map(|((_, position), work)| (*position, work))
    }

    /// Returns whether the test suite must still wait before it continues after a test. `added` has
    /// the positions of that test's work, and `wait` says what the suite is waiting for.
    pub(crate) fn blocks_test(&self, added: &Range<Position>, wait: Wait, workers: usize) -> bool {
        let urgent = self.urgent().map(|(position, _)| position);
        let running = self.running.iter().copied();
        match wait {
            Wait::ForEnd => urgent.chain(running).any(|at| added.contains(&at)),
            Wait::ForStart => urgent.count() > workers,
            Wait::Never => false,
        }
    }

    /// Returns whether an idle worker must wait before it calls [`start`](Self::start).
    pub(crate) fn blocks_worker(&self) -> bool {
        if self.waiting.is_empty() {
            !self.is_closed || !self.running.is_empty()
        } else {
            self.tests_left > 0 && self.urgent().next().is_none()
        }
    }

    fn spent(&self, now: Instant) -> Duration {
        self.spent + self.busy_since.map_or(Duration::ZERO, |since| now - since)
    }

    pub(crate) fn budget_left(&self, now: Instant) -> Option<Duration> {
        Some(self.budget?.saturating_sub(self.spent(now)))
    }

    /// Takes the work with the highest priority, if any is left.
    pub(crate) fn start(&mut self, now: Instant) -> Option<(Work, Assignment)> {
        let ((priority, position), work) = self.waiting.pop_first()?;
        self.running.insert(position);
        self.busy_since.get_or_insert(now);
        let budget = self.budget.map(|all| match (&work, priority) {
            (Work::Probe(_), Priority::Urgent(_)) if self.order == Order::CopiesFirst => {
                all / EARLY_PROBES_DIVISOR
            }
            _ => all,
        });
        let left = budget.map(|budget| budget.saturating_sub(self.spent(now)));
        let is_awaited = self.urgent().any(|(_, work)| matches!(work, Work::Race(_)));
        let is_first_search = matches!(priority, Priority::Urgent(_) | Priority::Yielded(_));
        let is_brief = self.order == Order::CopiesFirst && left.is_some() && is_first_search;
        let assignment = Assignment {
            position,
            priority,
            start: now,
            is_brief,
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

    fn end(&mut self, ended: Assignment, now: Instant) {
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
        let could_yield = ended.slice_end.is_some() && !ended.is_overdue(now);
        let priority = match report.coverage {
            Coverage::Complete | Coverage::Skipped(_) => return,
            Coverage::CutShort(Reason::OutOfTime) if could_yield => {
                Priority::Yielded(self.finished)
            }
            _ if report.has_new_finding() => Priority::Fixes(Reverse(self.finished)),
            _ if spec.is_pair() => Priority::ResumedPair(Reverse(self.finished)),
            _ => Priority::Resumed(self.finished),
        };
        let has_room = !spec.holds_process()
            || !priority.is_resumed()
            || self.count(Priority::is_resumed) < MAX_RESUMED;
        if ended.is_brief && has_room {
            self.insert(priority, ended.position, Work::Race(spec));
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
            tests_left: self.tests_left,
            estimate: estimate.filter(|_| self.tests_left == 0),
            budget_left: self.budget_left(now),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
