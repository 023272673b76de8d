//! Tries the schedule in which the processes take one step each in turn, before any other.
//!
//! That schedule has every process read before any other writes, so it shows most races of identical
//! requests. It matters for external programs, which must run again for each new history.

use rowlock_engine::database::Footprint;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Exploration;

use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort};

const STEPS_MAX: usize = 2_000;

/// The length up to which a schedule is short enough to search for the smallest one instead.
const SHORT_SCHEDULE: usize = 60;

/// A choice with its process and its footprint.
type Taken = (Choice, Option<usize>, Footprint);

impl ActiveExploration {
    /// Returns the result of the exploration if the schedule is long and violates a property.
    pub(super) fn try_lockstep(&mut self) -> Result<Option<Exploration>, ExploreError> {
        if !self.global.config.has_programs {
            return Ok(None);
        }
        self.global.learn_wanted_jumps()?;
        let mark = self.global.mark();
        let observed = self.global.observation_count();
        let mut taken = Vec::new();
        self.global.config.tracks_footprints = true;
        let result = self.run_lockstep(&mut taken);
        self.global.config.tracks_footprints = false;
        self.global.undo_to(mark);
        let finding = match result {
            _ if self.global.observation_count() != observed => return self.try_lockstep(),
            Err(PathAbort::Violation { finding, .. }) if taken.len() > SHORT_SCHEDULE => finding,
            // The search stops at once, and says why.
            Err(PathAbort::Error(ExploreError::Interrupted(_))) => return Ok(None),
            Err(PathAbort::Error(error)) => return Err(error),
            // The search finds it again.
            Ok(()) | Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => {
                return Ok(None);
            }
        };
        let mut path = group_by_process(&taken);
        let replayed = self.seeking(finding.clone(), |run| {
            run.global.replay(&mut run.checks, &path)
        });
        if !replayed.is_ok_and(|replayed| replayed.violation.is_some()) {
            path = taken.iter().map(|(choice, ..)| *choice).collect();
        }
        let mut counts = self.counts();
        counts.states = path.len() as u64 + 1;
        counts.transitions = path.len() as u64;
        let verdict = self
            .seeking(finding, |run| run.counterexample(&path))?
            .into();
        Ok(Some(self.exploration(verdict, counts)))
    }

    fn run_lockstep(&mut self, taken: &mut Vec<Taken>) -> Result<(), PathAbort> {
        let global = &mut self.global;
        let checks = &mut self.checks;
        checks.check_state(global)?;
        while taken.len() < STEPS_MAX {
            let mut enabled = Vec::new();
            let has_work = global.choices(&mut enabled);
            if !has_work && !GlobalState::may_advance(&enabled) {
                return checks.check_terminal(global).map(drop);
            }
            enabled.retain(|c| is_work(*c) || (!has_work && matches!(c, Choice::Advance(_))));
            let last_turn = |choice: &Choice| {
                let process = global.process_of(*choice);
                taken.iter().rposition(|(_, other, _)| *other == process)
            };
            let Some(choice) = enabled.into_iter().min_by_key(last_turn) else {
                break;
            };
            let process = global.process_of(choice);
            let committed = global.db.committed_version();
            let applied = global.apply(choice);
            taken.push((choice, process, global.take_footprint()));
            applied?;
            checks.check_after_step(global, Some(committed))?;
        }
        Ok(())
    }
}

/// Reorders independent steps so that each process runs for as long as possible, which is easier to
/// read. The clock conflicts with nearly everything but rarely matters, so the result must be checked.
fn group_by_process(taken: &[Taken]) -> Vec<Choice> {
    let own = |objects: &[u64]| {
        let own = objects.iter().filter(|id| **id >= Footprint::SHARED_BELOW);
        own.copied().collect()
    };
    let reduce = |(choice, process, footprint): &Taken| {
        let reads = own(&footprint.reads);
        let writes = own(&footprint.writes);
        (*choice, *process, Footprint { reads, writes })
    };
    let mut remaining: Vec<Taken> = taken.iter().map(reduce).collect();
    let mut path = Vec::new();
    let mut current = None;
    while !remaining.is_empty() {
        let next = remaining.iter().position(|(_, p, _)| *p == current);
        let is_free = |at: &usize| {
            let commutes =
                |(_, p, other): &Taken| p.is_some() && !other.conflicts(&remaining[*at].2);
            current.is_some() && remaining[..*at].iter().all(commutes)
        };
        let (choice, process, _) = remaining.remove(next.filter(is_free).unwrap_or(0));
        path.push(choice);
        current = process;
    }
    path
}
