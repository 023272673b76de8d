//! Workers that differ in their reaction to `SIGTERM`.

use rowlock_model::fault::FaultKind::Shutdown;
use rowlock_scripted::Process;
use rowlock_scripted::postgres::Connection;

use crate::check::{Check, Outcome, Report};
use crate::poller::{
    DELETE, Poller, finish, ids, is_stopped_within, lease, queue, queue_with, run,
};
use crate::recovery::exhaust_reserve;

const HAND_BACK: &str = "UPDATE job SET due = now() WHERE id = $1";

/// A worker that stops as soon as it gets `SIGTERM`, even in its handler.
#[derive(Clone)]
struct Interruptible {
    claim: String,
    handler_seconds: f64,
    /// The statement for a job whose handler was interrupted, with the ID of the job as `$1`.
    cleanup: Option<&'static str>,
}

impl Interruptible {
    fn new(cleanup: Option<&'static str>) -> Interruptible {
        Interruptible {
            claim: lease("1 minute", 1),
            handler_seconds: 3.0,
            cleanup,
        }
    }

    fn check(self) -> Check {
        queue().workers(move |process| {
            let worker = self.clone();
            async move {
                process.catch_sigterm();
                let db = &mut Connection::open(&process).await?;
                while !process.has_got_sigterm() {
                    worker.poll(&process, db).await?;
                }
                Ok(())
            }
        })
    }

    async fn poll(&self, process: &Process, db: &mut Connection) -> Outcome {
        let Some(job) = ids(db, &self.claim, &[]).await?.pop() else {
            is_stopped_within(process, 20.0).await;
            return Ok(());
        };
        if self.handler_seconds == 0.0 || !is_stopped_within(process, self.handler_seconds).await {
            finish(process, db, job).await?;
        } else if let Some(sql) = self.cleanup {
            db.execute(sql, &[&job]).await?;
        }
        Ok(())
    }
}

/// Asserts that a check passes at all points, with this `result` for shutdowns and only this `note` in
/// that row.
fn assert_passes(check: Check, result: &str, note: Option<&str>) -> Report {
    let report = check.faults("delay,shutdown").budget(12_000).run();
    report
        .assert_passes(&format!("none: once; {result}"))
        .assert_says("at 3 of 3 places")
        .assert_omits("faults at only")
        .assert_omits("it is unknown whether")
        .assert_omits("your deployment must restart it")
        .assert_says(note.unwrap_or_default());
    let notes = report.text().matches("note: worker-").count();
    assert_eq!(notes, usize::from(note.is_some()));
    report
}

const ONCE: &str = "delay: twice; shutdown: once";

#[test]
fn a_worker_that_hands_its_job_back_gets_no_note() {
    let check = Interruptible::new(Some(HAND_BACK)).check();
    assert_passes(check, ONCE, None).assert_omits("saw no sleep");
}

#[test]
fn a_note_names_a_job_that_is_left_claimed() {
    let check = Interruptible::new(None).check();
    assert_passes(check, ONCE, Some("still claimed, which then waited"))
        .assert_omits("saw no sleep");
}

#[test]
fn a_note_says_that_a_handler_without_a_wait_gets_no_signal() {
    let worker = Interruptible {
        handler_seconds: 0.0,
        ..Interruptible::new(Some(HAND_BACK))
    };
    assert_passes(worker.check(), ONCE, None).assert_says("saw no sleep");
}

fn oblivious() -> Poller {
    Poller {
        handler: (1, 3.0),
        ..Poller::new(lease("1 minute", 1))
    }
}

#[test]
fn a_worker_without_a_signal_handler_repeats_a_job() {
    let note = Some("was ended by SIGTERM at once");
    assert_passes(oblivious().check(), "delay, shutdown: twice", note).assert_omits("saw no sleep");
}

#[test]
fn a_worker_that_ignores_the_signal_is_killed() {
    let check = queue().workers(|process| {
        process.catch_sigterm();
        oblivious().main(process)
    });
    let note = Some("was still running 30 s after SIGTERM");
    assert_passes(check, ONCE, note).assert_omits("saw no sleep");
}

fn assert_loses_job(check: Check) {
    check
        .sweep(Shutdown)
        .run()
        .assert_fails("none: once; shutdown: NEVER")
        .assert_says_if_verbose("and ends within a second")
        .assert_omits("crashed in step");
}

#[test]
fn a_worker_discards_the_job_that_it_has_leased() {
    assert_loses_job(Interruptible::new(Some(DELETE)).check());
}

/// No write precedes the handler, so the signal must be aimed at the wait after a query.
#[test]
fn a_worker_discards_the_job_that_it_has_locked() {
    let worker = Interruptible {
        claim: "SELECT id FROM job WHERE pg_try_advisory_lock(id) LIMIT 1 FOR UPDATE".into(),
        ..Interruptible::new(Some(DELETE))
    };
    assert_loses_job(worker.check());
}

/// The worker claims a single job with another statement than a batch, and hands back only a batch. A
/// shutdown that was always tried with two jobs would never strike after that statement.
#[test]
fn a_worker_discards_a_single_job_but_hands_back_a_batch() {
    async fn main(process: Process) -> Outcome {
        process.catch_sigterm();
        let db = &mut Connection::open(&process).await?;
        while !is_stopped_within(&process, 20.0).await {
            run(db, "SELECT pg_advisory_lock(1)").await?;
            let (claim, cleanup) = match ids(db, "SELECT id FROM job WHERE due <= now()", &[])
                .await?
                .len()
            {
                0 | 1 => (lease("1 minute", 1) + ", owner", DELETE),
                _ => (lease("1 minute", 2), HAND_BACK),
            };
            let jobs = ids(db, &claim, &[]).await?;
            run(db, "SELECT pg_advisory_unlock(1)").await?;
            for job in jobs {
                if is_stopped_within(&process, 3.0).await {
                    db.execute(cleanup, &[&job]).await?;
                } else {
                    finish(&process, db, job).await?;
                }
            }
        }
        Ok(())
    }
    assert_loses_job(queue().workers(main));
}

/// Returns the check of a worker that takes jobs only while it is registered, and whose cleanup removes all
/// registrations. The budget ends when a worker has seen a job that is a day old in this many `polls`, if any.
fn unregistering(polls: Option<u32>) -> Check {
    let main = move |process: Process| async move {
        process.catch_sigterm();
        let db = &mut Connection::open(&process).await?;
        run(db, "INSERT INTO node VALUES (pg_backend_pid())").await?;
        let worker = Interruptible::new(Some(HAND_BACK));
        let old_jobs = "SELECT 1 FROM job WHERE created < now() - interval '1 day'";
        let mut sightings = 0;
        while !process.has_got_sigterm() {
            if run(db, "SELECT 1 FROM node WHERE pid = pg_backend_pid()").await? {
                worker.poll(&process, db).await?;
                continue;
            }
            if polls.is_some() && run(db, old_jobs).await? {
                sightings += 1;
            }
            if Some(sightings) == polls {
                exhaust_reserve();
            }
            is_stopped_within(&process, 20.0).await;
        }
        run(db, "DELETE FROM node").await.map(drop)
    };
    queue_with("CREATE TABLE node (pid int)").workers(main)
}

#[test]
fn a_restarted_worker_does_not_hide_that_its_shutdown_has_stopped_the_other() {
    unregistering(None)
        .sweep(Shutdown)
        .run()
        .assert_fails("none: once; shutdown: violated: every worker keeps taking jobs")
        .assert_says("takes no job after the shutdown of another worker");
}

#[test]
fn a_worker_that_has_left_a_job_waiting_for_a_day_is_no_standby() {
    unregistering(Some(10))
        .faults("shutdown")
        .budget(10_000)
        .run()
        .assert_inconclusive("a job may have been lost")
        .assert_says("shutdown unknown");
}
