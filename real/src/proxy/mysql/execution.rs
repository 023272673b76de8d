//! The operations of a run that need statements or knowledge specific to MySQL.

use std::cell::RefCell;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, TransactionStatus, sql_text};
use rowlock_mysql_packets::Login;

use super::Session;
use super::session::mentions_lock;
use crate::client::Backend;
use crate::harness::mysql::MySqlHarness;
use crate::proxy::Halt;
use crate::proxy::connection::Connection;
use crate::proxy::execution::Execution;
use crate::proxy::others::mysql_target;

/// Stands for a blocker that the server does not name.
const UNKNOWN_BLOCKER: i32 = 0;

impl Connection {
    /// Makes a new connection speak MySQL's protocol, in which the server greets the client.
    pub(crate) fn greet(&mut self, harness: &MySqlHarness) {
        let database = harness.target().database().unwrap_or_default();
        let (session, greeting) = Session::accept(harness.full_version(), database);
        self.mysql = Some(session);
        self.output = greeting;
    }
}

impl Execution<'_> {
    /// Connects a client to the server with the options of its handshake.
    pub(crate) fn open_mysql_backend(&mut self, at: usize, login: Login) -> Result<(), DbError> {
        let connection = &mut self.connections[at];
        let (Some(harness), Some(session)) = (self.database.mysql(), &mut connection.mysql) else {
            unreachable!("only a MySQL client logs in");
        };
        let member = &self.members[connection.process];
        let created = self.database.created(&mut self.observer, &login.database)?;
        if let Some(name) = created {
            session.database = name.to_owned();
        }
        let mut backend = Backend::open_mysql(&mysql_target(&harness.borrow(), created), &login)?;
        let level = member.isolation.name();
        session.isolation_sql = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
        backend.query(&session.isolation_sql, &[])?;
        session.outbox.admit(&login);
        session.login = Some(login);
        connection.output = session.outbox.take();
        if let Some(script) = &member.connect {
            // The client may not have allowed several statements in one query.
            for range in sql_text::statements(script, Dialect::MySql) {
                backend.query(&script[range], &[])?;
            }
            session.may_lock_tables |= mentions_lock(script);
            connection.settings.read(script, &[], Dialect::MySql);
        }
        connection.backend = Some(backend);
        Ok(())
    }

    /// Implements [`held_resource`](Self::held_resource).
    pub(crate) fn held_mysql_resource(&mut self, at: usize) -> Result<Option<&'static str>, Halt> {
        let connection = &mut self.connections[at];
        let is_ready = connection.running.is_none();
        // If the server has ended the session, it holds nothing.
        match connection
            .backend
            .as_mut()
            .filter(|_| is_ready)
            .map(Backend::ping)
        {
            Some(Ok(status)) => connection.status = status,
            Some(Err(_)) => return Ok(None),
            None => {}
        }
        if connection.status != TransactionStatus::Idle {
            return Ok(Some("an open transaction"));
        }
        let sql = format!(
            "SELECT m.object_type = 'USER LEVEL LOCK' FROM performance_schema.metadata_locks m \
             JOIN performance_schema.threads t ON t.thread_id = m.owner_thread_id \
             WHERE t.processlist_id = {} AND m.lock_status = 'GRANTED' ORDER BY 1 DESC",
            connection.pid()
        );
        Ok(self
            .query(&sql)?
            .scalar()
            .map(|is_named| match is_named.as_int() {
                Some(1) => "a named lock",
                _ => "a table lock",
            }))
    }

    /// Returns the connection ID of each awaited session, with those of the sessions that block it.
    pub(crate) fn find_mysql_blockers(
        &mut self,
        harness: &RefCell<MySqlHarness>,
        awaited: &[usize],
    ) -> Result<Vec<(i32, Vec<i32>)>, Halt> {
        let harness = &mut *harness.borrow_mut();
        let runtime = &self.database.runtime;
        let identify = |at: usize| (SessionId(at as u8), i64::from(self.connections[at].pid()));
        let busy: Vec<_> = awaited.iter().copied().map(identify).collect();
        let all: Vec<_> = (0..self.connections.len()).map(identify).collect();
        let active = runtime.block_on(harness.running(&busy, &all))?;
        // MariaDB names blockers only every 100 ms. It breaks a deadlock before the wait begins, so
        // they are needed only to label a new wait.
        let is_new = |at: &usize| {
            self.connections[*at]
                .running
                .iter()
                .any(|r| r.blockers.is_empty())
        };
        let needs_blockers =
            !harness.full_version().contains("MariaDB") || awaited.iter().any(is_new);
        let blocked = if active.is_empty() && needs_blockers {
            Some(runtime.block_on(harness.blocked(&busy, &all, &[]))?)
        } else {
            None
        };
        let mut waits = Vec::new();
        for (session, id) in busy {
            let Some(running) = &mut self.connections[usize::from(session.0)].running else {
                continue;
            };
            if active.contains(&session) {
                running.blockers.clear();
            } else if let Some(blocked) = &blocked {
                let own = blocked.iter().filter(|wait| wait.session == session);
                let blockers = own.flat_map(|wait| &wait.blockers);
                let ids = blockers.map(|blocker| all[usize::from(blocker.0)].1 as i32);
                running.blockers = ids.chain([UNKNOWN_BLOCKER]).collect();
            }
            // Blockers from an earlier call may form a cycle that no longer exists.
            let current = match (&blocked, running.blockers.is_empty()) {
                (None, false) => vec![UNKNOWN_BLOCKER],
                _ => running.blockers.clone(),
            };
            waits.push((id as i32, current));
        }
        Ok(waits)
    }
}
