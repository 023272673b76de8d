//! Binds scalar and row comparisons, `IN`, `ANY` and `ALL`.

use rowlock_model::{DbError, Dialect, Value};

use super::rules::{self, TypedExpr};
use super::{Binder, Clause};
use crate::errors;
use crate::functions::{Function, temporal, zone};
use crate::parse::ast::{self, Node, NodeKind};
use crate::plan::expr::{CallSite, Compare, Comparison, Expr};
use crate::plan::query::{Kind, SubPlan, SubqueryKind, Ty};
use crate::plan::walk;
use crate::types::Affinity;

/// Returns an operand of a comparison. A string that is compared with JSON is a JSON string, even
/// if it looks like a document.
fn operand(typed: TypedExpr, by: Comparison) -> Expr {
    match (by, typed.ty.kind) {
        (Comparison::Json, Kind::Text) => Expr::Call {
            function: Function::JsonQuote,
            args: vec![typed.expr],
            at: CallSite(None),
        },
        _ => typed.expr,
    }
}

impl Binder<'_> {
    pub(super) fn comparison(&self, left: &TypedExpr, right: &TypedExpr) -> Comparison {
        rules::comparison(&left.ty, &right.ty, self.dialect)
    }

    /// Binds the fields of a row constructor. Any other expression is treated as a single field.
    pub(super) fn row_fields(&mut self, node: &Node) -> Result<Vec<TypedExpr>, DbError> {
        match &node.kind {
            NodeKind::Row(items) => items.iter().map(|item| self.expr(item)).collect(),
            _ => Ok(vec![self.expr(node)?]),
        }
    }

    fn wrong_column_count(&self, expected: usize, at: usize) -> DbError {
        errors::for_dialect(
            self.dialect,
            1241,
            "21000",
            format!("Operand should contain {expected} column(s)"),
            "row value misused",
        )
        .at(at)
    }

    pub(super) fn compare(
        &mut self,
        op: Compare,
        left: &Node,
        right: &Node,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        if let (NodeKind::Row(_), NodeKind::Subquery(_)) = (&left.kind, &right.kind) {
            return errors::unsupported("comparing a row with a subquery", at);
        }
        if matches!(left.kind, NodeKind::Row(_)) || matches!(right.kind, NodeKind::Row(_)) {
            let left = self.row_fields(left)?;
            let right = self.row_fields(right)?;
            if left.len() != right.len() {
                return Err(self.wrong_column_count(left.len(), at));
            }
            let fields = left
                .into_iter()
                .zip(right)
                .map(|(l, r)| {
                    let by = self.comparison(&l, &r);
                    (l.expr, r.expr, by)
                })
                .collect();
            return Ok(self.predicate(Expr::CompareRows { op, fields }, at));
        }
        let left = self.expr(left)?;
        let right = self.expr(right)?;
        self.check_date(&left, &right)?;
        self.check_date(&right, &left)?;
        Ok(self.predicate(self.comparison_expr(op, left, right), at))
    }

    /// Rejects comparing a date with a string literal that is not a valid date, as MySQL does.
    fn check_date(&self, date: &TypedExpr, text: &TypedExpr) -> Result<(), DbError> {
        let word = match date.ty.kind {
            Kind::Date => "DATE",
            Kind::DateTime(_) => "DATETIME",
            _ => return Ok(()),
        };
        if let (Dialect::MySql, Expr::Const(Value::Text(literal))) = (self.dialect, &text.expr)
            && temporal::parse_datetime(literal).is_none()
        {
            zone::reject_suffix(&Value::Text(literal.clone()))
                .map_err(|error| error.at(text.at))?;
            let message = format!("Incorrect {word} value: '{literal}'");
            return Err(errors::mysql(1525, "HY000", message).at(text.at));
        }
        Ok(())
    }

    pub(super) fn comparison_expr(&self, op: Compare, left: TypedExpr, right: TypedExpr) -> Expr {
        let is_number = |ty: &Ty| {
            matches!(
                ty.kind,
                Kind::Int | Kind::Unsigned | Kind::Decimal(_) | Kind::Double
            )
        };
        let (left, right) = match (is_number(&left.ty), is_number(&right.ty)) {
            (true, false) => (left, self.in_numeric_context(right)),
            (false, true) => (self.in_numeric_context(left), right),
            _ => (left, right),
        };
        let by = self.comparison(&left, &right);
        Expr::Compare {
            op,
            by,
            sides: Box::new((operand(left, by), operand(right, by))),
        }
    }

    pub(super) fn in_list(
        &mut self,
        expr: &Node,
        items: &[Node],
        negated: bool,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        if let NodeKind::Row(_) = &expr.kind {
            if self.is_sqlite() {
                return Err(self.wrong_column_count(1, at));
            }
            let left = self.row_fields(expr)?;
            let mut lists = Vec::new();
            for item in items {
                let fields = self.row_fields(item)?;
                if fields.len() != left.len() {
                    return Err(self.wrong_column_count(left.len(), item.at));
                }
                let pairs = left.iter().zip(fields);
                lists.push(
                    pairs
                        .map(|(l, r)| {
                            let by = self.comparison(l, &r);
                            (r.expr, by)
                        })
                        .collect(),
                );
            }
            let found = Expr::InRowList {
                left: left.into_iter().map(|field| field.expr).collect(),
                items: lists,
                negated,
            };
            return Ok(self.predicate(found, at));
        }
        let left = self.expr(expr)?;
        let mut list = Vec::new();
        for item in items {
            let mut item = self.expr(item)?;
            if left.ty.kind == Kind::Int || left.ty.kind == Kind::Unsigned {
                item = self.in_numeric_context(item);
            }
            let by = if self.is_sqlite() {
                // The left operand's affinity applies to both sides ("Expressions", section 10).
                let affinity = left.ty.affinity.filter(|a| *a != Affinity::Blob);
                Comparison::StorageClass {
                    left: affinity,
                    right: affinity,
                    collation: left.ty.collation,
                }
            } else {
                self.comparison(&left, &item)
            };
            list.push((operand(item, by), by));
        }
        let found = Expr::InList {
            expr: Box::new(left.expr),
            items: list,
            negated,
        };
        Ok(self.predicate(found, at))
    }

    pub(super) fn quantified(
        &mut self,
        op: Compare,
        all: bool,
        left: &Node,
        query: &ast::Query,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let fields = self.row_fields(left)?;
        let plan = self.subplan(query, SubqueryKind::Rows, fields.len())?;
        let columns = plan.query.columns.clone();
        let left = fields
            .into_iter()
            .zip(&columns)
            .map(|(field, column)| {
                let by = rules::comparison(&field.ty, &column.ty, self.dialect);
                (field.expr, by)
            })
            .collect();
        let any = Expr::Quantified {
            op,
            all,
            left,
            plan: Box::new(plan),
        };
        Ok(self.predicate(any, at))
    }

    /// Binds a subquery that must return `width` columns, or any number if `width` is 0.
    pub(super) fn subplan(
        &mut self,
        query: &ast::Query,
        kind: SubqueryKind,
        width: usize,
    ) -> Result<SubPlan, DbError> {
        let id = self.next_subplan();
        let before = std::mem::replace(&mut self.clause, Clause::Fields);
        let bound = self.query(query);
        self.clause = before;
        let mut bound = bound?;
        walk::reserve_subquery_copies(&mut bound)?;
        if width > 0 && bound.columns.len() != width {
            let got = bound.columns.len();
            return Err(errors::for_dialect(
                self.dialect,
                1241,
                "21000",
                format!("Operand should contain {width} column(s)"),
                format!("sub-select returns {got} columns - expected {width}"),
            )
            .at(query.at));
        }
        self.hoist_const_table(&bound, kind);
        let once = !walk::is_correlated_or_volatile(&bound);
        Ok(SubPlan {
            id,
            query: bound,
            kind,
            uncorrelated: once,
            in_write: self.in_write,
        })
    }
}
