//! Recognizes a worker that catches up on the polls that it has missed.
//!
//! After a pause or a long job, Tokio's `interval` fires once for every tick that it has missed,
//! and so do fixed-rate timers in other languages. Such a worker does not sleep for hundreds of
//! polls, although it has nothing to do. An exhaustive search ends a worker when it is idle and
//! does not cover later polls, so this worker counts as idle too. In an episode, it is held back
//! between its polls as if it slept, and so never catches up.

use std::collections::{BTreeMap, BTreeSet};

use rowlock_model::TransactionStatus;

/// The default of `--program-repeats`, at which a search abandons a loop. A worker also counts as idle once
/// it has got the same reply to the same statement this often, so no loop that could have been explored is
/// interrupted.
pub const DEFAULT_REPEATS: u32 = 10;

/// The statements that a run has sent since its clock last moved, with their replies. Many equal
/// ones at the same time show that a worker is making up for missed polls.
#[derive(Debug, Default)]
pub struct MissedPolls {
    /// The simulated time at which the latest statement was answered, in microseconds since 1970.
    time: i64,
    /// The hash of the outstanding statement of each session.
    outstanding: BTreeMap<usize, u64>,
    /// The hash of each distinct pair of a statement and its reply that has occurred since the
    /// simulated clock last moved.
    known: BTreeSet<(u64, u64)>,
    /// How often each pair of a statement and its reply has occurred since the last time that a new
    /// pair appeared.
    counts: BTreeMap<(u64, u64), u32>,
    /// The hashes of the statements that have been answered since the last time that a new pair of
    /// a statement and its reply appeared.
    answered: BTreeSet<u64>,
    /// The sessions that are in a transaction.
    transactions: BTreeSet<usize>,
    /// Whether the program is making up for polls that it has missed. This is set once a statement
    /// has had the same reply without rows `DEFAULT_REPEATS` times at one simulated instant, and is
    /// cleared when the program sleeps.
    is_behind: bool,
}

/// The facts about a reply of the database that show whether a poll is repeated.
#[derive(Clone, Copy, Debug)]
pub struct Reply {
    /// A hash of the reply that ignores timestamps.
    pub hash: u64,
    /// Whether a statement has returned or changed a row.
    pub has_rows: bool,
    /// The status of the session afterward.
    pub status: TransactionStatus,
}

impl MissedPolls {
    /// Records that the program has sent a statement on a session. `request` is a hash of it that ignores timestamps.
    /// Do not record a request without a statement, since a pool may test its connections several times in one poll.
    pub fn note_request(&mut self, session: usize, request: u64) {
        self.outstanding.insert(session, request);
    }

    /// Records the reply to the last request on a session. `time` is the current time of the simulation, in microseconds.
    pub fn note_reply(&mut self, session: usize, reply: Reply, time: i64) {
        if reply.status == TransactionStatus::Idle {
            self.transactions.remove(&session);
        } else {
            self.transactions.insert(session);
        }
        let Some(request) = self.outstanding.remove(&session) else {
            return;
        };
        if std::mem::replace(&mut self.time, time) != time {
            self.known.clear();
        }
        let exchange = (request, reply.hash);
        if self.known.insert(exchange) {
            self.counts.clear();
            self.answered.clear();
        }
        self.answered.insert(request);
        let count = self.counts.entry(exchange).or_default();
        *count += 1;
        self.is_behind |= *count >= DEFAULT_REPEATS && !reply.has_rows;
    }

    /// Records that the program has no database request outstanding, so it no longer counts as
    /// making up for missed polls.
    pub fn note_sleep(&mut self) {
        self.is_behind = false;
    }

    /// Returns whether the run is making up for missed polls, has no transaction open, and has only
    /// repeated statements outstanding. Delaying it here is harmless: it has already taken its
    /// connections from its pool, so no timeout of the pool can expire.
    pub fn is_between_polls(&self) -> bool {
        self.is_behind
            && self.transactions.is_empty()
            && !self.outstanding.is_empty()
            && self
                .outstanding
                .values()
                .all(|request| self.answered.contains(request))
    }

    /// Returns whether the run keeps getting the same reply to the same statement at one instant
    /// after its `start`. At the start itself, it cannot have missed a poll. The statement must
    /// have been repeated at least `DEFAULT_REPEATS` times, and at least `repeats` times, which is the
    /// user's limit on the length of a loop.
    pub fn is_catching_up(&self, start: i64, repeats: u32) -> bool {
        let needed = repeats.max(DEFAULT_REPEATS);
        self.time > start && self.counts.values().any(|count| *count >= needed)
    }

    /// Records that the worker has received the idle signal, which asks it to shut down, and
    /// restarts the count of its repeated statements. Otherwise a worker that waits for a second
    /// signal would get it immediately.
    pub fn note_signal(&mut self) {
        self.counts.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a run that started at time 0 is catching up after polls with these times and
    /// numbers of rows.
    fn is_catching_up(polls: impl Iterator<Item = (i64, u64)>) -> bool {
        let mut missed = MissedPolls::default();
        for (time, affected) in polls {
            let reply = Reply {
                hash: affected,
                has_rows: affected > 0,
                status: TransactionStatus::Idle,
            };
            missed.note_request(0, 1);
            missed.note_reply(0, reply, time);
        }
        missed.is_catching_up(0, DEFAULT_REPEATS)
    }

    #[test]
    fn a_worker_catches_up_if_it_gets_one_reply_again_and_again_at_a_later_time() {
        assert!(is_catching_up((0..10).map(|_| (1, 0))));
        assert!(!is_catching_up((0..9).map(|_| (1, 0))));
        assert!(!is_catching_up((0..20).map(|_| (0, 0))));
        assert!(!is_catching_up((0..20).map(|time| (time, 0))));
        assert!(!is_catching_up((0..20).map(|rows| (1, rows))));
    }
}
