//! Deadlock detection, following the server's `deadlock.c`.
//!
//! A waiting session has a *hard* edge to every holder of a conflicting mode and a *soft* edge to
//! every waiter ahead of it in the same queue that requests a conflicting mode. A cycle of hard
//! edges can only be broken by an error. A cycle that contains a soft edge can be broken by
//! reversing that edge, which moves the later waiter ahead of the earlier one. The check searches
//! sets of reversals, trying the soft edges of each new cycle in turn, until no cycle passes
//! through the session or no candidates remain.

use rowlock_model::schedule::SessionId;

use super::{LockMode, LockQueue, Tag, conflicts};
use crate::Store;
use crate::storage::object::name;

/// A cycle in the waits-for graph. Each session waits for the next, and the last waits for the
/// first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlock {
    /// Each session with the lock that it waits for. The session that ran the check, which is the
    /// victim, comes first.
    pub cycle: Vec<(SessionId, Tag, LockMode)>,
}

/// The result of the deadlock check of one waiting session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeadlockCheck {
    /// No cycle passes through the session.
    None,
    /// The cycles can be resolved by reordering queues. Lists each queue with its new order.
    Soft(Vec<(Tag, Vec<SessionId>)>),
    /// A cycle that only an error can break.
    Hard(Deadlock),
}

/// A soft edge: `waiter` waits for `blocker`, which is ahead of it in the queue of `tag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SoftEdge {
    waiter: SessionId,
    blocker: SessionId,
    tag: Tag,
}

struct DeadlockSearch<'a> {
    store: &'a Store,
    start: SessionId,
    /// The soft edges that are reversed in the current configuration.
    reversed: Vec<SoftEdge>,
    /// The queue orders that these reversals imply.
    orders: Vec<(Tag, Vec<SessionId>)>,
    /// The first hard cycle found.
    hard: Option<Vec<SessionId>>,
}

/// The result of testing one configuration.
enum ConfigurationResult {
    Clean,
    Soft(Vec<SoftEdge>),
    Hard,
}

impl Store {
    /// Runs the deadlock check for a session. Returns [`DeadlockCheck::None`] if the session is not
    /// waiting.
    pub fn check_deadlock(&self, session: SessionId) -> DeadlockCheck {
        if !self.is_waiting(session) {
            return DeadlockCheck::None;
        }
        let mut check = DeadlockSearch {
            store: self,
            start: session,
            reversed: Vec::new(),
            orders: Vec::new(),
            hard: None,
        };
        if check.recurse() {
            let cycle = check.hard.unwrap_or_default();
            let link = |s: SessionId| self.wait(s).map(|wait| (s, wait.tag, wait.mode));
            return DeadlockCheck::Hard(Deadlock {
                cycle: cycle.into_iter().filter_map(link).collect(),
            });
        }
        if check.orders.is_empty() {
            DeadlockCheck::None
        } else {
            DeadlockCheck::Soft(check.orders)
        }
    }

    /// Returns whether the waits-for graph has a cycle. With many waiters, this is much cheaper
    /// than running the check of each.
    pub(crate) fn has_wait_cycle(&self) -> bool {
        let waiting = self.sessions().filter(|session| self.is_waiting(*session));
        let mut stuck: Vec<_> = waiting.map(|s| (s, self.blockers(s))).collect();
        let mut is_stuck = [false; 256];
        for (session, _) in &stuck {
            is_stuck[usize::from(session.0)] = true;
        }
        // Remove the sessions that can proceed eventually, until only cycles and their tails remain.
        loop {
            let before = stuck.len();
            stuck.retain(|(session, blockers)| {
                let stays = blockers.iter().any(|other| is_stuck[usize::from(other.0)]);
                is_stuck[usize::from(session.0)] = stays;
                stays
            });
            if stuck.len() == before {
                return before > 0;
            }
        }
    }

    /// Returns the hard deadlock that the check of a waiting session would report now, if any.
    pub fn deadlock(&self, session: SessionId) -> Option<Deadlock> {
        match self.check_deadlock(session) {
            DeadlockCheck::Hard(deadlock) => Some(deadlock),
            _ => None,
        }
    }

    /// Applies the queue orders that resolve a soft deadlock and grants the requests that become
    /// grantable.
    pub fn reorder_queues(&mut self, orders: &[(Tag, Vec<SessionId>)]) {
        self.world.footprint.write(name::WAITS);
        for (tag, order) in orders {
            let Some(slot) = self.world.find(tag.key()) else {
                continue;
            };
            if self.world.footprint.is_on() {
                self.world.footprint.write(name::lock(*tag));
            }
            let queue = self.queue_mut(slot);
            queue
                .waiters
                .sort_by_key(|waiter| order.iter().position(|session| *session == waiter.session));
            self.wake(*tag);
        }
    }
}

impl DeadlockSearch<'_> {
    /// Searches for a set of reversals that leaves no cycle. Returns `true` if no such set exists.
    fn recurse(&mut self) -> bool {
        let edges = match self.test_configuration() {
            ConfigurationResult::Hard => return true,
            ConfigurationResult::Clean => return false,
            ConfigurationResult::Soft(edges) => edges,
        };
        for edge in edges {
            self.reversed.push(edge);
            if !self.recurse() {
                return false;
            }
            self.reversed.pop();
        }
        true
    }

    /// Tests the current set of reversals. The soft edges of the last cycle found are the next
    /// candidates for reversal. A cycle without soft edges ends the search.
    fn test_configuration(&mut self) -> ConfigurationResult {
        let Some(orders) = self.expand_constraints() else {
            return ConfigurationResult::Hard;
        };
        self.orders = orders;
        let mut soft = Vec::new();
        let mut starts: Vec<SessionId> = Vec::new();
        for edge in &self.reversed {
            starts.extend([edge.waiter, edge.blocker]);
        }
        starts.push(self.start);
        for start in starts {
            let mut walk = CycleSearch::default();
            if self.find_cycle(start, start, &mut walk) {
                if walk.soft.is_empty() {
                    if start == self.start || self.hard.is_none() {
                        self.hard = Some(walk.cycle(start));
                    }
                    return ConfigurationResult::Hard;
                }
                if self.hard.is_none() && start == self.start {
                    self.hard = Some(walk.cycle(start));
                }
                soft = walk.soft;
            }
        }
        if soft.is_empty() {
            ConfigurationResult::Clean
        } else {
            ConfigurationResult::Soft(soft)
        }
    }

    /// Searches depth-first for a cycle back to `start`.
    fn find_cycle(&self, at: SessionId, start: SessionId, walk: &mut CycleSearch) -> bool {
        if walk.visited.contains(&at) {
            return at == start && !walk.visited.is_empty() && walk.depth > 0;
        }
        walk.visited.push(at);
        let Some(wait) = self.store.wait(at).filter(|wait| !wait.granted) else {
            return false;
        };
        let Some(slot) = self.store.world.find(wait.tag.key()) else {
            return false;
        };
        let queue = self.store.queue(slot);
        let conflicting = conflicts(wait.mode);
        for (holder, modes) in &queue.holders {
            if *holder != at
                && conflicting.intersects(*modes)
                && self.step(at, *holder, start, walk)
            {
                return true;
            }
        }
        for ahead in self.waiters_ahead(queue, at) {
            let request = queue.waiters.iter().find(|w| w.session == ahead);
            let blocks = request.is_some_and(|waiter| conflicting.contains(waiter.mode));
            if blocks && self.step(at, ahead, start, walk) {
                walk.soft.push(SoftEdge {
                    waiter: at,
                    blocker: ahead,
                    tag: wait.tag,
                });
                return true;
            }
        }
        false
    }

    fn step(
        &self,
        from: SessionId,
        to: SessionId,
        start: SessionId,
        walk: &mut CycleSearch,
    ) -> bool {
        walk.depth += 1;
        let found = self.find_cycle(to, start, walk);
        walk.depth -= 1;
        if found {
            walk.path.push(from);
        }
        found
    }

    /// Returns the waiters ahead of a session in the queue order being tested.
    fn waiters_ahead(&self, queue: &LockQueue, session: SessionId) -> Vec<SessionId> {
        let tried = self.orders.iter().find(|(tag, _)| *tag == queue.tag);
        let order: Vec<SessionId> = match tried {
            Some((_, order)) => order.clone(),
            None => queue.waiters.iter().map(|w| w.session).collect(),
        };
        order.into_iter().take_while(|s| *s != session).collect()
    }

    /// Computes the queue orders that the reversals imply. Each affected queue is sorted
    /// topologically from the back, which keeps it as close as possible to its current order.
    /// Returns `None` if the reversals contradict each other.
    fn expand_constraints(&self) -> Option<Vec<(Tag, Vec<SessionId>)>> {
        let mut orders: Vec<(Tag, Vec<SessionId>)> = Vec::new();
        // Start with the latest reversal, so that queues are listed in discovery order.
        for edge in self.reversed.iter().rev() {
            if orders.iter().any(|(tag, _)| *tag == edge.tag) {
                continue;
            }
            let queue = self.store.queue(self.store.world.find(edge.tag.key())?);
            let mut remaining: Vec<SessionId> = queue.waiters.iter().map(|w| w.session).collect();
            let mut order = Vec::new();
            while !remaining.is_empty() {
                // Pick the last waiter that does not have to precede any remaining waiter.
                let at = (0..remaining.len()).rev().find(|at| {
                    !self.reversed.iter().any(|e| {
                        e.tag == edge.tag
                            && e.waiter == remaining[*at]
                            && remaining.contains(&e.blocker)
                    })
                })?;
                order.push(remaining.remove(at));
            }
            order.reverse();
            orders.push((edge.tag, order));
        }
        Some(orders)
    }
}

/// The state of one depth-first search.
#[derive(Default)]
struct CycleSearch {
    visited: Vec<SessionId>,
    depth: usize,
    /// The cycle in reverse order, without its last edge.
    path: Vec<SessionId>,
    soft: Vec<SoftEdge>,
}

impl CycleSearch {
    fn cycle(&self, start: SessionId) -> Vec<SessionId> {
        let mut cycle: Vec<SessionId> = self.path.iter().rev().copied().collect();
        if let Some(at) = cycle.iter().position(|s| *s == start) {
            cycle.rotate_left(at);
        }
        cycle
    }
}
