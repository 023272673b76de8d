//! The list of all cases.

use maud::{Markup, html};

use super::{Case, Report, Status, run};
use crate::layout::pluralize;

const STATUSES: [(Status, &str, &str, &str); 5] = [
    (Status::Error, "ERROR", "bad", "could not be checked"),
    (Status::Fail, "FAIL", "bad", "failed"),
    (Status::Inconclusive, "INCONCLUSIVE", "warn", "inconclusive"),
    (
        Status::ExpectedFailure,
        "XFAIL",
        "warn",
        "failed as expected",
    ),
    (Status::Pass, "PASS", "good", "passed"),
];

pub(super) fn render(report: &Report) -> Markup {
    let mut next_run = 1;
    let mut cases: Vec<(&Case, usize)> = Vec::new();
    for case in &report.cases {
        cases.push((case, next_run));
        next_run += case.runs.len();
    }
    let mut files: Vec<_> = cases.chunk_by(|a, b| a.0.file == b.0.file).collect();
    files.sort_by_key(|cases| {
        !cases
            .iter()
            .any(|(case, _)| case.status <= Status::Inconclusive)
    });
    html! {
        section #cases {
            h1 tabindex="-1" { (pluralize(cases.len() as u64, "case")) }
            ul.totals {
                @for (status, _, tone, words) in STATUSES {
                    @let count = cases.iter().filter(|(case, _)| case.status == status).count();
                    @if count > 0 {
                        li class={ "badge " (tone) } { (count) " " (words) }
                    }
                }
            }
            @for cases in files {
                @let (first, _) = cases[0];
                article.card.file {
                    header {
                        h2 { (first.file) }
                        @if !first.title.is_empty() { p { (first.title) } }
                    }
                    @for &(case, first_run) in cases { (entry(case, first_run)) }
                }
            }
        }
    }
}

fn entry(case: &Case, first_run: usize) -> Markup {
    html! {
        div.case {
            @for (status, word, tone, _) in STATUSES {
                @if status == case.status { span class={ "badge " (tone) } { (word) } }
            }
            div {
                @if let Some(variant) = &case.variant { b { (variant) } br; }
                span.muted { (target(case)) }
            }
            div.verdict {
                b { (case.verdict) }
                @if let Some(expected) = &case.expected {
                    @if case.status <= Status::Inconclusive { " (expected: " (expected) ")" }
                }
                @if let Some(error) = &case.error { pre { (error) } }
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
