//! Distinguishes a disagreement with a server from an order that the server could not be made to
//! follow.

use rowlock_model::Outcome;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::Granularity;

use super::branch::find_matching_branch;
use super::mirror::{Agreement, Mirror, mirror};
use super::{Conclusion, Replay, ReplayError, ReplaySource, replay};
use crate::harness::Harness;
use crate::pinned::Expected;

/// Checks that the server followed the schedule's order in `run`, a result of [`replay`] on `live`.
/// If it did, any mismatch in `run` is a disagreement.
///
/// # Errors
/// Returns [`ReplayError::CannotForce`] if the mismatch is explained by a different order.
pub fn check_forced(
    live: &dyn Harness,
    simulated: &mut dyn Harness,
    script: ReplaySource<'_>,
    run: &Replay,
) -> Result<(), ReplayError> {
    let step = match run.conclusion {
        Conclusion::Confirmed => return Ok(()),
        Conclusion::Refuted => None,
        Conclusion::DivergedAt(at) => Some(at),
    };
    let mut matches_simulator = |holds_waiters| {
        simulated.set_holds_waiters(holds_waiters);
        let found = find_matching_branch(simulated, script, run, step.is_none());
        simulated.set_holds_waiters(true);
        found.is_ok_and(|found| found.difference.is_none())
    };
    let reason = if let Some(at) = step.filter(|_| run.took_other_branch()) {
        format!(
            "the server chose another waiter or deadlock victim at step {}",
            at + 1
        )
    } else if let Some(at) = first_preemption(script).filter(|at| step.is_none_or(|s| *at <= s)) {
        // A gate holds a statement only near the point, so a later mismatch proves nothing.
        format!(
            "the statement of step {} cannot be paused at exactly that point",
            at + 1
        )
    } else if !live.holds_waiters() && matches_simulator(false) && !matches_simulator(true) {
        "a waiter must resume late, and this server cannot hold it back".to_owned()
    } else {
        return Ok(());
    };
    Err(ReplayError::CannotForce(reason))
}

/// Like [`mirror`], but does not report a difference that is explained by a different order.
///
/// # Errors
/// Returns [`ReplayError::CannotForce`] in that case. Also fails if [`mirror`] does.
pub fn mirror_forced(
    simulated: &mut dyn Harness,
    live: &mut dyn Harness,
    script: ReplaySource<'_>,
) -> Result<Mirror, ReplayError> {
    let result = mirror(simulated, live, script);
    match &result {
        Ok(mirrored) if mirrored.difference.is_none() => return result,
        Err(ReplayError::CannotForce(_)) => return result,
        _ => {}
    }
    // The rest of a schedule may be impossible to execute once the order is different, so examine
    // a run that stops at its first mismatch.
    if let Ok(mut run) = replay(live, script) {
        // Only the simulator can tell whether another order is permitted, and `mirror` asked it.
        run.classify_divergence(false);
        check_forced(live, simulated, script, &run)?;
    }
    let mut mirrored = result?;
    if !live.holds_waiters() {
        // A waiter may have resumed early without changing any result.
        simulated.set_holds_waiters(false);
        let found = find_matching_branch(simulated, script, &mirrored.right, true);
        simulated.set_holds_waiters(true);
        if let Some(found) = found.ok().filter(|found| found.difference.is_none()) {
            mirrored.left = found.simulated;
            mirrored.agreement = Agreement::OtherBranch;
            mirrored.difference = None;
        }
    }
    Ok(mirrored)
}

/// Returns the index of the first step at which the schedule preempts a statement.
fn first_preemption(script: ReplaySource<'_>) -> Option<usize> {
    let is_point = |point: &str| PauseAt::parse(point).is_some();
    match script {
        ReplaySource::File(file) if file.granularity == Granularity::Row => {
            let mut outcomes = file.schedule.events.iter().map(|event| &event.outcome);
            outcomes.position(|o| matches!(o, Some(Outcome::Pauses(point)) if is_point(point)))
        }
        ReplaySource::Pinned(_, pinned) if pinned.granularity == Granularity::Row => {
            pinned.events.iter().position(|event| {
                let resumed = event.expected.resumed.iter().map(|(.., outcome)| outcome);
                resumed.chain([&event.expected.own_outcome]).any(
                    |outcome| matches!(outcome, Expected::Pauses(Some(point)) if is_point(point)),
                )
            })
        }
        _ => None,
    }
}
