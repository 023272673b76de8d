//! Executes queries, turning joined rows into result rows.
//!
//! The pipeline is `source -> [sort] -> lock -> offset/limit -> sink`. Row locking sits above the
//! sort and below the limit. Rows are locked one at a time until the limit is reached, a row that
//! locking discards is replaced by the next one, and the output is ordered by the key values from
//! before locking.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use rowlock_engine::{interrupt, stack};
use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::cost::ScanRequirements;
use rowlock_sql_postgres::plan::expr::{self, Scope};
use rowlock_sql_postgres::plan::query::{
    Body, Distinct, LockStrength, LockWaitPolicy, Query, RangeKind, RowLock as LockClause, Select,
    SetOp, SortKey, Source,
};

use super::bound::{BoundRow, OuterScope};
use super::order::GroupKey;
use super::planner::RowUse;
use super::{ANY_ONE_ROW, Exec, Flow, Stop};
use crate::difference::LOCKS_AFTER_ERROR;
use crate::{LockOutcome, RowLock, WaitPolicy, errors};

/// A callback that consumes the rows of a query.
pub(super) type RowSink<'s> = &'s mut dyn FnMut(&mut Exec<'_>, Row) -> Result<Flow, Stop>;

/// The minimum number of rows that an incremental sort reads before it looks for a group boundary.
const MIN_SORT_GROUP_SIZE: u64 = 32;

/// The remaining `OFFSET` and `LIMIT` counts.
struct LimitState {
    skip: u64,
    remaining: Option<u64>,
    /// The fraction of rows that the planner expects to be fetched. 0 means all rows.
    tuple_fraction: f64,
    /// Whether the sink has asked to stop.
    sink_stopped: bool,
    /// Whether the order of the rows has no effect.
    ignores_order: bool,
}

impl LimitState {
    /// Returns how many sorted rows decide the result: those up to the limit, and the next one,
    /// which may tie with the last. A row that cannot be locked does not count toward the limit.
    fn relevant_rows(&self, query: &Query) -> usize {
        match self.remaining {
            _ if self.ignores_order => 0,
            Some(left) if query.locks.is_empty() && !query.with_ties => {
                usize::try_from(self.skip.saturating_add(left).saturating_add(1))
                    .unwrap_or(usize::MAX)
            }
            _ => usize::MAX,
        }
    }
}

/// A row buffered for sorting.
struct SortRow {
    /// The target values. Targets that are evaluated after the sort are still NULL.
    row: Vec<Value>,
    /// The input rows, kept for row locking and postponed targets.
    bound: Vec<BoundRow>,
}

/// The result of locking a joined row.
enum LockRowsResult {
    /// The row is kept unchanged.
    Keep,
    /// Some input rows were replaced by newer versions, so the values computed from them must be
    /// reevaluated.
    Replaced,
    /// The row is discarded.
    Drop,
}

impl Exec<'_> {
    /// Executes `query` and passes the visible columns of each row to `sink`.
    pub(super) fn query(
        &mut self,
        query: &Query,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        interrupt::check()?;
        stack::grow(|| self.run_query(query, outer, sink))
    }

    fn run_query(
        &mut self,
        query: &Query,
        outer: OuterScope<'_>,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        self.open_ctes(&query.with, outer);
        let part = std::mem::take(&mut self.tuple_fraction);
        let ignores_order = std::mem::take(&mut self.ignores_order);
        let mut limit_state = self.eval_limit(query, outer)?;
        limit_state.ignores_order = ignores_order
            && query.limit.is_none()
            && query.offset.is_none()
            && query.locks.is_empty();
        limit_state.tuple_fraction = part;
        if limit_state.remaining == Some(0) {
            return Ok(Flow::Continue);
        }
        let visible = query.columns.len();
        match &query.body {
            Body::Select(select) => self.select(query, select, outer, &mut limit_state, sink)?,
            Body::Values(rows) if query.sort.is_empty() => {
                let mut flow = Flow::Continue;
                for exprs in rows {
                    let row = self.project(exprs, &[], outer)?;
                    flow = emit_row(self, &mut limit_state, trim(row, visible), sink)?;
                    if flow == Flow::Done {
                        break;
                    }
                }
                flow
            }
            Body::Values(rows) => {
                let mut all = Vec::with_capacity(rows.len());
                for exprs in rows {
                    all.push(self.project(exprs, &[], outer)?);
                }
                self.sort_and_emit(all, query, &mut limit_state, sink)?
            }
            Body::Set {
                op: SetOp::Union,
                all: true,
                left,
                right,
            } if query.sort.is_empty() => {
                let mut flow = self.query(
                    left,
                    OuterScope::nested_in(&outer.scope()),
                    &mut |exec, row| emit_row(exec, &mut limit_state, row.to_vec(), sink),
                )?;
                if flow == Flow::Continue {
                    flow = self.query(
                        right,
                        OuterScope::nested_in(&outer.scope()),
                        &mut |exec, row| emit_row(exec, &mut limit_state, row.to_vec(), sink),
                    )?;
                }
                flow
            }
            Body::Set {
                op,
                all,
                left,
                right,
            } => {
                let mut rows = self.set_operation(*op, *all, left, right, outer)?;
                if query.sort.is_empty() {
                    self.order_groups(
                        &mut rows,
                        |row| GroupKey::of_output(row, query),
                        !limit_state.ignores_order,
                    );
                }
                self.sort_and_emit(rows, query, &mut limit_state, sink)?
            }
        };
        // Reaching this query's limit must not stop the enclosing query.
        Ok(if limit_state.sink_stopped {
            Flow::Done
        } else {
            Flow::Continue
        })
    }

    /// Executes a query and collects all of its rows.
    pub(super) fn all_rows(
        &mut self,
        query: &Query,
        outer: OuterScope<'_>,
    ) -> Result<Vec<Row>, Stop> {
        let mut rows = Vec::new();
        self.query(query, outer, &mut |_, row| {
            rows.push(row);
            Ok(Flow::Continue)
        })?;
        Ok(rows)
    }

    fn eval_limit(&mut self, query: &Query, outer: OuterScope<'_>) -> Result<LimitState, Stop> {
        let mut count = |e: &Option<expr::Expr>, clause: &str| -> Result<Option<u64>, Stop> {
            let Some(e) = e else { return Ok(None) };
            match self.evaluate(e, &[], outer)? {
                Value::Null => Ok(None),
                Value::Int(n) => Ok(Some(
                    u64::try_from(n).map_err(|_| errors::negative_count(clause))?,
                )),
                other => unreachable!("{clause} is a bigint, not {other:?}"),
            }
        };
        let left = count(&query.limit, "LIMIT")?;
        let skip = count(&query.offset, "OFFSET")?.unwrap_or(0);
        Ok(LimitState {
            skip,
            remaining: left,
            tuple_fraction: 0.0,
            sink_stopped: false,
            ignores_order: false,
        })
    }

    fn select(
        &mut self,
        query: &Query,
        select: &Select,
        outer: OuterScope<'_>,
        limit_state: &mut LimitState,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        if select.grouping.is_some()
            || !select.windows.is_empty()
            || select.distinct != Distinct::No
        {
            // With `ORDER BY`, only the order of ties is open, and the sort takes care of that.
            let unsorted = query.sort.is_empty().then_some(!limit_state.ignores_order);
            let is_distinct = select.distinct == Distinct::All;
            let rows = self.grouped_rows(select, outer, unsorted.filter(|_| !is_distinct))?;
            let mut rows = self.distinct_rows(rows, select, query, outer)?;
            if let (Some(order_matters), true) = (unsorted, is_distinct) {
                self.order_groups(
                    &mut rows,
                    |row| GroupKey::of_output(row, query),
                    order_matters,
                );
            }
            return self.sort_and_emit(rows, query, limit_state, sink);
        }
        if !self.store.is_traced() {
            return self.select_ungrouped(query, select, outer, limit_state, sink);
        }
        self.run_traced(&select.source, Some((query, select)), outer, &mut |exec| {
            exec.select_ungrouped(query, select, outer, limit_state, sink)
        })
    }

    /// Executes a query block without grouping, including its sort and row locks.
    fn select_ungrouped(
        &mut self,
        query: &Query,
        select: &Select,
        outer: OuterScope<'_>,
        limit_state: &mut LimitState,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        let requirements = ScanRequirements {
            limit: limit_state.remaining.map(|n| n as f64),
            offset: limit_state.skip as f64,
            tuple_fraction: limit_state.tuple_fraction,
            locks_rows: !query.locks.is_empty(),
        };
        let offset = limit_state.skip;
        let limit = limit_state.remaining;
        if (limit.is_some() || offset > 0) && limit_state.tuple_fraction < ANY_ONE_ROW {
            self.record_limit_differences((query, select), outer, offset, limit);
        }
        let best_path =
            self.choose_access_path(&select.source, outer, &requirements, query.sort.len());
        let usage = RowUse {
            query: Some((query, select)),
            requirements,
            ignores_order: limit_state.ignores_order,
        };
        let presorted_keys = best_path.map_or(0, |best_path| best_path.sorted_keys);
        if presorted_keys == query.sort.len() && !query.with_ties {
            return self.planned_source(
                &select.source,
                outer,
                best_path,
                &usage,
                &mut |exec, bound| {
                    exec.lock_and_emit_row(query, select, outer, bound, None, limit_state, sink)
                },
            );
        }
        let late = postponed_targets(select, &query.sort);
        let keep = !query.locks.is_empty() || late.contains(&true) || self.store.is_traced();
        let order = self.order(&query.sort);
        let min_group_size = match (query.locks.is_empty(), limit_state.remaining) {
            (true, Some(left)) => limit_state
                .skip
                .saturating_add(left)
                .min(MIN_SORT_GROUP_SIZE),
            _ => MIN_SORT_GROUP_SIZE,
        };
        let mut all: Vec<SortRow> = Vec::new();
        // Incremental sort: presorted input is sorted in groups of rows with equal presorted keys.
        let flow = self.planned_source(
            &select.source,
            outer,
            best_path,
            &usage,
            &mut |exec, bound| {
                let row = exec.project_if(&select.targets, bound, outer, |i| !late[i])?;
                let mut flow = Flow::Continue;
                if presorted_keys > 0
                    && !query.with_ties
                    && all.len() as u64 >= min_group_size
                    && let Some(last) = all.last()
                    && order.compare_first(presorted_keys, &last.row, &row).is_ne()
                {
                    let group = std::mem::take(&mut all);
                    flow = exec.sort_and_lock_rows(
                        query,
                        select,
                        outer,
                        group,
                        &late,
                        limit_state,
                        sink,
                    )?;
                }
                let bound = if keep { bound.to_vec() } else { Vec::new() };
                all.push(SortRow { row, bound });
                Ok(flow)
            },
        )?;
        match flow {
            Flow::Done => Ok(flow),
            Flow::Continue => {
                self.sort_and_lock_rows(query, select, outer, all, &late, limit_state, sink)
            }
        }
    }

    /// Sorts the buffered rows and sends each through the rest of the pipeline.
    #[allow(clippy::too_many_arguments)]
    fn sort_and_lock_rows(
        &mut self,
        query: &Query,
        select: &Select,
        outer: OuterScope<'_>,
        mut all: Vec<SortRow>,
        late: &[bool],
        limit_state: &mut LimitState,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        let order = self.order(&query.sort);
        self.sort_rows(&mut all, &order, |sorted| &sorted.row)?;
        let relevant = all.iter().take(limit_state.relevant_rows(query));
        let is_only_read = query.locks.is_empty() && !late.contains(&true);
        self.list_ties(relevant.map(|sorted| &sorted.row[..]), &order, |a, b| {
            is_only_read && a == b
        });
        let mut last: Option<Vec<Value>> = None;
        for SortRow { mut row, mut bound } in all {
            if limit_state.remaining == Some(0) {
                // WITH TIES also returns the rows that tie with the last one.
                let tie = last
                    .as_ref()
                    .is_some_and(|l| order.compare(l, &row) == Ordering::Equal);
                if !tie {
                    return Ok(Flow::Done);
                }
                limit_state.remaining = Some(1);
            }
            for (i, late) in late.iter().enumerate() {
                if *late {
                    row[i] = self.evaluate(&select.targets[i], &bound, outer)?;
                }
            }
            if query.with_ties {
                last = Some(row.clone());
            }
            let flow = self.lock_and_emit_row(
                query,
                select,
                outer,
                &mut bound,
                Some(row),
                limit_state,
                sink,
            )?;
            if flow == Flow::Done && !(query.with_ties && limit_state.remaining == Some(0)) {
                return Ok(flow);
            }
        }
        Ok(Flow::Continue)
    }

    /// Runs the end of the pipeline for one row: projection (unless `row` is given), locking and
    /// the limit.
    #[allow(clippy::too_many_arguments)]
    fn lock_and_emit_row(
        &mut self,
        query: &Query,
        select: &Select,
        outer: OuterScope<'_>,
        bound: &mut [BoundRow],
        row: Option<Vec<Value>>,
        limit_state: &mut LimitState,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        // Copying plain columns after locking is indistinguishable from copying them before, and
        // avoids wasted work for rows that other transactions have locked.
        let is_plain = |target: &expr::Expr| matches!(target, expr::Expr::Column { .. });
        let later = row.is_none() && !query.locks.is_empty() && select.targets.iter().all(is_plain);
        let mut row = match row {
            Some(row) => row,
            None if later => Vec::new(),
            None => self.project(&select.targets, bound, outer)?,
        };
        self.trace_reached(&select.source, bound);
        if !query.locks.is_empty() {
            match self.lock_rows(&query.locks, &select.source, bound)? {
                LockRowsResult::Keep if later => {
                    row = self.project(&select.targets, bound, outer)?
                }
                LockRowsResult::Keep => {}
                LockRowsResult::Drop => return Ok(Flow::Continue),
                LockRowsResult::Replaced => match self.recheck(select, bound, outer)? {
                    Some(again) => {
                        self.trace_replaced(query, select, bound);
                        row = again;
                    }
                    None => return Ok(Flow::Continue),
                },
            }
        }
        self.trace_reads(&select.source, bound);
        emit_row(self, limit_state, trim(row, query.columns.len()), sink)
    }

    /// Acquires the row locks of a `FOR` clause on one joined row.
    fn lock_rows(
        &mut self,
        locks: &[LockClause],
        source: &Source,
        bound: &mut [BoundRow],
    ) -> Result<LockRowsResult, Stop> {
        let mut replaced = false;
        for lock in locks {
            // The table is null-extended by an outer join, so there is no row to lock.
            let Some(version) = bound[lock.entry].version else {
                continue;
            };
            let policy = match lock.wait_policy {
                LockWaitPolicy::Wait => WaitPolicy::Block,
                LockWaitPolicy::Skip => WaitPolicy::Skip,
                LockWaitPolicy::Fail => WaitPolicy::Error,
            };
            if policy != WaitPolicy::Block {
                let table = self.store.version(version).table.0.into();
                self.store
                    .differences
                    .record_if_caused(&LOCKS_AFTER_ERROR, table);
            }
            let outcome = self.lock_row(version, strength(lock.strength), policy)?;
            self.trace_lock(source, lock, version, &outcome);
            match outcome {
                LockOutcome::Locked => {}
                LockOutcome::LockedNewer(newer) => {
                    replaced = true;
                    bound[lock.entry] = self.bind_for_entry(&source.range[lock.entry], newer);
                }
                LockOutcome::Updated => return Err(errors::concurrent_update().into()),
                LockOutcome::Deleted if self.uses_transaction_snapshot() => {
                    return Err(errors::concurrent_update().into());
                }
                LockOutcome::Deleted | LockOutcome::SelfModified(_) => {
                    return Ok(LockRowsResult::Drop);
                }
                LockOutcome::Invisible => return Ok(LockRowsResult::Drop),
                LockOutcome::WouldBlock if policy == WaitPolicy::Error => {
                    let entry = &source.range[lock.entry];
                    let RangeKind::Table(table) = &entry.kind else {
                        unreachable!("only stored tables are locked")
                    };
                    let table = self.leaf_of(table, entry, version).table;
                    return Err(errors::row_lock_not_available(&table.name).into());
                }
                LockOutcome::WouldBlock => return Ok(LockRowsResult::Drop),
            }
        }
        Ok(if replaced {
            LockRowsResult::Replaced
        } else {
            LockRowsResult::Keep
        })
    }

    /// Reevaluates the query block for one combination of rows (EvalPlanQual). Returns the targets,
    /// or `None` if the rows fail the predicate.
    fn recheck(
        &mut self,
        select: &Select,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<Option<Vec<Value>>, Stop> {
        let mut row = None;
        let fixed = bound.to_vec();
        self.source(&select.source, outer, Some(&fixed), &mut |exec, bound| {
            row = Some(exec.project(&select.targets, bound, outer)?);
            Ok(Flow::Done)
        })?;
        Ok(row)
    }

    /// Evaluates `exprs` over the bound rows.
    pub(super) fn project(
        &mut self,
        exprs: &[expr::Expr],
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<Vec<Value>, Stop> {
        self.project_if(exprs, bound, outer, |_| true)
    }

    fn project_if(
        &mut self,
        exprs: &[expr::Expr],
        bound: &[BoundRow],
        outer: OuterScope<'_>,
        is_needed: impl Fn(usize) -> bool,
    ) -> Result<Vec<Value>, Stop> {
        interrupt::reserve(exprs.len() * size_of::<Value>())?;
        self.bind_addresses(bound);
        outer.with_scope(bound, |scope: &Scope<'_>| {
            let mut row = Vec::with_capacity(exprs.len());
            for (i, e) in exprs.iter().enumerate() {
                row.push(if is_needed(i) {
                    expr::eval(e, scope, self)?.into_owned()
                } else {
                    Value::Null
                });
            }
            Ok(row)
        })
    }

    /// Evaluates one expression over the bound rows.
    pub(super) fn evaluate(
        &mut self,
        e: &expr::Expr,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<Value, Stop> {
        self.bind_addresses(bound);
        if let Some(value) = outer.borrow_value(e, bound) {
            return Ok(value.clone());
        }
        outer.with_scope(bound, |scope: &Scope<'_>| {
            Ok(expr::eval(e, scope, self)?.into_owned())
        })
    }

    /// Sorts fully computed rows and passes them to the sink.
    fn sort_and_emit(
        &mut self,
        mut rows: Vec<Vec<Value>>,
        query: &Query,
        limit_state: &mut LimitState,
        sink: RowSink<'_>,
    ) -> Result<Flow, Stop> {
        let order = self.order(&query.sort);
        if !query.sort.is_empty() {
            self.sort_rows(&mut rows, &order, |row| row)?;
            let relevant = rows.iter().take(limit_state.relevant_rows(query));
            self.list_ties(relevant.map(Vec::as_slice), &order, |a, b| a == b);
        }
        let mut last: Option<Vec<Value>> = None;
        for row in rows {
            if limit_state.remaining == Some(0) {
                let tie = query.with_ties
                    && last
                        .as_ref()
                        .is_some_and(|l| order.compare(l, &row) == Ordering::Equal);
                if !tie {
                    return Ok(Flow::Done);
                }
                limit_state.remaining = Some(1);
            }
            if query.with_ties {
                last = Some(row.clone());
            }
            let flow = emit_row(self, limit_state, trim(row, query.columns.len()), sink)?;
            if flow == Flow::Done && !(query.with_ties && limit_state.remaining == Some(0)) {
                return Ok(flow);
            }
        }
        Ok(Flow::Continue)
    }

    fn set_operation(
        &mut self,
        op: SetOp,
        all: bool,
        left: &Query,
        right: &Query,
        outer: OuterScope<'_>,
    ) -> Result<Vec<Vec<Value>>, Stop> {
        let key = |row: &[Value]| GroupKey::of_output(row, left);
        let left = self.set_operand_rows(left, outer)?;
        let right = self.set_operand_rows(right, outer)?;
        Ok(match op {
            SetOp::Union => {
                let mut rows = left;
                rows.extend(right);
                if all { rows } else { deduplicate(rows, key) }
            }
            SetOp::Intersect | SetOp::Except => {
                let mut count: BTreeMap<GroupKey, usize> = BTreeMap::new();
                for row in &right {
                    interrupt::check()?;
                    *count.entry(key(row)).or_default() += 1;
                }
                let keep_matches = op == SetOp::Intersect;
                let mut rows = Vec::new();
                for row in left {
                    interrupt::check()?;
                    let left_in_right = count.get_mut(&key(&row));
                    let matched = match left_in_right {
                        Some(n) if *n > 0 => {
                            if all {
                                *n -= 1;
                            }
                            true
                        }
                        _ => false,
                    };
                    if matched == keep_matches {
                        rows.push(row);
                    }
                }
                if all { rows } else { deduplicate(rows, key) }
            }
        })
    }

    fn set_operand_rows(
        &mut self,
        query: &Query,
        outer: OuterScope<'_>,
    ) -> Result<Vec<Vec<Value>>, Stop> {
        Ok(self
            .all_rows(query, OuterScope::nested_in(&outer.scope()))?
            .into_iter()
            .map(|row| row.to_vec())
            .collect())
    }

    fn distinct_rows(
        &mut self,
        rows: Vec<Vec<Value>>,
        select: &Select,
        query: &Query,
        _outer: OuterScope<'_>,
    ) -> Result<Vec<Vec<Value>>, Stop> {
        Ok(match &select.distinct {
            Distinct::No => rows,
            Distinct::All => deduplicate(rows, |row| GroupKey::of_output(row, query)),
            Distinct::On(keys) => {
                let mut rows = rows;
                let order = self.order(&query.sort);
                self.sort_rows(&mut rows, &order, |row| row)?;
                self.list_ties(rows.iter().map(Vec::as_slice), &order, |a, b| a == b);
                let mut seen = BTreeSet::new();
                rows.retain(|row| {
                    let key: Vec<Value> = keys.iter().map(|k| row[*k].clone()).collect();
                    seen.insert(GroupKey::of(
                        &key,
                        keys.iter().map(|k| select.target_types[*k]),
                    ))
                });
                rows
            }
        })
    }
}

/// Applies the offset and limit to a row and passes it to the sink.
fn emit_row(
    exec: &mut Exec<'_>,
    limit_state: &mut LimitState,
    row: Vec<Value>,
    sink: RowSink<'_>,
) -> Result<Flow, Stop> {
    interrupt::check()?;
    if limit_state.skip > 0 {
        limit_state.skip -= 1;
        return Ok(Flow::Continue);
    }
    if sink(exec, row.into())? == Flow::Done {
        limit_state.sink_stopped = true;
        return Ok(Flow::Done);
    }
    if let Some(left) = &mut limit_state.remaining {
        *left -= 1;
        if *left == 0 {
            return Ok(Flow::Done);
        }
    }
    Ok(Flow::Continue)
}

/// Removes the targets that only `ORDER BY` or `DISTINCT ON` needed.
fn trim(mut row: Vec<Value>, visible: usize) -> Vec<Value> {
    row.truncate(visible);
    row
}

/// Flags the targets that are evaluated after the sort: volatile expressions that are not sort
/// keys.
fn postponed_targets(select: &Select, sort: &[SortKey]) -> Vec<bool> {
    select
        .targets
        .iter()
        .enumerate()
        .map(|(i, target)| {
            sort.iter().all(|key| key.target != i) && super::walk::is_volatile(target)
        })
        .collect()
}

fn deduplicate(rows: Vec<Vec<Value>>, key: impl Fn(&[Value]) -> GroupKey) -> Vec<Vec<Value>> {
    let mut seen = BTreeSet::new();
    rows.into_iter()
        .take_while(|_| interrupt::check().is_ok())
        .filter(|row| seen.insert(key(row)))
        .collect()
}

fn strength(strength: LockStrength) -> RowLock {
    match strength {
        LockStrength::KeyShare => RowLock::KeyShare,
        LockStrength::Share => RowLock::Share,
        LockStrength::NoKeyUpdate => RowLock::NoKeyUpdate,
        LockStrength::Update => RowLock::Update,
    }
}
