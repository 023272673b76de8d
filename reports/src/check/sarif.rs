//! A run as a [SARIF 2.1.0] log, for code scanning services and editors.
//!
//! [SARIF 2.1.0]: https://docs.oasis-open.org/sarif/sarif/v2.1.0/sarif-v2.1.0.html

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rowlock_model::redact;
use rowlock_model::verdict::Violation;
use serde_json::{Value, json};

use super::RunReport;
use super::github::{self, Annotation};
use crate::blame::{BlameView, StatementView, offending_steps};
use crate::shorten::one_line;

/// The characters that are escaped in the path of a URI.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'.')
    .remove(b'-')
    .remove(b'_');

/// The files of a project's settings, at which a result is reported that has no file of its own.
const SETTINGS: [&str; 2] = ["rowlock.toml", "pyproject.toml"];

/// A function that converts a file's path to the path to write into the SARIF log. It returns
/// `None` if there is no such file.
pub type Resolver<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Renders the log as one line of JSON. It has the same results as the [annotations](github::annotations).
/// `version` is that of Rowlock. `inputs` has the files that each check uses, by the path of its report.
pub fn render(
    run: &RunReport,
    version: &str,
    inputs: &BTreeMap<String, Vec<String>>,
    resolve: Resolver<'_>,
) -> String {
    let mut results = Vec::new();
    for file in &run.files {
        let inputs = inputs.get(&file.path).map_or(&[][..], Vec::as_slice);
        for (note, violation) in github::results(file) {
            let text = format!("{}\n\n{}", note.title, note.message);
            results.push(result(&note, &text, violation, inputs, resolve));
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

/// Returns a result with the level and the location of `annotation`, and with `text` as its message.
/// `inputs` are the files that the check uses.
pub(crate) fn result(
    annotation: &Annotation,
    text: &str,
    violation: Option<&Violation>,
    inputs: &[String],
    resolve: Resolver<'_>,
) -> Value {
    let level = match annotation.level {
        "notice" => "note",
        level => level,
    };
    let mut result = json!({
        "ruleId": violation.map_or(level.to_owned(), rule),
        "level": level,
        "message": message(text),
        "locations": [primary_location(annotation, inputs, resolve)],
    });
    let blames = violation.map_or(Vec::new(), BlameView::all);
    let located = |blame: &BlameView| {
        let statements = blame.statements();
        Vec::from_iter(statements.filter_map(|blamed| blamed_location(blamed, resolve)))
    };
    let mut threads = Vec::from_iter(blames.iter().map(located));
    if blames.is_empty() {
        threads.extend(violation.map(|violation| offending_locations(violation, resolve)));
    }
    threads.retain(|locations| !locations.is_empty());
    if !threads.is_empty() {
        let flow = |locations: &Vec<Value>| {
            let steps = locations.iter().map(|step| json!({ "location": step }));
            json!({ "locations": Vec::from_iter(steps) })
        };
        let flows = Vec::from_iter(threads.iter().map(flow));
        result["codeFlows"] = json!([{ "threadFlows": flows }]);
        // The items must be unique (section 3.27.22), which their identifiers ensure.
        let mut related = threads.concat();
        for (id, location) in related.iter_mut().enumerate() {
            location["id"] = (id + 1).into();
        }
        result["relatedLocations"] = related.into();
    }
    result
}

/// Returns the location of a result. GitHub rejects the whole log if one result has none, so a result
/// without a file gets one of the `inputs`, the settings, or else the name of its check.
fn primary_location(annotation: &Annotation, inputs: &[String], resolve: Resolver<'_>) -> Value {
    let name = annotation.file.as_deref();
    let mut others = inputs.iter().map(String::as_str).chain(SETTINGS);
    name.and_then(|file| location(file, annotation.line, resolve))
        .or_else(|| others.find_map(|file| location(file, None, resolve)))
        .unwrap_or_else(|| physical_location(name.unwrap_or(SETTINGS[0]), None))
}

fn rule(violation: &Violation) -> String {
    match &violation.finding {
        Some(finding) if violation.is_for_review() => format!("review/{}", finding.kind),
        _ => format!("violation/{}", violation.property),
    }
}

/// Returns the SARIF location of a statement that is blamed for a violation, such as a stale read,
/// with a message that describes the statement. Returns `None` if its source line is unknown.
fn blamed_location(blamed: &StatementView, resolve: Resolver<'_>) -> Option<Value> {
    let place = blamed.place_in_file()?;
    let mut found = location(&place.path, Some(place.line as usize), resolve)?;
    found["message"] = message(&blamed.line());
    Some(found)
}

/// Returns the SARIF locations of the statements that violate a property which the user has
/// defined, in the order in which they ran.
fn offending_locations(violation: &Violation, resolve: Resolver<'_>) -> Vec<Value> {
    let steps = offending_steps(violation).into_iter();
    let steps = steps.filter_map(|(event, frame)| {
        let mut step = location(&frame.path, Some(frame.line as usize), resolve)?;
        step["message"] = message(&match &event.statement {
            Some(statement) => format!("{}: {}", event.actor, one_line(&statement.text())),
            None => event.actor.to_string(),
        });
        Some(step)
    });
    steps.collect()
}

/// Returns a SARIF message object. Braces are doubled, because they would start a placeholder, and
/// square brackets are escaped, because they would start a link (SARIF 2.1.0, sections 3.11.5 and 3.11.6).
fn message(text: &str) -> Value {
    // A secret would not be recognized after its escaping.
    let text = redact::mask(text.trim_end());
    let text = text.replace('{', "{{").replace('}', "}}");
    json!({ "text": text.replace('[', "\\[").replace(']', "\\]") })
}

fn location(file: &str, line: Option<usize>, resolve: Resolver<'_>) -> Option<Value> {
    Some(physical_location(&resolve(file)?, line))
}

fn physical_location(path: &str, line: Option<usize>) -> Value {
    let scheme = if path.starts_with('/') { "file://" } else { "" };
    let uri = format!("{scheme}{}", utf8_percent_encode(path, RESERVED));
    let mut physical = json!({ "artifactLocation": { "uri": uri } });
    if let Some(line) = line {
        physical["region"] = json!({ "startLine": line });
    }
    json!({ "physicalLocation": physical })
}
