//! Releases heavyweight locks and wakes their waiters.

use rowlock_model::schedule::SessionId;

use super::{LockMode, LockModeSet, Tag};
use crate::storage::object::name;
use crate::{Store, Xid};

impl Store {
    /// Releases one hold of a session-level advisory lock. Returns `false` if the lock is not held.
    pub fn unlock(&mut self, session: SessionId, tag: Tag, mode: LockMode) -> bool {
        self.world.trace.record_shared_access();
        let locks = &mut self.xact_mut(session).session_locks;
        let Some(at) = locks.iter().rposition(|lock| *lock == (tag, mode)) else {
            return false;
        };
        locks.remove(at);
        self.on_lock_released(session, tag);
        true
    }

    /// Releases all session-level advisory locks.
    pub fn unlock_all(&mut self, session: SessionId) {
        let locks = std::mem::take(&mut self.xact_mut(session).session_locks);
        for (tag, _) in locks {
            self.on_lock_released(session, tag);
        }
    }

    /// Releases a transaction-level lock before the transaction ends.
    pub(crate) fn release_early(&mut self, session: SessionId, tag: Tag, mode: LockMode) {
        for level in self.xact_mut(session).levels.iter_mut().rev() {
            if let Some(at) = level.locks.iter().rposition(|lock| *lock == (tag, mode)) {
                level.locks.remove(at);
                break;
            }
        }
        self.on_lock_released(session, tag);
    }

    /// Updates the queue of `tag` after a lock was removed from the session's list, and grants the
    /// requests that become grantable.
    pub(crate) fn on_lock_released(&mut self, session: SessionId, tag: Tag) {
        let Some(slot) = self.world.find(tag.key()) else {
            if self.world.footprint.is_on() {
                self.world.footprint.write(name::weak_lock(session, tag));
            }
            return;
        };
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::lock(tag));
        }
        let modes = self.held_modes(session, tag);
        if self.queue(slot).held_by(session) == modes {
            return;
        }
        self.queue_mut(slot).set_held(session, modes);
        self.wake(tag);
    }

    /// Wakes all sessions that wait for a transaction ID that has ended.
    pub(crate) fn xid_ended(&mut self, xid: Xid) {
        let tag = Tag::Transaction(xid);
        self.record_id_change();
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::lock(tag));
        }
        if let Some(slot) = self.world.find(tag.key()) {
            self.queue_mut(slot).holders.clear();
            self.wake(tag);
        }
    }

    /// Wakes all sessions that wait for the virtual transaction ID of a session whose transaction
    /// has ended.
    pub(crate) fn transaction_ended(&mut self, session: SessionId) {
        self.release_awaited(Tag::Virtual(session));
    }

    /// Releases a lock that is held implicitly, and wakes all of its waiters.
    pub(crate) fn release_awaited(&mut self, tag: Tag) {
        if let Some(slot) = self.world.find(tag.key()) {
            if self.world.footprint.is_on() {
                self.world.footprint.write(name::lock(tag));
            }
            self.queue_mut(slot).holders.clear();
            self.wake(tag);
        }
    }

    /// Grants all grantable requests in a queue.
    pub(super) fn wake(&mut self, tag: Tag) {
        let Some(slot) = self.world.find(tag.key()) else {
            return;
        };
        if !self.queue(slot).waiters.is_empty() {
            let granted = self.queue_mut(slot).wake();
            for waiter in granted {
                self.grant(waiter.session);
            }
        }
        self.drop_idle_queue(slot);
    }

    /// Withdraws the session's lock request after a deadlock, timeout or cancellation, which may
    /// unblock later waiters. The statement must not be rerun. Does nothing if the session is not
    /// waiting. A lock that was already granted is kept until its owner releases it.
    pub fn cancel_wait(&mut self, session: SessionId) {
        let Some(wait) = self.take_wait(session) else {
            return;
        };
        self.world.footprint.write(name::WAITS);
        self.touch_written(session);
        if wait.granted {
            return;
        }
        if self.world.footprint.is_on() {
            self.world.footprint.write(name::lock(wait.tag));
        }
        if let Some(slot) = self.world.find(wait.tag.key()) {
            self.queue_mut(slot)
                .waiters
                .retain(|waiter| waiter.session != session);
            self.wake(wait.tag);
        }
    }

    /// Returns the modes in which the session's lock lists contain `tag`.
    pub(crate) fn held_modes(&self, session: SessionId, tag: Tag) -> LockModeSet {
        let xact = self.xact(session);
        let levels = xact.levels.iter().flat_map(|level| &level.locks);
        levels
            .chain(&xact.session_locks)
            .filter(|(listed, _)| *listed == tag)
            .fold(LockModeSet::default(), |modes, (_, mode)| modes.with(*mode))
    }
}
