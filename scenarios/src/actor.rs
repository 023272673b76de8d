//! Runs a scripted process through the `Session` and `Host` traits, so that the same [`Script`]
//! runs in the simulator and on a live server.

use std::time::Duration;

use rowlock_model::client_action::ClientAction;
use rowlock_model::schedule::Statement;
use rowlock_model::{Host, Session, Value};

use crate::expr::EvalError;
use crate::script::{Action, ActionResult, PropertyEvent, Script, ScriptState};

/// The name under which property events are passed to [`Host::emit`]. The values are those of
/// [`PropertyEvent::values`].
pub const EVENT_NOTE: &str = "event";

/// The name under which a [`FirstRowUse`](crate::script::FirstRowUse) is passed to [`Host::emit`].
/// The values are its step and its column.
pub const FIRST_ROW_NOTE: &str = "first row";

/// The status of a process after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Progress {
    /// The process has more steps to run.
    Again,
    /// The process has finished and keeps its sessions open.
    Ended,
    /// The process has finished and closes its sessions.
    Stopped,
}

/// Runs the next step of a process, making at most one request to the host or the server.
///
/// `sessions` holds the sessions of the process; an entry that is `None` is opened on first use.
/// Step names are reported to the host, and property events are emitted through [`Host::emit`]
/// under [`EVENT_NOTE`]. Call it again with the same `state` to run the following step.
///
/// # Errors
/// Fails if an expression in the scenario cannot be evaluated.
pub async fn step<H: Host>(
    script: &Script,
    host: &H,
    sessions: &mut [Option<H::Session>],
    state: &mut ScriptState,
) -> Result<Progress, EvalError> {
    let now = || host.now_micros();
    let next = script.next(state, &now)?;
    emit_first_row_uses(host, state);
    let session = &mut sessions[usize::from(next.session)];
    if !matches!(next.action, Action::End | Action::Stop) {
        host.name_step(&next.step);
    }
    let result = match next.action {
        Action::End => return Ok(Progress::Ended),
        Action::Stop => {
            for session in sessions {
                close(session).await;
            }
            return Ok(Progress::Stopped);
        }
        Action::Connect => {
            close(session).await;
            connect(host, session).await
        }
        Action::Send(_) if session.is_none() => connect(host, session).await,
        Action::Send(statement) if next.cancel => {
            // The explorer chooses when this timeout fires. The statement keeps running on the
            // server, and the session becomes usable again once it completes.
            let sent = send(session, &statement);
            let result = host.timeout(Duration::ZERO, sent).await;
            result.unwrap_or(ActionResult::Cancelled)
        }
        Action::Send(statement) => send(session, &statement).await,
        Action::Local(actions) => match host.perform_one(&next.step, &actions).await {
            Some(at) => ActionResult::Performed(at),
            None => {
                return Err(EvalError {
                    message: "this host cannot run `signal`, `wait_for` or `choose`".to_owned(),
                    span: script.program().steps[state.next_step()].span.clone(),
                });
            }
        },
        Action::Sleep(duration) => {
            host.sleep(duration).await;
            ActionResult::Done
        }
        Action::App(_) => {
            host.sleep(Duration::ZERO).await;
            ActionResult::Done
        }
        Action::Close => {
            close(session).await;
            ActionResult::Done
        }
    };
    let events = script.complete(state, &result, &now)?;
    emit_first_row_uses(host, state);
    for event in events {
        host.emit(EVENT_NOTE, &event.values());
    }
    // Skip ahead to the next action, so that the state no longer shows how the process got there.
    // The next call reports any error.
    let mut skipped = state.clone();
    if script.next(&mut skipped, &now).is_ok() {
        *state = skipped;
        emit_first_row_uses(host, state);
    }
    Ok(Progress::Again)
}

fn emit_first_row_uses(host: &impl Host, state: &mut ScriptState) {
    for used in state.take_first_row_uses() {
        host.emit(FIRST_ROW_NOTE, &[used.step, used.column].map(Value::Text));
    }
}

/// Runs a process to completion.
///
/// # Errors
/// Fails if an expression in the scenario cannot be evaluated.
pub async fn run<H: Host>(
    script: &Script,
    host: &H,
    sessions: &mut [Option<H::Session>],
) -> Result<Progress, EvalError> {
    let mut state = script.start();
    loop {
        let progress = step(script, host, sessions, &mut state).await?;
        if progress != Progress::Again {
            return Ok(progress);
        }
    }
}

async fn send<S: Session>(session: &mut Option<S>, statement: &Statement) -> ActionResult {
    let Some(session) = session else {
        unreachable!("the session should be opened before use");
    };
    if let Some(action) = statement.action() {
        let waits = *action == ClientAction::WaitForNotification;
        ActionResult::Exec(session.take_notification(waits).await)
    } else if statement.batch {
        ActionResult::Batch(session.batch_execute(&statement.sql).await)
    } else {
        ActionResult::Exec(session.execute(&statement.sql, &statement.args).await)
    }
}

async fn connect<H: Host>(host: &H, session: &mut Option<H::Session>) -> ActionResult {
    let connected = host.connect().await;
    ActionResult::Connected(connected.map(|opened| *session = Some(opened)))
}

/// Closes the session if it is open, ignoring the error if the connection is already lost.
async fn close<S: Session>(session: &mut Option<S>) {
    if let Some(open) = session.take() {
        let _ = open.close().await;
    }
}

impl PropertyEvent {
    /// Encodes the event for [`Host::emit`]: the property index, whether the event ends a critical
    /// section, whether it has a `per` value, that value, the query and its arguments.
    pub fn values(&self) -> Vec<Value> {
        let mut values = vec![
            Value::Int(self.property as i64),
            self.ends.into(),
            self.per.is_some().into(),
            self.per.clone().unwrap_or(Value::Null),
            self.sql.clone().map_or(Value::Null, Value::Text),
        ];
        values.extend(self.args.iter().cloned());
        values
    }

    /// Decodes the output of [`values`](Self::values). Returns `None` if the values have a
    /// different form.
    pub fn from_values(values: &[Value]) -> Option<PropertyEvent> {
        let [
            Value::Int(property),
            Value::Bool(ends),
            Value::Bool(has_per),
            per,
            sql,
            args @ ..,
        ] = values
        else {
            return None;
        };
        Some(PropertyEvent {
            property: usize::try_from(*property).ok()?,
            ends: *ends,
            per: has_per.then(|| per.clone()),
            sql: sql.as_str().map(Into::into),
            args: args.to_vec(),
        })
    }
}
