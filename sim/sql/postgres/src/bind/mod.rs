//! From syntax trees to plans: names, types and operators are resolved here, and everything that
//! is not modelled is refused with its place.
//!
//! **The strict gate.** `sqlparser` parses the union of many products' SQL. Its structures are
//! taken apart without `..`, and each field that is not translated must be empty; so nothing of a
//! statement is lost in silence, and a new version of the parser with a new field does not compile.

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass, Value};
use sqlparser::ast;
use sqlparser::ast::Spanned;

use crate::parse::control::TableLockMode;
use crate::parse::tokens::{end_of, has_location, start_of};
use crate::parse::{Statement, StatementKind};
use crate::plan::catalog::{Catalog, RelationId, Table};
use crate::plan::expr::Expr;
use crate::plan::query::{Cte, CteId, OutputColumn, SubPlanId};
use crate::plan::types::{DeclaredType, Modifier, Type};
use crate::plan::{Plan, PlanError, PlanKind, TableLock};

pub(crate) mod access;
mod aggregate;
mod alter;
mod call;
mod coerce;
mod column;
mod conflict;
mod datatype;
mod ddl;
mod exclude;
mod expr;
mod from;
mod functions;
mod inherit;
mod json;
mod like;
mod merge;
mod names;
mod operator;
mod partition;
mod pull_up;
mod query;
mod retype;
mod routine;
mod row;
mod select;
mod series;
mod server;
mod table;
mod trigger;
pub mod variables;
mod view;
mod write;

pub use inherit::{column_map, descendants};
use names::Level;
pub use routine::argument_variables;
pub(crate) use row::STAR;
use variables::Variables;

/// Resolves the names and types of a data or schema statement.
///
/// `params` are declared types of parameters (`PREPARE`); [`Type::Unknown`] and missing ones are
/// inferred.
///
/// # Errors
/// What the server's analysis raises, with its code and place; `unsupported` for what is not
/// modelled.
pub fn bind(
    statement: &Statement,
    catalog: &dyn Catalog,
    params: &[Type],
) -> Result<Plan, PlanError> {
    static NONE: Variables = Variables {
        list: Vec::new(),
        columns_first: true,
        numbered: usize::MAX,
    };
    bind_in_routine(statement, catalog, params, &NONE)
}

/// As [`lower`], for a statement that is sent with values for its parameters: partitions are left out
/// by them ([`Plan::for_values`]). Without any value, the text has no parameters: it goes by the simple
/// protocol.
///
/// # Errors
/// As [`lower`]; 42P02, 08P01 for a parameter without a value.
pub fn bind_with_values(
    statement: &Statement,
    catalog: &dyn Catalog,
    params: &[Type],
    values: &[Value],
) -> Result<Plan, PlanError> {
    let variables = Variables {
        list: Vec::new(),
        columns_first: true,
        numbered: if values.is_empty() { 0 } else { usize::MAX },
    };
    let plan = bind_statement(statement, catalog, params, &variables, values)?;
    if plan.params.len() > values.len() && !values.is_empty() {
        let (sent, required) = (values.len(), plan.params.len());
        return Err(DbError::postgres(
            "08P01",
            format!(
                "bind message supplies {sent} parameters, but prepared statement \"\" requires {required}"
            ),
        ).into());
    }
    Ok(plan)
}

/// The type of a variable by its name.
///
/// # Errors
/// 42704, or `unsupported`.
pub fn variable_type(ty: &ast::DataType, catalog: &dyn Catalog) -> Result<DeclaredType, DbError> {
    let variables = Variables::default();
    Binder::new("", 0, catalog, &[], &variables).data_type(ty, 0)
}

/// As [`lower`], for a statement of a function: names may be those of `variables`, which are among
/// the parameters.
///
/// # Errors
/// As [`lower`].
pub fn bind_in_routine(
    statement: &Statement,
    catalog: &dyn Catalog,
    params: &[Type],
    variables: &Variables,
) -> Result<Plan, PlanError> {
    bind_statement(statement, catalog, params, variables, &[])
}

fn bind_statement(
    statement: &Statement,
    catalog: &dyn Catalog,
    params: &[Type],
    variables: &Variables,
    values: &[Value],
) -> Result<Plan, PlanError> {
    let mut binder = Binder::new(
        &statement.text,
        statement.offset,
        catalog,
        params,
        variables,
    );
    binder.values = values;
    let tree = match &statement.kind {
        StatementKind::Data(tree) => tree,
        StatementKind::Do(block) => {
            let (kind, columns, tag) = binder.do_block(block);
            return Ok(binder.finish(kind, columns, tag)?);
        }
        StatementKind::Control(_) => {
            return Err(DbError::unsupported(
                "a control statement as a plan",
                Some(statement.offset),
            )
            .into());
        }
    };
    match binder.statement(tree) {
        Ok((kind, columns, tag)) => Ok(binder.finish(kind, columns, tag)?),
        Err(error) if error.class == ErrorClass::Unsupported => Err(error.into()),
        Err(error) => Err(PlanError {
            error: Box::new(error),
            locks: [binder.ddl_locks, binder.locks].concat(),
        }),
    }
}

/// An expression with its type and place.
#[derive(Clone, Debug)]
struct Typed {
    expr: Expr,
    ty: Type,
    modifier: Option<Modifier>,
    /// Byte offset in the text.
    at: usize,
}

impl Typed {
    fn new(expr: Expr, ty: Type, at: usize) -> Typed {
        Typed {
            expr,
            ty,
            modifier: None,
            at,
        }
    }

    /// A literal or parameter whose type is still open.
    fn is_untyped(&self) -> bool {
        self.ty == Type::Unknown
    }
}

/// A common table expression that is visible.
#[derive(Clone, Debug)]
struct VisibleCte {
    name: Arc<str>,
    columns: Vec<OutputColumn>,
    source: CteSource,
}

/// How a reference to a common table expression is answered.
#[derive(Clone, Debug)]
enum CteSource {
    /// Computed once.
    Materialized(CteId),
    /// Put in place of each reference.
    Inline {
        /// The query.
        query: Box<ast::Query>,
        /// How many other common table expressions it sees.
        ctes: usize,
        /// How many levels are around it.
        levels: usize,
    },
}

/// The state of lowering one statement.
struct Binder<'c> {
    catalog: &'c dyn Catalog,
    /// What names mean that are no columns.
    variables: &'c Variables,
    text: &'c str,
    begin: usize,
    params: Vec<Type>,
    /// The values of the parameters, as far as they are known.
    values: &'c [Value],
    /// The plan is good for these values only.
    for_values: bool,
    /// The levels around the present place, innermost last.
    levels: Vec<Level>,
    ctes: Vec<VisibleCte>,
    locks: Vec<TableLock>,
    /// The tables that a change of the schema has looked into, in case it is rejected.
    /// One that is not says by its plan what it locks.
    ddl_locks: Vec<TableLock>,
    /// Descendants that are locked as the table with this id, but only once all of the statement is
    /// analysed.
    late_locks: Vec<(Arc<Table>, RelationId)>,
    subplans: u32,
    cte_count: u32,
    /// Sequences of tables under construction.
    defaults: Vec<Arc<str>>,
}

/// `unsupported`, at a byte.
fn unsupported<T>(feature: impl std::fmt::Display, at: usize) -> Result<T, DbError> {
    Err(DbError::unsupported(feature, Some(at)))
}

/// An error of the server, at a byte.
fn error<T>(code: &str, message: impl Into<Arc<str>>, at: usize) -> Result<T, DbError> {
    Err(DbError::postgres(code, message).at(at))
}

/// Refuses a part of a tree that is present but not modelled.
fn reject_if(present: bool, feature: &str, at: usize) -> Result<(), DbError> {
    if present {
        return unsupported(feature, at);
    }
    Ok(())
}

/// The name of an identifier, folded to lower case unless quoted.
fn ident(ident: &ast::Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    }
}

/// Where a piece of the tree begins; `fallback` if the tree does not say.
fn start_offset(node: &impl Spanned, fallback: usize) -> usize {
    let span = node.span();
    if has_location(span) {
        start_of(span)
    } else {
        fallback
    }
}

/// Where a piece of the tree ends.
fn end_offset(node: &impl Spanned, fallback: usize) -> usize {
    let span = node.span();
    if has_location(span) {
        end_of(span)
    } else {
        fallback
    }
}

/// A constant of a type.
fn constant(value: Value, ty: Type, at: usize) -> Typed {
    Typed::new(Expr::Const(value), ty, at)
}

/// What lowering a statement gives: the plan, its columns and tag.
type BoundStatement = (PlanKind, Vec<OutputColumn>, &'static str);

impl<'c> Binder<'c> {
    fn new(
        text: &'c str,
        begin: usize,
        catalog: &'c dyn Catalog,
        params: &[Type],
        variables: &'c Variables,
    ) -> Binder<'c> {
        Binder {
            catalog,
            variables,
            text,
            begin,
            params: params.to_vec(),
            values: &[],
            for_values: false,
            levels: Vec::new(),
            ctes: Vec::new(),
            locks: Vec::new(),
            ddl_locks: Vec::new(),
            late_locks: Vec::new(),
            subplans: 0,
            cte_count: 0,
            defaults: Vec::new(),
        }
    }
}

impl Binder<'_> {
    fn statement(&mut self, tree: &ast::Statement) -> Result<BoundStatement, DbError> {
        match tree {
            ast::Statement::Query(query) => {
                if let Some(bound) = self.write_with_ctes(query)? {
                    return Ok(bound);
                }
                let query = self.query(query, &[])?;
                let columns = client_columns(&query.columns);
                Ok((PlanKind::Query(Box::new(query)), columns, "SELECT"))
            }
            ast::Statement::Insert(_)
            | ast::Statement::Update(_)
            | ast::Statement::Delete(_)
            | ast::Statement::Merge(_) => {
                let (write, columns, tag) = self.write(tree, Vec::new())?;
                Ok((PlanKind::Write(Box::new(write)), columns, tag))
            }
            other => self.ddl(other),
        }
    }

    fn finish(
        mut self,
        kind: PlanKind,
        columns: Vec<OutputColumn>,
        tag: &'static str,
    ) -> Result<Plan, DbError> {
        for (table, root) in std::mem::take(&mut self.late_locks) {
            let root: Vec<TableLockMode> = self
                .locks
                .iter()
                .filter(|lock| lock.table.id == root)
                .map(|lock| lock.mode)
                .collect();
            if let Some(mode) = root.into_iter().max() {
                self.lock(&table, mode);
            }
        }
        let mut params = self.params;
        for (i, ty) in params.iter_mut().enumerate() {
            if *ty == Type::Unknown {
                return error(
                    "42P18",
                    format!("could not determine data type of parameter ${}", i + 1),
                    self.begin,
                );
            }
        }
        Ok(Plan {
            kind,
            params,
            is_parameter_specific: self.for_values,
            columns,
            tag,
            locks: self.locks,
            cte_count: self.cte_count,
        })
    }

    /// Numbers a sub-select.
    fn next_subplan(&mut self) -> SubPlanId {
        self.subplans += 1;
        SubPlanId(self.subplans - 1)
    }

    /// Numbers a common table expression.
    fn next_cte(&mut self) -> CteId {
        self.cte_count += 1;
        CteId(self.cte_count - 1)
    }

    /// Notes that the statement locks a table to read it.
    fn lock(&mut self, table: &Arc<Table>, mode: TableLockMode) {
        let read = |lock: &&mut TableLock| {
            lock.table.id == table.id && lock.mode < TableLockMode::RowExclusive
        };
        match self.locks.iter_mut().find(read) {
            Some(lock) => lock.mode = lock.mode.max(mode),
            None => self.locks.push(TableLock {
                table: table.clone(),
                mode,
                locks_indexes: true,
            }),
        }
    }

    /// Notes that the statement locks a table to write it; `indexes` as in [`TableLock`].
    fn lock_target(&mut self, table: &Arc<Table>, indexes: bool) {
        let mode = TableLockMode::RowExclusive;
        let same = |lock: &&mut TableLock| lock.table.id == table.id && lock.mode == mode;
        match self.locks.iter_mut().find(same) {
            Some(lock) => lock.locks_indexes |= indexes,
            None => self.locks.push(TableLock {
                table: table.clone(),
                mode,
                locks_indexes: indexes,
            }),
        }
    }

    /// The table that a change of the schema is about, which the server locks so before it looks into it.
    fn ddl_target(
        &mut self,
        name: &ast::ObjectName,
        mode: TableLockMode,
    ) -> Result<Arc<Table>, DbError> {
        let table = self.existing_table(name)?;
        self.ddl_locks.push(TableLock {
            table: Arc::clone(&table),
            mode,
            locks_indexes: false,
        });
        Ok(table)
    }

    /// Runs `body` inside a new level.
    fn in_level<T>(
        &mut self,
        level: Level,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        self.levels.push(level);
        let result = body(self);
        self.levels.pop();
        result
    }

    /// The innermost level.
    ///
    /// # Panics
    /// If there is none.
    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("inside a level")
    }

    /// Hides the common table expressions that `body` adds.
    fn with_ctes<T>(
        &mut self,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let count = self.ctes.len();
        let result = body(self);
        self.ctes.truncate(count);
        result
    }
}

/// The columns as a client sees them: literals without a type are text.
fn client_columns(columns: &[OutputColumn]) -> Vec<OutputColumn> {
    columns
        .iter()
        .map(|c| OutputColumn {
            name: c.name.clone(),
            ty: if c.ty == Type::Unknown {
                Type::Text
            } else {
                c.ty
            },
        })
        .collect()
}

/// The `WITH` list of a statement.
type CteList = Vec<Cte>;
