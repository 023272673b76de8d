//! The log of a whole run, from which a story is derived. The end of a run can have thousands of polls, so
//! the log has the server's state only after the last step.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use rowlock_engine::database::BoxedEngine;
use rowlock_engine::trace::{TraceEvent, TraceLevel};
use rowlock_model::call_stack::CallStack;
use rowlock_model::client_action::{ClientAction, Disruption};
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::observed::{Access, Observed, RowChange};
use rowlock_model::program::START_STEP;
use rowlock_model::schedule::{Choice, Event, Schedule};
use rowlock_model::story::{ConnectionName, Entry, Fault, Happening, LockWait, Moment};
use rowlock_model::verdict::Violation;
use rowlock_model::{Dialect, Outcome, QueryResult, Row, redact};
use rustc_hash::FxHashSet;

use super::statements::Forms;
use super::subject::added_job;
use crate::recorder::tables::{Tables, join_updates, trace_statement, without_sessions};
use crate::runtime::{EXIT_FAILURE_EVENT, REFUSALS_EVENT};
use crate::search::replay::ReplayResult;
use crate::state::global::{GlobalState, PathAbort, Phase};

/// The number of executions of one statement for whose source lines the programs are run beyond the schedule.
const LATE_VARIANTS_MAX: usize = 8;

/// For how many steps after the last job or event the source lines of further statements are looked up.
const LATE_STEPS_MAX: usize = 10_000;

/// The steps of a run.
#[derive(Clone, Copy)]
pub(crate) enum Steps<'a> {
    Choices(&'a [Choice]),
    /// A schedule, which names the points at which statements are preempted.
    Schedule(&'a Schedule),
}

/// The record of a run. A connection is given by an index, which a restarted worker uses again.
pub(super) struct Log {
    pub(super) dialect: Dialect,
    pub(super) steps: Vec<Step>,
    /// The faults that last for some time, with the server's times.
    pub(super) faults: Vec<Entry>,
    pub(super) stacks: BTreeMap<usize, CallStack>,
    pub(super) tables: Tables,
    pub(super) workers: Vec<Process>,
    /// Whether the times of the steps and all commits are known, which is not so for a search on a real server.
    pub(super) is_complete: bool,
    /// The committed rows at the end of a complete log, each with its table.
    pub(super) rows: Vec<(u32, Row)>,
    /// The sessions that have not ended by the end of a complete log, by connection.
    pub(super) sessions: BTreeMap<usize, Session>,
    /// The server at the end, unless it is a real one.
    pub(super) server: Option<Server>,
}

pub(super) struct Step {
    pub(super) event: Event,
    /// The server's time after the step.
    pub(super) micros: i64,
    pub(super) connection: Option<usize>,
    /// The reads and writes of the step, each with its connection.
    pub(super) traces: Vec<(usize, TraceEvent)>,
    /// The results that the client has received. A batch has one for each of its statements.
    pub(super) results: Vec<QueryResult>,
    /// The resources that `connection` holds after the step, such as `the advisory lock 42`.
    pub(super) holds: Vec<String>,
    pub(super) has_transaction: bool,
    pub(super) wait: Option<LockWait>,
    /// If the step has skipped a locked row, the other connections that could have locked it.
    pub(super) lockers: Vec<usize>,
    /// The connections that have ended in this step.
    pub(super) closed: Vec<usize>,
    /// If the process of the step has exited, whether it is known to have failed.
    pub(super) exit: Option<bool>,
    /// Whether an outage has refused an attempt of the process to connect.
    pub(super) is_refused: bool,
    /// The text that processes have printed in this step, each with the name of its process.
    pub(super) output: Vec<(String, String)>,
    /// The events that the process has reported after the step. Only a search on a real server has no steps for those.
    pub(super) reports: Vec<String>,
}

/// A worker at the end of the run.
pub(super) struct Process {
    pub(super) name: String,
    /// The server's time at which its next timer is due.
    pub(super) next_timer: Option<i64>,
}

/// The simulated server at the end of the run.
pub(super) struct Server {
    pub(super) db: BoxedEngine,
    /// A copy on which all sessions have ended.
    pub(super) idle: BoxedEngine,
}

pub(super) struct Session {
    pub(super) holds: Vec<String>,
    pub(super) wait: Option<LockWait>,
}

/// Splits the label of a session, such as `worker-1/2`.
pub(super) fn connection_name(label: &str) -> ConnectionName {
    let (worker, number) = label.split_once('/').unwrap_or((label, "1"));
    ConnectionName {
        worker: worker.to_owned(),
        connection: number.parse().unwrap_or(1),
    }
}

impl Step {
    pub(super) fn new(event: Event, micros: i64) -> Step {
        Step {
            event,
            micros,
            connection: None,
            traces: Vec::new(),
            results: Vec::new(),
            holds: Vec::new(),
            has_transaction: false,
            wait: None,
            lockers: Vec::new(),
            closed: Vec::new(),
            exit: None,
            is_refused: false,
            output: Vec::new(),
            reports: Vec::new(),
        }
    }

    /// Returns the name of the process that takes the step, which is empty if the clock advances.
    pub(super) fn process(&self) -> &str {
        self.event.actor.split('/').next().unwrap_or_default()
    }

    /// Returns whether the step starts the process of a worker.
    pub(super) fn is_start(&self) -> bool {
        let in_outage = ClientAction::Disrupt(Disruption::StartWithoutServer);
        self.event.step.as_deref() == Some(START_STEP) || self.event.action() == Some(&in_outage)
    }

    /// Describes the step that `global` has just taken.
    fn of(global: &GlobalState, choice: Choice) -> Step {
        let GlobalState { db, effects, .. } = global;
        let mut step = Step::new(
            global.last_event(choice.uninterrupted()),
            global.db.now_micros(),
        );
        let connections = 0..global.state.connections.len();
        step.connection = effects.session.map(usize::from);
        for (session, event) in join_updates(&global.traces) {
            let connection = connections
                .clone()
                .find(|at| global.server_id(*at) == session);
            step.traces.extend(connection.map(|at| (at, event)));
        }
        step.traces.shrink_to_fit();
        let results = effects.response.as_ref().map(|it| it.replies().to_vec());
        step.results = results.unwrap_or_default();
        let is_open = |at: &usize| !db.is_terminated(global.server_id(*at));
        if let Some(connection) = step.connection.filter(is_open) {
            step.holds = db.held_resources(global.server_id(connection));
            step.has_transaction = db.has_transaction(global.server_id(connection));
            step.wait = effects.waits.then(|| wait(global, connection)).flatten();
        }
        let is_skip =
            |(_, event): &(usize, TraceEvent)| matches!(event, TraceEvent::Skipped { .. });
        if step.traces.iter().any(is_skip) {
            let others = connections.filter(|at| Some(*at) != step.connection && is_open(at));
            let may_lock = |at: &usize| {
                db.has_transaction(global.server_id(*at)) || db.is_busy(global.server_id(*at))
            };
            step.lockers = others.filter(may_lock).collect();
        }
        let mut has_failed = false;
        for (process, node) in &effects.entered {
            let actor = &global.config.actors[usize::from(*process)];
            let node = global.tries[actor.trie].node(*node);
            has_failed |= node
                .emitted
                .iter()
                .any(|it| &*it.name == EXIT_FAILURE_EVENT);
            step.is_refused |= node.emitted.iter().any(|it| &*it.name == REFUSALS_EVENT);
            if !node.output().is_empty() {
                let text = node.output().to_owned();
                step.output.push((actor.name.to_string(), text));
            }
        }
        let has_exited = effects.finished && !matches!(choice, Choice::Crash(_));
        step.exit = has_exited.then_some(has_failed);
        step
    }
}

fn wait(global: &GlobalState, connection: usize) -> Option<LockWait> {
    let mut waits = global.db.waits().into_iter();
    let wait = waits.find(|wait| wait.session == global.server_id(connection))?;
    let connections = 0..global.state.connections.len();
    let blockers = connections.filter(|at| wait.blockers.contains(&global.server_id(*at)));
    Some(LockWait {
        blockers: Vec::from_iter(blockers.map(|at| connection_name(&global.session_name(at)))),
        lock: wait.object,
    })
}

/// Takes the first `count` steps, and calls `after` with each. `finish` is called in the state that they
/// lead to, and all are then undone. Returns `None` if a step other than the last ends the run.
fn take_steps<S, T>(
    global: &mut GlobalState,
    (steps, count): (Steps<'_>, usize),
    mut state: S,
    after: impl Fn(&GlobalState, Choice, &mut S),
    finish: impl FnOnce(&GlobalState, S) -> T,
) -> Option<T> {
    let mark = global.mark();
    let config = &mut global.config;
    let saved = (config.trace_level, config.recording, config.excused_jobs);
    (config.trace_level, config.recording, config.excused_jobs) =
        (TraceLevel::Rows, true, u32::MAX);
    if let Steps::Schedule(schedule) = steps {
        global.set_preemptions(global.state.budget.preemptions.max(schedule.preemptions()));
    }
    let is_complete = (0..count).all(|at| {
        let choice = match steps {
            Steps::Choices(choices) => choices[at],
            Steps::Schedule(schedule) => {
                let Event {
                    choice, outcome, ..
                } = &schedule.events[at];
                match (choice.as_run(), outcome) {
                    (Some(run), Some(Outcome::Pauses(Some(point)))) => {
                        global.preemption_named(run, point).unwrap_or(*choice)
                    }
                    _ => *choice,
                }
            }
        };
        let result = global.apply(choice);
        let is_violation = matches!(result, Err(PathAbort::Violation { .. }));
        let is_taken = result.is_ok() || (is_violation && at + 1 == count);
        if is_taken {
            after(global, choice, &mut state);
        }
        is_taken
    });
    let finished = is_complete.then(|| finish(global, state));
    global.undo_to(mark);
    let config = &mut global.config;
    (config.trace_level, config.recording, config.excused_jobs) = saved;
    finished
}

/// Returns a copy of the server from just before a step, on which all sessions have ended.
pub(super) fn server_before(
    global: &mut GlobalState,
    steps: Steps<'_>,
    step: usize,
) -> Option<BoxedEngine> {
    let copy = |global: &GlobalState, ()| without_sessions(&global.db, &global.session_labels());
    take_steps(global, (steps, step), (), |_, _, ()| {}, copy)
}

/// The log of a run while its steps are taken.
#[derive(Default)]
struct Draft {
    steps: Vec<Step>,
    pauses: Vec<Entry>,
    requests: ReplayResult,
    /// Whether each connection was open after the last step.
    is_open: Vec<bool>,
}

impl Draft {
    fn add(global: &GlobalState, choice: Choice, draft: &mut Draft) {
        let at = draft.steps.len();
        let mut step = Step::of(global, choice);
        global.add_origin(at, &mut draft.requests);
        let connections = 0..global.state.connections.len();
        let is_open = Vec::from_iter(connections.map(|at| global.is_connected(at)));
        let both = draft.is_open.iter().zip(&is_open).enumerate();
        step.closed =
            Vec::from_iter(both.filter_map(|(at, (was, is))| (*was && !is).then_some(at)));
        draft.is_open = is_open;
        if let Choice::Advance(by) = choice
            && !global.config.is_live
        {
            draft.add_pauses(global, by);
        }
        draft.steps.push(step);
    }

    /// Records the programs that a search has paused while the clock has advanced `by` this time. Episodes
    /// instead have their pauses in their history.
    fn add_pauses(&mut self, global: &GlobalState, by: i64) {
        let step = self.steps.len();
        let micros = global.db.now_micros();
        for (process, actor) in global.config.actors.iter().enumerate() {
            let mut timers = global.state.timers.iter();
            let is_overdue = timers.any(|t| usize::from(t.process) == process && t.due < micros);
            let mut own = global.state.connections.iter().enumerate();
            let is_blocked = own.any(|(at, connection)| {
                usize::from(connection.process) == process
                    && global.db.is_busy(global.server_id(at))
            });
            let has_run = self.steps.iter().any(|step| step.process() == &*actor.name);
            let is_running = global.state.processes[process].phase == Phase::Running;
            if !has_run || !is_running || is_blocked || !(is_overdue || global.is_active(process)) {
                continue;
            }
            let until = Some(Moment { step, micros });
            let last = self.pauses.iter_mut().rfind(|it| it.worker == *actor.name);
            let is_unbroken = |pause: &&mut Entry| {
                let mut since = self.steps[pause.at.step..].iter();
                since.all(|step| step.process() != pause.worker)
            };
            match last.filter(is_unbroken) {
                Some(pause) => pause.until = until,
                None => self.pauses.push(Entry {
                    at: Moment {
                        step,
                        micros: micros - by,
                    },
                    until,
                    worker: actor.name.to_string(),
                    connection: None,
                    adds_job: None,
                    statement: None,
                    what: Happening::Fault(Fault::Pause),
                }),
            }
        }
    }

    fn finish(global: &GlobalState, draft: Draft) -> (Log, ReplayResult) {
        let mut idle = without_sessions(&global.db, &global.session_labels());
        let state = idle.inspect();
        let tables = Tables::identify(&mut idle, Some(&state));
        let mut rows = Vec::new();
        for name in idle.tables() {
            let traced = trace_statement(&mut idle, &format!("SELECT * FROM {name}"), &[]);
            for event in traced.into_iter().flat_map(|(_, events)| events) {
                if let TraceEvent::Read { table, row } = event {
                    rows.push((table, row));
                }
            }
        }
        let connections = 0..global.state.connections.len();
        let open = connections.filter(|at| !global.db.is_terminated(global.server_id(*at)));
        let session = |at| Session {
            holds: global.db.held_resources(global.server_id(at)),
            wait: wait(global, at),
        };
        let actors = global.config.actors.iter().enumerate();
        let workers = actors.filter(|(_, actor)| &*actor.name != ENQUEUE);
        let workers = workers.map(|(process, actor)| {
            let timers = global.state.timers.iter();
            let own = timers.filter(|t| usize::from(t.process) == process && t.due != i64::MAX);
            Process {
                name: actor.name.to_string(),
                next_timer: own.map(|timer| timer.due).min(),
            }
        });
        let log = Log {
            dialect: global.db.dialect(),
            steps: draft.steps,
            faults: draft.pauses,
            stacks: BTreeMap::new(),
            tables,
            workers: workers.collect(),
            is_complete: true,
            rows,
            sessions: open.map(|at| (at, session(at))).collect(),
            server: Some(Server {
                db: global.db.clone(),
                idle,
            }),
        };
        (log, draft.requests)
    }
}

impl Log {
    /// Takes `steps` from the current state, and undoes them. Returns their log, which has no stacks yet,
    /// and the requests from which those can be looked up.
    pub(super) fn replay(
        global: &mut GlobalState,
        steps: Steps<'_>,
    ) -> Option<(Log, ReplayResult)> {
        let count = match steps {
            Steps::Choices(choices) => choices.len(),
            Steps::Schedule(schedule) => schedule.events.len(),
        };
        let draft = Draft::default();
        take_steps(global, (steps, count), draft, Draft::add, Draft::finish)
    }

    /// Returns the last step whose source line cannot be inferred from an earlier one. That includes the first
    /// `scheduled` steps, and all up to the last job or event. After those, a statement is news if it has not been
    /// sent with the same numbers before, or if it writes a row for the first time since. Finding its line needs another
    /// run of the programs, so it must come within [`LATE_STEPS_MAX`].
    pub(super) fn last_news(&self, scheduled: usize) -> usize {
        let is_event = |step: &Step| {
            added_job(&step.event).is_some()
                || step.event.action().is_some_and(ClientAction::is_effect)
        };
        let known = self
            .steps
            .iter()
            .rposition(is_event)
            .unwrap_or(0)
            .max(scheduled);
        let mut forms = Forms::default();
        let mut seen = BTreeSet::new();
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let mut last = known;
        for (at, step) in self.steps.iter().enumerate().take(known + LATE_STEPS_MAX) {
            let Some(statement) = &step.event.statement else {
                continue;
            };
            let mut traces = step.traces.iter();
            let is_late_write =
                at > known && traces.any(|(_, event)| matches!(event, TraceEvent::Write { .. }));
            let form = forms.of(statement, self.dialect);
            if seen.insert((Rc::clone(&form), is_late_write)) && at > known {
                let count = counts.entry(form.pattern.clone()).or_default();
                *count += 1;
                last = if *count <= LATE_VARIANTS_MAX {
                    at
                } else {
                    last
                };
            }
        }
        last
    }

    /// Returns whether a job has been added, or a worker is still running at the end.
    pub(super) fn has_jobs_or_running_workers(&self) -> bool {
        let is_end =
            |step: &Step| step.exit.is_some() || matches!(step.event.choice, Choice::Crash(_));
        let is_running = |worker: &Process| {
            // The sessions of a process can end in steps that follow its exit.
            let mut own = self
                .steps
                .iter()
                .filter(|step| step.process() == worker.name)
                .peekable();
            own.peek().is_some()
                && !own
                    .rfind(|it| it.is_start() || is_end(it))
                    .is_some_and(is_end)
        };
        self.steps
            .iter()
            .any(|step| added_job(&step.event).is_some())
            || self.workers.iter().any(is_running)
    }

    /// Registers the secrets of the whole run, so that reports mask them. A violation has only the steps of its
    /// schedule, whereas its story also shows later statements, rows and output.
    pub(super) fn remember_secrets(&self) {
        let mut rows = BTreeMap::new();
        for (_, event) in self.steps.iter().flat_map(|step| &step.traces) {
            let (table, images) = match event {
                TraceEvent::Write { table, old, new } => (table, [old.as_ref(), new.as_ref()]),
                TraceEvent::Read { table, row } => (table, [Some(row), None]),
                _ => continue,
            };
            rows.extend(
                images
                    .into_iter()
                    .flatten()
                    .map(|row| (row.as_ptr(), (*table, row))),
            );
        }
        let last = self.rows.iter();
        rows.extend(last.map(|(table, row)| (row.as_ptr(), (*table, row))));
        redact::remember(|secrets| {
            let mut statements = FxHashSet::default();
            let mut printed = FxHashSet::default();
            for step in &self.steps {
                if let Some(statement) = &step.event.statement
                    && statements.insert((&statement.sql, &statement.args))
                {
                    secrets.add_sql(&statement.sql, &statement.args, self.dialect);
                }
                for result in step.results.iter().filter(|it| !it.rows.is_empty()) {
                    secrets.add_result(result);
                }
                for (_, text) in step.output.iter().filter(|(_, text)| printed.insert(text)) {
                    secrets.add_code(text);
                }
            }
            for (table, row) in rows.into_values() {
                let name = self.tables.name(table).unwrap_or_default();
                secrets.add_table_row(name, self.tables.columns(table), row);
            }
        });
    }

    /// Returns the log of a run that a search on a real server has traced.
    pub(super) fn observed(violation: &Violation, observed: &Observed) -> Log {
        let mut labels = Vec::new();
        let mut workers: Vec<Process> = Vec::new();
        let mut steps = Vec::new();
        for (at, event) in violation.schedule.events.iter().enumerate() {
            let mut step = Step::new(event.clone(), 0);
            let known = labels.iter().position(|label| *label == &event.actor);
            let connection = known.unwrap_or(labels.len());
            labels.extend(known.is_none().then_some(&event.actor));
            step.connection = event.action().is_none().then_some(connection);
            let accesses = observed.accesses.iter().filter(|(step, _)| *step == at);
            let traces = accesses.flat_map(|(_, access)| trace_events(access));
            step.traces = traces.map(|event| (connection, event)).collect();
            if let Some(Outcome::Done(result)) = &event.outcome {
                step.results.push(result.clone());
            }
            let reports = observed.reports.iter().filter(|(_, step)| *step == at);
            step.reports = reports.map(|(text, _)| text.to_string()).collect();
            let name = step.process();
            if !name.is_empty() && workers.iter().all(|worker| worker.name != name) {
                workers.push(Process {
                    name: name.to_owned(),
                    next_timer: None,
                });
            }
            steps.push(step);
        }
        if let Some(last) = steps.last_mut() {
            last.output.clone_from(&violation.output);
        }
        Log {
            dialect: observed.dialect,
            steps,
            faults: Vec::new(),
            stacks: violation.stacks.clone(),
            tables: Tables::numbered(&observed.tables),
            workers,
            is_complete: false,
            rows: Vec::new(),
            sessions: BTreeMap::new(),
            server: None,
        }
    }
}

fn trace_events(access: &Access) -> Vec<TraceEvent> {
    match access.clone() {
        Access::Read {
            table, versions, ..
        } => Vec::from_iter(
            versions
                .into_iter()
                .map(|row| TraceEvent::Read { table, row }),
        ),
        Access::Write(RowChange { table, old, new }) => vec![TraceEvent::Write { table, old, new }],
        Access::Commit(number) => vec![TraceEvent::Committed(number)],
        Access::Rollback => vec![TraceEvent::RolledBack],
    }
}
