//! Services on ruststream-sqlx, one for each of its ways to claim a job. They use the crate as it is
//! published, with its default settings and sqlx's default pool. `tests/claims.rs` checks them.
//!
//! Each handler has two effects. It *handles* the job, which stands for a call to another service and
//! cannot be undone. Then it *delivers* the job, by adding a row to the table `delivery`.

use chrono::{DateTime, Utc};
use ruststream_sqlx::prelude::*;

/// A job that is protected by a row lock, which is the crate's default.
#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job")]
struct LockedJob {
    #[field(id)]
    id: i64,
}

/// A job that is protected by a lease of 30 seconds.
#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job")]
struct LeasedJob {
    #[field(id)]
    id: i64,
    #[field(locked_until)]
    locked_until: Option<DateTime<Utc>>,
}

/// A job that is protected by an advisory lock.
#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job", advisory_lock = "job-{id}")]
struct AdvisoryJob {
    #[field(id)]
    id: i64,
}

/// The same job as [`AdvisoryJob`] in another release of the service, which has renamed the lock.
#[derive(Clone, Inbox, sqlx::FromRow)]
#[inbox(table = "job", advisory_lock = "jobs-{id}")]
struct RenamedJob {
    #[field(id)]
    id: i64,
}

/// Defines the services for one driver of sqlx, because a subscriber cannot be generic.
macro_rules! services {
    ($driver:ty, $insert:literal, row_locks = $row_locks:tt) => {
        use ruststream_sqlx::prelude::*;
        use sqlx::Executor;
        use sqlx::pool::PoolOptions;

        #[cfg($row_locks)]
        use crate::LockedJob;
        use crate::{AdvisoryJob, LeasedJob, RenamedJob};

        type Driver = $driver;

        async fn handle(id: i64, executor: impl Executor<'_, Database = Driver>) -> HandlerOutcome {
            if rowlock::try_report(format!("job {id} handled")).is_err() {
                return HandlerOutcome::retry();
            }
            match sqlx::query($insert).bind(id).execute(executor).await {
                Ok(_) => HandlerOutcome::ack(),
                Err(_) => HandlerOutcome::retry(),
            }
        }

        #[cfg($row_locks)]
        #[subscriber(InboxQueue::<LockedJob>::new("jobs"))]
        async fn locked(job: &LockedJob, Ctx(mut tx): Ctx<keys::Tx<Driver>>) -> HandlerOutcome {
            handle(job.id, &mut *tx).await
        }

        #[cfg($row_locks)]
        #[subscriber(InboxQueue::<LockedJob>::new("jobs"))]
        async fn pooled(job: &LockedJob, Ctx(pool): Ctx<keys::Pool<Driver>>) -> HandlerOutcome {
            handle(job.id, &pool).await
        }

        #[subscriber(InboxQueue::<LeasedJob>::new("jobs"))]
        async fn leased(job: &LeasedJob, Ctx(mut tx): Ctx<keys::Tx<Driver>>) -> HandlerOutcome {
            handle(job.id, &mut *tx).await
        }

        #[subscriber(InboxQueue::<AdvisoryJob>::new("jobs"))]
        async fn advised(job: &AdvisoryJob, Ctx(mut tx): Ctx<keys::Tx<Driver>>) -> HandlerOutcome {
            handle(job.id, &mut *tx).await
        }

        #[subscriber(InboxQueue::<RenamedJob>::new("jobs"))]
        async fn renamed(job: &RenamedJob, Ctx(mut tx): Ctx<keys::Tx<Driver>>) -> HandlerOutcome {
            handle(job.id, &mut *tx).await
        }

        /// Returns the service `kind` on the database at `url`.
        pub fn service(url: &str, kind: crate::Service) -> RustStream {
            let broker = SqlxBroker::from_url(url, PoolOptions::<Driver>::new());
            let service = RustStream::new(AppInfo::new("worker", "1.0.0"));
            service.with_broker(broker, |scope| match kind {
                #[cfg($row_locks)]
                crate::Service::RowLock => {
                    scope.include(locked.transactional());
                }
                #[cfg($row_locks)]
                crate::Service::RowLockWithoutTransaction => {
                    scope.include(pooled);
                }
                crate::Service::Lease => {
                    scope.include(leased.transactional());
                }
                crate::Service::AdvisoryLock => {
                    scope.include(advised.transactional());
                }
                crate::Service::RenamedAdvisoryLock => {
                    scope.include(renamed.transactional());
                }
                #[cfg(not($row_locks))]
                _ => panic!("this database has no row locks"),
            })
        }
    };
}

/// How a service claims its jobs. Unless a variant says otherwise, the handler delivers the job in
/// the transaction that acknowledges it.
#[derive(Clone, Copy, Debug, serde::Deserialize, serde::Serialize)]
pub enum Service {
    /// With a row lock.
    RowLock,
    /// With a row lock, but the handler commits the delivery on another connection.
    RowLockWithoutTransaction,
    /// With a lease.
    Lease,
    /// With an advisory lock.
    AdvisoryLock,
    /// With an advisory lock whose name differs from that of [`Service::AdvisoryLock`].
    RenamedAdvisoryLock,
}

/// The services on PostgreSQL.
pub mod postgres {
    services!(
        sqlx::Postgres,
        "INSERT INTO delivery (job_id) VALUES ($1)",
        row_locks = true
    );
}

/// The services on MySQL.
pub mod mysql {
    services!(
        sqlx::MySql,
        "INSERT INTO delivery (job_id) VALUES (?)",
        row_locks = true
    );
}

/// The services on SQLite.
pub mod sqlite {
    services!(
        sqlx::Sqlite,
        "INSERT INTO delivery (job_id) VALUES (?)",
        row_locks = false
    );
}
