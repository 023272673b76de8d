//! Binds `WITH` clauses, including recursive and data-modifying common table expressions.

use std::ops::ControlFlow;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, PostgresVersion};
use sqlparser::ast::{self, SetExpr, SetOperator, SetQuantifier, Visit, Visitor, visit_relations};

use super::names::{ExprContext, Level};
use super::query::{apply_column_aliases, convert_column, parse_tail};
use super::references::Clause;
use super::{Binder, BoundStatement, CteList, CteSource, VisibleCte, error, ident, reject_if};
use crate::plan::expr::{Expr, Volatility};
use crate::plan::query::{Cte, CteBody, Query};
use crate::plan::types::Type;
use crate::plan::types::coerce::common_type;
use crate::plan::{PlanKind, walk};

impl<'c> Binder<'c> {
    /// Binds the common table expressions of a `WITH` clause and returns those that are
    /// materialized.
    pub(super) fn ctes(
        &mut self,
        with: Option<&ast::With>,
        whole: &ast::Query,
    ) -> Result<CteList, DbError> {
        let Some(ast::With {
            with_token: _,
            recursive,
            cte_tables,
        }) = with
        else {
            return Ok(Vec::new());
        };
        self.references.enter(Clause::With);
        let mut list = Vec::new();
        for (i, cte) in cte_tables.iter().enumerate() {
            // Finding the references to a name reads the whole statement.
            interrupt::charge(self.statement_text().len() * 16);
            let name = ident(&cte.alias.name);
            let at = crate::parse::tokens::start_of(cte.alias.name.span);
            if cte_tables[..i].iter().any(|c| ident(&c.alias.name) == name) {
                return error(
                    "42712",
                    format!("WITH query name \"{name}\" specified more than once"),
                    at,
                );
            }
            let mut later = cte_tables[i + 1..].iter().map(|c| ident(&c.alias.name));
            let refers_ahead = *recursive && later.any(|n| count_references(&*cte.query, &n) > 0);
            reject_if(refers_ahead, "a reference to a later WITH query", at)?;
            if let Some(cte) = self.cte(cte, &name, *recursive, whole)? {
                list.push(cte);
            }
        }
        self.references.enter(Clause::From);
        Ok(list)
    }

    fn cte(
        &mut self,
        cte: &ast::Cte,
        name: &str,
        recursive: bool,
        whole: &ast::Query,
    ) -> Result<Option<Cte>, DbError> {
        let ast::Cte {
            alias,
            query,
            from,
            materialized,
            closing_paren_token: _,
        } = cte;
        let at = crate::parse::tokens::start_of(alias.name.span);
        reject_if(from.is_some(), "FROM in WITH", at)?;
        reject_if(alias.at.is_some(), "AT in an alias", at)?;
        if matches!(*query.body, SetExpr::Merge(_)) && !self.is_at_least(PostgresVersion::V17) {
            return error("0A000", "MERGE not supported in WITH query", at);
        }
        if let SetExpr::Insert(tree)
        | SetExpr::Update(tree)
        | SetExpr::Delete(tree)
        | SetExpr::Merge(tree) = &*query.body
        {
            if self.levels.len() > 1 {
                return error(
                    "0A000",
                    "WITH clause containing a data-modifying statement must be at the top level",
                    at,
                );
            }
            if recursive
                && self.catalog.relation(None, name).is_none()
                && refers_to_outer(&**query, name)
            {
                let message = format!(
                    "recursive query \"{name}\" must not contain data-modifying statements"
                );
                return error("42P19", message, at);
            }
            return self
                .in_block(|this| this.write_cte(name, tree, query, alias))
                .map(Some);
        }
        if recursive && count_references(query, name) > 0 {
            return self
                .in_block(|this| this.recursive_cte(name, query, alias))
                .map(Some);
        }
        // The server inlines a CTE that is referenced once and has no side effects.
        let reads = self.correlated_cte_reads;
        let bound = self.query(query, &[])?;
        let is_correlated = self.is_correlated(&bound, reads);
        let plain = is_inlinable(&bound);
        let uses = count_references(whole, name);
        let inline = match materialized {
            Some(ast::CteAsMaterialized::Materialized) => false,
            Some(ast::CteAsMaterialized::NotMaterialized) => plain,
            None => plain && uses <= 1,
        };
        let columns = apply_column_aliases(&bound.columns, alias, at)?;
        if inline || uses == 0 {
            self.references.mark_unplanned();
        }
        if inline {
            self.ctes.push(VisibleCte {
                name: name.into(),
                columns,
                source: CteSource::Inline {
                    query: query.clone(),
                    ctes: self.ctes.len(),
                    levels: self.levels.len(),
                },
                is_correlated: false,
            });
            return Ok(None);
        }
        let id = self.next_cte();
        self.ctes.push(VisibleCte {
            name: name.into(),
            columns: columns.clone(),
            source: CteSource::Materialized(id),
            is_correlated,
        });
        Ok(Some(Cte {
            id,
            name: name.into(),
            body: CteBody::Query(Box::new(bound)),
            columns,
        }))
    }

    /// Returns whether the rows of a query can depend on an outer query, directly or through a CTE.
    /// `reads` is the value that `correlated_cte_reads` had before the query was bound.
    pub(super) fn is_correlated(&self, query: &Query, reads: u32) -> bool {
        self.correlated_cte_reads != reads || walk::max_outer_level(query) > 0
    }

    fn write_cte(
        &mut self,
        name: &str,
        tree: &ast::Statement,
        query: &ast::Query,
        alias: &ast::TableAlias,
    ) -> Result<Cte, DbError> {
        let at = crate::parse::tokens::start_of(alias.name.span);
        let (write, columns) = self.with_ctes(|this| {
            let inner = this.in_level(Level::new(ExprContext::Targets), |this| {
                this.ctes(query.with.as_ref(), query)
            })?;
            reject_if(!inner.is_empty(), "WITH inside a data-modifying WITH", at)?;
            let (write, columns, _) = this.write(tree, Vec::new())?;
            Ok((write, columns))
        })?;
        let columns = apply_column_aliases(&columns, alias, at)?;
        let id = self.next_cte();
        self.ctes.push(VisibleCte {
            name: name.into(),
            columns: columns.clone(),
            source: CteSource::Materialized(id),
            is_correlated: false,
        });
        Ok(Cte {
            id,
            name: name.into(),
            body: CteBody::Write(Box::new(write)),
            columns,
        })
    }

    fn recursive_cte(
        &mut self,
        name: &str,
        query: &ast::Query,
        alias: &ast::TableAlias,
    ) -> Result<Cte, DbError> {
        let at = crate::parse::tokens::start_of(alias.name.span);
        let SetExpr::SetOperation {
            left,
            op: SetOperator::Union,
            set_quantifier,
            right,
        } = &*query.body
        else {
            // The reference may be to an inner query of the same name.
            let is_nested = query.with.is_some() || matches!(*query.body, SetExpr::Query(_));
            reject_if(is_nested, "this form of a recursive query", at)?;
            return error(
                "42P19",
                format!(
                    "recursive query \"{name}\" does not have the form non-recursive-term UNION [ALL] recursive-term"
                ),
                at,
            );
        };
        let tail = parse_tail(query, at)?;
        let plain = query.with.is_none()
            && tail.order.is_empty()
            && tail.limit.is_none()
            && tail.offset.is_none()
            && tail.locks.is_empty();
        reject_if(!plain, "clauses around a recursive query", at)?;
        if refers_to_outer(&**left, name) {
            let message = format!(
                "recursive reference to query \"{name}\" must not appear within its non-recursive term"
            );
            return error("42P19", message, at);
        }
        let reads = self.correlated_cte_reads;
        let mut first = self.arm(left)?;
        for i in 0..first.columns.len() {
            if first.columns[i].ty == Type::Unknown {
                convert_column(&mut first, i, Type::Text.into(), at, self)?;
            }
        }
        let columns = apply_column_aliases(&first.columns, alias, at)?;
        let id = self.next_cte();
        self.ctes.push(VisibleCte {
            name: name.into(),
            columns: columns.clone(),
            source: CteSource::Materialized(id),
            is_correlated: false,
        });
        let mut next = self.arm(right)?;
        super::recursion::check_term(&mut next, id, name, at)?;
        let is_correlated = self.is_correlated(&first, reads) || self.is_correlated(&next, reads);
        if let Some(visible) = self.ctes.last_mut() {
            visible.is_correlated = is_correlated;
        }
        if next.columns.len() != columns.len() {
            return error(
                "42601",
                "each UNION query must have the same number of columns",
                at,
            );
        }
        for (i, column) in columns.iter().enumerate() {
            let ty = next.columns[i].ty;
            // The common type must be that of the non-recursive term. A `varchar` would lose its
            // length modifier, which is not tracked here.
            if ty != column.ty && common_type(&[column.ty, ty]) == Ok(column.ty) {
                let has_length = column.ty == Type::Varchar && ty != Type::Unknown;
                reject_if(
                    has_length,
                    "a recursive query over varchar and another type",
                    at,
                )?;
                convert_column(&mut next, i, column.ty.into(), at, self)?;
            } else if ty != column.ty {
                return error(
                    "42804",
                    format!(
                        "recursive query \"{name}\" column {} has type {} in non-recursive term but type {} overall",
                        i + 1,
                        self.type_name(column.ty),
                        self.type_name(ty)
                    ),
                    at,
                );
            }
            if *set_quantifier != SetQuantifier::All {
                super::select::require_equality(column.ty, at)?;
            }
            if let Some(declared) = first.column_modifier(i)
                && next.computes_column(i)
                && next.column_modifier(i) != Some(declared)
            {
                let message = format!(
                    "recursive query \"{name}\" column {} has type {}{declared} in non-recursive term but type {1} overall",
                    i + 1,
                    self.type_name(column.ty),
                );
                return error("42804", message, at);
            }
        }
        Ok(Cte {
            id,
            name: name.into(),
            body: CteBody::Recursive {
                first: Box::new(first),
                next: Box::new(next),
                all: *set_quantifier == SetQuantifier::All,
            },
            columns,
        })
    }

    /// Binds a top-level `WITH .. INSERT / UPDATE / DELETE`.
    pub(super) fn write_with_ctes(
        &mut self,
        query: &ast::Query,
    ) -> Result<Option<BoundStatement>, DbError> {
        let (SetExpr::Insert(tree)
        | SetExpr::Update(tree)
        | SetExpr::Delete(tree)
        | SetExpr::Merge(tree)) = &*query.body
        else {
            return Ok(None);
        };
        let tail = parse_tail(query, self.begin)?;
        let bare = tail.order.is_empty()
            && tail.limit.is_none()
            && tail.offset.is_none()
            && tail.locks.is_empty();
        reject_if(
            !bare,
            "clauses after a data-modifying statement",
            self.begin,
        )?;
        if matches!(*query.body, SetExpr::Merge(_))
            && query.with.as_ref().is_some_and(|w| w.recursive)
        {
            let message = "WITH RECURSIVE is not supported for MERGE statement";
            return Err(DbError::postgres("42601", message));
        }
        self.with_ctes(|this| {
            // The WITH clause belongs to the statement's own query level.
            let with = this.in_level(Level::new(ExprContext::Targets), |this| {
                this.ctes(query.with.as_ref(), query)
            })?;
            let (write, columns, tag) = this.write(tree, with)?;
            Ok(Some((PlanKind::Write(Box::new(write)), columns, tag)))
        })
    }
}

/// Returns whether a query may be inlined: it has no locking clauses and no volatile functions.
fn is_inlinable(query: &Query) -> bool {
    let mut plain = query.locks.is_empty();
    walk::query(&mut query.clone(), 0, &mut |e, _| {
        if let Expr::Routine { routine, .. } = e {
            plain &= routine.volatility != Volatility::Volatile;
        }
        if let Expr::Host { function, .. } = e {
            plain &= function.volatility() != Volatility::Volatile;
        }
        true
    });
    plain
}

/// Counts the references to a relation with the given unqualified name in a query.
fn count_references(query: &impl Visit, name: &str) -> usize {
    let mut count = 0;
    let _ = visit_relations(query, |relation| {
        if let [part] = relation.0.as_slice()
            && part.as_ident().is_some_and(|i| ident(i) == name)
        {
            count += 1;
        }
        ControlFlow::<()>::Continue(())
    });
    count
}

/// Returns whether a query names a relation that none of its own `WITH` clauses defines.
fn refers_to_outer(query: &impl Visit, name: &str) -> bool {
    struct Definitions<'n>(&'n str);
    impl Visitor for Definitions<'_> {
        type Break = ();

        fn pre_visit_query(&mut self, query: &ast::Query) -> ControlFlow<()> {
            let mut ctes = query.with.iter().flat_map(|with| &with.cte_tables);
            if ctes.any(|cte| ident(&cte.alias.name) == self.0) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        }
    }
    count_references(query, name) > 0 && query.visit(&mut Definitions(name)).is_continue()
}
