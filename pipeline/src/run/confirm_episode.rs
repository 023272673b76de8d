//! Confirms a finding from an episode on a real server.

use std::time::{Duration, Instant};

use rowlock_episodes::SavedEpisodes;
use rowlock_model::Property;
use rowlock_model::client_action::{ClientAction, Release};
use rowlock_model::schedule::Event;
use rowlock_model::work::Allowance;
use rowlock_reports::check::CaseReport;
use rowlock_reports::real::ConfirmationReport;
use rowlock_scenarios::replay::Confirmation;
use rowlock_scenarios::replay::free::Evidence;

use super::check::{Checker, add_failure};
use super::servers::{TimeLimit, target_for};
use super::suite::{self, SelectedCase};
use super::{Case, ExploreOptions, Failure};
use crate::Violation;
use crate::backend::{Backend, for_episodes};
use crate::episodes::{RealDatabase, Runner};
use crate::saved_order::needs_programs::NEVER_DONE;

/// Returns why following the steps of a violation cannot show it, if only its episodes can.
pub(super) fn obstacle(case: &Case, violation: &Violation) -> Option<String> {
    let fails_handler = |event: &Event| {
        matches!(
            event.action(),
            Some(ClientAction::Release(Release::Fail | Release::Kill, _))
        )
    };
    if violation.schedule.events.iter().any(fails_handler) {
        return Some("a handler is made to fail only in random runs".to_owned());
    }
    let is_endless =
        violation.property == Property::Stalled || case.checks_at_end(&violation.property);
    is_endless.then(|| NEVER_DONE.to_owned())
}

impl Checker<'_> {
    /// Like [`add_confirmation`](Self::add_confirmation), for a finding from an episode. The server first
    /// runs the same episodes. If they do not show the violation, it follows the steps of the
    /// counterexample, since only such a run can pause inside a statement.
    pub(super) fn add_live_confirmation(
        &mut self,
        backend: &mut dyn Backend,
        selected: &SelectedCase<'_>,
        spent: Duration,
        report: &mut CaseReport,
    ) {
        let Some(violation) = report.violation().filter(|_| self.config.confirm) else {
            return;
        };
        let start = Instant::now();
        let repeated = match backend.simulated_episodes() {
            Some(episodes) => self.repeat_episodes(selected, violation, episodes, spent),
            None => Ok(Err("the violation has no saved random runs".to_owned())),
        };
        let (server, confirmation) = match (repeated, obstacle(selected.case, violation)) {
            (Err(failure), _) => return add_failure(report, failure),
            (Ok(Ok(answer @ (_, Confirmation::Confirmed(_)))), _) | (Ok(Ok(answer)), Some(_)) => {
                answer
            }
            (Ok(Err(cause)), Some(reason)) => (
                selected.case.version.to_string(),
                Confirmation::Unobservable(format!("{reason} ({cause})")),
            ),
            (Ok(_), None) => return self.follow_steps(backend, spent + start.elapsed(), report),
        };
        report.confirmation = Some(ConfirmationReport {
            compares_steps: false,
            ..selected.report(violation, server, confirmation)
        });
    }

    fn follow_steps(
        &mut self,
        backend: &mut dyn Backend,
        spent: Duration,
        report: &mut CaseReport,
    ) {
        self.add_confirmation(backend, spent, report);
        // The programs have other random numbers there, and most replies are not delayed, so another
        // outcome refutes nothing.
        if let Some(report) = &mut report.confirmation
            && let Confirmation::Refuted(reason) = &mut report.confirmation
        {
            report.confirmation = Confirmation::Inconclusive(std::mem::take(reason));
        }
    }

    /// Runs the `episodes` of a violation on a real server whose clock Rowlock sets, and returns the server's version
    /// with its answer. The inner error says why there is no such server.
    fn repeat_episodes(
        &self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        episodes: &SavedEpisodes,
        spent: Duration,
    ) -> Result<Result<(String, Confirmation), String>, Failure> {
        let case = for_episodes(&self.context(selected).checked_case());
        let options = ExploreOptions {
            guarantees: Vec::new(),
            record_traces: false,
            ..suite::mode(self.config, selected)
        };
        let total = Duration::from_millis(options.limits.time_ms);
        let stop = TimeLimit { total, spent }.interruption();
        let target = target_for(&case, None)?;
        if let Some(obstacle) = target.clock_obstacle() {
            return Ok(Err(obstacle.to_owned()));
        }
        let activity = format!("confirming a violation on {}", case.database);
        self.progress.announce(&activity);
        let database = match RealDatabase::open(&case, &target, self.config.sandbox, &stop) {
            Ok(Ok(database)) => database,
            Ok(Err(reason)) => return Ok(Err(reason)),
            Err(error) => return Err(Failure::Environment(error.to_string())),
        };
        let meter = options.start_meter(&case);
        let _allowance = Allowance::part(meter.replay_limit());
        let attempt = match Runner::on_real(selected.scenario, &case, &database, &options) {
            Ok(runner) => runner.repeat(episodes, true, None),
            Err(failed) => *failed,
        };
        database.check_alive()?;
        let repeated = attempt.found().and_then(|found| found.verdict.violation());
        // The server has other orders and cannot interrupt a statement, so another outcome refutes nothing.
        let confirmation = if repeated.is_some_and(|it| it.property == violation.property) {
            Confirmation::Confirmed(Evidence::Property)
        } else {
            let result = attempt.summary();
            Confirmation::Inconclusive(format!("the same random runs had the result `{result}`"))
        };
        Ok(Ok((database.version(), confirmation)))
    }
}
