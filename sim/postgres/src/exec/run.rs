//! Executes a plan as one statement: acquires table locks, takes the snapshot, runs the plan and
//! fires the queued triggers.

use rowlock_engine::interrupt;
use rowlock_model::preemption::PointKind;
use rowlock_model::{Isolation, Row, Value};
use rowlock_sql_postgres::plan::ddl::Ddl;
use rowlock_sql_postgres::plan::query::Query;
use rowlock_sql_postgres::plan::write::Write;
use rowlock_sql_postgres::plan::{Plan, PlanKind};

use super::bound::OuterScope;
use super::{Exec, Flow, Preparation, Stop};
use crate::Entry;
use crate::session::state::BlockState;
use crate::session::statement::Planned;

/// The result of a statement.
#[derive(Debug, Default)]
pub(crate) struct ExecResult {
    /// The returned rows.
    pub(crate) rows: Vec<Row>,
    /// The number of affected rows.
    pub(crate) affected: u64,
}

impl Exec<'_> {
    /// Executes a plan. Table locks are acquired before the snapshot is taken, so at READ COMMITTED
    /// the statement sees the changes that the lock holders committed while it waited.
    pub(crate) fn run_plan(
        &mut self,
        planned: &Planned,
        params: &[Value],
        preparation: Preparation<'_>,
        has_waited: bool,
    ) -> Result<ExecResult, Stop> {
        let plan = &planned.plan;
        if !self.info.views.is_empty() {
            self.lock_views();
        }
        let is_skipped = matches!(&plan.kind, PlanKind::Ddl(ddl) if self.finds_its_table(ddl));
        if has_waited || !is_skipped {
            self.lock_plan(planned, preparation, has_waited)?;
        }
        if let PlanKind::Ddl(ddl) = &plan.kind {
            interrupt::reserve(super::DDL_COST_BYTES)?;
            self.begin_ddl(plan, ddl, has_waited)?;
            if let Ddl::CreateIndex {
                table,
                concurrently: true,
                ..
            } = &**ddl
                && self.store.session(self.session).block == BlockState::Idle
            {
                self.store.pause_before_index_build(self.run, &table.name)?;
            }
        }
        self.take_snapshot(plan)?;
        let outer_ctx = OuterScope {
            params,
            outer: None,
        };
        let done = match &plan.kind {
            PlanKind::Query(query) => self.top_query(query, outer_ctx)?,
            PlanKind::Write(write) => self.top_write(write, outer_ctx)?,
            PlanKind::Ddl(ddl) => self.top_ddl(ddl, params)?,
            PlanKind::Do(routine) => {
                self.run_do(routine)?;
                ExecResult::default()
            }
        };
        self.fire_events()?;
        self.check_size_use(plan, &[])?;
        if self.info.writes || self.nested_ran || matches!(plan.kind, PlanKind::Ddl(_)) {
            // The statement cannot block after this point, so this runs only once.
            self.store.advance_command(self.session);
        }
        Ok(done)
    }

    /// Sets the statement's snapshot. READ COMMITTED takes a new one. REPEATABLE READ uses the
    /// transaction's snapshot, which is also journaled because nested statements advance the
    /// command ID. At SERIALIZABLE, a preemption point follows.
    fn take_snapshot(&mut self, plan: &Plan) -> Result<(), Stop> {
        let scans = || plan.locks.iter().any(|lock| lock.locks_indexes);
        match self.run.replay() {
            Some(Entry::Snapshot(recorded)) => {
                self.snapshot = recorded;
                if !self.run.is_paused_before(PointKind::Read) {
                    return Ok(());
                }
            }
            Some(other) => {
                panic!("expected a snapshot at the start of the statement journal, found {other:?}")
            }
            None => {
                if !self.uses_transaction_snapshot() {
                    self.snapshot = self.store.take_snapshot(self.session);
                }
                self.run.record(Entry::Snapshot(self.snapshot));
                if !self.store.preemptor.is_armed() || !scans() {
                    return Ok(());
                }
                if self.context.modes.isolation != Isolation::Serializable {
                    if !self.uses_transaction_snapshot() {
                        self.store.preemptor.record_progress();
                    }
                    return Ok(());
                }
            }
        }
        self.store.preemption_point(self.run, PointKind::Read, "")
    }

    /// Runs `action` without preemption points.
    pub(super) fn atomically<R>(&mut self, action: impl FnOnce(&mut Self) -> R) -> R {
        let preemptor = std::mem::take(&mut self.store.preemptor);
        let result = action(self);
        self.store.preemptor = preemptor;
        self.store.preemptor.record_progress();
        result
    }

    fn top_ddl(&mut self, ddl: &Ddl, params: &[Value]) -> Result<ExecResult, Stop> {
        let done = self.atomically(|exec| exec.ddl(ddl, params))?;
        if matches!(ddl, Ddl::CreateIndex { concurrently, .. } if *concurrently) {
            // Its last commit only marks the index as valid. Here it publishes the index, which
            // would lack the rows that others wrote during a pause.
            self.store.preemptor.set(None);
        }
        Ok(done)
    }

    fn top_query(&mut self, query: &Query, outer_ctx: OuterScope<'_>) -> Result<ExecResult, Stop> {
        let mut rows = Vec::new();
        self.query(query, outer_ctx, &mut |exec, row| {
            exec.output.add(interrupt::size_of_row(&row))?;
            rows.push(row);
            Ok(Flow::Continue)
        })?;
        self.finish_ctes(&query.with, outer_ctx)?;
        Ok(ExecResult {
            affected: rows.len() as u64,
            rows,
        })
    }

    fn top_write(&mut self, write: &Write, outer_ctx: OuterScope<'_>) -> Result<ExecResult, Stop> {
        let mut rows = Vec::new();
        let affected = self.write(write, outer_ctx, &mut |exec, row| {
            exec.output.add(interrupt::size_of_row(&row))?;
            rows.push(row);
            Ok(Flow::Continue)
        })?;
        self.finish_ctes(Self::write_ctes(write), outer_ctx)?;
        Ok(ExecResult { rows, affected })
    }
}
