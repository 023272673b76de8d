//! What a search has asked for, kept so that it can be asked later of rows that it has not seen.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::{Condition, Learned};
use rowlock_model::{DbError, Row, Value};

use super::bound::{Around, Bound};
use super::order::Order;
use super::partition::ancestors_row;
use super::{Exec, walk};
use rowlock_sql_postgres::plan::expr::{self, Expr, Host, HostFunction, Scope, SystemColumn};
use rowlock_sql_postgres::plan::query::{Conjunct, Query, RangeKind, Select, Source, SubPlan};

/// The search of one entry, for one combination of rows of others.
pub(super) struct Searching {
    pub(super) entry: usize,
    /// Which entries are bound, a bit each.
    pub(super) have: u64,
    pub(super) bound: Vec<Bound>,
}

/// A query that has not taken all rows of its source.
#[derive(Clone, Debug)]
pub(super) struct Cut {
    /// What it sorts by, in the places that `order` names.
    pub(super) keys: Vec<Expr>,
    pub(super) order: Order,
    /// The last row that it has taken, if only those before it matter.
    pub(super) last: Option<Row>,
}

/// A [`Scope`] without those around it.
#[derive(Debug)]
struct Level {
    rows: Vec<Row>,
    group: Vec<Value>,
}

/// A search with all that its expressions may read.
#[derive(Debug)]
struct Kept {
    entry: usize,
    /// What a row must pass.
    tests: Vec<Expr>,
    /// What else it is looked at for: later joins.
    others: Vec<Expr>,
    /// `LATERAL` may look at any of its columns.
    is_lateral: bool,
    cut: Option<Cut>,
    /// Outermost first; the last one is that of the search.
    levels: Vec<Level>,
    params: Vec<Value>,
    /// Values of functions, and of sub-selects, that have one for the whole statement.
    calls: Vec<(HostFunction, Value)>,
    once: Vec<Option<Arc<[Row]>>>,
}

fn unknown() -> DbError {
    DbError::unsupported("more than the row here", None)
}

impl Host for &Kept {
    type Error = DbError;

    fn call(&mut self, function: HostFunction, _: &[Value]) -> Result<Value, DbError> {
        let known = self.calls.iter().find(|(called, _)| *called == function);
        known.map(|(_, value)| value.clone()).ok_or_else(unknown)
    }

    fn rows(&mut self, plan: &SubPlan, _: &Scope<'_>) -> Result<Arc<[Row]>, DbError> {
        let known = self.once.get(plan.id.0 as usize).cloned().flatten();
        known.ok_or_else(unknown)
    }

    fn system(&mut self, _: SystemColumn, _: usize, _: &Scope<'_>) -> Result<Value, DbError> {
        Err(unknown())
    }
}

impl Kept {
    fn learn(&self, row: &Row) -> Learned {
        let mut open: Vec<&Expr> = self.others.iter().collect();
        for test in &self.tests {
            match self.value(test, row, 0, None) {
                Some(Value::Bool(true)) => {}
                Some(_) => return None,
                None => open.push(test),
            }
        }
        if let Some(Cut { keys, order, last }) = &self.cut {
            let of = |row| -> Option<Vec<Value>> {
                keys.iter()
                    .map(|key| self.value(key, row, 0, None))
                    .collect()
            };
            match of(row).zip(last.as_ref().and_then(of)) {
                // Among rows that sort the same, any is a right answer.
                Some((row, last)) if order.compare(&row, &last).is_ge() => return None,
                Some(_) => {}
                None => open.extend(keys),
            }
        }
        if self.is_lateral {
            return Some(row.to_vec());
        }
        let columns = Mentions::of(open).columns.into_iter();
        let own = columns.filter(|(entry, _)| *entry == self.entry);
        Some(own.filter_map(|(_, at)| row.get(at).cloned()).collect())
    }

    /// The value of an expression for a row, if that decides it. `outer` has the levels before `depth`.
    fn value(&self, e: &Expr, row: &Row, depth: usize, outer: Option<&Scope<'_>>) -> Option<Value> {
        let level = &self.levels[depth];
        let is_own = depth + 1 == self.levels.len();
        let mut rows: Vec<&[Value]> = level.rows.iter().map(|row| &row[..]).collect();
        if is_own {
            rows[self.entry] = row;
        }
        let scope = Scope {
            rows: &rows,
            group: &level.group,
            windows: &[],
            params: &self.params,
            outer,
        };
        match is_own {
            true => Some(expr::eval(e, &scope, &mut &*self).ok()?.into_owned()),
            false => self.value(e, row, depth + 1, Some(&scope)),
        }
    }
}

/// What stands in some expressions.
#[derive(Default)]
struct Mentions {
    /// Entries and columns. Inside of sub-selects, those of any level around.
    columns: Vec<(usize, usize)>,
    functions: Vec<HostFunction>,
    /// How many sub-selects are open.
    depth: u32,
}

impl Mentions {
    fn of<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> Mentions {
        let mut found = Mentions::default();
        for e in exprs {
            walk::expr(&mut found, e);
        }
        found
    }
}

/// The entries and columns that the order of a query follows from.
pub(super) fn sorted_by(query: &Query, select: &Select) -> Vec<(usize, usize)> {
    Mentions::of(query.sort.iter().map(|key| &select.targets[key.target])).columns
}

impl walk::Visitor for Mentions {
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
    /// What a search has asked for, of each stored table that its entry stands for.
    pub(super) fn conditions(
        &mut self,
        source: &Source,
        search: &Searching,
        cut: Option<&Cut>,
        around: Around<'_>,
    ) -> Vec<(u32, Condition)> {
        let kept = Rc::new(self.keep(source, search, cut, around));
        let shown = format!("{kept:?}");
        let condition = |map: Option<&[usize]>| {
            let (kept, map) = (Rc::clone(&kept), map.map(<[usize]>::to_vec));
            Condition::new(&shown, move |row| {
                kept.learn(&ancestors_row(map.as_deref(), row))
            })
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
            (None, _) => unreachable!("only stored tables are searched"),
        }
    }

    fn keep(
        &mut self,
        source: &Source,
        search: &Searching,
        cut: Option<&Cut>,
        around: Around<'_>,
    ) -> Kept {
        let (tests, others) = tests_of(source, search);
        let keys = cut.iter().flat_map(|cut| &cut.keys);
        let functions = Mentions::of(tests.iter().chain(keys)).functions;
        let mut levels: Vec<Level> = around.with(&search.bound, |scope| {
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
                HostFunction::TransactionTimestamp => self.moment.transaction_micros,
                HostFunction::StatementTimestamp => self.moment.statement_micros,
                _ => return None,
            };
            // The search depends on the clock, also if no row was there to be compared with it.
            self.store.now_micros();
            Some((function, Value::TimestampTz(micros)))
        };
        Kept {
            entry: search.entry,
            tests,
            others,
            is_lateral: source.range[search.entry..]
                .iter()
                .any(|entry| entry.lateral),
            cut: cut.cloned(),
            levels,
            params: around.params.to_vec(),
            calls: functions.into_iter().filter_map(call).collect(),
            once: self.once.clone(),
        }
    }
}

/// The conditions that a row of the search must pass to make any difference, and the others that look at it.
fn tests_of(source: &Source, search: &Searching) -> (Vec<Expr>, Vec<Expr>) {
    let here = 1u64 << search.entry;
    let (mut tests, mut others) = source.conditions_of(search.entry);
    others.extend(tests.extract_if(.., |c| c.uses & !(search.have | here) != 0));
    let own = |all: Vec<&Conjunct>| {
        let own = all.into_iter().filter(|c| c.uses & here != 0);
        own.map(|c| c.expr.clone()).collect()
    };
    (own(tests), own(others))
}
