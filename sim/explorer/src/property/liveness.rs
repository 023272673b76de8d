//! Liveness checks over the complete, unreduced state graph.
//!
//! * *can finish*: from every state, a state in which every process has finished or crashed is
//!   reachable without another fault. This is computed by backward reachability from those states.
//!   The passing of time is not a fault, so where the bounds stop the clock, [`OvertimeSearch`]
//!   continues beyond them.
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

use super::overtime::{OvertimeSearch, Prospect};
use super::starvation::{self, StarvationKind};
use crate::error::{ExploreError, describe_depth_limit};
use crate::progress::{OnProgress, Progress, charge_transition};
use crate::state::choices::is_fault;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::graph;
use crate::state::hash::StateKey;

/// The number of transitions between progress reports.
const REPORT_EVERY: u64 = 1_024;

/// The number of inconclusive attempts after which the check `can finish` stops searching beyond
/// the bounds on clock advances and sleeps. One inconclusive attempt already prevents the verdict
/// `holds`, and each is expensive.
const UNDECIDED_MAX: u32 = 4;

/// A step from one state to another in the graph on which liveness is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    pub(crate) to: u32,
    pub(crate) choice: Choice,
    /// The acting process, if any.
    pub(crate) process: Option<usize>,
    /// Whether the step changed the committed data, or executed a `COMMIT` of a transaction that
    /// changed nothing.
    pub(crate) commits: bool,
    /// Whether a statement failed with a retryable error.
    pub(crate) rejected: bool,
    /// Whether `SKIP LOCKED` skipped rows and found no other.
    pub(crate) skipped: bool,
    /// Whether a change was committed or `SKIP LOCKED` found a row.
    pub(crate) progresses: bool,
}

/// A reachable state and its outgoing steps, in the graph on which liveness is checked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) edges: Vec<Edge>,
    /// Whether every process has finished or crashed.
    is_finished: bool,
    /// Whether something would change if the clock advanced further than the bounds allow.
    is_out_of_time: bool,
    /// The state and the choice through which this state was first reached.
    parent: Option<(u32, Choice)>,
    /// A bit set of the unfinished processes.
    pub(crate) running: u128,
}

/// The result of the liveness checks.
#[derive(Clone, Debug)]
pub(crate) enum LivenessResult {
    /// All requested liveness properties hold.
    Holds,
    /// No execution without faults was found in which all processes finish, but one might exist if
    /// even more time passed.
    Truncated,
    /// The processes can finish from the initial state, but for some later state the search could
    /// not decide whether they still can.
    Undecided,
    /// Some execution uses an unsupported feature.
    Unsupported(Unsupported),
    /// The described resource limit was reached.
    Stopped(String),
    /// A violation: the guarantee, a description, the counterexample, and the zero-based indexes of
    /// its relevant events.
    Violated(Guarantee, String, Vec<Choice>, Vec<usize>),
}

/// Builds the graph of all reachable states, and checks the liveness guarantees on it: that the
/// processes can always finish, and that none of them starves.
pub(crate) struct LivenessChecker<'a> {
    global: &'a mut GlobalState,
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
        limits: &rowlock_model::verdict::Limits,
    ) -> LivenessChecker<'a> {
        LivenessChecker {
            global,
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
        let previous_level = self.global.config.trace_level;
        if guarantees.contains(&Guarantee::NoStarvation) {
            self.global.config.trace_level = TraceLevel::Rows;
        }
        // Server timeouts are turned off, because a process that gives up after one does not show
        // whether it could have finished its work.
        let timeouts = std::mem::take(&mut self.global.config.timeouts);
        let built = self.build(progress);
        self.global.config.timeouts = timeouts;
        self.global.config.trace_level = previous_level;
        self.global.undo_to(mark);
        let mut prospects = Vec::new();
        let built = match built {
            Ok(None) if guarantees.contains(&Guarantee::CanFinish) => {
                self.decide_prospects(&mut prospects, progress)
            }
            other => other,
        };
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
        if let Some(found) = self.find_trap(&prospects) {
            return Ok(found);
        }
        if guarantees.contains(&Guarantee::NoStarvation)
            && let Some(found) = self.find_starvation()
        {
            return Ok(found);
        }
        Ok(
            match prospects.iter().position(|p| *p == Prospect::Unknown) {
                None => LivenessResult::Holds,
                Some(0) => LivenessResult::Truncated,
                Some(_) => LivenessResult::Undecided,
            },
        )
    }

    /// Visits all states depth first. Returns the resource limit that was reached, if any.
    fn build(&mut self, progress: &mut OnProgress<'_>) -> Result<Option<String>, PathAbort> {
        let key = StateKey::from(self.global.fingerprint());
        self.enter(key, None);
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
            self.global.config.recording = true;
            let applied = self.global.apply(choice);
            self.global.config.recording = false;
            applied?;
            let response = self.global.effects.response.as_ref();
            let rejected = response.and_then(Response::error).is_some_and(|error| {
                matches!(
                    error.class,
                    ErrorClass::Serialization | ErrorClass::Deadlock | ErrorClass::Contention
                )
            });
            let ends_block = response
                .is_some_and(|response| response.replies().iter().any(|r| &*r.tag == "COMMIT"));
            let changes = self.global.db.committed_version() != before;
            let (finds, skipped) = skip_locked_outcome(&self.global.traces);
            let process = self.global.process_of(choice);
            let key = StateKey::from(self.global.fingerprint());
            let existing = self.ids.get(&key).copied();
            let to = match existing {
                Some(to) => to,
                None => self.enter(key, Some((state, choice))),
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
            if self.global.config.has_programs
                && let Some(reason) = charge_transition(self.transitions)
            {
                return Ok(Some(reason));
            }
            if self.states.len() as u64 >= self.states_max {
                return Ok(Some(format!("limit of {} states", self.states.len())));
            }
            if path.len() as u64 > u64::from(self.depth_max) {
                return Ok(Some(describe_depth_limit(self.depth_max)));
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

    fn enter(&mut self, key: StateKey, parent: Option<(u32, Choice)>) -> u32 {
        let number = self.states.len() as u32;
        self.ids.insert(key, number);
        let mut advances = Vec::new();
        if self.global.state.budget.clock == 0 {
            self.global.clock_choices(&mut advances);
        }
        let running = (0..self.global.state.processes.len())
            .filter(|process| self.global.is_unfinished(*process))
            .fold(0u128, |all, at| all | 1 << (at % 128));
        self.states.push(Node {
            edges: Vec::new(),
            is_finished: running == 0,
            is_out_of_time: !advances.is_empty(),
            parent,
            running,
        });
        number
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
            global.config.actors.len(),
        )
    }

    /// Decides for each state whether all processes can finish from it without a fault. Returns the
    /// reason to stop, if there is one.
    fn decide_prospects(
        &mut self,
        prospects: &mut Vec<Prospect>,
        progress: &mut OnProgress<'_>,
    ) -> Result<Option<String>, PathAbort> {
        let mut backward: Vec<Vec<u32>> = vec![Vec::new(); self.states.len()];
        for (from, state) in self.states.iter().enumerate() {
            for edge in state.edges.iter().filter(|edge| !is_fault(edge.choice)) {
                backward[edge.to as usize].push(from as u32);
            }
        }
        *prospects = vec![Prospect::NeverFinishes; self.states.len()];
        for at in (0..self.states.len()).filter(|at| self.states[*at].is_finished) {
            propagate(prospects, &backward, at, Prospect::Finishes);
        }
        let mut overtime = OvertimeSearch::default();
        let mut undecided = 0;
        // Later states first, because their result often settles the earlier ones.
        for at in (0..self.states.len()).rev() {
            if !self.states[at].is_out_of_time || prospects[at] == Prospect::Finishes {
                continue;
            }
            let prospect = if undecided < UNDECIDED_MAX {
                self.search_overtime(&mut overtime, at)?
            } else {
                Prospect::Unknown
            };
            undecided += u32::from(prospect == Prospect::Unknown);
            propagate(prospects, &backward, at, prospect);
            let report = Progress {
                states: self.states.len() as u64,
                transitions: self.transitions,
                ..Progress::default()
            };
            if let Some(reason) = report.report(self.memory_max, progress) {
                return Ok(Some(reason));
            }
        }
        Ok(None)
    }

    /// Goes to the state with index `at`, and decides whether all processes can finish from there
    /// if the clock may advance without limit.
    fn search_overtime(
        &mut self,
        overtime: &mut OvertimeSearch,
        at: usize,
    ) -> Result<Prospect, PathAbort> {
        let parent = |(state, _): &(u32, Choice)| self.states[*state as usize].parent;
        let path: Vec<_> = std::iter::successors(self.states[at].parent, parent).collect();
        let mark = self.global.mark();
        let reached = path
            .iter()
            .rev()
            .try_for_each(|(_, choice)| self.global.apply(*choice));
        let prospect = reached.and_then(|()| Ok(overtime.run(self.global)?));
        self.global.undo_to(mark);
        prospect
    }

    /// Finds a state from which the processes never finish.
    fn find_trap(&self, prospects: &[Prospect]) -> Option<LivenessResult> {
        let bad: Vec<u32> = (0..prospects.len() as u32)
            .filter(|at| prospects[*at as usize] == Prospect::NeverFinishes)
            .collect();
        if bad.is_empty() {
            return None;
        }
        let path = self.smallest_path(&bad);
        let detail = if path.is_empty() {
            "the processes cannot all finish, in any order of their statements"
        } else {
            "after these steps, the processes cannot all finish, in any order of their statements"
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
        let found = starvation::find(&self.states, self.global.config.actors.len());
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
        let name = |process: usize| &*self.global.config.actors[process].name;
        let others: Vec<&str> = found.others.iter().map(|other| name(*other)).collect();
        let first = path.len() + 1;
        let last = path.len() + cycle.len();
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

/// Sets the result of the state `at`, and of every state from which it can be reached, to
/// `prospect`, unless that state already has a better one. For example, if the processes can finish
/// from `at`, they can also finish from its predecessors. `backward` lists the predecessors of each
/// state.
fn propagate(prospects: &mut [Prospect], backward: &[Vec<u32>], at: usize, prospect: Prospect) {
    let mut queue = vec![at];
    while let Some(at) = queue.pop() {
        if prospects[at] < prospect {
            prospects[at] = prospect;
            queue.extend(backward[at].iter().map(|from| *from as usize));
        }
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
