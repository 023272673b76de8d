//! The page of one run: its heading, its explanation and its player.

use maud::{Markup, html};

use super::text::{self, View};
use super::{Case, Finding, Run, RunKind, focus, graph, overview, player};
use crate::explain::{Explanation, Phrase};
use crate::layout::truncate;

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

pub(super) fn render(case: &Case, run: &Run, number: usize) -> Markup {
    let view = View::new(run, number);
    let explanation = explain(run);
    let tone = match run.kind {
        RunKind::Counterexample if run.is_for_review() => "warn",
        RunKind::Counterexample => "bad",
        RunKind::PlanWarning => "warn",
        RunKind::Pinned => "info",
    };
    html! {
        section.run data-run=(number) data-start=(focus::opening_step(run)) {
            header {
                div.headline {
                    span class={ "badge " (tone) } { (kind(run)) }
                    h1 tabindex="-1" {
                        @if let Some(headline) = &explanation.headline {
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
                    @if explanation.headline.is_some() && !run.is_for_review() {
                        "Violated: " (title(run)) " · "
                    }
                    @if !case.title.is_empty() { (case.title) " · " }
                    (case.file)
                    @if let Some(variant) = &case.variant { " (" (variant) ")" }
                    " · " (overview::target(case))
                }
            }
            (summary(&view, &explanation.sentences))
            (super::fixes::render(case, run))
            (player::render(&view))
            @for (process, output) in &run.output {
                section.card.output {
                    h2 { "Output of " (view.session(process)) }
                    pre { (output) }
                }
            }
            @if let Some(command) = &run.command {
                section.card.output { h2 { "Replay this run" } pre { (command) } }
            }
        }
    }
}

/// Renders the explanation, the violated property and the dependency cycle.
fn summary(view: &View<'_>, sentences: &[Phrase]) -> Markup {
    let run = view.run;
    let cycle = run.trace.as_ref().map_or(&[][..], |trace| &trace.cycle);
    html! {
        div.summary {
            @if !sentences.is_empty() || !run.description.is_empty() {
                section.card.why {
                    h2 {
                        @if sentences.is_empty() { "About this schedule" }
                        @else if run.is_for_review() { "What happened" }
                        @else { "What went wrong" }
                    }
                    @if !sentences.is_empty() {
                        p.explanation { @for sentence in sentences { (view.phrase(sentence)) " " } }
                    }
                    @for paragraph in &run.description { p { (text::prose(paragraph)) } }
                }
            }
            @if let Some(finding) = &run.violation {
                @if finding.sql.is_some() || !finding.detail.is_empty() {
                    section.card.finding {
                        h2 { @if run.is_for_review() { "Difference" } @else { "Violation" } }
                        @if let Some(sql) = &finding.sql { pre.sql { (text::sql(&text::unindent(sql))) } }
                        pre.failed { (truncate(&finding.detail, 4_000)) }
                    }
                }
            }
            @if !cycle.is_empty() {
                section.card.cycle { h2 { "Dependency cycle" } (graph::dependencies(view, cycle)) }
            }
        }
    }
}
