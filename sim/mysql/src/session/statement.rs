//! The life cycle of one statement: planning, metadata locks, implicit transactions, execution and
//! error handling.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::dataflow::{FlowCache, ResultUse};
use rowlock_engine::interrupt;
use rowlock_model::preemption::PointKind;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, Dialect, Isolation, Notice, QueryResult, Value};
use rowlock_sql_mysql_sqlite::bind;
use rowlock_sql_mysql_sqlite::catalog::ConflictAction;
use rowlock_sql_mysql_sqlite::errors::commit_not_allowed;
use rowlock_sql_mysql_sqlite::exec::Outcome;
use rowlock_sql_mysql_sqlite::exec::storage::Stop;
use rowlock_sql_mysql_sqlite::parse::{Parsed, ast};
use rowlock_sql_mysql_sqlite::plan::dataflow::statement_flow;
use rowlock_sql_mysql_sqlite::plan::program::{IntoTarget, Locals};
use rowlock_sql_mysql_sqlite::plan::query::{
    Body, LockStrength, LockWaitPolicy, Query, RangeEntry, RangeKind,
};
use rowlock_sql_mysql_sqlite::plan::{Ddl, InsertSource, Plan, PlanKind};

use super::open_tables::table_lock_requests;
use super::state::{BindSettings, InfoMessage, WaitReason};
use crate::database::MySql;
use crate::errors;
use crate::exec::execute::UsedTables;
use crate::exec::handler::StatementInfo;
use crate::lock::mdl::MdlMode;
use crate::storage::catalog::NameResolver;
use crate::storage::journal::StatementJournal;

/// A parsed statement with its most recently cached plan.
#[derive(Debug)]
pub(crate) struct ParsedStatement {
    /// The syntax tree.
    pub(crate) tree: Parsed,
    /// The SQL text of this statement alone.
    pub(crate) text: Arc<str>,
    plan: RefCell<Option<CachedPlan>>,
}

#[derive(Debug)]
struct CachedPlan {
    stamp: u64,
    schema: Arc<str>,
    /// The session that the plan belongs to, if it has temporary tables.
    owner: Option<SessionId>,
    kinds: Vec<std::mem::Discriminant<Value>>,
    /// The settings that the plan was built with.
    settings: BindSettings,
    planned: Result<Rc<PlannedStatement>, DbError>,
}

/// A plan with the derived information needed to execute it.
#[derive(Debug)]
pub(crate) struct PlannedStatement {
    pub(crate) plan: Plan,
    pub(crate) info: StatementInfo,
    pub(crate) columns: Arc<[Column]>,
    pub(crate) locks: Vec<(Arc<str>, MdlMode)>,
    /// The metadata locks that the statement's triggers and functions may need.
    pub(crate) program_locks: Vec<(Arc<str>, MdlMode)>,
    /// The metadata locks on tables related by foreign keys.
    pub(crate) foreign_key_locks: Vec<(Arc<str>, MdlMode)>,
    /// Whether a locking clause has `NOWAIT`.
    pub(crate) nowait: bool,
    /// Whether the statement contains `FOR UPDATE`.
    locks_exclusively: bool,
    /// Whether the statement uses tables or system views.
    uses_tables: bool,
    flow: FlowCache,
}

/// The reason why a statement did not produce a result.
#[derive(Debug)]
pub(crate) enum Interrupt {
    /// The statement must wait.
    Wait(WaitReason),
    /// The statement failed.
    Error(Box<DbError>),
}

impl From<DbError> for Interrupt {
    fn from(error: DbError) -> Interrupt {
        Interrupt::Error(Box::new(error))
    }
}

impl ParsedStatement {
    pub(crate) fn new(tree: Parsed) -> ParsedStatement {
        ParsedStatement {
            text: tree.statement_text().into(),
            tree,
            plan: RefCell::new(None),
        }
    }
}

/// Calls `visit` on a query and on all queries in its `FROM` and `WITH` clauses.
fn visit_queries(query: &Query, visit: &mut impl FnMut(&Query)) {
    visit(query);
    let mut bodies = vec![&query.body];
    while let Some(body) = bodies.pop() {
        match body {
            Body::Select(select) => {
                for entry in &select.source.range {
                    if let RangeKind::Subquery(query) = &entry.kind {
                        visit_queries(query, visit);
                    }
                }
            }
            Body::Values(_) => {}
            Body::Set { left, right, .. } => {
                visit_queries(left, visit);
                visit_queries(right, visit);
            }
        }
    }
    for cte in &query.with {
        if let rowlock_sql_mysql_sqlite::plan::query::CteBody::Query(query) = &cte.body {
            visit_queries(query, visit);
        }
    }
}

impl PlannedStatement {
    /// Returns the tables that the query of a `CREATE TABLE` locks `FOR UPDATE`.
    pub(crate) fn locked_for_update(&self) -> Vec<Arc<str>> {
        let mut names = Vec::new();
        if let PlanKind::Ddl(ddl) = &self.plan.kind
            && let Ddl::CreateTable {
                rows: Some(query), ..
            } = &**ddl
        {
            visit_queries(query, &mut |query: &Query| {
                let Body::Select(select) = &query.body else {
                    return;
                };
                for entry in &select.source.range {
                    if let RangeKind::Table(table) = &entry.kind
                        && entry
                            .lock
                            .is_some_and(|l| l.strength == LockStrength::Update)
                    {
                        names.push(Arc::clone(&table.name));
                    }
                }
            });
        }
        names
    }

    pub(crate) fn new(plan: Plan, dialect: Dialect) -> PlannedStatement {
        let mut info = StatementInfo::default();
        let mut nowait = false;
        let mut exclusive = false;
        let mut views = false;
        let mut visit = |query: &Query| {
            if let Body::Select(select) = &query.body {
                let is_view = |e: &RangeEntry| matches!(e.kind, RangeKind::Virtual(_));
                views |= select.source.range.iter().any(is_view);
                for lock in select.source.range.iter().filter_map(|e| e.lock) {
                    nowait |= lock.wait_policy == LockWaitPolicy::Fail;
                    exclusive |= lock.strength == LockStrength::Update;
                }
            }
        };
        match &plan.kind {
            PlanKind::Query(query) => {
                info.is_query = true;
                visit_queries(query, &mut visit);
            }
            PlanKind::Insert(insert) => {
                info.writes = true;
                info.handles_duplicates =
                    insert.or == Some(ConflictAction::Replace) || !insert.upserts.is_empty();
                info.ignore = insert.or == Some(ConflictAction::Ignore);
                match &insert.source {
                    InsertSource::Query(query) => visit_queries(query, &mut visit),
                    _ => info.locks_read_tables = true,
                }
            }
            PlanKind::Update(update) => {
                info.writes = true;
                info.ignore = update.or == Some(ConflictAction::Ignore);
                info.locks_read_tables = update.source.range.len() > 1;
                info.reads_assigned_column = update.reads_assigned_column();
                info.reads_target_table = update.source.range.iter().any(|entry| {
                    let RangeKind::Table(table) = &entry.kind else {
                        return false;
                    };
                    let mut of = entry
                        .conditions
                        .iter()
                        .filter_map(|c| c.subquery.as_deref());
                    of.any(|plan| crate::optimizer::sargable::reads_table(&plan.query, table.id))
                });
            }
            PlanKind::Delete(_) => {
                info.is_delete = true;
                info.writes = true;
                info.locks_read_tables = true;
            }
            PlanKind::Ddl(_) => {}
        }
        let column = |c: &rowlock_sql_mysql_sqlite::plan::query::OutputColumn| Column {
            name: c.name.clone(),
            type_name: c.ty.name(dialect).into(),
        };
        PlannedStatement {
            uses_tables: views || !plan.tables.is_empty() || matches!(plan.kind, PlanKind::Ddl(_)),
            locks: with_views(table_lock_requests(&plan.tables), &plan.views),
            program_locks: Vec::new(),
            foreign_key_locks: Vec::new(),
            columns: plan.columns.iter().map(column).collect(),
            info,
            nowait,
            locks_exclusively: exclusive,
            flow: FlowCache::default(),
            plan,
        }
    }
}

/// Merges the metadata locks on tables and views in the order in which the statement mentions them.
fn with_views(
    tables: Vec<(Arc<str>, MdlMode)>,
    views: &[(Arc<str>, usize)],
) -> Vec<(Arc<str>, MdlMode)> {
    if views.is_empty() {
        return tables;
    }
    let mut locks = Vec::new();
    for (at, table) in tables.iter().enumerate() {
        let before = views.iter().filter(|(_, position)| *position == at);
        locks.extend(before.map(|(view, _)| (Arc::clone(view), MdlMode::SharedRead)));
        locks.push(table.clone());
    }
    let trailing = views
        .iter()
        .filter(|(_, position)| *position >= tables.len());
    locks.extend(trailing.map(|(view, _)| (Arc::clone(view), MdlMode::SharedRead)));
    locks
}

impl MySql {
    /// Returns the name resolver for a session's statements.
    pub(crate) fn name_resolver(&self, session: SessionId) -> NameResolver<'_> {
        NameResolver {
            schema: self.store.schema(),
            flavor: self.store.flavor,
            primary_database: self.store.database(),
            database: &self.store.session(session).schema,
            session,
            locals: None,
            settings: self.store.session(session).settings.for_binding(),
        }
    }

    pub(crate) fn plan_statement(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
        args: &[Value],
        locals: Option<&Locals>,
    ) -> Result<Rc<PlannedStatement>, DbError> {
        self.store.record_schema_read();
        let stamp = self.store.schema().stamp;
        let schema = &self.store.session(session).schema;
        let owns = self
            .store
            .schema()
            .temporary_tables(session)
            .next()
            .is_some();
        let owner = owns.then_some(session);
        // Program variables have declared types, whatever their values.
        let typed_args = if locals.is_some() { &[] } else { args };
        let kinds: Vec<_> = typed_args.iter().map(std::mem::discriminant).collect();
        let settings = self.store.session(session).settings.for_binding();
        let mut cache = parsed.plan.borrow_mut();
        if let Some(cached) = &*cache
            && cached.stamp == stamp
            && cached.schema == *schema
            && cached.owner == owner
            && cached.kinds == kinds
            && cached.settings == settings
        {
            return cached.planned.clone();
        }
        let names = NameResolver {
            locals,
            ..self.name_resolver(session)
        };
        let dialect = self.store.flavor.dialect();
        let planned = bind(&parsed.tree, &names, typed_args).and_then(|plan| {
            self.store.schema().check_unmodeled_relatives(&plan)?;
            let prelocks = self.program_locks(session, &plan);
            let mut foreign_key_locks = self.store.foreign_key_locks(&plan);
            foreign_key_locks.extend(prelocks.foreign_key_locks);
            let mut planned = PlannedStatement {
                program_locks: prelocks.tables,
                foreign_key_locks,
                ..PlannedStatement::new(plan, dialect)
            };
            if let PlanKind::Insert(insert) = &planned.plan.kind
                && insert.or == Some(ConflictAction::Replace)
            {
                planned.info.handles_duplicates = !self.store.has_delete_triggers(&insert.table);
            }
            Ok(Rc::new(planned))
        });
        // After an interrupt, the lists of locks may be incomplete.
        interrupt::check()?;
        *cache = Some(CachedPlan {
            stamp,
            schema: Arc::clone(schema),
            owner,
            kinds,
            settings,
            planned: planned.clone(),
        });
        planned
    }

    /// Starts or resumes a statement once its settings are in effect.
    pub(super) fn execute_statement(
        &mut self,
        session: SessionId,
        parsed: &ParsedStatement,
        args: &[Value],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        if let Some(result) = journal.uncommitted.take() {
            return self.finish_statement(session, journal, Ok(result));
        }
        if !journal.resumed {
            journal.text = Arc::clone(&parsed.text);
        }
        if !journal.resumed && self.store.session(session).reported_id != 0 {
            self.store.session_mut(session).reported_id = 0;
        }
        if let Some(error) = self.wait_error(session, journal) {
            return self.finish_statement(session, journal, Err(error.into()));
        }
        if journal.caller_context.is_some() && parsed.tree.tree.ends_transaction() {
            return Err(commit_not_allowed(self.store.flavor.dialect()).into());
        }
        if let Err(error) = self.enter_database(session, parsed) {
            return self.finish_statement(session, journal, Err(error.into()));
        }
        if let ast::Statement::Control(control) = &parsed.tree.tree {
            if parsed.tree.tree.ends_transaction() {
                self.pause_before_statement(journal)?;
            }
            self.store.record_control(control);
            let result = self.control(session, control, parsed, args, journal);
            self.store.check_analyzed_settings(session);
            return result;
        }
        let planned = self.plan_statement(session, parsed, args, journal.locals.as_deref());
        let planned = match planned {
            Ok(planned) => planned,
            Err(error) => {
                let opened = self.open_tables_for_invalid(session, parsed, args, &error, journal);
                return self.finish_statement(session, journal, opened.and(Err(error.into())));
            }
        };
        if planned.uses_tables {
            self.pause_before_statement(journal)?;
        }
        if !journal.resumed {
            self.check_plan(session, parsed, &planned.plan.kind)?;
        }
        journal.uses_tables = planned.uses_tables;
        if !journal.resumed && !planned.plan.warnings.is_empty() {
            journal
                .warnings
                .extend(planned.plan.warnings.iter().cloned());
        }
        if let PlanKind::Ddl(ddl) = &planned.plan.kind {
            self.store.observe_all_columns();
            let result = self.ddl(session, ddl, &planned, journal);
            return self.finish_statement(session, journal, result);
        }
        let into = match &parsed.tree.tree {
            ast::Statement::Query(query) => &query.into[..],
            _ => &[],
        };
        let result = self.run_analyzed(session, &planned, args, into, journal);
        if let Ok(result) = &result
            && self.store.preemptor.is_armed()
            && journal.caller_context.is_none()
            && let Some(point) = self.store.pause_before_commit(session)
        {
            journal.uncommitted = Some(result.clone());
            return Err(Interrupt::Wait(WaitReason::Pause(point)));
        }
        self.finish_statement(session, journal, result)
    }

    /// Like `run_dml`, but informs the data-flow analysis and the preemptor if they are on.
    fn run_analyzed(
        &mut self,
        session: SessionId,
        planned: &PlannedStatement,
        args: &[Value],
        into: &[IntoTarget],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        self.store.check_analyzed_settings(session);
        let result_use = self.store.result_use;
        if self.store.usage.is_none() && !self.store.preemptor.is_armed() {
            return self.run_dml(session, planned, args, into, journal);
        }
        let flow = planned.flow.get(args, || {
            rowlock_engine::stack::grow(|| statement_flow(&planned.plan, args))
        });
        journal.ignores_clock = !flow.reads_clock();
        if flow.reads_clock() && !journal.resumed {
            // The time is fixed when the statement starts, so others can act before it is used.
            self.store.preemptor.record_progress();
        }
        if let Some(usage) = &mut self.store.usage {
            usage.record(&flow, args, result_use);
            if !into.is_empty() {
                usage.observe_everything();
            }
        }
        let result = self.run_dml(session, planned, args, into, journal)?;
        if let (Some(usage), ResultUse::Sent) = (&mut self.store.usage, result_use) {
            usage.record_result(&flow, &result.rows);
        }
        Ok(result)
    }

    /// Marks the preemption point before a statement that follows another one in the same step.
    fn pause_before_statement(&mut self, journal: &StatementJournal) -> Result<(), Interrupt> {
        let preemptor = &mut self.store.preemptor;
        if journal.resumed || !preemptor.is_armed() {
            return Ok(());
        }
        if let Some(point) = preemptor.reach(PointKind::Statement, "") {
            return Err(Interrupt::Wait(WaitReason::Pause(point)));
        }
        Ok(())
    }

    /// Returns the error for a statement whose wait ended in a deadlock or a timeout.
    pub(crate) fn wait_error(
        &self,
        session: SessionId,
        journal: &mut StatementJournal,
    ) -> Option<DbError> {
        if journal.program.is_some() {
            // The statement that waited belongs to the running program.
            return None;
        }
        let reserves = std::mem::take(&mut journal.waits_to_reserve);
        let error = if self.store.trx(session).is_deadlock_victim {
            errors::deadlock()
        } else if journal.timed_out && journal.waits_for_lock {
            journal.timed_out = false;
            errors::lock_wait_timeout()
        } else {
            return None;
        };
        Some(if reserves {
            errors::auto_increment_failed(&error)
        } else {
            error
        })
    }

    /// Opens a transaction if none is open.
    pub(crate) fn open_transaction(&mut self, session: SessionId) {
        let state = self.store.session(session);
        if state.in_transaction || self.store.trx(session).joined {
            return;
        }
        let level = state.next.isolation.unwrap_or(state.settings.isolation);
        let read_only = state.next.read_only.unwrap_or(state.settings.read_only);
        let autocommit = state.settings.autocommit;
        let state = self.store.session_mut(session);
        state.level = level;
        state.read_only = read_only;
        state.in_transaction = !autocommit;
        state.next = super::state::NextTransaction::default();
    }

    fn run_dml(
        &mut self,
        session: SessionId,
        planned: &PlannedStatement,
        args: &[Value],
        into: &[IntoTarget],
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, Interrupt> {
        if !into.is_empty() && into.len() != planned.columns.len() {
            let message = "The used SELECT statements have a different number of columns";
            return Err(errors::mysql(1222, "21000", message).into());
        }
        if !journal.resumed && journal.caller_context.is_none() {
            self.open_transaction(session);
            let level = self.store.session(session).level;
            self.store.world.trace.push_level(session, level);
        }
        let state = self.store.session(session);
        let writes = planned.info.writes || planned.locks_exclusively;
        if state.read_only && writes && !planned.locks.is_empty() {
            return Err(errors::read_only(self.store.flavor).into());
        }
        let is_autocommit = !state.in_transaction && state.settings.autocommit;
        if let Some(context) = &journal.caller_context {
            self.check_tables_in_use(planned, context)?;
        }
        self.open_tables(session, planned, journal)?;
        if journal.undo_start.is_none() {
            journal.undo_start = Some(self.store.trx(session).undo.len());
        }
        let mut info = planned.info;
        // MariaDB 10.11 turns this into a multi-table update.
        info.locks_read_tables |=
            info.reads_target_table && self.store.flavor.evaluates_subqueries_per_row();
        info.is_autocommit_query = is_autocommit && !info.writes;
        let used = UsedTables {
            direct: &planned.locks,
            via_programs: &planned.program_locks,
        };
        let outcome = self.execute(session, args, (info, used), journal, |executor| {
            executor.run(&planned.plan)
        })?;
        if !into.is_empty() {
            return Ok(self.select_into(session, into, &outcome, journal)?);
        }
        Ok(self.build_result(session, planned, outcome, journal))
    }

    /// Executes the assignment of `SELECT .. INTO @a, b`, which takes one row, or warns if there is
    /// none.
    fn select_into(
        &mut self,
        session: SessionId,
        into: &[IntoTarget],
        outcome: &Outcome,
        journal: &mut StatementJournal,
    ) -> Result<QueryResult, DbError> {
        if outcome.rows.len() > 1 {
            let message = "Result consisted of more than one row";
            return Err(errors::mysql(1172, "42000", message));
        }
        let state = self.store.session_mut(session);
        let found = outcome.rows.len() as i64;
        state.row_count = found;
        state.found_rows = found;
        match outcome.rows.first() {
            Some(row) => {
                for (to, value) in into.iter().zip(row.iter()) {
                    match to {
                        IntoTarget::User(name) => {
                            self.store.set_user_variable(session, name, value.clone())
                        }
                        IntoTarget::Variable(variable) => {
                            journal.assigned.push((*variable, value.clone()))
                        }
                    }
                }
            }
            None => {
                let message = "No data - zero rows fetched, selected, or processed";
                journal.warnings.push((1329, message.to_owned()));
            }
        }
        Ok(QueryResult {
            affected: found as u64,
            notices: notices(journal),
            ..QueryResult::tag("SELECT")
        })
    }

    fn build_result(
        &mut self,
        session: SessionId,
        planned: &PlannedStatement,
        outcome: Outcome,
        journal: &mut StatementJournal,
    ) -> QueryResult {
        self.describe_result(session, planned);
        if outcome.matched > outcome.changed {
            self.store.world.trace.record_equal_write();
        }
        let state = self.store.session_mut(session);
        if let Some(id) = journal.insert_id {
            state.last_insert_id = id;
        }
        state.reported_id = journal.insert_id.or(journal.last_written_id).unwrap_or(0);
        state.info_message = match &planned.plan.kind {
            PlanKind::Update(_) => InfoMessage::Rows {
                matched: outcome.matched,
                changed: outcome.changed,
                warnings: journal.warnings.len(),
            },
            PlanKind::Insert(insert) => match &insert.source {
                InsertSource::Values(rows) if rows.len() == 1 => InfoMessage::Empty,
                _ if insert.or.is_some() || !insert.upserts.is_empty() => InfoMessage::NotModeled,
                _ => InfoMessage::Records {
                    records: outcome.changed,
                    warnings: journal.warnings.len(),
                },
            },
            _ => InfoMessage::Empty,
        };
        let is_query = matches!(planned.plan.kind, PlanKind::Query(_));
        let affected = if is_query {
            0
        } else if state.reports_found_rows {
            outcome.matched
        } else {
            outcome.changed
        };
        state.row_count = if planned.columns.is_empty() {
            i64::try_from(affected).unwrap_or(i64::MAX)
        } else {
            -1
        };
        if is_query {
            state.found_rows = i64::try_from(outcome.found).unwrap_or(i64::MAX);
        }
        QueryResult {
            columns: Arc::clone(&planned.columns),
            rows: outcome.rows.into(),
            affected,
            tag: planned.plan.tag.into(),
            notices: notices(journal),
        }
    }

    /// Finishes a statement: rolls back as needed after an error, and ends an autocommit
    /// transaction.
    pub(crate) fn finish_statement(
        &mut self,
        session: SessionId,
        journal: &mut StatementJournal,
        result: Result<QueryResult, Interrupt>,
    ) -> Result<QueryResult, Interrupt> {
        if let Err(Interrupt::Wait(_)) = &result {
            return result;
        }
        if journal.caller_context.is_some() {
            // The statement that invoked the trigger or function finishes on its behalf.
            if result.is_err() {
                self.cancel_waits(session);
            }
            return result;
        }
        self.end_table_use(session, journal);
        if let Err(Interrupt::Error(error)) = &result {
            self.rollback_failed_statement(session, journal, error);
        }
        let state = self.store.session(session);
        let is_transaction_over = !state.in_transaction;
        let level = state.level;
        if is_transaction_over {
            if result.is_ok() {
                self.store.commit(session);
            } else {
                self.store.rollback(session);
            }
            self.store.release_metadata(session, false);
        } else {
            self.store.end_statement_locking(session);
            if level <= Isolation::ReadCommitted {
                self.store.close_view(session);
            }
        }
        result
    }

    /// Cancels any lock wait of the session.
    pub(super) fn cancel_waits(&mut self, session: SessionId) {
        self.store.withdraw_wait(session);
        self.store.withdraw_metadata(session);
        self.store.cancel_user_wait(session);
    }

    /// Aborts a statement and its running programs from outside.
    pub(crate) fn abort_statement(
        &mut self,
        session: SessionId,
        journal: &mut StatementJournal,
        error: &DbError,
    ) {
        if let Some(mut program) = journal.program.take() {
            self.abort_statement(session, &mut program.journal, error);
        }
        let ended = self.finish_statement(session, journal, Err(error.clone().into()));
        debug_assert!(ended.is_err());
    }

    fn rollback_failed_statement(
        &mut self,
        session: SessionId,
        journal: &StatementJournal,
        error: &DbError,
    ) {
        self.store.session_mut(session).row_count = -1;
        self.cancel_waits(session);
        if journal.locks_tables
            && !self
                .store
                .has_read_lock(session, crate::lock::global_read::GLOBAL)
        {
            self.store.release_metadata(session, true);
        }
        let doomed = std::mem::take(&mut self.store.trx_mut(session).is_deadlock_victim);
        let timed_out = &*error.code == "1205"
            && journal.waits_for_row
            && self.store.globals().rolls_back_on_timeout;
        // A deadlock has already rolled back the transaction, unless it involved only user locks.
        let ends = timed_out
            || doomed
            || &*error.code == "1020"
            || (&*error.code == "1213" && !journal.user_deadlock);
        if ends {
            self.store.rollback(session);
            self.store.release_metadata(session, false);
            let state = self.store.session_mut(session);
            state.in_transaction = false;
            state.savepoints.clear();
        } else if let Some(changes) = journal.undo_start {
            self.store.rollback_to(session, changes);
        }
    }
}

/// Converts the statement's warnings to notices.
pub(crate) fn notices(journal: &StatementJournal) -> Arc<[Notice]> {
    let notice = |(code, message): &(u16, String)| Notice {
        severity: "WARNING".into(),
        message: format!("{code}: {message}").into(),
    };
    journal.warnings.iter().map(notice).collect()
}

pub(crate) fn stop_to_interrupt(stop: Stop, waiting: Option<WaitReason>) -> Interrupt {
    match stop {
        Stop::Wait => Interrupt::Wait(waiting.unwrap_or(WaitReason::Row)),
        Stop::Error(error) => Interrupt::Error(error),
    }
}

pub(crate) fn mdl_error_to_interrupt(error: crate::lock::mdl::MdlError) -> Interrupt {
    use crate::lock::mdl::MdlError;
    match error {
        MdlError::Wait => Interrupt::Wait(WaitReason::Metadata),
        MdlError::Busy => errors::lock_wait_timeout().into(),
        MdlError::Deadlock => errors::deadlock().into(),
    }
}
