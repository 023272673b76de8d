//! Explains a violation by a crash, a lost reply or a lease that expired.

use std::collections::BTreeSet;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::Value;
use rowlock_model::cause::{Fact, Pattern};
use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::{Choice, Event, Loss};

use super::accesses::{Accesses, Target, Write};
use super::{Derivation, Effects, is_report, process};
use crate::recorder::tables::trace_and_commit;

/// How far in the future a stored timestamp must be to count as a deadline, in microseconds. A
/// smaller difference may only mean that the program's clock is ahead of the server's.
const DEADLINE_MIN_MICROS: i64 = 50_000;

/// Returns whether a step is an injected failure: a crash, a terminated session, a lost connection
/// or a canceled task.
pub(super) fn is_failure(event: &Event) -> bool {
    matches!(
        event.choice,
        Choice::Crash(_) | Choice::Kill(_) | Choice::LoseConnection(..) | Choice::Cancel(..)
    )
}

/// Explains a violation by a fault, if one of these applies to the steps that the property examined
/// (`effects`), in this order of preference:
///
/// * One of them took effect, but its reply was lost.
/// * A process crashed after one of them had taken lasting effect.
/// * A lease expired, and the row was then taken over.
pub(super) fn explain(effects: &Effects<'_>, log: &Accesses<'_>) -> Option<Derivation> {
    let events = log.events;
    let mut found = Derivation::default();
    let is_lasting = |step: usize| {
        log.writes.iter().any(|w| w.step == step && w.is_committed)
            || events[step].action().is_some_and(ClientAction::is_effect)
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

/// Looks for an expired lease: one process claimed a row, the clock advanced past its deadline, and
/// a process then took the row over. Both can be the same process. It counts only if one of them
/// takes a step that the violated property examined, at the takeover or later. Returns the ID of
/// the row's table and the fact that describes this.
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
        // A new row with a future time may be a scheduled job. It is a lease if its writer then acts as
        // its holder, for example by entering a critical section.
        let mut while_held = effects
            .steps
            .range(claim.step..takeover.step)
            .map(|at| &events[*at]);
        let is_held = claim.old.is_some()
            || while_held.any(|event| is_report(event) && process(event) == holder);
        let passing = between
            .clone()
            .find(|at| is_held && passes_deadline(claim, **at, log));
        let advance = passing.or_else(|| {
            between
                .next_back()
                .filter(|_| has_effect && matches_only_later(claim, takeover, log))
        });
        // If a process claims its own row again, that explains the violation only if no other
        // process contributes to it after the first claim.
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
/// Both writes must have the same SQL. A renewal repeats its SQL too, so there is a second
/// condition: after the first write, the row no longer matches the search that found it. That
/// search is either the write itself or an earlier query in its transaction.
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

/// Returns whether the write `claim` stored a timestamp that was in the future, and that the clock
/// has reached after the advance in step `advance`.
fn passes_deadline(claim: &Write<'_>, advance: usize, log: &Accesses<'_>) -> bool {
    let period = log.times[claim.step + 1] + DEADLINE_MIN_MICROS..=log.times[advance + 1];
    let values = claim.new.into_iter().flat_map(|row| row.iter().enumerate());
    let is_new =
        |(at, value): &(usize, &Value)| claim.old.is_none_or(|old| old.get(*at) != Some(value));
    let mut stored = values.filter(is_new).map(|(_, value)| value);
    stored.any(|v| matches!(v, Value::Timestamp(t) | Value::TimestampTz(t) if period.contains(t)))
}

/// Returns whether a claimed row became available again only because time passed. That is so if
/// `claim` and `takeover` are the same statement, and the claimed row did not match its condition
/// at the time of the claim, but did at the takeover. This detects an expired lease however its
/// deadline is stored.
fn matches_only_later(claim: &Write<'_>, takeover: &Write<'_>, log: &Accesses<'_>) -> bool {
    let matches = |write: &Write<'_>| {
        let results = log.scans(write.step, claim.table);
        let results = results.map(|scan| claim.new.and_then(|row| scan.condition.evaluate(row)));
        BTreeSet::from_iter(results.map(|result| result.is_some()))
    };
    let Some((first, second)) = log.statement(claim.step).zip(log.statement(takeover.step)) else {
        return false;
    };
    // If an integer argument differs, such as a version number, that may be why the row matches,
    // and not the time.
    let mut args = first.args.iter().zip(&second.args);
    first.sql == second.sql
        && args.all(|(a, b)| a.as_int() == b.as_int())
        && matches(claim).contains(&false)
        && (matches(takeover) == BTreeSet::from([true])
            || writes_only_later(claim, takeover, log) == Some(true))
}

/// Answers the question of [`matches_only_later`] by running both statements on a copy of the server
/// from after the claim. That is needed for a claim with a `LIMIT`, whose recorded condition excludes
/// even the row that it has found. Returns `None` if they fail there, as for lack of a session's settings.
fn writes_only_later(claim: &Write<'_>, takeover: &Write<'_>, log: &Accesses<'_>) -> Option<bool> {
    let mut copies = log.before_advances.iter();
    let (_, claimed) = copies.find(|(at, _)| (claim.step..takeover.step).contains(at))?;
    let writes_row = |step: usize, micros: i64| {
        let mut db = claimed.clone();
        db.set_now_micros(micros);
        let (_, events) = trace_and_commit(&mut db, log.statement(step)?)?;
        Some(events.iter().any(|event| match event {
            TraceEvent::Write { old: Some(row), .. } => log.is_version_of(claim, row),
            _ => false,
        }))
    };
    Some(
        !writes_row(claim.step, claimed.now_micros())?
            && writes_row(takeover.step, log.times[takeover.step])?,
    )
}

/// Adds a fact for each fault, clock advance and server timeout of the run that `facts` does not
/// mention yet, so that the explanation lists all of them.
pub(super) fn add_unmentioned(facts: &mut Vec<Fact>, events: &[Event]) {
    let is_told = |step: usize, fact: &Fact| matches!(fact, Fact::Fault(at) | Fact::Expired { advance: at, .. } if *at == step);
    for (step, event) in events.iter().enumerate() {
        let is_timer = matches!(event.choice, Choice::Advance(1..) | Choice::Expire(_));
        if (is_failure(event) || is_timer) && !facts.iter().any(|fact| is_told(step, fact)) {
            facts.push(Fact::Fault(step));
        }
    }
}
