//! Binds array constructors, subscripts and field selection.

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::expr::strip_parens;
use super::{Binder, Typed, error, ident, reject_if, unsupported};
use crate::plan::expr::{Expr, Function};
use crate::plan::query::{SubPlan, SubqueryKind};
use crate::plan::types::Type;

impl Binder<'_> {
    pub(super) fn array(&mut self, array: &ast::Array, at: usize) -> Result<Typed, DbError> {
        let ast::Array { elem, named } = array;
        reject_if(!named, "an array without ARRAY", at)?;
        if let [ast::Expr::Subquery(query)] = elem.as_slice() {
            let plan = self.subplan(query, SubqueryKind::Rows)?;
            return self.array_subquery(plan, at);
        }
        if elem.is_empty() {
            // The node of an empty array has no span.
            let lower = self.text.to_ascii_lowercase();
            let found = lower.get(self.begin..).and_then(|t| t.find("array"));
            let at = found.map_or(at, |i| self.begin + i);
            return error("42P18", "cannot determine type of empty array", at);
        }
        let mut items = Vec::with_capacity(elem.len());
        for item in elem {
            items.push(self.expr(item)?);
        }
        let (items, ty) = self.unify(items, "ARRAY")?;
        let Some(array) = super::datatype::array_of(ty) else {
            return unsupported(format!("arrays of {}", ty.name()), at);
        };
        let items = items.into_iter().map(|t| t.expr).collect();
        Ok(Typed::new(Expr::Array(items), array, at))
    }

    pub(super) fn array_subquery(&mut self, plan: SubPlan, at: usize) -> Result<Typed, DbError> {
        let [column] = plan.query.columns.as_slice() else {
            return error("42601", "subquery must return only one column", at);
        };
        let Some(array) = super::datatype::array_of(column.ty) else {
            return unsupported(format!("arrays of {}", column.ty.name()), at);
        };
        Ok(Typed::new(Expr::ArraySubquery(Box::new(plan)), array, at))
    }

    /// Binds field selections, array subscripts and array slices.
    pub(super) fn indirection(
        &mut self,
        root: &ast::Expr,
        chain: &[ast::AccessExpr],
        at: usize,
    ) -> Result<Typed, DbError> {
        // If `t` is a `FROM` item, `(t).column` means `t.column`.
        if let (ast::Expr::Identifier(name), [ast::AccessExpr::Dot(ast::Expr::Identifier(field))]) =
            (strip_parens(root), chain)
            && self.is_whole_row_ref(&ident(name))
        {
            return self.qualified_column(&[name.clone(), field.clone()]);
        }
        // In `t.column[i]`, the parser treats the column name as a field of `t`.
        let (mut whole, chain) = match (root, chain) {
            (
                ast::Expr::Identifier(table),
                [
                    ast::AccessExpr::Dot(ast::Expr::Identifier(column)),
                    rest @ ..,
                ],
            ) if self.find_table(&ident(table)).is_some() => (
                self.qualified_column(&[table.clone(), column.clone()])?,
                rest,
            ),
            _ => (self.expr(root)?, chain),
        };
        // `TG_ARGV` is indexed from 0, unlike all other arrays.
        let from_zero =
            matches!(strip_parens(root), ast::Expr::Identifier(name) if ident(name) == "tg_argv");
        for access in chain {
            whole = match access {
                ast::AccessExpr::Dot(ast::Expr::Identifier(name)) => {
                    super::row::field(whole, &ident(name), at)?
                }
                ast::AccessExpr::Subscript(subscript) => {
                    self.subscript(whole, subscript, from_zero, at)?
                }
                ast::AccessExpr::Dot(_) => {
                    return unsupported("this kind of field selection", at);
                }
            };
        }
        Ok(whole)
    }

    fn subscript(
        &mut self,
        array: Typed,
        subscript: &ast::Subscript,
        from_zero: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        if let (Type::Jsonb, ast::Subscript::Index { index }) = (array.ty, subscript) {
            let key = self.expr(index)?;
            let key = match key.ty {
                Type::Int2 | Type::Int4 => self.explicit_cast(key, Type::Text.into())?,
                _ => self.require_type(key, Type::Text, "jsonb subscript")?,
            };
            let expr = Expr::Call {
                function: Function::JsonPath(false, Type::Jsonb),
                args: vec![array.expr, Expr::Array(vec![key.expr])],
            };
            return Ok(Typed::new(expr, Type::Jsonb, at));
        }
        let (array, is_vector) = super::system::as_array(array);
        let from_zero = from_zero || is_vector;
        let Type::Array(element) = array.ty else {
            super::carried::reject("a subscript", [array.ty], at)?;
            return error(
                "42804",
                format!(
                    "cannot subscript type {} because it does not support subscripting",
                    self.type_name(array.ty)
                ),
                at,
            );
        };
        let index = match subscript {
            ast::Subscript::Index { index } => index,
            ast::Subscript::Slice {
                lower_bound,
                upper_bound,
                stride: None,
            } => {
                let mut args = vec![array.expr];
                for (bound, open) in [(lower_bound, 1), (upper_bound, i32::MAX)] {
                    args.push(match bound {
                        None => Expr::Const(Value::Int(open.into())),
                        Some(bound) => {
                            let bound = self.expr(bound)?;
                            let bound = self.require_type(bound, Type::Int4, "array subscript")?;
                            if from_zero {
                                super::system::offset(bound.expr, 1)
                            } else {
                                bound.expr
                            }
                        }
                    });
                }
                let function = Function::ArraySlice;
                return Ok(Typed::new(Expr::Call { function, args }, array.ty, at));
            }
            ast::Subscript::Slice { .. } => return unsupported("a stride in a subscript", at),
        };
        let index = self.expr(index)?;
        let index = self.require_type(index, Type::Int4, "array subscript")?;
        let index = if from_zero {
            super::system::offset(index.expr, 1)
        } else {
            index.expr
        };
        let expr = Expr::Call {
            function: Function::ArrayElement,
            args: vec![array.expr, index],
        };
        Ok(Typed::new(expr, *element, at))
    }
}
