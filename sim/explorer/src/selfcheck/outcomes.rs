//! Collects all outcomes of an exploration. Tests compare these sets to check that a reduction
//! loses no behavior.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::database::{Abstraction, BoxedEngine};
use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::symmetry::Symmetry;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::hash::mix;

/// The terminal states and violations of all interleavings.
#[derive(Clone, Debug, Default)]
pub struct OutcomeSet {
    /// The number of distinct states, or of executions for a stateless search.
    pub states: u64,
    /// The number of transitions taken.
    pub transitions: u64,
    /// The terminal states, each with a readable schedule. The key hashes the server state and
    /// which processes crashed or are blocked forever, up to a permutation of identical processes.
    pub terminal: BTreeMap<u128, Vec<String>>,
    /// The hashes of the terminal states, with identical processes distinguished.
    pub exact: BTreeSet<u128>,
    /// The violated properties, each with a readable schedule.
    pub violated: BTreeMap<String, Vec<String>>,
}

impl OutcomeSet {
    /// Describes an outcome that is in this set but not in `other`, with a schedule that reaches
    /// it.
    pub fn missing_in(&self, other: &OutcomeSet) -> Option<String> {
        let violation = self
            .violated
            .iter()
            .find(|(property, _)| !other.violated.contains_key(*property))
            .map(|(property, path)| (format!("the violation of `{property}`"), path));
        let terminal = self
            .terminal
            .iter()
            .find(|(hash, _)| !other.terminal.contains_key(*hash))
            .map(|(hash, path)| (format!("the terminal state {hash:032x}"), path));
        let (what, path) = violation.or(terminal)?;
        Some(format!("{what} is lost:\n  {}", path.join("\n  ")))
    }
}

impl GlobalState {
    /// Hashes a terminal state. Process histories are omitted, because their ids depend on the
    /// search order.
    pub(crate) fn outcome_hash(&mut self) -> u128 {
        let server = self.with_abstraction(|db| db.fingerprint());
        let mut sum = mix(1, server as u64, (server >> 64) as u64);
        for (at, process) in self.processes.iter().enumerate() {
            sum = sum.wrapping_add(mix(2, at as u64, process.phase as u64));
        }
        for (at, state) in self.monitor_states.iter().enumerate() {
            sum = sum.wrapping_add(mix(3, at as u64, u64::from(*state)));
        }
        sum
    }

    /// Calls `inspect` on the server with row order and absolute time abstracted away, unless they
    /// have been observed.
    pub(crate) fn with_abstraction<R>(&mut self, inspect: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        let (order, clock) = (self.db.row_order(), self.db.clock_abstraction());
        if order == Abstraction::ExactTracked {
            self.db.set_row_order(Abstraction::UntilObserved);
        }
        if clock == Abstraction::ExactTracked {
            self.db.set_clock_abstraction(Abstraction::UntilObserved);
        }
        let result = inspect(&mut self.db);
        self.db.set_row_order(order);
        self.db.set_clock_abstraction(clock);
        result
    }

    /// Describes each choice of a path in readable form.
    pub(crate) fn describe_path(&self, path: &[Choice]) -> Vec<String> {
        path.iter().map(|choice| self.describe(*choice)).collect()
    }
}

/// Caches the outcome hashes of terminal states. A stateless search reaches the same few terminal
/// states repeatedly, and abstracting row order takes a full pass over the database each time.
#[derive(Debug, Default)]
pub(crate) struct OutcomeHasher {
    /// Keyed by fingerprint and rules version.
    cache: FxHashMap<(u128, u64), (u128, u128)>,
}

impl OutcomeHasher {
    /// Returns the hashes of the current terminal state for [`OutcomeSet::terminal`] and
    /// [`OutcomeSet::exact`].
    pub(crate) fn hashes(&mut self, global: &mut GlobalState) -> (u128, u128) {
        let state = (global.fingerprint(), global.db.rules_version());
        let known = self.cache.entry(state);
        *known.or_insert_with(|| (Symmetry::canonical_outcome(global), global.outcome_hash()))
    }
}

/// The maximum number of events per execution. A longer execution indicates a loop in the program.
const DEPTH_MAX: usize = 100;

/// Runs every interleaving from start to finish, without merging states. This is slow, but gives an
/// independent check of the search.
pub(crate) struct Enumeration<'a> {
    pub(crate) global: &'a mut GlobalState,
    pub(crate) checks: &'a mut PropertyChecker,
    /// The maximum number of transitions.
    pub(crate) transitions_max: u64,
    pub(crate) outcomes: OutcomeSet,
    pub(crate) hasher: OutcomeHasher,
    pub(crate) path: Vec<Choice>,
}

impl Enumeration<'_> {
    /// Runs all executions from the current state. Returns `None` if there are too many.
    pub(crate) fn run(mut self) -> Result<Option<OutcomeSet>, ExploreError> {
        let found = loop {
            let rules = self.global.db.rules_version();
            let mark = self.global.mark();
            let found = match self.count_transitions(0, &mut FxHashMap::default()) {
                Ok(Some(_)) => self.run_executions(None),
                Ok(None) => Ok(false),
                Err(abort) => Err(abort),
            };
            if self.global.db.rules_version() == rules {
                break found;
            }
            // The engine's rules changed, so the outcomes found so far are stale.
            self.global.undo_to(mark);
            self.outcomes = OutcomeSet::default();
            self.path.clear();
        };
        match found {
            Ok(true) => Ok(Some(self.outcomes)),
            Ok(false) => Ok(None),
            Err(PathAbort::Error(error)) => Err(error),
            Err(PathAbort::Unsupported(what)) => Err(ExploreError::Unsupported(what)),
            Err(PathAbort::Violation { .. }) => {
                unreachable!("violations are recorded, not propagated")
            }
        }
    }

    /// Counts the transitions of all executions from the current state, or returns `None` if there
    /// are too many to run. `known` caches the count of each state, and holds `None` while the
    /// state is on the path.
    fn count_transitions(
        &mut self,
        depth: usize,
        known: &mut FxHashMap<u128, Option<u64>>,
    ) -> Result<Option<u64>, PathAbort> {
        if depth > DEPTH_MAX {
            return Ok(None);
        }
        let state = self.global.fingerprint();
        if let Some(steps) = known.insert(state, None) {
            known.insert(state, steps);
            return Ok(steps);
        }
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        let mut sum = choices.len() as u64;
        for choice in choices {
            let mark = self.global.mark();
            let subtree = match self.global.apply(choice) {
                Ok(()) => self.count_transitions(depth + 1, known)?,
                Err(PathAbort::Violation { .. }) => Some(0),
                Err(abort) => return Err(abort),
            };
            self.global.undo_to(mark);
            sum += subtree.unwrap_or(u64::MAX / 2);
            if sum > self.transitions_max {
                return Ok(None);
            }
        }
        known.insert(state, Some(sum));
        Ok(Some(sum))
    }

    fn run_executions(&mut self, committed: Option<u64>) -> Result<bool, PathAbort> {
        let mut choices = Vec::new();
        // Continue past a state that violates a property.
        self.record_violation(|this| this.checks.check_after_step(this.global, committed))?;
        let work = self.global.choices(&mut choices);
        if !work && !GlobalState::may_advance(&choices) {
            self.outcomes.states += 1;
            let (hash, exact) = self.hasher.hashes(self.global);
            self.outcomes.exact.insert(exact);
            let (global, path) = (&*self.global, &self.path);
            let known = self.outcomes.terminal.entry(hash);
            known.or_insert_with(|| global.describe_path(path));
            self.record_violation(|this| {
                this.checks
                    .check_terminal(this.global)
                    .map(|_: TerminalKind| ())
            })?;
        }
        for choice in choices {
            self.outcomes.transitions += 1;
            if self.outcomes.transitions > self.transitions_max || self.path.len() > DEPTH_MAX {
                return Ok(false);
            }
            let mark = self.global.mark();
            let committed = self.global.db.committed_version();
            self.path.push(choice);
            let continues = self.record_violation(|this| this.global.apply(choice))?;
            let complete = !continues || self.run_executions(Some(committed))?;
            self.global.undo_to(mark);
            self.path.pop();
            if !complete {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Runs `step` and records a violation if it reports one. Returns whether there was none, and
    /// propagates other errors.
    fn record_violation(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<(), PathAbort>,
    ) -> Result<bool, PathAbort> {
        match step(self) {
            Ok(()) => Ok(true),
            Err(PathAbort::Violation { property, .. }) => {
                let (global, path) = (&*self.global, &self.path);
                let known = self.outcomes.violated.entry(property);
                known.or_insert_with(|| global.describe_path(path));
                Ok(false)
            }
            Err(abort) => Err(abort),
        }
    }
}
