//! Whether steps commute that are said to: whatever leaves out one of two orders relies on it.
//!
//! In every state, both orders of each two steps are run whose footprints do not conflict. They must lead
//! to the same state, and neither step may touch behind the other what it does not touch by itself: else it
//! would sleep on behind a third one that it depends on. Nor may one keep from happening what the other makes
//! possible: whoever looks for races in a run would not hear of it.

use std::fmt;
use std::hash::Hasher as _;

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashSet;

use crate::state::choices::is_work;
use crate::state::global::{Flaw, World};
use crate::state::trie::describe_ask;
use rowlock_engine::database::Footprint;
use rowlock_engine::world::Digest;

/// Two steps that depend on each other although their footprints do not say so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependence {
    /// How to get to the state in which both are possible.
    pub path: Vec<String>,
    /// The two steps.
    pub steps: [String; 2],
    /// What shows it: the object that differs, or that one of them touches only behind the other.
    pub what: String,
}

impl fmt::Display for Dependence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = &self.steps;
        writeln!(f, "`{first}` and `{second}` do not commute: {}", self.what)?;
        write!(f, "after\n  {}", self.path.join("\n  "))
    }
}

/// A step by itself.
struct Alone {
    choice: Choice,
    footprint: Footprint,
    /// The steps that are possible behind it and were not before.
    opens: Vec<Choice>,
}

/// What two steps came to.
struct Outcome {
    fingerprint: u128,
    /// What the second one touched.
    footprint: Footprint,
    /// The steps that are possible then.
    possible: Vec<Choice>,
}

/// Everything that a fingerprint is made of.
pub(crate) type Parts = Vec<(u128, String)>;

/// Looks at pairs of steps in one state after the other.
pub(crate) struct Commuting<'a> {
    pub(crate) world: &'a mut World,
    /// States after which it is enough.
    pub(crate) states_max: usize,
    /// Both orders must lead to one state, and touch the same.
    pub(crate) compares_states: bool,
    pub(crate) visited: FxHashSet<u128>,
}

impl Commuting<'_> {
    /// The first two steps that do not commute and should, in the states that follow from the present one.
    pub(crate) fn run(mut self) -> Result<Option<Dependence>, Flaw> {
        let tracking = std::mem::replace(&mut self.world.tracking, true);
        let found = loop {
            let rules = self.world.db.rules_version();
            let mark = self.world.mark();
            let found = self.visit();
            self.world.undo_to(mark);
            if self.world.db.rules_version() == rules {
                break found;
            }
            // What was seen until then follows other rules.
            self.visited.clear();
        };
        self.world.tracking = tracking;
        found
    }

    fn visit(&mut self) -> Result<Option<Dependence>, Flaw> {
        if self.visited.len() >= self.states_max || !self.visited.insert(self.world.fingerprint()) {
            return Ok(None);
        }
        let mut choices = Vec::new();
        self.world.choices(&mut choices);
        let mut alone = Vec::new();
        for choice in &choices {
            let (choice, mark) = (*choice, self.world.mark());
            if let Some(footprint) = self.apply(choice)? {
                // Moving the clock depends on everything.
                if !matches!(choice, Choice::Advance(_)) {
                    let mut opens = self.work();
                    opens.retain(|next| !choices.contains(next));
                    alone.push(Alone {
                        choice,
                        footprint,
                        opens,
                    });
                }
                if let Some(mut found) = self.visit()? {
                    self.world.undo_to(mark);
                    found.path.insert(0, self.world.describe_fully(choice));
                    return Ok(Some(found));
                }
            }
            self.world.undo_to(mark);
        }
        for (at, a) in alone.iter().enumerate() {
            for b in &alone[at + 1..] {
                if !a.footprint.conflicts(&b.footprint)
                    && let Some(what) = self.compare(a, b)?
                {
                    return Ok(Some(Dependence {
                        path: Vec::new(),
                        steps: [a.choice, b.choice].map(|choice| self.world.describe_fully(choice)),
                        what,
                    }));
                }
            }
        }
        Ok(None)
    }

    /// The steps that are possible now.
    fn work(&mut self) -> Vec<Choice> {
        let mut possible = Vec::new();
        self.world.choices(&mut possible);
        possible.retain(|choice| is_work(*choice));
        possible
    }

    /// Carries out a choice: what it touches; `None` if it violates a property.
    fn apply(&mut self, choice: Choice) -> Result<Option<Footprint>, Flaw> {
        let applied = self.world.apply(choice);
        let footprint = self.world.take_footprint();
        match applied {
            Ok(()) => Ok(Some(footprint)),
            Err(Flaw::Violation { .. }) => Ok(None),
            Err(flaw) => Err(flaw),
        }
    }

    /// Why two steps do not commute, if they do not.
    fn compare(&mut self, a: &Alone, b: &Alone) -> Result<Option<String>, Flaw> {
        let (first, second) = (a.choice, b.choice);
        let ab = self.both(first, second, |this, footprint| this.outcome(footprint))?;
        let ba = self.both(second, first, |this, footprint| this.outcome(footprint))?;
        let (ab, ba) = match (ab, ba) {
            (Ok(ab), Ok(ba)) => (ab, ba),
            (Err(why), _) | (_, Err(why)) => return Ok(Some(why)),
        };
        if self.compares_states && ab.fingerprint != ba.fingerprint {
            let ab = self.both(first, second, |this, _| this.world.parts())?;
            let ba = self.both(second, first, |this, _| this.world.parts())?;
            let (ab, ba) = (ab.unwrap_or_default(), ba.unwrap_or_default());
            let (one, other) = (only(&ab, &ba), only(&ba, &ab));
            return Ok(Some(format!("they leave {}", difference(&one, &other))));
        }
        for (alone, behind) in [(b, &ab), (a, &ba)] {
            let step = self.world.describe(alone.choice);
            let grown = grown(&alone.footprint, &behind.footprint);
            if let Some(name) = grown.filter(|_| self.compares_states) {
                let object = self.world.db.object_kind(name);
                return Ok(Some(format!("behind the other, {step} touches {object}")));
            }
            let mut opens = alone.opens.iter();
            if let Some(next) = opens.find(|next| !behind.possible.contains(next)) {
                let next = self.world.describe(*next);
                return Ok(Some(format!(
                    "behind the other, {step} does not make possible: {next}"
                )));
            }
        }
        Ok(None)
    }

    fn outcome(&mut self, footprint: Footprint) -> Outcome {
        Outcome {
            fingerprint: self.world.fingerprint(),
            footprint,
            possible: self.work(),
        }
    }

    /// What `look` finds behind two steps; the world is then as before. `Err`: the second one is not
    /// possible, or violates something.
    fn both<R>(
        &mut self,
        first: Choice,
        second: Choice,
        look: impl FnOnce(&mut Self, Footprint) -> R,
    ) -> Result<Result<R, String>, Flaw> {
        let mark = self.world.mark();
        self.apply(first)?;
        let mut possible = Vec::new();
        self.world.choices(&mut possible);
        let seen = match possible.contains(&second) {
            false => Err("is not possible"),
            true => match self.apply(second)? {
                None => Err("violates a property"),
                Some(footprint) => Ok(look(self, footprint)),
            },
        };
        self.world.undo_to(mark);
        Ok(
            seen.map_err(|what| {
                format!("behind the other, {} {what}", self.world.describe(second))
            }),
        )
    }
}

impl World {
    /// A choice with the text that it sends or goes on with.
    pub(crate) fn describe_fully(&self, choice: Choice) -> String {
        let asked = match choice {
            Choice::Step(process, request) => Some((usize::from(process.0), request.0)),
            Choice::Resume(session) => {
                let line = &self.lines[usize::from(session.0)];
                line.running
                    .map(|request| (usize::from(line.process), request))
            }
            _ => None,
        };
        let asked = asked.and_then(|(process, request)| {
            let node = self.node(process);
            node.find(request).map(|(at, _)| describe_ask(node.ask(at)))
        });
        let choice = self.describe(choice);
        asked.map_or_else(|| choice.clone(), |asked| format!("{choice}: {asked}"))
    }

    /// Everything that the fingerprint is made of: the digest of each part, and the part for a person.
    pub(crate) fn parts(&self) -> Parts {
        let mut parts = self.db.parts();
        let mut add = |part: String| {
            let mut digest = Digest::new(0);
            digest.write(part.as_bytes());
            parts.push((digest.finish128(), part));
        };
        for (at, process) in self.processes.iter().enumerate() {
            add(format!("process {at}: {process:?}"));
        }
        for (at, line) in self.lines.iter().enumerate() {
            add(format!("session {at}: {line:?}"));
        }
        add(format!(
            "{:?}, {:?}, monitors {:?}",
            self.timers, self.budget, self.monitor_states
        ));
        parts
    }
}

/// An object that a step touches, or writes, behind another one and not by itself.
fn grown(alone: &Footprint, behind: &Footprint) -> Option<u64> {
    let wrote = |name: &&u64| alone.writes.binary_search(name).is_ok();
    let read = |name: &&u64| alone.reads.binary_search(name).is_ok();
    let writes = behind.writes.iter().find(|name| !wrote(name));
    let reads = behind.reads.iter().find(|name| !wrote(name) && !read(name));
    writes.or(reads).copied()
}

/// What is in one state and not in the other.
pub(crate) fn only(here: &Parts, there: &Parts) -> Vec<String> {
    let missing = |part: &&(u128, String)| !there.iter().any(|other| other.0 == part.0);
    let parts = here.iter().filter(missing);
    parts.map(|(_, text)| text.clone()).collect()
}

/// Two descriptions from the place on where they differ.
pub(crate) fn difference(one: &[String], other: &[String]) -> String {
    let (one, other) = (one.join("; "), other.join("; "));
    let same = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b);
    let from = same.count().saturating_sub(150);
    let cut = |text: &str| -> String { text.chars().skip(from).take(500).collect() };
    format!("{}\nor {}", cut(&one), cut(&other))
}
