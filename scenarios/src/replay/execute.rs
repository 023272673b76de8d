//! Executes pinned schedules and schedule files event by event, and compares each outcome with its
//! expectation.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::schedule::{
    Choice, Event, Granularity, Loss, ProcessId, RequestId, SessionId, Statement,
};
use rowlock_model::{DbError, Outcome};

use super::compare::{describe, outcomes_match};
use super::server_ids::IdMap;
use super::session_table::{InFlight, Response, ResponseKind, SessionConfig, SessionTable};
use super::{FinalQuery, Replay, ReplayError, Step, StepVerdict};
use crate::harness::{self, Harness, PausePlan, PausingStatement};
use crate::pinned::{Expected, Pinned, PinnedAction, SessionRef, session_label, sessions};
use crate::scenario::{Case, default_isolation};
use crate::schedule::ScheduleFile;
use crate::script::{Action, ActionResult, Script, ScriptState};

/// The operation that an event performs on the session table.
enum Operation {
    /// Sends a statement.
    Send(usize, InFlight),
    /// Loses a connection, during the given statement or during some other request.
    Lose(usize, Option<InFlight>, Loss),
    /// Does nothing that is visible to the server.
    Nothing,
    /// Runs a query outside the schedule's sessions.
    Observe(Arc<str>),
    Close(usize),
    Advance(Duration),
    /// Disconnects the clients of these sessions.
    Disconnect(Vec<usize>),
    /// Has the server detect the orphaned sessions of a process, or one of them.
    Notice(usize, Option<SessionId>),
    Kill(usize),
    /// Awaits the response of a blocked session, which has been granted its lock, chosen as a
    /// deadlock victim or timed out.
    Await(usize, WakeReason),
    /// Resumes a session that is paused before a row lock.
    Continue(usize),
    /// Has the pooler assign a server connection to a session.
    Route(usize, u8),
    Late(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WakeReason {
    Resume,
    Deadlock,
    Expire,
}

/// The effects of an event: its own outcome, if any, and the responses of other sessions.
struct Effects {
    own: Option<Outcome>,
    own_response: Option<Response>,
    others: Vec<Response>,
}

fn perform(
    session_table: &mut SessionTable<'_>,
    operation: Operation,
    first: Option<usize>,
    early_responses: &mut VecDeque<Response>,
) -> Result<Effects, ReplayError> {
    if let Operation::Observe(sql) = &operation {
        return Ok(Effects {
            own: Some(Outcome::from_result(&session_table.query(sql)?)),
            own_response: None,
            others: Vec::new(),
        });
    }
    // An awaited response arrives by itself or from the waiter's own timer, so no priority is
    // needed.
    if let Some(first) = first.filter(|_| !matches!(operation, Operation::Await(..))) {
        session_table.prioritize(first)?;
    }
    let mut waits_for = None;
    let mut own_slot = None;
    let mut lost = false;
    let mut responses = match operation {
        Operation::Nothing | Operation::Observe(_) => Vec::new(),
        Operation::Continue(slot) => {
            own_slot = Some(slot);
            waits_for = Some(slot);
            session_table.proceed(slot, first)?
        }
        Operation::Route(slot, backend) => {
            own_slot = Some(slot);
            waits_for = Some(slot);
            session_table.route(slot, backend, first)?
        }
        Operation::Send(slot, sent) => {
            own_slot = Some(slot);
            waits_for = Some(slot);
            session_table.send(slot, sent, first)?
        }
        Operation::Lose(slot, sent, loss) => {
            lost = true;
            match sent {
                Some(sent) => session_table.lose_connection(slot, sent, loss, first)?,
                None => {
                    session_table.drop_clients(&[slot])?;
                    session_table.settle(first)?
                }
            }
        }
        Operation::Close(slot) => session_table.close(slot, first)?,
        Operation::Advance(by) => session_table.advance(by)?,
        Operation::Disconnect(members) => {
            session_table.drop_clients(&members)?;
            session_table.settle(first)?
        }
        Operation::Notice(process, only) => {
            session_table.detect_disconnect(process, only, first)?
        }
        Operation::Kill(slot) => session_table.kill(slot, first)?,
        Operation::Late(slot) => {
            own_slot = Some(slot);
            waits_for = Some(slot);
            let mut responses = session_table.run_delayed(slot, first)?;
            if !session_table.is_busy(slot) {
                session_table.drop_clients(&[slot])?;
            }
            responses.sort_by_key(|response| response.slot != slot);
            responses
        }
        Operation::Await(slot, due) => {
            own_slot = Some(slot);
            waits_for = Some(slot);
            match early_responses
                .iter()
                .position(|response| response.slot == slot)
            {
                Some(at) => early_responses.remove(at).into_iter().collect(),
                None if due == WakeReason::Deadlock => session_table.deadlock(slot)?,
                None if due == WakeReason::Expire => session_table.expire(slot)?,
                None => session_table.settle(Some(slot))?,
            }
        }
    };
    responses.extend(session_table.new_pauses()?);
    let mut done = Effects {
        own: None,
        own_response: None,
        others: Vec::new(),
    };
    for response in responses {
        if own_slot == Some(response.slot) && done.own_response.is_none() {
            done.own = Some(response.outcome());
            done.own_response = Some(response);
        } else {
            done.others.push(response);
        }
    }
    if let Some(slot) = waits_for.filter(|slot| done.own.is_none() && session_table.is_busy(*slot))
    {
        let label = &session_table.entries[slot].label.clone();
        let waiting = session_table.blocked_sessions()?;
        let found = waiting.into_iter().find(|w| w.session == *label);
        done.own = Some(Outcome::Waits(found.map_or(Vec::new(), |w| w.blockers)));
    }
    if lost {
        done.own = Some(Outcome::Failed(DbError::connection_lost(
            "the connection is lost",
        )));
    }
    Ok(done)
}

/// Builds the pause plan for the harness from the expected pauses, each given as statement text and
/// row. Returns `None` if statements do not pause.
fn pause_plan(granularity: Granularity, pauses: Vec<(String, String)>) -> Option<PausePlan> {
    if granularity == Granularity::Statement {
        return None;
    }
    let mut plan = PausePlan::default();
    for (sql, row) in pauses {
        let Some((table, _)) = row.rsplit_once(" (") else {
            continue;
        };
        let table = table.to_owned();
        if !plan.tables.contains(&table) {
            plan.tables.push(table.clone());
        }
        match plan.statements.iter_mut().find(|s| s.sql == sql) {
            Some(known) if known.tables.contains(&table) => {}
            Some(known) => known.tables.push(table),
            None => plan.statements.push(PausingStatement {
                sql,
                tables: vec![table],
            }),
        }
    }
    Some(plan)
}

/// Returns the pauses that a pinned schedule expects, as pairs of statement text and row.
fn pinned_pauses(pinned: &Pinned, scripts: &[Script]) -> Vec<(String, String)> {
    let text = |process: usize, step: usize| {
        let state = scripts[process].start();
        match scripts[process].pinned_action(step, &state, &|| 0) {
            Action::Send(statement) => Some(statement.sql.to_string()),
            _ => None,
        }
    };
    let mut running: Vec<Option<(usize, usize)>> = vec![None; pinned.processes.len()];
    let mut pauses = Vec::new();
    for event in &pinned.events {
        let own = match event.action {
            PinnedAction::Step(process, step) => {
                running[process] = Some((process, step));
                running[process]
            }
            PinnedAction::Continue(session)
            | PinnedAction::Route(session, _)
            | PinnedAction::Resume(session) => running[session.process],
            _ => None,
        };
        let then = event.expected.resumed.iter();
        let others = then.map(|(session, step, outcome)| (Some((session.process, *step)), outcome));
        for (step, outcome) in std::iter::once((own, &event.expected.own)).chain(others) {
            if let (Some((process, step)), Expected::Pauses(Some(row))) = (step, outcome)
                && let Some(sql) = text(process, step)
            {
                pauses.push((sql, row.to_string()));
            }
        }
    }
    pauses
}

/// Returns the pauses in a schedule file, as pairs of statement text and row.
fn file_pauses(file: &ScheduleFile) -> Vec<(String, String)> {
    let mut running: BTreeMap<Arc<str>, String> = BTreeMap::new();
    let mut pauses = Vec::new();
    for event in &file.schedule.events {
        if let Some(statement) = &event.statement {
            running.insert(event.actor.clone(), statement.sql.to_string());
        }
        if let Some(Outcome::Pauses(row)) = &event.outcome
            && let Some(sql) = running.get(&event.actor)
        {
            pauses.push((sql.clone(), row.clone()));
        }
    }
    pauses
}

/// Formats a single outcome in file syntax.
fn format_outcome(outcome: &Outcome) -> String {
    describe(outcome, &Outcome::Waits(Vec::new()))
}

fn ok() -> Outcome {
    Outcome::Done(rowlock_model::QueryResult::default())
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
    let plan = pause_plan(pinned.granularity, pinned_pauses(pinned, &scripts));
    let parts = parts.collect();
    let clients = (case.pooler, case.found_rows);
    let session_table = SessionTable::open(harness, setup, parts, &victims, plan, clients)?;
    let states = scripts.iter().map(Script::start).collect();
    let mut run = PinnedRun {
        pinned,
        refs: &refs,
        session_table,
        scripts,
        states,
        early_responses: VecDeque::new(),
        elapsed_micros: 0,
    };
    let mut steps = Vec::new();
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
}

impl PinnedRun<'_, '_> {
    fn slot(&self, session: SessionRef) -> usize {
        let found = self.refs.iter().position(|r| *r == session);
        found.unwrap_or(0)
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
        let done = perform(
            &mut self.session_table,
            operation,
            first,
            &mut self.early_responses,
        )?;
        let own = done.own.clone().unwrap_or_else(ok);
        if let Some(response) = &done.own_response {
            self.record_response(response)?;
        }
        for response in &done.others {
            self.record_response(response)?;
        }
        let waiting = self.session_table.blocked_sessions()?;
        let events = build_events(&self.session_table, choice, actor, sent, &done);
        let verdict = self.verdict(number, &own, done.others);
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
        let answer = match &response.kind {
            ResponseKind::Completed(harness::StatementResult::Exec(result)) => {
                ActionResult::Exec(result.clone())
            }
            ResponseKind::Completed(harness::StatementResult::Batch(result)) => {
                ActionResult::Batch(result.clone())
            }
            ResponseKind::Paused(_) => return Ok(()),
        };
        let state = &mut self.states[process];
        Ok(self.scripts[process].complete_pinned(response.request.index, state, &answer, &now)?)
    }

    fn actor(&self, choice: &Choice, sent: Option<&InFlight>) -> Arc<str> {
        let label = match choice {
            Choice::Advance(_) => return "".into(),
            Choice::Crash(p) | Choice::Step(p, _) | Choice::Lose(p, ..) | Choice::Cancel(p, _) => {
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
            | Choice::Notice(s)
            | Choice::Kill(s)
            | Choice::Late(s) => self.session_table.entries[usize::from(s.0)].label.clone(),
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
                let choice = Choice::Lose(process_id(process), RequestId(0), loss);
                (Operation::Lose(slot, sent.clone(), loss), choice, sent)
            }
            PinnedAction::Observe(observer) => {
                let sql = self.pinned.observers[observer].sql.text.clone();
                let sent = InFlight {
                    step: Some(event.token.clone()),
                    index: 0,
                    statement: Statement {
                        sql: sql.clone(),
                        args: Vec::new(),
                        batch: false,
                    },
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
                let choice = Choice::Notice(session_id(slot));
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
                (Operation::Late(slot), Choice::Late(session_id(slot)), None)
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
        let act = self.scripts[process].pinned_action(index, &self.states[process], &now);
        let statement = match act {
            Action::Send(statement) => statement,
            Action::Close => return Ok((Operation::Close(slot), None)),
            _ => {
                let state = &mut self.states[process];
                self.scripts[process].complete_pinned(index, state, &ActionResult::Done, &now)?;
                return Ok((Operation::Nothing, None));
            }
        };
        check_idle(&self.session_table, slot, number)?;
        let sent = InFlight {
            step: Some(step.name.clone()),
            index,
            statement,
        };
        Ok((Operation::Send(slot, sent.clone()), Some(sent)))
    }

    /// Compares an event with its expectation. Responses that a later token expects are saved for
    /// that token.
    fn verdict(&mut self, number: usize, own: &Outcome, others: Vec<Response>) -> StepVerdict {
        let event = &self.pinned.events[number];
        let expected = &event.expected;
        let received: Vec<String> = others.iter().map(|a| self.response_text(a)).collect();
        let mut others: Vec<Option<Response>> = others.into_iter().map(Some).collect();
        let mut all_same = expected.own.accepts(own);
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
        let actual = self.actual_text(own, &received);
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
        let mut text = expected.own.to_string();
        for (session, step, outcome) in &expected.resumed {
            let label = session_label(&self.pinned.processes, *session);
            let step = &self.pinned.processes[session.process].steps()[*step].name;
            text += &format!("; {label}:{step} {outcome}");
        }
        text
    }

    /// Formats the actual outcome in file syntax: the event's own outcome, then those of the
    /// sessions that it unblocked.
    fn actual_text(&self, own: &Outcome, received: &[String]) -> String {
        let mut parts = vec![format_outcome(own)];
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
fn now_micros(elapsed_micros: i64) -> i64 {
    const START_MICROS: i64 = 1_700_000_000_000_000;
    START_MICROS + elapsed_micros
}

fn check_idle(
    session_table: &SessionTable<'_>,
    slot: usize,
    number: usize,
) -> Result<(), ReplayError> {
    match session_table.is_busy(slot) {
        false => Ok(()),
        true => Err(ReplayError::Schedule {
            number: number + 1,
            message: format!(
                "{} is still waiting for the result of its previous statement",
                session_table.entries[slot].label
            ),
        }),
    }
}

/// Builds the event with its actual outcome, followed by an event for each session that resumed.
fn build_events(
    session_table: &SessionTable<'_>,
    choice: Choice,
    actor: Arc<str>,
    sent: Option<InFlight>,
    done: &Effects,
) -> Vec<Event> {
    // An observer query is represented as a clock advance of zero.
    let sends = matches!(
        choice,
        Choice::Step(..) | Choice::Lose(..) | Choice::Advance(0)
    );
    let mut events = vec![Event {
        choice,
        actor,
        step: sent.as_ref().and_then(|sent| sent.step.clone()),
        statement: sent.filter(|_| sends).map(|sent| sent.statement),
        outcome: done.own.clone(),
    }];
    events.extend(done.others.iter().map(|response| Event {
        choice: Choice::Resume(SessionId(response.slot as u8)),
        actor: session_table.entries[response.slot].label.as_str().into(),
        step: response.request.step.clone(),
        statement: None,
        outcome: Some(response.outcome()),
    }));
    events
}

/// Runs a schedule file.
pub(super) fn run_file(
    harness: &mut dyn Harness,
    file: &ScheduleFile,
    stop_at_difference: bool,
) -> Result<Replay, ReplayError> {
    let server = harness.version()?;
    let mut parts = Vec::new();
    for (process, p) in file.processes.iter().enumerate() {
        for session in 0..p.sessions {
            let label = match session {
                0 => p.label.to_string(),
                n => format!("{}/{}", p.label, n + 1),
            };
            parts.push(session_config(file, process, label));
        }
    }
    let labels: Vec<String> = parts.iter().map(|part| part.label.clone()).collect();
    let victims: Vec<usize> = file
        .schedule
        .events
        .iter()
        .filter(|event| matches!(event.choice, Choice::Deadlock(_)))
        .filter_map(|event| labels.iter().position(|label| *label == *event.actor))
        .collect();
    let plan = pause_plan(file.granularity, file_pauses(file));
    let setup = file.setup.as_deref();
    let clients = (file.pooler, file.found_rows);
    let session_table = SessionTable::open(harness, setup, parts, &victims, plan, clients)?;
    let mut run = FileRun {
        file,
        session_table,
        early_responses: VecDeque::new(),
        had_unobserved_wait: false,
        ids: IdMap::new(&file.server_ids),
    };
    let mut steps = Vec::new();
    for number in 0..file.schedule.events.len() {
        let step = match run.run_event(number) {
            Ok(step) => step,
            Err(error) => {
                let so_far = Replay::conclude(server, steps, Vec::new());
                return so_far.ended_early(error, stop_at_difference);
            }
        };
        let stop = step.verdict != StepVerdict::Same && stop_at_difference;
        steps.push(step);
        if stop {
            return Ok(Replay::conclude(server, steps, Vec::new()));
        }
    }
    let mut finals = Vec::new();
    if let Some(check) = &file.check {
        let actual = Outcome::from_result(&run.session_table.query(check)?);
        let shows = matches!(&actual, Outcome::Done(reply) if !reply.rows.is_empty());
        finals.push(FinalQuery {
            sql: Arc::clone(check),
            expected: "at least one row (the violation)".into(),
            matches: shows,
            actual: format_outcome(&actual),
            outcome: actual,
        });
    }
    Ok(Replay::conclude(server, steps, finals))
}

fn session_config(file: &ScheduleFile, process: usize, label: String) -> SessionConfig {
    let p = file.processes.get(process);
    let default = match file.processes.is_empty() {
        true => default_isolation(file.database),
        false => file.isolation,
    };
    SessionConfig {
        label,
        process,
        isolation: p.and_then(|p| p.isolation).unwrap_or(default),
        connect: p.and_then(|p| p.connect.clone()),
    }
}

struct FileRun<'a, 'b> {
    file: &'a ScheduleFile,
    session_table: SessionTable<'b>,
    /// Responses that arrived before the event that expects them. A live server resumes a waiter as
    /// soon as its lock is granted.
    early_responses: VecDeque<Response>,
    /// Whether a session resumed and blocked again unobserved, which leaves the wake-up order
    /// undetermined.
    had_unobserved_wait: bool,
    /// Maps the server-assigned IDs in the file to those of this server.
    ids: IdMap,
}

impl FileRun<'_, '_> {
    /// Returns the index of the session with this label, registering it if it first connects in the
    /// middle of the schedule.
    fn slot(&mut self, actor: &str, process: Option<usize>) -> usize {
        if let Some(found) = self
            .session_table
            .entries
            .iter()
            .position(|m| m.label == actor)
        {
            return found;
        }
        let base = actor.rsplit_once('/').map_or(actor, |(base, _)| base);
        let by_label = || self.file.processes.iter().position(|p| *p.label == *base);
        let process = process.or_else(by_label).unwrap_or(usize::MAX);
        let part = session_config(self.file, process, actor.to_owned());
        self.session_table.add(part)
    }

    /// Returns the blocked sessions that the schedule resumes only at some point after event
    /// `number`. Returns none if statements pause, because the pauses then determine the order.
    fn late_waiters(&self, number: usize) -> Vec<usize> {
        let file = self.file;
        if file.granularity != Granularity::Statement || file.pooler > 0 {
            return Vec::new();
        }
        let members = self.session_table.entries.iter().enumerate();
        let late = members.filter(|(index, slot)| {
            let mut events = file.schedule.events[number..].iter().enumerate();
            let next = events.find(|(_, event)| *event.actor == *slot.label);
            self.session_table.is_busy(*index)
                && matches!(next, Some((1.., event)) if matches!(event.choice, Choice::Resume(_)))
        });
        late.map(|(index, _)| index).collect()
    }

    /// Returns whether a session resumes at this event and blocks again, and the next event is also
    /// server-initiated. A live server performs both at once, so the intermediate wait cannot be
    /// observed.
    fn is_unobservable_wait(&self, number: usize) -> bool {
        let events = &self.file.schedule.events;
        let next = events.get(number + 1).map(|event| event.choice);
        matches!(events[number].choice, Choice::Resume(_))
            && matches!(events[number].outcome, Some(Outcome::Waits(_)))
            && matches!(next, Some(Choice::Resume(_) | Choice::Deadlock(_)))
    }

    fn run_event(&mut self, number: usize) -> Result<Step, ReplayError> {
        let events_of_file = &self.file.schedule.events;
        let event = &events_of_file[number];
        let first = match events_of_file.get(number + 1) {
            Some(next) if matches!(next.choice, Choice::Resume(_)) => {
                Some(self.slot(&next.actor, None))
            }
            _ => None,
        };
        let held = self.late_waiters(number);
        self.session_table.hold(&held)?;
        let operation = self.plan_event(event, number)?;
        let mut done = perform(
            &mut self.session_table,
            operation,
            first,
            &mut self.early_responses,
        )?;
        if self.is_unobservable_wait(number)
            && let Some(response) = done.own_response.take()
        {
            self.early_responses.push_back(response);
            self.had_unobserved_wait = true;
            done.own.clone_from(&event.outcome);
        }
        let waiting = self.session_table.blocked_sessions()?;
        let sent = event
            .statement
            .as_ref()
            .map(|statement| to_in_flight(event, statement));
        let events = build_events(
            &self.session_table,
            event.choice,
            event.actor.clone(),
            sent,
            &done,
        );
        let verdict = self.verdict(event, &done);
        self.early_responses.extend(done.others);
        Ok(Step {
            token: token(event),
            events,
            waiting,
            verdict,
        })
    }

    fn plan_event(&mut self, event: &Event, number: usize) -> Result<Operation, ReplayError> {
        let sent_now = match &event.statement {
            Some(statement) => Some(to_in_flight(event, &self.translate_ids(statement, number)?)),
            None => None,
        };
        Ok(match (event.choice, sent_now) {
            (Choice::Step(process, _), Some(sent)) => {
                let slot = self.slot(&event.actor, Some(usize::from(process.0)));
                check_idle(&self.session_table, slot, number)?;
                Operation::Send(slot, sent)
            }
            (Choice::Step(..) | Choice::Cancel(..), _) => Operation::Nothing,
            (Choice::Lose(process, _, loss), sent) => {
                let slot = self.slot(&event.actor, Some(usize::from(process.0)));
                Operation::Lose(slot, sent, loss)
            }
            (Choice::Advance(micros), _) => {
                Operation::Advance(Duration::from_micros(micros.max(0).unsigned_abs()))
            }
            (Choice::Crash(process), _) => {
                let process = usize::from(process.0);
                let members = self.session_table.entries.iter().enumerate();
                let of_process = members.filter(|(_, m)| m.process == process);
                Operation::Disconnect(of_process.map(|(at, _)| at).collect())
            }
            (Choice::Notice(_), _) => {
                let slot = self.slot(&event.actor, None);
                let process = self.session_table.entries[slot].process;
                match self.session_table.has_orphans(process) {
                    true => Operation::Notice(process, None),
                    // The client did not crash; it closed the session because it had finished.
                    false => Operation::Close(slot),
                }
            }
            (Choice::Kill(_), _) => Operation::Kill(self.slot(&event.actor, None)),
            (Choice::Continue(_), _) => Operation::Continue(self.slot(&event.actor, None)),
            (Choice::Route(_, backend), _) => {
                Operation::Route(self.slot(&event.actor, None), backend)
            }
            (Choice::Late(_), _) => Operation::Late(self.slot(&event.actor, None)),
            (Choice::Resume(_), _) => {
                Operation::Await(self.slot(&event.actor, None), WakeReason::Resume)
            }
            (Choice::Deadlock(_), _) => {
                Operation::Await(self.slot(&event.actor, None), WakeReason::Deadlock)
            }
            (Choice::Expire(_), _) => {
                Operation::Await(self.slot(&event.actor, None), WakeReason::Expire)
            }
        })
    }

    /// Returns the statement with the file's server-assigned IDs replaced by those of this server.
    fn translate_ids(
        &self,
        statement: &Statement,
        number: usize,
    ) -> Result<Statement, ReplayError> {
        let args = statement.args.iter().map(|arg| self.ids.translate(arg));
        let args: Result<Vec<_>, String> = args.collect();
        let args = args.map_err(|unknown| ReplayError::Schedule {
            number: number + 1,
            message: format!("cannot map {unknown} to this server: no earlier result contained it"),
        })?;
        Ok(Statement {
            args,
            ..statement.clone()
        })
    }

    fn verdict(&mut self, event: &Event, done: &Effects) -> StepVerdict {
        let Some(expected) = &event.outcome else {
            return StepVerdict::Same;
        };
        let lost = matches!(event.choice, Choice::Lose(..));
        let actual = done.own.clone().unwrap_or_else(ok);
        if lost || outcomes_match(expected, &actual, &mut self.ids) {
            return StepVerdict::Same;
        }
        let (expected_text, mut actual_text) =
            (describe(expected, &actual), describe(&actual, expected));
        // The session that should have resumed is still blocked, and another resumed instead.
        let due = matches!(event.choice, Choice::Resume(_) | Choice::Deadlock(_));
        let other = done.others.iter().chain(&self.early_responses).next();
        let is_open = matches!(actual, Outcome::Waits(_)) || self.had_unobserved_wait;
        match other.filter(|_| due && is_open) {
            Some(other) => {
                let label = &self.session_table.entries[other.slot].label;
                actual_text += &format!("; {label} {}", describe(&other.outcome(), expected));
                StepVerdict::OtherBranch {
                    expected: expected_text,
                    actual: actual_text,
                }
            }
            None => StepVerdict::Differs {
                expected: expected_text,
                actual: actual_text,
            },
        }
    }
}

fn to_in_flight(event: &Event, statement: &Statement) -> InFlight {
    InFlight {
        step: event.step.clone(),
        index: 0,
        statement: statement.clone(),
    }
}

/// Formats an event in the short form that the file uses.
fn token(event: &Event) -> Arc<str> {
    let operation = match event.choice {
        Choice::Advance(micros) => return format!("+{}ms", micros / 1000).into(),
        Choice::Step(..) => "",
        Choice::Resume(_) => "resumes ",
        Choice::Continue(_) => "continues ",
        Choice::Route(..) => "routed ",
        Choice::Deadlock(_) => "deadlock ",
        Choice::Expire(_) => "timer ",
        Choice::Crash(_) => "crash ",
        Choice::Notice(_) => "noticed ",
        Choice::Kill(_) => "killed ",
        Choice::Late(_) => "late ",
        Choice::Lose(..) => "lost ",
        Choice::Cancel(..) => "cancelled ",
    };
    let step = event.step.as_deref().unwrap_or_default();
    format!("{} {operation}{step}", event.actor)
        .trim_end()
        .into()
}
