//! The rounds of a row-lock worker. A busy worker keeps its connection, and one request commits the
//! transaction of a round and begins that of the next.

use rowlock_model::{Dialect, Host, Session};
use tracing::debug_span;

use super::{OpenTransaction, RowLock, RowLockBatch};
use crate::claim::Mutation;
use crate::claim::error::{ClaimError, Phase};
use crate::claim::pass::Pass;
use crate::claim::settle::Settlement;
use crate::claim::shutdown::Shutdown;
use crate::claim::table::ClaimStrategy;
use crate::claim::trace::{claim_span, traced};
use crate::claim::worker::{Handler, JobQueue, Progress, RoundStats, WorkerOptions, handle};

impl<H: Host> JobQueue for RowLock<H> {
    type Host = H;

    fn host(&self) -> &H {
        self.pool().host()
    }

    async fn round(
        &self,
        handler: &impl Handler,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> Result<RoundStats, ClaimError> {
        let mut progress = Progress::single_round();
        self.rounds(handler, options, shutdown, &mut progress)
            .await?;
        Ok(progress.round_stats())
    }

    async fn rounds(
        &self,
        handler: &impl Handler,
        options: &WorkerOptions,
        shutdown: &Shutdown,
        progress: &mut Progress,
    ) -> Result<(), ClaimError> {
        let shared = &self.shared;
        let is_fifo = shared.options.fifo.is_some();
        let mut pass = Pass::new(
            &shared.table,
            is_fifo,
            options.poll_interval,
            shared.options.mutation,
        );
        let mut begun = None;
        while progress.start_round(shutdown) {
            let span = claim_span(ClaimStrategy::RowLock, &shared.table, options.limit);
            let claim = self.claim_jobs(options.limit, pass.after(), begun.take());
            let mut batch = match traced(span, claim).await? {
                Some(batch) => batch,
                None if pass.record_empty() => continue,
                None => break,
            };
            let claimed = batch.jobs.len();
            pass.record_jobs(batch.jobs[claimed - 1].id(), self.host().now_micros());
            let (handled, written) = batch.process(handler, options, shutdown).await;
            // Return the connection after each poll interval, so that the pool can retire or close it.
            let keeps_connection = progress.has_next_round(shutdown)
                && !pass.end_if_due(self.host().now_micros())
                && !is_fifo
                && batch
                    .settled
                    .iter()
                    .all(|how| *how == Some(Settlement::Ack))
                && !shared.pool.is_in_demand();
            let result = match written {
                Ok(()) if keeps_connection => {
                    let span = debug_span!("commit", jobs = claimed);
                    traced(span, batch.commit_and_begin(&mut begun)).await
                }
                Ok(()) => batch.commit().await,
                Err(error) => Err(error),
            };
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

impl<H: Host> RowLockBatch<H> {
    /// Runs the handler on the jobs and writes their outcomes, until shutdown or the first error.
    /// Returns the number of jobs that were handled until then, and that error.
    async fn process(
        &mut self,
        handler: &impl Handler,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> (usize, Result<(), ClaimError>) {
        let mut handled = 0;
        let mut finished = Vec::new();
        while handled < self.jobs.len() && !shutdown.is_requested() {
            match handle(handler, &self.jobs[handled]).await {
                Settlement::Ack if options.batch_ack => finished.push(handled),
                // Writing each outcome at once detects a lost session before the next handler runs,
                // and restarts the server's timeout for idle transactions.
                settlement => {
                    if let Err(error) = self.settle(handled, settlement).await {
                        return (handled, Err(error));
                    }
                }
            }
            handled += 1;
        }
        (handled, self.ack_batch(&finished).await)
    }

    /// Commits, and begins another transaction with the same request. That transaction is stored in
    /// `next` only if both steps succeed. The errors are those of [`commit`](Self::commit).
    async fn commit_and_begin(
        mut self,
        next: &mut Option<OpenTransaction<H>>,
    ) -> Result<(), ClaimError> {
        let mut open = self.open.take().ok_or(ClaimError::RolledBack)?;
        let sql = match self.shared.dialect {
            // PostgreSQL has `AND CHAIN` only from version 12.
            Dialect::Postgres => &format!("COMMIT; {}", self.shared.begin.sql()),
            _ => "COMMIT AND CHAIN",
        };
        open.session.host().name_step("commit");
        let result = open.session.batch_execute(sql).await;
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
