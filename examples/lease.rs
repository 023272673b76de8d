//! A worker holds a job for 30 seconds. If the lease expires while the worker is still busy,
//! another worker takes over, and only a fencing token stops the first one from also finishing.
//!
//! Run with `cargo test -p rowlock-examples --test lease`.

use rowlock_embedded::{Bounds, DbError, Explorer, Session, Verify};

const CLAIM: &str = "
    UPDATE job SET attempt = attempt + 1, lease = now() + interval '30 seconds'
    WHERE finished = 0 AND (lease IS NULL OR lease < now())
    RETURNING id, attempt";

/// Claims the job and finishes it. With `fenced`, the attempt number serves as a fencing token.
async fn work(session: &mut impl Session, fenced: bool) -> Result<(), DbError> {
    let claimed = session.execute(CLAIM, &[]).await?;
    let (Some(id), Some(attempt)) = (claimed.first("id"), claimed.first("attempt")) else {
        return Ok(());
    };
    if fenced {
        let finish = "UPDATE job SET finished = finished + 1 WHERE id = $1 AND attempt = $2";
        session
            .execute(finish, &[id.clone(), attempt.clone()])
            .await?;
    } else {
        let finish = "UPDATE job SET finished = finished + 1 WHERE id = $1";
        session.execute(finish, std::slice::from_ref(id)).await?;
    }
    Ok(())
}

/// Two workers and one job. The clock may advance twice: to the lease's expiry, and past it.
fn queue(fenced: bool) -> Explorer {
    Explorer::new(rowlock_embedded::postgres())
        .setup(
            "CREATE TABLE job (id int PRIMARY KEY, attempt int, lease timestamptz, finished int);
             INSERT INTO job VALUES (1, 0, NULL, 0)",
        )
        .process("worker", move |mut worker| async move {
            work(&mut worker.session(), fenced).await
        })
        .count(2)
        .bounds(Bounds {
            clock: 2,
            ..Bounds::default()
        })
        .never(
            "a job is finished once",
            "SELECT id FROM job WHERE finished > 1",
        )
}

#[test]
fn a_worker_with_an_expired_lease_finishes_the_job_again() {
    queue(false).assert_violated("a job is finished once");
}

#[test]
fn a_fencing_token_rejects_the_stale_worker() {
    queue(true).assert_holds();
}
