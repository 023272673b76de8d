//! Conditions that MySQL computes while it plans: those of `WHERE` that call functions of user locks and read no row.
//!
//! All sub-selects of a statement are planned before anything is read, so a `GET_LOCK` in the `WHERE` of the second
//! one waits before the first one is run. (MySQL 9.7 says so in `EXPLAIN`, which takes the lock: the condition is gone.
//! `SLEEP` and `RAND` are computed for each row.) MariaDB computes them when the sub-select is run.

use rowlock_model::Dialect;

use super::{Lowering, rules};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::query::{Body, Conjunct, OutputColumn, Query, Source, SubPlan, Wanted};
use crate::plan::walk;

impl Lowering<'_> {
    /// Puts such conditions of a query into sub-selects that are run first, once.
    pub(super) fn compute_early(&mut self, source: &mut Source) {
        if self.dialect != Dialect::MySql || source.from.is_none() {
            return;
        }
        for conjunct in source.filter.iter_mut().filter(|c| is_early(c)) {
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
                    counts_all: false,
                },
                wanted: Wanted::Scalar,
                once: true,
                in_write: false,
            };
            conjunct.expr = Expr::Subquery(Box::new(plan.clone()));
            self.early.push((self.levels.len(), plan));
        }
    }

    /// The conditions in the order in which they are computed: those of outer levels first.
    pub(super) fn early_in_order(&mut self) -> Vec<SubPlan> {
        let mut early = std::mem::take(&mut self.early);
        early.sort_by_key(|(levels, _)| *levels);
        early.into_iter().map(|(_, plan)| plan).collect()
    }
}

fn is_early(conjunct: &Conjunct) -> bool {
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
    locks && conjunct.uses == 0 && !walk::reaches_out(&conjunct.expr)
}
