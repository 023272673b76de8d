//! Distinguishes a disagreement with a server from an order that the server could not be made to
//! follow.

use rowlock_model::Outcome;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::Granularity;

use super::branch::{BranchMatch, find_matching_branch};
use super::mirror::{Agreement, Mirror, mirror};
use super::{Conclusion, Replay, ReplayError, ReplaySource, replay};
use crate::harness::Harness;
use crate::pinned::Expected;

/// Checks that the server followed the schedule's order in `run`, a result of [`replay`] on `live`.
/// If it did, any mismatch in `run` is a disagreement.
///
/// # Errors
/// Returns [`ReplayError::OtherOrder`] if the mismatch is explained by a different order.
pub fn check_forced(
    live: &mut dyn Harness,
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
        let found = find_branch(simulated, holds_waiters, script, run, step.is_none());
        match found {
            Ok(found) => found.conclusive().map(|found| found.difference.is_none()),
            Err(_) => Ok(false),
        }
    };
    let reason = if let Some(at) = step.filter(|_| run.took_other_branch()) {
        format!(
            "the server resumed another blocked session or chose another deadlock victim \
             at step {}",
            at + 1
        )
    } else if let Some(at) =
        first_inexact_pause(live, script).filter(|at| step.is_none_or(|s| *at <= s))
    {
        // A gate holds a statement only near the point, so a later mismatch proves nothing.
        format!(
            "the statement of step {} must pause partway through, and cannot be paused at exactly \
             that point on this server",
            at + 1
        )
    } else if live.waiters().is_none() && matches_simulator(false)? && !matches_simulator(true)? {
        "a blocked session must resume some time after it gets its lock, and Rowlock cannot delay \
         it on this server"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(ReplayError::OtherOrder(reason))
}

/// Like [`mirror`], but does not report a difference that is explained by a different order.
///
/// # Errors
/// Returns [`ReplayError::OtherOrder`] in that case. Also fails if [`mirror`] does.
pub fn mirror_forced(
    simulated: &mut dyn Harness,
    live: &mut dyn Harness,
    script: ReplaySource<'_>,
) -> Result<Mirror, ReplayError> {
    let result = mirror(simulated, live, script);
    match &result {
        Ok(mirrored) if mirrored.difference.is_none() => return result,
        Err(
            ReplayError::CannotForce(_) | ReplayError::OtherOrder(_) | ReplayError::CannotDelay(_),
        ) => return result,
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
    if live.waiters().is_none() {
        // A waiter may have resumed early without changing any result.
        let found = find_branch(simulated, false, script, &mirrored.right, true);
        let found = found.ok().map(BranchMatch::conclusive).transpose()?;
        if let Some(found) = found.filter(|found| found.difference.is_none()) {
            mirrored.left = found.simulated;
            mirrored.agreement = Agreement::OtherBranch;
            mirrored.difference = None;
        }
    }
    Ok(mirrored)
}

/// Like [`find_matching_branch`], with a choice of whether the simulator holds back waiters.
fn find_branch(
    simulated: &mut dyn Harness,
    holds_waiters: bool,
    script: ReplaySource<'_>,
    live: &Replay,
    whole: bool,
) -> Result<BranchMatch, ReplayError> {
    let set = |simulated: &mut dyn Harness, holds_waiters| {
        if let Some(simulation) = simulated.simulation() {
            simulation.set_holds_waiters(holds_waiters);
        }
    };
    set(simulated, holds_waiters);
    let found = find_matching_branch(simulated, script, live, whole);
    set(simulated, true);
    found
}

/// Returns the index of the first step whose pause `live` could only approximate.
fn first_inexact_pause(live: &mut dyn Harness, script: ReplaySource<'_>) -> Option<usize> {
    let mut exact = live
        .pauses()
        .map_or(Vec::new(), |pauses| pauses.exact_pauses().to_vec());
    script.pauses().into_iter().find_map(|(step, at)| {
        let is_same = |point: &_| matches!(&at, PauseAt::Point(wanted) if wanted == point);
        let Some(found) = exact.iter().position(is_same) else {
            return Some(step);
        };
        exact.remove(found);
        None
    })
}

impl ReplaySource<'_> {
    /// Returns the points at which the schedule preempts statements, each with the index of its step.
    pub(super) fn pauses(self) -> Vec<(usize, PauseAt)> {
        let mut pauses = Vec::new();
        match self {
            ReplaySource::File(file) if file.granularity == Granularity::Row => {
                for (step, event) in file.schedule.events.iter().enumerate() {
                    if let Some(Outcome::Pauses(point)) = &event.outcome {
                        pauses.extend(PauseAt::from_point(point.as_ref()).map(|at| (step, at)));
                    }
                }
            }
            ReplaySource::Pinned(case, pinned) if pinned.granularity == Granularity::Row => {
                for (step, event) in pinned.events.iter().enumerate() {
                    let resumed = event.expected.resumed.iter().map(|(.., outcome)| outcome);
                    for outcome in resumed.chain([&event.expected.own_outcome]) {
                        let at = match outcome {
                            Expected::Pauses(Some(point)) => PauseAt::from_point(Some(point)),
                            // With a pooler, the session may be waiting for a server connection.
                            Expected::Pauses(None) if case.pooler == 0 => Some(PauseAt::NextRow),
                            _ => None,
                        };
                        pauses.extend(at.map(|at| (step, at)));
                    }
                }
            }
            _ => {}
        }
        pauses
    }
}
