//! Explains violations that occur because a session-level advisory lock was taken through a
//! transaction pooler such as PgBouncer.

use rowlock_model::cause::{Fact, LockFate};
use rowlock_model::inspection::Trace;
use rowlock_model::verdict::Violation;

use super::sentence::phrase;
use super::{Narrator, Phrase, step};

/// How an advisory lock on a server connection of a pooler has failed.
#[derive(Clone, Copy)]
enum PooledLock {
    /// Two clients held the lock at once, because the pooler gave both the same server connection.
    /// One acquired it in the step `taken`, and the other in the step `again`.
    Shared { taken: usize, again: usize },
    /// The lock is still held by a server connection that no client is using.
    Abandoned,
}

impl PooledLock {
    /// Returns how the lock of `fact` failed, if it did so in a way that is possible only behind a
    /// pooler. `actor` returns the label of the session that ran a step.
    fn of<'a>(
        fact: &Fact,
        trace: &Trace,
        actor: impl Fn(usize) -> Option<&'a str>,
    ) -> Option<PooledLock> {
        let &Fact::Held {
            state,
            lock,
            taken,
            fate,
        } = fact
        else {
            return None;
        };
        let has_client = trace.states.get(state)?.locks.get(lock)?.session.is_some();
        match fate {
            LockFate::Retaken(again) if actor(again)? != actor(taken)? => {
                Some(PooledLock::Shared { taken, again })
            }
            LockFate::Kept if !has_client => Some(PooledLock::Abandoned),
            _ => None,
        }
    }
}

/// Returns whether the cause of a violation is a session-level advisory lock behind a pooler.
pub fn is_due_to_pooled_lock(violation: &Violation) -> bool {
    let actor = |step: usize| Some(&*violation.schedule.events.get(step)?.actor);
    violation.trace.as_deref().is_some_and(|trace| {
        let mut facts = trace.cause.facts.iter();
        facts.any(|fact| PooledLock::of(fact, trace, actor).is_some())
    })
}

impl Narrator<'_> {
    fn pooled_lock(&self, fact: &Fact) -> Option<PooledLock> {
        PooledLock::of(fact, self.trace, |step| {
            Some(&*self.frames.get(step)?.actor)
        })
    }

    /// Returns the headline for a lock that two clients of a pooler held at once.
    pub(super) fn shared_lock_headline(&self) -> Option<Phrase> {
        match self.pooled_lock(self.trace.cause.facts.first()?)? {
            PooledLock::Shared { taken, again } => Some(phrase![
                self.actor(again),
                " got a lock that ",
                self.actor(taken),
                " still held"
            ]),
            PooledLock::Abandoned => None,
        }
    }

    /// Continues the sentence "A locked B in step 1", if a pooler has made the lock of `fact` fail.
    pub(super) fn pooled_lock_fate(&self, fact: &Fact) -> Option<Phrase> {
        Some(match self.pooled_lock(fact)? {
            PooledLock::Shared { again, .. } => phrase![
                ". The pooler gave the same server connection to ",
                self.actor(again),
                ", which therefore got the lock too ",
                step(again)
            ],
            PooledLock::Abandoned => Phrase::from(
                ". The lock stayed on that server connection of the pooler. Neither an unlock on \
                 another server connection nor the disconnect of a client releases it",
            ),
        })
    }
}
