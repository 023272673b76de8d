//! A worker that holds a lease instead of a transaction, checked with a crash and an expiring lease.

use std::pin::pin;
use std::time::Duration;

use rowlock::Explorer;
use sqlx::{AssertSqlSafe, PgPool};

const CLAIM: &str = "
    UPDATE job SET attempt = attempt + 1, leased_until = now() + interval '30 seconds'
    WHERE id = (
        SELECT id FROM job
        WHERE done_at IS NULL AND (leased_until IS NULL OR leased_until < now())
        ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)
    RETURNING id, attempt";

const UNFENCED: &str = "UPDATE job SET done_at = now() WHERE id = $1";
const FENCED: &str = "UPDATE job SET done_at = now() WHERE id = $1 AND attempt = $2";

/// Stands in for the mail service.
fn send_mail(id: i64) {
    rowlock::report(format!("mail {id} sent"));
}

/// Delivers jobs, and polls for more until `shutdown` completes.
async fn serve(url: &str, finish: &str, shutdown: impl Future<Output = ()>) -> sqlx::Result<()> {
    let pool = PgPool::connect(url).await?;
    let mut shutdown = pin!(shutdown);
    loop {
        let claim = sqlx::query_as::<_, (i64, i32)>(CLAIM);
        if let Some((id, attempt)) = claim.fetch_optional(&pool).await? {
            send_mail(id);
            let mut tx = pool.begin().await?;
            let finish = sqlx::query(AssertSqlSafe(finish)).bind(id).bind(attempt);
            if finish.execute(&mut *tx).await?.rows_affected() == 1 {
                let deliver = sqlx::query("INSERT INTO delivery VALUES ($1)");
                deliver.bind(id).execute(&mut *tx).await?;
            }
            tx.commit().await?;
        } else {
            tokio::select! {
                () = &mut shutdown => return Ok(()),
                () = tokio::time::sleep(Duration::from_secs(5)) => {}
            }
        }
    }
}

fn two_workers(finish: &str) -> Explorer {
    rowlock::postgres()
        .setup(include_str!("lease.sql"))
        .client_with("worker", finish.to_owned(), |db, finish| async move {
            serve(db.url(), &finish, db.idle()).await
        })
        .count(2)
        .faults("delay,crash")
        .never(
            "one delivery per job",
            "SELECT job_id FROM delivery GROUP BY 1 HAVING count(*) > 1",
        )
}

#[test]
fn a_worker_whose_lease_has_expired_delivers_again() {
    two_workers(UNFENCED)
        .setup("INSERT INTO job (id) VALUES (1)")
        .assert_violated("one delivery per job");
}

#[test]
fn a_fenced_worker_delivers_once() {
    two_workers(FENCED)
        .setup("INSERT INTO job (id) VALUES (1)")
        .sometimes("a lease expires", "SELECT id FROM job WHERE attempt > 1")
        .assert_holds();
}

#[test]
fn a_mail_can_be_sent_twice() {
    two_workers(FENCED)
        .setup("INSERT INTO job (id) VALUES (1)")
        .at_most_once("one mail per job", "mail * sent")
        .assert_violated("one mail per job");
}

#[test]
#[ignore = "long"]
fn the_job_of_a_crashed_worker_is_recovered() {
    two_workers(FENCED)
        .enqueue("INSERT INTO job (id) VALUES ({n})")
        .budget(5000)
        .at_end(
            "all jobs are done",
            "SELECT id FROM job WHERE done_at IS NULL",
        )
        .assert_no_violation();
}
