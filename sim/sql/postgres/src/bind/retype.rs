//! Binds `ALTER TYPE` and `ALTER COLUMN .. TYPE`, and decides whether a type change rewrites the
//! table.

use rowlock_model::DbError;
use sqlparser::ast;

use super::ddl::bound_ddl;
use super::from::name_offset;
use super::{Binder, BoundStatement, Typed, reject_if, unsupported};
use crate::plan::catalog::{EnumType, ForeignKey, Index, Table};
use crate::plan::ddl::{AlterTable, Ddl};
use crate::plan::expr::Expr;
use crate::plan::types::coerce::{Category, Context, category};
use crate::plan::types::{DeclaredType, Modifier, Type, zone};
use crate::plan::walk;

/// Returns 42602 if an enum label is longer than a name.
pub(super) fn check_label(label: &str) -> Result<(), DbError> {
    if crate::plan::qualified::truncate(label) == label {
        Ok(())
    } else {
        Err(DbError::postgres(
            "42602",
            format!("invalid enum label \"{label}\""),
        ))
    }
}

impl Binder<'_> {
    /// Binds `ALTER TYPE .. ADD VALUE` and `ALTER TYPE .. RENAME TO` of an enum type.
    pub(super) fn alter_type(&mut self, alter: &ast::AlterType) -> Result<BoundStatement, DbError> {
        let at = name_offset(&alter.name, self.begin);
        let (schema, name) = self.split_name(&alter.name, at)?;
        if let ast::AlterTypeOperation::Rename(rename) = &alter.operation
            && let Some(old) = self.catalog.enum_type(schema.as_deref(), &name)
        {
            let name = super::ident(&rename.new_name).into();
            let renamed = EnumType {
                name,
                ..EnumType::clone(&old)
            };
            return Ok(bound_ddl(Ddl::RenameEnum(renamed), "ALTER TYPE"));
        }
        let ast::AlterTypeOperation::AddValue(new) = &alter.operation else {
            return unsupported("this form of ALTER TYPE", at);
        };
        let Some(of) = self.catalog.enum_type(schema.as_deref(), &name) else {
            let message = format!("type \"{name}\" does not exist");
            return Err(DbError::postgres("42704", message));
        };
        let label_position =
            |label: &ast::Ident| match of.labels.iter().position(|l| **l == *label.value) {
                Some(at) => Ok(at),
                None => {
                    let message = format!("\"{}\" is not an existing enum label", label.value);
                    Err(DbError::postgres("22023", message))
                }
            };
        let at = match &new.position {
            None => None,
            Some(ast::AlterTypeAddValuePosition::Before(label)) => Some(label_position(label)?),
            Some(ast::AlterTypeAddValuePosition::After(label)) => Some(label_position(label)? + 1),
        };
        check_label(&new.value.value)?;
        let label = new.value.value.as_str().into();
        let if_not_exists = new.if_not_exists;
        let ddl = Ddl::AddLabel {
            enum_type: of,
            label,
            before: at,
            if_not_exists,
        };
        Ok(bound_ddl(ddl, "ALTER TYPE"))
    }

    /// Checks that a type can have a collation, and that the collation is modeled.
    fn check_collation(&self, name: &str, ty: Type, at: usize) -> Result<(), DbError> {
        let element = match ty {
            Type::Array(element) => *element,
            other => other,
        };
        if category(element) != Category::String {
            let message = format!(
                "collations are not supported by type {}",
                self.type_name(ty)
            );
            return super::error("42804", message, at);
        }
        reject_if(
            !super::table::is_bytewise(name),
            &format!("the collation {name}"),
            at,
        )
    }

    /// Binds `ALTER COLUMN .. TYPE`.
    pub(super) fn set_type(
        &mut self,
        table: &Table,
        column: usize,
        ty: &ast::DataType,
        collation: Option<&str>,
        using: Option<&ast::Expr>,
        at: usize,
    ) -> Result<AlterTable, DbError> {
        let mut keys = table.partitioned.iter().flat_map(|p| &p.keys);
        if keys.any(|key| key.column == Some(column)) {
            let message = format!(
                "cannot alter column \"{}\" because it is part of the partition key of relation \"{}\"",
                table.columns[column].name, table.name
            );
            return Err(DbError::postgres("42P16", message));
        }
        let declared = self.data_type(ty, at)?;
        if let Some(name) = collation {
            self.check_collation(name, declared.ty, at)?;
        }
        let definition = &table.columns[column];
        reject_if(
            definition.generated.is_some(),
            "changing the type of a generated column",
            at,
        )?;
        if definition.identity.is_some() {
            super::table::check_identity_type(declared.ty)?;
        }
        self.depend_on_column(table, definition);
        reject_if(
            definition.domain.is_some(),
            "changing the type of a column of a domain",
            at,
        )?;
        let cannot_cast = |subject: &str, ty: &str| {
            let message = format!("{subject} cannot be cast automatically to type {ty}");
            Err(DbError::postgres("42804", message))
        };
        let column_ref = ast::Expr::Identifier(ast::Ident::with_quote('"', &*definition.name));
        let typed = self.row_expr(table, "transform expressions", using.unwrap_or(&column_ref))?;
        let Some(value) = self.coerce(typed, declared, Context::Assignment)? else {
            return cannot_cast(
                &format!("column \"{}\"", definition.name),
                &self.type_name(declared.ty),
            );
        };
        let default = match definition.default.clone() {
            None => None,
            Some(default) => {
                let typed = Typed::new(default, definition.declared.ty, at);
                let Some(default) = self.coerce(typed, declared, Context::Assignment)? else {
                    let subject = format!("default for column \"{}\"", definition.name);
                    return cannot_cast(&subject, &self.type_name(declared.ty));
                };
                Some(default.expr)
            }
        };
        let rewrites = type_without_rewrite(&value.expr, column, definition.declared)
            .is_none_or(|(ty, _)| !has_same_storage(ty, declared.ty));
        let is_constrained =
            self.check_retyped_dependents(table, column, declared.ty, rewrites, at)?;
        Ok(AlterTable::SetType {
            column,
            declared,
            collation: collation.map(Into::into),
            rewrites,
            is_constrained,
            value: value.expr,
            default,
        })
    }

    /// Rejects a change of a column's type to `ty` if it would leave the indexes or constraints of the
    /// table stale. Returns whether a constraint, a trigger or an expression depends on the column.
    pub(super) fn check_retyped_dependents(
        &self,
        table: &Table,
        column: usize,
        ty: Type,
        rewrites: bool,
        at: usize,
    ) -> Result<bool, DbError> {
        let references =
            |key: &ForeignKey| key.parent == table.id && key.parent_columns.contains(&column);
        let tables = self.catalog.all_tables();
        let is_constrained = has_dependents(table, column)
            || tables.iter().any(|t| t.foreign_keys.iter().any(references));
        let is_key = |index: &Index| index.keys.iter().any(|key| key.column == Some(column));
        let old_type = table.columns[column].declared.ty;
        if old_type != ty && table.indexes.iter().any(is_key) {
            super::carried::reject("changing an indexed column", [old_type, ty], at)?;
        }
        // A rewrite rebuilds the indexes, but expressions keep the types that they were bound with.
        let is_stale = is_constrained || (!rewrites && table.indexes.iter().any(is_key));
        reject_if(
            is_stale && !is_same_family(old_type, ty),
            "changing the type of a column that an index or constraint uses",
            at,
        )?;
        Ok(is_constrained)
    }
}

/// If `value` leaves the stored bytes of column `at`, which has type `column_type`, unchanged,
/// returns the expression's type and modifier.
fn type_without_rewrite(
    value: &Expr,
    at: usize,
    column_type: DeclaredType,
) -> Option<(Type, Option<Modifier>)> {
    use Modifier::{Decimal, Fraction, Length};
    let (expr, to, modifier) = match value {
        Expr::Column { column, .. } if *column as usize == at => {
            return Some((column_type.ty, column_type.modifier));
        }
        Expr::Cast {
            expr, to, modifier, ..
        } => (expr, *to, *modifier),
        _ => return None,
    };
    let (from, before) = type_without_rewrite(expr, at, column_type)?;
    let fits = match (before, modifier) {
        (_, None) => true,
        (Some(Length(old)), Some(Length(new))) if to == Type::Varchar => old <= new,
        (Some(Fraction(old)), Some(Fraction(new))) => old <= new,
        (
            Some(Decimal {
                precision: old,
                scale,
            }),
            Some(Decimal {
                precision: new,
                scale: same,
            }),
        ) => old <= new && scale == same,
        _ => before == modifier,
    };
    (fits && has_same_storage(from, to)).then_some((to, modifier))
}

/// Returns whether two types store a value as the same bytes.
fn has_same_storage(a: Type, b: Type) -> bool {
    use Type::{Cidr, Inet, Text, Timestamp, TimestampTz, Varchar};
    match (a, b) {
        (Text | Varchar, Text | Varchar) | (Cidr, Inet) => true,
        (Timestamp, TimestampTz) | (TimestampTz, Timestamp) => zone::current().is_utc(),
        _ => a == b,
    }
}

/// Returns whether two types have the same values in the same order.
fn is_same_family(a: Type, b: Type) -> bool {
    let kind = |ty| match ty {
        Type::Int2 | Type::Int4 | Type::Int8 => 1,
        Type::Text | Type::Varchar => 2,
        _ => 0,
    };
    a == b || (kind(a) != 0 && kind(a) == kind(b))
}

/// Returns whether a constraint, a trigger or a stored expression may depend on a column.
fn has_dependents(table: &Table, column: usize) -> bool {
    let mut used = table
        .foreign_keys
        .iter()
        .any(|key| key.columns.contains(&column))
        || !table.exclusions.is_empty()
        || table.unmodeled.iter().any(|object| {
            object.columns.is_empty() || object.columns.contains(&table.columns[column].name)
        })
        || table
            .triggers
            .iter()
            .any(|t| t.when.is_some() || t.columns.contains(&column));
    let mut exprs: Vec<&Expr> = table.checks.iter().map(|check| &check.expr).collect();
    exprs.extend(table.columns.iter().filter_map(|c| c.generated.as_ref()));
    for index in &table.indexes {
        let computed = index.keys.iter().filter(|key| key.column.is_none());
        exprs.extend(computed.map(|key| &key.expr));
        exprs.extend(&index.predicate);
    }
    for expr in exprs {
        walk::expr(&mut expr.clone(), 0, &mut |e, _| {
            used |= matches!(e, Expr::Column { column: c, .. } if *c as usize == column);
            true
        });
    }
    used
}
