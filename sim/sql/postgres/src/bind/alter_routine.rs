//! Binds `ALTER FUNCTION` and `DROP FUNCTION`.

use std::sync::Arc;

use rowlock_model::DbError;
use sqlparser::ast::{self, AlterFunctionAction, AlterFunctionOperation};

use super::ddl::bound_ddl;
use super::depend::has_word;
use super::routine::string_literal;
use super::{Binder, BoundStatement, ident, reject_if, unsupported};
use crate::plan::ddl::Ddl;
use crate::plan::expr::Volatility;
use crate::plan::qualified;
use crate::plan::routine::{ArgumentType, Returns, Routine};
use crate::plan::unmodeled::ObjectKind;

impl Binder<'_> {
    /// Finds the function that a statement names. With `if_exists`, a missing one yields its signature.
    fn find_function(
        &self,
        function: &ast::FunctionDesc,
        if_exists: bool,
    ) -> Result<Result<Arc<Routine>, String>, DbError> {
        let at = self.begin;
        let (schema, name) = self.split_name(&function.name, at)?;
        let named = self.catalog.routines(schema.as_deref(), &name);
        let types = match &function.args {
            None => None,
            // The types of the arguments need not exist either.
            Some(args)
                if if_exists
                    && named.is_empty()
                    && args.iter().any(|arg| {
                        self.argument_type(&arg.data_type, at)
                            .is_err_and(|e| &*e.code == "42704")
                    }) =>
            {
                None
            }
            Some(args) => {
                let types: Result<Vec<ArgumentType>, DbError> = args
                    .iter()
                    .filter(|arg| !matches!(arg.mode, Some(ast::ArgMode::Out)))
                    .map(|arg| self.argument_type(&arg.data_type, at))
                    .collect();
                Some(types?)
            }
        };
        let fits = |routine: &&Arc<Routine>| match &types {
            None => true,
            Some(types) => {
                routine.args.len() == types.len()
                    && routine
                        .args
                        .iter()
                        .zip(types)
                        .all(|(arg, ty)| arg.ty == *ty)
            }
        };
        let found: Vec<&Arc<Routine>> = named.iter().filter(fits).collect();
        let signature = match &types {
            None => name.clone(),
            Some(types) => {
                let types: Vec<&str> = types.iter().map(|ty| ty.name()).collect();
                format!("{name}({})", types.join(", "))
            }
        };
        if found.is_empty() && !if_exists {
            self.depend_on_named(ObjectKind::Function, schema.as_deref(), &name);
        }
        let (code, message) = match &found[..] {
            [one] => return Ok(Ok(Arc::clone(one))),
            [] if if_exists => return Ok(Err(signature)),
            [] if types.is_none() => (
                "42883",
                format!("could not find a function named \"{name}\""),
            ),
            [] => ("42883", format!("function {signature} does not exist")),
            _ => ("42725", format!("function name \"{name}\" is not unique")),
        };
        Err(DbError::postgres(code, message))
    }

    /// Binds `ALTER FUNCTION`.
    pub(super) fn alter_function(
        &mut self,
        alter: &ast::AlterFunction,
    ) -> Result<BoundStatement, DbError> {
        let ast::AlterFunction {
            kind,
            function,
            aggregate_order_by: _,
            aggregate_star: _,
            operation,
        } = alter;
        let at = self.begin;
        reject_if(
            *kind != ast::AlterFunctionKind::Function,
            "ALTER AGGREGATE",
            at,
        )?;
        let (schema, name) = self.split_name(&function.name, at)?;
        let is_builtin = super::builtins::has_function_named(&name)
            && self.catalog.routines(schema.as_deref(), &name).is_empty();
        let found = if is_builtin {
            None
        } else {
            self.find_function(function, false)?.ok()
        };
        let Some(old) = found else {
            return unsupported("altering a built-in function", at);
        };
        let mut new = Routine::clone(&old);
        match operation {
            AlterFunctionOperation::Actions {
                actions,
                restrict: _,
            } => {
                for action in actions {
                    apply(&mut new, action, at)?;
                }
            }
            AlterFunctionOperation::RenameTo { new_name } => {
                let name = ident(new_name);
                reject_if(
                    *name == *old.name,
                    "renaming a function to its own name",
                    at,
                )?;
                rename(&mut new, name.into());
            }
            AlterFunctionOperation::SetSchema { schema_name } => {
                new.schema = self.split_name(schema_name, at)?.1.into();
                self.require_schema(&new.schema)?;
            }
            AlterFunctionOperation::OwnerTo(_)
            | AlterFunctionOperation::DependsOnExtension { .. } => {
                return unsupported("this form of ALTER FUNCTION", at);
            }
        }
        if !new.has_same_signature(&old) {
            // A view finds its functions by name.
            let tables = self.catalog.all_tables();
            let mut views = tables.iter().filter_map(|table| table.definition());
            let is_used = views.any(|view| has_word(&view.text.to_lowercase(), &old.name));
            reject_if(is_used, "renaming a function that a view uses", at)?;
        }
        Ok(bound_ddl(
            Ddl::AlterRoutine(Box::new(new)),
            "ALTER FUNCTION",
        ))
    }

    /// Binds `DROP FUNCTION`.
    pub(super) fn drop_functions(
        &mut self,
        drop: &ast::DropFunction,
    ) -> Result<BoundStatement, DbError> {
        let mut routines = Vec::new();
        let mut missing: Vec<Arc<str>> = Vec::new();
        for function in &drop.func_desc {
            match self.find_function(function, drop.if_exists)? {
                Ok(routine) => routines.push(routine),
                Err(signature) => missing.push(signature.into()),
            }
        }
        let cascade = matches!(drop.drop_behavior, Some(ast::DropBehavior::Cascade));
        Ok(bound_ddl(
            Ddl::DropRoutines {
                routines,
                missing,
                cascade,
            },
            if self.is_procedure() {
                "DROP PROCEDURE"
            } else {
                "DROP FUNCTION"
            },
        ))
    }
}

/// Renames a function. The column of a set of scalars is named after it.
fn rename(routine: &mut Routine, name: Arc<str>) {
    if let Returns::Rows(columns) = &mut routine.returns
        && let [only] = &columns[..]
        && only.name == routine.name
        && routine.outputs.is_empty()
        && routine.result_table.is_none()
    {
        let mut renamed = only.clone();
        renamed.name = Arc::clone(&name);
        *columns = Arc::from([renamed]);
    }
    routine.name = name;
}

fn apply(routine: &mut Routine, action: &AlterFunctionAction, at: usize) -> Result<(), DbError> {
    match action {
        AlterFunctionAction::CalledOnNull(mode) => {
            routine.strict = *mode != ast::FunctionCalledOnNull::CalledOnNullInput
        }
        AlterFunctionAction::Behavior(behavior) => routine.volatility = volatility(behavior),
        AlterFunctionAction::Security {
            external: _,
            security,
        } => routine.security_definer = *security == ast::FunctionSecurity::Definer,
        AlterFunctionAction::Set(param) => set_parameter(routine, param, at)?,
        AlterFunctionAction::Reset(ast::ResetConfig::ConfigName(name)) if !is_search_path(name) => {
            return unsupported("setting this parameter for a function", at);
        }
        AlterFunctionAction::Reset(_) => {
            routine.search_path = None;
            routine.takes_current_path = false;
        }
        AlterFunctionAction::Rows(_) if !matches!(routine.returns, Returns::Rows(_)) => {
            let message = "ROWS is not applicable when function does not return a set";
            return Err(DbError::postgres("22023", message));
        }
        // As in `CREATE FUNCTION`, hints for the planner have no effect.
        AlterFunctionAction::Leakproof(_)
        | AlterFunctionAction::Parallel(_)
        | AlterFunctionAction::Cost(_)
        | AlterFunctionAction::Rows(_) => {}
        AlterFunctionAction::Support(_) => return unsupported("support functions", at),
    }
    Ok(())
}

pub(super) fn volatility(behavior: &ast::FunctionBehavior) -> Volatility {
    match behavior {
        ast::FunctionBehavior::Immutable => Volatility::Immutable,
        ast::FunctionBehavior::Stable => Volatility::Stable,
        ast::FunctionBehavior::Volatile => Volatility::Volatile,
    }
}

fn is_search_path(parameter: &ast::ObjectName) -> bool {
    matches!(&parameter.0[..], [name] if name.as_ident().is_some_and(|name| name.value.eq_ignore_ascii_case("search_path")))
}

/// Applies a function's `SET` clause. Settings other than the search path are rejected.
pub(super) fn set_parameter(
    routine: &mut Routine,
    param: &ast::FunctionDefinitionSetParam,
    at: usize,
) -> Result<(), DbError> {
    reject_if(
        !is_search_path(&param.name),
        "setting this parameter for a function",
        at,
    )?;
    routine.takes_current_path = matches!(param.value, ast::FunctionSetValue::FromCurrent);
    routine.search_path = match &param.value {
        ast::FunctionSetValue::Values(values) => Some(search_path(values, at)?),
        ast::FunctionSetValue::Default | ast::FunctionSetValue::FromCurrent => None,
    };
    Ok(())
}

/// Returns the text of the search path that lists these schemas.
fn search_path(values: &[ast::Expr], at: usize) -> Result<Arc<str>, DbError> {
    let mut names = Vec::with_capacity(values.len());
    for value in values {
        names.push(match value {
            ast::Expr::Identifier(name) => qualified::quote_identifier(&ident(name)),
            value => match string_literal(value) {
                Some((text, _)) => qualified::quote_identifier(text),
                None => return unsupported("this search path", at),
            },
        });
    }
    Ok(names.join(", ").into())
}
