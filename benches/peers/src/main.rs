//! Measures Rowlock's claim library and its peers in turns on one temporary server, and prints the
//! ratios of their throughputs as Markdown. `README.md` describes the method.

mod graphile_peer;
mod library;
mod ruststream_peer;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use rowlock_claims::Dialect;
use rowlock_claims::claim::ClaimStrategy;
use rowlock_throughput::{
    BenchDatabase, Chart, Estimate, Library, Load, Recording, Run, Target, WholeRounds, strategies,
    svg,
};

use crate::graphile_peer::Graphile;
use crate::library::OnJobTable::{Rowlock, Ruststream};

/// The lines of the guide between which `--guide` puts the results.
const BEGIN_MARKER: &str = "<!-- begin: results of benches/peers -->\n";
const END_MARKER: &str = "<!-- end: results of benches/peers -->\n";

/// The path of the plot, relative to the directory of the guide.
const PLOT: &str = "../../docs/images/claims.svg";

/// Compare the throughput of Rowlock's claim library with that of ruststream-sqlx and graphile_worker
#[derive(Parser)]
struct Args {
    /// Database to benchmark (repeatable)
    #[arg(long, value_name = "DATABASE", default_values = ["postgres", "mysql"])]
    on: Vec<Server>,
    /// Number of rows that the producer keeps waiting
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = value_parser!(u32).range(2..))]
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
    /// Measured time of each run, in milliseconds
    #[arg(long, value_name = "N", default_value_t = 2000)]
    duration_ms: u64,
    /// Number of runs of each library per configuration; a confidence interval needs at least 6
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = value_parser!(u32).range(1..))]
    repeat: u32,
    /// Replace the results in this guide, and write the plot that they link to
    #[arg(long, value_name = "FILE")]
    guide: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Server {
    Postgres,
    Mysql,
    Mariadb,
}

#[tokio::main]
async fn main() -> ExitCode {
    if cfg!(debug_assertions) {
        eprintln!("warning: the libraries are not optimized; measure with --release");
    }
    if let Err(reason) = compare(&Args::parse()).await {
        eprintln!("error: {reason}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn compare(args: &Args) -> Result<(), String> {
    let mut report = Report::default();
    for server in &args.on {
        let dialect = match server {
            Server::Postgres => Dialect::Postgres,
            Server::Mysql => Dialect::MySql,
            Server::Mariadb => Dialect::MariaDb,
        };
        let target = dialect.name().parse::<Target>();
        let target = target.map_err(|error| error.to_string())?;
        let bench = Bench {
            args,
            database: BenchDatabase::open(&target).await?,
            duration: Duration::from_millis(args.duration_ms),
        };
        report.line(&format!(
            "\n### {}\n\nEach library made {} runs of {:?} per configuration, with {} rows \
             waiting. A commit took {:.2?}.",
            bench.database.version(),
            args.repeat,
            bench.duration,
            args.queue_size,
            bench.database.commit_time().await?,
        ));
        let loads = strategies(dialect).iter().flat_map(|s| bench.loads(*s));
        bench
            .table(&mut report, "ruststream-sqlx", &Ruststream, loads.collect())
            .await?;
        bench.bare_table(&mut report).await?;
        if dialect == Dialect::Postgres {
            let loads = bench.loads(ClaimStrategy::Lease);
            bench
                .table(&mut report, "graphile_worker", &Graphile, loads)
                .await?;
            bench.writes_table(&mut report).await?;
            bench.behind_old_snapshot(&mut report).await?;
        }
        if args.guide.is_some() {
            report.charts.push(bench.chart().await?);
        }
    }
    let Some(guide) = &args.guide else {
        return Ok(());
    };
    report
        .write(guide)
        .map_err(|error| format!("{}: {error}", guide.display()))
}

/// The results so far.
#[derive(Default)]
struct Report {
    markdown: String,
    charts: Vec<Chart>,
}

impl Report {
    /// Adds a line, and prints it at once because the comparison takes long.
    fn line(&mut self, line: &str) {
        println!("{line}");
        self.markdown.extend([line, "\n"]);
    }

    fn write(&self, guide: &Path) -> std::io::Result<()> {
        std::fs::write(guide.with_file_name(PLOT), svg(&self.charts))?;
        let text = std::fs::read_to_string(guide)?;
        let missing = |marker: &str| std::io::Error::other(format!("no line {}", marker.trim()));
        let (before, rest) = text
            .split_once(BEGIN_MARKER)
            .ok_or_else(|| missing(BEGIN_MARKER))?;
        let (_, after) = rest
            .split_once(END_MARKER)
            .ok_or_else(|| missing(END_MARKER))?;
        let plot =
            format!("\n![Jobs per second before, during and after an old snapshot]({PLOT})\n");
        let parts = [
            before,
            BEGIN_MARKER,
            &plot,
            &self.markdown,
            "\n",
            END_MARKER,
            after,
        ];
        std::fs::write(guide, parts.concat())
    }
}

/// The comparison on one server.
struct Bench<'a> {
    args: &'a Args,
    database: BenchDatabase,
    duration: Duration,
}

impl Bench<'_> {
    /// Returns the configuration with one worker that leases one row at a time.
    fn single_lease(&self) -> Load {
        Load {
            handler: Duration::from_millis(self.args.handler_ms),
            batch_ack: true,
            ..Load::new(ClaimStrategy::Lease, self.args.queue_size)
        }
    }

    fn loads(&self, strategy: ClaimStrategy) -> Vec<Load> {
        let mut loads = Vec::new();
        for &workers in &self.args.workers {
            for &batch in &self.args.batch {
                loads.push(Load {
                    strategy,
                    workers,
                    batch,
                    ..self.single_lease()
                });
            }
        }
        loads
    }

    /// Compares the claim library with `peer`, in one row for each of `loads`.
    async fn table(
        &self,
        report: &mut Report,
        name: &str,
        peer: &impl Library,
        loads: Vec<Load>,
    ) -> Result<(), String> {
        report.line(&format!(
            "\n| Strategy | Workers | Batch | Rowlock, jobs/s | {name}, jobs/s | Ratio \
             | Ratio without `batch_ack` | Rowlock, latency in ms | {name}, latency in ms |\n\
             | --- | ---: | ---: | ---: | ---: | --- | --- | ---: | ---: |"
        ));
        for load in loads {
            let row = self.row(peer, load).await;
            report.line(&row.map_err(|reason| format!("{name}, {load:?}: {reason}"))?);
        }
        Ok(())
    }

    async fn row(&self, peer: &impl Library, load: Load) -> Result<String, String> {
        let unbatched = Load {
            batch_ack: false,
            ..load
        };
        let [ours, theirs, ours_unbatched] = self
            .take_turns(
                async |turn| match turn {
                    0 => self.throughput(&Rowlock, load).await,
                    1 => self.throughput(peer, peer.fastest_settings(load)).await,
                    _ => self.throughput(&Rowlock, unbatched).await,
                },
                if load.batch > 1 { 3 } else { 2 },
            )
            .await?;
        let unbatched_ratio = if ours_unbatched.is_empty() {
            String::new()
        } else {
            ratio(&ours_unbatched, &theirs).to_string()
        };
        let rate = median(&ours).min(median(&theirs)) / 2.0;
        // The poll interval dominates the latency, so both libraries get the same one.
        let load = peer.fastest_settings(load);
        Ok(format!(
            "| {} | {} | {} | {:.0} | {:.0} | {} | {unbatched_ratio} | {} | {} |",
            load.strategy.name(),
            load.workers,
            load.batch,
            median(&ours),
            median(&theirs),
            ratio(&ours, &theirs),
            self.latency(&Rowlock, load, rate).await?,
            self.latency(peer, load, rate).await?,
        ))
    }

    /// Calls `measure` with each number below `turns` in every repetition, and returns the results
    /// for each number. The order is reversed each time, so that no library profits from a server
    /// that warms up or from a machine whose load changes.
    async fn take_turns(
        &self,
        measure: impl AsyncFn(usize) -> Result<f64, String>,
        turns: usize,
    ) -> Result<[Vec<f64>; 3], String> {
        let mut results = [Vec::new(), Vec::new(), Vec::new()];
        let mut order = Vec::from_iter(0..turns);
        for _ in 0..self.args.repeat {
            for &turn in &order {
                results[turn].push(measure(turn).await?);
            }
            order.reverse();
        }
        Ok(results)
    }

    async fn throughput(&self, library: &impl Library, load: Load) -> Result<f64, String> {
        let run = Run::new(&self.database, library, load).await?;
        run.throughput(self.duration).await
    }

    /// Returns the median and the 99th percentile of the latency, in milliseconds, as a table cell.
    async fn latency(
        &self,
        library: &impl Library,
        load: Load,
        rate: f64,
    ) -> Result<String, String> {
        let run = Run::new(&self.database, library, Load { rows: 0, ..load }).await?;
        let latency = run.latency(rate, self.duration).await?;
        let [p50, p99] = [latency.p50, latency.p99].map(|time| time.as_secs_f64() * 1000.0);
        Ok(format!("{p50:.1}, {p99:.1}"))
    }

    /// Compares one worker of each library with a bare connection that sends the same statements
    /// as the claim library.
    async fn bare_table(&self, report: &mut Report) -> Result<(), String> {
        report.line(
            "\nOne worker and a bare connection, without a producer:\n\n\
             | Strategy | Batch | Bare connection, jobs/s | Rowlock to bare connection \
             | Bare connection to ruststream-sqlx |\n| --- | ---: | ---: | --- | --- |",
        );
        for &strategy in strategies(self.database.dialect) {
            for &batch in &self.args.batch {
                let load = Load {
                    strategy,
                    batch,
                    ..self.single_lease()
                };
                let row = self.bare_row(load).await;
                report.line(&row.map_err(|reason| format!("{load:?}: {reason}"))?);
            }
        }
        Ok(())
    }

    async fn bare_row(&self, load: Load) -> Result<String, String> {
        let record = async |duration| Recording::new(&self.database, load, duration).await;
        let recording = self.with_enough_time(record).await?;
        let measure = async |turn: usize| {
            let Some(library) = [Rowlock, Ruststream].get(turn) else {
                return recording.replay(&self.database).await;
            };
            let load = library.fastest_settings(recording.load());
            let drain = async |duration| {
                let run = Run::new(&self.database, library, load).await?;
                Ok(WholeRounds::of(&run.drain(duration).await?, load.batch))
            };
            Ok(self.with_enough_time(drain).await?.throughput())
        };
        let [ours, theirs, bare] = self.take_turns(measure, 3).await?;
        Ok(format!(
            "| {} | {} | {:.0} | {} | {} |",
            load.strategy.name(),
            load.batch,
            median(&bare),
            ratio(&ours, &bare),
            ratio(&bare, &theirs),
        ))
    }

    /// Calls `drain` with the duration of a run. If its worker has made only one claim, for example
    /// because the server has stalled, calls it again with more time.
    async fn with_enough_time<T>(
        &self,
        drain: impl AsyncFn(Duration) -> Result<Option<T>, String>,
    ) -> Result<T, String> {
        for factor in [1, 4, 16] {
            if let Some(result) = drain(self.duration * factor).await? {
                return Ok(result);
            }
        }
        Err("the worker made only one claim; pass a larger --queue-size or --duration-ms".into())
    }

    /// Reports how much PostgreSQL writes for a job, because graphile_worker has another table.
    async fn writes_table(&self, report: &mut Report) -> Result<(), String> {
        report.line(
            "\nThe commits and the write-ahead log that one worker needs to lease and acknowledge a job:\n\n\
             | Batch | Rowlock | ruststream-sqlx | graphile_worker |\n| ---: | --- | --- | --- |",
        );
        for &batch in &self.args.batch {
            let load = Load {
                batch,
                ..self.single_lease()
            };
            report.line(&format!(
                "| {batch} | {} | {} | {} |",
                self.writes(&Rowlock, load).await?,
                self.writes(&Ruststream, load).await?,
                self.writes(&Graphile, load).await?,
            ));
        }
        Ok(())
    }

    async fn writes(&self, library: &impl Library, load: Load) -> Result<String, String> {
        let counters = async || {
            let sql = "SELECT txid_snapshot_xmax(txid_current_snapshot()), \
                       (pg_current_wal_insert_lsn() - '0/0')::bigint";
            let result = self.database.execute(sql).await?;
            let counter = |column: usize| result.rows[0][column].as_int().unwrap_or_default();
            Ok::<_, String>([counter(0), counter(1)])
        };
        let run = Run::new(&self.database, library, load).await?;
        let before = counters().await?;
        let jobs = run.drain(self.duration).await?.len() as f64;
        let after = counters().await?;
        let [commits, bytes] = [0, 1].map(|index| (after[index] - before[index]) as f64 / jobs);
        Ok(format!("{commits:.2} commits, {bytes:.0} bytes"))
    }

    /// Compares the throughputs on PostgreSQL while a snapshot preserves 100,000 finished jobs.
    async fn behind_old_snapshot(&self, report: &mut Report) -> Result<(), String> {
        let load = self.single_lease().with_default_poll_interval();
        let measure = async |turn: usize| {
            let library = [Rowlock, Ruststream][turn];
            let run = Run::new(&self.database, &library, load).await?;
            let _snapshot = self.database.open_snapshot().await?;
            // These statements leave the same row versions as workers would, in much less time.
            for sql in [
                "INSERT INTO job (id, body) SELECT -n, 'job ' || n FROM generate_series(100000, 1, -1) AS n",
                "UPDATE job SET locked_until = now(), attempt = 2 WHERE id < 0",
                "DELETE FROM job WHERE id < 0",
                "VACUUM ANALYZE job",
            ] {
                self.database.execute(sql).await?;
            }
            run.throughput(self.duration).await
        };
        let [ours, theirs, _] = self.take_turns(measure, 2).await?;
        report.line(&format!(
            "\nBehind a snapshot that is 100,000 jobs old, one worker that leases one row at a time \
             handles {:.0} jobs per second\nwith Rowlock and {:.0} with ruststream-sqlx. The ratio is {:.1}.",
            median(&ours),
            median(&theirs),
            ratio(&ours, &theirs),
        ));
        Ok(())
    }

    async fn chart(&self) -> Result<Chart, String> {
        let load = self.single_lease().with_default_poll_interval();
        let duration = self.duration * 15;
        let mut lines = Vec::new();
        for (name, library) in [("Rowlock", Rowlock), ("ruststream-sqlx", Ruststream)] {
            let run = Run::new(&self.database, &library, load).await?;
            lines.push((name, run.timeline(duration).await?));
        }
        if self.database.dialect == Dialect::Postgres {
            let run = Run::new(&self.database, &Graphile, load).await?;
            lines.push(("graphile_worker", run.timeline(duration).await?));
        }
        let title = format!(
            "{}, leases, one worker, batch of 1",
            self.database.version()
        );
        Ok(Chart {
            title,
            duration,
            lines,
        })
    }
}

fn median(values: &[f64]) -> f64 {
    Estimate::of(values.iter().copied()).median
}

/// Estimates the ratio of two throughputs from the pairs of runs of the same repetition.
fn ratio(ours: &[f64], theirs: &[f64]) -> Estimate {
    Estimate::of(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs))
}
