//! Collects the outcome of a run, and the outcomes of the serial runs that it is compared with.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::finding::{Finding, FindingKind};
use rowlock_model::{DbError, Dialect, ErrorClass};
use rowlock_oracle::{
    Answer, AnswerKind, Judgment, KnownTurn, Oracle, Participant, Run, SerialFailure,
    SerialOutcomes, SerialRun, StatementSummary, Table, TurnPosition, judge, setup_error,
};
use rowlock_scenarios::Case;

use super::commits::CommitLog;
use super::explore::Move;
use super::warm::Monitor;
use crate::proxy::database::Database;
use crate::proxy::driver::{AGREEMENT_INTERVAL, Histories, Reuse};
use crate::proxy::execution::{Execution, Policy, Purpose};
use crate::proxy::process::Phase;
use crate::proxy::recording::now_micros;
use crate::proxy::warm::Pair;
use crate::proxy::{Errors, Halt, Interrupt, ProxyError};

/// The maximum number of serial orders.
const MAX_ORDERS: usize = 120;

/// Up to this number of turns, the orders that only exchange identical processes are run too.
const MAX_EXCHANGED_TURNS: usize = 3;

/// How often an order is repeated after the perturbed run if that has another outcome, or if a
/// number with a fraction varies.
const EXTRA_REPETITIONS: usize = 6;

/// The maximum number of orders of which all are recorded for a cross-check.
const MAX_DISTINCT_ORDERS: usize = 6;

/// The number of steps after which a script counts as endless in a run that skips waits.
const MAX_SCRIPT_STEPS: u32 = 200;

/// How long a process without real timers may be idle in a run that skips waits.
const BRIEF_IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// The number of sleeps after which a process counts as waiting for a later one.
const MAX_SLEEPS: u32 = 200;

/// How long a process may be idle before it counts as waiting for a later one.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum duration of one turn, as a multiple of the time that a process may be idle.
const TURN_TIMEOUT_FACTOR: u32 = 3;

/// The tables and the time at which a run started.
#[derive(Clone, Debug)]
pub(super) struct Start {
    tables: Arc<[Table]>,
    micros: i64,
}

/// A process, or one request to it if it is an HTTP server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    pub(super) process: usize,
    pub(super) request: Option<Arc<str>>,
}

impl Execution<'_> {
    /// Starts to record what an [outcome](Self::outcome) consists of.
    pub(super) fn record_outcome(&mut self) -> Result<Start, Halt> {
        self.log_commits();
        Ok(Start {
            tables: self.initial_tables()?,
            micros: now_micros(),
        })
    }

    /// Returns the answers that a process has given so far.
    fn answers(&mut self, process: usize) -> Result<Vec<Answer>, Halt> {
        let member = &self.members[process];
        let is_server = member.server.state.is_some() || !member.server.responses.is_empty();
        let mut answers = member.server.answers.clone();
        if member.has_crashed || answers.iter().any(Answer::is_failure) {
            return Ok(answers);
        }
        let stdout = Arc::clone(&member.stdout);
        let exit = match member.exit.clone() {
            // Reading the log starts a program whose reactions have come from an earlier run.
            Some(exit) if exit.failure().is_some() => {
                let errors = member.errors.clone();
                Answer::of_exit(exit.status(), &self.log(process)?, &errors)
            }
            None if member.is_program() => return Ok(answers),
            None => match &member.unhandled_error {
                Some(error) => Answer::of_stopped_script(error),
                None => Answer::of_script(),
            },
            Some(_) => Answer::success(),
        };
        if !is_server {
            answers.push(exit.with_output(&stdout));
        } else if exit.kind == AnswerKind::Unhandled {
            // No response shows an error in the work that follows it.
            answers.push(exit);
        }
        Ok(answers)
    }

    /// Explains the failure of a process in a serial run, if it has failed.
    fn describe_failure(&mut self, process: usize, group: &str) -> Result<Option<String>, Halt> {
        let member = &self.members[process];
        let bad_exit = member.exit.as_ref().and_then(|exit| exit.failure());
        let Some(reason) = bad_exit.or_else(|| member.server.failure(0)) else {
            return Ok(None);
        };
        let output = self.log(process)?;
        let failure = SerialFailure {
            group,
            answer: &reason,
            error: self.activity.last_errors.get(&process),
            has_sent: self.members[process].requests > 0,
            output: output.trim_end(),
        };
        Ok(Some(failure.to_string()))
    }

    /// Returns the outcome so far. The processes that do not satisfy `has_run` have done nothing in it.
    fn outcome(
        &mut self,
        case: &Case,
        start: &Start,
        has_run: impl Fn(usize) -> bool,
    ) -> Result<Run, Halt> {
        let mut events = Vec::new();
        let mut processes = Vec::new();
        for (process, spec) in case.processes.iter().enumerate() {
            let mut participant = Participant {
                group: Arc::clone(&spec.group),
                answers: Vec::new(),
                writes: 0,
                summary: StatementSummary::default(),
            };
            if has_run(process) {
                events.extend(self.members[process].reports.effects.iter().cloned());
                participant.answers = self.answers(process)?;
                let member = &self.members[process];
                for answer in &mut participant.answers {
                    // Only a program says whether it has succeeded.
                    let is_success = member.is_program() && answer.kind == AnswerKind::Accepted;
                    answer.is_excused = (member.is_excused && !is_success)
                        || (member.may_fail() && answer.is_failure());
                }
                if let Some(log) = self.commits() {
                    let own = log.committed.iter().filter(|t| t.process == process);
                    let writes = own.filter(|t| t.has_written && !t.is_startup);
                    participant.writes = writes.count() as u32;
                    participant.summary = log.conducts.get(&process).cloned().unwrap_or_default();
                    participant.summary.close();
                }
            }
            processes.push(participant);
        }
        Ok(Run {
            initial: Arc::clone(&start.tables),
            tables: self.tables()?,
            events,
            processes,
            start_micros: start.micros,
            end_micros: now_micros(),
        })
    }

    /// Runs only `process` until it has nothing to do and satisfies `is_done`. Returns false if it
    /// waits for another process.
    pub(super) fn run_alone(
        &mut self,
        process: usize,
        is_done: impl Fn(&Execution<'_>) -> bool,
    ) -> Result<bool, Halt> {
        let start = Instant::now();
        let mut sleeps = 0;
        let idle_timeout = self.policy.idle_timeout.unwrap_or(IDLE_TIMEOUT);
        loop {
            if start.elapsed() > idle_timeout * TURN_TIMEOUT_FACTOR {
                let label = &self.members[process].label;
                return Err(Halt::Limit(format!(
                    "{label} did not end in a serial order"
                )));
            }
            let is_own = |(owner, work): &(usize, Move)| {
                *owner == process && !matches!(work, Move::Receive(..))
            };
            let skips = matches!(self.policy.purpose, Purpose::Transcript { .. });
            let member = &self.members[process];
            if skips && !member.is_program() && member.requests > MAX_SCRIPT_STEPS {
                return Ok(false);
            }
            let patience = if skips && !member.has_real_timers() {
                BRIEF_IDLE_TIMEOUT
            } else {
                idle_timeout
            };
            if let Some((_, work)) = self.work().into_iter().find(is_own) {
                match work {
                    Move::Local(_) if skips => self.run_local_step(process, false)?,
                    _ => self.perform(work)?,
                }
                continue;
            }
            let is_busy = self
                .connections_of(process)
                .any(|at| self.connections[at].is_busy());
            if !is_busy && (self.members[process].phase == Phase::Ended || is_done(self)) {
                return Ok(true);
            }
            sleeps += 1;
            let may_wake = self.policy.controls_timers && !is_busy;
            if sleeps > MAX_SLEEPS
                || !((may_wake && self.wake(process)?) || self.await_activity(patience)?)
            {
                return Ok(false);
            }
        }
    }

    /// Starts the processes, and waits until the HTTP servers among them listen.
    pub(super) fn start_serial_run(&mut self, case: &Case) -> Result<(), Halt> {
        self.start_processes(case)?;
        for (process, spec) in case.processes.iter().enumerate() {
            if !spec.http_requests().is_empty() {
                self.run_alone(process, |run| run.members[process].server.is_listening())?;
            }
        }
        Ok(())
    }

    /// Runs a turn to its end. Returns false if it waits for another process.
    pub(super) fn take_turn(&mut self, Turn { process, request }: &Turn) -> Result<bool, Halt> {
        let process = *process;
        let Some(title) = request else {
            return self.run_alone(process, |_| false);
        };
        let responses = |run: &Execution<'_>| run.members[process].server.responses.len();
        let before = responses(self);
        self.send_request(process, Arc::clone(title))?;
        self.settle()?;
        self.run_alone(process, |run| {
            // The work that its timers start after the last response belongs to the turn.
            responses(run) > before && !(run.policy.controls_timers && run.has_responded(process))
        })
    }
}

/// Returns the name of each turn, as in [`SerialRun::order`].
fn names(case: &Case, order: &[Turn]) -> Vec<Arc<str>> {
    let name = |turn: &Turn| {
        let group = &case.processes[turn.process].group;
        Arc::clone(turn.request.as_ref().unwrap_or(group))
    };
    order.iter().map(name).collect()
}

fn turns(case: &Case) -> Vec<Turn> {
    let mut turns = Vec::new();
    for (process, spec) in case.processes.iter().enumerate() {
        let titles = spec.http_requests().iter().map(|r| Arc::clone(&r.title));
        let requests = titles
            .map(Some)
            .chain(spec.http_requests().is_empty().then_some(None));
        turns.extend(requests.map(|request| Turn { process, request }));
    }
    turns
}

/// Returns the serial orders that differ in more than the exchange of identical processes. If there
/// are many, each kind of turn comes first in one of them.
pub(super) fn distinct_orders(case: &Case) -> Vec<Vec<Turn>> {
    let class = |turn: &Turn| (&case.processes[turn.process].group, turn.request.clone());
    let mut all = orders(case).unwrap_or_default();
    let mut seen = BTreeSet::new();
    all.retain(|order| seen.insert(Vec::from_iter(order.iter().map(class))));
    if (1..=MAX_DISTINCT_ORDERS).contains(&all.len()) {
        return all;
    }
    let turns = turns(case);
    let mut seen = BTreeSet::new();
    let firsts = (0..turns.len()).filter(|at| seen.insert(class(&turns[*at])));
    firsts
        .map(|at| [&turns[at..], &turns[..at]].concat())
        .collect()
}

/// Returns the serial orders of a case.
fn orders(case: &Case) -> Result<Vec<Vec<Turn>>, Halt> {
    let turns = turns(case);
    let exchanges = turns.len() <= MAX_EXCHANGED_TURNS;
    let class = |turn: &Turn| {
        let group = &case.processes[turn.process].group;
        (
            group,
            turn.request.clone(),
            exchanges.then_some(turn.process),
        )
    };
    let mut prefixes = vec![(Vec::new(), turns.clone())];
    for _ in 0..turns.len() {
        let mut longer = Vec::new();
        for (prefix, rest) in prefixes {
            let mut seen = BTreeSet::new();
            for at in (0..rest.len()).filter(|at| seen.insert(class(&rest[*at]))) {
                let mut prefix = prefix.clone();
                let mut rest = rest.clone();
                prefix.push(rest.remove(at));
                longer.push((prefix, rest));
            }
        }
        if longer.len() > MAX_ORDERS {
            let reason = format!("the processes have more than {MAX_ORDERS} serial orders");
            return Err(Halt::Limit(reason));
        }
        prefixes = longer;
    }
    let mut orders: Vec<Vec<Turn>> = prefixes.into_iter().map(|(order, _)| order).collect();
    if !exchanges {
        // One order with other instances reveals the tokens and identities that they store.
        let mut rest = turns.clone();
        let last_twin = |turn: &Turn| {
            let at = rest.iter().rposition(|other| class(other) == class(turn));
            at.map(|at| rest.remove(at))
        };
        orders.push(turns.iter().filter_map(last_twin).collect());
    }
    Ok(orders)
}

/// The serial runs of a case.
pub(super) struct SerialRuns<'a> {
    pub(super) database: &'a mut Database,
    pub(super) case: &'a Case,
    pub(super) policy: Policy,
    /// Where a survey records the reactions of the programs.
    pub(super) histories: Option<&'a mut Histories>,
    pub(super) monitor: Option<&'a Monitor<'a>>,
    pub(super) interrupt: Interrupt<'a>,
}

/// When the first serial order is repeated with other keys, in order to learn which values are generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Perturbation {
    Now,
    /// Once a run has differed from the serial ones. Until then, such values must be equal too.
    Deferred,
}

/// The result of running one order.
struct Ordered {
    /// The outcome after each prefix.
    prefixes: Vec<SerialRun>,
    /// The process that waited for a later one, if any.
    waiter: Option<usize>,
    /// The groups of the processes that failed, each with an explanation.
    failures: Vec<(Arc<str>, String)>,
    errors: Errors,
}

/// What the processes of a case do when they run one after another.
#[derive(Clone, Debug, Default)]
pub(super) struct Baseline {
    /// `None` unless `no race` applies and some order ends.
    oracle: Option<Oracle>,
    /// The serial runs of the oracle, while the [perturbed run](Perturbation) is deferred.
    unperturbed: Option<Vec<SerialRun>>,
    /// An outcome that cannot be judged without that run.
    unjudged: RefCell<Option<Run>>,
    /// The label of a process that does not end, if no order does.
    pub(super) endless: Option<Arc<str>>,
    /// The groups of which a process fails in every order, each with an explanation.
    failing: Vec<(Arc<str>, String)>,
    /// The explanation for the first of them that never succeeds.
    setup_error: Option<String>,
    /// The tables after the setup, and the outcomes of the complete orders.
    initial: Arc<[Table]>,
    runs: Vec<Run>,
    errors: Errors,
    /// The first order that ends.
    first_order: Vec<Turn>,
    /// The outcomes of the orders that have been repeated since the oracle was made.
    repetitions: BTreeMap<Vec<Turn>, Vec<Run>>,
    /// The other orders that end, until each has had a perturbed run.
    other_orders: Vec<Vec<Turn>>,
    /// The last outcome that the oracle has rejected, unless it has been reconsidered.
    suspect: RefCell<Option<Suspect>>,
    /// One of the earlier ones for each finding.
    upheld: Vec<Suspect>,
}

/// An outcome that may differ from the serial ones only in values that vary.
#[derive(Clone, Debug)]
struct Suspect {
    run: Run,
    finding: Finding,
}

impl Suspect {
    /// Returns whether `oracle` gives it the same finding.
    fn is_upheld(&self, oracle: &Oracle, dialect: Dialect) -> bool {
        judge(oracle, &self.run, &[], dialect).is_some_and(|found| found.finding == self.finding)
    }
}

impl SerialRuns<'_> {
    fn run(&mut self, order: &[Turn], is_perturbed: bool) -> Result<Ordered, Halt> {
        let case = self.case;
        // They concern only this run.
        let known_turns = std::mem::take(&mut self.policy.known_turns);
        let policy = Policy {
            is_serial: true,
            ..self.policy.clone()
        };
        self.database
            .prepare_run(case, &policy, self.monitor, self.interrupt)?;
        let mut unused = Histories::default();
        let histories = self.histories.as_deref_mut().map_or(&mut unused, |kept| {
            kept.reuse = Reuse::Never;
            kept
        });
        let mut run = Execution::of_case(self.database, case, policy, histories, self.interrupt)?;
        if is_perturbed {
            run.database.dbms.skip_keys(&mut run)?;
        }
        let start = run.record_outcome()?;
        run.start_serial_run(case)?;
        let is_server = |process: usize| !case.processes[process].http_requests().is_empty();
        let mut prefixes = Vec::new();
        let mut waiter = None;
        let mut failures = Vec::new();
        for length in 0..=order.len() {
            let prefix = &order[..length];
            if let Some(turn) = prefix.last() {
                let has_ended = run.take_turn(turn)?;
                if let Some(known) = known_turns.get(length - 1) {
                    match self.monitor {
                        Some(monitor) => monitor.check_turn(&mut run, case, known, length - 1)?,
                        None => run.check_turn(case, known)?,
                    };
                }
                if !has_ended {
                    waiter = Some(turn.process);
                    break;
                }
            }
            let has_run = |p: usize| is_server(p) || prefix.iter().any(|turn| turn.process == p);
            prefixes.push(SerialRun {
                order: names(case, prefix),
                is_complete: length == order.len(),
                run: run.outcome(case, &start, has_run)?,
            });
        }
        // A statement that was parsed before the turn of its process may have seen an older schema.
        if run.has_locked_table
            && case.has_programs()
            && std::mem::take(&mut self.policy.unscheduled.parses)
        {
            drop(run);
            self.policy.known_turns = known_turns;
            return self.run(order, is_perturbed);
        }
        self.monitor.map_or(Ok(()), |own| own.inspect(&run))?;
        for (process, spec) in case.processes.iter().enumerate() {
            let failure = run.describe_failure(process, &spec.group)?;
            failures.extend(failure.map(|text| (Arc::clone(&spec.group), text)));
        }
        Ok(Ordered {
            prefixes,
            waiter,
            failures,
            errors: std::mem::take(&mut run.activity.errors),
        })
    }

    /// Returns the outcome of an order, if it ends.
    fn complete(&mut self, order: &[Turn], is_perturbed: bool) -> Result<Option<SerialRun>, Halt> {
        let last = self.run(order, is_perturbed)?.prefixes.pop();
        Ok(last.filter(|last| last.is_complete))
    }

    fn repeat(&mut self, order: &[Turn]) -> Result<Run, Halt> {
        let repeated = self.complete(order, false)?.map(|serial| serial.run);
        repeated.ok_or_else(|| unstable("only one of them ended"))
    }

    /// Repeats the first order, and returns the outcome if there is such an order. Fails if the monitor
    /// finds that it has changed.
    pub(super) fn repeat_unchanged(&mut self, baseline: &Baseline) -> Result<Option<Run>, Halt> {
        let (Some(monitor), Some(first)) = (self.monitor, baseline.runs.first()) else {
            return Ok(None);
        };
        let later = self.repeat(&baseline.first_order)?;
        if monitor.needs_control(self.database, self.case, [first, &later]) {
            let control = self.repeat_on_new_servers(&baseline.first_order)?;
            // Otherwise a time in whole seconds could be the same in both.
            std::thread::sleep(AGREEMENT_INTERVAL);
            let second_control = self.repeat_on_new_servers(&baseline.first_order)?;
            monitor.add_control(self.case, [&control, &second_control]);
        }
        monitor.compare(self.database, self.case, [first, &later])?;
        Ok(Some(later))
    }

    fn repeat_on_new_servers(&mut self, order: &[Turn]) -> Result<Run, Halt> {
        *self
            .database
            .servers
            .get_mut()
            .pair(self.policy.logs_stacks) = Pair::default();
        self.repeat(order)
    }

    /// Makes the perturbed run of `baseline`, if it has been deferred.
    pub(super) fn perturb(&mut self, baseline: &mut Baseline) -> Result<(), Halt> {
        if let Some(serial) = &baseline.unperturbed {
            baseline.oracle = Some(self.learn(serial, &baseline.first_order)?);
            baseline.unperturbed = None;
        }
        Ok(())
    }

    /// Makes more serial runs if the outcome that `baseline` has just rejected may differ only in values
    /// that vary. Returns whether that has changed any finding. They stand if the runs cannot be completed.
    pub(super) fn reconsider(&mut self, baseline: &mut Baseline) -> bool {
        let (Some(suspect), Some(oracle)) = (baseline.suspect.take(), &baseline.oracle) else {
            return false;
        };
        let dialect = self.case.database;
        let was_stable = oracle.instability().is_none();
        let mut has_learned = self.perturb_other_orders(baseline);
        let rejects = |oracle: &Oracle| judge(oracle, &suspect.run, &[], dialect).is_some();
        if baseline.oracle.as_ref().is_some_and(rejects) {
            has_learned |= self.repeat_closest_order(baseline, &suspect.run);
        }
        let upheld = &mut baseline.upheld;
        upheld.retain(|earlier| earlier.finding != suspect.finding);
        upheld.push(suspect);
        let has_changed = |oracle: &Oracle| {
            oracle.instability().is_none() != was_stable
                || !upheld.iter().all(|own| own.is_upheld(oracle, dialect))
        };
        let has_changed = has_learned && baseline.oracle.as_ref().is_some_and(has_changed);
        if has_changed {
            upheld.clear();
        }
        has_changed
    }

    /// Learns which values the orders after the first generate. Returns false if there is nothing new.
    fn perturb_other_orders(&mut self, baseline: &mut Baseline) -> bool {
        let orders = std::mem::take(&mut baseline.other_orders);
        let runs = orders.iter().map_while(|o| self.complete(o, true).ok());
        let runs = Vec::from_iter(runs.flatten());
        if let Some(oracle) = baseline.oracle.take_if(|_| !runs.is_empty()) {
            baseline.oracle = Some(oracle.with_other_orders(&runs));
        }
        !runs.is_empty()
    }

    /// Learns the random choices that could explain `suspect`, from the order that is closest to it.
    /// Returns false if there is nothing new.
    fn repeat_closest_order(&mut self, baseline: &mut Baseline, suspect: &Run) -> bool {
        let Some(oracle) = &baseline.oracle else {
            return false;
        };
        // Only the first order can show that the oracle is stable after all.
        let closest = oracle.closest_order(suspect);
        let closest = closest.filter(|_| oracle.instability().is_none());
        let is_closest = |order: &Vec<Turn>| closest == Some(&names(self.case, order)[..]);
        let order = distinct_orders(self.case).into_iter().find(is_closest);
        let order = order.unwrap_or_else(|| baseline.first_order.clone());
        let repetitions = baseline.repetitions.entry(order.clone()).or_default();
        let known = repetitions.len();
        let mut needed = oracle.repetitions_needed(suspect);
        // A signed time, as in a link that resets a password, is the same in all runs of one second.
        let ends = baseline.runs.last().zip(repetitions.last());
        if needed > 0
            && ends.is_some_and(|(base, last)| last.start_micros < base.end_micros + 1_000_000)
        {
            needed = needed.max(known + 1);
        }
        repetitions.extend((known..needed).map_while(|_| self.repeat(&order).ok()));
        if repetitions.len() == known {
            return false;
        }
        let order = names(self.case, &order);
        let dialect = self.case.database;
        baseline.oracle = Some(
            oracle
                .clone()
                .with_repetitions(&order, repetitions, dialect),
        );
        true
    }

    /// Repeats the order of the first complete run in `serial`, to learn which values are generated.
    fn learn(&mut self, serial: &[SerialRun], order: &[Turn]) -> Result<Oracle, Halt> {
        let case = self.case;
        let oracle = |runs: &[Run]| Oracle::new(serial, runs, &case.ignore).map_err(Halt::invalid);
        // With other keys, a process may wait for a row that does not exist.
        let perturbed = self.complete(order, true)?.map(|serial| serial.run);
        let mut repetitions = vec![perturbed.map_or_else(|| self.repeat(order), Ok)?];
        let first = oracle(&repetitions)?;
        if !first.has_varying_fractions() && first.instability().is_none() {
            return Ok(first);
        }
        // Unlike the simulator, a server draws new random numbers in every run.
        for _ in 0..EXTRA_REPETITIONS {
            repetitions.push(self.repeat(order)?);
        }
        // The oracle lets times differ by the period that ends with the first of them.
        repetitions[0].end_micros = now_micros();
        oracle(&repetitions)
    }

    /// Runs every order. Without a `perturbation`, it makes no oracle, and stops at the first order in
    /// which no process fails.
    pub(super) fn baseline(
        &mut self,
        perturbation: Option<Perturbation>,
    ) -> Result<Baseline, Halt> {
        let has_oracle = perturbation.is_some();
        let mut baseline = Baseline::default();
        let mut serial = Vec::new();
        let mut first = None;
        let mut orders = match self.histories {
            // The perturbed run reveals what identical servers generate.
            Some(_) => distinct_orders(self.case),
            None => orders(self.case)?,
        };
        let known = &mut self.policy.known_turns;
        let independent = known
            .iter()
            .find(|turn| turn.position != TurnPosition::AsListed)
            .cloned();
        known.retain(|turn| turn.position != TurnPosition::First);
        orders.sort_by_key(|order| {
            order
                .iter()
                .zip(&*known)
                .any(|(turn, k)| turn.process != k.process)
        });
        for order in orders {
            let is_first =
                |turn: &KnownTurn| order.first().is_some_and(|t| t.process == turn.process);
            self.policy
                .known_turns
                .extend(independent.clone().filter(is_first));
            let mut ordered = self.run(&order, false)?;
            serial.append(&mut ordered.prefixes);
            baseline.errors.append(&mut ordered.errors);
            if let Some(process) = ordered.waiter {
                baseline.endless = Some(Arc::clone(&self.case.processes[process].label));
            } else if first.is_none() {
                first = Some(order);
                baseline.failing = ordered.failures;
            } else {
                let fails = |group: &Arc<str>| ordered.failures.iter().any(|(g, _)| g == group);
                baseline.failing.retain(|(group, _)| fails(group));
            }
            if !has_oracle && baseline.failing.is_empty() {
                break;
            }
        }
        let failures = baseline
            .failing
            .iter()
            .map(|(group, text)| (&**group, text));
        baseline.setup_error = setup_error(&serial, failures).cloned();
        if let Some(order) = first.filter(|_| has_oracle) {
            baseline.oracle = Some(if perturbation == Some(Perturbation::Deferred) {
                baseline.unperturbed = Some(serial.clone());
                Oracle::new(&serial, &[], &self.case.ignore).map_err(Halt::invalid)?
            } else {
                self.learn(&serial, &order)?
            });
            baseline.endless = None;
            let mut unseen = BTreeSet::from_iter(
                serial
                    .iter()
                    .filter_map(|run| run.is_complete.then_some(&run.order)),
            );
            unseen.remove(&names(self.case, &order));
            let others = distinct_orders(self.case).into_iter();
            let others = others.filter(|other| unseen.remove(&names(self.case, other)));
            baseline.other_orders = others.collect();
            baseline.first_order = order;
        }
        for SerialRun {
            run, is_complete, ..
        } in serial
        {
            baseline.initial = Arc::clone(&run.initial);
            baseline.runs.extend(is_complete.then_some(run));
        }
        Ok(baseline)
    }
}

fn unstable(difference: &str) -> Halt {
    Halt::Limit(format!(
        "the same serial order had different outcomes in two runs ({difference})"
    ))
}

impl Baseline {
    /// Starts to record what [`judge`](Self::judge) needs, if there is an oracle.
    pub(super) fn record(&self, run: &mut Execution<'_>) -> Result<Option<Start>, Halt> {
        let Some(oracle) = &self.oracle else {
            return Ok(None);
        };
        let start = run.record_outcome()?;
        if let Some(log) = run.listeners.get_mut::<CommitLog>() {
            log.watched.extend(oracle.watches().cloned());
        }
        Ok(Some(start))
    }

    /// Returns the outcome of the last run if [`judge`](Self::judge) has let it pass only because the
    /// perturbed run is still to be made.
    pub(super) fn take_unjudged(&mut self) -> Option<Run> {
        self.unjudged.take()
    }

    /// Returns whether the judge needs more of a run than its outcome.
    pub(super) fn has_watches(&self) -> bool {
        let mut watches = self.oracle.iter().flat_map(Oracle::watches);
        watches.next().is_some()
    }

    /// Returns the kind of the finding that an outcome has, if any. That may then be
    /// [reconsidered](SerialRuns::reconsider).
    pub(super) fn objection(&self, outcome: Run, case: &Case) -> Option<FindingKind> {
        let finding = judge(self.oracle.as_ref()?, &outcome, &[], case.database)?.finding;
        let kind = finding.kind;
        self.suspect.replace(Some(Suspect {
            run: outcome,
            finding,
        }));
        Some(kind)
    }

    /// Lets the last finding stand without further serial runs.
    pub(super) fn uphold(&mut self) {
        self.suspect.take();
    }

    /// Returns the outcomes, and the errors that the processes have got.
    pub(super) fn outcomes(&self) -> (SerialOutcomes, Errors) {
        let outcomes = SerialOutcomes {
            tables: Arc::clone(&self.initial),
            runs: self
                .oracle
                .clone()
                .map(|oracle| (self.runs.clone(), oracle)),
            is_endless: self.endless.is_some(),
        };
        (outcomes, self.errors.clone())
    }

    /// Explains that a run shows no race. The runs on a server take time, which can hide a difference
    /// that the simulator sees.
    pub(super) fn acceptance(&self) -> String {
        let reason = "the outcome is also that of a serial order";
        match self
            .oracle
            .as_ref()
            .and_then(Oracle::time_tolerance_seconds)
        {
            Some(seconds) => format!(
                "{reason}, but the server cannot show a difference in times of less than about \
                 {seconds:.0} s"
            ),
            None => reason.to_owned(),
        }
    }

    /// Fails with an explanation if the processes of some group always fail.
    pub(super) fn check_setup(&self) -> Result<(), ProxyError> {
        match &self.setup_error {
            Some(explanation) => Err(ProxyError::Invalid(explanation.clone())),
            None => Ok(()),
        }
    }

    /// Returns whether the same serial order has had different outcomes.
    pub(super) fn is_unstable(&self) -> bool {
        self.oracle
            .as_ref()
            .is_some_and(|oracle| oracle.instability().is_some())
    }

    /// See [`Oracle::blind_spots`].
    pub(super) fn blind_spots(&self) -> Vec<String> {
        self.oracle.iter().flat_map(Oracle::blind_spots).collect()
    }

    /// See [`Oracle::blames_schema_change`].
    pub(super) fn blames_schema_change(&self, group: &str, error: &DbError) -> bool {
        let oracle = self.oracle.as_ref();
        oracle.is_some_and(|oracle| oracle.blames_schema_change(group, error))
    }

    /// Returns whether a statement is invalid in a way that none was in the serial runs.
    pub(super) fn lacks_invalid_statement(&self, errors: &Errors) -> bool {
        let mut all = errors.iter();
        all.any(|(code, class)| *class == ErrorClass::Invalid && !self.errors.contains_key(code))
    }

    /// Returns whether a process of this group fails in every serial order.
    pub(super) fn always_fails(&self, group: &str) -> bool {
        self.failing.iter().any(|(other, _)| **other == *group)
    }

    /// Prepares for runs in which the clock jumps. See [`Oracle::after_clock_jump`].
    pub(super) fn expect_clock_jump(&mut self) {
        self.oracle = self.oracle.as_ref().map(Oracle::after_clock_jump);
    }

    /// Spares the serial runs that would [reconsider](SerialRuns::reconsider) the last finding, unless
    /// only an answer differs.
    pub(super) fn trust_data(&mut self) {
        let suspect = self.suspect.get_mut();
        suspect.take_if(|suspect| suspect.finding.kind != FindingKind::Answer);
    }

    /// Passes the facts of a finished run to the judge. Returns `None` if it holds.
    ///
    /// # Errors
    /// Fails if the judgment rests on a comparison with serial runs that disagree with each other.
    pub(super) fn judge(
        &self,
        run: &mut Execution<'_>,
        case: &Case,
        start: &Start,
    ) -> Result<Option<Judgment>, Halt> {
        let Some(oracle) = &self.oracle else {
            return Ok(None);
        };
        let outcome = run.outcome(case, start, |_| true)?;
        let accesses = run.commits().map_or(&[][..], |log| &log.accesses);
        let Some(judgment) = judge(oracle, &outcome, accesses, case.database) else {
            return Ok(None);
        };
        if self.unperturbed.is_some() {
            self.unjudged.replace(Some(outcome));
            return Ok(None);
        }
        let kind = judgment.finding.kind;
        // Their data is that of a serial run, so no value that varies can have caused them.
        if matches!(kind, FindingKind::Overwrite | FindingKind::Error)
            || kind.is_due_to_new_schema()
        {
            return Ok(Some(judgment));
        }
        self.suspect.replace(Some(Suspect {
            run: outcome,
            finding: judgment.finding.clone(),
        }));
        match oracle.instability() {
            Some(how) if kind != FindingKind::Failed => Err(unstable(how)),
            _ => Ok(Some(judgment)),
        }
    }
}
