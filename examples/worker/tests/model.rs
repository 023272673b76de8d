//! Model-checks the worker code that the service runs. No database server is needed.

use std::time::Duration;

use rowlock_claims::claim::{
    ClaimError, JobQueue, Lease, LeaseOptions, Pool, Recovery, Shutdown, WorkerOptions,
};
use rowlock_claims::query::Json;
use rowlock_embedded::{Bounds, Dialect, Explorer, Host, Session, SimHost, Task, Verify, Worker};

const ONE_DEPOSIT: &str = r#"
    INSERT INTO account VALUES (1, 0);
    INSERT INTO job (id, payload)
    VALUES ('00000000-0000-4000-8000-000000000001', '{"account": 1, "cents": 100}');"#;

const ONCE: &str = "a deposit is credited at most once";

/// A database with one deposit, which must be neither lost nor credited twice.
fn one_deposit(dialect: Dialect) -> Explorer {
    let explorer = match dialect {
        Dialect::Postgres => Explorer::new(rowlock_embedded::postgres())
            .setup(include_str!("../schema/postgres.sql")),
        _ => Explorer::new(rowlock_embedded::mysql().with_found_rows())
            .setup(include_str!("../schema/mysql.sql")),
    };
    explorer
        .setup(ONE_DEPOSIT)
        .never(ONCE, "SELECT id FROM account WHERE balance > 100")
        .never(
            "no deposit is lost",
            "SELECT id FROM account WHERE balance = 0 AND NOT EXISTS (SELECT id FROM job)",
        )
}

fn open(
    worker: Worker,
    options: LeaseOptions,
) -> Result<(Pool<SimHost>, Lease<SimHost>), ClaimError> {
    let dialect = worker.sessions[0].dialect();
    let pool = Pool::with_sessions(worker.host, worker.sessions);
    let queue = Lease::open(pool.clone(), dialect, worker::table(), options)?;
    Ok((pool, queue))
}

/// Leases are not renewed, as in a process that stalls. This also keeps the search small.
fn stalling() -> LeaseOptions {
    LeaseOptions {
        without_heartbeat: true,
        ..worker::options()
    }
}

/// Accepts the errors after which the service continues.
fn tolerate<T>(result: Result<T, ClaimError>) -> Result<(), ClaimError> {
    match result {
        Err(error) if error.recovery() == Recovery::GiveUp => Err(error),
        _ => Ok(()),
    }
}

/// One iteration of the service's loop.
async fn process_one(worker: Worker) -> Result<(), ClaimError> {
    let (_, queue) = open(worker, stalling())?;
    let options = WorkerOptions::default();
    tolerate(
        queue
            .round(&worker::CreditDeposit, &options, &Shutdown::new())
            .await,
    )
}

/// A plausible mistake: the job is acknowledged after the credit has been committed.
async fn acknowledge_afterward(worker: Worker) -> Result<(), ClaimError> {
    let (pool, queue) = open(worker, stalling())?;
    for mut delivery in queue.claim(1).await? {
        let payload = delivery.job().try_get("payload");
        let Json(deposit) = payload.map_err(ClaimError::Database)?;
        let mut session = pool.acquire().await.map_err(ClaimError::Connect)?;
        let credited = worker::credit(&mut *session, deposit).await;
        credited.map_err(ClaimError::Database)?;
        session.put_back();
        tolerate(delivery.ack().await)?;
    }
    Ok(())
}

/// One process may crash at any point, and a lease may expire at any point. Statements are atomic.
fn faults() -> Bounds {
    Bounds {
        crashes: 1,
        clock: 1,
        preemptions: 0,
        ..Bounds::default()
    }
}

fn assert_credited_once(dialect: Dialect) {
    one_deposit(dialect)
        .process("worker", process_one)
        .count(2)
        .bounds(faults())
        .sometimes(
            "a lease expires and the other worker takes over",
            "SELECT id FROM job WHERE attempt = 3",
        )
        .sometimes("credited", "SELECT id FROM account WHERE balance = 100")
        .assert_holds();
}

#[test]
fn a_deposit_is_credited_once_on_postgres() {
    assert_credited_once(Dialect::Postgres);
}

#[test]
fn a_deposit_is_credited_once_on_mysql() {
    assert_credited_once(Dialect::MySql);
}

#[test]
fn acknowledging_outside_the_transaction_credits_twice() {
    one_deposit(Dialect::Postgres)
        .process("worker", acknowledge_afterward)
        .count(2)
        .bounds(faults())
        .assert_violated(ONCE);
}

/// The whole loop with its heartbeat, and a signal that arrives at any point.
async fn run_until_signal(worker: Worker) -> Result<(), ClaimError> {
    let (pool, queue) = open(worker, worker::options())?;
    let shutdown = Shutdown::new();
    let signal = pool.host().spawn({
        let host = pool.host().clone();
        let shutdown = shutdown.clone();
        async move {
            host.sleep(Duration::ZERO).await;
            shutdown.request();
        }
    });
    worker::run(&queue, Duration::from_secs(1), &shutdown).await?;
    signal.join().await;
    Ok(())
}

#[test]
fn shutdown_finishes_the_running_job() {
    one_deposit(Dialect::Postgres)
        .process("worker", run_until_signal)
        .sessions(2)
        .allow_no_contention()
        .at_end(
            "no job stays leased",
            "SELECT id FROM job WHERE locked_until IS NOT NULL",
        )
        .assert_holds();
}
