//! The table of visited states.
//!
//! Fingerprints are stored in order of discovery, so a fingerprint's index is its state id. A
//! search mostly revisits recent states, which are therefore close together in memory. Only the
//! hash table of 4-byte ids is accessed randomly.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hashbrown::HashTable;
use rowlock_model::schedule::Choice;

use super::hash::StateKey;

/// The id of an interned sleep set. A sleep set contains the choices that need not be explored in a
/// state, because an equivalent order has been explored already. Id 0 is the empty set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SleepSetId(pub(crate) u32);

impl SleepSetId {
    /// The empty sleep set.
    pub(crate) const EMPTY: SleepSetId = SleepSetId(0);
}

/// The states that a search has visited.
#[derive(Debug)]
pub(crate) enum Visited {
    /// The states of a search on one thread. Their ids count from 0.
    Local(StateTable),
    /// The states of a parallel search, which all its threads share.
    Shared(Arc<SharedTable>),
}

/// The action that a search must take in a state that it has reached.
#[derive(Debug)]
pub(crate) enum Visit {
    /// The state is new. Check its properties and explore its choices.
    First,
    /// The state is known, but every earlier visit skipped these choices because they were in its
    /// sleep set. Explore them now.
    Again(Vec<Choice>),
    /// The state is known, and nothing is left to explore in it. Backtrack.
    Skip,
}

/// The result of looking up a state that the search has reached, as with [`Visited::arrive`]: the
/// id of the state, and what remains to be explored in it.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) state: u32,
    /// Whether the state was still being explored, that is, on the depth-first stack of some
    /// thread. Always `false` unless the caller passed a sleep set.
    pub(crate) was_open: bool,
    pub(crate) visit: Visit,
}

/// The result of reaching a known state with another sleep set: the choices that earlier visits
/// skipped and that must be explored now, and the set of those that remain skipped. `None` if there
/// is nothing to explore.
type Woken = Option<(Vec<Choice>, SleepSetId)>;

impl Default for Visited {
    fn default() -> Visited {
        Visited::Local(StateTable::default())
    }
}

impl Visited {
    /// Returns the number of states.
    #[inline]
    pub(crate) fn len(&self) -> u64 {
        match self {
            Visited::Local(table) => table.ids.len() as u64,
            Visited::Shared(table) => table.len(),
        }
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Visited::Local(table) => {
                let marks = size_of_val(&*table.sleep_sets) + size_of_val(&*table.open);
                table.ids.bytes() + marks as u64
            }
            Visited::Shared(table) => table.bytes(),
        }
    }

    /// Looks up a state and records the visit, in one atomic operation.
    ///
    /// A search with reductions passes `asleep`, the set of choices that this visit need not
    /// explore (its sleep set), and must [`close`](Self::close) every visit that it does not skip.
    /// If the state is known, `wake` is called with the sleep set that is stored for it, and
    /// returns the choices that must now be explored after all.
    #[inline(always)]
    pub(crate) fn arrive(
        &mut self,
        key: StateKey,
        asleep: Option<SleepSetId>,
        wake: impl FnOnce(SleepSetId) -> Woken,
    ) -> Arrival {
        match self {
            Visited::Local(table) => table.arrive(key, asleep, wake),
            Visited::Shared(table) => table.arrive(key, asleep, wake),
        }
    }

    /// Looks up a state without recording a visit. If the state is known and `is_covered` returns
    /// true for its stored sleep set (the choices that its visits have skipped), returns an
    /// `Arrival` that skips the state. Only a search that passes sleep sets to `arrive` may call
    /// this.
    pub(crate) fn find_covering(
        &self,
        key: StateKey,
        is_covered: impl FnOnce(SleepSetId) -> bool,
    ) -> Option<Arrival> {
        match self {
            Visited::Local(table) => table.find_covering(key, is_covered),
            Visited::Shared(table) => {
                let shard = shard_of(key);
                let found = lock(&table.shards[shard as usize]).find_covering(key, is_covered)?;
                Some(found.in_shard(shard))
            }
        }
    }

    /// Records that the depth-first search has finished a visit of `state` and backtracked from it.
    #[inline]
    pub(crate) fn close(&mut self, state: u32) {
        match self {
            Visited::Local(table) => table.open[state as usize] -= 1,
            Visited::Shared(table) => {
                let shard = &table.shards[(state % SHARDS) as usize];
                lock(shard).open[(state / SHARDS) as usize] -= 1;
            }
        }
    }
}

/// The visited states, each with the choices that its visits have skipped and the number of its
/// visits that are still in progress.
#[derive(Debug, Default)]
pub(crate) struct StateTable {
    ids: VisitedTable,
    /// For each state, the choices that all of its visits have skipped, which is the intersection
    /// of their sleep sets.
    sleep_sets: Vec<SleepSetId>,
    /// For each state, the number of its visits that are still in progress, on the depth-first
    /// stack of any thread.
    open: Vec<u16>,
}

impl StateTable {
    fn find_covering(
        &self,
        key: StateKey,
        is_covered: impl FnOnce(SleepSetId) -> bool,
    ) -> Option<Arrival> {
        let state = self.ids.find(key)?;
        is_covered(self.sleep_sets[state as usize]).then(|| Arrival {
            state,
            was_open: self.open[state as usize] > 0,
            visit: Visit::Skip,
        })
    }

    #[inline(always)]
    fn arrive(
        &mut self,
        key: StateKey,
        asleep: Option<SleepSetId>,
        wake: impl FnOnce(SleepSetId) -> Woken,
    ) -> Arrival {
        let mut was_open = false;
        let mut visit = Visit::Skip;
        let state = self.ids.find(key).unwrap_or_else(|| {
            visit = Visit::First;
            self.ids.add(key)
        });
        let at = state as usize;
        if let (Some(asleep), Visit::First) = (asleep, &visit) {
            self.sleep_sets.push(asleep);
            self.open.push(1);
        } else if asleep.is_some() {
            was_open = self.open[at] > 0;
            if let Some((awake, asleep)) = wake(self.sleep_sets[at]) {
                self.sleep_sets[at] = asleep;
                self.open[at] += 1;
                visit = Visit::Again(awake);
            }
        }
        Arrival {
            state,
            was_open,
            visit,
        }
    }
}

/// The number of separately locked parts of a [`SharedTable`].
const SHARDS: u32 = 256;

/// The estimated size of a state in a [`SharedTable`], in bytes.
const STATE_BYTES: u64 = 30;

/// A [`StateTable`] for several threads, partitioned by fingerprint.
#[derive(Debug)]
pub(crate) struct SharedTable {
    shards: Vec<Mutex<StateTable>>,
    len: AtomicU64,
}

impl Default for SharedTable {
    fn default() -> SharedTable {
        SharedTable {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            len: AtomicU64::new(0),
        }
    }
}

impl SharedTable {
    /// Returns the number of states.
    pub(crate) fn len(&self) -> u64 {
        self.len.load(Relaxed)
    }

    /// Returns the estimated memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.len() * STATE_BYTES
    }

    #[inline(never)]
    fn arrive(
        &self,
        key: StateKey,
        asleep: Option<SleepSetId>,
        wake: impl FnOnce(SleepSetId) -> Woken,
    ) -> Arrival {
        let shard = shard_of(key);
        let arrival = lock(&self.shards[shard as usize]).arrive(key, asleep, wake);
        if let Visit::First = arrival.visit {
            self.len.fetch_add(1, Relaxed);
        }
        arrival.in_shard(shard)
    }
}

fn shard_of(key: StateKey) -> u32 {
    // Use the middle bits, because the hash table within a shard uses the lowest and the highest.
    (key.hash64() >> 40) as u32 % SHARDS
}

impl Arrival {
    /// Converts a state id within one part of a [`SharedTable`] to an id within the whole table.
    fn in_shard(mut self, shard: u32) -> Arrival {
        let first = self.state.checked_mul(SHARDS);
        self.state = first.expect("fewer than 2^32 states") + shard;
        self
    }
}

/// Locks a mutex of a parallel search, even after a panic, which ends the search anyway.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Assigns ids to fingerprints, starting at 0. Callers use the id to index other per-state data.
#[derive(Debug, Default)]
pub(crate) struct VisitedTable {
    ids: HashTable<u32>,
    keys: Vec<StateKey>,
}

/// The initial capacity.
const INITIAL_CAPACITY: usize = 1 << 9;

impl VisitedTable {
    /// Returns the number of states.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        (self.ids.allocation_size() + size_of_val(&*self.keys)) as u64
    }

    /// Returns the id of a key.
    #[inline]
    pub(crate) fn find(&self, key: StateKey) -> Option<u32> {
        let is_match = |id: &u32| self.keys[*id as usize] == key;
        self.ids.find(key.hash64(), is_match).copied()
    }

    /// Adds a key that is not yet present and returns its id.
    #[inline]
    pub(crate) fn add(&mut self, key: StateKey) -> u32 {
        debug_assert_eq!(self.find(key), None);
        if self.ids.len() == self.ids.capacity() {
            self.grow();
        }
        let id = u32::try_from(self.keys.len()).expect("fewer than 2^32 states");
        self.keys.push(key);
        self.insert_id(id);
        id
    }

    #[inline]
    fn insert_id(&mut self, id: u32) {
        let hash = |id: &u32| self.keys[*id as usize].hash64();
        self.ids.insert_unique(hash(&id), id, hash);
    }

    /// Rebuilds the hash table, reading the keys sequentially. Its own resizing would read them in
    /// random order.
    #[cold]
    fn grow(&mut self) {
        self.ids = HashTable::with_capacity((self.keys.len() * 2).max(INITIAL_CAPACITY));
        for id in 0..self.keys.len() {
            self.insert_id(id as u32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "tests concurrent access")]
    fn exactly_one_thread_gets_the_first_visit_of_a_state() {
        const STATES: u64 = 20_000;
        let table = Arc::new(SharedTable::default());
        let key = |n| StateKey::from(crate::state::hash::mix(1, n, 2));
        let visit_all = || {
            let mut visited = Visited::Shared(Arc::clone(&table));
            let is_first = |n: &u64| {
                let arrival = visited.arrive(key(*n), Some(SleepSetId::EMPTY), |_| None);
                let is_first = matches!(arrival.visit, Visit::First);
                if is_first {
                    visited.close(arrival.state);
                }
                is_first
            };
            (0..STATES).filter(is_first).collect::<Vec<_>>()
        };
        let mut firsts = std::thread::scope(|scope| {
            let threads = [(); 3].map(|()| scope.spawn(visit_all));
            threads.map(|thread| thread.join().unwrap()).concat()
        });
        firsts.sort_unstable();
        assert_eq!(firsts, Vec::from_iter(0..STATES));
        assert_eq!(table.len(), STATES);
        let is_closed =
            |shard: &Mutex<StateTable>| lock(shard).open.iter().all(|visits| *visits == 0);
        assert!(table.shards.iter().all(is_closed));
    }

    fn assert_keys_are_distinct(count: u32, key: impl Fn(u64) -> StateKey) {
        let mut table = VisitedTable::default();
        for n in 0..count {
            assert_eq!(table.find(key(n.into())), None);
            assert_eq!(table.add(key(n.into())), n);
        }
        assert_eq!(table.len(), count as usize);
        for n in 0..count {
            assert_eq!(table.find(key(n.into())), Some(n));
        }
        assert_eq!(table.find(key(count.into())), None);
    }

    #[test]
    fn finds_exactly_the_added_keys() {
        assert_keys_are_distinct(5_000, |n| StateKey::from(crate::state::hash::mix(1, n, 2)));
    }

    #[test]
    fn compares_all_fingerprint_bits() {
        let key = |n: u64| StateKey::from(u128::from(n.rotate_left(32)) << 64 | u128::from(n));
        assert_eq!(key(1).hash64(), key(2).hash64());
        assert_keys_are_distinct(1_000, key);
    }
}
