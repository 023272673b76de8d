//! Binds scalar expressions and infers their types.

use rowlock_model::{DbError, Dialect, Value};

use super::Binder;
use super::function::with_fractional_digits;
use super::rules::{self, TypedExpr};
use crate::catalog::ConflictAction;
use crate::errors;
use crate::functions::Function;
use crate::parse::ast::{Ident, Node, NodeKind, Query};
use crate::plan::expr::{
    Arithmetic, Binary, CallSite, Compare, Expr, HostFunction, IntervalUnit, Match, Unary,
};
use crate::plan::query::{Kind, SubqueryKind, Ty};
use crate::plan::walk;
use crate::types::{Collation, DeclaredType};
use crate::value::as_decimal;

impl Binder<'_> {
    /// Binds a single-column expression.
    pub(super) fn expr(&mut self, node: &Node) -> Result<TypedExpr, DbError> {
        self.nested(1, node.at, |binder| binder.expr_by_kind(node))
    }

    fn expr_by_kind(&mut self, node: &Node) -> Result<TypedExpr, DbError> {
        let at = node.at;
        match &node.kind {
            NodeKind::Null => Ok(self.with_kind(Expr::Const(Value::Null), Kind::Null, at)),
            NodeKind::Bool(b) => {
                let expr = Expr::Const(Value::Int(i64::from(*b)));
                Ok(self.typed(expr, rules::boolean(self.dialect), at))
            }
            NodeKind::Integer(text) => self.integer(text, at),
            NodeKind::Decimal(text) => self.decimal(text, at),
            NodeKind::Float(text) => self.float(text, at),
            NodeKind::Text(text) => Ok(self.sent_by_client(self.text_literal(text, at))),
            NodeKind::Blob(bytes) => Ok(self.blob_literal(bytes, at)),
            NodeKind::Temporal(word, text) => self.temporal(word, text, at),
            NodeKind::Param(i) => Ok(self.sent_by_client(self.parameter(*i, at))),
            NodeKind::Name(parts) => self.column_ref(parts, at),
            NodeKind::UserVariable(name) => Ok(self.user_variable(name, None, at)),
            NodeKind::Assign(name, value) => {
                let value = self.variable_value(value)?;
                Ok(self.user_variable(name, Some(value), at))
            }
            NodeKind::SystemVariable(name) => self.system_variable(name, at),
            NodeKind::Default(None) => Ok(self.with_kind(Expr::Default, Kind::Any, at)),
            NodeKind::Default(Some(_)) => errors::unsupported("DEFAULT(column)", at),
            NodeKind::ValuesOf(column) => self.values_of(column, at),
            NodeKind::Unary(op, inner) => self.unary(*op, inner, at),
            NodeKind::Binary(op, left, right) => self.binary(*op, left, right, at),
            NodeKind::Not(inner) => {
                let inner = self.expr(inner)?;
                Ok(self.predicate(Expr::Not(Box::new(inner.expr)), at))
            }
            NodeKind::And(left, right) => self.connective(left, right, true, at),
            NodeKind::Or(left, right) => self.connective(left, right, false, at),
            NodeKind::Xor(left, right) => {
                let sides = Box::new((self.expr(left)?.expr, self.expr(right)?.expr));
                Ok(self.predicate(Expr::Xor(sides), at))
            }
            NodeKind::Compare(op, left, right) => self.compare(*op, left, right, at),
            NodeKind::Quantified {
                op,
                all,
                left,
                query,
            } => self.quantified(*op, *all, left, query, at),
            NodeKind::Between {
                expr,
                low,
                high,
                negated,
            } => self.between(expr, low, high, *negated, at),
            NodeKind::InList {
                expr,
                items,
                negated,
            } => self.in_list(expr, items, *negated, at),
            NodeKind::InSelect {
                expr,
                query,
                negated,
            } => self.in_subquery(expr, query, *negated, at),
            NodeKind::IsNull { expr, negated } => self.is_null(expr, *negated, at),
            NodeKind::IsTruth {
                expr,
                value,
                negated,
            } => {
                let expr = Box::new(self.expr(expr)?.expr);
                let is = Expr::IsTruth {
                    expr,
                    value: *value,
                    negated: *negated,
                };
                Ok(self.predicate(is, at))
            }
            NodeKind::Match {
                kind,
                expr,
                pattern,
                escape,
                negated,
            } => self.pattern_match(*kind, expr, pattern, escape.as_deref(), *negated, at),
            NodeKind::Case {
                operand,
                branches,
                otherwise,
            } => self.case(operand.as_deref(), branches, otherwise.as_deref(), at),
            NodeKind::Raise(action, message) => self.raise(*action, message.as_deref(), at),
            NodeKind::Cast(inner, ty) => self.cast(inner, ty, at),
            NodeKind::BinaryCast(inner) => {
                let mut inner = self.expr(inner)?;
                inner.ty.collation = Collation::Binary;
                inner.ty.coercibility = 0;
                Ok(inner)
            }
            NodeKind::Collate(inner, name) => self.collate(inner, name),
            NodeKind::DateAdd {
                expr,
                amount,
                unit,
                subtract,
            } => self.date_add(expr, amount, *unit, *subtract, at),
            NodeKind::TimestampDiff(unit, from, to) => self.timestamp_diff(*unit, from, to, at),
            NodeKind::Call(call) => self.call(call, node),
            NodeKind::Row(_) => Err(errors::for_dialect(
                self.dialect,
                1241,
                "21000",
                "Operand should contain 1 column(s)",
                "row value misused",
            )
            .at(at)),
            NodeKind::Subquery(query) => self.scalar_subquery(query, at),
            NodeKind::Exists(query) => self.exists(query, at),
        }
    }

    /// Binds a string literal.
    fn text_literal(&self, text: &str, at: usize) -> TypedExpr {
        let value = Value::text(text);
        let ty = rules::text(text.chars().count() as u32, self.dialect);
        self.typed(Expr::Const(value), ty, at)
    }

    /// Binds a binary string literal.
    fn blob_literal(&self, bytes: &[u8], at: usize) -> TypedExpr {
        let value = Value::Bytes(bytes.into());
        let mut ty = rules::default_type(Kind::Bytes, self.dialect);
        ty.width.chars = bytes.len() as u32;
        self.typed(Expr::Const(value), ty, at)
    }

    /// Binds the parameter at position `i`.
    fn parameter(&self, i: usize, at: usize) -> TypedExpr {
        let kind = if self.is_sqlite() {
            Kind::Any
        } else {
            self.params.get(i).copied().unwrap_or(Kind::Any)
        };
        self.with_kind(Expr::Param(i), kind, at)
    }

    /// Binds `@@name`, with an optional scope prefix.
    fn system_variable(&self, name: &str, at: usize) -> Result<TypedExpr, DbError> {
        let (global, name) = match name.split_once('.') {
            Some(("global", rest)) => (true, rest),
            Some(("session" | "local", rest)) => (false, rest),
            Some(_) => return errors::unsupported("this variable", at),
            None => (false, name),
        };
        let expr = Expr::SystemVariable {
            name: name.into(),
            global,
        };
        let kind = self.catalog.variable_kind(name);
        Ok(self.with_kind(expr, kind, at))
    }

    /// Binds `AND`, or `OR` if `and` is false, and flattens nested uses of the same operator.
    fn connective(
        &mut self,
        left: &Node,
        right: &Node,
        and: bool,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let mut items = Vec::new();
        self.flatten(left, and, &mut items)?;
        self.flatten(right, and, &mut items)?;
        let expr = if and {
            Expr::And(items)
        } else {
            Expr::Or(items)
        };
        Ok(self.predicate(expr, at))
    }

    /// Binds `BETWEEN`.
    fn between(
        &mut self,
        expr: &Node,
        low: &Node,
        high: &Node,
        negated: bool,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let expr = self.expr(expr)?;
        let low = self.expr(low)?;
        let high = self.expr(high)?;
        let by = (self.comparison(&expr, &low), self.comparison(&expr, &high));
        let between = Expr::Between {
            parts: Box::new((expr.expr, low.expr, high.expr)),
            by,
            negated,
        };
        Ok(self.predicate(between, at))
    }

    /// Binds `IN` with a subquery, as `= ANY`.
    fn in_subquery(
        &mut self,
        expr: &Node,
        query: &Query,
        negated: bool,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let found = self.quantified(Compare::Eq, false, expr, query, at)?;
        Ok(if negated {
            self.predicate(Expr::Not(Box::new(found.expr)), at)
        } else {
            found
        })
    }

    /// Binds `IS NULL` and `IS NOT NULL`.
    fn is_null(&mut self, expr: &Node, negated: bool, at: usize) -> Result<TypedExpr, DbError> {
        let expr = Box::new(self.expr(expr)?.expr);
        let is_null = Expr::IsNull { expr, negated };
        Ok(self.predicate(is_null, at))
    }

    /// Binds MySQL's `REGEXP_LIKE`, whose match type must be the constant `c` or `i`.
    pub(super) fn regexp_like(&mut self, args: &[Node], at: usize) -> Result<TypedExpr, DbError> {
        let chosen = match (args.len(), args.last().map(|arg| &arg.kind)) {
            (2, _) => None,
            (3, Some(NodeKind::Text(flag))) if flag == "c" => Some(Collation::Utf8mb4Bin),
            (3, Some(NodeKind::Text(flag))) if flag == "i" => Some(Collation::Utf8mb4GeneralCi),
            _ => return errors::unsupported("these arguments of REGEXP_LIKE", at),
        };
        let mut typed = self.pattern_match(Match::Regexp, &args[0], &args[1], None, false, at)?;
        if let Expr::Match { collation, .. } = &mut typed.expr {
            *collation = chosen.unwrap_or(*collation);
        }
        Ok(typed)
    }

    /// Binds `REGEXP_INSTR`, `REGEXP_REPLACE` or `REGEXP_SUBSTR` on text, without optional arguments.
    pub(super) fn regexp_call(
        &mut self,
        function: Function,
        args: Vec<TypedExpr>,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let is_text = |arg: &TypedExpr| {
            matches!(arg.ty.kind, Kind::Text | Kind::Null) && arg.ty.collation != Collation::Binary
        };
        if args.len() != 2 + usize::from(function == Function::RegexpReplace)
            || !args.iter().all(is_text)
        {
            return errors::unsupported("these arguments of a regular expression function", at);
        }
        let collation = rules::collation(&args[0].ty, &args[1].ty);
        let mut ty = rules::text(args[0].ty.width.chars, self.dialect);
        ty.collation = collation;
        ty.coercibility = args[0].ty.coercibility.min(args[1].ty.coercibility);
        match function {
            Function::RegexpInstr => ty = rules::default_type(Kind::Int, self.dialect),
            Function::RegexpReplace => ty.width.chars = u32::MAX / 4,
            _ => {}
        }
        let mut args: Vec<Expr> = args.into_iter().map(|arg| arg.expr).collect();
        args.push(Expr::Const(Value::text(collation.name())));
        Ok(self.typed(self.call_at(function, args, at), ty, at))
    }

    /// Binds a pattern match such as `LIKE` or `REGEXP`.
    fn pattern_match(
        &mut self,
        kind: Match,
        expr: &Node,
        pattern: &Node,
        escape: Option<&Node>,
        negated: bool,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let expr = self.expr(expr)?;
        let pattern = self.expr(pattern)?;
        if kind == Match::Regexp && self.is_sqlite() {
            return Err(errors::sqlite(1, "no such function: REGEXP").at(at));
        }
        let is_binary = |operand: &TypedExpr| {
            operand.ty.kind == Kind::Bytes || operand.ty.collation == Collation::Binary
        };
        if kind == Match::Regexp
            && self.dialect == Dialect::MySql
            && (is_binary(&expr) || is_binary(&pattern))
        {
            return errors::unsupported("a regular expression on a binary string", at);
        }
        let escape = match escape {
            Some(escape) => Some(self.expr(escape)?.expr),
            None => None,
        };
        let collation = rules::collation(&expr.ty, &pattern.ty);
        let matches = Expr::Match {
            kind,
            parts: Box::new((
                with_fractional_digits(expr),
                with_fractional_digits(pattern),
                escape,
            )),
            collation,
            negated,
        };
        Ok(self.predicate(matches, at))
    }

    /// Binds SQLite's `RAISE` function.
    fn raise(
        &mut self,
        action: ConflictAction,
        message: Option<&Node>,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let args = match message {
            Some(message) => vec![self.expr(message)?.expr],
            None => Vec::new(),
        };
        let function = HostFunction::Raise(action);
        let ty = rules::default_type(Kind::Null, self.dialect);
        Ok(self.typed(Expr::Host { function, args }, ty, at))
    }

    /// Binds `COLLATE`.
    fn collate(&mut self, inner: &Node, name: &Ident) -> Result<TypedExpr, DbError> {
        let mut inner = self.expr(inner)?;
        inner.ty.collation = self.resolve_collation(name)?;
        if self.is_sqlite() {
            inner.ty.declared = None;
        }
        inner.ty.coercibility = 0;
        Ok(inner)
    }

    /// Binds the addition or subtraction of an interval.
    fn date_add(
        &mut self,
        expr: &Node,
        amount: &Node,
        unit: IntervalUnit,
        subtract: bool,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let expr = self.expr(expr)?;
        let amount = self.expr(amount)?;
        let ty = rules::date_add(&expr.ty, &amount.ty, unit, self.dialect);
        if matches!((expr.ty.kind, ty.kind), (Kind::Time(_), Kind::DateTime(_))) {
            return errors::unsupported("converting a TIME value to a date or datetime", at);
        }
        let add = Expr::DateAdd {
            sides: Box::new((expr.expr, amount.expr)),
            unit,
            subtract,
        };
        Ok(self.typed(add, ty, at))
    }

    /// Binds `TIMESTAMPDIFF`.
    fn timestamp_diff(
        &mut self,
        unit: IntervalUnit,
        from: &Node,
        to: &Node,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let unit = Expr::Const(Value::Int(unit as i64));
        let from = self.expr(from)?;
        let to = self.expr(to)?;
        if matches!(from.ty.kind, Kind::Time(_)) || matches!(to.ty.kind, Kind::Time(_)) {
            return errors::unsupported("converting a TIME value to a date or datetime", at);
        }
        let args = vec![unit, from.expr, to.expr];
        let call = self.call_at(Function::TimestampDiff, args, at);
        Ok(self.with_kind(call, Kind::Int, at))
    }

    /// Binds a subquery that is used as a single value.
    fn scalar_subquery(&mut self, query: &Query, at: usize) -> Result<TypedExpr, DbError> {
        let plan = self.subplan(query, SubqueryKind::Scalar, 1)?;
        let column = &plan.query.columns[0];
        let mut ty = column.ty.clone();
        if !self.is_sqlite() {
            ty.declared = None;
        }
        Ok(TypedExpr {
            expr: Expr::Subquery(Box::new(plan)),
            ty,
            at,
        })
    }

    /// Binds `EXISTS`.
    fn exists(&mut self, query: &Query, at: usize) -> Result<TypedExpr, DbError> {
        let before = std::mem::replace(&mut self.in_exists, true);
        let plan = self.subplan(query, SubqueryKind::Exists, 0);
        self.in_exists = before;
        let plan = plan?;
        Ok(self.predicate(Expr::Exists(Box::new(plan)), at))
    }

    pub(super) fn with_kind(&self, expr: Expr, kind: Kind, at: usize) -> TypedExpr {
        TypedExpr::new(expr, kind, self.dialect, at)
    }

    pub(super) fn typed(&self, expr: Expr, ty: Ty, at: usize) -> TypedExpr {
        TypedExpr { expr, ty, at }
    }

    /// Returns the call of a pure function at the offset `at`.
    pub(super) fn call_at(&self, function: Function, args: Vec<Expr>, at: usize) -> Expr {
        let at = CallSite((!self.is_stored && !self.in_view).then_some(at));
        Expr::Call { function, args, at }
    }

    /// Gives an expression the type of a predicate.
    pub(super) fn predicate(&self, expr: Expr, at: usize) -> TypedExpr {
        self.typed(expr, rules::boolean(self.dialect), at)
    }

    fn flatten(&mut self, node: &Node, and: bool, out: &mut Vec<Expr>) -> Result<(), DbError> {
        match (&node.kind, and) {
            (NodeKind::And(left, right), true) | (NodeKind::Or(left, right), false) => {
                self.flatten(left, and, out)?;
                self.flatten(right, and, out)
            }
            _ => {
                out.push(self.expr(node)?.expr);
                Ok(())
            }
        }
    }

    fn unary(&mut self, op: Unary, inner: &Node, at: usize) -> Result<TypedExpr, DbError> {
        // `i64::MIN` is written as a minus sign before a literal that does not fit in an `i64`.
        if let (Unary::Negate, NodeKind::Integer(text)) = (op, &inner.kind)
            && text == "9223372036854775808"
        {
            return Ok(self.with_kind(Expr::Const(Value::Int(i64::MIN)), Kind::Int, at));
        }
        let inner = self.expr(inner)?;
        let inner = self.in_numeric_context(inner);
        if op == Unary::Negate
            && let Expr::Const(value) = &inner.expr
        {
            let negative = match value {
                Value::Int(i) => i.checked_neg().map(Value::Int),
                Value::Decimal(d) => Some(Value::Decimal(-*d)),
                Value::Float(x) => Some(Value::Float(-x)),
                _ => None,
            };
            // MySQL returns a decimal when it negates an already negative constant.
            let is_double_negation =
                self.dialect == Dialect::MySql && matches!(value, Value::Int(i) if *i < 0);
            if let (Some(value), false) = (negative, is_double_negation) {
                let mut ty = inner.ty;
                if self.dialect == Dialect::MariaDb && matches!(value, Value::Int(_)) {
                    ty = rules::literal(&value, self.dialect);
                }
                return Ok(self.typed(Expr::Const(value), ty, at));
            }
            if is_double_negation {
                let ty = rules::decimal(inner.ty.width.digits, 0, self.dialect);
                let value = as_decimal(value);
                return Ok(self.typed(Expr::Const(Value::Decimal(-value)), ty, at));
            }
        }
        if op == Unary::Plus && matches!(inner.expr, Expr::Const(_)) {
            return Ok(inner);
        }
        let (arithmetic, ty) = match op {
            Unary::Plus => {
                let mut ty = inner.ty.clone();
                ty.affinity = None;
                ty.declared = None;
                (Arithmetic::Dynamic, ty)
            }
            Unary::BitNot => {
                if self.is_sqlite() {
                    (
                        Arithmetic::Dynamic,
                        rules::default_type(Kind::Any, self.dialect),
                    )
                } else {
                    (
                        Arithmetic::Unsigned,
                        rules::default_type(Kind::Unsigned, self.dialect),
                    )
                }
            }
            Unary::Negate => rules::negation(&inner.ty, self.dialect),
        };
        let expr = Expr::Unary {
            op,
            arithmetic,
            expr: Box::new(inner.expr),
        };
        Ok(self.typed(expr, ty, at))
    }

    /// Converts an `ENUM` value to its index, as numeric contexts and sorting require. Also
    /// converts literals such as `0x1f` to numbers.
    pub(super) fn in_numeric_context(&self, operand: TypedExpr) -> TypedExpr {
        if let Expr::Const(Value::Bytes(bytes)) = &operand.expr
            && !self.is_sqlite()
            && bytes.len() <= 7
        {
            // MariaDB treats x'1f' as a string, and both servers treat _binary 'x' as one.
            let literal = self.text.get(operand.at..).unwrap_or_default();
            let is_text = literal.starts_with('_')
                || self.dialect == Dialect::MariaDb && literal.starts_with(['x', 'X']);
            if !is_text {
                let number = bytes_to_int(bytes);
                let ty = rules::int(number.to_string().len() as u32, self.dialect);
                return self.typed(Expr::Const(Value::Int(number)), ty, operand.at);
            }
        }
        let Some(DeclaredType::Enum(labels)) = &operand.ty.declared else {
            return operand;
        };
        let labels = labels.iter().cloned().map(|l| Expr::Const(Value::Text(l)));
        let args = std::iter::once(operand.expr.clone()).chain(labels);
        let expr = self.call_at(Function::EnumIndex, args.collect(), operand.at);
        // MySQL uses floating-point arithmetic for the index.
        let ty = match self.dialect {
            Dialect::MariaDb => rules::int(2, self.dialect),
            _ => rules::default_type(Kind::Double, self.dialect),
        };
        self.typed(expr, ty, operand.at)
    }

    fn binary(
        &mut self,
        op: Binary,
        left: &Node,
        right: &Node,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let mut left = self.expr(left)?;
        let mut right = self.expr(right)?;
        if op != Binary::Concat {
            left = self.in_numeric_context(left);
            right = self.in_numeric_context(right);
        }
        let (arithmetic, ty) = match op {
            Binary::Concat => (
                Arithmetic::Dynamic,
                rules::default_type(Kind::Text, self.dialect),
            ),
            _ => {
                let digits = self.catalog.div_precision_increment();
                rules::arithmetic(op, &left.ty, &right.ty, digits, self.dialect)
            }
        };
        let expr = Expr::Binary {
            op,
            arithmetic,
            sides: Box::new((left.expr, right.expr)),
        };
        Ok(self.typed(expr, ty, at))
    }

    fn case(
        &mut self,
        operand: Option<&Node>,
        branches: &[(Node, Node)],
        otherwise: Option<&Node>,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        let mut operand = match operand {
            Some(node) => Some(self.expr(node)?),
            None => None,
        };
        if let Some(operand) = &mut operand {
            walk::reserve_copies(&mut operand.expr, branches.len())?;
        }
        let mut conditions = Vec::new();
        let mut results = Vec::new();
        for (when, then) in branches {
            let when = self.expr(when)?;
            let when = match &operand {
                Some(operand) => self.comparison_expr(Compare::Eq, operand.clone(), when),
                None => when.expr,
            };
            results.push(self.expr(then)?);
            conditions.push(when);
        }
        if let Some(node) = otherwise {
            results.push(self.expr(node)?);
        }
        let (mut results, ty) = self.unify_values(results);
        let otherwise = match otherwise {
            Some(_) => results.pop().unwrap_or(Expr::Const(Value::Null)),
            None => Expr::Const(Value::Null),
        };
        let expr = Expr::Case {
            branches: conditions.into_iter().zip(results).collect(),
            otherwise: Box::new(otherwise),
        };
        Ok(self.typed(expr, ty, at))
    }
}

fn bytes_to_int(bytes: &[u8]) -> i64 {
    bytes.iter().fold(0, |n, byte| n << 8 | i64::from(*byte))
}

/// Converts a literal such as `0x1f` to a number if it is assigned to a numeric column (MySQL).
pub(super) fn coerce_hex_literal(ty: &DeclaredType, value: &mut Expr) {
    let is_number = matches!(
        ty,
        DeclaredType::Int { .. }
            | DeclaredType::Decimal { .. }
            | DeclaredType::Float
            | DeclaredType::Double
    );
    if let Expr::Const(Value::Bytes(bytes)) = value
        && is_number
        && bytes.len() <= 7
    {
        *value = Expr::Const(Value::Int(bytes_to_int(bytes)));
    }
}
