//! Runs series of episodes on a real server whose clock Rowlock sets, or on SQLite.

use std::cell::RefCell;
use std::ops::ControlFlow;
use std::sync::Arc;

use rowlock_episodes::Series;
use rowlock_model::scope::BackendKind;
use rowlock_real::episodes::{Claims, EpisodeOptions};
use rowlock_real::proxy::{Interrupt, Proxy, ProxyError};
use rowlock_real::search::ClaimRace;
use rowlock_real::{Sandbox, Target};
use rowlock_reports::Diagnostic;
use rowlock_scenarios::scenario::Process;
use rowlock_scenarios::{Case, Scenario};
use rowlock_testbed::SeriesId;
use rowlock_wire::explore::episodes::{can_add_job, start_micros};

use super::source::Source;
use crate::run::Failure;
use crate::saved_order::Finder;
use crate::simulation::attempt::{Attempt, Rejected};
use crate::simulation::{CaseOutcome, ExploreOptions};
use crate::{Exploration, Scope, Verdict};

/// A real database for the episodes of one check. Dropping this value stops its server.
pub(crate) struct RealDatabase<'a> {
    proxy: RefCell<Proxy>,
    start_micros: i64,
    /// The statements with which the workers may have claimed a job in the series so far.
    claims: RefCell<Claims>,
    /// Stops a series after Ctrl-C or at the time limit. The series watch their budget themselves.
    interrupt: Interrupt<'a>,
    /// The first failure of the server itself, as opposed to one of the case.
    failure: RefCell<Option<String>>,
}

impl<'a> RealDatabase<'a> {
    /// Starts a temporary server for the episodes of `case`. The inner error tells the user why `target` cannot
    /// run them, for example because its clock cannot be set.
    ///
    /// # Errors
    /// Fails if the server does not start.
    pub(crate) fn open(
        case: &Case,
        target: &Target,
        sandbox: Sandbox,
        interrupt: Interrupt<'a>,
    ) -> Result<Result<RealDatabase<'a>, String>, ProxyError> {
        if !case.processes.iter().all(Process::is_program) {
            let reason = "a real server allows random runs only if every process is a program";
            return Ok(Err(reason.to_owned()));
        }
        if let Err(reason) = Proxy::check_supported(&Case {
            bounds: case.bounds.retaining(|_| false),
            guarantees: Vec::new(),
            ..case.clone()
        }) {
            return Ok(Err(reason));
        }
        let opened = Proxy::open_with_clock(target, sandbox)?;
        Ok(opened.map(|proxy| RealDatabase {
            proxy: RefCell::new(proxy),
            start_micros: start_micros(),
            claims: RefCell::default(),
            interrupt,
            failure: RefCell::default(),
        }))
    }

    /// Returns the server's name and version, such as `PostgreSQL 18.1`.
    pub(crate) fn version(&self) -> String {
        self.proxy.borrow().version()
    }

    /// Returns whether two workers of `case` could race inside the claim that its episodes have shown.
    pub(crate) fn claim_race(&self, case: &Case) -> ClaimRace {
        self.proxy.borrow().claim_race(case, &self.claims.borrow())
    }

    /// Checks that the server has worked throughout.
    ///
    /// # Errors
    /// Returns its first failure, which the series that met it has reported as a problem of the case.
    pub(crate) fn check_alive(&self) -> Result<(), Failure> {
        self.failure
            .take()
            .map(Failure::Environment)
            .map_or(Ok(()), Err)
    }

    /// Runs the setup of `case`, from whose result every series starts.
    ///
    /// # Errors
    /// Returns the final result of the check if the setup fails.
    pub(super) fn set_up(
        &self,
        scenario: &Scenario,
        case: &Case,
        options: &ExploreOptions,
    ) -> Result<(), Box<Attempt>> {
        let options = self.options(case, options);
        let result = self.proxy.borrow_mut().set_up_episodes(&options);
        result.map_err(|error| self.result_of(scenario, error))
    }

    /// Runs one series, and returns its result with the means to repeat its violation.
    ///
    /// # Errors
    /// Returns the final result of the check if the series has no verdict.
    pub(super) fn run(
        &self,
        scenario: &Scenario,
        case: &Case,
        options: &ExploreOptions,
        source: &mut Source<'_, '_>,
    ) -> Result<(Exploration, Option<Finder>), Box<Attempt>> {
        let options = self.options(case, options);
        let Series { seed, number, .. } = source.series();
        let series = SeriesId { seed, number };
        let result =
            source.run_with(|run| self.proxy.borrow_mut().run_episodes(&options, series, run));
        let (mut found, episodes) = result.map_err(|error| self.result_of(scenario, error))?;
        found.scope.backend = BackendKind::Server;
        let finder = episodes.map(|episodes| Finder::Episodes {
            backend: BackendKind::Server,
            sends_pings: true,
            episodes,
        });
        Ok((found, finder))
    }

    fn options<'b>(&'b self, case: &'b Case, options: &ExploreOptions) -> EpisodeOptions<'b> {
        let trial = options.trial.as_ref();
        EpisodeOptions {
            case,
            start_micros: self.start_micros,
            limits: options.real_limits(),
            interrupt: self.interrupt,
            rewriter: trial.map(|trial| Arc::clone(&trial.rewriter)),
            can_add_job,
            claims: &self.claims,
            tell: options
                .record_traces
                .then_some(rowlock_explorer::tell_recorded),
        }
    }

    /// Returns the result of a check that has ended with `error`.
    fn result_of(&self, scenario: &Scenario, error: ProxyError) -> Box<Attempt> {
        let diagnostic = |message| Diagnostic::file(&*scenario.source.path, message);
        // Ctrl-C also ends the programs and the server, whose errors then mean nothing.
        let outcome = match ((self.interrupt)(), error) {
            (ControlFlow::Break(reason), _) => {
                let found = Exploration::new(Verdict::stopped(reason), Scope::default());
                CaseOutcome::Done(found, Vec::new())
            }
            (_, ProxyError::Server(message)) => {
                self.failure.borrow_mut().get_or_insert(message.clone());
                CaseOutcome::Invalid(diagnostic(message))
            }
            (_, ProxyError::Invalid(message) | ProxyError::Departed(message)) => {
                CaseOutcome::Invalid(diagnostic(message))
            }
            (_, ProxyError::Unsupported(message)) => CaseOutcome::Unsupported(diagnostic(message)),
        };
        Box::new(Rejected::Nothing.with(outcome))
    }
}
