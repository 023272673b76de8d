//! Starts the real servers of `check` and `run`, and checks cases on them.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_reports::check::CaseReport;

use super::check::Checker;
pub(crate) use super::servers::{Servers, target_for};
use super::servers::{TimeLimit, get_or_open};
use super::slow_services::search_with_control;
use super::suite::SelectedCase;
use crate::backend::{Backend, SearchOptions, Server, ServerCase};
use crate::live::Target as LiveTarget;
use crate::run::{Case, CheckOptions, Failure, Observer};
use crate::simulation::permission::refuse_programs;
use crate::supervise;

/// Returns the target for a temporary server of the case's database. Rowlock may start such a
/// server without being asked to, whereas it never uses an existing server unasked.
pub(crate) fn temporary_target(case: &Case) -> Result<LiveTarget, Failure> {
    let product = case.database.name().parse::<LiveTarget>();
    let product = product.map_err(|error| Failure::Internal(error.to_string()))?;
    target_for(case, Some(&product))
}

/// Fails if the database server behind `proxy` has stopped. After Ctrl-C, which can stop the server
/// too, this is not reported as a failure.
pub(crate) fn check_alive(proxy: &Proxy) -> Result<(), Failure> {
    if supervise::is_interrupted() || !proxy.is_lost() {
        return Ok(());
    }
    Err(Failure::Environment(format!(
        "the database server ({}) has stopped or can no longer be reached",
        proxy.version()
    )))
}

/// Returns a function that stops a run after Ctrl-C or at the time limit, if it is not zero.
pub(crate) fn interruption(total: Duration) -> impl Fn() -> ControlFlow<String> {
    let spent = Duration::ZERO;
    TimeLimit { total, spent }.interruption()
}

fn start_proxy(
    target: &LiveTarget,
    config: &CheckOptions,
    progress: &dyn Observer,
) -> Result<Proxy, ProxyError> {
    progress.announce("starting a server");
    Proxy::open(target, config.sandbox)
}

impl Checker<'_> {
    /// Explores the orders of a case's statements on a real server, and adds the result to `report`.
    pub(crate) fn explore_on_server(
        &mut self,
        selected: &SelectedCase<'_>,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        let allows_programs = self.config.explore.allow_programs;
        if let Some(refusal) = refuse_programs(selected.scenario, selected.case, allows_programs) {
            return Err(Failure::Files(vec![refusal]));
        }
        let searched = ServerCase::new(self.context(selected).checked_case());
        let target = target_for(&searched.case, self.config.real.as_ref())?;
        let options = SearchOptions::of_check(self.config, selected.case);
        self.with_server(selected, &target, searched, |checker, backend| {
            let start = Instant::now();
            let attempt = search_with_control(selected.case, || backend.search(&options))?;
            let elapsed = start.elapsed();
            checker.add_outcome(selected, attempt.outcome, None, elapsed, report);
            checker.save_order(selected, attempt.conditions, report);
            checker.follow_up(backend, selected, &options, elapsed, report);
            Ok(())
        })
    }

    /// Returns the proxy of the temporary server for a case, starting the server if necessary.
    pub(super) fn temporary_proxy(&mut self, case: &Case) -> Result<&mut Proxy, Failure> {
        let start = |target: &LiveTarget| start_proxy(target, self.config, self.progress);
        get_or_open(&mut self.servers.proxies, &temporary_target(case)?, start)
    }

    /// Calls `work` with a backend that searches `searched` on the real server for `target`. The
    /// server is started if it is not running yet.
    ///
    /// # Errors
    /// Fails if the server cannot start, or if `work` does.
    pub(super) fn with_server(
        &mut self,
        selected: &SelectedCase<'_>,
        target: &LiveTarget,
        searched: ServerCase,
        work: impl FnOnce(&mut Self, &mut dyn Backend) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let context = self.context(selected);
        // Take the proxies out of `self` for now, because the backend borrows one of them while
        // `work` borrows `self`.
        let mut proxies = std::mem::take(&mut self.servers.proxies);
        let proxy = get_or_open(&mut proxies, target, |target| {
            start_proxy(target, context.config, context.progress)
        });
        let searched = ServerCase {
            target: Some(target.clone()),
            ..searched
        };
        let result = proxy.and_then(|proxy| work(self, &mut Server::new(proxy, context, searched)));
        self.servers.proxies = proxies;
        result
    }
}
