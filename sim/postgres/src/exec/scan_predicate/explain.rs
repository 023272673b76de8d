//! Says why a captured predicate accepts or rejects a row.

use std::rc::Rc;

use rowlock_engine::trace::{Equality, Explanation, FailedTest, Reason, Term};
use rowlock_model::{Row, Value};
use rowlock_sql_postgres::plan::expr::{Compare, Expr};
use rowlock_sql_postgres::plan::query::Query;

use super::{CapturedPredicate, Conditions, Evaluator, References, TracedCall};
use crate::exec::partition::to_ancestor_row;
use crate::exec::walk;

/// A predicate together with the facts about its scan that only an explanation uses. They are not a part of the
/// predicate, whose identity decides which states a search considers equal.
pub(super) struct Explainer {
    pub(super) predicate: Rc<CapturedPredicate>,
    /// See [`Subject::map`].
    pub(super) map: Option<Vec<usize>>,
    pub(super) calls: Rc<[TracedCall]>,
    pub(super) is_in_correlated_subquery: bool,
}

/// A predicate together with the row that is to be explained.
struct Subject<'a> {
    predicate: &'a CapturedPredicate,
    calls: &'a [TracedCall],
    /// The row, with the columns of the table that the statement names.
    row: Row,
    /// For a row of a partition, the position at which it stores each of those columns.
    map: Option<&'a [usize]>,
}

/// The inputs of an expression besides the scanned row.
#[derive(Default)]
struct Inputs {
    entry: usize,
    depth: u32,
    is_joined: bool,
    is_correlated: bool,
}

impl walk::Visitor for Inputs {
    fn expr(&mut self, e: &Expr) {
        if let Expr::Column { level, entry, .. } = e {
            self.is_joined |= *level != self.depth || *entry as usize != self.entry;
            self.is_correlated |= *level > self.depth;
        }
    }

    fn query(&mut self, _: &Query) {
        self.is_joined = true;
        self.depth += 1;
    }

    fn after_query(&mut self) {
        self.depth -= 1;
    }
}

impl Explainer {
    /// Explains the result of [`observe`](CapturedPredicate::observe) for a stored row.
    pub(super) fn explain(&self, row: &Row) -> Explanation {
        let map = self.map.as_deref();
        let subject = Subject {
            predicate: &self.predicate,
            calls: &self.calls,
            row: Row::clone(&to_ancestor_row(map, row)),
            map,
        };
        let tests = || self.predicate.conditions.tests.iter();
        let needs_calls = |test: &Expr| self.predicate.value(test, &subject.row).is_none();
        let failed = tests().filter(|test| subject.fails(test));
        let failed = failed.min_by_key(|test| (subject.inputs(test).is_joined, needs_calls(test)));
        Explanation {
            reason: subject.reason(failed),
            is_correlated: self.is_in_correlated_subquery
                && tests().any(|test| subject.inputs(test).is_correlated),
            needs_calls: failed.is_some_and(needs_calls),
            equalities: tests().filter_map(|test| subject.equality(test)).collect(),
        }
    }
}

impl Subject<'_> {
    /// `failed` is the test that rejects the row, if one does.
    fn reason(&self, failed: Option<&Expr>) -> Reason {
        let Conditions { tests, others, .. } = &*self.predicate.conditions;
        if let Some(test) = failed {
            return Reason::Rejected {
                parts: self.failed_parts(test),
                is_joined: self.inputs(test).is_joined,
            };
        }
        if self.predicate.observe(&self.row).is_none() {
            return Reason::CutOff;
        }
        let open = tests.iter().filter(|test| self.truth(test).is_none());
        let open = Vec::from_iter(open.chain(others));
        if open.is_empty() {
            Reason::Passes
        } else {
            Reason::Undecided(self.columns(open))
        }
    }

    /// Evaluates an expression with the first result of each call.
    fn value(&self, e: &Expr) -> Option<Value> {
        Evaluator::new(self.predicate, self.calls, 0).value(e, &self.row, 0, None)
    }

    /// Returns whether a test is true. Returns `None` if that is unknown, or depends on which of the results
    /// of a call the row has got.
    fn truth(&self, test: &Expr) -> Option<bool> {
        let mut first = None;
        for variant in 0.. {
            let mut evaluator = Evaluator::new(self.predicate, self.calls, variant);
            let truth = evaluator.value(test, &self.row, 0, None)? == Value::Bool(true);
            if *first.get_or_insert(truth) != truth {
                return None;
            }
            if !evaluator.has_more_variants {
                break;
            }
        }
        first
    }

    fn fails(&self, test: &Expr) -> bool {
        self.truth(test) == Some(false)
    }

    fn equality(&self, test: &Expr) -> Option<Equality> {
        Some(Equality {
            column: Equality::column_of(&self.comparison(test)?)?,
            is_joined: self.inputs(test).is_joined,
            is_true: self.truth(test)?,
        })
    }

    fn inputs(&self, e: &Expr) -> Inputs {
        let mut inputs = Inputs {
            entry: self.predicate.entry,
            ..Inputs::default()
        };
        walk::expr(&mut inputs, e);
        inputs
    }

    /// Returns the positions in the stored row of the columns that some expressions read.
    fn columns<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Vec<usize> {
        let all = References::collect(exprs).columns.into_iter();
        let own = all.filter(|(entry, at)| *entry == self.predicate.entry && *at < self.row.len());
        let stored =
            own.filter_map(|(_, at)| self.map.map_or(Some(at), |map| map.get(at).copied()));
        let mut columns = Vec::from_iter(stored);
        columns.sort_unstable();
        columns.dedup();
        columns
    }

    /// Returns the parts that keep `test`, which [fails](Self::fails), from being true.
    fn failed_parts(&self, test: &Expr) -> Vec<FailedTest> {
        match test {
            Expr::And(parts) => {
                if let Some(part) = parts.iter().find(|part| self.fails(part)) {
                    return self.failed_parts(part);
                }
            }
            Expr::Or(arms) if arms.iter().all(|arm| self.fails(arm)) => {
                return arms.iter().flat_map(|arm| self.failed_parts(arm)).collect();
            }
            _ => {}
        }
        let value = self.value(test).unwrap_or(Value::Null);
        let is_null = value == Value::Null;
        let (left, operator, right) = match self.comparison(test) {
            Some((left, operator, right)) => (left, Some(operator), right),
            None => (Term::Value(value, self.columns([test])), None, None),
        };
        vec![FailedTest {
            is_null,
            left,
            operator,
            right,
        }]
    }

    /// Returns the evaluated operands and the operator of a test, if it has a form that reports can show.
    fn comparison(&self, test: &Expr) -> Option<(Term, String, Option<Term>)> {
        let quantified = |op: Compare, all: bool| match (op, all) {
            (Compare::Eq, false) => "IN".to_owned(),
            (Compare::Ne, true) => "NOT IN".to_owned(),
            _ => format!("{} {}", op.symbol(), if all { "ALL" } else { "ANY" }),
        };
        let (left, operator, right) = match test {
            Expr::Compare { op, sides, .. } => {
                (&sides.0, op.symbol().to_owned(), Some(self.term(&sides.1)?))
            }
            Expr::Distinct {
                distinct, sides, ..
            } => {
                let not = if *distinct { "" } else { " NOT" };
                let operator = format!("IS{not} DISTINCT FROM");
                (&sides.0, operator, Some(self.term(&sides.1)?))
            }
            Expr::IsNull { expr, negated } => {
                let not = if *negated { " NOT" } else { "" };
                (&**expr, format!("IS{not} NULL"), None)
            }
            Expr::AnyOfArray { op, all, sides, .. } => {
                let Value::Array(items) = self.value(&sides.1)? else {
                    return None;
                };
                let list = Term::List(items.to_vec());
                (&sides.0, quantified(*op, *all), Some(list))
            }
            Expr::AnyOfRows {
                op,
                all,
                left,
                plan,
            } if left.len() == 1 => {
                let results = &self.predicate.init_plan_results;
                let rows = results.get(plan.id.0 as usize)?.as_ref()?;
                let list = rows.iter().filter_map(|row| row.first().cloned());
                let list = Term::List(list.collect());
                (&left[0].0, quantified(*op, *all), Some(list))
            }
            Expr::Column { .. } => (test, "IS TRUE".to_owned(), None),
            Expr::Not(inner) if matches!(**inner, Expr::Column { .. }) => {
                (&**inner, "IS FALSE".to_owned(), None)
            }
            _ => return None,
        };
        Some((self.term(left)?, operator, right))
    }

    fn term(&self, e: &Expr) -> Option<Term> {
        let value = self.value(e)?;
        let columns = self.columns([e]);
        let operand = match e {
            Expr::Cast { expr, .. } if self.value(expr).as_ref() == Some(&value) => expr,
            _ => e,
        };
        Some(match (operand, &columns[..]) {
            (Expr::Column { .. }, &[column]) => Term::Column(column, value),
            _ => Term::Value(value, columns),
        })
    }
}
