//! The list of the findings of a scan, by result.

use maud::{Markup, html};
use rowlock_model::call_stack::StackFrame;

use super::{Case, ScanFinding, ScanSummary, overview, text};
use crate::fixes::Fixes;
use crate::status::Status;

/// Returns the heading of the findings that give the scan this status.
fn heading(status: Status) -> &'static str {
    match status {
        Status::Fail => "Violated",
        Status::Review => "For review",
        _ => "Listed without failing",
    }
}

/// `cases` are in the order of their results, each with the number of its first run.
pub(super) fn render(scan: &ScanSummary, cases: &[(&Case, usize)], filter: &Markup) -> Markup {
    let numbered = (1..).zip(cases);
    let findings = Vec::from_iter(numbered.filter_map(|(number, &(case, run))| {
        Some(Entry {
            number,
            case,
            finding: case.finding.as_ref()?,
            run,
        })
    }));
    html! {
        section #cases {
            h1 tabindex="-1" { "Findings of the scan" }
            p.lead { (scan.verdict) }
            (filter)
            @for same in findings.chunk_by(|a, b| a.finding.status == b.finding.status) {
                article.card.file.findings {
                    header { h2 { (heading(same[0].finding.status)) " (" (same.len()) ")" } }
                    @for entry in same { (entry.render()) }
                }
            }
            (coverage(scan))
        }
    }
}

struct Entry<'a> {
    /// The number that the finding has in the terminal.
    number: usize,
    case: &'a Case,
    finding: &'a ScanFinding,
    run: usize,
}

impl Entry<'_> {
    fn render(&self) -> Markup {
        let Entry { case, finding, .. } = self;
        let blames = case.runs.iter().flat_map(|run| &run.blame);
        let statements = blames.flat_map(|blame| blame.statements());
        let mut places = Vec::new();
        for place in statements.filter_map(|blamed| Some((blamed.role, blamed.place.as_ref()?))) {
            if !places.contains(&place) {
                places.push(place);
            }
        }
        let advice = case.fixes.as_ref().and_then(Fixes::advice);
        let summary = finding.difference.as_ref().unwrap_or(&finding.answers);
        html! {
            div.case data-status=(case.status.word()) {
                span class={ "badge " (overview::badge(case.status).0) } { (self.number) }
                div {
                    h3 {
                        @if case.runs.is_empty() { (finding.title) }
                        @else { a href={ "#run=" (self.run) } { (finding.title) } }
                    }
                    p { (text::prose(summary)) }
                    dl {
                        @for (role, place) in places {
                            dt { (role) }
                            dd.line { span.place { (place) } " " code.muted { (code(place)) } }
                        }
                        @if let Some(advice) = advice {
                            dt { (advice.label()) }
                            dd {
                                (text::prose(&advice.summary)) " "
                                @if advice.is_checked { span.agrees { "✓\u{a0}checked" } }
                                @else { span.muted { "(not\u{a0}checked)" } }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the source line of a call. It is empty if the file could not be read.
fn code(call: &StackFrame) -> &str {
    let line = call.excerpt.iter().find(|(number, _)| *number == call.line);
    line.map_or("", |(_, text)| text.trim())
}

fn coverage(scan: &ScanSummary) -> Markup {
    html! {
        div.card.scan {
            h2 { "What the scan covered" }
            @for lines in scan.counts.chunk_by(|_, next| next.starts_with(' ')) {
                @if lines.len() > 1 {
                    details { summary { (lines[0]) } pre { (lines[1..].join("\n")) } }
                } @else {
                    p { (lines[0]) }
                }
            }
        }
    }
}
