//! States the assumptions under which a supervised program was explored.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rowlock_explorer::Cutoff;
use rowlock_model::note::{Note, Setting};
use rowlock_model::program::VirtualTime;
use rowlock_program::{Denial, Instance};

use super::recording::{Recording, Sharing};

/// The use of the network by all runs of a program that Rowlock has denied or not scheduled.
#[derive(Clone, Default)]
pub(super) struct Denials(Arc<Mutex<NetworkLog>>);

#[derive(Default)]
struct NetworkLog {
    /// The first denied connection, or else the first denied attempt.
    denial: Option<Denial>,
    /// The addresses of the services that were used without being scheduled.
    unscheduled: BTreeSet<String>,
}

impl Denials {
    fn log(&self) -> MutexGuard<'_, NetworkLog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, instance: &Instance) {
        let mut log = self.log();
        let all = log.denial.take().into_iter().chain(instance.denials());
        log.denial = all.min_by_key(|denial| !denial.is_connection());
        log.unscheduled.extend(instance.unscheduled_services());
    }

    /// Returns why the search is incomplete, given the reason that the recording shows. A denied
    /// connection or an unscheduled service comes first, because it is the likely cause of that.
    pub(super) fn explain(&self, name: &str, cutoff: Option<Cutoff>) -> Option<Cutoff> {
        let log = self.log();
        if let Some(denial) = log.denial.as_ref().filter(|denial| denial.is_connection()) {
            return Some(describe_denial(name, denial));
        }
        if log.unscheduled.is_empty() {
            return cutoff;
        }
        let addresses = Vec::from_iter(log.unscheduled.iter().cloned()).join(", ");
        let reason = format!("`{name}` used a service that Rowlock does not schedule: {addresses}");
        let scheduled = "only plain HTTP calls to a loopback address are explored; for those, ";
        Some(
            Cutoff::new(&reason).notes([
                Note::hint(scheduled).setting(Setting::AllowService, ""),
                Note::hint("if the service cannot affect the result, ")
                    .setting(Setting::IgnoreService, ""),
            ]),
        )
    }

    /// Returns a note if the program was denied access to the network.
    pub(super) fn note(&self, name: &str) -> Option<Note> {
        let denial = self.log().denial.clone()?;
        Some(advise(&format!("`{name}` {denial}; "), &denial))
    }
}

/// Explains why a history is not followed beyond a denial.
pub(super) fn describe_denial(name: &str, denial: &Denial) -> Cutoff {
    let subject = if denial.is_lookup() {
        ", a name server"
    } else {
        ""
    };
    Cutoff::new(&format!("`{name}` {denial}{subject}")).notes([advise("", denial)])
}

fn advise(start: &str, denial: &Denial) -> Note {
    match denial.is_function() {
        true => Note::assumption(format!("{start}{}", denial.advice())),
        false => Note::assumption(format!(
            "{start}use the DATABASE_URL that Rowlock sets; for another service, "
        ))
        .setting(
            Setting::AllowService,
            ", or if it cannot affect the result, ",
        )
        .setting(Setting::IgnoreService, ""),
    }
}

/// Returns whether the program has acted on a virtual timer. A timer that is merely set says
/// nothing, because most runtimes and drivers have some.
pub(super) fn has_timers(recording: &Recording) -> bool {
    (recording.steps()).any(|step| step.behavior.waking.micros() > 0)
}

/// Returns the notes for a verdict without a violation.
pub(super) fn notes(name: &str, recording: &Recording) -> Vec<Note> {
    let mut notes = Vec::from_iter(recording.denials.note(name));
    let mode = recording.supervision.virtual_time;
    let note = |text: &str| Note::assumption(format!("`{name}` {text}"));
    let idle = format!(
        "was taken to be finished once it had only repeated itself for {:?}, even in the middle \
         of a job, and no later timer fired; to change that, ",
        recording.supervision.idle_after
    );
    let idle_micros = recording.supervision.idle_after.as_micros();
    let has_longer_sleep = (recording.steps())
        .any(|step| u128::from(step.behavior.waking.micros().unsigned_abs()) > idle_micros);
    let has_polled = recording.steps().any(|step| step.repetition.is_polling());
    let has_timers = has_timers(recording);
    let assumptions = [
        (
            recording.has_idled,
            note(&idle).setting(Setting::IdleAfter, ""),
        ),
        (
            recording.has_idled && has_longer_sleep,
            note(
                "has a sleep that is longer than that, so an instance that polls may have stopped \
                 before another woke up; to explore their race, ",
            )
            .setting(Setting::IdleAfter, " above that sleep"),
        ),
        (
            recording.has_idled_busy,
            note(
                "was still changing rows, reporting events, sending new values or being notified \
                 when it was taken to be finished; the effects of further rounds were not explored",
            ),
        ),
        (
            has_polled,
            note(
                "got its replies in one order while it repeated itself, and no sleep ended out of \
                 turn while all processes did so",
            ),
        ),
        (
            has_timers && mode == VirtualTime::Timers,
            note(
                "saw time pass only in its own sleeps, and none of its timers fired while it \
                 awaited a reply; to explore both, ",
            )
            .setting(Setting::FullVirtualTime, ""),
        ),
        (
            has_timers && mode == VirtualTime::WallClock,
            note(
                "saw monotonic time pass only in sleeps that ran to their end, and no timer fire \
                 while it awaited a reply; to explore both, ",
            )
            .setting(Setting::FullVirtualTime, ""),
        ),
        (
            has_timers && mode == VirtualTime::Full,
            note(
                "had timers without a visible effect fire only when it next ran, and others fire \
                 while it awaited a reply only within ",
            )
            .setting(Setting::ClockBound, ""),
        ),
        (
            recording.has_sharing(|sharing| matches!(sharing, Sharing::Concrete(_))),
            note(
                "sends times as numbers or values derived from them; those were a few milliseconds \
                 ahead of the server's clock",
            ),
        ),
    ];
    let applicable = assumptions.into_iter().filter(|(applies, _)| *applies);
    notes.extend(applicable.map(|(_, note)| note));
    notes
}
