//! The configurations of the benchmark, and the libraries that run them.

use std::ops::RangeInclusive;
use std::time::Duration;

use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, ClaimError, ClaimStrategy, KeyTable, Lease, LeaseOptions, Pool,
    RowLock, RowLockOptions, Table, WorkerOptions, run_worker,
};
use rowlock_model::{Dialect, Host};

use crate::{BenchDatabase, Handler};

/// The parameters of one benchmark configuration.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// How the workers claim jobs.
    pub strategy: ClaimStrategy,
    /// The number of rows that the producer keeps waiting.
    pub rows: u32,
    /// The number of concurrent workers.
    pub workers: u32,
    /// The number of rows per claim.
    pub batch: u32,
    /// Whether the claim library acknowledges the jobs of a claim together.
    pub batch_ack: bool,
    /// The simulated processing time per row.
    pub handler: Duration,
    /// How long a worker sleeps after a claim that finds no job.
    pub poll_interval: Duration,
}

impl Load {
    /// Returns the configuration with one worker, one row per claim, a handler that does nothing,
    /// and a poll interval of 10 ms.
    pub fn new(strategy: ClaimStrategy, rows: u32) -> Load {
        Load {
            strategy,
            rows,
            workers: 1,
            batch: 1,
            batch_ack: false,
            handler: Duration::ZERO,
            poll_interval: Duration::from_millis(10),
        }
    }

    /// Returns this configuration with the default poll interval of the claim library, one second.
    #[must_use]
    pub fn with_default_poll_interval(self) -> Load {
        Load {
            poll_interval: WorkerOptions::default().poll_interval,
            ..self
        }
    }
}

/// Returns the claim strategies that `dialect` supports.
pub fn strategies(dialect: Dialect) -> &'static [ClaimStrategy] {
    use ClaimStrategy::{Advisory, Lease, RowLock};
    match dialect {
        Dialect::Sqlite => &[Lease, Advisory],
        _ => &[RowLock, Lease, Advisory],
    }
}

/// A job queue whose speed can be measured. Unless it overrides the provided items, its jobs are
/// the rows of the table `job`.
pub trait Library {
    /// The query for the IDs of the jobs that have not been acknowledged.
    const WAITING: &str = "SELECT id FROM job";

    /// Creates an empty queue, in place of that of the previous run.
    fn create_queue(&self, database: &BenchDatabase) -> impl Future<Output = Result<(), String>> {
        database.create_table()
    }

    /// Returns the statement that inserts jobs with these IDs.
    fn insert(&self, ids: RangeInclusive<i64>) -> String {
        let values = Vec::from_iter(ids.map(|id| format!("({id}, 'job {id}')")));
        format!("INSERT INTO job (id, body) VALUES {}", values.join(", "))
    }

    /// Returns the statement that updates PostgreSQL's statistics about the queue.
    fn analyze(&self) -> &str {
        "ANALYZE job"
    }

    /// Returns `load` with the settings under which this library has the highest throughput.
    fn fastest_settings(&self, load: Load) -> Load {
        load
    }

    /// Runs one worker, which passes one job at a time to `handler` until [`Handler::shutdown`].
    fn work(
        &self,
        database: &BenchDatabase,
        load: Load,
        handler: Handler,
    ) -> impl Future<Output = Result<(), String>> + Send + 'static;
}

/// The claim library on the database drivers that are built into the command.
#[derive(Debug, Default)]
pub struct BuiltIn {
    keys: KeyTable,
}

impl Library for BuiltIn {
    fn work(
        &self,
        database: &BenchDatabase,
        load: Load,
        handler: Handler,
    ) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let pool = Pool::new(database.host("worker"), load.batch as usize);
        claim_jobs(pool, database.dialect, load, self.keys.clone(), handler)
    }
}

/// Runs [`run_worker`] on the table `job`. On SQLite, all workers must share `keys`.
///
/// # Errors
/// Fails if the library reports an error that a worker cannot recover from.
pub async fn claim_jobs<H: Host>(
    pool: Pool<H>,
    dialect: Dialect,
    load: Load,
    keys: KeyTable,
    handler: Handler,
) -> Result<(), String> {
    let table = Table::new("job", "id").attempt("attempt").payload(["body"]);
    let options = WorkerOptions {
        limit: load.batch,
        batch_ack: load.batch_ack,
        poll_interval: load.poll_interval,
    };
    let describe = |error: ClaimError| error.to_string();
    let shutdown = &handler.shutdown;
    let result = match load.strategy {
        ClaimStrategy::RowLock => {
            let queue = RowLock::open(pool, dialect, table, RowLockOptions::default());
            run_worker(&queue.map_err(describe)?, &handler, &options, shutdown).await
        }
        ClaimStrategy::Lease => {
            let table = table.locked_until("locked_until");
            let queue = Lease::open(pool, dialect, table, LeaseOptions::default());
            run_worker(&queue.map_err(describe)?, &handler, &options, shutdown).await
        }
        ClaimStrategy::Advisory => {
            let with_keys = AdvisoryOptions {
                keys,
                ..AdvisoryOptions::default()
            };
            let queue = Advisory::open(pool, dialect, table.advisory_lock("{id}"), with_keys);
            run_worker(&queue.map_err(describe)?, &handler, &options, shutdown).await
        }
    };
    result.map(drop).map_err(describe)
}
