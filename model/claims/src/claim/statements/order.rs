//! The order in which rows are claimed: by priority, then by due time, then by id.
//!
//! A row without a due time comes after the due rows that have one, so that new jobs cannot starve a
//! delayed retry. PostgreSQL sorts nulls that way, and SQLite does on request. MySQL and MariaDB can
//! do so only by sorting all rows without an index, and a locking query then locks all of them. There,
//! a claim has two queries: one for the rows with a due time, and one that fills up the batch.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, Host, QueryResult, Row, Value};

use super::builder::SqlBuilder;
use crate::claim::pool::Pooled;
use crate::claim::sql::{Params, SqlWriter, Statement};

/// The claimable rows that one query selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    All,
    /// The rows of the most urgent priority that have a due time.
    Dated,
    /// All other rows.
    Rest,
}

/// The query or queries that select the first claimable rows. The id is their first column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::claim) struct OrderedQuery {
    pub(in crate::claim) first: Statement,
    pub(in crate::claim) rest: Option<Statement>,
    /// The priority and due-time columns, if `rest` can return rows with and without a due time.
    mixes: Option<[Arc<str>; 2]>,
}

impl OrderedQuery {
    /// Returns up to `params.limit` rows.
    pub(in crate::claim) async fn run<H: Host>(
        &self,
        session: &mut Pooled<H>,
        step: &str,
        params: &Params,
    ) -> Result<QueryResult, DbError> {
        let first = session.exec(step, &self.first, params).await?;
        let limit = params.limit - first.rows.len() as i64;
        let Some(rest) = self.rest.as_ref().filter(|_| limit > 0) else {
            return Ok(first);
        };
        let params = Params {
            limit,
            ..params.clone()
        };
        let rest = self.with_nulls_last(session.exec(step, rest, &params).await?);
        if first.rows.is_empty() {
            return Ok(rest);
        }
        // Both queries return a row if the most urgent priority has changed between them.
        let is_new = |row: &&Row| first.rows.iter().all(|seen| seen.first() != row.first());
        let rows = first.rows.iter().chain(rest.rows.iter().filter(is_new));
        Ok(QueryResult {
            rows: rows.cloned().collect(),
            ..first.clone()
        })
    }

    /// Moves the rows without a due time behind the other rows of their priority.
    fn with_nulls_last(&self, mut result: QueryResult) -> QueryResult {
        let position = |name: &Arc<str>| {
            result
                .columns
                .iter()
                .position(|column| column.name == *name)
        };
        if let Some([Some(priority), Some(due)]) = self
            .mixes
            .as_ref()
            .map(|names| names.each_ref().map(position))
        {
            let mut rows = result.rows.to_vec();
            for level in rows.chunk_by_mut(|a, b| a.get(priority) == b.get(priority)) {
                level.sort_by_key(|row| row.get(due) == Some(&Value::Null));
            }
            result.rows = rows.into();
        }
        result
    }
}

impl SqlBuilder<'_> {
    /// Builds the selection of the first claimable rows from `select`, which builds one query.
    pub(super) fn ordered(&self, select: impl Fn(&Self) -> Statement) -> OrderedQuery {
        // A FIFO queue has only one claimable row.
        if !self.is_innodb() || self.table.retry_after.is_none() || self.is_fifo() {
            return OrderedQuery {
                first: select(self),
                rest: None,
                mixes: None,
            };
        }
        let of_part = |part| {
            let mut builder = *self;
            builder.part = part;
            select(&builder)
        };
        OrderedQuery {
            first: of_part(Part::Dated),
            rest: Some(of_part(Part::Rest)),
            mixes: self
                .table
                .priority
                .clone()
                .zip(self.table.retry_after.clone())
                .map(Into::into),
        }
    }

    /// Writes the predicate that a row belongs to this builder's [`Part`], prefixed with `keyword`.
    /// Returns the prefix for the next predicate.
    pub(super) fn in_part(&self, w: &mut SqlWriter, keyword: &'static str) -> &'static str {
        let Some(due) = self
            .table
            .retry_after
            .as_ref()
            .filter(|_| self.part != Part::All)
        else {
            return keyword;
        };
        let (test, connective) = match self.part {
            Part::Dated => (" IS NOT NULL", " AND ("),
            _ => (" IS NULL", " OR NOT ("),
        };
        w.raw(keyword).raw("(").ident(due).raw(test);
        if let Some(priority) = &self.table.priority {
            w.raw(connective).ident(priority).raw(" <=> (SELECT ");
            w.ident(priority).raw(" FROM ");
            self.table_name(w);
            self.claimable(w, " WHERE ");
            w.raw(" ORDER BY ").ident(priority).raw(" LIMIT 1))");
        }
        w.raw(")");
        " AND "
    }

    /// Writes the `ORDER BY` clause for the order in which rows are claimed, qualifying columns with
    /// `alias`.
    pub(super) fn order_by(&self, w: &mut SqlWriter, alias: &str) {
        self.order_with(w, alias, None);
    }

    /// Writes the `ORDER BY` clause that finds the head of a FIFO queue. A job that has been attempted
    /// keeps its place, although its retry has a later due time than the jobs behind it.
    pub(super) fn fifo_order_by(&self, w: &mut SqlWriter) {
        self.order_with(w, "", self.table.attempt.as_deref());
    }

    fn order_with(&self, w: &mut SqlWriter, alias: &str, attempt: Option<&str>) {
        w.raw(" ORDER BY ");
        if let Some(priority) = &self.table.priority {
            w.column(alias, priority).raw(", ");
        }
        if let Some(due) = &self.table.retry_after {
            if let Some(attempt) = attempt {
                w.column(alias, attempt).raw(" <= 1, ");
            }
            if self.is_innodb() && self.part == Part::All {
                w.column(alias, due).raw(" IS NULL, ");
            }
            w.column(alias, due).raw(match self.dialect {
                Dialect::Sqlite => " NULLS LAST, ",
                _ => ", ",
            });
        }
        w.column(alias, &self.table.id);
    }
}
