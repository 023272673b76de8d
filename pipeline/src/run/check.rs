//! Turns the search of one case into its report: compares the verdict with the expectation, saves
//! and confirms the counterexample, and runs the pinned schedules.
//!
//! A confirmation replays the simulator's schedule on a real server, and compares each result. To
//! pause a statement, the replay makes it wait for a lock, or suspends the process of a temporary
//! server. If the order cannot be forced, the processes run freely until the violation occurs. A
//! finding of the episodes is first repeated as episodes; see `confirm_episode`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rowlock_engine::{interrupt, limits};
use rowlock_explorer::limit_to_tried_runs;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::note::Note;
use rowlock_reports::Remark;
use rowlock_reports::check::{CaseReport, Problem, ProblemKind};
use rowlock_reports::fixes::Fixes;
use rowlock_reports::policy::FailOn;
use rowlock_reports::replay::ReplayReport;
use rowlock_reports::status::Status;
use rowlock_reports::terminal::CrossCheck;
use rowlock_scenarios::replay::{Conclusion, ReplaySource, replay, replay_with_any_plans};
use rowlock_scenarios::scenario::Expectation;

use super::suite::{self, OnViolation, Search, SelectedCase};
use super::{
    Case, CaseOutcome, CheckOptions, Failure, Observer, Origin, ReplayHints, Scenario,
    ScheduleFile, locations, origin, real, schedule_file, schedule_file_name,
};
use crate::backend::{Backend, SearchContext, SearchOptions};
use crate::output::{file, write_schedule};
use crate::replay::scripts::{ReplayFailure, ReplayItem, pinned_items};
use crate::report::{CaseResult, Diagnostic};
use crate::{Exploration, Limits, PlanMode, Verdict, Violation, database, route, supervise};

/// The time that pinned schedules get even if the search has used up the time limit.
const PINNED_TIME_MIN_MS: u64 = 400;

/// Checks one case of a scenario as `rowlock check` does: searches it, compares the verdict with the
/// one that the file expects, confirms a counterexample if [`CheckOptions::confirm`] is set, and runs
/// the pinned schedules. Whatever goes wrong becomes one of the report's
/// [`problems`](CaseReport::problems), so [`CaseReport::status`] covers everything.
///
/// Each call starts its own temporary server. A [`Suite`](super::Suite) shares one among its cases.
pub fn check(scenario: &Scenario, case: &Case, options: &CheckOptions) -> CaseReport {
    let selected = SelectedCase::new(scenario, case);
    if let Err(failure) = suite::validate(&[&selected], options) {
        let mut report = CaseReport::new(selected.named);
        add_failure(&mut report, failure);
        return report;
    }
    let search = suite::search_alone(options, &selected, &(), &|_, _| {});
    Checker::new(options, &(), 1).complete(&selected, search)
}

/// Completes the reports of cases, and owns the real servers that this needs.
pub(crate) struct Checker<'a> {
    pub(crate) config: &'a CheckOptions,
    pub(crate) progress: &'a dyn Observer,
    pub(crate) servers: real::Servers,
    /// A callback that receives the report of a case just before a confirmation or the search for
    /// fixes starts, so that the violation can be shown without waiting for them.
    pub(crate) on_finding: &'a dyn Fn(&CaseReport) -> Result<(), Failure>,
    pub(crate) on_violation: &'a OnViolation<'a>,
    /// Whether a counterexample is shown even if the file expects it.
    shows_expected: bool,
}

impl<'a> Checker<'a> {
    /// Creates the checker for a run that reports on `file_count` files.
    pub(crate) fn new(
        config: &'a CheckOptions,
        progress: &'a dyn Observer,
        file_count: usize,
    ) -> Checker<'a> {
        Checker {
            config,
            progress,
            servers: real::Servers::default(),
            on_finding: &|_| Ok(()),
            on_violation: &|_, _| {},
            shows_expected: file_count == 1 || config.replay_hints == ReplayHints::Always,
        }
    }

    /// Returns the context in which a backend searches a case for this checker.
    pub(crate) fn context<'b>(&self, selected: &'b SelectedCase<'b>) -> SearchContext<'b>
    where
        'a: 'b,
    {
        SearchContext {
            selected,
            config: self.config,
            progress: self.progress,
        }
    }

    /// Completes the report of a case from its search on the simulator, or searches it on a real
    /// server if it needs one. This includes the confirmation, the pinned schedules and the fixes.
    ///
    /// A failure is recorded as a problem of the case, so that a missing server neither hides the
    /// verdict nor stops the other cases.
    pub(crate) fn complete(&mut self, selected: &SelectedCase<'_>, search: Search) -> CaseReport {
        let mut report = CaseReport::new(selected.named.clone());
        report.is_explored = !selected.case.processes.is_empty();
        let completed =
            supervise::catch(|| match (self.config.needs_real(selected.case), search) {
                (false, None) => {
                    self.add_all_pinned(selected, self.config.stopwatch.elapsed(), &mut report)
                }
                (false, Some(search)) => self.add_search(selected, search, &mut report),
                (true, _) => self.explore_on_server(selected, &mut report),
            });
        if let Err(failure) = completed.flatten() {
            add_failure(&mut report, failure);
        }
        if let Some(result) = &mut report.result {
            add_setup_omissions(selected.case, result);
        }
        self.config.html.finish_case(&report);
        report
    }

    /// Does what follows the search in `report`, which has taken `elapsed` on `backend`: confirms its
    /// violation, runs the pinned schedules, and tries fixes. A failure becomes a problem of the case.
    pub(super) fn follow_up(
        &mut self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        options: &SearchOptions,
        elapsed: Duration,
        report: &mut CaseReport,
    ) {
        // The user's time limit is shared with the other cases, unlike the default limit of a search.
        let (time_limit, elapsed) = match self.config.explore.limits.time_ms {
            0 => (options.time_limit, elapsed),
            total_ms => (
                Duration::from_millis(total_ms),
                self.config.stopwatch.elapsed(),
            ),
        };
        let options = &SearchOptions {
            time_limit,
            ..*options
        };
        // Programs sleep in real time unless the server's clock can be set, so this can take minutes.
        let is_slow = self.config.confirm && selected.case.has_programs();
        if is_slow && report.violation().is_some() && !report.status().is_success() {
            let mut early = report.clone();
            // The steps leave room for the fixes that will follow them.
            early.fixes = self.violation_to_fix(report).map(|_| Fixes::default());
            if let Err(failure) = (self.on_finding)(&early) {
                return add_failure(report, failure);
            }
        }
        let scope = report.exploration().map(|found| &found.scope);
        if scope.is_some_and(|scope| scope.live.is_some() && !scope.backend.is_real()) {
            self.add_live_confirmation(backend, selected, elapsed, report);
        } else {
            self.add_confirmation(backend, elapsed, report);
        }
        report.replay_hint = self.replay_hint(selected, report);
        let start = limits::now();
        let others = report.result().into_iter().flat_map(|result| {
            let others = result.exploration.iter().flat_map(|found| &found.others);
            others.chain(&result.accepted)
        });
        let others = Vec::from_iter(others.cloned());
        let surroundings = crate::fixes::Surroundings {
            others: &others,
            recorded_input: None,
        };
        // The fixes come last, because everything else is printed before they are searched for.
        let result = self
            .add_all_pinned(selected, elapsed, report)
            .and_then(|()| {
                let spent = elapsed + (limits::now() - start);
                self.add_advice(selected.case, report);
                self.add_fixes(backend, selected, surroundings, options, spent, report)
            });
        if let Err(failure) = result {
            add_failure(report, failure);
        }
    }

    /// Reruns the violation in `report` on a real server if the options ask for that, and adds the
    /// result to `report`. `spent` is how much of the time limit the search has used.
    pub(crate) fn add_confirmation(
        &mut self,
        backend: &mut dyn Backend,
        spent: Duration,
        report: &mut CaseReport,
    ) {
        let Some(violation) = report.violation() else {
            return;
        };
        match backend.confirm(violation, spent, &mut self.servers) {
            Ok(confirmation) => report.confirmation = confirmation,
            Err(failure) => add_failure(report, failure),
        }
    }

    /// Runs the pinned schedules of a case. `elapsed` is how much of the time limit has been used.
    fn add_all_pinned(
        &self,
        selected: &SelectedCase<'_>,
        elapsed: Duration,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        let limits = &self.config.explore.limits;
        let elapsed_ms = elapsed.as_millis() as u64;
        // Pinned schedules run only on the simulator.
        if self.config.needs_real(selected.case) {
            return Ok(());
        }
        // Pinned schedules do not depend on the seed, so they run only once.
        if selected
            .named
            .seed
            .is_some_and(|seed| seed != self.config.seed(selected.case))
        {
            return Ok(());
        }
        let remaining = Limits {
            time_ms: match limits.time_ms {
                0 => 0,
                all => all.saturating_sub(elapsed_ms).max(PINNED_TIME_MIN_MS),
            },
            ..*limits
        };
        let items = pinned_items(selected.scenario, selected.case, &[]);
        report.pinned_count = items.len();
        supervise::run(&remaining, || {
            let items = items.iter().take_while(|_| !interrupt::is_pending());
            items.for_each(|item| self.add_pinned(item, report));
        })
    }

    /// Adds the outcome of a search to `report`.
    pub(crate) fn add_outcome(
        &self,
        selected: &SelectedCase<'_>,
        outcome: CaseOutcome,
        cross_check: Option<CrossCheck>,
        elapsed: Duration,
        report: &mut CaseReport,
    ) {
        let expect = &selected.case.expect;
        let mut result = CaseResult {
            case: selected.named.clone(),
            expected: expect.to_string(),
            found: "unsupported".to_owned(),
            as_expected: *expect == Expectation::Unsupported,
            exploration: None,
            accepted: Vec::new(),
            routes: route::of_case(selected.case),
            fail_on: self.config.policy.fail_on,
            reason: None,
            cross_check,
            notes: Vec::new(),
            schedule_file: None,
            replay: None,
            warning_files: Vec::new(),
            elapsed,
        };
        match outcome {
            CaseOutcome::Invalid(diagnostic) => {
                let diagnostic =
                    origin::suggest_setup(diagnostic, selected.case, self.config.origin);
                return add_problem(report, ProblemKind::Invalid, diagnostic);
            }
            CaseOutcome::Internal(diagnostic) => {
                let text = format!("{}\n{}", diagnostic.title, supervise::reproducer());
                return add_failure(report, Failure::Internal(text));
            }
            CaseOutcome::Unsupported(diagnostic) => {
                result.reason = Some(diagnostic.title.clone());
                if !result.as_expected {
                    add_problem(report, ProblemKind::Unsupported, diagnostic);
                }
            }
            CaseOutcome::Done(mut exploration, mut notes) => {
                if self.config.requires_supervisor
                    && selected.case.has_programs()
                    && !rowlock_program::is_supervision_off()
                    && !rowlock_program::is_supervision_available()
                {
                    notes.extend(withhold_pass(&mut exploration));
                }
                limit_to_tried_runs(&mut exploration);
                remember_secrets(selected, &exploration);
                result.accepted = self.config.take_accepted(selected.case, &mut exploration);
                result.found = exploration.verdict.to_string();
                result.as_expected = meets_expectation(expect, &exploration, result.fail_on);
                let lost_jobs =
                    origin::note_on_lost_jobs(selected.case, &exploration, self.config.origin);
                let advice = lost_jobs.or_else(|| origin::note_on_leak(&exploration));
                result.notes = Vec::from_iter(advice.map(Remark::from));
                result
                    .notes
                    .extend(origin::render(&notes, self.config.origin));
                let no_lines =
                    origin::note_on_missing_lines(selected.case, &exploration, self.config);
                result.notes.extend(no_lines.map(Remark::from));
                if let Some(directory) = &self.config.write_schedules
                    && selected.has_schedules()
                    && let Err(failure) = save_all(
                        selected,
                        &exploration,
                        directory,
                        &self.config.explore.limits,
                        &mut result,
                    )
                {
                    add_failure(report, failure);
                }
                if let Some(violation) = exploration.verdict.violation_mut()
                    && !matches!(self.config.origin, Origin::CommandLine | Origin::NodeTest)
                {
                    locations::add_step_lines(selected, violation);
                    report.line = locations::property_line(selected, violation);
                }
                result.exploration = Some(exploration);
            }
        }
        report.elapsed = self.config.timings.then_some(elapsed);
        report.result = Some(Box::new(result));
        self.config
            .html
            .add_finding(selected.scenario, selected.case, report);
    }

    /// Replays a pinned schedule on the simulator. The simulator is deterministic, so it is retried
    /// only with other query plans.
    fn add_pinned(&self, item: &ReplayItem<'_>, report: &mut CaseReport) {
        let mut harness = database::harness(item.version);
        let run = match self.config.explore.plans {
            Some(PlanMode::Default) => replay(&mut *harness, item.script),
            _ => replay_with_any_plans(&mut *harness, item.script),
        };
        if interrupt::is_pending() {
            return;
        }
        match run.map_err(|error| item.classify_error(error)) {
            Ok(replay) => {
                let replayed = ReplayReport {
                    case: item.case.clone(),
                    schedule: item.name.clone(),
                    property: None,
                    replay,
                    is_for_review: false,
                    tries: 1,
                };
                self.config.html.add_replay(item, &replayed, false);
                report.pinned.push(replayed);
            }
            Err(ReplayFailure::Fatal(failure)) => add_failure(report, failure),
            Err(ReplayFailure::Unsupported(diagnostic)) => {
                add_problem(report, ProblemKind::Unsupported, diagnostic);
            }
            Err(ReplayFailure::Invalid(diagnostic)) => {
                add_problem(report, ProblemKind::Invalid, diagnostic);
            }
        }
    }

    /// Returns whether the counterexample in `report` is shown with the command that replays it.
    pub(super) fn wants_replay_hint(&self, report: &CaseReport) -> bool {
        self.config.replay_hints != ReplayHints::Never
            && (self.shows_expected || !report.status().is_success())
    }

    /// Returns the command line that replays a counterexample that will be shown, and saves the
    /// schedule first if necessary.
    fn replay_hint(&self, selected: &SelectedCase<'_>, report: &CaseReport) -> Option<String> {
        let violation = report.violation()?;
        if !self.wants_replay_hint(report) {
            return None;
        }
        let file = report.result()?.schedule_file.as_ref();
        if let Some(file) = file.filter(|_| selected.case.has_programs()) {
            return Some(self.replaying_command(selected, file));
        }
        if report.exploration()?.scope.backend.is_real() {
            return None;
        }
        if !selected.has_schedules() {
            let hint = "add --confirm to run the steps on a real server";
            return (!self.config.confirm).then(|| hint.to_owned());
        }
        let is_confirmed = report
            .confirmation
            .as_ref()
            .is_some_and(|c| c.status() == Status::Pass);
        let file = match file {
            Some(file) => Ok(file.clone()),
            None if is_confirmed => return None,
            None => file::default_directory()
                .map_err(|error| Failure::Io(error.to_string()))
                .and_then(|directory| {
                    save(
                        selected,
                        violation,
                        &schedule_path(selected, &directory),
                        &self.config.explore.limits,
                    )
                }),
        };
        let scenario = &selected.named.file;
        Some(match file {
            Ok(file) => format!(
                "rowlock replay {file} --on {}",
                selected.named.database_name()
            ),
            Err(_) => format!("first run rowlock check {scenario} --write-schedules DIR"),
        })
    }
}

/// States in `result` which files and statements of the setup of `case` have not run.
fn add_setup_omissions(case: &Case, result: &mut CaseResult) {
    for setup in case.setup_scripts() {
        let skipped = setup.skipped_files().map(str::to_owned);
        result.notes.extend(skipped.map(Remark::from));
        if let Some(found) = &mut result.exploration {
            found.scope.omissions.extend(setup.omissions(case.database));
        }
    }
}

/// Changes the verdict of a search from `holds` to `incomplete`, because the programs ran on real
/// clocks and so their timers were not explored. Any violations are kept.
///
/// Returns a hint for the user if the verdict has changed and there is no violation.
fn withhold_pass(found: &mut Exploration) -> Option<Note> {
    if found.verdict_without_violations() != Verdict::Holds {
        return None;
    }
    let violations = found.take_violations();
    found.verdict = Verdict::Incomplete(IncompleteReason::NoSupervisor);
    let advice = violations.is_empty().then(|| {
        Note::hint(
            "controlling the clocks of programs needs Linux with ptrace, which a \
             container or a debugger can forbid; if the code has no timer that matters, set \
             ROWLOCK_SUPERVISOR=off to accept real clocks",
        )
    });
    found.notes.extend(advice.clone());
    found.add_violations(violations);
    advice
}

/// Registers the secrets in the runs that the report of a case shows and in its setup, so that they are masked
/// in all output.
pub(crate) fn remember_secrets(selected: &SelectedCase<'_>, exploration: &Exploration) {
    let mut violations = Vec::from_iter(&exploration.plans.warnings);
    violations.extend(exploration.violations());
    violations.extend(exploration.stopped_run());
    let rows = exploration.faults.rows.iter();
    violations.extend(rows.filter_map(|row| row.repetition.as_ref()?.example.as_deref()));
    let rows = exploration.faults.rows.iter();
    let row_runs = Vec::from_iter(rows.filter_map(|row| row.run.as_deref()));
    if violations.is_empty() && row_runs.is_empty() {
        return;
    }
    let case = selected.case;
    rowlock_model::redact::remember(|secrets| {
        for setup in case.setup_scripts() {
            secrets.add_sql(&setup.text, &[], case.database);
        }
        for run in row_runs {
            secrets.add_row_run(run, case.database);
        }
        for violation in violations {
            if case.has_programs() {
                secrets.add_violation(violation, case.database);
                continue;
            }
            // A script can get a secret only from its setup. Values that the server generates are not secrets.
            let initial = violation
                .trace
                .as_ref()
                .and_then(|trace| trace.states.first());
            for table in initial.iter().flat_map(|state| &state.tables) {
                secrets.add_table(table);
            }
        }
    });
}

fn add_problem(report: &mut CaseReport, kind: ProblemKind, diagnostic: Diagnostic) {
    report.problems.push(Problem { kind, diagnostic });
}

pub(super) fn add_failure(report: &mut CaseReport, failure: Failure) {
    let kind = match failure {
        Failure::Usage(_) | Failure::Files(_) => ProblemKind::Invalid,
        Failure::Incomplete(_) => ProblemKind::Incomplete,
        Failure::Internal(_) => ProblemKind::Internal,
        _ => ProblemKind::Environment,
    };
    let diagnostics = match failure {
        Failure::Files(diagnostics) => diagnostics,
        other => vec![Diagnostic::file(&*report.case.file, other.to_string())],
    };
    for diagnostic in diagnostics {
        add_problem(report, kind, diagnostic);
    }
}

/// Returns whether a result meets the file's expectation. A random search cannot be exhaustive, so
/// it satisfies `holds` if it finds no violation. If `fail_on` tolerates all findings, the
/// expectation `holds` is compared with the verdict that the search has without them.
fn meets_expectation(expected: &Expectation, found: &Exploration, fail_on: FailOn) -> bool {
    match (expected, &found.verdict) {
        (Expectation::Holds, _) => {
            let rest = found.verdict_without_violations();
            fail_on.worst_status(found).is_success()
                && (rest == Verdict::Holds || rest.is_clean_sample())
        }
        (Expectation::Violated(name), Verdict::Violated(v) | Verdict::Review(v)) => {
            v.property == **name
        }
        (Expectation::Review, Verdict::Review(_)) => true,
        (Expectation::Vacuous, Verdict::Vacuous(_)) => true,
        (Expectation::Incomplete, Verdict::Incomplete(_)) => true,
        _ => false,
    }
}

/// Saves the counterexample and those of the plan-dependent warnings, and records their paths.
fn save_all(
    selected: &SelectedCase<'_>,
    exploration: &Exploration,
    directory: &Path,
    limits: &Limits,
    result: &mut CaseResult,
) -> Result<(), Failure> {
    let path = schedule_path(selected, directory);
    if let Some(violation) = exploration.verdict.violation() {
        result.schedule_file = Some(save(selected, violation, &path, limits)?);
    }
    for (warning, number) in exploration.plans.warnings.iter().zip(1..) {
        let path = path.with_extension(format!("plan-{number}.schedule"));
        result
            .warning_files
            .push(save(selected, warning, &path, limits)?);
    }
    Ok(())
}

fn schedule_path(selected: &SelectedCase<'_>, directory: &Path) -> PathBuf {
    directory.join(schedule_file_name(&selected.named))
}

/// Writes a schedule file and returns its path as text.
fn save(
    selected: &SelectedCase<'_>,
    violation: &Violation,
    path: &Path,
    limits: &Limits,
) -> Result<String, Failure> {
    let schedule = schedule_file(selected.scenario, selected.case, violation);
    let still_replays = |masked: &ScheduleFile| {
        let mut harness = database::harness(selected.case.version);
        let replay = supervise::run(limits, || replay(&mut *harness, ReplaySource::File(masked)));
        matches!(replay, Ok(Ok(replay)) if replay.conclusion == Conclusion::Confirmed)
    };
    write_schedule(path, &schedule, still_replays)
        .map_err(|error| Failure::Io(format!("{}: {error}", path.display())))?;
    Ok(path.display().to_string())
}

#[cfg(test)]
mod tests {
    use rowlock_model::scope::Scope;

    use super::*;

    #[test]
    fn only_a_pass_needs_a_supervisor() {
        let mut passed = Exploration::new(Verdict::Holds, Scope::default());
        let advice = withhold_pass(&mut passed).unwrap();
        assert_eq!(
            passed.verdict,
            Verdict::Incomplete(IncompleteReason::NoSupervisor)
        );
        assert!(advice.to_string().contains("ROWLOCK_SUPERVISOR=off"));

        let mut stopped = Exploration::new(Verdict::stopped("time limit"), Scope::default());
        assert_eq!(withhold_pass(&mut stopped), None);
        assert_eq!(stopped.verdict, Verdict::stopped("time limit"));
    }
}
