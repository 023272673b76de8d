//! Chooses the step that the player shows first, and the steps that the timeline collapses.

use std::ops::RangeInclusive;

use super::{Run, RunKind, Step};
use crate::explain::wait_cycle;

/// Returns the number of the step that the player shows first. In order of preference, this is the
/// step that completes the cycle of a deadlock, the first blamed read, the last step that is part
/// of the violation, or the last step. A pinned schedule opens at step 0, its initial state.
pub(super) fn opening_step(run: &Run) -> usize {
    if run.kind == RunKind::Pinned {
        return 0;
    }
    let last_relevant = run.steps.iter().rposition(|step| step.is_relevant);
    deadlock_step(run)
        .or(run.blame.first().map(|blame| blame.check.event + 1))
        .or(last_relevant.map(|at| at + 1))
        .unwrap_or(run.steps.len())
}

/// Returns the step that closes the last wait-for cycle that is part of the violation or ends the
/// run. A deadlock from which the program recovers can be unrelated to the violation.
fn deadlock_step(run: &Run) -> Option<usize> {
    let states = &run.trace.as_ref()?.states;
    let has_cycle = |number: usize| {
        states
            .get(number)
            .is_some_and(|s| !wait_cycle(&s.waits).is_empty())
    };
    let is_decisive = |&number: &usize| {
        number >= run.steps.len() || run.steps.get(number - 1).is_some_and(|s| s.is_relevant)
    };
    let cycles = spans(run, |number, _| has_cycle(number));
    // The step after the last state with the cycle aborts the victim.
    let cycle = cycles
        .iter()
        .rfind(|c| (*c.start()..=c.end() + 1).any(|n| is_decisive(&n)))?;
    Some(*cycle.start())
}

/// Returns the ranges of step numbers that the timeline collapses, because those steps are not part
/// of the violation. The opening step, and steps at which a real server disagreed, stay visible.
/// Nothing is collapsed if no step is marked as relevant, because any step may then matter.
pub(super) fn folds(run: &Run) -> Vec<RangeInclusive<usize>> {
    if run.kind == RunKind::Pinned || !run.steps.iter().any(|step| step.is_relevant) {
        return Vec::new();
    }
    let opening = opening_step(run);
    let mut folds = spans(run, |number, step| {
        let mut real = step.actions.iter().flat_map(|action| &action.real);
        !step.is_relevant && number != opening && real.all(|real| real.matches)
    });
    folds.retain(|fold| !fold.clone().all(|number| run.steps[number - 1].is_hidden()));
    folds
}

/// Returns the longest ranges of step numbers in which every step satisfies `includes`.
fn spans(run: &Run, includes: impl Fn(usize, &Step) -> bool) -> Vec<RangeInclusive<usize>> {
    let steps = (1..).zip(&run.steps).filter(|(n, step)| includes(*n, step));
    let numbers: Vec<usize> = steps.map(|(number, _)| number).collect();
    let chunks = numbers.chunk_by(|a, b| a + 1 == *b);
    chunks.map(|c| c[0]..=c[c.len() - 1]).collect()
}
