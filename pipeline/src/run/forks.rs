//! Lets a check [fork](rowlock_program::forks) its programs, and repeats it if its result could be due to that.
//!
//! A search compares each run with the earlier ones, of which the first are real starts. If a fork differs from those,
//! the whole check is repeated with real starts. If a search has forked and then blames the programs, only the searches
//! get real starts in the repetition, because the episodes have witnesses of their own.

use rowlock_model::leftover::LeftoverKind;
use rowlock_program::forks::{Forks, Purpose, Reach};

use super::Attempt;
use super::slow_services::is_failure;
use crate::saved_order::Finder;
use crate::{IncompleteReason, Verdict};

/// Returns the result of `search`, or of its repetition with real starts.
pub(super) fn search_with_forks<E>(
    mut search: impl FnMut() -> Result<Attempt, E>,
) -> Result<Attempt, E> {
    let mut reach = Reach::allowed();
    loop {
        // Each repetition discards the earlier preludes and counts, so that it is charged the same steps.
        let forks = Forks::new(reach);
        let _entered = forks.enter(Purpose::Search);
        let mut attempt = search()?;
        refute_if_different(&attempt);
        reach = if forks.are_refuted() {
            Reach::Nowhere
        } else if needs_real_starts(&attempt) {
            Reach::Episodes
        } else {
            restrict_scope(&mut attempt, &forks);
            return Ok(attempt);
        };
    }
}

/// States in the scope of `attempt` that its episodes have tried only a few orders of the sets in a Python worker.
fn restrict_scope(attempt: &mut Attempt, forks: &Forks) {
    if let Some(count) = forks.secrets_per_process()
        && let Some(found) = attempt.found_mut()
        && found.verdict.violation().is_none()
    {
        let clause = format!("{count} hash seeds per Python worker in the random runs");
        found.scope.omissions.insert(clause);
    }
}

/// Returns the forks of this check, if a search has made one.
fn forks_of_search() -> Option<Forks> {
    Forks::current().filter(|forks| forks.in_searches().has_forked())
}

/// Refutes the forks of a `search` in which two runs of a program have differed.
fn refute_if_different(search: &Attempt) {
    let mut leftovers = search.found().into_iter().flat_map(|it| &it.leftovers);
    let has_differed = leftovers.any(|it| it.kind == LeftoverKind::Nondeterministic);
    if let Some(forks) = forks_of_search().filter(|_| has_differed) {
        forks.refute();
    }
}

/// Returns whether the check is going to be repeated because of its latest `search`, so that no further stage should run.
pub(crate) fn must_repeat(search: &Attempt) -> bool {
    refute_if_different(search);
    let has_violation = search
        .found()
        .is_some_and(|it| it.verdict.violation().is_some());
    forks_of_search().is_some_and(|forks| has_violation || forks.are_refuted())
}

/// Returns whether `attempt` is a failure of the programs that comes from a search with forks.
fn needs_real_starts(attempt: &Attempt) -> bool {
    let finder = Finder::read(&attempt.conditions);
    forks_of_search().is_some()
        && blames_programs(attempt)
        && !matches!(finder, Ok(Finder::Episodes { .. }))
}

/// Returns whether a result is a failure, or is incomplete because of something that a program has done.
fn blames_programs(attempt: &Attempt) -> bool {
    let mut reason = match attempt.found().map(|found| &found.verdict) {
        Some(Verdict::Incomplete(reason)) => Some(reason),
        _ => None,
    };
    while let Some(IncompleteReason::At { cause, .. }) = reason {
        reason = Some(cause);
    }
    is_failure(attempt) || matches!(reason, Some(IncompleteReason::Program(_)))
}
