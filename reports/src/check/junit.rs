//! A run as JUnit XML, with one test suite per file and one test case per case.

use quick_junit::{NonSuccessKind, Report, TestCase, TestCaseStatus, TestSuite};
use rowlock_model::verdict::Violation;

use super::detail::{self, EMBEDDED_WIDTH};
use super::{CaseReport, FileReport, RunReport};
use crate::blame::BlameView;
use crate::diagnose::Diagnostic;
use crate::layout::pluralize;
use crate::status::Status;

/// Renders the XML document.
///
/// An expected violation is a success. An inconclusive case is an error and not a skipped test,
/// because it makes the command fail.
pub fn render(run: &RunReport) -> String {
    let mut report = Report::new("rowlock");
    report.time = run.elapsed;
    report.add_test_suites(run.files.iter().map(test_suite));
    if run.unchecked > 0 {
        let cases = pluralize(run.unchecked as u64, "case");
        let message = format!("out of time or interrupted: {cases} not checked");
        let status = non_success(Status::Inconclusive, &message, &message);
        let mut suite = TestSuite::new("rowlock");
        suite.add_test_case(TestCase::new("remaining cases", status));
        report.add_test_suite(suite);
    }
    report.to_string().expect("writing to memory cannot fail")
}

fn test_suite(file: &FileReport) -> TestSuite {
    let mut cases: Vec<TestCase> = file.cases.iter().map(test_case).collect();
    if let Some(first) = file.errors.first() {
        let errors: Vec<String> = file.errors.iter().map(plain).collect();
        let status = non_success(Status::Error, &first.title, &errors.join("\n"));
        let mut case = TestCase::new("load", status);
        case.extra.insert("file".into(), file.path.as_str().into());
        cases.push(case);
    }
    let mut suite = TestSuite::new(&file.path);
    for mut case in cases {
        case.set_classname(&file.path);
        suite.add_test_case(case);
    }
    suite
}

fn test_case(report: &CaseReport) -> TestCase {
    let mut parts = vec![detail::plain(report)];
    parts.extend(report.problems.iter().map(|p| plain(&p.diagnostic)));
    let text = parts.join("\n");
    let status = report.status();
    let mut case = TestCase::new(report.case.label(), TestCaseStatus::success());
    if status.is_success() {
        case.set_system_out(text);
    } else {
        case.status = non_success(status, &detail::failure_reason(report), &text);
    }
    case.time = report.elapsed;
    let (file, line) = report.location();
    if let Some(line) = line {
        case.extra.insert("line".into(), line.to_string().into());
    }
    case.extra.insert("file".into(), file.into());
    case.add_property(("status", status.word()));
    if let Some(scope) = report.scope() {
        case.add_property(("scope", scope.as_str()));
    }
    add_blame(&mut case, report.violation());
    case
}

/// Adds a JUnit property with the source location of each statement that is blamed for `violation`.
/// The property is named after the statement's role, such as `check` for the stale read and `act`
/// for the write that relied on it. Its value is a location such as `views.py:11`.
pub(crate) fn add_blame(case: &mut TestCase, violation: Option<&Violation>) {
    let blames = violation.map_or_else(Vec::new, BlameView::all);
    for blamed in blames.iter().flat_map(BlameView::statements) {
        if let Some(place) = &blamed.place {
            case.add_property((blamed.role, place.to_string().as_str()));
        }
    }
}

pub(crate) fn non_success(status: Status, message: &str, description: &str) -> TestCaseStatus {
    let mut result = TestCaseStatus::non_success(match status {
        Status::Fail | Status::Review => NonSuccessKind::Failure,
        _ => NonSuccessKind::Error,
    });
    result.set_type(status.word());
    result.set_message(message).set_description(description);
    result
}

fn plain(diagnostic: &Diagnostic) -> String {
    diagnostic.render(false, EMBEDDED_WIDTH)
}
