//! A scan in the formats for other tools, and as the input of the HTML report.

use std::collections::BTreeSet;

use quick_junit::{Report, TestCase, TestCaseStatus, TestSuite};
use serde::Serialize;
use serde_json::json;

use super::findings::{cut, skip};
use super::{Basis, Finding, Findings, Level, Opponent, RaceReport, describe, text};
use crate::blame::BlameView;
use crate::check::detail::embedded;
use crate::check::github::Annotation;
use crate::check::junit::{add_blame, non_success};
use crate::check::sarif::{self, Resolver};
use crate::finding::{FindingKeys, verdict};
use crate::fixes::Fixes;
use crate::html;
use crate::json::{ExplanationKeys, FrameObject, SCHEMA, line};
use crate::real::ConfirmationReport;
use crate::site::Rule;
use crate::status::Status;

/// Returns the rule of a finding for JSON and SARIF. These need a rule even for the note that
/// collects the races in libraries, which gets `library`.
fn rule_name(finding: &Finding<'_>) -> &'static str {
    finding.rule().map_or("library", Rule::name)
}

/// Renders the short form of a finding, followed by the command that repeats its race. A reader in
/// CI has no saved report, and so cannot get that command from `rowlock show`.
fn embedded_text(finding: &Finding<'_>, option_prefix: &str) -> String {
    let text = describe::short_form(finding, option_prefix, &embedded());
    format!("{text}repeat it: {}", finding.race.race.command)
}

fn annotation(finding: &Finding<'_>, option_prefix: &str) -> Annotation {
    let location = finding.location();
    Annotation {
        level: match finding.level() {
            Level::Error if finding.status.is_success() => "warning",
            Level::Error => "error",
            Level::Note => "notice",
        },
        file: location.map(|(file, _)| file.to_owned()),
        line: location.and_then(|(_, line)| line),
        title: describe::title(finding),
        message: embedded_text(finding, option_prefix),
    }
}

/// Returns the annotation for a scan that is inconclusive or has not covered every race.
fn gaps(findings: &Findings<'_>) -> Option<Annotation> {
    let has_gap = |race| skip(race).or(cut(race)).is_some();
    let (level, title) = match findings.status() {
        Status::Inconclusive => ("error", "The scan is inconclusive"),
        _ if findings.scan.races.iter().any(has_gap) => {
            ("notice", "Some requests were skipped or cut short")
        }
        _ => return None,
    };
    Some(Annotation {
        level,
        file: None,
        line: None,
        title: title.to_owned(),
        message: text::summary(findings, &embedded()).trim_end().to_owned(),
    })
}

/// Returns one annotation for each new finding, and one more if something was not raced.
pub fn annotations(findings: &Findings<'_>) -> Vec<Annotation> {
    let prefix = findings.scan.option_prefix;
    let new = findings.new.iter().map(|found| annotation(found, prefix));
    new.chain(gaps(findings)).collect()
}

/// Renders a SARIF log with a result for each new finding, as one line. `version` is that of
/// Rowlock.
pub fn sarif(findings: &Findings<'_>, version: &str, resolve: Resolver<'_>) -> String {
    let results = findings.new.iter().map(|finding| {
        let annotation = annotation(finding, findings.scan.option_prefix);
        let mut result = sarif::result(
            &annotation,
            &annotation.message,
            finding.violation(),
            &[],
            resolve,
        );
        result["ruleId"] = format!("scan/{}", rule_name(finding)).into();
        result
    });
    let is_complete = findings.is_whole() && findings.status() != Status::Inconclusive;
    sarif::log(&Vec::from_iter(results), version, is_complete)
}

/// Renders JUnit XML, with a test case for each new finding, and for each race that has none.
pub fn junit(findings: &Findings<'_>) -> String {
    let mut cases = Vec::new();
    for finding in &findings.new {
        let text = embedded_text(finding, findings.scan.option_prefix);
        let name = match finding.rule() {
            Some(rule) => format!("{rule} at {}", describe::position(finding)),
            None => "races in libraries".to_owned(),
        };
        let mut case = TestCase::new(name, TestCaseStatus::success());
        if finding.status.is_success() {
            case.set_system_out(text);
        } else {
            case.status = non_success(finding.status, &describe::message(finding), &text);
        }
        case.set_classname(&finding.race.race.test);
        add_blame(&mut case, finding.violation());
        if let Some((file, line)) = finding.location() {
            case.extra.insert("file".into(), file.into());
            case.extra
                .extend(line.map(|line| ("line".into(), line.to_string().into())));
        }
        cases.push(case);
    }
    let occurrences = findings.new.iter().flat_map(Finding::occurrences);
    let failed = Vec::from_iter(occurrences.map(|(race, _)| race));
    let has_failed = |race: &RaceReport| failed.iter().any(|other| std::ptr::eq(*other, race));
    for race in findings.scan.races.iter().filter(|race| !has_failed(race)) {
        let mut case = TestCase::new(race.race.name(), TestCaseStatus::success());
        case.set_classname(&race.race.test);
        if let Some(reason) = skip(race) {
            case.status = TestCaseStatus::skipped();
            case.status.set_message(reason.as_str());
        } else if let Some(reason) = cut(race) {
            case.set_system_out(format!("cut short: {}", reason.as_str()));
        }
        cases.push(case);
    }
    let summary = text::summary(findings, &embedded());
    if findings.status() == Status::Inconclusive {
        let status = non_success(Status::Inconclusive, &text::verdict(findings), &summary);
        cases.push(TestCase::new("scan", status));
    }
    let mut suite = TestSuite::new("rowlock scan");
    suite.add_test_cases(cases).set_system_out(summary);
    let mut report = Report::new("rowlock");
    report.add_test_suite(suite);
    report.to_string().expect("writing to memory cannot fail")
}

#[derive(Serialize)]
struct BasisKeys<'a> {
    basis: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced: Option<Vec<&'a String>>,
}

impl<'a> BasisKeys<'a> {
    fn new(basis: &'a Basis) -> BasisKeys<'a> {
        BasisKeys {
            basis: basis.name(),
            after: basis.limit,
            replaced: match &basis.opponent {
                Opponent::Rival(all) => Some(Vec::from_iter(all.iter().map(|value| &value.column))),
                _ => None,
            },
        }
    }
}

#[derive(Serialize)]
struct FindingObject<'a> {
    schema: u32,
    r#type: &'static str,
    status: &'static str,
    level: Level,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<usize>,
    rule: &'static str,
    message: String,
    verdict: &'static str,
    #[serde(flatten)]
    keys: FindingKeys,
    /// The entries of a baseline file that are needed to accept the finding in addition to its
    /// `key`. There can be some if the finding has several source lines, or none.
    other_keys: BTreeSet<String>,
    fails: bool,
    tables: BTreeSet<&'a str>,
    /// The number of distinct races that the finding combines. Each is a different pair of a stale
    /// read and the statement that relied on it.
    races: usize,
    routes: &'a [String],
    #[serde(flatten)]
    basis: BasisKeys<'a>,
    test: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    location: Option<FrameObject<'a>>,
    detail: String,
    answers: &'a [String],
    #[serde(flatten)]
    explanation: Option<ExplanationKeys<'a>>,
    server: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    confirmation: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fixes: Option<&'a Fixes>,
    other_routes: Vec<String>,
    other_bases: BTreeSet<&'static str>,
    command: &'a str,
    /// The long form, which `rowlock show` prints.
    text: String,
}

fn confirmation<'a>(finding: &Finding<'a>) -> Option<&'a ConfirmationReport> {
    finding.occurrence.report.as_ref()?.confirmation.as_ref()
}

fn finding_object(finding: &Finding<'_>, is_accepted: bool) -> String {
    let race = &finding.race.race;
    let occurrence = finding.occurrence;
    let others = finding.others.iter();
    let bases = others.map(|(other, _)| other.race.basis.name());
    let entries = finding.entries();
    let entry = &entries[0];
    let other_entries = entries[1..].iter().filter(|other| !entry.accepts(other));
    line(&FindingObject {
        schema: SCHEMA,
        r#type: "finding",
        status: if is_accepted { "accepted" } else { "new" },
        level: finding.level(),
        number: finding.number,
        rule: rule_name(finding),
        message: describe::message(finding),
        verdict: verdict(occurrence.assessment().kind),
        keys: FindingKeys::new(&occurrence.finding, entry),
        other_keys: other_entries.map(ToString::to_string).collect(),
        fails: !is_accepted && !finding.status.is_success(),
        tables: finding.tables(),
        races: finding.distinct_races().len(),
        routes: &race.routes,
        basis: BasisKeys::new(&race.basis),
        test: &race.test,
        location: finding.line().map(FrameObject::new),
        detail: describe::detail(finding),
        answers: &occurrence.answers,
        explanation: finding.violation().map(ExplanationKeys::new),
        server: finding.race.server.as_deref(),
        confirmation: confirmation(finding).map(ConfirmationReport::verdict),
        fixes: finding.fixes(),
        other_routes: finding.other_races(),
        other_bases: bases.filter(|name| *name != race.basis.name()).collect(),
        command: &race.command,
        text: describe::long_form(finding, &embedded()),
    })
}

fn race_object(race: &RaceReport, option_prefix: &str) -> String {
    let (kind, reason) = match (skip(race), cut(race)) {
        (Some(reason), _) => ("skipped", Some(reason)),
        (None, Some(reason)) => ("cut-short", Some(reason)),
        (None, None) => ("raced", None),
    };
    let mut object = json!({
        "schema": SCHEMA,
        "type": kind,
        "basis": race.race.basis.name(),
        "routes": race.race.routes,
        "test": race.race.test,
        "runs": race.runs,
        "all_runs": race.cost.all_runs,
    });
    if let Some(reason) = reason {
        object["cause"] = reason.name().into();
        object["reason"] = reason.as_str().into();
        object["advice"] = race.race.advice(reason, race.age, option_prefix).into();
    }
    line(&object)
}

/// Renders JSON lines: the findings (`"type": "finding"`), the races (`"raced"`, `"skipped"` or
/// `"cut-short"`), and the `"summary"`.
pub fn json(findings: &Findings<'_>, exit_code: u8) -> String {
    let scan = findings.scan;
    let mut lines = Vec::new();
    for (list, is_accepted) in [(&findings.new, false), (&findings.accepted, true)] {
        lines.extend(
            list.iter()
                .map(|finding| finding_object(finding, is_accepted)),
        );
    }
    lines.extend(
        scan.races
            .iter()
            .map(|race| race_object(race, scan.option_prefix)),
    );
    lines.push(line(&json!({
        "schema": SCHEMA,
        "type": "summary",
        "tests": scan.tests,
        "unreached_tests": scan.unreached_tests.as_ref().map_or(0, |(count, _)| *count),
        "since": scan.change.as_ref().map(|change| json!({
            "base": change.commit,
            "old": change.old_findings(),
            "undecided": change.undecided_findings(),
        })),
        "requests": scan.requests,
        "failed": scan.failed,
        "failed_routes": scan.failed_routes,
        "writing": scan.writing,
        "distinct": scan.distinct,
        "distinct_raced": findings.raced_requests().0,
        "calls": scan.calls,
        "distinct_calls": scan.distinct_calls,
        "distinct_calls_raced": findings.raced_calls().0,
        "raced": findings.raced().count(),
        "skipped": scan.races.iter().filter_map(skip).count(),
        "cut_short": scan.races.iter().filter_map(cut).count(),
        "runs": scan.races.iter().map(|race| race.runs).sum::<u64>(),
        "all_runs": scan.cost.all_runs,
        "runs_by_basis": scan.runs_by_basis,
        "probe_runs": {"limit": scan.cost.probe_runs, "rival": scan.cost.rival_probe_runs},
        "server_starts": scan.cost.server_starts,
        "new": findings.new.len(),
        "errors": findings.of_level(Level::Error).count(),
        "accepted": findings.accepted.len(),
        "failing": findings.new.iter().filter(|finding| !finding.status.is_success()).count(),
        "unmatched": findings.unmatched,
        "notes": scan.notes,
        "problem": scan.problem,
        "message": text::verdict(findings),
        "exit_code": exit_code,
    })));
    lines.join("\n") + "\n"
}

/// Returns the HTML report, which has a case for each new finding.
pub fn page(findings: &Findings<'_>) -> html::Report {
    let mut counts = vec![text::raced(findings)];
    counts.extend(text::gaps(findings, true));
    counts.extend(text::counts(findings, true));
    counts.extend(text::log_hints(findings));
    html::Report {
        cases: findings.new.iter().map(case).collect(),
        scan: Some(html::ScanSummary {
            verdict: text::verdict(findings),
            counts,
        }),
    }
}

fn case(finding: &Finding<'_>) -> html::Case {
    let race = &finding.race.race;
    let run = finding.violation().map(|violation| html::Run {
        title: describe::message(finding),
        blame: BlameView::all(violation),
        real: confirmation(finding).map(|confirmation| html::RealRun {
            server: confirmation.server.clone(),
            is_confirmed: confirmation.status() == Status::Pass,
            summary: confirmation.verdict().to_owned(),
        }),
        command: Some(race.command.clone()),
        ..html::Run::from_violation(violation)
    });
    let mut notes = if finding.is_in_libraries() {
        describe::library_races(finding).collect()
    } else {
        describe::others(finding, true)
    };
    notes.extend(describe::caveats(finding));
    notes.extend(describe::further_races(finding));
    notes.extend(describe::installation_advice(finding).map(str::to_owned));
    notes.extend(describe::if_harmless(finding, true));
    html::Case {
        file: format!("Test: {}", race.test),
        database: finding.race.server.clone().unwrap_or_default(),
        status: finding.status,
        finding: Some(html::ScanFinding {
            level: finding.level(),
            number: finding.number,
            rule: finding.rule(),
            line: finding.line().map(ToString::to_string),
            message: describe::message(finding),
            routes: finding.routes().into_iter().cloned().collect(),
            answers: format!("{}. {}", finding.headline(), describe::answers(finding)),
            difference: describe::difference(finding),
        }),
        notes,
        fixes: finding.fixes().cloned(),
        runs: run.into_iter().collect(),
        ..html::Case::default()
    }
}
