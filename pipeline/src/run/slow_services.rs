//! Repeats a search whose failure may be due to a service that is slow in real time.
//!
//! The module [`patience`](rowlock_program::driver::patience) explains the doubt, and the control that settles it.

use std::sync::{PoisonError, RwLock};

use rowlock_program::driver::patience::{Control, LONGEST_WAIT, early_timers};
use rowlock_scenarios::scenario::Body;

use super::{Attempt, Case, CaseOutcome};
use crate::{Note, Verdict};

/// A control affects all programs of this process, so it runs while no other case with services is searched.
static SEARCHES: RwLock<()> = RwLock::new(());

/// Returns the result of `search`. If that is a failure, and a timer has fired while a service may have owed a
/// response, returns the result of a repetition that waits for such responses instead. Each search may
/// [fork](super::forks) its programs.
pub(super) fn search_with_control<E>(
    case: &Case,
    mut search: impl FnMut() -> Result<Attempt, E>,
) -> Result<Attempt, E> {
    let mut search = || super::forks::search_with_forks(&mut search);
    if !may_use_services(case) {
        return search();
    }
    let shared = SEARCHES.read().unwrap_or_else(PoisonError::into_inner);
    let earlier = early_timers();
    let attempt = search()?;
    if early_timers() == earlier || !is_failure(&attempt) {
        return Ok(attempt);
    }
    drop(shared);
    let _alone = SEARCHES.write().unwrap_or_else(PoisonError::into_inner);
    let control = Control::begin();
    loop {
        let waited = control.waited();
        let mut attempt = search()?;
        if is_failure(&attempt) {
            if control.has_given_up() {
                note_silence(&mut attempt);
            }
            return Ok(attempt);
        }
        // A wait can make a run on a server exceed its time limit. The next search may not need that wait.
        if control.waited() == waited {
            return Ok(attempt);
        }
    }
}

/// Says that a failure assumes that a service never responds.
fn note_silence(attempt: &mut Attempt) {
    if let CaseOutcome::Done(found, notes) = &mut attempt.outcome {
        let note = Note::assumption(format!(
            "a service had not responded within {} seconds, so Rowlock fired the program's timers; if \
             the program was waiting for a later response, use a stub that responds at once",
            LONGEST_WAIT.as_secs()
        ));
        found.notes.push(note.clone());
        notes.push(note);
    }
}

fn may_use_services(case: &Case) -> bool {
    case.processes.iter().any(|process| match &process.body {
        Body::External(program) => {
            program.supervision.allow_network
                || !program.services.allowed.is_empty()
                || !program.services.trusted.is_empty()
        }
        _ => false,
    })
}

/// Returns whether a result blames the programs. They may also have timed out before they reached their subject.
pub(super) fn is_failure(attempt: &Attempt) -> bool {
    match &attempt.outcome {
        CaseOutcome::Done(found, _) => {
            found.violations().next().is_some() || matches!(found.verdict, Verdict::Vacuous(_))
        }
        CaseOutcome::Invalid(_) => true,
        CaseOutcome::Unsupported(_) | CaseOutcome::Internal(_) => false,
    }
}
