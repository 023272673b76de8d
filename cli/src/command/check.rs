//! `rowlock check`: explores scenarios and compares each verdict with the one that the scenario
//! file expects.

mod real;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rowlock::internals::reports::replay::{self as report, ReplayReport, Summary};
use rowlock::internals::scenarios::replay::{replay, replay_with_any_plans};
use rowlock::internals::scenarios::scenario::Expectation;
use rowlock::report::{Case as ReportCase, CaseResult, Columns, Diagnostic, Tally, json, terminal};
use rowlock::run::{
    Case, CaseOutcome, ExploreOptions, Scenario, check_case, schedule_file, schedule_file_name,
};
use rowlock::{Exploration, PlanMode, Random, Verdict, Violation};

use crate::args::{self, Format};
use crate::command::replay::report_replay_error;
use crate::exit::{Exit, Failure};
use crate::output::{Output, ProgressLine};
use crate::scripts::{ReplayItem, pinned_items, report_case};
use crate::{config, harnesses, input, interrupt};

/// Checks every selected case.
pub(crate) fn run(args: args::Check, output: &Output) -> Result<Exit, Failure> {
    let config = config::Check::from_args(args.options)?;
    config.html.write_after(output, || {
        let scenarios = input::load_scenarios(&args.paths, &config.filter)?;
        check_scenarios(&scenarios, &config, output)
    })
}

/// Checks the selected cases of `scenarios` and prints the results.
pub(crate) fn check_scenarios(
    scenarios: &[Scenario],
    config: &config::Check,
    output: &Output,
) -> Result<Exit, Failure> {
    let cases = with_seeds(select_cases(scenarios, &config.filter), config);
    if cases.is_empty() {
        return Err(Failure::Usage(
            "no case matches the given filters; run `rowlock list` to see the available cases"
                .to_owned(),
        ));
    }
    let explored = cases
        .iter()
        .filter(|selected| !selected.case.processes.is_empty());
    if config.checkpoint.is_some() && explored.count() != 1 {
        return Err(Failure::Usage(
            "--checkpoint requires exactly one case; select one with --on, --isolation and \
             --variant"
                .to_owned(),
        ));
    }
    let has_programs = cases.iter().any(|selected| selected.case.has_programs());
    if has_programs && (config.checkpoint.is_some() || config.write_schedules.is_some()) {
        return Err(Failure::Usage(
            "--checkpoint and --write-schedules do not apply to external programs; use --confirm \
             to replay a counterexample"
                .to_owned(),
        ));
    }
    if config.real.is_some() && !cases.iter().all(|selected| selected.case.has_programs()) {
        return Err(Failure::Usage(
            "--on: only scenarios with external programs can be explored on a real server; use \
             sim:postgres with --confirm, `rowlock replay` or `rowlock mirror`"
                .to_owned(),
        ));
    }
    let columns = Columns::fitting(cases.iter().map(|selected| &selected.named));
    let mut check = Check {
        config,
        output,
        columns,
        tally: Tally::default(),
        exit: Exit::Passed,
        servers: real::Servers::default(),
    };
    check.start()?;
    let start = Instant::now();
    interrupt::install_handler();
    let checked = match config.jobs {
        2.. if config.real.is_none() => check.run_parallel(&cases)?,
        _ => check.run_sequential(&cases)?,
    };
    if checked < cases.len() {
        let left = cases.len() - checked;
        output.error_line(&format!(
            "interrupted: {left} of {} cases were not checked",
            cases.len()
        ));
        check.exit = check.exit.combine(Exit::Inconclusive);
    }
    // Results for programs contain no timing, so that a command always prints the same bytes.
    check.finish((!has_programs).then(|| start.elapsed()))
}

/// A selected case and its scenario.
#[derive(Clone)]
struct SelectedCase<'a> {
    scenario: &'a Scenario,
    case: &'a Case,
    named: ReportCase,
}

fn select_cases<'a>(
    scenarios: &'a [Scenario],
    filter: &config::CaseFilter,
) -> Vec<SelectedCase<'a>> {
    let all = scenarios
        .iter()
        .flat_map(|scenario| scenario.cases.iter().map(move |case| (scenario, case)));
    all.filter(|(_, case)| filter.includes(&case.variant, case.version, case.isolation))
        .map(|(scenario, case)| SelectedCase {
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

/// Returns the exploration options for a case.
fn mode(config: &config::Check, selected: &SelectedCase<'_>) -> ExploreOptions {
    ExploreOptions {
        limits: config.limits.clone(),
        reductions: config.reductions,
        seed: selected.named.seed.unwrap_or(config.seed),
        random: config.random,
        strategy: config.strategy,
        coverage: config.coverage,
        guarantees: config.guarantees.clone(),
        iterative: config.iterative,
        dpor: config.dpor,
        granularity: config.granularity,
        checkpoint: config.checkpoint.clone(),
        plans: config.plans,
        record_traces: config.html.is_requested(),
        programs: config.programs.clone(),
    }
}

/// Explores one case, updating the progress line until it finishes or the user presses Ctrl-C.
fn explore_case(
    config: &config::Check,
    selected: &SelectedCase<'_>,
    line: &ProgressLine,
) -> CaseOutcome {
    let start = Instant::now();
    check_case(
        selected.scenario,
        selected.case,
        &mode(config, selected),
        &mut |progress| {
            line.update(progress, start.elapsed());
            match interrupt::is_requested() {
                true => ControlFlow::Break("interrupted".to_owned()),
                false => ControlFlow::Continue(()),
            }
        },
    )
}

/// The state of a running `rowlock check` command.
struct Check<'a> {
    config: &'a config::Check,
    output: &'a Output,
    columns: Columns,
    tally: Tally,
    exit: Exit,
    servers: real::Servers,
}

impl Check<'_> {
    fn json(&self) -> bool {
        self.config.report.format == Format::Json
    }

    /// Prints the header. It always includes the seed, so that the run can be reproduced.
    fn start(&self) -> Result<(), Failure> {
        let version = env!("CARGO_PKG_VERSION");
        let seed = self.config.seed;
        if self.json() {
            self.output.line(&json::start(version, seed))
        } else {
            self.output.line(&format!("rowlock {version}, seed {seed}"))
        }
    }

    fn check_case(&mut self, selected: &SelectedCase<'_>) -> Result<(), Failure> {
        if self.config.real.is_some() {
            return self.explore_on_server(selected);
        }
        if !selected.case.processes.is_empty() {
            let (explored, elapsed) = self.explore(selected);
            self.handle_outcome(selected, explored, elapsed)?;
        }
        self.replay_all_pinned(selected)
    }

    fn replay_all_pinned(&mut self, selected: &SelectedCase<'_>) -> Result<(), Failure> {
        // Pinned schedules do not depend on the seed, so run them only once.
        if selected
            .named
            .seed
            .is_some_and(|seed| seed != self.config.seed)
        {
            return Ok(());
        }
        for item in pinned_items(selected.scenario, selected.case, &[]) {
            self.replay_pinned(&item)?;
        }
        Ok(())
    }

    /// Replays a pinned schedule on the simulator. The simulator is deterministic, so it is retried
    /// only with other query plans.
    fn replay_pinned(&mut self, item: &ReplayItem<'_>) -> Result<(), Failure> {
        let mut harness = harnesses::simulated(item.version);
        self.tally.pinned += 1;
        let run = match self.config.plans {
            Some(PlanMode::Default) => replay(&mut *harness, item.script),
            _ => replay_with_any_plans(&mut *harness, item.script),
        };
        let run = match run {
            Ok(run) => run,
            Err(error) => {
                let exit = report_replay_error(item, error, &self.config.html, self.output)?;
                self.exit = self.exit.combine(exit);
                return Ok(());
            }
        };
        let replayed = ReplayReport {
            case: item.case.clone(),
            schedule: item.name.clone(),
            replay: run,
            tries: 1,
        };
        self.config.html.add_replay(item, &replayed, false);
        let same = replayed.summary() == Summary::Confirmed;
        self.tally.pinned_same += u64::from(same);
        self.exit = self.exit.combine(match (same, replayed.is_unsupported()) {
            (true, _) => Exit::Passed,
            (false, true) => Exit::Inconclusive,
            (false, false) => Exit::Failed,
        });
        if self.json() {
            self.output.line(&report::json(&replayed))?;
        } else if !same || self.output.render_options.verbose {
            let options = &self.output.render_options;
            self.output
                .line(&report::line(&replayed, self.columns, options))?;
            self.output
                .line(&format!("\n{}", report::timeline(&replayed, options)))?;
        }
        Ok(())
    }

    /// Explores a case on the current thread and returns the outcome and the elapsed time.
    fn explore(&self, selected: &SelectedCase<'_>) -> (CaseOutcome, Duration) {
        let start = Instant::now();
        let progress = ProgressLine::new(self.output, &selected.named.name());
        let explored = explore_case(self.config, selected, &progress);
        (explored, start.elapsed())
    }

    /// Checks the cases sequentially. Returns the number checked, which is less than the total
    /// after an interrupt.
    fn run_sequential(&mut self, cases: &[SelectedCase<'_>]) -> Result<usize, Failure> {
        for (at, selected) in cases.iter().enumerate() {
            if interrupt::is_requested() {
                return Ok(at);
            }
            self.check_case(selected)?;
        }
        Ok(cases.len())
    }

    /// Checks the cases in parallel and reports each as soon as all earlier cases have been
    /// reported. Returns the number checked, which is less than the total after an interrupt.
    fn run_parallel(&mut self, cases: &[SelectedCase<'_>]) -> Result<usize, Failure> {
        let jobs = self.config.jobs.min(cases.len());
        let config = self.config;
        let next = AtomicUsize::new(0);
        let (sender, done) = mpsc::channel();
        thread::scope(|scope| {
            for _ in 0..jobs {
                let (sender, next) = (sender.clone(), &next);
                scope.spawn(move || {
                    while !interrupt::is_requested() {
                        let at = next.fetch_add(1, Ordering::Relaxed);
                        let Some(selected) = cases.get(at) else { break };
                        let start = Instant::now();
                        let explored = (!selected.case.processes.is_empty()).then(|| {
                            let silent = ProgressLine::silent();
                            explore_case(config, selected, &silent)
                        });
                        if sender.send((at, explored, start.elapsed())).is_err() {
                            break;
                        }
                    }
                });
            }
            drop(sender);
            let mut early = BTreeMap::new();
            let mut at = 0;
            for (case, explored, elapsed) in done {
                early.insert(case, (explored, elapsed));
                while let Some((explored, elapsed)) = early.remove(&at) {
                    if let Some(explored) = explored {
                        self.handle_outcome(&cases[at], explored, elapsed)?;
                    }
                    self.replay_all_pinned(&cases[at])?;
                    at += 1;
                }
            }
            Ok(at)
        })
    }

    fn handle_outcome(
        &mut self,
        selected: &SelectedCase<'_>,
        explored: CaseOutcome,
        elapsed: Duration,
    ) -> Result<(), Failure> {
        match explored {
            CaseOutcome::Done(exploration, notes) => {
                self.handle_exploration(selected, exploration, notes, elapsed)
            }
            CaseOutcome::Unsupported(problem) => {
                self.handle_unsupported(selected, &problem, elapsed)
            }
            CaseOutcome::Invalid(problem) => {
                self.config.html.add_error(&selected.named, &problem);
                self.output.report_failure(&Failure::Files(vec![problem]));
                self.exit = self.exit.combine(Exit::Usage);
                self.tally.cases += 1;
                self.tally.inconclusive += 1;
                Ok(())
            }
        }
    }

    fn handle_exploration(
        &mut self,
        selected: &SelectedCase<'_>,
        exploration: Exploration,
        notes: Vec<String>,
        elapsed: Duration,
    ) -> Result<(), Failure> {
        let as_expected = Self::meets_expectation(&selected.case.expect, &exploration.verdict);
        match &exploration.verdict {
            Verdict::Holds => self.tally.holds += 1,
            Verdict::Violated(_) => self.tally.violated += 1,
            Verdict::Vacuous(_) | Verdict::Incomplete(_) | Verdict::Unsupported(_) => {
                self.tally.inconclusive += 1;
            }
        }
        let inconclusive = !matches!(exploration.verdict, Verdict::Holds | Verdict::Violated(_));
        let schedule_file = match (&exploration.verdict, &self.config.write_schedules) {
            // Report the violation even if its schedule cannot be saved.
            (Verdict::Violated(violation), Some(directory)) => self
                .write_schedule(selected, violation, directory)
                .map_err(|failure| {
                    self.output.report_failure(&failure);
                    self.exit = self.exit.combine(failure.exit());
                })
                .ok(),
            _ => None,
        };
        let warning_files = self.write_warning_schedules(selected, &exploration.plans.warnings);
        self.tally.plan_warnings += u64::from(!exploration.plans.warnings.is_empty());
        let result = CaseResult {
            case: selected.named.clone(),
            expected: selected.case.expect.to_string(),
            found: exploration.verdict.to_string(),
            as_expected,
            exploration: Some(exploration),
            reason: None,
            notes,
            schedule_file: schedule_file.map(|path| path.display().to_string()),
            warning_files,
            elapsed,
        };
        self.count(as_expected, inconclusive);
        self.report(selected, &result)?;
        match result.exploration.map(|exploration| exploration.verdict) {
            Some(Verdict::Violated(violation)) if self.config.confirm => {
                self.confirm(selected, &violation)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether a verdict meets the expectation. A random search cannot be exhaustive, so it
    /// satisfies `holds` if it finds no violation.
    fn meets_expectation(expected: &Expectation, found: &Verdict) -> bool {
        match (expected, found) {
            (Expectation::Holds, Verdict::Holds) => true,
            (Expectation::Holds, Verdict::Incomplete(_)) => Random::found_nothing(found),
            (Expectation::Violated(name), Verdict::Violated(v)) => **name == v.property,
            (Expectation::Vacuous, Verdict::Vacuous(_)) => true,
            (Expectation::Incomplete, Verdict::Incomplete(_)) => true,
            _ => false,
        }
    }

    fn handle_unsupported(
        &mut self,
        selected: &SelectedCase<'_>,
        problem: &Diagnostic,
        elapsed: Duration,
    ) -> Result<(), Failure> {
        let as_expected = selected.case.expect == Expectation::Unsupported;
        if !as_expected {
            self.config.html.add_error(&selected.named, problem);
            let problem = problem.clone();
            self.output.report_failure(&Failure::Files(vec![problem]));
        }
        let result = CaseResult {
            case: selected.named.clone(),
            expected: selected.case.expect.to_string(),
            found: "unsupported".to_owned(),
            as_expected,
            exploration: None,
            reason: Some(problem.title.clone()),
            notes: Vec::new(),
            schedule_file: None,
            warning_files: Vec::new(),
            elapsed,
        };
        self.tally.inconclusive += 1;
        self.count(as_expected, true);
        self.report(selected, &result)
    }

    fn count(&mut self, as_expected: bool, inconclusive: bool) {
        self.tally.cases += 1;
        self.tally.as_expected += u64::from(as_expected);
        let exit = match (as_expected, inconclusive) {
            (true, _) => Exit::Passed,
            (false, true) => Exit::Inconclusive,
            (false, false) => Exit::Failed,
        };
        self.exit = self.exit.combine(exit);
    }

    fn report(&self, selected: &SelectedCase<'_>, result: &CaseResult) -> Result<(), Failure> {
        (self.config.html).add_result(selected.scenario, selected.case, result);
        let violation = match result.exploration.as_ref().map(|e| &e.verdict) {
            Some(Verdict::Violated(violation)) => Some(&**violation),
            _ => None,
        };
        if self.json() {
            self.output.line(&json::case(result))?;
            if let Some(violation) = violation.filter(|_| self.config.draw) {
                let options = &self.output.render_options;
                (self.output).line(&json::counterexample(&result.case, violation, options))?;
            }
            if let Some(violation) = violation.filter(|_| self.config.report.steps) {
                let events = &violation.schedule.events;
                let steps = json::steps(
                    Some(&result.case),
                    "violation",
                    events,
                    &violation.relevant_events,
                );
                self.output.write(&steps)?;
            }
            return self.report_warning_steps(result);
        }
        let options = &self.output.render_options;
        self.output
            .line(&terminal::case_line(result, self.columns, options))?;
        if let Some(violation) = violation {
            if !result.as_expected || self.config.report.steps {
                let replay = self.replay_command(selected, violation, result);
                let target = result.case.target();
                let title = &result.case.title;
                let text = terminal::violation(title, &target, violation, &replay, options);
                self.output.line(&format!("\n{text}"))?;
            } else if let Some(file) = &result.schedule_file {
                self.output.line(&format!("        schedule: {file}"))?;
            }
        }
        self.report_warning_steps(result)
    }

    /// Prints the counterexamples of the plan-dependent warnings, if `--steps` is given.
    fn report_warning_steps(&self, result: &CaseResult) -> Result<(), Failure> {
        let exploration = result.exploration.iter();
        let shown = exploration.filter(|_| self.config.report.steps);
        for (warning, number) in shown.flat_map(|e| &e.plans.warnings).zip(1..) {
            let name = format!("plan-dependent warning {number}");
            let text = if self.json() {
                let (events, relevant) = (&warning.schedule.events, &warning.relevant_events);
                json::steps(Some(&result.case), &name, events, relevant)
            } else {
                let (target, options) = (result.case.target(), &self.output.render_options);
                format!(
                    "\n{}\n",
                    terminal::violation(&name, &target, warning, "", options)
                )
            };
            self.output.write(&text)?;
        }
        Ok(())
    }

    /// Saves the counterexamples of plan-dependent warnings, if `--write-schedules` is given, and
    /// returns their paths.
    fn write_warning_schedules(
        &mut self,
        selected: &SelectedCase<'_>,
        warnings: &[Violation],
    ) -> Vec<String> {
        let Some(directory) = &self.config.write_schedules else {
            return Vec::new();
        };
        let base = directory.join(schedule_file_name(&selected.named));
        let mut files = Vec::new();
        for (warning, number) in warnings.iter().zip(1..) {
            let path = base.with_extension(format!("plan-{number}.schedule"));
            let text = schedule_file(selected.scenario, selected.case, warning).to_string();
            if let Err(error) = fs::create_dir_all(directory).and_then(|()| fs::write(&path, text))
            {
                let failure = Failure::Io(format!("{}: {error}", path.display()));
                self.output.report_failure(&failure);
                self.exit = self.exit.combine(failure.exit());
                break;
            }
            files.push(path.display().to_string());
        }
        files
    }

    /// Returns the command line that replays a violation, saving the schedule first if necessary.
    fn replay_command(
        &self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        result: &CaseResult,
    ) -> String {
        if selected.case.has_programs() && (self.config.confirm || self.config.real.is_some()) {
            return String::new();
        }
        if selected.case.has_programs() {
            return "add --confirm to run the programs on a real server".to_owned();
        }
        let file = match &result.schedule_file {
            Some(file) => file.clone(),
            None => {
                let directory = std::env::temp_dir().join("rowlock");
                match self.write_schedule(selected, violation, &directory) {
                    Ok(path) => path.display().to_string(),
                    Err(failure) => {
                        self.output.report_failure(&failure);
                        let scenario = &selected.named.file;
                        return format!("first run rowlock check {scenario} --write-schedules DIR");
                    }
                }
            }
        };
        format!("rowlock replay {file} --on {}", selected.case.database)
    }

    fn write_schedule(
        &self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        directory: &Path,
    ) -> Result<PathBuf, Failure> {
        let path = directory.join(schedule_file_name(&selected.named));
        let text = schedule_file(selected.scenario, selected.case, violation).to_string();
        fs::create_dir_all(directory)
            .and_then(|()| fs::write(&path, text))
            .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))?;
        Ok(path)
    }

    fn finish(self, elapsed: Option<Duration>) -> Result<Exit, Failure> {
        if self.json() {
            let summary = json::summary(&self.tally, self.exit.number());
            self.output.line(&summary)?;
        } else {
            let summary = terminal::summary(&self.tally, elapsed, &self.output.render_options);
            self.output.line(&format!("\n{summary}"))?;
        }
        Ok(self.exit)
    }
}
