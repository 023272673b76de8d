//! In-process key locks for databases that have no advisory locks (SQLite).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use crate::sync::Lock;

/// The advisory keys that this process has locked for the jobs that it is working on. SQLite has no
/// advisory locks, so this in-memory set replaces them.
///
/// The queues of a process that use the same database file, or the same [`Pool`](super::Pool),
/// share their keys without further setup. To make other queues exclude each other, give them clones
/// of one `KeyTable`. It does not exclude other processes: **use the lease strategy if several
/// processes share a file.**
#[derive(Clone, Debug, Default)]
pub struct KeyTable {
    held_count: Arc<Lock<BTreeSet<Arc<str>>>>,
}

impl KeyTable {
    /// Creates an empty table.
    pub fn new() -> KeyTable {
        KeyTable::default()
    }

    /// Returns this process's table for the database with this
    /// [identity](rowlock_model::Host::database_identity).
    pub(super) fn of_database(identity: Arc<str>) -> KeyTable {
        static TABLES: Mutex<BTreeMap<Arc<str>, KeyTable>> = Mutex::new(BTreeMap::new());
        let mut tables = TABLES.lock().unwrap_or_else(PoisonError::into_inner);
        tables.retain(|_, table| Arc::strong_count(&table.held_count) > 1);
        tables.entry(identity).or_default().clone()
    }

    /// Locks a key, or returns `None` if it is already locked.
    pub fn try_lock(&self, key: &Arc<str>) -> Option<KeyGuard> {
        let taken = self.held_count.with(|held| held.insert(Arc::clone(key)));
        taken.then(|| KeyGuard {
            table: self.clone(),
            key: Arc::clone(key),
        })
    }

    /// Returns the number of locked keys.
    pub fn held_count(&self) -> usize {
        self.held_count.with(|held| held.len())
    }
}

/// A lock on a key, released on drop.
#[derive(Debug)]
pub struct KeyGuard {
    table: KeyTable,
    key: Arc<str>,
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        self.table.held_count.with(|held| held.remove(&self.key));
    }
}
