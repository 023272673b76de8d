//! The budget goes first to the faults that a job can meet, and a row without those is not a pass.

use rowlock_model::fault::FaultKind::{Delay, Shutdown};
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{
    Poller, connect_patiently, finish, ids, is_stopped_within, lease, queue, queue_with,
    report_handled, run, sleep,
};

/// Sends these statements once a second, on a connection of its own. Ends the program after an error.
fn spawn_chores(process: &Process, statements: &'static [&'static str]) {
    let process = process.clone();
    process.clone().spawn(async move {
        let chores = async {
            let db = &mut Connection::open(&process).await?;
            loop {
                for sql in statements {
                    run(db, sql).await?;
                }
                sleep(&process, 1.0).await;
            }
        };
        let _: Outcome = chores.await;
        process.exit(rowlock_program::Exit::Status(1));
    });
}

/// Returns the check of a correct worker with `tasks` further tasks that each send these statements.
fn with_chores(check: Check, tasks: usize, statements: &'static [&'static str]) -> Check {
    check.workers(move |process| {
        for _ in 0..tasks {
            spawn_chores(&process, statements);
        }
        Poller::new(lease("30 seconds", 1)).main(process)
    })
}

/// Returns the check of a correct worker whose idle rounds take about 300 steps.
fn large_worker() -> Check {
    with_chores(queue(), 6, &["SELECT 1"; 20])
}

#[test]
fn a_row_that_lacks_a_core_point_does_not_pass() {
    let report = large_worker().faults("crash").budget(13_000).run();
    report
        .assert_inconclusive("the result is unknown for")
        .assert_says("a crash was not fully tried at the acknowledgment");
}

#[test]
fn a_check_without_a_budget_goes_on_until_every_row_has_its_core_points() {
    let report = large_worker().faults("delay,crash,drop,kill").run();
    report.assert_passes("none: once; delay, crash, drop, kill: twice");
    assert!(report.steps() > 40_000);
}

/// The heartbeats come between the claim and the handler, and each has its own points.
#[test]
fn the_core_points_of_all_rows_precede_the_maintenance() {
    const BEATS: [&str; 4] = [
        "UPDATE beat SET a = a + 1",
        "UPDATE beat SET b = b + 1",
        "UPDATE beat SET c = c + 1",
        "UPDATE beat SET d = d + 1",
    ];
    let setup =
        "CREATE TABLE beat (a int, b int, c int, d int); INSERT INTO beat VALUES (0, 0, 0, 0)";
    let check = queue_with(setup).workers(|process| {
        spawn_chores(&process, &BEATS);
        let mut worker = Poller::new(lease("30 seconds", 1));
        worker.handler = (1, 2.0);
        worker.main(process)
    });
    let report = check.faults("crash,drop,kill").budget(12_000).run();
    report
        .assert_passes("none: once; crash, drop, kill: twice")
        .assert_says("faults at only");
}

/// A second thread runs series before it knows how many steps the earlier ones leave, and whether one of them finds
/// a violation. Of these checks, the first runs out of steps, and the second loses jobs in several rows.
#[test]
fn the_report_does_not_depend_on_the_number_of_threads() {
    const CLAIM_AND_DELETE: &str = "DELETE FROM job WHERE id = (SELECT id FROM job ORDER BY id LIMIT 1 \
        FOR UPDATE SKIP LOCKED) RETURNING id";
    let correct = || with_chores(queue(), 0, &[]).budget(5_000);
    let lossy = || queue().workers(|process| Poller::new(CLAIM_AND_DELETE).main(process));
    let checks: [&dyn Fn() -> Check; 2] = [&correct, &lossy];
    for check in checks {
        let [one, two] = [check(), check().on_two_threads()].map(Check::run);
        assert_eq!(one.text(), two.text());
    }
}

/// Each round would otherwise advance the clock by five seconds, so that a pause takes 720 of them.
#[test]
fn a_timeout_that_is_always_pending_does_not_cut_every_jump_of_the_clock() {
    let chores = &["SET idle_session_timeout = '5s'"];
    let check = queue().workers(move |process| {
        let own = process.clone();
        process.spawn(async move {
            loop {
                if let Ok(db) = &mut Connection::open(&own).await {
                    while run(db, chores[0]).await.is_ok() {
                        sleep(&own, 1.0).await;
                    }
                }
            }
        });
        Poller::new(lease("30 seconds", 1)).main(process)
    });
    let report = check.sweep(Delay).run();
    report
        .assert_passes("none: once; delay: twice")
        .assert_steps_at_most(5_000);
}

/// After a lost connection, the worker reports its progress forever, and never takes a job again.
#[test]
fn an_endless_episode_ends_only_its_own_point() {
    async fn main(process: Process) -> Outcome {
        let _ = Poller::new(lease("1000 days", 1))
            .main(process.clone())
            .await;
        for attempt in 0..u32::MAX {
            process.report(format!("attempt {attempt}"));
            sleep(&process, 1.0).await;
        }
        Ok(())
    }
    let check = queue().workers(main).faults("delay,drop").max_depth(500);
    check
        .run()
        .assert_inconclusive("the result is unknown for `drop`")
        .assert_says("delay once")
        .assert_says("a run had not ended");
}

/// Each new event counts as progress, so the timers stay on time, and a pause of an hour takes 3,600 rounds.
#[test]
fn a_costly_episode_leaves_steps_for_the_other_rows() {
    let check = queue().workers(|process| {
        let own = process.clone();
        process.spawn(async move {
            for tick in 0..u32::MAX {
                own.report(format!("tick {tick} of {}", own.random()));
                sleep(&own, 1.0).await;
            }
        });
        Poller::new(lease("30 seconds", 1)).main(process)
    });
    let check = check
        .faults("delay,crash")
        .budget(30_000)
        .max_depth(100_000);
    check
        .run()
        .assert_inconclusive("the result is unknown for `delay`")
        .assert_says("crash twice")
        .assert_says("a run had not ended");
}

/// Confirms an order, which adds a row to an outbox, and relays the outbox. A relay with a cursor skips a row
/// whose transaction commits after that of a later row. The workers take turns with their polls, which are
/// `offset_seconds` apart. If that is zero, they poll together once a second.
fn outbox(has_cursor: bool, offset_seconds: f64) -> Check {
    const CONFIRM: &str = "WITH next AS (UPDATE job SET attempts = 1 WHERE id = (SELECT id FROM job \
        WHERE attempts = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id) \
        INSERT INTO outbox (job) SELECT id FROM next";
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let position = ids(db, "SELECT nextval('starts')", &[]).await?[0];
        sleep(&process, position as f64 * offset_seconds).await;
        loop {
            run(db, "BEGIN").await?;
            run(db, CONFIRM).await?;
            run(db, "COMMIT").await?;
            run(db, "BEGIN").await?;
            let mut last = ids(db, "SELECT last FROM relay FOR UPDATE", &[]).await?[0];
            last *= i64::from(has_cursor);
            let new = "SELECT id, job FROM outbox WHERE id > $1 ORDER BY id";
            for row in db.execute(new, &[&last]).await?.rows {
                let id: i64 = row.get(0);
                report_handled(&process, row.get(1));
                let sql = if has_cursor {
                    "UPDATE relay SET last = $1"
                } else {
                    "DELETE FROM outbox WHERE id = $1"
                };
                db.execute(sql, &[&id]).await?;
            }
            run(db, "COMMIT").await?;
            sleep(&process, (2.0 * offset_seconds).max(1.0)).await;
        }
    };
    let setup = "CREATE TABLE outbox (id serial, job int); CREATE TABLE relay (last int); \
                 INSERT INTO relay VALUES (0); CREATE SEQUENCE starts";
    // The smallest budget leaves no steps for random orders.
    queue_with(setup).workers(main).first_series().budget(1)
}

#[test]
fn a_job_that_overtakes_another_is_found_without_luck() {
    outbox(true, 0.0).run().assert_fails("none: NEVER");
    outbox(false, 0.0).run().assert_passes("none: once");
}

#[test]
fn a_job_overtakes_another_although_the_polls_of_the_workers_are_apart() {
    const UNTESTED: &str = "could not let one job overtake another";
    // The workers poll together only once their timers have drifted by five seconds.
    outbox(true, 5.0).run().assert_fails("none: NEVER");
    let correct = || outbox(false, 5.0).with("allow_no_contention", true);
    correct()
        .run()
        .assert_passes("none: once")
        .assert_omits(UNTESTED);
    correct()
        .max_delay("1s")
        .run()
        .assert_passes("none: once")
        .assert_says(UNTESTED);
}

/// After the shutdown, the other worker takes the second job. Its handler would outlast the lease if its
/// timer were as late as those of idle workers. The errors of another task do not mean that it has given up the job.
#[test]
fn time_does_not_hurry_while_a_worker_handles_a_job() {
    async fn main(process: Process) -> Outcome {
        process.catch_sigterm();
        spawn_chores(
            &process,
            &["SELECT 1", "SELECT 2", "SELECT 3", "SELECT 4", "SELECT 5"],
        );
        spawn_chores(
            &process,
            &["SELECT 6", "SELECT 7", "SELECT 8", "SELECT 9", "SELECT 10"],
        );
        let own = process.clone();
        process.spawn(async move {
            let db = &mut connect_patiently(&own).await;
            while run(db, "SELECT 1 / 0").await.is_err() {
                sleep(&own, 1.0).await;
            }
        });
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("30 seconds", 1), &[]).await? {
                sleep(&process, 18.0).await;
                finish(&process, db, job).await?;
            }
            if is_stopped_within(&process, 1.0).await {
                return Ok(());
            }
        }
    }
    let report = queue().workers(main).sweep(Shutdown).run();
    report.assert_passes("none, shutdown: once");
}
