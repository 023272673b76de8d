//! `rowlock check`: explores scenarios and compares each verdict with the one that the scenario
//! file expects. A [`reporter`] prints the reports in the requested format.

mod reporter;
mod shard;

use std::path::PathBuf;

use rowlock_pipeline::baseline::Baseline;
use rowlock_pipeline::input::{self, LoadedScenario};
use rowlock_pipeline::report::{CaseReport, ProblemKind, RunReport, Status};
use rowlock_pipeline::run::{CheckOptions, Cost, Failure, Origin, Suite, SuiteEvent};
use rowlock_pipeline::supervise;

use crate::exit::Exit;
use crate::output::Output;
use crate::progress::ProgressBar;
use crate::{args, config, interrupt};

/// Find race conditions in scenario files, which describe concurrent SQL in TOML
///
/// A scenario has tables, processes that run SQL concurrently, and conditions that must hold. This
/// command runs the processes in every order of their statements. A run that breaks a condition is
/// called a counterexample. Directories are searched for `*.toml` and `*.spec` files.
///
/// Each combination of variant, database and isolation level in a file is a case, and gets its own
/// verdict, such as `holds` or `violated`. A case passes if that is the verdict that the file
/// expects, which is `holds` by default. Any pinned schedules of the file, which are fixed orders
/// of steps with expected results, are run on the simulator too.
///
/// A single file is reported case by case, with its counterexamples. Several files get one line
/// each, and details only where the result is not the expected one.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  rowlock check job.toml --confirm
  rowlock check scenarios --format junit > junit.xml
  rowlock check job.toml --on sim:postgres --isolation 'repeatable read'
  rowlock check job.toml --html report.html")]
pub(crate) struct Args {
    /// Scenario files, PostgreSQL isolation specs (`*.spec`), or directories; `-` is standard input
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Run the programs that the files name with `command` or `setup_command`; use this only for
    /// files that you trust
    #[arg(long)]
    allow_programs: bool,
    /// Do not let a check of programs pass on a system where Rowlock cannot control their clocks,
    /// such as macOS, because it would miss bugs with timeouts and leases. The verdict is then
    /// `incomplete`, unless you accept real clocks with ROWLOCK_SUPERVISOR=off
    #[arg(long, conflicts_with = "shard")]
    require_supervisor: bool,
    #[command(flatten)]
    pub(super) options: args::CheckOptions,
    #[command(flatten)]
    shard: shard::Args,
}

/// Checks every selected case.
pub(crate) fn run(args: Args, output: &Output) -> Result<Exit, Failure> {
    if args.shard.is_requested() {
        return shard::run(args, output);
    }
    let mut config = config::Check::with_replays(args.options, args.allow_programs)?;
    config.options.requires_supervisor = args.require_supervisor;
    with_html(&config, output, || {
        let files = load(&args.paths, &config.options)?;
        report(Suite::select(&files, &config.options), &config, output)
    })
}

/// Reads the scenarios in `paths`, within the memory limit.
pub(super) fn load(
    paths: &[PathBuf],
    options: &CheckOptions,
) -> Result<Vec<LoadedScenario>, Failure> {
    let paths = paths.to_vec();
    let filter = options.filter.clone();
    supervise::load(&options.explore.limits, move || {
        input::load_each_scenario(&paths, &filter)
    })
}

/// Runs a check, and then writes its HTML report to all the files that are to have it.
pub(super) fn with_html(
    config: &config::Check,
    output: &Output,
    check: impl FnOnce() -> Result<Exit, Failure>,
) -> Result<Exit, Failure> {
    let html = &config.options.html;
    let exit = output.with_html(html, config.is_human(), check)?;
    let Some(files) = &config.added_html else {
        return Ok(exit);
    };
    // Unless the test has asked for a report too, `files.own` has just been written.
    if config.report.html.is_some() {
        html.save_copy(&files.own)?;
        output.error_line(&format!("HTML report: {}", files.own.display()));
    }
    // A test that does not assert a pass may well expect the violation.
    if let Some(path) = files.shared(config.expects_pass && exit != Exit::Passed) {
        html.save_copy(path)?;
    }
    Ok(exit)
}

/// Prints what the programs of all cases have cost, if any has run. The line goes to standard error,
/// so that it can accompany every format.
fn report_costs(output: &Output) {
    if Cost::ALL.iter().any(|cost| cost.total() > 0) {
        let totals = Cost::ALL.map(|cost| format!("{} {}", cost.label(), cost.total()));
        output.error_line(&format!("cost of programs: {}", totals.join(", ")));
    }
}

/// Runs a suite and prints the results.
pub(super) fn report(
    suite: Suite<'_>,
    config: &config::Check,
    output: &Output,
) -> Result<Exit, Failure> {
    if config.report.format.is_for_ci() {
        suite.validate()?;
    } else {
        suite.require_cases()?;
    }
    interrupt::install_handler();
    let all = suite.case_count();
    let mut progress = ProgressBar::new(output, all);
    if let origin @ (Origin::RustTest | Origin::PythonTest | Origin::NodeTest) =
        config.options.origin
    {
        progress.use_json_notices(origin == Origin::RustTest);
    }
    let mut reporter = reporter::for_format(suite.files(), config, output);
    reporter.start()?;
    let is_json = config.report.format == args::CheckFormat::Json;
    let report = progress.with_notices(is_json, || {
        suite.run(&progress, &mut |event| {
            progress.suspend(|| match event {
                SuiteEvent::Violation {
                    file,
                    earlier,
                    case,
                    violation,
                } => reporter.violation(file, earlier, case, violation),
                SuiteEvent::Finding {
                    file,
                    earlier,
                    report,
                } => reporter.finding(file, earlier, report),
                SuiteEvent::Case {
                    file,
                    earlier,
                    report,
                } => reporter.case(file, earlier, report),
                SuiteEvent::File(report) => reporter.file(report),
            })
        })
    })?;
    progress.clear();
    if config.options.timings {
        report_costs(output);
    }
    if report.unchecked > 0 {
        let left = report.unchecked;
        let cause = config.options.stop_reason().unwrap_or("stopped");
        let message = format!("{cause}: {left} of {all} cases were not checked");
        output.error_line(&message);
        config
            .options
            .html
            .add_failure(&Failure::Environment(message));
    }
    let exit = exit_status(&report);
    let mut added = None;
    if config.options.policy.accepts_all {
        let cases = report.files.iter().flat_map(|file| &file.cases);
        let entries = cases.filter_map(CaseReport::result).flat_map(|result| {
            let accepted = result.accepted.iter();
            accepted.filter_map(|violation| result.entry(violation))
        });
        added = Some(Baseline::update(
            &config.baseline,
            entries.map(|entry| (entry, None)),
        )?);
    }
    reporter.finish(&report, exit)?;
    if let Some(count) = added {
        output.baseline_update(&config.baseline, count, config.is_human())?;
    }
    serve_debugger(&report, config, output)?;
    Ok(exit)
}

/// Serves the first counterexample of programs to the process that `ROWLOCK_DEBUG` names, if it is set.
fn serve_debugger(run: &RunReport, config: &config::Check, output: &Output) -> Result<(), Failure> {
    let cases = run.files.iter().flat_map(|file| &file.cases);
    let explorations = cases.filter_map(CaseReport::exploration);
    let mut of_programs = explorations.filter(|found| found.scope.has_programs);
    let violation = of_programs.find_map(|found| found.verdict.violation());
    match config.options.explore.debugging.as_ref().zip(violation) {
        Some((debugging, violation)) => debugging.serve(violation, &|line| output.error_line(line)),
        None => Ok(()),
    }
}

fn exit_status(run: &RunReport) -> Exit {
    let exits = run.files.iter().map(|file| {
        let has = |kind| {
            let mut problems = file.cases.iter().flat_map(|case| &case.problems);
            problems.any(|problem| problem.kind == kind)
        };
        match file.status() {
            Status::Pass | Status::Known => Exit::Passed,
            Status::Inconclusive => Exit::Inconclusive,
            Status::Review => Exit::Review,
            Status::Fail => Exit::Failed,
            Status::Error if has(ProblemKind::Internal) => Exit::Internal,
            Status::Error if file.errors.is_empty() && !has(ProblemKind::Invalid) => {
                Exit::Environment
            }
            Status::Error => Exit::Usage,
        }
    });
    let unchecked = (run.unchecked > 0).then_some(Exit::Inconclusive);
    exits.chain(unchecked).fold(Exit::Passed, Exit::combine)
}
