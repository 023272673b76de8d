//! The simulated [`Harness`], which replays an externally driven schedule on a simulated database.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rowlock_engine::database::{self, BoxedEngine, Engine, Progress, Request, ServerEvent};
use rowlock_engine::interrupt;
use rowlock_engine::protocol::{ClientRequest, ExtendedAction, ExtendedStatement};
use rowlock_engine::trace::{TraceLevel, Tracer};
use rowlock_explorer::Recorder;
use rowlock_model::client_action::ClientAction;
use rowlock_model::extended::Extended;
use rowlock_model::inspection::Trace;
use rowlock_model::plan::PlanChoice;
use rowlock_model::preemption::{PauseAt, PreemptionPoint};
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::server_id::ServerIdKind;
use rowlock_model::{DbError, Dialect, Isolation, QueryResult};
use rowlock_scenarios::harness::{
    Blocked, Completion, Decision, Harness, HarnessError, MySqlClient, Paused, Pauses, Plans,
    Pooler, Simulation, StatementResult, Tracing, Waiters,
};

/// A session opened through the harness.
#[derive(Clone, Debug)]
struct SessionSlot {
    /// The session's ID in the database. It differs from the harness's own number for it, because
    /// setup scripts and queries also open sessions.
    id: SessionId,
    label: String,
    /// Whether one of its statements is in flight.
    running: bool,
    /// The statement that it sent last.
    sql: Arc<str>,
    /// Whether its last step has left an implicit transaction open, which the next step continues.
    awaits_sync: bool,
}

/// A replay harness for any simulated database.
///
/// Where the server leaves open which of several sessions resumes first, [`Harness::settle`] picks
/// the one that has waited longest.
pub struct SimHarness {
    fresh: Box<dyn FnMut() -> BoxedEngine>,
    db: BoxedEngine,
    version: String,
    sessions: Vec<SessionSlot>,
    /// The waiting sessions, longest waiter first.
    waiting: Vec<SessionId>,
    completions: Vec<Completion>,
    /// The index of the alternative to take at each successive point where the server's order is
    /// unspecified, such as which of two waiting sessions resumes first. The default is 0.
    planned_choices: Vec<u16>,
    decisions: Vec<Decision>,
    /// The sessions whose deadlock check may fire.
    victims: Vec<SessionId>,
    /// The sessions that must not resume yet.
    held: Vec<SessionId>,
    /// The point at which each session pauses in its next step.
    pauses: Vec<(SessionId, PauseAt)>,
    holds_waiters: bool,
    /// The query plans to use after each reset, once the caller has set any.
    plans: Option<Vec<PlanChoice>>,
    recorder: Option<Recorder>,
}

impl fmt::Debug for SimHarness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimHarness")
            .field("db", &self.db)
            .field("sessions", &self.sessions)
            .finish_non_exhaustive()
    }
}

fn failure(message: impl Into<String>) -> HarnessError {
    HarnessError::new(message)
}

/// Fails if a limit has been reached, which invalidates the state of the database.
pub(crate) fn check_limits() -> Result<(), HarnessError> {
    interrupt::poll_now().map_err(|error| failure(&*error.message))
}

fn convert_response(response: database::Response) -> StatementResult {
    match response {
        database::Response::Exec(result) => StatementResult::Exec(result),
        database::Response::Batch(result) => StatementResult::Batch(result),
    }
}

/// Returns the request that repeats a program's step of the extended query protocol, if `statement`
/// is one. So is any single statement that ends the implicit transaction of such a step.
fn extended_request(statement: &Statement, awaits_sync: bool) -> Option<ClientRequest> {
    let step = match &statement.extended {
        Some(step) => Extended::clone(step),
        None if awaits_sync && !statement.batch => Extended::default(),
        None => return None,
    };
    let (action, sql) = match step.parsed_sql {
        Some(sql) => (ExtendedAction::Describe, sql),
        None => (ExtendedAction::Execute, Arc::clone(&statement.sql)),
    };
    let extended = ExtendedStatement {
        sql,
        parameter_types: step.parameter_types.into(),
        action,
        syncs: !step.omits_sync,
        prepared: None,
    };
    let args = statement.args.as_slice().into();
    Some(ClientRequest::Extended(extended, args))
}

impl SimHarness {
    /// Creates a harness that calls `create` for a new database on each [`Harness::reset`].
    /// `version` appears in reports, for example `simulated PostgreSQL 15`.
    pub fn new<D: Engine>(
        version: impl Into<String>,
        mut create: impl FnMut() -> D + 'static,
    ) -> SimHarness {
        SimHarness::boxed(version, move || Box::new(create()))
    }

    /// Like [`new`](Self::new), for a server whose type is not known at compile time.
    pub fn boxed(
        version: impl Into<String>,
        mut fresh: impl FnMut() -> BoxedEngine + 'static,
    ) -> SimHarness {
        let mut db = fresh();
        db.enable_system_views();
        SimHarness {
            db,
            fresh: Box::new(fresh),
            version: version.into(),
            sessions: Vec::new(),
            waiting: Vec::new(),
            completions: Vec::new(),
            planned_choices: Vec::new(),
            decisions: Vec::new(),
            victims: Vec::new(),
            held: Vec::new(),
            pauses: Vec::new(),
            holds_waiters: true,
            plans: None,
            recorder: None,
        }
    }

    /// Returns the database, for inspection.
    pub fn database(&mut self) -> &mut BoxedEngine {
        &mut self.db
    }

    fn slot(&self, session: SessionId) -> Result<&SessionSlot, HarnessError> {
        self.sessions
            .get(usize::from(session.0))
            .ok_or_else(|| failure(format!("there is no session {}", session.0)))
    }

    /// Maps a database session id to the harness's session id.
    fn harness_id(&self, id: SessionId) -> Option<SessionId> {
        let at = self.sessions.iter().position(|slot| slot.id == id)?;
        Some(SessionId(at as u8))
    }

    /// Calls `run` to advance a statement of `session`. If a pause point is set for that session,
    /// the statement stops there. Records whether it has finished, blocked or paused.
    fn step(
        &mut self,
        session: SessionId,
        run: impl FnOnce(&mut BoxedEngine) -> Progress,
    ) -> Result<(), HarnessError> {
        let selected = self.pauses.iter().find(|(other, _)| *other == session);
        self.db.set_pause(selected.map(|(_, at)| at.clone()));
        let SessionSlot { label, sql, .. } = self.slot(session)?.clone();
        let activity = || interrupt::describe_statement(format_args!("session `{label}`"), &sql);
        let progress = interrupt::during(activity, || self.traced(run));
        self.db.set_pause(None);
        self.handle_progress(session, progress);
        check_limits()
    }

    /// Runs an operation on the database, and passes its reads and writes to the recorder.
    fn traced<R>(&mut self, run: impl FnOnce(&mut BoxedEngine) -> R) -> R {
        let Some(recorder) = &mut self.recorder else {
            return run(&mut self.db);
        };
        if let Some(tracer) = self.db.tracer() {
            tracer.begin(TraceLevel::Rows);
        }
        let result = run(&mut self.db);
        recorder.add_events(&self.db.tracer().map(Tracer::end).unwrap_or_default());
        result
    }

    fn handle_progress(&mut self, session: SessionId, progress: Progress) {
        let slot = &mut self.sessions[usize::from(session.0)];
        match progress {
            // A paused statement continues only when the schedule says so.
            Progress::Paused => {
                slot.running = true;
                self.waiting.retain(|other| *other != session);
            }
            Progress::Blocked => {
                slot.running = true;
                if !self.waiting.contains(&session) {
                    self.waiting.push(session);
                }
            }
            Progress::Done(done) => {
                // A timer may terminate an idle session, which produces no completion.
                if std::mem::take(&mut slot.running) {
                    self.completions.push(Completion {
                        session,
                        result: convert_response(done),
                    });
                }
                self.waiting.retain(|other| *other != session);
            }
        }
    }

    /// Returns the pending server events of the harness's sessions.
    fn pending(&self) -> Vec<(SessionId, ServerEvent)> {
        let mut events = Vec::new();
        self.db.pending(&mut events);
        let count = |internal: &ServerEvent| match internal {
            ServerEvent::Resume(s)
            | ServerEvent::Continue(s)
            | ServerEvent::Route(s, _)
            | ServerEvent::Deadlock(s)
            | ServerEvent::Expire(s) => *s,
        };
        events
            .into_iter()
            .filter_map(|internal| Some((self.harness_id(count(&internal))?, internal)))
            .collect()
    }

    /// Picks the next server event: an expired timer, or else a session that can resume. The order
    /// among several sessions is unspecified. By default the harness picks `first`, then the
    /// longest waiter.
    fn next_event(&mut self, first: Option<SessionId>) -> Option<(SessionId, ServerEvent)> {
        let position = |session: SessionId| self.waiting.iter().position(|other| *other == session);
        let mut pending = self.pending();
        pending.retain(|(session, internal)| match internal {
            ServerEvent::Deadlock(_) | ServerEvent::Continue(_) | ServerEvent::Route(..) => false,
            ServerEvent::Resume(_) => !self.held.contains(session),
            ServerEvent::Expire(_) => true,
        });
        // If InnoDB's purge is delayed, it need never run. So a session that only the purge can
        // wake is resumed last, and only if it is `first`.
        let woken_by_purge = self.sessions_woken_by_purge();
        let (by_purge, mut pending): (Vec<_>, Vec<_>) = pending.into_iter().partition(
            |(_, event)| matches!(event, ServerEvent::Resume(id) if woken_by_purge.contains(id)),
        );
        if pending.is_empty() {
            let mut by_purge = by_purge.into_iter();
            return by_purge.find(|(session, _)| Some(*session) == first);
        }
        pending.sort_by_key(|(session, internal)| {
            let timer = matches!(internal, ServerEvent::Expire(_));
            (
                !timer,
                Some(*session) != first,
                position(*session),
                *session,
            )
        });
        match pending.first()? {
            timer @ (_, ServerEvent::Expire(_)) => Some(*timer),
            _ => Some(pending[self.choose_alternative(pending.len())]),
        }
    }

    /// Returns the database's IDs of the sessions that can resume only if InnoDB purges
    /// delete-marked records. The list is empty unless the selected plans delay that purge.
    fn sessions_woken_by_purge(&self) -> Vec<SessionId> {
        let mut plans = self.plans.iter().flatten();
        if !plans.any(PlanChoice::is_delayed_purge) {
            return Vec::new();
        }
        let waits = self.db.waits().into_iter().filter(|wait| !wait.granted);
        waits.map(|wait| wait.session).collect()
    }

    /// Picks one of `count` alternatives and records the decision.
    fn choose_alternative(&mut self, count: usize) -> usize {
        if count < 2 {
            return 0;
        }
        let choice = self
            .planned_choices
            .get(self.decisions.len())
            .copied()
            .unwrap_or(0);
        let count = count as u16;
        let taken = choice.min(count - 1);
        self.decisions.push(Decision {
            taken,
            alternatives: count,
        });
        usize::from(taken)
    }

    /// Runs a query in a temporary session and undoes its effects.
    fn run_query(&mut self, sql: &str) -> Result<QueryResult, DbError> {
        let mark = self.db.mark();
        let statement = self.db.prepare(sql);
        let session = self.db.connect(None);
        let request = Request::Exec(statement, [].into());
        let result = match self.db.submit(session, &request) {
            Progress::Done(database::Response::Exec(result)) => result,
            Progress::Done(database::Response::Batch(_)) => {
                unreachable!("a statement got a script response")
            }
            Progress::Blocked | Progress::Paused => Err(DbError::unsupported(
                "a query that blocks while checking the state of a run",
                None,
            )),
        };
        self.db.undo_to(mark);
        result
    }
}

impl Harness for SimHarness {
    fn dialect(&self) -> Dialect {
        self.db.dialect()
    }

    fn version(&mut self) -> Result<String, HarnessError> {
        Ok(self.version.clone())
    }

    fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError> {
        self.db = (self.fresh)();
        self.db.enable_system_views();
        self.sessions.clear();
        self.waiting.clear();
        self.completions.clear();
        self.decisions.clear();
        self.victims.clear();
        self.held.clear();
        self.pauses.clear();
        for script in setup {
            rowlock_engine::setup::run(&mut self.db, script, setup).map_err(HarnessError::setup)?;
        }
        if let Some(plans) = &self.plans {
            self.db.use_plans(plans);
        }
        Ok(())
    }

    fn connect(
        &mut self,
        label: &str,
        isolation: Option<Isolation>,
    ) -> Result<SessionId, HarnessError> {
        let id = self.db.connect_client(isolation, label);
        if let Some(server) = self.db.protocol() {
            server.keep_notifications(id);
        }
        let session = SessionId(self.sessions.len() as u8);
        self.sessions.push(SessionSlot {
            id,
            label: label.to_owned(),
            running: false,
            sql: "".into(),
            awaits_sync: false,
        });
        Ok(session)
    }

    fn send(&mut self, session: SessionId, statement: &Statement) -> Result<(), HarnessError> {
        let SessionSlot { id, running, .. } = *self.slot(session)?;
        if running {
            return Err(failure(format!("session {} is busy", session.0)));
        }
        let slot = &mut self.sessions[usize::from(session.0)];
        slot.running = true;
        slot.sql = statement.text();
        let extended = extended_request(statement, slot.awaits_sync);
        slot.awaits_sync = statement.extended.as_ref().is_some_and(|it| it.omits_sync);
        if statement.action() == Some(&ClientAction::PollNotification) && !self.db.is_terminated(id)
        {
            let server = self.db.protocol();
            let server = server.filter(|server| server.protocol_dialect() == Dialect::Postgres);
            let server = server.ok_or_else(|| failure("this server has no notifications"))?;
            let result = ClientAction::notification_result(server.take_kept_notification(id));
            self.handle_progress(
                session,
                Progress::Done(database::Response::Exec(Ok(result))),
            );
            return Ok(());
        }
        self.step(session, |db| {
            let request = if let Some((extended, server)) = extended.zip(db.protocol()) {
                extended.prepare(server)
            } else if statement.batch {
                Request::Batch(statement.sql.clone())
            } else {
                Request::Exec(db.prepare(&statement.sql), statement.args.as_slice().into())
            };
            db.submit(id, &request)
        })
    }

    fn settle(&mut self, first: Option<SessionId>) -> Result<Vec<Completion>, HarnessError> {
        let mut first = first;
        while let Some((session, internal)) = self.next_event(first) {
            if Some(session) == first {
                first = None;
            }
            self.step(session, |db| db.apply_event(internal))?;
        }
        Ok(std::mem::take(&mut self.completions))
    }

    fn blocked(&mut self) -> Result<Vec<Blocked>, HarnessError> {
        let waits = self.db.waits();
        let mut blocked: Vec<Blocked> = waits
            .into_iter()
            .filter_map(|wait| {
                let mut blockers: Vec<SessionId> = wait
                    .blockers
                    .iter()
                    .filter_map(|id| self.harness_id(*id))
                    .collect();
                blockers.sort_unstable();
                Some(Blocked {
                    session: self.harness_id(wait.session)?,
                    blockers,
                    names_blockers: true,
                    object: wait.object,
                })
            })
            .collect();
        blocked.sort_unstable_by_key(|blocked| blocked.session);
        Ok(blocked)
    }

    fn deadlock(&mut self, victim: SessionId) -> Result<Vec<Completion>, HarnessError> {
        // If the deadlock checks of several planned victims can fire, their order is unspecified.
        // The check of `victim` is the default.
        let victims = &self.victims;
        let mut checks = self.pending();
        checks.retain(|(session, internal)| {
            let planned = *session == victim || victims.contains(session);
            matches!(internal, ServerEvent::Deadlock(_)) && planned
        });
        checks.sort_by_key(|(session, _)| (*session != victim, *session));
        if checks.first().is_none_or(|(session, _)| *session != victim) {
            return Err(failure(format!("session {} is not deadlocked", victim.0)));
        }
        let (session, internal) = checks[self.choose_alternative(checks.len())];
        self.step(session, |db| db.apply_event(internal))?;
        self.settle(None)
    }

    fn plan_victims(&mut self, victims: &[SessionId]) -> Result<(), HarnessError> {
        self.victims = victims.to_vec();
        Ok(())
    }

    fn drop_client(&mut self, session: SessionId) -> Result<(), HarnessError> {
        if self.db.dialect() == Dialect::Sqlite {
            // SQLite has no server. The operating system releases the locks of a dead process.
            return self.terminate(session);
        }
        // The server detects the disconnect only when `terminate` is called.
        self.slot(session).map(|_| ())
    }

    fn terminate(&mut self, session: SessionId) -> Result<(), HarnessError> {
        let SessionSlot { id, .. } = *self.slot(session)?;
        if self.db.is_terminated(id) {
            return Ok(());
        }
        self.traced(|db| db.terminate(id));
        let error = database::terminated_error();
        self.handle_progress(
            session,
            Progress::Done(database::Response::Exec(Err(error))),
        );
        Ok(())
    }

    fn advance(&mut self, by: Duration) -> Result<(), HarnessError> {
        let micros =
            i64::try_from(by.as_micros()).map_err(|_| failure("the duration is too long"))?;
        let now = self.db.now_micros();
        self.db.set_now_micros(now.saturating_add(micros));
        Ok(())
    }

    fn query(&mut self, sql: &str) -> Result<Result<QueryResult, DbError>, HarnessError> {
        let activity = || interrupt::describe_statement("the query of a property", sql);
        let result = interrupt::during(activity, || self.run_query(sql));
        check_limits().map(|()| result)
    }

    fn pauses(&mut self) -> Option<&mut dyn Pauses> {
        Some(self)
    }

    fn waiters(&mut self) -> Option<&mut dyn Waiters> {
        self.holds_waiters.then_some(self)
    }

    fn plans(&mut self) -> Option<&mut dyn Plans> {
        Some(self)
    }

    fn pooler(&mut self) -> Option<&mut dyn Pooler> {
        Some(self)
    }

    fn mysql_client(&mut self) -> Option<&mut dyn MySqlClient> {
        matches!(self.dialect(), Dialect::MySql | Dialect::MariaDb).then_some(self)
    }

    fn tracing(&mut self) -> Option<&mut dyn Tracing> {
        Some(self)
    }

    fn simulation(&mut self) -> Option<&mut dyn Simulation> {
        Some(self)
    }
}

impl Pauses for SimHarness {
    fn prepare_pauses(&mut self, _: &[PauseAt]) -> Result<(), HarnessError> {
        Ok(())
    }

    fn set_pauses(&mut self, pauses: &[(SessionId, PauseAt)]) -> Result<(), HarnessError> {
        self.pauses = pauses.to_vec();
        Ok(())
    }

    fn paused(&mut self) -> Result<Vec<Paused>, HarnessError> {
        let pauses = self.db.pauses().into_iter();
        let here = pauses.filter_map(|pause| {
            Some(Paused {
                session: self.harness_id(pause.session)?,
                before: pause.before,
            })
        });
        Ok(here.collect())
    }

    fn proceed(&mut self, session: SessionId) -> Result<(), HarnessError> {
        let SessionSlot { id, .. } = *self.slot(session)?;
        let event = ServerEvent::Continue(id);
        if !self.pending().contains(&(session, event)) {
            return Err(failure(format!("session {} is not paused", session.0)));
        }
        self.step(session, |db| db.apply_event(event))
    }

    fn exact_pauses(&self) -> &[PreemptionPoint] {
        &[]
    }
}

impl Waiters for SimHarness {
    fn hold(&mut self, sessions: &[SessionId]) -> Result<(), HarnessError> {
        self.held = sessions.to_vec();
        Ok(())
    }

    fn prioritize(&mut self, _: SessionId) -> Result<(), HarnessError> {
        Ok(())
    }
}

impl Plans for SimHarness {
    fn set_plans(&mut self, plans: &[PlanChoice]) {
        self.plans = Some(plans.to_vec());
    }

    fn alternative_plans(&self) -> Vec<PlanChoice> {
        self.db.alternative_plans()
    }

    fn unforced_plans(&self) -> Vec<PlanChoice> {
        Vec::new()
    }
}

impl Pooler for SimHarness {
    fn pool(&mut self, size: u8) -> Result<(), HarnessError> {
        self.db
            .set_pool_size(size)
            .map_err(|error| failure(error.message.to_string()))
    }

    fn route(&mut self, session: SessionId, backend: u8) -> Result<(), HarnessError> {
        let SessionSlot { id, .. } = *self.slot(session)?;
        let event = ServerEvent::Route(id, backend);
        if !self.pending().contains(&(session, event)) {
            let message = format!(
                "session {} is not first in the queue for a server connection, or \
                 connection {} is not free",
                session.0,
                u16::from(backend) + 1
            );
            return Err(failure(message));
        }
        self.step(session, |db| db.apply_event(event))
    }
}

impl MySqlClient for SimHarness {
    fn count_found_rows(&mut self, found_rows: bool) {
        self.db.set_found_rows(found_rows);
    }

    fn info(&self, session: SessionId) -> Option<String> {
        self.db.info(self.slot(session).ok()?.id)
    }
}

impl Tracing for SimHarness {
    fn start_trace(&mut self) {
        self.recorder = Some(Recorder::default());
    }

    fn trace_state(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.add_state(&mut self.db);
        }
    }

    fn finish_trace(&mut self) -> Option<Trace> {
        let recorder = self.recorder.take()?;
        let sessions = self
            .sessions
            .iter()
            .map(|slot| (slot.id, slot.label.clone()));
        Some(recorder.finish(&self.db, sessions.collect()))
    }
}

impl Simulation for SimHarness {
    fn set_decisions(&mut self, choices: &[u16]) {
        self.planned_choices = choices.to_vec();
    }

    fn decisions(&self) -> Vec<Decision> {
        self.decisions.clone()
    }

    fn set_holds_waiters(&mut self, holds_waiters: bool) {
        self.holds_waiters = holds_waiters;
    }

    fn server_id_kind(&self, number: i64) -> Option<ServerIdKind> {
        rowlock_engine::server_ids::server_id_kind(self.db.dialect(), number)
    }

    fn check_limits(&self) -> Result<(), HarnessError> {
        check_limits()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rowlock_explorer::toy::{Mutant, Toy};

    fn statement(sql: &str) -> Statement {
        Statement::new(sql, Vec::new())
    }

    #[test]
    fn waiter_resumes_when_lock_is_released() {
        let mut harness = SimHarness::new("toy", || Toy::new(2).with(Mutant::ClaimWaits));
        harness.reset(&[]).unwrap();
        let sessions: Vec<SessionId> = (0..3)
            .map(|_| harness.connect("s", None).unwrap())
            .collect();
        for session in &sessions {
            harness.send(*session, &statement("claim")).unwrap();
        }
        let done = |harness: &mut SimHarness, first| -> Vec<u8> {
            let completions = harness.settle(first).unwrap();
            completions.iter().map(|c| c.session.0).collect()
        };
        assert_eq!(done(&mut harness, None), [0]);
        let blocked: Vec<(u8, Vec<SessionId>)> = harness
            .blocked()
            .unwrap()
            .into_iter()
            .map(|blocked| (blocked.session.0, blocked.blockers))
            .collect();
        assert_eq!(blocked, [(1, vec![SessionId(0)]), (2, vec![SessionId(0)])]);
        harness.send(sessions[0], &statement("commit")).unwrap();
        // Session 2 takes the next row immediately, and session 1 then waits for it.
        assert_eq!(done(&mut harness, Some(sessions[2])), [0, 2]);
        harness.terminate(sessions[2]).unwrap();
        assert_eq!(done(&mut harness, None), [1]);
    }
}
