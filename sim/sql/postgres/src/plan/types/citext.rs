//! The type `citext`, whose values are compared after applying `lower` (manual, "citext").
//!
//! An index on such a column stores the folded values, and the binder folds both operands of a
//! comparison, so index searches need no special case. The cast to `text` remains in a plan, which
//! keeps a case-sensitive comparison from matching that index.

use rowlock_model::Value;

use super::Type;
use crate::plan::expr::{Expr, Function};

/// Returns whether a type is `citext` or an array of it.
pub fn is_caseless(ty: Type) -> bool {
    matches!(ty, Type::Citext | Type::Array(Type::Citext))
}

/// Converts a string, or each string of an array, to lowercase.
pub fn lower(value: &Value) -> Value {
    match value {
        Value::Text(text) => Value::text(text.to_lowercase()),
        Value::Array(items) => Value::Array(items.iter().map(lower).collect()),
        other => other.clone(),
    }
}

/// Applies `lower` to an expression if its type `ty` is case-insensitive.
pub fn fold(expr: Expr, ty: Type) -> Expr {
    match expr {
        _ if !is_caseless(ty) => expr,
        Expr::Const(value) => Expr::Const(lower(&value)),
        _ => Expr::Call {
            function: Function::Lower,
            args: vec![expr],
        },
    }
}
