//! A worker that credits each deposit to its account exactly once.
//!
//! This code is generic over [`Host`]. The service runs it on sqlx and Tokio, and `tests/model.rs`
//! runs it under the model checker.

use std::time::Duration;

use rowlock_claims::claim::{
    ClaimError, Clock, Job, JobError, JobTransaction, Lease, LeaseOptions, Shutdown, Table,
    TransactionalHandler, WorkerOptions, run_worker,
};
use rowlock_claims::query::{Json, query};
use rowlock_claims::{DbError, Dialect, Host, Session};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The payload of a job.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Deposit {
    /// The id of the account.
    pub account: i64,
    /// The amount to add.
    pub cents: i64,
}

/// Adds a job. Call this in the transaction that causes the deposit.
///
/// # Errors
/// Returns the error from the database.
pub async fn enqueue(db: &mut impl Session, id: Uuid, deposit: Deposit) -> Result<(), DbError> {
    let sql = match db.dialect() {
        Dialect::Postgres => "INSERT INTO job (id, payload) VALUES ($1::uuid, $2::jsonb)",
        _ => "INSERT INTO job (id, payload) VALUES (?, ?)",
    };
    query(sql).bind(id).bind(Json(deposit)).execute(db).await?;
    Ok(())
}

/// Declares the job table.
pub fn table() -> Table {
    Table::new("job", "id")
        .uuid_id()
        .payload(["payload"])
        .attempt("attempt")
        .retry_after("run_at")
        .locked_until("locked_until")
        .dead_letter_table("dead_job")
}

/// Returns the options of the queue: leases of 30 seconds on the server's clock.
pub fn options() -> LeaseOptions {
    LeaseOptions {
        clock: Clock::Database,
        ..LeaseOptions::default()
    }
}

/// Processes jobs until shutdown is requested. A job that has been claimed is finished first.
///
/// # Errors
/// Fails if retrying cannot help, for example because a table is missing.
pub async fn run<H: Host>(
    queue: &Lease<H>,
    poll_interval: Duration,
    shutdown: &Shutdown,
) -> Result<(), ClaimError> {
    let options = WorkerOptions {
        poll_interval,
        ..WorkerOptions::default()
    };
    run_worker(queue, &CreditDeposit, &options, shutdown).await?;
    Ok(())
}

/// The handler. The worker commits its credit together with the acknowledgment of the job, and
/// retries the job after an error.
#[derive(Clone, Copy, Debug)]
pub struct CreditDeposit;

impl<H: Host> TransactionalHandler<H> for CreditDeposit {
    async fn handle(&self, job: &Job, tx: &mut JobTransaction<H>) -> Result<(), JobError> {
        let Json(deposit) = job.try_get("payload").map_err(JobError::permanent)?;
        if credit(tx, deposit).await? {
            Ok(())
        } else {
            Err(JobError::permanent("no such account"))
        }
    }
}

/// Adds the deposit to its account, and returns whether the account exists.
///
/// # Errors
/// Returns the error from the database.
pub async fn credit(db: &mut impl Session, deposit: Deposit) -> Result<bool, DbError> {
    let sql = match db.dialect() {
        Dialect::Postgres => "UPDATE account SET balance = balance + $1 WHERE id = $2",
        _ => "UPDATE account SET balance = balance + ? WHERE id = ?",
    };
    let update = query(sql).bind(deposit.cents).bind(deposit.account);
    Ok(update.execute(db).await?.affected == 1)
}
