//! Rows that are found through several indexes, each for some arms of an `OR` (`index_merge` in `EXPLAIN`).
//!
//! Each index is read to the end of its ranges and gives keys of rows; then the rows are read in the order of the
//! clustered index, each once. So entries and gaps of all of these indexes are locked, and the rows alone.

use rowlock_model::Value;
use rowlock_model::schedule::SessionId;

use super::access_path::{candidates, is_covered};
use super::cost;
use super::range::{Bound, KeyRange};
use super::sargable::helps;
use crate::exec::handler::Handler;
use crate::storage::journal::Scanning;
use crate::storage::layout::{IndexShape, Shape};
use crate::storage::scan::ScanStop;
use crate::storage::store::Store;
use rowlock_sql_mysql_sqlite::exec::storage::{Access, Purpose, Scan, SourcePlan, Stop};
use rowlock_sql_mysql_sqlite::plan::query::{ArmCondition, KeyCondition, KeyOp, RangeKind};

/// The way through several indexes to the rows of an entry, if the server takes it.
pub(crate) fn access(
    store: &Store,
    plan: &SourcePlan<'_>,
    entry: usize,
    shape: &Shape,
    all: usize,
) -> Option<Access> {
    let range = &plan.source.range[entry];
    let RangeKind::Table(table) = &range.kind else {
        return None;
    };
    let reads = plan.purposes[entry] == Purpose::Read;
    let of_condition = |(at, condition): (usize, &KeyCondition)| {
        let values = plan.constants.get(entry)?.get(at)?.clone()?;
        let mut merged = Vec::new();
        let mut parts = Vec::new();
        let fits = |part: &ArmCondition| {
            let column = &table.columns[part.column];
            helps(part.op, part.by, &column.ty, column.collation)
        };
        if !condition.union.iter().flatten().all(fits) {
            return None;
        }
        for arm in &condition.union {
            let bounds = bounds_of(at, arm, &values);
            let ways = candidates(store, shape, range, &bounds, reads);
            let best = ways.iter().min_by_key(|way| (way.rows, way.index))?;
            merged.push(shape.indexes[best.index].declared);
            parts.push((best.index == 0, best.rows as u64));
        }
        let covers = |index: &IndexShape| is_covered(shape, index, range);
        let covered = reads && shape.indexes.iter().any(covers);
        let several = merged.iter().any(|index| *index != merged[0]);
        let merges = several && cost::merges(store.flavour.server, &parts, all as u64, covered);
        merges.then_some(Access {
            conditions: vec![at],
            merged,
            index: shape.clustered().declared,
            ..Access::all()
        })
    };
    let conditions = range.conditions.iter().enumerate();
    let mut unions = conditions.filter(|(_, condition)| condition.op == KeyOp::Union);
    unions.find_map(of_condition)
}

/// The comparisons of an arm, with their values.
fn bounds_of(condition: usize, arm: &[ArmCondition], values: &[Value]) -> Vec<Bound> {
    let bound = |part: &ArmCondition| Bound {
        condition,
        column: part.column,
        op: part.op,
        values: Some(values[part.operands.clone()].to_vec()),
        arms: Vec::new(),
    };
    arm.iter().map(bound).collect()
}

impl Handler<'_> {
    /// The scans of the indexes through which the rows of a scan are found.
    pub(crate) fn parts(&mut self, scan: &Scan<'_>) -> Result<Vec<Scanning>, Stop> {
        let mut parts = Vec::new();
        let [at] = scan.access.conditions[..] else {
            return Ok(parts);
        };
        let arms = &scan.entry.conditions[at].union;
        for (arm, index) in arms.iter().zip(&scan.access.merged) {
            let access = Access {
                index: *index,
                lookup: false,
                ..Access::all()
            };
            let mut plan = self.plan_of(scan, &access, &bounds_of(at, arm, &scan.bounds[0]))?;
            plan.bounded = true;
            plan.constant = false;
            plan.semi_consistent = false;
            parts.push(Scanning::new(plan));
        }
        Ok(parts)
    }
}

impl Store {
    /// Reads the parts of a scan to their ends; then its ranges are the rows that they have found.
    ///
    /// # Errors
    /// As [`scan_next`](Store::scan_next): called again, it goes on where it waited.
    pub(crate) fn gather(
        &mut self,
        session: SessionId,
        scan: &mut Scanning,
    ) -> Result<(), ScanStop> {
        while let Some(part) = scan.parts.first_mut() {
            match self.scan_next(session, &part.plan, &mut part.cursor)? {
                Some(found) => scan.found.push(found.key),
                None => {
                    scan.parts.remove(0);
                }
            }
        }
        scan.found.sort();
        scan.found.dedup();
        let rows = std::mem::take(&mut scan.found).into_iter();
        scan.plan.ranges = rows.map(|key| KeyRange::Exact(key.0.to_vec())).collect();
        Ok(())
    }
}
