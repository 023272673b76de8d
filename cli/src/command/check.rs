//! `rowlock check`: explores scenarios and compares each verdict with the one that the scenario
//! file expects.
//!
//! This module selects the cases and runs their searches. [`case`] completes the report of each
//! case, and a [`reporter`] prints the reports in the requested format. A [`swarm`] and a [`shard`]
//! divide the searches into [`tasks`].

mod case;
mod hints;
mod real;
mod reporter;
pub(crate) mod shard;
mod swarm;
mod tasks;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rowlock::input::{self, LoadedScenario};
use rowlock::internals::reports::check::{FileReport, ProblemKind, RunReport};
use rowlock::internals::reports::status::Status;
use rowlock::report::{Case as ReportCase, Diagnostic};
use rowlock::run::{Case, CaseOutcome, ExploreOptions, Failure, Scenario, SearchMode, check_case};
use rowlock::{Random, supervise};

use crate::exit::Exit;
use crate::output::Output;
use crate::progress::ProgressBar;
use crate::scripts::report_case;
use crate::{args, config, interrupt};
use case::Checker;
use reporter::Reporter;

/// Checks every selected case.
pub(crate) fn run(args: args::Check, output: &Output) -> Result<Exit, Failure> {
    if args.shard.is_requested() {
        return shard::run(args, output);
    }
    let config = config::Check {
        allow_programs: args.allow_programs,
        ..config::Check::from_args(args.options)?
    };
    config.html.write_after(output, || {
        let files = input::load_each_scenario(&args.paths, &config.filter)?;
        check_scenarios(&files, Origin::Files, &config, output)
    })
}

/// Where the scenarios come from. Hints name the keys of a file or the flags of `rowlock run`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Files,
    CommandLine,
}

/// Checks the selected cases of `files` and prints the results. A file that could not be loaded is
/// reported in its place and does not stop the others.
pub(crate) fn check_scenarios(
    files: &[LoadedScenario],
    origin: Origin,
    config: &config::Check,
    output: &Output,
) -> Result<Exit, Failure> {
    report_scenarios(files, origin, None, config, output)
}

/// Like [`check_scenarios`]. If shards have run the searches, `merged` has one for each case.
fn report_scenarios(
    files: &[LoadedScenario],
    origin: Origin,
    merged: Option<Vec<Search>>,
    config: &config::Check,
    output: &Output,
) -> Result<Exit, Failure> {
    let files = select_files(files, config);
    let cases: Vec<&SelectedCase<'_>> = files.iter().flat_map(|file| &file.cases).collect();
    if files.is_empty() {
        return Err(Failure::Usage(hints::no_case(origin)));
    }
    if cases.is_empty() && !config.report.format.is_for_ci() {
        let errors = files.iter().flat_map(|file| file.errors);
        return Err(Failure::Files(errors.cloned().collect()));
    }
    validate(&cases, config)?;
    interrupt::install_handler();
    let progress = ProgressBar::new(output, cases.len());
    let mut run = Run {
        checker: Checker::new(config, origin, &progress, files.len()),
        reporter: reporter::for_format(&files, origin, config, output),
        progress: &progress,
        report: RunReport::default(),
    };
    let start = Instant::now();
    run.reporter.start()?;
    if let Some(mut searches) = merged.map(Vec::into_iter) {
        run.check_files(&files, |_| {
            searches.next().filter(|_| !supervise::is_interrupted())
        })?;
    } else if config.swarm.is_some() {
        run.check_files(&files, |selected| {
            (!supervise::is_interrupted()).then(|| tasks::run_swarm(config, selected, &progress))
        })?;
    } else if jobs(&cases, config).min(cases.len()) > 1 {
        run.check_in_parallel(&files, &cases, config)?;
    } else {
        let _core = config.threads.occupy();
        run.check_files(&files, |selected| {
            (!supervise::is_interrupted()).then(|| search(config, selected, &progress))
        })?;
    }
    progress.clear();

    let Run {
        mut report,
        mut reporter,
        ..
    } = run;
    report.elapsed = config.timings.then(|| start.elapsed());
    if report.unchecked > 0 {
        let (left, all) = (report.unchecked, cases.len());
        let message = format!("interrupted: {left} of {all} cases were not checked");
        output.error_line(&message);
        config.html.add_failure(&Failure::Environment(message));
    }
    let exit = exit_status(&report);
    reporter.finish(&report, exit)?;
    Ok(exit)
}

/// A file that has selected cases, or that could not be loaded.
struct SelectedFile<'a> {
    path: &'a str,
    title: &'a str,
    errors: &'a [Diagnostic],
    cases: Vec<SelectedCase<'a>>,
}

/// A selected case and its scenario.
#[derive(Clone)]
struct SelectedCase<'a> {
    scenario: &'a Scenario,
    case: &'a Case,
    named: ReportCase,
}

fn select_files<'a>(files: &'a [LoadedScenario], config: &config::Check) -> Vec<SelectedFile<'a>> {
    let files = files.iter().map(|file| match file {
        Ok(scenario) => SelectedFile {
            path: &scenario.source.path,
            title: &scenario.title,
            errors: &[],
            cases: with_seeds(select_cases(scenario, &config.filter), config),
        },
        Err(broken) => SelectedFile {
            path: &broken.path,
            title: "",
            errors: &broken.errors,
            cases: Vec::new(),
        },
    });
    files
        .filter(|file| !file.cases.is_empty() || !file.errors.is_empty())
        .collect()
}

fn select_cases<'a>(scenario: &'a Scenario, filter: &input::CaseFilter) -> Vec<SelectedCase<'a>> {
    (scenario.cases.iter())
        .filter(|case| filter.includes(&case.variant, case.version, case.isolation))
        .map(|case| SelectedCase {
            scenario,
            case,
            named: report_case(scenario, case),
        })
        .collect()
}

/// Duplicates each explorable case once per seed, if `--seeds` is given.
fn with_seeds<'a>(cases: Vec<SelectedCase<'a>>, config: &config::Check) -> Vec<SelectedCase<'a>> {
    let Some(seeds) = config.seeds else {
        return cases;
    };
    let mut all = Vec::new();
    for mut selected in cases {
        if selected.case.processes.is_empty() {
            all.push(selected);
            continue;
        }
        for nth in 0..seeds {
            selected.named.seed = Some(config.seed.wrapping_add(nth.into()));
            all.push(selected.clone());
        }
    }
    all
}

/// Rejects the options that do not apply to the selected cases.
fn validate(cases: &[&SelectedCase<'_>], config: &config::Check) -> Result<(), Failure> {
    let cases = || cases.iter().map(|selected| selected.case);
    let message = if config.write_schedules.is_some() && cases().any(Case::has_programs) {
        "--write-schedules does not apply to external programs; use --confirm to replay a \
         counterexample"
    } else if config.real.is_some() && !cases().all(Case::has_programs) {
        "--on: only scenarios with external programs can be explored on a real server; use \
         sim:postgres with --confirm, `rowlock replay` or `rowlock mirror`"
    } else {
        return Ok(());
    };
    Err(Failure::Usage(message.to_owned()))
}

/// Returns the number of searches of `cases` that may run at the same time.
fn jobs(cases: &[&SelectedCase<'_>], config: &config::Check) -> usize {
    let has_programs = cases.iter().any(|selected| selected.case.has_programs());
    match config.real.is_some() || (has_programs && !config.has_explicit_jobs) {
        true => 1,
        false => config.jobs,
    }
}

/// Returns the exploration options for a case.
fn mode(config: &config::Check, selected: &SelectedCase<'_>) -> ExploreOptions {
    let search = match config.random {
        Some(executions) => SearchMode::Random(Random {
            seed: selected.named.seed.unwrap_or(config.seed),
            executions,
            strategy: config.strategy,
            coverage: config.coverage,
        }),
        None if config.iterative => SearchMode::Iterative,
        None => SearchMode::Exhaustive,
    };
    ExploreOptions {
        search,
        limits: config.limits.clone(),
        reductions: config.reductions,
        guarantees: config.guarantees.clone(),
        granularity: config.granularity,
        threads: config.threads.clone(),
        plans: config.plans,
        plan_share: None,
        record_traces: config.html.is_requested() || config.confirm,
        allow_programs: config.allow_programs,
        programs: config.programs.clone(),
    }
}

/// The outcome of a search on the simulator and its duration, or `None` if the case has no processes
/// or is explored on a real server.
type Search = Option<(CaseOutcome, Duration)>;

/// Explores one case on the simulator until it finishes or the user presses Ctrl-C.
fn search(config: &config::Check, selected: &SelectedCase<'_>, bar: &ProgressBar) -> Search {
    if selected.case.processes.is_empty() || config.real.is_some() {
        return None;
    }
    let start = Instant::now();
    let _ctrl_c = supervise::watch_ctrl_c();
    let outcome = check_case(
        selected.scenario,
        selected.case,
        &mode(config, selected),
        &mut |progress| {
            bar.update(&selected.named, progress, start.elapsed());
            ControlFlow::Continue(())
        },
    );
    Some((outcome, start.elapsed()))
}

/// The state of a running `rowlock check` command.
struct Run<'a> {
    checker: Checker<'a>,
    reporter: Box<dyn Reporter + 'a>,
    progress: &'a ProgressBar,
    report: RunReport,
}

impl Run<'_> {
    /// Checks and reports the files in order. `next_search` is called once per case, and returns
    /// `None` for every case after an interrupt.
    fn check_files(
        &mut self,
        files: &[SelectedFile<'_>],
        mut next_search: impl FnMut(&SelectedCase<'_>) -> Option<Search>,
    ) -> Result<(), Failure> {
        for file in files {
            let mut report = FileReport {
                path: file.path.to_owned(),
                errors: file.errors.to_vec(),
                ..FileReport::default()
            };
            if !report.errors.is_empty() {
                let failure = Failure::Files(report.errors.clone());
                self.checker.config.html.add_failure(&failure);
            }
            for selected in &file.cases {
                let Some(search) = next_search(selected) else {
                    break;
                };
                let case = self.checker.complete(selected, search);
                (self.progress).suspend(|| self.reporter.case(file, &report.cases, &case))?;
                self.progress.advance();
                report.cases.push(case);
            }
            report.unchecked = file.cases.len() - report.cases.len();
            self.report.unchecked += report.unchecked;
            if !report.cases.is_empty() || !report.errors.is_empty() {
                self.progress.suspend(|| self.reporter.file(&report))?;
                self.report.files.push(report);
            }
        }
        Ok(())
    }

    /// Like [`check_files`](Self::check_files), with the searches running ahead on other threads.
    fn check_in_parallel(
        &mut self,
        files: &[SelectedFile<'_>],
        cases: &[&SelectedCase<'_>],
        config: &config::Check,
    ) -> Result<(), Failure> {
        let (next, progress) = (AtomicUsize::new(0), self.progress);
        let (sender, done) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..config.jobs.min(cases.len()) {
                let (sender, next) = (sender.clone(), &next);
                let core = config.threads.occupy();
                scope.spawn(move || {
                    let _core = core;
                    while !supervise::is_interrupted() {
                        let at = next.fetch_add(1, Ordering::Relaxed);
                        let Some(selected) = cases.get(at) else { break };
                        if sender
                            .send((at, search(config, selected, progress)))
                            .is_err()
                        {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            let (mut early, mut wanted) = (BTreeMap::new(), 0);
            // The closure owns the receiver, so that an error in reporting stops the threads.
            self.check_files(files, move |_| {
                while !early.contains_key(&wanted) {
                    let (at, search) = done.recv().ok()?;
                    early.insert(at, search);
                }
                wanted += 1;
                early.remove(&(wanted - 1))
            })
        })
    }
}

fn exit_status(run: &RunReport) -> Exit {
    let exits = run.files.iter().map(|file| {
        let has = |kind| {
            let mut problems = file.cases.iter().flat_map(|case| &case.problems);
            problems.any(|problem| problem.kind == kind)
        };
        match file.status() {
            Status::Pass | Status::XFail => Exit::Passed,
            Status::Inconclusive => Exit::Inconclusive,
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
