//! Selectivity estimation, from column statistics or else from PostgreSQL's defaults (manual, 76.1
//! "Row Estimation Examples").

use rowlock_model::Value;

use super::Sizes;
use crate::plan::catalog::Table;
use crate::plan::expr::{Compare, Comparison, Expr, Function};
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

/// An expression that stands for a value that is not known at planning time.
pub(crate) const UNKNOWN_VALUE: Expr = Expr::Param(usize::MAX);

/// The estimated fraction of rows that satisfy a predicate.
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
    /// Any of several predicates that are assumed to exclude each other.
    Disjoint(Vec<Selectivity>),
    /// `IS NULL` on a column.
    IsNull(usize),
    /// A comparison of a column with a value.
    Column(Box<ColumnComparison>),
    /// A lower and an upper bound on the same expression.
    Range(Box<(Selectivity, Selectivity)>),
}

/// A predicate of the form `column op operand`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ColumnComparison {
    column: usize,
    op: Compare,
    by: Comparison,
    operand: Operand,
    /// The estimate to use without statistics.
    default: Selectivity,
}

/// The value that a column is compared with.
#[derive(Clone, Debug, PartialEq)]
enum Operand {
    Const(Value),
    Param(usize),
    /// A value that the simulator does not compute at planning time.
    Unknown,
}

impl ColumnComparison {
    /// Returns the estimate from the column's statistics, if there is one.
    fn estimate(&self, sizes: &Sizes<'_>) -> Option<f64> {
        let value = match &self.operand {
            Operand::Const(value) => Some(value),
            Operand::Param(index) => sizes.input.params.get(*index),
            Operand::Unknown => None,
        };
        sizes
            .column(self.column)?
            .selectivity(self.op, value, &self.by, sizes.rows)
    }
}

/// Removes the casts that do not change how a value compares.
fn without_casts(e: &Expr) -> &Expr {
    let is_text = |ty: &Type| matches!(ty, Type::Text | Type::Varchar);
    match e {
        Expr::Cast { expr, from, to, .. }
            if is_integer(*from) && is_integer(*to) || is_text(from) && is_text(to) =>
        {
            without_casts(expr)
        }
        other => other,
    }
}

impl Selectivity {
    /// Returns the selectivity for a table with the given size and statistics.
    pub(super) fn estimate(&self, sizes: &Sizes<'_>) -> f64 {
        let rows = sizes.rows.max(1.0);
        let any = |list: &[Selectivity]| {
            list.iter().fold(0.0, |sum, selectivity| {
                let one = selectivity.estimate(sizes);
                sum + one - sum * one
            })
        };
        let fraction = match self {
            Selectivity::Constant(fraction) => *fraction,
            Selectivity::UniqueEq => 1.0 / rows,
            Selectivity::Eq => 1.0 / DISTINCT.min(rows),
            Selectivity::Not(selectivity) => 1.0 - selectivity.estimate(sizes),
            Selectivity::All(list) => list.iter().map(|c| c.estimate(sizes)).product(),
            Selectivity::Any(list) => any(list),
            Selectivity::Disjoint(list) => match list.iter().map(|c| c.estimate(sizes)).sum() {
                sum @ ..=1.0 => sum,
                _ => any(list),
            },
            Selectivity::IsNull(column) => sizes.column(*column).map_or(NULL, |c| c.null_fraction),
            Selectivity::Column(test) => test
                .estimate(sizes)
                .unwrap_or_else(|| test.default.estimate(sizes)),
            Selectivity::Range(bounds) => range_selectivity(bounds, sizes).unwrap_or(RANGE),
        };
        fraction.clamp(0.0, 1.0)
    }
}

/// Estimates the selectivity of a range from column statistics, if both bounds have an estimate.
fn range_selectivity(bounds: &(Selectivity, Selectivity), sizes: &Sizes<'_>) -> Option<f64> {
    let (Selectivity::Column(low), Selectivity::Column(high)) = bounds else {
        return None;
    };
    // Each bound excludes the NULLs, which must be subtracted only once.
    let nulls = sizes.column(low.column)?.null_fraction;
    Some(low.estimate(sizes)? + high.estimate(sizes)? - 1.0 + nulls)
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
        if walk::entries_used(&sides.0) & (1 << self.entry) != 0 {
            &sides.0
        } else {
            &sides.1
        }
    }

    /// Returns the selectivity of a comparison, which uses column statistics if there are any.
    fn compare(&self, op: Compare, by: &Comparison, sides: &(Expr, Expr)) -> Selectivity {
        let default = self.default_for_comparison(op, sides);
        let left = without_casts(&sides.0);
        let right = without_casts(&sides.1);
        let (column, op, operand) = match (self.column(left), self.column(right)) {
            _ if default == Selectivity::UniqueEq => return default,
            (Some(column), None) => (column, op, right),
            (None, Some(column)) => (column, op.flipped(), left),
            _ => return default,
        };
        let operand = match operand {
            Expr::Const(value) => Operand::Const(value.clone()),
            Expr::Param(index) => Operand::Param(*index),
            _ => Operand::Unknown,
        };
        Selectivity::Column(Box::new(ColumnComparison {
            column,
            op,
            by: by.clone(),
            operand,
            default,
        }))
    }

    fn default_for_comparison(&self, op: Compare, sides: &(Expr, Expr)) -> Selectivity {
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
            Expr::Compare { op, by, sides } => self.compare(*op, by, sides),
            Expr::CompareRows { op, fields } => match fields.first() {
                Some((a, b, by)) => self.compare(*op, by, &(a.clone(), b.clone())),
                None => Selectivity::Constant(OTHER),
            },
            Expr::Distinct {
                distinct,
                by,
                sides,
            } => {
                let equal = self.compare(Compare::Eq, by, sides);
                if *distinct {
                    Selectivity::Not(Box::new(equal))
                } else {
                    equal
                }
            }
            Expr::IsNull { expr, negated } => {
                let null = self
                    .column(expr)
                    .map_or(Selectivity::Constant(NULL), Selectivity::IsNull);
                if *negated {
                    Selectivity::Not(Box::new(null))
                } else {
                    null
                }
            }
            Expr::IsBool {
                expr,
                value,
                negated,
            } => {
                if value != negated {
                    self.selectivity(expr)
                } else {
                    Selectivity::Not(Box::new(self.selectivity(expr)))
                }
            }
            Expr::AnyOfArray { op, all, by, sides } => self.array(*op, *all, by, sides),
            Expr::Call { function, .. } => match function {
                Function::ArrayContains(_) => Selectivity::Constant(MATCH),
                Function::JsonbContains => Selectivity::Constant(JSON_CONTAINS),
                Function::Like(_) => Selectivity::Constant(MATCH),
                _ => Selectivity::Constant(FUNCTION),
            },
            Expr::Host { .. } | Expr::Routine { .. } => Selectivity::Constant(FUNCTION),
            Expr::Column { .. } => {
                let sides = (e.clone(), Expr::Const(Value::Bool(true)));
                self.compare(Compare::Eq, &Comparison::Plain, &sides)
            }
            _ => Selectivity::Constant(OTHER),
        }
    }

    fn array(&self, op: Compare, all: bool, by: &Comparison, sides: &(Expr, Expr)) -> Selectivity {
        let one = |op: Compare, item: Expr| self.compare(op, by, &(sides.0.clone(), item));
        let items: Option<Vec<Expr>> = match &sides.1 {
            Expr::Array(items) => Some(items.clone()),
            Expr::Const(Value::Array(items)) => {
                Some(items.iter().cloned().map(Expr::Const).collect())
            }
            _ => None,
        };
        let each = |op: Compare| match &items {
            Some(items) => items.iter().map(|item| one(op, item.clone())).collect(),
            None => vec![one(op, UNKNOWN_VALUE); ELEMENTS],
        };
        match (all, op) {
            (false, Compare::Eq) if items.is_some() => Selectivity::Disjoint(each(op)),
            (true, Compare::Ne) if items.is_some() => {
                Selectivity::Not(Box::new(Selectivity::Disjoint(each(Compare::Eq))))
            }
            (false, _) => Selectivity::Any(each(op)),
            (true, _) => Selectivity::All(each(op)),
        }
    }

    /// Returns the selectivity of a conjunction. A lower and an upper bound on the same expression
    /// count as one range.
    pub(super) fn conjunction_selectivity<'e>(
        &self,
        list: impl IntoIterator<Item = &'e Expr>,
    ) -> Selectivity {
        let mut parts = Vec::new();
        let mut bounds: Vec<(&Expr, [Option<Selectivity>; 2])> = Vec::new();
        for e in list {
            let Some((of, lower)) = self.bound(e) else {
                parts.push(self.selectivity(e));
                continue;
            };
            let at = bounds
                .iter()
                .position(|(candidate, _)| *candidate == of)
                .unwrap_or_else(|| {
                    bounds.push((of, [None, None]));
                    bounds.len() - 1
                });
            bounds[at].1[usize::from(!lower)] = Some(self.selectivity(e));
        }
        let bounds = bounds.into_iter().filter_map(|(_, sides)| match sides {
            [Some(low), Some(high)] => Some(Selectivity::Range(Box::new((low, high)))),
            [low, high] => low.or(high),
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
