//! Executes `GROUP BY`, aggregates and window functions.

use std::collections::BTreeMap;
use std::ops::Range;

use rowlock_engine::interrupt;
use rowlock_model::{DbError, Value};
use rowlock_sql_postgres::plan::catalog::Table;
use rowlock_sql_postgres::plan::expr::{
    self, Accumulator, Aggregate, AggregateFunction, Expr, FrameBound, Window, WindowFunction,
};
use rowlock_sql_postgres::plan::query::{Access, Grouping, RangeKind, Select};

use super::bound::{BoundRow, OuterScope};
use super::order::{GroupKey, RowComparator};
use super::quicksort::quicksort;
use super::window_frame::{Partition, check_offset};
use super::{Exec, Flow, Stop};
use crate::RelId;

/// An intermediate row between the source and the target list.
struct IntermediateRow {
    bound: Vec<BoundRow>,
    group: Vec<Value>,
    windows: Vec<Value>,
}

/// The running state of one aggregate.
struct AggregateState {
    accumulator: Accumulator,
    /// The rows buffered for an `ORDER BY` inside the call, as sort keys and arguments.
    buffered: Vec<(Vec<Value>, Vec<Value>)>,
}

/// Returns the index that has the result of `min` or `max` at one end, and whether it must be
/// scanned backward.
fn min_max_index(table: &Table, aggregate: &Aggregate) -> Option<(RelId, bool)> {
    let wants_least = match aggregate.function {
        AggregateFunction::Min => true,
        AggregateFunction::Max => false,
        _ => return None,
    };
    let (
        [
            Expr::Column {
                level: 0, column, ..
            },
        ],
        None,
    ) = (&aggregate.args[..], &aggregate.filter)
    else {
        return None;
    };
    let leads = |index: &&rowlock_sql_postgres::plan::catalog::Index| {
        index.predicate.is_none()
            && index.is_valid
            && index.is_ordered()
            && index.keys.first().and_then(|key| key.column) == Some(*column as usize)
    };
    let index = table.indexes.iter().find(leads)?;
    Some((index.id, wants_least == index.keys[0].descending))
}

/// Returns the key of a group, given a row that starts with the values of the grouping's keys.
fn group_key(row: &[Value], grouping: &Grouping) -> GroupKey {
    let mut key = GroupKey::of(row, grouping.key_types.iter().copied());
    let dependent = &row[grouping.key_types.len()..grouping.keys.len()];
    key.0.extend_from_slice(dependent);
    key
}

/// Returns whether an aggregate concatenates its input in the order in which it arrives.
fn depends_on_input_order(aggregate: &Aggregate) -> bool {
    use AggregateFunction::{ArrayAgg, JsonAgg, JsonObjectAgg, StringAgg};
    aggregate.sort.is_empty()
        && matches!(
            aggregate.function,
            StringAgg | ArrayAgg | JsonAgg { .. } | JsonObjectAgg { .. }
        )
}

impl Exec<'_> {
    /// Evaluates the targets for every group (or every row, without grouping) of a select that
    /// cannot be streamed. `unsorted` is given if the groups stay in the order in which they are
    /// computed, and tells whether that order has an effect.
    pub(super) fn grouped_rows(
        &mut self,
        select: &Select,
        outer: OuterScope<'_>,
        unsorted: Option<bool>,
    ) -> Result<Vec<Vec<Value>>, Stop> {
        let mut lines = match &select.grouping {
            Some(grouping) => {
                let mut groups = self.groups(select, grouping, outer)?;
                if let Some(order_matters) = unsorted {
                    let key = |line: &IntermediateRow| group_key(&line.group, grouping);
                    self.order_groups(&mut groups, key, order_matters);
                }
                groups
            }
            None => {
                let mut lines = Vec::new();
                self.ignores_order = select.windows.is_empty();
                self.source(&select.source, outer, None, &mut |_, bound| {
                    lines.push(IntermediateRow {
                        bound: bound.to_vec(),
                        group: Vec::new(),
                        windows: Vec::new(),
                    });
                    Ok(Flow::Continue)
                })?;
                lines
            }
        };
        for window in &select.windows {
            self.window_values(window, &mut lines, outer)?;
        }
        let mut rows = Vec::with_capacity(lines.len());
        for line in &lines {
            rows.push(self.eval_on_intermediate(&select.targets, line, outer)?);
        }
        Ok(rows)
    }

    fn eval_on_intermediate(
        &mut self,
        exprs: &[expr::Expr],
        line: &IntermediateRow,
        outer: OuterScope<'_>,
    ) -> Result<Vec<Value>, Stop> {
        interrupt::reserve(exprs.len() * size_of::<Value>())?;
        self.bind_addresses(&line.bound);
        outer.with_group_scope(&line.bound, &line.group, &line.windows, |scope| {
            exprs
                .iter()
                .map(|e| Ok(expr::eval(e, scope, self)?.into_owned()))
                .collect()
        })
    }

    /// SERIALIZABLE: the server computes `min` and `max` of an index's leading column from one end
    /// of the index and reads no other rows. Records those reads and returns whether it did, in
    /// which case the simulator's full scan must not be recorded.
    fn record_min_max_reads(
        &mut self,
        select: &Select,
        grouping: &Grouping,
        outer: OuterScope<'_>,
    ) -> Result<bool, Stop> {
        let ([entry], false) = (&select.source.range[..], grouping.explicit) else {
            return Ok(false);
        };
        let RangeKind::Table(table) = &entry.kind else {
            return Ok(false);
        };
        if !self.is_serializable()
            || entry.access != Access::Sequential
            || self.avoids_indexes(table)
        {
            return Ok(false);
        }
        let mut ends = Vec::new();
        for aggregate in &grouping.aggregates {
            match min_max_index(table, aggregate) {
                Some(end) => ends.push(end),
                None => return Ok(false),
            }
        }
        for ((index, backward), aggregate) in ends.iter().zip(&grouping.aggregates) {
            let mut extreme = BoundRow::default();
            let entries = self.store.index_scan(*index, *backward);
            let mut found = Vec::new();
            for entry in entries.iter().filter(|entry| !entry.key[0].is_null()) {
                found.push(entry.version);
                if !self
                    .store
                    .visible(self.session, &self.snapshot, entry.version)
                {
                    continue;
                }
                let bound = [self.bind(entry.version)];
                if self.all_hold(&select.source.filter, &bound, outer)? {
                    [extreme] = bound;
                    break;
                }
            }
            self.note_index_read(table);
            self.record_index_end_scan(*index, &found)?;
            self.trace_extreme(&select.source, aggregate, extreme, outer);
        }
        Ok(!ends.is_empty())
    }

    /// Computes the groups, in the order of their first rows.
    fn groups(
        &mut self,
        select: &Select,
        grouping: &Grouping,
        outer: OuterScope<'_>,
    ) -> Result<Vec<IntermediateRow>, Stop> {
        let mut index: BTreeMap<GroupKey, usize> = BTreeMap::new();
        let mut groups: Vec<(Vec<Value>, Vec<AggregateState>)> = Vec::new();
        if !grouping.explicit {
            groups.push((Vec::new(), initial_states(&grouping.aggregates)));
        }
        let recorded_elsewhere = self.record_min_max_reads(select, grouping, outer)?;
        let before = std::mem::replace(&mut self.reads_recorded_elsewhere, recorded_elsewhere);
        self.ignores_order = !grouping.aggregates.iter().any(depends_on_input_order);
        self.source(&select.source, outer, None, &mut |exec, bound| {
            let group_index = if grouping.explicit {
                let key = exec.project(&grouping.keys, bound, outer)?;
                let next = groups.len();
                let group_index = *index.entry(group_key(&key, grouping)).or_insert(next);
                if group_index == next {
                    groups.push((key, initial_states(&grouping.aggregates)));
                }
                group_index
            } else {
                0
            };
            for (aggregate, running) in grouping.aggregates.iter().zip(&mut groups[group_index].1) {
                exec.accumulate(aggregate, running, bound, outer)?;
            }
            Ok(Flow::Continue)
        })?;
        self.reads_recorded_elsewhere = before;
        let mut lines = Vec::with_capacity(groups.len());
        for (mut group, running) in groups {
            interrupt::check()?;
            for (aggregate, running) in grouping.aggregates.iter().zip(running) {
                group.push(self.finish_aggregate(aggregate, running)?);
            }
            let line = IntermediateRow {
                bound: Vec::new(),
                group,
                windows: Vec::new(),
            };
            if let Some(having) = &grouping.having {
                let passes = outer.with_group_scope(&[], &line.group, &[], |scope| {
                    expr::test(having, scope, self)
                })?;
                if passes != Some(true) {
                    continue;
                }
            }
            lines.push(line);
        }
        Ok(lines)
    }

    fn accumulate(
        &mut self,
        aggregate: &Aggregate,
        running: &mut AggregateState,
        bound: &[BoundRow],
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        if let Some(filter) = &aggregate.filter {
            let passes = outer.with_scope(bound, |scope| expr::test(filter, scope, self))?;
            if passes != Some(true) {
                return Ok(());
            }
        }
        let args = self.project(&aggregate.args, bound, outer)?;
        if aggregate.sort.is_empty() {
            running.accumulator.add(aggregate, &args)?;
        } else {
            let keys = self.project(&aggregate.order, bound, outer)?;
            running.buffered.push((keys, args));
        }
        Ok(())
    }

    fn finish_aggregate(
        &mut self,
        aggregate: &Aggregate,
        mut running: AggregateState,
    ) -> Result<Value, Stop> {
        if !aggregate.sort.is_empty() {
            let order = self.order(&aggregate.sort);
            interrupt::sort_by(&mut running.buffered, &|a, b| order.compare(&a.0, &b.0))?;
            for (_, args) in &running.buffered {
                running.accumulator.add(aggregate, args)?;
            }
        }
        Ok(running.accumulator.finish(aggregate)?)
    }

    /// Appends the value of one window function to every row. The rows end up in window order, as
    /// after the server's sort.
    fn window_values(
        &mut self,
        window: &Window,
        lines: &mut Vec<IntermediateRow>,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        let partition: Vec<expr::Expr> = window.partition.iter().map(|(e, _)| e.clone()).collect();
        let mut keyed = Vec::with_capacity(lines.len());
        for line in std::mem::take(lines) {
            let partition = self.eval_on_intermediate(&partition, &line, outer)?;
            let partition = GroupKey::of(&partition, window.partition.iter().map(|(_, ty)| *ty));
            let keys = self.eval_on_intermediate(&window.order, &line, outer)?;
            keyed.push((partition, keys, line));
        }
        let order = self.order(&window.sort);
        quicksort(&mut keyed, &|a, b| {
            a.0.cmp(&b.0).then_with(|| order.compare(&a.1, &b.1))
        })?;
        let mut from = 0;
        while from < keyed.len() {
            let to = from
                + keyed[from..]
                    .iter()
                    .take_while(|k| k.0 == keyed[from].0)
                    .count();
            self.window_partition(window, &mut keyed[from..to], &order, outer)?;
            from = to;
        }
        lines.extend(keyed.into_iter().map(|(_, _, line)| line));
        Ok(())
    }

    fn window_partition(
        &mut self,
        window: &Window,
        rows: &mut [(GroupKey, Vec<Value>, IntermediateRow)],
        order: &RowComparator,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        let arguments: Vec<expr::Expr> = window.function.arguments().into_iter().cloned().collect();
        let mut inputs = Vec::with_capacity(rows.len());
        for row in rows.iter() {
            inputs.push(self.eval_on_intermediate(&arguments, &row.2, outer)?);
        }
        let mut offsets = [Value::Null, Value::Null];
        for (at, bound) in [&window.frame.start, &window.frame.end]
            .into_iter()
            .enumerate()
        {
            if let FrameBound::Offset { offset, .. } = bound {
                offsets[at] = expr::eval(offset, &outer.scope(), self)?.into_owned();
                check_offset(&offsets[at], window.frame.unit, at == 1)?;
            }
        }
        let partition = Partition::new(window, rows.iter().map(|row| &row.1[..]).collect(), order);
        let mut values = Vec::with_capacity(rows.len());
        // The aggregate over the previous frame, which is extended if the next one has the same start.
        let mut running: Option<(Range<usize>, Accumulator)> = None;
        for (group, peers) in partition.peers.iter().enumerate() {
            for i in peers.clone() {
                let frame = partition.frame(i, group, &offsets)?;
                let value = match &window.function {
                    WindowFunction::RowNumber => Value::Int(i as i64 + 1),
                    WindowFunction::Rank => Value::Int(peers.start as i64 + 1),
                    WindowFunction::DenseRank => Value::Int(group as i64 + 1),
                    WindowFunction::Aggregate(aggregate) => {
                        let (from, mut state) = match running.take() {
                            Some((seen, state))
                                if seen.start == frame.start && seen.end <= frame.end =>
                            {
                                (seen.end, state)
                            }
                            _ => (frame.start, Accumulator::new(aggregate)),
                        };
                        for row in &rows[from..frame.end] {
                            self.accumulate_in_window(aggregate, &mut state, &row.2, outer)?;
                        }
                        running.insert((frame, state)).1.clone().finish(aggregate)?
                    }
                    other => positional(other, &inputs, i, peers, frame)?,
                };
                interrupt::reserve(interrupt::size_of_value(&value))?;
                values.push(value);
            }
        }
        for (row, value) in rows.iter_mut().zip(values) {
            row.2.windows.push(value);
        }
        Ok(())
    }

    fn accumulate_in_window(
        &mut self,
        aggregate: &Aggregate,
        state: &mut Accumulator,
        row: &IntermediateRow,
        outer: OuterScope<'_>,
    ) -> Result<(), Stop> {
        if let Some(filter) = &aggregate.filter {
            let passes = outer.with_group_scope(&row.bound, &row.group, &row.windows, |scope| {
                expr::test(filter, scope, self)
            })?;
            if passes != Some(true) {
                return Ok(());
            }
        }
        let args = self.eval_on_intermediate(&aggregate.args, row, outer)?;
        Ok(state.add(aggregate, &args)?)
    }
}

/// Computes a window function that depends on other rows of the partition or on the position `i` of
/// the row. `inputs` holds the arguments of each row.
fn positional(
    function: &WindowFunction,
    inputs: &[Vec<Value>],
    i: usize,
    peers: &Range<usize>,
    mut frame: Range<usize>,
) -> Result<Value, DbError> {
    let count = inputs.len();
    let of = |row: usize| inputs[row][0].clone();
    Ok(match function {
        WindowFunction::PercentRank if count <= 1 => Value::Float(0.0),
        WindowFunction::PercentRank => Value::Float(peers.start as f64 / (count - 1) as f64),
        WindowFunction::CumeDist => Value::Float(peers.end as f64 / count as f64),
        WindowFunction::Ntile(_) => ntile(&inputs[0][0], i, count)?,
        WindowFunction::FirstValue(_) => frame.next().map_or(Value::Null, of),
        WindowFunction::LastValue(_) => frame.next_back().map_or(Value::Null, of),
        WindowFunction::NthValue(..) => match inputs[i][1].as_int() {
            None => Value::Null,
            Some(n) if n < 1 => {
                let message = "argument of nth_value must be greater than zero";
                return Err(DbError::postgres("22016", message));
            }
            Some(n) => frame.nth(n as usize - 1).map_or(Value::Null, of),
        },
        WindowFunction::LeadLag { backward: back, .. } => {
            let Some(offset) = inputs[i][1].as_int() else {
                return Ok(Value::Null);
            };
            let offset = if *back { -offset } else { offset };
            let there = usize::try_from(i as i64 + offset).ok();
            match there.filter(|row| *row < count) {
                Some(row) => of(row),
                None => inputs[i][2].clone(),
            }
        }
        other => panic!("{other:?} is computed elsewhere"),
    })
}

/// Computes `ntile(n)`. If the rows do not divide evenly, the first buckets have one more row.
fn ntile(groups: &Value, i: usize, count: usize) -> Result<Value, DbError> {
    let Some(groups) = groups.as_int() else {
        return Ok(Value::Null);
    };
    if groups < 1 {
        let message = "argument of ntile must be greater than zero";
        return Err(DbError::postgres("22014", message));
    }
    let i = i as i64;
    let count = count as i64;
    let size = count / groups;
    let larger = count % groups;
    let in_larger = larger * (size + 1);
    Ok(Value::Int(if i < in_larger {
        i / (size + 1) + 1
    } else {
        larger + (i - in_larger) / size.max(1) + 1
    }))
}

fn initial_states(aggregates: &[Aggregate]) -> Vec<AggregateState> {
    aggregates
        .iter()
        .map(|aggregate| AggregateState {
            accumulator: Accumulator::new(aggregate),
            buffered: Vec::new(),
        })
        .collect()
}
