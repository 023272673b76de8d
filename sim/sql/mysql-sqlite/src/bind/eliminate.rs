//! Table elimination (MariaDB). The inner side of an outer join cannot affect the result if it is
//! never read and matches at most one row. It is then not joined, and therefore not locked.

use super::conditions::join_entries;
use crate::catalog::Index;
use crate::plan::expr::Expr;
use crate::plan::query::{
    Body, Conjunct, From, Join, KeyCondition, KeyOp, Query, RangeEntry, RangeKind, Source,
};
use crate::plan::walk;

/// Eliminates unneeded tables from a query.
pub(super) fn eliminate_in_query(query: &mut Query) {
    let Body::Select(select) = &mut query.body else {
        return;
    };
    if !has_candidate(select.source.from.as_ref()) {
        return;
    }
    let mut source = std::mem::take(&mut select.source);
    let mut needed = 0;
    walk::query(query, 0, &mut |expr, depth| {
        record_entry(expr, depth, &mut needed)
    });
    eliminate_in_source(&mut source, needed);
    if let Body::Select(select) = &mut query.body {
        select.source = source;
    }
}

/// Eliminates the tables that neither the source nor the rest of the statement needs. `needed` is
/// the bit set of entries that the rest reads or writes.
pub(super) fn eliminate_in_source(source: &mut Source, mut needed: u64) {
    let Some(mut from) = source.from.take() else {
        return;
    };
    for conjunct in &source.filter {
        needed |= referenced_entries(conjunct);
    }
    for entry in &mut source.range {
        if let RangeKind::Subquery(inner) = &mut entry.kind {
            walk::query(inner, 1, &mut |expr, depth| {
                record_entry(expr, depth, &mut needed)
            });
        }
    }
    let mut joins = Vec::new();
    collect(&from, &mut joins);
    let is_unused = |inner: u64| {
        // Keep the entries that another join's condition reads, even if that join is also
        // eliminated.
        let others = joins.iter().filter(|join| join.inner & !inner != 0);
        let elsewhere = others.fold(needed, |all, join| all | join.uses);
        elsewhere & inner == 0 && matches_at_most_one_row(&source.range, inner)
    };
    let unused: Vec<u64> = joins
        .iter()
        .filter(|join| join.outer && is_unused(join.inner))
        .map(|join| join.inner)
        .collect();
    remove(&mut from, &unused);
    source.from = Some(from);
}

fn has_candidate(from: Option<&From>) -> bool {
    match from {
        Some(From::Join {
            kind, left, right, ..
        }) => *kind == Join::Left || has_candidate(Some(left)) || has_candidate(Some(right)),
        _ => false,
    }
}

/// The entries that a join covers and that its condition reads.
struct JoinInfo {
    outer: bool,
    /// The entries removed with the join: the inner side of an outer join, otherwise both sides.
    inner: u64,
    /// The entries that its condition reads.
    uses: u64,
}

fn collect(from: &From, out: &mut Vec<JoinInfo>) {
    if let From::Join {
        kind,
        left,
        right,
        on,
    } = from
    {
        let outer = *kind == Join::Left;
        out.push(JoinInfo {
            outer,
            inner: join_entries(if outer { right } else { from }),
            uses: on.iter().fold(0, |all, c| all | referenced_entries(c)),
        });
        collect(left, out);
        collect(right, out);
    }
}

fn remove(from: &mut From, unused: &[u64]) {
    while let From::Join {
        kind: Join::Left,
        left,
        right,
        ..
    } = from
        && unused.contains(&join_entries(right))
    {
        *from = std::mem::replace(&mut **left, From::Entry(0));
    }
    if let From::Join { left, right, .. } = from {
        remove(left, unused);
        remove(right, unused);
    }
}

/// Returns whether `ON` matches at most one row of these entries: for each, it equates all columns
/// of a unique index with values that come from outside or are already bound.
fn matches_at_most_one_row(range: &[RangeEntry], inner: u64) -> bool {
    let mut free = inner;
    loop {
        let fixed = (0..range.len()).find(|number| {
            free & (1 << number) != 0 && has_bound_unique_key(&range[*number], free)
        });
        match fixed {
            Some(number) => free &= !(1 << number),
            None => return free == 0,
        }
    }
}

fn has_bound_unique_key(entry: &RangeEntry, free: u64) -> bool {
    let RangeKind::Table(table) = &entry.kind else {
        return false;
    };
    let is_equal = |c: &KeyCondition| {
        c.conjunct.is_none()
            && c.uses & free == 0
            && c.subquery.is_none()
            && (c.op == KeyOp::Eq || c.op == KeyOp::In && c.operands.len() == 1)
    };
    let has_value = |column: Option<usize>| {
        let mut conditions = entry.conditions.iter();
        column.is_some() && conditions.any(|c| c.column == column && is_equal(c))
    };
    let is_fixed_by =
        |index: &Index| index.unique && index.keys.iter().all(|key| has_value(key.column()));
    table.indexes.iter().any(is_fixed_by)
}

/// Returns the entries of its own level that a predicate reads, including through subqueries.
fn referenced_entries(conjunct: &Conjunct) -> u64 {
    let mut found = conjunct.uses;
    walk::expr(&mut conjunct.expr.clone(), 0, &mut |expr, depth| {
        record_entry(expr, depth, &mut found)
    });
    found
}

fn record_entry(expr: &Expr, depth: u32, found: &mut u64) -> bool {
    if let Expr::Column { level, entry, .. } = expr
        && *level == depth
    {
        *found |= 1 << (*entry).min(63);
    }
    true
}
