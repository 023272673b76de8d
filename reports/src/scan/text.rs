//! A scan as text: its findings, its counts, and its verdict.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use anstyle::Style;
use rowlock_model::finding::{FindingKind, Subject};

use super::findings::{cut, skip};
use super::{Finding, Findings, Occurrence, RaceReport, Reason, ScanReport, calls};
use crate::blame::{self, BlameView};
use crate::brief;
use crate::check::detail::{embedded, paragraph};
use crate::layout::{pluralize, with_separators};
use crate::policy::FailOn;
use crate::status::Status;
use crate::style::paint;
use crate::terminal::RenderOptions;

/// The most routes that a list names, unless the mode is verbose.
const ROUTES_SHOWN: usize = 3;
/// The most reasons that are listed for skipped races, and for those cut short, likewise.
const REASONS_SHOWN: usize = 8;

const CHECK_TRAFFIC: &str =
    "Check the credentials that the requests carry, and the rows that they need";

/// Renders the new findings and the summary. In verbose mode, the accepted ones are listed too.
pub fn render(findings: &Findings<'_>, options: &RenderOptions) -> String {
    let mut out = String::new();
    for (number, finding) in (1..).zip(&findings.new) {
        let status = FailOn::Error.status(Some(&finding.occurrence.finding));
        let title = title(finding);
        let headline = match status {
            Status::Review => format!("{number}. [{}] {title}", status.word()),
            _ => format!("{number}. {title}"),
        };
        out += &(paragraph(&headline, status.style(&options.palette), options) + "\n");
        out += &(body(finding, options) + "\n");
    }
    if options.verbose && !findings.accepted.is_empty() {
        out += &(paint(options.palette.strong, "In the baseline:") + "\n");
        for finding in &findings.accepted {
            let line = format!("  {}: {}", finding.headline(), detail(finding));
            out += &(paragraph(&line, Style::new(), options) + "\n");
        }
        out.push('\n');
    }
    out + &summary(findings, options)
}

/// Renders the notice of an occurrence that is printed at once, while the scan goes on.
pub fn notice(race: &RaceReport, occurrence: &Occurrence, options: &RenderOptions) -> String {
    let finding = Finding {
        race,
        occurrence,
        others: Vec::new(),
        status: FailOn::Error.status(Some(&occurrence.finding)),
    };
    let headline = match finding.status {
        Status::Review => format!("Found, for review: {}", finding.headline()),
        _ => format!("Found: {}", finding.headline()),
    };
    let lines = [
        paragraph(&headline, finding.status.style(&options.palette), options),
        paragraph(&format!("  {}", detail(&finding)), Style::new(), options),
        format!("  test: {}", race.race.test),
    ];
    lines.join("\n")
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

/// Returns the kind and the routes of a finding.
pub(super) fn title(finding: &Finding<'_>) -> String {
    format!("{}, in {}", finding.kind(), finding.race.race.name())
}

fn body(finding: &Finding<'_>, options: &RenderOptions) -> String {
    let race = &finding.race.race;
    let occurrence = finding.occurrence;
    let palette = &options.palette;
    let line = |text: &str, style: Style| paragraph(&format!("  {text}"), style, options) + "\n";
    let mut out = line(&answers(finding), Style::new());
    out.extend(difference(finding).map(|text| line(&text, palette.strong)));
    if let Some(violation) = finding.violation() {
        let mut steps = brief::blame::render(violation, &BlameView::all(violation), options);
        if options.verbose {
            steps += &brief::all_steps(violation, options);
        }
        if !steps.is_empty() {
            out += &format!("\n{steps}");
        }
    }
    if occurrence.blame.is_empty() && cut(finding.race).is_some() {
        let text = "Its lines are unknown. The race was cut short, so repeating it may find them.";
        out += &line(text, Style::new());
    }
    if let Some(fixes) = occurrence.report.as_ref().and_then(|r| r.fixes.as_ref()) {
        let width = options.width.saturating_sub(2);
        let text = fixes.text(&RenderOptions { width, ..*options });
        out.extend(text.lines().map(|line| format!("  {line}\n")));
    }
    if let Some((text, status)) = finding.confirmation() {
        out += &line(&text, status.style(palette));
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
    // Names and commands are never wrapped, so that they can be copied.
    out += &format!("  test: {}\n", race.test);
    out + &format!("  repeat it: {}\n", paint(palette.strong, &race.command))
}

/// Says that a finding does not fail the scan, if so.
pub(super) fn tolerance(finding: &Finding<'_>) -> Option<&'static str> {
    let text = "This does not fail the scan; with --fail-on error, every finding does.";
    finding.status.is_success().then_some(text)
}

/// Says how the race came about, what the requests got under the labels that they have in a
/// counterexample, and what they get in the closest serial run.
pub(super) fn answers(finding: &Finding<'_>) -> String {
    let race = &finding.race.race;
    let answers = &finding.occurrence.answers;
    let serial = finding.violation().map_or(&[][..], |v| &v.serial_answers);
    let is_success = |answer: &String| answer.starts_with(['2', '3']);
    let have_succeeded = answers.len() == 2 && answers.iter().all(is_success);
    let mut sentences = race.basis.explanations(have_succeeded);
    if race.basis.has_call() {
        sentences.push(calls::answers(race, answers, serial));
    } else if race.basis.has_rival() {
        // It is not sent twice, although there is only one route.
        let routes = [&race.routes[..], &race.routes[..]].concat();
        sentences.extend(blame::answers(&routes, answers, serial));
    } else {
        sentences.extend(blame::answers(&race.routes, answers, serial));
    }
    sentences.join(" ")
}

/// Returns whether only a status differs, which for a call is Rowlock's own code for its result.
fn is_result_of_call(finding: &Finding<'_>) -> bool {
    let subjects = &finding.occurrence.finding.subjects;
    finding.race.race.basis.has_call() && subjects.iter().eq([&Subject::Status])
}

/// Describes a finding in one sentence, for a place that does not show its [`answers`].
pub(super) fn detail(finding: &Finding<'_>) -> String {
    if is_result_of_call(finding) {
        answers(finding)
    } else {
        finding.occurrence.detail.clone()
    }
}

/// Says how the outcome differs from that of a serial run, unless the [`answers`] say everything.
pub(super) fn difference(finding: &Finding<'_>) -> Option<String> {
    let occurrence = finding.occurrence;
    let has_status = occurrence.finding.subjects.contains(&Subject::Status);
    let mut text = occurrence.detail.clone() + ".";
    match occurrence.finding.kind {
        _ if is_result_of_call(finding) => return None,
        FindingKind::Error if has_status && occurrence.answers.len() == 2 => return None,
        // The answers have named the request that failed, and its route follows the label.
        FindingKind::Error | FindingKind::Failed => {
            let mut labels = ["request-1: ", "request-2: "].into_iter();
            let rest = labels.find_map(|label| text.strip_prefix(label));
            return Some(rest.unwrap_or(&text).to_owned());
        }
        // These begin with the label of a request.
        FindingKind::Stuck | FindingKind::Leak => {}
        _ => text
            .get_mut(..1)
            .into_iter()
            .for_each(str::make_ascii_uppercase),
    }
    Some(text)
}

/// Describes what the other occurrences of a finding add.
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

/// Returns the line that says how much of the application has been raced.
fn raced(findings: &Findings<'_>) -> String {
    let (raced, all) = findings.raced_requests();
    let pairs = findings.raced().filter(|race| race.race.routes.len() > 1);
    let requests = match all {
        1 => "request that writes",
        _ => "requests that write",
    };
    let is_shard = findings.scan.is_shard;
    let shard = if is_shard { " in this shard" } else { "" };
    let is_cut_copy = |race: &&RaceReport| race.race.repeats(false) && cut(race).is_some();
    let cut_copies = findings.raced().filter(is_cut_copy);
    let cut_short = match BTreeSet::from_iter(cut_copies.map(|race| race.race.identity)).len() {
        0 => String::new(),
        count => format!(" ({} cut short)", number(count)),
    };
    let unrecorded = match findings.scan.unrecorded {
        0 => String::new(),
        count => format!("; {} not recorded", pluralize(count as u64, "test")),
    };
    let (raced_calls, calls) = findings.raced_calls();
    let mut parts = Vec::new();
    if all > 0 || calls == 0 {
        let [raced, all] = [raced, all].map(number);
        parts.push(format!("{raced} of {all} distinct {requests}"));
    }
    if calls > 0 {
        let calls = pluralize(calls as u64, "direct call");
        parts.push(format!("{} of {calls}", number(raced_calls)));
    }
    parts[0] += &format!("{shard}{cut_short}");
    let bases = || findings.raced().map(|race| &race.race.basis);
    let made = [
        (
            bases().filter(|basis| basis.limit.is_some()).count(),
            "at a limit",
        ),
        (
            bases().filter(|basis| basis.has_rival()).count(),
            "against another value",
        ),
    ];
    for (count, words) in made.into_iter().filter(|(count, _)| *count > 0) {
        parts.push(format!("{} {words}", number(count)));
    }
    format!(
        "Raced: {}, and {}{unrecorded}",
        parts.join(", "),
        pluralize(pairs.count() as u64, "pair"),
    )
}

fn recorded(scan: &ScanReport) -> String {
    let mut line = format!(
        "Recorded: {} from {}; {} writing",
        pluralize(scan.requests as u64, "request"),
        pluralize(scan.tests as u64, "test"),
        number(scan.writing),
    );
    if scan.failed > 0 {
        line += &format!(", {} with an error status", number(scan.failed));
    }
    if scan.calls > 0 {
        line += &format!("; {}", pluralize(scan.calls as u64, "direct call"));
    }
    line
}

fn cost(scan: &ScanReport) -> String {
    let mut line = format!("Cost: {}", pluralize(scan.cost.all_runs, "run"));
    if scan.cost.server_starts > 0 {
        let starts = pluralize(scan.cost.server_starts, "start");
        line += &format!(" and {starts} of the server");
    }
    line
}

/// Returns the lines that count what was raced and what was not. Details are indented.
pub(super) fn counts(findings: &Findings<'_>, is_verbose: bool) -> Vec<String> {
    let scan = findings.scan;
    let mut lines = vec![raced(findings), recorded(scan), cost(scan)];
    if let Some(problem) = &scan.problem {
        let text = format!("Requests may be missing: {problem}");
        lines.extend(text.lines().map(str::to_owned));
    }
    if scan.requests == 0 && scan.calls > 0 {
        let text = "Only direct calls were recorded: no passing test sent a request through a \
                    supported test client.";
        lines.push(text.to_owned());
    }
    if !scan.failed_routes.is_empty() {
        let routes = some_of(&scan.failed_routes, is_verbose);
        lines.push(format!("Never succeeded: {routes}"));
        lines.push("    remedy: add a test in which such a request succeeds".to_owned());
    }
    if scan.unrecorded > 0 {
        lines.push(format!(
            "Not recorded: {}, because {}",
            pluralize(scan.unrecorded as u64, "test"),
            Reason::OutOfTime.as_str()
        ));
        let remedy = Reason::OutOfTime.remedy(scan.option_prefix);
        lines.push(format!("    remedy: {remedy}"));
    }
    let all = Vec::from_iter(&scan.races);
    let (calls, requests): (Vec<_>, Vec<_>) =
        all.iter().partition(|race| race.race.basis.has_call());
    let list = |title, races, reason| reasons(title, races, reason, scan.option_prefix, is_verbose);
    lines.extend(list(("Skipped", ""), &requests, skip));
    lines.extend(list(("Skipped", " with a direct call"), &calls, skip));
    lines.extend(list(("Cut short", ""), &all, cut));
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

/// Counts the races that have a reason, and lists the reasons, the most frequent first. `qualifier` follows
/// the number of `races`.
fn reasons(
    (title, qualifier): (&str, &str),
    races: &[&RaceReport],
    reason: fn(&RaceReport) -> Option<&Reason>,
    option_prefix: &str,
    is_verbose: bool,
) -> Vec<String> {
    let remedy =
        |(reason, races): &(&Reason, Vec<&RaceReport>)| races[0].race.remedy(reason, option_prefix);
    let mut groups: BTreeMap<&Reason, Vec<&RaceReport>> = BTreeMap::new();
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
    let all = pluralize(races.len() as u64, "race");
    let mut lines = vec![format!("{title}: {total} of {all}{qualifier}{hint}")];
    let shown = if is_verbose {
        groups.len()
    } else {
        REASONS_SHOWN
    };
    let rest = groups.split_off(shown.min(groups.len()));
    // Reasons that have the same remedy stand together, and it follows the last of them.
    let remedies = Vec::from_iter(groups.iter().map(remedy));
    groups.sort_by_key(|group| remedies.iter().position(|other| *other == remedy(group)));
    for alike in groups.chunk_by(|a, b| remedy(a) == remedy(b)) {
        for (reason, races) in alike {
            // The further lines of a reason quote the output of the application.
            let mut reason = reason.as_str().lines();
            let first = reason.next().unwrap_or_default();
            lines.push(format!("  {}: {first}", number(races.len())));
            if is_verbose {
                lines.extend(reason.map(|line| format!("      {line}")));
                let name = |r: &&RaceReport| format!("    {} ({})", r.race.name(), r.race.test);
                lines.extend(races.iter().map(name));
            }
        }
        lines.push(format!("    remedy: {}", remedy(&alike[0])));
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
        Status::Inconclusive if findings.is_limited_by_machine() => {
            format!(
                "There is no {new}finding so far, but this machine could not race every request."
            )
        }
        Status::Inconclusive if findings.has_only_failures() => format!(
            "There is no {new}finding, but no request that writes has succeeded. {CHECK_TRAFFIC}."
        ),
        Status::Inconclusive if findings.is_mostly_skipped() => {
            let skipped = match findings.raced_requests() {
                (_, 0) => "direct calls",
                _ => "requests",
            };
            format!("There is no {new}finding so far, but most {skipped} were skipped.")
        }
        Status::Inconclusive if findings.is_mostly_unrecorded() => {
            format!("There is no {new}finding so far, but most tests were not recorded.")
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
    let requests = match findings.raced_requests() {
        (raced, all) if raced == all => String::new(),
        (raced, all) => format!("in {} of {} requests, ", number(raced), number(all)),
    };
    let unrecorded = match findings.scan.unrecorded {
        0 => String::new(),
        count => format!(" Not recorded: {}.", pluralize(count as u64, "test")),
    };
    let failed = match &findings.scan.failed_routes[..] {
        [] => String::new(),
        routes => format!(
            " Not covered, because no request succeeded: {}.",
            some_of(routes, false)
        ),
    };
    let races = &findings.scan.races;
    let gaps = races.iter().filter_map(|race| skip(race).or(cut(race)));
    let gaps = match gaps.count() {
        0 => String::new(),
        count => format!(
            " Skipped or cut short: {} of {}.",
            number(count),
            pluralize(races.len() as u64, "race")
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
        "{requests}{servers}with two requests at a time, one of which is interrupted once.\
         {failed}{gaps}{unrecorded}{alike}"
    )
}

/// Returns the likely reason for which nothing was raced.
fn hint(findings: &Findings<'_>) -> String {
    let scan = findings.scan;
    if scan.requests > 0 && scan.failed == scan.requests {
        return format!("no request has succeeded. {CHECK_TRAFFIC}");
    }
    let hint = if !scan.races.is_empty() {
        "every request was skipped, for the reasons above"
    } else if findings.is_empty_shard() {
        "all races belong to other shards"
    } else if scan.requests == 0 && scan.calls == 0 {
        "no request was recorded. The tests must pass, and send HTTP requests to the application"
    } else if scan.writing == 0 && scan.failed > 0 {
        "no request wrote to the database. Check those that got an error status, and that the \
         application uses the test database"
    } else if scan.writing == 0 {
        "no request wrote to the database. Check that the application uses the test database"
    } else {
        "the selected or the ignored routes left out every request that writes"
    };
    hint.to_owned()
}
