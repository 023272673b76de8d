//! The worker loop. Each round claims jobs, runs a handler on them and settles them, that is,
//! stores the outcomes that the handler returned.

use std::future::Future;
use std::time::Duration;

use rowlock_model::Host;
use tracing::{Instrument, debug, info, info_span};

use super::advisory::Advisory;
use super::error::{ClaimError, Recovery};
use super::lease::{Lease, LeaseDelivery};
use super::row_lock::RowLock;
use super::settle::{Job, Settlement};
use super::shutdown::Shutdown;

/// Processes claimed jobs.
pub trait Handler: Send + Sync {
    /// Processes a job and returns its outcome, such as `Settlement::Ack` or `Settlement::Retry`.
    /// May be called more than once for the same row.
    fn handle(&self, job: &Job) -> impl Future<Output = Settlement> + Send;
}

/// A handler that does no work and returns this outcome for every job.
impl Handler for Settlement {
    async fn handle(&self, _job: &Job) -> Settlement {
        *self
    }
}

/// Options for a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerOptions {
    /// The maximum number of rows per claim. Defaults to 1.
    pub limit: u32,
    /// Acknowledges the jobs of a claim together, after the last handler has returned. A crash then
    /// repeats all of those handlers instead of one. The advisory strategy ignores this, because
    /// each of its jobs has its own connection. See [`LeaseDelivery::ack_batch`] and
    /// [`RowLockBatch::ack_batch`](super::RowLockBatch::ack_batch).
    ///
    /// The worker does not retry after a transient error from the acknowledgment, such as a
    /// deadlock. It releases every finished job of the batch, so their handlers run again.
    pub batch_ack: bool,
    /// The pause after a claim that failed or found no job. Defaults to one second.
    pub poll_interval: Duration,
}

impl Default for WorkerOptions {
    fn default() -> WorkerOptions {
        WorkerOptions {
            limit: 1,
            batch_ack: false,
            poll_interval: Duration::from_secs(1),
        }
    }
}

/// Counts of the jobs processed in one round of a worker, which is one claim and the handling of
/// the rows that it returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RoundStats {
    /// The number of rows claimed, which is the sum of the other counts.
    pub claimed: u32,
    /// The number of rows for which the outcome that the handler returned was stored.
    pub settled: u32,
    /// The number of rows that another worker took over, or whose outcome was not stored or is not
    /// known to have been. They may be delivered again.
    pub redelivered: u32,
    /// The number of rows that were released at shutdown without running their handler.
    pub released: u32,
}

impl RoundStats {
    /// Counts rows after an attempt to store the outcomes of `settled` handled rows, and to release
    /// `released` unhandled ones. If the attempt failed with a recoverable error, all of them count
    /// as `redelivered`. An unrecoverable error is returned.
    fn record(
        &mut self,
        settled: u32,
        released: u32,
        result: Result<(), ClaimError>,
    ) -> Result<(), ClaimError> {
        match result {
            Ok(()) => {
                self.settled += settled;
                self.released += released;
            }
            Err(error) if error.recovery() == Recovery::GiveUp => return Err(error),
            Err(_) => self.redelivered += settled + released,
        }
        Ok(())
    }
}

/// Counts of the jobs that a worker has processed, summed over all its claims. [`RoundStats`] has
/// the counts for a single claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WorkerStats {
    /// The number of rows claimed, which is the sum of the other counts.
    pub claimed: u64,
    /// The number of rows for which the outcome that the handler returned was stored.
    pub settled: u64,
    /// The number of rows that another worker took over, or whose outcome was not stored or is not
    /// known to have been. They may be delivered again.
    pub redelivered: u64,
    /// The number of rows that were released at shutdown without running their handler.
    pub released: u64,
}

/// A queue that a worker can process: a [`Lease`], [`RowLock`] or [`Advisory`] queue.
pub trait JobQueue: Sync {
    /// The type of host that the queue runs on.
    type Host: Host;

    /// Returns the host that the queue runs on.
    fn host(&self) -> &Self::Host;

    /// Claims rows once, runs the handler on them in order, and stores the outcome of each. Once
    /// shutdown is requested, the remaining rows are released without running the handler.
    ///
    /// # Errors
    /// Fails if the claim fails, or if storing an outcome fails with an error whose recovery is
    /// [`Recovery::GiveUp`]. Claimed rows are released.
    fn round(
        &self,
        handler: &impl Handler,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> impl Future<Output = Result<RoundStats, ClaimError>> + Send;
}

/// Processes jobs, one at a time, until shutdown is requested.
///
/// On shutdown, the worker stops claiming, lets the running handler finish, stores the outcomes of
/// the finished jobs, and releases those that it has claimed but not started. With the lease and
/// advisory strategies, a released job has used up an attempt. An idle worker returns immediately.
///
/// Neither a handler nor a statement is interrupted. To limit the wait, drop the future after a
/// deadline: its jobs are then delivered again.
///
/// # Errors
/// Returns the first error whose recovery is [`Recovery::GiveUp`]. After any other error, such as a
/// lost connection, the worker continues.
pub async fn run_worker(
    queue: &impl JobQueue,
    handler: &impl Handler,
    options: &WorkerOptions,
    shutdown: &Shutdown,
) -> Result<WorkerStats, ClaimError> {
    let mut total = WorkerStats::default();
    while !shutdown.is_requested() {
        match queue.round(handler, options, shutdown).await {
            Ok(round) if round.claimed > 0 => {
                total.claimed += u64::from(round.claimed);
                total.settled += u64::from(round.settled);
                total.redelivered += u64::from(round.redelivered);
                total.released += u64::from(round.released);
            }
            Err(error) if error.recovery() == Recovery::GiveUp => return Err(error),
            Ok(_) | Err(_) => shutdown.sleep(queue.host(), options.poll_interval).await,
        }
    }
    info!(
        total.settled,
        total.redelivered, total.released, "worker stopped"
    );
    Ok(total)
}

/// Runs the handler on a job, inside a `tracing` span that names the job.
async fn handle(handler: &impl Handler, job: &Job) -> Settlement {
    let span = info_span!("handle", job = %job.id(), attempt = job.attempt());
    let handled = async {
        let settlement = handler.handle(job).await;
        debug!(settlement = settlement.name(), "handled");
        settlement
    };
    handled.instrument(span).await
}

impl<H: Host> JobQueue for Lease<H> {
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
        let mut round = RoundStats::default();
        let mut waiting = self.claim(options.limit).await?.into_iter();
        round.claimed = waiting.len() as u32;
        let mut finished = Vec::new();
        // Do not return at an unrecoverable error, because the jobs in `finished` must still be
        // acknowledged.
        let mut outcome = Ok(());
        while outcome.is_ok()
            && !shutdown.is_requested()
            && let Some(mut delivery) = waiting.next()
        {
            if delivery.is_lost() {
                round.redelivered += 1;
                continue;
            }
            match handle(handler, delivery.job()).await {
                Settlement::Ack if options.batch_ack => finished.push(delivery),
                settlement => outcome = round.record(1, 0, delivery.settle(settlement).await),
            }
        }
        for result in LeaseDelivery::ack_batch(&mut finished).await {
            outcome = outcome.and(round.record(1, 0, result));
        }
        for mut delivery in waiting {
            outcome = outcome.and(round.record(0, 1, delivery.retry().await));
        }
        outcome.map(|()| round)
    }
}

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
        let mut round = RoundStats::default();
        let Some(mut batch) = self.claim(options.limit).await? else {
            return Ok(round);
        };
        round.claimed = batch.jobs().len() as u32;
        let mut handled = 0;
        let result = async {
            let mut finished = Vec::new();
            while handled < batch.jobs().len() && !shutdown.is_requested() {
                match handle(handler, &batch.jobs()[handled]).await {
                    Settlement::Ack if options.batch_ack => finished.push(handled),
                    settlement => batch.settle(handled, settlement).await?,
                }
                handled += 1;
            }
            batch.ack_batch(&finished).await?;
            batch.commit().await
        }
        .await;
        let handled = handled as u32;
        round.record(handled, round.claimed - handled, result)?;
        Ok(round)
    }
}

impl<H: Host> JobQueue for Advisory<H> {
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
        let mut round = RoundStats::default();
        let deliveries = self.claim(options.limit).await?;
        round.claimed = deliveries.len() as u32;
        for mut delivery in deliveries {
            if shutdown.is_requested() {
                round.record(0, 1, delivery.settle(Settlement::Retry).await)?;
            } else {
                let settlement = handle(handler, delivery.job()).await;
                round.record(1, 0, delivery.settle(settlement).await)?;
            }
        }
        Ok(round)
    }
}

/// Claims up to `limit` rows once and runs `handler` on them, with the default worker options and
/// without a shutdown signal.
async fn plain_round(
    queue: &impl JobQueue,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    let options = WorkerOptions {
        limit,
        ..WorkerOptions::default()
    };
    queue.round(handler, &options, &Shutdown::new()).await
}

/// Runs one round on a lease queue: claims up to `limit` rows and processes them in order.
///
/// # Errors
/// Same as [`JobQueue::round`].
pub async fn lease_round<H: Host>(
    queue: &Lease<H>,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    plain_round(queue, limit, handler).await
}

/// Runs one round on a row-lock queue: claims up to `limit` rows, processes them in order and
/// commits them together.
///
/// # Errors
/// Same as [`JobQueue::round`].
pub async fn row_lock_round<H: Host>(
    queue: &RowLock<H>,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    plain_round(queue, limit, handler).await
}

/// Runs one round on an advisory queue: claims up to `limit` rows and processes them in order.
///
/// # Errors
/// Same as [`JobQueue::round`].
pub async fn advisory_round<H: Host>(
    queue: &Advisory<H>,
    limit: u32,
    handler: &impl Handler,
) -> Result<RoundStats, ClaimError> {
    plain_round(queue, limit, handler).await
}
