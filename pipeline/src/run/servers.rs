//! Starts real servers, and reruns the counterexamples of the simulator on them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use rowlock_embedded::internals::confirm::{self, SelectedCase, clock_advance, confirm_statements};
use rowlock_engine::server_ids::server_ids_in;
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::search::{ConfirmationRun, MAX_ADVANCE};
use rowlock_real::{LiveHarness, Sandbox, Target as LiveTarget};
use rowlock_reports::real::ConfirmationReport;
use rowlock_scenarios::replay::{Confirmation, ObservedOutcome};
use rowlock_scenarios::scenario::{Body, Process};

use crate::run::{Case, Failure};
use crate::{Dialect, Violation, supervise};

/// The servers of one command, by the `Debug` form of their targets. Each starts on first use, and
/// one that fails to start is not tried again.
#[derive(Debug, Default)]
pub(crate) struct Servers {
    /// The servers on which processes run through the proxy.
    pub(crate) proxies: BTreeMap<String, Result<Proxy, String>>,
    harnesses: BTreeMap<String, Result<LiveHarness, String>>,
}

/// Returns the server for `target`, which `start` opens the first time.
pub(crate) fn get_or_open<'a, T, E: ToString>(
    open: &'a mut BTreeMap<String, Result<T, String>>,
    target: &LiveTarget,
    start: impl FnOnce(&LiveTarget) -> Result<T, E>,
) -> Result<&'a mut T, Failure> {
    open.entry(format!("{target:?}"))
        .or_insert_with(|| start(target).map_err(|error| error.to_string()))
        .as_mut()
        .map_err(|message| Failure::Environment(message.clone()))
}

/// Chooses the server for a case as `replay` does. See [`confirm::target_for`].
pub(crate) fn target_for(
    case: &Case,
    requested: Option<&LiveTarget>,
) -> Result<LiveTarget, Failure> {
    confirm::target_for(case, requested).map_err(Failure::Usage)
}

/// The time limit of a check, and how much of it has been used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeLimit {
    /// The time limit. Zero means no limit.
    pub(crate) total: Duration,
    /// The part that has been used.
    pub(crate) spent: Duration,
}

impl TimeLimit {
    fn left(self) -> Duration {
        match self.total {
            Duration::ZERO => Duration::MAX,
            total => total.saturating_sub(self.spent),
        }
    }

    /// Returns a function that stops a run after Ctrl-C, or once the unused part of the time limit
    /// has passed, counted from this call.
    pub(crate) fn interruption(self) -> impl Fn() -> ControlFlow<String> {
        let start = Instant::now();
        move || {
            if supervise::is_interrupted() {
                ControlFlow::Break("interrupted".to_owned())
            } else if start.elapsed() > self.left() {
                ControlFlow::Break(format!("time limit of {:?}", self.total))
            } else {
                ControlFlow::Continue(())
            }
        }
    }
}

impl Servers {
    /// Reruns a counterexample of the simulator. Also returns the outcome of each event that ran.
    pub(crate) fn confirm(
        &mut self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        program_seed: u64,
        sandbox: Sandbox,
        time: TimeLimit,
    ) -> Result<(ConfirmationReport, Vec<Option<ObservedOutcome>>), Failure> {
        let case = selected.case;
        let target = target_for(case, None)?;
        let wait = clock_advance(&violation.schedule);
        let refusal = if wait > time.left() {
            Some(format!(
                "the schedule waits for {:.1} s, which the time limit of {:?} does not allow; \
                 raise the limit to confirm it",
                wait.as_secs_f64(),
                time.total
            ))
        } else if wait > MAX_ADVANCE && selected.has_schedules() {
            // This limit is checked in advance only for the replay of a schedule. A run through the
            // proxy has the same limit, but enforces it itself, because it may be able to skip a
            // wait.
            Some(format!(
                "the schedule advances the clock by {} s, and a confirmation waits for at most {} s; \
                 use shorter leases or timeouts to confirm it",
                wait.as_secs(),
                MAX_ADVANCE.as_secs()
            ))
        } else {
            None
        };
        let (server, run) = if let Some(reason) = refusal {
            (
                case.version.to_string(),
                Confirmation::Inconclusive(reason).into(),
            )
        } else if selected.has_schedules() {
            self.replay(selected, violation, &target, sandbox, time)?
        } else {
            self.run_processes(case, violation, program_seed, &target, sandbox, time)?
        };
        let report = ConfirmationReport {
            ignored: run.ignored,
            ..selected.report(violation, server, run.confirmation)
        };
        Ok((report, run.outcomes))
    }

    /// Runs the processes of a counterexample through the proxy. Also returns the server's version.
    fn run_processes(
        &mut self,
        case: &Case,
        violation: &Violation,
        program_seed: u64,
        target: &LiveTarget,
        sandbox: Sandbox,
        time: TimeLimit,
    ) -> Result<(String, ConfirmationRun), Failure> {
        let proxy = get_or_open(&mut self.proxies, target, |target| {
            Proxy::open(target, sandbox)
        })?;
        let server_ids = server_ids_in(case.database, &violation.schedule);
        let stop = time.interruption();
        let confirmation = match proxy.confirm(case, violation, &server_ids, program_seed, &stop) {
            Ok(confirmation) => confirmation,
            Err(ProxyError::Server(message)) => return Err(Failure::Environment(message)),
            Err(error) => Confirmation::Inconclusive(error.to_string()).into(),
        };
        let mut server = proxy.version();
        if case.pooler > 0 {
            server += " behind PgBouncer";
        }
        Ok((server, confirmation))
    }

    /// Confirms a counterexample that has no programs. Also returns the server's version.
    fn replay(
        &mut self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        target: &LiveTarget,
        sandbox: Sandbox,
        time: TimeLimit,
    ) -> Result<(String, ConfirmationRun), Failure> {
        let case = selected.case;
        let harness = get_or_open(&mut self.harnesses, target, |target| {
            LiveHarness::open_with(target, sandbox)
        })?;
        let start = Instant::now();
        let mut replayed = confirm_statements(harness, selected, violation, time.left())
            .map_err(|error| Failure::Environment(error.message))?;
        let is_script = |process: &Process| matches!(process.body, Body::Steps(_));
        if replayed.lacks_evidence
            && case.database != Dialect::Sqlite
            && case.processes.iter().all(is_script)
        {
            // On an existing database, the proxy and the harness would terminate each other's
            // sessions, so only one of them may be open at a time.
            let is_shared = matches!(
                target,
                LiveTarget::PostgresUrl(_) | LiveTarget::MySqlUrl(..)
            );
            self.harnesses.retain(|_, _| !is_shared);
            let spent = time.spent + start.elapsed();
            let time = TimeLimit { spent, ..time };
            // The seed applies only to programs, so 0 will do for scripts.
            let result = self.run_processes(case, violation, 0, target, sandbox, time);
            self.proxies.retain(|_, _| !is_shared);
            replayed.run.confirmation = result?.1.confirmation;
        }
        Ok((replayed.server, replayed.run))
    }
}
