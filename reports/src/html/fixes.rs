//! The card that lists the checked fixes of a counterexample.

use maud::{Markup, html};

use super::{Case, Run, RunKind, text};
use crate::fixes::Fixes;

pub(super) fn render(case: &Case, run: &Run) -> Markup {
    let fixes = case
        .fixes
        .as_ref()
        .filter(|_| run.kind == RunKind::Counterexample);
    let advice = fixes.map(Fixes::advice).unwrap_or_default();
    let shortfall = fixes.and_then(Fixes::shortfall);
    html! {
        @if !advice.is_empty() || shortfall.is_some() {
            section.card.output.fixes {
                h2 { "Checked fixes" }
                @for each in &advice {
                    p {
                        strong { @if each.is_fix { "Fix: " } @else { "Remedy: " } }
                        (text::prose(&each.sentence)) "."
                    }
                    @if !each.details.is_empty() { pre { (each.details.join("\n")) } }
                }
                @if let Some(shortfall) = shortfall { p.muted { (shortfall) } }
            }
        }
    }
}
