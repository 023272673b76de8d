//! Binds prepared statements, whose parameters have declared or inferred types, and converts their
//! arguments. See `PREPARE` and `EXECUTE` in the manual.

use rowlock_model::{DbError, Value};
use sqlparser::ast;

use super::variables::Variables;
use super::{Binder, Source, Typed, bind_statement, client_columns, constant, error};
use crate::nesting::with_room;
use crate::parse::{Statement, StatementKind, is_concurrent_drop};
use crate::plan::catalog::Catalog;
use crate::plan::expr::Expr;
use crate::plan::query::Body;
use crate::plan::types::Type;
use crate::plan::types::coerce::Context;
use crate::plan::types::convert::{Conversion, convert};
use crate::plan::write::Write;
use crate::plan::{Plan, PlanError, PlanKind, walk};

/// Binds a prepared statement. Parameter types that are missing from `declared` or are
/// [`Type::Unknown`] are inferred. `values` are the converted arguments, if they are known; they
/// are used for partition pruning.
///
/// # Errors
/// See [`bind`](super::bind).
pub fn bind_prepared(
    statement: &Statement,
    catalog: &dyn Catalog,
    declared: &[Type],
    values: &[Value],
) -> Result<Plan, PlanError> {
    let variables = Variables {
        list: Vec::new(),
        columns_first: true,
        numbered: usize::MAX,
    };
    bind_statement(
        statement,
        catalog,
        declared,
        &variables,
        values,
        Source::Prepared,
    )
}

/// Binds `SELECT argument`, where the argument of an `EXECUTE` is assigned to the parameter with
/// the zero-based `index` and the type `ty`.
///
/// # Errors
/// Returns 42804 if there is no assignment cast, or any error in the expression.
pub fn bind_argument(
    statement: &Statement,
    catalog: &dyn Catalog,
    index: usize,
    ty: Type,
) -> Result<Plan, DbError> {
    let _zone = catalog.time_zone().select();
    with_room(true, || argument_plan(statement, catalog, index, ty))
}

fn argument_plan(
    statement: &Statement,
    catalog: &dyn Catalog,
    index: usize,
    ty: Type,
) -> Result<Plan, DbError> {
    let unsupported = || DbError::unsupported("this argument of EXECUTE", None);
    let StatementKind::Data(tree) = &statement.kind else {
        return Err(unsupported());
    };
    let ast::Statement::Query(tree) = &**tree else {
        return Err(unsupported());
    };
    let variables = Variables::default();
    let mut binder = Binder::new(&statement.text, statement.offset, catalog, &[], &variables);
    binder.has_room = true;
    let mut query = binder.query(tree, &[ty.into()])?;
    let (Body::Select(select), [column]) = (&mut query.body, &mut query.columns[..]) else {
        return Err(unsupported());
    };
    let argument = Typed::new(select.targets[0].clone(), column.ty, statement.offset);
    let Some(argument) = binder.coerce(argument, ty, Context::Assignment)? else {
        let message = format!(
            "parameter ${} of type {} cannot be coerced to the expected type {}",
            index + 1,
            binder.type_name(column.ty),
            binder.type_name(ty)
        );
        return Err(DbError::postgres("42804", message));
    };
    select.targets[0] = argument.expr;
    select.target_types[0] = ty;
    column.ty = ty;
    let columns = client_columns(&query.columns);
    binder.finish(PlanKind::Query(Box::new(query)), columns, "SELECT")
}

/// Converts an argument to the type of its parameter. Text is read by the type's input function.
///
/// # Errors
/// Returns the error of the input function or the cast, without a position.
pub fn convert_argument(value: &Value, ty: Type, catalog: &dyn Catalog) -> Result<Value, DbError> {
    let _zone = catalog.time_zone().select();
    match (value, ty) {
        (Value::Null, _) | (Value::Text(_), Type::Text | Type::Varchar) => Ok(value.clone()),
        (Value::Text(_), _) => {
            let variables = Variables::default();
            let mut binder = Binder::new("", 0, catalog, &[], &variables);
            let literal = constant(value.clone(), Type::Unknown, 0);
            let typed = binder
                .coerce(literal, ty, Context::Explicit)
                .map_err(without_position)?;
            match typed.map(|typed| typed.expr) {
                Some(Expr::Const(value)) => Ok(value),
                _ => Err(DbError::unsupported(
                    format!("a parameter of type {}", binder.type_name(ty)),
                    None,
                )),
            }
        }
        (Value::Array(items), Type::Array(element)) => {
            let convert_item = |item| convert_argument(item, *element, catalog);
            let items: Result<_, DbError> = items.iter().map(convert_item).collect();
            Ok(Value::Array(items?))
        }
        _ => {
            let conversion = Conversion {
                from: argument_type(value),
                to: ty,
                modifier: None,
                explicit: false,
                labels: None,
            };
            convert(value, conversion)
        }
    }
}

fn without_position(mut error: DbError) -> DbError {
    error.position = None;
    error
}

/// Returns the type of an argument that is sent without a declared type.
#[inline]
pub fn argument_type(value: &Value) -> Type {
    match value {
        Value::Null => Type::Unknown,
        Value::Bool(_) => Type::Bool,
        Value::Int(_) => Type::Int8,
        Value::Float(_) => Type::Float8,
        Value::Decimal(_) => Type::Numeric,
        Value::Text(_) => Type::Text,
        Value::Bytes(_) => Type::Bytea,
        Value::Date(_) => Type::Date,
        Value::Time(_) => Type::Time,
        Value::Timestamp(_) => Type::Timestamp,
        Value::TimestampTz(_) => Type::TimestampTz,
        Value::Interval { .. } => Type::Interval,
        Value::Array(items) => match items.first() {
            Some(Value::Int(_)) => Type::Array(&Type::Int8),
            Some(Value::Bool(_)) => Type::Array(&Type::Bool),
            _ => Type::Array(&Type::Text),
        },
    }
}

/// Turns the plan of `INSERT .. VALUES ($1, .., $n)` into one that inserts `count` rows, each with
/// its own `n` parameters. Other plans are left unchanged.
pub fn repeat_values(plan: &mut Plan, count: usize) {
    if let PlanKind::Write(write) = &mut plan.kind
        && let Write::Insert(insert) = &mut **write
        && let Some(source) = &mut insert.source
        && let Body::Values(rows) = &mut source.body
        && let Some(first) = rows.pop()
    {
        let width = plan.params.len();
        for number in 0..count {
            let mut row = first.clone();
            for expr in &mut row {
                walk::expr(expr, 0, &mut |expr, _| {
                    if let Expr::Param(index) = expr {
                        *index += number * width;
                    }
                    true
                });
            }
            rows.push(row);
        }
        plan.params = plan.params.repeat(count);
    }
}

impl Binder<'_> {
    /// Returns the index of a prepared statement's parameter, if `typed` is a reference to it from
    /// before its type was known.
    fn untyped_parameter(&self, typed: &Typed) -> Option<usize> {
        match typed.expr {
            Expr::Param(index) if self.is_prepared && typed.is_untyped() => Some(index),
            _ => None,
        }
    }

    /// Finalizes the type of an operand that may have any type. An untyped literal becomes text,
    /// but nothing can be inferred about a parameter.
    pub(super) fn any_operand(&mut self, typed: Typed) -> Result<Typed, DbError> {
        match self.untyped_parameter(&typed) {
            Some(index) => {
                self.untyped_references.push((index, typed.at));
                Ok(Typed::new(typed.expr, Type::Text, typed.at))
            }
            None => self.resolve_unknown(typed),
        }
    }

    /// Returns 42P08 if a parameter got its type only after a reference that has none.
    pub(super) fn check_untyped_references(&self) -> Result<(), DbError> {
        let mut references = self.untyped_references.iter();
        match references.find(|(index, _)| self.params[*index] != Type::Unknown) {
            Some((index, at)) => {
                let message = format!("could not determine data type of parameter ${}", index + 1);
                error("42P08", message, *at)
            }
            None => Ok(()),
        }
    }

    /// Returns 42P08 if an untyped reference to a parameter is about to get the type `target`,
    /// although another type has been inferred for the parameter in the meantime.
    pub(super) fn check_consistent(&self, typed: &Typed, target: Type) -> Result<(), DbError> {
        let Some(index) = self.untyped_parameter(typed) else {
            return Ok(());
        };
        let inferred = self.params[index];
        if inferred == Type::Unknown || inferred == target {
            return Ok(());
        }
        let message = format!("inconsistent types deduced for parameter ${}", index + 1);
        let detail = format!(
            "{} versus {}",
            self.type_name(inferred),
            self.type_name(target)
        );
        Err(DbError::postgres("42P08", message)
            .with_detail(detail)
            .at(typed.at))
    }
}

impl Statement {
    /// Returns whether this is a query or a DML statement. The server analyzes those when they are
    /// prepared, and utility statements only when they are executed.
    pub fn is_optimizable(&self) -> bool {
        use ast::Statement::{Delete, Insert, Merge, Query, Update};
        matches!(&self.kind, StatementKind::Data(tree)
            if matches!(**tree, Query(_) | Insert(_) | Update(_) | Delete(_) | Merge(_)))
    }

    /// Returns whether this is `CREATE INDEX CONCURRENTLY` or `DROP INDEX CONCURRENTLY`.
    pub fn is_concurrent_index_command(&self) -> bool {
        let StatementKind::Data(tree) = &self.kind else {
            return false;
        };
        match &**tree {
            ast::Statement::CreateIndex(create) => create.concurrently,
            ast::Statement::Drop { .. } => is_concurrent_drop(&self.text[self.offset..self.end]),
            _ => false,
        }
    }

    /// Returns whether this is `CREATE TABLE AS`.
    pub fn is_create_table_as(&self) -> bool {
        matches!(&self.kind, StatementKind::Data(tree)
            if matches!(&**tree, ast::Statement::CreateTable(create) if create.query.is_some()))
    }
}
