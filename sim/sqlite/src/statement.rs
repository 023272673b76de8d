//! Runs one statement: acquires its locks, executes it, undoes it on error, and commits it in
//! autocommit mode.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::trace::TraceEvent;
use rowlock_model::preemption::PreemptionPoint;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, QueryResult, Value};
use rowlock_sql_mysql_sqlite::catalog::ConflictAction;
use rowlock_sql_mysql_sqlite::errors;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::exec::{Executor, Outcome};
use rowlock_sql_mysql_sqlite::limits;
use rowlock_sql_mysql_sqlite::parse::Parsed;
use rowlock_sql_mysql_sqlite::parse::ast::{Control, Statement};
use rowlock_sql_mysql_sqlite::plan::{Ddl, Plan, PlanKind, TableUse};
use rowlock_sql_mysql_sqlite::types::DeclaredType;

use crate::ddl::precheck;
use crate::exec::Exec;
use crate::foreign_key;
use crate::image::{Image, Schema, is_temporary};
use crate::session::{Lock, LockRequest};
use crate::tracing::StatementTrace;
use crate::{CachedPlan, Sqlite};

/// The reason why a statement did not produce a result.
#[derive(Debug)]
pub(super) enum Interrupt {
    /// It is polling for a lock.
    Wait(LockRequest),
    /// It has finished executing and is polling for the lock that its commit needs.
    WaitCommit(Box<QueryResult>),
    /// It was preempted, and starts again with the locks that it has taken.
    Pause(PreemptionPoint),
    /// It failed.
    Error(Box<DbError>),
}

impl Interrupt {
    pub(super) fn error(error: DbError) -> Interrupt {
        Interrupt::Error(Box::new(error))
    }
}

/// The result of executing a statement, before any commit or rollback.
enum ExecResult {
    Done(QueryResult),
    Failed(DbError, ConflictAction),
}

impl Sqlite {
    pub(super) fn run_statement(
        &mut self,
        session: SessionId,
        parsed: &Rc<Parsed>,
        args: &[Value],
    ) -> Result<QueryResult, Interrupt> {
        limits::work(16).map_err(Interrupt::error)?;
        let Statement::Control(control) = &parsed.tree else {
            return self.run_planned(session, parsed, args, true);
        };
        let Some(query) = self.pragma_query(control) else {
            return self.run_control(session, control, parsed);
        };
        let may_read_file = self.pragma_reads_file(session, control);
        let mut result = self.run_planned(session, &query, &[], may_read_file)?;
        result.tag = "PRAGMA".into();
        Ok(result)
    }

    /// Runs a statement that has a plan. A query takes no lock unless it `may_read_file`.
    fn run_planned(
        &mut self,
        session: SessionId,
        parsed: &Rc<Parsed>,
        args: &[Value],
        may_read_file: bool,
    ) -> Result<QueryResult, Interrupt> {
        self.record_schema_read(session);
        let plan = self.plan(session, parsed).map_err(|error| {
            // SQLite checks whether its schema is stale before it reports an unknown name.
            self.reload_schema(session);
            Interrupt::error(error)
        })?;
        let (writes, reads) = self.required_access(session, &plan);
        let reads = reads && may_read_file;
        let starts_as_write = writes || self.writes_by_stale_schema(session, parsed, &plan);
        if starts_as_write && self.session(session).settings.query_only {
            let error = errors::sqlite(8, "attempt to write a readonly database");
            return Err(Interrupt::error(error));
        }
        let held = self.session(session).lock;
        let uses_busy_handler = held == Lock::None;
        if starts_as_write {
            self.lock_reserved(session).map_err(|rejected| {
                self.handle_lock_error(session, rejected, uses_busy_handler, LockRequest::Write)
            })?;
            if !writes && !self.session(session).in_transaction {
                // The statement starts again with the current schema. Only a transaction block
                // keeps the write lock.
                self.rollback(session);
            }
        }
        if reads && !writes {
            self.lock_shared(session).map_err(|rejected| {
                self.handle_lock_error(session, rejected, uses_busy_handler, LockRequest::Read)
            })?;
        }
        if starts_as_write || reads {
            self.reload_schema(session);
        }
        let exec_result = self.execute_plan(session, &plan, args);
        let autocommit = !self.session(session).in_transaction;
        match exec_result {
            ExecResult::Done(result) => {
                if autocommit {
                    self.autocommit(session, result.clone())?;
                }
                Ok(result)
            }
            ExecResult::Failed(error, action) => {
                if action == ConflictAction::Fail && autocommit {
                    // OR FAIL keeps the earlier changes, so they are committed.
                    match self.commit(session) {
                        Ok(()) => {}
                        Err(Interrupt::Wait(_)) => {
                            self.rollback(session);
                            let feature = "OR FAIL in a statement whose commit has to wait";
                            return Err(Interrupt::error(DbError::unsupported(feature, None)));
                        }
                        Err(busy) => {
                            self.rollback(session);
                            return Err(busy);
                        }
                    }
                } else if action == ConflictAction::Rollback || autocommit {
                    self.rollback(session);
                }
                Err(Interrupt::error(error))
            }
        }
    }

    /// Commits an autocommit statement. If the file is busy and the connection does not wait, the
    /// statement is rolled back.
    pub(super) fn autocommit(
        &mut self,
        session: SessionId,
        result: QueryResult,
    ) -> Result<(), Interrupt> {
        match self.commit(session) {
            Ok(()) => Ok(()),
            Err(Interrupt::Wait(_)) => Err(Interrupt::WaitCommit(Box::new(result))),
            Err(other) => {
                self.rollback(session);
                Err(other)
            }
        }
    }

    /// Returns whether a statement writes the database file and whether it reads it. Temporary
    /// tables are not part of the file.
    fn required_access(&self, session: SessionId, plan: &Plan) -> (bool, bool) {
        let reads_rows =
            plan.reads_virtual || plan.tables.iter().any(|(table, _)| !table.temporary);
        match &plan.kind {
            PlanKind::Query(_) => (false, reads_rows),
            PlanKind::Ddl(ddl) => {
                let state = self.session(session);
                let visible = state.image(&self.file().image).clone();
                let schema = visible.with_temp_tables(&state.temporary).schema;
                match precheck(&schema, ddl) {
                    Some(reads) => (false, reads),
                    None if is_temporary_change(&schema, ddl) => (false, reads_rows),
                    None => (true, true),
                }
            }
            _ => {
                let is_write = |use_: TableUse| use_ == TableUse::Write;
                let mut tables = plan.tables.iter();
                let writes = tables.any(|(table, use_)| is_write(*use_) && !table.temporary);
                (writes, writes || reads_rows)
            }
        }
    }

    /// Returns whether a DDL statement writes the file according to a stale cached schema. SQLite
    /// notices that the schema has changed only after it has acquired the write lock.
    fn writes_by_stale_schema(&self, session: SessionId, parsed: &Parsed, plan: &Plan) -> bool {
        let state = self.session(session);
        let (PlanKind::Ddl(ddl), Some(stale)) = (&plan.kind, &state.stale_schema) else {
            return false;
        };
        let visible = Image::clone(stale).with_temp_tables(&state.temporary);
        precheck(&visible.schema, ddl).is_none()
            && !is_temporary_change(&visible.schema, ddl)
            && rowlock_sql_mysql_sqlite::bind(parsed, &visible, &[]).is_ok()
    }

    /// Makes a connection cache the schema that it reads, which is stale only in an old snapshot.
    fn reload_schema(&mut self, session: SessionId) {
        let state = self.session(session);
        if state.stale_schema.is_none() {
            return;
        }
        let snapshot = state.snapshot.as_ref().map(|(image, _)| Rc::clone(image));
        let stale = snapshot.filter(|image| !Rc::ptr_eq(&image.schema, &self.file().image.schema));
        self.session_mut(session).stale_schema = stale;
    }

    /// Leaves the other connections with the committed schema, which `session` is about to replace.
    pub(super) fn outdate_cached_schemas(&mut self, session: SessionId) {
        let committed = Rc::clone(&self.file().image);
        let others: Vec<SessionId> = self.sessions().filter(|other| *other != session).collect();
        for other in others {
            if self.session(other).stale_schema.is_none() {
                self.session_mut(other).stale_schema = Some(Rc::clone(&committed));
            }
        }
    }

    /// Returns the plan of a statement for the schema that the connection sees.
    fn plan(&mut self, session: SessionId, parsed: &Rc<Parsed>) -> Result<Rc<Plan>, DbError> {
        let committed = Rc::clone(&self.file().image);
        let state = self.session(session);
        let image = state.image(&committed);
        if !state.temporary.is_empty() {
            let visible = image.clone().with_temp_tables(&state.temporary);
            return Ok(Rc::new(rowlock_sql_mysql_sqlite::bind(
                parsed,
                &visible,
                &[],
            )?));
        }
        let key = Rc::as_ptr(parsed) as usize;
        if let Some(existing) = self.plans.get(&key)
            && existing.schema.as_ptr() == Rc::as_ptr(&image.schema)
        {
            return Ok(Rc::clone(&existing.plan));
        }
        let schema = Rc::downgrade(&image.schema);
        let plan = Rc::new(rowlock_sql_mysql_sqlite::bind(parsed, image, &[])?);
        let cached = CachedPlan {
            _statement: Rc::clone(parsed),
            schema,
            plan: Rc::clone(&plan),
        };
        self.plans.insert(key, cached);
        Ok(plan)
    }

    /// Executes a plan on the connection's image. An error undoes the statement, unless its
    /// conflict resolution keeps the earlier changes.
    fn execute_plan(&mut self, session: SessionId, plan: &Plan, args: &[Value]) -> ExecResult {
        let committed = Rc::clone(&self.file().image);
        let state = self.session(session);
        let file = Rc::clone(&state.image(&committed).schema);
        let image = state
            .image(&committed)
            .clone()
            .with_temp_tables(&state.temporary);
        let settings = state.settings;
        let counts = state.counts;
        let drawn = (session, state.drawn);
        let now = self.now();
        let mut exec = Exec::new(image.clone(), args, now, settings, counts, drawn);
        exec.has_key_gaps = self.has_key_gaps;
        exec.skipped_draws = self.draws.skipped;
        if self.world.trace.traces_rows() {
            exec.tracing = Some(StatementTrace {
                snapshot: self.snapshot_number(session),
                traces: Vec::new(),
            });
        }
        let (result, rows_changed) = run(&mut exec, plan);
        let result = result.and_then(|query_result| {
            let rejected = settings.foreign_keys
                && !exec.writes.is_empty()
                && exec
                    .row_writes
                    .adds_violations(&image, &exec.image, settings)?;
            if rejected {
                Err(foreign_key::violation_error())
            } else {
                Ok(query_result)
            }
        });
        let mut reads = exec.reads;
        let mut writes = exec.writes;
        let has_written = !writes.is_empty();
        reads.retain(|table| !is_temporary(*table));
        writes.retain(|table| !is_temporary(*table));
        for table in &reads {
            self.record_table(*table, false);
        }
        for table in &writes {
            self.record_table(*table, true);
        }
        if exec.read_counts {
            self.observe_counters();
        }
        if exec.read_clock {
            self.has_read_clock = true;
            self.record_clock(false);
        }
        let mut counts = exec.counts;
        let (_, drawn) = exec.drawn;
        let tracing = exec.tracing.take();
        let (keep, exec_result) = match result {
            Ok(query_result) => {
                if let Some(changed) = rows_changed {
                    counts.changes = changed;
                    counts.total_changes += changed;
                    if changed > 0 && !has_written {
                        self.world.trace.record_equal_write();
                    }
                }
                (true, ExecResult::Done(query_result))
            }
            Err(error) => {
                let action = exec.conflict_action.unwrap_or_default();
                if !matches!(plan.kind, PlanKind::Query(_) | PlanKind::Ddl(_)) {
                    counts.changes = 0;
                }
                if action == ConflictAction::Fail {
                    counts.changes = exec.rows_written;
                    counts.total_changes += exec.rows_written;
                }
                (
                    action == ConflictAction::Fail,
                    ExecResult::Failed(error, action),
                )
            }
        };
        for trace in tracing.into_iter().flat_map(|tracing| tracing.traces) {
            let writes = matches!(trace, TraceEvent::Write { .. });
            if keep || !writes {
                self.world.trace.push(session, trace);
            }
        }
        let before = self.session(session).drawn;
        if drawn != before {
            self.draws.record_draw();
            self.world
                .trace
                .push(session, TraceEvent::RandomDraw(before));
        }
        if let PlanKind::Ddl(ddl) = &plan.kind
            && let Some(feature) = ddl.rewrites_rows().filter(|_| keep)
        {
            self.world
                .trace
                .push(session, TraceEvent::Untraced(feature));
        }
        let (after, temporary) = exec.image.split_temp_tables(&file);
        let schema_changed = !Rc::ptr_eq(&after.schema, &file);
        let state = self.session_mut(session);
        state.counts = counts;
        state.drawn = drawn;
        if keep && !(temporary.is_empty() && state.temporary.is_empty()) {
            state.temporary = Rc::new(temporary);
        }
        if schema_changed || !writes.is_empty() {
            state.dirty = true;
            if keep {
                state.private_image = Some(after);
            }
        }
        exec_result
    }

    fn run_control(
        &mut self,
        session: SessionId,
        control: &Control,
        parsed: &Parsed,
    ) -> Result<QueryResult, Interrupt> {
        let tag = match control {
            Control::Begin(kind) => {
                self.begin(session, *kind)?;
                "BEGIN"
            }
            Control::Commit { .. } => {
                self.commit_statement(session)?;
                "COMMIT"
            }
            Control::Rollback { .. } => {
                self.rollback_statement(session)?;
                "ROLLBACK"
            }
            Control::Savepoint(name) => {
                self.savepoint(session, &name.name);
                "SAVEPOINT"
            }
            Control::RollbackTo(name) => {
                self.rollback_to(session, &name.name)?;
                "ROLLBACK"
            }
            Control::Release(name) => {
                self.release_savepoint(session, &name.name)?;
                "RELEASE"
            }
            Control::Vacuum => {
                self.vacuum(session)?;
                self.autocommit(session, QueryResult::tag("VACUUM"))?;
                "VACUUM"
            }
            Control::Pragma {
                schema,
                name,
                value,
            } => return self.pragma(session, schema.as_ref(), name, value.as_deref()),
            _ => {
                let error = DbError::unsupported("this statement", Some(parsed.offset));
                return Err(Interrupt::error(error));
            }
        };
        Ok(QueryResult::tag(tag))
    }
}

/// Runs a plan. Returns its result and, for `INSERT`, `UPDATE` and `DELETE`, the number of changed
/// rows.
fn run(exec: &mut Exec<'_>, plan: &Plan) -> (Result<QueryResult, DbError>, Option<i64>) {
    let outcome = match &plan.kind {
        PlanKind::Ddl(ddl) => exec.ddl(ddl).map(|()| Outcome::default()),
        _ => Executor::new(exec, rowlock_model::Dialect::Sqlite).run(plan),
    };
    let outcome = match outcome {
        Ok(outcome) => outcome,
        Err(Stop::Error(error)) => return (Err(*error), None),
        Err(Stop::Wait) => {
            panic!("an SQLite statement waits only before it starts or after it finishes")
        }
    };
    let counts = matches!(
        plan.kind,
        PlanKind::Insert(_) | PlanKind::Update(_) | PlanKind::Delete(_)
    );
    let columns = plan.columns.iter().map(|column| Column {
        name: column.name.clone(),
        type_name: type_name(column.ty.declared.as_ref()),
    });
    let result = QueryResult {
        columns: columns.collect(),
        rows: outcome.rows.into(),
        affected: if counts { outcome.changed } else { 0 },
        ..QueryResult::tag(plan.tag)
    };
    let changed = i64::try_from(outcome.changed).unwrap_or(i64::MAX);
    (Ok(result), counts.then_some(changed))
}

/// Returns the type name that the driver of the live sessions reports for a declared type. It is
/// `null` for expressions and unknown types.
fn type_name(declared: Option<&DeclaredType>) -> Arc<str> {
    let Some(DeclaredType::Sqlite { name, .. }) = declared else {
        return "null".into();
    };
    let name = name.to_ascii_lowercase();
    let has = |part: &str| name.contains(part);
    match name.as_str() {
        "boolean" | "bool" => "boolean",
        "date" => "date",
        "time" => "time",
        "datetime" | "timestamp" => "datetime",
        _ if has("int") => "integer",
        _ if has("char") || has("clob") || has("text") => "text",
        _ if has("blob") => "blob",
        _ if has("real") || has("floa") || has("doub") => "real",
        _ => "null",
    }
    .into()
}

/// Returns whether a DDL statement affects only temporary tables.
fn is_temporary_change(schema: &Schema, ddl: &Ddl) -> bool {
    match ddl {
        Ddl::CreateTable { table, .. } => table.temporary,
        Ddl::CreateIndex { table, .. } | Ddl::Redefine { table, .. } => table.temporary,
        Ddl::DropTable { names, .. } => names
            .iter()
            .all(|name| schema.table(name).is_some_and(|table| table.temporary)),
        Ddl::DropIndex { name, .. } => schema
            .table_of_index(name)
            .is_some_and(|table| table.temporary),
        _ => false,
    }
}
