//! Handles the `WHERE` predicates that MySQL evaluates during optimization: those that call
//! user-lock functions and read no row.
//!
//! MySQL optimizes all subqueries of a statement before reading anything, so a `GET_LOCK` in the
//! second subquery's `WHERE` waits before the first subquery runs. On MySQL 9.7, `EXPLAIN` shows
//! this: it acquires the lock, and the predicate is absent from the plan. `SLEEP` and `RAND` are
//! evaluated per row. MariaDB evaluates these predicates when the subquery runs.

use rowlock_model::Dialect;

use super::{Binder, rules};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::query::{Body, Conjunct, OutputColumn, Query, Source, SubPlan, SubqueryKind};
use crate::plan::walk;

impl Binder<'_> {
    /// Moves such predicates into subqueries that run once, before the rest of the statement.
    pub(super) fn hoist_const_conditions(&mut self, source: &mut Source) {
        if self.dialect != Dialect::MySql || source.from.is_none() {
            return;
        }
        for conjunct in source
            .filter
            .iter_mut()
            .filter(|c| is_const_lock_condition(c))
        {
            let plan = SubPlan {
                id: self.next_subplan(),
                query: Query {
                    with: Vec::new(),
                    body: Body::Values(vec![vec![conjunct.expr.clone()]]),
                    columns: vec![OutputColumn {
                        name: "".into(),
                        ty: rules::int(1, self.dialect),
                    }],
                    sort: Vec::new(),
                    limit: None,
                    offset: None,
                    calc_found_rows: false,
                },
                kind: SubqueryKind::Scalar,
                uncorrelated: true,
                in_write: false,
            };
            conjunct.expr = Expr::Subquery(Box::new(plan.clone()));
            self.const_subqueries.push((self.levels.len(), plan));
        }
    }

    /// Takes the hoisted predicates in evaluation order, outer levels first.
    pub(super) fn take_const_subqueries(&mut self) -> Vec<SubPlan> {
        let mut early = std::mem::take(&mut self.const_subqueries);
        early.sort_by_key(|(levels, _)| *levels);
        early.into_iter().map(|(_, plan)| plan).collect()
    }
}

fn is_const_lock_condition(conjunct: &Conjunct) -> bool {
    let mut locks = false;
    walk::expr(&mut conjunct.expr.clone(), 0, &mut |expr, _| {
        locks |= matches!(
            expr,
            Expr::Host {
                function: HostFunction::GetLock
                    | HostFunction::ReleaseLock
                    | HostFunction::ReleaseAllLocks
                    | HostFunction::IsFreeLock
                    | HostFunction::IsUsedLock,
                ..
            }
        );
        true
    });
    locks && conjunct.uses == 0 && !walk::has_subquery_or_outer_ref(&conjunct.expr)
}
