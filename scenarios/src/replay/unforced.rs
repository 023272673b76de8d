//! Distinguishes a disagreement with a server from an order that the server could not be made to
//! follow.

use rowlock_model::Outcome;
use rowlock_model::schedule::{Event, Granularity};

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
    } else if let Some(at) = step.filter(|at| misses_pause(script, run, *at)) {
        format!("the statement of step {} cannot be paused there", at + 1)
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

/// Returns whether the schedule preempts a statement at step `at`, and the server ran past that
/// point. A pause at another row of the same table is a disagreement instead.
fn misses_pause(script: ReplaySource<'_>, run: &Replay, at: usize) -> bool {
    let expected: Vec<&str> = match script {
        ReplaySource::File(file) if file.granularity != Granularity::Statement => {
            pause(&file.schedule.events[at]).into_iter().collect()
        }
        ReplaySource::Pinned(_, pinned) if pinned.granularity != Granularity::Statement => {
            let event = &pinned.events[at].expected;
            let resumed = event.resumed.iter().map(|(_, _, outcome)| outcome);
            let outcomes = resumed.chain([&event.own_outcome]);
            let pauses = outcomes.filter_map(|outcome| match outcome {
                Expected::Pauses(place) => Some(place.as_deref().unwrap_or_default()),
                _ => None,
            });
            pauses.collect()
        }
        _ => return false,
    };
    let actual: Vec<&str> = run.steps[at].events.iter().filter_map(pause).collect();
    expected.iter().any(|expected| {
        let is_same_table = |actual: &&str| expected.is_empty() || table(actual) == table(expected);
        !actual.iter().any(is_same_table)
    })
}

/// Returns the place at which the statement of an event pauses, such as `job (0,2)`.
fn pause(event: &Event) -> Option<&str> {
    match &event.outcome {
        Some(Outcome::Pauses(place)) => Some(place),
        _ => None,
    }
}

fn table(place: &str) -> &str {
    place.split_once(" (").map_or(place, |(table, _)| table)
}
