//! Determines which predicates are sargable, that is, usable to restrict an index scan.

use rowlock_model::Value;
use rowlock_sql_mysql_sqlite::catalog::{Index, TableId};
use rowlock_sql_mysql_sqlite::exec::storage::{Purpose, SourcePlan};
use rowlock_sql_mysql_sqlite::plan::expr::{Comparison, Expr};
use rowlock_sql_mysql_sqlite::plan::query::{
    Body, KeyCondition, KeyOp, Query, RangeEntry, RangeKind, SubPlan,
};
use rowlock_sql_mysql_sqlite::types::{Collation, DeclaredType};
use rowlock_sql_mysql_sqlite::value::as_decimal;
use rust_decimal::Decimal;

use super::range::ColumnPredicate;
use crate::storage::store::Store;

/// The longest `NOT IN` list for which the servers build ranges (`NOT_IN_IGNORE_THRESHOLD` in their
/// sources).
const NOT_IN_VALUES_MAX: usize = 1000;

/// Returns the predicates of an entry that can restrict an index once the entries in `bound` have
/// been read.
pub(crate) fn sargable_predicates(
    store: &Store,
    plan: &SourcePlan<'_>,
    entry: usize,
    bound: u64,
) -> Vec<ColumnPredicate> {
    let mut predicates = key_predicates(store, plan, entry, bound);
    predicates.retain(|b| bounds_scan(store, &plan.source.range[entry], b));
    predicates
}

/// Returns the predicates of an entry that can be tested on the keys of an index once the entries in
/// `bound` have been read.
pub(super) fn key_predicates(
    store: &Store,
    plan: &SourcePlan<'_>,
    entry: usize,
    bound: u64,
) -> Vec<ColumnPredicate> {
    let range = &plan.source.range[entry];
    let RangeKind::Table(table) = &range.kind else {
        return Vec::new();
    };
    let mut bounds = Vec::new();
    let tests_rows =
        store.flavor.evaluates_subqueries_per_row() && plan.purposes[entry] != Purpose::Read;
    let late = store.flavor.materializes_derived_late() && plan.purposes[entry] != Purpose::Read;
    for (at, condition) in range.conditions.iter().enumerate() {
        let Some(column) = condition.column else {
            continue;
        };
        // The rows of a subquery that runs once can be looked up one by one.
        let known = condition
            .subquery
            .as_ref()
            .is_none_or(|plan| plan.uncorrelated);
        let by_row = |plan: &SubPlan| tests_rows && !reads_table(&plan.query, table.id);
        let known = known && !condition.subquery.as_deref().is_some_and(by_row);
        let fits = condition.uses & !bound == 0
            && known
            && !(late && is_row_comparison(plan, condition))
            && !(late && is_exists(plan, condition))
            && !(late && condition.operands.iter().any(reads_derived))
            && is_index_compatible(
                condition.op,
                condition.by,
                &table.columns[column].ty,
                table.columns[column].collation,
            );
        if fits {
            bounds.push(ColumnPredicate {
                condition: at,
                column,
                op: condition.op,
                values: plan
                    .constants
                    .get(entry)
                    .and_then(|c| c.get(at))
                    .cloned()
                    .flatten(),
                arms: condition.arms.clone(),
            });
        }
    }
    bounds
}

/// Returns whether the server builds ranges from a predicate of an entry. It does not if they would
/// hold all or nearly all rows: for `IS NOT NULL` on a `NOT NULL` column, a very long `NOT IN` list, an
/// excluded value that no row can have or, on MariaDB, `<>` and `NOT IN` on a unique column.
pub(crate) fn bounds_scan(store: &Store, entry: &RangeEntry, predicate: &ColumnPredicate) -> bool {
    let condition = &entry.conditions[predicate.condition];
    let (RangeKind::Table(table), Some(column)) = (&entry.kind, condition.column) else {
        return true;
    };
    let is_unique_key = |index: &Index| {
        index.unique && index.keys.len() == 1 && index.keys[0].column() == Some(column)
    };
    let ignores_exclusions =
        || store.flavor.is_mariadb() && table.indexes.iter().any(is_unique_key);
    let only_excludes = |arm: &Vec<(KeyOp, usize)>| arm.iter().all(|(op, _)| *op == KeyOp::Ne);
    match condition.op {
        KeyOp::IsNotNull => table.columns[column].not_null.is_none(),
        KeyOp::Ne => {
            let values = predicate.values.as_deref().unwrap_or(&[]);
            condition.operands.len() <= NOT_IN_VALUES_MAX
                && !ignores_exclusions()
                && !excludes_impossible_integer(store, &table.columns[column].ty, values)
        }
        KeyOp::Or => !(condition.arms.iter().any(only_excludes) && ignores_exclusions()),
        _ => true,
    }
}

/// Returns whether the `values` that are excluded from an integer column make the server give up its
/// ranges. MySQL does if the first has a fraction or any is too great for the type, and MariaDB if any
/// of several has a fraction.
fn excludes_impossible_integer(store: &Store, ty: &DeclaredType, values: &[Value]) -> bool {
    let DeclaredType::Int { bytes, unsigned } = *ty else {
        return false;
    };
    let mut numbers = values.iter().filter(|v| !v.is_null()).map(as_decimal);
    let has_fraction = |number: Decimal| !number.fract().is_zero();
    if store.flavor.is_mariadb() {
        return values.len() > 1 && numbers.any(has_fraction);
    }
    let limit = Decimal::from(1_i128 << (8 * u32::from(bytes) - u32::from(!unsigned)));
    numbers.clone().next().is_some_and(has_fraction) || numbers.any(|number| number >= limit)
}

/// Returns whether a predicate comes from a row comparison such as `(a, b) = (1, 2)`. MariaDB
/// decomposes those only in queries.
fn is_row_comparison(plan: &SourcePlan<'_>, condition: &KeyCondition) -> bool {
    let conjunct = condition.conjunct.and_then(|at| plan.source.filter.get(at));
    conjunct.is_some_and(|conjunct| matches!(conjunct.expr, Expr::CompareRows { .. }))
}

/// Returns whether a predicate comes from an `EXISTS`, which MariaDB's `UPDATE` and `DELETE`
/// evaluate per row.
pub(super) fn is_exists(plan: &SourcePlan<'_>, condition: &KeyCondition) -> bool {
    let conjunct = condition.conjunct.and_then(|at| plan.source.filter.get(at));
    conjunct.is_some_and(|conjunct| matches!(conjunct.expr, Expr::Exists(_)))
}

/// Returns whether the `FROM` clause of a query contains the table.
pub(crate) fn reads_table(query: &Query, table: TableId) -> bool {
    match &query.body {
        Body::Select(select) => select
            .source
            .range
            .iter()
            .any(|entry| matches!(&entry.kind, RangeKind::Table(read) if read.id == table)),
        Body::Values(_) | Body::Set { .. } => false,
    }
}

/// Returns whether an operand is a subquery over a derived table.
fn reads_derived(operand: &Expr) -> bool {
    let Expr::Subquery(plan) = operand else {
        return false;
    };
    let derived = match &plan.query.body {
        Body::Select(select) => select
            .source
            .range
            .iter()
            .any(|entry| matches!(entry.kind, RangeKind::Subquery(_) | RangeKind::Cte(_))),
        Body::Values(_) | Body::Set { .. } => false,
    };
    derived || !plan.query.with.is_empty()
}

/// Returns whether an index on a column of this type orders values as the comparison does.
pub(crate) fn is_index_compatible(
    op: KeyOp,
    by: Comparison,
    ty: &DeclaredType,
    collation: Collation,
) -> bool {
    if matches!(op, KeyOp::IsNull | KeyOp::IsNotNull) {
        return true;
    }
    match (by, ty) {
        (
            Comparison::Exact | Comparison::Double,
            DeclaredType::Int { .. }
            | DeclaredType::Decimal { .. }
            | DeclaredType::Float
            | DeclaredType::Double
            | DeclaredType::Year
            | DeclaredType::Bit(_),
        ) => true,
        (
            Comparison::Text(by),
            DeclaredType::Char(_)
            | DeclaredType::Varchar(_)
            | DeclaredType::Text(_)
            | DeclaredType::Binary(_)
            | DeclaredType::Varbinary(_)
            | DeclaredType::Blob(_),
        ) => by == collation,
        (Comparison::Text(by), DeclaredType::Enum(_)) => {
            by == collation && matches!(op, KeyOp::Eq | KeyOp::In | KeyOp::Is)
        }
        (
            Comparison::DateTime,
            DeclaredType::Date | DeclaredType::DateTime(_) | DeclaredType::Timestamp(_),
        )
        | (Comparison::Time, DeclaredType::Time(_)) => true,
        _ => false,
    }
}
