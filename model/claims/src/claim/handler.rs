//! The two kinds of handlers, and the steps around one call of a handler that all strategies share.

use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use rowlock_model::{Host, Isolation};
use tracing::{Instrument, debug, info_span, warn};

use super::error::ClaimError;
use super::job_transaction::JobTransaction;
use super::policy::{JobError, JobPolicy};
use super::settle::{Job, Settlement};
use super::shutdown::Shutdown;
use super::sql::Params;
use super::statements::SettlementStatements;
use super::table::{DeclarationError, Table};
use super::trace::{RedactedFailure, settle_span, traced};
use super::worker::WorkerOptions;

/// Processes claimed jobs, and chooses the outcome of each. A panic ends the worker.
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

/// Processes claimed jobs in a transaction that commits with the acknowledgment, and leaves the
/// retries to the worker.
pub trait TransactionalHandler<H: Host>: Send + Sync {
    /// Processes a job. May be called more than once for the same row, but the writes in `tx` commit
    /// only once. The transaction begins with its first statement, so it costs nothing if unused.
    ///
    /// # Errors
    /// After an error, a panic or a timeout, and if the commit fails, the writes are undone. The job
    /// is then retried or given up, as the [`policy`](Self::policy) says.
    fn handle(
        &self,
        job: &Job,
        tx: &mut JobTransaction<H>,
    ) -> impl Future<Output = Result<(), JobError>> + Send;

    /// Returns the backoff, the limit on attempts, and the other settings for this handler's jobs.
    fn policy(&self) -> JobPolicy {
        JobPolicy::default()
    }

    /// Is called after each failed attempt. Use it to log `error`: the library does not log its
    /// text, because that can quote the values of a row.
    fn on_failure(&self, job: &Job, error: &JobError) {
        let _ = (job, error);
    }
}

/// A [`Handler`] or a [`TransactionalHandler`]. The compiler infers `Kind`, which says which of the
/// two it is. This trait is sealed.
#[diagnostic::on_unimplemented(
    message = "`{Self}` implements neither `Handler` nor `TransactionalHandler<{H}>`"
)]
pub trait AnyHandler<H: Host, Kind>: sealed::Dispatch<H, Kind> {}

impl<H: Host, T: Handler> AnyHandler<H, sealed::Plain> for T {}

impl<H: Host, T: TransactionalHandler<H>> AnyHandler<H, sealed::Transactional> for T {}

mod sealed {
    use super::*;

    #[derive(Debug)]
    pub enum Plain {}

    #[derive(Debug)]
    pub enum Transactional {}

    pub trait Dispatch<H: Host, Kind>: Send + Sync {
        /// Returns `None` for a handler that has no transaction and never fails.
        fn job_policy(&self) -> Option<JobPolicy>;

        fn attempt(
            &self,
            job: &Job,
            tx: &mut JobTransaction<H>,
        ) -> impl Future<Output = Result<Settlement, JobError>> + Send;

        fn report_failure(&self, job: &Job, error: &JobError);
    }

    impl<H: Host, T: Handler> Dispatch<H, Plain> for T {
        fn job_policy(&self) -> Option<JobPolicy> {
            None
        }

        async fn attempt(
            &self,
            job: &Job,
            _: &mut JobTransaction<H>,
        ) -> Result<Settlement, JobError> {
            Ok(self.handle(job).await)
        }

        fn report_failure(&self, _: &Job, _: &JobError) {}
    }

    impl<H: Host, T: TransactionalHandler<H>> Dispatch<H, Transactional> for T {
        fn job_policy(&self) -> Option<JobPolicy> {
            Some(self.policy())
        }

        async fn attempt(
            &self,
            job: &Job,
            tx: &mut JobTransaction<H>,
        ) -> Result<Settlement, JobError> {
            let policy = self.policy();
            // The earlier attempts have ended without an outcome, for example by crashing the worker.
            if job.attempt().is_some_and(|attempt| policy.forbids(attempt)) {
                return Err(JobError::permanent("the job has used up its attempts"));
            }
            if policy.timeout.is_some() {
                tx.expect_timeout();
            }
            let host = tx.host().clone();
            let handled = catch_panic(async { self.handle(job, tx).await });
            let ended = match policy.timeout {
                Some(timeout) => host.timeout(timeout, handled).await,
                None => Ok(handled.await),
            };
            if ended.is_err() {
                tx.stop_statement().await;
            }
            ended??;
            Ok(Settlement::Ack)
        }

        fn report_failure(&self, job: &Job, error: &JobError) {
            self.on_failure(job, error);
        }
    }
}

/// The failure of a handler that has panicked. The panic hook has already reported the message.
#[derive(Debug, thiserror::Error)]
#[error("the handler panicked")]
pub(super) struct Panicked;

/// Turns a panic of `future` into an error.
async fn catch_panic(future: impl Future<Output = Result<(), JobError>>) -> Result<(), JobError> {
    let mut future = pin!(future);
    poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context)));
        polled.unwrap_or_else(|_| Poll::Ready(Err(Panicked.into())))
    })
    .await
}

/// Checks that `table` has what `handler` needs, and returns the number of rows per claim.
///
/// A transactional handler gets one. The jobs of a claim would share a row lock's transaction, and
/// under the other strategies a claim counts an attempt for each. Either way, one job that keeps failing
/// would make the others fail too.
pub(super) fn claim_limit<H: Host, K>(
    handler: &impl AnyHandler<H, K>,
    table: &Table,
    options: &WorkerOptions,
) -> Result<u32, DeclarationError> {
    match handler.job_policy() {
        Some(policy) => policy.validate(table).map(|()| options.limit.min(1)),
        None => Ok(options.limit),
    }
}

pub(super) fn is_transactional<H: Host, K>(handler: &impl AnyHandler<H, K>) -> bool {
    handler.job_policy().is_some()
}

/// Returns whether the worker starts a job that it has claimed, instead of releasing it. A
/// transactional handler always does, because the release would use up one of the job's attempts.
pub(super) fn starts_job<H: Host, K>(handler: &impl AnyHandler<H, K>, shutdown: &Shutdown) -> bool {
    !shutdown.is_requested() || is_transactional(handler)
}

/// Returns the isolation level of the transactions of `handler`.
pub(super) fn isolation<H: Host, K>(handler: &impl AnyHandler<H, K>) -> Option<Isolation> {
    handler.job_policy().and_then(|policy| policy.isolation)
}

/// Runs the handler on a job, inside a `tracing` span that names the job, and returns the outcome to
/// store. Unless that is an acknowledgment, the caller must undo the writes in `tx`.
pub(super) async fn handle<H: Host, K>(
    handler: &impl AnyHandler<H, K>,
    table: &Table,
    job: &Job,
    tx: &mut JobTransaction<H>,
) -> Settlement {
    let span = info_span!("handle", job = %job.id(), attempt = job.attempt());
    let handled = async {
        let attempted = handler.attempt(job, tx).await;
        let settlement =
            attempted.unwrap_or_else(|error| fail(handler, table, job, tx.host(), &error));
        debug!(settlement = settlement.name(), "handled");
        settlement
    };
    handled.instrument(span).await
}

/// Reports a failed attempt, and returns the outcome that the handler's policy gives the job.
pub(super) fn fail<H: Host, K>(
    handler: &impl AnyHandler<H, K>,
    table: &Table,
    job: &Job,
    host: &H,
    error: &JobError,
) -> Settlement {
    let policy = handler.job_policy().unwrap_or_default();
    let attempt = job.attempt().unwrap_or(1);
    let settlement = policy.after_failure(table, attempt, error, || host.random());
    let reason = RedactedFailure(error);
    warn!(job = %job.id(), error = %reason, settlement = settlement.name(), "the attempt failed");
    handler.report_failure(job, error);
    settlement
}

/// The state of a job after its handler has run in a transaction of its own.
pub(super) enum Handled<T> {
    /// Nothing was committed. This outcome remains to be stored.
    Decided(Settlement),
    /// The job was acknowledged in the handler's transaction, with this result.
    Acknowledged(Result<T, ClaimError>),
}

/// Runs the handler on a job. If it succeeds and has used `tx`, acknowledges the job there and
/// commits. `claim` returns the values of the acknowledgment, or `None` if the claim is lost. The
/// caller must [end](JobTransaction::end) the transaction.
///
/// The result of an acknowledgment is the number of rows that it has matched, and it was committed if
/// that is 1. An error is one that [does not fail the attempt](ClaimError::fails_attempt).
pub(super) async fn handle_and_commit<H: Host, K>(
    handler: &impl AnyHandler<H, K>,
    table: &Table,
    job: &Job,
    tx: &mut JobTransaction<H>,
    statements: &SettlementStatements,
    claim: impl FnOnce() -> Option<Params>,
) -> Handled<u64> {
    let settlement = handle(handler, table, job, tx).await;
    if settlement != Settlement::Ack || !tx.has_begun() {
        return Handled::Decided(settlement);
    }
    let Some(params) = claim() else {
        return Handled::Acknowledged(Ok(0));
    };
    let acknowledged = tx.acknowledge(&statements.done, &params);
    match traced(settle_span(job, settlement), acknowledged).await {
        Err(error) if error.fails_attempt() => {
            Handled::Decided(fail(handler, table, job, tx.host(), &error.into()))
        }
        result => Handled::Acknowledged(result),
    }
}
