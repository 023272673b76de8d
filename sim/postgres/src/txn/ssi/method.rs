//! Models the pages of hash and GIN indexes for SIREAD locks.
//!
//! *Hash*: a key belongs to the page of its bucket. The initial bucket count follows from the
//! server's row estimate for the table. A bucket is added whenever there are more than 307 rows per
//! bucket. It takes over rows from an existing bucket and inherits that bucket's locks.
//!
//! *GIN*: the elements of the indexed arrays are stored in order in leaf pages. An element with
//! very many rows has its own posting tree, which is represented by its root. With `fastupdate`,
//! new rows go to a pending list that every search also reads. The first page of the index
//! represents that list.
//!
//! See the PostgreSQL manual, section 13.2.3 and chapters 72, "Hash Indexes", and 70, "GIN
//! Indexes".

use std::collections::BTreeMap;

use rowlock_engine::hash::hash_text;
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::catalog::IndexMethod;

use super::{SxactId, Target};
use crate::storage::object::Key;
use crate::{RelId, Store, compare_values};

/// The average number of rows per bucket above which a bucket is added.
const ROWS_PER_BUCKET: usize = 307;

/// The GIN page that represents the pending list.
const PENDING_LIST_PAGE: u32 = 0;
/// The page number of the first leaf of the entry tree.
const FIRST_LEAF: u32 = 1;
/// The first page number used for posting trees.
const FIRST_TREE: u32 = 1 << 31;
/// The maximum number of entries on a leaf. The next constant is the number that remain after a
/// split.
const MAX_LEAF_ENTRIES: usize = 290;
const ENTRIES_AFTER_SPLIT: usize = 145;
/// The maximum size in bytes of a posting list that is stored inline with its element.
const MAX_POSTING_LIST_BYTES: usize = 2_690;
/// The number of rows per heap page. Each page costs one extra byte in a posting list.
const ROWS_PER_PAGE: usize = 200;

/// The range or keys that an index search covers.
#[derive(Clone, Debug)]
pub(crate) enum IndexSearch {
    /// The B-tree entries in a range of ranks.
    Ranks(std::ops::Range<usize>),
    /// Keys of a hash index, or elements of a GIN index.
    Keys(Vec<Value>),
}

/// Maps a hash value to one of `buckets` buckets.
fn bucket(hash: u32, buckets: u32) -> u32 {
    let mask = buckets.next_power_of_two() - 1;
    let bucket = hash & mask;
    if bucket >= buckets {
        bucket & (mask >> 1)
    } else {
        bucket
    }
}

/// Returns the initial bucket count of a hash index for `rows` rows.
pub(crate) fn initial_bucket_count(rows: usize) -> u32 {
    (rows / ROWS_PER_BUCKET).max(2).next_power_of_two() as u32
}

/// Returns the bucket count of a hash index that started with `first` buckets and now has `rows`
/// rows.
fn buckets(first: u32, rows: usize) -> u32 {
    first.max(rows.div_ceil(ROWS_PER_BUCKET) as u32)
}

/// Hashes a value with the server's hash function for its type.
fn hash(value: &Value) -> Result<u32, DbError> {
    let hash = match value {
        Value::Bool(b) => hash_text(&u32::from(*b).to_le_bytes()),
        Value::Int(n) => {
            // An eight-byte integer hashes like a four-byte integer of the same value.
            let low = *n as u32;
            let high = (*n >> 32) as u32;
            let folded = low ^ if *n >= 0 { high } else { !high };
            hash_text(&folded.to_le_bytes())
        }
        Value::Text(text) => hash_text(text.as_bytes()),
        _ => {
            let feature = "a hash index on this type at SERIALIZABLE";
            return Err(DbError::unsupported(feature, None));
        }
    };
    Ok(hash as u32)
}

/// An array element with index ordering.
#[derive(Clone, Debug)]
struct Element(Value);

impl PartialEq for Element {
    fn eq(&self, other: &Element) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Element {}

impl PartialOrd for Element {
    fn partial_cmp(&self, other: &Element) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Element {
    fn cmp(&self, other: &Element) -> std::cmp::Ordering {
        compare_values(&self.0, &other.0)
    }
}

/// Returns the non-null elements of an indexed array.
fn elements(key: &Value) -> Vec<Value> {
    match key {
        Value::Array(items) => items.iter().filter(|v| !v.is_null()).cloned().collect(),
        _ => Vec::new(),
    }
}

impl Store {
    /// Returns the access method of an index as the session sees it.
    fn method_of(&self, session: SessionId, index: RelId) -> IndexMethod {
        self.index_method_for(Some(session), index)
    }

    /// Converts a page index to the server's block number. In a B-tree, the metapage and the root
    /// also take numbers.
    pub(super) fn page_number(&self, rel: RelId, page: u32) -> u32 {
        if self.world.find(Key::Index(rel)).is_none() {
            return page;
        }
        match self.index_method_for(None, rel) {
            IndexMethod::BTree if page < 2 => page + 1,
            IndexMethod::BTree => page + 2,
            IndexMethod::Hash { .. } => page + 1,
            IndexMethod::Gin { .. } | IndexMethod::Unsearched(_) => page,
        }
    }

    fn index_method_for(&self, by: Option<SessionId>, index: RelId) -> IndexMethod {
        let table = self.table_of(index);
        let (schema, _) = self.catalog_unrecorded().view(by);
        let indexes = schema.tables.get(&table).map_or(&[][..], |t| &t.indexes);
        let found = indexes.iter().find(|i| i.id == index);
        found.map_or(IndexMethod::BTree, |i| i.method)
    }

    /// Returns the index pages that a search reads, or `None` if the index has no pages yet.
    pub(super) fn pages_searched(
        &self,
        session: SessionId,
        index: RelId,
        search: &IndexSearch,
    ) -> Result<Option<Vec<u32>>, DbError> {
        let keys = match search {
            IndexSearch::Ranks(ranks) => {
                let rooted = self.index(index).has_root;
                let leaf = |rank: usize| self.leaf_of(index, rank);
                return Ok(rooted.then(|| (leaf(ranks.start)..=leaf(ranks.end)).collect()));
            }
            IndexSearch::Keys(keys) => keys,
        };
        Ok(Some(match self.method_of(session, index) {
            IndexMethod::Gin { fast_update } => {
                let mut pages = vec![PENDING_LIST_PAGE];
                if !fast_update {
                    pages.extend(self.entry_pages(index, keys));
                }
                pages
            }
            IndexMethod::Hash { buckets } => self.bucket_pages(index, buckets, keys)?,
            IndexMethod::BTree => unreachable!("a B-tree is searched by ranks"),
            IndexMethod::Unsearched(_) => unreachable!("no plan uses this index"),
        }))
    }

    /// Returns the index pages that a new entry is written to.
    pub(super) fn pages_written(
        &self,
        session: SessionId,
        index: RelId,
        key: &[Value],
    ) -> Result<Vec<u32>, DbError> {
        match self.method_of(session, index) {
            IndexMethod::BTree => {
                let shape = self.index(index);
                let rank = shape
                    .entries
                    .partition_point(|entry| shape.compare(&entry.key, key).is_lt());
                Ok(vec![self.leaf_of(index, rank)])
            }
            IndexMethod::Unsearched(_) => Ok(Vec::new()),
            // Hash indexes do not store NULL.
            IndexMethod::Hash { .. } if key[0].is_null() => Ok(Vec::new()),
            IndexMethod::Hash { buckets } => self.bucket_pages(index, buckets, key),
            IndexMethod::Gin { fast_update: true } => Ok(vec![PENDING_LIST_PAGE]),
            IndexMethod::Gin { fast_update: false } => {
                Ok(self.entry_pages(index, &elements(&key[0])))
            }
        }
    }

    fn bucket_pages(&self, index: RelId, first: u32, keys: &[Value]) -> Result<Vec<u32>, DbError> {
        let buckets = buckets(first, self.index(index).entries.len());
        keys.iter()
            .map(|key| Ok(bucket(hash(key)?, buckets)))
            .collect()
    }

    /// Returns the GIN pages of some elements: the posting tree of an element that has one,
    /// otherwise the leaf where it is or would be stored.
    fn entry_pages(&self, index: RelId, values: &[Value]) -> Vec<u32> {
        let mut rows: BTreeMap<Element, usize> = BTreeMap::new();
        for entry in &self.index(index).entries {
            for element in elements(&entry.key[0]) {
                *rows.entry(Element(element)).or_default() += 1;
            }
        }
        let last = match rows.len() {
            0..=MAX_LEAF_ENTRIES => 0,
            more => (more - 1) / ENTRIES_AFTER_SPLIT,
        };
        let page = |element: &Value| {
            let element = Element(element.clone());
            let count = rows.get(&element).copied().unwrap_or(0);
            if count + count / ROWS_PER_PAGE > MAX_POSTING_LIST_BYTES {
                let digest = hash_text(element.0.to_string().as_bytes());
                return FIRST_TREE | digest as u32;
            }
            let rank = rows.range(..element).count();
            FIRST_LEAF + (rank / ENTRIES_AFTER_SPLIT).min(last) as u32
        };
        let mut pages: Vec<u32> = values.iter().map(page).collect();
        pages.sort_unstable();
        pages.dedup();
        pages
    }

    /// Handles the bucket split that a new hash index entry may cause. Locks on the old bucket are
    /// copied to the new one.
    pub(super) fn ssi_split_bucket(&mut self, session: SessionId, index: RelId) {
        let IndexMethod::Hash { buckets: first } = self.method_of(session, index) else {
            return;
        };
        let rows = self.index(index).entries.len();
        let before = buckets(first, rows);
        let now = buckets(first, rows + 1);
        if before == now {
            return;
        }
        let old = Target::Page(index, (now - 1) & ((now.next_power_of_two() - 1) >> 1));
        let readers = self.ssi().xacts.iter();
        let readers = readers.filter(|x| x.locks.binary_search(&old).is_ok());
        let readers: Vec<SxactId> = readers.map(|x| x.id).collect();
        for reader in readers {
            self.acquire_predicate_lock(reader, Target::Page(index, now - 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_the_server() {
        // SELECT hashint4(10), hashint8(5), hashint8(-5), hashint2(7), hashtext('a').
        let of = |value: Value| hash(&value).map(|h| h as i32);
        assert_eq!(of(Value::Int(10)), Ok(-1_547_814_713));
        assert_eq!(of(Value::Int(5)), Ok(-1_330_264_708));
        assert_eq!(of(Value::Int(-5)), Ok(1_412_886_042));
        assert_eq!(of(Value::Int(7)), Ok(-978_793_473));
        assert_eq!(of(Value::text("a")), Ok(1_075_015_857));
    }

    #[test]
    fn buckets_split_in_order() {
        assert_eq!(
            (initial_bucket_count(0), initial_bucket_count(2_260)),
            (2, 8)
        );
        assert_eq!([0, 614, 615].map(|rows| buckets(2, rows)), [2, 2, 3]);
        assert_eq!([0, 1, 2, 3].map(|h| bucket(h, 2)), [0, 1, 0, 1]);
        assert_eq!([0, 1, 2, 3, 6].map(|h| bucket(h, 3)), [0, 1, 2, 1, 2]);
    }
}
