//! Chooses the orders in which a [`Proxy`] passes the statements of concurrent processes on to the
//! database, and checks the runs.
//!
//! [`Proxy::explore`] tries every order that can affect the result, and [`Proxy::try_fix`] does the
//! same with a candidate fix applied. `docs/real-servers.md` describes them for users. This file
//! connects the submodules, configures the runs, and rejects the cases that need the simulator.
//!
//! The search supports all SQL, but cannot interrupt a statement, and its scope says so. It
//! resolves the names in each statement against the server's catalog, in order to predict which
//! orders need no run. It does not advance the clock of a server.
//!
//! # Submodules
//!
//! The search treats a run as a value: a `Runner` takes an order, and returns a record of the run
//! with its events, its outcome, and the data that each step has accessed. All decisions are made
//! from such records. The tests in `stages/tests` use a small model of an application as their
//! runner, so they need no server.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | `options` | The input: a case, its limits and, in a scan, a recorded test |
//! | `run` | The trait `Runner`, with its plans and its records |
//! | `memory` | Recognizes that application servers which keep running remember earlier runs |
//! | `stages` | The five stages of a search |
//! | `server` | The runner for real processes. It drives the proxy's `Execution`, which is one run in progress |
//! | `saved` | Writes the order of a counterexample as text |
//! | `scope` | Describes the scope of a verdict |
//! | `shape` | Recognizes the same statement in another run |
//! | `stopping` | Checks that a worker has not stopped too early |
//! | `reference` | Lists all outcomes, for the tests of the search |
//!
//! `xtask/tests/tidy` forbids cycles between these modules, and forbids `run`, `memory` and
//! `stages` to use the proxy. A run can disprove an assumption of earlier runs, and `halt.rs`
//! explains how they are then repeated.

mod memory;
mod options;
mod reference;
pub(crate) mod run;
mod saved;
pub(crate) mod scope;
pub(crate) mod server;
pub(crate) mod shape;
pub(crate) mod stages;
mod stopping;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::finding::Finding;
use rowlock_model::inconclusive::IncompleteReason;
use rowlock_model::leftover::Leftover;
use rowlock_model::note::Note;
use rowlock_model::rewrite::Rewriter;
use rowlock_model::schedule::{Event, Schedule};
use rowlock_model::scope::Scope;
use rowlock_model::verdict::{Exploration, Verdict};
use rowlock_model::{Dialect, Guarantee, fault};
use rowlock_oracle::SerialOutcomes;
use rowlock_program::sqlite::{StopLevel, StopRules};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Body, Process, StepAction, Test, When};
use rowlock_testbed::programs::alignment::{self, Realigned};

use self::memory::Samples;
pub use self::options::{
    LazyTable, Orders, RacedRequest, RecordedRequest, RecordedTest, SearchLimits, SearchOptions,
    ServerCommand, ServerProfile, TimeSlice,
};
use self::run::{Processes, initial_seeds, optional, retry};
pub use self::saved::SavedMoves;
use self::scope::scope_on;
pub use self::server::ClaimRace;
use self::server::checks::OBSERVABLE;
pub use self::server::polling::UNSEARCHED_WAKEUPS;
pub use self::server::probe::{Layout, Layouts, Probe, ProbedTurn};
use self::server::{ServerRunner, probe};
pub use self::stages::{Expiry, FaultCoverage};
use self::stages::{Findings, SerialRuns, StageResults};
use crate::halt::{Discarded, Halt, ProxyError};
use crate::proxy::connection::Unscheduled;
use crate::proxy::database::Database;
use crate::proxy::execution::{Policy, Purpose, Startup};
use crate::proxy::warm::WarmServers;
use crate::proxy::{Errors, Proxy};

/// The longest sleep that a step of a script may have. A real server has no virtual clock, so every
/// run of the search really waits that long.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// A candidate fix: a change to the case of the last [search](Proxy::explore), which
/// [`Proxy::try_fix`] tests by searching again.
#[derive(Clone, Debug)]
pub struct Trial<'a> {
    /// Changes the statements of the processes.
    pub rewriter: Arc<dyn Rewriter>,
    /// A statement to run after the setup.
    pub setup: Option<&'a str>,
    /// The result of the search without the change.
    pub original: &'a SearchResult,
    /// The finding of the original search that the change is meant to remove. It is `None` if the
    /// violation is of a property that the user has stated, since that has no finding.
    pub finding: Option<Finding>,
    /// The findings that may remain after the change. A finding is also tolerated if one of these
    /// [covers](Finding::covers) it, that is, has the same kind and includes all its tables and
    /// columns. Any other finding ends the search at once, even one that is only for review, and
    /// its cause is not derived.
    pub tolerated: &'a [Finding],
}

/// The result of [`Proxy::explore`] or [`Proxy::try_fix`].
#[derive(Debug)]
pub struct SearchResult {
    /// The verdict, with all violations.
    pub exploration: Exploration,
    /// What the runs have established under each kind of fault.
    pub coverage: FaultCoverage,
    /// Why the search has stopped early, if a limit or [`SearchOptions::interrupt`] has stopped it.
    pub limit: Option<String>,
    /// How a request has ceased to behave as in its [test](RecordedTest::known_turns), if that has
    /// stopped the search after a finding.
    pub departure: Option<String>,
    /// The errors in the concurrent runs.
    pub errors: Errors,
    /// Describes a statement that could race with another process in the middle of its execution. A
    /// real server runs each statement as a whole, so the search has not explored that race.
    pub inner_race: Option<String>,
    /// Whether a program on SQLite has read the time of day. If not, nothing can expire.
    pub has_read_clock: bool,
    /// The reason why the application's server, which a [command](RecordedTest::command) starts,
    /// had to be started again for every run instead of being kept running. It is `None` if that
    /// was not necessary. The text completes a sentence that begins with "the server".
    pub cold_reason: Option<String>,
    /// The schedule of each violation, with the moves that [repeat](Proxy::follow) it.
    pub moves: Vec<(Schedule, SavedMoves)>,
    serial: SerialRuns,
    findings: Findings,
    samples: Samples,
}

impl SearchResult {
    fn new(
        runner: &mut ServerRunner<'_>,
        results: StageResults<'_>,
        result: Result<Verdict, Halt>,
    ) -> Result<SearchResult, Halt> {
        let limit = match &result {
            Err(Halt::Limit(reason)) => Some(reason.clone()),
            _ => None,
        };
        let departure = match &result {
            Err(Halt::Error(ProxyError::Departed(reason))) => Some(reason.clone()),
            _ => None,
        };
        let scope = scope(runner, results.options.orders);
        let stop = runner.stop.take().filter(|_| limit.is_some());
        let mut exploration = results.conclude(runner, result, scope)?;
        // The verdict already has the reason of the stop, and says how far the search has come.
        exploration.leftovers.extend(stop);
        let stops_when_idle = !runner.told_idle.is_empty();
        exploration.add_leftovers(stops_when_idle.then(Leftover::idle_stop));
        let is_unseeded = runner.case.has_programs() && runner.policy.seeds.is_empty();
        if is_unseeded && results.options.test.is_none() {
            exploration.add_leftovers([Leftover::real_environment()]);
        }
        let watch = runner.watch.as_ref();
        let moves = exploration.violations().filter_map(|violation| {
            let moves = SavedMoves::new(results.order_of(violation)?, &runner.policy);
            Some((violation.schedule.clone(), moves))
        });
        Ok(SearchResult {
            moves: moves.collect(),
            exploration,
            limit,
            departure,
            coverage: results.coverage(),
            errors: results.search.activity.errors,
            has_read_clock: results.search.activity.has_read_clock,
            inner_race: results.search.activity.inner_race,
            cold_reason: watch.and_then(|watch| Some(watch.cold_reason()?.to_string())),
            serial: results.serial,
            findings: results.findings,
            samples: watch.map(|watch| watch.samples.clone()).unwrap_or_default(),
        })
    }

    /// Returns the outcomes and the database errors of the runs in which the processes ran one
    /// after another, or `None` if the search made no such run.
    pub fn serial_outcomes(&self) -> Option<(SerialOutcomes, Errors)> {
        self.serial.outcomes()
    }
}

impl Proxy {
    /// Returns whether [`explore`](Self::explore) supports a built-in check.
    pub fn can_check(guarantee: Guarantee) -> bool {
        OBSERVABLE.contains(&guarantee)
    }

    /// Checks that [`explore`](Self::explore) supports a case.
    ///
    /// # Errors
    /// Names the first fault, step or check that needs the simulator.
    pub fn check_supported(case: &Case) -> Result<(), String> {
        check_supported(case)
    }

    /// Runs the processes of a case repeatedly, in different orders of their statements, and
    /// explains the violations. A limit may stop the search after it has covered all orders with up
    /// to some number of preemptions (switches between processes). The reason of the verdict
    /// `incomplete` then gives that number in its outermost stage,
    /// [`AfterPreemptions`](rowlock_model::inconclusive::SearchStage::AfterPreemptions).
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if a recorded request behaves differently than in its
    /// [test](RecordedTest::known_turns). If that happens or the database server is lost after something
    /// has been found, it is no error: the finding is reported, and the rest of the search is incomplete.
    pub fn explore(&mut self, options: &SearchOptions<'_>) -> Result<SearchResult, ProxyError> {
        self.forget_other_setup(options)?;
        with_runner(&mut self.database, options, |runner| {
            let mut results = StageResults::new(options);
            let mut notes = Vec::new();
            let verdict = stages::find_violations(runner, &mut results).and_then(|mut verdict| {
                if matches!(verdict, Verdict::Holds | Verdict::Vacuous(_))
                    && !results.search.is_incomplete()
                {
                    for finding in stopping::examine_stops(runner)? {
                        finding.apply(&mut verdict, &mut notes);
                    }
                }
                Ok(verdict)
            });
            let command = options.test.and_then(|test| test.command.as_ref());
            if let Some((command, watch)) = command.zip(runner.watch.as_ref()) {
                command.profile.replace(watch.profile.clone());
            }
            let mut result = SearchResult::new(runner, results, verdict)?;
            if result.limit.is_some() && !runner.told_idle.is_empty() {
                // The stops were not examined, so the workers may have exited before doing their work.
                result.coverage.is_valid_sample = false;
                for row in &mut result.coverage.table.rows {
                    row.orders = row.orders.min(fault::Orders::Partial);
                }
            }
            let found = &mut result.exploration;
            if found.counts.orders.is_some() {
                found.notes.extend(skipped_policies_note(runner.database));
            }
            found.notes.extend(notes);
            found.notes.extend(
                runner
                    .database
                    .dbms
                    .file()
                    .iter()
                    .flat_map(|file| file.notes()),
            );
            if !runner.told_idle.is_empty()
                && let Some(worst) = found.verdict.violation()
            {
                let note = options.case.note_on_stopped_workers(&worst.property);
                found.notes.extend(note.map(Note::hint));
            }
            Ok(result)
        })
    }

    /// Like [`explore`](Self::explore), but runs only the `saved` moves, which have had `saved_events`. If one is not possible, the
    /// run continues in the default order. If that run passes, the other possible [alignments](alignment) are tried. Also returns
    /// the events of the run that fails, or else of the first. Without a violation, the verdict is `incomplete`.
    ///
    /// # Errors
    /// See [`ProxyError`].
    pub fn follow(
        &mut self,
        options: &SearchOptions<'_>,
        saved: &SavedMoves,
        saved_events: &[Event],
    ) -> Result<(SearchResult, Vec<Event>), ProxyError> {
        self.forget_other_setup(options)?;
        with_runner(&mut self.database, options, |runner| {
            let order = saved.restore(&mut runner.policy, options.case);
            let prefix = run::Prefix::Saved(&order, saved_events);
            let has_passed = |verdict: &Result<Verdict, Halt>| {
                matches!(
                    verdict,
                    Ok(Verdict::Incomplete(IncompleteReason::OneSchedule))
                )
            };
            let mut results = StageResults::new(options);
            let mut verdict = stages::follow_order(runner, &mut results, prefix);
            let events = std::mem::take(&mut results.search.last_events);
            if has_passed(&verdict) {
                let realigned = alignment::realign(saved_events, &events, |alignment| {
                    let options = SearchOptions {
                        alignment: Some(alignment),
                        ..*options
                    };
                    let mut other = StageResults::new(&options);
                    other.serial = results.serial.clone();
                    let verdict = stages::follow_order(runner, &mut other, prefix);
                    let events = std::mem::take(&mut other.search.last_events);
                    if has_passed(&verdict) {
                        return Ok(ControlFlow::Continue(events));
                    }
                    let result = SearchResult::new(runner, other, verdict);
                    result.map(|result| ControlFlow::Break((result, events)))
                })?;
                match realigned {
                    Realigned::Failed(other) => return Ok(other),
                    Realigned::Passed => {}
                    Realigned::CutShort => verdict = Ok(Verdict::stopped(alignment::UNTRIED)),
                }
            }
            Ok((SearchResult::new(runner, results, verdict)?, events))
        })
    }

    /// Runs the processes of a case once, and returns whether a program keeps sleeping and waking up
    /// instead of exiting. Its search then needs a bound on [wake-ups](SearchOptions::wakeups).
    ///
    /// # Errors
    /// Fails if the setup does. Any problem of the processes is left to the search, and gives false.
    pub fn keeps_polling(&mut self, options: &SearchOptions<'_>) -> Result<bool, ProxyError> {
        self.forget_other_setup(options)?;
        let options = SearchOptions {
            wakeups: Some(0),
            ..*options
        };
        with_runner(&mut self.database, &options, |runner| {
            retry(runner, Discarded::Everything, |runner| {
                let policy = runner.serial_policy();
                runner.execute(
                    policy,
                    Processes::Unrecorded,
                    options.interrupt,
                    |run, _| Ok(optional(run.keeps_polling(options.case))? == Some(true)),
                )
            })
        })
    }

    /// Finds out whether a delay changes what the programs of a case on SQLite do, as it does if it
    /// lets a lease expire. That takes about two runs for each commit of a serial run.
    ///
    /// # Errors
    /// See [`ProxyError`]. A limit or a run that does not end is reported as unsupported.
    pub fn find_expiry(&mut self, options: &SearchOptions<'_>) -> Result<Expiry, ProxyError> {
        // Waiting for an unfinished job takes many wake-ups, whose steps are not compared.
        let options = &SearchOptions {
            finishes_jobs: false,
            records_values: true,
            ..*options
        };
        self.forget_other_setup(options)?;
        with_runner(&mut self.database, options, |runner| {
            runner.policy.stop_rules.may_start_late = true;
            retry(runner, Discarded::Everything, |runner| {
                stages::find_expiry(runner, options)
            })
        })
    }

    /// Applies the candidate fix `trial` and searches the case again, starting from the database
    /// setup of the last search.
    ///
    /// # Errors
    /// As for [`explore`](Self::explore). It also fails if a statement fails that the trial has
    /// added.
    pub fn try_fix(
        &mut self,
        options: &SearchOptions<'_>,
        trial: &Trial<'_>,
    ) -> Result<SearchResult, ProxyError> {
        let original = trial.original;
        // The serial runs of the original search can be reused only if the initial rows are the
        // same. That is certain for the recorded rows of a test, whereas a setup may run again and
        // generate other values.
        let finding = options.test.and(trial.finding.as_ref());
        let order = finding.and_then(|finding| original.findings.order_of(finding));
        let original = order.map(|order| (&original.serial, order));
        self.with_change(options, trial, |runner| {
            let mut results = StageResults::new(options);
            let verdict = stages::try_fix(runner, &mut results, original, trial.tolerated);
            SearchResult::new(runner, results, verdict)
        })
    }

    /// Applies the candidate fix `trial`, runs the processes one after another, and returns the
    /// outcomes and the database errors of those runs. Returns `None` if an error or a limit stops
    /// them.
    pub fn serial_outcomes(
        &mut self,
        options: &SearchOptions<'_>,
        trial: &Trial<'_>,
    ) -> Option<(SerialOutcomes, Errors)> {
        let outcomes = self.with_change(options, trial, |runner| {
            retry(runner, Discarded::Everything, |runner| {
                let mut serial = stages::run_serial_orders(runner, options.case, options.test)?;
                serial.perturb(runner, options.case)?;
                Ok(serial.outcomes())
            })
        });
        outcomes.ok()?
    }

    /// Sends the requests of a [test](SearchOptions::test) one after another. `order` has the
    /// indexes of their processes, each at most once. If it is empty, this only loads the rows.
    ///
    /// # Errors
    /// [`ProxyError::Invalid`] includes rows that cannot be loaded. A limit, an interrupt or a
    /// request that does not end is reported as unsupported.
    pub fn probe(
        &mut self,
        options: &SearchOptions<'_>,
        order: &[usize],
    ) -> Result<Probe, ProxyError> {
        self.forget_other_setup(options)?;
        let case = &mut options.case.clone();
        // Starting a process takes most of the time of a run.
        let needed = order.iter().max().map_or(0, |last| last + 1);
        case.processes.truncate(needed);
        let options = SearchOptions { case, ..*options };
        with_runner(&mut self.database, &options, |runner| {
            retry(runner, Discarded::Everything, |r| r.probe(order))
        })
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

    /// Searches as [`explore`](Self::explore) does, and describes the outcome of each run: the
    /// results of each session and the final rows. If `reduces` is false, all steps are treated as
    /// conflicting, so no order is skipped for being equivalent to another. Tests compare the two
    /// modes, to check that skipping orders loses no outcome.
    ///
    /// # Errors
    /// See [`ProxyError`]. It also fails if the verdict is `violated` or `incomplete`.
    pub fn outcomes(
        &mut self,
        options: &SearchOptions<'_>,
        reduces: bool,
    ) -> Result<Vec<String>, ProxyError> {
        self.forget_other_setup(options)?;
        with_runner(&mut self.database, options, |runner| {
            reference::outcomes(runner, options, reduces)
        })
    }

    /// Discards the database that the last search has set up, and stops the application servers
    /// that were kept running. Both are kept if this search is part of a scan and has the same
    /// schema, since only the rows of its test must then be loaded.
    fn forget_other_setup(&mut self, options: &SearchOptions<'_>) -> Result<(), ProxyError> {
        let schema = options.test.and(options.case.setup.as_ref());
        if schema.is_none_or(|schema| self.database.setup.as_ref() != Some(&schema.text)) {
            self.database.forget_setup()?;
            // The application servers that were kept running may have cached the old schema.
            *self.database.servers.get_mut() = WarmServers::default();
        }
        Ok(())
    }

    /// Calls `work` with a runner that applies the candidate fix `trial`. The fix's setup statement
    /// is added to the setup of the database, and the statements of the processes are rewritten.
    fn with_change<T>(
        &mut self,
        options: &SearchOptions<'_>,
        trial: &Trial<'_>,
        work: impl FnOnce(&mut ServerRunner<'_>) -> Result<T, Halt>,
    ) -> Result<T, ProxyError> {
        self.database.with_added_setup(trial.setup, |database| {
            with_runner(database, options, |runner| {
                runner.policy.rewriter = Some(Arc::clone(&trial.rewriter));
                if let Some(watch) = &mut runner.watch {
                    watch.compare_with(&trial.original.samples);
                }
                work(runner)
            })
        })
    }
}

/// Creates a runner that executes the case of `options` on `database`, and passes it to `work`. If
/// `work` reaches a limit, the error is `ProxyError::Unsupported`.
fn with_runner<T>(
    database: &mut Database,
    options: &SearchOptions<'_>,
    work: impl FnOnce(&mut ServerRunner<'_>) -> Result<T, Halt>,
) -> Result<T, ProxyError> {
    let SearchOptions { case, test, .. } = *options;
    check_supported(case).map_err(ProxyError::Unsupported)?;
    let mut policy = Policy {
        purpose: Purpose::Search,
        unscheduled: Unscheduled {
            // A connection can be lost during any statement or ping.
            pings: case.bounds.drops == 0,
            local_statements: case.bounds.drops == 0,
            parses: true,
        },
        wakeups: options.wakeups,
        awaits_late_close: test.is_none() && case.guarantees.contains(&Guarantee::NoLeak),
        needs_each_commit: needs_each_commit(case),
        patience: options.limits.program_timeout,
        idle_timeout: Some(options.limits.program_timeout),
        busy_timeout: Some(options.limits.busy_timeout),
        // Every blocked statement checks for a deadlock almost at once. The server therefore aborts
        // the statement that completes the cycle of waits, which makes the choice of the victim
        // repeatable.
        deadlock_timeouts: vec![Duration::from_millis(1); case.processes.len()],
        ..Policy::default()
    };
    if case.has_programs_on_sqlite() || options.wakeups.is_some() {
        policy.seeds = initial_seeds(case, options.seed);
    }
    if case.has_programs_on_sqlite() {
        policy.stop_rules = StopRules {
            level: StopLevel::Transactions,
            has_test_refusals: true,
            sleeps: case.bounds.sleeps,
            may_start_late: case.bounds.delays > Some(0),
            // This is the resolution of SQLite's clock.
            step_time: Duration::from_millis(1),
            has_episodes: false,
        };
    }
    if let Some(test) = test {
        policy.startup = Startup::Beforehand;
        policy.has_pools = test.command.is_some();
        policy.swaps.clone_from(&test.swaps);
    }
    database.searching(|database| {
        let mut runner = ServerRunner::new(database, case, test, policy, options.interrupt);
        work(&mut runner).map_err(Halt::into_error)
    })
}

/// Returns whether the result of a case can depend on the state between two transactions of one process,
/// even if no other process runs there.
fn needs_each_commit(case: &Case) -> bool {
    let mut properties = case.properties.iter();
    case.bounds.crashes > 0
        || properties.any(|it| it.when != When::AtEnd && matches!(it.test, Test::Sql(_)))
}

/// Rejects a case on SQLite that needs more than programs and crashes.
fn check_supported_on_sqlite(case: &Case) -> Result<(), String> {
    for process in &case.processes {
        let name = &process.group;
        if !matches!(process.body, Body::External(_)) {
            return Err(format!(
                "`{name}` consists of SQL steps, and only programs can be checked on a real SQLite file; a scenario \
                 without any program or setup command runs on the simulator, with --on sim:sqlite"
            ));
        }
        if process.connect.is_some() {
            return Err(format!(
                "`connect` cannot apply to `{name}`, because a program opens its SQLite file itself"
            ));
        }
    }
    let reason = if case.bounds.kills + case.bounds.drops > 0 {
        "SQLite runs inside the program, so no connection can be lost and no session can be terminated; allow crashes instead"
    } else if !rowlock_program::is_supervision_available() {
        "programs on SQLite can be checked only on Linux with ptrace, and ROWLOCK_SUPERVISOR must not be `off`"
    } else {
        return Ok(());
    };
    Err(reason.to_owned())
}

/// Rejects the faults, steps and checks that need the simulator.
fn check_supported(case: &Case) -> Result<(), String> {
    if case.database == Dialect::Sqlite {
        check_supported_on_sqlite(case)?;
    }
    let keys = [
        ("bounds.kills", case.bounds.kills),
        ("bounds.clock", case.bounds.clock),
        ("bounds.cancels", case.bounds.cancels),
        ("pooler", case.pooler.into()),
    ];
    if let Some((key, _)) = keys.iter().find(|(_, value)| *value > 0) {
        return Err(format!(
            "`{key}` is not supported on a real database; remove it, or use the simulator"
        ));
    }
    for step in case.processes.iter().flat_map(Process::steps) {
        let feature = match step.action {
            StepAction::Sleep(duration) if duration > SLEEP_MAX => "a sleep of more than a second",
            _ if step.may_wait_forever => "`may_wait_forever`",
            _ => continue,
        };
        let name = &step.name;
        return Err(format!(
            "the step `{name}` uses {feature}, which is not supported on a real database; \
             remove it, or use the simulator"
        ));
    }
    match case.guarantees.iter().find(|g| !OBSERVABLE.contains(g)) {
        None => Ok(()),
        Some(guarantee) => Err(format!(
            "the built-in check `{guarantee}` needs the simulator; a real server supports \
             `no race`, `no deadlock` and `no leak`"
        )),
    }
}

/// Returns the scope of a search that has ended: the processes, bounds and server to which its
/// verdict applies.
fn scope(runner: &ServerRunner<'_>, orders: Orders) -> Scope {
    Scope {
        seeds: (!runner.policy.seeds.is_empty()).then_some(1),
        switches: match orders {
            Orders::Preemptions(count) => Some(count),
            Orders::All | Orders::Promising => None,
        },
        ..scope_on(runner.database, runner.case)
    }
}

/// Returns a note for a passing search if the row-level security policies of some tables did not
/// apply to the processes, because their role is the owner or a superuser. Returns `None` if there
/// is no such table.
fn skipped_policies_note(database: &Database) -> Option<Note> {
    let (_, tables) = database.dbms.row_security()?;
    let text = format!(
        "the row-level security of {} does not apply to the database role that the processes \
         use, because that role is the table's owner or a superuser; unless they use SET \
         ROLE, they could see every row, so the policies were not checked",
        tables.join(", ")
    );
    (!tables.is_empty()).then(|| Note::coverage(text))
}
