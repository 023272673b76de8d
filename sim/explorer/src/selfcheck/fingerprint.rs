//! Checks that fingerprints are sound: two states with the same fingerprint must have the same
//! successors. The search expands only the first of them.
//!
//! Whenever a known fingerprint is reached again, every step is applied once more. The same steps
//! must be enabled as before, and they must lead to the same states. A fingerprint that omits
//! relevant state is thus caught at the first step where the omission has an effect.

use std::fmt;

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use super::independence::{Parts, format_difference, missing_parts};
use crate::state::global::{GlobalState, PathAbort};

/// Two paths to states that have the same fingerprint but behave differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FalseMerge {
    /// The steps that lead to each of the two states with the same fingerprint, in readable form.
    pub paths: [Vec<String>; 2],
    /// The distinguishing step. It is enabled after only one path, or leads to different states.
    pub step: String,
    /// The difference between the two states that the step leads to.
    pub difference: String,
}

impl fmt::Display for FalseMerge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = &self.paths;
        writeln!(
            f,
            "two states have the same fingerprint, but {} distinguishes them",
            self.step
        )?;
        writeln!(f, "after\n  {}", one.join("\n  "))?;
        writeln!(f, "and after\n  {}", other.join("\n  "))?;
        write!(f, "it results in {}", self.difference)
    }
}

/// Two paths to the same fingerprint, and the step that distinguishes their states.
type Collision = ([Vec<Choice>; 2], Choice);

/// The choices of a state, each with the fingerprint of its successor, or `None` if it violates a
/// property.
type Successors = Vec<(Choice, Option<u128>)>;

/// Compares the successors of states that are reached more than once.
pub(crate) struct FingerprintChecker<'a> {
    pub(crate) global: &'a mut GlobalState,
    /// The maximum number of states to visit.
    pub(crate) states_max: usize,
    /// The successors of each visited state, and the first path to it.
    pub(crate) visited: FxHashMap<u128, (Successors, Vec<Choice>)>,
    pub(crate) path: Vec<Choice>,
}

impl FingerprintChecker<'_> {
    /// Searches the states reachable from the current one and returns the first two that have the
    /// same fingerprint but behave differently.
    pub(crate) fn run(mut self) -> Result<Option<FalseMerge>, PathAbort> {
        loop {
            let rules = self.global.rules_version();
            let mark = self.global.mark();
            let found = self.visit();
            self.global.undo_to(mark);
            if self.global.rules_version() == rules {
                return found?.map(|found| self.explain(found)).transpose();
            }
            // The engine's rules changed, so the states visited so far are stale.
            self.visited.clear();
            self.path.clear();
        }
    }

    /// Replays both paths and describes how the results of the distinguishing step differ.
    fn explain(&mut self, (paths, step): Collision) -> Result<FalseMerge, PathAbort> {
        let mut description = String::new();
        let mut results = [Parts::new(), Parts::new()];
        for (path, results) in paths.iter().zip(&mut results) {
            let mark = self.global.mark();
            for choice in path {
                self.global.apply(*choice)?;
            }
            let mut enabled = Vec::new();
            self.global.choices(&mut enabled);
            if enabled.contains(&step) {
                description = self.global.describe_with_sql(step);
                if self.global.apply(step).is_ok() {
                    *results = self.global.parts();
                }
            }
            self.global.undo_to(mark);
        }
        let [one, other] = &results;
        Ok(FalseMerge {
            paths: paths.map(|path| self.global.describe_path(&path)),
            step: description,
            difference: format_difference(&missing_parts(one, other), &missing_parts(other, one)),
        })
    }

    fn visit(&mut self) -> Result<Option<Collision>, PathAbort> {
        let state = self.global.fingerprint();
        let is_known = self.visited.contains_key(&state);
        if !is_known && self.visited.len() >= self.states_max {
            return Ok(None);
        }
        let steps = self.successors()?;
        if is_known {
            let (before, path) = &self.visited[&state];
            let differs =
                |(a, b): (&Successors, &Successors)| a.iter().find(|s| !b.contains(s)).copied();
            let step = differs((before, &steps)).or_else(|| differs((&steps, before)));
            return Ok(step.map(|(choice, _)| ([path.clone(), self.path.clone()], choice)));
        }
        self.visited
            .insert(state, (steps.clone(), self.path.clone()));
        for (choice, next) in steps {
            if next.is_none() {
                continue;
            }
            let mark = self.global.mark();
            self.path.push(choice);
            self.global.apply(choice)?;
            let found = self.visit()?;
            self.global.undo_to(mark);
            self.path.pop();
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Computes all successors of the current state, leaving the state unchanged.
    fn successors(&mut self) -> Result<Successors, PathAbort> {
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        let mut steps = Successors::new();
        for choice in choices {
            let mark = self.global.mark();
            let next = match self.global.apply(choice) {
                Ok(()) => Some(self.global.fingerprint()),
                Err(PathAbort::Violation { .. }) => None,
                Err(abort) => return Err(abort),
            };
            self.global.undo_to(mark);
            steps.push((choice, next));
        }
        Ok(steps)
    }
}
