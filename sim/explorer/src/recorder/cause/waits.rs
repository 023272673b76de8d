//! Explains a deadlock, and the waits that never end, by the steps that took the locks.

use rowlock_model::cause::{Fact, Pattern};
use rowlock_model::inspection::{LockEntry, ServerState, Trace, WaitEdge, wait_cycle_through};
use rowlock_model::schedule::{Event, SessionId};
use rowlock_model::table_lock::TableLockMode;

use super::Derivation;
use super::accesses::Accesses;

/// Explains the cycle of waits whose victim failed in the step `victim`.
pub(super) fn deadlock(trace: &Trace, log: &Accesses<'_>, victim: usize) -> Derivation {
    let mut found = Derivation::default();
    let mut sessions = trace.sessions.iter();
    let Some(&(session, _)) = sessions.find(|(_, label)| **label == *log.events[victim].actor)
    else {
        return found;
    };
    if let Some(facts) = refused_table_upgrade(trace, log.events, session, victim) {
        found.cause.pattern = Some(Pattern::LockUpgrade);
        found.cause.facts = facts;
        return found;
    }
    let mut states = trace.states.iter().enumerate().take(victim + 2).rev();
    let cycle = states.find_map(|(at, state)| {
        let cycle = wait_cycle_through(&state.waits, session);
        (!cycle.is_empty()).then_some((at, state, cycle))
    });
    let Some((at, state, cycle)) = cycle else {
        return found;
    };
    let facts = cycle.iter().map(|edge| wait(trace, log.events, at, edge));
    let Some(mut facts) = facts.collect::<Option<Vec<Fact>>>() else {
        return found;
    };
    // If the server does not list the blocking lock, as for a duplicate key, one of the blocker's
    // writes must have taken it, so the report shows all of them.
    for (fact, next) in facts.iter().zip(facts.iter().cycle().skip(1)) {
        if let (Fact::Waits { held: None, .. }, Fact::Waits { step, .. }) = (fact, next) {
            found.steps.extend(log.earlier_writes(*step));
        }
    }
    facts.sort_by_key(|fact| fact.steps().last().copied());
    facts.push(Fact::Failed(victim));
    found.cause.facts = facts;
    found.cause.pattern = Some(cycle_pattern(state, &cycle));
    found
}

/// Returns whether the session of a step was in a cycle of waits until that step.
pub(super) fn is_in_cycle(trace: &Trace, events: &[Event], step: usize) -> bool {
    let mut sessions = trace.sessions.iter();
    let own = sessions.find(|(_, label)| **label == *events[step].actor);
    // Check the states both before and after the step. On a real server, the last recorded state
    // contains the cycle, which the step itself may have closed.
    let mut states = trace.states.iter().take(step + 2).rev().take(2);
    own.is_some_and(|(session, _)| {
        states.any(|state| !wait_cycle_through(&state.waits, *session).is_empty())
    })
}

fn cycle_pattern(state: &ServerState, cycle: &[&WaitEdge]) -> Pattern {
    let is_insert = |edge: &&WaitEdge| {
        let wanted = state.request(edge.waiter);
        let range = wanted.and_then(|lock| lock.range.as_ref());
        range.is_some_and(|range| range.is_insert_intention)
    };
    let is_upgrade = |edge: &&WaitEdge| match contested(state, edge) {
        // A schema change often holds a weak lock on its table, which matters only if the blocker
        // wants that table too.
        Some(wanted) if TableLockMode::of(wanted).is_some() => state
            .request(edge.blocker)
            .is_some_and(|theirs| theirs.is_on_object_of(wanted)),
        Some(wanted) => held(state, edge.waiter, wanted).is_some(),
        None => false,
    };
    if cycle.iter().any(is_insert) {
        Pattern::GapLock
    } else if cycle.iter().any(|edge| is_queued(state, edge)) {
        Pattern::LockQueue
    } else if cycle.iter().any(is_upgrade) {
        Pattern::LockUpgrade
    } else {
        Pattern::LockOrder
    }
}

/// Returns whether a session waits behind a request for a table lock, and not for a lock that is
/// held.
pub(super) fn is_queued(state: &ServerState, edge: &WaitEdge) -> bool {
    let ahead = state.table_request_ahead(edge.waiter, edge.blocker);
    ahead.is_some()
}

/// Returns whether a fact is a wait for a table lock.
pub(super) fn is_for_table(trace: &Trace, fact: &Fact) -> bool {
    let wanted = trace.wait(fact).and_then(|wait| wait.wanted);
    wanted.and_then(TableLockMode::of).is_some()
}

/// Explains a deadlock on a table lock whose cycle of waits appears in no recorded state, because
/// the victim never waited. PostgreSQL fails a request at once if it conflicts with a lock of a
/// session that waits for the requester on the same object (`JoinWaitQueue` in `proc.c`).
fn refused_table_upgrade(
    trace: &Trace,
    events: &[Event],
    session: SessionId,
    victim: usize,
) -> Option<Vec<Fact>> {
    let [before, after] = trace.states.get(victim..=victim + 1)? else {
        return None;
    };
    if before.request(session).is_some() || after.request(session).is_some() {
        return None;
    }
    let mut edges = before.waits.iter().filter(|edge| edge.blocker == session);
    edges.find_map(|edge| {
        let wanted = before.request(edge.waiter)?;
        TableLockMode::of(wanted)?;
        let is_shared = |lock: &LockEntry| {
            lock.session == Some(edge.waiter) && can_block(lock) && lock.is_on_object_of(wanted)
        };
        // The locks of a session are listed from the weakest to the strongest.
        let lock = before.locks.iter().rposition(is_shared)?;
        let lacks = |state: &ServerState| !state.locks.contains(&before.locks[lock]);
        let without = trace.states[..victim].iter().rposition(lacks)?;
        let refused = Fact::Waits {
            state: victim,
            waiter: session,
            step: victim,
            blocker: edge.waiter,
            held: Some((last_step(trace, events, edge.waiter, without + 1)?, lock)),
        };
        let waiting = wait(trace, events, victim, edge)?;
        Some(vec![waiting, refused, Fact::Failed(victim)])
    })
}

/// Explains the waits that remain at the end of a run.
pub(super) fn remaining(trace: &Trace, events: &[Event]) -> Derivation {
    let mut found = Derivation::default();
    let Some(last) = trace.states.last() else {
        return found;
    };
    let edges = last.waits.iter();
    let facts = edges.filter_map(|edge| wait(trace, events, trace.states.len() - 1, edge));
    found.cause.facts = facts.collect();
    let has_queue = last.waits.iter().any(|edge| is_queued(last, edge));
    found.cause.pattern = has_queue.then_some(Pattern::LockQueue);
    found
}

/// Returns the last step before the step `before` in which a session executed something.
pub(super) fn last_step(
    trace: &Trace,
    events: &[Event],
    session: SessionId,
    before: usize,
) -> Option<usize> {
    let (_, label) = trace.sessions.iter().find(|(id, _)| *id == session)?;
    let executes = |event: &Event| {
        *event.actor == **label && event.outcome.is_some() && event.action().is_none()
    };
    events.get(..before)?.iter().rposition(executes)
}

/// Describes one wait in the state with index `at`: which session waits for which, the step in
/// which it began to wait, and, if known, the blocking lock and the step that took it.
pub(super) fn wait(trace: &Trace, events: &[Event], at: usize, edge: &WaitEdge) -> Option<Fact> {
    let last_step = |session, before| last_step(trace, events, session, before);
    let state = &trace.states[at];
    let held = contested(state, edge).and_then(|wanted| {
        let lock = held(state, edge.blocker, wanted)?;
        // A row or a table may first have been locked in a weaker mode, as by the check of a
        // foreign key.
        let entry = &state.locks[lock];
        let has_modes =
            entry.kind == "row" || entry.range.is_some() || TableLockMode::of(entry).is_some();
        let has_lock = |state: &ServerState| {
            let lock = held(state, edge.blocker, wanted);
            lock.is_some_and(|lock| !has_modes || state.locks[lock].mode == entry.mode)
        };
        let without = trace.states[..at]
            .iter()
            .rposition(|state| !has_lock(state))?;
        // A lock can be granted during the step of the session that releases it, so use the
        // blocker's own last step up to then.
        let step = last_step(edge.blocker, without + 1)?;
        Some((step, lock))
    });
    Some(Fact::Waits {
        state: at,
        waiter: edge.waiter,
        step: last_step(edge.waiter, at)?,
        blocker: edge.blocker,
        held,
    })
}

/// Returns a lock entry that identifies the object which the waiting session of `edge` wants to
/// lock. That is normally its own request. On PostgreSQL, a wait for a row appears as a wait for a
/// transaction ID, so the row is looked up among the waiter's other locks.
fn contested<'a>(state: &'a ServerState, edge: &WaitEdge) -> Option<&'a LockEntry> {
    let wanted = state.request(edge.waiter)?;
    if wanted.kind != "transactionid" {
        return Some(wanted);
    }
    // PostgreSQL waits for the transaction that has locked a row, and meanwhile holds the row's
    // tuple lock unless it has locked the row itself.
    let own = state
        .locks
        .iter()
        .filter(|l| l.session == Some(edge.waiter) && can_block(l));
    let is_shared =
        |lock: &&LockEntry| lock.kind == "row" && held(state, edge.blocker, lock).is_some();
    let mut shared = own.clone().filter(is_shared);
    let only_shared = shared.next().filter(|_| shared.next().is_none());
    own.clone()
        .find(|lock| lock.kind == "tuple")
        .or(only_shared)
}

fn can_block(lock: &LockEntry) -> bool {
    lock.is_granted && lock.mode != "SIReadLock"
}

/// Returns the index in `state.locks` of a lock that `session` holds and that overlaps `wanted`. It
/// must be on the same object and, for an InnoDB index, on the same part of it: the record, or the
/// gap before it. For a table lock, its mode must conflict.
fn held(state: &ServerState, session: SessionId, wanted: &LockEntry) -> Option<usize> {
    state.locks.iter().rposition(|lock| {
        let overlaps = match (&wanted.range, &lock.range) {
            (Some(_), Some(held)) if held.is_insert_intention => false,
            (Some(wanted), Some(held)) if wanted.is_insert_intention => held.covers_gap,
            (Some(_), Some(held)) => held.covers_record,
            _ if TableLockMode::of(wanted).is_some() => lock.blocks_table_lock(wanted),
            _ if wanted.kind == "tuple" => lock.kind == "row",
            _ => lock.kind == wanted.kind,
        };
        lock.session == Some(session) && can_block(lock) && lock.object == wanted.object && overlaps
    })
}
