//! Whether states that count as one are one: a search goes on from the first of them only.
//!
//! Whenever a state is reached that is known by its fingerprint, every step is taken from it once more. The
//! same steps must be possible as before, and lead to the same states. A fingerprint that leaves out what
//! matters later is found so, right where that begins to show.

use std::fmt;

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use super::independence::{Parts, format_difference, missing_parts};
use crate::state::global::{GlobalState, PathAbort};

/// Two ways to what counts as one state and is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FalseMerge {
    /// The two ways.
    pub paths: [Vec<String>; 2],
    /// What shows it: a step that is possible behind one of them, or leads to different states.
    pub step: String,
    /// What the step leaves behind one of them, and behind the other.
    pub difference: String,
}

impl fmt::Display for FalseMerge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = &self.paths;
        writeln!(f, "states count as one that {} tells apart", self.step)?;
        writeln!(f, "after\n  {}", one.join("\n  "))?;
        writeln!(f, "and after\n  {}", other.join("\n  "))?;
        write!(f, "it leaves {}", self.difference)
    }
}

/// Two ways to what counts as one state, and the step that tells.
type Witness = ([Vec<Choice>; 2], Choice);

/// Where the steps from a state lead; nowhere if they violate a property.
type Successors = Vec<(Choice, Option<u128>)>;

/// Looks at states that are reached again.
pub(crate) struct FingerprintChecker<'a> {
    pub(crate) global: &'a mut GlobalState,
    /// States after which it is enough.
    pub(crate) states_max: usize,
    /// What was found in each state, and how it was reached.
    pub(crate) visited: FxHashMap<u128, (Successors, Vec<Choice>)>,
    pub(crate) path: Vec<Choice>,
}

impl FingerprintChecker<'_> {
    /// The first two states that count as one and are not, among those that follow from the present one.
    pub(crate) fn run(mut self) -> Result<Option<FalseMerge>, PathAbort> {
        loop {
            let rules = self.global.db.rules_version();
            let mark = self.global.mark();
            let found = self.visit();
            self.global.undo_to(mark);
            if self.global.db.rules_version() == rules {
                return found?.map(|found| self.explain(found)).transpose();
            }
            // What was seen until then follows other rules.
            self.visited.clear();
            self.path.clear();
        }
    }

    /// Goes both ways once more, and shows what the step leaves there.
    fn explain(&mut self, (paths, step): Witness) -> Result<FalseMerge, PathAbort> {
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

    fn visit(&mut self) -> Result<Option<Witness>, PathAbort> {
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

    /// Takes every step from the present state, and comes back.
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
