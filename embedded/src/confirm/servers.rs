//! Starts real servers, and reruns the counterexamples of the simulator on them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_engine::server_ids::server_ids_in;
use rowlock_model::{Dialect, Guarantee, Property};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::search::ConfirmationRun;
use rowlock_real::server;
use rowlock_reports::real::ConfirmationReport;
use rowlock_reports::replay::{ReplayReport, Summary};
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::free::{Evidence, reproduce};
use rowlock_scenarios::replay::{
    Confirmation, ObservedOutcome, ReplayError, ReplaySource, StepVerdict,
};
use rowlock_scenarios::scenario::{Body, Process, Test, When};

use super::replay::replay_with_retries;
use super::selected::SelectedCase;
use crate::live::{LiveHarness, Sandbox, Target as LiveTarget, resolve_target};
use crate::run::{Case, Failure, schedule_file};
use crate::{Violation, database, supervise};

/// The number of tries and of free rounds for a schedule, which are the defaults of `replay`.
const MAX_TRIES: u32 = 200;

/// The servers of one command, by the `Debug` form of their targets. Each starts on first use, and
/// one that fails to start is not tried again.
#[derive(Debug, Default)]
pub struct Servers {
    /// The servers on which processes run through the proxy.
    pub proxies: BTreeMap<String, Result<Proxy, String>>,
    harnesses: BTreeMap<String, Result<LiveHarness, String>>,
}

/// Returns the server for `target`, which `start` opens the first time.
pub fn get_or_open<'a, T, E: ToString>(
    open: &'a mut BTreeMap<String, Result<T, String>>,
    target: &LiveTarget,
    start: impl FnOnce(&LiveTarget) -> Result<T, E>,
) -> Result<&'a mut T, Failure> {
    open.entry(format!("{target:?}"))
        .or_insert_with(|| start(target).map_err(|error| error.to_string()))
        .as_mut()
        .map_err(|message| Failure::Environment(message.clone()))
}

/// Chooses the server for a case as `replay` does. If the target leaves the version open, it is that
/// of the case, provided that it is installed.
pub fn target_for(case: &Case, requested: Option<&LiveTarget>) -> Result<LiveTarget, Failure> {
    let target = match requested {
        Some(target) => target.clone(),
        None => resolve_target(case.database.name())?,
    };
    let is_open = matches!(target, LiveTarget::Postgres | LiveTarget::MySql(_, None));
    let is_available =
        || !server::is_selected_by_variable(case.database) && server::is_installed(case.version);
    Ok(if is_open && (case.names_version || is_available()) {
        case.version.into()
    } else {
        target
    })
}

/// The time limit of a case, and how much of it has been used.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeLimit {
    /// Zero means no limit.
    pub total: Duration,
    /// The part that has been used.
    pub spent: Duration,
}

impl TimeLimit {
    fn left(self) -> Duration {
        match self.total {
            Duration::ZERO => Duration::MAX,
            total => total.saturating_sub(self.spent),
        }
    }

    /// Returns a function that stops a run after Ctrl-C, or when the rest has passed from now.
    pub fn interruption(self) -> impl Fn() -> ControlFlow<String> {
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
    pub fn confirm(
        &mut self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        program_seed: u64,
        sandbox: Sandbox,
        time: TimeLimit,
    ) -> Result<(ConfirmationReport, Vec<Option<ObservedOutcome>>), Failure> {
        let case = selected.case;
        let target = target_for(case, None)?;
        let wait = clock_advance(violation);
        let (server, run) = if wait > time.left() {
            let reason = format!(
                "the schedule waits for {:.1} s, which the time limit of {:?} does not allow",
                wait.as_secs_f64(),
                time.total
            );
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
            case: selected.named.clone(),
            server,
            has_programs: case.has_programs(),
            compares_steps: selected.has_schedules(),
            is_for_review: violation.is_for_review(),
            confirmation: run.confirmation,
            ignored: run.ignored,
            unconfirmable: case.unconfirmable.clone(),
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
        Ok((proxy.version(), confirmation))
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
        let mut run = match replay_violation(harness, selected, violation, time) {
            Ok(run) => run,
            Err(ReplayError::Harness(error)) => return Err(Failure::Environment(error.message)),
            Err(error) => Confirmation::Inconclusive(error.to_string()).into(),
        };
        let server = harness.version();
        let server = server.map_err(|error| Failure::Environment(error.message))?;
        let has_same_results = matches!(
            run.confirmation,
            Confirmation::Confirmed(_)
                | Confirmation::Unforced {
                    reproduced: 1..,
                    ..
                }
        );
        let Some(gap) = missing_evidence(case, violation).filter(|_| has_same_results) else {
            return Ok((server, run));
        };
        let is_script = |process: &Process| matches!(process.body, Body::Steps(_));
        if case.database != Dialect::Sqlite && case.processes.iter().all(is_script) {
            // On an existing database, the proxy and the harness end each other's sessions.
            let is_shared = matches!(
                target,
                LiveTarget::PostgresUrl(_) | LiveTarget::MySqlUrl(..)
            );
            self.harnesses.retain(|_, _| !is_shared);
            let spent = time.spent + start.elapsed();
            let time = TimeLimit { spent, ..time };
            // Scripts have no seeds.
            let result = self.run_processes(case, violation, 0, target, sandbox, time);
            self.proxies.retain(|_, _| !is_shared);
            run.confirmation = result?.1.confirmation;
        } else {
            let reason = format!("every statement had the same result, but {gap}");
            run.confirmation = Confirmation::Unobservable(reason);
        }
        Ok((server, run))
    }
}

/// Returns how far a counterexample advances the clock. A real server has to wait for that long.
pub fn clock_advance(violation: &Violation) -> Duration {
    let events = violation.schedule.events.iter();
    let waits = events.filter_map(|event| match event.choice {
        rowlock_model::schedule::Choice::Advance(micros) => u64::try_from(micros).ok(),
        _ => None,
    });
    Duration::from_micros(waits.fold(0, u64::saturating_add))
}

/// Returns the query of the violated event property, if a replay runs it after its last step. Only on
/// SQLite, where the processes cannot run through a proxy, and only if the last event alone is the
/// violation.
fn event_query(case: &Case, violation: &Violation) -> Option<Arc<str>> {
    let mut properties = case.properties.iter();
    let index = properties.position(|p| violation.property.is_stated_as(&p.name))?;
    let property = &case.properties[index];
    let is_forbidden = property.when == When::Never
        && matches!(&property.test, Test::Event(test) if test.at_most == Some(0) && !test.has_end);
    let mut events = case.processes.iter().flat_map(|p| p.events.iter());
    let query = events
        .find(|event| event.property == index)?
        .query
        .as_ref()?;
    (case.database == Dialect::Sqlite && is_forbidden && !query.has_bindings())
        .then(|| Arc::clone(&query.sql))
}

/// Says what a replay of the statements leaves open, if it does not show the violation itself.
fn missing_evidence(case: &Case, violation: &Violation) -> Option<&'static str> {
    if let Some(property) = case
        .properties
        .iter()
        .find(|p| violation.property.is_stated_as(&p.name))
    {
        let has_query = matches!(&property.test, Test::Event(test) if test.query.is_some());
        let is_run = event_query(case, violation).is_some();
        return (has_query && !is_run).then_some("the query of the property was not run");
    }
    match violation.property.guarantee() {
        Some(Guarantee::NoRace | Guarantee::Serializable) => Some("the serial orders were not run"),
        Some(Guarantee::NoLeak) => Some("the locks of the sessions were not examined"),
        Some(Guarantee::CanFinish | Guarantee::NoStarvation) => {
            Some("one run cannot show that a process never makes progress")
        }
        None if violation.property == Property::Stuck => Some("no timer was given time to expire"),
        Some(_) | None => None,
    }
}

/// Replays the statements of a counterexample, as `rowlock replay` does. Also returns the outcome of
/// each event that ran.
fn replay_violation(
    harness: &mut LiveHarness,
    selected: &SelectedCase<'_>,
    violation: &Violation,
    time: TimeLimit,
) -> Result<ConfirmationRun, ReplayError> {
    // A replay cannot be interrupted, and each try waits for the clock again.
    let fitting = time
        .left()
        .as_micros()
        .checked_div(clock_advance(violation).as_micros());
    let max_tries = fitting.map_or(MAX_TRIES, |tries| tries.min(MAX_TRIES.into()) as u32);
    let mut file = schedule_file(selected.scenario, selected.case, violation);
    file.check = file.check.or_else(|| event_query(selected.case, violation));
    let script = ReplaySource::File(&file);
    let simulated = Some(database::harness(selected.case.version));
    let (replay, tries) = match replay_with_retries(harness, simulated, script, max_tries) {
        Err(error @ (ReplayError::CannotForce(_) | ReplayError::OtherOrder(_))) => {
            let result = reproduce(harness, script, Some(selected.case), max_tries)?;
            let reproduced = result.reproduced;
            let rounds = result.rounds;
            return Ok(Confirmation::Unforced {
                reproduced,
                rounds,
                difference: Some(error.to_string()),
                lacks_means: matches!(error, ReplayError::CannotForce(_)),
            }
            .into());
        }
        Err(ReplayError::CannotDelay(reason)) => {
            return Ok(Confirmation::Unobservable(reason).into());
        }
        result => result?,
    };
    let report = ReplayReport {
        is_for_review: false,
        case: selected.named.clone(),
        schedule: "schedule".to_owned(),
        replay,
        tries,
    };
    let summary = report.summary();
    let description = match report.difference() {
        Some((expected, actual)) => format!("expected {expected}, but got {actual}"),
        None => summary.name().to_owned(),
    };
    let outcomes = report.replay.steps.iter().map(|step| {
        Some(ObservedOutcome {
            outcome: step.events.first()?.outcome.clone()?,
            matches: step.verdict == StepVerdict::Same,
        })
    });
    let confirmation = match summary {
        Summary::Confirmed => Confirmation::Confirmed(Evidence::Property),
        Summary::Refuted | Summary::Differs => Confirmation::Refuted(description),
        Summary::OtherBranch | Summary::PlanNotForced => {
            Confirmation::Inconclusive(format!("{}: {description}", summary.name()))
        }
    };
    Ok(ConfirmationRun {
        outcomes: outcomes.collect(),
        ..confirmation.into()
    })
}
