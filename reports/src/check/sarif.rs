//! A run as a [SARIF 2.1.0] log, for code scanning services and editors.
//!
//! [SARIF 2.1.0]: https://docs.oasis-open.org/sarif/sarif/v2.1.0/sarif-v2.1.0.html

use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rowlock_model::verdict::Violation;
use serde_json::{Value, json};

use super::github::{self, Annotation};
use super::{CaseReport, RunReport};
use crate::location::located_events;
use crate::shorten::one_line;

/// The characters that are escaped in the path of a URI.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'.')
    .remove(b'-')
    .remove(b'_');

/// Returns the path by which the reader of the log knows a file, or `None` if there is no such file.
pub type Resolver<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Renders the log as one line of JSON. It has a result for each [annotation](github::annotations).
/// `version` is that of Rowlock.
pub fn render(run: &RunReport, version: &str, resolve: Resolver<'_>) -> String {
    let mut results = Vec::new();
    for file in &run.files {
        for annotation in github::annotations(file) {
            let is_about = |case: &&CaseReport| github::failure(case).as_ref() == Some(&annotation);
            let violation = file
                .cases
                .iter()
                .find(is_about)
                .and_then(CaseReport::violation);
            results.push(result(&annotation, violation, resolve));
        }
    }
    log(&results, version, run.unchecked == 0)
}

/// Renders the log of a run that has these results.
pub(crate) fn log(results: &[Value], version: &str, is_complete: bool) -> String {
    let rules = BTreeSet::from_iter(results.iter().filter_map(|r| r["ruleId"].as_str()));
    let rules = Vec::from_iter(rules.into_iter().map(|id| json!({ "id": id })));
    let log = json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": { "driver": { "name": "Rowlock", "version": version, "rules": rules } },
            "invocations": [{ "executionSuccessful": is_complete }],
            "results": results,
        }],
    });
    crate::json::line(&log) + "\n"
}

pub(crate) fn result(
    annotation: &Annotation,
    violation: Option<&Violation>,
    resolve: Resolver<'_>,
) -> Value {
    let level = match annotation.level {
        "notice" => "note",
        level => level,
    };
    let place = annotation
        .file
        .as_deref()
        .and_then(|f| location(f, annotation.line, resolve));
    let mut result = json!({
        "ruleId": violation.map_or(level.to_owned(), rule),
        "level": level,
        "message": message(&format!("{}\n\n{}", annotation.title, annotation.message)),
        "locations": Vec::from_iter(place),
    });
    let steps = violation.map_or(Vec::new(), |violation| steps(violation, resolve));
    if !steps.is_empty() {
        let flow = Vec::from_iter(steps.iter().map(|step| json!({ "location": step })));
        result["codeFlows"] = json!([{ "threadFlows": [{ "locations": flow }] }]);
    }
    result
}

fn rule(violation: &Violation) -> String {
    match &violation.finding {
        Some(finding) if violation.is_for_review() => format!("review/{}", finding.kind),
        _ => format!("violation/{}", violation.property),
    }
}

/// Returns the locations of the statements that make up a violation, in the order of the run.
fn steps(violation: &Violation, resolve: Resolver<'_>) -> Vec<Value> {
    let steps = located_events(violation).into_iter();
    let steps = steps.filter_map(|(event, frame)| {
        let mut step = location(&frame.path, Some(frame.line as usize), resolve)?;
        step["message"] = message(&match &event.statement {
            Some(statement) => format!("{}: {}", event.actor, one_line(&statement.sql)),
            None => event.actor.to_string(),
        });
        Some(step)
    });
    steps.collect()
}

/// Square brackets would begin a link (section 3.11.6).
fn message(text: &str) -> Value {
    json!({ "text": text.trim_end().replace('[', "\\[").replace(']', "\\]") })
}

fn location(file: &str, line: Option<usize>, resolve: Resolver<'_>) -> Option<Value> {
    let path = resolve(file)?;
    let scheme = if path.starts_with('/') { "file://" } else { "" };
    let uri = format!("{scheme}{}", utf8_percent_encode(&path, RESERVED));
    let mut physical = json!({ "artifactLocation": { "uri": uri } });
    if let Some(line) = line {
        physical["region"] = json!({ "startLine": line });
    }
    Some(json!({ "physicalLocation": physical }))
}
