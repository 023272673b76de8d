//! The programs that run in a round: a process of a scenario, or the statements that a schedule
//! recorded for it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Statement;
use rowlock_model::{Dialect, Isolation, Outcome};

use super::random::Random;
use crate::expr::EvalError;
use crate::harness::StatementResult;
use crate::pinned::{Expected, Selection};
use crate::replay::compare::outcomes_match;
use crate::replay::pinned_source::now_micros;
use crate::replay::server_ids::IdMap;
use crate::replay::session_table::to_outcome;
use crate::replay::signals::{Signals, local_action};
use crate::scenario::Process;
use crate::script::{Action, ActionResult, PropertyEvent, Script, ScriptState};

/// A process that takes part in a round.
#[derive(Clone, Debug)]
pub struct Client {
    pub(super) label: Arc<str>,
    pub(super) isolation: Isolation,
    pub(super) connect: Option<Arc<str>>,
    /// The number of sessions that are open at the start.
    pub(super) sessions: u8,
    pub(super) program: Program,
}

impl Client {
    /// Creates a client that runs the steps of a process, with their conditions, bindings and
    /// retries. Returns `None` if the process is an actor.
    pub fn scripted(process: &Process, dialect: Dialect) -> Option<Client> {
        let script = Script::for_process(process, dialect)?;
        let program = Program::Scripted(Scripted {
            state: script.start(),
            script,
            skew_micros: process.skew_micros,
            is_busy: false,
            is_waiting: false,
            options: VecDeque::new(),
        });
        Some(Client::new(process, program))
    }

    /// Makes the next choice of a scripted client take this option, if it has it.
    pub(super) fn plan_option(&mut self, option: ClientAction) {
        if let Program::Scripted(program) = &mut self.program {
            program.options.push_back(option);
        }
    }

    pub(super) fn new(process: &Process, program: Program) -> Client {
        Client {
            label: process.label.clone(),
            isolation: process.isolation,
            connect: process.connect.as_ref().map(|script| script.text.clone()),
            sessions: process.sessions,
            program,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Program {
    Scripted(Scripted),
    Recorded(Recorded),
}

/// The next thing that a program does.
pub(super) enum Next {
    Send(usize, Statement),
    Close(usize),
    /// The program closes all its sessions and finishes.
    Stop,
    /// The program spends this time without the database.
    Work(Duration),
    /// The program has sent or consumed a signal, or made a choice.
    Local,
    /// The program waits for a result, a signal or its turn.
    Wait,
    Finished,
}

/// The state that the programs of a round share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) ids: IdMap,
    /// The time by which the schedule has advanced the clock.
    pub(super) advanced_micros: i64,
    /// The property events of the program that acted last.
    pub(super) events: Vec<PropertyEvent>,
    /// Whether a result has differed from the recorded one.
    pub(super) has_deviated: bool,
    pub(super) signals: Signals,
    /// The source of the choices that no schedule determines.
    pub(super) random: Random,
}

impl Program {
    /// Returns the next action of the process with index `process`. It uses a session only if
    /// `has_turn` is true.
    pub(super) fn next(
        &mut self,
        process: usize,
        has_turn: bool,
        shared: &mut Shared,
    ) -> Result<Next, EvalError> {
        match self {
            Program::Scripted(program) => program.next(process, has_turn, shared),
            Program::Recorded(program) => program.next(process, has_turn, shared),
        }
    }

    /// Passes the result of a statement to the program.
    pub(super) fn complete(
        &mut self,
        session: usize,
        result: StatementResult,
        shared: &mut Shared,
    ) -> Result<(), EvalError> {
        match self {
            Program::Scripted(program) => program.complete(&to_action_result(result), shared),
            Program::Recorded(program) => program.complete(session, result, shared),
        }
    }

    pub(super) fn is_recorded(&self) -> bool {
        matches!(self, Program::Recorded(_))
    }

    /// Returns whether the program is blocked in a step that may wait forever.
    pub(super) fn is_idle(&self) -> bool {
        let Program::Scripted(program) = self else {
            return false;
        };
        let step = program
            .script
            .program()
            .steps
            .get(program.state.next_step());
        (program.is_busy || program.is_waiting) && step.is_some_and(|step| step.may_wait_forever)
    }

    /// Returns whether only statements that must stay blocked remain.
    pub(super) fn is_blocked_as_recorded(&self) -> bool {
        let Program::Recorded(program) = self else {
            return false;
        };
        let mut in_flight = program.in_flight.iter();
        program.requests.is_empty() && in_flight.all(|request| request.completed_at.is_none())
    }
}

#[derive(Clone, Debug)]
pub(super) struct Scripted {
    script: Script,
    state: ScriptState,
    skew_micros: i64,
    is_busy: bool,
    /// Whether it waits for a signal.
    is_waiting: bool,
    /// The options that its next choices take.
    options: VecDeque<ClientAction>,
}

impl Scripted {
    fn next(
        &mut self,
        process: usize,
        has_turn: bool,
        shared: &mut Shared,
    ) -> Result<Next, EvalError> {
        if self.is_busy {
            return Ok(Next::Wait);
        }
        let skew_micros = self.skew_micros;
        let now = || system_micros() + skew_micros;
        let next = self.script.next(&mut self.state, &now)?;
        let session = usize::from(next.session);
        let (next, result) = match next.action {
            Action::End => return Ok(Next::Finished),
            Action::Send(_) | Action::Local(_) | Action::Close | Action::Stop if !has_turn => {
                return Ok(Next::Wait);
            }
            Action::Stop => return Ok(Next::Stop),
            Action::Send(statement) => {
                self.is_busy = true;
                return Ok(Next::Send(session, statement));
            }
            Action::Local(actions) => {
                self.is_waiting = !shared.signals.try_perform(process, &actions[0]);
                if self.is_waiting {
                    return Ok(Next::Wait);
                }
                let planned = match actions[0] {
                    ClientAction::Choose(_) => self.options.pop_front(),
                    _ => None,
                };
                let planned = actions.iter().position(|a| Some(a) == planned.as_ref());
                let at = planned.unwrap_or_else(|| shared.random.below(actions.len()));
                (Next::Local, ActionResult::Performed(at))
            }
            // The round opens a session when it is first used.
            Action::Connect => (Next::Work(Duration::ZERO), ActionResult::Connected(Ok(()))),
            Action::Sleep(duration) => (Next::Work(duration), ActionResult::Done),
            Action::App(_) => (Next::Work(Duration::ZERO), ActionResult::Done),
            Action::Close => (Next::Close(session), ActionResult::Done),
        };
        self.complete(&result, shared)?;
        Ok(next)
    }

    fn complete(&mut self, result: &ActionResult, shared: &mut Shared) -> Result<(), EvalError> {
        self.is_busy = false;
        let skew_micros = self.skew_micros;
        let now = || system_micros() + skew_micros;
        let events = self.script.complete(&mut self.state, result, &now)?;
        shared.events.extend(events);
        Ok(())
    }
}

/// The requests that a schedule records for one process.
#[derive(Clone, Debug, Default)]
pub(super) struct Recorded {
    pub(super) requests: VecDeque<Request>,
    /// The steps and the state of the process, if the schedule is pinned.
    pub(super) script: Option<(Script, ScriptState)>,
    pub(super) in_flight: Vec<Request>,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) session: usize,
    pub(super) kind: RequestKind,
    pub(super) expected: Expectation,
    /// The index of the event that makes the request.
    pub(super) sent_at: usize,
    /// The index of the event that completes it, if the schedule has one.
    pub(super) completed_at: Option<usize>,
}

#[derive(Clone, Debug)]
pub(super) enum RequestKind {
    Send(Statement),
    Close,
    /// The step with this index in a pinned process.
    Step(usize, Selection),
}

/// The final outcome that a schedule records for a request.
#[derive(Clone, Debug)]
pub(super) enum Expectation {
    Any,
    Outcome(Outcome),
    Pinned(Expected),
    /// The statement never completes.
    Blocked,
}

impl Recorded {
    fn next(
        &mut self,
        process: usize,
        has_turn: bool,
        shared: &mut Shared,
    ) -> Result<Next, EvalError> {
        let Some(request) = self.requests.front() else {
            let is_open = |request: &Request| {
                request.completed_at.is_none() && matches!(request.expected, Expectation::Any)
            };
            return Ok(if self.in_flight.iter().all(is_open) {
                Next::Finished
            } else {
                Next::Wait
            });
        };
        // The tasks of a process can use several sessions at once. A request may depend on any
        // result that precedes it in the schedule.
        let precedes = |other: &Request| {
            other.session == request.session
                || other.completed_at.is_some_and(|at| at < request.sent_at)
        };
        if !has_turn || self.in_flight.iter().any(precedes) {
            return Ok(Next::Wait);
        }
        let request = request.clone();
        let session = request.session;
        let advanced_micros = shared.advanced_micros;
        let now = || now_micros(advanced_micros);
        let action = match (&request.kind, &mut self.script) {
            (RequestKind::Send(statement), _) => match local_action(statement) {
                Some(action) => Action::Local(vec![action]),
                None => Action::Send(statement.clone()),
            },
            (RequestKind::Step(step, selection), Some((script, state))) => {
                script.pinned_action(*step, *selection, state, &now)?
            }
            _ => Action::Close,
        };
        if let Action::Local(actions) = &action
            && !shared.signals.try_perform(process, &actions[0])
        {
            return Ok(Next::Wait);
        }
        self.requests.pop_front();
        let mut statement = match action {
            Action::Send(statement) => statement,
            Action::Close => return Ok(Next::Close(session)),
            _ => {
                if let (RequestKind::Step(step, selection), Some((script, state))) =
                    (&request.kind, &mut self.script)
                {
                    let result = ActionResult::Performed(selection.option);
                    script.complete_pinned(*step, state, &result, &now)?;
                }
                return Ok(Next::Work(Duration::ZERO));
            }
        };
        for argument in &mut statement.args {
            match shared.ids.translate(argument) {
                Ok(translated) => *argument = translated,
                Err(_) => shared.has_deviated |= self.script.is_none(),
            }
        }
        self.in_flight.push(request);
        Ok(Next::Send(session, statement))
    }

    fn complete(
        &mut self,
        session: usize,
        result: StatementResult,
        shared: &mut Shared,
    ) -> Result<(), EvalError> {
        let Some(at) = self.in_flight.iter().position(|r| r.session == session) else {
            return Ok(());
        };
        let request = self.in_flight.remove(at);
        let actual = to_outcome(&result);
        let is_as_recorded = match &request.expected {
            Expectation::Any => true,
            Expectation::Outcome(expected) => outcomes_match(expected, &actual, &mut shared.ids),
            Expectation::Pinned(expected) => expected.accepts(&actual),
            Expectation::Blocked => false,
        };
        shared.has_deviated |= !is_as_recorded;
        if let (RequestKind::Step(step, _), Some((script, state))) =
            (&request.kind, &mut self.script)
        {
            let now = || now_micros(shared.advanced_micros);
            script.complete_pinned(*step, state, &to_action_result(result), &now)?;
        }
        Ok(())
    }
}

fn to_action_result(result: StatementResult) -> ActionResult {
    match result {
        StatementResult::Exec(result) => ActionResult::Exec(result),
        StatementResult::Batch(result) => ActionResult::Batch(result),
    }
}

fn system_micros() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_micros() as i64)
}
