//! The row-lock strategy: a claim is a transaction that stays open while the handler runs.
//!
//! While the claim's connection is alive, no other worker processes its rows. This does not depend
//! on any clock. A crash frees the rows as soon as the server detects the disconnect, and does not
//! use up an attempt. Each in-flight batch occupies one connection and one open transaction.
//!
//! The strategy emits these events for logs and monitors ([`Host::emit`]): `claimed` (id, attempt,
//! null, host clock in microseconds), followed by `settled` (id, settlement) after the commit, or
//! `left` (id, reason) if the job is released unsettled.

use std::sync::Arc;

use rowlock_model::{Dialect, Host, Isolation, QueryResult, Session, Value};
use tracing::debug_span;

use super::Mutation;
use super::advisory::is_true;
use super::error::{ClaimError, Phase};
use super::pool::{Pool, Pooled};
use super::queue_key;
use super::settle::{Job, Settlement, run_settlement};
use super::sql::{Params, Statement};
use super::statements::{FifoGuard, MAX_BATCH_ROWS, RowLockStatements, SqlOptions, ack_batch};
use super::table::{ClaimStrategy, DeclarationError, Table};
use super::token::Clock;
use super::trace::{self, claim_span, settle_span, traced};
use crate::retry::Begin;

/// The isolation level of a claim's transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ClaimIsolation {
    /// READ COMMITTED, regardless of the database's default. At higher levels, a claim fails with a
    /// serialization error if a row was settled after its snapshot, even with `SKIP LOCKED`. At
    /// SERIALIZABLE, the commit can also fail after the handler has finished.
    #[default]
    ReadCommitted,
    /// The default level of the database or session, using a plain `BEGIN` or `START TRANSACTION`.
    DatabaseDefault,
    /// The given level. READ UNCOMMITTED is rejected on PostgreSQL, which does not implement it.
    At(Isolation),
}

/// Options for a row-lock queue.
#[derive(Clone, Debug, Default)]
pub struct RowLockOptions {
    /// The isolation level of the claim's transaction.
    pub isolation: ClaimIsolation,
    /// The clock that decides when a row is due and timestamps its completion.
    pub clock: Clock,
    /// The group to claim from, if the table has a group column.
    pub group: Option<Value>,
    /// Rolls back the handler's writes in the claim's transaction unless the job is acknowledged. A
    /// savepoint is set right after the claim, and every other settlement rolls back to it first.
    /// Claims of more than one row are rejected, because their jobs would share the transaction.
    pub undo_unless_acked: bool,
    /// Makes the queue FIFO: only its first unfinished row is claimed, and only while none of its
    /// rows is in flight. The queue is one group, or the whole table if there are no groups.
    /// Requires READ COMMITTED: a higher level would look for the head in a snapshot taken before
    /// the guard was acquired.
    pub fifo: Option<FifoGuard>,
    /// A bug to inject in a test. Can only be `None` without the `mutations` feature.
    pub mutation: Option<Mutation>,
}

/// A job queue that claims rows with row locks.
pub struct RowLock<H: Host> {
    shared: Arc<Shared<H>>,
}

struct Shared<H: Host> {
    pool: Pool<H>,
    dialect: Dialect,
    begin: Begin,
    statements: RowLockStatements,
    options: RowLockOptions,
    table: Table,
    sql_options: SqlOptions,
}

const SAVEPOINT: &str = "SAVEPOINT claimed";
const ROLLBACK_TO: &str = "ROLLBACK TO SAVEPOINT claimed";

impl<H: Host> Shared<H> {
    fn params(&self) -> Params {
        Params {
            timestamp_type: self.table.timestamp_type_on(self.dialect),
            now_micros: self.pool.host().now_micros(),
            group: self.options.group.clone(),
            dead_group: self
                .table
                .dead_letter_group_name()
                .cloned()
                .map(Value::Text),
            queue_key: Some(queue_key(&self.table, self.options.group.as_ref())),
            ..Params::default()
        }
    }
}

/// Returns the statements that begin a claim's transaction, after validating the isolation level.
fn begin(dialect: Dialect, options: &RowLockOptions) -> Result<Begin, DeclarationError> {
    let reject = |reason: &str| Err(DeclarationError::Invalid(reason.into()));
    match options.isolation {
        // On MySQL and MariaDB, locking reads behave the same at READ UNCOMMITTED and READ
        // COMMITTED.
        ClaimIsolation::At(Isolation::ReadUncommitted) if dialect == Dialect::Postgres => reject(
            "the row-lock strategy cannot use READ UNCOMMITTED, which PostgreSQL does not \
             implement",
        ),
        ClaimIsolation::ReadCommitted | ClaimIsolation::At(Isolation::ReadCommitted) => {
            Ok(Begin::new(dialect, Some(Isolation::ReadCommitted)))
        }
        _ if options.fifo.is_some() => reject("a FIFO queue requires READ COMMITTED"),
        ClaimIsolation::At(level) => Ok(Begin::new(dialect, Some(level))),
        ClaimIsolation::DatabaseDefault => Ok(Begin::new(dialect, None)),
    }
}

impl<H: Host> RowLock<H> {
    /// Opens a queue on `table`. Each in-flight batch uses one connection from `pool`.
    ///
    /// # Errors
    /// Returns [`ClaimError::Declaration`] if the table lacks something that an option requires.
    pub fn open(
        pool: Pool<H>,
        dialect: Dialect,
        table: Table,
        options: RowLockOptions,
    ) -> Result<RowLock<H>, ClaimError> {
        let sql_options = SqlOptions {
            clock: options.clock,
            fifo: options.fifo,
            mutation: options.mutation,
            ..SqlOptions::new(ClaimStrategy::RowLock)
        };
        Ok(RowLock {
            shared: Arc::new(Shared {
                statements: RowLockStatements::new(dialect, &table, sql_options)?,
                begin: begin(dialect, &options)?,
                dialect,
                pool,
                options,
                table,
                sql_options,
            }),
        })
    }

    /// Returns the pool that the queue takes its connections from.
    pub fn pool(&self) -> &Pool<H> {
        &self.shared.pool
    }

    /// Claims up to `limit` rows, in claim order. Returns `None` if no row is claimable.
    ///
    /// # Errors
    /// No row stays locked after an error.
    pub async fn claim(&self, limit: u32) -> Result<Option<RowLockBatch<H>>, ClaimError> {
        let span = claim_span(ClaimStrategy::RowLock, &self.shared.table, limit);
        traced(span, self.claim_jobs(limit)).await
    }

    async fn claim_jobs(&self, limit: u32) -> Result<Option<RowLockBatch<H>>, ClaimError> {
        let shared = &self.shared;
        if shared.options.undo_unless_acked && limit > 1 {
            return Err(ClaimError::Declaration(DeclarationError::Invalid(
                "undo_unless_acked requires claiming one row at a time".into(),
            )));
        }
        let session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let mut open = OpenTransaction {
            session,
            release: None,
        };
        let claimed = self.lock_rows(&mut open, limit).await;
        match claimed {
            Ok(jobs) if !jobs.is_empty() => Ok(Some(RowLockBatch {
                shared: Arc::clone(shared),
                open: Some(open),
                settled: vec![None; jobs.len()],
                jobs,
                has_writes: false,
                events_emitted: false,
            })),
            Ok(_) => {
                open.roll_back().await;
                Ok(None)
            }
            Err(error) => {
                open.roll_back_after(&error).await;
                Err(error)
            }
        }
    }

    async fn lock_rows(
        &self,
        open: &mut OpenTransaction<H>,
        limit: u32,
    ) -> Result<Vec<Job>, ClaimError> {
        let shared = &self.shared;
        shared.pool.host().name_step("begin");
        let begun = shared.begin.send(&mut *open.session).await;
        begun.map_err(ClaimError::Database)?;
        let mut params = shared.params();
        params.limit = i64::from(limit);
        if let Some(guard) = &shared.statements.guard {
            // From here on the session may hold the guard.
            open.release = guard
                .release
                .clone()
                .map(|release| (release, params.clone()));
            let acquire = &guard.acquire;
            let result = open
                .exec(
                    Phase::Claim,
                    "guard",
                    &acquire.text(&params),
                    &acquire.bind(&params),
                )
                .await?;
            if !is_true(&result) {
                open.release = None;
                return Ok(Vec::new());
            }
        }
        let claim = &shared.statements.claim;
        let result = open
            .exec(
                Phase::Claim,
                "claim",
                &claim.text(&params),
                &claim.bind(&params),
            )
            .await?;
        let jobs = Job::from_result(&result, &shared.table, None)?;
        for job in &jobs {
            let attempt = job.attempt().map_or(Value::Null, Value::Int);
            let now = params.now_micros.into();
            let params = [job.id().clone(), attempt, Value::Null, now];
            trace::emit(shared.pool.host(), "claimed", &params);
        }
        if shared.options.undo_unless_acked && !jobs.is_empty() {
            open.exec(Phase::Claim, "savepoint", SAVEPOINT, &[]).await?;
        }
        Ok(jobs)
    }
}

impl<H: Host> std::fmt::Debug for RowLock<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowLock")
            .field("table", &self.shared.table.name)
            .finish_non_exhaustive()
    }
}

/// A connection with an open transaction. Dropping it closes the connection, which rolls back.
struct OpenTransaction<H: Host> {
    session: Pooled<H>,
    /// The statement that releases the FIFO guard, if ending the transaction does not release it.
    release: Option<(Statement, Params)>,
}

impl<H: Host> OpenTransaction<H> {
    /// Executes a statement as a named step.
    async fn exec(
        &mut self,
        phase: Phase,
        step: &str,
        sql: &str,
        args: &[Value],
    ) -> Result<QueryResult, ClaimError> {
        self.session.host().name_step(step);
        let result = self.session.execute(sql, args).await;
        result.map_err(|error| match phase {
            // Not ambiguous: nothing is stored before the commit, and a lost connection rolls back.
            Phase::Claim | Phase::Settle => ClaimError::Database(error),
            Phase::Commit => ClaimError::from_db_error(phase, error),
        })
    }

    /// Rolls back. If that fails, closes the connection, which also rolls back.
    async fn roll_back(mut self) {
        self.session.host().name_step("rollback");
        if self.session.execute("ROLLBACK", &[]).await.is_ok() {
            self.put_back().await;
        }
    }

    /// Rolls back, unless `error` shows that the connection was lost.
    async fn roll_back_after(self, error: &ClaimError) {
        if !error.is_connection_lost() {
            self.roll_back().await;
        }
    }

    /// Releases the guard and returns the connection to the pool, once the transaction has ended.
    /// If the server does not confirm that the guard was held, closes the connection instead, which
    /// frees the guard.
    async fn put_back(mut self) {
        if let Some((release, values)) = self.release.take() {
            self.session.host().name_step("unguard");
            let result = self
                .session
                .execute(&release.text(&values), &release.bind(&values))
                .await;
            if !result.is_ok_and(|result| is_true(&result)) {
                return;
            }
        }
        self.session.put_back();
    }
}

/// Rows claimed in one transaction. They are settled individually, and all settlements take effect
/// together on [`commit`](RowLockBatch::commit). Dropping the batch before that closes the
/// connection and frees all its rows.
pub struct RowLockBatch<H: Host> {
    shared: Arc<Shared<H>>,
    /// `None` once the transaction has ended.
    open: Option<OpenTransaction<H>>,
    jobs: Vec<Job>,
    /// The settlement of each job, if any.
    settled: Vec<Option<Settlement>>,
    /// Whether the transaction may have writes to commit.
    has_writes: bool,
    /// Whether the final events for the jobs have been emitted.
    events_emitted: bool,
}

impl<H: Host> RowLockBatch<H> {
    /// Returns the claimed rows, in claim order.
    pub fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// Returns the claim's connection, so that the handler can write in the same transaction. Those
    /// writes commit atomically with the settlement. The caller must not end the transaction.
    ///
    /// Returns `None` if an error has ended the transaction.
    pub fn session(&mut self) -> Option<&mut H::Session> {
        self.has_writes = true;
        self.open.as_mut().map(|open| &mut *open.session)
    }

    /// Settles the job at `index` in [`jobs`](Self::jobs). The settlement takes effect on commit.
    ///
    /// # Errors
    /// Returns [`ClaimError::RowGone`], leaving the transaction open, if `index` is out of range or
    /// the job is already settled. Any other failure, except [`ClaimError::Declaration`], rolls
    /// back the transaction: every job in the batch is redelivered, and no attempt is counted.
    pub async fn settle(&mut self, index: usize, settlement: Settlement) -> Result<(), ClaimError> {
        let Some(job) = self
            .jobs
            .get(index)
            .filter(|_| self.settled[index].is_none())
        else {
            return Err(ClaimError::RowGone);
        };
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        let shared = Arc::clone(&self.shared);
        let statements = match shared.statements.settle.statements(settlement) {
            Ok(statements) => statements,
            Err(error) => {
                self.open = Some(open);
                return Err(error.into());
            }
        };
        let undo = shared.options.undo_unless_acked && settlement != Settlement::Ack;
        let mut params = shared.params();
        params.id = Some(job.id().clone());
        params.set_retry_delay(settlement);
        let span = settle_span(job, settlement);
        // This future owns the connection while the statement runs, so cancellation closes it.
        let write = async {
            if undo {
                open.exec(Phase::Settle, "undo", ROLLBACK_TO, &[]).await?;
            }
            let host = shared.pool.host();
            let session = &mut *open.session;
            match run_settlement(host, session, statements, &params, settlement).await {
                Ok(None) => Ok(false),
                Ok(Some(1)) => Ok(true),
                Ok(Some(rows)) => Err(ClaimError::unexpected_row_count(rows)),
                // Not ambiguous: nothing is stored before the commit, and a lost connection rolls
                // back.
                Err(error) => Err(ClaimError::Database(error)),
            }
        };
        match traced(span, write).await {
            Ok(wrote) => {
                self.open = Some(open);
                self.settled[index] = Some(settlement);
                self.has_writes |= wrote;
                Ok(())
            }
            Err(error) => {
                open.roll_back_after(&error).await;
                Err(error)
            }
        }
    }

    /// Acknowledges the jobs at `indexes` in [`jobs`](Self::jobs). This takes effect on commit.
    ///
    /// PostgreSQL needs one statement per 100 jobs. MySQL and MariaDB get one statement per job,
    /// because they may scan a small table for a list of ids, and would then deadlock on the rows
    /// of other claims.
    ///
    /// # Errors
    /// Same as [`settle`](Self::settle).
    pub async fn ack_batch(&mut self, indexes: &[usize]) -> Result<(), ClaimError> {
        let mut unsettled: Vec<bool> = self.settled.iter().map(Option::is_none).collect();
        let take = |index: &usize| unsettled.get_mut(*index).is_some_and(std::mem::take);
        if !indexes.iter().all(take) {
            return Err(ClaimError::RowGone);
        }
        let rows = match self.shared.dialect {
            Dialect::Postgres => MAX_BATCH_ROWS,
            _ => 1,
        };
        for indexes in indexes.chunks(rows) {
            if let [index] = indexes {
                self.settle(*index, Settlement::Ack).await?;
            } else {
                let span = debug_span!("ack_batch", jobs = indexes.len());
                traced(span, self.ack_together(indexes)).await?;
            }
        }
        Ok(())
    }

    /// Acknowledges distinct, unsettled jobs in one statement.
    async fn ack_together(&mut self, indexes: &[usize]) -> Result<(), ClaimError> {
        let shared = &self.shared;
        let rows = indexes.len();
        let statement = ack_batch(shared.dialect, &shared.table, shared.sql_options, rows)?;
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        let mut params = shared.params();
        params.batch_ids = indexes.iter().map(|i| self.jobs[*i].id().clone()).collect();
        let sql = statement.text(&params);
        let args = statement.bind(&params);
        let error = match open.exec(Phase::Settle, "ack-batch", &sql, &args).await {
            Ok(result) if result.affected == rows as u64 => {
                self.open = Some(open);
                self.has_writes = true;
                for index in indexes {
                    self.settled[*index] = Some(Settlement::Ack);
                }
                return Ok(());
            }
            Ok(result) if result.affected < rows as u64 => ClaimError::RowGone,
            Ok(result) => ClaimError::unexpected_row_count(result.affected),
            Err(error) => error,
        };
        open.roll_back_after(&error).await;
        Err(error)
    }

    /// Commits the transaction. Unsettled jobs are released unchanged.
    ///
    /// # Errors
    /// * [`ClaimError::RolledBack`]: an earlier statement failed and its error was ignored. Nothing
    ///   was stored.
    /// * [`ClaimError::Ambiguous`]: the connection was lost, and the commit may or may not have
    ///   taken effect.
    /// * [`ClaimError::Database`]: the server rejected the commit. Nothing was stored.
    pub async fn commit(self) -> Result<(), ClaimError> {
        let span = debug_span!("commit", jobs = self.jobs.len());
        traced(span, self.end_transaction()).await
    }

    async fn end_transaction(mut self) -> Result<(), ClaimError> {
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        if !self.has_writes {
            open.roll_back().await;
            self.emit_settled();
            return Ok(());
        }
        match open.exec(Phase::Commit, "commit", "COMMIT", &[]).await {
            Ok(result) => {
                open.put_back().await;
                // In a failed transaction, the server reports success for COMMIT but returns the
                // tag ROLLBACK.
                let ignore = mutated!(self.shared.options.mutation, Mutation::IgnoreCommitTag);
                if &*result.tag == "COMMIT" || ignore {
                    self.emit_settled();
                    Ok(())
                } else {
                    Err(ClaimError::RolledBack)
                }
            }
            Err(error) => {
                open.roll_back_after(&error).await;
                Err(error)
            }
        }
    }

    /// Emits a `settled` event for each settled job and `left` for the others; see [`Host::emit`].
    fn emit_settled(&mut self) {
        for (job, settled) in self.jobs.iter().zip(&self.settled) {
            let (event, how) = match settled {
                Some(settlement) => ("settled", settlement.name()),
                None => ("left", "release"),
            };
            trace::emit(
                self.shared.pool.host(),
                event,
                &[job.id().clone(), how.into()],
            );
        }
        self.events_emitted = true;
    }

    /// Applies `settlement` to every unsettled job in the batch, and commits.
    ///
    /// # Errors
    /// Same as [`settle`](Self::settle) and [`commit`](Self::commit).
    pub async fn settle_all(mut self, settlement: Settlement) -> Result<(), ClaimError> {
        for index in 0..self.jobs.len() {
            if self.settled[index].is_none() {
                self.settle(index, settlement).await?;
            }
        }
        self.commit().await
    }

    /// Rolls back, releasing every job unchanged.
    pub async fn release(mut self) {
        if let Some(open) = self.open.take() {
            open.roll_back().await;
        }
    }
}

impl<H: Host> Drop for RowLockBatch<H> {
    fn drop(&mut self) {
        if self.events_emitted {
            return;
        }
        for job in &self.jobs {
            let values = [job.id().clone(), "rollback".into()];
            trace::emit(self.shared.pool.host(), "left", &values);
        }
    }
}

impl<H: Host> std::fmt::Debug for RowLockBatch<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowLockBatch")
            .field("jobs", &self.jobs)
            .finish_non_exhaustive()
    }
}
