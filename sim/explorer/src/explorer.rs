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
use crate::memo::Remembering;
use crate::program::{Ending, ProcessSpec, StepEnding, Worker};
use crate::property::check::Checks;
use crate::property::dependency_graph::History;
use crate::property::monitor::{
    Monitor, NoDeadlock, Numbered, NumberedMonitor, StateProperty, When,
};
use crate::reduction::reduce::{Broken, Reducer, Reductions};
use crate::reduction::symmetry::Symmetry;
use crate::search::dfs::{Found, OnProgress, Search, Until};
use crate::search::random::{FOUND_NOTHING, Random, Sampler};
use crate::search::replay::Replayed;
use crate::selfcheck::fingerprint::{Confusing, Confusion};
use crate::selfcheck::independence::{Commuting, Dependence};
use crate::selfcheck::outcomes::{Enumeration, Outcomes, Survey};
use crate::state::global::{Flaw, World};
use crate::state::trie::Trie;
use rowlock_engine::database::{Answer, Matters, Progress as Reached, Request, StatementId};
use rowlock_engine::trace::Detail;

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
    monitors: Vec<Box<dyn NumberedMonitor>>,
    contention_expected: bool,
    prompt_notice: bool,
    may_hang: bool,
    granularity: Granularity,
    pub(crate) reductions: Reductions,
    pub(crate) broken: Broken,
    /// See [`shuffled`](Explorer::shuffled).
    pub(crate) shuffled: Option<u64>,
    guarantees: Vec<Guarantee>,
}

/// What an exploration found, beyond its verdict.
#[derive(Clone, Debug, PartialEq)]
pub struct Detailed {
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
            prompt_notice: false,
            may_hang: false,
            granularity: Granularity::Statement,
            reductions: Reductions::default(),
            broken: Broken::Nothing,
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
        Fut::Output: Ending,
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
        Fut::Output: StepEnding<L>,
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

    fn last(mut self, change: impl FnOnce(ProcessSpec) -> ProcessSpec) -> Explorer {
        let spec = self.specs.pop();
        self.specs.extend(spec.map(change));
        self
    }

    /// So many of the process that was added last.
    #[must_use]
    pub fn count(self, count: usize) -> Explorer {
        self.last(|spec| spec.count(count))
    }

    /// So many sessions for the process that was added last.
    #[must_use]
    pub fn sessions(self, sessions: usize) -> Explorer {
        self.last(|spec| spec.sessions(sessions))
    }

    /// The isolation level of the process that was added last.
    #[must_use]
    pub fn isolation(self, isolation: Isolation) -> Explorer {
        self.last(|spec| spec.isolation(isolation))
    }

    /// How far the clock of the process that was added last is ahead of the server's.
    #[must_use]
    pub fn skew_micros(self, skew_micros: i64) -> Explorer {
        self.last(|spec| spec.skew_micros(skew_micros))
    }

    /// The process that was added last may be cancelled; see [`ProcessSpec::cancellable`].
    #[must_use]
    pub fn cancellable(self) -> Explorer {
        self.last(ProcessSpec::cancellable)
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

    fn property(mut self, name: impl Into<String>, when: When, sql: impl Into<String>) -> Self {
        let sql = sql.into();
        self.properties.push(StateProperty {
            name: name.into(),
            when,
            live: false,
            sql,
            query: StatementId(0),
        });
        self
    }

    /// In every committed state, this query returns no row.
    #[must_use]
    pub fn always(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, When::Always, sql)
    }

    /// In at least one committed state, this query returns a row.
    #[must_use]
    pub fn sometimes(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, When::Sometimes, sql)
    }

    /// When nothing is left to do, this query returns no row.
    #[must_use]
    pub fn at_end(self, name: impl Into<String>, sql: impl Into<String>) -> Explorer {
        self.property(name, When::AtEnd, sql)
    }

    /// A property that watches events.
    #[must_use]
    pub fn monitor(mut self, monitor: impl Monitor + 'static) -> Explorer {
        self.monitors.push(Box::new(Numbered::new(monitor)));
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
    pub fn without_contention(mut self) -> Explorer {
        self.contention_expected = false;
        self
    }

    /// Processes that wait for ever are no violation.
    #[must_use]
    pub fn may_hang(mut self) -> Explorer {
        self.may_hang = true;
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
    pub fn prompt_notice(mut self) -> Explorer {
        self.prompt_notice = true;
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
    pub fn broken(mut self, broken: Broken) -> Explorer {
        self.broken = broken;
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
    pub fn survey(self) -> Result<Survey, ExploreError> {
        match self.db.is_memoizable() && self.reductions.repeated_statements {
            true => self.remembering().survey_all(),
            false => self.survey_all(),
        }
    }

    /// The same exploration of a server that can remember what it did.
    fn remembering(mut self) -> Explorer {
        self.db = Box::new(Remembering::new(self.db));
        self
    }

    /// As [`start`](Self::start), for whoever cannot answer with a verdict. To have seen nothing must not look
    /// like having found nothing.
    pub(crate) fn start_without_verdict(self) -> Result<Run, ExploreError> {
        self.start()?.map_err(|over| match over.verdict {
            Verdict::Unsupported(what) => ExploreError::Unsupported(*what),
            other => ExploreError::Start(other.to_string()),
        })
    }

    fn survey_all(self) -> Result<Survey, ExploreError> {
        let (limits, reductions, broken) = (self.limits.clone(), self.reductions, self.broken);
        let shuffled = self.shuffled;
        let mut run = self.start_without_verdict()?;
        // Ends are compared without the order of rows and the time, if nobody sees them.
        run.world.db.set_row_order(Matters::Watched);
        run.world.db.set_clock(Matters::Watched);
        let mut reducer = run.reducer(reductions, broken);
        if let Some(reducer) = &mut reducer {
            reducer.shuffles = shuffled;
        }
        let until = Until::Everything;
        let search = Search::new(&mut run.world, &mut run.checks, &limits, until, reducer);
        let found = search.run(&mut |_| ControlFlow::Continue(()))?;
        if let Some(what) = found.unsupported {
            return Err(ExploreError::Unsupported(what));
        }
        let mut survey = found.survey.unwrap_or_default();
        survey.states = found.states;
        survey.transitions = found.transitions;
        survey.violated.extend(
            found
                .stopped
                .map(|limit| (format!("limit: {limit}"), Vec::new())),
        );
        Ok(survey)
    }

    /// The same by running every interleaving from beginning to end; `None` if that takes more than
    /// `transitions_max` steps, which it soon does.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    pub fn enumerate(self, transitions_max: u64) -> Result<Option<Survey>, ExploreError> {
        let mut run = self.start_without_verdict()?;
        run.world.db.set_row_order(Matters::Watched);
        run.world.db.set_clock(Matters::Watched);
        let enumeration = Enumeration {
            world: &mut run.world,
            checks: &mut run.checks,
            transitions_max,
            survey: Survey::default(),
            outcomes: Outcomes::default(),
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
        run.world.db.set_row_order(Matters::Watched);
        let commuting = Commuting {
            world: &mut run.world,
            states_max,
            compares_states,
            visited: FxHashSet::default(),
        };
        commuting.run().or_else(without_what_is_not_modelled)
    }

    /// Looks for two states that count as one and are not, among the first `states_max`: from there on a
    /// search would lose something. For tests of engines.
    ///
    /// # Errors
    /// The exploration cannot be carried out; see [`ExploreError`].
    pub fn confused_states(self, states_max: usize) -> Result<Option<Confusion>, ExploreError> {
        let broken = self.broken;
        let mut run = self.start_without_verdict()?;
        run.world.db.set_row_order(Matters::Watched);
        run.world.db.set_clock(broken.clock());
        let confusing = Confusing {
            world: &mut run.world,
            states_max,
            known: FxHashMap::default(),
            path: Vec::new(),
        };
        confusing.run().or_else(without_what_is_not_modelled)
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
    pub fn run_detailed(self, progress: &mut OnProgress<'_>) -> Result<Detailed, ExploreError> {
        self.search(progress, true)
    }

    fn search(
        self,
        progress: &mut OnProgress<'_>,
        detailed: bool,
    ) -> Result<Detailed, ExploreError> {
        match self.db.is_memoizable() && self.reductions.repeated_statements {
            true => self.remembering().search_all(progress, detailed),
            false => self.search_all(progress, detailed),
        }
    }

    fn search_all(
        self,
        progress: &mut OnProgress<'_>,
        detailed: bool,
    ) -> Result<Detailed, ExploreError> {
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
        let sampler = Sampler::new(&mut run.world, &mut run.checks, random, &limits);
        let sampled = sampler.run(random.executions, progress)?;
        let mut counts = run.counts();
        counts.states = sampled.seen.map_or(0, |seen| seen.distinct);
        counts.transitions = sampled.transitions;
        counts.executions = sampled.executions;
        if let Some(what) = sampled.unsupported {
            return Ok(run.exploration(Verdict::Unsupported(Box::new(what)), counts));
        }
        let verdict = match (sampled.violation, sampled.stopped) {
            (Some(path), _) => run.smaller(path)?,
            (None, Some(limit)) => Verdict::Incomplete(limit),
            (None, None) => match run.vacuous(sampled.ends) {
                Some(why) => Verdict::Vacuous(why),
                None => {
                    let what = format!("{} {FOUND_NOTHING}", sampled.executions);
                    Verdict::Incomplete(match sampled.seen {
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
    pub fn replay(self, schedule: &Schedule) -> Result<Replayed, ExploreError> {
        let choices: Vec<Choice> = schedule.events.iter().map(|event| event.choice).collect();
        match self.start()? {
            Ok(mut run) => run.world.replay(&mut run.checks, &choices),
            Err(exploration) => Ok(match exploration.verdict {
                Verdict::Violated(violation) => Replayed {
                    violation: Some((violation.property, violation.detail)),
                    ..Replayed::default()
                },
                Verdict::Unsupported(what) => return Err(ExploreError::Unsupported(*what)),
                _ => Replayed::default(),
            }),
        }
    }

    /// Sets up and starts the processes. What is violated or not modelled before the first choice
    /// is a conclusion already.
    pub(crate) fn start(mut self) -> Result<Result<Run, Exploration>, ExploreError> {
        let conclude = |flaw, bounds| {
            let verdict = match flaw {
                Flaw::Error(error) => return Err(error),
                Flaw::Unsupported(what) => Verdict::Unsupported(Box::new(what)),
                Flaw::Violation { property, detail } => Verdict::Violated(Box::new(Violation {
                    property,
                    detail,
                    schedule: Schedule::default(),
                    matters: Vec::new(),
                })),
            };
            Ok(Err(Exploration {
                verdict,
                bounds,
                counts: Counts::default(),
            }))
        };
        for sql in &self.setup {
            if let Err(flaw) = set_up(&mut self.db, sql) {
                return conclude(flaw, self.bounds);
            }
        }
        let mut checks = Checks {
            properties: self.properties,
            occurred: Vec::new(),
            may_hang: self.may_hang,
        };
        checks.prepare(&mut self.db);
        // SQLite has no server: the system frees the locks of a process that is gone.
        let prompt = self.prompt_notice || self.db.dialect() == Dialect::Sqlite;
        let world = World::new(self.db, &self.specs, &self.bounds, self.monitors, prompt);
        let granularity = self.granularity;
        let started = world.and_then(|mut world| {
            // Only what the processes send pauses, not what prepares their sessions.
            let set = world.db.set_granularity(granularity);
            set.map_err(|error| Flaw::of_sql("the granularity".to_owned(), error))?;
            world.memory = self.reductions.memory(self.broken);
            world.no_leak = self.guarantees.contains(&Guarantee::NoLeak);
            let mut anomalies = self.guarantees.clone();
            anomalies.retain(|wanted| Guarantee::ANOMALIES.contains(wanted));
            if !anomalies.is_empty() {
                world.history = Some(Box::new(History::new(&anomalies)));
                world.detail = Detail::Rows;
            }
            if self.guarantees.contains(&Guarantee::Serializable) {
                world.keep_logs();
            }
            world.start().map(|()| world)
        });
        match started {
            Ok(world) => Ok(Ok(Run {
                world,
                checks,
                bounds: self.bounds,
                contention_expected: self.contention_expected,
                guarantees: self.guarantees,
                reductions: self.reductions,
                broken: self.broken,
            })),
            Err(flaw) => conclude(flaw, self.bounds),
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
    pub fn present_granularity(&self) -> Granularity {
        self.granularity
    }

    /// How many faults may happen.
    pub fn fault_bounds(&self) -> &Bounds {
        &self.bounds
    }
}

fn without_details(exploration: Exploration) -> Detailed {
    Detailed {
        exploration,
        interleavings: None,
        rebuild_polls: 0,
        server_steps: (0, 0),
    }
}

/// Runs a script in a session of its own.
fn set_up(db: &mut BoxedEngine, sql: &str) -> Result<(), Flaw> {
    let session = db.connect(None);
    let error = match db.submit(session, &Request::Batch(sql.into())) {
        Reached::Done(Answer::Batch(Ok(batch))) => batch.error,
        Reached::Done(Answer::Batch(Err(error)) | Answer::Exec(Err(error))) => Some(error),
        Reached::Done(Answer::Exec(Ok(_))) => None,
        Reached::Waits | Reached::Pauses => Some(DbError::unsupported("a set-up that waits", None)),
    };
    if !db.is_gone(session) {
        db.terminate(session);
    }
    // What time has passed by itself does not count against the processes.
    let now = db.now_micros();
    db.set_now_micros(now);
    match error {
        Some(error) => Err(Flaw::of_sql("the set-up".to_owned(), error)),
        None => Ok(()),
    }
}

/// An exploration under way.
pub(crate) struct Run {
    pub(crate) world: World,
    pub(crate) checks: Checks,
    bounds: Bounds,
    contention_expected: bool,
    pub(crate) guarantees: Vec<Guarantee>,
    pub(crate) reductions: Reductions,
    broken: Broken,
}

impl Run {
    pub(crate) fn counts(&self) -> Counts {
        Counts {
            statements: self.world.statements,
            waits: self.world.waits,
            polls: self.world.tries.iter().map(|trie: &Trie| trie.polls).sum(),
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
    ) -> Result<Detailed, ExploreError> {
        let reducer = self.reducer(self.reductions, self.broken);
        let reduced = reducer.is_some();
        // Without the graph of states, which only questions of detail and violations need.
        let quick = reduced || !detailed;
        let until = match quick {
            true => Until::AnyViolation,
            false => Until::SmallViolation,
        };
        let search = Search::new(&mut self.world, &mut self.checks, limits, until, reducer);
        let mut found = search.run(progress)?;
        self.world.db.set_clock(Matters::Always);
        if quick && !found.violations.is_empty() {
            // The smallest schedule may be among what was left out.
            (self.world.statements, self.world.waits) = (0, 0);
            self.world.db.set_row_order(Matters::Always);
            let witness = std::mem::take(&mut found.witness);
            let until = Until::SmallViolation;
            let search = Search::new(&mut self.world, &mut self.checks, limits, until, None);
            found = search.run(progress)?;
            if found.violations.is_empty() {
                return self.conclude_witness(witness, &found);
            }
        }
        let complete =
            found.violations.is_empty() && found.unsupported.is_none() && found.stopped.is_none();
        let liveness = match complete {
            true => self.liveness(limits, progress)?,
            false => None,
        };
        let mut detailed = self.conclude_search(found, !quick)?;
        if let Some(verdict) = liveness {
            detailed.exploration.verdict = verdict;
        }
        Ok(detailed)
    }

    /// What a search uses to leave things out.
    fn reducer(&mut self, mut reductions: Reductions, broken: Broken) -> Option<Reducer> {
        if reductions.row_order {
            let order = match broken {
                Broken::RowOrder => Matters::Never,
                _ => Matters::IfSeen,
            };
            self.world.db.set_row_order(order);
            reductions.row_order = self.world.db.row_order() == order;
        }
        // Histories have the times of their reads and writes; and a clock that stands never differs.
        reductions.relative_times &= self.bounds.clock > 0 && !self.world.is_audited();
        if reductions.relative_times {
            self.world.db.set_clock(broken.clock());
            reductions.relative_times = self.world.db.hides_clock();
        }
        if !self.world.db.footprints_are_shown() {
            reductions.sleep_sets = false;
            reductions.invisible_steps = false;
        }
        let symmetry = match reductions.symmetry {
            true => Symmetry::of(&self.world),
            false => None,
        };
        reductions.symmetry = symmetry.is_some();
        let any = reductions.any();
        any.then(|| Reducer::new(reductions, broken, symmetry))
    }

    /// A violation whose smallest schedule was not found within the limits.
    fn conclude_witness(
        mut self,
        witness: Vec<Choice>,
        found: &Found,
    ) -> Result<Detailed, ExploreError> {
        let verdict = self.smaller(witness)?;
        let mut counts = self.counts();
        counts.states = found.states;
        counts.transitions = found.transitions;
        Ok(without_details(self.exploration(verdict, counts)))
    }

    fn conclude_search(mut self, found: Found, detailed: bool) -> Result<Detailed, ExploreError> {
        let mut counts = self.counts();
        counts.states = found.states;
        counts.transitions = found.transitions;
        counts.terminal_states = found.terminal_states;
        let mut interleavings = None;
        let verdict = if !found.violations.is_empty() {
            let world = &self.world;
            let path = found.graph.smallest_path(
                &found.violations,
                |choice| world.process_of(choice),
                world.actors.len(),
            );
            Verdict::Violated(Box::new(self.violated(&path)?))
        } else if let Some(what) = found.unsupported {
            Verdict::Unsupported(Box::new(what))
        } else if let Some(limit) = found.stopped {
            Verdict::Incomplete(limit)
        } else {
            if detailed {
                interleavings = found.graph.interleavings();
                counts.interleavings = Some(found.graph.paths());
            }
            match self.vacuous(found.ends) {
                Some(why) => Verdict::Vacuous(why),
                None => Verdict::Holds,
            }
        };
        let server_steps = self.world.db.remembered();
        let rebuild_polls = self.world.tries.iter().map(|trie| trie.rebuild_polls).sum();
        Ok(Detailed {
            exploration: self.exploration(verdict, counts),
            interleavings,
            rebuild_polls,
            server_steps,
        })
    }

    /// Runs a violating path again and writes down what it did.
    pub(crate) fn violated(&mut self, path: &[Choice]) -> Result<Violation, ExploreError> {
        let replayed = self.world.replay(&mut self.checks, path)?;
        let (property, detail) = replayed
            .violation
            .expect("a path to a violation violates again");
        Ok(Violation {
            property,
            detail,
            schedule: replayed.schedule,
            matters: replayed.matters,
        })
    }

    /// Why the question was empty, if it was.
    pub(crate) fn vacuous(&self, ends: u64) -> Option<String> {
        for (at, property) in self.checks.properties.iter().enumerate() {
            if property.when == When::Sometimes && !self.checks.occurred[at] {
                return Some(format!("`{}` never happened", property.name));
            }
        }
        for (at, monitor) in self.world.monitors.iter().enumerate() {
            if monitor.must_happen() && !self.world.occurred[at] {
                return Some(format!("`{}` never happened", monitor.name()));
            }
        }
        let asks_about_ends = self.checks.properties.iter().any(|p| p.when == When::AtEnd)
            || self
                .world
                .monitors
                .iter()
                .any(|monitor| monitor.judges_ends())
            || self.world.serial.is_some()
            || (self.world.no_leak && self.world.db.pool_size() > 0);
        if ends == 0 && asks_about_ends {
            return Some(NO_END.to_owned());
        }
        if self.contention_expected && !self.world.contention.found {
            return Some("nothing contended".to_owned());
        }
        None
    }
}

/// Why a question about the ends of runs may be empty.
pub(crate) const NO_END: &str = "no run came to its end within the bounds";

/// Behind what is not modelled nothing is left out.
fn without_what_is_not_modelled<T>(flaw: Flaw) -> Result<Option<T>, ExploreError> {
    match flaw {
        Flaw::Error(error) => Err(error),
        Flaw::Unsupported(_) => Ok(None),
        Flaw::Violation { .. } => unreachable!("a step that violates something ends its path"),
    }
}
