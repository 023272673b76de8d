//! The transaction in which a handler writes, and which commits together with the job's outcome.

use std::time::Duration;

use rowlock_codec::command::leading_tokens;
use rowlock_model::{BatchResult, DbError, Dialect, Host, Isolation, QueryResult, Session, Value};

use super::Mutation;
use super::cancel::ServerSession;
use super::error::ClaimError;
use super::pool::{Pool, Pooled};
use super::settle::{Settlement, send_settlement};
use super::sql::{Params, Statement};
use crate::retry::Begin;
use crate::watch::{Watch, rolled_back};

/// The statement that marks the transaction before a driver's own connection is lent to a handler.
#[cfg(feature = "_sqlx")]
pub(crate) const SET_MARK: &str = "SAVEPOINT rowlock_lent";
const RELEASE_MARK: &str = "RELEASE SAVEPOINT rowlock_lent";

/// The transaction in which a handler writes. Its writes commit together with the acknowledgment of
/// the job, or not at all.
///
/// It is a [`Session`]. With sqlx, its method `connection` also gives you sqlx's own connection.
///
/// Statements that would begin or end a transaction are rejected, but savepoints work. If the server
/// rolls the transaction back, as MySQL does after a deadlock, all further statements fail with the
/// same error, and the job cannot be acknowledged.
pub struct JobTransaction<H: Host> {
    /// `None` until the first statement if the claim holds no connection.
    connection: Option<Pooled<H>>,
    pool: Pool<H>,
    dialect: Dialect,
    stage: Stage,
    watch: Watch,
    /// Whether the handler may have run statements that `watch` has not seen. The savepoint of
    /// [`RELEASE_MARK`] then shows whether the transaction has survived them.
    is_marked: bool,
    /// Whether the driver's connection has ever been lent in this transaction.
    was_lent: bool,
    /// Whether the handler has set a savepoint through [`Session`].
    has_savepoint: bool,
    /// How long the handler's next statement may wait for its reply.
    limit: Option<Duration>,
    /// The query for `server_session`, if the handler's statements may have to be canceled.
    session_query: Option<&'static str>,
    server_session: Option<ServerSession>,
    mutation: Option<Mutation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The transaction begins with its first statement, at this level or the session's default.
    Deferred(Option<Isolation>),
    Begun,
    Ended,
}

impl<H: Host> JobTransaction<H> {
    /// Returns a transaction that begins with its first statement, on `connection` or else on a
    /// connection from `pool`.
    pub(super) fn deferred(
        pool: &Pool<H>,
        dialect: Dialect,
        connection: Option<Pooled<H>>,
        isolation: Option<Isolation>,
        mutation: Option<Mutation>,
    ) -> JobTransaction<H> {
        JobTransaction {
            connection,
            pool: pool.clone(),
            dialect,
            stage: Stage::Deferred(isolation),
            watch: Watch::Open,
            is_marked: false,
            was_lent: false,
            has_savepoint: false,
            limit: None,
            session_query: None,
            server_session: None,
            mutation,
        }
    }

    pub(super) fn host(&self) -> &H {
        self.pool.host()
    }

    pub(super) fn has_begun(&self) -> bool {
        self.stage == Stage::Begun
    }

    pub(super) fn was_lent(&self) -> bool {
        self.was_lent
    }

    /// Returns whether the transaction is known to have been rolled back.
    pub(super) fn is_lost(&self) -> bool {
        self.watch.cause_of_loss().is_some()
    }

    /// Returns the connection, for the library's own statements.
    pub(super) fn pooled(&mut self) -> Result<&mut Pooled<H>, ClaimError> {
        self.connection.as_mut().ok_or(ClaimError::RolledBack)
    }

    /// Gives up the connection without ending the transaction.
    pub(super) fn into_pooled(self) -> Option<Pooled<H>> {
        self.connection
    }

    /// Begins the transaction, unless that has been done, and returns its connection and its watch.
    pub(super) async fn begin(&mut self) -> Result<(&mut Pooled<H>, &mut Watch), DbError> {
        if let Stage::Deferred(isolation) = self.stage {
            self.stage = Stage::Begun;
            // This remains if the future is dropped, since it is then unknown whether `BEGIN` has run.
            self.watch = Watch::Lost(rolled_back());
            let begun = self.send_begin(isolation).await;
            self.watch = begun.map_or_else(Watch::Lost, |()| Watch::Open);
        }
        if mutated!(self.mutation, Mutation::CommitAfterRollback) {
            self.watch = Watch::Open;
        }
        match (&mut self.connection, self.watch.cause_of_loss()) {
            (Some(connection), None) => Ok((connection, &mut self.watch)),
            (_, cause) => Err(cause.cloned().unwrap_or_else(rolled_back)),
        }
    }

    async fn send_begin(&mut self, isolation: Option<Isolation>) -> Result<(), DbError> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(self.pool.acquire_for_handler().await?),
        };
        let Some(query) = self.session_query else {
            return connection.begin(isolation).await;
        };
        let begin = Begin::new(self.dialect, isolation);
        let begin = begin.sql();
        // Above READ COMMITTED, the query would take PostgreSQL's snapshot ahead of the handler.
        let script = match (self.dialect, isolation) {
            (Dialect::Postgres, level) if level != Some(Isolation::ReadCommitted) => {
                format!("BEGIN; {query}; COMMIT; {begin}")
            }
            _ => format!("{begin}; {query}"),
        };
        self.identify_session("begin", &script).await
    }

    /// Prepares for [`stop_statement`](Self::stop_statement). This must precede the request that begins
    /// the transaction, or that [sets the savepoint](Self::set_savepoint) for the handler.
    pub(super) fn expect_timeout(&mut self) {
        self.session_query = self
            .pool
            .connect_outside()
            .and(ServerSession::query(self.dialect));
    }

    /// Sends `savepoint`, after which the handler's part of a claim's transaction begins.
    pub(super) async fn set_savepoint(&mut self, savepoint: &str) -> Result<(), ClaimError> {
        let saved = match self.session_query {
            Some(query) => {
                let script = format!("{savepoint}; {query}");
                self.identify_session("savepoint", &script).await
            }
            None => self
                .pooled()?
                .control("savepoint", savepoint)
                .await
                .map(drop),
        };
        saved.map_err(ClaimError::Database)
    }

    /// Sends `script`, whose only query is that for the session on the server.
    async fn identify_session(&mut self, step: &str, script: &str) -> Result<(), DbError> {
        let connection = self.connection.as_mut().ok_or_else(rolled_back)?;
        let host = self.pool.host();
        host.name_step(step);
        let batch = connection.own().batch_execute(script).await?;
        let read = |reply| ServerSession::read(reply, host.now_micros());
        self.server_session = batch.replies.iter().find_map(read);
        batch.error.map_or(Ok(()), Err)
    }

    /// Ends the statement that a handler may have left running when its future was dropped.
    pub(super) async fn stop_statement(&mut self) {
        if let (Some(session), Some(connection)) = (&self.server_session, &mut self.connection) {
            // This future is large, and rarely needed.
            Box::pin(session.stop(&self.pool, connection)).await;
        }
    }

    /// Prepares for statements that this type cannot see, and returns the session. If the second
    /// value is true, the caller must send [`SET_MARK`] before any of them.
    #[cfg(feature = "_sqlx")]
    pub(crate) async fn lend(&mut self) -> Result<(&mut H::Session, bool), DbError> {
        let (connection, watch) = self.begin().await?;
        watch.confirm(&mut connection.own()).await?;
        self.was_lent = true;
        let needs_mark = !std::mem::replace(&mut self.is_marked, true);
        let (connection, _) = self.begin().await?;
        Ok((connection, needs_mark))
    }

    /// Makes sure that the server still has the transaction with all of the handler's writes, and
    /// returns its connection.
    pub(super) async fn confirm(&mut self) -> Result<&mut Pooled<H>, ClaimError> {
        let confirmed = self.confirm_and_unmark().await;
        confirmed.map_err(ClaimError::from_lost_transaction)
    }

    async fn confirm_and_unmark(&mut self) -> Result<&mut Pooled<H>, DbError> {
        let is_marked = std::mem::take(&mut self.is_marked);
        let (connection, watch) = self.begin().await?;
        watch.confirm(&mut connection.own()).await?;
        if is_marked {
            *watch = Watch::Lost(rolled_back());
            connection.control("confirm", RELEASE_MARK).await?;
            *watch = Watch::Open;
        }
        Ok(connection)
    }

    /// Prepares for the handler's statement `sql`, so that its savepoints are always older than the
    /// mark. Returns whether `sql` returns to one of them or releases it. If that succeeds, the mark is
    /// gone, but the transaction has been shown to exist.
    async fn order_savepoints(&mut self, sql: &str) -> Result<bool, DbError> {
        match leading_tokens(sql, self.dialect, 1)
            .first()
            .map(String::as_str)
        {
            Some("SAVEPOINT") => {
                self.confirm_and_unmark().await?;
                self.has_savepoint = true;
                Ok(false)
            }
            Some("RELEASE" | "ROLLBACK") => Ok(self.has_savepoint),
            _ => Ok(false),
        }
    }

    /// Sends `rollback_to`, which undoes the handler's writes. If it succeeds, the server still has
    /// the transaction.
    pub(super) async fn undo(&mut self, rollback_to: &str) -> Result<(), ClaimError> {
        let undone = match self.watch.cause_of_loss().cloned() {
            Some(cause) => Err(cause),
            None => self.pooled()?.control("undo", rollback_to).await,
        };
        undone.map_err(ClaimError::from_lost_transaction)?;
        self.watch = Watch::Open;
        self.is_marked = false;
        Ok(())
    }

    /// Acknowledges the job with `statements`, and commits if they have matched exactly one row.
    /// Returns the number of rows that they have matched.
    pub(super) async fn acknowledge(
        &mut self,
        statements: &[Statement],
        params: &Params,
    ) -> Result<u64, ClaimError> {
        let connection = self.confirm().await?;
        let result = send_settlement(connection, statements, params, Settlement::Ack, true).await;
        self.stage = Stage::Ended;
        if result.as_ref().is_err_and(ClaimError::is_connection_lost) {
            self.connection = None;
        }
        result.map(|rows| rows.unwrap_or(1))
    }

    /// Rolls back what has not been committed. Returns the connection, if there is one that works.
    pub(super) async fn end(self) -> Option<Pooled<H>> {
        let mut connection = self.connection?;
        if self.stage == Stage::Begun {
            connection.control("undo", "ROLLBACK").await.ok()?;
        }
        Some(connection)
    }
}

impl<H: Host> Session for JobTransaction<H> {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let limit = self.limit.take();
        let unmarks = self.order_savepoints(sql).await?;
        let (connection, watch) = self.begin().await?;
        let result = watch.execute(&mut **connection, sql, args, limit).await?;
        self.is_marked &= !unmarks;
        Ok(result)
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let limit = self.limit.take();
        let unmarks = self.order_savepoints(sql).await?;
        let (connection, watch) = self.begin().await?;
        let batch = watch.batch_execute(&mut **connection, sql, limit).await?;
        self.is_marked &= !unmarks || batch.replies.is_empty();
        Ok(batch)
    }

    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    /// Closes the connection, which rolls back.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

impl<H: Host> std::fmt::Debug for JobTransaction<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JobTransaction")
            .field("stage", &self.stage)
            .finish_non_exhaustive()
    }
}
