//! Workers for which a run with late timers suggests another result than a run with exact timers. Outside the row
//! `delay`, only the latter may decide.

use std::time::Duration;

use rowlock_model::fault::FaultKind::{Crash, Error, Kill};
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, Idle, Poller, claim, finish, ids, lease, queue, queue_with, report_handled, run, sleep,
};

/// Returns the check of a worker that takes a job only during 35 s, twenty minutes after its arrival. The worker polls
/// every 30 s, so it misses no job unless it is delayed.
fn with_window() -> Check {
    let is_ripe = "owner IS NULL AND now() - created \
                   BETWEEN interval '1200 seconds' AND interval '1235 seconds'";
    let worker = Poller {
        idle: Idle::Sleep(30.0),
        ..Poller::new(claim("owner = 'worker'", is_ripe, 1))
    };
    worker.check().budget(5_000)
}

#[test]
fn a_job_whose_window_late_timers_miss_is_lost_only_by_a_delay() {
    let report = with_window().first_series().run();
    report.assert_fails("none: once; delay: NEVER");
}

#[test]
fn a_job_whose_window_late_timers_miss_is_not_lost_if_no_delay_is_allowed() {
    let report = with_window().faults("none").run();
    report.assert_passes("none: once");
}

/// The worker deletes a job after eighty further polls, which take forty minutes of a lease of an hour.
#[test]
fn an_acknowledgment_that_counts_polls_is_in_time_without_a_fault() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let mut handled = Vec::new();
        for poll in 0_u64.. {
            for job in ids(db, &lease("1 hour", 1), &[]).await? {
                report_handled(&process, job);
                handled.push((job, poll + 80));
            }
            if let Some(at) = handled.iter().position(|(_, due)| *due == poll) {
                let (job, _) = handled.remove(at);
                db.execute(DELETE, &[&job]).await?;
            }
            sleep(&process, 30.0).await;
        }
        Ok(())
    }
    let report = queue().workers(main).sweep(Crash).run();
    report.assert_passes("none: once; crash: twice");
}

/// Returns the check of a worker that renews the running leases of all jobs with its name, even of those that it has
/// forgotten after an error. A lease lasts for five minutes, and is renewed every minute. The handler takes `seconds`.
pub(crate) fn renewing_by_name(seconds: f64) -> Check {
    renewing(seconds, "5 minutes", "100 years")
}

/// Like [`renewing_by_name`], but with the length of the `lease`, and with the `age` at which a job is no longer renewed.
pub(crate) fn renewing(seconds: f64, lease: &str, age: &str) -> Check {
    async fn renew(process: &Process, name: u64, sql: &str) -> Outcome {
        let db = &mut Connection::open(process).await?;
        loop {
            db.execute(sql, &[&name]).await?;
            sleep(process, 60.0).await;
        }
    }
    async fn work(process: &Process, name: u64, take: &str, seconds: f64) -> Outcome {
        let db = &mut Connection::open(process).await?;
        loop {
            match ids(db, take, &[&name]).await?.pop() {
                Some(job) => {
                    sleep(process, seconds).await;
                    finish(process, db, job).await?;
                }
                None => sleep(process, 45.0).await,
            }
        }
    }
    let extend = format!("due = now() + interval '{lease}'");
    let is_young = format!("created > now() - interval '{age}'");
    let renewal =
        format!("UPDATE job SET {extend} WHERE owner = $1 AND due > now() AND {is_young}");
    let take = claim(&format!("owner = $1, {extend}"), "due <= now()", 1);
    queue().workers(move |process: Process| {
        let renewal = renewal.clone();
        let take = take.clone();
        async move {
            let name = process.random();
            let renewer = process.clone();
            process.spawn(async move {
                while renew(&renewer, name, &renewal).await.is_err() {
                    sleep(&renewer, 60.0).await;
                }
            });
            while work(&process, name, &take, seconds).await.is_err() {
                sleep(&process, 45.0).await;
            }
            Ok(())
        }
    })
}

/// If a kill prevents the deletion, the handled job stays leased for good. Only a late renewal would repeat it.
#[test]
fn a_kill_is_not_blamed_for_a_repetition_that_also_needs_late_timers() {
    let report = renewing_by_name(0.0).sweep(Kill).run();
    report.assert_passes("none, kill: once");
}

/// A worker releases an expired lease at once if its timer was late. With timers on time, it first parks the job for three
/// hours, which is far more than the run with late timers suggests.
#[test]
fn a_job_that_a_witness_leaves_in_another_state_gets_its_own_time_to_recover() {
    const EXPIRED: &str = "owner = 'worker' AND due <= now()";
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let lease = "owner = 'worker', due = now() + interval '20 minutes'";
        let take = claim(lease, "owner IS NULL AND due <= now()", 1);
        loop {
            for job in ids(db, &take, &[]).await? {
                finish(&process, db, job).await?;
            }
            let before = process.monotonic_clock();
            sleep(&process, 60.0).await;
            let is_late = process.monotonic_clock() > before + Duration::from_secs(70);
            let park = if is_late {
                ""
            } else {
                ", due = now() + interval '3 hours'"
            };
            run(
                db,
                &format!("UPDATE job SET owner = NULL{park} WHERE {EXPIRED}"),
            )
            .await?;
        }
    }
    // No witness waits until a handled job leaves the park, so the row only admits that repetition.
    let report = queue().workers(main).sweep(Crash).run();
    report.assert_passes("none: once; crash: at least once");
}

/// A job belongs to a session for as long as that holds its advisory lock, and a failed job is not handed back. The
/// worker replaces a connection that has been idle for five minutes, which happens only if its timers are late.
#[test]
fn a_reconnection_that_late_timers_cause_does_not_retry_a_failed_job() {
    const IDLE_MAX: Duration = Duration::from_secs(300);
    async fn work_until_idle(process: &Process) -> Outcome {
        let db = &mut Connection::open(process).await?;
        let session = process.random() / 2;
        db.execute("SELECT pg_advisory_lock($1::bigint)", &[&session])
            .await?;
        let is_free = "holder IS NULL OR (holder <> $1 AND pg_try_advisory_xact_lock(holder))";
        let take = claim("holder = $1", is_free, 1);
        loop {
            for job in ids(db, &take, &[&session]).await? {
                let line = format!("job {job} handled");
                if process.try_report(line).await.is_ok() {
                    db.execute(DELETE, &[&job]).await?;
                }
            }
            let last_use = process.monotonic_clock();
            sleep(process, 30.0).await;
            if process.monotonic_clock() > last_use + IDLE_MAX {
                return run(db, "SELECT pg_advisory_unlock_all()").await.map(drop);
            }
        }
    }
    async fn main(process: Process) -> Outcome {
        loop {
            work_until_idle(&process).await?;
        }
    }
    let check = queue_with("ALTER TABLE job ADD COLUMN holder bigint").workers(main);
    let report = check.sweep(Error).run();
    report.assert_fails("none: once; error: NEVER");
}
