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
use crate::state::trie::{Action, Pending, sole_statement};
use crate::state::visited::SleepSetId;

/// The state-space reductions that the exhaustive search uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reductions {
    /// Explore only one order of two steps that do not conflict. Also interrupt a statement midway
    /// only where it conflicts with another step, and skip a state that has already been explored
    /// with more such interruptions (preemptions) left.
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
    /// Merge states that differ only by a consistent renaming of workers' names and generated
    /// UUIDs, as long as these are only stored and tested for equality. Applies to the processes of
    /// scenario files.
    pub scalarsets: bool,
    /// Merge states whose timestamps differ but give the same results in all comparisons with the
    /// clock, now and later. For example, it does not matter how long ago a lease has expired.
    pub time_abstraction: bool,
    /// Let the server detect a disconnect immediately if the session has no lock or transaction,
    /// and merge states that differ only in whether a process has finished or crashed.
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

    /// Returns whether any enabled reduction needs the server's analysis of how statements use
    /// values, such as which columns are never read.
    pub(crate) fn needs_usage(self) -> bool {
        self != self.without_abstraction()
    }

    /// Returns these reductions without those that omit data from the fingerprint, such as unread
    /// columns. A search with the result distinguishes all contents of the final states.
    pub(crate) fn without_abstraction(self) -> Reductions {
        Reductions {
            dead_columns: false,
            scalarsets: false,
            time_abstraction: false,
            ended_processes: false,
            ..self
        }
    }

    /// Returns whether and how the server reuses the cached result of a statement that has run
    /// before. That depends on `repeated_statements`, and on the bug that a test has injected, if
    /// any.
    pub(crate) fn memo_mode(self, injected_bug: InjectedBug) -> MemoMode {
        match injected_bug {
            _ if !self.repeated_statements => MemoMode::Off,
            InjectedBug::ServerState => MemoMode::IgnoreState,
            _ => MemoMode::On,
        }
    }

    /// Returns whether any enabled reduction needs to know which objects each step reads and writes
    /// (its footprint).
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
    /// A known state is not explored again, although this visit may skip fewer choices (has a
    /// smaller sleep set) than the earlier ones.
    ReExpansion,
    /// A choice that has been explored stays in the sleep set, and so is skipped, even after a step
    /// that conflicts with it.
    Conflicts,
    /// Two steps count as independent although the same monitor observes both.
    Monitors,
    /// Two faults count as independent although they count against the same bound.
    Budgets,
    /// Writes do not conflict with reads.
    Reads,
    /// A step that affects only its own process is taken first even if it returns to a state on the
    /// current path, so a loop can postpone the other processes forever.
    Cycles,
    /// A step is treated as affecting only its own process, and so is taken immediately, although
    /// it reads objects that other processes write.
    PrivateReads,
    /// A step that affects only its own process is taken immediately, although a fault could
    /// precede it.
    FaultsFirst,
    /// The last step of a process is taken immediately if it affects only that process, although a
    /// clock advance could precede it.
    LastSteps,
    /// Workers are permuted although their identities are observable.
    Names,
    /// When symmetry reduction renumbers the processes of a state, it does not renumber the choices
    /// in that state's sleep set.
    UnpermutedSleepSets,
    /// Row order is ignored even if it is observed.
    RowOrder,
    /// The stateless search (DPOR) does not try the choices that a step disables before that step.
    DisabledSteps,
    /// If a step ends the execution with a violation, the stateless search (DPOR) does not try the
    /// choices of other processes before that step.
    EarlyEnd,
    /// The stateless search (DPOR) treats the end of a process as independent of another process's
    /// step that creates a deadline, although the clock can advance to that deadline only while
    /// some process is running.
    Deadlines,
    /// If a process has several sessions, the stateless search (DPOR) tries only one order of a
    /// server event in one session and a step of that process in another.
    Sessions,
    /// A memoized statement result is reused in every server state.
    ServerState,
    /// The fingerprint stores times relative to the clock even if a statement observes the absolute
    /// time.
    Clock,
    /// States that differ only in future timestamps are merged, although the clock can still
    /// advance to those times.
    Horizon,
    /// States that differ only in future timestamps are merged, although the end of a sleep can
    /// advance the clock to those times.
    Sleeps,
    /// All generated UUIDs are renamed to the same value.
    Uuids,
}

impl InjectedBug {
    /// Returns when the server omits the absolute time from its fingerprint under the
    /// `relative_times` reduction: until a statement observes it, or, with the bug `Clock`, always.
    pub(crate) fn clock_abstraction(self) -> Abstraction {
        match self {
            InjectedBug::Clock => Abstraction::AlwaysUnsound,
            _ => Abstraction::UntilObserved,
        }
    }
}

/// An entry of a sleep set: a choice that has been explored in an earlier state, with the objects
/// that it reads and writes. The choice is skipped until a step conflicts with that footprint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SleepEntry {
    pub(crate) choice: PackedChoice,
    pub(crate) footprint: FootprintId,
}

/// A [`SleepEntry`] that can be sent to another thread, because it contains the footprint itself
/// instead of a thread-local id. `None` is a footprint that conflicts with every other.
pub(crate) type PortableSleepEntry = (PackedChoice, Option<Footprint>);

/// Signals that an assumption of the search proved wrong, so that it must restart with the new
/// information.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart;

/// The data with which one search avoids redundant work, such as exploring both orders of
/// independent steps, or states that differ only in the numbering of identical processes.
pub(crate) struct Reducer {
    pub(crate) enabled: Reductions,
    injected_bug: InjectedBug,
    footprints: FootprintInterner,
    /// The footprint of the last step, kept to reuse its allocations.
    last: Footprint,
    sets: SleepSets,
    /// The sleep sets of the states on the stack, concatenated.
    pub(crate) sleep_stack: Vec<SleepEntry>,
    /// The steps that affected only their own process (were *invisible*) when they were last taken.
    /// They are tried first, because the other processes can then be postponed.
    invisible: FxHashSet<RequestSite>,
    /// For each `FootprintId`, whether the objects that it writes have been added to `written`.
    writes_recorded: Vec<bool>,
    /// The objects that some step writes, in this or an earlier attempt of the search.
    written: FxHashSet<u64>,
    /// The objects read by steps that were treated as invisible to other processes. That treatment
    /// is valid only if no step ever writes these objects, so such a write restarts the search.
    assumed_read_only: FxHashSet<u64>,
    set: Vec<PackedChoice>,
    symmetry: Symmetry,
    abstraction: Option<StateAbstraction>,
    /// Whether the server detects a disconnect immediately if nothing can observe when it does.
    /// `abstraction` normally decides that, so this flag is for searches without one, such as those
    /// of external programs. A pool that closes ten connections would otherwise multiply the number
    /// of states by 1,024.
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

    /// Checks that the steps so far have not observed anything that fingerprints omit, such as the
    /// identity of a process. If they have, turns off or refines the affected reduction and returns
    /// `Restart`.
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

    /// Returns the hash under which the search stores the current state. States that the enabled
    /// reductions consider equivalent get the same hash. The number of preemptions left is not
    /// included, because the search accounts for it separately.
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

    /// Applies further steps that no other process or property can observe, directly after the step
    /// that was just taken, and returns them. The states in between then need not be stored. These
    /// steps are detections of disconnects, and the next statement of the same process. A
    /// disconnect is not applied if it is in the current sleep set, `sleep_stack[asleep..]`.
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

    /// Returns the next step of the process that has just acted, if that is its only possible step
    /// and affected no other process when it was last taken.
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

    /// Returns whether a step affected only its own process when it was last taken with that
    /// process in the same state.
    fn was_invisible(&self, global: &GlobalState, choice: Choice) -> bool {
        global
            .request_site(choice)
            .is_some_and(|site| self.invisible.contains(&site))
    }

    /// Applies a step, and returns whether it was invisible to other processes and to properties.
    /// If it was not, the step is undone. If it was, it becomes part of the previous step, so the
    /// state in between needs no fingerprint (statement merging; Holzmann, "The engineering of a
    /// model checker", 1999).
    fn try_merging(&mut self, global: &mut GlobalState, choice: Choice) -> Result<bool, PathAbort> {
        let mark = global.mark();
        let counts = global.counters;
        let effects = std::mem::take(&mut global.effects);
        let applied = global.apply(choice);
        global.take_footprint_into(&mut self.last);
        // A step that causes a violation can be undone here, because the search finds the violation
        // again when it takes that step normally. An error, such as a limit, may not recur.
        if let Err(abort @ PathAbort::Error(_)) = applied {
            return Err(abort);
        }
        let footprint = self.footprints.intern(&self.last);
        // Merging removes the chance to crash just before the step. A crash just after it is
        // equivalent, but requires that the process is still running.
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

    /// Applies the enabled `DetectDisconnect` choices whose timing nothing can observe, and returns
    /// them. Those in the current sleep set, `sleep_stack[asleep..]`, are skipped.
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

    /// Renumbers the process and session of a choice in the way that symmetry reduction has
    /// renumbered the current state.
    fn canonicalize(&self, choice: PackedChoice) -> PackedChoice {
        self.permutation()
            .map_or(choice, |by| by.apply(choice.into()).into())
    }

    /// The inverse of `canonicalize`: converts a choice from the numbering of symmetry reduction to
    /// the actual process and session numbers.
    fn decanonicalize(&self, choice: PackedChoice) -> Choice {
        let choice = choice.into();
        self.permutation()
            .map_or(choice, |by| by.apply_inverse(choice))
    }

    /// Interns the footprint (the objects read and written) of the choice that was just applied,
    /// and returns its id. Returns `Restart` if the choice has written an object that the search
    /// has assumed to be read-only.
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
        // Advances and preemptions conflict with every step. The times to which the clock may
        // advance depend on all stored data, and the enabled preemptions depend on the steps of all
        // processes.
        Ok(match choice {
            Choice::Advance(_) | Choice::Preempt(..) => FootprintId::EVERYTHING,
            _ => id,
        })
    }

    /// Returns whether the step that was just taken is *invisible*: it writes only the state of its
    /// own process, and reads only objects that no step ever writes. The search then need not try
    /// the other processes' steps before it.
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
        // A program that has taken no step can start late during another program's pause, without
        // using up a delay. Its first step removes that possibility, so it is not invisible even if
        // it only sets up a session.
        let is_first = global.config.actors[process].is_external
            && node == global.config.initial_nodes[process];
        if is_first && budget.delays > 0 {
            return false;
        }
        // A program that measures time can tell a pause before this reply from a pause after it.
        let may_pause = budget.delays + budget.clock > 0 || global.effects.follows_pause;
        if may_pause && global.config.time_use[trie].measures_time {
            return false;
        }
        // A timeout of the program may fire before the reply, but only if the clock advances first.
        let is_timeout = |pending: &Pending| match pending.action {
            Action::Wake(wake) => global.is_timeout_of(process, wake),
            _ => false,
        };
        if global.tries[trie].node(node).pending.iter().any(is_timeout) {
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

    /// Returns whether a step that returns to a state on the current path may be taken first as an
    /// invisible step. That is unsound, because a loop could postpone the other processes forever,
    /// so only an injected bug allows it.
    pub(crate) fn may_close_cycles(&self) -> bool {
        self.injected_bug == InjectedBug::Cycles
    }

    /// Moves the steps that affected only their own process when they were last taken to the front
    /// of `choices`. If one of them does so again, the other processes can be postponed.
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

    /// Computes the sleep set of the state after a step, that is, the choices that need not be
    /// explored there. These are the entries of the current sleep set, `sleep_stack[from..]`, that
    /// do not conflict with the step's footprint. Appends them to the stack and returns the
    /// interned set.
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

    /// Handles another visit of a known state. `before` is the set of choices that the earlier
    /// visits have skipped, and `now` the set that this visit may skip (their sleep sets).
    ///
    /// If some choices are in `before` but not in `now`, returns them, because they must be
    /// explored now, together with the intersection of both sets. The current sleep set,
    /// `sleep_stack[from..]`, is then reduced to that intersection.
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

    /// Returns whether the sleep set `before` is a subset of `now`. A sleep set contains the
    /// choices that a visit of a state skips, so a visit with `before` has then explored every
    /// choice that a visit with `now` would.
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

    /// Returns whether `choice` is in the sleep set `sleep_stack[from..]`, and so need not be
    /// explored in the current state.
    pub(crate) fn is_asleep(&self, from: usize, choice: Choice) -> bool {
        let packed = PackedChoice::from(choice);
        self.sleep_stack[from..].iter().any(|s| s.choice == packed)
    }

    /// Makes this thread assign the same ids to sleep sets as all other threads that use `shared`.
    /// Must be called before any sleep set is interned.
    pub(crate) fn share_sleep_sets(&mut self, shared: SharedSleepSets) {
        self.sets = SleepSets::new(Some(shared));
    }

    /// Converts an entry of a sleep set to a form without thread-local ids, so that another thread
    /// can [`import`](Self::import) it.
    pub(crate) fn export(&self, entry: SleepEntry) -> PortableSleepEntry {
        let id = Some(entry.footprint).filter(|id| *id != FootprintId::EVERYTHING);
        (entry.choice, id.map(|id| self.footprints.get(id).clone()))
    }

    /// Adds a choice that another search thread has [exported](Self::export) to this thread's stack
    /// of sleep sets. A sleep set holds the choices that the search skips in a state, because an
    /// equivalent order of steps is explored elsewhere.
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
