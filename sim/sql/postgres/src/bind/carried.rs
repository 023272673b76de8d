//! Resolves the types whose values the simulator only [carries](crate::plan::types::extension), and rejects
//! the operations on such values.

use std::fmt::Display;

use rowlock_model::{DbError, Value};
use sqlparser::ast::{ArrayElemTypeDef, DataType};

use super::{Binder, Typed, array_of, builtin_type, unsupported};
use crate::plan::expr::{Expr, Function, HostFunction};
use crate::plan::oid;
use crate::plan::types::coerce::{Category, Context, can_coerce, category};
use crate::plan::types::extension::{CatalogType, carried_in};
use crate::plan::types::{DeclaredType, Type};
use crate::plan::unmodeled::ObjectKind;

impl Binder<'_> {
    /// Returns the carried type for a new column whose type is not modeled. That is a built-in type such
    /// as `tsvector`, or any unknown name that an installed extension may provide.
    pub(super) fn carried_column_type(&self, ty: &DataType, at: usize) -> Option<Type> {
        let carried = match ty {
            DataType::Array(ArrayElemTypeDef::SquareBracket(element, _)) => {
                return array_of(self.carried_column_type(element, at)?);
            }
            DataType::Custom(name, modifiers) if modifiers.is_empty() => {
                let (schema, name) = self.split_name(name, at).ok()?;
                match oid::find_type(schema.as_deref(), &name, self.catalog) {
                    Some(oid) => self.unmodeled_builtin(oid),
                    None => self.unlisted_type(schema.as_deref(), &name),
                }
            }
            keywords => self.builtin_with_keywords(&keywords.to_string()),
        };
        carried.map(Type::Carried)
    }

    /// Returns the unmodeled built-in type with a name in SQL's syntax, such as `time with time zone`.
    pub(super) fn builtin_with_keywords(&self, keywords: &str) -> Option<CatalogType> {
        let keywords = keywords.to_ascii_lowercase();
        let mut types = oid::builtin_types().iter();
        self.unmodeled_builtin(
            types
                .find(|ty| ty.name == keywords || ty.display_name == keywords)?
                .oid,
        )
    }

    fn unmodeled_builtin(&self, oid: u32) -> Option<CatalogType> {
        let resolved = builtin_type(oid::builtin(oid)?.name, self.catalog);
        CatalogType::with_oid(oid).filter(|_| matches!(resolved, None | Some(Type::Carried(_))))
    }

    /// Attributes an unknown type name to the first installed extension whose types are not listed.
    fn unlisted_type(&self, schema: Option<&str>, name: &str) -> Option<CatalogType> {
        let of_kind = |kind| {
            self.catalog
                .unmodeled()
                .iter()
                .filter(move |object| object.kind == kind)
        };
        // The name of an array type begins with an underscore.
        if name.starts_with('_')
            || CatalogType::named(name).is_some()
            || of_kind(ObjectKind::Type).any(|object| *object.name == *name)
        {
            return None;
        }
        let extension = of_kind(ObjectKind::Extension).find(|object| {
            self.may_provide_unlisted_types(&object.name)
                && self.catalog.has_extension_in(schema, &object.name)
        })?;
        CatalogType::unlisted(&extension.name, name)
    }

    /// Resolves an unmodeled built-in type outside a column definition, as in `$1::tsvector`. Unless a
    /// column has that type, the statement can only mean to parse the value or to operate on it.
    pub(super) fn stored_builtin(
        &self,
        ty: Option<CatalogType>,
        name: &str,
        at: usize,
    ) -> Result<Type, DbError> {
        match ty.filter(|ty| ty.has_column(self.catalog)) {
            Some(ty) => Ok(Type::Carried(ty)),
            None => unsupported(format!("the type {name}"), at),
        }
    }

    /// Returns `unsupported` if either side of a cast contains a carried value.
    pub(super) fn reject_carried_cast(
        &self,
        from: Type,
        to: Type,
        at: usize,
    ) -> Result<(), DbError> {
        if carried_in(from).or(carried_in(to)).is_none() {
            return Ok(());
        }
        let [from, to] = [from, to].map(|ty| self.type_name(ty));
        unsupported(format!("the cast from {from} to {to}"), at)
    }

    /// Binds an assignment of the setup to a carried column, if it may need a
    /// [placeholder](crate::plan::types::extension::placeholder).
    pub(super) fn assign_carried_in_setup(
        &self,
        typed: &Typed,
        column: DeclaredType,
    ) -> Option<Typed> {
        let is_carried = matches!(column.ty, Type::Carried(_) | Type::Array(Type::Carried(_)));
        if !is_carried || !self.catalog.is_loading() {
            return None;
        }
        let mut args = vec![typed.expr.clone()];
        let function = if typed.ty == Type::Unknown && !matches!(typed.expr, Expr::Param(_)) {
            args.push(Expr::Const(oid::type_modifier(column).into()));
            Function::InputOrPlaceholder(column.ty)
        } else if can_coerce(typed.ty, column.ty, Context::Assignment)
            && is_modeled_cast(typed.ty, column.ty)
        {
            return None;
        } else {
            Function::Placeholder(column.ty)
        };
        Some(Typed::new(
            Expr::Call { function, args },
            column.ty,
            typed.at,
        ))
    }
}

/// Returns the placeholder that the setup stores instead of an unmodeled default, if `ty` is carried.
pub(super) fn default_in_setup(ty: Type) -> Option<Expr> {
    let source = match ty {
        // A unique index must not take the placeholders of two rows for duplicates.
        Type::Carried(ty) if ty.has_textual_equality() => Expr::Host {
            function: HostFunction::RandomUuid,
            args: Vec::new(),
        },
        Type::Carried(_) | Type::Array(Type::Carried(_)) => Expr::Const(Value::text("")),
        _ => return None,
    };
    Some(Expr::Call {
        function: Function::Placeholder(ty),
        args: vec![source],
    })
}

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
