//! Shrinks counterexamples. Schedules are compared by the number of faults, then clock advances,
//! then context switches, then events. Ties are broken by the order of choices, so that the same
//! bug gives the same schedule.
//!
//! Shrinking applies to counterexamples from random or bounded searches; the graph search finds the
//! smallest one directly. Runs of events are removed as long as the same property fails (ddmin).
//! Events are then moved next to others of their process, or swapped with their neighbors, as long
//! as that makes the schedule smaller.

use rowlock_model::Property;
use rowlock_model::schedule::Choice;

use crate::error::ExploreError;
use crate::property::check::PropertyChecker;
use crate::state::choices::is_fault;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::graph::PackedChoice;

/// The maximum number of candidate schedules to run.
const ATTEMPTS_MAX: u32 = 20_000;

/// The key by which schedules are compared while a counterexample is shrunk: the numbers of faults,
/// clock advances, switches between processes and steps, and finally the choices themselves to
/// break ties.
type Cost = (usize, usize, usize, usize, Vec<PackedChoice>);

impl GlobalState {
    /// Replaces `best` with smaller and smaller schedules that still violate `property`. Even if
    /// this returns an error, `best` is a schedule that violates the property.
    pub(crate) fn shrink(
        &mut self,
        checks: &mut PropertyChecker,
        best: &mut Vec<Choice>,
        property: &Property,
    ) -> Result<(), ExploreError> {
        let mut attempts = ATTEMPTS_MAX;
        loop {
            let before = self.cost(best);
            self.remove_events(checks, best, property, &mut attempts)?;
            self.rearrange(checks, best, property, &mut attempts)?;
            if self.cost(best) >= before || attempts == 0 {
                return Ok(());
            }
        }
    }

    pub(crate) fn cost(&self, path: &[Choice]) -> Cost {
        let faults = path.iter().filter(|choice| is_fault(**choice)).count();
        let advances = path.iter().filter(|c| matches!(c, Choice::Advance(_)));
        let workers: Vec<usize> = path
            .iter()
            .filter(|choice| {
                matches!(
                    choice.uninterrupted(),
                    Choice::Step(..)
                        | Choice::LoseConnection(..)
                        | Choice::Cancel(..)
                        | Choice::Continue(_)
                )
            })
            .filter_map(|choice| self.process_of(*choice))
            .collect();
        let switches = workers.windows(2).filter(|pair| pair[0] != pair[1]).count();
        let order = path
            .iter()
            .map(|choice| PackedChoice::from(*choice))
            .collect();
        (faults, advances.count(), switches, path.len(), order)
    }

    /// Shrinks a counterexample by trying to remove blocks of consecutive events, from long blocks
    /// down to single events.
    fn remove_events(
        &mut self,
        checks: &mut PropertyChecker,
        best: &mut Vec<Choice>,
        property: &Property,
        attempts: &mut u32,
    ) -> Result<(), ExploreError> {
        let mut size = best.len().div_ceil(2);
        while size > 0 {
            let mut at = 0;
            while at < best.len() {
                let mut shorter = best.clone();
                shorter.drain(at..(at + size).min(best.len()));
                if !self.try_candidate(checks, best, &shorter, property, attempts)? {
                    at += size;
                }
            }
            size /= 2;
        }
        Ok(())
    }

    /// Tries to move each event next to another of its process, or one position earlier.
    fn rearrange(
        &mut self,
        checks: &mut PropertyChecker,
        best: &mut Vec<Choice>,
        property: &Property,
        attempts: &mut u32,
    ) -> Result<(), ExploreError> {
        let mut at = 1;
        while at < best.len() {
            ExploreError::count_step()?;
            let process = self.process_of(best[at]);
            let same = |other: &Choice| self.process_of(*other) == process;
            let mut positions: Vec<usize> = Vec::new();
            positions.extend(best[..at].iter().rposition(same).map(|before| before + 1));
            positions.push(at - 1);
            positions.extend(best[at + 1..].iter().position(same).map(|next| at + next));
            let mut moved = false;
            for position in positions {
                if position == at {
                    continue;
                }
                let mut other = best.clone();
                let event = other.remove(at);
                other.insert(position.min(other.len()), event);
                if self.cost(&other) < self.cost(best)
                    && self.try_candidate(checks, best, &other, property, attempts)?
                {
                    moved = true;
                    break;
                }
            }
            at = if moved { 1 } else { at + 1 };
        }
        Ok(())
    }

    /// Runs the schedule `other`, skipping the choices that are not enabled. If that run also
    /// violates `property` and is smaller than `best`, it replaces `best`. Returns whether it did.
    /// Each call uses up one of `attempts`, and does nothing if none is left.
    fn try_candidate(
        &mut self,
        checks: &mut PropertyChecker,
        best: &mut Vec<Choice>,
        other: &[Choice],
        property: &Property,
        attempts: &mut u32,
    ) -> Result<bool, ExploreError> {
        let Some(remaining) = attempts.checked_sub(1) else {
            return Ok(false);
        };
        *attempts = remaining;
        let Some(taken) = self.run_candidate(checks, other, property)? else {
            return Ok(false);
        };
        let smaller = self.cost(&taken) < self.cost(best);
        if smaller {
            *best = taken;
        }
        Ok(smaller)
    }

    /// Runs `path`, skipping choices that are not enabled. Returns the choices that ran if
    /// `property` is violated.
    fn run_candidate(
        &mut self,
        checks: &mut PropertyChecker,
        path: &[Choice],
        property: &Property,
    ) -> Result<Option<Vec<Choice>>, ExploreError> {
        self.learn_wanted_jumps()?;
        let mark = self.mark();
        let mut taken = Vec::new();
        let mut enabled = Vec::new();
        let mut abort = checks.check_state(self).err();
        for choice in path {
            if abort.is_some() {
                break;
            }
            enabled.clear();
            self.choices(&mut enabled);
            if enabled.contains(choice) {
                taken.push(*choice);
                let committed = self.db.committed_version();
                abort = self
                    .apply(*choice)
                    .err()
                    .or_else(|| checks.check_after_step(self, Some(committed)).err());
            }
        }
        if abort.is_none() {
            enabled.clear();
            let work = self.choices(&mut enabled);
            if !work && !GlobalState::may_advance(&enabled) {
                abort = checks.check_terminal(self).err();
            }
        }
        self.undo_to(mark);
        match abort {
            None if self.wanted_jump().is_some() => self.run_candidate(checks, path, property),
            Some(PathAbort::Error(error)) => Err(error),
            Some(PathAbort::Violation {
                property: found, ..
            }) if found == *property => Ok(Some(taken)),
            _ => Ok(None),
        }
    }
}
