//! Implements [`Protocol`], through which clients of the wire protocol reach the server.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Database, Progress, Response, StatementId};
use rowlock_engine::protocol::{ExtendedAction, ExtendedStatement, Protocol, SessionReport};
use rowlock_model::schedule::{ProtocolStep, SessionId};
use rowlock_model::{DbError, Dialect, Isolation, Value};

use super::{Postgres, parse};
use crate::errors;
use crate::session::report::startup_settings;
use crate::session::settings::{SettingStack, Settings};
use crate::session::state::{SessionState, WaitReason};
use crate::session::statement::{Attempt, Interrupt};
use crate::txn::two_phase::FIRST_DUMMY_SESSION;

/// The number of sessions that clients can open. The remaining IDs are left for the sessions that
/// run setup scripts and evaluate properties.
const MAX_CONNECTIONS: u8 = FIRST_DUMMY_SESSION - 12;

impl Postgres {
    pub(super) fn default_settings(&self, isolation: Option<Isolation>) -> Settings {
        let mut settings = Settings::new(isolation.unwrap_or(Isolation::ReadCommitted));
        settings.server_version = self.store.server_version;
        settings
    }

    /// Runs or resumes the step of the extended query protocol that was prepared as `id`.
    #[inline(never)]
    pub(super) fn run_extended(
        &mut self,
        session: SessionId,
        id: StatementId,
        step: &ExtendedStatement,
        values: &[Value],
        attempt: &mut Attempt,
    ) -> Result<Response, WaitReason> {
        let result = match self.prepared[id.0 as usize].clone() {
            Err(error) => Err(error),
            Ok(statements) => {
                match self.extended_step(session, step, &statements, values, attempt) {
                    Ok(result) => Ok(result),
                    Err(Interrupt::Wait(waiting)) => return Err(waiting),
                    Err(Interrupt::Error(error)) => Err(*error),
                }
            }
        };
        let result = self.finish_statement_result(session, result);
        if step.syncs {
            self.leave_implicit(session);
        }
        Ok(Response::Exec(result))
    }
}

impl Protocol for Postgres {
    fn protocol_dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn prepare_extended(&mut self, statement: &ExtendedStatement) -> StatementId {
        if let Some(id) = self.extended_ids.get(statement) {
            return *id;
        }
        let at = self.prepared.len();
        let id = StatementId::new(at, statement);
        let script = parse(&statement.sql, self.store.server_version);
        self.prepared.push(script);
        self.texts.push(match statement.action {
            ExtendedAction::Execute | ExtendedAction::Initialize { .. } => {
                Arc::clone(&statement.sql)
            }
            ExtendedAction::Describe => ProtocolStep::Parse.comment().into(),
            ExtendedAction::Sync => ProtocolStep::Sync.comment().into(),
        });
        self.extended.resize(at, None);
        self.extended.push(Some(Rc::new(statement.clone())));
        self.extended_ids.insert(statement.clone(), id);
        id
    }

    fn extended_statement(&self, statement: StatementId) -> Option<ExtendedStatement> {
        let step = self.extended.get(statement.0 as usize)?;
        step.as_deref().cloned()
    }

    fn attach(&mut self, session: SessionId) {
        self.start_reporting(session);
    }

    fn take_report(&mut self, session: SessionId) -> SessionReport {
        self.drain_report(session)
    }

    fn has_notifications(&self, session: SessionId) -> bool {
        !self.is_busy(session) && self.has_unreported_notifications(session)
    }

    fn keep_notifications(&mut self, session: SessionId) {
        self.store.keep_notifications(session);
    }

    fn has_kept_notification(&self, session: SessionId) -> bool {
        self.store.has_kept_notification(session)
    }

    fn take_kept_notification(&mut self, session: SessionId) -> Option<(Arc<str>, Arc<str>)> {
        self.deliver_notifications();
        self.store.take_kept_notification(session)
    }

    fn cancel(&mut self, session: SessionId) -> Option<Progress> {
        let pending = self.store.session(session).pending.as_ref()?;
        let is_interrupted = matches!(pending.waiting, WaitReason::Interrupted(_));
        self.store.record_view_write();
        let error = errors::canceled_by_user();
        let progress = if is_interrupted {
            self.resume(session)
        } else if let Some(progress) = self.fail_wait(session, &error) {
            progress
        } else {
            Progress::Done(self.fail_request(session, error, false))
        };
        self.store.end_clock_tracking(&progress, false);
        Some(progress)
    }

    fn deadlock_check_micros(&self, session: SessionId) -> Option<i64> {
        let mut timers = self.deadlock_timers().into_iter();
        Some(timers.find(|timer| timer.session == session)?.at_micros)
    }

    fn startup_settings(&self) -> Vec<(Arc<str>, Arc<str>)> {
        startup_settings(&self.default_settings(None))
    }

    fn backend_pid(&self, session: SessionId) -> i32 {
        self.store.pid(session) as i32
    }

    fn start_clock(&mut self, now_micros: i64) {
        self.store.is_clock_unbounded = true;
        self.store.set_now_micros(now_micros);
    }

    fn accept(&mut self, closed: Option<SessionId>) -> Result<SessionId, DbError> {
        if let Some(session) = closed.filter(|session| self.is_terminated(*session)) {
            self.reopen(session, None);
            return Ok(session);
        }
        if self.store.session_count() >= MAX_CONNECTIONS {
            let message = "sorry, too many clients already";
            return Err(DbError::postgres("53300", message));
        }
        Ok(self.connect(None))
    }

    fn reopen(&mut self, session: SessionId, isolation: Option<Isolation>) {
        let settings = SettingStack::new(self.default_settings(isolation));
        let fresh = SessionState::new(settings, self.now_micros());
        let state = self.store.session_mut(session);
        let generated = state.generated.discarded();
        let predecessors = state.predecessors + u32::from(state.terminated.is_some());
        *state = SessionState {
            generated,
            predecessors,
            ..fresh
        };
    }

    fn discard_history(&mut self) {
        self.store.world.clear_undo_log();
    }
}
