//! The jobs that one claim has locked, and the ways to store their outcomes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rowlock_model::{Dialect, Host};
use tracing::debug_span;

use super::{OpenTransaction, ROLLBACK_TO, Shared};
use crate::claim::Mutation;
use crate::claim::error::{ClaimError, Phase};
use crate::claim::job_transaction::JobTransaction;
use crate::claim::settle::{Job, Settlement, run_settlement};
use crate::claim::statements::{MAX_BATCH_ROWS, MAX_JOINED_ROWS, ack_batch};
use crate::claim::trace::{self, settle_span, traced};

/// The errors with which MySQL and MariaDB reject a write that joins a table with itself, before
/// they change any row. The transaction stays open.
const SELF_JOIN_REJECTED: [&str; 3] = [
    // ER_NO_DB_ERROR: the aliases of a DELETE need a current database.
    "1046", // ER_CANT_REOPEN_TABLE: the table is temporary.
    "1137",
    // ER_MULTI_UPDATE_KEY_CONFLICT: `processed_at` is part of the primary or the partitioning key.
    "1706",
];

/// Jobs whose rows were locked by one claim, in a transaction that is still open. Each job is
/// *settled* individually with an outcome, such as an acknowledgment or a retry, and all outcomes
/// take effect together on [`commit`](RowLockBatch::commit). Dropping the batch before that closes
/// the connection and frees all its rows.
pub struct RowLockBatch<H: Host> {
    pub(super) shared: Arc<Shared<H>>,
    /// The transaction that holds the locks on the jobs' rows, or `None` once it has ended.
    pub(super) open: Option<OpenTransaction<H>>,
    pub(super) jobs: Vec<Job>,
    /// For each job in `jobs`, the outcome that has been written in the transaction, if any.
    pub(super) settled: Vec<Option<Settlement>>,
    /// Whether the handler's writes are rolled back unless its job is acknowledged.
    pub(super) undoes: bool,
    /// Whether the transaction may have writes to commit.
    pub(super) has_writes: bool,
    /// Whether the event that ends each job's claim (`settled` or `left`) has been emitted, in
    /// which case dropping the batch does not emit it again.
    pub(super) events_emitted: bool,
}

impl<H: Host> RowLockBatch<H> {
    /// Returns the claimed rows, ordered by priority, then due time, then id.
    pub fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    /// Returns the claim's transaction, so that the handler can write in it. Those writes commit
    /// atomically with the outcomes of the jobs.
    ///
    /// Returns `None` if an error has ended the transaction.
    pub fn session(&mut self) -> Option<&mut JobTransaction<H>> {
        self.has_writes = true;
        let open = self.open.as_mut();
        open.map(|open| &mut open.tx).filter(|tx| !tx.is_lost())
    }

    /// Takes the transaction out of the batch, after making sure that the server still has it. The
    /// caller's future then owns the connection, so cancellation closes it.
    pub(super) async fn take_confirmed(&mut self) -> Result<OpenTransaction<H>, ClaimError> {
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        if let Err(error) = open.tx.confirm().await {
            open.roll_back_after(&error).await;
            return Err(error);
        }
        Ok(open)
    }

    /// Writes the outcome, such as an acknowledgment or a retry, of the job at `index` in
    /// [`jobs`](Self::jobs). It takes effect on commit.
    ///
    /// # Errors
    /// Returns [`ClaimError::RowGone`], leaving the transaction open, if `index` is out of range or
    /// the job is already settled. Any other failure, except [`ClaimError::Declaration`], rolls
    /// back the transaction: every job in the batch is redelivered, and no attempt is counted. If the
    /// server has already done that, as MySQL does after a deadlock of the handler, the error is
    /// [`ClaimError::RolledBack`].
    pub async fn settle(&mut self, index: usize, settlement: Settlement) -> Result<(), ClaimError> {
        if self.open.is_none() {
            return Err(ClaimError::RolledBack);
        }
        if self.settled.get(index) != Some(&None) {
            return Err(ClaimError::RowGone);
        }
        let job = &self.jobs[index];
        let shared = Arc::clone(&self.shared);
        let statements = shared.statements.settle.statements(settlement)?;
        let undo = self.undoes && settlement != Settlement::Ack;
        let mut params = shared.params();
        params.id = Some(job.id().clone());
        params.set_retry_delay(settlement);
        let span = settle_span(job, settlement);
        // This future owns the connection while the statement runs, so cancellation closes it.
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        let write = async {
            if undo {
                open.tx.undo(ROLLBACK_TO).await?;
            }
            let host = shared.pool.host();
            let session = &mut open.tx.confirm().await?.own();
            match run_settlement(host, session, statements, &params, settlement).await {
                Ok(None) => Ok(false),
                Ok(Some(1)) => Ok(true),
                Ok(Some(rows)) => Err(ClaimError::unexpected_row_count(rows)),
                Err(error) => Err(ClaimError::before_commit(error)),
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
    /// PostgreSQL needs one statement per 100 jobs. MySQL and MariaDB need one per 20 jobs, which
    /// joins the table with itself. They reject that statement in rare cases, for example if the
    /// table is partitioned by its `processed_at` column. The queue then sends one statement per job.
    ///
    /// # Errors
    /// Same as [`settle`](Self::settle).
    pub async fn ack_batch(&mut self, indexes: &[usize]) -> Result<(), ClaimError> {
        self.open = Some(self.take_confirmed().await?);
        let mut unsettled: Vec<bool> = self.settled.iter().map(Option::is_none).collect();
        let take = |index: &usize| unsettled.get_mut(*index).is_some_and(std::mem::take);
        if !indexes.iter().all(take) {
            return Err(ClaimError::RowGone);
        }
        let rows = match self.shared.dialect {
            Dialect::Postgres => MAX_BATCH_ROWS,
            _ => MAX_JOINED_ROWS,
        };
        for indexes in indexes.chunks(rows) {
            if indexes.len() > 1 && !self.shared.acks_one_by_one.load(Ordering::Relaxed) {
                let span = debug_span!("ack_batch", jobs = indexes.len());
                if traced(span, self.ack_together(indexes)).await? {
                    continue;
                }
            }
            for index in indexes {
                self.settle(*index, Settlement::Ack).await?;
            }
        }
        Ok(())
    }

    /// Acknowledges the jobs at `indexes` in one statement. The indexes must be distinct, and the
    /// jobs must not have an outcome yet. Returns false, and changes no job, if the server does not
    /// accept such a statement for this table.
    async fn ack_together(&mut self, indexes: &[usize]) -> Result<bool, ClaimError> {
        let shared = &self.shared;
        let rows = indexes.len();
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        let mut params = shared.params();
        params.batch_ids = indexes.iter().map(|i| self.jobs[*i].id().clone()).collect();
        let statement = ack_batch(shared.dialect, &shared.table, shared.sql_options, &params)?;
        let error = match open.exec("ack-batch", &statement, &params).await {
            Ok(result) if result.affected == rows as u64 => {
                self.open = Some(open);
                self.has_writes = true;
                for index in indexes {
                    self.settled[*index] = Some(Settlement::Ack);
                }
                return Ok(true);
            }
            Err(ClaimError::Database(error)) if SELF_JOIN_REJECTED.contains(&&*error.code) => {
                self.open = Some(open);
                shared.acks_one_by_one.store(true, Ordering::Relaxed);
                return Ok(false);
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
    /// * [`ClaimError::RolledBack`]: the server rolled the transaction back after an earlier
    ///   statement had failed. Nothing was stored.
    /// * [`ClaimError::Ambiguous`]: the connection was lost, and the commit may or may not have
    ///   taken effect.
    /// * [`ClaimError::Database`]: the server rejected the commit. Nothing was stored.
    pub async fn commit(self) -> Result<(), ClaimError> {
        let span = debug_span!("commit", jobs = self.jobs.len());
        traced(span, self.end_transaction()).await
    }

    async fn end_transaction(mut self) -> Result<(), ClaimError> {
        let mut open = self.take_confirmed().await?;
        if !self.has_writes {
            open.roll_back().await;
            self.emit_settled();
            return Ok(());
        }
        let result = open.tx.pooled()?.control("commit", "COMMIT").await;
        match result.map_err(|error| ClaimError::from_db_error(Phase::Commit, error)) {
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
    pub(super) fn emit_settled(&mut self) {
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
