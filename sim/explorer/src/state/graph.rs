//! A compact representation of the explored state graph. It is analyzed after the search to find
//! the smallest counterexample and to count the interleavings covered.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use rowlock_model::schedule::{Choice, Loss, ProcessId, RequestId, SessionId};

use super::choices::is_fault;

/// A choice packed into 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct PackedChoice(u64);

const KIND_SHIFT: u32 = 60;
const ACTOR_SHIFT: u32 = 52;
const LOSS_SHIFT: u32 = 48;
/// The bit offset in a `PackedChoice` of the number of the point at which a statement is
/// interrupted. That number is 0 for a choice that interrupts no statement.
const POINT_SHIFT: u32 = 32;

impl PackedChoice {
    /// Returns the raw bits.
    pub(crate) fn to_bits(self) -> u64 {
        self.0
    }
}

impl From<Choice> for PackedChoice {
    fn from(choice: Choice) -> PackedChoice {
        let pack = |kind: u64, actor: u8, loss: u64, rest: u64| {
            PackedChoice(
                kind << KIND_SHIFT | u64::from(actor) << ACTOR_SHIFT | loss << LOSS_SHIFT | rest,
            )
        };
        match choice {
            Choice::Step(p, r) => pack(0, p.0, 0, r.0.into()),
            Choice::Resume(s) => pack(1, s.0, 0, 0),
            Choice::Deadlock(s) => pack(2, s.0, 0, 0),
            Choice::Expire(s) => pack(3, s.0, 0, 0),
            Choice::Crash(p) => pack(4, p.0, 0, 0),
            Choice::DetectDisconnect(s) => pack(5, s.0, 0, 0),
            Choice::Kill(s) => pack(6, s.0, 0, 0),
            Choice::LoseConnection(p, r, loss) => pack(7, p.0, loss as u64, r.0.into()),
            Choice::RunLate(s) => pack(8, s.0, 0, 0),
            // Clock advances are positive and below 2^60 microseconds (36,000 years).
            Choice::Advance(by) => {
                PackedChoice(9 << KIND_SHIFT | by as u64 & ((1 << KIND_SHIFT) - 1))
            }
            Choice::Cancel(p, r) => pack(10, p.0, 0, r.0.into()),
            Choice::Continue(s) => pack(11, s.0, 0, 0),
            Choice::Route(s, backend) => pack(12, s.0, 0, backend.into()),
            Choice::Preempt(run, point) => {
                let PackedChoice(word) = Choice::from(run).into();
                PackedChoice(word | u64::from(point) << POINT_SHIFT)
            }
        }
    }
}

impl From<PackedChoice> for Choice {
    fn from(PackedChoice(word): PackedChoice) -> Choice {
        let actor = (word >> ACTOR_SHIFT) as u8;
        let process = ProcessId(actor);
        let session = SessionId(actor);
        let request = RequestId(word as u32);
        let loss = match word >> LOSS_SHIFT & 0xf {
            0 => Loss::NotArrived,
            1 => Loss::ReplyLost,
            _ => Loss::StillRunning,
        };
        let choice = match word >> KIND_SHIFT {
            0 => Choice::Step(process, request),
            1 => Choice::Resume(session),
            2 => Choice::Deadlock(session),
            3 => Choice::Expire(session),
            4 => Choice::Crash(process),
            5 => Choice::DetectDisconnect(session),
            6 => Choice::Kill(session),
            7 => Choice::LoseConnection(process, request, loss),
            8 => Choice::RunLate(session),
            9 => Choice::Advance((word & ((1 << KIND_SHIFT) - 1)) as i64),
            10 => Choice::Cancel(process, request),
            11 => Choice::Continue(session),
            _ => Choice::Route(session, word as u8),
        };
        match (choice.as_run(), (word >> POINT_SHIFT) as u16) {
            (Some(run), point @ 1..) => Choice::Preempt(run, point),
            _ => choice,
        }
    }
}

/// The state graph. States are numbered in order of discovery, and state 0 is the initial state.
#[derive(Debug, Default)]
pub(crate) struct StateGraph {
    /// For each state, the offset and number of its edges. Unexpanded states have none.
    spans: Vec<(u64, u32)>,
    to: Vec<u32>,
    choices: Vec<PackedChoice>,
}

impl StateGraph {
    /// Adds outgoing edges to a state, keeping those that it already has.
    pub(crate) fn add_edges(&mut self, state: u32, edges: &[(u32, PackedChoice)]) {
        let at = state as usize;
        if self.spans.len() <= at {
            self.spans.resize(at + 1, (0, 0));
        }
        let (start, len) = self.spans[at];
        let existing = start as usize..start as usize + len as usize;
        self.spans[at] = (self.to.len() as u64, len + edges.len() as u32);
        if len > 0 {
            // The state was expanded before. Move its edges to the end to keep them contiguous.
            self.to.extend_from_within(existing.clone());
            self.choices.extend_from_within(existing);
        }
        for (to, choice) in edges {
            self.to.push(*to);
            self.choices.push(*choice);
        }
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        (self.spans.capacity() * 16 + self.to.capacity() * 4 + self.choices.capacity() * 8) as u64
    }

    pub(crate) fn edges(&self, state: u32) -> impl Iterator<Item = (u32, Choice)> + '_ {
        let (start, len) = self.spans.get(state as usize).copied().unwrap_or((0, 0));
        let range = start as usize..start as usize + len as usize;
        range.map(|at| (self.to[at], Choice::from(self.choices[at])))
    }

    /// Returns the number of paths from the initial state to terminal states, or `None` if the
    /// graph has a cycle. Counts above 2^53 are rounded.
    pub(crate) fn interleavings(&self) -> Option<f64> {
        const OPEN: f64 = -1.0;
        const NEW: f64 = -2.0;
        let states = self.state_count();
        let mut paths = vec![NEW; states];
        let mut stack = vec![(0u32, false)];
        while let Some((state, done)) = stack.pop() {
            let at = state as usize;
            if done {
                let sum: f64 = self.edges(state).map(|(to, _)| paths[to as usize]).sum();
                paths[at] = if self.edges(state).next().is_none() {
                    1.0
                } else {
                    sum
                };
                continue;
            }
            if paths[at] != NEW {
                continue;
            }
            paths[at] = OPEN;
            stack.push((state, true));
            for (to, _) in self.edges(state) {
                let current = paths[to as usize];
                if current == OPEN {
                    return None;
                }
                if current == NEW {
                    stack.push((to, false));
                }
            }
        }
        paths.first().copied()
    }

    pub(crate) fn state_count(&self) -> usize {
        let last = self.to.iter().copied().max().unwrap_or(0) as usize;
        self.spans.len().max(last + 1)
    }

    /// Returns the smallest path from the initial state to one of `targets`.
    ///
    /// Paths are compared by the number of faults, then clock advances, then events that overtake a
    /// session whose lock is already granted (unlikely on a live server), then context switches,
    /// then events. Ties are broken by the order of choices.
    pub(crate) fn smallest_path(
        &self,
        targets: &[u32],
        process_of: impl Fn(Choice) -> Option<usize>,
        processes: usize,
    ) -> Vec<Choice> {
        let states = self.state_count();
        // To count context switches, the shortest-path search runs over pairs of a state and the
        // process that ran last. If that would take too much memory, it ignores context switches.
        let actors = match states.saturating_mul(processes + 1) {
            nodes if nodes <= NODES_MAX => processes + 1,
            _ => 1,
        };
        let paths = PathSearch {
            graph: self,
            process_of: &process_of,
            actors,
            overtakes: self.states_with_grants(states),
        };
        paths.smallest(targets, states)
    }

    /// Returns, for each state, whether some session can resume in it.
    fn states_with_grants(&self, states: usize) -> Vec<bool> {
        (0..states as u32)
            .map(|state| {
                self.edges(state)
                    .any(|(_, choice)| matches!(choice, Choice::Resume(_)))
            })
            .collect()
    }
}

/// The maximum number of nodes (states times processes) in the search for the smallest path.
const NODES_MAX: usize = 60_000_000;

type Cost = u128;

const EVENTS: u32 = 0;
const SWITCHES: u32 = 24;
const OVERTAKES: u32 = 48;
const CLOCK: u32 = 72;
const FAULTS: u32 = 96;

/// Dijkstra's search for the smallest path, run backwards from the targets.
struct PathSearch<'a, F> {
    graph: &'a StateGraph,
    process_of: &'a F,
    /// The number of values that "the process that ran last" can take: one per process, and a
    /// highest value that means none. It is 1 if context switches are not counted.
    actors: usize,
    overtakes: Vec<bool>,
}

impl<F: Fn(Choice) -> Option<usize>> PathSearch<'_, F> {
    /// Returns the process that counts as running after a choice, for counting context switches.
    /// Returns `None` if the choice leaves that unchanged, as a clock advance or a server event
    /// does.
    fn running_process(&self, choice: Choice) -> Option<usize> {
        match choice.uninterrupted() {
            Choice::Step(..)
            | Choice::LoseConnection(..)
            | Choice::Cancel(..)
            | Choice::Continue(_)
            | Choice::Route(..)
                if self.actors > 1 =>
            {
                (self.process_of)(choice)
            }
            _ => None,
        }
    }

    fn cost(&self, from: u32, last: usize, choice: Choice) -> Cost {
        let mut cost: Cost = 1 << EVENTS;
        if let Some(worker) = self.running_process(choice)
            && last != worker
            && last != self.actors - 1
        {
            cost += 1 << SWITCHES;
        }
        if self.overtakes[from as usize] && !matches!(choice.uninterrupted(), Choice::Resume(_)) {
            cost += 1 << OVERTAKES;
        }
        if matches!(choice, Choice::Advance(_)) {
            cost += 1 << CLOCK;
        }
        if is_fault(choice) {
            cost += 1 << FAULTS;
        }
        cost
    }

    fn smallest(&self, targets: &[u32], states: usize) -> Vec<Choice> {
        let backward = ReverseEdges::new(self.graph, states);
        let node_index = |state: u32, last: usize| state as usize * self.actors + last;
        let no_process = self.actors - 1;
        let mut best = vec![Cost::MAX; states * self.actors];
        let mut heap = BinaryHeap::new();
        for target in targets {
            for last in 0..self.actors {
                best[node_index(*target, last)] = 0;
                heap.push(Reverse((0, *target, last)));
            }
        }
        while let Some(Reverse((cost, state, last))) = heap.pop() {
            if cost > best[node_index(state, last)] {
                continue;
            }
            if (state, last) == (0, no_process) {
                break;
            }
            for (from, choice) in backward.edges(state) {
                let predecessors = match self.running_process(choice) {
                    Some(worker) if worker != last => continue,
                    Some(_) => 0..self.actors,
                    None => last..last + 1,
                };
                for before in predecessors {
                    let sum = cost + self.cost(from, before, choice);
                    let current = &mut best[node_index(from, before)];
                    if sum < *current {
                        *current = sum;
                        heap.push(Reverse((sum, from, before)));
                    }
                }
            }
        }
        let mut path = Vec::new();
        let mut state = 0;
        let mut last = no_process;
        while best[node_index(state, last)] > 0 {
            let here = best[node_index(state, last)];
            let step = self
                .graph
                .edges(state)
                .filter_map(|(to, choice)| {
                    let next = self.running_process(choice).unwrap_or(last);
                    let rest = best[node_index(to, next)];
                    let fits = rest < here && rest + self.cost(state, last, choice) == here;
                    fits.then_some((choice, to, next))
                })
                .min_by_key(|(choice, ..)| match *choice {
                    // Prefer the latest preemption point. A replay on a real server then has to
                    // hold back a smaller part of the statement.
                    Choice::Preempt(run, point) => (Choice::from(run), Some(Reverse(point))),
                    choice => (choice, None),
                });
            let Some((choice, to, next)) = step else {
                break;
            };
            path.push(choice);
            state = to;
            last = next;
        }
        path
    }
}

/// The edges of the graph, indexed by target state.
struct ReverseEdges {
    start: Vec<u64>,
    edges: Vec<(u32, PackedChoice)>,
}

impl ReverseEdges {
    fn new(graph: &StateGraph, states: usize) -> ReverseEdges {
        let mut start = vec![0u64; states + 1];
        // Iterate over the spans, because moved edges leave stale entries in `to`.
        for (first, len) in &graph.spans {
            for to in &graph.to[*first as usize..*first as usize + *len as usize] {
                start[*to as usize + 1] += 1;
            }
        }
        for at in 0..states {
            start[at + 1] += start[at];
        }
        let mut next = start.clone();
        let mut edges = vec![(0, PackedChoice(0)); start[states] as usize];
        for (from, (first, len)) in graph.spans.iter().enumerate() {
            for at in *first as usize..*first as usize + *len as usize {
                let slot = &mut next[graph.to[at] as usize];
                edges[*slot as usize] = (from as u32, graph.choices[at]);
                *slot += 1;
            }
        }
        ReverseEdges { start, edges }
    }

    fn edges(&self, state: u32) -> impl Iterator<Item = (u32, Choice)> + '_ {
        let range = self.start[state as usize] as usize..self.start[state as usize + 1] as usize;
        self.edges[range]
            .iter()
            .map(|(from, choice)| (*from, Choice::from(*choice)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_round_trips() {
        let p = ProcessId(3);
        let r = RequestId(70_000);
        let s = SessionId(200);
        let choices = [
            Choice::Step(p, r),
            Choice::Resume(s),
            Choice::Deadlock(s),
            Choice::Expire(s),
            Choice::Crash(p),
            Choice::DetectDisconnect(s),
            Choice::Kill(s),
            Choice::LoseConnection(p, r, Loss::NotArrived),
            Choice::LoseConnection(p, r, Loss::ReplyLost),
            Choice::LoseConnection(p, r, Loss::StillRunning),
            Choice::RunLate(s),
            Choice::Advance(30_000_000),
            Choice::Cancel(p, r),
            Choice::Continue(s),
            Choice::Preempt(rowlock_model::schedule::Run::Step(p, r), 300),
            Choice::Route(s, 7),
        ];
        for choice in choices {
            assert_eq!(Choice::from(PackedChoice::from(choice)), choice);
        }
    }

    #[test]
    fn minimal_path_orders_by_faults_then_context_switches() {
        let step = |p, r| PackedChoice::from(Choice::Step(ProcessId(p), RequestId(r)));
        let crash = PackedChoice::from(Choice::Crash(ProcessId(0)));
        let mut graph = StateGraph::default();
        // 0 -crash-> 4; 0 -p0-> 1 -p1-> 2 -p0-> 4; 0 -p0-> 1 -p0-> 3 -p1-> 4.
        graph.add_edges(0, &[(4, crash), (1, step(0, 0))]);
        graph.add_edges(1, &[(2, step(1, 0)), (3, step(0, 1))]);
        graph.add_edges(2, &[(4, step(0, 1))]);
        graph.add_edges(3, &[(4, step(1, 0))]);
        let process_of = |choice| match choice {
            Choice::Step(ProcessId(p), _) => Some(usize::from(p)),
            _ => None,
        };
        let path = graph.smallest_path(&[4], process_of, 2);
        let expected = [step(0, 0), step(0, 1), step(1, 0)].map(Choice::from);
        assert_eq!(path, expected);
        assert_eq!(graph.interleavings(), Some(3.0));
        // A state that is expanded again keeps its earlier edges.
        graph.add_edges(2, &[(3, step(1, 1))]);
        assert_eq!(graph.interleavings(), Some(4.0));
        assert_eq!(graph.smallest_path(&[4], process_of, 2), expected);
    }
}
