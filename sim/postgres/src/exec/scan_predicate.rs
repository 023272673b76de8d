//! Captures the predicate of a scan, so that it can be evaluated later on rows that the scan did
//! not see.

mod conditions;
mod explain;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::{PredicateResult, ScanPredicate};
use rowlock_model::{DbError, Row, Value};
use rowlock_sql_postgres::plan::expr::{self, Expr, Host, HostFunction, Scope, SystemColumn};
use rowlock_sql_postgres::plan::query::{Query, RangeKind, Select, Source, SubPlan};
use rowlock_sql_postgres::plan::routine::{Routine, RoutineId};
use rowlock_sql_postgres::plan::types::Type;

use self::conditions::Conditions;
use self::explain::Explainer;
use super::bound::{BoundRow, OuterScope};
use super::order::RowComparator;
use super::partition::to_ancestor_row;
use super::{Exec, walk};

/// The scan of one entry for one combination of rows of the other entries.
pub(super) struct ScanState {
    pub(super) entry: usize,
    /// The entries that have a current row, as a bit set.
    pub(super) bound_entries: u64,
    pub(super) bound: Vec<BoundRow>,
}

/// The cutoff of a query that stopped before consuming all rows of its source.
#[derive(Clone, Debug)]
pub(super) struct Cutoff {
    /// The sort expressions, at the positions that `order` refers to.
    pub(super) keys: Vec<Expr>,
    pub(super) order: RowComparator,
    /// The last row consumed, if only the rows before it matter.
    pub(super) last: Option<Row>,
}

/// An owned copy of one [`Scope`], without the enclosing ones.
#[derive(Debug)]
struct Level {
    rows: Vec<Row>,
    group: Vec<Value>,
}

/// A scan predicate together with everything that its expressions may read.
#[derive(Debug)]
struct CapturedPredicate {
    entry: usize,
    conditions: Rc<Conditions>,
    /// Whether a `LATERAL` entry may read any column of the row.
    is_lateral: bool,
    cut: Option<Cutoff>,
    /// The query levels, outermost first. The last is the scan's own.
    levels: Vec<Level>,
    params: Vec<Value>,
    /// The values of functions and subqueries that are constant for the whole statement.
    calls: Vec<(HostFunction, Value)>,
    init_plan_results: Vec<Option<Arc<[Row]>>>,
}

/// A function whose result cannot be computed from a captured predicate.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Callee {
    Host(HostFunction),
    Stored(RoutineId),
}

/// A call that was made during a scan, with its result.
#[derive(Clone)]
pub(super) struct TracedCall {
    pub(super) callee: Callee,
    pub(super) args: Vec<Value>,
    pub(super) result: Value,
}

/// Evaluates the expressions of a captured predicate.
struct Evaluator<'a> {
    predicate: &'a CapturedPredicate,
    /// The calls whose results may be used. Only an explanation has any, because the same call could have
    /// another result in a run with other rows.
    calls: &'a [TracedCall],
    /// Selects one of the results of a call that has had several, as `clock_timestamp()` does. A call with
    /// fewer results gives its last.
    variant: usize,
    /// Whether a call has had a result after the selected one.
    has_more_variants: bool,
}

fn not_evaluable() -> DbError {
    DbError::unsupported("an expression that depends on more than the row", None)
}

impl Host for Evaluator<'_> {
    type Error = DbError;

    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, DbError> {
        let mut constant = self.predicate.calls.iter();
        match constant.find(|(called, _)| *called == function) {
            Some((_, value)) => Ok(value.clone()),
            None => self.traced_result(Callee::Host(function), args),
        }
    }

    fn call_user_function(
        &mut self,
        routine: &Arc<Routine>,
        _: &[Type],
        args: &[Value],
    ) -> Result<Value, DbError> {
        self.traced_result(Callee::Stored(routine.id), args)
    }

    fn subquery_rows(&mut self, plan: &SubPlan, _: &Scope<'_>) -> Result<Arc<[Row]>, DbError> {
        let cached = self
            .predicate
            .init_plan_results
            .get(plan.id.0 as usize)
            .cloned()
            .flatten();
        cached.ok_or_else(not_evaluable)
    }

    fn read_system_column(
        &mut self,
        _: SystemColumn,
        _: usize,
        _: &Scope<'_>,
    ) -> Result<Value, DbError> {
        Err(not_evaluable())
    }
}

impl CapturedPredicate {
    fn observe(&self, row: &Row) -> PredicateResult {
        let mut open: Vec<&Expr> = self.conditions.others.iter().collect();
        for test in &self.conditions.tests {
            match self.value(test, row) {
                Some(Value::Bool(true)) => {}
                Some(_) => return None,
                None => open.push(test),
            }
        }
        if let Some(Cutoff { keys, order, last }) = &self.cut {
            let of = |row| -> Option<Vec<Value>> {
                keys.iter().map(|key| self.value(key, row)).collect()
            };
            match of(row).zip(last.as_ref().and_then(of)) {
                // Among rows that tie in the sort order, any is a valid result.
                Some((row, last)) if order.compare(&row, &last).is_ge() => return None,
                Some(_) => {}
                None => open.extend(keys),
            }
        }
        if self.is_lateral {
            return Some(row.to_vec());
        }
        let columns = References::collect(open).columns.into_iter();
        let own_columns = columns.filter(|(entry, _)| *entry == self.entry);
        Some(
            own_columns
                .filter_map(|(_, at)| row.get(at).cloned())
                .collect(),
        )
    }

    /// Evaluates an expression for a row. Returns `None` if the row does not determine it.
    fn value(&self, e: &Expr, row: &Row) -> Option<Value> {
        Evaluator::new(self, &[], 0).value(e, row, 0, None)
    }
}

impl<'a> Evaluator<'a> {
    fn new(predicate: &'a CapturedPredicate, calls: &'a [TracedCall], variant: usize) -> Self {
        Evaluator {
            predicate,
            calls,
            variant,
            has_more_variants: false,
        }
    }

    fn traced_result(&mut self, callee: Callee, args: &[Value]) -> Result<Value, DbError> {
        let equal = self.calls.iter();
        let equal = equal.filter(|call| call.callee == callee && call.args == args);
        let mut results = Vec::from_iter(equal.map(|call| &call.result));
        results.dedup();
        self.has_more_variants |= self.variant + 1 < results.len();
        let result = results.get(self.variant).or(results.last());
        result.copied().cloned().ok_or_else(not_evaluable)
    }

    /// Evaluates an expression for a row. Returns `None` if that needs anything unknown. `outer`
    /// holds the levels before `depth`.
    fn value(
        &mut self,
        e: &Expr,
        row: &Row,
        depth: usize,
        outer: Option<&Scope<'_>>,
    ) -> Option<Value> {
        let predicate = self.predicate;
        let level = &predicate.levels[depth];
        let is_own = depth + 1 == predicate.levels.len();
        let mut rows: Vec<&[Value]> = level.rows.iter().map(|row| &row[..]).collect();
        if is_own {
            rows[predicate.entry] = row;
        }
        let scope = Scope {
            rows: &rows,
            group: &level.group,
            windows: &[],
            params: &predicate.params,
            outer,
        };
        if is_own {
            Some(expr::eval(e, &scope, self).ok()?.into_owned())
        } else {
            self.value(e, row, depth + 1, Some(&scope))
        }
    }
}

/// The columns and functions that a set of expressions references.
#[derive(Default)]
struct References {
    /// The entries and columns. Inside subqueries, this includes those of any enclosing level.
    columns: Vec<(usize, usize)>,
    functions: Vec<HostFunction>,
    /// The current subquery nesting depth.
    depth: u32,
}

impl References {
    fn collect<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> References {
        let mut found = References::default();
        for e in exprs {
            walk::expr(&mut found, e);
        }
        found
    }
}

/// Returns the entries and columns that a query's sort order depends on.
pub(super) fn sort_columns(query: &Query, select: &Select) -> Vec<(usize, usize)> {
    References::collect(query.sort.iter().map(|key| &select.targets[key.target])).columns
}

impl walk::Visitor for References {
    fn expr(&mut self, e: &Expr) {
        match e {
            Expr::Column {
                level,
                entry,
                column,
            } if (*level == 0) == (self.depth == 0) => {
                self.columns.push((*entry as usize, *column as usize));
            }
            Expr::Host { function, .. } => self.functions.push(*function),
            _ => {}
        }
    }

    fn query(&mut self, _: &Query) {
        self.depth += 1;
    }

    fn after_query(&mut self) {
        self.depth -= 1;
    }
}

impl Exec<'_> {
    /// Returns the predicate of a scan for each stored table that its entry represents. `calls` were made
    /// during the scan.
    pub(super) fn conditions(
        &mut self,
        source: &Source,
        search: &ScanState,
        cutoff: Option<&Cutoff>,
        outer: OuterScope<'_>,
        calls: &Rc<[TracedCall]>,
    ) -> Vec<(u32, ScanPredicate)> {
        let captured = Rc::new(self.capture_predicate(source, search, cutoff, outer));
        let debug_text = format!("{captured:?}");
        let condition = |map: Option<&[usize]>| {
            let captured = Rc::clone(&captured);
            let map = map.map(<[usize]>::to_vec);
            let explained = Explainer {
                predicate: Rc::clone(&captured),
                map: map.clone(),
                calls: Rc::clone(calls),
                is_in_correlated_subquery: self.is_in_correlated_subquery,
            };
            ScanPredicate::new(&debug_text, move |row| {
                captured.observe(&to_ancestor_row(map.as_deref(), row))
            })
            .explained_by(move |row| explained.explain(row))
        };
        let entry = &source.range[search.entry];
        match (&entry.members, &entry.kind) {
            (Some(members), _) => {
                let stored = members.iter().filter(|member| member.stored);
                stored
                    .map(|m| (m.table.id.0, condition(m.columns.as_deref())))
                    .collect()
            }
            (None, RangeKind::Table(table)) => vec![(table.id.0, condition(None))],
            (None, _) => unreachable!("only stored tables are scanned"),
        }
    }

    fn capture_predicate(
        &mut self,
        source: &Source,
        search: &ScanState,
        cutoff: Option<&Cutoff>,
        outer: OuterScope<'_>,
    ) -> CapturedPredicate {
        let conditions = Conditions::of(source, search);
        let keys = cutoff.iter().flat_map(|cutoff| &cutoff.keys);
        let functions = References::collect(conditions.tests.iter().chain(keys)).functions;
        let mut levels: Vec<Level> = outer.with_scope(&search.bound, |scope| {
            let level = |scope: &Scope<'_>| Level {
                rows: scope.rows.iter().map(|row| Row::from(*row)).collect(),
                group: scope.group.to_vec(),
            };
            std::iter::successors(Some(scope), |scope| scope.outer)
                .map(level)
                .collect()
        });
        levels.reverse();
        let call = |function| {
            let micros = match function {
                HostFunction::TransactionTimestamp => self.context.transaction_micros,
                HostFunction::StatementTimestamp => self.context.statement_micros,
                _ => return None,
            };
            // The scan depends on the clock even if there was no row to compare with it.
            self.store.now_micros();
            Some((function, Value::TimestampTz(micros)))
        };
        CapturedPredicate {
            entry: search.entry,
            conditions,
            is_lateral: source.range[search.entry..]
                .iter()
                .any(|entry| entry.lateral),
            cut: cutoff.cloned(),
            levels,
            params: outer.params.to_vec(),
            calls: functions.into_iter().filter_map(call).collect(),
            init_plan_results: self.init_plan_results.clone(),
        }
    }
}
