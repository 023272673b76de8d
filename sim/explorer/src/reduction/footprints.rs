//! Interned footprints and sleep sets, and the conflict relation between footprints.
//!
//! The *footprint* of a step ([`Footprint`]) is the set of objects that it reads and the set that
//! it writes. These include objects in the server, such as rows and locks, and objects of the
//! explorer: processes, fault budgets, the numbering of sessions and monitors. Two footprints
//! conflict if one writes an object that the other reads or writes. Steps whose footprints do not
//! conflict give the same result in either order.

use std::rc::Rc;
use std::sync::{Arc, Mutex};

use rowlock_engine::database::Footprint;
use rustc_hash::FxHashMap;

use crate::state::graph::PackedChoice;
use crate::state::visited::{SleepSetId, lock};

/// The id of an interned footprint, which is the set of objects that a step reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct FootprintId(u32);

impl FootprintId {
    /// A footprint that conflicts with every footprint.
    pub(crate) const EVERYTHING: FootprintId = FootprintId(0);

    /// Returns the id as an index.
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// Assigns ids to footprints (the sets of objects that steps read and write), and caches which
/// pairs of them conflict.
#[derive(Debug)]
pub(crate) struct FootprintInterner {
    list: Vec<Rc<Footprint>>,
    ids: FxHashMap<Rc<Footprint>, FootprintId>,
    /// Cached conflict results, keyed with the smaller id first.
    conflicts: FxHashMap<(FootprintId, FootprintId), bool>,
}

impl FootprintInterner {
    pub(crate) fn new() -> FootprintInterner {
        FootprintInterner {
            // Id 0 is `EVERYTHING`. Its entry is never read.
            list: vec![Rc::default()],
            ids: FxHashMap::default(),
            conflicts: FxHashMap::default(),
        }
    }

    /// Interns a footprint and returns its id.
    pub(crate) fn intern(&mut self, footprint: &Footprint) -> FootprintId {
        if let Some(cached) = self.ids.get(footprint) {
            return *cached;
        }
        let id = FootprintId(self.list.len() as u32);
        let footprint = Rc::new(footprint.clone());
        self.list.push(Rc::clone(&footprint));
        self.ids.insert(footprint, id);
        id
    }

    /// Returns the footprint for `id`, which must not be [`FootprintId::EVERYTHING`].
    pub(crate) fn get(&self, id: FootprintId) -> &Footprint {
        &self.list[id.0 as usize]
    }

    /// Returns whether the order of two steps with these footprints can matter, because one writes
    /// an object that the other reads or writes.
    pub(crate) fn conflict(&mut self, a: FootprintId, b: FootprintId) -> bool {
        if a == FootprintId::EVERYTHING || b == FootprintId::EVERYTHING {
            return true;
        }
        let pair = (a.min(b), a.max(b));
        if let Some(cached) = self.conflicts.get(&pair) {
            return *cached;
        }
        let conflict = self.get(a).conflicts(self.get(b));
        self.conflicts.insert(pair, conflict);
        conflict
    }

    /// Returns the estimated memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        (self.list.len() * 200 + self.conflicts.capacity() * 16) as u64
    }
}

/// Assigns ids to sleep sets. A sleep set contains the choices that need not be explored in a
/// state, because an equivalent order has been explored already.
#[derive(Debug)]
pub(crate) struct SleepSets {
    list: Vec<Rc<[PackedChoice]>>,
    ids: FxHashMap<Rc<[PackedChoice]>, SleepSetId>,
    /// In a parallel search, the list of sets that all threads share, so that they agree on the
    /// ids. Apart from the empty set, `list` is this thread's copy of a prefix of it.
    shared: Option<SharedSleepSets>,
}

/// The nonempty sleep sets of all threads of a search, in the order of their ids.
pub(crate) type SharedSleepSets = Arc<Mutex<Vec<Box<[PackedChoice]>>>>;

impl SleepSets {
    pub(crate) fn new(shared: Option<SharedSleepSets>) -> SleepSets {
        let empty: Rc<[PackedChoice]> = Rc::new([]);
        SleepSets {
            list: vec![Rc::clone(&empty)],
            ids: FxHashMap::from_iter([(empty, SleepSetId::EMPTY)]),
            shared,
        }
    }

    /// Interns a set, which must be sorted in ascending order, and returns its id.
    pub(crate) fn intern(&mut self, set: &[PackedChoice]) -> SleepSetId {
        if let Some(cached) = self.ids.get(set) {
            return *cached;
        }
        let Some(shared) = self.shared.clone() else {
            return self.push(set);
        };
        let mut all = lock(&shared);
        self.catch_up(&all);
        self.ids.get(set).copied().unwrap_or_else(|| {
            all.push(set.into());
            self.push(set)
        })
    }

    /// Copies the sleep sets that other threads have added to the shared list `all` into this
    /// thread's own list.
    fn catch_up(&mut self, all: &[Box<[PackedChoice]>]) {
        for set in &all[self.list.len() - 1..] {
            self.push(set);
        }
    }

    fn push(&mut self, set: &[PackedChoice]) -> SleepSetId {
        let id = SleepSetId(self.list.len() as u32);
        let set: Rc<[PackedChoice]> = set.into();
        self.list.push(Rc::clone(&set));
        self.ids.insert(set, id);
        id
    }

    /// Returns the set for `id`, in ascending order.
    pub(crate) fn get(&mut self, id: SleepSetId) -> Rc<[PackedChoice]> {
        if id.0 as usize >= self.list.len()
            && let Some(shared) = self.shared.clone()
        {
            self.catch_up(&lock(&shared));
        }
        Rc::clone(&self.list[id.0 as usize])
    }

    /// Returns the estimated memory usage in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.list.len() as u64 * 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interned_conflicts_match_footprints() {
        let mut all = FootprintInterner::new();
        let mut number = |reads: &[u64], writes: &[u64]| {
            all.intern(&Footprint {
                reads: reads.to_vec(),
                writes: writes.to_vec(),
            })
        };
        let reader = number(&[11], &[]);
        let writer = number(&[], &[11]);
        let other = number(&[], &[12]);
        assert_eq!(reader, number(&[11], &[]));
        assert!(all.conflict(reader, writer));
        assert!(all.conflict(writer, writer));
        assert!(!all.conflict(reader, reader));
        assert!(!all.conflict(reader, other));
        assert!(all.conflict(FootprintId::EVERYTHING, other));
    }
}
