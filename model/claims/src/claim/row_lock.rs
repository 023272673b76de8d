//! The row-lock strategy: a claim is a transaction that stays open while the handler runs.
//!
//! While the claim's connection is alive, no other worker processes its rows. This does not depend
//! on any clock. A crash frees the rows as soon as the server detects the disconnect, and does not
//! use up an attempt. Each in-flight batch occupies one connection and one open transaction.
//!
//! The strategy emits these events for logs and for the model checker's properties
//! ([`Host::emit`]): `claimed` (id, attempt, null, host clock in microseconds), followed by
//! `settled` (id, settlement) once the job's outcome is committed, or by `left` (id, reason) if the
//! job is released without one.

mod rounds;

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
    /// serialization error if another worker finished a row after the claim took its snapshot, even
    /// with `SKIP LOCKED`. At SERIALIZABLE, the commit can also fail after the handler has
    /// finished.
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
    /// The value that a row must have in the table's group column to be claimed by this queue.
    /// Ignored if the table has no group column.
    pub group: Option<Value>,
    /// Rolls back the handler's writes in the claim's transaction unless the job is acknowledged. A
    /// savepoint is set right after the claim, and any other outcome, such as a retry, rolls back
    /// to it first. Claims of more than one row are rejected, because their jobs would share the
    /// transaction.
    pub undo_unless_acked: bool,
    /// Makes the queue FIFO: only its first unfinished row is claimed, and only while no worker is
    /// processing one of its rows. The queue consists of the rows of one group, or of the whole
    /// table if it has no group column. The value selects how concurrent claims exclude each other.
    ///
    /// Requires READ COMMITTED. At a higher level, a claim would look for the first row in a
    /// snapshot taken before it had locked the queue.
    pub fifo: Option<FifoGuard>,
    /// A deliberate bug to inject, for testing that the model checker finds it. This is always
    /// `None` unless the `mutations` feature is enabled.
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
        // READ UNCOMMITTED is accepted on MySQL and MariaDB, where locking reads behave the same as
        // at READ COMMITTED.
        ClaimIsolation::At(Isolation::ReadUncommitted) if dialect == Dialect::Postgres => reject(
            "the row-lock strategy cannot use READ UNCOMMITTED, which PostgreSQL does not \
             implement; use `ClaimIsolation::ReadCommitted`",
        ),
        ClaimIsolation::ReadCommitted | ClaimIsolation::At(Isolation::ReadCommitted) => {
            Ok(Begin::new(dialect, Some(Isolation::ReadCommitted)))
        }
        _ if options.fifo.is_some() => {
            reject("a FIFO queue requires READ COMMITTED; use `ClaimIsolation::ReadCommitted`")
        }
        ClaimIsolation::At(level) => Ok(Begin::new(dialect, Some(level))),
        ClaimIsolation::DatabaseDefault => Ok(Begin::new(dialect, None)),
    }
}

impl<H: Host> RowLock<H> {
    /// Opens a queue on `table`. Each batch of claimed jobs occupies one connection from `pool`
    /// until its transaction ends.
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

    /// Claims up to `limit` rows, ordered by priority, then due time, then id. Returns `None` if no
    /// row is claimable.
    ///
    /// # Errors
    /// No row stays locked after an error.
    pub async fn claim(&self, limit: u32) -> Result<Option<RowLockBatch<H>>, ClaimError> {
        let span = claim_span(ClaimStrategy::RowLock, &self.shared.table, limit);
        traced(span, self.claim_jobs(limit, None, None)).await
    }

    /// Claims up to `limit` rows, and only those with an id above `after` if that is given. The claim
    /// runs in the transaction `begun`, or else in a new one.
    async fn claim_jobs(
        &self,
        limit: u32,
        after: Option<Value>,
        begun: Option<OpenTransaction<H>>,
    ) -> Result<Option<RowLockBatch<H>>, ClaimError> {
        let shared = &self.shared;
        if shared.options.undo_unless_acked && limit > 1 {
            return Err(ClaimError::Declaration(DeclarationError::Invalid(
                "the option `undo_unless_acked` requires claiming one row at a time; use a limit \
                 of 1"
                    .into(),
            )));
        }
        let mut open = match begun {
            Some(open) => open,
            None => self.begin().await?,
        };
        let claimed = self.lock_rows(&mut open, limit, after).await;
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

    /// Begins a transaction on a connection from the pool.
    async fn begin(&self) -> Result<OpenTransaction<H>, ClaimError> {
        let shared = &self.shared;
        let session = shared.pool.acquire().await.map_err(ClaimError::Connect)?;
        let mut open = OpenTransaction {
            session,
            release: None,
        };
        shared.pool.host().name_step("begin");
        if let Err(error) = shared.begin.send(&mut *open.session).await {
            let error = ClaimError::Database(error);
            open.roll_back_after(&error).await;
            return Err(error);
        }
        Ok(open)
    }

    async fn lock_rows(
        &self,
        open: &mut OpenTransaction<H>,
        limit: u32,
        after: Option<Value>,
    ) -> Result<Vec<Job>, ClaimError> {
        let shared = &self.shared;
        let mut params = shared.params();
        params.after = after;
        params.limit = i64::from(limit);
        if let Some(guard) = &shared.statements.guard {
            // From here on the session may hold the FIFO queue's lock, even if the statement fails,
            // so record how to release it first.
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
        let claim = match params.after {
            None => &shared.statements.claim,
            Some(_) => &shared.statements.resumed_claim,
        };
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
    /// The statement that releases the lock of a FIFO queue, if that lock outlasts the transaction,
    /// as a named lock on MySQL and MariaDB does.
    release: Option<(Statement, Params)>,
}

impl<H: Host> OpenTransaction<H> {
    /// Executes a statement. `step` is a label that identifies it in the model checker's reports,
    /// and does not affect the execution.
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

    /// Returns the connection to the pool after its transaction has ended. If it may still hold the
    /// lock of a FIFO queue, releases that lock first. If the server does not confirm the release,
    /// closes the connection instead, which frees the lock.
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

/// Jobs whose rows were locked by one claim, in a transaction that is still open. Each job is
/// *settled* individually with an outcome, such as an acknowledgment or a retry, and all outcomes
/// take effect together on [`commit`](RowLockBatch::commit). Dropping the batch before that closes
/// the connection and frees all its rows.
pub struct RowLockBatch<H: Host> {
    shared: Arc<Shared<H>>,
    /// The transaction that holds the locks on the jobs' rows, or `None` once it has ended.
    open: Option<OpenTransaction<H>>,
    jobs: Vec<Job>,
    /// For each job in `jobs`, the outcome that has been written in the transaction, if any.
    settled: Vec<Option<Settlement>>,
    /// Whether the transaction may have writes to commit.
    has_writes: bool,
    /// Whether the event that ends each job's claim (`settled` or `left`) has been emitted, in
    /// which case dropping the batch does not emit it again.
    events_emitted: bool,
}

impl<H: Host> RowLockBatch<H> {
    /// Returns the claimed rows, ordered by priority, then due time, then id.
    pub fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// Returns the claim's connection, so that the handler can write in the same transaction. Those
    /// writes commit atomically with the outcomes of the jobs. The caller must not end the
    /// transaction.
    ///
    /// Returns `None` if an error has ended the transaction.
    pub fn session(&mut self) -> Option<&mut H::Session> {
        self.has_writes = true;
        self.open.as_mut().map(|open| &mut *open.session)
    }

    /// Writes the outcome, such as an acknowledgment or a retry, of the job at `index` in
    /// [`jobs`](Self::jobs). It takes effect on commit.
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

    /// Acknowledges the jobs at `indexes` in one statement. The indexes must be distinct, and the
    /// jobs must not have an outcome yet.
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

    /// Commits the transaction, which stores the outcomes of the jobs. Jobs that were given no
    /// outcome are released unchanged.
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

    /// Reports the end of each job's claim to logs and to the model checker ([`Host::emit`]). The
    /// event is `settled` for a job that was given an outcome, and `left` for one that was released
    /// without.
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

    /// Gives the outcome `settlement` to every job in the batch that has none yet, and commits.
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
