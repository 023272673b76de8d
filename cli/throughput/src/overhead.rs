//! Records the requests of one worker, counts them, and sends them again on bare connections. The
//! difference in time is what the library costs in addition to its statements.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rowlock_claims::claim::{KeyTable, Pool};
use rowlock_claims::sync::Lock;
use rowlock_model::{BatchResult, DbError, Dialect, Elapsed, Host, QueryResult, Session, Value};
use rowlock_real::{LiveHost, LiveSession, LiveTask};

use crate::database::connect;
use crate::{BenchDatabase, BuiltIn, Handler, Library, Load, Run, WholeRounds, claim_jobs};

/// What a job costs one busy worker of the claim library.
#[derive(Clone, Copy, Debug)]
pub struct Overhead {
    /// The number of requests per job.
    pub round_trips: f64,
    /// The number of commits per job, not counting statements that only read.
    pub commits: f64,
    /// The throughput as a fraction of that of the same statements on a bare connection.
    pub of_bare: f64,
}

impl Overhead {
    /// Measures one worker whose handler does nothing, for at most `duration`. Returns `None` if
    /// [`Recording::new`] does.
    ///
    /// # Errors
    /// Fails if a statement or the worker fails, or if a job is not handled exactly once.
    pub async fn measure(
        database: &BenchDatabase,
        load: Load,
        duration: Duration,
    ) -> Result<Option<Overhead>, String> {
        let Some(recording) = Recording::new(database, load, duration).await? else {
            return Ok(None);
        };
        let jobs = recording.rounds.jobs as f64;
        let commits_before = |end: usize| {
            let requests = recording.requests[..end].iter();
            commits(requests.map(|request| request.sql.as_str()))
        };
        let measured = &recording.measured;
        let commits = commits_before(measured.end) - commits_before(measured.start);
        Ok(Some(Overhead {
            round_trips: measured.len() as f64 / jobs,
            commits: commits as f64 / jobs,
            of_bare: recording.rounds.throughput() / recording.replay(database).await?,
        }))
    }
}

/// The requests with which one worker of the claim library has drained a queue.
#[derive(Debug)]
pub struct Recording {
    load: Load,
    rounds: WholeRounds,
    requests: Arc<[Request]>,
    /// The indexes of the requests that were sent during `rounds`.
    measured: Range<usize>,
}

impl Recording {
    /// Records one worker whose handler does nothing, for at most `duration`. Returns `None` if
    /// the worker made only one claim in that time, or if the queue is too small for a second.
    ///
    /// # Errors
    /// Fails if a statement or the worker fails, or if a job is not handled exactly once.
    pub async fn new(
        database: &BenchDatabase,
        load: Load,
        duration: Duration,
    ) -> Result<Option<Recording>, String> {
        let load = Load {
            workers: 1,
            handler: Duration::ZERO,
            ..load.with_default_poll_interval()
        };
        let recorder = Recorder {
            host: database.host("worker"),
            sessions: Arc::default(),
            requests: Arc::default(),
        };
        let run = Run::new(database, &recorder, load).await?;
        let calls = run.drain(duration).await?;
        let Some(rounds) = WholeRounds::of(&calls, load.batch) else {
            return Ok(None);
        };
        let requests = recorder.requests.with(std::mem::take);
        let first = requests.partition_point(|request| request.sent < rounds.from);
        let end = requests.partition_point(|request| request.sent < rounds.to);
        Ok(Some(Recording {
            load,
            rounds,
            requests: requests.into(),
            measured: first..end,
        }))
    }

    /// Returns the configuration of the recorded worker.
    pub fn load(&self) -> Load {
        self.load
    }

    /// Sends the requests again on bare connections, and returns the jobs per second.
    ///
    /// # Errors
    /// Fails if a statement fails.
    pub async fn replay(&self, database: &BenchDatabase) -> Result<f64, String> {
        // The recorded arguments fit again, because the new queue has the same rows.
        Run::new(database, &BuiltIn::default(), self.load).await?;
        let host = database.host("worker");
        let requests = Arc::clone(&self.requests);
        let Range { start, end } = self.measured;
        // Use a task, as the worker does. A caller of `block_on` takes longer to be woken.
        let bare = tokio::spawn(async move {
            let mut sessions = BTreeMap::new();
            send(&host, &mut sessions, &requests[..start]).await?;
            let started = Instant::now();
            send(&host, &mut sessions, &requests[start..end]).await?;
            let elapsed = started.elapsed();
            let rest = send(&host, &mut sessions, &requests[end..]).await;
            rest.map(|()| elapsed)
        });
        let elapsed = bare.await.map_err(|error| error.to_string())??;
        Ok(self.rounds.jobs as f64 / elapsed.as_secs_f64())
    }
}

/// Counts the commits in requests of the claim library: each `COMMIT`, and each write outside a
/// transaction. In that library, every statement that begins with `WITH` writes.
fn commits<'a>(requests: impl Iterator<Item = &'a str>) -> usize {
    let mut count = 0;
    let mut in_transaction = false;
    for statement in requests.flat_map(|sql| sql.split(';')) {
        match statement.split_whitespace().next().unwrap_or_default() {
            "BEGIN" | "START" => in_transaction = true,
            "ROLLBACK" => in_transaction = false,
            "COMMIT" => {
                count += 1;
                in_transaction = statement.ends_with("AND CHAIN");
            }
            "WITH" | "UPDATE" | "DELETE" if !in_transaction => count += 1,
            _ => {}
        }
    }
    count
}

#[derive(Debug)]
struct Request {
    session: usize,
    sent: Instant,
    sql: String,
    /// The arguments of a single statement, or `None` for a script.
    args: Option<Vec<Value>>,
}

async fn send(
    host: &LiveHost,
    sessions: &mut BTreeMap<usize, LiveSession>,
    requests: &[Request],
) -> Result<(), String> {
    for request in requests {
        let session = match sessions.entry(request.session) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(connect(host).await?),
        };
        let sql = &request.sql;
        let error = match &request.args {
            Some(args) => session.execute(sql, args).await.err(),
            None => session
                .batch_execute(sql)
                .await
                .map_or_else(Some, |batch| batch.error),
        };
        if let Some(error) = error {
            return Err(format!("{sql}: {error}"));
        }
    }
    Ok(())
}

/// A host that records the requests of all its sessions.
#[derive(Clone)]
struct Recorder {
    host: LiveHost,
    sessions: Arc<AtomicUsize>,
    requests: Arc<Lock<Vec<Request>>>,
}

impl Library for Recorder {
    fn work(
        &self,
        database: &BenchDatabase,
        load: Load,
        handler: Handler,
    ) -> impl Future<Output = Result<(), String>> + Send + 'static {
        let pool = Pool::new(self.clone(), load.batch as usize);
        claim_jobs(pool, database.dialect, load, KeyTable::new(), handler)
    }
}

impl Host for Recorder {
    type Session = RecordedSession;
    type Task<T: Send + 'static> = LiveTask<T>;

    async fn connect(&self) -> Result<RecordedSession, DbError> {
        Ok(RecordedSession {
            session: self.host.connect().await?,
            number: self.sessions.fetch_add(1, Ordering::Relaxed),
            requests: Arc::clone(&self.requests),
        })
    }

    fn now_micros(&self) -> i64 {
        self.host.now_micros()
    }

    async fn sleep(&self, duration: Duration) {
        self.host.sleep(duration).await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        self.host.timeout(duration, future).await
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> LiveTask<T> {
        self.host.spawn(future)
    }

    fn random(&self) -> u64 {
        self.host.random()
    }

    fn process_name(&self) -> Arc<str> {
        self.host.process_name()
    }
}

struct RecordedSession {
    session: LiveSession,
    number: usize,
    requests: Arc<Lock<Vec<Request>>>,
}

impl RecordedSession {
    fn record(&self, sql: &str, args: Option<&[Value]>) {
        self.requests.with(|requests| {
            requests.push(Request {
                session: self.number,
                sent: Instant::now(),
                sql: sql.to_owned(),
                args: args.map(<[Value]>::to_vec),
            });
        });
    }
}

impl Session for RecordedSession {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        self.record(sql, Some(args));
        self.session.execute(sql, args).await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        self.record(sql, None);
        self.session.batch_execute(sql).await
    }

    async fn close(self) -> Result<(), DbError> {
        self.session.close().await
    }
}

#[cfg(test)]
mod tests {
    use super::commits;

    #[test]
    fn a_write_commits_only_outside_a_transaction() {
        for (requests, expected) in [
            ("SELECT, UPDATE, WITH", 2),
            ("BEGIN, DELETE, COMMIT; BEGIN, DELETE, ROLLBACK, DELETE", 2),
            ("SET; START, DELETE, COMMIT AND CHAIN, DELETE", 1),
        ] {
            assert_eq!(commits(requests.split(',')), expected, "{requests}");
        }
    }
}
