//! Telling which rows a query block looks for and reads.
//!
//! That is known when the block ends: a limit may cut it short, and a row that it meets may turn out to have a
//! newer version. A block that has to wait tells nothing, for it will run again under the same snapshot.

use rowlock_engine::trace::{Search, Sees, Trace};
use rowlock_model::Row;

use super::bound::{Around, Bound};
use super::condition::{Cut, Searching};
use super::write::Replaced;
use super::{Exec, Flow, Stop};
use crate::plan::query::{OnBusy, Query, RowLock, Select, Source};
use crate::{LockOutcome, Store, VersionId};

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
    /// The row of the first entry that came last in its order.
    reached: Option<Row>,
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
        self.blocks.push(Block {
            source,
            searches: Vec::new(),
            reads: Vec::new(),
            skipped: Vec::new(),
            rechecked: Vec::new(),
            reached: None,
        });
        let result = run(self);
        let block = self.blocks.pop().expect("it was pushed");
        if matches!(result, Err(Stop::Wait)) {
            return result;
        }
        let cut = query.filter(|_| !matches!(result, Ok(Flow::More)));
        let cut = cut.map(|(query, select)| Cut {
            query,
            select,
            last: block
                .reached
                .filter(|_| source.range.len() == 1 && !query.with_ties),
        });
        let read = |Met { table, row, .. }| Trace::Read { table, row };
        let skipped = |Met { table, row, .. }| Trace::Skipped { table, row };
        let mut traces: Vec<Trace> = block.reads.into_iter().map(read).collect();
        traces.extend(block.skipped.into_iter().map(skipped));
        for search in &block.searches {
            let mut locks = query.iter().flat_map(|(query, _)| &query.locks);
            let skips = locks.any(|lock| lock.entry == search.entry && lock.busy == OnBusy::Skip);
            for (table, condition) in self.conditions(source, search, cut.as_ref(), around) {
                let is_here = |met: &&Met| met.entry == search.entry && met.table == table;
                let rechecked = block.rechecked.iter().filter(is_here);
                traces.push(Trace::Search(Search {
                    table,
                    condition,
                    sees: Sees::Upto(self.snapshot.csn),
                    skips,
                    rechecked: rechecked.map(|met| Row::clone(&met.row)).collect(),
                }));
            }
        }
        for trace in traces {
            self.store.world.trace.push(self.session, trace);
        }
        result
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
            block.reached = bound.first().and_then(|first| first.row.clone());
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
