//! Index records, their version chains and MVCC visibility.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::num::NonZeroU32;
use std::ops::Bound;

use rowlock_engine::dataflow::project_row;
use rowlock_engine::world::Digest;
use rowlock_model::Row;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::catalog::TableId;

use super::key::{Key, Pos};
use super::layout::IndexId;

/// The transaction that wrote a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// An active transaction, which holds an *implicit* lock on the record.
    Active(SessionId),
    /// A committed transaction, identified by its commit number.
    Committed(u64),
}

/// One version of a row, or the state of a secondary index record.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    /// All columns of the row, or the fields of a secondary index record.
    pub row: Row,
    /// Whether the version is delete-marked: the record still exists but the row does not.
    pub deleted: bool,
    /// The transaction that wrote this version.
    pub writer: Writer,
    /// Its ID (`DB_TRX_ID`), which only reports use. `None` in a secondary index and in a row that
    /// DDL copied.
    pub trx_id: Option<NonZeroU32>,
}

/// An index record. Only clustered index records have older versions.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The newest version.
    pub newest: Version,
    /// The older versions that a transaction may still need, newest first.
    pub older: Vec<Version>,
    /// For a secondary index record, the clustered key of its row.
    pub row_key: Option<Key>,
}

impl Record {
    /// Returns all versions, newest first.
    pub fn versions(&self) -> impl Iterator<Item = &Version> {
        std::iter::once(&self.newest).chain(&self.older)
    }

    /// Returns the version visible to a read view of `session` at commit number `view`.
    pub fn visible_version(&self, session: SessionId, view: u64) -> Option<&Version> {
        self.versions().find(|v| v.writer.is_visible(session, view))
    }

    /// Returns the newest committed version.
    pub fn committed(&self) -> Option<&Version> {
        let committed = |v: &&Version| matches!(v.writer, Writer::Committed(_));
        self.versions().find(committed)
    }

    /// Returns the session that holds an implicit lock on the record.
    pub fn holder(&self) -> Option<SessionId> {
        match self.newest.writer {
            Writer::Active(session) => Some(session),
            Writer::Committed(_) => None,
        }
    }
}

impl Writer {
    /// Returns whether this writer's changes are visible to a read view of `session` at commit
    /// number `view`.
    pub fn is_visible(self, session: SessionId, view: u64) -> bool {
        match self {
            Writer::Active(writer) => writer == session,
            Writer::Committed(number) => number <= view,
        }
    }
}

/// The records of one index, in key order.
#[derive(Clone, Debug)]
pub struct Records {
    /// The index.
    pub index: IndexId,
    /// The table that the index belongs to.
    pub table: TableId,
    map: BTreeMap<Key, Record>,
}

impl Records {
    /// Creates an empty index.
    pub fn new(index: IndexId, table: TableId) -> Records {
        Records {
            index,
            table,
            map: BTreeMap::new(),
        }
    }

    /// Returns the record with this key.
    pub fn get(&self, key: &Key) -> Option<&Record> {
        self.map.get(key)
    }

    /// Returns a mutable reference to the record with this key.
    pub fn get_mut(&mut self, key: &Key) -> Option<&mut Record> {
        self.map.get_mut(key)
    }

    /// Inserts a record, replacing any with the same key.
    pub fn insert(&mut self, key: Key, record: Record) {
        self.map.insert(key, record);
    }

    /// Removes a record.
    pub fn remove(&mut self, key: &Key) {
        self.map.remove(key);
    }

    /// Returns the first record within the lower bound `from`.
    pub fn first(&self, from: Bound<&Key>) -> Option<(&Key, &Record)> {
        self.map.range::<Key, _>((from, Bound::Unbounded)).next()
    }

    /// Returns the records with keys greater than or equal to `key`.
    pub fn iter_from(&self, key: &Key) -> impl Iterator<Item = (&Key, &Record)> {
        self.map
            .range::<Key, _>((Bound::Included(key), Bound::Unbounded))
    }

    /// Returns the last record within the upper bound `to`.
    pub fn last(&self, to: Bound<&Key>) -> Option<(&Key, &Record)> {
        let mut range = self.map.range::<Key, _>((Bound::Unbounded, to));
        range.next_back()
    }

    /// Returns the position after `key`, whether or not a record has that key.
    pub fn successor(&self, key: &Key) -> Pos {
        match self.first(Bound::Excluded(key)) {
            Some((next, _)) => Pos::Record(next.clone()),
            None => Pos::Supremum,
        }
    }

    /// Returns all records in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Key, &Record)> {
        self.map.iter()
    }

    /// Adds all records to `digest`. `rank` maps a commit number to the number of read views that
    /// do not see it, which is all that can be observed about its age.
    pub fn digest(&self, rank: impl Fn(u64) -> u64, digest: &mut Digest) {
        digest.word(u64::from(self.index.0));
        for (key, record) in &self.map {
            key.hash(digest);
            for version in record.versions() {
                // The fields of a secondary index are never projected.
                let is_row = record.row_key.is_none();
                match is_row.then(|| project_row(self.table.0, &version.row)) {
                    Some(Some(projected)) => digest.wide(projected),
                    _ => version.row.hash(digest),
                }
                digest.word(u64::from(version.deleted));
                match version.writer {
                    Writer::Active(session) => {
                        digest.word(1 << 32);
                        session.hash(digest);
                    }
                    Writer::Committed(number) => digest.word(rank(number)),
                }
            }
            digest.word(record.older.len() as u64);
        }
        digest.word(self.map.len() as u64);
    }
}
