//! Workers that lose or repeat a job only if a fault strikes at one point, or in one way.

use std::time::Duration;

use rowlock_model::fault::FaultKind::{self, Crash, Delay, Drop, Outage};
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, Idle, Poller, connect_patiently, finish, ids, lease, queue, queue_with, report_handled,
    run, sleep,
};

#[test]
fn a_crash_loses_a_job_that_is_deleted_before_its_handler() {
    let take = "DELETE FROM job WHERE id = (SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED) \
                RETURNING id";
    let worker = Poller {
        acknowledgment: None,
        ..Poller::new(take)
    };
    let report = worker.check().faults("delay,crash").budget(5_000).run();
    report
        .assert_fails("none, delay: once; crash: NEVER")
        .assert_says("handled` was never reported")
        .assert_says_if_verbose("crashes in step")
        .assert_says_if_verbose("of series 3");
    assert!(report.text().lines().count() <= 40);
}

/// The budget suffices for only a few of the eleven points, so the sweep must begin at the last write
/// before the handler.
#[test]
fn a_short_sweep_finds_an_acknowledgment_that_precedes_the_handler() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("1 minute", 1), &[]).await? {
                for count in 1..=8 {
                    let note =
                        format!("UPDATE job SET attempts = 0{}", " + attempts".repeat(count));
                    db.execute(&(note + " WHERE id = $1"), &[&job]).await?;
                }
                db.execute(DELETE, &[&job]).await?;
                report_handled(&process, job);
            }
            sleep(&process, 20.0).await;
        }
    }
    let report = queue().workers(main).sweep(Crash).budget(600).run();
    report.assert_fails("none: once; crash: NEVER");
}

#[test]
fn a_job_that_a_crash_loses_does_not_stop_the_other_rows() {
    let check = Poller::new(lease("100 years", 1)).check();
    check
        .faults("delay,crash,kill")
        .run()
        .assert_fails("none, delay: once; crash: NEVER; kill: once")
        .assert_omits("--faults");
}

/// A single job is deleted after its handler, but a batch before its handlers.
#[test]
fn a_crash_strikes_a_statement_that_only_a_batch_sends() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            match ids(db, &lease("1 minute", 2), &[]).await?[..] {
                [first, second] => {
                    let delete = "DELETE FROM job WHERE id IN ($1, $2)";
                    db.execute(delete, &[&first, &second]).await?;
                    report_handled(&process, first);
                    report_handled(&process, second);
                }
                [job] => finish(&process, db, job).await?,
                _ => sleep(&process, 20.0).await,
            }
        }
    }
    let report = queue().workers(main).sweep(Crash).run();
    report.assert_fails("none: once; crash: NEVER");
}

/// No lease expires, so a pause repeats nothing. But the worker handles its job again if the reply to the
/// acknowledgment takes more than five seconds.
#[test]
fn a_slow_reply_repeats_a_job_that_no_pause_repeats() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("100 years", 1), &[]).await? {
                let limit = Duration::from_secs(5);
                while process
                    .timeout(limit, finish(&process, db, job))
                    .await
                    .is_none()
                {
                    *db = Connection::open(&process).await?;
                    if !run(db, "SELECT 1 FROM job").await? {
                        report_handled(&process, job);
                        break;
                    }
                }
            }
            sleep(&process, 20.0).await;
        }
    }
    let report = queue().workers(main).sweep(Delay).run();
    report.assert_passes("none: once; delay: twice");
}

/// Returns the check of a worker that guards each job with an advisory lock, and deletes the job in
/// another task. It looks for abandoned jobs only when it starts. If it `is_hasty`, it releases the lock
/// without waiting for the deletion, and does not retry a deletion that has failed.
fn unlocking(is_hasty: bool) -> Check {
    async fn delete(process: Process, job: i64, attempts: u32) -> Outcome {
        for _ in 0..attempts {
            let db = &mut Connection::open(&process).await?;
            if db.execute(DELETE, &[&job]).await.is_ok() {
                break;
            }
        }
        Ok(())
    }
    queue().workers(move |process| async move {
        let take = "UPDATE job SET attempts = 1 \
                    WHERE (attempts = 0 OR $1) AND pg_try_advisory_lock(id) RETURNING id";
        let db = &mut Connection::open(&process).await?;
        let mut is_starting = true;
        loop {
            for job in ids(db, take, &[&is_starting]).await? {
                report_handled(&process, job);
                let attempts = if is_hasty { 1 } else { 2 };
                let deletion = process.spawn(delete(process.clone(), job, attempts));
                let end = process.wait_until(|| deletion.has_ended());
                if is_hasty {
                    process.timeout(Duration::from_secs(5), end).await;
                } else {
                    end.await;
                }
            }
            run(db, "SELECT pg_advisory_unlock_all()").await?;
            is_starting = false;
            sleep(&process, 10.0).await;
        }
    })
}

fn assert_unlocking(is_hasty: bool, kind: FaultKind, table: &str) {
    unlocking(is_hasty).sweep(kind).run().assert_passes(table);
}

#[test]
fn a_starting_worker_repeats_a_job_whose_acknowledgment_is_slow() {
    assert_unlocking(true, Delay, "none: once; delay: twice");
}

#[test]
fn a_starting_worker_repeats_a_job_whose_acknowledgment_is_dropped() {
    assert_unlocking(true, Drop, "none: once; drop: twice");
}

#[test]
fn a_starting_worker_does_not_repeat_a_job_that_stays_locked_during_a_delay() {
    assert_unlocking(false, Delay, "none, delay: once");
}

#[test]
fn a_starting_worker_does_not_repeat_a_job_whose_acknowledgment_is_retried() {
    assert_unlocking(false, Drop, "none, drop: once");
}

/// A worker releases abandoned jobs only in its twentieth poll. Late timers would keep a worker that
/// starts near the end of a pause from polling that often.
#[test]
fn a_worker_that_starts_late_gets_the_time_for_its_maintenance() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        for poll in 1.. {
            if poll == 20 {
                let release =
                    "UPDATE job SET due = now() WHERE created < now() - interval '10 minutes'";
                run(db, release).await?;
            }
            for job in ids(db, &lease("100 years", 1), &[]).await? {
                finish(&process, db, job).await?;
            }
            sleep(&process, 1.0).await;
        }
        Ok(())
    }
    let report = queue().workers(main).sweep(Delay).run();
    report.assert_passes("none: once; delay: twice");
}

/// The worker holds its lock on one connection, and works on another. Only the loss of the first can
/// repeat a job.
#[test]
fn a_session_is_terminated_while_it_guards_a_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let guard = &mut Connection::open(&process).await?;
        loop {
            if run(guard, "SELECT 1 WHERE pg_try_advisory_lock(1)").await? {
                for job in ids(db, "SELECT id FROM job LIMIT 1", &[]).await? {
                    report_handled(&process, job);
                    sleep(&process, 900.0).await;
                    while db.execute(DELETE, &[&job]).await.is_err() {
                        *db = Connection::open(&process).await?;
                    }
                }
                run(guard, "SELECT pg_advisory_unlock(1)").await?;
            }
            sleep(&process, 600.0).await;
        }
    }
    let check = queue().workers(main).at_most_once("job * handled");
    let report = check.faults("kill").budget(5_000).run();
    report.assert_violates("at most once");
}

#[test]
fn faults_are_aimed_at_writes_behind_a_pooler() {
    let worker = Poller {
        idle: Idle::Sleep(600.0),
        ..Poller::new(lease("1 minute", 1))
    };
    let report = worker.check().with("pooler", 2).sweep(Drop).run();
    report
        .assert_passes("none: once; drop: twice")
        .assert_says("at 2 of 2 places");
}

/// The worker marks its job as done before the handler, and runs the handler even if that has failed.
#[test]
fn an_outage_keeps_a_write_before_the_handler_from_the_server() {
    async fn main(process: Process) -> Outcome {
        loop {
            let db = &mut connect_patiently(&process).await;
            while let Ok(jobs) = ids(db, &lease("1 minute", 1), &[]).await {
                for job in jobs {
                    let _ = run(db, "SELECT 1 FROM setting").await;
                    let _ = db.execute(DELETE, &[&job]).await;
                    report_handled(&process, job);
                }
                sleep(&process, 20.0).await;
            }
        }
    }
    let check = queue_with("CREATE TABLE setting (n int)").workers(main);
    let report = check.sweep(Outage).run();
    report.assert_passes("none: once; outage: twice");
}
