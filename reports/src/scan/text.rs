//! A scan as text: its findings, its counts, and its verdict.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anstyle::Style;

use super::account::{Account, Unit};
use super::describe::{self, some_of, titled_list};
use super::findings::{cut, skip};
use super::{Finding, Findings, Level, Occurrence, RaceReport, Reason, ScanReport, bounds};
use crate::check::detail::paragraph;
use crate::layout::{padding, pluralize, width, with_separators};
use crate::policy::FailOn;
use crate::status::Status;
use crate::style::paint;
use crate::terminal::RenderOptions;

/// The number of errors that are printed with their source lines. The list at the end of the report
/// has all errors.
const ERRORS_SHOWN: usize = 3;
/// If at least this many errors affect nothing but the same table, the report suggests that the
/// table may be a log that should be ignored.
const ERRORS_IN_A_LOG: usize = 3;
/// The most reasons that are listed for skipped races, and for those cut short, unless the mode is
/// verbose.
const REASONS_SHOWN: usize = 3;

const CHECK_TRAFFIC: &str =
    "Check the credentials that the requests carry, and the rows that they need";
const SEE_REASONS: &str = "See the reasons and advice above.";

/// Renders the first errors and the [`summary`]. In verbose mode, it renders every new finding in
/// its long form instead, and lists the accepted ones.
pub fn render(findings: &Findings<'_>, options: &RenderOptions) -> String {
    let mut blocks = Vec::new();
    if options.verbose {
        blocks.extend(
            findings
                .new
                .iter()
                .map(|finding| describe::long_form(finding, options)),
        );
        if !findings.accepted.is_empty() {
            let heading = paint(options.palette.strong, "Accepted:");
            blocks.push(heading + "\n" + &index(&findings.accepted, options));
        }
    } else {
        let errors = findings.of_level(Level::Error).take(ERRORS_SHOWN);
        let prefix = findings.scan.option_prefix;
        blocks.extend(errors.map(|error| describe::short_form(error, prefix, options)));
    }
    blocks.push(summary(findings, options));
    blocks.join("\n")
}

/// Renders the line that announces an error as soon as it is found, while the scan is still
/// running. It has the columns of the final list of findings, but no number yet.
pub fn notice(race: &RaceReport, occurrence: &Occurrence) -> String {
    let finding = Finding::new(vec![(race, occurrence)], FailOn::Error);
    let columns = finding.iter().flat_map(describe::columns);
    format!("Found: {}", Vec::from_iter(columns).join("  "))
}

/// Renders the end of the report: remarks on the scan, a list with one line for each new finding, a
/// short list of what was skipped, and the verdict. The findings are near the end, because that part
/// stays visible in a terminal. Each line ends with a newline.
pub fn summary(findings: &Findings<'_>, options: &RenderOptions) -> String {
    let line = |text: String| paragraph(&text, Style::new(), options) + "\n";
    let style = findings.status().style(&options.palette);
    // Otherwise all counts are 0, and the verdict says that nothing was raced.
    let has_races = !findings.scan.races.is_empty();
    let mut blocks = vec![
        counts(findings, options.verbose)
            .into_iter()
            .map(line)
            .collect(),
        index(&findings.new, options) + &String::from_iter(log_hints(findings).map(line)),
        gaps(findings, options.verbose)
            .into_iter()
            .map(line)
            .collect(),
        String::from_iter(has_races.then(|| line(raced(findings))))
            + &paragraph(&verdict(findings), style, options)
            + "\n",
    ];
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n")
}

/// Renders one line for each finding, in aligned columns. The lines are not wrapped, so that `grep`
/// and editors find a whole finding.
fn index(findings: &[Finding<'_>], options: &RenderOptions) -> String {
    let (notes, errors): (Vec<_>, Vec<_>) = findings
        .iter()
        .partition(|finding| finding.level() == Level::Note);
    let rows = Vec::from_iter(errors.iter().map(|error| describe::columns(error)));
    let [position_width, rule_width] =
        [0, 1].map(|at| rows.iter().map(|row| width(&row[at])).max().unwrap_or(0));
    let digits = errors.len().to_string().len();
    let mut out = String::new();
    for (error, [position, rule, message]) in errors.iter().zip(&rows) {
        let number = error
            .number
            .map_or(String::new(), |number| number.to_string());
        let gap = padding(position, position_width);
        let position = paint(options.palette.strong, position);
        out += &format!("{number:>digits$} {position}{gap}  {rule:rule_width$}  {message}\n");
    }
    out.extend(
        notes
            .into_iter()
            .map(|note| describe::note_heading(note, options)),
    );
    out
}

/// Suggests ignoring each table that is the only thing wrong in several errors, since it may be a
/// log. An error does not count if its stale query has read that table. Such a table is not a log,
/// and ignoring it would hide lost updates.
pub(super) fn log_hints(findings: &Findings<'_>) -> impl Iterator<Item = String> {
    let mut errors: BTreeMap<&str, usize> = BTreeMap::new();
    for table in findings
        .of_level(Level::Error)
        .filter(|error| !error.is_checked_table_wrong())
        .filter_map(Finding::sole_table)
    {
        *errors.entry(table).or_default() += 1;
    }
    errors.retain(|_, count| *count >= ERRORS_IN_A_LOG);
    let prefix = findings.scan.option_prefix;
    errors.into_keys().map(move |table| {
        format!(
            "Several errors affect only one table. If `{table}` is a log whose rows need not be \
             exact, pass --{prefix}ignore {table}, or add it to the setting `ignore`."
        )
    })
}

fn number(count: usize) -> String {
    with_separators(count as u64)
}

/// Returns the singular or the plural noun for what a scan races: HTTP requests, and also direct
/// calls of functions if the tests have made any.
fn noun(scan: &ScanReport, is_singular: bool) -> &'static str {
    match (scan.calls > 0, is_singular) {
        (false, true) => "request",
        (false, false) => "requests",
        (true, true) => "request or call",
        (true, false) => "requests or calls",
    }
}

/// Returns the line that says how much of the application has been raced.
pub(super) fn raced(findings: &Findings<'_>) -> String {
    let (raced, all) = findings.raced_requests();
    let pairs = findings.raced().filter(|race| race.race.routes.len() > 1);
    let requests = match all {
        1 if findings.scan.change.is_some() => "request that the change affects",
        _ if findings.scan.change.is_some() => "requests that the change affects",
        1 => "request that writes",
        _ => "requests that write",
    };
    let is_shard = findings.scan.is_shard;
    let shard = if is_shard { " in this shard" } else { "" };
    let unfinished = Account::of(findings.scan).with(cut);
    let cut_short = |unit| match unfinished.count(unit) {
        0 => String::new(),
        count => format!(" ({} cut short)", number(count)),
    };
    let (raced_calls, calls) = findings.raced_calls();
    let mut parts = Vec::new();
    if all > 0 || calls == 0 {
        let [raced, all] = [raced, all].map(number);
        parts.push(format!("{raced} of {all} {requests}{shard}") + &cut_short(Unit::Request));
    }
    if calls > 0 {
        let calls = pluralize(calls as u64, "direct call");
        parts.push(format!("{} of {calls}{shard}", number(raced_calls)) + &cut_short(Unit::Call));
    }
    let bases = || findings.raced().map(|race| &race.race.basis);
    let made = [
        (
            bases().filter(|basis| basis.limit.is_some()).count(),
            "at a limit of the application",
        ),
        (
            bases().filter(|basis| basis.has_rival()).count(),
            "against a copy with other values",
        ),
    ];
    for (count, words) in made.into_iter().filter(|(count, _)| *count > 0) {
        parts.push(format!("{} {words}", number(count)));
    }
    format!(
        "Raced {}, and {} of different {}.",
        parts.join(", "),
        pluralize(pairs.count() as u64, "pair"),
        noun(findings.scan, false),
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

/// Returns the lines that count what was recorded, and the notes of the scan. Details are indented.
pub(super) fn counts(findings: &Findings<'_>, is_verbose: bool) -> Vec<String> {
    let scan = findings.scan;
    let mut lines = Vec::new();
    // The recording is turned off for a pull request that does not change the application. Counts
    // of 0 would then suggest a broken setup.
    let is_unrecorded = scan.requests + scan.calls == 0
        && scan.change.iter().any(|change| !change.changes_application);
    // These counts help to judge a scan that has found nothing, and would only distract from
    // errors.
    if !is_unrecorded && (is_verbose || findings.of_level(Level::Error).next().is_none()) {
        lines.push(recorded(scan));
        lines.extend(findings.raced().next().map(|_| bounds::line(scan)));
    }
    lines.extend(is_verbose.then(|| cost(scan)));
    if let Some(change) = &scan.change {
        lines.push(change.base_line());
        lines.extend(affected(scan, is_verbose));
    }
    if let Some(problem) = &scan.problem {
        let text = format!("Requests may be missing: {problem}");
        lines.extend(text.lines().map(str::to_owned));
    }
    if scan.requests == 0 && scan.calls > 0 {
        let text = "Only direct calls of functions were recorded: no passing test sent a request \
            through a supported test client.";
        lines.push(text.to_owned());
    }
    if !scan.failed_routes.is_empty() {
        lines.extend(titled_list(
            "Never succeeded in a test",
            &scan.failed_routes,
            is_verbose,
        ));
        lines.push("    advice: add a test in which such a request succeeds".to_owned());
    }
    lines.extend(scan.notes.iter().cloned());
    if let Some(change) = &scan.change {
        lines.extend(change.lines(scan.option_prefix, is_verbose));
    } else if findings.unmatched > 0 {
        let unmatched = pluralize(findings.unmatched as u64, "line");
        lines.push(format!(
            "Baseline: {unmatched} matched no finding of this scan. You can delete a line if its \
             race has been fixed, and was not merely skipped or excluded."
        ));
    }
    lines
}

/// Returns the lines that name the routes which a change affects.
fn affected(scan: &ScanReport, is_verbose: bool) -> Vec<String> {
    let copies = scan
        .races
        .iter()
        .filter(|race| race.race.basis.is_repetition());
    let routes = Vec::from_iter(BTreeSet::from_iter(copies.map(|race| race.race.name())));
    let functions = if scan.calls > 0 { " and functions" } else { "" };
    let title = format!(
        "Routes{functions} affected by the change (not raced against requests that only \
         unaffected tests send)"
    );
    titled_list(&title, &routes, is_verbose)
}

/// Returns the lines on the races that were skipped or cut short, and on the tests that were not
/// reached. Details are indented. `is_verbose` adds details, but changes no count.
pub(super) fn gaps(findings: &Findings<'_>, is_verbose: bool) -> Vec<String> {
    let scan = findings.scan;
    let mut lines = reasons(findings, "Skipped", skip, is_verbose);
    lines.extend(reasons(findings, "Cut short", cut, is_verbose));
    if !is_verbose && !lines.is_empty() {
        lines.push(format!(
            "  --{}verbose lists these races.",
            scan.option_prefix
        ));
    }
    if let Some((tests, reason)) = &scan.unreached_tests {
        let tests = pluralize(*tests as u64, "test");
        lines.extend([
            format!("Not reached: {tests}, because {}", reason.as_str()),
            format!(
                "    not counted: their additional races, such as pairs of different {}",
                noun(scan, false)
            ),
            format!("    advice: {}", reason.advice(scan.option_prefix)),
        ]);
    }
    lines
}

/// Returns the section of the summary on the races for which `reason` returns a reason. Its heading
/// has the form `Skipped: 1 request and 2 additional races`. Below it are the reasons with their
/// advice. Those that keep the scan from passing come first, and then the most frequent.
fn reasons(
    findings: &Findings<'_>,
    title: &str,
    reason: fn(&RaceReport) -> Option<&Reason>,
    is_verbose: bool,
) -> Vec<String> {
    let account = Account::of(findings.scan).with(reason);
    let mut groups = Vec::from_iter(account.by(reason));
    if groups.is_empty() {
        return Vec::new();
    }
    groups.sort_by_key(|(reason, group)| {
        let is_decisive = matches!(reason, Reason::Machine { .. })
            || group
                .races()
                .any(|report| findings.is_required(&report.race));
        Reverse((
            is_decisive,
            group.count(Unit::Request),
            group.races().count(),
        ))
    });
    let mut lines = vec![format!("{title}: {}", account.words())];
    let shown = if is_verbose {
        groups.len()
    } else {
        REASONS_SHOWN
    };
    let rest = groups.split_off(shown.min(groups.len()));
    let advice_at = |(reason, group): &(&Reason, Account<'_>), age| {
        let first = group.races().next();
        first.map(|report| report.race.advice(reason, age, findings.scan.option_prefix))
    };
    let advice = |group: &(&Reason, Account<'_>)| advice_at(group, Duration::ZERO);
    // Reasons that have the same advice are listed together, and that advice is printed once after
    // them, with the age of their oldest request.
    let order = Vec::from_iter(groups.iter().map(advice));
    groups.sort_by_key(|group| order.iter().position(|other| *other == advice(group)));
    for alike in groups.chunk_by(|a, b| advice(a) == advice(b)) {
        for (reason, group) in alike {
            // The further lines of a reason quote the output of the application.
            let mut reason = reason.as_str().lines();
            let first = reason.next().unwrap_or_default();
            lines.push(format!("  {}: {first}", group.words()));
            if is_verbose {
                lines.extend(reason.map(|line| format!("      {line}")));
                let name = |r: &RaceReport| format!("    {} ({})", r.race.name(), r.race.test);
                lines.extend(group.races().map(name));
            }
        }
        let races = alike.iter().flat_map(|(_, group)| group.races());
        let age = races.map(|report| report.age).max().unwrap_or_default();
        lines.extend(advice_at(&alike[0], age).map(|advice| format!("    advice: {advice}")));
    }
    if !rest.is_empty() {
        lines.push(format!(
            "  and {}",
            pluralize(rest.len() as u64, "more reason")
        ));
    }
    lines
}

/// Returns the result of the scan in a sentence or two.
pub(super) fn verdict(findings: &Findings<'_>) -> String {
    let has_baseline = !findings.accepted.is_empty() || findings.unmatched > 0;
    let new = if has_baseline || findings.scan.change.is_some() {
        "new "
    } else {
        ""
    };
    let listed = count_findings(findings);
    let new = if findings.new.is_empty() {
        new
    } else {
        "other "
    };
    let caveat = match (findings.is_interrupted, &findings.scan.problem) {
        (true, _) => "The scan was interrupted. ",
        (false, Some(_)) => "The recording is incomplete. ",
        (false, None) => "",
    };
    let unfinished = findings.unfinished_routes();
    let result = match findings.status() {
        Status::Fail | Status::Review => format!(
            "Details: {0} show N. Accept: {0} accept{1} [N...]",
            findings.program, findings.accept_options
        ),
        _ if findings.raced().next().is_none() => format!("Nothing was raced: {}.", hint(findings)),
        Status::Inconclusive if findings.is_limited_by_machine() => {
            format!(
                "There is no {new}finding so far, but this machine could not race every request. \
                 {SEE_REASONS}"
            )
        }
        Status::Inconclusive
            if findings
                .scan
                .change
                .iter()
                .any(|change| !change.undecided.is_empty()) =>
        {
            format!("The scan cannot tell whether its findings are new. {SEE_REASONS}")
        }
        Status::Inconclusive if findings.has_only_failures() => format!(
            "There is no {new}finding, but no request that writes has succeeded. {CHECK_TRAFFIC}."
        ),
        Status::Inconclusive if !unfinished.is_empty() => format!(
            "There is no {new}finding so far, but the change was not raced to the end in {}. \
             {SEE_REASONS}",
            some_of(&unfinished, false)
        ),
        Status::Inconclusive if findings.scan.change.is_some() && findings.is_out_of_time() => {
            format!(
                "There is no {new}finding so far, but the time ran out before the whole change was \
             raced. Raise --{}max-time.",
                findings.scan.option_prefix
            )
        }
        Status::Inconclusive if findings.is_mostly_skipped() => {
            let skipped = match findings.raced_requests() {
                (_, 0) => "direct calls",
                _ => "requests",
            };
            format!(
                "There is no {new}finding so far, but most {skipped} were skipped. {SEE_REASONS}"
            )
        }
        Status::Inconclusive if findings.is_whole() => {
            format!("There is no {new}finding so far, but no race ran to its end. {SEE_REASONS}")
        }
        Status::Inconclusive => format!("The races that ran have no {new}finding."),
        _ => format!("No {new}race found {}", bound(findings)),
    };
    format!("{caveat}{listed}{result}")
}

/// Counts the findings in a sentence that a space follows, such as `4 errors, 1 accepted. `. The
/// result is empty if there are none.
fn count_findings(findings: &Findings<'_>) -> String {
    if findings.new.is_empty() && findings.accepted.is_empty() {
        return String::new();
    }
    let errors = || findings.of_level(Level::Error);
    let mut text = pluralize(errors().count() as u64, "error");
    if let tolerated @ 1.. = errors().filter(|error| error.status.is_success()).count() {
        text += &format!(" ({} not failing, because of --fail-on)", number(tolerated));
    }
    if !findings.accepted.is_empty() {
        text += &format!(", {} accepted", number(findings.accepted.len()));
    }
    if errors().next().is_none() && !findings.new.is_empty() {
        let notes = pluralize(findings.new.len() as u64, "note");
        text += &format!(", {notes} (details: {} show note)", findings.program);
    }
    text + ". "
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
    let failed = match &findings.scan.failed_routes[..] {
        [] => String::new(),
        routes => format!(
            " Not covered, because no request succeeded: {}.",
            some_of(routes, false)
        ),
    };
    let gaps = match Account::of(findings.scan)
        .with(|race| skip(race).or(cut(race)))
        .words()
    {
        words if words.is_empty() => words,
        words => format!(" Skipped or cut short: {words}."),
    };
    let mut unraced = Vec::new();
    if let count @ 1.. = findings.scan.alike {
        unraced.push(format!(
            "{} {} with the route and tables of an earlier one (--{}thorough races those too)",
            number(count),
            noun(findings.scan, count == 1),
            findings.scan.option_prefix
        ));
    }
    if let count @ 1.. = findings.scan.unraced_pairs {
        let pairs = pluralize(count as u64, "pair");
        unraced.push(format!(
            "a total of {pairs} of routes, which the notes describe"
        ));
    }
    let unraced = match unraced.join(", and ") {
        list if list.is_empty() => list,
        list => format!(" Not raced: {list}."),
    };
    let racers = noun(findings.scan, false);
    format!(
        "{requests}{servers}with two {racers} at a time, one of which is interrupted once.\
         {failed}{gaps}{unraced}"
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
    } else if findings.is_interrupted {
        "the tests had not ended"
    } else if let Some(change) = &scan.change
        && (scan.writing + scan.calls > 0 || !change.changes_application)
    {
        change.why_nothing_is_selected()
    } else if scan.requests == 0 && scan.calls == 0 {
        "no request was recorded. The tests must pass, and send HTTP requests to the application"
    } else if scan.writing == 0 && scan.failed > 0 {
        "no request wrote to the database. Check those that got an error status, and that the \
         application uses the test database"
    } else if scan.writing == 0 {
        "no request wrote to the database. Check that the application uses the test database"
    } else {
        "every request that writes is on a route that you have excluded or not selected"
    };
    hint.to_owned()
}
