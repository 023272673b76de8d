//! In underway 0.2.0, a worker that has stalled can still finish a task that another worker has
//! reclaimed. The project has since fixed this in its commit 4327ea1, "fence reclaimed task attempts".

use std::sync::Arc;
use std::time::Duration;

use sqlx::{PgPool, Postgres, Transaction};
use underway::{Queue, Task, Worker};

/// Records a payment in the transaction in which the worker marks the task as succeeded.
struct Pay;

impl Task for Pay {
    type Input = i32;
    type Output = ();

    async fn execute(
        &self,
        mut transaction: Transaction<'_, Postgres>,
        invoice: i32,
    ) -> underway::task::Result<()> {
        sqlx::query("INSERT INTO payment (invoice) VALUES ($1)")
            .bind(invoice)
            .execute(&mut *transaction)
            .await?;
        transaction.commit().await?;
        Ok(())
    }
}

async fn queue(pool: PgPool) -> Result<Queue<Pay>, underway::queue::Error> {
    Queue::builder().name("payments").pool(pool).build().await
}

async fn process_next_task(
    db: rowlock::Database,
    wait: Duration,
) -> Result<(), underway::worker::Error> {
    tokio::time::sleep(wait).await;
    let queue = queue(PgPool::connect(db.url()).await?).await?;
    let worker = Worker::new(Arc::new(queue), Pay);
    worker.process_next_task().await?;
    Ok(())
}

fn two_workers_and_one_task() -> rowlock::Explorer {
    rowlock::postgres()
        .setup("CREATE TABLE payment (invoice INT NOT NULL)")
        .setup_with(|db| async move {
            let pool = PgPool::connect(db.url()).await?;
            underway::run_migrations(&pool).await?;
            queue(pool.clone()).await?.enqueue(&pool, &Pay, &7).await
        })
        // A worker may return an error, which `Worker::run` would only log.
        .client("first", |db| process_next_task(db, Duration::ZERO))
        .may_fail()
        // By default, a worker polls once a minute.
        .client("second", |db| {
            process_next_task(db, Duration::from_secs(60))
        })
        .may_fail()
        .never(
            "paid once",
            "SELECT invoice FROM payment GROUP BY invoice HAVING count(*) > 1",
        )
}

#[test]
fn a_stale_worker_finishes_a_reclaimed_task() {
    two_workers_and_one_task()
        .confirm()
        .assert_violated("paid once");
}
