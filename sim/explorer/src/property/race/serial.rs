//! Runs the processes one after another, in every order and with every choice that they make.
//!
//! A *turn* is the uninterrupted work of one process, or of one request to an HTTP server. During a
//! turn, a sleep ends as soon as the process has nothing else to do. If the process has concurrent
//! tasks, the task whose connection got the last reply continues, so that the tasks also run one
//! after another.
//!
//! In these runs, a pooler always assigns its first free server connection, so a process keeps the
//! state of its session. An outcome that occurs only with another assignment is therefore reported,
//! instead of counting as correct.
//!
//! An order has no outcome if its process waits for one that comes later. The evidence for that is a
//! process that has no step left to take, or that [returns to an earlier state](Checkpoint). Any other
//! turn that reaches the limit on steps gives a [`MissingOrder`].

use std::collections::BTreeMap;
use std::sync::Arc;

use rowlock_model::client_action::ClientAction;
use rowlock_model::inconclusive::VacuousReason;
use rowlock_model::schedule::Choice;
use rowlock_model::{DbError, ErrorClass};
use rowlock_oracle::{FLAG_REPETITIONS, MissingOrder, Run, SerialFailure, SerialRun, setup_error};
use rustc_hash::FxHashSet;

use crate::error::ExploreError;
use crate::program::ProcessSpec;
use crate::state::choices::is_work;
use crate::state::global::{GlobalState, PathAbort, Phase, ProcessState};
use crate::state::learned::Fact;
use crate::state::outcome::serial_results::Step;
use crate::state::trie::Action;

/// The number of steps after which the turn of a process that runs alone is cut off. The first
/// value is for external programs, and the second for all other processes. The first is high
/// because external programs have limits of their own, which take effect earlier.
const STEPS_MAX: (usize, usize) = (100_000, 2_000);

/// The maximum number of distinct states in which the serial runs switch to the next process or
/// have several ways to continue. Beyond it, the serial runs are considered too many to compare
/// with.
const STATES_MAX: usize = 10_000;

/// The maximum number of nested decisions in one serial run, such as which process runs next. It
/// bounds the depth of the recursion.
const BRANCHES_MAX: usize = 200;

/// How much later the clock starts when a serial run is repeated with other generated keys, in
/// microseconds. The timestamps that differ between the two runs are thereby known to come from the
/// clock.
const PERTURBED_DELAY_MICROS: i64 = 1_000;

/// How many values of the server's random generator are skipped from one repetition of a serial run
/// to the next, so that each repetition gets different ones.
const REDRAW_DISTANCE: u64 = 4_099;

/// The record of one uninterrupted part of a serial run, in which a single process or HTTP request
/// runs to its end. Its output and its last error are kept in order to report a failure.
#[derive(Clone, Debug, Default)]
struct Turn {
    process: usize,
    /// The index of the connection that the process used last. If it can continue on several
    /// connections, this one is preferred.
    session: Option<u8>,
    request: Option<Arc<str>>,
    steps: usize,
    has_sent: bool,
    output: String,
    error: Option<DbError>,
}

/// A state in a long turn. If the turn returns to it, the process would repeat the same steps forever.
#[derive(Debug)]
struct Checkpoint {
    process: ProcessState,
    server: u128,
    now_micros: i64,
    /// Whether the process has been in another state since.
    is_left: bool,
}

impl Checkpoint {
    fn new(global: &mut GlobalState, process: usize) -> Checkpoint {
        let now_micros = global.db.now_micros();
        Checkpoint {
            process: global.state.processes[process],
            server: server_fingerprint_at(global, now_micros),
            now_micros,
            is_left: false,
        }
    }

    /// Returns whether the process has left this state, and is in it again. Time may have passed unless
    /// some code compares a time with the clock, since the process may then be waiting for a deadline.
    fn recurs(&mut self, global: &mut GlobalState, process: usize) -> bool {
        if global.state.processes[process] != self.process {
            self.is_left = true;
            return false;
        }
        self.is_left
            && (global.db.now_micros() == self.now_micros || !global.compares_with_clock())
            && server_fingerprint_at(global, self.now_micros) == self.server
    }
}

/// Returns the fingerprint that the server would have if its clock showed `now_micros`.
fn server_fingerprint_at(global: &mut GlobalState, now_micros: i64) -> u128 {
    let mark = global.mark();
    global.db.set_now_micros(now_micros);
    let fingerprint = global.db.fingerprint();
    global.undo_to(mark);
    fingerprint
}

/// A clock advance that is inserted into every serial run, between the work of one process or
/// request and that of the next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Jump {
    /// The number of processes or HTTP requests that run before the jump.
    pub(super) turn: usize,
    pub(super) micros: i64,
}

#[derive(Debug, Default)]
pub(super) struct SerialRuns {
    jumps: Vec<Jump>,
    runs: Vec<SerialRun>,
    order: Vec<Arc<str>>,
    path: Vec<Step>,
    branches: usize,
    /// The steps of the first serial run in which all processes have finished.
    first: Option<Vec<Step>>,
    visited: FxHashSet<(u128, Vec<Arc<str>>, Option<usize>)>,
    /// For each process specification, the first time that one of its instances failed in a serial
    /// run, with the text of its result, such as an exit status or a response.
    failures: BTreeMap<usize, (Turn, String)>,
    /// The name of the first process that did not finish when it ran alone. It may have been
    /// waiting for a process that comes later in the order.
    endless: Option<Arc<str>>,
    /// The name of a process that kept taking steps although all other processes had finished. It
    /// cannot have been waiting for one of them, so it is probably in an endless loop.
    pub(super) looping: Option<Arc<str>>,
    /// The name of a process that was still committing writes when it reached its limit on steps. It
    /// probably needed only more steps, so no run is compared with the remaining orders.
    unfinished_writer: Option<Arc<str>>,
    /// The first order that was cut off although its process may have needed only more steps.
    pub(super) missing_order: Option<MissingOrder>,
    /// The reason why some serial runs could not be made, if there is one.
    gap: Option<String>,
}

impl SerialRuns {
    /// Runs the processes one after another in every order, with the clock advances in `jumps`
    /// between them, and collects those runs. They start from the current state, which is restored
    /// afterward.
    pub(super) fn collect(
        global: &mut GlobalState,
        jumps: &[Jump],
    ) -> Result<SerialRuns, PathAbort> {
        let mark = global.mark();
        let counters = global.counters;
        let was_recording = std::mem::replace(&mut global.config.recording, true);
        let result = loop {
            let observed = global.observation_count();
            let mut found = SerialRuns {
                jumps: jumps.to_vec(),
                ..SerialRuns::default()
            };
            for process in 0..global.state.processes.len() {
                if global.state.processes[process].phase != Phase::Running {
                    found.note_failure(global, &Turn::new(global, process));
                }
            }
            let result = found.between_turns(global);
            global.undo_to(mark);
            if global.observation_count() == observed {
                break result.map(|()| found);
            }
        };
        global.config.recording = was_recording;
        global.counters = counters;
        result
    }

    /// Returns the greatest number of transactions with a write that one process has committed.
    pub(super) fn most_writes(&self) -> u32 {
        let processes = self.runs.iter().flat_map(|serial| &serial.run.processes);
        processes.map(|process| process.writes).max().unwrap_or(0)
    }

    /// Returns the serial runs that were collected, even if some orders of the processes could not
    /// be run.
    pub(super) fn into_runs(self) -> Vec<SerialRun> {
        self.runs
    }

    /// Returns the serial runs, and the steps of the first one in which all processes have
    /// finished. If some runs could not be made, or none has finished, returns the reason why there
    /// is nothing to compare with.
    pub(super) fn into_complete(self) -> Result<(Vec<SerialRun>, Vec<Step>), VacuousReason> {
        match (self.gap, self.first) {
            (Some(gap), _) => Err(VacuousReason::NotExercised(gap)),
            (None, Some(first)) => match self.unfinished_writer {
                Some(name) => Err(VacuousReason::NotExercised(format!(
                    "`{name}` keeps writing for too long in one order of the processes, so that \
                     order has no outcome to compare with; shorten its loop, or check a property \
                     of your own instead"
                ))),
                None => Ok((self.runs, first)),
            },
            (None, None) => {
                let name = self.endless.unwrap_or_default();
                Err(VacuousReason::NoSerialEnd(name.to_string()))
            }
        }
    }

    /// Marks the current state as visited, and returns whether the serial runs should continue from
    /// it. They should not if it was visited before, or if their collection has been abandoned, as
    /// happens here when a limit is reached. `turn` is the process that is in the middle of its
    /// work, if any.
    fn is_new(&mut self, global: &mut GlobalState, turn: Option<usize>) -> bool {
        if self.visited.len() >= STATES_MAX || self.branches >= BRANCHES_MAX {
            let reason = "the processes can run one after another in too many ways to compare; \
                          use fewer processes, or check a property of your own instead";
            self.gap.get_or_insert_with(|| reason.to_owned());
        }
        self.gap.is_none()
            && self
                .visited
                .insert((global.fingerprint(), self.order.clone(), turn))
    }

    fn between_turns(&mut self, global: &mut GlobalState) -> Result<(), PathAbort> {
        if !self.is_new(global, None) {
            return Ok(());
        }
        let is_running = |at: &usize| global.state.processes[*at].phase == Phase::Running;
        let waiting: Vec<usize> = (0..global.state.processes.len())
            .filter(is_running)
            .collect();
        self.runs.push(SerialRun {
            order: self.order.clone(),
            is_complete: waiting.is_empty(),
            run: global.current_run()?,
        });
        if waiting.is_empty() {
            self.first.get_or_insert_with(|| self.path.clone());
        }
        let turn = self.order.len();
        for jump in self.jumps.iter().filter(|jump| jump.turn == turn) {
            let now = global.db.now_micros();
            global.db.set_now_micros(now + jump.micros);
        }
        for (at, process) in waiting.iter().enumerate() {
            // Of several identical instances, only the first needs to be tried. By now it has run,
            // so it is known whether instances can differ by their names or session IDs.
            let differ =
                global.learned.knows(Fact::NameObserved) || global.db.exposes_session_ids();
            let role = |p: &usize| (global.config.actors[*p].trie, global.state.processes[*p]);
            if differ
                || waiting[..at]
                    .iter()
                    .all(|other| role(other) != role(process))
            {
                let start = global.late_start(*process);
                self.branch(global, Turn::new(global, *process), start)?;
            }
        }
        Ok(())
    }

    /// Lets the process of `turn` continue, starting with the choice `first` if that is given, and
    /// collects all serial runs that follow from there. The state is restored afterward.
    fn branch(
        &mut self,
        global: &mut GlobalState,
        turn: Turn,
        first: Option<Choice>,
    ) -> Result<(), PathAbort> {
        let mark = global.mark();
        let length = self.path.len();
        self.branches += 1;
        let result = self.follow(global, turn, first);
        self.branches -= 1;
        global.undo_to(mark);
        self.path.truncate(length);
        match result {
            // The search finds and reports the same violation, so only the reason for the missing
            // runs is recorded here.
            Err(PathAbort::Violation { property, .. }) => {
                let reason = format!(
                    "`{property}` is violated even when the processes run one after another"
                );
                self.gap.get_or_insert(reason);
                Ok(())
            }
            result => result,
        }
    }

    fn follow(
        &mut self,
        global: &mut GlobalState,
        mut turn: Turn,
        first: Option<Choice>,
    ) -> Result<(), PathAbort> {
        let process = turn.process;
        let is_external = global.config.actors[process].is_external;
        let mut next = first;
        let steps_max = if is_external {
            STEPS_MAX.0
        } else {
            STEPS_MAX.1
        };
        let mut writes_halfway = None;
        let mut checkpoint = None;
        let mut is_in_cycle = false;
        while turn.steps < steps_max {
            turn.steps += 1;
            if let Some(choice) = next.take() {
                self.take(global, &mut turn, choice)?;
                if turn.steps > steps_max / 2 && !is_in_cycle {
                    writes_halfway.get_or_insert_with(|| global.write_count());
                    let start = checkpoint.get_or_insert_with(|| Checkpoint::new(global, process));
                    is_in_cycle = start.recurs(global, process);
                }
            }
            let (arrivals, mut work): (Vec<_>, Vec<_>) = own_choices(global, process)
                .into_iter()
                .partition(|c| arrival(global, *c).is_some());
            let first_route = work.iter().find(|c| matches!(c, Choice::Route(..)));
            let on_same_session = || work.iter().find(|c| is_on(global, **c, turn.session));
            if let Some(preferred) = first_route.or_else(on_same_session) {
                work = vec![*preferred];
            }
            if work.is_empty() && global.end_next_wait(process) {
                self.path.push(Step::Wait(process));
                continue;
            }
            if work.is_empty() && turn.request.is_none() {
                work.clone_from(&arrivals);
            }
            match work[..] {
                [] if global.state.processes[process].phase == Phase::Running
                    && arrivals.is_empty() =>
                {
                    break;
                }
                [] => return self.end_turn(global, &turn),
                [only] => next = Some(only),
                _ if !self.is_new(global, Some(process)) => return Ok(()),
                _ => {
                    let mut each = work.into_iter();
                    return each
                        .try_for_each(|choice| self.branch(global, turn.clone(), Some(choice)));
                }
            }
        }
        // The process has not finished.
        let is_writing = writes_halfway.is_some_and(|writes| global.write_count() > writes);
        let name = &global.config.actors[process].name;
        self.endless.get_or_insert_with(|| Arc::clone(name));
        if turn.steps >= steps_max && !is_in_cycle {
            if is_writing {
                self.unfinished_writer
                    .get_or_insert_with(|| Arc::clone(name));
            }
            self.missing_order.get_or_insert_with(|| MissingOrder {
                process: Arc::clone(name),
            });
        }
        let processes = global.state.processes.iter();
        let is_last = processes
            .filter(|process| process.phase == Phase::Running)
            .count()
            == 1;
        if is_last && turn.steps >= steps_max {
            self.looping.get_or_insert_with(|| Arc::clone(name));
        }
        Ok(())
    }

    fn take(
        &mut self,
        global: &mut GlobalState,
        turn: &mut Turn,
        choice: Choice,
    ) -> Result<(), PathAbort> {
        turn.request = turn.request.take().or_else(|| arrival(global, choice));
        self.path.push(Step::Take(choice));
        global.apply(choice)?;
        let effects = &global.effects;
        turn.session = effects.session.or(turn.session);
        turn.has_sent |= effects.response.is_some();
        if let Some(error) = effects
            .response
            .as_ref()
            .and_then(|response| response.error())
            && error.class != ErrorClass::TransactionAborted
        {
            turn.error = Some(error.clone());
        }
        let trie = &global.tries[global.config.actors[turn.process].trie];
        turn.output.extend(
            effects
                .entered
                .iter()
                .map(|(_, node)| trie.node(*node).output()),
        );
        Ok(())
    }

    fn end_turn(&mut self, global: &mut GlobalState, turn: &Turn) -> Result<(), PathAbort> {
        self.note_failure(global, turn);
        let trie = global.config.actors[turn.process].trie;
        let group = global.race().specs[trie].name.as_str().into();
        self.order.push(turn.request.clone().unwrap_or(group));
        let result = self.between_turns(global);
        self.order.pop();
        result
    }

    /// Called when a process or a request has run to its end. If it has failed, records the
    /// failure, unless one is already recorded for the same process specification.
    fn note_failure(&mut self, global: &GlobalState, turn: &Turn) {
        let answers = global.tally(turn.process).answers;
        if let Some(answer) = answers.iter().find(|answer| answer.is_failure()) {
            let text = match &answer.request {
                Some(request) => format!("{request}: {}", answer.text),
                None => answer.text.to_string(),
            };
            let trie = global.config.actors[turn.process].trie;
            self.failures
                .entry(trie)
                .or_insert_with(|| (turn.clone(), text));
        }
    }

    /// Returns a setup error if some program fails in every order in which the processes run one
    /// after another. Such a failure is not caused by concurrency.
    pub(super) fn setup_error(&self, specs: &[ProcessSpec]) -> Option<ExploreError> {
        if self.gap.is_some() {
            return None;
        }
        let failures = self.failures.iter().map(|(at, (turn, answer))| {
            let spec = &specs[*at];
            (spec.name.as_str(), turn.setup_error(spec, answer))
        });
        setup_error(&self.runs, failures)
    }
}

/// Returns the setup error that describes why the most recently started process has failed before
/// its first request. Returns `None` unless that process is an external program that has exited.
pub(super) fn failure_at_start(
    global: &GlobalState,
    specs: &[ProcessSpec],
) -> Option<ExploreError> {
    let process = global.config.initial_nodes.len().checked_sub(1)?;
    let answer = global.node(process).answers().last()?;
    let spec = &specs[global.config.actors[process].trie];
    Some(Turn::new(global, process).setup_error(spec, &answer.text))
}

impl Turn {
    fn new(global: &GlobalState, process: usize) -> Turn {
        let trie = &global.tries[global.config.actors[process].trie];
        let first = trie.node(global.config.initial_nodes[process]);
        Turn {
            process,
            output: first.output().to_owned(),
            ..Turn::default()
        }
    }

    fn setup_error(&self, spec: &ProcessSpec, answer: &str) -> ExploreError {
        let failure = SerialFailure {
            group: &spec.name,
            answer,
            error: self.error.as_ref(),
            has_sent: self.has_sent,
            output: &self.output,
        };
        ExploreError::Setup(failure.to_string())
    }
}

/// Returns the choices in which a process makes progress.
fn own_choices(global: &mut GlobalState, process: usize) -> Vec<Choice> {
    let mut choices = Vec::new();
    global.work_choices(&mut choices);
    choices.retain(|choice| is_work(*choice) && global.process_of(*choice) == Some(process));
    choices
}

fn action(global: &GlobalState, choice: Choice) -> Option<(usize, &Action)> {
    let Choice::Step(process, request) = choice else {
        return None;
    };
    let (_, pending) = global.node(process.0.into()).find(request.0)?;
    Some((process.0.into(), &pending.action))
}

/// Returns the title of the HTTP request that arrives in a choice, if one does.
fn arrival(global: &GlobalState, choice: Choice) -> Option<Arc<str>> {
    match action(global, choice)? {
        (_, Action::Local(ClientAction::Receive(title))) => Some(Arc::clone(title)),
        _ => None,
    }
}

/// Returns whether a choice sends a statement on the connection with the index `session`. It is
/// also true for a choice in which the server detects that any connection was closed.
fn is_on(global: &GlobalState, choice: Choice, session: Option<u8>) -> bool {
    match action(global, choice) {
        Some((process, Action::Run(local, _))) => {
            session == Some(global.find_connection(process, *local) as u8)
        }
        _ => matches!(choice, Choice::DetectDisconnect(_)),
    }
}

/// Repeats the steps of a serial run with a slightly later clock and with gaps between the
/// generated keys, and returns its outcome. The values that differ from the original outcome are
/// generated, and so cannot be compared exactly. Returns `None` if the processes do not take the
/// same steps.
pub(super) fn repeat_with_key_gaps(
    global: &mut GlobalState,
    steps: &[Step],
) -> Result<Option<Run>, PathAbort> {
    let mark = global.mark();
    global.db.set_key_gaps(true);
    let now = global.db.now_micros();
    global.db.set_now_micros(now + PERTURBED_DELAY_MICROS);
    let result = repeat(global, steps);
    global.db.set_key_gaps(false);
    global.undo_to(mark);
    result
}

/// Repeats the steps of a serial run several times while the server generates other random values,
/// and returns the outcomes. They show which stored values are random. The result is empty if the
/// server has generated none, and omits the repetitions in which the processes do not take the same
/// steps.
pub(super) fn repeat_with_other_draws(
    global: &mut GlobalState,
    steps: &[Step],
) -> Result<Vec<Run>, PathAbort> {
    let usage = global.db.random_usage();
    // An external program must be started again for each new reply, which is expensive. For
    // programs, UUIDs alone are therefore no reason to repeat the run, since a complete UUID is
    // recognized as random anyway.
    let has_draws = if global.config.has_programs {
        usage.has_drawn_number()
    } else {
        usage.exposes_session_ids()
    };
    let mut runs = Vec::new();
    for nth in (1..=FLAG_REPETITIONS as u64).filter(|_| has_draws) {
        let mark = global.mark();
        global.db.skip_draws(nth * REDRAW_DISTANCE);
        let result = repeat(global, steps);
        global.db.skip_draws(0);
        global.undo_to(mark);
        runs.extend(result?);
    }
    Ok(runs)
}

/// Takes the steps of a run again, and returns the outcome if the processes follow them to the end.
fn repeat(global: &mut GlobalState, steps: &[Step]) -> Result<Option<Run>, PathAbort> {
    let counters = global.counters;
    let mut follow = || {
        for step in steps {
            let has_followed = match *step {
                Step::Wait(process) => global.end_next_wait(process),
                Step::Take(choice) => {
                    global.is_possible(choice) && global.apply(choice).map(|()| true)?
                }
            };
            if !has_followed {
                return Ok(None);
            }
        }
        global
            .is_complete()
            .then(|| global.current_run())
            .transpose()
    };
    let result = follow();
    global.counters = counters;
    match result {
        Err(PathAbort::Violation { .. } | PathAbort::Unsupported(_)) => Ok(None),
        result => result,
    }
}
