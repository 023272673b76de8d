//! Implements [`Protocol`] for the pooler, so that unmodified programs can connect through it.

use std::rc::Rc;
use std::sync::Arc;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Isolation};

use super::{Client, Poolable, PooledClient, Pooler};
use crate::database::{Progress, StatementId};
use crate::protocol::{ExtendedStatement, Protocol, SessionReport};

impl<D: Poolable> Pooler<D> {
    /// Returns the server session of a client that bypasses the pooler. Only such a client receives
    /// notifications while it is idle.
    fn direct_session(&self, session: SessionId) -> Option<SessionId> {
        match self.client(session) {
            Client::Direct(inner) => Some(*inner),
            Client::Pooled(_) => None,
        }
    }
}

impl<D: Poolable> Protocol for Pooler<D> {
    fn protocol_dialect(&self) -> Dialect {
        self.db.protocol_dialect()
    }

    fn has_pooler(&self) -> bool {
        self.size > 0
    }

    fn is_pool_exhausted(&self) -> bool {
        !self.pool.queue.is_empty() && self.free_backends().is_empty()
    }

    fn prepare_extended(&mut self, statement: &ExtendedStatement) -> StatementId {
        self.db.prepare_extended(statement)
    }

    fn extended_statement(&self, statement: StatementId) -> Option<ExtendedStatement> {
        self.db.extended_statement(statement)
    }

    fn attach(&mut self, session: SessionId) {
        match self.direct_session(session) {
            Some(inner) => self.db.attach(inner),
            None => self.change_client(session, |client| client.is_attached = true),
        }
    }

    fn take_report(&mut self, session: SessionId) -> SessionReport {
        let mut report = SessionReport::default();
        match self.server_session(session) {
            Some(inner) => report = self.db.take_report(inner),
            None => self.change_client(session, |client| {
                report = Rc::unwrap_or_clone(client.report.take().unwrap_or_default());
            }),
        }
        // The locks and the other objects of a backend do not end with the connection of a pooled client.
        report.has_session_objects &= self.direct_session(session).is_some();
        report
    }

    fn has_notifications(&self, session: SessionId) -> bool {
        self.direct_session(session)
            .is_some_and(|inner| self.db.has_notifications(inner))
    }

    fn keep_notifications(&mut self, session: SessionId) {
        if let Some(inner) = self.direct_session(session) {
            self.db.keep_notifications(inner);
        }
    }

    fn has_kept_notification(&self, session: SessionId) -> bool {
        self.direct_session(session)
            .is_some_and(|inner| self.db.has_kept_notification(inner))
    }

    fn take_kept_notification(&mut self, session: SessionId) -> Option<(Arc<str>, Arc<str>)> {
        self.db
            .take_kept_notification(self.direct_session(session)?)
    }

    fn cancel(&mut self, session: SessionId) -> Option<Progress> {
        let inner = self.server_session(session)?;
        let progress = self.with_tracing(|db| db.cancel(inner))?;
        Some(self.finish_request(session, progress))
    }

    fn deadlock_check_micros(&self, session: SessionId) -> Option<i64> {
        self.db.deadlock_check_micros(self.server_session(session)?)
    }

    fn startup_settings(&self) -> Vec<(Arc<str>, Arc<str>)> {
        self.db.startup_settings()
    }

    /// Returns 0 for a client that has no backend.
    fn backend_pid(&self, session: SessionId) -> i32 {
        self.server_session(session)
            .map_or(0, |inner| self.db.backend_pid(inner))
    }

    fn start_clock(&mut self, now_micros: i64) {
        self.db.start_clock(now_micros);
    }

    /// The session bypasses the pooler, because this is how the programs of a setup connect.
    fn accept(&mut self, closed: Option<SessionId>) -> Result<SessionId, DbError> {
        let closed = closed.and_then(|session| self.direct_session(session));
        let inner = self.db.accept(closed)?;
        let reused = self.client_session(inner);
        Ok(reused.unwrap_or_else(|| self.add_client(Client::Direct(inner))))
    }

    fn reopen(&mut self, session: SessionId, isolation: Option<Isolation>) {
        match self.direct_session(session) {
            Some(inner) => self.db.reopen(inner, isolation),
            None => self.change_client(session, |client| *client = PooledClient::default()),
        }
    }

    fn discard_history(&mut self) {
        self.journal.clear();
        self.db.discard_history();
    }
}
