//! The source lines at which the formats for other tools report a violation.

use rowlock_model::call_stack::StackFrame;
use rowlock_model::schedule::Event;
use rowlock_model::verdict::Violation;

use crate::terminal::highlighted_events;

/// Returns the highlighted events whose place is known, each with its innermost frame, in the order
/// of the run. If there are none, returns all events whose place is known.
pub(crate) fn located_events(violation: &Violation) -> Vec<(&Event, &StackFrame)> {
    let (highlighted, _) = highlighted_events(violation);
    let located = |is_wanted: &dyn Fn(&usize) -> bool| -> Vec<_> {
        violation
            .stacks
            .iter()
            .filter(|(at, _)| is_wanted(at))
            .filter_map(|(at, stack)| violation.schedule.events.get(*at).zip(stack.first()))
            .collect()
    };
    match located(&|at| highlighted.contains(at)) {
        none if none.is_empty() => located(&|_| true),
        some => some,
    }
}

/// Returns the place of the statement that completes a violation.
pub(crate) fn decisive_frame(violation: &Violation) -> Option<&StackFrame> {
    located_events(violation).pop().map(|(_, frame)| frame)
}
