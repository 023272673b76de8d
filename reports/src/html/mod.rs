//! Renders a [`Report`] as one self-contained HTML page.
//!
//! The page contains the markup of every step of every run. An element that belongs to only some
//! steps lists them in its `data-at` attribute, and `player.js` does little more than show and hide
//! these elements. Without JavaScript, the page shows the last step of each run, and collapses no
//! steps.

mod blame;
mod fault_table;
mod findings;
mod fixes;
mod focus;
mod graph;
mod index;
mod input;
mod lanes;
mod layers;
mod locks;
mod overview;
mod player;
mod run;
mod source;
mod tables;
mod text;
mod timeline;

use base64::Engine;
use maud::{DOCTYPE, PreEscaped, html};
use sha2::{Digest, Sha256};

pub use input::{
    Action, Case, Finding, RealOutcome, RealRun, Report, Run, RunKind, ScanFinding, ScanSummary,
    Step,
};

const STYLE: &str = include_str!("report.css");
const SCRIPT: &str = include_str!("player.js");

/// Renders the report. The page loads no other resource, and all text from the input is escaped.
pub fn render(report: &Report) -> String {
    let policy = format!(
        "default-src 'none'; style-src '{}'; script-src '{}'; img-src data:; base-uri 'none'; \
         form-action 'none'",
        policy_hash(STYLE),
        policy_hash(SCRIPT),
    );
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="Content-Security-Policy" content=(policy);
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Rowlock report" }
                // Keeps the browser from requesting an icon when the page is served over HTTP.
                link rel="icon" href="data:,";
                style { (PreEscaped(STYLE)) }
            }
            body {
                header.bar {
                    span.brand {
                        svg viewBox="0 0 20 20" aria-hidden="true" {
                            path d="M6 9V6a4 4 0 0 1 8 0v3M3 9h14v9H3zM3 13.5h14" {}
                        }
                        "Rowlock"
                    }
                    a href="#cases" { "All " (report.noun()) "s (" (report.cases.len()) ")" }
                    button #theme type="button" { "Switch theme" }
                }
                main {
                    (overview::render(report))
                    @for (number, (case, first_run)) in (1..).zip(report.numbered_cases()) {
                        @let table = fault_table::Table::new(case, number, first_run);
                        @for (number, run) in (first_run..).zip(&case.runs) {
                            (run::render(case, run, number, &table))
                        }
                        (table.pages())
                    }
                }
                script { (PreEscaped(SCRIPT)) }
            }
        }
    };
    page.into_string()
}

/// Returns the Content Security Policy source that permits exactly this inline script or style.
fn policy_hash(text: &str) -> String {
    let digest = base64::engine::general_purpose::STANDARD.encode(Sha256::digest(text));
    format!("sha256-{digest}")
}
