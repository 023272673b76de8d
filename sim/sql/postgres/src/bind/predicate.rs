//! Binds predicates: `IS`, `IN`, `BETWEEN`, `LIKE`, `ANY`, `ALL` and row comparisons.

use rowlock_model::{DbError, Value};
use sqlparser::ast::{self, BinaryOperator, InTarget};

use super::expr::{is_row, row_items, spellings, strip_parens, symbol};
use super::{Binder, Typed, end_offset, error, start_offset, unsupported};
use crate::plan::expr::{Compare, Comparison, Expr, Function, HostFunction};
use crate::plan::query::SubqueryKind;
use crate::plan::types::Type;
use crate::plan::types::coerce::Context;

impl Binder<'_> {
    pub(super) fn is_null(&mut self, inner: &ast::Expr, negated: bool) -> Result<Typed, DbError> {
        let at = start_offset(inner, self.begin);
        // A row `IS NULL` if all its fields are null, and `IS NOT NULL` if none is.
        if let ast::Expr::Tuple(items) = inner {
            let mut parts = Vec::with_capacity(items.len());
            for typed in self.list_items(items)? {
                parts.push(Expr::IsNull {
                    expr: Box::new(typed.expr),
                    negated,
                });
            }
            return Ok(Typed::new(Expr::And(parts), Type::Bool, at));
        }
        let typed = self.expr(inner)?;
        let typed = self.any_operand(typed)?;
        if matches!(typed.ty, Type::Record | Type::Row(_)) {
            let expr = Expr::Call {
                function: Function::RowIsNull(negated),
                args: vec![typed.expr],
            };
            return Ok(Typed::new(expr, Type::Bool, at));
        }
        let expr = Expr::IsNull {
            expr: Box::new(typed.expr),
            negated,
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    pub(super) fn is_bool(
        &mut self,
        inner: &ast::Expr,
        value: bool,
        negated: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let words = match (value, negated) {
            (true, false) => "IS TRUE",
            (true, true) => "IS NOT TRUE",
            (false, false) => "IS FALSE",
            (false, true) => "IS NOT FALSE",
        };
        let typed = self.expr(inner)?;
        let expr = Expr::IsBool {
            expr: Box::new(self.condition(typed, words)?),
            value,
            negated,
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    pub(super) fn is_unknown(
        &mut self,
        inner: &ast::Expr,
        negated: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let words = if negated {
            "IS NOT UNKNOWN"
        } else {
            "IS UNKNOWN"
        };
        let typed = self.expr(inner)?;
        let expr = Expr::IsNull {
            expr: Box::new(self.condition(typed, words)?),
            negated,
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    pub(super) fn is_distinct(
        &mut self,
        left: &ast::Expr,
        right: &ast::Expr,
        distinct: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let error_at = self.operator_offset(&["is"], left, right);
        let fields = (
            self.constructor_fields(strip_parens(left))?,
            self.constructor_fields(strip_parens(right))?,
        );
        let (left, right) = match fields {
            (None, None) => (vec![self.expr(left)?], vec![self.expr(right)?]),
            (Some(left), Some(right)) => (left, right),
            _ => return unsupported("comparing a row with a non-row value", at),
        };
        if left.len() != right.len() {
            let message = "unequal number of entries in row expressions";
            return error("42601", message, error_at);
        }
        let mut tests = Vec::with_capacity(left.len());
        for (left, right) in left.into_iter().zip(right) {
            let (by, left, right) = self.compare(Compare::Eq, left, right, error_at)?;
            tests.push(Expr::Distinct {
                distinct,
                by,
                sides: Box::new((left, right)),
            });
        }
        let expr = match (tests.len(), distinct) {
            (1, _) => tests.remove(0),
            (_, true) => Expr::Or(tests),
            (_, false) => Expr::And(tests),
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    pub(super) fn in_target(
        &mut self,
        left: &ast::Expr,
        target: &InTarget,
        negated: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let typed = match target {
            InTarget::List(items) => self.in_list(left, items, at)?,
            InTarget::Subquery(query) => self.any_of_rows(left, Compare::Eq, false, query, at)?,
            InTarget::Unnest(_) | InTarget::Table { .. } => {
                return unsupported("this right side of IN", at);
            }
        };
        Ok(if negated {
            Typed::new(Expr::Not(Box::new(typed.expr)), Type::Bool, at)
        } else {
            typed
        })
    }

    fn in_list(
        &mut self,
        left: &ast::Expr,
        items: &[ast::Expr],
        at: usize,
    ) -> Result<Typed, DbError> {
        if is_row(left) {
            let mut parts = Vec::with_capacity(items.len());
            for item in items {
                parts.push(self.compare_rows(left, Compare::Eq, item, at)?.expr);
            }
            return Ok(Typed::new(Expr::Or(parts), Type::Bool, at));
        }
        let mut left = self.expr(left)?;
        let mut list = Vec::with_capacity(items.len());
        for item in items {
            list.push(self.expr(item)?);
        }
        // Items with a common type become an array. Otherwise each is compared separately.
        let mut all = vec![left.clone()];
        all.extend(list.iter().cloned());
        for typed in &mut all {
            self.resolve_param_type(typed);
        }
        let types: Vec<Type> = all.iter().map(|t| t.ty).collect();
        if let Ok(common) = crate::plan::types::coerce::common_type(&types) {
            // The server compares a single item with `=`, which `varchar` borrows from `text`.
            let common = match (common, list.len()) {
                (Type::Varchar, 1) => Type::Text,
                _ => common,
            };
            let mut items = Vec::with_capacity(list.len());
            for item in list {
                let item = self.require_type(item, common, "IN")?;
                // Object identifiers are represented by name but compared by OID.
                items.push(match common {
                    Type::RegClass | Type::Reg(_) => self.require_type(item, Type::Oid, "IN")?,
                    _ => item,
                });
            }
            let array_at = items.first().map_or(at, |t| t.at);
            let placeholder = items.first().cloned().unwrap_or(left.clone());
            let (by, left, _) = self.compare(Compare::Eq, left, placeholder, array_at)?;
            let items = items.into_iter().map(|t| t.expr).collect();
            let mut expr = Expr::AnyOfArray {
                op: Compare::Eq,
                all: false,
                by,
                sides: Box::new((left, Expr::Array(items))),
            };
            super::citext::fold_operands(&mut expr);
            return Ok(Typed::new(expr, Type::Bool, at));
        }
        left.reserve_copies(list.len())?;
        let mut parts = Vec::with_capacity(list.len());
        for item in list {
            parts.push(self.operator("=", left.clone(), item, at)?.expr);
        }
        Ok(Typed::new(Expr::Or(parts), Type::Bool, at))
    }

    pub(super) fn between(
        &mut self,
        value: &ast::Expr,
        negated: bool,
        low: &ast::Expr,
        high: &ast::Expr,
        at: usize,
    ) -> Result<Typed, DbError> {
        let (low_op, high_op) = if negated { ("<", ">") } else { (">=", "<=") };
        let words: &[&str] = if negated { &["not"] } else { &["between"] };
        let error_at = self.operator_offset(words, value, low);
        let value = self.expr(value)?;
        let low = self.expr(low)?;
        let high = self.expr(high)?;
        let first = self.operator(low_op, value.clone(), low, error_at)?.expr;
        let second = self.operator(high_op, value, high, error_at)?.expr;
        let expr = if negated {
            Expr::Or(vec![first, second])
        } else {
            Expr::And(vec![first, second])
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    pub(super) fn like(
        &mut self,
        value: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
        (fold, negated): (bool, bool),
        at: usize,
    ) -> Result<Typed, DbError> {
        let symbol = match (fold, negated) {
            (false, false) => "~~",
            (false, true) => "!~~",
            (true, false) => "~~*",
            (true, true) => "!~~*",
        };
        let words: &[&str] = if negated {
            &["not"]
        } else {
            &["like", "ilike"]
        };
        let error_at = self.operator_offset(words, value, pattern);
        let value = self.expr(value)?;
        let pattern = self.expr(pattern)?;
        let mut typed = self.operator(symbol, value, pattern, error_at)?;
        if let Some(escape) = escape {
            let escape = self.expr(escape)?;
            let escape = self.require_type(escape, Type::Text, "ESCAPE")?.expr;
            let like = match &mut typed.expr {
                Expr::Not(inner) => &mut **inner,
                other => other,
            };
            if let Expr::Call { args, .. } = like {
                args.push(escape);
            }
        }
        Ok(Typed { at, ..typed })
    }

    /// Binds `x op ANY (..)` and `x op ALL (..)`.
    pub(super) fn quantified(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        all: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let Some(compare) = symbol(op).and_then(super::operator::parse_comparison) else {
            return self.quantified_match(left, op, right, all, at);
        };
        if let ast::Expr::Subquery(query) = strip_parens(right) {
            return self.any_of_rows(left, compare, all, query, at);
        }
        let error_at = self.operator_offset(&spellings(compare.symbol()), left, right);
        let left = self.expr(left)?;
        let mut right = match self.type_oids(right, at)? {
            Some(oids) => oids,
            None => super::system::as_array(self.expr(right)?).0,
        };
        self.resolve_param_type(&mut right);
        if right.is_untyped() {
            // An untyped array becomes an array of the left operand's type.
            let element = if left.is_untyped() {
                Type::Text
            } else {
                left.ty
            };
            // These types borrow the operators of others.
            let element = match element {
                Type::Varchar => Type::Text,
                Type::RegClass => Type::Oid,
                other => other,
            };
            let Some(array) = super::datatype::array_of(element) else {
                return unsupported(format!("arrays of {}", element.name()), right.at);
            };
            if let Some(typed) = self.coerce(right.clone(), array, Context::Implicit)? {
                right = typed;
            }
        }
        let Type::Array(element) = right.ty else {
            return error(
                "42809",
                "op ANY/ALL (array) requires array on right side",
                error_at,
            );
        };
        // A cast of a constant is folded, which would hide that the elements need converting.
        let placeholder = match (left.ty, *element) {
            (Type::Numeric | Type::Float4 | Type::Float8, Type::Int2 | Type::Int4 | Type::Int8)
            | (Type::Float4 | Type::Float8, Type::Numeric)
            | (Type::Timestamp | Type::TimestampTz, Type::Date)
            | (Type::TimestampTz, Type::Timestamp)
            | (Type::Interval, Type::Time) => Expr::Param(0),
            _ => Expr::Const(Value::Null),
        };
        let placeholder = Typed::new(placeholder, *element, right.at);
        let (by, left, placeholder) = self.compare(compare, left, placeholder, error_at)?;
        let mut array = right.expr;
        // The element type may have been widened to that of the left operand.
        if let Expr::Cast { to, .. } = placeholder
            && to != *element
        {
            let Some(target) = super::datatype::array_of(to) else {
                return unsupported("this array", right.at);
            };
            array = Expr::Cast {
                expr: Box::new(array),
                from: right.ty,
                to: target,
                modifier: None,
                explicit: false,
                labels: None,
            };
        } else if let Expr::Host {
            function: function @ HostFunction::RelationOid,
            ..
        } = placeholder
        {
            // Values of `regclass` are represented by name but compared by OID.
            let args = vec![array];
            array = Expr::Host { function, args };
        } else if !matches!(placeholder, Expr::Const(_)) {
            return unsupported("this comparison with array elements", error_at);
        }
        let mut expr = Expr::AnyOfArray {
            op: compare,
            all,
            by,
            sides: Box::new((left, array)),
        };
        super::citext::fold_operands(&mut expr);
        Ok(Typed::new(expr, Type::Bool, at))
    }

    /// Binds `ANY` or `ALL` with a pattern matching operator.
    fn quantified_match(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        all: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        const PATTERNS: Type = Type::Array(&Type::Text);
        let Some(symbol) = symbol(op).filter(|symbol| symbol.contains('~')) else {
            return unsupported(format!("{op} with ANY or ALL"), at);
        };
        let value = self.expr(left)?;
        let mut patterns = match strip_parens(right) {
            ast::Expr::Subquery(query) => {
                let plan = self.subplan(query, SubqueryKind::Rows)?;
                self.array_subquery(plan, at)?
            }
            other => self.expr(other)?,
        };
        self.resolve_param_type(&mut patterns);
        let element = match patterns.ty {
            Type::Unknown => Type::Text,
            Type::Array(element) => *element,
            _ => {
                return error(
                    "42809",
                    "op ANY/ALL (array) requires array on right side",
                    at,
                );
            }
        };
        // The operator is resolved for one element.
        let placeholder = Typed::new(Expr::Const(Value::Null), element, patterns.at);
        let (test, negated) = match self.operator(symbol, value, placeholder, at)?.expr {
            Expr::Not(test) => (*test, true),
            test => (test, false),
        };
        let (is_regexp, ignore_case, mut args) = match test {
            Expr::Call {
                function: Function::Like(ignore_case),
                args,
            } => (false, ignore_case, args),
            Expr::Call {
                function: Function::RegexpMatch { ignore_case },
                args,
            } => (true, ignore_case, args),
            _ => return unsupported(format!("{op} with ANY or ALL"), at),
        };
        args[1] = self.require_type(patterns, PATTERNS, "ANY")?.expr;
        // `x NOT LIKE ALL (..)` is `NOT (x LIKE ANY (..))`, and vice versa.
        let function = Function::MatchArray {
            is_regexp,
            ignore_case,
            all: all != negated,
        };
        let test = Expr::Call { function, args };
        let expr = if negated {
            Expr::Not(Box::new(test))
        } else {
            test
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    /// Binds `(a, b) op ANY (SELECT ..)`.
    fn any_of_rows(
        &mut self,
        left: &ast::Expr,
        op: Compare,
        all: bool,
        query: &ast::Query,
        at: usize,
    ) -> Result<Typed, DbError> {
        let error_at = end_offset(left, at);
        let keyword = self.text.get(error_at..).unwrap_or_default();
        let error_at = error_at + keyword.len() - keyword.trim_start().len();
        let mut plan = self.subplan(query, SubqueryKind::Rows)?;
        let sides = match self.constructor_fields(strip_parens(left))? {
            Some(fields) => fields,
            None => vec![self.expr(left)?],
        };
        let columns = plan.query.columns.len();
        if columns != sides.len() {
            let message = if columns > sides.len() {
                "subquery has too many columns"
            } else {
                "subquery has too few columns"
            };
            return error("42601", message, error_at);
        }
        let mut fields = Vec::with_capacity(sides.len());
        for (i, typed) in sides.into_iter().enumerate() {
            let ty = plan.query.columns[i].ty;
            // Compare against a placeholder to find out which cast the column needs.
            let marker = Expr::Window(u32::MAX);
            let placeholder = Typed::new(marker.clone(), ty, typed.at);
            let (by, left, placeholder) = self.compare(op, typed, placeholder, error_at)?;
            match placeholder {
                e if e == marker => {}
                Expr::Cast { to, .. } => {
                    super::query::convert_column(&mut plan.query, i, to.into(), error_at, self)?;
                }
                Expr::Host { .. } if matches!(ty, Type::RegClass | Type::Reg(_)) => {
                    let oid = Type::Oid.into();
                    super::query::convert_column(&mut plan.query, i, oid, error_at, self)?;
                }
                _ => return unsupported("this comparison with a subquery", error_at),
            }
            fields.push((left, by));
        }
        let expr = Expr::AnyOfRows {
            op,
            all,
            left: fields,
            plan: Box::new(plan),
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    /// Binds `(a, b) op (c, d)`.
    pub(super) fn compare_rows(
        &mut self,
        left: &ast::Expr,
        op: Compare,
        right: &ast::Expr,
        at: usize,
    ) -> Result<Typed, DbError> {
        let (Some(left), Some(right)) = (row_items(left), row_items(right)) else {
            return unsupported("comparing a row with a non-row value", at);
        };
        let left = self.list_items(&left)?;
        let right = self.list_items(&right)?;
        if left.len() != right.len() {
            return error("42601", "unequal number of entries in row expressions", at);
        }
        let mut fields: Vec<(Expr, Expr, Comparison)> = Vec::with_capacity(left.len());
        for (a, b) in left.into_iter().zip(right) {
            let (by, a, b) = self.compare(op, a, b, at)?;
            fields.push((a, b, by));
        }
        Ok(Typed::new(Expr::CompareRows { op, fields }, Type::Bool, at))
    }
}
