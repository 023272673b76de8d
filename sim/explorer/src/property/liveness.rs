//! What can go on for ever: questions about the whole graph of states, with nothing left out.
//!
//! * *can finish*: from every state there is a way to one in which every process is done or has
//!   crashed, without another fault. Asked backwards from those states.
//! * *no starvation*: there is no fair loop in which others commit again and again while some process,
//!   which is not done, does not ([`starvation`]).
//!
//! Reductions are off: those of this explorer keep ends and violations, not loops.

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
use rowlock_engine::database::Response;
use rowlock_engine::trace::{TraceEvent, TraceLevel};

/// Transitions between two reports.
const REPORT_EVERY: u64 = 1_024;

/// An edge of the graph.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    pub(crate) to: u32,
    pub(crate) choice: Choice,
    /// Who acts, if a process does.
    pub(crate) process: Option<usize>,
    /// Something was committed: a change, or a transaction block without one.
    pub(crate) commits: bool,
    /// A statement was refused so that it should be tried again.
    pub(crate) rejected: bool,
    /// `SKIP LOCKED` has passed over rows and found no other.
    pub(crate) skipped: bool,
    /// A change was committed, or `SKIP LOCKED` has found a row.
    pub(crate) progresses: bool,
}

/// A state of the graph.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) edges: Vec<Edge>,
    /// The run is over here, or would go on if the bounds let more time pass.
    end: Option<TerminalKind>,
    /// Processes that are not done, a bit each.
    pub(crate) running: u128,
}

/// What the question about loops comes to.
#[derive(Clone, Debug)]
pub(crate) enum LivenessResult {
    /// Nothing is wrong.
    Holds,
    /// No run without a fault comes to its end, but with more time one might.
    Truncated,
    /// Some run needs what is not modelled.
    Unsupported(Unsupported),
    /// A limit was hit; which one.
    Stopped(String),
    /// Something is: the property, what was seen, a way to the place, and which of its events make
    /// it up, from 0.
    Violated(Guarantee, String, Vec<Choice>, Vec<usize>),
}

/// The graph as far as it is known.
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

    /// Builds the graph and answers what is `wanted`.
    pub(crate) fn run(
        mut self,
        guarantees: &[Guarantee],
        progress: &mut OnProgress<'_>,
    ) -> Result<LivenessResult, ExploreError> {
        let mark = self.global.mark();
        let detail = self.global.trace_detail;
        if guarantees.contains(&Guarantee::NoStarvation) {
            self.global.trace_detail = TraceLevel::Rows;
        }
        let built = self.build(progress);
        self.global.trace_detail = detail;
        self.global.undo_to(mark);
        match built {
            Ok(None) => {}
            Ok(Some(limit)) => return Ok(LivenessResult::Stopped(limit)),
            Err(PathAbort::Error(error)) => return Err(error),
            Err(PathAbort::Unsupported(what)) => return Ok(LivenessResult::Unsupported(what)),
            Err(PathAbort::Violation { property, .. }) => {
                unreachable!("the search before this one has missed a violation of `{property}`")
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

    /// Depth first over all states; the limit that was hit.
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
                Response::Exec(Ok(reply)) => &*reply.tag == "COMMIT",
                Response::Batch(Ok(batch)) => batch.replies.iter().any(|r| &*r.tag == "COMMIT"),
                _ => false,
            });
            let changes = self.global.db.committed_version() != before;
            let (finds, skipped) = skip_locked_outcome(&self.global.traces);
            let process = self.global.process_of(choice);
            let key = StateKey::from(self.global.fingerprint());
            let known = self.ids.get(&key).copied();
            let to = match known {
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
            match known {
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
                if let Some(why) = report.report(self.memory_max, progress) {
                    return Ok(Some(why));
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
            // Somebody may poll for one who sleeps.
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

    /// The smallest schedule that leads to one of these states.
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

    /// Of each state, whether there is a way from it to such an end. Nobody can count on a fault.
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

    /// A state from which no end can be reached.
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
            true => "no order of events leads to the end of all processes",
            false => "from here no order of events leads to the end of all processes",
        };
        Some(LivenessResult::Violated(
            Guarantee::CanFinish,
            detail.to_owned(),
            path,
            Vec::new(),
        ))
    }

    /// A fair loop in which somebody never gets on while others do.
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
            taken.expect("the path is one of this graph").to
        });
        let found = found
            .iter()
            .find(|f| f.states.binary_search(&entry).is_ok())?;
        let cycle = found.shortest_cycle(&self.states, entry);
        let name = |process: usize| &*self.global.actors[process].name;
        let others: Vec<&str> = found.others.iter().map(|other| name(*other)).collect();
        let (first, last) = (path.len() + 1, path.len() + cycle.len());
        let detail = format!(
            "events {first} to {last} can happen again and again: {} {} while {} commits",
            name(found.victim),
            match found.kind {
                StarvationKind::Rejected => "is refused",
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

/// Whether `SKIP LOCKED` has found a row in a step, and whether it has not but has passed over one that it asks for.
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
