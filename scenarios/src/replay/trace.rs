//! Records the states of a simulated server during a replay, and relates the replay to one on a
//! real server.

use rowlock_model::Outcome;
use rowlock_model::inspection::Trace;
use rowlock_model::plan::PlanChoice;

use super::compare::outcomes_match;
use super::server_ids::IdMap;
use super::{ObservedOutcome, Replay, ReplayError, ReplaySource, StepVerdict, run_with_plans};
use crate::harness::Harness;

/// Replays a schedule with the given query plans, up to the first step that does not match, and
/// records the state before the first step and after each one. Only a simulated harness returns a
/// trace.
///
/// # Errors
/// Fails if the harness fails or the schedule cannot be executed.
pub fn replay_with_trace(
    harness: &mut dyn Harness,
    script: ReplaySource<'_>,
    plans: &[PlanChoice],
) -> Result<(Replay, Option<Trace>), ReplayError> {
    if let Some(tracing) = harness.tracing() {
        tracing.start_trace();
    }
    let run = run_with_plans(harness, script, plans, true);
    let trace = harness.tracing().and_then(|tracing| tracing.finish_trace());
    Ok((run?, trace))
}

/// Returns the outcome on a real server of each event of a simulated replay, by step and event.
/// The list ends with the last step that both replays ran.
pub fn observed_outcomes(
    simulated: &Replay,
    real: &Replay,
    script: ReplaySource<'_>,
) -> Vec<Vec<Option<ObservedOutcome>>> {
    let mut ids = IdMap::new(&simulated.server_ids);
    let mut steps = Vec::new();
    for (left, right) in simulated.steps.iter().zip(&real.steps) {
        // A schedule file states each outcome in full, so two that match it also match each other.
        let is_implied = matches!(script, ReplaySource::File(_))
            && left.verdict == StepVerdict::Same
            && right.verdict == StepVerdict::Same;
        let outcomes = left.events.iter().enumerate().map(|(at, event)| {
            let expected = event.outcome.as_ref()?;
            let counterpart = match at {
                0 => right.events.first(),
                _ => right.events.iter().skip(1).find(|e| e.actor == event.actor),
            };
            // A session that resumed only on the simulator is still blocked on the server.
            let outcome = counterpart.and_then(|event| event.outcome.clone());
            let outcome = outcome.unwrap_or(Outcome::Waits(Vec::new()));
            let matches = outcomes_match(expected, &outcome, &mut ids) || is_implied;
            Some(ObservedOutcome { outcome, matches })
        });
        steps.push(outcomes.collect());
    }
    steps
}
