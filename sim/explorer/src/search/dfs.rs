//! The exhaustive search: a stateful depth-first search that expands each state once.

mod tasks;

use std::ops::ControlFlow;

use rowlock_engine::database::MemoMode;
use rowlock_model::Property;
use rowlock_model::finding::Finding;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Limits, Unsupported};

use self::tasks::Member;
use super::outcomes::OutcomeSet;
use crate::error::{ExploreError, describe_depth_limit};
use crate::progress::{OnProgress, Progress, charge_transition};
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::reduce::{Reducer, Restart, SleepEntry};
use crate::reduction::symmetry::Symmetry;
use crate::state::global::{GlobalMark, GlobalState, PathAbort};
use crate::state::graph::{PackedChoice, StateGraph};
use crate::state::hash::StateKey;
use crate::state::visited::{Arrival, SleepSetId, Visit, Visited};

/// The number of transitions between progress reports.
const REPORT_EVERY: u64 = 1_024;

/// The minimum number of states explored after the first violation to find a smaller
/// counterexample.
const BEYOND_VIOLATION: u64 = 400_000;

/// The state number of a stack frame that was rebuilt by replaying a path, as when another thread
/// hands over work. Such a frame has no entry of its own in the table of visited states.
const NO_STATE: u32 = u32::MAX;

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct SearchResult {
    pub(crate) states: u64,
    pub(crate) transitions: u64,
    pub(crate) terminal_states: u64,
    /// The number of terminal states in which all processes finished.
    pub(crate) ends: u64,
    /// States in which a property is violated.
    pub(crate) violations: Vec<u32>,
    /// The choices that lead to the first violation that was found.
    pub(crate) violation_path: Vec<Choice>,
    /// The classification of the first violation that was found, if it has one.
    pub(crate) finding: Option<Finding>,
    pub(crate) graph: StateGraph,
    /// The resource limit that was reached, if any.
    pub(crate) stopped: Option<String>,
    /// Whether that limit is the [allowance](rowlock_model::work::Allowance) of a search of programs.
    pub(crate) is_out_of_budget: bool,
    /// The unsupported feature that stopped the search, if any.
    pub(crate) unsupported: Option<Unsupported>,
    /// All outcomes, if they were requested.
    pub(crate) outcomes: Option<OutcomeSet>,
}

/// The condition under which a search stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopCondition {
    /// Continue for a limited number of states after the first violation, in order to find a
    /// smaller counterexample.
    SmallViolation,
    /// At the first violation.
    AnyViolation,
    /// When the whole state space has been explored.
    Exhausted,
}

/// A state on the search stack.
struct Frame {
    state: u32,
    /// The position in the undo logs from before the state was entered, to which the search returns
    /// when it backtracks.
    mark: GlobalMark,
    choices: usize,
    next: usize,
    edges: usize,
    committed: u64,
    /// The index in the reducer's `sleep_stack` at which the sleep set of this state starts.
    sleep_start: usize,
    /// The most recently explored choice of this state. It is added to the sleep set (the choices
    /// that need not be explored again) before the next choice is tried.
    explored: Option<SleepEntry>,
    /// The choice that is being explored.
    taken: Option<Choice>,
    /// The steps that were executed immediately after the choice in `taken`, as part of the same
    /// transition, because no other process can observe them.
    merged: Vec<Choice>,
}

/// The reason why a search was interrupted.
enum Stop {
    Abort(PathAbort),
    /// An assumption of the search has proved wrong, so it must start again from the initial state.
    Restart,
}

impl From<PathAbort> for Stop {
    fn from(abort: PathAbort) -> Stop {
        Stop::Abort(abort)
    }
}

impl From<Restart> for Stop {
    fn from(Restart: Restart) -> Stop {
        Stop::Restart
    }
}

pub(crate) struct Search<'a> {
    global: &'a mut GlobalState,
    checks: &'a mut PropertyChecker,
    limits: &'a Limits,
    until: StopCondition,
    visited: Visited,
    stack: Vec<Frame>,
    /// The choices of the states on the stack, concatenated.
    choices: Vec<Choice>,
    /// The edges explored so far from the states on the stack.
    edges: Vec<(u32, PackedChoice)>,
    reducer: Option<Reducer>,
    /// Whether to keep the state graph. Without it, the search is faster and uses less memory, but
    /// cannot find the smallest counterexample.
    keeps_graph: bool,
    rules_version: u64,
    result: SearchResult,
    states_max: u64,
    /// The number of times per run that a statement may be interrupted midway (preempted).
    preemptions_max: u32,
    /// The link to the other threads, if the search has any.
    member: Option<Member>,
}

impl<'a> Search<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        limits: &'a Limits,
        until: StopCondition,
        reducer: Option<Reducer>,
    ) -> Search<'a> {
        let keeps_graph = until != StopCondition::AnyViolation;
        Search {
            preemptions_max: global.state.budget.preemptions,
            global,
            checks,
            limits,
            until,
            visited: Visited::default(),
            stack: Vec::new(),
            choices: Vec::new(),
            edges: Vec::new(),
            reducer,
            keeps_graph,
            rules_version: 0,
            result: SearchResult::default(),
            states_max: limits.states,
            member: None,
        }
    }

    /// Searches until the state space is exhausted or a limit is reached, then restores the global
    /// state.
    pub(crate) fn run(
        mut self,
        progress: &mut OnProgress<'_>,
    ) -> Result<SearchResult, ExploreError> {
        let mark = self.begin();
        let result = loop {
            let observed = self.global.observation_count();
            let result = self.explore(mark, progress);
            self.global.undo_to(mark);
            let is_stale = self.global.observation_count() != observed
                && self.global.rules_version() != self.rules_version;
            match result {
                Ok(()) | Err(Stop::Abort(PathAbort::Unsupported(_))) if is_stale => self.restart(),
                Err(Stop::Restart) => self.restart(),
                Err(Stop::Abort(abort)) => break Err(abort),
                Ok(()) => break Ok(()),
            }
        };
        self.global.config.tracks_footprints = false;
        self.global.set_memo_mode(MemoMode::Off);
        while !self.stack.is_empty() {
            self.pop();
        }
        match result {
            Ok(()) => {}
            Err(PathAbort::Error(ExploreError::Interrupted(limit))) => {
                self.result.stopped = Some(limit);
            }
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(unsupported)) => self.result.unsupported = Some(unsupported),
            Err(PathAbort::Violation { .. }) => {
                unreachable!("violations are recorded, not propagated")
            }
        }
        self.result.states = self.visited.len();
        Ok(self.result)
    }

    /// Configures the caching of statement results and the tracking of reads and writes for this
    /// search. Returns the undo mark with which the current state is restored afterward.
    fn begin(&mut self) -> GlobalMark {
        self.global.set_memo_mode(self.global.config.memo_mode);
        self.global.config.tracks_footprints = self
            .reducer
            .as_ref()
            .is_some_and(|r| r.enabled.needs_footprints());
        self.global.mark()
    }

    /// Discards the visited states, the stack and the result, so that the search can start again
    /// after an assumption has proved wrong. The reducer keeps what it has learned about the
    /// objects that steps write.
    fn restart(&mut self) {
        self.visited = Visited::default();
        self.stack.clear();
        self.choices.clear();
        self.edges.clear();
        self.result = SearchResult::default();
        self.states_max = self.limits.states;
        if let Some(reducer) = &mut self.reducer {
            reducer.restart();
        }
    }

    fn explore(&mut self, mark: GlobalMark, progress: &mut OnProgress<'_>) -> Result<(), Stop> {
        ExploreError::check_interrupt().map_err(PathAbort::Error)?;
        self.global.learn_wanted_jumps().map_err(PathAbort::Error)?;
        self.checks.occurred.fill(false);
        self.rules_version = self.global.rules_version();
        if self.until == StopCondition::Exhausted {
            self.result.outcomes = Some(OutcomeSet::default());
        }
        let key = state_key(self.fingerprint()?, self.global.state.budget.preemptions);
        let root = self.arrive(key).state;
        self.enter(root, mark, None, 0)?;
        self.drain_stack(progress)
    }

    /// Explores the remaining choices of all states on the stack.
    fn drain_stack(&mut self, progress: &mut OnProgress<'_>) -> Result<(), Stop> {
        while let Some(frame) = self.stack.last_mut() {
            if let Some(reducer) = &mut self.reducer
                && let Some(explored) = frame.explored.take()
            {
                reducer.sleep_stack.push(explored);
            }
            if frame.next == self.choices.len() {
                let mark = frame.mark;
                self.pop();
                if !self.stack.is_empty() {
                    self.global.undo_to(mark);
                }
                continue;
            }
            if self.global.config.has_programs
                && let Some(reason) = charge_transition(self.result.transitions)
            {
                self.result.is_out_of_budget = true;
                self.result.stopped = Some(reason);
                return Ok(());
            }
            let choice = self.choices[frame.next];
            frame.next += 1;
            frame.taken = Some(choice);
            frame.merged.clear();
            let explored = self.explore_choice(choice);
            if self.member.is_some() {
                self.cooperate(explored.is_ok());
            }
            explored?;
            if self.result.transitions.is_multiple_of(REPORT_EVERY)
                && self.result.stopped.is_none()
                && let ControlFlow::Break(reason) = progress(&self.progress())
            {
                self.result.stopped = Some(reason);
            }
            if self.result.stopped.is_some() {
                return Ok(());
            }
        }
        // Evaluating a property after the last step may have disproved an assumption, so check once
        // more.
        self.check_assumptions()
    }

    /// Requests a restart if the search has learned something that invalidates its earlier steps.
    fn check_assumptions(&mut self) -> Result<(), Stop> {
        if self.global.rules_version() != self.rules_version {
            return Err(Stop::Restart);
        }
        match &mut self.reducer {
            Some(reducer) => Ok(reducer.check_assumptions(self.global)?),
            None => Ok(()),
        }
    }

    /// Returns the fingerprint of the current state, from which [`state_key`] derives its key.
    #[inline(always)]
    fn fingerprint(&mut self) -> Result<u128, Stop> {
        Ok(match &mut self.reducer {
            Some(reducer) => reducer.fingerprint(self.global)?,
            None => self.global.fingerprint(),
        })
    }

    /// Looks for an earlier visit of the current state that had more preemptions left, and whose
    /// sleep set (the choices that it skipped) is a subset of the current one. That visit explores
    /// every run that the current one would, so the state need not be expanded again.
    #[inline]
    fn find_subsuming(&mut self, fingerprint: u128, asleep: SleepSetId) -> Option<Arrival> {
        let reducer = self.reducer.as_mut().filter(|r| r.enabled.sleep_sets)?;
        (self.global.state.budget.preemptions + 1..=self.preemptions_max).find_map(|preemptions| {
            let key = state_key(fingerprint, preemptions);
            self.visited
                .find_covering(key, |before| reducer.covers(before, asleep))
        })
    }

    /// Records a visit of the state `key` in which no choice is skipped (its sleep set is empty).
    /// Returns the id of the state, and whether it must be explored.
    fn arrive(&mut self, key: StateKey) -> Arrival {
        let asleep = self.reducer.as_ref().map(|_| SleepSetId::EMPTY);
        self.visited.arrive(key, asleep, |_| None)
    }

    /// Explores one choice of the current state.
    fn explore_choice(&mut self, choice: Choice) -> Result<(), Stop> {
        self.result.transitions += 1;
        let mark = self.global.mark();
        let applied = self.global.apply(choice);
        if let Err(abort) = applied {
            if self.global.config.tracks_footprints {
                self.global.take_footprint();
            }
            let state = self.handle_abort(abort)?;
            self.record_edge(state, choice);
            self.global.undo_to(mark);
            return Ok(());
        }
        let footprint = match &mut self.reducer {
            None => None,
            Some(reducer) => {
                let footprint = reducer.record_footprint(self.global, choice)?;
                let frame = self.stack.last_mut().expect("a choice is taken in a state");
                frame.merged = reducer.take_merged_steps(self.global, frame.sleep_start)?;
                Some(footprint)
            }
        };
        if self.global.rules_version() != self.rules_version {
            return Err(Stop::Restart);
        }
        let fingerprint = self.fingerprint()?;
        let frame = self.stack.last_mut().expect("a choice is taken in a state");
        let committed = frame.committed;
        let mut asleep = None;
        let mut from = 0;
        if let (Some(reducer), Some(footprint)) = (&mut self.reducer, footprint) {
            from = reducer.sleep_stack.len();
            asleep = Some(reducer.next_sleep_set(frame.sleep_start, footprint));
            if reducer.enabled.sleep_sets {
                frame.explored = Some(SleepEntry {
                    choice: choice.into(),
                    footprint,
                });
            }
        }
        let is_rebuilt = frame.state == NO_STATE;
        let next = frame.next;
        let subsuming = asleep.and_then(|asleep| self.find_subsuming(fingerprint, asleep));
        let arrival = subsuming.unwrap_or_else(|| {
            let key = state_key(fingerprint, self.global.state.budget.preemptions);
            let wake = |before| self.reducer.as_mut()?.wake(before, asleep?, from);
            self.visited.arrive(key, asleep, wake)
        });
        if let (Some(reducer), Some(footprint)) = (&mut self.reducer, footprint) {
            // A step that closes a cycle must not postpone the other processes. For a frame that
            // another thread has handed over, a cycle cannot be ruled out, because the states that
            // lead to it may have left that thread's stack.
            let may_close_cycle = arrival.was_open || is_rebuilt;
            if (!may_close_cycle || reducer.may_close_cycles())
                && reducer.is_invisible(self.global, choice, footprint)
            {
                let process = self.global.process_of(choice);
                retain_process(self.global, process, &mut self.choices, next);
            }
        }
        self.record_edge(arrival.state, choice);
        match arrival.visit {
            Visit::First => {
                self.enter(arrival.state, mark, Some(committed), from)?;
                self.check_limits();
            }
            Visit::Again(awake) => {
                // If another thread has checked this state, this one must still learn which
                // properties read uncommitted data. The first visit reports any violation.
                if self.member.is_some() {
                    match self.checks.check_after_step(self.global, Some(committed)) {
                        Ok(()) | Err(PathAbort::Violation { .. }) => {}
                        Err(abort) => return Err(abort.into()),
                    }
                }
                self.reenter(arrival.state, mark, &awake, from);
            }
            Visit::Skip => {
                if let Some(reducer) = &mut self.reducer {
                    reducer.sleep_stack.truncate(from);
                }
                self.global.undo_to(mark);
            }
        }
        Ok(())
    }

    /// Records an edge from the current state.
    #[inline]
    fn record_edge(&mut self, to: u32, choice: Choice) {
        if self.keeps_graph {
            self.edges.push((to, choice.into()));
        }
    }

    /// Records a violation that occurred in the middle of a transition. Other errors end the
    /// search.
    fn handle_abort(&mut self, abort: PathAbort) -> Result<u32, PathAbort> {
        let PathAbort::Violation { property, .. } = &abort else {
            return Err(abort);
        };
        // The salt gives the violating state another key than the same state without the violation.
        let salt = property
            .name()
            .bytes()
            .fold(1u128 << 127 | 1, |salt, byte| {
                salt.rotate_left(9) ^ u128::from(byte)
            });
        let key = StateKey::from(self.global.fingerprint() ^ salt);
        let Arrival { state, visit, .. } = self.arrive(key);
        if let Visit::First = visit {
            self.record_violation(state, property);
            if self.reducer.is_some() {
                self.visited.close(state);
            }
        }
        Ok(state)
    }

    fn record_violation(&mut self, state: u32, property: &Property) {
        if self.result.violations.is_empty() {
            let more = self.result.transitions.max(BEYOND_VIOLATION);
            match self.until {
                StopCondition::SmallViolation => {
                    let states = self.visited.len();
                    self.states_max = self.states_max.min(states + more);
                }
                StopCondition::AnyViolation => self.result.stopped = Some("a violation".to_owned()),
                StopCondition::Exhausted => {}
            }
            self.result.violation_path = path_of(&self.stack);
        }
        if let Some(outcomes) = &mut self.result.outcomes {
            let path = path_of(&self.stack);
            let entry = outcomes.violated.entry(property.to_string());
            entry.or_insert_with(|| self.global.describe_path(&path));
        }
        self.result.violations.push(state);
    }

    /// Pushes a newly found state onto the stack, after checking its properties and listing its
    /// choices. The choices in its sleep set, `sleep_stack[asleep..]`, are omitted, because an
    /// equivalent order has been explored already.
    fn enter(
        &mut self,
        state: u32,
        mark: GlobalMark,
        before: Option<u64>,
        asleep: usize,
    ) -> Result<(), PathAbort> {
        let committed = self.global.db.committed_version();
        let choices = self.choices.len();
        match self.check_and_expand(before) {
            Ok(()) => {}
            Err(PathAbort::Violation {
                property, finding, ..
            }) => {
                self.choices.truncate(choices);
                if self.result.violations.is_empty() {
                    self.result.finding = finding;
                }
                self.record_violation(state, &property);
            }
            Err(abort) => return Err(abort),
        }
        if let Some(reducer) = &self.reducer {
            let all = self.choices.len() - choices;
            let mut write_index = choices;
            for at in choices..self.choices.len() {
                let choice = self.choices[at];
                if !reducer.is_asleep(asleep, choice) {
                    self.choices[write_index] = choice;
                    write_index += 1;
                }
            }
            self.choices.truncate(write_index);
            let sleeping = reducer.sleep_stack.len() - asleep;
            debug_assert!(
                all == 0 || write_index - choices + sleeping == all,
                "a step in the sleep set is disabled: some footprint is too small"
            );
            reducer.order_choices(self.global, &mut self.choices[choices..]);
        }
        self.push(state, mark, choices, committed, asleep);
        Ok(())
    }

    /// Pushes a state that was visited before onto the stack again, in order to explore only the
    /// choices in `awake`. The earlier visit skipped those choices because they were in its sleep
    /// set.
    fn reenter(&mut self, state: u32, mark: GlobalMark, awake: &[Choice], asleep: usize) {
        let choices = self.choices.len();
        self.choices.extend_from_slice(awake);
        let committed = self.global.db.committed_version();
        self.push(state, mark, choices, committed, asleep);
    }

    #[inline(always)]
    fn push(
        &mut self,
        state: u32,
        mark: GlobalMark,
        choices: usize,
        committed: u64,
        asleep: usize,
    ) {
        self.stack.push(Frame {
            state,
            mark,
            choices,
            next: choices,
            edges: self.edges.len(),
            committed,
            sleep_start: asleep,
            explored: None,
            taken: None,
            merged: Vec::new(),
        });
    }

    fn check_and_expand(&mut self, before: Option<u64>) -> Result<(), PathAbort> {
        if !self.checks.properties.is_empty() {
            let checked = self.checks.check_after_step(self.global, before);
            match (checked, &mut self.result.outcomes) {
                // When collecting all outcomes, continue past the violation.
                (Err(PathAbort::Violation { property, .. }), Some(outcomes)) => {
                    let path = path_of(&self.stack);
                    let entry = outcomes.violated.entry(property.to_string());
                    entry.or_insert_with(|| self.global.describe_path(&path));
                }
                (checked, _) => checked?,
            }
        }
        let start = self.choices.len();
        let work = self.global.choices(&mut self.choices);
        ExploreError::check_interrupt()?;
        if !work && !GlobalState::may_advance(&self.choices[start..]) {
            self.result.terminal_states += 1;
            if let Some(outcomes) = &mut self.result.outcomes {
                let hash = match self.checks.outcome_query {
                    Some(query) => self.global.query_outcome(query)?,
                    None => Symmetry::canonical_outcome(self.global),
                };
                let exact = self.global.outcome_hash();
                outcomes.exact.insert(exact);
                let path = path_of(&self.stack);
                let entry = outcomes.terminal.entry(hash);
                entry.or_insert_with(|| self.global.describe_path(&path));
            }
            if self.checks.check_terminal(self.global)? == TerminalKind::Finished {
                self.result.ends += 1;
            }
        }
        Ok(())
    }

    /// Pops the top state off the stack.
    fn pop(&mut self) {
        let frame = self.stack.pop().expect("a frame is on the stack");
        if self.keeps_graph {
            let edges = &self.edges[frame.edges..];
            self.result.graph.add_edges(frame.state, edges);
            self.edges.truncate(frame.edges);
        }
        self.choices.truncate(frame.choices);
        if let Some(reducer) = &mut self.reducer {
            reducer.sleep_stack.truncate(frame.sleep_start);
            if frame.state != NO_STATE {
                self.visited.close(frame.state);
            }
        }
    }

    fn check_limits(&mut self) {
        let states = self.visited.len();
        if states >= self.states_max {
            self.result.stopped = Some(if self.result.violations.is_empty() {
                format!("limit of {states} states")
            } else {
                format!("{states} states, enough after a violation")
            });
        } else if self.stack.len() as u64 > u64::from(self.limits.depth) {
            self.result.stopped = Some(describe_depth_limit(self.limits.depth));
        } else if states.is_multiple_of(REPORT_EVERY) && self.bytes() > self.limits.memory_bytes {
            self.result.stopped = Some(format!(
                "memory limit of {} bytes",
                self.limits.memory_bytes
            ));
        }
    }

    fn bytes(&self) -> u64 {
        let reducer = self.reducer.as_ref().map_or(0, Reducer::bytes);
        self.visited.bytes() + self.result.graph.bytes() + self.global.bytes() + reducer
    }

    fn progress(&self) -> Progress {
        Progress {
            states: self.visited.len(),
            transitions: self.result.transitions,
            depth: self.stack.len() as u32,
            executions: 0,
            memory_bytes: self.bytes(),
        }
    }
}

/// Returns the key in the visited table of a state with this many preemptions left.
#[inline(always)]
fn state_key(fingerprint: u128, preemptions: u32) -> StateKey {
    StateKey::from(fingerprint.wrapping_add(preemptions.into()))
}

/// Keeps only the choices of `process` among those from index `next` on.
fn retain_process(
    global: &GlobalState,
    process: Option<usize>,
    choices: &mut Vec<Choice>,
    next: usize,
) {
    let mut write_index = next;
    for at in next..choices.len() {
        if global.process_of(choices[at]) == process {
            choices[write_index] = choices[at];
            write_index += 1;
        }
    }
    choices.truncate(write_index);
}

/// Returns the choices that led to the current state.
fn path_of(stack: &[Frame]) -> Vec<Choice> {
    let steps = stack
        .iter()
        .flat_map(|frame| frame.taken.iter().chain(&frame.merged));
    steps.copied().collect()
}
