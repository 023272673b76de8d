//! Binds `CREATE FUNCTION`, `DROP FUNCTION`, `DO`, and calls of user-defined functions.

use std::cmp::Ordering;
use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass};
use sqlparser::ast::{self, CreateFunctionBody, DataType};

use super::alter_routine::{set_parameter, volatility};
use super::ddl::bound_ddl;
use super::from::{FromItem, name_offset};
use super::names::{ExprContext, Level};
use super::operator::{Candidate, Implementation};
use super::variables::{Variable, VariableKind, Variables};
use super::{
    Binder, BoundStatement, Typed, client_columns, error, ident, reject_if, start_offset,
    unsupported,
};
use crate::parse::{self, Statement, StatementKind, plpgsql};
use crate::plan::catalog::{Relation, TEMPORARY};
use crate::plan::ddl::Ddl;
use crate::plan::expr::{Expr, Volatility};
use crate::plan::query::{self, OutputColumn, RangeKind};
use crate::plan::routine::{
    Argument, ArgumentType, Body, ResultTable, Returns, Routine, RoutineId,
};
use crate::plan::types::coerce::{Context, can_coerce};
use crate::plan::types::{DeclaredType, Type};
use crate::plan::{PlanKind, qualified, walk};

/// The feature that is reported if the columns of a function's result are unknown.
pub(super) const ANY_RECORD: &str = "a function that returns record outside FROM";

/// The reason why a function is not modeled if the simulator cannot parse or analyze its body.
const UNPARSED_BODY: &str = "a body that is invalid or unsupported";

/// A resolved call: the function, and the types and expressions of its arguments.
type RoutineCall = (Arc<Routine>, Vec<Type>, Vec<Expr>);

impl Binder<'_> {
    /// Binds `CREATE [OR REPLACE] FUNCTION`.
    pub(super) fn create_function(
        &mut self,
        create: &ast::CreateFunction,
    ) -> Result<BoundStatement, DbError> {
        let at = name_offset(&create.name, self.begin);
        reject_unsupported_options(create, at)?;
        let (schema, name) = match self.split_name(&create.name, at)? {
            (Some(schema), name) if schema == TEMPORARY => (TEMPORARY.into(), name),
            _ => self.new_name(&create.name, at)?,
        };
        let mut routine = Routine {
            id: RoutineId(0),
            schema,
            name: name.into(),
            args: Vec::new(),
            outputs: Vec::new(),
            returns: Returns::Void,
            volatility: create
                .behavior
                .as_ref()
                .map_or(Volatility::Volatile, volatility),
            strict: matches!(
                create.called_on_null,
                Some(
                    ast::FunctionCalledOnNull::ReturnsNullOnNullInput
                        | ast::FunctionCalledOnNull::Strict
                )
            ),
            search_path: None,
            takes_current_path: false,
            result_table: None,
            returns_any_record: false,
            security_definer: create.security == Some(ast::FunctionSecurity::Definer),
            has_ordinary_owner: false,
            revision: 0,
            source: "".into(),
            body: Body::Sql(Arc::default()),
        };
        check_polymorphic_result(create)?;
        for arg in create.args.iter().flatten() {
            self.argument(&mut routine, arg, at)?;
        }
        let is_procedure = self.is_procedure();
        reject_if(
            is_procedure && !routine.outputs.is_empty(),
            "output arguments of a procedure",
            at,
        )?;
        self.returns(&mut routine, create.return_type.as_ref(), at)?;
        let body_error = self.function_body(&mut routine, create, at)?;
        Ok(bound_ddl(
            Ddl::CreateRoutine {
                routine: Box::new(routine),
                body_error: body_error.map(Box::new),
                replace: create.or_replace,
            },
            if is_procedure {
                "CREATE PROCEDURE"
            } else {
                "CREATE FUNCTION"
            },
        ))
    }

    /// Returns whether the statement uses the keyword `PROCEDURE`.
    pub(super) fn is_procedure(&self) -> bool {
        parse::procedure::is_procedure_ddl(self.text.get(self.begin..).unwrap_or_default())
    }

    fn argument(
        &mut self,
        routine: &mut Routine,
        arg: &ast::OperateFunctionArg,
        at: usize,
    ) -> Result<(), DbError> {
        let ast::OperateFunctionArg {
            mode,
            name,
            data_type,
            default_expr,
        } = arg;
        let name: Option<Arc<str>> = name.as_ref().map(|n| ident(n).into());
        let ty = self.argument_type(data_type, at)?;
        match mode {
            None | Some(ast::ArgMode::In) => {}
            Some(ast::ArgMode::Out) => {
                let (Some(name), ArgumentType::Declared(declared)) = (name, ty) else {
                    return unsupported("this OUT argument", at);
                };
                routine.outputs.push((name, declared));
                return Ok(());
            }
            Some(_) => return unsupported("INOUT and VARIADIC arguments", at),
        }
        let default = match default_expr {
            None => None,
            Some(tree) => {
                let ArgumentType::Declared(declared) = ty else {
                    return unsupported("the default of a polymorphic argument", at);
                };
                let typed = self.in_level(
                    Level::new(ExprContext::Clause("DEFAULT expressions")),
                    |this| this.expr(tree),
                )?;
                match self.coerce(typed, declared.ty, Context::Assignment)? {
                    Some(typed) => Some(typed.expr),
                    None => return unsupported("this argument default", at),
                }
            }
        };
        let without = routine.args.last().is_some_and(|arg| arg.default.is_some());
        if without && default.is_none() {
            return error(
                "42P13",
                "input parameters after one with a default value must also have defaults",
                at,
            );
        }
        routine.args.push(Argument { name, ty, default });
        Ok(())
    }

    pub(super) fn argument_type(&self, ty: &DataType, at: usize) -> Result<ArgumentType, DbError> {
        let text = ty.to_string().to_ascii_lowercase();
        match text.as_str() {
            "anyelement" => Ok(ArgumentType::AnyElement),
            "anynonarray" => Ok(ArgumentType::AnyNonArray),
            "any" | "anyarray" | "anyenum" | "anyrange" | "anycompatible" | "record"
            | "refcursor" | "internal" => unsupported(format!("the argument type {text}"), at),
            _ => Ok(ArgumentType::Declared(DeclaredType::from(
                self.data_type(ty, at)?.ty,
            ))),
        }
    }

    fn returns(
        &mut self,
        routine: &mut Routine,
        ty: Option<&ast::FunctionReturnType>,
        at: usize,
    ) -> Result<(), DbError> {
        let from_outputs = |routine: &Routine| -> Arc<[OutputColumn]> {
            routine
                .outputs
                .iter()
                .map(|(name, declared)| OutputColumn {
                    name: Arc::clone(name),
                    ty: declared.ty,
                })
                .collect()
        };
        routine.returns = match ty {
            None => match &routine.outputs[..] {
                [] => return error("42P13", "function result type must be specified", at),
                [(_, declared)] => Returns::Value(ArgumentType::Declared(*declared)),
                _ => Returns::Row(from_outputs(routine)),
            },
            Some(ast::FunctionReturnType::DataType(DataType::Table(columns))) => {
                for column in columns.iter().flatten() {
                    let declared = self.data_type(&column.data_type, at)?;
                    let name = ident(&column.name).into();
                    routine.outputs.push((name, declared));
                }
                Returns::Rows(from_outputs(routine))
            }
            Some(ast::FunctionReturnType::DataType(ty)) => {
                let text = ty.to_string().to_ascii_lowercase();
                match text.as_str() {
                    "trigger" if !routine.args.is_empty() => {
                        return error(
                            "42P13",
                            "trigger functions cannot have declared arguments",
                            at,
                        );
                    }
                    "trigger" => Returns::Trigger,
                    "void" => Returns::Void,
                    "event_trigger" => return unsupported("event triggers", at),
                    "record" if routine.outputs.len() != 1 => {
                        routine.returns_any_record = routine.outputs.is_empty();
                        Returns::Row(from_outputs(routine))
                    }
                    _ => match self.table_columns(&text, &mut routine.result_table) {
                        Some(columns) => Returns::Row(columns),
                        None => Returns::Value(self.argument_type(ty, at)?),
                    },
                }
            }
            Some(ast::FunctionReturnType::SetOf(ty)) => {
                let text = ty.to_string().to_ascii_lowercase();
                if let Some(columns) = self.table_columns(&text, &mut routine.result_table) {
                    Returns::Rows(columns)
                } else if text == "record" {
                    routine.returns_any_record = routine.outputs.is_empty();
                    Returns::Rows(from_outputs(routine))
                } else if let [(_, only)] = &routine.outputs[..]
                    && only.ty == self.data_type(ty, at)?.ty
                {
                    Returns::Rows(from_outputs(routine))
                } else {
                    let declared = self.data_type(ty, at)?;
                    Returns::Rows(
                        [OutputColumn {
                            name: Arc::clone(&routine.name),
                            ty: declared.ty,
                        }]
                        .into(),
                    )
                }
            }
        };
        let is_record = matches!(&routine.returns, Returns::Row(c) | Returns::Rows(c) if *c == from_outputs(routine));
        if routine.outputs.len() > 1 && !is_record {
            let message = "function result type must be record because of OUT parameters";
            return Err(DbError::postgres("42P13", message));
        }
        Ok(())
    }

    /// Looks up a table by name and returns the columns of its row type.
    fn table_columns(
        &self,
        name: &str,
        result: &mut Option<ResultTable>,
    ) -> Option<Arc<[OutputColumn]>> {
        let (schema, name) = qualified::split(name);
        let Some(Relation::Table(table)) = self.catalog.relation(schema.as_deref(), &name) else {
            return None;
        };
        *result = Some(ResultTable::of(&table));
        Some(table.row_type_columns())
    }

    /// Binds the body. Returns the error that `check_function_bodies` would report.
    fn function_body(
        &mut self,
        routine: &mut Routine,
        create: &ast::CreateFunction,
        at: usize,
    ) -> Result<Option<DbError>, DbError> {
        let text = match &create.function_body {
            Some(
                CreateFunctionBody::AsBeforeOptions {
                    body,
                    link_symbol: None,
                }
                | CreateFunctionBody::AsAfterOptions(body),
            ) => string_literal(body),
            None => return error("42P13", "no function body specified", at),
            Some(_) => None,
        };
        let Some((text, text_at)) = text else {
            return unsupported("this form of function body", at);
        };
        routine.source = text.into();
        let Some(language) = create.language.as_ref().map(ident) else {
            return error("42P13", "no language specified", at);
        };
        // Positions inside the body are reported relative to the whole statement.
        let relocate = |e: DbError| match e.position {
            Some(inside) => e.at(text_at + inside),
            None => e,
        };
        let bound = match language.as_str() {
            "plpgsql" => self.plpgsql_body(routine),
            "sql" if routine.is_trigger() => {
                return error("42P13", "SQL functions cannot return type trigger", at);
            }
            "sql" => self.sql_body(routine),
            "c" | "internal" => return unsupported(format!("functions in {language}"), at),
            other => {
                return error("42704", format!("language \"{other}\" does not exist"), at);
            }
        };
        let bound = bound.map_err(relocate).and_then(|body_error| {
            for param in &create.set_params {
                set_parameter(routine, param, at)?;
            }
            Ok(body_error.map(relocate))
        });
        bound.or_else(|error| self.unmodeled_body(routine, error))
    }

    /// Marks the body of a function as not modeled, because binding it has failed with `error`.
    /// Returns the error that `check_function_bodies` would report.
    ///
    /// A dump turns that setting off. A setup whose function the simulator rejects by mistake can
    /// therefore still be imported from a real server.
    fn unmodeled_body(
        &self,
        routine: &mut Routine,
        error: DbError,
    ) -> Result<Option<DbError>, DbError> {
        let is_unsupported = error.class == ErrorClass::Unsupported;
        let reason = if is_unsupported {
            error.feature()
        } else if self.catalog.is_loading() {
            UNPARSED_BODY
        } else {
            return Err(error);
        };
        let noun = if self.is_procedure() {
            "procedure"
        } else {
            "function"
        };
        routine.body = Body::Unmodeled(format!("{noun} {} ({reason})", routine.name).into());
        Ok((!is_unsupported && !error.is_parser_failure()).then_some(error))
    }

    /// Like [`function_body`](Self::function_body), for source text in PL/pgSQL.
    fn plpgsql_body(&self, routine: &mut Routine) -> Result<Option<DbError>, DbError> {
        let block = plpgsql::parse(&routine.source)?;
        let mut body_error = block.check_returns(self.result_kind(routine)).err();
        if body_error.is_none() && !self.catalog.is_loading() {
            let rows = routine.args.iter().filter(
                |arg| matches!(arg.ty, ArgumentType::Declared(d) if matches!(d.ty, Type::Row(_))),
            );
            let rows: Vec<_> = rows.filter_map(|arg| arg.name.clone()).collect();
            body_error = block
                .check_syntax()
                .and(block.check_diagnostics(&rows))
                .err();
        }
        routine.body = Body::Plpgsql(Arc::new(block));
        Ok(body_error)
    }

    /// Like [`function_body`](Self::function_body), for source text in SQL.
    fn sql_body(&self, routine: &mut Routine) -> Result<Option<DbError>, DbError> {
        let statements = parse::parse(&routine.source)?;
        let body_error = match self.check_sql_body(routine, &statements) {
            Ok(()) => None,
            Err(e) if matches!(&*e.code, "42P01" | "42883" | "42704" | "3F000") => Some(e),
            // The statements are planned again by each call, which then reports this.
            Err(e) if e.class == ErrorClass::Unsupported && self.catalog.is_loading() => None,
            Err(e) => return Err(e),
        };
        routine.body = Body::Sql(statements.into());
        Ok(body_error)
    }

    fn result_kind(&self, routine: &Routine) -> plpgsql::ResultKind {
        let has_outputs = !routine.outputs.is_empty();
        match routine.returns {
            Returns::Rows(_) => plpgsql::ResultKind::Set { has_outputs },
            Returns::Void if self.is_procedure() => plpgsql::ResultKind::Procedure,
            Returns::Void => plpgsql::ResultKind::Void,
            _ if has_outputs => plpgsql::ResultKind::Outputs,
            _ => plpgsql::ResultKind::Value,
        }
    }

    /// Analyzes the statements of an SQL function, as the server does when it creates the function.
    fn check_sql_body(&self, routine: &Routine, statements: &[Statement]) -> Result<(), DbError> {
        let mut types = Vec::with_capacity(routine.args.len());
        for arg in &routine.args {
            match arg.ty {
                ArgumentType::Declared(declared) => types.push(declared.ty),
                _ => return Ok(()),
            }
        }
        let variables = argument_variables(routine, &types);
        let mut last = None;
        for statement in statements {
            if let StatementKind::Control(_) = statement.kind {
                return unsupported("this statement in an SQL function", statement.offset);
            }
            let plan = super::bind_in_routine(statement, self.catalog, &types, &variables, &[])?;
            if matches!(plan.kind, PlanKind::Ddl(_)) {
                return unsupported("DDL in a function", statement.offset);
            }
            last = Some(plan);
        }
        let returned = last.as_ref().map_or(&[][..], |plan| &plan.columns[..]);
        let mismatch = |detail: String| {
            Err(DbError::postgres(
                "42P13",
                format!(
                    "return type mismatch in function declared to return {}",
                    routine.result_type(&types).name()
                ),
            )
            .with_detail(detail))
        };
        match &routine.returns {
            Returns::Void | Returns::Trigger => Ok(()),
            _ if routine.returns_any_record && !returned.is_empty() => Ok(()),
            Returns::Value(_) => match returned {
                [] => mismatch(
                    "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING."
                        .to_owned(),
                ),
                [one] => {
                    let expected = routine.result_type(&types);
                    if can_coerce(one.ty, expected, Context::Assignment) {
                        Ok(())
                    } else {
                        mismatch(format!("Actual return type is {}.", self.type_name(one.ty)))
                    }
                }
                _ => mismatch("Final statement must return exactly one column.".to_owned()),
            },
            _ if routine.returns_any_record => mismatch(
                "Function's final statement must be SELECT or INSERT/UPDATE/DELETE RETURNING."
                    .to_owned(),
            ),
            Returns::Row(columns) | Returns::Rows(columns) => {
                if let [one] = returned
                    && matches!(one.ty, Type::Row(_) | Type::Record)
                    && !matches!(&columns[..], [only] if matches!(only.ty, Type::Row(_)))
                {
                    return unsupported("an SQL function that selects its whole result row", 0);
                }
                match returned.len().cmp(&columns.len()) {
                    Ordering::Equal => Ok(()),
                    Ordering::Less => {
                        mismatch("Final statement returns too few columns.".to_owned())
                    }
                    Ordering::Greater => {
                        mismatch("Final statement returns too many columns.".to_owned())
                    }
                }
            }
        }
    }

    /// Returns the user-defined functions that can match a call with the given argument types.
    pub(super) fn user_candidates(
        &self,
        schema: Option<&str>,
        name: &str,
        arg_types: &[Type],
    ) -> Vec<Candidate> {
        self.catalog
            .routines(schema, name)
            .iter()
            .filter_map(|routine| {
                let args = routine.resolve(arg_types)?;
                Some(Candidate {
                    result: routine.result_type(&args),
                    implementation: Implementation::Routine(routine.id),
                    args,
                })
            })
            .collect()
    }

    /// Builds a call of a user-defined function from already coerced arguments, adding the
    /// defaults.
    pub(super) fn routine_call(
        &self,
        id: RoutineId,
        types: &[Type],
        mut args: Vec<Expr>,
        at: usize,
    ) -> Result<RoutineCall, DbError> {
        let Some(routine) = self.catalog.routine(id) else {
            return unsupported("this function", at);
        };
        if let Body::Unmodeled(description) = &routine.body {
            self.depend_on(description);
        }
        let mut types = types.to_vec();
        for arg in &routine.args[args.len()..] {
            args.extend(arg.default.clone());
            if let ArgumentType::Declared(declared) = arg.ty {
                types.push(declared.ty);
            }
        }
        for ty in types.iter().copied().chain([routine.result_type(&types)]) {
            self.depend_on_casts(ty);
        }
        if routine.is_trigger() {
            return error(
                "0A000",
                "trigger functions can only be called as triggers",
                at,
            );
        }
        Ok((routine, types, args))
    }

    /// Binds a set-returning user-defined function in `FROM`.
    pub(super) fn routine_item(
        &mut self,
        chosen: &Candidate,
        args: Vec<Typed>,
        ordinality: bool,
        alias: Option<&ast::TableAlias>,
        at: usize,
    ) -> Result<FromItem, DbError> {
        let Implementation::Routine(id) = chosen.implementation else {
            return unsupported("this function in FROM", at);
        };
        let mut exprs = Vec::with_capacity(args.len());
        for (arg, ty) in args.into_iter().zip(&chosen.args) {
            match self.coerce(arg, *ty, Context::Implicit)? {
                Some(typed) => exprs.push(typed.expr),
                None => return unsupported("this argument of a function in FROM", at),
            }
        }
        let (mut routine, types, args) = self.routine_call(id, &chosen.args, exprs, at)?;
        let definitions = alias.map_or(&[][..], |alias| &alias.columns);
        let has_definitions = definitions.iter().any(|column| column.data_type.is_some());
        if routine.returns_any_record {
            reject_if(self.level().binds_target_sets, ANY_RECORD, at)?;
            routine = Arc::new(self.with_result_columns(&routine, definitions, at)?);
        } else {
            reject_if(
                has_definitions,
                "a column definition list for this function",
                at,
            )?;
        }
        let bare = alias
            .filter(|_| has_definitions)
            .map(|alias| ast::TableAlias {
                columns: Vec::new(),
                ..alias.clone()
            });
        let alias = bare.as_ref().or(alias);
        let (Returns::Row(columns) | Returns::Rows(columns)) = &routine.returns else {
            return unsupported("this function in FROM", at);
        };
        let mut columns = columns.to_vec();
        let display_name = alias.map_or(routine.name.to_string(), |a| ident(&a.name));
        if let [only] = &mut columns[..]
            && routine.outputs.is_empty()
            && !has_definitions
            && only.name == routine.name
        {
            // The column of a function that returns scalars is named after its table alias.
            only.name = display_name.as_str().into();
        }
        let kind = RangeKind::Routine {
            routine,
            types,
            args,
            ordinality,
        };
        self.call_item(&display_name, kind, columns, ordinality, alias, at)
    }

    /// Returns a copy of a function that returns `record`, with the columns of a column definition list.
    fn with_result_columns(
        &self,
        routine: &Routine,
        definitions: &[ast::TableAliasColumnDef],
        at: usize,
    ) -> Result<Routine, DbError> {
        let mut columns: Vec<OutputColumn> = Vec::with_capacity(definitions.len());
        for ast::TableAliasColumnDef { name, data_type } in definitions {
            let Some(ty) = data_type else { break };
            let name = ident(name);
            let declared = self.data_type(ty, at)?;
            reject_if(
                declared.modifier.is_some(),
                "a type modifier in a column definition list",
                at,
            )?;
            if columns.iter().any(|column| *column.name == *name) {
                return error(
                    "42701",
                    format!("column name \"{name}\" specified more than once"),
                    at,
                );
            }
            columns.push(OutputColumn {
                name: name.into(),
                ty: declared.ty,
            });
        }
        if columns.is_empty() || columns.len() < definitions.len() {
            let message = "a column definition list is required for functions returning \"record\"";
            return error("42601", message, at);
        }
        let mut routine = routine.clone();
        if let Returns::Row(result) | Returns::Rows(result) = &mut routine.returns {
            *result = columns.into();
        }
        Ok(routine)
    }

    /// Returns the alias that names the column of a scalar function in `FROM` after its `OUT`
    /// argument, if it has one and `alias` does not name the column.
    pub(super) fn output_alias(
        call: &Expr,
        alias: Option<&ast::TableAlias>,
    ) -> Option<ast::TableAlias> {
        let Expr::Routine { routine, .. } = call else {
            return None;
        };
        let ([(output, _)], None) = (&routine.outputs[..], alias.and_then(|a| a.columns.first()))
        else {
            return None;
        };
        let quoted = |name: &str| ast::Ident::with_quote('"', name);
        Some(ast::TableAlias {
            explicit: true,
            name: alias.map_or_else(|| quoted(&routine.name), |alias| alias.name.clone()),
            columns: vec![ast::TableAliasColumnDef {
                name: quoted(output),
                data_type: None,
            }],
            at: None,
        })
    }

    /// Returns whether the server may find an expression immutable once it has inlined the SQL
    /// functions in it, whatever their declared volatility.
    pub(super) fn is_immutable_when_inlined(&self, expr: &Expr) -> bool {
        let mut expr = expr.clone();
        walk::expr(&mut expr, 0, &mut |e, _| {
            if let Expr::Routine {
                routine,
                types,
                args,
            } = e
                && let Some(statement) = routine.inlinable_statement()
                && let variables = argument_variables(routine, types)
                && let Ok(plan) =
                    super::bind_in_routine(statement, self.catalog, types, &variables, &[])
                && let PlanKind::Query(query) = plan.kind
                && let query::Body::Select(select) = query.body
                && select.source.range.is_empty()
                && select
                    .targets
                    .iter()
                    .all(|t| walk::volatility(t) == Volatility::Immutable)
            {
                // Only the arguments remain to be examined.
                *e = Expr::Array(std::mem::take(args));
            }
            true
        });
        walk::volatility(&expr) == Volatility::Immutable
    }

    /// Binds `DO` as an anonymous function.
    pub(super) fn do_block(&self, block: &parse::DoBlock) -> BoundStatement {
        let routine = Routine {
            id: RoutineId(0),
            schema: qualified::PUBLIC.into(),
            name: "inline_code_block".into(),
            args: Vec::new(),
            outputs: Vec::new(),
            returns: Returns::Void,
            volatility: Volatility::Volatile,
            strict: false,
            search_path: None,
            takes_current_path: false,
            result_table: None,
            returns_any_record: false,
            security_definer: false,
            has_ordinary_owner: false,
            revision: 0,
            source: Arc::clone(&block.source),
            body: Body::Plpgsql(Arc::clone(&block.body)),
        };
        (
            PlanKind::Do(Arc::new(routine)),
            client_columns(&[]),
            block.tag,
        )
    }

    /// Binds `name.*` as a value, where `name` is a row variable.
    pub(super) fn starred_variable(&mut self, name: &ast::ObjectName) -> Result<Typed, DbError> {
        let at = name_offset(name, self.begin);
        if let [part] = &name.0[..]
            && let Some(part) = part.as_ident()
            && let Some(typed) = match self.whole_row(&ident(part), at)? {
                Some(row) => Some(row),
                None => self.variable(&ident(part), at)?,
            }
            && matches!(typed.ty, Type::Row(_) | Type::Record)
        {
            return Ok(typed);
        }
        unsupported("a whole row as a value", at)
    }
}

/// Returns a function's arguments as variables for the statements in its body.
pub fn argument_variables(routine: &Routine, types: &[Type]) -> Variables {
    let named = routine.args.iter().zip(types).enumerate();
    Variables {
        list: named
            .filter_map(|(i, (arg, ty))| {
                Some(Variable {
                    qualifier: Some(Arc::clone(&routine.name)),
                    name: Arc::clone(arg.name.as_ref()?),
                    kind: VariableKind::Value(i, *ty),
                })
            })
            .collect(),
        columns_first: true,
        numbered: types.len(),
    }
}

/// Returns 42P13 if the arguments do not determine a polymorphic result type (manual, "Polymorphic
/// Types").
fn check_polymorphic_result(create: &ast::CreateFunction) -> Result<(), DbError> {
    // Whether a type belongs to the `anycompatible` family, and whether it is a range.
    let classify = |ty: &DataType| match ty.to_string().to_ascii_lowercase().as_str() {
        "anyelement" | "anyarray" | "anynonarray" | "anyenum" => Some((false, false)),
        "anyrange" | "anymultirange" => Some((false, true)),
        "anycompatible" | "anycompatiblearray" | "anycompatiblenonarray" => Some((true, false)),
        "anycompatiblerange" | "anycompatiblemultirange" => Some((true, true)),
        _ => None,
    };
    let args = create.args.iter().flatten();
    let (outputs, inputs): (Vec<_>, Vec<_>) =
        args.partition(|arg| arg.mode == Some(ast::ArgMode::Out));
    let declared = create.return_type.iter().map(|result| match result {
        ast::FunctionReturnType::DataType(ty) | ast::FunctionReturnType::SetOf(ty) => ty,
    });
    let results = declared.chain(outputs.iter().map(|arg| &arg.data_type));
    for result in results {
        let Some((family, needs_range)) = classify(result) else {
            continue;
        };
        let mut inputs = inputs.iter().filter_map(|arg| classify(&arg.data_type));
        if !inputs.any(|(other, is_range)| other == family && (is_range || !needs_range)) {
            let needed = match (family, needs_range) {
                (false, true) => "anyrange or anymultirange",
                (true, true) => "anycompatiblerange or anycompatiblemultirange",
                (false, false) => {
                    "anyelement, anyarray, anynonarray, anyenum, anyrange, or anymultirange"
                }
                (true, false) => {
                    "anycompatible, anycompatiblearray, anycompatiblenonarray, \
                     anycompatiblerange, or anycompatiblemultirange"
                }
            };
            let name = result.to_string().to_ascii_lowercase();
            let detail =
                format!("A result of type {name} requires at least one input of type {needed}.");
            let error = DbError::postgres("42P13", "cannot determine result data type");
            return Err(error.with_detail(detail));
        }
    }
    Ok(())
}

/// Returns the content of a string literal and its start offset.
pub(super) fn string_literal(body: &ast::Expr) -> Option<(&str, usize)> {
    let ast::Expr::Value(value) = body else {
        return None;
    };
    let at = start_offset(body, 0);
    match &value.value {
        ast::Value::SingleQuotedString(text) => Some((text, at + 1)),
        ast::Value::DollarQuotedString(text) => {
            let tag = text.tag.as_ref().map_or(0, String::len);
            Some((&text.value, at + tag + 2))
        }
        _ => None,
    }
}

/// Rejects `CREATE FUNCTION` options of other SQL dialects, and PostgreSQL options that are not
/// modeled.
fn reject_unsupported_options(create: &ast::CreateFunction, at: usize) -> Result<(), DbError> {
    let ast::CreateFunction {
        or_alter,
        or_replace: _,
        temporary,
        if_not_exists,
        name: _,
        args: _,
        return_type: _,
        function_body: _,
        behavior: _,
        called_on_null: _,
        parallel: _,
        security: _,
        set_params: _,
        using,
        language: _,
        determinism_specifier,
        options,
        remote_connection,
    } = create;
    reject_if(
        *or_alter
            || *temporary
            || *if_not_exists
            || using.is_some()
            || determinism_specifier.is_some()
            || options.is_some()
            || remote_connection.is_some(),
        "options of other SQL dialects",
        at,
    )
}
