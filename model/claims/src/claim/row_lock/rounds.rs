//! The rounds of a row-lock worker. A busy worker keeps its connection, and one request commits the
//! transaction of a round and begins that of the next.
//!
//! A transactional handler gets one job per round, and a savepoint to which its failure returns. If the
//! server rolls back the whole transaction instead, the worker claims the job again to store the failure.

use rowlock_model::{Dialect, Host, Session};
use tracing::debug_span;

use super::{Ids, OpenTransaction, RowLock, RowLockBatch, Wanted};
use crate::claim::Mutation;
use crate::claim::error::{ClaimError, Phase};
use crate::claim::handler::{AnyHandler, claim_limit, fail, handle, is_transactional};
use crate::claim::pass::Pass;
use crate::claim::settle::{Job, Settlement};
use crate::claim::shutdown::Shutdown;
use crate::claim::table::ClaimStrategy;
use crate::claim::trace::{claim_span, traced};
use crate::claim::version::check_server;
use crate::claim::worker::{JobQueue, Progress, RoundStats, WorkerOptions, first_of_rounds};
use crate::retry::Begin;

impl<H: Host> JobQueue for RowLock<H> {
    type Host = H;

    fn host(&self) -> &H {
        self.pool().host()
    }

    async fn check_server(&self) -> Result<(), ClaimError> {
        let checked = check_server(self.pool(), self.shared.dialect, ClaimStrategy::RowLock);
        checked.await.map(drop)
    }

    async fn round<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> Result<RoundStats, ClaimError> {
        first_of_rounds(self, handler, options, shutdown).await
    }

    async fn rounds<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
        progress: &mut Progress,
    ) -> Result<(), ClaimError> {
        let shared = &self.shared;
        let limit = claim_limit(handler, &shared.table, options)?;
        let is_transactional = is_transactional(handler);
        let is_fifo = shared.sql_options.fifo.is_some();
        let mut pass = Pass::new(
            &shared.table,
            is_fifo,
            options.poll_interval,
            shared.options.mutation,
        );
        let mut begun = None;
        while progress.start_round(shutdown) {
            let span = claim_span(ClaimStrategy::RowLock, &shared.table, limit);
            let wanted = Wanted {
                limit,
                ids: pass.after().map_or(Ids::All, Ids::After),
                undoes: is_transactional || shared.options.undo_unless_acked,
                has_timeout: handler
                    .job_policy()
                    .is_some_and(|policy| policy.timeout.is_some()),
            };
            let claim = self.claim_jobs(wanted, begun.take());
            let mut batch = match traced(span, claim).await? {
                Some(batch) => batch,
                None if pass.record_empty() => continue,
                None => break,
            };
            let claimed = batch.jobs.len();
            pass.record_jobs(batch.jobs[claimed - 1].id(), self.host().now_micros());
            let first = batch.jobs[0].clone();
            let (outcomes, written) = batch.process(handler, options, shutdown).await;
            // Return the connection after each poll interval, so that the pool can retire or close it.
            let keeps_connection = progress.has_next_round(shutdown)
                && !pass.end_if_due(self.host().now_micros())
                && !is_fifo
                && batch
                    .settled
                    .iter()
                    .all(|how| *how == Some(Settlement::Ack))
                && !batch.open.as_ref().is_some_and(|open| open.tx.was_lent())
                && !shared.pool.is_in_demand();
            let result = match written {
                Ok(()) if keeps_connection => {
                    let span = debug_span!("commit", jobs = claimed);
                    traced(span, batch.commit_and_begin(&mut begun)).await
                }
                Ok(()) => batch.commit().await,
                Err(error) => {
                    drop(batch);
                    Err(error)
                }
            };
            let result = match (result, &outcomes[..]) {
                (Err(error), [outcome]) if is_transactional => {
                    self.store_failure(handler, &first, *outcome, error).await
                }
                (result, _) => result,
            };
            let handled = outcomes.len();
            progress.stats.claimed += claimed as u64;
            progress
                .stats
                .record(handled as u64, (claimed - handled) as u64, result)?;
        }
        if let Some(open) = begun {
            open.roll_back().await;
        }
        Ok(())
    }
}

impl<H: Host> RowLock<H> {
    /// Stores the failure of `job`, whose transaction has ended with `error` after its handler had
    /// led to `outcome`. Without this, a job that always deadlocks would never back off or be given up.
    async fn store_failure<K>(
        &self,
        handler: &impl AnyHandler<H, K>,
        job: &Job,
        outcome: Settlement,
        error: ClaimError,
    ) -> Result<(), ClaimError> {
        let settlement = match outcome {
            Settlement::Ack if !error.fails_attempt() => return Err(error),
            Settlement::Ack => fail(handler, &self.shared.table, job, self.host(), &error.into()),
            settlement => settlement,
        };
        let wanted = Wanted {
            limit: 1,
            ids: Ids::Only(job.id().clone()),
            undoes: false,
            has_timeout: false,
        };
        // Another worker may have taken the job meanwhile, or its id may belong to a new one.
        match self.claim_jobs(wanted, None).await? {
            Some(batch) if batch.jobs[0] == *job => batch.settle_all(settlement).await,
            Some(batch) => {
                batch.release().await;
                Err(ClaimError::RolledBack)
            }
            None => Err(ClaimError::RolledBack),
        }
    }
}

impl<H: Host> RowLockBatch<H> {
    /// Runs the handler on the jobs and writes their outcomes, until shutdown or the first error.
    /// Returns the outcomes of the jobs that were handled until then, and that error.
    async fn process<K>(
        &mut self,
        handler: &impl AnyHandler<H, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> (Vec<Settlement>, Result<(), ClaimError>) {
        let mut outcomes = Vec::new();
        let mut finished = Vec::new();
        while !shutdown.is_requested()
            && let (Some(job), Some(open)) = (self.jobs.get(outcomes.len()), &mut self.open)
        {
            let index = outcomes.len();
            let settlement = handle(handler, &self.shared.table, job, &mut open.tx).await;
            outcomes.push(settlement);
            if settlement == Settlement::Ack && options.batch_ack {
                finished.push(index);
            // Writing each outcome at once detects a lost session before the next handler runs,
            // and restarts the server's timeout for idle transactions.
            } else if let Err(error) = self.settle(index, settlement).await {
                return (outcomes, Err(error));
            }
        }
        (outcomes, self.ack_batch(&finished).await)
    }

    /// Commits, and begins another transaction with the same request. That transaction is stored in
    /// `next` only if both steps succeed. The errors are those of [`commit`](Self::commit).
    async fn commit_and_begin(
        mut self,
        next: &mut Option<OpenTransaction<H>>,
    ) -> Result<(), ClaimError> {
        let mut open = self.take_confirmed().await?;
        let sql = match self.shared.dialect {
            // PostgreSQL has `AND CHAIN` only from version 12.
            Dialect::Postgres => {
                let begin = Begin::new(Dialect::Postgres, self.shared.isolation);
                &format!("COMMIT; {}", begin.sql())
            }
            _ => "COMMIT AND CHAIN",
        };
        open.tx.host().name_step("commit");
        let result = open.tx.pooled()?.own().batch_execute(sql).await;
        let result = result.map_err(|error| ClaimError::from_db_error(Phase::Commit, error))?;
        if result
            .replies
            .first()
            .is_some_and(|reply| &*reply.tag == "COMMIT")
        {
            self.emit_settled();
            *next = result.error.is_none().then_some(open);
            return Ok(());
        }
        let error = match result.error {
            Some(error) => ClaimError::from_db_error(Phase::Commit, error),
            None => ClaimError::RolledBack,
        };
        let mutation = self.shared.options.mutation;
        // Report the jobs as released now, because the failed commit has already freed their rows.
        drop(self);
        if mutated!(mutation, Mutation::NoBeginAfterFailedCommit) {
            *next = Some(open);
        } else {
            open.roll_back_after(&error).await;
        }
        Err(error)
    }
}
