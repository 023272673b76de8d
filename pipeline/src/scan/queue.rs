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

/// The maximum number of [deferred](Priority::is_deferred) races, if they hold a paused process.
const MAX_DEFERRED: usize = 200;

/// The same maximum for the extra races and the late probes together.
const MAX_EXTRAS: usize = 100;

/// The part of a budget during which the probes of tests that cannot wait may run: the first quarter.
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

/// Identifies a race or a probe, in the order of planning. The probe at `(7, 0)` leads to the races at
/// `(7, 1)`, `(7, 2)` and so on.
pub(super) type Position = (usize, usize);

/// An entry of the queue.
pub(super) enum Work {
    Race(RaceSpec),
    Probe(ProbeSpec),
}

/// The order of work, from first to last. Work of equal priority runs in the order of its positions.
/// The number in a variant is the value of [`Queue::finished`] after the brief search of the race.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// Work that runs while the tests are running. Without a budget, all work does.
    Urgent,
    /// A slow race that has used up its time slice before the end of its brief search.
    Yielded(u32),
    /// A race whose brief search has a finding. Its fixes are worth more than further orders of other races.
    Fixes(Reverse<u32>),
    /// The full search of a request against itself.
    Resumed(u32),
    /// The full search of two different requests.
    ResumedPair(Reverse<u32>),
    /// A race of two different requests that has had no brief search.
    Pair,
    /// A race that is not [plain](rowlock_reports::scan::Basis::is_plain).
    Extra,
    LateProbe,
}

impl Priority {
    /// Returns whether it is that of a full search that waits for all brief ones, and precedes the extra races.
    fn is_deferred(self) -> bool {
        use Priority::{Fixes, Pair, Resumed, ResumedPair};
        matches!(self, Fixes(_) | Resumed(_) | ResumedPair(_) | Pair)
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
    /// The work that will never run, until the caller takes it for the report.
    pub(super) cancelled: Vec<(Position, Work, Reason)>,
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
    /// The time that the remaining tests will take, with their races, if that is known.
    pub(super) tests_time: Option<Duration>,
    /// Whether the tests have ended.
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
        for work in all {
            let position = (self.planned, 0);
            self.planned += 1;
            let (Work::Race(spec) | Work::Probe(ProbeSpec { spec, .. })) = &work;
            let priority = match work {
                _ if self.budget.is_none() || wait == Wait::ForEnd => Priority::Urgent,
                Work::Probe(_) => Priority::LateProbe,
                Work::Race(_) if !spec.race.basis.is_plain() => Priority::Extra,
                Work::Race(_) if spec.is_pair() => Priority::Pair,
                Work::Race(_) => Priority::Urgent,
            };
            if self.has_room(priority, spec) || (priority == Priority::Extra && self.evict_probe())
            {
                self.insert(priority, position, work);
            } else {
                self.cancelled.push((position, work, Reason::CrowdedOut));
            }
        }
        first..(self.planned, 0)
    }

    fn insert(&mut self, priority: Priority, position: Position, work: Work) {
        if self.failure.is_some() {
            self.cancelled.push((position, work, Reason::Interrupted));
        } else {
            self.waiting.insert((priority, position), work);
        }
    }

    fn count(&self, is_counted: impl Fn(Priority) -> bool) -> usize {
        self.waiting.keys().filter(|key| is_counted(key.0)).count()
    }

    fn urgent(&self) -> impl Iterator<Item = (Position, &Work)> {
        let urgent = self.waiting.range(..(Priority::Urgent, (self.planned, 0)));
        urgent.map(|((_, position), work)| (*position, work))
    }

    fn has_room(&self, priority: Priority, spec: &RaceSpec) -> bool {
        match priority {
            _ if !spec.holds_process() => true,
            Priority::Urgent | Priority::Yielded(_) => true,
            _ if priority.is_deferred() => self.count(Priority::is_deferred) < MAX_DEFERRED,
            _ => self.count(|other| other >= Priority::Extra) < MAX_EXTRAS,
        }
    }

    /// Cancels the last late probe. Returns whether there was one.
    fn evict_probe(&mut self) -> bool {
        let last = self.waiting.last_entry();
        let Some(probe) = last.filter(|entry| entry.key().0 == Priority::LateProbe) else {
            return false;
        };
        let ((_, position), work) = probe.remove_entry();
        self.cancelled.push((position, work, Reason::CrowdedOut));
        true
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
        let may_get_more = self.waiting.is_empty() && !self.running.is_empty();
        self.urgent().next().is_none() && (!self.is_closed || may_get_more)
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
            (Work::Probe(_), Priority::Urgent) => all / EARLY_PROBES_DIVISOR,
            _ => all,
        });
        let left = budget.map(|budget| budget.saturating_sub(self.spent(now)));
        let is_awaited = self.urgent().any(|(_, work)| matches!(work, Work::Race(_)));
        let assignment = Assignment {
            position,
            priority,
            start: now,
            is_brief: left.is_some() && matches!(priority, Priority::Urgent | Priority::Yielded(_)),
            deadline: left.map(|left| now + left),
            // Most races take far less than an equal share, and the first one has to start the servers.
            slice_end: left.filter(|_| is_awaited).map(|left| now + left / 2),
        };
        Some((work, assignment))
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
        if ended.is_brief && self.has_room(priority, &spec) {
            self.insert(priority, ended.position, Work::Race(spec));
        }
    }

    /// Ends the scan, and cancels all work that has not started.
    pub(super) fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        for ((_, position), work) in std::mem::take(&mut self.waiting) {
            self.cancelled.push((position, work, Reason::Interrupted));
        }
    }

    pub(super) fn progress(&self, workers: usize, now: Instant) -> ScanProgress {
        let left = self.waiting.len() + self.running.len();
        let mean = self.finished_time.checked_div(self.finished);
        let estimate = mean.map(|mean| mean * left.div_ceil(workers) as u32);
        let races = estimate.into_iter().chain(self.budget_left(now)).min();
        let tests = self.is_closed.then_some(Duration::ZERO).or(self.tests_time);
        ScanProgress {
            done: self.planned - left,
            begun: self.count(|other| other.is_deferred() && other != Priority::Pair),
            planned: self.planned,
            remaining: races.zip(tests).map(|(races, tests)| races + tests),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
