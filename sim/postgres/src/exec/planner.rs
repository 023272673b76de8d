//! Applies the session's planner settings, and the plan that the explorer chose, to the execution
//! of a statement.

use rowlock_engine::interrupt;
use rowlock_model::Value;
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::cost::{BestPath, PlannerSettings, ScanRequirements};
use rowlock_sql_postgres::plan::expr::{Compare, Expr};
use rowlock_sql_postgres::plan::query::{From, Query, RangeEntry, RangeKind, Select, Source};
use rowlock_sql_postgres::plan::walk::entries_used;

use super::bound::{BoundRow, OuterScope};
use super::order::{GroupKey, RowComparator};
use super::source::Sink;
use super::{Exec, Flow, Stop};
use crate::compare_values;
use crate::optimizer::alternative::{self, Alternative};

/// How a statement uses the rows of a source.
#[derive(Clone, Copy, Default)]
pub(super) struct RowUse<'a> {
    /// The query that sorts, locks and limits the rows, unless they are written or grouped.
    pub(super) query: Option<(&'a Query, &'a Select)>,
    pub(super) requirements: ScanRequirements,
    /// Whether the order of the rows has no effect.
    pub(super) ignores_order: bool,
}

impl RowUse<'_> {
    /// Returns whether the planner expects all rows to be fetched.
    pub(super) fn fetches_all(&self) -> bool {
        self.requirements.limit.is_none() && self.requirements.tuple_fraction == 0.0
    }
}

/// Returns whether the server turns a condition of a single-table source into a semi-join.
pub(super) fn is_semi_join(source: &Source) -> bool {
    matches!(source.from, Some(From::Entry(_)))
        && source.filter.iter().any(|c| {
            let is_in = matches!(
                c.expr,
                Expr::AnyOfRows {
                    op: Compare::Eq,
                    all: false,
                    ..
                }
            );
            c.uses != 0 && (is_in || matches!(c.expr, Expr::Exists(_)))
        })
}

/// Returns one side of the first equality between the columns of different `FROM` items.
fn merge_key(source: &Source) -> Option<&Expr> {
    let Some(From::Join { on, .. }) = &source.from else {
        return None;
    };
    on.iter().chain(&source.filter).find_map(|c| match &c.expr {
        Expr::Compare {
            op: Compare::Eq,
            sides,
            ..
        } if !c.volatile => {
            let left = entries_used(&sides.0);
            let right = entries_used(&sides.1);
            (left != 0 && right != 0 && left & right == 0).then_some(&sides.0)
        }
        _ => None,
    })
}

impl Exec<'_> {
    /// Returns the session's planner settings, restricted to the plan in use.
    #[inline]
    pub(super) fn planner(&self) -> PlannerSettings {
        let mut settings = *self.store.session(self.session).settings.planner();
        if let Some(plan) = self.store.plans.in_use() {
            plan.restrict(&mut settings);
        }
        settings
    }

    /// Returns whether the explorer chose `plan` for the running statement.
    #[inline]
    pub(super) fn uses_plan(&self, plan: &Alternative) -> bool {
        self.store.plans.in_use() == Some(plan)
    }

    /// Returns whether statistics show that a sequential scan of the table beats any index.
    pub(super) fn is_known_small(&self, table: &Table) -> bool {
        let stats = self.store.table_stats(self.session, table);
        stats.is_some_and(|stats| stats.is_small)
    }

    /// Returns whether a table whose access path follows a rule is scanned sequentially even if an
    /// index applies.
    pub(super) fn avoids_indexes(&self, table: &Table) -> bool {
        let settings = self.planner();
        let has_indexes = settings.indexscan || settings.bitmapscan;
        settings.seqscan && (!has_indexes || self.is_known_small(table))
    }

    /// Returns whether the server hashes the inner side of a join, reading it in full, because one
    /// of the `outer` entries is a table without a selective condition.
    pub(super) fn prefers_hash_join(&self, source: &Source, outer: u64) -> bool {
        let is_selective = |e: &Expr| {
            matches!(
                e,
                Expr::Compare {
                    op: Compare::Eq,
                    ..
                } | Expr::AnyOfArray { all: false, .. }
                    | Expr::IsNull { negated: false, .. }
            )
        };
        let has_many_rows = |(at, entry): (usize, &RangeEntry)| {
            outer & 1 << at != 0
                && matches!(&entry.kind, RangeKind::Table(table) if !self.is_known_small(table))
                && !source
                    .split_conditions(at)
                    .0
                    .iter()
                    .any(|c| c.uses == 1 << at && is_selective(&c.expr))
        };
        let settings = self.planner();
        settings.hashjoin && settings.seqscan && source.range.iter().enumerate().any(has_many_rows)
    }

    /// Passes the rows of a source to `sink` in the order of the plan in use.
    #[inline]
    pub(super) fn planned_source(
        &mut self,
        source: &Source,
        outer: OuterScope<'_>,
        best_path: Option<BestPath>,
        usage: &RowUse<'_>,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let may_differ = !self.store.is_order_independent || self.is_serializable();
        if self.store.plans.is_enabled && may_differ {
            self.watched_source(source, outer, best_path, usage, sink)
        } else {
            self.ordered_source(source, outer, best_path, usage, sink)
        }
    }

    /// Runs a source, reordering its rows for the join methods that nested loops cannot express.
    #[inline]
    pub(super) fn ordered_source(
        &mut self,
        source: &Source,
        outer: OuterScope<'_>,
        best_path: Option<BestPath>,
        usage: &RowUse<'_>,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        if best_path.is_none() {
            if self.uses_plan(&Alternative::Reversed) && is_semi_join(source) {
                return self.reordered_source(source, outer, None, sink);
            }
            let settings = self.planner();
            if !settings.hashjoin
                && settings.mergejoin
                && (!settings.nestloop || self.entries_with_few_rows(source) == 0)
                && let Some(key) = merge_key(source)
            {
                return self.reordered_source(source, outer, Some(key), sink);
            }
        }
        self.source_with_path(source, outer, None, best_path, usage.fetches_all(), sink)
    }

    /// Computes all rows of a source, and passes them on sorted by `key` or else in reverse.
    #[cold]
    fn reordered_source(
        &mut self,
        source: &Source,
        outer: OuterScope<'_>,
        key: Option<&Expr>,
        sink: Sink<'_>,
    ) -> Result<Flow, Stop> {
        let mut rows: Vec<(Value, Vec<BoundRow>)> = Vec::new();
        self.source_with_path(source, outer, None, None, true, &mut |exec, bound| {
            let key = key
                .map(|key| exec.evaluate(key, bound, outer))
                .transpose()?;
            rows.push((key.unwrap_or(Value::Null), bound.to_vec()));
            Ok(Flow::Continue)
        })?;
        match key {
            Some(_) => rows.sort_by(|a, b| compare_values(&a.0, &b.0)),
            None => rows.reverse(),
        }
        for (_, mut bound) in rows {
            if sink(self, &mut bound)? == Flow::Done {
                return Ok(Flow::Done);
            }
        }
        Ok(Flow::Continue)
    }

    /// Puts groups or distinct rows in the order of the plan in use, given the key of each. Lists
    /// the other orders if `order_matters`.
    pub(super) fn order_groups<T>(
        &mut self,
        groups: &mut [T],
        key: impl Fn(&T) -> GroupKey,
        order_matters: bool,
    ) {
        if groups.len() < 2 {
            return;
        }
        let settings = self.planner();
        if !settings.hashagg {
            groups.sort_by_cached_key(key);
        } else if self.uses_plan(&Alternative::Reversed) {
            groups.reverse();
        } else if order_matters && self.store.plans.is_enabled {
            if !groups.iter().map(&key).is_sorted() {
                self.list_plan(Alternative::SortedGroups, Some(alternative::SORTED_GROUPS));
            }
            if !groups.iter().rev().map(&key).is_sorted() {
                self.list_plan(Alternative::Reversed, None);
            }
        }
    }

    /// Sorts rows. Ties keep their order, or are reversed if the plan in use says so.
    pub(super) fn sort_rows<T>(
        &self,
        rows: &mut Vec<T>,
        order: &RowComparator,
        values: impl Fn(&T) -> &[Value],
    ) -> Result<(), Stop> {
        if self.uses_plan(&Alternative::Reversed) {
            rows.reverse();
        }
        Ok(interrupt::sort_by(rows, &|a, b| {
            order.compare(values(a), values(b))
        })?)
    }
}
