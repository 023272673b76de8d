//! Checks `run_worker` of the claim library as an unmodified program on sqlx, against the contract of
//! a job queue and with every kind of fault.

use std::time::Duration;

use rowlock::{Database, Explorer};
use rowlock_claims::claim::{
    Advisory, AdvisoryOptions, Handler, Job, JobQueue, Lease, LeaseOptions, RowLock,
    RowLockOptions, Settlement, Shutdown, Table, WorkerOptions, run_worker,
};
use rowlock_claims::sqlx::{Driver, SqlxHost};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[derive(Clone, Copy, Deserialize, Serialize)]
enum Strategy {
    RowLock,
    Lease,
    Advisory,
}

struct Reporter;

impl Handler for Reporter {
    async fn handle(&self, job: &Job) -> Settlement {
        tokio::time::sleep(Duration::from_secs(3)).await;
        rowlock::report(format!("job {} handled", job.id()));
        Settlement::Ack
    }
}

/// Runs a worker until the process gets `SIGTERM`.
async fn work(queue: impl JobQueue) -> Result {
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = Shutdown::new();
    let requester = shutdown.clone();
    tokio::spawn(async move {
        terminate.recv().await;
        requester.request();
    });
    let options = WorkerOptions {
        limit: 2,
        batch_ack: true,
        ..WorkerOptions::default()
    };
    run_worker(&queue, &Reporter, &options, &shutdown).await?;
    Ok(())
}

async fn serve<DB: Driver>(db: Database, strategy: Strategy) -> Result {
    let host = SqlxHost::new("worker", sqlx::Pool::<DB>::connect(db.url()).await?).await?;
    let pool = host.claim_pool();
    let dialect = host.dialect();
    let table = Table::new("job", "id").attempt("attempt");
    match strategy {
        Strategy::RowLock => {
            let options = RowLockOptions::default();
            work(RowLock::open(pool, dialect, table, options)?).await
        }
        Strategy::Lease => {
            let table = table.locked_until("locked_until");
            work(Lease::open(pool, dialect, table, LeaseOptions::default())?).await
        }
        Strategy::Advisory => {
            let table = table.advisory_lock("job-{id}");
            let options = AdvisoryOptions::default();
            work(Advisory::open(pool, dialect, table, options)?).await
        }
    }
}

fn assert_contract<DB: Driver>(explorer: Explorer, timestamp: &str, strategy: Strategy) {
    explorer
        .setup(format!(
            "CREATE TABLE job (id bigint PRIMARY KEY, attempt int NOT NULL DEFAULT 1, \
             locked_until {timestamp} NULL)"
        ))
        .client_with("worker", strategy, serve::<DB>)
        .count(2)
        .enqueue("INSERT INTO job (id) VALUES ({n})")
        .handled("job {n} handled")
        .assert_no_violation();
}

fn assert_contract_on_both_databases(strategy: Strategy) {
    assert_contract::<sqlx::Postgres>(rowlock::postgres(), "timestamptz", strategy);
    assert_contract::<sqlx::MySql>(rowlock::mysql(), "datetime", strategy);
}

#[test]
#[ignore = "long"]
fn row_locks_keep_the_contract() {
    assert_contract_on_both_databases(Strategy::RowLock);
}

#[test]
#[ignore = "long"]
fn leases_keep_the_contract() {
    assert_contract_on_both_databases(Strategy::Lease);
}

#[test]
#[ignore = "long"]
fn advisory_locks_keep_the_contract() {
    assert_contract_on_both_databases(Strategy::Advisory);
}
