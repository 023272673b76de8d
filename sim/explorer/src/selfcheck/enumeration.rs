//! Collects the outcomes of an exploration by brute force, and compares sets of outcomes.

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::symmetry::Symmetry;
use crate::search::outcomes::OutcomeSet;
use crate::state::global::{GlobalState, PathAbort};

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
        let (description, path) = violation.or(terminal)?;
        Some(format!("{description} is lost:\n  {}", path.join("\n  ")))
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
            let rules = self.global.rules_version();
            let mark = self.global.mark();
            let found = match self.count_transitions(0, &mut FxHashMap::default()) {
                Ok(Some(_)) => self.run_executions(None),
                Ok(None) => Ok(false),
                Err(abort) => Err(abort),
            };
            if self.global.rules_version() == rules {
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
            Err(PathAbort::Unsupported(unsupported)) => Err(ExploreError::Unsupported(unsupported)),
            Err(PathAbort::Violation { .. }) => {
                unreachable!("violations are recorded, not propagated")
            }
        }
    }

    /// Counts the transitions of all executions from the current state, or returns `None` if there
    /// are too many to run. `cache` caches the count of each state, and holds `None` while the
    /// state is on the path.
    fn count_transitions(
        &mut self,
        depth: usize,
        cache: &mut FxHashMap<u128, Option<u64>>,
    ) -> Result<Option<u64>, PathAbort> {
        if depth > DEPTH_MAX {
            return Ok(None);
        }
        let state = self.global.fingerprint();
        if let Some(steps) = cache.insert(state, None) {
            cache.insert(state, steps);
            return Ok(steps);
        }
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        let mut sum = choices.len() as u64;
        for choice in choices {
            let mark = self.global.mark();
            let subtree = match self.global.apply(choice) {
                Ok(()) => self.count_transitions(depth + 1, cache)?,
                Err(PathAbort::Violation { .. }) => Some(0),
                Err(abort) => return Err(abort),
            };
            self.global.undo_to(mark);
            sum += subtree.unwrap_or(u64::MAX / 2);
            if sum > self.transitions_max {
                return Ok(None);
            }
        }
        cache.insert(state, Some(sum));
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
            let global = &*self.global;
            let path = &self.path;
            let entry = self.outcomes.terminal.entry(hash);
            entry.or_insert_with(|| global.describe_path(path));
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
                let global = &*self.global;
                let path = &self.path;
                let entry = self.outcomes.violated.entry(property.to_string());
                entry.or_insert_with(|| global.describe_path(path));
                Ok(false)
            }
            Err(abort) => Err(abort),
        }
    }
}

/// Caches the hashes by which the final states of different searches are compared. A stateless
/// search reaches the same few final states repeatedly, and each hash takes a full pass over the
/// database, because it must ignore the physical order of rows.
#[derive(Debug, Default)]
pub(crate) struct OutcomeHasher {
    /// The results of `hashes`, keyed by the fingerprint of the state and by
    /// `GlobalState::rules_version`, which changes whenever earlier fingerprints become invalid.
    cache: FxHashMap<(u128, u64), (u128, u128)>,
}

impl OutcomeHasher {
    /// Returns two hashes of the current terminal state. The first treats identical processes as
    /// interchangeable, for [`OutcomeSet::terminal`], and the second distinguishes them, for
    /// [`OutcomeSet::exact`].
    pub(crate) fn hashes(&mut self, global: &mut GlobalState) -> (u128, u128) {
        let state = (global.fingerprint(), global.rules_version());
        let entry = self.cache.entry(state);
        *entry.or_insert_with(|| (Symmetry::canonical_outcome(global), global.outcome_hash()))
    }
}
