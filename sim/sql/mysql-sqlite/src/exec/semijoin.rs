//! Detects when MySQL executes `EXISTS` as a hash semijoin, which affects the order of rows.

use rowlock_model::Dialect;

use crate::plan::expr::Expr;
use crate::plan::query::{Body, KeyOp, RangeKind, Select, SubPlan};

/// Returns whether an `EXISTS` or `NOT EXISTS` in the `WHERE` clause becomes a hash join, so that
/// rows do not arrive in index order.
///
/// MySQL converts the predicate to a semijoin or antijoin, and uses a hash join if no index of the
/// inner table starts with the compared column (MySQL manual, "Optimizing IN and EXISTS Subquery
/// Predicates with Semijoin Transformations" and "Hash Join Optimization"; MySQL 9.7 shows
/// `Hash antijoin` in `EXPLAIN FORMAT=TREE`). `ORDER BY` then requires a sort, and every candidate
/// row is read and locked before the first is returned. MariaDB runs the subquery once per row
/// instead.
pub(super) fn uses_hash_semijoin(select: &Select, dialect: Dialect) -> bool {
    dialect == Dialect::MySql
        && select.source.filter.iter().any(|conjunct| {
            let expr = match &conjunct.expr {
                Expr::Not(inner) => inner,
                expr => expr,
            };
            matches!(expr, Expr::Exists(plan) if is_hash_joined(plan))
        })
}

/// Returns whether a subquery is executed as a hash join.
fn is_hash_joined(plan: &SubPlan) -> bool {
    let Body::Select(inner) = &plan.query.body else {
        return false;
    };
    let [entry] = &inner.source.range[..] else {
        return false;
    };
    let RangeKind::Table(table) = &entry.kind else {
        return false;
    };
    if inner.grouping.is_some() || plan.query.limit.is_some() {
        return false;
    }
    // The join conditions are the equalities whose other side is a column of the outer level.
    let mut joins = entry.conditions.iter().filter(|condition| {
        let [operand] = &condition.operands[..] else {
            return false;
        };
        condition.op == KeyOp::Eq && matches!(operand, Expr::Column { level: 1, .. })
    });
    let has_index = |column: usize| {
        let mut indexes = table.indexes.iter();
        indexes.any(|index| index.keys.first().and_then(|key| key.column()) == Some(column))
    };
    let first = joins.next();
    first.is_some_and(|join| join.column.is_some_and(|column| !has_index(column)))
        && joins.all(|join| join.column.is_some_and(|column| !has_index(column)))
}
