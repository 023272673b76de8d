//! The row-lock form: a claim is a transaction that stays open while the handler runs.
//!
//! Guarantees: while its connection lives, nobody else works on a claimed row, whatever any clock
//! says; a crash frees it as soon as the server notices, and spends no attempt. The price is one
//! connection and one open transaction for each batch in work.
//!
//! The form tells the host what it holds, for logs and for monitors ([`Host::note`]): `claimed`
//! (id, attempt, null, host clock in microseconds), then `settled` (id, settlement) when that is committed, or `left`.

use std::sync::Arc;

use super::advisory::is_true;
use super::error::{ClaimError, Phase};
use super::mutation::Mutation;
use super::pool::{Pool, Pooled};
use super::queue_key;
use super::settle::{Job, Settlement, run_settlement};
use super::statements::{FifoGuard, RowLockStatements, SqlOptions};
use super::table::{ClaimStrategy, DeclarationError, Table};
use super::text::{Params, Statement};
use super::token::Clock;
use crate::retry::Begin;
use rowlock_model::{Dialect, Host, Isolation, QueryResult, Session, Value};

/// How the transaction of a claim begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ClaimIsolation {
    /// At READ COMMITTED, whatever the default of the database is. At the higher levels a claim
    /// fails with a serialization error when a row was settled after its snapshot, `SKIP LOCKED`
    /// or not, and at SERIALIZABLE a finished handler may find its commit refused.
    #[default]
    ReadCommitted,
    /// With a plain `BEGIN` or `START TRANSACTION`: at the level that the database or the session has as its default.
    DatabaseDefault,
    /// At this level. PostgreSQL has no READ UNCOMMITTED, and it is refused there.
    At(Isolation),
}

/// The settings of a row-lock queue.
#[derive(Clone, Debug, Default)]
pub struct RowLockOptions {
    /// How the transaction begins.
    pub transaction: ClaimIsolation,
    /// Whose clock says what is due and what is done.
    pub clock: Clock,
    /// The group to claim from, for tables with a group column.
    pub group: Option<Value>,
    /// Undo what the handler wrote in the claim's transaction unless it acknowledges: a savepoint
    /// is set right after the claim, and other settlements roll back to it first. For batches of
    /// one; a larger claim is refused, since its jobs share the transaction.
    pub undo_unless_acked: bool,
    /// The queue is FIFO: only its first unfinished row is claimed, and only while no other one is
    /// in work. A queue is the rows of one group, or the table. Only at READ COMMITTED: a higher
    /// level would look for the head as it was before the guard was had.
    pub fifo: Option<FifoGuard>,
    /// A deliberate mistake, for checkers only.
    pub mutation: Option<Mutation>,
}

/// A queue of rows that are claimed by locking them.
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
}

const SAVEPOINT: &str = "SAVEPOINT claimed";
const ROLLBACK_TO: &str = "ROLLBACK TO SAVEPOINT claimed";

impl<H: Host> Shared<H> {
    fn values(&self) -> Params {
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

/// How a transaction begins.
fn begin(dialect: Dialect, options: &RowLockOptions) -> Result<Begin, DeclarationError> {
    let reject = |reason: &str| Err(DeclarationError::Invalid(reason.into()));
    match options.transaction {
        // On MySQL and MariaDB locking reads are the same at both levels.
        ClaimIsolation::At(Isolation::ReadUncommitted) if dialect == Dialect::Postgres => {
            reject("the row-lock form is refused at READ UNCOMMITTED, which postgres does not have")
        }
        ClaimIsolation::ReadCommitted | ClaimIsolation::At(Isolation::ReadCommitted) => {
            Ok(Begin::new(dialect, Some(Isolation::ReadCommitted)))
        }
        _ if options.fifo.is_some() => reject("a FIFO queue is claimed at READ COMMITTED"),
        ClaimIsolation::At(level) => Ok(Begin::new(dialect, Some(level))),
        ClaimIsolation::DatabaseDefault => Ok(Begin::new(dialect, None)),
    }
}

impl<H: Host> RowLock<H> {
    /// A queue on `table`, with connections from `pool`: one for each batch in work.
    ///
    /// # Errors
    /// [`ClaimError::Declaration`]: the table lacks what a setting needs.
    pub fn open(
        pool: Pool<H>,
        dialect: Dialect,
        table: Table,
        options: RowLockOptions,
    ) -> Result<RowLock<H>, ClaimError> {
        let rules = SqlOptions {
            clock: options.clock,
            fifo: options.fifo,
            mutation: options.mutation,
            ..SqlOptions::new(ClaimStrategy::RowLock)
        };
        Ok(RowLock {
            shared: Arc::new(Shared {
                statements: RowLockStatements::new(dialect, &table, rules)?,
                begin: begin(dialect, &options)?,
                dialect,
                pool,
                options,
                table,
            }),
        })
    }

    /// Takes at most `limit` rows into work, in claim order; `None` if there are none.
    ///
    /// # Errors
    /// Whatever it is, no row is locked afterwards.
    pub async fn claim(&self, limit: u32) -> Result<Option<RowLockBatch<H>>, ClaimError> {
        let shared = &self.shared;
        if shared.options.undo_unless_acked && limit > 1 {
            return Err(ClaimError::Declaration(DeclarationError::Invalid(
                "undo_unless_acked claims one row at a time".into(),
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
        let mut values = shared.values();
        values.limit = i64::from(limit);
        if let Some(guard) = &shared.statements.guard {
            // From here on the session may hold the guard.
            open.release = guard
                .release
                .clone()
                .map(|release| (release, values.clone()));
            let take = &guard.acquire;
            let reply = open
                .exec(
                    Phase::Claim,
                    "guard",
                    &take.text(&values),
                    &take.bind(&values),
                )
                .await?;
            if !is_true(&reply) {
                open.release = None;
                return Ok(Vec::new());
            }
        }
        let claim = &shared.statements.claim;
        let reply = open
            .exec(
                Phase::Claim,
                "claim",
                &claim.text(&values),
                &claim.bind(&values),
            )
            .await?;
        let jobs = Job::from_result(&reply, &shared.table, None)?;
        for job in &jobs {
            let attempt = job.attempt().map_or(Value::Null, Value::Int);
            let now = values.now_micros.into();
            let values = [job.id().clone(), attempt, Value::Null, now];
            shared.pool.host().emit("claimed", &values);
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

/// A connection with an open transaction. Dropping it closes the connection, and so rolls back.
struct OpenTransaction<H: Host> {
    session: Pooled<H>,
    /// What gives the guard of a FIFO queue back after the transaction, where its end does not.
    release: Option<(Statement, Params)>,
}

impl<H: Host> OpenTransaction<H> {
    /// Sends a statement under the name of a step.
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
            // Nothing is stored before the commit: a lost connection rolls back.
            Phase::Claim | Phase::Settle => ClaimError::Database(error),
            Phase::Commit => ClaimError::from_db_error(phase, error),
        })
    }

    /// Rolls back; if that fails the connection is closed, which does the same.
    async fn roll_back(mut self) {
        self.session.host().name_step("rollback");
        if self.session.execute("ROLLBACK", &[]).await.is_ok() {
            self.put_back().await;
        }
    }

    /// Rolls back unless the connection is gone.
    async fn roll_back_after(self, error: &ClaimError) {
        if !error.is_connection_lost() {
            self.roll_back().await;
        }
    }

    /// After the end of the transaction: gives the guard back, and the connection to the pool.
    /// Unless the server confirms that the guard was held the connection is closed, which frees it.
    async fn put_back(mut self) {
        if let Some((release, values)) = self.release.take() {
            self.session.host().name_step("unguard");
            let reply = self
                .session
                .execute(&release.text(&values), &release.bind(&values))
                .await;
            if !reply.is_ok_and(|reply| is_true(&reply)) {
                return;
            }
        }
        self.session.put_back();
    }
}

/// Claimed rows in one transaction: they are settled one by one and take effect together, with
/// [`commit`](RowLockBatch::commit). Dropped before that, all of them are free again, and the
/// connection is closed.
pub struct RowLockBatch<H: Host> {
    shared: Arc<Shared<H>>,
    /// Empty once the transaction has ended.
    open: Option<OpenTransaction<H>>,
    jobs: Vec<Job>,
    /// What each job was settled as.
    settled: Vec<Option<Settlement>>,
    /// Something was written that only a commit stores.
    has_writes: bool,
    /// The host was told what became of the jobs.
    events_emitted: bool,
}

impl<H: Host> RowLockBatch<H> {
    /// The claimed rows, in claim order.
    pub fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// The connection of the claim, for what the handler writes in the same transaction: it is
    /// stored with the settlement, or not at all. Do not end the transaction on it.
    ///
    /// `None` after an error has ended the transaction.
    pub fn session(&mut self) -> Option<&mut H::Session> {
        self.has_writes = true;
        self.open.as_mut().map(|open| &mut *open.session)
    }

    /// Settles the job at `index` of [`jobs`](Self::jobs). Takes effect with the commit.
    ///
    /// # Errors
    /// After any of them but [`ClaimError::Declaration`] the transaction is rolled back: every job
    /// of the batch will be delivered again, and no attempt was counted.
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
        let mut values = shared.values();
        values.id = Some(job.id().clone());
        values.set_retry_delay(settlement);
        // While the statement runs the connection belongs to this future: cancelled, it is closed.
        let result = async {
            if undo {
                open.exec(Phase::Settle, "undo", ROLLBACK_TO, &[]).await?;
            }
            let host = shared.pool.host();
            let session = &mut *open.session;
            match run_settlement(host, session, statements, &values, settlement).await {
                Ok(None) => Ok(false),
                Ok(Some(1)) => Ok(true),
                Ok(Some(rows)) => Err(ClaimError::unexpected_row_count(rows)),
                // Nothing is stored before the commit: a lost connection rolls back.
                Err(error) => Err(ClaimError::Database(error)),
            }
        }
        .await;
        match result {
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

    /// Ends the transaction. Jobs that were not settled are free again, as they were.
    ///
    /// # Errors
    /// [`ClaimError::RolledBack`]: the transaction had failed, on a statement whose error somebody
    /// did not pass on; nothing was stored. [`ClaimError::Ambiguous`]: the connection was lost, and
    /// it is not known whether the commit took effect. [`ClaimError::Database`]: refused, nothing
    /// was stored.
    pub async fn commit(mut self) -> Result<(), ClaimError> {
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        if !self.has_writes {
            open.roll_back().await;
            self.emit_settled();
            return Ok(());
        }
        match open.exec(Phase::Commit, "commit", "COMMIT", &[]).await {
            Ok(reply) => {
                open.put_back().await;
                // A server answers the COMMIT of a failed transaction with ROLLBACK, and calls
                // that a success.
                let ignore = self.shared.options.mutation == Some(Mutation::IgnoreCommitTag);
                if &*reply.tag == "COMMIT" || ignore {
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

    /// Tells the host what was settled; see [`Host::note`].
    fn emit_settled(&mut self) {
        for (job, settled) in self.jobs.iter().zip(&self.settled) {
            if let Some(settlement) = settled {
                let values = [job.id().clone(), settlement.name().into()];
                self.shared.pool.host().emit("settled", &values);
            }
        }
        self.events_emitted = true;
    }

    /// Settles the only job of the batch, or all of them alike, and commits.
    ///
    /// # Errors
    /// As [`settle`](Self::settle) and [`commit`](Self::commit).
    pub async fn settle_all(mut self, settlement: Settlement) -> Result<(), ClaimError> {
        for index in 0..self.jobs.len() {
            if self.settled[index].is_none() {
                self.settle(index, settlement).await?;
            }
        }
        self.commit().await
    }

    /// Rolls back: every job is free again, as it was before.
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
            self.shared.pool.host().emit("left", &values);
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
