//! Captures the predicate of a scan, so that it can later be evaluated against rows that the scan
//! did not see.

mod explain;

use std::cmp::Ordering;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::{PredicateResult, ScanPredicate};
use rowlock_model::{DbError, Dialect, Row, Value};
use rustc_hash::FxHashMap;

use super::Executor;
use super::join::ReadRequest;
use super::select::compare_key;
use super::time_zone::is_timestamp;
use crate::catalog::Table;
use crate::exec::eval::{Env, Frame, Tuple, eval, eval_predicate};
use crate::exec::storage::{EvalSettings, Host, Stop, Storage, StoredRow};
use crate::plan::expr::{Expr, HostFunction};
use crate::plan::query::{SortBy, SortKey, SubPlan, SubPlanId};
use crate::plan::walk;

/// An expression in which everything except the scanned row is replaced by its value, where
/// possible.
#[derive(Debug)]
struct RowExpr {
    /// `None` if the expression needs a rowid that is not one of the row's columns.
    expr: Option<Expr>,
    /// The columns of the row that it reads.
    columns: Vec<usize>,
    /// Whether it reads another row of its own query, or has a subquery.
    is_joined: bool,
    /// Whether it is in a subquery of an expression, and reads a row of an enclosing query.
    is_correlated: bool,
}

/// The captured predicate of a scan.
#[derive(Debug)]
pub(super) struct CapturedPredicate {
    dialect: Dialect,
    entry: usize,
    rowid_alias: Option<usize>,
    /// The session's offset from UTC, and the columns that it applies to.
    time_zone: (i64, Vec<usize>),
    predicates: Vec<RowExpr>,
    /// The row limit, if the table is not joined with others. The next field is the sort order.
    limit: Option<u64>,
    order: Vec<(SortKey, RowExpr)>,
    /// The sort keys of the last row within the limit, if the limit was reached.
    last_keys: Option<Vec<Value>>,
    /// The results of uncorrelated subqueries.
    subquery_results: Vec<(SubPlanId, Rc<[Row]>)>,
}

impl<S: Storage> Executor<'_, S> {
    /// Captures the predicate of the scan that is about to run on `entry`.
    pub(super) fn capture_predicate(
        &mut self,
        request: &ReadRequest<'_>,
        entry: usize,
        table: &Table,
        tests: &[&Expr],
        frame: &Frame<'_>,
    ) -> CapturedPredicate {
        let dialect = self.dialect;
        let limit = request.limit.filter(|_| request.source.range.len() == 1);
        let offset = self.storage.eval_settings().utc_offset_micros;
        let converted = |at: &usize| offset != 0 && is_timestamp(&table.columns[*at]);
        let time_zone = (offset, (0..table.columns.len()).filter(converted).collect());
        let mut part = |expr: &Expr| self.capture_expr(expr, entry, table, frame);
        let tests = tests.iter().map(|test| part(test)).collect();
        let keys = request.order.iter().filter(|_| limit.is_some());
        let order = keys.filter_map(|key| match &key.by {
            SortBy::Expr(by) => Some((key.clone(), part(by))),
            SortBy::Target(_) => None,
        });
        CapturedPredicate {
            dialect,
            entry,
            rowid_alias: table.rowid_alias,
            time_zone,
            predicates: tests,
            limit,
            order: order.collect(),
            last_keys: None,
            subquery_results: Vec::new(),
        }
    }

    fn capture_expr(
        &mut self,
        expr: &Expr,
        own_entry: usize,
        table: &Table,
        frame: &Frame<'_>,
    ) -> RowExpr {
        let mut expr = expr.clone();
        let mut columns = Vec::new();
        let mut is_in_row = true;
        let mut is_joined = false;
        let mut is_correlated = false;
        walk::expr(&mut expr, 0, &mut |e, depth| {
            let is_own = |level: &u32, entry: &u32| *level == depth && *entry as usize == own_entry;
            is_joined |= depth > 0 || matches!(e, Expr::Quantified { .. });
            if let Expr::Column { level, entry, .. } = &*e {
                is_joined |= !is_own(level, entry);
                is_correlated |= *level > depth;
            }
            match &*e {
                Expr::Column {
                    level,
                    entry,
                    column,
                } if is_own(level, entry) => columns.push(*column as usize),
                Expr::Rowid { level, entry } if is_own(level, entry) => {
                    columns.extend(table.rowid_alias);
                    is_in_row &= table.rowid_alias.is_some();
                }
                _ if depth == 0 => {
                    if let Some(value) = self.stable_value(e, frame) {
                        *e = Expr::Const(value);
                    }
                }
                _ => {}
            }
            true
        });
        RowExpr {
            expr: is_in_row.then_some(expr),
            columns,
            is_joined,
            is_correlated: is_correlated && self.is_in_correlated_subquery,
        }
    }

    /// Returns the value of an expression outside the scanned row, if it is constant during the scan
    /// and has no side effects.
    fn stable_value(&mut self, expr: &Expr, frame: &Frame<'_>) -> Option<Value> {
        use HostFunction as F;
        match expr {
            Expr::Param(_) | Expr::Column { .. } | Expr::Rowid { .. } | Expr::Group { .. } => {
                eval(expr, frame, self).ok()
            }
            Expr::UserVariable { name, assign: None } => {
                Some(self.storage.user_variable_for_trace(name))
            }
            Expr::Host { function, args } => {
                let is_stable = match function {
                    F::Now
                    | F::UtcTimestamp
                    | F::CurrentDate
                    | F::CurrentTime
                    | F::UnixTimestamp
                    | F::JulianNow => true,
                    F::LastInsertId | F::ConnectionId => args.is_empty(),
                    _ => false,
                };
                let constants = args.iter().map(|arg| match arg {
                    Expr::Const(value) => Some(value.clone()),
                    _ => None,
                });
                let args = constants
                    .collect::<Option<Vec<_>>>()
                    .filter(|_| is_stable)?;
                self.storage.call_for_trace(*function, &args).ok()
            }
            _ => None,
        }
    }
}

impl CapturedPredicate {
    /// Builds the trace condition once the scan has finished or blocked after returning the rows in
    /// `read`. Removes the rows beyond the limit from `read`.
    pub(super) fn into_condition<R>(
        mut self,
        once: &FxHashMap<SubPlanId, Rc<[Row]>>,
        read: &mut Vec<StoredRow<R>>,
    ) -> ScanPredicate {
        self.subquery_results = once
            .iter()
            .map(|(id, rows)| (*id, Rc::clone(rows)))
            .collect();
        self.subquery_results.sort_by_key(|(id, _)| id.0);
        self.last_keys = self.last_keys_within_limit(read);
        read.retain(|row| {
            self.compare_to_last(&row.values)
                .is_none_or(Ordering::is_le)
        });
        let captured = Rc::new(self);
        let explained = Rc::clone(&captured);
        ScanPredicate::new(&format!("{captured:?}"), move |row| {
            captured.observe_row(&captured.in_time_zone(row))
        })
        .explained_by(move |row| explained.explain(&explained.in_time_zone(row)))
    }

    /// Converts a stored row to the session's time zone.
    fn in_time_zone(&self, row: &Row) -> Row {
        let (offset, columns) = &self.time_zone;
        let mut row = Row::clone(row);
        for at in columns {
            if let Value::Timestamp(micros) = &mut Arc::make_mut(&mut row)[*at] {
                *micros += offset;
            }
        }
        row
    }

    fn last_keys_within_limit<R>(&self, read: &[StoredRow<R>]) -> Option<Vec<Value>> {
        let index = usize::try_from(self.limit?).ok()?.checked_sub(1)?;
        let keys = read.iter().map(|row| self.keys(&row.values));
        let mut keys: Vec<Vec<Value>> = keys.collect::<Option<_>>()?;
        keys.sort_by(|a, b| self.compare(a, b));
        // `MIN` also asks for the first row, but continues past a NULL.
        keys.into_iter()
            .nth(index)
            .filter(|last| last[..] != [Value::Null])
    }

    fn observe_row(&self, row: &Row) -> PredicateResult {
        // Among rows with equal sort keys, any one is a correct result.
        if self.compare_to_last(row).is_some_and(Ordering::is_ge) {
            return None;
        }
        let mut learned = Vec::new();
        for part in &self.predicates {
            match self.eval_on_row(part, row, |e, frame| eval_predicate(e, frame, &mut &*self)) {
                Some(true) => {}
                Some(false) => return None,
                None => learned.extend(part.columns.iter().map(|at| row[*at].clone())),
            }
        }
        Some(learned)
    }

    fn compare_to_last(&self, row: &Row) -> Option<Ordering> {
        let last = self.last_keys.as_ref()?;
        Some(self.compare(&self.keys(row)?, last))
    }

    fn keys(&self, row: &Row) -> Option<Vec<Value>> {
        let value = |part| self.eval_on_row(part, row, |e, frame| eval(e, frame, &mut &*self));
        self.order.iter().map(|(_, part)| value(part)).collect()
    }

    fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        let keys = self.order.iter().zip(a.iter().zip(b));
        let orders = keys.map(|((key, _), (a, b))| compare_key(key, a, b));
        orders.fold(Ordering::Equal, Ordering::then)
    }

    /// Evaluates an expression for a row. Returns `None` if the row alone does not determine the
    /// result.
    fn eval_on_row<T>(
        &self,
        part: &RowExpr,
        row: &Row,
        run: impl FnOnce(&Expr, &Frame<'_>) -> Result<T, Stop>,
    ) -> Option<T> {
        let mut tuples = vec![None; self.entry];
        tuples.push(Some(Tuple {
            values: Row::clone(row),
            rowid: self
                .rowid_alias
                .and_then(|at| row[at].as_int())
                .unwrap_or(0),
        }));
        run(part.expr.as_ref()?, &Frame::from_rows(&tuples, None)).ok()
    }
}

fn undetermined() -> Stop {
    DbError::unsupported("a predicate that depends on more than the row", None).into()
}

impl Host for &CapturedPredicate {
    fn param(&self, _: usize) -> Result<Value, Stop> {
        Err(undetermined())
    }

    fn call(&mut self, _: HostFunction, _: &[Value]) -> Result<Value, Stop> {
        Err(undetermined())
    }

    fn user_variable(&mut self, _: &str) -> Value {
        Value::Null
    }

    fn set_user_variable(&mut self, _: &str, _: Value) {}

    fn system_variable(&mut self, _: &str, _: bool) -> Result<Value, Stop> {
        Err(undetermined())
    }

    fn warn(&mut self, _: u16, _: String) {}

    fn is_strict(&self) -> bool {
        false
    }

    fn eval_settings(&self) -> EvalSettings {
        EvalSettings {
            utc_offset_micros: self.time_zone.0,
            ..EvalSettings::default()
        }
    }
}

impl Env for &CapturedPredicate {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    fn subquery(&mut self, plan: &SubPlan, _: &Frame<'_>) -> Result<Rc<[Row]>, Stop> {
        let cached = self.subquery_results.iter().find(|(id, _)| *id == plan.id);
        cached
            .map(|(_, rows)| Rc::clone(rows))
            .ok_or_else(undetermined)
    }
}
