//! Faults that strike inside a handler: an error, the death of its process, and a pause.

use std::time::Duration;

use rowlock_model::fault::FaultKind::{Crash, Delay, Error};
use rowlock_program::Exit;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, ENQUEUE_AND_NOTIFY, Poller, SCHEMA, claim, ids, lease, queue, queue_with, run, sleep,
};

/// Marks a job as failed, so that no claim finds it again.
const BURY: &str = "UPDATE job SET due = 'infinity', owner = 'failed' WHERE id = $1";

/// The reaction of a [`Worker`] to a handler that has failed.
#[derive(Clone, Copy)]
enum OnError {
    /// It sends this statement, with the ID of the job as `$1`.
    Send(&'static str),
    /// It continues with its next job.
    Continue,
    /// It continues with its next claim, and forgets the rest of its batch.
    DropBatch,
    /// It sends this statement for each job of its batch, and continues with its next claim.
    FailBatch(&'static str),
    /// It sends this statement. The process lives on afterward, but takes no job.
    EndLoop(&'static str),
    Exit,
}

#[derive(Clone)]
struct Worker {
    claim: String,
    acknowledgment: Option<&'static str>,
    on_error: OnError,
    /// Whether a child process runs the handler.
    forks: bool,
}

impl Worker {
    /// Returns a worker that leases one job at a time, and deletes it after its handler.
    fn new(on_error: OnError) -> Worker {
        Worker {
            claim: lease("30 seconds", 1),
            acknowledgment: Some(DELETE),
            on_error,
            forks: false,
        }
    }

    /// Returns a worker that deletes up to `count` jobs in its claim.
    fn at_most_once(count: u32, on_error: OnError) -> Worker {
        Worker {
            claim: format!(
                "DELETE FROM job WHERE id IN (SELECT id FROM job ORDER BY id LIMIT {count} \
                 FOR UPDATE SKIP LOCKED) RETURNING id"
            ),
            acknowledgment: None,
            ..Worker::new(on_error)
        }
    }

    fn forking(on_error: OnError) -> Worker {
        Worker {
            forks: true,
            ..Worker::new(on_error)
        }
    }

    fn check(self) -> Check {
        self.add_to(queue())
    }

    fn add_to(self, check: Check) -> Check {
        check.workers(move |process| self.clone().main(process))
    }

    async fn main(self, process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            let jobs = ids(db, &self.claim, &[]).await?;
            for job in &jobs {
                let line = format!("job {job} handled");
                let has_succeeded = if self.forks {
                    process.report_in_child(line).await == Exit::Success
                } else {
                    process.try_report(line).await.is_ok()
                };
                let statement = match self.on_error {
                    _ if has_succeeded => self.acknowledgment,
                    OnError::Send(sql) => Some(sql),
                    OnError::Continue => None,
                    OnError::DropBatch => break,
                    OnError::FailBatch(sql) => {
                        for job in &jobs {
                            db.execute(sql, &[job]).await?;
                        }
                        break;
                    }
                    OnError::EndLoop(sql) => {
                        db.execute(sql, &[job]).await?;
                        return std::future::pending().await;
                    }
                    OnError::Exit => return Err(rowlock_scripted::postgres::Error::Io),
                };
                if let Some(sql) = statement {
                    db.execute(sql, &[job]).await?;
                }
            }
            if jobs.is_empty() {
                sleep(&process, 5.0).await;
            }
        }
    }
}

#[test]
fn a_job_is_retried_when_its_lease_expires() {
    let report = Worker::new(OnError::Continue).check().sweep(Error).run();
    report
        .assert_passes("none: once; error: retried")
        .assert_omits("a worker exited");
}

#[test]
fn a_worker_that_exits_is_restarted() {
    let report = Worker::new(OnError::Exit).check().sweep(Error).run();
    report
        .assert_passes("none: once; error: retried")
        .assert_says("a worker exited, so your deployment must restart it");
}

#[test]
fn a_failed_state_accounts_for_the_job() {
    let report = Worker::new(OnError::Send(BURY))
        .check()
        .faults("error")
        .budget(8_000)
        .run();
    report
        .assert_passes("none: once; error: recorded, not retried")
        .assert_says("a job that fails is not retried")
        .assert_says_if_verbose("no handler timed out")
        .assert_says_if_verbose("only the first attempt at a job failed")
        .assert_says_if_verbose("no long series of faults");
}

#[test]
fn a_distant_due_time_accounts_for_the_job() {
    let postpone = "UPDATE job SET due = now() + interval '7 days' WHERE id = $1";
    let report = Worker::new(OnError::Send(postpone))
        .check()
        .sweep(Error)
        .run();
    report.assert_passes("none: once; error: recorded, not retried");
}

/// The job is deleted as after a success, and only the row in another table makes the difference.
#[test]
fn a_dead_letter_accounts_for_the_job() {
    let worker = Worker::new(OnError::Send(
        "WITH gone AS (DELETE FROM job WHERE id = $1 RETURNING id) INSERT INTO dead SELECT id FROM gone",
    ));
    let report = worker
        .add_to(queue_with("CREATE TABLE dead (id int)"))
        .sweep(Error)
        .run();
    report.assert_passes("none: once; error: recorded, not retried");
}

#[test]
fn a_distant_due_time_in_seconds_since_1970_accounts_for_the_job() {
    let now = "extract(epoch FROM now())::bigint";
    let worker = Worker {
        claim: claim(
            &format!("expiry = {now} + 30"),
            &format!("expiry <= {now}"),
            1,
        ),
        ..Worker::new(OnError::Send(
            "UPDATE job SET expiry = expiry + 7 * 86400 WHERE id = $1",
        ))
    };
    let check = queue_with("ALTER TABLE job ADD expiry bigint DEFAULT 0");
    let report = worker.add_to(check).sweep(Error).run();
    report.assert_passes("none: once; error: recorded, not retried");
}

#[test]
fn a_counter_of_errors_does_not_account_for_the_job() {
    let worker = Worker::new(OnError::Send(
        "WITH counted AS (UPDATE errors SET n = n + 1) DELETE FROM job WHERE id = $1",
    ));
    let check = queue_with("CREATE TABLE errors AS SELECT 0 AS n");
    let report = worker.add_to(check).sweep(Error).run();
    report
        .assert_fails("none: once; error: NEVER")
        .assert_says("a job was acknowledged as usual although its handler had failed");
}

#[test]
fn an_inserted_counter_does_not_account_for_the_job() {
    let report = |sql| {
        let check = queue_with("CREATE TABLE errors (at timestamptz DEFAULT now(), n int)");
        Worker::new(OnError::Send(sql))
            .add_to(check)
            .sweep(Error)
            .run()
    };
    report("WITH counted AS (INSERT INTO errors (n) VALUES (1)) DELETE FROM job WHERE id = $1")
        .assert_fails("none: once; error: NEVER");
    // The first job that fails happens to have this number.
    report("WITH counted AS (INSERT INTO errors (n) VALUES (2)) DELETE FROM job WHERE id = $1")
        .assert_says("error unknown")
        .assert_says("its rows do not show whether the failure is recorded");
}

/// Both tables get one row for each job, whose first column equals the job's ID.
#[test]
fn the_serial_id_of_a_row_of_statistics_does_not_name_the_job() {
    let report = |id, on_success, on_error| {
        let worker = Worker {
            acknowledgment: Some(on_success),
            ..Worker::new(OnError::Send(on_error))
        };
        let check = queue_with(&format!(
            "CREATE TABLE result (id {id} PRIMARY KEY, state text)"
        ));
        worker.add_to(check).sweep(Error).run()
    };
    report(
        "serial",
        "WITH gone AS (DELETE FROM job WHERE id = $1) INSERT INTO result (state) VALUES ('done')",
        "WITH gone AS (DELETE FROM job WHERE id = $1) INSERT INTO result (state) VALUES ('failed')",
    )
    .assert_says("error unknown")
    .assert_says("its rows do not show whether the failure is recorded");
    report(
        "int",
        "WITH gone AS (DELETE FROM job WHERE id = $1) INSERT INTO result VALUES ($1, 'done')",
        "WITH gone AS (DELETE FROM job WHERE id = $1) INSERT INTO result VALUES ($1, 'failed')",
    )
    .assert_passes("none: once; error: recorded, not retried");
}

#[test]
fn a_retry_that_keeps_a_numbered_running_state_does_not_pass() {
    let worker = Worker {
        claim: claim("state = 1, owner = 'me'", "state = 0", 1),
        ..Worker::new(OnError::Send(
            "UPDATE job SET owner = NULL, error = 'failed' WHERE id = $1",
        ))
    };
    let check = queue_with("ALTER TABLE job ADD state int DEFAULT 0, ADD error text");
    let report = worker.add_to(check).sweep(Error).run();
    report
        .assert_says("error unknown")
        .assert_says("its rows do not show whether the failure is recorded");
}

/// Returns the check of a worker whose claim gives a job the state `step 1000`.
fn with_states(on_error: &'static str) -> Check {
    let worker = Worker {
        claim: claim("state = 'step 1000', owner = 'me'", "state = 'ready'", 1),
        ..Worker::new(OnError::Send(on_error))
    };
    worker.add_to(queue_with("ALTER TABLE job ADD state text DEFAULT 'ready'"))
}

#[test]
fn a_state_can_have_a_large_number() {
    let check = with_states("UPDATE job SET state = 'step 2000' WHERE id = $1");
    let report = check.sweep(Error).run();
    report.assert_passes("none: once; error: recorded, not retried");
}

#[test]
fn a_retry_that_keeps_the_running_state_loses_the_job() {
    let check = with_states("UPDATE job SET owner = NULL, due = now() WHERE id = $1");
    let report = check.sweep(Error).run();
    report.assert_fails("none: once; error: NEVER");
}

#[test]
fn a_late_acknowledgment_discards_a_failed_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &lease("7 days", 1), &[]).await? {
                let _ = process.try_report(format!("job {job} handled")).await;
                sleep(&process, 120.0).await;
                db.execute(DELETE, &[&job]).await?;
            }
            sleep(&process, 5.0).await;
        }
    }
    let report = queue().workers(main).sweep(Error).run();
    report
        .assert_fails("none: once; error: NEVER")
        .assert_says("a job was acknowledged as usual although its handler had failed");
}

/// Returns the check of a worker that keeps the line whose write has failed, and writes it with its next event. It
/// reports `other_event` after each poll, if there is one.
fn buffering(other_event: Option<&'static str>) -> Check {
    queue().workers(move |process| async move {
        let db = &mut Connection::open(&process).await?;
        let mut buffer = Vec::new();
        loop {
            let jobs = ids(db, &lease("30 seconds", 1), &[]).await?;
            if !jobs.is_empty() || other_event.is_some() {
                buffer
                    .drain(..)
                    .for_each(|line: String| process.report(line));
            }
            other_event.inspect(|line| process.report(*line));
            for job in jobs {
                let line = format!("job {job} handled");
                let result = process.try_report(line.clone()).await;
                buffer.extend(result.is_err().then_some(line));
                let sql = if result.is_ok() { DELETE } else { BURY };
                db.execute(sql, &[&job]).await?;
            }
            sleep(&process, 5.0).await;
        }
    })
}

#[test]
fn a_line_that_is_written_with_the_next_job_is_no_retry() {
    let report = buffering(None).sweep(Error).run();
    report.assert_passes("none: once; error: recorded, not retried");
}

#[test]
fn a_line_that_is_written_with_another_event_is_no_retry() {
    let report = buffering(Some("polled")).sweep(Error).run();
    report
        .assert_says("error unknown")
        .assert_says("open the file anew for each of them");
}

/// Returns the check of a worker that inserts a row for each attempt, before its claim if `is_early` and otherwise
/// after it. If the handler fails, the job stays claimed, and the attempt gets the state `on_error`.
fn logging_attempts(on_error: &'static str, is_early: bool) -> Check {
    let check = queue_with("CREATE TABLE attempt (job int, state text)");
    check.workers(move |process| async move {
        let db = &mut Connection::open(&process).await?;
        loop {
            if is_early {
                let begin = "INSERT INTO attempt SELECT id, 'running' FROM job WHERE owner IS NULL";
                run(db, begin).await?;
            }
            for job in ids(db, &claim("owner = 'me'", "owner IS NULL", 1), &[]).await? {
                if !is_early {
                    db.execute("INSERT INTO attempt VALUES ($1, 'running')", &[&job])
                        .await?;
                }
                let result = process.try_report(format!("job {job} handled")).await;
                let state = if result.is_ok() { "ended" } else { on_error };
                let end = format!("UPDATE attempt SET state = '{state}' WHERE job = $1");
                db.execute(&end, &[&job]).await?;
                if result.is_ok() {
                    db.execute(DELETE, &[&job]).await?;
                }
            }
            sleep(&process, 5.0).await;
        }
    })
}

#[test]
fn the_row_of_an_attempt_accounts_for_the_job_if_it_shows_the_failure() {
    logging_attempts("failed", false)
        .sweep(Error)
        .run()
        .assert_passes("none: once; error: recorded, not retried");
    logging_attempts("ended", false)
        .sweep(Error)
        .run()
        .assert_fails("none: once; error: NEVER");
}

#[test]
fn the_row_of_an_attempt_can_precede_the_claim() {
    let report = logging_attempts("failed", true).sweep(Error).run();
    report.assert_passes("none: once; error: recorded, not retried");
}

/// The query cannot tell a recorded failure from a lost job.
#[test]
fn a_recorded_failure_does_not_violate_another_end_condition() {
    let condition = toml::toml! {
        name = "no job is left"
        sql = "SELECT id FROM job"
    };
    let check = Worker::new(OnError::Send(BURY))
        .check()
        .with("at_end", vec![condition]);
    check
        .sweep(Error)
        .run()
        .assert_passes("none: once; error: recorded, not retried");
}

#[test]
fn a_job_that_is_acknowledged_in_advance_is_not_retried() {
    let report = Worker::at_most_once(2, OnError::Continue)
        .check()
        .sweep(Error)
        .run();
    report.assert_passes("none: once; error: not retried");
}

#[test]
fn the_rest_of_a_batch_is_not_exempt() {
    let report = Worker::at_most_once(2, OnError::DropBatch)
        .check()
        .sweep(Error)
        .run();
    report
        .assert_fails("none: once; error: NEVER")
        .assert_says("`job 2 handled` was never reported")
        .assert_says("its handler fails");
}

#[test]
fn a_batch_that_fails_as_a_whole_is_not_lost() {
    let worker = Worker {
        claim: lease("30 seconds", 2),
        ..Worker::new(OnError::FailBatch(BURY))
    };
    let report = worker.check().faults("error").run();
    report
        .assert_inconclusive("the result is unknown for `error`")
        .assert_says("a second job was given up together with the failed one");
}

#[test]
fn the_usual_acknowledgment_loses_the_job() {
    let report = Worker::new(OnError::Send(DELETE))
        .check()
        .sweep(Error)
        .run();
    report
        .assert_fails("none: once; error: NEVER")
        .assert_says("a job was acknowledged as usual although its handler had failed")
        .assert_says("return os.WriteFile");
}

#[test]
fn a_job_that_stays_claimed_is_lost() {
    let worker = Worker {
        claim: claim("owner = 'me'", "owner IS NULL", 1),
        ..Worker::new(OnError::Continue)
    };
    worker
        .check()
        .sweep(Error)
        .run()
        .assert_fails("none: once; error: NEVER");
}

#[test]
fn a_peer_does_not_hide_a_loop_that_has_ended() {
    for sql in [BURY, "UPDATE job SET due = now() WHERE id = $1"] {
        let report = Worker::new(OnError::EndLoop(sql))
            .check()
            .sweep(Error)
            .run();
        report.assert_says("takes no job after a failing handler");
        report.assert_fails("none: once; error: violated: every worker keeps taking jobs");
    }
}

#[test]
fn an_ordered_queue_may_stop_behind_a_failure() {
    let first = "due <= now() AND id = (SELECT min(id) FROM job)";
    let worker = Worker {
        claim: claim("due = now() + interval '30 seconds'", first, 1),
        ..Worker::new(OnError::Send(BURY))
    };
    let report = worker.check().faults("delay,error").run();
    report
        .assert_inconclusive("the result is unknown for `error`")
        .assert_says("later jobs wait behind the failed one");
}

/// The failure is recorded, but the record asks for a retry, which happens only if another job wakes a worker.
#[test]
fn a_retry_without_a_timer_loses_the_job() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        run(db, "LISTEN jobs").await?;
        loop {
            let jobs = ids(
                db,
                &claim("owner = 'me'", "owner IS NULL AND due <= now()", 1),
                &[],
            )
            .await?;
            for job in &jobs {
                let sql = match process.try_report(format!("job {job} handled")).await {
                    Ok(()) => DELETE,
                    Err(_) => {
                        "UPDATE job SET owner = NULL, due = now() + interval '1 minute' WHERE id = $1"
                    }
                };
                db.execute(sql, &[job]).await?;
            }
            if jobs.is_empty() && !db.take_notification() {
                process.wait_until(|| db.is_readable()).await;
            }
        }
    }
    let check = Check::new(SCHEMA, ENQUEUE_AND_NOTIFY).workers(main);
    check
        .sweep(Error)
        .run()
        .assert_fails("none: once; error: NEVER");
}

#[test]
fn an_event_that_cannot_fail_leaves_only_a_named_error_unknown() {
    let check = || Poller::new(lease("30 seconds", 1)).check();
    check()
        .run()
        .assert_passes("none: once; delay, crash, drop, kill, outage, shutdown: twice")
        .assert_says("no violation: no job is lost")
        .assert_says("error not checked note: Rowlock cannot make this event fail");
    let named = check().faults("error").budget(4_000).run();
    named.assert_inconclusive("the result is unknown for `error`");
}

#[test]
fn the_death_of_only_the_handler_is_judged_like_an_error() {
    let report = |on_error| Worker::forking(on_error).check().sweep(Crash).run();
    report(OnError::Send(DELETE))
        .assert_fails("none: once; crash: NEVER")
        .assert_says("the child process that runs its handler is killed");
    report(OnError::Send(BURY))
        .assert_passes("none: once; crash: twice")
        .assert_says("if only the process of its handler dies, a job is recorded, not retried");
    report(OnError::Continue)
        .assert_passes("none: once; crash: twice")
        .assert_omits("not retried");
}

/// The row lock keeps other workers away, so only the worker's own measurement can repeat the job.
#[test]
fn a_pause_falls_inside_the_handler() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            run(db, "BEGIN").await?;
            let jobs = ids(db, &Worker::at_most_once(1, OnError::Exit).claim, &[]).await?;
            let start = process.monotonic_clock();
            for job in &jobs {
                process.try_report(format!("job {job} handled")).await?;
            }
            let is_slow = process.monotonic_clock() - start > Duration::from_secs(5);
            run(db, if is_slow { "ROLLBACK" } else { "COMMIT" }).await?;
            if jobs.is_empty() {
                sleep(&process, 5.0).await;
            }
        }
    }
    let report = queue().workers(main).sweep(Delay).run();
    report.assert_passes("none: once; delay: twice");
}

#[test]
fn a_failure_is_recorded_although_a_success_begins_with_the_same_change() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        loop {
            for job in ids(db, &claim("owner = 'running'", "owner IS NULL", 1), &[]).await? {
                let result = process.try_report(format!("job {job} handled")).await;
                run(db, "BEGIN").await?;
                db.execute("UPDATE job SET owner = 'stopped' WHERE id = $1", &[&job])
                    .await?;
                if result.is_ok() {
                    db.execute(DELETE, &[&job]).await?;
                }
                run(db, "COMMIT").await?;
            }
            sleep(&process, 5.0).await;
        }
    }
    let report = queue().workers(main).faults("error").budget(8_000).run();
    report.assert_passes("none: once; error: recorded, not retried");
}
