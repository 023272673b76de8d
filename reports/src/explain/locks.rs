//! Describes who holds which lock and who waits for whom.
//!
//! The rules of PostgreSQL's row lock queue are from `src/backend/access/heap/README.tuplock`.

use rowlock_model::inspection::{
    IndexRange, LockEntry, ServerState, Trace, WaitEdge, wait_cycle_through,
};
use rowlock_model::schedule::SessionId;
use rowlock_model::table_lock::TableLockMode;

use super::label;
use super::sentence::{Phrase, Piece, code, list, phrase, session};

/// Returns whether a lock is one that nearly every transaction or statement takes.
pub(crate) fn is_routine(lock: &LockEntry) -> bool {
    let weak_modes: &[&str] = match lock.kind.as_str() {
        "virtualxid" | "transactionid" => &["ExclusiveLock"],
        "relation" => &["AccessShareLock", "RowShareLock", "RowExclusiveLock"],
        "TABLE" => &["IS", "IX"],
        "METADATA" => &["SHARED_READ", "SHARED_WRITE", "INTENTION_EXCLUSIVE"],
        _ => &[],
    };
    lock.is_granted && weak_modes.contains(&lock.mode.as_str())
}

/// Returns the edges of a cycle in the wait-for graph in order, or none if it has no cycle.
pub(crate) fn wait_cycle(waits: &[WaitEdge]) -> Vec<&WaitEdge> {
    let mut cycles = waits
        .iter()
        .map(|edge| wait_cycle_through(waits, edge.waiter));
    cycles.find(|cycle| !cycle.is_empty()).unwrap_or_default()
}

/// Describes the locks that step `number` acquired and released, and every wait after it.
pub fn describe_locks(trace: &Trace, number: usize) -> Vec<Phrase> {
    let Some([before, after]) = trace.states.get(number.saturating_sub(1)..=number) else {
        return Vec::new();
    };
    let mut sentences = Vec::new();
    for &(id, _) in &trace.sessions {
        let released = held_only_in(before, after, id);
        if !released.is_empty() {
            let locks = describe_held(before, &released);
            sentences.push(phrase![who(trace, id), " no longer holds ", locks, "."]);
        }
    }
    for &(id, _) in &trace.sessions {
        let acquired = held_only_in(after, before, id);
        // A waiter's tuple lock is described together with its wait.
        let is_waiting = after.request(id).is_some();
        let acquired: Vec<&LockEntry> = acquired
            .into_iter()
            .filter(|lock| !(is_waiting && lock.kind == "tuple" && can_block(lock)))
            .collect();
        if let Some(first) = acquired.first() {
            let locks = describe_held(after, &acquired);
            sentences.push(phrase![who(trace, id), " now holds ", locks, "."]);
            sentences.extend(row_lock_remark(trace, before, after, first));
        }
    }
    for &(id, _) in &trace.sessions {
        sentences.extend(describe_wait(trace, after, id));
    }
    let cycle = wait_cycle(&after.waits);
    if !cycle.is_empty() {
        let members = list(cycle.iter().map(|edge| who(trace, edge.waiter)));
        sentences.push(phrase!["The waits of ", members, " form a cycle."]);
    }
    sentences
}

pub(super) fn who(trace: &Trace, id: SessionId) -> Piece {
    session(label(trace, id).unwrap_or("another session"))
}

fn locks_of(state: &ServerState, id: SessionId) -> impl Iterator<Item = &LockEntry> {
    state
        .locks
        .iter()
        .filter(move |lock| lock.session == Some(id))
}

fn tuple_lock(state: &ServerState, id: SessionId) -> Option<&LockEntry> {
    locks_of(state, id).find(|lock| lock.kind == "tuple" && can_block(lock))
}

/// Returns whether a lock is held and can make others wait. Predicate locks never do.
fn can_block(lock: &LockEntry) -> bool {
    lock.is_granted && lock.mode != "SIReadLock"
}

/// Returns the locks that session `id` holds in `state` but not in `other`, except for the
/// [routine](is_routine) locks that nearly every transaction takes.
fn held_only_in<'a>(
    state: &'a ServerState,
    other: &ServerState,
    id: SessionId,
) -> Vec<&'a LockEntry> {
    let is_in_other = |lock: &LockEntry| {
        locks_of(other, id).any(|o| o.is_granted && o.mode == lock.mode && o.is_on_object_of(lock))
    };
    let held = locks_of(state, id).filter(|lock| lock.is_granted && !is_routine(lock));
    held.filter(|lock| !is_in_other(lock)).collect()
}

fn describe_held(state: &ServerState, locks: &[&LockEntry]) -> Phrase {
    list(
        locks
            .iter()
            .map(|lock| phrase![code(&lock.mode), " on ", target(state, lock)]),
    )
}

/// Names what a lock protects.
fn target(state: &ServerState, lock: &LockEntry) -> Phrase {
    let object = code(&lock.object);
    match (&lock.range, lock.kind.as_str()) {
        (Some(range), _) => index_range(state, range).unwrap_or_else(|| object.into()),
        (None, "row") => phrase!["the row ", object],
        (None, "tuple") => phrase!["the tuple ", object],
        (None, "advisory") => phrase!["the advisory key ", object],
        (None, "USER LEVEL LOCK") => phrase!["the name ", object],
        (None, "METADATA") => phrase!["the metadata of ", object],
        (None, "database") => phrase!["the database ", object],
        (None, _) => object.into(),
    }
}

fn index_range(state: &ServerState, range: &IndexRange) -> Option<Phrase> {
    let table = state.tables.iter().find(|t| t.name == range.table)?;
    let index = table.indexes.iter().find(|i| i.name == range.index)?;
    let key = |at: usize| index.conditions.get(at).map(|key| code(key));
    let is_record = range.covers_record && !range.is_insert_intention;
    let part = match (range.record.checked_sub(1).and_then(key), key(range.record)) {
        (_, Some(key)) if is_record && range.covers_gap => {
            phrase!["the record ", key, " and the gap before it"]
        }
        (_, Some(key)) if is_record => phrase!["the record ", key],
        (Some(low), Some(high)) => phrase!["the gap between ", low, " and ", high],
        (None, Some(high)) => phrase!["the gap before ", high],
        (Some(low), None) => phrase!["the gap after ", low],
        (None, None) => "the only gap".into(),
    };
    let index = code(&format!("{}.{}", range.table, range.index));
    Some(phrase![part, " in ", index])
}

/// Returns remarks on a PostgreSQL row lock that a step has just acquired. One says that the lock
/// is shared with other sessions through a multixact. Another says that it was granted ahead of a
/// session that was already waiting for the row.
fn row_lock_remark(
    trace: &Trace,
    before: &ServerState,
    after: &ServerState,
    lock: &LockEntry,
) -> Vec<Phrase> {
    let (Some(id), "row") = (lock.session, lock.kind.as_str()) else {
        return Vec::new();
    };
    let mut remarks = Vec::new();
    let holders = after.locks.iter().filter(|o| o.is_on_object_of(lock));
    let mut holders: Vec<SessionId> = holders.filter_map(|o| o.session).collect();
    holders.sort_unstable();
    holders.dedup();
    if holders.len() > 1 {
        let members = list(holders.iter().map(|&holder| who(trace, holder)));
        let start = phrase!["The ", code("xmax"), " of ", code(&lock.object)];
        remarks.push(phrase![start, " is a multixact with ", members, "."]);
    }
    let is_first_in_line = |state: &ServerState, other| {
        tuple_lock(state, other).is_some_and(|tuple| tuple.object == lock.object)
            && state.request(other).is_some()
    };
    let mut sessions = trace.sessions.iter().map(|&(other, _)| other);
    let overtaken = sessions.find(|&o| is_first_in_line(before, o) && is_first_in_line(after, o));
    if let Some(overtaken) = overtaken
        && before.request(id).is_none()
        && tuple_lock(before, id).is_none()
    {
        let rule = ": a session joins the queue for a row only if it needs a lock that conflicts \
            with one held on that row.";
        let id = who(trace, id);
        let overtaken = who(trace, overtaken);
        remarks.push(phrase![id, " went ahead of ", overtaken, rule]);
    }
    remarks
}

/// Describes the wait of a session, if it has one.
fn describe_wait(trace: &Trace, state: &ServerState, id: SessionId) -> Option<Phrase> {
    let edges = state.waits.iter().filter(|edge| edge.waiter == id);
    let mut blockers: Vec<SessionId> = edges.map(|edge| edge.blocker).collect();
    blockers.dedup();
    let waiter = who(trace, id);
    let names = list(blockers.iter().map(|&blocker| who(trace, blocker)));
    let Some(wanted) = state.request(id) else {
        return (!blockers.is_empty()).then(|| phrase![waiter, " waits for ", names, "."]);
    };
    let reason = |&blocker: &SessionId| {
        let is_in_the_way = |lock: &&LockEntry| match TableLockMode::of(wanted) {
            Some(_) => lock.is_granted && lock.blocks_table_lock(wanted),
            None => can_block(lock) && lock.is_on_object_of(wanted),
        };
        let held = locks_of(state, blocker).filter(is_in_the_way);
        let modes: Vec<Piece> = held.map(|lock| code(&lock.mode)).collect();
        if modes.is_empty() {
            phrase![who(trace, blocker), " is ahead in the queue"]
        } else {
            phrase![who(trace, blocker), " holds ", list(modes)]
        }
    };
    let reasons = list(blockers.iter().map(reason));
    let mode = code(&wanted.mode);
    let object = target(state, wanted);
    let is_insert = is_inserting(state, id);
    Some(match (wanted.kind.as_str(), tuple_lock(state, id)) {
        _ if blockers.is_empty() => phrase![waiter, " waits for ", mode, " on ", object, "."],
        ("transactionid", Some(tuple)) => {
            let first = phrase![" is first in line for ", code(&tuple.object)];
            let wait = ": it holds the tuple lock and waits for the transaction of ";
            phrase![waiter, first, wait, names, " to end."]
        }
        ("transactionid" | "virtualxid", _) => {
            phrase![waiter, " waits for the transaction of ", names, " to end."]
        }
        ("tuple", _) => {
            let lock = phrase![" for the tuple lock on ", code(&wanted.object)];
            let rule = ", which it needs before it can wait for the row itself.";
            phrase![waiter, " queues behind ", names, lock, rule]
        }
        _ if is_insert => phrase![
            waiter,
            " waits to insert into ",
            object,
            ", where ",
            reasons,
            "."
        ],
        _ => phrase![
            waiter,
            " waits for ",
            mode,
            " on ",
            object,
            ", where ",
            reasons,
            "."
        ],
    })
}

/// Returns whether `blocker` waits for the same object as `waiter`, and is ahead in its queue.
pub(super) fn is_behind(state: &ServerState, waiter: SessionId, blocker: SessionId) -> bool {
    state.request(waiter).is_some_and(|wanted| {
        let mut ahead = state.locks.iter().take_while(|lock| *lock != wanted);
        ahead.any(|l| l.session == Some(blocker) && !l.is_granted && l.is_on_object_of(wanted))
    })
}

/// Returns whether a session waits to insert into a gap.
pub(super) fn is_inserting(state: &ServerState, id: SessionId) -> bool {
    let range = state.request(id).and_then(|lock| lock.range.as_ref());
    range.is_some_and(|range| range.is_insert_intention)
}

/// Like [`target`], but names a locked row by its primary key instead of its physical location. For
/// an InnoDB index lock, names only the gap if `only_gap` is set, and otherwise only the record.
pub(super) fn named_target(state: &ServerState, lock: &LockEntry, only_gap: bool) -> Phrase {
    if let Some(range) = &lock.range {
        let part = IndexRange {
            covers_record: !only_gap,
            covers_gap: only_gap,
            ..range.clone()
        };
        return index_range(state, &part).unwrap_or_else(|| target(state, lock));
    }
    let mut tables = state.tables.iter().filter(|_| lock.kind == "row");
    let named = tables.find_map(|table| {
        let location = lock.object.strip_prefix(&table.name)?.strip_prefix(' ')?;
        let mut versions = table.versions.iter();
        let version = versions.find(|v| v.location.as_deref() == Some(location))?;
        let cells = table.columns.iter().zip(&version.values);
        let key = cells.filter(|(column, _)| table.key.contains(column));
        let key = key.filter_map(|(column, value)| Some((column.clone(), value.clone()?)));
        Some(super::row(&table.name, &key.collect::<Vec<_>>()))
    });
    named.unwrap_or_else(|| target(state, lock))
}
