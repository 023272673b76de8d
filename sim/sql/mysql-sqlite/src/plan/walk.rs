//! Visitors that walk every expression of a bound query, including those in subqueries.

use super::expr::{Aggregate, Expr, Window, WindowKind};
use super::query::{Body, CteBody, From, Query, RangeKind, SortBy, SortKey, Source, SubPlan};
use rowlock_engine::interrupt;
use rowlock_model::DbError;

/// Calls `visit` on `e` and its subexpressions in pre-order. The second argument of `visit` is the
/// nesting depth, which starts at `depth` and grows by one in each subquery. If `visit` returns
/// `false`, the walk does not descend into that expression or its replacement.
pub(crate) fn expr(e: &mut Expr, depth: u32, visit: &mut dyn FnMut(&mut Expr, u32) -> bool) {
    if !visit(e, depth) {
        return;
    }
    let all = |items: &mut [Expr], visit: &mut dyn FnMut(&mut Expr, u32) -> bool| {
        for item in items {
            expr(item, depth, visit);
        }
    };
    match e {
        Expr::Const(_)
        | Expr::Param(_)
        | Expr::Column { .. }
        | Expr::Rowid { .. }
        | Expr::Group { .. }
        | Expr::Window(_)
        | Expr::SystemVariable { .. }
        | Expr::Default => {}
        Expr::And(items) | Expr::Or(items) => all(items, visit),
        Expr::Xor(sides)
        | Expr::Compare { sides, .. }
        | Expr::Binary { sides, .. }
        | Expr::DateAdd { sides, .. } => {
            expr(&mut sides.0, depth, visit);
            expr(&mut sides.1, depth, visit);
        }
        Expr::Not(inner)
        | Expr::IsNull { expr: inner, .. }
        | Expr::IsTruth { expr: inner, .. }
        | Expr::Unary { expr: inner, .. }
        | Expr::Cast { expr: inner, .. } => expr(inner, depth, visit),
        Expr::CompareRows { fields, .. } => {
            for (left, right, _) in fields {
                expr(left, depth, visit);
                expr(right, depth, visit);
            }
        }
        Expr::Between { parts, .. } => {
            expr(&mut parts.0, depth, visit);
            expr(&mut parts.1, depth, visit);
            expr(&mut parts.2, depth, visit);
        }
        Expr::InList {
            expr: inner, items, ..
        } => {
            expr(inner, depth, visit);
            for (item, _) in items {
                expr(item, depth, visit);
            }
        }
        Expr::InRowList { left, items, .. } => {
            all(left, visit);
            for (item, _) in items.iter_mut().flatten() {
                expr(item, depth, visit);
            }
        }
        Expr::Quantified { left, plan, .. } => {
            for (item, _) in left {
                expr(item, depth, visit);
            }
            subplan(plan, depth, visit);
        }
        Expr::Match { parts, .. } => {
            expr(&mut parts.0, depth, visit);
            expr(&mut parts.1, depth, visit);
            if let Some(escape) = &mut parts.2 {
                expr(escape, depth, visit);
            }
        }
        Expr::Case {
            branches,
            otherwise,
        } => {
            for (when, then) in branches {
                expr(when, depth, visit);
                expr(then, depth, visit);
            }
            expr(otherwise, depth, visit);
        }
        Expr::Call { args, .. } | Expr::Host { args, .. } | Expr::Routine { args, .. } => {
            all(args, visit);
        }
        Expr::UserVariable { assign, .. } => {
            if let Some(value) = assign {
                expr(value, depth, visit);
            }
        }
        Expr::Subquery(plan) | Expr::Exists(plan) => subplan(plan, depth, visit),
    }
}

/// Visits the expressions of a subquery that appears in an expression at `depth`.
pub(crate) fn subplan(
    plan: &mut SubPlan,
    depth: u32,
    visit: &mut dyn FnMut(&mut Expr, u32) -> bool,
) {
    query(&mut plan.query, depth + 1, visit);
}

fn sort(keys: &mut [SortKey], depth: u32, visit: &mut dyn FnMut(&mut Expr, u32) -> bool) {
    for key in keys {
        if let SortBy::Expr(by) = &mut key.by {
            expr(by, depth, visit);
        }
    }
}

/// Visits the expressions of an aggregate.
pub(crate) fn aggregate(
    aggregate: &mut Aggregate,
    depth: u32,
    visit: &mut dyn FnMut(&mut Expr, u32) -> bool,
) {
    for arg in &mut aggregate.args {
        expr(arg, depth, visit);
    }
    sort(&mut aggregate.order, depth, visit);
    if let Some(filter) = &mut aggregate.filter {
        expr(filter, depth, visit);
    }
}

/// Visits the expressions of a window function.
pub(crate) fn window(
    window: &mut Window,
    depth: u32,
    visit: &mut dyn FnMut(&mut Expr, u32) -> bool,
) {
    for arg in &mut window.args {
        expr(arg, depth, visit);
    }
    for (key, _) in &mut window.partition {
        expr(key, depth, visit);
    }
    sort(&mut window.order, depth, visit);
    if let WindowKind::Aggregate(inner) = &mut window.kind {
        aggregate(inner, depth, visit);
    }
}

/// Visits the expressions of a source at nesting depth `depth`.
pub(crate) fn source(
    source: &mut Source,
    depth: u32,
    visit: &mut dyn FnMut(&mut Expr, u32) -> bool,
) {
    fn joins(from: &mut From, depth: u32, visit: &mut dyn FnMut(&mut Expr, u32) -> bool) {
        if let From::Join {
            left, right, on, ..
        } = from
        {
            joins(left, depth, visit);
            joins(right, depth, visit);
            for conjunct in on {
                expr(&mut conjunct.expr, depth, visit);
            }
        }
    }
    for entry in &mut source.range {
        match &mut entry.kind {
            RangeKind::Subquery(inner) => query(inner, depth + 1, visit),
            RangeKind::Function { args, .. } => {
                for arg in args {
                    expr(arg, depth, visit);
                }
            }
            RangeKind::Table(_) | RangeKind::Virtual(_) | RangeKind::Cte(_) => {}
        }
        for condition in &mut entry.conditions {
            expr(&mut condition.expr, depth, visit);
            for operand in &mut condition.operands {
                expr(operand, depth, visit);
            }
            if let Some(plan) = &mut condition.subquery {
                subplan(plan, depth, visit);
            }
            if let Some(probe) = &mut condition.probe {
                expr(probe, depth, visit);
            }
        }
    }
    if let Some(from) = &mut source.from {
        joins(from, depth, visit);
    }
    for conjunct in &mut source.filter {
        expr(&mut conjunct.expr, depth, visit);
    }
}

/// Visits the expressions of a query at nesting depth `depth`.
pub(crate) fn query(q: &mut Query, depth: u32, visit: &mut dyn FnMut(&mut Expr, u32) -> bool) {
    for cte in &mut q.with {
        // A common table expression can only reference scopes outside this query, but its levels
        // are counted from the inside: it opens its own level below this one.
        match &mut cte.body {
            CteBody::Query(inner) => query(inner, depth + 1, visit),
            CteBody::Recursive { first, next, .. } => {
                query(first, depth + 1, visit);
                query(next, depth + 1, visit);
            }
        }
    }
    match &mut q.body {
        Body::Select(select) => {
            source(&mut select.source, depth, visit);
            if let Some(grouping) = &mut select.grouping {
                for (key, _) in &mut grouping.keys {
                    expr(key, depth, visit);
                }
                for item in &mut grouping.aggregates {
                    aggregate(item, depth, visit);
                }
                if let Some(having) = &mut grouping.having {
                    expr(having, depth, visit);
                }
            }
            for item in &mut select.windows {
                window(item, depth, visit);
            }
            for target in &mut select.targets {
                expr(target, depth, visit);
            }
        }
        Body::Values(rows) => {
            for value in rows.iter_mut().flatten() {
                expr(value, depth, visit);
            }
        }
        Body::Set { left, right, .. } => {
            query(left, depth + 1, visit);
            query(right, depth + 1, visit);
        }
    }
    sort(&mut q.sort, depth, visit);
    for bound in [&mut q.limit, &mut q.offset].into_iter().flatten() {
        expr(bound, depth, visit);
    }
}

/// Returns the bit set of the range entries that `e` references at its own query level.
pub(crate) fn referenced_entries(e: &Expr) -> u64 {
    let mut uses = 0;
    expr(&mut e.clone(), 0, &mut |inner, depth| {
        if let Expr::Column { level, entry, .. } | Expr::Rowid { level, entry } = inner
            && *level == depth
        {
            uses |= 1 << (*entry).min(63);
        }
        true
    });
    uses
}

/// Returns whether `e` contains a subquery or references an outer query level.
pub(crate) fn has_subquery_or_outer_ref(e: &Expr) -> bool {
    let mut found = false;
    expr(&mut e.clone(), 0, &mut |inner, depth| {
        match inner {
            Expr::Column { level, .. } | Expr::Rowid { level, .. } | Expr::Group { level, .. } => {
                found |= *level > depth;
            }
            Expr::Subquery(_) | Expr::Exists(_) | Expr::Quantified { .. } => found = true,
            _ => {}
        }
        true
    });
    found
}

/// Returns whether a subquery is correlated or volatile, so that it must be re-evaluated each time.
pub(crate) fn is_correlated_or_volatile(q: &Query) -> bool {
    use super::expr::HostFunction as H;
    let mut found = false;
    query(&mut q.clone(), 0, &mut |inner, depth| {
        match inner {
            Expr::Column { level, .. } | Expr::Rowid { level, .. } | Expr::Group { level, .. } => {
                found |= *level > depth;
            }
            Expr::Host { function, .. } => {
                found |= matches!(
                    function,
                    H::Random
                        | H::Raise(_)
                        | H::Uuid
                        | H::GetLock
                        | H::ReleaseLock
                        | H::Sleep
                        | H::Sysdate
                );
            }
            Expr::Routine { deterministic, .. } => found |= !*deterministic,
            Expr::UserVariable { .. } => found = true,
            _ => {}
        }
        true
    });
    found
}

/// Returns whether each evaluation of `e` draws a SQLite random value. A subquery that runs once
/// does not count, because it has one value for the whole statement.
pub(crate) fn calls_random(e: &Expr) -> bool {
    use super::expr::HostFunction as H;
    let mut found = false;
    expr(&mut e.clone(), 0, &mut |inner, _| match inner {
        Expr::Subquery(plan) | Expr::Exists(plan) => !plan.uncorrelated,
        Expr::Quantified { plan, left, .. } => {
            found |= left.iter().any(|(field, _)| calls_random(field));
            !plan.uncorrelated
        }
        Expr::Host { function, .. } => {
            found |= matches!(function, H::RandomInteger | H::RandomBlob);
            true
        }
        _ => true,
    });
    found
}

/// Returns whether `e` calls a nondeterministic stored function, which may return a different value
/// for each row.
pub(crate) fn calls_nondeterministic_routine(e: &Expr) -> bool {
    let mut found = false;
    expr(&mut e.clone(), 0, &mut |inner, _| {
        found |= matches!(
            inner,
            Expr::Routine {
                deterministic: false,
                ..
            }
        );
        true
    });
    found
}

/// Reserves memory for `copies` of `e`. Nested constructs that each copy an operand grow
/// exponentially.
pub(crate) fn reserve_copies(e: &mut Expr, copies: usize) -> Result<(), DbError> {
    let mut nodes = 0;
    expr(e, 0, &mut |_, _| {
        nodes += 1;
        true
    });
    // The binder makes temporary copies as well.
    interrupt::reserve(nodes * copies * 4 * size_of::<Expr>())
}

/// Reserves memory for the copies of a subquery that key conditions will hold.
pub(crate) fn reserve_subquery_copies(q: &mut Query) -> Result<(), DbError> {
    /// The memory per expression, including a share of the enclosing query, times four copies.
    const BYTES_PER_NODE: usize = 1 << 10;
    let mut nodes = 0;
    query(q, 0, &mut |_, _| {
        nodes += 1;
        true
    });
    interrupt::reserve(nodes * BYTES_PER_NODE)
}
