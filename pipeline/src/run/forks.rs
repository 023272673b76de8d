//! Lets a check [fork](rowlock_program::forks) its programs, and repeats it if its result could be due to that.
//!
//! A search compares each run with the earlier ones, of which the first are real starts. If it has forked and then blames
//! the programs, even for a difference between their runs, it is repeated with real starts. The episodes have
//! cheaper witnesses of their own, and the whole check is repeated if one of those disagrees.

use rowlock_program::forks::{Forks, Purpose};

use super::Attempt;
use super::slow_services::is_failure;
use crate::saved_order::Finder;
use crate::{IncompleteReason, Verdict};

/// Returns the result of `search`, or of its repetition with real starts.
pub(super) fn search_with_forks<E>(
    mut search: impl FnMut() -> Result<Attempt, E>,
) -> Result<Attempt, E> {
    let mut may_searches_fork = Forks::are_allowed();
    let mut is_refuted = !may_searches_fork;
    loop {
        // Each repetition begins anew, so that it gets the same steps for its budget.
        let forks = Forks::default();
        forks.in_searches().set(may_searches_fork);
        if is_refuted {
            forks.refute();
        }
        let _entered = forks.enter(Purpose::Search);
        let attempt = search()?;
        if forks.are_refuted() == is_refuted && !needs_real_starts(&attempt) {
            return Ok(attempt);
        }
        may_searches_fork = false;
        is_refuted = forks.are_refuted();
    }
}

/// Returns whether `attempt` blames the programs for what a search has seen, although that search has forked them.
pub(crate) fn needs_real_starts(attempt: &Attempt) -> bool {
    Forks::current().is_some_and(|forks| forks.in_searches().has_forked())
        && blames_programs(attempt)
        && !matches!(
            Finder::read(&attempt.conditions),
            Ok(Finder::Episodes { .. })
        )
}

/// Returns whether a result is a failure, or is incomplete because of something that a program has done.
pub(crate) fn blames_programs(attempt: &Attempt) -> bool {
    let mut reason = match attempt.found().map(|found| &found.verdict) {
        Some(Verdict::Incomplete(reason)) => Some(reason),
        _ => None,
    };
    while let Some(IncompleteReason::At { cause, .. }) = reason {
        reason = Some(cause);
    }
    is_failure(attempt) || matches!(reason, Some(IncompleteReason::Program(_)))
}
