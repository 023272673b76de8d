//! Runs unmodified programs on a real PostgreSQL, MySQL or MariaDB server, through a proxy that
//! schedules their requests.
//!
//! The proxy forwards bytes, so all SQL works. It holds each request until it is released, and then
//! asks the server whether the request is blocked. [`Proxy::confirm`] releases the requests in the
//! order of a counterexample, and [`Proxy::explore`] tries every order that matters.
//! `docs/how-to/real-server.md` describes both.

mod activity;
mod checks;
mod commits;
mod confirm;
mod connection;
mod database;
mod differences;
mod dump;
mod execution;
mod http;
mod live;
mod mysql;
mod outcome;
mod pause;
mod process;
mod reduction;
mod reports;
mod request;
mod restore;
mod rewriting;
mod runner;
mod search;
mod serializable;
mod stacks;
mod tables;
mod transcript;
mod witness;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::observed::Observed;
use rowlock_model::rewrite::Rewriter;
use rowlock_model::scope::Scope;
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::{Bounds, Counts, Exploration, Violation};
use rowlock_model::{DbError, ErrorClass, Guarantee};
use rowlock_oracle::SerialOutcomes;
use rowlock_scenarios::Case;
use rowlock_scenarios::harness::HarnessError;

use crate::sandbox::Sandbox;
use crate::target::Target;
pub use confirm::ConfirmationRun;
use confirm::Counterexample;
use database::Database;
pub use dump::{Catalog, CatalogTable, Query};
pub use http::{KnownTurn, TurnPosition};
pub use live::{Live, ProgramId};
pub use rowlock_oracle::Table;
pub use search::survey::{Goal, Harm, Seen, Survey, Surveyed, Symptom};
pub use transcript::{Entry, Exchange, RecordingOptions, TimedEntry, Transcript};

/// An error that prevented a run. It says nothing about the programs' correctness.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyError {
    /// The server cannot be started, reached or used.
    #[error("{0}")]
    Server(String),
    /// The scenario is wrong: its setup or a property's query fails, or a program cannot start.
    #[error("{0}")]
    Invalid(String),
    /// The scenario needs a feature that only the simulator has.
    #[error("{0}")]
    Unsupported(String),
}

impl From<HarnessError> for ProxyError {
    fn from(error: HarnessError) -> ProxyError {
        ProxyError::Server(error.message)
    }
}

/// The reason that a run stopped before its end.
#[derive(Debug)]
enum Halt {
    Error(ProxyError),
    /// A limit was reached, or the caller asked to stop. Holds the reason.
    Limit(String),
    /// An assumption that earlier runs relied on is false, so the search must start again.
    Restart,
}

impl Halt {
    fn invalid(message: impl ToString) -> Halt {
        Halt::Error(ProxyError::Invalid(message.to_string()))
    }

    /// Converts the reason that a serial run has stopped. A limit counts as unsupported.
    fn into_error(self) -> ProxyError {
        match self {
            Halt::Error(error) => error,
            Halt::Limit(reason) => ProxyError::Unsupported(reason),
            Halt::Restart => unreachable!("a serial run reuses no reactions"),
        }
    }

    /// Returns a function that converts an error of the proxy's own statements, adding `context`.
    fn server(context: &str) -> impl Fn(DbError) -> Halt {
        move |error| Halt::Error(ProxyError::Server(format!("{context}: {error}")))
    }
}

impl From<HarnessError> for Halt {
    fn from(error: HarnessError) -> Halt {
        Halt::Error(error.into())
    }
}

/// A function that is called whenever a run waits. `Break` stops the run, for the given reason.
pub type Interrupt<'a> = &'a dyn Fn() -> ControlFlow<String>;

fn check_interrupt(interrupt: Interrupt<'_>) -> Result<(), Halt> {
    match interrupt() {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(reason) => Err(Halt::Limit(reason)),
    }
}

/// The limits of [`Proxy::explore`]. Reaching one makes the verdict `incomplete`.
#[derive(Clone, Copy, Debug)]
pub struct SearchLimits {
    /// The maximum number of states in the model of the runs.
    pub states: u64,
    /// The maximum number of choices in one run. More than 1,000 are never made.
    pub depth: u32,
    /// How long a program may sleep. A run may outlast the earlier ones by three times as much.
    pub program_timeout: Duration,
    /// Returns whether the user has asked to stop. Only that ends the run that finds source lines.
    pub is_interrupted: fn() -> bool,
}

/// The result of [`Proxy::explore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Search {
    /// No order of statements violates a property. This is weaker than the verdict `holds`, because
    /// the server chose among waiters and statements were not preempted.
    NoViolation {
        /// The number of orders that were run. Every other order differs from one of them only by
        /// exchanging independent statements or identical programs.
        orders: u64,
        /// The statistics of the search.
        counts: Counts,
        /// The remarks of the checks.
        notes: Vec<String>,
        /// Describes a statement whose result may depend on the concurrent steps of another process.
        inner_race: Option<String>,
    },
    /// The verdict is `violated`, `incomplete` or `vacuous`. If the violation could be repeated, it has a
    /// trace without a cause, and comes with the observations from which to derive one.
    Other(Box<Exploration>, Option<Box<Observed>>),
}

/// A change to the case of the last [search](Proxy::explore), in order to try a fix.
#[derive(Clone, Debug)]
pub struct Trial<'a> {
    /// Changes the statements of the processes.
    pub rewriter: Arc<dyn Rewriter>,
    /// A statement to run after the setup.
    pub setup: Option<&'a str>,
    /// The search that replaces that of all orders, if the last search was a [survey](Proxy::survey).
    pub survey: Option<(&'a Survey, Goal<'a>)>,
}

/// The class of each error that the server has sent to a process, by its code.
pub type Errors = BTreeMap<Arc<str>, ErrorClass>;

/// A database that programs can be run against. Dropping it stops everything that it
/// started.
#[derive(Debug)]
pub struct Proxy {
    database: Database,
    /// The serial outcomes of the last search and their errors, if it has needed them.
    serial: Option<(SerialOutcomes, Errors)>,
}

impl Proxy {
    /// Starts a throwaway server, or checks that the database named by a URL is marked as
    /// disposable.
    ///
    /// # Errors
    /// Fails if the target is SQLite, if the server is not installed or is unreachable, or
    /// if the database is not marked as disposable.
    pub fn open(target: &Target, sandbox: Sandbox) -> Result<Proxy, ProxyError> {
        let database = Database::open(target, sandbox)?;
        Ok(Proxy {
            database,
            serial: None,
        })
    }

    /// Returns the server's name and version, such as `PostgreSQL 18.1`.
    pub fn version(&self) -> String {
        self.database.version()
    }

    /// Returns whether [`explore`](Self::explore) supports a built-in check.
    pub fn can_check(guarantee: Guarantee) -> bool {
        checks::OBSERVABLE.contains(&guarantee)
    }

    /// Returns the scope of a search of `case` on the server with the given version.
    pub fn scope(case: &Case, server: &str) -> Scope {
        let groups = case.processes.chunk_by(|a, b| a.group == b.group);
        Scope {
            server: server.to_owned(),
            processes: groups.map(|g| (g[0].group.to_string(), g.len())).collect(),
            bounds: Bounds {
                preemptions: 0,
                sleeps: if case.has_programs() {
                    case.bounds.sleeps
                } else {
                    0
                },
                ..case.bounds.clone()
            },
            crash_only: case.crash_only.iter().map(ToString::to_string).collect(),
            deployment: case.deployment(),
            has_programs: case.has_programs(),
            ignored_services: case.ignored_services(),
            compares_outcomes: case.guarantees.contains(&Guarantee::NoRace),
            ..Scope::default()
        }
    }

    /// Runs the setup of `case` on a temporary server, and returns a case whose setup is a dump of the
    /// result. The server has loaded the dump, and got the same rows. The times that the setup has read
    /// from the clock are constants in it.
    ///
    /// # Errors
    /// [`ProxyError::Unsupported`] means that the setup has succeeded, but that no such dump can be made.
    pub fn import_setup(
        &mut self,
        case: &Case,
        interrupt: Interrupt<'_>,
    ) -> Result<Case, ProxyError> {
        self.database.forget_setup()?;
        self.database
            .reset(case, interrupt)
            .map_err(|halt| match halt {
                Halt::Error(ProxyError::Unsupported(reason)) | Halt::Limit(reason) => {
                    ProxyError::Invalid(format!("the setup did not finish: {reason}"))
                }
                Halt::Error(error) => error,
                Halt::Restart => unreachable!("a setup reuses no reactions"),
            })?;
        dump::import(&mut self.database, case, interrupt).map_err(ProxyError::Unsupported)
    }

    /// Runs the setup of `case`, and passes the database to `work`, which can run programs on it.
    ///
    /// # Errors
    /// See [`ProxyError`]. A limit or an interrupt is reported as unsupported.
    pub fn host<T>(
        &mut self,
        case: &Case,
        interrupt: Interrupt<'_>,
        work: impl FnOnce(&mut Live<'_>) -> T,
    ) -> Result<T, ProxyError> {
        self.database
            .set_up(case, interrupt)
            .map_err(Halt::into_error)?;
        let policy = execution::Policy::default();
        let mut histories = runner::Histories::default();
        let run = execution::Execution::new(&self.database, policy, &mut histories, interrupt);
        let run = run.map_err(Halt::into_error)?;
        Ok(work(&mut Live { run }))
    }

    /// Declares that the next operation is for the same case as the previous one, so that a saved
    /// initial state need not be created again.
    pub fn keep_setup(&mut self) {
        self.database.keeps_setup = true;
    }

    /// Runs the processes of `case` together in the order of a counterexample, and checks whether
    /// they violate the same property. `server_ids` are the simulator's session and transaction IDs
    /// in the counterexample. Unless it has a [trace](Violation::trace), even the results that only
    /// describe the server must be equal. `seed` is that of the check, from which the programs get the
    /// seeds that they had on the simulator.
    ///
    /// # Errors
    /// See [`ProxyError`].
    pub fn confirm(
        &mut self,
        case: &Case,
        violation: &Violation,
        server_ids: &[(ServerIdKind, i64)],
        seed: u64,
        interrupt: Interrupt<'_>,
    ) -> Result<ConfirmationRun, ProxyError> {
        self.database.forget_setup()?;
        let counterexample = Counterexample {
            case,
            violation,
            server_ids,
            seed,
        };
        confirm::confirm(&mut self.database, counterexample, interrupt)
    }

    /// Runs the processes of `case` one after another, in up to six orders or else with each of them
    /// first, and records their requests.
    ///
    /// # Errors
    /// See [`ProxyError`]. A limit or an interrupt is reported as unsupported.
    pub fn record_serial_runs(
        &mut self,
        case: &Case,
        options: RecordingOptions,
        interrupt: Interrupt<'_>,
    ) -> Result<Vec<Transcript>, ProxyError> {
        let runs = transcript::record(&mut self.database, case, options, interrupt);
        self.database.recording.take();
        runs.map_err(Halt::into_error)
    }

    /// Runs the processes of `case` in every order of their statements, until one order violates a
    /// property. `on_run` is called after each run. If a limit stops the search after it has covered a
    /// number of preemptions, the outermost stage of the reason is
    /// [`AfterPreemptions`](rowlock_model::inconclusive::SearchStage::AfterPreemptions).
    ///
    /// # Errors
    /// See [`ProxyError`].
    pub fn explore(
        &mut self,
        case: &Case,
        limits: &SearchLimits,
        interrupt: Interrupt<'_>,
        on_run: &mut dyn FnMut(&Counts),
    ) -> Result<Search, ProxyError> {
        self.database.forget_setup()?;
        let found = search::explore(&mut self.database, case, None, limits, interrupt, on_run)?;
        self.serial = found.serial;
        Ok(found.search)
    }

    /// Runs the requests of `case` in every order with at most one preemption, and returns all distinct
    /// violations. The first of `interrupts` stops the search, and the second the runs that repeat
    /// its violations. The setup runs only if it differs from that of the last call.
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if a request departs from its [`KnownTurn`].
    pub fn survey(
        &mut self,
        case: &Case,
        survey: &Survey,
        limits: &SearchLimits,
        interrupts: [Interrupt<'_>; 2],
    ) -> Result<Surveyed, ProxyError> {
        search::survey::survey(&mut self.database, case, survey, limits, interrupts)
    }

    /// Searches as [`explore`](Self::explore) does, but with a change, and from the setup of the last
    /// search. A violation is not explained.
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if a statement fails that the change has added.
    pub fn try_change(
        &mut self,
        case: &Case,
        trial: &Trial<'_>,
        limits: &SearchLimits,
        interrupt: Interrupt<'_>,
        on_run: &mut dyn FnMut(&Counts),
    ) -> Result<(Search, Errors), ProxyError> {
        let found = self
            .database
            .with_added_setup(trial.setup, |database| match trial.survey {
                Some((survey, goal)) => {
                    let subject = (case, survey);
                    let change = (trial, goal);
                    search::survey::try_change(database, subject, change, limits, interrupt, on_run)
                }
                None => search::explore(database, case, Some(trial), limits, interrupt, on_run),
            })?;
        self.serial = found.serial;
        Ok((found.search, found.errors))
    }

    /// Returns the outcomes of the processes when they run one after another. `case` and `trial` must
    /// be those of the last search, which has succeeded, because its serial runs are not repeated.
    ///
    /// # Errors
    /// As for [`try_change`](Self::try_change). A limit or an interrupt is reported as unsupported.
    pub fn serial_outcomes(
        &mut self,
        case: &Case,
        trial: &Trial<'_>,
        limits: &SearchLimits,
        interrupt: Interrupt<'_>,
    ) -> Result<(SerialOutcomes, Errors), ProxyError> {
        if let Some(known) = self.serial.take() {
            return Ok(known);
        }
        let baseline = self.database.with_added_setup(trial.setup, |database| {
            let mut serial = outcome::SerialRuns {
                database,
                case,
                policy: search::policy(case, limits, Some(trial)),
                histories: None,
                interrupt,
            };
            serial.baseline(true)
        });
        Ok(baseline.map_err(Halt::into_error)?.outcomes())
    }

    /// Searches as [`explore`](Self::explore) does, and describes the outcome of each run: the results
    /// of each session and the final rows. Without `reduces`, no two steps count as independent,
    /// which is the reference for the tests of the reduction.
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if the verdict is `violated` or `incomplete`.
    pub fn outcomes(
        &mut self,
        case: &Case,
        limits: &SearchLimits,
        reduces: bool,
    ) -> Result<Vec<String>, ProxyError> {
        self.database.forget_setup()?;
        search::outcomes(&mut self.database, case, limits, reduces)
    }
}
