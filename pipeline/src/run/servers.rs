//! Starts real servers, and reruns the counterexamples of the simulator on them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use rowlock_embedded::internals::confirm::{self, SelectedCase, confirm_statements, real_wait};
use rowlock_engine::server_ids::server_ids_in;
use rowlock_real::confirm::{ConfirmationRun, can_skip_waits};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::{LiveHarness, Sandbox, Target as LiveTarget};
use rowlock_reports::real::ConfirmationReport;
use rowlock_scenarios::replay::free::FreeHarness;
use rowlock_scenarios::replay::{Confirmation, ObservedOutcome};
use rowlock_scenarios::scenario::{Body, Process};

use crate::run::{Case, Failure};
use crate::{Dialect, Violation, supervise};

/// The longest real time for which a run waits on a server whose clock Rowlock cannot set.
pub(crate) const REAL_WAIT_MAX: Duration = Duration::from_secs(120);

/// The servers of one command, by the `Debug` form of their targets. Each starts on first use, and
/// one that fails to start is not tried again.
#[derive(Debug, Default)]
pub(crate) struct Servers {
    /// The servers on which processes run through the proxy.
    pub(crate) proxies: BTreeMap<String, Result<Proxy, String>>,
    /// The servers on which processes skip their waits. `None` stands for one whose clock cannot be set.
    proxies_with_clock: BTreeMap<String, Result<Option<Proxy>, String>>,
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

    /// Returns the answer of a confirmation that would have to wait for `wait` in real time, if that is too long.
    fn refuse_wait(self, wait: Duration) -> Option<ConfirmationRun> {
        let reason = if wait > REAL_WAIT_MAX {
            format!(
                "the schedule advances the clock by {} s, and a confirmation waits for at most {} s \
                 if Rowlock cannot set the clock; use shorter leases or timeouts to confirm it",
                wait.as_secs(),
                REAL_WAIT_MAX.as_secs()
            )
        } else if wait > self.left() {
            format!(
                "the schedule waits for {:.1} s, which the time limit of {:?} does not allow; \
                 raise the limit to confirm it",
                wait.as_secs_f64(),
                self.total
            )
        } else {
            return None;
        };
        Some(Confirmation::Inconclusive(reason).into())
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

/// Returns the real time for which the confirmation of `violation` waits on `target`, as far as that is
/// known before the server has started.
pub(crate) fn expected_wait(case: &Case, violation: &Violation, target: &LiveTarget) -> Duration {
    let sets_clock = target.clock_obstacle().is_none() && can_skip_waits(case);
    real_wait(&violation.schedule, case.pooler, sets_clock)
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
        let (server, run) =
            if let Some(refusal) = time.refuse_wait(expected_wait(case, violation, &target)) {
                (case.version.to_string(), refusal)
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
        let wait = real_wait(&violation.schedule, case.pooler, false);
        let mut with_clock = None;
        if expected_wait(case, violation, target) < wait {
            let open =
                |target: &LiveTarget| Proxy::open_with_clock(target, sandbox).map(Result::ok);
            with_clock = get_or_open(&mut self.proxies_with_clock, target, open)?.as_mut();
        }
        let proxy = match (with_clock, time.refuse_wait(wait)) {
            (Some(proxy), _) => proxy,
            (None, Some(refusal)) => return Ok((case.version.to_string(), refusal)),
            (None, None) => get_or_open(&mut self.proxies, target, |target| {
                Proxy::open(target, sandbox)
            })?,
        };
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
        let wait = real_wait(
            &violation.schedule,
            case.pooler,
            harness.has_settable_clock(),
        );
        if let Some(refusal) = time.refuse_wait(wait) {
            return Ok((case.version.to_string(), refusal));
        }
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
