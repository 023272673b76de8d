//! Checks the simulator against a real server before a case is reported to hold.
//!
//! The processes run one after another on a temporary server. The requests that they send there are
//! then sent to the simulator, so the values that programs generate are the same on both.

mod branches;
mod rows;
mod serial;
mod twins;

use rowlock_real::server;
use rowlock_reports::terminal::CrossCheck;
use rowlock_scenarios::Case;

use super::check::Checker;
use super::cross_check_obstacle;
use super::recheck::CaseState;
use crate::Scope;

impl Checker<'_> {
    /// Compares the simulator with a real server on a case that holds. Records in `state` how far
    /// they agree, or else their difference as an objection to the simulator's result.
    pub(super) fn try_cross_check(&mut self, state: &mut CaseState<'_>) {
        let found = state.exploration();
        let obstacle = found.and_then(|found| self.obstacle(&state.case, &found.scope));
        if let Some(obstacle) = obstacle {
            state.cross_check = Some(CrossCheck::Skipped(obstacle.to_owned()));
            return;
        }
        self.proxy_for(state);
        if let Some(missing) = &state.obstacle {
            let database = state.case.database;
            let is_installed = server::installed().iter().any(|s| s.dialect == database);
            let reason = match missing.to_string().lines().next() {
                Some(cause) if is_installed => cause.to_owned(),
                _ => format!("no {database} server is installed"),
            };
            state.cross_check = Some(CrossCheck::Skipped(reason));
            return;
        }
        match self.cross_check(&state.case, &state.attempt.outlines) {
            Ok(agreement) => state.cross_check = Some(agreement),
            Err(difference) => state.objection = Some(difference),
        }
    }

    /// Returns why a case that holds within `scope` cannot be cross-checked on any server.
    fn obstacle(&self, case: &Case, scope: &Scope) -> Option<&'static str> {
        // `rowlock merge` reports the results of programs that ran in shards, and may not be
        // allowed to run those programs itself.
        let is_refused = case.has_programs() && !self.config.explore.allow_programs;
        cross_check_obstacle(case, scope)
            .or(is_refused.then_some("running the programs requires --allow-programs"))
    }
}
