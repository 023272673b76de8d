//! State-space reductions for the exhaustive search.
//!
//! *Sleep sets.* Once a choice has been explored from a state, it is put in the sleep set of that
//! state's later successors, and stays there as long as only independent steps are taken, because
//! both orders lead to the same state. Every state is still visited. Programs that retry have
//! cycles, so a state that is reached again with a smaller sleep set is re-expanded with the
//! choices that are no longer asleep (Godefroid).
//!
//! *Invisible steps.* A step that accesses only its own process, regardless of the other processes'
//! behavior, is taken immediately, and the other processes are deferred to its successor. The
//! skipped states differ only in that process's private progress, so no terminal state and nothing
//! that a property observes is lost. To keep a loop from deferring the others forever, a step that
//! leads back onto the search stack does not qualify (the cycle proviso).
//!
//! *Symmetry* of identical workers: see [`super::symmetry`].
//!
//! *Dead columns*, *scalarsets*, *time abstraction* and *ended processes*: see
//! [`super::abstraction`].
//!
//! *Row order* and *absolute time* are part of a state only if some program observes them. The
//! server implements this; see [`Abstraction`].
//!
//! `docs/internals/soundness.md` explains why each reduction is sound and which test would fail
//! otherwise.

use rowlock_engine::database::{Abstraction, Footprint, MemoMode};
use rowlock_engine::discovery;
use rowlock_model::schedule::{Choice, ProcessId, RequestId};
use rustc_hash::FxHashSet;

use super::abstraction::StateAbstraction;
use super::footprints::{FootprintId, FootprintInterner, SharedSleepSets, SleepSets};
use super::symmetry::{Permutation, Symmetry};
use crate::state::choices::RequestSite;
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::graph::PackedChoice;
use crate::state::hash::mix;
use crate::state::object::ExplorerObject;
use crate::state::trie::sole_statement;
use crate::state::visited::SleepSetId;

/// The state-space reductions that the exhaustive search uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reductions {
    /// Explore only one order of independent steps, preempt a statement only where it conflicts
    /// with another step, and skip a state that was explored with more preemptions left.
    pub sleep_sets: bool,
    /// Take a step immediately if no other process or property can observe it.
    pub invisible_steps: bool,
    /// Merge states that differ only by a permutation of identical workers.
    pub symmetry: bool,
    /// Ignore the physical order of rows unless some program observes it.
    pub row_order: bool,
    /// Memoize statements that have already run in an equal server state. This prunes no states.
    pub repeated_statements: bool,
    /// Merge states that differ only by a shift of all times, unless some program observes absolute
    /// time.
    pub relative_times: bool,
    /// Ignore the values of columns that no statement, constraint or property reads.
    pub dead_columns: bool,
    /// Rename the names of workers and generated UUIDs, as long as they are only stored and tested
    /// for equality. Applies to the processes of scenario files.
    pub scalarsets: bool,
    /// Keep only as much of each timestamp as comparisons with the clock can reveal.
    pub time_abstraction: bool,
    /// Detect a disconnect immediately if the session holds nothing, and do not distinguish how a
    /// process has ended.
    pub ended_processes: bool,
}

impl Reductions {
    /// The reductions that benefit most programs: all except `relative_times`.
    pub const ALL: Reductions = Reductions {
        sleep_sets: true,
        invisible_steps: true,
        symmetry: true,
        row_order: true,
        repeated_statements: true,
        relative_times: false,
        dead_columns: true,
        scalarsets: true,
        time_abstraction: true,
        ended_processes: true,
    };
    /// No reductions, so every interleaving is covered.
    pub const NONE: Reductions = Reductions {
        sleep_sets: false,
        invisible_steps: false,
        symmetry: false,
        row_order: false,
        repeated_statements: false,
        relative_times: false,
        dead_columns: false,
        scalarsets: false,
        time_abstraction: false,
        ended_processes: false,
    };

    /// Returns whether any enabled reduction changes which states are visited.
    pub(crate) fn any(self) -> bool {
        let visited = Reductions {
            repeated_statements: false,
            ..self
        };
        visited != Reductions::NONE
    }

    /// Returns whether any enabled reduction needs the server's data-flow analysis.
    pub(crate) fn needs_usage(self) -> bool {
        self != self.without_abstraction()
    }

    /// Returns the enabled reductions that preserve the whole contents of the final states.
    pub(crate) fn without_abstraction(self) -> Reductions {
        Reductions {
            dead_columns: false,
            scalarsets: false,
            time_abstraction: false,
            ended_processes: false,
            ..self
        }
    }

    /// Returns the server's memoization mode.
    pub(crate) fn memo_mode(self, injected_bug: InjectedBug) -> MemoMode {
        match injected_bug {
            _ if !self.repeated_statements => MemoMode::Off,
            InjectedBug::ServerState => MemoMode::IgnoreState,
            _ => MemoMode::On,
        }
    }

    /// Returns whether any enabled reduction needs footprints.
    pub(crate) fn needs_footprints(self) -> bool {
        self.sleep_sets || self.invisible_steps
    }
}

impl Default for Reductions {
    fn default() -> Reductions {
        Reductions::ALL
    }
}

/// A bug that is deliberately injected into the reductions, so that a test can show that the
/// affected rule is necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[cfg_attr(not(feature = "selfcheck"), expect(unreachable_pub, dead_code))]
pub enum InjectedBug {
    /// No bug.
    #[default]
    Nothing,
    /// A state that is reached with a smaller sleep set is not re-expanded.
    ReExpansion,
    /// Every explored choice stays asleep, even past dependent steps.
    Conflicts,
    /// Monitors are not part of footprints.
    Monitors,
    /// Fault budgets are not part of footprints.
    Budgets,
    /// Writes do not conflict with reads.
    Reads,
    /// An invisible step may lead back onto the search stack.
    Cycles,
    /// A step counts as invisible although it reads objects that others write.
    PrivateReads,
    /// An invisible step is taken immediately although a fault could precede it.
    FaultsFirst,
    /// The last step of a process may be invisible although a clock advance could precede it.
    LastSteps,
    /// Workers are permuted although their identities are observable.
    Names,
    /// Sleep sets are not permuted along with their state.
    UnpermutedSleepSets,
    /// Row order is ignored even if it is observed.
    RowOrder,
    /// DPOR does not backtrack to the choices that a step disables.
    DisabledSteps,
    /// DPOR does not backtrack to other processes' choices when a step ends the execution.
    EarlyEnd,
    /// DPOR treats the end of a process as independent of the deadlines that others create.
    Deadlines,
    /// DPOR tries only one order of a server event in one session and its process's step in
    /// another.
    Sessions,
    /// A memoized statement result is reused in every server state.
    ServerState,
    /// Times are relative even if absolute time is observed.
    Clock,
    /// Distant deadlines are merged although the clock can still advance.
    Horizon,
    /// Distant deadlines are merged although the end of a sleep can advance the clock.
    Sleeps,
    /// All generated UUIDs are renamed to the same value.
    Uuids,
}

impl InjectedBug {
    /// Returns the abstraction of absolute time to use with relative times.
    pub(crate) fn clock_abstraction(self) -> Abstraction {
        match self {
            InjectedBug::Clock => Abstraction::AlwaysUnsound,
            _ => Abstraction::UntilObserved,
        }
    }
}

/// A sleep set entry: an already explored choice and its footprint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SleepEntry {
    pub(crate) choice: PackedChoice,
    pub(crate) footprint: FootprintId,
}

/// A [`SleepEntry`] that can be sent to another thread. A missing footprint conflicts with all others.
pub(crate) type PortableSleepEntry = (PackedChoice, Option<Footprint>);

/// Signals that an assumption of the search proved wrong, so that it must restart with the new
/// information.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart;

/// The reduction state of one search.
pub(crate) struct Reducer {
    pub(crate) enabled: Reductions,
    injected_bug: InjectedBug,
    footprints: FootprintInterner,
    /// The footprint of the last step, kept to reuse its allocations.
    last: Footprint,
    sets: SleepSets,
    /// The sleep sets of the states on the stack, concatenated.
    pub(crate) sleep_stack: Vec<SleepEntry>,
    /// Steps that were invisible when last taken. They are tried first.
    invisible: FxHashSet<RequestSite>,
    /// For each footprint, whether its writes have been added to `written`.
    writes_recorded: Vec<bool>,
    /// The objects that some step writes, in this or an earlier attempt of the search.
    written: FxHashSet<u64>,
    /// The objects read by steps that were treated as invisible. No step may ever write them.
    assumed_read_only: FxHashSet<u64>,
    set: Vec<PackedChoice>,
    symmetry: Symmetry,
    abstraction: Option<StateAbstraction>,
    /// Whether unobservable disconnects are detected at once although there is no abstraction, as in a search
    /// of external programs. A pool that closes ten connections would otherwise multiply the states by 1024.
    pub(crate) merges_disconnects: bool,
    /// A seed for shuffling the choices of each state, used by tests.
    pub(crate) shuffle_seed: Option<u64>,
}

impl Reducer {
    pub(crate) fn new(
        enabled: Reductions,
        injected_bug: InjectedBug,
        symmetry: Symmetry,
        abstraction: Option<StateAbstraction>,
    ) -> Reducer {
        Reducer {
            symmetry,
            abstraction,
            merges_disconnects: false,
            shuffle_seed: None,
            enabled,
            injected_bug,
            footprints: FootprintInterner::new(),
            last: Footprint::default(),
            sets: SleepSets::new(None),
            sleep_stack: Vec::new(),
            invisible: FxHashSet::default(),
            writes_recorded: Vec::new(),
            written: FxHashSet::default(),
            assumed_read_only: FxHashSet::default(),
            set: Vec::new(),
        }
    }

    /// Resets the reducer for a restart, keeping the set of written objects.
    pub(crate) fn restart(&mut self) {
        self.sleep_stack.clear();
        self.assumed_read_only.clear();
        self.invisible.clear();
        self.symmetry.restart();
    }

    /// Checks the assumptions of the fingerprint against what the search has observed since.
    #[inline]
    pub(crate) fn check_assumptions(&mut self, global: &GlobalState) -> Result<(), Restart> {
        let abstraction = self.abstraction.as_mut();
        let mut has_changed = abstraction.is_some_and(|found| found.update_rules(global));
        if self.merges_disconnects && global.db.usage_summary().exposes_sessions {
            self.merges_disconnects = false;
            has_changed = true;
        }
        if self.symmetry.permutes() && self.injected_bug != InjectedBug::Names {
            let is_symmetric = match &self.abstraction {
                Some(found) if found.rules.renames_identifiers => {
                    global.is_symmetric_up_to_identifiers()
                }
                _ => global.is_symmetric(),
            };
            if !is_symmetric {
                self.symmetry.disable();
                has_changed = true;
            }
        }
        if has_changed { Err(Restart) } else { Ok(()) }
    }

    /// Returns the canonical fingerprint of the current state, apart from its preemption budget.
    pub(crate) fn fingerprint(&mut self, global: &mut GlobalState) -> Result<u128, Restart> {
        self.check_assumptions(global)?;
        let preemptions = global.state.budget.preemptions;
        if preemptions == 0 {
            return Ok(self.canonical_fingerprint(global));
        }
        global.set_preemptions(0);
        let fingerprint = self.canonical_fingerprint(global);
        global.set_preemptions(preemptions);
        Ok(fingerprint)
    }

    fn canonical_fingerprint(&mut self, global: &mut GlobalState) -> u128 {
        match &mut self.abstraction {
            Some(found) if found.rules.is_active => {
                self.symmetry.abstract_fingerprint(global, found)
            }
            _ if self.symmetry.permutes() => self.symmetry.fingerprint(global),
            _ => global.fingerprint(),
        }
    }

    /// Extends the step that was just taken with the steps that nothing can observe, and returns
    /// them. The sleep set that starts at index `asleep` is left alone.
    #[inline]
    pub(crate) fn take_merged_steps(
        &mut self,
        global: &mut GlobalState,
        asleep: usize,
    ) -> Result<Vec<Choice>, PathAbort> {
        let mut steps = self.detect_disconnects(global, asleep)?;
        if let Some(choice) = self.invisible_successor(global)
            && self.try_merging(global, choice)?
        {
            steps.push(choice);
        }
        Ok(steps)
    }

    /// Returns the next step of the process that has just acted, if it was invisible before.
    fn invisible_successor(&self, global: &GlobalState) -> Option<Choice> {
        let id = global.effects.process?;
        let process = usize::from(id);
        let state = global.state.processes[process];
        let request = state.sole_request?;
        let choice = Choice::Step(ProcessId(id), RequestId(request));
        let applies = state.phase == Phase::Running
            && self.was_invisible(global, choice)
            && global.has_only_step(process);
        applies.then_some(choice)
    }

    /// Returns whether a step was invisible when it was last taken after the same history.
    fn was_invisible(&self, global: &GlobalState, choice: Choice) -> bool {
        global
            .request_site(choice)
            .is_some_and(|site| self.invisible.contains(&site))
    }

    /// Takes a step, and keeps it if it is invisible. The state before it then needs no fingerprint
    /// (statement merging; Holzmann, "The engineering of a model checker", 1999).
    fn try_merging(&mut self, global: &mut GlobalState, choice: Choice) -> Result<bool, PathAbort> {
        let mark = global.mark();
        let counts = global.counters;
        let effects = std::mem::take(&mut global.effects);
        let applied = global.apply(choice);
        global.take_footprint_into(&mut self.last);
        // A violation recurs when the step is taken on its own, but an error may not.
        if let Err(abort @ PathAbort::Error(_)) = applied {
            return Err(abort);
        }
        let footprint = self.footprints.intern(&self.last);
        // The process must still be able to crash, which stands in for a crash before the step.
        let is_running = |process: usize| global.state.processes[process].phase == Phase::Running;
        let is_merged = applied.is_ok()
            && global.process_of(choice).is_some_and(is_running)
            && self.is_invisible(global, choice, footprint);
        if !is_merged {
            global.undo_to(mark);
            global.counters = counts;
        }
        global.effects = effects;
        Ok(is_merged)
    }

    /// Detects the disconnects that nothing can observe, and returns them.
    #[inline]
    fn detect_disconnects(
        &self,
        global: &mut GlobalState,
        asleep: usize,
    ) -> Result<Vec<Choice>, PathAbort> {
        let rules = self.abstraction.as_ref().map(|found| found.rules);
        let applies = self.merges_disconnects || rules.is_some_and(|rules| rules.merges_ended);
        if global.state.disconnected == 0 || !applies {
            return Ok(Vec::new());
        }
        let mut choices = global.unobservable_disconnects();
        choices.retain(|choice| !self.is_asleep(asleep, *choice));
        let effects = std::mem::take(&mut global.effects);
        for choice in &choices {
            global.apply(*choice)?;
            global.db.end_footprint();
        }
        global.effects = effects;
        Ok(choices)
    }

    fn permutation(&self) -> Option<&Permutation> {
        let applies = self.injected_bug != InjectedBug::UnpermutedSleepSets;
        (self.symmetry.permutes() && applies).then(|| self.symmetry.permutation())
    }

    /// Maps a choice to the canonical numbering of the current state.
    fn canonicalize(&self, choice: PackedChoice) -> PackedChoice {
        self.permutation()
            .map_or(choice, |by| by.apply(choice.into()).into())
    }

    /// Maps a canonical choice back to the actual numbering.
    fn decanonicalize(&self, choice: PackedChoice) -> Choice {
        let choice = choice.into();
        self.permutation()
            .map_or(choice, |by| by.apply_inverse(choice))
    }

    /// Records the footprint of the choice that was just applied.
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
                if self.written.insert(*name) {
                    discovery::record();
                }
                must_restart |= self.assumed_read_only.contains(name);
            }
            if must_restart && self.injected_bug != InjectedBug::PrivateReads {
                return Err(Restart);
            }
        }
        // The times to which the clock may advance depend on all stored data, and the enabled
        // preemptions on the steps of all processes.
        Ok(match choice {
            Choice::Advance(_) | Choice::Preempt(..) => FootprintId::EVERYTHING,
            _ => id,
        })
    }

    /// Returns whether the step that was just taken is invisible.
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
        let (Some((node, _)), Some(conn)) = (global.effects.request, global.effects.session) else {
            return false;
        };
        let trie = global.config.actors[process].trie;
        // With several pending requests, the responses may arrive in any order.
        if sole_statement(&global.tries[trie].node(node).pending).is_none() {
            return false;
        }
        // A fault may hit the session before the step, and the client would then notice it earlier.
        let budget = global.state.budget;
        let has_timeouts = || global.db.has_timeouts(global.server_id(usize::from(conn)));
        // Most programs never sleep, so assume that no sleep advances the clock until one does.
        let advances = ExplorerObject::Advances.id();
        let may_advance = budget.clock > 0 || self.written.contains(&advances);
        let may_fail =
            budget.kills + budget.drops + budget.cancels > 0 || (may_advance && has_timeouts());
        if (may_fail && self.injected_bug != InjectedBug::FaultsFirst)
            || global.effects.waits
            || global.effects.pauses
        {
            return false;
        }
        // The clock advances only while some process is running, so a process that ends may prevent
        // an advance after the steps of others.
        let ends = global.state.processes[process].phase != Phase::Running;
        if ends && budget.clock > 0 && self.injected_bug != InjectedBug::LastSteps {
            return false;
        }
        // A program that has not started may start late without a delay of its own. Its first step
        // gives that up, even if it only sets up a session.
        let is_first = global.config.actors[process].is_external
            && node == global.config.initial_nodes[process];
        if is_first && budget.delays > 0 {
            return false;
        }
        let footprint = self.footprints.get(footprint_id);
        let process_object = ExplorerObject::Process(process).id();
        let private = footprint.writes.iter().all(|name| *name == process_object)
            && (self.injected_bug == InjectedBug::PrivateReads
                || footprint
                    .reads
                    .iter()
                    .all(|name| !self.written.contains(name)));
        if private {
            self.assumed_read_only.extend(&footprint.reads);
            if !may_advance && has_timeouts() {
                self.assumed_read_only.insert(advances);
            }
            self.invisible.insert((trie, node, request.0));
        }
        private
    }

    /// Returns whether a step that leads back onto the search stack may count as invisible.
    pub(crate) fn may_close_cycles(&self) -> bool {
        self.injected_bug == InjectedBug::Cycles
    }

    /// Sorts previously invisible steps to the front.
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
        choices.sort_by_key(|choice| !self.was_invisible(global, *choice));
    }

    /// Computes the sleep set after a step: the entries from index `from` on that are independent
    /// of it. Appends them to the stack and returns the interned set.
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
                let canonical = self.canonicalize(entry.choice);
                self.set.push(canonical);
            }
        }
        if self.set.is_empty() {
            return SleepSetId::EMPTY;
        }
        self.set.sort_unstable();
        self.sets.intern(&self.set)
    }

    /// Handles a state that was expanded with the sleep set `before` and is now reached with `now`.
    /// If any choices have woken up, returns them with the intersection of both sets, and trims the
    /// entries from index `from` on to that intersection.
    pub(crate) fn wake(
        &mut self,
        before: SleepSetId,
        now: SleepSetId,
        from: usize,
    ) -> Option<(Vec<Choice>, SleepSetId)> {
        if self.covers(before, now) || self.injected_bug == InjectedBug::ReExpansion {
            return None;
        }
        let before = self.sets.get(before);
        let now = self.sets.get(now);
        let (both, awake): (Vec<PackedChoice>, Vec<PackedChoice>) = before
            .iter()
            .copied()
            .partition(|choice| now.binary_search(choice).is_ok());
        let awake = awake
            .into_iter()
            .map(|choice| self.decanonicalize(choice))
            .collect();
        let mut write_index = from;
        for at in from..self.sleep_stack.len() {
            let canonical = self.canonicalize(self.sleep_stack[at].choice);
            if both.binary_search(&canonical).is_ok() {
                self.sleep_stack[write_index] = self.sleep_stack[at];
                write_index += 1;
            }
        }
        self.sleep_stack.truncate(write_index);
        Some((awake, self.sets.intern(&both)))
    }

    /// Returns whether a visit with the sleep set `before` has explored every choice that one with
    /// `now` would.
    pub(crate) fn covers(&mut self, before: SleepSetId, now: SleepSetId) -> bool {
        if before == SleepSetId::EMPTY || before == now {
            return true;
        }
        let before = self.sets.get(before);
        let now = self.sets.get(now);
        before
            .iter()
            .all(|choice| now.binary_search(choice).is_ok())
    }

    /// Returns whether `choice` is in the sleep set that starts at index `from`.
    pub(crate) fn is_asleep(&self, from: usize, choice: Choice) -> bool {
        let packed = PackedChoice::from(choice);
        self.sleep_stack[from..].iter().any(|s| s.choice == packed)
    }

    /// Makes the ids of sleep sets valid on all threads that use `shared`. Must be called first.
    pub(crate) fn share_sleep_sets(&mut self, shared: SharedSleepSets) {
        self.sets = SleepSets::new(Some(shared));
    }

    /// Converts an entry for [`import`](Self::import) on another thread.
    pub(crate) fn export(&self, entry: SleepEntry) -> PortableSleepEntry {
        let id = Some(entry.footprint).filter(|id| *id != FootprintId::EVERYTHING);
        (entry.choice, id.map(|id| self.footprints.get(id).clone()))
    }

    /// Pushes an entry of another thread onto the stack of sleep sets.
    pub(crate) fn import(&mut self, (choice, footprint): PortableSleepEntry) {
        let footprint = footprint.map_or(FootprintId::EVERYTHING, |f| self.footprints.intern(&f));
        self.sleep_stack.push(SleepEntry { choice, footprint });
    }

    /// Returns the estimated memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.footprints.bytes() + self.sets.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(process: u8) -> PackedChoice {
        Choice::Step(ProcessId(process), RequestId(0)).into()
    }

    /// Three independent steps are asleep, and the state is reached again while only two of them
    /// are.
    #[test]
    fn revisit_explores_only_woken_choices() {
        let mut reducer = Reducer::new(
            Reductions::ALL,
            InjectedBug::Nothing,
            Symmetry::default(),
            None,
        );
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
        // Now reach it through a step that conflicts with that of process 1.
        reducer.sleep_stack.truncate(3);
        let now = reducer.next_sleep_set(0, other[1]);
        let (awake, both) = reducer
            .wake(before, now, 3)
            .expect("one choice should have woken up");
        assert_eq!(awake, [Choice::from(step(1))]);
        assert_eq!(&*reducer.sets.get(both), [step(0), step(2)]);
        assert_eq!(reducer.sleep_stack.len(), 5);
        // Reaching it again with the same sleep set wakes nothing.
        assert!(reducer.wake(both, now, 3).is_none());
    }
}
