//! Runs one statement of a session from text to result, including planning, transaction management
//! and error handling.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::dataflow::{FlowCache, ResultUse, StatementFlow};
use rowlock_engine::interrupt;
use rowlock_engine::protocol::Description;
use rowlock_engine::trace::TraceEvent;
use rowlock_model::preemption::PointKind;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Column, DbError, Isolation, QueryResult, Value};
use rowlock_sql_postgres::nesting::with_room;
use rowlock_sql_postgres::parse::control::{Control, TableLockMode};
use rowlock_sql_postgres::parse::{self, Statement, StatementKind};
use rowlock_sql_postgres::plan::catalog::TEMPORARY;
use rowlock_sql_postgres::plan::dataflow::statement_flow;
use rowlock_sql_postgres::plan::ddl::Ddl;
use rowlock_sql_postgres::plan::types::Type;
use rowlock_sql_postgres::plan::types::output::IsoIntervals;
use rowlock_sql_postgres::plan::variables::Variables;
use rowlock_sql_postgres::plan::{
    Plan, PlanError, PlanKind, TableLock, argument_type, bind_in_routine, bind_with_values,
};

use super::prepared::PreparedPlans;
use super::report::localize_rows;
use super::state::{BlockState, DeferredCheck, Transaction, TransactionModes, WaitReason};
use crate::exec::{
    Exec, FieldUse, PlanInfo, Preparation, StatementContext, locking_command_name, may_return_time,
    tag_in_function,
};
use crate::session::version::TransactionTimer;
use crate::storage::catalog::Schema;
use crate::storage::object::name;
use crate::utility::control;
use crate::{
    LockScope, Postgres, RelId, Snapshot, StatementJournal, Stop, Store, Tag, WaitPolicy, errors,
};

/// A parsed statement with its cached plan.
#[derive(Debug)]
pub(crate) struct Parsed {
    /// The statement.
    pub(crate) statement: Statement,
    /// The most recent plan. One entry suffices because sessions usually see one schema and send
    /// the same argument types.
    plan: RefCell<Option<CachedPlan>>,
    /// The plans for parameters with declared or inferred types.
    pub(super) prepared: PreparedPlans,
}

#[derive(Debug)]
pub(super) struct CachedPlan {
    pub(super) stamp: u64,
    pub(super) types: Vec<Type>,
    /// The parameter values, if the plan is valid only for them.
    pub(super) values: Option<Vec<Value>>,
    pub(super) planned: Result<Rc<Planned>, PlanError>,
}

/// A plan together with the metadata that its executions need.
#[derive(Debug)]
pub(crate) struct Planned {
    pub(crate) plan: Plan,
    pub(crate) info: Rc<PlanInfo>,
    pub(crate) columns: Arc<[Column]>,
    pub(crate) tag: Arc<str>,
    /// The description for clients of the wire protocol, computed on first use.
    pub(super) description: OnceCell<Description>,
    /// The hash of the definitions of its tables, computed on first use.
    pub(crate) definitions: OnceCell<u128>,
    /// For a statement of a function, the key under which a session caches it.
    pub(crate) cache_key: Option<String>,
    /// The record fields that such a statement reads.
    pub(crate) field_uses: Vec<FieldUse>,
    /// A control statement of a function, which runs in place of the empty `plan`.
    pub(crate) control: Option<Control>,
    flow: FlowCache,
}

/// One execution of a statement: the first, or a rerun after a wait.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    /// The statement journal.
    pub(crate) journal: StatementJournal,
    /// Whether this is the first execution.
    pub(crate) fresh: bool,
    /// Whether the `pg_sleep` that suspended the statement has ended.
    pub(crate) slept: bool,
    /// The start time of the statement.
    pub(crate) start_micros: i64,
    /// The stamp of the schema that the statement was planned with.
    pub(crate) stamp: u64,
    /// The number of notices already sent. A rerun raises them again.
    pub(crate) notices_sent: usize,
    /// The tables that the statement has started to insert into.
    pub(crate) insert_targets: Vec<RelId>,
    /// The result of the statement while it is paused before its implicit commit.
    pub(crate) uncommitted: Option<QueryResult>,
    /// See `PendingRequest::lock_waits`.
    pub(crate) lock_waits: Option<u8>,
}

/// The reason why a statement did not produce a result.
#[derive(Debug)]
pub(crate) enum Interrupt {
    /// The statement must wait. Its journal is in the `Attempt`.
    Wait(WaitReason),
    /// The statement failed.
    Error(Box<DbError>),
}

impl From<DbError> for Interrupt {
    fn from(error: DbError) -> Interrupt {
        Interrupt::Error(Box::new(error))
    }
}

impl Attempt {
    /// Creates the first attempt of a statement.
    pub(crate) fn first(session: SessionId, start_micros: i64) -> Attempt {
        Attempt {
            journal: StatementJournal::new(session),
            fresh: true,
            slept: false,
            start_micros,
            stamp: 0,
            notices_sent: 0,
            insert_targets: Vec::new(),
            uncommitted: None,
            lock_waits: None,
        }
    }

    /// Reinitializes the attempt like [`first`](Self::first), keeping its allocations.
    #[inline]
    pub(crate) fn reset(&mut self, session: SessionId, micros: i64) {
        let Attempt {
            journal: run,
            fresh,
            slept,
            start_micros,
            stamp,
            notices_sent: sent,
            insert_targets: opened,
            uncommitted,
            lock_waits,
        } = self;
        *uncommitted = None;
        *lock_waits = None;
        run.reset(session);
        opened.clear();
        *fresh = true;
        *slept = false;
        *start_micros = micros;
        *stamp = 0;
        *sent = 0;
    }
}

impl Planned {
    /// Returns the plan of a DDL statement that does nothing.
    pub(crate) fn no_change(schema: &Schema) -> Planned {
        let ddl = Ddl::DropTables {
            tables: Vec::new(),
            missing: Vec::new(),
            cascade: false,
        };
        let plan = Plan {
            kind: PlanKind::Ddl(Box::new(ddl)),
            params: Vec::new(),
            pruning_params: BTreeSet::new(),
            columns: Vec::new(),
            tag: "",
            locks: Vec::new(),
            analysis_lock_count: 0,
            cached_locks: None,
            generic_locks: Vec::new(),
            cast_row_types: Default::default(),
            has_local_literal: false,
            cte_count: 0,
            is_deep: false,
        };
        Planned::new(plan, schema)
    }

    pub(crate) fn new(plan: Plan, schema: &Schema) -> Planned {
        let columns = plan.columns.iter().map(|c| Column {
            name: Arc::clone(&c.name),
            type_name: schema.type_name(c.ty),
        });
        Planned {
            columns: columns.collect(),
            info: Rc::new(with_room(plan.is_deep, || PlanInfo::analyze(&plan))),
            tag: plan.tag.into(),
            description: OnceCell::new(),
            definitions: OnceCell::new(),
            cache_key: None,
            field_uses: Vec::new(),
            control: None,
            flow: FlowCache::default(),
            plan,
        }
    }

    /// Tells the data-flow analysis that the plan is about to run. Returns its flow, unless the
    /// analysis is off.
    #[inline]
    pub(crate) fn record_usage(
        &self,
        store: &mut Store,
        args: &[Value],
        result: ResultUse,
    ) -> Option<Rc<StatementFlow>> {
        let usage = store.usage.as_mut()?;
        let flow = self.flow.get(args, || {
            with_room(self.plan.is_deep, || statement_flow(&self.plan, args))
        });
        usage.record(&flow, args, result);
        Some(flow)
    }
}

/// Plans a statement in a function body.
///
/// # Errors
/// Returns errors from parsing and analysis. Several statements in one text are unsupported, as is a
/// control statement without a [`tag_in_function`].
pub(crate) fn plan_function_statement(
    text: &str,
    schema: &Schema,
    types: &[Type],
    variables: &Variables,
    values: &[Value],
) -> Result<Planned, PlanError> {
    let statements = parse::parse(text)
        .map_err(|error| parse::newer::refine_error(error, text, schema.server_version))?;
    let [statement] = &statements[..] else {
        return Err(DbError::unsupported("a multi-statement command in a function", None).into());
    };
    if let StatementKind::Control(control) = &statement.kind {
        let Some(tag) = tag_in_function(control) else {
            let word = text.split_whitespace().next().unwrap_or_default();
            let feature = format!("{} in a function", word.to_ascii_uppercase());
            return Err(DbError::unsupported(feature, None).into());
        };
        let mut planned = Planned::no_change(schema);
        planned.plan.tag = tag;
        planned.control = Some(control.clone());
        return Ok(planned);
    }
    let plan = bind_in_routine(statement, schema, types, variables, values)?;
    Ok(Planned::new(plan, schema))
}

impl Parsed {
    pub(crate) fn new(statement: Statement) -> Parsed {
        Parsed {
            statement,
            plan: RefCell::new(None),
            prepared: PreparedPlans::default(),
        }
    }

    /// Returns the plan for these arguments and the schema identified by `stamp`, using the cached
    /// plan if it applies.
    #[inline]
    pub(crate) fn planned(
        &self,
        values: &[Value],
        schema: &Schema,
        stamp: u64,
    ) -> Result<Rc<Planned>, PlanError> {
        if let Some(cached) = &*self.plan.borrow()
            && cached.stamp == stamp
            && cached.types.len() == values.len()
            && cached
                .types
                .iter()
                .zip(values)
                .all(|(ty, value)| *ty == argument_type(value))
            && cached
                .values
                .as_ref()
                .is_none_or(|existing| existing == values)
        {
            return cached.planned.clone();
        }
        self.replan(values, schema, stamp)
    }

    #[cold]
    fn replan(
        &self,
        values: &[Value],
        schema: &Schema,
        stamp: u64,
    ) -> Result<Rc<Planned>, PlanError> {
        let types: Vec<Type> = values.iter().map(argument_type).collect();
        let planned = bind_with_values(&self.statement, schema, &types, values)
            .map(|plan| Rc::new(Planned::new(plan, schema)));
        let for_values = planned
            .as_ref()
            .is_ok_and(|p| !p.plan.pruning_params.is_empty());
        *self.plan.borrow_mut() = Some(CachedPlan {
            values: for_values.then(|| values.to_vec()),
            stamp,
            types,
            planned: planned.clone(),
        });
        planned
    }
}

impl Postgres {
    /// Returns the schema that a session sees.
    pub(crate) fn schema(&mut self, session: SessionId) -> Rc<Schema> {
        self.store.schema_of(session).0
    }

    /// Executes a statement. If `last` is set, it is the last one in its message and ends an
    /// implicit transaction.
    #[inline(always)]
    pub(crate) fn statement(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        args: &[Value],
        attempt: &mut Attempt,
        last: bool,
    ) -> Result<QueryResult, Interrupt> {
        if let Some(result) = attempt.uncommitted.take() {
            self.commit(session, attempt)?;
            return Ok(result);
        }
        self.reject_if_failed(session, parsed, attempt)?;
        interrupt::check()?;
        let mut result = match &parsed.statement.kind {
            StatementKind::Control(Control::Execute { name, args }) => {
                self.store.observe_all_columns();
                self.execute_named(session, name, args, attempt)?
            }
            StatementKind::Control(c) => {
                if control::takes_snapshot(c) && self.store.session(session).transaction.is_some() {
                    self.first_snapshot(session, self.modes(session))?;
                }
                self.store.record_control(c);
                let result = self.control(session, c, parsed, attempt)?;
                self.send_notices(session, &result.notices);
                result
            }
            StatementKind::Data(_) | StatementKind::Do(_) | StatementKind::Schema(_) => {
                self.run_data_statement(session, parsed, args, attempt)?
            }
        };
        self.style_result(session, &mut result);
        self.commit_implicit(session, result, attempt, last)
    }

    /// Rejects a statement that is not allowed in a failed transaction, if the session is in one.
    #[inline(always)]
    pub(super) fn reject_if_failed(
        &self,
        session: SessionId,
        parsed: &Parsed,
        attempt: &Attempt,
    ) -> Result<(), Interrupt> {
        if attempt.fresh && self.store.session(session).block == BlockState::Failed {
            let accepted = match &parsed.statement.kind {
                StatementKind::Control(c) => control::is_allowed_in_failed_transaction(c),
                StatementKind::Data(_) | StatementKind::Do(_) | StatementKind::Schema(_) => false,
            };
            if !accepted {
                return Err(errors::transaction_aborted().into());
            }
        }
        Ok(())
    }

    /// Commits after a statement that ran outside a transaction block, or that is the `last` of an
    /// implicit one, and then returns its result.
    #[inline(always)]
    pub(crate) fn commit_implicit(
        &mut self,
        session: SessionId,
        result: QueryResult,
        attempt: &mut Attempt,
        last: bool,
    ) -> Result<QueryResult, Interrupt> {
        let state = self.store.session(session);
        let ends = match state.block {
            BlockState::Idle => true,
            BlockState::Implicit => last,
            BlockState::Open | BlockState::Failed => false,
        };
        if ends
            && state.transaction.is_some()
            && let Err(interrupt) = self.commit(session, attempt)
        {
            if let Interrupt::Wait(WaitReason::Pause(point)) = &interrupt
                && point.kind == PointKind::Commit
            {
                attempt.uncommitted = Some(result);
            }
            return Err(interrupt);
        }
        Ok(result)
    }

    /// Opens a transaction if none is open.
    #[inline]
    pub(crate) fn open_transaction(&mut self, session: SessionId, attempt: &Attempt) {
        if self.store.session(session).transaction.is_none() {
            self.begin(session, attempt);
        }
    }

    fn begin(&mut self, session: SessionId, attempt: &Attempt) {
        self.store.begin(session);
        if self.store.session(session).block != BlockState::Idle {
            // This timestamp is the value of `now()` for the whole transaction.
            self.store.now_micros();
        }
        let state = self.store.session_mut(session);
        state.settings.push();
        state.transaction = Some(Transaction {
            modes: state.default_modes(),
            start_micros: attempt.start_micros,
            snapshot: None,
            queried: false,
            timer: TransactionTimer::default(),
        });
        self.store.update_transaction_timer(session, None);
    }

    /// Advances the clock so that a transaction that stores its start time does not share it with
    /// another open transaction. That transaction must see the stored timestamp as later than its
    /// own `now()`.
    #[inline(never)]
    fn ensure_distinct_start_time(&mut self, session: SessionId, attempt: &mut Attempt) {
        if self.store.session(session).block != BlockState::Idle {
            return;
        }
        // Record this even without a collision, because the outcome depends on no other transaction
        // starting or ending first.
        self.store.world.footprint.write(name::CLOCK);
        let now = attempt.start_micros;
        let began_now = |other: SessionId| {
            let transaction = self.store.session(other).transaction;
            other != session && transaction.is_some_and(|t| t.start_micros == now)
        };
        if !(0..self.store.session_count())
            .map(SessionId)
            .any(began_now)
        {
            return;
        }
        self.store.auto_advance_clock(1);
        attempt.start_micros = self.store.now_micros();
        let began = TraceEvent::Started(attempt.start_micros);
        self.store.world.trace.push(session, began);
        if let Some(transaction) = &mut self.store.session_mut(session).transaction {
            transaction.start_micros = attempt.start_micros;
        }
    }

    /// Returns whether the statement has done nothing but request table locks so far. Associates
    /// the attempt with the schema identified by `stamp`.
    #[inline]
    pub(super) fn may_plan(
        &mut self,
        session: SessionId,
        attempt: &mut Attempt,
        stamp: u64,
    ) -> bool {
        let has_waited = !attempt.fresh && attempt.journal.waits_for_table();
        if has_waited && stamp != attempt.stamp {
            // The schema changed during the wait. The statement keeps its granted locks and
            // requests those of the new plan from the start.
            self.store.abandon_table_request(&attempt.journal);
            attempt.journal = StatementJournal::new(session);
        }
        attempt.stamp = stamp;
        attempt.fresh || has_waited
    }

    /// Takes the snapshot and table locks of a statement that is analyzed but not executed.
    #[cold]
    pub(super) fn lock_analyzed(
        &mut self,
        session: SessionId,
        locks: &[TableLock],
        attempt: &mut Attempt,
    ) -> Result<(), Interrupt> {
        self.first_snapshot(session, self.modes(session))?;
        for lock in locks {
            let table = Tag::Relation(lock.table.id);
            let mode = control::lock_mode(lock.mode);
            let scope = LockScope::Transaction;
            let policy = WaitPolicy::Block;
            let locked = self
                .store
                .lock(&mut attempt.journal, table, mode, scope, policy);
            locked.map_err(|stop| to_interrupt(stop, None, &attempt.journal))?;
        }
        Ok(())
    }

    /// Executes a query, a DML statement or a DDL statement.
    pub(crate) fn run_data_statement(
        &mut self,
        session: SessionId,
        parsed: &Parsed,
        args: &[Value],
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let (schema, stamp) = self.begin_data_statement(session, attempt);
        let planned = parsed.planned(args, &schema, stamp);
        let preparation = if self.store.plans.may_be_prepared {
            Preparation::Unknown
        } else {
            Preparation::Unprepared
        };
        self.run_planned(
            session,
            planned,
            (schema, stamp),
            args,
            preparation,
            attempt,
        )
    }

    /// Opens a transaction if necessary, and returns the schema to plan with and its stamp.
    #[inline(always)]
    pub(super) fn begin_data_statement(
        &mut self,
        session: SessionId,
        attempt: &Attempt,
    ) -> (Rc<Schema>, u64) {
        if attempt.fresh {
            self.open_transaction(session, attempt);
            self.store.record_xmin(session);
        }
        self.store.schema_of(session)
    }

    /// Executes a plan, or reports the error of planning after taking the locks that precede it.
    #[inline(always)]
    pub(super) fn run_planned(
        &mut self,
        session: SessionId,
        planned: Result<Rc<Planned>, PlanError>,
        (schema, stamp): (Rc<Schema>, u64),
        args: &[Value],
        preparation: Preparation<'_>,
        attempt: &mut Attempt,
    ) -> Result<QueryResult, Interrupt> {
        let begins = self.may_plan(session, attempt, stamp);
        let planned = match planned {
            Ok(planned) => planned,
            Err(PlanError { error, locks }) => {
                if begins {
                    self.lock_analyzed(session, &locks, attempt)?;
                } else if attempt.journal.has_read_size {
                    return Err(errors::measured_table_changed().into());
                }
                return Err(Interrupt::Error(error));
            }
        };
        let is_plain = self.store.session(session).settings.is_plain();
        if begins && !is_plain {
            self.check_privileges(session, &planned)?;
        }
        let _style = (!is_plain
            && self
                .store
                .session(session)
                .settings
                .get()
                .has_iso_intervals())
        .then(IsoIntervals::select);
        let _zone = schema.time_zone.select();
        if self.runs_property && planned.info.writes {
            return Err(DbError::unsupported("a property that changes data", None).into());
        }
        if attempt.fresh && planned.info.writes && planned.info.reads_clock {
            self.ensure_distinct_start_time(session, attempt);
            if self.store.session(session).block == BlockState::Idle {
                // Time may pass between reading the clock and storing the value.
                self.store.preemptor.record_progress();
            }
        }
        let modes = self.modes(session);
        if modes.read_only {
            reject_permanent_writes(&planned)?;
        }
        let snapshot = self.first_snapshot(session, modes)?;
        let context = self.statement_context(session, attempt, modes);
        let result_use = match (self.existence_only, self.runs_property) {
            (true, _) => ResultUse::Ignored,
            (false, true) => ResultUse::Observed,
            (false, false) => ResultUse::Sent,
        };
        let flow = planned.record_usage(&mut self.store, args, result_use);
        let mut exec = Exec::new(
            &mut self.store,
            &mut attempt.journal,
            snapshot,
            context,
            schema,
            Rc::clone(&planned.info),
        );
        exec.slept = attempt.slept;
        exec.store.is_order_independent = if self.existence_only {
            planned.info.yields_same_bag
        } else {
            planned.info.is_order_independent
        };
        let result = with_room(planned.plan.is_deep, || {
            exec.run_plan(&planned, args, preparation, !attempt.fresh)
        });
        // Code that cannot fail stops early at an interrupt, so neither a result nor an error is valid.
        let mut result = interrupt::pending().map_err(Stop::from).and(result);
        if !is_plain
            && let Ok(done) = &mut result
            && let Err(error) = localize_rows(&mut done.rows, &planned.plan)
        {
            result = Err(error.into());
        }
        exec.store.is_order_independent = false;
        let notices = std::mem::take(&mut exec.notices);
        let sleeps_until = exec.sleeps_until;
        let mut ticks = exec.ticks();
        if exec.clock_reads > ticks
            && exec.store.is_clock_unbounded
            && result.as_ref().is_ok_and(|done| !done.rows.is_empty())
            && matches!(&planned.plan.kind, PlanKind::Query(query) if with_room(planned.plan.is_deep, || may_return_time(query)))
        {
            // A time that the client has seen is in the past for all later statements.
            ticks = exec.clock_reads;
        }
        attempt.insert_targets = exec.opened;
        if let Err(Stop::Error(error)) = &result {
            self.store.record_failed_update(&attempt.journal, error);
        }
        if let Err(Stop::Wait) = result {
            // Schema changes that a function made before the wait must not be mistaken for
            // concurrent changes.
            attempt.stamp = self.store.schema_with_path(session, None).1;
        }
        if result.is_ok() && ticks > 0 {
            self.store.auto_advance_clock(ticks);
        }
        if let (Some(usage), Some(flow)) = (&mut self.store.usage, &flow) {
            match &result {
                Ok(done) if result_use == ResultUse::Sent => usage.record_result(flow, &done.rows),
                Err(Stop::Error(error)) if errors::quotes_row(error) => usage.observe_everything(),
                _ => {}
            }
        }
        let notices = self.filter_notices(session, notices);
        self.send_notices(
            session,
            notices.get(attempt.notices_sent..).unwrap_or_default(),
        );
        attempt.notices_sent = notices.len();
        match result {
            Ok(done) => Ok(QueryResult {
                columns: Arc::clone(&planned.columns),
                rows: if done.rows.is_empty() {
                    // Avoid an allocation.
                    Arc::default()
                } else {
                    done.rows.into()
                },
                affected: done.affected,
                tag: Arc::clone(&planned.tag),
                notices,
            }),
            Err(stop) => Err(to_interrupt(stop, sleeps_until, &attempt.journal)),
        }
    }

    #[inline]
    fn filter_notices(
        &self,
        session: SessionId,
        notices: Vec<rowlock_model::Notice>,
    ) -> Arc<[rowlock_model::Notice]> {
        if notices.is_empty() {
            return Arc::default();
        }
        let settings = self.store.session(session).settings.get();
        notices
            .into_iter()
            .filter(|n| settings.sends_to_client(&n.severity))
            .collect()
    }

    #[inline]
    fn modes(&self, session: SessionId) -> TransactionModes {
        let state = self.store.session(session);
        state
            .transaction
            .map_or_else(|| state.default_modes(), |t| t.modes)
    }

    #[inline]
    fn statement_context(
        &self,
        session: SessionId,
        attempt: &Attempt,
        modes: TransactionModes,
    ) -> StatementContext {
        let state = self.store.session(session);
        StatementContext {
            transaction_micros: state
                .transaction
                .map_or(attempt.start_micros, |t| t.start_micros),
            statement_micros: attempt.start_micros,
            modes,
        }
    }

    /// Returns the transaction snapshot, which is taken at the first query under REPEATABLE READ
    /// and SERIALIZABLE. Under READ COMMITTED, returns a placeholder until the statement takes its
    /// own. `SERIALIZABLE READ ONLY DEFERRABLE` waits for a safe snapshot.
    pub(crate) fn first_snapshot(
        &mut self,
        session: SessionId,
        modes: TransactionModes,
    ) -> Result<Snapshot, Interrupt> {
        self.store.world.trace.push_level(session, modes.isolation);
        let keeps = matches!(
            modes.isolation,
            Isolation::RepeatableRead | Isolation::Serializable
        );
        if self.store.waits_for_safe_snapshot(session) {
            match self.store.snapshot_safety(session) {
                None => return Err(Interrupt::Wait(WaitReason::SafeSnapshot)),
                Some(safe) => {
                    self.store.ssi_leave(session);
                    if !safe {
                        self.store.keep_snapshots(session, 0);
                        if let Some(t) = &mut self.store.session_mut(session).transaction {
                            t.snapshot = None;
                        }
                    }
                }
            }
        }
        let retained = match self.store.session(session).transaction {
            Some(t) => (t.snapshot, t.queried),
            None => (None, true),
        };
        let snapshot = match retained.0 {
            Some(snapshot) => return Ok(self.store.renew_snapshot(session, snapshot)),
            None if keeps => {
                let snapshot = self.store.take_snapshot(session);
                self.store.record_long_lived_snapshot();
                self.store.record_snapshot_schema(session);
                self.store.preemptor.record_progress();
                Some(snapshot)
            }
            None => None,
        };
        if (!retained.1 || snapshot.is_some())
            && let Some(t) = &mut self.store.session_mut(session).transaction
        {
            t.queried = true;
            t.snapshot = snapshot;
        }
        if let Some(snapshot) = snapshot
            && modes.isolation == Isolation::Serializable
        {
            let TransactionModes {
                read_only,
                deferrable,
                ..
            } = modes;
            self.store.mark_all_orders_observed();
            self.store
                .ssi_begin(session, snapshot.csn, read_only, deferrable);
            if self.store.waits_for_safe_snapshot(session) {
                return Err(Interrupt::Wait(WaitReason::SafeSnapshot));
            }
        }
        Ok(snapshot.unwrap_or(Snapshot { csn: 0, cid: 0 }))
    }

    /// Immediately runs the deferred checks that `which` selects.
    pub(crate) fn run_deferred(
        &mut self,
        session: SessionId,
        attempt: &mut Attempt,
        which: impl Fn(&DeferredCheck) -> bool,
    ) -> Result<(), Interrupt> {
        if self.store.session(session).deferred.is_empty() {
            return Ok(());
        }
        let all = Rc::clone(&self.store.session(session).deferred);
        let now: Vec<DeferredCheck> = all.iter().filter(|d| which(d)).cloned().collect();
        if now.is_empty() {
            return Ok(());
        }
        let modes = self.modes(session);
        let snapshot = self.first_snapshot(session, modes)?;
        let context = self.statement_context(session, attempt, modes);
        let schema = self.schema(session);
        let _zone = schema.time_zone.select();
        let mut exec = Exec::new(
            &mut self.store,
            &mut attempt.journal,
            snapshot,
            context,
            schema,
            Rc::default(),
        );
        let result = with_room(false, || exec.fire_deferred(&now));
        interrupt::pending()?;
        result.map_err(|stop| to_interrupt(stop, None, &attempt.journal))?;
        let state = self.store.session_mut(session);
        Rc::make_mut(&mut state.deferred).retain(|d| !which(d));
        Ok(())
    }

    /// Commits the open transaction.
    pub(crate) fn commit(
        &mut self,
        session: SessionId,
        attempt: &mut Attempt,
    ) -> Result<(), Interrupt> {
        if self.store.preemptor.is_armed() {
            let checked = self.run_deferred(session, attempt, |_| true);
            self.abort_on_error(session, checked)?;
            if let Some(point) = self.store.pause_before_commit(session) {
                // Only the commit remains, so nothing needs to be replayed.
                attempt.journal.reset(session);
                self.store.end_statement(session);
                return Err(Interrupt::Wait(WaitReason::Pause(point)));
            }
        }
        self.pre_commit_checks(session, attempt, |_| Ok(()))?;
        self.store.commit_block(session);
        Ok(())
    }

    /// Prepares the open transaction for two-phase commit.
    pub(crate) fn prepare(
        &mut self,
        session: SessionId,
        identifier: &Arc<str>,
        attempt: &mut Attempt,
    ) -> Result<(), Interrupt> {
        self.pre_commit_checks(session, attempt, |store| {
            store.check_prepare(session, identifier)
        })?;
        self.store.prepare_block(session, identifier);
        Ok(())
    }

    /// Runs the pre-commit checks: deferred constraints, the SSI check, and finally `last`.
    fn pre_commit_checks(
        &mut self,
        session: SessionId,
        attempt: &mut Attempt,
        last: impl FnOnce(&mut Store) -> Result<(), DbError>,
    ) -> Result<(), Interrupt> {
        let checked = self
            .run_deferred(session, attempt, |_| true)
            .and_then(|()| Ok(self.store.ssi_prepare(session)?))
            .and_then(|()| Ok(last(&mut self.store)?));
        self.abort_on_error(session, checked)
    }

    /// Rolls back and ends the block if a pre-commit check has failed.
    fn abort_on_error(
        &mut self,
        session: SessionId,
        checked: Result<(), Interrupt>,
    ) -> Result<(), Interrupt> {
        if let Err(Interrupt::Error(_)) = &checked {
            self.store.abort_block(session);
        }
        checked
    }
}

pub(crate) fn to_interrupt(
    stop: Stop,
    sleeps_until: Option<i64>,
    run: &StatementJournal,
) -> Interrupt {
    match stop {
        Stop::Wait => Interrupt::Wait(match (sleeps_until, run.suspended_state()) {
            (Some(until), _) => WaitReason::Sleep(until),
            (None, Some(crate::Suspended::Pause(point, _))) => WaitReason::Pause(point.clone()),
            (None, _) => WaitReason::Lock,
        }),
        Stop::Error(error) => Interrupt::Error(error),
    }
}

/// Like [`reject_writes`], but allows what a read-only transaction may do to temporary tables.
pub(crate) fn reject_permanent_writes(planned: &Planned) -> Result<(), DbError> {
    let locks = planned.plan.locks.iter();
    let mut written = locks
        .filter(|lock| lock.mode != TableLockMode::AccessShare)
        .peekable();
    let is_allowed = !matches!(planned.plan.kind, PlanKind::Ddl(_))
        && written.peek().is_some()
        && written.all(|lock| lock.table.schema.starts_with(TEMPORARY));
    if is_allowed {
        Ok(())
    } else {
        reject_writes(planned)
    }
}

/// Rejects a statement that modifies data or locks rows with 25006.
pub(crate) fn reject_writes(planned: &Planned) -> Result<(), DbError> {
    let command = match &planned.plan.kind {
        PlanKind::Query(_) => match planned.info.locks_rows {
            Some(strength) => locking_command_name(strength),
            // For a data-modifying WITH, the error names the enclosing statement.
            None if planned.info.writes => "SELECT",
            None => return Ok(()),
        },
        PlanKind::Write(_) | PlanKind::Ddl(_) => planned.plan.tag,
        PlanKind::Do(_) => return Ok(()),
    };
    Err(errors::read_only_transaction(command))
}
