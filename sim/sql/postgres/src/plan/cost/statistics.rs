//! The column statistics that `ANALYZE` collects, and the estimates derived from them (manual, 14.2
//! "Statistics Used by the Planner" and 76.1 "Row Estimation Examples").

use rowlock_model::Value;

use crate::plan::expr::compare::{compare, order};
use crate::plan::expr::{Compare, Comparison};
use crate::plan::types::Type;

/// The maximum number of common values and of histogram buckets (`default_statistics_target`).
const TARGET: usize = 100;

/// The statistics of one column, as in `pg_stats`. They describe all rows, not a sample.
#[derive(Clone, Debug, PartialEq)]
pub struct ColumnStats {
    /// The column's type when it was analyzed.
    pub(super) ty: Type,
    pub(super) null_fraction: f64,
    /// The number of distinct values or, if negative, minus their ratio to the number of rows.
    distinct: f64,
    /// The most common values with their frequencies, most frequent first.
    common: Vec<(Value, f64)>,
    /// Bounds that divide the remaining values into groups of equal size.
    histogram: Vec<Value>,
    /// The correlation between physical order and value order, from -1 to 1.
    pub(super) correlation: f64,
}

impl ColumnStats {
    /// Computes the statistics of a column from its values in physical order. Returns `None` if
    /// there are no values, or if statistics are not modeled for the type.
    pub fn collect<'v>(ty: Type, values: impl Iterator<Item = &'v Value>) -> Option<ColumnStats> {
        let all: Vec<&Value> = values.collect();
        if all.is_empty() || matches!(ty, Type::Array(_) | Type::Json | Type::Jsonb) {
            return None;
        }
        let rows = all.len() as f64;
        let present = all.into_iter().filter(|value| !value.is_null());
        let mut sorted: Vec<(usize, &Value)> = present.enumerate().collect();
        sorted.sort_by(|a, b| order(a.1, b.1, &Comparison::Plain));

        let same =
            |a: &(usize, &Value), b: &(usize, &Value)| order(a.1, b.1, &Comparison::Plain).is_eq();
        let groups: Vec<_> = sorted.chunk_by(same).collect();
        let mut repeated: Vec<usize> = (0..groups.len()).filter(|g| groups[*g].len() > 1).collect();
        repeated.sort_by_key(|g| std::cmp::Reverse(groups[*g].len()));
        repeated.truncate(TARGET);
        let rare = (0..groups.len()).filter(|g| !repeated.contains(g));
        let rare: Vec<&Value> = rare.flat_map(|g| groups[g]).map(|v| v.1).collect();
        let buckets = (groups.len() - repeated.len())
            .saturating_sub(1)
            .min(TARGET);
        let bound = |at: usize| rare[at * (rare.len() - 1) / buckets].clone();

        let distinct = groups.len() as f64;
        Some(ColumnStats {
            ty,
            null_fraction: 1.0 - sorted.len() as f64 / rows,
            // A large number of distinct values is assumed to grow with the table.
            distinct: if distinct > 0.1 * rows {
                -distinct / rows
            } else {
                distinct
            },
            common: repeated
                .iter()
                .map(|g| (groups[*g][0].1.clone(), groups[*g].len() as f64 / rows))
                .collect(),
            histogram: match buckets {
                0 => Vec::new(),
                _ => (0..=buckets).map(bound).collect(),
            },
            correlation: rank_correlation(&sorted),
        })
    }

    /// Estimates the fraction of `rows` rows for which `column op value` holds. `value` is `None`
    /// if it is not known at planning time, in which case only equality has an estimate.
    pub(super) fn selectivity(
        &self,
        op: Compare,
        value: Option<&Value>,
        by: &Comparison,
        rows: f64,
    ) -> Option<f64> {
        let distinct = if self.distinct < 0.0 {
            super::clamp_rows(-self.distinct * rows)
        } else {
            self.distinct.max(1.0)
        };
        let present = 1.0 - self.null_fraction;
        if op == Compare::Ne {
            return Some(present - self.selectivity(Compare::Eq, value, by, rows)?);
        }
        let Some(value) = value else {
            return (op == Compare::Eq).then_some(present / distinct);
        };
        if value.is_null() {
            return Some(0.0);
        }
        let holds = |candidate: &Value| compare(op, candidate, value, by) == Some(true);
        let matching = self.common.iter().filter(|(common, _)| holds(common));
        let matching: f64 = matching.map(|(_, frequency)| frequency).sum();
        let rare = present - self.common.iter().map(|(_, f)| f).sum::<f64>();
        if op == Compare::Eq {
            let average = rare / (distinct - self.common.len() as f64).max(1.0);
            let least_common = self.common.last().map_or(1.0, |(_, frequency)| *frequency);
            return Some(if matching > 0.0 {
                matching
            } else {
                average.min(least_common)
            });
        }
        let fraction = match self.histogram.len() {
            0 => 0.5,
            // The value is assumed to lie in the middle of its bucket.
            bounds => {
                let count = self.histogram.iter().filter(|bound| holds(bound)).count();
                ((count as f64 - 0.5) / (bounds - 1) as f64).clamp(0.0, 1.0)
            }
        };
        Some(matching + fraction * rare)
    }
}

/// Returns the correlation between the positions of values and their ranks in `sorted`.
fn rank_correlation(sorted: &[(usize, &Value)]) -> f64 {
    if sorted.len() < 2 {
        return 0.0;
    }
    let count = sorted.len() as f64;
    let ranks = sorted.iter().enumerate();
    let products: f64 = ranks.map(|(rank, v)| rank as f64 * v.0 as f64).sum();
    let sum = (count - 1.0) * count / 2.0;
    let squares = (count - 1.0) * count * (2.0 * count - 1.0) / 6.0;
    (count * products - sum * sum) / (count * squares - sum * sum)
}
