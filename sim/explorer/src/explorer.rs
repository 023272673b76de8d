//! The front: what is explored, within which bounds, and what must hold.

use std::fmt::Debug;
use std::future::Future;
use std::hash::Hash;
use std::ops::ControlFlow;

use rowlock_engine::database::{BoxedEngine, Engine};
use rowlock_model::schedule::{Choice, Granularity, Schedule};
use rowlock_model::verdict::{Bounds, Counts, Exploration, Limits, Verdict, Violation};
use rowlock_model::{DbError, Dialect, Guarantee, Isolation};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::error::ExploreError;
use crate::memo::Memoized;
use crate::program::{ProcessResult, ProcessSpec, StepResult, Worker};
use crate::property::check::PropertyChecker;
use crate::property::dependency_graph::History;
use crate::property::monitor::{
    DynMonitor, InternedMonitor, Monitor, NoDeadlock, PropertyKind, StateProperty,
};
use crate::reduction::reduce::{InjectedBug, Reducer, Reductions};
use crate::reduction::symmetry::Symmetry;
use crate::search::dfs::{OnProgress, Search, SearchResult, StopCondition};
use crate::search::random::{FOUND_NOTHING, Random, Sampler};
use crate::search::replay::ReplayResult;
use crate::selfcheck::fingerprint::{FalseMerge, FingerprintChecker};
use crate::selfcheck::independence::{Dependence, IndependenceChecker};
use crate::selfcheck::outcomes::{Enumeration, OutcomeHasher, OutcomeSet};
use crate::state::global::{GlobalState, PathAbort};
use crate::state::trie::Trie;
use rowlock_engine::database::{Abstraction, Progress as Reached, Request, Response, StatementId};
use rowlock_engine::trace::TraceLevel;

/// Explores what processes do to each other in one database.
///
/// ```
/// # use crate::Explorer;
/// # use crate::toy::{self, Toy};
/// let exploration = Explorer::new(Toy::new(2))
///     .steps("worker", (), toy::worker)
///     .count(3)
///     .run()?;
/// assert_eq!(exploration.verdict, rowlock_model::verdict::Verdict::Holds);
/// # Ok::<(), crate::ExploreError>(())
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
    granularity: Granularity,
    pub(crate) reductions: Reductions,
    pub(crate) injected_bug: InjectedBug,
    /// See [`shuffled`](Explorer::shuffled).
    pub(crate) shuffled: Option<u64>,
    guarantees: Vec<Guarantee>,
}

/// What an exploration found, beyond its verdict.
#[derive(Clone, Debug, PartialEq)]
pub struct DetailedExploration {
    /// The conclusion.
    pub exploration: Exploration,
    /// Exact number of interleavings covered, if it is finite and everything was explored, without
    /// reductions: what they leave out is not counted.
    pub interleavings: Option<f64>,
    /// Polls spent on rebuilding processes and on auditing them.
    pub rebuild_polls: u64,
    /// Steps of the server that were asked for, and those of them that it has carried out, where it may look
    /// up what it did before; see [`Reductions::repeated_statements`].
    pub server_steps: (u64, u64),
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
    /// Explores processes of this database, whose tables may have been set up already.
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
            granularity: Granularity::Statement,
            reductions: Reductions::default(),
            injected_bug: InjectedBug::Nothing,
            shuffled: None,
            guarantees: Vec::new(),
        }
    }

    /// Runs a script before anything else, sent as one message.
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

    /// Adds a process that calls `step` again and again; see [`ProcessSpec::steps`].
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
        reason = "a builder's method, not a sum"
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

    /// So many of the process that was added last.
    #[must_use]
    pub fn count(self, count: usize) -> Explorer {
        self.map_last(|spec| spec.count(count))
    }

    /// So many sessions for the process that was added last.
    #[must_use]
    pub fn sessions(self, sessions: usize) -> Explorer {
        self.map_last(|spec| spec.sessions(sessions))
    }

    /// The isolation level of the process that was added last.
    #[must_use]
    pub fn isolation(self, isolation: Isolation) -> Explorer {
        self.map_last(|spec| spec.isolation(isolation))
    }

    /// How far the clock of the process that was added last is ahead of the server's.
    #[must_use]
    pub fn skew_micros(self, skew_micros: i64) -> Explorer {
        self.map_last(|spec| spec.skew_micros(skew_micros))
    }

    /// The process that was added last may be cancelled; see [`ProcessSpec::cancellable`].
    #[must_use]
    pub fn cancellable(self) -> Explorer {
        self.map_last(ProcessSpec::cancellable)
    }

    /// How many faults may happen.
    #[must_use]
    pub fn bounds(mut self, bounds: Bounds) -> Explorer {
        self.bounds = bounds;
        self
    }

    /// What the search may use.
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
            query: StatementId(0),
        });
        self
    }

    /// In every committed state, this query returns no row.
    #[must_use]
    pub fn never(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, PropertyKind::Never, sql)
    }

    /// In at least one committed state, this query returns a row.
    #[must_use]
    pub fn sometimes(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, PropertyKind::Sometimes, sql)
    }

    /// When nothing is left to do, this query returns no row.
    #[must_use]
    pub fn at_end(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, PropertyKind::AtEnd, sql)
    }

    /// A property that watches events.
    #[must_use]
    pub fn monitor(mut self, monitor: impl Monitor + 'static) -> Explorer {
        self.monitors.push(Box::new(InternedMonitor::new(monitor)));
        self
    }

    /// No statement ends as the victim of a deadlock.
    #[must_use]
    pub fn no_deadlock(self) -> Explorer {
        self.monitor(NoDeadlock)
    }

    /// What every run has to keep, whatever the program is about. Asked for twice is asked for once.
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

    /// Nothing needs to contend: switches the verdict `vacuous` for lack of contention off.
    #[must_use]
    pub fn allow_no_contention(mut self) -> Explorer {
        self.contention_expected = false;
        self
    }

    /// Processes that wait for ever are no violation.
    #[must_use]
    pub fn allow_blocked_forever(mut self) -> Explorer {
        self.allow_blocked_forever = true;
        self
    }

    /// Where one statement may give way to another: with [`Granularity::Row`] every switch between
    /// two row locks of a statement is explored too.
    #[must_use]
    pub fn granularity(mut self, granularity: Granularity) -> Explorer {
        self.granularity = granularity;
        self
    }

    /// The server notices a crash at once. Hides what half-open connections do.
    #[must_use]
    pub fn detect_crashes_immediately(mut self) -> Explorer {
        self.detect_crashes_immediately = true;
        self
    }

    /// What the exhaustive search may leave out because it would find nothing new.
    #[must_use]
    pub fn reductions(mut self, reductions: Reductions) -> Explorer {
        self.reductions = reductions;
        self
    }

    /// Breaks a rule of the reductions on purpose, for tests that must then fail.
    #[must_use]
    pub fn injected_bug(mut self, injected_bug: InjectedBug) -> Explorer {
        self.injected_bug = injected_bug;
        self
    }

    /// Tries the choices of each state in an order that follows from the state and from `salt`, for tests
    /// of the reductions. Without any reduction nothing depends on the order.
    #[doc(hidden)]
    #[must_use]
    pub fn shuffled(mut self, salt: u64) -> Explorer {
        self.shuffled = Some(salt);
        self
    }

    /// Everything that the interleavings come to, violations or not: for comparing reductions.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn outcomes(self) -> Result<OutcomeSet, ExploreError> {
        match self.db.is_memoizable() && self.reductions.repeated_statements {
            true => self.memoized().collect_outcomes(),
            false => self.collect_outcomes(),
        }
    }

    /// The same exploration of a server that can remember what it did.
    fn memoized(mut self) -> Explorer {
        self.db = Box::new(Memoized::new(self.db));
        self
    }

    /// As [`start`](Self::start), for whoever cannot answer with a verdict. To have seen nothing must not look
    /// like having found nothing.
    pub(crate) fn start_without_verdict(self) -> Result<ActiveExploration, ExploreError> {
        self.start()?.map_err(|over| match over.verdict {
            Verdict::Unsupported(what) => ExploreError::Unsupported(*what),
            other => ExploreError::Start(other.to_string()),
        })
    }

    fn collect_outcomes(self) -> Result<OutcomeSet, ExploreError> {
        let (limits, reductions, injected_bug) =
            (self.limits.clone(), self.reductions, self.injected_bug);
        let shuffled = self.shuffled;
        let mut run = self.start_without_verdict()?;
        // Ends are compared without the order of rows and the time, if nobody sees them.
        run.global.db.set_row_order(Abstraction::ExactTracked);
        run.global
            .db
            .set_clock_abstraction(Abstraction::ExactTracked);
        let mut reducer = run.reducer(reductions, injected_bug);
        if let Some(reducer) = &mut reducer {
            reducer.shuffle_seed = shuffled;
        }
        let until = StopCondition::Exhausted;
        let search = Search::new(&mut run.global, &mut run.checks, &limits, until, reducer);
        let found = search.run(&mut |_| ControlFlow::Continue(()))?;
        if let Some(what) = found.unsupported {
            return Err(ExploreError::Unsupported(what));
        }
        let mut outcomes = found.outcomes.unwrap_or_default();
        outcomes.states = found.states;
        outcomes.transitions = found.transitions;
        outcomes.violated.extend(
            found
                .stopped
                .map(|limit| (format!("limit: {limit}"), Vec::new())),
        );
        Ok(outcomes)
    }

    /// The same by running every interleaving from beginning to end; `None` if that takes more than
    /// `transitions_max` steps, which it soon does.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn enumerate(self, transitions_max: u64) -> Result<Option<OutcomeSet>, ExploreError> {
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        run.global
            .db
            .set_clock_abstraction(Abstraction::ExactTracked);
        let enumeration = Enumeration {
            global: &mut run.global,
            checks: &mut run.checks,
            transitions_max,
            outcomes: OutcomeSet::default(),
            hasher: OutcomeHasher::default(),
            path: Vec::new(),
        };
        enumeration.run()
    }

    /// Looks for two steps that depend on each other although their footprints do not say so, in the
    /// first `states_max` states: every reduction relies on there being none.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn undeclared_dependence(
        self,
        states_max: usize,
    ) -> Result<Option<Dependence>, ExploreError> {
        self.dependence(states_max, true)
    }

    /// The same of an engine whose states tell more than what can happen from there on: whether one of two steps keeps
    /// from happening what the other makes possible, although their footprints do not say so.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn undeclared_exclusion(
        self,
        states_max: usize,
    ) -> Result<Option<Dependence>, ExploreError> {
        self.dependence(states_max, false)
    }

    fn dependence(
        self,
        states_max: usize,
        compares_states: bool,
    ) -> Result<Option<Dependence>, ExploreError> {
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        let checker = IndependenceChecker {
            global: &mut run.global,
            states_max,
            compares_states,
            visited: FxHashSet::default(),
        };
        checker.run().or_else(ignore_unsupported)
    }

    /// Looks for two states that count as one and are not, among the first `states_max`: from there on a
    /// search would lose something. For tests of engines.
    ///
    /// # Errors
    /// The exploration cannot be carried out; see [`ExploreError`].
    pub fn find_false_merge(self, states_max: usize) -> Result<Option<FalseMerge>, ExploreError> {
        let injected_bug = self.injected_bug;
        let mut run = self.start_without_verdict()?;
        run.global.db.set_row_order(Abstraction::ExactTracked);
        run.global
            .db
            .set_clock_abstraction(injected_bug.clock_abstraction());
        let checker = FingerprintChecker {
            global: &mut run.global,
            states_max,
            visited: FxHashMap::default(),
            path: Vec::new(),
        };
        checker.run().or_else(ignore_unsupported)
    }

    /// Explores every interleaving within the bounds.
    ///
    /// # Errors
    /// The exploration cannot be carried out; see [`ExploreError`].
    pub fn run(self) -> Result<Exploration, ExploreError> {
        self.run_with(&mut |_| ControlFlow::Continue(()))
    }

    /// As [`run`](Self::run), and reports its progress.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn run_with(self, progress: &mut OnProgress<'_>) -> Result<Exploration, ExploreError> {
        Ok(self.search(progress, false)?.exploration)
    }

    /// As [`run_with`](Self::run_with), with more figures.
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
        match self.db.is_memoizable() && self.reductions.repeated_statements {
            true => self.memoized().search_all(progress, detailed),
            false => self.search_all(progress, detailed),
        }
    }

    fn search_all(
        self,
        progress: &mut OnProgress<'_>,
        detailed: bool,
    ) -> Result<DetailedExploration, ExploreError> {
        let limits = self.limits.clone();
        match self.start()? {
            Ok(run) => run.search(&limits, progress, detailed),
            Err(exploration) => Ok(without_details(exploration)),
        }
    }

    /// Runs interleavings at random.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn random(
        self,
        random: Random,
        progress: &mut OnProgress<'_>,
    ) -> Result<Exploration, ExploreError> {
        let limits = self.limits.clone();
        let mut run = match self.start()? {
            Ok(run) => run,
            Err(exploration) => return Ok(exploration),
        };
        let sampler = Sampler::new(&mut run.global, &mut run.checks, random, &limits);
        let sampled = sampler.run(random.executions, progress)?;
        let mut counts = run.counts();
        counts.states = sampled.coverage.map_or(0, |seen| seen.distinct);
        counts.transitions = sampled.transitions;
        counts.executions = sampled.executions;
        if let Some(what) = sampled.unsupported {
            return Ok(run.exploration(Verdict::Unsupported(Box::new(what)), counts));
        }
        let verdict = match (sampled.violation, sampled.stopped) {
            (Some(path), _) => run.shrunk_verdict(path)?,
            (None, Some(limit)) => Verdict::Incomplete(limit),
            (None, None) => match run.vacuity_reason(sampled.ends) {
                Some(reason) => Verdict::Vacuous(reason),
                None => {
                    let what = format!("{} {FOUND_NOTHING}", sampled.executions);
                    Verdict::Incomplete(match sampled.coverage {
                        Some(seen) => format!("{what}: {seen}"),
                        None => what,
                    })
                }
            },
        };
        Ok(run.exploration(verdict, counts))
    }

    /// Runs the choices of a schedule.
    ///
    /// # Errors
    /// [`ExploreError::Schedule`] names the first event that is not possible; else see
    /// [`run`](Self::run).
    pub fn replay(self, schedule: &Schedule) -> Result<ReplayResult, ExploreError> {
        let choices: Vec<Choice> = schedule.events.iter().map(|event| event.choice).collect();
        match self.start()? {
            Ok(mut run) => run.global.replay(&mut run.checks, &choices),
            Err(exploration) => Ok(match exploration.verdict {
                Verdict::Violated(violation) => ReplayResult {
                    violation: Some((violation.property, violation.detail)),
                    ..ReplayResult::default()
                },
                Verdict::Unsupported(what) => return Err(ExploreError::Unsupported(*what)),
                _ => ReplayResult::default(),
            }),
        }
    }

    /// Sets up and starts the processes. What is violated or not modelled before the first choice
    /// is a conclusion already.
    pub(crate) fn start(mut self) -> Result<Result<ActiveExploration, Exploration>, ExploreError> {
        let conclude = |abort, bounds| {
            let verdict = match abort {
                PathAbort::Error(error) => return Err(error),
                PathAbort::Unsupported(what) => Verdict::Unsupported(Box::new(what)),
                PathAbort::Violation { property, detail } => {
                    Verdict::Violated(Box::new(Violation {
                        property,
                        detail,
                        schedule: Schedule::default(),
                        matters: Vec::new(),
                    }))
                }
            };
            Ok(Err(Exploration {
                verdict,
                bounds,
                counts: Counts::default(),
            }))
        };
        for sql in &self.setup {
            if let Err(abort) = run_setup(&mut self.db, sql) {
                return conclude(abort, self.bounds);
            }
        }
        let mut checks = PropertyChecker {
            properties: self.properties,
            occurred: Vec::new(),
            allow_blocked_forever: self.allow_blocked_forever,
        };
        checks.prepare(&mut self.db);
        // SQLite has no server: the system frees the locks of a process that is gone.
        let prompt = self.detect_crashes_immediately || self.db.dialect() == Dialect::Sqlite;
        let global = GlobalState::new(self.db, &self.specs, &self.bounds, self.monitors, prompt);
        let granularity = self.granularity;
        let started = global.and_then(|mut global| {
            // Only what the processes send pauses, not what prepares their sessions.
            let set = global.db.set_granularity(granularity);
            set.map_err(|error| PathAbort::from_sql_error("the granularity".to_owned(), error))?;
            global.memo_mode = self.reductions.memo_mode(self.injected_bug);
            global.no_leak = self.guarantees.contains(&Guarantee::NoLeak);
            let mut anomalies = self.guarantees.clone();
            anomalies.retain(|guarantee| Guarantee::ANOMALIES.contains(guarantee));
            if !anomalies.is_empty() {
                global.history = Some(Box::new(History::new(&anomalies)));
                global.trace_detail = TraceLevel::Rows;
            }
            if self.guarantees.contains(&Guarantee::Serializable) {
                global.enable_transaction_logs();
            }
            global.start().map(|()| global)
        });
        match started {
            Ok(global) => Ok(Ok(ActiveExploration {
                global,
                checks,
                bounds: self.bounds,
                contention_expected: self.contention_expected,
                guarantees: self.guarantees,
                reductions: self.reductions,
                injected_bug: self.injected_bug,
            })),
            Err(abort) => conclude(abort, self.bounds),
        }
    }
}

/// What was asked, for reports.
impl Explorer {
    /// The database.
    pub fn database(&self) -> &dyn Engine {
        &*self.db
    }

    /// The scripts that are run before anything else.
    pub fn setup_scripts(&self) -> &[String] {
        &self.setup
    }

    /// The processes.
    pub fn specs(&self) -> &[ProcessSpec] {
        &self.specs
    }

    /// Where statements give way.
    pub fn current_granularity(&self) -> Granularity {
        self.granularity
    }

    /// How many faults may happen.
    pub fn fault_bounds(&self) -> &Bounds {
        &self.bounds
    }
}

fn without_details(exploration: Exploration) -> DetailedExploration {
    DetailedExploration {
        exploration,
        interleavings: None,
        rebuild_polls: 0,
        server_steps: (0, 0),
    }
}

/// Runs a script in a session of its own.
fn run_setup(db: &mut BoxedEngine, sql: &str) -> Result<(), PathAbort> {
    let session = db.connect(None);
    let error = match db.submit(session, &Request::Batch(sql.into())) {
        Reached::Done(Response::Batch(Ok(batch))) => batch.error,
        Reached::Done(Response::Batch(Err(error)) | Response::Exec(Err(error))) => Some(error),
        Reached::Done(Response::Exec(Ok(_))) => None,
        Reached::Blocked | Reached::Paused => {
            Some(DbError::unsupported("a set-up that waits", None))
        }
    };
    if !db.is_terminated(session) {
        db.terminate(session);
    }
    // What time has passed by itself does not count against the processes.
    let now = db.now_micros();
    db.set_now_micros(now);
    match error {
        Some(error) => Err(PathAbort::from_sql_error("the set-up".to_owned(), error)),
        None => Ok(()),
    }
}

/// An exploration under way.
pub(crate) struct ActiveExploration {
    pub(crate) global: GlobalState,
    pub(crate) checks: PropertyChecker,
    bounds: Bounds,
    contention_expected: bool,
    pub(crate) guarantees: Vec<Guarantee>,
    pub(crate) reductions: Reductions,
    injected_bug: InjectedBug,
}

impl ActiveExploration {
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            statements: self.global.statements,
            waits: self.global.waits,
            polls: self.global.tries.iter().map(|trie: &Trie| trie.polls).sum(),
            ..Counts::default()
        }
    }

    pub(crate) fn exploration(self, verdict: Verdict, counts: Counts) -> Exploration {
        Exploration {
            verdict,
            bounds: self.bounds,
            counts,
        }
    }

    /// The exhaustive search.
    pub(crate) fn search(
        mut self,
        limits: &Limits,
        progress: &mut OnProgress<'_>,
        detailed: bool,
    ) -> Result<DetailedExploration, ExploreError> {
        let reducer = self.reducer(self.reductions, self.injected_bug);
        let reduced = reducer.is_some();
        // Without the graph of states, which only questions of detail and violations need.
        let quick = reduced || !detailed;
        let until = match quick {
            true => StopCondition::AnyViolation,
            false => StopCondition::SmallViolation,
        };
        let search = Search::new(&mut self.global, &mut self.checks, limits, until, reducer);
        let mut found = search.run(progress)?;
        self.global.db.set_clock_abstraction(Abstraction::Exact);
        if quick && !found.violations.is_empty() {
            // The smallest schedule may be among what was left out.
            (self.global.statements, self.global.waits) = (0, 0);
            self.global.db.set_row_order(Abstraction::Exact);
            let witness = std::mem::take(&mut found.witness);
            let until = StopCondition::SmallViolation;
            let search = Search::new(&mut self.global, &mut self.checks, limits, until, None);
            found = search.run(progress)?;
            if found.violations.is_empty() {
                return self.conclude_witness(witness, &found);
            }
        }
        let complete =
            found.violations.is_empty() && found.unsupported.is_none() && found.stopped.is_none();
        let liveness = match complete {
            true => self.check_liveness(limits, progress)?,
            false => None,
        };
        let mut detailed = self.conclude_search(found, !quick)?;
        if let Some(verdict) = liveness {
            detailed.exploration.verdict = verdict;
        }
        Ok(detailed)
    }

    /// What a search uses to leave things out.
    fn reducer(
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
        // Histories have the times of their reads and writes; and a clock that stands never differs.
        reductions.relative_times &= self.bounds.clock > 0 && !self.global.is_tracing();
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
        let symmetry = match reductions.symmetry {
            true => Symmetry::detect(&self.global),
            false => None,
        };
        reductions.symmetry = symmetry.is_some();
        let any = reductions.any();
        any.then(|| Reducer::new(reductions, injected_bug, symmetry))
    }

    /// A violation whose smallest schedule was not found within the limits.
    fn conclude_witness(
        mut self,
        witness: Vec<Choice>,
        found: &SearchResult,
    ) -> Result<DetailedExploration, ExploreError> {
        let verdict = self.shrunk_verdict(witness)?;
        let mut counts = self.counts();
        counts.states = found.states;
        counts.transitions = found.transitions;
        Ok(without_details(self.exploration(verdict, counts)))
    }

    fn conclude_search(
        mut self,
        found: SearchResult,
        detailed: bool,
    ) -> Result<DetailedExploration, ExploreError> {
        let mut counts = self.counts();
        counts.states = found.states;
        counts.transitions = found.transitions;
        counts.terminal_states = found.terminal_states;
        let mut interleavings = None;
        let verdict = if !found.violations.is_empty() {
            let global = &self.global;
            let path = found.graph.smallest_path(
                &found.violations,
                |choice| global.process_of(choice),
                global.actors.len(),
            );
            Verdict::Violated(Box::new(self.counterexample(&path)?))
        } else if let Some(what) = found.unsupported {
            Verdict::Unsupported(Box::new(what))
        } else if let Some(limit) = found.stopped {
            Verdict::Incomplete(limit)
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
        let server_steps = self.global.db.memo_stats();
        let rebuild_polls = self
            .global
            .tries
            .iter()
            .map(|trie| trie.rebuild_polls)
            .sum();
        Ok(DetailedExploration {
            exploration: self.exploration(verdict, counts),
            interleavings,
            rebuild_polls,
            server_steps,
        })
    }

    /// Runs a violating path again and writes down what it did.
    pub(crate) fn counterexample(&mut self, path: &[Choice]) -> Result<Violation, ExploreError> {
        let replayed = self.global.replay(&mut self.checks, path)?;
        let (property, detail) = replayed
            .violation
            .expect("a path to a violation violates again");
        Ok(Violation {
            property,
            detail,
            schedule: replayed.schedule,
            matters: replayed.relevant_events,
        })
    }

    /// Why the question was empty, if it was.
    pub(crate) fn vacuity_reason(&self, ends: u64) -> Option<String> {
        for (at, property) in self.checks.properties.iter().enumerate() {
            if property.kind == PropertyKind::Sometimes && !self.checks.occurred[at] {
                return Some(format!("`{}` never happened", property.name));
            }
        }
        for (at, monitor) in self.global.monitors.iter().enumerate() {
            if monitor.must_happen() && !self.global.occurred[at] {
                return Some(format!("`{}` never happened", monitor.name()));
            }
        }
        let asks_about_ends = self
            .checks
            .properties
            .iter()
            .any(|p| p.kind == PropertyKind::AtEnd)
            || self
                .global
                .monitors
                .iter()
                .any(|monitor| monitor.checks_end())
            || self.global.serial.is_some()
            || (self.global.no_leak && self.global.db.pool_size() > 0);
        if ends == 0 && asks_about_ends {
            return Some(NO_END.to_owned());
        }
        if self.contention_expected && !self.global.contention.found {
            return Some("nothing contended".to_owned());
        }
        None
    }
}

/// Why a question about the ends of runs may be empty.
pub(crate) const NO_END: &str = "no run came to its end within the bounds";

/// Behind what is not modelled nothing is left out.
fn ignore_unsupported<T>(abort: PathAbort) -> Result<Option<T>, ExploreError> {
    match abort {
        PathAbort::Error(error) => Err(error),
        PathAbort::Unsupported(_) => Ok(None),
        PathAbort::Violation { .. } => unreachable!("a step that violates something ends its path"),
    }
}
