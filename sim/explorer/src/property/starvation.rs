//! Finds starvation: fair cycles in which one process makes no progress while others do.
//!
//! A process starves in a cycle if it is unfinished in all of the cycle's states, others commit, it
//! commits nothing itself, and it is either aborted, finds every row locked or never runs. The
//! cycle must be weakly fair: a process that is enabled in all of its states runs in one of them.
//! Cycles contain no faults or clock advances.
//!
//! A process that runs forever progresses in some cycles and starves in others. Each process is
//! therefore checked separately, in the graph without the edges on which it progresses. Every
//! strongly connected component of that graph yields one cycle through all its edges, which is the
//! fairest cycle in it.

use std::collections::VecDeque;

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use super::components::cyclic_components;
use super::liveness::{Edge, Node};
use crate::state::choices::is_work;

/// The way in which a process is kept from making progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StarvationKind {
    /// The process repeatedly fails with a retryable error.
    Rejected,
    /// The process never takes a step, for example because it always waits for a lock.
    Waits,
    /// The process's `SKIP LOCKED` query returns no rows, because the matching ones are always
    /// locked. Committing that empty transaction does not count as progress.
    Skipped,
}

impl StarvationKind {
    /// Returns whether the process that takes the step `edge` is kept from making progress in this
    /// way. It is never true for `Waits`, since a waiting process takes no step.
    fn occurs_on(self, edge: &Edge) -> bool {
        match self {
            StarvationKind::Rejected => edge.rejected,
            StarvationKind::Waits => false,
            StarvationKind::Skipped => edge.skipped,
        }
    }
}

/// A strongly connected component in which a process can be kept from committing forever.
#[derive(Clone, Debug)]
pub(crate) struct Starvation {
    /// The starving process.
    pub(crate) victim: usize,
    pub(crate) kind: StarvationKind,
    /// The processes that commit in the meantime.
    pub(crate) others: Vec<usize>,
    /// The states of the component, in ascending order.
    pub(crate) states: Vec<u32>,
    /// The total number of processes.
    processes: usize,
}

/// A node in the search for a starvation cycle: the index of a state, and a bit set of the
/// requirements that the path to it has met, such as that another process has committed.
type CycleNode = (u32, u128);

/// Returns every process that can starve, with the components in which it does.
pub(crate) fn find(states: &[Node], processes: usize) -> Vec<Starvation> {
    let mut found = Vec::new();
    for victim in 0..processes {
        for kind in [
            StarvationKind::Rejected,
            StarvationKind::Waits,
            StarvationKind::Skipped,
        ] {
            let allows = |edge: &Edge| is_allowed(edge, victim, kind);
            let components = cyclic_components(states.len(), |at| {
                let allowed = states[at].edges.iter().filter(|edge| allows(edge));
                allowed.map(|edge| edge.to as usize)
            });
            found.extend(components.into_iter().filter_map(|component| {
                let summary = ComponentSummary::new(states, &component, processes, kind, &allows);
                let is_running = summary.running & (1 << (victim % 128)) != 0;
                let starves = summary.is_fair()
                    && is_running
                    && (summary.rejected[victim] || kind == StarvationKind::Waits);
                let others: Vec<usize> = (0..processes)
                    .filter(|at| *at != victim && summary.commits[*at])
                    .collect();
                (starves && !others.is_empty()).then_some(Starvation {
                    victim,
                    kind,
                    others,
                    states: component,
                    processes,
                })
            }));
        }
    }
    found
}

/// Returns whether an edge may be part of a cycle in which the process starves in the given way.
fn is_allowed(edge: &Edge, victim: usize, kind: StarvationKind) -> bool {
    let progresses = match kind {
        StarvationKind::Rejected => edge.commits,
        StarvationKind::Waits => true,
        StarvationKind::Skipped => edge.progresses,
    };
    is_work(edge.choice) && !(edge.process == Some(victim) && progresses)
}

/// A summary of each process's behavior in a strongly connected component.
struct ComponentSummary {
    acts: Vec<bool>,
    commits: Vec<bool>,
    rejected: Vec<bool>,
    /// For each process, whether it is disabled in some state.
    idle: Vec<bool>,
    /// A bit set of the processes that are unfinished in every state.
    running: u128,
}

impl ComponentSummary {
    fn new(
        states: &[Node],
        component: &[u32],
        processes: usize,
        kind: StarvationKind,
        allows: &dyn Fn(&Edge) -> bool,
    ) -> ComponentSummary {
        let none = || vec![false; processes];
        let mut summary = ComponentSummary {
            acts: none(),
            commits: none(),
            rejected: none(),
            idle: none(),
            running: u128::MAX,
        };
        for at in component {
            let state = &states[*at as usize];
            summary.running &= state.running;
            for (process, idle) in summary.idle.iter_mut().enumerate() {
                *idle |= is_idle(state, process);
            }
            let inside = |edge: &&Edge| allows(edge) && component.binary_search(&edge.to).is_ok();
            for edge in state.edges.iter().filter(inside) {
                if let Some(process) = edge.process {
                    summary.acts[process] = true;
                    summary.commits[process] |= edge.commits;
                    summary.rejected[process] |= kind.occurs_on(edge);
                }
            }
        }
        summary
    }

    fn is_fair(&self) -> bool {
        self.acts
            .iter()
            .zip(&self.idle)
            .all(|(acts, idle)| *acts || *idle)
    }
}

fn is_idle(state: &Node, process: usize) -> bool {
    let mut edges = state.edges.iter();
    !edges.any(|edge| is_work(edge.choice) && edge.process == Some(process))
}

impl Starvation {
    /// Returns the shortest cycle through the state `entry` in which the victim makes no progress
    /// while another process commits. The cycle is fair: every process either takes a step in it,
    /// or is unable to run at some point. The result is empty if there is no such cycle.
    pub(crate) fn shortest_cycle(&self, states: &[Node], entry: u32) -> Vec<Choice> {
        // One bit per condition: each process runs or is disabled, another process commits, and the
        // starving process is rejected.
        let commits = 1u128 << 126;
        let rejected = 1u128 << 127;
        let bit = |process: usize| 1u128 << (process % 126);
        let required = if self.kind == StarvationKind::Waits {
            0
        } else {
            rejected
        };
        let all = (0..self.processes).fold(commits | required, |all, at| all | bit(at));
        let idle = |state: u32| {
            let idle = (0..self.processes).filter(|at| is_idle(&states[state as usize], *at));
            idle.fold(0, |all, at| all | bit(at))
        };
        let start = (entry, idle(entry));
        let mut before: FxHashMap<CycleNode, (CycleNode, Choice)> = FxHashMap::default();
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for edge in &states[node.0 as usize].edges {
                let inside = is_allowed(edge, self.victim, self.kind)
                    && self.states.binary_search(&edge.to).is_ok();
                if !inside {
                    continue;
                }
                let mut satisfied = node.1 | idle(edge.to);
                if let Some(process) = edge.process {
                    satisfied |= bit(process);
                    satisfied |= if edge.commits && process != self.victim {
                        commits
                    } else {
                        0
                    };
                    satisfied |= if self.kind.occurs_on(edge) && process == self.victim {
                        rejected
                    } else {
                        0
                    };
                }
                let next = (edge.to, satisfied & all);
                if next == start || before.contains_key(&next) {
                    continue;
                }
                before.insert(next, (node, edge.choice));
                if next == (entry, all) {
                    return trace_path(&before, start, next);
                }
                queue.push_back(next);
            }
        }
        Vec::new()
    }
}

/// Returns the choices that led from `start` to `end`.
fn trace_path(
    before: &FxHashMap<CycleNode, (CycleNode, Choice)>,
    start: CycleNode,
    end: CycleNode,
) -> Vec<Choice> {
    let mut path = Vec::new();
    let mut at = end;
    while at != start {
        let (from, choice) = before[&at];
        path.push(choice);
        at = from;
    }
    path.reverse();
    path
}
