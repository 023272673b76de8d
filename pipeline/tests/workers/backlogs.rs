//! Workers whose result depends on old jobs, on a full batch, or on having all their handlers busy.

use rowlock_scripted::postgres::Connection;
use rowlock_scripted::{Process, Task};

use crate::check::{Check, Outcome, Report};
use crate::poller::{
    ENQUEUE, ENQUEUE_AND_NOTIFY, Idle, Poller, claim, finish, ids, lease, queue, queue_with, sleep,
};

const BATCH_NOTE: &str = "which may be a batch of jobs";

/// Returns the check of listening workers that take one job which satisfies `condition`. They also poll
/// after `idle_seconds`.
fn taking(condition: &str, idle_seconds: f64) -> Check {
    let worker = Poller {
        idle: Idle::Listen(idle_seconds),
        ..Poller::new(claim("attempts = attempts + 1", condition, 1))
    };
    let check = worker.check().with("enqueue", ENQUEUE_AND_NOTIFY);
    check.faults("none").budget(5_000)
}

#[test]
fn a_lease_that_counts_from_the_creation_repeats_an_old_job() {
    taking(
        "attempts = 0 OR created < now() - interval '30 seconds'",
        600.0,
    )
    .run()
    .assert_fails("none: TWICE")
    .assert_says("40 s old when the workers start");
}

#[test]
fn a_queue_may_leave_old_jobs_waiting() {
    taking(
        "attempts = 0 AND created > now() - interval '30 seconds'",
        600.0,
    )
    .run()
    .assert_passes("none: once")
    .assert_says("which is a bug unless the queue may discard old jobs");
}

/// These workers poll so rarely that the old jobs are soon known to be lost.
#[test]
fn a_queue_may_discard_old_jobs() {
    taking(
        "attempts = 0 AND created > now() - interval '30 minutes'",
        1e7,
    )
    .run()
    .assert_passes("none: once")
    .assert_says("which is a bug unless the queue may discard old jobs");
}

/// Only the age that Rowlock gives the jobs violates the property, and no delay is allowed.
#[test]
fn an_old_job_violates_no_property_beyond_the_maximum_delay() {
    let overdue = "SELECT id FROM job WHERE created < now() - interval '30 minutes'";
    taking("attempts = 0", 600.0)
        .never("no job is overdue", overdue)
        .run()
        .assert_passes("none: once")
        .assert_says("a run with 6 such jobs violates `no job is overdue`");
}

/// The first worker would finish the whole backlog before the second has sent a claim.
#[test]
fn workers_that_start_apart_compete_for_the_old_jobs() {
    let condition = "attempts = 0 OR created < now() - interval '30 minutes'";
    let worker = Poller {
        idle: Idle::Listen(600.0),
        ..Poller::new(claim("attempts = attempts + 1", condition, 1))
    };
    let check = queue_with("CREATE SEQUENCE starts").workers(move |process| {
        let worker = worker.clone();
        async move {
            let db = &mut Connection::open(&process).await?;
            let position = ids(db, "SELECT nextval('starts')", &[]).await?[0];
            sleep(&process, position as f64).await;
            worker.main(process).await
        }
    });
    let check = check.with("enqueue", ENQUEUE_AND_NOTIFY).first_series();
    check.budget(2_000).run().assert_fails("none: TWICE");
}

/// The first old job takes more than ten minutes, so that the timers of its heartbeat fire late.
#[test]
fn a_late_heartbeat_in_a_backlog_is_no_violation() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let renew = "UPDATE job SET due = now() + interval '30 seconds' \
                     WHERE id = $1 AND id = 1 AND created < now() - interval '30 minutes'";
        loop {
            for job in ids(db, &lease("30 seconds", 1), &[]).await? {
                for _ in 0..620 {
                    if db.execute(renew, &[&job]).await?.count > 0 {
                        sleep(&process, 1.0).await;
                    } else {
                        break;
                    }
                }
                finish(&process, db, job).await?;
            }
            sleep(&process, 2.0).await;
        }
    }
    let check = queue().workers(main).first_series().budget(10_000);
    check
        .run()
        .assert_passes("none: once; delay: not checked")
        .assert_says_if_verbose("after Rowlock had let timers fire late");
}

#[test]
fn a_producer_may_need_a_table_that_the_workers_create() {
    let worker = Poller {
        startup: &[
            "SELECT pg_advisory_lock(1)",
            "CREATE TABLE IF NOT EXISTS job (id int, due timestamptz DEFAULT now())",
            "SELECT pg_advisory_unlock(1)",
        ],
        ..Poller::new(lease("30 seconds", 1))
    };
    worker
        .add_to(Check::new("CREATE TABLE other (n int)", ENQUEUE), 2)
        .faults("none")
        .budget(3_000)
        .run()
        .assert_passes("none: once")
        .assert_says("the jobs could not all be added while no worker was running");
}

/// Returns a worker that leases `size` jobs for 30 s. Each job takes `seconds`, in this many `sleeps`.
fn batching(size: u32, seconds: f64, sleeps: u32) -> Poller {
    Poller {
        handler: (sleeps, seconds),
        ..Poller::new(lease("30 seconds", size))
    }
}

/// With a longer queue than one batch, both workers would be busy when their leases expire.
fn assert_batch_outlasts_lease(size: u32, seconds: f64) {
    let check = batching(size, seconds, 1).check().faults("none");
    check
        .budget(10_000)
        .with_fixes()
        .run()
        .assert_fails("none: TWICE")
        .assert_says(&format!("{size} jobs are waiting when the workers start"))
        .assert_says("only because the clock had advanced")
        .assert_says("finish each job before its lease ends");
}

#[test]
fn a_batch_that_equals_the_first_backlog_outlasts_its_lease() {
    assert_batch_outlasts_lease(6, 8.0);
}

#[test]
fn a_batch_that_fits_the_short_measurement_outlasts_its_lease() {
    assert_batch_outlasts_lease(18, 2.0);
}

#[test]
fn a_batch_that_needs_the_long_measurement_outlasts_its_lease() {
    assert_batch_outlasts_lease(40, 2.0);
}

/// Asserts that a batch which ends just before its lease passes, and that the short report has its duration.
/// The user needs that figure, because a lease can also expire without an effect on the run.
fn assert_batch_is_not_prolonged(size: u32, seconds: f64, sleeps: u32) {
    let check = batching(size, seconds, sleeps).check().faults("none");
    let report = check.budget(10_000.max(1_300 * size)).run();
    report
        .assert_passes("none: once")
        .assert_omits("a full batch");
    // The time is rounded, and includes the start of the workers.
    let least = (f64::from(size) * seconds).ceil() as u32;
    let took = |time| format!("the workers needed {time} s for {size} waiting jobs");
    assert!((least..=least + 2).any(|time| report.says(&took(time))));
}

#[test]
fn a_batch_that_is_smaller_than_the_first_backlog_is_tested_too() {
    assert_batch_is_not_prolonged(3, 9.0, 1);
}

#[test]
fn the_sleeps_of_the_first_backlog_are_not_prolonged() {
    assert_batch_is_not_prolonged(6, 4.8, 20);
}

#[test]
fn the_sleeps_of_a_full_batch_are_not_prolonged() {
    assert_batch_is_not_prolonged(13, 2.0, 10);
}

#[test]
fn a_batch_without_a_limit_is_tested_once_with_a_hundred_jobs() {
    let worker = Poller {
        // This returns one row more than the claim.
        maintenance: &["SELECT id FROM job UNION ALL SELECT 0"],
        handler: (1, 0.2),
        ..Poller::new(lease("1 hour", 1_000))
    };
    let report = worker.check().faults("none").budget(20_000).run();
    report
        .assert_passes("none: once")
        .assert_says("batches were tried only without a fault, and with at most 100 jobs")
        .assert_says("could not measure how many jobs the workers take at once")
        .assert_says_if_verbose("reads or changes more than 100 rows");
    assert_eq!(
        report
            .verbose_text()
            .matches("one statement of a worker")
            .count(),
        1
    );
}

#[test]
fn a_batch_of_jobs_that_take_no_time_is_measured_too() {
    let check = batching(4, 0.0, 0).check().faults("none");
    let report = check.budget(7_000).run();
    report
        .assert_passes("none: once")
        .assert_says_if_verbose(BATCH_NOTE)
        .assert_omits("does not cover");
}

/// Checks a worker that takes one job at a time, and also reads a table of this many settings.
fn check_reader_of_settings(count: u32, worker: Poller) -> Report {
    let settings = format!("CREATE TABLE setting AS SELECT generate_series(1, {count}) AS n");
    let check = worker.add_to(queue_with(&settings), 2);
    let report = check.faults("none").budget(6_000).run();
    report.assert_omits("does not cover");
    report
}

#[test]
fn rows_that_do_not_grow_with_the_queue_are_no_batch() {
    let worker = Poller {
        maintenance: &["SELECT n FROM setting"],
        ..batching(1, 1.0, 1)
    };
    check_reader_of_settings(9, worker)
        .assert_passes("none: once")
        .assert_omits(BATCH_NOTE);
}

#[test]
fn rows_that_are_read_only_at_startup_are_no_batch() {
    let worker = Poller {
        startup: &["SELECT n FROM setting"],
        ..batching(1, 1.0, 1)
    };
    check_reader_of_settings(4, worker)
        .assert_passes("none: once")
        .assert_omits(BATCH_NOTE)
        .assert_omits("before they finish one");
}

/// A worker with four handlers. Each is a task with a connection of its own.
#[derive(Clone, Copy)]
pub(crate) struct Pool {
    /// Whether it claims a job before it waits for a free handler.
    pub(crate) claims_early: bool,
    pub(crate) job_seconds: f64,
    pub(crate) lease_seconds: u32,
    pub(crate) poll_seconds: f64,
}

const POOL: Pool = Pool {
    claims_early: false,
    job_seconds: 20.0,
    lease_seconds: 30,
    poll_seconds: 5.0,
};

impl Pool {
    pub(crate) fn check(self) -> Check {
        let check = queue().workers(move |process| self.main(process));
        check.faults("none").budget(10_000)
    }

    async fn main(self, process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let claim = lease(&format!("{} seconds", self.lease_seconds), 1);
        let mut handlers = Vec::new();
        loop {
            if !self.claims_early {
                await_free_handler(&process, &mut handlers).await;
            }
            let Some(job) = ids(db, &claim, &[]).await?.pop() else {
                sleep(&process, self.poll_seconds).await;
                continue;
            };
            await_free_handler(&process, &mut handlers).await;
            handlers.push(process.spawn(self.handle(process.clone(), job)));
        }
    }

    async fn handle(self, process: Process, job: i64) -> Outcome {
        // The lateness of several timers adds up.
        for _ in 0..40 {
            sleep(&process, self.job_seconds / 40.0).await;
        }
        finish(&process, &mut Connection::open(&process).await?, job).await
    }
}

async fn await_free_handler(process: &Process, handlers: &mut Vec<Task>) {
    let is_one_free = || {
        handlers.retain(|handler| !handler.has_ended());
        handlers.len() < 4
    };
    process.wait_until(is_one_free).await;
}

#[test]
fn a_lease_expires_while_its_job_waits_for_a_free_handler() {
    let worker = Pool {
        claims_early: true,
        ..POOL
    };
    worker
        .check()
        .with_fixes()
        .run()
        .assert_fails("none: TWICE")
        .assert_says("10 jobs are waiting when the workers start")
        .assert_says("finish each job before its lease ends");
}

#[test]
fn a_worker_that_claims_only_for_a_free_handler_passes() {
    POOL.check()
        .run()
        .assert_passes("none: once")
        .assert_says_if_verbose("the rows of 8 jobs before they finish one");
}
