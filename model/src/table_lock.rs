//! The modes of locks on whole tables, for explanations and fixes.
//!
//! These are PostgreSQL's table-level locks (manual, "Explicit Locking", table "Conflicting Lock Modes")
//! and the metadata locks of MySQL and MariaDB (`MDL_lock` in the server source).

use serde::{Deserialize, Serialize};

use crate::inspection::LockEntry;

/// A conflict table for eight lock modes. Each entry has the name of a mode, as in
/// [`LockEntry::mode`], and a string whose nth byte is `X` if that mode conflicts with the nth
/// mode.
type Modes = [(&'static str, &'static [u8; 8]); 8];

const POSTGRES: Modes = [
    ("AccessShareLock", b".......X"),
    ("RowShareLock", b"......XX"),
    ("RowExclusiveLock", b"....XXXX"),
    ("ShareUpdateExclusiveLock", b"...XXXXX"),
    ("ShareLock", b"..XX.XXX"),
    ("ShareRowExclusiveLock", b"..XXXXXX"),
    ("ExclusiveLock", b".XXXXXXX"),
    ("AccessExclusiveLock", b"XXXXXXXX"),
];

/// The names of the [`POSTGRES`] modes in `LOCK TABLE`.
const KEYWORDS: [&str; 8] = [
    "ACCESS SHARE",
    "ROW SHARE",
    "ROW EXCLUSIVE",
    "SHARE UPDATE EXCLUSIVE",
    "SHARE",
    "SHARE ROW EXCLUSIVE",
    "EXCLUSIVE",
    "ACCESS EXCLUSIVE",
];

const METADATA: Modes = [
    ("SHARED", b".......X"),
    ("SHARED_READ", b"......XX"),
    ("SHARED_WRITE", b"....XXXX"),
    ("SHARED_UPGRADABLE", b"...X.XXX"),
    ("SHARED_READ_ONLY", b"..X...XX"),
    ("SHARED_NO_WRITE", b"..XX.XXX"),
    ("SHARED_NO_READ_WRITE", b".XXXXXXX"),
    ("EXCLUSIVE", b"XXXXXXXX"),
];

/// The number of weak lock modes that ordinary queries and writes take. They are the first entries
/// of both [`POSTGRES`] and [`METADATA`].
const ROUTINE_MODES: usize = 3;

/// The mode of a lock on a whole table: either a PostgreSQL table-level lock or a MySQL metadata
/// lock. A mode of one kind cannot be compared with a mode of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TableLockMode {
    is_metadata: bool,
    index: usize,
}

impl TableLockMode {
    /// Returns the mode of a lock, if it is a table-level or metadata lock that can block another.
    pub fn of(lock: &LockEntry) -> Option<TableLockMode> {
        let (is_metadata, modes) = match &*lock.kind {
            "relation" => (false, &POSTGRES),
            "METADATA" => (true, &METADATA),
            _ => return None,
        };
        let index = modes.iter().position(|(name, _)| *name == lock.mode)?;
        Some(TableLockMode { is_metadata, index })
    }

    /// Iterates over PostgreSQL's modes from the weakest up.
    pub fn postgres() -> impl Iterator<Item = TableLockMode> {
        let is_metadata = false;
        (0..POSTGRES.len()).map(move |index| TableLockMode { is_metadata, index })
    }

    /// Returns PostgreSQL's mode that has this name in `pg_locks`.
    pub fn from_pg_locks(name: &str) -> Option<TableLockMode> {
        TableLockMode::postgres().find(|mode| mode.name() == name)
    }

    /// Returns the mode's name as it appears in [`LockEntry::mode`], such as `AccessExclusiveLock`.
    pub fn name(self) -> &'static str {
        self.modes()[self.index].0
    }

    fn modes(self) -> &'static Modes {
        if self.is_metadata {
            &METADATA
        } else {
            &POSTGRES
        }
    }

    /// Returns whether this is a mode of MySQL's metadata locks, and not of PostgreSQL's table
    /// locks.
    pub fn is_metadata(self) -> bool {
        self.is_metadata
    }

    /// Returns whether this mode is stronger than the modes that ordinary queries and writes take.
    /// Only a schema change, a maintenance command or an explicit lock takes such a mode.
    pub fn is_strong(self) -> bool {
        self.index >= ROUTINE_MODES
    }

    /// Returns whether two sessions cannot hold these modes on one table at the same time.
    pub fn conflicts(self, other: TableLockMode) -> bool {
        self.modes()[self.index].1[other.index] == b'X'
    }

    /// Returns the mode's name in PostgreSQL's `LOCK TABLE`, such as `ACCESS EXCLUSIVE`.
    pub fn keywords(self) -> Option<&'static str> {
        (!self.is_metadata).then(|| KEYWORDS[self.index])
    }

    /// Returns the weakest mode that blocks whatever `self` or `other` blocks.
    pub fn join(self, other: TableLockMode) -> TableLockMode {
        self.weakest_blocking(|mode| other.conflicts(mode))
    }

    /// Returns the weakest mode that blocks `other`, and whatever `self` blocks.
    pub fn blocking(self, other: TableLockMode) -> TableLockMode {
        self.weakest_blocking(|mode| mode == other)
    }

    fn weakest_blocking(self, is_added: impl Fn(TableLockMode) -> bool) -> TableLockMode {
        let all = (0..POSTGRES.len()).map(|index| TableLockMode { index, ..self });
        let suffices = |candidate: &TableLockMode| {
            let mut blocked = all.clone().filter(|m| self.conflicts(*m) || is_added(*m));
            blocked.all(|mode| candidate.conflicts(mode))
        };
        let found = all.clone().find(suffices);
        found.expect("the strongest mode blocks every mode")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn postgres(keywords: &str) -> TableLockMode {
        let index = KEYWORDS
            .iter()
            .position(|listed| *listed == keywords)
            .unwrap();
        let is_metadata = false;
        TableLockMode { is_metadata, index }
    }

    #[test]
    fn conflicts_are_mutual() {
        for modes in [POSTGRES, METADATA] {
            for (a, b) in (0..8).flat_map(|a| (0..8).map(move |b| (a, b))) {
                assert_eq!(modes[a].1[b], modes[b].1[a], "{}", modes[a].0);
            }
        }
    }

    #[test]
    fn a_combined_mode_is_the_weakest_that_suffices() {
        let join = |a, b| postgres(a).join(postgres(b)).keywords().unwrap();
        assert_eq!(join("SHARE", "ACCESS SHARE"), "SHARE");
        assert_eq!(join("SHARE", "ROW EXCLUSIVE"), "SHARE ROW EXCLUSIVE");
        let blocking = |a, b| postgres(a).blocking(postgres(b)).keywords().unwrap();
        assert_eq!(blocking("SHARE", "ROW EXCLUSIVE"), "SHARE");
        assert_eq!(blocking("ROW EXCLUSIVE", "ROW SHARE"), "EXCLUSIVE");
        assert_eq!(blocking("SHARE", "ACCESS SHARE"), "ACCESS EXCLUSIVE");
    }
}
