//! Binds composite values: whole-row references (`t`), field selection (`(t).column`) and expansion
//! (`(f()).*`).

use std::borrow::{Borrow, Cow};
use std::sync::Arc;

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::expr::{row_items, strip_parens};
use super::{Binder, Typed, error, unsupported};
use crate::plan::expr::{Compare, Expr, Function, Volatility};
use crate::plan::query::RangeKind;
use crate::plan::types::Type;
use crate::plan::types::coerce::Context;
use crate::plan::types::composite::RowType;
use crate::plan::walk;

/// The quoted field name that represents `row.*`, which the parser does not support.
pub(crate) const STAR: &str = "*";

/// A field of a row, and its name.
pub(super) type Field = (Typed, Arc<str>);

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

/// If an expression has the form `(row).*`, returns the row expression.
fn star_operand(tree: &ast::Expr) -> Option<&ast::Expr> {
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
    if name == STAR {
        return unsupported("(row).* in this place", at);
    }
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
        // The type of an unknown extension may be composite.
        super::carried::reject("the selection of a field", [row.ty], at)?;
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
pub(super) fn all_fields(row: &Typed) -> Result<Vec<Field>, DbError> {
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
        Type::Json | Type::Xid | Type::Record | Type::Carried(_) => false,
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

    /// Returns the fields that `name.*` or `(row).*` stands for, with their names, or `None` for any
    /// other expression (manual, "Using Composite Types in Queries").
    pub(super) fn expand_star(&mut self, tree: &ast::Expr) -> Result<Option<Vec<Field>>, DbError> {
        let tree = strip_parens(tree);
        if let ast::Expr::QualifiedWildcard(name, _) = tree {
            return self.qualified_star(name).map(Some);
        }
        let Some(row) = star_operand(tree) else {
            return Ok(None);
        };
        let typed = self.expr(row)?;
        if let (ast::Expr::Identifier(name), Expr::Param(_)) = (strip_parens(row), &typed.expr) {
            self.check_expandable(name)?;
        }
        all_fields(&typed).map(Some)
    }

    /// Binds an item of `VALUES` or of a row constructor, which is several values if it has a star.
    pub(super) fn list_item(&mut self, tree: &ast::Expr) -> Result<Vec<Typed>, DbError> {
        Ok(match self.expand_star(tree)? {
            Some(fields) => fields.into_iter().map(|(field, _)| field).collect(),
            None => vec![self.expr(tree)?],
        })
    }

    /// Binds all [items](Self::list_item) of a list.
    pub(super) fn list_items(
        &mut self,
        items: &[impl Borrow<ast::Expr>],
    ) -> Result<Vec<Typed>, DbError> {
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            values.extend(self.list_item(item.borrow())?);
        }
        Ok(values)
    }

    /// Binds `(a, b)` or `ROW(a, b)` as a value.
    pub(super) fn row_constructor(
        &mut self,
        items: &[Cow<'_, ast::Expr>],
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut fields = Vec::with_capacity(items.len());
        for typed in self.list_items(items)? {
            let typed = self.resolve_unknown(typed)?;
            // The type `record` would hide a carried field from the checks of sorting and grouping.
            super::carried::reject("a row constructor", [typed.ty], typed.at)?;
            fields.push((typed.expr, typed.ty));
        }
        Ok(Typed::new(Expr::Record(fields), Type::Record, at))
    }

    /// Binds the fields of a row constructor. Returns `None` for any other expression.
    pub(super) fn constructor_fields(
        &mut self,
        tree: &ast::Expr,
    ) -> Result<Option<Vec<Typed>>, DbError> {
        row_items(tree)
            .map(|items| self.list_items(&items))
            .transpose()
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
        // A view that reads a whole row does not depend on its columns.
        let defined_names = self.defined_names.take();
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
        self.defined_names = defined_names;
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
