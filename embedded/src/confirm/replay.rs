//! Replays a schedule on a server that may take another permitted branch.

use rowlock_model::schedule::Choice;
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::{
    Conclusion, ReplayError, ReplaySource, check_forced, find_matching_branch, replay,
    replay_with_any_plans, replay_with_warm_sessions,
};

use crate::database;

/// Replays a schedule up to `tries` times, retrying while the server produces a different permitted
/// outcome. If a simulator is given, it decides which outcomes are permitted, and a run in which
/// the order was not forced is an error. So is a run that differs because of the time at which it started.
pub fn replay_with_retries(
    harness: &mut dyn Harness,
    mut simulated: Option<Box<dyn Harness>>,
    script: ReplaySource<'_>,
    tries: u32,
) -> Result<(rowlock_scenarios::replay::Replay, u32), ReplayError> {
    let mut number = 1;
    loop {
        let mut run = match simulated {
            Some(_) => replay(harness, script)?,
            // The harness is itself the simulator.
            None => replay_with_any_plans(harness, script)?,
        };
        let diverged = matches!(run.conclusion, Conclusion::DivergedAt(_));
        if let Some(simulated) = simulated.as_deref_mut().filter(|_| diverged) {
            let allowed = find_matching_branch(simulated, script, &run, false);
            if let Ok(allowed) = allowed {
                // The simulator's default branch follows the schedule. If the server matches that
                // branch, the order was right and the expected outcome is wrong.
                run.classify_divergence(allowed.difference.is_none() && allowed.other_branch);
            }
        }
        if number >= tries || !run.took_other_branch() {
            if let Some(simulated) = simulated.as_deref_mut() {
                run = replay_with_warm_sessions(harness, script, &run).unwrap_or(run);
                check_forced(harness, simulated, script, &run)?;
                if is_due_to_start_time(script, &run.conclusion) {
                    let reason = "the schedule must start at a particular time, such as just before \
                                  the end of a minute, and the clock of a real server cannot be set";
                    return Err(ReplayError::CannotDelay(reason.to_owned()));
                }
            }
            return Ok((run, number));
        }
        number += 1;
    }
}

/// Returns whether the simulator confirms a schedule, but fails at the same step as a real server has
/// if its clock starts later.
///
/// An advance may cross a fixed time, such as the end of an hour. If the clock starts later by the length
/// of that advance, it has already passed that time. The expiry of a lease moves with the start instead.
fn is_due_to_start_time(script: ReplaySource<'_>, real: &Conclusion) -> bool {
    let ReplaySource::File(file) = script else {
        return false;
    };
    let Some(version) = file.version else {
        return false;
    };
    let concludes = |micros: i64, conclusion: &Conclusion| {
        let mut simulated = database::harness_ahead(version, micros);
        replay(&mut *simulated, script).is_ok_and(|run| run.conclusion == *conclusion)
    };
    let mut choices = file.schedule.events.iter().map(|event| event.choice);
    *real != Conclusion::Confirmed
        && choices.any(|choice| matches!(choice, Choice::Advance(by) if concludes(by, real)))
        && concludes(0, &Conclusion::Confirmed)
}
