//! Measures Rowlock's claim library and ruststream-sqlx in turns on one temporary server, and prints
//! the ratio of their throughputs. `docs/how-to/claims.md` has the results, and says how the two differ.

mod peer;

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use rowlock_claims::Dialect;
use rowlock_claims::claim::KeyTable;
use rowlock_claims::sqlx::SqlxHost;
use rowlock_throughput::{BenchDatabase, Handler, Load, Workload, claim_all, drain, median};
use sqlx::pool::PoolOptions;

use crate::peer::Database;

/// Compare the throughput of Rowlock's claim library with that of ruststream-sqlx
#[derive(Parser)]
struct Args {
    /// Database to benchmark (repeatable)
    #[arg(long, value_name = "DATABASE", default_values = ["postgres", "mysql"])]
    on: Vec<Server>,
    /// Number of rows in the queue at the start of each run
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = value_parser!(u32).range(2..))]
    queue_size: u32,
    /// Number of concurrent workers (repeatable)
    #[arg(long, value_name = "N", default_values_t = [1, 4], value_parser = value_parser!(u32).range(1..))]
    workers: Vec<u32>,
    /// Number of rows per claim (repeatable)
    #[arg(long, value_name = "N", default_values_t = [1, 10], value_parser = value_parser!(u32).range(1..))]
    batch: Vec<u32>,
    /// Simulated processing time per row, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 0)]
    handler_ms: u64,
    /// Number of runs of each library per configuration; the median is reported
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    repeat: u32,
}

#[derive(Clone, Copy, ValueEnum)]
enum Server {
    Postgres,
    Mysql,
    Mariadb,
}

#[derive(Clone, Copy, Debug)]
enum Library {
    Rowlock,
    Peer,
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    if cfg!(debug_assertions) {
        eprintln!("warning: the libraries are not optimized; measure with --release");
    }
    for server in &args.on {
        let result = match server {
            Server::Postgres => compare::<sqlx::Postgres>(Dialect::Postgres, &args).await,
            Server::Mysql => compare::<sqlx::MySql>(Dialect::MySql, &args).await,
            Server::Mariadb => compare::<sqlx::MySql>(Dialect::MariaDb, &args).await,
        };
        if let Err(reason) = result {
            eprintln!("error: {reason}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Starts a server, and prints a table with one row for each configuration and strategy.
async fn compare<DB: Database>(dialect: Dialect, args: &Args) -> Result<(), String> {
    let database = BenchDatabase::open(dialect).await?;
    println!(
        "{}, {} rows, median of {} runs, in rows per second\n",
        database.version(),
        args.queue_size,
        args.repeat
    );
    println!(
        "| Strategy | Workers | Batch | Rowlock | ruststream-sqlx | Ratio | Range of the ratio |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: | --- |");
    for workload in [Workload::RowLock, Workload::Lease, Workload::Advisory] {
        for &workers in &args.workers {
            for &batch in &args.batch {
                let load = Load {
                    rows: args.queue_size,
                    workers,
                    batch,
                    handler: Duration::from_millis(args.handler_ms),
                };
                let pairs = take_turns::<DB>(&database, workload, load, args.repeat).await?;
                let ratios = || pairs.iter().map(|pair| pair.rowlock / pair.peer);
                println!(
                    "| {} | {workers} | {batch} | {:.0} | {:.0} | {:.2} | {:.2} to {:.2} |",
                    workload.name(),
                    median(pairs.iter().map(|pair| pair.rowlock)),
                    median(pairs.iter().map(|pair| pair.peer)),
                    median(ratios()),
                    ratios().fold(f64::INFINITY, f64::min),
                    ratios().fold(0.0, f64::max),
                );
            }
        }
    }
    println!();
    Ok(())
}

/// The throughputs of two consecutive runs, in rows per second.
#[derive(Default)]
struct Pair {
    rowlock: f64,
    peer: f64,
}

/// Measures both libraries `repeat` times. They alternate in going first, so that neither profits
/// from a server that warms up or from a machine whose load changes.
async fn take_turns<DB: Database>(
    database: &BenchDatabase,
    workload: Workload,
    load: Load,
    repeat: u32,
) -> Result<Vec<Pair>, String> {
    let mut order = [Library::Rowlock, Library::Peer];
    let mut pairs = Vec::new();
    for _ in 0..repeat {
        let mut pair = Pair::default();
        for library in order {
            let throughput = measure::<DB>(database, library, workload, load)
                .await
                .map_err(|reason| format!("{library:?}, {}: {reason}", workload.name()))?;
            match library {
                Library::Rowlock => pair.rowlock = throughput,
                Library::Peer => pair.peer = throughput,
            }
        }
        pairs.push(pair);
        order.reverse();
    }
    Ok(pairs)
}

/// Drains a newly filled table with one library, and returns its throughput in rows per second.
async fn measure<DB: Database>(
    database: &BenchDatabase,
    library: Library,
    workload: Workload,
    load: Load,
) -> Result<f64, String> {
    let (handler, _) = drain(database, load, |_, handler| {
        work::<DB>(database.url(), library, workload, load, handler)
    })
    .await?;
    let throughput = handler.rows_per_second();
    throughput.ok_or_else(|| "too few rows to measure".to_owned())
}

/// Runs one worker, with a pool of its own as if it were a process.
async fn work<DB: Database>(
    url: String,
    library: Library,
    workload: Workload,
    load: Load,
    handler: Handler,
) -> Result<(), String> {
    // An advisory claim holds a connection for each job, so sqlx's default size may be too small.
    let options = PoolOptions::<DB>::new();
    let size = options.get_max_connections().max(load.batch + 1);
    let pool = options.max_connections(size).connect(&url).await;
    let pool = pool.map_err(|error| error.to_string())?;
    match library {
        Library::Rowlock => {
            let host = SqlxHost::new("bench", pool.clone()).await;
            let host = host.map_err(|error| error.to_string())?;
            let keys = KeyTable::new();
            claim_all(
                host.claim_pool(),
                host.dialect(),
                workload,
                load,
                keys,
                handler,
            )
            .await?;
        }
        Library::Peer => DB::run_peer(pool.clone(), workload, load, handler).await?,
    }
    pool.close().await;
    Ok(())
}
