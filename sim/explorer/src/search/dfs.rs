//! The exhaustive search: depth first over states, each expanded once.

use std::ops::ControlFlow;

use rowlock_model::schedule::Choice;
use rowlock_model::verdict::{Limits, Unsupported};

use crate::error::ExploreError;
use crate::property::check::{PropertyChecker, TerminalKind};
use crate::reduction::footprints::SleepSetId;
use crate::reduction::reduce::{Reducer, Restart, SleepEntry};
use crate::reduction::symmetry::Symmetry;
use crate::selfcheck::outcomes::OutcomeSet;
use crate::state::global::{GlobalMark, GlobalState, PathAbort};
use crate::state::graph::{PackedChoice, StateGraph};
use crate::state::hash::StateKey;
use crate::state::visited::VisitedTable;
use rowlock_engine::database::MemoMode;

/// How far a search is, for a progress line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Distinct states so far.
    pub states: u64,
    /// Transitions so far.
    pub transitions: u64,
    /// Events on the present path.
    pub depth: u32,
    /// Random mode: executions so far.
    pub executions: u64,
    /// Bytes in use, estimated.
    pub memory_bytes: u64,
}

impl Progress {
    /// Tells of it; the limit that is hit, if memory is used up or whoever hears it has had enough.
    pub(crate) fn report(&self, memory_max: u64, progress: &mut OnProgress<'_>) -> Option<String> {
        let is_full = self.memory_bytes > memory_max;
        progress(self)
            .break_value()
            .or_else(|| is_full.then(|| format!("{memory_max} bytes of memory")))
    }
}

/// Hears of the progress; may stop the search with a reason (`time`).
pub type OnProgress<'a> = dyn FnMut(&Progress) -> ControlFlow<String> + 'a;

/// Transitions between two reports.
const REPORT_EVERY: u64 = 1_024;

/// States explored beyond the first violation, at least, to find a smaller schedule.
const BEYOND_VIOLATION: u64 = 400_000;

/// What a search found.
#[derive(Debug, Default)]
pub(crate) struct SearchResult {
    pub(crate) states: u64,
    pub(crate) transitions: u64,
    pub(crate) terminal_states: u64,
    /// Runs that came to their end.
    pub(crate) ends: u64,
    /// States in which a property is violated.
    pub(crate) violations: Vec<u32>,
    /// A path to the first of them.
    pub(crate) witness: Vec<Choice>,
    pub(crate) graph: StateGraph,
    /// The limit that was hit.
    pub(crate) stopped: Option<String>,
    /// What is not modelled; ends the search as well.
    pub(crate) unsupported: Option<Unsupported>,
    /// What a survey collects.
    pub(crate) outcomes: Option<OutcomeSet>,
}

/// When a search ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopCondition {
    /// A while after the first violation, to find a small schedule.
    SmallViolation,
    /// At the first violation.
    AnyViolation,
    /// When everything was explored.
    Exhausted,
}

/// One state on the present path.
struct Frame {
    state: u32,
    /// Before the state was entered.
    mark: GlobalMark,
    choices: usize,
    next: usize,
    edges: usize,
    committed: u64,
    /// Where its sleeping choices begin.
    sleep_start: usize,
    /// What was explored last: it sleeps from then on.
    explored: Option<SleepEntry>,
    /// The choice that is being explored.
    taken: Option<Choice>,
    /// Whether the state was not on the path before.
    first: bool,
}

/// Why a search is interrupted.
enum Stop {
    Abort(PathAbort),
    /// To start again.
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
    visited: VisitedTable,
    /// Of each state, what slept when it was expanded; only with reductions.
    sleep_sets: Vec<SleepSetId>,
    stack: Vec<Frame>,
    /// Of each state, whether it is on the stack.
    on_stack: Vec<bool>,
    /// Choices of the states on the path, one after the other.
    choices: Vec<Choice>,
    /// Edges of the states on the path, as far as they were explored.
    edges: Vec<(u32, PackedChoice)>,
    reducer: Option<Reducer>,
    /// Whether the graph is kept: without, a search takes less time and memory, and cannot say which
    /// violating schedule is the smallest.
    keeps_graph: bool,
    rules_version: u64,
    result: SearchResult,
    states_max: u64,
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
            global,
            checks,
            limits,
            until,
            visited: VisitedTable::default(),
            sleep_sets: Vec::new(),
            stack: Vec::new(),
            on_stack: Vec::new(),
            choices: Vec::new(),
            edges: Vec::new(),
            reducer,
            keeps_graph,
            rules_version: 0,
            result: SearchResult::default(),
            states_max: limits.states,
        }
    }

    /// Searches until everything is explored or a limit is hit. The world is then as before.
    pub(crate) fn run(
        mut self,
        progress: &mut OnProgress<'_>,
    ) -> Result<SearchResult, ExploreError> {
        self.global.set_memo_mode(self.global.memo_mode);
        let mark = self.global.mark();
        self.global.tracks_footprints = self
            .reducer
            .as_ref()
            .is_some_and(|r| r.enabled.needs_footprints());
        let result = loop {
            let result = self.explore(mark, progress);
            self.global.undo_to(mark);
            match result {
                Err(Stop::Restart) => self.restart(),
                Err(Stop::Abort(abort)) => break Err(abort),
                Ok(()) => break Ok(()),
            }
        };
        self.global.tracks_footprints = false;
        self.global.set_memo_mode(MemoMode::Off);
        while !self.stack.is_empty() {
            self.pop();
        }
        match result {
            Ok(()) => {}
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(what)) => self.result.unsupported = Some(what),
            Err(PathAbort::Violation { .. }) => unreachable!("violations are noted"),
        }
        self.result.states = self.visited.len() as u64;
        Ok(self.result)
    }

    /// Forgets everything but what steps have turned out to write.
    fn restart(&mut self) {
        self.visited = VisitedTable::default();
        self.sleep_sets.clear();
        self.stack.clear();
        self.on_stack.clear();
        self.choices.clear();
        self.edges.clear();
        self.result = SearchResult::default();
        self.states_max = self.limits.states;
        if let Some(reducer) = &mut self.reducer {
            reducer.restart();
        }
    }

    fn explore(&mut self, mark: GlobalMark, progress: &mut OnProgress<'_>) -> Result<(), Stop> {
        self.checks.occurred.fill(false);
        self.rules_version = self.global.db.rules_version();
        if self.until == StopCondition::Exhausted {
            self.result.outcomes = Some(OutcomeSet::default());
        }
        let key = self.state_key()?;
        self.visit(key, SleepSetId::EMPTY);
        self.enter(0, mark, None, 0)?;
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
            let choice = self.choices[frame.next];
            frame.next += 1;
            frame.taken = Some(choice);
            self.explore_choice(choice)?;
            if self.result.transitions.is_multiple_of(REPORT_EVERY)
                && let ControlFlow::Break(reason) = progress(&self.progress())
            {
                self.result.stopped = Some(reason);
            }
            if self.result.stopped.is_some() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// What the present state is known by.
    #[inline(always)]
    fn state_key(&mut self) -> Result<StateKey, Stop> {
        Ok(StateKey::from(match &mut self.reducer {
            Some(reducer) => reducer.fingerprint(self.global)?,
            None => self.global.fingerprint(),
        }))
    }

    /// Numbers a state that is new.
    #[inline]
    fn visit(&mut self, key: StateKey, asleep: SleepSetId) -> u32 {
        if self.reducer.is_some() {
            self.sleep_sets.push(asleep);
            self.on_stack.push(false);
        }
        self.visited.add(key)
    }

    /// Takes one choice in the present state.
    fn explore_choice(&mut self, choice: Choice) -> Result<(), Stop> {
        self.result.transitions += 1;
        let mark = self.global.mark();
        let applied = self.global.apply(choice);
        if let Err(abort) = applied {
            if self.global.tracks_footprints {
                self.global.take_footprint();
            }
            let state = self.handle_abort(abort)?;
            self.record_edge(state, choice);
            self.global.undo_to(mark);
            return Ok(());
        }
        let footprint = match &mut self.reducer {
            None => None,
            Some(reducer) => Some(reducer.record_footprint(self.global, choice)?),
        };
        if self.global.db.rules_version() != self.rules_version {
            return Err(Stop::Restart);
        }
        let key = self.state_key()?;
        let frame = self.stack.last_mut().expect("a choice is taken in a state");
        let committed = frame.committed;
        let known = self.visited.find(key);
        let (mut asleep, mut from) = (SleepSetId::EMPTY, 0);
        if let (Some(reducer), Some(footprint)) = (&mut self.reducer, footprint) {
            let closes_cycle = known.is_some_and(|state| self.on_stack[state as usize]);
            if (!closes_cycle || reducer.may_close_cycles())
                && reducer.is_invisible(self.global, choice, footprint)
            {
                let process = self.global.process_of(choice);
                retain_process(self.global, process, &mut self.choices, frame.next);
            }
            let before = frame.sleep_start;
            from = reducer.sleep_stack.len();
            asleep = reducer.next_sleep_set(before, footprint);
            if reducer.enabled.sleep_sets {
                frame.explored = Some(SleepEntry {
                    choice: choice.into(),
                    footprint,
                });
            }
        }
        match known {
            None => {
                let state = self.visit(key, asleep);
                self.record_edge(state, choice);
                self.enter(state, mark, Some(committed), from)?;
                self.check_limits();
            }
            Some(state) => {
                self.record_edge(state, choice);
                self.revisit(state, mark, asleep, from);
            }
        }
        Ok(())
    }

    /// Notes an edge from the present state.
    #[inline]
    fn record_edge(&mut self, to: u32, choice: Choice) {
        if self.keeps_graph {
            self.edges.push((to, choice.into()));
        }
    }

    /// A state is reached again, with `asleep` asleep: goes back, unless something has woken up.
    fn revisit(&mut self, state: u32, mark: GlobalMark, asleep: SleepSetId, from: usize) {
        if let Some(reducer) = &mut self.reducer {
            let before = &mut self.sleep_sets[state as usize];
            if let Some((awake, asleep)) = reducer.wake(*before, asleep, from) {
                *before = asleep;
                return self.reenter(state, mark, &awake, from);
            }
            reducer.sleep_stack.truncate(from);
        }
        self.global.undo_to(mark);
    }

    /// Notes a violation in the present, half-entered state; other flaws end the search.
    fn handle_abort(&mut self, abort: PathAbort) -> Result<u32, PathAbort> {
        let PathAbort::Violation { property, .. } = &abort else {
            return Err(abort);
        };
        // Told apart from the same state without the violation.
        let salt = property.bytes().fold(1u128 << 127 | 1, |salt, byte| {
            salt.rotate_left(9) ^ u128::from(byte)
        });
        let key = StateKey::from(self.global.fingerprint() ^ salt);
        Ok(self.visited.find(key).unwrap_or_else(|| {
            let state = self.visit(key, SleepSetId::EMPTY);
            self.record_violation(state, property);
            state
        }))
    }

    fn record_violation(&mut self, state: u32, property: &str) {
        if self.result.violations.is_empty() {
            let more = self.result.transitions.max(BEYOND_VIOLATION);
            match self.until {
                StopCondition::SmallViolation => {
                    let states = self.visited.len() as u64;
                    self.states_max = self.states_max.min(states + more);
                }
                StopCondition::AnyViolation => self.result.stopped = Some("a violation".to_owned()),
                StopCondition::Exhausted => {}
            }
            self.result.witness = path_of(&self.stack);
        }
        if let Some(outcomes) = &mut self.result.outcomes {
            let path = path_of(&self.stack);
            let known = outcomes.violated.entry(property.to_owned());
            known.or_insert_with(|| self.global.describe_path(&path));
        }
        self.result.violations.push(state);
    }

    /// Enters a new state: checks it and lists its choices, without those that sleep.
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
            Err(PathAbort::Violation { property, .. }) => {
                self.choices.truncate(choices);
                self.record_violation(state, &property);
            }
            Err(abort) => return Err(abort),
        }
        if let Some(reducer) = &self.reducer {
            let all = self.choices.len() - choices;
            let mut kept = choices;
            for at in choices..self.choices.len() {
                let choice = self.choices[at];
                if !reducer.is_asleep(asleep, choice) {
                    self.choices[kept] = choice;
                    kept += 1;
                }
            }
            self.choices.truncate(kept);
            let sleeping = reducer.sleep_stack.len() - asleep;
            debug_assert!(
                all == 0 || kept - choices + sleeping == all,
                "a step that sleeps is not possible any more: some footprint is too small"
            );
            reducer.order_choices(self.global, &mut self.choices[choices..]);
        }
        self.push(state, mark, choices, committed, asleep);
        Ok(())
    }

    /// Enters a state again that was expanded with more asleep.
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
        // Only reductions ask which states are on the path.
        let first =
            self.reducer.is_some() && !std::mem::replace(&mut self.on_stack[state as usize], true);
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
            first,
        });
    }

    fn check_and_expand(&mut self, before: Option<u64>) -> Result<(), PathAbort> {
        if !self.checks.properties.is_empty() {
            let checked = self.checks.check_after_step(self.global, before);
            match (checked, &mut self.result.outcomes) {
                // Whoever wants to know everything goes on.
                (Err(PathAbort::Violation { property, .. }), Some(outcomes)) => {
                    let path = path_of(&self.stack);
                    let known = outcomes.violated.entry(property);
                    known.or_insert_with(|| self.global.describe_path(&path));
                }
                (checked, _) => checked?,
            }
        }
        let start = self.choices.len();
        let work = self.global.choices(&mut self.choices);
        if !work && !GlobalState::may_advance(&self.choices[start..]) {
            self.result.terminal_states += 1;
            if let Some(outcomes) = &mut self.result.outcomes {
                let hash = Symmetry::canonical_outcome(self.global);
                let exact = self.global.outcome_hash();
                outcomes.exact.insert(exact);
                let path = path_of(&self.stack);
                let known = outcomes.terminal.entry(hash);
                known.or_insert_with(|| self.global.describe_path(&path));
            }
            if self.checks.check_terminal(self.global)? == TerminalKind::Finished {
                self.result.ends += 1;
            }
        }
        Ok(())
    }

    /// Leaves the last state of the path.
    fn pop(&mut self) {
        let frame = self.stack.pop().expect("a frame is on the stack");
        if self.keeps_graph {
            let edges = &self.edges[frame.edges..];
            self.result.graph.add_edges(frame.state, edges);
            self.edges.truncate(frame.edges);
        }
        self.choices.truncate(frame.choices);
        if frame.first {
            self.on_stack[frame.state as usize] = false;
        }
        if let Some(reducer) = &mut self.reducer {
            reducer.sleep_stack.truncate(frame.sleep_start);
        }
    }

    fn check_limits(&mut self) {
        let states = self.visited.len() as u64;
        if states >= self.states_max {
            self.result.stopped = Some(match self.result.violations.is_empty() {
                true => format!("{states} states"),
                false => format!("{states} states, enough after a violation"),
            });
        } else if self.stack.len() as u64 > u64::from(self.limits.depth) {
            self.result.stopped = Some(format!("depth {}", self.limits.depth));
        } else if states.is_multiple_of(REPORT_EVERY) && self.bytes() > self.limits.memory_bytes {
            self.result.stopped = Some(format!("{} bytes of memory", self.limits.memory_bytes));
        }
    }

    fn bytes(&self) -> u64 {
        let visited =
            self.visited.bytes() + (size_of_val(&*self.sleep_sets) + self.on_stack.len()) as u64;
        let reducer = self.reducer.as_ref().map_or(0, Reducer::bytes);
        visited + self.result.graph.bytes() + self.global.bytes() + reducer
    }

    fn progress(&self) -> Progress {
        Progress {
            states: self.visited.len() as u64,
            transitions: self.result.transitions,
            depth: self.stack.len() as u32,
            executions: 0,
            memory_bytes: self.bytes(),
        }
    }
}

/// Leaves, of the choices from `next` on, those of one process.
fn retain_process(
    global: &GlobalState,
    process: Option<usize>,
    choices: &mut Vec<Choice>,
    next: usize,
) {
    let mut kept = next;
    for at in next..choices.len() {
        if global.process_of(choices[at]) == process {
            choices[kept] = choices[at];
            kept += 1;
        }
    }
    choices.truncate(kept);
}

/// The choices that led to the present state.
fn path_of(stack: &[Frame]) -> Vec<Choice> {
    stack.iter().filter_map(|frame| frame.taken).collect()
}
