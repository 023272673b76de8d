//! Binds composite values: whole-row references (`t`), field selection (`(t).column`) and expansion
//! (`(f()).*`).

use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::{Binder, Typed, error, unsupported};
use crate::plan::expr::{Compare, Expr, Function, Volatility};
use crate::plan::query::RangeKind;
use crate::plan::types::Type;
use crate::plan::types::coerce::Context;
use crate::plan::types::composite::RowType;
use crate::plan::walk;

/// The quoted field name that represents `row.*`, which the parser does not support.
pub(crate) const STAR: &str = "*";

/// Detects that an outer join null-extended a `FROM` item. Holds a `NOT NULL` column of the item,
/// if a check is needed.
pub(super) struct NullExtension(Option<Expr>);

impl NullExtension {
    /// Wraps `expr` so that it is NULL if the row is null-extended.
    pub(super) fn wrap(self, expr: Expr) -> Expr {
        match self.0 {
            None => expr,
            Some(key) => unless_null(key, expr),
        }
    }
}

/// Builds an expression that is NULL if `key` is NULL, and `expr` otherwise.
pub(super) fn unless_null(key: Expr, expr: Expr) -> Expr {
    let absent = Expr::IsNull {
        expr: Box::new(key),
        negated: false,
    };
    Expr::Case {
        branches: vec![(absent, Expr::Const(Value::Null))],
        otherwise: Box::new(expr),
    }
}

/// The whole row of a `FROM` item.
pub(super) struct WholeRow {
    /// The name of the table, or `record`.
    name: String,
    /// The fields of the row.
    pub(super) fields: Vec<(String, Typed)>,
    /// The test for a null-extended row.
    pub(super) null_extension: NullExtension,
}

/// If a select-list item has the form `(row).*`, returns the row expression.
pub(super) fn star_operand(tree: &ast::Expr) -> Option<&ast::Expr> {
    let ast::Expr::CompoundFieldAccess { root, access_chain } = tree else {
        return None;
    };
    match &access_chain[..] {
        [ast::AccessExpr::Dot(ast::Expr::Identifier(name))]
            if name.value == STAR && name.quote_style.is_some() =>
        {
            Some(root)
        }
        _ => None,
    }
}

/// Selects a field of a row.
pub(super) fn field(row: Typed, name: &str, at: usize) -> Result<Typed, DbError> {
    let Type::Row(ty) = row.ty else {
        if row.ty == Type::Record {
            // The fields of a row constructor are named `f1`, `f2` and so forth.
            let number = name.strip_prefix('f').and_then(|n| n.parse::<usize>().ok());
            if !matches!(&row.expr, Expr::Record(all) if number.is_none_or(|n| n > all.len())) {
                return unsupported("a field of an anonymous record", at);
            }
            let message = format!("could not identify column \"{name}\" in record data type");
            return error("42703", message, at);
        }
        let message = format!(
            "column notation .{name} applied to type {}, which is not a composite type",
            row.ty.name()
        );
        return error("42809", message, at);
    };
    let found = all_fields(&row)?.into_iter().find(|(_, n)| **n == *name);
    match found {
        Some((typed, _)) => Ok(typed),
        None => {
            let message = format!("column \"{name}\" not found in data type {}", ty.name());
            error("42703", message, at)
        }
    }
}

/// Returns all fields of a row, with their names.
pub(super) fn all_fields(row: &Typed) -> Result<Vec<(Typed, Arc<str>)>, DbError> {
    let Type::Row(ty) = row.ty else {
        return unsupported("the fields of this value", row.at);
    };
    if !matches!(row.expr, Expr::Record(_)) {
        row.clone().reserve_copies(ty.fields().count())?;
    }
    let each = ty.fields().enumerate().map(|(i, (name, ty))| {
        let expr = match &row.expr {
            // Take the field directly from the row constructor.
            Expr::Record(fields) => fields[i].0.clone(),
            whole => Expr::Call {
                function: Function::RowField(i, ty),
                args: vec![whole.clone()],
            },
        };
        (Typed::new(expr, ty, row.at), name.into())
    });
    Ok(each.collect())
}

/// Returns whether values of a type can be compared as a field of a composite value.
fn is_comparable_field(ty: Type) -> bool {
    match ty {
        Type::Json | Type::Xid | Type::Record => false,
        Type::Array(element) => is_comparable_field(*element),
        Type::Row(row) => row.fields().all(|(_, ty)| is_comparable_field(ty)),
        _ => true,
    }
}

impl Binder<'_> {
    /// Applies the type modifiers of the fields of `row` to a value that was converted to that type.
    pub(super) fn fit_fields(
        &mut self,
        value: Typed,
        row: RowType,
        context: Context,
    ) -> Result<Typed, DbError> {
        let owner = self
            .catalog
            .row_type_owner(row)
            .and_then(|id| self.catalog.table(id));
        let columns = owner.iter().flat_map(|table| &table.columns);
        let types: Vec<_> = columns.filter(|c| !c.dropped).map(|c| c.declared).collect();
        if types.iter().all(|ty| ty.modifier.is_none()) || value.expr == Expr::Const(Value::Null) {
            return Ok(value);
        }
        // Each field evaluates the value again.
        if walk::volatility(&value.expr) == Volatility::Volatile {
            return unsupported("a volatile value for a row with type modifiers", value.at);
        }
        let mut fields = Vec::new();
        for ((field, _), declared) in all_fields(&value)?.into_iter().zip(types) {
            let fitted = self.apply_cast(field, declared, context)?;
            fields.push((fitted.expr, fitted.ty));
        }
        let expr = unless_null(value.expr, Expr::Record(fields));
        Ok(Typed { expr, ..value })
    }

    /// Binds a comparison of two composite values, which treats NULL fields as equal.
    pub(super) fn compare_composites(
        &self,
        op: Compare,
        (left, left_type): (&Typed, RowType),
        (right, right_type): (&Typed, RowType),
        at: usize,
    ) -> Result<Typed, DbError> {
        // The server fails only if the comparison reaches such a field.
        let types = |row: RowType| row.fields().map(|(_, ty)| ty);
        if !types(left_type).eq(types(right_type)) || !is_comparable_field(left.ty) {
            return unsupported("comparing rows with fields that cannot be compared", at);
        }
        let expr = Expr::Compare {
            op,
            by: self.comparison(left.ty),
            sides: Box::new((left.expr.clone(), right.expr.clone())),
        };
        Ok(Typed::new(expr, Type::Bool, at))
    }

    /// Binds the fields of a row constructor, in which `name.*` stands for the fields of a row.
    /// Returns `None` for any other expression.
    pub(super) fn constructor_fields(
        &mut self,
        tree: &ast::Expr,
    ) -> Result<Option<Vec<Typed>>, DbError> {
        use ast::{FunctionArg, FunctionArgExpr};
        if let Some(items) = super::expr::row_items(tree) {
            let fields = items.into_iter().map(|item| self.expr(item));
            return fields.collect::<Result<_, _>>().map(Some);
        }
        let ast::Expr::Function(call) = tree else {
            return Ok(None);
        };
        let is_row = call.name.to_string().eq_ignore_ascii_case("row");
        let (ast::FunctionArguments::List(list), true) = (&call.args, is_row) else {
            return Ok(None);
        };
        let mut fields = Vec::new();
        for arg in &list.args {
            match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(item)) => fields.push(self.expr(item)?),
                FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
                    let row = self.starred_variable(name)?;
                    fields.extend(all_fields(&row)?.into_iter().map(|(field, _)| field));
                }
                _ => return Ok(None),
            }
        }
        Ok(Some(fields))
    }

    /// Returns the whole row of the `FROM` item with the given name.
    pub(super) fn item_row(&mut self, name: &str, at: usize) -> Result<Option<WholeRow>, DbError> {
        let Some((index, distance, entry)) = self.find_table(name) else {
            return Ok(None);
        };
        let level = &self.levels[index];
        let found = level.range[entry].clone();
        let alone = level.range.len() == 1;
        let column = |i: usize| Expr::Column {
            level: distance as u32,
            entry: entry as u32,
            column: i as u32,
        };
        let mut fields = Vec::new();
        // A NOT NULL column is null only in a row that an outer join null-extended.
        let mut never_null = None;
        for (i, each) in found.columns.iter().enumerate() {
            let mut field = &each.name;
            if let RangeKind::Table(table) = &found.kind {
                if table.columns[i].dropped {
                    continue;
                }
                // The row has the current columns of the table, even in an older view.
                if field.is_empty() {
                    field = &table.columns[i].name;
                } else if self.visible_column_name(table, i) != table.columns[i].name {
                    return unsupported("a whole row with a renamed column in a view", at);
                }
                if table.columns[i].not_null {
                    never_null.get_or_insert(i);
                }
            }
            let typed = Typed::new(column(i), each.ty, at);
            self.record_column_ref(index, distance, &typed);
            fields.push((field.to_string(), typed));
        }
        let absent = match never_null {
            _ if alone => None,
            Some(key) => Some(column(key)),
            None => {
                return unsupported(
                    "a whole-row reference to a joined table without a NOT NULL column",
                    at,
                );
            }
        };
        let name = match &found.kind {
            RangeKind::Table(table) => table.name.to_string(),
            _ => "record".to_owned(),
        };
        Ok(Some(WholeRow {
            name,
            fields,
            null_extension: NullExtension(absent),
        }))
    }

    /// Returns whether a name refers to the row of a `FROM` item rather than to a column.
    pub(super) fn is_whole_row_ref(&self, name: &str) -> bool {
        let mut columns = self.levels.iter().flat_map(|level| &level.names.columns);
        self.find_table(name).is_some() && columns.all(|column| *column.name != *name)
    }

    /// Binds a whole-row reference as a value.
    pub(super) fn whole_row(&mut self, name: &str, at: usize) -> Result<Option<Typed>, DbError> {
        let Some(row) = self.item_row(name, at)? else {
            return Ok(None);
        };
        let fields = row
            .fields
            .iter()
            .map(|(name, typed)| (name.as_str(), typed.ty));
        let ty = Type::Row(RowType::new(&row.name, fields));
        let fields = row
            .fields
            .into_iter()
            .map(|(_, typed)| (typed.expr, typed.ty));
        let expr = row.null_extension.wrap(Expr::Record(fields.collect()));
        Ok(Some(Typed::new(expr, ty, at)))
    }
}
