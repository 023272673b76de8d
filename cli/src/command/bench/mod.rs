//! `rowlock bench claims`: measures how many rows per second each claim strategy claims and
//! settles.

mod plot;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use rowlock_pipeline::Dialect;
use rowlock_pipeline::run::Failure;
use rowlock_throughput::{BenchDatabase, Load, Measurement, Workload, median};

use crate::args::Format;
use crate::exit::Exit;
use crate::output::Output;

/// Run benchmarks on real servers
#[derive(Debug, Subcommand)]
pub(crate) enum Args {
    Claims(BenchClaims),
}

/// Measure how fast workers can take jobs from a queue table, with each way of locking them
///
/// To claim a job is to take its row so that no other worker gets it. The strategies for that are
/// row locks, leases and advisory locks. This command starts a temporary server with durable
/// commits, fills a queue, and measures how fast each strategy claims and deletes all its rows.
///
/// For comparison, a baseline makes the same round trips and commits on rows that are assigned to
/// the workers in advance. The column `vs. base` is the throughput relative to that baseline, and
/// `in claims` is the share of the workers' time that they spend claiming.
#[derive(Debug, clap::Args)]
pub(crate) struct BenchClaims {
    /// Database to benchmark: postgres, mysql, mariadb, sqlite or all
    #[arg(long, value_name = "DATABASE", default_value = "postgres")]
    on: String,
    /// Number of rows in the queue at the start of each run
    #[arg(long, value_name = "N", default_value_t = 2000)]
    queue_size: u32,
    /// Number of concurrent workers (repeatable)
    #[arg(long, value_name = "N", default_values_t = [1, 4])]
    workers: Vec<u32>,
    /// Number of rows that a worker claims at once (repeatable)
    #[arg(long, value_name = "N", default_values_t = [1, 10])]
    batch: Vec<u32>,
    /// Simulated processing time per row, such as 5ms (repeatable)
    #[arg(long, value_name = "DURATION", default_values_t = ["0ms".to_owned()])]
    handler: Vec<String>,
    /// Number of runs per configuration; the strategies alternate, and the median is reported
    #[arg(long, value_name = "N", default_value_t = 1)]
    repeat: u32,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    format: Format,
    /// Also write a plot of the results to this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// The measurements of one configuration on one server, for each strategy and baseline.
struct BenchResult {
    server: String,
    load: Load,
    strategies: Vec<(Workload, Vec<Measurement>)>,
}

impl BenchResult {
    /// Returns the median throughput of a strategy over its runs, in rows per second.
    fn rows_per_second(&self, strategy: Workload) -> Option<f64> {
        let runs = &self.strategies.iter().find(|(w, _)| *w == strategy)?.1;
        Some(median(runs.iter().map(Measurement::rows_per_second)))
    }

    /// Returns a strategy's throughput relative to its baseline.
    fn baseline_ratio(&self, strategy: Workload) -> Option<f64> {
        self.ratio(strategy, strategy.baseline()?)
    }

    /// For the lease strategy with batch acknowledgment, returns its throughput relative to the
    /// lease strategy without it.
    fn batch_speedup(&self, strategy: Workload) -> Option<f64> {
        let speedup = self.ratio(strategy, Workload::Lease);
        speedup.filter(|_| strategy == Workload::LeaseBatch)
    }

    /// Returns the median ratio of throughput over pairs of runs from the same repetition.
    fn ratio(&self, strategy: Workload, baseline: Workload) -> Option<f64> {
        let of = |strategy| Some(&self.strategies.iter().find(|(w, _)| *w == strategy)?.1);
        let pairs = of(strategy)?.iter().zip(of(baseline)?);
        Some(median(
            pairs.map(|(a, b)| a.rows_per_second() / b.rows_per_second()),
        ))
    }
}

/// Measures every configuration on every selected database.
pub(crate) fn run(args: &BenchClaims, output: &Output) -> Result<Exit, Failure> {
    let mut handlers = Vec::new();
    for text in &args.handler {
        let pause = rowlock_pipeline::run::parse_duration(text);
        handlers
            .push(pause.map_err(|reason| Failure::Usage(format!("--handler {text}: {reason}")))?);
    }
    let counts = [args.queue_size, args.repeat];
    if counts.contains(&0) || args.workers.contains(&0) || args.batch.contains(&0) {
        return Err(Failure::Usage(
            "--queue-size, --repeat, --workers and --batch must be at least 1".to_owned(),
        ));
    }
    let mut loads = Vec::new();
    for handler in &handlers {
        for workers in &args.workers {
            for batch in &args.batch {
                loads.push(Load {
                    rows: args.queue_size,
                    workers: *workers,
                    batch: *batch,
                    handler: *handler,
                });
            }
        }
    }
    let runtime =
        tokio::runtime::Runtime::new().map_err(|error| Failure::Environment(error.to_string()))?;
    let mut results = Vec::new();
    for dialect in databases(&args.on)? {
        let environment = |reason: String| Failure::Environment(format!("{dialect}: {reason}"));
        let server = runtime
            .block_on(BenchDatabase::open(dialect))
            .map_err(environment)?;
        if args.format == Format::Human {
            output.line(&format!(
                "{}, {} rows each",
                server.version(),
                args.queue_size
            ))?;
            output.line(TABLE_HEADER)?;
        }
        for load in &loads {
            let measured = runtime
                .block_on(measure(&server, *load, args.repeat))
                .map_err(environment)?;
            for (strategy, runs) in &measured.strategies {
                match args.format {
                    Format::Human => output.line(&row(&measured, *strategy, runs))?,
                    Format::Json => output.json(&json(&measured, *strategy, runs))?,
                }
            }
            results.push(measured);
        }
    }
    if let Some(path) = &args.svg {
        rowlock_pipeline::report::write_markup(path, &plot::svg(&results))
            .map_err(|error| Failure::Environment(format!("{}: {error}", path.display())))?;
    }
    Ok(Exit::Passed)
}

/// Measures one configuration. The strategies take turns within each repetition, so that changes in
/// machine load affect them equally.
async fn measure(server: &BenchDatabase, load: Load, repeat: u32) -> Result<BenchResult, String> {
    let mut strategies: Vec<(Workload, Vec<Measurement>)> = Workload::supported_by(server.dialect)
        .iter()
        .map(|strategy| (*strategy, Vec::new()))
        .collect();
    for _ in 0..repeat {
        for (strategy, runs) in &mut strategies {
            runs.push(rowlock_throughput::measure(server, *strategy, load).await?);
        }
    }
    Ok(BenchResult {
        server: server.version().to_owned(),
        load,
        strategies,
    })
}

fn databases(on: &str) -> Result<Vec<Dialect>, Failure> {
    if on == "all" {
        return Ok(Dialect::ALL.to_vec());
    }
    let dialect: Result<Dialect, _> = on.parse();
    match dialect {
        Ok(dialect) => Ok(vec![dialect]),
        Err(error) => Err(Failure::Usage(format!("{error}, or all"))),
    }
}

const TABLE_HEADER: &str = "strategy               workers  batch  handler     rows/s  vs. base  vs. lease  claim p50  claim p99  \
 in claims  connections";

fn row(result: &BenchResult, strategy: Workload, runs: &[Measurement]) -> String {
    let load = result.load;
    let ratio = |ratio: Option<f64>| ratio.map_or(String::new(), |ratio| format!("{ratio:.2}"));
    format!(
        "{:22} {:>7} {:>6} {:>8} {:>10.0} {:>9} {:>10} {:>10} {:>10} {:>9.0}% {:>12}",
        strategy.name(),
        load.workers,
        load.batch,
        millis(load.handler),
        result.rows_per_second(strategy).unwrap_or_default(),
        ratio(result.baseline_ratio(strategy)),
        ratio(result.batch_speedup(strategy)),
        millis(percentile(runs, 50)),
        millis(percentile(runs, 99)),
        100.0 * median(runs.iter().map(|run| run.claim_time_fraction(load.workers))),
        runs.iter().map(|run| run.connections).max().unwrap_or(0),
    )
}

/// Returns the given percentile of claim latency, as the median over all runs.
fn percentile(runs: &[Measurement], percent: usize) -> Duration {
    let seconds = runs.iter().map(|run| run.percentile(percent).as_secs_f64());
    Duration::from_secs_f64(median(seconds))
}

fn millis(duration: Duration) -> String {
    format!("{:.1}ms", duration.as_secs_f64() * 1000.0)
}

fn json(result: &BenchResult, strategy: Workload, runs: &[Measurement]) -> String {
    let load = result.load;
    let mut line = String::from("{\"schema\":1,\"type\":\"bench\"");
    let _ = write!(
        line,
        ",\"server\":\"{}\",\"way\":\"{}\",\"workers\":{},\"batch\":{},\"handler_us\":{}",
        result.server,
        strategy.name(),
        load.workers,
        load.batch,
        load.handler.as_micros(),
    );
    let _ = write!(
        line,
        ",\"rows\":{},\"runs\":{},\"rows_per_second\":{:.1}",
        load.rows,
        runs.len(),
        result.rows_per_second(strategy).unwrap_or_default(),
    );
    if let Some(share) = result.baseline_ratio(strategy) {
        let _ = write!(line, ",\"of_limit\":{share:.3}");
    }
    if let Some(speedup) = result.batch_speedup(strategy) {
        let _ = write!(line, ",\"vs_lease\":{speedup:.3}");
    }
    let _ = write!(
        line,
        ",\"claim_p50_us\":{},\"claim_p99_us\":{},\"in_claims\":{:.3},\"connections\":{}}}",
        percentile(runs, 50).as_micros(),
        percentile(runs, 99).as_micros(),
        median(runs.iter().map(|run| run.claim_time_fraction(load.workers))),
        runs.iter().map(|run| run.connections).max().unwrap_or(0),
    );
    line
}
