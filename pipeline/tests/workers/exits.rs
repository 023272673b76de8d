//! Exits of workers, which are either reactions to a fault or failures.

use std::time::Duration;

use rowlock_model::fault::FaultKind::{Delay, Drop};
use rowlock_scripted::Process;
use rowlock_scripted::postgres::{Connection, Error};

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, claim, finish, ids, lease, queue, queue_with, report_handled, run, sleep,
};

/// The slow statement lasts longer than a tick, so it could have caused a timeout. The worker exits after a job whose
/// attempt has the number `attempt`, which is 2 only after a fault.
#[test]
fn a_slow_statement_that_no_fault_has_caused_does_not_excuse_an_exit() {
    async fn main(process: Process, attempt: i64) -> Outcome {
        let ticker = process.clone();
        process.spawn(async move {
            loop {
                sleep(&ticker, 5.0).await;
            }
        });
        let db = &mut Connection::open(&process).await?;
        run(db, "SELECT pg_sleep(6)").await?;
        let assignments = "due = now() + interval '5 minutes', attempts = attempts + 1";
        loop {
            if let Some(job) = ids(db, &claim(assignments, "due <= now()", 1), &[])
                .await?
                .pop()
            {
                let attempts = ids(db, "SELECT attempts FROM job WHERE id = $1", &[&job]).await?;
                finish(&process, db, job).await?;
                if attempts == [attempt] {
                    return Err(Error::Io);
                }
            }
            sleep(&process, 5.0).await;
        }
    }
    for (attempt, row) in [(1, "none"), (2, "crash")] {
        let check = queue().workers(move |process| main(process, attempt));
        let report = check.faults(row).budget(4_000).run();
        report
            .assert_inconclusive(&format!("the result is unknown for `{row}`"))
            .assert_says("exited with an error after a slow statement");
    }
}

/// The worker notes a slow claim, and exits once its health check has seen that. It handles another job before then.
#[test]
fn an_exit_long_after_a_timeout_is_no_failure() {
    async fn main(process: Process) -> Outcome {
        let ticker = process.clone();
        process.spawn(async move {
            loop {
                sleep(&ticker, 10.0).await;
            }
        });
        let db = &mut Connection::open(&process).await?;
        let mut has_timed_out = false;
        let mut has_idled = false;
        loop {
            let start = process.monotonic_clock();
            let job = ids(db, &lease("30 seconds", 1), &[]).await?.pop();
            has_timed_out |= process.monotonic_clock() - start > Duration::from_secs(20);
            if let Some(job) = job {
                finish(&process, db, job).await?;
                if has_idled {
                    return Err(Error::Io);
                }
            } else {
                has_idled = has_timed_out;
                sleep(&process, 5.0).await;
            }
        }
    }
    let report = queue().workers(main).faults("delay").budget(8_000).run();
    report
        .assert_passes("none: once; delay: twice")
        .assert_says("a worker exited, so your deployment must restart it");
}

/// The worker exits because of a slow claim, but first ignores the error of a statement in its shutdown.
#[test]
fn an_exit_after_a_timeout_and_an_ignored_error_is_not_blamed_on_the_worker() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let claim = lease("30 seconds", 1);
        let limit = Duration::from_secs(10);
        while let Some(jobs) = process.timeout(limit, ids(db, &claim, &[])).await {
            for job in jobs? {
                finish(&process, db, job).await?;
            }
            sleep(&process, 5.0).await;
        }
        let db = &mut Connection::open(&process).await?;
        run(db, "INSERT INTO stop VALUES (1)").await.unwrap_err();
        Err(Error::Io)
    }
    let check = queue_with("CREATE TABLE stop (id int PRIMARY KEY); INSERT INTO stop VALUES (1)");
    let report = check.workers(main).faults("delay").budget(4_000).run();
    report
        .assert_inconclusive("the result is unknown for `delay`")
        .assert_says("after a slow statement and an error of the database");
}

/// A slow statement precedes every poll, so each exit could be due to a timeout.
#[test]
fn an_exit_without_a_fault_does_not_pass_although_every_poll_is_slow() {
    async fn wait_on_server(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            run(db, "SELECT pg_sleep(60)").await?;
        }
    }
    async fn main(process: Process) -> Outcome {
        process.spawn(wait_on_server(process.clone()));
        let db = &mut Connection::open(&process).await?;
        loop {
            let jobs = ids(db, &lease("5 minutes", 1), &[]).await?;
            for job in &jobs {
                finish(&process, db, *job).await?;
            }
            sleep(&process, 5.0).await;
            if jobs.contains(&2) {
                return Err(Error::Io);
            }
        }
    }
    let report = queue().workers(main).faults("none").budget(4_000).run();
    report
        .assert_inconclusive("the result is unknown for `none`")
        .assert_says("exited with an error after a slow statement");
}

/// Returns the check of a worker that gives up after a timeout or an error. It then sends heartbeats for five minutes
/// before it exits.
fn shutting_down_slowly() -> Check {
    async fn work(process: &Process) -> Outcome {
        let limit = Duration::from_secs(10);
        let db = &mut Connection::open(process).await?;
        let claim = lease("30 seconds", 1);
        loop {
            let jobs = process.timeout(limit, ids(db, &claim, &[])).await;
            for job in jobs.ok_or(Error::Io)?? {
                report_handled(process, job);
                let result = process.timeout(limit, db.execute(DELETE, &[&job])).await;
                result.ok_or(Error::Io)??;
            }
            sleep(process, 5.0).await;
        }
    }
    let check = queue_with("CREATE TABLE heartbeat AS SELECT now() AS at");
    check.workers(|process| async move {
        let result = work(&process).await;
        let db = &mut Connection::open(&process).await?;
        for _ in 0..5 {
            sleep(&process, 60.0).await;
            run(db, "UPDATE heartbeat SET at = now()").await?;
        }
        result
    })
}

#[test]
fn a_slow_shutdown_after_a_timeout_is_no_failure() {
    let report = shutting_down_slowly().max_delay("1min").sweep(Delay).run();
    report
        .assert_passes("none: once; delay: twice")
        .assert_says("a worker exited, so your deployment must restart it");
}

#[test]
fn a_slow_shutdown_after_a_lost_connection_is_no_failure() {
    let report = shutting_down_slowly().sweep(Drop).run();
    report
        .assert_passes("none: once; drop: twice")
        .assert_says("a worker exited, so your deployment must restart it");
}
