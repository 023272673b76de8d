//! Binds queries: common table expressions, set operations, `VALUES`, `ORDER BY` and `LIMIT`.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, Value};

use super::aggregate::sort_key;
use super::names::Level;
use super::{Binder, Clause, VisibleCte, conditions, eliminate, rules};
use crate::errors;
use crate::limits;
use crate::parse::ast::{self, Node, NodeKind};
use crate::plan::expr::Expr;
use crate::plan::query::{Body, Cte, CteBody, OutputColumn, Query, SortBy, SortKey};

impl Binder<'_> {
    /// Binds a query in a new level.
    pub(super) fn query(&mut self, query: &ast::Query) -> Result<Query, DbError> {
        let ctes = self.ctes.len();
        self.cte_scopes.push(Vec::new());
        let bound = self.nested(limits::QUERY_DEPTH, query.at, |binder| {
            binder.in_level(Level::default(), |binder| binder.query_in_level(query))
        });
        self.ctes.truncate(ctes);
        let with = self.cte_scopes.pop().unwrap_or_default();
        let mut bound = bound?;
        bound.with = with;
        if self.dialect == Dialect::MariaDb {
            eliminate::eliminate_in_query(&mut bound);
        }
        conditions::record_used_columns(&mut bound);
        Ok(bound)
    }

    fn query_in_level(&mut self, query: &ast::Query) -> Result<Query, DbError> {
        self.with_clause(&query.with, query.recursive)?;
        let mut bound = match &query.body {
            ast::Body::Select(select) => self.select(select, query)?,
            ast::Body::Values(rows) => self.values(rows, query)?,
            ast::Body::Set {
                op,
                all,
                left,
                right,
            } => {
                let left = self.set_operand(left, &[], query.at)?;
                // A locking clause applies to the `SELECT` that directly precedes it.
                let locks = match **right {
                    ast::Body::Select(_) => &query.locks[..],
                    _ => &[],
                };
                let right = self.set_operand(right, locks, query.at)?;
                self.set_operation(*op, *all, left, right, query)?
            }
            ast::Body::Query(inner) => {
                let arm = self.query(inner)?;
                self.wrap_parenthesized(arm, query)?
            }
        };
        let in_limit = |l: &mut Self, node: &Option<Node>| match node {
            Some(node) => l.limit(node).map(Some),
            None => Ok(None),
        };
        bound.calc_found_rows = query.calc_found_rows;
        bound.limit = in_limit(self, &query.limit)?;
        bound.offset = in_limit(self, &query.offset)?;
        let locks_last_operand = matches!(&query.body, ast::Body::Set { right, .. }
            if matches!(**right, ast::Body::Select(_)));
        if !query.locks.is_empty() && !matches!(bound.body, Body::Select(_)) && !locks_last_operand
        {
            return errors::unsupported("a locking clause on this query", query.locks[0].at);
        }
        Ok(bound)
    }

    /// Binds `LIMIT`. MySQL accepts a number, parameter or variable; SQLite accepts any expression.
    pub(super) fn limit(&mut self, node: &Node) -> Result<Expr, DbError> {
        let is_count = match &node.kind {
            NodeKind::Integer(_) | NodeKind::Param(_) => true,
            NodeKind::Name(names) => self.is_variable(names),
            _ => false,
        };
        if !self.is_sqlite() && !is_count {
            return Err(errors::syntax(self.dialect, &self.text, node.at, node.end));
        }
        let hidden = std::mem::take(&mut self.level().range);
        let typed = self.expr(node);
        self.level().range = hidden;
        Ok(typed?.expr)
    }

    /// Binds the `WITH` clause of a statement.
    pub(super) fn with_clause(
        &mut self,
        list: &[ast::Cte],
        recursive: bool,
    ) -> Result<(), DbError> {
        for cte in list {
            let id = self.next_cte();
            let reads_itself = recursive && references_table(&cte.query, &cte.name.name);
            let (body, columns) = match &cte.query.body {
                ast::Body::Set {
                    op: crate::plan::query::SetOp::Union,
                    all,
                    left,
                    right,
                } if reads_itself => {
                    if !cte.query.order.is_empty() || cte.query.limit.is_some() {
                        return errors::unsupported(
                            "ORDER BY or LIMIT in a recursive query",
                            cte.query.at,
                        );
                    }
                    let first = self.set_operand(left, &[], cte.query.at)?;
                    let columns =
                        self.rename_columns(first.columns.clone(), &cte.columns, cte.name.at)?;
                    self.ctes.push(VisibleCte {
                        name: cte.name.name.clone(),
                        id,
                        columns: columns.clone(),
                    });
                    let next = self.set_operand(right, &[], cte.query.at)?;
                    self.ctes.pop();
                    let by = columns
                        .iter()
                        .map(|c| rules::same_type_comparison(&c.ty, self.dialect))
                        .collect();
                    let body = CteBody::Recursive {
                        first: Box::new(first),
                        next: Box::new(next),
                        all: *all,
                        by,
                    };
                    (body, columns)
                }
                _ => {
                    let query = self.query(&cte.query)?;
                    let columns = self.derived_columns(&query);
                    let columns = self.rename_columns(columns, &cte.columns, cte.name.at)?;
                    (CteBody::Query(Box::new(query)), columns)
                }
            };
            self.ctes.push(VisibleCte {
                name: cte.name.name.clone(),
                id,
                columns: columns.clone(),
            });
            if let Some(with) = self.cte_scopes.last_mut() {
                with.push(Cte {
                    id,
                    name: cte.name.name.clone(),
                    body,
                    columns,
                });
            }
        }
        Ok(())
    }

    /// Binds one operand of a set operation as a separate query.
    fn set_operand(
        &mut self,
        body: &ast::Body,
        locks: &[ast::LockingClause],
        at: usize,
    ) -> Result<Query, DbError> {
        if let ast::Body::Query(query) = body {
            return self.query(query);
        }
        self.query(&ast::Query {
            into: Vec::new(),
            has_late_into: false,
            calc_found_rows: false,
            with: Vec::new(),
            recursive: false,
            body: body.clone(),
            order: Vec::new(),
            limit: None,
            offset: None,
            locks: locks.to_vec(),
            at,
            end: at,
            depth: 0,
        })
    }

    fn set_operation(
        &mut self,
        op: crate::plan::query::SetOp,
        all: bool,
        left: Query,
        right: Query,
        query: &ast::Query,
    ) -> Result<Query, DbError> {
        if left.columns.len() != right.columns.len() {
            let word = match op {
                crate::plan::query::SetOp::Union if all => "UNION ALL",
                crate::plan::query::SetOp::Union => "UNION",
                crate::plan::query::SetOp::Intersect => "INTERSECT",
                crate::plan::query::SetOp::Except => "EXCEPT",
            };
            return Err(errors::for_dialect(
                self.dialect,
                1222,
                "21000",
                "The used SELECT statements have a different number of columns",
                format!(
                    "SELECTs to the left and right of {word} do not have the same number of \
                     result columns"
                ),
            )
            .at(query.at));
        }
        let columns: Vec<OutputColumn> = left
            .columns
            .iter()
            .zip(&right.columns)
            .map(|(l, r)| OutputColumn {
                name: l.name.clone(),
                ty: if self.is_sqlite() {
                    l.ty.clone()
                } else {
                    rules::common_type(&l.ty, &r.ty, self.dialect)
                },
            })
            .collect();
        let by = columns
            .iter()
            .map(|c| rules::same_type_comparison(&c.ty, self.dialect))
            .collect();
        let body = Body::Set {
            op,
            all,
            by,
            left: Box::new(left),
            right: Box::new(right),
        };
        let sort = self.sort_by_columns(&query.order, &columns)?;
        Ok(plain_query(body, columns, sort))
    }

    /// Applies an outer `ORDER BY` or `LIMIT` to a parenthesized query.
    fn wrap_parenthesized(&mut self, inner: Query, query: &ast::Query) -> Result<Query, DbError> {
        let columns = inner.columns.clone();
        let by = columns
            .iter()
            .map(|c| rules::same_type_comparison(&c.ty, self.dialect))
            .collect();
        // Represent it as a `UNION ALL` with an empty query.
        let empty = Query {
            limit: Some(Expr::Const(Value::Int(0))),
            ..plain_query(
                Body::Values(vec![vec![Expr::Const(Value::Null); columns.len()]]),
                columns.clone(),
                Vec::new(),
            )
        };
        let sort = self.sort_by_columns(&query.order, &columns)?;
        let body = Body::Set {
            op: crate::plan::query::SetOp::Union,
            all: true,
            by,
            left: Box::new(inner),
            right: Box::new(empty),
        };
        Ok(plain_query(body, columns, sort))
    }

    /// Binds an `ORDER BY` over result columns, which accepts only names and positions.
    pub(super) fn sort_by_columns(
        &mut self,
        order: &[ast::Order],
        columns: &[OutputColumn],
    ) -> Result<Vec<SortKey>, DbError> {
        let mut sort = Vec::new();
        for key in order {
            let position = match &key.expr.kind {
                NodeKind::Integer(text) => self.position(text, columns.len(), key, sort.len())?,
                NodeKind::Name(parts) if parts.len() == 1 => {
                    let name = &parts[0].name;
                    let found = columns
                        .iter()
                        .position(|c| c.name.eq_ignore_ascii_case(name));
                    match found {
                        Some(position) => position,
                        None => {
                            return self.in_clause(Clause::Order, |binder| {
                                Err(binder.no_such_column(name, key.expr.at))
                            });
                        }
                    }
                }
                _ => {
                    return errors::unsupported(
                        "an expression in ORDER BY of this query",
                        key.expr.at,
                    );
                }
            };
            let by = rules::same_type_comparison(&columns[position].ty, self.dialect);
            sort.push(sort_key(SortBy::Target(position), by, key));
        }
        Ok(sort)
    }

    /// Resolves an ordinal position in `ORDER BY` or `GROUP BY`.
    pub(super) fn position(
        &self,
        text: &str,
        count: usize,
        key: &ast::Order,
        key_index: usize,
    ) -> Result<usize, DbError> {
        let number: usize = text.parse().unwrap_or(0);
        if (1..=count).contains(&number) {
            return Ok(number - 1);
        }
        let suffix = match key_index + 1 {
            1 => "st",
            2 => "nd",
            3 => "rd",
            _ => "th",
        };
        Err(errors::for_dialect(
            self.dialect,
            1054,
            "42S22",
            format!("Unknown column '{text}' in 'order clause'"),
            format!(
                "{}{suffix} ORDER BY term out of range - should be between 1 and {count}",
                key_index + 1
            ),
        )
        .at(key.expr.at))
    }

    fn values(&mut self, rows: &[Vec<Node>], query: &ast::Query) -> Result<Query, DbError> {
        let mut bound = Vec::new();
        let mut columns: Vec<OutputColumn> = Vec::new();
        // SQLite treats each row as a `SELECT`.
        self.level().can_aggregate = self.is_sqlite();
        for (i, row) in rows.iter().enumerate() {
            let mut values = Vec::new();
            for (k, node) in row.iter().enumerate() {
                let typed = self.expr(node)?;
                if i == 0 {
                    let name: Arc<str> = if self.is_sqlite() {
                        format!("column{}", k + 1).into()
                    } else {
                        format!("column_{k}").into()
                    };
                    columns.push(OutputColumn { name, ty: typed.ty });
                }
                values.push(typed.expr);
            }
            if values.len() != columns.len() {
                return Err(errors::for_dialect(
                    self.dialect,
                    1136,
                    "21S01",
                    format!("Column count doesn't match value count at row {}", i + 1),
                    "all VALUES must have the same number of terms",
                )
                .at(query.at));
            }
            bound.push(values);
        }
        if !self.level().aggregates.is_empty() {
            return errors::unsupported("an aggregate function in VALUES", query.at);
        }
        let sort = self.sort_by_columns(&query.order, &columns)?;
        Ok(plain_query(Body::Values(bound), columns, sort))
    }
}

pub(super) fn plain_query(body: Body, columns: Vec<OutputColumn>, sort: Vec<SortKey>) -> Query {
    Query {
        with: Vec::new(),
        body,
        columns,
        sort,
        limit: None,
        offset: None,
        calc_found_rows: false,
    }
}

/// Returns whether a query reads a table called `name`.
fn references_table(query: &ast::Query, name: &str) -> bool {
    fn in_ref(item: &ast::TableRef, name: &str) -> bool {
        match item {
            ast::TableRef::Table { name: table, .. } => {
                table.schema.is_none() && table.name.name.eq_ignore_ascii_case(name)
            }
            ast::TableRef::Derived { query, .. } => references_table(query, name),
            ast::TableRef::Join { left, right, .. } => in_ref(left, name) || in_ref(right, name),
            ast::TableRef::Function { .. } => false,
        }
    }
    fn in_body(body: &ast::Body, name: &str) -> bool {
        match body {
            ast::Body::Select(select) => select.from.iter().any(|item| in_ref(item, name)),
            ast::Body::Values(_) => false,
            ast::Body::Set { left, right, .. } => in_body(left, name) || in_body(right, name),
            ast::Body::Query(query) => references_table(query, name),
        }
    }
    in_body(&query.body, name)
}
