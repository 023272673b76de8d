//! Chooses the orders in which a [`Proxy`] releases requests, and checks the runs.
//!
//! [`Proxy::confirm`] releases the requests in the order of a counterexample, and
//! [`Proxy::explore`] tries every order that matters. `docs/how-to/real-server.md` describes both.

mod checks;
mod commits;
mod confirm;
mod differences;
mod explore;
mod lazy;
mod outcome;
mod probe;
mod reduction;
mod requests;
mod serializable;
mod start;
mod transcript;
mod warm;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::Guarantee;
use rowlock_model::finding::Finding;
use rowlock_model::observed::Observed;
use rowlock_model::rewrite::Rewriter;
use rowlock_model::scope::{BackendKind, Scope};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::verdict::{Bounds, Counts, Exploration, Violation};
use rowlock_oracle::{KnownTurn, SerialOutcomes};
use rowlock_scenarios::Case;

use crate::proxy::database::Database;
use crate::proxy::warm::WarmServers;
use crate::proxy::{Errors, Halt, Interrupt, Proxy, ProxyError, Swap};
use confirm::Counterexample;
pub use confirm::{ConfirmationRun, MAX_ADVANCE};
pub use explore::Precedent;
pub use lazy::LazyTable;
pub use probe::{Layout, Layouts, Probe, ProbedTurn};
pub use transcript::{RecordingOptions, Transcript};
pub use warm::{RecordedRequest, Recording, ServerCommand, ServerProfile, TimeSlice};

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

/// The orders of statements that a search covers. A *preemption* is a switch away from a connection that
/// could have continued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Orders {
    /// All of them.
    #[default]
    All,
    /// Those with at most this many preemptions.
    Preemptions(u32),
    /// The few that expose most races: the lockstep, and those that interrupt a process just before its
    /// first or its last write. The verdict is never `holds`.
    Promising,
}

/// What a test has recorded about a case whose setup creates empty tables, and whose processes are HTTP
/// servers with one request each.
#[derive(Clone, Debug)]
pub struct Survey {
    /// A script that inserts the initial rows. Foreign keys are not checked.
    pub rows: Arc<str>,
    /// The tables whose rows are not in that script.
    pub lazy_tables: Vec<Arc<LazyTable>>,
    /// The start of a serial order, as the test has run it.
    pub known_turns: Vec<KnownTurn>,
    /// Whether the test has used another database, which may accept SQL that this one does not. A run then
    /// proves nothing if it has invalid SQL that the serial runs do not.
    pub is_translated: bool,
    /// The table that stands in for a cache. No process is interrupted just before it uses that.
    pub cache: &'static str,
    /// Set if the processes are two instances of one command, which then keep running after the search.
    pub command: Option<ServerCommand>,
    /// The values that the database sees in place of those of each process, as far as they have any.
    pub swaps: Vec<Swap>,
    /// The text of an event that is no part of an outcome.
    pub ignored_event: Option<&'static str>,
}

/// A change to the case of the last [search](Proxy::explore), in order to try a fix.
#[derive(Clone, Debug)]
pub struct Trial<'a> {
    /// Changes the statements of the processes.
    pub rewriter: Arc<dyn Rewriter>,
    /// A statement to run after the setup.
    pub setup: Option<&'a str>,
    /// The findings that may remain, with those that they cover. Any other ends the search, even if it is
    /// for review, and is not explained.
    pub tolerated: &'a [Finding],
    /// The last search, if it has left one. The order of `finding` is then judged by its serial runs, and
    /// only a change that passes gets its own, and a search.
    pub precedent: Option<&'a Precedent>,
    /// The finding of the precedent that the change is to remove. Its order is tried first.
    pub finding: Option<Finding>,
}

/// The options of [`Proxy::explore`].
pub struct SearchOptions<'a> {
    /// The limits.
    pub limits: SearchLimits,
    /// The orders to cover.
    pub orders: Orders,
    /// Whether to go on after a violation that has a finding, as every search does after a run that is for
    /// review. The order of each is repeated at once, and it is reported only if it occurs again.
    pub goes_on: bool,
    /// The rows and the requests of a test. The setup then runs only if it differs from the last one.
    pub survey: Option<&'a Survey>,
    /// The fix to try. The search then starts from the setup of the last one.
    pub trial: Option<Trial<'a>>,
    /// Stops the search.
    pub interrupt: Interrupt<'a>,
    /// Gets each violation after which the search [goes on](Self::goes_on), as soon as it has occurred
    /// again. It is the verdict of the argument. A later one may take its place in the result.
    pub on_finding: &'a dyn Fn(&Exploration),
    /// Derives the cause of a violation from what its repetition has shown.
    pub explain: fn(&mut Violation, &Observed),
}

impl<'a> SearchOptions<'a> {
    /// Returns the options of a search of all orders that stops at a violation and does not explain it.
    pub fn new(limits: SearchLimits, interrupt: Interrupt<'a>) -> SearchOptions<'a> {
        SearchOptions {
            limits,
            orders: Orders::All,
            goes_on: false,
            survey: None,
            trial: None,
            interrupt,
            on_finding: &|_| {},
            explain: |_, _| {},
        }
    }
}

impl std::fmt::Debug for SearchOptions<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SearchOptions").finish_non_exhaustive()
    }
}

/// What a search has learned about a case besides its verdict.
#[derive(Debug)]
pub struct Learned {
    /// The errors in the concurrent runs, apart from one that has ended the search.
    pub errors: Errors,
    /// The serial outcomes and their errors, if the search has needed them.
    pub serial: Option<(SerialOutcomes, Errors)>,
    /// Describes a statement whose result may depend on the concurrent steps of another process.
    pub inner_race: Option<String>,
    /// What the trials of fixes can build on, if it was a survey that has found something.
    pub precedent: Option<Precedent>,
    /// Why every run has had new processes, if they are those of a [command](Survey::command). It
    /// completes a sentence that begins with "the server".
    pub cold_reason: Option<String>,
}

/// Discards the setup of the last search, unless one with these options starts from it too.
fn forget_other_setup(
    database: &mut Database,
    case: &Case,
    options: &SearchOptions<'_>,
) -> Result<(), ProxyError> {
    let keeps_setup = match (options.survey, &case.setup) {
        (Some(_), Some(setup)) => database.setup.as_ref() == Some(&setup.text),
        (Some(_), None) => false,
        (None, _) => options.trial.is_some(),
    };
    if !keeps_setup {
        database.forget_setup()?;
        // They may have read the old schema.
        *database.servers.get_mut() = WarmServers::default();
    }
    Ok(())
}

impl Proxy {
    /// Returns whether [`explore`](Self::explore) supports a built-in check.
    pub fn can_check(guarantee: Guarantee) -> bool {
        checks::OBSERVABLE.contains(&guarantee)
    }

    /// Returns the scope of a search of `case` on the server with the given version.
    fn scope(case: &Case, server: &str) -> Scope {
        let groups = case.processes.chunk_by(|a, b| a.group == b.group);
        Scope {
            server: server.to_owned(),
            backend: BackendKind::Server,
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
    /// they violate the same property, with a finding of the same kind. `server_ids` are the simulator's session and transaction IDs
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

    /// Runs the processes of `case` in the orders of their statements. `on_run` is called after each run.
    /// If a limit stops the search after it has covered a number of preemptions, the outermost stage of
    /// the reason is [`AfterPreemptions`](rowlock_model::inconclusive::SearchStage::AfterPreemptions).
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if a request departs from its [`KnownTurn`], or if a statement
    /// fails that a [`Trial`] has added.
    pub fn explore(
        &mut self,
        case: &Case,
        options: &SearchOptions<'_>,
        on_run: &mut dyn FnMut(&Counts),
    ) -> Result<(Exploration, Learned), ProxyError> {
        let added = options.trial.as_ref().and_then(|trial| trial.setup);
        self.database.with_added_setup(added, |database| {
            forget_other_setup(database, case, options)?;
            let Some(survey) = options.survey else {
                return explore::explore(database, case, options, None, on_run);
            };
            let search = |database: &mut Database| match &survey.command {
                Some(command) => warm::explore(database, case, options, command, on_run),
                None => explore::explore(database, case, options, None, on_run),
            };
            lazy::with_rows(database, &survey.rows, &survey.lazy_tables, search)
        })
    }

    /// Sends the requests of a [survey](SearchOptions::survey) one after another. `order` has the indexes
    /// of their processes, each at most once. If it is empty, this only loads the rows.
    ///
    /// # Errors
    /// [`ProxyError::Invalid`] includes rows that cannot be loaded. A limit, an interrupt or a request that
    /// does not end is reported as unsupported.
    pub fn probe(
        &mut self,
        case: &Case,
        options: &SearchOptions<'_>,
        order: &[usize],
    ) -> Result<Probe, ProxyError> {
        forget_other_setup(&mut self.database, case, options)?;
        probe::probe(&mut self.database, case, options, order).map_err(Halt::into_error)
    }

    /// Returns the layouts of the tables that the last run has used.
    ///
    /// # Errors
    /// Fails if the server cannot be used.
    pub fn layouts(&self) -> Result<Layouts, ProxyError> {
        let columns = self.query(self.database.dbms.info().columns);
        let columns = columns.map_err(|error| ProxyError::Server(error.to_string()))?;
        Ok(probe::layouts(&columns))
    }

    /// Returns the outcomes of the processes when they run one after another, and their errors. `case`
    /// starts from the setup of the last search.
    ///
    /// # Errors
    /// As for [`explore`](Self::explore). A limit or an interrupt is reported as unsupported.
    pub fn serial_outcomes(
        &mut self,
        case: &Case,
        options: &SearchOptions<'_>,
    ) -> Result<(SerialOutcomes, Errors), ProxyError> {
        let added = options.trial.as_ref().and_then(|trial| trial.setup);
        let baseline = self.database.with_added_setup(added, |database| {
            let mut serial = outcome::SerialRuns {
                database,
                case,
                policy: explore::policy(case, options),
                histories: None,
                monitor: None,
                interrupt: options.interrupt,
            };
            serial.baseline(Some(outcome::Perturbation::Now))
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
