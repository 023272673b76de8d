//! The executor.
//!
//! [`Exec`] runs one statement of one session against the [`Store`]. It is ordinary synchronous
//! code: an operation that must wait returns [`Stop::Wait`] through `?`. The statement is later
//! re-executed from the start under the same snapshot, and the work that it had already done is
//! replayed from its journal ([`StatementJournal`]).
//!
//! | module | responsibility |
//! | --- | --- |
//! | `source` | scans, joins and EvalPlanQual rechecks |
//! | `select` | the order of sorting, row locking and `LIMIT` |
//! | `group` | grouping, aggregates and window functions |
//! | `cte` | evaluation of common table expressions |
//! | `write`, `conflict` | `INSERT`, `UPDATE`, `DELETE` and `ON CONFLICT` |
//! | `constraint` | `NOT NULL`, `CHECK` and generated columns |
//! | `index_entries` | the index entries of a new row version, and their preemption points |
//! | `exclude` | `EXCLUDE` constraints |
//! | `foreign_key` | foreign key checks at the end of a statement |
//! | `referential_action` | foreign key actions when a referenced row changes |
//! | `merge` | `MERGE` |
//! | `partition` | row routing for tables with descendants |
//! | `trigger` | trigger firing |
//! | `function` | stateful functions such as `now()`, `nextval()` and advisory locks |
//! | `view` | system views such as `pg_locks` and `pg_stat_activity` |
//! | `routine` | user-defined functions |
//! | `field_types` | detection of cached PL/pgSQL statements whose record fields have changed type |
//! | `access_path` | access path selection and index scans for a single table |
//! | `planner` | the effect of planner settings and of the chosen plan on the order of rows |
//! | `alternative`, `predict` | detection of the other plans that would change the outcome |
//! | `limit` | detection of limits that may select other rows on a real server |
//! | `traces`, `condition` | recording of the predicates and rows that a statement read |
//! | `ddl` | DDL |

mod access_path;
mod alternative;
mod bound;
mod conflict;
mod constraint;
mod cte;
mod ddl;
mod exclude;
mod field_types;
mod foreign_key;
mod function;
mod group;
mod index_entries;
mod info;
mod instead;
mod limit;
mod merge;
mod order;
mod partition;
mod planner;
mod predict;
mod quicksort;
mod referential_action;
mod routine;
mod run;
mod scan_predicate;
mod select;
mod source;
mod table;
mod table_locks;
mod traces;
mod trigger;
mod view;
mod walk;
mod window_frame;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::interrupt::RunningTotal;
use rowlock_engine::uncommitted;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Notice, Row, Value};

use self::bound::OuterScope;
use self::cte::CteState;
pub(crate) use self::field_types::{FieldUse, SeenFieldTypes};
pub(crate) use self::foreign_key::RowEvent;
pub(crate) use self::info::{PlanInfo, locking_command_name, may_return_time};
pub(super) use self::routine::{FrameEnd, tag_in_function};
use self::scan_predicate::{Callee, TracedCall};
pub(crate) use self::table_locks::{CacheKey, Preparation, analysis_locks};
pub(crate) use self::view::{view, view_name};
use rowlock_sql_postgres::plan::expr::{self, HostFunction, Scope, SystemColumn};
use rowlock_sql_postgres::plan::query::{SubPlan, SubqueryKind};
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::types::Type;

use crate::session::state::TransactionModes;
use crate::storage::catalog::Schema;
use crate::{
    Follow, IndexKeyValues, LockOutcome, RelId, RowLock, Snapshot, StatementJournal, Stop, Store,
    VersionId, WaitPolicy,
};

/// What writing a row counts as between two interrupt checks. It updates indexes, whose cost grows
/// with the table.
const WRITE_COST_BYTES: usize = 4 << 10;

/// Likewise for DDL, which copies the catalog.
const DDL_COST_BYTES: usize = 64 << 10;

/// Whether a row consumer wants more rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// Continue.
    Continue,
    /// Stop, because the consumer has enough rows.
    Done,
}

/// The timestamps and transaction modes that the running statement's functions see.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatementContext {
    /// `now()`.
    pub(super) transaction_micros: i64,
    /// `statement_timestamp()`.
    pub(super) statement_micros: i64,
    /// The characteristics of the transaction.
    pub(super) modes: TransactionModes,
}

/// The execution state of one statement.
pub(super) struct Exec<'e> {
    pub(super) store: &'e mut Store,
    /// The journal.
    pub(super) run: &'e mut StatementJournal,
    pub(super) session: SessionId,
    /// The snapshot of the running query. Nested statements set their own.
    pub(super) snapshot: Snapshot,
    pub(super) context: StatementContext,
    pub(super) schema: Rc<Schema>,
    /// The search path of the running function, if it has one of its own.
    search_path: Option<Arc<str>>,
    /// Whether a `SECURITY DEFINER` function is running.
    runs_as_owner: bool,
    /// The properties of the statement that were computed at plan time.
    pub(super) info: Rc<PlanInfo>,
    ctes: Vec<CteState>,
    /// The system catalogs that the statement has generated.
    catalogs: Vec<view::CachedCatalog>,
    /// The cached results of uncorrelated subqueries.
    init_plan_results: Vec<Option<Arc<[Row]>>>,
    /// The row versions of the current rows, if the statement reads system columns.
    addresses: Vec<(*const Value, VersionId)>,
    pub(super) notices: Vec<Notice>,
    /// The row changes to check against foreign keys at the end of the statement.
    events: Vec<foreign_key::QueuedEvent>,
    /// The keys of deferrable unique constraints for which the row just written may have
    /// duplicates.
    rechecks: Vec<(Arc<str>, IndexKeyValues)>,
    /// SERIALIZABLE: whether the reads of the running scan are recorded elsewhere.
    reads_recorded_elsewhere: bool,
    /// The running query blocks, if their reads are being traced.
    blocks: Vec<traces::BlockTrace>,
    /// The results that functions have returned while any of `blocks` was running.
    traced_calls: Vec<TracedCall>,
    /// Whether a correlated subquery in an expression is running.
    is_in_correlated_subquery: bool,
    /// The tables whose `BEFORE` statement triggers the running statement has fired. Foreign key
    /// actions are part of the statement and fire them only once.
    statement_fired: Vec<(RelId, trigger::TriggerOp)>,
    /// Whether this runs the work that was deferred to the end of the transaction.
    runs_deferred: bool,
    /// The tables whose triggers are running.
    triggering: Vec<RelId>,
    /// The rows that the statement has changed, for triggers with transition tables.
    changed: Vec<trigger::TransitionRows>,
    /// Partitions that the running statement has routed rows to.
    routed: partition::Routing,
    /// The planner's tuple fraction for the next query: the share of its rows that will be fetched.
    /// 0 means all.
    tuple_fraction: f64,
    /// Whether the consumer of the next query or source ignores the order of its rows.
    ignores_order: bool,
    /// The nesting depth of function calls.
    depth: usize,
    /// Whether a statement inside a function has run.
    nested_ran: bool,
    /// The size of the rows and notices that the statement has stored or returned.
    output: RunningTotal,
    /// Tables into which the statement has begun to insert, for views.
    pub(super) opened: Vec<RelId>,
    /// The wake-up time, if the statement is waiting in `pg_sleep`.
    pub(super) sleeps_until: Option<i64>,
    /// Whether the sleep that suspended the statement has ended.
    pub(super) slept: bool,
    /// The number of times that the statement has read the clock.
    pub(super) clock_reads: i64,
    /// Whether the statement has written a row.
    pub(super) wrote: bool,
}

impl<'e> Exec<'e> {
    /// Creates the state for starting or resuming a statement. Nothing runs yet.
    #[inline]
    pub(super) fn new(
        store: &'e mut Store,
        run: &'e mut StatementJournal,
        snapshot: Snapshot,
        context: StatementContext,
        schema: Rc<Schema>,
        info: Rc<PlanInfo>,
    ) -> Exec<'e> {
        info.observe_timestamp_constants();
        Exec {
            session: run.session,
            store,
            run,
            snapshot,
            context,
            schema,
            search_path: None,
            runs_as_owner: false,
            init_plan_results: Vec::new(),
            info,
            ctes: Vec::new(),
            catalogs: Vec::new(),
            addresses: Vec::new(),
            notices: Vec::new(),
            events: Vec::new(),
            rechecks: Vec::new(),
            reads_recorded_elsewhere: false,
            blocks: Vec::new(),
            traced_calls: Vec::new(),
            is_in_correlated_subquery: false,
            statement_fired: Vec::new(),
            runs_deferred: false,
            triggering: Vec::new(),
            changed: Vec::new(),
            routed: partition::Routing::default(),
            tuple_fraction: 0.0,
            ignores_order: false,
            depth: 0,
            nested_ran: false,
            output: RunningTotal::default(),
            opened: Vec::new(),
            sleeps_until: None,
            slept: false,
            clock_reads: 0,
            wrote: false,
        }
    }

    /// Returns how far this statement advances the clock. A timestamp that it wrote is in the past
    /// for every later statement, as on a real server, where no two statements start at the same
    /// time. A statement that writes nothing does not advance the clock, so the states of a polling
    /// client repeat.
    pub(super) fn ticks(&self) -> i64 {
        if self.wrote { self.clock_reads } else { 0 }
    }

    /// Returns whether the transaction uses a single snapshot (REPEATABLE READ or SERIALIZABLE).
    pub(super) fn uses_transaction_snapshot(&self) -> bool {
        use rowlock_model::Isolation::{RepeatableRead, Serializable};
        matches!(self.context.modes.isolation, RepeatableRead | Serializable)
    }

    /// Returns whether the transaction is SERIALIZABLE.
    pub(super) fn is_serializable(&self) -> bool {
        self.context.modes.isolation == rowlock_model::Isolation::Serializable
    }

    /// Returns the schema that the statement sees.
    pub(super) fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Locks a row version as `SELECT .. FOR` does. In READ COMMITTED, follows the update chain to
    /// the newest version.
    pub(super) fn lock_row(
        &mut self,
        version: VersionId,
        strength: RowLock,
        policy: WaitPolicy,
    ) -> Result<LockOutcome, Stop> {
        uncommitted::mark_observed();
        let follow = Follow::select(!self.uses_transaction_snapshot());
        self.store
            .lock_row(self.run, &self.snapshot, version, strength, policy, follow)
    }

    fn notice(&mut self, severity: &str, message: impl Into<Arc<str>>) {
        self.notices.push(Notice {
            severity: severity.into(),
            message: message.into(),
        });
    }
}

/// The tuple fraction of a query of which only the existence of a row matters.
const ANY_ONE_ROW: f64 = 1.0;

impl expr::Host for Exec<'_> {
    type Error = Stop;

    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        let result = self.function(function, args)?;
        if function == HostFunction::ClockTimestamp {
            self.trace_call(Callee::Host(function), args, &result);
        }
        Ok(result)
    }

    fn call_user_function(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Value],
    ) -> Result<Value, Stop> {
        let result = self.call_routine(routine, types, args)?;
        self.trace_call(Callee::Stored(routine.id), args, &result);
        Ok(result)
    }

    fn subquery_rows(&mut self, plan: &SubPlan, scope: &Scope<'_>) -> Result<Arc<[Row]>, Stop> {
        let index = plan.id.0 as usize;
        if plan.uncorrelated
            && let Some(Some(rows)) = self.init_plan_results.get(index)
        {
            return Ok(Arc::clone(rows));
        }
        let max_rows = match plan.kind {
            SubqueryKind::Exists => 1,
            SubqueryKind::Scalar | SubqueryKind::Row => 2,
            SubqueryKind::Rows => usize::MAX,
        };
        let mut rows: Vec<Row> = Vec::new();
        self.tuple_fraction = match plan.kind {
            SubqueryKind::Exists => ANY_ONE_ROW,
            SubqueryKind::Rows => 0.5,
            SubqueryKind::Scalar | SubqueryKind::Row => 0.0,
        };
        self.ignores_order = plan.kind != SubqueryKind::Rows || !self.info.has_array_subquery;
        let was_correlated = self.is_in_correlated_subquery;
        self.is_in_correlated_subquery |= !plan.uncorrelated;
        let result = self.query(&plan.query, OuterScope::nested_in(scope), &mut |_, row| {
            rows.push(row);
            Ok(if rows.len() >= max_rows {
                Flow::Done
            } else {
                Flow::Continue
            })
        });
        self.is_in_correlated_subquery = was_correlated;
        result?;
        let rows: Arc<[Row]> = rows.into();
        if plan.uncorrelated {
            if self.init_plan_results.len() <= index {
                self.init_plan_results.resize(index + 1, None);
            }
            self.init_plan_results[index] = Some(Arc::clone(&rows));
        }
        Ok(rows)
    }

    fn read_system_column(
        &mut self,
        column: SystemColumn,
        entry: usize,
        scope: &Scope<'_>,
    ) -> Result<Value, Stop> {
        self.system_column(column, entry, scope)
    }
}
