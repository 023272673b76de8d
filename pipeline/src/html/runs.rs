//! Converts counterexamples and replays into the runs that an HTML report steps through.

use rowlock_model::inspection::Trace;
use rowlock_reports::frame::OutcomeText;
use rowlock_reports::html::{Finding, RealOutcome, RealRun, Run, RunKind, Step};
use rowlock_reports::plans;
use rowlock_reports::replay::{ReplayReport, Summary};
use rowlock_scenarios::replay::{
    Conclusion, ObservedOutcome, Replay, ReplaySource, StepVerdict, observed_outcomes,
    replay_with_any_plans, replay_with_trace,
};

use crate::replay::scripts::ReplayItem;
use crate::report::CaseResult;
use crate::run::{Case, Scenario, schedule_file};
use crate::{Violation, database};

/// Returns the counterexample of a case, followed by those of its plan-dependent warnings.
pub(super) fn counterexamples(scenario: &Scenario, case: &Case, result: &CaseResult) -> Vec<Run> {
    let Some(exploration) = &result.exploration else {
        return Vec::new();
    };
    let convert = |violation: &Violation, kind, file: Option<&String>| {
        let mut run = Run::from_violation(violation);
        run.kind = kind;
        run.command = file.map(|file| format!("rowlock replay {file} --on {}", case.database));
        if let Some(finding) = &mut run.violation {
            let query = schedule_file(scenario, case, violation).check;
            finding.sql = query.as_deref().map(str::to_owned);
        }
        run
    };
    let mut runs = Vec::new();
    if let Some(violation) = exploration.verdict.violation() {
        let file = result.schedule_file.as_ref();
        runs.push(convert(violation, RunKind::Counterexample, file));
    }
    for (at, warning) in exploration.plans.warnings.iter().enumerate() {
        let file = result.warning_files.get(at);
        runs.push(convert(warning, RunKind::PlanWarning, file));
    }
    runs
}

/// Returns the run of a replay on the simulator, which is repeated to record its states.
pub(super) fn simulated_replay(item: &ReplayItem<'_>, result: &ReplayReport) -> Run {
    let mut harness = database::harness(item.version);
    let recorded = replay_with_trace(&mut *harness, item.script, &result.replay.plans);
    let trace = recorded.ok().and_then(|(_, trace)| trace);
    from_replay(item, &result.replay, trace)
}

/// Returns the simulator's run of a schedule, with the outcomes of a real server beside its own.
pub(super) fn real_replay(item: &ReplayItem<'_>, result: &ReplayReport) -> Run {
    let real = &result.replay;
    let mut run = match simulate(item) {
        Some((mut run, simulated)) => {
            let outcomes = observed_outcomes(&simulated, real, item.script);
            set_real_outcomes(&mut run, outcomes.iter().map(Vec::as_slice));
            run
        }
        None => {
            let mut run = from_replay(item, real, None);
            let note = "The simulator cannot run this schedule. The results are the server's.";
            run.description.push(note.to_owned());
            run
        }
    };
    run.real = Some(RealRun {
        server: real.server.clone(),
        is_confirmed: result.summary() == Summary::Confirmed,
        summary: summary(result),
    });
    run
}

/// Runs a schedule on the simulator, if that is possible.
pub(super) fn simulate(item: &ReplayItem<'_>) -> Option<(Run, Replay)> {
    let mut harness = database::harness(item.version);
    let plans = replay_with_any_plans(&mut *harness, item.script)
        .ok()?
        .plans;
    let (replay, trace) = replay_with_trace(&mut *harness, item.script, &plans).ok()?;
    Some((from_replay(item, &replay, trace), replay))
}

/// Returns the result of a replay in a few words, such as `differs at step 3`.
pub(super) fn summary(result: &ReplayReport) -> String {
    let name = result.verdict();
    match result.replay.conclusion {
        Conclusion::DivergedAt(at) => format!("{name} at step {}", at + 1),
        Conclusion::Confirmed | Conclusion::Refuted => name.to_owned(),
    }
}

/// Adds the outcomes of a real server, which are given by step and by event within the step.
pub(super) fn set_real_outcomes<'a>(
    run: &mut Run,
    steps: impl Iterator<Item = &'a [Option<ObservedOutcome>]>,
) {
    for (step, outcomes) in run.steps.iter_mut().zip(steps) {
        for (action, observed) in step.actions.iter_mut().zip(outcomes) {
            action.real = observed.as_ref().map(|observed| RealOutcome {
                outcome: OutcomeText::from_outcome(&observed.outcome),
                matches: observed.matches,
            });
        }
    }
}

fn from_replay(item: &ReplayItem<'_>, replay: &Replay, trace: Option<Trace>) -> Run {
    let mut run = Run {
        description: description(item),
        trace,
        ..Run::default()
    };
    run.description.extend(plans::describe(&replay.plans));
    for (at, step) in replay.steps.iter().enumerate() {
        let (events, is_marked) = match item.script {
            ReplaySource::Pinned(..) => (&step.events[..], false),
            // A schedule file lists the resumption of each unblocked session as a separate step, so
            // only the first event belongs to this one.
            ReplaySource::File(file) => (&step.events[..1], file.relevant_events.contains(&at)),
        };
        run.steps.push(Step {
            is_relevant: is_marked || step.verdict != StepVerdict::Same,
            ..Step::from_events(events)
        });
    }
    match item.script {
        ReplaySource::File(file)
            if replay.conclusion == Conclusion::Confirmed && !file.property.is_empty() =>
        {
            run.violation = Some(Finding {
                property: file.property.to_string(),
                detail: file.detail.to_string(),
                finding: file.finding(),
                sql: file.check.as_deref().map(str::to_owned),
            });
        }
        _ => {
            run.kind = RunKind::Pinned;
            run.title.clone_from(&item.name);
            let finals = replay
                .finals
                .iter()
                .map(|query| format!("At the end, `{}` gives {}.", query.sql.trim(), query.actual));
            run.description.extend(finals);
        }
    }
    run
}

/// Returns the paragraphs that describe the variant of a pinned schedule, or else its scenario.
fn description(item: &ReplayItem<'_>) -> Vec<String> {
    let text = match item.scenario {
        Some((_, case)) if !case.description.is_empty() => &*case.description,
        Some((scenario, _)) => &*scenario.description,
        None => "",
    };
    let paragraphs = text.split("\n\n").map(str::trim);
    let paragraphs = paragraphs.filter(|paragraph| !paragraph.is_empty());
    paragraphs.map(str::to_owned).collect()
}
