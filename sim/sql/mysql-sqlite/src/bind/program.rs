//! Binds stored programs: their declared types, references to their variables, and calls to stored
//! functions.

use std::sync::Arc;

use rowlock_model::DbError;

use super::Binder;
use super::rules::{self, TypedExpr};
use crate::catalog::split_name;
use crate::catalog::{Column, Relation, Table};
use crate::errors;
use crate::parse::ast::{Call, Ident};
use crate::parse::trigger_row;
use crate::plan::Ddl;
use crate::plan::expr::Expr;
use crate::plan::program::{Code, Instruction, Program, ProgramKind, TriggerClause};
use crate::types::Collation;

impl Binder<'_> {
    /// Binds `CREATE PROCEDURE`, `FUNCTION` or `TRIGGER`. Types are resolved now; names in the body
    /// are resolved at run time.
    pub(super) fn create_program(
        &mut self,
        code: &Arc<Code>,
        if_not_exists: bool,
    ) -> Result<(Ddl, &'static str), DbError> {
        let name = &code.name.name;
        let collation = self
            .catalog
            .database_collation(None)
            .unwrap_or(Collation::default_for(self.dialect));
        let mut variables = Vec::new();
        for def in &code.variables {
            variables.push(self.column(def, collation)?);
        }
        let returns = match &code.returns {
            Some(def) => Some(self.column(def, collation)?),
            None => None,
        };
        let is_return = |i: &Instruction| matches!(i, Instruction::Return(_));
        if code.kind == ProgramKind::Function && !code.instructions.iter().any(is_return) {
            let database = self.catalog.database();
            let message = format!("No RETURN found in FUNCTION {database}.{}", name.name);
            return Err(errors::mysql(1320, "42000", message).at(name.at));
        }
        let table = match &code.trigger {
            Some(on) => Some(self.trigger_table(on)?),
            None => None,
        };
        let program = Program {
            name: Arc::clone(&name.name),
            variables,
            returns,
            table: table.map(|table| Arc::clone(&table.name)),
            code: Arc::clone(code),
        };
        let tag = match code.kind {
            ProgramKind::Procedure => "CREATE PROCEDURE",
            ProgramKind::Function => "CREATE FUNCTION",
            ProgramKind::Trigger => "CREATE TRIGGER",
        };
        let ddl = Ddl::CreateProgram {
            program: Arc::new(program),
            if_not_exists,
        };
        Ok((ddl, tag))
    }

    /// Resolves a trigger's table and checks that it has every column that the trigger references.
    fn trigger_table(&mut self, on: &TriggerClause) -> Result<Arc<Table>, DbError> {
        let table = match self.relation(&on.table)? {
            Relation::Table(table) if !table.temporary => table,
            _ => {
                let message = format!(
                    "Trigger's '{}' is view or temporary table",
                    on.table.name.name
                );
                return Err(errors::mysql(1361, "HY000", message).at(on.table.name.at));
            }
        };
        if split_name(&table.name, self.catalog.primary_database()).0 != self.catalog.database() {
            return Err(
                errors::mysql(1435, "HY000", "Trigger in wrong schema").at(on.table.name.at)
            );
        }
        for (row, column) in &on.columns {
            if table.column(&column.name).is_none() {
                let row = match row {
                    crate::plan::program::TriggerRow::Old => "OLD",
                    crate::plan::program::TriggerRow::New => "NEW",
                };
                let message = format!("Unknown column '{}' in '{row}'", column.name);
                return Err(errors::mysql(1054, "42S22", message).at(column.at));
            }
        }
        Ok(table)
    }

    /// Returns whether a name refers to a variable of the stored program.
    pub(super) fn is_variable(&self, names: &[Ident]) -> bool {
        match (names, &self.scope) {
            ([name], Some(scope)) => scope.find(&name.name).is_some(),
            _ => false,
        }
    }

    /// Resolves a program variable, or a column of a trigger's `OLD` or `NEW` row. Variables take
    /// precedence over columns (MySQL manual, "Local Variable Scope and Resolution").
    pub(super) fn local_variable(
        &mut self,
        qualifier: Option<&Ident>,
        name: &Ident,
        at: usize,
    ) -> Result<Option<TypedExpr>, DbError> {
        let (Some(scope), Some(locals)) = (&self.scope, self.catalog.locals()) else {
            return Ok(None);
        };
        let (parameter, column) = match qualifier {
            None => {
                let Some(variable) = scope.find(&name.name) else {
                    return Ok(None);
                };
                (variable, &locals.program.variables[variable])
            }
            Some(qualifier) => {
                let Some((row, table)) = trigger_row(&qualifier.name).zip(locals.table.as_ref())
                else {
                    return Ok(None);
                };
                let Some(column) = table.column(&name.name) else {
                    let row = qualifier.name.to_uppercase();
                    let message = format!("Unknown column '{}' in '{row}'", name.name);
                    return Err(errors::mysql(1054, "42S22", message).at(at));
                };
                (locals.column(row, column), &table.columns[column])
            }
        };
        Ok(Some(self.variable(parameter, column, at)))
    }

    fn variable(&self, parameter: usize, column: &Column, at: usize) -> TypedExpr {
        TypedExpr {
            expr: Expr::Param(parameter),
            ty: rules::column_type(&column.ty, column.collation),
            at,
        }
    }

    /// Binds a call to a stored function, if one of that name exists.
    pub(super) fn stored_function(
        &mut self,
        args: Vec<TypedExpr>,
        call: &Call,
    ) -> Result<Option<TypedExpr>, DbError> {
        let name = &call.name.name;
        if let Some(error) = self.catalog.unmodeled(name, true) {
            return Err(error.at(call.name.at));
        }
        let Some(program) = self.catalog.function(name) else {
            return Ok(None);
        };
        if args.len() != program.parameter_count() {
            let message = format!(
                "Incorrect number of arguments for FUNCTION {}.{name}; expected {}, got {}",
                self.catalog.database(),
                program.parameter_count(),
                args.len()
            );
            return Err(errors::mysql(1318, "42000", message).at(call.name.at));
        }
        let Some(returns) = &program.returns else {
            return Ok(None);
        };
        let expr = Expr::Routine {
            name: Arc::clone(&program.name),
            deterministic: program.is_deterministic(),
            args: args.into_iter().map(|arg| arg.expr).collect(),
        };
        let mut ty = rules::column_type(&returns.ty, returns.collation);
        ty.coercibility = 4;
        if !self.functions.iter().any(|f| f.name == program.name) {
            self.functions.push(Arc::clone(&program));
        }
        Ok(Some(self.typed(expr, ty, call.name.at)))
    }
}
