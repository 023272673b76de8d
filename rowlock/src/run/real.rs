//! The parts of `check` and `run` that use a real server: `--confirm`, and `--on postgres`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use rowlock_engine::server_ids::server_ids_in;
use rowlock_model::{Dialect, Guarantee};
use rowlock_real::proxy::{ConfirmationRun, Proxy, ProxyError, Search, SearchLimits};
use rowlock_real::server;
use rowlock_reports::check::{CaseReport, Finding};
use rowlock_reports::real::{ConfirmationReport, NoViolationReport};
use rowlock_reports::replay::{ReplayReport, Summary};
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::free::{Evidence, reproduce};
use rowlock_scenarios::replay::{
    Confirmation, ObservedOutcome, ReplayError, ReplaySource, StepVerdict,
};
use rowlock_scenarios::scenario::{Body, Expectation, Process, Test};

use super::check::Checker;
use super::suite::SelectedCase;
use crate::live::{LiveHarness, Sandbox, Target as LiveTarget, resolve_target};
use crate::replay::replay_with_retries;
use crate::report::Diagnostic;
use crate::run::permission::refuse_programs;
use crate::run::{Case, CaseOutcome, Failure, schedule_file};
use crate::{Counts, Note, Progress, Violation, database, supervise};

/// The number of tries and of free rounds for a schedule, which are the defaults of `replay`.
const MAX_TRIES: u32 = 200;

/// The servers of one command, by the `Debug` form of their targets. Each starts on first use, and
/// one that fails to start is not tried again.
#[derive(Default)]
pub(crate) struct Servers {
    proxies: BTreeMap<String, Result<Proxy, String>>,
    harnesses: BTreeMap<String, Result<LiveHarness, String>>,
}

fn get_or_open<'a, T, E: ToString>(
    open: &'a mut BTreeMap<String, Result<T, String>>,
    target: &LiveTarget,
    start: impl FnOnce(&LiveTarget) -> Result<T, E>,
) -> Result<&'a mut T, Failure> {
    (open.entry(format!("{target:?}")))
        .or_insert_with(|| start(target).map_err(|error| error.to_string()))
        .as_mut()
        .map_err(|message| Failure::Environment(message.clone()))
}

/// Chooses the server for a case as `replay` does. If the target leaves the version open, it is that
/// of the case, provided that it is installed.
fn target_for(case: &Case, requested: Option<&LiveTarget>) -> Result<LiveTarget, Failure> {
    let target = match requested {
        Some(target) => target.clone(),
        None => resolve_target(case.database.name())?,
    };
    let is_open = matches!(target, LiveTarget::Postgres | LiveTarget::MySql(_, None));
    let is_available =
        || !server::is_selected_by_variable(case.database) && server::is_installed(case.version);
    Ok(match is_open && (case.names_version || is_available()) {
        true => case.version.into(),
        false => target,
    })
}

/// Returns a function that stops a run after Ctrl-C or at the time limit, if it is not zero.
fn interruption(time_limit: Duration) -> impl Fn() -> ControlFlow<String> {
    let start = Instant::now();
    move || {
        if supervise::is_interrupted() {
            ControlFlow::Break("interrupted".to_owned())
        } else if !time_limit.is_zero() && start.elapsed() > time_limit {
            ControlFlow::Break(format!("time limit of {time_limit:?}"))
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Returns how long a program may sleep.
#[cfg_attr(not(feature = "_programs"), expect(unused_variables))]
fn program_timeout(options: &super::ExploreOptions) -> Duration {
    #[cfg(feature = "_programs")]
    return options.programs.timeout;
    #[cfg(not(feature = "_programs"))]
    Duration::from_secs(10)
}

impl Checker<'_> {
    /// Explores the orders of a case's statements on a real server, and adds the result to `report`.
    pub(crate) fn explore_on_server(
        &mut self,
        selected: &SelectedCase<'_>,
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        if !self.config.explore.allow_programs
            && let Some(refusal) = refuse_programs(selected.scenario, selected.case)
        {
            return Err(Failure::Files(vec![refusal]));
        }
        self.progress.announce("starting a server");
        let (config, start) = (self.config, Instant::now());
        let target = target_for(selected.case, config.real.as_ref())?;
        let proxy = get_or_open(&mut self.servers.proxies, &target, |target| {
            Proxy::open(target, config.sandbox)
        })?;
        let mut case = selected.case.clone();
        case.guarantees.extend(&config.explore.guarantees);
        let limits = SearchLimits {
            states: config.explore.limits.states,
            depth: config.explore.limits.depth,
            program_timeout: program_timeout(&config.explore),
        };
        let mut on_run = |counts: &Counts| {
            let progress = Progress {
                states: counts.states,
                transitions: counts.transitions,
                executions: counts.executions,
                ..Progress::default()
            };
            self.progress
                .update(&selected.named, &progress, start.elapsed());
        };
        let stop = interruption(Duration::from_millis(config.explore.limits.time_ms));
        let search = proxy.explore(&case, &limits, &stop, &mut on_run);
        let server = proxy.version();
        report.elapsed = config.timings.then(|| start.elapsed());
        let diagnostic = |message| Diagnostic::file(&*selected.named.file, message);
        let outcome = match search {
            Ok(Search::NoViolation { orders, counts }) => {
                let result = NoViolationReport {
                    case: selected.named.clone(),
                    expected: case.expect.to_string(),
                    as_expected: case.expect == Expectation::Holds,
                    server,
                    deployment: case.deployment(),
                    bounds: case.bounds,
                    orders,
                    counts,
                };
                report.finding = Some(Finding::NoViolation(Box::new(result)));
                (config.html).add_finding(selected.scenario, selected.case, report);
                return Ok(());
            }
            Ok(Search::Other(exploration)) => {
                let mut notes = exploration.notes.clone();
                notes.push(Note::hint(format!("the programs ran on {server}")));
                CaseOutcome::Done(*exploration, notes)
            }
            Err(ProxyError::Server(message)) => return Err(Failure::Environment(message)),
            Err(ProxyError::Invalid(message)) => CaseOutcome::Invalid(diagnostic(message)),
            Err(ProxyError::Unsupported(message)) => CaseOutcome::Unsupported(diagnostic(message)),
        };
        self.add_outcome(selected, outcome, start.elapsed(), report);
        Ok(())
    }

    /// Reruns a counterexample of the simulator on a real server.
    pub(crate) fn confirm(
        &mut self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
    ) -> Result<ConfirmationReport, Failure> {
        (self.progress).announce(&format!("confirming on {}", selected.case.database));
        let mut case = selected.case.clone();
        case.guarantees.extend(&self.config.explore.guarantees);
        let selected = SelectedCase {
            case: &case,
            scenario: selected.scenario,
            named: selected.named.clone(),
        };
        let (seed, sandbox) = (self.config.explore.program_seed, self.config.sandbox);
        let (report, outcomes) = self.servers.confirm(&selected, violation, seed, sandbox)?;
        self.config.html.add_confirmation(&report, &outcomes);
        Ok(report)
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
    ) -> Result<(ConfirmationReport, Vec<Option<ObservedOutcome>>), Failure> {
        let case = selected.case;
        let target = target_for(case, None)?;
        let (server, run) = match case.has_programs() {
            true => self.run_processes(case, violation, program_seed, &target, sandbox)?,
            false => self.replay(selected, violation, &target, sandbox)?,
        };
        let report = ConfirmationReport {
            case: selected.named.clone(),
            server,
            has_programs: case.has_programs(),
            confirmation: run.confirmation,
            ignored: run.ignored,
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
    ) -> Result<(String, ConfirmationRun), Failure> {
        let proxy = get_or_open(&mut self.proxies, target, |target| {
            Proxy::open(target, sandbox)
        })?;
        let server_ids = server_ids_in(case.database, &violation.schedule);
        let stop = interruption(Duration::ZERO);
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
    ) -> Result<(String, ConfirmationRun), Failure> {
        let case = selected.case;
        let harness = get_or_open(&mut self.harnesses, target, |target| {
            LiveHarness::open_with(target, sandbox)
        })?;
        let mut run = match replay_violation(harness, selected, violation) {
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
            // Scripts have no seeds.
            let result = self.run_processes(case, violation, 0, target, sandbox);
            self.proxies.retain(|_, _| !is_shared);
            run.confirmation = result?.1.confirmation;
        } else {
            let reason = format!("every statement had the same result, but {gap}");
            run.confirmation = Confirmation::Inconclusive(reason);
        }
        Ok((server, run))
    }
}

/// Says what a replay of the statements leaves open, if it does not show the violation itself.
fn missing_evidence(case: &Case, violation: &Violation) -> Option<&'static str> {
    if let Some(property) = (case.properties.iter()).find(|p| *p.name == *violation.property) {
        let has_query = matches!(&property.test, Test::Event(test) if test.query.is_some());
        return has_query.then_some("the query of the property was not run");
    }
    match violation.property.parse() {
        Ok(Guarantee::NoRace | Guarantee::Serializable) => Some("the serial orders were not run"),
        Ok(Guarantee::NoLeak) => Some("the locks of the sessions were not examined"),
        Ok(Guarantee::CanFinish | Guarantee::NoStarvation) => {
            Some("one run cannot show that a process never makes progress")
        }
        Err(_) if violation.property == "stuck" => Some("no timer was given time to expire"),
        Ok(_) | Err(_) => None,
    }
}

/// Replays the statements of a counterexample, as `rowlock replay` does. Also returns the outcome of
/// each event that ran.
fn replay_violation(
    harness: &mut LiveHarness,
    selected: &SelectedCase<'_>,
    violation: &Violation,
) -> Result<ConfirmationRun, ReplayError> {
    let file = schedule_file(selected.scenario, selected.case, violation);
    let script = ReplaySource::File(&file);
    let simulated = Some(database::harness(selected.case.version));
    let (replay, tries) = match replay_with_retries(harness, simulated, script, MAX_TRIES) {
        Err(ReplayError::CannotForce(cause)) => {
            let result = reproduce(harness, script, Some(selected.case), MAX_TRIES)?;
            let (reproduced, rounds) = (result.reproduced, result.rounds);
            return Ok(Confirmation::Unforced {
                reproduced,
                rounds,
                difference: Some(cause),
            }
            .into());
        }
        result => result?,
    };
    let report = ReplayReport {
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
