//! Executes grouping and aggregate functions.

use std::cmp::Ordering;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Dialect, Value};
use rust_decimal::Decimal;

use super::Executor;
use super::join::ReadRequest;
use super::select::compare_key;
use crate::errors;
use crate::exec::eval::{Frame, eval, eval_predicate};
use crate::exec::storage::{AccessPlan, Stop, Storage};
use crate::functions::size::reserve_sqlite_value;
use crate::limits;
use crate::plan::expr::{Aggregate, AggregateKind, Arithmetic};
use crate::plan::query::{Grouping, Representative, SortBy};
use crate::value::{
    as_decimal, as_float, compare, mysql_text, parse_numeric_prefix, round_decimal, sqlite_text,
};

/// The input that one row contributes to an aggregate.
#[derive(Clone, Debug)]
pub(super) struct AggregateInput {
    args: Vec<Value>,
    order: Vec<Value>,
}

/// The approximate memory of one [`AggregateInput`] with its values, in bytes.
const INPUT_BYTES: usize = 2 * size_of::<AggregateInput>();

/// A group being accumulated.
#[derive(Clone)]
struct Group {
    keys: Vec<Value>,
    /// The number of leading keys that define the group. `WITH ROLLUP` aggregates over the rest.
    level: usize,
    /// The input rows of each aggregate.
    inputs: Vec<Vec<AggregateInput>>,
    /// The values of the nonaggregated columns, for each row of the group.
    bare_values: Vec<Vec<Value>>,
    /// For [`Representative::MinMax`], the position in `bare_values` of each of its inputs.
    input_rows: Vec<usize>,
}

impl<'e, S: Storage> Executor<'e, S> {
    /// Groups the rows of a source. Returns each group as its keys followed by its aggregate
    /// values.
    pub(super) fn groups(
        &mut self,
        grouping: &Grouping,
        request: &ReadRequest<'_>,
        choice: &AccessPlan,
        outer: Option<&Frame<'_>>,
    ) -> Result<Vec<Vec<Value>>, Stop> {
        let new_group = |keys| Group {
            keys,
            level: grouping.keys.len(),
            inputs: vec![Vec::new(); grouping.aggregates.len()],
            bare_values: Vec::new(),
            input_rows: Vec::new(),
        };
        let mut groups: Vec<Group> = Vec::new();
        if !grouping.has_group_by {
            groups.push(new_group(Vec::new()));
        }
        // The rows arrive sorted for the only aggregate, so the first one has its value.
        let first_only = !request.order.is_empty() && choice.sorted;
        self.join(request, choice, outer, &mut |executor, current| {
            let frame = Frame {
                with: request.with,
                ..Frame::from_rows(&current.tuples, outer)
            };
            let mut keys = Vec::new();
            for (key, _) in &grouping.keys {
                keys.push(eval(key, &frame, executor)?);
            }
            let same = |group: &Group| {
                let pairs = group.keys.iter().zip(&keys);
                pairs
                    .zip(&grouping.keys)
                    .all(|((a, b), (_, by))| compare(*by, a, b) == Ordering::Equal)
            };
            let index = limits::position(&groups, same)?.unwrap_or_else(|| {
                groups.push(new_group(keys.clone()));
                groups.len() - 1
            });
            let mut bare_values = Vec::new();
            for (i, aggregate) in grouping.aggregates.iter().enumerate() {
                if aggregate.kind == AggregateKind::First {
                    bare_values.push(eval(&aggregate.args[0], &frame, executor)?);
                    continue;
                }
                bare_values.push(Value::Null);
                if let Some(sample) = executor.aggregate_input(aggregate, &frame)? {
                    let group = &mut groups[index];
                    group.inputs[i].push(sample);
                    if grouping.representative == Representative::MinMax(i) {
                        group.input_rows.push(group.bare_values.len());
                    }
                }
            }
            groups[index].bare_values.push(bare_values);
            Ok(!first_only || groups[index].inputs[0].is_empty())
        })?;
        if self.dialect != Dialect::MySql || grouping.rollup {
            // SQLite and MariaDB group by sorting. MySQL keeps groups in order of first appearance,
            // except with ROLLUP.
            interrupt::sort_by(&mut groups, &|a, b| {
                let pairs = a.keys.iter().zip(&b.keys).zip(&grouping.keys);
                pairs
                    .map(|((a, b), (_, by))| compare(*by, a, b))
                    .find(|ordering| *ordering != Ordering::Equal)
                    .unwrap_or(Ordering::Equal)
            })?;
        }
        if grouping.rollup {
            groups = add_rollup_groups(groups, grouping, self.dialect)?;
        }
        groups
            .into_iter()
            .map(|group| Ok(self.finalize_group(group, grouping)?))
            .collect()
    }

    /// Evaluates an aggregate's input for one row. Returns `None` if the aggregate ignores the row.
    pub(super) fn aggregate_input(
        &mut self,
        aggregate: &Aggregate,
        frame: &Frame<'_>,
    ) -> Result<Option<AggregateInput>, Stop> {
        if let Some(filter) = &aggregate.filter
            && !eval_predicate(filter, frame, self)?
        {
            return Ok(None);
        }
        let args = self.values(&aggregate.args, frame)?;
        let counted = match aggregate.kind {
            AggregateKind::Count => args.iter().all(|arg| !arg.is_null()),
            _ => args.first().is_some_and(|arg| !arg.is_null()),
        };
        if !counted {
            return Ok(None);
        }
        let mut order = Vec::new();
        for key in &aggregate.order {
            if let SortBy::Expr(by) = &key.by {
                order.push(eval(by, frame, self)?);
            }
        }
        Ok(Some(AggregateInput { args, order }))
    }

    fn finalize_group(&self, group: Group, grouping: &Grouping) -> Result<Vec<Value>, DbError> {
        let mut values = group.keys;
        let mut results: Vec<Value> = Vec::new();
        for (i, aggregate) in grouping.aggregates.iter().enumerate() {
            interrupt::reserve(group.inputs[i].len() * INPUT_BYTES)?;
            results.push(self.aggregate(aggregate, group.inputs[i].clone())?);
        }
        let row = match grouping.representative {
            Representative::First => group.bare_values.first(),
            Representative::MinMax(i) => {
                let aggregate = &grouping.aggregates[i];
                let at = group.inputs[i]
                    .iter()
                    .position(|s| compare(aggregate.by, &s.args[0], &results[i]).is_eq());
                // Rows with a NULL value have no aggregate input; they matter only if all values
                // are NULL.
                match at {
                    Some(at) => group.input_rows.get(at).map(|row| &group.bare_values[*row]),
                    None if aggregate.filter.is_some() => group.bare_values.first(),
                    None => group.bare_values.last(),
                }
            }
        };
        for (i, aggregate) in grouping.aggregates.iter().enumerate() {
            if aggregate.kind == AggregateKind::Grouping {
                let bits = aggregate.args.iter().fold(0, |bits, arg| {
                    let key = grouping.keys.iter().position(|(key, _)| key == arg);
                    (bits << 1) | i64::from(key.is_some_and(|key| key >= group.level))
                });
                results[i] = Value::Int(bits);
            }
            if aggregate.kind == AggregateKind::First {
                results[i] = row.map_or(Value::Null, |row| row[i].clone());
            }
        }
        values.extend(results);
        Ok(values)
    }

    /// Computes an aggregate over its inputs.
    pub(super) fn aggregate(
        &self,
        aggregate: &Aggregate,
        mut inputs: Vec<AggregateInput>,
    ) -> Result<Value, DbError> {
        limits::work(inputs.len())?;
        if aggregate.distinct {
            inputs = limits::distinct(inputs, |one, other| {
                let mut pairs = one.args.iter().zip(&other.args);
                pairs.all(|(a, b)| compare(aggregate.by, a, b).is_eq())
            })?;
        }
        if !aggregate.order.is_empty() {
            interrupt::sort_by(&mut inputs, &|a, b| {
                let keys = aggregate.order.iter().zip(a.order.iter().zip(&b.order));
                keys.map(|(key, (a, b))| compare_key(key, a, b))
                    .find(|ordering| *ordering != Ordering::Equal)
                    .unwrap_or(Ordering::Equal)
            })?;
        }
        let first = |sample: &AggregateInput| sample.args[0].clone();
        Ok(match aggregate.kind {
            AggregateKind::Count => Value::Int(inputs.len() as i64),
            AggregateKind::Total => {
                Value::Float(inputs.iter().fold(0.0, |sum, s| sum + as_float(&s.args[0])))
            }
            AggregateKind::Sum => self.sum(aggregate.arithmetic, &inputs)?,
            AggregateKind::Avg => average(aggregate.arithmetic, &inputs)?,
            AggregateKind::Variance {
                sample,
                stddev: root,
            } => {
                let variance = variance(&inputs, sample);
                variance.map_or(Value::Null, |v| {
                    Value::Float(if root { v.sqrt() } else { v })
                })
            }
            AggregateKind::Min => min_or_max(&inputs, aggregate, Ordering::Less),
            AggregateKind::Max => min_or_max(&inputs, aggregate, Ordering::Greater),
            AggregateKind::First => inputs.first().map_or(Value::Null, first),
            // The value depends on the group, not on its rows, and is filled in later.
            AggregateKind::Grouping => Value::Null,
            AggregateKind::GroupConcat => self.concat(&inputs)?,
        })
    }

    fn sum(&self, arithmetic: Arithmetic, inputs: &[AggregateInput]) -> Result<Value, DbError> {
        if inputs.is_empty() {
            return Ok(Value::Null);
        }
        let values = inputs.iter().map(|sample| &sample.args[0]);
        Ok(match arithmetic {
            Arithmetic::Dynamic => {
                let ints: Option<i64> = values.clone().try_fold(0_i64, |sum, value| match value {
                    Value::Int(i) => sum.checked_add(*i),
                    // Text that is a valid integer counts as an integer.
                    Value::Text(text) => match parse_numeric_prefix(text) {
                        (Value::Int(i), true) => sum.checked_add(i),
                        _ => None,
                    },
                    _ => None,
                });
                match ints {
                    Some(sum) => Value::Int(sum),
                    None => Value::Float(values.map(as_float).sum()),
                }
            }
            Arithmetic::Double => Value::Float(values.map(as_float).sum()),
            Arithmetic::Decimal { scale } => {
                let sum = exact_sum(values)?;
                Value::Decimal(round_decimal(sum, scale))
            }
            Arithmetic::Int | Arithmetic::Unsigned => {
                let sum = exact_sum(values)?;
                Value::Decimal(round_decimal(sum, 0))
            }
        })
    }

    fn concat(&self, inputs: &[AggregateInput]) -> Result<Value, DbError> {
        let text = |value: &Value| match self.dialect {
            Dialect::Sqlite => sqlite_text(value),
            _ => mysql_text(value),
        };
        let limit = self.storage.eval_settings().group_concat_limit;
        let mut out = String::new();
        for (i, sample) in inputs.iter().enumerate() {
            if limit.is_some_and(|limit| out.len() > limit) {
                break;
            }
            let added: usize = sample.args.iter().map(limits::byte_length).sum();
            match self.dialect {
                Dialect::Sqlite => reserve_sqlite_value(out.len() + added)?,
                _ => interrupt::reserve(out.len() + 2 * added)?,
            }
            if i > 0
                && let Some(separator) = sample.args.get(1)
            {
                out.push_str(&text(separator));
            }
            out.push_str(&text(&sample.args[0]));
        }
        if let Some(limit) = limit {
            out.truncate(limits::char_prefix(&out, limit).len());
        }
        Ok(if inputs.is_empty() {
            Value::Null
        } else {
            Value::text(out)
        })
    }
}

/// Implements `WITH ROLLUP`: adds a super-aggregate group after each run of groups with a common
/// key prefix.
fn add_rollup_groups(
    groups: Vec<Group>,
    grouping: &Grouping,
    dialect: Dialect,
) -> Result<Vec<Group>, DbError> {
    let count = grouping.keys.len();
    let mut all = Vec::new();
    // For each key prefix length, the rows accumulated since that prefix last changed.
    let mut open: Vec<Option<Group>> = vec![None; count];
    let same = |a: &Group, b: &Group, level: usize| {
        let pairs = a.keys.iter().zip(&b.keys).zip(&grouping.keys);
        pairs
            .take(level)
            .all(|((a, b), (_, by))| compare(*by, a, b).is_eq())
    };
    for group in groups {
        for level in (0..count).rev() {
            if open[level]
                .as_ref()
                .is_some_and(|sum| !same(sum, &group, level))
            {
                all.extend(open[level].take());
            }
        }
        for (level, sum) in open.iter_mut().enumerate() {
            limits::work(count)?;
            interrupt::reserve(group.bare_values.len() * (1 + group.inputs.len()) * INPUT_BYTES)?;
            match sum {
                Some(sum) => {
                    for (inputs, more) in sum.inputs.iter_mut().zip(&group.inputs) {
                        inputs.extend(more.iter().cloned());
                    }
                    sum.bare_values.extend(group.bare_values.iter().cloned());
                }
                None => {
                    let mut keys = group.keys.clone();
                    keys[level..].fill(Value::Null);
                    *sum = Some(Group {
                        keys,
                        level,
                        ..group.clone()
                    });
                }
            }
        }
        all.push(group);
    }
    for level in (0..count).rev() {
        all.extend(open[level].take());
    }
    if all.is_empty() && dialect == Dialect::MySql {
        // MySQL returns the grand total even for empty input.
        all.push(Group {
            keys: vec![Value::Null; count],
            level: 0,
            inputs: vec![Vec::new(); grouping.aggregates.len()],
            bare_values: Vec::new(),
            input_rows: Vec::new(),
        });
    }
    Ok(all)
}

fn average(arithmetic: Arithmetic, inputs: &[AggregateInput]) -> Result<Value, DbError> {
    if inputs.is_empty() {
        return Ok(Value::Null);
    }
    let values = inputs.iter().map(|sample| &sample.args[0]);
    Ok(match arithmetic {
        Arithmetic::Decimal { scale } => {
            let sum = exact_sum(values)?;
            Value::Decimal(round_decimal(sum / Decimal::from(inputs.len()), scale))
        }
        _ => Value::Float(values.map(as_float).sum::<f64>() / inputs.len() as f64),
    })
}

/// Computes the variance with Welford's algorithm, as the servers do.
fn variance(inputs: &[AggregateInput], of_sample: bool) -> Option<f64> {
    let mut count = 0.0;
    let mut mean = 0.0;
    let mut squares = 0.0;
    for sample in inputs {
        let value = as_float(&sample.args[0]);
        count += 1.0;
        let before = mean;
        mean += (value - before) / count;
        squares += (value - before) * (value - mean);
    }
    let divisor = count - f64::from(u8::from(of_sample));
    (divisor > 0.0).then(|| squares / divisor)
}

fn min_or_max(inputs: &[AggregateInput], aggregate: &Aggregate, direction: Ordering) -> Value {
    let mut best: Option<&Value> = None;
    for sample in inputs {
        let value = &sample.args[0];
        if best.is_none_or(|best| compare(aggregate.by, value, best) == direction) {
            best = Some(value);
        }
    }
    best.cloned().unwrap_or(Value::Null)
}

fn exact_sum<'v>(values: impl Iterator<Item = &'v Value>) -> Result<Decimal, DbError> {
    let sum = values
        .map(as_decimal)
        .try_fold(Decimal::ZERO, Decimal::checked_add);
    sum.ok_or_else(errors::number_too_large)
}
