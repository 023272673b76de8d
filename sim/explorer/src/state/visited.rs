//! The table of visited states.
//!
//! Fingerprints are stored in order of discovery, so a fingerprint's index is its state id. A
//! search mostly revisits recent states, which are therefore close together in memory. Only the
//! hash table of 4-byte ids is accessed randomly.

use hashbrown::HashTable;

use super::hash::StateKey;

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
