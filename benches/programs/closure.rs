//! The Rust tests of the benchmark. The variable `CHECK` describes the check that a test runs, with the keys that
//! `interfaces.py` sets.

use std::time::Duration;

use serde_json::Value;
use sqlx::{Connection, PgConnection, PgPool};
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

async fn claim_job(db: rowlock::Database, (statements, has_race): (u64, bool)) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(db.url()).await?;
    let mut transaction = connection.begin().await?;
    for number in 0..statements {
        let read = sqlx::query("SELECT amount FROM setting WHERE id = $1");
        let read = read.bind(number as i32 + 1);
        read.execute(&mut *transaction).await?;
    }
    let find = sqlx::query_scalar::<_, i32>("SELECT id FROM job WHERE runs = 0");
    if let Some(id) = find.fetch_optional(&mut *transaction).await? {
        let update = sqlx::query(if has_race {
            "UPDATE job SET runs = runs + 1 WHERE id = $1"
        } else {
            "UPDATE job SET runs = runs + 1 WHERE id = $1 AND runs = 0"
        });
        update.bind(id).execute(&mut *transaction).await?;
    }
    transaction.commit().await
}

fn description() -> Value {
    let text = std::env::var("CHECK").expect("benches/programs/run sets CHECK");
    serde_json::from_str(&text).unwrap()
}

/// Runs a check with the described options, and imitates the output of `rowlock run --format json`.
fn report(explorer: rowlock::Explorer) {
    let check = description();
    let options = check["options"].as_array().unwrap().iter();
    let explorer = explorer.options(options.filter_map(Value::as_str));
    let outcome = explorer.check().unwrap();
    let case = serde_json::json!({
        "type": "case",
        "verdict": outcome.verdict.to_string(),
        "program_runs": outcome.program_runs,
        "counts": { "states": outcome.states },
    });
    println!("{outcome}\n{case}");
}

/// Checks a closure that does the same as `claim.py`.
#[test]
fn claim() {
    let check = description();
    let statements = check["statements"].as_u64().unwrap();
    let has_race = check["has_race"].as_bool().unwrap();
    let explorer = rowlock::postgres()
        .setup_file(check["setup"].as_str().unwrap())
        .client_with("worker", (statements, has_race), claim_job)
        .count(2)
        .never("twice", check["never"].as_str().unwrap());
    report(explorer);
}

/// Checks a worker whose two tasks share a pool, and poll once a second.
#[test]
fn worker() {
    let explorer = rowlock::postgres()
        .setup(include_str!("one_job.sql"))
        .client("worker", serve_until_idle)
        .count(2)
        .faults("none")
        .enqueue("INSERT INTO job VALUES ({n})")
        .at_end("all jobs are done", "SELECT id FROM job")
        .at_most_once("a job is handled once", "job * handled");
    report(explorer);
}

/// Runs that worker once against `DATABASE_URL`, without a check.
#[tokio::test]
async fn bare() {
    let url = std::env::var("DATABASE_URL").unwrap();
    let shutdown = tokio::time::sleep(BARE_LIFETIME);
    serve(&url, shutdown).await.unwrap();
}
