//! The worker loop. Each round claims jobs, runs a handler on them and settles them, that is,
//! stores the outcomes that the handler returned. Each strategy implements its rounds in its own
//! module `rounds`.

use std::future::Future;
use std::time::Duration;

use rowlock_model::Host;
use tracing::{info, warn};

use super::advisory::Advisory;
use super::error::{ClaimError, Recovery};
use super::handler::{AnyHandler, Handler};
use super::lease::Lease;
use super::row_lock::RowLock;
use super::shutdown::Shutdown;
use super::trace::Redacted;

/// For how long a worker whose statements have worked accepts that the server calls them invalid. A
/// migration can remove a table or a column in one transaction, and put it back in the next.
const MIGRATION_MICROS: i64 = 60_000_000;

/// Options for a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerOptions {
    /// The maximum number of rows per claim. Defaults to 1.
    ///
    /// A [`TransactionalHandler`](super::TransactionalHandler) always gets one row per claim, so that
    /// one job's failure cannot cost another job its writes or its attempts.
    pub limit: u32,
    /// Acknowledges the jobs of a claim together, after the last handler has returned. A crash then
    /// repeats all of those handlers instead of one. The advisory strategy ignores this where each
    /// job has its own connection, as [`Advisory`] describes. See
    /// [`LeaseDelivery::ack_batch`](super::LeaseDelivery::ack_batch) and
    /// [`RowLockBatch::ack_batch`](super::RowLockBatch::ack_batch).
    ///
    /// The worker does not retry after a transient error from the acknowledgment, such as a
    /// deadlock. It releases every finished job of the batch, so their handlers run again.
    pub batch_ack: bool,
    /// The pause after a claim that failed or found no job. Defaults to one second.
    ///
    /// A busy worker resumes after the last id that it has claimed, and returns to the lowest id
    /// once per interval. A job with a lower id, such as a retried one, can wait that much longer.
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

impl WorkerStats {
    /// Counts rows after an attempt to store the outcomes of `settled` handled rows, and to release
    /// `released` unhandled ones. If the attempt failed with a recoverable error, all of them count
    /// as `redelivered`. An unrecoverable error is returned.
    pub(super) fn record(
        &mut self,
        settled: u64,
        released: u64,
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

/// What a worker has done so far, and how many more rounds it may run. By default, the number of
/// rounds is not limited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Progress {
    /// The number of claims that the worker may still make, or `None` for no limit.
    pub rounds_left: Option<u32>,
    /// The jobs that the worker has processed.
    pub stats: WorkerStats,
}

impl Progress {
    /// Returns the progress of a worker that runs only one round.
    pub(super) fn single_round() -> Progress {
        Progress {
            rounds_left: Some(1),
            ..Progress::default()
        }
    }

    /// Returns the counts of a [single round](Self::single_round), which cannot exceed its limit.
    pub(super) fn round_stats(&self) -> RoundStats {
        RoundStats {
            claimed: self.stats.claimed as u32,
            settled: self.stats.settled as u32,
            redelivered: self.stats.redelivered as u32,
            released: self.stats.released as u32,
        }
    }

    pub(super) fn has_next_round(&self, shutdown: &Shutdown) -> bool {
        self.rounds_left != Some(0) && !shutdown.is_requested()
    }

    /// Uses up one round, or returns false if the worker must stop.
    pub(super) fn start_round(&mut self, shutdown: &Shutdown) -> bool {
        let starts = self.has_next_round(shutdown);
        if starts && let Some(left) = &mut self.rounds_left {
            *left -= 1;
        }
        starts
    }
}

/// A queue that a worker can process: a [`Lease`], [`RowLock`] or [`Advisory`] queue.
pub trait JobQueue: Sync {
    /// The type of host that the queue runs on.
    type Host: Host;

    /// Returns the host that the queue runs on.
    fn host(&self) -> &Self::Host;

    /// Checks that the server supports the queue's strategy.
    ///
    /// # Errors
    /// Same as [`check_server`](super::check_server).
    fn check_server(&self) -> impl Future<Output = Result<(), ClaimError>> + Send;

    /// Claims rows once, runs the handler on them in order, and stores the outcome of each. Once
    /// shutdown is requested, the remaining rows are released without running the handler.
    ///
    /// # Errors
    /// Fails if the claim fails, or if storing an outcome fails with an error whose recovery is
    /// [`Recovery::GiveUp`]. Claimed rows are released.
    fn round<K>(
        &self,
        handler: &impl AnyHandler<Self::Host, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
    ) -> impl Future<Output = Result<RoundStats, ClaimError>> + Send;

    /// Runs rounds until the queue has no job, shutdown is requested, or `progress` has no round
    /// left. This is what [`run_worker`] does between two pauses.
    ///
    /// It is faster than calling [`round`](Self::round) repeatedly, because the acknowledgment that
    /// ends a round shares a commit or a request with the start of the next round, and because a
    /// claim resumes where the previous one ended. No job is in flight when it returns.
    ///
    /// # Errors
    /// Same as [`round`](Self::round). `progress` is updated after an error too.
    fn rounds<K>(
        &self,
        handler: &impl AnyHandler<Self::Host, K>,
        options: &WorkerOptions,
        shutdown: &Shutdown,
        progress: &mut Progress,
    ) -> impl Future<Output = Result<(), ClaimError>> + Send {
        separate_rounds(self, handler, options, shutdown, progress)
    }
}

/// Implements [`JobQueue::round`] for a queue that has its own [`JobQueue::rounds`].
pub(super) async fn first_of_rounds<Q: JobQueue, K>(
    queue: &Q,
    handler: &impl AnyHandler<Q::Host, K>,
    options: &WorkerOptions,
    shutdown: &Shutdown,
) -> Result<RoundStats, ClaimError> {
    let mut progress = Progress::single_round();
    queue
        .rounds(handler, options, shutdown, &mut progress)
        .await?;
    Ok(progress.round_stats())
}

/// Implements [`JobQueue::rounds`] with rounds that share nothing.
pub(super) async fn separate_rounds<Q: JobQueue + ?Sized, K>(
    queue: &Q,
    handler: &impl AnyHandler<Q::Host, K>,
    options: &WorkerOptions,
    shutdown: &Shutdown,
    progress: &mut Progress,
) -> Result<(), ClaimError> {
    while progress.start_round(shutdown) {
        let round = queue.round(handler, options, shutdown).await?;
        if round.claimed == 0 {
            break;
        }
        progress.stats.claimed += u64::from(round.claimed);
        progress.stats.settled += u64::from(round.settled);
        progress.stats.redelivered += u64::from(round.redelivered);
        progress.stats.released += u64::from(round.released);
    }
    Ok(())
}

/// Processes jobs, one at a time, until shutdown is requested.
///
/// On shutdown, the worker stops claiming, lets the running handler finish, stores the outcomes of
/// the finished jobs, and releases those that it has claimed but not started. With the lease and
/// advisory strategies, a released job has used up an attempt, so a
/// [`TransactionalHandler`](super::TransactionalHandler) runs its one job instead. An idle worker returns immediately.
///
/// Shutdown interrupts neither a handler nor a statement. To limit the wait, drop the future after a
/// deadline: its jobs are then delivered again.
///
/// # Errors
/// Fails if the server is too old, and at the first error whose recovery is [`Recovery::GiveUp`].
/// After any other error, such as a lost connection or a read-only server, the worker continues. Once
/// its statements have worked, it also waits for a minute for a missing table or column to return.
pub async fn run_worker<Q: JobQueue, K>(
    queue: &Q,
    handler: &impl AnyHandler<Q::Host, K>,
    options: &WorkerOptions,
    shutdown: &Shutdown,
) -> Result<WorkerStats, ClaimError> {
    while !shutdown.is_requested() {
        match queue.check_server().await {
            Err(error @ ClaimError::ServerTooOld { .. }) => return Err(error),
            Err(error) if error.recovery() != Recovery::GiveUp => {
                warn!(error = %Redacted(&error), "the query for the server's version failed");
                shutdown.sleep(queue.host(), options.poll_interval).await;
            }
            // A proxy may not know the server's version. If anything else is wrong, the claim fails.
            _ => break,
        }
    }
    let mut progress = Progress::default();
    let mut patience = Patience::default();
    while !shutdown.is_requested() {
        let result = queue
            .rounds(handler, options, shutdown, &mut progress)
            .await;
        patience.admit(result, progress.stats.settled, || queue.host().now_micros())?;
        if !shutdown.is_requested() {
            shutdown.sleep(queue.host(), options.poll_interval).await;
        }
    }
    let total = progress.stats;
    info!(
        total.settled,
        total.redelivered, total.released, "worker stopped"
    );
    Ok(total)
}

/// Decides which errors end a worker.
#[derive(Debug, Default)]
struct Patience {
    has_worked: bool,
    /// The number of jobs that the worker had settled at its previous pause.
    settled: u64,
    /// When the server began to call the worker's statements invalid.
    invalid_since_micros: Option<i64>,
}

impl Patience {
    /// Takes the result of the rounds between two pauses, after which the worker has settled
    /// `settled` jobs in total. Returns the error if the worker must end.
    fn admit(
        &mut self,
        result: Result<(), ClaimError>,
        settled: u64,
        now_micros: impl FnOnce() -> i64,
    ) -> Result<(), ClaimError> {
        if result.is_ok() || settled > self.settled {
            *self = Patience {
                has_worked: true,
                settled,
                invalid_since_micros: None,
            };
        }
        match &result {
            Err(ClaimError::Database(error)) if self.has_worked && error.is_invalid_sql() => {
                let now = now_micros();
                let since = *self.invalid_since_micros.get_or_insert(now);
                if now.saturating_sub(since) < MIGRATION_MICROS {
                    Ok(())
                } else {
                    result
                }
            }
            Err(error) if error.recovery() == Recovery::GiveUp => result,
            _ => Ok(()),
        }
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
