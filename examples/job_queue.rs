//! Two workers dequeue from one table. Without a row lock, both can run the same job.
//!
//! Run with `cargo test -p rowlock-examples --test job_queue`.

use rowlock_embedded::{Bounds, DbError, Explorer, Session, Verify};

const UNLOCKED: &str = "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1";
const LOCKED: &str =
    "SELECT id FROM job WHERE state = 'ready' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED";

/// Runs one ready job, which the query `next_job` selects.
async fn work(session: &mut impl Session, next_job: &str) -> Result<(), DbError> {
    session.execute("BEGIN", &[]).await?;
    let ready = session.execute(next_job, &[]).await?;
    if let Some(id) = ready.first("id").cloned() {
        let finish = "UPDATE job SET state = 'done', runs = runs + 1 WHERE id = $1";
        session.execute(finish, &[id]).await?;
    }
    session.execute("COMMIT", &[]).await?;
    Ok(())
}

/// Two workers and two jobs. One worker may crash at any point.
fn queue(next_job: &'static str) -> Explorer {
    Explorer::new(rowlock_embedded::postgres())
        .setup(
            "CREATE TABLE job (id int PRIMARY KEY, state text, runs int);
             INSERT INTO job VALUES (1, 'ready', 0), (2, 'ready', 0)",
        )
        .process("worker", move |mut worker| async move {
            work(&mut worker.session(), next_job).await
        })
        .count(2)
        .bounds(Bounds {
            crashes: 1,
            ..Bounds::default()
        })
        .never("a job runs once", "SELECT id FROM job WHERE runs > 1")
}

#[test]
fn a_transaction_alone_does_not_prevent_a_double_claim() {
    queue(UNLOCKED).assert_violated("a job runs once");
}

#[test]
fn skip_locked_prevents_a_double_claim() {
    queue(LOCKED).assert_holds();
}
