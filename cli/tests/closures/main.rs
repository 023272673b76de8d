//! Checks closures through the crate `rowlock`. These tests belong to this package so that Cargo builds
//! the command for them.

#![cfg(target_os = "linux")]

mod claim_library;
mod faults;
mod interface;
mod mysql;
mod programs;
mod source_lines;
mod sqlite;
mod stored;
mod suites;
mod time;

use rowlock::{Database, Explorer};
use sqlx::{AssertSqlSafe, Connection, PgConnection};

const RUNS_ONCE: &str = "a job runs once";
const RUNS_TWICE: &str = "SELECT id FROM job WHERE runs > 1";

fn jobs() -> Explorer {
    rowlock::postgres().setup(
        "CREATE TABLE job (id int PRIMARY KEY, owner uuid, until timestamptz, runs int);
         INSERT INTO job (id, runs) VALUES (1, 0), (2, 0), (3, 0)",
    )
}

/// Sends each statement as a simple query on one connection.
async fn send_all(db: Database, statements: Vec<String>) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(db.url()).await?;
    for statement in statements {
        let statement = sqlx::raw_sql(AssertSqlSafe(statement));
        statement.execute(&mut connection).await?;
    }
    Ok(())
}

async fn send(db: Database, statement: impl Into<String>) -> sqlx::Result<()> {
    send_all(db, vec![statement.into()]).await
}

fn script(explorer: Explorer, name: &str, statements: &[&str]) -> Explorer {
    let statements = statements.iter().map(|sql| sql.to_string());
    explorer.client_with(name, statements.collect(), send_all)
}
