//! The page of one run: its heading, its explanation and its player.

use maud::{Markup, html};

use super::fault_table::Table;
use super::text::{self, View};
use super::{Case, Finding, Run, RunKind, blame, findings, focus, graph, overview, player};
use crate::explain::{Explanation, Phrase};
use crate::layout::truncate;
use crate::site::Rule;

fn explain(run: &Run) -> Explanation {
    let first = run.steps.iter().map_while(|step| step.actions.first());
    let trace = run.trace.as_ref().filter(|_| run.violation.is_some());
    Explanation::new(
        first.map(|action| &action.frame).collect(),
        trace,
        run.finding(),
    )
}

pub(super) fn kind(run: &Run) -> &'static str {
    match run.kind {
        RunKind::Counterexample if run.is_for_review() => "For review",
        RunKind::Counterexample => "Counterexample",
        RunKind::PlanWarning => "Plan-dependent warning",
        RunKind::Pinned => "Pinned schedule",
    }
}

pub(super) fn title(run: &Run) -> &str {
    match &run.violation {
        _ if !run.title.is_empty() => &run.title,
        Some(Finding {
            finding: Some(finding),
            ..
        }) if run.is_for_review() => crate::finding::headline(finding),
        Some(finding) => &finding.property,
        None => "schedule",
    }
}

pub(super) fn render(case: &Case, run: &Run, number: usize, table: &Table<'_>) -> Markup {
    let view = View::new(run, number);
    let explanation = explain(run);
    // The title of a scan's finding says what went wrong, such as `shop_order has 1 row too many`.
    // That is more useful than the name of a bug pattern, so it remains the heading.
    let is_of_scan = case.finding.is_some();
    let headline = explanation.headline.as_ref().filter(|_| !is_of_scan);
    let tone = match run.kind {
        RunKind::Counterexample if run.is_for_review() => "warn",
        RunKind::Counterexample => "bad",
        RunKind::PlanWarning => "warn",
        RunKind::Pinned => "info",
    };
    let (label, tone) = match &case.finding {
        Some(finding) => {
            let label = finding.rule.map_or(finding.level.name(), Rule::name);
            (label, findings::tone(finding.level))
        }
        None => (kind(run), tone),
    };
    html! {
        section.run data-run=(number) data-start=(focus::opening_step(run)) {
            header {
                div.headline {
                    span class={ "badge " (tone) } { (label) }
                    h1 tabindex="-1" {
                        @if let Some(headline) = headline {
                            (view.phrase(headline))
                        } @else {
                            @if run.title.is_empty() && run.violation.is_some() {
                                span.muted { "Violated: " }
                            }
                            (title(run))
                        }
                    }
                    @if let Some(real) = &run.real {
                        span.badge.real.good[real.is_confirmed].warn[!real.is_confirmed] {
                            (real.server) ": " (real.summary)
                        }
                    }
                }
                p.muted {
                    @if headline.is_some() && !run.is_for_review() {
                        "Violated: " (title(run)) " · "
                    }
                    @if !case.title.is_empty() { (case.title) " · " }
                    (case.file)
                    @if let Some(variant) = &case.variant { " (" (variant) ")" }
                    " · " (overview::target(case))
                }
            }
            @if run.blame.is_empty() && !is_of_scan {
                div.summary {
                    (why(case, &view, &explanation.sentences))
                    (difference(case, run))
                    (cycle(&view))
                }
                (super::fixes::render(case, run))
                (blame::wrong_rows(&run.wrong_rows))
            } @else {
                div.summary { (difference(case, run)) }
                (blame::render(&view))
                (super::fixes::render(case, run))
                (blame::wrong_rows(&run.wrong_rows))
                div.summary { (why(case, &view, &explanation.sentences)) (cycle(&view)) }
            }
            @if let Some(story) = &run.story { (super::lanes::render(story)) }
            (player::render(&view))
            @for (process, output) in &run.output {
                section.card.output {
                    h2 { "Output of " (view.session(process)) }
                    pre { (output) }
                }
            }
            (table.card())
            @if is_of_scan && !case.notes.is_empty() {
                section.card.output { h2 { "Notes" } @for note in &case.notes { p { (note) } } }
            }
            @if let Some(command) = &run.command {
                section.card.output { h2 { "Replay this run" } pre { (command) } }
            }
        }
    }
}

/// Renders the explanation and the description of a run.
fn why(case: &Case, view: &View<'_>, sentences: &[Phrase]) -> Markup {
    let run = view.run;
    // If the page has cards for the blamed statements or for a scan's finding, they already say
    // what went wrong. This card then only introduces the step player.
    let is_introduction = !run.blame.is_empty() || case.finding.is_some();
    html! {
        @if !sentences.is_empty() || !run.description.is_empty() {
            section.card.why {
                h2 {
                    @if sentences.is_empty() { "About this schedule" }
                    @else if is_introduction { "Step by step" }
                    @else if run.is_for_review() { "What happened" }
                    @else { "What went wrong" }
                }
                @if !sentences.is_empty() {
                    p.explanation { @for sentence in sentences { (view.phrase(sentence)) " " } }
                }
                @for paragraph in &run.description { p { (text::prose(paragraph)) } }
            }
        }
    }
}

/// Renders the card that says what is wrong: the violated property with its details or, for a
/// finding of a scan, the responses and the difference in the outcome.
fn difference(case: &Case, run: &Run) -> Markup {
    html! {
        @if let Some(finding) = &case.finding {
            section.card.finding {
                h2 { "What happened" }
                p.answers { (finding.answers) }
                @if let Some(text) = &finding.difference { p.answers { b { (text::prose(text)) } } }
            }
        } @else if let Some(finding) = &run.violation {
            @if finding.sql.is_some() || !finding.detail.is_empty() {
                section.card.finding {
                    h2 { @if run.is_for_review() { "Difference" } @else { "Violation" } }
                    @if let Some(sql) = &finding.sql { pre.sql { (text::sql(&text::unindent(sql))) } }
                    @if let Some(answers) = &run.answers { p.answers { (answers) } }
                    pre.failed { (truncate(&finding.detail, 4_000)) }
                }
            }
        }
    }
}

fn cycle(view: &View<'_>) -> Markup {
    let cycle = view
        .run
        .trace
        .as_ref()
        .map_or(&[][..], |trace| &trace.cycle);
    html! {
        @if !cycle.is_empty() {
            section.card.cycle { h2 { "Dependency cycle" } (graph::dependencies(view, cycle)) }
        }
    }
}
