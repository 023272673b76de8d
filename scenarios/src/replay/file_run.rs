//! Executes a schedule file event by event, and compares each outcome with the recorded one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::Outcome;
use rowlock_model::preemption::PauseAt;
use rowlock_model::schedule::{Choice, Event, Statement};

use super::compare::{describe, outcomes_match};
use super::execute::{
    Effects, Operation, StepEnd, WakeReason, build_events, check_idle, format_outcome, next_pause,
    ok, perform,
};
use super::server_ids::IdMap;
use super::session_table::{InFlight, Response, SessionConfig, SessionTable};
use super::signals::{Signals, is_notification_wait, local_action};
use super::timestamps::TimestampMap;
use super::{FinalQuery, Replay, ReplayError, ReplaySource, Step, StepVerdict};
use crate::harness::Harness;
use crate::scenario::default_isolation;
use crate::schedule::{ScheduleFile, process_of};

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
    let pauses = ReplaySource::File(file).pauses().into_iter();
    let pauses: Vec<PauseAt> = pauses.map(|(_, at)| at).collect();
    let setup = file.setup.as_deref();
    let clients = (file.pooler, file.found_rows);
    let session_table = SessionTable::open(harness, setup, parts, &victims, &pauses, clients)?;
    let mut run = FileRun {
        file,
        session_table,
        early_responses: VecDeque::new(),
        had_unobserved_wait: false,
        signals: Signals::default(),
        ids: IdMap::new(&file.server_ids),
        timestamps: TimestampMap::default(),
    };
    let mut steps = Vec::new();
    run.session_table.harness.trace_state();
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
        run.session_table.harness.trace_state();
        if stop {
            return Ok(Replay::conclude(server, steps, Vec::new()));
        }
    }
    let mut finals = Vec::new();
    // A process that the server has notified is not stuck.
    let mut notified = run
        .early_responses
        .iter()
        .filter(|_| &*file.property == "stuck");
    if let Some(response) = notified.find(|r| is_notification_wait(&r.request.statement)) {
        finals.push(FinalQuery {
            sql: Arc::clone(&response.request.statement.sql),
            expected: "waits".into(),
            matches: false,
            actual: format_outcome(&response.outcome()),
            outcome: response.outcome(),
        });
    }
    if let Some(check) = &file.check {
        let actual = Outcome::from_result(&run.session_table.query(check)?);
        let shows = matches!(&actual, Outcome::Done(result) if !result.rows.is_empty());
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
    signals: Signals,
    /// Maps the server-assigned IDs in the file to those of this server.
    ids: IdMap,
    /// Maps the timestamps that each process read to those of this server.
    timestamps: TimestampMap,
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
        let base = process_of(actor);
        let by_label = || self.file.processes.iter().position(|p| *p.label == *base);
        let process = process.or_else(by_label).unwrap_or(usize::MAX);
        let part = session_config(self.file, process, actor.to_owned());
        self.session_table.add(part)
    }

    /// Returns the blocked sessions that the schedule resumes only at some point after event
    /// `number`. Returns none with a pooler, whose choices then determine the order.
    fn late_waiters(&self, number: usize) -> Vec<usize> {
        let file = self.file;
        if file.pooler > 0 {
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

    /// Returns the sessions whose next step, from event `number` on, ends at a preemption point.
    fn next_pauses(&self, number: usize) -> Vec<(usize, PauseAt)> {
        let next_pause = |label: &str| {
            let events = self.file.schedule.events[number..].iter();
            let runs = |event: &&Event| *event.actor == *label && event.choice.as_run().is_some();
            next_pause(events.filter(runs).map(|event| match &event.outcome {
                Some(Outcome::Pauses(point)) => StepEnd::Pauses(point.as_ref()),
                Some(Outcome::Waits(_)) => StepEnd::Blocks,
                _ => StepEnd::Finishes,
            }))
        };
        let entries = self.session_table.entries.iter().enumerate();
        let pauses = entries.filter_map(|(slot, entry)| Some((slot, next_pause(&entry.label)?)));
        pauses.collect()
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
        let pauses = self.next_pauses(number);
        let mut done = perform(
            &mut self.session_table,
            operation,
            first,
            pauses,
            &mut self.early_responses,
        )?;
        if self.is_unobservable_wait(number)
            && let Some(response) = done.own_response.take()
        {
            self.early_responses.push_back(response);
            self.had_unobserved_wait = true;
            done.own_outcome.clone_from(&event.outcome);
        }
        // A schedule records the error of a session that is terminated while it waits as the
        // outcome of the termination.
        let entries = &self.session_table.entries;
        let is_victim = |response: &Response| *entries[response.slot].label == *event.actor;
        if matches!(event.choice, Choice::Kill(_))
            && let Some(at) = done.others.iter().position(is_victim)
        {
            done.own_outcome = Some(done.others.remove(at).outcome());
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
        if let Choice::Step(process, _) = event.choice
            && let Some(action) = event.statement.as_ref().and_then(local_action)
        {
            self.signals.perform(process.0.into(), &action, number)?;
            return Ok(Operation::Nothing);
        }
        let sent_now = match &event.statement {
            Some(statement) => Some(to_in_flight(
                event,
                &self.translate(event, statement, number)?,
            )),
            None => None,
        };
        Ok(match (event.choice.uninterrupted(), sent_now) {
            (Choice::Preempt(..), _) => unreachable!("the preemption was removed above"),
            (Choice::Step(process, _), Some(sent)) => {
                let slot = self.slot(&event.actor, Some(usize::from(process.0)));
                check_idle(&self.session_table, slot, number)?;
                Operation::Send(slot, sent)
            }
            (Choice::Step(..) | Choice::Cancel(..), _) => Operation::Nothing,
            (Choice::LoseConnection(process, _, loss), sent) => {
                let slot = self.slot(&event.actor, Some(usize::from(process.0)));
                Operation::Lose(slot, sent, loss)
            }
            (Choice::Advance(micros), _) => {
                Operation::Advance(Duration::from_micros(micros.max(0).unsigned_abs()))
            }
            (Choice::Crash(process), _) => {
                let process = usize::from(process.0);
                let members = self.session_table.entries.iter().enumerate();
                let process_members = members.filter(|(_, m)| m.process == process);
                Operation::Disconnect(process_members.map(|(at, _)| at).collect())
            }
            (Choice::DetectDisconnect(_), _) => {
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
            (Choice::RunLate(_), _) => Operation::Late(self.slot(&event.actor, None)),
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

    /// Returns the statement with the file's server-assigned IDs and timestamps replaced by those
    /// of this server.
    fn translate(
        &self,
        event: &Event,
        statement: &Statement,
        number: usize,
    ) -> Result<Statement, ReplayError> {
        let args = statement.args.iter().map(|arg| {
            let arg = self.ids.translate(arg).map_err(|unknown| {
                format!("cannot map {unknown} to this server: no earlier result contained it")
            })?;
            self.timestamps.translate(event, &arg)
        });
        let args: Result<Vec<_>, String> = args.collect();
        let args = args.map_err(|message| ReplayError::Schedule {
            number: number + 1,
            message,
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
        let lost = matches!(event.choice, Choice::LoseConnection(..));
        let actual = done.own_outcome.clone().unwrap_or_else(ok);
        if lost {
            return StepVerdict::Same;
        }
        if outcomes_match(expected, &actual, &mut self.ids) {
            self.timestamps.record(event, &actual);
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
        Choice::Step(..) | Choice::Preempt(..) => "",
        Choice::Resume(_) => "resumes ",
        Choice::Continue(_) => "continues ",
        Choice::Route(..) => "routed ",
        Choice::Deadlock(_) => "deadlock ",
        Choice::Expire(_) => "timer ",
        Choice::Crash(_) => "crash ",
        Choice::DetectDisconnect(_) => "noticed ",
        Choice::Kill(_) => "killed ",
        Choice::RunLate(_) => "late ",
        Choice::LoseConnection(..) => "lost ",
        Choice::Cancel(..) => "cancelled ",
    };
    let step = event.step.as_deref().unwrap_or_default();
    format!("{} {operation}{step}", event.actor)
        .trim_end()
        .into()
}
