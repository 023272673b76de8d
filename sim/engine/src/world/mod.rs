//! The complete state of one simulated server, stored as small typed objects and reached through an
//! access layer.
//!
//! The access layer provides four features:
//!
//! * *copy-on-write*: each object is an `Rc` that is copied on its first write after a mark;
//! * *undo*: that first write pushes the old `Rc` onto the undo log, and [`World::undo_to`]
//!   restores it;
//! * *incremental hashing*: the fingerprint is the sum of one 128-bit digest per object, and only
//!   objects written since the last fingerprint are hashed again;
//! * *footprints*: accessed objects are recorded by identifier ([`FootprintRecorder`]).
//!
//! # Undo
//!
//! For each slot written in the epoch of a mark, the log holds the slot's previous contents.
//! Further writes in the same epoch are not logged. Creating an object logs an empty slot, and
//! removing one logs the object. Free slots form a stack, so undoing in reverse order allocates the
//! same slots again. Slots are therefore deterministic but not canonical, and no digest may contain
//! a slot number.
//!
//! # Fingerprint
//!
//! `sum` is always the sum of the digests stored in the slots; the digest of a slot on the dirty
//! list is stale. If the digest of one object depends on another object (as a row version depends
//! on the snapshots that see it), code that changes the latter must call [`World::touch`] on the
//! former.

mod digest;
mod footprint;
mod free_list;

use std::cell::Cell;
use std::fmt::Debug;
use std::hash::Hash;
use std::rc::Rc;

use rustc_hash::FxHashMap;

use self::digest::RelativeTimeGuard;
pub use self::digest::{Digest, Renaming};
pub use self::footprint::FootprintRecorder;
use self::free_list::FreeList;
use crate::database::{Abstraction, Mark};
use crate::dataflow::View;
use crate::trace::Tracer;

/// An object stored in a world.
pub trait Object: Clone + Debug {
    /// The key by which an object can be looked up.
    type Key: Copy + Eq + Hash + Debug;
    /// Counters that are part of the state and are undone with it, but do not enter the fingerprint
    /// (the next transaction ID, the next item number).
    type Counters: Copy + Debug + Default + PartialEq;

    /// Returns a small index unique to this key, if it has one. Such objects are found without
    /// hashing.
    #[inline]
    fn dense_index(_key: &Self::Key) -> Option<usize> {
        None
    }

    /// Returns the canonical digest of this object in `world`, or `None` if another object's digest
    /// covers it.
    fn digest(&self, world: &World<Self>) -> Option<u128>;

    /// Returns whether the digest includes a session ID or name. A false positive is harmless; a
    /// false negative is not.
    fn references_sessions(&self, world: &World<Self>) -> bool {
        let _ = world;
        true
    }

    /// Returns the current time in `world`, for servers whose fingerprint may be relative to it.
    fn now_micros(world: &World<Self>) -> i64 {
        let _ = world;
        0
    }

    /// Returns whether the digest includes a timestamp. A false positive is harmless; a false
    /// negative is not.
    fn has_timestamps(&self, world: &World<Self>) -> bool {
        let _ = world;
        true
    }
}

/// How an object enters an [abstract fingerprint](World::abstract_fingerprint).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Inclusion {
    /// It contains no session, timestamp or projected column, so its stored digest is valid.
    Unchanged,
    /// Its digest is computed again.
    Projected,
    /// It is left out.
    Omitted,
}

/// The index of an object in its world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot(pub u32);

#[derive(Clone, Debug)]
struct SlotEntry<O: Object> {
    object: Option<Rc<O>>,
    key: Option<O::Key>,
    digest: u128,
    dirty: bool,
    /// The epoch in which this entry was last written to the undo log.
    logged: u64,
}

impl<O: Object> SlotEntry<O> {
    /// The slow path, for the first access since a mark or a fingerprint.
    #[cold]
    fn touch(&mut self, slot: Slot, epoch: u64, log: &mut Vec<Undo<O>>, dirty: &mut Vec<Slot>) {
        if self.logged != epoch {
            let Some(object) = &self.object else {
                used_after_removal(slot)
            };
            self.logged = epoch;
            log.push(Undo::Write(
                slot,
                Rc::clone(object),
                self.digest,
                self.dirty,
            ));
        }
        if !self.dirty {
            self.dirty = true;
            dirty.push(slot);
        }
    }
}

#[derive(Clone, Debug)]
enum Undo<O: Object> {
    Write(Slot, Rc<O>, u128, bool),
    Create(Slot),
    Remove(Slot, Rc<O>, Option<O::Key>, u128, bool),
    Counters(O::Counters),
}

/// Out of line, so that the accessors are small enough to be inlined.
#[cold]
#[inline(never)]
fn used_after_removal(slot: Slot) -> ! {
    panic!("{slot:?} is used after its removal")
}

/// The maximum number of cached renamed digests.
const MAX_RENAMED_DIGESTS: usize = 1 << 20;

/// The objects that make up the state of one server.
#[derive(Clone, Debug)]
pub struct World<O: Object> {
    entries: Vec<SlotEntry<O>>,
    free: Vec<Slot>,
    recycled: FreeList<O>,
    /// The slots of objects whose keys have a dense index, by that index.
    dense_slots: Vec<Option<Slot>>,
    /// The slots of all other keyed objects.
    index: FxHashMap<O::Key, Slot>,
    counters: O::Counters,
    counters_logged: u64,
    log: Vec<Undo<O>>,
    /// Incremented at every mark. It is a `Cell` because taking a mark does not change the state.
    epoch: Cell<u64>,
    sum: u128,
    dirty: Vec<Slot>,
    /// Set if the fingerprint includes exact IDs that programs normally cannot observe. Holds the
    /// slot of the object whose digest includes the counters.
    exact: Option<Slot>,
    /// Whether digests omit row order, and the IDs of the tables whose order has been observed
    /// nevertheless.
    hides_order: bool,
    ordered: Vec<u32>,
    /// The number of times that the digest rules have changed.
    rules_version: u32,
    /// How the fingerprint treats absolute time, and whether a program has observed it.
    clock_abstraction: Abstraction,
    clock_observed: bool,
    /// A cache of renamed digests, keyed by the original digest and the renaming, which together
    /// determine the result.
    renamed: FxHashMap<(u128, u32), u128>,
    /// The footprint of the current step.
    pub footprint: FootprintRecorder,
    /// The row-level trace of the current step, if tracing is on.
    pub trace: Tracer,
}

impl<O: Object> Default for World<O> {
    fn default() -> Self {
        World {
            entries: Vec::new(),
            free: Vec::new(),
            recycled: FreeList::default(),
            dense_slots: Vec::new(),
            index: FxHashMap::default(),
            counters: O::Counters::default(),
            counters_logged: 0,
            log: Vec::new(),
            epoch: Cell::new(1),
            sum: 0,
            dirty: Vec::new(),
            exact: None,
            hides_order: false,
            ordered: Vec::new(),
            rules_version: 0,
            clock_abstraction: Abstraction::Exact,
            clock_observed: false,
            renamed: FxHashMap::default(),
            footprint: FootprintRecorder::default(),
            trace: Tracer::default(),
        }
    }
}

impl<O: Object> World<O> {
    /// An empty world.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the object in `slot`.
    ///
    /// # Panics
    /// Panics if the slot is empty, which means that a reference outlived its object.
    #[inline(always)]
    pub fn read(&self, slot: Slot) -> &O {
        match &self.entries[slot.0 as usize].object {
            Some(object) => object,
            None => used_after_removal(slot),
        }
    }

    /// Returns a shared snapshot of the object in `slot`, which later writes do not affect.
    ///
    /// # Panics
    /// Panics if the slot is empty.
    #[inline]
    pub fn share(&self, slot: Slot) -> Rc<O> {
        match &self.entries[slot.0 as usize].object {
            Some(object) => Rc::clone(object),
            None => used_after_removal(slot),
        }
    }

    /// Returns the slot of the object with this key.
    #[inline(always)]
    pub fn find(&self, key: O::Key) -> Option<Slot> {
        match O::dense_index(&key) {
            Some(number) => self.dense_slots.get(number).copied().flatten(),
            None if self.index.is_empty() => None,
            None => self.find_hashed(key),
        }
    }

    /// Out of line, so that the lookup by dense index is small enough to be inlined.
    #[inline(never)]
    fn find_hashed(&self, key: O::Key) -> Option<Slot> {
        self.index.get(&key).copied()
    }

    /// Sets or clears the index entry for `key` and returns the previous slot.
    fn set_index_entry(&mut self, key: O::Key, slot: Option<Slot>) -> Option<Slot> {
        if let Some(number) = O::dense_index(&key) {
            if self.dense_slots.len() <= number {
                self.dense_slots.resize(number + 1, None);
            }
            return std::mem::replace(&mut self.dense_slots[number], slot);
        }
        match slot {
            Some(slot) => self.index.insert(key, slot),
            None => self.index.remove(&key),
        }
    }

    /// Returns whether the slot holds an object, though not necessarily the same one as before.
    #[inline]
    pub fn is_present(&self, slot: Slot) -> bool {
        self.entries[slot.0 as usize].object.is_some()
    }

    /// Returns the object in `slot` for modification.
    ///
    /// # Panics
    /// Panics if the slot is empty.
    #[inline(always)]
    pub fn write(&mut self, slot: Slot) -> &mut O {
        let entry = &mut self.entries[slot.0 as usize];
        if entry.logged != self.epoch.get() || !entry.dirty {
            entry.touch(slot, self.epoch.get(), &mut self.log, &mut self.dirty);
        }
        let Some(object) = &mut entry.object else {
            used_after_removal(slot)
        };
        if Rc::strong_count(object) != 1 {
            self.recycled.unshare(object);
        }
        Rc::get_mut(object).expect("the copy is not shared")
    }

    /// Marks the digest of the object in `slot` as stale, because it has changed or is about to.
    ///
    /// # Panics
    /// Panics if the slot is empty.
    #[inline(always)]
    pub fn touch(&mut self, slot: Slot) {
        let entry = &mut self.entries[slot.0 as usize];
        if entry.logged != self.epoch.get() || !entry.dirty {
            entry.touch(slot, self.epoch.get(), &mut self.log, &mut self.dirty);
        }
    }

    /// Marks the digest of every object that satisfies `predicate` as stale.
    pub fn touch_where(&mut self, predicate: impl Fn(&O, &Self) -> bool) {
        for at in 0..self.entries.len() {
            let object = self.entries[at].object.as_deref();
            if object.is_some_and(|object| predicate(object, self)) {
                self.touch(Slot(at as u32));
            }
        }
    }

    /// Adds an object. If `key` is given, the object can be looked up by it.
    ///
    /// # Panics
    /// Panics if the key is already in use.
    #[inline]
    pub fn create(&mut self, key: Option<O::Key>, object: O) -> Slot {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.entries.push(SlotEntry {
                object: None,
                key: None,
                digest: 0,
                dirty: false,
                logged: 0,
            });
            Slot(u32::try_from(self.entries.len() - 1).expect("fewer than 2^32 objects"))
        });
        let entry = &mut self.entries[slot.0 as usize];
        entry.object = Some(self.recycled.allocate(|| object));
        entry.key = key;
        entry.logged = self.epoch.get();
        debug_assert_eq!(entry.digest, 0);
        if !entry.dirty {
            entry.dirty = true;
            self.dirty.push(slot);
        }
        if let Some(key) = key {
            let old = self.set_index_entry(key, Some(slot));
            assert!(old.is_none(), "{key:?} is created twice");
        }
        self.log.push(Undo::Create(slot));
        slot
    }

    /// Removes an object.
    ///
    /// # Panics
    /// Panics if the slot is empty.
    pub fn remove(&mut self, slot: Slot) {
        let entry = &mut self.entries[slot.0 as usize];
        let Some(object) = entry.object.take() else {
            panic!("{slot:?} is removed twice")
        };
        let key = entry.key.take();
        self.log
            .push(Undo::Remove(slot, object, key, entry.digest, entry.dirty));
        self.sum = self.sum.wrapping_sub(entry.digest);
        entry.digest = 0;
        entry.dirty = false;
        entry.logged = 0;
        if let Some(key) = key {
            self.set_index_entry(key, None);
        }
        self.free.push(slot);
    }

    /// Returns the counters.
    #[inline]
    pub fn counters(&self) -> &O::Counters {
        &self.counters
    }

    /// Returns the counters for modification.
    #[inline]
    pub fn counters_mut(&mut self) -> &mut O::Counters {
        if self.counters_logged != self.epoch.get() {
            self.log_counters();
        }
        &mut self.counters
    }

    #[inline(never)]
    fn log_counters(&mut self) {
        self.counters_logged = self.epoch.get();
        self.log.push(Undo::Counters(self.counters));
    }

    /// Returns the current position in the undo log. All later writes can be undone.
    pub fn mark(&self) -> Mark {
        self.epoch.set(self.epoch.get() + 1);
        Mark(self.log.len())
    }

    /// Restores every object to its state at `mark`.
    ///
    /// # Panics
    /// Panics if `mark` is past the end of the log because its state has been undone.
    pub fn undo_to(&mut self, mark: Mark) {
        assert!(
            mark.0 <= self.log.len(),
            "the mark belongs to a state that was undone"
        );
        while self.log.len() > mark.0 {
            match self.log.pop() {
                Some(Undo::Write(slot, object, digest, dirty)) => {
                    self.restore(slot, object, digest, dirty);
                }
                Some(Undo::Create(slot)) => self.undo_create(slot),
                Some(Undo::Remove(slot, object, key, digest, dirty)) => {
                    let free = self.free.pop();
                    debug_assert_eq!(free, Some(slot));
                    self.restore(slot, object, digest, dirty);
                    self.entries[slot.0 as usize].key = key;
                    if let Some(key) = key {
                        self.set_index_entry(key, Some(slot));
                    }
                }
                Some(Undo::Counters(counters)) => {
                    self.counters = counters;
                    self.invalidate_counters_digest();
                }
                None => unreachable!("the length was checked"),
            }
        }
        self.compact_dirty_list();
        // Start a new epoch, so that slots logged in the undone one are logged again.
        self.epoch.set(self.epoch.get() + 1);
    }

    /// Bounds the list of stale slots. Only computing a fingerprint drains it, and random runs may
    /// never compute one.
    #[inline]
    fn compact_dirty_list(&mut self) {
        if self.dirty.len() > 8 * self.entries.len() {
            let dirty = (0..).zip(&self.entries).filter(|(_, entry)| entry.dirty);
            self.dirty = dirty.map(|(at, _)| Slot(at)).collect();
        }
    }

    /// Marks the digest of the object that includes the counters as stale.
    fn invalidate_counters_digest(&mut self) {
        if let Some(slot) = self.exact
            && !std::mem::replace(&mut self.entries[slot.0 as usize].dirty, true)
        {
            self.dirty.push(slot);
        }
    }

    #[inline]
    fn restore(&mut self, slot: Slot, object: Rc<O>, digest: u128, dirty: bool) {
        let entry = &mut self.entries[slot.0 as usize];
        self.sum = self.sum.wrapping_sub(entry.digest).wrapping_add(digest);
        self.recycled.recycle(entry.object.replace(object));
        entry.digest = digest;
        entry.logged = 0;
        if dirty && !entry.dirty {
            self.dirty.push(slot);
        }
        entry.dirty = dirty;
    }

    fn undo_create(&mut self, slot: Slot) {
        let entry = &mut self.entries[slot.0 as usize];
        self.sum = self.sum.wrapping_sub(entry.digest);
        self.recycled.recycle(entry.object.take());
        entry.digest = 0;
        entry.dirty = false;
        entry.logged = 0;
        if let Some(key) = entry.key.take() {
            self.set_index_entry(key, None);
        }
        self.free.push(slot);
    }

    /// Returns whether the fingerprint includes exact transaction and version numbers instead of
    /// their roles.
    #[inline]
    pub fn is_exact(&self) -> bool {
        self.exact.is_some()
    }

    /// Makes the fingerprint include exact numbers, because a program can observe them. The object
    /// in `counting` includes the counters in its digest. Not affected by undo. Fingerprints from
    /// before and after the call are not comparable.
    pub fn set_exact(&mut self, counting: Slot) {
        if self.exact.replace(counting).is_none() {
            self.invalidate_all_digests();
        }
    }

    /// Sets whether digests omit row order. Not affected by undo. Fingerprints from before and
    /// after a change are not comparable.
    pub fn set_hide_row_order(&mut self, hides: bool) {
        if self.hides_order != hides {
            self.hides_order = hides;
            self.invalidate_all_digests();
        }
    }

    /// Returns whether digests omit the row order of a table, which requires that it has not been
    /// observed.
    #[inline]
    pub fn hides_order_of(&self, table: u32) -> bool {
        self.hides_order && self.exact.is_none() && !self.ordered.contains(&table)
    }

    /// Records that a program has observed the row order of a table. Not affected by undo.
    pub fn mark_order_observed(&mut self, table: u32) {
        if !self.ordered.contains(&table) {
            self.ordered.push(table);
            if self.hides_order {
                self.invalidate_all_digests();
            }
        }
    }

    /// Returns the number of tables whose row order has been observed.
    pub fn observed_order_count(&self) -> usize {
        self.ordered.len()
    }

    /// Returns the number of times that the digest rules have changed. Fingerprints are not
    /// comparable across a change.
    pub fn rules_version(&self) -> u32 {
        self.rules_version
    }

    /// Sets how the fingerprint treats absolute time. If it is abstracted away, digests use
    /// timestamps relative to the current time. Not affected by undo. Fingerprints from before and
    /// after a change are not comparable.
    pub fn set_clock_abstraction(&mut self, clock: Abstraction) {
        let before = self.uses_relative_time();
        self.clock_abstraction = clock;
        if self.uses_relative_time() != before {
            self.invalidate_all_digests();
        }
    }

    /// Returns the value set by [`set_clock_abstraction`](Self::set_clock_abstraction).
    #[inline]
    pub fn clock_abstraction(&self) -> Abstraction {
        self.clock_abstraction
    }

    /// Returns whether digests currently use timestamps relative to the current time.
    #[inline]
    pub fn uses_relative_time(&self) -> bool {
        match self.clock_abstraction {
            Abstraction::Exact | Abstraction::ExactTracked => false,
            Abstraction::UntilObserved => !self.clock_observed && self.exact.is_none(),
            Abstraction::AlwaysUnsound => true,
        }
    }

    /// Records that a program has observed the absolute time. Not affected by undo.
    pub fn mark_clock_observed(&mut self) {
        let before = self.uses_relative_time();
        self.clock_observed = true;
        if self.uses_relative_time() != before {
            self.invalidate_all_digests();
        }
    }

    /// Returns whether a program has observed the absolute time.
    pub fn is_clock_observed(&self) -> bool {
        self.clock_observed
    }

    /// Handles a clock advance. If digests use relative time, marks all objects that contain
    /// timestamps as stale.
    pub fn on_clock_advance(&mut self) {
        if self.uses_relative_time() {
            self.touch_where(O::has_timestamps);
        }
    }

    /// Returns a guard that makes digests relative to the current time, if that abstraction is
    /// active.
    #[inline]
    fn relative_time_guard(&self) -> Option<RelativeTimeGuard> {
        self.uses_relative_time()
            .then(|| RelativeTimeGuard::new(O::now_micros(self)))
    }

    /// Marks every digest as stale after a change of the digest rules.
    fn invalidate_all_digests(&mut self) {
        self.rules_version += 1;
        self.renamed.clear();
        for entry in &mut self.log {
            if let Undo::Write(_, _, _, dirty) | Undo::Remove(_, _, _, _, dirty) = entry {
                *dirty = true;
            }
        }
        for (at, slot_entry) in self.entries.iter_mut().enumerate() {
            if slot_entry.object.is_some() && !std::mem::replace(&mut slot_entry.dirty, true) {
                self.dirty.push(Slot(at as u32));
            }
        }
    }

    /// Discards the undo log and the old objects that it holds. Earlier marks become invalid.
    pub fn clear_undo_log(&mut self) {
        self.log.clear();
        self.compact_dirty_list();
        self.epoch.set(self.epoch.get() + 1);
    }

    /// Returns the canonical fingerprint of all objects.
    pub fn fingerprint(&mut self) -> u128 {
        let _relative = self.relative_time_guard();
        while let Some(slot) = self.dirty.pop() {
            let entry = &self.entries[slot.0 as usize];
            if !entry.dirty {
                continue;
            }
            let digest = match &entry.object {
                Some(object) => object.digest(self).unwrap_or(0),
                None => 0,
            };
            let entry = &mut self.entries[slot.0 as usize];
            self.sum = self.sum.wrapping_sub(entry.digest).wrapping_add(digest);
            entry.digest = digest;
            entry.dirty = false;
        }
        debug_assert!(
            self.find_stale().is_none(),
            "stale digest: {:?}",
            self.find_stale()
        );
        self.sum
    }

    /// Returns the fingerprint that the world would have if its sessions were renumbered.
    pub fn fingerprint_renamed(&mut self, renaming: &Renaming) -> u128 {
        let mut sum = self.fingerprint();
        for at in 0..self.entries.len() {
            let entry = &self.entries[at];
            let digest = entry.digest;
            if digest != 0
                && entry
                    .object
                    .as_deref()
                    .is_some_and(|o| o.references_sessions(self))
            {
                let renamed = self.digest_renamed(Slot(at as u32), renaming);
                sum = sum.wrapping_sub(digest).wrapping_add(renamed);
            }
        }
        sum
    }

    /// Returns the fingerprint under a view and a renaming. `inclusion` classifies the objects.
    pub fn abstract_fingerprint(
        &mut self,
        view: &View,
        renaming: &Renaming,
        inclusion: impl Fn(&O, &Self) -> Inclusion,
    ) -> u128 {
        self.fingerprint();
        let _relative = RelativeTimeGuard::new(view.origin());
        let digest = |entry: &SlotEntry<O>| {
            let object = entry.object.as_deref().filter(|_| entry.digest != 0)?;
            match inclusion(object, self) {
                Inclusion::Unchanged => Some(entry.digest),
                Inclusion::Projected => object.digest(self),
                Inclusion::Omitted => None,
            }
        };
        let digests = self.entries.iter().filter_map(digest);
        view.apply(|| renaming.apply(|| digests.fold(0, u128::wrapping_add)))
    }

    /// Returns the digest that one object would have if the sessions were renumbered, or 0 if
    /// another object's digest covers it. The result is valid only if no object has been written
    /// since the last fingerprint.
    ///
    /// # Panics
    /// Panics if the slot is empty.
    pub fn digest_renamed(&mut self, slot: Slot, renaming: &Renaming) -> u128 {
        let _relative = self.relative_time_guard();
        let key = (self.entries[slot.0 as usize].digest, renaming.number);
        if renaming.number != 0
            && let Some(cached) = self.renamed.get(&key)
        {
            debug_assert_eq!(
                *cached,
                renaming.apply(|| self.read(slot).digest(self).unwrap_or(0)),
                "the cached renamed digest is stale"
            );
            return *cached;
        }
        let renamed = renaming.apply(|| self.read(slot).digest(self).unwrap_or(0));
        if renaming.number != 0 {
            if self.renamed.len() >= MAX_RENAMED_DIGESTS {
                self.renamed.clear();
            }
            self.renamed.insert(key, renamed);
        }
        renamed
    }

    /// Returns an object whose stored digest is wrong, which indicates a missing call to `touch`.
    fn find_stale(&self) -> Option<&O> {
        let entries = self.entries.iter().filter(|entry| !entry.dirty);
        let mut objects =
            entries.filter_map(|entry| Some((entry.object.as_deref()?, entry.digest)));
        let stale = objects.find(|(object, cached)| object.digest(self).unwrap_or(0) != *cached);
        stale.map(|(object, _)| object)
    }

    /// Computes the fingerprint without using stored digests. For tests.
    pub fn fingerprint_from_scratch(&self) -> u128 {
        let _relative = self.relative_time_guard();
        self.objects()
            .filter_map(|(_, object)| object.digest(self))
            .fold(0, u128::wrapping_add)
    }

    /// Returns the digest and a human-readable description of each object.
    pub fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        let _relative = self.relative_time_guard();
        let digested = self.objects().filter_map(|(_, object)| {
            let digest = object.digest(self)?;
            Some((digest, format!("{object:?}")))
        });
        digested.collect()
    }

    /// Iterates over all objects in slot order, which is deterministic but not canonical.
    pub fn objects(&self) -> impl Iterator<Item = (Slot, &O)> {
        self.entries.iter().enumerate().filter_map(|(i, entry)| {
            let object = entry.object.as_deref()?;
            Some((Slot(i as u32), object))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Object for u32 {
        type Key = ();
        type Counters = ();

        fn digest(&self, _: &World<u32>) -> Option<u128> {
            Some((*self).into())
        }
    }

    #[test]
    fn dirty_list_is_bounded_without_fingerprints() {
        let mut world = World::<u32>::new();
        let object = world.create(None, 7);
        let start = world.mark();
        for _ in 0..1_000 {
            world.create(None, 1);
            *world.write(object) += 1;
            world.undo_to(start);
        }
        assert!(world.dirty.len() < 100, "{}", world.dirty.len());
        assert_eq!(world.fingerprint(), 7);
    }

    #[test]
    fn shared_objects_survive_undo() {
        let mut world = World::<u32>::new();
        let slots = [1, 2].map(|n| world.create(None, n));
        let start = world.mark();
        *world.write(slots[0]) = 10;
        *world.write(slots[1]) = 20;
        let shared = world.share(slots[0]);
        world.undo_to(start);
        let mut copy = world.clone();
        for slot in slots {
            *world.write(slot) += 100;
            *copy.write(slot) += 1_000;
        }
        assert_eq!(
            (*shared, world.fingerprint(), copy.fingerprint()),
            (10, 203, 2_003)
        );
    }
}
