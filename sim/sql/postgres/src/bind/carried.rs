//! Rejects the operations on values that the simulator only [carries](crate::plan::types::extension).

use std::fmt::Display;

use rowlock_model::DbError;

use super::unsupported;
use crate::plan::types::Type;
use crate::plan::types::coerce::{Category, category};
use crate::plan::types::extension::carried_in;

/// Returns `unsupported` if an operand of `operation`, such as "sorting", contains a carried value.
pub(super) fn reject(
    operation: impl Display,
    operands: impl IntoIterator<Item = Type>,
    at: usize,
) -> Result<(), DbError> {
    match operands.into_iter().find_map(carried_in) {
        Some(ty) => unsupported(format!("{operation} for type {}", ty.name()), at),
        None => Ok(()),
    }
}

/// Returns `unsupported` if a unique index cannot find the duplicates of this type by comparing text.
pub(super) fn check_unique_key(ty: Type, at: usize) -> Result<(), DbError> {
    match ty {
        Type::Carried(ty) if ty.has_textual_equality() => Ok(()),
        _ => reject("a unique index", [ty], at),
    }
}

/// Returns whether a cast only copies, parses or prints the carried values in it.
pub(super) fn is_modeled_cast(from: Type, to: Type) -> bool {
    match (from, to) {
        _ if from == to => true,
        (Type::Array(element), Type::Carried(ty)) => ty.accepts_array_of(*element),
        (Type::Array(from), Type::Array(to)) => is_modeled_cast(*from, *to),
        (Type::Record | Type::Row(_), Type::Record | Type::Row(_)) => true,
        (Type::Carried(ty), _) => ty.is_normalized() && category(to) == Category::String,
        _ => matches!(category(from), Category::String | Category::Unknown),
    }
}
