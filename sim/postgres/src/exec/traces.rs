//! Emits trace events for the predicates that a query block searches with and the rows that it
//! reads.
//!
//! Events are emitted when the block ends, because a limit may cut it short and a scanned row may
//! turn out to have a newer version. A block that has to wait emits nothing, because it is rerun
//! under the same snapshot.

use std::rc::Rc;

use rowlock_engine::trace::{Cascade, ScanVisibility, TraceEvent, TracedScan};
use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::expr::{Aggregate, AggregateFunction, Expr};
use rowlock_sql_postgres::plan::query::{LockWaitPolicy, Query, RowLock, Select, Source};

use super::bound::{BoundRow, OuterScope};
use super::order::RowComparator;
use super::scan_predicate::{Callee, Cutoff, ScanState, TracedCall, sort_columns};
use super::write::RowWriteResult;
use super::{Exec, Flow, Stop};
use crate::{LockOutcome, RelId, Store, VersionId};

/// A row version that was bound to a range table entry.
struct TracedRow {
    entry: usize,
    table: u32,
    row: Row,
}

/// The trace data collected for a running query block.
pub(super) struct BlockTrace {
    /// Identifies the block. Rows are pushed outward, so the innermost block is not necessarily the
    /// active one.
    source: *const Source,
    searches: Vec<ScanState>,
    reads: Vec<TracedRow>,
    skipped: Vec<TracedRow>,
    rechecked: Vec<TracedRow>,
    /// The input rows that the block reached last in its sort order, in the versions that were
    /// sorted.
    reached: Vec<BoundRow>,
    /// The calls that were made while the block ran. They are filled in when it ends.
    calls: Vec<TracedCall>,
}

impl BlockTrace {
    fn new(source: &Source) -> BlockTrace {
        BlockTrace {
            source,
            searches: Vec::new(),
            reads: Vec::new(),
            skipped: Vec::new(),
            rechecked: Vec::new(),
            reached: Vec::new(),
            calls: Vec::new(),
        }
    }
}

impl Store {
    /// Returns whether row reads and writes are being traced.
    #[inline]
    pub(crate) fn is_traced(&self) -> bool {
        self.world.trace.traces_rows()
    }

    fn traced_row(&self, entry: usize, version: VersionId) -> TracedRow {
        TracedRow {
            entry,
            table: self.version(version).table.0,
            row: Row::clone(self.row(version)),
        }
    }
}

impl Exec<'_> {
    /// Runs a query block and emits its trace events. `query` is given if it consumes the source's
    /// rows one at a time.
    #[cold]
    pub(super) fn run_traced(
        &mut self,
        source: &Source,
        query: Option<(&Query, &Select)>,
        outer: OuterScope<'_>,
        run: &mut dyn FnMut(&mut Exec<'_>) -> Result<Flow, Stop>,
    ) -> Result<Flow, Stop> {
        self.blocks.push(BlockTrace::new(source));
        let first_call = self.traced_calls.len();
        let result = run(self);
        let mut block = self.blocks.pop().expect("the block was pushed above");
        block.calls = if self.blocks.is_empty() {
            std::mem::take(&mut self.traced_calls)
        } else {
            self.traced_calls[first_call..].to_vec()
        };
        if matches!(result, Err(Stop::Wait)) {
            return result;
        }
        let cut = query.filter(|_| !matches!(result, Ok(Flow::Continue)));
        let cut = cut.map(|(query, select)| {
            let mut keys = vec![Expr::Const(Value::Null); select.targets.len()];
            for key in &query.sort {
                keys[key.target] = select.targets[key.target].clone();
            }
            let last = match &block.reached[..] {
                [only] if !query.with_ties => only.row.clone(),
                _ => None,
            };
            let order = self.order(&query.sort);
            Cutoff { keys, order, last }
        });
        let locks = query.map_or(&[][..], |(query, _)| &query.locks);
        self.emit_traces(source, block, locks, cut.as_ref(), outer);
        result
    }

    /// Traces a `min` or `max` that was read from the row `found` at one end of an index.
    pub(super) fn trace_extreme(
        &mut self,
        source: &Source,
        aggregate: &Aggregate,
        found: BoundRow,
        outer: OuterScope<'_>,
    ) {
        if !self.store.is_traced() {
            return;
        }
        let block = BlockTrace {
            searches: vec![ScanState {
                entry: 0,
                bound_entries: 0,
                bound: vec![BoundRow::default()],
            }],
            reads: Vec::from_iter(
                found
                    .version
                    .map(|version| self.store.traced_row(0, version)),
            ),
            ..BlockTrace::new(source)
        };
        let cut = Cutoff {
            keys: aggregate.args.clone(),
            order: RowComparator::by_first_column(aggregate.function == AggregateFunction::Max),
            last: found.row,
        };
        self.emit_traces(source, block, &[], Some(&cut), outer);
    }

    fn emit_traces(
        &mut self,
        source: &Source,
        block: BlockTrace,
        locks: &[RowLock],
        cut: Option<&Cutoff>,
        outer: OuterScope<'_>,
    ) {
        let finds = !block.reads.is_empty();
        let read = |TracedRow { table, row, .. }| TraceEvent::Read { table, row };
        let skipped = |TracedRow { table, row, .. }| TraceEvent::Skipped { table, row };
        let mut traces: Vec<TraceEvent> = block.reads.into_iter().map(read).collect();
        traces.extend(block.skipped.into_iter().map(skipped));
        let calls = Rc::from(block.calls);
        for search in &block.searches {
            let mut locks = locks.iter();
            let skips = locks
                .any(|lock| lock.entry == search.entry && lock.wait_policy == LockWaitPolicy::Skip);
            for (table, condition) in self.conditions(source, search, cut, outer, &calls) {
                let is_here =
                    |traced: &&TracedRow| traced.entry == search.entry && traced.table == table;
                let rechecked = block.rechecked.iter().filter(is_here);
                traces.push(TraceEvent::Scan(TracedScan {
                    table,
                    predicate: condition,
                    visibility: ScanVisibility::UpTo(self.snapshot.csn),
                    skips_locked: skips,
                    found_row: finds,
                    rechecked: rechecked.map(|traced| Row::clone(&traced.row)).collect(),
                }));
            }
        }
        for trace in traces {
            self.store.world.trace.push(self.session, trace);
        }
    }

    /// Records the result of a function, so that a condition which calls it can be explained later.
    #[inline]
    pub(super) fn trace_call(&mut self, callee: Callee, args: &[Value], result: &Value) {
        if !self.blocks.is_empty() {
            self.traced_calls.push(TracedCall {
                callee,
                args: args.to_vec(),
                result: result.clone(),
            });
        }
    }

    /// Traces that the action of a foreign key to `parent` applies to a row.
    pub(super) fn trace_cascade(&mut self, parent: RelId, version: VersionId, deletes: bool) {
        if self.store.is_traced() {
            let TracedRow { table, row, .. } = self.store.traced_row(0, version);
            let cascade = TraceEvent::Cascade(Cascade {
                table,
                row,
                deletes,
                parent: self.table(parent).name.clone(),
            });
            self.store.world.trace.push(self.session, cascade);
        }
    }

    /// Traces the read of the existing row that `ON CONFLICT` found.
    pub(super) fn trace_conflict(&mut self, existing: VersionId) {
        let TracedRow { table, row, .. } = self.store.traced_row(0, existing);
        self.store
            .world
            .trace
            .push(self.session, TraceEvent::Read { table, row });
    }

    /// Updates the trace data of the block for `source`, if it is being traced.
    #[inline(always)]
    fn with_block_trace(&mut self, source: &Source, update: impl FnOnce(&mut BlockTrace, &Store)) {
        let mut blocks = self.blocks.iter_mut();
        if let Some(block) = blocks.rfind(|block| std::ptr::eq(block.source, source)) {
            update(block, self.store);
        }
    }

    /// Records that `entry` is about to be scanned for the current rows of the entries in `have`.
    #[inline]
    pub(super) fn trace_search(
        &mut self,
        source: &Source,
        entry: usize,
        have: u64,
        bound: &[BoundRow],
    ) {
        self.with_block_trace(source, |block, _| {
            let bound = bound.to_vec();
            block.searches.push(ScanState {
                entry,
                bound_entries: have,
                bound,
            });
        });
    }

    /// Records that the block has reached these rows in the query's sort order.
    #[inline]
    pub(super) fn trace_reached(&mut self, source: &Source, bound: &[BoundRow]) {
        self.with_block_trace(source, |block, _| {
            block.reached = bound.to_vec();
        });
    }

    /// Records that newer versions replaced the rows that were reached. They keep the old position
    /// in the sort order, so if a sort key changed, the old version counts as read too (PostgreSQL
    /// manual, `SELECT`, "The Locking Clause", Caution).
    pub(super) fn trace_replaced(&mut self, query: &Query, select: &Select, bound: &[BoundRow]) {
        self.with_block_trace(&select.source, |block, store| {
            for (entry, column) in sort_columns(query, select) {
                let value = |of: &[BoundRow]| of.get(entry)?.row.as_ref()?.get(column).cloned();
                if value(&block.reached) != value(bound) {
                    let old = block.reached[entry].version;
                    block
                        .reads
                        .extend(old.map(|old| store.traced_row(entry, old)));
                }
            }
        });
    }

    /// Records the bound rows as read.
    #[inline]
    pub(super) fn trace_reads(&mut self, source: &Source, bound: &[BoundRow]) {
        self.with_block_trace(source, |block, store| {
            for (entry, bound) in bound.iter().enumerate() {
                block.reads.extend(
                    bound
                        .version
                        .map(|version| store.traced_row(entry, version)),
                );
            }
        });
    }

    /// Records the outcome of an attempt to lock a version.
    #[inline]
    pub(super) fn trace_lock(
        &mut self,
        source: &Source,
        lock: &RowLock,
        version: VersionId,
        outcome: &LockOutcome,
    ) {
        let rechecks = !self.uses_transaction_snapshot();
        self.with_block_trace(source, |block, store| match outcome {
            LockOutcome::LockedNewer(_) | LockOutcome::Deleted if rechecks => {
                block.rechecked.push(store.traced_row(lock.entry, version));
            }
            LockOutcome::WouldBlock if lock.wait_policy == LockWaitPolicy::Skip => {
                block.skipped.push(store.traced_row(lock.entry, version));
            }
            _ => {}
        });
    }

    /// Records an attempt to write a version of the first entry. If that version is outdated, the
    /// newer one counts as read instead.
    #[inline]
    pub(super) fn trace_target(
        &mut self,
        source: &Source,
        version: VersionId,
        outcome: &RowWriteResult,
    ) {
        self.with_block_trace(source, |block, store| {
            let newer = match outcome {
                RowWriteResult::Newer(newer) => Some(store.traced_row(0, *newer)),
                RowWriteResult::Deleted => None,
                RowWriteResult::Done(_) | RowWriteResult::Skip | RowWriteResult::SelfModified => {
                    return;
                }
            };
            let old = store.traced_row(0, version);
            block
                .reads
                .retain(|read| read.entry != 0 || !Row::ptr_eq(&read.row, &old.row));
            block.reads.extend(newer);
            block.rechecked.push(old);
        });
    }
}
