//! Chooses the orders in which a [`Proxy`] releases requests, and checks the runs.
//!
//! [`Proxy::confirm`] releases the requests in the order of a counterexample, and
//! [`Proxy::explore`] tries every order that matters. `docs/how-to/real-server.md` describes both.

mod checks;
mod commits;
mod confirm;
mod differences;
mod explore;
mod outcome;
mod reduction;
mod requests;
mod serializable;
mod start;
mod transcript;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::Guarantee;
use rowlock_model::observed::Observed;
use rowlock_model::rewrite::Rewriter;
use rowlock_model::scope::Scope;
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::{Bounds, Counts, Exploration, Violation};
use rowlock_oracle::SerialOutcomes;
use rowlock_scenarios::Case;

use crate::proxy::{Errors, Halt, Interrupt, Proxy, ProxyError};
pub use confirm::ConfirmationRun;
use confirm::Counterexample;
pub use explore::survey::{Goal, Harm, Seen, Survey, Surveyed, Symptom};
pub use transcript::{RecordingOptions, Transcript};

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

impl Proxy {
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
        let found = explore::explore(&mut self.database, case, None, limits, interrupt, on_run)?;
        self.serial = found.serial;
        Ok(found.search)
    }

    /// Runs the requests of `case` in every order with at most one preemption, and returns all distinct
    /// violations. The first of `interrupts` stops the search, and the second the runs that repeat
    /// its violations. The setup runs only if it differs from that of the last call.
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if a request departs from its [`KnownTurn`](rowlock_oracle::KnownTurn).
    pub fn survey(
        &mut self,
        case: &Case,
        survey: &Survey,
        limits: &SearchLimits,
        interrupts: [Interrupt<'_>; 2],
    ) -> Result<Surveyed, ProxyError> {
        explore::survey::survey(&mut self.database, case, survey, limits, interrupts)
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
                    explore::survey::try_change(
                        database, subject, change, limits, interrupt, on_run,
                    )
                }
                None => explore::explore(database, case, Some(trial), limits, interrupt, on_run),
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
                policy: explore::policy(case, limits, Some(trial)),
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
        explore::outcomes(&mut self.database, case, limits, reduces)
    }
}
