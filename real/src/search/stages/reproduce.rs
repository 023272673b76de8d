//! Stage 3: runs the order of a counterexample again, to show its violation once more and to
//! explain it.
//!
//! The first run may be misleading: the proxy may have replayed the recorded behavior of a program
//! instead of running it, or application servers that keep running may have had state from earlier
//! runs. The second run uses other processes, and traces their call stacks, reads and writes.

use std::collections::BTreeMap;

use rowlock_model::extended::mark_parses;
use rowlock_model::finding::FindingKind;
use rowlock_model::observed::{Observed, ObservedInput, WindowStart};
use rowlock_model::verdict::Violation;
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::Judgment;

use super::counterexample::Counterexample;
use super::serial::SerialRuns;
use crate::halt::{Halt, MemorySymptom, Retry, check_interrupt};
use crate::search::options::SearchOptions;
use crate::search::run::{
    DataFlow, Path, Prefix, Processes, RunPlan, RunRecord, Runner, Timing, optional,
};

/// Returns the violation that the order of a counterexample has in another run, with its call
/// stacks and its cause. It may be milder than the first one. Returns `None` if two attempts show
/// no violation.
///
/// # Errors
/// If the application servers keep running between runs, a milder or missing violation suggests
/// that state in their memory caused the first one. The function then fails with
/// [`MemorySymptom::Unreproduced`], so that the race is attempted again.
pub(super) fn reproduce(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    serial: &mut SerialRuns,
    found: &Counterexample,
) -> Result<Option<Violation>, Halt> {
    serial.perturb_late(runner, options.case)?;
    if !runner.is_warm() {
        // Logging call stacks can change the behavior of a program, so if the violation does not
        // occur with the logger, try once without it.
        for processes in [Processes::Logging, Processes::Unrecorded] {
            if let Some(violation) = run_traced(runner, options, serial, found, processes)? {
                return Ok(Some(violation));
            }
            check_interrupt(options.interrupt)?;
        }
        return Ok(None);
    }
    // The pair of servers that logs call stacks may have state from an earlier race. If the first
    // attempt fails, replace that pair and try once more.
    for _ in 0..2 {
        if passes_control(runner, options, serial, found)?
            && let Some(violation) = run_traced(runner, options, serial, found, Processes::Logging)?
            && found.is_reproduced_by(&violation)
            && passes_control(runner, options, serial, found)?
        {
            return Ok(Some(violation));
        }
        runner.restart(Processes::Logging);
        check_interrupt(options.interrupt)?;
    }
    Err(MemorySymptom::Unreproduced.into())
}

/// Returns whether a wrong answer is a false alarm that comes from replaying recorded behavior.
/// Instead of running a program, the proxy may reuse its output or response body from an earlier
/// run, which can be wrong for this order. This function finds out by repeating the order with the
/// real programs. Keeping such a false alarm would hide a true finding about the same part of the
/// answer.
pub(super) fn is_artifact(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    serial: &SerialRuns,
    found: &Counterexample,
) -> Result<bool, Halt> {
    if !found.has_reused || found.kind() != Some(FindingKind::Answer) {
        return Ok(false);
    }
    let run = optional(runner.run(&plan(options, serial, found)))?;
    Ok(run.is_some_and(|run| {
        run.path.order() == found.order
            && run.breaches.is_empty()
            && judge(options, serial, &run).is_none()
    }))
}

fn plan<'a>(
    options: &'a SearchOptions<'a>,
    serial: &'a SerialRuns,
    found: &'a Counterexample,
) -> RunPlan<'a> {
    RunPlan {
        options,
        oracle: serial.oracle.as_ref(),
        prefix: Prefix::Exact(&found.order),
        processes: Processes::Unrecorded,
        is_traced: false,
    }
}

fn judge(options: &SearchOptions<'_>, serial: &SerialRuns, run: &RunRecord) -> Option<Judgment> {
    let (outcome, accesses) = run.outcome.as_ref()?;
    let judgment = serial.judge(options.case, outcome, accesses, run.timing());
    judgment.filter(|judgment| serial.leftover_instead_of(&judgment.finding).is_none())
}

/// Like [`optional`], but also turns a sign of state in the servers' memory into `None`. It is for
/// runs on the separate processes that reproduce a finding. Their state does not affect the servers
/// that the search uses, so it is no reason to restart the search.
fn on_other_processes<T>(result: Result<T, Halt>) -> Result<Option<T>, Halt> {
    match result {
        Err(Halt::Retry(Retry::Memory(_))) => Ok(None),
        other => optional(other),
    }
}

/// Repeats a serial order on the pair of application servers that logs call stacks, and returns
/// whether the outcome matches the serial runs of the usual pair. If not, state in memory may
/// affect this pair, so it cannot be trusted to reproduce `found`.
fn passes_control(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    serial: &mut SerialRuns,
    found: &Counterexample,
) -> Result<bool, Halt> {
    let control = on_other_processes(serial.run_control(runner, Processes::Logging))?;
    let Some(outcome) = control.flatten() else {
        return Ok(false);
    };
    let Some(Judgment { finding, .. }) = serial.judge(options.case, &outcome, &[], Timing::Usual)
    else {
        return Ok(true);
    };
    // A response body may differ just because it identifies the server process. That is irrelevant
    // unless the counterexample is itself about a wrong answer.
    if finding.kind == FindingKind::Answer && found.kind() != Some(finding.kind) {
        return Ok(true);
    }
    serial.reconsider(runner, options.case, &outcome, Timing::Usual, &finding)?;
    Ok(false)
}

/// Runs the order of a counterexample once, with tracing, and returns its violation with the cause.
/// If the run has several violations, it prefers one of the same kind as `found`. Returns `None` if
/// there is none, or if the run fails.
fn run_traced(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    serial: &mut SerialRuns,
    found: &Counterexample,
    processes: Processes,
) -> Result<Option<Violation>, Halt> {
    let case = options.case;
    let plan = RunPlan {
        processes,
        is_traced: true,
        ..plan(options, serial, found)
    };
    let Some(run) = on_other_processes(runner.run(&plan))? else {
        return Ok(None);
    };
    let judgment = judge(options, serial, &run);
    // A different finding may come from a value that depends on the clock, such as the current
    // minute, and that happened to be the same in all earlier runs.
    if let (Some(Judgment { finding, .. }), Some((outcome, _))) = (&judgment, &run.outcome)
        && Some(finding) != found.finding()
    {
        serial.reconsider(runner, case, outcome, run.timing(), finding)?;
    }
    let judgment = judgment.filter(|judgment| serial.instability(&judgment.finding).is_none());
    let all = Counterexample::all(case, &run, judgment.as_ref()).into_iter();
    let Some(closest) = all.min_by_key(|other| other.kind() != found.kind()) else {
        return Ok(None);
    };
    let mut violation = closest.violation;
    if let Some(mut flow) = run.data_flow {
        if let Some(process) = judgment.as_ref().and_then(|judgment| judgment.failed) {
            flow.observed.failed = Some(case.processes[process].label.to_string());
        }
        flow.observed.property_input = property_input(&violation.property, judgment, &flow);
        let start = found.window_start.as_ref();
        flow.observed.window_start = start.and_then(|start| in_events(start, &run.path));
        let sessions = flow.trace.sessions.clone();
        violation.trace = Some(Box::new(flow.trace));
        (options.explain)(&mut violation, &flow.observed);
        mark_parses(&mut violation, &sessions, &flow.holdings);
    } else {
        // The story of a job still lists the statements that the workers repeat.
        let unknown = Observed {
            dialect: case.database,
            failed: None,
            window_start: None,
            property_input: ObservedInput::Other,
            tables: Vec::new(),
            accesses: Vec::new(),
            alone: BTreeMap::new(),
            reports: Vec::new(),
        };
        (options.explain)(&mut violation, &unknown);
    }
    violation.detail.extend(found.needed_delay.as_deref());
    Ok(Some(violation))
}

/// Returns the data or the events that a violated property has checked.
fn property_input(
    property: &Property,
    judgment: Option<Judgment>,
    flow: &DataFlow,
) -> ObservedInput {
    let differences = judgment.map(|j| j.differences).unwrap_or_default();
    let is_about_reports = differences.tables.is_empty() && !differences.events.is_empty();
    match property {
        Property::Failed => ObservedInput::Failure,
        Property::Stuck => ObservedInput::Waits,
        Property::Guarantee(Guarantee::NoLeak) => ObservedInput::Other,
        Property::Guarantee(Guarantee::NoRace) if is_about_reports => {
            let lines = flow.observed.reports.iter();
            let repeated = lines.filter(|(text, _)| differences.events.contains(text));
            ObservedInput::Steps(repeated.map(|(_, step)| *step).collect())
        }
        Property::Guarantee(Guarantee::NoRace) => ObservedInput::Tables(differences.tables),
        _ => flow.observed.property_input.clone(),
    }
}

/// Converts the start of a race window, which refers to statements by the indexes of steps in
/// `path`, to one that refers to them by the indexes of events. A step can have several events, of
/// which the first is used.
fn in_events(start: &WindowStart, path: &Path) -> Option<WindowStart> {
    let event = |at: &usize| Some(path.steps.get(*at)?.events.start);
    Some(WindowStart {
        step: event(&start.step)?,
        enclosing: start.enclosing.iter().filter_map(event).collect(),
        if_fresh: start.if_fresh.clone(),
    })
}
