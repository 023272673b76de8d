//! A worker that polls forever, checked against the contract of a job queue under every kind of fault.

use std::time::Duration;

use sqlx::PgPool;

const CLAIM: &str = "
    UPDATE job SET leased_until = now() + interval '30 seconds'
    WHERE id = (
        SELECT id FROM job WHERE leased_until IS NULL OR leased_until < now()
        ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING id";

async fn run(url: &str, handler: fn(i64)) -> sqlx::Result<()> {
    let pool = PgPool::connect(url).await?;
    loop {
        let claim = sqlx::query_scalar::<_, i64>(CLAIM);
        if let Some(id) = claim.fetch_optional(&pool).await? {
            handler(id);
            let delete = sqlx::query("DELETE FROM job WHERE id = $1");
            delete.bind(id).execute(&pool).await?;
        } else {
            tokio::time::sleep(Duration::from_secs(20)).await;
        }
    }
}

fn handle(id: i64) {
    rowlock::report(format!("job {id} handled"));
}

#[ignore = "long"]
#[test]
fn no_job_is_lost() {
    rowlock::postgres()
        .setup("CREATE TABLE job (id bigint PRIMARY KEY, leased_until timestamptz)")
        .client("worker", |db| async move { run(db.url(), handle).await })
        .count(2)
        .enqueue("INSERT INTO job (id) VALUES ({n})")
        .handled("job {n} handled")
        .assert_no_violation();
}
