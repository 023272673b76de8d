//! Rounds that a user writes without the library's worker loop, in which the statements of a job
//! commit together with its outcome. A job whose statement fails is retried.
//!
//! These rounds go on after an error for as long as the library lets them, because the library must
//! not rely on its caller to notice that the server has rolled a transaction back.

use std::future::Future;

use rowlock_claims::claim::{
    Advisory, ClaimError, JobQueue, Lease, LeaseDelivery, RowLock, Settlement,
};
use rowlock_model::{Host, Session};

use super::handler::Work;
use super::worker::Rounds;

/// A queue with methods that let the caller write in the transaction that settles a job.
pub(super) trait ManualRound: JobQueue {
    /// Claims rows once, runs `work` for each, and settles them. Returns whether it found a row.
    fn manual_round(
        &self,
        rounds: &Rounds,
        work: &Work,
    ) -> impl Future<Output = Result<bool, ClaimError>>;
}

impl<H: Host> ManualRound for RowLock<H> {
    async fn manual_round(&self, rounds: &Rounds, work: &Work) -> Result<bool, ClaimError> {
        let Some(mut batch) = self.claim(rounds.options.limit).await? else {
            return Ok(false);
        };
        let mut finished = Vec::new();
        for (index, job) in batch.jobs().to_vec().iter().enumerate() {
            let Some(session) = batch.session() else {
                break;
            };
            let settlement = rounds.outcome(work.run(self.host(), session, job).await);
            if settlement == Settlement::Ack && rounds.options.batch_ack {
                finished.push(index);
            } else {
                // If this fails, so does the commit.
                let _ = batch.settle(index, settlement).await;
            }
        }
        let _ = batch.ack_batch(&finished).await;
        batch.commit().await?;
        Ok(true)
    }
}

impl<H: Host> ManualRound for Advisory<H> {
    async fn manual_round(&self, rounds: &Rounds, work: &Work) -> Result<bool, ClaimError> {
        let deliveries = self.claim(rounds.options.limit).await?;
        let has_found = !deliveries.is_empty();
        for mut delivery in deliveries {
            let job = delivery.job().clone();
            let session = delivery.transaction(work.isolation).await?;
            let settlement = rounds.outcome(work.run(self.host(), session, &job).await);
            delivery.settle(settlement).await?;
        }
        Ok(has_found)
    }
}

impl<H: Host> ManualRound for Lease<H> {
    async fn manual_round(&self, rounds: &Rounds, work: &Work) -> Result<bool, ClaimError> {
        let deliveries = self.claim(rounds.options.limit).await?;
        let has_found = !deliveries.is_empty();
        for mut delivery in deliveries {
            if commit_with_outcome(self, &mut delivery, rounds, work)
                .await
                .is_err()
            {
                delivery.retry().await?;
            }
        }
        Ok(has_found)
    }
}

/// Runs `work` and settles the job in a transaction at the session's default level. The library
/// neither begins that transaction nor sees the errors of its statements.
async fn commit_with_outcome<H: Host>(
    queue: &Lease<H>,
    delivery: &mut LeaseDelivery<H>,
    rounds: &Rounds,
    work: &Work,
) -> Result<(), ClaimError> {
    let host = queue.host();
    let mut session = queue.pool().acquire().await.map_err(ClaimError::Connect)?;
    host.name_step("begin");
    let begun = session.execute("BEGIN", &[]).await;
    begun.map_err(ClaimError::Database)?;
    let result = match work.run(host, &mut *session, delivery.job()).await {
        Ok(()) => delivery.settle_in(&mut *session, rounds.settlement).await,
        Err(error) => Err(ClaimError::Database(error)),
    };
    let (step, sql) = match result {
        Ok(()) => ("commit", "COMMIT"),
        Err(_) => ("rollback", "ROLLBACK"),
    };
    host.name_step(step);
    let ended = session.execute(sql, &[]).await;
    ended.map_err(ClaimError::Database)?;
    session.put_back();
    result
}
