//! Lock release, granting of waiting requests, and gap lock inheritance when records are inserted
//! or removed.

use rowlock_model::Isolation;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::acquire::waits_for;
use super::{LockKind, Mode, RecordLock, must_wait};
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
        if trx.wait.take().is_some() {
            self.world.footprint.write(name::row_wait(session));
        }
        let positions = std::mem::take(&mut self.trx_mut(session).locks);
        for (_, index, pos) in positions.iter().rev() {
            self.queue_mut(*index, pos).retain(|l| l.owner != session);
            self.grant(*index, pos);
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
        self.grant(index, pos);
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
        self.grant(wait.index, &wait.pos);
    }

    fn forget_locked_position(&mut self, session: SessionId, index: IndexId, pos: &Pos) {
        let left = self.record_locks(index).queue(pos);
        if !left.iter().any(|l| l.owner == session) {
            self.world.footprint.write(name::held_locks(session));
            let here = |(_, i, p): &(TableId, IndexId, Pos)| *i == index && p == pos;
            self.trx_mut(session)
                .locks
                .retain(|position| !here(position));
        }
    }

    /// Grants every waiting request on a position that is no longer blocked.
    pub(crate) fn grant(&mut self, index: IndexId, pos: &Pos) {
        while let Some(at) = self.next_grant(index, pos) {
            let lock = &mut self.queue_mut(index, pos)[at];
            lock.waiting = false;
            let owner = lock.owner;
            self.wake(owner);
        }
        self.remove_queue_if_empty(index, pos);
    }

    fn wake(&mut self, session: SessionId) {
        self.world.footprint.write(name::row_wait(session));
        self.record_wakeup(session);
        if let Some(wait) = &mut self.trx_mut(session).wait {
            wait.granted = true;
        }
    }

    /// Returns the queue index of the next waiting request to grant on a position.
    fn next_grant(&mut self, index: IndexId, pos: &Pos) -> Option<usize> {
        let grant_order = self.flavor.grant_order();
        let passes = self.flavor.upgrade_passes_waiters();
        let queue = self.locks(index, pos).to_vec();
        let supremum = pos.is_supremum();
        let free = |at: usize| {
            let lock = &queue[at];
            let blocks = |(i, other): (usize, &RecordLock)| {
                let counts = match grant_order {
                    GrantOrder::ContentionAware => !other.waiting,
                    GrantOrder::Fifo => i < at || !other.waiting,
                };
                counts
                    && other.owner != lock.owner
                    && must_wait(lock.mode, lock.kind, supremum, other)
                    && !(passes && waits_for(other, lock.owner, &queue, supremum))
            };
            !queue.iter().enumerate().any(blocks)
        };
        let mut candidates: Vec<usize> = (0..queue.len()).filter(|at| queue[*at].waiting).collect();
        if grant_order == GrantOrder::ContentionAware && candidates.len() > 1 {
            self.record_row_waits_read();
            candidates.sort_by_key(|at| {
                std::cmp::Reverse(self.transitive_waiter_count(queue[*at].owner))
            });
        }
        candidates.into_iter().find(|at| free(*at))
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
    pub fn merge_gap(
        &mut self,
        table: TableId,
        index: &IndexLayout,
        old: &Pos,
        successor: &Pos,
        undone: Option<SessionId>,
    ) {
        let locks = self.locks(index.id, old).to_vec();
        for lock in &locks {
            // At READ COMMITTED, only locks from duplicate checks are inherited.
            self.world.footprint.read(name::held_locks(lock.owner));
            let trx = self.trx(lock.owner);
            let duplicate_check_mode = if trx.handles_duplicates {
                Mode::X
            } else {
                Mode::S
            };
            let inherited = trx.level > Isolation::ReadCommitted
                || lock.mode == duplicate_check_mode
                || undone == Some(lock.owner);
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
                self.wake(lock.owner);
            }
        }
        self.remove_queue_if_empty(index.id, old);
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
