//! Decides between an index that provides the order of `ORDER BY` and a sort (MySQL manual, "ORDER
//! BY Optimization" and "LIMIT Query Optimization").
//!
//! The decision matters most with a `LIMIT`: an ordered scan stops after the rows that it returns,
//! whereas a sort reads, and therefore locks, every matching row.

use rowlock_sql_mysql_sqlite::exec::storage::AccessPath;
use rowlock_sql_mysql_sqlite::plan::expr::Expr;
use rowlock_sql_mysql_sqlite::plan::query::{KeyOp, SortBy};

use super::access_path::{Candidate, PathChooser, rows_per_key};
use super::cost::{self, IndexShape};
use crate::flavor::Server;

impl PathChooser<'_> {
    /// Returns the access path that replaces `best`, or a full scan if `best` is `None`, in order
    /// to avoid a sort.
    pub(super) fn ordered_access(
        &self,
        best: Option<&Candidate>,
        paths: &[Candidate],
    ) -> Option<(AccessPath, bool)> {
        if !self.wants_order || best.is_some_and(|path| self.provides_order(path)) {
            return None;
        }
        // `UPDATE` and `DELETE` never give up a range scan, and consider order only with a `LIMIT`.
        if !self.reads && (best.is_some() || self.plan.limit.is_none()) {
            return None;
        }
        if let Some(path) = best.and_then(|best| self.longer_ordered_index(best, paths)) {
            return Some(self.index_access(path));
        }
        if best.is_some() && !self.forced && !self.switch.prefers_ordering_index() {
            return None;
        }
        let path_on = |index: usize| {
            let mut ordered = paths.iter().filter(|path| self.provides_order(path));
            ordered.find(|path| path.index == index)
        };
        let index = self
            .allowed
            .iter()
            .copied()
            .filter(|index| path_on(*index).is_some() || self.in_order(*index, 0).is_some())
            .filter(|index| self.beats_sort(*index, best, paths))
            .min_by_key(|index| {
                let rows = path_on(*index).map_or(self.row_count, |path| path.rows);
                let columns = self.layout.indexes[*index].declared_columns;
                (!self.needs_no_lookup(*index), rows, columns)
            })?;
        if let Some(path) = path_on(index) {
            return Some(self.index_access(path));
        }
        let access = AccessPath {
            index: self.layout.indexes[index].declared,
            reverse: self.in_order(index, 0)?,
            lookup: index == 0 || !self.covers(index),
            ..AccessPath::full_scan()
        };
        Some((access, true))
    }

    /// Returns whether row counts can decide between an ordered scan and a sort of the whole table.
    pub(super) fn ordering_depends_on_row_counts(&self) -> bool {
        self.wants_order
            && !self.forced
            && self.plan.limit.is_some()
            && self
                .allowed
                .iter()
                .any(|index| self.in_order(*index, 0).is_some() && !self.needs_no_lookup(*index))
    }

    /// Returns whether a scan of an index finds all needed columns in that index.
    pub(super) fn needs_no_lookup(&self, index: usize) -> bool {
        index == 0 || (self.reads && self.covers(index))
    }

    /// Returns an ordered path with the same conditions as `best`. The servers switch to it without
    /// comparing costs if the index of `best` lacks one of the sort columns.
    fn longer_ordered_index<'c>(
        &self,
        best: &Candidate,
        paths: &'c [Candidate],
    ) -> Option<&'c Candidate> {
        let columns = &self.layout.indexes[best.index].columns;
        let has_sort_columns = self.plan.order.iter().all(|key| match &key.by {
            SortBy::Expr(Expr::Column { column, .. }) => columns.contains(&(*column as usize)),
            _ => false,
        });
        paths.iter().find(|path| {
            !has_sort_columns
                && self.provides_order(path)
                && best.conditions.iter().all(|c| path.conditions.contains(c))
        })
    }

    /// Returns whether scanning `index` in order is cheaper than reading `best` and sorting.
    fn beats_sort(&self, index: usize, best: Option<&Candidate>, paths: &[Candidate]) -> bool {
        let direct = self.needs_no_lookup(index);
        if best.is_none() && (direct || self.forced) {
            return true;
        }
        if !direct && self.plan.limit.is_none() {
            return false;
        }
        let all = self.row_count.max(1) as u64;
        let matching = match best {
            Some(path) => path.rows as u64,
            None => self.rows_in_ranges(paths).unwrap_or(all),
        };
        // The servers assume that the matching rows are spread evenly over the index.
        let examined = match self.plan.limit {
            Some(limit) if limit <= matching => (limit * all / matching).max(limit),
            _ => all,
        };
        let is_covering = |path: &Candidate| self.covers(path.index);
        let reads_more = direct && best.is_some_and(is_covering) && matching < examined;
        if reads_more && self.server != Server::MariaDb118 {
            return false;
        }
        let shape = self.shape(index, self.layout.indexes[index].declared_columns);
        cost::ordered_scan_cost(self.server, shape, examined, matching)
            < self.unordered_cost(best, paths)
    }

    /// Returns the cost of reading the rows that would be sorted.
    fn unordered_cost(&self, best: Option<&Candidate>, paths: &[Candidate]) -> f64 {
        let all = self.row_count.max(1) as u64;
        match best {
            Some(path) if self.beats_scan(path, None) => match path.estimate {
                Some(estimate) => cost::read_cost(self.server, estimate, all) as f64,
                None => {
                    cost::lookup_cost(self.server, self.shape(path.index, path.equalities), 1.0)
                }
            },
            _ if self.reads => cost::scan_read_cost(self.server, all, self.passing_rows(paths)),
            _ => cost::scan_read_cost(self.server, all, all as f64),
        }
    }

    /// Returns the properties of an index when its first `columns` columns are looked up.
    pub(super) fn shape(&self, index: usize, columns: usize) -> IndexShape {
        let of = &self.layout.indexes[index];
        IndexShape {
            clustered: index == 0,
            covering: self.reads && self.covers(index),
            unique: of.unique && columns >= of.declared_columns,
            rows_per_key: rows_per_key(self.store, of, columns),
        }
    }

    /// Returns the row count of the most selective range, if there is one.
    fn rows_in_ranges(&self, paths: &[Candidate]) -> Option<u64> {
        let estimates = paths.iter().filter_map(|path| path.estimate);
        let rows = estimates.map(|estimate| estimate.rows).min()?;
        Some(rows.min(self.row_count.max(1) as u64))
    }

    /// Estimates the number of rows that satisfy the constant predicates. For columns without an
    /// index, MySQL assumes fixed selectivities ("Condition Filtering") and MariaDB assumes none.
    pub(super) fn passing_rows(&self, paths: &[Candidate]) -> f64 {
        let all = self.row_count.max(1) as f64;
        let rows = self.rows_in_ranges(paths).map_or(all, |rows| rows as f64);
        if self.server != Server::MySql {
            return rows;
        }
        let is_counted = |at: &usize| paths.iter().any(|path| path.conditions.contains(at));
        let guessed = self
            .range
            .conditions
            .iter()
            .enumerate()
            .filter(|(at, condition)| condition.constant && !is_counted(at))
            .map(|(_, condition)| {
                let one_value = (1.0 / all).max(0.1);
                let listed = (one_value * condition.operands.len() as f64).min(0.5);
                match condition.op {
                    KeyOp::Eq | KeyOp::Is | KeyOp::IsNull => one_value,
                    KeyOp::In => listed,
                    KeyOp::Ne if condition.operands.len() > 1 => 1.0 - listed,
                    KeyOp::Ne | KeyOp::IsNotNull => 1.0 - one_value,
                    KeyOp::Like => (1.0 / all).max(0.1111),
                    _ => (1.0 / all).max(0.3333),
                }
            });
        (rows * guessed.product::<f64>()).max(0.05)
    }
}
