//! Index merge access (`index_merge` in `EXPLAIN`), which finds the rows for the branches of an
//! `OR` through different indexes.
//!
//! Each index is scanned to the end of its ranges to collect row keys. The rows are then read once
//! each, in clustered index order. This locks records and gaps in all of these indexes, but only
//! the records of the rows themselves.

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;
use rowlock_sql_mysql_sqlite::exec::storage::{AccessPath, Purpose, Scan, SourcePlan, Stop};
use rowlock_sql_mysql_sqlite::plan::query::{ArmCondition, KeyCondition, KeyOp, RangeKind};

use super::access_path::{candidates, is_covered};
use super::cost;
use super::range::{ColumnPredicate, KeyRange};
use super::sargable::is_index_compatible;
use crate::exec::handler::Handler;
use crate::lock::LockWaitPolicy;
use crate::storage::journal::ScanState;
use crate::storage::layout::{IndexLayout, TableLayout};
use crate::storage::scan::{ScanPlan, ScanStop};
use crate::storage::store::Store;

/// Returns the index merge access path for an entry, if the server would choose it.
pub(crate) fn index_merge_access(
    store: &Store,
    plan: &SourcePlan<'_>,
    entry: usize,
    layout: &TableLayout,
    all: usize,
) -> Option<AccessPath> {
    let range = &plan.source.range[entry];
    let RangeKind::Table(table) = &range.kind else {
        return None;
    };
    let reads = plan.purposes[entry] == Purpose::Read;
    let scan_of_condition = |(at, condition): (usize, &KeyCondition)| {
        let values = plan.constants.get(entry)?.get(at)?.clone()?;
        let mut merged = Vec::new();
        let mut parts = Vec::new();
        let fits = |part: &ArmCondition| {
            let column = &table.columns[part.column];
            is_index_compatible(part.op, part.by, &column.ty, column.collation)
        };
        if !condition.union.iter().flatten().all(fits) {
            return None;
        }
        for arm in &condition.union {
            let bounds = arm_bounds(at, arm, &values);
            let paths = candidates(store, layout, range, &bounds, reads);
            let best = paths.iter().min_by_key(|path| (path.rows, path.index))?;
            merged.push(layout.indexes[best.index].declared);
            parts.push((best.index == 0, best.rows as u64));
        }
        let covers = |index: &IndexLayout| is_covered(layout, index, range);
        let covered = reads && layout.indexes.iter().any(covers);
        let several = merged.iter().any(|index| *index != merged[0]);
        let merges =
            several && cost::prefers_index_merge(store.flavor.server, &parts, all as u64, covered);
        merges.then_some(AccessPath {
            conditions: vec![at],
            merge_indexes: merged,
            index: layout.clustered().declared,
            ..AccessPath::full_scan()
        })
    };
    let conditions = range.conditions.iter().enumerate();
    let mut unions = conditions.filter(|(_, condition)| condition.op == KeyOp::Union);
    unions.find_map(scan_of_condition)
}

/// Returns the comparisons of one `OR` branch with their values.
fn arm_bounds(condition: usize, arm: &[ArmCondition], values: &[Value]) -> Vec<ColumnPredicate> {
    let bound = |part: &ArmCondition| ColumnPredicate {
        condition,
        column: part.column,
        op: part.op,
        values: Some(values[part.operands.clone()].to_vec()),
        arms: Vec::new(),
    };
    arm.iter().map(bound).collect()
}

/// Returns whether a scan finds rows in the order of their clustered keys.
fn is_in_row_order(plan: &ScanPlan) -> bool {
    let columns = plan.layout.indexes[plan.index].declared_columns;
    plan.index == 0 || matches!(&plan.ranges[..], [KeyRange::Exact(key)] if key.len() >= columns)
}

impl Handler<'_> {
    /// Builds the index scans that make up an index merge.
    pub(crate) fn index_merge_scans(&mut self, scan: &Scan<'_>) -> Result<Vec<ScanState>, Stop> {
        let mut parts = Vec::new();
        let [at] = scan.access.conditions[..] else {
            return Ok(parts);
        };
        let arms = &scan.entry.conditions[at].union;
        for (arm, index) in arms.iter().zip(&scan.access.merge_indexes) {
            let access = AccessPath {
                index: *index,
                lookup: false,
                ..AccessPath::full_scan()
            };
            let mut plan = self.scan_plan(scan, &access, &arm_bounds(at, arm, &scan.bounds[0]))?;
            plan.is_range_access = true;
            plan.constant = false;
            plan.semi_consistent = false;
            parts.push(ScanState::new(plan));
        }
        // A union of scans in clustered key order (`Using union` in `EXPLAIN`) runs on copies of the
        // table handle, which lose `SKIP LOCKED` and, on MySQL, `NOWAIT` (observed on the servers).
        if parts.iter().all(|part| is_in_row_order(&part.plan)) {
            let keeps_nowait = self.store.flavor.is_mariadb();
            for plan in parts.iter_mut().map(|part| &mut part.plan) {
                if !(keeps_nowait && plan.wait_policy == LockWaitPolicy::Fail) {
                    plan.wait_policy = LockWaitPolicy::Wait;
                }
            }
        }
        Ok(parts)
    }
}

impl Store {
    /// Runs the index scans of an index merge to completion, then sets the scan's ranges to the row
    /// keys found.
    ///
    /// # Errors
    /// Same as [`scan_next`](Store::scan_next). Calling it again resumes where it waited.
    pub(crate) fn collect_merged_keys(
        &mut self,
        session: SessionId,
        scan: &mut ScanState,
    ) -> Result<(), ScanStop> {
        while let Some(part) = scan.merge_scans.first_mut() {
            match self.scan_next(session, &part.plan, &mut part.cursor)? {
                Some(found) => scan.merged_keys.push(found.key),
                None => {
                    scan.merge_scans.remove(0);
                }
            }
        }
        scan.merged_keys.sort();
        scan.merged_keys.dedup();
        let rows = std::mem::take(&mut scan.merged_keys).into_iter();
        scan.plan.ranges = rows.map(|key| KeyRange::Exact(key.0.to_vec())).collect();
        Ok(())
    }
}
