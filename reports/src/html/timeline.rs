//! The timeline, with one column per session and one row per event.

use std::ops::RangeInclusive;

use maud::{Markup, html};
use rowlock_model::inspection::ServerState;
use rowlock_model::schedule::Loss;

use super::text::{self, View};
use super::{Action, Step, focus, source};
use crate::frame::{EventKind, Frame, OutcomeDetail, Tone};
use crate::layout::{duration, pluralize};
use crate::shorten::shorten_statement;

/// What a session is doing between two of its events.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    Idle,
    Blocked,
    Preempted,
}

pub(super) fn render(view: &View<'_>) -> Markup {
    let mut activities = vec![Activity::Idle; view.columns.len()];
    let folds = focus::folds(view.run);
    let quiet = quiet_columns(view, &folds);
    html! {
        div.timeline.card role="region" aria-label="Timeline" tabindex="0" {
            table {
                thead {
                    tr {
                        th scope="col" aria-label="Step" { "#" }
                        @for (label, is_quiet) in view.columns.iter().zip(&quiet) {
                            th.quiet[*is_quiet] scope="col" { (view.session(label)) }
                        }
                    }
                }
                @for (number, step) in (1_usize..).zip(&view.run.steps) {
                    @let fold = folds.iter().find(|fold| fold.contains(&number));
                    @if let Some(fold) = fold.filter(|fold| *fold.start() == number) {
                        (fold_row(view, fold))
                    }
                    tbody.relevant[step.is_relevant].folded[fold.is_some()] data-step=(number) hidden[step.is_hidden()] {
                        @for at in (0..step.actions.len()).filter(|_| !step.is_hidden()) {
                            (row(view, number, at, &mut activities, &quiet))
                        }
                    }
                }
            }
            @if !folds.is_empty() {
                label.option.unfold {
                    input type="checkbox" autocomplete="off";
                    "Show all " (shown_count(&view.run.steps)) " steps"
                }
            }
        }
    }
}

fn shown_count(steps: &[Step]) -> u64 {
    steps.iter().filter(|step| !step.is_hidden()).count() as u64
}

/// Returns for each session's column whether to hide it while the collapsed ranges of steps,
/// `folds`, are closed. A column is hidden if all its events are inside those ranges.
fn quiet_columns(view: &View<'_>, folds: &[RangeInclusive<usize>]) -> Vec<bool> {
    let steps = (1..).zip(&view.run.steps);
    let shown = steps.filter(|(number, _)| !folds.iter().any(|fold| fold.contains(number)));
    let actions = Vec::from_iter(shown.flat_map(|(_, step)| &step.actions));
    let is_quiet = |label: &&str| actions.iter().all(|action| action.frame.actor != *label);
    // An event without a column, such as a crash, is drawn across the columns, so they must not all
    // be hidden.
    let has_others = !view.columns.iter().all(is_quiet);
    Vec::from_iter(view.columns.iter().map(|c| has_others && is_quiet(c)))
}

/// Renders the row that represents a range of collapsed steps. Its button expands or collapses
/// them.
fn fold_row(view: &View<'_>, steps: &RangeInclusive<usize>) -> Markup {
    let first = steps.start();
    let last = steps.end();
    html! {
        tbody.fold data-steps={ (first) "-" (last) } {
            tr {
                td colspan=(view.columns.len() + 1) {
                    button type="button" aria-expanded="false" {
                        span { (pluralize(shown_count(&view.run.steps[first - 1..*last]), "other step")) }
                    }
                }
            }
        }
    }
}

/// Renders the event at position `at` of a step, and updates the activity of its session.
fn row(
    view: &View<'_>,
    number: usize,
    at: usize,
    activities: &mut [Activity],
    quiet: &[bool],
) -> Markup {
    let action = &view.run.steps[number - 1].actions[at];
    let frame = &action.frame;
    let column = view.columns.iter().position(|label| *label == frame.actor);
    if let Some(column) = column {
        activities[column] = match &frame.outcome {
            Some(outcome) if outcome.tone != Tone::Waits => Activity::Idle,
            Some(outcome) if outcome.detail == OutcomeDetail::Paused => Activity::Preempted,
            Some(_) => Activity::Blocked,
            None if matches!(frame.kind, EventKind::Notice | EventKind::Kill) => Activity::Idle,
            None => activities[column],
        };
    }
    html! {
        tr {
            th scope="row" {
                @if at == 0 { a href=(view.link(number)) aria-label={ "Step " (number) } { (number) } }
                @if column.is_none() {
                    span.banner.fault[frame.kind != EventKind::Observe] {
                        (frame.actor) " " (caption(frame))
                        @if let Some(outcome) = &frame.outcome { " " (text::outcome(outcome, 60)) }
                    }
                }
            }
            @for (index, label) in view.columns.iter().enumerate() {
                @let span = match activities[index] {
                    Activity::Idle => "",
                    Activity::Blocked => " blocked",
                    Activity::Preempted => " preempted",
                };
                td class={ (view.color(label)) (transaction_line(view, number, at, label)) (span) @if quiet[index] { " quiet" } } {
                    @if column == Some(index) {
                        (event(action))
                    } @else if activities[index] == Activity::Blocked && at == 0 {
                        (new_blockers(view, number, label))
                    }
                }
            }
        }
    }
}

/// Returns the classes that draw the line of a session's open transaction through a cell.
fn transaction_line(view: &View<'_>, number: usize, at: usize, label: &str) -> &'static str {
    let is_open = |state: &ServerState| {
        state
            .transactions
            .iter()
            .any(|t| view.label(t.session) == label)
    };
    let Some((before, after)) = view.transition(number) else {
        return "";
    };
    let actions = &view.run.steps[number - 1].actions;
    let own = actions
        .iter()
        .position(|a| a.frame.actor == label)
        .unwrap_or(0);
    let above = is_open(if at <= own { before } else { after });
    let below = is_open(if at < own { before } else { after });
    match (above, below) {
        (true, true) => " open",
        (false, true) => " opens",
        (true, false) => " closes",
        (false, false) => "",
    }
}

/// Names the sessions that a blocked session waits for, if the step changed them.
fn new_blockers(view: &View<'_>, number: usize, label: &str) -> Markup {
    let blockers = |state: &ServerState| {
        let edges = state
            .waits
            .iter()
            .filter(|edge| view.label(edge.waiter) == label);
        let mut labels: Vec<&str> = edges.map(|edge| view.label(edge.blocker)).collect();
        labels.dedup();
        labels
    };
    let change = view
        .transition(number)
        .map(|(a, b)| (blockers(a), blockers(b)));
    html! {
        @if let Some((_, now)) = change.filter(|(before, now)| before != now && !now.is_empty()) {
            span.result.waits { "now waits for " (now.join(", ")) }
        }
    }
}

fn event(action: &Action) -> Markup {
    let frame = &action.frame;
    let is_fault = matches!(
        frame.kind,
        EventKind::Crash | EventKind::Kill | EventKind::Lose(_) | EventKind::Deadlock
    );
    let caption = caption(frame);
    html! {
        div.event.fault[is_fault] {
            (source::location(frame))
            @if !caption.is_empty() { span.name { (caption) } " " }
            @if let Some(statement) = frame.statement.as_ref().filter(|_| !continues_statement(frame)) {
                code.sql { (text::sql(&shorten_statement(statement, 110))) " " }
            }
            @if let Some(outcome) = &frame.outcome { (text::outcome(outcome, 70)) }
            @if let Some(real) = &action.real {
                @if real.matches {
                    span.agrees role="img" aria-label="The real server agrees" { " ✓" }
                } @else {
                    span.differs { "Real server: " (text::outcome(&real.outcome, 70)) }
                }
            }
        }
    }
}

/// Returns whether an event belongs to a statement that an earlier event sent.
pub(super) fn continues_statement(frame: &Frame) -> bool {
    matches!(
        frame.kind,
        EventKind::Resume | EventKind::Continue | EventKind::Deadlock
    )
}

/// Returns the step's name and, unless the event only runs that step, what happens to it.
pub(super) fn caption(frame: &Frame) -> String {
    let verb = match frame.kind {
        EventKind::Step if frame.statement.is_none() && frame.step.is_none() => "wakes",
        EventKind::Step | EventKind::Observe => "",
        EventKind::Resume | EventKind::Continue => "resumes",
        EventKind::Route(backend) => &format!("on server connection {}", u16::from(backend) + 1),
        EventKind::Deadlock => "is the deadlock victim",
        EventKind::Expire => "times out",
        EventKind::Late => "runs late",
        EventKind::Cancel => "is canceled",
        EventKind::Crash => "crashes",
        EventKind::Notice => "is found to have disconnected",
        EventKind::Kill => "is terminated by the server",
        EventKind::Lose(Loss::NotArrived) => "loses its connection before the statement arrives",
        EventKind::Lose(Loss::ReplyLost) => "loses its connection after the statement took effect",
        EventKind::Lose(Loss::StillRunning) => "loses its connection before the statement runs",
        EventKind::Advance(micros) => &format!("The clock advances by {}", duration(micros)),
    };
    let step = frame.step.as_deref().unwrap_or_default();
    format!("{step} {verb}").trim().to_owned()
}
