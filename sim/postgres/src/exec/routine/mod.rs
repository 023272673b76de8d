//! Executes user-defined functions and the statements inside them.
//!
//! A call is a frame in the statement journal. While it runs, its statements record their effects
//! as usual. When it ends, those entries are folded into one that holds its result, so re-executing
//! the outer statement does not run the function again ([`StatementJournal::fold`]). A block with
//! `EXCEPTION` is also a frame, because its work may have been rolled back and cannot be replayed
//! from the current rows.
//!
//! Each statement of a volatile function is a separate command, with a new snapshot in READ
//! COMMITTED. The statements of stable and immutable functions use the calling query's snapshot
//! (manual, "Function Volatility Categories").
//!
//! | module | responsibility |
//! | --- | --- |
//! | this module | calling a function and running its SQL statements |
//! | `compile` | what the first call on a connection resolves and locks |
//! | `void` | the result of a SQL function that returns `void` |
//! | `frame` | variables and assignment |
//! | `step` | PL/pgSQL statements |
//! | `result` | `RETURN` and its variants |
//! | `catch` | blocks with `EXCEPTION` |
//! | `control` | `SET` and `LOCK TABLE` |
//! | `fire` | calling trigger functions |
//! | `raise` | `RAISE` and `ASSERT` |
//! | `define` | creating and dropping functions |

mod catch;
mod compile;
mod control;
mod define;
mod fire;
mod frame;
mod raise;
mod result;
mod step;
mod void;

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::dataflow::ResultUse;
use rowlock_engine::interrupt;
use rowlock_engine::trace::{RoutineStatement, TraceEvent};
use rowlock_model::preemption::PointKind;
use rowlock_model::{DbError, Notice, PostgresVersion, Row, Value};
use rowlock_sql_postgres::nesting::with_room;

pub(crate) use self::control::tag_in_function;
pub(crate) use self::frame::State;
use rowlock_sql_postgres::parse::Statement;
use rowlock_sql_postgres::parse::plpgsql::Fragment;
use rowlock_sql_postgres::plan::ddl::Ddl;
use rowlock_sql_postgres::plan::expr::{self, Expr, Scope, Volatility};
use rowlock_sql_postgres::plan::query::OutputColumn;
use rowlock_sql_postgres::plan::routine::{Body, Returns, Routine, RoutineId};
use rowlock_sql_postgres::plan::types::coerce::{Context, can_coerce};
use rowlock_sql_postgres::plan::types::{Type, output};
use rowlock_sql_postgres::plan::variables::Variables;
use rowlock_sql_postgres::plan::{PlanError, PlanKind, argument_variables};

use self::frame::{Datum, Frame, Record};
use super::bound::OuterScope;
use super::field_types::field_uses;
use super::function::unsupported;
use super::select::RowSink;
use super::{Exec, Flow, Preparation, Stop};
use crate::session::statement::{
    Planned, plan_function_statement, reject_permanent_writes, reject_writes,
};
use crate::storage::store::FunctionPlanKey;
use crate::{Entry, StatementJournal, Store, errors};

/// The maximum call depth. Deeper calls are unsupported; the server's limit is its stack size.
const MAX_CALL_DEPTH: usize = 24;

/// The journal record of a completed frame.
#[derive(Clone, Debug, PartialEq)]
pub struct FrameEnd {
    outcome: FrameResult,
    /// The notices that the frame raised.
    notices: Vec<Notice>,
    /// The number of scans that the frame recorded for SERIALIZABLE.
    scans: usize,
}

/// The result of a frame.
#[derive(Clone, Debug, PartialEq)]
enum FrameResult {
    /// The result of a scalar function.
    Value(Value),
    /// The result of a set-returning function.
    Rows(Vec<Row>),
    /// The result of a trigger function.
    Row(Option<Row>),
    /// A block with `EXCEPTION` that succeeded: its variables, and where control continues.
    Block(State, step::Control),
    /// A block with `EXCEPTION` that failed: its variables, and the error to handle.
    Caught(State, Box<DbError>),
}

/// The result of entering a frame.
enum FrameEntry {
    /// The frame must be executed now.
    Execute(FrameStart),
    /// The frame has already completed with this result.
    Replayed(FrameResult),
}

/// The state at the start of a frame.
struct FrameStart {
    entry: usize,
    notices: usize,
    scans: usize,
}

/// The snapshot under which a statement inside a function runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotMode {
    /// Its own, as a separate command.
    Own,
    /// The calling query's (stable and immutable functions).
    Caller,
}

/// The place of a statement in its function. See [`RoutineStatement`] for the ranges.
struct Origin<'r> {
    routine: &'r Routine,
    span: Range<usize>,
    definition: Option<Range<usize>>,
}

impl<'r> Origin<'r> {
    fn of_statement(routine: &'r Routine, statement: &Statement) -> Origin<'r> {
        Origin {
            routine,
            span: statement.offset..statement.end,
            definition: None,
        }
    }

    fn of_fragment(routine: &'r Routine, fragment: &Fragment) -> Origin<'r> {
        Origin {
            routine,
            span: fragment.span.clone(),
            definition: fragment.definition.clone(),
        }
    }
}

impl Exec<'_> {
    /// Begins a frame, or returns its result if it has already completed.
    fn open_frame(&mut self) -> FrameEntry {
        let start = FrameStart {
            entry: self.run.frame_position(),
            notices: self.notices.len(),
            scans: self.run.scans_started(),
        };
        match self.run.replay() {
            None => self.run.record(Entry::Call),
            Some(Entry::Call) => {}
            Some(Entry::Frame(end)) => {
                self.notices.extend(end.notices.iter().cloned());
                self.run.skip_scans(end.scans);
                return FrameEntry::Replayed(end.outcome.clone());
            }
            Some(other) => panic!("the journal has {other:?} where a function is called"),
        }
        FrameEntry::Execute(start)
    }

    /// Ends a frame, folding its journal entries so that it is never re-executed.
    fn close_frame(&mut self, start: &FrameStart, outcome: FrameResult) {
        let end = FrameEnd {
            outcome,
            notices: self.notices[start.notices..].to_vec(),
            scans: self.run.scans_started() - start.scans,
        };
        self.run.fold(start.entry, Entry::Frame(Rc::new(end)));
    }

    /// Calls a function that returns a single value.
    pub(super) fn call_routine(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Value],
    ) -> Result<Value, Stop> {
        let start = match self.open_frame() {
            FrameEntry::Execute(start) => start,
            FrameEntry::Replayed(FrameResult::Value(value)) => return Ok(value),
            FrameEntry::Replayed(other) => {
                panic!("the journal has {other:?} where a function is called")
            }
        };
        let value =
            self.with_search_path(routine, |exec| match (&routine.returns, &routine.body) {
                (Returns::Row(columns), _) => {
                    let row = exec.call_for_row(routine, types, args)?;
                    Ok(row.map_or(Value::Null, |row| {
                        let types = columns.iter().map(|c| c.ty);
                        let fields: Vec<_> = row.iter().cloned().zip(types).collect();
                        Value::text(output::record(&fields))
                    }))
                }
                (_, Body::Unmodeled(function)) => Err(unsupported(function)),
                (_, Body::Sql(statements)) => exec.sql_value(routine, statements, types, args),
                (_, Body::Plpgsql(block)) => {
                    let mut frame = Frame::for_call(routine, types, args);
                    exec.exec_function_body(&mut frame, block)?;
                    exec.returned_value(&frame, types)
                }
            })?;
        self.close_frame(&start, FrameResult::Value(value.clone()));
        Ok(value)
    }

    /// Calls a set-returning function.
    pub(super) fn call_for_rows(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Value],
    ) -> Result<Vec<Row>, Stop> {
        let start = match self.open_frame() {
            FrameEntry::Execute(start) => start,
            FrameEntry::Replayed(FrameResult::Rows(rows)) => return Ok(rows),
            FrameEntry::Replayed(other) => {
                panic!("the journal has {other:?} where a function is called")
            }
        };
        let rows =
            self.with_search_path(routine, |exec| match (&routine.returns, &routine.body) {
                (Returns::Row(columns), _) => {
                    let row = exec.call_for_row(routine, types, args)?;
                    Ok(vec![row.unwrap_or_else(|| null_row(columns))])
                }
                (_, Body::Unmodeled(function)) => Err(unsupported(function)),
                (_, Body::Sql(statements)) => exec.sql_rows(routine, statements, types, args),
                (_, Body::Plpgsql(block)) => {
                    let mut frame = Frame::for_call(routine, types, args);
                    exec.exec_function_body(&mut frame, block)?;
                    Ok(frame.state.rows)
                }
            })?;
        self.close_frame(&start, FrameResult::Rows(rows.clone()));
        Ok(rows)
    }

    /// Runs a function that returns one row. `None` means NULL.
    fn call_for_row(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Value],
    ) -> Result<Option<Row>, Stop> {
        match &routine.body {
            Body::Unmodeled(function) => Err(unsupported(function)),
            Body::Sql(statements) => {
                let rows = self.sql_rows(routine, statements, types, args)?;
                Ok(rows.into_iter().next())
            }
            Body::Plpgsql(block) => {
                let mut frame = Frame::for_call(routine, types, args);
                self.exec_function_body(&mut frame, block)?;
                self.returned_row(&frame)
            }
        }
    }

    /// Returns the rows of a call in `FROM`.
    pub(super) fn routine_rows(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Expr],
        ordinality: bool,
        scope: &Scope<'_>,
    ) -> Result<Vec<Row>, Stop> {
        let mut values = Vec::with_capacity(args.len());
        for arg in args {
            values.push(expr::eval(arg, scope, self)?.into_owned());
        }
        let rows = if routine.strict && values.iter().any(Value::is_null) {
            match &routine.returns {
                Returns::Row(columns) => vec![null_row(columns)],
                _ => Vec::new(),
            }
        } else {
            self.call_for_rows(routine, types, &values)?
        };
        if !ordinality {
            return Ok(rows);
        }
        let numbered = rows.into_iter().zip(1..).map(|(row, n)| {
            let mut row = row.to_vec();
            row.push(Value::Int(n));
            row.into()
        });
        Ok(numbered.collect())
    }

    /// Runs `DO`.
    pub(super) fn run_do(&mut self, routine: &Arc<Routine>) -> Result<(), Stop> {
        self.call_routine(routine, &[], &[]).map(|_| ())
    }

    /// Runs a function body with the search path and the privileges that the function sets.
    fn with_search_path<T>(
        &mut self,
        routine: &Routine,
        body: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        if routine.security_definer && routine.has_ordinary_owner {
            let reason = "SECURITY DEFINER with an owner that is not a superuser";
            return Err(unsupported(&format!(
                "function {} ({reason})",
                routine.name
            )));
        }
        let ran_as_owner = self.runs_as_owner;
        self.runs_as_owner |= routine.security_definer;
        let path = routine.search_path.clone();
        let result = self.with_path(path, |exec| {
            exec.with_call_depth(|exec| exec.with_compilation(routine, body))
        });
        self.runs_as_owner = ran_as_owner;
        result
    }

    /// Runs `body` with another search path, if one is given.
    pub(super) fn with_path<T>(
        &mut self,
        path: Option<Arc<str>>,
        body: impl FnOnce(&mut Self) -> T,
    ) -> T {
        if path.is_none() {
            return body(self);
        }
        let outer = std::mem::replace(&mut self.search_path, path);
        self.reload_schema();
        let result = body(self);
        self.search_path = outer;
        self.reload_schema();
        result
    }

    fn with_call_depth<T>(
        &mut self,
        body: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        let settings = self.store.session(self.session).settings.get();
        if settings
            .show("force_parallel_mode")
            .is_ok_and(|on| &*on == "on")
        {
            return Err(DbError::unsupported("functions in parallel workers", None).into());
        }
        if self.depth >= MAX_CALL_DEPTH {
            return Err(DbError::unsupported("functions that are nested this deeply", None).into());
        }
        self.depth += 1;
        self.store.observe_all_columns();
        let was_order_independent = self.store.begin_order_sensitive();
        let result = body(self).map_err(|stop| match stop {
            // A position in the function's text is meaningless to the client.
            Stop::Error(mut error) => {
                error.position = None;
                Stop::Error(error)
            }
            Stop::Wait => Stop::Wait,
        });
        self.store.is_order_independent = was_order_independent;
        self.depth -= 1;
        result
    }

    fn returned_value(&mut self, frame: &Frame<'_>, types: &[Type]) -> Result<Value, Stop> {
        let routine = frame.routine;
        let result_type = routine.result_type(types);
        if routine.returns == Returns::Void {
            return Ok(Value::text(""));
        }
        if let [(name, _)] = &routine.outputs[..] {
            return Ok(frame.output(name));
        }
        match &frame.state.returned {
            Some((Datum::Value(value), ty)) => {
                self.coerce_for_assignment(value, *ty, result_type.into())
            }
            Some((Datum::Record(record), _)) => {
                let text = record
                    .as_ref()
                    .and_then(Record::text)
                    .unwrap_or(Value::Null);
                self.coerce_for_assignment(&text, Type::Record, result_type.into())
            }
            None => Err(errors::no_return().into()),
        }
    }

    /// Plans the statements of an SQL function and locks their tables.
    fn sql_plans(
        &mut self,
        routine: &Routine,
        statements: &[Statement],
        types: &[Type],
        args: &[Value],
    ) -> Result<Vec<Rc<Planned>>, Stop> {
        let variables = argument_variables(routine, types);
        // Since version 18, each statement is analyzed when it is reached, and is then cached.
        let owner = (self.store.server_version >= PostgresVersion::V18).then_some(routine.id);
        // Earlier versions plan it without the values of the arguments.
        let values = if owner.is_some() { args } else { &[] };
        let mut plans = Vec::with_capacity(statements.len());
        for statement in statements {
            let text = statement_text(statement);
            plans.push(self.plan_body_statement(&text, (&variables, types, values), owner)?);
        }
        if owner.is_none() {
            // Analysis locks the tables of all statements before the first one runs.
            for planned in &plans {
                self.retry_table_locks(self.run.frame_position());
                self.lock_tables(&planned.plan.locks)?;
            }
        }
        Ok(plans)
    }

    fn sql_value(
        &mut self,
        routine: &Routine,
        statements: &[Statement],
        types: &[Type],
        args: &[Value],
    ) -> Result<Value, Stop> {
        let plans = self.sql_plans(routine, statements, types, args)?;
        let mut first = None;
        for (i, planned) in plans.iter().enumerate() {
            let last = i + 1 == plans.len();
            let origin = Origin::of_statement(routine, &statements[i]);
            self.run_nested_plan(planned, args, origin, &mut |_, row| {
                if last && first.is_none() {
                    first = Some(row);
                }
                Ok(Flow::Continue)
            })?;
        }
        let value = first.and_then(|row| row.first().cloned());
        let value = value.unwrap_or(Value::Null);
        if routine.returns == Returns::Void {
            let is_inlined = void::is_inlined(routine, &plans);
            return Ok(if is_inlined { value } else { Value::Null });
        }
        let ty = plans
            .last()
            .and_then(|planned| planned.plan.columns.first())
            .map_or(Type::Text, |column| column.ty);
        self.coerce_for_assignment(&value, ty, routine.result_type(types).into())
    }

    fn sql_rows(
        &mut self,
        routine: &Routine,
        statements: &[Statement],
        types: &[Type],
        args: &[Value],
    ) -> Result<Vec<Row>, Stop> {
        let plans = self.sql_plans(routine, statements, types, args)?;
        let mut rows = Vec::new();
        for (i, planned) in plans.iter().enumerate() {
            let last = i + 1 == plans.len();
            let origin = Origin::of_statement(routine, &statements[i]);
            self.run_nested_plan(planned, args, origin, &mut |_, row| {
                if last {
                    rows.push(row);
                }
                Ok(Flow::Continue)
            })?;
        }
        let Some(planned) = plans.last() else {
            return Ok(rows);
        };
        let (Returns::Row(columns) | Returns::Rows(columns)) = &routine.returns else {
            return Ok(rows);
        };
        let from: Vec<Type> = planned.plan.columns.iter().map(|c| c.ty).collect();
        if routine.returns_any_record {
            check_record_result(&from, columns)?;
        }
        let to = match &routine.result_table {
            Some(table) => table.types.clone(),
            None => columns.iter().map(|column| column.ty.into()).collect(),
        };
        let mut converted = Vec::with_capacity(rows.len());
        for row in rows {
            let mut values = Vec::with_capacity(columns.len());
            for ((value, from), to) in row.iter().zip(&from).zip(&to) {
                values.push(self.coerce_for_assignment(value, *from, *to)?);
            }
            converted.push(values.into());
        }
        Ok(converted)
    }

    /// Plans a statement of a function, with the given variables in scope. Their `values`, if given,
    /// prune partitions. `owner` is the function, if the server caches the statement for it.
    fn plan_body_statement(
        &mut self,
        text: &Arc<str>,
        (variables, types, values): (&Variables, &[Type], &[Value]),
        owner: Option<RoutineId>,
    ) -> Result<Rc<Planned>, Stop> {
        let mut key = FunctionPlanKey {
            text: Arc::clone(text),
            types: types.to_vec(),
            variables: variables.clone(),
            owner,
            stamp: self.visible_schema().1,
            pruning_values: Vec::new(),
        };
        let mut planned = self.function_plan(&key, &[]);
        if let Ok(generic) = &planned {
            let params = generic.plan.pruning_params.iter();
            key.pruning_values = params.filter_map(|at| values.get(*at).cloned()).collect();
            if !key.pruning_values.is_empty() {
                planned = self.function_plan(&key, values);
            }
        }
        match planned {
            Ok(planned) => {
                if let Some(key) = &planned.cache_key {
                    self.check_time_zone(key, &planned)?;
                }
                planned.record_usage(self.store, &[], ResultUse::Observed);
                Ok(planned)
            }
            Err(rejected) => self.handle_rejected(rejected),
        }
    }

    /// Returns the cached plan for `key`, or makes one with these values.
    fn function_plan(
        &mut self,
        key: &FunctionPlanKey,
        values: &[Value],
    ) -> Result<Rc<Planned>, PlanError> {
        if let Some(planned) = self.store.cached_function_plan(key) {
            return Ok(planned);
        }
        let mut planned =
            plan_function_statement(&key.text, &self.schema, &key.types, &key.variables, values)?;
        planned.cache_key = key.owner.map(|id| format!("{} {}", id.0, key.text));
        let setup = &self.store.setup_schema;
        planned.field_uses = field_uses(&planned, &key.variables, &self.schema, setup);
        let planned = Rc::new(planned);
        self.store
            .cache_function_plan(key.clone(), Rc::clone(&planned));
        Ok(planned)
    }

    /// Handles a statement that cannot be planned in the current schema. It fails after acquiring
    /// its table locks, unless it has already run.
    fn handle_rejected(&mut self, rejected: PlanError) -> Result<Rc<Planned>, Stop> {
        let at = self.run.frame_position();
        match &self.run.entries()[at..] {
            // DDL that completed before a wait cannot be planned again, and does not need to be.
            [Entry::Frame(_), ..] => return Ok(Rc::new(Planned::no_change(&self.schema))),
            // The statement had a plan when it started waiting.
            [Entry::Call, ..] if self.run.waits_for_table_since(at + 1) => {
                self.retry_table_locks(at + 1)
            }
            rest if rest.iter().all(|entry| matches!(entry, Entry::Granted(_))) => {}
            _ => {
                let feature = "a function that waits after DDL has removed an object that it used";
                return Err(DbError::unsupported(feature, None).into());
            }
        }
        self.retry_table_locks(self.run.frame_position());
        self.lock_tables(&rejected.locks)?;
        Err(Stop::Error(rejected.error))
    }

    /// If the journal has only table lock requests from entry `from` on, discards the pending
    /// request. The schema may have changed during the wait, so the statement requests the locks
    /// that it needs now.
    fn retry_table_locks(&mut self, from: usize) {
        if self.run.waits_for_table_since(from) {
            self.store.abandon_table_request(self.run);
            self.run.discard_unreplayed();
        }
    }

    /// Returns whether this is a rerun that has not yet passed the place where it was suspended.
    fn is_rerun(&self) -> bool {
        self.run.is_replaying() || self.run.suspended_state().is_some()
    }

    /// Runs a statement of a function. Returns the number of rows affected or returned.
    fn run_nested_plan(
        &mut self,
        planned: &Planned,
        params: &[Value],
        origin: Origin<'_>,
        sink: RowSink<'_>,
    ) -> Result<u64, Stop> {
        let routine = origin.routine;
        // A `DO` block is not stored. Its text is part of the statement that runs it.
        let is_traced = self.store.is_traced() && routine.id.0 != 0;
        if is_traced {
            let entered = TraceEvent::EnteredRoutine(Arc::new(RoutineStatement {
                span: origin.span,
                definition: origin.definition,
                schema: Arc::clone(&routine.schema),
                name: Arc::clone(&routine.name),
                body: Arc::clone(&routine.source),
            }));
            self.store.world.trace.push(self.session, entered);
        }
        let result = self.execute_nested_plan(planned, params, snapshot_mode(routine), sink);
        if is_traced {
            let left = TraceEvent::LeftRoutine {
                is_complete: result.is_ok(),
            };
            self.store.world.trace.push(self.session, left);
        }
        result
    }

    fn execute_nested_plan(
        &mut self,
        planned: &Planned,
        params: &[Value],
        mode: SnapshotMode,
        sink: RowSink<'_>,
    ) -> Result<u64, Stop> {
        let plan = &planned.plan;
        let is_utility = planned.control.is_some() || matches!(plan.kind, PlanKind::Do(_));
        if is_utility && mode == SnapshotMode::Caller {
            let message = format!("{} is not allowed in a non-volatile function", plan.tag);
            return Err(DbError::postgres("0A000", message).into());
        }
        if let Some(control) = &planned.control {
            return self.nested_control(control).map(|()| 0);
        }
        if let PlanKind::Do(block) = &plan.kind {
            return self.run_do(block).map(|()| 0);
        }
        if mode == SnapshotMode::Caller
            && let Err(error) = reject_writes(planned)
        {
            return Err(errors::not_allowed_in_non_volatile(&error).into());
        }
        if self.context.modes.read_only {
            reject_permanent_writes(planned)?;
        }
        if !self.runs_as_owner {
            self.store
                .check_function_privileges(self.session, planned)?;
        }
        if let PlanKind::Ddl(ddl) = &plan.kind {
            interrupt::reserve(super::DDL_COST_BYTES)?;
            return self.nested_ddl(planned, ddl, params);
        }
        let has_waited = self.is_rerun();
        self.retry_table_locks(self.run.frame_position());
        let key = planned.cache_key.as_deref();
        let preparation = key.map_or(Preparation::Unprepared, Preparation::InFunction);
        self.lock_plan(planned, preparation, has_waited)?;
        if matches!(mode, SnapshotMode::Own) && !plan.locks.is_empty() {
            self.store
                .preemption_point(self.run, PointKind::Statement, "")?;
            if plan.locks.iter().any(|lock| lock.locks_indexes) && !self.run.is_replaying() {
                self.store.preemptor.record_progress();
            }
        }
        let outer = OuterScope {
            params,
            outer: None,
        };
        self.nested_ran = true;
        with_room(plan.is_deep, || {
            self.in_statement(Rc::clone(&planned.info), |exec| {
                let mut body = |exec: &mut Exec<'_>| -> Result<u64, Stop> {
                    let count = match &plan.kind {
                        PlanKind::Query(query) => {
                            let mut count = 0;
                            exec.query(query, outer, &mut |exec, row| {
                                count += 1;
                                sink(exec, row)
                            })?;
                            exec.finish_ctes(&query.with, outer)?;
                            count
                        }
                        PlanKind::Write(write) => {
                            let count = exec.write(write, outer, sink)?;
                            exec.finish_ctes(Exec::write_ctes(write), outer)?;
                            count
                        }
                        PlanKind::Ddl(_) | PlanKind::Do(_) => {
                            unreachable!("executed above")
                        }
                    };
                    exec.fire_events()?;
                    exec.check_size_use(plan, &[])?;
                    Ok(count)
                };
                match mode {
                    SnapshotMode::Own => exec.nested(false, body),
                    SnapshotMode::Caller => body(exec),
                }
            })
        })
    }

    /// Executes DDL inside a function. It is a frame, so that it runs only once.
    fn nested_ddl(&mut self, planned: &Planned, ddl: &Ddl, params: &[Value]) -> Result<u64, Stop> {
        let has_waited = self.is_rerun();
        // The statement may have had no plan, and so no frame, when it started waiting.
        self.retry_table_locks(self.run.frame_position());
        let start = match self.open_frame() {
            FrameEntry::Execute(start) => start,
            FrameEntry::Replayed(_) => return Ok(0),
        };
        self.retry_table_locks(self.run.frame_position());
        self.lock_tables(&planned.plan.locks)?;
        self.begin_ddl(&planned.plan, ddl, has_waited)?;
        self.nested_ran = true;
        self.in_statement(Rc::clone(&planned.info), |exec| {
            with_room(planned.plan.is_deep, || {
                exec.nested(false, |exec| exec.atomically(|exec| exec.ddl(ddl, params)))
            })
        })?;
        self.close_frame(&start, FrameResult::Value(Value::Null));
        Ok(0)
    }

    /// Runs `body` as a statement with its own per-statement state. The outer statement's state is
    /// restored afterward, even on error.
    pub(super) fn in_statement<T>(
        &mut self,
        info: Rc<super::PlanInfo>,
        body: impl FnOnce(&mut Self) -> Result<T, Stop>,
    ) -> Result<T, Stop> {
        info.observe_timestamp_constants();
        let once = std::mem::take(&mut self.init_plan_results);
        let info = std::mem::replace(&mut self.info, info);
        let ctes = std::mem::take(&mut self.ctes);
        let addresses = std::mem::take(&mut self.addresses);
        let events = std::mem::take(&mut self.events);
        let rechecks = std::mem::take(&mut self.rechecks);
        let fired = std::mem::take(&mut self.statement_fired);
        let changed = std::mem::take(&mut self.changed);
        let routed = std::mem::take(&mut self.routed);
        let recorded_elsewhere = std::mem::take(&mut self.reads_recorded_elsewhere);
        let result = body(self);
        self.init_plan_results = once;
        self.info = info;
        self.ctes = ctes;
        self.addresses = addresses;
        self.events = events;
        self.rechecks = rechecks;
        self.statement_fired = fired;
        self.changed = changed;
        self.routed = routed;
        self.reads_recorded_elsewhere = recorded_elsewhere;
        result
    }
}

/// Checks the final statement of an SQL function, whose columns have the types `from`, against a column
/// definition list.
fn check_record_result(from: &[Type], columns: &[OutputColumn]) -> Result<(), DbError> {
    if let [Type::Row(_) | Type::Record] = from {
        return Err(DbError::unsupported(
            "an SQL function that selects its whole result row",
            None,
        ));
    }
    let mut pairs = from.iter().zip(columns).zip(1..);
    let detail = match pairs.find(|((from, to), _)| !can_coerce(**from, to.ty, Context::Assignment))
    {
        Some(((from, to), number)) => format!(
            "Final statement returns {from} instead of {} at column {number}.",
            to.ty
        ),
        None if from.len() < columns.len() => "Final statement returns too few columns.".to_owned(),
        None if from.len() > columns.len() => {
            "Final statement returns too many columns.".to_owned()
        }
        None => return Ok(()),
    };
    let message = "return type mismatch in function declared to return record";
    Err(DbError::postgres("42P13", message).with_detail(detail))
}

/// Returns the snapshot mode for the statements of a function.
fn snapshot_mode(routine: &Routine) -> SnapshotMode {
    if routine.volatility == Volatility::Volatile {
        SnapshotMode::Own
    } else {
        SnapshotMode::Caller
    }
}

/// Returns the text of one statement of a multi-statement body.
fn statement_text(statement: &Statement) -> Arc<str> {
    statement
        .text
        .get(statement.offset..statement.end)
        .unwrap_or_default()
        .into()
}

impl StatementJournal {
    /// Returns the number of journal entries that this execution has passed.
    fn frame_position(&self) -> usize {
        self.entries_consumed()
    }
}

impl Store {
    /// Starts the subtransaction of a block with `EXCEPTION`.
    fn open_block(&mut self, session: rowlock_model::schedule::SessionId) -> Result<(), DbError> {
        self.check_subtransaction_depth(session)?;
        self.push_level(session);
        self.session_mut(session).settings.push();
        Ok(())
    }

    /// Releases the block's subtransaction into its parent.
    fn close_block(&mut self, session: rowlock_model::schedule::SessionId) {
        let level = (self.xact(session).levels.len() - 1) as u8;
        self.release_level(session);
        self.release_catalog(session, level);
        let state = self.session_mut(session);
        state.settings.release();
        if state.deferred.iter().any(|d| d.level >= level) {
            for deferred in Rc::make_mut(&mut state.deferred) {
                deferred.level = deferred.level.min(level - 1);
            }
        }
    }
}

/// Returns a row of NULLs.
fn null_row(columns: &[OutputColumn]) -> Row {
    vec![Value::Null; columns.len()].into()
}
