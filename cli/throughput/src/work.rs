//! Benchmark workloads: the claim strategies, and baselines that do the same work without claim
//! logic.

use std::time::{Duration, Instant};

use rowlock_claims::claim::{
    Advisory, AdvisoryDelivery, AdvisoryOptions, ClaimError, Job, KeyTable, Lease, LeaseDelivery,
    LeaseOptions, Pool, Recovery, RowLock, RowLockBatch, RowLockOptions, Settlement, Table,
};
use rowlock_model::{Dialect, Host, QueryResult, Session, Value};
use rowlock_real::{LiveHost, LiveSession};

use crate::Handler;
use crate::database::{BenchDatabase, connect, run};

/// A method of claiming and acknowledging rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// The row-lock strategy.
    RowLock,
    /// The lease strategy.
    Lease,
    /// The lease strategy with batch acknowledgment.
    LeaseBatch,
    /// The advisory-lock strategy.
    Advisory,
    /// Baseline: rows are assigned to workers in advance, then read and deleted in one transaction
    /// per batch.
    RawTransaction,
    /// Baseline: rows are assigned to workers in advance, updated by one statement per batch, and
    /// deleted one at a time.
    RawStatements,
    /// Baseline: like `RawStatements`, but each batch is deleted by one statement.
    RawBatch,
    /// Reference: deletes rows as it dequeues them, as some well-known queues do.
    Pop,
}

impl Workload {
    /// Returns the workloads that `dialect` supports.
    pub fn supported_by(dialect: Dialect) -> &'static [Workload] {
        match dialect {
            Dialect::Postgres | Dialect::MySql | Dialect::MariaDb => &[
                Workload::RowLock,
                Workload::RawTransaction,
                Workload::Lease,
                Workload::RawStatements,
                Workload::LeaseBatch,
                Workload::RawBatch,
                Workload::Advisory,
                Workload::Pop,
            ],
            Dialect::Sqlite => &[
                Workload::Lease,
                Workload::RawStatements,
                Workload::LeaseBatch,
                Workload::RawBatch,
                Workload::Advisory,
                Workload::Pop,
            ],
        }
    }

    /// Returns the display name.
    pub fn name(self) -> &'static str {
        match self {
            Workload::RowLock => "row lock",
            Workload::Lease => "lease",
            Workload::LeaseBatch => "lease, batch ack",
            Workload::Advisory => "advisory",
            Workload::RawTransaction => "row lock baseline",
            Workload::RawStatements => "lease baseline",
            Workload::RawBatch => "batch ack baseline",
            Workload::Pop => "delete on dequeue",
        }
    }

    /// Returns the workload that does the same work without claim logic, if there is one.
    pub fn baseline(self) -> Option<Workload> {
        match self {
            Workload::RowLock => Some(Workload::RawTransaction),
            Workload::Lease => Some(Workload::RawStatements),
            Workload::LeaseBatch => Some(Workload::RawBatch),
            Workload::Advisory
            | Workload::RawBatch
            | Workload::RawTransaction
            | Workload::RawStatements
            | Workload::Pop => None,
        }
    }

    /// Returns whether this is one of the library's claim strategies rather than a reference
    /// workload.
    pub fn is_strategy(self) -> bool {
        matches!(
            self,
            Workload::RowLock | Workload::Lease | Workload::LeaseBatch | Workload::Advisory
        )
    }
}

/// The parameters of one benchmark configuration.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// The number of rows to process.
    pub rows: u32,
    /// The number of concurrent workers.
    pub workers: u32,
    /// The number of rows per claim.
    pub batch: u32,
    /// The simulated processing time per row.
    pub handler: Duration,
}

/// The result of one benchmark run.
#[derive(Debug)]
pub struct Measurement {
    rows: u32,
    elapsed: Duration,
    /// The latency of each nonempty claim, in ascending order.
    claim_latencies: Vec<Duration>,
    /// The number of connections that the workers opened.
    pub connections: usize,
}

impl Measurement {
    /// Returns the throughput.
    pub fn rows_per_second(&self) -> f64 {
        f64::from(self.rows) / self.elapsed.as_secs_f64()
    }

    /// Returns the fraction of total worker time spent claiming.
    pub fn claim_time_fraction(&self, workers: u32) -> f64 {
        let claims: Duration = self.claim_latencies.iter().sum();
        claims.as_secs_f64()
            / (self.elapsed.as_secs_f64() * f64::from(workers)).max(f64::MIN_POSITIVE)
    }

    /// Returns the given percentile of claim latency.
    pub fn percentile(&self, percent: usize) -> Duration {
        let index = (self.claim_latencies.len() * percent).div_ceil(100).max(1) - 1;
        self.claim_latencies.get(index).copied().unwrap_or_default()
    }
}

/// The measurements of one worker.
#[derive(Debug, Default)]
pub struct WorkerStats {
    claim_latencies: Vec<Duration>,
    connections: usize,
    /// When the worker acknowledged its last row. Polling after that point is not measured.
    finished_at: Option<Instant>,
}

/// Fills the table, and runs [`Load::workers`] tasks until all have returned. `worker` makes each
/// task from its number, counted from 0, and from the handler that it must call for each job.
/// Returns that handler and the result of each task.
///
/// # Errors
/// Fails if a task fails, if a job was not handled exactly once, or if rows remain.
pub async fn drain<T, Task>(
    database: &BenchDatabase,
    load: Load,
    mut worker: impl FnMut(u32, Handler) -> Task,
) -> Result<(Handler, Vec<T>), String>
where
    T: Send + 'static,
    Task: Future<Output = Result<T, String>> + Send + 'static,
{
    database.fill(load.rows).await?;
    let handler = Handler::new(load);
    let tasks: Vec<_> = (0..load.workers)
        .map(|number| tokio::spawn(worker(number, handler.clone())))
        .collect();
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.map_err(|error| error.to_string())??);
    }
    handler.check_exactly_once()?;
    match database.remaining_rows().await? {
        0 => Ok((handler, results)),
        left => Err(format!("{left} rows were not acknowledged")),
    }
}

/// Fills the table and measures how long the workload takes to drain it.
///
/// # Errors
/// Fails if a statement fails, if a job was not handled exactly once, or if rows remain.
pub async fn measure(
    database: &BenchDatabase,
    workload: Workload,
    load: Load,
) -> Result<Measurement, String> {
    let keys = KeyTable::new();
    let dialect = database.dialect;
    let mut begun = None;
    let drained = drain(database, load, |worker, handler| {
        begun.get_or_insert_with(Instant::now);
        let host = database.host(&format!("bench-{worker}"));
        let keys = keys.clone();
        async move {
            match workload {
                Workload::RowLock | Workload::Lease | Workload::LeaseBatch | Workload::Advisory => {
                    let connections = match workload {
                        Workload::Advisory => load.batch as usize,
                        _ => 1,
                    };
                    let pool = Pool::new(host, connections);
                    claim_all(pool, dialect, workload, load, keys, handler).await
                }
                Workload::RawTransaction | Workload::RawStatements | Workload::RawBatch => {
                    run_baseline(host, dialect, workload, load, worker, handler).await
                }
                Workload::Pop => pop(host, dialect, load, handler).await,
            }
        }
    });
    let (_, workers) = drained
        .await
        .map_err(|reason| format!("{}: {reason}", workload.name()))?;
    let mut measurement = Measurement {
        rows: load.rows,
        elapsed: Duration::ZERO,
        claim_latencies: Vec::new(),
        connections: 0,
    };
    for stats in workers {
        measurement.claim_latencies.extend(stats.claim_latencies);
        measurement.connections += stats.connections;
        if let Some(begun) = begun
            && let Some(finished_at) = stats.finished_at
        {
            measurement.elapsed = measurement.elapsed.max(finished_at - begun);
        }
    }
    measurement.claim_latencies.sort();
    Ok(measurement)
}

/// Returns `Ok` if a worker can continue after `error`.
fn check_recoverable(error: &ClaimError) -> Result<(), String> {
    match error.recovery() {
        Recovery::GiveUp => Err(error.to_string()),
        _ => Ok(()),
    }
}

/// The number of consecutive empty claims after which a worker stops. One is not enough, because
/// other workers may still release keys and locks.
const MAX_EMPTY_CLAIMS: u32 = 20;

/// A queue that uses one of the claim strategies.
enum Queue<H: Host> {
    RowLock(RowLock<H>),
    Lease(Lease<H>),
    Advisory(Advisory<H>),
}

impl<H: Host> Queue<H> {
    /// Claims up to `limit` jobs. Returns `None` if none is available.
    async fn claim(&self, limit: u32) -> Result<Option<Claim<H>>, ClaimError> {
        fn nonempty<T>(deliveries: Vec<T>) -> Option<Vec<T>> {
            (!deliveries.is_empty()).then_some(deliveries)
        }
        Ok(match self {
            Queue::RowLock(queue) => queue.claim(limit).await?.map(Claim::RowLock),
            Queue::Lease(queue) => nonempty(queue.claim(limit).await?).map(Claim::Lease),
            Queue::Advisory(queue) => nonempty(queue.claim(limit).await?).map(Claim::Advisory),
        })
    }
}

/// The jobs that one claim has taken from a [`Queue`].
#[expect(clippy::large_enum_variant, reason = "a worker has one at a time")]
enum Claim<H: Host> {
    RowLock(RowLockBatch<H>),
    Lease(Vec<LeaseDelivery<H>>),
    Advisory(Vec<AdvisoryDelivery<H>>),
}

impl<H: Host> Claim<H> {
    /// Handles and acknowledges each job.
    async fn process(self, workload: Workload, handler: &Handler) -> Result<(), ClaimError> {
        match self {
            Claim::RowLock(batch) => {
                for job in batch.jobs() {
                    handler.handle(id(job)).await;
                }
                batch.settle_all(Settlement::Ack).await?;
            }
            Claim::Lease(mut deliveries) if workload == Workload::LeaseBatch => {
                for delivery in &deliveries {
                    handler.handle(id(delivery.job())).await;
                }
                for result in LeaseDelivery::ack_batch(&mut deliveries).await {
                    result?;
                }
            }
            Claim::Lease(deliveries) => {
                for mut delivery in deliveries {
                    handler.handle(id(delivery.job())).await;
                    delivery.ack().await?;
                }
            }
            Claim::Advisory(deliveries) => {
                for mut delivery in deliveries {
                    handler.handle(id(delivery.job())).await;
                    delivery.settle(Settlement::Ack).await?;
                }
            }
        }
        Ok(())
    }
}

/// Runs one worker of the claim library on `pool` until the queue stays empty. `workload` must be a
/// [strategy](Workload::is_strategy). On SQLite, all workers must share `keys`.
///
/// # Errors
/// Fails if the library reports an error that a worker cannot recover from.
pub async fn claim_all<H: Host>(
    pool: Pool<H>,
    dialect: Dialect,
    workload: Workload,
    load: Load,
    keys: KeyTable,
    handler: Handler,
) -> Result<WorkerStats, String> {
    let table = Table::new("job", "id").attempt("attempt").payload(["body"]);
    let queue = open(&pool, dialect, table, workload, keys).map_err(|error| error.to_string())?;
    let mut stats = WorkerStats::default();
    let mut empty = 0;
    while empty < MAX_EMPTY_CLAIMS {
        let begun = Instant::now();
        let result = match queue.claim(load.batch).await {
            Ok(Some(claim)) => {
                stats.claim_latencies.push(begun.elapsed());
                claim.process(workload, &handler).await
            }
            Ok(None) => {
                empty += 1;
                tokio::time::sleep(Duration::from_millis(1)).await;
                continue;
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => {
                empty = 0;
                stats.finished_at = Some(Instant::now());
            }
            Err(error) => check_recoverable(&error)?,
        }
    }
    stats.connections = pool.idle_count();
    Ok(stats)
}

fn open<H: Host>(
    pool: &Pool<H>,
    dialect: Dialect,
    table: Table,
    workload: Workload,
    keys: KeyTable,
) -> Result<Queue<H>, ClaimError> {
    let pool = pool.clone();
    Ok(match workload {
        Workload::Lease | Workload::LeaseBatch => {
            let table = table.locked_until("locked_until");
            Queue::Lease(Lease::open(pool, dialect, table, LeaseOptions::default())?)
        }
        Workload::Advisory => {
            let options = AdvisoryOptions {
                keys,
                ..AdvisoryOptions::default()
            };
            let table = table.advisory_lock("{id}");
            Queue::Advisory(Advisory::open(pool, dialect, table, options)?)
        }
        _ => Queue::RowLock(RowLock::open(
            pool,
            dialect,
            table,
            RowLockOptions::default(),
        )?),
    })
}

/// Returns the ID of a job. The column is a BIGINT, and the handler rejects the ID 0.
fn id(job: &Job) -> i64 {
    job.id().as_int().unwrap_or_default()
}

/// Begins a READ COMMITTED transaction in a single round trip, as the claim strategies do.
async fn begin(session: &mut LiveSession) -> Result<(), String> {
    let sql = match session.dialect() {
        Dialect::MySql | Dialect::MariaDb => {
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION"
        }
        Dialect::Postgres | Dialect::Sqlite => "BEGIN ISOLATION LEVEL READ COMMITTED",
    };
    let begun = session
        .batch_execute(sql)
        .await
        .map_err(|e| e.to_string())?;
    begun
        .error
        .map_or(Ok(()), |error| Err(format!("{sql}: {error}")))
}

/// Executes a statement with integer arguments.
async fn exec(session: &mut LiveSession, sql: &str, args: &[i64]) -> Result<(), String> {
    let args: Vec<Value> = args.iter().map(|n| Value::Int(*n)).collect();
    let result = session.execute(sql, &args).await;
    result.map(drop).map_err(|error| format!("{sql}: {error}"))
}

/// Runs a baseline worker, which accesses rows as the claim strategies do but knows its rows in
/// advance.
async fn run_baseline(
    host: LiveHost,
    dialect: Dialect,
    workload: Workload,
    load: Load,
    worker: u32,
    handler: Handler,
) -> Result<WorkerStats, String> {
    let placeholder = |n: usize| match dialect {
        Dialect::Postgres => format!("${n}"),
        _ => "?".to_owned(),
    };
    let range = format!("id BETWEEN {} AND {}", placeholder(1), placeholder(2));
    let select = format!("SELECT id, attempt, body FROM job WHERE {range} ORDER BY id FOR UPDATE");
    let stamp = format!("UPDATE job SET attempt = attempt + 1 WHERE {range}");
    let delete = format!("DELETE FROM job WHERE id = {}", placeholder(1));
    let delete_batch = format!("DELETE FROM job WHERE {range}");
    // Use the same number of round trips as the claim strategies.
    let stamps_in_transaction = matches!(dialect, Dialect::MySql | Dialect::MariaDb);
    let mut session = connect(&host).await?;
    let mut stats = WorkerStats {
        connections: 1,
        ..WorkerStats::default()
    };
    let from = u64::from(load.rows) * u64::from(worker) / u64::from(load.workers);
    let to = u64::from(load.rows) * u64::from(worker + 1) / u64::from(load.workers);
    let mut next = from as i64 + 1;
    while next <= to as i64 {
        let end = (to as i64).min(next + i64::from(load.batch) - 1);
        let begun = Instant::now();
        if workload == Workload::RawTransaction || stamps_in_transaction {
            begin(&mut session).await?;
            exec(&mut session, &select, &[next, end]).await?;
        }
        if workload != Workload::RawTransaction {
            exec(&mut session, &stamp, &[next, end]).await?;
            if stamps_in_transaction {
                run(&mut session, "COMMIT").await?;
            }
        }
        stats.claim_latencies.push(begun.elapsed());
        let deletes_together = workload == Workload::RawBatch && end > next;
        for id in next..=end {
            handler.handle(id).await;
            if !deletes_together {
                exec(&mut session, &delete, &[id]).await?;
            }
        }
        let deletes_in_transaction = deletes_together && stamps_in_transaction;
        if deletes_in_transaction {
            begin(&mut session).await?;
        }
        if deletes_together {
            exec(&mut session, &delete_batch, &[next, end]).await?;
        }
        if workload == Workload::RawTransaction || deletes_in_transaction {
            run(&mut session, "COMMIT").await?;
        }
        next = end + 1;
    }
    stats.finished_at = Some(Instant::now());
    Ok(stats)
}

/// Runs a worker that dequeues by deleting. Jobs are lost if the worker crashes.
async fn pop(
    host: LiveHost,
    dialect: Dialect,
    load: Load,
    handler: Handler,
) -> Result<WorkerStats, String> {
    let mut session = connect(&host).await?;
    let mut stats = WorkerStats {
        connections: 1,
        ..WorkerStats::default()
    };
    let mut empty = 0;
    while empty < MAX_EMPTY_CLAIMS {
        let begun = Instant::now();
        let ids = match dialect {
            Dialect::MySql | Dialect::MariaDb => pop_with_select(&mut session, load.batch).await?,
            _ => pop_with_returning(&mut session, dialect, load.batch).await?,
        };
        if ids.is_empty() {
            empty += 1;
            tokio::time::sleep(Duration::from_millis(1)).await;
            continue;
        }
        empty = 0;
        stats.claim_latencies.push(begun.elapsed());
        for id in ids {
            handler.handle(id.as_int().unwrap_or_default()).await;
        }
        stats.finished_at = Some(Instant::now());
    }
    Ok(stats)
}

/// Dequeues with a single `DELETE ... RETURNING` and returns the IDs.
async fn pop_with_returning(
    session: &mut LiveSession,
    dialect: Dialect,
    batch: u32,
) -> Result<Vec<Value>, String> {
    let sql = match dialect {
        Dialect::Sqlite => {
            "DELETE FROM job WHERE id IN (SELECT id FROM job ORDER BY id LIMIT ?) RETURNING id, body"
        }
        _ => {
            "WITH taken AS (SELECT id FROM job ORDER BY id LIMIT $1 FOR UPDATE SKIP LOCKED) \
             DELETE FROM job USING taken WHERE job.id = taken.id RETURNING job.id, job.body"
        }
    };
    let result = session.execute(sql, &[Value::Int(i64::from(batch))]).await;
    result
        .map(|result| first_column(&result))
        .map_err(|error| error.to_string())
}

/// Dequeues with `SELECT`, `DELETE` and `COMMIT`, for servers without `DELETE ... RETURNING`.
/// Returns the IDs.
async fn pop_with_select(session: &mut LiveSession, batch: u32) -> Result<Vec<Value>, String> {
    begin(session).await?;
    let sql = "SELECT id, body FROM job ORDER BY id LIMIT ? FOR UPDATE SKIP LOCKED";
    let chosen = session.execute(sql, &[Value::Int(i64::from(batch))]).await;
    let chosen = chosen.map_err(|error| error.to_string())?;
    let ids = first_column(&chosen);
    if !ids.is_empty() {
        let marks = vec!["?"; ids.len()].join(", ");
        let sql = format!("DELETE FROM job WHERE id IN ({marks})");
        let deleted = session.execute(&sql, &ids).await;
        deleted.map_err(|error| error.to_string())?;
    }
    run(session, "COMMIT").await?;
    Ok(ids)
}

fn first_column(result: &QueryResult) -> Vec<Value> {
    let values = result.rows.iter().filter_map(|row| row.first());
    values.cloned().collect()
}
