//! What steps touch, and which steps commute: footprints by number, and sets of choices by number.
//!
//! A step touches objects of the server, which the engine names ([`Footprint`]), and objects of the
//! explorer: processes, budgets, the numbering of sessions, monitors. Two steps that do not conflict
//! in either commute.

use std::rc::Rc;

use rustc_hash::FxHashMap;

use crate::state::graph::PackedChoice;
use rowlock_engine::database::Footprint;

/// A footprint by number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct FootprintId(u32);

impl FootprintId {
    /// Conflicts with every footprint.
    pub(crate) const EVERYTHING: FootprintId = FootprintId(0);

    /// The number.
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// An object of the explorer that steps read and write, as part of a footprint. The names lie where
/// an engine's names hardly ever do; if they meet, steps look dependent that are not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExplorerObject {
    /// A process with its requests, its sessions and its timers.
    Process(usize),
    /// How many faults of a kind may still happen.
    Budget(Fault),
    /// The numbering of sessions.
    Sessions,
    /// The state of a monitor.
    Monitor(usize),
    /// What time it is, for sleeps that begin and for code that looks at its clock.
    Time,
}

/// Kinds of faults that have a budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash,
    Kill,
    Loss,
    Cancel,
}

const EXPLORER_PREFIX: u64 = 0xf0f0_f0f0;

impl ExplorerObject {
    /// The name in a footprint.
    pub(crate) fn id(self) -> u64 {
        let (kind, at) = match self {
            ExplorerObject::Process(at) => (1, at),
            ExplorerObject::Budget(fault) => (2, fault as usize),
            ExplorerObject::Sessions => (3, 0),
            ExplorerObject::Monitor(at) => (4, at),
            ExplorerObject::Time => (5, 0),
        };
        EXPLORER_PREFIX << 32 | kind << 24 | at as u64
    }

    /// Whether this is the name of a monitor's state.
    pub(crate) fn is_monitor(id: u64) -> bool {
        id >> 24 == (ExplorerObject::Monitor(0).id() >> 24)
    }

    /// Whether this is the name of a budget.
    pub(crate) fn is_budget(id: u64) -> bool {
        id >> 24 == (ExplorerObject::Budget(Fault::Crash).id() >> 24)
    }
}

/// Footprints that were met, numbered, and what is known of their conflicts.
#[derive(Debug)]
pub(crate) struct FootprintInterner {
    list: Vec<Rc<Footprint>>,
    ids: FxHashMap<Rc<Footprint>, FootprintId>,
    /// Pairs asked for so far; the smaller number first.
    conflicts: FxHashMap<(FootprintId, FootprintId), bool>,
}

impl FootprintInterner {
    pub(crate) fn new() -> FootprintInterner {
        FootprintInterner {
            // The first number stands for "everything"; what it holds is never looked at.
            list: vec![Rc::default()],
            ids: FxHashMap::default(),
            conflicts: FxHashMap::default(),
        }
    }

    /// The number of a footprint.
    pub(crate) fn intern(&mut self, footprint: &Footprint) -> FootprintId {
        if let Some(known) = self.ids.get(footprint) {
            return *known;
        }
        let id = FootprintId(self.list.len() as u32);
        let footprint = Rc::new(footprint.clone());
        self.list.push(Rc::clone(&footprint));
        self.ids.insert(footprint, id);
        id
    }

    /// The footprint with a number; not to be asked of [`FootprintId::EVERYTHING`].
    pub(crate) fn get(&self, id: FootprintId) -> &Footprint {
        &self.list[id.0 as usize]
    }

    /// Whether steps with these footprints depend on each other.
    pub(crate) fn conflict(&mut self, a: FootprintId, b: FootprintId) -> bool {
        if a == FootprintId::EVERYTHING || b == FootprintId::EVERYTHING {
            return true;
        }
        let pair = (a.min(b), a.max(b));
        if let Some(known) = self.conflicts.get(&pair) {
            return *known;
        }
        let conflict = self.get(a).conflicts(self.get(b));
        self.conflicts.insert(pair, conflict);
        conflict
    }

    /// Bytes in use, estimated.
    pub(crate) fn bytes(&self) -> u64 {
        (self.list.len() * 200 + self.conflicts.capacity() * 16) as u64
    }
}

/// A set of choices by number; 0 is the empty one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct SleepSetId(u32);

impl SleepSetId {
    /// Nothing sleeps.
    pub(crate) const EMPTY: SleepSetId = SleepSetId(0);
}

/// Sets of choices that were met, numbered.
#[derive(Debug)]
pub(crate) struct SleepSets {
    list: Vec<Rc<[PackedChoice]>>,
    ids: FxHashMap<Rc<[PackedChoice]>, SleepSetId>,
}

impl SleepSets {
    pub(crate) fn new() -> SleepSets {
        let empty: Rc<[PackedChoice]> = Rc::new([]);
        SleepSets {
            list: vec![Rc::clone(&empty)],
            ids: FxHashMap::from_iter([(empty, SleepSetId::EMPTY)]),
        }
    }

    /// The number of a set, given ascending.
    pub(crate) fn intern(&mut self, set: &[PackedChoice]) -> SleepSetId {
        if let Some(known) = self.ids.get(set) {
            return *known;
        }
        let id = SleepSetId(self.list.len() as u32);
        let set: Rc<[PackedChoice]> = set.into();
        self.list.push(Rc::clone(&set));
        self.ids.insert(set, id);
        id
    }

    /// The set with a number, ascending.
    pub(crate) fn get(&self, id: SleepSetId) -> Rc<[PackedChoice]> {
        Rc::clone(&self.list[id.0 as usize])
    }

    /// Bytes in use, estimated.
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
        let (reader, writer, other) = (number(&[11], &[]), number(&[], &[11]), number(&[], &[12]));
        assert_eq!(reader, number(&[11], &[]));
        assert!(all.conflict(reader, writer));
        assert!(all.conflict(writer, writer));
        assert!(!all.conflict(reader, reader));
        assert!(!all.conflict(reader, other));
        assert!(all.conflict(FootprintId::EVERYTHING, other));
    }
}
