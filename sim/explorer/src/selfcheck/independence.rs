//! Checks that steps with non-conflicting footprints really are independent. Partial-order
//! reduction relies on this.
//!
//! In every state, each such pair of steps is run in both orders. Both orders must lead to the same
//! state. Neither step may access more objects after the other than it does alone, or it would stay
//! in a sleep set past a third step that it depends on. Neither step may disable a step that the
//! other enables, or DPOR's race detection would miss it.

use std::fmt;
use std::hash::Hasher as _;

use rowlock_engine::database::Footprint;
use rowlock_engine::world::Digest;
use rowlock_model::schedule::Choice;
use rustc_hash::FxHashSet;

use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::trie::describe_request;

/// Evidence of a bug in the simulator or the explorer: two steps whose order matters, although the
/// objects that they are recorded to read and write (their footprints) do not conflict.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependence {
    /// The path to the state in which both steps are enabled.
    pub path: Vec<String>,
    /// Descriptions of the two steps whose order matters.
    pub steps: [String; 2],
    /// The evidence: the object that differs, or that one step accesses only after the other.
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

/// The effect of one step, run alone from the current state.
struct SingleStep {
    choice: Choice,
    footprint: Footprint,
    /// The steps that this step newly enables.
    enables: Vec<Choice>,
}

/// The result of running two steps in one order.
struct PairOutcome {
    fingerprint: u128,
    /// The footprint of the second step.
    footprint: Footprint,
    /// The steps that are enabled afterwards.
    enabled: Vec<Choice>,
}

/// The parts of a state, each as its hash and a readable description. They are used to show how two
/// states differ.
pub(crate) type Parts = Vec<(u128, String)>;

/// Checks all pairs of steps in each reachable state.
pub(crate) struct IndependenceChecker<'a> {
    pub(crate) global: &'a mut GlobalState,
    /// The maximum number of states to visit.
    pub(crate) states_max: usize,
    /// Whether both orders of two steps must also reach the same state and access the same objects.
    /// Otherwise the checker tests only that neither step disables the other, or a step that the
    /// other enables.
    pub(crate) compares_states: bool,
    pub(crate) visited: FxHashSet<u128>,
}

impl IndependenceChecker<'_> {
    /// Searches the states reachable from the current one and returns the first pair of steps that
    /// should commute but does not.
    pub(crate) fn run(mut self) -> Result<Option<Dependence>, PathAbort> {
        let tracking = std::mem::replace(&mut self.global.config.tracks_footprints, true);
        let found = loop {
            let rules = self.global.rules_version();
            let mark = self.global.mark();
            let found = self.visit();
            self.global.undo_to(mark);
            if self.global.rules_version() == rules {
                break found;
            }
            // The engine's rules changed, so the states visited so far are stale.
            self.visited.clear();
        };
        self.global.config.tracks_footprints = tracking;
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
            let choice = *choice;
            let mark = self.global.mark();
            if let Some(footprint) = self.apply(choice)? {
                // A clock advance is dependent on every step.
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
                    && let Some(difference) = self.compare(a, b)?
                {
                    return Ok(Some(Dependence {
                        path: Vec::new(),
                        steps: [a.choice, b.choice]
                            .map(|choice| self.global.describe_with_sql(choice)),
                        reason: difference,
                    }));
                }
            }
        }
        Ok(None)
    }

    /// Returns the enabled choices other than faults, clock advances and interruptions of
    /// statements.
    fn enabled_work(&mut self) -> Vec<Choice> {
        let mut enabled = Vec::new();
        self.global.choices(&mut enabled);
        enabled.retain(|choice| is_work(*choice));
        enabled
    }

    /// Applies a choice and returns its footprint, or `None` if it violates a property.
    fn apply(&mut self, choice: Choice) -> Result<Option<Footprint>, PathAbort> {
        let applied = self.global.apply(choice);
        let footprint = self.global.take_footprint();
        match applied {
            Ok(()) => Ok(Some(footprint)),
            Err(PathAbort::Violation { .. }) => Ok(None),
            Err(abort) => Err(abort),
        }
    }

    /// Returns the reason why two steps do not commute, or `None` if they do.
    fn compare(&mut self, a: &SingleStep, b: &SingleStep) -> Result<Option<String>, PathAbort> {
        let first = a.choice;
        let second = b.choice;
        let ab =
            self.with_pair_applied(first, second, |this, footprint| this.outcome(footprint))?;
        let ba =
            self.with_pair_applied(second, first, |this, footprint| this.outcome(footprint))?;
        let (ab, ba) = match (ab, ba) {
            (Ok(ab), Ok(ba)) => (ab, ba),
            (Err(reason), _) | (_, Err(reason)) => return Ok(Some(reason)),
        };
        if self.compares_states && ab.fingerprint != ba.fingerprint {
            let ab = self.with_pair_applied(first, second, |this, _| this.global.parts())?;
            let ba = self.with_pair_applied(second, first, |this, _| this.global.parts())?;
            let ab = ab.unwrap_or_default();
            let ba = ba.unwrap_or_default();
            let one = missing_parts(&ab, &ba);
            let other = missing_parts(&ba, &ab);
            return Ok(Some(format!(
                "the two orders result in {}",
                format_difference(&one, &other)
            )));
        }
        for (alone, after) in [(b, &ab), (a, &ba)] {
            let step = self.global.describe(alone.choice);
            let grown = extra_access(&alone.footprint, &after.footprint);
            if let Some(name) = grown.filter(|_| self.compares_states) {
                let object = self.global.db.object_kind(name);
                return Ok(Some(format!(
                    "after the other step, {step} also accesses {object}"
                )));
            }
            let mut enables = alone.enables.iter();
            if let Some(next) = enables.find(|next| !after.enabled.contains(next)) {
                let next = self.global.describe(*next);
                return Ok(Some(format!(
                    "after the other step, {step} does not enable: {next}"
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

    /// Applies two steps, calls `inspect`, and restores the state. The inner `Err` means that the
    /// second step is disabled or violates a property.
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
        let outcome = if enabled.contains(&second) {
            match self.apply(second)? {
                None => Err("violates a property"),
                Some(footprint) => Ok(inspect(self, footprint)),
            }
        } else {
            Err("is not enabled")
        };
        self.global.undo_to(mark);
        Ok(outcome.map_err(|difference| {
            format!(
                "after the other step, {} {difference}",
                self.global.describe(second)
            )
        }))
    }
}

impl GlobalState {
    /// Describes a choice, including the SQL that it sends or resumes.
    pub(crate) fn describe_with_sql(&self, choice: Choice) -> String {
        let pending = match choice {
            Choice::Step(process, request) => Some((usize::from(process.0), request.0)),
            Choice::Resume(session) => {
                let line = &self.state.connections[usize::from(session.0)];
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

    /// Returns the components of the fingerprint, each as a digest and a readable description.
    pub(crate) fn parts(&self) -> Parts {
        let mut parts = self.db.fingerprint_parts();
        let mut add = |part: String| {
            let mut digest = Digest::new(0);
            digest.write(part.as_bytes());
            parts.push((digest.finish128(), part));
        };
        for (at, process) in self.state.processes.iter().enumerate() {
            add(format!("process {at}: {process:?}"));
        }
        for (at, line) in self.state.connections.iter().enumerate() {
            add(format!("session {at}: {line:?}"));
        }
        add(format!(
            "{:?}, {:?}, monitors {:?}",
            self.state.timers, self.state.budget, self.state.monitor_states
        ));
        parts
    }
}

/// Returns an object that a step reads or writes after another step, but not when run alone.
fn extra_access(alone: &Footprint, after: &Footprint) -> Option<u64> {
    let wrote = |name: &&u64| alone.writes.binary_search(name).is_ok();
    let read = |name: &&u64| alone.reads.binary_search(name).is_ok();
    let writes = after.writes.iter().find(|name| !wrote(name));
    let reads = after.reads.iter().find(|name| !wrote(name) && !read(name));
    writes.or(reads).copied()
}

/// Returns the descriptions of the components that are in `here` but not in `there`.
pub(crate) fn missing_parts(here: &Parts, there: &Parts) -> Vec<String> {
    let missing = |part: &&(u128, String)| !there.iter().any(|other| other.0 == part.0);
    let parts = here.iter().filter(missing);
    parts.map(|(_, text)| text.clone()).collect()
}

/// Formats two descriptions, starting shortly before their first difference.
pub(crate) fn format_difference(one: &[String], other: &[String]) -> String {
    let one = one.join("; ");
    let other = other.join("; ");
    let same = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b);
    let from = same.count().saturating_sub(150);
    let cut = |text: &str| -> String { text.chars().skip(from).take(500).collect() };
    format!("{}\nor {}", cut(&one), cut(&other))
}
