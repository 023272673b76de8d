//! Indexes: keys in order, each with the versions that have it.
//!
//! An index is not part of the fingerprint: it follows from its heap.

use std::cmp::Ordering;
use std::ops::Range;
use std::rc::Rc;

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

use super::object::{Key as ObjectKey, name};
use crate::{Object, RelId, Store, VersionId, compare_keys};
use rowlock_engine::clock;
use rowlock_engine::world::Slot;

/// The key values of one entry, one a key column.
pub type Key = Rc<[Value]>;

/// How an index orders its keys and what it forbids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSpec {
    /// The index.
    pub rel: RelId,
    /// The table.
    pub table: RelId,
    /// Whether equal keys are refused. A key with a NULL is equal to none, unless
    /// `nulls_not_distinct`.
    pub unique: bool,
    /// `NULLS NOT DISTINCT`.
    pub nulls_not_distinct: bool,
    /// For each key column: descending, and NULLs first.
    pub order: Rc<[(bool, bool)]>,
}

/// An entry of an index.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexEntry {
    /// The key.
    pub key: Key,
    /// The version.
    pub version: VersionId,
}

/// An index with its entries, in key order and among equal keys in physical order.
#[derive(Clone, Debug)]
pub struct Index {
    /// Its shape.
    pub spec: IndexSpec,
    /// Its entries.
    pub entries: Vec<IndexEntry>,
    /// It has had an entry: there is a page.
    pub has_root: bool,
}

impl Index {
    /// Compares two keys, or a key and a prefix of one, as this index orders them.
    #[inline]
    pub fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        compare_keys(a, b, &self.spec.order)
    }

    /// The ranks of the entries whose key starts with `prefix`.
    pub(crate) fn span(&self, prefix: &[Value]) -> Range<usize> {
        let compare = |key: &[Value]| self.compare(key, prefix);
        let from = self
            .entries
            .partition_point(|entry| compare(&entry.key).is_lt());
        // They are few, and whoever asks looks at each of them.
        let rest = self.entries[from..].iter();
        from..from + rest.take_while(|entry| compare(&entry.key).is_eq()).count()
    }

    /// The entries whose key starts with `prefix`.
    pub(crate) fn matching_entries(&self, prefix: &[Value]) -> &[IndexEntry] {
        &self.entries[self.span(prefix)]
    }

    /// Whether an equal key would be refused.
    #[inline]
    pub(crate) fn enforces_unique(&self, key: &[Value]) -> bool {
        let distinct = !self.spec.nulls_not_distinct && key.iter().any(Value::is_null);
        self.spec.unique && !distinct
    }
}

/// Somebody looks for a key that no two rows may have. It names an object in footprints, and such names stay
/// as they are when time goes on.
#[inline]
pub(crate) fn mark_key_observed(key: &[Value]) {
    if key.iter().any(Value::has_finite_timestamp) {
        clock::mark_observed();
    }
}

impl Store {
    /// Creates an empty index; gone again if the transaction of `session` is rolled back. The caller
    /// fills it ([`index_build`](Self::index_build)).
    ///
    /// # Panics
    /// If the number is taken, the table is missing, or no transaction is open.
    pub fn create_index(&mut self, session: SessionId, spec: IndexSpec) {
        self.world.footprint.write(name::CATALOG);
        let (rel, table) = (spec.rel, spec.table);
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

    /// Adds an entry without any check, while building an index on a table that has rows.
    ///
    /// # Panics
    /// If there is no such index.
    pub fn index_build(&mut self, rel: RelId, key: Key, version: VersionId) {
        let position = self.version(version).position;
        let index = self.index(rel);
        let rooted = index.has_root;
        // Equal keys stand in physical order, and most versions are new.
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

    /// Versions whose key starts with `prefix`, in index order (or backwards). The step depends on
    /// that key alone if the index is unique and the prefix is whole, else on the table.
    ///
    /// # Panics
    /// If there is no such index.
    pub fn index_lookup(&mut self, rel: RelId, prefix: &[Value], backward: bool) -> Vec<VersionId> {
        let found = self.index_search(rel, prefix);
        let entries = self.index(rel).entries[found].iter();
        let versions = entries.map(|entry| entry.version);
        match backward {
            true => versions.rev().collect(),
            false => versions.collect(),
        }
    }

    /// As [`index_lookup`](Self::index_lookup): the ranks of the entries.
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

    /// The key under which a version is in an index.
    pub(crate) fn key_of(&self, rel: RelId, version: VersionId) -> Option<Key> {
        let mut entries = self.index(rel).entries.iter();
        let found = entries.find(|entry| entry.version == version)?;
        Some(Key::clone(&found.key))
    }

    /// All entries of the index, in its order (or backwards). The step depends on the table.
    ///
    /// # Panics
    /// If there is no such index.
    pub fn index_scan(&mut self, rel: RelId, backward: bool) -> Vec<IndexEntry> {
        self.read_index(rel);
        let mut entries = self.index(rel).entries.clone();
        if backward {
            entries.reverse();
        }
        entries
    }

    /// The step reads an index from end to end: it depends on the table.
    pub(crate) fn read_index(&mut self, rel: RelId) {
        let table = self.index(rel).spec.table;
        if self.world.footprint.is_on() {
            self.world.footprint.read(name::table(table));
        }
        self.mark_order_observed(table);
    }

    /// An index.
    ///
    /// # Panics
    /// If there is no such index.
    #[expect(
        clippy::should_implement_trait,
        reason = "indexes of the store are not its items"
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

    /// Takes the entry of a version out, if it has one (partial indexes have not every version).
    pub(crate) fn remove_entry(&mut self, rel: RelId, version: VersionId) {
        let entries = &self.index(rel).entries;
        if let Some(at) = entries.iter().position(|entry| entry.version == version) {
            self.index_mut(rel).entries.remove(at);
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

    /// The footprint names of the unique keys of a version.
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
