//! Subquery pull-up for subqueries and views whose rows the enclosing query locks.
//!
//! The server merges a simple subquery into the enclosing query. This is observable through row
//! locks: only rows that satisfy the outer conditions and fall within the outer `LIMIT`, after the
//! outer `ORDER BY`, are locked. A subquery with its own `LIMIT`, `ORDER BY` or locking clause is
//! not pulled up, and all of its rows are locked.

use rowlock_model::Value;

use super::Binder;
use super::names::shift_levels;
use super::select::conjuncts;
use crate::parse::locks::LockingClause;
use crate::plan::expr::{Expr, Volatility};
use crate::plan::query::{Access, Body, Conjunct, Distinct, From, Query, RangeEntry, RangeKind};
use crate::plan::walk;

impl Binder<'_> {
    /// Pulls the tables of simple subqueries up into the innermost level and rewrites that level's
    /// expressions.
    pub(super) fn pull_up(
        &mut self,
        clauses: &[LockingClause],
        from: &mut Option<From>,
        filter: &mut Vec<Conjunct>,
        exprs: &mut [Expr],
        nullable: &[usize],
    ) {
        let range = &mut self.level().range;
        if clauses.is_empty() || range.iter().any(|entry| entry.lateral) {
            return;
        }
        for (at, entry) in range.iter_mut().enumerate() {
            let is_locked = clauses.iter().any(|clause| {
                clause.of.is_empty() || clause.of.iter().any(|(name, _)| **name == *entry.alias)
            });
            if !is_locked || nullable.contains(&at) {
                continue;
            }
            let Some(SimpleSubquery {
                table,
                conditions,
                targets,
            }) = decompose(entry, at)
            else {
                continue;
            };
            *entry = RangeEntry {
                alias: entry.alias.clone(),
                access: Access::default(),
                paths: Vec::new(),
                ..table
            };
            for expr in exprs.iter_mut() {
                substitute_targets(expr, at, &targets);
            }
            let mut all: Vec<Expr> = filter.drain(..).map(|c| c.expr).collect();
            for expr in &mut all {
                substitute_targets(expr, at, &targets);
            }
            all.extend(conditions);
            *filter = conjuncts(Expr::And(all));
            if let Some(from) = from {
                substitute_in_joins(from, at, &targets);
            }
        }
    }
}

/// Replaces by NULL the scalar subqueries that the `FROM` items of a query select and nothing uses.
/// The server does not run them, so they neither fail nor read rows.
pub(super) fn drop_unused_subqueries(query: &mut Query) {
    let Body::Select(select) = &query.body else {
        return;
    };
    let mut unused = Vec::new();
    for (at, entry) in select.source.range.iter().enumerate() {
        if let RangeKind::Subquery(inner) = &entry.kind
            && let Body::Select(select) = &inner.body
            && select.distinct == Distinct::No
        {
            let is_optional = |(column, target): &(usize, &Expr)| {
                matches!(target, Expr::Subquery(plan) if !plan.query.locks_rows())
                    && inner.sort.iter().all(|key| key.target != *column)
                    && walk::volatility(target) != Volatility::Volatile
            };
            let optional = select.targets.iter().enumerate().filter(is_optional);
            unused.extend(optional.map(|(column, _)| (at, column)));
        }
    }
    if unused.is_empty() {
        return;
    }
    walk::query(query, 0, &mut |e, depth| {
        if let Expr::Column {
            level,
            entry,
            column,
        } = *e
            && level == depth
        {
            unused.retain(|other| *other != (entry as usize, column as usize));
        }
        true
    });
    for (at, column) in unused {
        if let Body::Select(select) = &mut query.body
            && let RangeKind::Subquery(inner) = &mut select.source.range[at].kind
            && let Body::Select(select) = &mut inner.body
        {
            select.targets[column] = Expr::Const(Value::Null);
        }
    }
}

/// The parts of a simple subquery, rewritten for the enclosing query.
struct SimpleSubquery {
    table: RangeEntry,
    conditions: Vec<Expr>,
    /// The expressions of its output columns.
    targets: Vec<Expr>,
}

/// Decomposes the subquery at range-table position `at`, if it is a simple single-table query.
fn decompose(entry: &RangeEntry, at: usize) -> Option<SimpleSubquery> {
    let RangeKind::Subquery(query) = &entry.kind else {
        return None;
    };
    let Query {
        with,
        body: Body::Select(select),
        sort,
        limit: None,
        offset: None,
        locks,
        ..
    } = &**query
    else {
        return None;
    };
    let simple = with.is_empty()
        && sort.is_empty()
        && locks.is_empty()
        && select.grouping.is_none()
        && select.windows.is_empty()
        && select.distinct == Distinct::No
        && select
            .targets
            .iter()
            .all(|target| walk::volatility(target) != Volatility::Volatile);
    let [table] = &select.source.range[..] else {
        return None;
    };
    if !simple || !matches!(table.kind, RangeKind::Table(_)) {
        return None;
    }
    let conditions = select.source.filter.iter().map(|c| &c.expr);
    Some(SimpleSubquery {
        table: table.clone(),
        conditions: conditions.map(|expr| to_outer_level(expr, at)).collect(),
        targets: select
            .targets
            .iter()
            .map(|t| to_outer_level(t, at))
            .collect(),
    })
}

/// Rewrites an expression of the subquery for the enclosing query, in which its table is entry
/// `at`.
fn to_outer_level(expr: &Expr, at: usize) -> Expr {
    let mut expr = expr.clone();
    walk::expr(&mut expr, 0, &mut |e, depth| {
        if let Expr::Column { level, entry, .. } | Expr::System { level, entry, .. } = e {
            if *level == depth {
                *entry = at as u32;
            } else if *level > depth {
                *level -= 1;
            }
        }
        true
    });
    expr
}

/// Replaces references to a subquery's columns with their expressions.
pub(super) fn substitute_targets(expr: &mut Expr, at: usize, targets: &[Expr]) {
    walk::expr(expr, 0, &mut |e, depth| {
        if let Expr::Column {
            level,
            entry,
            column,
        } = e
            && *level == depth
            && *entry as usize == at
        {
            *e = shift_levels(&targets[*column as usize], depth);
            return false;
        }
        true
    });
}

fn substitute_in_joins(from: &mut From, at: usize, targets: &[Expr]) {
    if let From::Join {
        left, right, on, ..
    } = from
    {
        let mut all: Vec<Expr> = on.drain(..).map(|c| c.expr).collect();
        for expr in &mut all {
            substitute_targets(expr, at, targets);
        }
        *on = conjuncts(Expr::And(all));
        substitute_in_joins(left, at, targets);
        substitute_in_joins(right, at, targets);
    }
}
