//! Plans index merge access (`index_merge` in `EXPLAIN`). A *union* finds the rows for the branches
//! of an `OR` through different indexes, and an *intersection* the rows that satisfy equalities on
//! several indexes. `storage/index_merge.rs` runs both.

use std::cmp::Reverse;

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::exec::storage::{AccessPath, Purpose, Scan, Stop};
use rowlock_sql_mysql_sqlite::plan::query::{ArmCondition, KeyCondition, KeyOp};

use super::access_path::{Candidate, PathChooser, candidates};
use super::cost;
use super::range::{ColumnPredicate, KeyRange};
use super::sargable::is_index_compatible;
use crate::exec::handler::{self, Handler};
use crate::flavor::Server;
use crate::lock::LockWaitPolicy;
use crate::storage::index_merge::{IndexMerge, Intersection, MergeMethod, Union};
use crate::storage::journal::ScanState;
use crate::storage::scan::ScanPlan;

/// An index merge that is used whatever its cost. Indexes are positions in the table layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Merge {
    /// The union for the first `OR` that allows one.
    Union,
    /// An intersection.
    Intersection {
        indexes: Vec<usize>,
        /// The index that is read first, or `None` for the server's choice on the current rows.
        first: Option<usize>,
    },
}

impl PathChooser<'_> {
    /// Returns the access path for a merge, if the conditions allow it.
    pub(super) fn merge_access(&self, merge: &Merge) -> Option<AccessPath> {
        match merge {
            Merge::Union => self.union_access(true),
            Merge::Intersection { indexes, first } => self.intersection_access(indexes, *first),
        }
    }

    /// Returns whether MySQL plans an unordered query again, and then finds no union, because its
    /// `LIMIT` is below the estimated rows. It takes the branches to be independent.
    fn drops_union_for_limit(&self, parts: &[(bool, u64)]) -> bool {
        let all = (self.row_count as f64).max(1.0);
        let unmatched: f64 = parts.iter().map(|part| 1.0 - part.1 as f64 / all).product();
        let rows = (all * (1.0 - unmatched) + 1e-6) as u64;
        self.server == Server::MySql
            && self.reads
            && !self.wants_order
            && self.plan.limit.is_some_and(|limit| limit < rows)
    }

    /// Returns the access path for a union, if there is one and it is forced or cheap enough.
    pub(super) fn union_access(&self, is_forced: bool) -> Option<AccessPath> {
        let layout = self.layout;
        let range = self.range;
        let scan_of_condition = |(at, condition): (usize, &KeyCondition)| {
            let values = self.plan.constants.get(self.entry)?.get(at)?.clone()?;
            let mut merged = Vec::new();
            let mut parts = Vec::new();
            let fits = |part: &ArmCondition| {
                let column = &layout.table.columns[part.column];
                is_index_compatible(part.op, part.by, &column.ty, column.collation)
            };
            if !condition.union.iter().flatten().all(fits) {
                return None;
            }
            for arm in &condition.union {
                let bounds = arm_bounds(at, arm, &values);
                let paths = candidates(self.store, layout, range, &bounds, self.reads);
                let best = paths.iter().min_by_key(|path| (path.rows, path.index))?;
                merged.push(layout.indexes[best.index].declared);
                parts.push((best.index == 0, best.rows as u64));
            }
            let covered = self.has_covering_index();
            let is_cheap = cost::prefers_index_merge(
                self.server,
                &parts,
                self.row_count as u64,
                covered,
                self.plan.limit,
            );
            let is_cheap = is_cheap && !self.drops_union_for_limit(&parts);
            let several = merged.iter().any(|index| *index != merged[0]);
            (several && (is_forced || is_cheap)).then_some(AccessPath {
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

    /// Returns whether a query can read all its columns from one of the allowed indexes.
    pub(super) fn has_covering_index(&self) -> bool {
        self.reads && self.allowed.iter().any(|index| self.covers(*index))
    }

    /// Returns whether a path can be part of an intersection, which needs its rows in the order of
    /// their clustered keys.
    pub(super) fn can_intersect(&self, path: &Candidate) -> bool {
        let index = &self.layout.indexes[path.index];
        // Only MySQL keeps that property if the range extends to the clustered key.
        let is_plain =
            self.server == Server::MySql || path.conditions.len() == index.declared_columns;
        self.switch.intersects_indexes()
            && self.plan.purposes != [Purpose::Delete]
            && path.index != 0
            && path.estimate.is_some_and(|estimate| estimate.ranges == 1)
            && path.equalities >= index.declared_columns
            && is_plain
            && !index.has_prefix()
            && !index.descending.contains(&true)
    }

    fn intersection_access(&self, indexes: &[usize], first: Option<usize>) -> Option<AccessPath> {
        let mut paths = self.candidates();
        paths.retain(|path| indexes.contains(&path.index) && self.can_intersect(path));
        if paths.len() < indexes.len() {
            return None;
        }
        let mut access = AccessPath {
            index: self.layout.clustered().declared,
            ..AccessPath::full_scan()
        };
        // The next index is the one that adds the most columns, and then the one with the fewest rows.
        let mut missing = self.range.used_columns;
        let mut unread = self.range.used_columns;
        let columns = |columns: &[usize]| {
            let tracked = columns.iter().filter(|column| **column < 63);
            tracked.fold(0u64, |all, column| all | 1 << column)
        };
        let declared = |path: &Candidate| {
            let index = &self.layout.indexes[path.index];
            columns(&index.columns[..index.declared_columns])
        };
        while let Some(at) = (0..paths.len()).min_by_key(|at| {
            let path = &paths[*at];
            let added = (declared(path) & missing).count_ones();
            (Some(path.index) != first, Reverse(added), path.rows)
        }) {
            let path = paths.remove(at);
            let index = &self.layout.indexes[path.index];
            missing &= !declared(&path);
            unread &= !columns(&index.columns);
            access.merge_indexes.push(index.declared);
            access.conditions.extend(path.conditions);
        }
        access.conditions.sort_unstable();
        access.conditions.dedup();
        access.lookup = !self.reads || unread != 0;
        Some(access)
    }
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

/// Returns whether the scans of a union find rows in the order of their clustered keys.
fn are_in_row_order(plans: &[ScanPlan]) -> bool {
    plans.iter().all(|plan| {
        let index = plan.index_layout();
        // The server reads the branches that use the same index in one scan of several ranges.
        let is_alone = plans.iter().filter(|p| p.index == plan.index).count() == 1;
        let is_one_key = matches!(&plan.ranges[..], [KeyRange::Exact(key)] if key.len() >= index.declared_columns);
        plan.is_clustered() || (is_alone && is_one_key)
    })
}

impl Handler<'_> {
    /// Builds the index scans that make up an index merge.
    pub(crate) fn open_index_merge(&mut self, scan: &Scan<'_>) -> Result<IndexMerge, Stop> {
        let at = scan.access.conditions[0];
        let arms = &scan.entry.conditions[at].union;
        let mut plans = Vec::new();
        for (number, index) in scan.access.merge_indexes.iter().enumerate() {
            let access = AccessPath {
                index: *index,
                lookup: false,
                ..AccessPath::full_scan()
            };
            let bounds = match arms.get(number) {
                Some(arm) => arm_bounds(at, arm, &scan.bounds[0]),
                None => handler::bounds(scan),
            };
            let mut plan = self.scan_plan(scan, &access, &bounds)?;
            plan.is_range_access = true;
            plan.constant = false;
            plan.semi_consistent = false;
            plans.push(plan);
        }
        let method = if arms.is_empty() {
            MergeMethod::Intersection(Intersection::default())
        } else if are_in_row_order(&plans) {
            MergeMethod::Union(Union::default())
        } else {
            MergeMethod::SortUnion(Vec::new())
        };
        // Scans that run side by side use copies of the table handle, which lose `SKIP LOCKED` and,
        // on MySQL, `NOWAIT` (observed on the servers). If no rows are looked up, the first scan uses
        // the handle itself.
        if !matches!(method, MergeMethod::SortUnion(_)) {
            let keeps_nowait = self.store.flavor.is_mariadb();
            for plan in plans.iter_mut().skip(usize::from(!scan.access.lookup)) {
                if !(keeps_nowait && plan.wait_policy == LockWaitPolicy::Fail) {
                    plan.wait_policy = LockWaitPolicy::Wait;
                }
            }
        }
        let parts = plans.into_iter().map(ScanState::new).collect();
        Ok(IndexMerge { parts, method })
    }
}
