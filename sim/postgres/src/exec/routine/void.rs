//! Decides what a SQL function that returns `void` yields.
//!
//! The server discards the result of such a function's statements, and returns NULL. If the planner has
//! replaced the call with the function's expression, the result is that of the expression instead. For
//! example, a function that consists of `SELECT pg_advisory_xact_lock($1)` returns an empty value.

use std::rc::Rc;

use rowlock_sql_postgres::plan::expr::{Expr, HostFunction};
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::{PlanKind, walk};

use super::step::as_simple_expr;
use crate::session::statement::Planned;

/// Returns whether the planner inlines a function that returns `void`, whose statements have these
/// `plans`. The conditions are those of `inline_function` in the server's `clauses.c`, apart from the ones
/// on the arguments of the call.
pub(super) fn is_inlined(routine: &Routine, plans: &[Rc<Planned>]) -> bool {
    let ([planned], Some(_)) = (plans, routine.inlinable_statement()) else {
        return false;
    };
    let PlanKind::Query(query) = &planned.plan.kind else {
        return false;
    };
    let Some(expr) = as_simple_expr(query) else {
        return false;
    };
    let mut has_subquery = false;
    let mut is_strict = (0..routine.args.len()).all(|at| planned.info.params.contains(&at));
    walk::expr(&mut expr.clone(), 0, &mut |part, _| {
        match part {
            Expr::Subquery(_)
            | Expr::Exists(_)
            | Expr::AnyOfRows { .. }
            | Expr::ArraySubquery(_) => has_subquery = true,
            Expr::Host { function, .. } => is_strict &= *function != HostFunction::Notify,
            Expr::Call { function, .. } => is_strict &= function.is_strict(),
            Expr::Routine { routine, .. } => is_strict &= routine.strict,
            _ => {}
        }
        true
    });
    planned.plan.columns[0].ty == Type::Void
        && !has_subquery
        && (is_strict || !routine.strict)
        && walk::volatility(expr) <= routine.volatility
}
