//! Runs an index merge: scans of several indexes find the keys of rows, which are then read from the
//! clustered index (MySQL manual, "Index Merge Optimization").
//!
//! Each of the scans locks like any other. An exclusive scan therefore locks the row of every index
//! record that it visits, including the rows that an intersection then discards.

use std::cmp::Ordering;
use std::hash::Hash;

use rowlock_engine::world::Digest;
use rowlock_model::Row;
use rowlock_model::schedule::SessionId;

use super::journal::ScanState;
use super::key::Key;
use super::scan::{Cursor, ScanPlan, ScanStop, ScannedRow};
use super::store::Store;
use crate::optimizer::range::KeyRange;

/// An index merge in progress.
#[derive(Clone, Debug)]
pub struct IndexMerge {
    /// The scans of the merged indexes.
    pub parts: Vec<ScanState>,
    /// The algorithm and its state.
    pub method: MergeMethod,
}

/// An algorithm that combines the row keys of several scans, with its state.
#[derive(Clone, Debug, Hash)]
pub enum MergeMethod {
    /// Runs each scan to its end before any row is read. Holds the keys found so far.
    SortUnion(Vec<Key>),
    /// Merges scans that are in clustered key order.
    Union(Union),
    /// Advances scans that are in clustered key order in turn, until all of them are on one row.
    Intersection(Intersection),
}

/// The state of [`MergeMethod::Union`].
#[derive(Clone, Debug, Default, Hash)]
pub struct Union {
    /// The row that each started scan is on, or `None` if it has ended.
    heads: Vec<Option<Key>>,
    /// The row that was returned last.
    last: Option<Key>,
}

/// The state of [`MergeMethod::Intersection`].
#[derive(Clone, Debug, Default, Hash)]
pub struct Intersection {
    /// The scan that advances next.
    turn: usize,
    /// The greatest row found so far, which the other scans have to reach.
    target: Option<Target>,
    /// Whether one of the scans has ended.
    has_ended: bool,
}

/// A row that some of the scans of an intersection are on.
#[derive(Clone, Debug, Hash)]
struct Target {
    key: Key,
    /// The values that those scans have read.
    row: Row,
    /// The scans, in the order in which they arrived.
    parts: Vec<usize>,
}

impl IndexMerge {
    /// Returns whether the merge may yet find the row with this key and these values.
    pub(crate) fn has_ahead(&self, key: &Key, row: &Row) -> bool {
        let is_unread = || self.parts.iter().any(|part| part.has_ahead(row));
        match &self.method {
            MergeMethod::SortUnion(keys) => keys.contains(key) || is_unread(),
            MergeMethod::Union(union) => {
                union.last.as_ref().is_none_or(|last| last < key)
                    && (union.heads.iter().flatten().any(|head| head == key) || is_unread())
            }
            MergeMethod::Intersection(state) => {
                let target = state.target.as_ref().filter(|target| target.key == *key);
                let finds = |(at, part): (usize, &ScanState)| {
                    part.has_ahead(row) || target.is_some_and(|target| target.parts.contains(&at))
                };
                !state.has_ended && self.parts.iter().enumerate().all(finds)
            }
        }
    }

    /// Adds the state of the merge to a digest.
    pub(crate) fn digest(&self, digest: &mut Digest) {
        self.method.hash(digest);
        for part in &self.parts {
            part.cursor.digest(digest);
        }
    }
}

impl Store {
    /// Returns the next row of an index merge. `plan` and `cursor` belong to the scan of the clustered
    /// index, whose ranges are the keys that the merge has found last.
    ///
    /// # Errors
    /// Same as [`scan_next`](Store::scan_next). Calling it again resumes where it waited.
    pub(crate) fn merge_next(
        &mut self,
        session: SessionId,
        merge: &mut IndexMerge,
        plan: &mut ScanPlan,
        cursor: &mut Cursor,
    ) -> Result<Option<ScannedRow>, ScanStop> {
        loop {
            if let Some(found) = self.scan_next(session, plan, cursor)? {
                return Ok(Some(found));
            }
            let parts = &mut merge.parts[..];
            let keys = match &mut merge.method {
                MergeMethod::SortUnion(keys) => self.collect_union(session, parts, keys)?,
                MergeMethod::Union(union) => {
                    Vec::from_iter(self.next_of_union(session, parts, union)?)
                }
                MergeMethod::Intersection(state) => {
                    match self.next_of_intersection(session, parts, state)? {
                        // Together, the indexes have all columns that the statement uses.
                        Some(found) if !plan.lookup => return Ok(Some(found)),
                        found => Vec::from_iter(found.map(|found| found.key)),
                    }
                }
            };
            if keys.is_empty() {
                return Ok(None);
            }
            let exact = |key: Key| KeyRange::Exact(key.0.to_vec());
            plan.ranges = keys.into_iter().map(exact).collect();
            *cursor = Cursor::default();
        }
    }

    fn advance(
        &mut self,
        session: SessionId,
        part: &mut ScanState,
    ) -> Result<Option<ScannedRow>, ScanStop> {
        self.scan_next(session, &part.plan, &mut part.cursor)
    }

    fn discard(&mut self, session: SessionId, part: &mut ScanState) {
        self.scan_reject(session, &part.plan, &mut part.cursor);
    }

    /// Runs all scans to their end, and returns the sorted keys that have not been returned before.
    fn collect_union(
        &mut self,
        session: SessionId,
        parts: &mut [ScanState],
        keys: &mut Vec<Key>,
    ) -> Result<Vec<Key>, ScanStop> {
        for part in parts {
            while let Some(found) = self.advance(session, part)? {
                keys.push(found.key);
            }
        }
        keys.sort();
        keys.dedup();
        Ok(std::mem::take(keys))
    }

    /// Returns the next key of a union. The scan that found it has already moved on to its next row.
    fn next_of_union(
        &mut self,
        session: SessionId,
        parts: &mut [ScanState],
        union: &mut Union,
    ) -> Result<Option<Key>, ScanStop> {
        while let Some(part) = parts.get_mut(union.heads.len()) {
            let first = self.advance(session, part)?;
            union.heads.push(first.map(|found| found.key));
        }
        loop {
            let heads = union.heads.iter().enumerate();
            let least = heads
                .filter_map(|(at, key)| Some((key.as_ref()?, at)))
                .min();
            let Some((_, at)) = least else {
                return Ok(None);
            };
            let next = self.advance(session, &mut parts[at])?;
            let key = std::mem::replace(&mut union.heads[at], next.map(|found| found.key));
            if key != union.last {
                union.last.clone_from(&key);
                return Ok(key);
            }
        }
    }

    /// Returns the next row that all scans find. The intersection ends with the first scan that ends.
    fn next_of_intersection(
        &mut self,
        session: SessionId,
        parts: &mut [ScanState],
        state: &mut Intersection,
    ) -> Result<Option<ScannedRow>, ScanStop> {
        while !state.has_ended {
            let turn = state.turn;
            let found = self.advance(session, &mut parts[turn])?;
            let order = match (&found, &state.target) {
                (Some(found), Some(target)) => found.key.cmp(&target.key),
                _ => Ordering::Greater,
            };
            if order == Ordering::Less {
                self.discard(session, &mut parts[turn]);
                continue;
            }
            // Only the scan that found the row first releases it.
            if let Some(missed) = state.target.take_if(|_| order == Ordering::Greater) {
                self.discard(session, &mut parts[missed.parts[0]]);
            }
            let Some(ScannedRow { key, row, .. }) = found else {
                state.has_ended = true;
                break;
            };
            let target = state.target.get_or_insert_with(|| Target {
                key,
                row: Row::clone(&row),
                parts: Vec::new(),
            });
            for column in &parts[turn].plan.index_layout().columns {
                Row::make_mut(&mut target.row)[*column] = row[*column].clone();
            }
            target.parts.push(turn);
            state.turn = (turn + 1) % parts.len();
            if let Some(Target { key, row, .. }) = state
                .target
                .take_if(|target| target.parts.len() == parts.len())
            {
                state.turn = 0;
                return Ok(Some(ScannedRow {
                    key,
                    row,
                    tentative: false,
                }));
            }
        }
        Ok(None)
    }
}
