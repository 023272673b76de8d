//! The source lines of the statements that clients send through their drivers.
//!
//! Each statement inserts a number, and the last one inserts 0. If a statement must have a location, a
//! comment on its line repeats its number.

use std::time::Duration;

use rowlock::{Database, Explorer};
use sqlx::{Connection, Executor, MySqlPool, PgConnection, PgPool};
use tokio_postgres::{Client, NoTls};

/// Asserts that exactly the statements with these numbers have a location, and that it is their own.
/// The rollback of a dropped transaction has no line of its own, so it must have no location.
#[track_caller]
fn assert_located(explorer: Explorer, expected: &str) {
    let outcome = explorer
        .setup("CREATE TABLE t (n int)")
        .never("finished", "SELECT count(*) FROM t HAVING min(n) = 0")
        .assert_violated("finished");
    let source = Vec::from_iter(include_str!("source_lines.rs").lines());
    let mut located = Vec::new();
    for step in outcome.to_string().lines() {
        let Some((_, rest)) = step.split_once("source_lines.rs:") else {
            continue;
        };
        assert!(!step.contains("ROLLBACK"), "{step}");
        if let Some((_, values)) = rest.split_once("VALUES (") {
            let number = values.chars().next().unwrap();
            let line = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap();
            let line = source[line.parse::<usize>().unwrap() - 1];
            assert!(line.ends_with(&format!("// {number}")), "{number}: {line}");
            located.push(number);
        }
    }
    located.sort_unstable();
    assert_eq!(String::from_iter(located), expected);
}

#[test]
fn sqlx_statements_in_any_task_or_thread() {
    async fn main(db: Database) -> Result<(), Box<dyn std::error::Error>> {
        let pool = PgPool::connect(db.url()).await?;
        pool.execute("INSERT INTO t VALUES (1)").await?; // 1

        let shared = pool.clone();
        let task = tokio::spawn(async move {
            shared.execute("INSERT INTO t VALUES (2)").await // 2
        });
        task.await??;

        let first = async { pool.execute("INSERT INTO t VALUES (3)").await }; // 3
        let second = async { pool.execute("INSERT INTO t VALUES (4)").await }; // 4
        tokio::try_join!(first, second)?;

        let query = sqlx::query("INSERT INTO t VALUES (5)").execute(&pool);
        tokio::time::timeout(Duration::from_secs(3600), query).await??; // 5

        let shared = pool.clone();
        let thread = tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Handle::current();
            runtime.block_on(shared.execute("INSERT INTO t VALUES (6)")) // 6
        });
        thread.await??;

        // This task runs none of our code.
        tokio::spawn(pool.execute("INSERT INTO t VALUES (7)")).await??;

        let mut connection = PgConnection::connect(db.url()).await?;
        drop(connection.begin().await?);
        connection.execute("INSERT INTO t VALUES (0)").await?; // 0
        Ok(())
    }
    assert_located(rowlock::postgres().client("worker", main), "0123456");
}

#[test]
fn sqlx_statements_on_mysql() {
    let explorer = rowlock::mysql().client("worker", |db| async move {
        let pool = MySqlPool::connect(db.url()).await?;
        let query = sqlx::query("INSERT INTO t VALUES (0)");
        query.execute(&pool).await // 0
    });
    assert_located(explorer, "0");
}

async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    // The connection writes from this line, which is never the line of a statement.
    tokio::spawn(async move { connection.await.unwrap() });
    client
}

async fn with_tokio_postgres(db: Database) -> Result<(), Box<dyn std::error::Error>> {
    let mut client = connect(db.url()).await;
    let other = connect(db.url()).await;
    client.query("INSERT INTO t VALUES (1)", &[]).await?; // 1

    // Only the last statement of a pipeline has a location.
    let first = async { client.batch_execute("INSERT INTO t VALUES (2)").await };
    let second = async { client.batch_execute("INSERT INTO t VALUES (3)").await }; // 3
    tokio::try_join!(biased; first, second)?;

    let first = async { client.batch_execute("INSERT INTO t VALUES (4)").await }; // 4
    let second = async { other.batch_execute("INSERT INTO t VALUES (5)").await }; // 5
    tokio::try_join!(first, second)?;

    let task = tokio::spawn(async move {
        other.execute("INSERT INTO t VALUES (6)", &[]).await?; // 6
        other.batch_execute("INSERT INTO t VALUES (7)").await // 7
    });
    task.await??;

    drop(client.transaction().await?);
    client.batch_execute("INSERT INTO t VALUES (0)").await?; // 0
    Ok(())
}

#[test]
fn tokio_postgres_statements_in_any_task() {
    let explorer = rowlock::postgres().client("worker", with_tokio_postgres);
    assert_located(explorer, "0134567");
}

#[test]
#[ignore = "long"]
fn tokio_postgres_statements_on_a_real_server() {
    let explorer = rowlock::postgres().client("worker", with_tokio_postgres);
    assert_located(explorer.on("postgres"), "0134567");
}

#[test]
fn a_race_shows_its_whole_calls_and_their_sql() {
    const READ: &str = "SELECT runs FROM job WHERE id = $1";
    async fn claim(db: Database) -> sqlx::Result<()> {
        let pool = PgPool::connect(db.url()).await?;
        let runs: i32 = sqlx::query_scalar(READ).bind(1).fetch_one(&pool).await?;
        sqlx::query("UPDATE job SET runs = runs + $1 WHERE id IN ($2, $3)")
            .bind(1 - runs)
            .bind(1)
            .bind(7)
            .execute(&pool)
            .await?; // the end of the act
        Ok(())
    }
    let explorer = crate::jobs().client("worker", claim).count(2);
    let explorer = explorer.never(crate::RUNS_ONCE, crate::RUNS_TWICE);
    let report = explorer.assert_violated(crate::RUNS_ONCE).to_string();
    for part in [READ, "UPDATE job SET", ".bind(7)", "the end of the act"] {
        assert_eq!(report.matches(part).count(), 1, "{part}: {report}");
    }
}
