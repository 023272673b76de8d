//! Derives the candidate access paths for one table from a statement's predicates and `ORDER BY`.

use rowlock_model::Value;

use super::cache::PathCache;
use super::selectivity::{ELEMENTS, SelectivityEstimator, operator_calls};
use super::{AccessPaths, IndexPath, NDistinct, size};
use crate::bind::access::{at_entry, implies, is_usable, key_conditions, match_key};
use crate::plan::catalog::{Index, IndexMethod, Table};
use crate::plan::expr::{Compare, Expr};
use crate::plan::query::{Conjunct, KeyCondition, KeyOp};
use crate::plan::types::Type;
use crate::plan::walk;

/// A key of `ORDER BY`.
#[derive(Clone, Debug, PartialEq)]
pub struct OrderKey {
    /// The sort expression.
    pub expr: Expr,
    /// `DESC`.
    pub descending: bool,
    /// Whether NULLs sort first.
    pub nulls_first: bool,
}

/// Builds the access paths for a single-table scan of range-table entry `entry` under `conditions`.
///
/// If `checked` is set, every condition is evaluated on each row even if a partial index's
/// predicate implies it, because the row is locked or written. Returns `None` if the statement
/// involves costs that are not modeled.
pub fn build_access_paths(
    table: &Table,
    entry: usize,
    conditions: &[Conjunct],
    order: &[OrderKey],
    checked: bool,
) -> Option<AccessPaths> {
    let entry = entry as u32;
    if conditions.iter().any(|c| has_subquery(&c.expr)) {
        return None;
    }
    let usable: Vec<bool> = table
        .indexes
        .iter()
        .map(|index| is_usable(index, entry, conditions))
        .collect();
    let subject = SelectivityEstimator {
        table,
        entry,
        usable: &usable,
    };
    let fixed = |e: &Expr| is_fixed(e, conditions);
    let mut keys: Vec<&OrderKey> = Vec::new();
    let mut positions = Vec::new();
    for (order_position, key) in order.iter().enumerate() {
        let repeats = keys.iter().any(|candidate| candidate.expr == key.expr);
        if !repeats && !fixed(&key.expr) {
            keys.push(key);
            positions.push(order_position);
        }
    }
    let mut list = Vec::new();
    // The most recently created index is considered first.
    for (position, index) in table.indexes.iter().enumerate().rev() {
        if !usable[position] {
            continue;
        }
        if matches!(index.method, IndexMethod::Gin { .. }) {
            let searched = !key_conditions(index, entry, conditions, false).is_empty();
            if searched {
                return None;
            }
            continue;
        }
        // A value list on a key other than the first loses the index order.
        let keyed = key_conditions(index, entry, conditions, false);
        let listed = |k: &KeyCondition| k.op == KeyOp::Any && k.key > 0;
        let mut plain = keyed.clone();
        plain.retain(|k| !listed(k));
        list.push(build_index_path(
            &subject, position, conditions, plain, &keys, checked, &fixed,
        ));
        if keyed.iter().any(listed) {
            list.push(build_index_path(
                &subject, position, conditions, keyed, &keys, checked, &fixed,
            ));
        }
    }
    list.extend(
        conditions
            .iter()
            .find_map(|c| or_arm_paths(&subject, c))
            .into_iter()
            .flatten(),
    );
    let all = conditions.iter().map(|c| &c.expr);
    Some(AccessPaths {
        selectivity: subject.conjunction_selectivity(all.clone()),
        operator_calls: all.map(operator_calls).sum(),
        sort_keys: keys
            .iter()
            .map(|key| estimate_n_distinct(&subject, &key.expr))
            .collect(),
        sort_key_positions: positions,
        index_paths: list,
        cache: PathCache::default(),
        shares_descents: false,
        skips_full_sort: false,
    })
}

/// Returns the most specific index path for each arm of an `OR`, or `None` if the condition is not
/// an `OR` or an arm has no index.
fn or_arm_paths(
    subject: &SelectivityEstimator<'_>,
    condition: &Conjunct,
) -> Option<Vec<IndexPath>> {
    if !matches!(condition.expr, Expr::Or(_)) {
        return None;
    }
    let mut pending = vec![&condition.expr];
    let mut paths = Vec::new();
    while let Some(arm) = pending.pop() {
        let parts = match arm {
            Expr::Or(arms) => {
                pending.extend(arms.iter().rev());
                continue;
            }
            Expr::And(parts) => &parts[..],
            one => std::slice::from_ref(one),
        };
        let conjunct = |expr: &Expr| Conjunct {
            expr: expr.clone(),
            ..*condition
        };
        let parts: Vec<Conjunct> = parts.iter().map(conjunct).collect();
        let indexes = subject.table.indexes.iter().enumerate();
        let best = indexes
            .filter(|(at, index)| {
                subject.usable[*at] && !matches!(index.method, IndexMethod::Gin { .. })
            })
            .map(|(at, index)| (at, key_conditions(index, subject.entry, &parts, false)))
            .filter(|(_, keys)| keys.iter().any(|k| k.key == 0))
            .map(|(at, keys)| build_index_path(subject, at, &parts, keys, &[], true, &|_| false))
            .max_by_key(|path| (path.is_unique_lookup, path.keys.len()))?;
        paths.push(IndexPath {
            is_or_arm: true,
            ..best
        });
    }
    Some(paths)
}

fn build_index_path(
    subject: &SelectivityEstimator<'_>,
    position: usize,
    conditions: &[Conjunct],
    keys: Vec<KeyCondition>,
    order: &[&OrderKey],
    checked: bool,
    fixed: &dyn Fn(&Expr) -> bool,
) -> IndexPath {
    let index = &subject.table.indexes[position];
    let ordered = index.is_ordered();
    let is_index_qual = |e: &Expr| {
        index.keys.iter().enumerate().any(|(i, key)| {
            let required = at_entry(&key.expr, subject.entry);
            match_key(e, &required).is_some_and(|(op, operand)| {
                keys.iter()
                    .any(|k| k.key == i && k.op == op && k.operand == *operand)
            })
        })
    };
    let predicate = index.predicate.as_ref();
    let predicate = predicate.map(|p| at_entry(p, subject.entry));
    let mut in_index: Vec<&Expr> = Vec::new();
    let mut rest = 0.0;
    for condition in conditions {
        if is_index_qual(&condition.expr) {
            in_index.push(&condition.expr);
            continue;
        }
        let implied = !checked
            && predicate
                .as_ref()
                .is_some_and(|p| implies(&[p], &condition.expr, subject.entry));
        if !implied {
            rest += operator_calls(&condition.expr);
        }
    }
    // The quals that bound the scan: leading equalities, then one key with range bounds.
    let mut bounding: Vec<&Expr> = Vec::new();
    let mut bounded = 0;
    for key in &index.keys {
        let required = at_entry(&key.expr, subject.entry);
        let here = in_index.iter().copied();
        let mut here = here
            .filter(|e| match_key(e, &required).is_some())
            .peekable();
        if here.peek().is_none() {
            break;
        }
        bounded += 1;
        let mut equal = false;
        for e in here {
            equal |= matches!(
                match_key(e, &required),
                Some((KeyOp::Eq | KeyOp::Any | KeyOp::IsNull, _))
            );
            bounding.push(e);
        }
        if !equal {
            break;
        }
    }
    let extra: Vec<&Expr> = match &predicate {
        Some(Expr::And(parts)) => parts.iter().collect(),
        Some(one) => vec![one],
        None => Vec::new(),
    };
    let extra = extra
        .into_iter()
        .filter(|p| !implies(&in_index, p, subject.entry));
    let extra: Vec<&Expr> = extra.collect();
    let with = |list: &[&Expr]| subject.conjunction_selectivity(list.iter().chain(&extra).copied());
    let whole = index.unique
        && (0..index.keys.len()).all(|i| keys.iter().any(|k| k.key == i && k.op == KeyOp::Eq))
        && !keys.iter().any(|k| k.op == KeyOp::Any);
    IndexPath {
        index: position,
        scan_selectivity: with(&bounding),
        index_selectivity: with(&in_index),
        is_unique_lookup: whole,
        searches: search_count(&keys, |_| true),
        distinct_searches: search_count(&keys, |key| key < bounded),
        operand_calls: keys.iter().map(|k| operator_calls(&k.operand)).sum(),
        filter_calls: rest,
        partial_density: predicate
            .as_ref()
            .map(|_| size::entries_per_page(subject.table, index)),
        is_btree: ordered,
        sorted_keys: if ordered && !keys.iter().any(|k| k.op == KeyOp::Any && k.key > 0) {
            (
                presorted_key_count(index, subject.entry, order, fixed, false),
                presorted_key_count(index, subject.entry, order, fixed, true),
            )
        } else {
            (0, 0)
        },
        always_considered: predicate.is_some(),
        correlated_column: index.keys[0]
            .column
            .filter(|_| ordered)
            .map(|column| (column, if index.keys.len() > 1 { 0.75 } else { 1.0 })),
        is_or_arm: false,
        keys,
    }
}

/// Returns the number of index searches that the value lists require.
fn search_count(keys: &[KeyCondition], counts: impl Fn(usize) -> bool) -> f64 {
    let lists = keys.iter().filter(|k| k.op == KeyOp::Any && counts(k.key));
    lists
        .map(|k| match &k.operand {
            Expr::Array(items) => items.len() as f64,
            Expr::Const(Value::Array(items)) => items.len() as f64,
            _ => ELEMENTS as f64,
        })
        .product::<f64>()
        .max(1.0)
}

/// Returns the number of leading sort keys that a forward or backward scan of the index satisfies.
fn presorted_key_count(
    index: &Index,
    entry: u32,
    order: &[&OrderKey],
    fixed: &dyn Fn(&Expr) -> bool,
    backward: bool,
) -> usize {
    let mut count = 0;
    for key in &index.keys {
        let expr = at_entry(&key.expr, entry);
        if fixed(&expr) {
            continue;
        }
        let Some(required) = order.get(count) else {
            break;
        };
        let same = required.expr == expr
            && required.descending == (key.descending != backward)
            && required.nulls_first == (key.nulls_first != backward);
        if !same {
            break;
        }
        count += 1;
    }
    count
}

/// Returns whether the conditions restrict an expression to a single value.
fn is_fixed(e: &Expr, conditions: &[Conjunct]) -> bool {
    if walk::entries_used(e) == 0 {
        return true;
    }
    conditions.iter().any(|condition| match &condition.expr {
        Expr::Compare {
            op: Compare::Eq,
            sides,
            ..
        } => {
            let one = |a: &Expr, b: &Expr| a == e && walk::entries_used(b) == 0;
            one(&sides.0, &sides.1) || one(&sides.1, &sides.0)
        }
        // A boolean column that is required to be true or false.
        Expr::Not(inner) => **inner == *e,
        other => other == e,
    })
}

fn estimate_n_distinct(subject: &SelectivityEstimator<'_>, e: &Expr) -> NDistinct {
    match e {
        Expr::Column { column, .. } => {
            let column = *column as usize;
            if subject.is_unique(column) {
                NDistinct::Unique
            } else if subject.table.columns[column].declared.ty == Type::Bool {
                NDistinct::Bool
            } else {
                NDistinct::Unknown
            }
        }
        _ => NDistinct::Unknown,
    }
}

/// Returns whether a condition has a subquery that the planner would turn into a join, or whose
/// cost would affect the plan.
fn has_subquery(e: &Expr) -> bool {
    let mut found = false;
    walk::expr(&mut e.clone(), 0, &mut |e, _| {
        match e {
            Expr::Exists(_) | Expr::AnyOfRows { .. } => found = true,
            Expr::Subquery(plan) | Expr::ArraySubquery(plan) => found |= !plan.uncorrelated,
            _ => {}
        }
        true
    });
    found
}
