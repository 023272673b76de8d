//! Workers that go wrong without a fault, but only in a rare order or with several jobs at once.

use rowlock_scripted::Process;
use rowlock_scripted::postgres::{Connection, Value};

use crate::check::{Check, Outcome};
use crate::poller::{
    DELETE, ENQUEUE_AND_NOTIFY, finish, ids, queue, queue_with, report_handled, run, sleep,
};

#[test]
fn workers_whose_polls_are_apart_race_without_a_fault() {
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        let position = ids(db, "SELECT nextval('starts')", &[]).await?[0];
        sleep(&process, position as f64 / 2.0).await;
        loop {
            if let Some(job) = ids(db, "SELECT id FROM job", &[]).await?.pop() {
                db.execute(DELETE, &[&job]).await?;
                report_handled(&process, job);
            }
            sleep(&process, 1.0).await;
        }
    }
    let check = queue_with("CREATE SEQUENCE starts").workers(main);
    check
        .faults("none")
        .budget(5_000)
        .run()
        .assert_fails("none: TWICE");
}

#[test]
fn listening_workers_find_several_jobs_at_once() {
    /// Handles only one of the jobs that it takes.
    async fn main(process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        run(db, "LISTEN jobs").await?;
        loop {
            let claim = "UPDATE job SET attempts = 1 WHERE attempts = 0 RETURNING id";
            match ids(db, claim, &[]).await?.first() {
                Some(job) => finish(&process, db, *job).await?,
                None => process.wait_until(|| db.is_readable()).await,
            }
        }
    }
    let check = queue().with("enqueue", ENQUEUE_AND_NOTIFY).workers(main);
    check
        .faults("none")
        .budget(5_000)
        .run()
        .assert_fails("none: NEVER")
        .assert_says_if_verbose("random run 3 of series 1");
}

/// Runs a statement in a serializable transaction. Returns no ID after a serialization failure.
async fn serializably(db: &mut Connection, sql: &str, values: &[Value<'_>]) -> Outcome<Vec<i64>> {
    run(db, "BEGIN ISOLATION LEVEL SERIALIZABLE").await?;
    let result = ids(db, sql, values).await;
    match db.end_transaction(result).await {
        Err(error) if error.is_serialization_failure() => Ok(Vec::new()),
        result => result,
    }
}

/// Returns the check of a worker that tries this many times to delete a finished job.
fn serializable_queue(attempts: u32) -> Check {
    let main = move |process: Process| async move {
        let db = &mut Connection::open(&process).await?;
        let claim = "UPDATE job SET due = now() + interval '10 minutes' \
                     WHERE id = (SELECT min(id) FROM job WHERE due <= now()) RETURNING id";
        let delete = format!("{DELETE} RETURNING id");
        loop {
            for job in serializably(db, claim, &[]).await? {
                report_handled(&process, job);
                for _ in 0..attempts {
                    if !serializably(db, &delete, &[&job]).await?.is_empty() {
                        break;
                    }
                }
            }
            sleep(&process, 1.0).await;
        }
    };
    // Without an index, each statement locks the whole table.
    let setup = "CREATE TABLE job (id int, due timestamptz DEFAULT now())";
    let check = queue().with("setup", setup).workers(main);
    check.faults("delay").budget(10_000)
}

#[test]
fn late_timers_do_not_excuse_an_acknowledgment_that_fails_in_a_rare_race() {
    serializable_queue(1)
        .run()
        .assert_fails("none: TWICE; delay: twice")
        .assert_says("among transactions (40001)");
}

#[test]
fn a_pass_says_that_larger_tables_can_cause_more_serialization_failures() {
    serializable_queue(100)
        .run()
        .assert_passes("none: once; delay: twice")
        .assert_says("a worker got a serialization failure");
}
