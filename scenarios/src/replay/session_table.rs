//! The sessions of a run on a stage: who is open, who is busy with what, whose answer has come.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::schedule::{Loss, SessionId, Statement};
use rowlock_model::{BatchResult, DbError, Isolation, Outcome, QueryResult};

use super::{BlockedSession, ReplayError};
use crate::harness::{Completion, Harness, PausePlan, Paused, StatementResult};

/// A session as a schedule names it.
pub(super) struct SessionEntry {
    pub(super) label: String,
    pub(super) process: usize,
    isolation: Isolation,
    connect: Option<Arc<str>>,
    /// The open session; `None` before it is opened, and after its client knows it to be lost.
    id: Option<SessionId>,
    /// What it is busy with.
    in_flight: Option<InFlight>,
    /// A statement that the client believes lost and that has not run yet.
    delayed: Option<InFlight>,
    /// Nobody listens to its answers any more.
    client_gone: bool,
}

/// A statement on its way.
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    /// The name of the step.
    pub(super) step: Option<Arc<str>>,
    /// Index of the step in its program, for pinned schedules.
    pub(super) index: usize,
    pub(super) statement: Statement,
}

/// An answer that came.
#[derive(Clone, Debug)]
pub(super) struct Response {
    /// Index of the member.
    pub(super) slot: usize,
    pub(super) request: InFlight,
    pub(super) kind: ResponseKind,
}

/// What came from a session.
#[derive(Clone, Debug)]
pub(super) enum ResponseKind {
    /// The answer to its statement.
    Completed(StatementResult),
    /// Its statement, which waited before, pauses before a row lock.
    Paused(String),
}

impl Response {
    pub(super) fn outcome(&self) -> Outcome {
        match &self.kind {
            ResponseKind::Completed(answer) => to_outcome(answer),
            ResponseKind::Paused(row) => Outcome::Pauses(row.clone()),
        }
    }
}

/// Everybody who takes part, and the stage.
pub(super) struct SessionTable<'a> {
    pub(super) harness: &'a mut dyn Harness,
    pub(super) entries: Vec<SessionEntry>,
    /// Sessions whose client is gone and that the server has not noticed: process and session.
    orphans: Vec<(usize, SessionId)>,
    /// Whether statements pause before row locks.
    can_pause: bool,
    /// Who pauses, and before which row, as far as the schedule was told.
    paused: Vec<(usize, String)>,
}

/// What is known of a member before it is opened.
pub(super) struct SessionConfig {
    pub(super) label: String,
    pub(super) process: usize,
    pub(super) isolation: Isolation,
    pub(super) connect: Option<Arc<str>>,
}

impl<'a> SessionTable<'a> {
    /// Makes the initial state and opens the sessions, in this order.
    pub(super) fn open(
        harness: &'a mut dyn Harness,
        setup: Option<&str>,
        configs: Vec<SessionConfig>,
        victims: &[usize],
        pauses: Option<PausePlan>,
        (pooler, found_rows): (u8, bool),
    ) -> Result<SessionTable<'a>, ReplayError> {
        let setup: Vec<String> = setup.map(str::to_owned).into_iter().collect();
        harness.reset(&setup)?;
        harness.pool(pooler).map_err(ReplayError::Impossible)?;
        harness.count_found_rows(found_rows);
        let mut table = SessionTable {
            harness,
            entries: Vec::new(),
            orphans: Vec::new(),
            can_pause: pauses.is_some() || pooler > 0,
            paused: Vec::new(),
        };
        for config in configs {
            let member = table.add(config);
            table.connect(member)?;
        }
        let victims: Vec<SessionId> = victims
            .iter()
            .filter_map(|member| table.entries.get(*member)?.id)
            .collect();
        table.harness.plan_victims(&victims)?;
        if let Some(plan) = pauses {
            table
                .harness
                .pause_at(&plan)
                .map_err(ReplayError::Impossible)?;
        }
        Ok(table)
    }

    /// Adds a member that will be opened before its first use.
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
            let statement = Statement {
                sql: Arc::clone(script),
                args: Vec::new(),
                batch: true,
            };
            self.harness.send(id, &statement)?;
            for completion in self.harness.settle(None)? {
                if let Outcome::Failed(error) = to_outcome(&completion.result) {
                    let what = format!("the script that prepares {label}");
                    return Err(ReplayError::ScriptFailed { what, error });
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

    /// Sends a statement and waits until everybody is at rest. What came is in the arrivals.
    pub(super) fn send(
        &mut self,
        member: usize,
        request: InFlight,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        let id = match self.entries[member].id {
            Some(id) => id,
            None => self.connect(member)?,
        };
        self.harness.send(id, &request.statement)?;
        self.entries[member].in_flight = Some(request);
        self.settle(first)
    }

    /// Waits until everybody is at rest.
    pub(super) fn settle(&mut self, first: Option<usize>) -> Result<Vec<Response>, ReplayError> {
        let first = first.and_then(|member| self.id(member));
        let completions = self.harness.settle(first)?;
        Ok(self.to_responses(completions))
    }

    fn to_responses(&mut self, completions: Vec<Completion>) -> Vec<Response> {
        let mut responses = Vec::new();
        for Completion {
            session,
            result: answer,
        } in completions
        {
            let member = self.entries.iter().position(|m| m.id == Some(session));
            let Some(member) = member else {
                continue;
            };
            let Some(request) = self.entries[member].in_flight.take() else {
                continue;
            };
            let outcome = to_outcome(&answer);
            if let Outcome::Failed(error) = &outcome
                && error.class == rowlock_model::ErrorClass::ConnectionLost
            {
                // The client knows now, and connects again before the next statement.
                self.entries[member].id = None;
            }
            if !self.entries[member].client_gone {
                responses.push(Response {
                    slot: member,
                    request,
                    kind: ResponseKind::Completed(answer),
                });
            }
        }
        responses
    }

    /// Lets a member go on that pauses before a row lock.
    pub(super) fn proceed(
        &mut self,
        member: usize,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        self.paused.retain(|(paused, _)| *paused != member);
        if let Some(id) = self.id(member) {
            self.harness.proceed(id)?;
        }
        self.settle(first)
    }

    /// The pooler gives a member that waits for one this server connection.
    pub(super) fn route(
        &mut self,
        member: usize,
        backend: u8,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        self.paused.retain(|(paused, _)| *paused != member);
        if let Some(id) = self.id(member) {
            self.harness.route(id, backend)?;
        }
        self.settle(first)
    }

    /// These members do not go on yet, when they could.
    pub(super) fn hold(&mut self, slots: &[usize]) -> Result<(), ReplayError> {
        let ids: Vec<SessionId> = slots.iter().filter_map(|m| self.id(*m)).collect();
        Ok(self.harness.hold(&ids)?)
    }

    /// Of those that can go on because of what is done next, this member is the first.
    pub(super) fn prioritize(&mut self, member: usize) -> Result<(), ReplayError> {
        match self.id(member) {
            Some(id) => Ok(self.harness.prioritize(id)?),
            None => Ok(()),
        }
    }

    /// Who has begun to pause since this was last asked.
    pub(super) fn new_pauses(&mut self) -> Result<Vec<Response>, ReplayError> {
        if !self.can_pause {
            return Ok(Vec::new());
        }
        let mut paused = Vec::new();
        let mut new = Vec::new();
        for Paused { session, before } in self.harness.paused()? {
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

    /// Lets the deadlock check of a member fire.
    pub(super) fn deadlock(&mut self, member: usize) -> Result<Vec<Response>, ReplayError> {
        let Some(id) = self.id(member) else {
            return Ok(Vec::new());
        };
        let completions = self.harness.deadlock(id)?;
        Ok(self.to_responses(completions))
    }

    /// Waits for a timer of a member that is due. Servers look at their timers now and then: InnoDB
    /// at those of lock waits once a second.
    pub(super) fn expire(&mut self, member: usize) -> Result<Vec<Response>, ReplayError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(100);
        const MAX_POLLS: usize = 20;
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

    /// The clients of these members go away without a word.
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

    /// Whether the server has yet to notice that a client of this process is gone.
    pub(super) fn has_orphans(&self, process: usize) -> bool {
        self.orphans.iter().any(|(owner, _)| *owner == process)
    }

    /// The server notices the ghosts of a process, or one of them, and ends them.
    pub(super) fn detect_disconnect(
        &mut self,
        process: usize,
        only: Option<SessionId>,
        first: Option<usize>,
    ) -> Result<Vec<Response>, ReplayError> {
        let mut kept = Vec::new();
        for (owner, id) in std::mem::take(&mut self.orphans) {
            if owner == process && only.is_none_or(|only| only == id) {
                self.harness.terminate(id)?;
            } else {
                kept.push((owner, id));
            }
        }
        self.orphans = kept;
        self.settle(first)
    }

    /// The server ends a session. Its client learns it with its next answer.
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

    /// The client closes a session politely.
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

    /// The connection is lost over a statement.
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

    /// A held statement runs now; its client does not hear the answer, but the schedule does.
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

    /// Who waits now.
    pub(super) fn blocked_sessions(&mut self) -> Result<Vec<BlockedSession>, ReplayError> {
        let blocked = self.harness.blocked()?;
        let label = |id: SessionId| {
            let member = self.entries.iter().find(|m| m.id == Some(id));
            let orphan = || self.orphans.iter().find(|(_, orphan)| *orphan == id);
            match (member, orphan()) {
                (Some(member), _) => member.label.clone(),
                // A ghost goes by the label that it had.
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

/// The answer as files write it: of a script, its error or its last reply.
pub(super) fn to_outcome(answer: &StatementResult) -> Outcome {
    match answer {
        StatementResult::Exec(result) => Outcome::from_result(result),
        StatementResult::Batch(Err(error)) => Outcome::Failed(error.clone()),
        StatementResult::Batch(Ok(BatchResult { replies, error, .. })) => {
            match (error, replies.last()) {
                (Some(error), _) => Outcome::Failed(error.clone()),
                (None, Some(reply)) => Outcome::Done(reply.clone()),
                (None, None) => Outcome::Done(QueryResult::default()),
            }
        }
    }
}
