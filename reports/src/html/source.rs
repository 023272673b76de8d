//! The place in the program from which a statement was sent.

use maud::{Markup, html};
use rowlock_model::call_stack::StackFrame;

use super::layers::{Layers, Steps};
use super::text::View;
use crate::frame::Frame;
use crate::layout::{pluralize, truncate};

/// The number of calls to show per stack.
const MAX_CALLS: usize = 20;

/// Renders the file and line of the innermost call, if they are known.
pub(super) fn location(frame: &Frame) -> Markup {
    html! {
        @if let Some(call) = frame.stack.first() {
            span.location title=(call) { bdi { (call) } }
        }
    }
}

/// Renders the panel with the call stack of the current step. Steps without one have no panel.
pub(super) fn render(view: &View<'_>) -> Markup {
    let last = view.last_step();
    let stack = |number: usize| {
        let step = view.run.steps.get(number.checked_sub(1)?)?;
        let sender = view.sender(number, &step.actions.first()?.frame);
        Some(&sender.stack[..]).filter(|stack| !stack.is_empty())
    };
    let layers = Layers::new(last, |number| calls(stack(number).unwrap_or_default()));
    let steps: Steps = (0..=last).filter(|&n| stack(n).is_some()).collect();
    html! {
        @if !layers.is_empty() {
            section.card.source data-at=(steps) hidden[!steps.contains(last)] {
                h2 { "Source" }
                (layers.blocks())
            }
        }
    }
}

/// Returns one fragment per call, so that the callers that steps share are stored once.
fn calls(stack: &[StackFrame]) -> Vec<Markup> {
    let shown = stack.iter().take(MAX_CALLS).enumerate();
    let mut fragments: Vec<Markup> = shown.map(|(depth, c)| call(c, depth == 0)).collect();
    if stack.len() > MAX_CALLS {
        let calls = pluralize((stack.len() - MAX_CALLS) as u64, "outer call");
        fragments.push(html! { p.call.muted { "Not shown: " (calls) } });
    }
    fragments
}

fn call(call: &StackFrame, is_innermost: bool) -> Markup {
    let name = html! {
        @if !is_innermost { "called from " }
        code { (call) }
        @if let Some(function) = &call.function { " in " code { (truncate(function, 80)) } }
    };
    html! {
        @if call.excerpt.is_empty() {
            p.call { (name) }
        } @else {
            details open[is_innermost] { summary.call { (name) } (excerpt(call)) }
        }
    }
}

/// Renders the lines around a call, without the indentation that they share.
pub(super) fn excerpt(call: &StackFrame) -> Markup {
    lines(&call.excerpt, call.line)
}

/// Renders numbered lines of source code as [`excerpt`] does, and marks the one with the number `current`.
pub(super) fn lines(excerpt: &[(u32, String)], current: u32) -> Markup {
    let indent = |text: &str| text.len() - text.trim_start_matches([' ', '\t']).len();
    let filled = excerpt.iter().filter(|(_, text)| !text.trim().is_empty());
    let shared = filled.map(|(_, text)| indent(text)).min().unwrap_or(0);
    html! {
        ol.excerpt {
            @for (number, text) in excerpt {
                li value=(number) aria-current=[(*number == current).then_some("location")] {
                    (truncate(text[shared.min(indent(text))..].trim_end(), 240))
                }
            }
        }
    }
}
