//! Forces the query plans of a schedule on a live server.
//!
//! The harness's sessions prepare and plan every statement anew, so no cached plan outlives the
//! settings that produced it. See [`super::cached`] for the exception.

use std::collections::BTreeMap;

use rowlock_model::plan::PlanChoice;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{ErrorClass, Session};
use rowlock_scenarios::harness::HarnessError;

use super::{LiveHarness, with_context};

/// PostgreSQL's `in_failed_sql_transaction`.
const IN_FAILED_TRANSACTION: &str = "25P02";

/// The query plans that a schedule requires the server to use, and the state needed to force them
/// in the current run.
#[derive(Debug, Default)]
pub(super) struct ForcedPlans {
    pub(super) requested: Vec<PlanChoice>,
    /// The statements whose query plans every session must cache before the run sends them.
    pub(super) cached: Vec<Statement>,
    /// The number of times that a run sends a statement which is to use a cached plan.
    pub(super) announced: usize,
    /// The number of statements with a cached plan that the current run has yet to send.
    pub(super) unsent: usize,
    /// The requested plans that could not be forced, so that their statements ran with whichever
    /// plan the server chose.
    pub(super) unforced: Vec<PlanChoice>,
    /// For each session, the statements that restore the settings which were changed to force a
    /// plan. They are sent just before the session's next statement, and not at once, because the
    /// statement with the forced plan may block for a long time.
    pending_cleanup: BTreeMap<SessionId, Vec<String>>,
}

impl ForcedPlans {
    /// Resets this state for a new run. Returns the scripts in `setup`, followed by any further
    /// setup statements that are needed to force the requested query plans.
    pub(super) fn begin_run(&mut self, setup: &[String]) -> Vec<String> {
        self.unforced.clear();
        self.unsent = self.announced;
        // These choices belong to no statement, so `rewrite` would never see them.
        let is_unforced = |plan: &&PlanChoice| plan.sql().is_none() && !plan.is_forcible();
        self.unforced
            .extend(self.requested.iter().filter(is_unforced).cloned());
        self.pending_cleanup.clear();
        let plans = self.requested.iter().filter_map(PlanChoice::statement_plan);
        let forcings = plans.flat_map(|plan| &plan.forcing);
        let extra = forcings.flat_map(|forcing| &forcing.setup);
        setup.iter().chain(extra).cloned().collect()
    }

    /// Determines how to force the requested query plan for `statement`. Returns the statements to
    /// send first, which also undo the settings of the session's previous forced plan, and the
    /// statement to send in place of `statement`. A plan that cannot be forced is added to
    /// `unforced`.
    fn rewrite(
        &mut self,
        session: SessionId,
        statement: &Statement,
        is_pooled: bool,
    ) -> (Vec<String>, Statement) {
        let mut before = self.pending_cleanup.remove(&session).unwrap_or_default();
        let mut rewritten = statement.clone();
        for choice in &self.requested {
            if matches!(choice, PlanChoice::Cached(sql) if *sql == statement.sql) {
                if (is_pooled || self.cached.is_empty()) && !self.unforced.contains(choice) {
                    self.unforced.push(choice.clone());
                }
                self.unsent = self.unsent.saturating_sub(1);
            }
            let Some(plan) = choice.statement_plan() else {
                continue;
            };
            let is_part = statement.batch && statement.sql.contains(&*plan.sql);
            if !is_part && statement.sql != plan.sql {
                continue;
            }
            // Behind a pooler, a setting may reach a different server connection.
            let forcing = plan.forcing.as_ref();
            let Some(forcing) = forcing.filter(|f| !is_pooled || f.before.is_empty()) else {
                if !self.unforced.contains(choice) {
                    self.unforced.push(choice.clone());
                }
                continue;
            };
            before.extend_from_slice(&forcing.before);
            if let Some(sql) = &forcing.sql {
                rewritten.sql = rewritten.sql.replace(&*plan.sql, sql).into();
            }
            let cleanup = self.pending_cleanup.entry(session).or_default();
            cleanup.extend_from_slice(&forcing.after);
        }
        (before, rewritten)
    }
}

impl LiveHarness {
    /// Makes the server use the query plan that the schedule requests for `statement`, if any. This
    /// may change the settings of the idle session. Returns the statement to send in place of
    /// `statement`, which may have been rewritten.
    pub(super) fn force_plans(
        &mut self,
        session: SessionId,
        statement: &Statement,
    ) -> Result<Statement, HarnessError> {
        // Skip this if triggers for pausing statements are installed, because they could also pause
        // the statements that fill the plan caches.
        if self.gates.is_none() {
            self.cache_statements()?;
        }
        let is_pooled = self.pooled().is_some();
        let (before, rewritten) = self.plans.rewrite(session, statement, is_pooled);
        for sql in before {
            let connection = &mut self.sessions[usize::from(session.0)].session;
            let result = self.runtime.block_on(connection.batch_execute(&sql));
            let Some(error) = result.map_or_else(Some, |batch| batch.error) else {
                continue;
            };
            // An error is ignored if the transaction has already failed or the connection is lost.
            // The client's statement then fails in the same way, and the rollback or the end of the
            // session restores the settings.
            if *error.code != *IN_FAILED_TRANSACTION && error.class != ErrorClass::ConnectionLost {
                return Err(with_context(&format!("cannot force a plan with `{sql}`"))(
                    error,
                ));
            }
        }
        Ok(rewritten)
    }
}
