//! Keeps the result of the episodes from depending on [forked](rowlock_program::forks) workers.
//!
//! The episodes fork only after a short series has had the same histories with and without forks. A series with forks
//! is [tentative](rowlock_episodes::Series::is_tentative): it counts only if it passes, and is otherwise repeated with
//! real starts. Every violation is therefore found, shrunk and explained with real starts. Only the series that count
//! are charged, so a check takes the same steps without forks.

use std::ops::ControlFlow;

use rowlock_engine::interrupt;
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::work::{self, Allowance};
use rowlock_program::forks::Forks;
use rowlock_program::gauge::Gauge;

use super::series::{Finished, Runner, Task, is_decisive};
use crate::simulation::{CaseOutcome, meter};

fn transcript(finished: &Finished) -> String {
    let transcript = finished.profile.clone().take_transcript();
    transcript.unwrap_or_default()
}

/// Returns whether the episodes may fork, because `task` passes with the same histories with forks and with real
/// starts. `real` is its result with real starts and a transcript, if it has already run.
pub(super) fn compare(runner: &Runner<'_>, task: &Task, real: Option<&Finished>) -> bool {
    let Some(forks) = Forks::current().filter(Forks::have_candidate) else {
        return false;
    };
    let _uncounted = meter::uncounted();
    let passing_runs = |it: &Finished| (!is_decisive(&it.attempt)).then(|| transcript(it));
    let play = |may_fork| {
        let mut task = task.clone();
        task.series.is_tentative = true;
        task.profile.request_transcripts();
        forks.in_episodes().set(may_fork);
        passing_runs(&runner.run_once(task, &mut |_| ControlFlow::Continue(()), &|_| 0))
    };
    let Some(expected) = real.map_or_else(|| play(false), passing_runs) else {
        return false;
    };
    let is_same = play(true) == Some(expected);
    let has_forked = forks.in_episodes().has_forked();
    forks.in_episodes().set(is_same);
    if !is_same && has_forked && forks.in_searches().has_forked() && !interrupt::is_pending() {
        forks.refute();
    }
    let may_fork = is_same && has_forked;
    if may_fork {
        forks.adopt_for_episodes();
    }
    may_fork
}

/// Returns the result of `run` for `task`. If that is a tentative series which does not pass, returns the result of its
/// repetition with real starts instead.
pub(super) fn decide(mut task: Task, mut run: impl FnMut(Task) -> Finished) -> Finished {
    if !task.series.is_tentative {
        return run(task);
    }
    task.profile.request_transcripts();
    let uncharged = Allowance::extra(work::left());
    let forked = run(task.clone());
    drop(uncharged);
    if !is_decisive(&forked.attempt) {
        // The gauge has already counted these steps.
        let _uncounted = Gauge::default().attach();
        work::charge(forked.used);
        return forked;
    }
    task.series.is_tentative = false;
    let mut real = run(task);
    real.refutes_forks =
        !is_decisive(&real.attempt) && !continues(&transcript(&real), &transcript(&forked));
    real
}

/// Returns whether the transcript `whole` begins like `stopped`, whose last line only records where it was stopped.
fn continues(whole: &str, stopped: &str) -> bool {
    let before_last = stopped.trim_end().rsplit_once('\n');
    whole.starts_with(before_last.map_or("", |(start, _)| start))
}

/// Withdraws the result of a series if a fork has differed from a real start. That ends the episodes, and the whole
/// check is [repeated](crate::run::forks) with real starts.
pub(super) fn withdraw_if_refuted(finished: &mut Finished) {
    let Some(forks) = Forks::current() else {
        return;
    };
    if finished.refutes_forks {
        forks.refute();
    }
    if forks.are_refuted() {
        let verdict = Verdict::stopped("a forked worker has behaved differently from a real start");
        let found = Exploration::new(verdict, Scope::default());
        finished.attempt = CaseOutcome::Done(found, Vec::new()).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_line_of_a_stopped_series_may_differ() {
        assert!(continues("start\nclaim\nwait\n", "start\nclaim\ncut off\n"));
        assert!(!continues("start\nclaim\nwait\n", "start\nexit\ncut off\n"));
    }
}
