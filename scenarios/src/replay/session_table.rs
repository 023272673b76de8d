//! Tracks the sessions of a replay: which are open, which have a statement in flight, and which
//! have responded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::client_action::ClientAction;
use rowlock_model::preemption::{PauseAt, PausePoint};
use rowlock_model::schedule::{Loss, SessionId, Statement};
use rowlock_model::{BatchResult, DbError, Isolation, Outcome, QueryResult};

use super::deadlines::{PlannedSql, Timeouts};
use super::signals::is_notification_wait;
use super::{BlockedSession, ReplayError};
use crate::harness::{
    Completion, Harness, HarnessError, Paused, Pauses, Pooler, StatementResult, UNKNOWN_BLOCKER,
};

/// A session, as identified by the schedule.
pub(super) struct SessionEntry {
    pub(super) label: String,
    pub(super) process: usize,
    isolation: Isolation,
    connect: Option<Arc<str>>,
    /// The open session. `None` before it is opened and after its client has detected a lost
    /// connection.
    id: Option<SessionId>,
    /// The statement in flight.
    in_flight: Option<InFlight>,
    /// A statement that the client considers lost but that has not executed yet.
    delayed: Option<InFlight>,
    /// Whether the client is gone, so that responses are discarded.
    client_gone: bool,
}

/// A statement that has been sent and has not completed.
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    /// The name of the step.
    pub(super) step: Option<Arc<str>>,
    /// The index of the step in its program. Used only for pinned schedules.
    pub(super) index: usize,
    pub(super) statement: Statement,
}

/// A response from a session, with the statement that it belongs to.
#[derive(Clone, Debug)]
pub(super) struct Response {
    /// The index of the session in the session table.
    pub(super) slot: usize,
    pub(super) request: InFlight,
    pub(super) kind: ResponseKind,
}

/// The content of a response.
#[derive(Clone, Debug)]
pub(super) enum ResponseKind {
    /// The statement completed with this result.
    Completed(StatementResult),
    /// The statement, previously blocked, is now paused.
    Paused(PausePoint),
}

impl Response {
    pub(super) fn outcome(&self) -> Outcome {
        match &self.kind {
            ResponseKind::Completed(result) => to_outcome(result),
            ResponseKind::Paused(point) => Outcome::Pauses(Some(point.clone())),
        }
    }
}

/// All sessions of a replay, and the harness that they run on.
pub(super) struct SessionTable<'a> {
    pub(super) harness: &'a mut dyn Harness,
    pub(super) entries: Vec<SessionEntry>,
    /// Responses that arrived before the event that expects them. A live server resumes a waiter as
    /// soon as its lock is granted.
    pub(super) early_responses: VecDeque<Response>,
    /// The result of [`Harness::plan_deadlines`].
    pub(super) timeouts: Option<Vec<Timeouts>>,
    /// The sessions whose client has disconnected without the server noticing yet, each with its
    /// process index.
    orphans: Vec<(usize, SessionId)>,
    /// Whether the schedule preempts statements or uses a pooler.
    can_pause: bool,
    /// Whether the schedule preempts statements.
    preempts: bool,
    /// The pauses already reported to the schedule, each as a session index and a row.
    paused: Vec<(usize, PausePoint)>,
}

/// The settings needed to open a session.
pub(super) struct SessionConfig {
    pub(super) label: String,
    pub(super) process: usize,
    pub(super) isolation: Isolation,
    pub(super) connect: Option<Arc<str>>,
}

/// The initial state of a replay.
pub(super) struct Setup<'a> {
    pub(super) script: Option<&'a str>,
    /// The sessions, in the order in which they are opened.
    pub(super) sessions: Vec<SessionConfig>,
    /// The indexes of the sessions that will be deadlock victims.
    pub(super) victims: Vec<usize>,
    /// The number of server connections of the pooler, or 0 for none.
    pub(super) pooler: u8,
    pub(super) found_rows: bool,
}

impl<'a> SessionTable<'a> {
    /// Creates the initial database state, opens the sessions, and prepares for `pauses`.
    pub(super) fn open(
        harness: &'a mut dyn Harness,
        setup: Setup<'_>,
        sql: &PlannedSql,
        pauses: &[PauseAt],
    ) -> Result<SessionTable<'a>, ReplayError> {
        let pooler = setup.pooler;
        harness.reset(&Vec::from_iter(setup.script.map(str::to_owned)))?;
        if pooler > 0 || harness.pooler().is_some() {
            let pooled = pooler_of(harness).and_then(|pool| pool.pool(pooler));
            pooled.map_err(ReplayError::Impossible)?;
        }
        if let Some(client) = harness.mysql_client() {
            client.count_found_rows(setup.found_rows);
        }
        let mut table = SessionTable {
            timeouts: harness.plan_deadlines(sql),
            harness,
            entries: Vec::new(),
            early_responses: VecDeque::new(),
            orphans: Vec::new(),
            preempts: !pauses.is_empty(),
            can_pause: !pauses.is_empty() || pooler > 0,
            paused: Vec::new(),
        };
        for config in setup.sessions {
            let member = table.add(config);
            table.connect(member)?;
        }
        let victims: Vec<SessionId> = setup
            .victims
            .iter()
            .filter_map(|member| table.entries.get(*member)?.id)
            .collect();
        table.harness.plan_victims(&victims)?;
        if !pauses.is_empty() {
            pauses_of(table.harness)?
                .prepare_pauses(pauses)
                .map_err(|error| ReplayError::CannotForce(error.message))?;
        }
        Ok(table)
    }

    /// Registers a session that is opened on first use, and returns its index.
    pub(super) fn add(&mut self, config: SessionConfig) -> usize {
        self.entries.push(SessionEntry {
            label: config.label,
            process: config.process,
            isolation: config.isolation,
            connect: config.connect,
            id: None,
            in_flight: None,
            delayed: None,
            client_gone: false,
        });
        self.entries.len() - 1
    }

    fn connect(&mut self, member: usize) -> Result<SessionId, ReplayError> {
        let SessionEntry {
            label,
            isolation,
            connect,
            ..
        } = &self.entries[member];
        let id = self.harness.connect(label, Some(*isolation))?;
        if let Some(script) = connect {
            let statement = Statement::batch(Arc::clone(script));
            self.harness.send(id, &statement)?;
            for completion in self.harness.settle(None)? {
                if let Outcome::Failed(error) = to_outcome(&completion.result) {
                    let description = format!("the connect script of {label}");
                    return Err(ReplayError::ScriptFailed {
                        description,
                        is_setup: false,
                        error,
                    });
                }
            }
        }
        let member = &mut self.entries[member];
        member.id = Some(id);
        member.client_gone = false;
        Ok(id)
    }

    pub(super) fn id(&self, member: usize) -> Option<SessionId> {
        self.entries[member].id
    }

    pub(super) fn is_busy(&self, member: usize) -> bool {
        self.entries[member].in_flight.is_some()
    }

    /// Removes the oldest response of a session that arrived early.
    pub(super) fn take_early_response(&mut self, slot: usize) -> Option<Response> {
        let at = self.early_responses.iter().position(|r| r.slot == slot)?;
        self.early_responses.remove(at)
    }

    /// Sends a statement, waits until every session is idle or blocked, and returns the responses
    /// received.
    pub(super) fn send(
        &mut self,
        member: usize,
        request: InFlight,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        let id = self.ensure_connected(member)?;
        if !is_notification_wait(&request.statement) {
            self.harness.send(id, &request.statement)?;
        }
        self.entries[member].in_flight = Some(request);
        self.settle(first)
    }

    /// Waits until every session is idle or blocked, and returns the responses received.
    pub(super) fn settle(&mut self, first: Option<usize>) -> Result<Vec<Response>, ReplayError> {
        let first = first.and_then(|member| self.id(member));
        let completions = self.harness.settle(first)?;
        self.collect_responses(completions)
    }

    /// Returns whether a session waits for a notification. It is idle on the server.
    fn is_listening(&self, member: usize) -> bool {
        let in_flight = self.entries[member].in_flight.as_ref();
        in_flight.is_some_and(|request| is_notification_wait(&request.statement))
    }

    /// Returns the responses to `completions`, and to the waits for a notification that can end. A
    /// server cannot report such a wait, so each waiting session is polled.
    fn collect_responses(
        &mut self,
        mut completions: Vec<Completion>,
    ) -> Result<Vec<Response>, ReplayError> {
        for member in 0..self.entries.len() {
            let Some(id) = self.id(member).filter(|_| self.is_listening(member)) else {
                continue;
            };
            let poll = ClientAction::PollNotification.to_statement();
            self.harness.send(id, &poll)?;
            let is_empty = |done: &Completion| {
                done.session == id
                    && matches!(&done.result, StatementResult::Exec(Ok(r)) if r.rows.is_empty())
            };
            let polled = self.harness.settle(None)?;
            completions.extend(polled.into_iter().filter(|done| !is_empty(done)));
        }
        Ok(self.record_completions(completions))
    }

    fn record_completions(&mut self, completions: Vec<Completion>) -> Vec<Response> {
        let mut responses = Vec::new();
        for Completion { session, result } in completions {
            let member = self.entries.iter().position(|m| m.id == Some(session));
            let Some(member) = member else {
                continue;
            };
            let Some(request) = self.entries[member].in_flight.take() else {
                continue;
            };
            let outcome = to_outcome(&result);
            if let Outcome::Failed(error) = &outcome
                && error.class == rowlock_model::ErrorClass::ConnectionLost
            {
                // The client has detected the loss and reconnects before its next statement.
                self.entries[member].id = None;
            }
            if !self.entries[member].client_gone {
                responses.push(Response {
                    slot: member,
                    request,
                    kind: ResponseKind::Completed(result),
                });
            }
        }
        responses
    }

    /// Continues a session that was preempted.
    pub(super) fn proceed(
        &mut self,
        member: usize,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        self.paused.retain(|(paused, _)| *paused != member);
        if let Some(id) = self.id(member) {
            pauses_of(self.harness)?.proceed(id)?;
        }
        self.settle(first)
    }

    /// Has the pooler assign the server connection `backend` to a waiting session.
    pub(super) fn route(
        &mut self,
        member: usize,
        backend: u8,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        self.paused.retain(|(paused, _)| *paused != member);
        if let Some(id) = self.id(member) {
            pooler_of(self.harness)?.route(id, backend)?;
        }
        self.settle(first)
    }

    /// Selects the points at which these sessions pause in their next steps.
    pub(super) fn set_pauses(&mut self, pauses: Vec<(usize, PauseAt)>) -> Result<(), ReplayError> {
        if !self.preempts {
            return Ok(());
        }
        let mut selected = Vec::new();
        for (slot, at) in pauses {
            selected.extend(self.id(slot).map(|id| (id, at)));
        }
        pauses_of(self.harness)?.set_pauses(&selected)?;
        Ok(())
    }

    /// Opens a session unless it is open already.
    pub(super) fn ensure_connected(&mut self, slot: usize) -> Result<SessionId, ReplayError> {
        match self.entries[slot].id {
            Some(id) => Ok(id),
            None => self.connect(slot),
        }
    }

    /// Prevents these sessions from resuming, even if their locks become available.
    pub(super) fn hold(&mut self, slots: &[usize]) -> Result<(), ReplayError> {
        // A suspended backend could not be polled for notifications.
        let waiters = slots.iter().filter(|slot| !self.is_listening(**slot));
        let ids: Vec<SessionId> = waiters.filter_map(|m| self.id(*m)).collect();
        Ok(self.harness.waiters().map_or(Ok(()), |w| w.hold(&ids))?)
    }

    /// Makes this session resume first among those that the next action unblocks.
    pub(super) fn prioritize(&mut self, member: usize) -> Result<(), ReplayError> {
        match (self.id(member), self.harness.waiters()) {
            (Some(id), Some(waiters)) => Ok(waiters.prioritize(id)?),
            _ => Ok(()),
        }
    }

    /// Returns a response for each session that has paused since the last call.
    pub(super) fn new_pauses(&mut self) -> Result<Vec<Response>, ReplayError> {
        if !self.can_pause {
            return Ok(Vec::new());
        }
        let mut paused = Vec::new();
        let mut new = Vec::new();
        for Paused { session, before } in pauses_of(self.harness)?.paused()? {
            let member = self.entries.iter().position(|m| m.id == Some(session));
            let Some(member) = member else {
                continue;
            };
            let Some(request) = self.entries[member].in_flight.clone() else {
                continue;
            };
            if !self.paused.contains(&(member, before.clone())) {
                new.push(Response {
                    slot: member,
                    request,
                    kind: ResponseKind::Paused(before.clone()),
                });
            }
            paused.push((member, before));
        }
        self.paused = paused;
        Ok(new)
    }

    /// Fires a session's deadlock check.
    pub(super) fn deadlock(&mut self, member: usize) -> Result<Vec<Response>, ReplayError> {
        let Some(id) = self.id(member) else {
            return Ok(Vec::new());
        };
        let completions = self.harness.deadlock(id)?;
        self.collect_responses(completions)
    }

    /// Waits for a session's expired timeout to fire. Servers check their timers periodically;
    /// InnoDB checks lock wait timeouts once per second.
    pub(super) fn expire(&mut self, member: usize) -> Result<Vec<Response>, ReplayError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(100);
        const MAX_POLLS: usize = 20;
        const IDLE_GRACE: Duration = Duration::from_millis(500);
        // An idle session gets no response, so nothing shows when a live server has ended it.
        if !self.is_busy(member) && self.harness.free().is_some() {
            self.harness.advance(IDLE_GRACE)?;
        }
        let mut responses = self.settle(Some(member))?;
        for _ in 0..MAX_POLLS {
            if !self.is_busy(member) {
                break;
            }
            responses.extend(self.advance(POLL_INTERVAL)?);
        }
        Ok(responses)
    }

    pub(super) fn advance(&mut self, by: Duration) -> Result<Vec<Response>, ReplayError> {
        self.harness.advance(by)?;
        self.settle(None)
    }

    /// Disconnects the clients of these sessions without notifying the server.
    pub(super) fn drop_clients(&mut self, slots: &[usize]) -> Result<(), ReplayError> {
        for member in slots {
            let member = &mut self.entries[*member];
            if let Some(id) = member.id.take() {
                member.in_flight = None;
                member.client_gone = true;
                self.orphans.push((member.process, id));
                self.harness.drop_client(id)?;
            }
        }
        Ok(())
    }

    /// Returns whether the process has a disconnected client that the server has not detected yet.
    pub(super) fn has_orphans(&self, process: usize) -> bool {
        self.orphans.iter().any(|(owner, _)| *owner == process)
    }

    /// Has the server detect and terminate the orphaned sessions of a process.
    pub(super) fn detect_disconnect(
        &mut self,
        process: usize,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        let mut retained = Vec::new();
        for (owner, id) in std::mem::take(&mut self.orphans) {
            if owner == process {
                self.harness.terminate(id)?;
            } else {
                retained.push((owner, id));
            }
        }
        self.orphans = retained;
        self.settle(first)
    }

    /// Terminates a session on the server. Its client finds out from its next response.
    pub(super) fn kill(
        &mut self,
        member: usize,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        if let Some(id) = self.id(member) {
            self.harness.terminate(id)?;
        }
        self.settle(first)
    }

    /// Closes a session gracefully from the client side.
    pub(super) fn close(
        &mut self,
        member: usize,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        if let Some(id) = self.entries[member].id.take() {
            self.harness.terminate(id)?;
        }
        self.settle(first)
    }

    /// Loses the connection during a statement, in the manner given by `loss`.
    pub(super) fn lose_connection(
        &mut self,
        member: usize,
        request: InFlight,
        loss: Loss,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        match loss {
            Loss::NotArrived => self.drop_clients(&[member])?,
            Loss::ReplyLost => {
                let mut responses = self.send(member, request, first)?;
                self.drop_clients(&[member])?;
                responses.retain(|response| response.slot != member);
                return Ok(responses);
            }
            Loss::StillRunning => self.entries[member].delayed = Some(request),
        }
        self.settle(first)
    }

    /// Executes a delayed statement. Its client never sees the result, but the schedule checks it.
    pub(super) fn run_delayed(
        &mut self,
        member: usize,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        match self.entries[member].delayed.take() {
            Some(request) => self.send(member, request, first),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the sessions that are currently blocked.
    pub(super) fn blocked_sessions(&mut self) -> Result<Vec<BlockedSession>, ReplayError> {
        let blocked = self.harness.blocked()?;
        let label = |id: SessionId| {
            let member = self.entries.iter().find(|m| m.id == Some(id));
            let orphan = || self.orphans.iter().find(|(_, orphan)| *orphan == id);
            match (member, orphan()) {
                (Some(member), _) => member.label.clone(),
                // An orphaned session keeps its original label.
                (None, Some((process, _))) => self
                    .entries
                    .iter()
                    .find(|m| m.process == *process)
                    .map_or(String::new(), |m| m.label.clone()),
                (None, None) => format!("session {}", id.0),
            }
        };
        let waiting = blocked.into_iter().map(|blocked| {
            let mut blockers: Vec<String> = blocked.blockers.iter().map(|id| label(*id)).collect();
            blockers.sort();
            blockers.dedup();
            if !blocked.names_blockers {
                blockers = vec![UNKNOWN_BLOCKER.to_owned()];
            }
            BlockedSession {
                session: label(blocked.session),
                blockers,
                object: blocked.object,
            }
        });
        Ok(waiting.collect())
    }

    /// Runs a query on the committed state.
    pub(super) fn query(&mut self, sql: &str) -> Result<Result<QueryResult, DbError>, ReplayError> {
        Ok(self.harness.query(sql)?)
    }
}

fn pauses_of(harness: &mut dyn Harness) -> Result<&mut dyn Pauses, HarnessError> {
    let missing =
        || HarnessError::cannot_force("this server cannot pause a statement partway through");
    harness.pauses().ok_or_else(missing)
}

fn pooler_of(harness: &mut dyn Harness) -> Result<&mut dyn Pooler, HarnessError> {
    let missing = || HarnessError::new("a pooler is only supported for PostgreSQL");
    harness.pooler().ok_or_else(missing)
}

/// Converts a result to the outcome that files record. For a batch, this is its error or its last
/// result.
pub(super) fn to_outcome(statement_result: &StatementResult) -> Outcome {
    match statement_result {
        StatementResult::Exec(result) => Outcome::from_result(result),
        StatementResult::Batch(Err(error)) => Outcome::Failed(error.clone()),
        StatementResult::Batch(Ok(BatchResult {
            replies: results,
            error,
            ..
        })) => match (error, results.last()) {
            (Some(error), _) => Outcome::Failed(error.clone()),
            (None, Some(query_result)) => Outcome::Done(query_result.clone()),
            (None, None) => Outcome::Done(QueryResult::default()),
        },
    }
}
