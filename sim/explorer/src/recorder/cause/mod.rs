//! Derives why a counterexample violates its property.
//!
//! The derivation starts from the *effects*, which are the steps whose writes or events the
//! property examined. For example, if an invariant finds two bookings of one room, the effects are
//! the two inserts. It produces the *facts* that led to them, such as a read that missed a write,
//! and if possible a *pattern*, which names the kind of bug, such as a lost update.
//!
//! * `races` finds the reads that preceded the effects and missed a write of another process. If
//!   the property did not examine the row of such a read, `reorder` tries other orders to see which
//!   read matters. If several explanations remain possible, none is given.
//! * `faults` finds a crash, a lost reply or an expired lease between the effects. It is not used
//!   for workers, whose [story](super::story) lists their faults.
//! * `waits` finds a cycle of lock waits.
//! * `results` and `locks` apply if there is no pattern yet. They explain why the statement at
//!   which the property failed got its result.
//! * `pooler` recognizes an advisory lock that did not work behind a pooler. That is reported
//!   instead of the race that the lock should have prevented.
//! * `jobs` restricts the derivation for an episode to the job that the violation concerns.
//! * `blame` and `act` derive two statements from the facts: the *check*, whose result went stale,
//!   and the *act*, which relied on that result. If there is no such pair, `interruption` looks for
//!   a write after which the process must not be interrupted.
//! * `routines` finds the check and the act inside a stored function that a blamed statement calls.

mod accesses;
mod act;
mod blame;
mod faults;
mod interruption;
mod jobs;
mod locks;
mod pooler;
mod races;
mod rebuild;
mod results;
mod routines;
mod upgrade;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::trace::{Cascade, TraceEvent};
use rowlock_model::blame::Blame;
use rowlock_model::call_stack::CallStack;
use rowlock_model::cause::{Cause, Fact, Pattern};
use rowlock_model::client_action::ClientAction;
use rowlock_model::inspection::Trace;
use rowlock_model::observed::WindowStart;
use rowlock_model::schedule::{Choice, Event};
use rowlock_model::{ErrorClass, Guarantee, Outcome};
use rowlock_oracle::Differences;

use self::accesses::Write;
pub(super) use self::accesses::{Accesses, Server};
pub(super) use self::jobs::focus;
pub(crate) use self::routines::InnerBlame;
pub(super) use self::routines::RoutineLog;
use super::reorder::Rerun;

/// The data or events that the violated property has examined. The search for the cause of the
/// violation starts from them.
#[derive(Debug)]
pub(crate) enum PropertyInput {
    /// A cycle of dependencies between transactions that violates one of these isolation
    /// guarantees.
    Cycle(Vec<Guarantee>),
    /// The rows that this query reads at the end of the run.
    Query(String),
    /// The tables and events in which the run differs from the most similar run in which the
    /// processes run one after another.
    Outcome(Differences),
    /// The steps with these indexes, whose events a monitor counted toward the violation.
    Steps(Vec<usize>),
    /// The failure of a process: the one that [`Evidence::failed`] names, or else the one that took
    /// the last step.
    Failure,
    /// The waits that remain at the end of the run.
    Waits,
    /// The locks and other resources that remain at the end of the run.
    Leak,
    /// A violation that reads, writes and lock waits do not explain, such as a panic. No cause is
    /// derived for it.
    Other,
}

/// What is known about a violation besides the reads and writes of its own run. It helps to choose
/// among several possible causes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// Whether the violation was found by the comparison with serial runs (`no race`), as opposed
    /// to a property that the user has stated. That comparison covers all tables, so a stale read
    /// of a table that differs is not necessarily the cause.
    pub(crate) is_judged: bool,
    /// The label of a process that has ended with an unhandled error.
    pub(crate) failed: Option<String>,
    /// The step at which the race begins, if it is known: pausing the process just after that step
    /// causes the violation, but pausing it just before does not. See [`rowlock_oracle::windows`].
    pub(crate) window_start: Option<WindowStart>,
    /// The call stacks that are known, by step.
    pub(crate) stacks: BTreeMap<usize, CallStack>,
    /// Whether the run has a [story](super::story), which lists its faults.
    pub(crate) is_of_workers: bool,
    /// The cause, if the story has settled it.
    pub(crate) cause: Option<Cause>,
}

impl Evidence {
    fn window_start_step(&self) -> Option<usize> {
        self.window_start.as_ref().map(|start| start.step)
    }
}

/// What happened in a simulated run besides its reads, writes and results.
#[derive(Debug, Default)]
pub(crate) struct SideEffects {
    /// The changes that foreign keys made, as by `ON DELETE CASCADE`, each with the index of its
    /// step.
    pub(crate) cascades: Vec<(usize, Cascade)>,
    /// The steps in which the server completed a statement although the client was no longer
    /// waiting for the reply, for example because its task had been canceled.
    pub(crate) discarded: Vec<usize>,
    /// The steps in which a pooler assigned a server connection, each with the index of that
    /// connection.
    pub(crate) routes: Vec<(usize, u8)>,
}

/// The explanation of a violation: its cause, the statements to blame, and the steps and tables
/// that a report should show.
#[derive(Debug, Default)]
pub(super) struct Derivation {
    pub(super) cause: Cause,
    pub(super) blame: Vec<Blame>,
    /// For each pair in `blame`, the statements inside stored functions that it stands for.
    pub(super) inner_blame: Vec<InnerBlame>,
    /// Whether the run has another stale read that could be the real cause, besides the one that
    /// `cause` names. No statements are blamed in that case.
    is_ambiguous: bool,
    /// The steps on which the violation depends.
    pub(super) steps: BTreeSet<usize>,
    /// The server's IDs of the tables whose rows are mentioned in `cause`.
    pub(super) tables: BTreeSet<u32>,
}

/// The *effects* of a run: the steps and the writes that the violated property has examined. For
/// example, if an invariant finds two bookings of one room, these are the two inserts.
#[derive(Default)]
struct Effects<'a> {
    steps: BTreeSet<usize>,
    writes: Vec<&'a Write<'a>>,
    /// The step whose error ended a process, or violated the property.
    failure: Option<usize>,
    evidence: Evidence,
}

/// Derives the cause of a violation. `trace`, `log` and `simulated` belong to the same run.
pub(super) fn derive(
    input: &PropertyInput,
    evidence: Evidence,
    trace: &Trace,
    log: &Accesses<'_>,
    simulated: Option<(&mut Rerun<'_>, &SideEffects)>,
) -> Derivation {
    if let Some(cause) = evidence.cause {
        let mut steps = BTreeSet::from_iter(cause.facts.iter().flat_map(Fact::steps));
        if let PropertyInput::Steps(counted) = input {
            steps.extend(counted);
        }
        return Derivation {
            cause,
            steps,
            ..Derivation::default()
        };
    }
    let window_start = evidence.window_start_step().filter(|_| evidence.is_judged);
    let mut found = derive_from_effects(input, evidence, trace, log, simulated);
    if let Some(window_start) = window_start {
        interruption::add(&mut found, window_start, log);
    }
    found
}

fn derive_from_effects(
    input: &PropertyInput,
    evidence: Evidence,
    trace: &Trace,
    log: &Accesses<'_>,
    simulated: Option<(&mut Rerun<'_>, &SideEffects)>,
) -> Derivation {
    let (rerun, side_effects) = simulated.unzip();
    let events = log.events;
    let effects = find_effects(input, evidence, trace, log);
    let last = effects.steps.last().copied();
    let victim = last.filter(|step| is_victim(trace, events, *step));
    let has_story = effects.evidence.is_of_workers;
    let explain_by_fault = || (!has_story).then(|| faults::explain(&effects, log))?;
    let mut found = match (input, victim) {
        (PropertyInput::Other, _) => return Derivation::default(),
        (PropertyInput::Leak, _) => Derivation::default(),
        (PropertyInput::Cycle(kinds), _) => races::anomaly(kinds, log),
        (PropertyInput::Waits, _) => waits::remaining(trace, events),
        (_, Some(victim)) => waits::deadlock(trace, log, victim),
        _ => explain_by_fault().unwrap_or_else(|| {
            races::explain(&effects, log, || {
                let found = rerun.map(|rerun| rerun.reorder(&effects.steps, &trace.local_steps));
                found.unwrap_or_default()
            })
        }),
    };
    let is_leak = matches!(input, PropertyInput::Leak);
    if effects.evidence.is_judged
        && !is_leak
        && victim.is_none()
        && let Some(victim) = victim_that_gave_up(trace, log)
    {
        let deadlock = waits::deadlock(trace, log, victim);
        // The deadlock replaces an explanation by a stale read if it is on table locks, which do
        // not depend on the rows that were read, or if it has made that read irrelevant.
        let facts = &deadlock.cause.facts;
        if found.cause.facts.is_empty()
            || facts.iter().any(|fact| waits::is_for_table(trace, fact))
            || (!facts.is_empty() && is_race_aborted(&found.cause, victim, &effects, log))
        {
            found = deadlock;
        }
    }
    if let Some(side_effects) = side_effects {
        let run = results::Run {
            input,
            effects: &effects,
            trace,
            log,
            side_effects,
        };
        if let Some(pooled) = run.pooled_lock(&found) {
            found = pooled;
        } else if !is_leak {
            run.complete(&mut found);
        }
    }
    races::add_other_reads(&mut found, log);
    if !found.is_ambiguous {
        found.blame = blame::derive(&found.cause, &effects, log);
    }
    let blamed = found
        .blame
        .iter()
        .flat_map(|b| [b.check.event, b.act.event]);
    found.steps.extend(blamed);
    add_writes(&mut found, &effects, log);
    found.steps.extend(&effects.steps);
    if found.steps.is_empty() && found.cause.facts.is_empty() {
        return found;
    }
    if !has_story {
        faults::add_unmentioned(&mut found.cause.facts, events);
    }
    let mentioned = found.cause.facts.iter().flat_map(Fact::steps);
    found.steps.extend(mentioned);
    found
        .steps
        .extend(locks::steps_that_leave_a_lock(&trace.states));
    let starts = Vec::from_iter(found.steps.iter().map(|step| start_of(events, *step)));
    found.steps.extend(starts);
    found
}

fn find_effects<'a>(
    input: &PropertyInput,
    evidence: Evidence,
    trace: &Trace,
    log: &'a Accesses<'a>,
) -> Effects<'a> {
    let committed = || log.writes.iter().filter(|write| write.is_committed);
    let mut effects = Effects {
        evidence,
        ..Effects::default()
    };
    match input {
        PropertyInput::Query(sql) => {
            let reads = log.query_at_end(sql);
            let is_read = |write: &&Write<'_>| reads.iter().any(|read| affects(log, write, read));
            effects.writes = committed().filter(is_read).collect();
        }
        PropertyInput::Outcome(differences) => {
            let differs = |write: &&Write<'_>| {
                let name = log.tables.name(write.table);
                name.is_some_and(|name| differences.tables.iter().any(|other| **other == *name))
            };
            effects.writes = committed().filter(differs).collect();
            let is_repeated = |step: &usize| {
                let effect = log.events[*step]
                    .action()
                    .and_then(ClientAction::effect_text);
                effect.is_some_and(|text| differences.events.contains(text))
            };
            effects.steps = (0..log.events.len()).filter(is_repeated).collect();
        }
        PropertyInput::Steps(steps) => {
            effects.steps = steps.iter().copied().collect();
            let last = steps.last().copied();
            effects.failure = last.filter(|step| error_class(&log.events[*step]).is_some());
        }
        PropertyInput::Failure => {
            let label = effects.evidence.failed.as_deref();
            let label = label.or(log.events.last().map(process));
            // An error before the step at which the race begins also occurs without the race, so
            // the process must have handled it.
            let failure = label.and_then(|label| fatal_error(trace, log, label));
            effects.failure =
                failure.filter(|step| Some(*step) >= effects.evidence.window_start_step());
            effects.steps.extend(effects.failure);
        }
        PropertyInput::Cycle(_)
        | PropertyInput::Waits
        | PropertyInput::Leak
        | PropertyInput::Other => {}
    }
    let written = Vec::from_iter(effects.writes.iter().map(|write| write.step));
    effects.steps.extend(written);
    effects
}

/// Returns whether a write affects one access of a property's query: the query read a version of
/// the written row, or the write changes what its scan finds.
fn affects(log: &Accesses<'_>, write: &Write<'_>, read: &TraceEvent) -> bool {
    match read {
        TraceEvent::Read { table, row } => *table == write.table && log.is_version_of(write, row),
        TraceEvent::Scan(scan) => scan.table == write.table && write.changes(&scan.predicate),
        _ => false,
    }
}

/// Returns the step of the last failed statement of the process with this label, unless the process
/// has recovered from it. It has recovered if it later runs a successful statement on the same
/// table, as in a retry. Later statements on other tables, such as a write to an error log, do not
/// count.
fn fatal_error(trace: &Trace, log: &Accesses<'_>, label: &str) -> Option<usize> {
    let events = log.events;
    let own = (0..events.len()).filter(|step| process(&events[*step]) == label);
    let failed = own.clone().rfind(|step| {
        error_class(&events[*step]).is_some_and(|class| class != ErrorClass::TransactionAborted)
    })?;
    let table = log.parsed(failed).find_map(|statement| statement.table());
    let recovers = |step: usize| match &events[step].outcome {
        Some(Outcome::Done(result)) if step > failed => {
            !matches!(&*result.tag, "" | "ROLLBACK" | "COMMIT")
                && !trace.local_steps.contains(&step)
                && table.iter().all(|table| log.names(step, &table.name))
        }
        _ => false,
    };
    (!own.clone().any(recovers)).then_some(failed)
}

/// Returns whether the statement of a step was aborted in a deadlock, either by its detection or by
/// a timeout that came first.
fn is_victim(trace: &Trace, events: &[Event], step: usize) -> bool {
    match error_class(&events[step]) {
        Some(ErrorClass::Deadlock) => true,
        Some(ErrorClass::Contention | ErrorClass::Cancelled) => {
            waits::is_in_cycle(trace, events, step)
        }
        _ => false,
    }
}

/// Returns the last step in which a statement was aborted in a deadlock, if its process did not
/// retry afterward. A process that catches the error and gives up has not failed, but the deadlock
/// still explains why its response and its rows match no serial run.
fn victim_that_gave_up(trace: &Trace, log: &Accesses<'_>) -> Option<usize> {
    let victim = (0..log.events.len()).rfind(|step| is_victim(trace, log.events, *step))?;
    fatal_error(trace, log, process(&log.events[victim])).filter(|last| *last == victim)
}

/// Returns whether the deadlock in the step `victim` has aborted one side of the race in `cause`.
/// Either the stale read belongs to the aborted transaction, and its process has done nothing
/// lasting since, or the read is stale only with respect to a write that the victim never made.
///
/// For example, the victim has locked a row with `FOR UPDATE`, and the other process updates that
/// row once the deadlock has released it. The query has missed that update, but nothing relies on
/// its result. The outcome is wrong only because the victim's work is missing.
fn is_race_aborted(
    cause: &Cause,
    victim: usize,
    effects: &Effects<'_>,
    log: &Accesses<'_>,
) -> bool {
    let events = log.events;
    let in_session = |step: usize| events[step].actor == events[victim].actor;
    let in_process = |step: usize| process(&events[step]) == process(&events[victim]);
    let is_boundary = |step: usize| in_session(step) && log.transaction_boundary(step).is_some();
    let is_lasting = |step: usize| {
        let is_external = events[step].action().is_some_and(ClientAction::is_effect);
        in_process(step) && (is_external || effects.steps.contains(&step))
    };
    let is_aborted = |fact: &Fact| match *fact {
        Fact::Missed { read, .. } if read <= victim && in_session(read) => {
            !(read + 1..victim).any(is_boundary) && !(read..events.len()).any(is_lasting)
        }
        Fact::Preceded { ref change, .. } => in_process(change.step),
        _ => false,
    };
    effects.failure.is_none() && cause.facts.iter().any(is_aborted)
}

/// Adds a fact to the cause that lists the writes which the violated property has examined, unless
/// the existing facts already mention all of them.
fn add_writes(found: &mut Derivation, effects: &Effects<'_>, log: &Accesses<'_>) {
    let facts = &mut found.cause.facts;
    let mentioned: BTreeSet<usize> = facts.iter().flat_map(Fact::steps).collect();
    let mut writes = effects.writes.clone();
    writes.dedup_by_key(|write| (write.step, write.chain));
    // A lost update explains all writes to its row, so those need not be listed.
    let is_lost = found.cause.pattern == Some(Pattern::LostUpdate);
    let is_told = |write: &&Write<'_>| {
        let mut told = writes.iter().filter(|told| mentioned.contains(&told.step));
        told.any(|told| told.step == write.step || (is_lost && told.chain == write.chain))
    };
    if !writes.iter().all(is_told) {
        let changes: Option<Vec<_>> = writes.iter().map(|write| log.change(write)).collect();
        facts.extend(changes.map(Fact::Wrote));
    }
    found.tables.extend(writes.iter().map(|write| write.table));
}

fn error_class(event: &Event) -> Option<ErrorClass> {
    match &event.outcome {
        Some(Outcome::Failed(error)) => Some(error.class),
        _ => None,
    }
}

/// Returns the label of the process that takes a step.
fn process(event: &Event) -> &str {
    process_of_session(&event.actor)
}

/// Returns the label of the process that has a session, such as `worker-1` for `worker-1/2`.
fn process_of_session(label: &str) -> &str {
    label.split('/').next().unwrap_or_default()
}

/// Returns whether `step` may come from the same session as `effect`. An event that a program reports
/// has no session, so it may come from any session of its process.
pub(super) fn is_same_sender(step: &Event, effect: &Event) -> bool {
    step.actor == effect.actor || (is_report(effect) && process(step) == process(effect))
}

pub(super) fn is_report(event: &Event) -> bool {
    matches!(event.action(), Some(ClientAction::Report(_)))
}

/// Returns the step that sent the statement which `step` continues, or else `step`.
pub(crate) fn start_of(events: &[Event], step: usize) -> usize {
    let continues = matches!(
        events[step].choice,
        Choice::Resume(_)
            | Choice::Continue(_)
            | Choice::Route(..)
            | Choice::Deadlock(_)
            | Choice::RunLate(_)
    ) || (matches!(events[step].choice, Choice::Expire(_))
        && error_class(&events[step]) == Some(ErrorClass::Contention));
    let sends = |event: &Event| {
        event.actor == events[step].actor && event.statement.is_some() && event.action().is_none()
    };
    let start = continues.then(|| events[..step].iter().rposition(sends));
    start.flatten().unwrap_or(step)
}
