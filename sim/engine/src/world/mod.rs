//! All state of one simulated server: small typed objects that are reached through an access layer.
//!
//! The access layer gives four properties at once:
//!
//! * *copy*: an object is an `Rc` that is copied when first written after a mark;
//! * *undo*: that first write puts the old `Rc` on the undo log, and [`World::undo_to`] puts it back;
//! * *hash*: the fingerprint is the sum of one 128-bit digest an object, and only objects written
//!   since the last fingerprint are digested again;
//! * *footprint*: what was touched is recorded by name ([`Recorder`]).
//!
//! # UNDO
//!
//! The log holds, for each slot written in a mark's epoch, what the slot was before. A slot that is
//! written again in the same epoch is not logged again. Creating an object logs "nothing", removing
//! one logs the object; free slots are a stack, so that undoing in reverse order hands out the same
//! slots again. Slots are therefore deterministic, but they are not canonical: no digest contains
//! a slot number.
//!
//! # FINGERPRINT
//!
//! `sum` is always the sum of the digests that the slots carry; a slot on the dirty list carries a
//! stale one. Where the digest of one object depends on another (a version on the snapshots that see
//! it), whoever changes the other calls [`World::touch`] on the one.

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
use crate::trace::Tracer;

/// A typed object of a world.
pub trait Object: Clone + Debug {
    /// What names an object that can be looked up.
    type Key: Copy + Eq + Hash + Debug;
    /// Counters that belong to the state, are undone with it, and never enter the fingerprint
    /// (the next transaction id, the next item number).
    type Counters: Copy + Debug + Default + PartialEq;

    /// A small number that only this key has, if it has one: then its object is found without hashing.
    #[inline]
    fn dense_index(_key: &Self::Key) -> Option<usize> {
        None
    }

    /// The canonical digest of this object in `world`; `None` if it is covered by another object's.
    fn digest(&self, world: &World<Self>) -> Option<u128>;

    /// Whether the digest has the number or the name of a session in it. Only a mistake in saying no
    /// does harm.
    fn references_sessions(&self, world: &World<Self>) -> bool {
        let _ = world;
        true
    }

    /// What time it is in `world`, for servers whose fingerprint may be relative to it.
    fn now_micros(world: &World<Self>) -> i64 {
        let _ = world;
        0
    }

    /// Whether the digest has a time in it. Only a mistake in saying no does harm.
    fn has_timestamps(&self, world: &World<Self>) -> bool {
        let _ = world;
        true
    }
}

/// The place of an object in its world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Slot(pub u32);

#[derive(Clone, Debug)]
struct SlotEntry<O: Object> {
    object: Option<Rc<O>>,
    key: Option<O::Key>,
    digest: u128,
    dirty: bool,
    /// The epoch in which this place was last logged.
    logged: u64,
}

impl<O: Object> SlotEntry<O> {
    /// The first touch since a mark or a fingerprint; most are not.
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

/// Apart, so that looking at an object is short enough to be inlined.
#[cold]
#[inline(never)]
fn used_after_removal(slot: Slot) -> ! {
    panic!("{slot:?} is used after its removal")
}

/// More renamed digests than this are not kept.
const MAX_RENAMED_DIGESTS: usize = 1 << 20;

/// The objects of one server.
#[derive(Clone, Debug)]
pub struct World<O: Object> {
    entries: Vec<SlotEntry<O>>,
    free: Vec<Slot>,
    recycled: FreeList<O>,
    /// Where objects are whose keys have numbers, by number.
    dense_slots: Vec<Option<Slot>>,
    /// Where the others are.
    index: FxHashMap<O::Key, Slot>,
    counters: O::Counters,
    counters_logged: u64,
    log: Vec<Undo<O>>,
    /// Grows at every mark; in a cell because taking a mark changes nothing.
    epoch: Cell<u64>,
    sum: u128,
    dirty: Vec<Slot>,
    /// Whether numbers count that a program normally cannot see, and which object counts the
    /// counters.
    exact: Option<Slot>,
    /// Whether the order of rows is left out of digests, and the tables (by number) of which it was
    /// seen all the same.
    hides_order: bool,
    ordered: Vec<u32>,
    /// How often digests have begun to follow other rules.
    rules_version: u32,
    /// What the time counts for, and whether somebody has seen it.
    clock_abstraction: Abstraction,
    clock_observed: bool,
    /// What digests become under renamings: follows from both, so it is remembered.
    renamed: FxHashMap<(u128, u32), u128>,
    /// The footprint of the current step.
    pub footprint: FootprintRecorder,
    /// What the current step does, row by row, if somebody wants to know.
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

    /// The object in `slot`.
    ///
    /// # Panics
    /// If the slot is empty: a reference outlived its object.
    #[inline(always)]
    pub fn read(&self, slot: Slot) -> &O {
        match &self.entries[slot.0 as usize].object {
            Some(object) => object,
            None => used_after_removal(slot),
        }
    }

    /// The object in `slot`, shared: it stays as it is while the world goes on.
    ///
    /// # Panics
    /// If the slot is empty.
    #[inline]
    pub fn share(&self, slot: Slot) -> Rc<O> {
        match &self.entries[slot.0 as usize].object {
            Some(object) => Rc::clone(object),
            None => used_after_removal(slot),
        }
    }

    /// The slot of the object called `key`.
    #[inline(always)]
    pub fn find(&self, key: O::Key) -> Option<Slot> {
        match O::dense_index(&key) {
            Some(number) => self.dense_slots.get(number).copied().flatten(),
            None if self.index.is_empty() => None,
            None => self.find_hashed(key),
        }
    }

    /// Kept apart, so that finding by number is short enough to be inlined.
    #[inline(never)]
    fn find_hashed(&self, key: O::Key) -> Option<Slot> {
        self.index.get(&key).copied()
    }

    /// Enters the slot of the object called `key`, or strikes it out; gives the one that was there.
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

    /// Whether the slot has an object (not necessarily the one that it had before).
    #[inline]
    pub fn is_present(&self, slot: Slot) -> bool {
        self.entries[slot.0 as usize].object.is_some()
    }

    /// The object in `slot`, to be changed.
    ///
    /// # Panics
    /// If the slot is empty.
    #[inline(always)]
    pub fn write(&mut self, slot: Slot) -> &mut O {
        let place = &mut self.entries[slot.0 as usize];
        if place.logged != self.epoch.get() || !place.dirty {
            place.touch(slot, self.epoch.get(), &mut self.log, &mut self.dirty);
        }
        let Some(object) = &mut place.object else {
            used_after_removal(slot)
        };
        if Rc::strong_count(object) != 1 {
            self.recycled.unshare(object);
        }
        Rc::get_mut(object).expect("nobody else has the copy")
    }

    /// Says that the digest of the object in `slot` has changed, or will.
    ///
    /// # Panics
    /// If the slot is empty.
    #[inline(always)]
    pub fn touch(&mut self, slot: Slot) {
        let place = &mut self.entries[slot.0 as usize];
        if place.logged != self.epoch.get() || !place.dirty {
            place.touch(slot, self.epoch.get(), &mut self.log, &mut self.dirty);
        }
    }

    /// Says so of each object for which `which` says yes.
    pub fn touch_where(&mut self, predicate: impl Fn(&O, &Self) -> bool) {
        for at in 0..self.entries.len() {
            let object = self.entries[at].object.as_deref();
            if object.is_some_and(|object| predicate(object, self)) {
                self.touch(Slot(at as u32));
            }
        }
    }

    /// Adds an object, under a key if it shall be found by one.
    ///
    /// # Panics
    /// If the key is taken.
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
        let place = &mut self.entries[slot.0 as usize];
        place.object = Some(self.recycled.allocate(|| object));
        place.key = key;
        place.logged = self.epoch.get();
        debug_assert_eq!(place.digest, 0);
        if !place.dirty {
            place.dirty = true;
            self.dirty.push(slot);
        }
        if let Some(key) = key {
            let old = self.set_index_entry(key, Some(slot));
            assert!(old.is_none(), "{key:?} is created twice");
        }
        self.log.push(Undo::Create(slot));
        slot
    }

    /// Takes an object away.
    ///
    /// # Panics
    /// If the slot is empty.
    pub fn remove(&mut self, slot: Slot) {
        let place = &mut self.entries[slot.0 as usize];
        let Some(object) = place.object.take() else {
            panic!("{slot:?} is removed twice")
        };
        let key = place.key.take();
        self.log
            .push(Undo::Remove(slot, object, key, place.digest, place.dirty));
        self.sum = self.sum.wrapping_sub(place.digest);
        place.digest = 0;
        place.dirty = false;
        place.logged = 0;
        if let Some(key) = key {
            self.set_index_entry(key, None);
        }
        self.free.push(slot);
    }

    /// The counters.
    #[inline]
    pub fn counters(&self) -> &O::Counters {
        &self.counters
    }

    /// The counters, to be changed.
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

    /// The present position in the undo log. What is written from here on can be undone.
    pub fn mark(&self) -> Mark {
        self.epoch.set(self.epoch.get() + 1);
        Mark(self.log.len())
    }

    /// Puts every object back to what it was at `mark`.
    ///
    /// # Panics
    /// If `mark` lies ahead, being of a state that was undone.
    pub fn undo_to(&mut self, mark: Mark) {
        assert!(mark.0 <= self.log.len(), "a mark that was undone is used");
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
        // Only fingerprints empty this list, and random runs may never ask for one.
        if self.dirty.len() > 8 * self.entries.len() {
            let dirty = (0..).zip(&self.entries).filter(|(_, place)| place.dirty);
            self.dirty = dirty.map(|(at, _)| Slot(at)).collect();
        }
        // What was logged in the undone epoch must be logged again.
        self.epoch.set(self.epoch.get() + 1);
    }

    /// The object that counts the counters is to be digested again.
    fn invalidate_counters_digest(&mut self) {
        if let Some(slot) = self.exact
            && !std::mem::replace(&mut self.entries[slot.0 as usize].dirty, true)
        {
            self.dirty.push(slot);
        }
    }

    #[inline]
    fn restore(&mut self, slot: Slot, object: Rc<O>, digest: u128, dirty: bool) {
        let place = &mut self.entries[slot.0 as usize];
        self.sum = self.sum.wrapping_sub(place.digest).wrapping_add(digest);
        self.recycled.recycle(place.object.replace(object));
        place.digest = digest;
        place.logged = 0;
        if dirty && !place.dirty {
            self.dirty.push(slot);
        }
        place.dirty = dirty;
    }

    fn undo_create(&mut self, slot: Slot) {
        let place = &mut self.entries[slot.0 as usize];
        self.sum = self.sum.wrapping_sub(place.digest);
        self.recycled.recycle(place.object.take());
        place.digest = 0;
        place.dirty = false;
        place.logged = 0;
        if let Some(key) = place.key.take() {
            self.set_index_entry(key, None);
        }
        self.free.push(slot);
    }

    /// Whether the fingerprint counts numbers (of transactions, of versions) instead of roles.
    #[inline]
    pub fn is_exact(&self) -> bool {
        self.exact.is_some()
    }

    /// From now on the fingerprint counts numbers, because some program can see them, and the object
    /// in `counting` has the counters in its digest. Is not undone: fingerprints taken before and
    /// after are not to be compared.
    pub fn set_exact(&mut self, counting: Slot) {
        if self.exact.replace(counting).is_none() {
            self.invalidate_all_digests();
        }
    }

    /// Leaves the order of rows out of digests, or takes it in again. Not undone: fingerprints taken
    /// before and after are not to be compared.
    pub fn set_hide_row_order(&mut self, hides: bool) {
        if self.hides_order != hides {
            self.hides_order = hides;
            self.invalidate_all_digests();
        }
    }

    /// Whether the order of the rows of a table is left out: it was not seen so far.
    #[inline]
    pub fn hides_order_of(&self, table: u32) -> bool {
        self.hides_order && self.exact.is_none() && !self.ordered.contains(&table)
    }

    /// Some program has seen the order of the rows of a table. Not undone.
    pub fn mark_order_observed(&mut self, table: u32) {
        if !self.ordered.contains(&table) {
            self.ordered.push(table);
            if self.hides_order {
                self.invalidate_all_digests();
            }
        }
    }

    /// How many tables there are of which the order of rows was seen.
    pub fn observed_order_count(&self) -> usize {
        self.ordered.len()
    }

    /// How often fingerprints have begun to follow other rules: those taken before and after are not to be
    /// compared.
    pub fn rules_version(&self) -> u32 {
        self.rules_version
    }

    /// Sets what the time counts for: where it does not, digests take times relative to now. Not undone:
    /// fingerprints taken before and after are not to be compared.
    pub fn set_clock_abstraction(&mut self, clock: Abstraction) {
        let before = self.uses_relative_time();
        self.clock_abstraction = clock;
        if self.uses_relative_time() != before {
            self.invalidate_all_digests();
        }
    }

    /// See [`set_clock`](Self::set_clock).
    #[inline]
    pub fn clock_abstraction(&self) -> Abstraction {
        self.clock_abstraction
    }

    /// Whether digests take times relative to now at present.
    #[inline]
    pub fn uses_relative_time(&self) -> bool {
        match self.clock_abstraction {
            Abstraction::Exact | Abstraction::ExactTracked => false,
            Abstraction::UntilObserved => !self.clock_observed && self.exact.is_none(),
            Abstraction::AlwaysUnsound => true,
        }
    }

    /// Some program has seen what time it is. Not undone.
    pub fn mark_clock_observed(&mut self) {
        let before = self.uses_relative_time();
        self.clock_observed = true;
        if self.uses_relative_time() != before {
            self.invalidate_all_digests();
        }
    }

    /// Whether some program has seen what time it is.
    pub fn is_clock_observed(&self) -> bool {
        self.clock_observed
    }

    /// The clock goes on: what has times in it is to be digested again where they are relative.
    pub fn on_clock_advance(&mut self) {
        if self.uses_relative_time() {
            self.touch_where(O::has_timestamps);
        }
    }

    /// As long as this lives, digests are relative to now if they are to be.
    #[inline]
    fn relative_time_guard(&self) -> Option<RelativeTimeGuard> {
        self.uses_relative_time()
            .then(|| RelativeTimeGuard::new(O::now_micros(self)))
    }

    /// Every object is to be digested again.
    fn invalidate_all_digests(&mut self) {
        self.rules_version += 1;
        self.renamed.clear();
        for entry in &mut self.log {
            if let Undo::Write(_, _, _, dirty) | Undo::Remove(_, _, _, _, dirty) = entry {
                *dirty = true;
            }
        }
        for (at, place) in self.entries.iter_mut().enumerate() {
            if place.object.is_some() && !std::mem::replace(&mut place.dirty, true) {
                self.dirty.push(Slot(at as u32));
            }
        }
    }

    /// Forgets how to undo; frees the memory that this takes. Marks taken before become invalid.
    pub fn clear_undo_log(&mut self) {
        self.log.clear();
        self.epoch.set(self.epoch.get() + 1);
    }

    /// The canonical fingerprint of all objects.
    pub fn fingerprint(&mut self) -> u128 {
        let _relative = self.relative_time_guard();
        while let Some(slot) = self.dirty.pop() {
            let place = &self.entries[slot.0 as usize];
            if !place.dirty {
                continue;
            }
            let digest = match &place.object {
                Some(object) => object.digest(self).unwrap_or(0),
                None => 0,
            };
            let place = &mut self.entries[slot.0 as usize];
            self.sum = self.sum.wrapping_sub(place.digest).wrapping_add(digest);
            place.digest = digest;
            place.dirty = false;
        }
        debug_assert!(
            self.find_stale().is_none(),
            "stale digest: {:?}",
            self.find_stale()
        );
        self.sum
    }

    /// What the fingerprint would be if sessions had other numbers.
    pub fn fingerprint_renamed(&mut self, renaming: &Renaming) -> u128 {
        let mut sum = self.fingerprint();
        for at in 0..self.entries.len() {
            let place = &self.entries[at];
            let digest = place.digest;
            if digest != 0
                && place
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

    /// The digest of one object if sessions had other numbers; 0 if another object's covers it. Right
    /// only as long as no object was written since the last fingerprint.
    ///
    /// # Panics
    /// If the slot is empty.
    pub fn digest_renamed(&mut self, slot: Slot, renaming: &Renaming) -> u128 {
        let _relative = self.relative_time_guard();
        let key = (self.entries[slot.0 as usize].digest, renaming.number);
        if renaming.number != 0
            && let Some(known) = self.renamed.get(&key)
        {
            debug_assert_eq!(
                *known,
                renaming.apply(|| self.read(slot).digest(self).unwrap_or(0)),
                "a digest that is remembered is another one now"
            );
            return *known;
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

    /// An object that carries another digest than it should: somebody forgot to touch it.
    fn find_stale(&self) -> Option<&O> {
        let places = self.entries.iter().filter(|place| !place.dirty);
        let mut objects = places.filter_map(|place| Some((place.object.as_deref()?, place.digest)));
        let stale = objects.find(|(object, kept)| object.digest(self).unwrap_or(0) != *kept);
        stale.map(|(object, _)| object)
    }

    /// The same fingerprint, computed without any digest that is kept. For tests.
    pub fn fingerprint_from_scratch(&self) -> u128 {
        let _relative = self.relative_time_guard();
        self.objects()
            .filter_map(|(_, object)| object.digest(self))
            .fold(0, u128::wrapping_add)
    }

    /// The digest of each object, and the object for a person.
    pub fn fingerprint_parts(&self) -> Vec<(u128, String)> {
        let _relative = self.relative_time_guard();
        let digested = self.objects().filter_map(|(_, object)| {
            let digest = object.digest(self)?;
            Some((digest, format!("{object:?}")))
        });
        digested.collect()
    }

    /// Every object, in slot order (which is deterministic, not canonical).
    pub fn objects(&self) -> impl Iterator<Item = (Slot, &O)> {
        self.entries.iter().enumerate().filter_map(|(i, place)| {
            let object = place.object.as_deref()?;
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
        let kept = world.create(None, 7);
        let start = world.mark();
        for _ in 0..1_000 {
            world.create(None, 1);
            *world.write(kept) += 1;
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
