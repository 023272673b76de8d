//! Checks the simulator against a real server before a case is reported to hold.
//!
//! The processes run one after another on a temporary server. The requests that they send there are
//! then sent to the simulator, so the values that programs generate are the same on both.

mod branches;
mod rows;
mod serial;
mod twins;

use std::time::Duration;

use rowlock_real::server;
use rowlock_reports::check::CaseReport;
use rowlock_reports::terminal::CrossCheck;
use rowlock_scenarios::Case;

use super::check::Checker;
use super::suite::SelectedCase;
use super::{Attempt, CaseOutcome, Failure, RealServer, cross_check_obstacle};
use crate::{Scope, Verdict};

impl Checker<'_> {
    /// Adds the outcome of a search on the simulator to `report`, and returns true. If the case
    /// holds and the options call for it, first compares the simulator with a real server.
    ///
    /// If the two differ, searches the case on that server instead, completes the report there, and
    /// returns false.
    pub(super) fn add_cross_checked(
        &mut self,
        selected: &SelectedCase<'_>,
        attempt: Attempt,
        elapsed: Duration,
        report: &mut CaseReport,
    ) -> Result<bool, Failure> {
        let case = selected.case;
        let config = self.config;
        let mut outcome = attempt.outcome;
        let outlines = attempt.outlines;
        let mut cross_check = None;
        let mut result = Ok(true);
        if let CaseOutcome::Done(exploration, _) = &mut outcome
            && config.holds(case, exploration)
            && config.real_server != RealServer::Never
            && (case.has_programs() || config.confirm)
        {
            let mut obstacle = self.obstacle(case, &exploration.scope).map(str::to_owned);
            if obstacle.is_none()
                && let Err(missing) = self.temporary_proxy(case)
            {
                let is_installed = server::installed()
                    .iter()
                    .any(|s| s.dialect == case.database);
                obstacle = Some(match missing.to_string().lines().next() {
                    Some(cause) if is_installed => cause.to_owned(),
                    _ => format!("no {} server is installed", case.database),
                });
                if config.real_server == RealServer::Always {
                    result = Err(missing);
                }
            }
            let compare = || self.cross_check(case, &outlines);
            let compared = obstacle.map_or_else(compare, |o| Ok(CrossCheck::Skipped(o)));
            match compared {
                Ok(agreement) => cross_check = Some(agreement),
                Err(difference) => match self.continue_on_server(
                    selected,
                    &difference,
                    Some(&exploration.scope),
                    report,
                ) {
                    Ok(()) => return Ok(false),
                    Err(cause) => {
                        let reason = format!(
                            "{difference}; the search could not continue on the real server: {cause}"
                        );
                        let accepted = exploration.take_violations();
                        exploration.verdict = Verdict::stopped(reason);
                        exploration.add_violations(accepted);
                    }
                },
            }
        }
        self.add_outcome(selected, outcome, cross_check, elapsed, report);
        result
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
