//! Checks whether the simulator permits the behavior that a live server showed.
//!
//! A schedule has several outcomes when the server leaves an order unspecified, such as which
//! waiter resumes first or whose deadlock check fires first. A simulated run follows a list of
//! decisions, and this module enumerates the lists until a run matches the server's.

use rowlock_model::plan::PlanChoice;

use super::mirror::{Difference, first_difference};
use super::{Replay, ReplayError, ReplaySource, run_with_plans};
use crate::harness::{Decision, Harness};

/// The maximum number of simulated runs to compare with one live run.
const MAX_BRANCHES: u32 = 2_000;

/// The result of searching for a simulated run that matches a live run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BranchMatch {
    /// The matching simulated run or, if there is none, the run with the longest matching prefix.
    pub simulated: Replay,
    /// The first difference, or `None` if the runs match.
    pub difference: Option<Difference>,
    /// Whether the run deviates from the simulator's default branch.
    pub other_branch: bool,
    /// The number of branches tried.
    pub branches: u32,
    /// Whether the search stopped at the branch limit.
    pub truncated: bool,
}

impl BranchMatch {
    /// Returns this result if it is a match, or shows that the simulator permits no match.
    ///
    /// # Errors
    /// Returns [`ReplayError::OtherOrder`] if a branch that was not tried may match.
    pub fn conclusive(self) -> Result<BranchMatch, ReplayError> {
        if self.truncated && self.difference.is_some() {
            return Err(ReplayError::OtherOrder(format!(
                "the server's result matches none of the first {MAX_BRANCHES} orders in which it \
                 can resume or abort blocked sessions, and the others were not tried"
            )));
        }
        Ok(self)
    }
}

/// Searches for a branch of the simulator that matches a live run. A live run that stopped at a
/// mismatch is compared up to that point.
///
/// # Errors
/// Fails if the simulator harness fails or cannot execute the schedule.
pub fn find_matching_branch(
    simulated: &mut dyn Harness,
    script: ReplaySource<'_>,
    live: &Replay,
    whole: bool,
) -> Result<BranchMatch, ReplayError> {
    find_branch_with_plans(simulated, script, script.plans(), live, whole)
}

/// Like [`find_matching_branch`], with the given query plans instead of those of the schedule.
pub(super) fn find_branch_with_plans(
    simulated: &mut dyn Harness,
    script: ReplaySource<'_>,
    plans: &[PlanChoice],
    live: &Replay,
    whole: bool,
) -> Result<BranchMatch, ReplayError> {
    let mut choices: Vec<u16> = Vec::new();
    let mut best: Option<BranchMatch> = None;
    for branches in 1.. {
        if let Some(simulation) = simulated.simulation() {
            simulation.set_decisions(&choices);
        }
        let found = run_with_plans(simulated, script, plans, !whole);
        let decisions = simulated.simulation().map_or(Vec::new(), |simulation| {
            simulation.set_decisions(&[]);
            simulation.decisions()
        });
        let next = next_choices(&decisions);
        let mut found = match (found, &next) {
            (Ok(found), _) => found,
            // The schedule cannot complete in this branch, but it may in another.
            (Err(_), Some(next)) => {
                choices.clone_from(next);
                continue;
            }
            (Err(error), None) if best.is_none() => return Err(error),
            (Err(_), None) => break,
        };
        if !whole && found.steps.len() > live.steps.len() {
            found.steps.truncate(live.steps.len());
            found.finals.clear();
            found.ended_early = None;
        }
        let difference = first_difference(&found, live);
        let is_same = difference.is_none();
        let matched_steps = |difference: &Option<Difference>| match difference {
            None => usize::MAX,
            Some(difference) => difference.step.unwrap_or(usize::MAX - 1),
        };
        if best
            .as_ref()
            .is_none_or(|b| matched_steps(&difference) > matched_steps(&b.difference))
        {
            best = Some(BranchMatch {
                simulated: found,
                difference,
                other_branch: branches > 1,
                branches,
                truncated: false,
            });
        }
        if let Some(best) = &mut best {
            best.branches = branches;
            best.truncated = branches >= MAX_BRANCHES && next.is_some();
        }
        match next.filter(|_| !is_same && branches < MAX_BRANCHES) {
            Some(next) => choices = next,
            None => break,
        }
    }
    // The loop runs at least once.
    best.ok_or_else(|| unreachable!("no branch was tried"))
}

/// Returns the decision list for the next run, by advancing the last decision that has an untried
/// alternative.
fn next_choices(decisions: &[Decision]) -> Option<Vec<u16>> {
    let at = decisions
        .iter()
        .rposition(|d| d.taken + 1 < d.alternatives)?;
    let mut choices: Vec<u16> = decisions[..=at].iter().map(|d| d.taken).collect();
    choices[at] += 1;
    Some(choices)
}
