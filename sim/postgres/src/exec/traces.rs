//! Telling which rows a query block looks for and reads.
//!
//! That is known when the block ends: a limit may cut it short, and a row that it meets may turn out to have a
//! newer version. A block that has to wait tells nothing, for it will run again under the same snapshot.

use rowlock_engine::trace::{Search, Sees, Trace};
use rowlock_model::{Row, Value};

use super::bound::{Around, Bound};
use super::condition::{Cut, Searching, sorted_by};
use super::order::Order;
use super::write::Replaced;
use super::{Exec, Flow, Stop};
use crate::{LockOutcome, Store, VersionId};
use rowlock_sql_postgres::plan::expr::{Aggregate, AggregateFunction, Expr};
use rowlock_sql_postgres::plan::query::{OnBusy, Query, RowLock, Select, Source};

/// A version of a row that an entry of the range table was bound to.
struct Met {
    entry: usize,
    table: u32,
    row: Row,
}

/// What a running block has done.
pub(super) struct Block {
    /// Which one it is. Rows are pushed outwards, so the innermost block need not be the one that works.
    source: *const Source,
    searches: Vec<Searching>,
    reads: Vec<Met>,
    skipped: Vec<Met>,
    rechecked: Vec<Met>,
    /// The rows that came last in its order, as they were sorted.
    reached: Vec<Bound>,
}

impl Block {
    fn of(source: &Source) -> Block {
        Block {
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
        self.world.trace.wants_rows()
    }

    fn met(&self, entry: usize, version: VersionId) -> Met {
        Met {
            entry,
            table: self.version(version).table.0,
            row: Row::clone(self.row(version)),
        }
    }
}

impl Exec<'_> {
    /// Runs a block and tells what it has done. `query` is given if it takes the rows of the source one by one.
    #[cold]
    pub(super) fn traced(
        &mut self,
        source: &Source,
        query: Option<(&Query, &Select)>,
        around: Around<'_>,
        run: &mut dyn FnMut(&mut Exec<'_>) -> Result<Flow, Stop>,
    ) -> Result<Flow, Stop> {
        self.blocks.push(Block::of(source));
        let result = run(self);
        let block = self.blocks.pop().expect("it was pushed");
        if matches!(result, Err(Stop::Wait)) {
            return result;
        }
        let cut = query.filter(|_| !matches!(result, Ok(Flow::More)));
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
            Cut { keys, order, last }
        });
        let locks = query.map_or(&[][..], |(query, _)| &query.locks);
        self.tell(source, block, locks, cut.as_ref(), around);
        result
    }

    /// `min` or `max` of a table was taken from this row, at an end of an index.
    pub(super) fn trace_extreme(
        &mut self,
        source: &Source,
        aggregate: &Aggregate,
        found: Bound,
        around: Around<'_>,
    ) {
        if !self.store.is_traced() {
            return;
        }
        let block = Block {
            searches: vec![Searching {
                entry: 0,
                have: 0,
                bound: vec![Bound::default()],
            }],
            reads: Vec::from_iter(found.version.map(|version| self.store.met(0, version))),
            ..Block::of(source)
        };
        let cut = Cut {
            keys: aggregate.args.clone(),
            order: Order::of_first(aggregate.function == AggregateFunction::Max),
            last: found.row,
        };
        self.tell(source, block, &[], Some(&cut), around);
    }

    fn tell(
        &mut self,
        source: &Source,
        block: Block,
        locks: &[RowLock],
        cut: Option<&Cut>,
        around: Around<'_>,
    ) {
        let finds = !block.reads.is_empty();
        let read = |Met { table, row, .. }| Trace::Read { table, row };
        let skipped = |Met { table, row, .. }| Trace::Skipped { table, row };
        let mut traces: Vec<Trace> = block.reads.into_iter().map(read).collect();
        traces.extend(block.skipped.into_iter().map(skipped));
        for search in &block.searches {
            let mut locks = locks.iter();
            let skips = locks.any(|lock| lock.entry == search.entry && lock.busy == OnBusy::Skip);
            for (table, condition) in self.conditions(source, search, cut, around) {
                let is_here = |met: &&Met| met.entry == search.entry && met.table == table;
                let rechecked = block.rechecked.iter().filter(is_here);
                traces.push(Trace::Search(Search {
                    table,
                    condition,
                    sees: Sees::Upto(self.snapshot.csn),
                    skips,
                    finds,
                    rechecked: rechecked.map(|met| Row::clone(&met.row)).collect(),
                }));
            }
        }
        for trace in traces {
            self.store.world.trace.push(self.session, trace);
        }
    }

    /// `ON CONFLICT` has met a row.
    pub(super) fn trace_conflict(&mut self, existing: VersionId) {
        let Met { table, row, .. } = self.store.met(0, existing);
        self.store
            .world
            .trace
            .push(self.session, Trace::Read { table, row });
    }

    /// Notes something in the block of a source, if that is traced.
    #[inline(always)]
    fn in_block(&mut self, source: &Source, note: impl FnOnce(&mut Block, &Store)) {
        let mut blocks = self.blocks.iter_mut();
        if let Some(block) = blocks.rfind(|block| std::ptr::eq(block.source, source)) {
            note(block, self.store);
        }
    }

    /// An entry is about to be searched, for the rows of the entries in `have`.
    #[inline]
    pub(super) fn trace_search(
        &mut self,
        source: &Source,
        entry: usize,
        have: u64,
        bound: &[Bound],
    ) {
        self.in_block(source, |block, _| {
            let bound = bound.to_vec();
            block.searches.push(Searching { entry, have, bound });
        });
    }

    /// In the order of its query, a block has come to these rows.
    #[inline]
    pub(super) fn trace_reached(&mut self, source: &Source, bound: &[Bound]) {
        self.in_block(source, |block, _| {
            block.reached = bound.to_vec();
        });
    }

    /// Newer versions are bound instead of those that were reached, and keep their place in the order: if they
    /// would have another one, the old ones are read as well (manual, `SELECT`, "The Locking Clause", Caution).
    pub(super) fn trace_replaced(&mut self, query: &Query, select: &Select, bound: &[Bound]) {
        self.in_block(&select.source, |block, store| {
            for (entry, column) in sorted_by(query, select) {
                let value = |of: &[Bound]| of.get(entry)?.row.as_ref()?.get(column).cloned();
                if value(&block.reached) != value(bound) {
                    let old = block.reached[entry].version;
                    block.reads.extend(old.map(|old| store.met(entry, old)));
                }
            }
        });
    }

    /// The rows that are bound are read.
    #[inline]
    pub(super) fn trace_reads(&mut self, source: &Source, bound: &[Bound]) {
        self.in_block(source, |block, store| {
            for (entry, bound) in bound.iter().enumerate() {
                block
                    .reads
                    .extend(bound.version.map(|version| store.met(entry, version)));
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
        let rechecks = !self.keeps_snapshot();
        self.in_block(source, |block, store| match outcome {
            LockOutcome::LockedNewer(_) | LockOutcome::Deleted if rechecks => {
                block.rechecked.push(store.met(lock.entry, version));
            }
            LockOutcome::WouldBlock if lock.busy == OnBusy::Skip => {
                block.skipped.push(store.met(lock.entry, version));
            }
            _ => {}
        });
    }

    /// A version of the first entry was to be written. If it is out of date, it is the newer one that is read.
    #[inline]
    pub(super) fn trace_target(&mut self, source: &Source, version: VersionId, outcome: &Replaced) {
        self.in_block(source, |block, store| {
            let newer = match outcome {
                Replaced::Newer(newer) => Some(store.met(0, *newer)),
                Replaced::Gone => None,
                Replaced::Done(_) | Replaced::Skip | Replaced::Again => return,
            };
            let old = store.met(0, version);
            block
                .reads
                .retain(|read| read.entry != 0 || !Row::ptr_eq(&read.row, &old.row));
            block.reads.extend(newer);
            block.rechecked.push(old);
        });
    }
}
