//! Ends the statement that a handler has left on the server when its time was up.
//!
//! Closing the connection does not suffice, because a server notices that only when the statement has
//! ended. Until then, the session keeps the job's locks. The statement is therefore canceled from another
//! connection, after which the worker stores the failure on its own connection, as usual.
//!
//! A busy session cannot be asked for its number, so the request that opens the handler's part of the
//! transaction also asks for that. The transaction stays open until the last cancellation has been
//! answered, so a pooler cannot have given the session to another client. Another session can still have the
//! same number if the server has restarted, or if the new connection leads to another server. Each
//! cancellation therefore first checks that the session can be the one that was seen.

use std::pin::pin;
use std::time::Duration;

use rowlock_model::{DbError, Dialect, Host, QueryResult, Session, Value};
use tracing::warn;

use super::error::ClaimError;
use super::pool::{Pool, Pooled};
use super::trace::Redacted;
use crate::REPLY_LIMIT;

/// For how long a statement may go on before it is canceled, and before that is repeated.
const GRACE: Duration = Duration::from_secs(1);

/// Returns the number of a session of MySQL or MariaDB, and the name of its server.
const IDENTIFY_ON_MYSQL: &str =
    "SELECT CONNECTION_ID(), CONCAT_WS(':', @@hostname, @@port, @@server_id)";

/// The session on the server that runs a handler's transaction.
#[derive(Clone, Debug)]
pub(super) struct ServerSession {
    number: i64,
    /// The name of a MySQL or MariaDB server. It has more than the `server_id`, which is 1 by default,
    /// and which the nodes of a Galera cluster can share.
    server: Option<Value>,
    /// A time on the host's clock at which the session existed, and its transaction had begun.
    seen_micros: i64,
}

impl ServerSession {
    /// Returns the query whose result [`read`](Self::read) takes. SQLite has no sessions.
    pub(super) fn query(dialect: Dialect) -> Option<&'static str> {
        match dialect {
            Dialect::Postgres => Some("SELECT pg_backend_pid()"),
            Dialect::MySql | Dialect::MariaDb => Some(IDENTIFY_ON_MYSQL),
            Dialect::Sqlite => None,
        }
    }

    pub(super) fn read(result: &QueryResult, now_micros: i64) -> Option<ServerSession> {
        let row = result.rows.first()?;
        Some(ServerSession {
            number: row.first()?.as_int()?,
            server: row.get(1).cloned(),
            seen_micros: now_micros,
        })
    }

    /// Waits until `connection`, which leads to this session, is idle or lost. Cancels its statement
    /// meanwhile. That is repeated, because the request may not have arrived the first time.
    pub(super) async fn stop<H: Host>(&self, pool: &Pool<H>, connection: &mut Pooled<H>) {
        // A cancellation without an answer can still arrive, and must not hit the next user's statement.
        if !self.cancel_until_idle(pool, connection).await {
            connection.close_when_dropped();
        }
    }

    /// Does the waiting and canceling of [`stop`](Self::stop). Returns whether no cancellation has failed.
    async fn cancel_until_idle<H: Host>(&self, pool: &Pool<H>, connection: &mut Pooled<H>) -> bool {
        let (host, Some(connect)) = (pool.host(), pool.connect_outside()) else {
            return true;
        };
        let mut has_failed = false;
        // This is answered after the handler's statement, and its own wait is limited.
        let mut idle = pin!(connection.control("await-statement", "SELECT 1"));
        while host.timeout(GRACE, &mut idle).await.is_err() {
            let canceled = host.timeout(REPLY_LIMIT, async {
                let mut other = connect(host).await?;
                let canceled = self.cancel(&mut other, host.now_micros()).await;
                let _ = other.close().await;
                canceled
            });
            let silent = |_| Err(DbError::connection_lost("the server has not answered"));
            if let Err(error) = canceled.await.unwrap_or_else(silent) {
                let error = ClaimError::Database(error);
                warn!(error = %Redacted(&error), "could not cancel the statement of a handler");
                has_failed = true;
            }
        }
        !has_failed
    }

    /// Cancels the statement of this session, if the server of `other` has the session.
    async fn cancel(&self, other: &mut impl Session, now_micros: i64) -> Result<(), DbError> {
        let number = self.number;
        // This leaves a margin of 1% for the speeds of the two clocks.
        let age_seconds = now_micros.saturating_sub(self.seen_micros).max(0) / 1_010_000;
        if other.dialect() == Dialect::Postgres {
            let sql = format!(
                "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE pid = {number} \
                 AND usename = session_user AND datname = current_database() AND state = 'active' \
                 AND xact_start <= now() - interval '{age_seconds} seconds'"
            );
            return other.execute(&sql, &[]).await.map(drop);
        }
        let reached = other.execute(IDENTIFY_ON_MYSQL, &[]).await?;
        if Self::read(&reached, now_micros).is_none_or(|reached| reached.server != self.server) {
            return Ok(());
        }
        let sql = format!(
            "SELECT id FROM information_schema.processlist WHERE id = {number} AND command <> 'Sleep'"
        );
        if other.execute(&sql, &[]).await?.rows.is_empty() {
            return Ok(());
        }
        // A server reuses the number of a session only after a restart.
        let status = other
            .execute("SHOW GLOBAL STATUS LIKE 'Uptime'", &[])
            .await?;
        let uptime = status
            .rows
            .first()
            .and_then(|row| row.get(1)?.as_str()?.parse().ok());
        if uptime >= Some(age_seconds) {
            other.execute(&format!("KILL QUERY {number}"), &[]).await?;
        }
        Ok(())
    }
}
