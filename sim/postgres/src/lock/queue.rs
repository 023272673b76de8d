//! The holders and wait queue of a single heavyweight lock.

use std::hash::Hash;

use rowlock_engine::world::{Digest, World};
use rowlock_model::schedule::SessionId;

use super::{LockMode, LockModeSet, Tag, conflicts};
use crate::Object;

/// A waiting lock request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Waiter {
    /// The waiting session.
    pub session: SessionId,
    /// The requested mode.
    pub mode: LockMode,
}

/// A heavyweight lock that has holders or waiters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockQueue {
    /// The locked object.
    pub tag: Tag,
    /// The holders, sorted by session. Each appears once with all of its modes.
    pub holders: Vec<(SessionId, LockModeSet)>,
    /// The waiters in queue order.
    pub waiters: Vec<Waiter>,
}

/// The placement of a conflicting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueuePlacement {
    /// The request jumps ahead of the waiters and conflicts with nothing there, so it is granted.
    Granted,
    /// The request is queued at this position.
    At(usize),
    /// A waiter that the request must precede holds a conflicting mode, which is a two-party
    /// deadlock.
    Deadlock(Waiter),
}

impl LockQueue {
    pub(super) fn new(tag: Tag) -> LockQueue {
        LockQueue {
            tag,
            holders: Vec::new(),
            waiters: Vec::new(),
        }
    }

    pub(crate) fn digest(&self, world: &World<Object>, digest: &mut Digest) {
        self.tag.digest(world, digest);
        // Use a sum, because holders are sorted by session and that order must not affect the
        // digest.
        let one = |holder: &(SessionId, LockModeSet)| {
            let mut digest = Digest::new(101);
            holder.hash(&mut digest);
            digest.finish128()
        };
        digest.wide(self.holders.iter().map(one).fold(0, u128::wrapping_add));
        self.waiters.hash(digest);
    }

    /// Returns the modes that a session holds.
    pub fn held_by(&self, session: SessionId) -> LockModeSet {
        let found = self.holders.iter().find(|(holder, _)| *holder == session);
        found.map_or(LockModeSet::default(), |(_, modes)| *modes)
    }

    /// Returns whether another session holds a conflicting mode.
    pub(super) fn conflicts_with_holders(&self, session: SessionId, mode: LockMode) -> bool {
        let conflicting = conflicts(mode);
        self.holders
            .iter()
            .any(|(holder, modes)| *holder != session && conflicting.intersects(*modes))
    }

    /// Returns whether any waiter requests a conflicting mode.
    pub(super) fn conflicts_with_waiters(&self, mode: LockMode) -> bool {
        let conflicting = conflicts(mode);
        self.waiters
            .iter()
            .any(|waiter| conflicting.contains(waiter.mode))
    }

    /// Adds a mode to those that a session holds.
    pub(super) fn hold(&mut self, session: SessionId, mode: LockMode) {
        match self.holders.binary_search_by_key(&session, |(s, _)| *s) {
            Ok(at) => self.holders[at].1 = self.holders[at].1.with(mode),
            Err(at) => self
                .holders
                .insert(at, (session, LockModeSet::default().with(mode))),
        }
    }

    /// Replaces the modes that a session holds.
    pub(crate) fn set_held(&mut self, session: SessionId, modes: LockModeSet) {
        match self.holders.binary_search_by_key(&session, |(s, _)| *s) {
            Ok(at) if modes.is_empty() => {
                self.holders.remove(at);
            }
            Ok(at) => self.holders[at].1 = modes,
            Err(_) if modes.is_empty() => {}
            Err(at) => self.holders.insert(at, (session, modes)),
        }
    }

    /// Finds the queue position of a conflicting request. It goes at the end, unless some waiters
    /// conflict with modes that the session already holds. In that case it goes before the first of
    /// them.
    pub(super) fn find_placement(&self, session: SessionId, mode: LockMode) -> QueuePlacement {
        let held = self.held_by(session);
        let conflicting = conflicts(mode);
        let mut ahead = LockModeSet::default();
        if !held.is_empty() {
            for (at, waiter) in self.waiters.iter().enumerate() {
                if conflicts(waiter.mode).intersects(held) {
                    if conflicting.intersects(self.held_by(waiter.session)) {
                        return QueuePlacement::Deadlock(*waiter);
                    }
                    if !conflicting.intersects(ahead) && !self.conflicts_with_holders(session, mode)
                    {
                        return QueuePlacement::Granted;
                    }
                    return QueuePlacement::At(at);
                }
                ahead = ahead.with(waiter.mode);
            }
        }
        QueuePlacement::At(self.waiters.len())
    }

    /// Removes and returns the waiters that can be granted now: those that conflict neither with a
    /// holder nor with an earlier waiter that remains blocked.
    pub(super) fn wake(&mut self) -> Vec<Waiter> {
        let mut granted = Vec::new();
        let mut ahead = LockModeSet::default();
        let mut at = 0;
        while at < self.waiters.len() {
            let waiter = self.waiters[at];
            let blocked = conflicts(waiter.mode).intersects(ahead)
                || self.conflicts_with_holders(waiter.session, waiter.mode);
            if blocked {
                ahead = ahead.with(waiter.mode);
                at += 1;
                continue;
            }
            self.waiters.remove(at);
            if !self.tag.is_only_awaited() {
                self.hold(waiter.session, waiter.mode);
            }
            granted.push(waiter);
        }
        granted
    }

    /// Returns the sessions that block a waiter: holders of a conflicting mode, and earlier waiters
    /// that request one.
    pub fn blockers(&self, session: SessionId) -> Vec<SessionId> {
        let Some(at) = self.waiters.iter().position(|w| w.session == session) else {
            return Vec::new();
        };
        let conflicting = conflicts(self.waiters[at].mode);
        let hard = self
            .holders
            .iter()
            .filter(|(holder, modes)| *holder != session && conflicting.intersects(*modes))
            .map(|(holder, _)| *holder);
        let soft = self.waiters[..at]
            .iter()
            .filter(|waiter| conflicting.contains(waiter.mode))
            .map(|waiter| waiter.session);
        let mut all: Vec<SessionId> = hard.chain(soft).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns whether the queue can be removed because it has no waiters and all held modes are
    /// recorded elsewhere.
    pub(super) fn is_idle(&self) -> bool {
        let weak = LockModeSet(0b111);
        self.waiters.is_empty()
            && match self.tag {
                Tag::Transaction(_) | Tag::Virtual(_) | Tag::Speculative(_) => true,
                Tag::Relation(_) => self.holders.iter().all(|(_, m)| m.0 & !weak.0 == 0),
                Tag::Tuple(..) | Tag::Advisory(_) | Tag::Indexes(_) => self.holders.is_empty(),
            }
    }
}
