//! Executes queries over joined rows: projection, `DISTINCT`, sorting, limits and set operations.

use std::cmp::Ordering;
use std::sync::Arc;

use rowlock_engine::interrupt;
use rowlock_engine::stack;
use rowlock_model::{DbError, Dialect, Row, Value};

use super::join::ReadRequest;
use super::{Executor, filesort, semijoin};
use crate::exec::eval::{Frame, eval, eval_predicate};
use crate::exec::storage::{AccessPlan, JoinMethod, Purpose, Stop, Storage, TieOrder};
use crate::limits;
use crate::plan::expr::{AggregateKind, Comparison, Expr};
use crate::plan::query::{Body, KeyOp, Query, RangeKind, Select, SetOp, SortBy, SortKey};
use crate::value::{as_int_rounded, compare};

/// A projected row: the visible targets, followed by those needed only for sorting.
type Targets = Vec<Value>;

impl<'e, S: Storage> Executor<'e, S> {
    /// Runs a query and returns at most `max_rows` rows.
    pub(super) fn query(
        &mut self,
        query: &Query,
        outer: Option<&Frame<'_>>,
        max_rows: Option<u64>,
    ) -> Result<Vec<Row>, Stop> {
        let rows = stack::grow(|| self.query_rows(query, outer, max_rows))?;
        limits::work(query.with.len())?;
        Ok(rows)
    }

    fn query_rows(
        &mut self,
        query: &Query,
        outer: Option<&Frame<'_>>,
        max_rows: Option<u64>,
    ) -> Result<Vec<Row>, Stop> {
        for cte in &query.with {
            self.ctes.remove(&cte.id);
        }
        let frame = Frame {
            with: &query.with,
            ..Frame::empty(outer)
        };
        let offset = match &query.offset {
            Some(offset) => self.eval_limit(offset, &frame)?.unwrap_or(0),
            None => 0,
        };
        let limit = match &query.limit {
            Some(limit) => self.eval_limit(limit, &frame)?,
            None => None,
        };
        let limit = match (limit, max_rows) {
            (Some(limit), Some(max_rows)) => Some(limit.min(max_rows)),
            (limit, max_rows) => limit.or(max_rows),
        };
        let row_limit = limit.map(|limit| limit.saturating_add(offset));
        let row_limit = row_limit.filter(|_| !query.calc_found_rows);
        if !query.calc_found_rows && limit == Some(0) {
            self.found = 0;
            return Ok(Vec::new());
        }
        let mut rows = match &query.body {
            Body::Select(select) => self.select(select, query, outer, row_limit)?,
            Body::Values(rows) => {
                let mut out = Vec::new();
                for row in rows {
                    out.push(self.values(row, &frame)?);
                }
                sort_rows(out, &query.sort)?
            }
            Body::Set {
                op,
                all,
                by,
                left,
                right,
            } => {
                let left = self.query(left, Some(&frame), None)?;
                let right = self.query(right, Some(&frame), None)?;
                let rows = apply_set_op(*op, *all, by, left, right, self.dialect)?;
                let rows = rows.into_iter().map(|row| row.to_vec()).collect();
                sort_rows(rows, &query.sort)?
            }
        };
        let all = rows.len() as u64;
        let sets = matches!(query.body, Body::Set { .. }) && self.dialect == Dialect::MariaDb;
        self.found = match limit {
            // MariaDB materializes all rows of a set operation.
            Some(limit) if !query.calc_found_rows && !sets => all.min(limit.saturating_add(offset)),
            _ => all,
        };
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        rows.drain(..offset.min(rows.len()));
        if let Some(limit) = limit {
            rows.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
        }
        let width = query.columns.len();
        Ok(rows
            .into_iter()
            .map(|mut row| {
                row.truncate(width);
                Arc::from(row)
            })
            .collect())
    }

    /// Calls `sink` with each row of a query. Rows are streamed as they are read if no operation
    /// needs to buffer them.
    pub(super) fn for_each_row(
        &mut self,
        query: &Query,
        outer: Option<&Frame<'_>>,
        sink: &mut dyn FnMut(&mut Self, Row) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let select = match &query.body {
            Body::Select(select) => select,
            Body::Values(_) | Body::Set { .. } => {
                return self.for_each_buffered_row(query, outer, sink);
            }
        };
        let plain = select.grouping.is_none()
            && select.windows.is_empty()
            && select.distinct.is_none()
            && query.offset.is_none()
            && query.with.is_empty()
            && select.source.from.is_some()
            && !semijoin::uses_hash_semijoin(select, self.dialect);
        if !plain {
            return self.for_each_buffered_row(query, outer, sink);
        }
        let limit = match &query.limit {
            Some(limit) => self.eval_limit(limit, &Frame::empty(outer))?,
            None => None,
        };
        if limit == Some(0) {
            return Ok(());
        }
        let sort = query.sort.iter();
        let order: Vec<SortKey> = sort.map(|key| resolve_sort_key(key, select)).collect();
        let purposes = vec![Purpose::Read; select.source.range.len()];
        let request = ReadRequest {
            source: &select.source,
            purposes: &purposes,
            order: &order,
            limit,
            with: &query.with,
            exposes_row_order: true,
        };
        let choice = self.choose(&request, outer)?;
        if !order.is_empty() && !choice.sorted {
            return self.for_each_buffered_row(query, outer, sink);
        }
        let mut count = 0;
        let width = query.columns.len();
        self.join(&request, &choice, outer, &mut |executor, current| {
            let frame = Frame {
                with: &query.with,
                ..Frame::from_rows(&current.tuples, outer)
            };
            let mut row = executor.values(&select.targets, &frame)?;
            row.truncate(width);
            sink(executor, row.into())?;
            count += 1;
            Ok(limit.is_none_or(|limit| count < limit))
        })
    }

    fn for_each_buffered_row(
        &mut self,
        query: &Query,
        outer: Option<&Frame<'_>>,
        sink: &mut dyn FnMut(&mut Self, Row) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        for row in self.query(query, outer, None)? {
            sink(self, row)?;
        }
        Ok(())
    }

    /// Evaluates `LIMIT` or `OFFSET`. `None` means no limit.
    pub(super) fn eval_limit(
        &mut self,
        expr: &Expr,
        frame: &Frame<'_>,
    ) -> Result<Option<u64>, Stop> {
        let value = eval(expr, frame, self)?;
        let sqlite = self.dialect == Dialect::Sqlite;
        match &value {
            // On SQLite, a negative limit means no limit, and a negative offset means 0.
            Value::Int(i) => match u64::try_from(*i) {
                Ok(count) => Ok(Some(count)),
                Err(_) if sqlite => Ok(None),
                Err(_) => Err(DbError::unsupported("a negative limit", None).into()),
            },
            other if sqlite => {
                match crate::value::parse_numeric_prefix(&crate::value::sqlite_text(other)) {
                    (Value::Int(i), true) => Ok(u64::try_from(i).ok()),
                    _ => Err(crate::errors::sqlite(20, "datatype mismatch").into()),
                }
            }
            other => Ok(as_int_rounded(other).and_then(|i| u64::try_from(i).ok())),
        }
    }

    fn select(
        &mut self,
        select: &Select,
        query: &Query,
        outer: Option<&Frame<'_>>,
        row_limit: Option<u64>,
    ) -> Result<Vec<Targets>, Stop> {
        let plain = select.grouping.is_none() && select.windows.is_empty();
        let streams = plain
            && select.distinct.is_none()
            && !semijoin::uses_hash_semijoin(select, self.dialect);
        // The engine can provide the order only if no grouping or other buffering step follows the
        // scan.
        let order: Vec<SortKey> = if streams {
            query
                .sort
                .iter()
                .map(|key| resolve_sort_key(key, select))
                .collect()
        } else {
            Vec::new()
        };
        let exposes_order = self.read_context.depth == 0 || query.limit.is_some();
        // The minimum or maximum of an indexed column is read from one end of the index.
        let min_max_key = self.min_max_sort_key(select);
        let order = min_max_key.clone().map_or(order, |key| vec![key]);
        let purposes = vec![Purpose::Read; select.source.range.len()];
        let request = ReadRequest {
            source: &select.source,
            purposes: &purposes,
            order: &order,
            limit: match min_max_key {
                Some(_) => Some(1),
                None => row_limit.filter(|_| streams),
            },
            with: &query.with,
            exposes_row_order: select.grouping.is_none() && exposes_order,
        };
        let choice = match select.source.from {
            Some(_) => self.choose(&request, outer)?,
            None => AccessPlan {
                order: Vec::new(),
                access: Vec::new(),
                sorted: true,
                impossible: false,
                method: JoinMethod::NestedLoop,
            },
        };
        let sorted = query.sort.is_empty() || (streams && choice.sorted);
        if !plain {
            let rows = self.grouped_rows(select, query, &request, &choice, outer)?;
            let rows = distinct(rows, select)?;
            return Ok(sort_rows(rows, &query.sort)?);
        }
        let stop_at = row_limit.filter(|_| sorted && select.distinct.is_none());
        let queue = match (&select.source.range[..], row_limit) {
            ([entry], Some(limit)) if streams && !sorted => match &entry.kind {
                RangeKind::Table(table) => {
                    Some((self.storage.tie_order(), Arc::clone(table), limit))
                }
                _ => None,
            },
            _ => None,
        };
        let queue = queue.filter(|(ties, ..)| *ties != TieOrder::ScanOrder);
        let mut positions: Vec<Vec<u8>> = Vec::new();
        let mut rows: Vec<Targets> = Vec::new();
        self.join(&request, &choice, outer, &mut |executor, current| {
            let frame = Frame {
                with: &query.with,
                ..Frame::from_rows(&current.tuples, outer)
            };
            let row = executor.values(&select.targets, &frame)?;
            rows.push(row);
            if let Some((_, table, _)) = &queue
                && let Some(stored) = &current.stored[0]
            {
                positions.push(executor.storage.position(table, stored));
            }
            Ok(stop_at.is_none_or(|stop| (rows.len() as u64) < stop))
        })?;
        let rows = distinct(rows, select)?;
        if sorted {
            return Ok(rows);
        }
        let by_key = |a: &usize, b: &usize| compare_targets(&query.sort, &rows[*a], &rows[*b]);
        let mut order: Vec<usize> = (0..rows.len()).collect();
        match queue.filter(|_| positions.len() == rows.len()) {
            Some((ties, _, limit)) => {
                order = filesort::top_n(order, limit, by_key)?;
                interrupt::sort_by(&mut order, &|a, b| match ties {
                    TieOrder::QueueByPosition => {
                        by_key(a, b).then_with(|| positions[*a].cmp(&positions[*b]))
                    }
                    _ => by_key(a, b),
                })?;
            }
            None => interrupt::sort_by(&mut order, &by_key)?,
        }
        if exposes_order {
            let visible = |order: &[usize]| -> Vec<&[Value]> {
                let first = order.iter().take(filesort::kept(row_limit));
                first.map(|at| &rows[*at][..query.columns.len()]).collect()
            };
            order = self.vary_ties(order, rows.len(), row_limit, by_key, visible)?;
        }
        Ok(filesort::permute(rows, &order))
    }

    /// Evaluates grouping and window functions over the joined rows.
    fn grouped_rows(
        &mut self,
        select: &Select,
        query: &Query,
        request: &ReadRequest<'_>,
        choice: &AccessPlan,
        outer: Option<&Frame<'_>>,
    ) -> Result<Vec<Targets>, Stop> {
        // The input of each output row: either source rows or the values of a group.
        let mut inputs = Vec::new();
        match &select.grouping {
            Some(grouping) => {
                let groups = self.groups(grouping, request, choice, outer)?;
                for group in groups {
                    let frame = Frame {
                        group: &group,
                        with: &query.with,
                        ..Frame::empty(outer)
                    };
                    let keep = match &grouping.having {
                        Some(having) => eval_predicate(having, &frame, self)?,
                        None => true,
                    };
                    if keep {
                        inputs.push((Vec::new(), group));
                    }
                }
            }
            None => self.join(request, choice, outer, &mut |_, current| {
                limits::work(current.tuples.len())?;
                inputs.push((current.tuples.clone(), Vec::new()));
                Ok(true)
            })?,
        }
        let windows = self.windows(&select.windows, &inputs, &query.with, outer)?;
        let mut rows = Vec::new();
        for (i, (tuples, group)) in inputs.iter().enumerate() {
            let frame = Frame {
                rows: tuples,
                group,
                windows: &windows[i],
                with: &query.with,
                outer,
            };
            rows.push(self.values(&select.targets, &frame)?);
        }
        Ok(rows)
    }

    /// Returns the sort key under which the first row holds the value of the only aggregate.
    /// Applies to `MIN` or `MAX` of a column of a single table whose predicates are all equalities
    /// (MySQL manual, "Aggregate Functions").
    fn min_max_sort_key(&self, select: &Select) -> Option<SortKey> {
        if self.dialect == Dialect::Sqlite || !select.windows.is_empty() {
            return None;
        }
        let grouping = select.grouping.as_ref().filter(|g| !g.has_group_by)?;
        let [aggregate] = &grouping.aggregates[..] else {
            return None;
        };
        let [entry] = &select.source.range[..] else {
            return None;
        };
        let descending = match aggregate.kind {
            AggregateKind::Max => true,
            AggregateKind::Min => false,
            _ => return None,
        };
        let [
            column @ Expr::Column {
                level: 0,
                column: at,
                ..
            },
        ] = &aggregate.args[..]
        else {
            return None;
        };
        if let RangeKind::Table(table) = &entry.kind
            && !self.storage.optimizes_min_max(table, *at as usize)
        {
            return None;
        }
        let is_equality = |at: usize| {
            let mut of = entry.conditions.iter().filter(|c| c.conjunct == Some(at));
            of.any(|c| c.constant && c.op == KeyOp::Eq)
        };
        let key = SortKey {
            by: SortBy::Expr(column.clone()),
            comparison: aggregate.by,
            descending,
            nulls_flipped: false,
        };
        let bound = (0..select.source.filter.len()).all(is_equality);
        (bound && aggregate.filter.is_none()).then_some(key)
    }
}

/// Replaces a sort key's target position with the target expression.
fn resolve_sort_key(key: &SortKey, select: &Select) -> SortKey {
    let by = match &key.by {
        SortBy::Target(target) => SortBy::Expr(select.targets[*target].clone()),
        other => other.clone(),
    };
    SortKey { by, ..key.clone() }
}

/// Compares two values in the direction of a sort key.
pub(super) fn compare_key(key: &SortKey, a: &Value, b: &Value) -> Ordering {
    let nulls = a.is_null() != b.is_null();
    let ordering = compare(key.comparison, a, b);
    if key.descending != (nulls && key.nulls_flipped) {
        ordering.reverse()
    } else {
        ordering
    }
}

fn compare_targets(sort: &[SortKey], a: &[Value], b: &[Value]) -> Ordering {
    for key in sort {
        let SortBy::Target(target) = key.by else {
            continue;
        };
        let ordering = compare_key(key, &a[target], &b[target]);
        if ordering != Ordering::Equal {
            return ordering;
        }
    }
    Ordering::Equal
}

fn rows_equal(by: &[Comparison], a: &[Value], b: &[Value]) -> bool {
    by.iter()
        .zip(a.iter().zip(b))
        .all(|(by, (a, b))| compare(*by, a, b) == Ordering::Equal)
}

/// Removes duplicate rows, keeping the first of each.
pub(super) fn distinct_rows(rows: Vec<Row>, by: &[Comparison]) -> Result<Vec<Row>, DbError> {
    limits::distinct(rows, |a, b| rows_equal(by, a, b))
}

/// Returns the index of the first of `rows` that equals `row`.
pub(super) fn find_row(
    rows: &[Row],
    row: &Row,
    by: &[Comparison],
) -> Result<Option<usize>, DbError> {
    limits::position(rows, |other| rows_equal(by, other, row))
}

fn distinct(rows: Vec<Targets>, select: &Select) -> Result<Vec<Targets>, DbError> {
    let Some(by) = &select.distinct else {
        return Ok(rows);
    };
    // The values after those that are compared are sort keys. If duplicates differ in them, the
    // server sorts by those of whichever row its plan reads first.
    let is_ambiguous = std::cell::Cell::new(false);
    let rows = limits::distinct(rows, |a, b| {
        let is_duplicate = rows_equal(by, a, b);
        if is_duplicate && a[by.len()..] != b[by.len()..] {
            is_ambiguous.set(true);
        }
        is_duplicate
    })?;
    if is_ambiguous.get() {
        let feature = "DISTINCT with ORDER BY expressions that differ between duplicate rows";
        return Err(DbError::unsupported(feature, None));
    }
    Ok(rows)
}

fn sort_rows(mut rows: Vec<Targets>, sort: &[SortKey]) -> Result<Vec<Targets>, DbError> {
    if !sort.is_empty() {
        interrupt::sort_by(&mut rows, &|a, b| compare_targets(sort, a, b))?;
    }
    Ok(rows)
}

/// Applies a set operation. SQLite sorts the result of every operation except `UNION ALL`.
fn apply_set_op(
    op: SetOp,
    all: bool,
    by: &[Comparison],
    left: Vec<Row>,
    right: Vec<Row>,
    dialect: Dialect,
) -> Result<Vec<Row>, DbError> {
    limits::work(left.len() + right.len())?;
    if all && op == SetOp::Union {
        return Ok(left.into_iter().chain(right).collect());
    }
    let mut rows = match op {
        SetOp::Union => distinct_rows(left.into_iter().chain(right).collect(), by)?,
        SetOp::Intersect | SetOp::Except if all => {
            let mut others = right;
            let mut retained = Vec::new();
            for row in left {
                let found = find_row(&others, &row, by)?;
                if let Some(found) = found {
                    others.remove(found);
                }
                if found.is_some() == (op == SetOp::Intersect) {
                    retained.push(row);
                }
            }
            return Ok(retained);
        }
        SetOp::Intersect | SetOp::Except => {
            let mut retained = Vec::new();
            for row in left {
                if find_row(&right, &row, by)?.is_some() == (op == SetOp::Intersect) {
                    retained.push(row);
                }
            }
            distinct_rows(retained, by)?
        }
    };
    if dialect == Dialect::Sqlite {
        interrupt::sort_by(&mut rows, &|a, b| {
            let orders = by.iter().zip(a.iter().zip(b.iter()));
            orders
                .map(|(by, (a, b))| compare(*by, a, b))
                .find(|ordering| *ordering != Ordering::Equal)
                .unwrap_or(Ordering::Equal)
        })?;
    }
    Ok(rows)
}
