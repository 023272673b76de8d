//! `rowlock bench claims`: measures how many rows per second each claim strategy claims and
//! settles.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use rowlock_pipeline::Dialect;
use rowlock_pipeline::live::default_target;
use rowlock_pipeline::report::json::SCHEMA;
use rowlock_pipeline::run::Failure;
use rowlock_throughput::{
    BenchDatabase, BuiltIn, Chart, Estimate, Latency, Load, Overhead, Run, strategies,
};

use crate::args::Format;
use crate::exit::Exit;
use crate::output::Output;

/// Measure the throughput of a job queue on real servers
#[derive(Debug, Subcommand)]
pub(crate) enum Args {
    Claims(BenchClaims),
}

/// Measure how fast workers can take jobs from a queue table, with each way of locking them
///
/// To claim a job is to take its row so that no other worker gets it. The strategies for that are
/// row locks, leases and advisory locks. This command runs the workers of the claim library
/// while a producer keeps the queue filled. It uses the same server as `--confirm`, with durable commits.
/// If ROWLOCK_POSTGRES_URL names a disposable database, its tables `job` and `counter` are replaced.
///
/// Each result is a median, followed by its 95% confidence interval. `p50` and `p99` are
/// percentiles of the time from a job's insertion to its handler, at half of the throughput. For a
/// single worker, `trips` and `commits` count the round trips and commits per job, and `vs. bare`
/// is the throughput relative to the same statements on a connection without the library.
#[derive(Debug, clap::Args)]
pub(crate) struct BenchClaims {
    /// Database to benchmark: postgres, mysql, mariadb, sqlite or all
    #[arg(long, value_name = "DATABASE", default_value = "postgres")]
    on: String,
    /// Number of rows that the producer keeps waiting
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
    /// Measured time of each run
    #[arg(long, value_name = "DURATION", default_value = "150ms")]
    duration: String,
    /// Number of runs per configuration; a confidence interval needs at least 6
    #[arg(long, value_name = "N", default_value_t = 6)]
    repeat: u32,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "human")]
    format: Format,
    /// Also plot the throughput before, during and after a long transaction in this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

impl BenchClaims {
    /// Returns the configurations to measure on `dialect`, for each time in `handlers`.
    fn loads(&self, dialect: Dialect, handlers: &[Duration]) -> Vec<Load> {
        let mut loads = Vec::new();
        for &handler in handlers {
            for &strategy in strategies(dialect) {
                for &workers in &self.workers {
                    for &batch in &self.batch {
                        let load = Load {
                            workers,
                            batch,
                            handler,
                            ..Load::new(strategy, self.queue_size)
                        };
                        loads.push(load);
                        if batch > 1 {
                            loads.push(Load {
                                batch_ack: true,
                                ..load
                            });
                        }
                    }
                }
            }
        }
        loads
    }
}

/// The measurements of one configuration on one server.
struct BenchResult {
    load: Load,
    rows_per_second: Estimate,
    latency: Latency,
    /// One entry for each run. Empty if the configuration has several workers.
    overheads: Vec<Overhead>,
}

impl BenchResult {
    fn name(&self) -> String {
        let suffix = if self.load.batch_ack {
            ", batch ack"
        } else {
            ""
        };
        format!("{}{suffix}", self.load.strategy.name())
    }

    fn overhead(&self, field: fn(&Overhead) -> f64) -> Option<Estimate> {
        (!self.overheads.is_empty()).then(|| Estimate::of(self.overheads.iter().map(field)))
    }
}

/// Measures every configuration on every selected database.
pub(crate) fn run(args: &BenchClaims, output: &Output) -> Result<Exit, Failure> {
    let parse = |option: &str, text: &str| {
        rowlock_pipeline::run::parse_duration(text)
            .map_err(|reason| Failure::Usage(format!("{option} {text}: {reason}")))
    };
    let duration = parse("--duration", &args.duration)?;
    let handlers = args.handler.iter().map(|text| parse("--handler", text));
    let handlers = handlers.collect::<Result<Vec<_>, _>>()?;
    if handlers.iter().any(|handler| duration <= *handler) {
        return Err(Failure::Usage(format!(
            "--duration {} is too short to count jobs; it must be longer than --handler",
            args.duration
        )));
    }
    let counts = [args.queue_size, args.repeat];
    if counts.contains(&0) || args.workers.contains(&0) || args.batch.contains(&0) {
        return Err(Failure::Usage(
            "--queue-size, --repeat, --workers and --batch must be at least 1".to_owned(),
        ));
    }
    let targets = databases(&args.on)?.into_iter().map(default_target);
    let targets = targets.collect::<Result<Vec<_>, _>>()?;
    if !rowlock_throughput::is_optimized() {
        output.error_line(
            "warning: Rowlock's database client was built without optimization, so the throughput is \
             too low; build Rowlock with `--release`, or install it with `cargo install`",
        );
    }
    let runtime =
        tokio::runtime::Runtime::new().map_err(|error| Failure::Environment(error.to_string()))?;
    let mut charts = Vec::new();
    for target in targets {
        let dialect = target.dialect();
        let environment = |reason: String| Failure::Environment(format!("{dialect}: {reason}"));
        let server = runtime
            .block_on(BenchDatabase::open(&target))
            .map_err(environment)?;
        let commit_time = runtime
            .block_on(server.commit_time())
            .map_err(environment)?;
        if args.format == Format::Human {
            output.line(&format!(
                "{}, {} rows waiting, {} per commit",
                server.version(),
                args.queue_size,
                millis(commit_time),
            ))?;
            output.line(TABLE_HEADER)?;
        }
        for load in args.loads(dialect, &handlers) {
            let result = runtime
                .block_on(measure(&server, load, duration, args.repeat))
                .map_err(environment)?;
            match args.format {
                Format::Human => output.line(row(&result).trim_end())?,
                Format::Json => output.json(&json(&result, &server, commit_time, args.repeat))?,
            }
        }
        if args.svg.is_some() {
            let chart = chart(&server, args.queue_size, duration.saturating_mul(30));
            charts.push(runtime.block_on(chart).map_err(environment)?);
        }
    }
    if let Some(path) = &args.svg {
        rowlock_pipeline::report::write_markup(path, &rowlock_throughput::svg(&charts))
            .map_err(|error| Failure::Environment(format!("{}: {error}", path.display())))?;
    }
    Ok(Exit::Passed)
}

/// Measures one configuration in `repeat` runs of `duration` each.
async fn measure(
    server: &BenchDatabase,
    load: Load,
    duration: Duration,
    repeat: u32,
) -> Result<BenchResult, String> {
    let library = BuiltIn::default();
    let mut rates = Vec::new();
    let mut overheads = Vec::new();
    for _ in 0..repeat {
        let run = Run::new(server, &library, load).await?;
        rates.push(run.throughput(duration).await?);
        if load.workers == 1 {
            overheads.extend(Overhead::measure(server, load, duration).await?);
        }
    }
    let rows_per_second = Estimate::of(rates);
    let run = Run::new(server, &library, Load { rows: 0, ..load }).await?;
    Ok(BenchResult {
        load,
        rows_per_second,
        latency: run.latency(rows_per_second.median / 2.0, duration).await?,
        overheads,
    })
}

/// Measures the throughput over time of one worker of each strategy, with default options.
async fn chart(server: &BenchDatabase, rows: u32, duration: Duration) -> Result<Chart, String> {
    let library = BuiltIn::default();
    let mut lines = Vec::new();
    for &strategy in strategies(server.dialect) {
        let load = Load::new(strategy, rows).with_default_poll_interval();
        let run = Run::new(server, &library, load).await?;
        lines.push((strategy.name(), run.timeline(duration).await?));
    }
    Ok(Chart {
        title: format!("{}, one worker, batch of 1", server.version()),
        duration,
        lines,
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

const TABLE_HEADER: &str = "strategy            workers  batch  handler  rows/s                       \
    p50      p99  trips  commits  vs. bare";

fn row(result: &BenchResult) -> String {
    let load = result.load;
    let count = |count: Option<Estimate>| {
        count.map_or(String::new(), |count| format!("{:.1}", count.median))
    };
    let rows_per_second = format!("{:.0}", result.rows_per_second);
    let of_bare = result.overhead(|run| run.of_bare);
    format!(
        "{:19} {:>7} {:>6} {:>8}  {:23} {:>8} {:>8} {:>6} {:>8}  {}",
        result.name(),
        load.workers,
        load.batch,
        millis(load.handler),
        rows_per_second,
        millis(result.latency.p50),
        millis(result.latency.p99),
        count(result.overhead(|run| run.round_trips)),
        count(result.overhead(|run| run.commits)),
        of_bare.map_or(String::new(), |ratio| ratio.to_string()),
    )
}

fn millis(duration: Duration) -> String {
    format!("{:.1}ms", duration.as_secs_f64() * 1000.0)
}

fn json(result: &BenchResult, server: &BenchDatabase, commit_time: Duration, runs: u32) -> String {
    let load = result.load;
    let of_bare = result.overhead(|run| run.of_bare);
    let line = serde_json::json!({
        "schema": SCHEMA,
        "type": "bench",
        "server": server.version(),
        "commit_us": commit_time.as_micros(),
        "way": result.name(),
        "workers": load.workers,
        "batch": load.batch,
        "handler_us": load.handler.as_micros(),
        "rows": load.rows,
        "runs": runs,
        "rows_per_second": result.rows_per_second.median,
        "rows_per_second_interval": result.rows_per_second.interval,
        "latency_p50_us": result.latency.p50.as_micros(),
        "latency_p99_us": result.latency.p99.as_micros(),
        "round_trips": result.overhead(|run| run.round_trips).map(|count| count.median),
        "commits": result.overhead(|run| run.commits).map(|count| count.median),
        "of_bare": of_bare.map(|ratio| ratio.median),
        "of_bare_interval": of_bare.and_then(|ratio| ratio.interval),
    });
    line.to_string()
}
