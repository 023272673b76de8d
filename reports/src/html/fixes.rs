//! The card with the fix for a counterexample, or with advice.

use maud::{Markup, html};

use super::{Case, Run, RunKind, text};
use crate::fixes::{Advice, Fixes};

pub(super) fn render(case: &Case, run: &Run) -> Markup {
    let fixes = case
        .fixes
        .as_ref()
        .filter(|_| run.kind == RunKind::Counterexample);
    let advice = fixes.and_then(Fixes::advice);
    let shortfall = fixes.and_then(Fixes::shortfall);
    html! {
        @if advice.is_some() || shortfall.is_some() {
            section.card.output.fixes {
                h2 { (advice.as_ref().map_or("fix", Advice::label)) }
                @if let Some(advice) = &advice {
                    p.sentence { (text::prose(&advice.sentence)) "." }
                    @if !advice.details.is_empty() { pre { (advice.details.join("\n")) } }
                    p.agrees[advice.is_checked].muted[!advice.is_checked] {
                        (text::prose(&advice.evidence))
                    }
                }
                @if let Some(shortfall) = shortfall { p.muted { "No fix was found: " (shortfall) "." } }
            }
        }
    }
}
