//! Explains a deadlock, and the waits that never end, by the steps that took the locks.

use rowlock_model::cause::{Fact, Pattern};
use rowlock_model::inspection::{LockEntry, ServerState, Trace, WaitEdge, wait_cycle_through};
use rowlock_model::schedule::{Event, SessionId};

use super::Derivation;
use super::accesses::Accesses;

/// Explains the cycle of waits whose victim failed in the step `victim`.
pub(super) fn deadlock(trace: &Trace, log: &Accesses<'_>, victim: usize) -> Derivation {
    let mut found = Derivation::default();
    let mut sessions = trace.sessions.iter();
    let session = sessions.find(|(_, label)| **label == *log.events[victim].actor);
    let cycle = session.and_then(|(session, _)| {
        let mut states = trace.states.iter().enumerate().take(victim + 2).rev();
        states.find_map(|(at, state)| {
            let cycle = wait_cycle_through(&state.waits, *session);
            (!cycle.is_empty()).then_some((at, state, cycle))
        })
    });
    let Some((at, state, cycle)) = cycle else {
        return found;
    };
    let facts = cycle.iter().map(|edge| wait(trace, log.events, at, edge));
    let Some(mut facts) = facts.collect::<Option<Vec<Fact>>>() else {
        return found;
    };
    // If the lock is unknown, as for a duplicate key, one of the blocker's writes took it.
    for (fact, next) in facts.iter().zip(facts.iter().cycle().skip(1)) {
        if let (Fact::Waits { held: None, .. }, Fact::Waits { step, .. }) = (fact, next) {
            found.steps.extend(log.earlier_writes(*step));
        }
    }
    facts.sort_by_key(|fact| fact.steps().last().copied());
    facts.push(Fact::Failed(victim));
    found.cause.facts = facts;
    let is_insert = |edge: &&WaitEdge| {
        let range = request(state, edge.waiter).and_then(|lock| lock.range.as_ref());
        range.is_some_and(|range| range.is_insert_intention)
    };
    let is_upgrade = |edge: &&WaitEdge| {
        let wanted = contested(state, edge);
        wanted.is_some_and(|wanted| held(state, edge.waiter, wanted).is_some())
    };
    found.cause.pattern = Some(
        match (cycle.iter().any(is_insert), cycle.iter().any(is_upgrade)) {
            (true, _) => Pattern::GapLock,
            (_, true) => Pattern::LockUpgrade,
            _ => Pattern::LockOrder,
        },
    );
    found
}

/// Explains the waits that remain at the end of a run.
pub(super) fn remaining(trace: &Trace, events: &[Event]) -> Derivation {
    let mut found = Derivation::default();
    let edges = trace.states.last().into_iter().flat_map(|last| &last.waits);
    let facts = edges.filter_map(|edge| wait(trace, events, trace.states.len() - 1, edge));
    found.cause.facts = facts.collect();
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

/// Describes an edge of the state with index `at`.
pub(super) fn wait(trace: &Trace, events: &[Event], at: usize, edge: &WaitEdge) -> Option<Fact> {
    let last_step = |session, before| last_step(trace, events, session, before);
    let state = &trace.states[at];
    let held = contested(state, edge).and_then(|wanted| {
        let lock = held(state, edge.blocker, wanted)?;
        // A row may first have been locked in a weaker mode, as by the check of a foreign key.
        let entry = &state.locks[lock];
        let is_row = entry.kind == "row" || entry.range.is_some();
        let has_lock = |state: &ServerState| {
            let lock = held(state, edge.blocker, wanted);
            lock.is_some_and(|lock| !is_row || state.locks[lock].mode == entry.mode)
        };
        let without = trace.states[..at]
            .iter()
            .rposition(|state| !has_lock(state))?;
        // A lock can be granted in the step of the session that releases it.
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

fn request(state: &ServerState, session: SessionId) -> Option<&LockEntry> {
    state
        .locks
        .iter()
        .find(|lock| lock.session == Some(session) && !lock.is_granted)
}

/// Returns an entry for the object that a waiter is after.
fn contested<'a>(state: &'a ServerState, edge: &WaitEdge) -> Option<&'a LockEntry> {
    let wanted = request(state, edge.waiter)?;
    if wanted.kind != "transactionid" {
        return Some(wanted);
    }
    // PostgreSQL waits for the transaction that has locked a row, and meanwhile holds the row's tuple
    // lock unless it has locked the row itself.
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

/// Returns the index of a lock that a session holds on the part of an object that `wanted` is for.
fn held(state: &ServerState, session: SessionId, wanted: &LockEntry) -> Option<usize> {
    state.locks.iter().rposition(|lock| {
        let overlaps = match (&wanted.range, &lock.range) {
            (Some(_), Some(held)) if held.is_insert_intention => false,
            (Some(wanted), Some(held)) if wanted.is_insert_intention => held.covers_gap,
            (Some(_), Some(held)) => held.covers_record,
            _ if wanted.kind == "tuple" => lock.kind == "row",
            _ => lock.kind == wanted.kind,
        };
        lock.session == Some(session) && can_block(lock) && lock.object == wanted.object && overlaps
    })
}
