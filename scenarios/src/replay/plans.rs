//! Searches for query plans under which the simulator reproduces what a server did.
//!
//! A server may have used an alternative plan for several statements at once. The search is
//! best-first: it changes one statement at a time, and continues from the combination that matched
//! the longest prefix of the schedule.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use rowlock_model::plan::{PlanChoice, PlanMode};
use rowlock_model::{Dialect, Outcome};

use super::branch::{BranchMatch, find_branch_with_plans};
use super::{Conclusion, Replay, ReplayError, ReplaySource, replay, run_with_plans};
use crate::harness::Harness;

/// The maximum number of plan combinations to try for one schedule.
const MAX_COMBINATIONS: usize = 128;

/// How much of a schedule a run matched, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Matched {
    /// The run ended with an error.
    Nothing,
    /// This many steps.
    Steps(usize),
    /// Every step, but only this many final queries.
    Finals(usize),
    Everything,
}

impl<'a> ReplaySource<'a> {
    /// Returns the alternative plans that the schedule prescribes.
    pub(super) fn plans(self) -> &'a [PlanChoice] {
        match self {
            ReplaySource::Pinned(..) => &[],
            ReplaySource::File(file) => &file.schedule.plans,
        }
    }

    fn is_limited_to_default_plans(self) -> bool {
        matches!(self, ReplaySource::Pinned(case, _) if case.plans == Some(PlanMode::Default))
    }
}

/// Like [`replay`], but retries a pinned schedule with alternative plans until it is confirmed.
/// Returns the run that matched the longest, whose [`Replay::plans`] are the plans that it used.
///
/// There are no retries for a schedule file, which names its plans, or for a case that sets
/// `plans = "default"`.
///
/// # Errors
/// Fails if the schedule cannot be executed with the default plans and no others confirm it.
pub fn replay_with_any_plans(
    simulated: &mut dyn Harness,
    script: ReplaySource<'_>,
) -> Result<Replay, ReplayError> {
    if matches!(script, ReplaySource::File(_)) || script.is_limited_to_default_plans() {
        return replay(simulated, script);
    }
    search(simulated, Vec::new(), |harness, plans| {
        let run = run_with_plans(harness, script, plans, true)?;
        let matched = match run.conclusion {
            Conclusion::Confirmed => Matched::Everything,
            Conclusion::DivergedAt(at) => Matched::Steps(at),
            Conclusion::Refuted => Matched::Finals(run.finals.iter().filter(|q| q.matches).count()),
        };
        Ok((run, matched))
    })
    .map(|(run, _)| run)
}

/// Repeats a run of a schedule file that has diverged on a PostgreSQL server, each time with sessions
/// that have cached one of the statements that wait. Returns the first run that confirms the schedule.
///
/// The first call of a function in a session compiles it, which briefly locks the tables whose row
/// types it uses. The simulator takes no such locks, like a session that has called it before.
pub fn replay_with_warm_sessions(
    live: &mut dyn Harness,
    script: ReplaySource<'_>,
    run: &Replay,
) -> Option<Replay> {
    let (ReplaySource::File(file), Conclusion::DivergedAt(at), Dialect::Postgres) =
        (script, &run.conclusion, live.dialect())
    else {
        return None;
    };
    let events = file.schedule.events.iter().take(at + 1);
    let waiting = events.filter(|event| matches!(event.outcome, Some(Outcome::Waits(_))));
    let statements = waiting.flat_map(|event| &event.statement);
    statements
        .map(|statement| PlanChoice::Cached(statement.sql.clone()))
        .filter(|cached| !script.plans().contains(cached))
        .find_map(|cached| {
            let plans = [script.plans(), &[cached]].concat();
            let run = run_with_plans(live, script, &plans, true).ok()?;
            (run.conclusion == Conclusion::Confirmed).then_some(run)
        })
}

/// Searches for plans and a branch of the simulator that match a complete live run.
pub(super) fn find_matching_plans(
    simulated: &mut dyn Harness,
    script: ReplaySource<'_>,
    live: &Replay,
) -> Result<BranchMatch, ReplayError> {
    if script.is_limited_to_default_plans() {
        return find_branch_with_plans(simulated, script, &[], live, true)?.conclusive();
    }
    let mut forced = live.plans.clone();
    forced.retain(|plan| !live.unforced_plans.contains(plan));
    let mut truncated = false;
    let (best, has_untried_plans) = search(simulated, forced, |harness, plans| {
        let found = find_branch_with_plans(harness, script, plans, live, true)?;
        truncated |= found.truncated;
        let matched = match &found.difference {
            None => Matched::Everything,
            Some(difference) => difference.step.map_or(Matched::Finals(0), Matched::Steps),
        };
        Ok((found, matched))
    })?;
    if has_untried_plans && best.difference.is_some() {
        return Err(ReplayError::OtherOrder(format!(
            "the server's result matches none of the first {MAX_COMBINATIONS} combinations of query \
             plans, and the others were not tried"
        )));
    }
    BranchMatch { truncated, ..best }.conclusive()
}

/// Calls `attempt` with combinations of plans, starting from `initial`, and returns the result that
/// matched the longest. Also returns whether [`MAX_COMBINATIONS`] has kept a combination from being tried.
fn search<T>(
    harness: &mut dyn Harness,
    initial: Vec<PlanChoice>,
    mut attempt: impl FnMut(&mut dyn Harness, &[PlanChoice]) -> Result<(T, Matched), ReplayError>,
) -> Result<(T, bool), ReplayError> {
    let mut best = attempt(harness, &initial);
    let mut longest = best.as_ref().map_or(Matched::Nothing, |(_, m)| *m);
    let mut tried = BTreeSet::from([initial.clone()]);
    let mut has_untried_plans = false;
    // The combinations to vary, each with the alternatives that its run reported.
    let mut frontier = vec![(longest, initial, alternative_plans(harness))];
    while longest != Matched::Everything {
        frontier.sort_by_key(|(matched, plans, _)| (*matched, Reverse(plans.len())));
        let Some((before, plans, alternatives)) = frontier.pop() else {
            break;
        };
        for alternative in alternatives {
            let mut varied = plans.clone();
            varied.retain(|plan| plan.sql() != alternative.sql());
            varied.push(alternative);
            varied.sort();
            if tried.len() >= MAX_COMBINATIONS {
                has_untried_plans |= !tried.contains(&varied);
                continue;
            }
            if !tried.insert(varied.clone()) {
                continue;
            }
            let Ok((found, matched)) = attempt(harness, &varied) else {
                continue;
            };
            // A plan that changes nothing by itself may be needed together with another.
            if matched >= before {
                frontier.push((matched, varied, alternative_plans(harness)));
            }
            // A partial match must not hide the error of the first run.
            if matched > longest && (best.is_ok() || matched == Matched::Everything) {
                best = Ok((found, matched));
                longest = matched;
            }
            if longest == Matched::Everything {
                break;
            }
        }
    }
    best.map(|(found, _)| (found, has_untried_plans))
}

fn alternative_plans(harness: &mut dyn Harness) -> Vec<PlanChoice> {
    let mut plans = harness
        .plans()
        .map_or(Vec::new(), |planner| planner.alternative_plans());
    // A replay has the same rows on every server, so the simulator must predict its victims.
    plans.retain(|plan| !plan.offers_victims());
    plans
}
