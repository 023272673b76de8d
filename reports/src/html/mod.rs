//! Renders a [`Report`] as one self-contained HTML page.

mod input;

use maud::{DOCTYPE, html};

pub use input::{Action, Case, Finding, RealOutcome, RealRun, Report, Run, RunKind, Status, Step};

/// Renders the report. The page loads no other resource, and all text from the input is escaped.
pub fn render(report: &Report) -> String {
    let page = html! {
        (DOCTYPE)
        title { "Rowlock report" }
        ul {
            @for case in &report.cases {
                li { (case.file) ": " (case.verdict) }
            }
        }
    };
    page.into_string()
}
