//! The session on a transaction that the caller has begun with sqlx.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{
    BatchResult, DbError, Dialect, QueryResult, Session, TransactionStatus, Value,
};
use sqlx::Transaction;

use super::SqlxHost;
use super::driver::{self, Driver};
use super::script::Script;
use super::state::SessionState;
use super::timer::Timer;
use crate::claim::{ClaimError, LeaseDelivery, Settlement};
use crate::watch::Watch;

/// A [`Session`] that borrows a sqlx transaction, so that code written against the trait can take
/// part in it.
///
/// The transaction stays yours to commit or roll back, and statements that would begin or end one
/// are rejected. So are all statements once the server has rolled the transaction back. Dropping a
/// future of this session is like dropping one of sqlx's own: the statement may or may not run, so
/// roll back afterward.
#[derive(Debug)]
pub struct TransactionSession<'t, DB: Driver> {
    session: Borrowed<'t, DB>,
    watch: Watch,
    /// How long the caller's next statement may wait for its reply.
    limit: Option<Duration>,
}

impl<'t, DB: Driver> TransactionSession<'t, DB> {
    /// Creates a session that runs its statements in `tx`. Pass the value of
    /// [`SqlxHost::dialect`] as `dialect`.
    pub fn new(tx: &'t mut Transaction<'_, DB>, dialect: Dialect) -> Self {
        TransactionSession {
            session: Borrowed::new(tx, dialect),
            // The library has not seen the statements so far.
            watch: Watch::InDoubt(None),
            limit: None,
        }
    }
}

impl<DB: Driver> Session for TransactionSession<'_, DB> {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let limit = self.limit.take();
        self.watch
            .execute(&mut self.session, sql, args, limit)
            .await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let limit = self.limit.take();
        self.watch
            .batch_execute(&mut self.session, sql, limit)
            .await
    }

    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    /// Does nothing, because the connection is borrowed.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

/// The connection of a sqlx transaction, which accepts any statement.
struct Borrowed<'t, DB: Driver> {
    connection: &'t mut DB::Connection,
    state: SessionState,
    /// How long the next request may wait for its reply.
    limit: Option<Duration>,
    timer: Timer,
}

impl<DB: Driver> std::fmt::Debug for Borrowed<'_, DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.state.fmt(f)
    }
}

impl<'t, DB: Driver> Borrowed<'t, DB> {
    fn new(tx: &'t mut Transaction<'_, DB>, dialect: Dialect) -> Self {
        let names_statements = Arc::new(DB::is_known_to_close_statements(tx).into());
        Borrowed {
            connection: tx,
            state: SessionState::new(dialect, TransactionStatus::InTransaction, names_statements),
            limit: None,
            timer: Timer::default(),
        }
    }

    /// Returns the result of a request that had a limited time.
    fn in_time<T>(&mut self, result: Result<Result<T, DbError>, DbError>) -> Result<T, DbError> {
        self.state.is_broken |= result.is_err();
        result?
    }
}

impl<DB: Driver> Session for Borrowed<'_, DB> {
    fn dialect(&self) -> Dialect {
        self.state.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let script = Script::new(sql, self.dialect());
        let request = driver::execute::<DB>(self.connection, &mut self.state, &script, args);
        let result = script
            .within(self.limit.take(), &mut self.timer, request)
            .await;
        self.in_time(result)
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let script = Script::new(sql, self.dialect());
        let request = driver::run::<DB>(self.connection, &mut self.state, &script, None);
        let result = script
            .within(self.limit.take(), &mut self.timer, request)
            .await;
        self.in_time(result)
    }

    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

impl<DB: Driver> LeaseDelivery<SqlxHost<DB>> {
    /// Acknowledges the job (marks it as done) in your sqlx transaction, so that your writes and
    /// the acknowledgment commit together. This calls [`settle_in`](Self::settle_in), so
    /// it sends the same statement as the code that is model-checked.
    ///
    /// On SQLite, begin the transaction with `BEGIN IMMEDIATE`. A transaction that has only read so far
    /// cannot write after another connection has, for example to renew the lease.
    ///
    /// # Errors
    /// Returns [`ClaimError::LeaseLost`] if another worker has taken the job over, and
    /// [`ClaimError::RolledBack`] if the server has rolled the transaction back. **Roll back on
    /// any error**, for example by dropping the transaction.
    pub async fn ack_in(&mut self, tx: &mut Transaction<'_, DB>) -> Result<(), ClaimError> {
        // `DB::DIALECT` is MySQL even on MariaDB. That does not matter here, because the queue has
        // already generated its SQL.
        let mut session = Borrowed::new(tx, DB::DIALECT);
        self.settle_in(&mut session, Settlement::Ack).await
    }
}
