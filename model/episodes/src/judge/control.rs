//! Makes the plans of a [control](Control), and reads its result.

use std::collections::BTreeSet;

use super::judgment::{Control, Finding, Judgment, Unknown};
use crate::history::{Strike, Summary};
use crate::plan::{Moment, Place, Plan, Trigger};

/// What a control shows about the finding for which it was run.
#[derive(Debug)]
pub(crate) enum ControlResult {
    /// The finding stands. Its run is the counterexample.
    Confirmed(Box<Finding>),
    /// The finding needs its skips, and so belongs to the row `delay`. If the flag is set, no run has decided whether it
    /// also occurs without them.
    Moved(Box<Finding>, bool),
    /// A job was handled again only because timers were late, which the row `delay` tolerates.
    Delayed,
    /// The finding needs its skips, which are a second fault, or a longer delay than the bounds allow.
    Refuted(Box<Finding>),
    /// This judgment of the control's own run replaces the finding.
    Replaced(Judgment),
}

/// What the [witnesses](super::Witnesses) of a finding have shown, if none of the exact ones has a violation.
#[derive(Debug)]
pub(crate) enum Testimony {
    /// All have passed. The flag says whether the original had gathered its workers.
    Passed { has_gathered: bool },
    /// Only the one that gathers the workers has the violation.
    NeedsGathering,
    /// One has not finished, for this reason.
    Unfinished(Unknown),
}

impl Testimony {
    /// Reads the `judgment` of a witness. Returns `None` if the next one is to be tried.
    ///
    /// # Errors
    /// Returns the judgment if it has a finding, which needs no skip unless the judgment says so.
    pub(crate) fn of(judgment: Judgment) -> Result<Option<Testimony>, Judgment> {
        match judgment {
            Judgment::Unknown(Unknown::OutOfBudget | Unknown::Unfinished(_)) => Ok(Some(
                Testimony::Unfinished(Unknown::Uncontrolled(Control::WithoutSkips)),
            )),
            Judgment::Unknown(reason) => Ok(reason
                .is_unfinished()
                .then_some(Testimony::Unfinished(reason))),
            Judgment::Passed => Ok(None),
            finding => Err(finding),
        }
    }

    /// Decides what becomes of `finding`.
    pub(crate) fn conclude(self, finding: Box<Finding>) -> ControlResult {
        // Only chance may have kept the witnesses from a race, unless a late timer explains the repetition.
        let may_be_race = finding.fault.is_none() && !finding.is_tolerable_delay;
        // A finding that stands in the row `delay` still fails the check if the witnesses have missed its race.
        let would_pass = may_be_race && !finding.is_within_delay;
        let doubt = match self {
            Testimony::Passed { has_gathered } if !(has_gathered && would_pass) => None,
            Testimony::Passed { .. } | Testimony::NeedsGathering => {
                Some(Unknown::NeedsGathering(finding.fault))
            }
            Testimony::Unfinished(reason) => Some(reason),
        };
        match doubt {
            None if finding.is_tolerable_delay => ControlResult::Delayed,
            _ if finding.is_within_delay && !finding.is_tolerable_delay => {
                ControlResult::Moved(finding, doubt.is_some())
            }
            None => ControlResult::Refuted(finding),
            Some(reason) => ControlResult::Replaced(reason.into()),
        }
    }
}

/// Returns the plans of the control [`WithoutFaults`](Control::WithoutFaults) for a run with these `plans`.
pub(crate) fn without_faults(plans: &[Plan]) -> Vec<Plan> {
    plans.iter().map(Plan::without_faults).collect()
}

/// Reads the `result` of the control [`WithoutFaults`](Control::WithoutFaults) for `finding`.
pub(crate) fn conclude_without_faults(
    mut finding: Box<Finding>,
    result: Judgment,
) -> ControlResult {
    let unknown = |reason: Unknown| ControlResult::Replaced(reason.into());
    match result {
        Judgment::Unknown(Unknown::OutOfBudget) => {
            unknown(Unknown::Uncontrolled(Control::WithoutFaults))
        }
        Judgment::Passed if finding.stall.is_some() => {
            finding.needs_fault = true;
            ControlResult::Confirmed(finding)
        }
        Judgment::Passed => unknown(Unknown::LostAlone(finding.property)),
        Judgment::Violated(other) | Judgment::NeedsControl(_, other) => {
            unknown(Unknown::FailsAlone(other.property))
        }
        result @ Judgment::Unknown(_) => ControlResult::Replaced(result),
    }
}

/// Returns the plan of the control [`SecondAttempt`](Control::SecondAttempt). It has one job, so that its second fault
/// certainly interrupts the second attempt at that job, at the end of the `handler`.
pub(crate) fn second_attempt(plan: &Plan, handler: Place) -> Plan {
    let mut plan = plan.clone();
    let faulty = plan.rules.iter_mut().filter(|rule| rule.fault().is_some());
    for rule in faulty.skip(1) {
        rule.trigger = Trigger::at(handler, Moment::Before);
    }
    let mut jobs = 0..;
    plan.rules
        .retain(|rule| !rule.adds_job() || jobs.next() == Some(0));
    plan
}

/// Reads the `result` of the control [`SecondAttempt`](Control::SecondAttempt) for `finding`. `original` and `control`
/// summarize the two runs, and `path` has the places that every job reaches.
///
/// A limit on attempts explains a loss only if the control loses its job in the same way. If the control has
/// made a further change to the job, the second fault of the original has cut the recovery short instead.
pub(crate) fn conclude_second_attempt(
    finding: Box<Finding>,
    result: Judgment,
    (original, control): (&Summary, &Summary),
    path: &[Place],
) -> ControlResult {
    let rescues = |summary: &Summary| {
        let writes = summary
            .unfinished_states()
            .into_iter()
            .flat_map(|it| it.writes);
        BTreeSet::from_iter(
            writes.filter(|write| path.iter().all(|it| (it.site, it.previous) != *write)),
        )
    };
    let unknown = |reason: Unknown| ControlResult::Replaced(reason.into());
    match result {
        Judgment::Unknown(reason) if reason.is_cut_short() => {
            unknown(Unknown::Unfinished(finding.property))
        }
        Judgment::NeedsControl(Control::SecondAttempt(_), other)
            if other.property == finding.property =>
        {
            if rescues(control).is_subset(&rescues(original)) {
                unknown(Unknown::LimitedAttempts)
            } else {
                ControlResult::Confirmed(finding)
            }
        }
        Judgment::Passed if control.episode.strike == Strike::Hit => {
            ControlResult::Confirmed(finding)
        }
        Judgment::Passed => unknown(Unknown::Discarded(finding.property)),
        result => ControlResult::Replaced(result),
    }
}
