//! The worker process, which runs the claim library on a sqlx pool as a service would. It exits
//! when its standard input is closed, or with a panic if `run_worker` returns an error.

use std::io::Read;
use std::time::Duration;

use futures_util::future::try_join_all;
use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, ClaimError, ClaimStrategy, JobQueue, Lease, LeaseDuration,
    LeaseOptions, RowLock, RowLockOptions, Shutdown, WorkerOptions, WorkerStats, run_worker,
};
use rowlock_claims::sqlx::SqlxHost;
use rowlock_model::Dialect;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::pool::PoolOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteSynchronous};
use sqlx::{Connection, MySql, Postgres, Sqlite};

use super::config::WorkerConfig;
use super::database::MYSQL_DATABASE;
use super::event::{LibraryEvents, TASK};
use super::handlers::{Plain, SqlxDatabase, Transactional, Work};
use super::queue::Queue;
use crate::live::{POLL_INTERVAL, block_on};

/// The environment variable that makes a child process run as a worker. It holds a serialized
/// [`WorkerConfig`].
pub(crate) const WORKER: &str = "ROWLOCK_TEST_WORKER";

/// The main function of the child process.
pub(crate) fn run(config: &str) {
    let config = WorkerConfig::parse(config).expect("the worker configuration is valid");
    tracing::subscriber::set_global_default(LibraryEvents).expect("there is no other subscriber");
    let result = match config.dialect {
        Dialect::Postgres => {
            let options = PgConnectOptions::new_without_pgpass()
                .socket(&config.path)
                .port(5432)
                .username(&config.name)
                .database("postgres");
            block_on(serve::<Postgres>(options, &config))
        }
        Dialect::MySql | Dialect::MariaDb => {
            let options = MySqlConnectOptions::new()
                .socket(&config.path)
                .ssl_mode(MySqlSslMode::Disabled)
                .username(&config.name)
                .database(MYSQL_DATABASE);
            block_on(serve::<MySql>(options, &config))
        }
        Dialect::Sqlite => {
            // A commit needs no `fsync` to survive the death of a process.
            let options = SqliteConnectOptions::new()
                .filename(&config.path)
                .synchronous(SqliteSynchronous::Off);
            block_on(serve::<Sqlite>(options, &config))
        }
    };
    result.expect("the worker can recover from every error");
}

/// Runs the tasks of the process on one pool, until standard input is closed.
async fn serve<DB: SqlxDatabase>(
    options: <DB::Connection as Connection>::Options,
    config: &WorkerConfig,
) -> Result<(), ClaimError> {
    let shutdown = Shutdown::new();
    let signal = shutdown.clone();
    std::thread::spawn(move || {
        // This returns when the parent closes the pipe or dies.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        signal.request();
    });
    // sqlx pauses for up to a fifth of the timeout between two attempts to connect.
    let pool = PoolOptions::<DB>::new()
        .max_connections(3 * config.tasks as u32)
        .acquire_timeout(Duration::from_secs(5))
        .connect_lazy_with(options);
    // A fault can hit the query with which a new host identifies its server.
    let host = loop {
        match SqlxHost::new(config.name.as_str(), pool.clone()).await {
            Ok(host) => break host,
            Err(_) if shutdown.is_requested() => return Ok(()),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let tasks = (0..config.tasks).map(|task| {
        let work = Work {
            host: host.clone(),
            queue: Queue::of_task(task),
            duration: config.handler_duration,
        };
        TASK.scope(task, Box::pin(open_and_run(work, config, &shutdown)))
    });
    try_join_all(tasks).await.map(drop)
}

async fn open_and_run<DB: SqlxDatabase>(
    work: Work<DB>,
    config: &WorkerConfig,
    shutdown: &Shutdown,
) -> Result<WorkerStats, ClaimError> {
    let pool = work.host.claim_pool();
    let dialect = work.host.dialect();
    let table = work.queue.table(config.strategy);
    let mutation = config.mutation;
    match config.strategy {
        ClaimStrategy::RowLock => {
            let options = RowLockOptions {
                mutation,
                ..RowLockOptions::default()
            };
            let queue = RowLock::open(pool, dialect, table, options)?;
            run_task(&queue, work, shutdown).await
        }
        ClaimStrategy::Lease => {
            let options = LeaseOptions {
                lease: LeaseDuration::new(config.lease),
                mutation,
                ..LeaseOptions::default()
            };
            let queue = Lease::open(pool, dialect, table, options)?;
            run_task(&queue, work, shutdown).await
        }
        ClaimStrategy::Advisory => {
            let options = AdvisoryOptions {
                mutation,
                ..AdvisoryOptions::default()
            };
            let queue = Advisory::open(pool, dialect, table, options)?;
            run_task(&queue, work, shutdown).await
        }
    }
}

async fn run_task<DB: SqlxDatabase>(
    queue: &impl JobQueue<Host = SqlxHost<DB>>,
    work: Work<DB>,
    shutdown: &Shutdown,
) -> Result<WorkerStats, ClaimError> {
    let batch_ack = work.queue == Queue::Batch;
    let options = WorkerOptions {
        limit: if batch_ack { 4 } else { 2 },
        batch_ack,
        // This is long enough for several rounds, so that some claims resume and others do not.
        poll_interval: Duration::from_millis(50),
    };
    if work.queue.is_transactional() {
        Box::pin(run_worker(queue, &Transactional(work), &options, shutdown)).await
    } else {
        Box::pin(run_worker(queue, &Plain(work), &options, shutdown)).await
    }
}
