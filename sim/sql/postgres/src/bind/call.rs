//! Binds function calls: special syntactic forms, polymorphic functions and overload resolution.

use std::borrow::Cow;

use rowlock_model::{DbError, Value};
use sqlparser::ast::{
    self, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments,
};

use super::datatype::array_of;
use super::expr::argument_expr;
use super::names::ExprContext;
use super::operator::{Candidate, Implementation, candidate, resolve_overload};
use super::{
    Binder, Typed, builtins, constant, error, functions, ident, reject_if, start_offset,
    unsupported,
};
use crate::parse::tokens::start_of;
use crate::plan::expr::{Compare, Expr, Function, HostFunction};
use crate::plan::query::SubqueryKind;
use crate::plan::types::coerce::Context;
use crate::plan::types::{DeclaredType, Modifier, RegKind, Type};
use crate::plan::unmodeled::ObjectKind;

/// Keywords that `sqlparser` takes for the name of a function if a parenthesis follows them.
const SYNTACTIC_FORMS: [&str; 15] = [
    "all",
    "any",
    "current_time",
    "grouping",
    "normalize",
    "some",
    "values",
    "variadic",
    "xmlconcat",
    "xmlelement",
    "xmlforest",
    "xmlparse",
    "xmlpi",
    "xmlroot",
    "xmlserialize",
];

/// A destructured function call.
pub(super) struct Call<'a> {
    /// The schema qualifier. `None` for an unqualified name or `pg_catalog`.
    schema: Option<String>,
    pub(super) name: String,
    pub(super) at: usize,
    pub(super) args: Vec<Cow<'a, ast::Expr>>,
    /// The names of named arguments, parallel to `args`.
    names: Vec<Option<String>>,
    pub(super) star: bool,
    pub(super) distinct: bool,
    pub(super) order: Vec<ast::OrderByExpr>,
    pub(super) filter: Option<&'a ast::Expr>,
    pub(super) over: Option<&'a ast::WindowType>,
}

impl<'a> Call<'a> {
    /// Destructures a call, rejecting syntax that is not modeled.
    fn from_ast(f: &'a ast::Function) -> Result<Call<'a>, DbError> {
        let ast::Function {
            name,
            uses_odbc_syntax,
            parameters,
            args,
            within_group,
            filter,
            null_treatment,
            over,
        } = f;
        let last = name.0.last().and_then(|p| p.as_ident());
        let at = name
            .0
            .first()
            .and_then(|p| p.as_ident())
            .map_or(0, |i| start_of(i.span));
        reject_if(*uses_odbc_syntax, "ODBC syntax", at)?;
        reject_if(
            !matches!(parameters, FunctionArguments::None),
            "function parameters",
            at,
        )?;
        reject_if(!within_group.is_empty(), "WITHIN GROUP", at)?;
        reject_if(null_treatment.is_some(), "IGNORE NULLS", at)?;
        let schema = match &name.0[..] {
            [schema, _] => schema.as_ident().map(ident),
            _ => None,
        };
        let mut call = Call {
            schema: schema.filter(|schema| schema != "pg_catalog"),
            name: last.map(ident).unwrap_or_default(),
            at,
            args: Vec::new(),
            names: Vec::new(),
            star: false,
            distinct: false,
            order: Vec::new(),
            filter: filter.as_deref(),
            over: over.as_ref(),
        };
        match args {
            FunctionArguments::None => {}
            FunctionArguments::Subquery(_) => {
                return unsupported("a subquery as a function argument", at);
            }
            FunctionArguments::List(list) => call.parse_arguments(list)?,
        }
        Ok(call)
    }

    fn parse_arguments(&mut self, list: &'a ast::FunctionArgumentList) -> Result<(), DbError> {
        let ast::FunctionArgumentList {
            duplicate_treatment,
            args,
            clauses,
        } = list;
        self.distinct = matches!(duplicate_treatment, Some(DuplicateTreatment::Distinct));
        for arg in args {
            let (name, value) = match arg {
                FunctionArg::Unnamed(value) => (None, value),
                FunctionArg::Named {
                    name,
                    arg,
                    operator: _,
                } => (Some(ident(name)), arg),
                FunctionArg::ExprNamed {
                    name: ast::Expr::Identifier(name),
                    arg,
                    operator: _,
                } => (Some(ident(name)), arg),
                FunctionArg::ExprNamed { .. } => {
                    return unsupported("an expression as argument name", self.at);
                }
            };
            match argument_expr(value) {
                Some(tree) => {
                    self.args.push(tree);
                    self.names.push(name);
                }
                None if *value == FunctionArgExpr::Wildcard => self.star = true,
                None => return unsupported("* with options as function argument", self.at),
            }
        }
        for clause in clauses {
            match clause {
                FunctionArgumentClause::OrderBy(keys) => self.order = keys.clone(),
                _ => return unsupported("a clause inside a function call", self.at),
            }
        }
        Ok(())
    }

    fn has_names(&self) -> bool {
        self.names.iter().any(Option::is_some)
    }

    fn is_plain(&self) -> bool {
        !self.star
            && !self.distinct
            && self.order.is_empty()
            && self.filter.is_none()
            && self.over.is_none()
    }
}

impl Binder<'_> {
    /// Binds a function call.
    pub(super) fn function(&mut self, f: &ast::Function) -> Result<Typed, DbError> {
        if let FunctionArguments::Subquery(query) = &f.args
            && f.name.to_string().eq_ignore_ascii_case("array")
        {
            // The parser represents `ARRAY(SELECT ..)` as a function call.
            let plan = self.subplan(query, SubqueryKind::Rows)?;
            return self.array_subquery(plan, start_offset(f, self.begin));
        }
        let call = Call::from_ast(f)?;
        if call.schema.is_some() {
            return self.user_call(&call);
        }
        let is_quoted = f
            .name
            .0
            .iter()
            .any(|p| p.as_ident().is_some_and(|i| i.quote_style.is_some()));
        if SYNTACTIC_FORMS.contains(&call.name.as_str()) && !is_quoted {
            return unsupported(format!("this use of {}", call.name.to_uppercase()), call.at);
        }
        let is_any_value = call.name == "any_value" && self.has_newer_function(&call.name);
        if super::aggregate::is_aggregate(&call.name) || is_any_value || call.over.is_some() {
            return self.aggregate_call(&call);
        }
        if !call.is_plain() {
            if call.star {
                self.depend_on_named(ObjectKind::Function, None, &call.name);
                return error(
                    "42809",
                    format!(
                        "{}(*) specified, but {} is not an aggregate function",
                        call.name, call.name
                    ),
                    call.at,
                );
            }
            return unsupported("aggregate syntax on a plain function", call.at);
        }
        if matches!(f.args, FunctionArguments::None) {
            return self.keyword_function(&call);
        }
        match call.name.as_str() {
            "coalesce" | "greatest" | "least" => return self.variadic_common(&call),
            "nullif" => return self.null_if(&call),
            "row_number" | "rank" | "dense_rank" | "percent_rank" | "cume_dist" | "ntile"
            | "lag" | "lead" | "first_value" | "last_value" | "nth_value" => {
                return error(
                    "42809",
                    format!("window function {} requires an OVER clause", call.name),
                    call.at,
                );
            }
            "merge_action" if call.args.is_empty() && self.has_newer_function(&call.name) => {
                return self.merge_action_call(call.at);
            }
            "current_timestamp" | "localtimestamp" | "localtime" if !is_quoted => {
                return self.rounded_time(&call);
            }
            "row_to_json" if call.args.len() == 2 => {
                return unsupported("row_to_json with line feeds", call.at);
            }
            "pg_typeof" => return self.pg_typeof(&call),
            "make_interval" if call.has_names() => {
                return self.named_interval(&call);
            }
            "pg_snapshot_xmin"
            | "txid_snapshot_xmin"
            | "pg_snapshot_xmax"
            | "txid_snapshot_xmax"
            | "pg_visible_in_snapshot" => return self.snapshot_function(&call),
            name if super::set_returning::returns_set(name) => {
                if let ExprContext::Clause(clause) = self.level().context {
                    return error(
                        "0A000",
                        format!("set-returning functions are not allowed in {clause}"),
                        call.at,
                    );
                }
                return unsupported("a set-returning function inside an expression", call.at);
            }
            _ => {}
        }
        if call.has_names() {
            return self.named_call(None, &call);
        }
        let mut args = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            let mut typed = match self.json_argument(&call.name, arg)? {
                Some(row) => row,
                None => self.expr(arg)?,
            };
            self.resolve_param_type(&mut typed);
            args.push(typed);
        }
        self.call(&call.name, args, call.at)
    }

    /// Binds a schema-qualified call, which can only refer to a user-defined function.
    fn user_call(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let schema = self.function_schema(call.schema.clone(), call.at)?;
        let schema = schema.as_deref();
        reject_if(
            !call.is_plain(),
            "aggregate syntax on a plain function",
            call.at,
        )?;
        if call.has_names() {
            return self.named_call(schema, call);
        }
        let args = call.args.iter().map(|arg| self.expr(arg));
        let args = args.collect::<Result<_, _>>()?;
        self.call_in(schema, &call.name, args, call.at)
    }

    /// Binds a call of a user-defined function that has named arguments.
    fn named_call(&mut self, schema: Option<&str>, call: &Call<'_>) -> Result<Typed, DbError> {
        let names = call.names.iter().cloned();
        let args = Vec::from_iter(names.zip(call.args.iter().map(Cow::as_ref)));
        let (chosen, args) = self.resolve_named(schema, &call.name, &args, call.at)?;
        self.build_call(&chosen, args, call.at)
    }

    /// Resolves a call whose arguments are already bound.
    pub(super) fn call(
        &mut self,
        name: &str,
        args: Vec<Typed>,
        at: usize,
    ) -> Result<Typed, DbError> {
        self.call_in(None, name, args, at)
    }

    /// Resolves a call whose arguments are already bound. With a schema, only user-defined
    /// functions are considered.
    pub(super) fn call_in(
        &mut self,
        schema: Option<&str>,
        name: &str,
        args: Vec<Typed>,
        at: usize,
    ) -> Result<Typed, DbError> {
        let types: Vec<Type> = args.iter().map(|a| a.ty).collect();
        // Only a user-defined function can take a carried value, because its body is checked in turn.
        let carried_check = super::carried::reject(
            format_args!("the function {name}"),
            types.iter().copied(),
            at,
        );
        let is_plain = schema.is_none() && carried_check.is_ok();
        super::citext::check_call(name, &args, at)?;
        if is_plain && let Some(typed) = self.catalog_call(name, &args, at)? {
            return Ok(typed);
        }
        if is_plain && let Some(typed) = self.polymorphic_call(name, &args, at)? {
            return Ok(typed);
        }
        let mut candidates = match schema {
            None => functions::candidates(name),
            Some(_) => Vec::new(),
        };
        // A built-in function hides that of an extension, as with `gen_random_uuid`.
        if candidates.is_empty() {
            candidates.extend(self.extension_function(schema, name, at)?);
        }
        if is_plain && self.has_newer_function(name) {
            candidates.extend(functions::newer_candidates(name));
        }
        candidates.extend(self.user_candidates(schema, name, &types));
        let chosen = resolve_overload(&candidates, &types);
        self.depend_on_overloads(
            ObjectKind::Function,
            (schema, name),
            &types,
            chosen.as_ref().ok(),
        );
        match chosen {
            Ok(chosen) => self.build_call(&chosen, args, at),
            Err(ambiguous) => {
                carried_check?;
                let type_names: Vec<String> = types.iter().map(|t| self.type_name(*t)).collect();
                let full = super::from::display_name(schema, name);
                let signature = format!("{full}({})", type_names.join(", "));
                if ambiguous {
                    return error("42725", format!("function {signature} is not unique"), at);
                }
                if schema == Some("information_schema") && name.starts_with("_pg_") {
                    return unsupported(format!("the function {full}"), at);
                }
                let may_be_newer = (self.has_newer_function(name)
                    || (candidates.is_empty() && is_unmodeled_builtin(name)))
                    && self.catalog.routines(None, name).is_empty();
                if is_plain && (builtins::has_function(name, &types) || may_be_newer) {
                    return unsupported(format!("the function {name}"), at);
                }
                if matches!(types[..], [Type::Row(row)] if row.fields().any(|(f, _)| f == name)) {
                    return unsupported("a field in functional notation", at);
                }
                error("42883", format!("function {signature} does not exist"), at)
            }
        }
    }

    /// Binds a function that is written without parentheses, such as `current_timestamp`.
    fn keyword_function(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let at = call.at;
        let now = Typed::new(
            Expr::Host {
                function: HostFunction::TransactionTimestamp,
                args: Vec::new(),
            },
            Type::TimestampTz,
            at,
        );
        let named = |function, ty| {
            Ok(Typed::new(
                Expr::Host {
                    function,
                    args: Vec::new(),
                },
                ty,
                at,
            ))
        };
        let target = match call.name.as_str() {
            "current_timestamp" => return Ok(now),
            "current_date" => Type::Date,
            "localtimestamp" => Type::Timestamp,
            "localtime" => Type::Time,
            "current_user" | "user" | "current_role" => {
                return named(HostFunction::CurrentUser, Type::Name);
            }
            "session_user" => return named(HostFunction::SessionUser, Type::Name),
            "current_catalog" => return named(HostFunction::CurrentDatabase, Type::Name),
            "current_schema" => return named(HostFunction::CurrentSchema, Type::Name),
            other => return unsupported(format!("{other} without parentheses"), at),
        };
        match self.coerce(now, target, Context::Explicit)? {
            Some(typed) => Ok(typed),
            None => unsupported("this function", at),
        }
    }

    /// Binds a call such as `current_timestamp(3)`, which rounds the seconds to that many digits.
    fn rounded_time(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let digits = match call.args[..] {
            [
                Cow::Borrowed(ast::Expr::Value(ast::ValueWithSpan {
                    value: ast::Value::Number(digits, _),
                    ..
                })),
            ] => digits.parse::<u32>().ok(),
            _ => None,
        };
        let Some(digits) = digits else {
            let (near, at) = match call.args.first() {
                Some(arg) => (arg.to_string(), start_offset(&**arg, call.at)),
                None => (")".to_owned(), call.at),
            };
            return error("42601", format!("syntax error at or near \"{near}\""), at);
        };
        let exact = self.keyword_function(call)?;
        let declared = DeclaredType {
            ty: exact.ty,
            modifier: Some(Modifier::Fraction(digits.min(6))),
        };
        match self.coerce(exact, declared, Context::Explicit)? {
            Some(rounded) => Ok(rounded),
            None => unsupported("this function", call.at),
        }
    }

    /// Binds a bare identifier that the server treats as a function, such as `current_user`.
    pub(super) fn identifier_function(&mut self, name: &ast::Ident) -> Option<Typed> {
        if name.quote_style.is_some() {
            return None;
        }
        let function = match ident(name).as_str() {
            "current_schema" => HostFunction::CurrentSchema,
            "current_role" | "current_user" | "user" => HostFunction::CurrentUser,
            "session_user" => HostFunction::SessionUser,
            "current_catalog" => HostFunction::CurrentDatabase,
            _ => return None,
        };
        let expr = Expr::Host {
            function,
            args: Vec::new(),
        };
        Some(Typed::new(expr, Type::Name, start_of(name.span)))
    }

    fn variadic_common(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let mut list = Vec::with_capacity(call.args.len());
        for arg in &call.args {
            list.push(self.expr(arg)?);
        }
        let (list, ty) = self.unify(list, &call.name.to_ascii_uppercase())?;
        let exprs: Vec<Expr> = list.into_iter().map(|t| t.expr).collect();
        let expr = match call.name.as_str() {
            "coalesce" => Expr::Coalesce(exprs),
            name => {
                super::carried::reject(name, [ty], call.at)?;
                super::coerce::reject_order_by_oid(name, ty, call.at)?;
                Expr::MinMax {
                    greatest: name == "greatest",
                    by: self.comparison(ty),
                    args: exprs,
                }
            }
        };
        Ok(Typed::new(expr, ty, call.at))
    }

    fn null_if(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let [a, b] = call.args.as_slice() else {
            return error("42601", "syntax error at or near \")\"", call.at);
        };
        let left = self.expr(a)?;
        let right = self.expr(b)?;
        let left_type = left.ty;
        let right_type = right.ty;
        self.call_arg_types.clear();
        let (by, left, right) = self.compare(Compare::Eq, left, right, call.at)?;
        // The result is the first argument as the operator receives it, which may be converted.
        let ty = self.call_arg_types.first().copied().unwrap_or(left_type);
        let expr = Expr::NullIf {
            by,
            sides: Box::new((left, right)),
        };
        let typed = Typed::new(expr, ty, call.at);
        // The server compares dates and timestamps with each other without converting them.
        let is_datetime = |ty: Type| matches!(ty, Type::Date | Type::Timestamp | Type::TimestampTz);
        if ty != left_type
            && is_datetime(left_type)
            && is_datetime(right_type)
            && let Some(original) = self.coerce(typed.clone(), left_type, Context::Explicit)?
        {
            return Ok(original);
        }
        Ok(typed)
    }

    fn pg_typeof(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let [arg] = call.args.as_slice() else {
            return unsupported("pg_typeof with multiple arguments", call.at);
        };
        let typed = self.expr(arg)?;
        let name = self.type_name(typed.ty);
        Ok(constant(
            Value::text(name),
            Type::Reg(RegKind::Type),
            call.at,
        ))
    }

    /// Binds `make_interval` with named arguments, such as `make_interval(mins => 5)`.
    fn named_interval(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        const NAMES: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
        let mut args: Vec<Option<Typed>> = vec![None; 7];
        for (i, (arg, name)) in call.args.iter().zip(&call.names).enumerate() {
            let index = match name {
                None => i,
                Some(name) => match NAMES.iter().position(|n| n == name) {
                    Some(index) => index,
                    None => {
                        return error("42883", "function make_interval does not exist", call.at);
                    }
                },
            };
            args[index] = Some(self.expr(arg)?);
        }
        let zero = |i: usize| match i {
            6 => constant(Value::Float(0.0), Type::Float8, call.at),
            _ => constant(Value::Int(0), Type::Int4, call.at),
        };
        let args: Vec<Typed> = args
            .into_iter()
            .enumerate()
            .map(|(i, a)| a.unwrap_or_else(|| zero(i)))
            .collect();
        self.call("make_interval", args, call.at)
    }

    /// Binds a function of the statement's own snapshot, the only snapshot that is modeled.
    fn snapshot_function(&mut self, call: &Call<'_>) -> Result<Typed, DbError> {
        let own = |e: Option<&ast::Expr>| match e {
            Some(ast::Expr::Function(f)) => {
                let name = f.name.to_string().to_ascii_lowercase();
                matches!(
                    name.as_str(),
                    "pg_current_snapshot" | "txid_current_snapshot"
                )
            }
            _ => false,
        };
        if !own(call.args.last().map(Cow::as_ref)) {
            return unsupported("snapshots other than the current one", call.at);
        }
        let ty = if call.name.starts_with("txid") {
            Type::Int8
        } else {
            Type::Xid8
        };
        let (function, args, ty) = match call.name.as_str() {
            "pg_visible_in_snapshot" => {
                let [first, _] = &call.args[..] else {
                    return unsupported("this call", call.at);
                };
                let xid = self.expr(first)?;
                let xid = self.require_type(xid, Type::Xid8, "pg_visible_in_snapshot")?;
                (HostFunction::XactIsVisible, vec![xid.expr], Type::Bool)
            }
            name if name.ends_with("xmin") => (HostFunction::SnapshotXmin, Vec::new(), ty),
            _ => (HostFunction::SnapshotXmax, Vec::new(), ty),
        };
        Ok(Typed::new(Expr::Host { function, args }, ty, call.at))
    }

    /// Resolves a polymorphic function, whose types follow from its arguments.
    pub(super) fn polymorphic_call(
        &mut self,
        name: &str,
        args: &[Typed],
        at: usize,
    ) -> Result<Option<Typed>, DbError> {
        let first = args.first().map(|a| a.ty);
        let element = match first {
            Some(Type::Array(element)) => Some(*element),
            _ => None,
        };
        let pure = |types: Vec<Type>, result, function| Candidate {
            args: types,
            result,
            implementation: Implementation::Pure(function),
        };
        let chosen = match (name, first, element, args.len()) {
            ("array_length" | "array_upper", Some(a), Some(_), 2) => {
                pure(vec![a, Type::Int4], Type::Int4, Function::ArrayLength)
            }
            ("array_ndims", Some(a), Some(_), 1) => {
                pure(vec![a], Type::Int4, Function::ArrayDimensions)
            }
            ("cardinality", Some(a), Some(_), 1) => {
                pure(vec![a], Type::Int4, Function::Cardinality)
            }
            ("array_append", Some(a), Some(e), 2) => pure(vec![a, e], a, Function::ArrayAppend),
            ("array_remove", Some(a), Some(e), 2) => pure(vec![a, e], a, Function::ArrayRemove(a)),
            ("array_position", Some(a), Some(e), 2) => {
                pure(vec![a, e], Type::Int4, Function::ArrayPosition(a))
            }
            ("array_cat", Some(a), Some(_), 2) => pure(vec![a, a], a, Function::ArrayConcat),
            ("array_to_string", Some(a), Some(e), n @ (2 | 3)) => {
                let mut types = vec![a];
                types.extend(vec![Type::Text; n - 1]);
                pure(types, Type::Text, Function::ArrayToString(e))
            }
            ("array_prepend", Some(e), None, 2) => match array_of(e) {
                Some(a) => pure(vec![e, a], a, Function::ArrayPrepend),
                None => return Ok(None),
            },
            ("concat" | "concat_ws" | "format", Some(_), _, _) => {
                return self.text_output_call(name, args, at).map(Some);
            }
            ("to_json" | "array_to_json" | "row_to_json", Some(Type::Json), _, 1) => {
                return Ok(Some(args[0].clone()));
            }
            ("to_json", Some(ty), _, 1) if ty != Type::Unknown => {
                pure(vec![ty], Type::Json, Function::JsonOutput(ty))
            }
            ("array_to_json", Some(ty), Some(_), 1)
            | ("row_to_json", Some(ty @ Type::Row(_)), _, 1) => {
                pure(vec![ty], Type::Json, Function::JsonOutput(ty))
            }
            ("to_jsonb", Some(ty), _, 1) if ty != Type::Unknown => {
                pure(vec![ty], Type::Jsonb, Function::ToJson(ty))
            }
            ("jsonb_build_object" | "json_build_object", _, _, n) if n % 2 == 0 => {
                return self
                    .json_object(name == "jsonb_build_object", args, at)
                    .map(Some);
            }
            ("jsonb_build_array" | "json_build_array", _, _, _) => {
                return self
                    .json_array(name == "jsonb_build_array", args, at)
                    .map(Some);
            }
            (
                "jsonb_extract_path"
                | "jsonb_extract_path_text"
                | "json_extract_path"
                | "json_extract_path_text",
                Some(_),
                _,
                2..,
            ) => return self.json_path(name, args, at).map(Some),
            ("num_nulls" | "num_nonnulls", Some(_), _, _) => {
                let function = Function::NumNulls(name == "num_nulls");
                let args = args.iter().map(|a| a.expr.clone()).collect();
                let expr = Expr::Call { function, args };
                return Ok(Some(Typed::new(expr, Type::Int4, at)));
            }
            ("quote_literal", Some(ty), _, 1) if ty != Type::Text && ty != Type::Unknown => {
                return self.text_output_call("quote_literal", args, at).map(Some);
            }
            (
                "int4" | "int8" | "text" | "numeric" | "float8" | "varchar" | "bool" | "date",
                Some(_),
                _,
                1,
            ) => {
                let ty = match name {
                    "int4" => Type::Int4,
                    "int8" => Type::Int8,
                    "text" => Type::Text,
                    "numeric" => Type::Numeric,
                    "float8" => Type::Float8,
                    "varchar" => Type::Varchar,
                    "date" => Type::Date,
                    _ => Type::Bool,
                };
                return self.coerce(args[0].clone(), ty, Context::Explicit);
            }
            _ => return Ok(None),
        };
        self.build_call(&chosen, args.to_vec(), at).map(Some)
    }

    /// Binds a function that accepts values of any type and uses their output text.
    fn text_output_call(
        &mut self,
        name: &str,
        args: &[Typed],
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut texts = Vec::with_capacity(args.len());
        for arg in args {
            // A separator or a format string is declared as text.
            let typed = if texts.is_empty() && name != "concat" {
                self.resolve_unknown(arg.clone())?
            } else {
                self.any_operand(arg.clone())?
            };
            texts.push(if typed.ty == Type::Text {
                typed.expr
            } else {
                Expr::Call {
                    function: Function::Output(typed.ty),
                    args: vec![typed.expr],
                }
            });
        }
        let function = match name {
            "concat" => Function::ConcatAll,
            "concat_ws" => Function::ConcatWs,
            "quote_literal" => Function::QuoteLiteral,
            _ => Function::Format,
        };
        let expr = Expr::Call {
            function,
            args: texts,
        };
        Ok(Typed::new(expr, Type::Text, at))
    }

    /// Binds `ceil(x)` and `floor(x)`, for which the parser has dedicated nodes.
    pub(super) fn unary_call(
        &mut self,
        name: &str,
        arg: &ast::Expr,
        at: usize,
    ) -> Result<Typed, DbError> {
        let mut typed = self.expr(arg)?;
        self.resolve_param_type(&mut typed);
        self.call(name, vec![typed], at)
    }

    /// Binds `-x`.
    pub(super) fn negate(&mut self, mut typed: Typed, at: usize) -> Result<Typed, DbError> {
        self.resolve_param_type(&mut typed);
        if let Expr::Const(value) = &typed.expr {
            let negated = match value {
                Value::Int(i) => i.checked_neg().map(Value::Int),
                Value::Decimal(d) if !d.is_zero() => Some(Value::Decimal(-*d)),
                _ => None,
            };
            if let Some(value) = negated {
                return Ok(Typed {
                    at,
                    ..constant(value, typed.ty, at)
                });
            }
        }
        let candidates: Vec<Candidate> = [
            Type::Int2,
            Type::Int4,
            Type::Int8,
            Type::Float4,
            Type::Float8,
            Type::Numeric,
        ]
        .iter()
        .map(|t| candidate(&[*t], *t, Implementation::Pure(Function::Negate(*t))))
        .chain([candidate(
            &[Type::Interval],
            Type::Interval,
            Implementation::Pure(Function::IntervalNegate),
        )])
        .collect();
        match resolve_overload(&candidates, &[typed.ty]) {
            Ok(chosen) => self.build_call(&chosen, vec![typed], at),
            Err(true) => error("42725", "operator is not unique: - unknown", at),
            Err(false) => error(
                "42883",
                format!("operator does not exist: - {}", self.type_name(typed.ty)),
                at,
            ),
        }
    }

    /// Binds an interval literal with a declared field (`interval '5' minute`).
    pub(super) fn interval_field(
        &mut self,
        text: &str,
        field: &str,
        at: usize,
    ) -> Result<Typed, DbError> {
        let value =
            crate::plan::types::datetime::parse_interval(text, field).map_err(|e| e.at(at))?;
        Ok(constant(value, Type::Interval, at))
    }

    /// Runs `body` in the given expression context, which determines whether aggregates are
    /// allowed.
    pub(super) fn in_context<T>(
        &mut self,
        context: ExprContext,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let before = std::mem::replace(&mut self.level().context, context);
        let result = body(self);
        self.level().context = before;
        result
    }
}

/// Returns whether `name` belongs to a family of functions that grows with every release.
fn is_unmodeled_builtin(name: &str) -> bool {
    name.starts_with("pg_") || name.starts_with("json")
}
