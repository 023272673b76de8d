//! Iterative delay bounding: schedules with few delays are explored first.
//!
//! A delay-bounded scheduler (Emmi, Qadeer, Rakamaric, POPL 2011) keeps running the process that
//! ran last, or the next one in order if that process is blocked. Skipping an enabled process costs
//! one delay, as does a fault or an unnecessary clock advance. A small bound admits few schedules
//! but finds most bugs. The bound increases from 0 to 3, and an exhaustive search follows.
//!
//! The search stores the largest remaining budget with which it has reached each state, and
//! revisits the state if it arrives with more. The process that ran last is part of the state here.

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use super::dfs::{OnProgress, Progress};
use crate::property::check::PropertyChecker;
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort};

/// The number of states between progress reports.
const REPORT_EVERY: u64 = 1_024;

/// The delay bounds that are tried before the exhaustive search.
pub(crate) const BOUNDS: std::ops::RangeInclusive<u32> = 0..=3;

/// The result of a delay-bounded search.
pub(crate) enum BoundedResult {
    /// No violation was found within the bound.
    NoViolation,
    /// The choices that lead to a violation.
    Violated(Vec<Choice>),
    /// The described resource limit was reached.
    Stopped(String),
}

/// A delay-bounded depth-first search.
pub(crate) struct DelayBoundedSearch<'a> {
    pub(crate) global: &'a mut GlobalState,
    pub(crate) checks: &'a mut PropertyChecker,
    pub(crate) states_max: u64,
    pub(crate) depth_max: u32,
    memory_max: u64,
    /// The largest remaining delay budget seen, keyed by fingerprint and the process that ran last.
    best_budget: FxHashMap<(u128, usize), u32>,
    pub(crate) transitions: u64,
}

/// A state on the search stack.
struct Frame {
    mark: crate::state::global::GlobalMark,
    choices: Vec<(Choice, u32)>,
    next: usize,
    remaining: u32,
    last_process: usize,
    taken: Option<Choice>,
}

impl<'a> DelayBoundedSearch<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        limits: &rowlock_model::verdict::Limits,
    ) -> DelayBoundedSearch<'a> {
        DelayBoundedSearch {
            global,
            checks,
            states_max: limits.states,
            depth_max: limits.depth,
            memory_max: limits.memory_bytes,
            best_budget: FxHashMap::default(),
            transitions: 0,
        }
    }

    /// Returns the number of visited states. States that differ in the process that ran last count
    /// separately.
    pub(crate) fn states(&self) -> u64 {
        self.best_budget.len() as u64
    }

    /// Explores all schedules with at most `bound` delays, then restores the global state.
    pub(crate) fn run(
        &mut self,
        bound: u32,
        progress: &mut OnProgress<'_>,
    ) -> Result<BoundedResult, PathAbort> {
        loop {
            self.best_budget.clear();
            let (mark, observed) = (self.global.mark(), self.global.observation_count());
            let found = self.search(bound, mark, progress);
            self.global.undo_to(mark);
            let has_failed = matches!(
                found,
                Ok(BoundedResult::Violated(_)) | Err(PathAbort::Unsupported(_))
            );
            if !has_failed || self.global.observation_count() == observed {
                return found;
            }
        }
    }

    fn search(
        &mut self,
        bound: u32,
        mark: crate::state::global::GlobalMark,
        progress: &mut OnProgress<'_>,
    ) -> Result<BoundedResult, PathAbort> {
        let mut stack: Vec<Frame> = Vec::new();
        // No process has run yet, so start with process 0.
        match self.enter(mark, None, bound, 0)? {
            Some(frame) => stack.push(frame),
            None => return Ok(BoundedResult::Violated(Vec::new())),
        }
        while let Some(frame) = stack.last_mut() {
            let Some((choice, cost)) = frame.choices.get(frame.next).copied() else {
                let done = stack.pop();
                if let Some(done) = done.filter(|_| !stack.is_empty()) {
                    self.global.undo_to(done.mark);
                }
                continue;
            };
            frame.next += 1;
            frame.taken = Some(choice);
            let Some(remaining) = frame.remaining.checked_sub(cost) else {
                continue;
            };
            let last = self.global.process_of(choice).unwrap_or(frame.last_process);
            let mark = self.global.mark();
            let committed = self.global.db.committed_version();
            self.transitions += 1;
            let violated = match self.global.apply(choice) {
                Ok(()) => {
                    let key = (self.global.fingerprint(), last);
                    let best = self.best_budget.get(&key).copied();
                    if best.is_some_and(|best| best >= remaining) {
                        self.global.undo_to(mark);
                        continue;
                    }
                    self.best_budget.insert(key, remaining);
                    match self.enter(mark, Some(committed), remaining, last)? {
                        Some(frame) => {
                            stack.push(frame);
                            false
                        }
                        None => true,
                    }
                }
                Err(PathAbort::Violation { .. }) => true,
                Err(abort) => return Err(abort),
            };
            if violated {
                let path = stack.iter().filter_map(|frame| frame.taken).collect();
                return Ok(BoundedResult::Violated(path));
            }
            if let Some(limit) = self.check_limits(stack.len(), progress) {
                return Ok(BoundedResult::Stopped(limit));
            }
        }
        Ok(BoundedResult::NoViolation)
    }

    fn check_limits(&self, depth: usize, progress: &mut OnProgress<'_>) -> Option<String> {
        if self.states() >= self.states_max {
            return Some(format!("{} states", self.states()));
        }
        if depth as u64 > u64::from(self.depth_max) {
            return Some(format!("depth {}", self.depth_max));
        }
        if !self.states().is_multiple_of(REPORT_EVERY) {
            return None;
        }
        let report = Progress {
            states: self.states(),
            transitions: self.transitions,
            depth: depth as u32,
            executions: 0,
            memory_bytes: self.best_budget.capacity() as u64 * 56 + self.global.bytes(),
        };
        report.report(self.memory_max, progress)
    }

    /// Checks the current state and lists its choices with their cost in delays. Returns `None` if
    /// a property is violated.
    fn enter(
        &mut self,
        mark: crate::state::global::GlobalMark,
        committed: Option<u64>,
        remaining: u32,
        last: usize,
    ) -> Result<Option<Frame>, PathAbort> {
        let mut checked = self.checks.check_after_step(self.global, committed);
        let mut all = Vec::new();
        let work = self.global.choices(&mut all);
        if checked.is_ok() && !work && !GlobalState::may_advance(&all) {
            checked = self.checks.check_terminal(self.global).map(|_| ());
        }
        match checked {
            Ok(()) => {}
            Err(PathAbort::Violation { .. }) => return Ok(None),
            Err(abort) => return Err(abort),
        }
        let count = self.global.config.actors.len();
        let distance = |choice: &Choice| {
            let process = self.global.process_of(*choice).unwrap_or(last);
            (process + count - last) % count.max(1)
        };
        let mut choices: Vec<(Choice, u32)> = Vec::new();
        let mut works: Vec<Choice> = all.iter().copied().filter(|c| is_work(*c)).collect();
        works.sort_by_key(distance);
        let (mut cost, mut before) = (0, None);
        for choice in works {
            let process = distance(&choice);
            if before.is_some_and(|before| before != process) {
                cost += 1;
            }
            before = Some(process);
            choices.push((choice, cost));
        }
        let needed = u32::from(work);
        let others = all.iter().filter(|choice| !is_work(**choice));
        choices.extend(others.map(|choice| match choice {
            Choice::Advance(_) => (*choice, needed),
            _ => (*choice, 1),
        }));
        Ok(Some(Frame {
            mark,
            choices,
            next: 0,
            remaining,
            last_process: last,
            taken: None,
        }))
    }
}
