//! Conditions that MySQL computes while it plans: those of `WHERE` that call functions of user locks and read no row.
//!
//! All sub-selects of a statement are planned before anything is read, so a `GET_LOCK` in the `WHERE` of the second
//! one waits before the first one is run. (MySQL 9.7 says so in `EXPLAIN`, which takes the lock: the condition is gone.
//! `SLEEP` and `RAND` are computed for each row.) MariaDB computes them when the sub-select is run.

use rowlock_model::Dialect;

use super::{Binder, rules};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::query::{Body, Conjunct, OutputColumn, Query, Source, SubPlan, SubqueryKind};
use crate::plan::walk;

impl Binder<'_> {
    /// Puts such conditions of a query into sub-selects that are run first, once.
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

    /// The conditions in the order in which they are computed: those of outer levels first.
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
