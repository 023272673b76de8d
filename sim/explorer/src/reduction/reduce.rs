//! What the exhaustive search need not do twice.
//!
//! *Sleep sets.* When a choice was explored in a state, it sleeps in the states behind the choices
//! that are explored after it there, as long as only steps are taken that commute with it: both
//! orders lead to the same state. Every state is still visited. A state that is reached again with
//! less asleep than when it was expanded is expanded again by what has woken up (Godefroid), because
//! programs that retry have cycles.
//!
//! *Invisible steps.* A step that touches nothing but its own process, now and whatever the others
//! do, is taken at once: the other processes are left for the state behind it. States in between
//! are not visited; what differs in them is what that one process has done in private. Nothing that
//! a property looks at, and no state in which nothing is left to do, is lost. To keep loops from
//! putting the others off for ever, a step that leads back into the present path does not count.
//!
//! *Symmetry* of identical workers: see [`super::symmetry`].
//!
//! *Order of rows* and *times* count only where some program sees them: that is the server's business, see
//! [`Matters`].
//!
//! Why each is sound, and which test would fail if it were not, is in `docs/soundness.md`.

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashSet;

use super::footprints::{ExplorerObject, FootprintId, FootprintInterner, SleepSetId, SleepSets};
use super::symmetry::Symmetry;
use crate::state::global::{GlobalState, Phase};
use crate::state::graph::PackedChoice;
use crate::state::hash::mix;
use crate::state::trie::{Action, NodeId};
use rowlock_engine::database::{Abstraction, Footprint, MemoMode};

/// Which reductions the exhaustive search uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reductions {
    /// Orders of steps that commute are tried once.
    pub sleep_sets: bool,
    /// A step that nobody can see is taken at once.
    pub invisible_steps: bool,
    /// States that differ in nothing but which of several identical workers is which count as one.
    pub symmetry: bool,
    /// The order in which tables keep their rows counts only where some program sees it.
    pub row_order: bool,
    /// A statement that was run in an equal state of the server is looked up. Leaves out no state.
    pub repeated_statements: bool,
    /// States that differ in nothing but a shift of all times count as one, unless some program sees what
    /// time it is.
    pub relative_times: bool,
}

impl Reductions {
    /// Every one that most programs gain from: all but `relative_times`.
    pub const ALL: Reductions = Reductions {
        sleep_sets: true,
        invisible_steps: true,
        symmetry: true,
        row_order: true,
        repeated_statements: true,
        relative_times: false,
    };
    /// None: every interleaving counts.
    pub const NONE: Reductions = Reductions {
        sleep_sets: false,
        invisible_steps: false,
        symmetry: false,
        row_order: false,
        repeated_statements: false,
        relative_times: false,
    };

    /// Whether one is on that changes which states are visited.
    pub(crate) fn any(self) -> bool {
        let visited = Reductions {
            repeated_statements: false,
            ..self
        };
        visited != Reductions::NONE
    }

    /// What the server remembers.
    pub(crate) fn memo_mode(self, injected_bug: InjectedBug) -> MemoMode {
        match injected_bug {
            _ if !self.repeated_statements => MemoMode::Off,
            InjectedBug::ServerState => MemoMode::IgnoreState,
            _ => MemoMode::On,
        }
    }

    /// Whether one is on that needs to know what steps touch.
    pub(crate) fn needs_footprints(self) -> bool {
        self.sleep_sets || self.invisible_steps
    }
}

impl Default for Reductions {
    fn default() -> Reductions {
        Reductions::ALL
    }
}

/// A rule of the reductions that is broken on purpose, so that a test can see that it matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum InjectedBug {
    /// None.
    #[default]
    Nothing,
    /// A state that is reached with less asleep is not expanded again.
    ReExpansion,
    /// Whatever was explored sleeps, whether it commutes or not.
    Conflicts,
    /// Monitors are not part of footprints.
    Monitors,
    /// Fault budgets are not part of footprints.
    Budgets,
    /// What one step writes does not conflict with what another reads.
    Reads,
    /// An invisible step may lead back into the present path.
    Cycles,
    /// A step counts as invisible although it reads what others write.
    PrivateReads,
    /// An invisible step is taken at once although a fault may come before it.
    FaultsFirst,
    /// The last step of a process may be invisible although the clock may move before it.
    LastSteps,
    /// Workers are exchanged although somebody can see who is who.
    Names,
    /// What sleeps is not renamed with its state.
    UnpermutedSleepSets,
    /// The order of rows counts nowhere, whoever sees it.
    RowOrder,
    /// Run by run, what a step keeps others from doing is not tried in its place.
    DisabledSteps,
    /// Run by run, what others could have done is not tried in place of a step that ends the run.
    EarlyEnd,
    /// Run by run, a process that ends does not depend on deadlines that others bring.
    Deadlines,
    /// Run by run, what the server does in one session of a process comes in one order with what the process
    /// does in another.
    Sessions,
    /// What a statement did in one state of the server is what it does in every one.
    ServerState,
    /// Times are relative to now, whoever sees what time it is.
    Clock,
}

impl InjectedBug {
    /// What the time counts for where it need not count.
    pub(crate) fn clock_abstraction(self) -> Abstraction {
        match self {
            InjectedBug::Clock => Abstraction::AlwaysUnsound,
            _ => Abstraction::UntilObserved,
        }
    }
}

/// A choice that was explored already, with what it touches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SleepEntry {
    pub(crate) choice: PackedChoice,
    pub(crate) footprint: FootprintId,
}

/// The search has relied on something that turned out wrong: it starts again, knowing better.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart;

/// The reductions of one search.
pub(crate) struct Reducer {
    pub(crate) enabled: Reductions,
    injected_bug: InjectedBug,
    footprints: FootprintInterner,
    /// What the last step touched; kept for its memory.
    last: Footprint,
    sets: SleepSets,
    /// The sleeping choices of the states on the path, one state after the other.
    pub(crate) sleep_stack: Vec<SleepEntry>,
    /// Steps that were invisible when they were taken: they are tried first.
    invisible: FxHashSet<(usize, NodeId, u32)>,
    /// Footprints whose writes are known.
    writes_recorded: Vec<bool>,
    /// Objects that some step writes, here or in an earlier start of this search.
    written: FxHashSet<u64>,
    /// Objects that steps have read which were taken for invisible: nobody may ever write them.
    assumed_read_only: FxHashSet<u64>,
    set: Vec<PackedChoice>,
    pub(crate) symmetry: Option<Symmetry>,
    /// The choices of each state are tried in an order that follows from the state: for tests.
    pub(crate) shuffle_seed: Option<u64>,
}

impl Reducer {
    pub(crate) fn new(
        enabled: Reductions,
        injected_bug: InjectedBug,
        symmetry: Option<Symmetry>,
    ) -> Reducer {
        Reducer {
            symmetry,
            shuffle_seed: None,
            enabled,
            injected_bug,
            footprints: FootprintInterner::new(),
            last: Footprint::default(),
            sets: SleepSets::new(),
            sleep_stack: Vec::new(),
            invisible: FxHashSet::default(),
            writes_recorded: Vec::new(),
            written: FxHashSet::default(),
            assumed_read_only: FxHashSet::default(),
            set: Vec::new(),
        }
    }

    /// Before a search starts again: what was written stays known.
    pub(crate) fn restart(&mut self) {
        self.sleep_stack.clear();
        self.assumed_read_only.clear();
        self.invisible.clear();
        if let Some(symmetry) = &mut self.symmetry {
            symmetry.restart();
        }
    }

    /// The fingerprint by which the present state is known.
    pub(crate) fn fingerprint(&mut self, global: &mut GlobalState) -> Result<u128, Restart> {
        let Some(symmetry) = &mut self.symmetry else {
            return Ok(global.fingerprint());
        };
        if !global.is_symmetric() && self.injected_bug != InjectedBug::Names {
            self.symmetry = None;
            return Err(Restart);
        }
        Ok(symmetry.fingerprint(global))
    }

    /// A choice by the numbers under which the present state is known.
    fn canonicalize(&self, choice: PackedChoice) -> PackedChoice {
        match &self.symmetry {
            Some(symmetry) if self.injected_bug != InjectedBug::UnpermutedSleepSets => {
                symmetry.permutation().apply(choice.into()).into()
            }
            _ => choice,
        }
    }

    /// The choice that is known by these numbers.
    fn decanonicalize(&self, choice: PackedChoice) -> Choice {
        match &self.symmetry {
            Some(symmetry) if self.injected_bug != InjectedBug::UnpermutedSleepSets => {
                symmetry.permutation().apply_inverse(choice.into())
            }
            _ => choice.into(),
        }
    }

    /// Takes over what the choice that was just carried out has touched.
    pub(crate) fn record_footprint(
        &mut self,
        global: &mut GlobalState,
        choice: Choice,
    ) -> Result<FootprintId, Restart> {
        if !self.enabled.needs_footprints() {
            return Ok(FootprintId::EVERYTHING);
        }
        let footprint = &mut self.last;
        global.take_footprint_into(footprint);
        match self.injected_bug {
            InjectedBug::Monitors => footprint
                .writes
                .retain(|name| !ExplorerObject::is_monitor(*name)),
            InjectedBug::Budgets => footprint
                .writes
                .retain(|name| !ExplorerObject::is_budget(*name)),
            InjectedBug::Reads => footprint.reads.clear(),
            _ => {}
        }
        let id = self.footprints.intern(footprint);
        let at = id.index();
        if self.writes_recorded.len() <= at {
            self.writes_recorded.resize(at + 1, false);
        }
        if !std::mem::replace(&mut self.writes_recorded[at], true) {
            let mut must_restart = false;
            for name in &self.footprints.get(id).writes {
                self.written.insert(*name);
                must_restart |= self.assumed_read_only.contains(name);
            }
            if must_restart && self.injected_bug != InjectedBug::PrivateReads {
                return Err(Restart);
            }
        }
        // The instants to which the clock may move depend on all that is stored.
        Ok(match choice {
            Choice::Advance(_) => FootprintId::EVERYTHING,
            _ => id,
        })
    }

    /// Whether the step that was just taken is invisible.
    pub(crate) fn is_invisible(
        &mut self,
        global: &GlobalState,
        choice: Choice,
        footprint_id: FootprintId,
    ) -> bool {
        if !self.enabled.invisible_steps || footprint_id == FootprintId::EVERYTHING {
            return false;
        }
        let Choice::Step(process, request) = choice else {
            return false;
        };
        let process = usize::from(process.0);
        let Some((node, at)) = global.effects.request else {
            return false;
        };
        let trie = global.actors[process].trie;
        // Answers to several requests may come in any order.
        let [pending] = &global.tries[trie].node(node).pending[..] else {
            return false;
        };
        debug_assert_eq!(at, 0);
        let (Action::Run(..), Some(conn)) = (&pending.action, global.effects.session) else {
            return false;
        };
        // A fault may hit the session before the step, and then the client learns of it earlier.
        let budget = global.budget;
        let may_fail = budget.kills + budget.losses + budget.cancels > 0
            || (budget.clock > 0 && global.db.has_timeouts(global.server_id(usize::from(conn))));
        if (may_fail && self.injected_bug != InjectedBug::FaultsFirst)
            || global.effects.waits
            || global.effects.pauses
        {
            return false;
        }
        // The clock moves as long as somebody has work left. So a process that ends may keep it from moving
        // behind what others do.
        let ends = global.processes[process].phase != Phase::Running;
        if ends && budget.clock > 0 && self.injected_bug != InjectedBug::LastSteps {
            return false;
        }
        let footprint = self.footprints.get(footprint_id);
        let own = ExplorerObject::Process(process).id();
        let private = footprint.writes.iter().all(|name| *name == own)
            && (self.injected_bug == InjectedBug::PrivateReads
                || footprint
                    .reads
                    .iter()
                    .all(|name| !self.written.contains(name)));
        if private {
            self.assumed_read_only.extend(&footprint.reads);
            self.invisible.insert((trie, node, request.0));
        }
        private
    }

    /// Whether a step that leads into the present path may still count as invisible.
    pub(crate) fn may_close_cycles(&self) -> bool {
        self.injected_bug == InjectedBug::Cycles
    }

    /// Puts first what was invisible before.
    pub(crate) fn order_choices(&self, global: &mut GlobalState, choices: &mut [Choice]) {
        if let Some(salt) = self.shuffle_seed {
            let state = global.fingerprint() as u64;
            choices.sort_by_cached_key(|choice| {
                mix(state, PackedChoice::from(*choice).to_bits(), salt)
            });
        }
        if !self.enabled.invisible_steps || self.invisible.is_empty() {
            return;
        }
        choices.sort_by_key(|choice| match choice {
            Choice::Step(process, request) => {
                let process = usize::from(process.0);
                let node = global.processes[process].node;
                !self
                    .invisible
                    .contains(&(global.actors[process].trie, node, request.0))
            }
            _ => true,
        });
    }

    /// What sleeps behind a step: those that slept before it (from place `from` on) and commute with
    /// it. Appends them; their set.
    pub(crate) fn next_sleep_set(&mut self, from: usize, footprint_id: FootprintId) -> SleepSetId {
        if !self.enabled.sleep_sets {
            return SleepSetId::EMPTY;
        }
        let end = self.sleep_stack.len();
        self.set.clear();
        for at in from..end {
            let entry = self.sleep_stack[at];
            if self.injected_bug == InjectedBug::Conflicts
                || !self.footprints.conflict(entry.footprint, footprint_id)
            {
                self.sleep_stack.push(entry);
                let known = self.canonicalize(entry.choice);
                self.set.push(known);
            }
        }
        if self.set.is_empty() {
            return SleepSetId::EMPTY;
        }
        self.set.sort_unstable();
        self.sets.intern(&self.set)
    }

    /// A state that was expanded with `before` asleep is reached with `now` asleep. Gives what has
    /// woken up, if anything, and what sleeps from now on; of the latter, keeps the sleepers from
    /// place `from` on.
    pub(crate) fn wake(
        &mut self,
        before: SleepSetId,
        now: SleepSetId,
        from: usize,
    ) -> Option<(Vec<Choice>, SleepSetId)> {
        if before == SleepSetId::EMPTY
            || before == now
            || self.injected_bug == InjectedBug::ReExpansion
        {
            return None;
        }
        let (before, now) = (self.sets.get(before), self.sets.get(now));
        let awake: Vec<Choice> = before
            .iter()
            .filter(|choice| now.binary_search(choice).is_err())
            .map(|choice| self.decanonicalize(*choice))
            .collect();
        if awake.is_empty() {
            return None;
        }
        let both: Vec<PackedChoice> = before
            .iter()
            .copied()
            .filter(|choice| now.binary_search(choice).is_ok())
            .collect();
        let mut kept = from;
        for at in from..self.sleep_stack.len() {
            let known = self.canonicalize(self.sleep_stack[at].choice);
            if both.binary_search(&known).is_ok() {
                self.sleep_stack[kept] = self.sleep_stack[at];
                kept += 1;
            }
        }
        self.sleep_stack.truncate(kept);
        Some((awake, self.sets.intern(&both)))
    }

    /// Whether a choice sleeps in the state whose sleepers begin at `from`.
    pub(crate) fn is_asleep(&self, from: usize, choice: Choice) -> bool {
        let packed = PackedChoice::from(choice);
        self.sleep_stack[from..].iter().any(|s| s.choice == packed)
    }

    /// Bytes in use, estimated.
    pub(crate) fn bytes(&self) -> u64 {
        self.footprints.bytes() + self.sets.bytes()
    }
}

#[cfg(test)]
mod tests {
    use rowlock_model::schedule::{ProcessId, RequestId};

    use super::*;

    fn step(process: u8) -> PackedChoice {
        Choice::Step(ProcessId(process), RequestId(0)).into()
    }

    /// Three steps that commute sleep; the state is reached again while only some of them do.
    #[test]
    fn revisit_explores_only_woken_choices() {
        let mut reducer = Reducer::new(Reductions::ALL, InjectedBug::Nothing, None);
        let mut number = |object: u64| {
            reducer.footprints.intern(&Footprint {
                reads: Vec::new(),
                writes: vec![object],
            })
        };
        let (other, mine): (Vec<_>, Vec<_>) = (10..13).map(|n| (number(n), n)).unzip();
        assert_eq!(mine.len(), 3);
        let nothing = number(99);
        for process in 0..3 {
            reducer.sleep_stack.push(SleepEntry {
                choice: step(process),
                footprint: other[usize::from(process)],
            });
        }
        let before = reducer.next_sleep_set(0, nothing);
        assert_eq!(reducer.sleep_stack.len(), 6);
        // Now behind a step that conflicts with the one of process 1.
        reducer.sleep_stack.truncate(3);
        let now = reducer.next_sleep_set(0, other[1]);
        let (awake, both) = reducer.wake(before, now, 3).expect("one has woken up");
        assert_eq!(awake, [Choice::from(step(1))]);
        assert_eq!(&*reducer.sets.get(both), [step(0), step(2)]);
        assert_eq!(reducer.sleep_stack.len(), 5);
        // With no more than that asleep there is nothing new.
        assert!(reducer.wake(both, now, 3).is_none());
    }
}
