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
use crate::state::global::{GlobalState, PathAbort};
use crate::state::trie::describe_request;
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
    pub reason: String,
}

impl fmt::Display for Dependence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = &self.steps;
        writeln!(
            f,
            "`{first}` and `{second}` do not commute: {}",
            self.reason
        )?;
        write!(f, "after\n  {}", self.path.join("\n  "))
    }
}

/// A step by itself.
struct SingleStep {
    choice: Choice,
    footprint: Footprint,
    /// The steps that are possible behind it and were not before.
    enables: Vec<Choice>,
}

/// What two steps came to.
struct PairOutcome {
    fingerprint: u128,
    /// What the second one touched.
    footprint: Footprint,
    /// The steps that are possible then.
    enabled: Vec<Choice>,
}

/// Everything that a fingerprint is made of.
pub(crate) type Parts = Vec<(u128, String)>;

/// Looks at pairs of steps in one state after the other.
pub(crate) struct IndependenceChecker<'a> {
    pub(crate) global: &'a mut GlobalState,
    /// States after which it is enough.
    pub(crate) states_max: usize,
    /// Both orders must lead to one state, and touch the same.
    pub(crate) compares_states: bool,
    pub(crate) visited: FxHashSet<u128>,
}

impl IndependenceChecker<'_> {
    /// The first two steps that do not commute and should, in the states that follow from the present one.
    pub(crate) fn run(mut self) -> Result<Option<Dependence>, PathAbort> {
        let tracking = std::mem::replace(&mut self.global.tracks_footprints, true);
        let found = loop {
            let rules = self.global.db.rules_version();
            let mark = self.global.mark();
            let found = self.visit();
            self.global.undo_to(mark);
            if self.global.db.rules_version() == rules {
                break found;
            }
            // What was seen until then follows other rules.
            self.visited.clear();
        };
        self.global.tracks_footprints = tracking;
        found
    }

    fn visit(&mut self) -> Result<Option<Dependence>, PathAbort> {
        if self.visited.len() >= self.states_max || !self.visited.insert(self.global.fingerprint())
        {
            return Ok(None);
        }
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        let mut alone = Vec::new();
        for choice in &choices {
            let (choice, mark) = (*choice, self.global.mark());
            if let Some(footprint) = self.apply(choice)? {
                // Moving the clock depends on everything.
                if !matches!(choice, Choice::Advance(_)) {
                    let mut enables = self.enabled_work();
                    enables.retain(|next| !choices.contains(next));
                    alone.push(SingleStep {
                        choice,
                        footprint,
                        enables,
                    });
                }
                if let Some(mut found) = self.visit()? {
                    self.global.undo_to(mark);
                    found.path.insert(0, self.global.describe_with_sql(choice));
                    return Ok(Some(found));
                }
            }
            self.global.undo_to(mark);
        }
        for (at, a) in alone.iter().enumerate() {
            for b in &alone[at + 1..] {
                if !a.footprint.conflicts(&b.footprint)
                    && let Some(what) = self.compare(a, b)?
                {
                    return Ok(Some(Dependence {
                        path: Vec::new(),
                        steps: [a.choice, b.choice]
                            .map(|choice| self.global.describe_with_sql(choice)),
                        reason: what,
                    }));
                }
            }
        }
        Ok(None)
    }

    /// The steps that are possible now.
    fn enabled_work(&mut self) -> Vec<Choice> {
        let mut enabled = Vec::new();
        self.global.choices(&mut enabled);
        enabled.retain(|choice| is_work(*choice));
        enabled
    }

    /// Carries out a choice: what it touches; `None` if it violates a property.
    fn apply(&mut self, choice: Choice) -> Result<Option<Footprint>, PathAbort> {
        let applied = self.global.apply(choice);
        let footprint = self.global.take_footprint();
        match applied {
            Ok(()) => Ok(Some(footprint)),
            Err(PathAbort::Violation { .. }) => Ok(None),
            Err(abort) => Err(abort),
        }
    }

    /// Why two steps do not commute, if they do not.
    fn compare(&mut self, a: &SingleStep, b: &SingleStep) -> Result<Option<String>, PathAbort> {
        let (first, second) = (a.choice, b.choice);
        let ab =
            self.with_pair_applied(first, second, |this, footprint| this.outcome(footprint))?;
        let ba =
            self.with_pair_applied(second, first, |this, footprint| this.outcome(footprint))?;
        let (ab, ba) = match (ab, ba) {
            (Ok(ab), Ok(ba)) => (ab, ba),
            (Err(why), _) | (_, Err(why)) => return Ok(Some(why)),
        };
        if self.compares_states && ab.fingerprint != ba.fingerprint {
            let ab = self.with_pair_applied(first, second, |this, _| this.global.parts())?;
            let ba = self.with_pair_applied(second, first, |this, _| this.global.parts())?;
            let (ab, ba) = (ab.unwrap_or_default(), ba.unwrap_or_default());
            let (one, other) = (missing_parts(&ab, &ba), missing_parts(&ba, &ab));
            return Ok(Some(format!(
                "they leave {}",
                format_difference(&one, &other)
            )));
        }
        for (alone, after) in [(b, &ab), (a, &ba)] {
            let step = self.global.describe(alone.choice);
            let grown = extra_access(&alone.footprint, &after.footprint);
            if let Some(name) = grown.filter(|_| self.compares_states) {
                let object = self.global.db.object_kind(name);
                return Ok(Some(format!("behind the other, {step} touches {object}")));
            }
            let mut enables = alone.enables.iter();
            if let Some(next) = enables.find(|next| !after.enabled.contains(next)) {
                let next = self.global.describe(*next);
                return Ok(Some(format!(
                    "behind the other, {step} does not make possible: {next}"
                )));
            }
        }
        Ok(None)
    }

    fn outcome(&mut self, footprint: Footprint) -> PairOutcome {
        PairOutcome {
            fingerprint: self.global.fingerprint(),
            footprint,
            enabled: self.enabled_work(),
        }
    }

    /// What `look` finds behind two steps; the world is then as before. `Err`: the second one is not
    /// possible, or violates something.
    fn with_pair_applied<R>(
        &mut self,
        first: Choice,
        second: Choice,
        inspect: impl FnOnce(&mut Self, Footprint) -> R,
    ) -> Result<Result<R, String>, PathAbort> {
        let mark = self.global.mark();
        self.apply(first)?;
        let mut enabled = Vec::new();
        self.global.choices(&mut enabled);
        let seen = match enabled.contains(&second) {
            false => Err("is not possible"),
            true => match self.apply(second)? {
                None => Err("violates a property"),
                Some(footprint) => Ok(inspect(self, footprint)),
            },
        };
        self.global.undo_to(mark);
        Ok(seen
            .map_err(|what| format!("behind the other, {} {what}", self.global.describe(second))))
    }
}

impl GlobalState {
    /// A choice with the text that it sends or goes on with.
    pub(crate) fn describe_with_sql(&self, choice: Choice) -> String {
        let pending = match choice {
            Choice::Step(process, request) => Some((usize::from(process.0), request.0)),
            Choice::Resume(session) => {
                let line = &self.connections[usize::from(session.0)];
                line.in_flight
                    .map(|request| (usize::from(line.process), request))
            }
            _ => None,
        };
        let pending = pending.and_then(|(process, request)| {
            let node = self.node(process);
            node.find(request)
                .map(|(at, _)| describe_request(node.host_request(at)))
        });
        let choice = self.describe(choice);
        pending.map_or_else(|| choice.clone(), |pending| format!("{choice}: {pending}"))
    }

    /// Everything that the fingerprint is made of: the digest of each part, and the part for a person.
    pub(crate) fn parts(&self) -> Parts {
        let mut parts = self.db.fingerprint_parts();
        let mut add = |part: String| {
            let mut digest = Digest::new(0);
            digest.write(part.as_bytes());
            parts.push((digest.finish128(), part));
        };
        for (at, process) in self.processes.iter().enumerate() {
            add(format!("process {at}: {process:?}"));
        }
        for (at, line) in self.connections.iter().enumerate() {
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
fn extra_access(alone: &Footprint, after: &Footprint) -> Option<u64> {
    let wrote = |name: &&u64| alone.writes.binary_search(name).is_ok();
    let read = |name: &&u64| alone.reads.binary_search(name).is_ok();
    let writes = after.writes.iter().find(|name| !wrote(name));
    let reads = after.reads.iter().find(|name| !wrote(name) && !read(name));
    writes.or(reads).copied()
}

/// What is in one state and not in the other.
pub(crate) fn missing_parts(here: &Parts, there: &Parts) -> Vec<String> {
    let missing = |part: &&(u128, String)| !there.iter().any(|other| other.0 == part.0);
    let parts = here.iter().filter(missing);
    parts.map(|(_, text)| text.clone()).collect()
}

/// Two descriptions from the place on where they differ.
pub(crate) fn format_difference(one: &[String], other: &[String]) -> String {
    let (one, other) = (one.join("; "), other.join("; "));
    let same = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b);
    let from = same.count().saturating_sub(150);
    let cut = |text: &str| -> String { text.chars().skip(from).take(500).collect() };
    format!("{}\nor {}", cut(&one), cut(&other))
}
