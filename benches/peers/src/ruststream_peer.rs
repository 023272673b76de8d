//! A worker of ruststream-sqlx for each way to claim a job, on the table of `rowlock bench claims`.

use std::convert::Infallible;
use std::num::NonZeroUsize;

use chrono::{DateTime, Utc};
use rowlock_claims::claim::ClaimStrategy;
use rowlock_throughput::{Handler, Load};
use ruststream_sqlx::prelude::*;
use sqlx::{MySql, Pool, Postgres};

/// A driver of sqlx on which both libraries run.
pub trait Database: rowlock_claims::sqlx::Driver {
    /// Starts a service with one subscription on `pool`, and stops it at the end of the run.
    fn run_peer(
        pool: Pool<Self>,
        load: Load,
        handler: Handler,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

#[derive(FromRef)]
struct Service {
    handler: Handler,
}

#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job")]
struct LockedJob {
    #[field(id)]
    id: i64,
    #[field(attempt)]
    attempt: i32,
    body: String,
}

#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job")]
struct LeasedJob {
    #[field(id)]
    id: i64,
    #[field(attempt)]
    attempt: i32,
    #[field(locked_until)]
    locked_until: Option<DateTime<Utc>>,
    body: String,
}

#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job", advisory_lock = "{id}")]
struct AdvisoryJob {
    #[field(id)]
    id: i64,
    #[field(attempt)]
    attempt: i32,
    body: String,
}

/// Defines the subscribers for single rows and for batches of the type `$job`.
macro_rules! subscribers {
    ($job:ident, $single:ident, $batch:ident) => {
        #[subscriber(InboxQueue::<$job>::new("jobs"))]
        async fn $single(job: &$job, State(handler): State<Handler>) -> HandlerOutcome {
            handler.handle(job.id).await;
            HandlerOutcome::ack()
        }

        #[subscriber(InboxQueue::<$job>::new("jobs"))]
        async fn $batch(jobs: &[$job], State(handler): State<Handler>) -> HandlerOutcome {
            for job in jobs {
                handler.handle(job.id).await;
            }
            HandlerOutcome::ack()
        }
    };
}

subscribers!(LockedJob, locked, locked_batch);
subscribers!(LeasedJob, leased, leased_batch);
subscribers!(AdvisoryJob, advisory, advisory_batch);

/// Implements [`Database`]. A generic function would have to repeat the crate's many trait bounds.
macro_rules! database {
    ($driver:ty) => {
        impl Database for $driver {
            async fn run_peer(
                pool: Pool<Self>,
                load: Load,
                handler: Handler,
            ) -> Result<(), String> {
                let batch = NonZeroUsize::new(load.batch as usize).filter(|size| size.get() > 1);
                let service = Service {
                    handler: handler.clone(),
                };
                let broker = SqlxBroker::new(pool).poll_interval(load.poll_interval);
                RustStream::new(AppInfo::new("bench", "1.0.0"))
                    .on_startup(async move |()| Ok::<_, Infallible>(service))
                    .with_broker(broker, |scope| match (load.strategy, batch) {
                        (ClaimStrategy::RowLock, None) => {
                            scope.include(locked);
                        }
                        (ClaimStrategy::RowLock, Some(size)) => {
                            scope.include(locked_batch.batch(size));
                        }
                        (ClaimStrategy::Lease, None) => {
                            scope.include(leased);
                        }
                        (ClaimStrategy::Lease, Some(size)) => {
                            scope.include(leased_batch.batch(size));
                        }
                        (ClaimStrategy::Advisory, None) => {
                            scope.include(advisory);
                        }
                        (ClaimStrategy::Advisory, Some(size)) => {
                            scope.include(advisory_batch.batch(size));
                        }
                    })
                    .run_until(handler.shutdown.requested())
                    .await
                    .map_err(|error| error.to_string())
            }
        }
    };
}

database!(Postgres);
database!(MySql);
