//! Derives why a counterexample violates its property.
//!
//! The derivation starts from the *effects*: the steps whose writes or events the property looked
//! at. It then finds the reads that preceded those effects and missed a write of another process
//! (`races`), the faults that came between them (`faults`), or the cycle of waits (`waits`). If the
//! property did not look at the row of such a read, other orders are tried to see which read matters
//! (`reorder`). If the run still allows several explanations, it gives none. Without a pattern, it
//! looks for the reason why the statement at which the property failed got its result (`results`, `locks`).
//! An advisory lock that has failed behind a pooler takes the place of the race that it allowed (`pooler`).
//! In the live mode, it considers only the job concerned (`jobs`). The checks and acts to blame follow
//! from the facts (`blame`, `act`), or else from the write that opens the window (`interruption`).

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
use super::reorder::Rerun;

/// The data or events that the violated property has checked.
#[derive(Debug)]
pub(crate) enum PropertyInput {
    /// A cycle of dependencies of one of these kinds.
    Cycle(Vec<Guarantee>),
    /// The rows that this query reads at the end of the run.
    Query(String),
    /// The parts of the outcome that differ from the closest serial one.
    Outcome(Differences),
    /// These steps, which a monitor counted.
    Steps(Vec<usize>),
    /// The failure of [`Evidence::failed`], or else of the process that took the last step.
    Failure,
    /// The waits that remain at the end of the run.
    Waits,
    /// The locks and other resources that remain at the end of the run.
    Leak,
    /// Something that the reads, writes and waits do not explain.
    Other,
}

/// What other runs have shown about a violation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// Whether the judge has found it. It compares all tables, so a stale read of one that differs can
    /// still be a bystander.
    pub(crate) is_judged: bool,
    /// The label of a process that has ended with an unhandled error.
    pub(crate) failed: Option<String>,
    /// The start of its [window](rowlock_oracle::windows).
    pub(crate) window_start: Option<WindowStart>,
    /// The call stacks that are known, by step.
    pub(crate) stacks: BTreeMap<usize, CallStack>,
}

impl Evidence {
    fn window_start_step(&self) -> Option<usize> {
        self.window_start.as_ref().map(|start| start.step)
    }
}

/// What happened in a simulated run besides its reads, writes and results.
#[derive(Debug, Default)]
pub(crate) struct SideEffects {
    /// The actions of foreign keys, each with its step.
    pub(crate) cascades: Vec<(usize, Cascade)>,
    /// The steps that answered a request for which no task was waiting.
    pub(crate) discarded: Vec<usize>,
    /// The steps in which a pooler assigned a server connection, each with the index of that connection.
    pub(crate) routes: Vec<(usize, u8)>,
}

/// A cause, with what else the violation is known to depend on.
#[derive(Debug, Default)]
pub(super) struct Derivation {
    pub(super) cause: Cause,
    pub(super) blame: Vec<Blame>,
    /// Whether another stale read than that of the facts may be the one that matters.
    is_ambiguous: bool,
    /// The steps on which the violation depends.
    pub(super) steps: BTreeSet<usize>,
    /// The server's IDs of the tables whose rows the facts mention.
    pub(super) tables: BTreeSet<u32>,
}

/// The steps and the writes that a property looked at.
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
    let mut found = match (input, victim) {
        (PropertyInput::Other, _) => return Derivation::default(),
        (PropertyInput::Leak, _) => Derivation::default(),
        (PropertyInput::Cycle(kinds), _) => races::anomaly(kinds, log),
        (PropertyInput::Waits, _) => waits::remaining(trace, events),
        (_, Some(victim)) => waits::deadlock(trace, log, victim),
        _ => faults::explain(&effects, log).unwrap_or_else(|| {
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
        // No row that was read decides who gets a table lock.
        let mut facts = deadlock.cause.facts.iter();
        if found.cause.facts.is_empty() || facts.any(|fact| waits::is_for_table(trace, fact)) {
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
    faults::add_unmentioned(&mut found.cause.facts, events);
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
                matches!(log.events[*step].action(),
                    Some(ClientAction::Report(text) | ClientAction::Call(text))
                        if differences.events.contains(text))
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
            // An error before the start of the race window also occurs without the race, so it is handled.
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

/// Returns whether a write has a bearing on a read or a scan of a property's query.
fn affects(log: &Accesses<'_>, write: &Write<'_>, read: &TraceEvent) -> bool {
    match read {
        TraceEvent::Read { table, row } => *table == write.table && log.is_version_of(write, row),
        TraceEvent::Scan(scan) => scan.table == write.table && write.changes(&scan.predicate),
        _ => false,
    }
}

/// Returns the last failed statement of the process with this label, unless it has come back to the
/// table since, as for a retry. What it does to other tables, such as a log, is a consequence.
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

/// Returns whether the statement of a step was aborted in a deadlock, either by its detection or by a
/// timeout that came first.
fn is_victim(trace: &Trace, events: &[Event], step: usize) -> bool {
    match error_class(&events[step]) {
        Some(ErrorClass::Deadlock) => true,
        Some(ErrorClass::Contention | ErrorClass::Cancelled) => {
            waits::is_in_cycle(trace, events, step)
        }
        _ => false,
    }
}

/// Returns the step in which a process has lost a deadlock, if it has not tried again. A process that
/// handles the error has not failed, but its answer and its rows are those of no serial run.
fn victim_that_gave_up(trace: &Trace, log: &Accesses<'_>) -> Option<usize> {
    let victim = (0..log.events.len()).rfind(|step| is_victim(trace, log.events, *step))?;
    fatal_error(trace, log, process(&log.events[victim])).filter(|last| *last == victim)
}

/// States who wrote the rows that the property looked at, unless the facts already do.
fn add_writes(found: &mut Derivation, effects: &Effects<'_>, log: &Accesses<'_>) {
    let facts = &mut found.cause.facts;
    let mentioned: BTreeSet<usize> = facts.iter().flat_map(Fact::steps).collect();
    let mut writes = effects.writes.clone();
    writes.dedup_by_key(|write| (write.step, write.chain));
    // A lost update accounts for its row, however often that was written.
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

/// Returns the label of the process that takes a step. That of its second session ends with `/2`.
fn process(event: &Event) -> &str {
    event.actor.split('/').next().unwrap_or_default()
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
