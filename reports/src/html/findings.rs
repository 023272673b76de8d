//! The list of the findings of a scan, by level.

use maud::{Markup, html};
use rowlock_model::call_stack::StackFrame;

use super::{Case, ScanFinding, ScanSummary, text};
use crate::fixes::Fixes;
use crate::site::Level;

fn heading(level: Level) -> &'static str {
    match level {
        Level::Error => "Errors",
        Level::Note => "Notes",
    }
}

/// Returns the class of the badge for a level.
pub(super) fn tone(level: Level) -> &'static str {
    match level {
        Level::Error => "bad",
        Level::Note => "info",
    }
}

/// Renders the overview page of a scan. `cases` must be sorted by the level of their findings. Each
/// is paired with the number of its first run in the report, to which its entry links.
pub(super) fn render(scan: &ScanSummary, cases: &[(&Case, usize)], filter: &Markup) -> Markup {
    let findings = Vec::from_iter(cases.iter().filter_map(|&(case, run)| {
        Some(Entry {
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
            @for same in findings.chunk_by(|a, b| a.finding.level == b.finding.level) {
                article.card.file.findings {
                    header { h2 { (heading(same[0].finding.level)) " (" (same.len()) ")" } }
                    @for entry in same { (entry.render()) }
                }
            }
            (coverage(scan))
        }
    }
}

struct Entry<'a> {
    case: &'a Case,
    finding: &'a ScanFinding,
    run: usize,
}

impl Entry<'_> {
    fn render(&self) -> Markup {
        let Entry { case, finding, .. } = self;
        // The note on libraries has no rule. It summarizes many races, so the source lines and the
        // advice of just one of them would be misleading.
        let has_details = finding.rule.is_some();
        let blames = case
            .runs
            .iter()
            .filter(|_| has_details)
            .flat_map(|run| &run.blame);
        let statements = blames.flat_map(|blame| blame.statements());
        let mut places = Vec::new();
        for place in statements.filter_map(|blamed| Some((blamed.role, blamed.place.as_ref()?))) {
            if !places.contains(&place) {
                places.push(place);
            }
        }
        let advice = case
            .fixes
            .as_ref()
            .filter(|_| has_details)
            .and_then(Fixes::advice);
        html! {
            div.case data-status=(case.status.word()) {
                span class={ "badge " (tone(finding.level)) } {
                    @if let Some(number) = finding.number { (number) } @else { "i" }
                }
                div {
                    h3 {
                        @if case.runs.is_empty() { (text::prose(&finding.message)) }
                        @else { a href={ "#run=" (self.run) } { (text::prose(&finding.message)) } }
                    }
                    p {
                        @if let Some(line) = &finding.line { b { (line) } " · " }
                        @if let Some(rule) = finding.rule { code { (rule) } " · " }
                        span.routes { (finding.routes.join(", ")) }
                    }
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
