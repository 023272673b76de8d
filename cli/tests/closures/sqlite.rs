//! Checks closures that share a SQLite file.

use std::time::Duration;

use rowlock::{Database, Explorer};
use sqlx::{Connection, Executor, SqliteConnection};

use crate::{RUNS_ONCE, RUNS_TWICE};

async fn claim(db: Database, locks: bool) -> sqlx::Result<()> {
    assert!(db.path().is_file());
    let mut connection = SqliteConnection::connect(db.url()).await?;
    if locks {
        connection.execute("BEGIN IMMEDIATE").await?;
    }
    let select = sqlx::query_scalar("SELECT id FROM job WHERE runs = 0");
    let jobs: Vec<i64> = select.fetch_all(&mut connection).await?;
    for job in jobs {
        let update = sqlx::query("UPDATE job SET runs = runs + 1 WHERE id = ?");
        update.bind(job).execute(&mut connection).await?;
    }
    if locks {
        connection.execute("COMMIT").await?;
    }
    connection.close().await
}

fn workers(locks: bool) -> Explorer {
    one_job().client_with("worker", locks, claim).count(2)
}

fn one_job() -> Explorer {
    rowlock::sqlite()
        .setup("CREATE TABLE job (id int PRIMARY KEY, runs int); INSERT INTO job VALUES (1, 0)")
        .never(RUNS_ONCE, RUNS_TWICE)
}

/// Polls until it is told that it is idle.
async fn poll(db: Database) -> sqlx::Result<()> {
    loop {
        claim(db.clone(), true).await?;
        if tokio::time::timeout(Duration::from_secs(1), db.idle())
            .await
            .is_ok()
        {
            return Ok(());
        }
    }
}

#[test]
fn a_worker_stops_when_it_is_idle() {
    one_job().client("worker", poll).count(2).assert_holds();
}

#[test]
fn a_claim_needs_begin_immediate() {
    workers(false).assert_violated(RUNS_ONCE);
    workers(true).assert_holds();
}
