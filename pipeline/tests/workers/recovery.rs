//! Workers that may stop taking jobs after an outage or a lost connection, while another worker hides that.

use std::collections::BTreeMap;
use std::future::pending;

use rowlock_model::fault::FaultKind::{self, Drop, Kill, Outage};
use rowlock_model::work;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::{Connection, Error};

use crate::check::{Check, Outcome, Report};
use crate::poller::{
    DELETE, ENQUEUE_AND_NOTIFY, Idle, Poller, claim, connect_patiently, finish, ids,
    is_stopped_within, lease, queue, queue_with, run, sleep,
};

const STALLED: &str = "none: once; outage: violated: every worker keeps taking jobs";

/// The beginning of the note on a worker whose test alone has given no result.
const UNTESTED: &str = "it is unknown whether";

/// Handles the jobs that are due, each in three seconds, and then sleeps for 20 s.
async fn poll(process: &Process, db: &mut Connection) -> Outcome {
    while let Some(job) = ids(db, &lease("1 minute", 1), &[]).await?.pop() {
        sleep(process, 3.0).await;
        finish(process, db, job).await?;
    }
    sleep(process, 20.0).await;
    Ok(())
}

/// Polls until the connection is lost.
async fn poll_on(process: &Process, mut db: Connection) {
    while poll(process, &mut db).await.is_ok() {}
}

/// Connects to the database, and tries again without a pause during an outage.
async fn connect_at_once(process: &Process) -> Connection {
    loop {
        if let Ok(db) = Connection::open(process).await {
            return db;
        }
    }
}

/// A correct worker, which connects again whenever that is necessary.
async fn reconnecting(process: Process) -> Outcome {
    loop {
        poll_on(&process, connect_patiently(&process).await).await;
    }
}

/// Asserts that the sweep of outages passes completely, and leaves no doubt about any worker.
fn assert_survives_outages(check: Check) -> Report {
    let report = check.sweep(Outage).run();
    report
        .assert_passes("none: once; outage: twice")
        .assert_says("at 3 of 3 places")
        .assert_omits("faults at only")
        .assert_omits(UNTESTED);
    report
}

#[test]
fn a_worker_that_reconnects_passes() {
    assert_survives_outages(queue().workers(reconnecting))
        .assert_omits("your deployment must restart it")
        .assert_omits("note: worker-");
}

#[test]
fn a_pass_says_that_it_relies_on_the_restart_of_a_worker() {
    async fn main(process: Process) -> Outcome {
        let db = &mut connect_patiently(&process).await;
        loop {
            poll(&process, db).await?;
        }
    }
    assert_survives_outages(queue().workers(main))
        .assert_says("your deployment must restart it")
        .assert_omits("note: worker-");
}

/// The job is lost only if the outage takes the reply to its claim, and also ends the reaper of the other worker.
#[test]
fn a_restart_at_the_claim_loses_a_job_if_it_ends_all_reapers() {
    async fn reap(process: Process) -> Outcome {
        let db = &mut connect_patiently(&process).await;
        let release = "UPDATE job SET owner = NULL WHERE owner IS NOT NULL AND due < now()";
        while run(db, release).await.is_ok() {
            sleep(&process, 30.0).await;
        }
        Ok(())
    }
    async fn main(process: Process) -> Outcome {
        process.spawn(reap(process.clone()));
        let lease = "owner = 'worker', due = now() + interval '2 hours'";
        let take = claim(lease, "owner IS NULL", 1);
        loop {
            let db = &mut connect_patiently(&process).await;
            while let Ok(mut jobs) = ids(db, &take, &[]).await {
                match jobs.pop() {
                    Some(job) => drop(finish(&process, db, job).await),
                    None => sleep(&process, 20.0).await,
                }
            }
        }
    }
    let report = queue().workers(main).sweep(Outage).run();
    report.assert_fails("none: once; outage: NEVER");
}

#[test]
fn a_worker_may_reconnect_without_sleeping() {
    async fn main(process: Process) -> Outcome {
        loop {
            poll_on(&process, connect_at_once(&process).await).await;
        }
    }
    assert_survives_outages(queue().workers(main))
        .assert_omits("your deployment must restart it")
        .assert_omits("note: worker-");
}

/// Only the holder of a lock works. The other worker can take a job only once the holder has crashed.
#[test]
fn a_standby_is_not_stalled() {
    async fn main(process: Process) -> Outcome {
        loop {
            let mut db = connect_patiently(&process).await;
            if run(&mut db, "SELECT pg_advisory_lock(1)").await.is_ok() {
                poll_on(&process, db).await;
            }
        }
    }
    assert_survives_outages(queue().workers(main))
        .assert_omits("your deployment must restart it")
        .assert_omits("note: worker-");
}

/// Only the holder of a lease of 30 minutes works, and only short delays are allowed. The test of the
/// standby must skip that time, or it would take many steps.
#[test]
fn a_standby_may_wait_for_the_long_lease_of_a_leader() {
    async fn main(process: Process) -> Outcome {
        let name = process.random();
        let election = "UPDATE leader SET name = $1, until = now() + interval '30 minutes' \
                        WHERE name = $1 OR until < now() RETURNING 1";
        loop {
            let db = &mut connect_patiently(&process).await;
            while let Ok(elected) = ids(db, election, &[&name]).await {
                if elected.is_empty() {
                    sleep(&process, 1.0).await;
                } else if poll(&process, db).await.is_err() {
                    break;
                }
            }
        }
    }
    let leader = "CREATE TABLE leader AS SELECT '' AS name, timestamptz '2000-01-01' AS until";
    let check = queue_with(leader).workers(main).sweep(Outage);
    check
        .max_delay("10s")
        .run()
        .assert_passes("none: once; outage: twice")
        .assert_omits(UNTESTED)
        .assert_steps_at_most(3_300);
}

/// The workers need the scheduler, so it must keep running while one of them is tested alone. The
/// scheduler itself finishes no job, and cannot be tested in that way.
#[test]
fn a_worker_may_depend_on_a_scheduler() {
    async fn scheduler(process: Process) -> Outcome {
        loop {
            let db = &mut connect_patiently(&process).await;
            while run(db, "UPDATE job SET due = now() WHERE due IS NULL")
                .await
                .is_ok()
            {
                sleep(&process, 20.0).await;
            }
        }
    }
    queue()
        .with("enqueue", "INSERT INTO job (id, due) VALUES ({n}, NULL)")
        .workers(reconnecting)
        .process("scheduler", 1, scheduler)
        .sweep(Outage)
        .run()
        .assert_passes("none: once; outage: twice")
        .assert_omits(UNTESTED);
}

/// Only the first worker keeps polling, and the others take jobs only when they start. A restart thus
/// rescues the job that the second leaves waiting when it is alone, but the outage is not the cause.
#[test]
fn a_worker_that_needs_its_peer_even_without_a_fault_is_not_stalled() {
    async fn main(process: Process) -> Outcome {
        let db = &mut connect_patiently(&process).await;
        if ids(db, "SELECT nextval('starts')", &[]).await? == [1] {
            return reconnecting(process).await;
        }
        poll(&process, db).await?;
        loop {
            sleep(&process, 600.0).await;
        }
    }
    queue_with("CREATE SEQUENCE starts")
        .workers(main)
        .with("allow_no_contention", true)
        .sweep(Outage)
        .run()
        .assert_passes("none: once; outage: twice")
        .assert_says("fails when it runs alone, possibly for another reason");
}

/// Late timers would skip most attempts, so the worker would never reach its limit.
#[test]
fn a_worker_gives_up_after_a_hundred_quick_attempts() {
    async fn main(process: Process) -> Outcome {
        let mut refusals = 0;
        while refusals < 100 {
            if let Ok(db) = Connection::open(&process).await {
                refusals = 0;
                poll_on(&process, db).await;
            } else {
                refusals += 1;
                sleep(&process, 0.25).await;
            }
        }
        pending().await
    }
    queue()
        .workers(main)
        .sweep(Outage)
        .run()
        .assert_fails(STALLED)
        .assert_says("the database refuses a new connection")
        .assert_says("would match now, but has not run since")
        // The counterexample is shrunk to an outage for which a confirmation can wait.
        .assert_says_if_verbose("note: in this run the database is down for 115 s")
        // The other worker is made to crash only in order to test the stalled one.
        .assert_omits("crashed in step");
}

/// Returns the check of a worker that sleeps for a second this many times after it has lost its connection.
fn backing_off(sleeps: u32) -> Check {
    let check = queue().workers(move |process| async move {
        loop {
            poll_on(&process, connect_patiently(&process).await).await;
            for _ in 0..sleeps {
                sleep(&process, 1.0).await;
            }
        }
    });
    check.with("allow_no_contention", true).sweep(Drop)
}

#[test]
fn a_backoff_is_reported_only_if_it_outlasts_the_horizon_and_then_with_a_caveat() {
    backing_off(550)
        .run()
        .assert_passes("none: once; drop: twice");
    backing_off(5_000)
        .run()
        .assert_says("backs off in more sleeps than fit into that time");
}

/// After a long outage, the second worker only sends pings, until a further outage makes it exit. One of
/// the others has been silent for longer, and is tested first. It polls so rarely that Rowlock makes the
/// second worker crash meanwhile.
#[test]
fn the_crash_in_the_test_of_one_worker_does_not_cure_another() {
    async fn main(process: Process) -> Outcome {
        let mut db = connect_patiently(&process).await;
        let stalls = ids(&mut db, "SELECT nextval('starts')", &[]).await? == [2];
        poll_on(&process, db).await;
        loop {
            let db = &mut connect_patiently(&process).await;
            while stalls && process.monotonic_clock().as_secs() > 60 {
                run(db, "SELECT 1").await?;
                sleep(&process, 0.5).await;
            }
            while poll(&process, db).await.is_ok() {
                sleep(&process, 600.0).await;
            }
            if stalls {
                return Err(Error::Disconnected);
            }
        }
    }
    let check = queue_with("CREATE SEQUENCE starts").process("worker", 3, main);
    let report = check.sweep(Outage).run();
    report
        .assert_fails(STALLED)
        .assert_says_if_verbose("found in random run 4 of");
}

/// After an outage, the worker only listens, and a notification makes it exit. The job of its test alone
/// would thus revive it, but a job that arrives during the outage notifies nobody.
#[test]
fn a_job_that_arrives_during_an_outage_is_lost() {
    async fn main(process: Process) -> Outcome {
        let worker = Poller {
            idle: Idle::Listen(600.0),
            ..Poller::new(lease("1 minute", 1))
        };
        let error = worker.main(process.clone()).await;
        let db = &mut connect_at_once(&process).await;
        run(db, "LISTEN jobs").await?;
        process.wait_until(|| db.is_readable()).await;
        error
    }
    let check = queue().with("enqueue", ENQUEUE_AND_NOTIFY).workers(main);
    check
        .sweep(Outage)
        .run()
        .assert_fails("none: once; outage: NEVER")
        .assert_says_if_verbose("note: in this run the database is down for 5 s");
}

/// The handler waits, writes a record and reports its job. If that write fails, the worker stalls, unless
/// the outage is long enough to make it exit.
#[test]
fn a_brief_outage_strikes_in_a_wait_before_the_last_write_of_a_handler() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("1 minute", 1), &[]).await? {
                sleep(&process, 3.0).await;
                if run(db, "UPDATE total SET n = n + 1").await.is_err() {
                    sleep(&process, 10.0).await;
                    let db = &mut Connection::open(&process).await?;
                    if run(db, "SELECT n FROM total WHERE n < 0").await.is_ok() {
                        return pending().await;
                    }
                }
                finish(&process, db, job).await?;
            }
            sleep(&process, 20.0).await;
        }
    }
    let check = queue_with("CREATE TABLE total AS SELECT 0 AS n").workers(main);
    check.sweep(Outage).run().assert_fails(STALLED);
}

/// Returns the check of a polling worker that repeats its `LISTEN` this many seconds after it has
/// reconnected, or never.
fn listening_again(delay_seconds: Option<u64>) -> Check {
    queue().workers(move |process| async move {
        let mut listens_at = Some(0);
        loop {
            let db = &mut connect_patiently(&process).await;
            let connected_at = process.monotonic_clock().as_secs();
            loop {
                let age = process.monotonic_clock().as_secs() - connected_at;
                let is_due = listens_at.take_if(|due| *due <= age).is_some();
                if (is_due && run(db, "LISTEN jobs").await.is_err())
                    || poll(&process, db).await.is_err()
                {
                    break;
                }
            }
            listens_at = delay_seconds;
        }
    })
}

#[test]
fn a_note_names_a_worker_that_no_longer_listens() {
    let report = assert_survives_outages(listening_again(None));
    report
        .assert_says("no longer listens on `jobs`")
        .assert_omits("your deployment must restart it");
    assert_eq!(report.text().matches("note: worker-").count(), 1);
}

/// Timers may hardly be late, so two hours of polls would take many steps.
#[test]
fn the_wait_for_a_listener_is_cut_short_if_it_is_costly() {
    let check = listening_again(None).sweep(Drop).max_delay("1s");
    check
        .run()
        .assert_passes("none: once; drop: twice")
        .assert_says("no longer listens on `jobs`")
        .assert_steps_at_most(2_100);
}

#[test]
fn a_worker_may_listen_again_after_some_minutes() {
    assert_survives_outages(listening_again(Some(600))).assert_omits("no longer listens");
}

/// The handler reads on a connection of its own, which it never opens again. It discards a job after ten
/// failures, so a restart cannot rescue that job.
fn assert_broken_handler_does_not_pass(kind: FaultKind) {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let application = &mut Connection::open(&process).await?;
        let mut failures = BTreeMap::<i64, u32>::new();
        loop {
            run(db, "BEGIN").await?;
            for job in ids(db, "SELECT id FROM job LIMIT 1 FOR UPDATE SKIP LOCKED", &[]).await? {
                if run(application, "SELECT count(*) FROM job").await.is_ok() {
                    finish(&process, db, job).await?;
                    continue;
                }
                *failures.entry(job).or_default() += 1;
                if failures[&job] == 10 {
                    db.execute(DELETE, &[&job]).await?;
                }
            }
            run(db, "COMMIT").await?;
            sleep(&process, 20.0).await;
        }
    }
    let report = queue().workers(main).sweep(kind).run();
    report.assert_inconclusive("a job was lost when one worker ran alone");
}

#[test]
fn a_handler_that_keeps_a_dropped_connection_does_not_pass() {
    assert_broken_handler_does_not_pass(Drop);
}

#[test]
fn a_handler_that_keeps_a_terminated_session_does_not_pass() {
    assert_broken_handler_does_not_pass(Kill);
}

/// Uses up the budget, so that a test can choose the moment at which that happens.
pub(crate) fn exhaust_budget() {
    work::draw_on_reserve(false);
    work::charge(100_000);
}

/// Like [`exhaust_budget`], and also uses up the reserve.
pub(crate) fn exhaust_reserve() {
    work::draw_on_reserve(true);
    work::charge((u64::MAX / 2).saturating_sub(work::reserve_spent()));
    exhaust_budget();
}

/// Checks workers of which only the holder of a lock works. The budget ends when a worker sees a job that
/// has waited for a minute, and it is the leader or not as `ends_as_leader` says. A job waits that long
/// only in the test of the standby after the other worker's shutdown.
fn assert_standby_is_untested(ends_as_leader: bool) {
    let main = move |process: Process| async move {
        process.catch_sigterm();
        let db = &mut Connection::open(&process).await?;
        let waiting = "SELECT 1 FROM job WHERE attempts = 0 AND created \
                       BETWEEN now() - interval '30 minutes' AND now() - interval '1 minute'";
        loop {
            let is_leader = run(db, "SELECT 1 WHERE pg_try_advisory_lock(1)").await?;
            if run(db, waiting).await? && is_leader == ends_as_leader {
                exhaust_budget();
            }
            if is_leader {
                for job in ids(db, "UPDATE job SET attempts = 1 RETURNING id", &[]).await? {
                    finish(&process, db, job).await?;
                }
            }
            if is_stopped_within(&process, 20.0).await {
                return Ok(());
            }
        }
    };
    queue()
        .workers(main)
        .faults("shutdown")
        .budget(10_000)
        .run()
        // The series without a fault comes later, and has no steps.
        .assert_inconclusive("nothing was violated, but the result is unknown for `none`")
        .assert_says("shutdown once")
        .assert_says("takes jobs again, because the budget has run out");
}

#[test]
fn the_budget_ends_while_a_standby_waits_for_its_paused_leader() {
    assert_standby_is_untested(false);
}

#[test]
fn the_budget_ends_while_a_standby_takes_over() {
    assert_standby_is_untested(true);
}

/// The second worker stalls in an outage. The budget ends when Rowlock restarts it.
#[test]
fn the_budget_ends_after_a_worker_has_left_its_job_waiting() {
    async fn main(process: Process) -> Outcome {
        let mut db = connect_patiently(&process).await;
        match ids(&mut db, "SELECT nextval('starts')", &[]).await?[0] {
            1 => return reconnecting(process).await,
            2 => poll_on(&process, db).await,
            _ => {
                exhaust_budget();
                poll_on(&process, db).await;
            }
        }
        pending().await
    }
    queue_with("CREATE SEQUENCE starts")
        .workers(main)
        .faults("outage")
        .budget(8_000)
        .run()
        .assert_inconclusive("a job may have been lost");
}

#[test]
fn the_budget_ends_before_the_workers_are_tested_alone() {
    async fn main(process: Process) -> Outcome {
        poll_on(&process, connect_patiently(&process).await).await;
        let db = &mut connect_patiently(&process).await;
        while run(db, "SELECT 1 FROM job").await? {
            for job in ids(db, &lease("1 minute", 1), &[]).await? {
                finish(&process, db, job).await?;
            }
        }
        sleep(&process, 1.0).await;
        exhaust_budget();
        pending().await
    }
    queue()
        .workers(main)
        .faults("outage")
        .budget(8_000)
        .run()
        .assert_inconclusive("no run had an outage")
        .assert_says("takes jobs again, because the budget has run out");
}
