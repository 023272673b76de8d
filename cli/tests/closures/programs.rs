//! What Rowlock makes of the statements that closures send through sqlx.

use rowlock::Verdict;
use sqlx::postgres::PgPoolOptions;
use sqlx::{Connection, PgConnection};

use crate::{RUNS_ONCE, RUNS_TWICE, jobs, script, send_all};

#[test]
#[ignore = "long"]
fn a_closure_runs_once_per_history() {
    let outcome = jobs()
        .client("worker", |db| async move {
            let mut connection = PgConnection::connect(db.url()).await?;
            let claim = "UPDATE job SET runs = runs + 1 WHERE id = (
                SELECT id FROM job WHERE runs = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
                ) RETURNING id";
            while !sqlx::raw_sql(claim)
                .fetch_all(&mut connection)
                .await?
                .is_empty()
            {}
            Ok(())
        })
        .count(3)
        .faults("none")
        .never(RUNS_ONCE, RUNS_TWICE)
        .at_end("all jobs run", "SELECT id FROM job WHERE runs = 0")
        .assert_holds();
    // A worker claims one of the 8 subsets of the jobs, and each history is run at most once with the
    // name of each of the three workers.
    assert!((8..=24).contains(&outcome.program_runs), "{outcome}");
}

#[test]
fn generated_savepoint_names_are_not_nondeterminism() {
    jobs()
        .client("worker", |db| {
            let name = format!("\"s{}_x1\"", 140_000_000 + std::process::id());
            let statements = [
                "BEGIN".to_owned(),
                format!("SAVEPOINT {name}"),
                "UPDATE job SET runs = 1".to_owned(),
                format!("ROLLBACK TO SAVEPOINT {name}"),
                "COMMIT".to_owned(),
            ];
            send_all(db, statements.into())
        })
        .count(2)
        .never("the update is undone", "SELECT id FROM job WHERE runs > 0")
        .assert_holds();
}

#[test]
fn every_use_of_a_generated_name_is_renamed() {
    let steps = [
        "BEGIN; SAVEPOINT sp_123456",
        "RELEASE SP_123456",
        "DECLARE c_123456 CURSOR FOR SELECT 1",
        "FETCH c_123456",
        "UPDATE job SET runs = runs + 1",
        "COMMIT",
    ];
    let workers = script(jobs(), "worker", &steps).count(2);
    workers
        .never(RUNS_ONCE, RUNS_TWICE)
        .assert_violated(RUNS_ONCE);
}

#[test]
fn serializability_is_checked_beside_a_column_that_is_not_modeled() {
    let counter = |steps: &[&str]| {
        let setup = "CREATE TABLE page (views int, words varbit(8));
            INSERT INTO page (views) VALUES (0)";
        script(rowlock::postgres().setup(setup), "reader", steps)
            .count(2)
            .never(
                "views are counted",
                "SELECT views FROM page WHERE views < 0",
            )
            .options(["--guarantee", "serializable"])
    };
    counter(&["UPDATE page SET views = views + 1"]).assert_holds();
    let read_then_write = [
        "BEGIN",
        "SELECT views FROM page",
        "UPDATE page SET views = 1",
        "COMMIT",
    ];
    counter(&read_then_write).assert_violated("serializable");
    let isolated = counter(&read_then_write)
        .may_fail()
        .isolation("repeatable read");
    isolated.assert_holds();
}

#[test]
#[ignore = "long"]
fn endless_polling_does_not_hold_and_hides_no_violation() {
    let poller = script(
        jobs(),
        "poller",
        &["SELECT runs FROM job WHERE id = 1"; 500],
    );
    let poller = poller.never(RUNS_ONCE, RUNS_TWICE);
    assert_ne!(poller.check().unwrap().verdict, Verdict::Holds);
    script(poller, "writer", &["UPDATE job SET runs = 2 WHERE id = 1"]).assert_violated(RUNS_ONCE);
}

#[test]
#[ignore = "long"]
fn a_pool_of_32_connections_works() {
    jobs()
        .client("worker", |db| async move {
            let options = PgPoolOptions::new().min_connections(32).max_connections(32);
            let pool = options.connect(db.url()).await?;
            for _ in 0..2 {
                let add = sqlx::raw_sql("UPDATE job SET runs = runs + 1 WHERE id = 1");
                add.execute(&pool).await?;
            }
            Ok(())
        })
        .count(2)
        .at_end(
            "no update is lost",
            "SELECT id FROM job WHERE id = 1 AND runs <> 4",
        )
        .assert_holds();
}

#[test]
fn two_tasks_of_one_process_have_a_check_and_an_act() {
    async fn work(url: &str) -> sqlx::Result<()> {
        let mut connection = PgConnection::connect(url).await?;
        let claim = sqlx::query("SELECT runs FROM job WHERE runs = 0 LIMIT 1 FOR UPDATE");
        if claim.fetch_optional(&mut connection).await?.is_some() {
            let finish = sqlx::query("UPDATE job SET runs = 1");
            finish.execute(&mut connection).await?;
            rowlock::report("handled");
        }
        Ok(())
    }
    let outcome = jobs()
        .client("worker", |db| async move {
            tokio::try_join!(work(db.url()), work(db.url()))
        })
        .at_most_once(RUNS_ONCE, "handled")
        .options(["--fixes=auto"])
        .assert_violated(RUNS_ONCE);
    assert!(
        outcome.check.is_some() && outcome.act.is_some(),
        "{outcome}"
    );
    let advice = "check and write in one transaction";
    assert!(outcome.to_string().contains(advice), "{outcome}");
}

#[test]
fn a_missing_report_is_named_and_routine_steps_are_left_out() {
    let outcome = jobs()
        .client("worker", |db| async move {
            let mut connection = PgConnection::connect(db.url()).await?;
            let claim = sqlx::query("UPDATE job SET runs = 1 WHERE id = 1 AND runs = 0");
            if claim.execute(&mut connection).await?.rows_affected() > 0 {
                rowlock::report("job 1 handled");
            }
            Ok::<(), sqlx::Error>(())
        })
        .count(2)
        .faults("delay,crash")
        .at_least_once("not lost", "job 1 handled")
        .options(["--fixes=auto"])
        .assert_violated("not lost");
    let text = outcome.to_string();
    assert!(
        text.contains("`job 1 handled` was never reported"),
        "{text}"
    );
    assert!(!text.contains("/* Parse */"), "{text}");
    // No transactions overlap, so no isolation level is worth a trial.
    assert!(!text.contains("SERIALIZABLE"), "{text}");
    assert!(text.matches("disconnected").count() <= 1, "{text}");
}

/// The server could notice the twenty disconnects in a million combinations.
#[test]
fn closing_idle_connections_does_not_multiply_the_states() {
    jobs()
        .client("worker", |db| async move {
            let mut connections = Vec::new();
            for _ in 0..10 {
                let mut connection = PgConnection::connect(db.url()).await?;
                sqlx::raw_sql("SELECT 1").execute(&mut connection).await?;
                connections.push(connection);
            }
            let claim = sqlx::raw_sql("UPDATE job SET runs = runs + 1 WHERE id = 1 AND runs = 0");
            claim.execute(&mut connections[0]).await
        })
        .count(2)
        .faults("none")
        .never(RUNS_ONCE, RUNS_TWICE)
        .options(["--max-states=20000"])
        .assert_holds();
}
