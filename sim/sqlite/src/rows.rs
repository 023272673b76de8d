//! The rows of a table, and the lookups that find a row by its key without a scan.
//!
//! Every statement modifies a copy of the table, so the collections are persistent: a copy shares
//! all nodes that it has not changed.
//!
//! A lookup maps the hash of a key to the rows that may have that key, and the caller compares each
//! of those as a scan would. It is derived from the rows alone, is built on its first use, and is
//! copied and undone with them. It is therefore not part of the digest.

use std::cell::{Cell, RefCell};
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use rowlock_engine::world::Digest;
use rowlock_model::{DbError, Row, Value, comparisons};
use rowlock_sql_mysql_sqlite::catalog::Index;
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::types::Affinity;
use rowlock_sql_mysql_sqlite::value::apply_affinity;
use rpds::{RedBlackTreeMap, RedBlackTreeSet};

/// The greatest number of rows for which a scan is used instead of a lookup.
const SCANNED_ROWS_MAX: usize = 8;

/// Rows by rowid.
pub(super) type Rows = RedBlackTreeMap<i64, Row>;

/// The definition of the key of a lookup. It determines the key of each row by itself, so a change of
/// the schema cannot make a lookup wrong.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum KeyDefinition {
    /// The key of an index.
    Index(Index),
    /// Columns, each with the affinity that is applied before it is compared.
    Columns(Vec<(usize, Affinity)>),
}

/// The key of one row in a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) enum RowKey {
    /// The [hash](key_hash) of the key.
    Hash(u64),
    /// The row has no key, as when a partial index excludes it.
    Absent,
    /// The key depends on more than the row, for example on the clock, and cannot be stored.
    Volatile,
}

/// Returns a hash of values with their affinities. Keys that are equal under any of SQLite's
/// collations have the same hash.
pub(super) fn key_hash<'v>(key: impl IntoIterator<Item = (&'v Value, Affinity)>) -> u64 {
    let mut digest = Digest::new(0);
    for (value, affinity) in key {
        match apply_affinity(value.clone(), affinity) {
            Value::Int(int) => int.hash(&mut digest),
            Value::Float(float) if float as i64 as f64 == float => (float as i64).hash(&mut digest),
            Value::Float(float) => float.to_bits().hash(&mut digest),
            Value::Text(text) => text
                .trim_end_matches(' ')
                .to_ascii_lowercase()
                .hash(&mut digest),
            Value::Bytes(bytes) => bytes.hash(&mut digest),
            _ => {}
        }
    }
    digest.finish()
}

#[derive(Clone, Debug)]
struct Lookup {
    definition: Rc<KeyDefinition>,
    /// The hash of each row's key, with its rowid.
    entries: RedBlackTreeSet<(u64, i64)>,
    /// The rowids that have been written since `entries` was brought up to date, each with the row
    /// that it had then.
    written: RedBlackTreeMap<i64, Option<Row>>,
}

/// The rows of a table.
#[derive(Clone, Debug, Default)]
pub(super) struct TableData {
    /// The rows by rowid. `WITHOUT ROWID` tables get a hidden one.
    rows: Rows,
    digest: Cell<Option<u128>>,
    lookups: RefCell<Vec<Lookup>>,
}

impl FromIterator<(i64, Row)> for TableData {
    fn from_iter<I: IntoIterator<Item = (i64, Row)>>(rows: I) -> TableData {
        TableData {
            rows: rows.into_iter().collect(),
            ..TableData::default()
        }
    }
}

impl TableData {
    pub(super) fn rows(&self) -> &Rows {
        &self.rows
    }

    /// Returns each row with its rowid, in ascending order.
    pub(super) fn to_vec(&self) -> Vec<(i64, Row)> {
        let rows = self.rows.iter();
        rows.map(|(rowid, row)| (*rowid, Row::clone(row))).collect()
    }

    /// Stores a row, in place of any with the same rowid.
    pub(super) fn insert(&mut self, rowid: i64, row: Row) {
        self.prepare_write(rowid);
        self.rows.insert_mut(rowid, row);
    }

    /// Removes a row, and returns it.
    pub(super) fn remove(&mut self, rowid: i64) -> Option<Row> {
        let old = self.rows.get(&rowid).cloned()?;
        self.prepare_write(rowid);
        self.rows.remove_mut(&rowid);
        Some(old)
    }

    fn prepare_write(&mut self, rowid: i64) {
        self.digest.set(None);
        for lookup in self.lookups.get_mut() {
            if !lookup.written.contains_key(&rowid) {
                lookup
                    .written
                    .insert_mut(rowid, self.rows.get(&rowid).cloned());
            }
        }
    }

    /// Returns the rows whose key has the hash `wanted`, and possibly others, in the order of their
    /// rowids. `key_of` computes the key of a row according to `definition`.
    pub(super) fn candidates<E: From<DbError>>(
        &self,
        definition: &KeyDefinition,
        wanted: u64,
        key_of: impl FnMut(i64, &Row) -> Result<RowKey, E>,
    ) -> Result<Vec<(i64, Row)>, E> {
        // The search for deadlines must see the comparison with every row.
        let scans = self.rows.size() <= SCANNED_ROWS_MAX || comparisons::is_recording();
        let lookup = if scans {
            None
        } else {
            self.take_lookup(definition, key_of)?
        };
        let found = lookup.map_or_else(
            || self.to_vec(),
            |lookup| {
                let entries = lookup
                    .entries
                    .range((wanted, i64::MIN)..=(wanted, i64::MAX));
                let found = entries.map(|(_, rowid)| (*rowid, Row::clone(&self.rows[rowid])));
                let found = found.collect();
                self.lookups.borrow_mut().push(lookup);
                found
            },
        );
        limits::work(found.len())?;
        Ok(found)
    }

    /// Removes a lookup from the table, or creates it, and brings it up to date. Returns `None` if a
    /// key is volatile. After that or an error, the table has no such lookup.
    fn take_lookup<E: From<DbError>>(
        &self,
        definition: &KeyDefinition,
        mut key_of: impl FnMut(i64, &Row) -> Result<RowKey, E>,
    ) -> Result<Option<Lookup>, E> {
        let is_wanted = |lookup: &mut Lookup| *lookup.definition == *definition;
        let existing = self.lookups.borrow_mut().extract_if(.., is_wanted).next();
        let mut lookup = existing.unwrap_or_else(|| Lookup {
            definition: Rc::new(definition.clone()),
            entries: RedBlackTreeSet::new(),
            written: self.rows.keys().map(|rowid| (*rowid, None)).collect(),
        });
        for (rowid, old) in &std::mem::take(&mut lookup.written) {
            for (row, is_current) in [(old.as_ref(), false), (self.rows.get(rowid), true)] {
                match row.map(|row| key_of(*rowid, row)).transpose()? {
                    Some(RowKey::Hash(hash)) if is_current => {
                        lookup.entries.insert_mut((hash, *rowid))
                    }
                    Some(RowKey::Hash(hash)) => _ = lookup.entries.remove_mut(&(hash, *rowid)),
                    Some(RowKey::Volatile) => return Ok(None),
                    Some(RowKey::Absent) | None => {}
                }
            }
            limits::work(0)?;
        }
        Ok(Some(lookup))
    }

    pub(super) fn digest(&self) -> u128 {
        if let Some(digest) = self.digest.get() {
            return digest;
        }
        let mut digest = Digest::new(0x7461_626c);
        self.rows.hash(&mut digest);
        let digest = digest.finish128();
        self.digest.set(Some(digest));
        digest
    }
}
