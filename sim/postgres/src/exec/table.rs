//! Sequential and index scans of stored tables, including the predicate locks that they take at
//! SERIALIZABLE.

use std::sync::Arc;

use rowlock_engine::{interrupt, uncommitted};
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::{
    Index, IndexKey, IndexMethod, RelationId, Sequence, Table,
};
use rowlock_sql_postgres::plan::expr::{Scope, SystemColumn};
use rowlock_sql_postgres::plan::query::{KeyCondition, KeyOp};
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::types::key::normalize;

use super::bound::{BoundRow, OuterScope};
use super::partition::to_ancestor_row;
use super::source::{Sink, has_equality_on_all_keys};
use super::{Exec, Flow, Stop};
use crate::difference::EXTENSION_INDEX_ORDER;
use crate::{IndexSearch, VersionId, compare_values};

/// The result of an index search.
#[derive(Default)]
struct IndexMatches {
    /// The matching tuple versions.
    items: Vec<VersionId>,
    /// The subset of `items` to report to SSI as the scan reaches them. Empty below SERIALIZABLE.
    ssi_reads: Vec<VersionId>,
}

impl Exec<'_> {
    /// Binds a stored tuple version to a range table entry.
    #[inline]
    pub(super) fn bind(&self, version: VersionId) -> BoundRow {
        BoundRow::stored(Row::clone(self.store.row(version)), version)
    }

    /// Binds `entry` to each visible row of a table, using the index conditions in `keys` if given.
    /// If `map` is given, it maps each row to the columns of an ancestor table.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn table_rows(
        &mut self,
        table: &Table,
        map: Option<&[usize]>,
        keys: Option<(usize, &[KeyCondition])>,
        outer: OuterScope<'_>,
        bound: &mut [BoundRow],
        entry: usize,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        match keys {
            None => {
                let items = self.store.scan(table.id);
                interrupt::charge(items.len() * 16);
                if items.len() > 1 && table.indexes.iter().any(is_partly_carried) {
                    self.store.differences.record(&EXTENSION_INDEX_ORDER);
                }
                self.record_seq_scan(table.id, &items)?;
                self.visible_rows(items.iter().copied(), map, bound, entry, sink)
            }
            Some((index, keys)) => {
                let found = self.index_rows(table, index, keys, outer, bound)?;
                self.fetched_rows(&found, map, bound, entry, sink)
            }
        }
    }

    /// Binds `entry` to each visible row that one of several index searches finds, as `BitmapOr`
    /// does.
    pub(super) fn union_rows<'k>(
        &mut self,
        table: &Table,
        searches: impl Iterator<Item = (usize, &'k [KeyCondition])>,
        outer: OuterScope<'_>,
        bound: &mut [BoundRow],
        entry: usize,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let mut all = IndexMatches::default();
        for (index, keys) in searches {
            let found = self.index_rows(table, index, keys, outer, bound)?;
            all.items.extend(found.items);
            all.ssi_reads.extend(found.ssi_reads);
        }
        self.sort_by_heap_order(&mut all.items);
        self.sort_by_heap_order(&mut all.ssi_reads);
        self.fetched_rows(&all, None, bound, entry, sink)
    }

    /// Binds `entry` to each visible version in `versions`.
    pub(super) fn visible_rows(
        &mut self,
        versions: impl Iterator<Item = VersionId>,
        map: Option<&[usize]>,
        bound: &mut [BoundRow],
        entry: usize,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        for version in versions {
            interrupt::check()?;
            if !self.store.visible(self.session, &self.snapshot, version) {
                continue;
            }
            bound[entry] = match map {
                None => self.bind(version),
                Some(_) => BoundRow::stored(to_ancestor_row(map, self.store.row(version)), version),
            };
            if sink(self, bound)? == Flow::Done {
                return Ok(Flow::Done);
            }
        }
        Ok(Flow::Continue)
    }

    /// Binds `entry` to each visible version that an index search returned. At SERIALIZABLE, the
    /// reads are reported to SSI page by page as the scan reaches them.
    fn fetched_rows(
        &mut self,
        found: &IndexMatches,
        map: Option<&[usize]>,
        bound: &mut [BoundRow],
        entry: usize,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        if found.ssi_reads.is_empty() {
            let items = found.items.iter().copied();
            return self.visible_rows(items, map, bound, entry, sink);
        }
        let mut items = &found.items[..];
        let mut ssi_reads = &found.ssi_reads[..];
        while let Some(first) = items.first() {
            let page = self.store.tuple_location(*first).0;
            let same = items.iter();
            let same = same.take_while(|v| self.store.tuple_location(**v).0 == page);
            let (here, later) = items.split_at(same.count());
            // The versions to report are a subsequence of the items.
            let mut count = 0;
            for version in here {
                count += usize::from(ssi_reads.get(count) == Some(version));
            }
            self.store
                .ssi_fetch(self.run, &self.snapshot, &ssi_reads[..count])?;
            let here = here.iter().copied();
            if self.visible_rows(here, map, bound, entry, sink)? == Flow::Done {
                return Ok(Flow::Done);
            }
            items = later;
            ssi_reads = &ssi_reads[count..];
        }
        Ok(Flow::Continue)
    }

    /// Searches an index. The result may be a superset of the matching versions, but never misses
    /// one. Unless at most one row can match, versions are returned in the physical order of their
    /// HOT chains, as in the server's bitmap scan, or in key order if bitmap scans are disabled.
    fn index_rows(
        &mut self,
        table: &Table,
        index: usize,
        keys: &[KeyCondition],
        outer: OuterScope<'_>,
        bound: &[BoundRow],
    ) -> Result<IndexMatches, Stop> {
        self.note_index_read(table);
        let index = &table.indexes[index];
        if matches!(index.method, IndexMethod::Gin { .. }) {
            return self.gin_rows(index, keys, outer, bound);
        }
        let mut prefix: Vec<Value> = Vec::with_capacity(keys.len());
        let mut any_values: Option<Arc<[Value]>> = None;
        for (position, condition) in keys.iter().enumerate() {
            if condition.key != position {
                break;
            }
            match condition.op {
                KeyOp::Eq => {
                    let value = self.key_operand(index, condition, bound, outer)?;
                    if value.is_null() {
                        return Ok(IndexMatches::default());
                    }
                    prefix.push(value);
                }
                KeyOp::IsNull => prefix.push(Value::Null),
                KeyOp::Any => {
                    match self.key_operand(index, condition, bound, outer)? {
                        Value::Array(items) => any_values = Some(items),
                        _ => return Ok(IndexMatches::default()),
                    }
                    break;
                }
                KeyOp::Lt | KeyOp::Le | KeyOp::Gt | KeyOp::Ge | KeyOp::Contains => break,
            }
        }
        let mut found: Vec<VersionId> = match &any_values {
            Some(items) => {
                let mut found = Vec::new();
                let mut items: Vec<&Value> = items.iter().filter(|v| !v.is_null()).collect();
                items.sort_by(|a, b| compare_values(a, b));
                items.dedup_by(|a, b| compare_values(a, b).is_eq());
                for item in items {
                    interrupt::check()?;
                    prefix.push(item.clone());
                    found.extend(self.store.index_lookup(index.id, &prefix, false));
                    prefix.pop();
                }
                found
            }
            None if prefix.is_empty() => {
                let entries = self.store.index_scan(index.id, false);
                entries.iter().map(|entry| entry.version).collect()
            }
            None => self.store.index_lookup(index.id, &prefix, false),
        };
        interrupt::reserve(found.len() * 16)?;
        let mut ssi_reads = match index.method {
            IndexMethod::BTree => {
                self.record_btree_search(index, keys, prefix, &found, outer, bound)?
            }
            _ => {
                let searched = any_values.map_or(prefix, |items| items.to_vec());
                self.record_key_search(index.id, searched, &found)?
            }
        };
        let is_lookup = index.unique && has_equality_on_all_keys(index.keys.len(), keys);
        if !is_lookup
            && found.len() > 1
            && (index.method != IndexMethod::BTree || self.uses_bitmaps())
        {
            self.sort_by_heap_order(&mut found);
            self.sort_by_heap_order(&mut ssi_reads);
        }
        Ok(IndexMatches {
            items: found,
            ssi_reads,
        })
    }

    /// Evaluates the operand of an index condition, in the form that the index stores.
    pub(super) fn key_operand(
        &mut self,
        index: &Index,
        condition: &KeyCondition,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<Value, Stop> {
        let operand = self.evaluate(&condition.operand, bound, outer)?;
        Ok(normalize(operand, index.keys[condition.key].ty))
    }

    /// Searches a GIN index for the versions whose arrays contain all elements given in the
    /// conditions.
    fn gin_rows(
        &mut self,
        index: &Index,
        keys: &[KeyCondition],
        outer: OuterScope<'_>,
        bound: &[BoundRow],
    ) -> Result<IndexMatches, Stop> {
        let mut target: Vec<Value> = Vec::new();
        for condition in keys {
            match self.key_operand(index, condition, bound, outer)? {
                Value::Array(items) => target.extend(items.iter().cloned()),
                _ => return Ok(IndexMatches::default()),
            }
        }
        if target.iter().any(Value::is_null) {
            return Ok(IndexMatches::default());
        }
        if target.is_empty() && self.is_serializable() {
            let feature = "a full scan of a GIN index at SERIALIZABLE";
            return Err(DbError::unsupported(feature, None).into());
        }
        let has_all = |key: &Value| {
            let Value::Array(items) = key else {
                return false;
            };
            let has = |target: &Value| {
                let mut items = items.iter().filter(|v| !v.is_null());
                items.any(|v| compare_values(v, target).is_eq())
            };
            target.iter().all(has)
        };
        let entries = self.store.index_scan(index.id, false);
        let found = entries.iter().filter(|entry| has_all(&entry.key[0]));
        let mut found: Vec<VersionId> = found.map(|entry| entry.version).collect();
        self.sort_by_heap_order(&mut found);
        let ssi_reads = self.record_key_search(index.id, target, &found)?;
        Ok(IndexMatches {
            items: found,
            ssi_reads,
        })
    }

    /// Returns whether an index search that may find several rows is a bitmap scan.
    fn uses_bitmaps(&self) -> bool {
        let settings = self.planner();
        settings.bitmapscan || !settings.indexscan
    }

    /// Sorts versions into the physical order of their HOT chains and removes duplicates.
    fn sort_by_heap_order(&mut self, versions: &mut Vec<VersionId>) {
        if let [first, _, ..] = versions[..] {
            // Lookups of unique keys do not record this themselves.
            let table = self.store.version(first).table;
            self.store.mark_order_observed(table);
        }
        versions.sort_unstable_by_key(|v| {
            let version = self.store.version(*v);
            (version.root, version.position)
        });
        versions.dedup();
    }

    /// Reports a key search of a non-B-tree index to SSI. Returns the versions to report as the
    /// scan reaches them, or none below SERIALIZABLE.
    fn record_key_search(
        &mut self,
        index: RelationId,
        keys: Vec<Value>,
        found: &[VersionId],
    ) -> Result<Vec<VersionId>, Stop> {
        if !self.is_serializable() {
            return Ok(Vec::new());
        }
        let searched = IndexSearch::Keys(keys);
        self.store.ssi_search(self.run, index, &searched)?;
        Ok(found.to_vec())
    }

    /// At SERIALIZABLE, reports the start of a sequential scan over `items` to SSI.
    pub(super) fn record_seq_scan(
        &mut self,
        table: RelationId,
        items: &[VersionId],
    ) -> Result<(), Stop> {
        if self.is_serializable() && !self.reads_recorded_elsewhere {
            let found = self.schema.tables.get(&table);
            let mut indexes = found.iter().flat_map(|t| &t.indexes);
            let searched = |index: &Index| {
                matches!(index.method, IndexMethod::Gin { .. }) && index.keys[0].ty == Type::Jsonb
            };
            if indexes.any(searched) {
                let feature = "a table with a GIN index on jsonb at SERIALIZABLE";
                return Err(DbError::unsupported(feature, None).into());
            }
            if let Some(table) = found {
                reject_unsearched_indexes(table)?;
            }
            self.store
                .ssi_scan(self.run, &self.snapshot, table, items)?;
        }
        Ok(())
    }

    /// At SERIALIZABLE, reports to SSI that an index lookup of the keys starting with `prefix`
    /// returned `found`.
    pub(super) fn record_index_lookup(
        &mut self,
        index: RelationId,
        prefix: &[Value],
        found: &[VersionId],
    ) -> Result<(), Stop> {
        if self.is_serializable() {
            let ranks = self.store.span(index, prefix);
            self.record_index_range(index, ranks, found)?;
        }
        Ok(())
    }

    /// Reports to SSI that a scan from one end of an index returned `found`.
    pub(super) fn record_index_end_scan(
        &mut self,
        index: RelationId,
        found: &[VersionId],
    ) -> Result<(), Stop> {
        let ranks = self.store.span_of(index, found);
        self.record_index_range(index, ranks, found)
    }

    fn record_index_range(
        &mut self,
        index: RelationId,
        ranks: std::ops::Range<usize>,
        found: &[VersionId],
    ) -> Result<(), Stop> {
        let searched = IndexSearch::Ranks(ranks);
        self.store.ssi_search(self.run, index, &searched)?;
        self.store.ssi_fetch(self.run, &self.snapshot, found)?;
        Ok(())
    }

    /// Reports a B-tree search to SSI. Returns the versions to report as the scan reaches them, or
    /// none below SERIALIZABLE.
    fn record_btree_search(
        &mut self,
        index: &Index,
        keys: &[KeyCondition],
        prefix: Vec<Value>,
        found: &[VersionId],
        outer: OuterScope<'_>,
        bound: &[BoundRow],
    ) -> Result<Vec<VersionId>, Stop> {
        if !self.is_serializable() {
            return Ok(Vec::new());
        }
        // The server evaluates all conditions on key columns inside the index.
        let mut found = found.to_vec();
        let mut narrowed = false;
        for (position, condition) in keys.iter().enumerate() {
            let done = position < prefix.len() && condition.key == position;
            let target: fn(std::cmp::Ordering) -> bool = match condition.op {
                KeyOp::Lt => std::cmp::Ordering::is_lt,
                KeyOp::Le => std::cmp::Ordering::is_le,
                KeyOp::Gt => std::cmp::Ordering::is_gt,
                KeyOp::Ge => std::cmp::Ordering::is_ge,
                KeyOp::Eq if !done => std::cmp::Ordering::is_eq,
                KeyOp::Eq | KeyOp::Any | KeyOp::IsNull | KeyOp::Contains => continue,
            };
            let operand = self.key_operand(index, condition, bound, outer)?;
            if operand.is_null() {
                // Nothing can match, so the server does not read the index.
                return Ok(Vec::new());
            }
            narrowed = true;
            let mut retained = Vec::new();
            for version in found {
                let row = Row::clone(self.store.row(version));
                let key = self.key_value(&index.keys[condition.key], &row, outer)?;
                if !key.is_null() && target(compare_values(&key, &operand)) {
                    retained.push(version);
                }
            }
            found = retained;
        }
        let ranks = if !narrowed && !prefix.is_empty() {
            self.store.span(index.id, &prefix)
        } else {
            self.store.span_of(index.id, &found)
        };
        let searched = IndexSearch::Ranks(ranks);
        self.store.ssi_search(self.run, index.id, &searched)?;
        Ok(found)
    }

    /// Returns the single row of a sequence that is queried as a table.
    pub(super) fn sequence_row(&mut self, sequence: &Sequence) -> Result<Row, Stop> {
        uncommitted::mark_observed();
        let (last, called) = self
            .store
            .sequence(self.session, sequence.id)
            .unwrap_or((sequence.start, false));
        let read = self.run.once_value(|| {
            Ok(Value::Array(
                [Value::Int(last), Value::Int(0), Value::Bool(called)].into(),
            ))
        })?;
        match read {
            Value::Array(row) => Ok(row),
            other => unreachable!("a sequence was recorded as {other:?}"),
        }
    }

    /// Records the tuple version of each bound row so that system columns can be evaluated.
    #[inline]
    pub(super) fn bind_addresses(&mut self, bound: &[BoundRow]) {
        if !self.info.reads_system_columns {
            return;
        }
        self.record_addresses(bound);
    }

    #[inline(never)]
    fn record_addresses(&mut self, bound: &[BoundRow]) {
        for b in bound {
            if let (Some(row), Some(version)) = (&b.row, b.version) {
                let address = (row.as_ptr(), version);
                if !self.addresses.contains(&address) {
                    self.addresses.retain(|(pointer, _)| *pointer != address.0);
                    self.addresses.push(address);
                }
            }
        }
    }

    /// Evaluates a system column.
    pub(super) fn system_column(
        &mut self,
        column: SystemColumn,
        entry: usize,
        scope: &Scope<'_>,
    ) -> Result<Value, Stop> {
        uncommitted::mark_observed();
        match column {
            SystemColumn::TableOid => self.store.observe_oids()?,
            SystemColumn::Ctid | SystemColumn::Xmin | SystemColumn::Xmax => {
                self.store.observe_identifiers()?;
            }
        }
        let pointer = scope.rows[entry].as_ptr();
        let found = self.addresses.iter().find(|(p, _)| *p == pointer);
        let Some(&(_, version)) = found else {
            return Ok(Value::Null);
        };
        match column {
            SystemColumn::Xmin => {
                let xmin = self.store.version(version).xmin;
                Ok(Value::Int(i64::from(xmin.0)))
            }
            SystemColumn::TableOid => {
                let table = self.store.version(version).table;
                Ok(Value::Int(i64::from(table.0)))
            }
            SystemColumn::Ctid => {
                let (page, item) = self.store.ctid(version);
                Ok(Value::text(format!("({page},{item})")))
            }
            SystemColumn::Xmax => {
                self.store.read_row_lock(version);
                let xmax = &self.store.version(version).xmax;
                let number = xmax.as_ref().map_or(0, |xmax| xmax.number());
                Ok(Value::Int(i64::from(number)))
            }
        }
    }

    /// Returns the table with the given ID.
    ///
    /// # Panics
    /// Panics if the table does not exist, which means that a constraint outlived its table.
    pub(super) fn table(&self, id: RelationId) -> Arc<Table> {
        match self.schema.tables.get(&id) {
            Some(table) => Arc::clone(table),
            None => panic!("table {id:?} was dropped but is still referenced"),
        }
    }
}

/// Returns whether the simulator ignores an index because of a carried key, although the server could
/// search it by another key.
fn is_partly_carried(index: &Index) -> bool {
    matches!(index.method, IndexMethod::Unsearched(_))
        && index.keys.iter().any(IndexKey::is_carried)
        && !index.keys.iter().all(IndexKey::is_carried)
}

/// Rejects a sequential scan at SERIALIZABLE for which the server might use an index instead, and
/// so take finer predicate locks.
fn reject_unsearched_indexes(table: &Table) -> Result<(), DbError> {
    for index in &table.indexes {
        let is_readable = |column: usize| table.columns[column].unmodeled.is_none();
        if let IndexMethod::Unsearched(method) = index.method
            && index
                .keys
                .iter()
                .any(|key| key.column.is_none_or(is_readable) && !key.is_carried())
        {
            let feature = format!("the {method} index {} at SERIALIZABLE", index.name);
            return Err(DbError::unsupported(feature, None));
        }
    }
    Ok(())
}
