//! Checks closures of the crate `rowlock` with a real server.

use libtest_mimic::{Failed, Trial};
use rowlock::{Confirmation, Database, Explorer, Verdict};
use rowlock_model::Dialect;
use rowlock_real::server::Installed;
use rowlock_testing::needs::{needs, needs_supervisor};
use sqlx::{Connection, Executor, MySqlConnection, PgConnection};

const NOT_LOST: &str = "no update is lost";

pub(crate) fn trials(installed: &[Installed]) -> Vec<Trial> {
    let trial = |name: &str, dialect, test: fn() -> Result<(), Failed>| {
        let trial = Trial::test(format!("closures::{name}"), test);
        needs_supervisor(needs(trial, dialect, installed))
    };
    vec![
        trial("postgres_confirms", Dialect::Postgres, postgres_confirms),
        trial("mariadb_confirms", Dialect::MariaDb, mariadb_confirms),
        trial(
            "fallback_omits_delays",
            Dialect::Postgres,
            fallback_omits_delays,
        ),
    ]
}

/// Each part of the setup needs the one before it, also on the server.
fn counters(explorer: Explorer) -> Explorer {
    explorer
        .setup("CREATE TABLE counter (n int)")
        .setup_with(|db| async move {
            let insert = "INSERT INTO counter VALUES (5)";
            if db.url().starts_with("postgres") {
                PgConnection::connect(db.url())
                    .await?
                    .execute(insert)
                    .await?;
            } else {
                MySqlConnection::connect(db.url())
                    .await?
                    .execute(insert)
                    .await?;
            }
            Ok(())
        })
        .setup("UPDATE counter SET n = 0")
        .at_end(NOT_LOST, "SELECT n FROM counter WHERE n <> 2")
}

fn postgres_confirms() -> Result<(), Failed> {
    let increment = async |db: Database| {
        let mut connection = PgConnection::connect(db.url()).await?;
        let read = sqlx::query_scalar::<_, i32>("SELECT n FROM counter");
        let n = read.fetch_one(&mut connection).await?;
        let write = sqlx::query("UPDATE counter SET n = $1").bind(n + 1);
        write.execute(&mut connection).await
    };
    let workers = counters(rowlock::postgres())
        .client("worker", increment)
        .count(2);
    let outcome = workers.confirm().assert_violated(NOT_LOST);
    assert_eq!(outcome.confirmation, Some(Confirmation::Confirmed));

    let atomic = counters(rowlock::postgres()).client("worker", async |db| {
        let mut connection = PgConnection::connect(db.url()).await?;
        connection.execute("UPDATE counter SET n = n + 1").await
    });
    let outcome = atomic
        .count(2)
        .options(["--real-server=always"])
        .assert_holds();
    assert!(
        outcome
            .scope
            .is_some_and(|scope| scope.contains("cross-checked"))
    );
    Ok(())
}

fn mariadb_confirms() -> Result<(), Failed> {
    let increment = async |db: Database| {
        let mut connection = MySqlConnection::connect(db.url()).await?;
        let read = sqlx::query_scalar::<_, i32>("SELECT n FROM counter");
        let n = read.fetch_one(&mut connection).await?;
        let write = sqlx::query("UPDATE counter SET n = ?").bind(n + 1);
        write.execute(&mut connection).await
    };
    let workers = counters(rowlock::mariadb())
        .client("worker", increment)
        .count(2);
    let outcome = workers.confirm().assert_violated(NOT_LOST);
    assert_eq!(outcome.confirmation, Some(Confirmation::Confirmed));
    Ok(())
}

/// A real server takes over if the simulator lacks a function, but no lease can expire there.
fn fallback_omits_delays() -> Result<(), Failed> {
    let workers = counters(rowlock::postgres())
        .client("worker", async |db| {
            let mut connection = PgConnection::connect(db.url()).await?;
            let update = "UPDATE counter SET n = n + numnode(to_tsquery('simple', 'a'))";
            connection.execute(update).await
        })
        .count(2)
        .options(["--real-server=always"]);
    let outcome = workers.check()?;
    assert_eq!(outcome.verdict, Verdict::Incomplete, "{outcome}");
    workers.faults("none").assert_holds();
    Ok(())
}
