//! A queue of any strategy, and a handler that a test writes as a closure.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, AnyHandler, ClaimError, ClaimStrategy, Job, JobError, JobPolicy,
    JobQueue, JobTransaction, Lease, LeaseDuration, LeaseOptions, RoundStats, RowLock,
    RowLockOptions, Shutdown, Table, TransactionalHandler, WorkerOptions, WorkerStats, run_worker,
};
use rowlock_claims::sqlx::SqlxHost;
use rowlock_model::{Session, Value};

use super::database::{Database, TestDriver, effect};
use crate::live::{NO_TIMEOUT, POLL_INTERVAL};

/// Returns the options of a queue whose leases last for `length`.
pub(super) fn leases_of(length: Duration) -> LeaseOptions {
    LeaseOptions {
        lease: LeaseDuration::new(length),
        ..LeaseOptions::default()
    }
}

/// The shortest lease, which is renewed twice a second.
pub(super) const SHORT_LEASE: Duration = Duration::from_secs(1);

pub(super) fn open_lease<DB: TestDriver>(
    host: &SqlxHost<DB>,
    table: Table,
    options: LeaseOptions,
) -> Lease<SqlxHost<DB>> {
    Lease::open(host.claim_pool(), host.dialect(), table, options).expect("a valid declaration")
}

pub(super) fn open_row_lock<DB: TestDriver>(
    host: &SqlxHost<DB>,
    table: Table,
) -> RowLock<SqlxHost<DB>> {
    let options = RowLockOptions::default();
    RowLock::open(host.claim_pool(), host.dialect(), table, options).expect("a valid declaration")
}

pub(super) fn open_advisory<DB: TestDriver>(
    host: &SqlxHost<DB>,
    table: Table,
) -> Advisory<SqlxHost<DB>> {
    let options = AdvisoryOptions::default();
    Advisory::open(host.claim_pool(), host.dialect(), table, options).expect("a valid declaration")
}

/// Returns the options of a worker that claims up to `limit` jobs at once, and polls often.
pub(super) fn claiming(limit: u32) -> WorkerOptions {
    WorkerOptions {
        limit,
        batch_ack: false,
        poll_interval: POLL_INTERVAL,
    }
}

pub(super) enum Queue<DB: TestDriver> {
    RowLock(RowLock<SqlxHost<DB>>),
    Lease(Lease<SqlxHost<DB>>),
    Advisory(Advisory<SqlxHost<DB>>),
}

impl<DB: TestDriver> Queue<DB> {
    /// Opens a queue with the strategy that `table` selects. Its leases never expire, so a test
    /// hangs if the library abandons a job instead of releasing it.
    pub(super) fn open(host: &SqlxHost<DB>, table: Table) -> Self {
        Self::open_with(host, table, NO_TIMEOUT, None)
    }

    pub(super) fn open_with(
        host: &SqlxHost<DB>,
        table: Table,
        lease: Duration,
        group: Option<&str>,
    ) -> Self {
        let pool = host.claim_pool();
        let dialect = host.dialect();
        let group = group.map(Value::from);
        let queue = match table.strategy() {
            ClaimStrategy::RowLock => {
                let options = RowLockOptions {
                    group,
                    ..RowLockOptions::default()
                };
                RowLock::open(pool, dialect, table, options).map(Queue::RowLock)
            }
            ClaimStrategy::Lease => {
                let options = LeaseOptions {
                    group,
                    ..leases_of(lease)
                };
                Lease::open(pool, dialect, table, options).map(Queue::Lease)
            }
            ClaimStrategy::Advisory => {
                let options = AdvisoryOptions {
                    group,
                    ..AdvisoryOptions::default()
                };
                Advisory::open(pool, dialect, table, options).map(Queue::Advisory)
            }
        };
        queue.expect("a valid declaration")
    }

    /// Claims up to `limit` jobs once, and handles them.
    pub(super) async fn round<M>(
        &self,
        handler: &impl AnyHandler<SqlxHost<DB>, M>,
        limit: u32,
    ) -> Result<RoundStats, ClaimError> {
        let options = &claiming(limit);
        let shutdown = &Shutdown::new();
        match self {
            Queue::RowLock(queue) => queue.round(handler, options, shutdown).boxed().await,
            Queue::Lease(queue) => queue.round(handler, options, shutdown).boxed().await,
            Queue::Advisory(queue) => queue.round(handler, options, shutdown).boxed().await,
        }
    }

    /// Returns the future of [`run_worker`].
    pub(super) fn worker<'a, M: 'a>(
        &'a self,
        handler: &'a impl AnyHandler<SqlxHost<DB>, M>,
        options: &'a WorkerOptions,
        shutdown: &'a Shutdown,
    ) -> LocalBoxFuture<'a, Result<WorkerStats, ClaimError>> {
        match self {
            Queue::RowLock(queue) => run_worker(queue, handler, options, shutdown).boxed_local(),
            Queue::Lease(queue) => run_worker(queue, handler, options, shutdown).boxed_local(),
            Queue::Advisory(queue) => run_worker(queue, handler, options, shutdown).boxed_local(),
        }
    }

    /// Runs a worker until `end` completes, and then shuts it down. Returns at once if the worker
    /// fails.
    pub(super) async fn work_until<M>(
        &self,
        handler: &impl AnyHandler<SqlxHost<DB>, M>,
        options: WorkerOptions,
        end: impl Future<Output = ()>,
    ) -> Result<WorkerStats, ClaimError> {
        let shutdown = Shutdown::new();
        let end = end.map(|()| {
            shutdown.request();
            Ok(())
        });
        let worker = self.worker(handler, &options, &shutdown);
        let ended = tokio::try_join!(worker, Box::pin(end));
        ended.map(|(stats, ())| stats)
    }
}

/// The way in which a handler sends its statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// `Session::execute`.
    Statement,
    /// `Session::batch_execute`.
    Script,
    /// sqlx itself, on the connection that the transaction lends.
    Connection,
}

impl Route {
    pub(super) const ALL: [Route; 3] = [Route::Statement, Route::Script, Route::Connection];

    pub(super) async fn run<DB: TestDriver>(
        self,
        tx: &mut JobTransaction<SqlxHost<DB>>,
        sql: &str,
    ) -> Result<(), JobError> {
        match self {
            Route::Statement => drop(tx.execute(sql, &[]).await?),
            Route::Script => tx.batch_execute(sql).await?.error.map_or(Ok(()), Err)?,
            Route::Connection => DB::run_raw(tx.connection().await?, sql).await?,
        }
        Ok(())
    }
}

/// One call of a [`TestHandler`].
pub(super) struct Call<'a, DB: TestDriver> {
    pub(super) db: &'a Database<DB>,
    pub(super) tx: &'a mut JobTransaction<SqlxHost<DB>>,
    /// The ID of the job.
    pub(super) id: i64,
    /// The attempt number of the job.
    pub(super) attempt: i64,
    /// The number of this call among those of the handler, starting at 1.
    pub(super) number: i64,
}

impl<DB: TestDriver> Call<'_, DB> {
    /// Writes an effect in the job's transaction.
    pub(super) async fn write(&mut self, n: i64) -> Result<(), JobError> {
        Route::Statement.run(self.tx, &effect(n)).await
    }
}

type Body<DB> = dyn Fn(Call<'_, DB>) -> BoxFuture<'_, Result<(), JobError>> + Send + Sync;

/// A transactional handler. By default, a failed job is retried at once.
///
/// The worker catches a panic in a handler, so a failed assertion there fails only the job. A test
/// therefore checks the tables and [`failures`](Self::failures) afterward.
pub(super) struct TestHandler<DB: TestDriver> {
    db: Database<DB>,
    body: Box<Body<DB>>,
    pub(super) policy: JobPolicy,
    calls: AtomicU32,
    failures: std::sync::Mutex<Vec<String>>,
}

impl<DB: TestDriver> TestHandler<DB> {
    pub(super) fn new(
        db: &Database<DB>,
        body: impl Fn(Call<'_, DB>) -> BoxFuture<'_, Result<(), JobError>> + Send + Sync + 'static,
    ) -> Self {
        TestHandler {
            db: db.clone(),
            body: Box::new(body),
            policy: JobPolicy {
                initial_backoff: Duration::ZERO,
                ..JobPolicy::default()
            },
            calls: AtomicU32::new(0),
            failures: std::sync::Mutex::default(),
        }
    }

    /// Returns a handler that writes the ID of each job as its effect.
    pub(super) fn writing_ids(db: &Database<DB>) -> Self {
        Self::new(db, |mut call| {
            async move { call.write(call.id).await }.boxed()
        })
    }

    pub(super) fn calls(&self) -> u32 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Returns the messages of the failures that the worker has reported.
    pub(super) fn failures(&self) -> Vec<String> {
        self.failures.lock().expect("no panic holds it").clone()
    }
}

impl<DB: TestDriver> TransactionalHandler<SqlxHost<DB>> for TestHandler<DB> {
    async fn handle(
        &self,
        job: &Job,
        tx: &mut JobTransaction<SqlxHost<DB>>,
    ) -> Result<(), JobError> {
        let call = Call {
            db: &self.db,
            tx,
            id: job.try_get("id")?,
            attempt: job.attempt().unwrap_or(1),
            number: i64::from(self.calls.fetch_add(1, Ordering::Relaxed)) + 1,
        };
        (self.body)(call).await
    }

    fn policy(&self) -> JobPolicy {
        self.policy
    }

    fn on_failure(&self, _job: &Job, error: &JobError) {
        let mut failures = self.failures.lock().expect("no panic holds it");
        failures.push(error.to_string());
    }
}
