//! A search over the orders of statements on a real server.
//!
//! A server has no undo, so every run starts from the initial state. The first run moves the
//! processes in lockstep. The [reduction](super::reduction) then chooses the runs that cover all orders
//! with one preemption, with two, and with any number. A *preemption* is a switch away from a
//! connection that could have continued.

mod driver;
mod findings;
mod pauses;
mod stopping;

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::Outcome;
use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::inconclusive::{IncompleteReason, SearchStage};
use rowlock_model::observed::WindowStart;
use rowlock_model::schedule::{Event, Loss};
use rowlock_model::verdict::{Counts, Exploration, Verdict, Violation};
use rowlock_oracle::{KnownTurn, SearchFacts, SerialOutcomes, vacuity};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Process, StepAction, When};

use self::findings::{Findings, promising_orders};
use self::pauses::{FirstTurn, Pauses};
use super::checks::{Breach, Checks, OBSERVABLE};
use super::outcome::{Baseline, SerialRuns};
use super::reduction::{Footprint, Options, Step, Trace, Tracker, Unfolding};
use super::requests::rejected_request;
use super::warm::{Inheritance, Monitor};
use super::witness::Witness;
use super::{Learned, Orders, SearchLimits, SearchOptions};
use crate::proxy::activity::StepResults;
use crate::proxy::connection::Unscheduled;
use crate::proxy::database::Database;
use crate::proxy::driver::{Histories, Reuse};
use crate::proxy::execution::{Execution, Policy, Purpose, Startup};
use crate::proxy::process::Phase;
use crate::proxy::{Errors, Halt, ProxyError};

/// How long to wait before blocked statements that have no timeout count as stuck.
const STUCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of choices in one run, which ends polling loops.
const MAX_CHOICES: u32 = 1_000;

/// How long a run may go on once it has more steps than any other, as a multiple of the program timeout.
const RUN_TIMEOUT_FACTOR: u32 = 3;

/// The preemption bounds that are completed, in this order, before the search of all orders.
const BOUNDS: [u32; 2] = [1, 2];

/// The maximum number of runs of a search with a bound on preemptions.
const MAX_BOUNDED_RUNS: u64 = 200;

/// The number of consecutive runs without news after which the search gives up on an order.
const MAX_FRUITLESS_RUNS: u32 = 50;

/// A choice of the search. It holds the index of a connection, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Move {
    Release(usize),
    /// The server detects that the client has disconnected.
    Disconnect(usize),
    /// The script with this index sleeps or does application work.
    Local(usize),
    /// The HTTP server with the first index receives its possible arrival with the second one.
    Receive(usize, usize),
    Lose(usize, Loss),
    /// The process with this index crashes.
    Crash(usize),
}

impl Move {
    pub(super) fn is_fault(self) -> bool {
        matches!(self, Move::Lose(..) | Move::Crash(_))
    }

    /// Replaces the index of its connection, if it has one.
    fn map_connection(self, map: impl Fn(usize) -> Option<usize>) -> Option<Move> {
        Some(match self {
            Move::Release(at) => Move::Release(map(at)?),
            Move::Disconnect(at) => Move::Disconnect(map(at)?),
            Move::Lose(at, loss) => Move::Lose(map(at)?, loss),
            other => other,
        })
    }
}

impl Execution<'_> {
    /// Returns the moves that make progress, each with its process.
    pub(super) fn work(&self) -> Vec<(usize, Move)> {
        let mut moves = Vec::new();
        let mut connections = Vec::from_iter(self.connections.iter().enumerate());
        connections.sort_by_key(|(_, connection)| connection.number);
        for (at, connection) in connections {
            if connection.held.is_some() {
                moves.push((connection.process, Move::Release(at)));
            } else if connection.awaits_close {
                moves.push((connection.process, Move::Disconnect(at)));
            }
        }
        let members = self.members.iter().enumerate();
        let local = members.filter(|(_, member)| member.has_local_step());
        moves.extend(local.map(|(process, _)| (process, Move::Local(process))));
        for process in 0..self.members.len() {
            let arrivals = 0..self.arrivals(process).len();
            moves.extend(arrivals.map(|at| (process, Move::Receive(process, at))));
        }
        moves
    }

    pub(super) fn perform(&mut self, chosen: Move) -> Result<(), Halt> {
        match chosen {
            Move::Release(at) => self.release(at),
            Move::Disconnect(at) => self.disconnect(at),
            Move::Local(process) => self.run_local_step(process, true),
            Move::Receive(process, at) => {
                self.send_request(process, self.arrivals(process)[at].clone())?;
                self.settle()
            }
            Move::Lose(at, loss) => self.lose(at, loss),
            Move::Crash(process) => self.crash(process),
        }
    }
}

/// What a search has done since it last started.
#[derive(Debug, Default)]
struct Progress {
    counts: Counts,
    unfolding: Unfolding,
    /// The number of [`BOUNDS`] that have been completed.
    completed_bounds: usize,
    /// The number of consecutive runs that have added nothing to `unfolding`.
    fruitless_runs: u32,
    /// The reason that the search cannot cover every order, if there is one.
    gap: Option<String>,
    occurred: BTreeSet<String>,
    /// The processes that have sent a statement.
    active: BTreeSet<usize>,
    /// The HTTP requests that have been accepted, by process and title.
    accepted: BTreeSet<(usize, Arc<str>)>,
    may_have_contention: bool,
    has_sent_write: bool,
    may_have_written: bool,
    /// Describes invalid SQL whose error a program has ignored.
    invalid_sql: Option<String>,
    steps: StepResults,
    errors: Errors,
    /// The texts of the statements in all runs, once a program has been told that it is idle.
    statements: BTreeSet<Arc<str>>,
    /// The moves of the last run.
    moves: Vec<(usize, Move)>,
    /// The index of the first event of each of them.
    first_events: Vec<usize>,
    /// How its first process has stopped, unless it has another preemption.
    first_turn: Option<FirstTurn>,
    pauses: Pauses,
    /// Whether an order has had other results than an earlier run predicted.
    has_diverged: bool,
    /// Describes the first statement that could race with another process while it runs.
    inner_race: Option<String>,
    /// The largest number of steps in a run that has ended.
    longest_run: usize,
}

struct Explorer<'a> {
    case: &'a Case,
    options: &'a SearchOptions<'a>,
    monitor: Option<&'a Monitor<'a>>,
    policy: Policy,
    progress: Progress,
    findings: Findings,
    reduces: bool,
    /// The starts of the runs that remain of [`Orders::Promising`].
    promising: Vec<Vec<(usize, Move)>>,
    /// The kind of the finding whose order is being repeated.
    repeated: Option<FindingKind>,
    /// See [`Sighted::opening`](findings::Sighted::opening).
    opening: Option<WindowStart>,
    /// A description of the outcome of each run, if they are wanted.
    outcomes: Option<Vec<String>>,
    /// The observations of the last run, if it had a witness and a violation.
    witness: Option<Witness>,
    /// See [`Learned::serial`].
    serial: Option<(SerialOutcomes, Errors)>,
}

/// What a survey leaves to the [trials](super::Trial) of fixes for its findings.
#[derive(Debug)]
pub struct Precedent {
    baseline: Baseline,
    /// Each finding, with the moves that have shown it.
    orders: Vec<(Finding, Vec<(usize, Move)>)>,
    pub(super) servers: Inheritance,
}

pub(super) fn explore<'a>(
    database: &mut Database,
    case: &'a Case,
    options: &'a SearchOptions<'a>,
    monitor: Option<&'a Monitor<'a>>,
    on_run: &mut dyn FnMut(&Counts),
) -> Result<(Exploration, Learned), ProxyError> {
    let mut explorer = Explorer::new(case, options, monitor);
    let mut baseline = Baseline::default();
    let exploration =
        database.searching(|database| explorer.search(database, &mut baseline, on_run))?;
    let servers = monitor.map(Monitor::inheritance).unwrap_or_default();
    let orders = explorer.findings.orders();
    let has_precedent = options.survey.is_some() && !orders.is_empty();
    let learned = Learned {
        errors: explorer.progress.errors,
        serial: explorer.serial,
        inner_race: explorer.progress.inner_race,
        cold_reason: servers.cold_reason(),
        precedent: has_precedent.then_some(Precedent {
            baseline,
            orders,
            servers,
        }),
    };
    Ok((exploration, learned))
}

pub(super) fn outcomes(
    database: &mut Database,
    case: &Case,
    limits: &SearchLimits,
    reduces: bool,
) -> Result<Vec<String>, ProxyError> {
    let interrupt = || ControlFlow::Continue(());
    let options = SearchOptions::new(*limits, &interrupt);
    let mut explorer = Explorer::new(case, &options, None);
    explorer.reduces = reduces;
    explorer.outcomes = Some(Vec::new());
    let baseline = &mut Baseline::default();
    let found = database.searching(|database| explorer.search(database, baseline, &mut |_| {}))?;
    match found.verdict {
        Verdict::Holds | Verdict::Vacuous(_) => Ok(explorer.outcomes.unwrap_or_default()),
        other => Err(ProxyError::Invalid(format!("{other:?}"))),
    }
}

/// The longest sleep of a step, which takes that long in every run.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Rejects the faults, steps and checks that need the simulator.
fn check_supported(case: &Case) -> Result<(), String> {
    let keys = [
        ("bounds.kills", case.bounds.kills),
        ("bounds.clock", case.bounds.clock),
        ("bounds.cancels", case.bounds.cancels),
        ("pooler", case.pooler.into()),
    ];
    if let Some((key, _)) = keys.iter().find(|(_, value)| *value > 0) {
        return Err(format!("`{key}` cannot be explored on a real server"));
    }
    for step in case.processes.iter().flat_map(Process::steps) {
        let feature = match step.action {
            StepAction::Sleep(duration) if duration > SLEEP_MAX => "a sleep of more than a second",
            _ if step.may_wait_forever => "`may_wait_forever`",
            _ => continue,
        };
        let name = &step.name;
        return Err(format!(
            "the step `{name}` uses {feature}, which cannot be explored on a real server"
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

/// Hashes the kinds of some outcomes. Values are omitted, because timestamps and tokens differ between
/// runs, and so is the order in which waiters completed.
fn signature(events: &[Event]) -> u64 {
    let hash = |event: &Event| {
        let mut hasher = DefaultHasher::new();
        match &event.outcome {
            Some(Outcome::Done(result)) => (&result.tag, result.affected).hash(&mut hasher),
            Some(Outcome::Failed(error)) => error.code.hash(&mut hasher),
            other => other.is_some().hash(&mut hasher),
        }
        event.actor.hash(&mut hasher);
        hasher.finish()
    };
    events.iter().map(hash).fold(0, u64::wrapping_add)
}

/// Returns each process's moves. The position of a connection among those of its own process does
/// not depend on the order in which the processes have connected.
fn options(case: &Case, run: &Execution<'_>) -> Vec<Options> {
    let mut all = vec![Options::default(); run.members.len()];
    for (process, work) in run.work() {
        let own = |at| run.position_of(at);
        all[process].work.extend(work.map_connection(own));
        if let Move::Release(at) = work
            && !run.connections[at].is_orphan
        {
            let losses = [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning];
            let losses = losses.map(|loss| Move::Lose(at, loss).map_connection(own));
            all[process].faults.extend(losses.into_iter().flatten());
        }
    }
    for (process, (options, member)) in all.iter_mut().zip(&run.members).enumerate() {
        if case.may_crash(&case.processes[process]) && member.phase != Phase::Ended {
            options.faults.push(Move::Crash(process));
        }
        options.is_blocked = run
            .connections_of(process)
            .any(|at| run.connections[at].is_busy());
        options.is_running_program = member.is_program() && member.phase == Phase::Running;
    }
    all
}

/// Chooses the move that follows `steps` once a run has left its prefix. In lockstep, it belongs to
/// the process that has waited longest. Otherwise it avoids a preemption.
fn default_choice(options: &[Options], steps: &[Step], is_lockstep: bool) -> Option<(usize, Move)> {
    let last_work = steps.iter().rfind(|step| !step.choice.1.is_fault());
    if let Some((process, last)) = last_work.map(|step| step.choice).filter(|_| !is_lockstep) {
        let work = &options[process].work;
        if let Some(next) = work.iter().find(|m| **m == last).or(work.first()) {
            return Some((process, *next));
        }
    }
    let ready = (0..options.len()).filter(|process| !options[*process].work.is_empty());
    let process = ready.min_by_key(|p| steps.iter().rposition(|step| step.choice.0 == *p))?;
    Some((process, options[process].work[0]))
}

/// Describes the results that each session has received, and the final rows.
fn describe_outcome(run: &mut Execution<'_>) -> Result<String, Halt> {
    let mut lines = Vec::new();
    for event in &run.events {
        let result = match &event.outcome {
            Some(Outcome::Done(done)) => format!("{} {} {:?}", done.tag, done.affected, done.rows),
            Some(Outcome::Failed(error)) => error.code.to_string(),
            _ => continue,
        };
        lines.push((event.actor.to_string(), result));
    }
    lines.sort_by(|a, b| a.0.cmp(&b.0));
    for mut table in run.tables()? {
        if run
            .tracker()
            .is_some_and(|tracker| tracker.hides_order(&table.name))
        {
            table.rows.sort_by_cached_key(|row| format!("{row:?}"));
        }
        lines.push((table.name.to_string(), format!("{:?}", table.rows)));
    }
    let lines = lines.iter().map(|(name, text)| format!("{name}: {text}\n"));
    Ok(lines.collect())
}

pub(super) fn policy(case: &Case, options: &SearchOptions<'_>) -> Policy {
    let limits = &options.limits;
    let trial = options.trial.as_ref();
    Policy {
        purpose: Purpose::Search,
        unscheduled: Unscheduled {
            // A connection can be lost during any statement.
            local_statements: case.bounds.drops == 0,
            parses: true,
        },
        patience: limits.program_timeout,
        idle_timeout: Some(limits.program_timeout),
        // Every waiter checks at once, so the victim is the statement that closes the cycle.
        deadlock_timeouts: vec![Duration::from_millis(1); case.processes.len()],
        rewriter: trial.map(|trial| Arc::clone(&trial.rewriter)),
        swaps: options.survey.map_or(Vec::new(), |own| own.swaps.clone()),
        ignored_event: options.survey.and_then(|own| own.ignored_event),
        ..Policy::default()
    }
}

impl<'a> Explorer<'a> {
    fn new(
        case: &'a Case,
        options: &'a SearchOptions<'a>,
        monitor: Option<&'a Monitor<'a>>,
    ) -> Explorer<'a> {
        let mut policy = policy(case, options);
        if options.survey.is_some() {
            policy.startup = monitor.map_or(Startup::Beforehand, Monitor::startup);
            policy.has_pools = monitor.is_some();
        }
        let mut explorer = Explorer {
            case,
            options,
            monitor,
            policy,
            progress: Progress::default(),
            findings: Findings::default(),
            reduces: true,
            promising: Vec::new(),
            repeated: None,
            opening: None,
            outcomes: None,
            witness: None,
            serial: None,
        };
        explorer.restart();
        explorer
    }

    /// Returns the table that stands in for a cache, if there is one.
    fn cache(&self) -> Option<&'static str> {
        self.options.survey.map(|survey| survey.cache)
    }

    /// Returns the results that a test has recorded for the requests, if there is a test.
    fn known_turns(&self) -> &'a [KnownTurn] {
        self.options.survey.map_or(&[], |s| &s.known_turns)
    }

    /// Returns whether wrong data is believed without further serial runs, in a search that has many
    /// findings to try fixes for. At worst, that loses a fix.
    fn is_brisk(&self) -> bool {
        self.options.goes_on && self.options.trial.is_some()
    }

    /// Prepares serial runs. Only a survey reuses their reactions, and so adds them to `histories`.
    fn serial_runs<'b>(
        &self,
        database: &'b mut Database,
        histories: Option<&'b mut Histories>,
    ) -> SerialRuns<'b>
    where
        'a: 'b,
    {
        SerialRuns {
            database,
            case: self.case,
            policy: self.policy.clone(),
            histories: histories.filter(|_| self.options.survey.is_some()),
            monitor: self.monitor,
            interrupt: self.options.interrupt,
        }
    }

    fn restart(&mut self) {
        // The serial runs have shown that these requests do what they are meant to, even if that is
        // to be refused.
        let known = self.known_turns();
        let requests = known.iter().flat_map(|turn| {
            let own = self.case.processes[turn.process].http_requests().iter();
            own.map(|request| (turn.process, Arc::clone(&request.title)))
        });
        self.progress = Progress {
            unfolding: Unfolding::new(self.case, self.cache()),
            accepted: requests.collect(),
            may_have_written: known.iter().any(|turn| turn.writes),
            ..Progress::default()
        };
    }

    /// Returns the order of the finding that a fix is to remove, if that is to be run next.
    fn failing_order(&self) -> Option<&'a [(usize, Move)]> {
        let trial = self.options.trial.as_ref()?;
        let mut orders = trial.precedent?.orders.iter();
        let (_, moves) = orders.find(|(finding, _)| Some(finding) == trial.finding.as_ref())?;
        (self.progress.counts.terminal_states == 0).then_some(moves)
    }

    /// Returns the start of the next run, or `None` if the search is complete.
    fn next_prefix(&mut self) -> Result<Option<Vec<(usize, Move)>>, Halt> {
        if let Some(moves) = self.failing_order() {
            return Ok(Some(moves.to_vec()));
        }
        if let Some(order) = self.findings.next_pause.take() {
            // The search may know an equivalent order.
            self.progress.fruitless_runs = 0;
            return Ok(Some(order));
        }
        let interrupt = self.options.interrupt;
        let progress = &mut self.progress;
        if progress.fruitless_runs > MAX_FRUITLESS_RUNS {
            let reason = "the same order of statements keeps having different results";
            return Err(Halt::Limit(reason.to_owned()));
        }
        if progress.counts.states > self.options.limits.states {
            let reason = format!("limit of {} states", self.options.limits.states);
            return Err(Halt::Limit(reason));
        }
        match (self.options.orders, progress.counts.executions) {
            (Orders::All, _) => {}
            (Orders::Promising, 0) => return Ok(Some(Vec::new())),
            (Orders::Promising, _) => return Ok(self.promising.pop()),
            // The lockstep exceeds the bound, and the reactions for this order are known.
            (Orders::Preemptions(_), 0) => return Ok(Some(vec![(0, Move::Release(0))])),
            (Orders::Preemptions(_), MAX_BOUNDED_RUNS..) => {
                let reason = format!("there are more than {MAX_BOUNDED_RUNS} orders");
                return Err(Halt::Limit(reason));
            }
            (Orders::Preemptions(bound), _) => {
                let max_states = self.options.limits.states;
                return progress
                    .unfolding
                    .next_prefix(Some(bound), max_states, interrupt);
            }
        }
        loop {
            let bound = BOUNDS.get(progress.completed_bounds).copied();
            let prefix =
                progress
                    .unfolding
                    .next_prefix(bound, self.options.limits.states, interrupt)?;
            if prefix.is_some() || bound.is_none() {
                return Ok(prefix);
            }
            progress.completed_bounds += 1;
        }
    }

    /// Does `work` with a run that is no part of the search, and that reuses no reaction.
    fn run_aside<T>(
        &mut self,
        database: &mut Database,
        work: impl FnOnce(&mut Self, &mut Execution<'_>) -> Result<T, Halt>,
    ) -> Result<T, Halt> {
        let interrupt = self.options.interrupt;
        database.prepare_run(self.case, &self.policy, self.monitor, interrupt)?;
        let policy = self.policy.clone();
        let mut histories = Histories::default();
        let mut run = Execution::of_case(database, self.case, policy, &mut histories, interrupt)?;
        let progress = std::mem::take(&mut self.progress);
        let findings = std::mem::take(&mut self.findings);
        self.restart();
        let result = work(self, &mut run);
        self.progress = progress;
        self.findings = findings;
        result
    }

    /// Makes some moves again, with a [`Witness`] if possible, and returns the violation if there is one.
    fn repeat(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        moves: &[(usize, Move)],
    ) -> Option<Violation> {
        let repeated = self.run_aside(database, |explorer, run| {
            if let Some(analysis) = run.database.analysis() {
                run.start_witness(analysis, explorer.case.database);
            }
            explorer.run(run, baseline, moves)
        });
        repeated.ok()?
    }

    /// Adds the trace and the cause to the violation that [`repeat`](Self::repeat) has returned. Returns
    /// `None` if that is not possible.
    fn conclude(&mut self, database: &mut Database, repeated: &mut Violation) -> Option<()> {
        let interrupt = self.options.interrupt;
        let witness = self.witness.take()?;
        database.restore(self.case, interrupt).ok()?;
        let (trace, observed) = witness.conclude(database, &repeated.schedule.events, interrupt)?;
        repeated.trace = Some(Box::new(trace));
        (self.options.explain)(repeated, &observed);
        Some(())
    }

    /// Repeats the last run with a [`Witness`]. If that takes the same course, it becomes the
    /// counterexample, because the observations contain its generated values.
    fn observe(
        &mut self,
        database: &mut Database,
        baseline: &Baseline,
        violation: &mut Violation,
    ) -> Option<()> {
        if database.analysis().is_none() || self.policy.rewriter.is_some() {
            return None;
        }
        let moves = self.progress.moves.clone();
        let mut repeated = self.repeat(database, baseline, &moves)?;
        // Even a count of rows can differ, because the catalog lists the copies in `saved`.
        let course = |violation: &Violation| {
            let step = |e: &Event| (e.choice, e.outcome.as_ref().map(std::mem::discriminant));
            let steps = Vec::from_iter(violation.schedule.events.iter().map(step));
            (violation.property.clone(), violation.finding.clone(), steps)
        };
        if course(&repeated) != course(violation) {
            return None;
        }
        repeated.stacks.clone_from(&violation.stacks);
        self.conclude(database, &mut repeated)?;
        *violation = repeated;
        Some(())
    }

    /// Returns the verdict of a search that has reached a limit.
    fn stopped(&self, reason: String, has_doubt: bool) -> Verdict {
        let runs = SearchStage::AfterRuns(self.progress.counts.executions);
        let reason = IncompleteReason::Stopped(reason).at(runs);
        let is_sound = !has_doubt && self.shortfall().is_none();
        Verdict::Incomplete(match BOUNDS[..self.progress.completed_bounds].last() {
            Some(bound) if is_sound => reason.at(SearchStage::AfterPreemptions(*bound)),
            _ => reason,
        })
    }

    fn incomplete(&self, reason: IncompleteReason) -> Verdict {
        Verdict::Incomplete(reason.at(SearchStage::AfterRuns(self.progress.counts.executions)))
    }

    /// Returns the verdict of a finished search that is not enough to pass.
    fn shortfall(&self) -> Option<Verdict> {
        let progress = &self.progress;
        if let Some(gap) = &progress.gap {
            return Some(self.incomplete(IncompleteReason::Program(gap.clone())));
        }
        // A recorded request has no wrong path. It may be refused in its test too, or have been done already.
        if self.known_turns().is_empty()
            && let Some(reason) = rejected_request(self.case, &progress.accepted)
        {
            return Some(self.incomplete(IncompleteReason::Program(reason)));
        }
        vacuity(self.facts()).map(Verdict::Vacuous)
    }

    /// Returns what the runs have exercised.
    fn facts(&self) -> SearchFacts {
        let progress = &self.progress;
        let mut properties = self.case.properties.iter();
        let missed =
            properties.find(|p| p.when == When::Sometimes && !progress.occurred.contains(&*p.name));
        let dead_end = || {
            progress
                .steps
                .dead_end(&self.case.processes, self.case.database)
        };
        SearchFacts {
            unexercised: progress.invalid_sql.clone().or_else(dead_end),
            // The search does not start if no serial order ends.
            uncompared: None,
            missed_condition: missed.map(|property| property.name.to_string()),
            // A run that does not end stops the search, and the clock of a server is real.
            lacks_end: false,
            waits_for_frozen_clock: false,
            needs_contention: self.case.needs_contention,
            may_have_contention: progress.may_have_contention,
            active_processes: Some(progress.active.len()),
            has_sent_write: progress.has_sent_write,
            may_have_written: progress.may_have_written,
        }
    }

    /// Runs an order from the initial state, again if the recorded reactions of a program do not suffice.
    fn run_order(
        &mut self,
        database: &mut Database,
        histories: &mut Histories,
        baseline: &Baseline,
        prefix: &[(usize, Move)],
    ) -> Result<Option<Violation>, Halt> {
        let interrupt = self.options.interrupt;
        if self.options.survey.is_some() {
            histories.reuse = Reuse::Always;
        }
        histories.exhausted.clear();
        let executions = self.progress.counts.executions;
        loop {
            database.prepare_run(self.case, &self.policy, self.monitor, interrupt)?;
            let policy = self.policy.clone();
            let exhausted = histories.exhausted.len();
            let result = Execution::of_case(database, self.case, policy, histories, interrupt)
                .and_then(|mut run| self.run(&mut run, baseline, prefix));
            if histories.exhausted.len() == exhausted {
                return result;
            }
            self.progress.counts.executions = executions;
        }
    }

    /// Performs the next run, and returns its violation if it has one.
    fn run(
        &mut self,
        run: &mut Execution<'_>,
        baseline: &Baseline,
        prefix: &[(usize, Move)],
    ) -> Result<Option<Violation>, Halt> {
        self.progress.counts.executions += 1;
        let mut checks = Checks::new(self.case, None, baseline, run)?;
        // A function or a trigger can write although no reply says so.
        let is_open = !self.progress.may_have_written;
        let initial_version = is_open.then(|| run.data_version()).flatten();
        run.start_processes(self.case)?;
        let breaches = self.follow(run, &mut checks, prefix);
        let sent = run.events.iter().filter(|event| event.statement.is_some());
        self.progress.counts.statements += sent.count() as u64;
        self.progress.counts.waits += run.waits;
        if self.policy.learn_timeouts(run) {
            return Err(Halt::Restart);
        }
        let mut breaches = breaches?;
        if run.has_timed_cycle {
            let gap = "statements waited for each other, and the other orders of their timeouts \
                       and deadlock checks were not explored";
            self.progress.gap.get_or_insert(gap.to_owned());
        }
        if self.options.survey.is_some_and(|own| own.is_translated)
            && let Some(invalid_sql) = &run.activity.invalid_sql
            && baseline.lacks_invalid_statement(&run.activity.errors)
        {
            let gap = format!("the tests use another database, and on this one {invalid_sql}");
            self.progress.gap.get_or_insert(gap);
            breaches.clear();
        }
        self.monitor.map_or(Ok(()), |own| own.inspect(run))?;
        let is_lockstep = prefix.is_empty();
        if is_lockstep && self.options.orders == Orders::Promising {
            self.promising = promising_orders(&self.progress, run, self.cache());
        }
        if let Some(mut violation) = self.triage(run, &checks, breaches, is_lockstep) {
            let is_wanted = (run.listeners.get::<Witness>().is_none() || self.repeated.is_some())
                && self.policy.rewriter.is_none();
            if is_wanted {
                violation.stacks = run.stacks(self.options.limits.is_interrupted);
            }
            self.witness = run.finish_witness(self.case, &checks, &violation);
            if let Some(witness) = &mut self.witness {
                let opening = self.opening.as_ref();
                witness.opening = opening.and_then(|own| self.progress.in_events(own));
            }
            violation.output = match run.histories.reuse {
                // Nobody reads it, and the programs would have to run for it.
                Reuse::Always => Vec::new(),
                _ => run.outputs()?,
            };
            violation.schedule.events = std::mem::take(&mut run.events);
            return Ok(Some(violation));
        }
        let progress = &mut self.progress;
        if let Some(outcomes) = &mut self.outcomes {
            outcomes.push(describe_outcome(run)?);
        }
        if !run.histories.told_idle.is_empty() {
            let sent = run.events.iter().filter_map(|e| e.statement.as_ref());
            progress.statements.extend(sent.map(|s| Arc::clone(&s.sql)));
        }
        let activity = std::mem::take(&mut run.activity);
        progress.errors.extend(activity.errors);
        progress.steps.merge(activity.steps);
        progress.invalid_sql = progress.invalid_sql.take().or(activity.invalid_sql);
        progress.inner_race = progress.inner_race.take().or_else(|| run.inner_race());
        progress.has_sent_write |= activity.has_sent_write;
        progress.may_have_written |= activity.has_matched
            || initial_version.is_none()
            || initial_version != run.data_version();
        progress.may_have_contention |=
            run.waits > 0 || run.tracker().is_none_or(Tracker::may_have_contention);
        // Parsing takes a weak table lock and reads the schema, so now its order matters.
        if run.has_locked_table && std::mem::take(&mut self.policy.unscheduled.parses) {
            return Err(Halt::Restart);
        }
        let members = run.members.iter().enumerate();
        let active = members.filter(|(_, member)| member.requests > 0);
        progress.active.extend(active.map(|(process, _)| process));
        for (process, member) in run.members.iter().enumerate() {
            progress
                .accepted
                .extend(member.server.accepted().map(|title| (process, title)));
        }
        progress.occurred.append(&mut checks.occurred);
        if let Some(property) = checks.skipped {
            let gap = format!("a table lock blocked the query of `{property}` in some states");
            progress.gap.get_or_insert(gap);
        }
        Ok(None)
    }

    /// Makes the moves of `prefix` for as long as they are possible, and continues to the end.
    fn follow(
        &mut self,
        run: &mut Execution<'_>,
        checks: &mut Checks<'_>,
        mut prefix: &[(usize, Move)],
    ) -> Result<Vec<Breach>, Halt> {
        let goes_on = self.options.goes_on;
        let lacks_added_statements = self.failing_order().is_some();
        let progress = &mut self.progress;
        let is_lockstep = prefix.is_empty();
        let mut current = options(self.case, run);
        let mut trace = Trace {
            start: current.clone(),
            steps: Vec::new(),
        };
        run.take_step(None);
        progress.moves.clear();
        progress.first_events.clear();
        progress.first_turn = None;
        let mut is_first_turn = !is_lockstep;
        let mut breaches = Vec::new();
        let mut has_had_rivals = false;
        let mut since = Instant::now();
        let timeout = self.options.limits.program_timeout * RUN_TIMEOUT_FACTOR;
        let max_choices = self.options.limits.depth.min(MAX_CHOICES) as usize;
        loop {
            if let Some(breach) = checks.after_step(run)? {
                if !goes_on || breach.finding.is_none() {
                    return Ok(vec![breach]);
                }
                breaches.push(breach);
            }
            // A run that is no longer than an earlier one is slow at worst, as on a busy machine.
            if trace.steps.len() <= progress.longest_run {
                since = Instant::now();
            }
            if trace.steps.len() > max_choices || since.elapsed() > timeout {
                let reason = "a run did not end; a program may be polling forever, and such \
                              workers can be checked only on the simulator";
                return Err(Halt::Limit(reason.to_owned()));
            }
            let Some(default) = default_choice(&current, &trace.steps, is_lockstep) else {
                if run.is_finished() {
                    break;
                }
                if let Some(breach) = await_timer(run, checks, &mut progress.gap)? {
                    if goes_on {
                        progress.add(trace);
                    }
                    breaches.push(breach);
                    return Ok(breaches);
                }
                // The work of a timer counts as a part of the previous step.
                run.take_step(None);
                current = options(self.case, run);
                match trace.steps.last_mut() {
                    Some(step) => {
                        step.footprint = Footprint::global();
                        step.options = current.iter().cloned().enumerate().collect();
                    }
                    None => trace.start.clone_from(&current),
                }
                continue;
            };
            let is_possible = |(process, chosen): &(usize, Move)| {
                let Options { work, faults, .. } = &current[*process];
                work.contains(chosen) || faults.contains(chosen)
            };
            let is_added = |(process, chosen): &(usize, Move)| {
                let chosen = chosen.map_connection(|nth| run.connection_at(*process, nth));
                matches!(chosen, Some(Move::Release(at))
                    if run.connections[at].held.as_ref().is_some_and(|held| held.is_added))
            };
            let choice;
            (choice, prefix) = match prefix {
                [first, ..] if lacks_added_statements && is_added(first) => (*first, prefix),
                [first, rest @ ..] if is_possible(first) => (*first, rest),
                _ => (default, &[][..]),
            };
            let chosen = choice
                .1
                .map_connection(|nth| run.connection_at(choice.0, nth));
            let chosen = chosen.expect("the options of a process name its own connections");
            let is_switch = trace
                .steps
                .last()
                .is_some_and(|last| last.choice.0 != choice.0);
            if is_first_turn && is_switch && !choice.1.is_fault() {
                is_first_turn = false;
                progress.first_turn = Some(if default.0 == progress.moves[0].0 {
                    FirstTurn::Paused(progress.moves.len())
                } else {
                    FirstTurn::Complete(progress.moves.len())
                });
            } else if choice != default && !trace.steps.is_empty() {
                is_first_turn = false;
                progress.first_turn = None;
            }
            let first_event = run.events.len();
            progress.counts.transitions += 1;
            progress.moves.push(choice);
            progress.first_events.push(first_event);
            let waiters = run.connections.iter().filter(|c| c.is_busy());
            let mut waiters = Vec::from_iter(waiters.map(|connection| connection.process));
            run.perform(chosen)?;
            let (footprint, involved) = run.take_step(Some(chosen));
            waiters.retain(|process| run.tracker().is_none() || involved.contains(process));
            // The order in which several waiters have resumed may show only in a later step.
            has_had_rivals |= waiters.len() > 1;
            let previous = std::mem::replace(&mut current, options(self.case, run));
            let took_part = |(process, now): &(usize, Options)| {
                *process == choice.0 || involved.contains(process) || *now != previous[*process]
            };
            trace.steps.push(Step {
                choice,
                footprint: if self.reduces {
                    footprint
                } else {
                    Footprint::global()
                },
                signature: signature(&run.events[first_event..]),
                may_vary: has_had_rivals || !waiters.is_empty(),
                options: Vec::from_iter(current.iter().cloned().enumerate().filter(took_part)),
            });
        }
        if let Some(tracker) = run.tracker() {
            tracker.complete(&mut trace.steps);
        }
        progress.add(trace);
        match checks.at_end(run) {
            Err(Halt::Limit(reason)) if goes_on && checks.is_unstable() => {
                progress.gap.get_or_insert(reason);
            }
            last => breaches.extend(last?),
        }
        Ok(breaches)
    }
}

impl Progress {
    /// Records a run that has ended.
    fn add(&mut self, trace: Trace) {
        let size = |known: &Unfolding| (known.event_count(), known.order_count());
        let before = size(&self.unfolding);
        self.longest_run = self.longest_run.max(trace.steps.len());
        if !self.unfolding.add(trace) {
            let reason = "the same order of statements had different results in two runs";
            self.gap.get_or_insert(reason.to_owned());
            self.has_diverged = true;
        }
        self.fruitless_runs = if size(&self.unfolding) == before {
            self.fruitless_runs + 1
        } else {
            0
        };
        self.counts.states = self.unfolding.event_count();
        self.counts.terminal_states += 1;
    }
}

/// Handles a state without moves in which some process has not ended. Returns `None` if a timer
/// has made something happen.
fn await_timer(
    run: &mut Execution<'_>,
    checks: &mut Checks<'_>,
    gap: &mut Option<String>,
) -> Result<Option<Breach>, Halt> {
    let sleeper = run.members.iter().find(|m| m.phase == Phase::Asleep);
    let sleeper = sleeper.map(|member| match &member.server.state {
        Some(state) => format!("{} {}", member.label, state.describe_hang()),
        None => format!("{} neither sent a request nor exited", member.label),
    });
    let may_time_out = run
        .connections
        .iter()
        .any(|c| c.is_busy() && c.settings.may_time_out);
    let is_stuck = sleeper.is_none() && !may_time_out;
    let timeout = if is_stuck {
        STUCK_TIMEOUT
    } else {
        run.policy.patience
    };
    if run.await_activity(timeout)? {
        let reason = "a timer fired, and its other positions in the order were not explored";
        gap.get_or_insert(reason.to_owned());
        return Ok(None);
    }
    if is_stuck && let Some(breach) = checks.when_stuck(run) {
        return Ok(Some(breach));
    }
    Err(Halt::Limit(match sleeper {
        Some(reason) => reason,
        None => "a process is waiting for a timeout".to_owned(),
    }))
}
