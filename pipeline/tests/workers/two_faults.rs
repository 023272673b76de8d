//! Workers whose recovery from one fault can meet a crash.

use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::Check;
use crate::poller::{claim, finish, ids, queue, queue_with, report_handled, run, sleep};

/// Returns the check of workers whose leases are in a table of their own. The reaper deletes an expired lease,
/// which does not change the job, and then releases the job. If it `is_atomic`, both are one transaction.
/// Each poll begins with the statements of `maintenance`, and ends with a sleep of `seconds`.
fn reaping_queue(
    is_atomic: bool,
    lease: &'static str,
    maintenance: &'static [&'static str],
    seconds: f64,
) -> Check {
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let take = format!(
            "WITH taken AS ({}) INSERT INTO lease SELECT id, now() + interval '{lease}' FROM taken RETURNING job",
            claim("attempts = 1", "attempts = 0", 1)
        );
        loop {
            for sql in maintenance {
                run(db, sql).await?;
            }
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
            sleep(&process, seconds).await;
        }
    };
    let check = queue_with("CREATE TABLE lease (job int, until timestamptz)").workers(main);
    check.faults("crash").budget(15_000)
}

#[test]
fn a_crash_between_the_two_writes_of_a_reaper_loses_the_job() {
    reaping_queue(false, "1 minute", &[], 20.0)
        .run()
        .assert_fails("none: once; crash: NEVER after two faults")
        .assert_says_if_verbose("and during the recovery");
    reaping_queue(true, "1 minute", &[], 20.0)
        .run()
        .assert_passes("none: once; crash: twice")
        .assert_says("at 4 of 4 places");
}

/// Each poll leaves an expired lease without a job, so the reaper's first write also occurs without a fault.
#[test]
fn a_crash_follows_the_first_write_of_a_recovery_even_if_that_is_routine() {
    const STRAY: &str = "INSERT INTO lease VALUES (0, now() + interval '1 second')";
    reaping_queue(false, "1 minute", &[STRAY], 20.0)
        .run()
        .assert_fails("none: once; crash: NEVER after two faults");
}

/// This budget does not even cover the row without a fault.
#[test]
fn a_recovery_meets_a_crash_even_if_the_budget_is_spent() {
    reaping_queue(false, "1 minute", &[], 1.0)
        .budget(2_500)
        .run()
        .assert_fails("none: unknown; crash: NEVER after two faults");
}

#[test]
fn a_recovery_from_two_faults_that_the_reserve_cannot_follow_leaves_the_row_unknown() {
    const RESCUE: &str = "UPDATE job SET attempts = 0 WHERE attempts = 1 \
        AND created < now() - interval '20 hours' AND id NOT IN (SELECT job FROM lease)";
    reaping_queue(false, "1 minute", &[RESCUE], 1.0)
        .run()
        .assert_inconclusive("a job that had met two faults was handled after more than");
}

/// The workers poll every 20 s, so only with late timers do they find a lease that has expired 25 s ago.
#[test]
fn a_place_that_only_late_timers_reach_is_not_counted_as_tested() {
    const EXTENSION: &str = "WITH late AS (UPDATE job SET owner = 'late' WHERE owner IS NULL AND id IN \
        (SELECT job FROM lease WHERE until < now() - interval '25 seconds') RETURNING id) \
        UPDATE lease SET until = now() + interval '2 hours' WHERE job IN (SELECT id FROM late)";
    reaping_queue(true, "2 hours", &[EXTENSION], 20.0)
        .budget(30_000)
        .run()
        .assert_passes("none: once; crash: twice")
        .assert_says("at 4 of 5 places")
        .assert_says("faults at only 4 of 5 places");
}

/// Returns the check of workers that take over an expired job only once. If they `release` it in a second write,
/// its attempts are unlimited. Otherwise the takeover begins the second and last attempt.
fn taking_over_once(release: bool) -> Check {
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let first = claim(
            "attempts = 1, due = now() + interval '1 minute'",
            "attempts = 0",
            1,
        );
        let second = claim("attempts = attempts + 1", "attempts = 1 AND due < now()", 1);
        loop {
            for job in ids(db, &first, &[]).await? {
                finish(&process, db, job).await?;
            }
            for job in ids(db, &second, &[]).await? {
                if release {
                    db.execute("UPDATE job SET attempts = 0 WHERE id = $1", &[&job])
                        .await?;
                } else {
                    finish(&process, db, job).await?;
                }
            }
            sleep(&process, 60.0).await;
        }
    };
    queue().workers(main).faults("crash").budget(15_000)
}

#[test]
fn a_queue_may_give_up_a_job_after_two_interrupted_attempts() {
    taking_over_once(false)
        .run()
        .assert_passes("none: once; crash: twice")
        .assert_says("a job is lost after two interrupted attempts");
}

#[test]
fn a_replay_of_two_faults_fails_unless_a_new_limit_on_attempts_explains_its_loss() {
    let directory = tempfile::tempdir().unwrap();
    taking_over_once(true)
        .saving_order(directory.path())
        .run()
        .assert_fails("none: once; crash: NEVER after two faults");
    let file = directory.path().read_dir().unwrap().next().unwrap();
    let path = file.unwrap().path();
    let replay = |release| taking_over_once(release).replaying(&path).run();
    replay(true).assert_violates("no job is lost");
    replay(false).assert_inconclusive("lost after two interrupted attempts");
}
