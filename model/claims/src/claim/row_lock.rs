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

mod batch;
mod rounds;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rowlock_model::{Dialect, Host, Isolation, QueryResult, Value};

use super::Mutation;
use super::advisory::is_true;
use super::error::ClaimError;
use super::job_transaction::JobTransaction;
use super::pool::Pool;
use super::queue_key;
use super::settle::{Job, roll_back};
use super::sql::{Params, Statement};
use super::statements::{FifoGuard, RowLockStatements, SqlOptions};
use super::table::{ClaimStrategy, DeclarationError, Table};
use super::token::Clock;
use super::trace::{self, claim_span, traced};

pub use batch::RowLockBatch;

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
    /// The level at which a claim's transaction begins, or `None` for the session's default.
    isolation: Option<Isolation>,
    statements: RowLockStatements,
    options: RowLockOptions,
    table: Table,
    sql_options: SqlOptions,
    /// Whether the server has rejected the statement that acknowledges several jobs.
    acks_one_by_one: AtomicBool,
}

const SAVEPOINT: &str = "SAVEPOINT claimed";
const ROLLBACK_TO: &str = "ROLLBACK TO SAVEPOINT claimed";

impl<H: Host> Shared<H> {
    fn params(&self) -> Params {
        Params {
            queue_key: self.sql_options.fifo.map(|_| queue_key(&self.table)),
            ..Params::new(&self.table, self.dialect, self.pool.host().now_micros())
        }
    }
}

/// What one claim takes.
struct Wanted {
    limit: u32,
    ids: Ids,
    /// Whether the handler's writes are rolled back unless its job is acknowledged.
    undoes: bool,
    /// Whether that handler has a time limit.
    has_timeout: bool,
}

/// The ids of the rows that a claim may take.
enum Ids {
    All,
    After(Value),
    Only(Value),
}

/// Validates the isolation level of a claim's transaction. Returns `None` for the session's default.
fn isolation(
    dialect: Dialect,
    level: ClaimIsolation,
    is_fifo: bool,
) -> Result<Option<Isolation>, DeclarationError> {
    let reject = |reason: &str| Err(DeclarationError::Invalid(reason.into()));
    match level {
        // READ UNCOMMITTED is accepted on MySQL and MariaDB, where locking reads behave the same as
        // at READ COMMITTED.
        ClaimIsolation::At(Isolation::ReadUncommitted) if dialect == Dialect::Postgres => reject(
            "the row-lock strategy cannot use READ UNCOMMITTED, which PostgreSQL does not \
             implement; use `ClaimIsolation::ReadCommitted`",
        ),
        ClaimIsolation::ReadCommitted | ClaimIsolation::At(Isolation::ReadCommitted) => {
            Ok(Some(Isolation::ReadCommitted))
        }
        _ if is_fifo => {
            reject("a FIFO queue requires READ COMMITTED; use `ClaimIsolation::ReadCommitted`")
        }
        ClaimIsolation::At(level) => Ok(Some(level)),
        ClaimIsolation::DatabaseDefault => Ok(None),
    }
}

impl<H: Host> RowLock<H> {
    /// Opens a queue on `table`. Each batch of claimed jobs occupies one connection from `pool`
    /// until its transaction ends.
    ///
    /// # Errors
    /// Returns [`ClaimError::Declaration`] if the table lacks something that an option requires, or
    /// has an advisory key that several rows can share. A key that contains the id is ignored.
    pub fn open(
        pool: Pool<H>,
        dialect: Dialect,
        table: Table,
        options: RowLockOptions,
    ) -> Result<RowLock<H>, ClaimError> {
        let table = table.in_group(options.group.clone());
        let sql_options = SqlOptions {
            clock: options.clock,
            fifo: FifoGuard::select(options.fifo, &table),
            mutation: options.mutation,
            ..SqlOptions::new(ClaimStrategy::RowLock)
        };
        Ok(RowLock {
            shared: Arc::new(Shared {
                statements: RowLockStatements::new(dialect, &table, sql_options)?,
                isolation: isolation(dialect, options.isolation, sql_options.fifo.is_some())?,
                dialect,
                pool,
                options,
                table,
                sql_options,
                acks_one_by_one: AtomicBool::new(false),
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
        let wanted = Wanted {
            limit,
            ids: Ids::All,
            undoes: self.shared.options.undo_unless_acked,
            has_timeout: false,
        };
        traced(span, self.claim_jobs(wanted, None)).await
    }

    /// Claims rows in the transaction `begun`, or else in a new one.
    async fn claim_jobs(
        &self,
        wanted: Wanted,
        begun: Option<OpenTransaction<H>>,
    ) -> Result<Option<RowLockBatch<H>>, ClaimError> {
        let shared = &self.shared;
        if wanted.undoes && wanted.limit > 1 {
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
        let undoes = wanted.undoes;
        let claimed = self.lock_rows(&mut open, wanted).await;
        match claimed {
            Ok(jobs) if !jobs.is_empty() => Ok(Some(RowLockBatch {
                shared: Arc::clone(shared),
                open: Some(open),
                settled: vec![None; jobs.len()],
                jobs,
                undoes,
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
            tx: JobTransaction::deferred(
                &shared.pool,
                shared.dialect,
                Some(session),
                shared.isolation,
                shared.options.mutation,
            ),
            release: None,
        };
        if let Err(error) = open.tx.begin().await {
            let error = ClaimError::Database(error);
            open.roll_back_after(&error).await;
            return Err(error);
        }
        Ok(open)
    }

    async fn lock_rows(
        &self,
        open: &mut OpenTransaction<H>,
        wanted: Wanted,
    ) -> Result<Vec<Job>, ClaimError> {
        let shared = &self.shared;
        let mut params = shared.params();
        let (claim, after) = match wanted.ids {
            Ids::All => (&shared.statements.claim, None),
            Ids::After(id) => (&shared.statements.resumed_claim, Some(id)),
            Ids::Only(id) => (&shared.statements.claim_by_id, Some(id)),
        };
        params.after = after;
        params.limit = i64::from(wanted.limit);
        if let Some(guard) = &shared.statements.guard {
            // From here on the session may hold the FIFO queue's lock, even if the statement fails,
            // so record how to release it first.
            open.release = guard
                .release
                .clone()
                .map(|release| (release, params.clone()));
            if !is_true(&open.exec("guard", &guard.acquire, &params).await?) {
                open.release = None;
                return Ok(Vec::new());
            }
        }
        let result = claim.run(open.tx.pooled()?, "claim", &params).await;
        let jobs = Job::from_result(&result.map_err(ClaimError::Database)?, &shared.table, None)?;
        for job in &jobs {
            let attempt = job.attempt().map_or(Value::Null, Value::Int);
            let now = params.now_micros.into();
            let params = [job.id().clone(), attempt, Value::Null, now];
            trace::emit(shared.pool.host(), "claimed", &params);
        }
        if wanted.undoes && !jobs.is_empty() {
            if wanted.has_timeout {
                open.tx.expect_timeout();
            }
            open.tx.set_savepoint(SAVEPOINT).await?;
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
    tx: JobTransaction<H>,
    /// The statement that releases the lock of a FIFO queue, if that lock outlasts the transaction,
    /// as a named lock on MySQL and MariaDB does.
    release: Option<(Statement, Params)>,
}

impl<H: Host> OpenTransaction<H> {
    /// Executes a statement in the transaction.
    async fn exec(
        &mut self,
        step: &str,
        statement: &Statement,
        params: &Params,
    ) -> Result<QueryResult, ClaimError> {
        let result = self.tx.pooled()?.exec(step, statement, params).await;
        result.map_err(ClaimError::before_commit)
    }

    /// Rolls back. If that fails, closes the connection, which also rolls back.
    async fn roll_back(mut self) {
        if let Ok(session) = self.tx.pooled()
            && roll_back(session).await.is_ok()
        {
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
    async fn put_back(self) {
        let Some(mut session) = self.tx.into_pooled() else {
            return;
        };
        if let Some((release, params)) = self.release {
            let result = session.exec("unguard", &release, &params).await;
            if !result.is_ok_and(|result| is_true(&result)) {
                return;
            }
        }
        session.put_back();
    }
}
