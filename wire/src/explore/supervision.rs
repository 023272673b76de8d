//! States the assumptions under which a supervised program was explored.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rowlock_explorer::Cutoff;
use rowlock_model::note::{Note, Setting};
use rowlock_model::scope::duration_text;
use rowlock_program::{DatabaseUse, Denial, Instance, SqliteFile};

use super::recording::{Recording, Sharing};
use super::waiting::may_be_late;

/// A log, shared by all runs of a program, of what it did outside the simulated database:
/// operations that the supervisor denied, services that it used without Rowlock scheduling the
/// calls, and files that it changed.
#[derive(Clone, Default)]
pub(super) struct Denials(Arc<Mutex<NetworkLog>>);

#[derive(Default)]
struct NetworkLog {
    /// The first denied operation that keeps a run from continuing, or else the first denied
    /// operation of any kind.
    denial: Option<Denial>,
    /// The addresses of the services that the program has used in a way whose order Rowlock cannot
    /// control, which is anything but a plain HTTP call.
    unscheduled: BTreeSet<String>,
    database: DatabaseUse,
    /// The first file that a run has changed.
    changed_file: Option<PathBuf>,
}

impl Denials {
    fn log(&self) -> MutexGuard<'_, NetworkLog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, instance: &Instance) {
        let mut log = self.log();
        let all = log.denial.take().into_iter().chain(instance.denials());
        log.denial = all.min_by_key(|denial| !denial.ends_run());
        log.unscheduled.extend(instance.unscheduled_services());
        log.changed_file = log.changed_file.take().or_else(|| instance.changed_file());
        log.database = instance.database_use().max(log.database.clone());
    }

    /// Returns why the search is incomplete, if it is. `cutoff` is the reason that the program's
    /// behavior shows, such as a hang. A denied connection, the use of a SQLite file or the use of
    /// an unscheduled service is returned instead, because it is the likely cause of that behavior.
    pub(super) fn explain(&self, name: &str, cutoff: Option<Cutoff>) -> Option<Cutoff> {
        let log = self.log();
        if let Some(denial) = log.denial.as_ref().filter(|denial| denial.ends_run()) {
            let cutoff = describe_denial(name, denial);
            return Some(match &log.database {
                DatabaseUse::OnlySqlite(file) => cutoff.hint(&format!(
                    "if it has no other database, it {file}; {}",
                    SqliteFile::ADVICE
                )),
                _ => cutoff,
            });
        }
        if let DatabaseUse::OnlySqlite(file) = &log.database {
            return Some(Cutoff::new(&format!("`{name}` {file}")).hint(SqliteFile::ADVICE));
        }
        if log.unscheduled.is_empty() {
            return cutoff;
        }
        let addresses = Vec::from_iter(log.unscheduled.iter().cloned()).join(", ");
        let reason =
            format!("`{name}` used a service whose calls Rowlock cannot reorder: {addresses}");
        let scheduled = "only plain HTTP calls to a loopback address are explored; for those, ";
        Some(
            Cutoff::new(&reason).notes([
                Note::hint(scheduled).setting(Setting::AllowService, ""),
                Note::hint("if the service cannot affect the result, ")
                    .setting(Setting::TrustService, ""),
            ]),
        )
    }

    /// Returns a note if the program has changed a file, which its other instances have not seen.
    pub(super) fn note_on_files(&self, name: &str) -> Option<Note> {
        let path = self.log().changed_file.clone()?;
        Some(Note::hint(format!(
            "`{name}` changes {}, and on the simulator each process has its own copy of the files; \
             if they share data or a lock through a file, this result may be wrong, so check on a \
             real server instead",
            path.display()
        )))
    }

    /// Returns a note if the program was denied access to the network.
    pub(super) fn note(&self, name: &str) -> Option<Note> {
        let denial = self.log().denial.clone()?;
        Some(advise(&format!("`{name}` {denial}; "), &denial))
    }
}

/// Returns the reason for the verdict `incomplete`, with advice, after the supervisor has denied
/// the program `name` an operation that it needs.
pub(super) fn describe_denial(name: &str, denial: &Denial) -> Cutoff {
    let subject = if denial.is_lookup() {
        ", a name server"
    } else {
        ""
    };
    Cutoff::new(&format!("`{name}` {denial}{subject}")).notes([advise("", denial)])
}

fn advise(start: &str, denial: &Denial) -> Note {
    if denial.has_own_settings() {
        Note::assumption(format!("{start}{}", denial.advice()))
    } else {
        Note::assumption(format!(
            "{start}use the DATABASE_URL that Rowlock sets; for another service, "
        ))
        .setting(
            Setting::AllowService,
            ", or if it cannot affect the result, ",
        )
        .setting(Setting::TrustService, "")
    }
}

/// Returns notes on what the search has not covered for the program `name`, such as denied network
/// access or work after its last response. They accompany a verdict without a violation.
pub(super) fn notes(name: &str, recording: &Recording) -> Vec<Note> {
    let mut notes = Vec::from_iter(recording.denials.note(name));
    notes.extend(recording.denials.note_on_files(name));
    let note = |text: &str| Note::assumption(format!("`{name}` {text}"));
    let limits = recording.time.seconds.iter();
    let lengths = limits.map(|limit| duration_text((limit.unsigned_abs() + 1) * 1_000) + ", ");
    let untried = format!(
        "was checked with pauses of only some lengths, although its behavior may depend on the \
         length, so a race that needs a pause of another length may have been missed; the pauses \
         that were tried ended after {}a deadline, a step of another process or the longest \
         allowed delay",
        String::from_iter(lengths)
    );
    let assumptions = [
        (recording.time.has_more, note(&untried)),
        (
            recording.steps().any(may_be_late),
            note(
                "sleeps and wakes up many times in some runs; once it had done so often, its \
                 further wake-ups during a pause of another process were skipped",
            ),
        ),
        (
            recording.steps().any(|step| step.behavior.drops_work),
            note(
                "was stopped with work pending after its last response, because its timers kept \
                 sending statements, as a periodic task does; that later work was not checked",
            ),
        ),
        (
            recording.has_timed_out,
            note(
                "fails or cancels a statement after a timeout in some runs; what follows that was not \
                 explored",
            ),
        ),
        (
            recording.has_sharing(|sharing| matches!(sharing, Sharing::Concrete(_))),
            note(
                "sends the current time as a number, or a value computed from it; those times were \
                 a few milliseconds ahead of the database server's clock",
            ),
        ),
    ];
    let applicable = assumptions.into_iter().filter(|(applies, _)| *applies);
    notes.extend(applicable.map(|(_, note)| note));
    notes
}
