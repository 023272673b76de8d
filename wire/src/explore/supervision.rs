//! States the assumptions under which a supervised program was explored.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, Setting};
use rowlock_program::{DatabaseUse, Denial, Instance, SqliteFile};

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

    /// Returns a leftover if the program was denied a connection, or has used a SQLite file or an
    /// unscheduled service. That is the likely cause of any other problem of its runs, such as a
    /// hang, so the caller reports this leftover first.
    pub(super) fn leftover(&self, name: &str) -> Option<Leftover> {
        let log = self.log();
        if let Some(denial) = log.denial.as_ref().filter(|denial| denial.ends_run()) {
            let leftover = describe_denial(name, denial);
            return Some(match &log.database {
                DatabaseUse::OnlySqlite(file) => leftover.hint(&format!(
                    "if it has no other database, it {file}; {}",
                    SqliteFile::ADVICE
                )),
                _ => leftover,
            });
        }
        if let DatabaseUse::OnlySqlite(file) = &log.database {
            return Some(
                Leftover::new(LeftoverKind::Uncontrolled, &format!("`{name}` {file}"))
                    .hint(SqliteFile::ADVICE),
            );
        }
        if log.unscheduled.is_empty() {
            return None;
        }
        let addresses = Vec::from_iter(log.unscheduled.iter().cloned()).join(", ");
        let reason =
            format!("`{name}` used a service whose calls Rowlock cannot reorder: {addresses}");
        let scheduled = "only plain HTTP calls to a loopback address are explored; for those, ";
        Some(
            Leftover::new(LeftoverKind::Uncontrolled, &reason).notes([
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
pub(super) fn describe_denial(name: &str, denial: &Denial) -> Leftover {
    let subject = if denial.is_lookup() {
        ", a name server"
    } else {
        ""
    };
    Leftover::new(
        LeftoverKind::Uncontrolled,
        &format!("`{name}` {denial}{subject}"),
    )
    .notes([advise("", denial)])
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
