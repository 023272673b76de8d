//! `rowlock replay`: runs schedules and compares each step with the outcome that the file expects.

use std::collections::BTreeSet;

use rowlock::input::{CaseFilter, InputFile};
use rowlock::internals::reports::replay::{self as report, ReplayReport, Summary};
use rowlock::internals::scenarios::harness::Harness;
use rowlock::internals::scenarios::replay::{
    Conclusion, ReplayError, ReplaySource, check_forced, find_matching_branch, replay,
    replay_with_any_plans,
};
use rowlock::report::{Columns, Diagnostic, json};
use rowlock::run::Failure;
use rowlock::supervise;

use crate::args::Format;
use crate::command::unforced::Fallback;
use crate::config::{self, Target};
use crate::exit::Exit;
use crate::harnesses::{self, HarnessCache};
use crate::html::HtmlReport;
use crate::interrupt;
use crate::output::Output;
use crate::scripts::{ReplayFailure, ReplayItem, select_items};

/// Runs every selected schedule.
pub(crate) fn run(config: config::Replay, output: &Output) -> Result<Exit, Failure> {
    if config.html.is_requested() || matches!(config.target, Target::Simulator(_)) {
        interrupt::install_handler();
    }
    (config.html).write_after(output, || replay_all(&config, output))
}

fn replay_all(config: &config::Replay, output: &Output) -> Result<Exit, Failure> {
    let mut harnesses = HarnessCache::new(config, output);
    let loaded = harnesses.load_schedules(config)?;
    let items = select_items(&loaded, &config.filter, &config.pinned);
    if items.is_empty() {
        return Err(no_schedule_error(&loaded));
    }
    let columns = Columns::fitting(items.iter().map(|item| &item.case));
    let mut exit = Exit::Passed;
    let mut confirmed: u64 = 0;
    let mut fallback = Fallback::new("replay", config, columns, output);
    for item in &items {
        if supervise::is_interrupted() {
            let message = "interrupted: the remaining schedules were not replayed".to_owned();
            output.error_line(&message);
            config.html.add_failure(&Failure::Environment(message));
            exit = exit.combine(Exit::Inconclusive);
            break;
        }
        let Some((harness, _)) = harnesses.get_or_open(item)? else {
            let message = format!("{}: not replayed: it requires {}", item.name, item.version);
            let problem = Diagnostic::file(&*item.case.file, message);
            config.html.add_error(&item.case, &problem);
            exit = exit.combine(Exit::Inconclusive);
            continue;
        };
        let simulated = match config.target {
            Target::Simulator(_) => None,
            _ => Some(harnesses::simulated(item.version)),
        };
        let replay = || replay_with_retries(harness, simulated, item.script, config.tries);
        let (run, tries) = match supervise::run(&config.limits, replay) {
            Ok(Ok(run)) => run,
            Ok(Err(error)) => {
                exit = exit.combine(fallback.handle(harness, item, error)?);
                continue;
            }
            Err(failure) => {
                exit = exit.combine(report_stopped(item, &failure, config, output)?);
                continue;
            }
        };
        let replayed = ReplayReport {
            case: item.case.clone(),
            schedule: item.name.clone(),
            replay: run,
            tries,
        };
        exit = exit.combine(match replayed.summary() {
            Summary::Confirmed => Exit::Passed,
            Summary::OtherBranch | Summary::PlanNotForced => Exit::Inconclusive,
            Summary::Differs if replayed.is_unsupported() => Exit::Inconclusive,
            Summary::Refuted | Summary::Differs => Exit::Failed,
        });
        let is_real = matches!(config.target, Target::Live(_));
        let record = || config.html.add_replay(item, &replayed, is_real);
        if let Err(failure) = supervise::run(&config.limits, record) {
            exit = exit.combine(report_stopped(item, &failure, config, output)?);
        }
        confirmed += u64::from(replayed.summary() == Summary::Confirmed);
        print_result(&replayed, columns, config, output)?;
    }
    let all = items.len() as u64;
    match config.report.format {
        Format::Human => {
            output.line(&(report::summary(all, confirmed, "confirmed") + &fallback.summary()))?;
        }
        Format::Json => {
            let same = confirmed + fallback.reproduced;
            output.json(&json::replay_summary(all, same, exit.number()))?;
        }
    }
    Ok(exit)
}

/// Builds the usage error for a selection that matches no schedule. It lists the databases that do
/// have schedules.
pub(crate) fn no_schedule_error(loaded: &[InputFile]) -> Failure {
    let all = select_items(loaded, &CaseFilter::default(), &[]);
    let databases: BTreeSet<&str> = all.iter().map(|item| item.case.database.name()).collect();
    if databases.is_empty() {
        return Failure::Usage(
            "no schedule to run: the scenarios have no pinned schedules; `rowlock check \
             FILE` saves a schedule for each violation and prints the command that replays \
             it"
            .to_owned(),
        );
    }
    let databases: Vec<&str> = databases.into_iter().collect();
    Failure::Usage(format!(
        "no schedule matches the given filters: the available schedules are for {} and are \
         excluded by --on or another option",
        databases.join(", ")
    ))
}

/// Reports a replay that reached a limit or panicked, and returns its exit status.
pub(crate) fn report_stopped(
    item: &ReplayItem<'_>,
    failure: &Failure,
    config: &config::Replay,
    output: &Output,
) -> Result<Exit, Failure> {
    let problem = Diagnostic::file(&*item.case.file, format!("{}: {failure}", item.name));
    config.html.add_error(&item.case, &problem);
    let name = format!("{}: {}", item.case.name(), item.name);
    output.report_stopped(failure, &name, Some(&item.case), config.report.format)
}

/// Reports a replay error and returns its exit status. Only an unusable server aborts the command.
pub(crate) fn report_replay_error(
    item: &ReplayItem<'_>,
    error: ReplayError,
    html: &HtmlReport,
    output: &Output,
) -> Result<Exit, Failure> {
    let (diagnostic, exit) = match item.classify_error(error) {
        ReplayFailure::Fatal(failure) => return Err(failure),
        ReplayFailure::Unsupported(diagnostic) => (diagnostic, Exit::Inconclusive),
        ReplayFailure::Invalid(diagnostic) => (diagnostic, Exit::Usage),
    };
    html.add_error(&item.case, &diagnostic);
    output.report_failure(&Failure::Files(vec![diagnostic]));
    Ok(exit)
}

/// Replays a schedule up to `tries` times, retrying while the server produces a different permitted
/// outcome. If a simulator is given, it decides which outcomes are permitted, and a run in which
/// the order was not forced is an error.
pub(crate) fn replay_with_retries(
    harness: &mut dyn Harness,
    mut simulated: Option<Box<dyn Harness>>,
    script: ReplaySource<'_>,
    tries: u32,
) -> Result<(rowlock::internals::scenarios::replay::Replay, u32), ReplayError> {
    let mut number = 1;
    loop {
        let mut run = match simulated {
            Some(_) => replay(harness, script)?,
            // The harness is itself the simulator.
            None => replay_with_any_plans(harness, script)?,
        };
        let diverged = matches!(run.conclusion, Conclusion::DivergedAt(_));
        if let Some(simulated) = simulated.as_deref_mut().filter(|_| diverged) {
            let allowed = find_matching_branch(simulated, script, &run, false);
            if let Ok(allowed) = allowed {
                // The simulator's default branch follows the schedule. If the server matches that
                // branch, the order was right and the expected outcome is wrong.
                run.classify_divergence(allowed.difference.is_none() && allowed.other_branch);
            }
        }
        if number >= tries || !run.took_other_branch() {
            if let Some(simulated) = simulated.as_deref_mut() {
                check_forced(harness, simulated, script, &run)?;
            }
            return Ok((run, number));
        }
        number += 1;
    }
}

fn print_result(
    replayed: &ReplayReport,
    columns: Columns,
    config: &config::Replay,
    output: &Output,
) -> Result<(), Failure> {
    let steps = config.report.steps;
    if config.report.format == Format::Json {
        output.json(&report::json(replayed))?;
        return if steps {
            output.json(&report::json_steps(replayed))
        } else {
            Ok(())
        };
    }
    let options = &output.render_options;
    output.line(&report::line(replayed, columns, options))?;
    if steps || output.render_options.verbose || replayed.summary() != Summary::Confirmed {
        output.line(&format!("\n{}", report::timeline(replayed, options)))?;
    }
    Ok(())
}
