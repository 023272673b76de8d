//! Executes a pinned schedule event by event, and compares each outcome with its expectation.

use std::collections::VecDeque;
use std::sync::Arc;

use rowlock_model::Outcome;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::{Choice, ProcessId, RequestId, SessionId, Statement};

use super::execute::{
    Operation, StepEnd, WakeReason, build_events, check_idle, format_outcome, next_pause, ok,
    perform,
};
use super::session_table::{InFlight, Response, ResponseKind, SessionConfig, SessionTable};
use super::signals::Signals;
use super::{FinalQuery, Replay, ReplayError, ReplaySource, Step, StepVerdict};
use crate::harness::{self, Harness};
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
    let outcome = match runs {
        true => &event.expected.own_outcome,
        false => &resumed.find(|(of, ..)| *of == session)?.2,
    };
    Some(match outcome {
        Expected::Pauses(point) => StepEnd::Pauses(point.as_ref()),
        Expected::Waits(_) => StepEnd::Blocks,
        _ => StepEnd::Finishes,
    })
}

/// Runs a pinned schedule.
pub(super) fn run_pinned(
    harness: &mut dyn Harness,
    case: &Case,
    pinned: &Pinned,
    stop_at_difference: bool,
) -> Result<Replay, ReplayError> {
    let server = harness.version()?;
    let refs = sessions(&pinned.processes);
    let parts = refs.iter().map(|session| {
        let process = &pinned.processes[session.process];
        SessionConfig {
            label: session_label(&pinned.processes, *session),
            process: session.process,
            isolation: process.isolation,
            connect: process.connect.as_ref().map(|text| text.text.clone()),
        }
    });
    let slot = |session: SessionRef| refs.iter().position(|r| *r == session).unwrap_or(0);
    let victims: Vec<usize> = pinned
        .events
        .iter()
        .filter_map(|event| match event.action {
            PinnedAction::Deadlock(session) => Some(slot(session)),
            _ => None,
        })
        .collect();
    let setup = case.setup.as_ref().map(|text| &*text.text);
    let scripts: Vec<Script> = pinned
        .processes
        .iter()
        .filter_map(|process| Script::for_process(process, case.database))
        .collect();
    let pauses = ReplaySource::Pinned(case, pinned).pauses().into_iter();
    let pauses: Vec<PauseAt> = pauses.map(|(_, at)| at).collect();
    let parts = parts.collect();
    let clients = (case.pooler, case.found_rows);
    let session_table = SessionTable::open(harness, setup, parts, &victims, &pauses, clients)?;
    let states = scripts.iter().map(Script::start).collect();
    let mut run = PinnedRun {
        pinned,
        refs: &refs,
        session_table,
        scripts,
        states,
        early_responses: VecDeque::new(),
        elapsed_micros: 0,
        signals: Signals::default(),
    };
    let mut steps = Vec::new();
    run.session_table.harness.trace_state();
    for number in 0..pinned.events.len() {
        let step = match run.run_event(number) {
            Ok(step) => step,
            Err(error) => {
                let so_far = Replay::conclude(server, steps, Vec::new());
                return so_far.ended_early(error, stop_at_difference);
            }
        };
        let stop = step.verdict != StepVerdict::Same && stop_at_difference;
        steps.push(step);
        run.session_table.harness.trace_state();
        if stop {
            return Ok(Replay::conclude(server, steps, Vec::new()));
        }
    }
    let mut finals = Vec::new();
    for query in &pinned.finals {
        let actual = Outcome::from_result(&run.session_table.query(&query.sql.text)?);
        finals.push(FinalQuery {
            sql: query.sql.text.clone(),
            expected: query.rows.to_string(),
            matches: query.rows.accepts(&actual),
            actual: format_outcome(&actual),
            outcome: actual,
        });
    }
    Ok(Replay::conclude(server, steps, finals))
}

struct PinnedRun<'a, 'b> {
    pinned: &'a Pinned,
    refs: &'a [SessionRef],
    session_table: SessionTable<'b>,
    scripts: Vec<Script>,
    states: Vec<ScriptState>,
    /// Responses that arrived before the token that expects them.
    early_responses: VecDeque<Response>,
    elapsed_micros: i64,
    signals: Signals,
}

impl PinnedRun<'_, '_> {
    fn slot(&self, session: SessionRef) -> usize {
        let found = self.refs.iter().position(|r| *r == session);
        found.unwrap_or(0)
    }

    /// Returns the sessions whose next step, from event `number` on, ends at a preemption point.
    fn next_pauses(&self, number: usize) -> Vec<(usize, PauseAt)> {
        let next_pause = |(slot, session): (usize, &SessionRef)| {
            let events = self.pinned.events[number..].iter();
            let ends = events.filter_map(|event| step_end(self.pinned, event, *session));
            Some((slot, next_pause(ends)?))
        };
        self.refs
            .iter()
            .enumerate()
            .filter_map(next_pause)
            .collect()
    }

    fn run_event(&mut self, number: usize) -> Result<Step, ReplayError> {
        let pinned = self.pinned;
        let event = &pinned.events[number];
        let expected = &event.expected;
        let first = match (expected.resumed.first(), pinned.events.get(number + 1)) {
            (Some((session, ..)), _) => Some(self.slot(*session)),
            (None, Some(next)) => match next.action {
                PinnedAction::Resume(session) => Some(self.slot(session)),
                _ => None,
            },
            (None, None) => None,
        };
        let (operation, choice, sent) = self.plan_event(number)?;
        let actor = self.actor(&choice, sent.as_ref());
        let pauses = self.next_pauses(number);
        let done = perform(
            &mut self.session_table,
            operation,
            first,
            pauses,
            &mut self.early_responses,
        )?;
        let own_outcome = done.own_outcome.clone().unwrap_or_else(ok);
        if let Some(response) = &done.own_response {
            self.record_response(response)?;
        }
        for response in &done.others {
            self.record_response(response)?;
        }
        let waiting = self.session_table.blocked_sessions()?;
        let events = build_events(&self.session_table, choice, actor, sent, &done);
        let verdict = self.verdict(number, &own_outcome, done.others);
        Ok(Step {
            token: event.token.clone(),
            events,
            waiting,
            verdict,
        })
    }

    /// Records a response in its process's local state, for use by the bindings of later steps.
    fn record_response(&mut self, response: &Response) -> Result<(), ReplayError> {
        let process = self.session_table.entries[response.slot].process;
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

    fn actor(&self, choice: &Choice, sent: Option<&InFlight>) -> Arc<str> {
        let label = match choice {
            Choice::Advance(_) => return "".into(),
            Choice::Preempt(run, _) => return self.actor(&(*run).into(), sent),
            Choice::Crash(p)
            | Choice::Step(p, _)
            | Choice::LoseConnection(p, ..)
            | Choice::Cancel(p, _) => {
                let process = usize::from(p.0);
                let steps = self.pinned.processes[process].steps();
                let session = sent
                    .and_then(|sent| steps.get(sent.index))
                    .map_or(0, |s| s.session);
                session_label(&self.pinned.processes, SessionRef { process, session })
            }
            Choice::Resume(s)
            | Choice::Continue(s)
            | Choice::Route(s, _)
            | Choice::Deadlock(s)
            | Choice::Expire(s)
            | Choice::DetectDisconnect(s)
            | Choice::Kill(s)
            | Choice::RunLate(s) => self.session_table.entries[usize::from(s.0)].label.clone(),
        };
        label.into()
    }

    fn plan_event(
        &mut self,
        number: usize,
    ) -> Result<(Operation, Choice, Option<InFlight>), ReplayError> {
        let session_id = |slot: usize| SessionId(slot as u8);
        let process_id = |process: usize| ProcessId(process as u8);
        let event = &self.pinned.events[number];
        let due =
            |this: &Self, session: SessionRef, due: WakeReason, choice: fn(SessionId) -> Choice| {
                let slot = this.slot(session);
                let sent = this
                    .early_responses
                    .iter()
                    .find(|a| a.slot == slot)
                    .map(|a| a.request.clone());
                (Operation::Await(slot, due), choice(session_id(slot)), sent)
            };
        Ok(match event.action {
            PinnedAction::Step(process, step) => {
                let (operation, sent) = self.plan_step(number, process, step)?;
                (
                    operation,
                    Choice::Step(process_id(process), RequestId(0)),
                    sent,
                )
            }
            PinnedAction::Lose(process, step, loss) => {
                let (_, sent) = self.plan_step(number, process, step)?;
                let session = self.pinned.processes[process].steps()[step].session;
                let slot = self.slot(SessionRef { process, session });
                let choice = Choice::LoseConnection(process_id(process), RequestId(0), loss);
                (Operation::Lose(slot, sent.clone(), loss), choice, sent)
            }
            PinnedAction::Observe(observer) => {
                let sql = self.pinned.observers[observer].sql.text.clone();
                let sent = InFlight {
                    step: Some(event.token.clone()),
                    index: 0,
                    statement: Statement::new(sql.clone(), Vec::new()),
                };
                (Operation::Observe(sql), Choice::Advance(0), Some(sent))
            }
            PinnedAction::Advance(by) => {
                let micros = by.as_micros() as i64;
                self.elapsed_micros += micros;
                (Operation::Advance(by), Choice::Advance(micros), None)
            }
            PinnedAction::Crash(process) => {
                let members = (0..self.refs.len()).filter(|m| self.refs[*m].process == process);
                let choice = Choice::Crash(process_id(process));
                (Operation::Disconnect(members.collect()), choice, None)
            }
            PinnedAction::Notice(process) => {
                let slot = self.slot(SessionRef {
                    process,
                    session: 0,
                });
                let choice = Choice::DetectDisconnect(session_id(slot));
                (Operation::Notice(process, None), choice, None)
            }
            PinnedAction::Kill(session) => {
                let slot = self.slot(session);
                (Operation::Kill(slot), Choice::Kill(session_id(slot)), None)
            }
            PinnedAction::Continue(session) => {
                let slot = self.slot(session);
                let choice = Choice::Continue(session_id(slot));
                (Operation::Continue(slot), choice, None)
            }
            PinnedAction::Route(session, backend) => {
                let slot = self.slot(session);
                let choice = Choice::Route(session_id(slot), backend);
                (Operation::Route(slot, backend), choice, None)
            }
            PinnedAction::Late(session) => {
                let slot = self.slot(session);
                (
                    Operation::Late(slot),
                    Choice::RunLate(session_id(slot)),
                    None,
                )
            }
            PinnedAction::Resume(s) => due(self, s, WakeReason::Resume, Choice::Resume),
            PinnedAction::Deadlock(s) => due(self, s, WakeReason::Deadlock, Choice::Deadlock),
            PinnedAction::Expire(s) => due(self, s, WakeReason::Expire, Choice::Expire),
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
        let (script, state) = (&self.scripts[process], &mut self.states[process]);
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
                return Ok((Operation::Nothing, Some(shown)));
            }
            _ => {
                script.complete_pinned(index, state, &ActionResult::Done, &now)?;
                return Ok((Operation::Nothing, None));
            }
        };
        check_idle(&self.session_table, slot, number)?;
        Ok((Operation::Send(slot, sent.clone()), Some(sent)))
    }

    /// Compares an event with its expectation. Responses that a later token expects are saved for
    /// that token.
    fn verdict(
        &mut self,
        number: usize,
        own_outcome: &Outcome,
        others: Vec<Response>,
    ) -> StepVerdict {
        let event = &self.pinned.events[number];
        let expected = &event.expected;
        let received: Vec<String> = others.iter().map(|a| self.response_text(a)).collect();
        let mut others: Vec<Option<Response>> = others.into_iter().map(Some).collect();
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
            match due.contains(&response.slot) {
                true => self.early_responses.push_back(response),
                false => surplus = true,
            }
        }
        if all_same && !surplus {
            return StepVerdict::Same;
        }
        let expected_text = self.expected_text(number);
        let actual = self.actual_text(own_outcome, &received);
        match other_branch && missing && surplus {
            true => StepVerdict::OtherBranch {
                expected: expected_text,
                actual,
            },
            false => StepVerdict::Differs {
                expected: expected_text,
                actual,
            },
        }
    }

    fn expected_text(&self, number: usize) -> String {
        let expected = &self.pinned.events[number].expected;
        let mut text = expected.own_outcome.to_string();
        for (session, step, outcome) in &expected.resumed {
            let label = session_label(&self.pinned.processes, *session);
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
        let label = &self.session_table.entries[response.slot].label;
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
