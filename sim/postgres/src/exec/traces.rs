//! Telling which rows a query block looks for and reads.
//!
//! That is known when the block ends: a limit may cut it short, and a row that it meets may turn out to have a
//! newer version. A block that has to wait tells nothing, for it will run again under the same snapshot.

use rowlock_engine::trace::{ScanVisibility, TraceEvent, TracedScan};
use rowlock_model::{Row, Value};

use super::bound::{BoundRow, OuterScope};
use super::condition::{Cutoff, ScanState, sort_columns};
use super::order::RowComparator;
use super::write::RowWriteResult;
use super::{Exec, Flow, Stop};
use crate::{LockOutcome, Store, VersionId};
use rowlock_sql_postgres::plan::expr::{Aggregate, AggregateFunction, Expr};
use rowlock_sql_postgres::plan::query::{LockWaitPolicy, Query, RowLock, Select, Source};

/// A version of a row that an entry of the range table was bound to.
struct TracedRow {
    entry: usize,
    table: u32,
    row: Row,
}

/// What a running block has done.
pub(super) struct BlockTrace {
    /// Which one it is. Rows are pushed outwards, so the innermost block need not be the one that works.
    source: *const Source,
    searches: Vec<ScanState>,
    reads: Vec<TracedRow>,
    skipped: Vec<TracedRow>,
    rechecked: Vec<TracedRow>,
    /// The rows that came last in its order, as they were sorted.
    reached: Vec<BoundRow>,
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
        }
    }
}

impl Store {
    /// Whether somebody wants to know what is read and written.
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
    /// Runs a block and tells what it has done. `query` is given if it takes the rows of the source one by one.
    #[cold]
    pub(super) fn run_traced(
        &mut self,
        source: &Source,
        query: Option<(&Query, &Select)>,
        around: OuterScope<'_>,
        run: &mut dyn FnMut(&mut Exec<'_>) -> Result<Flow, Stop>,
    ) -> Result<Flow, Stop> {
        self.blocks.push(BlockTrace::new(source));
        let result = run(self);
        let block = self.blocks.pop().expect("it was pushed");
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
        self.emit_traces(source, block, locks, cut.as_ref(), around);
        result
    }

    /// `min` or `max` of a table was taken from this row, at an end of an index.
    pub(super) fn trace_extreme(
        &mut self,
        source: &Source,
        aggregate: &Aggregate,
        found: BoundRow,
        around: OuterScope<'_>,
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
        self.emit_traces(source, block, &[], Some(&cut), around);
    }

    fn emit_traces(
        &mut self,
        source: &Source,
        block: BlockTrace,
        locks: &[RowLock],
        cut: Option<&Cutoff>,
        around: OuterScope<'_>,
    ) {
        let finds = !block.reads.is_empty();
        let read = |TracedRow { table, row, .. }| TraceEvent::Read { table, row };
        let skipped = |TracedRow { table, row, .. }| TraceEvent::Skipped { table, row };
        let mut traces: Vec<TraceEvent> = block.reads.into_iter().map(read).collect();
        traces.extend(block.skipped.into_iter().map(skipped));
        for search in &block.searches {
            let mut locks = locks.iter();
            let skips = locks
                .any(|lock| lock.entry == search.entry && lock.wait_policy == LockWaitPolicy::Skip);
            for (table, condition) in self.conditions(source, search, cut, around) {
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

    /// `ON CONFLICT` has met a row.
    pub(super) fn trace_conflict(&mut self, existing: VersionId) {
        let TracedRow { table, row, .. } = self.store.traced_row(0, existing);
        self.store
            .world
            .trace
            .push(self.session, TraceEvent::Read { table, row });
    }

    /// Notes something in the block of a source, if that is traced.
    #[inline(always)]
    fn with_block_trace(&mut self, source: &Source, update: impl FnOnce(&mut BlockTrace, &Store)) {
        let mut blocks = self.blocks.iter_mut();
        if let Some(block) = blocks.rfind(|block| std::ptr::eq(block.source, source)) {
            update(block, self.store);
        }
    }

    /// An entry is about to be searched, for the rows of the entries in `have`.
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

    /// In the order of its query, a block has come to these rows.
    #[inline]
    pub(super) fn trace_reached(&mut self, source: &Source, bound: &[BoundRow]) {
        self.with_block_trace(source, |block, _| {
            block.reached = bound.to_vec();
        });
    }

    /// Newer versions are bound instead of those that were reached, and keep their place in the order: if they
    /// would have another one, the old ones are read as well (manual, `SELECT`, "The Locking Clause", Caution).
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

    /// The rows that are bound are read.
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

    /// A version was to be locked.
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

    /// A version of the first entry was to be written. If it is out of date, it is the newer one that is read.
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
