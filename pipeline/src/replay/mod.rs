//! Runs schedules and compares each step with the outcome that the file expects, as
//! `rowlock replay` and `rowlock mirror` do.

mod harnesses;
mod mirror;
mod programs;
pub(crate) mod scripts;
mod target;
mod unforced;
mod waits;

use std::collections::BTreeSet;
use std::path::PathBuf;

use rowlock_embedded::internals::confirm::replay_with_retries;
use rowlock_reports::check::{Problem, ProblemKind};
use rowlock_reports::replay::{MirrorReport, ReplayReport};
use rowlock_reports::unforced::UnforcedReport;
use rowlock_scenarios::replay::{ReplayError, ReplaySource};

use crate::html::HtmlReport;
use crate::input::{CaseFilter, InputFile};
use crate::live::Sandbox;
use crate::report::{Case as ReportCase, Diagnostic};
use crate::run::Failure;
use crate::{Limits, database, supervise};
use harnesses::HarnessCache;
use scripts::{ReplayFailure, ReplayItem, select_items};

pub use mirror::mirror;
pub(crate) use programs::local_queries;
pub use target::Target;

/// The schedules to run, and the server to run them on.
#[derive(Clone, Debug)]
pub struct ReplayOptions {
    /// Schedule files, scenario files, or directories that contain them.
    pub paths: Vec<PathBuf>,
    /// The server.
    pub target: Target,
    /// Whether the SQL runs without the rights of a superuser on a temporary server.
    pub sandbox: Sandbox,
    /// The cases whose schedules run.
    pub filter: CaseFilter,
    /// The names of the pinned schedules that run, or none for all.
    pub pinned: Vec<String>,
    /// The maximum number of tries for each schedule. A schedule is tried again if the server has
    /// produced another permitted outcome, or if its order cannot be forced and the processes run freely.
    pub tries: u32,
    /// The limit on the time of all schedules together, and on the memory of each.
    pub limits: Limits,
    /// The report that [`run`] adds its results to.
    pub html: HtmlReport,
}

/// A result or a remark of [`run`] or [`mirror()`].
#[derive(Clone, Copy, Debug)]
pub enum ReplayEvent<'a> {
    /// The files have been loaded. Holds the case of each schedule that will run.
    Selected(&'a [ReportCase]),
    /// The server is not of the version that a schedule was written for.
    Warning(&'a str),
    /// A schedule has been replayed.
    Replayed(&'a ReplayReport),
    /// A schedule has run on the simulator and on the server.
    Mirrored(&'a MirrorReport),
    /// The order of a schedule could not be forced on the server, so its processes were run several
    /// times without controlling their order.
    Unforced(&'a UnforcedReport),
    /// A schedule did not run, because it requires another version of the server.
    Skipped,
    /// A schedule is invalid or uses an unsupported feature.
    Problem(&'a Problem),
    /// A schedule reached a limit or hit a bug in Rowlock.
    Stopped {
        /// The case that the schedule belongs to.
        case: &'a ReportCase,
        /// The name of the schedule.
        schedule: &'a str,
        /// The cause.
        failure: &'a Failure,
    },
    /// The remaining schedules will not run because of an interrupt or the time limit. Holds a message to that effect.
    Interrupted(&'a str),
}

/// A function that receives each event as it occurs. An error stops the replay.
pub type OnEvent<'a> = dyn FnMut(ReplayEvent<'_>) -> Result<(), Failure> + 'a;

/// Runs every selected schedule.
///
/// # Errors
/// Fails if a file is invalid, no schedule is selected, the server is unusable or `on_event` fails.
pub fn run(config: &ReplayOptions, on_event: &mut OnEvent<'_>) -> Result<(), Failure> {
    let mut harnesses = HarnessCache::new(config);
    let loaded = harnesses.load_schedules(config)?;
    let stopwatch = supervise::Stopwatch::default();
    for item in &select(&loaded, config, on_event)? {
        if let Some(reason) = stopwatch.stop_reason(&config.limits) {
            let message = format!("{reason}: the remaining schedules were not replayed");
            config
                .html
                .add_failure(&Failure::Environment(message.clone()));
            return on_event(ReplayEvent::Interrupted(&message));
        }
        if let Some(diagnostic) = programs::obstacle(item, config) {
            report_obstacle(item, diagnostic, config, on_event)?;
            continue;
        }
        let Some((harness, _)) = harnesses.get_or_open(item, on_event)? else {
            let message = format!("{}: not replayed: it requires {}", item.name, item.version);
            let problem = Diagnostic::file(&*item.case.file, message);
            config.html.add_error(&item.case, &problem);
            on_event(ReplayEvent::Skipped)?;
            continue;
        };
        if let Some(diagnostic) = waits::obstacle(item, harness) {
            report_obstacle(item, diagnostic, config, on_event)?;
            continue;
        }
        let simulated = match config.target {
            Target::Simulator(_) => None,
            _ => Some(database::harness(item.version)),
        };
        let replay = || replay_with_retries(harness, simulated, item.script, config.tries);
        let (run, tries) = match stopwatch.run(&config.limits, replay) {
            Ok(Ok(run)) => run,
            Ok(Err(error)) => {
                unforced::handle(harness, item, error, config, on_event)?;
                continue;
            }
            Err(failure) => {
                report_stopped(item, &failure, config, on_event)?;
                continue;
            }
        };
        let replayed = ReplayReport {
            is_for_review: matches!(
             item.script,
             ReplaySource::File(file) if file.kind.is_some_and(|kind| !kind.is_violation())
            ),
            case: item.case.clone(),
            schedule: item.name.clone(),
            property: match item.script {
                ReplaySource::File(file) if !file.property.is_empty() => {
                    Some(file.property.to_string())
                }
                _ => None,
            },
            replay: run,
            tries,
        };
        let is_real = matches!(config.target, Target::Live(_));
        let record = || config.html.add_replay(item, &replayed, is_real);
        if let Err(failure) = supervise::run(&config.limits, record) {
            report_stopped(item, &failure, config, on_event)?;
        }
        on_event(ReplayEvent::Replayed(&replayed))?;
    }
    Ok(())
}

/// Selects and announces the schedules to run.
fn select<'a>(
    loaded: &'a [InputFile],
    config: &ReplayOptions,
    on_event: &mut OnEvent<'_>,
) -> Result<Vec<ReplayItem<'a>>, Failure> {
    let items = select_items(loaded, &config.filter, &config.pinned);
    if items.is_empty() {
        return Err(no_schedule_error(loaded));
    }
    let cases: Vec<ReportCase> = items.iter().map(|item| item.case.clone()).collect();
    on_event(ReplayEvent::Selected(&cases))?;
    Ok(items)
}

/// Builds the usage error for a selection that matches no schedule. It lists the databases and
/// isolation levels that do have schedules.
fn no_schedule_error(loaded: &[InputFile]) -> Failure {
    let all = select_items(loaded, &CaseFilter::default(), &[]);
    let targets: BTreeSet<String> = all.iter().map(|item| item.case.target()).collect();
    if targets.is_empty() {
        return Failure::Usage(
            "no schedule to run: the scenarios have no pinned schedules; `rowlock check \
             FILE` saves a schedule for each violation and prints the command that replays \
             it"
            .to_owned(),
        );
    }
    let targets: Vec<String> = targets.into_iter().collect();
    Failure::Usage(format!(
        "no schedule matches the given filters: the available schedules are for {} and are \
         excluded by --on, --isolation or another option",
        targets.join(", ")
    ))
}

/// Reports why a schedule is not replayed.
fn report_obstacle(
    item: &ReplayItem<'_>,
    diagnostic: Diagnostic,
    config: &ReplayOptions,
    on_event: &mut OnEvent<'_>,
) -> Result<(), Failure> {
    config.html.add_error(&item.case, &diagnostic);
    let kind = ProblemKind::Unsupported;
    on_event(ReplayEvent::Problem(&Problem { kind, diagnostic }))
}

/// Reports a replay that reached a limit or panicked.
fn report_stopped(
    item: &ReplayItem<'_>,
    failure: &Failure,
    config: &ReplayOptions,
    on_event: &mut OnEvent<'_>,
) -> Result<(), Failure> {
    let problem = Diagnostic::file(&*item.case.file, format!("{}: {failure}", item.name));
    config.html.add_error(&item.case, &problem);
    on_event(ReplayEvent::Stopped {
        case: &item.case,
        schedule: &item.name,
        failure,
    })
}

/// Reports a replay error. Only an unusable server aborts the remaining schedules.
fn report_replay_error(
    item: &ReplayItem<'_>,
    error: ReplayError,
    html: &HtmlReport,
    on_event: &mut OnEvent<'_>,
) -> Result<(), Failure> {
    let (diagnostic, kind) = match item.classify_error(error) {
        ReplayFailure::Fatal(failure) => return Err(failure),
        ReplayFailure::Unsupported(diagnostic) => (diagnostic, ProblemKind::Unsupported),
        ReplayFailure::Invalid(diagnostic) => (diagnostic, ProblemKind::Invalid),
    };
    html.add_error(&item.case, &diagnostic);
    on_event(ReplayEvent::Problem(&Problem { kind, diagnostic }))
}
