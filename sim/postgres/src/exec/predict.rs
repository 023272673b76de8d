//! Predicts, without side effects, which rows a scan reaches and in which order.

use std::sync::Arc;

use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::expr::{self, Expr, HostFunction, Scope, SystemColumn};
use rowlock_sql_postgres::plan::query::{Body, CteBody, Query, RangeKind, Source, SubPlan};

use super::access_path::IndexEntries;
use super::bound::{BoundRow, OuterScope};
use super::order::RowComparator;
use super::planner::RowUse;
use super::{Exec, StatementContext};
use crate::VersionId;

/// The order in which an access path returns rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanOrder {
    /// Physical order, as in a sequential scan.
    Physical,
    /// The physical order of the rows' HOT chains, as in a bitmap scan.
    Chains,
    /// The order of the index at this position in the table.
    Index { index: usize, backward: bool },
    /// The opposite of the order in use.
    Opposite,
}

/// The rows of a table that may satisfy a filter, in physical order.
#[derive(Default)]
pub(super) struct PredictedRows {
    versions: Vec<VersionId>,
    /// The query's targets for each row. Empty if the rows are not those of a query.
    targets: Vec<Vec<Value>>,
    /// The query's `ORDER BY`, if it has one.
    sort: Option<RowComparator>,
    /// Whether rows with equal targets are interchangeable.
    compares_targets: bool,
    /// The number of leading rows that the query reaches.
    reached: usize,
}

impl PredictedRows {
    /// Returns whether two orders of the rows may give the query different effects.
    pub(super) fn differ(&self, a: &[usize], b: &[usize]) -> bool {
        let mut pairs = a.iter().zip(b).take(self.reached);
        pairs.any(|(a, b)| {
            a != b && !(self.compares_targets && self.targets[*a] == self.targets[*b])
        })
    }
}

/// Evaluates expressions that depend only on their rows and on the statement's timestamps. All
/// others fail.
pub(super) struct PureHost(pub(super) StatementContext);

fn unknown<T>() -> Result<T, DbError> {
    Err(DbError::unsupported("a side effect during planning", None))
}

impl expr::Host for PureHost {
    type Error = DbError;

    fn call(&mut self, function: HostFunction, _: &[Value]) -> Result<Value, DbError> {
        match function {
            HostFunction::TransactionTimestamp => Ok(Value::TimestampTz(self.0.transaction_micros)),
            HostFunction::StatementTimestamp => Ok(Value::TimestampTz(self.0.statement_micros)),
            _ => unknown(),
        }
    }

    fn subquery_rows(&mut self, _: &SubPlan, _: &Scope<'_>) -> Result<Arc<[Row]>, DbError> {
        unknown()
    }

    fn read_system_column(
        &mut self,
        _: SystemColumn,
        _: usize,
        _: &Scope<'_>,
    ) -> Result<Value, DbError> {
        unknown()
    }
}

impl Exec<'_> {
    /// Returns the visible rows of a table that may satisfy the conditions on that table alone. The
    /// flag tells whether all of them certainly satisfy the whole filter.
    fn qualifying_rows(
        &self,
        source: &Source,
        (table, entry): (&Table, usize),
        outer: OuterScope<'_>,
    ) -> (Vec<VersionId>, bool) {
        let mut bound = vec![BoundRow::default(); source.range.len()];
        let mut is_exact = true;
        let mut versions = self.store.heap(table.id).items.clone();
        versions.retain(|version| {
            if !self.store.visible(self.session, &self.snapshot, *version) {
                return false;
            }
            bound[entry] = self.bind(*version);
            let mut own = source.filter.iter().filter(|c| c.uses & !(1 << entry) == 0);
            outer.with_scope(&bound, |scope| {
                own.all(|c| {
                    let result = expr::test(&c.expr, scope, &mut PureHost(self.context));
                    is_exact &= result.is_ok();
                    !matches!(result, Ok(None | Some(false)))
                })
            })
        });
        (versions, is_exact)
    }

    /// Returns whether an entry of a source may contribute more than one row.
    pub(super) fn may_have_several_rows(
        &self,
        source: &Source,
        entry: usize,
        outer: OuterScope<'_>,
    ) -> bool {
        match &source.range[entry].kind {
            RangeKind::Table(table) if source.range[entry].members.is_none() => {
                self.qualifying_rows(source, (table, entry), outer).0.len() > 1
            }
            RangeKind::Subquery(query) => !returns_one_row(query),
            RangeKind::Cte(id) => match &self.info.ctes[id.0 as usize].body {
                CteBody::Query(query) => !returns_one_row(query),
                CteBody::Write(_) | CteBody::Recursive { .. } => true,
            },
            _ => true,
        }
    }

    /// Returns the rows that a single-table scan may reach, or none if their order cannot matter.
    pub(super) fn predict_rows(
        &mut self,
        source: &Source,
        (table, entry): (&Table, usize),
        outer: OuterScope<'_>,
        usage: &RowUse<'_>,
    ) -> PredictedRows {
        let (versions, is_exact) = self.qualifying_rows(source, (table, entry), outer);
        if versions.len() < 2 {
            return PredictedRows::default();
        }
        self.store.mark_order_observed(table.id);
        let mut rows = PredictedRows {
            versions,
            reached: usize::MAX,
            ..PredictedRows::default()
        };
        let Some((query, select)) = usage.query else {
            return rows;
        };
        // A row that cannot be locked is replaced by the next one, so the limit is no bound.
        rows.compares_targets = query.locks.is_empty();
        if let (Some(limit), true) = (usage.requirements.limit, is_exact && query.locks.is_empty())
        {
            rows.reached = (limit + usage.requirements.offset) as usize;
        }
        let mut bound = vec![BoundRow::default(); source.range.len()];
        for version in &rows.versions {
            bound[entry] = self.bind(*version);
            let targets = select.targets.iter().map(|target| {
                let mut host = PureHost(self.context);
                let value = outer.with_scope(&bound, |scope| {
                    expr::eval(target, scope, &mut host).map(|value| value.into_owned())
                });
                // An unknown sort key counts as a tie.
                rows.compares_targets &= value.is_ok();
                value.unwrap_or(Value::Null)
            });
            rows.targets.push(targets.collect());
        }
        if !query.sort.is_empty() {
            rows.sort = Some(self.order(&query.sort));
        }
        rows
    }

    /// Returns the positions of the rows in the order that the query gives them with an access
    /// path.
    pub(super) fn predicted_order(
        &self,
        rows: &PredictedRows,
        table: &Table,
        scan: ScanOrder,
        in_use: ScanOrder,
    ) -> Vec<usize> {
        let mut order: Vec<usize> = (0..rows.versions.len()).collect();
        if order.is_empty() {
            return order;
        }
        let stored = |at: usize| self.store.version(rows.versions[at]);
        match scan {
            ScanOrder::Physical => {}
            ScanOrder::Chains => order.sort_by_key(|at| stored(*at).root),
            ScanOrder::Index { index, backward } => {
                let index = &table.indexes[index];
                let place = |version: VersionId| {
                    let position = self.store.version(version).position;
                    let by_position = |v: &VersionId| self.store.version(*v).position;
                    rows.versions
                        .binary_search_by_key(&position, by_position)
                        .ok()
                };
                let entries = self.store.index(index.id).entries.iter();
                let entries = entries.map(|entry| entry.version).enumerate();
                let mut found: IndexEntries =
                    entries.filter(|(_, v)| place(*v).is_some()).collect();
                self.sort_index_entries(index, false, backward, &mut found);
                order = found.iter().filter_map(|(_, v)| place(*v)).collect();
            }
            ScanOrder::Opposite => {
                order = self.predicted_order(rows, table, in_use, in_use);
                order.reverse();
            }
        }
        if let Some(sort) = &rows.sort {
            order.sort_by(|a, b| sort.compare(&rows.targets[*a], &rows.targets[*b]));
        }
        order
    }
}

/// Returns whether the text of a query limits its result to one row.
fn returns_one_row(query: &Query) -> bool {
    matches!(query.limit, Some(Expr::Const(Value::Int(..=1))))
        || match &query.body {
            Body::Values(rows) => rows.len() <= 1,
            Body::Select(select) => select.grouping.as_ref().is_some_and(|g| !g.explicit),
            Body::Set { .. } => false,
        }
}
