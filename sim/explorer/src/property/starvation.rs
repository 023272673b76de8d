//! Loops in which a process does not get on while others do.
//!
//! A process starves in a loop if it is not done in any of its states, others commit in it, it commits
//! nothing itself, and it is refused, finds every row locked or never acts. The loop must be fair: who could
//! act in all of its states acts in one of them. Faults and moves of the clock are no part of a loop.
//!
//! A process that works for ever gets on in some loops and starves in others. So each process is asked
//! about by itself, in the graph without the edges in which it gets on: every strongly connected part
//! of that graph is one loop through all its edges, and the fairest one there.

use std::collections::VecDeque;

use rowlock_model::schedule::Choice;
use rustc_hash::FxHashMap;

use super::liveness::{Edge, State};
use crate::state::choices::is_work;

/// How a process is kept from getting on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum How {
    /// It is refused again and again.
    Refused,
    /// It never acts.
    Waits,
    /// `SKIP LOCKED` gives it nothing; it may commit that.
    Skipped,
}

impl How {
    /// Whether this befalls the process that acts.
    fn befalls(self, edge: &Edge) -> bool {
        match self {
            How::Refused => edge.refused,
            How::Waits => false,
            How::Skipped => edge.skipped,
        }
    }
}

/// States between which a process can be kept from committing for ever.
#[derive(Clone, Debug)]
pub(crate) struct Starvation {
    /// Who starves.
    pub(crate) who: usize,
    pub(crate) how: How,
    /// Who commits meanwhile.
    pub(crate) others: Vec<usize>,
    /// In ascending order.
    pub(crate) states: Vec<u32>,
    /// How many there are in all.
    processes: usize,
}

/// A state on the way round a loop, and what the loop has shown so far.
type Place = (u32, u128);

/// Everybody who may starve, and where.
pub(crate) fn find(states: &[State], processes: usize) -> Vec<Starvation> {
    let mut found = Vec::new();
    for who in 0..processes {
        for how in [How::Refused, How::Waits, How::Skipped] {
            let stays = |edge: &Edge| stays(edge, who, how);
            let parts = loops(states, &stays);
            found.extend(parts.into_iter().filter_map(|part| {
                let seen = Seen::of(states, &part, processes, how, &stays);
                let is_running = seen.running & (1 << (who % 128)) != 0;
                let starves =
                    seen.is_fair() && is_running && (seen.refused[who] || how == How::Waits);
                let others: Vec<usize> = (0..processes)
                    .filter(|at| *at != who && seen.commits[*at])
                    .collect();
                (starves && !others.is_empty()).then_some(Starvation {
                    who,
                    how,
                    others,
                    states: part,
                    processes,
                })
            }));
        }
    }
    found
}

/// Whether an edge may be part of a loop in which `who` starves in this way.
fn stays(edge: &Edge, who: usize, how: How) -> bool {
    let gets_on = match how {
        How::Refused => edge.commits,
        How::Waits => true,
        How::Skipped => edge.gets,
    };
    is_work(edge.choice) && !(edge.process == Some(who) && gets_on)
}

/// What happens in a part of the graph.
struct Seen {
    acts: Vec<bool>,
    commits: Vec<bool>,
    refused: Vec<bool>,
    /// Could not act in one of the states.
    idle: Vec<bool>,
    /// Who is not done in any state, a bit each.
    running: u128,
}

impl Seen {
    fn of(
        states: &[State],
        part: &[u32],
        processes: usize,
        how: How,
        stays: &dyn Fn(&Edge) -> bool,
    ) -> Seen {
        let none = || vec![false; processes];
        let mut seen = Seen {
            acts: none(),
            commits: none(),
            refused: none(),
            idle: none(),
            running: u128::MAX,
        };
        for at in part {
            let state = &states[*at as usize];
            seen.running &= state.running;
            for (process, idle) in seen.idle.iter_mut().enumerate() {
                *idle |= is_idle(state, process);
            }
            let inside = |edge: &&Edge| stays(edge) && part.binary_search(&edge.to).is_ok();
            for edge in state.edges.iter().filter(inside) {
                if let Some(process) = edge.process {
                    seen.acts[process] = true;
                    seen.commits[process] |= edge.commits;
                    seen.refused[process] |= how.befalls(edge);
                }
            }
        }
        seen
    }

    fn is_fair(&self) -> bool {
        self.acts
            .iter()
            .zip(&self.idle)
            .all(|(acts, idle)| *acts || *idle)
    }
}

fn is_idle(state: &State, process: usize) -> bool {
    let mut edges = state.edges.iter();
    !edges.any(|edge| is_work(edge.choice) && edge.process == Some(process))
}

impl Starvation {
    /// The shortest fair loop from one of the states back to it in which the process starves.
    pub(crate) fn lap(&self, states: &[State], entry: u32) -> Vec<Choice> {
        // What the loop has shown so far, a bit each: that a process acts or cannot, that another one
        // commits, that the one that starves is refused.
        let (commits, refused) = (1u128 << 126, 1u128 << 127);
        let bit = |process: usize| 1u128 << (process % 126);
        let wanted = if self.how == How::Waits { 0 } else { refused };
        let all = (0..self.processes).fold(commits | wanted, |all, at| all | bit(at));
        let idle = |state: u32| {
            let idle = (0..self.processes).filter(|at| is_idle(&states[state as usize], *at));
            idle.fold(0, |all, at| all | bit(at))
        };
        let start = (entry, idle(entry));
        let mut before: FxHashMap<Place, (Place, Choice)> = FxHashMap::default();
        let mut queue = VecDeque::from([start]);
        while let Some(place) = queue.pop_front() {
            for edge in &states[place.0 as usize].edges {
                let inside =
                    stays(edge, self.who, self.how) && self.states.binary_search(&edge.to).is_ok();
                if !inside {
                    continue;
                }
                let mut shown = place.1 | idle(edge.to);
                if let Some(process) = edge.process {
                    shown |= bit(process);
                    shown |= if edge.commits && process != self.who {
                        commits
                    } else {
                        0
                    };
                    shown |= match self.how.befalls(edge) && process == self.who {
                        true => refused,
                        false => 0,
                    };
                }
                let next = (edge.to, shown & all);
                if next == start || before.contains_key(&next) {
                    continue;
                }
                before.insert(next, (place, edge.choice));
                if next == (entry, all) {
                    return way(&before, start, next);
                }
                queue.push_back(next);
            }
        }
        Vec::new()
    }
}

/// The choices that led from `start` to `end`.
fn way(before: &FxHashMap<Place, (Place, Choice)>, start: Place, end: Place) -> Vec<Choice> {
    let mut way = Vec::new();
    let mut at = end;
    while at != start {
        let (from, choice) = before[&at];
        way.push(choice);
        at = from;
    }
    way.reverse();
    way
}

/// Strongly connected parts with an edge inside, over the edges that stay (Tarjan's algorithm,
/// without recursion).
fn loops(states: &[State], stays: &dyn Fn(&Edge) -> bool) -> Vec<Vec<u32>> {
    const NEW: u32 = u32::MAX;
    let count = states.len();
    let (mut index, mut low) = (vec![NEW; count], vec![0u32; count]);
    let mut on_stack = vec![false; count];
    let (mut stack, mut parts, mut next) = (Vec::new(), Vec::new(), 0u32);
    for root in 0..count {
        if index[root] != NEW {
            continue;
        }
        let mut calls = vec![(root, 0usize)];
        while let Some((at, edge)) = calls.last_mut() {
            let at = *at;
            if *edge == 0 {
                index[at] = next;
                low[at] = next;
                next += 1;
                stack.push(at);
                on_stack[at] = true;
            }
            let edges = &states[at].edges;
            let mut deeper = None;
            while let Some(out) = edges.get(*edge) {
                *edge += 1;
                let to = out.to as usize;
                if !stays(out) {
                    continue;
                }
                if index[to] == NEW {
                    deeper = Some(to);
                    break;
                }
                if on_stack[to] {
                    low[at] = low[at].min(index[to]);
                }
            }
            if let Some(to) = deeper {
                calls.push((to, 0));
                continue;
            }
            *edge = edges.len().max(1);
            calls.pop();
            if let Some((before, _)) = calls.last() {
                low[*before] = low[*before].min(low[at]);
            }
            if low[at] == index[at] {
                let mut part = Vec::new();
                while let Some(member) = stack.pop() {
                    on_stack[member] = false;
                    part.push(member as u32);
                    if member == at {
                        break;
                    }
                }
                let itself = |edge: &Edge| edge.to as usize == at && stays(edge);
                if part.len() > 1 || states[at].edges.iter().any(itself) {
                    part.sort_unstable();
                    parts.push(part);
                }
            }
        }
    }
    parts
}
