//! Recognizes the events of a counterexample that a run on a real server treats specially.

use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::program::{START_STEP, WAKE_STEP};
use rowlock_model::schedule::{Choice, Event};
use rowlock_model::verdict::Violation;
use rowlock_program::seed;

pub(super) fn has_clock_jump(violation: &Violation) -> bool {
    let mut events = violation.schedule.events.iter();
    events.any(|event| matches!(event.choice, Choice::Advance(_)))
}

/// Returns whether the event is the simulator's choice of the second in which a program reads its
/// clock. A real program cannot be made to follow that choice. The only other choices here are
/// those of a seed, because a case with programs may not have scripts that make choices.
pub(super) fn is_clock_choice(event: &Event) -> bool {
    matches!(event.action(), Some(ClientAction::Choose(_))) && chosen_seed(event).is_none()
}

pub(super) fn chosen_seed(event: &Event) -> Option<u64> {
    event.action().and_then(seed::chosen)
}

/// Returns whether the event ends the sleep of a program.
pub(super) fn is_wake(event: &Event) -> bool {
    event.statement.is_none() && event.step.as_deref() == Some(WAKE_STEP)
}

/// Returns the program that starts in this event, later than the others.
pub(super) fn late_start(event: &Event) -> Option<usize> {
    let is_start = event.statement.is_none() && event.step.as_deref() == Some(START_STEP);
    match event.choice {
        Choice::Step(id, _) if is_start => Some(id.0.into()),
        _ => None,
    }
}

pub(super) fn disruption(event: &Event) -> Option<Disruption> {
    match event.action() {
        Some(ClientAction::Disrupt(disruption)) => Some(*disruption),
        _ => None,
    }
}

/// Returns whether a schedule has an outage or a shutdown.
pub fn has_disruption(events: &[Event]) -> bool {
    events.iter().any(|event| disruption(event).is_some())
}
