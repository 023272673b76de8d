//! Worker loops. Each round claims jobs, runs a handler on them and settles them.

use std::future::Future;

use rowlock_model::Host;

use super::advisory::Advisory;
use super::error::{ClaimError, Recovery};
use super::lease::Lease;
use super::row_lock::RowLock;
use super::settle::{Job, Settlement};

/// Processes claimed jobs.
pub trait Handler: Send + Sync {
    /// Processes a job and returns how to settle it. May be called more than once for the same row.
    fn handle(&self, job: &Job) -> impl Future<Output = Settlement> + Send;
}

/// A handler that does no work and settles every job the same way.
impl Handler for Settlement {
    async fn handle(&self, _job: &Job) -> Settlement {
        *self
    }
}

/// Counts of the jobs processed in one round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RoundStats {
    /// The number of rows claimed.
    pub claimed: u32,
    /// The number of rows settled as the handler requested.
    pub settled: u32,
    /// The number of rows that were lost to another worker or whose outcome is unknown. They may be
    /// redelivered.
    pub redelivered: u32,
}

impl RoundStats {
    /// Records the result of settling `rows` rows. Returns the error if it is unrecoverable.
    fn record(&mut self, rows: u32, result: Result<(), ClaimError>) -> Result<(), ClaimError> {
        match result {
            Ok(()) => self.settled += rows,
            Err(error) if error.recovery() == Recovery::GiveUp => return Err(error),
            Err(_) => self.redelivered += rows,
        }
        Ok(())
    }
}

/// Runs one round on a lease queue: claims up to `limit` rows and processes them in order.
///
/// # Errors
/// Fails if the claim fails or the table does not match its declaration. Claimed rows are released.
pub async fn lease_round<H: Host>(
    queue: &Lease<H>,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    let mut round = RoundStats::default();
    let deliveries = queue.claim(limit).await?;
    round.claimed = deliveries.len() as u32;
    for mut delivery in deliveries {
        let settlement = handler.handle(delivery.job()).await;
        round.record(1, delivery.settle(settlement).await)?;
    }
    Ok(round)
}

/// Runs one round on a row-lock queue: claims up to `limit` rows, processes them in order and
/// commits them together.
///
/// # Errors
/// Fails if the claim fails or the table does not match its declaration. Claimed rows are released.
pub async fn row_lock_round<H: Host>(
    queue: &RowLock<H>,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    let mut round = RoundStats::default();
    let Some(mut batch) = queue.claim(limit).await? else {
        return Ok(round);
    };
    round.claimed = batch.jobs().len() as u32;
    for index in 0..batch.jobs().len() {
        let settlement = handler.handle(&batch.jobs()[index]).await;
        if let Err(error) = batch.settle(index, settlement).await {
            round.record(round.claimed, Err(error))?;
            return Ok(round);
        }
    }
    let claimed = round.claimed;
    round.record(claimed, batch.commit().await)?;
    Ok(round)
}

/// Runs one round on an advisory queue: claims up to `limit` rows and processes them in order.
///
/// # Errors
/// Fails if the claim fails or the table does not match its declaration. Claimed rows are released.
pub async fn advisory_round<H: Host>(
    queue: &Advisory<H>,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    let mut round = RoundStats::default();
    let deliveries = queue.claim(limit).await?;
    round.claimed = deliveries.len() as u32;
    for mut delivery in deliveries {
        let settlement = handler.handle(delivery.job()).await;
        round.record(1, delivery.settle(settlement).await)?;
    }
    Ok(round)
}
