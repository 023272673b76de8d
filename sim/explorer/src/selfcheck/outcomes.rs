//! Everything that an exploration can come to: what a test compares to see that a reduction loses
//! nothing.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::database::BoxedEngine;
use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::symmetry::Symmetry;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::hash::mix;
use rowlock_engine::database::Abstraction;

/// What all interleavings together come to.
#[derive(Clone, Debug, Default)]
pub struct OutcomeSet {
    /// Distinct states; of an enumeration, the number of runs.
    pub states: u64,
    /// Steps taken.
    pub transitions: u64,
    /// The states in which nothing is left to do, by hash (of the state of the server, of which
    /// processes crashed and which wait for ever, whichever of several identical ones it is), each
    /// with a schedule in words.
    pub terminal: BTreeMap<u128, Vec<String>>,
    /// The same, with identical processes told apart.
    pub exact: BTreeSet<u128>,
    /// Properties that are violated somewhere, each with a schedule in words.
    pub violated: BTreeMap<String, Vec<String>>,
}

impl OutcomeSet {
    /// What this survey has found and `other` has not, with a schedule that leads there.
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
            .map(|(hash, path)| (format!("the end {hash:032x}"), path));
        let (what, path) = violation.or(terminal)?;
        Some(format!("{what} is lost:\n  {}", path.join("\n  ")))
    }
}

impl GlobalState {
    /// What a state in which nothing is left to do comes to. Histories are left out: their numbers
    /// depend on the order of the search.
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

    /// What `look` sees of the server if the order of rows and the time do not count as long as nobody has
    /// seen them.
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

    /// A schedule for a person.
    pub(crate) fn describe_path(&self, path: &[Choice]) -> Vec<String> {
        path.iter().map(|choice| self.describe(*choice)).collect()
    }
}

/// What runs come to, by the state in which they end: runs that know no other state end in the same few again and
/// again, and leaving out the order of rows takes each time a look at everything.
#[derive(Debug, Default)]
pub(crate) struct OutcomeHasher {
    /// By fingerprint and version of the rules.
    cache: FxHashMap<(u128, u64), (u128, u128)>,
}

impl OutcomeHasher {
    /// Hashes of the present end as in [`Survey::terminal`] and [`Survey::exact`].
    pub(crate) fn hashes(&mut self, global: &mut GlobalState) -> (u128, u128) {
        let state = (global.fingerprint(), global.db.rules_version());
        let known = self.cache.entry(state);
        *known.or_insert_with(|| (Symmetry::canonical_outcome(global), global.outcome_hash()))
    }
}

/// Events of one run after which an enumeration gives up: the program has a loop.
const DEPTH_MAX: usize = 100;

/// Runs every interleaving from beginning to end, without remembering any state: slow, and an
/// independent judge of the search.
pub(crate) struct Enumeration<'a> {
    pub(crate) global: &'a mut GlobalState,
    pub(crate) checks: &'a mut PropertyChecker,
    /// Steps after which it gives up.
    pub(crate) transitions_max: u64,
    pub(crate) outcomes: OutcomeSet,
    pub(crate) hasher: OutcomeHasher,
    pub(crate) path: Vec<Choice>,
}

impl Enumeration<'_> {
    /// All runs from the present state; `None` if there are too many.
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
            // What was found until then follows other rules.
            self.global.undo_to(mark);
            self.outcomes = OutcomeSet::default();
            self.path.clear();
        };
        match found {
            Ok(true) => Ok(Some(self.outcomes)),
            Ok(false) => Ok(None),
            Err(PathAbort::Error(error)) => Err(error),
            Err(PathAbort::Unsupported(what)) => Err(ExploreError::Unsupported(what)),
            Err(PathAbort::Violation { .. }) => unreachable!("violations are noted"),
        }
    }

    /// How many steps all runs from the present state take together; `None` if there are too many, so that none
    /// need be run. Of each state that is `known` it is asked once; `None` while it is on the path.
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
        // A state in which a property is violated is one like others.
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

    /// Whether nothing is violated; other flaws are errors.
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
