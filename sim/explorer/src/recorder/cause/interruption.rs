//! Finds two statements of one process between which no other process may run, for a race that has
//! no stale read. For example, a process commits two related writes separately, and another process
//! sees only the first.
//!
//! This applies if the race begins at a write: the violation occurs if the process pauses just
//! after that write is committed, but not if it pauses just before.

use rowlock_model::blame::{Blame, BlameKind};
use rowlock_model::cause::{Fact, LockFate};
use rowlock_oracle::windows::may_be_check;

use super::accesses::{Accesses, Write};
use super::blame::blamed;
use super::{Derivation, faults, process};

/// A write (`first`) and a later statement of the same process (`second`), between which another
/// process ran a conflicting statement (`between`). That statement either read the half-finished
/// work, or wrote something that `second` then read.
struct Interruption<'a> {
    first: &'a Write<'a>,
    between: usize,
    second: usize,
    /// The write of the other process that the second statement sees, if that is a query.
    seen: Option<&'a Write<'a>>,
    /// Whether the second statement is about another table than the first.
    changes_table: bool,
}

/// Blames a write and a later statement of the same process, because another process ran between
/// them. See [`BlameKind::Interrupted`]. `start` is the step after which a pause causes the
/// violation, and it must commit the write.
///
/// Nothing is added if `found` already blames statements or has another cause, such as a fault or a
/// lock wait, or if the reads of the run show no such pair.
pub(super) fn add(found: &mut Derivation, start: usize, log: &Accesses<'_>) {
    let is_other_cause = |fact: &Fact| {
        matches!(
            fact,
            Fact::Waits { .. }
                | Fact::Fault(_)
                | Fact::Expired { .. }
                | Fact::Discarded(_)
                | Fact::Held {
                    fate: LockFate::Kept | LockFate::Retaken(_),
                    ..
                }
        )
    };
    if !found.blame.is_empty()
        || found.cause.facts.iter().any(is_other_cause)
        || log.events.iter().any(faults::is_failure)
    {
        return;
    }
    let candidates = published(start, log).into_iter().flat_map(|first| {
        let read_back = read_back(first, start, log);
        read_back.into_iter().chain(half_done(first, start, log))
    });
    let candidates =
        candidates.filter(|pair| !log.uses_cache(pair.first.step) && !log.uses_cache(pair.second));
    let Some(best) = candidates.min_by_key(|candidate| (candidate.changes_table, candidate.second))
    else {
        return;
    };
    let table = log.tables.name(best.first.table).map(str::to_owned);
    let blame = Blame {
        kind: BlameKind::Interrupted,
        check: blamed(log, best.first.step, table.as_ref()),
        act: blamed(log, best.second, None),
        interference: best.seen.and_then(|write| log.change(write)),
    };
    // If the set of relevant steps is empty, a report shows all steps. Adding these three would
    // hide the others.
    if !found.steps.is_empty() {
        let steps = [blame.check.event, best.between, blame.act.event];
        found.steps.extend(steps);
    }
    found.blame.push(blame);
}

fn is_same_process(log: &Accesses<'_>, step: usize, other: usize) -> bool {
    process(&log.events[step]) == process(&log.events[other])
}

/// Returns the writes that the step `start` makes visible to other processes.
fn published<'a>(start: usize, log: &'a Accesses<'a>) -> Vec<&'a Write<'a>> {
    let event = log.events.get(start);
    let Some(event) = event.filter(|event| !may_be_check(event.outcome.as_ref())) else {
        return Vec::new();
    };
    let own = log.writes.iter().filter(|write| {
        write.is_committed && write.step <= start && log.events[write.step].actor == event.actor
    });
    let last = own.clone().next_back().map(|write| write.transaction);
    own.filter(|write| Some(write.transaction) == last)
        .collect()
}

/// Finds the first query after step `start` in which the process that wrote `first` reads its own
/// write back and gets interference: the query sees a write that another process has made in
/// between, either to the same row, or to another row of the table that it reads together with its
/// own.
fn read_back<'a>(
    first: &'a Write<'a>,
    start: usize,
    log: &'a Accesses<'a>,
) -> Option<Interruption<'a>> {
    let mut queries = log.reads.iter().filter(|read| {
        read.step > start && is_same_process(log, read.step, start) && log.is_query(read.step)
    });
    queries.find_map(|read| {
        let seen = log.writes.iter().find(|other| {
            (start..read.step).contains(&other.step)
                && !is_same_process(log, other.step, start)
                && other.table == first.table
                && log.sees(read, other) == Some(true)
                && (other.chain == first.chain || log.sees(read, first) == Some(true))
        })?;
        Some(Interruption {
            first,
            between: seen.step,
            second: read.step,
            seen: Some(seen),
            changes_table: false,
        })
    })
}

/// Finds the cases in which another process sees half-finished work. It sees the write `first`,
/// which was committed in step `start`, but misses a later write of the same process. Returns one
/// entry for each such later write.
fn half_done<'a>(
    first: &'a Write<'a>,
    start: usize,
    log: &'a Accesses<'a>,
) -> Vec<Interruption<'a>> {
    let later = log.writes.iter().filter(|write| {
        write.is_committed && write.step > start && is_same_process(log, write.step, start)
    });
    let interruption = |second: &Write<'_>| {
        let mut reads = log.reads.iter().filter(|read| {
            (start..second.step).contains(&read.step) && !is_same_process(log, read.step, start)
        });
        let sees_first = reads
            .clone()
            .find(|read| log.sees(read, first) == Some(true))?;
        let misses_second = reads.any(|read| {
            is_same_process(log, read.step, sees_first.step)
                && log.sees(read, second) == Some(false)
        });
        misses_second.then_some(Interruption {
            first,
            between: sees_first.step,
            second: second.step,
            seen: None,
            changes_table: second.table != first.table,
        })
    };
    later.filter_map(interruption).collect()
}
