//! Whether the simulator allows what a server did.
//!
//! Where a server leaves the order open (which of several waiters goes on first, whose deadlock check
//! fires first), a schedule has several outcomes. A run on a simulated stage follows a list of
//! decisions; all lists are tried, until one run shows what the server showed.

use super::mirror::{Difference, first_difference};
use super::{Replay, ReplayError, ReplaySource, run};
use crate::harness::{Decision, Harness};

/// How many runs of the simulator one run of a server is compared with at most.
const MAX_BRANCHES: u32 = 2_000;

/// What the simulator says to a run of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BranchMatch {
    /// The simulated run that is the same; if there is none, the one that is the same for longest.
    pub simulated: Replay,
    /// Where it differs.
    pub difference: Option<Difference>,
    /// Whether it takes another branch than the simulator does by itself.
    pub other_branch: bool,
    /// How many branches were tried.
    pub branches: u32,
    /// Not all were tried, because there are too many.
    pub truncated: bool,
}

/// Looks for a branch of the simulator that shows what a run of a server shows. A run that was ended
/// at a difference is compared as far as it goes.
///
/// # Errors
/// The simulated stage failed, or the schedule cannot be run there.
pub fn find_matching_branch(
    simulated: &mut dyn Harness,
    script: ReplaySource<'_>,
    live: &Replay,
    whole: bool,
) -> Result<BranchMatch, ReplayError> {
    let mut choices: Vec<u16> = Vec::new();
    let mut best: Option<BranchMatch> = None;
    for branches in 1.. {
        simulated.set_decisions(&choices);
        let found = run(simulated, script, false);
        let decisions = simulated.decisions();
        simulated.set_decisions(&[]);
        let next = next_choices(&decisions);
        let mut found = match (found, &next) {
            (Ok(found), _) => found,
            // The schedule cannot be run to its end in this branch; another may do.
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

/// The decisions of the next run: the last one that has a way left takes it.
fn next_choices(decisions: &[Decision]) -> Option<Vec<u16>> {
    let at = decisions
        .iter()
        .rposition(|d| d.taken + 1 < d.alternatives)?;
    let mut choices: Vec<u16> = decisions[..=at].iter().map(|d| d.taken).collect();
    choices[at] += 1;
    Some(choices)
}
