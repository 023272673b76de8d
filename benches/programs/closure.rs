//! The Rust closure of the benchmark of programs: a worker whose two tasks share a pool, and poll once a
//! second. `measure.py` starts this executable.
//!
//! The arguments are options for the check. With the single argument `bare`, the worker runs once
//! against `DATABASE_URL` instead.

use std::error::Error;
use std::time::Duration;

use sqlx::PgPool;
use tokio::sync::watch;
use tokio::task::JoinSet;

const TASKS: u32 = 2;

/// How long the bare worker runs. That is enough to handle the job, and too short for a second poll.
const BARE_LIFETIME: Duration = Duration::from_millis(200);

const CLAIM: &str = "
    UPDATE job SET taken_at = now()
    WHERE id = (SELECT id FROM job WHERE taken_at IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING id";

async fn poll(pool: PgPool, mut stop: watch::Receiver<bool>) -> sqlx::Result<()> {
    while !*stop.borrow() {
        let claim = sqlx::query_scalar::<_, i32>(CLAIM);
        if let Some(id) = claim.fetch_optional(&pool).await? {
            rowlock::report(format!("job {id} handled"));
            let delete = sqlx::query("DELETE FROM job WHERE id = $1").bind(id);
            delete.execute(&pool).await?;
        } else {
            let _ = tokio::time::timeout(Duration::from_secs(1), stop.changed()).await;
        }
    }
    Ok(())
}

async fn serve(url: &str, shutdown: impl Future<Output = ()>) -> sqlx::Result<()> {
    let pool = PgPool::connect(url).await?;
    let (stop, stopped) = watch::channel(false);
    let tasks: JoinSet<_> = (0..TASKS)
        .map(|_| poll(pool.clone(), stopped.clone()))
        .collect();
    shutdown.await;
    stop.send_replace(true);
    tasks.join_all().await.into_iter().collect()
}

async fn serve_until_idle(db: rowlock::Database) -> sqlx::Result<()> {
    serve(db.url(), db.idle()).await
}

fn main() -> Result<(), Box<dyn Error>> {
    let options: Vec<String> = std::env::args().skip(1).collect();
    if options == ["bare"] {
        let url = std::env::var("DATABASE_URL")?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let shutdown = async { tokio::time::sleep(BARE_LIFETIME).await };
        return Ok(runtime.block_on(serve(&url, shutdown))?);
    }
    let outcome = rowlock::postgres()
        .setup(include_str!("one_job.sql"))
        .client("worker", serve_until_idle)
        .count(2)
        .at_most_once("a job is handled once", "job * handled")
        .options(options)
        .check()?;
    // Imitate the output of `rowlock run --format json`. The report includes the line of `--timings`.
    eprintln!("{outcome}");
    let case = serde_json::json!({
        "type": "case",
        "verdict": outcome.verdict.to_string(),
        "program_runs": outcome.program_runs,
        "counts": { "states": outcome.states },
    });
    println!("{case}");
    Ok(())
}
