//! One line per file, and the summary of a run.
//!
//! A verdict without its scope is misleading, but a full scope takes a line of its own. A file's
//! line therefore gives the number of processes and every bound that differs from its default, and
//! [`footnotes`] gives the server versions and the defaults of the bounds that some case has used.

use std::collections::BTreeSet;

use anstyle::Style;
use rowlock_model::Dialect;
use rowlock_model::scope::{BoundKind, Scope};
use rowlock_model::verdict::{Bounds, Verdict};

use super::detail::paragraph;
use super::{CaseReport, FileReport, RunReport};
use crate::layout::{pluralize, width, with_separators};
use crate::status::{INDENT, Status, StatusLine};
use crate::style::paint;
use crate::terminal::CrossCheck;
use crate::terminal::RenderOptions;

/// Renders the line of a file, with its path padded to `path_width` and without a final newline.
pub fn file_line(file: &FileReport, path_width: usize, options: &RenderOptions) -> String {
    let mut groups: Vec<(Group, u64)> = Vec::new();
    for group in file.cases.iter().map(Group::of) {
        match groups.iter_mut().find(|(other, _)| *other == group) {
            Some((_, count)) => *count += 1,
            None => groups.push((group, 1)),
        }
    }
    groups.sort();
    let mut parts: Vec<String> = groups.iter().map(|(group, n)| group.text(*n)).collect();
    if !file.errors.is_empty() {
        parts.push("could not be loaded".to_owned());
    }
    if file.unchecked > 0 {
        parts.push(format!("{} not checked", file.unchecked));
    }
    parts.extend(accepted(file.cases.iter()));
    parts.extend(hidden_remarks(&file.cases));
    let status = file.status();
    let result = parts.join(", ");
    let room = options.width.saturating_sub(INDENT + 2 + width(&result));
    let path = if status.is_success() {
        shorten_path(&file.path, room)
    } else {
        file.path.clone()
    };
    StatusLine {
        status,
        label: &path,
        label_width: path_width.min(room),
        result: &result,
        aside: "",
    }
    .render(options)
}

/// Drops leading directories if that makes `path` fit in `limit` columns.
fn shorten_path(path: &str, limit: usize) -> String {
    let path = &rowlock_model::redact::mask(path);
    let tails = path
        .match_indices('/')
        .map(|(at, _)| format!("…{}", &path[at..]));
    let mut candidates = std::iter::once(path.to_owned()).chain(tails);
    let fitting = candidates.find(|candidate| width(candidate) <= limit);
    fitting.unwrap_or_else(|| path.to_owned())
}

/// Renders the lines of the files that did not succeed, followed by an empty line if there are any.
pub fn failures(run: &RunReport, path_width: usize, options: &RenderOptions) -> String {
    let files = run.files.iter().filter(|file| !file.status().is_success());
    let lines: Vec<String> = files.map(|f| file_line(f, path_width, options)).collect();
    if lines.is_empty() {
        return String::new();
    }
    let heading = paint(options.palette.strong, "Not as expected:");
    format!("{heading}\n{}\n\n", lines.join("\n"))
}

/// A category of cases that the line of a file counts together, as in `2 hold (2 processes)`. The
/// strings are the results of [`compact_scope`], so cases with different bounds are counted
/// separately.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Other(Status),
    Holds(String),
    NoViolation(String),
    Tolerated,
    PinnedOnly,
}

impl Group {
    fn of(report: &CaseReport) -> Group {
        match (report.status(), report.exploration()) {
            (Status::Pass, Some(exploration)) => {
                let mut scope = compact_scope(&exploration.scope, report.case.database);
                scope += match report
                    .result()
                    .and_then(|result| result.cross_check.as_ref())
                {
                    Some(CrossCheck::Agrees { gap: None, .. }) => ", cross-checked",
                    Some(CrossCheck::Agrees { .. }) => ", partly cross-checked",
                    Some(CrossCheck::Skipped(_)) => ", not cross-checked",
                    None => "",
                };
                match exploration.verdict {
                    Verdict::Holds => Group::Holds(scope),
                    Verdict::Review(_) => Group::Tolerated,
                    _ => Group::NoViolation(scope),
                }
            }
            (Status::Pass, ..) => Group::PinnedOnly,
            (status, ..) => Group::Other(status),
        }
    }

    fn text(&self, count: u64) -> String {
        match self {
            Group::Other(status) => counted(*status, count),
            Group::Holds(scope) if count == 1 => format!("1 holds ({scope})"),
            Group::Holds(scope) => format!("{count} hold ({scope})"),
            Group::NoViolation(scope) => format!("{count} found no violation ({scope})"),
            Group::Tolerated => format!("{count} for review but not failing"),
            Group::PinnedOnly => format!("{count} with matching pinned schedules"),
        }
    }
}

/// Formats a number of cases with one status, such as `2 failed`.
fn counted(status: Status, count: u64) -> String {
    let word = match status {
        Status::Pass => "passed",
        Status::Known => "failed as expected",
        Status::Inconclusive => "inconclusive",
        Status::Review => "for review",
        Status::Fail => "failed",
        Status::Error => return pluralize(count, "error"),
    };
    format!("{} {word}", with_separators(count))
}

/// Counts the findings that the baseline accepts, if there are any.
fn accepted<'a>(cases: impl Iterator<Item = &'a CaseReport>) -> Option<String> {
    let results = cases.filter_map(CaseReport::result);
    let count: usize = results.map(|result| result.accepted.len()).sum();
    (count > 0).then(|| format!("{} accepted", pluralize(count as u64, "finding")))
}

/// Returns the default bounds of a search. The line of a file mentions only the bounds that differ
/// from these.
fn default_scope() -> Scope {
    Scope {
        plans: Some(0),
        ..Scope::default()
    }
}

/// Returns the number of processes, and the parts of `scope` that differ from the default.
fn compact_scope(scope: &Scope, database: Dialect) -> String {
    let mut rest = Scope {
        // Searching alternative query plans or a delayed InnoDB purge can only strengthen a
        // verdict, so neither needs to be mentioned.
        plans: scope.plans.map(|_| 0),
        delayed_purge: false,
        ..scope.clone()
    };
    if database == Dialect::Sqlite {
        rest.bounds.preemptions = Bounds::default().preemptions;
    }
    let defaults = default_scope().clauses(true);
    let mut parts = Vec::from_iter(rest.pooler());
    parts.extend(rest.clauses(true));
    parts.retain(|clause| !defaults.contains(clause));
    let processes = match scope.processes.iter().map(|(_, n)| n).sum::<usize>() {
        1 => "1 process".to_owned(),
        count => format!("{count} processes"),
    };
    parts.insert(0, processes);
    parts.join(", ")
}

/// Returns counts such as `2 notes` and `1 plan warning` for the cases that succeeded, whose
/// details are not printed. Identical notes count once. The other cases are not counted, because
/// they are printed in full.
fn hidden_remarks(cases: &[CaseReport]) -> Vec<String> {
    let hidden = || cases.iter().filter(|case| case.status().is_success());
    let notes = hidden().flat_map(CaseReport::notes);
    let notes = BTreeSet::from_iter(notes.map(|note| &note.text));
    let warnings = hidden()
        .filter_map(CaseReport::exploration)
        .map(|e| e.plans.warnings.len() + usize::from(!e.plans.unexplored.is_empty()));
    let counts = [(notes.len(), "note"), (warnings.sum(), "plan warning")];
    let counts = counts.into_iter().filter(|(count, _)| *count > 0);
    counts.map(|(n, noun)| pluralize(n as u64, noun)).collect()
}

/// Renders what the lines of the files leave out: the shared part of their scopes, and how to see
/// their notes. Each paragraph ends with a newline.
pub fn footnotes(run: &RunReport, options: &RenderOptions) -> String {
    let cases = run.files.iter().flat_map(|file| &file.cases);
    let passed = cases.filter(|case| case.status() == Status::Pass);
    let scopes: Vec<(Dialect, &Scope)> = passed
        .filter_map(|case| Some((case.case.database, &case.exploration()?.scope)))
        .collect();
    let servers: BTreeSet<(Dialect, &str)> = scopes
        .iter()
        .map(|(dialect, scope)| (*dialect, &*scope.server))
        .collect();
    let mut out = String::new();
    let mut add =
        |text: &str, style: Style| out.push_str(&(paragraph(text, style, options) + "\n"));
    if !servers.is_empty() {
        let names: Vec<&str> = servers.iter().map(|(_, name)| *name).collect();
        let mut defaults = default_scope();
        defaults.unused.clone_from(&scopes[0].1.unused);
        for (_, scope) in &scopes {
            defaults.add_used(scope);
        }
        // The number of alternative plans has no default that could be stated. The preemption bound
        // does not apply to SQLite, which gets the clause "atomic statements on SQLite" instead.
        defaults.set_used(BoundKind::Plans, false);
        if scopes
            .iter()
            .all(|(dialect, _)| *dialect == Dialect::Sqlite)
        {
            defaults.set_used(BoundKind::Preemptions, false);
        }
        let mut bounds = defaults.clauses(false);
        if servers
            .iter()
            .any(|(dialect, _)| *dialect == Dialect::Sqlite)
        {
            bounds.push("atomic statements on SQLite".to_owned());
        }
        let text = format!(
            "scope: {} (whichever a file names); unless a file's result says otherwise: {}",
            names.join(", "),
            bounds.join("; ")
        );
        add(&text, Style::new());
    }
    let files = run.files.iter();
    let with_remarks = files.filter(|file| !hidden_remarks(&file.cases).is_empty());
    if let count @ 1.. = with_remarks.count() {
        let text = format!(
            "note: notes or query plan warnings apply to {}; to see them, use -v or check a \
             single file",
            pluralize(count as u64, "file")
        );
        add(&text, options.palette.warn);
    }
    out
}

/// Renders the totals of a run. The last line counts the cases by status and is never wrapped.
pub fn summary(run: &RunReport, options: &RenderOptions) -> String {
    let cases = || run.files.iter().flat_map(|file| &file.cases);
    let mut out = String::new();
    let pinned = cases().flat_map(|case| &case.pinned);
    let matched = pinned.filter(|pinned| pinned.simulator_status().is_success());
    let all = cases().map(|case| case.pinned_count).sum();
    out.extend(ratio(matched.count(), all, "pinned schedule", "matched"));
    let wordings = [
        (false, "counterexample", "confirmed on a real database"),
        (true, "difference", "also seen on a real database"),
    ];
    for (is_for_review, noun, verb) in wordings {
        let own = cases().filter(|case| {
            case.violation()
                .is_some_and(|v| v.is_for_review() == is_for_review)
        });
        if own.clone().any(|case| case.confirmation.is_some()) {
            let confirmations = own.clone().filter_map(|case| case.confirmation.as_ref());
            let agreeing = confirmations.filter(|c| c.status() == Status::Pass).count();
            out.extend(ratio(agreeing, own.count(), noun, verb));
        }
    }
    for case in cases() {
        let confirmation = case.confirmation.iter();
        for expected in confirmation.filter(|c| c.status() == Status::Known) {
            let place = format!("{} {}", expected.case.file, expected.case.label());
            let text = format!("{place}: {}", expected.message());
            out.push_str(&paragraph(&text, options.palette.warn, options));
            out.push('\n');
        }
    }

    let broken = run.files.iter().filter(|file| !file.errors.is_empty());
    let statuses: Vec<Status> = cases()
        .map(CaseReport::status)
        .chain(broken.map(FileReport::status))
        .collect();
    let mut parts = Vec::new();
    for &status in BTreeSet::from_iter(&statuses) {
        let count = statuses.iter().filter(|other| **other == status).count();
        let text = counted(status, count as u64);
        parts.push(paint(status.style(&options.palette), &text));
    }
    if run.unchecked > 0 {
        let text = format!("{} not checked", run.unchecked);
        parts.push(paint(options.palette.warn, &text));
    }
    out.push_str(&paint(options.palette.strong, "Summary:"));
    let all = (cases().count() + run.unchecked) as u64;
    out.push_str(&format!(" {}", pluralize(all, "case")));
    if let files @ 2.. = run.files.len() {
        out.push_str(&format!(" in {}", pluralize(files as u64, "file")));
    }
    out.push_str(&format!(": {}", parts.join(", ")));
    out.extend(accepted(cases()).map(|text| format!("; {text}")));
    if let Some(elapsed) = run.elapsed {
        out.push_str(&format!(" ({:.1} s)", elapsed.as_secs_f64()));
    }
    out + "\n"
}

/// Returns a line such as `2 of 3 pinned schedules matched`, or `None` if `all` is 0.
fn ratio(good: usize, all: usize, noun: &str, verb: &str) -> Option<String> {
    let good = with_separators(good as u64);
    (all > 0).then(|| format!("{good} of {} {verb}\n", pluralize(all as u64, noun)))
}
