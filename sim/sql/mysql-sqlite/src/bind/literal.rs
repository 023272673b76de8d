//! Binds literals and user variables.

use std::str::FromStr;

use rowlock_model::{DbError, Value};
use rust_decimal::Decimal;

use super::Binder;
use super::rules::{self, TypedExpr};
use crate::errors;
use crate::parse::ast;
use crate::plan::expr::{CastTarget, Expr};
use crate::plan::query::{Kind, Ty};
use crate::types::DeclaredType;

impl Binder<'_> {
    pub(super) fn integer(&self, text: &str, at: usize) -> Result<TypedExpr, DbError> {
        if let Ok(i) = text.parse() {
            let value = Value::Int(i);
            let ty = if self.is_sqlite() {
                rules::default_type(Kind::Int, self.dialect)
            } else {
                rules::literal(&value, self.dialect)
            };
            return Ok(self.typed(Expr::Const(value), ty, at));
        }
        if !self.is_sqlite() && text.parse::<u64>().is_ok() {
            let decimal = self.decimal(text, at)?;
            let ty = rules::default_type(Kind::Unsigned, self.dialect);
            return Ok(TypedExpr { ty, ..decimal });
        }
        if self.is_sqlite() {
            self.float(text, at)
        } else {
            self.decimal(text, at)
        }
    }

    pub(super) fn decimal(&self, text: &str, at: usize) -> Result<TypedExpr, DbError> {
        if self.is_sqlite() {
            return self.float(text, at);
        }
        match Decimal::from_str(text) {
            Ok(d) => {
                let scale = u8::try_from(d.scale()).unwrap_or(28);
                let digits = text.trim_start_matches('0').bytes();
                let digits = digits.filter(u8::is_ascii_digit).count() as u32;
                let digits = digits.max(u32::from(scale) + 1);
                let ty = rules::decimal(digits, scale, self.dialect);
                Ok(self.typed(Expr::Const(Value::Decimal(d)), ty, at))
            }
            Err(_) => errors::unsupported("a number of this size", at),
        }
    }

    pub(super) fn float(&self, text: &str, at: usize) -> Result<TypedExpr, DbError> {
        match text.parse() {
            Ok(x) => Ok(self.with_kind(Expr::Const(Value::Float(x)), Kind::Double, at)),
            Err(_) => errors::unsupported("a number of this size", at),
        }
    }

    pub(super) fn temporal(&self, word: &str, text: &str, at: usize) -> Result<TypedExpr, DbError> {
        use crate::functions::{temporal, zone};
        zone::reject_suffix(&Value::text(text)).map_err(|error| error.at(at))?;
        let (value, kind) = match word {
            "DATE" => (temporal::parse_date(text).map(Value::Date), Kind::Date),
            "TIME" => (temporal::parse_time(text).map(Value::Time), Kind::Time(6)),
            _ => (
                temporal::parse_datetime(text).map(Value::Timestamp),
                Kind::DateTime(temporal::fraction_digits(text)),
            ),
        };
        match value {
            Some(value) => Ok(self.with_kind(Expr::Const(value), kind, at)),
            None => Err(
                errors::mysql(1525, "HY000", format!("Incorrect {word} value: '{text}'")).at(at),
            ),
        }
    }

    /// Makes the value of a binary string consist of bytes. The string functions return text.
    pub(super) fn to_bytes(&self, value: TypedExpr) -> TypedExpr {
        let mut ty = rules::default_type(Kind::Bytes, self.dialect);
        ty.width.chars = value.ty.width.chars;
        let cast = Expr::Cast {
            expr: Box::new(value.expr),
            to: CastTarget::Declared(DeclaredType::Varbinary(u32::MAX)),
        };
        self.typed(cast, ty, value.at)
    }

    /// Binds the value of a variable, which has no type that could say that it is a binary string.
    pub(super) fn variable_value(&mut self, node: &ast::Node) -> Result<TypedExpr, DbError> {
        let value = self.expr(node)?;
        let is_binary = matches!(node.kind, ast::NodeKind::BinaryCast(_))
            || (value.ty.kind == Kind::Bytes && matches!(value.expr, Expr::Call { .. }));
        Ok(if is_binary {
            self.to_bytes(value)
        } else {
            value
        })
    }

    pub(super) fn user_variable(
        &self,
        name: &str,
        assign: Option<TypedExpr>,
        at: usize,
    ) -> TypedExpr {
        let ty = match &assign {
            Some(value) => rules::assignment_type(&value.ty, self.dialect),
            None => Ty {
                coercibility: self.catalog.variable_coercibility(),
                ..rules::default_type(Kind::Any, self.dialect)
            },
        };
        let expr = Expr::UserVariable {
            name: name.into(),
            assign: assign.map(|value| Box::new(value.expr)),
        };
        self.sent_by_client(self.typed(expr, ty, at))
    }

    /// Gives a string that the client supplied the collation of the connection.
    pub(super) fn sent_by_client(&self, mut value: TypedExpr) -> TypedExpr {
        // Lower coercibilities belong to values that already have a column's or explicit collation.
        if let Some(collation) = self.catalog.connection_collation()
            && matches!(value.ty.kind, Kind::Text | Kind::Any)
            && value.ty.coercibility > 2
        {
            value.ty.collation = collation;
        }
        value
    }

    /// Binds `VALUES(c)` in `ON DUPLICATE KEY UPDATE` to the column of entry 1.
    pub(super) fn values_of(
        &mut self,
        column: &ast::Ident,
        at: usize,
    ) -> Result<TypedExpr, DbError> {
        self.warn_deprecated(
            1287,
            "'VALUES function' is deprecated and will be removed in a future release. Please use an \
             alias (INSERT INTO ... VALUES (...) AS alias) and replace VALUES(col) in the ON \
             DUPLICATE KEY UPDATE clause with alias.col instead",
        );
        let level = self.level();
        let found = level.range.get(1).and_then(|entry| {
            let position = entry
                .columns
                .iter()
                .position(|c| c.name.eq_ignore_ascii_case(&column.name))?;
            Some((position, entry.columns[position].ty.clone()))
        });
        match found {
            Some((position, ty)) => Ok(TypedExpr {
                expr: Expr::Column {
                    level: 0,
                    entry: 1,
                    column: position as u32,
                },
                ty,
                at,
            }),
            None => Err(self.no_such_column(&column.name, at)),
        }
    }
}
