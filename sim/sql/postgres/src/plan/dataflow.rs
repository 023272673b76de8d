//! Translates plans and table definitions into [data flows](rowlock_engine::dataflow).
//!
//! An operation that is not recognized observes its operands, so a new kind of expression is safe
//! by default.

use std::collections::BTreeMap;

use rowlock_engine::dataflow::{ColumnId, FlowBuilder, Origin, Origins, StatementFlow, guards};
use rowlock_engine::stack;
use rowlock_model::Value;

use super::catalog::{IndexMethod, Table};
use super::expr::{AggregateFunction, Compare, Comparison, Expr, Function, HostFunction};
use super::query::{
    Access, Body, Cte, CteBody, CteId, Distinct, From, Query, RangeKind, Select, SetOp, Source,
};
use super::types::convert::{Conversion, convert};
use super::types::{Modifier, Type, zone};
use super::write::{Assignment, ConflictAction, Returning, Write};
use super::{Plan, PlanKind, walk};

const MICROS_PER_DAY: i64 = 86_400_000_000;

const NOW: Origin = Origin::Clock {
    offset: 0,
    resolution: 1,
};

/// Returns the data flow of a plan that runs with `args` in the [current](zone::current) time zone.
pub fn statement_flow(plan: &Plan, args: &[Value]) -> StatementFlow {
    let mut analyzer = Analyzer::new(args);
    // The visitors of `walk` need mutable access.
    let output = match &mut plan.kind.clone() {
        PlanKind::Query(query) => analyzer.query(query),
        PlanKind::Write(write) => analyzer.write(write),
        PlanKind::Ddl(_) | PlanKind::Do(_) => vec![analyzer.flow.observe_everything()],
    };
    analyzer.flow.output(output);
    analyzer.flow.finish()
}

/// Returns the uses of columns by the indexes, constraints and triggers of `tables`.
pub fn schema_flow<'a>(tables: impl Iterator<Item = &'a Table>) -> StatementFlow {
    let mut analyzer = Analyzer::new(&[]);
    for table in tables {
        analyzer.table(table);
    }
    analyzer.flow.finish()
}

/// The origins of each column of a row.
type RowOrigins = Vec<Origins>;

/// The names that one query level provides.
#[derive(Default)]
struct Level {
    entries: Vec<RowOrigins>,
    group: RowOrigins,
    /// The table of each entry that scans one.
    tables: Vec<Option<u32>>,
}

struct Analyzer<'a> {
    flow: FlowBuilder,
    args: &'a [Value],
    levels: Vec<Level>,
    ctes: BTreeMap<CteId, RowOrigins>,
}

fn is_timestamp(ty: Type) -> bool {
    matches!(ty, Type::Timestamp | Type::TimestampTz)
}

/// Returns whether an expression is a constant or a parameter, apart from casts to timestamps.
fn is_from_client(mut operand: &Expr) -> bool {
    while let Expr::Cast { expr, to, .. } = operand
        && is_timestamp(*to)
    {
        operand = expr;
    }
    matches!(operand, Expr::Const(_) | Expr::Param(_))
}

fn column_origin(table: &Table, column: usize) -> Origin {
    let id = ColumnId {
        table: table.id.0,
        column: column as u32,
    };
    Origin::of_column(id, is_timestamp(table.columns[column].declared.ty))
}

fn row_origins(table: &Table) -> RowOrigins {
    let columns = 0..table.columns.len();
    columns.map(|at| vec![column_origin(table, at)]).collect()
}

fn computed_row(width: usize) -> RowOrigins {
    vec![vec![Origin::Computed]; width]
}

/// Returns whether the rows of a relation are not simply those that are stored under its OID.
fn is_indirect(table: &Table) -> bool {
    table.view.is_some() || table.partitioned.is_some() || !table.parents.is_empty()
}

impl<'a> Analyzer<'a> {
    fn new(args: &'a [Value]) -> Analyzer<'a> {
        Analyzer {
            flow: FlowBuilder::default(),
            args,
            levels: Vec::new(),
            ctes: BTreeMap::new(),
        }
    }

    fn in_level<T>(&mut self, entries: Vec<RowOrigins>, body: impl FnOnce(&mut Self) -> T) -> T {
        self.levels.push(Level {
            entries,
            ..Level::default()
        });
        let result = stack::grow(|| body(self));
        self.levels.pop();
        result
    }

    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("a level is open")
    }

    fn table(&mut self, table: &Table) {
        let row = row_origins(table);
        let mut observed: Vec<usize> = Vec::new();
        let mut expressions: Vec<&Expr> = table.checks.iter().map(|check| &check.expr).collect();
        for (at, column) in table.columns.iter().enumerate() {
            // The condition of a trigger reads columns even if the trigger does not fire.
            if column.domain.is_some() || !table.triggers.is_empty() {
                observed.push(at);
            }
            expressions.extend(&column.generated);
        }
        for index in &table.indexes {
            expressions.extend(&index.predicate);
            observed.extend(&index.include);
            for key in &index.keys {
                // The keys of a unique index name objects in footprints.
                match key.column {
                    Some(at) if !index.unique && index.method == IndexMethod::BTree => {
                        self.flow.sort(&row[at]);
                    }
                    _ => expressions.push(&key.expr),
                }
            }
        }
        let exclusion_keys = table.exclusions.iter().flat_map(|each| &each.keys);
        expressions.extend(exclusion_keys.map(|(_, key, _)| key));
        // No statement assigns these, but they change with other columns. The columns that a
        // foreign key references have a unique index.
        let generated = (0..row.len()).filter(|at| table.columns[*at].generated.is_some());
        let referencing = table.foreign_keys.iter().flat_map(|key| &key.columns);
        for at in generated.chain(referencing.copied()) {
            observed.push(at);
            self.flow
                .assign(&column_origin(table, at), vec![Origin::Computed]);
        }
        for at in observed {
            self.flow.observe(row[at].clone());
        }
        self.in_level(vec![row], |this| {
            for expr in expressions {
                this.observe(&mut expr.clone());
            }
        });
    }

    fn stored_row(&mut self, table: &Table) -> RowOrigins {
        if is_indirect(table) {
            self.flow.observe_everything();
        }
        row_origins(table)
    }

    fn with_clause(&mut self, ctes: &mut [Cte]) {
        for cte in ctes {
            let row = match &mut cte.body {
                CteBody::Query(query) => self.query(query),
                CteBody::Write(write) => self.write(write),
                CteBody::Recursive { first, next, .. } => {
                    self.ctes.insert(cte.id, computed_row(cte.columns.len()));
                    for query in [first, next] {
                        let row = self.query(query);
                        self.flow.observe(row.concat());
                    }
                    continue;
                }
            };
            self.ctes.insert(cte.id, row);
        }
    }

    fn query(&mut self, query: &mut Query) -> RowOrigins {
        self.in_level(Vec::new(), |this| {
            this.with_clause(&mut query.with);
            let mut row = vec![Origins::new(); query.columns.len()];
            let add = |row: &mut RowOrigins, other: RowOrigins| {
                row.iter_mut().zip(other).for_each(|(a, b)| a.extend(b));
            };
            match &mut query.body {
                Body::Select(select) => row = this.select(select),
                Body::Values(rows) => {
                    for values in rows {
                        add(&mut row, values.iter_mut().map(|e| this.expr(e)).collect());
                    }
                }
                Body::Set {
                    op,
                    all,
                    left,
                    right,
                } => {
                    add(&mut row, this.query(left));
                    add(&mut row, this.query(right));
                    if !(*op == SetOp::Union && *all) {
                        row.iter().for_each(|column| this.flow.sort(column));
                    }
                }
            }
            for key in &query.sort {
                let column = this.lookup(row.get(key.target).cloned());
                this.flow.sort(&column);
            }
            for bound in query.limit.iter_mut().chain(&mut query.offset) {
                this.observe(bound);
            }
            row.truncate(query.columns.len());
            row
        })
    }

    fn select(&mut self, select: &mut Select) -> RowOrigins {
        self.source(&mut select.source);
        if let Some(grouping) = &mut select.grouping {
            let mut group: RowOrigins = grouping.keys.iter_mut().map(|e| self.expr(e)).collect();
            group.iter().for_each(|key| self.flow.sort(key));
            for aggregate in &mut grouping.aggregates {
                let is_count = aggregate.function == AggregateFunction::Count;
                if is_count && !aggregate.distinct {
                    for mut arg in std::mem::take(&mut aggregate.args) {
                        let value = self.expr(&mut arg);
                        self.flow.test_null(value);
                    }
                }
                walk::aggregate(aggregate, 0, &mut |operand, _| self.observe(operand));
                group.push(vec![Origin::Computed]);
            }
            self.level().group = group;
            if let Some(having) = &mut grouping.having {
                self.observe(having);
            }
        }
        for window in &mut select.windows {
            walk::window(window, 0, &mut |operand, _| self.observe(operand));
        }
        let row: RowOrigins = select.targets.iter_mut().map(|e| self.expr(e)).collect();
        if select.distinct != Distinct::No {
            row.iter().for_each(|column| self.flow.sort(column));
        }
        row
    }

    /// Adds the range-table entries to the current level. The conditions of access paths need no
    /// analysis: they repeat the filter, or are evaluated against an index.
    fn source(&mut self, source: &mut Source) {
        for entry in &mut source.range {
            let row = match &mut entry.kind {
                RangeKind::Table(table) => {
                    if entry.members.is_some() {
                        self.flow.observe_everything();
                    }
                    self.stored_row(table)
                }
                RangeKind::Subquery(query) => self.query(query),
                RangeKind::Cte(id) => self.ctes.get(id).cloned().unwrap_or_default(),
                RangeKind::Function { args, .. } | RangeKind::Routine { args, .. } => {
                    args.iter_mut().for_each(|arg| _ = self.observe(arg));
                    computed_row(entry.columns.len())
                }
                RangeKind::Virtual(_) | RangeKind::Sequence(_) => computed_row(entry.columns.len()),
            };
            self.level().entries.push(row);
            let table = match &entry.kind {
                RangeKind::Table(table) => Some(table.id.0),
                _ => None,
            };
            self.level().tables.push(table);
        }
        if let Some(from) = &mut source.from {
            self.joins(from);
        }
        self.conjunction(source.filter.iter_mut().map(|c| &mut c.expr).collect());
        for (at, entry) in source.range.iter_mut().enumerate() {
            self.index_conditions(at, &entry.kind, &mut entry.access);
        }
    }

    /// Analyzes the conditions of an index scan, in case the filter does not repeat them.
    fn index_conditions(&mut self, entry: usize, kind: &RangeKind, access: &mut Access) {
        let (RangeKind::Table(table), Access::Index { index, keys }) = (kind, access) else {
            return;
        };
        for condition in keys {
            let operand = self.expr(&mut condition.operand);
            let key = table.indexes.get(*index).map(|i| &i.keys[condition.key]);
            match key.and_then(|key| key.column) {
                Some(at) => {
                    let column = self.level().entries[entry][at].clone();
                    self.flow.compare(&column, &operand, false);
                }
                None => _ = self.flow.observe(operand),
            }
        }
    }

    /// Analyzes the operands of `AND`, or the conjuncts of a filter.
    fn conjunction(&mut self, conjuncts: Vec<&mut Expr>) {
        let tables = self.levels.last().map_or(&[][..], |level| &level.tables);
        let guards = guards(&conjuncts, tables);
        for (expr, guard) in conjuncts.into_iter().zip(guards) {
            let start = self.flow.position();
            self.observe(expr);
            self.flow.guard_since(start, guard);
        }
    }

    fn joins(&mut self, from: &mut From) {
        if let From::Join {
            left, right, on, ..
        } = from
        {
            self.joins(left);
            self.joins(right);
            on.iter_mut().for_each(|c| _ = self.observe(&mut c.expr));
        }
    }

    fn write(&mut self, write: &mut Write) -> RowOrigins {
        if let Write::Merge(_) = write {
            return vec![self.flow.observe_everything()];
        }
        self.in_level(Vec::new(), |this| match write {
            Write::Insert(insert) => {
                this.with_clause(&mut insert.with);
                let target = this.stored_row(&insert.table);
                let source = insert.source.as_mut().map(|query| this.query(query));
                this.level().entries = vec![target.clone(), source.unwrap_or_default()];
                let start = this.flow.position();
                for (at, value) in insert.values.iter_mut().enumerate() {
                    let value = this.expr(value);
                    this.flow.assign(&column_origin(&insert.table, at), value);
                }
                this.flow.same_row_since(start);
                if let Some(conflict) = &mut insert.conflict
                    && let ConflictAction::Update { set, filter } = &mut conflict.action
                {
                    // `EXCLUDED` holds the values that were just assigned to the same columns.
                    this.level().entries[1] = target;
                    this.assignments(&insert.table, set);
                    filter.iter_mut().for_each(|e| _ = this.observe(e));
                }
                this.returning(&mut insert.returning)
            }
            Write::Update(update) => {
                this.with_clause(&mut update.with);
                this.source(&mut update.source);
                for plan in &mut update.rows {
                    let row = this.query(&mut plan.query);
                    this.level().entries.push(row);
                }
                this.assignments(&update.table, &mut update.set);
                this.returning(&mut update.returning)
            }
            Write::Delete(delete) => {
                this.with_clause(&mut delete.with);
                this.source(&mut delete.source);
                this.returning(&mut delete.returning)
            }
            Write::Merge(_) => unreachable!("MERGE was handled above"),
        })
    }

    fn assignments(&mut self, table: &Table, set: &mut [Assignment]) {
        let start = self.flow.position();
        for assignment in set {
            let value = self.expr(&mut assignment.value);
            self.flow
                .assign(&column_origin(table, assignment.column), value);
        }
        self.flow.same_row_since(start);
    }

    fn returning(&mut self, returning: &mut Returning) -> RowOrigins {
        if let Some(first) = returning.change_entry {
            let entries = &mut self.level().entries;
            let target = entries[0].clone();
            entries.resize(first, RowOrigins::new());
            entries.extend([target.clone(), target, computed_row(1)]);
        }
        returning.exprs.iter_mut().map(|e| self.expr(e)).collect()
    }

    /// Analyzes an expression whose value may matter in any way. Returns `false`, which tells a
    /// visitor not to descend into it again.
    fn observe(&mut self, expr: &mut Expr) -> bool {
        let value = self.expr(expr);
        self.flow.observe(value);
        false
    }

    /// Returns the origins that a reference resolved to. If it did not, nothing is assumed.
    fn lookup(&mut self, found: Option<Origins>) -> Origins {
        found.unwrap_or_else(|| self.flow.observe_everything())
    }

    fn outer(&self, level: u32) -> Option<&Level> {
        self.levels.iter().rev().nth(level as usize)
    }

    fn union<'e>(&mut self, exprs: impl IntoIterator<Item = &'e mut Expr>) -> Origins {
        exprs.into_iter().flat_map(|e| self.expr(e)).collect()
    }

    fn expr(&mut self, expr: &mut Expr) -> Origins {
        stack::grow(|| match self.value(expr) {
            Some(origins) => self.flow.limit(origins),
            None => {
                if !self.predicate(expr) {
                    walk::operands(expr, 0, &mut |operand, _| self.observe(operand));
                }
                vec![Origin::Computed]
            }
        })
    }

    /// Analyzes an expression that passes a value on, or returns `None` for any other.
    fn value(&mut self, expr: &mut Expr) -> Option<Origins> {
        Some(match expr {
            Expr::Const(value) => Origin::of_constant(value),
            Expr::Param(at) => vec![Origin::Parameter(*at)],
            Expr::Column {
                level,
                entry,
                column,
            } => {
                let row = self.outer(*level).map(|l| l.entries.get(*entry as usize));
                let found = row.flatten().and_then(|row| row.get(*column as usize));
                self.lookup(found.cloned())
            }
            Expr::Group { level, index } => {
                let found = self.outer(*level).map(|l| l.group.get(*index as usize));
                self.lookup(found.flatten().cloned())
            }
            Expr::Case {
                branches,
                otherwise,
            } => {
                branches.iter_mut().for_each(|b| _ = self.observe(&mut b.0));
                let results = branches.iter_mut().map(|(_, result)| result);
                self.union(results.chain([&mut **otherwise]))
            }
            Expr::Coalesce(args) => {
                let value = self.union(args);
                self.flow.test_null(value.clone());
                value
            }
            Expr::MinMax { args, .. } => {
                let value = self.union(args);
                self.flow.sort(&value);
                value
            }
            Expr::Subquery(plan) => match &self.query(&mut plan.query)[..] {
                [column] => column.clone(),
                row => self.flow.observe(row.concat()),
            },
            Expr::ArraySubquery(plan) => {
                let row = self.query(&mut plan.query);
                self.flow.observe(row.concat())
            }
            Expr::Cast {
                expr,
                from,
                to,
                modifier,
                explicit,
                ..
            } => return self.cast(expr, (*from, *to), *modifier, *explicit),
            Expr::Call { function, args } => {
                let sign = match function {
                    Function::TimestampPlusInterval => 1,
                    Function::TimestampMinusInterval => -1,
                    _ => return None,
                };
                let micros = self.duration(args.get(1)?)?;
                self.observe(&mut args[1]);
                let value = self.expr(&mut args[0]);
                self.flow.shift(value, micros.saturating_mul(sign))
            }
            Expr::Host { function, .. } => return self.host_function(*function),
            _ => return None,
        })
    }

    fn cast(
        &mut self,
        operand: &mut Expr,
        (from, to): (Type, Type),
        modifier: Option<Modifier>,
        is_explicit: bool,
    ) -> Option<Origins> {
        // Whatever the cast does, the time still comes from the client.
        if is_timestamp(to) && is_from_client(operand) {
            return Some(self.expr(operand));
        }
        if is_timestamp(from) && is_timestamp(to) {
            let keeps_precision = matches!(modifier, None | Some(Modifier::Fraction(6)));
            let keeps_value = keeps_precision && (from == to || zone::current().is_utc());
            return keeps_value.then(|| self.expr(operand));
        }
        let is_string =
            |ty: Type| matches!(ty, Type::Text | Type::Varchar | Type::Uuid | Type::Unknown);
        // Only an explicit cast truncates. Any other fails for all names or all UUIDs, or for none.
        if !is_string(from) || !is_string(to) || (is_explicit && modifier.is_some()) {
            return None;
        }
        let value = self.expr(operand);
        if modifier.is_some() || to == Type::Uuid {
            // Whether the cast fails depends on the value.
            self.flow.compare(&value, &[Origin::Constant], true);
        }
        Some(value)
    }

    fn host_function(&mut self, function: HostFunction) -> Option<Origins> {
        use HostFunction as F;
        match function {
            F::TransactionTimestamp | F::StatementTimestamp | F::ClockTimestamp => {
                return Some(vec![NOW]);
            }
            F::RandomUuid => return Some(vec![Origin::NewUuid]),
            F::CurrVal | F::LastVal => self.flow.read_session_sequences(),
            F::TimeOrderedUuid => _ = self.flow.observe_everything(),
            _ => {}
        }
        None
    }

    /// Analyzes a comparison or a test. Returns `false` for any other expression.
    fn predicate(&mut self, expr: &mut Expr) -> bool {
        let is_equality = |op: Compare| matches!(op, Compare::Eq | Compare::Ne);
        match expr {
            Expr::IsNull { expr, .. } => {
                let value = self.expr(expr);
                self.flow.test_null(value);
            }
            Expr::Compare { op, by, sides } if *by == Comparison::Plain => {
                let (left, right) = &mut **sides;
                if !self.age_comparison(left, right) && !self.age_comparison(right, left) {
                    let left = self.expr(left);
                    let right = self.expr(right);
                    self.flow.compare(&left, &right, is_equality(*op));
                }
            }
            Expr::Distinct { by, sides, .. } if *by == Comparison::Plain => {
                let left = self.expr(&mut sides.0);
                let right = self.expr(&mut sides.1);
                self.flow.compare(&left, &right, true);
            }
            Expr::AnyOfArray { op, by, sides, .. } if *by == Comparison::Plain => {
                let left = self.expr(&mut sides.0);
                let right = match &mut sides.1 {
                    Expr::Array(items) => self.union(items),
                    Expr::Const(_) | Expr::Param(_) => self.expr(&mut sides.1),
                    other => {
                        self.observe(other);
                        vec![Origin::Computed]
                    }
                };
                self.flow.compare(&left, &right, is_equality(*op));
            }
            Expr::AnyOfRows { op, left, plan, .. } => {
                let row = self.query(&mut plan.query);
                for ((field, by), right) in left.iter_mut().zip(row) {
                    let left = self.expr(field);
                    match by {
                        Comparison::Plain => self.flow.compare(&left, &right, is_equality(*op)),
                        _ => _ = self.flow.observe([left, right].concat()),
                    }
                }
            }
            Expr::And(operands) => self.conjunction(operands.iter_mut().collect()),
            Expr::Exists(plan) => _ = self.query(&mut plan.query),
            _ => return false,
        }
        true
    }

    /// Analyzes `a - b` compared with a constant duration as `a` compared with `b + duration`.
    fn age_comparison(&mut self, difference: &mut Expr, duration: &mut Expr) -> bool {
        let Expr::Call {
            function: Function::TimestampMinusTimestamp,
            args,
        } = difference
        else {
            return false;
        };
        let (Some(micros), [later, earlier]) = (self.duration(duration), &mut args[..]) else {
            return false;
        };
        self.observe(duration);
        let later = self.expr(later);
        let earlier = self.expr(earlier);
        let earlier = self.flow.shift(earlier, micros);
        self.flow.compare(&later, &earlier, false);
        true
    }

    /// Returns the length of a constant interval in microseconds, unless it depends on the calendar.
    fn duration(&mut self, expr: &Expr) -> Option<i64> {
        match self.constant(expr)? {
            Value::Interval {
                months: 0,
                days,
                micros,
            } if days == 0 || zone::current().is_fixed() => i64::from(days)
                .checked_mul(MICROS_PER_DAY)?
                .checked_add(micros),
            _ => None,
        }
    }

    /// Evaluates an expression that consists of constants, parameters and pure functions.
    fn constant(&mut self, expr: &Expr) -> Option<Value> {
        let value = match expr {
            Expr::Const(value) => value.clone(),
            Expr::Param(at) => {
                self.flow.depend_on_arguments();
                self.args.get(*at)?.clone()
            }
            Expr::Cast {
                expr,
                from,
                to,
                modifier,
                explicit,
                labels,
            } => {
                let conversion = Conversion {
                    from: *from,
                    to: *to,
                    modifier: *modifier,
                    explicit: *explicit,
                    labels: labels.as_deref(),
                };
                convert(&stack::grow(|| self.constant(expr))?, conversion).ok()?
            }
            Expr::Call { function, args } => {
                let args = args.iter().map(|arg| stack::grow(|| self.constant(arg)));
                let args = args.collect::<Option<Vec<Value>>>()?;
                function.call(&args.iter().collect::<Vec<_>>()).ok()?
            }
            _ => return None,
        };
        (!value.is_null()).then_some(value)
    }
}
