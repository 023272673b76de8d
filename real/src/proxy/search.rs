//! A stateless depth-first search over the orders of statements on a real server.
//!
//! A server has no undo, so every run starts from the initial state and repeats a prefix of the
//! previous run. The server is not deterministic either: it chooses which of several waiters
//! resumes first. A node of the search tree therefore has a child for each observed result of its
//! current choice, and that choice is finished as soon as one of those children is.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::inconclusive::{IncompleteReason, SearchStage, VacuousReason};
use rowlock_model::note::Note;
use rowlock_model::schedule::{Event, Loss, Schedule};
use rowlock_model::verdict::{Counts, Exploration, Verdict, Violation};
use rowlock_model::{Guarantee, Outcome};
use rowlock_scenarios::Case;
use rowlock_scenarios::scenario::{Process, StepAction, When};

use super::checks::{Checks, Finding, OBSERVABLE};
use super::connection::Unscheduled;
use super::database::Database;
use super::execution::{Execution, Policy};
use super::outcome::{Baseline, SerialRuns};
use super::process::Phase;
use super::runner::Histories;
use super::{Halt, Interrupt, Proxy, ProxyError, Search, SearchLimits, http};

/// How long to wait before blocked statements that have no timeout count as stuck.
const STUCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of choices in one run, which ends polling loops.
const MAX_CHOICES: u32 = 1_000;

/// The maximum duration of one run, as a multiple of the program timeout.
const RUN_TIMEOUT_FACTOR: u32 = 3;

/// A choice of the search. It holds the index of a connection, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

impl Execution<'_> {
    /// Returns the moves that make progress, each with its process.
    pub(super) fn work(&self) -> Vec<(usize, Move)> {
        let mut moves = Vec::new();
        for (at, connection) in self.connections.iter().enumerate() {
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

/// A state on the path of the current run, or one that an earlier run reached by the same choices.
#[derive(Debug, Default)]
struct Node {
    /// The number of choices in this state.
    choices: usize,
    /// The index of the choice that is being explored.
    current: usize,
    /// The number of orders that the finished choices lead to.
    orders: u64,
    /// The results of the current choice, by their signatures.
    children: Vec<(u64, Node)>,
}

impl Node {
    /// Records that a run has ended after taking `path`, which holds indexes of children. Returns
    /// whether this node is finished.
    fn finish(&mut self, path: &[usize]) -> bool {
        let Some((first, rest)) = path.split_first() else {
            self.orders = 1;
            return true;
        };
        let child = &mut self.children[*first].1;
        if child.finish(rest) {
            self.orders += child.orders;
            self.current += 1;
            self.children.clear();
        }
        self.current == self.choices
    }
}

/// The findings of a search since it last started.
#[derive(Debug, Default)]
struct Progress {
    counts: Counts,
    /// The reason that the search cannot cover every order, if there is one.
    gap: Option<String>,
    occurred: BTreeSet<String>,
    /// The processes that have sent a statement.
    active: BTreeSet<usize>,
    /// The HTTP requests that have been accepted, by process and title.
    accepted: BTreeSet<(usize, Arc<str>)>,
}

struct Explorer<'a> {
    case: &'a Case,
    limits: &'a SearchLimits,
    policy: Policy,
    /// A node whose only choice starts the processes.
    root: Node,
    progress: Progress,
}

pub(super) fn explore(
    database: &mut Database,
    case: &Case,
    limits: &SearchLimits,
    interrupt: Interrupt<'_>,
    on_run: &mut dyn FnMut(&Counts),
) -> Result<Search, ProxyError> {
    check_supported(case).map_err(ProxyError::Unsupported)?;
    let mut explorer = Explorer::new(case, limits);
    let mut histories = Histories::default();
    let has_oracle = case.guarantees.contains(&Guarantee::NoRace);
    let mut serial = SerialRuns {
        database,
        case,
        policy: explorer.policy.clone(),
        interrupt,
    };
    let (baseline, mut stop) = match has_oracle.then(|| serial.baseline(true)) {
        None => (Baseline::default(), None),
        Some(Ok(baseline)) => (baseline, None),
        Some(Err(halt)) => (Baseline::default(), Some(halt)),
    };
    if let Some((group, output)) = baseline.setup_error() {
        return Err(ProxyError::Invalid(format!(
            "`{group}` fails even when the processes run one after another, so this is not a \
             race; check the setup and the command: {output}"
        )));
    }
    let verdict = loop {
        if let Some(label) = &baseline.endless {
            break Verdict::Vacuous(VacuousReason::NoSerialEnd(label.to_string()));
        }
        let reset = stop
            .take()
            .map_or_else(|| database.reset(case, interrupt), Err);
        let result = reset.and_then(|()| {
            let policy = explorer.policy.clone();
            let mut run = Execution::new(database, policy, &mut histories, interrupt)?;
            explorer.run(&mut run, &baseline)
        });
        on_run(&explorer.progress.counts);
        match result {
            Ok(Some(violation)) => break Verdict::Violated(Box::new(violation)),
            Ok(None) if explorer.root.current == 0 => {}
            Ok(None) => match (histories.doubt.take())
                .map(|doubt| Verdict::Incomplete(IncompleteReason::Program(doubt)))
                .or_else(|| explorer.shortfall())
            {
                Some(verdict) => break verdict,
                None => {
                    let (orders, counts) = (explorer.root.orders, explorer.progress.counts);
                    return Ok(Search::NoViolation { orders, counts });
                }
            },
            Err(Halt::Restart) => explorer.restart(),
            Err(Halt::Limit(reason)) => {
                break explorer.incomplete(IncompleteReason::Stopped(reason));
            }
            Err(Halt::Error(error)) => return Err(error),
        }
    };
    let scope = Proxy::scope(case, &database.version());
    let deployment = (case.deployment()).filter(|_| matches!(verdict, Verdict::Violated(_)));
    Ok(Search::Other(Box::new(Exploration {
        notes: Vec::from_iter(deployment.map(|text| Note::hint(format!("found with {text}")))),
        counts: explorer.progress.counts,
        ..Exploration::new(verdict, scope)
    })))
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

/// Hashes the kinds of some outcomes and of the moves that follow them. Values are omitted, because
/// timestamps and tokens differ between runs.
fn signature(events: &[Event], moves: &[(usize, Move)]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for event in events {
        match &event.outcome {
            Some(Outcome::Done(result)) => (&result.tag, result.affected).hash(&mut hasher),
            Some(Outcome::Failed(error)) => error.code.hash(&mut hasher),
            other => other.is_some().hash(&mut hasher),
        }
    }
    for (process, kind) in moves {
        (process, std::mem::discriminant(kind)).hash(&mut hasher);
    }
    hasher.finish()
}

/// The choices that the current run has made.
struct Trail {
    /// For each process, the number of its last choice, or 0 if it has made none.
    last_choice: Vec<u32>,
    choices: u32,
    crashes: u32,
    losses: u32,
}

impl Trail {
    /// Returns the moves of the current state. The process that has waited longest comes first, so
    /// that the first runs interleave the processes closely and no polling loop starves the others.
    fn moves(&self, case: &Case, run: &Execution<'_>) -> Vec<(usize, Move)> {
        let mut moves = run.work();
        moves.sort_by_key(|(process, _)| (self.last_choice[*process], *process));
        if moves.is_empty() {
            return moves;
        }
        for (process, work) in moves.clone() {
            if let Move::Release(at) = work
                && self.losses < case.bounds.losses
                && !run.connections[at].is_orphan
            {
                let losses = [Loss::NotArrived, Loss::ReplyLost, Loss::StillRunning];
                moves.extend(losses.map(|loss| (process, Move::Lose(at, loss))));
            }
        }
        let may_crash = |process: usize| case.may_crash(&case.processes[process]);
        for (process, member) in run.members.iter().enumerate() {
            if self.crashes < case.bounds.crashes
                && may_crash(process)
                && member.phase != Phase::Ended
            {
                moves.push((process, Move::Crash(process)));
            }
        }
        // Identical programs are interchangeable until they make their first choices.
        let is_fresh = |process: usize| {
            let member = &run.members[process];
            self.last_choice[process] == 0 && member.is_program() && member.phase == Phase::Running
        };
        let is_twin = |a: usize, b: usize| {
            case.processes[a].group == case.processes[b].group
                && may_crash(a) == may_crash(b)
                && is_fresh(a)
                && is_fresh(b)
        };
        moves.retain(|(process, _)| !(0..*process).any(|other| is_twin(other, *process)));
        moves
    }

    fn add(&mut self, process: usize, chosen: Move) {
        self.choices += 1;
        self.last_choice[process] = self.choices;
        self.crashes += u32::from(matches!(chosen, Move::Crash(_)));
        self.losses += u32::from(matches!(chosen, Move::Lose(..)));
    }
}

impl<'a> Explorer<'a> {
    fn new(case: &'a Case, limits: &'a SearchLimits) -> Explorer<'a> {
        let policy = Policy {
            unscheduled: Unscheduled {
                // A connection can be lost during any statement.
                local_statements: case.bounds.losses == 0,
                parses: true,
            },
            patience: limits.program_timeout,
            idle_timeout: Some(limits.program_timeout),
            // Every waiter checks at once, so the victim is the statement that closes the cycle.
            deadlock_timeouts: vec![Duration::from_millis(1); case.processes.len()],
            awaits_deadlocks: true,
            reuses_histories: true,
            controls_timers: false,
            late_starts: Vec::new(),
            seeds: Vec::new(),
            sends_sole_requests: true,
        };
        let mut explorer = Explorer {
            case,
            limits,
            policy,
            root: Node::default(),
            progress: Progress::default(),
        };
        explorer.restart();
        explorer
    }

    fn restart(&mut self) {
        self.root = Node {
            choices: 1,
            ..Node::default()
        };
        self.progress = Progress::default();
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
        if let Some(reason) = http::rejected_request(self.case, &progress.accepted) {
            return Some(self.incomplete(IncompleteReason::Program(reason)));
        }
        if self.case.needs_contention && progress.active.len() < 2 {
            return Some(Verdict::Vacuous(VacuousReason::TooFewActive));
        }
        let mut properties = self.case.properties.iter();
        let missed = properties
            .find(|p| p.when == When::Sometimes && !progress.occurred.contains(&*p.name))?;
        Some(Verdict::Vacuous(VacuousReason::NeverHappened(
            missed.name.to_string(),
        )))
    }

    /// Performs the next run, and returns its violation if it has one.
    fn run(
        &mut self,
        run: &mut Execution<'_>,
        baseline: &Baseline,
    ) -> Result<Option<Violation>, Halt> {
        self.progress.counts.executions += 1;
        let mut checks = Checks::new(self.case, None, baseline, run)?;
        run.start_processes(self.case)?;
        let finding = self.descend(run, &mut checks);
        let progress = &mut self.progress;
        let sent = run.events.iter().filter(|event| event.statement.is_some());
        progress.counts.statements += sent.count() as u64;
        progress.counts.waits += run.waits;
        if let Some(Finding { property, detail }) = finding? {
            return Ok(Some(Violation {
                property,
                detail,
                output: run.outputs()?,
                schedule: Schedule {
                    events: std::mem::take(&mut run.events),
                    ..Schedule::default()
                },
                relevant_events: Vec::new(),
                trace: None,
            }));
        }
        // Parsing takes a weak table lock and reads the schema, so now its order matters.
        if run.has_locked_table && std::mem::take(&mut self.policy.unscheduled.parses) {
            return Err(Halt::Restart);
        }
        let members = run.members.iter().enumerate();
        let active = members.filter(|(_, member)| member.requests > 0);
        progress.active.extend(active.map(|(process, _)| process));
        for (process, member) in run.members.iter().enumerate() {
            (progress.accepted).extend(member.server.accepted().map(|title| (process, title)));
        }
        progress.occurred.append(&mut checks.occurred);
        if let Some(property) = checks.skipped {
            let gap = format!("a table lock blocked the query of `{property}` in some states");
            progress.gap.get_or_insert(gap);
        }
        Ok(None)
    }

    /// Follows the unfinished choices from the root to the end of the run.
    fn descend(
        &mut self,
        run: &mut Execution<'_>,
        checks: &mut Checks<'_>,
    ) -> Result<Option<Finding>, Halt> {
        let Progress { counts, gap, .. } = &mut self.progress;
        let mut trail = Trail {
            last_choice: vec![0; run.members.len()],
            choices: 0,
            crashes: 0,
            losses: 0,
        };
        let (mut node, mut path, mut first_event) = (&mut self.root, Vec::new(), 0);
        let (start, timeout) = (
            Instant::now(),
            self.limits.program_timeout * RUN_TIMEOUT_FACTOR,
        );
        loop {
            if let Some(finding) = checks.after_step(run)? {
                return Ok(Some(finding));
            }
            if trail.choices > self.limits.depth.min(MAX_CHOICES) || start.elapsed() > timeout {
                let reason = "a run did not end; a program may be polling forever";
                return Err(Halt::Limit(reason.to_owned()));
            }
            let moves = trail.moves(self.case, run);
            if moves.is_empty() && !run.is_finished() {
                if let Some(finding) = await_timer(run, checks, gap)? {
                    return Ok(Some(finding));
                }
                continue;
            }
            let signature = signature(&run.events[first_event..], &moves);
            let known = node.children.iter().position(|(s, _)| *s == signature);
            if known.is_none() {
                if !node.children.is_empty() && run.waits == 0 {
                    let reason = "the same order of statements had different results in two runs";
                    gap.get_or_insert(reason.to_owned());
                }
                counts.states += 1;
                if counts.states > self.limits.states {
                    let reason = format!("limit of {} states", self.limits.states);
                    return Err(Halt::Limit(reason));
                }
                let child = Node {
                    choices: moves.len(),
                    ..Node::default()
                };
                node.children.push((signature, child));
            }
            let at = known.unwrap_or(node.children.len() - 1);
            path.push(at);
            node = &mut node.children[at].1;
            let Some(&(process, chosen)) = moves.get(node.current) else {
                break;
            };
            trail.add(process, chosen);
            counts.transitions += 1;
            first_event = run.events.len();
            run.perform(chosen)?;
        }
        counts.terminal_states += 1;
        self.root.finish(&path);
        checks.at_end(run)
    }
}

/// Handles a state without moves in which some process has not ended. Returns `None` if a timer
/// has made something happen.
fn await_timer(
    run: &mut Execution<'_>,
    checks: &mut Checks<'_>,
    gap: &mut Option<String>,
) -> Result<Option<Finding>, Halt> {
    let sleeper = run.members.iter().find(|m| m.phase == Phase::Asleep);
    let sleeper = sleeper.map(|member| match &member.server.state {
        Some(state) => format!("{} {}", member.label, state.describe_hang()),
        None => format!("{} neither sent a request nor exited", member.label),
    });
    let may_time_out = (run.connections.iter()).any(|c| c.is_busy() && c.may_time_out);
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
    if is_stuck && let Some(finding) = checks.when_stuck(run) {
        return Ok(Some(finding));
    }
    Err(Halt::Limit(match sleeper {
        Some(reason) => reason,
        None => "a process is waiting for a timeout".to_owned(),
    }))
}
