//! Replays a schedule on a server that may take another permitted branch.

use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::{
    Conclusion, ReplayError, ReplaySource, check_forced, find_matching_branch, replay,
    replay_with_any_plans, replay_with_warm_sessions,
};

/// Replays a schedule up to `tries` times, retrying while the server produces a different permitted
/// outcome. If a simulator is given, it decides which outcomes are permitted, and a run in which
/// the order was not forced is an error.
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
            }
            return Ok((run, number));
        }
        number += 1;
    }
}
