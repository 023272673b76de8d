//! Binds queries: set operations, `VALUES`, `ORDER BY` and `LIMIT`.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast::{self, SetExpr, SetOperator, SetQuantifier};

use super::names::{ExprContext, Level};
use super::references::Clause;
use super::{Binder, Typed, error, ident, reject_if, start_offset, unsupported};
use crate::nesting::QUERY_LEVELS;
use crate::parse::locks::{self, LockingClause};
use crate::plan::expr::Expr;
use crate::plan::query::{Body, OutputColumn, Query, RangeKind, Select, SetOp, SortKey};
use crate::plan::types::coerce::{Context, common_type};
use crate::plan::types::{DeclaredType, Type};
use crate::plan::walk;

/// The number of entries in a select list (`MaxTupleAttributeNumber`).
const MAX_COLUMNS: usize = 1664;

/// The clauses that follow the body of a query.
pub(super) struct QueryTail<'a> {
    pub(super) order: &'a [ast::OrderByExpr],
    pub(super) limit: Option<&'a ast::Expr>,
    with_ties: bool,
    pub(super) offset: Option<&'a ast::Expr>,
    pub(super) locks: Vec<LockingClause>,
}

impl QueryTail<'_> {
    fn none() -> QueryTail<'static> {
        QueryTail {
            order: &[],
            limit: None,
            with_ties: false,
            offset: None,
            locks: Vec::new(),
        }
    }
}

/// Extracts the trailing clauses of a query, rejecting syntax that is not modeled.
pub(super) fn parse_tail(query: &ast::Query, at: usize) -> Result<QueryTail<'_>, DbError> {
    let ast::Query {
        with: _,
        body: _,
        order_by,
        limit_clause,
        fetch,
        locks: lock_clauses,
        for_clause,
        settings,
        format_clause,
        pipe_operators,
    } = query;
    reject_if(for_clause.is_some(), "FOR XML and similar clauses", at)?;
    reject_if(settings.is_some(), "SETTINGS", at)?;
    reject_if(format_clause.is_some(), "FORMAT", at)?;
    reject_if(!pipe_operators.is_empty(), "pipe operators", at)?;
    let mut tail = QueryTail::none();
    if let Some(ast::OrderBy { kind, interpolate }) = order_by {
        reject_if(interpolate.is_some(), "INTERPOLATE", at)?;
        match kind {
            ast::OrderByKind::Expressions(list) => tail.order = list,
            ast::OrderByKind::All(_) => return unsupported("ORDER BY ALL", at),
        }
    }
    match limit_clause {
        None => {}
        Some(ast::LimitClause::LimitOffset {
            limit,
            offset,
            limit_by,
        }) => {
            reject_if(!limit_by.is_empty(), "LIMIT BY", at)?;
            tail.limit = limit.as_ref();
            tail.offset = offset.as_ref().map(|o| &o.value);
        }
        Some(ast::LimitClause::OffsetCommaLimit { .. }) => {
            return error("42601", "LIMIT #,# syntax is not supported", at);
        }
    }
    if let Some(ast::Fetch {
        with_ties,
        percent,
        quantity,
    }) = fetch
    {
        reject_if(*percent, "FETCH .. PERCENT", at)?;
        reject_if(quantity.is_none(), "FETCH without a number", at)?;
        tail.with_ties = *with_ties;
        tail.limit = quantity.as_ref();
    }
    for clause in lock_clauses {
        match locks::decode(clause) {
            Some(lock) => tail.locks.push(lock),
            None => return unsupported("this lock clause", at),
        }
    }
    Ok(tail)
}

impl<'c> Binder<'c> {
    /// Binds a query. `expected` gives the types for untyped literals in the select list.
    pub(super) fn query(
        &mut self,
        query: &ast::Query,
        expected: &[DeclaredType],
    ) -> Result<Query, DbError> {
        self.query_with_untyped(query, expected, false)
    }

    /// Like [`query`](Self::query), but untyped literals stay untyped if `keep_untyped` is set.
    fn query_with_untyped(
        &mut self,
        query: &ast::Query,
        expected: &[DeclaredType],
        keep_untyped: bool,
    ) -> Result<Query, DbError> {
        let at = start_offset(query, self.begin);
        let tail = parse_tail(query, at)?;
        self.deeper(QUERY_LEVELS, |this| {
            this.with_ctes(|this| {
                this.in_level(Level::new(ExprContext::Targets), |this| {
                    this.in_block(|this| {
                        let with = this.ctes(query.with.as_ref(), query)?;
                        let mut bound = this.body(&query.body, &tail, expected, keep_untyped)?;
                        bound.with = with;
                        super::pull_up::drop_unused_subqueries(&mut bound);
                        Ok(bound)
                    })
                })
            })
        })
    }

    /// Binds the body of a query inside its level.
    pub(super) fn body(
        &mut self,
        body: &SetExpr,
        tail: &QueryTail<'_>,
        expected: &[DeclaredType],
        keep_untyped: bool,
    ) -> Result<Query, DbError> {
        let mut query = match body {
            SetExpr::Select(select) => self.select(select, tail, expected, keep_untyped)?,
            SetExpr::Query(inner) => {
                // The clauses outside the parentheses apply to the inner query's result.
                let inner = self.query_with_untyped(inner, expected, keep_untyped)?;
                self.parenthesized(inner, tail)?
            }
            SetExpr::Values(values) => self.values(values, tail, expected, keep_untyped)?,
            SetExpr::SetOperation {
                left,
                op,
                set_quantifier,
                right,
            } => self.deeper(1, |this| {
                this.set_operation(left, *op, *set_quantifier, right, tail)
            })?,
            SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => {
                return unsupported("a data-modifying statement in this context", self.begin);
            }
            SetExpr::Table(_) => return unsupported("TABLE inside a query", self.begin),
        };
        if query.columns.len() > MAX_COLUMNS && matches!(body, SetExpr::Select(_)) {
            let message = format!("target lists can have at most {MAX_COLUMNS} entries");
            return Err(DbError::postgres("54011", message));
        }
        // The level's names refer to the range table, which has moved into the plan.
        self.swap_range_table(&mut query);
        let limits = self.limits(&mut query, tail);
        self.swap_range_table(&mut query);
        limits.map(|()| query)
    }

    fn swap_range_table(&mut self, query: &mut Query) {
        if let Body::Select(select) = &mut query.body {
            std::mem::swap(&mut self.level().range, &mut select.source.range);
        }
    }

    /// Binds `LIMIT` and `OFFSET`.
    fn limits(&mut self, query: &mut Query, tail: &QueryTail<'_>) -> Result<(), DbError> {
        for (tree, clause, clause_name, slot) in [
            (tail.limit, Clause::Limit, "LIMIT", &mut query.limit),
            (tail.offset, Clause::Offset, "OFFSET", &mut query.offset),
        ] {
            let Some(tree) = tree else { continue };
            self.references.enter(clause);
            let typed =
                self.in_context(ExprContext::Clause(clause_name), |this| this.expr(tree))?;
            let at = typed.at;
            // Row counts are bigint. Other numeric types are converted with an assignment cast.
            let ty = typed.ty;
            let Some(typed) = self.coerce(typed, Type::Int8, Context::Assignment)? else {
                return error(
                    "42804",
                    format!(
                        "argument of {clause_name} must be type bigint, not type {}",
                        self.type_name(ty)
                    ),
                    at,
                );
            };
            if walk::entries_used(&typed.expr) != 0 {
                return error(
                    "42P10",
                    format!("argument of {clause_name} must not contain variables"),
                    at,
                );
            }
            *slot = Some(typed.expr);
        }
        query.with_ties = tail.with_ties;
        if tail.with_ties
            && tail
                .locks
                .iter()
                .any(|lock| lock.wait_policy == crate::plan::query::LockWaitPolicy::Skip)
        {
            let message = "SKIP LOCKED and WITH TIES options cannot be used together";
            return Err(DbError::postgres("42601", message));
        }
        if tail.with_ties && query.sort.is_empty() {
            return error(
                "42601",
                "WITH TIES cannot be specified without ORDER BY clause",
                self.begin,
            );
        }
        Ok(())
    }

    /// Binds a parenthesized query and the `ORDER BY` that follows it.
    fn parenthesized(&mut self, inner: Query, tail: &QueryTail<'_>) -> Result<Query, DbError> {
        let columns = inner.columns.clone();
        if !tail.locks.is_empty() {
            return unsupported("a row lock on a query in parentheses", self.begin);
        }
        // Treat it as `SELECT * FROM (inner)`.
        let entry = super::names::entry(
            "",
            RangeKind::Subquery(Box::new(inner)),
            columns.clone(),
            self.begin,
        );
        let declared = columns.iter().map(|c| DeclaredType::from(c.ty)).collect();
        let level = self.level();
        level.names = level.add(entry, declared);
        let names = level.names.columns.clone();
        let source = crate::plan::query::Source {
            range: std::mem::take(&mut level.range),
            from: Some(crate::plan::query::From::Entry(0)),
            filter: Vec::new(),
            access_paths: None,
            rescan: None,
        };
        let sort = self.sort_by_columns(tail.order, &columns)?;
        Ok(Query {
            with: Vec::new(),
            body: Body::Select(Box::new(Select {
                source,
                grouping: None,
                windows: Vec::new(),
                targets: names.iter().map(|c| c.expr.clone()).collect(),
                target_types: columns.iter().map(|c| c.ty).collect(),
                distinct: crate::plan::query::Distinct::No,
            })),
            columns,
            sort,
            limit: None,
            with_ties: false,
            offset: None,
            locks: Vec::new(),
        })
    }

    fn values(
        &mut self,
        values: &ast::Values,
        tail: &QueryTail<'_>,
        expected: &[DeclaredType],
        keep_untyped: bool,
    ) -> Result<Query, DbError> {
        let ast::Values {
            explicit_row,
            value_keyword,
            rows,
        } = values;
        reject_if(*explicit_row || *value_keyword, "VALUES ROW", self.begin)?;
        let mut bound: Vec<Vec<Typed>> = Vec::with_capacity(rows.len());
        for row in rows {
            let typed = self.in_context(ExprContext::Clause("VALUES"), |this| {
                this.list_items(&row.content)
            })?;
            if bound
                .first()
                .is_some_and(|first| first.len() != typed.len())
            {
                let at = typed.first().map_or(self.begin, |t| t.at);
                return error("42601", "VALUES lists must all be the same length", at);
            }
            bound.push(typed);
        }
        if !tail.locks.is_empty() {
            return Err(DbError::postgres(
                "0A000",
                format!(
                    "{} cannot be applied to VALUES",
                    locks::clause_name(tail.locks[0].strength)
                ),
            ));
        }
        let width = bound.first().map_or(0, Vec::len);
        let mut columns = Vec::with_capacity(width);
        for i in 0..width {
            let mut column: Vec<Typed> = bound.iter().map(|row| row[i].clone()).collect();
            let all_untyped = column.iter().all(Typed::is_untyped);
            let ty = match expected.get(i) {
                Some(declared) if all_untyped => {
                    for typed in &mut column {
                        let plain = typed.clone();
                        *typed = self
                            .coerce_to_column(typed.clone(), *declared)?
                            .unwrap_or(plain);
                    }
                    declared.ty
                }
                _ if all_untyped && keep_untyped => Type::Unknown,
                _ => {
                    let (unified, ty) = self.unify(column, "VALUES")?;
                    column = unified;
                    ty
                }
            };
            for (row, typed) in bound.iter_mut().zip(column) {
                row[i] = typed;
            }
            columns.push(OutputColumn {
                name: format!("column{}", i + 1).into(),
                ty,
            });
        }
        let sort = self.sort_by_columns(tail.order, &columns)?;
        Ok(Query {
            with: Vec::new(),
            body: Body::Values(
                bound
                    .into_iter()
                    .map(|row| row.into_iter().map(|t| t.expr).collect())
                    .collect(),
            ),
            columns,
            sort,
            limit: None,
            with_ties: false,
            offset: None,
            locks: Vec::new(),
        })
    }

    fn set_operation(
        &mut self,
        left: &SetExpr,
        op: SetOperator,
        quantifier: SetQuantifier,
        right: &SetExpr,
        tail: &QueryTail<'_>,
    ) -> Result<Query, DbError> {
        let (op, name) = match op {
            SetOperator::Union => (SetOp::Union, "UNION"),
            SetOperator::Intersect => (SetOp::Intersect, "INTERSECT"),
            SetOperator::Except => (SetOp::Except, "EXCEPT"),
            SetOperator::Minus => return unsupported("MINUS", self.begin),
        };
        let all = match quantifier {
            SetQuantifier::All => true,
            SetQuantifier::None | SetQuantifier::Distinct => false,
            _ => return unsupported("UNION BY NAME", self.begin),
        };
        if let Some(lock) = tail.locks.first() {
            return Err(DbError::postgres(
                "0A000",
                format!(
                    "{} is not allowed with UNION/INTERSECT/EXCEPT",
                    locks::clause_name(lock.strength)
                ),
            ));
        }
        let mut left_query = self.arm(left)?;
        let mut right_query = self.arm(right)?;
        if left_query.columns.len() != right_query.columns.len() {
            return error(
                "42601",
                format!("each {name} query must have the same number of columns"),
                column_offset(right, 0).unwrap_or(self.begin),
            );
        }
        for i in 0..left_query.columns.len() {
            let a = left_query.columns[i].ty;
            let b = right_query.columns[i].ty;
            let ty = match common_type(&[a, b]) {
                Ok(ty) => ty,
                Err((a, b)) => {
                    self.reject_carried_cast(a, b, self.begin)?;
                    return error(
                        "42804",
                        format!(
                            "{name} types {} and {} cannot be matched",
                            self.type_name(a),
                            self.type_name(b)
                        ),
                        column_offset(right, i).unwrap_or(self.begin),
                    );
                }
            };
            if !(all && op == SetOp::Union) {
                super::select::require_equality(ty, column_offset(left, i).unwrap_or(self.begin))?;
            }
            for (query, arm) in [(&mut left_query, left), (&mut right_query, right)] {
                let at = column_offset(arm, i).unwrap_or(self.begin);
                convert_column(query, i, ty.into(), at, self)?;
            }
        }
        let columns = left_query.columns.clone();
        let sort = self.sort_by_columns(tail.order, &columns)?;
        Ok(Query {
            with: Vec::new(),
            body: Body::Set {
                op,
                all,
                left: Box::new(left_query),
                right: Box::new(right_query),
            },
            columns,
            sort,
            limit: None,
            with_ties: false,
            offset: None,
            locks: Vec::new(),
        })
    }

    /// Binds an arm of a set operation in its own level. Untyped literals stay untyped.
    pub(super) fn arm(&mut self, arm: &SetExpr) -> Result<Query, DbError> {
        if let SetExpr::Query(query) = arm {
            let tail = parse_tail(query, start_offset(&**query, self.begin))?;
            if let Some(lock) = tail.locks.first() {
                return Err(DbError::postgres(
                    "0A000",
                    format!(
                        "{} is not allowed with UNION/INTERSECT/EXCEPT",
                        locks::clause_name(lock.strength)
                    ),
                ));
            }
            return self.query_with_untyped(query, &[], true);
        }
        self.in_level(Level::new(ExprContext::Targets), |this| {
            this.in_block(|this| this.body(arm, &QueryTail::none(), &[], true))
        })
    }

    /// Binds an `ORDER BY` that can reference only output columns.
    fn sort_by_columns(
        &mut self,
        order: &[ast::OrderByExpr],
        columns: &[OutputColumn],
    ) -> Result<Vec<SortKey>, DbError> {
        let mut sort = Vec::with_capacity(order.len());
        for key in order {
            let ast::OrderByExpr {
                expr,
                options,
                with_fill,
            } = key;
            let at = start_offset(expr, self.begin);
            reject_if(with_fill.is_some(), "WITH FILL", at)?;
            let target = match expr {
                ast::Expr::Identifier(name) => {
                    let name = ident(name);
                    match columns.iter().position(|c| *c.name == *name) {
                        Some(i) => i,
                        None => {
                            return error("42703", format!("column \"{name}\" does not exist"), at);
                        }
                    }
                }
                other => match self.column_position(other, columns.len(), "ORDER BY")? {
                    Some(i) => i,
                    None => {
                        return error(
                            "0A000",
                            "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
                            at,
                        );
                    }
                },
            };
            sort.push(self.sort_options(options, target, columns[target].ty, at)?);
        }
        Ok(sort)
    }

    /// Interprets an integer constant in `ORDER BY` or `GROUP BY` as a column position.
    pub(super) fn column_position(
        &self,
        tree: &ast::Expr,
        columns: usize,
        clause_name: &str,
    ) -> Result<Option<usize>, DbError> {
        let ast::Expr::Value(value) = tree else {
            return Ok(None);
        };
        let at = start_offset(tree, self.begin);
        match &value.value {
            ast::Value::Number(text, false) => match text.parse::<usize>() {
                Ok(n) if (1..=columns).contains(&n) => Ok(Some(n - 1)),
                Ok(_) => error(
                    "42P10",
                    format!("{clause_name} position {text} is not in select list"),
                    at,
                ),
                Err(_) => error(
                    "42601",
                    format!("non-integer constant in {clause_name}"),
                    at,
                ),
            },
            ast::Value::Placeholder(_) => Ok(None),
            _ => error(
                "42601",
                format!("non-integer constant in {clause_name}"),
                at,
            ),
        }
    }
}

/// Returns the columns, renamed by an alias's column list.
pub(super) fn apply_column_aliases(
    columns: &[OutputColumn],
    alias: &ast::TableAlias,
    at: usize,
) -> Result<Vec<OutputColumn>, DbError> {
    if alias.columns.len() > columns.len() {
        return Err(DbError::postgres(
            "42P10",
            format!(
                "table \"{}\" has {} columns available but {} columns specified",
                ident(&alias.name),
                columns.len(),
                alias.columns.len()
            ),
        ));
    }
    let mut out = columns.to_vec();
    for (column, ast::TableAliasColumnDef { name, data_type }) in out.iter_mut().zip(&alias.columns)
    {
        reject_if(data_type.is_some(), "a column definition list", at)?;
        column.name = Arc::from(ident(name));
    }
    Ok(out)
}

/// Returns the start offset of a column's expression in the leftmost arm of a query body.
pub(super) fn column_offset(body: &SetExpr, column: usize) -> Option<usize> {
    let node = match body {
        SetExpr::Select(select) => match select.projection.get(column)? {
            ast::SelectItem::UnnamedExpr(e) | ast::SelectItem::ExprWithAlias { expr: e, .. } => e,
            _ => return None,
        },
        SetExpr::Values(values) => values.rows.first()?.content.get(column)?,
        SetExpr::Query(query) => return column_offset(&query.body, column),
        SetExpr::SetOperation { left, .. } => return column_offset(left, column),
        _ => return None,
    };
    Some(start_offset(node, 0))
}

/// Coerces one column of a query to another type, in every arm.
///
/// # Errors
/// Fails if a literal is not a valid value of the type.
pub(super) fn convert_column(
    query: &mut Query,
    column: usize,
    ty: DeclaredType,
    at: usize,
    binder: &mut Binder<'_>,
) -> Result<(), DbError> {
    let from = query.columns[column].ty;
    if from == ty.ty {
        return Ok(());
    }
    let mut convert = |expr: &mut Expr| -> Result<(), DbError> {
        let typed = Typed::new(expr.clone(), from, at);
        if let Some(typed) = binder.coerce(typed, ty, Context::Implicit)? {
            *expr = typed.expr;
        }
        Ok(())
    };
    match &mut query.body {
        Body::Select(select) => {
            convert(&mut select.targets[column])?;
            select.target_types[column] = ty.ty;
        }
        Body::Values(rows) => {
            for row in rows {
                convert(&mut row[column])?;
            }
        }
        Body::Set { left, right, .. } => {
            convert_column(left, column, ty, at, binder)?;
            convert_column(right, column, ty, at, binder)?;
        }
    }
    query.columns[column].ty = ty.ty;
    for key in query.sort.iter_mut().filter(|k| k.target == column) {
        key.ty = ty.ty;
        key.by = binder.comparison(ty.ty);
    }
    Ok(())
}
