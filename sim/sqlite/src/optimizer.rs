//! The query optimizer, which chooses the join order and the access path of each table.
//!
//! SQLite has no row locks, so the plan affects only the order of rows: which rows a `LIMIT`
//! without `ORDER BY` returns, the order of `RETURNING`, and how ties in an `ORDER BY` are broken.
//! The costs are those for tables that were never analyzed (see "The SQLite Query Optimizer
//! Overview" and `whereLoopAddBtree`): a table has about a million rows, an equality on an indexed
//! column selects 10 of them, and a range bound selects a quarter.

use rowlock_model::DbError;
use rowlock_sql_mysql_sqlite::bind::{nullable_entries, rebase_to_entry};
use rowlock_sql_mysql_sqlite::catalog::{Index, KeyPart, Table};
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::storage::{AccessPath, AccessPlan, JoinMethod, SourcePlan};
use rowlock_sql_mysql_sqlite::plan::expr::{Compare, Expr};
use rowlock_sql_mysql_sqlite::plan::query::{
    From, HintKind, Join, KeyCondition, KeyOp, RangeEntry, RangeKind, SortBy, SortKey, Source,
};
use rowlock_sql_mysql_sqlite::types::{Affinity, DeclaredType};

/// The assumed row count of a table that was never analyzed.
const DEFAULT_ROWS: f64 = 1_048_576.0;

/// An access path for one range entry, with its cost estimate.
#[derive(Clone, Debug)]
struct CostedPath {
    access: AccessPath,
    /// The cost of one scan, in steps.
    cost: f64,
    /// The estimated number of rows returned.
    rows: f64,
    /// Whether the rows are returned in the requested order.
    ordered: bool,
}

/// Chooses the join order and the access paths for a `FROM` clause.
pub(super) fn choose_plan(plan: &SourcePlan<'_>) -> Result<AccessPlan, DbError> {
    let source = plan.source;
    let count = source.range.len();
    let order = best_order(plan)?;
    let mut access = vec![AccessPath::full_scan(); count];
    let mut bound = 0;
    let mut sorted = plan.order.is_empty();
    for (position, entry) in order.iter().enumerate() {
        if let Some(path) = best_path(plan, *entry, bound, position == 0)? {
            if position == 0 && count == 1 {
                sorted |= path.ordered;
            }
            access[*entry] = path.access;
        }
        bound |= 1 << entry;
    }
    Ok(AccessPlan {
        order,
        access,
        sorted,
        impossible: false,
        method: JoinMethod::NestedLoop,
    })
}

/// Returns the cheapest join order, preferring the written order on a tie.
fn best_order(plan: &SourcePlan<'_>) -> Result<Vec<usize>, DbError> {
    let count = plan.source.range.len();
    let written: Vec<usize> = (0..count).collect();
    if let Some(from) = plan.source.from.as_ref().filter(|from| is_fixed(from)) {
        return Ok(loop_order(from));
    }
    if !(2..=5).contains(&count) {
        return Ok(written);
    }
    let mut best: Option<(f64, Vec<usize>)> = None;
    let mut orders = vec![Vec::new()];
    for _ in 0..count {
        orders = orders
            .into_iter()
            .flat_map(|order: Vec<usize>| {
                let rest = written.iter().filter(|e| !order.contains(e));
                rest.map(|e| [&order[..], &[*e]].concat())
                    .collect::<Vec<_>>()
            })
            .collect();
    }
    for order in orders {
        let mut bound = 0;
        let mut rows = 1.0;
        let mut cost = 0.0;
        for (position, entry) in order.iter().enumerate() {
            let path = best_path(plan, *entry, bound, position == 0)?;
            let (each, output_rows) = match (path, &plan.source.range[*entry].kind) {
                (Some(path), _) => (path.cost, path.rows),
                (None, RangeKind::Function { uses, .. }) if uses & !bound != 0 => {
                    (f64::INFINITY, 1.0)
                }
                // The estimates that table-valued functions report for themselves.
                (None, RangeKind::Function { .. }) => (1.0, 25.0),
                (None, _) => (1_000.0, 1_000.0),
            };
            cost += rows * each;
            rows *= output_rows;
            bound |= 1 << entry;
        }
        if best.as_ref().is_none_or(|(least, _)| cost < *least) {
            best = Some((cost, order));
        }
    }
    Ok(best.map_or(written, |(_, order)| order))
}

/// Returns the expressions that cannot be NULL if `condition` is true.
fn non_null_operands(condition: &Expr) -> Vec<&Expr> {
    match condition {
        Expr::Compare { op, sides, .. } if !matches!(op, Compare::Is | Compare::IsNot) => {
            vec![&sides.0, &sides.1]
        }
        Expr::IsNull {
            expr,
            negated: true,
        }
        | Expr::InList {
            expr,
            negated: false,
            ..
        } => vec![expr],
        _ => Vec::new(),
    }
}

/// Returns the entries in loop order. This is the written order, except that the sides of a right
/// join are swapped.
fn loop_order(from: &From) -> Vec<usize> {
    match from {
        From::Entry(entry) => vec![*entry],
        From::Join { left, right, .. } => [loop_order(left), loop_order(right)].concat(),
    }
}

/// Returns whether the join order is fixed. Outer joins and `CROSS JOIN` are not reordered.
fn is_fixed(from: &From) -> bool {
    match from {
        From::Entry(_) => false,
        From::Join {
            kind: Join::Left | Join::Straight,
            ..
        } => true,
        From::Join { left, right, .. } => is_fixed(left) || is_fixed(right),
    }
}

/// Returns the cheapest access path for an entry, given the outer entries in `bound`, or `None` if
/// it is not a stored table.
fn best_path(
    plan: &SourcePlan<'_>,
    number: usize,
    bound: u64,
    first: bool,
) -> Result<Option<CostedPath>, DbError> {
    let entry = &plan.source.range[number];
    let RangeKind::Table(table) = &entry.kind else {
        return Ok(None);
    };
    let order = if first && plan.source.range.len() == 1 {
        plan.order
    } else {
        &[]
    };
    let builder = PathBuilder {
        source: plan.source,
        entry,
        number,
        table,
        bound,
        order,
        limit: plan.limit,
    };
    let mut best: Option<CostedPath> = None;
    let forced = entry.hints.iter().find(|h| h.kind == HintKind::Force);
    let ignored = |index: usize| {
        entry
            .hints
            .iter()
            .any(|h| h.kind == HintKind::Ignore && h.indexes.contains(&index))
    };
    let mut paths = Vec::new();
    if forced.is_none() {
        paths.extend(builder.rowid_path());
    }
    for index in 0..table.indexes.len() {
        let required = forced.is_none_or(|hint| hint.indexes.contains(&index));
        if required && !ignored(index) {
            paths.extend(builder.index_path(index));
        }
    }
    for path in paths {
        let total = path.cost + builder.sort_cost(&path);
        let better = best
            .as_ref()
            .is_none_or(|existing| total < existing.cost + builder.sort_cost(existing));
        if better {
            best = Some(path);
        }
    }
    match (best, forced) {
        (Some(path), _) => Ok(Some(path)),
        (None, Some(_)) => Err(errors::sqlite(1, "no query solution")),
        (None, None) => Ok(None),
    }
}

struct PathBuilder<'p> {
    source: &'p Source,
    entry: &'p RangeEntry,
    number: usize,
    table: &'p Table,
    bound: u64,
    order: &'p [SortKey],
    limit: Option<u64>,
}

impl PathBuilder<'_> {
    /// Returns the conditions on a key whose operands are available from outer loops.
    fn usable_conditions(
        &self,
        is_key: impl Fn(&KeyCondition) -> bool,
    ) -> Vec<(usize, &KeyCondition)> {
        let conditions = self.entry.conditions.iter().enumerate();
        conditions
            .filter(|(_, c)| c.uses & !self.bound == 0 && is_key(c))
            .collect()
    }

    /// Returns the cost of sorting the output of a path, or 0 if no sort is needed.
    fn sort_cost(&self, path: &CostedPath) -> f64 {
        if self.order.is_empty() || path.ordered {
            return 0.0;
        }
        let rows = self.output_rows(path);
        let (copies, depth) = match self.limit {
            Some(limit) => (6.0, (limit as f64).min(rows)),
            None => (3.0, rows),
        };
        rows * copies * depth.log2().max(1.0)
    }

    /// Estimates how many rows of a path pass the remaining predicates (`whereLoopOutputAdjust`).
    /// An equality with a constant keeps at most a quarter of the table, or half if the constant is
    /// -1, 0 or 1. Every predicate also removes a few percent.
    fn output_rows(&self, path: &CostedPath) -> f64 {
        let used: Vec<Option<usize>> = path
            .access
            .conditions
            .iter()
            .map(|position| self.entry.conditions[*position].conjunct)
            .collect();
        let mut rows = path.rows;
        let mut max_rows = DEFAULT_ROWS;
        for (position, conjunct) in self.source.filter.iter().enumerate() {
            if conjunct.uses & (1 << self.number) == 0 || used.contains(&Some(position)) {
                continue;
            }
            rows *= 0.93;
            let equality = self.entry.conditions.iter().find(|condition| {
                condition.conjunct == Some(position)
                    && matches!(condition.op, KeyOp::Eq | KeyOp::Is)
            });
            if let Some(condition) = equality {
                let small = matches!(
                    condition.operands[..],
                    [Expr::Const(rowlock_model::Value::Int(-1..=1))]
                );
                max_rows = max_rows.min(DEFAULT_ROWS / if small { 2.0 } else { 4.0 });
            }
        }
        rows.min(max_rows).max(1.0)
    }

    /// Returns the cost per index record, which depends on its width relative to a table record.
    fn record_cost(&self, index: &Index) -> f64 {
        let table = log_estimate(4 * table_width(self.table));
        let index_size = log_estimate(4 * index_width(self.table, index));
        2.0_f64.powf((1.0 + 15.0 * index_size as f64 / table as f64) / 10.0)
    }

    /// Returns whether the index is narrower than the table, which makes a full index scan
    /// worthwhile.
    fn is_narrower(&self, index: &Index) -> bool {
        log_estimate(4 * index_width(self.table, index)) < log_estimate(4 * table_width(self.table))
    }

    /// Returns the path that reads the table itself by rowid.
    fn rowid_path(&self) -> Option<CostedPath> {
        if self.table.without_rowid {
            return None;
        }
        let alias = self.table.rowid_alias;
        let is_rowid = |c: &KeyCondition| {
            matches!(c.expr, Expr::Rowid { .. }) || (c.column.is_some() && c.column == alias)
        };
        let found = self.usable_conditions(is_rowid);
        let find_condition = |ops: &[KeyOp]| found.iter().find(|(_, c)| ops.contains(&c.op));
        let mut access = AccessPath::full_scan();
        let mut cost = DEFAULT_ROWS * 3.0;
        let mut rows = DEFAULT_ROWS;
        if let Some((position, _)) = find_condition(&[KeyOp::Eq, KeyOp::Is]) {
            access.conditions.push(*position);
            cost = 10.0;
            rows = 1.0;
        } else if let Some((position, condition)) = find_condition(&[KeyOp::In]) {
            access.conditions.push(*position);
            let count = in_size(condition);
            cost = 10.0 * count;
            rows = count;
        } else {
            for ops in [[KeyOp::Gt, KeyOp::Ge], [KeyOp::Lt, KeyOp::Le]] {
                if let Some((position, _)) = find_condition(&ops) {
                    access.conditions.push(*position);
                    cost /= 4.0;
                    rows /= 4.0;
                }
            }
        }
        let key = |expr: &Expr| {
            matches!(expr, Expr::Rowid { level: 0, entry } if *entry as usize == self.number)
                || alias.is_some_and(|column| self.is_column(expr, column))
        };
        let (ordered, reverse) = match self.order.first() {
            Some(first) => match &first.by {
                SortBy::Expr(expr) if key(expr) => (true, first.descending),
                _ => (rows <= 1.0, false),
            },
            None => (true, false),
        };
        access.reverse = reverse;
        Some(CostedPath {
            access,
            cost,
            rows,
            ordered,
        })
    }

    fn is_column(&self, expr: &Expr, required: usize) -> bool {
        matches!(expr, Expr::Column { level: 0, entry, column }
            if *entry as usize == self.number && *column as usize == required)
    }

    fn is_key(&self, index: &Index, key: usize, expr: &Expr) -> bool {
        match &index.keys[key].part {
            KeyPart::Column(column) => self.is_column(expr, *column),
            KeyPart::Expr(indexed) => rebase_to_entry(indexed, self.number as u32) == *expr,
        }
    }

    /// Returns whether the query's predicates imply the predicate of a partial index.
    fn implies_index_predicate(&self, index: &Index) -> bool {
        let Some(filter) = &index.filter else {
            return true;
        };
        let required = rebase_to_entry(filter, self.number as u32);
        let parts = match &required {
            Expr::And(items) => items.clone(),
            other => vec![other.clone()],
        };
        // An outer join produces NULLs for rows that are missing from the index, so the predicate
        // must reject those.
        let absent = self.source.from.as_ref().map_or(0, nullable_entries);
        let is_optional = absent & (1 << self.number) != 0;
        let is_column = |expr: &&Expr| matches!(expr, Expr::Column { .. });
        parts.iter().all(|part| {
            (!is_optional || non_null_operands(part).iter().any(is_column))
                && self.source.filter.iter().any(|conjunct| {
                    conjunct.expr == *part
                        || matches!(part, Expr::IsNull { expr, negated: true }
                            if non_null_operands(&conjunct.expr).contains(&&**expr))
                })
        })
    }

    /// Returns whether an index contains every column that the query reads from the table.
    fn covers(&self, index: &Index) -> bool {
        let mut columns = self.entry.used_columns;
        for key in &index.keys {
            if let Some(column) = key.column() {
                columns &= !(1 << column.min(63));
            }
        }
        if let Some(alias) = self.table.rowid_alias {
            columns &= !(1 << alias.min(63));
        }
        columns == 0
    }

    fn index_path(&self, number: usize) -> Option<CostedPath> {
        let index = &self.table.indexes[number];
        if !self.implies_index_predicate(index) {
            return None;
        }
        let clustered = self.table.without_rowid && index.primary;
        let covers = clustered || self.covers(index);
        let mut access = AccessPath {
            index: Some(number),
            conditions: Vec::new(),
            reverse: false,
            lookup: !covers,
            uses_index_extension: false,
            merge_indexes: Vec::new(),
        };
        let mut rows = if index.filter.is_some() {
            DEFAULT_ROWS / 2.0
        } else {
            DEFAULT_ROWS
        };
        let mut equal = 0;
        let mut probes = 1.0;
        let mut range = false;
        for key in 0..index.keys.len() {
            let found = self.usable_conditions(|c| {
                self.is_key(index, key, &c.expr) && has_same_collation(index, key, c)
            });
            let find_condition = |ops: &[KeyOp]| found.iter().find(|(_, c)| ops.contains(&c.op));
            if let Some((position, _)) = find_condition(&[KeyOp::Eq, KeyOp::Is, KeyOp::IsNull]) {
                access.conditions.push(*position);
            } else if let Some((position, condition)) = find_condition(&[KeyOp::In]) {
                access.conditions.push(*position);
                probes *= in_size(condition);
            } else {
                for ops in [[KeyOp::Gt, KeyOp::Ge], [KeyOp::Lt, KeyOp::Le]] {
                    if let Some((position, _)) = find_condition(&ops) {
                        access.conditions.push(*position);
                        range = true;
                        rows /= 4.0;
                    }
                }
                break;
            }
            equal += 1;
            // The default statistics: 10 rows for one column, and one fewer for each further
            // column.
            rows = match equal {
                1 => 10.0,
                2 => 9.0,
                3 => 8.0,
                4 => 7.0,
                _ => 6.0,
            };
            if index.unique && equal == index.keys.len() {
                rows = 1.0;
            }
        }
        let provides_order = !self.order.is_empty() && self.satisfies_order(index, 0).0;
        let scan = clustered || provides_order || (covers && self.is_narrower(index));
        if equal == 0 && !range && !scan {
            return None;
        }
        rows *= probes;
        let each = match (covers, clustered) {
            (true, false) => self.record_cost(index),
            (true, true) => 3.0,
            (false, _) => self.record_cost(index) + 3.0,
        };
        let seek = if equal > 0 || range {
            10.0 * probes
        } else {
            0.0
        };
        let (mut ordered, reverse) = self.satisfies_order(index, equal);
        ordered |= rows <= 1.0;
        ordered &= probes <= 1.0 || rows <= 1.0;
        access.reverse = reverse;
        Some(CostedPath {
            access,
            cost: seek + rows * each,
            rows,
            ordered,
        })
    }

    /// Returns whether an index yields the requested order, and whether it must be scanned
    /// backwards. The first `equal` keys are fixed by equalities.
    fn satisfies_order(&self, index: &Index, equal: usize) -> (bool, bool) {
        let mut at = 0;
        let mut reverse = None;
        for required in self.order {
            let SortBy::Expr(expr) = &required.by else {
                return (false, false);
            };
            if (0..equal).any(|key| self.is_key(index, key, expr)) {
                continue;
            }
            if at == 0 {
                at = equal;
            }
            let is_rowid = matches!(expr, Expr::Rowid { level: 0, entry } if *entry as usize == self.number)
                || self
                    .table
                    .rowid_alias
                    .is_some_and(|c| self.is_column(expr, c));
            let backwards = match index.keys.get(at) {
                Some(key) if self.is_key(index, at, expr) => required.descending != key.descending,
                None if is_rowid => required.descending,
                _ => return (false, false),
            };
            if required.nulls_flipped || reverse.is_some_and(|existing| existing != backwards) {
                return (false, false);
            }
            reverse = Some(backwards);
            at += 1;
            if is_rowid {
                break;
            }
        }
        (true, reverse.unwrap_or(false))
    }
}

/// Returns whether a condition uses the same collation as the index key.
fn has_same_collation(index: &Index, key: usize, condition: &KeyCondition) -> bool {
    match condition.by {
        rowlock_sql_mysql_sqlite::plan::expr::Comparison::StorageClass { collation, .. } => {
            collation == index.keys[key].collation
        }
        _ => true,
    }
}

/// Returns the number of values in an `IN`. A subquery is assumed to return 25 rows.
fn in_size(condition: &KeyCondition) -> f64 {
    match condition.subquery {
        Some(_) => 25.0,
        None => condition.operands.len() as f64,
    }
}

/// Returns ten times the binary logarithm of `x` (`sqlite3LogEst`).
fn log_estimate(mut x: u64) -> i64 {
    const TENTHS: [i64; 8] = [0, 2, 3, 5, 6, 7, 8, 9];
    let mut y = 40;
    if x < 8 {
        if x < 2 {
            return 0;
        }
        while x < 8 {
            y -= 10;
            x <<= 1;
        }
    } else {
        while x > 255 {
            y += 40;
            x >>= 4;
        }
        while x > 15 {
            y += 10;
            x >>= 1;
        }
    }
    TENTHS[(x & 7) as usize] + y - 10
}

/// Returns the estimated width of a column, in units of four bytes (`sqlite3AffinityType`).
fn column_width(table: &Table, column: usize) -> u64 {
    let DeclaredType::Sqlite { name, affinity } = &table.columns[column].ty else {
        return 1;
    };
    match affinity {
        Affinity::Text | Affinity::Blob if !name.is_empty() => 5,
        Affinity::Blob => 5,
        _ => 1,
    }
}

fn table_width(table: &Table) -> u64 {
    let columns: u64 = (0..table.columns.len())
        .map(|c| column_width(table, c))
        .sum();
    columns + u64::from(table.rowid_alias.is_none())
}

fn index_width(table: &Table, index: &Index) -> u64 {
    let keys = index.keys.iter();
    let keys: u64 = keys
        .map(|key| key.column().map_or(1, |column| column_width(table, column)))
        .sum();
    keys + 1
}
