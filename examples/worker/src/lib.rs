//! A worker that credits each deposit to its account exactly once.
//!
//! This code is generic over [`Host`]. The service runs it on sqlx and Tokio, and `tests/model.rs`
//! runs it under the model checker.

use std::time::Duration;

use rowlock_claims::claim::{
    ClaimError, Clock, Lease, LeaseDelivery, LeaseOptions, Pool, Recovery, Settlement, Shutdown,
    Table,
};
use rowlock_claims::query::{Json, query};
use rowlock_claims::transaction::Transaction;
use rowlock_claims::{DbError, Dialect, Host, Session};
use serde::{Deserialize, Serialize};
use tracing::{Instrument, info, info_span, warn};
use uuid::Uuid;

const MAX_ATTEMPTS: i64 = 10;
const RETRY_DELAY: Duration = Duration::from_secs(10);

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
    pool: &Pool<H>,
    queue: &Lease<H>,
    poll_interval: Duration,
    shutdown: &Shutdown,
) -> Result<(), ClaimError> {
    while !shutdown.is_requested() {
        match process_next(pool, queue).await {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) if error.recovery() == Recovery::GiveUp => return Err(error),
            Err(error) => warn!(error = %redact(&error), "pausing"),
        }
        shutdown.sleep(pool.host(), poll_interval).await;
    }
    Ok(())
}

/// Claims and settles one job. Returns whether there was one.
///
/// # Errors
/// Fails if the claim fails or the job cannot be settled. The job is then delivered again.
pub async fn process_next<H: Host>(pool: &Pool<H>, queue: &Lease<H>) -> Result<bool, ClaimError> {
    let Some(mut delivery) = queue.claim(1).await?.pop() else {
        return Ok(false);
    };
    let span = info_span!("job", id = %delivery.job().id(), attempt = delivery.job().attempt());
    let settled = async {
        let settlement = match handle(pool, &mut delivery).await {
            Ok(()) => {
                info!("credited");
                return Ok(());
            }
            Err(Failure::Permanent(reason)) => {
                warn!(reason, "dead-lettering the job");
                Settlement::DeadLetter
            }
            // The commit may have succeeded. If not, the job returns when its lease expires.
            Err(Failure::Commit(error)) => {
                let error = redact(&ClaimError::Database(error));
                warn!(%error, "the commit was not confirmed; its outcome is unknown");
                return Ok(());
            }
            // Another worker has the job now.
            Err(Failure::Transient(error @ ClaimError::LeaseLost)) => return Err(error),
            Err(Failure::Transient(error)) => {
                warn!(error = %redact(&error), "the job will be retried");
                Settlement::RetryAfter(RETRY_DELAY)
            }
        };
        delivery.settle(settlement).await
    };
    settled.instrument(span).await.map(|()| true)
}

/// Describes an error without the server's message, which can quote row values.
fn redact(error: &ClaimError) -> String {
    match error {
        ClaimError::Connect(error)
        | ClaimError::Database(error)
        | ClaimError::Ambiguous { error, .. } => format!("{:?} ({})", error.class, error.code),
        other => other.to_string(),
    }
}

enum Failure {
    Permanent(&'static str),
    Transient(ClaimError),
    Commit(DbError),
}

impl From<DbError> for Failure {
    fn from(error: DbError) -> Failure {
        Failure::Transient(ClaimError::Database(error))
    }
}

/// Credits the deposit and acknowledges the job in one transaction. Any early return rolls it back.
async fn handle<H: Host>(pool: &Pool<H>, delivery: &mut LeaseDelivery<H>) -> Result<(), Failure> {
    // Checked first, so that a job that crashes its worker is also given up.
    if delivery.job().attempt() > Some(MAX_ATTEMPTS) {
        return Err(Failure::Permanent("too many attempts"));
    }
    let Ok(Json(deposit)) = delivery.job().try_get("payload") else {
        return Err(Failure::Permanent("invalid payload"));
    };
    let mut session = pool.acquire().await?;
    let mut tx = Transaction::begin(&mut *session).await?;
    if !credit(&mut tx, deposit).await? {
        return Err(Failure::Permanent("no such account"));
    }
    // Fails if the lease has expired and another worker has claimed the job.
    let acknowledged = delivery.settle_in(&mut tx, Settlement::Ack).await;
    acknowledged.map_err(Failure::Transient)?;
    tx.commit().await.map_err(Failure::Commit)?;
    session.put_back();
    Ok(())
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
