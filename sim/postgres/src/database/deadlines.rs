//! The order of timeouts and deadlock checks (PostgreSQL manual, "Lock Management"; `ProcSleep`).
//!
//! A waiting session checks for a deadlock once, `deadlock_timeout` after its wait began. A timeout
//! that is due by then ends the wait instead. The simulated clock does not advance for a check, and
//! it shows only the least time that has passed between two waits, because a client may take any
//! time to send its next statement. So a check is enabled if *some* gaps between the waits, in
//! their order, make it the first deadline after the cycle has closed. Between the table locks with
//! which a statement begins, no client is involved, so the gaps are at most `LONGEST_STALL_MICROS`.
//! The scope of a check states that bound if it has ruled out a deadlock.
//! A `statement_timeout` also runs during the gaps, so it limits every wait that begins later.
//!
//! Without timeouts, that holds for every session in a cycle, unless the clock has passed its check
//! before the cycle closed. The order of the waits is therefore part of the state only from the
//! first waiter that has a timeout.

use std::rc::Rc;

use rowlock_engine::database::{Database, ServerEvent, transitive_blockers};
use rowlock_engine::omission::Restriction;
use rowlock_model::schedule::SessionId;

use super::Postgres;
use crate::DeadlockCheck;
use crate::session::statement::Attempt;

/// The time for which a backend is assumed to be kept from running, at most, while it takes the
/// table locks of one statement.
const LONGEST_STALL_MICROS: i64 = 100_000;

/// The clause of the scope that states [`LONGEST_STALL_MICROS`].
const SHORT_STALLS: Restriction =
    Restriction::Bound("server stalls for at most 100 ms between the table locks of a statement");

/// A session that waits for a lock. Times and durations are in microseconds.
#[derive(Clone, Copy, Debug)]
struct Waiter {
    session: SessionId,
    /// The start of the wait on the simulated clock.
    since: i64,
    /// `deadlock_timeout`.
    check_after: i64,
    /// The duration of the wait after which the first of its timeouts expires.
    give_up_after: i64,
    /// The number of its statement's waits, if that has only locked tables so far.
    lock_waits: Option<u8>,
    /// `statement_timeout`, if it has one.
    statement_limit: Option<i64>,
    /// Whether it was already waiting when a statement of either kind began.
    has_head_start: bool,
    /// The first session of the cycles that pass through this one, if there are any.
    cycle: Option<SessionId>,
}

impl Waiter {
    /// Returns whether the wait lasts until its check. If both are due at once, the server reports
    /// the timeout.
    fn reaches_check(&self) -> bool {
        self.check_after < self.give_up_after
    }
}

/// Returns whether the check of `waiters[at]` can be the first deadline after its cycle has closed.
/// The waiters are in the order in which they began to wait.
fn can_check_first(waiters: &[Waiter], at: usize) -> bool {
    let own = &waiters[at];
    if !own.reaches_check() {
        return false;
    }
    let gives_up_first = |later: &Waiter| {
        let is_canceled = later
            .statement_limit
            .is_some_and(|limit| limit <= own.check_after);
        let runs_out_of_waits = later.lock_waits.is_some_and(|waits| {
            let longest = later.give_up_after.saturating_mul(waits.into());
            longest < own.check_after - (later.since - own.since) - LONGEST_STALL_MICROS
        });
        later.cycle == own.cycle && (is_canceled || runs_out_of_waits)
    };
    if !own.has_head_start && waiters[at + 1..].iter().any(gives_up_first) {
        return false;
    }
    // If a later waiter closes the cycle, it can do so just before the check, and then no other
    // check comes between. The session that closes it needs its whole `deadlock_timeout`.
    let mut later = waiters[at + 1..].iter();
    let closed_for = match later.rfind(|other| other.cycle == own.cycle) {
        Some(closer) if closer.since - own.since > own.check_after => return false,
        Some(_) => 0,
        None => own.check_after,
    };
    // The least time for which each earlier waiter has waited at the moment of the check.
    let mut waited = own.check_after;
    let mut since = own.since;
    for earlier in waiters[..at].iter().rev() {
        waited += since - earlier.since;
        since = earlier.since;
        let would_find_cycle = earlier.cycle == own.cycle
            && earlier.reaches_check()
            && (earlier.check_after..earlier.check_after + closed_for).contains(&waited);
        if would_find_cycle {
            // It must have begun so much earlier that it checked before the cycle closed.
            waited = earlier.check_after + closed_for;
        }
        if waited >= earlier.give_up_after {
            return false;
        }
    }
    true
}

/// Returns whether a deadlock check is ruled out only because no backend stalls for long.
fn relies_on_short_stalls(waiters: &[Waiter]) -> bool {
    let stalling = Vec::from_iter(waiters.iter().map(|waiter| Waiter {
        lock_waits: None,
        ..*waiter
    }));
    (0..waiters.len()).any(|at| {
        waiters[at].cycle.is_some()
            && can_check_first(&stalling, at)
            && !can_check_first(waiters, at)
    })
}

impl Postgres {
    /// Records the bound on stalls if it rules out a deadlock, now that a lock wait has begun.
    pub(super) fn record_stall_bound(&mut self) {
        let only_locks = |session: SessionId| {
            let pending = self.store.session(session).pending.as_ref();
            pending.is_some_and(|pending| pending.lock_waits.is_some())
        };
        if self.store.world.counters().waiting <= 1 || !self.sessions().any(only_locks) {
            return;
        }
        let deadlocked = Vec::from_iter(self.sessions().filter(|session| {
            self.store.is_waiting(*session)
                && self.store.check_deadlock(*session) != DeadlockCheck::None
        }));
        if relies_on_short_stalls(&self.waiters(&deadlocked)) {
            self.store.differences.record_omission(SHORT_STALLS);
        }
    }

    /// Returns the rank of a lock wait that has just begun, and renumbers the others so that the
    /// ranks stay small. See `PendingRequest::wait_rank`.
    pub(super) fn rank_wait(&mut self, session: SessionId) -> u8 {
        let has_timeouts = self.store.session(session).has_timeouts();
        if self.store.world.counters().waiting <= 1 {
            return u8::from(has_timeouts);
        }
        let rank_of = |other: SessionId| {
            let rank = self.store.session(other).pending.as_ref()?.wait_rank;
            (rank > 0 && self.store.is_waiting(other)).then_some((rank, other))
        };
        let mut ranked: Vec<(u8, SessionId)> = self.sessions().filter_map(rank_of).collect();
        ranked.sort_unstable();
        let mut count = 0;
        for (rank, other) in ranked {
            count += 1;
            if rank != count
                && let Some(pending) = &mut self.store.session_mut(other).pending
            {
                Rc::make_mut(pending).wait_rank = count;
            }
        }
        count.saturating_add(u8::from(has_timeouts || count > 0))
    }

    /// Returns how often a statement with a timeout has waited, now that it waits or `pauses`.
    /// Returns `None` if it has done more than lock tables, which may have taken any time. The first
    /// call for such a statement, or for one with a `statement_timeout`, marks the sessions that were
    /// waiting before it.
    pub(super) fn count_lock_waits(
        &mut self,
        session: SessionId,
        attempt: &Attempt,
        pauses: bool,
    ) -> Option<u8> {
        let state = self.store.session(session);
        if !state.has_timeouts() {
            return None;
        }
        let only_locks = attempt.journal.waits_for_table();
        let limit_ms = attempt.journal.statement_timeout_ms;
        let is_limited = limit_ms.unwrap_or(state.statement_timeout_ms()) > 0;
        if (only_locks && attempt.lock_waits.is_none()) || (is_limited && attempt.fresh) {
            let is_earlier = |other: &SessionId| *other != session && self.store.is_waiting(*other);
            for other in Vec::from_iter(self.sessions().filter(is_earlier)) {
                if let Some(pending) = &mut self.store.session_mut(other).pending {
                    Rc::make_mut(pending).has_head_start = true;
                }
            }
        }
        let earlier = attempt.lock_waits.unwrap_or(0);
        earlier
            .checked_add(u8::from(!pauses))
            .filter(|_| only_locks)
    }

    /// Appends the deadlock checks and the timeouts that no other deadline must precede.
    /// `deadlocked` lists the sessions in cycles, and `due` the sessions whose first timeout has
    /// expired, each with its time.
    pub(super) fn first_deadlines(
        &self,
        deadlocked: &[SessionId],
        due: &[(SessionId, i64)],
        out: &mut Vec<ServerEvent>,
    ) {
        // An idle session's timeout concerns only the statements that wait for that session.
        let is_preceded = |session: SessionId, at: i64| {
            due.iter().any(|(other, other_at)| {
                *other_at < at
                    && (self.is_busy(*other) || self.store.blockers(session).contains(other))
            })
        };
        let waiters = self.waiters(deadlocked);
        let mut overtaken: &[Waiter] = &[];
        let start = out.len();
        for (at, waiter) in waiters.iter().enumerate() {
            if waiter.cycle.is_some()
                && can_check_first(&waiters, at)
                && !is_preceded(waiter.session, waiter.since + waiter.check_after + 1)
            {
                out.push(ServerEvent::Deadlock(waiter.session));
                // A later waiter can still time out first, if this check came before the cycle.
                overtaken = &waiters[..=at];
            }
        }
        out[start..].sort_unstable();
        for &(session, at) in due {
            let is_overtaken = overtaken.iter().any(|waiter| waiter.session == session);
            let follows_timeout = self.is_busy(session) && is_preceded(session, at);
            if !is_overtaken && !follows_timeout {
                out.push(ServerEvent::Expire(session));
            }
        }
    }

    /// Returns the sessions that wait for a lock, in the order in which they began, as far as the
    /// state records it.
    fn waiters(&self, deadlocked: &[SessionId]) -> Vec<Waiter> {
        let awaited_by =
            |session: &SessionId| transitive_blockers(*session, |s| self.store.blockers(s));
        let awaited: Vec<_> = deadlocked.iter().map(awaited_by).collect();
        let cycle = |session: SessionId| {
            let own = &awaited[deadlocked.iter().position(|other| *other == session)?];
            let mut others = deadlocked.iter().zip(&awaited);
            let first = others.find(|(other, its)| own.contains(other) && its.contains(&session));
            Some(first.map_or(session, |(other, _)| *other))
        };
        let waiter = |session: SessionId| {
            let state = self.store.session(session);
            let pending = state.pending.as_ref()?;
            let since = pending.since_micros;
            let timeout = self.first_timeout(session);
            let limit_ms = state.statement_timeout_ms();
            let waiter = Waiter {
                session,
                since,
                check_after: state.settings.get().deadlock_timeout_ms * 1_000,
                give_up_after: timeout.map_or(i64::MAX, |at| at - since),
                lock_waits: pending.lock_waits,
                statement_limit: (limit_ms > 0).then_some(limit_ms * 1_000),
                has_head_start: pending.has_head_start,
                cycle: cycle(session),
            };
            Some((pending.wait_rank, waiter))
        };
        let waiting = self.sessions().filter(|s| self.store.is_waiting(*s));
        let mut waiters: Vec<(u8, Waiter)> = waiting.filter_map(waiter).collect();
        waiters.sort_by_key(|(rank, waiter)| (*rank, waiter.since));
        waiters.into_iter().map(|(_, waiter)| waiter).collect()
    }

    /// Returns the time at which the first timeout of a session expires, if it has one.
    pub(super) fn first_timeout(&self, session: SessionId) -> Option<i64> {
        if !self.store.session(session).has_timeouts() {
            return None;
        }
        self.timers(session).iter().map(|(at, ..)| *at).min()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const NEVER: i64 = i64::MAX;

    /// Returns a member of the only cycle, given the start of its wait, its `deadlock_timeout` and
    /// its timeout.
    fn waiter(since: i64, check_after: i64, give_up_after: i64) -> Waiter {
        Waiter {
            session: SessionId(0),
            since,
            check_after,
            give_up_after,
            lock_waits: None,
            statement_limit: None,
            has_head_start: false,
            cycle: Some(SessionId(0)),
        }
    }

    /// Returns the possible victims of one cycle. Each wait has its start, its `deadlock_timeout`
    /// and its timeout.
    fn victims(waits: &[(i64, i64, i64)]) -> Vec<usize> {
        let waiters: Vec<Waiter> = waits
            .iter()
            .map(|&(since, check_after, give_up_after)| waiter(since, check_after, give_up_after))
            .collect();
        let all = 0..waits.len();
        all.filter(|at| can_check_first(&waiters, *at)).collect()
    }

    /// The expectations are from PostgreSQL 15, with gaps of 0.1 to 1.5 seconds between the waits.
    #[test]
    fn the_victims_of_two_waiters_are_those_of_the_server() {
        let plain = (0, 1_000, NEVER);
        let limited = |timeout| (0, 1_000, timeout);
        assert_eq!(victims(&[plain, plain]), [0, 1]);
        assert_eq!(victims(&[plain, limited(100)]), [0]);
        assert_eq!(victims(&[plain, limited(1_000)]), [0]);
        assert_eq!(victims(&[plain, limited(2_000)]), [0, 1]);
        assert_eq!(victims(&[limited(800), plain]), [0; 0]);
        assert_eq!(victims(&[limited(1_000), plain]), [0; 0]);
        assert_eq!(victims(&[limited(1_001), plain]), [0]);
        assert_eq!(victims(&[limited(1_500), plain]), [0]);
        assert_eq!(victims(&[limited(2_500), plain]), [0, 1]);
        assert_eq!(victims(&[(0, 300, 800), plain]), [0]);
        assert_eq!(victims(&[limited(800), (0, 300, NEVER)]), [1]);
        assert_eq!(victims(&[(0, 3_000, 2_000), plain]), [1]);
    }

    #[test]
    fn a_statement_that_only_locks_tables_gives_up_before_a_later_request_checks() {
        let is_victim = |has_head_start, timeout_ms: i64| {
            let request = Waiter {
                has_head_start,
                ..waiter(0, 1_000_000, NEVER)
            };
            let migration = Waiter {
                give_up_after: timeout_ms * 1_000,
                lock_waits: Some(1),
                has_head_start: false,
                ..request
            };
            can_check_first(&[request, migration], 0)
        };
        assert!(!is_victim(false, 800));
        assert!(is_victim(false, 999));
        assert!(is_victim(true, 50));
    }

    #[test]
    fn a_statement_timeout_precedes_the_check_of_a_wait_that_began_during_the_statement() {
        let is_victim = |has_head_start, limit| {
            let request = Waiter {
                has_head_start,
                ..waiter(0, 1_000, NEVER)
            };
            let migration = Waiter {
                give_up_after: limit,
                statement_limit: Some(limit),
                ..request
            };
            can_check_first(&[request, migration], 0)
        };
        assert!(!is_victim(false, 1_000));
        assert!(is_victim(false, 1_001));
        assert!(is_victim(true, 50));
    }

    #[test]
    fn a_session_checks_only_once() {
        assert_eq!(victims(&[(0, 1_000, NEVER), (1_300, 1_000, NEVER)]), [1]);
    }

    /// Compares the rule with a simulation of every combination of gaps between three waits.
    #[test]
    fn a_check_can_be_first_if_some_gaps_make_it_so() {
        let kinds = [(4, 2), (4, 4), (4, 6), (4, 10), (4, NEVER), (2, 4), (8, 20)];
        let pairs = kinds.iter().flat_map(|a| kinds.map(|b| (*a, b)));
        for timeouts in pairs.flat_map(|(a, b)| kinds.map(|c| [a, b, c])) {
            let mut expected = BTreeSet::new();
            for (first_gap, second_gap) in (0..24).flat_map(|a| (0..24).map(move |b| (a, b))) {
                // The waits are a little more than the gaps apart, and the cycle closes at 0.
                let starts = [-10 * (first_gap + second_gap) - 2, -10 * second_gap - 1, 0];
                let mut deadlines = Vec::new();
                for (at, (check, limit)) in timeouts.into_iter().enumerate() {
                    deadlines.push((starts[at] + 10 * limit.min(1_000), None));
                    let check = starts[at] + 10 * check;
                    deadlines.extend((check > 0).then_some((check, Some(at))));
                }
                expected.extend(deadlines.into_iter().min().and_then(|(_, victim)| victim));
            }
            let waits = timeouts.map(|(check, limit)| (0, check, limit));
            assert_eq!(victims(&waits), Vec::from_iter(expected), "{timeouts:?}");
        }
    }
}
