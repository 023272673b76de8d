//! Explains a violation by a session-level advisory lock behind a transaction pooler.
//!
//! Such a lock belongs to a server connection instead of a client. It does not keep out another
//! client that gets the same connection, and an unlock on another connection does not release it.

use std::ops::Range;

use rowlock_model::cause::{Fact, LockFate, Pattern};
use rowlock_model::inspection::LockEntry;

use super::locks::{granted, on_object};
use super::results::Run;
use super::{Derivation, PropertyInput, process, waits};

/// The part of a run in which a client believes that it holds an exclusive advisory lock.
struct CriticalSection<'a> {
    /// The steps from the one that got the lock up to the client's attempt to release it, or up to
    /// the end of the run.
    steps: Range<usize>,
    lock: &'a LockEntry,
    /// The index of `lock` in the state after the first step.
    index: usize,
}

impl Run<'_> {
    /// Returns the cause of the violation, if that is an advisory lock on a server connection of a
    /// pooler. `found` is the cause that was derived from the reads, writes and waits alone.
    pub(super) fn pooled_lock(&self, found: &Derivation) -> Option<Derivation> {
        if self.side_effects.routes.is_empty() {
            return None;
        }
        match self.input {
            PropertyInput::Waits | PropertyInput::Leak => self.abandoned_lock(),
            _ => self.shared_lock(&found.cause.facts),
        }
    }

    /// Finds a lock that remains on an idle server connection, and that has leaked or blocks a
    /// client forever.
    fn abandoned_lock(&self) -> Option<Derivation> {
        let last = self.trace.states.len().checked_sub(1)?;
        let state = &self.trace.states[last];
        let without_client = || granted(state).filter(|(_, lock)| lock.session.is_none());
        // The locks of a prepared transaction have no client either. They include one on its ID.
        if without_client().any(|(_, lock)| !lock.is_advisory()) {
            return None;
        }
        without_client().find_map(|(index, lock)| {
            let mut requests = state.locks.iter().filter(|other| !other.is_granted);
            let blocked = requests
                .find(|request| request.is_on_object_of(lock))
                .and_then(|request| request.session)
                .and_then(|waiter| waits::last_step(self.trace, self.log.events, waiter, last));
            if matches!(self.input, PropertyInput::Waits) && blocked.is_none() {
                return None;
            }
            let taken = self.acquisition(last, lock)?;
            let mut found = Derivation::default();
            found.cause.facts.push(Fact::Held {
                state: last,
                lock: index,
                taken,
                fate: LockFate::Kept,
            });
            found.steps.extend(self.unlock(taken, lock));
            found.steps.extend(blocked);
            Some(found)
        })
    }

    /// Finds two clients that both believed that they held the same exclusive advisory lock,
    /// because the pooler gave them the same server connection.
    ///
    /// This is returned as the cause only if a working lock would have prevented the violation.
    /// Both clients must contribute to the violation while they hold the lock, and the race in
    /// `facts` must lie entirely within their critical sections. For example, a read before the
    /// lock is taken would go stale without a pooler too.
    fn shared_lock(&self, facts: &[Fact]) -> Option<Derivation> {
        let mut racing = Vec::new();
        for fact in facts {
            match fact {
                Fact::Missed { read, change, .. } | Fact::Preceded { read, change, .. } => {
                    racing.extend([*read, change.step]);
                }
                Fact::Waits { step, .. } => racing.push(*step),
                Fact::Fault(_) | Fact::Expired { .. } => return None,
                _ => {}
            }
        }
        let events = self.log.events;
        let contains = |section: &CriticalSection<'_>, step: &usize| {
            section.steps.contains(step)
                && process(&events[*step]) == process(&events[section.steps.start])
        };
        let contributes = |section: &CriticalSection<'_>| {
            let mut involved = racing.iter().chain(&self.effects.steps);
            involved.any(|step| contains(section, step))
        };
        let sections = (0..events.len()).filter_map(|step| self.critical_section(step));
        let sections = Vec::from_iter(sections.filter(contributes));
        sections.iter().rev().find_map(|second| {
            let again = second.steps.start;
            let first = sections.iter().find(|first| {
                let taken = first.steps.start;
                let is_inside = |step| contains(first, step) || contains(second, step);
                first.steps.contains(&again)
                    && events[taken].actor != events[again].actor
                    && first.lock.is_on_object_of(second.lock)
                    && self.acquisition(taken + 1, first.lock)
                        == self.acquisition(again + 1, second.lock)
                    && racing.iter().all(is_inside)
            })?;
            let mut found = Derivation::default();
            found.cause.pattern = Some(Pattern::LockTakenTwice);
            found.cause.facts.push(Fact::Held {
                state: first.steps.start + 1,
                lock: first.index,
                taken: first.steps.start,
                fate: LockFate::Retaken(again),
            });
            found
                .cause
                .facts
                .extend(self.effects.failure.map(Fact::Failed));
            found.steps.extend(&racing);
            Some(found)
        })
    }

    /// Returns the critical section that `step` begins, if it asks for an exclusive advisory lock
    /// and gets it.
    fn critical_section(&self, step: usize) -> Option<CriticalSection<'_>> {
        let after = self.trace.states.get(step + 1)?;
        let is_exclusive = |lock: &LockEntry| lock.is_advisory() && lock.mode == "ExclusiveLock";
        if !self.log.is_query(step) || !after.locks.iter().any(is_exclusive) {
            return None;
        }
        let wanted = self.log.locks_alone(step)?.into_iter().find(is_exclusive)?;
        let (index, lock) = granted(after).find(|(_, lock)| lock.is_on_object_of(&wanted))?;
        let holder = self.server_connection(self.acquisition(step + 1, lock)?)?;
        if self.server_connection(step) != Some(holder) {
            return None;
        }
        let end = self.unlock(step, lock).unwrap_or(self.log.events.len());
        Some(CriticalSection {
            steps: step..end,
            lock,
            index,
        })
    }

    /// Returns the step in which a server connection got a lock that it has held ever since, up to
    /// the state with index `at`. Returns `None` if several connections hold the lock in shared
    /// mode.
    fn acquisition(&self, at: usize, lock: &LockEntry) -> Option<usize> {
        let states = &self.trace.states[..=at];
        if on_object(&states[at], lock).count() > 1 {
            return None;
        }
        (0..at).rev().find_map(|step| {
            if on_object(&states[step], lock).next().is_none() {
                return Some(step);
            }
            // A release passes the lock directly to a waiting client, whose statement returns
            // later.
            let holder = on_object(&states[step + 1], lock).next()?.1.session?;
            states[step]
                .request(holder)
                .filter(|request| request.is_on_object_of(lock))?;
            (step + 1..at).find(|later| self.session(*later) == Some(holder))
        })
    }

    /// Returns the first step after `taken`, in which a client took the advisory lock `lock`, whose
    /// query would have released that lock if the client had been connected without a pooler.
    fn unlock(&self, taken: usize, lock: &LockEntry) -> Option<usize> {
        let events = self.log.events;
        let holds_after = |steps: &[usize]| {
            let (_, locks) = self.log.run_in_session(steps)?;
            Some(locks.iter().any(|held| held.is_on_object_of(lock)))
        };
        if !holds_after(&[taken])? {
            return None;
        }
        (taken + 1..events.len()).find(|step| {
            events[*step].actor == events[taken].actor
                && self.log.is_query(*step)
                && holds_after(&[taken, *step]) == Some(false)
        })
    }

    /// Returns the index of the server connection on which the statement of `step` has run.
    fn server_connection(&self, step: usize) -> Option<u8> {
        let events = self.log.events;
        let mut routes = self.side_effects.routes.iter();
        let latest = routes.rfind(|(at, _)| *at <= step && events[*at].actor == events[step].actor);
        latest.map(|(_, connection)| *connection)
    }
}
