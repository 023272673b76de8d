//! Converts a case of a scenario file into an explorer.

use std::sync::Arc;

use rowlock_engine::database::{BoxedEngine, Response};
use rowlock_explorer::runtime::{Rewriter, SimHost, SimSession, TransactionState};
use rowlock_explorer::{
    CommittedState, Control, DeclaredStep, Explorer, Failure, Monitor, MonitorResult, Observation,
    ObservationKind, ProcessSpec, StepResult, Worker,
};
use rowlock_model::episodes::ENQUEUE;
use rowlock_model::schedule::Choice;
use rowlock_model::{Dialect, ErrorClass, Host as _, Row, Value, http};
use rowlock_scenarios::actor::{EVENT_NOTE, Progress, step};
use rowlock_scenarios::expr::EvalError;
use rowlock_scenarios::monitor::{self, EventMonitor, EventState};
use rowlock_scenarios::report::{Report, events_of_report};
use rowlock_scenarios::scenario::{Body, Case, Event, Process, Step, StepAction, Test, When};
use rowlock_scenarios::script::{self, Action, PropertyEvent, Script, ScriptState};

#[cfg(feature = "actors")]
use crate::actor;

/// Builds the processes that are not scripts: Rust actors and external programs. Returns the process
/// specification, or an error about its parameters, or `None` to fall back to the built-in actors.
pub type Actors<'a> = dyn Fn(&Process) -> Option<Result<ProcessSpec, String>> + 'a;

/// An error in a case that prevents its exploration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("process `{process}`: {message}")]
pub struct CaseError {
    /// The process name.
    pub process: Arc<str>,
    /// The error message.
    pub message: String,
}

/// Builds the explorer for a case on `db`, an empty database of the case's kind. The caller chooses
/// the limits, the search mode and the progress reporting.
///
/// # Errors
/// Fails if an actor does not exist, rejects its parameters or needs the feature `actors`.
pub fn explorer(case: &Case, db: BoxedEngine, actors: &Actors<'_>) -> Result<Explorer, CaseError> {
    rewriting_explorer(case, db, actors, None)
}

/// Like [`explorer`], with the statements of the scripts passed through `rewriter`.
///
/// # Errors
/// See [`explorer`].
pub fn rewriting_explorer(
    case: &Case,
    mut db: BoxedEngine,
    actors: &Actors<'_>,
    rewriter: Option<&Arc<dyn Rewriter>>,
) -> Result<Explorer, CaseError> {
    if let Err(error) = db.set_pool_size(case.pooler) {
        return Err(CaseError {
            process: "pooler".into(),
            message: error.message.to_string(),
        });
    }
    db.set_found_rows(case.found_rows);
    // A script enforces the bound on its own repetitions. The explorer's bound on rounds is
    // disabled, because it would count each step of the script as a round.
    let mut bounds = case.bounds.clone();
    bounds.rounds = 0;
    let mut explorer = Explorer::from_boxed(db)
        .bounds(bounds)
        .granularity(case.granularity);
    if case.has_default_clock {
        explorer = explorer.default_clock();
    }
    if case.has_default_max_delay {
        explorer = explorer.default_max_delay();
    }
    if case.live.has_first_job {
        explorer = explorer.of_lasting_workers();
    }
    if !case.needs_contention {
        explorer = explorer.allow_no_contention();
    }
    if let Some(mode) = case.plans {
        explorer = explorer.plans(mode);
    }
    if let Some(setup) = &case.setup {
        explorer = explorer.setup(&*setup.text);
    }
    let mut processes = &case.processes[..];
    while let Some(first) = processes.first() {
        let count = identical_count(processes);
        let exempt = (1..=count).filter(|copy| !case.may_crash(&processes[copy - 1]));
        let spec = process_spec(case, first, count, actors, rewriter)?;
        explorer = explorer.add(spec.exempt_from_crashes(exempt));
        processes = &processes[count..];
    }
    #[cfg(feature = "actors")]
    {
        let bodies = case.processes.iter().map(|process| &process.body);
        let actors = bodies.filter_map(|body| match body {
            Body::Actor { name, params } => Some((&*name.text, params)),
            Body::Steps(_) | Body::External(_) => None,
        });
        explorer = actor::add_monitors(explorer, actors);
    }
    for guarantee in &case.guarantees {
        explorer = explorer.guarantee(*guarantee);
    }
    let explorer = case.ignore.iter().fold(explorer, Explorer::ignore);
    Ok(add_properties(explorer, case))
}

/// Returns how many of the first processes are numbered copies from one declaration, such as
/// `worker-1` and `worker-2`. The result is at least 1. Built-in actors are never grouped.
fn identical_count(processes: &[Process]) -> usize {
    let group = &processes[0].group;
    let is_next = |(at, process): (usize, &Process)| {
        let is_actor = matches!(process.body, Body::Actor { .. });
        !is_actor && process.group == *group && *process.label == *format!("{group}-{}", at + 1)
    };
    let count = processes
        .iter()
        .enumerate()
        .take_while(|found| is_next(*found))
        .count();
    count.max(1)
}

fn process_spec(
    case: &Case,
    process: &Process,
    count: usize,
    actors: &Actors<'_>,
    rewriter: Option<&Arc<dyn Rewriter>>,
) -> Result<ProcessSpec, CaseError> {
    let failed = |message| CaseError {
        process: process.label.clone(),
        message,
    };
    let mut spec = match &process.body {
        Body::Steps(_) => {
            let script = Script::for_process(process, case.database)
                .ok_or_else(|| failed("it has no steps".to_owned()))?;
            let start = script.start_within(&case.bounds);
            script_process(
                script.shared(|| SimHost::default().process_name()),
                start,
                process,
                rewriter.map(|rewriter| (Arc::clone(rewriter), case.database)),
            )
        }
        #[cfg(feature = "actors")]
        Body::Actor { name, params } => match actors(process) {
            Some(spec) => spec.map_err(failed)?,
            None => actor::process(&name.text, &process.label, params)
                .map_err(|error| failed(error.message))?,
        },
        #[cfg(not(feature = "actors"))]
        Body::Actor { name, .. } => actors(process)
            .unwrap_or_else(|| {
                let name = &name.text;
                Err(format!(
                    "the actor `{name}` needs the Cargo feature `actors` of `rowlock-sim`"
                ))
            })
            .map_err(failed)?,
        Body::External(_) => actors(process)
            .unwrap_or_else(|| Err("external programs cannot be run here".to_owned()))
            .map_err(failed)?,
    };
    spec.name = match count {
        1 => process.label.to_string(),
        _ => process.group.to_string(),
    };
    spec.count = count;
    spec.sessions = usize::from(process.sessions);
    spec.isolation = Some(process.isolation);
    spec.skew_micros = process.skew_micros;
    spec.connect = process.connect.as_ref().map(|script| script.text.clone());
    Ok(spec)
}

/// Builds the process for a script. The explorer calls its step function once for each step of the
/// script, so the process's only state between calls is its [`ScriptState`], and with a rewriter
/// the state of its transactions.
fn script_process(
    script: Script,
    start: ScriptState,
    process: &Process,
    rewriting: Option<(Arc<dyn Rewriter>, Dialect)>,
) -> ProcessSpec {
    let is_opaque = script.has_opaque_identifiers();
    let script = Arc::new(script);
    let label = process.label.to_string();
    let mut spec = match rewriting {
        None => ProcessSpec::steps(label, start, move |worker: Worker, mut state| {
            let script = Arc::clone(&script);
            async move {
                let mut sessions: Vec<_> = worker.sessions.into_iter().map(Some).collect();
                let progress = step(&script, &worker.host, &mut sessions, &mut state).await;
                end_round(&worker.host, sessions, progress, state)
            }
        }),
        Some((rewriter, dialect)) => {
            let mut connected = TransactionState::default();
            process
                .connect
                .iter()
                .for_each(|sql| connected.advance(&sql.text, dialect));
            let start = (start, vec![connected; usize::from(process.sessions)]);
            let group = Arc::clone(&process.group);
            ProcessSpec::steps(label, start, move |worker, state| {
                let rewriting = (Arc::clone(&rewriter), Arc::clone(&group));
                rewritten_round(Arc::clone(&script), rewriting, worker, state)
            })
        }
    };
    // The script reopens its lost sessions itself, so the explorer must not.
    spec.reconnects = false;
    if is_opaque {
        spec = spec.with_opaque_identifiers();
    }
    // Whether a script may send invalid SQL depends on the step, and is checked by the caller.
    spec.allow_invalid_sql()
        .declare_steps(process.steps().iter().map(declared_step))
}

fn end_round<L>(
    host: &SimHost,
    sessions: Vec<Option<SimSession>>,
    progress: Result<Progress, EvalError>,
    state: L,
) -> RoundResult<L> {
    let progress = match progress {
        Ok(progress) => progress,
        Err(error) => return RoundResult::Invalid(error),
    };
    for (slot, session) in sessions.into_iter().enumerate() {
        // A session that the step reopened must be available in the next step too.
        if let Some(session) = session
            && !session.is_harness_owned()
        {
            host.keep(slot, session);
        }
    }
    RoundResult::Done(match progress {
        Progress::Again => Control::Again(state),
        Progress::Ended | Progress::Stopped => Control::Done,
    })
}

/// Runs one step of a script, with its statements passed through `rewriter`, which applies a
/// candidate fix. If the fix has wrapped the statements in a transaction, that ends after the last
/// step, or when the script starts over.
async fn rewritten_round(
    script: Arc<Script>,
    (rewriter, group): (Arc<dyn Rewriter>, Arc<str>),
    Worker { host, sessions }: Worker,
    (mut state, transactions): (ScriptState, Vec<TransactionState>),
) -> RoundResult<(ScriptState, Vec<TransactionState>)> {
    let upcoming = |state: &ScriptState| {
        let mut state = state.clone();
        let next = script.next(&mut state, &|| host.now_micros()).ok()?;
        (!matches!(next.action, Action::End | Action::Stop)).then(|| (state.next_step(), next.step))
    };
    let current = upcoming(&state);
    let name = current.as_ref().map_or("".into(), |(_, name)| name.clone());
    let mut sessions: Vec<_> = sessions.into_iter().map(Some).collect();
    for (session, transaction) in sessions.iter_mut().flatten().zip(transactions) {
        session.rewrite_with(&rewriter, Some((group.clone(), name.clone())), transaction);
    }
    let progress = step(&script, &host, &mut sessions, &mut state).await;
    let loop_of = |at: usize| script.program().steps.get(at)?.for_each.as_ref();
    let continues = current
        .zip(upcoming(&state))
        .is_some_and(|((at, _), (next, _))| {
            next >= at || loop_of(at).is_some_and(|each| each.body.contains(&next))
        });
    let mut transactions = vec![TransactionState::default(); sessions.len()];
    for (session, transaction) in sessions.iter_mut().zip(&mut transactions) {
        if let Some(session) = session {
            if !continues {
                session.end_added_transaction().await;
            }
            *transaction = session.transaction_state();
        }
    }
    end_round(&host, sessions, progress, (state, transactions))
}

fn declared_step(step: &Step) -> DeclaredStep {
    let origin = step.origin.as_ref();
    DeclaredStep {
        name: step.name.clone(),
        condition: step.when_text.clone(),
        sql: step.sql().cloned(),
        action: match &step.action {
            StepAction::Client(action) => Some(action.clone()),
            _ => None,
        },
        origin: origin.map(|(file, line)| format!("{}:{line}", file.path)),
        may_wait_forever: step.may_wait_forever,
        closes_session: matches!(step.action, StepAction::Close),
        continues_on_error: step.continue_on_error,
        retried_errors: Vec::from_iter(step.retry.iter().chain(&step.retry_statement).copied()),
        retries_deadlock: step.retry.contains(&ErrorClass::Deadlock)
            || (step.attempts.is_none() && step.retry_statement.contains(&ErrorClass::Deadlock)),
    }
}

/// The result of one step of a script.
enum RoundResult<L> {
    Done(Control<L>),
    /// The scenario file has an error. The program that it describes did not fail.
    Invalid(EvalError),
}

impl<L> StepResult<L> for RoundResult<L> {
    fn control(self) -> Result<Control<L>, Failure> {
        match self {
            RoundResult::Done(control) => Ok(control),
            RoundResult::Invalid(EvalError { message, span }) => {
                Err(Failure::Text { message, span })
            }
        }
    }
}

fn add_properties(mut explorer: Explorer, case: &Case) -> Explorer {
    for property in &case.properties {
        let Test::Sql(sql) = &property.test else {
            continue;
        };
        let name = &*property.name;
        let sql = &*sql.text;
        explorer = match property.when {
            When::Never => explorer.never(name, sql),
            When::Sometimes => explorer.sometimes(name, sql),
            When::AtEnd => explorer.at_end(name, sql),
        };
    }
    let events: Arc<[ActorEvents]> = case.processes.iter().map(ActorEvents::new).collect();
    for monitor in EventMonitor::for_case(case) {
        explorer = explorer.monitor(MonitorAdapter {
            monitor,
            events: Arc::clone(&events),
            processes: case.processes.as_slice().into(),
        });
    }
    explorer
}

/// The events that a scenario declares for a process. A built-in actor or an HTTP server does not
/// emit them itself, so the monitor evaluates them on the results of its statements or on its
/// responses.
struct ActorEvents {
    label: Arc<str>,
    events: Option<Arc<[Event]>>,
    /// The events that apply to its responses, if it is an HTTP server.
    response_events: Option<Arc<[Event]>>,
}

impl ActorEvents {
    fn new(process: &Process) -> ActorEvents {
        ActorEvents {
            label: process.label.clone(),
            events: match process.body {
                Body::Steps(_) | Body::External(_) => None,
                Body::Actor { .. } => Some(Arc::clone(&process.events)),
            },
            response_events: (!process.http_requests().is_empty())
                .then(|| Arc::clone(&process.events)),
        }
    }
}

/// Adapts a scenario's event property to the explorer's monitor interface.
struct MonitorAdapter {
    monitor: EventMonitor,
    events: Arc<[ActorEvents]>,
    processes: Box<[Process]>,
}

impl MonitorAdapter {
    /// Returns whether the process with this index is the one that adds jobs in episodes. It
    /// comes after all processes that the case declares.
    fn is_producer(&self, process: usize) -> bool {
        process >= self.processes.len()
    }

    /// Returns the events of this monitor's property that are triggered by `report`, which is a
    /// line that the program `process` has reported or an HTTP call that it has made.
    fn reported(&self, process: usize, report: &Report) -> Result<Vec<PropertyEvent>, String> {
        let Process { label, events, .. } = &self.processes[process];
        let mut all = events_of_report(events, label, report).map_err(|error| error.to_string())?;
        all.retain(|event| event.property == self.monitor.property());
        Ok(all)
    }

    /// Passes the events that a program's reported line or HTTP call triggers to the monitor. A
    /// call that repeats an earlier idempotency key is ignored.
    fn observe_report(
        &self,
        state: &mut EventState,
        process: usize,
        report: &Report,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let all = match self.reported(process, report) {
            Ok(all) => all,
            Err(error) => return MonitorResult::Violated(error),
        };
        if all.is_empty() || report.key().is_some_and(|key| !state.insert_key(key)) {
            return MonitorResult::Ok;
        }
        all.iter()
            .map(|emitted| self.observe_event(state, process, emitted, db))
            .find(|result| *result != MonitorResult::Ok)
            .unwrap_or(MonitorResult::Ok)
    }

    fn observe_event(
        &self,
        state: &mut EventState,
        process: usize,
        emitted: &PropertyEvent,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        if emitted.property != self.monitor.property() {
            return MonitorResult::Ok;
        }
        let rows: Option<Vec<Row>> = match &emitted.sql {
            None => None,
            Some(sql) => match db.query(sql, &emitted.args) {
                Ok(rows) => Some(rows),
                Err(error) => return MonitorResult::Failed(error),
            },
        };
        let result = self
            .monitor
            .observe(state, process, emitted, rows.as_deref());
        match (convert_result(result), self.monitor.excusable_job(emitted)) {
            (MonitorResult::Ok, Some(job)) => MonitorResult::Handled(job),
            (MonitorResult::Violated(detail), Some(job)) => MonitorResult::Repeated(job, detail),
            (result, _) => result,
        }
    }

    /// Passes the events that an HTTP response causes to the monitor.
    fn observe_response(
        &self,
        state: &mut EventState,
        process: usize,
        row: &[Value],
        db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let server = &self.events[process];
        let events = server.response_events.iter().flat_map(|all| all.iter());
        let own = events.filter(|event| event.property == self.monitor.property());
        own.map(|event| match event.eval_for_response(&server.label, row) {
            Ok(Some(emitted)) => self.observe_event(state, process, &emitted, db),
            Ok(None) => MonitorResult::Ok,
            Err(error) => MonitorResult::Violated(error.to_string()),
        })
        .find(|result| *result != MonitorResult::Ok)
        .unwrap_or(MonitorResult::Ok)
    }

    /// Evaluates this property's events for the response to a step of an actor.
    fn actor_events(
        &self,
        process: usize,
        step: &str,
        response: &Response,
    ) -> Result<Vec<PropertyEvent>, String> {
        let ActorEvents { label, events, .. } = &self.events[process];
        let response = match response {
            Response::Exec(result) => script::ActionResult::Exec(result.clone()),
            Response::Batch(result) => script::ActionResult::Batch(result.clone()),
        };
        let mut all = Vec::new();
        for event in events.iter().flat_map(|events| events.iter()) {
            if event.property == self.monitor.property() {
                let emitted = event.eval_for_actor(label, step, &response);
                all.extend(emitted.map_err(|error| error.to_string())?);
            }
        }
        Ok(all)
    }
}

fn convert_result(result: monitor::MonitorResult) -> MonitorResult {
    match result {
        monitor::MonitorResult::Ok => MonitorResult::Ok,
        monitor::MonitorResult::Happened => MonitorResult::Happened,
        monitor::MonitorResult::Violated(detail) => MonitorResult::Violated(detail),
    }
}

impl Monitor for MonitorAdapter {
    type State = EventState;

    fn name(&self) -> &str {
        self.monitor.name()
    }

    fn initial_state(&self) -> EventState {
        self.monitor.start()
    }

    fn observe(
        &self,
        state: &mut EventState,
        observation: &Observation<'_>,
        db: &mut CommittedState<'_>,
    ) -> MonitorResult {
        let Some(process) = observation.process.map(|process| usize::from(process.0)) else {
            return MonitorResult::Ok;
        };
        match observation.kind {
            ObservationKind::Emitted {
                values: [Value::Text(job)],
                ..
            } if self.is_producer(process) => {
                self.monitor.expect_job(state, job);
                MonitorResult::Ok
            }
            ObservationKind::Emitted { name, values } if name == EVENT_NOTE => {
                match PropertyEvent::from_values(values) {
                    Some(emitted) => self.observe_event(state, process, &emitted, db),
                    None => MonitorResult::Ok,
                }
            }
            ObservationKind::Emitted { name, values } if name == http::Response::STEP => {
                self.observe_response(state, process, values, db)
            }
            ObservationKind::Statement {
                step: Some(step),
                response: Some(response),
                ..
            } if self.events[process].events.is_some() => {
                match self.actor_events(process, step, response) {
                    Err(error) => MonitorResult::Violated(error),
                    Ok(all) => all
                        .iter()
                        .map(|emitted| self.observe_event(state, process, emitted, db))
                        .find(|result| *result != MonitorResult::Ok)
                        .unwrap_or(MonitorResult::Ok),
                }
            }
            ObservationKind::Emitted { name, values } => match Report::from_emitted(name, values) {
                Some(report) => self.observe_report(state, process, &report, db),
                None => MonitorResult::Ok,
            },
            ObservationKind::Finished => convert_result(self.monitor.leave(state, process)),
            ObservationKind::Other if matches!(observation.choice, Choice::Crash(_)) => {
                convert_result(self.monitor.leave(state, process))
            }
            ObservationKind::Statement { .. } | ObservationKind::Other => MonitorResult::Ok,
        }
    }

    fn ignores(&self, observation: &Observation<'_>) -> bool {
        let Some(process) = observation.process.map(|process| usize::from(process.0)) else {
            return true;
        };
        if self.is_producer(process) {
            let is_job = matches!(
                observation.kind,
                ObservationKind::Emitted { name: ENQUEUE, .. }
            );
            return !(is_job && self.monitor.is_per_job());
        }
        match observation.kind {
            ObservationKind::Emitted { name, values } if name == EVENT_NOTE => {
                match PropertyEvent::from_values(values) {
                    Some(emitted) => emitted.property != self.monitor.property(),
                    None => true,
                }
            }
            ObservationKind::Emitted { name, .. } if name == http::Response::STEP => {
                self.events[process].response_events.is_none()
            }
            ObservationKind::Statement {
                step: Some(_),
                response: Some(_),
                ..
            } => self.events[process].events.is_none(),
            ObservationKind::Emitted { name, values } => Report::from_emitted(name, values)
                .is_none_or(|report| {
                    self.reported(process, &report)
                        .is_ok_and(|all| all.is_empty())
                }),
            ObservationKind::Finished => false,
            ObservationKind::Other => !matches!(observation.choice, Choice::Crash(_)),
            ObservationKind::Statement { .. } => true,
        }
    }

    fn contributes(&self, before: &EventState, after: &EventState, last: &EventState) -> bool {
        self.monitor.contributes(before, after, last)
    }

    fn end(&self, state: &EventState) -> MonitorResult {
        convert_result(self.monitor.at_end(state))
    }

    fn checks_end(&self) -> bool {
        self.monitor.when() == When::AtEnd
    }

    fn is_symmetric(&self) -> bool {
        self.monitor.is_symmetric()
    }

    fn must_happen(&self) -> bool {
        self.monitor.when() == When::Sometimes
    }
}
