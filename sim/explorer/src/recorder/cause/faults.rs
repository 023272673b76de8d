//! Explains a violation by a crash, a lost reply or a lease that expired.

use std::collections::BTreeSet;

use rowlock_model::Value;
use rowlock_model::cause::{Fact, Pattern};
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, Event, Loss};

use super::accesses::{Accesses, Target, Write};
use super::{Derivation, Effects, process};

/// How far a stored time must lie ahead to be a deadline, in microseconds. The clock of a program may
/// be a little ahead of the server's.
const DEADLINE_MIN_MICROS: i64 = 50_000;

/// Returns whether a step ends a process, a task or a connection against its will.
pub(super) fn is_failure(event: &Event) -> bool {
    matches!(
        event.choice,
        Choice::Crash(_) | Choice::Kill(_) | Choice::LoseConnection(..) | Choice::Cancel(..)
    )
}

/// Returns the explanation of effects that a fault or an expired lease separates, if there is one.
pub(super) fn explain(effects: &Effects<'_>, log: &Accesses<'_>) -> Option<Derivation> {
    let events = log.events;
    let mut found = Derivation::default();
    let is_lasting = |step: usize| {
        log.writes.iter().any(|w| w.step == step && w.is_committed)
            || matches!(
                events[step].action(),
                Some(ClientAction::Call(_) | ClientAction::Report(_))
            )
    };
    let lost_reply = effects.steps.iter().find(|step| {
        matches!(
            events[**step].choice,
            Choice::LoseConnection(_, _, Loss::ReplyLost)
        ) && is_lasting(**step)
    });
    let crash = (0..events.len()).find(|&step| {
        let mut earlier = effects.steps.range(..step);
        matches!(events[step].choice, Choice::Crash(_))
            && earlier.any(|&at| process(&events[at]) == process(&events[step]) && is_lasting(at))
    });
    let lease = expired_lease(effects, log);
    found.cause.pattern = Some(match (lost_reply, crash, &lease) {
        (Some(_), ..) => Pattern::LostReply,
        (_, Some(_), _) => Pattern::CrashBetweenEffects,
        (_, _, Some(_)) => Pattern::ExpiredLease,
        (None, None, None) => return None,
    });
    let fault = lost_reply.copied().or(crash);
    found.cause.facts.extend(fault.map(Fact::Fault));
    if let Some((table, fact)) = lease {
        found.tables.insert(table);
        found.cause.facts.push(fact);
    }
    Some(found)
}

/// Finds a row that a process took over from its holder because the clock had advanced, before one
/// of the effects of either. The two can be the same process. Returns the row's table and the fact.
fn expired_lease(effects: &Effects<'_>, log: &Accesses<'_>) -> Option<(u32, Fact)> {
    let events = log.events;
    let advances = (0..events.len()).filter(|at| matches!(events[*at].choice, Choice::Advance(_)));
    let advances: Vec<usize> = advances.collect();
    let earlier = |write: &&Write<'_>| advances.last().is_some_and(|last| write.step < *last);
    log.writes.iter().filter(earlier).find_map(|claim| {
        let holder = process(&events[claim.step]);
        let mut later = log.writes.iter().filter(|w| w.chain == claim.chain);
        let takeover = later.find(|write| write.step > claim.step)?;
        let taker = process(&events[takeover.step]);
        let has_effect = effects
            .steps
            .range(takeover.step..)
            .any(|step| [holder, taker].contains(&process(&events[*step])));
        let mut between = advances
            .iter()
            .filter(|at| (claim.step..takeover.step).contains(at));
        let passing = between.clone().find(|at| passes_deadline(claim, **at, log));
        let advance =
            passing.or_else(|| between.rfind(|_| matches_only_later(claim, takeover, log)));
        // A process that takes a row from itself does not explain the effects of another one.
        let is_takeover = || {
            let mut steps = effects.steps.range(claim.step..);
            holder != taker
                || (steps.all(|step| process(&events[*step]) == holder)
                    && claims_again(claim, takeover, log))
        };
        let fact = Fact::Expired {
            advance: *advance.filter(|_| has_effect && is_takeover())?,
            claim: log.change(claim)?,
            takeover: takeover.step,
        };
        Some((claim.table, fact))
    })
}

/// Returns whether the holder of a row claims it a second time with the write `next`, as opposed to
/// finishing its work or renewing its lease.
///
/// A renewal also repeats its statement, but only a claim hides the row from the search that found it.
/// That search is the write itself, or an earlier query in its transaction.
fn claims_again(claim: &Write<'_>, next: &Write<'_>, log: &Accesses<'_>) -> bool {
    let sql = |step| log.statement(step).map(|statement| &statement.sql);
    let reads = log.reads.iter().filter(|read| {
        read.transaction == claim.transaction
            && read.step < claim.step
            && matches!(read.target, Target::Version { chain, .. } if chain == claim.chain)
    });
    let steps = reads.map(|read| read.step).chain([claim.step]);
    let mut scans = steps.flat_map(|step| log.scans(step, claim.table));
    sql(claim.step) == sql(next.step)
        && scans.any(|scan| {
            claim
                .new
                .is_some_and(|row| scan.condition.evaluate(row).is_none())
        })
}

/// Returns whether a write stored a future time that has come after the step `advance`.
fn passes_deadline(claim: &Write<'_>, advance: usize, log: &Accesses<'_>) -> bool {
    let period = log.times[claim.step + 1] + DEADLINE_MIN_MICROS..=log.times[advance + 1];
    let stored = claim.changed_columns().into_iter();
    let mut stored = stored.filter_map(|at| claim.new?.get(at));
    stored.any(|v| matches!(v, Value::Timestamp(t) | Value::TimestampTz(t) if period.contains(t)))
}

/// Returns whether the statement that claimed a row excluded the claimed row at that time, but
/// matched it when another process ran it later. The deadline can then have any form.
fn matches_only_later(claim: &Write<'_>, takeover: &Write<'_>, log: &Accesses<'_>) -> bool {
    let matches = |write: &Write<'_>| {
        let results = log.scans(write.step, claim.table);
        let results = results.map(|scan| claim.new.and_then(|row| scan.condition.evaluate(row)));
        BTreeSet::from_iter(results.map(|result| result.is_some()))
    };
    let Some((first, second)) = log.statement(claim.step).zip(log.statement(takeover.step)) else {
        return false;
    };
    // With another number, such as a version, the statement asks for something else.
    let mut args = first.args.iter().zip(&second.args);
    first.sql == second.sql
        && args.all(|(a, b)| a.as_int() == b.as_int())
        && matches(claim).contains(&false)
        && matches(takeover) == BTreeSet::from([true])
}

/// Appends the faults and the advances of the clock that no fact mentions.
pub(super) fn add_unmentioned(facts: &mut Vec<Fact>, events: &[Event]) {
    let is_told = |step: usize, fact: &Fact| matches!(fact, Fact::Fault(at) | Fact::Expired { advance: at, .. } if *at == step);
    for (step, event) in events.iter().enumerate() {
        let is_timer = matches!(event.choice, Choice::Advance(1..) | Choice::Expire(_));
        if (is_failure(event) || is_timer) && !facts.iter().any(|fact| is_told(step, fact)) {
            facts.push(Fact::Fault(step));
        }
    }
}
