//! Prepares the database for a search, and starts its runs.

use std::sync::Arc;

use rowlock_program::Instance;
use rowlock_scenarios::Case;

use super::reduction::Analysis;
use super::warm::Monitor;
use crate::proxy::activity::Activity;
use crate::proxy::database::Database;
use crate::proxy::driver::Histories;
use crate::proxy::execution::{Execution, Observation, Policy, Startup};
use crate::proxy::restore::SavedRows;
use crate::proxy::{Halt, Interrupt};

impl Database {
    /// Does `work`, whose runs [`restore`](Self::restore) the database and share an [`Analysis`].
    pub(super) fn searching<T>(&mut self, work: impl FnOnce(&mut Database) -> T) -> T {
        self.restoring_tables(
            |session, case| Some(Arc::new(Analysis::new(session, case)?)),
            work,
        )
    }

    /// Gets the rows ready for a run, and its servers too if they have a monitor.
    pub(super) fn prepare_run(
        &mut self,
        case: &Case,
        policy: &Policy,
        monitor: Option<&Monitor<'_>>,
        interrupt: Interrupt<'_>,
    ) -> Result<(), Halt> {
        if let Some(monitor) = monitor {
            monitor.prepare(self, case, policy, interrupt)?;
        }
        self.restore(case, interrupt)
    }

    /// Returns the catalog of the current search, unless no steps are known to commute.
    pub(super) fn analysis(&self) -> Option<Arc<Analysis>> {
        self.catalog_facts.clone()?.downcast().ok()
    }
}

impl<'a> Execution<'a> {
    /// Creates a run of `case` after [`Database::restore`]. Its processes have yet to be started.
    pub(super) fn of_case(
        database: &'a Database,
        case: &Case,
        policy: Policy,
        histories: &'a mut Histories,
        interrupt: Interrupt<'a>,
    ) -> Result<Execution<'a>, Halt> {
        let mut run = Execution::new(database, policy, histories, interrupt)?;
        run.watch_omitted_tables()?;
        // If the run stops before it is tracked, nothing is known about what it has written.
        let mut saved = database.saved.take();
        if run.policy.startup != Startup::InRun {
            run.start_servers(case, &mut saved)?;
        }
        if let Some(analysis) = database.analysis().filter(|_| run.policy.is_search()) {
            run.track(analysis, saved);
        }
        Ok(run)
    }

    /// Fires the timers of the servers that could otherwise fire during their requests.
    fn expire_imminent_timers(&mut self, case: &Case) -> Result<(), Halt> {
        for process in 0..self.members.len() {
            for _ in 0..Instance::IMMINENT_TIMERS_MAX {
                if !self.expire_imminent_timer(process)? {
                    break;
                }
                self.start_serial_run(case)?;
            }
        }
        Ok(())
    }

    /// Starts the servers one after another, and forgets what they have done until they listen. The
    /// initial rows already include its effects, so they are restored. The same goes for the work of the
    /// timers that fire before the run.
    fn start_servers(&mut self, case: &Case, saved: &mut Option<SavedRows>) -> Result<(), Halt> {
        self.holds_requests = true;
        self.start_serial_run(case)?;
        self.expire_imminent_timers(case)?;
        self.holds_requests = false;
        self.advance_pooled_sequences();
        let events = std::mem::take(&mut self.events);
        let statements = events.into_iter().filter_map(|event| event.statement);
        if let (Some(rows), Some(analysis)) = (&mut *saved, self.database.analysis()) {
            for reach in statements.map(|statement| analysis.reach(&statement.sql)) {
                rows.written.extend(reach.written);
                if reach.is_opaque {
                    rows.distrust();
                }
            }
        }
        saved.take_if(|rows| !rows.written.is_empty() && rows.restore().is_none());
        if self.keeps_servers() {
            self.begin_warm_run();
        }
        self.origins.clear();
        self.observations
            .retain(|seen| matches!(seen, Observation::Failed(..)));
        self.activity = Activity::default();
        self.waits = 0;
        self.has_locked_table = false;
        for connection in &mut self.connections {
            connection.begin_run(connection.process);
        }
        for member in &mut self.members {
            member.requests = 0;
            member.reports.effects.clear();
        }
        Ok(())
    }
}
