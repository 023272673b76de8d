//! Deadlock detection for record locks: the wait-for graph, cycle search and victim selection.

use std::collections::BTreeSet;

use rowlock_model::schedule::SessionId;

use super::acquire::waits_for;
use super::{LockError, RecordLock, RowWait, must_wait};
use crate::flavor::{GrantOrder, TieBreak};
use crate::storage::object::name;
use crate::storage::store::Store;

impl Store {
    /// Returns the transactions that block a waiting transaction, in queue order.
    pub fn row_blockers(&self, session: SessionId) -> Vec<SessionId> {
        let Some(wait) = self.trx(session).wait.as_ref().filter(|w| !w.granted) else {
            return Vec::new();
        };
        let passes = self.flavor.upgrade_passes_waiters();
        let queue = self.record_locks(wait.index).queue(&wait.pos);
        let end = wait.pos.is_supremum();
        let mine = |l: &RecordLock| l.owner == session && l.waiting;
        let Some(at) = queue.iter().position(mine) else {
            return Vec::new();
        };
        let mut blockers = Vec::new();
        for (i, other) in queue.iter().enumerate() {
            let blocks = other.owner != session
                && (i < at || !other.waiting)
                && must_wait(queue[at].mode, queue[at].kind, end, other)
                && !(passes && waits_for(other, session, queue, end));
            if blocks && !blockers.contains(&other.owner) {
                blockers.push(other.owner);
            }
        }
        blockers
    }

    /// Returns the blockers as the server's lock wait view reports them. MariaDB also includes
    /// later requests in the queue.
    pub fn reported_blockers(&self, session: SessionId) -> Vec<SessionId> {
        if self.flavor.grant_order() == GrantOrder::ContentionAware {
            return self.row_blockers(session);
        }
        let Some(wait) = self.trx(session).wait.as_ref().filter(|w| !w.granted) else {
            return Vec::new();
        };
        let queue = self.record_locks(wait.index).queue(&wait.pos);
        let end = wait.pos.is_supremum();
        let Some(mine) = queue.iter().find(|l| l.owner == session && l.waiting) else {
            return Vec::new();
        };
        let blocks = |other: &&RecordLock| {
            other.owner != session && must_wait(mine.mode, mine.kind, end, other)
        };
        let owners: BTreeSet<SessionId> = queue.iter().filter(blocks).map(|l| l.owner).collect();
        owners.into_iter().collect()
    }

    /// Returns the number of transactions that wait for this one, directly or transitively.
    pub(crate) fn transitive_waiter_count(&self, session: SessionId) -> usize {
        let mut seen = BTreeSet::from([session]);
        let mut todo = vec![session];
        while let Some(blocker) = todo.pop() {
            for other in self.sessions() {
                if !seen.contains(&other) && self.row_blockers(other).contains(&blocker) {
                    seen.insert(other);
                    todo.push(other);
                }
            }
        }
        seen.len() - 1
    }

    /// Records in the footprint that the step depends on the whole wait-for graph of record locks.
    pub(crate) fn record_row_waits_read(&mut self) {
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::SESSIONS);
            for session in self.sessions() {
                self.record_row_wait_read(session);
            }
        }
    }

    fn record_row_wait_read(&mut self, session: SessionId) {
        self.world.footprint.read(name::row_wait(session));
        if let Some(RowWait { index, pos, .. }) = self.trx(session).wait.clone() {
            self.world.footprint.read(name::locks(index, &pos));
        }
    }

    /// Records in the footprint that the step depends on the part of the wait-for graph that is
    /// reachable from `session`.
    fn record_reachable_waits_read(&mut self, session: SessionId) {
        if !self.world.footprint.is_on() {
            return;
        }
        let mut seen = vec![session];
        let mut at = 0;
        while let Some(next) = seen.get(at).copied() {
            self.record_row_wait_read(next);
            let blockers = self.row_blockers(next).into_iter();
            seen.extend(blockers.filter(|b| !seen.contains(b)).collect::<Vec<_>>());
            at += 1;
        }
    }

    /// Returns the transaction weight used to pick a deadlock victim: modified rows plus lock
    /// structures. There is one structure per table lock, and one per index and kind of record
    /// lock.
    pub fn weight(&self, session: SessionId) -> usize {
        self.trx(session).rows_modified() + self.lock_struct_count(session)
    }

    /// Returns the number of lock structures of a transaction.
    pub fn lock_struct_count(&self, session: SessionId) -> usize {
        let trx = self.trx(session);
        let mut kinds = BTreeSet::new();
        for (_, index, pos) in &trx.locks {
            for lock in self.record_locks(*index).queue(pos) {
                if lock.owner == session {
                    kinds.insert((*index, lock.mode, lock.kind, lock.waiting));
                }
            }
        }
        trx.tables.len() + kinds.len()
    }

    /// Returns a wait-for cycle that starts at `session`, in which each session waits for the next.
    fn find_row_wait_cycle(&self, session: SessionId) -> Option<Vec<SessionId>> {
        let mut path = vec![session];
        let mut exhausted = BTreeSet::new();
        self.search_row_waits(session, &mut path, &mut exhausted)
            .then_some(path)
    }

    fn search_row_waits(
        &self,
        goal: SessionId,
        path: &mut Vec<SessionId>,
        exhausted: &mut BTreeSet<SessionId>,
    ) -> bool {
        let Some(last) = path.last() else {
            return false;
        };
        for next in self.row_blockers(*last) {
            if next == goal {
                return true;
            }
            if path.contains(&next) || exhausted.contains(&next) {
                continue;
            }
            path.push(next);
            if self.search_row_waits(goal, path, exhausted) {
                return true;
            }
            path.pop();
            exhausted.insert(next);
        }
        false
    }

    /// Picks the lightest transaction in the cycle. On a tie, prefers the one that closed the
    /// cycle, and otherwise the first or last in the chain.
    fn choose_victim(&self, cycle: &[SessionId]) -> SessionId {
        let weights: Vec<usize> = cycle.iter().map(|s| self.weight(*s)).collect();
        let least = weights.iter().min().copied().unwrap_or(0);
        if weights[0] == least {
            return cycle[0];
        }
        let mut lightest = (0..cycle.len()).filter(|i| weights[*i] == least);
        let at = match self.flavor.tie_break() {
            TieBreak::First => lightest.next(),
            TieBreak::Last => lightest.next_back(),
        };
        cycle[at.unwrap_or(0)]
    }

    /// Called when a transaction starts to wait. Rolls back victims until the wait closes no cycle.
    /// A surviving requester always goes through the resume path, even if only the victim's locks
    /// blocked it.
    pub(super) fn resolve_deadlocks(&mut self, session: SessionId) -> LockError {
        self.record_reachable_waits_read(session);
        while self.globals().detects_deadlocks
            && let Some(cycle) = self.find_row_wait_cycle(session)
        {
            for member in &cycle {
                self.world.footprint.read(name::held_locks(*member));
            }
            let victim = self.choose_victim(&cycle);
            self.record_wakeup(victim);
            self.rollback(victim);
            if victim == session {
                return LockError::Deadlock;
            }
            self.trx_mut(victim).is_deadlock_victim = true;
        }
        LockError::Wait
    }
}
