//! The HTML report of a failed test.

use rowlock_model::verdict::{Exploration, Violation};
use rowlock_reports::html::{self, Report, Run};
use rowlock_reports::status::Status;
use rowlock_scenarios::schedule::ScheduleFile;

use super::{Options, TestName, schedule_directory};
use crate::output::write_html_report;
use crate::test_options::{HtmlFiles, VARIABLE};

/// Writes the HTML report of a violation next to its schedule file, or where the options say, and
/// returns the line that names it.
pub(super) fn html_report(
    file: &ScheduleFile,
    violation: &Violation,
    exploration: Option<&Exploration>,
    test: &TestName,
    options: &Options,
    fails_test: bool,
) -> String {
    let schedule = match schedule_directory() {
        Ok(directory) => directory.join(test.file_name()),
        Err(error) => return format!("could not write the HTML report: {error}\n"),
    };
    let command = format!(
        "rowlock replay {} --on {}",
        schedule.display(),
        file.database
    );
    let case = html::Case {
        file: test.0.clone(),
        database: file.database.to_string(),
        status: Status::Fail,
        verdict: format!("violated: {}", violation.property),
        scope: exploration.map(|e| e.scope.to_string()),
        notes: exploration
            .iter()
            .flat_map(|e| &e.notes)
            .map(ToString::to_string)
            .collect(),
        counts: exploration.map(|e| e.counts.clone()),
        runs: vec![Run {
            command: Some(command),
            ..Run::from_violation(violation)
        }],
        ..html::Case::default()
    };
    let chosen = options.html.as_ref();
    let files = match chosen
        .map(|it| HtmlFiles::new(it, &test.stem()))
        .transpose()
    {
        Ok(files) => files,
        Err(problem) => return format!("{VARIABLE}: {problem}\n"),
    };
    let default = schedule.with_extension("html");
    let path = files.as_ref().map_or(&*default, |files| &files.own);
    let shared = files.as_ref().and_then(|files| files.shared(fails_test));
    let report = Report {
        cases: vec![case],
        scan: None,
    };
    for path in [path].into_iter().chain(shared) {
        if let Err(error) = write_html_report(path, &report) {
            return format!("could not write {}: {error}\n", path.display());
        }
    }
    format!("HTML report: {}\n", path.display())
}
