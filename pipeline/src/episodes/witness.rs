//! Checks with real starts what episodes have seen of [forked](rowlock_program::forks) workers.
//!
//! The episodes fork only after a short series has had the same histories with and without forks. Each violation is then
//! repeated with real starts. The runs of this module are not charged, so a check takes the same steps without them.

use std::ops::ControlFlow;

use rowlock_engine::interrupt;
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_program::forks::Forks;

use super::series::{Finished, Runner, Task, TaskLimits, is_decisive};
use crate::run::forks::blames_programs;
use crate::saved_order::Finder;
use crate::simulation::attempt::Attempt;
use crate::simulation::{CaseOutcome, meter};

/// Turns forks on for the episodes, if `task` has the same histories with them as with real starts. `real` is its
/// result with real starts and a transcript, if it has already run.
pub(super) fn compare(runner: &Runner<'_>, task: &Task, real: Option<&Finished>) {
    let Some(forks) = Forks::current().filter(|it| it.have_candidate() && !it.are_refuted()) else {
        return;
    };
    let _uncounted = meter::uncounted();
    let play = || {
        let mut task = task.clone();
        task.profile.request_transcripts();
        task.limits = TaskLimits {
            shrinking: 0,
            ..task.limits
        };
        runner.run(task, &mut |_| ControlFlow::Continue(()), &|_| 0)
    };
    let transcript = |finished: &Finished| {
        let transcript = finished.profile.clone().take_transcript();
        transcript.filter(|_| !is_decisive(&finished.attempt))
    };
    forks.in_episodes().set(false);
    let Some(expected) = real.map_or_else(|| transcript(&play()), transcript) else {
        return;
    };
    forks.in_episodes().set(true);
    if transcript(&play()) != Some(expected) {
        forks.in_episodes().set(false);
        if forks.in_searches().has_forked() && !interrupt::is_pending() {
            forks.refute();
        }
    }
}

/// Withdraws the result of a series if the check has to be repeated with real starts, which ends the episodes. That is
/// so if the series blames forked workers, and real starts do not show the same.
pub(super) fn confirm(runner: &Runner<'_>, attempt: &mut Attempt) {
    let Some(forks) = Forks::current() else {
        return;
    };
    let has_forked = forks.in_episodes().has_forked();
    // A violation stands if a limit interrupts its witness, because a known bug must not be withheld.
    if has_forked
        && blames_programs(attempt)
        && !recurs(runner, attempt)
        && !interrupt::is_pending()
    {
        forks.refute();
    }
    if forks.are_refuted() && (has_forked || forks.in_searches().has_forked()) {
        let verdict =
            Verdict::stopped("a forked worker may have behaved differently from a real start");
        *attempt =
            CaseOutcome::Done(Exploration::new(verdict, Scope::default()), Vec::new()).into();
    }
}

/// Returns whether `attempt` has a counterexample that violates the same property with real starts.
fn recurs(runner: &Runner<'_>, attempt: &Attempt) -> bool {
    let Ok(Finder::Episodes {
        episodes,
        sends_pings,
        ..
    }) = Finder::read(&attempt.conditions)
    else {
        return false;
    };
    let property = |attempt: &Attempt| Some(attempt.found()?.verdict.violation()?.property.clone());
    let _uncounted = meter::uncounted();
    property(&runner.repeat(&episodes, sends_pings, None)) == property(attempt)
}
