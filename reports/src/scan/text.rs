//! A scan as text: its findings, its counts, and its verdict.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anstyle::Style;

use super::findings::{cut, skip};
use super::{Finding, Findings, RaceReport};
use crate::brief;
use crate::check::detail::{embedded, paragraph};
use crate::layout::{pluralize, truncate, with_separators};
use crate::policy::FailOn;
use crate::status::Status;
use crate::style::paint;
use crate::terminal::RenderOptions;

/// The lines for the explanation of a finding, and as many for its statements.
const STEP_LINES: usize = 7;
/// The same in verbose mode.
const VERBOSE_STEP_LINES: usize = 60;
/// The most routes that a list names, unless the mode is verbose.
const ROUTES_SHOWN: usize = 3;
/// The most reasons that are listed for skipped races, and for those cut short, likewise.
const REASONS_SHOWN: usize = 8;

/// Renders the new findings and the summary. In verbose mode, the accepted ones are listed too.
pub fn render(findings: &Findings<'_>, options: &RenderOptions) -> String {
    let mut out = String::new();
    for (number, finding) in (1..).zip(&findings.new) {
        let status = FailOn::Error.status(Some(&finding.sighting.finding));
        let headline = match status {
            Status::Review => format!("{number}. [{}] {}", status.word(), finding.headline()),
            _ => format!("{number}. {}", finding.headline()),
        };
        out += &(paragraph(&headline, status.style(&options.palette), options) + "\n");
        out += &(body(finding, options) + "\n");
    }
    if options.verbose && !findings.accepted.is_empty() {
        out += &(paint(options.palette.strong, "In the baseline:") + "\n");
        for finding in &findings.accepted {
            let line = format!("  {}: {}", finding.headline(), finding.sighting.detail);
            out += &(paragraph(&line, Style::new(), options) + "\n");
        }
        out.push('\n');
    }
    out + &summary(findings, options)
}

/// Renders the counts and the verdict. Each line ends with a newline.
pub fn summary(findings: &Findings<'_>, options: &RenderOptions) -> String {
    let counts = counts(findings, options.verbose).into_iter();
    let counts = counts.map(|line| paragraph(&line, Style::new(), options) + "\n");
    let style = findings.status().style(&options.palette);
    counts.collect::<String>() + "\n" + &paragraph(&verdict(findings), style, options) + "\n"
}

/// Renders a finding without its headline and without color, for embedding in another format.
pub(super) fn plain(finding: &Finding<'_>) -> String {
    body(finding, &embedded()).trim_end().to_owned()
}

fn body(finding: &Finding<'_>, options: &RenderOptions) -> String {
    let race = &finding.race.race;
    let sighting = finding.sighting;
    let palette = &options.palette;
    let line = |text: &str, style: Style| paragraph(&format!("  {text}"), style, options) + "\n";
    let mut out = line(&sighting.detail, palette.strong);
    let code = finding.place().and_then(|place| {
        let (_, code) = place
            .excerpt
            .iter()
            .find(|(number, _)| *number == place.line)?;
        Some(truncate(&format!("  code: {}", code.trim()), options.width) + "\n")
    });
    out.extend(code);
    // Names and commands are never wrapped, so that they can be copied.
    out += &format!("  test: {}\n", race.test);
    out += &line(&answers(finding), Style::new());
    if let Some(violation) = finding.violation() {
        let limit = if options.verbose {
            VERBOSE_STEP_LINES
        } else {
            STEP_LINES
        };
        out += &brief::decisive_steps(violation, limit, options);
    }
    if let Some((text, status)) = finding.confirmation() {
        out += &line(&text, status.style(palette));
    }
    if let Some(fixes) = sighting.report.as_ref().and_then(|r| r.fixes.as_ref()) {
        let mut fixes = fixes.clone();
        if !options.verbose {
            fixes.found.truncate(1);
        }
        let width = options.width.saturating_sub(2);
        let text = fixes.text(&RenderOptions { width, ..*options });
        out.extend(text.lines().map(|line| format!("  {line}\n")));
    }
    for text in others(finding, options.verbose) {
        out += &line(&text, Style::new());
    }
    if let Some(text) = tolerance(finding) {
        out += &line(text, Style::new());
    } else if finding.status == Status::Review {
        let entries = finding.entries();
        let shown = if options.verbose {
            entries.len()
        } else {
            ROUTES_SHOWN
        };
        out += &line(
            "If this is harmless, accept it in the baseline:",
            Style::new(),
        );
        for entry in entries.iter().take(shown) {
            out += &format!("    {entry}\n");
        }
        if entries.len() > shown {
            out += &format!("    and {} more; -v lists them\n", entries.len() - shown);
        }
    }
    out + &format!("  repeat it: {}\n", paint(palette.strong, &race.command))
}

/// Says that a finding does not fail the scan, if so.
pub(super) fn tolerance(finding: &Finding<'_>) -> Option<&'static str> {
    let text = "This does not fail the scan; with --fail-on error, every finding does.";
    finding.status.is_success().then_some(text)
}

/// Says which requests were sent and what they got, under the labels that they have in a counterexample.
pub(super) fn answers(finding: &Finding<'_>) -> String {
    let routes = &finding.race.race.routes;
    let answers = &finding.sighting.answers;
    match (&routes[..], &answers[..]) {
        ([a, b], [x, y]) => format!("request-1 ({a}) got {x}, and request-2 ({b}) got {y}"),
        ([a, b], _) => format!("request-1 is {a}, and request-2 is {b}"),
        (_, [x, y]) => format!("sent twice at once, request-1 got {x} and request-2 got {y}"),
        _ => "the request was sent twice at once".to_owned(),
    }
}

/// Describes what the other sightings of a finding add.
pub(super) fn others(finding: &Finding<'_>, is_verbose: bool) -> Vec<String> {
    let races = finding.other_races();
    let subjects = finding.other_subjects();
    let races = (!races.is_empty()).then(|| format!("also in: {}", some_of(&races, is_verbose)));
    let subjects = (!subjects.is_empty()).then(|| format!("also affects: {}", subjects.join(", ")));
    races.into_iter().chain(subjects).collect()
}

fn some_of(names: &[String], is_verbose: bool) -> String {
    match names.split_at_checked(ROUTES_SHOWN) {
        Some((shown, rest @ [_, _, ..])) if !is_verbose => {
            format!("{}; and {} more", shown.join("; "), rest.len())
        }
        _ => names.join("; "),
    }
}

fn number(count: usize) -> String {
    with_separators(count as u64)
}

/// Returns the lines that count what was raced and what was not. Details are indented.
pub(super) fn counts(findings: &Findings<'_>, is_verbose: bool) -> Vec<String> {
    let scan = findings.scan;
    let (pairs, copies): (Vec<_>, Vec<_>) = findings.raced().partition(|r| r.race.routes.len() > 1);
    let runs = scan.races.iter().map(|race| race.runs).sum();
    let problem = scan
        .problem
        .iter()
        .map(|text| format!("Requests may be missing: {text}"));
    let mut lines = Vec::from_iter(String::from_iter(problem).lines().map(str::to_owned));
    lines.extend([
        format!(
            "Recorded: {} from {}; {} writing, {} of them distinct",
            pluralize(scan.requests as u64, "request"),
            pluralize(scan.tests as u64, "test"),
            number(scan.writing),
            number(scan.distinct),
        ),
        format!(
            "Raced: {} sent twice and {} of requests, in {}",
            pluralize(copies.len() as u64, "request"),
            pluralize(pairs.len() as u64, "pair"),
            pluralize(runs, "run"),
        ),
    ]);
    lines.extend(reasons("Skipped", &scan.races, skip, is_verbose));
    lines.extend(reasons("Cut short", &scan.races, cut, is_verbose));
    lines.extend(scan.notes.iter().cloned());
    if !findings.accepted.is_empty() || findings.unmatched > 0 {
        let unmatched = match findings.unmatched {
            0 => String::new(),
            count => format!(
                "; {} matched nothing in this scan",
                pluralize(count as u64, "line")
            ),
        };
        let accepted = pluralize(findings.accepted.len() as u64, "finding");
        lines.push(format!("Baseline: {accepted} accepted{unmatched}"));
    }
    lines
}

/// Counts the races that have a reason, and lists the reasons, the most frequent first.
fn reasons(
    title: &str,
    races: &[RaceReport],
    reason: fn(&RaceReport) -> Option<&str>,
    is_verbose: bool,
) -> Vec<String> {
    let mut groups: BTreeMap<&str, Vec<&RaceReport>> = BTreeMap::new();
    for (reason, race) in races.iter().filter_map(|race| Some((reason(race)?, race))) {
        groups.entry(reason).or_default().push(race);
    }
    let total: usize = groups.values().map(Vec::len).sum();
    if total == 0 {
        return Vec::new();
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(_, races)| Reverse(races.len()));
    let hint = if is_verbose {
        ""
    } else {
        "; -v lists the routes"
    };
    let total = number(total);
    let all = number(races.len());
    let mut lines = vec![format!("{title}: {total} of {all}{hint}")];
    let shown = if is_verbose {
        groups.len()
    } else {
        REASONS_SHOWN
    };
    let rest = groups.split_off(shown.min(groups.len()));
    for (reason, races) in groups {
        // The further lines of a reason quote the output of the application.
        let mut reason = reason.lines();
        let first = reason.next().unwrap_or_default();
        lines.push(format!("  {}: {first}", number(races.len())));
        if is_verbose {
            lines.extend(reason.map(|line| format!("      {line}")));
            let name = |r: &&RaceReport| format!("    {} ({})", r.race.name(), r.race.test);
            lines.extend(races.iter().map(name));
        }
    }
    let rest: usize = rest.iter().map(|(_, races)| races.len()).sum();
    lines.extend((rest > 0).then(|| format!("  {}: other reasons", number(rest))));
    lines
}

/// Returns the result of the scan in a sentence or two.
pub(super) fn verdict(findings: &Findings<'_>) -> String {
    let has_baseline = !findings.accepted.is_empty() || findings.unmatched > 0;
    let new = if has_baseline { "new " } else { "" };
    let listed = count_new(findings, new);
    let new = if listed.is_empty() { new } else { "other " };
    let caveat = match (findings.is_interrupted, &findings.scan.problem) {
        (true, _) => "The scan was interrupted. ",
        (false, Some(_)) => "The recording is incomplete. ",
        (false, None) => "",
    };
    let result = match findings.status() {
        Status::Fail | Status::Review => "To accept what you will not fix, use --update-baseline \
             (with pytest, --rowlock-update-baseline)."
            .to_owned(),
        _ if findings.raced().next().is_none() => format!("Nothing was raced: {}.", hint(findings)),
        Status::Inconclusive if findings.is_mostly_skipped() => {
            format!("There is no {new}finding so far, but most requests were skipped.")
        }
        Status::Inconclusive if findings.is_whole() => {
            format!("There is no {new}finding so far, but no race ran to its end.")
        }
        Status::Inconclusive => format!("The races that ran have no {new}finding."),
        _ => format!("No {new}race found {}", bound(findings)),
    };
    format!("{caveat}{listed}{result}")
}

/// Counts the new findings by status, in a sentence that a space follows. It is empty if there are none.
fn count_new(findings: &Findings<'_>, adjective: &str) -> String {
    if findings.new.is_empty() {
        return String::new();
    }
    let words = |finding: &Finding<'_>| match finding.status {
        Status::Fail => "violated",
        Status::Review => "for review",
        _ => "listed without failing",
    };
    let groups = findings.new.chunk_by(|a, b| a.status == b.status);
    let groups = groups.map(|same| format!("{} {}", same.len(), words(&same[0])));
    let all = pluralize(findings.new.len() as u64, &format!("{adjective}finding"));
    format!("{all}: {}. ", Vec::from_iter(groups).join(", "))
}

/// Returns the words that say what a scan without findings has covered.
fn bound(findings: &Findings<'_>) -> String {
    let servers = BTreeSet::from_iter(findings.raced().filter_map(|race| race.server.as_deref()));
    let servers = match Vec::from_iter(servers).join(" and ") {
        names if names.is_empty() => names,
        names => format!("on {names}, "),
    };
    let races = &findings.scan.races;
    let gaps = races.iter().filter_map(|race| skip(race).or(cut(race)));
    let gaps = match gaps.count() {
        0 => String::new(),
        count => format!(
            " Skipped or cut short: {} of {}.",
            number(count),
            number(races.len())
        ),
    };
    let alike = match findings.scan.alike {
        0 => String::new(),
        count => format!(
            " Left out as similar to an earlier one: {} (see --thorough, or \
             --rowlock-thorough).",
            pluralize(count as u64, "request")
        ),
    };
    format!(
        "{servers}with two requests at a time, one of which is interrupted once. Races between \
         two users need a test in which both act.{gaps}{alike}"
    )
}

/// Returns the likely reason for which nothing was raced.
fn hint(findings: &Findings<'_>) -> &'static str {
    let scan = findings.scan;
    if !scan.races.is_empty() {
        "every request was skipped, for the reasons above"
    } else if findings.is_empty_shard() {
        "all races belong to other shards"
    } else if scan.requests == 0 {
        "no request was recorded. The tests must pass, and send HTTP requests to the application"
    } else if scan.writing == 0 {
        "no request wrote to the database. Check that the application uses the test database"
    } else {
        "the selected or the ignored routes left out every request that writes"
    }
}
