//! Crashes, lost connections and errors of closures.

use crate::{RUNS_ONCE, RUNS_TWICE, jobs, script, send};

#[test]
fn faults_apply_to_closures() {
    let steps = [
        "UPDATE job SET runs = 1 WHERE id = 1",
        "UPDATE job SET runs = 1 WHERE id = 2",
    ];
    let worker = script(jobs(), "worker", &steps).allow_no_contention();
    let worker = worker.at_end(
        "both or neither",
        "SELECT sum(runs) FROM job HAVING sum(runs) = 1",
    );
    worker.assert_holds();
    worker
        .clone()
        .faults("delay,crash")
        .assert_violated("both or neither");
    worker
        .clone()
        .may_fail()
        .faults("delay,kill")
        .assert_violated("both or neither");
    worker
        .may_fail()
        .faults("delay,drop")
        .assert_violated("both or neither");
}

#[test]
fn a_lost_reply_makes_a_retry_apply_twice() {
    jobs()
        .client("worker", |db| async move {
            let add = || send(db.clone(), "UPDATE job SET runs = runs + 1");
            match add().await {
                Ok(()) => Ok(()),
                Err(_) => add().await,
            }
        })
        .faults("delay,drop")
        .never(RUNS_ONCE, RUNS_TWICE)
        .assert_violated(RUNS_ONCE);
}

const LOCK: &str = "SELECT pg_advisory_lock(7)";

#[test]
fn a_lock_on_a_connection_that_goes_out_of_scope_is_neither_a_leak_nor_a_pass() {
    async fn lock(db: rowlock::Database) -> Result<(), tokio_postgres::Error> {
        let (client, connection) = tokio_postgres::connect(db.url(), tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute(LOCK).await
    }
    for locker in [
        script(jobs(), "worker", &[LOCK]),
        jobs().client("worker", lock),
    ] {
        let outcome = locker.count(2).check().unwrap().to_string();
        assert!(
            outcome.contains("incomplete: `no leak` is undecided"),
            "{outcome}"
        );
    }
}

/// Takes an advisory lock, and leaves its connection open.
pub(crate) async fn leak_a_lock(db: rowlock::Database) -> sqlx::Result<()> {
    let mut connection = <sqlx::PgConnection as sqlx::Connection>::connect(db.url()).await?;
    sqlx::raw_sql(LOCK).execute(&mut connection).await?;
    std::mem::forget(connection);
    Ok(())
}

#[test]
fn exiting_releases_locks_but_counts_as_a_leak() {
    let lockers = jobs().client("worker", leak_a_lock).count(2);
    lockers.assert_violated("no leak");
    // Any stated property replaces the check for leaks. The workers write no table, so it reads none.
    lockers
        .never("no row", "SELECT 1 WHERE false")
        .assert_holds();
}

#[test]
fn an_error_of_a_closure_is_a_violation() {
    let inserters = script(jobs(), "worker", &["INSERT INTO job (id) VALUES (4)"]).count(2);
    let checked = inserters.clone().never(RUNS_ONCE, RUNS_TWICE);
    let outcome = checked.assert_violated("failed");
    assert!(outcome.to_string().contains("23505"), "{outcome}");
    checked.may_fail().assert_holds();
    // The second worker also fails when it runs after the first, so this is not a race.
    inserters.assert_holds();
}

#[test]
fn a_shutdown_completes_the_idle_future_and_the_contract_still_holds() {
    let outcome = jobs()
        .client("worker", |db| async move {
            let mut idle = db.idle();
            let (client, connection) =
                tokio_postgres::connect(db.url(), tokio_postgres::NoTls).await?;
            tokio::spawn(connection);
            loop {
                client.batch_execute("BEGIN").await?;
                for row in client
                    .query("DELETE FROM job WHERE id < 0 RETURNING (-id)::text", &[])
                    .await?
                {
                    rowlock::report(format!("job {} handled", row.get::<_, &str>(0)));
                }
                client.batch_execute("COMMIT").await?;
                if tokio::time::timeout(std::time::Duration::from_secs(600), &mut idle)
                    .await
                    .is_ok()
                {
                    return Ok::<_, tokio_postgres::Error>(());
                }
            }
        })
        .count(2)
        .enqueue("INSERT INTO job (id) VALUES (-{n})")
        .handled("job {n} handled")
        .faults("outage,shutdown")
        .budget(12_000)
        .assert_holds();
    let text = Vec::from_iter(outcome.to_string().split_whitespace()).join(" ");
    // A worker that the signal had killed would repeat its job.
    assert!(text.contains("shutdown once"), "{text}");
    assert!(!text.contains("SIGTERM"), "{text}");
}

#[test]
fn only_try_report_lets_a_handler_fail() {
    async fn work(db: rowlock::Database, can_fail: bool) -> Result<(), tokio_postgres::Error> {
        let (client, connection) = tokio_postgres::connect(db.url(), tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        let take = "DELETE FROM job WHERE id < 0 RETURNING (-id)::text";
        loop {
            for row in client.query(take, &[]).await? {
                let line = format!("job {} handled", row.get::<_, &str>(0));
                if !can_fail {
                    rowlock::report(line);
                } else if let Err(error) = rowlock::try_report(line) {
                    eprintln!("{error}");
                }
            }
            tokio::time::sleep(std::time::Duration::from_secs(600)).await;
        }
    }
    for (can_fail, row) in [(true, "error not retried"), (false, "error unknown")] {
        let outcome = jobs()
            .client_with("worker", can_fail, work)
            .count(2)
            .enqueue("INSERT INTO job (id) VALUES (-{n})")
            .handled("job {n} handled")
            .faults("delay,error")
            .budget(4_000)
            .check()
            .unwrap();
        let text = Vec::from_iter(outcome.to_string().split_whitespace()).join(" ");
        assert!(text.contains(row), "{text}");
    }
}
