//! Checks closures that share a SQLite file.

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
    rowlock::sqlite()
        .setup("CREATE TABLE job (id int PRIMARY KEY, runs int); INSERT INTO job VALUES (1, 0)")
        .client_with("worker", locks, claim)
        .count(2)
        .never(RUNS_ONCE, RUNS_TWICE)
}

#[test]
fn a_claim_needs_begin_immediate() {
    workers(false).assert_violated(RUNS_ONCE);
    workers(true).assert_holds();
}
