//! The executor: runs bound statements against a storage engine.
//!
//! Joins are nested loops in the order that the engine chooses (`join`). Grouping, windows, sorting
//! and set operations work on the joined rows (`select`). Writes are applied row by row (`write`).

pub mod assign;
pub mod eval;
mod filesort;
mod group;
mod immediate;
mod insert;
mod join;
mod scan_predicate;
mod select;
mod semijoin;
pub mod storage;
pub mod time_zone;
mod window;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::stack;
use rowlock_model::{DbError, Dialect, Row, Value};
use rustc_hash::FxHashMap;

use crate::limits;
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::query::{Cte, CteBody, CteId, Query, SubPlan, SubPlanId, SubqueryKind};
use crate::plan::{Plan, PlanKind};
use eval::{Env, Frame, eval};
use storage::{EvalSettings, Host, ReadContext, Stop, Storage};

/// The result of a statement, before it is converted for the client.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The rows of a query or of `RETURNING`.
    pub rows: Vec<Row>,
    /// The rows matched by an `UPDATE`, as counted with `CLIENT_FOUND_ROWS`. Equal to `changed` for
    /// other statements.
    pub matched: u64,
    /// The rows inserted, updated or deleted, as the server counts them.
    pub changed: u64,
    /// The value of `FOUND_ROWS()` after a query: the rows returned plus those skipped by the
    /// offset, or all rows with `SQL_CALC_FOUND_ROWS`.
    pub found: u64,
}

/// Runs the statements of one session on one engine.
#[derive(Debug)]
pub struct Executor<'e, S: Storage> {
    /// The engine.
    pub storage: &'e mut S,
    dialect: Dialect,
    /// The cached results of uncorrelated subqueries.
    subplans: FxHashMap<SubPlanId, Rc<[Row]>>,
    /// The materialized common table expressions and derived tables of the running queries.
    ctes: FxHashMap<CteId, Rc<[Row]>>,
    read_context: ReadContext,
    /// Whether a correlated subquery in an expression is running.
    is_in_correlated_subquery: bool,
    /// See [`Outcome::found`]. Set by the last query to finish, which is the outermost.
    found: u64,
}

/// The iteration limit for a recursive common table expression (`cte_max_recursion_depth`).
const MAX_RECURSION_DEPTH: usize = 1_000;

impl<'e, S: Storage> Executor<'e, S> {
    /// Creates an executor for one execution of one statement.
    pub fn new(storage: &'e mut S, dialect: Dialect) -> Executor<'e, S> {
        Executor {
            storage,
            dialect,
            subplans: FxHashMap::default(),
            ctes: FxHashMap::default(),
            read_context: ReadContext::default(),
            is_in_correlated_subquery: false,
            found: 0,
        }
    }

    /// Runs a query or a data-modifying statement.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    ///
    /// # Panics
    /// Panics on a DDL plan, which the engine must execute itself.
    pub fn run(&mut self, plan: &Plan) -> Result<Outcome, Stop> {
        let mut outcome = stack::grow(|| self.run_plan(plan))?;
        for row in &mut outcome.rows {
            if row
                .iter()
                .any(|value| limits::byte_length(value) >= limits::LONG_STRING)
            {
                Arc::make_mut(row)
                    .iter_mut()
                    .try_for_each(limits::unshare)?;
            }
        }
        limits::work(0)?;
        Ok(outcome)
    }

    fn run_plan(&mut self, plan: &Plan) -> Result<Outcome, Stop> {
        for condition in &plan.const_subqueries {
            self.subquery(condition, &Frame::empty(None))?;
        }
        match &plan.kind {
            PlanKind::Query(query) => {
                let rows = self.query(query, None, None)?;
                Ok(Outcome {
                    rows,
                    found: self.found,
                    ..Outcome::default()
                })
            }
            PlanKind::Insert(insert) => self.insert(insert),
            PlanKind::Update(update) => self.update(update),
            PlanKind::Delete(delete) => self.delete(delete),
            PlanKind::Ddl(_) => panic!("DDL must be executed by the engine"),
        }
    }

    /// Runs a top-level query and returns its rows.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    pub fn rows(&mut self, query: &Query) -> Result<Vec<Row>, Stop> {
        self.query(query, None, None)
    }

    /// Runs a query whose rows will be stored in a table.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    pub fn rows_to_store(&mut self, query: &Query) -> Result<Vec<Row>, Stop> {
        self.read_context.in_write = true;
        let rows = self.query(query, None, None);
        self.read_context.in_write = false;
        rows
    }

    /// Evaluates an expression that has no column references.
    ///
    /// # Errors
    /// Returns the server's error, or a wait.
    pub fn value(&mut self, expr: &Expr) -> Result<Value, Stop> {
        stack::grow(|| eval(expr, &Frame::empty(None), self))
    }

    /// Evaluates an expression of a `SET` or `DO` statement.
    ///
    /// # Errors
    /// See [`value`](Self::value).
    pub fn value_in_set(&mut self, expr: &Expr) -> Result<Value, Stop> {
        self.read_context.in_set = true;
        self.value(expr)
    }

    /// Evaluates an expression over the columns of one row (entry 0).
    ///
    /// # Errors
    /// See [`value`](Self::value).
    pub fn value_for_row(&mut self, expr: &Expr, row: eval::Tuple) -> Result<Value, Stop> {
        let rows = [Some(row)];
        eval(expr, &Frame::from_rows(&rows, None), self)
    }

    /// Returns the rows of a common table expression or derived table that is in scope in `frame`.
    fn cte(&mut self, id: CteId, frame: &Frame<'_>) -> Result<Rc<[Row]>, Stop> {
        if let Some(rows) = self.ctes.get(&id) {
            return Ok(Rc::clone(rows));
        }
        let mut defining_frame = frame;
        let cte = loop {
            if let Some(cte) = defining_frame.with.iter().find(|cte| cte.id == id) {
                break cte;
            }
            match defining_frame.outer {
                Some(outer) => defining_frame = outer,
                None => panic!("{id:?} is read outside its query"),
            }
        };
        // Each common table expression can read the previous one, without any nesting in the text.
        if self.read_context.depth >= limits::max_depth(self.dialect) {
            return Err(limits::too_deep(None).into());
        }
        self.read_context.depth += 1;
        let rows = self.cte_rows(cte, defining_frame);
        self.read_context.depth -= 1;
        let rows: Rc<[Row]> = rows?.into();
        self.ctes.insert(id, Rc::clone(&rows));
        Ok(rows)
    }

    fn cte_rows(&mut self, cte: &Cte, defining_frame: &Frame<'_>) -> Result<Vec<Row>, Stop> {
        let (first, next, all, by) = match &cte.body {
            CteBody::Query(query) => return self.query(query, Some(defining_frame), None),
            CteBody::Recursive {
                first,
                next,
                all,
                by,
            } => (first, next, *all, by),
        };
        let mut rows = self.query(first, Some(defining_frame), None)?;
        if !all {
            rows = select::distinct_rows(rows, by)?;
        }
        let mut last = rows.clone();
        let mut iteration = 0;
        while !last.is_empty() {
            iteration += 1;
            if iteration > MAX_RECURSION_DEPTH && self.dialect == Dialect::MySql {
                let message = "Recursive query aborted after 1001 iterations. Try increasing \
                               @@cte_max_recursion_depth to a larger value.";
                return Err(crate::errors::mysql(3636, "HY000", message).into());
            }
            if iteration > MAX_RECURSION_DEPTH {
                return Err(DbError::unsupported(
                    "a recursive query with this many iterations",
                    None,
                )
                .into());
            }
            self.ctes.insert(cte.id, last.into());
            let new = self.query(next, Some(defining_frame), None);
            self.ctes.remove(&cte.id);
            last = new?;
            if !all {
                let mut unseen = Vec::new();
                for row in select::distinct_rows(last, by)? {
                    if select::find_row(&rows, &row, by)?.is_none() {
                        unseen.push(row);
                    }
                }
                last = unseen;
            }
            limits::work(last.len())?;
            rows.extend(last.iter().cloned());
        }
        Ok(rows)
    }
}

impl<S: Storage> Host for Executor<'_, S> {
    fn param(&self, index: usize) -> Result<Value, Stop> {
        self.storage.param(index)
    }

    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        self.storage.call(function, args)
    }

    fn call_user_function(&mut self, name: &str, args: &[Value]) -> Result<Value, Stop> {
        self.storage.call_user_function(name, args)
    }

    fn user_variable(&mut self, name: &str) -> Value {
        self.storage.user_variable(name)
    }

    fn set_user_variable(&mut self, name: &str, value: Value) {
        self.storage.set_user_variable(name, value);
    }

    fn system_variable(&mut self, name: &str, global: bool) -> Result<Value, Stop> {
        self.storage.system_variable(name, global)
    }

    fn warn(&mut self, code: u16, message: String) {
        self.storage.warn(code, message);
    }

    fn database_name(&self) -> &str {
        self.storage.database_name()
    }

    fn is_strict(&self) -> bool {
        self.storage.is_strict()
    }

    fn eval_settings(&self) -> EvalSettings {
        self.storage.eval_settings()
    }
}

impl<S: Storage> Env for Executor<'_, S> {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    fn subquery(&mut self, plan: &SubPlan, frame: &Frame<'_>) -> Result<Rc<[Row]>, Stop> {
        if plan.uncorrelated
            && let Some(rows) = self.subplans.get(&plan.id)
        {
            return Ok(Rc::clone(rows));
        }
        let max_rows = match plan.kind {
            SubqueryKind::Exists => Some(1),
            // A second row is an error on MySQL; SQLite does not look for one.
            SubqueryKind::Scalar if self.dialect == Dialect::Sqlite => Some(1),
            SubqueryKind::Scalar => Some(2),
            SubqueryKind::Rows => None,
        };
        let before = self.read_context;
        self.read_context.depth += 1;
        self.read_context.in_write |= plan.in_write;
        let was_correlated = self.is_in_correlated_subquery;
        self.is_in_correlated_subquery |= !plan.uncorrelated;
        let rows = self.query(&plan.query, Some(frame), max_rows);
        self.is_in_correlated_subquery = was_correlated;
        self.read_context = before;
        let rows: Rc<[Row]> = rows?.into();
        if plan.uncorrelated {
            self.subplans.insert(plan.id, Rc::clone(&rows));
        }
        Ok(rows)
    }
}
