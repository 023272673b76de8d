//! Decides which race or probe runs next, and how much of the time budget it gets.
//!
//! The queue is plain data, and never reads the clock. Its threads are in [`workers`](super::workers).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use rowlock_reports::scan::{Coverage, RaceReport, Reason};

use super::ScanProgress;
use super::spec::{ProbeSpec, RaceSpec};
use crate::run::Failure;

/// The maximum number of races that wait for their full search after a brief one, if they hold a paused process.
const MAX_RESUMED: usize = 200;

/// Under [`Order::BriefCopiesFirst`], the probes of tests that cannot wait may run in the first quarter of a budget.
const EARLY_PROBES_DIVISOR: u32 = 4;

/// How long the test suite waits after it has added the races of a test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Until the races of the test are over.
    ForEnd,
    /// Until they are about to start, so that the tokens of the test do not expire.
    ForStart,
    /// Not at all.
    Never,
}

/// The order in which the work of a pass runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Order {
    /// All work runs in the order of planning, so no request has to wait for long.
    #[default]
    AsPlanned,
    /// Each request races against a copy of itself. Pairs and probes wait until the pass has no tests left.
    CopiesFirst,
    /// Like `CopiesFirst`, but under a budget those races begin with a [brief](Assignment::is_brief) search,
    /// and their full searches wait too. That repeats some runs, and pays if the budget is too short for all.
    BriefCopiesFirst,
}

/// Identifies a race or a probe, in the order of planning. The probe at `(7, 0)` leads to the races at
/// `(7, 1)`, `(7, 2)` and so on.
pub(super) type Position = (usize, usize);

/// An entry of the queue.
pub(super) enum Work {
    Race(RaceSpec),
    Probe(ProbeSpec),
}

/// The order of work, from first to last. Work of equal priority runs in the order of its positions.
/// The number in each later variant is the value of [`Queue::finished`] after the brief search of the race.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// Work that runs while the tests are running, by the [rank](super::capture::Role::rank) of its request.
    Urgent(usize),
    /// A slow race that has used up its time slice before the end of its brief search.
    Yielded(u32),
    /// A race whose brief search has a finding. Its fixes are worth more than further orders of other races.
    Fixes(Reverse<u32>),
    /// The full search of a request against itself.
    Resumed(u32),
    /// The full search of two different requests.
    ResumedPair(Reverse<u32>),
    /// A probe under a budget that is expected to suffice, and the races that it leads to.
    Probe,
    /// A race of two different requests that has had no brief search.
    Pair,
    /// A race that is not [plain](rowlock_reports::scan::Basis::is_plain).
    Extra,
    LateProbe,
}

impl Priority {
    /// Returns whether it is that of a full search that follows a brief one.
    fn is_resumed(self) -> bool {
        matches!(
            self,
            Priority::Fixes(_) | Priority::Resumed(_) | Priority::ResumedPair(_)
        )
    }
}

/// The position and the limits of a race or a probe that a worker has taken from the queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assignment {
    pub(super) position: Position,
    priority: Priority,
    start: Instant,
    /// Whether a race stops after the few orders that expose most races, and tries no fixes.
    pub(super) is_brief: bool,
    /// The time at which the work must stop, if the scan has a budget.
    pub(super) deadline: Option<Instant>,
    /// The time at which a race yields, if other requests are waiting for their first race.
    pub(super) slice_end: Option<Instant>,
}

impl Assignment {
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|end| end <= now)
    }
}

/// The races and the probes that have not ended.
#[derive(Default)]
pub(super) struct Queue {
    waiting: BTreeMap<(Priority, Position), Work>,
    running: BTreeSet<Position>,
    /// The work that a failure has kept from running, until the caller takes it for the report.
    pub(super) cancelled: Vec<(Position, Work)>,
    /// The number of races and probes that have been added.
    planned: usize,
    /// The number of assignments that have ended.
    finished: u32,
    /// The sum of their durations.
    finished_time: Duration,
    /// The time for which work may run.
    budget: Option<Duration>,
    /// The time during which any work has been running, up to `busy_since`.
    spent: Duration,
    busy_since: Option<Instant>,
    /// The longest time that a worker has taken to start its database server. The budget has grown by it.
    startup: Duration,
    /// The order of the current pass.
    pub(super) order: Order,
    /// The number of tests that the current pass has yet to add.
    pub(super) tests_left: usize,
    /// Whether the last pass has ended.
    pub(super) is_closed: bool,
    /// The first error that has ended the scan.
    pub(super) failure: Option<Failure>,
}

impl Queue {
    pub(super) fn new(budget: Option<Duration>) -> Queue {
        Queue {
            budget,
            ..Queue::default()
        }
    }

    /// Adds the work of a test, and returns the positions of that work and of the races that it may lead to.
    pub(super) fn add(&mut self, all: impl Iterator<Item = Work>, wait: Wait) -> Range<Position> {
        let first = (self.planned, 0);
        self.tests_left = self.tests_left.saturating_sub(1);
        let mut all = Vec::from_iter(all.map(|work| (self.priority(&work), work)));
        if wait == Wait::ForEnd {
            all.sort_by_key(|(priority, _)| *priority);
        }
        let is_urgent = self.order == Order::AsPlanned || wait == Wait::ForEnd;
        for (usual, work) in all {
            let priority = if is_urgent {
                Priority::Urgent(0)
            } else {
                usual
            };
            self.insert(priority, (self.planned, 0), work);
            self.planned += 1;
        }
        first..(self.planned, 0)
    }

    /// Returns the priority of new work if it can wait for the work of later tests.
    fn priority(&self, work: &Work) -> Priority {
        match work {
            // A new quota shows only at its limit, so the many pairs must not use up the time for that.
            Work::Probe(_) if self.order == Order::CopiesFirst && self.budget.is_some() => {
                Priority::Probe
            }
            Work::Probe(_) => Priority::LateProbe,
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

    /// Returns whether the test that has `added` some work must still wait.
    pub(super) fn blocks_test(&self, added: &Range<Position>, wait: Wait, workers: usize) -> bool {
        let urgent = self.urgent().map(|(position, _)| position);
        let running = self.running.iter().copied();
        match wait {
            Wait::ForEnd => urgent.chain(running).any(|at| added.contains(&at)),
            Wait::ForStart => urgent.count() > workers,
            Wait::Never => false,
        }
    }

    /// Returns whether an idle worker must wait before it calls [`start`](Self::start).
    pub(super) fn blocks_worker(&self) -> bool {
        if self.waiting.is_empty() {
            !self.is_closed || !self.running.is_empty()
        } else {
            self.tests_left > 0 && self.urgent().next().is_none()
        }
    }

    fn spent(&self, now: Instant) -> Duration {
        self.spent + self.busy_since.map_or(Duration::ZERO, |since| now - since)
    }

    pub(super) fn budget_left(&self, now: Instant) -> Option<Duration> {
        Some(self.budget?.saturating_sub(self.spent(now)))
    }

    /// Takes the work with the highest priority, if any is left.
    pub(super) fn start(&mut self, now: Instant) -> Option<(Work, Assignment)> {
        let ((priority, position), work) = self.waiting.pop_first()?;
        self.running.insert(position);
        self.busy_since.get_or_insert(now);
        let budget = self.budget.map(|all| match (&work, priority) {
            (Work::Probe(_), Priority::Urgent(_)) if self.order == Order::BriefCopiesFirst => {
                all / EARLY_PROBES_DIVISOR
            }
            _ => all,
        });
        let left = budget.map(|budget| budget.saturating_sub(self.spent(now)));
        let is_awaited = self.urgent().any(|(_, work)| matches!(work, Work::Race(_)));
        let is_first_search = matches!(priority, Priority::Urgent(_) | Priority::Yielded(_));
        let is_brief = self.order == Order::BriefCopiesFirst && left.is_some() && is_first_search;
        let assignment = Assignment {
            position,
            priority,
            start: now,
            is_brief,
            deadline: left.map(|left| now + left),
            // Most races take far less than an equal share, and the first one has to create the tables.
            slice_end: left
                .filter(|_| is_brief && is_awaited)
                .map(|left| now + left / 2),
        };
        Some((work, assignment))
    }

    /// Gives back the time in which a race has started its server. The most useful race comes first, and under
    /// a short budget it would otherwise yield before its first run. Workers start their servers side by side.
    pub(super) fn excuse_startup(&mut self, assignment: &mut Assignment, startup: Duration) {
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

    /// Ends a probe, and adds the races that it has led to. They precede the later probes.
    pub(super) fn end_probe(&mut self, ended: Assignment, specs: Vec<RaceSpec>, now: Instant) {
        self.end(ended, now);
        self.planned += specs.len();
        let priority = ended.priority.min(Priority::Extra);
        for (spec, number) in specs.into_iter().zip(1..) {
            self.insert(priority, (ended.position.0, number), Work::Race(spec));
        }
    }

    /// Ends a race, and adds it again if a brief search has left orders to try.
    pub(super) fn end_race(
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
    pub(super) fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        for ((_, position), work) in std::mem::take(&mut self.waiting) {
            self.cancelled.push((position, work));
        }
    }

    pub(super) fn progress(&self, workers: usize, now: Instant) -> ScanProgress {
        let left = self.waiting.len() + self.running.len();
        let mean = self.finished_time.checked_div(self.finished);
        let estimate = mean.map(|mean| mean * left.div_ceil(workers) as u32);
        let estimate = estimate.filter(|_| self.tests_left == 0);
        ScanProgress {
            done: self.planned - left,
            begun: self.count(Priority::is_resumed),
            planned: self.planned,
            tests_left: self.tests_left,
            remaining: estimate.into_iter().chain(self.budget_left(now)).min(),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
