//! Supplies the events of a schedule file to a replay, and compares each outcome with the recorded
//! one.

use std::sync::Arc;

use rowlock_model::schedule::{Choice, Event, Statement};
use rowlock_model::{Dialect, ErrorClass, Outcome, Property, Value};

use super::compare::{describe, outcomes_match};
use super::deadlines::{Pacer, Timeouts};
use super::execute::{Effects, EventSource, Operation, PlannedEvent, StepEnd, format_outcome, ok};
use super::recorded::as_recorded;
use super::relative_times::{ReplayStart, has_relative_time};
use super::server_facts::without_server_facts;
use super::server_ids::IdMap;
use super::session_table::{InFlight, Response, SessionConfig, SessionTable, Setup};
use super::signals::{Signals, is_notification_wait, local_action};
use super::timestamps::TimestampMap;
use super::{FinalQuery, ReplayError, StepVerdict};
use crate::scenario::default_isolation;
use crate::schedule::{ScheduleFile, process_of};

/// Returns the initial state of a schedule file.
pub(super) fn setup(file: &ScheduleFile) -> Setup<'_> {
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
        .filter(|event| {
            matches!(event.choice, Choice::Deadlock(_)) || ends_in_deadlock(file, event)
        })
        .filter_map(|event| labels.iter().position(|label| *label == *event.actor))
        .collect();
    Setup {
        script: file.setup.as_deref(),
        sessions: parts,
        victims,
        pooler: file.pooler,
        found_rows: file.found_rows,
    }
}

/// Returns whether `event` has the error of a deadlock as its outcome because a search on a real server
/// has recorded the wait and the detection of the deadlock as one event.
fn ends_in_deadlock(file: &ScheduleFile, event: &Event) -> bool {
    file.is_from_real_server()
        && file.database == Dialect::Postgres
        && matches!(&event.outcome, Some(Outcome::Failed(error)) if error.class == ErrorClass::Deadlock)
}

fn session_config(file: &ScheduleFile, process: usize, label: String) -> SessionConfig {
    let p = file.processes.get(process);
    let default = if file.processes.is_empty() {
        default_isolation(file.database)
    } else {
        file.isolation
    };
    SessionConfig {
        label,
        process,
        isolation: p.and_then(|p| p.isolation).unwrap_or(default),
        connect: p.and_then(|p| p.connect.clone()),
    }
}

pub(super) struct FileSource<'a> {
    file: &'a ScheduleFile,
    /// Whether a session resumed and blocked again unobserved, which leaves the wake-up order
    /// undetermined.
    had_unobserved_wait: bool,
    signals: Signals,
    /// Maps the server-assigned IDs in the file to those of this server.
    ids: IdMap,
    /// Maps the timestamps that each process read to those of this server.
    timestamps: TimestampMap,
    /// The start of the replay, if a statement of the file has a time that is relative to it.
    start: Option<ReplayStart>,
}

impl EventSource for FileSource<'_> {
    fn next_event(
        &mut self,
        number: usize,
        sessions: &mut SessionTable<'_>,
    ) -> Result<Option<PlannedEvent>, ReplayError> {
        let events = &self.file.schedule.events;
        let Some(event) = events.get(number) else {
            return Ok(None);
        };
        if number == 0 {
            self.start = self.read_start(sessions)?;
        }
        let next = events.get(number + 1);
        let resumed = next.filter(|next| matches!(next.choice, Choice::Resume(_)));
        let first = resumed.map(|next| self.slot(sessions, &next.actor, None));
        sessions.hold(&self.late_waiters(sessions, number))?;
        Ok(Some(PlannedEvent {
            token: token(event),
            choice: event.choice,
            actor: event.actor.clone(),
            operation: self.operation(sessions, event, number)?,
            shown: event
                .statement
                .as_ref()
                .map(|statement| to_in_flight(event, statement)),
            first,
        }))
    }

    fn step_ends(&self, number: usize, _: usize, label: &str) -> Vec<StepEnd<'_>> {
        let events = self.file.schedule.events[number..].iter();
        let runs = events.filter(|event| *event.actor == *label && event.choice.as_run().is_some());
        let ends = runs.map(|event| match &event.outcome {
            Some(Outcome::Pauses(point)) => StepEnd::Pauses(point.as_ref()),
            Some(Outcome::Waits(_)) => StepEnd::Blocks,
            _ => StepEnd::Finishes,
        });
        ends.collect()
    }

    fn pacer(&self, timeouts: &[Timeouts]) -> Result<Pacer, String> {
        Pacer::new(&self.file.schedule.events, |label| {
            let process = self.file.processes.iter().position(|p| *p.label == *label);
            process.map_or_else(Timeouts::default, |at| timeouts[at])
        })
    }

    fn verdict(
        &mut self,
        number: usize,
        done: &mut Effects,
        sessions: &mut SessionTable<'_>,
    ) -> Result<StepVerdict, ReplayError> {
        let event = &self.file.schedule.events[number];
        if self.is_unobservable_wait(number)
            && let Some(response) = done.own_response.take()
        {
            sessions.early_responses.push_back(response);
            self.had_unobserved_wait = true;
            done.own_outcome.clone_from(&event.outcome);
        }
        let awaits_detection = ends_in_deadlock(self.file, event)
            && matches!(done.own_outcome, Some(Outcome::Waits(_)));
        if awaits_detection {
            let slot = self.slot(sessions, &event.actor, None);
            done.others.extend(sessions.deadlock(slot)?);
        }
        // A schedule records the error of a session that is terminated while it waits as the
        // outcome of the termination.
        let is_victim =
            |response: &Response| *sessions.entries[response.slot].label == *event.actor;
        if (matches!(event.choice, Choice::Kill(_)) || awaits_detection)
            && let Some(at) = done.others.iter().position(is_victim)
        {
            done.own_outcome = Some(done.others.remove(at).outcome());
        }
        let verdict = self.compare(sessions, number, done);
        sessions.early_responses.extend(done.others.iter().cloned());
        Ok(verdict)
    }

    fn finals(&self, sessions: &mut SessionTable<'_>) -> Result<Vec<FinalQuery>, ReplayError> {
        let file = self.file;
        let mut finals = Vec::new();
        // A process that the server has notified is not stuck.
        let mut notified = sessions
            .early_responses
            .iter()
            .filter(|_| *file.property == *Property::Stuck.name());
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
            let actual = Outcome::from_result(&sessions.query(check)?);
            let shows = matches!(&actual, Outcome::Done(result) if !result.rows.is_empty());
            finals.push(FinalQuery {
                sql: Arc::clone(check),
                expected: "at least one row (the violation)".into(),
                matches: shows,
                actual: format_outcome(&actual),
                outcome: actual,
            });
        }
        Ok(finals)
    }
}

impl FileSource<'_> {
    pub(super) fn new(file: &ScheduleFile) -> FileSource<'_> {
        // The UUIDs that a real server generates carry no mark.
        let mut ids = if file.is_from_real_server() {
            IdMap::for_programs(&file.server_ids)
        } else {
            IdMap::new(&file.server_ids)
        };
        ids.adopt(&Value::Text(file.setup.clone().unwrap_or_default()));
        FileSource {
            file,
            had_unobserved_wait: false,
            signals: Signals::default(),
            ids,
            timestamps: TimestampMap::default(),
            start: None,
        }
    }

    /// Reads the server's clock, if the file is an order of programs whose statements have relative times.
    fn read_start(
        &self,
        sessions: &mut SessionTable<'_>,
    ) -> Result<Option<ReplayStart>, ReplayError> {
        let events = self.file.schedule.events.iter();
        let mut statements = events.flat_map(|event| &event.statement);
        if self.file.conditions.is_empty() || !statements.any(has_relative_time) {
            return Ok(None);
        }
        let now = sessions.query("SELECT CURRENT_TIMESTAMP(6)")?;
        let now = now.unwrap_or_default();
        Ok(match now.rows.first().and_then(|row| row.first()) {
            Some(Value::Timestamp(micros) | Value::TimestampTz(micros)) => Some(ReplayStart {
                micros: *micros,
                dialect: self.file.database,
            }),
            _ => None,
        })
    }

    /// Returns the index of the session with this label, registering it if it first connects in the
    /// middle of the schedule.
    fn slot(&self, sessions: &mut SessionTable<'_>, actor: &str, process: Option<usize>) -> usize {
        if let Some(found) = sessions.entries.iter().position(|m| m.label == actor) {
            return found;
        }
        let base = process_of(actor);
        let by_label = || self.file.processes.iter().position(|p| *p.label == *base);
        let process = process.or_else(by_label).unwrap_or(usize::MAX);
        let part = session_config(self.file, process, actor.to_owned());
        sessions.add(part)
    }

    /// Returns the blocked sessions that the schedule resumes only at some point after event
    /// `number`. Returns none with a pooler, whose choices then determine the order.
    fn late_waiters(&self, sessions: &SessionTable<'_>, number: usize) -> Vec<usize> {
        let file = self.file;
        if file.pooler > 0 {
            return Vec::new();
        }
        let members = sessions.entries.iter().enumerate();
        let late = members.filter(|(index, slot)| {
            let mut events = file.schedule.events[number..].iter().enumerate();
            let next = events.find(|(_, event)| *event.actor == *slot.label);
            sessions.is_busy(*index)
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

    fn operation(
        &mut self,
        sessions: &mut SessionTable<'_>,
        event: &Event,
        number: usize,
    ) -> Result<Operation, ReplayError> {
        if let Choice::Step(process, _) = event.choice
            && let Some(action) = event.statement.as_ref().and_then(local_action)
        {
            self.signals.perform(process.0.into(), &action, number)?;
            return Ok(Operation::Global);
        }
        let sent = event
            .statement
            .as_ref()
            .map(|sent| self.translate(event, sent, number));
        let sent = sent.transpose()?.map(|sent| to_in_flight(event, &sent));
        let process = match event.choice.uninterrupted() {
            Choice::Step(..) if sent.is_none() => return Ok(Operation::Global),
            Choice::Cancel(..) | Choice::Advance(_) | Choice::Crash(_) => {
                return Ok(Operation::Global);
            }
            Choice::Step(process, _) | Choice::LoseConnection(process, ..) => {
                Some(process.0.into())
            }
            _ => None,
        };
        let slot = self.slot(sessions, &event.actor, process);
        // A client that did not crash closed the session because it had finished.
        let is_closed = matches!(event.choice, Choice::DetectDisconnect(_))
            && !sessions.has_orphans(sessions.entries[slot].process);
        Ok(if is_closed {
            Operation::Close(slot)
        } else {
            Operation::Session(slot, sent)
        })
    }

    /// Returns the statement with the file's server-assigned IDs and timestamps replaced by those
    /// of this server.
    fn translate(
        &mut self,
        event: &Event,
        statement: &Statement,
        number: usize,
    ) -> Result<Statement, ReplayError> {
        let mut sent = statement.clone();
        let text = Value::Text(Arc::clone(&statement.sql));
        for value in statement.args.iter().chain([&text]) {
            self.ids.adopt(value);
        }
        // Some drivers write their arguments into the SQL.
        if let Ok(Value::Text(sql)) = self.ids.translate(&text) {
            sent.sql = sql;
        }
        // A replay frees the server connection of a pooler only between complete exchanges.
        if let Some(extended) = &mut sent.extended {
            extended.omits_sync &= self.file.pooler == 0;
        }
        let args = statement.args.iter().map(|arg| {
            let arg = self.ids.translate(arg).map_err(|unknown| {
                format!(
                    "the statement uses {unknown}, an ID that the simulator generated; no earlier \
                     result contained it, so the corresponding ID on this server is unknown"
                )
            })?;
            self.timestamps.translate(event, &arg)
        });
        let args: Result<Vec<_>, String> = args.collect();
        let args = args.map_err(|message| ReplayError::Schedule {
            number: number + 1,
            message,
        })?;
        sent.args = args;
        if let Some(start) = self.start {
            start.resolve(&mut sent);
        }
        Ok(sent)
    }

    fn compare(
        &mut self,
        sessions: &SessionTable<'_>,
        number: usize,
        done: &Effects,
    ) -> StepVerdict {
        let event = &self.file.schedule.events[number];
        let Some(expected) = &event.outcome else {
            return StepVerdict::Same;
        };
        let lost = matches!(event.choice, Choice::LoseConnection(..));
        let received = done.own_outcome.clone().unwrap_or_else(ok);
        if lost {
            return StepVerdict::Same;
        }
        let mut actual = if self.file.conditions.is_empty() {
            received.clone()
        } else {
            as_recorded(expected, &received)
        };
        if let (Some(query), Outcome::Done(recorded), Outcome::Done(result)) =
            (&event.statement, expected, &mut actual)
            && self.file.is_local_query(number)
        {
            *result = without_server_facts(query, self.file.database, recorded, result);
        }
        if outcomes_match(expected, &actual, &mut self.ids) {
            self.timestamps.record(event, &received);
            return StepVerdict::Same;
        }
        let expected_text = describe(expected, &actual);
        let mut actual_text = describe(&actual, expected);
        // The session that should have resumed is still blocked, and another resumed instead.
        let due = matches!(event.choice, Choice::Resume(_) | Choice::Deadlock(_));
        let other = done.others.iter().chain(&sessions.early_responses).next();
        let is_open = matches!(actual, Outcome::Waits(_)) || self.had_unobserved_wait;
        match other.filter(|_| due && is_open) {
            Some(other) => {
                let label = &sessions.entries[other.slot].label;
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
