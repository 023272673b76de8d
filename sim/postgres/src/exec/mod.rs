//! Running statements.
//!
//! [`Exec`] runs one statement of one session on the [`Store`]. It is ordinary synchronous code: what
//! has to wait returns [`Stop::Wait`] through `?`, and the statement is later run again from its start
//! under the same snapshot, answered from its journal ([`Run`]) as far as it had got.
//!
//! | file | question |
//! | --- | --- |
//! | `source.rs` | how are rows found and joined; what does a recheck run |
//! | `select.rs` | in which order do sort, row locks and limit work |
//! | `group.rs` | grouping, aggregates, windows |
//! | `cte.rs` | when is a common table expression computed |
//! | `write.rs`, `conflict.rs` | what do INSERT, UPDATE, DELETE, ON CONFLICT do to a row |
//! | `constraint.rs` | NOT NULL, CHECK, unique keys, generated columns |
//! | `exclude.rs` | EXCLUDE constraints |
//! | `foreign_key.rs` | the checks and actions at the end of a statement |
//! | `merge.rs` | what does MERGE do to a row |
//! | `partition.rs` | where does a row of a table with descendants go |
//! | `trigger.rs` | when do triggers fire |
//! | `function.rs` | what do `now()`, `nextval()`, the advisory locks do |
//! | `view.rs` | what is in `pg_locks`, `pg_stat_activity` |
//! | `routine/` | functions that users define |
//! | `way.rs` | which way to the rows of one table is taken, and how an index is walked |
//! | `traces.rs`, `condition.rs` | what has a statement searched for, and read |
//! | `ddl.rs`, `ddl_*.rs` | changes of the schema |

mod access_path;
mod bound;
mod condition;
mod conflict;
mod constraint;
mod cte;
mod ddl;
mod ddl_partition;
mod ddl_schema;
mod exclude;
mod foreign_key;
mod function;
mod group;
mod info;
mod merge;
mod order;
mod partition;
mod routine;
mod run;
mod select;
mod source;
mod table;
mod traces;
mod trigger;
mod view;
mod walk;
mod write;

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::uncommitted;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Notice, Row, Value};

use self::bound::OuterScope;
use self::cte::CteState;
pub(crate) use self::foreign_key::RowEvent;
pub(crate) use self::info::{PlanInfo, locking_command_name};
pub(super) use self::routine::FrameEnd;
pub(crate) use self::view::{view, view_name};
use crate::session::state::TransactionModes;
use crate::storage::catalog::Schema;
use crate::{
    Follow, IndexKeyValues, LockOutcome, RelId, RowLock, Snapshot, StatementJournal, Stop, Store,
    VersionId, WaitPolicy,
};
use rowlock_sql_postgres::plan::expr::{self, HostFunction, Scope, SystemColumn};
use rowlock_sql_postgres::plan::query::{SubPlan, SubqueryKind};
use rowlock_sql_postgres::plan::routine::Routine;
use rowlock_sql_postgres::plan::types::Type;

/// Whether whoever takes rows wants more of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// Go on.
    Continue,
    /// Stop: enough rows.
    Done,
}

/// The statement that runs, as its functions see it.
#[derive(Clone, Copy, Debug)]
pub(super) struct StatementContext {
    /// `now()`.
    pub(super) transaction_micros: i64,
    /// `statement_timestamp()`.
    pub(super) statement_micros: i64,
    /// The characteristics of the transaction.
    pub(super) modes: TransactionModes,
}

/// One statement being run.
pub(super) struct Exec<'e> {
    pub(super) store: &'e mut Store,
    /// The journal.
    pub(super) run: &'e mut StatementJournal,
    pub(super) session: SessionId,
    /// What the running query sees; nested statements set their own.
    pub(super) snapshot: Snapshot,
    pub(super) context: StatementContext,
    pub(super) schema: Rc<Schema>,
    /// The search path of the running function, if it has one of its own.
    search_path: Option<Arc<str>>,
    /// What was found out about the statement when it was planned.
    pub(super) info: Rc<PlanInfo>,
    ctes: Vec<CteState>,
    /// Results of sub-selects that are run once.
    init_plan_results: Vec<Option<Arc<[Row]>>>,
    /// The versions of bound rows, if the statement reads system columns.
    addresses: Vec<(*const Value, VersionId)>,
    pub(super) notices: Vec<Notice>,
    /// Row changes that foreign keys look at when the statement ends.
    events: Vec<foreign_key::QueuedEvent>,
    /// The keys of deferrable unique constraints that the row just written may share with others.
    rechecks: Vec<(Arc<str>, IndexKeyValues)>,
    /// SERIALIZABLE: what the running scan reads is noted elsewhere.
    reads_recorded_elsewhere: bool,
    /// The query blocks that run, if somebody wants to know what they read.
    blocks: Vec<traces::BlockTrace>,
    /// For which tables the running statement has fired its triggers `BEFORE` the statement: actions of
    /// foreign keys are part of it, and fire them once.
    statement_fired: Vec<(RelId, trigger::TriggerOp)>,
    /// It runs what was deferred to the end of the transaction.
    runs_deferred: bool,
    /// The rows that the statement has changed, of tables with triggers that ask for them.
    changed: Vec<trigger::TransitionRows>,
    /// Partitions that the running statement has routed rows to.
    routed: Vec<RelId>,
    /// The part of its rows that the next query is asked for, as the planner takes it; 0: all.
    tuple_fraction: f64,
    /// How many functions run inside each other.
    depth: usize,
    /// A statement of a function has run.
    nested_ran: bool,
    /// Tables into which the statement has begun to insert, for views.
    pub(super) opened: Vec<RelId>,
    /// Set when a `pg_sleep` waits: until when.
    pub(super) sleeps_until: Option<i64>,
    /// The sleep in which the statement was suspended is over.
    pub(super) slept: bool,
    /// How often the statement has looked at the clock.
    pub(super) clock_reads: i64,
    /// The statement has written a row.
    pub(super) wrote: bool,
}

impl<'e> Exec<'e> {
    /// A statement that starts or goes on; nothing is run yet.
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
            init_plan_results: Vec::new(),
            info,
            ctes: Vec::new(),
            addresses: Vec::new(),
            notices: Vec::new(),
            events: Vec::new(),
            rechecks: Vec::new(),
            reads_recorded_elsewhere: false,
            blocks: Vec::new(),
            statement_fired: Vec::new(),
            runs_deferred: false,
            changed: Vec::new(),
            routed: Vec::new(),
            tuple_fraction: 0.0,
            depth: 0,
            nested_ran: false,
            opened: Vec::new(),
            sleeps_until: None,
            slept: false,
            clock_reads: 0,
            wrote: false,
        }
    }

    /// By how much the clock moves on with this statement. What it has written with the time of its
    /// clock is older for every later one, as on a server, where no two statements begin in the same
    /// instant. A statement that keeps nothing of the time moves nothing, so that states of clients
    /// which look again and again repeat.
    pub(super) fn ticks(&self) -> i64 {
        if self.wrote { self.clock_reads } else { 0 }
    }

    /// Whether the transaction keeps one snapshot (REPEATABLE READ).
    pub(super) fn uses_transaction_snapshot(&self) -> bool {
        use rowlock_model::Isolation::{RepeatableRead, Serializable};
        matches!(self.context.modes.isolation, RepeatableRead | Serializable)
    }

    /// Whether the transaction is SERIALIZABLE.
    pub(super) fn is_serializable(&self) -> bool {
        self.context.modes.isolation == rowlock_model::Isolation::Serializable
    }

    /// The schema that the statement sees.
    pub(super) fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Locks a row version as `SELECT .. FOR` does; in READ COMMITTED follows it to the newest one.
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

impl expr::Host for Exec<'_> {
    type Error = Stop;

    fn call(&mut self, function: HostFunction, args: &[Value]) -> Result<Value, Stop> {
        self.function(function, args)
    }

    fn call_user_function(
        &mut self,
        routine: &Arc<Routine>,
        types: &[Type],
        args: &[Value],
    ) -> Result<Value, Stop> {
        self.call_routine(routine, types, args)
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
            SubqueryKind::Exists => 1.0,
            SubqueryKind::Rows => 0.5,
            SubqueryKind::Scalar | SubqueryKind::Row => 0.0,
        };
        self.query(&plan.query, OuterScope::nested_in(scope), &mut |_, row| {
            rows.push(row);
            Ok(if rows.len() >= max_rows {
                Flow::Done
            } else {
                Flow::Continue
            })
        })?;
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
