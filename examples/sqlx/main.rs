//! A worker that delivers queued messages, written with sqlx and checked as it is.
//!
//! Run with `cargo test -p rowlock-cli --test sqlx`.

#![cfg(target_os = "linux")]

mod lease;
mod mailer;

use rowlock::Explorer;
use sqlx::{AssertSqlSafe, PgPool};

const UNLOCKED: &str = "SELECT id FROM job WHERE done_at IS NULL ORDER BY id LIMIT 1";
const LOCKED: &str =
    "SELECT id FROM job WHERE done_at IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";

/// Delivers jobs until the query `next_job` finds none.
async fn drain(pool: &PgPool, next_job: &str) -> sqlx::Result<()> {
    loop {
        let mut tx = pool.begin().await?;
        let next = sqlx::query_scalar::<_, i64>(AssertSqlSafe(next_job));
        let Some(id) = next.fetch_optional(&mut *tx).await? else {
            return tx.commit().await;
        };
        let deliver = sqlx::query("INSERT INTO delivery (job_id) VALUES ($1)");
        deliver.bind(id).execute(&mut *tx).await?;
        let finish = sqlx::query("UPDATE job SET done_at = now() WHERE id = $1");
        finish.bind(id).execute(&mut *tx).await?;
        tx.commit().await?;
    }
}

fn two_workers(next_job: &str) -> Explorer {
    rowlock::postgres()
        .setup(include_str!("schema.sql"))
        .client_with("worker", next_job.to_owned(), |db, next_job| async move {
            drain(&PgPool::connect(db.url()).await?, &next_job).await
        })
        .count(2)
        .never(
            "one delivery per job",
            "SELECT job_id FROM delivery GROUP BY 1 HAVING count(*) > 1",
        )
}

#[test]
fn unlocked_workers_deliver_a_job_twice() {
    let outcome = two_workers(UNLOCKED).assert_violated("one delivery per job");
    assert!(outcome.check.is_some() && outcome.act.is_some());
}

#[test]
fn skip_locked_delivers_each_job_once() {
    two_workers(LOCKED)
        .at_end(
            "all jobs are done",
            "SELECT id FROM job WHERE done_at IS NULL",
        )
        .assert_holds();
}
