//! Binds literals and parameters.

use rowlock_model::{DbError, PostgresVersion, Value};
use sqlparser::ast;

use super::{Binder, Typed, constant, error, reject_if, unsupported};
use crate::parse::tokens::{has_location, start_of};
use crate::plan::expr::Expr;
use crate::plan::types::coerce::{Category, category};
use crate::plan::types::{Type, bits, input};

impl Binder<'_> {
    pub(super) fn literal(&mut self, value: &ast::ValueWithSpan) -> Result<Typed, DbError> {
        let at = if has_location(value.span) {
            start_of(value.span)
        } else {
            self.begin
        };
        let open = |s: &str| Ok(constant(Value::text(s), Type::Unknown, at));
        match &value.value {
            ast::Value::Null => Ok(constant(Value::Null, Type::Unknown, at)),
            ast::Value::Boolean(b) => Ok(constant(Value::Bool(*b), Type::Bool, at)),
            ast::Value::Number(text, long) => {
                reject_if(*long, "numbers with a suffix", at)?;
                self.number(text, at)
            }
            ast::Value::SingleQuotedString(s) | ast::Value::EscapedStringLiteral(s) => open(s),
            ast::Value::UnicodeStringLiteral(s) => open(s),
            ast::Value::DollarQuotedString(s) => open(&s.value),
            ast::Value::Placeholder(name) => self.parameter(name, at),
            ast::Value::DoubleQuotedString(s) => {
                error("42703", format!("column \"{s}\" does not exist"), at)
            }
            ast::Value::SingleQuotedByteStringLiteral(s) => {
                let digits = bits::parse(s).map_err(|e| e.at(at))?;
                Ok(constant(Value::text(digits), Type::Bit, at))
            }
            _ => unsupported("this form of literal", at),
        }
    }

    /// Binds a numeric literal. Underscores and the prefixes `0x`, `0o` and `0b` require
    /// PostgreSQL 16.
    pub(super) fn number(&self, text: &str, at: usize) -> Result<Typed, DbError> {
        let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
        let radix = match digits.get(..2).map(str::to_ascii_lowercase).as_deref() {
            Some("0x") => 16,
            Some("0o") => 8,
            Some("0b") => 2,
            _ if digits.contains('_') => 10,
            _ => return number(text, at),
        };
        if !self.is_at_least(PostgresVersion::V16) || digits.contains("__") || digits.ends_with('_')
        {
            let message = format!("trailing junk after numeric literal at or near \"{digits}\"");
            return error("42601", message, at);
        }
        let digits = digits.replace('_', "");
        if radix == 10 {
            return number(&format!("{sign}{digits}"), at);
        }
        match u128::from_str_radix(&digits[2..], radix) {
            Ok(value) => number(&format!("{sign}{value}"), at),
            Err(_) => unsupported("this numeric literal", at),
        }
    }

    fn parameter(&mut self, name: &str, at: usize) -> Result<Typed, DbError> {
        let number = name.strip_prefix('$').and_then(|n| n.parse::<usize>().ok());
        let Some(index) = number
            .and_then(|n| n.checked_sub(1))
            .filter(|n| *n < 65_535)
        else {
            return error("42P02", format!("there is no parameter {name}"), at);
        };
        if index >= self.variables.numbered {
            return error("42P02", format!("there is no parameter {name}"), at);
        }
        if self.params.len() <= index {
            self.params.resize(index + 1, Type::Unknown);
        }
        Ok(Typed::new(Expr::Param(index), self.params[index], at))
    }

    pub(super) fn typed_string(&mut self, typed: &ast::TypedString) -> Result<Typed, DbError> {
        let ast::TypedString {
            data_type,
            value,
            uses_odbc_syntax,
        } = typed;
        let literal = self.literal(value)?;
        let at = literal.at;
        reject_if(*uses_odbc_syntax, "ODBC syntax", at)?;
        let declared = self.data_type(data_type, at)?;
        self.explicit_cast(literal, declared)
    }

    /// Binds `'now'`, `'today'`, `'tomorrow'` or `'yesterday'` as a value of type `target` (manual,
    /// "Special Values"). The server reads the clock when it analyzes the statement, so they are
    /// modeled only where it does that at each execution.
    pub(super) fn current_time_literal(
        &mut self,
        literal: &Typed,
        target: Type,
    ) -> Result<Option<Typed>, DbError> {
        let (Expr::Const(Value::Text(text)), Type::Unknown, true) = (
            &literal.expr,
            literal.ty,
            self.is_one_shot && category(target) == Category::DateTime,
        ) else {
            return Ok(None);
        };
        let days = match text.trim().to_ascii_lowercase().as_str() {
            "now" => None,
            _ if target == Type::Time => return Ok(None),
            "today" => Some(0),
            "tomorrow" => Some(1),
            "yesterday" => Some(-1),
            _ => return Ok(None),
        };
        let at = literal.at;
        // The server would prune partitions by the constant.
        let has_partitions = self
            .references
            .tables()
            .iter()
            .any(|t| t.partitioned.is_some());
        reject_if(
            has_partitions,
            &format!("the input '{text}' with a partitioned table"),
            at,
        )?;
        let now = self.call("now", Vec::new(), at)?;
        let Some(days) = days else {
            return Ok(Some(now));
        };
        let today = self.explicit_cast(now, Type::Date.into())?;
        self.operator("+", today, constant(Value::Int(days), Type::Int4, at), at)
            .map(Some)
    }

    pub(super) fn interval(
        &mut self,
        interval: &ast::Interval,
        at: usize,
    ) -> Result<Typed, DbError> {
        let ast::Interval {
            value,
            leading_field,
            leading_precision,
            last_field,
            fractional_seconds_precision,
        } = interval;
        let has_range = leading_precision.is_some()
            || last_field.is_some()
            || fractional_seconds_precision.is_some();
        reject_if(has_range, "an interval with a range of fields", at)?;
        let ast::Expr::Value(literal) = &**value else {
            return unsupported("INTERVAL followed by an expression", at);
        };
        let typed = self.literal(literal)?;
        let at = typed.at;
        match (&typed.expr, leading_field) {
            (Expr::Const(Value::Text(text)), Some(field)) => {
                let field = field.to_string().to_ascii_lowercase();
                self.interval_field(&text.clone(), &field, at)
            }
            (_, None) => self.explicit_cast(typed, Type::Interval.into()),
            _ => error("42601", "syntax error", at),
        }
    }
}

/// Binds a numeric literal as the first of `integer`, `bigint` and `numeric` that can represent it.
fn number(text: &str, at: usize) -> Result<Typed, DbError> {
    if let Ok(i) = text.parse::<i64>() {
        let ty = if i32::try_from(i).is_ok() {
            Type::Int4
        } else {
            Type::Int8
        };
        return Ok(constant(Value::Int(i), ty, at));
    }
    let value = input::decimal(text).map_err(|e| e.at(at))?;
    Ok(constant(Value::Decimal(value), Type::Numeric, at))
}
