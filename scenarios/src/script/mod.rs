//! Interprets a scripted process as a sans-I/O state machine: it yields the next action and
//! consumes its result.
//!
//! [`ScriptState`] is the complete state of such a process, and can be cloned, compared and hashed.
//! It holds only live values: a step's result is stored only if an expression or binding reads it,
//! and is cleared after its last use. The explorer can therefore restart the process between any
//! two steps, and states that the process cannot distinguish are equal.

mod environment;
mod identifiers;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Statement;
use rowlock_model::verdict::Bounds;
use rowlock_model::{
    BatchResult, DbError, Dialect, QueryResult, TransactionStatus, Value, sql_text,
};

use crate::expr::{Attribute, Environment, EvalError, Expr, Node};
use crate::pinned::Selection;
use crate::scenario::{Body, Event, ForEach, Process, Program, Step, StepAction};
use environment::{ActorEnv, Context, Datum, Env, StepResult};

/// The error class of a step whose client stopped waiting for the result. It is not a server error.
pub const CANCELLED_BY_CLIENT: &str = "cancelled-by-client";

/// A scripted process, ready to run.
#[derive(Clone, Debug)]
pub struct Script {
    label: Label,
    group: Arc<str>,
    dialect: Dialect,
    program: Arc<Program>,
    events: Arc<[Event]>,
    sessions: u8,
}

/// The source of a process's label.
#[derive(Clone, Debug)]
enum Label {
    /// A fixed label.
    Fixed(Arc<str>),
    /// A callback that returns the label of the running process. It is called only when an
    /// expression reads the label.
    Dynamic(fn() -> Arc<str>),
}

impl Label {
    fn get(&self) -> Arc<str> {
        match self {
            Label::Fixed(label) => Arc::clone(label),
            Label::Dynamic(current_label) => current_label(),
        }
    }
}

/// The state of a process between two steps.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ScriptState {
    /// The index of the next step, which may still be skipped by its condition.
    next: u16,
    /// The current round. It stays at 1 if nothing can observe it.
    round: u32,
    /// The zero-based row that the current loop is at.
    row: usize,
    /// The number of failed attempts of the next step. It stays at 1 if they are not limited.
    failures: u32,
    vars: Box<[Datum]>,
    results: Box<[Datum]>,
    sessions: Box<[SessionStatus]>,
    /// The number of times that the client may still abandon a pending statement.
    cancels: u32,
    mode: Mode,
    first_row_uses: Vec<FirstRowUse>,
}

/// The number of steps that a process may skip in a row. A long condition counts as several.
const SKIPPED_MAX: usize = 100_000;

/// A read of a column that ignored all rows but the first, without `first = true`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FirstRowUse {
    /// The step that returned several rows.
    pub step: Arc<str>,
    /// The column.
    pub column: Arc<str>,
}

/// The state of a session, as far as its process knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SessionStatus {
    /// Open, with no transaction started by the process.
    Open,
    /// In a transaction that the process started.
    InTransaction,
    /// Closed or lost. The process reconnects before its next use.
    Disconnected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mode {
    /// The process has yet to read the clock for its first step. See [`Script::start_within`].
    Starting,
    Running,
    /// The process is retrying, and first rolls back its open transactions.
    RollingBack,
    Ended,
    /// The process stopped on an error and closes its sessions.
    Stopped,
}

/// The next action of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextAction {
    /// The name of the step.
    pub step: Arc<str>,
    /// The zero-based index of the session involved, or 0 if there is none.
    pub session: u8,
    /// The action to perform.
    pub action: Action,
    /// Whether the client may stop waiting for the result.
    pub cancel: bool,
}

/// An action that the caller performs on behalf of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Reopens the session.
    Connect,
    /// Sends a statement or a batch, or takes a notification (see [`ClientAction::uses_session`]).
    Send(Statement),
    /// Performs any one of these actions, which use no session.
    Local(Vec<ClientAction>),
    /// Sleeps on the host's clock.
    Sleep(Duration),
    /// Performs application work, which is only a scheduling point.
    App(Arc<str>),
    /// Closes the session.
    Close,
    /// The process has finished. Its sessions stay open and idle.
    End,
    /// The process has finished and closes its sessions.
    Stop,
}

/// The result of performing an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ActionResult {
    /// The result of a single statement.
    Exec(Result<QueryResult, DbError>),
    /// The result of a batch.
    Batch(Result<BatchResult, DbError>),
    /// A sleep, application step or close has completed.
    Done,
    /// The action with this index in an [`Action::Local`] was performed.
    Performed(usize),
    /// The result of reopening the session.
    Connected(Result<(), DbError>),
    /// The client stopped waiting for the result.
    Cancelled,
}

/// An event that a process emits for a property.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PropertyEvent {
    /// The index of the property in its case.
    pub property: usize,
    /// Whether this is an `until` event, which leaves the critical section.
    pub ends: bool,
    /// The value to count the event under, if the property has `per`.
    pub per: Option<Value>,
    /// The property's query for this occurrence, if it has one.
    pub sql: Option<Arc<str>>,
    /// The arguments of the query.
    pub args: Vec<Value>,
}

impl Script {
    /// Creates the script of a process. Returns `None` if the process is an actor.
    pub fn for_process(process: &Process, dialect: Dialect) -> Option<Script> {
        let Body::Steps(program) = &process.body else {
            return None;
        };
        Some(Script {
            label: Label::Fixed(process.label.clone()),
            group: process.group.clone(),
            dialect,
            program: Arc::clone(program),
            events: Arc::clone(&process.events),
            sessions: process.sessions,
        })
    }

    /// Makes the script usable by every process in its group. `current_label` returns the label of
    /// the running process.
    #[must_use]
    pub fn shared(mut self, current_label: fn() -> Arc<str>) -> Script {
        self.label = Label::Dynamic(current_label);
        self
    }

    /// Returns the compiled steps.
    pub fn program(&self) -> &Program {
        &self.program
    }

    /// Returns the initial state, in which all sessions are open.
    pub fn start(&self) -> ScriptState {
        ScriptState {
            next: 0,
            round: 1,
            row: 0,
            failures: 0,
            vars: self.initial_vars(),
            results: self.default_results(),
            sessions: vec![SessionStatus::Open; usize::from(self.sessions)].into(),
            cancels: self.program.cancels,
            mode: Mode::Running,
            first_row_uses: Vec::new(),
        }
    }

    /// Returns the initial state for a search within `bounds`.
    ///
    /// A process reads `now` when its previous action ends, so its first step would always see the start
    /// time. If that step reads a clock that can advance, it is preceded by an action that does nothing.
    pub fn start_within(&self, bounds: &Bounds) -> ScriptState {
        let mut state = self.start();
        if bounds.clock > 0 && self.first_step_reads_clock() {
            state.mode = Mode::Starting;
        }
        state
    }

    fn first_step_reads_clock(&self) -> bool {
        let has_read = Cell::new(false);
        // An error in an expression is reported when the process runs.
        _ = self.next(&mut self.start(), &|| {
            has_read.set(true);
            0
        });
        has_read.get()
    }

    /// Returns the number of the running process in its group, starting at 1. It is derived from
    /// the label, so the explorer sees it as a read of the process's identity.
    fn index(&self) -> i64 {
        let label = self.label.get();
        let suffix = label.strip_prefix(&*self.group);
        let number = suffix.and_then(|suffix| suffix.strip_prefix('-')?.parse().ok());
        number.unwrap_or(1)
    }

    /// Skips steps whose condition is false and returns the next action. `now` reads the host's
    /// clock, and is called only if a binding or expression needs it.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated.
    pub fn next(
        &self,
        state: &mut ScriptState,
        now: &dyn Fn() -> i64,
    ) -> Result<NextAction, EvalError> {
        let context = Context::new(now);
        let next = self.find_next(state, &context);
        context.finish(state);
        next
    }

    fn find_next(
        &self,
        state: &mut ScriptState,
        context: &Context<'_>,
    ) -> Result<NextAction, EvalError> {
        let mut skipped = 0;
        loop {
            match state.mode {
                Mode::Starting => {
                    let action = Action::App("reads its clock".into());
                    return Ok(NextAction::plain("read_clock", 0, action));
                }
                Mode::Ended => return Ok(NextAction::plain("end", 0, Action::End)),
                Mode::Stopped => return Ok(NextAction::plain("stop", 0, Action::Stop)),
                Mode::RollingBack => match self.open_transaction(state) {
                    Some(session) => {
                        let statement = Statement::new("ROLLBACK", Vec::new());
                        return Ok(NextAction::plain(
                            "rollback",
                            session,
                            Action::Send(statement),
                        ));
                    }
                    None => {
                        state.mode = Mode::Running;
                        self.begin_round(state);
                    }
                },
                Mode::Running => {
                    let Some(step) = self.program.steps.get(usize::from(state.next)) else {
                        self.end_of_round(state, context)?;
                        continue;
                    };
                    let env = self.env(state, context, None);
                    let runs = match (&step.for_each, &step.when) {
                        (Some(for_each), _) if state.row >= state.row_count(for_each) => false,
                        (_, Some(when)) if state.failures == 0 => when.holds(&env)?,
                        _ => true,
                    };
                    if runs {
                        return self.action_for(step, state, &env);
                    }
                    skipped += 1 + step.when_text.as_ref().map_or(0, |text| text.len() / 64);
                    if skipped > SKIPPED_MAX {
                        return Err(EvalError {
                            message:
                                "the process repeats without running any step, because all are \
                                 skipped; check their `when` conditions, or end the loop with \
                                 `until`"
                                    .to_owned(),
                            span: step.span.clone(),
                        });
                    }
                    self.advance(state);
                }
            }
        }
    }

    /// Records the result of the [`NextAction`] returned by [`next`](Self::next), and returns the
    /// property events that it triggers.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated.
    pub fn complete(
        &self,
        state: &mut ScriptState,
        action_result: &ActionResult,
        now: &dyn Fn() -> i64,
    ) -> Result<Vec<PropertyEvent>, EvalError> {
        let context = Context::new(now);
        let events = match state.mode {
            Mode::Starting => {
                state.mode = Mode::Running;
                Ok(Vec::new())
            }
            Mode::Ended | Mode::Stopped => Ok(Vec::new()),
            Mode::RollingBack => {
                let result = StepResult::new(action_result);
                if let Some(session) = self.open_transaction(state) {
                    state.sessions[usize::from(session)] = if result.is_connection_lost() {
                        SessionStatus::Disconnected
                    } else {
                        SessionStatus::Open
                    };
                }
                self.emit_events("rollback", &result, state, &context)
            }
            Mode::Running => self.step_done(state, action_result, &context),
        };
        context.finish(state);
        events
    }

    fn step_done(
        &self,
        state: &mut ScriptState,
        action_result: &ActionResult,
        context: &Context<'_>,
    ) -> Result<Vec<PropertyEvent>, EvalError> {
        let index = usize::from(state.next);
        let step = &self.program.steps[index];
        let result = &result_of(step, action_result);
        let status = &mut state.sessions[usize::from(step.session)];
        if let ActionResult::Connected(connected) = action_result {
            if connected.is_ok() {
                *status = SessionStatus::Open;
                return Ok(Vec::new());
            }
        } else if matches!(step.action, StepAction::Close) || result.is_connection_lost() {
            *status = SessionStatus::Disconnected;
        } else {
            *status = status_after(result, *status, step);
        }
        state.cancels -= u32::from(result.cancelled);
        self.store_results(state, index, result)?;
        self.assign_variables(step, state, result, context)?;
        let emitted = self.emit_events(&step.name, result, state, context)?;
        let has_attempts = step.attempts.is_none_or(|limit| state.failures + 1 < limit);
        match result.error {
            Some(error) if step.retry_statement.contains(&error.class) && has_attempts => {
                // Without a limit, counting would make every attempt a new state.
                state.failures = step.attempts.map_or(1, |_| state.failures + 1);
            }
            Some(error) if step.retry.contains(&error.class) => {
                state.mode = if self.may_begin_round(state) {
                    Mode::RollingBack
                } else {
                    Mode::Stopped
                };
                self.clear_dead_state(state);
            }
            Some(_) if !step.continue_on_error => {
                state.mode = Mode::Stopped;
                self.clear_dead_state(state);
            }
            _ => self.advance(state),
        }
        Ok(emitted)
    }

    /// Returns the action of step `index` in a pinned schedule, with only the selected option of a
    /// choice. Conditions are not evaluated, and sessions are assumed to be open.
    ///
    /// # Errors
    /// Fails if the step is part of a loop that does not have the selected row.
    pub(crate) fn pinned_action(
        &self,
        index: usize,
        selection: Selection,
        state: &mut ScriptState,
        now: &dyn Fn() -> i64,
    ) -> Result<Action, EvalError> {
        let step = &self.program.steps[index];
        if let Some(for_each) = &step.for_each
            && selection.row >= state.row_count(for_each)
        {
            return Err(EvalError {
                message: format!(
                    "the schedule runs `{}` for row {}, but `{}` returned no such row",
                    step.name,
                    selection.row + 1,
                    self.program.steps[for_each.source].name
                ),
                span: step.span.clone(),
            });
        }
        state.next = index as u16;
        state.row = selection.row;
        let context = Context::new(now);
        let env = self.env(state, &context, None);
        Ok(match self.action_for(step, state, &env)?.action {
            Action::Local(actions) => Action::Local(vec![actions[selection.option].clone()]),
            action => action,
        })
    }

    /// Records the result of a step in a pinned schedule. No results are cleared.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated.
    pub(crate) fn complete_pinned(
        &self,
        index: usize,
        state: &mut ScriptState,
        action_result: &ActionResult,
        now: &dyn Fn() -> i64,
    ) -> Result<(), EvalError> {
        let step = &self.program.steps[index];
        let result = result_of(step, action_result);
        self.store_results(state, index, &result)?;
        self.assign_variables(step, state, &result, &Context::new(now))
    }

    /// Performs a step's variable assignments if it succeeded.
    fn assign_variables(
        &self,
        step: &Step,
        state: &mut ScriptState,
        result: &StepResult<'_>,
        context: &Context<'_>,
    ) -> Result<(), EvalError> {
        if result.error.is_some() {
            return Ok(());
        }
        for (slot, expr) in &step.set {
            let env = self.env(state, context, Some((&step.name, result)));
            let datum = match &expr.node {
                Node::Literal(value) => Datum::constant(value),
                Node::Name(name) => Datum::new(expr.value(&env)?, env.type_name(name)),
                _ => Datum::new(expr.value(&env)?, None),
            };
            state.vars[*slot] = datum;
        }
        Ok(())
    }

    /// Stores the attributes of a step's result that are read later.
    ///
    /// # Errors
    /// Fails if a column that is read is missing from the result.
    fn store_results(
        &self,
        state: &mut ScriptState,
        index: usize,
        result: &StepResult<'_>,
    ) -> Result<(), EvalError> {
        let step = &self.program.steps[index];
        let layout = &self.program.layout;
        for (slot, (source, attribute)) in layout.results.iter().enumerate() {
            if *source != index {
                continue;
            }
            result
                .check(attribute, &step.name)
                .map_err(|message| EvalError {
                    message,
                    span: layout.result_spans[slot].clone(),
                })?;
            let mut datum = match attribute {
                // A loop needs the column of every row.
                Attribute::Column(column) if self.program.is_iterated(index) => {
                    result.attribute(&Attribute::List(Arc::clone(column)), "")
                }
                _ => result.attribute(attribute, ""),
            };
            datum.ignores_rows =
                matches!(attribute, Attribute::Column(_)) && result.row_count() > 1 && !step.first;
            state.results[slot] = datum;
        }
        Ok(())
    }

    /// Advances to the next step, or to the next row of a loop, and clears the results that no
    /// later step reads.
    fn advance(&self, state: &mut ScriptState) {
        let loop_at = |index: usize| self.program.steps.get(index)?.for_each.as_ref();
        let mut next = usize::from(state.next) + 1;
        if let Some(for_each) = loop_at(next - 1).filter(|l| l.body.end == next) {
            state.row += 1;
            if state.row < state.row_count(for_each) {
                next = for_each.body.start;
            } else {
                state.row = 0;
            }
        }
        state.next = next as u16;
        state.failures = 0;
        // In a loop, the steps from its start can still read the results of the steps before it.
        let start = loop_at(next).map_or(next, |for_each| for_each.body.start);
        for (slot, (source, attribute)) in self.program.layout.results.iter().enumerate() {
            let first_reader = if *source < start { start } else { next };
            if *source >= next || self.program.last_use[slot] < first_reader {
                state.results[slot] = Datum::default_for(attribute);
            }
        }
    }

    fn end_of_round(
        &self,
        state: &mut ScriptState,
        context: &Context<'_>,
    ) -> Result<(), EvalError> {
        let until = match &self.program.until {
            Some(until) => until.holds(&self.env(state, context, None))?,
            None => false,
        };
        if self.program.repeat && !until && self.may_begin_round(state) {
            self.begin_round(state);
        } else {
            state.mode = Mode::Ended;
            self.clear_dead_state(state);
        }
        Ok(())
    }

    fn may_begin_round(&self, state: &ScriptState) -> bool {
        self.program.rounds == 0 || state.round < self.program.rounds
    }

    fn begin_round(&self, state: &mut ScriptState) {
        state.next = 0;
        state.results = self.default_results();
        if self.program.rounds != 0 || self.program.reads_round {
            state.round += 1;
        }
    }

    /// Clears dead state. A finished process keeps nothing, and a retrying process keeps only its
    /// variables and sessions.
    fn clear_dead_state(&self, state: &mut ScriptState) {
        state.next = 0;
        state.row = 0;
        state.failures = 0;
        state.results = self.default_results();
        if matches!(state.mode, Mode::Ended | Mode::Stopped) {
            state.round = 1;
            state.cancels = 0;
            state.vars = self.initial_vars();
        }
    }

    fn initial_vars(&self) -> Box<[Datum]> {
        self.program.vars.iter().map(Datum::constant).collect()
    }

    fn default_results(&self) -> Box<[Datum]> {
        let slots = self.program.layout.results.iter();
        slots
            .map(|(_, attribute)| Datum::default_for(attribute))
            .collect()
    }

    fn open_transaction(&self, state: &ScriptState) -> Option<u8> {
        let statuses = (0..self.sessions).zip(state.sessions.iter());
        let mut open = statuses.filter(|(_, status)| **status == SessionStatus::InTransaction);
        open.next().map(|(session, _)| session)
    }

    fn action_for(
        &self,
        step: &Step,
        state: &ScriptState,
        env: &Env<'_>,
    ) -> Result<NextAction, EvalError> {
        let sends = match &step.action {
            StepAction::Client(action) => action.uses_session(),
            action => matches!(action, StepAction::Sql(_) | StepAction::Batch(_)),
        };
        let disconnected = state.sessions[usize::from(step.session)] == SessionStatus::Disconnected;
        let action = match &step.action {
            _ if sends && disconnected => Action::Connect,
            StepAction::Sql(bound) => Action::Send(bound.render(env)?),
            StepAction::Batch(text) => Action::Send(Statement::batch(text.text.clone())),
            StepAction::Sleep(duration) => Action::Sleep(*duration),
            StepAction::App(text) => Action::App(text.clone()),
            StepAction::Close => Action::Close,
            StepAction::Client(action) if sends => Action::Send(action.to_statement()),
            StepAction::Client(action) => Action::Local(vec![action.clone()]),
            StepAction::Choose(options) => {
                let choose = |option: &Value| ClientAction::Choose(option.to_string().into());
                Action::Local(options.iter().map(choose).collect())
            }
        };
        Ok(NextAction {
            step: step.name.clone(),
            session: step.session,
            cancel: step.cancel && state.cancels > 0 && matches!(action, Action::Send(_)),
            action,
        })
    }

    /// Returns the property events that a completed step triggers.
    fn emit_events(
        &self,
        step: &str,
        result: &StepResult<'_>,
        state: &ScriptState,
        context: &Context<'_>,
    ) -> Result<Vec<PropertyEvent>, EvalError> {
        let env = self.env(state, context, Some((step, result)));
        let applies = |event: &&Event| {
            event.steps.is_empty() || event.steps.iter().any(|name| **name == *step)
        };
        let mut emitted = Vec::new();
        for event in self.events.iter().filter(applies) {
            if event.condition.holds(&env)? {
                emitted.push(event.instantiate(&env)?);
            }
        }
        Ok(emitted)
    }

    fn env<'a>(
        &'a self,
        state: &'a ScriptState,
        context: &'a Context<'a>,
        done: Option<(&'a str, &'a StepResult<'a>)>,
    ) -> Env<'a> {
        Env {
            script: self,
            state,
            context,
            done,
        }
    }
}

impl Event {
    fn instantiate(&self, env: &dyn Environment) -> Result<PropertyEvent, EvalError> {
        let query = self.query.as_ref().map(|query| query.render(env));
        let (sql, args) = query.transpose()?.map(|q| (q.sql, q.args)).unzip();
        Ok(PropertyEvent {
            property: self.property,
            ends: self.ends,
            per: self
                .per
                .as_ref()
                .map(|per: &Expr| per.value(env))
                .transpose()?,
            sql,
            args: args.unwrap_or_default(),
        })
    }

    /// Evaluates this event after a step of a Rust actor, whose results are not stored.
    ///
    /// # Errors
    /// Fails if an expression cannot be evaluated.
    pub fn eval_for_actor(
        &self,
        process: &str,
        step: &str,
        action_result: &ActionResult,
    ) -> Result<Option<PropertyEvent>, EvalError> {
        let applies = self.steps.is_empty() || self.steps.iter().any(|name| **name == *step);
        let result = StepResult::new(action_result);
        let env = ActorEnv {
            process,
            step,
            result: &result,
        };
        if !applies || !self.condition.holds(&env)? {
            return Ok(None);
        }
        self.instantiate(&env).map(Some)
    }
}

impl NextAction {
    fn plain(step: &str, session: u8, action: Action) -> NextAction {
        NextAction {
            step: step.into(),
            session,
            action,
            cancel: false,
        }
    }
}

impl ScriptState {
    /// Returns whether the process has finished, normally or on an error.
    pub fn has_ended(&self) -> bool {
        matches!(self.mode, Mode::Ended | Mode::Stopped)
    }

    /// Returns the index of the next step, which may still be skipped by its condition.
    pub fn next_step(&self) -> usize {
        usize::from(self.next)
    }

    /// Returns and forgets the reads of first rows since the last call.
    pub fn take_first_row_uses(&mut self) -> Vec<FirstRowUse> {
        std::mem::take(&mut self.first_row_uses)
    }

    fn row_count(&self, for_each: &ForEach) -> usize {
        let rows = self.results[for_each.rows_slot].value.as_int();
        rows.map_or(0, |rows| rows as usize)
    }
}

/// Infers the session state after a step from the transaction status or command tag. After an
/// error, the transaction remains open until it is rolled back.
fn status_after(result: &StepResult<'_>, before: SessionStatus, step: &Step) -> SessionStatus {
    match (result.status, result.query_result.map(|r| &*r.tag)) {
        (Some(TransactionStatus::Idle), _) => SessionStatus::Open,
        (Some(_), _) => SessionStatus::InTransaction,
        (None, Some("BEGIN" | "START TRANSACTION")) => SessionStatus::InTransaction,
        (None, Some("COMMIT" | "ROLLBACK" | "END")) if ends_transaction(step) => {
            SessionStatus::Open
        }
        _ => before,
    }
}

/// Returns the result of a step, including the option that it took.
fn result_of<'a>(step: &'a Step, action_result: &'a ActionResult) -> StepResult<'a> {
    let mut result = StepResult::new(action_result);
    if let (StepAction::Choose(options), ActionResult::Performed(at)) =
        (&step.action, action_result)
    {
        result.option = options.get(*at);
    }
    result
}

/// Returns whether a statement tagged `COMMIT` or `ROLLBACK` leaves no transaction open. This is
/// false for `ROLLBACK TO` a savepoint and for `AND CHAIN`.
fn ends_transaction(step: &Step) -> bool {
    let StepAction::Sql(bound) = &step.action else {
        return false;
    };
    // The dialect is not known here, so a word counts only if it is outside the comments of each.
    let text = bound.sql.to_ascii_uppercase();
    let continues = |dialect| {
        let words: Vec<&str> = sql_text::words(&text, dialect).collect();
        words.contains(&"TO") || words.windows(2).any(|pair| pair == ["AND", "CHAIN"])
    };
    !(continues(Dialect::Postgres) && continues(Dialect::MySql))
}
