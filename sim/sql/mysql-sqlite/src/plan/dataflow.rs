//! Translates MySQL's plans and table definitions into [data flows](rowlock_engine::dataflow).
//!
//! An operation that is not recognized observes its operands, so a new kind of expression is safe
//! by default. The translation assumes a strict `sql_mode`, in which storing a string never
//! truncates it.

use std::collections::BTreeMap;

use rowlock_engine::dataflow::{ColumnId, FlowBuilder, Origin, Origins, StatementFlow, guards};
use rowlock_engine::stack;
use rowlock_model::Value;

use super::expr::{Binary, Compare, Comparison, Expr, HostFunction, IntervalUnit, Unary};
use super::query::{
    Body, Cte, CteBody, CteId, From, Query, RangeKind, Select, SortBy, SortKey, Source,
};
use super::{Assignment, Insert, InsertSource, Plan, PlanKind, Update, walk};
use crate::catalog::{ConflictAction, KeyPart, Table};
use crate::functions::Function;
use crate::types::DeclaredType;

const MICROS_PER_SECOND: i64 = 1_000_000;

/// Returns the data flow of a plan that runs with `args`.
pub fn statement_flow(plan: &Plan, args: &[Value]) -> StatementFlow {
    let mut analyzer = Analyzer::new(args);
    // The visitors of `walk` need mutable access.
    let output = match &mut plan.kind.clone() {
        PlanKind::Query(query) => analyzer.query(query),
        PlanKind::Insert(insert) => analyzer.in_level(|this| this.insert(insert)),
        PlanKind::Update(update) => analyzer.in_level(|this| this.update(update)),
        PlanKind::Delete(delete) => analyzer.in_level(|this| {
            this.with_clause(&mut delete.with);
            this.source(&mut delete.source);
            this.sort_and_limit(&mut delete.sort, &[], &mut delete.limit);
            this.returning(&mut delete.returning)
        }),
        PlanKind::Ddl(_) => vec![analyzer.flow.observe_everything()],
    };
    analyzer.flow.output(output);
    analyzer.flow.finish()
}

/// Returns the uses of columns by the indexes and constraints of `tables`.
pub fn schema_flow<'a>(tables: impl Iterator<Item = &'a Table>) -> StatementFlow {
    let mut analyzer = Analyzer::new(&[]);
    for table in tables {
        analyzer.in_level(|this| this.table(table));
    }
    analyzer.flow.finish()
}

/// The origins of each column of a row.
type RowOrigins = Vec<Origins>;

/// The range-table entries of one query level.
#[derive(Default)]
struct Level {
    entries: Vec<RowOrigins>,
    /// The table of each entry that scans one.
    tables: Vec<Option<u32>>,
}

struct Analyzer<'a> {
    flow: FlowBuilder,
    args: &'a [Value],
    levels: Vec<Level>,
    ctes: BTreeMap<CteId, RowOrigins>,
}

/// Returns the unit of a time with `digits` fractional digits, in microseconds.
fn resolution(digits: i64) -> i64 {
    10_i64.pow(6 - digits.clamp(0, 6) as u32)
}

/// Returns the unit of a timestamp type in microseconds, or `None` for any other type.
fn timestamp_resolution(ty: &DeclaredType) -> Option<i64> {
    match ty {
        DeclaredType::DateTime(digits) | DeclaredType::Timestamp(digits) => {
            Some(resolution(i64::from(*digits)))
        }
        _ => None,
    }
}

fn column_origin(table: &Table, column: usize) -> Origin {
    let id = ColumnId {
        table: table.id.0,
        column: column as u32,
    };
    let is_timestamp = timestamp_resolution(&table.columns[column].ty).is_some();
    Origin::of_column(id, is_timestamp)
}

fn row_origins(table: &Table) -> RowOrigins {
    let columns = 0..table.columns.len();
    columns.map(|at| vec![column_origin(table, at)]).collect()
}

fn computed_row(width: usize) -> RowOrigins {
    vec![vec![Origin::Computed]; width]
}

/// Returns whether an assignment such as `n = n + 1` changes every row that it is applied to.
fn always_changes(table: &Table, assignment: &Assignment) -> bool {
    let (Some(at), Expr::Binary { op, sides, .. }) = (assignment.column, &assignment.value) else {
        return false;
    };
    let itself = Expr::Column {
        level: 0,
        entry: assignment.entry as u32,
        column: at as u32,
    };
    let column = &table.columns[at];
    matches!(op, Binary::Add | Binary::Subtract)
        && sides.0 == itself
        && matches!(sides.1, Expr::Const(Value::Int(step)) if step != 0)
        && matches!(column.ty, DeclaredType::Int { .. })
        && column.not_null.is_some()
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

    fn in_level<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        self.levels.push(Level::default());
        let result = stack::grow(|| body(self));
        self.levels.pop();
        result
    }

    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("a level is open")
    }

    fn table(&mut self, table: &Table) {
        let row = row_origins(table);
        self.level().entries.push(row.clone());
        let mut observed: Vec<usize> = Vec::new();
        let mut expressions: Vec<&Expr> = table.checks.iter().map(|check| &check.expr).collect();
        for (at, column) in table.columns.iter().enumerate() {
            observed.extend(column.auto_increment.then_some(at));
            expressions.extend(&column.generated);
        }
        // The keys of an index determine its gaps, and name objects in footprints.
        for index in &table.indexes {
            for key in &index.keys {
                match &key.part {
                    KeyPart::Column(at) if index.unique || index.primary => observed.push(*at),
                    KeyPart::Column(at) => {
                        let start = self.flow.position();
                        self.flow.observe(row[*at].clone());
                        let column = column_origin(table, *at);
                        self.flow.storage_since(start, &column, Origins::new());
                    }
                    KeyPart::Expr(expr) => expressions.push(expr),
                }
            }
        }
        // No statement assigns these, but they change with other columns.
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
        for expr in expressions {
            self.observe(&mut expr.clone());
        }
    }

    fn with_clause(&mut self, ctes: &mut [Cte]) {
        for cte in ctes {
            let row = match &mut cte.body {
                CteBody::Query(query) => self.query(query),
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
        self.in_level(|this| {
            this.with_clause(&mut query.with);
            let mut row = computed_row(query.columns.len());
            match &mut query.body {
                Body::Select(select) => row = this.select(select),
                // These convert their columns to a common type.
                Body::Values(rows) => rows.iter_mut().flatten().for_each(|e| _ = this.observe(e)),
                Body::Set { left, right, .. } => {
                    for side in [left, right] {
                        let row = this.query(side);
                        this.flow.observe(row.concat());
                    }
                }
            }
            this.sort_and_limit(&mut query.sort, &row, &mut query.limit);
            query.offset.iter_mut().for_each(|e| _ = this.observe(e));
            row.truncate(query.columns.len());
            row
        })
    }

    fn sort_and_limit(&mut self, keys: &mut [SortKey], row: &[Origins], limit: &mut Option<Expr>) {
        for key in keys {
            let value = match &mut key.by {
                SortBy::Target(at) => self.lookup(row.get(*at).cloned()),
                SortBy::Expr(expr) => self.expr(expr),
            };
            self.flow.sort(&value);
        }
        limit.iter_mut().for_each(|e| _ = self.observe(e));
    }

    fn select(&mut self, select: &mut Select) -> RowOrigins {
        self.source(&mut select.source);
        if let Some(grouping) = &mut select.grouping {
            let keys = grouping.keys.iter_mut().map(|(key, _)| key);
            keys.chain(&mut grouping.having)
                .for_each(|e| _ = self.observe(e));
            for aggregate in &mut grouping.aggregates {
                walk::aggregate(aggregate, 0, &mut |operand, _| self.observe(operand));
            }
        }
        for window in &mut select.windows {
            walk::window(window, 0, &mut |operand, _| self.observe(operand));
        }
        let row: RowOrigins = select.targets.iter_mut().map(|e| self.expr(e)).collect();
        if select.distinct.is_some() {
            row.iter().for_each(|column| self.flow.sort(column));
        }
        row
    }

    /// Adds the range-table entries to the current level. Their key conditions repeat the filter.
    fn source(&mut self, source: &mut Source) {
        for entry in &mut source.range {
            let row = match &mut entry.kind {
                RangeKind::Table(table) => row_origins(table),
                RangeKind::Subquery(query) => self.query(query),
                RangeKind::Cte(id) => self.ctes.get(id).cloned().unwrap_or_default(),
                RangeKind::Function { args, .. } => {
                    args.iter_mut().for_each(|arg| _ = self.observe(arg));
                    computed_row(entry.columns.len())
                }
                RangeKind::Virtual(_) => computed_row(entry.columns.len()),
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

    fn insert(&mut self, insert: &mut Insert) -> RowOrigins {
        let table = &*insert.table.clone();
        // These convert or compare whole rows in ways of their own.
        if matches!(
            insert.or,
            Some(ConflictAction::Ignore | ConflictAction::Replace)
        ) || !insert.upserts.is_empty()
        {
            self.flow.observe_everything();
        }
        self.with_clause(&mut insert.with);
        self.level().entries.push(row_origins(table));
        let start = self.flow.position();
        match &mut insert.source {
            InsertSource::Values(rows) => {
                for row in rows {
                    for (at, value) in insert.columns.iter().zip(row) {
                        let value = self.assigned(table, *at, value);
                        self.store(table, *at, value, false);
                    }
                }
            }
            InsertSource::Query(query) => {
                for (at, value) in insert.columns.iter().zip(self.query(query)) {
                    self.store(table, *at, value, false);
                }
            }
            InsertSource::Defaults => insert.columns.clear(),
        }
        for at in (0..table.columns.len()).filter(|at| !insert.columns.contains(at)) {
            let value = self.assigned(table, at, &mut Expr::Default);
            self.store(table, at, value, false);
        }
        self.flow.same_row_since(start);
        self.returning(&mut insert.returning)
    }

    /// InnoDB does not write a row whose values stay the same. That shows in the row count, in
    /// `ON UPDATE` columns, and in what snapshots and lock waits see. An assignment therefore
    /// compares the old value with the new one, unless another assignment always changes the row.
    fn update(&mut self, update: &mut Update) -> RowOrigins {
        if update.or.is_some() {
            self.flow.observe_everything();
        }
        self.with_clause(&mut update.with);
        self.source(&mut update.source);
        for entry in update.targets.clone() {
            let RangeKind::Table(table) = &update.source.range[entry].kind else {
                self.flow.observe_everything();
                continue;
            };
            let own = || update.set.iter().filter(|each| each.entry == entry);
            let is_sole = |a: &Assignment| own().filter(|b| b.column == a.column).count() == 1;
            let compares = !own().any(|each| always_changes(table, each) && is_sole(each));
            let start = self.flow.position();
            for assignment in own() {
                let Some(at) = assignment.column else {
                    self.flow.observe_everything();
                    continue;
                };
                let value = self.assigned(table, at, &mut assignment.value.clone());
                self.store(table, at, value, compares);
            }
            // `ON UPDATE` does not apply to every assignment.
            self.flow.same_row_since(start);
            for (at, column) in table.columns.iter().enumerate() {
                if let Some(expr) = &column.on_update {
                    let value = self.expr(&mut expr.clone());
                    self.store(table, at, value, false);
                }
            }
        }
        self.sort_and_limit(&mut update.sort, &[], &mut update.limit);
        self.returning(&mut update.returning)
    }

    /// Analyzes the right side of an assignment, which may be `DEFAULT`.
    fn assigned(&mut self, table: &Table, column: usize, value: &mut Expr) -> Origins {
        match (&*value, &table.columns[column].default) {
            (Expr::Default, Some(default)) => self.in_level(|this| {
                this.level().entries.push(row_origins(table));
                this.expr(&mut default.clone())
            }),
            (Expr::Default, None) => Origins::new(),
            _ => self.expr(value),
        }
    }

    fn store(&mut self, table: &Table, at: usize, value: Origins, compares: bool) {
        let ty = &table.columns[at].ty;
        let is_string = matches!(
            ty,
            DeclaredType::Char(_) | DeclaredType::Varchar(_) | DeclaredType::Text(_)
        );
        let is_unchanged = |origin: &Origin| match (origin, timestamp_resolution(ty)) {
            (Origin::Clock { offset, resolution }, Some(unit)) => {
                offset % unit == 0 && resolution % unit == 0
            }
            _ => is_string,
        };
        let start = self.flow.position();
        let (mut stored, converted): (Origins, Origins) =
            value.iter().cloned().partition(is_unchanged);
        if !converted.is_empty() {
            stored.extend(self.flow.observe(converted));
        }
        let column = [column_origin(table, at)];
        self.flow.assign(&column[0], stored.clone());
        self.flow.storage_since(start, &column[0], value);
        if compares {
            self.flow.compare(&column, &stored, true);
        }
    }

    fn returning(&mut self, returning: &mut Option<Vec<Expr>>) -> RowOrigins {
        let exprs = returning.iter_mut().flatten();
        exprs.map(|e| self.expr(e)).collect()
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

    fn expr(&mut self, expr: &mut Expr) -> Origins {
        stack::grow(|| match self.value(expr) {
            Some(origins) => self.flow.limit(origins),
            None => {
                if !self.predicate(expr) {
                    // The visitor is called on `expr` itself first.
                    let mut is_root = true;
                    let mut visit = |operand: &mut Expr, _| {
                        std::mem::take(&mut is_root) || self.observe(operand)
                    };
                    walk::expr(expr, 0, &mut visit);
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
                let level = self.levels.iter().rev().nth(*level as usize);
                let row = level.and_then(|level| level.entries.get(*entry as usize));
                self.lookup(row.and_then(|row| row.get(*column as usize)).cloned())
            }
            Expr::Subquery(plan) => match &self.query(&mut plan.query)[..] {
                [column] => column.clone(),
                row => self.flow.observe(row.concat()),
            },
            Expr::DateAdd {
                sides,
                unit,
                subtract,
            } => {
                let count = self.integer(&sides.1)?;
                let micros = count.checked_mul(unit_micros(*unit)?)?;
                let micros = if *subtract {
                    micros.checked_neg()?
                } else {
                    micros
                };
                self.observe(&mut sides.1);
                let value = self.expr(&mut sides.0);
                self.flow.shift(value, micros)
            }
            Expr::Host { function, args } => match (function, &args[..]) {
                (HostFunction::Now | HostFunction::UtcTimestamp, [] | [Expr::Const(_)]) => {
                    let digits = args.first().and_then(|arg| self.integer(arg));
                    vec![Origin::Clock {
                        offset: 0,
                        resolution: resolution(digits.unwrap_or(0)),
                    }]
                }
                (HostFunction::Uuid, []) => vec![Origin::NewUuid],
                (function, _) => {
                    if reads_clock(*function) {
                        self.flow.observe(vec![Origin::Clock {
                            offset: 0,
                            resolution: 1,
                        }]);
                    }
                    return None;
                }
            },
            // A variable outlives the statement, and `DEFAULT` is understood only as a whole value.
            Expr::UserVariable { .. } | Expr::Default => self.flow.observe_everything(),
            _ => return None,
        })
    }

    /// Analyzes a comparison or a test. Returns `false` for any other expression.
    fn predicate(&mut self, expr: &mut Expr) -> bool {
        match expr {
            Expr::IsNull { expr, .. } if converts_constant_time(expr) => {}
            Expr::IsNull { expr, .. } => {
                let value = self.expr(expr);
                self.flow.test_null(value);
            }
            Expr::Compare { op, by, sides } => {
                let left = self.expr(&mut sides.0);
                let right = self.expr(&mut sides.1);
                self.compare(left, right, *op, by);
            }
            Expr::InList { expr, items, .. } => {
                let left = self.expr(expr);
                for (item, by) in items {
                    let right = self.expr(item);
                    self.compare(left.clone(), right, Compare::Eq, by);
                }
            }
            Expr::Quantified { op, left, plan, .. } => {
                let row = self.query(&mut plan.query);
                for ((field, by), right) in left.iter_mut().zip(row) {
                    let left = self.expr(field);
                    self.compare(left, right, *op, by);
                }
            }
            Expr::And(operands) => self.conjunction(operands.iter_mut().collect()),
            Expr::Exists(plan) => _ = self.query(&mut plan.query),
            _ => return false,
        }
        true
    }

    fn compare(&mut self, left: Origins, right: Origins, op: Compare, by: &Comparison) {
        let both = [&left[..], &right].concat();
        let is_time = |o: &Origin| matches!(o, Origin::Timestamp { .. } | Origin::Clock { .. });
        let is_unconverted = match by {
            Comparison::DateTime => both.iter().all(is_time),
            Comparison::Text(_) => !both.iter().any(is_time),
            _ => false,
        };
        if !is_unconverted {
            self.flow.observe(both);
            return;
        }
        let is_order = matches!(op, Compare::Lt | Compare::Le | Compare::Gt | Compare::Ge);
        self.flow.compare(&left, &right, !is_order);
    }

    /// Evaluates an integer constant or parameter.
    fn integer(&mut self, expr: &Expr) -> Option<i64> {
        let value = match expr {
            Expr::Const(value) => value,
            Expr::Param(at) => {
                self.flow.depend_on_arguments();
                self.args.get(*at)?
            }
            Expr::Unary {
                op: Unary::Negate,
                expr,
                ..
            } => return stack::grow(|| self.integer(expr))?.checked_neg(),
            _ => return None,
        };
        match value {
            Value::Int(number) => Some(*number),
            _ => None,
        }
    }
}

/// Returns whether `expr` is a call of `CONVERT_TZ` with constant arguments. A test of its result for NULL
/// shows whether the server knows the time zones, and has the same outcome for every valid time.
fn converts_constant_time(expr: &Expr) -> bool {
    matches!(expr, Expr::Call { function: Function::ConvertTz, args, .. }
        if args.iter().all(|arg| matches!(arg, Expr::Const(_))))
}

fn reads_clock(function: HostFunction) -> bool {
    use HostFunction as F;
    matches!(
        function,
        F::Now | F::Sysdate | F::CurrentDate | F::CurrentTime | F::UtcTimestamp | F::UnixTimestamp
    )
}

/// Returns the length of a unit in microseconds, if it is fixed.
fn unit_micros(unit: IntervalUnit) -> Option<i64> {
    let seconds = match unit {
        IntervalUnit::Microsecond => return Some(1),
        IntervalUnit::Second => 1,
        IntervalUnit::Minute => 60,
        IntervalUnit::Hour => 3_600,
        IntervalUnit::Day => 86_400,
        IntervalUnit::Week => 7 * 86_400,
        IntervalUnit::Month | IntervalUnit::Quarter | IntervalUnit::Year => return None,
    };
    Some(seconds * MICROS_PER_SECOND)
}
