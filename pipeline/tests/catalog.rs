//! Checks each file in `scenarios` on the simulators, as `rowlock check` does. Every case must have the
//! verdict that its file expects, and every pinned schedule must have its recorded results.
//!
//! The searches are exhaustive within the bounds of each file, and need no database server. A test has
//! the name of its file, so `cargo test --test catalog lease` runs `claims/lease.toml`, among others.
//! The one exception is [`state_limit`], which shortens a few searches under `./test`.

use std::path::{Path, PathBuf};

use libtest_mimic::{Arguments, Failed, Trial};
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_pipeline::Verdict;
use rowlock_pipeline::input::{CaseFilter, expand_paths, load_each_scenario};
use rowlock_pipeline::report::detail::{self, Drawing};
use rowlock_pipeline::report::{CaseReport, Diagnostic, Palette, RenderOptions};
use rowlock_pipeline::run::{CheckOptions, RealServer, check};
use rowlock_testing::long;

/// The older servers on which the scenarios were recorded. Otherwise a case that names no version
/// runs on the newest.
const OLDER_VERSIONS: [&str; 2] = ["postgres:15", "mariadb:10.11"];

/// The number of states after which `./test` stops the search of a case in `bugs` or `regressions`.
const QUICK_STATES_MAX: u64 = 3_000;

/// The width of the reports of a failed test, in columns.
const WIDTH: usize = 100;

fn main() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("scenarios");
    let files = expand_paths(std::slice::from_ref(&root), &["toml", "spec"]);
    let files = files.expect("the directory has scenario files");
    let mut trials = Vec::from_iter(files.iter().cloned().map(|file| {
        let name = file.strip_prefix(&root).expect("it was found there");
        let limit = state_limit(name);
        Trial::test(name.display().to_string(), move || {
            check_files(&[file], &CaseFilter::default(), limit)
        })
    }));
    trials.extend(OLDER_VERSIONS.map(|version| {
        let files = files.clone();
        long(Trial::test(
            format!("older_versions::{version}"),
            move || {
                let filter = CaseFilter {
                    databases: vec![version.parse()?],
                    ..CaseFilter::default()
                };
                check_files(&files, &filter, None)
            },
        ))
    }));
    libtest_mimic::run(&Arguments::from_args(), trials).exit();
}

/// Returns the limit on states for the file with this path in `scenarios`. There is one only under
/// `./test` without `--all`, which sets `ROWLOCK_FULL_TESTS=0`, and only for `bugs` and `regressions`.
/// A few of their cases would otherwise take as long as the rest of the catalog.
fn state_limit(file: &Path) -> Option<u64> {
    let is_quick = std::env::var_os("ROWLOCK_FULL_TESTS").is_some_and(|value| value == "0");
    let may_be_limited = file.starts_with("bugs") || file.starts_with("regressions");
    (is_quick && may_be_limited).then_some(QUICK_STATES_MAX)
}

/// Checks the cases of `files` that match `filter`. Fails with the report of each case that has an
/// unexpected result, and also if no case matches. A search that stops at `limit` needs no verdict.
fn check_files(files: &[PathBuf], filter: &CaseFilter, limit: Option<u64>) -> Result<(), Failed> {
    let mut options = CheckOptions {
        real_server: RealServer::Never,
        ..CheckOptions::default()
    };
    options.explore.limits.states = limit.unwrap_or(u64::MAX);
    let mut reports = Vec::new();
    for loaded in load_each_scenario(files, filter)? {
        let scenario = loaded.map_err(|broken| render_all(&broken.errors))?;
        let cases = scenario.cases.iter();
        let cases = cases.filter(|c| filter.includes(&c.variant, c.version, c.isolation));
        reports.extend(cases.map(|case| check(&scenario, case, &options)));
    }
    if reports.is_empty() {
        return Err("no case was checked".into());
    }
    if limit.is_some() {
        // The pinned schedules of these cases must still have their results.
        for report in reports.iter_mut().filter(|report| is_stopped(report)) {
            report.result = None;
        }
    }
    reports.retain(|report| !report.status().is_success());
    if reports.is_empty() {
        return Ok(());
    }
    Err(String::from_iter(reports.iter().map(describe)).into())
}

fn is_stopped(report: &CaseReport) -> bool {
    let Some(Verdict::Incomplete(reason)) = report.exploration().map(|found| &found.verdict) else {
        return false;
    };
    matches!(reason.cause(), IncompleteReason::Stopped(_))
}

fn describe(report: &CaseReport) -> String {
    let options = RenderOptions {
        width: WIDTH,
        palette: Palette::plain(),
        verbose: false,
    };
    let result = detail::case(report, 0, Drawing::Counterexample, &options);
    let problems = render_all(report.problems.iter().map(|problem| &problem.diagnostic));
    format!("\n{}\n{result}{problems}", report.case.file)
}

fn render_all<'a>(diagnostics: impl IntoIterator<Item = &'a Diagnostic>) -> String {
    let render = |diagnostic: &Diagnostic| diagnostic.render(false, WIDTH) + "\n";
    diagnostics.into_iter().map(render).collect()
}
