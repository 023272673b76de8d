//! Routes the sessions of a harness or of the proxy through a real pooler in transaction mode.
//!
//! The pooler normally decides which server connection a transaction gets. To let the schedule
//! decide, every unused server connection is occupied by a *keeper*, a pooler client with an open
//! transaction. To assign a particular connection, its keeper ends its transaction, which makes
//! that connection the only free one. When the session's transaction ends, the keeper begins a new
//! one and gets the same connection back.

use std::sync::Arc;

use rowlock_model::preemption::PausePoint;
use rowlock_model::schedule::{SessionId, Statement};
use rowlock_model::{DbError, Host, QueryResult, Session, Value};
use rowlock_scenarios::harness::{HarnessError, Paused};

use super::{harness_error, with_context};
use crate::host::LiveHost;
use crate::postgres::PostgresTarget;
use crate::server::{PgBouncer, PostgresServer};
use crate::session::LiveSession;

/// A server connection of the pooler.
#[derive(Debug)]
struct ServerConnection {
    holder: LiveSession,
    /// The process ID of the backend.
    backend: i64,
    /// Whether no session has used the connection yet.
    unused: bool,
    /// The session to which the connection is assigned.
    user: Option<SessionId>,
}

/// Controls which server connection of a PgBouncer each session gets. It occupies every unassigned
/// server connection with an open transaction of a client of its own (a *keeper*), and ends that
/// transaction to hand the connection to a session. It also queues the sessions that wait for a
/// connection.
#[derive(Debug)]
pub(crate) struct PoolController {
    // Field order matters: the keepers must be dropped before the pooler.
    connections: Vec<ServerConnection>,
    queue: Vec<(SessionId, Statement)>,
    pooler: PgBouncer,
    database: String,
}

impl PoolController {
    /// Starts a pooler for `database` with `size` server connections, each initialized by the
    /// script `prepare`, and occupies all of them.
    pub(crate) async fn start(
        server: Arc<PostgresServer>,
        database: &str,
        size: u8,
        prepare: &str,
    ) -> Result<PoolController, HarnessError> {
        let pooler = PgBouncer::start(server, size, prepare);
        let pooler = pooler.map_err(|error| harness_error(error.to_string()))?;
        let mut pooled = PoolController {
            connections: Vec::new(),
            queue: Vec::new(),
            pooler,
            database: database.to_owned(),
        };
        for _ in 0..size {
            let host = LiveHost::new("rowlock keeper", pooled.target());
            let holder = host.connect().await;
            let mut holder = holder.map_err(with_context("cannot connect to the pooler"))?;
            let backend = occupy_connection(&mut holder).await?;
            pooled.connections.push(ServerConnection {
                holder,
                backend,
                unused: true,
                user: None,
            });
        }
        Ok(pooled)
    }

    /// Returns the target that connects to the database through the pooler.
    pub(crate) fn target(&self) -> PostgresTarget {
        self.pooler.target(&self.database)
    }

    /// Returns the backend process ID of a session, if it has a server connection.
    pub(super) fn backend(&self, session: SessionId) -> Option<i64> {
        let slot = self.connections.iter().find(|p| p.user == Some(session))?;
        Some(slot.backend)
    }

    /// Returns whether a session is waiting for a server connection.
    pub(super) fn is_queued(&self, session: SessionId) -> bool {
        self.queue.iter().any(|(queued, _)| *queued == session)
    }

    /// Returns the indexes of the free server connections that a session can be assigned.
    /// Connections that have never been used are interchangeable, so only the first of those is
    /// included.
    fn free_connections(&self) -> Vec<u8> {
        let mut fresh = false;
        let slots = self.connections.iter().zip(0u8..);
        slots
            .filter(|(slot, _)| {
                let is_free = slot.user.is_none() && (!slot.unused || !fresh);
                fresh |= is_free && slot.unused;
                is_free
            })
            .map(|(_, at)| at)
            .collect()
    }

    /// Returns whether a session may send `statement` now. If not, the statement is queued until
    /// [`route`](Self::route) is called.
    pub(super) async fn admit(
        &mut self,
        session: SessionId,
        statement: &Statement,
    ) -> Result<bool, HarnessError> {
        if self.backend(session).is_some() {
            return Ok(true);
        }
        if let ([only], true) = (&self.free_connections()[..], self.queue.is_empty()) {
            self.assign(session, *only, "").await?;
            return Ok(true);
        }
        self.queue.push((session, statement.clone()));
        Ok(false)
    }

    /// Assigns a server connection to the session at the head of the queue and returns its queued
    /// statement.
    pub(super) async fn route(
        &mut self,
        session: SessionId,
        slot: u8,
    ) -> Result<Statement, HarnessError> {
        let is_first = self
            .queue
            .first()
            .is_some_and(|(first, _)| *first == session);
        if !is_first || !self.free_connections().contains(&slot) {
            return Err(harness_error(format!(
                "session {} is not first in the queue for a server connection, or \
                 connection {} is not free",
                session.0,
                slot + 1
            )));
        }
        let (_, statement) = self.queue.remove(0);
        self.assign(session, slot, "").await?;
        Ok(statement)
    }

    /// Returns whether no session has the server connection `slot`.
    pub(crate) fn is_free(&self, slot: u8) -> bool {
        self.connections[usize::from(slot)].user.is_none()
    }

    /// Runs the script `prepare` on the free server connection `slot`, and leaves that connection to
    /// `session`, which must be the next to send a request. Returns the process ID of the backend.
    pub(crate) async fn assign(
        &mut self,
        session: SessionId,
        slot: u8,
        prepare: &str,
    ) -> Result<i64, HarnessError> {
        let slot = &mut self.connections[usize::from(slot)];
        let released = run_script(&mut slot.holder, &format!("ROLLBACK; {prepare}")).await;
        released.map_err(with_context(
            "cannot hand one of PgBouncer's server connections to a session",
        ))?;
        slot.unused = false;
        slot.user = Some(session);
        Ok(slot.backend)
    }

    /// Reclaims the server connections of `sessions`, whose transactions have ended. If the backend of one
    /// has been terminated, the pooler opens a replacement.
    pub(crate) async fn reclaim(&mut self, sessions: &[SessionId]) -> Result<(), HarnessError> {
        let is_due =
            |slot: &ServerConnection| slot.user.is_some_and(|user| sessions.contains(&user));
        while let Some(due) = self.connections.iter().position(is_due) {
            let backend = occupy_connection(&mut self.connections[due].holder).await?;
            // Several connections can become free at once, as when a commit ends the wait of another
            // statement. The pooler may then give the keeper of the slot `due` (the client that occupies
            // it while it is unused) the connection of another slot. The two slots swap their keepers in
            // that case, and a later iteration occupies `due`.
            let occupied = self
                .backends()
                .position(|known| known == backend)
                .unwrap_or(due);
            if let Ok([first, second]) = self.connections.get_disjoint_mut([due, occupied]) {
                std::mem::swap(&mut first.holder, &mut second.holder);
            }
            let slot = &mut self.connections[occupied];
            slot.user = None;
            slot.unused = slot.backend != backend;
            slot.backend = backend;
        }
        Ok(())
    }

    /// Removes a terminated session from the queue, and reclaims its server connection.
    pub(super) async fn remove_session(&mut self, session: SessionId) -> Result<(), HarnessError> {
        self.queue.retain(|(queued, _)| *queued != session);
        self.reclaim(&[session]).await
    }

    /// Returns the sessions that have a server connection, each with its backend process ID.
    pub(crate) fn users(&self) -> Vec<(SessionId, i64)> {
        let users = self.connections.iter();
        users
            .filter_map(|slot| Some((slot.user?, slot.backend)))
            .collect()
    }

    /// Returns the backend process IDs of all server connections.
    pub(crate) fn backends(&self) -> impl Iterator<Item = i64> {
        self.connections.iter().map(|slot| slot.backend)
    }

    /// Returns the sessions in the pooler's queue, if a server connection is free. They count as
    /// paused and not as blocked, because they wait only for the schedule to assign them a
    /// connection. If no connection is free, the list is empty.
    pub(super) fn paused(&self) -> Vec<Paused> {
        if self.free_connections().is_empty() {
            return Vec::new();
        }
        let paused = self.queue.iter().map(|(session, _)| Paused {
            session: *session,
            before: PausePoint::Pooler,
        });
        paused.collect()
    }

    /// If no server connection is free, returns the queued sessions and the sessions that hold the
    /// connections.
    pub(super) fn waiting(&self) -> (Vec<SessionId>, Vec<SessionId>) {
        if !self.free_connections().is_empty() {
            return (Vec::new(), Vec::new());
        }
        let mut users: Vec<SessionId> = self.users().into_iter().map(|(user, _)| user).collect();
        users.sort_unstable();
        (
            self.queue.iter().map(|(session, _)| *session).collect(),
            users,
        )
    }
}

/// Sends a script as one message, so that all of it runs on one server connection. Returns its last result.
async fn run_script(holder: &mut LiveSession, script: &str) -> Result<QueryResult, DbError> {
    let mut batch = holder.batch_execute(script).await?;
    match batch.error {
        Some(error) => Err(error),
        None => Ok(batch.replies.pop().unwrap_or_default()),
    }
}

/// Begins a transaction on one of Rowlock's own clients of the pooler, so that it occupies a free
/// server connection. Returns the process ID of that connection's backend.
async fn occupy_connection(holder: &mut LiveSession) -> Result<i64, HarnessError> {
    let context = "Rowlock cannot reserve one of PgBouncer's server connections";
    // The isolation level and the timeout that a session has left on the connection must not apply.
    let script = "BEGIN ISOLATION LEVEL READ COMMITTED; \
                  SET LOCAL idle_in_transaction_session_timeout = 0; SELECT pg_backend_pid()";
    let result = run_script(holder, script).await;
    let result = result.map_err(with_context(context))?;
    let pid = result.scalar().and_then(Value::as_int);
    pid.ok_or_else(|| harness_error(context))
}
