//! Binds grouped queries by rewriting expressions over rows into expressions over groups.

use rowlock_model::{DbError, Dialect};

use super::Binder;
use crate::catalog::split_name;
use crate::errors;
use crate::limits;
use crate::plan::expr::{Aggregate, AggregateKind, Arithmetic, Comparison, Expr};
use crate::plan::query::{RangeKind, Representative, Source};
use crate::plan::walk;

/// The grouping keys and aggregates that expressions are rewritten against.
pub(super) struct GroupContext<'a> {
    pub(super) keys: Vec<(Expr, Comparison)>,
    pub(super) aggregates: Vec<Aggregate>,
    pub(super) source: &'a Source,
    pub(super) has_group_by: bool,
}

impl Binder<'_> {
    /// Rewrites one expression of a grouped query. Where the server allows it, a non-key column
    /// takes its value from the group's representative row.
    pub(super) fn rewrite_for_groups(
        &self,
        expr: &mut Expr,
        regroup: &mut GroupContext<'_>,
        item_number: usize,
        at: usize,
    ) -> Result<(), DbError> {
        limits::work(16 * (regroup.keys.len() + regroup.aggregates.len()))?;
        let count = regroup.keys.len() as u32;
        let shifted: Vec<Vec<Expr>> = (0..4)
            .map(|depth| {
                regroup
                    .keys
                    .iter()
                    .map(|(k, _)| shift_levels(k, depth))
                    .collect()
            })
            .collect();
        let mut bare: Vec<Expr> = Vec::new();
        walk::expr(expr, 0, &mut |inner, depth| {
            let keys = shifted.get(depth as usize);
            let key = keys.and_then(|keys| keys.iter().position(|key| key == inner));
            if let Some(key) = key
                && !matches!(inner, Expr::Const(_))
            {
                *inner = Expr::Group {
                    level: depth,
                    index: key as u32,
                };
                return false;
            }
            match inner {
                Expr::Group { level, index } if *level == depth => {
                    *index += count;
                    false
                }
                Expr::Column { level, .. } | Expr::Rowid { level, .. } if *level == depth => {
                    let mut column = inner.clone();
                    if let Expr::Column { level, .. } | Expr::Rowid { level, .. } = &mut column {
                        *level = 0;
                    }
                    let first = Aggregate {
                        kind: AggregateKind::First,
                        args: vec![column.clone()],
                        distinct: false,
                        by: Comparison::Exact,
                        arithmetic: Arithmetic::Int,
                        order: Vec::new(),
                        filter: None,
                    };
                    let existing = regroup.aggregates.iter().position(|a| *a == first);
                    let position = existing.unwrap_or_else(|| {
                        regroup.aggregates.push(first);
                        regroup.aggregates.len() - 1
                    });
                    bare.push(column);
                    *inner = Expr::Group {
                        level: depth,
                        index: count + position as u32,
                    };
                    false
                }
                _ => true,
            }
        });
        if self.catalog.only_full_group_by() {
            if self.dialect == Dialect::MariaDb && !bare.is_empty() {
                return errors::unsupported("a nonaggregated column with ONLY_FULL_GROUP_BY", at);
            }
            for column in &bare {
                self.check_functional_dependency(column, regroup, item_number, at)?;
            }
        }
        Ok(())
    }

    /// Enforces `ONLY_FULL_GROUP_BY`: a nonaggregated column must be functionally dependent on the
    /// grouping keys.
    fn check_functional_dependency(
        &self,
        column: &Expr,
        regroup: &GroupContext<'_>,
        position: usize,
        at: usize,
    ) -> Result<(), DbError> {
        let Expr::Column {
            entry, column: c, ..
        } = column
        else {
            return Ok(());
        };
        let range = &regroup.source.range[*entry as usize];
        if let RangeKind::Table(table) = &range.kind
            && let Some(primary) = table.primary()
        {
            let is_key = |part: Option<usize>| {
                regroup.keys.iter().any(|(key, _)| {
                    matches!(key, Expr::Column { level: 0, entry: e, column }
                        if e == entry && Some(*column as usize) == part)
                })
            };
            let keys = &table.indexes[primary].keys;
            if !keys.is_empty() && keys.iter().all(|key| is_key(key.column())) {
                return Ok(());
            }
        }
        let name = &range.columns[*c as usize].name;
        let database = match &range.kind {
            RangeKind::Table(table) => split_name(&table.name, self.catalog.primary_database()).0,
            _ => self.catalog.database(),
        };
        let full = format!("{database}.{}.{name}", range.alias);
        let error = if regroup.has_group_by {
            errors::mysql(
                1055,
                "42000",
                format!(
                    "Expression #{position} of SELECT list is not in GROUP BY clause and contains \
                     nonaggregated column '{full}' which is not functionally dependent on columns \
                     in GROUP BY clause; this is incompatible with sql_mode=only_full_group_by"
                ),
            )
        } else {
            errors::mysql(
                1140,
                "42000",
                format!(
                    "In aggregated query without GROUP BY, expression #{position} of SELECT list \
                     contains nonaggregated column '{full}'; this is incompatible with \
                     sql_mode=only_full_group_by"
                ),
            )
        };
        Err(error.at(at))
    }

    /// Rejects invalid uses of `GROUPING` and `WITH ROLLUP`.
    pub(super) fn check_rollup(
        &self,
        select: &crate::parse::ast::Select,
        (is_sorted, has_windows): (bool, bool),
        regroup: &GroupContext<'_>,
    ) -> Result<(), DbError> {
        for aggregate in &regroup.aggregates {
            if aggregate.kind != AggregateKind::Grouping {
                continue;
            }
            if !regroup.has_group_by {
                let message = "Invalid use of group function";
                return Err(errors::mysql(1111, "HY000", message).at(select.at));
            }
            let is_key = |arg: &Expr| regroup.keys.iter().any(|(key, _)| key == arg);
            if let Some(at) = aggregate.args.iter().position(|arg| !is_key(arg)) {
                let message = format!(
                    "Argument #{} of GROUPING function is not in GROUP BY",
                    at + 1
                );
                return Err(errors::mysql(3602, "HY000", message).at(select.at));
            }
        }
        if !select.rollup {
            return Ok(());
        }
        if is_sorted && self.dialect == Dialect::MariaDb {
            let message = "Incorrect usage of CUBE/ROLLUP and ORDER BY";
            return Err(errors::mysql(1221, "HY000", message).at(select.at));
        }
        if has_windows && self.dialect == Dialect::MariaDb {
            return errors::unsupported("window functions combined with WITH ROLLUP", select.at);
        }
        let is_bare = |a: &Aggregate| a.kind == AggregateKind::First;
        if regroup.aggregates.iter().any(is_bare) {
            return errors::unsupported("WITH ROLLUP with nonaggregated columns", select.at);
        }
        Ok(())
    }

    /// Chooses the row that represents a group.
    pub(super) fn representative(&self, aggregates: &[Aggregate]) -> Representative {
        if !self.is_sqlite() {
            return Representative::First;
        }
        let extreme = |a: &Aggregate| matches!(a.kind, AggregateKind::Min | AggregateKind::Max);
        // Each `min` or `max` overrides the choice of those before it.
        let last = aggregates.iter().rposition(extreme);
        last.map_or(Representative::First, Representative::MinMax)
    }
}

/// Returns the expression as seen from a subquery `depth` levels deeper.
fn shift_levels(expr: &Expr, depth: u32) -> Expr {
    let mut expr = expr.clone();
    walk::expr(&mut expr, 0, &mut |inner, inside| {
        if let Expr::Column { level, .. } | Expr::Rowid { level, .. } = inner
            && *level >= inside
        {
            *level += depth;
        }
        true
    });
    expr
}
