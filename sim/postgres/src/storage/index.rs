//! Indexes, stored as sorted lists of keys and tuple versions.
//!
//! An index is not part of the fingerprint because it can be derived from its heap.

use std::cmp::Ordering;
use std::ops::Range;
use std::rc::Rc;

use rowlock_engine::clock;
use rowlock_engine::world::Slot;
use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

use super::object::{Key as ObjectKey, name};
use crate::{Object, RelId, Store, VersionId, compare_keys};

/// The key of an index entry, with one value per key column.
pub type Key = Rc<[Value]>;

/// The definition of an index: its key order and uniqueness rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSpec {
    /// The index's OID.
    pub rel: RelId,
    /// The indexed table.
    pub table: RelId,
    /// Whether duplicate keys are rejected. A key that contains NULL equals no other key unless
    /// `nulls_not_distinct` is set.
    pub unique: bool,
    /// `NULLS NOT DISTINCT`.
    pub nulls_not_distinct: bool,
    /// The `DESC` and `NULLS FIRST` flags of each key column.
    pub order: Rc<[(bool, bool)]>,
}

/// An entry of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexEntry {
    /// The key.
    pub key: Key,
    /// The tuple version that the entry points to.
    pub version: VersionId,
}

/// An index and its entries, sorted by key and then by physical order.
#[derive(Clone, Debug)]
pub struct Index {
    /// The index definition.
    pub spec: IndexSpec,
    /// The sorted entries.
    pub entries: Vec<IndexEntry>,
    /// Whether the index has a root page, which its first entry creates.
    pub has_root: bool,
}

impl Index {
    /// Compares two keys, or a key and a key prefix, in index order.
    #[inline]
    pub fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        compare_keys(a, b, &self.spec.order)
    }

    /// Returns the ranks of the entries whose key starts with `prefix`.
    pub(crate) fn span(&self, prefix: &[Value]) -> Range<usize> {
        let compare = |key: &[Value]| self.compare(key, prefix);
        let from = self
            .entries
            .partition_point(|entry| compare(&entry.key).is_lt());
        // A linear search suffices because there are few matches and the caller visits each anyway.
        let rest = self.entries[from..].iter();
        from..from + rest.take_while(|entry| compare(&entry.key).is_eq()).count()
    }

    /// Returns the entries whose key starts with `prefix`.
    pub(crate) fn matching_entries(&self, prefix: &[Value]) -> &[IndexEntry] {
        &self.entries[self.span(prefix)]
    }

    /// Returns whether a duplicate of `key` would be rejected.
    #[inline]
    pub(crate) fn enforces_unique(&self, key: &[Value]) -> bool {
        let distinct = !self.spec.nulls_not_distinct && key.iter().any(Value::is_null);
        self.spec.unique && !distinct
    }
}

/// Marks absolute time as observed if a unique key contains a timestamp. Unique keys name objects
/// in footprints, and those names do not shift as time advances.
#[inline]
pub(crate) fn mark_key_observed(key: &[Value]) {
    if key.iter().any(Value::has_finite_timestamp) {
        clock::mark_observed();
    }
}

impl Store {
    /// Creates an empty index, which is removed again if the transaction of `session` rolls back.
    /// The caller fills it with [`index_build`](Self::index_build).
    ///
    /// # Panics
    /// Panics if the OID is in use, the table does not exist or no transaction is open.
    pub fn create_index(&mut self, session: SessionId, spec: IndexSpec) {
        self.world.footprint.write(name::CATALOG);
        let rel = spec.rel;
        let table = spec.table;
        let index = Index {
            spec,
            entries: Vec::new(),
            has_root: false,
        };
        self.world
            .create(Some(ObjectKey::Index(rel)), Object::Index(index));
        self.heap_mut(table).indexes.push(rel);
        self.relation_changes_mut(session).created.push(rel);
    }

    /// Adds an entry without any checks, for building an index on existing rows.
    ///
    /// # Panics
    /// Panics if the index does not exist.
    pub fn index_build(&mut self, rel: RelId, key: Key, version: VersionId) {
        let position = self.version(version).position;
        let index = self.index(rel);
        let rooted = index.has_root;
        // Equal keys are in physical order. Search from the end, since most versions are new.
        let Range { start, end } = index.span(&key);
        let later = index.entries[start..end].iter().rev();
        let later = later.take_while(|entry| self.version(entry.version).position > position);
        let at = end - later.count();
        let index = self.index_mut(rel);
        index.entries.insert(at, IndexEntry { key, version });
        index.has_root = true;
        if !rooted {
            let table = index.spec.table;
            self.touch_heap(table);
        }
    }

    /// Returns the versions whose key starts with `prefix`, in index order or reversed. The step
    /// depends only on that key if the index is unique and the prefix is a complete key. Otherwise
    /// it depends on the whole table.
    ///
    /// # Panics
    /// Panics if the index does not exist.
    pub fn index_lookup(&mut self, rel: RelId, prefix: &[Value], backward: bool) -> Vec<VersionId> {
        let found = self.index_search(rel, prefix);
        let entries = self.index(rel).entries[found].iter();
        let versions = entries.map(|entry| entry.version);
        if backward {
            versions.rev().collect()
        } else {
            versions.collect()
        }
    }

    /// Like [`index_lookup`](Self::index_lookup), but returns the ranks of the entries.
    pub(crate) fn index_search(&mut self, rel: RelId, prefix: &[Value]) -> Range<usize> {
        let index = self.index(rel);
        let table = index.spec.table;
        let is_unique_key = prefix.len() == index.spec.order.len() && index.enforces_unique(prefix);
        if is_unique_key {
            mark_key_observed(prefix);
        }
        let found = index.span(prefix);
        if self.world.footprint.is_on() {
            let name = if is_unique_key {
                name::key(rel, prefix)
            } else {
                name::table(table)
            };
            self.world.footprint.read(name);
        }
        if !is_unique_key {
            self.mark_order_observed(table);
        }
        found
    }

    /// Returns the key of a version in an index.
    pub(crate) fn key_of(&self, rel: RelId, version: VersionId) -> Option<Key> {
        let mut entries = self.index(rel).entries.iter();
        let found = entries.find(|entry| entry.version == version)?;
        Some(Key::clone(&found.key))
    }

    /// Returns all entries of an index, in index order or reversed. The step depends on the whole
    /// table.
    ///
    /// # Panics
    /// Panics if the index does not exist.
    pub fn index_scan(&mut self, rel: RelId, backward: bool) -> Vec<IndexEntry> {
        self.read_index(rel);
        let mut entries = self.index(rel).entries.clone();
        if backward {
            entries.reverse();
        }
        entries
    }

    /// Records a full index scan, which makes the step depend on the whole table.
    pub(crate) fn read_index(&mut self, rel: RelId) {
        let table = self.index(rel).spec.table;
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::table(table));
        }
        self.mark_order_observed(table);
    }

    /// Returns the index with the given OID.
    ///
    /// # Panics
    /// Panics if the index does not exist.
    #[expect(
        clippy::should_implement_trait,
        reason = "returns a database index, unrelated to `std::ops::Index`"
    )]
    #[inline(always)]
    pub fn index(&self, rel: RelId) -> &Index {
        match self.world.read(self.index_slot(rel)) {
            Object::Index(index) => index,
            other => other.panic_wrong_kind("an index"),
        }
    }

    #[inline(always)]
    fn index_slot(&self, rel: RelId) -> Slot {
        match self.world.find(ObjectKey::Index(rel)) {
            Some(slot) => slot,
            None => ObjectKey::Index(rel).panic_missing(),
        }
    }

    pub(crate) fn index_mut(&mut self, rel: RelId) -> &mut Index {
        let slot = self.index_slot(rel);
        match self.world.write(slot) {
            Object::Index(index) => index,
            other => other.panic_wrong_kind("an index"),
        }
    }

    /// Removes the entry of a version, if any. A partial index does not cover every version.
    pub(crate) fn remove_entry(&mut self, rel: RelId, version: VersionId) {
        let entries = &self.index(rel).entries;
        if let Some(at) = entries.iter().position(|entry| entry.version == version) {
            self.index_mut(rel).entries.remove(at);
        }
    }

    /// Removes the entries of `versions`, which are sorted, in one pass over each index.
    pub(crate) fn remove_entries(&mut self, versions: &[VersionId]) {
        let mut tables: Vec<RelId> = versions.iter().map(|v| self.version(*v).table).collect();
        tables.sort_unstable();
        tables.dedup();
        let is_removed = |entry: &IndexEntry| versions.binary_search(&entry.version).is_ok();
        for table in tables {
            for at in 0..self.heap(table).indexes.len() {
                let rel = self.heap(table).indexes[at];
                if self.index(rel).entries.iter().any(is_removed) {
                    self.index_mut(rel)
                        .entries
                        .retain(|entry| !is_removed(entry));
                }
            }
        }
    }

    pub(crate) fn remove_index(&mut self, rel: RelId) {
        let Some(slot) = self.world.find(ObjectKey::Index(rel)) else {
            return;
        };
        let table = self.index(rel).spec.table;
        if self.world.find(ObjectKey::Heap(table)).is_some() {
            self.heap_mut(table).indexes.retain(|index| *index != rel);
        }
        self.world.remove(slot);
    }

    /// Returns the footprint names of a version's unique keys.
    pub(crate) fn key_names(&self, version: VersionId) -> Vec<u64> {
        let table = self.version(version).table;
        let indexes = self.heap(table).indexes.iter();
        let names = indexes.filter_map(|rel| {
            let index = self.index(*rel);
            let mut entries = index.entries.iter();
            let entry = entries.find(|entry| entry.version == version)?;
            let is_unique = index.enforces_unique(&entry.key);
            is_unique.then(|| name::key(*rel, &entry.key))
        });
        names.collect()
    }
}
