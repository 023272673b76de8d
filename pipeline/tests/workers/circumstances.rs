//! Workers that go wrong only in circumstances which every queue meets sooner or later: a batch, a short outage, a rare
//! periodic task, or a job that arrives after a fault. A row must not pass without them.

use rowlock_model::fault::FaultKind::{Kill, Outage};
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, Idle, Poller, claim, finish, ids, lease, queue, queue_with, report_handled, run, sleep,
};
use crate::recovery::exhaust_reserve;
use crate::witnesses::renewing_by_name;

/// Returns the check of a worker that claims up to `size` jobs for good, and forgets them after an error.
fn forgetting(size: u32) -> Check {
    let worker = Poller {
        idle: Idle::Sleep(30.0),
        ..Poller::new(claim("owner = 'worker'", "owner IS NULL", size))
    };
    worker.check()
}

/// A kill before the first deletion ends the worker, whose second job is not handled yet.
#[test]
fn a_kill_loses_the_rest_of_a_batch() {
    let report = forgetting(5).sweep(Kill).run();
    report.assert_fails("none: once; kill: NEVER");
}

#[test]
fn a_kill_loses_nothing_if_a_worker_holds_only_one_job() {
    let report = forgetting(1).sweep(Kill).run();
    report.assert_passes("none, kill: once");
}

/// If the reply to its claim is lost, the worker renews a job that it does not know. An outage of more than five
/// minutes lets that lease expire, and so rescues the job.
#[test]
fn a_short_outage_at_the_claim_loses_a_job_that_a_long_one_does_not() {
    let report = renewing_by_name(0.0).sweep(Outage).run();
    report.assert_fails("none: once; outage: NEVER");
}

/// A renewal is then the last change of the job before the end of its handler.
#[test]
fn a_short_outage_strikes_the_claim_even_if_a_heartbeat_follows_it() {
    let report = renewing_by_name(90.0).sweep(Outage).run();
    report.assert_fails("none: once; outage: NEVER");
}

/// Ten jobs take 590 s, and their lease lasts for 420 s. The budget does not cover the polls of the idle rival.
#[test]
fn a_full_batch_is_tested_although_it_exceeds_the_budget() {
    let worker = Poller {
        handler: (1, 59.0),
        idle: Idle::Sleep(2.0),
        ..Poller::new(lease("420 seconds", 10))
    };
    let report = worker.check().faults("none").budget(1_000).run();
    report.assert_fails("none: TWICE");
}

/// The worker is correct, but the budget ends as soon as it holds a full batch.
#[test]
fn the_row_without_a_fault_is_unknown_if_its_full_batch_does_not_finish() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            let jobs = ids(db, &lease("1 hour", 10), &[]).await?;
            if jobs.len() == 10 {
                exhaust_reserve();
            }
            for job in jobs {
                sleep(&process, 5.0).await;
                finish(&process, db, job).await?;
            }
            sleep(&process, 30.0).await;
        }
    }
    let check = queue().workers(main).faults("none").budget(5_000);
    check
        .run()
        .assert_inconclusive("the result is unknown for `none`")
        .assert_says("the budget did not suffice for a full batch of jobs");
}

/// Returns the check of a worker that needs 100 s for a full batch, whose lease lasts for `lease_seconds`. It releases
/// expired leases only every 25 minutes.
fn releasing_rarely(lease_seconds: u32) -> Check {
    const PERIOD_SECONDS: u64 = 1_500;
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let lease = format!("owner = 'worker', due = now() + interval '{lease_seconds} seconds'");
        let take = claim(&lease, "owner IS NULL", 5);
        let release = "UPDATE job SET owner = NULL WHERE owner IS NOT NULL AND due < now()";
        let mut last_release = process.monotonic_clock().as_secs();
        loop {
            let now = process.monotonic_clock().as_secs();
            if now >= last_release + PERIOD_SECONDS {
                run(db, release).await?;
                last_release = now;
            }
            for job in ids(db, &take, &[]).await? {
                sleep(&process, 20.0).await;
                finish(&process, db, job).await?;
            }
            sleep(&process, 10.0).await;
        }
    };
    queue().workers(main).faults("none").budget(3_000)
}

#[test]
fn a_rare_release_meets_a_batch_that_has_outlasted_its_lease() {
    releasing_rarely(60).run().assert_fails("none: TWICE");
}

#[test]
fn a_rare_release_repeats_no_job_of_a_batch_that_fits_its_lease() {
    releasing_rarely(110).run().assert_passes("none: once");
}

/// Returns the check of workers that send `beat` every 20 s. Every 25 minutes, each deletes the workers without a recent
/// heartbeat, and releases the jobs of unknown owners.
fn reaping_rarely(beat: &'static str) -> Check {
    const REGISTER: &str = "INSERT INTO worker VALUES ($1, now())";
    async fn keep_beating(process: &Process, beat: &str, name: &str) -> Outcome {
        let db = &mut Connection::open(process).await?;
        loop {
            sleep(process, 20.0).await;
            db.execute(beat, &[&name]).await?;
        }
    }
    async fn keep_reaping(process: &Process) -> Outcome {
        let db = &mut Connection::open(process).await?;
        loop {
            sleep(process, 1_501.0).await;
            run(
                db,
                "DELETE FROM worker WHERE seen < now() - interval '1 minute'",
            )
            .await?;
            run(
                db,
                "UPDATE job SET owner = NULL WHERE owner NOT IN (SELECT name FROM worker)",
            )
            .await?;
        }
    }
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let name = process.random().to_string();
        db.execute(REGISTER, &[&name]).await?;
        let beater = process.clone();
        let reaper = process.clone();
        let own = name.clone();
        process.spawn(async move { drop(keep_beating(&beater, beat, &own).await) });
        process.spawn(async move { drop(keep_reaping(&reaper).await) });
        let take = claim("owner = $1", "owner IS NULL", 10);
        loop {
            for job in ids(db, &take, &[&name]).await? {
                sleep(&process, 2.1).await;
                finish(&process, db, job).await?;
            }
            sleep(&process, 5.0).await;
        }
    };
    let setup = "CREATE TABLE worker (name text PRIMARY KEY, seen timestamptz)";
    queue_with(setup)
        .workers(main)
        .faults("delay")
        .budget(8_000)
}

#[test]
fn a_rare_reaper_meets_a_later_job_of_a_worker_that_was_taken_for_dead() {
    reaping_rarely("UPDATE worker SET seen = now() WHERE name = $1")
        .run()
        .assert_fails("none: once; delay: TWICE");
    reaping_rarely(
        "INSERT INTO worker VALUES ($1, now()) ON CONFLICT (name) DO UPDATE SET seen = now()",
    )
    .run()
    .assert_passes("none: once; delay: twice");
}

/// The worker deletes each job of its batch just before the handler. The release has its own task, so a rival finds a
/// released job only in its next poll.
#[test]
fn a_rare_release_meets_a_batch_whose_jobs_are_deleted_before_their_handlers() {
    async fn release(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            sleep(&process, 1_501.0).await;
            run(
                db,
                "UPDATE job SET owner = NULL WHERE owner IS NOT NULL AND due < now()",
            )
            .await?;
        }
    }
    async fn work(process: Process) -> Outcome {
        let _releasing = process.spawn(release(process.clone()));
        let db = &mut Connection::open(&process).await?;
        let take = claim(
            "owner = 'worker', due = now() + interval '40 seconds'",
            "owner IS NULL",
            5,
        );
        loop {
            for job in ids(db, &take, &[]).await? {
                db.execute(DELETE, &[&job]).await?;
                sleep(&process, 21.0).await;
                report_handled(&process, job);
            }
            sleep(&process, 10.0).await;
        }
    }
    let check = queue().workers(work).faults("none").budget(3_000);
    check.run().assert_fails("none: TWICE");
}

/// Handles all jobs every ten seconds, without a claim. That is correct only while no other worker does the same.
async fn schedule(process: &Process, db: &mut Connection) -> Outcome {
    loop {
        for job in ids(db, "SELECT id FROM job ORDER BY id LIMIT 1", &[]).await? {
            finish(process, db, job).await?;
        }
        sleep(process, 10.0).await;
    }
}

/// The leader connects again after an error, but does not take its lock again. Both workers then run for good.
#[test]
fn workers_race_for_a_later_job_once_a_kill_has_freed_the_lock_of_their_leader() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        run(db, "SELECT pg_advisory_lock(1)").await?;
        while schedule(&process, db).await.is_err() {
            *db = Connection::open(&process).await?;
        }
        Ok(())
    }
    let report = queue().workers(main).sweep(Kill).run();
    report.assert_fails("none: once; kill: TWICE");
}

/// The leader holds its lock on a connection that it never uses again, and so does not notice the end of that session.
#[test]
fn workers_race_for_a_later_job_once_a_kill_has_ended_an_idle_session_with_a_lock() {
    async fn main(process: Process) -> Outcome {
        let guard = &mut Connection::open(&process).await?;
        run(guard, "SELECT pg_advisory_lock(1)").await?;
        schedule(&process, &mut Connection::open(&process).await?).await
    }
    let report = queue().workers(main).sweep(Kill).run();
    report.assert_fails("none: once; kill: TWICE");
}

/// A job takes 90 s, so its lease of 60 s depends on the renewals. The task that sends them ends at its first error,
/// while the worker goes on taking jobs.
#[test]
fn a_later_job_is_repeated_once_a_kill_has_ended_the_renewals_of_its_worker() {
    const RENEWAL: &str = "due = now() + interval '60 seconds'";
    async fn renew(process: Process, name: u64) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let sql = format!("UPDATE job SET {RENEWAL} WHERE owner = $1");
        loop {
            sleep(&process, 25.0).await;
            db.execute(&sql, &[&name]).await?;
        }
    }
    async fn main(process: Process) -> Outcome {
        let name = process.random();
        process.spawn(renew(process.clone(), name));
        let db = &mut Connection::open(&process).await?;
        let take = claim(&format!("owner = $1, {RENEWAL}"), "due <= now()", 1);
        loop {
            for job in ids(db, &take, &[&name]).await? {
                sleep(&process, 90.0).await;
                finish(&process, db, job).await?;
            }
            sleep(&process, 20.0).await;
        }
    }
    let report = queue().workers(main).sweep(Kill).run();
    report.assert_fails("none: once; kill: TWICE");
}
