//! The parts of `check` and `run` that use a real server: `--confirm`, and a search on it.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

pub(crate) use rowlock::internals::confirm::{Servers, target_for};
use rowlock::internals::confirm::{TimeLimit, clock_advance, get_or_open};
use rowlock::internals::run::{refuse_programs, vacuous_hint};
use rowlock_real::proxy::{Proxy, ProxyError};
use rowlock_real::search::{Search, SearchLimits};
use rowlock_reports::check::{CaseReport, Finding};
use rowlock_reports::real::{ConfirmationReport, NoViolationReport};
use rowlock_scenarios::scenario::{Expectation, Process, StepAction};

use super::check::Checker;
use super::fixes::Server;
use super::suite::SelectedCase;
use crate::live::Target as LiveTarget;
use crate::report::Diagnostic;
use crate::run::{Case, CaseOutcome, Failure};
use crate::{Counts, Exploration, Granularity, Note, Progress, Verdict, Violation, supervise};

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

/// Returns a function that stops a run after Ctrl-C or at the time limit, if it is not zero.
pub(crate) fn interruption(total: Duration) -> impl Fn() -> ControlFlow<String> {
    let spent = Duration::ZERO;
    TimeLimit { total, spent }.interruption()
}

pub(crate) fn search_limits(options: &super::ExploreOptions) -> SearchLimits {
    SearchLimits {
        states: options.limits.states,
        depth: options.limits.depth,
        program_timeout: options.programs.timeout,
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
                    let hint = vacuous_hint(case, reason);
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
        self.last_search = report.violation().map(|_| (search, start));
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
