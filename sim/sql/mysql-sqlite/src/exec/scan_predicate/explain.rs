//! Says why a captured predicate accepts or rejects a row.

use rowlock_engine::trace::{Equality, Explanation, FailedTest, Reason, Term};
use rowlock_model::{Row, Value};

use super::{CapturedPredicate, RowExpr};
use crate::exec::eval::{eval, eval_predicate};
use crate::plan::expr::{Compare, Expr};
use crate::plan::walk;

fn symbol(op: Compare) -> &'static str {
    match op {
        Compare::Eq => "=",
        Compare::Ne => "<>",
        Compare::Lt => "<",
        Compare::Le => "<=",
        Compare::Gt => ">",
        Compare::Ge => ">=",
        Compare::Is => "IS",
        Compare::IsNot => "IS NOT",
    }
}

impl CapturedPredicate {
    /// Explains the result of [`observe_row`](Self::observe_row).
    pub(super) fn explain(&self, row: &Row) -> Explanation {
        let equality = |part: &RowExpr| {
            let test = part.expr.as_ref()?;
            Some(Equality {
                column: Equality::column_of(&self.comparison(test, row)?)?,
                is_joined: part.is_joined,
                is_true: self.truth(test, row)?,
            })
        };
        Explanation {
            reason: self.reason(row),
            is_correlated: self.predicates.iter().any(|part| part.is_correlated),
            needs_calls: false,
            equalities: self.predicates.iter().filter_map(equality).collect(),
        }
    }

    fn reason(&self, row: &Row) -> Reason {
        let truth = |part: &RowExpr| self.truth(part.expr.as_ref()?, row);
        let tests = || self.predicates.iter();
        let failed = tests().filter(|part| truth(part) == Some(false));
        if let Some(part) = failed.min_by_key(|part| part.is_joined) {
            let parts = part.expr.iter().flat_map(|e| self.failed_parts(e, row));
            return Reason::Rejected {
                parts: parts.collect(),
                is_joined: part.is_joined,
            };
        }
        if self.observe_row(row).is_none() {
            return Reason::CutOff;
        }
        let open = Vec::from_iter(tests().filter(|part| truth(part).is_none()));
        if open.is_empty() {
            return Reason::Passes;
        }
        let mut columns = Vec::from_iter(open.iter().flat_map(|part| part.columns.clone()));
        columns.sort_unstable();
        columns.dedup();
        Reason::Undecided(columns)
    }

    /// Returns a part of a captured expression in the form that can be evaluated on a row.
    fn part(&self, e: &Expr) -> RowExpr {
        let mut expr = e.clone();
        let mut columns = Vec::new();
        walk::expr(&mut expr, 0, &mut |e, depth| {
            if let Expr::Column {
                level,
                entry,
                column,
            } = &*e
                && (*level, *entry as usize) == (depth, self.entry)
            {
                columns.push(*column as usize);
            }
            true
        });
        columns.sort_unstable();
        columns.dedup();
        RowExpr {
            expr: Some(expr),
            columns,
            is_joined: false,
            is_correlated: false,
        }
    }

    fn truth(&self, e: &Expr, row: &Row) -> Option<bool> {
        self.eval_on_row(&self.part(e), row, |e, frame| {
            eval_predicate(e, frame, &mut &*self)
        })
    }

    fn value(&self, e: &Expr, row: &Row) -> Option<Value> {
        self.eval_on_row(&self.part(e), row, |e, frame| eval(e, frame, &mut &*self))
    }

    /// Returns the parts that keep `test` from being true for a row that it rejects.
    fn failed_parts(&self, test: &Expr, row: &Row) -> Vec<FailedTest> {
        let fails = |e: &Expr| self.truth(e, row) == Some(false);
        match test {
            Expr::And(parts) => {
                if let Some(part) = parts.iter().find(|part| fails(part)) {
                    return self.failed_parts(part, row);
                }
            }
            Expr::Or(arms) if arms.iter().all(fails) => {
                let parts = arms.iter().flat_map(|arm| self.failed_parts(arm, row));
                return parts.collect();
            }
            Expr::Between {
                parts,
                by,
                negated: false,
            } => {
                let compare = |op, by, bound: &Expr| Expr::Compare {
                    op,
                    by,
                    sides: Box::new((parts.0.clone(), bound.clone())),
                };
                let low = compare(Compare::Ge, by.0, &parts.1);
                let high = compare(Compare::Le, by.1, &parts.2);
                if let Some(bound) = [low, high].iter().find(|bound| fails(bound)) {
                    return self.failed_parts(bound, row);
                }
            }
            _ => {}
        }
        let value = self.value(test, row).unwrap_or(Value::Null);
        let is_null = value == Value::Null;
        let (left, operator, right) = match self.comparison(test, row) {
            Some((left, operator, right)) => (left, Some(operator), right),
            None => (Term::Value(value, self.part(test).columns), None, None),
        };
        vec![FailedTest {
            is_null,
            left,
            operator,
            right,
        }]
    }

    /// Returns the evaluated operands and the operator of a test, if it has a form that reports can show.
    fn comparison(&self, test: &Expr, row: &Row) -> Option<(Term, String, Option<Term>)> {
        let not = |negated: bool| if negated { "NOT " } else { "" };
        let (left, operator, right) = match test {
            Expr::Compare { op, sides, .. } => {
                let right = self.term(&sides.1, row)?;
                (&sides.0, symbol(*op).to_owned(), Some(right))
            }
            Expr::IsNull { expr, negated } => (&**expr, format!("IS {}NULL", not(*negated)), None),
            Expr::InList {
                expr,
                items,
                negated,
            } => {
                let items = items.iter().map(|(item, _)| self.value(item, row));
                let list = Term::List(items.collect::<Option<_>>()?);
                (&**expr, format!("{}IN", not(*negated)), Some(list))
            }
            Expr::Quantified {
                op,
                all,
                left,
                plan,
            } if left.len() == 1 => {
                let mut results = self.subquery_results.iter();
                let (_, rows) = results.find(|(id, _)| *id == plan.id)?;
                let list = rows.iter().filter_map(|row| row.first().cloned());
                let operator = match (op, all) {
                    (Compare::Eq, false) => "IN".to_owned(),
                    (Compare::Ne, true) => "NOT IN".to_owned(),
                    _ => format!("{} {}", symbol(*op), if *all { "ALL" } else { "ANY" }),
                };
                (&left[0].0, operator, Some(Term::List(list.collect())))
            }
            Expr::Column { .. } => (test, "IS TRUE".to_owned(), None),
            Expr::Not(inner) if matches!(**inner, Expr::Column { .. }) => {
                (&**inner, "IS FALSE".to_owned(), None)
            }
            _ => return None,
        };
        Some((self.term(left, row)?, operator, right))
    }

    fn term(&self, e: &Expr, row: &Row) -> Option<Term> {
        let value = self.value(e, row)?;
        let columns = self.part(e).columns;
        Some(match (e, &columns[..]) {
            (Expr::Column { .. }, &[column]) => Term::Column(column, value),
            _ => Term::Value(value, columns),
        })
    }
}
