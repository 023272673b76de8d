//! The worker service: configuration, the connection pool, logging and signals.

use std::num::NonZeroU16;
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use rowlock_claims::claim::{Lease, Shutdown};
use rowlock_claims::sqlx::{Driver, SqlxHost};
use sqlx::Connection;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::pool::PoolOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tracing::{Level, info};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The time that running jobs get to finish. Those that do not are rolled back and delivered again.
const GRACE_PERIOD: Duration = Duration::from_secs(25);

#[tokio::main]
async fn main() -> ExitCode {
    match start().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Reads an optional environment variable.
fn variable<T: FromStr>(name: &str, default: T) -> Result<T> {
    match std::env::var(name) {
        Ok(text) => Ok(text.parse().map_err(|_| format!("{name} is invalid"))?),
        Err(_) => Ok(default),
    }
}

async fn start() -> Result<()> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_max_level(variable("LOG_LEVEL", Level::INFO)?)
        .init();
    let url = std::env::var("DATABASE_URL").map_err(|_| "DATABASE_URL is not set")?;
    // sqlx's message may quote the URL, which contains the password.
    let invalid = |_| "DATABASE_URL is invalid";
    let requires_tls = variable("REQUIRE_TLS", true)?;
    if url.starts_with("mysql:") {
        let mut options: MySqlConnectOptions = url.parse().map_err(invalid)?;
        if requires_tls {
            options = options.ssl_mode(MySqlSslMode::VerifyIdentity);
        }
        serve::<sqlx::MySql>(options).await
    } else {
        let mut options: PgConnectOptions = url.parse().map_err(invalid)?;
        if requires_tls {
            options = options.ssl_mode(PgSslMode::VerifyFull);
        }
        serve::<sqlx::Postgres>(options).await
    }
}

async fn serve<DB: Driver>(options: <DB::Connection as Connection>::Options) -> Result<()> {
    let concurrency = variable("CONCURRENCY", NonZeroU16::new(4).expect("not zero"))?.get();
    // One connection per worker, and one for the heartbeat that renews their leases.
    let connections = PoolOptions::<DB>::new().max_connections(u32::from(concurrency) + 1);
    let connections = connections.connect_with(options).await?;
    let name = format!("worker-{}", std::process::id());
    let host = SqlxHost::new(name, connections.clone()).await?;
    let pool = host.claim_pool();
    let table = worker::table();
    let options = worker::options();
    let queue = Arc::new(Lease::open(pool, host.dialect(), table, options)?);

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let shutdown = Shutdown::new();
    let mut workers = JoinSet::new();
    for _ in 0..concurrency {
        let queue = Arc::clone(&queue);
        let shutdown = shutdown.clone();
        workers.spawn(async move { worker::run(&queue, POLL_INTERVAL, &shutdown).await });
    }
    info!(database = %host.dialect(), concurrency, "started");

    // Before shutdown is requested, a worker ends only if it fails.
    let failed = tokio::select! {
        _ = terminate.recv() => None,
        _ = interrupt.recv() => None,
        failed = workers.join_next() => failed,
    };
    info!("shutting down");
    shutdown.request();
    let finish = async {
        let results = workers.join_all().await;
        queue.close();
        connections.close().await;
        results
    };
    let results = tokio::time::timeout(GRACE_PERIOD, finish).await;
    let results = results.map_err(|_| "jobs were still running after the grace period")?;
    for result in failed.transpose()?.into_iter().chain(results) {
        result?;
    }
    info!("stopped");
    Ok(())
}
