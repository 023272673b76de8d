//! An in-memory index that outlives the transactions that read it.

use std::collections::{BTreeMap, BTreeSet};

use crate::sync::Lock;

/// When a transaction's additions become visible in the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CacheRule {
    /// Immediately, even if the transaction then rolls back. The rolled-back addition stays in
    /// memory, so the next attempt finds nothing to store.
    Keep,
    /// Immediately, but the entry is evicted before each retry and after the last failure. The
    /// stored data is correct, but other tasks can see additions that are later rolled back.
    EvictEachAttempt,
    /// After the transaction commits.
    #[default]
    PublishAfterCommit,
}

/// The key of a cache entry: a channel and a session. The entry holds the heights that the session
/// has acknowledged for the channel.
pub type Key = (i64, i64);

/// A cache of acknowledged heights, shared by the tasks of a process.
#[derive(Debug, Default)]
pub struct RangeCache {
    state: Lock<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<Key, BTreeSet<i64>>,
    /// Incremented on each publication and eviction. A read that started before the increment may
    /// be stale.
    generation: u64,
}

/// A token for a database read in progress; see [`RangeCache::finish_load`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadToken(u64);

impl RangeCache {
    /// Creates an empty cache.
    pub fn new() -> RangeCache {
        RangeCache::default()
    }

    /// Returns an entry, if it is cached.
    pub fn get(&self, key: Key) -> Option<BTreeSet<i64>> {
        self.state.with(|state| state.entries.get(&key).cloned())
    }

    /// Starts a load. Call this before reading an entry from the database.
    pub fn begin_load(&self) -> LoadToken {
        self.state.with(|state| LoadToken(state.generation))
    }

    /// Caches an entry read from the database, unless a publication or eviction since the load
    /// started may have made it stale.
    pub fn finish_load(&self, token: LoadToken, key: Key, heights: BTreeSet<i64>) {
        self.state.with(|state| {
            if state.generation == token.0 {
                state.entries.insert(key, heights);
            }
        });
    }

    /// Adds a height before its transaction has committed ([`CacheRule::Keep`],
    /// [`CacheRule::EvictEachAttempt`]).
    pub fn add(&self, key: Key, height: i64) {
        self.state.with(|state| {
            state.entries.entry(key).or_default().insert(height);
        });
    }

    /// Adds a committed height. An entry that is not cached gets the height when it is next loaded.
    pub fn publish(&self, key: Key, height: i64) {
        self.state.with(|state| {
            state.generation += 1;
            if let Some(heights) = state.entries.get_mut(&key) {
                heights.insert(height);
            }
        });
    }

    /// Removes an entry from the cache.
    pub fn evict(&self, key: Key) {
        self.state.with(|state| {
            state.generation += 1;
            state.entries.remove(&key);
        });
    }
}
