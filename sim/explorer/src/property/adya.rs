//! Builds the dependency graph of committed transactions and searches it for Adya's anomalies (G0,
//! G1a, G1b, G1c, G-single, G2-item and G2).
//!
//! The definitions are those of Adya, Liskov and O'Neil, "Generalized Isolation Level Definitions"
//! (ICDE 2000). A transaction depends on another if it overwrites that one's version of a row (*ww*),
//! reads such a version (*wr*), or replaces a version that the other has read (*rw*). A cycle of
//! dependencies shows that no serial order exists. The first anomaly in this table is reported:
//!
//! | Anomaly | Definition |
//! | --- | --- |
//! | G0 | A cycle of *ww* dependencies only |
//! | G1a | A read of a version that was rolled back |
//! | G1b | A read of a version that its own writer later replaced |
//! | G1c | A cycle of *ww* and *wr* dependencies, with at least one *wr* |
//! | G-single | A cycle with exactly one *rw* dependency |
//! | G2-item | A cycle with *rw* dependencies on rows only |
//! | G2 | A cycle with any *rw* dependencies, including those on predicates |
//!
//! A write creates a dependency on a predicate if it changes whether its row matches the condition of
//! another transaction's statement, unless `SKIP LOCKED` or `LIMIT` made that statement skip the row.
//! A row alone does not always decide that, as with a correlated subquery, so a cycle can be reported
//! for a run that has a serial order.

use std::collections::VecDeque;

use rowlock_engine::interrupt;
use rowlock_model::Guarantee;

use super::components::cyclic_components;
use crate::state::history::{HistoryState, Scan, TransactionStatus, Version};

/// The kind of a dependency between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DependencyKind {
    Ww,
    Wr,
    /// An item anti-dependency: a row version that was read is replaced.
    RwItem,
    /// A predicate anti-dependency: a write changes the result of a scan.
    RwPredicate,
}

impl DependencyKind {
    fn is_rw(self) -> bool {
        matches!(self, DependencyKind::RwItem | DependencyKind::RwPredicate)
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            DependencyKind::Ww => "is overwritten by",
            DependencyKind::Wr => "is read by",
            DependencyKind::RwItem => "read a row that is replaced by",
            DependencyKind::RwPredicate => "ran a scan whose result is changed by",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Edge {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) kind: DependencyKind,
    /// The index of the version chain of the row on which the transactions conflict.
    pub(crate) chain: usize,
    /// The events at the source and the target of the edge.
    pub(crate) events: (u32, u32),
}

/// An anomaly: the violated guarantee and the edges that demonstrate it.
pub(crate) struct Anomaly {
    pub(crate) guarantee: Guarantee,
    pub(crate) edges: Vec<Edge>,
}

impl HistoryState {
    /// Returns the dependencies between committed transactions, and any aborted or intermediate
    /// reads (G1a, G1b).
    pub(crate) fn dependencies(&self) -> (Vec<Edge>, Vec<Anomaly>) {
        let mut edges = Vec::new();
        let mut dirty = Vec::new();
        for (number, chain) in self.chains.iter().enumerate() {
            let mut before: Option<&Version> = None;
            for version in chain.versions.iter().filter(|v| self.is_installed(v)) {
                if let Some(old) = before {
                    let events = (old.event, version.event);
                    add_edge(
                        &mut edges,
                        old.writer,
                        version.writer,
                        DependencyKind::Ww,
                        number,
                        events,
                    );
                }
                before = Some(version);
            }
        }
        for (at, transaction) in self.transactions.iter().enumerate() {
            if !matches!(transaction.status, TransactionStatus::Committed(_)) {
                continue;
            }
            for ((chain, version), event) in &transaction.reads {
                self.add_read_edges(at, *chain, *version, *event, &mut edges, &mut dirty);
            }
            for scan in &transaction.scans {
                self.add_scan_edges(at, scan, &mut edges);
            }
        }
        (edges, dirty)
    }

    fn add_read_edges(
        &self,
        at: usize,
        chain: usize,
        version: usize,
        event: u32,
        edges: &mut Vec<Edge>,
        dirty: &mut Vec<Anomaly>,
    ) {
        let versions = &self.chains[chain].versions;
        let Some(observed) = versions.get(version) else {
            return;
        };
        if let Some(by) = observed.writer.filter(|by| *by != at) {
            let edge = Edge {
                from: by,
                to: at,
                kind: DependencyKind::Wr,
                chain,
                events: (observed.event, event),
            };
            let later = versions[version + 1..]
                .iter()
                .find(|v| v.writer == Some(by));
            let status = if observed.undone {
                TransactionStatus::RolledBack
            } else {
                self.transactions[by].status
            };
            match (status, later) {
                (TransactionStatus::RolledBack, _) => dirty.push(Anomaly {
                    guarantee: Guarantee::NoG1a,
                    edges: vec![edge],
                }),
                (TransactionStatus::Committed(_), Some(later)) => dirty.push(Anomaly {
                    guarantee: Guarantee::NoG1b,
                    edges: vec![
                        edge,
                        Edge {
                            from: at,
                            to: by,
                            kind: DependencyKind::RwItem,
                            chain,
                            events: (event, later.event),
                        },
                    ],
                }),
                _ => {}
            }
            if self.is_installed(observed) {
                edges.push(edge);
            }
        }
        let mut later = versions[version + 1..].iter();
        let next = later.find(|v| self.is_installed(v) && v.writer != observed.writer);
        if let Some(next) = next.filter(|_| self.is_installed(observed)) {
            let events = (event, next.event);
            add_edge(
                edges,
                Some(at),
                next.writer,
                DependencyKind::RwItem,
                chain,
                events,
            );
        }
    }

    /// Adds the dependencies between transaction `at` and the committed transactions whose writes
    /// change the result of its `scan`. A write that the scan saw gives a write-read edge from the
    /// writer, and one that it missed gives a read-write edge to the writer.
    fn add_scan_edges(&self, at: usize, scan: &Scan, edges: &mut Vec<Edge>) {
        for (number, chain) in self.chains.iter().enumerate() {
            let commits = scan
                .overrides
                .get(&number)
                .map_or(Some(scan.visible_commits), |observed| *observed);
            let Some(commits) = commits.filter(|_| chain.table == scan.table) else {
                continue;
            };
            let mut before = None;
            let mut versions = chain
                .versions
                .iter()
                .filter(|v| self.is_installed(v))
                .peekable();
            while let Some(version) = versions.next() {
                // Other transactions see only the last version that a transaction writes of a row.
                if !scan.sees_uncommitted
                    && versions
                        .peek()
                        .is_some_and(|next| next.writer == version.writer)
                {
                    continue;
                }
                let now = version
                    .row
                    .as_ref()
                    .and_then(|row| scan.condition.evaluate(row));
                let changed = before != now;
                before = now;
                let Some(by) = version.writer.filter(|by| *by != at && changed) else {
                    continue;
                };
                let TransactionStatus::Committed(Some(order)) = self.transactions[by].status else {
                    continue;
                };
                let observed = if scan.sees_uncommitted {
                    version.event < scan.event
                } else {
                    order < commits
                };
                edges.push(if observed {
                    Edge {
                        from: by,
                        to: at,
                        kind: DependencyKind::Wr,
                        chain: number,
                        events: (version.event, scan.event),
                    }
                } else {
                    Edge {
                        from: at,
                        to: by,
                        kind: DependencyKind::RwPredicate,
                        chain: number,
                        events: (scan.event, version.event),
                    }
                });
            }
        }
    }

    /// Returns the most specific anomaly among the requested guarantees, if there is one.
    pub(crate) fn find_anomaly(&self, guarantees: &[Guarantee]) -> Option<Anomaly> {
        let (edges, mut dirty) = self.dependencies();
        let plain = |edge: &Edge| !edge.kind.is_rw();
        let cycle = |guarantee, first: &dyn Fn(&Edge) -> bool, rest: &dyn Fn(&Edge) -> bool| {
            let edges = shortest_cycle(&edges, self.transactions.len(), first, rest)?;
            Some(Anomaly { guarantee, edges })
        };
        for guarantee in Guarantee::ANOMALIES {
            if !guarantees.contains(&guarantee) {
                continue;
            }
            let found = match guarantee {
                Guarantee::NoG0 => {
                    let ww = |edge: &Edge| edge.kind == DependencyKind::Ww;
                    cycle(guarantee, &ww, &ww)
                }
                Guarantee::NoG1a | Guarantee::NoG1b => {
                    let index = dirty.iter().position(|found| found.guarantee == guarantee);
                    index.map(|index| dirty.swap_remove(index))
                }
                Guarantee::NoG1c => {
                    let wr = |edge: &Edge| edge.kind == DependencyKind::Wr;
                    cycle(guarantee, &wr, &plain)
                }
                Guarantee::NoGSingle => cycle(guarantee, &|edge| edge.kind.is_rw(), &plain),
                Guarantee::NoG2Item => {
                    let items = |edge: &Edge| edge.kind != DependencyKind::RwPredicate;
                    cycle(
                        guarantee,
                        &|edge| edge.kind == DependencyKind::RwItem,
                        &items,
                    )
                }
                _ => cycle(guarantee, &|edge| edge.kind.is_rw(), &|_| true),
            };
            if found.is_some() {
                return found;
            }
        }
        None
    }
}

/// Adds an edge if both transactions are given and differ.
fn add_edge(
    edges: &mut Vec<Edge>,
    from: Option<usize>,
    to: Option<usize>,
    kind: DependencyKind,
    chain: usize,
    events: (u32, u32),
) {
    if let (Some(from), Some(to)) = (from, to)
        && from != to
    {
        edges.push(Edge {
            from,
            to,
            kind,
            chain,
            events,
        });
    }
}

/// Returns those `edges` between `count` transactions that belong to a cycle of `allowed` edges, in their order.
fn edges_on_cycles(edges: &[Edge], count: usize, allowed: &dyn Fn(&Edge) -> bool) -> Vec<Edge> {
    let edges = edges.iter().filter(|edge| allowed(edge));
    let mut targets = vec![Vec::new(); count];
    for edge in edges.clone() {
        targets[edge.from].push(edge.to);
    }
    let components = cyclic_components(count, |at| targets[at].iter().copied());
    let mut component_of = vec![None; count];
    for (number, members) in components.iter().enumerate() {
        for member in members {
            component_of[*member as usize] = Some(number);
        }
    }
    let is_inside = |edge: &&Edge| {
        component_of[edge.from].is_some_and(|number| component_of[edge.to] == Some(number))
    };
    edges.filter(is_inside).copied().collect()
}

/// Returns the shortest cycle that has one edge matching `first` and whose other edges match
/// `rest`.
fn shortest_cycle(
    edges: &[Edge],
    count: usize,
    first: &dyn Fn(&Edge) -> bool,
    rest: &dyn Fn(&Edge) -> bool,
) -> Option<Vec<Edge>> {
    let mut best: Option<Vec<Edge>> = None;
    // A run of workers has thousands of polls, each with edges to many writes, and nearly none of them is on a cycle.
    let edges = edges_on_cycles(edges, count, &|edge| first(edge) || rest(edge));
    let mut outgoing = vec![Vec::new(); count];
    for edge in edges.iter().filter(|edge| rest(edge)) {
        outgoing[edge.from].push(edge);
    }
    for start in edges.iter().filter(|edge| first(edge)) {
        let mut reached: Vec<Option<Edge>> = vec![None; count];
        let mut queue = VecDeque::from([start.to]);
        while let Some(at) = queue.pop_front() {
            if at == start.from {
                break;
            }
            // The interrupt stays pending and is reported later, so no caller mistakes this `None`
            // for the absence of a cycle.
            interrupt::check().ok()?;
            for &edge in &outgoing[at] {
                if reached[edge.to].is_none() && edge.to != start.to {
                    reached[edge.to] = Some(*edge);
                    queue.push_back(edge.to);
                }
            }
        }
        if start.from == start.to {
            continue;
        }
        let mut path = Vec::new();
        let mut at = start.from;
        while let Some(edge) = reached[at] {
            path.push(edge);
            at = edge.from;
        }
        if at == start.to && !path.is_empty() {
            path.push(*start);
            path.reverse();
            if best.as_ref().is_none_or(|best| path.len() < best.len()) {
                best = Some(path);
            }
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    struct Expired;

    impl interrupt::Watcher for Expired {
        fn poll(&self, _: usize) -> Option<String> {
            Some("1 s".to_owned())
        }
    }

    fn edge(from: usize, to: usize) -> Edge {
        Edge {
            from,
            to,
            kind: DependencyKind::Ww,
            chain: 0,
            events: (0, 0),
        }
    }

    #[test]
    fn only_edges_on_a_cycle_are_searched() {
        // The search checks the time limit only after many nodes, so it finishes if it skips the long chain.
        const COUNT: usize = 2_000;
        let mut edges = Vec::from_iter((1..COUNT).map(|to| edge(to - 1, to)));
        edges.push(edge(COUNT - 1, COUNT - 2));
        let _limit = interrupt::watch(Rc::new(Expired));
        let cycle = shortest_cycle(&edges, COUNT, &|_| true, &|_| true).unwrap();
        let ends = Vec::from_iter(cycle.iter().map(|edge| (edge.from, edge.to)));
        assert_eq!(ends, [(COUNT - 2, COUNT - 1), (COUNT - 1, COUNT - 2)]);
    }

    #[test]
    fn the_search_for_a_cycle_stops_at_the_time_limit() {
        const COUNT: usize = 2_000;
        let ring = Vec::from_iter((0..COUNT).map(|from| edge(from, (from + 1) % COUNT)));
        let search = || shortest_cycle(&ring, COUNT, &|edge| edge.from == 0, &|_| true);
        assert_eq!(search().map(|cycle| cycle.len()), Some(COUNT));
        let _limit = interrupt::watch(Rc::new(Expired));
        assert!(search().is_none());
        assert!(interrupt::is_pending());
    }
}
