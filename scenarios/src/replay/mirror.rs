//! Differential testing: runs the same schedule on two harnesses and finds their first difference.

use rowlock_model::Outcome;
use rowlock_model::schedule::Event;

use super::compare::{describe, outcomes_match};
use super::plans::find_matching_plans;
use super::server_ids::IdMap;
use super::{BlockedSession, Replay, ReplayError, ReplaySource, run};
use crate::harness::{Harness, UNKNOWN_BLOCKER};

/// The degree to which two harnesses agree on a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// Both produce the same outcomes.
    Same,
    /// The second takes a branch that the first permits but does not take by default.
    OtherBranch,
    /// The second matches the first only under other query plans, those of [`Mirror::left`].
    OtherPlan,
    /// No branch of the first matches the second.
    Differs,
}

/// The result of running a schedule on two harnesses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// The run on the first harness, in the branch that best matches the second.
    pub left: Replay,
    /// The run on the second harness.
    pub right: Replay,
    /// The degree of agreement.
    pub agreement: Agreement,
    /// The number of branches tried on the first harness.
    pub branches: u32,
    /// The first difference, if any.
    pub difference: Option<Difference>,
}

/// The first difference between two runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The index of the step, or `None` for a final query.
    pub step: Option<usize>,
    /// The outcome on the first harness.
    pub left: String,
    /// The outcome on the second harness.
    pub right: String,
}

/// Runs a schedule on both harnesses, ignoring its expectations, and compares the runs step by
/// step: outcomes, resumed sessions and blockers. If the first harness is the simulator, every
/// branch that it permits is tried, and then its alternative query plans.
///
/// # Errors
/// Fails if either harness fails or cannot execute the schedule. Returns [`ReplayError::OtherOrder`]
/// if nothing matches, but there are too many branches or combinations of plans to try them all.
pub fn mirror(
    left: &mut dyn Harness,
    right: &mut dyn Harness,
    script: ReplaySource<'_>,
) -> Result<Mirror, ReplayError> {
    let right = run(right, script, false)?;
    let allowed = find_matching_plans(left, script, &right)?;
    let agreement = match (&allowed.difference, allowed.other_branch) {
        (Some(_), _) => Agreement::Differs,
        (None, _) if allowed.simulated.plans != right.plans => Agreement::OtherPlan,
        (None, true) => Agreement::OtherBranch,
        (None, false) => Agreement::Same,
    };
    Ok(Mirror {
        left: allowed.simulated,
        right,
        agreement,
        branches: allowed.branches,
        difference: allowed.difference,
    })
}

pub(super) fn first_difference(left: &Replay, right: &Replay) -> Option<Difference> {
    let mut ids = IdMap::new(&left.server_ids);
    for (index, (l, r)) in left.steps.iter().zip(&right.steps).enumerate() {
        let waiting = |step: &super::Step| {
            let pairs = step.waiting.iter();
            pairs
                .map(|w| format!("{} waits for {}", w.session, w.blockers.join(", ")))
                .collect::<Vec<_>>()
        };
        let l_events = canonical_order(&l.events);
        let r_events = canonical_order(&r.events);
        let outcomes = l_events.len() == r_events.len()
            && l_events
                .iter()
                .zip(&r_events)
                .all(|(l, r)| events_match(l, r, &mut ids));
        let l_waiting = waiting(l);
        let r_waiting = waiting(r);
        if !outcomes || !waits_match(&l.waiting, &r.waiting) {
            let text = |events: &[&Event], other: &[&Event], waiting: &[String]| {
                let nothing = Outcome::Waits(Vec::new());
                let mut parts: Vec<String> = events
                    .iter()
                    .enumerate()
                    .filter_map(|(i, event)| {
                        let against = other.get(i).and_then(|e| e.outcome.as_ref());
                        let outcome = event.outcome.as_ref()?;
                        let outcome = describe(outcome, against.unwrap_or(&nothing));
                        Some(format!("{} {outcome}", event.actor).trim_start().to_owned())
                    })
                    .collect();
                parts.extend_from_slice(waiting);
                if parts.is_empty() {
                    "nothing".to_owned()
                } else {
                    parts.join("; ")
                }
            };
            return Some(Difference {
                step: Some(index),
                left: text(&l_events, &r_events, &l_waiting),
                right: text(&r_events, &l_events, &r_waiting),
            });
        }
    }
    if left.steps.len() != right.steps.len() || left.ended_early != right.ended_early {
        let text = |run: &Replay| match &run.ended_early {
            Some(reason) => reason.clone(),
            None => format!("{} steps", run.steps.len()),
        };
        return Some(Difference {
            step: Some(left.steps.len().min(right.steps.len())),
            left: text(left),
            right: text(right),
        });
    }
    let finals = left.finals.iter().zip(&right.finals);
    let mut different = finals
        .filter(|(l, r)| l.actual != r.actual && !outcomes_match(&l.outcome, &r.outcome, &mut ids));
    different.next().map(|(l, r)| Difference {
        step: None,
        left: l.actual.clone(),
        right: r.actual.clone(),
    })
}

fn waits_match(left: &[BlockedSession], right: &[BlockedSession]) -> bool {
    let matches = |(l, r): (&BlockedSession, &BlockedSession)| {
        l.session == r.session && (l.blockers == r.blockers || r.blockers == [UNKNOWN_BLOCKER])
    };
    // The simulator also lists a waiter that has its lock but is held back.
    let is_compared = |l: &&BlockedSession| {
        !l.blockers.is_empty() || right.iter().any(|r| r.session == l.session)
    };
    let left: Vec<&BlockedSession> = left.iter().filter(is_compared).collect();
    left.len() == right.len() && left.into_iter().zip(right).all(matches)
}

/// Returns the event itself followed by the resumed sessions, sorted by label because their order
/// is not compared.
fn canonical_order(events: &[Event]) -> Vec<&Event> {
    let mut ordered: Vec<&Event> = events.iter().collect();
    if let Some((_, others)) = ordered.split_first_mut() {
        others.sort_by(|l, r| l.actor.cmp(&r.actor));
    }
    ordered
}

fn events_match(left: &Event, right: &Event, ids: &mut IdMap) -> bool {
    let outcomes = match (&left.outcome, &right.outcome) {
        (Some(left), Some(right)) => outcomes_match(left, right, ids),
        (left, right) => left.is_none() && right.is_none(),
    };
    left.actor == right.actor && left.step == right.step && outcomes
}
