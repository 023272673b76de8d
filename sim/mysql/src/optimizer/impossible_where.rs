//! Detection of `WHERE` clauses that no row can satisfy ("Impossible WHERE" in `EXPLAIN`).
//!
//! The servers detect some contradictions before accessing a table: a column equal to two different
//! values, `NULL` in a `NOT NULL` column, or an empty range on an indexed column. In that case they
//! take no locks, not even on the table.

use rowlock_sql_mysql_sqlite::exec::storage::SourcePlan;
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::plan::query::{KeyOp, RangeEntry, RangeKind};

use super::range::{ColumnPredicate, key_field_for};
use super::sargable::{bounds_scan, is_index_compatible};
use crate::storage::key::KeyField;
use crate::storage::layout::TableLayout;
use crate::storage::store::Store;

/// Returns whether the `WHERE` predicates with constant operands are contradictory.
pub(crate) fn is_impossible(store: &Store, plan: &SourcePlan<'_>) -> bool {
    let mut range = plan.source.range.iter().enumerate();
    range.any(|(number, entry)| {
        let RangeKind::Table(table) = &entry.kind else {
            return false;
        };
        let Some(layout) = store.schema().layout(table.id) else {
            return false;
        };
        let mut bounds = constant_bounds(plan, number, entry);
        // Only the range optimizer notices that `NOT IN (NULL)` is never true.
        bounds.retain(|b| !b.has_only_nulls() || bounds_scan(store, entry, b));
        (0..table.columns.len()).any(|column| excludes_all_values(layout, &bounds, column))
    })
}

/// Returns the column predicates of an entry whose values are known at planning time.
fn constant_bounds(
    plan: &SourcePlan<'_>,
    number: usize,
    entry: &RangeEntry,
) -> Vec<ColumnPredicate> {
    let RangeKind::Table(table) = &entry.kind else {
        return Vec::new();
    };
    let mut bounds = Vec::new();
    for (at, condition) in entry.conditions.iter().enumerate() {
        let Some(column) = condition.column else {
            continue;
        };
        let of = &table.columns[column];
        let values = plan.constants.get(number).and_then(|c| c.get(at));
        let Some(values) = values.cloned().flatten() else {
            continue;
        };
        if condition.conjunct.is_some()
            && is_index_compatible(condition.op, condition.by, &of.ty, of.collation)
        {
            bounds.push(ColumnPredicate {
                condition: at,
                column,
                op: condition.op,
                values: Some(values),
                arms: condition.arms.clone(),
            });
        }
    }
    bounds
}

/// Returns whether the predicates exclude every value of a column.
fn excludes_all_values(layout: &TableLayout, bounds: &[ColumnPredicate], column: usize) -> bool {
    let collation = layout.table.columns[column].collation;
    let part = |bound: &ColumnPredicate| {
        let value = bound.values.as_ref().and_then(|v| v.first());
        value.map(|value| key_field_for(layout, column, value, collation))
    };
    let of: Vec<&ColumnPredicate> = bounds.iter().filter(|b| b.column == column).collect();
    let indexed = layout.indexes.iter().any(|i| i.columns.contains(&column));
    let wants_null = of.iter().any(|b| b.op == KeyOp::IsNull);
    if wants_null {
        let takes_null = layout.table.columns[column].not_null.is_none();
        let also = |b: &&ColumnPredicate| {
            !matches!(b.op, KeyOp::IsNull | KeyOp::Is | KeyOp::Like | KeyOp::Or)
        };
        return !takes_null || of.iter().any(also);
    }
    let is_never_true = |b: &&ColumnPredicate| {
        !matches!(b.op, KeyOp::Is | KeyOp::In | KeyOp::Or) && b.has_only_nulls()
    };
    if of.iter().any(is_never_true) {
        return true;
    }
    // Test the values that the equalities allow.
    let equal = of.iter().find(|b| b.op == KeyOp::Eq);
    let listed = of.iter().find(|b| b.op == KeyOp::In && indexed);
    if let Some(of_values) = equal.or(listed) {
        let values = of_values.values.iter().flatten();
        let mut parts = values.map(|value| key_field_for(layout, column, value, collation));
        return !parts.any(|candidate| {
            !candidate.is_null() && of.iter().all(|b| satisfies(layout, b, &candidate))
        });
    }
    if !indexed {
        return false;
    }
    let low = of.iter().filter(|b| matches!(b.op, KeyOp::Gt | KeyOp::Ge));
    low.take_while(|_| limits::work(of.len()).is_ok())
        .any(|low| {
            let mut high = of.iter().filter(|b| matches!(b.op, KeyOp::Lt | KeyOp::Le));
            high.any(|high| match (part(low), part(high)) {
                (Some(from), Some(to)) => {
                    let both = low.op == KeyOp::Ge && high.op == KeyOp::Le;
                    if both { from > to } else { from >= to }
                }
                _ => false,
            })
        })
}

/// Returns whether a value satisfies a predicate.
pub(crate) fn satisfies(
    layout: &TableLayout,
    bound: &ColumnPredicate,
    candidate: &KeyField,
) -> bool {
    if limits::work(bound.values.as_ref().map_or(0, Vec::len)).is_err() {
        return false;
    }
    let collation = layout.table.columns[bound.column].collation;
    if bound.op == KeyOp::Or {
        return bound.any_arm(|arm| satisfies(layout, arm, candidate));
    }
    let values = bound.values.as_deref().unwrap_or(&[]);
    let mut parts = values
        .iter()
        .map(|value| key_field_for(layout, bound.column, value, collation));
    match bound.op {
        KeyOp::Eq | KeyOp::In | KeyOp::Is => parts.any(|part| part == *candidate),
        KeyOp::Lt => parts.next().is_none_or(|part| *candidate < part),
        KeyOp::Le => parts.next().is_none_or(|part| *candidate <= part),
        KeyOp::Gt => parts.next().is_none_or(|part| *candidate > part),
        KeyOp::Ge => parts.next().is_none_or(|part| *candidate >= part),
        KeyOp::Ne => parts.all(|part| *candidate != part),
        KeyOp::IsNull => candidate.is_null(),
        KeyOp::IsNotNull => !candidate.is_null(),
        KeyOp::Like | KeyOp::Or | KeyOp::Union => true,
    }
}
