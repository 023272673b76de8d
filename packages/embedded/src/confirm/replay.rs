//! Replays a schedule on a server that may legitimately behave differently, for example by waking
//! waiting sessions in another order.

use rowlock_model::schedule::Choice;
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::{
    Conclusion, ReplayError, ReplaySource, check_forced, find_matching_branch, replay,
    replay_with_any_plans, replay_with_warm_sessions,
};

use crate::database;

/// Replays a schedule up to `tries` times, retrying while the server produces another outcome than
/// the schedule's that is also permitted, as when it wakes waiting sessions in another order.
/// Returns the last replay and the number of tries.
///
/// If a `simulated` harness is given, it decides which outcomes are permitted. It is then an error
/// if the order of the schedule could not be forced on the server, or if the run differs because of
/// the time of day at which it started.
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
                let allowed = match allowed.conclusive() {
                    Err(_) if number < tries => {
                        number += 1;
                        continue;
                    }
                    allowed => allowed?,
                };
                // With its default choices, the simulator follows the schedule. If the server
                // matches that run, the order was right and the schedule's expected outcome is
                // wrong.
                run.classify_divergence(allowed.difference.is_none() && allowed.other_branch);
            }
        }
        if number >= tries || !run.took_other_branch() {
            if let Some(simulated) = simulated.as_deref_mut() {
                run = replay_with_warm_sessions(harness, script, &run).unwrap_or(run);
                check_forced(harness, simulated, script, &run)?;
                if is_due_to_start_time(script, &run.conclusion) {
                    let reason = "the schedule must start at a particular time, such as just before \
                                  the end of a minute, and a replay on a real server starts at the real time";
                    return Err(ReplayError::CannotDelay(reason.to_owned()));
                }
            }
            return Ok((run, number));
        }
        number += 1;
    }
}

/// Returns whether the `real` server's different result is explained by the time at which the
/// replay started. That is so if the simulator confirms the schedule, but gives the same result as
/// the real server when its clock starts later.
///
/// A clock advance in the schedule may be meant to cross a fixed time, such as the end of an hour.
/// If the clock starts later by the length of that advance, it has already passed that time, so the
/// result changes. An advance that expires a lease is not affected, because the lease moves with
/// the start.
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
