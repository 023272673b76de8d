//! Binds scalar expressions: dispatches on the kind of expression, and binds casts, operators,
//! `CASE` and subqueries.

use std::borrow::Cow;

use rowlock_model::{DbError, Value};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{self, BinaryOperator, UnaryOperator};

use super::{Binder, Typed, constant, end_offset, error, reject_if, start_offset, unsupported};
use crate::nesting::levels_of;
use crate::plan::expr::function::Side;
use crate::plan::expr::{Expr, Function};
use crate::plan::query::{SubPlan, SubqueryKind};
use crate::plan::types::coerce::Context;
use crate::plan::types::{DeclaredType, Type, input};
use crate::plan::walk;

impl Binder<'_> {
    /// Binds an expression of any type.
    pub(super) fn expr(&mut self, tree: &ast::Expr) -> Result<Typed, DbError> {
        let mut typed = self.deeper(levels_of(tree), |this| this.expr_node(tree))?;
        // Constructs such as `BETWEEN` repeat an operand, so nesting them doubles the plan.
        typed.reserve_copies(2)?;
        super::datatype::check_complexity(typed.ty, typed.at)?;
        self.depend_on_casts(typed.ty);
        Ok(typed)
    }

    fn expr_node(&mut self, tree: &ast::Expr) -> Result<Typed, DbError> {
        let at = start_offset(tree, self.begin);
        match tree {
            ast::Expr::Identifier(name) => match self.column(name) {
                Ok(typed) => Ok(typed),
                Err(error) => self.identifier_function(name).ok_or(error),
            },
            ast::Expr::CompoundIdentifier(parts) => self.qualified_column(parts),
            ast::Expr::QualifiedWildcard(name, _) => self.starred_variable(name),
            ast::Expr::Nested(inner) => self.expr(inner),
            ast::Expr::Value(value) => self.literal(value),
            ast::Expr::Prefixed { prefix, .. } => {
                unsupported(format!("a literal with prefix {prefix}"), at)
            }
            ast::Expr::TypedString(typed) => self.typed_string(typed),
            ast::Expr::Interval(interval) => self.interval(interval, at),
            _ if let Some(items) = row_items(tree) => self.row_constructor(&items, at),
            ast::Expr::Function(function) => self.function(function),
            ast::Expr::UnaryOp { op, expr } => self.unary(*op, expr, at),
            ast::Expr::BinaryOp { left, op, right } => self.binary(left, op, right, at),
            ast::Expr::IsNull(inner) => self.is_null(inner, false),
            ast::Expr::IsNotNull(inner) => self.is_null(inner, true),
            ast::Expr::IsTrue(inner) => self.is_bool(inner, true, false, at),
            ast::Expr::IsNotTrue(inner) => self.is_bool(inner, true, true, at),
            ast::Expr::IsFalse(inner) => self.is_bool(inner, false, false, at),
            ast::Expr::IsNotFalse(inner) => self.is_bool(inner, false, true, at),
            ast::Expr::IsUnknown(inner) => self.is_unknown(inner, false, at),
            ast::Expr::IsNotUnknown(inner) => self.is_unknown(inner, true, at),
            ast::Expr::IsDistinctFrom(left, right) => self.is_distinct(left, right, true, at),
            ast::Expr::IsNotDistinctFrom(left, right) => self.is_distinct(left, right, false, at),
            ast::Expr::In {
                expr,
                target,
                negated,
                global,
            } => {
                reject_if(*global, "GLOBAL IN", at)?;
                self.in_target(expr, target, *negated, at)
            }
            ast::Expr::Between {
                expr,
                negated,
                low,
                high,
            } => self.between(expr, *negated, low, high, at),
            ast::Expr::Like {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            } => {
                reject_if(*any, "LIKE ANY", at)?;
                self.like(expr, pattern, escape_char.as_deref(), (false, *negated), at)
            }
            ast::Expr::ILike {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            } => {
                reject_if(*any, "ILIKE ANY", at)?;
                self.like(expr, pattern, escape_char.as_deref(), (true, *negated), at)
            }
            ast::Expr::AnyOp {
                left,
                compare_op,
                right,
                is_some: _,
            } => self.quantified(left, compare_op, right, false, at),
            ast::Expr::AllOp {
                left,
                compare_op,
                right,
            } => self.quantified(left, compare_op, right, true, at),
            ast::Expr::Cast {
                kind,
                expr,
                data_type,
                format,
            } => {
                reject_if(format.is_some(), "CAST .. FORMAT", at)?;
                let plain = matches!(kind, ast::CastKind::Cast | ast::CastKind::DoubleColon);
                reject_if(!plain, "TRY_CAST", at)?;
                let operator = match kind {
                    ast::CastKind::DoubleColon => self.cast_offset(expr, at),
                    _ => at,
                };
                self.cast(expr, data_type, at, operator)
            }
            ast::Expr::AtTimeZone { .. }
            | ast::Expr::Extract { .. }
            | ast::Expr::Ceil { .. }
            | ast::Expr::Floor { .. }
            | ast::Expr::Overlay { .. }
            | ast::Expr::Position { .. }
            | ast::Expr::Substring { .. }
            | ast::Expr::Trim { .. } => self.keyword_call(tree, at),
            ast::Expr::Case {
                case_token: _,
                end_token: _,
                operand,
                conditions,
                else_result,
            } => self.case(operand.as_deref(), conditions, else_result.as_deref(), at),
            ast::Expr::Exists { subquery, negated } => self.exists(subquery, *negated, at),
            ast::Expr::Subquery(query) => self.scalar_subquery(query, self.parenthesis_before(at)),
            ast::Expr::Array(array) => self.array(array, at),
            ast::Expr::CompoundFieldAccess { root, access_chain } => {
                self.indirection(root, access_chain, at)
            }
            ast::Expr::Collate { expr, collation } => self.collate(expr, collation, at),
            other => unsupported(describe_node(other), at),
        }
    }

    /// Binds a function call that has its own syntax, such as `EXTRACT(field FROM value)`.
    fn keyword_call(&mut self, tree: &ast::Expr, at: usize) -> Result<Typed, DbError> {
        match tree {
            ast::Expr::AtTimeZone {
                timestamp,
                time_zone,
            } => {
                let zone = self.expr(time_zone)?;
                let value = self.expr(timestamp)?;
                self.call("timezone", vec![zone, value], at)
            }
            ast::Expr::Extract {
                field,
                syntax: _,
                expr,
            } => {
                let field = field.to_string().to_ascii_lowercase();
                let field = constant(Value::text(field.trim_matches('\'')), Type::Text, at);
                let value = self.expr(expr)?;
                self.call("extract", vec![field, value], at)
            }
            ast::Expr::Ceil { expr, field } | ast::Expr::Floor { expr, field } => {
                let plain = matches!(
                    field,
                    ast::CeilFloorKind::DateTimeField(ast::DateTimeField::NoDateTime)
                );
                reject_if(!plain, "CEIL and FLOOR TO", at)?;
                let name = if matches!(tree, ast::Expr::Ceil { .. }) {
                    "ceil"
                } else {
                    "floor"
                };
                self.unary_call(name, expr, at)
            }
            ast::Expr::Overlay {
                expr,
                overlay_what,
                overlay_from,
                overlay_for,
            } => {
                let mut args = Vec::new();
                for arg in [expr, overlay_what, overlay_from]
                    .into_iter()
                    .chain(overlay_for)
                {
                    args.push(self.expr(arg)?);
                }
                self.overlay(args, at)
            }
            ast::Expr::Position { expr, r#in } => {
                let part = self.expr(expr)?;
                let whole = self.expr(r#in)?;
                self.call("position", vec![whole, part], at)
            }
            ast::Expr::Substring {
                expr,
                substring_from,
                substring_for,
                special: _,
                shorthand,
            } => self.substring(
                expr,
                substring_from.as_deref(),
                substring_for.as_deref(),
                *shorthand,
                at,
            ),
            ast::Expr::Trim {
                trim_where,
                trim_what,
                expr,
                trim_characters,
            } => {
                reject_if(trim_characters.is_some(), "TRIM with a list", at)?;
                self.trim(*trim_where, trim_what.as_deref(), expr, at)
            }
            other => unsupported(describe_node(other), at),
        }
    }

    /// Binds `OVERLAY(.. PLACING ..)`, which the server's grammar turns into a call of
    /// `pg_catalog.overlay`.
    fn overlay(&mut self, args: Vec<Typed>, at: usize) -> Result<Typed, DbError> {
        let has_namesake = !self.catalog.routines(None, "overlay").is_empty();
        reject_if(has_namesake, "OVERLAY beside a function of that name", at)?;
        let types = Vec::from_iter(args.iter().map(|arg| self.type_name(arg.ty)));
        match self.call("overlay", args, at) {
            Err(failure) if &*failure.code == "42883" => {
                let types = types.join(", ");
                let message = format!("function pg_catalog.overlay({types}) does not exist");
                error("42883", message, at)
            }
            result => result,
        }
    }

    /// Binds `EXISTS` and `NOT EXISTS`.
    fn exists(
        &mut self,
        subquery: &ast::Query,
        negated: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let outer = std::mem::replace(&mut self.exists_depth, self.levels.len() + 1);
        let plan = self.subplan(subquery, SubqueryKind::Exists);
        self.exists_depth = outer;
        let exists = Expr::Exists(Box::new(plan?));
        let expr = if negated {
            Expr::Not(Box::new(exists))
        } else {
            exists
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    /// Binds `COLLATE`. Only collations that sort like `C` are supported.
    fn collate(
        &mut self,
        expr: &ast::Expr,
        collation: &ast::ObjectName,
        at: usize,
    ) -> Result<Typed, DbError> {
        let (schema, name) = self.split_name(collation, at)?;
        let plain = matches!(schema.as_deref(), None | Some("pg_catalog"))
            && matches!(&*name, "C" | "POSIX" | "default");
        reject_if(!plain, "collations other than C", at)?;
        self.expr(expr)
    }

    /// Applies an explicit cast.
    pub(super) fn explicit_cast(
        &mut self,
        typed: Typed,
        target: DeclaredType,
    ) -> Result<Typed, DbError> {
        let ty = typed.ty;
        let at = typed.at;
        match self.coerce(typed, target, Context::Explicit)? {
            Some(typed) => Ok(typed),
            None => error(
                "42846",
                format!(
                    "cannot cast type {} to {}",
                    self.type_name(ty),
                    self.type_name(target.ty)
                ),
                at,
            ),
        }
    }

    /// Returns the byte offset of the `::` that follows an expression.
    fn cast_offset(&self, inner: &ast::Expr, at: usize) -> usize {
        let mut earlier = 0;
        let mut tree = inner;
        while let ast::Expr::Cast {
            kind: ast::CastKind::DoubleColon,
            expr,
            ..
        } = tree
        {
            earlier += 1;
            tree = expr;
        }
        let from = end_offset(tree, at);
        let rest = self.text.get(from..).unwrap_or_default();
        let found = rest.match_indices("::").nth(earlier);
        found.map_or(at, |(i, _)| from + i)
    }

    /// Binds a cast that starts at offset `at`. `operator` is the offset of its `::` or `CAST`
    /// keyword.
    fn cast(
        &mut self,
        inner: &ast::Expr,
        ty: &ast::DataType,
        at: usize,
        operator: usize,
    ) -> Result<Typed, DbError> {
        let named = self.text.get(operator..).unwrap_or_default();
        let named = named.strip_prefix("::").map_or(operator, |rest| {
            operator + 2 + rest.len() - rest.trim_start().len()
        });
        let declared = self.data_type(ty, named)?;
        if let Type::Row(row) | Type::Array(&Type::Row(row)) = declared.ty {
            self.cast_row_types.extend(self.catalog.row_type_owner(row));
        }
        // Parse a numeric literal directly as a float, so that any magnitude is accepted.
        if let (ast::Expr::Value(value), Type::Float4 | Type::Float8) = (inner, declared.ty)
            && let ast::Value::Number(text, false) = &value.value
        {
            let value = input::parse(text, declared.ty).map_err(|e| e.at(at))?;
            return Ok(constant(value, declared.ty, at));
        }
        if let (ast::Expr::Array(array), Type::Vector(Type::Oid)) = (inner, declared.ty) {
            return self.oid_vector(&array.elem, at);
        }
        // In `ARRAY[..]::t[]`, the cast determines the element type.
        if let (ast::Expr::Array(array), Type::Array(element)) = (inner, declared.ty) {
            let mut items = Vec::with_capacity(array.elem.len());
            for item in &array.elem {
                let typed = self.expr(item)?;
                let target = DeclaredType {
                    ty: *element,
                    modifier: declared.modifier,
                };
                items.push(self.explicit_cast(typed, target)?.expr);
            }
            return Ok(Typed::new(Expr::Array(items), declared.ty, at));
        }
        let mut typed = self.expr(inner)?;
        self.resolve_param_type(&mut typed);
        let at = typed.at;
        let from = typed.ty;
        match self.coerce(typed, declared, Context::Explicit)? {
            Some(typed) => Ok(Typed { at, ..typed }),
            None => error(
                "42846",
                format!(
                    "cannot cast type {} to {}",
                    self.type_name(from),
                    self.type_name(declared.ty)
                ),
                operator,
            ),
        }
    }

    fn unary(&mut self, op: UnaryOperator, inner: &ast::Expr, at: usize) -> Result<Typed, DbError> {
        let operand = |this: &mut Self| {
            let typed = this.expr(inner)?;
            super::carried::reject(format_args!("the operator {op}"), [typed.ty], at)
                .map(|()| typed)
        };
        match op {
            UnaryOperator::Not => {
                let typed = operand(self)?;
                let expr = self.condition(typed, "NOT")?;
                Ok(Typed::new(Expr::Not(Box::new(expr)), Type::Bool, at))
            }
            UnaryOperator::Minus => {
                // The sign is part of a numeric literal: -9223372036854775808 is a bigint.
                if let ast::Expr::Value(value) = inner
                    && let ast::Value::Number(text, false) = &value.value
                {
                    return self.number(&format!("-{text}"), at);
                }
                let typed = operand(self)?;
                self.negate(typed, at)
            }
            UnaryOperator::Plus => {
                let typed = operand(self)?;
                match typed.ty {
                    Type::Int2
                    | Type::Int4
                    | Type::Int8
                    | Type::Numeric
                    | Type::Float4
                    | Type::Float8 => Ok(typed),
                    Type::Unknown => self.require_type(typed, Type::Float8, "+"),
                    ty => error(
                        "42883",
                        format!("operator does not exist: + {}", self.type_name(ty)),
                        at,
                    ),
                }
            }
            UnaryOperator::BitwiseNot => {
                let typed = operand(self)?;
                match typed.ty {
                    Type::Int2 | Type::Int4 | Type::Int8 => {
                        let expr = Expr::Call {
                            function: Function::BitNot(typed.ty),
                            args: vec![typed.expr],
                        };
                        Ok(Typed::new(expr, typed.ty, at))
                    }
                    _ => unsupported("this operand of ~", at),
                }
            }
            _ => unsupported(format!("the operator {op}"), at),
        }
    }

    fn binary(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        at: usize,
    ) -> Result<Typed, DbError> {
        match op {
            BinaryOperator::And | BinaryOperator::Or => {
                return self.and_or(left, op, right, at);
            }
            _ => {}
        }
        if let BinaryOperator::Custom(symbol) = op {
            let error_at = self.operator_offset(&[symbol], left, right);
            let left = self.expr(left)?;
            let right = self.expr(right)?;
            return self.operator(symbol, left, right, error_at);
        }
        if let BinaryOperator::PGCustomBinaryOperator(name) = op
            && let [schema @ .., symbol] = &name[..]
            && schema.iter().all(|s| s.eq_ignore_ascii_case("pg_catalog"))
        {
            let symbol = if symbol == "!=" { "<>" } else { symbol };
            let left = self.expr(left)?;
            let right = self.expr(right)?;
            // The server would choose the case-sensitive operator of `text`.
            if !schema.is_empty() && (left.ty == Type::Citext || right.ty == Type::Citext) {
                return unsupported("an operator of pg_catalog on a citext value", at);
            }
            return self.operator(symbol, left, right, at);
        }
        let Some(symbol) = symbol(op) else {
            return unsupported(format!("the operator {op}"), at);
        };
        let error_at = self.operator_offset(&spellings(symbol), left, right);
        if let Some(compare) = super::operator::parse_comparison(symbol)
            && (is_row(left) || is_row(right))
        {
            return self.compare_rows(left, compare, right, error_at);
        }
        let left = self.expr(left)?;
        let right = self.expr(right)?;
        self.operator(symbol, left, right, error_at)
    }

    /// Binds AND or OR, flattening nested occurrences.
    fn and_or(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        at: usize,
    ) -> Result<Typed, DbError> {
        let and = *op == BinaryOperator::And;
        let operator = if and { "AND" } else { "OR" };
        let mut parts = Vec::new();
        for side in [left, right] {
            let typed = self.expr(side)?;
            match (self.condition(typed, operator)?, and) {
                (Expr::And(inner), true) | (Expr::Or(inner), false) => parts.extend(inner),
                (expr, _) => parts.push(expr),
            }
        }
        let expr = if and {
            Expr::And(parts)
        } else {
            Expr::Or(parts)
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    /// Returns the byte offset of an operator: the last of its `spellings` before the right
    /// operand. The syntax tree records neither operator positions nor, for some nodes, the end of
    /// the left operand.
    pub(super) fn operator_offset(
        &self,
        spellings: &[&str],
        left: &ast::Expr,
        right: &ast::Expr,
    ) -> usize {
        let from = start_offset(left, self.begin);
        let to = start_offset(right, self.text.len()).max(from);
        let between = self
            .text
            .get(from..to)
            .unwrap_or_default()
            .to_ascii_lowercase();
        let found = spellings.iter().filter_map(|s| between.rfind(s)).max();
        found.map_or(from, |i| from + i)
    }

    /// Returns the byte offset of the parenthesis before `at`, which a subquery's span excludes.
    pub(super) fn parenthesis_before(&self, at: usize) -> usize {
        let before = self.text.get(..at).unwrap_or_default().trim_end();
        if before.ends_with('(') {
            before.len() - 1
        } else {
            at
        }
    }

    fn case(
        &mut self,
        operand: Option<&ast::Expr>,
        conditions: &[ast::CaseWhen],
        otherwise: Option<&ast::Expr>,
        at: usize,
    ) -> Result<Typed, DbError> {
        let operand = match operand {
            Some(tree) => {
                let mut typed = self.expr(tree)?;
                typed.reserve_copies(conditions.len())?;
                if walk::volatility(&typed.expr) == crate::plan::expr::Volatility::Volatile {
                    return unsupported("CASE with a volatile operand", typed.at);
                }
                Some(self.resolve_unknown(typed)?)
            }
            None => None,
        };
        let mut tests = Vec::with_capacity(conditions.len());
        // The server considers ELSE first when it resolves the result type.
        let mut results = vec![match otherwise {
            Some(tree) => self.expr(tree)?,
            None => constant(Value::Null, Type::Unknown, at),
        }];
        for ast::CaseWhen { condition, result } in conditions {
            let test = self.expr(condition)?;
            tests.push(match &operand {
                Some(operand) => {
                    let error_at = test.at;
                    self.operator("=", operand.clone(), test, error_at)?.expr
                }
                None => self.condition(test, "CASE/WHEN")?,
            });
            results.push(self.expr(result)?);
        }
        let (results, ty) = self.unify(results, "CASE")?;
        let mut results = results.into_iter().map(|t| t.expr);
        let otherwise = Box::new(results.next().unwrap_or(Expr::Const(Value::Null)));
        let expr = Expr::Case {
            branches: tests.into_iter().zip(results).collect(),
            otherwise,
        };
        Ok(Typed::new(expr, ty, at))
    }

    fn substring(
        &mut self,
        value: &ast::Expr,
        from: Option<&ast::Expr>,
        count: Option<&ast::Expr>,
        is_substr: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut args = vec![self.expr(value)?];
        args.push(match from {
            Some(tree) => self.expr(tree)?,
            None => constant(Value::Int(1), Type::Int4, at),
        });
        if let Some(tree) = count {
            args.push(self.expr(tree)?);
        }
        let is_pattern = args[1].is_untyped() || coerces_to_text(args[1].ty);
        if !is_substr
            && is_pattern
            && args
                .get(2)
                .is_some_and(|a| a.is_untyped() || coerces_to_text(a.ty))
        {
            return unsupported("substring with a SIMILAR pattern", at);
        }
        self.call(if is_substr { "substr" } else { "substring" }, args, at)
    }

    fn trim(
        &mut self,
        side: Option<ast::TrimWhereField>,
        characters: Option<&ast::Expr>,
        value: &ast::Expr,
        at: usize,
    ) -> Result<Typed, DbError> {
        let end = match side {
            Some(ast::TrimWhereField::Leading) => Side::Start,
            Some(ast::TrimWhereField::Trailing) => Side::End,
            _ => Side::Both,
        };
        let name = match end {
            Side::Start => "ltrim",
            Side::End => "rtrim",
            Side::Both => "btrim",
        };
        let mut args = vec![self.expr(value)?];
        if let Some(tree) = characters {
            args.push(self.expr(tree)?);
        }
        self.call(name, args, at)
    }

    /// Binds a subquery that appears in an expression.
    pub(super) fn subplan(
        &mut self,
        query: &ast::Query,
        kind: SubqueryKind,
    ) -> Result<SubPlan, DbError> {
        let id = self.next_subplan();
        let reads = self.correlated_cte_reads;
        let query = self.query(query, &[])?;
        self.references.mark_expression(kind);
        let once = !self.is_correlated(&query, reads);
        Ok(SubPlan {
            id,
            query,
            kind,
            uncorrelated: once,
        })
    }

    fn scalar_subquery(&mut self, query: &ast::Query, at: usize) -> Result<Typed, DbError> {
        let plan = self.subplan(query, SubqueryKind::Scalar)?;
        let [column] = plan.query.columns.as_slice() else {
            return error("42601", "subquery must return only one column", at);
        };
        let ty = column.ty;
        Ok(Typed::new(Expr::Subquery(Box::new(plan)), ty, at))
    }
}

fn coerces_to_text(ty: Type) -> bool {
    matches!(ty, Type::Text | Type::Varchar | Type::Char | Type::Citext)
}

/// Removes enclosing parentheses.
pub(super) fn strip_parens(tree: &ast::Expr) -> &ast::Expr {
    match tree {
        ast::Expr::Nested(inner) => strip_parens(inner),
        other => other,
    }
}

/// Returns whether the node is a row constructor: `(a, b)` or `ROW(a, b)`.
pub(super) fn is_row(tree: &ast::Expr) -> bool {
    row_items(tree).is_some()
}

/// Returns a function's argument as an expression, which may be `name.*`. Returns `None` for a bare `*`.
pub(super) fn argument_expr(value: &ast::FunctionArgExpr) -> Option<Cow<'_, ast::Expr>> {
    match value {
        ast::FunctionArgExpr::Expr(tree) => Some(Cow::Borrowed(tree)),
        ast::FunctionArgExpr::QualifiedWildcard(name) => {
            let star = ast::Expr::QualifiedWildcard(name.clone(), AttachedToken::empty());
            Some(Cow::Owned(star))
        }
        ast::FunctionArgExpr::Wildcard | ast::FunctionArgExpr::WildcardWithOptions(_) => None,
    }
}

/// Returns the items of a row constructor, whose stars are not yet expanded.
pub(super) fn row_items(tree: &ast::Expr) -> Option<Vec<Cow<'_, ast::Expr>>> {
    match tree {
        ast::Expr::Tuple(items) => Some(items.iter().map(Cow::Borrowed).collect()),
        ast::Expr::Function(f) if f.name.to_string().eq_ignore_ascii_case("row") => match &f.args {
            ast::FunctionArguments::List(list) => list
                .args
                .iter()
                .map(|a| match a {
                    ast::FunctionArg::Unnamed(value) => argument_expr(value),
                    _ => None,
                })
                .collect(),
            _ => None,
        },
        _ => None,
    }
}

/// Returns the symbol of an operator that is resolved by its operand types.
pub(super) fn symbol(op: &BinaryOperator) -> Option<&'static str> {
    Some(match op {
        BinaryOperator::Plus => "+",
        BinaryOperator::Minus => "-",
        BinaryOperator::Multiply => "*",
        BinaryOperator::Divide => "/",
        BinaryOperator::Modulo => "%",
        BinaryOperator::StringConcat => "||",
        BinaryOperator::Gt => ">",
        BinaryOperator::Lt => "<",
        BinaryOperator::GtEq => ">=",
        BinaryOperator::LtEq => "<=",
        BinaryOperator::Eq => "=",
        BinaryOperator::NotEq => "<>",
        BinaryOperator::BitwiseOr => "|",
        BinaryOperator::BitwiseAnd => "&",
        BinaryOperator::PGBitwiseXor => "#",
        BinaryOperator::PGBitwiseShiftLeft => "<<",
        BinaryOperator::PGBitwiseShiftRight => ">>",
        BinaryOperator::PGExp => "^",
        BinaryOperator::PGOverlap => "&&",
        BinaryOperator::PGLikeMatch => "~~",
        BinaryOperator::PGILikeMatch => "~~*",
        BinaryOperator::PGNotLikeMatch => "!~~",
        BinaryOperator::PGNotILikeMatch => "!~~*",
        BinaryOperator::PGRegexMatch => "~",
        BinaryOperator::PGRegexIMatch => "~*",
        BinaryOperator::PGRegexNotMatch => "!~",
        BinaryOperator::PGRegexNotIMatch => "!~*",
        BinaryOperator::PGStartsWith => "^@",
        BinaryOperator::Arrow => "->",
        BinaryOperator::LongArrow => "->>",
        BinaryOperator::AtArrow => "@>",
        BinaryOperator::ArrowAt => "<@",
        BinaryOperator::Question => "?",
        BinaryOperator::QuestionAnd => "?&",
        BinaryOperator::QuestionPipe => "?|",
        BinaryOperator::HashArrow => "#>",
        BinaryOperator::HashLongArrow => "#>>",
        BinaryOperator::HashMinus => "#-",
        _ => return None,
    })
}

/// Returns the possible spellings of an operator.
pub(super) fn spellings(symbol: &str) -> Vec<&str> {
    match symbol {
        "<>" => vec!["<>", "!="],
        other => vec![other],
    }
}

/// Describes a node for an `unsupported` error.
fn describe_node(tree: &ast::Expr) -> String {
    let text = format!("{tree:?}");
    let name = text.split([' ', '(', '{']).next().unwrap_or("this");
    format!("the expression {name}")
}
