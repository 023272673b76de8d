//! Workers whose recovery from one fault can meet a crash.

use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{claim, finish, ids, queue, queue_with, report_handled, run, sleep};

/// Returns the check of workers whose leases are in a table of their own. The reaper deletes an expired lease,
/// which does not change the job, and then releases the job. If it `is_atomic`, both are one transaction.
fn reaping_queue(is_atomic: bool) -> Check {
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let take = format!(
            "WITH taken AS ({}) INSERT INTO lease SELECT id, now() + interval '1 minute' FROM taken RETURNING job",
            claim("attempts = 1", "attempts = 0", 1)
        );
        loop {
            if is_atomic {
                run(db, "BEGIN").await?;
            }
            for job in ids(
                db,
                "DELETE FROM lease WHERE until < now() RETURNING job",
                &[],
            )
            .await?
            {
                db.execute("UPDATE job SET attempts = 0 WHERE id = $1", &[&job])
                    .await?;
            }
            if is_atomic {
                run(db, "COMMIT").await?;
            }
            for job in ids(db, &take, &[]).await? {
                report_handled(&process, job);
                let end = "WITH ended AS (DELETE FROM lease WHERE job = $1) DELETE FROM job WHERE id = $1";
                db.execute(end, &[&job]).await?;
            }
            sleep(&process, 20.0).await;
        }
    };
    let check = queue_with("CREATE TABLE lease (job int, until timestamptz)").workers(main);
    check.faults("crash").budget(15_000)
}

#[test]
fn a_crash_between_the_two_writes_of_a_reaper_loses_the_job() {
    reaping_queue(false)
        .run()
        .assert_fails("none: once; crash: NEVER after two faults")
        .assert_says("and during the recovery");
    reaping_queue(true)
        .run()
        .assert_passes("none: once; crash: twice")
        .assert_says("at 4 of 4 points");
}

/// The write that takes over an expired job begins its second and last attempt.
#[test]
fn a_queue_may_give_up_a_job_after_two_interrupted_attempts() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let first = claim(
            "attempts = 1, due = now() + interval '1 minute'",
            "attempts = 0",
            1,
        );
        let second = claim("attempts = attempts + 1", "attempts = 1 AND due < now()", 1);
        loop {
            for sql in [&first, &second] {
                for job in ids(db, sql, &[]).await? {
                    finish(&process, db, job).await?;
                }
            }
            sleep(&process, 60.0).await;
        }
    }
    let report = queue().workers(main).faults("crash").budget(15_000).run();
    report
        .assert_passes("none: once; crash: twice")
        .assert_says("a job is lost after two interrupted attempts");
}
