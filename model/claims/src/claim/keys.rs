//! In-process key locks for databases that have no advisory locks (SQLite).

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::sync::Lock;

/// The advisory keys that this process has locked for the jobs that it is working on. SQLite has no
/// advisory locks, so this in-memory set replaces them.
///
/// All queues of a process that use the same database file must share one `KeyTable`; clones refer
/// to the same set. It does not exclude other processes: **use the lease strategy if several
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
