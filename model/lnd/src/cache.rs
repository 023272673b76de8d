//! An in-memory cache of the table `tower_acked`. It outlives the transactions that read and change
//! it, and is not rolled back with them.

use std::collections::{BTreeMap, BTreeSet};

use crate::sync::Lock;

/// When a transaction's additions become visible in the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CacheRule {
    /// Immediately, and the addition stays in the cache even if the transaction rolls back. This is
    /// a bug: the retry finds the value in the cache, and so never inserts it into the database.
    Keep,
    /// Immediately, but the entry is evicted before each retry and after the last failure. The
    /// stored data is correct, but other tasks can see additions that are later rolled back.
    EvictEachAttempt,
    /// After the transaction commits.
    #[default]
    PublishAfterCommit,
}

/// The key of a cache entry: the ids of a payment channel and of a watchtower session. The entry
/// holds the heights (the numbers of the channel's states) that were acknowledged in that session.
pub type Key = (i64, i64);

/// A cache of the channel states (heights) that the watchtower has acknowledged, for each channel
/// and session. The tasks of a process share it.
#[derive(Debug, Default)]
pub struct RangeCache {
    state: Lock<State>,
}

#[derive(Debug, Default)]
struct State {
    entries: BTreeMap<Key, BTreeSet<i64>>,
    /// A counter that `publish` and `evict` increment. A database read that started before an
    /// increment may be stale, so its result is not cached.
    generation: u64,
}

/// The value of the cache's change counter when a database read began. [`RangeCache::finish_load`]
/// uses it to detect that the result may be stale.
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

    /// Returns a token with which `finish_load` can detect that the cache has changed in the
    /// meantime. Call this before reading an entry from the database.
    pub fn begin_load(&self) -> LoadToken {
        self.state.with(|state| LoadToken(state.generation))
    }

    /// Caches an entry read from the database. Does nothing if `publish` or `evict` has been called
    /// since `begin_load` returned `token`, because the entry may then be stale.
    pub fn finish_load(&self, token: LoadToken, key: Key, heights: BTreeSet<i64>) {
        self.state.with(|state| {
            if state.generation == token.0 {
                state.entries.insert(key, heights);
            }
        });
    }

    /// Adds the number (height) of an acknowledged channel state to the cache, before the
    /// transaction that stores it has committed ([`CacheRule::Keep`],
    /// [`CacheRule::EvictEachAttempt`]).
    pub fn add(&self, key: Key, height: i64) {
        self.state.with(|state| {
            state.entries.entry(key).or_default().insert(height);
        });
    }

    /// Adds the number (height) of an acknowledged channel state to its cached entry, after the
    /// transaction that stored it has committed. If the entry is not cached, it will include the
    /// height when it is next loaded from the database.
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
