//! Runs a request until it completes, fails or must wait, and resumes it after a wait.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_engine::database::{Progress, Request, Response, StatementId, terminated_error};
use rowlock_model::preemption::PointKind;
use rowlock_model::schedule::SessionId;
use rowlock_model::{BatchResult, DbError, QueryResult, Value};

use super::{ActiveRequest, Postgres};
use crate::session::state::{BlockState, PendingRequest, WaitReason};
use crate::session::statement::{Attempt, Interrupt};
use crate::{StatementJournal, errors};

impl Postgres {
    #[inline(always)]
    pub(super) fn drive_request(
        &mut self,
        session: SessionId,
        work: &mut ActiveRequest<'_>,
    ) -> Progress {
        if !work.attempt.fresh {
            // Other sessions have observed this transaction, which may end now. See
            // `Store::record_start_time_dependency`.
            self.store.now_micros();
        }
        let sql = match work.request {
            Request::Exec(id, _) => &self.texts[id.0 as usize],
            Request::Batch(text) => text,
        };
        self.store.plans.begin_request(sql);
        self.store.differences.begin_request(sql);
        // A client of the wire protocol says itself which statements it prepares.
        self.store.plans.may_be_prepared = matches!(work.request,
            Request::Exec(id, _) if !matches!(self.extended.get(id.0 as usize), Some(Some(_))));
        let result = self.run_request(session, work);
        let sql = match work.request {
            Request::Exec(id, _) => &self.texts[id.0 as usize],
            Request::Batch(text) => text,
        };
        self.store.observations.attribute(sql);
        match result {
            Ok(response) => {
                self.mark_idle(session);
                Progress::Done(response)
            }
            Err(waiting) => self.suspend(session, work, waiting),
        }
    }

    /// Suspends a blocked or paused request and saves its progress in the session.
    #[inline(never)]
    fn suspend(
        &mut self,
        session: SessionId,
        work: &mut ActiveRequest<'_>,
        waiting: WaitReason,
    ) -> Progress {
        let pauses = matches!(waiting, WaitReason::Pause(_));
        let awaits_lock = matches!(waiting, WaitReason::Lock);
        let since_micros = self.store.now_micros();
        let wait_rank = match waiting {
            WaitReason::Lock => self.rank_wait(session),
            _ => 0,
        };
        let lock_waits = self.count_lock_waits(session, work.attempt, pauses);
        self.store.record_long_lived_snapshot();
        self.store.record_listening(session);
        let attempt = &mut work.attempt;
        let pending = PendingRequest {
            request: work.request.clone(),
            results: std::mem::take(&mut work.results),
            journal: std::mem::replace(&mut attempt.journal, StatementJournal::new(session)),
            waiting,
            since_micros,
            wait_rank,
            lock_waits,
            has_head_start: false,
            start_micros: attempt.start_micros,
            stamp: attempt.stamp,
            notices_sent: attempt.notices_sent,
            insert_targets: std::mem::take(&mut attempt.insert_targets),
            uncommitted: attempt.uncommitted.take(),
        };
        self.store.set_pending(session, Some(Rc::new(pending)));
        if awaits_lock {
            self.record_stall_bound();
        }
        if pauses {
            Progress::Paused
        } else {
            Progress::Blocked
        }
    }

    /// Marks the session idle after a request has completed.
    #[inline(always)]
    fn mark_idle(&mut self, session: SessionId) {
        if self.store.tracks_views() {
            let now = self.store.now_unrecorded();
            self.store.session_mut(session).activity.change_micros = now;
        }
        if self.store.session(session).retained_stats.is_some() {
            self.store.session_mut(session).retained_stats = None;
        }
        self.store.record_listening(session);
        if self.store.has_listeners() {
            self.deliver_notifications();
        }
        let settings = &self.store.session(session).settings;
        if settings.is_plain() {
            return;
        }
        let settings = settings.get();
        let has_timers = settings.has_timeouts();
        let ends_idle = settings.idle_session_timeout_ms != 0
            || settings.idle_in_transaction_session_timeout_ms != 0;
        self.store.has_timers |= has_timers;
        if ends_idle {
            let now = self.store.now_micros();
            self.store.session_mut(session).idle_since_micros = now;
        }
    }

    #[inline(always)]
    fn run_request(
        &mut self,
        session: SessionId,
        work: &mut ActiveRequest<'_>,
    ) -> Result<Response, WaitReason> {
        let ActiveRequest {
            request,
            results,
            attempt,
        } = work;
        match request {
            Request::Exec(id, args) => self.run_exec(session, *id, args, attempt),
            Request::Batch(text) => self.run_batch(session, text, results, attempt),
        }
    }

    #[inline(always)]
    fn run_exec(
        &mut self,
        session: SessionId,
        id: StatementId,
        args: &[Value],
        attempt: &mut Attempt,
    ) -> Result<Response, WaitReason> {
        if let Some(Some(step)) = self.extended.get(id.0 as usize) {
            return self.run_extended(session, id, &Rc::clone(step), args, attempt);
        }
        let result = match self.prepared[id.0 as usize].clone() {
            Err(error) => Err(error),
            Ok(statements) => match &statements[..] {
                [] => return Ok(Response::Exec(Ok(QueryResult::tag("")))),
                [statement] => match self.statement(session, statement, args, attempt, true) {
                    Ok(query_result) => Ok(query_result),
                    Err(Interrupt::Wait(waiting)) => return Err(waiting),
                    Err(Interrupt::Error(error)) => Err(*error),
                },
                _ => Err(errors::multiple_commands()),
            },
        };
        Ok(Response::Exec(
            self.finish_statement_result(session, result),
        ))
    }

    /// Finishes a statement. On error, rolls back as much as the error requires.
    #[inline(always)]
    pub(super) fn finish_statement_result(
        &mut self,
        session: SessionId,
        result: Result<QueryResult, DbError>,
    ) -> Result<QueryResult, DbError> {
        if let Err(error) = &result {
            if error.code == terminated_error().code {
                // The session terminated itself.
                self.store.terminate_session(session, error.clone());
                return result;
            }
            self.store.fail_block(session);
        }
        if self.store.session(session).transaction.is_some() {
            self.store.end_statement(session);
            self.store.update_transaction_timer(session, Some(&result));
        }
        result
    }

    #[inline(never)]
    fn run_batch(
        &mut self,
        session: SessionId,
        text: &Arc<str>,
        results: &mut Vec<QueryResult>,
        attempt: &mut Attempt,
    ) -> Result<Response, WaitReason> {
        let statements = match self.script(text) {
            Ok(statements) => statements,
            Err(error) => {
                self.store.fail_block(session);
                return Ok(self.batch_response(session, Vec::new(), Some(error)));
            }
        };
        let count = statements.len();
        if count == 0 {
            // Even an empty query ends the implicit transaction of a pipeline.
            attempt.uncommitted = None;
            match self.commit_implicit(session, QueryResult::tag(""), attempt, true) {
                Ok(_) => {}
                Err(Interrupt::Wait(waiting)) => return Err(waiting),
                Err(Interrupt::Error(error)) => {
                    return Ok(self.batch_response(session, Vec::new(), Some(*error)));
                }
            }
        }
        while results.len() < count {
            let at = results.len();
            let last = at + 1 == count;
            if count > 1 && attempt.fresh && self.store.session(session).block == BlockState::Idle {
                self.store.session_mut(session).block = BlockState::Implicit;
            }
            self.describe_statement(session, at, &statements[at], None);
            let result = self.statement(session, &statements[at], &[], attempt, last);
            let result = match result {
                Ok(query_result) => Ok(query_result),
                Err(Interrupt::Wait(waiting)) => return Err(waiting),
                Err(Interrupt::Error(error)) => Err(*error),
            };
            match self.finish_statement_result(session, result) {
                Ok(query_result) => {
                    self.report_result(session, at, &query_result);
                    results.push(query_result);
                }
                Err(error) => {
                    let results = std::mem::take(results);
                    if self.store.session(session).terminated.is_some() {
                        return Ok(Response::Batch(Err(error)));
                    }
                    self.leave_implicit(session);
                    return Ok(self.batch_response(session, results, Some(error)));
                }
            }
            // All statements of a message share one `statement_timestamp()`.
            attempt.reset(session, attempt.start_micros);
            // A leading `BEGIN` does nothing that other sessions could notice.
            if results.last().is_some_and(|result| &*result.tag != "BEGIN") {
                self.store.preemptor.record_progress();
            }
            if !last && let Some(point) = self.store.preemptor.reach(PointKind::Statement, "") {
                return Err(WaitReason::Pause(point));
            }
        }
        self.leave_implicit(session);
        let results = std::mem::take(results);
        Ok(self.batch_response(session, results, None))
    }

    /// Closes an implicit block that has no transaction at the end of a message.
    pub(super) fn leave_implicit(&mut self, session: SessionId) {
        if self.store.session(session).block == BlockState::Implicit {
            self.store.session_mut(session).block = BlockState::Idle;
        }
    }

    fn batch_response(
        &self,
        session: SessionId,
        results: Vec<QueryResult>,
        error: Option<DbError>,
    ) -> Response {
        Response::Batch(Ok(BatchResult {
            replies: results,
            error,
            status: self.store.session(session).status(),
        }))
    }

    /// Fails a waiting request with `error` and returns the response. A `fatal` error also ends the
    /// session.
    pub(super) fn fail_request(
        &mut self,
        session: SessionId,
        error: DbError,
        fatal: bool,
    ) -> Response {
        let pending = self.store.session(session).pending.clone();
        if fatal {
            self.store.terminate_session(session, error.clone());
        } else {
            self.store.abort_request(session);
            self.store
                .update_transaction_timer(session, Some(&Err(error.clone())));
        }
        self.mark_idle(session);
        match pending.as_deref() {
            Some(PendingRequest {
                request: Request::Batch(_),
                results,
                ..
            }) if !fatal => self.batch_response(session, results.clone(), Some(error)),
            Some(PendingRequest {
                request: Request::Batch(_),
                ..
            }) => Response::Batch(Err(error)),
            _ => Response::Exec(Err(error)),
        }
    }

    /// Ends a lock wait with an error and resumes the statement, if it is in a block that may catch
    /// the error. Returns `None` otherwise.
    pub(super) fn fail_wait(&mut self, session: SessionId, error: &DbError) -> Option<Progress> {
        let pending = self.store.session(session).pending.as_ref()?;
        if !matches!(pending.waiting, WaitReason::Lock) || !pending.journal.may_catch() {
            return None;
        }
        self.store.cancel_wait(session);
        let state = self.store.session_mut(session);
        if let Some(pending) = &mut state.pending {
            Rc::make_mut(pending).journal.fail_wait(error.clone());
        }
        Some(self.resume(session))
    }

    pub(super) fn resume(&mut self, session: SessionId) -> Progress {
        let Some(pending) = self.store.set_pending(session, None) else {
            panic!("session {} has nothing to resume", session.0)
        };
        let pending = Rc::unwrap_or_clone(pending);
        if let WaitReason::Interrupted(response) = pending.waiting {
            self.mark_idle(session);
            return Progress::Done(*response);
        }
        let paused = match &pending.waiting {
            WaitReason::Pause(point) => Some(point.kind),
            _ => None,
        };
        self.store.preemptor.record_resume(paused);
        let mut run = pending.journal;
        // Between the statements of a message, the next one has not started.
        let fresh = paused == Some(PointKind::Statement) && run.suspended_state().is_none();
        run.rewind();
        let mut work = ActiveRequest {
            request: &pending.request,
            results: pending.results,
            attempt: &mut Attempt {
                journal: run,
                fresh,
                slept: matches!(pending.waiting, WaitReason::Sleep(_)),
                start_micros: pending.start_micros,
                stamp: pending.stamp,
                notices_sent: pending.notices_sent,
                insert_targets: Vec::new(),
                uncommitted: pending.uncommitted,
                lock_waits: pending.lock_waits,
            },
        };
        self.drive_request(session, &mut work)
    }
}
