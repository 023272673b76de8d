//! Performs one event of a replay on the harness. Shared by the replays of pinned schedules and of
//! schedule files.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::preemption::{PauseAt, PausePoint, PointKind};
use rowlock_model::schedule::{Choice, Event, Loss, SessionId};
use rowlock_model::{DbError, Outcome};

use super::ReplayError;
use super::compare::describe;
use super::session_table::{InFlight, Response, SessionTable};

/// The operation that an event performs on the session table.
pub(super) enum Operation {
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
    /// Continues a session that was preempted.
    Continue(usize),
    /// Has the pooler assign a server connection to a session.
    Route(usize, u8),
    Late(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WakeReason {
    Resume,
    Deadlock,
    Expire,
}

/// The effects of an event: its own outcome, if any, and the responses of other sessions.
pub(super) struct Effects {
    pub(super) own_outcome: Option<Outcome>,
    pub(super) own_response: Option<Response>,
    pub(super) others: Vec<Response>,
}

pub(super) fn perform(
    session_table: &mut SessionTable<'_>,
    operation: Operation,
    first: Option<usize>,
    pauses: Vec<(usize, PauseAt)>,
    early_responses: &mut VecDeque<Response>,
) -> Result<Effects, ReplayError> {
    if let Operation::Send(slot, _) = &operation {
        session_table.ensure_connected(*slot)?;
    }
    session_table.set_pauses(pauses)?;
    if let Operation::Observe(sql) = &operation {
        return Ok(Effects {
            own_outcome: Some(Outcome::from_result(&session_table.query(sql)?)),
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
        own_outcome: None,
        own_response: None,
        others: Vec::new(),
    };
    for response in responses {
        if own_slot == Some(response.slot) && done.own_response.is_none() {
            done.own_outcome = Some(response.outcome());
            done.own_response = Some(response);
        } else {
            done.others.push(response);
        }
    }
    if let Some(slot) =
        waits_for.filter(|slot| done.own_outcome.is_none() && session_table.is_busy(*slot))
    {
        let label = &session_table.entries[slot].label.clone();
        let waiting = session_table.blocked_sessions()?;
        let found = waiting.into_iter().find(|w| w.session == *label);
        done.own_outcome = Some(Outcome::Waits(found.map_or(Vec::new(), |w| w.blockers)));
    }
    if lost {
        done.own_outcome = Some(Outcome::Failed(DbError::connection_lost(
            "the connection is lost",
        )));
    }
    Ok(done)
}

/// How a schedule expects a step to end.
pub(super) enum StepEnd<'a> {
    Finishes,
    Blocks,
    /// It pauses before this point, if the schedule names one.
    Pauses(Option<&'a PausePoint>),
}

/// Returns the point that a session's next step pauses at, given how its remaining steps end.
///
/// A pause before a commit is selected even while the statement has yet to block, because a real
/// server must know of it when the statement is sent.
pub(super) fn next_pause<'a>(outcomes: impl Iterator<Item = StepEnd<'a>>) -> Option<PauseAt> {
    for (waits, outcome) in outcomes.enumerate() {
        match outcome {
            StepEnd::Blocks => {}
            StepEnd::Finishes => break,
            StepEnd::Pauses(point) => {
                let at = PauseAt::from_point(point)?;
                let commits = matches!(&at, PauseAt::Point(p) if p.kind == PointKind::Commit);
                return (waits == 0 || commits).then_some(at);
            }
        }
    }
    None
}

/// Formats a single outcome in file syntax.
pub(super) fn format_outcome(outcome: &Outcome) -> String {
    describe(outcome, &Outcome::Waits(Vec::new()))
}

pub(super) fn ok() -> Outcome {
    Outcome::Done(rowlock_model::QueryResult::default())
}

pub(super) fn check_idle(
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
pub(super) fn build_events(
    session_table: &SessionTable<'_>,
    choice: Choice,
    actor: Arc<str>,
    sent: Option<InFlight>,
    done: &Effects,
) -> Vec<Event> {
    // An observer query is represented as a clock advance of zero.
    let sends = matches!(
        choice,
        Choice::Step(..) | Choice::LoseConnection(..) | Choice::Advance(0)
    );
    let mut events = vec![Event {
        choice,
        actor,
        step: sent.as_ref().and_then(|sent| sent.step.clone()),
        statement: sent.filter(|_| sends).map(|sent| sent.statement),
        outcome: done.own_outcome.clone(),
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
