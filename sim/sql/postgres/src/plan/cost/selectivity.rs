//! Selectivity estimation, using PostgreSQL's defaults for tables without statistics (manual, 76.1
//! "Row Estimation Examples").

use rowlock_model::Value;

use crate::plan::catalog::Table;
use crate::plan::expr::{Compare, Expr, Function};
use crate::plan::types::Type;
use crate::plan::walk;

/// The assumed number of distinct values in a column (`DEFAULT_NUM_DISTINCT`).
pub(super) const DISTINCT: f64 = 200.0;
/// The selectivity of an inequality (`DEFAULT_INEQ_SEL`).
const INEQUALITY: f64 = 0.333_333_333_333_333_3;
/// The selectivity of a pair of inequalities that form a range (`DEFAULT_RANGE_INEQ_SEL`).
const RANGE: f64 = 0.005;
/// The selectivity of `IS NULL` (`DEFAULT_UNK_SEL`).
const NULL: f64 = 0.005;
/// The selectivity of pattern matching and array containment.
const MATCH: f64 = 0.005;
/// The selectivity of `jsonb` containment.
const JSON_CONTAINS: f64 = 0.01;
/// The selectivity of a boolean function.
const FUNCTION: f64 = 0.333_333_3;
/// The selectivity of any other predicate.
const OTHER: f64 = 0.5;
/// The assumed number of elements in an array of unknown length.
pub(super) const ELEMENTS: usize = 10;

/// The estimated fraction of rows that satisfy a predicate, using PostgreSQL's defaults for tables
/// without statistics.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Selectivity {
    Constant(f64),
    /// Equality on a unique column.
    UniqueEq,
    /// Equality on a column with the default number of distinct values.
    Eq,
    Not(Box<Selectivity>),
    All(Vec<Selectivity>),
    Any(Vec<Selectivity>),
    /// Equality with any of this many values, which are known to be distinct.
    DistinctAny(Box<Selectivity>, usize),
}

impl Selectivity {
    /// Returns the selectivity for a table with `rows` rows.
    pub(super) fn for_rows(&self, rows: f64) -> f64 {
        let fraction = match self {
            Selectivity::Constant(fraction) => *fraction,
            Selectivity::UniqueEq => 1.0 / rows.max(1.0),
            Selectivity::Eq => 1.0 / DISTINCT.min(rows.max(1.0)),
            Selectivity::Not(selectivity) => 1.0 - selectivity.for_rows(rows),
            Selectivity::All(list) => list.iter().map(|c| c.for_rows(rows)).product(),
            Selectivity::Any(list) => list.iter().fold(0.0, |sum, selectivity| {
                let one = selectivity.for_rows(rows);
                sum + one - sum * one
            }),
            Selectivity::DistinctAny(selectivity, count) => {
                let one = selectivity.for_rows(rows);
                let disjoint_sum = one * *count as f64;
                match disjoint_sum <= 1.0 {
                    true => disjoint_sum,
                    false => 1.0 - (1.0 - one).powi(*count as i32),
                }
            }
        };
        fraction.clamp(0.0, 1.0)
    }
}

/// Estimates the selectivity of predicates on one range table entry.
#[derive(Clone, Copy)]
pub(super) struct SelectivityEstimator<'a> {
    pub(super) table: &'a Table,
    pub(super) entry: u32,
    /// For each index, whether it contains all rows that satisfy the predicates.
    pub(super) usable: &'a [bool],
}

impl SelectivityEstimator<'_> {
    fn column(&self, e: &Expr) -> Option<usize> {
        match e {
            Expr::Column {
                level: 0,
                entry,
                column,
            } if *entry == self.entry => Some(*column as usize),
            _ => None,
        }
    }

    pub(super) fn is_unique(&self, column: usize) -> bool {
        let mut indexes = self.table.indexes.iter().zip(self.usable);
        indexes.any(|(index, usable)| {
            index.unique
                && *usable
                && !index.deferrable
                && index.keys.len() == 1
                && index.keys[0].column == Some(column)
        })
    }

    /// Returns the selectivity of comparing an expression with one value for equality.
    fn equality(&self, e: &Expr) -> Selectivity {
        match self.column(e) {
            Some(column) if self.is_unique(column) => Selectivity::UniqueEq,
            Some(column) if self.table.columns[column].declared.ty == Type::Bool => {
                Selectivity::Constant(0.5)
            }
            _ => Selectivity::Eq,
        }
    }

    /// Returns the side of a comparison that depends on the table's rows.
    fn variable_side<'e>(&self, sides: &'e (Expr, Expr)) -> &'e Expr {
        match walk::entries_used(&sides.0) & (1 << self.entry) != 0 {
            true => &sides.0,
            false => &sides.1,
        }
    }

    fn compare(&self, op: Compare, sides: &(Expr, Expr)) -> Selectivity {
        let equal = || match (self.column(&sides.0), self.column(&sides.1)) {
            (Some(_), Some(_)) => Selectivity::Eq,
            _ => self.equality(self.variable_side(sides)),
        };
        if matches!(&sides.0, Expr::Const(Value::Null))
            || matches!(&sides.1, Expr::Const(Value::Null))
        {
            return Selectivity::Constant(0.0);
        }
        match op {
            Compare::Eq => equal(),
            Compare::Ne => Selectivity::Not(Box::new(equal())),
            Compare::Lt | Compare::Le | Compare::Gt | Compare::Ge => {
                Selectivity::Constant(INEQUALITY)
            }
        }
    }

    /// Returns the selectivity of one predicate.
    pub(super) fn selectivity(&self, e: &Expr) -> Selectivity {
        match e {
            Expr::Const(Value::Bool(true)) => Selectivity::Constant(1.0),
            Expr::Const(_) => Selectivity::Constant(0.0),
            Expr::And(list) => self.conjunction_selectivity(list),
            Expr::Or(list) => Selectivity::Any(list.iter().map(|e| self.selectivity(e)).collect()),
            Expr::Not(e) => Selectivity::Not(Box::new(self.selectivity(e))),
            Expr::Compare { op, sides, .. } => self.compare(*op, sides),
            Expr::CompareRows { op, fields } => match fields.first() {
                Some((a, b, _)) => self.compare(*op, &(a.clone(), b.clone())),
                None => Selectivity::Constant(OTHER),
            },
            Expr::Distinct {
                distinct, sides, ..
            } => {
                let equal = self.compare(Compare::Eq, sides);
                match distinct {
                    true => Selectivity::Not(Box::new(equal)),
                    false => equal,
                }
            }
            Expr::IsNull { negated, .. } => match negated {
                true => Selectivity::Constant(1.0 - NULL),
                false => Selectivity::Constant(NULL),
            },
            Expr::IsBool {
                expr,
                value,
                negated,
            } => match value != negated {
                true => self.selectivity(expr),
                false => Selectivity::Not(Box::new(self.selectivity(expr))),
            },
            Expr::AnyOfArray { op, all, sides, .. } => self.array(*op, *all, sides),
            Expr::Call { function, .. } => match function {
                Function::ArrayContains => Selectivity::Constant(MATCH),
                Function::JsonbContains => Selectivity::Constant(JSON_CONTAINS),
                Function::Like(_) => Selectivity::Constant(MATCH),
                _ => Selectivity::Constant(FUNCTION),
            },
            Expr::Host { .. } | Expr::Routine { .. } => Selectivity::Constant(FUNCTION),
            Expr::Column { .. } => self.equality(e),
            _ => Selectivity::Constant(OTHER),
        }
    }

    fn array(&self, op: Compare, all: bool, sides: &(Expr, Expr)) -> Selectivity {
        let one = match op {
            Compare::Eq => self.equality(&sides.0),
            Compare::Ne => Selectivity::Not(Box::new(self.equality(&sides.0))),
            _ => Selectivity::Constant(INEQUALITY),
        };
        let (count, known) = match &sides.1 {
            Expr::Array(items) => (items.len(), true),
            Expr::Const(Value::Array(items)) => (items.len(), true),
            _ => (ELEMENTS, false),
        };
        match (all, op) {
            (false, Compare::Eq) if known => Selectivity::DistinctAny(Box::new(one), count),
            (true, Compare::Ne) if known => {
                let equal = Box::new(self.equality(&sides.0));
                Selectivity::Not(Box::new(Selectivity::DistinctAny(equal, count)))
            }
            (false, _) => Selectivity::Any(vec![one; count]),
            (true, _) => Selectivity::All(vec![one; count]),
        }
    }

    /// Returns the selectivity of a conjunction. A lower and an upper bound on the same expression
    /// count as one range.
    pub(super) fn conjunction_selectivity<'e>(
        &self,
        list: impl IntoIterator<Item = &'e Expr>,
    ) -> Selectivity {
        let mut parts = Vec::new();
        let mut bounds: Vec<(&Expr, bool, bool)> = Vec::new();
        for e in list {
            let Some((of, lower)) = self.bound(e) else {
                parts.push(self.selectivity(e));
                continue;
            };
            match bounds.iter_mut().find(|(candidate, ..)| *candidate == of) {
                Some((_, low, high)) => (*low, *high) = (*low | lower, *high | !lower),
                None => bounds.push((of, lower, !lower)),
            }
        }
        let bounds = bounds.into_iter().map(|(_, low, high)| match low && high {
            true => Selectivity::Constant(RANGE),
            false => Selectivity::Constant(INEQUALITY),
        });
        parts.extend(bounds);
        Selectivity::All(parts)
    }

    /// Returns the expression that a predicate bounds, and whether it is a lower bound.
    fn bound<'e>(&self, e: &'e Expr) -> Option<(&'e Expr, bool)> {
        let Expr::Compare { op, sides, .. } = e else {
            return None;
        };
        let uses = |e: &Expr| walk::entries_used(e) & (1 << self.entry) != 0;
        let (of, op) = match (uses(&sides.0), uses(&sides.1)) {
            (true, false) => (&sides.0, *op),
            (false, true) => (&sides.1, op.flipped()),
            _ => return None,
        };
        match op {
            Compare::Gt | Compare::Ge => Some((of, true)),
            Compare::Lt | Compare::Le => Some((of, false)),
            Compare::Eq | Compare::Ne => None,
        }
    }
}

/// Returns the number of operator and function calls in an expression, as the planner counts them.
pub(super) fn operator_calls(e: &Expr) -> f64 {
    let sum = |list: &[Expr]| list.iter().map(operator_calls).sum::<f64>();
    match e {
        Expr::Const(_)
        | Expr::Param(_)
        | Expr::Column { .. }
        | Expr::System { .. }
        | Expr::Group { .. }
        | Expr::Window(_) => 0.0,
        Expr::And(list) | Expr::Or(list) | Expr::Coalesce(list) | Expr::Array(list) => sum(list),
        Expr::Not(e) | Expr::IsNull { expr: e, .. } | Expr::IsBool { expr: e, .. } => {
            operator_calls(e)
        }
        Expr::Compare { sides, .. } | Expr::Distinct { sides, .. } | Expr::NullIf { sides, .. } => {
            1.0 + operator_calls(&sides.0) + operator_calls(&sides.1)
        }
        Expr::CompareRows { fields, .. } => {
            let fields = fields.iter();
            fields
                .map(|(a, b, _)| 1.0 + operator_calls(a) + operator_calls(b))
                .sum()
        }
        Expr::Case {
            branches,
            otherwise,
        } => {
            let branches = branches.iter();
            let branches: f64 = branches
                .map(|(when, then)| operator_calls(when) + operator_calls(then))
                .sum();
            branches + operator_calls(otherwise)
        }
        Expr::MinMax { args, .. } => 1.0 + sum(args),
        Expr::AnyOfArray { sides, .. } => {
            let elements = match &sides.1 {
                Expr::Array(items) => items.len(),
                Expr::Const(Value::Array(items)) => items.len(),
                _ => ELEMENTS,
            };
            0.5 * elements as f64 + operator_calls(&sides.0) + operator_calls(&sides.1)
        }
        Expr::AnyOfRows { left, .. } => left.iter().map(|(e, _)| 1.0 + operator_calls(e)).sum(),
        Expr::Subquery(_) | Expr::Exists(_) | Expr::ArraySubquery(_) => 0.0,
        Expr::Record(fields) => fields.iter().map(|(e, _)| operator_calls(e)).sum(),
        Expr::Cast { expr, from, to, .. } => {
            let texts = [Type::Text, Type::Varchar];
            let same = from == to
                || texts.contains(from) && texts.contains(to)
                // Operators accept mixed integer sizes without a cast.
                || is_integer(*from) && is_integer(*to);
            operator_calls(expr) + if same { 0.0 } else { 1.0 }
        }
        Expr::Call { args, .. } | Expr::Host { args, .. } => 1.0 + sum(args),
        Expr::Routine { args, .. } => 100.0 + sum(args),
    }
}

fn is_integer(ty: Type) -> bool {
    matches!(ty, Type::Int2 | Type::Int4 | Type::Int8)
}
