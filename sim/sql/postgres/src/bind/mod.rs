//! The binder: turns syntax trees into plans by resolving names, types and operators. Anything that
//! is not modeled is rejected with its position in the text.
//!
//! **Exhaustive destructuring.** `sqlparser` parses the union of many SQL dialects. The binder
//! destructures its nodes without `..` and requires every field that it does not translate to be
//! empty. No part of a statement is silently ignored, and a parser version that adds a field fails
//! to compile.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use rowlock_engine::{interrupt, stack};
use rowlock_model::{DbError, ErrorClass, Value};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use crate::nesting::{MAX_DEPTH, SHALLOW_DEPTH, too_deep, with_room};
use crate::parse::control::TableLockMode;
use crate::parse::tokens::{end_of, has_location, start_of};
use crate::parse::{Statement, StatementKind};
use crate::plan::catalog::{Catalog, RelationId, Table, ViewReference};
use crate::plan::expr::Expr;
use crate::plan::query::{Cte, CteId, OutputColumn, SubPlanId};
use crate::plan::types::{DeclaredType, Modifier, Type};
use crate::plan::{Plan, PlanError, PlanKind, TableLock, walk};

pub(crate) mod access;
mod aggregate;
mod alter;
mod alter_routine;
mod array;
pub(crate) mod builtins;
mod call;
mod carried;
mod citext;
mod coerce;
mod column;
mod conflict;
mod constraint;
mod cte;
mod datatype;
mod ddl;
mod deparse;
mod depend;
mod dependents;
mod exclude;
mod expr;
mod from;
mod functions;
mod hierarchy;
mod index;
mod inherit;
mod json;
mod like;
mod literal;
mod locking;
mod merge;
mod named;
mod names;
mod network;
mod operator;
mod parameters;
mod partition;
mod predicate;
mod prune;
mod pull_up;
mod query;
mod record;
mod recursion;
mod references;
mod returning;
mod retype;
mod routine;
mod row;
mod schema;
mod select;
mod set_returning;
mod signature;
mod system;
mod table;
mod table_function;
mod trigger;
pub mod variables;
mod version;
mod view;
mod window;
mod window_order;
mod write;

pub(crate) use datatype::array_of;
pub use from::{is_system_relation, undefined_relation};
pub use inherit::{column_map, descendants};
use names::Level;
pub use parameters::{
    argument_type, bind_argument, bind_prepared, convert_argument, repeat_values,
};
use references::References;
pub use routine::argument_variables;
pub(crate) use row::STAR;
use variables::Variables;

/// Binds a DML or DDL statement, resolving its names and types.
///
/// `params` are the declared parameter types (`PREPARE`). Missing types and [`Type::Unknown`] are
/// inferred.
///
/// # Errors
/// Returns the error that the server's parse analysis would raise, with its SQLSTATE and position,
/// or `unsupported` for features that are not modeled.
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
    bind_in_routine(statement, catalog, params, &NONE, &[])
}

/// Like [`bind`], for a statement that is sent with parameter values. The values are used for
/// partition pruning ([`Plan::pruning_params`]). If there are no values, the statement uses
/// the simple query protocol and cannot have parameters.
///
/// # Errors
/// See [`bind`]. Also returns 42P02 or 08P01 for a parameter without a value.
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
    let plan = bind_statement(
        statement,
        catalog,
        params,
        &variables,
        values,
        Source::Client,
    )?;
    if plan.params.len() > values.len() && !values.is_empty() {
        let sent = values.len();
        let required = plan.params.len();
        return Err(DbError::postgres(
            "08P01",
            format!(
                "bind message supplies {sent} parameters, but prepared statement \"\" requires {required}"
            ),
        ).into());
    }
    Ok(plan)
}

/// Resolves the declared type of a variable.
///
/// # Errors
/// Returns 42704 for an unknown type, or `unsupported`.
pub fn variable_type(ty: &ast::DataType, catalog: &dyn Catalog) -> Result<DeclaredType, DbError> {
    let variables = Variables::default();
    let binder = Binder::new("", 0, catalog, &[], &variables);
    binder.settle(0, binder.data_type(ty, 0))
}

/// Returns the built-in type with this `typname`, if it is modeled.
pub(crate) fn builtin_type(name: &str, catalog: &dyn Catalog) -> Option<Type> {
    let variables = Variables::default();
    let parts = ["pg_catalog".to_owned(), name.to_owned()];
    let declared = Binder::new("", 0, catalog, &[], &variables).named_type(&parts, 0);
    declared.ok().map(|declared| declared.ty)
}

/// Like [`bind`], for a statement inside a function. Names may refer to `variables`, which are
/// passed as parameters. Their `values`, if given, are used for partition pruning.
///
/// # Errors
/// See [`bind`].
pub fn bind_in_routine(
    statement: &Statement,
    catalog: &dyn Catalog,
    params: &[Type],
    variables: &Variables,
    values: &[Value],
) -> Result<Plan, PlanError> {
    bind_statement(
        statement,
        catalog,
        params,
        variables,
        values,
        Source::Routine,
    )
}

/// Where a statement comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    /// A client has sent it for one execution.
    Client,
    /// A client has prepared it.
    Prepared,
    /// It is part of a function or of another statement.
    Routine,
}

fn bind_statement(
    statement: &Statement,
    catalog: &dyn Catalog,
    params: &[Type],
    variables: &Variables,
    values: &[Value],
    source: Source,
) -> Result<Plan, PlanError> {
    let _zone = catalog.time_zone().select();
    // The depth of the views that a statement reads is not known in advance.
    let mut has_room = statement.is_deep;
    loop {
        let mut binder = Binder::new(
            &statement.text,
            statement.offset,
            catalog,
            params,
            variables,
        );
        binder.values = values;
        binder.is_prepared = source == Source::Prepared;
        binder.is_one_shot = source == Source::Client && statement.is_optimizable();
        binder.end = statement.end;
        binder.has_room = has_room;
        let result = with_room(has_room, || bind_once(statement, &mut binder));
        // The binder tolerates some errors, and may have taken an interrupt for one of them.
        interrupt::pending()?;
        if has_room || !binder.needs_room {
            return result;
        }
        has_room = true;
    }
}

fn bind_once(statement: &Statement, binder: &mut Binder<'_>) -> Result<Plan, PlanError> {
    let result = match &statement.kind {
        StatementKind::Data(tree) if binder.is_query_or_write(tree) => {
            binder.defers_planning_errors = true;
            let result = binder.statement(tree);
            let result =
                result.and_then(|bound| binder.planning_error.take().map_or(Ok(bound), Err));
            binder.depend_on_tables(false);
            binder.settle(0, result)
        }
        StatementKind::Data(tree) => binder.bind_or_record(|this| this.statement(tree)),
        StatementKind::Schema(ddl) => binder.bind_or_record(|this| this.schema_statement(ddl)),
        StatementKind::Do(block) => {
            block
                .body
                .check_returns(crate::parse::plpgsql::ResultKind::Void)?;
            let (kind, columns, tag) = binder.do_block(block);
            return Ok(binder.finish(kind, columns, tag)?);
        }
        StatementKind::Control(_) => {
            return Err(DbError::unsupported(
                "planning a control statement",
                Some(statement.offset),
            )
            .into());
        }
    };
    match result {
        Ok((kind, columns, tag)) => Ok(binder.finish(kind, columns, tag)?),
        Err(error) if error.class == ErrorClass::Unsupported => Err(error.into()),
        Err(error) => Err(PlanError {
            error: Box::new(error),
            locks: [&binder.ddl_locks[..], &binder.references.analysis_locks()].concat(),
        }),
    }
}

/// An expression with its type and source position.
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

    /// Reserves memory for `count` copies of the expression.
    fn reserve_copies(&mut self, count: usize) -> Result<(), DbError> {
        /// The approximate size of a node with its heap allocations, in bytes.
        const NODE_BYTES: usize = 128;

        let mut bytes = 0;
        walk::expr(&mut self.expr, 0, &mut |_, _| {
            bytes += NODE_BYTES;
            true
        });
        interrupt::reserve(count.saturating_mul(bytes))
    }

    /// Returns whether this is a literal or parameter whose type is not resolved yet.
    fn is_untyped(&self) -> bool {
        self.ty == Type::Unknown
    }
}

/// A common table expression that is in scope.
#[derive(Clone, Debug)]
struct VisibleCte {
    name: Arc<str>,
    columns: Vec<OutputColumn>,
    source: CteSource,
    /// Whether it is materialized and its rows depend on an outer query.
    is_correlated: bool,
}

/// How a reference to a common table expression is evaluated.
#[derive(Clone, Debug)]
enum CteSource {
    /// Materialized once.
    Materialized(CteId),
    /// Inlined at each reference.
    Inline {
        /// The query.
        query: Box<ast::Query>,
        /// The number of other common table expressions in scope at its definition.
        ctes: usize,
        /// The number of query levels that enclose its definition.
        levels: usize,
    },
}

/// The state for binding one statement.
struct Binder<'c> {
    catalog: &'c dyn Catalog,
    /// The function variables that names other than columns can refer to.
    variables: &'c Variables,
    text: &'c str,
    begin: usize,
    params: Vec<Type>,
    /// Whether unknown parameter types are inferred by the server's rules. Otherwise they belong to
    /// NULL arguments, which fit any context.
    is_prepared: bool,
    /// The references to parameters that got no type from their context: index and byte offset.
    untyped_references: Vec<(usize, usize)>,
    /// The parameter values, if known.
    values: &'c [Value],
    /// See [`Plan::pruning_params`].
    pruning_params: BTreeSet<usize>,
    /// The enclosing query levels, innermost last.
    levels: Vec<Level>,
    ctes: Vec<VisibleCte>,
    references: References,
    /// The locks on the tables that a DDL statement has examined, reported if it is rejected. If it
    /// is accepted, its plan determines the locks.
    ddl_locks: Vec<TableLock>,
    subplans: u32,
    cte_count: u32,
    /// The number of references so far to a CTE for which [`VisibleCte::is_correlated`] holds.
    correlated_cte_reads: u32,
    /// The sequences of tables that are being created.
    defaults: Vec<Arc<str>>,
    /// The argument types of the function or operator that was resolved last.
    call_arg_types: Vec<Type>,
    /// Whether an error that the server raises during planning waits for the end of the statement.
    defers_planning_errors: bool,
    /// The first such error.
    planning_error: Option<DbError>,
    /// The byte offset after the end of the statement.
    end: usize,
    /// The descriptions of the unmodeled objects that the statement depends on.
    dependencies: RefCell<Vec<String>>,
    /// Whether the statement runs its query, as opposed to only defining a view.
    needs_rows: bool,
    /// The nesting depth of the innermost `EXISTS` subquery, whose select list is never read.
    exists_depth: usize,
    /// The number of levels that enclose the node being bound, including those outside a view.
    depth: u32,
    /// The highest value of `depth` so far.
    deepest: u32,
    /// Whether the binder runs with the stack space for a deep tree.
    has_room: bool,
    /// Whether the statement must be bound again with that space.
    needs_room: bool,
    /// The views that are being expanded.
    views: Vec<RelationId>,
    /// The [names](crate::plan::catalog::View::names) of the view whose query is being bound.
    view_names: &'c [ViewReference],
    /// The relations that the statement has named, if it defines a view.
    defined_names: Option<Vec<ViewReference>>,
    /// Whether the server analyzes the statement at each execution, rather than caching it.
    is_one_shot: bool,
    /// See [`Plan::has_local_literal`].
    has_local_literal: bool,
}

/// Returns an `unsupported` error at byte offset `at`.
fn unsupported<T>(feature: impl std::fmt::Display, at: usize) -> Result<T, DbError> {
    Err(DbError::unsupported(feature, Some(at)))
}

/// Returns a server error at byte offset `at`.
fn error<T>(code: &str, message: impl Into<Arc<str>>, at: usize) -> Result<T, DbError> {
    Err(DbError::postgres(code, message).at(at))
}

/// Returns `unsupported` if a piece of syntax that is not modeled is present.
fn reject_if(present: bool, feature: &str, at: usize) -> Result<(), DbError> {
    if present {
        return unsupported(feature, at);
    }
    Ok(())
}

/// Returns the name of an identifier, folded to lower case unless it is quoted.
fn ident(ident: &ast::Ident) -> String {
    match ident.quote_style {
        Some(_) => ident.value.clone(),
        None => ident.value.to_ascii_lowercase(),
    }
}

/// Returns the span of a node, which takes time in proportion to its size.
fn span_of(node: &impl Spanned) -> Span {
    let span = node.span();
    interrupt::charge(end_of(span).saturating_sub(start_of(span)) * 8);
    span
}

/// Returns the start offset of a node, or `fallback` if the node has no span.
fn start_offset(node: &impl Spanned, fallback: usize) -> usize {
    let span = span_of(node);
    if has_location(span) {
        start_of(span)
    } else {
        fallback
    }
}

/// Returns the end offset of a node, or `fallback` if the node has no span.
fn end_offset(node: &impl Spanned, fallback: usize) -> usize {
    let span = span_of(node);
    if has_location(span) {
        end_of(span)
    } else {
        fallback
    }
}

/// Builds a typed constant.
fn constant(value: Value, ty: Type, at: usize) -> Typed {
    Typed::new(Expr::Const(value), ty, at)
}

/// The result of binding a statement: the plan, its output columns and its command tag.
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
            is_prepared: false,
            untyped_references: Vec::new(),
            values: &[],
            pruning_params: BTreeSet::new(),
            levels: Vec::new(),
            ctes: Vec::new(),
            references: References::default(),
            ddl_locks: Vec::new(),
            subplans: 0,
            cte_count: 0,
            correlated_cte_reads: 0,
            defaults: Vec::new(),
            call_arg_types: Vec::new(),
            defers_planning_errors: false,
            planning_error: None,
            end: text.len(),
            dependencies: RefCell::default(),
            needs_rows: true,
            exists_depth: 0,
            depth: 0,
            deepest: 0,
            has_room: false,
            needs_room: false,
            views: Vec::new(),
            view_names: &[],
            defined_names: None,
            is_one_shot: false,
            has_local_literal: false,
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
        &mut self,
        kind: PlanKind,
        columns: Vec<OutputColumn>,
        tag: &'static str,
    ) -> Result<Plan, DbError> {
        self.check_untyped_references()?;
        if columns.iter().any(|column| column.ty == Type::NodeTree) {
            return unsupported("the text of a pg_node_tree", self.begin);
        }
        let mut params = std::mem::take(&mut self.params);
        for (i, ty) in params.iter_mut().enumerate() {
            if *ty == Type::Unknown {
                return error(
                    "42P18",
                    format!("could not determine data type of parameter ${}", i + 1),
                    self.begin,
                );
            }
        }
        let references = &self.references;
        // The query of a view that is being defined is neither rewritten nor planned.
        let mut locks = if self.needs_rows {
            references.analysis_locks()
        } else {
            references.named_locks()
        };
        let analysis_lock_count = locks.len();
        if self.needs_rows {
            locks = references.with_planner_locks(locks);
        }
        let is_same =
            |(a, b): (&TableLock, &TableLock)| (a.table.id, a.mode) == (b.table.id, b.mode);
        let cached_locks = matches!(kind, PlanKind::Query(_) | PlanKind::Write(_))
            .then(|| references.with_planner_locks(references.cached_locks()))
            .filter(|cached| !cached.iter().zip(&locks).all(is_same));
        let generic_locks = references.generic_locks(&locks);
        Ok(Plan {
            kind,
            params,
            pruning_params: std::mem::take(&mut self.pruning_params),
            columns,
            tag,
            locks,
            analysis_lock_count,
            cached_locks,
            generic_locks,
            has_local_literal: self.has_local_literal,
            cte_count: self.cte_count,
            is_deep: self.deepest > SHALLOW_DEPTH,
        })
    }

    /// Runs `body` for a node that adds `levels` to the depth of the plan.
    fn deeper<T>(
        &mut self,
        levels: u32,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let depth = self.depth.saturating_add(levels);
        if depth > MAX_DEPTH {
            return Err(too_deep(self.begin));
        }
        if depth > SHALLOW_DEPTH {
            self.require_room()?;
        }
        interrupt::check()?;
        self.deepest = self.deepest.max(depth);
        self.depth = depth;
        let result = stack::grow(|| body(self));
        self.depth -= levels;
        result
    }

    /// Abandons this attempt unless it has the stack space for a deep tree.
    fn require_room(&mut self) -> Result<(), DbError> {
        self.needs_room = true;
        if self.has_room {
            Ok(())
        } else {
            Err(too_deep(self.begin))
        }
    }

    /// Allocates the ID of a subquery.
    fn next_subplan(&mut self) -> SubPlanId {
        self.subplans += 1;
        SubPlanId(self.subplans - 1)
    }

    /// Allocates the ID of a common table expression.
    fn next_cte(&mut self) -> CteId {
        self.cte_count += 1;
        CteId(self.cte_count - 1)
    }

    /// Resolves the target table of a DDL statement and records the lock that the server takes
    /// before examining it.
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

    /// Runs `body` inside a new query level.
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

    /// Returns the innermost query level.
    ///
    /// # Panics
    /// Panics if there is none.
    fn level(&mut self) -> &mut Level {
        self.levels
            .last_mut()
            .expect("the binder is inside a query level")
    }

    /// Runs `body`, then removes the common table expressions that it added from scope.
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

/// Returns the columns as a client sees them: untyped literals become text.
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
