//! Assertions for running explorations in `cargo test`. A failure prints the counterexample and the
//! commands that replay it.

#[cfg(feature = "html")]
mod html;
mod options;

use std::io::{self, Write as _};
use std::path::PathBuf;

use rowlock_explorer::Explorer;
use rowlock_model::finding::FindingKind;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::plan::PlanCoverage;
use rowlock_model::redact;
use rowlock_model::verdict::{Exploration, Verdict, Violation};
use rowlock_reports::{Palette, RenderOptions, plans, sanitize, terminal};
use rowlock_scenarios::files::{FileKind, read_named};
use rowlock_scenarios::schedule::{ScheduleFile, with_valid_labels};
use rowlock_scenarios::source::rust_frame;
use rowlock_scenarios::{Scenario, Source};

use crate::output::{file, write_schedule};
use crate::schedule::schedule_file;
use crate::test_options::VARIABLE as OPTIONS_VARIABLE;
#[cfg(feature = "html")]
use html::html_report;
use options::{Options, SUPPORTED};

/// The environment variable that names a schedule file. The test that wrote the file replays it
/// instead of exploring.
const REPLAY_VARIABLE: &str = "ROWLOCK_REPLAY";

/// The width of the timeline in a panic message, in characters.
const WIDTH: usize = 100;

/// The file to which a panic message refers for the steps that it shortens or leaves out.
const FULL_ACCOUNT: &str = if cfg!(feature = "html") {
    "the HTML report"
} else {
    "the schedule file"
};

/// Test assertions on an exploration. If it has no property, they check the
/// [default guarantees](crate::Guarantee::DEFAULT).
pub trait Verify: Sized {
    /// Explores all interleavings within the bounds and asserts that every property holds. Returns
    /// the exploration and its statistics, and prints the verdict with its scope and notes.
    ///
    /// If `ROWLOCK_REPLAY=FILE` is set and `FILE` is a schedule saved by an earlier failure of this
    /// test, only that schedule is run.
    ///
    /// On PostgreSQL, a violation that needs an alternative query plan is printed to standard error as a
    /// warning. It fails the test only with [`Explorer::plans`] set to `All`, or with `ROWLOCK_PLANS=all`.
    ///
    /// # Panics
    /// Panics if a property is violated, or if a run is for review, which means that it ends
    /// differently from running the processes one after another. The message shows the steps that
    /// matter, with their source lines, and ends with the commands that replay the run. With the
    /// feature `html`, it also has the path of an HTML report, which shows the rows and locks at
    /// each step.
    ///
    /// Also panics if the result is inconclusive (no two processes conflicted, a sleep never ended,
    /// a process ignored the error of invalid SQL, or a limit was reached) or if the exploration
    /// fails to run.
    #[track_caller]
    fn assert_holds(self) -> Exploration;

    /// Explores and asserts that the property `name` is violated. Use this for code with a known
    /// bug, so that the test fails once the bug is fixed.
    ///
    /// # Panics
    /// Panics if the property holds, a different property is violated, a run is only for review, or
    /// the result is inconclusive.
    #[track_caller]
    fn assert_violated(self, name: &str) -> Violation;

    /// Explores and asserts that the verdict is `review`, with a finding of this kind. That means
    /// that no property is violated, but some run ends differently from running the processes one
    /// after another. Use this for code in which you accept that difference.
    ///
    /// # Panics
    /// Panics if there is no such run, a property is violated, a finding has another kind, or the
    /// rest of the search is inconclusive.
    #[track_caller]
    fn assert_review(self, kind: FindingKind) -> Violation;
}

impl Verify for Explorer {
    fn assert_holds(self) -> Exploration {
        let explorer = self.or_default_guarantees();
        let test = TestName::current();
        let metadata = ScheduleMetadata::new(&explorer, &test);
        let options = Options::from_environment();
        if let Some(file) = replay_file(&test) {
            return replay(explorer.record_traces(), &file, &metadata, &test, &options);
        }
        let explorer = with_default_plan_mode(explorer).locate_calls(rust_frame);
        let exploration = run(explorer.record_traces());
        match &exploration.verdict {
            Verdict::Holds => {
                if options == Options::default() {
                    println!("{}", sanitized(&exploration.to_string()));
                } else {
                    test.show(&exploration.to_string());
                }
                metadata.print_plan_findings(&exploration.plans, &test);
                exploration
            }
            Verdict::Violated(violation) | Verdict::Review(violation) => {
                let report = metadata.report(violation, &exploration, &test, &options, true);
                let advice = review_advice(violation);
                let test = &test.0;
                fail(&format!(
                    "{report}{advice}To examine the run without an edit, add options ({SUPPORTED}):\n    \
                     {OPTIONS_VARIABLE}=-v cargo test {test}\n"
                ))
            }
            _ => fail(&format!("the result is inconclusive: {exploration}")),
        }
    }

    fn assert_violated(self, name: &str) -> Violation {
        let exploration = explore(self);
        match exploration.verdict {
            Verdict::Violated(violation) if violation.property == name => *violation,
            _ => fail_unexpected(&format!("violated: {name}"), &exploration),
        }
    }

    fn assert_review(self, kind: FindingKind) -> Violation {
        let exploration = explore(self);
        let has_kind = |found: &Violation| found.finding.as_ref().is_some_and(|f| f.kind == kind);
        let rest = exploration.verdict_without_violations();
        let Verdict::Review(violation) = &exploration.verdict else {
            fail_unexpected(&format!("review: {kind}"), &exploration)
        };
        if let Some(other) = exploration.violations().find(|found| !has_kind(found)) {
            let found = Verdict::from(other.clone());
            fail(&format!(
                "expected only `review: {kind}`, found `{found}`: {}",
                other.detail
            ));
        }
        if rest != Verdict::Holds {
            fail(&format!(
                "apart from the review, the result is inconclusive: {rest}"
            ));
        }
        Violation::clone(violation)
    }
}

/// Explores for an assertion that expects a counterexample. Its trace is recorded and its report is
/// printed only if the user has added options.
#[track_caller]
pub(crate) fn explore(explorer: Explorer) -> Exploration {
    let explorer = with_default_plan_mode(explorer.or_default_guarantees());
    let options = Options::from_environment();
    if options == Options::default() {
        return run(explorer);
    }
    let test = TestName::current();
    let metadata = ScheduleMetadata::new(&explorer, &test);
    let exploration = run(explorer.locate_calls(rust_frame).record_traces());
    if let Some(violation) = exploration.verdict.violation() {
        test.show(&metadata.report(violation, &exploration, &test, &options, false));
    }
    exploration
}

#[track_caller]
fn run(explorer: Explorer) -> Exploration {
    match explorer.run() {
        Ok(exploration) => exploration,
        Err(error) => fail(&format!("could not run the exploration: {error}")),
    }
}

#[track_caller]
pub(crate) fn fail_unexpected(expected: &str, found: &Exploration) -> ! {
    fail(&format!(
        "expected `{expected}`, found `{}`\nscope: {}",
        found.verdict, found.scope
    ))
}

/// Returns the text that explains the verdict `review` and how to proceed. Returns an empty string
/// for an actual violation.
fn review_advice(violation: &Violation) -> String {
    match &violation.finding {
        Some(finding) if violation.is_for_review() => format!(
            "This run is for review: it differs from running the processes one after another, and \
             only you know whether that matters.\nIf it does, fix the code. If not, use \
             `assert_review(FindingKind::{:?})`, or state a property instead.\n",
            finding.kind
        ),
        _ => String::new(),
    }
}

#[track_caller]
fn with_default_plan_mode(explorer: Explorer) -> Explorer {
    match crate::plans::with_default_mode(explorer) {
        Ok(explorer) => explorer,
        Err(message) => fail(&message),
    }
}

/// The name of the running test, taken from the thread name that the test harness sets.
struct TestName(String);

impl TestName {
    fn current() -> TestName {
        let thread = std::thread::current();
        TestName(thread.name().unwrap_or("main").to_owned())
    }

    /// Shows `text` even if the test passes, which `eprintln!` would not.
    fn show(&self, text: &str) {
        let _ = writeln!(io::stderr(), "{}: {}", self.0, sanitized(text));
    }

    /// Returns the name of the test's schedule file.
    fn file_name(&self) -> String {
        format!("{}.schedule", self.stem())
    }

    /// Returns the name of the test as a part of a file name.
    fn stem(&self) -> String {
        let safe = |c: char| {
            if c.is_ascii_alphanumeric() || c == '_' {
                c
            } else {
                '-'
            }
        };
        self.0.replace("::", "-").chars().map(safe).collect()
    }
}

/// The scenario of a test, captured before the exploration consumes the explorer.
struct ScheduleMetadata(Scenario);

impl ScheduleMetadata {
    fn new(explorer: &Explorer, test: &TestName) -> ScheduleMetadata {
        ScheduleMetadata(crate::describe::scenario(explorer, &test.0))
    }

    fn file(&self, violation: &Violation) -> ScheduleFile {
        schedule_file(&self.0, &self.0.cases[0], violation)
    }

    /// Saves the schedules of the plan-dependent warnings, and prints the warnings.
    fn print_plan_findings(&self, coverage: &PlanCoverage, test: &TestName) {
        let warnings = coverage.warnings.iter().zip(1..);
        let files = warnings.map_while(|(warning, number)| {
            let name = TestName(format!("{}-plan-{number}", test.0));
            let path = save(&self.file(warning), &name).ok()?;
            Some(path.display().to_string())
        });
        let lines = plans::findings(coverage, &files.collect::<Vec<_>>(), &Palette::plain());
        if !lines.is_empty() {
            test.show(&lines.join("\n"));
        }
    }

    /// Saves the files of a counterexample, and returns its report, which refers to them.
    fn report(
        &self,
        violation: &Violation,
        exploration: &Exploration,
        test: &TestName,
        options: &Options,
        fails_test: bool,
    ) -> String {
        let file = self.file(violation);
        redact::remember(|secrets| secrets.add_violation(violation, file.database));
        let mut report = self.failure_message(violation, test, options);
        for note in &exploration.notes {
            report += &format!("note: {note}\n");
        }
        report += &self.confirmation(violation, options);
        report
            + &html_report(
                &file,
                violation,
                Some(exploration),
                test,
                options,
                fails_test,
            )
    }

    /// Runs the counterexample on a real server if the options ask for it, and returns the answer as
    /// a line.
    #[cfg(feature = "live")]
    fn confirmation(&self, violation: &Violation, options: &Options) -> String {
        if !options.confirms {
            return String::new();
        }
        match crate::confirm::rerun(&self.0, violation) {
            Ok(report) => format!("{}\n", report.message()),
            Err(error) => format!("could not confirm the counterexample: {error}\n"),
        }
    }

    /// Without the feature `live`, the options cannot ask for a confirmation.
    #[cfg(not(feature = "live"))]
    fn confirmation(&self, _: &Violation, _: &Options) -> String {
        String::new()
    }

    /// Saves the schedule file, and returns the counterexample with the commands that replay it.
    fn failure_message(&self, violation: &Violation, test: &TestName, options: &Options) -> String {
        let file = self.file(violation);
        let replay = match save(&file, test) {
            Ok(path) => format!(
                "{REPLAY_VARIABLE}={path} cargo test {test}\non a server: rowlock replay \
                 {path} --on {database}",
                path = path.display(),
                test = test.0,
                database = file.database,
            ),
            Err(error) => format!("could not save the schedule: {error}"),
        };
        let target = file.database.to_string();
        let text = terminal::test_failure(
            &test.0,
            &target,
            violation,
            &replay,
            FULL_ACCOUNT,
            &render_options(options),
        );
        format!("\n{text}")
    }
}

/// Without the feature `html`, there is no report for the message to name.
#[cfg(not(feature = "html"))]
fn html_report(
    _: &ScheduleFile,
    _: &Violation,
    _: Option<&Exploration>,
    _: &TestName,
    _: &Options,
    _: bool,
) -> String {
    String::new()
}

fn render_options(options: &Options) -> RenderOptions {
    RenderOptions {
        width: WIDTH,
        palette: Palette::plain(),
        verbose: options.is_verbose,
    }
}

/// Fails the test with a message that is safe to show.
#[track_caller]
pub(crate) fn fail(message: &str) -> ! {
    panic!("{}", sanitized(message))
}

pub(crate) fn sanitized(text: &str) -> String {
    sanitize::text(text, &redact::known(), false)
}

/// Saves a schedule under the name of its test. Secrets in its SQL are not masked, because
/// `ROWLOCK_REPLAY` runs the code again, and the SQL that this sends must match the file.
fn save(file: &ScheduleFile, test: &TestName) -> io::Result<PathBuf> {
    let path = schedule_directory()?.join(test.file_name());
    write_schedule(&path, &with_valid_labels(file), |_| false)?;
    Ok(path)
}

/// Returns `target/rowlock`, or a temporary directory if the test binary is not in a Cargo target
/// directory.
fn schedule_directory() -> io::Result<PathBuf> {
    let program = std::env::current_exe().unwrap_or_default();
    // Cargo puts a test into `target/PROFILE/build/PACKAGE/HASH/out`.
    let target = program
        .ancestors()
        .nth(4)
        .filter(|build| build.ends_with("build"))
        .and_then(|build| build.parent()?.parent());
    match target {
        Some(target) => Ok(target.join("rowlock")),
        None => file::default_directory(),
    }
}

/// Returns the schedule to replay, if the environment names one that this test wrote.
fn replay_file(test: &TestName) -> Option<ScheduleFile> {
    let path = std::env::var(REPLAY_VARIABLE).ok()?;
    let text = match read_named(path.as_ref(), FileKind::Schedule) {
        Ok(text) => text,
        Err(error) => fail(&format!("{REPLAY_VARIABLE}={path}: {error}")),
    };
    match ScheduleFile::parse(Source::new(path, text)) {
        Ok(file) => (*file.title == *test.0).then_some(file),
        Err(error) => fail(&format!("{REPLAY_VARIABLE}: {error}")),
    }
}

/// Runs the code under test along a single schedule.
fn replay(
    explorer: Explorer,
    file: &ScheduleFile,
    metadata: &ScheduleMetadata,
    test: &TestName,
    options: &Options,
) -> Exploration {
    let scope = explorer.scope();
    let replayed = match explorer.replay(&file.schedule) {
        Ok(replayed) => replayed,
        Err(error) => fail(&format!(
            "the run diverged from the schedule: {error}\nIf the code has changed since the \
             schedule was saved, unset {REPLAY_VARIABLE} to run the full search again."
        )),
    };
    let timeline = terminal::timeline(&replayed.schedule, &[], &render_options(options));
    let Some(violation) = replayed.into_violation() else {
        println!(
            "{}\nthe schedule no longer violates any property",
            sanitized(&timeline)
        );
        let verdict = Verdict::Incomplete(IncompleteReason::OneSchedule);
        return Exploration::new(verdict, scope);
    };
    let text = terminal::violation(
        &file.title,
        &file.database.to_string(),
        &violation,
        "",
        &render_options(options),
    );
    fail(&format!(
        "\n{text}{}{}",
        metadata.confirmation(&violation, options),
        html_report(file, &violation, None, test, options, true)
    ));
}
