//! Liveness checks over the complete, unreduced state graph.
//!
//! * *can finish*: from every state, a state in which every process has finished or crashed is
//!   reachable without another fault. This is computed by backward reachability from those states.
//! * *no starvation*: there is no fair cycle in which other processes commit repeatedly while an
//!   unfinished process never does ([`starvation`]).
//!
//! Reductions are disabled, because they preserve terminal states and safety violations but not
//! cycles.

use rowlock_engine::database::Response;
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::schedule::{Choice, SessionId};
use rowlock_model::verdict::Unsupported;
use rowlock_model::{ErrorClass, Guarantee};
use rustc_hash::FxHashMap;

use super::check::{PropertyChecker, TerminalKind};
use super::starvation::{self, StarvationKind};
use crate::error::ExploreError;
use crate::search::dfs::{OnProgress, Progress};
use crate::state::choices::{is_fault, is_work};
use crate::state::global::{GlobalState, PathAbort, Phase};
use crate::state::graph;
use crate::state::hash::StateKey;

/// The number of transitions between progress reports.
const REPORT_EVERY: u64 = 1_024;

/// An edge of the graph.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    pub(crate) to: u32,
    pub(crate) choice: Choice,
    /// The acting process, if any.
    pub(crate) process: Option<usize>,
    /// Whether the step committed a change, or a transaction block without changes.
    pub(crate) commits: bool,
    /// Whether a statement failed with a retryable error.
    pub(crate) rejected: bool,
    /// Whether `SKIP LOCKED` skipped rows and found no other.
    pub(crate) skipped: bool,
    /// Whether a change was committed or `SKIP LOCKED` found a row.
    pub(crate) progresses: bool,
}

/// A state of the graph.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) edges: Vec<Edge>,
    /// Set if the execution ends here, or could continue only with more clock advances than the
    /// bounds allow.
    end: Option<TerminalKind>,
    /// A bit set of the unfinished processes.
    pub(crate) running: u128,
}

/// The result of the liveness checks.
#[derive(Clone, Debug)]
pub(crate) enum LivenessResult {
    /// All requested liveness properties hold.
    Holds,
    /// No fault-free execution finishes, but one might with more clock advances.
    Truncated,
    /// Some execution uses an unsupported feature.
    Unsupported(Unsupported),
    /// The described resource limit was reached.
    Stopped(String),
    /// A violation: the guarantee, a description, the counterexample, and the zero-based indexes of
    /// its relevant events.
    Violated(Guarantee, String, Vec<Choice>, Vec<usize>),
}

/// Builds the state graph and checks liveness on it.
pub(crate) struct LivenessChecker<'a> {
    global: &'a mut GlobalState,
    checks: &'a mut PropertyChecker,
    states: Vec<Node>,
    ids: FxHashMap<StateKey, u32>,
    transitions: u64,
    states_max: u64,
    memory_max: u64,
    depth_max: u32,
}

impl<'a> LivenessChecker<'a> {
    pub(crate) fn new(
        global: &'a mut GlobalState,
        checks: &'a mut PropertyChecker,
        limits: &rowlock_model::verdict::Limits,
    ) -> LivenessChecker<'a> {
        LivenessChecker {
            global,
            checks,
            states: Vec::new(),
            ids: FxHashMap::default(),
            transitions: 0,
            states_max: limits.states,
            memory_max: limits.memory_bytes,
            depth_max: limits.depth,
        }
    }

    /// Builds the graph and checks the requested guarantees.
    pub(crate) fn run(
        mut self,
        guarantees: &[Guarantee],
        progress: &mut OnProgress<'_>,
    ) -> Result<LivenessResult, ExploreError> {
        let mark = self.global.mark();
        let previous_level = self.global.trace_level;
        if guarantees.contains(&Guarantee::NoStarvation) {
            self.global.trace_level = TraceLevel::Rows;
        }
        let built = self.build(progress);
        self.global.trace_level = previous_level;
        self.global.undo_to(mark);
        match built {
            Ok(None) => {}
            Ok(Some(limit)) => return Ok(LivenessResult::Stopped(limit)),
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(unsupported)) => {
                return Ok(LivenessResult::Unsupported(unsupported));
            }
            Err(PathAbort::Violation { property, .. }) => {
                unreachable!("the preceding search missed a violation of `{property}`")
            }
        }
        if guarantees.contains(&Guarantee::CanFinish)
            && let Some(found) = self.find_trap()
        {
            return Ok(found);
        }
        if guarantees.contains(&Guarantee::NoStarvation)
            && let Some(found) = self.find_starvation()
        {
            return Ok(found);
        }
        if guarantees.contains(&Guarantee::CanFinish)
            && !self.can_reach(&[TerminalKind::Finished])[0]
        {
            return Ok(LivenessResult::Truncated);
        }
        Ok(LivenessResult::Holds)
    }

    /// Visits all states depth first. Returns the resource limit that was reached, if any.
    fn build(&mut self, progress: &mut OnProgress<'_>) -> Result<Option<String>, PathAbort> {
        let key = StateKey::from(self.global.fingerprint());
        self.enter(key)?;
        let mut path = vec![(0u32, self.global.mark(), self.choices(), 0usize)];
        while let Some((state, _, choices, next)) = path.last_mut() {
            let Some(choice) = choices.get(*next).copied() else {
                if let Some((_, mark, ..)) = path.pop() {
                    self.global.undo_to(mark);
                }
                continue;
            };
            *next += 1;
            let state = *state;
            let mark = self.global.mark();
            let before = self.global.db.committed_version();
            self.global.recording = true;
            let applied = self.global.apply(choice);
            self.global.recording = false;
            applied?;
            let response = self.global.effects.response.as_ref();
            let rejected = response.and_then(Response::error).is_some_and(|error| {
                matches!(
                    error.class,
                    ErrorClass::Serialization | ErrorClass::Deadlock | ErrorClass::Contention
                )
            });
            let ends_block = response.is_some_and(|response| match response {
                Response::Exec(Ok(result)) => &*result.tag == "COMMIT",
                Response::Batch(Ok(batch)) => batch.replies.iter().any(|r| &*r.tag == "COMMIT"),
                _ => false,
            });
            let changes = self.global.db.committed_version() != before;
            let (finds, skipped) = skip_locked_outcome(&self.global.traces);
            let process = self.global.process_of(choice);
            let key = StateKey::from(self.global.fingerprint());
            let existing = self.ids.get(&key).copied();
            let to = match existing {
                Some(to) => to,
                None => self.enter(key)?,
            };
            self.states[state as usize].edges.push(Edge {
                to,
                choice,
                process,
                commits: ends_block || changes,
                rejected,
                skipped,
                progresses: changes || finds,
            });
            self.transitions += 1;
            match existing {
                Some(_) => self.global.undo_to(mark),
                None => {
                    let choices = self.choices();
                    path.push((to, mark, choices, 0));
                }
            }
            if self.states.len() as u64 >= self.states_max {
                return Ok(Some(format!("{} states", self.states.len())));
            }
            if path.len() as u64 > u64::from(self.depth_max) {
                return Ok(Some(format!("depth {}", self.depth_max)));
            }
            if self.transitions.is_multiple_of(REPORT_EVERY) {
                let bytes = self.states.len() as u64 * 120 + self.transitions * 32;
                let report = Progress {
                    states: self.states.len() as u64,
                    transitions: self.transitions,
                    depth: path.len() as u32,
                    executions: 0,
                    memory_bytes: bytes,
                };
                if let Some(reason) = report.report(self.memory_max, progress) {
                    return Ok(Some(reason));
                }
            }
        }
        Ok(None)
    }

    fn choices(&mut self) -> Vec<Choice> {
        let mut choices = Vec::new();
        self.global.choices(&mut choices);
        choices
    }

    fn enter(&mut self, key: StateKey) -> Result<u32, PathAbort> {
        let number = self.states.len() as u32;
        self.ids.insert(key, number);
        let choices = self.choices();
        let work = choices.iter().any(|choice| is_work(*choice));
        let ends = !work && !GlobalState::may_advance(&choices);
        let end = match ends {
            true => Some(self.checks.check_terminal(self.global)?),
            // A process may be polling for another one that sleeps.
            false if self.global.budget.clock == 0 => Some(self.global.terminal_kind()),
            false => None,
        };
        let processes = self.global.processes.iter().enumerate();
        let running = processes
            .filter(|(_, process)| process.phase == Phase::Running)
            .fold(0u128, |all, (at, _)| all | 1 << (at % 128));
        self.states.push(Node {
            edges: Vec::new(),
            end,
            running,
        });
        Ok(number)
    }

    /// Returns the smallest schedule that reaches one of `targets`.
    fn smallest_path(&self, targets: &[u32]) -> Vec<Choice> {
        let mut graph = graph::StateGraph::default();
        for (at, state) in self.states.iter().enumerate() {
            let edges = state.edges.iter();
            let edges: Vec<_> = edges.map(|edge| (edge.to, edge.choice.into())).collect();
            graph.add_edges(at as u32, &edges);
        }
        let global = &*self.global;
        graph.smallest_path(
            targets,
            |choice| global.process_of(choice),
            global.actors.len(),
        )
    }

    /// Returns, for each state, whether one of `ends` is reachable from it without a fault.
    fn can_reach(&self, ends: &[TerminalKind]) -> Vec<bool> {
        let mut backward: Vec<Vec<u32>> = vec![Vec::new(); self.states.len()];
        for (from, state) in self.states.iter().enumerate() {
            for edge in state.edges.iter().filter(|edge| !is_fault(edge.choice)) {
                backward[edge.to as usize].push(from as u32);
            }
        }
        let is_end = |state: &Node| state.end.is_some_and(|end| ends.contains(&end));
        let mut good: Vec<bool> = self.states.iter().map(is_end).collect();
        let mut queue: Vec<u32> = (0..self.states.len() as u32)
            .filter(|at| good[*at as usize])
            .collect();
        while let Some(at) = queue.pop() {
            for from in &backward[at as usize] {
                if !std::mem::replace(&mut good[*from as usize], true) {
                    queue.push(*from);
                }
            }
        }
        good
    }

    /// Finds a state from which no terminal state is reachable.
    fn find_trap(&self) -> Option<LivenessResult> {
        let good = self.can_reach(&[TerminalKind::Finished, TerminalKind::Truncated]);
        let bad: Vec<u32> = (0..self.states.len() as u32)
            .filter(|at| !good[*at as usize])
            .collect();
        if bad.is_empty() {
            return None;
        }
        let path = self.smallest_path(&bad);
        let detail = match path.is_empty() {
            true => "no schedule lets all processes finish",
            false => "from this state, no schedule lets all processes finish",
        };
        Some(LivenessResult::Violated(
            Guarantee::CanFinish,
            detail.to_owned(),
            path,
            Vec::new(),
        ))
    }

    /// Finds a fair cycle in which one process never makes progress while others do.
    fn find_starvation(&self) -> Option<LivenessResult> {
        let found = starvation::find(&self.states, self.global.actors.len());
        let targets: Vec<u32> = found
            .iter()
            .flat_map(|f| f.states.iter().copied())
            .collect();
        if targets.is_empty() {
            return None;
        }
        let mut path = self.smallest_path(&targets);
        let entry = path.iter().fold(0u32, |at, choice| {
            let edges = &self.states[at as usize].edges;
            let taken = edges.iter().find(|edge| edge.choice == *choice);
            taken.expect("the path should be in this graph").to
        });
        let found = found
            .iter()
            .find(|f| f.states.binary_search(&entry).is_ok())?;
        let cycle = found.shortest_cycle(&self.states, entry);
        let name = |process: usize| &*self.global.actors[process].name;
        let others: Vec<&str> = found.others.iter().map(|other| name(*other)).collect();
        let (first, last) = (path.len() + 1, path.len() + cycle.len());
        let detail = format!(
            "events {first} to {last} can repeat forever: {} {} while {} commits",
            name(found.victim),
            match found.kind {
                StarvationKind::Rejected => "is aborted",
                StarvationKind::Waits => "waits",
                StarvationKind::Skipped => "finds every row locked",
            },
            others.join(", ")
        );
        let relevant_events = (path.len()..last).collect();
        path.extend(cycle);
        Some(LivenessResult::Violated(
            Guarantee::NoStarvation,
            detail,
            path,
            relevant_events,
        ))
    }
}

/// Returns whether `SKIP LOCKED` found a row in a step, and whether it found none but skipped a
/// matching row.
fn skip_locked_outcome(traces: &[(SessionId, TraceEvent)]) -> (bool, bool) {
    let searches = traces.iter().filter_map(|(_, trace)| match trace {
        TraceEvent::Scan(search) if search.skips_locked => Some(search),
        _ => None,
    });
    let finds = searches.clone().any(|search| search.found_row);
    let misses = traces.iter().any(|(_, trace)| match trace {
        TraceEvent::Skipped { table, row } => searches
            .clone()
            .any(|s| s.table == *table && s.predicate.evaluate(row).is_some()),
        _ => false,
    });
    (finds, misses && !finds)
}
