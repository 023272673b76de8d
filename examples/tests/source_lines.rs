//! The source lines of the statements that clients send through their drivers.
//! The tests are in this package because it has debug information in every profile.
//!
//! Each statement ends with a number. If it must have a location, a comment on its line repeats that.

use rowlock_embedded::{Clients, Explorer, Verdict};
use sqlx::PgPool;
use tokio_postgres::{Client, NoTls};

/// Asserts that exactly the statements with these numbers have a location, and that it is their own.
fn assert_located<Fut>(main: fn(String) -> Fut, expected: &str)
where
    Fut: Future<Output = ()> + 'static,
{
    let explorer = Explorer::new(rowlock_embedded::postgres())
        .setup("CREATE TABLE counter (n int); INSERT INTO counter VALUES (0)")
        .client("worker", main)
        .never("written", "SELECT n FROM counter WHERE n > 0");
    let Verdict::Violated(violation) = explorer.record_traces().run().unwrap().verdict else {
        panic!("the counter was not written");
    };
    let mut located = String::new();
    for (at, stack) in &violation.stacks {
        let statement = violation.schedule.events[*at].statement.as_ref();
        let last = statement.and_then(|statement| statement.sql.chars().last());
        if let Some(number) = last.filter(char::is_ascii_digit) {
            let mut lines = include_str!("source_lines.rs").lines();
            let line = lines.nth(stack[0].line as usize - 1).unwrap();
            assert!(line.ends_with(&format!("// {number}")), "{number}: {line}");
            located.push(number);
        }
    }
    assert_eq!(located, expected);
}

#[test]
fn sqlx_statements_outside_spawned_tasks() {
    async fn main(url: String) {
        let pool = PgPool::connect(&url).await.unwrap();
        sqlx::query("SELECT 1").execute(&pool).await.unwrap(); // 1
        let shared = pool.clone();
        let task = tokio::spawn(async move { sqlx::query("SELECT 2").execute(&shared).await });
        task.await.unwrap().unwrap();
        let write = sqlx::query("UPDATE counter SET n = 3");
        write.execute(&pool).await.unwrap(); // 3
    }
    assert_located(main, "13");
}

async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

#[test]
fn tokio_postgres_statements_that_wait_alone() {
    async fn main(url: String) {
        let client = connect(&url).await;
        let other = connect(&url).await;
        client.query("SELECT 4", &[]).await.unwrap(); // 4
        let first = async { client.batch_execute("SELECT 5").await };
        let second = async { client.batch_execute("SELECT 6").await }; // 6
        tokio::try_join!(biased; first, second).unwrap();
        let concurrent = tokio::try_join!(
            client.batch_execute("SELECT 7"),
            other.batch_execute("SELECT 8"),
        );
        concurrent.unwrap();
        let write = "UPDATE counter SET n = 9";
        client.execute(write, &[]).await.unwrap(); // 9
    }
    assert_located(main, "469");
}
