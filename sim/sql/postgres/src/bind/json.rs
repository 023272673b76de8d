//! Binds calls that convert values of any type, including rows, to JSON.

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::names::Level;
use super::{Binder, Typed, constant, ident, unsupported};
use crate::parse::tokens::start_of;
use crate::plan::expr::{Expr, Function};
use crate::plan::types::Type;

/// Converts a value to JSON by the rules of `to_jsonb` or `to_json`.
pub(super) fn to_json_expr(mut typed: Typed, binary: bool) -> Result<Expr, DbError> {
    super::carried::reject("a conversion to JSON", [typed.ty], typed.at)?;
    if let Type::Row(row) = typed.ty {
        typed.reserve_copies(row.fields().count())?;
        let mut args = Vec::new();
        for (i, (name, ty)) in row.fields().enumerate() {
            let field = Expr::Call {
                function: Function::RowField(i, ty),
                args: vec![typed.expr.clone()],
            };
            args.push(Expr::Const(Value::text(name)));
            args.push(to_json_expr(Typed::new(field, ty, typed.at), binary)?);
        }
        let function = if binary {
            Function::JsonbBuildObject
        } else {
            Function::RowToJson
        };
        let json = Expr::Call { function, args };
        return Ok(super::row::unless_null(typed.expr, json));
    }
    let function = if binary {
        Function::ToJson(typed.ty)
    } else {
        Function::JsonOutput(typed.ty)
    };
    Ok(Expr::Call {
        function,
        args: vec![typed.expr],
    })
}

pub(super) fn json_type(binary: bool) -> Type {
    if binary { Type::Jsonb } else { Type::Json }
}

impl Binder<'_> {
    /// Binds `jsonb_build_object(..)` and `json_build_object(..)`.
    pub(super) fn json_object(
        &mut self,
        binary: bool,
        args: &[Typed],
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut parts = Vec::with_capacity(args.len());
        for (i, arg) in args.iter().enumerate() {
            let typed = self.any_operand(arg.clone())?;
            parts.push(if i % 2 == 0 {
                Expr::Call {
                    function: Function::JsonKey(typed.ty),
                    args: vec![typed.expr],
                }
            } else {
                to_json_expr(typed, binary)?
            });
        }
        let function = if binary {
            Function::JsonbBuildObject
        } else {
            Function::JsonBuildObject
        };
        let expr = Expr::Call {
            function,
            args: parts,
        };
        Ok(Typed::new(expr, json_type(binary), at))
    }

    /// Binds `jsonb_build_array(..)` and `json_build_array(..)`.
    pub(super) fn json_array(
        &mut self,
        binary: bool,
        args: &[Typed],
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut parts = Vec::with_capacity(args.len());
        for arg in args {
            let typed = self.any_operand(arg.clone())?;
            parts.push(to_json_expr(typed, binary)?);
        }
        let ty = json_type(binary);
        let expr = Expr::Call {
            function: Function::JsonBuildArray(ty),
            args: parts,
        };
        Ok(Typed::new(expr, ty, at))
    }

    /// Binds `jsonb_extract_path(json, name, ..)` and its variants.
    pub(super) fn json_path(
        &mut self,
        name: &str,
        args: &[Typed],
        at: usize,
    ) -> Result<Typed, DbError> {
        let ty = json_type(name.starts_with("jsonb"));
        let as_text = name.ends_with("_text");
        let whole = self.require_type(args[0].clone(), ty, name)?;
        let mut path = Vec::with_capacity(args.len() - 1);
        for arg in &args[1..] {
            path.push(self.require_type(arg.clone(), Type::Text, name)?.expr);
        }
        let expr = Expr::Call {
            function: Function::JsonPath(as_text, ty),
            args: vec![whole.expr, Expr::Array(path)],
        };
        Ok(Typed::new(expr, if as_text { Type::Text } else { ty }, at))
    }

    /// Binds the argument of a function that converts a row to JSON. If the argument names a `FROM`
    /// item or is a `ROW(..)`, returns that row as JSON.
    pub(super) fn json_argument(
        &mut self,
        function: &str,
        tree: &ast::Expr,
    ) -> Result<Option<Typed>, DbError> {
        let binary = match function {
            "to_jsonb" | "jsonb_agg" => true,
            "to_json" | "row_to_json" | "json_agg" => false,
            _ => return Ok(None),
        };
        match tree {
            ast::Expr::Identifier(name) => {
                let folded = ident(name);
                let hides = |level: &Level| level.names.columns.iter().any(|c| *c.name == *folded);
                if self.levels.iter().any(hides) {
                    return Ok(None);
                }
                self.table_as_json(name, binary)
            }
            ast::Expr::QualifiedWildcard(name, _)
                if let [ast::ObjectNamePart::Identifier(name)] = &name.0[..] =>
            {
                self.table_as_json(name, binary)
            }
            row @ ast::Expr::Function(call)
                if function != "json_agg"
                    && function != "jsonb_agg"
                    && call.name.to_string().eq_ignore_ascii_case("row") =>
            {
                self.record_as_json(row, binary).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Converts a whole-row reference to a `FROM` item or a variable to JSON.
    fn table_as_json(&mut self, name: &ast::Ident, binary: bool) -> Result<Option<Typed>, DbError> {
        let at = start_of(name.span);
        if let Some(row) = self.item_row(&ident(name), at)? {
            let json = self.fields_as_json(row.fields, binary, at)?;
            return Ok(Some(Typed::new(
                row.null_extension.wrap(json.expr),
                json.ty,
                at,
            )));
        }
        let Some(fields) = self.variable_fields(name)? else {
            return Ok(None);
        };
        let fields = fields
            .into_iter()
            .map(|(typed, name)| (name.to_string(), typed));
        self.fields_as_json(fields.collect(), binary, at).map(Some)
    }

    /// Converts `ROW(a, b)` to JSON. Its fields are named `f1`, `f2` and so forth.
    fn record_as_json(&mut self, tree: &ast::Expr, binary: bool) -> Result<Typed, DbError> {
        let at = super::start_offset(tree, self.begin);
        let Some(values) = self.constructor_fields(tree)? else {
            return unsupported("this field of a row", at);
        };
        let mut fields = Vec::with_capacity(values.len());
        for (i, typed) in values.into_iter().enumerate() {
            fields.push((format!("f{}", i + 1), self.resolve_unknown(typed)?));
        }
        self.fields_as_json(fields, binary, at)
    }

    fn fields_as_json(
        &mut self,
        fields: Vec<(String, Typed)>,
        binary: bool,
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut args = Vec::with_capacity(2 * fields.len());
        for (name, typed) in fields {
            args.push(constant(Value::text(name), Type::Text, at).expr);
            args.push(to_json_expr(typed, binary)?);
        }
        let function = if binary {
            Function::JsonbBuildObject
        } else {
            Function::RowToJson
        };
        let expr = Expr::Call { function, args };
        Ok(Typed::new(expr, json_type(binary), at))
    }
}
