//! A queue worker with the design switches of real queues. It sends the same statements as the Python
//! worker in `benches/workers`.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rowlock_scripted::postgres::{Connection, Reply, Row, Value};
use rowlock_scripted::{Process, Task};

use super::{Bug, Claim, Design};
use crate::check::Outcome;

const LEASE: &str = "interval '30 seconds'";
const COLUMNS: &str = "job.id, job.attempts, job.failures, job.items";
const DUE: &str = "state = 'ready' AND run_at <= now()";

#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    id: i64,
    /// The number of claims, which serves as the fencing token.
    attempts: u32,
    failures: u32,
    /// The numbers of the requests that were merged into this job, separated by spaces.
    items: Option<String>,
}

impl Job {
    /// Reads a row with the [`COLUMNS`].
    fn new(row: &Row) -> Job {
        Job {
            id: row.get(0),
            attempts: row.get(1),
            failures: row.get(2),
            items: row.nullable(3),
        }
    }
}

/// What a worker does with a job that it has claimed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disposal {
    Finish,
    RetryLater,
    GiveBack,
}

impl Disposal {
    async fn record(self, db: &mut Connection, job: &Job) -> Outcome {
        let sql = match self {
            Disposal::Finish => "DELETE FROM job".to_owned(),
            Disposal::RetryLater => format!(
                "UPDATE job SET state = '{}', failures = failures + 1, owner = NULL, \
                 run_at = now() + interval '{} seconds'",
                if job.failures < 8 { "ready" } else { "dead" },
                60 << job.failures
            ),
            Disposal::GiveBack => "UPDATE job SET state = 'ready', owner = NULL".to_owned(),
        };
        let sql = sql + " WHERE id = $1 AND attempts = $2";
        db.execute(&sql, &[&job.id, &job.attempts]).await.map(drop)
    }
}

/// The loops of a worker, each of which runs in a task of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    Work,
    Heartbeat,
    Reap,
    Lead,
}

/// The state that the tasks of one worker share.
struct Worker {
    process: Process,
    design: Design,
    /// The random name under which this worker owns jobs.
    name: String,
    /// The idle connections, of which the last is used first.
    pool: Mutex<Vec<Connection>>,
    is_notified: AtomicBool,
    in_progress: Mutex<BTreeSet<i64>>,
    /// The time on the monotonic clock at which dead jobs are next deleted.
    next_pruning: Mutex<Duration>,
}

/// A connection that returns to the pool when it is dropped, unless it is broken.
struct Pooled<'a> {
    worker: &'a Worker,
    connection: Option<Connection>,
}

impl Deref for Pooled<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.connection.as_ref().unwrap()
    }
}

impl DerefMut for Pooled<'_> {
    fn deref_mut(&mut self) -> &mut Connection {
        self.connection.as_mut().unwrap()
    }
}

impl Drop for Pooled<'_> {
    fn drop(&mut self) {
        if self.take_notification() {
            self.worker.is_notified.store(true, Ordering::Relaxed);
        }
        let open = self.connection.take().filter(|db| !db.is_closed());
        self.worker.pool.lock().unwrap().extend(open);
    }
}

/// Runs a worker until it gets `SIGTERM`.
pub(super) async fn main(process: Process, design: Design) -> Outcome {
    process.catch_sigterm();
    let worker = Arc::new(Worker {
        name: format!("{:016x}", process.random()),
        process: process.clone(),
        design,
        pool: Mutex::default(),
        is_notified: AtomicBool::new(false),
        in_progress: Mutex::default(),
        next_pruning: Mutex::default(),
    });
    // An error ends only the task in which it occurs, as an exception ends only its thread.
    let start = |duty| {
        let worker = Arc::clone(&worker);
        process.spawn(async move { worker.repeat(duty).await })
    };
    if design.has_heartbeat {
        start(Duty::Heartbeat);
        start(Duty::Reap);
    }
    if design.has_leader {
        start(Duty::Lead);
    }
    if worker.has(Bug::ListenNotRenewed) {
        worker.execute("LISTEN job", &[]).await?;
    }
    if design.threads == 1 {
        return worker.repeat(Duty::Work).await;
    }
    let threads = Vec::from_iter((0..design.threads).map(|_| start(Duty::Work)));
    process.wait_until(|| process.has_got_sigterm()).await;
    process
        .wait_until(|| threads.iter().all(Task::has_ended))
        .await;
    Ok(())
}

impl Worker {
    fn has(&self, bug: Bug) -> bool {
        self.design.bug == Some(bug)
    }

    /// Performs a duty until the worker stops, and backs off after each transient error. The heartbeat
    /// continues while the last jobs finish.
    async fn repeat(&self, duty: Duty) -> Outcome {
        let mut errors = 0;
        while duty == Duty::Heartbeat || !self.process.has_got_sigterm() {
            let result = match duty {
                Duty::Work => self.work().await,
                Duty::Heartbeat => self.beat().await,
                Duty::Reap => self.reap().await,
                Duty::Lead => self.lead().await,
            };
            let Err(error) = result else {
                errors = 0;
                continue;
            };
            errors += 1;
            if !error.is_transient()
                || (self.has(Bug::GivesUpReconnecting) && errors == 10)
                || (self.has(Bug::HeartbeatDies) && duty == Duty::Heartbeat)
            {
                return Err(error);
            }
            self.nap(2_u64.saturating_pow(errors).min(30)).await;
        }
        Ok(())
    }

    /// Sleeps for some seconds, or until the worker has got `SIGTERM`.
    async fn nap(&self, seconds: u64) {
        let process = &self.process;
        let signal = process.wait_until(|| process.has_got_sigterm());
        process.timeout(Duration::from_secs(seconds), signal).await;
    }

    async fn connection(&self) -> Outcome<Pooled<'_>> {
        let mut connection = self.pool.lock().unwrap().pop();
        if connection.is_none() {
            let db = connection.insert(Connection::open(&self.process).await?);
            if self.design.listens && !self.has(Bug::ListenNotRenewed) {
                db.execute("LISTEN job", &[]).await?;
            }
        }
        Ok(Pooled {
            worker: self,
            connection,
        })
    }

    async fn execute(&self, sql: &str, values: &[Value<'_>]) -> Outcome<Reply> {
        self.connection().await?.execute(sql, values).await
    }

    /// Runs the handler of a job. Returns whether it has succeeded.
    async fn handle(&self, job: &Job) -> bool {
        let work = Duration::from_secs(self.design.work_seconds);
        self.process.sleep(work).await;
        if self.design.is_flaky && job.id % 3 == 0 && job.failures == 0 {
            return false;
        }
        let numbers = job.items.clone().unwrap_or(job.id.to_string());
        for number in numbers.split(' ') {
            if self
                .process
                .try_report(format!("job {number} handled"))
                .await
                .is_err()
            {
                return false;
            }
        }
        true
    }

    async fn attempt(&self, job: &Job) -> Disposal {
        if self.handle(job).await || self.has(Bug::FailureFinishesJob) {
            Disposal::Finish
        } else {
            Disposal::RetryLater
        }
    }

    async fn work(&self) -> Outcome {
        if self.design.prunes {
            self.prune().await?;
        }
        self.is_notified.store(false, Ordering::Relaxed);
        let has_found_work = match self.design.claim {
            Claim::Lease => self.work_with_leases().await?,
            Claim::RowLock => self.work_with_row_locks().await?,
            Claim::AdvisoryLock => self.work_with_advisory_locks().await?,
            Claim::Outbox => self.relay_outbox().await?,
        };
        if has_found_work {
            return Ok(());
        }
        if self.design.listens {
            return self.wait_for_notification().await;
        }
        self.nap(5).await;
        Ok(())
    }

    async fn work_with_row_locks(&self) -> Outcome<bool> {
        let mut db = self.connection().await?;
        if self.has(Bug::LockInAutocommit) {
            return self.handle_locked_rows(&mut db).await;
        }
        db.execute("BEGIN", &[]).await?;
        let result = self.handle_locked_rows(&mut db).await;
        db.end_transaction(result).await
    }

    async fn handle_locked_rows(&self, db: &mut Connection) -> Outcome<bool> {
        let batch = self.design.batch;
        let sql = format!(
            "SELECT {COLUMNS} FROM job WHERE {DUE} ORDER BY id LIMIT {batch} FOR UPDATE SKIP LOCKED"
        );
        let rows = db.execute(&sql, &[]).await?.rows;
        for job in rows.iter().map(Job::new) {
            self.attempt(&job).await.record(db, &job).await?;
        }
        Ok(!rows.is_empty())
    }

    async fn work_with_advisory_locks(&self) -> Outcome<bool> {
        let mut db = self.connection().await?;
        let candidates = format!("SELECT {COLUMNS} FROM job WHERE {DUE} ORDER BY id LIMIT 10");
        for candidate in db.execute(&candidates, &[]).await?.rows {
            let id: i64 = candidate.get(0);
            let lock = "SELECT pg_try_advisory_lock($1::bigint)";
            if !db.execute(lock, &[&id]).await?.rows[0].is_true(0) {
                continue;
            }
            let recheck = format!("SELECT {COLUMNS} FROM job WHERE id = $1 AND {DUE}");
            if let Some(row) = db.execute(&recheck, &[&id]).await?.rows.first() {
                let job = Job::new(row);
                self.attempt(&job).await.record(&mut db, &job).await?;
            }
            let unlock = "SELECT pg_advisory_unlock($1::bigint)";
            db.execute(unlock, &[&id]).await?;
            return Ok(true);
        }
        Ok(false)
    }

    /// Leases a batch of jobs. Unless it `takes_new_jobs`, it takes only those whose lease has expired.
    async fn lease(&self, db: &mut Connection, takes_new_jobs: bool) -> Outcome<Vec<Job>> {
        let mut wanted = if takes_new_jobs { DUE } else { "false" }.to_owned();
        if self.design.is_ordered {
            wanted += " AND NOT EXISTS (SELECT 1 FROM job earlier \
                       WHERE earlier.order_key = j.order_key AND earlier.id < j.id \
                       AND earlier.state <> 'dead')";
        }
        if !self.design.has_heartbeat {
            wanted += " OR state = 'running' AND lease_until < now()";
        }
        let batch = self.design.batch;
        let sql = format!(
            "WITH next AS MATERIALIZED (\
             SELECT id FROM job j WHERE {wanted} ORDER BY id LIMIT {batch} FOR UPDATE SKIP LOCKED) \
             UPDATE job SET state = 'running', owner = $1, attempts = attempts + 1, \
             lease_until = now() + {LEASE} FROM next WHERE job.id = next.id RETURNING {COLUMNS}"
        );
        let rows = db.execute(&sql, &[&self.name]).await?.rows;
        let mut jobs = Vec::from_iter(rows.iter().map(Job::new));
        jobs.sort();
        Ok(jobs)
    }

    async fn lease_within_limit(&self, db: &mut Connection, limit: u32) -> Outcome<Vec<Job>> {
        let begin = if self.has(Bug::LimitAtReadCommitted) {
            "BEGIN ISOLATION LEVEL READ COMMITTED"
        } else {
            "BEGIN ISOLATION LEVEL SERIALIZABLE"
        };
        for _ in 0..5 {
            db.execute(begin, &[]).await?;
            let claim = async {
                let count = "SELECT count(*) FROM job WHERE state = 'running'";
                let running: u32 = db.execute(count, &[]).await?.rows[0].get(0);
                self.lease(db, running < limit).await
            };
            let result = claim.await;
            match db.end_transaction(result).await {
                Err(error) if error.is_serialization_failure() => {}
                result => return result,
            }
        }
        Ok(Vec::new())
    }

    /// Extends the lease of a job. Returns false if another worker has taken the job meanwhile.
    async fn renew(&self, job: &Job) -> Outcome<bool> {
        let sql =
            format!("UPDATE job SET lease_until = now() + {LEASE} WHERE id = $1 AND attempts = $2");
        Ok(self.execute(&sql, &[&job.id, &job.attempts]).await?.count == 1)
    }

    async fn work_with_leases(&self) -> Outcome<bool> {
        let mut db = self.connection().await?;
        let jobs = match self.design.limit {
            Some(limit) => self.lease_within_limit(&mut db, limit).await?,
            None => self.lease(&mut db, true).await?,
        };
        drop(db);
        for (position, job) in jobs.iter().enumerate() {
            let has_waited = position > 0;
            let disposal = if has_waited && self.process.has_got_sigterm() {
                Disposal::GiveBack
            } else if has_waited && !self.has(Bug::BatchOutlivesLease) && !self.renew(job).await? {
                continue;
            } else {
                self.in_progress.lock().unwrap().insert(job.id);
                let disposal = self.attempt(job).await;
                self.in_progress.lock().unwrap().remove(&job.id);
                disposal
            };
            disposal.record(&mut *self.connection().await?, job).await?;
        }
        Ok(!jobs.is_empty())
    }

    async fn relay_outbox(&self) -> Outcome<bool> {
        let mut db = self.connection().await?;
        db.execute("BEGIN", &[]).await?;
        let result = self.relay_batch(&mut db).await;
        db.end_transaction(result).await
    }

    async fn relay_batch(&self, db: &mut Connection) -> Outcome<bool> {
        let lock = "SELECT seq FROM relay FOR UPDATE SKIP LOCKED";
        let Some(cursor) = db.execute(lock, &[]).await?.rows.pop() else {
            return Ok(false);
        };
        let numbering = "UPDATE outbox SET seq = nextval('outbox_seq') WHERE seq IS NULL";
        db.execute(numbering, &[]).await?;
        let batch = self.design.batch;
        let sql = format!("SELECT id, seq FROM outbox WHERE seq > $1 ORDER BY seq LIMIT {batch}");
        let rows = db.execute(&sql, &[&cursor.get::<i64>(0)]).await?.rows;
        for row in &rows {
            let job = Job {
                id: row.get(0),
                ..Job::default()
            };
            if self.attempt(&job).await != Disposal::Finish {
                return Ok(false);
            }
            db.execute("UPDATE relay SET seq = $1", &[&row.get::<i64>(1)])
                .await?;
        }
        Ok(!rows.is_empty())
    }

    /// Waits for a new job, which sends a notification, or for the time of a job that was claimed before.
    async fn wait_for_notification(&self) -> Outcome {
        let timed = if self.has(Bug::RetrySetsNoTimer) {
            "state = 'running'"
        } else {
            "state IN ('running', 'ready') AND attempts > 0"
        };
        let sql = format!(
            "SELECT extract(epoch FROM min(CASE WHEN state = 'running' THEN lease_until \
             ELSE run_at END) - now()) FROM job WHERE {timed}"
        );
        let mut db = self.connection().await?;
        let seconds: Option<f64> = db.execute(&sql, &[]).await?.rows[0].nullable(0);
        if db.take_notification() || self.is_notified.load(Ordering::Relaxed) {
            return Ok(());
        }
        let process = &self.process;
        let input = process.wait_until(|| db.is_readable() || process.has_got_sigterm());
        match seconds.map(|seconds| Duration::from_secs_f64(seconds.max(0.0) + 1.0)) {
            Some(limit) => drop(process.timeout(limit, input).await),
            None => input.await,
        }
        Ok(())
    }

    async fn prune(&self) -> Outcome {
        if self.process.monotonic_clock() >= *self.next_pruning.lock().unwrap() {
            let sql =
                "DELETE FROM job WHERE state = 'dead' AND run_at < now() - interval '3600 seconds'";
            self.execute(sql, &[]).await?;
            let next = self.process.monotonic_clock() + Duration::from_secs(600);
            *self.next_pruning.lock().unwrap() = next;
        }
        Ok(())
    }

    async fn beat(&self) -> Outcome {
        let sql = format!(
            "UPDATE job SET lease_until = now() + {LEASE} WHERE state = 'running' AND owner = $1"
        );
        if self.has(Bug::HeartbeatCoversLostClaim) {
            self.execute(&sql, &[&self.name]).await?;
        } else {
            let ids = Vec::from_iter(self.in_progress.lock().unwrap().iter().map(i64::to_string));
            let array = format!("{{{}}}", ids.join(","));
            let sql = sql + " AND id = ANY($2::bigint[])";
            self.execute(&sql, &[&self.name, &array]).await?;
        }
        self.process.sleep(Duration::from_secs(10)).await;
        Ok(())
    }

    async fn reap(&self) -> Outcome {
        let mut db = self.connection().await?;
        if self.has(Bug::ReaperInTwoSteps) {
            give_back_expired_jobs(&mut db).await?;
        } else {
            db.execute("BEGIN", &[]).await?;
            let result = give_back_expired_jobs(&mut db).await;
            db.end_transaction(result).await?;
        }
        drop(db);
        self.nap(20).await;
        Ok(())
    }

    /// Releases the scheduled jobs and runs the cron entry, if this worker is or can become the leader.
    async fn lead(&self) -> Outcome {
        let election = format!(
            "UPDATE leader SET name = $1, until = now() + {LEASE} WHERE name = $2 OR until < now()"
        );
        let name = &self.name;
        if self.execute(&election, &[name, name]).await?.count > 0 {
            let due = if self.has(Bug::SchedulerLooksBackOneTick) {
                "BETWEEN now() - interval '15 seconds' AND now()"
            } else {
                "<= now()"
            };
            let release = format!(
                "UPDATE job SET state = 'ready' WHERE state = 'scheduled' AND run_at {due}"
            );
            self.execute(&release, &[]).await?;
            let times = "SELECT date_trunc('minute', now()), max(minute) FROM cron_run";
            let row = self.execute(times, &[]).await?.rows.remove(0);
            let minute: String = row.get(0);
            if row.nullable(1).is_none_or(|last: String| last < minute) {
                let run = "INSERT INTO cron_run VALUES ($1) ON CONFLICT DO NOTHING";
                self.execute(run, &[&minute]).await?;
            }
        }
        self.nap(10).await;
        Ok(())
    }
}

async fn give_back_expired_jobs(db: &mut Connection) -> Outcome {
    let sql = format!(
        "UPDATE job SET owner = NULL, lease_until = NULL \
         WHERE state = 'running' AND lease_until < now() RETURNING {COLUMNS}"
    );
    for row in db.execute(&sql, &[]).await?.rows {
        Disposal::GiveBack.record(db, &Job::new(&row)).await?;
    }
    Ok(())
}
