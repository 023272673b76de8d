//! The table of visited states.
//!
//! Fingerprints lie in the order in which they came, so the place of one is the number of its state. A
//! search mostly comes back to states that it has met a short while ago, and these lie together. Only
//! the numbers are looked at all over, and a number has four bytes.

use hashbrown::HashTable;

use super::hash::Key;

/// Fingerprints, numbered from 0 as they come. Who keeps more of a state keeps it under its number.
#[derive(Debug, Default)]
pub(crate) struct Table {
    numbers: HashTable<u32>,
    keys: Vec<Key>,
}

/// For so many there is room at the beginning.
const FIRST_KEYS: usize = 1 << 9;

impl Table {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Bytes in use.
    pub(crate) fn bytes(&self) -> u64 {
        (self.numbers.allocation_size() + size_of_val(&*self.keys)) as u64
    }

    /// The number of a key.
    #[inline]
    pub(crate) fn find(&self, key: Key) -> Option<u32> {
        let is_it = |number: &u32| self.keys[*number as usize] == key;
        self.numbers.find(key.word(), is_it).copied()
    }

    /// Adds a key that is not there; its number.
    #[inline]
    pub(crate) fn add(&mut self, key: Key) -> u32 {
        debug_assert_eq!(self.find(key), None);
        if self.numbers.len() == self.numbers.capacity() {
            self.grow();
        }
        let number = u32::try_from(self.keys.len()).expect("fewer than 2^32 states");
        self.keys.push(key);
        self.enter(number);
        number
    }

    #[inline]
    fn enter(&mut self, number: u32) {
        let hash = |number: &u32| self.keys[*number as usize].word();
        self.numbers.insert_unique(hash(&number), number, hash);
    }

    /// Growing by itself, the table would read the keys in its own order, each from somewhere else in memory.
    #[cold]
    fn grow(&mut self) {
        self.numbers = HashTable::with_capacity((self.keys.len() * 2).max(FIRST_KEYS));
        for number in 0..self.keys.len() {
            self.enter(number as u32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeps_apart(count: u32, key: impl Fn(u64) -> Key) {
        let mut table = Table::default();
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
    fn what_was_put_in_is_found_and_nothing_else() {
        keeps_apart(5_000, |n| Key::from(crate::state::hash::mix(1, n, 2)));
    }

    #[test]
    fn all_bits_of_a_fingerprint_count() {
        let key = |n: u64| Key::from(u128::from(n.rotate_left(32)) << 64 | u128::from(n));
        assert_eq!(key(1).word(), key(2).word());
        keeps_apart(1_000, key);
    }
}
