//! The [`Explorer`] builder, which configures the processes, the bounds and the properties, and
//! runs the search.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::future::Future;
use std::hash::Hash;
use std::ops::ControlFlow;
use std::rc::Rc;

use rowlock_engine::database::{Abstraction, BoxedEngine, Engine, MemoMode, StatementId};
use rowlock_engine::trace::TraceLevel;
use rowlock_engine::{interrupt, limits};
use rowlock_model::fault::{FaultTable, Orders, Repetition};
use rowlock_model::finding::Finding;
use rowlock_model::leftover::Leftover;
use rowlock_model::plan::{PlanChoice, PlanCoverage, PlanMode};
use rowlock_model::schedule::{Choice, Granularity, Schedule};
use rowlock_model::scope::{BackendKind, Scope};
use rowlock_model::verdict::{
    Bounds, Counts, Exploration, Limits, Remainder, SqlOwner, Verdict, Violation,
};
use rowlock_model::work;
use rowlock_model::{Dialect, Guarantee, Isolation};

use crate::error::ExploreError;
use crate::memo::Memoized;
use crate::program::{ExternalProgram, ProcessResult, ProcessSpec, StepResult, Worker};
use crate::progress::OnProgress;
use crate::property::check::{PropertyChecker, PropertyKind, StateProperty};
use crate::property::monitors::NoDeadlock;
use crate::property::step::BuiltInChecks;
use crate::reduction::abstraction::{StateAbstraction, usage_options};
use crate::reduction::reduce::{InjectedBug, Reducer, Reductions};
use crate::reduction::symmetry::Symmetry;
use crate::search::dfs::{Search, SearchResult, StopCondition};
use crate::search::levels::{MINIMIZE_RUNS, note_spent_budget};
use crate::search::parallel::{Parallelism, Spawner};
use crate::search::plan_share::PlanShare;
use crate::search::random::Random;
use crate::search::replay::ReplayResult;
use crate::state::global::{GlobalState, PathAbort};
use crate::state::history::History;
use crate::state::learned::Counters;
use crate::state::lookahead::{later_deadlines, periodic_deadlines, untried_statements};
use crate::state::monitor::{DynMonitor, InternedMonitor, Monitor};
use crate::state::outcome::OutcomeTracker;
use crate::state::trie::Trie;

/// A model checker for concurrent processes that share one database.
///
/// ```
/// # #[cfg(feature = "selfcheck")] {
/// # use rowlock_explorer::Explorer;
/// # use rowlock_explorer::toy::{self, Toy};
/// let exploration = Explorer::new(Toy::new(2))
///     .steps("worker", (), toy::worker)
///     .count(3)
///     .run()?;
/// assert_eq!(exploration.verdict, rowlock_model::verdict::Verdict::Holds);
/// # }
/// # Ok::<(), rowlock_explorer::ExploreError>(())
/// ```
pub struct Explorer {
    db: BoxedEngine,
    setup: Vec<String>,
    specs: Vec<ProcessSpec>,
    bounds: Bounds,
    pub(crate) limits: Limits,
    properties: Vec<StateProperty>,
    monitors: Vec<Box<dyn DynMonitor>>,
    contention_expected: bool,
    detect_crashes_immediately: bool,
    allow_blocked_forever: bool,
    has_default_clock: bool,
    has_default_max_delay: bool,
    has_lasting_workers: bool,
    granularity: Granularity,
    pub(crate) reductions: Reductions,
    pub(crate) injected_bug: InjectedBug,
    /// If set, the choices in each state are explored in a pseudorandom order that is derived from
    /// this number. Only tests set it.
    #[cfg_attr(not(feature = "selfcheck"), expect(dead_code))]
    pub(crate) shuffled: Option<u64>,
    /// Whether memoized steps are also executed and compared, which only tests request.
    pub(crate) verifies_memoization: bool,
    pub(crate) guarantees: Vec<Guarantee>,
    /// The tables and columns that the check `no race` ignores when it compares a concurrent run
    /// with the runs in which the processes run one after another.
    pub(crate) ignored: Vec<String>,
    /// The kinds of problems that are not reported. A run whose only problem is one of these
    /// passes.
    pub(crate) tolerated: Vec<Finding>,
    /// Whether the search continues after a violation that has a [`Finding`], in order to report
    /// the other findings too. After a finding that only needs review, it always continues.
    pub(crate) goes_on: bool,
    /// Whether and how alternative query plans are explored, or `None` if the caller has not
    /// chosen.
    pub(crate) plan_mode: Option<PlanMode>,
    /// See [`Explorer::only_other_victims`].
    pub(crate) has_only_victims: bool,
    pub(crate) plan_share: Option<PlanShare>,
    pub(crate) records_traces: bool,
    pub(crate) locator: Option<crate::recorder::stacks::Locator>,
    pub(crate) routine_locator: Option<crate::recorder::stacks::RoutineLocator>,
    pub(crate) spawner: Option<Rc<dyn Spawner>>,
}

/// The result of an exploration, with additional statistics.
#[derive(Clone, Debug, PartialEq)]
pub struct DetailedExploration {
    /// The verdict, bounds and counts.
    pub exploration: Exploration,
    /// The exact number of interleavings covered. Present only if the number is finite and the
    /// search was complete and used no reductions, since pruned interleavings are not counted.
    pub interleavings: Option<f64>,
    /// How often the futures of the processes were polled only to repeat earlier work: to bring a
    /// process back to an earlier point, or to check that it is deterministic.
    pub rebuild_polls: u64,
    /// The number of server steps requested and the number actually executed, if the server
    /// memoizes steps. See [`Reductions::repeated_statements`].
    pub server_steps: (u64, u64),
}

impl AsMut<Exploration> for DetailedExploration {
    fn as_mut(&mut self) -> &mut Exploration {
        &mut self.exploration
    }
}

impl From<Exploration> for DetailedExploration {
    fn from(exploration: Exploration) -> DetailedExploration {
        DetailedExploration {
            exploration,
            interleavings: None,
            rebuild_polls: 0,
            server_steps: (0, 0),
        }
    }
}

impl Debug for Explorer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Explorer")
            .field("processes", &self.specs)
            .field("bounds", &self.bounds)
            .field("limits", &self.limits)
            .finish_non_exhaustive()
    }
}

impl Explorer {
    /// Creates an explorer for `db`, which may already contain tables.
    pub fn new(db: impl Engine) -> Explorer {
        Explorer::from_boxed(Box::new(db))
    }

    /// Like [`new`](Self::new), for a server whose type is chosen at run time.
    pub fn from_boxed(db: BoxedEngine) -> Explorer {
        Explorer {
            db,
            setup: Vec::new(),
            specs: Vec::new(),
            bounds: Bounds::default(),
            limits: Limits::default(),
            properties: Vec::new(),
            monitors: Vec::new(),
            contention_expected: true,
            detect_crashes_immediately: false,
            allow_blocked_forever: false,
            has_default_clock: false,
            has_default_max_delay: false,
            has_lasting_workers: false,
            granularity: Granularity::default(),
            reductions: Reductions::default(),
            injected_bug: InjectedBug::Nothing,
            shuffled: None,
            verifies_memoization: false,
            guarantees: Vec::new(),
            ignored: Vec::new(),
            tolerated: Vec::new(),
            goes_on: false,
            plan_mode: None,
            has_only_victims: false,
            plan_share: None,
            records_traces: false,
            locator: None,
            routine_locator: None,
            spawner: None,
        }
    }

    /// Adds a setup script. It runs before any process, as one multi-statement query. The argument is
    /// always SQL, and never a path. The crate `rowlock-embedded` has `setup_file` for files.
    #[must_use]
    pub fn setup(mut self, sql: impl Into<String>) -> Explorer {
        self.setup.push(sql.into());
        self
    }

    /// Adds a process that runs `main` once.
    #[must_use]
    pub fn process<F, Fut>(self, name: impl Into<String>, main: F) -> Explorer
    where
        F: Fn(Worker) -> Fut + 'static,
        Fut: Future + 'static,
        Fut::Output: ProcessResult,
    {
        self.add(ProcessSpec::new(name, main))
    }

    /// Adds a process that calls `step` repeatedly. See [`ProcessSpec::steps`].
    #[must_use]
    pub fn steps<L, F, Fut>(self, name: impl Into<String>, local: L, step: F) -> Explorer
    where
        L: Clone + Eq + Hash + Debug + 'static,
        F: Fn(Worker, L) -> Fut + 'static,
        Fut: Future + 'static,
        Fut::Output: StepResult<L>,
    {
        self.add(ProcessSpec::steps(name, local, step))
    }

    /// Adds a process.
    #[must_use]
    #[expect(
        clippy::should_implement_trait,
        reason = "a builder method, not addition"
    )]
    pub fn add(mut self, spec: ProcessSpec) -> Explorer {
        self.specs.push(spec);
        self
    }

    fn map_last(mut self, change: impl FnOnce(ProcessSpec) -> ProcessSpec) -> Explorer {
        let spec = self.specs.pop();
        self.specs.extend(spec.map(change));
        self
    }

    /// Runs `count` instances of the most recently added process.
    #[must_use]
    pub fn count(self, count: usize) -> Explorer {
        self.map_last(|spec| spec.count(count))
    }

    /// Sets the number of sessions of the most recently added process.
    #[must_use]
    pub fn sessions(self, sessions: usize) -> Explorer {
        self.map_last(|spec| spec.sessions(sessions))
    }

    /// Sets the isolation level of the most recently added process.
    #[must_use]
    pub fn isolation(self, isolation: Isolation) -> Explorer {
        self.map_last(|spec| spec.isolation(isolation))
    }

    /// Sets how far the clock of the most recently added process is ahead of the server's, in
    /// microseconds.
    #[must_use]
    pub fn skew_micros(self, skew_micros: i64) -> Explorer {
        self.map_last(|spec| spec.skew_micros(skew_micros))
    }

    /// Allows the most recently added process to be canceled at an await point, as a web framework
    /// does when a client disconnects. See [`ProcessSpec::cancellable`].
    #[must_use]
    pub fn cancellable(self) -> Explorer {
        self.map_last(ProcessSpec::cancellable)
    }

    /// Lets the most recently added process handle the errors of invalid SQL. See
    /// [`ProcessSpec::allow_invalid_sql`].
    #[must_use]
    pub fn allow_invalid_sql(self) -> Explorer {
        self.map_last(ProcessSpec::allow_invalid_sql)
    }

    /// Declares the named steps that the most recently added process is expected to run. The result
    /// gets a note for each one that never runs. See [`ProcessSpec::expect_steps`].
    #[must_use]
    pub fn expect_steps(self, names: &[&str]) -> Explorer {
        self.map_last(|spec| spec.expect_steps(names))
    }

    /// Sets the fault budgets.
    #[must_use]
    pub fn bounds(mut self, bounds: Bounds) -> Explorer {
        self.bounds = bounds;
        self
    }

    /// Declares that [`Bounds::clock`], the number of clock advances per run, is a default and not
    /// the user's choice. This has two effects:
    ///
    /// * The result says whether the code [needs a higher bound](Exploration::needs_clock_advance).
    /// * A process that fails because an advance has triggered a server timeout causes no
    ///   violation, since the user has not asked for time to pass.
    #[doc(hidden)]
    #[must_use]
    pub fn default_clock(mut self) -> Explorer {
        self.has_default_clock = true;
        self
    }

    /// Declares that [`Bounds::max_delay_ms`] is a default and not the user's choice. A search then
    /// pauses a program for longer if it takes that to outlast a lease of up to a day.
    #[doc(hidden)]
    #[must_use]
    pub fn default_max_delay(mut self) -> Explorer {
        self.has_default_max_delay = true;
        self
    }

    /// Sets the resource limits of the search. The time and memory limits also stop a running
    /// statement, but not Rust code that loops without awaiting anything.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Explorer {
        self.limits = limits;
        self
    }

    fn property(
        mut self,
        name: impl Into<String>,
        when: PropertyKind,
        sql: impl Into<String>,
    ) -> Self {
        let sql = sql.into();
        self.properties.push(StateProperty {
            name: name.into(),
            kind: when,
            reads_uncommitted: false,
            sql,
            query: StatementId::default(),
        });
        self
    }

    /// Adds an invariant: the query must return no rows in any committed state.
    #[must_use]
    pub fn never(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, PropertyKind::Never, sql)
    }

    /// Adds a reachability property: the query must return a row in at least one committed state.
    #[must_use]
    pub fn sometimes(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, PropertyKind::Sometimes, sql)
    }

    /// Adds an end condition: the query must return no rows once all processes have finished.
    #[must_use]
    pub fn at_end(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, PropertyKind::AtEnd, sql)
    }

    /// Adds a monitor, which checks a property over the events of an execution.
    #[must_use]
    pub fn monitor(mut self, monitor: impl Monitor + 'static) -> Explorer {
        self.monitors.push(Box::new(InternedMonitor::new(monitor)));
        self
    }

    /// Checks that no statement fails as a deadlock victim.
    #[must_use]
    pub fn no_deadlock(self) -> Explorer {
        self.monitor(NoDeadlock)
    }

    /// Enables a built-in check that applies to any program. Enabling it twice has no further
    /// effect.
    #[must_use]
    pub fn guarantee(mut self, guarantee: Guarantee) -> Explorer {
        if self.guarantees.contains(&guarantee) {
            return self;
        }
        self.guarantees.push(guarantee);
        match guarantee {
            Guarantee::NoDeadlock => self.no_deadlock(),
            _ => self,
        }
    }

    /// Enables the [default built-in checks](Guarantee::DEFAULT), unless an invariant, an end
    /// condition, a monitor or another built-in check has been added.
    #[must_use]
    pub fn or_default_guarantees(self) -> Explorer {
        let mut kinds = self.properties.iter().map(|property| property.kind);
        let is_checked = kinds.any(|kind| kind != PropertyKind::Sometimes);
        if is_checked || !self.monitors.is_empty() || !self.guarantees.is_empty() {
            self
        } else {
            Guarantee::DEFAULT
                .into_iter()
                .fold(self, Explorer::guarantee)
        }
    }

    /// Disables the `vacuous` verdict that is otherwise reported when no two processes conflict.
    #[must_use]
    pub fn allow_no_contention(mut self) -> Explorer {
        self.contention_expected = false;
        self
    }

    /// Allows processes to stay blocked forever without that being a violation.
    #[must_use]
    pub fn allow_blocked_forever(mut self) -> Explorer {
        self.allow_blocked_forever = true;
        self
    }

    /// Sets where a statement can be preempted. By default, other sessions can run in the middle of
    /// a statement, up to [`Bounds::preemptions`] times per run. [`Granularity::Statement`] makes
    /// statements atomic, which is faster but misses the races inside them.
    #[must_use]
    pub fn granularity(mut self, granularity: Granularity) -> Explorer {
        self.granularity = granularity;
        self
    }

    /// Makes the server detect a client crash immediately. This hides the effects of half-open
    /// connections.
    #[must_use]
    pub fn detect_crashes_immediately(mut self) -> Explorer {
        self.detect_crashes_immediately = true;
        self
    }

    /// Selects the state-space reductions that the exhaustive search applies.
    #[must_use]
    pub fn reductions(mut self, reductions: Reductions) -> Explorer {
        self.reductions = reductions;
        self
    }

    /// Wraps the database in a layer that memoizes its steps, if that is enabled and possible.
    pub(crate) fn memoized(mut self) -> Explorer {
        if self.db.is_memoizable() && self.reductions.repeated_statements {
            self.db = Box::new(Memoized::new(self.db));
        }
        self
    }

    /// Explores every interleaving within the bounds.
    ///
    /// # Errors
    /// Fails if the exploration cannot run. See [`ExploreError`].
    pub fn run(self) -> Result<Exploration, ExploreError> {
        self.run_with(&mut |_| ControlFlow::Continue(()))
    }

    /// Like [`run`](Self::run), but reports progress to a callback.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn run_with(self, progress: &mut OnProgress<'_>) -> Result<Exploration, ExploreError> {
        let mut found = self.run_stage(progress)?;
        crate::limit_to_tried_runs(&mut found);
        Ok(found)
    }

    /// Like [`run_with`](Self::run_with), for one of several searches of a check. The caller must apply
    /// [`limit_to_tried_runs`](crate::limit_to_tried_runs) to the result of the whole check.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    #[doc(hidden)]
    pub fn run_stage(self, progress: &mut OnProgress<'_>) -> Result<Exploration, ExploreError> {
        Ok(self.search(progress, false)?.exploration)
    }

    /// Like [`run_stage`](Self::run_stage), but returns additional statistics.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn run_detailed(
        self,
        progress: &mut OnProgress<'_>,
    ) -> Result<DetailedExploration, ExploreError> {
        self.search(progress, true)
    }

    fn search(
        self,
        progress: &mut OnProgress<'_>,
        detailed: bool,
    ) -> Result<DetailedExploration, ExploreError> {
        self.memoized().run_limited(|run, limits| {
            run.in_passes_and_plans(limits, progress, |run, progress| {
                run.search(limits, progress, detailed)
            })
        })
    }

    /// Runs randomly sampled interleavings.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn random(
        self,
        random: Random,
        progress: &mut OnProgress<'_>,
    ) -> Result<Exploration, ExploreError> {
        self.run_limited(|run, limits| run.sample(random, limits, progress))
    }

    /// Replays a schedule.
    ///
    /// # Errors
    /// Returns [`ExploreError::Schedule`] for the first event that is not enabled. For other
    /// errors, see [`run`](Self::run).
    pub fn replay(self, schedule: &Schedule) -> Result<ReplayResult, ExploreError> {
        let _limits = limits::enforce(&self.limits);
        match self.start()? {
            Ok(mut run) => run.describing_panics(|run| {
                run.global.use_plans(&schedule.plans);
                let recorder = run.records_traces.then(|| run.global.start_recording());
                let checks = &mut run.checks;
                let replayed = run.global.replay_schedule(checks, schedule, recorder);
                ExploreError::check_interrupt()?;
                let mut replayed = replayed?;
                replayed.schedule.plans.clone_from(&schedule.plans);
                Ok(replayed)
            }),
            Err(exploration) => Ok(match exploration.verdict {
                Verdict::Violated(violation) => ReplayResult {
                    violation: Some((violation.property, violation.detail)),
                    finding: violation.finding,
                    ..ReplayResult::default()
                },
                Verdict::Unsupported(unsupported) => {
                    return Err(ExploreError::Unsupported(*unsupported));
                }
                _ => ReplayResult::default(),
            }),
        }
    }

    /// Declares that the programs are *lasting workers*, which in production keep polling or are
    /// started again, so that the search sees only the beginning of their runs. A job that is
    /// unfinished when they have all stopped is then a [leftover](Leftover::unfinished_job), and no
    /// violation of an end condition.
    #[doc(hidden)]
    #[must_use]
    pub fn of_lasting_workers(mut self) -> Explorer {
        self.has_lasting_workers = true;
        self
    }

    /// Runs the setup and starts the processes. The inner `Err` is the final result if a violation
    /// or an unsupported feature occurs before the first choice.
    pub(crate) fn start(mut self) -> Result<Result<ActiveExploration, Exploration>, ExploreError> {
        let scope = self.scope();
        // The search keeps its budget of preemptions even on a server that is not preemptible,
        // because such a server can still pause a statement in a few places. The scope reports 0 in
        // that case, so that the verdict does not overstate what was covered.
        let searched = Bounds {
            preemptions: match self.granularity {
                Granularity::Row => self.bounds.preemptions,
                Granularity::Statement => 0,
            },
            ..scope.bounds
        };
        let parallelism = Parallelism::of(&self);
        let conclude = |abort, scope, output| {
            ExploreError::check_interrupt()?;
            let verdict = match abort {
                PathAbort::Error(error) => return Err(error),
                PathAbort::Unsupported(unsupported) => Verdict::Unsupported(Box::new(unsupported)),
                PathAbort::Violation {
                    property,
                    detail,
                    finding,
                } => Verdict::Violated(Box::new(Violation {
                    output,
                    finding,
                    ..Violation::new(property, detail, Schedule::default())
                })),
            };
            Ok(Err(Exploration::new(verdict, scope)))
        };
        for sql in &self.setup {
            if let Err(abort) = run_setup(&mut self.db, sql, &self.setup) {
                return conclude(abort, scope, Vec::new());
            }
        }
        let scope = Scope {
            role: self.db.role_clause(),
            ..scope
        };
        let mut checks = PropertyChecker {
            properties: self.properties,
            occurred: Vec::new(),
            allow_blocked_forever: self.allow_blocked_forever,
            left_asleep: vec![false; self.specs.len()],
            left_to_server_timer: false,
            outcome_query: None,
            evidence_notes: Vec::new(),
        };
        checks.prepare(&mut self.db);
        let needs_deadlines = self.bounds.clock > 0 || scope.has_programs;
        if needs_deadlines || self.has_default_clock || self.reductions.needs_usage() {
            self.db
                .track_usage(usage_options(self.reductions, &self.specs));
        }
        // SQLite has no server. The operating system releases the locks of a dead process.
        let prompt = self.detect_crashes_immediately || self.db.dialect() == Dialect::Sqlite;
        let global = GlobalState::new(
            self.db,
            &self.specs,
            &self.bounds,
            self.monitors,
            &BuiltInChecks,
            prompt,
        );
        let mut output = Vec::new();
        let started = global.and_then(|mut global| {
            // Episodes compare no states, and cannot start again to track more.
            if !global.config.is_live {
                global.db.track_only_observed();
            }
            global.config.has_lasting_workers = self.has_lasting_workers;
            global.config.has_default_max_delay = self.has_default_max_delay;
            global.config.memo_mode = match self.reductions.memo_mode(self.injected_bug) {
                MemoMode::On if self.verifies_memoization => MemoMode::Verified,
                mode => mode,
            };
            if self.guarantees.contains(&Guarantee::NoRace) {
                global.race = Some(OutcomeTracker::new(&self.specs, self.ignored));
                // The check needs to know whether each step has written rows, and a memoized step
                // does not record that.
                global.config.memo_mode = MemoMode::Off;
            }
            if self.has_default_clock {
                global.config.has_default_clock = true;
                global.config.timeouts = 1;
            }
            global.config.tolerated = self.tolerated;
            global.config.no_leak = self.guarantees.contains(&Guarantee::NoLeak);
            let mut anomalies = self.guarantees.clone();
            anomalies.retain(|guarantee| Guarantee::ANOMALIES.contains(guarantee));
            if !anomalies.is_empty() {
                global.state.history = Some(Box::new(History::new(&anomalies)));
                global.config.trace_level = TraceLevel::Rows;
            }
            if self.guarantees.contains(&Guarantee::Serializable) {
                global.enable_transaction_logs();
            }
            if self.plan_mode != Some(PlanMode::Default) {
                // From here on, the server collects the alternative plans of the statements.
                global.use_plans(&[]);
            }
            global.config.property_queries = checks.properties.iter().map(|p| p.query).collect();
            if needs_deadlines {
                checks.learn_deadlines(&mut global.db);
            }
            global.config.initial_writes = global.write_count();
            let started = global.start_checking_setup(&self.specs);
            output = global.initial_output();
            started.and_then(|()| global.learn_serial_runs())?;
            Ok(global)
        });
        match started {
            Ok(global) => Ok(Ok(ActiveExploration {
                plan_mode: self.plan_mode,
                global,
                checks,
                bounds: searched,
                limits: self.limits,
                scope,
                specs: self.specs,
                contention_expected: self.contention_expected,
                guarantees: self.guarantees,
                reductions: self.reductions,
                injected_bug: self.injected_bug,
                has_only_victims: self.has_only_victims,
                plan_share: self.plan_share,
                records_traces: self.records_traces,
                locator: self.locator,
                routine_locator: self.routine_locator.clone(),
                plans: Vec::new(),
                parallelism,
            })),
            Err(abort) => conclude(abort, scope, output),
        }
    }
}

/// Accessors for the configuration, used by reports.
impl Explorer {
    /// Returns the database.
    pub fn database(&self) -> &dyn Engine {
        &*self.db
    }

    /// Returns the setup scripts.
    pub fn setup_scripts(&self) -> &[String] {
        &self.setup
    }

    /// Returns the process specifications.
    pub fn specs(&self) -> &[ProcessSpec] {
        &self.specs
    }

    /// Returns the name and the query of each [`never`](Self::never) property.
    pub fn invariants(&self) -> impl Iterator<Item = (&str, &str)> {
        self.queries(PropertyKind::Never)
    }

    /// Returns the name and the query of each [`at_end`](Self::at_end) property.
    pub fn end_conditions(&self) -> impl Iterator<Item = (&str, &str)> {
        self.queries(PropertyKind::AtEnd)
    }

    fn queries(&self, kind: PropertyKind) -> impl Iterator<Item = (&str, &str)> {
        let properties = self.properties.iter().filter(move |p| p.kind == kind);
        properties.map(|property| (&*property.name, &*property.sql))
    }

    /// Returns the fault budgets.
    pub fn fault_bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// Returns a text that describes the scope, the setup, the processes and the checks. A parallel
    /// search compares these texts to verify that every thread has an equivalent explorer. The code
    /// of the processes cannot be compared, so it is not included.
    pub(crate) fn configuration(&self) -> String {
        let specs = self.specs.iter();
        let processes = specs.map(|p| (p, p.isolation, p.skew_micros, p.cancellable));
        let monitors = self.monitors.iter().map(|monitor| monitor.name());
        let checks = (&self.properties, Vec::from_iter(monitors), &self.guarantees);
        let all = (self.scope(), &self.setup, Vec::from_iter(processes), checks);
        format!("{all:?}")
    }

    /// Returns what a verdict of this explorer applies to: the server version, the processes, the
    /// bounds and the options that restrict the search.
    pub fn scope(&self) -> Scope {
        let processes = self.specs.iter();
        let mut programs = self
            .specs
            .iter()
            .filter_map(|p| p.external.as_ref())
            .peekable();
        let preempts = self.granularity == Granularity::Row && self.db.is_preemptible();
        Scope {
            schedules_file_locks: false,
            server: self.db.server_version().to_string(),
            backend: BackendKind::Simulator,
            switches: None,
            processes: processes.map(|p| (p.name.clone(), p.count)).collect(),
            bounds: Bounds {
                preemptions: if preempts { self.bounds.preemptions } else { 0 },
                ..self.bounds
            },
            unused: BTreeSet::new(),
            crash_only: Vec::new(),
            plans: None,
            delayed_purge: false,
            pool_size: self.db.pool_size(),
            detects_crashes_immediately: self.detect_crashes_immediately,
            allows_blocked_forever: self.allow_blocked_forever,
            role: None,
            deployment: None,
            has_programs: self.specs.iter().any(|spec| spec.external.is_some()),
            has_virtual_time: programs.peek().is_some() && programs.all(|p| p.has_virtual_time()),
            omissions: BTreeSet::new(),
            delays: None,
            has_timeouts: false,
            seeds: None,
            trusted_services: Vec::new(),
            compares_outcomes: self.guarantees.contains(&Guarantee::NoRace),
            random_runs: None,
            live: None,
        }
    }
}

/// Runs a setup script in a dedicated session.
fn run_setup(db: &mut BoxedEngine, sql: &str, setup: &[String]) -> Result<(), PathAbort> {
    let error = rowlock_engine::setup::run(db, sql, setup).err();
    // Time that elapsed during setup does not count against the processes.
    let now = db.now_micros();
    db.set_now_micros(now);
    match error {
        Some(error) => Err(PathAbort::from_sql_error(SqlOwner::Setup, error)),
        None => Ok(()),
    }
}

/// An exploration whose setup has run and whose processes have started.
pub(crate) struct ActiveExploration {
    pub(crate) global: GlobalState,
    pub(crate) checks: PropertyChecker,
    pub(crate) bounds: Bounds,
    pub(crate) limits: Limits,
    pub(crate) scope: Scope,
    pub(crate) specs: Vec<ProcessSpec>,
    pub(crate) contention_expected: bool,
    pub(crate) guarantees: Vec<Guarantee>,
    pub(crate) reductions: Reductions,
    pub(crate) injected_bug: InjectedBug,
    pub(crate) plan_mode: Option<PlanMode>,
    /// See [`Explorer::only_other_victims`].
    pub(crate) has_only_victims: bool,
    pub(crate) plan_share: Option<PlanShare>,
    pub(crate) records_traces: bool,
    pub(crate) locator: Option<crate::recorder::stacks::Locator>,
    pub(crate) routine_locator: Option<crate::recorder::stacks::RoutineLocator>,
    /// The alternatives that are being explored. There are none if all statements use their default plans.
    pub(crate) plans: Vec<PlanChoice>,
    pub(crate) parallelism: Option<Parallelism>,
}

impl ActiveExploration {
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            statements: self.global.counters.statements,
            waits: self.global.counters.waits,
            polls: self.global.tries.iter().map(|trie: &Trie| trie.polls).sum(),
            program_runs: self.program_runs(),
            ..Counts::default()
        }
    }

    pub(crate) fn programs(&self) -> impl Iterator<Item = &dyn ExternalProgram> {
        self.specs
            .iter()
            .filter_map(|spec| spec.external.as_deref())
    }

    pub(crate) fn program_runs(&self) -> u64 {
        self.programs().map(ExternalProgram::runs).sum()
    }

    /// Assembles the result of a search from its verdict and counts, and adds the notes, the scope
    /// and [what was left out](Exploration::add_leftovers) of the external programs.
    pub(crate) fn exploration(&self, verdict: Verdict, counts: Counts) -> Exploration {
        let mut found = Exploration {
            notes: [self.race_notes(&verdict), self.notes(&verdict)].concat(),
            leftovers: Vec::new(),
            faults: self.struck_faults(),
            verdict,
            others: Vec::new(),
            remainder: Remainder::Unknown,
            bounds: Bounds {
                preemptions: self.bounds.preemptions.min(self.scope.bounds.preemptions),
                ..self.bounds
            },
            counts,
            scope: Scope {
                has_timeouts: self.global.findings.has_timeouts,
                seeds: self.programs().filter_map(ExternalProgram::seeds).max(),
                ..self.bounded_scope()
            },
            plans: PlanCoverage::default(),
            needs_clock_advance: self.global.config.has_default_clock
                && match self.bounds.clock {
                    0 => self.global.compares_with_clock(),
                    // Code that uses a period such as the current hour needs two advances: one to
                    // just before the end of the period, and one past it.
                    1 => self.global.findings.has_window,
                    _ => false,
                },
        };
        found.add_leftovers(self.programs().flat_map(ExternalProgram::leftovers));
        let is_unfinished = self.global.findings.has_unfinished_job;
        found.add_leftovers(is_unfinished.then(Leftover::unfinished_job));
        let findings = &self.global.findings;
        found.add_leftovers(findings.has_later_deadlines.then(later_deadlines));
        found.add_leftovers(findings.has_skipped_deadlines.then(periodic_deadlines));
        found.add_leftovers(findings.has_untried_statements.then(untried_statements));
        found.add_leftovers(self.global.has_possible_leak.then(Leftover::possible_leak));
        found.add_leftovers(self.simulator_leftover());
        found.add_leftovers(self.race_leftover());
        found.scope.unused = self.unused_bounds(&found.verdict);
        let tolerances = self.race_tolerances(&found.verdict);
        found.scope.omissions.extend(tolerances);
        found
    }

    /// Returns the row for the only kind of fault that the bounds allow for programs, if such a
    /// fault has struck. The caller decides from the verdict whether all orders were covered.
    fn struck_faults(&self) -> FaultTable {
        let GlobalState {
            config, findings, ..
        } = &self.global;
        let mut table = FaultTable::default();
        if config.has_programs
            && findings.has_fault
            && let [kind] = self.bounds.faults()[..]
        {
            let row = table.row(Some(kind));
            row.orders = Orders::Partial;
            row.repetition = findings.repeated_job.map(|_| Repetition::default());
        }
        table
    }

    /// Runs the exhaustive search.
    pub(crate) fn search(
        &mut self,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
        detailed: bool,
    ) -> Result<DetailedExploration, ExploreError> {
        let refusals = self.refusals();
        let reducer = self.reducer(self.reductions, self.injected_bug);
        let reduced = reducer.is_some();
        // Skip the state graph, which is needed only for detailed statistics and counterexamples.
        let quick = reduced || !detailed;
        let until = if quick {
            StopCondition::AnyViolation
        } else {
            StopCondition::SmallViolation
        };
        let found = self.search_with_threads(limits, until, reducer, progress)?;
        self.global.db.set_clock_abstraction(Abstraction::Exact);
        if quick && !found.violations.is_empty() {
            let finding = found.finding.clone();
            let minimize = |run: &mut Self| run.minimize(found, limits, progress);
            return self.seeking(finding, |run| run.with_more_runs(MINIMIZE_RUNS, minimize).0);
        }
        let complete =
            found.violations.is_empty() && found.unsupported.is_none() && found.stopped.is_none();
        let liveness = if complete && self.refusals() == refusals {
            self.check_liveness(limits, progress)?
        } else {
            None
        };
        let mut detailed = self.conclude_search(found, !quick)?;
        if let Some(verdict) = liveness {
            let is_stopped = matches!(verdict, Verdict::Incomplete(_));
            detailed.exploration.verdict = verdict;
            if is_stopped && work::is_exhausted() {
                note_spent_budget(&mut detailed.exploration);
            }
        }
        Ok(detailed)
    }

    /// Sets up the state-space reductions for a search, which let it skip equivalent states and
    /// interleavings. Those of `reductions` that do not apply to this check are turned off. Returns
    /// `None` if none remains.
    pub(crate) fn reducer(
        &mut self,
        mut reductions: Reductions,
        injected_bug: InjectedBug,
    ) -> Option<Reducer> {
        if reductions.row_order {
            let order = match injected_bug {
                InjectedBug::RowOrder => Abstraction::AlwaysUnsound,
                _ => Abstraction::UntilObserved,
            };
            self.global.db.set_row_order(order);
            reductions.row_order = self.global.db.row_order() == order;
        }
        // Relative times merge no states if the clock never advances. They cannot be used while the
        // reads and writes of transactions are traced, because those records contain absolute
        // times.
        let may_advance = self.bounds.clock > 0 || self.bounds.sleeps > 0;
        reductions.relative_times &= may_advance && !self.global.is_tracing();
        // The timers of programs are absolute times.
        reductions.relative_times &= !self.global.config.has_programs;
        if reductions.relative_times {
            self.global
                .db
                .set_clock_abstraction(injected_bug.clock_abstraction());
            reductions.relative_times = self.global.db.uses_relative_time();
        }
        if !self.global.db.has_verified_footprints() {
            reductions.sleep_sets = false;
            reductions.invisible_steps = false;
        }
        self.global.config.prunes_preemptions = reductions.sleep_sets;
        let mut symmetry = Symmetry::declared(&self.global);
        if !reductions.symmetry {
            symmetry.disable();
        }
        let abstraction = (reductions.needs_usage() && self.global.db.abstract_state().is_some())
            .then(|| StateAbstraction::new(reductions, injected_bug, &self.global));
        reductions.symmetry = symmetry.permutes();
        let applies = reductions.without_abstraction().any() || abstraction.is_some();
        let mut reducer =
            applies.then(|| Reducer::new(reductions, injected_bug, symmetry, abstraction))?;
        reducer.merges_disconnects = reductions.ended_processes
            && self.global.config.has_programs
            && !self.global.is_tracing()
            && !self.global.db.usage_summary().exposes_sessions;
        Some(reducer)
    }

    /// Concludes a search that has found a violation. The reductions may have pruned the smallest
    /// counterexample, so this searches again without them, or else shrinks the one that is known.
    fn minimize(
        &mut self,
        first: SearchResult,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
    ) -> Result<DetailedExploration, ExploreError> {
        self.global.counters = Counters::default();
        self.global.db.set_row_order(Abstraction::Exact);
        let until = StopCondition::SmallViolation;
        let search = Search::new(&mut self.global, &mut self.checks, limits, until, None);
        let found = search.run(progress)?;
        if !found.violations.is_empty() {
            return self.conclude_search(found, false);
        }
        let verdict = self.shrunk_verdict(first.violation_path)?;
        let mut counts = self.counts();
        counts.states = found.states;
        counts.transitions = found.transitions;
        Ok(self.exploration(verdict, counts).into())
    }

    fn conclude_search(
        &mut self,
        found: SearchResult,
        detailed: bool,
    ) -> Result<DetailedExploration, ExploreError> {
        let mut counts = self.counts();
        counts.states = found.states;
        counts.transitions = found.transitions;
        counts.terminal_states = found.terminal_states;
        let mut interleavings = None;
        let is_out_of_budget = found.is_out_of_budget && found.violations.is_empty();
        let verdict = if !found.violations.is_empty() {
            let global = &self.global;
            let path = found.graph.smallest_path(
                &found.violations,
                |choice| global.process_of(choice),
                global.config.actors.len(),
            );
            self.counterexample(&path)?.into()
        } else if let Some(unsupported) = found.unsupported {
            Verdict::Unsupported(Box::new(unsupported))
        } else if let Some(limit) = found.stopped {
            Verdict::stopped(limit)
        } else {
            if detailed {
                interleavings = found.graph.interleavings();
                counts.interleavings = Some(found.graph.path_count());
            }
            match self.vacuity_reason(found.ends) {
                Some(reason) => Verdict::Vacuous(reason),
                None => Verdict::Holds,
            }
        };
        let server_steps = self
            .global
            .db
            .memoization()
            .map_or((0, 0), |db| db.memo_stats());
        let rebuild_polls = self
            .global
            .tries
            .iter()
            .map(|trie| trie.rebuild_polls)
            .sum();
        let mut exploration = self.exploration(verdict, counts);
        if is_out_of_budget {
            note_spent_budget(&mut exploration);
        }
        Ok(DetailedExploration {
            exploration,
            interleavings,
            rebuild_polls,
            server_steps,
        })
    }

    /// Replays a violating path and records it as a counterexample.
    pub(crate) fn counterexample(&mut self, path: &[Choice]) -> Result<Violation, ExploreError> {
        // The search has run this path to its end, so no limit is needed to end the replay.
        let global = &mut self.global;
        let checks = &mut self.checks;
        let mut path = path.to_vec();
        let replayed = interrupt::suspended(|| {
            let first = global.replay(checks, &path)?;
            match &first.violation {
                Some((property, _)) if global.add_slack(checks, &mut path, property) => {
                    global.replay(checks, &path)
                }
                _ => Ok(first),
            }
        })?;
        if replayed.violation.is_none() {
            ExploreError::check_interrupt()?;
        }
        Ok(replayed
            .into_violation()
            .expect("replaying a counterexample should reproduce the violation"))
    }
}
