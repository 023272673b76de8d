//! States the assumptions under which a supervised program was explored.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rowlock_model::leftover::{Leftover, LeftoverKind};
use rowlock_model::note::{Note, Setting};
use rowlock_program::{DatabaseUse, Denial, FileChange, Instance, SqliteFile};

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
    files: ChangedFiles,
}

/// The limit on the size of [`ChangedFiles::short_lived`].
const SHORT_LIVED_MAX: usize = 1_024;

/// Finds a file that one instance of a program changes, and that another instance could look up.
#[derive(Default)]
struct ChangedFiles {
    /// The first such file.
    shared: Option<PathBuf>,
    /// The [temporary](is_temporary) files that an instance has created and removed again without waiting in
    /// between, each with the random seed of that instance. No other instance finds such a file unless it uses the
    /// same name. The C library creates a semaphore in this way, under a random name.
    short_lived: BTreeMap<PathBuf, Option<u64>>,
}

impl ChangedFiles {
    /// Adds the `changes` that an instance with this `seed` has made until it began to wait.
    fn add(&mut self, changes: BTreeMap<PathBuf, FileChange>, seed: Option<u64>) {
        for (path, change) in changes {
            if self.shared.is_some() || is_jvm_counters(&path) {
                continue;
            }
            let earlier = self.short_lived.get(&path);
            let is_short_lived = change == FileChange::Undone && is_temporary(&path);
            if !is_short_lived || earlier.is_some_and(|other| *other != seed) {
                self.shared = Some(path);
            } else if self.short_lived.len() < SHORT_LIVED_MAX {
                self.short_lived.insert(path, seed);
            }
        }
    }
}

/// Returns whether `path` is directly in a directory that all programs of a system use for temporary files. A
/// program may list any other directory in order to find the files of its peers, and the supervisor does not see that.
fn is_temporary(path: &Path) -> bool {
    let directories = ["/dev/shm".into(), "/tmp".into(), std::env::temp_dir()];
    let mut directories = directories.iter().map(PathBuf::as_path);
    directories.any(|directory| path.parent() == Some(directory))
}

/// Returns whether `path` is in the directory in which each JVM keeps its own performance counters, such
/// as `/tmp/hsperfdata_root`. A JVM lists that directory only to delete the files of dead processes.
fn is_jvm_counters(path: &Path) -> bool {
    let mut names = path.iter().rev().take(2);
    names.any(|name| name.as_encoded_bytes().starts_with(b"hsperfdata_"))
}

impl Denials {
    fn log(&self) -> MutexGuard<'_, NetworkLog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds what an idle `instance` has done so far. `seed` is its random seed, if it was given one.
    pub(super) fn record(&self, instance: &Instance, seed: Option<u64>) {
        let mut log = self.log();
        let all = log.denial.take().into_iter().chain(instance.denials());
        log.denial = all.min_by_key(|denial| !denial.ends_run());
        log.unscheduled.extend(instance.unscheduled_services());
        log.files.add(instance.changed_files(), seed);
        log.database = instance.database_use().max(log.database.clone());
    }

    /// Returns a leftover if the program was denied a connection, or has used a SQLite file or an
    /// unscheduled service. That is the likely cause of any other problem of its runs, such as a
    /// hang, so the caller reports this leftover first.
    pub(super) fn leftover(&self, name: &str) -> Option<Leftover> {
        let log = self.log();
        if let Some(denial) = log.denial.as_ref().filter(|denial| denial.ends_run()) {
            let leftover = describe_denial(name, denial);
            return Some(match log.database.sqlite_file() {
                Some(file) => leftover.hint(&format!(
                    "if it has no other database, it {file}; {}",
                    SqliteFile::ADVICE
                )),
                None => leftover,
            });
        }
        if let Some(file) = log.database.sqlite_file() {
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

    /// Returns a note if the program has changed a file that its other instances could have looked up.
    pub(super) fn note_on_files(&self, name: &str) -> Option<Note> {
        let path = self.log().files.shared.clone()?;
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

#[cfg(test)]
mod tests {
    use FileChange::{Created, Modified, Undone};

    use super::*;

    /// Returns the shared file after each of `changes` was made by an instance with the given seed.
    fn shared(changes: &[(&str, FileChange, u64)]) -> Option<PathBuf> {
        let mut files = ChangedFiles::default();
        for &(path, change, seed) in changes {
            files.add([(path.into(), change)].into(), Some(seed));
        }
        files.shared
    }

    #[test]
    fn a_short_lived_file_is_shared_only_if_another_instance_uses_its_name() {
        let first = ("/dev/shm/sem.a", Undone, 1);
        assert_eq!(shared(&[first, first, ("/dev/shm/sem.b", Undone, 2)]), None);
        let same_name = (first.0, Undone, 2);
        assert_eq!(shared(&[first, same_name]), Some(first.0.into()));
    }

    #[test]
    fn a_file_that_exists_during_a_wait_is_shared() {
        for change in [Created, Modified] {
            let changes = [("/tmp/lock", change, 1), ("/tmp/lock", Undone, 1)];
            assert_eq!(shared(&changes), Some("/tmp/lock".into()));
        }
    }

    #[test]
    fn a_short_lived_file_is_shared_if_a_peer_may_list_its_directory() {
        let path = "/tmp/running/5f0c";
        assert_eq!(shared(&[(path, Undone, 1)]), Some(path.into()));
    }

    #[test]
    fn the_counters_of_a_jvm_do_not_hide_a_later_file() {
        let counters = ("/tmp/hsperfdata_root/5000100", Modified, 1);
        assert_eq!(shared(&[counters]), None);
        let lock = ("/app/lock", Created, 1);
        assert_eq!(shared(&[counters, lock]), Some(lock.0.into()));
    }
}
