//! One run of a library: a new queue, its workers, and a producer that inserts jobs.

use std::time::{Duration, Instant};

use rowlock_model::Dialect;
use rowlock_real::LiveSession;
use tokio::task::JoinSet;

use crate::database::{connect, run};
use crate::statistics::percentile;
use crate::{BenchDatabase, Handler, Library, Load};

/// The maximum number of rows per `INSERT` statement.
const ROWS_PER_INSERT: i64 = 500;

/// How long a run waits for the next job to be handled, in addition to the time that a job takes.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of measurements in each third of a [timeline](Run::timeline).
const STEPS_PER_THIRD: u32 = 10;

/// The time from the scheduled insertion of a job to the start of its handler.
#[derive(Clone, Copy, Debug)]
pub struct Latency {
    /// The median.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
}

/// The time from the first job of one worker's first claim to the first job of its last claim. Each
/// job in that time is both claimed and acknowledged, and no connection has to be opened for it.
#[derive(Clone, Copy, Debug)]
pub struct WholeRounds {
    pub(crate) jobs: usize,
    pub(crate) from: Instant,
    pub(crate) to: Instant,
}

impl WholeRounds {
    /// Finds that time in the result of [`Run::drain`], for claims of `batch` rows. Returns `None`
    /// if the worker has made fewer than two claims.
    pub fn of(calls: &[(i64, Instant)], batch: u32) -> Option<WholeRounds> {
        let jobs = calls.len().saturating_sub(1) / batch as usize * batch as usize;
        (jobs > 0).then(|| WholeRounds {
            jobs,
            from: calls[0].1,
            to: calls[jobs].1,
        })
    }

    /// Returns the jobs per second.
    pub fn throughput(&self) -> f64 {
        self.jobs as f64 / (self.to - self.from).as_secs_f64()
    }
}

/// A queue on which one measurement can be made. Every measurement fails if a statement or a worker
/// fails, or if a job is lost, is handled twice, or is handled but not acknowledged.
#[derive(Debug)]
pub struct Run<'a, L> {
    database: &'a BenchDatabase,
    library: &'a L,
    load: Load,
    handler: Handler,
    producer: LiveSession,
    /// The number of jobs so far, which is also the highest ID.
    inserted: i64,
    workers: JoinSet<Result<(), String>>,
}

impl<'a, L: Library> Run<'a, L> {
    /// Creates a queue with [`Load::rows`] jobs. The workers do not run yet.
    ///
    /// # Errors
    /// Fails if a statement fails.
    pub async fn new(
        database: &'a BenchDatabase,
        library: &'a L,
        load: Load,
    ) -> Result<Self, String> {
        library.create_queue(database).await?;
        let mut new = Run {
            database,
            library,
            load,
            handler: Handler::new(load.handler),
            producer: connect(&database.host("producer")).await?,
            inserted: 0,
            workers: JoinSet::new(),
        };
        new.insert_up_to(load.rows.into()).await?;
        // Statistics that describe an empty table would make every statement scan the table.
        if database.dialect == Dialect::Postgres && load.rows > 0 {
            run(&mut new.producer, library.analyze()).await?;
        }
        Ok(new)
    }

    /// Returns the jobs per second during `duration`, after a warm-up of a quarter of that time.
    pub async fn throughput(mut self, duration: Duration) -> Result<f64, String> {
        self.start().await?;
        self.keep_filled(duration / 4).await?;
        let throughput = self.keep_filled(duration).await?;
        self.finish().await?;
        Ok(throughput)
    }

    /// Returns the jobs per second in consecutive, equal parts of `duration`. During the middle
    /// third, another session holds a snapshot, so the server cannot remove deleted rows.
    pub async fn timeline(mut self, duration: Duration) -> Result<Vec<f64>, String> {
        let step = duration / (3 * STEPS_PER_THIRD);
        self.start().await?;
        self.keep_filled(step).await?;
        let mut rates = Vec::new();
        for has_snapshot in [false, true, false] {
            let _snapshot = if has_snapshot {
                Some(self.database.open_snapshot().await?)
            } else {
                None
            };
            for _ in 0..STEPS_PER_THIRD {
                rates.push(self.keep_filled(step).await?);
            }
        }
        self.finish().await?;
        Ok(rates)
    }

    /// Lets the workers empty the queue, and then inserts `rate` jobs per second for `duration`.
    /// A job's latency counts from the time at which it should have been inserted, so a stall of
    /// the server is not hidden when it also delays the producer.
    pub async fn latency(mut self, rate: f64, duration: Duration) -> Result<Latency, String> {
        self.insert_up_to(1).await?;
        self.start().await?;
        self.wait_for(self.inserted).await?;
        let rate = rate.max(1.0);
        let first = self.inserted + 1;
        let last_due = |elapsed: Duration| first + (rate * elapsed.as_secs_f64()) as i64;
        let started = Instant::now();
        while self.inserted < last_due(duration) {
            let due = last_due(started.elapsed().min(duration));
            self.insert_up_to(due).await?;
            self.pause().await?;
        }
        self.wait_for(self.inserted).await?;
        let mut latencies = Vec::new();
        for (id, handled) in self.finish().await? {
            if id >= first {
                let scheduled = started + Duration::from_secs_f64((id - first) as f64 / rate);
                latencies.push(handled - scheduled);
            }
        }
        latencies.sort();
        Ok(Latency {
            p50: percentile(&latencies, 50),
            p99: percentile(&latencies, 99),
        })
    }

    /// Runs the workers without a producer, until the queue is empty or `limit` has passed. Returns
    /// the ID of each handled job and the time at which its handler started.
    pub async fn drain(mut self, limit: Duration) -> Result<Vec<(i64, Instant)>, String> {
        self.start().await?;
        let started = Instant::now();
        while started.elapsed() < limit && self.handler.call_count() < self.inserted {
            // Waking up every millisecond would take processor time from the measured worker.
            tokio::time::sleep((limit / 10).min(Duration::from_millis(50))).await;
            self.pause().await?;
        }
        self.finish().await
    }

    /// Starts the workers, and waits for the first job to be handled.
    async fn start(&mut self) -> Result<(), String> {
        for _ in 0..self.load.workers {
            let handler = self.handler.clone();
            let worker = self.library.work(self.database, self.load, handler);
            self.workers.spawn(worker);
        }
        self.wait_for(1).await
    }

    /// Replaces the handled jobs with new ones for `duration`, and returns the jobs per second.
    /// Prints a warning if the workers have had to wait for the producer.
    async fn keep_filled(&mut self, duration: Duration) -> Result<f64, String> {
        let rows = i64::from(self.load.rows);
        let before = self.handler.call_count();
        let started = Instant::now();
        let mut has_run_empty = false;
        loop {
            let available = self.inserted;
            let wanted = self.handler.call_count() + rows;
            // Insert many rows at once, so that the producer's commits hardly slow the workers.
            if wanted - self.inserted >= ROWS_PER_INSERT.min(rows / 4) {
                self.insert_up_to(wanted).await?;
            }
            has_run_empty |= self.handler.call_count() >= available;
            self.pause().await?;
            if started.elapsed() >= duration {
                if has_run_empty {
                    eprintln!(
                        "warning: the workers emptied the queue, so the producer has limited a \
                         measurement of `{}` with --workers {} and --batch {}; pass a --queue-size \
                         larger than {rows}",
                        self.load.strategy.name(),
                        self.load.workers,
                        self.load.batch
                    );
                }
                let jobs = self.handler.call_count() - before;
                return Ok(jobs as f64 / started.elapsed().as_secs_f64());
            }
        }
    }

    async fn insert_up_to(&mut self, last: i64) -> Result<(), String> {
        while self.inserted < last {
            let end = last.min(self.inserted + ROWS_PER_INSERT);
            let sql = self.library.insert(self.inserted + 1..=end);
            run(&mut self.producer, &sql).await?;
            self.inserted = end;
        }
        Ok(())
    }

    /// Waits until the handler has been called `jobs` times.
    async fn wait_for(&mut self, jobs: i64) -> Result<(), String> {
        let mut handled = 0;
        let mut progressed = Instant::now();
        while handled < jobs {
            self.pause().await?;
            if self.handler.call_count() > handled {
                handled = self.handler.call_count();
                progressed = Instant::now();
            } else if progressed.elapsed() > PATIENCE + self.load.handler {
                return Err(format!("the workers handled only {handled} of {jobs} jobs"));
            }
        }
        Ok(())
    }

    /// Sleeps for a millisecond. Fails if a worker has ended.
    async fn pause(&mut self) -> Result<(), String> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let Some(result) = self.workers.try_join_next() else {
            return Ok(());
        };
        result.map_err(|error| error.to_string())??;
        Err("a worker stopped before the end of the run".to_owned())
    }

    /// Stops the workers, accounts for every job, and returns the calls of the handler.
    async fn finish(mut self) -> Result<Vec<(i64, Instant)>, String> {
        self.handler.shutdown.request();
        while let Some(result) = self.workers.join_next().await {
            result.map_err(|error| error.to_string())??;
        }
        let rows = run(&mut self.producer, L::WAITING).await?.rows;
        let waiting = Vec::from_iter(rows.iter().filter_map(|row| row.first()?.as_int()));
        self.handler.check_exactly_once(self.inserted, &waiting)?;
        Ok(self.handler.calls())
    }
}
