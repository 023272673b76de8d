//! A worker of graphile_worker, which keeps its jobs in tables of its own on PostgreSQL.

use std::ops::RangeInclusive;
use std::time::Duration;

use graphile_worker::{
    IntoTaskHandlerResult, LocalQueueConfig, TaskHandler, WorkerContext, WorkerOptions,
};
use rowlock_throughput::{BenchDatabase, Handler, Library, Load};
use serde::{Deserialize, Serialize};

use crate::library::open_pool;

/// How long finished jobs are gathered for one acknowledgment. The crate recommends 1 to 5 ms.
const COMPLETION_DELAY: Duration = Duration::from_millis(5);

pub struct Graphile;

#[derive(Deserialize, Serialize)]
struct Job {
    id: i64,
    body: String,
}

impl TaskHandler for Job {
    const IDENTIFIER: &'static str = "job";

    async fn run(self, context: WorkerContext) -> impl IntoTaskHandlerResult {
        let handler = context.get_ext::<Handler>();
        handler
            .expect("every worker has the handler")
            .handle(self.id)
            .await;
    }
}

fn options(pool: &sqlx::PgPool) -> WorkerOptions {
    WorkerOptions::default()
        .pg_pool(pool.clone())
        .listen_os_shutdown_signals(false)
        .define_job::<Job>()
}

impl Library for Graphile {
    const WAITING: &str = "SELECT (payload->>'id')::bigint FROM graphile_worker._private_jobs";

    async fn create_queue(&self, database: &BenchDatabase) -> Result<(), String> {
        // Initializing a worker creates the tables.
        let pool = open_pool(&database.url()?, 1).await?;
        options(&pool)
            .init()
            .await
            .map_err(|error| error.to_string())?;
        pool.close().await;
        let truncate = "TRUNCATE graphile_worker._private_jobs CASCADE";
        database.execute(truncate).await.map(drop)
    }

    fn insert(&self, ids: RangeInclusive<i64>) -> String {
        let (first, last) = ids.into_inner();
        format!(
            "SELECT count(*) FROM graphile_worker.add_jobs(ARRAY(\
             SELECT ('job', json_build_object('id', id, 'body', 'job ' || id), \
             NULL, NULL, NULL, NULL, NULL, NULL)::graphile_worker.job_spec \
             FROM generate_series({first}, {last}) AS id))"
        )
    }

    fn analyze(&self) -> &str {
        "ANALYZE graphile_worker._private_jobs"
    }

    fn work(
        &self,
        database: &BenchDatabase,
        load: Load,
        handler: Handler,
    ) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let url = database.url();
        async move {
            let pool = open_pool(&url?, load.batch).await?;
            let shutdown = handler.shutdown.clone();
            let options = options(&pool)
                .concurrency(1)
                .poll_interval(load.poll_interval)
                // Without a local queue, the poll interval would limit the throughput.
                .local_queue(LocalQueueConfig::default().with_size(load.batch as usize))
                .complete_job_batch_delay(COMPLETION_DELAY)
                .shutdown_signal(async move { shutdown.requested().await })
                .add_extension(handler);
            let worker = options.init().await.map_err(|error| error.to_string())?;
            worker.run().await.map_err(|error| error.to_string())?;
            drop(worker);
            pool.close().await;
            Ok(())
        }
    }
}
