//! Supplies the events of a pinned schedule to a replay, and compares each outcome with its
//! expectation.

use rowlock_model::Outcome;
use rowlock_model::schedule::{Choice, ProcessId, RequestId, SessionId, Statement};

use super::deadlines::{Change, Moment, Pacer, Timeouts};
use super::execute::{Effects, EventSource, Operation, PlannedEvent, StepEnd, format_outcome, ok};
use super::session_table::{InFlight, Response, ResponseKind, SessionConfig, SessionTable, Setup};
use super::signals::Signals;
use super::{FinalQuery, ReplayError, StepVerdict};
use crate::harness;
use crate::pinned::{
    Expected, Pinned, PinnedAction, PinnedEvent, SessionRef, session_label, sessions,
};
use crate::scenario::Case;
use crate::script::{Action, ActionResult, Script, ScriptState};

/// Returns how a session's step ends in an event, or `None` if the session does not run in it.
fn step_end<'a>(
    pinned: &Pinned,
    event: &'a PinnedEvent,
    session: SessionRef,
) -> Option<StepEnd<'a>> {
    let runs = match event.action {
        PinnedAction::Step(process, step) => {
            let step = &pinned.processes[process].steps()[step];
            session
                == SessionRef {
                    process,
                    session: step.session,
                }
        }
        PinnedAction::Continue(of)
        | PinnedAction::Resume(of)
        | PinnedAction::Late(of)
        | PinnedAction::Route(of, _) => of == session,
        _ => false,
    };
    let mut resumed = event.expected.resumed.iter();
    let outcome = if runs {
        &event.expected.own_outcome
    } else {
        &resumed.find(|(of, ..)| *of == session)?.2
    };
    Some(match outcome {
        Expected::Pauses(point) => StepEnd::Pauses(point.as_ref()),
        Expected::Waits(_) => StepEnd::Blocks,
        _ => StepEnd::Finishes,
    })
}

pub(super) struct PinnedSource<'a> {
    pinned: &'a Pinned,
    /// The sessions, in the order of the session table.
    refs: Vec<SessionRef>,
    scripts: Vec<Script>,
    states: Vec<ScriptState>,
    elapsed_micros: i64,
    signals: Signals,
}

impl EventSource for PinnedSource<'_> {
    fn next_event(
        &mut self,
        number: usize,
        sessions: &mut SessionTable<'_>,
    ) -> Result<Option<PlannedEvent>, ReplayError> {
        let events = &self.pinned.events;
        let Some(event) = events.get(number) else {
            return Ok(None);
        };
        let next = events.get(number + 1).map(|next| next.action);
        let first = match (event.expected.resumed.first(), next) {
            (Some(&(session, ..)), _) | (None, Some(PinnedAction::Resume(session))) => {
                Some(self.slot(session))
            }
            _ => None,
        };
        let (choice, operation, shown) = self.plan_event(sessions, number)?;
        let actor = match (choice, &operation) {
            (Choice::Advance(_), _) => String::new(),
            (Choice::Step(id, _) | Choice::LoseConnection(id, ..) | Choice::Crash(id), _) => {
                let process = usize::from(id.0);
                let steps = self.pinned.processes[process].steps();
                let session = shown.as_ref().map_or(0, |sent| steps[sent.index].session);
                self.label(SessionRef { process, session })
            }
            (_, Operation::Session(slot, _)) => self.label(self.refs[*slot]),
            _ => unreachable!("{choice:?} concerns a session"),
        };
        Ok(Some(PlannedEvent {
            token: event.token.clone(),
            choice,
            actor: actor.into(),
            operation,
            shown,
            first,
        }))
    }

    fn step_ends(&self, number: usize, slot: usize, _: &str) -> Vec<StepEnd<'_>> {
        let events = self.pinned.events[number..].iter();
        let ends = events.filter_map(|event| step_end(self.pinned, event, self.refs[slot]));
        ends.collect()
    }

    fn pacer(&self, timeouts: &[Timeouts]) -> Result<Pacer, String> {
        let mut moments = Vec::new();
        for (number, event) in self.pinned.events.iter().enumerate() {
            for &session in &self.refs {
                let change = match (event.action, step_end(self.pinned, event, session)) {
                    (PinnedAction::Deadlock(of), _) if of == session => Change::Checks,
                    (PinnedAction::Expire(of), _) if of == session => Change::Runs,
                    (_, Some(StepEnd::Blocks)) => Change::Waits,
                    (_, Some(StepEnd::Pauses(Some(point)))) => Change::of_pause(point),
                    (_, Some(_)) => Change::Runs,
                    (_, None) => continue,
                };
                moments.push(Moment {
                    event: number,
                    session: self.label(session).into(),
                    timeouts: timeouts[session.process],
                    change,
                });
            }
        }
        Pacer::of_moments(&moments)
    }

    fn verdict(
        &mut self,
        number: usize,
        done: &mut Effects,
        sessions: &mut SessionTable<'_>,
    ) -> Result<StepVerdict, ReplayError> {
        for response in done.own_response.iter().chain(&done.others) {
            self.record_response(response)?;
        }
        let own_outcome = done.own_outcome.clone().unwrap_or_else(ok);
        Ok(self.compare(sessions, number, &own_outcome, &done.others))
    }

    fn finals(&self, sessions: &mut SessionTable<'_>) -> Result<Vec<FinalQuery>, ReplayError> {
        let mut finals = Vec::new();
        for query in &self.pinned.finals {
            let actual = Outcome::from_result(&sessions.query(&query.sql.text)?);
            finals.push(FinalQuery {
                sql: query.sql.text.clone(),
                expected: query.rows.to_string(),
                matches: query.rows.accepts(&actual),
                actual: format_outcome(&actual),
                outcome: actual,
            });
        }
        Ok(finals)
    }
}

impl<'a> PinnedSource<'a> {
    pub(super) fn new(case: &Case, pinned: &'a Pinned) -> PinnedSource<'a> {
        let scripts: Vec<Script> = pinned
            .processes
            .iter()
            .filter_map(|process| Script::for_process(process, case.database))
            .collect();
        PinnedSource {
            pinned,
            refs: sessions(&pinned.processes),
            states: scripts.iter().map(Script::start).collect(),
            scripts,
            elapsed_micros: 0,
            signals: Signals::default(),
        }
    }

    /// Returns the initial state of the schedule.
    pub(super) fn setup<'b>(&self, case: &'b Case) -> Setup<'b> {
        let sessions = self.refs.iter().map(|session| {
            let process = &self.pinned.processes[session.process];
            SessionConfig {
                label: self.label(*session),
                process: session.process,
                isolation: process.isolation,
                connect: process.connect.as_ref().map(|text| text.text.clone()),
            }
        });
        let victims = self.pinned.events.iter().filter_map(|e| match e.action {
            PinnedAction::Deadlock(session) => Some(self.slot(session)),
            _ => None,
        });
        Setup {
            script: case.setup.as_ref().map(|text| &*text.text),
            sessions: sessions.collect(),
            victims: victims.collect(),
            pooler: case.pooler,
            found_rows: case.found_rows,
        }
    }

    fn slot(&self, session: SessionRef) -> usize {
        let found = self.refs.iter().position(|r| *r == session);
        found.unwrap_or(0)
    }

    fn label(&self, session: SessionRef) -> String {
        session_label(&self.pinned.processes, session)
    }

    /// Records a response in its process's local state, for use by the bindings of later steps.
    fn record_response(&mut self, response: &Response) -> Result<(), ReplayError> {
        let process = self.refs[response.slot].process;
        let now = || now_micros(self.elapsed_micros);
        let statement_result = match &response.kind {
            ResponseKind::Completed(harness::StatementResult::Exec(result)) => {
                ActionResult::Exec(result.clone())
            }
            ResponseKind::Completed(harness::StatementResult::Batch(result)) => {
                ActionResult::Batch(result.clone())
            }
            ResponseKind::Paused(_) => return Ok(()),
        };
        let state = &mut self.states[process];
        Ok(self.scripts[process].complete_pinned(
            response.request.index,
            state,
            &statement_result,
            &now,
        )?)
    }

    /// Returns the choice and the operation of an event, and the request that its record shows.
    fn plan_event(
        &mut self,
        sessions: &SessionTable<'_>,
        number: usize,
    ) -> Result<(Choice, Operation, Option<InFlight>), ReplayError> {
        let event = &self.pinned.events[number];
        let on = |session: SessionRef, choice: &dyn Fn(SessionId) -> Choice| {
            let slot = self.slot(session);
            (
                choice(SessionId(slot as u8)),
                Operation::Session(slot, None),
                None,
            )
        };
        // The record of an awaited response names the step that the response belongs to.
        let awaits = |session: SessionRef, choice: &dyn Fn(SessionId) -> Choice| {
            let (choice, operation, _) = on(session, choice);
            let mut early = sessions.early_responses.iter();
            let response = early.find(|response| response.slot == self.slot(session));
            (choice, operation, response.map(|r| r.request.clone()))
        };
        Ok(match event.action {
            PinnedAction::Step(process, step) => {
                let (operation, sent) = self.plan_step(number, process, step)?;
                (
                    Choice::Step(ProcessId(process as u8), RequestId(0)),
                    operation,
                    sent,
                )
            }
            PinnedAction::Lose(process, step, loss) => {
                let (_, sent) = self.plan_step(number, process, step)?;
                let session = self.pinned.processes[process].steps()[step].session;
                let slot = self.slot(SessionRef { process, session });
                let choice = Choice::LoseConnection(ProcessId(process as u8), RequestId(0), loss);
                (choice, Operation::Session(slot, sent.clone()), sent)
            }
            PinnedAction::Observe(observer) => {
                let sql = self.pinned.observers[observer].sql.text.clone();
                let sent = InFlight {
                    step: Some(event.token.clone()),
                    index: 0,
                    statement: Statement::new(sql.clone(), Vec::new()),
                };
                (Choice::Advance(0), Operation::Observe(sql), Some(sent))
            }
            PinnedAction::Advance(by) => {
                let micros = by.as_micros() as i64;
                self.elapsed_micros += micros;
                (Choice::Advance(micros), Operation::Global, None)
            }
            PinnedAction::Crash(process) => (
                Choice::Crash(ProcessId(process as u8)),
                Operation::Global,
                None,
            ),
            PinnedAction::Notice(process) => {
                let session = 0;
                on(SessionRef { process, session }, &Choice::DetectDisconnect)
            }
            PinnedAction::Kill(session) => on(session, &Choice::Kill),
            PinnedAction::Continue(session) => on(session, &Choice::Continue),
            PinnedAction::Route(session, backend) => on(session, &|id| Choice::Route(id, backend)),
            PinnedAction::Late(session) => on(session, &Choice::RunLate),
            PinnedAction::Resume(session) => awaits(session, &Choice::Resume),
            PinnedAction::Deadlock(session) => awaits(session, &Choice::Deadlock),
            PinnedAction::Expire(session) => awaits(session, &Choice::Expire),
        })
    }

    /// Returns the operation for a process's step, and the statement that it sends, if any.
    fn plan_step(
        &mut self,
        number: usize,
        process: usize,
        index: usize,
    ) -> Result<(Operation, Option<InFlight>), ReplayError> {
        let step = &self.pinned.processes[process].steps()[index];
        let session = step.session;
        let slot = self.slot(SessionRef { process, session });
        let now = || now_micros(self.elapsed_micros);
        let selection = self.pinned.events[number].selection;
        let script = &self.scripts[process];
        let state = &mut self.states[process];
        let in_flight = |statement| InFlight {
            step: Some(step.name.clone()),
            index,
            statement,
        };
        let sent = match script.pinned_action(index, selection, state, &now)? {
            Action::Send(statement) => in_flight(statement),
            Action::Close => return Ok((Operation::Close(slot), None)),
            Action::Local(actions) => {
                self.signals.perform(process, &actions[0], number)?;
                let result = ActionResult::Performed(selection.option);
                script.complete_pinned(index, state, &result, &now)?;
                let shown = in_flight(actions[0].to_statement());
                return Ok((Operation::Global, Some(shown)));
            }
            _ => {
                script.complete_pinned(index, state, &ActionResult::Done, &now)?;
                return Ok((Operation::Global, None));
            }
        };
        Ok((Operation::Session(slot, Some(sent.clone())), Some(sent)))
    }

    /// Compares an event with its expectation. Responses that a later token expects are saved for
    /// that token.
    fn compare(
        &self,
        sessions: &mut SessionTable<'_>,
        number: usize,
        own_outcome: &Outcome,
        others: &[Response],
    ) -> StepVerdict {
        let event = &self.pinned.events[number];
        let expected = &event.expected;
        let received: Vec<String> = others.iter().map(|a| self.response_text(a)).collect();
        let mut others: Vec<Option<&Response>> = others.iter().map(Some).collect();
        let mut all_same = expected.own_outcome.accepts(own_outcome);
        let mut other_branch = all_same;
        let mut missing = false;
        for (session, _, outcome) in &expected.resumed {
            let slot = self.slot(*session);
            let received = others
                .iter_mut()
                .find(|other| other.as_ref().is_some_and(|a| a.slot == slot))
                .and_then(Option::take);
            match received {
                Some(response) if outcome.accepts(&response.outcome()) => {}
                Some(_) => {
                    all_same = false;
                    other_branch = false;
                }
                None => {
                    all_same = false;
                    missing = true;
                }
            }
        }
        // The immediately following tokens may consume the responses of waiters.
        let due = self.pinned.events[number + 1..]
            .iter()
            .map_while(|next| match next.action {
                PinnedAction::Resume(s) | PinnedAction::Deadlock(s) | PinnedAction::Expire(s) => {
                    Some(s)
                }
                _ => None,
            });
        let due: Vec<usize> = due.map(|session| self.slot(session)).collect();
        let mut surplus = false;
        for response in others.into_iter().flatten() {
            if due.contains(&response.slot) {
                sessions.early_responses.push_back(response.clone());
            } else {
                surplus = true;
            }
        }
        if all_same && !surplus {
            return StepVerdict::Same;
        }
        let expected_text = self.expected_text(number);
        let actual = self.actual_text(own_outcome, &received);
        if other_branch && missing && surplus {
            StepVerdict::OtherBranch {
                expected: expected_text,
                actual,
            }
        } else {
            StepVerdict::Differs {
                expected: expected_text,
                actual,
            }
        }
    }

    fn expected_text(&self, number: usize) -> String {
        let expected = &self.pinned.events[number].expected;
        let mut text = expected.own_outcome.to_string();
        for (session, step, outcome) in &expected.resumed {
            let label = self.label(*session);
            let step = &self.pinned.processes[session.process].steps()[*step].name;
            text += &format!("; {label}:{step} {outcome}");
        }
        text
    }

    /// Formats the actual outcome in file syntax: the event's own outcome, then those of the
    /// sessions that it unblocked.
    fn actual_text(&self, own_outcome: &Outcome, received: &[String]) -> String {
        let mut parts = vec![format_outcome(own_outcome)];
        parts.extend_from_slice(received);
        parts.join("; ")
    }

    fn response_text(&self, response: &Response) -> String {
        let label = self.label(self.refs[response.slot]);
        let step = response.request.step.as_deref().unwrap_or_default();
        format!("{label}:{step} {}", format_outcome(&response.outcome()))
    }
}

/// Returns the host's clock during a replay. It starts at a fixed timestamp and advances only as
/// the schedule dictates.
pub(super) fn now_micros(elapsed_micros: i64) -> i64 {
    const START_MICROS: i64 = 1_700_000_000_000_000;
    START_MICROS + elapsed_micros
}
