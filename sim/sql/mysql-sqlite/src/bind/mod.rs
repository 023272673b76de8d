//! The binder: turns syntax trees into plans by resolving names and making all type-dependent
//! decisions.

mod aggregate;
mod alias;
mod call;
mod cast;
mod compare;
mod conditions;
mod const_conditions;
mod const_tables;
mod ddl;
mod eliminate;
mod expr;
mod from;
mod function;
mod group;
mod insert;
mod literal;
mod mysql_signature;
mod names;
mod negation;
mod plan_hints;
mod program;
mod query;
mod result_type;
mod row_format;
pub mod rules;
mod select;
mod table;
mod window;
mod write;

use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::{DbError, Dialect, Value};

use crate::catalog::{Catalog, Table, TableId};
use crate::errors;
use crate::limits;
use crate::parse::{OptimizerHint, Parsed, ast};
use crate::plan::expr::Expr;
use crate::plan::program::{Program, Scope};
use crate::plan::query::{Cte, CteId, Kind, OutputColumn, SubPlan, SubPlanId};
use crate::plan::{Plan, PlanKind, TableUse};
pub use conditions::{join_entries, nullable_entries, rebase_to_entry};
use names::Level;
pub use plan_hints::is_plan_hint;

/// Binds any statement other than a control statement. As on a real server, the parameter values
/// determine the parameter types.
///
/// # Errors
/// Returns the server's error for an invalid statement, or `unsupported` for a feature that is not
/// modeled.
pub fn bind(parsed: &Parsed, catalog: &dyn Catalog, params: &[Value]) -> Result<Plan, DbError> {
    within_limits(|| {
        let mut binder = Binder::new(parsed, catalog, params);
        let (kind, columns, tag) = binder.statement(&parsed.tree)?;
        binder.check_plan_hints()?;
        Ok(binder.finish(kind, columns, tag))
    })
}

/// Runs a binder on enough stack, and discards its result after an interrupt.
fn within_limits<T>(bind: impl FnMut() -> Result<T, DbError>) -> Result<T, DbError> {
    let result = limits::with_stack(bind);
    limits::work(0)?;
    result
}

/// Returns the tables that an invalid statement references before binding fails. MySQL and MariaDB
/// lock tables before they resolve columns.
pub fn referenced_tables(
    parsed: &Parsed,
    catalog: &dyn Catalog,
    params: &[Value],
) -> Vec<(Arc<Table>, TableUse)> {
    let mut binder = limits::with_stack(|| {
        let mut binder = Binder::new(parsed, catalog, params);
        let _ = binder.statement(&parsed.tree);
        binder
    });
    if let (ast::Statement::Update(_) | ast::Statement::Delete(_), Some((_, target))) =
        (&parsed.tree, binder.tables.first_mut())
    {
        *target = TableUse::Write;
    }
    binder.tables
}

/// Like [`bind`], for a statement in a trigger on `table`. The columns of `NEW` and `OLD` become
/// parameters.
///
/// # Errors
/// See [`bind`].
pub fn bind_in_trigger(
    parsed: &Parsed,
    catalog: &dyn Catalog,
    table: &Arc<Table>,
) -> Result<Plan, DbError> {
    within_limits(|| {
        let mut binder = Binder::new(parsed, catalog, &[]);
        binder.trigger = Some(Arc::clone(table));
        binder.is_stored = true;
        let (kind, columns, tag) = binder.statement(&parsed.tree)?;
        Ok(binder.finish(kind, columns, tag))
    })
}

/// Binds an expression in a control statement (`SET @x = ..`, `DO ..`).
///
/// # Errors
/// See [`bind`].
pub fn bind_scalar(
    node: &ast::Node,
    parsed: &Parsed,
    catalog: &dyn Catalog,
    params: &[Value],
) -> Result<BoundScalar, DbError> {
    within_limits(|| {
        let mut binder = Binder::new(parsed, catalog, params);
        binder.levels.push(Level::default());
        let typed = binder.variable_value(node)?;
        Ok(BoundScalar {
            expr: typed.expr,
            tables: binder.tables,
            functions: binder.functions,
        })
    })
}

/// A bound standalone expression.
#[derive(Debug)]
pub struct BoundScalar {
    /// The expression.
    pub expr: Expr,
    /// The tables that its subqueries use.
    pub tables: Vec<(Arc<Table>, TableUse)>,
    /// The stored functions that it calls.
    pub functions: Vec<Arc<Program>>,
}

/// The result of binding a statement: the plan, its output columns and its command tag.
type BoundStatement = (PlanKind, Vec<OutputColumn>, &'static str);

/// A common table expression that is in scope.
#[derive(Clone, Debug)]
struct VisibleCte {
    name: Arc<str>,
    id: CteId,
    columns: Vec<OutputColumn>,
}

/// The clause being bound, for error messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Clause {
    #[default]
    Fields,
    Where,
    On,
    Group,
    Having,
    Order,
    From,
    WindowPartition,
    WindowOrder,
}

impl Clause {
    fn name(self) -> &'static str {
        match self {
            Clause::Fields => "field list",
            Clause::Where => "where clause",
            Clause::On => "on clause",
            Clause::Group => "group statement",
            Clause::Having => "having clause",
            Clause::Order => "order clause",
            Clause::From => "from clause",
            Clause::WindowPartition => "window partition by",
            Clause::WindowOrder => "window order by",
        }
    }
}

/// The state for binding one statement.
struct Binder<'c> {
    catalog: &'c dyn Catalog,
    dialect: Dialect,
    text: Arc<str>,
    offset: usize,
    end: usize,
    params: Vec<Kind>,
    param_count: usize,
    /// The enclosing query levels, innermost last.
    levels: Vec<Level>,
    ctes: Vec<VisibleCte>,
    /// The derived tables and common table expressions of each query being bound.
    cte_scopes: Vec<Vec<Cte>>,
    tables: Vec<(Arc<Table>, TableUse)>,
    /// See [`Plan::reads_virtual`].
    reads_virtual: bool,
    subplans: u32,
    cte_count: u32,
    clause: Clause,
    /// MariaDB's name for the current field list, for error messages.
    field_list_name: &'static str,
    /// Whether the binder is inside a data-modifying statement.
    in_write: bool,
    /// Whether the binder is inside `EXISTS`, where the columns of `*` are unused.
    in_exists: bool,
    /// Whether the definition of a view is being bound, so that positions refer to its text.
    in_view: bool,
    /// Whether the expressions are stored, and so evaluated for statements with another text.
    is_stored: bool,
    /// The views that are being expanded, outermost first.
    open_views: Vec<Arc<str>>,
    /// The depth of the node being bound, with views expanded.
    depth: u32,
    /// The optimizer hints about plans that have not been applied to a query block yet.
    plan_hints: Vec<OptimizerHint>,
    /// See [`Plan::views`].
    views: Vec<(Arc<str>, usize)>,
    /// Each use of a view that the server merges into the statement, with a table in the view's `FROM`.
    merged_views: Vec<(CteId, TableId)>,
    /// See [`Plan::warnings`].
    warnings: Vec<(u16, String)>,
    /// The variables of the enclosing stored program.
    scope: Option<Arc<Scope>>,
    /// See [`Plan::functions`].
    functions: Vec<Arc<Program>>,
    /// See [`Plan::const_subqueries`]. Each subquery is paired with its nesting depth.
    const_subqueries: Vec<(usize, SubPlan)>,
    /// The table of the trigger that the statement belongs to (SQLite).
    trigger: Option<Arc<Table>>,
}

impl<'c> Binder<'c> {
    fn new(parsed: &'c Parsed, catalog: &'c dyn Catalog, params: &[Value]) -> Binder<'c> {
        Binder {
            catalog,
            dialect: parsed.dialect,
            text: Arc::clone(&parsed.text),
            offset: parsed.offset,
            end: parsed.end,
            params: params.iter().map(param_kind).collect(),
            param_count: parsed.params,
            levels: Vec::new(),
            ctes: Vec::new(),
            cte_scopes: Vec::new(),
            tables: Vec::new(),
            reads_virtual: false,
            subplans: 0,
            cte_count: 0,
            clause: Clause::Fields,
            field_list_name: "SELECT",
            in_write: false,
            in_exists: false,
            in_view: false,
            is_stored: parsed.scope.is_some()
                || matches!(
                    parsed.tree,
                    ast::Statement::CreateTable(_)
                        | ast::Statement::CreateIndex(_)
                        | ast::Statement::AlterTable { .. }
                ),
            open_views: Vec::new(),
            depth: 0,
            plan_hints: plan_hints::of(parsed),
            views: Vec::new(),
            merged_views: Vec::new(),
            warnings: Vec::new(),
            scope: parsed.scope.clone(),
            functions: Vec::new(),
            const_subqueries: Vec::new(),
            trigger: None,
        }
    }

    fn is_sqlite(&self) -> bool {
        self.dialect == Dialect::Sqlite
    }

    /// Binds the node at byte `at`, which adds `levels` to the depth of the tree.
    fn nested<T>(
        &mut self,
        levels: u32,
        at: usize,
        bind: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        // Resolving a name searches the lists built so far.
        limits::work(16 * levels as usize)?;
        limits::check_depth(self.depth + levels, self.dialect, at)?;
        self.depth += levels;
        let result = stack::grow(|| bind(self));
        self.depth -= levels;
        result
    }

    fn statement(&mut self, tree: &ast::Statement) -> Result<BoundStatement, DbError> {
        use ast::Statement as S;
        match tree {
            S::Query(query) => {
                // The warning comes from the parser, so calling a stored program does not repeat it.
                if query.has_late_into && self.dialect == Dialect::MariaDb && self.scope.is_none() {
                    let message = "'<select expression> INTO <destination>;' is deprecated and will \
                                   be removed in a future release. Please use 'SELECT <select list> \
                                   INTO <destination> FROM...' instead";
                    self.warnings.push((1287, message.to_owned()));
                }
                let query = self.query(query)?;
                let columns = query.columns.clone();
                Ok((PlanKind::Query(Box::new(query)), columns, "SELECT"))
            }
            S::Insert(insert) => self.insert(insert),
            S::Update(update) => self.update(update),
            S::Delete(delete) => self.delete(delete),
            S::Control(_) => errors::unsupported("planning a control statement", self.offset),
            other => self.ddl(other),
        }
    }

    fn finish(mut self, kind: PlanKind, columns: Vec<OutputColumn>, tag: &'static str) -> Plan {
        Plan {
            const_subqueries: self.take_const_subqueries(),
            kind,
            params: self.param_count,
            views: self.views,
            warnings: self.warnings,
            functions: self.functions,
            columns,
            tag,
            tables: self.tables,
            reads_virtual: self.reads_virtual,
        }
    }

    /// Returns the name of a clause as it appears in error messages.
    fn clause_name(&self, clause: Clause) -> &'static str {
        match (self.dialect, clause) {
            (Dialect::MariaDb, Clause::Fields) => self.field_list_name,
            (Dialect::MariaDb, Clause::Where) => "WHERE",
            (Dialect::MariaDb, Clause::On) => "ON",
            (Dialect::MariaDb, Clause::Group | Clause::WindowPartition) => "GROUP BY",
            (Dialect::MariaDb, Clause::Having) => "HAVING",
            (Dialect::MariaDb, Clause::Order | Clause::WindowOrder) => "ORDER BY",
            (Dialect::MariaDb, Clause::From) => "FROM",
            _ => clause.name(),
        }
    }

    fn next_subplan(&mut self) -> SubPlanId {
        self.subplans += 1;
        SubPlanId(self.subplans - 1)
    }

    fn next_cte(&mut self) -> CteId {
        self.cte_count += 1;
        CteId(self.cte_count - 1)
    }

    /// Adds a deprecation warning, on MySQL only.
    pub(super) fn warn_deprecated(&mut self, code: u16, message: &str) {
        if self.dialect == Dialect::MySql {
            self.warnings.push((code, message.to_owned()));
        }
    }

    /// Records that the statement uses a table.
    fn record_table_use(&mut self, table: &Arc<Table>, usage: TableUse) {
        match self.tables.iter_mut().find(|(t, _)| t.id == table.id) {
            Some((_, held)) => *held = (*held).max(usage),
            None => self.tables.push((table.clone(), usage)),
        }
    }

    /// Runs `body` in a new query level.
    fn in_level<T>(
        &mut self,
        level: Level,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        self.levels.push(level);
        let clause = std::mem::take(&mut self.clause);
        let fields = std::mem::replace(&mut self.field_list_name, "SELECT");
        let result = body(self);
        self.clause = clause;
        self.field_list_name = fields;
        self.levels.pop();
        result
    }

    /// Runs `body` with `clause` as the current clause.
    fn in_clause<T>(
        &mut self,
        clause: Clause,
        body: impl FnOnce(&mut Self) -> Result<T, DbError>,
    ) -> Result<T, DbError> {
        let before = std::mem::replace(&mut self.clause, clause);
        let result = body(self);
        self.clause = before;
        result
    }

    /// Returns the innermost query level.
    ///
    /// # Panics
    /// Panics if there is no level.
    fn level(&mut self) -> &mut Level {
        self.levels
            .last_mut()
            .expect("the binder should be inside a query level")
    }
}

fn param_kind(value: &Value) -> Kind {
    match value {
        Value::Null => Kind::Null,
        Value::Bool(_) | Value::Int(_) => Kind::Int,
        Value::Float(_) => Kind::Double,
        Value::Decimal(d) => Kind::Decimal(u8::try_from(d.scale()).unwrap_or(28)),
        Value::Text(_) | Value::Interval { .. } | Value::Array(_) => Kind::Text,
        Value::Bytes(_) => Kind::Bytes,
        Value::Date(_) => Kind::Date,
        Value::Time(_) => Kind::Time(6),
        Value::Timestamp(_) | Value::TimestampTz(_) => Kind::DateTime(6),
    }
}
