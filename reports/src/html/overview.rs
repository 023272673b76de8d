//! The list of all cases.

use maud::{Markup, html};

use super::fault_table::Table;
use super::{Case, Report, findings, run};
use crate::layout::pluralize;
use crate::status::Status;

/// Returns the class of a status's badge, and the words that follow the number of its cases.
pub(super) fn badge(status: Status) -> (&'static str, &'static str) {
    match status {
        Status::Error => ("bad", "could not be checked"),
        Status::Fail => ("bad", "failed"),
        Status::Review => ("warn", "for review"),
        Status::Inconclusive => ("warn", "inconclusive"),
        Status::Known => ("warn", "failed as expected"),
        Status::Pass => ("good", "passed"),
    }
}

pub(super) fn render(report: &Report) -> Markup {
    let cases = report.numbered_cases();
    let mut statuses: Vec<Status> = report.cases.iter().map(|case| case.status).collect();
    statuses.sort_unstable();
    let filter = html! { @if cases.len() > 1 { (filter(&statuses, report)) } };
    if let Some(scan) = &report.scan {
        return findings::render(scan, &cases, &filter);
    }
    let cases = (1..)
        .zip(cases)
        .map(|(number, (case, run))| (case, number, run));
    let cases = Vec::from_iter(cases);
    let mut files: Vec<_> = cases.chunk_by(|a, b| a.0.file == b.0.file).collect();
    files.sort_by_key(|cases| cases.iter().all(|(case, ..)| case.status.is_success()));
    html! {
        section #cases {
            h1 tabindex="-1" { (pluralize(cases.len() as u64, report.noun())) }
            ul.totals {
                @for same in statuses.chunk_by(Status::eq).rev() {
                    @let (tone, words) = badge(same[0]);
                    li class={ "badge " (tone) } { (same.len()) " " (words) }
                }
            }
            (filter)
            @for cases in files {
                @let (first, ..) = cases[0];
                article.card.file {
                    header {
                        h2 { (first.file) }
                        @if !first.title.is_empty() { p { (first.title) } }
                    }
                    @for &(case, number, first_run) in cases { (entry(case, number, first_run)) }
                }
            }
        }
    }
}

/// Renders the controls that filter the list of cases. `statuses` has the status of each case, in
/// ascending order.
fn filter(statuses: &[Status], report: &Report) -> Markup {
    let hint = match report.scan {
        Some(_) => "Route, file or table",
        None => "File, title or verdict",
    };
    html! {
        div #filter role="search" data-noun=(report.noun()) {
            input type="search" autocomplete="off" aria-label="Filter by text"
                placeholder=(hint);
            select autocomplete="off" aria-label="Filter by status" {
                option value="" { "Any status" }
                @for same in statuses.chunk_by(Status::eq).rev() {
                    option value=(same[0].word()) { (same[0].word()) " (" (same.len()) ")" }
                }
            }
            span.muted role="status" {}
        }
    }
}

fn entry(case: &Case, number: usize, first_run: usize) -> Markup {
    html! {
        div.case data-status=(case.status.word()) {
            span class={ "badge " (badge(case.status).0) } { (case.status.word()) }
            div {
                @if let Some(variant) = &case.variant { b { (variant) } br; }
                span.muted { (target(case)) }
            }
            div.verdict {
                b { (case.verdict) }
                @if let Some(expected) = &case.expected {
                    @if !case.status.is_success() { " (expected: " (expected) ")" }
                }
                @if let Some(error) = &case.error { pre { (error) } }
                (Table::new(case, number, first_run).render())
                @if let Some(counts) = case.counts.as_ref().filter(|c| c.statements > 0) {
                    p.muted {
                        @if counts.states > 0 { (pluralize(counts.states, "state")) ", " }
                        @if let Some(interleavings) = counts.interleavings { (interleavings) ", " }
                        (pluralize(counts.statements, "statement"))
                    }
                }
                @if let Some(scope) = &case.scope { p.muted { "Scope: " (scope) } }
                @for note in &case.notes { p { "Note: " (note) } }
                @for (number, run) in (first_run..).zip(&case.runs) {
                    a.open href={ "#run=" (number) } {
                        (run::kind(run)) ": " (run::title(run))
                        span.muted {
                            " · " (pluralize(run.steps.len() as u64, "step"))
                            @if let Some(real) = &run.real {
                                " · " (real.server) ": " (real.summary)
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the database and the isolation level of a case.
pub(super) fn target(case: &Case) -> String {
    let parts = [case.database.as_str(), case.isolation.as_str()];
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join(" · ")
}
