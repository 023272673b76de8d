//! A skipped day has only about sixty polls. A lost job therefore needs further evidence, and so does the result
//! `once` for a job that nothing has acknowledged.

use rowlock_model::fault::FaultKind::Crash;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, Idle, Poller, claim, finish, ids, lease, queue, queue_with, report_handled, run, sleep,
};

const ASSUMPTION: &str = "Rowlock assumes that a task that counts polls runs within";

/// The steps of two workers that poll once a second for an hour. Each poll has a timer and a reply.
const HORIZON_STEPS: u64 = 2 * 3_600 * 2;

/// Returns the check of one worker that polls four times a second, and releases all jobs after every 2,000
/// polls. It deletes a handled job only if it `acknowledges`.
fn counting(acknowledges: bool) -> Check {
    async fn main(process: Process, acknowledges: bool) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for _ in 0..2_000 {
                for job in ids(db, &lease("100 years", 1), &[]).await? {
                    report_handled(&process, job);
                    if acknowledges {
                        db.execute(DELETE, &[&job]).await?;
                    }
                }
                sleep(&process, 0.25).await;
            }
            run(db, "UPDATE job SET due = now()").await?;
        }
    }
    queue().process("worker", 1, move |process| main(process, acknowledges))
}

/// Returns a worker that never takes a job again, and sleeps for `seconds` between its polls.
fn abandoning(seconds: f64) -> Poller {
    Poller {
        idle: Idle::Sleep(seconds),
        ..Poller::new(lease("100 years", 1))
    }
}

/// The horizon takes more steps than an episode may have otherwise. After a crash in the handler, the release
/// is the first write to the job, and must not pass for its acknowledgment.
#[test]
fn maintenance_that_counts_its_polls_recovers_and_repeats_a_job() {
    let report = counting(true).faults("crash").max_depth(4_000).run();
    report.assert_passes("none: once; crash: twice");
}

/// The workers first write their statistics after twenty minutes, which is of no concern to the lost job.
#[test]
fn a_periodic_write_does_not_extend_the_counterexample_of_a_lost_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for _ in 0..1_200 {
                for job in ids(db, &lease("100 years", 1), &[]).await? {
                    finish(&process, db, job).await?;
                }
                sleep(&process, 1.0).await;
            }
            run(db, "UPDATE statistics SET rounds = rounds + 1").await?;
        }
    }
    let check = queue_with("CREATE TABLE statistics AS SELECT 0 AS rounds");
    let report = check.workers(main).sweep(Crash).run();
    report.assert_fails("none: once; crash: NEVER");
    let lines = report.verbose_text().lines().count();
    assert!(lines < 300, "the report has {lines} lines");
}

/// The horizon of these workers takes 180,000 steps.
fn busily_abandoning(budget: u32) -> Check {
    abandoning(0.08).check().faults("crash").budget(budget)
}

#[test]
fn a_loss_that_the_budget_leaves_undecided_has_a_story_and_names_a_budget() {
    busily_abandoning(4_000)
        .run()
        .assert_inconclusive("a job may have been lost")
        .assert_says("crash unknown")
        .assert_says(
            "while timers were late, but the budget sufficed to follow every poll only for",
        )
        .assert_says("FAULT: crashes")
        .assert_says("--budget 20000");
}

#[test]
#[ignore = "long"]
fn the_budget_that_an_undecided_loss_names_decides_it() {
    busily_abandoning(20_000)
        .run()
        .assert_fails("none: once; crash: NEVER")
        .assert_says("the job was still not handled after 24 simulated hours")
        .assert_says(ASSUMPTION);
}

#[test]
fn the_reserve_pays_for_the_horizon_of_a_check_without_a_table() {
    let check = abandoning(1.0).check().at_least_once().faults("crash");
    let report = check.budget(10_000).run();
    report
        .assert_says("violated: at least once")
        .assert_says("the job was still not finished after")
        .assert_says(ASSUMPTION);
    assert!(report.reserve_steps > HORIZON_STEPS);
}

/// The workers exit after each of these faults.
#[test]
fn later_rows_reuse_a_horizon_on_any_number_of_threads() {
    let check = || abandoning(1.0).check().faults("crash,drop,outage");
    let [one, two] = [check(), check().on_two_threads()].map(Check::run);
    one.assert_fails("none: once; crash, drop, outage: NEVER");
    assert!(one.reserve_steps < 3 * HORIZON_STEPS);
    assert_eq!((one.text(), one.charged), (two.text(), two.charged));
}

/// The horizon has 72,000 polls, each on a new connection.
#[test]
#[ignore = "long"]
fn a_worker_that_opens_more_sessions_than_can_be_numbered_is_refused() {
    async fn main(process: Process) -> Outcome {
        loop {
            let mut db = Connection::open(&process).await?;
            for job in ids(&mut db, &lease("100 years", 1), &[]).await? {
                finish(&process, &mut db, job).await?;
            }
            drop(db);
            sleep(&process, 0.05).await;
        }
    }
    let check = queue().process("worker", 1, main).sweep(Crash);
    check
        .run()
        .assert_invalid("has opened 65535 sessions in one run");
}

#[test]
fn a_deleted_job_needs_no_whole_horizon() {
    let worker = Poller {
        claim: "DELETE FROM job RETURNING id".to_owned(),
        acknowledgment: None,
        ..abandoning(0.05)
    };
    let report = worker.check().faults("crash").budget(10_000).run();
    report
        .assert_fails("none: once; crash: NEVER")
        .assert_says("its rows are deleted");
}

/// The jobs 3 and 4 arrive together, and the event of job 3 is `s4 upload 3`.
#[test]
fn another_number_in_an_event_does_not_finish_a_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, "DELETE FROM job RETURNING id", &[]).await? {
                if job != 4 {
                    process.report(format!("s4 upload {job}"));
                }
            }
            sleep(&process, 5.0).await;
        }
    }
    let check = queue().with("handled", "s4 upload {n}").workers(main);
    check
        .faults("none")
        .run()
        .assert_fails("none: NEVER")
        .assert_says("its rows are deleted");
}

#[test]
fn a_job_that_is_never_acknowledged_is_not_handled_once_without_the_horizon() {
    let worker = Poller {
        acknowledgment: None,
        ..abandoning(0.25)
    };
    worker
        .check()
        .faults("none")
        .budget(1_500)
        .run()
        .assert_inconclusive("the result is unknown for `none`")
        .assert_says("a handled job stays in the database unchanged")
        .assert_says("--budget");
    let report = counting(false).faults("none").run();
    report.assert_fails("none: TWICE");
}

/// The worker releases all jobs after every 2,000 polls.
#[test]
fn a_heartbeat_directly_after_the_handler_is_no_acknowledgment() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for _ in 0..2_000 {
                for job in ids(db, &lease("100 years", 1), &[]).await? {
                    report_handled(&process, job);
                    run(db, "UPDATE node SET seen = now()").await?;
                }
                sleep(&process, 0.25).await;
            }
            run(db, "UPDATE job SET due = now()").await?;
        }
    }
    let check = queue_with("CREATE TABLE node AS SELECT now() AS seen").process("worker", 1, main);
    let report = check.first_series().budget(1).run();
    report.assert_fails("none: TWICE");
}

/// The worker survives a lost connection, and repeats the first write after its handler but not the second. After
/// every 500 polls, it releases the jobs that were claimed more than an hour ago.
#[test]
fn a_rare_rescuer_repeats_a_job_whose_acknowledgment_was_interrupted() {
    const RECORD: &str = "UPDATE job SET attempts = 1 WHERE id = $1";
    const RESCUE: &str = "UPDATE job SET due = now() WHERE due < now() + interval '1000 days'";
    async fn poll(process: &Process, db: &mut Connection, polls: u32) -> Outcome {
        for job in ids(db, &lease("1000 days 1 hour", 1), &[]).await? {
            report_handled(process, job);
            if db.execute(RECORD, &[&job]).await.is_err() {
                *db = Connection::open(process).await?;
                db.execute(RECORD, &[&job]).await?;
            }
            db.execute(DELETE, &[&job]).await?;
        }
        if polls.is_multiple_of(500) {
            run(db, RESCUE).await?;
        }
        Ok(())
    }
    async fn main(process: Process) -> Outcome {
        let mut db = Connection::open(&process).await?;
        for polls in 1.. {
            if poll(&process, &mut db, polls).await.is_err() {
                db = Connection::open(&process).await?;
            }
            sleep(&process, 1.0).await;
        }
        Ok(())
    }
    let check = queue().process("worker", 1, main);
    let report = check.faults("drop").budget(8_000).run();
    report.assert_passes("none: once; drop: twice");
}

#[test]
fn a_job_that_is_marked_as_done_before_its_handler_is_handled_once() {
    let worker = Poller {
        acknowledgment: None,
        ..Poller::new(claim("owner = 'done'", "owner IS NULL", 1))
    };
    let report = worker.check().faults("delay").budget(8_000).run();
    report
        .assert_passes("none, delay: once")
        .assert_says_if_verbose(ASSUMPTION);
}

/// The acknowledgment leaves the lease to expire. The series has only episodes with a crash, which excuse the
/// repetition of the first job although it had been acknowledged before them.
#[test]
fn a_repetition_that_no_fault_explains_is_tried_without_faults() {
    let worker = Poller {
        acknowledgment: Some(
            "UPDATE job SET attempts = attempts + 1, \
             due = CASE WHEN attempts = 0 THEN due ELSE now() + interval '100 years' END WHERE id = $1",
        ),
        ..Poller::new(lease("20 minutes", 1))
    };
    let check = worker.check().sweep(Crash).budget(8_000);
    check.run().assert_fails("none: TWICE; crash: twice");
}

/// Some drivers wake up a hundred times a second while they wait. An hour of that takes 720,000 steps.
#[test]
fn timers_without_an_effect_fire_only_ten_times_a_second_in_the_horizon() {
    let check = queue().workers(|process| {
        let ticker = process.clone();
        process.spawn(async move {
            loop {
                sleep(&ticker, 0.01).await;
            }
        });
        abandoning(5.0).main(process)
    });
    let report = check.sweep(Crash).budget(1).run();
    report.assert_fails("none: once; crash: NEVER");
    assert!(report.steps() + report.reserve_steps < 100_000);
}

/// The worker sleeps ten times between two polls, and releases all jobs after every 500 polls.
#[test]
fn a_worker_that_counts_its_silent_sleeps_gets_all_its_polls() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for _ in 0..500 {
                for job in ids(db, &lease("100 years", 1), &[]).await? {
                    finish(&process, db, job).await?;
                }
                for _ in 0..10 {
                    sleep(&process, 0.1).await;
                }
            }
            run(db, "UPDATE job SET due = now()").await?;
        }
    }
    let report = queue().process("worker", 1, main).sweep(Crash).run();
    report.assert_passes("none: once; crash: twice");
}
