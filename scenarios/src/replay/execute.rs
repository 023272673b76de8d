//! The event loop of a replay. It asks an [`EventSource`] for each event, performs the event on the
//! harness, and lets the source compare the effects with its expectation.

use std::sync::Arc;
use std::time::Instant;

use rowlock_model::preemption::{PauseAt, PausePoint, PointKind};
use rowlock_model::schedule::{Choice, Event, SessionId};
use rowlock_model::{DbError, Outcome};

use super::compare::describe;
use super::deadlines::{Pacer, Timeouts};
use super::session_table::{InFlight, Response, SessionTable};
use super::{FinalQuery, Replay, ReplayError, Step, StepVerdict};

/// A pinned schedule or a schedule file, as it is being replayed. Events are numbered from 0.
pub(super) trait EventSource {
    /// Returns the next event, which has this number, or `None` at the end of the schedule.
    fn next_event(
        &mut self,
        number: usize,
        sessions: &mut SessionTable<'_>,
    ) -> Result<Option<PlannedEvent>, ReplayError>;

    /// Returns how the schedule expects the steps of a session to end, from event `number` on.
    fn step_ends(&self, number: usize, slot: usize, label: &str) -> Vec<StepEnd<'_>>;

    /// Plans the delays between the events, given the timeouts of each process. Fails like
    /// [`Pacer::new`].
    fn pacer(&self, timeouts: &[Timeouts]) -> Result<Pacer, String>;

    /// Compares the effects of an event with its expectation. Responses that a later event expects
    /// are saved in [`SessionTable::early_responses`].
    fn verdict(
        &mut self,
        number: usize,
        effects: &mut Effects,
        sessions: &mut SessionTable<'_>,
    ) -> Result<StepVerdict, ReplayError>;

    /// Checks the state at the end of the schedule.
    fn finals(&self, sessions: &mut SessionTable<'_>) -> Result<Vec<FinalQuery>, ReplayError>;
}

/// An event that is about to be performed.
pub(super) struct PlannedEvent {
    /// See [`Step::token`].
    pub(super) token: Arc<str>,
    pub(super) choice: Choice,
    pub(super) actor: Arc<str>,
    pub(super) operation: Operation,
    /// The request that the record of the event shows.
    pub(super) shown: Option<InFlight>,
    /// The session that resumes first if the event unblocks several.
    pub(super) first: Option<usize>,
}

/// What an event needs besides its choice. Sessions are identified by their index in the session
/// table.
pub(super) enum Operation {
    /// The choice concerns no particular session.
    Global,
    /// The choice concerns this session, whose client may be sending a request.
    Session(usize, Option<InFlight>),
    /// In place of the choice, the client closes this session.
    Close(usize),
    /// In place of the choice, a query runs outside the schedule's sessions.
    Observe(Arc<str>),
}

/// The effects of an event: its own outcome, if any, and the responses of other sessions.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) own_outcome: Option<Outcome>,
    pub(super) own_response: Option<Response>,
    pub(super) others: Vec<Response>,
}

/// Replays all events of `source`, or only those up to the first mismatch.
pub(super) fn run_events(
    source: &mut dyn EventSource,
    sessions: &mut SessionTable<'_>,
    pacer: &mut Pacer,
    stop_at_difference: bool,
) -> Result<Replay, ReplayError> {
    let server = sessions.harness.version()?;
    let mut steps: Vec<Step> = Vec::new();
    loop {
        if let Some(tracing) = sessions.harness.tracing() {
            tracing.trace_state();
        }
        let differs = |step: &Step| step.verdict != StepVerdict::Same;
        if stop_at_difference && steps.last().is_some_and(differs) {
            return Ok(Replay::conclude(server, steps, Vec::new()));
        }
        match run_event(source, sessions, pacer, steps.len()) {
            Ok(Some(step)) => steps.push(step),
            Ok(None) => return Ok(Replay::conclude(server, steps, source.finals(sessions)?)),
            Err(ReplayError::Schedule { message, .. }) if !stop_at_difference => {
                let mut so_far = Replay::conclude(server, steps, Vec::new());
                so_far.ended_early = Some(message);
                return Ok(so_far);
            }
            Err(error) => return Err(error),
        }
    }
}

fn run_event(
    source: &mut dyn EventSource,
    sessions: &mut SessionTable<'_>,
    pacer: &mut Pacer,
    number: usize,
) -> Result<Option<Step>, ReplayError> {
    let Some(event) = source.next_event(number, sessions)? else {
        return Ok(None);
    };
    let choice = event.choice.uninterrupted();
    if let Operation::Session(slot, Some(_)) = event.operation
        && matches!(choice, Choice::Step(..) | Choice::LoseConnection(..))
    {
        check_idle(sessions, slot, number)?;
        if let Choice::Step(..) = choice {
            sessions.ensure_connected(slot)?;
        }
    }
    let pauses = sessions
        .entries
        .iter()
        .enumerate()
        .filter_map(|(slot, entry)| {
            Some((
                slot,
                next_pause(source.step_ends(number, slot, &entry.label))?,
            ))
        });
    sessions.set_pauses(pauses.collect())?;
    let delay = pacer.delay();
    if !delay.is_zero() {
        let start = Instant::now();
        sessions.harness.advance(delay)?;
        pacer.record_advance(start, delay);
    }
    let start = Instant::now();
    let mut effects = perform(sessions, choice, event.operation, event.first)?;
    pacer.record_advance(start, choice.clock_advance());
    pacer.record(start);
    let verdict = source.verdict(number, &mut effects, sessions)?;
    Ok(Some(Step {
        token: event.token,
        events: build_events(sessions, event.choice, event.actor, event.shown, &effects),
        waiting: sessions.blocked_sessions()?,
        verdict,
    }))
}

fn perform(
    sessions: &mut SessionTable<'_>,
    choice: Choice,
    operation: Operation,
    first: Option<usize>,
) -> Result<Effects, ReplayError> {
    let mut effects = Effects::default();
    if let Operation::Observe(sql) = &operation {
        effects.own_outcome = Some(Outcome::from_result(&sessions.query(sql)?));
        return Ok(effects);
    }
    // An awaited response arrives by itself or from the waiter's own timer, so no priority is
    // needed.
    let is_awaited = matches!(
        choice,
        Choice::Resume(_) | Choice::Deadlock(_) | Choice::Expire(_)
    );
    if let Some(first) = first.filter(|_| !is_awaited) {
        sessions.prioritize(first)?;
    }
    // The session whose response is the outcome of the event.
    let own_slot = match operation {
        Operation::Session(slot, _) if is_awaited || choice.as_run().is_some() => Some(slot),
        _ => None,
    };
    let early = own_slot.filter(|_| is_awaited);
    let mut responses = match early.and_then(|slot| sessions.take_early_response(slot)) {
        Some(response) => vec![response],
        None => apply(sessions, choice, operation, first)?,
    };
    responses.extend(sessions.new_pauses()?);
    let own = responses.iter().position(|r| Some(r.slot) == own_slot);
    effects.own_response = own.map(|at| responses.remove(at));
    effects.others = responses;
    effects.own_outcome = match (&effects.own_response, own_slot) {
        _ if matches!(choice, Choice::LoseConnection(..)) => Some(Outcome::Failed(
            DbError::connection_lost("the connection is lost"),
        )),
        (Some(response), _) => Some(response.outcome()),
        (None, Some(slot)) if sessions.is_busy(slot) => {
            let waiting = sessions.blocked_sessions()?;
            let label = &sessions.entries[slot].label;
            let found = waiting.into_iter().find(|w| w.session == *label);
            Some(Outcome::Waits(found.map_or(Vec::new(), |w| w.blockers)))
        }
        (None, _) => None,
    };
    Ok(effects)
}

/// Makes a choice on the harness, and returns the responses that it causes.
fn apply(
    sessions: &mut SessionTable<'_>,
    choice: Choice,
    operation: Operation,
    first: Option<usize>,
) -> Result<Vec<Response>, ReplayError> {
    use Operation::{Close, Global, Session};
    match (choice, operation) {
        (_, Close(slot)) => sessions.close(slot, first),
        (Choice::Step(..), Session(slot, Some(sent))) => sessions.send(slot, sent, first),
        (Choice::LoseConnection(.., loss), Session(slot, Some(sent))) => {
            sessions.lose_connection(slot, sent, loss, first)
        }
        (Choice::LoseConnection(..), Session(slot, None)) => {
            sessions.drop_clients(&[slot])?;
            sessions.settle(first)
        }
        (Choice::Advance(_), Global) => sessions.advance(choice.clock_advance()),
        (Choice::Crash(process), Global) => {
            let is_own = |slot: &usize| sessions.entries[*slot].process == usize::from(process.0);
            let own: Vec<usize> = (0..sessions.entries.len()).filter(is_own).collect();
            sessions.drop_clients(&own)?;
            sessions.settle(first)
        }
        (Choice::DetectDisconnect(_), Session(slot, _)) => {
            sessions.detect_disconnect(sessions.entries[slot].process, first)
        }
        (Choice::Kill(_), Session(slot, _)) => sessions.kill(slot, first),
        (Choice::Continue(_), Session(slot, _)) => sessions.proceed(slot, first),
        (Choice::Route(_, backend), Session(slot, _)) => sessions.route(slot, backend, first),
        (Choice::RunLate(_), Session(slot, _)) => {
            let responses = sessions.run_delayed(slot, first)?;
            if !sessions.is_busy(slot) {
                sessions.drop_clients(&[slot])?;
            }
            Ok(responses)
        }
        (Choice::Resume(_), Session(slot, _)) => sessions.settle(Some(slot)),
        (Choice::Deadlock(_), Session(slot, _)) => sessions.deadlock(slot),
        (Choice::Expire(_), Session(slot, _)) => sessions.expire(slot),
        // The server sees nothing of these.
        (Choice::Step(..) | Choice::Cancel(..), Global) => Ok(Vec::new()),
        (choice, _) => unreachable!("the source planned another operation for {choice:?}"),
    }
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
fn next_pause(outcomes: Vec<StepEnd<'_>>) -> Option<PauseAt> {
    for (waits, outcome) in outcomes.into_iter().enumerate() {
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

fn check_idle(sessions: &SessionTable<'_>, slot: usize, number: usize) -> Result<(), ReplayError> {
    if sessions.is_busy(slot) {
        Err(ReplayError::Schedule {
            number: number + 1,
            message: format!(
                "{} is still waiting for the result of its previous statement",
                sessions.entries[slot].label
            ),
        })
    } else {
        Ok(())
    }
}

/// Builds the event with its actual outcome, followed by an event for each session that resumed.
fn build_events(
    sessions: &SessionTable<'_>,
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
        actor: sessions.entries[response.slot].label.as_str().into(),
        step: response.request.step.clone(),
        statement: None,
        outcome: Some(response.outcome()),
    }));
    events
}
