//! Executes joins as nested loops over the entries of a source.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::{Row, Value};

use super::Executor;
use crate::exec::eval::{Frame, Tuple, eval, eval_predicate};
use crate::exec::storage::{
    AccessPlan, JoinMethod, Purpose, Scan, SourcePlan, Stop, Storage, StoredRow,
};
use crate::limits;
use crate::plan::expr::Expr;
use crate::plan::query::{Cte, From, Join, KeyOp, RangeKind, SortKey, Source, SubqueryKind};

/// The current row of every entry.
#[derive(Clone, Debug)]
pub(super) struct CurrentRows<R> {
    /// The rows as seen by expressions.
    pub(super) tuples: Vec<Option<Tuple>>,
    /// The rows as returned by the engine, for stored tables only.
    pub(super) stored: Vec<Option<StoredRow<R>>>,
    /// For each outer join, whether the current outer row has a match.
    matched: Vec<bool>,
}

/// A request to read a source.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadRequest<'p> {
    pub(super) source: &'p Source,
    pub(super) purposes: &'p [Purpose],
    pub(super) order: &'p [SortKey],
    pub(super) limit: Option<u64>,
    pub(super) with: &'p [Cte],
    /// See [`SourcePlan::exposes_row_order`].
    pub(super) exposes_row_order: bool,
}

impl ReadRequest<'_> {
    /// Returns whether the request reads one row by a unique key, and has no order or limit.
    fn is_lookup(&self) -> bool {
        matches!(&self.source.range[..], [entry] if entry.has_constant_unique_key())
            && self.order.is_empty()
            && self.limit.is_none()
    }
}

/// One step of the nested loops.
#[derive(Debug)]
enum JoinStep<'p> {
    /// Predicates that need no rows, evaluated before anything is read.
    Filter(Vec<&'p Expr>),
    /// Scans an entry and continues with each row that satisfies the predicates.
    Scan(usize, Vec<&'p Expr>),
    /// Starts the inner side of an outer join: the join's number, the index of its end step, and
    /// its entries.
    OuterBegin(usize, usize, u64),
    /// Ends the inner side of an outer join: the join's number, and the `WHERE` predicates on it.
    OuterEnd(usize, Vec<&'p Expr>),
}

/// The callback for each joined row. Returning `false` stops the join.
pub(super) type Sink<'s, 'e, S> = dyn FnMut(&mut Executor<'e, S>, &mut CurrentRows<<S as Storage>::RowId>) -> Result<bool, Stop>
    + 's;

impl<'e, S: Storage> Executor<'e, S> {
    /// Asks the engine to choose the join order and access paths for a source.
    pub(super) fn choose(
        &mut self,
        request: &ReadRequest<'_>,
        outer: Option<&Frame<'_>>,
    ) -> Result<AccessPlan, Stop> {
        let mut constants = Vec::new();
        let frame = Frame::empty(outer);
        for entry in &request.source.range {
            let mut values = Vec::new();
            for condition in &entry.conditions {
                values.push(if condition.constant {
                    let operands = self.values(&condition.operands, &frame)?;
                    Some(self.stored_bounds(entry, condition, operands)?)
                } else {
                    None
                });
            }
            constants.push(values);
        }
        self.storage.choose(&SourcePlan {
            source: request.source,
            purposes: request.purposes,
            constants: &constants,
            order: request.order,
            limit: request.limit,
            with: request.with,
            exposes_row_order: request.exposes_row_order,
            read_context: self.read_context,
        })
    }

    pub(super) fn values(&mut self, exprs: &[Expr], frame: &Frame<'_>) -> Result<Vec<Value>, Stop> {
        exprs.iter().map(|expr| eval(expr, frame, self)).collect()
    }

    /// Calls `sink` with every joined row that satisfies the predicates, until it returns `false`.
    pub(super) fn join(
        &mut self,
        request: &ReadRequest<'_>,
        choice: &AccessPlan,
        outer: Option<&Frame<'_>>,
        sink: &mut Sink<'_, 'e, S>,
    ) -> Result<(), Stop> {
        if choice.impossible {
            return Ok(());
        }
        let count = request.source.range.len();
        let mut steps = vec![JoinStep::Filter(Vec::new())];
        let mut nests = 0;
        if let Some(from) = &request.source.from {
            let mut conjuncts = Vec::new();
            plan_steps(from, choice, &mut steps, &mut conjuncts, &mut nests);
            for (expr, uses) in conjuncts {
                attach(&mut steps, 0, expr, uses);
            }
        }
        for (at, conjunct) in request.source.filter.iter().enumerate() {
            let probe = match choice.method {
                JoinMethod::SubqueryPerRow => probe_for(request.source, at),
                JoinMethod::NestedLoop | JoinMethod::Buffered => None,
            };
            let is_deferred = conjunct.has_subquery
                && matches!(request.purposes, [Purpose::Update | Purpose::Delete])
                && self
                    .storage
                    .defers_subquery_of_write(&conjunct.expr, request.is_lookup());
            let uses = conjunct.uses | u64::from(is_deferred);
            attach(&mut steps, 0, probe.unwrap_or(&conjunct.expr), uses);
        }
        let mut current = CurrentRows {
            tuples: vec![None; count],
            stored: (0..count).map(|_| None).collect(),
            matched: vec![false; nests],
        };
        let context = JoinContext {
            request,
            choice,
            outer,
            steps: &steps,
        };
        self.step(&context, 0, &mut current, sink).map(|_| ())
    }

    fn step(
        &mut self,
        context: &JoinContext<'_>,
        at: usize,
        current: &mut CurrentRows<S::RowId>,
        sink: &mut Sink<'_, 'e, S>,
    ) -> Result<bool, Stop> {
        limits::work(0)?;
        let Some(step) = context.steps.get(at) else {
            return sink(self, current);
        };
        match step {
            JoinStep::Filter(conditions) => {
                if self.passes_all(conditions, context, current)? {
                    self.step(context, at + 1, current, sink)
                } else {
                    Ok(true)
                }
            }
            JoinStep::Scan(entry, conditions) => {
                self.scan(context, at, *entry, conditions, current, sink)
            }
            JoinStep::OuterBegin(nest, end, entries) => {
                current.matched[*nest] = false;
                if !self.step(context, at + 1, current, sink)? {
                    return Ok(false);
                }
                if current.matched[*nest] {
                    return Ok(true);
                }
                for entry in 0..current.tuples.len() {
                    if entries & (1 << entry) != 0 {
                        current.tuples[entry] = None;
                        current.stored[entry] = None;
                    }
                }
                self.step(context, *end, current, sink)
            }
            JoinStep::OuterEnd(nest, conditions) => {
                current.matched[*nest] = true;
                if self.passes_all(conditions, context, current)? {
                    self.step(context, at + 1, current, sink)
                } else {
                    Ok(true)
                }
            }
        }
    }

    fn passes_all(
        &mut self,
        conditions: &[&Expr],
        context: &JoinContext<'_>,
        current: &CurrentRows<S::RowId>,
    ) -> Result<bool, Stop> {
        for condition in conditions {
            let frame = context.frame(current);
            if !eval_predicate(condition, &frame, self)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn scan(
        &mut self,
        context: &JoinContext<'_>,
        at: usize,
        number: usize,
        conditions: &[&Expr],
        current: &mut CurrentRows<S::RowId>,
        sink: &mut Sink<'_, 'e, S>,
    ) -> Result<bool, Stop> {
        let entry = &context.request.source.range[number];
        let RangeKind::Table(table) = &entry.kind else {
            let rows = self.computed_rows(context, number, current)?;
            for row in rows.iter() {
                current.tuples[number] = Some(Tuple {
                    values: Arc::clone(row),
                    rowid: 0,
                });
                if self.passes_all(conditions, context, current)?
                    && !self.step(context, at + 1, current, sink)?
                {
                    return Ok(false);
                }
            }
            current.tuples[number] = None;
            return Ok(true);
        };
        let access = &context.choice.access[number];
        let mut bounds = Vec::new();
        for condition in &access.conditions {
            let condition = &entry.conditions[*condition];
            let frame = context.frame(current);
            let operands = match &condition.subquery {
                Some(plan) => {
                    debug_assert_eq!(plan.kind, SubqueryKind::Rows);
                    let rows = crate::exec::eval::Env::subquery(self, plan, &frame)?;
                    limits::work(rows.len())?;
                    rows.iter().map(|row| row[0].clone()).collect()
                }
                None => self.values(&condition.operands, &frame)?,
            };
            bounds.push(self.stored_bounds(entry, condition, operands)?);
        }
        let mut earlier = context.choice.order.iter().take_while(|at| **at != number);
        let range = &context.request.source.range;
        let mut cursor = self.storage.open(&Scan {
            entry,
            number,
            table,
            access,
            bounds,
            purpose: context
                .request
                .purposes
                .get(number)
                .copied()
                .unwrap_or(Purpose::Read),
            lock: entry.lock,
            feeds_sort: !context.request.order.is_empty()
                && (!context.choice.sorted
                    || (context.request.limit.is_none() && access.conditions.is_empty())),
            is_joined: context.request.source.range.len() > 1,
            is_outermost: context
                .choice
                .order
                .first()
                .is_none_or(|first| *first == number),
            follows_constant_rows: earlier.all(|at| range[*at].has_constant_unique_key()),
            read_context: self.read_context,
        })?;
        let scanning = (at, number, conditions);
        if !self.storage.is_traced() {
            return self.fetch(context, scanning, &mut cursor, current, None, sink);
        }
        let predicate = self.capture_predicate(
            context.request,
            number,
            table,
            conditions,
            &context.frame(current),
        );
        let mut read = Vec::new();
        let result = self.fetch(
            context,
            scanning,
            &mut cursor,
            current,
            Some(&mut read),
            sink,
        );
        let condition = predicate.into_condition(&self.subplans, &mut read);
        self.storage.trace_scan(&cursor, table, condition, &read);
        result
    }

    /// Fetches the rows of an open scan of entry `number`, and runs the step after `at` for each
    /// one that satisfies the predicates.
    fn fetch(
        &mut self,
        context: &JoinContext<'_>,
        (at, number, conditions): (usize, usize, &[&Expr]),
        cursor: &mut S::Cursor,
        current: &mut CurrentRows<S::RowId>,
        mut read: Option<&mut Vec<StoredRow<S::RowId>>>,
        sink: &mut Sink<'_, 'e, S>,
    ) -> Result<bool, Stop> {
        let buffers = context.choice.method == JoinMethod::Buffered
            && context.choice.order.first() == Some(&number);
        let mut buffer = Vec::new();
        while let Some(candidate) = self.storage.next(cursor)? {
            limits::work(1)?;
            set_current_row(current, number, candidate.row);
            if !self.passes_all(conditions, context, current)? {
                self.storage.reject(cursor)?;
                continue;
            }
            if candidate.tentative {
                let Some(row) = self.storage.confirm(cursor)? else {
                    continue;
                };
                set_current_row(current, number, row);
                if !self.passes_all(conditions, context, current)? {
                    self.storage.reject(cursor)?;
                    continue;
                }
            }
            if let Some(read) = &mut read {
                read.extend(current.stored[number].clone());
            }
            if buffers {
                buffer.extend(current.stored[number].take());
            } else if !self.step(context, at + 1, current, sink)? {
                return Ok(false);
            }
        }
        for row in buffer {
            set_current_row(current, number, row);
            if !self.step(context, at + 1, current, sink)? {
                return Ok(false);
            }
        }
        current.tuples[number] = None;
        current.stored[number] = None;
        Ok(true)
    }

    /// Returns the rows of an entry that is not a stored table.
    fn computed_rows(
        &mut self,
        context: &JoinContext<'_>,
        number: usize,
        current: &CurrentRows<S::RowId>,
    ) -> Result<Rc<[Row]>, Stop> {
        let frame = context.frame(current);
        match &context.request.source.range[number].kind {
            RangeKind::Cte(id) => self.cte(*id, &frame),
            RangeKind::Virtual(table) => {
                let mut rows = self.storage.virtual_rows(table)?;
                for condition in &context.request.source.range[number].conditions {
                    let is_lookup =
                        |at: &usize| table.lookup_columns.contains(&&*table.columns[*at].0);
                    if let Some(column) = condition.column.filter(is_lookup)
                        && condition.constant
                        && matches!(condition.op, KeyOp::Eq | KeyOp::In)
                        && let [operand] = &condition.operands[..]
                        && let name @ Value::Text(_) = eval(operand, &frame, self)?
                    {
                        rows.retain(|row| row[column] == name);
                    }
                }
                Ok(rows.into())
            }
            RangeKind::Function { function, args, .. } => {
                let args = self.values(args, &frame)?;
                Ok(match function.json_rows(&args) {
                    Some(rows) => rows?,
                    None => self.storage.function_rows(*function, &args)?,
                }
                .into())
            }
            RangeKind::Subquery(query) => {
                self.read_context.depth += 1;
                let rows = self.query(query, Some(&frame), None);
                self.read_context.depth -= 1;
                Ok(rows?.into())
            }
            RangeKind::Table(_) => unreachable!("stored tables are scanned"),
        }
    }
}

/// The inputs that are shared by all steps of a join.
#[derive(Debug)]
struct JoinContext<'p> {
    request: &'p ReadRequest<'p>,
    choice: &'p AccessPlan,
    outer: Option<&'p Frame<'p>>,
    steps: &'p [JoinStep<'p>],
}

impl<'p> JoinContext<'p> {
    fn frame<'f, R>(&'f self, current: &'f CurrentRows<R>) -> Frame<'f>
    where
        'p: 'f,
    {
        Frame {
            with: self.request.with,
            ..Frame::from_rows(&current.tuples, self.outer)
        }
    }
}

/// Returns the correlated form of the conjunct at position `at`, if it is an `IN` subquery.
fn probe_for(source: &Source, at: usize) -> Option<&Expr> {
    let conditions = source.range.iter().flat_map(|entry| &entry.conditions);
    let mut of_conjunct = conditions.filter(|condition| condition.conjunct == Some(at));
    of_conjunct.find_map(|condition| condition.probe.as_deref())
}

/// Converts a stored row to a tuple.
pub(super) fn to_tuple<R>(row: &StoredRow<R>) -> Tuple {
    Tuple {
        values: Arc::clone(&row.values),
        rowid: row.rowid,
    }
}

pub(super) fn set_current_row<R>(current: &mut CurrentRows<R>, entry: usize, row: StoredRow<R>) {
    current.tuples[entry] = Some(to_tuple(&row));
    current.stored[entry] = Some(row);
}

/// Returns the position of a join subtree's first entry in the engine's join order.
fn rank(from: &From, choice: &AccessPlan) -> usize {
    match from {
        From::Entry(entry) => {
            let position = choice.order.iter().position(|other| other == entry);
            position.unwrap_or(*entry)
        }
        From::Join {
            kind: Join::Left,
            left,
            ..
        } => rank(left, choice),
        From::Join { left, right, .. } => rank(left, choice).min(rank(right, choice)),
    }
}

/// Appends the steps for a join tree. Inner join conditions are passed up in `conjuncts`.
fn plan_steps<'p>(
    from: &'p From,
    choice: &AccessPlan,
    steps: &mut Vec<JoinStep<'p>>,
    conjuncts: &mut Vec<(&'p Expr, u64)>,
    nests: &mut usize,
) {
    match from {
        From::Entry(entry) => steps.push(JoinStep::Scan(*entry, Vec::new())),
        From::Join {
            kind: Join::Left,
            left,
            right,
            on,
        } => {
            plan_steps(left, choice, steps, conjuncts, nests);
            let nest = *nests;
            *nests += 1;
            let begin = steps.len();
            steps.push(JoinStep::OuterBegin(nest, 0, 0));
            let mut inner = Vec::new();
            plan_steps(right, choice, steps, &mut inner, nests);
            inner.extend(on.iter().map(|c| (&c.expr, c.uses)));
            for (expr, uses) in inner {
                attach(steps, begin + 1, expr, uses);
            }
            let end = steps.len();
            steps.push(JoinStep::OuterEnd(nest, Vec::new()));
            let entries = crate::bind::join_entries(right);
            steps[begin] = JoinStep::OuterBegin(nest, end, entries);
        }
        From::Join { .. } => {
            // Flatten inner joins so that the engine's join order applies across all of them.
            let mut parts = Vec::new();
            flatten(from, &mut parts, conjuncts);
            parts.sort_by_key(|part| rank(part, choice));
            for part in parts {
                plan_steps(part, choice, steps, conjuncts, nests);
            }
        }
    }
}

fn flatten<'p>(from: &'p From, parts: &mut Vec<&'p From>, conjuncts: &mut Vec<(&'p Expr, u64)>) {
    match from {
        From::Join {
            kind: Join::Inner | Join::Straight,
            left,
            right,
            on,
        } => {
            flatten(left, parts, conjuncts);
            flatten(right, parts, conjuncts);
            conjuncts.extend(on.iter().map(|c| (&c.expr, c.uses)));
        }
        other => parts.push(other),
    }
}

/// Returns the entries that a step binds.
fn bound_by(step: &JoinStep<'_>) -> u64 {
    match step {
        JoinStep::Scan(entry, _) => 1 << entry,
        JoinStep::Filter(_) | JoinStep::OuterBegin(..) | JoinStep::OuterEnd(..) => 0,
    }
}

/// Attaches a predicate to the first step, at or after `begin`, where all the entries that it reads
/// are bound. Steps within an outer join that starts in that range are skipped.
fn attach<'p>(steps: &mut [JoinStep<'p>], begin: usize, expr: &'p Expr, uses: u64) {
    let mut bound: u64 = steps[..begin].iter().map(bound_by).fold(0, |a, b| a | b);
    let mut depth = 0;
    for step in &mut steps[begin..] {
        bound |= bound_by(step);
        match step {
            JoinStep::OuterBegin(..) => depth += 1,
            JoinStep::OuterEnd(..) => depth -= 1,
            JoinStep::Filter(_) | JoinStep::Scan(..) => {}
        }
        if depth > 0 || uses & !bound != 0 {
            continue;
        }
        match step {
            JoinStep::Filter(list) | JoinStep::Scan(_, list) | JoinStep::OuterEnd(_, list) => {
                list.push(expr);
                return;
            }
            JoinStep::OuterBegin(..) => {}
        }
    }
    panic!("predicate reads an entry that is not joined");
}
