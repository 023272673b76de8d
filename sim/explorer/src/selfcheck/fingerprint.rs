//! Whether states that count as one are one: a search goes on from the first of them only.
//!
//! Whenever a state is reached that is known by its fingerprint, every step is taken from it once more. The
//! same steps must be possible as before, and lead to the same states. A fingerprint that leaves out what
//! matters later is found so, right where that begins to show.

use std::fmt;

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use super::independence::{Parts, difference, only};
use crate::state::global::{Flaw, World};

/// Two ways to what counts as one state and is not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confusion {
    /// The two ways.
    pub paths: [Vec<String>; 2],
    /// What shows it: a step that is possible behind one of them, or leads to different states.
    pub step: String,
    /// What the step leaves behind one of them, and behind the other.
    pub leaves: String,
}

impl fmt::Display for Confusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = &self.paths;
        writeln!(f, "states count as one that {} tells apart", self.step)?;
        writeln!(f, "after\n  {}", one.join("\n  "))?;
        writeln!(f, "and after\n  {}", other.join("\n  "))?;
        write!(f, "it leaves {}", self.leaves)
    }
}

/// Two ways to what counts as one state, and the step that tells.
type Found = ([Vec<Choice>; 2], Choice);

/// Where the steps from a state lead; nowhere if they violate a property.
type Steps = Vec<(Choice, Option<u128>)>;

/// Looks at states that are reached again.
pub(crate) struct Confusing<'a> {
    pub(crate) world: &'a mut World,
    /// States after which it is enough.
    pub(crate) states_max: usize,
    /// What was found in each state, and how it was reached.
    pub(crate) known: FxHashMap<u128, (Steps, Vec<Choice>)>,
    pub(crate) path: Vec<Choice>,
}

impl Confusing<'_> {
    /// The first two states that count as one and are not, among those that follow from the present one.
    pub(crate) fn run(mut self) -> Result<Option<Confusion>, Flaw> {
        loop {
            let rules = self.world.db.rules_version();
            let mark = self.world.mark();
            let found = self.visit();
            self.world.undo_to(mark);
            if self.world.db.rules_version() == rules {
                return found?.map(|found| self.explain(found)).transpose();
            }
            // What was seen until then follows other rules.
            self.known.clear();
            self.path.clear();
        }
    }

    /// Goes both ways once more, and shows what the step leaves there.
    fn explain(&mut self, (paths, step): Found) -> Result<Confusion, Flaw> {
        let mut told = String::new();
        let mut left = [Parts::new(), Parts::new()];
        for (path, left) in paths.iter().zip(&mut left) {
            let mark = self.world.mark();
            for choice in path {
                self.world.apply(*choice)?;
            }
            let mut possible = Vec::new();
            self.world.choices(&mut possible);
            if possible.contains(&step) {
                told = self.world.describe_fully(step);
                if self.world.apply(step).is_ok() {
                    *left = self.world.parts();
                }
            }
            self.world.undo_to(mark);
        }
        let [one, other] = &left;
        Ok(Confusion {
            paths: paths.map(|path| self.world.in_words(&path)),
            step: told,
            leaves: difference(&only(one, other), &only(other, one)),
        })
    }

    fn visit(&mut self) -> Result<Option<Found>, Flaw> {
        let state = self.world.fingerprint();
        let is_known = self.known.contains_key(&state);
        if !is_known && self.known.len() >= self.states_max {
            return Ok(None);
        }
        let steps = self.steps()?;
        if is_known {
            let (before, path) = &self.known[&state];
            let differs = |(a, b): (&Steps, &Steps)| a.iter().find(|s| !b.contains(s)).copied();
            let step = differs((before, &steps)).or_else(|| differs((&steps, before)));
            return Ok(step.map(|(choice, _)| ([path.clone(), self.path.clone()], choice)));
        }
        self.known.insert(state, (steps.clone(), self.path.clone()));
        for (choice, next) in steps {
            if next.is_none() {
                continue;
            }
            let mark = self.world.mark();
            self.path.push(choice);
            self.world.apply(choice)?;
            let found = self.visit()?;
            self.world.undo_to(mark);
            self.path.pop();
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Takes every step from the present state, and comes back.
    fn steps(&mut self) -> Result<Steps, Flaw> {
        let mut choices = Vec::new();
        self.world.choices(&mut choices);
        let mut steps = Steps::new();
        for choice in choices {
            let mark = self.world.mark();
            let next = match self.world.apply(choice) {
                Ok(()) => Some(self.world.fingerprint()),
                Err(Flaw::Violation { .. }) => None,
                Err(flaw) => return Err(flaw),
            };
            self.world.undo_to(mark);
            steps.push((choice, next));
        }
        Ok(steps)
    }
}
