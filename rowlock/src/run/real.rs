//! The parts of `check` and `run` that use a real server: `--confirm`, and a search on it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use rowlock_engine::server_ids::server_ids_in;
use rowlock_model::{Dialect, Guarantee};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::search::{ConfirmationRun, Search, SearchLimits};
use rowlock_real::server;
use rowlock_reports::check::{CaseReport, Finding};
use rowlock_reports::real::{ConfirmationReport, NoViolationReport};
use rowlock_reports::replay::{ReplayReport, Summary};
use rowlock_scenarios::harness::Harness;
use rowlock_scenarios::replay::free::{Evidence, reproduce};
use rowlock_scenarios::replay::{
    Confirmation, ObservedOutcome, ReplayError, ReplaySource, StepVerdict,
};
use rowlock_scenarios::scenario::{Body, Expectation, Process, StepAction, Test};

use super::check::Checker;
use super::fixes::Server;
use super::suite::SelectedCase;
use crate::live::{LiveHarness, Sandbox, Target as LiveTarget, resolve_target};
use crate::replay::replay_with_retries;
use crate::report::Diagnostic;
use crate::run::permission::refuse_programs;
use crate::run::{Case, CaseOutcome, Failure, coverage, schedule_file};
use crate::{
    Counts, Exploration, Granularity, Note, Progress, Verdict, Violation, database, supervise,
};

/// The number of tries and of free rounds for a schedule, which are the defaults of `replay`.
const MAX_TRIES: u32 = 200;

/// The servers of one command, by the `Debug` form of their targets. Each starts on first use, and
/// one that fails to start is not tried again.
#[derive(Default)]
pub(crate) struct Servers {
    proxies: BTreeMap<String, Result<Proxy, String>>,
    harnesses: BTreeMap<String, Result<LiveHarness, String>>,
    /// The search that has found the violation of the current case, and when it started.
    pub(super) last_search: Option<(ServerSearch, Instant)>,
}

fn get_or_open<'a, T, E: ToString>(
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
pub(crate) fn target_for(
    case: &Case,
    requested: Option<&LiveTarget>,
) -> Result<LiveTarget, Failure> {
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

/// Chooses the server that Rowlock may use without being asked to, which is never an existing one.
pub(crate) fn temporary_target(case: &Case) -> Result<LiveTarget, Failure> {
    let product = case.database.name().parse::<LiveTarget>();
    let product = product.map_err(|error| Failure::Internal(error.to_string()))?;
    target_for(case, Some(&product))
}

/// A search on a real server.
pub(crate) struct ServerSearch {
    pub(crate) target: LiveTarget,
    /// The case, with the built-in checks of the options.
    pub(crate) case: Case,
    /// Zero means no limit.
    pub(crate) time_limit: Duration,
    /// What has been removed from the case, without which the search cannot pass.
    pub(crate) left_out: Vec<String>,
    /// Why a server is used, unless the user has asked for it.
    pub(crate) note: Option<String>,
}

impl ServerSearch {
    /// Returns whether the simulator would look for races inside statements.
    pub(super) fn wants_preemptions(&self, options: &super::ExploreOptions) -> bool {
        options.granularity != Some(Granularity::Statement) && self.case.bounds.preemptions > 0
    }
}

/// Says what a search on a real server has left out, if anything.
pub(super) fn cannot_explore(parts: &[String]) -> Option<String> {
    (!parts.is_empty()).then(|| format!("a real server cannot explore {}", parts.join(", ")))
}

/// The time limit of a case, and how much of it has been used.
#[derive(Clone, Copy, Default)]
pub(crate) struct TimeLimit {
    /// Zero means no limit.
    total: Duration,
    spent: Duration,
}

impl TimeLimit {
    fn left(self) -> Duration {
        match self.total {
            Duration::ZERO => Duration::MAX,
            total => total.saturating_sub(self.spent),
        }
    }

    /// Returns a function that stops a run after Ctrl-C, or when the rest has passed from now.
    fn interruption(self) -> impl Fn() -> ControlFlow<String> {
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

/// Returns a function that stops a run after Ctrl-C or at the time limit, if it is not zero.
pub(crate) fn interruption(total: Duration) -> impl Fn() -> ControlFlow<String> {
    let spent = Duration::ZERO;
    TimeLimit { total, spent }.interruption()
}

/// Returns how long a program may sleep.
#[cfg_attr(not(feature = "_programs"), expect(unused_variables))]
pub(super) fn program_timeout(options: &super::ExploreOptions) -> Duration {
    #[cfg(feature = "_programs")]
    return options.programs.timeout;
    #[cfg(not(feature = "_programs"))]
    Duration::from_secs(10)
}

pub(crate) fn search_limits(options: &super::ExploreOptions) -> SearchLimits {
    SearchLimits {
        states: options.limits.states,
        depth: options.limits.depth,
        program_timeout: program_timeout(options),
        is_interrupted: supervise::is_interrupted,
    }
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
        let mut case = selected.case.clone();
        case.guarantees.extend(&self.config.explore.guarantees);
        let search = ServerSearch {
            target: target_for(&case, self.config.real.as_ref())?,
            case,
            time_limit: Duration::from_millis(self.config.explore.limits.time_ms),
            left_out: Vec::new(),
            note: None,
        };
        let start = Instant::now();
        let diagnostic = |message| Diagnostic::file(&*selected.named.file, message);
        let outcome = match self.search_on_server(selected, search, report) {
            Ok(()) => return Ok(()),
            Err(ProxyError::Server(message)) => return Err(Failure::Environment(message)),
            Err(ProxyError::Invalid(message)) => CaseOutcome::Invalid(diagnostic(message)),
            Err(ProxyError::Unsupported(message)) => CaseOutcome::Unsupported(diagnostic(message)),
        };
        self.add_outcome(selected, outcome, None, start.elapsed(), report);
        Ok(())
    }

    /// Returns the proxy of the temporary server for a case, starting the server if necessary.
    pub(super) fn temporary_proxy(&mut self, case: &Case) -> Result<&mut Proxy, Failure> {
        self.proxy(&temporary_target(case)?)
    }

    fn proxy(&mut self, target: &LiveTarget) -> Result<&mut Proxy, Failure> {
        get_or_open(&mut self.servers.proxies, target, |target| {
            self.progress.announce("starting a server");
            Proxy::open(target, self.config.sandbox)
        })
    }

    /// Runs a search, and adds its verdict to `report`. After an error, `report` is unchanged.
    pub(super) fn search_on_server(
        &mut self,
        selected: &SelectedCase<'_>,
        mut search: ServerSearch,
        report: &mut CaseReport,
    ) -> Result<(), ProxyError> {
        let config = self.config;
        let observer = self.progress;
        let start = Instant::now();
        let case = &search.case;
        let proxy = self.proxy(&search.target);
        let proxy = proxy.map_err(|failure| ProxyError::Server(failure.to_string()))?;
        let limits = search_limits(&config.explore);
        let mut on_run = |counts: &Counts| {
            let progress = Progress {
                states: counts.states,
                transitions: counts.transitions,
                executions: counts.executions,
                ..Progress::default()
            };
            observer.update(&selected.named, &progress, start.elapsed());
        };
        let stop = interruption(search.time_limit);
        let mut result = proxy.explore(case, &limits, &stop, &mut on_run)?;
        let server = proxy.version();
        let mut steps = case.processes.iter().flat_map(Process::steps);
        if steps.any(|step| matches!(step.action, StepAction::Sleep(time) if !time.is_zero())) {
            search.left_out.push("the timing of sleeps".to_owned());
        }
        if let Search::NoViolation {
            inner_race, notes, ..
        } = &mut result
            && search.wants_preemptions(&config.explore)
            && let Some(race) = inner_race.take()
        {
            // Whoever asks for a server gets its weaker verdict, but the simulator would preempt.
            match search.note {
                Some(_) => search.left_out.push(race),
                None => notes.extend(cannot_explore(&[race])),
            }
        }
        let exploration = match (result, cannot_explore(&search.left_out)) {
            (
                Search::NoViolation {
                    orders,
                    counts,
                    notes,
                    ..
                },
                None,
            ) => {
                let result = NoViolationReport {
                    case: selected.named.clone(),
                    expected: case.expect.to_string(),
                    as_expected: case.expect == Expectation::Holds,
                    server,
                    deployment: case.deployment(),
                    has_programs: case.has_programs(),
                    notes: notes.into_iter().chain(search.note).collect(),
                    bounds: case.bounds.clone(),
                    orders,
                    counts,
                };
                report.elapsed = config.timings.then(|| start.elapsed());
                report.finding = Some(Finding::NoViolation(Box::new(result)));
                config
                    .html
                    .add_finding(selected.scenario, selected.case, report);
                return Ok(());
            }
            (Search::NoViolation { counts, notes, .. }, Some(left_out)) => {
                let reason = format!("no violation in any order of statements, but {left_out}");
                let scope = Proxy::scope(case, &server);
                Exploration {
                    counts,
                    notes: notes.into_iter().map(Note::coverage).collect(),
                    ..Exploration::new(Verdict::stopped(reason), scope)
                }
            }
            (Search::Other(mut exploration, observed), left_out) => {
                if let (Verdict::Violated(violation), Some(observed)) =
                    (&mut exploration.verdict, observed)
                {
                    rowlock_explorer::explain_observed(violation, &observed);
                }
                if let Verdict::Vacuous(reason) = &exploration.verdict {
                    let hint = coverage::vacuous_hint(case, reason);
                    exploration.notes.extend(hint);
                }
                let is_violated = matches!(exploration.verdict, Verdict::Violated(_));
                let left_out = left_out.filter(|_| !is_violated);
                exploration.notes.extend(left_out.map(Note::hint));
                *exploration
            }
        };
        let mut notes = exploration.notes.clone();
        notes.push(Note::hint(match search.note.take() {
            Some(note) => note,
            None if case.has_programs() => format!("the programs ran on {server}"),
            None => format!("the steps ran on {server}"),
        }));
        let outcome = CaseOutcome::Done(exploration, notes);
        self.add_outcome(selected, outcome, None, start.elapsed(), report);
        self.servers.last_search = report.violation().map(|_| (search, start));
        Ok(())
    }

    /// Adds the fixes for the violation that a search on a real server has found, if they are wanted.
    pub(super) fn add_server_fixes(
        &mut self,
        selected: &SelectedCase<'_>,
        (search, start): &(ServerSearch, Instant),
        report: &mut CaseReport,
    ) -> Result<(), Failure> {
        let total = search.time_limit;
        let spent = start.elapsed();
        let stop = TimeLimit { total, spent }.interruption();
        let runs = report
            .exploration()
            .map_or(0, |found| found.counts.executions);
        let mut proxies = std::mem::take(&mut self.servers.proxies);
        let proxy = proxies.get_mut(&format!("{:?}", search.target));
        let result = proxy.and_then(|proxy| proxy.as_mut().ok()).map(|proxy| {
            let server = Server::new(proxy, search, &self.config.explore, &stop, runs);
            self.add_fixes(selected, start.elapsed(), Some(server), report)
        });
        self.servers.proxies = proxies;
        result.unwrap_or(Ok(()))
    }

    /// Reruns a counterexample of the simulator on a real server. Its search has `spent` this time.
    pub(crate) fn confirm(
        &mut self,
        selected: &SelectedCase<'_>,
        violation: &Violation,
        spent: Duration,
    ) -> Result<ConfirmationReport, Failure> {
        let mut activity = format!("confirming a violation on {}", selected.case.database);
        let seconds = clock_advance(violation).as_secs();
        if seconds > 0 && selected.case.has_programs() {
            activity += &format!(", which waits for up to {seconds} s of real time");
        }
        self.progress.announce(&activity);
        let mut case = selected.case.clone();
        case.guarantees.extend(&self.config.explore.guarantees);
        let selected = SelectedCase {
            case: &case,
            ..selected.clone()
        };
        let seed = self.config.explore.program_seed;
        let sandbox = self.config.sandbox;
        let total = Duration::from_millis(self.config.explore.limits.time_ms);
        let time = TimeLimit { total, spent };
        let (report, outcomes) = self
            .servers
            .confirm(&selected, violation, seed, sandbox, time)?;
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
            run.confirmation = Confirmation::Inconclusive(reason);
        }
        Ok((server, run))
    }
}

/// Returns how far a counterexample advances the clock. A real server has to wait for that long.
fn clock_advance(violation: &Violation) -> Duration {
    let events = violation.schedule.events.iter();
    let waits = events.filter_map(|event| match event.choice {
        rowlock_model::schedule::Choice::Advance(micros) => u64::try_from(micros).ok(),
        _ => None,
    });
    Duration::from_micros(waits.fold(0, u64::saturating_add))
}

/// Says what a replay of the statements leaves open, if it does not show the violation itself.
fn missing_evidence(case: &Case, violation: &Violation) -> Option<&'static str> {
    if let Some(property) = case
        .properties
        .iter()
        .find(|p| *p.name == *violation.property)
    {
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
    time: TimeLimit,
) -> Result<ConfirmationRun, ReplayError> {
    // A replay cannot be interrupted, and each try waits for the clock again.
    let fitting = time
        .left()
        .as_micros()
        .checked_div(clock_advance(violation).as_micros());
    let max_tries = fitting.map_or(MAX_TRIES, |tries| tries.min(MAX_TRIES.into()) as u32);
    let file = schedule_file(selected.scenario, selected.case, violation);
    let script = ReplaySource::File(&file);
    let simulated = Some(database::harness(selected.case.version));
    let (replay, tries) = match replay_with_retries(harness, simulated, script, max_tries) {
        Err(ReplayError::CannotForce(cause)) => {
            let result = reproduce(harness, script, Some(selected.case), max_tries)?;
            let reproduced = result.reproduced;
            let rounds = result.rounds;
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
