//! Stage 3: runs the order of a counterexample again, to show its violation once more and to explain it.
//!
//! The first run may have reused recorded reactions, or have had warm servers that remember earlier runs.
//! The second one has other processes, and is traced.

use rowlock_model::finding::FindingKind;
use rowlock_model::observed::{ObservedInput, WindowStart};
use rowlock_model::verdict::Violation;
use rowlock_model::{Guarantee, Property};
use rowlock_oracle::Judgment;

use super::counterexample::Counterexample;
use super::serial::SerialRuns;
use crate::halt::{Halt, MemorySymptom, Retry, check_interrupt};
use crate::search::options::SearchOptions;
use crate::search::run::{DataFlow, Path, Prefix, Processes, RunPlan, RunRecord, Runner, optional};

/// Returns the violation that the order of a counterexample has in another run, with its call stacks and
/// its cause. It may be milder than the first one. Returns `None` if two attempts show no violation.
///
/// # Errors
/// On warm servers, a milder or missing violation is a symptom of state in their memory.
pub(super) fn reproduce(
    runner: &mut dyn Runner,
    options: &SearchOptions<'_>,
    serial: &mut SerialRuns,
    found: &Counterexample,
) -> Result<Option<Violation>, Halt> {
    serial.perturb_late(runner, options.case)?;
    if !runner.is_warm() {
        // If the violation does not occur with a stack logger, that may be the reason.
        for processes in [Processes::Logging, Processes::Unrecorded] {
            if let Some(violation) = run_traced(runner, options, serial, found, processes)? {
                return Ok(Some(violation));
            }
            check_interrupt(options.interrupt)?;
        }
        return Ok(None);
    }
    // The second pair may remember an earlier race, so a new one gets another attempt.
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

/// Returns whether a wrong answer was only the text of an earlier run, from a reused reaction. That takes
/// a run without reuse. If such a counterexample were kept, it would hide a true one with its subjects.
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
    serial.judge(options.case, outcome, accesses)
}

/// Like [`optional`], for a run on processes whose memory says nothing about those of the search.
fn on_other_processes<T>(result: Result<T, Halt>) -> Result<Option<T>, Halt> {
    match result {
        Err(Halt::Retry(Retry::Memory(_))) => Ok(None),
        other => optional(other),
    }
}

/// Returns whether the second pair of warm servers gives a serial order the outcome that the first one did.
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
    let Some(Judgment { finding, .. }) = serial.judge(options.case, &outcome, &[]) else {
        return Ok(true);
    };
    // A body may name its instance, which cannot explain wrong data.
    if finding.kind == FindingKind::Answer && found.kind() != Some(finding.kind) {
        return Ok(true);
    }
    serial.reconsider(runner, options.case, &outcome, &finding)?;
    Ok(false)
}

/// Runs the order of a counterexample once, and explains the violation that is most like its own.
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
    // A value that follows the clock may have been the same in all runs so far.
    if let (Some(Judgment { finding, .. }), Some((outcome, _))) = (&judgment, &run.outcome)
        && Some(finding) != found.finding()
    {
        serial.reconsider(runner, case, outcome, finding)?;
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
        violation.trace = Some(Box::new(flow.trace));
        (options.explain)(&mut violation, &flow.observed);
    }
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
            let lines = flow.reports.iter();
            let repeated = lines.filter(|(text, _)| differences.events.contains(text));
            ObservedInput::Steps(repeated.map(|(_, step)| *step).collect())
        }
        Property::Guarantee(Guarantee::NoRace) => ObservedInput::Tables(differences.tables),
        _ => flow.observed.property_input.clone(),
    }
}

/// Replaces the indexes of steps in the start of a window with those of their first events.
fn in_events(start: &WindowStart, path: &Path) -> Option<WindowStart> {
    let event = |at: &usize| Some(path.steps.get(*at)?.events.start);
    Some(WindowStart {
        step: event(&start.step)?,
        enclosing: start.enclosing.iter().filter_map(event).collect(),
        if_fresh: start.if_fresh.clone(),
    })
}
