//! The step player: the controls, the timeline, and the panels that show the current step.

use maud::{Markup, html};

use super::layers::Layers;
use super::text::{self, View};
use super::{Action, graph, index, locks, source, tables, timeline};
use crate::explain::describe_locks;
use crate::layout::truncate;

/// The maximum numbers of rows, locked objects and index records to show in each list. They are
/// tried in this order until the HTML of the panels fits [`BUDGET_PER_STEP_BYTES`].
const LIST_LIMITS: [usize; 5] = [60, 30, 15, 8, 3];

/// The number of bytes of HTML that the table and lock panels may use per step of a run. A run with
/// fewer than 30 steps may use as much as one with 30.
const BUDGET_PER_STEP_BYTES: usize = 5_000;

pub(super) fn render(view: &View<'_>) -> Markup {
    let last = view.last_step();
    let has_waits = view.states().iter().any(|state| !state.waits.is_empty());
    html! {
        div.player {
            div.controls role="group" aria-label="Step player" {
                button type="button" data-key="Home" aria-label="Initial state" { (icon("M4 3v10M12 3 7 8l5 5")) }
                button type="button" data-key="ArrowLeft" aria-label="Previous step" { (icon("M10 3 5 8l5 5")) }
                button type="button" data-key="ArrowRight" aria-label="Next step" { (icon("m6 3 5 5-5 5")) }
                button type="button" data-key="End" aria-label="Last step" { (icon("M12 3v10M4 3l5 5-5 5")) }
                input type="range" min="0" max=(last) value=(last) aria-label="Step";
                output { "Step " (last) " of " (last) }
                span.keys.muted aria-hidden="true" { kbd { "←" } kbd { "→" } }
            }
            (timeline::render(view))
            div.panels {
                div.now {
                    section.card.step aria-live="polite" {
                        (Layers::new(last, |number| step(view, number)).blocks())
                    }
                    @if has_waits {
                        section.card.wait-for {
                            h2 { "Wait-for graph" }
                            (Layers::new(last, |n| graph::waits(view, n).into_iter().collect()).blocks())
                        }
                    }
                }
                (source::render(view))
                @if view.states().is_empty() {
                    p.muted { "The state of the server was not recorded for this run." }
                } @else {
                    (state_panels(view))
                }
            }
        }
    }
}

fn icon(path: &str) -> Markup {
    html! { svg viewBox="0 0 16 16" aria-hidden="true" { path d=(path) {} } }
}

/// Renders the tables and locks in as much detail as the size budget allows.
fn state_panels(view: &View<'_>) -> Markup {
    let budget = BUDGET_PER_STEP_BYTES * view.last_step().max(30);
    let mut panels = Markup::default();
    for limit in LIST_LIMITS {
        panels = html! {
            (index::render(view, limit))
            (tables::render(view, limit))
            (locks::render(view, limit))
        };
        if panels.0.len() <= budget {
            break;
        }
    }
    panels
}

/// Returns the fragments that describe a step: its statements, its results and its effect on locks.
fn step(view: &View<'_>, number: usize) -> Vec<Markup> {
    let Some(step) = number.checked_sub(1).map(|at| &view.run.steps[at]) else {
        return vec![html! {
            h2 { "Initial state" }
            p.muted { "The setup has run, and no session has taken a step." }
        }];
    };
    let noun = crate::finding::noun(view.run.finding());
    let mut fragments = vec![html! {
        h2 { "Step " (number) @if step.is_relevant { " " span.failed { "· part of the " (noun) } } }
    }];
    if step.is_hidden() {
        fragments.push(html! { p.muted { "The driver prepares a statement." } });
        return fragments;
    }
    for action in &step.actions {
        fragments.extend(action_details(view, number, action));
    }
    let sentences = view
        .run
        .trace
        .iter()
        .flat_map(|t| describe_locks(t, number));
    fragments.extend(sentences.map(|sentence| html! { p.note { (view.phrase(&sentence)) } }));
    fragments
}

fn action_details(view: &View<'_>, number: usize, action: &Action) -> [Markup; 3] {
    let frame = &action.frame;
    let statement = view.sender(number, frame).statement.as_ref();
    let heading = html! {
        p {
            @if !frame.actor.is_empty() { (view.session(&frame.actor)) " " }
            span.muted { (timeline::caption(frame)) }
        }
    };
    let sql = html! {
        @if let Some(statement) = statement {
            pre.sql { (text::sql(&truncate(&text::unindent(&statement.sql), 4_000))) }
            @if !statement.args.is_empty() {
                p.muted {
                    "Arguments:"
                    @for argument in statement.args.iter().take(20) {
                        " " code { (truncate(&argument.to_string(), 80)) }
                    }
                    @if statement.args.len() > 20 { " and " (statement.args.len() - 20) " more" }
                }
            }
        }
    };
    let mut actions = view.run.steps.iter().flat_map(|step| &step.actions);
    let is_compared = actions.any(|action| action.real.is_some());
    let real_run = view.run.real.as_ref().filter(|_| is_compared);
    let source = if is_compared { "Simulator" } else { "Result" };
    let results = html! {
        @if let Some(outcome) = &frame.outcome {
            dl.results {
                div { dt { (source) } dd { (text::outcome(outcome, 1_500)) } }
                @if let Some(run) = real_run {
                    @if let Some(real) = &action.real {
                        div.differs[!real.matches] {
                            dt {
                                (run.server)
                                @if real.matches { span.agrees { " ✓ agrees" } } @else { span.failed { " ✗ differs" } }
                            }
                            dd { (text::outcome(&real.outcome, 1_500)) }
                        }
                    } @else {
                        div { dt { (run.server) } dd.muted { "no result for this step" } }
                    }
                }
            }
        }
    };
    [heading, sql, results]
}
