//! Lock release, granting of waiting requests, and gap lock inheritance when records are inserted
//! or removed.

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::acquire::is_blocked_by;
use super::victims::RangeScans;
use super::{LockKind, Mode, RecordLock};
use crate::flavor::GrantOrder;
use crate::storage::key::Pos;
use crate::storage::layout::{IndexId, IndexLayout};
use crate::storage::object::name;
use crate::storage::store::Store;

impl Store {
    /// Releases all record and table locks of a transaction, visiting positions in the reverse of
    /// the order in which they were first locked.
    pub fn release_locks(&mut self, session: SessionId) {
        let trx = self.trx_mut(session);
        trx.tables.clear();
        trx.lock_structs.clear();
        trx.copy_weight = 0;
        trx.range_scans = RangeScans::default();
        if trx.wait.take().is_some() {
            self.world.footprint.write(name::row_wait(session));
        }
        let positions = std::mem::take(&mut self.trx_mut(session).locks);
        for (_, index, pos) in positions.iter().rev() {
            self.queue_mut(*index, pos).retain(|l| l.owner != session);
            self.grant(session, *index, pos);
        }
    }

    /// Releases one granted lock, as READ COMMITTED does for a row that does not match.
    pub fn release_one(
        &mut self,
        session: SessionId,
        index: IndexId,
        pos: &Pos,
        mode: Mode,
        kind: LockKind,
    ) {
        let queue = self.queue_mut(index, pos);
        let it =
            |l: &RecordLock| l.owner == session && l.mode == mode && l.kind == kind && !l.waiting;
        if let Some(at) = queue.iter().position(it) {
            queue.remove(at);
        }
        self.forget_locked_position(session, index, pos);
        self.grant(session, index, pos);
    }

    /// Cancels the transaction's waiting lock request.
    pub fn withdraw_wait(&mut self, session: SessionId) {
        let Some(wait) = self.trx_mut(session).wait.take() else {
            return;
        };
        self.world.footprint.write(name::row_wait(session));
        let queue = self.queue_mut(wait.index, &wait.pos);
        queue.retain(|l| l.owner != session || !l.waiting);
        self.forget_locked_position(session, wait.index, &wait.pos);
        self.grant(session, wait.index, &wait.pos);
    }

    fn forget_locked_position(&mut self, session: SessionId, index: IndexId, pos: &Pos) {
        let left = self.record_locks(index).queue(pos);
        if !left.iter().any(|l| l.owner == session) {
            self.world.footprint.write(name::held_locks(session));
            let here = |(_, i, p): &(TableId, IndexId, Pos)| *i == index && p == pos;
            let positions = &mut self.trx_mut(session).locks;
            // A scan releases the lock that it has taken last.
            if let Some(at) = positions.iter().rposition(here) {
                positions.remove(at);
            }
        }
    }

    /// Reconsiders the waiting requests on a position after `releaser` gave up a lock there. Each
    /// is either granted or gets a new tracked blocker.
    fn grant(&mut self, releaser: SessionId, index: IndexId, pos: &Pos) {
        let moves_to_end = self.flavor.grant_order() == GrantOrder::ContentionAware;
        let mut new_blockers = Vec::new();
        for waiter in self.grant_candidates(releaser, index, pos) {
            let queue = self.record_locks(index).queue(pos);
            let Some(at) = queue.iter().position(|l| l.owner == waiter && l.waiting) else {
                continue;
            };
            if let Some(blocking) = self.remaining_blocker(queue, at, pos.is_supremum()) {
                let blocker = queue[blocking].owner;
                if self.tracked_blocker(waiter) != Some(blocker) {
                    self.set_tracked_blocker(waiter, blocker);
                    new_blockers.push((blocking, blocker));
                }
                continue;
            }
            let queue = self.queue_mut(index, pos);
            queue[at].waiting = false;
            let lock = queue[at];
            if moves_to_end {
                // Keep the granted locks in the order in which they were granted.
                queue[at..].rotate_left(1);
            }
            self.wake(index, &lock);
        }
        new_blockers.sort_by_key(|(blocking, _)| *blocking);
        let new_blockers = new_blockers.into_iter().map(|(_, blocker)| blocker);
        self.new_blockers.extend(new_blockers);
        self.remove_queue_if_empty(index, pos);
    }

    /// Returns the waiters that a release by `releaser` may unblock, in the order in which the
    /// server considers them.
    fn grant_candidates(
        &mut self,
        releaser: SessionId,
        index: IndexId,
        pos: &Pos,
    ) -> Vec<SessionId> {
        let waiting = self.locks(index, pos).iter().filter(|lock| lock.waiting);
        let mut waiters: Vec<SessionId> = waiting.map(|lock| lock.owner).collect();
        if self.flavor.grant_order() == GrantOrder::ContentionAware {
            waiters.retain(|waiter| self.tracked_blocker(*waiter) == Some(releaser));
            if waiters.len() > 1 {
                self.record_row_waits_read();
                waiters.sort_by_key(|w| std::cmp::Reverse(self.transitive_waiter_count(*w)));
            }
        }
        waiters
    }

    /// Returns the position of the oldest lock in `queue` that still blocks the request at `at`.
    fn remaining_blocker(&self, queue: &[RecordLock], at: usize, supremum: bool) -> Option<usize> {
        let request = &queue[at];
        queue.iter().enumerate().position(|(i, other)| {
            let counts = match self.flavor.grant_order() {
                GrantOrder::ContentionAware => !other.waiting,
                // An insert is woken regardless of later gap locks, and then waits again.
                GrantOrder::Fifo => {
                    i < at || (!other.waiting && request.kind != LockKind::InsertIntention)
                }
            };
            counts && is_blocked_by(self.flavor, request, other, queue, supremum)
        })
    }

    /// Ends the wait for a request. The request keeps its own lock structure.
    fn wake(&mut self, index: IndexId, request: &RecordLock) {
        let session = request.owner;
        self.world.footprint.write(name::row_wait(session));
        self.record_wakeup(session);
        self.add_lock_struct(session, (index, request.mode, request.kind));
        if let Some(wait) = &mut self.trx_mut(session).wait {
            wait.granted = true;
            wait.blocker = None;
            wait.cycle_rank = 0;
        }
    }

    /// Handles the insertion of a record before `successor`: a lock on the old gap now covers both
    /// halves.
    pub fn split_gap(&mut self, table: TableId, index: &IndexLayout, new: &Pos, successor: &Pos) {
        let end = successor.is_supremum();
        let inherited = self.locks(index.id, successor).to_vec();
        for lock in inherited {
            let has_gap =
                lock.kind != LockKind::InsertIntention && (end || lock.kind != LockKind::Record);
            if has_gap && !lock.waiting {
                self.inherit(table, index, new, &lock);
            }
        }
    }

    /// Handles the removal of a record: its locks become gap locks on `successor`, and transactions
    /// that waited for it are woken.
    pub fn merge_gap(&mut self, table: TableId, index: &IndexLayout, old: &Pos, successor: &Pos) {
        let locks = self.locks(index.id, old).to_vec();
        for lock in &locks {
            // At READ COMMITTED, only locks that may belong to a duplicate check are inherited.
            self.world.footprint.read(name::held_locks(lock.owner));
            let trx = self.trx(lock.owner);
            let guards_duplicates = if self.flavor.inherits_locks_by_mode() {
                trx.handles_duplicates == (lock.mode == Mode::X)
            } else {
                trx.has_checked_duplicate
            };
            let inherited = trx.level > Isolation::ReadCommitted || guards_duplicates;
            if lock.kind != LockKind::InsertIntention && inherited {
                self.inherit(table, index, successor, lock);
            }
        }
        if locks.is_empty() {
            return;
        }
        self.queue_mut(index.id, old).clear();
        for lock in &locks {
            self.forget_locked_position(lock.owner, index.id, old);
            if lock.waiting {
                self.wake(index.id, lock);
            }
        }
        self.remove_queue_if_empty(index.id, old);
    }

    /// Records that the running statement locks a record to check for a duplicate key.
    pub(crate) fn begin_duplicate_check(&mut self, session: SessionId) {
        if !self.flavor.inherits_locks_by_mode()
            && self.trx(session).level <= Isolation::ReadCommitted
        {
            self.world.footprint.write(name::held_locks(session));
            self.trx_mut(session).has_checked_duplicate = true;
        }
    }

    /// Ends the part of a transaction's locking state that lasts for one statement.
    pub(crate) fn end_statement_locking(&mut self, session: SessionId) {
        let trx = self.trx_mut(session);
        trx.handles_duplicates = false;
        if std::mem::take(&mut trx.has_checked_duplicate) {
            self.world.footprint.write(name::held_locks(session));
        }
        self.release_auto_inc_locks(session);
    }

    fn inherit(&mut self, table: TableId, index: &IndexLayout, pos: &Pos, lock: &RecordLock) {
        // Skip only an identical lock. A stronger one does not prevent inheritance.
        let kind = if pos.is_supremum() {
            LockKind::NextKey
        } else {
            LockKind::Gap
        };
        let queue = self.locks(index.id, pos);
        let held = |l: &RecordLock| {
            l.owner == lock.owner && l.mode == lock.mode && l.kind == kind && !l.waiting
        };
        if !queue.iter().any(held) {
            self.add_lock(
                lock.owner,
                table,
                index,
                pos,
                lock.mode,
                LockKind::Gap,
                false,
            );
        }
    }
}
