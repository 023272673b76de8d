//! Tries the *lockstep* schedule before any other. In it, the processes alternate after every step.
//!
//! With identical requests, every process then reads before any other writes, which exposes most of
//! their races. Finding a race early matters for external programs, which must be started again for
//! each new sequence of replies.

use rowlock_engine::database::Footprint;
use rowlock_model::schedule::Choice;
use rowlock_model::verdict::Exploration;

use crate::error::ExploreError;
use crate::explorer::ActiveExploration;
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort};

const STEPS_MAX: usize = 2_000;

/// The number of steps up to which a violating lockstep schedule is not reported. For such a short
/// run, the exhaustive search can be expected to find a smaller counterexample.
const SHORT_SCHEDULE: usize = 60;

/// A step that was executed: its choice, the index of its process if it has one, and the objects
/// that it read and wrote.
type Taken = (Choice, Option<usize>, Footprint);

impl ActiveExploration {
    /// Runs external programs in lockstep, so that they alternate after every step. If that
    /// violates a property and takes more than `SHORT_SCHEDULE` steps, returns it as the result of
    /// the whole exploration. Otherwise returns `None`, and the caller runs the exhaustive search.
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
            // The search that follows is interrupted too, and reports the limit.
            Err(PathAbort::Error(ExploreError::Interrupted(_))) => return Ok(None),
            Err(PathAbort::Error(error)) => return Err(error),
            // The search that follows finds a violation or an unsupported feature again.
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

    pub(super) fn run_lockstep(&mut self, taken: &mut Vec<Taken>) -> Result<(), PathAbort> {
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
/// read. Conflicts on the clock are ignored, because nearly all steps have one and it rarely
/// matters. The caller must therefore check that the new order still violates the property.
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
