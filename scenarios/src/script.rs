//! Interprets a scripted process as a sans-I/O state machine: it yields the next action and
//! consumes its result.
//!
//! [`ScriptState`] is the complete state of such a process, and can be cloned, compared and hashed.
//! It holds only live values: a step's result is stored only if an expression or binding reads it,
//! and is cleared after its last use. The explorer can therefore restart the process between any
//! two steps, and states that the process cannot distinguish are equal.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::schedule::Statement;
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, QueryResult, TransactionStatus, Value,
};

use crate::binding::BoundStatement;
use crate::expr::{Attribute, Environment, EvalError, Expr, Name};
use crate::scenario::{Body, Event, Process, Program, Step, StepAction};

/// The error class of a step whose client stopped waiting for the result. It is not a server error.
pub const CANCELLED_BY_CLIENT: &str = "cancelled-by-client";

/// A scripted process, ready to run.
#[derive(Clone, Debug)]
pub struct Script {
    label: Label,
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
    vars: Box<[Value]>,
    results: Box<[Value]>,
    sessions: Box<[SessionStatus]>,
    /// The number of times that the client may still abandon a pending statement.
    cancels: u32,
    mode: Mode,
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
    /// Sends a statement or a batch.
    Send(Statement),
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
    /// The arguments of the property's query.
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
            vars: self.program.vars.clone().into(),
            results: self.default_results(),
            sessions: vec![SessionStatus::Open; usize::from(self.sessions)].into(),
            cancels: self.program.cancels,
            mode: Mode::Running,
        }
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
        loop {
            match state.mode {
                Mode::Ended => return Ok(NextAction::plain("end", 0, Action::End)),
                Mode::Stopped => return Ok(NextAction::plain("stop", 0, Action::Stop)),
                Mode::RollingBack => match self.open_transaction(state) {
                    Some(session) => {
                        let statement = Statement {
                            sql: "ROLLBACK".into(),
                            args: Vec::new(),
                            batch: false,
                        };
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
                        self.end_of_round(state, now)?;
                        continue;
                    };
                    let env = self.env(state, now, None);
                    if let Some(when) = &step.when
                        && !when.holds(&env)?
                    {
                        self.advance(state);
                        continue;
                    }
                    return Ok(self.action_for(step, state, &env));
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
        let result = StepResult::new(action_result);
        match state.mode {
            Mode::Ended | Mode::Stopped => Ok(Vec::new()),
            Mode::RollingBack => {
                if let Some(session) = self.open_transaction(state) {
                    state.sessions[usize::from(session)] = match result.is_connection_lost() {
                        true => SessionStatus::Disconnected,
                        false => SessionStatus::Open,
                    };
                }
                self.emit_events("rollback", &result, state, now)
            }
            Mode::Running => self.step_done(state, action_result, &result, now),
        }
    }

    fn step_done(
        &self,
        state: &mut ScriptState,
        action_result: &ActionResult,
        result: &StepResult<'_>,
        now: &dyn Fn() -> i64,
    ) -> Result<Vec<PropertyEvent>, EvalError> {
        let index = usize::from(state.next);
        let step = &self.program.steps[index];
        let status = &mut state.sessions[usize::from(step.session)];
        if let ActionResult::Connected(connected) = action_result {
            if connected.is_ok() {
                *status = SessionStatus::Open;
                return Ok(Vec::new());
            }
        } else if matches!(step.action, StepAction::Close) || result.is_connection_lost() {
            *status = SessionStatus::Disconnected;
        } else {
            *status = result.status_after(*status, step);
        }
        state.cancels -= u32::from(result.cancelled);
        self.store_results(state, index, result)?;
        self.assign_variables(step, state, result, now)?;
        let emitted = self.emit_events(&step.name, result, state, now)?;
        match result.error {
            Some(error) if step.retry.contains(&error.class) => {
                state.mode = match self.may_begin_round(state) {
                    true => Mode::RollingBack,
                    false => Mode::Stopped,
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

    /// Returns the action of step `index` in a pinned schedule. Conditions are not evaluated, and
    /// sessions are assumed to be open.
    pub(crate) fn pinned_action(
        &self,
        index: usize,
        state: &ScriptState,
        now: &dyn Fn() -> i64,
    ) -> Action {
        let env = self.env(state, now, None);
        self.action_for(&self.program.steps[index], state, &env)
            .action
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
        let result = StepResult::new(action_result);
        let step = &self.program.steps[index];
        self.store_results(state, index, &result)?;
        self.assign_variables(step, state, &result, now)
    }

    /// Performs a step's variable assignments if it succeeded.
    fn assign_variables(
        &self,
        step: &Step,
        state: &mut ScriptState,
        result: &StepResult<'_>,
        now: &dyn Fn() -> i64,
    ) -> Result<(), EvalError> {
        if result.error.is_some() {
            return Ok(());
        }
        for (slot, expr) in &step.set {
            let value = expr.value(&self.env(state, now, Some((step, result))))?;
            state.vars[*slot] = value;
        }
        Ok(())
    }

    /// Stores the attributes of a step's result that are read later.
    ///
    /// # Errors
    /// Fails if a column that is read is missing from the result. Substituting null would turn
    /// later steps into no-ops and make every property hold vacuously.
    fn store_results(
        &self,
        state: &mut ScriptState,
        index: usize,
        result: &StepResult<'_>,
    ) -> Result<(), EvalError> {
        for (slot, (step, attribute)) in self.program.layout.results.iter().enumerate() {
            if *step == index {
                if let (Attribute::Column(column), Some(query_result)) =
                    (attribute, result.query_result)
                {
                    check_column(&self.program.steps[index], query_result, column)?;
                }
                state.results[slot] = result.attribute(attribute, "");
            }
        }
        Ok(())
    }

    /// Advances to the next step and clears the results that no later step reads.
    fn advance(&self, state: &mut ScriptState) {
        state.next += 1;
        let slots = self.program.layout.results.iter();
        for (slot, (_, attribute)) in slots.enumerate() {
            if self.program.last_use[slot] < usize::from(state.next) {
                state.results[slot] = default_value(attribute);
            }
        }
    }

    fn end_of_round(
        &self,
        state: &mut ScriptState,
        now: &dyn Fn() -> i64,
    ) -> Result<(), EvalError> {
        let until = match &self.program.until {
            Some(until) => until.holds(&self.env(state, now, None))?,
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
        state.results = self.default_results();
        if matches!(state.mode, Mode::Ended | Mode::Stopped) {
            state.round = 1;
            state.cancels = 0;
            state.vars = self.program.vars.clone().into();
        }
    }

    fn default_results(&self) -> Box<[Value]> {
        let slots = self.program.layout.results.iter();
        slots
            .map(|(_, attribute)| default_value(attribute))
            .collect()
    }

    fn open_transaction(&self, state: &ScriptState) -> Option<u8> {
        let statuses = (0..self.sessions).zip(state.sessions.iter());
        let mut open = statuses.filter(|(_, status)| **status == SessionStatus::InTransaction);
        open.next().map(|(session, _)| session)
    }

    fn action_for(&self, step: &Step, state: &ScriptState, env: &Env<'_>) -> NextAction {
        let sends = matches!(step.action, StepAction::Sql(_) | StepAction::Batch(_));
        let disconnected = state.sessions[usize::from(step.session)] == SessionStatus::Disconnected;
        let action = match &step.action {
            _ if sends && disconnected => Action::Connect,
            StepAction::Sql(bound) => Action::Send(Statement {
                sql: bound.sql.clone(),
                args: bound.args.iter().map(|name| env.value(name)).collect(),
                batch: false,
            }),
            StepAction::Batch(text) => Action::Send(Statement {
                sql: text.text.clone(),
                args: Vec::new(),
                batch: true,
            }),
            StepAction::Sleep(duration) => Action::Sleep(*duration),
            StepAction::App(text) => Action::App(text.clone()),
            StepAction::Close => Action::Close,
        };
        NextAction {
            step: step.name.clone(),
            session: step.session,
            cancel: step.cancel && state.cancels > 0 && matches!(action, Action::Send(_)),
            action,
        }
    }

    /// Returns the property events that a completed step triggers.
    fn emit_events(
        &self,
        step: &str,
        result: &StepResult<'_>,
        state: &ScriptState,
        now: &dyn Fn() -> i64,
    ) -> Result<Vec<PropertyEvent>, EvalError> {
        let mut env = self.env(state, now, None);
        env.done = Some((step, result));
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
        now: &'a dyn Fn() -> i64,
        done: Option<(&'a Step, &'a StepResult<'a>)>,
    ) -> Env<'a> {
        Env {
            label: &self.label,
            dialect: self.dialect,
            state,
            now,
            done: done.map(|(step, result)| (&*step.name, result)),
        }
    }
}

impl Event {
    fn instantiate(&self, env: &dyn Environment) -> Result<PropertyEvent, EvalError> {
        Ok(PropertyEvent {
            property: self.property,
            ends: self.ends,
            per: self
                .per
                .as_ref()
                .map(|per: &Expr| per.value(env))
                .transpose()?,
            args: self.args.iter().map(|name| env.value(name)).collect(),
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
}

/// A step's result, as seen by expressions.
struct StepResult<'a> {
    query_result: Option<&'a QueryResult>,
    status: Option<TransactionStatus>,
    error: Option<&'a DbError>,
    cancelled: bool,
}

impl StepResult<'_> {
    fn new(action_result: &ActionResult) -> StepResult<'_> {
        let mut result = StepResult {
            query_result: None,
            status: None,
            error: None,
            cancelled: false,
        };
        match action_result {
            ActionResult::Exec(Ok(query_result)) => result.query_result = Some(query_result),
            ActionResult::Batch(Ok(batch)) => {
                result.query_result = batch.replies.last();
                result.error = batch.error.as_ref();
                result.status = Some(batch.status);
            }
            ActionResult::Exec(Err(error))
            | ActionResult::Batch(Err(error))
            | ActionResult::Connected(Err(error)) => result.error = Some(error),
            ActionResult::Done | ActionResult::Connected(Ok(())) => {}
            ActionResult::Cancelled => result.cancelled = true,
        }
        result
    }

    fn is_connection_lost(&self) -> bool {
        self.error
            .is_some_and(|error| error.class == ErrorClass::ConnectionLost)
    }

    /// Infers the session state after the step from the transaction status or command tag. After an
    /// error, the transaction remains open until it is rolled back.
    fn status_after(&self, before: SessionStatus, step: &Step) -> SessionStatus {
        match (self.status, self.query_result.map(|result| &*result.tag)) {
            (Some(TransactionStatus::Idle), _) => SessionStatus::Open,
            (Some(_), _) => SessionStatus::InTransaction,
            (None, Some("BEGIN" | "START TRANSACTION")) => SessionStatus::InTransaction,
            (None, Some("COMMIT" | "ROLLBACK" | "END")) if ends_transaction(step) => {
                SessionStatus::Open
            }
            _ => before,
        }
    }

    fn attribute(&self, attribute: &Attribute, step: &str) -> Value {
        match attribute {
            Attribute::Rows => {
                let rows = self.query_result.map_or(0, |result| result.rows.len());
                Value::Int(rows as i64)
            }
            Attribute::Affected => {
                let affected = self.query_result.map_or(0, |result| result.affected);
                Value::Int(i64::try_from(affected).unwrap_or(i64::MAX))
            }
            Attribute::Error => self
                .error
                .map_or("".into(), |error| Value::Text(error.code.clone())),
            Attribute::Class => match self.error {
                Some(error) => error.class.name().into(),
                None if self.cancelled => CANCELLED_BY_CLIENT.into(),
                None => "".into(),
            },
            Attribute::Ran => true.into(),
            Attribute::Name => step.into(),
            Attribute::Column(column) => {
                let value = self.query_result.and_then(|result| result.first(column));
                value.cloned().unwrap_or(Value::Null)
            }
        }
    }
}

/// Returns an error if a step's result lacks `column`.
fn check_column(step: &Step, result: &QueryResult, column: &str) -> Result<(), EvalError> {
    // A live server omits the column names of an empty result. If rows were affected but none were
    // returned, however, the statement never returns any.
    let returns_nothing = result.columns.is_empty();
    let unknown = returns_nothing && result.affected == 0;
    if unknown
        || result
            .columns
            .iter()
            .any(|available| *available.name == *column)
    {
        return Ok(());
    }
    let (StepAction::Sql(BoundStatement { text, .. }) | StepAction::Batch(text)) = &step.action
    else {
        return Ok(());
    };
    let available: Vec<String> = result
        .columns
        .iter()
        .map(|available| format!("`{}`", available.name))
        .collect();
    let instead = match returns_nothing {
        true => "no columns because it has no RETURNING clause".to_owned(),
        false => format!("only {}", available.join(", ")),
    };
    Err(EvalError {
        message: format!(
            "`{}.{column}` is read, but the step returns {instead}",
            step.name
        ),
        span: text.span.clone(),
    })
}

/// Returns whether a statement tagged `COMMIT` or `ROLLBACK` leaves no transaction open. This is
/// false for `ROLLBACK TO` a savepoint and for `AND CHAIN`.
fn ends_transaction(step: &Step) -> bool {
    let StepAction::Sql(bound) = &step.action else {
        return false;
    };
    let text = bound.sql.to_ascii_uppercase();
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let chains = words.windows(2).any(|pair| pair == ["AND", "CHAIN"]);
    !chains && !words.contains(&"TO")
}

/// Returns the value of an attribute for a step that has not run.
fn default_value(attribute: &Attribute) -> Value {
    match attribute {
        Attribute::Rows | Attribute::Affected => Value::Int(0),
        Attribute::Error | Attribute::Class | Attribute::Name => "".into(),
        Attribute::Ran => false.into(),
        Attribute::Column(_) => Value::Null,
    }
}

struct Env<'a> {
    label: &'a Label,
    dialect: Dialect,
    state: &'a ScriptState,
    now: &'a dyn Fn() -> i64,
    done: Option<(&'a str, &'a StepResult<'a>)>,
}

impl Environment for Env<'_> {
    fn value(&self, name: &Name) -> Value {
        match name {
            Name::Process => Value::Text(self.label.get()),
            Name::Round => Value::Int(i64::from(self.state.round)),
            Name::Now => clock_value((self.now)(), self.dialect),
            Name::Var(slot) => self.state.vars[*slot].clone(),
            Name::Result(slot) => self.state.results[*slot].clone(),
            Name::CurrentStep(attribute) => self.done.map_or(Value::Null, |(step, result)| {
                result.attribute(attribute, step)
            }),
        }
    }
}

struct ActorEnv<'a> {
    process: &'a str,
    step: &'a str,
    result: &'a StepResult<'a>,
}

impl Environment for ActorEnv<'_> {
    fn value(&self, name: &Name) -> Value {
        match name {
            Name::Process => self.process.into(),
            Name::CurrentStep(attribute) => self.result.attribute(attribute, self.step),
            // The event compiler never produces these names for an actor.
            Name::Round | Name::Now | Name::Var(_) | Name::Result(_) => Value::Null,
        }
    }
}

/// Converts the host's clock to the database's timestamp type: `timestamptz` on PostgreSQL,
/// `datetime` in UTC on MySQL and MariaDB, and text on SQLite.
fn clock_value(micros: i64, dialect: Dialect) -> Value {
    match dialect {
        Dialect::Postgres => Value::TimestampTz(micros),
        Dialect::MySql | Dialect::MariaDb => Value::Timestamp(micros),
        Dialect::Sqlite => Value::Timestamp(micros).to_string().into(),
    }
}
