//! Brings the database and the processes into the state from which a run starts.

use std::sync::Arc;

use rowlock_model::{DbError, ErrorClass};
use rowlock_program::Instance;
use rowlock_scenarios::Case;

use super::accesses::{Analysis, Tracker};
use super::lazy::InitialRows;
use super::stale_functions::StaleFunctions;
use crate::activity::Activity;
use crate::halt::{Halt, Interrupt};
use crate::proxy::database::{CatalogFacts, Database};
use crate::proxy::driver::Histories;
use crate::proxy::execution::{Execution, Observation, Policy, Startup};
use crate::proxy::restore::{SavedRows, insert_rows};
use crate::search::run::Reach;

impl Database {
    /// Calls `work` with the database in the mode for a search. In that mode, the catalog is read
    /// once into an [`Analysis`], and [`restore`](Self::restore) resets only the tables that a run
    /// has written.
    pub(crate) fn searching<T>(&mut self, work: impl FnOnce(&mut Database) -> T) -> T {
        self.restores_tables.set(true);
        self.needs_analysis = self.dbms.file().is_none();
        let result = work(self);
        self.restores_tables.set(false);
        self.needs_analysis = false;
        // In a scan, the next search may only load other rows into the same tables, so the sessions
        // and the catalog are kept.
        if self.rows.take().is_none() {
            self.close_sessions();
            self.catalog_facts = None;
        }
        result
    }

    /// Puts the database into its initial state. During a search, this restores only the tables
    /// that have been written, if that is possible. Otherwise it does a full
    /// [`reset`](Self::reset).
    pub(super) fn restore(&mut self, case: &Case, interrupt: Interrupt<'_>) -> Result<(), Halt> {
        if let Some(result) = self.restore_saved(case) {
            return result;
        }
        self.reset(case, interrupt)?;
        if std::mem::take(&mut self.needs_analysis) {
            let mut session = self.connect_observer()?;
            let analysis = Analysis::new(&mut session, case);
            self.catalog_facts = analysis.map(|analysis| Arc::new(analysis) as CatalogFacts);
            if self.catalog_facts.is_some() && self.restores_tables.get() {
                *self.saved.get_mut() = SavedRows::save(session, case.database);
            }
            if self.rows.is_some() && self.saved.get_mut().is_some() {
                // If the rows cannot be saved, the next reset loads them without doing so.
                return self.restore(case, interrupt);
            }
        }
        let Some(rows) = &self.rows else {
            return Ok(());
        };
        insert_rows(&mut self.connect_observer()?, case.database, rows).map_err(unloadable)
    }

    fn restore_saved(&mut self, case: &Case) -> Option<Result<(), Halt>> {
        let saved = self.saved.get_mut().as_mut()?;
        match &self.rows {
            Some(rows) => Some(saved.load(case.database, rows)?.map_err(unloadable)),
            None => saved.restore().map(Ok),
        }
    }

    /// Returns the catalog information of the current search. It is `None` if the accesses of
    /// statements cannot be determined, in which case all steps are assumed to conflict.
    pub(super) fn analysis(&self) -> Option<Arc<Analysis>> {
        self.catalog_facts.clone()?.downcast().ok()
    }

    /// Returns the tables that the statements in `sql` can access, directly or indirectly. Returns
    /// `None` if the catalog of the database has not been analyzed.
    pub(super) fn reach(&self, sql: &str) -> Option<Reach> {
        Some(self.analysis()?.reach(sql))
    }

    /// Restores the initial state, and passes a new run to `work`. Its processes have yet to be
    /// started, unless the policy starts them beforehand.
    pub(super) fn execute<T>(
        &mut self,
        case: &Case,
        rows: &InitialRows,
        policy: Policy,
        histories: &mut Histories,
        interrupt: Interrupt<'_>,
        work: impl FnOnce(&mut Execution<'_>) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        self.rows.clone_from(&rows.script);
        self.restore(case, interrupt)?;
        let mut run = Execution::new(self, policy, interrupt)?;
        run.histories = std::mem::take(histories);
        run.listeners.attach(rows.clone());
        StaleFunctions::attach(&mut run);
        let result = run.prepare(case).and_then(|()| work(&mut run));
        *histories = std::mem::take(&mut run.histories);
        // Check these first. A wrong SQLite file or a table that was left empty may have caused any
        // other result, including an error.
        if let Some(file) = &run.file {
            file.check_file(run.policy.is_serial)?;
        }
        rows.check().and(result)
    }
}

fn unloadable(error: DbError) -> Halt {
    match error.class {
        ErrorClass::ConnectionLost => Halt::server("cannot load the rows")(error),
        _ => Halt::invalid(format!(
            "the rows copied from the test's database cannot be loaded: {error}"
        )),
    }
}

impl Execution<'_> {
    fn prepare(&mut self, case: &Case) -> Result<(), Halt> {
        // Take the saved rows out of the database until the tracker is attached. If the run stops
        // earlier, the tables that it has written are unknown, and dropping the saved rows forces a
        // full reset.
        let mut saved = self.database.saved.take();
        if self.policy.startup != Startup::InRun {
            self.start_servers(case, &mut saved)?;
        }
        if let Some(analysis) = self.database.analysis().filter(|_| self.policy.is_search()) {
            self.saved = saved;
            self.listeners.attach(Tracker::new(analysis));
        }
        Ok(())
    }

    /// Fires those timers of the application servers that are almost due, before any request is
    /// sent. Their statements could otherwise be mixed with those of a request.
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

    /// Starts the application servers one after another, and removes their startup work from the
    /// record of the run. The initial rows were recorded after a startup and already include its
    /// effects, so the tables that the servers have written are restored. The same applies to the
    /// work of timers that fire before the run.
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
