//! User-level locks (`GET_LOCK`): named, reentrant, and owned by a session instead of a
//! transaction.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::world::Digest;
use rowlock_model::schedule::SessionId;

use crate::storage::object::name;
use crate::storage::store::Store;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct UserLock {
    holder: SessionId,
    count: u32,
    waiting: Vec<SessionId>,
}

/// All user locks that are currently held.
#[derive(Clone, Debug, Default)]
pub struct UserLocks {
    locks: BTreeMap<Arc<str>, UserLock>,
}

/// The reason why a user lock was not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserLockError {
    /// The session must wait.
    Wait,
    /// Waiting would deadlock.
    Deadlock,
}

impl UserLocks {
    /// Adds all locks to `digest`.
    pub fn digest(&self, digest: &mut Digest) {
        self.locks.hash(digest);
    }

    /// Returns the holder of the lock that a session is waiting for.
    pub fn blocker(&self, session: SessionId) -> Option<SessionId> {
        let waits = |lock: &&UserLock| lock.waiting.contains(&session);
        self.locks.values().find(waits).map(|lock| lock.holder)
    }

    /// Returns the name of the lock that a session is waiting for.
    pub fn awaited_lock(&self, session: SessionId) -> Option<&Arc<str>> {
        let waits = |(_, lock): &(&Arc<str>, &UserLock)| lock.waiting.contains(&session);
        self.locks.iter().find(waits).map(|(name, _)| name)
    }

    /// Returns each holder and waiter as lock name, session and whether the lock is granted.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, SessionId, bool)> {
        self.locks.iter().flat_map(|(name, lock)| {
            let waiting = lock.waiting.iter().map(move |s| (name, *s, false));
            std::iter::once((name, lock.holder, true)).chain(waiting)
        })
    }
}

impl Store {
    /// Acquires a user lock, or increments its count if the session already holds it.
    ///
    /// # Errors
    /// See [`UserLockError`]. After a successful wait, the session holds the lock.
    pub fn acquire_user_lock(
        &mut self,
        session: SessionId,
        lock: &str,
    ) -> Result<(), UserLockError> {
        self.world.trace.record_shared_access();
        self.world.footprint.write(name::user_lock(lock));
        match self.user_locks_mut().locks.get_mut(lock) {
            None => {
                let taken = UserLock {
                    holder: session,
                    count: 1,
                    waiting: Vec::new(),
                };
                self.user_locks_mut().locks.insert(lock.into(), taken);
                return Ok(());
            }
            Some(held) if held.holder == session => {
                held.count += 1;
                return Ok(());
            }
            Some(held) => held.waiting.push(session),
        }
        self.world.footprint.write(name::WAITS);
        self.world.footprint.read(name::WAITS);
        if self.find_mdl_cycle(session).is_some() {
            self.record_deadlock(session);
            self.cancel_user_wait(session);
            return Err(UserLockError::Deadlock);
        }
        Err(UserLockError::Wait)
    }

    /// Returns the holder of a user lock.
    pub fn user_lock_holder(&mut self, lock: &str) -> Option<SessionId> {
        self.world.trace.record_shared_access();
        self.world.footprint.read(name::user_lock(lock));
        self.user_locks().locks.get(lock).map(|held| held.holder)
    }

    /// Releases a user lock once. Returns `None` if the lock is not held, and `Some(false)` if
    /// another session holds it.
    pub fn release_user_lock(&mut self, session: SessionId, lock: &str) -> Option<bool> {
        let holder = self.user_lock_holder(lock)?;
        if holder != session {
            return Some(false);
        }
        self.world.footprint.write(name::user_lock(lock));
        if let Some(held) = self.user_locks_mut().locks.get_mut(lock) {
            held.count -= 1;
            if held.count == 0 {
                self.grant_next_user_waiter(lock);
            }
        }
        Some(true)
    }

    /// Releases all user locks of a session and returns their number, counting repeated
    /// acquisitions.
    pub fn release_user_locks(&mut self, session: SessionId) -> u32 {
        let locks = &self.user_locks().locks;
        let mine = locks.iter().filter(|(_, l)| l.holder == session);
        let mine: Vec<(Arc<str>, u32)> = mine.map(|(n, l)| (Arc::clone(n), l.count)).collect();
        for (lock, _) in &mine {
            self.world.footprint.write(name::user_lock(lock));
            self.grant_next_user_waiter(lock);
        }
        mine.iter().map(|(_, count)| count).sum()
    }

    fn grant_next_user_waiter(&mut self, lock: &str) {
        let locks = &mut self.user_locks_mut().locks;
        let Some(held) = locks.get_mut(lock) else {
            return;
        };
        if held.waiting.is_empty() {
            locks.remove(lock);
            return;
        }
        let next = held.waiting.remove(0);
        held.holder = next;
        held.count = 1;
        self.world.footprint.write(name::WAITS);
        self.record_wakeup(next);
    }

    /// Marks the session's user lock wait as failed by deadlock.
    pub(crate) fn fail_user_wait(&mut self, session: SessionId) {
        if let Some(pending) = &mut self.session_mut(session).pending {
            Rc::make_mut(pending).journal.innermost().user_deadlock = true;
        }
    }

    /// Cancels the session's wait for a user lock.
    pub fn cancel_user_wait(&mut self, session: SessionId) {
        if let Some(lock) = self.user_locks().awaited_lock(session).cloned() {
            self.world.footprint.write(name::user_lock(&lock));
            self.world.footprint.write(name::WAITS);
            if let Some(held) = self.user_locks_mut().locks.get_mut(&lock) {
                held.waiting.retain(|s| *s != session);
            }
        }
    }
}
