//! Tests of the worker loop's pauses, errors and `tracing` output. Shutdown at every point is
//! model-checked in the tests of `rowlock-embedded`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tracing::{Dispatch, Level};

use super::*;
use crate::fake::Call;
use crate::sync::Lock;

/// A handler that takes 20 seconds, long enough for its job's lease to be renewed once.
struct Slow(FakeHost);

impl Handler for Slow {
    async fn handle(&self, _job: &Job) -> Settlement {
        self.0.sleep(Duration::from_secs(20)).await;
        Settlement::Ack
    }
}

type Response = Result<QueryResult, DbError>;

/// Runs a worker that polls every minute, and requests shutdown after 150 seconds. The fake server
/// answers the first claim statements with `claims`, and later ones with no rows. Returns the
/// worker's result and the number of seconds that it ran.
fn work(claims: Vec<Response>) -> (Result<WorkerStats, ClaimError>, i64) {
    work_on(vec![version("18.1")], claims)
}

fn version(text: &str) -> Response {
    Ok(rows(&["server_version"], &[&[text.into()]]))
}

fn no_job() -> Response {
    Ok(rows(&["id"], &[]))
}

fn missing_table() -> DbError {
    DbError::postgres("42P01", "relation \"job\" does not exist")
}

/// Like [`work`], on a server that answers the queries for its version with `versions`.
fn work_on(
    versions: Vec<Response>,
    claims: Vec<Response>,
) -> (Result<WorkerStats, ClaimError>, i64) {
    fn require_send<T: Send>(future: T) -> T {
        future
    }
    let mut versions = versions.into_iter();
    let mut claims = claims.into_iter();
    let host = FakeHost::new(NOW, move |call: &Call| {
        if call.sql.starts_with("WITH") {
            claims.next().unwrap_or_else(no_job)
        } else if call.sql.starts_with("SHOW") {
            versions.next().expect("a version")
        } else {
            Ok(affected("OK", 1))
        }
    });
    let shutdown = Shutdown::new();
    let timer = host.clone();
    let signal = shutdown.clone();
    host.spawn(async move {
        timer.sleep(Duration::from_secs(150)).await;
        signal.request();
    });
    let pool = Pool::new(host.clone(), 1);
    let table = small_table().locked_until("until");
    let queue = Lease::open(pool, Dialect::Postgres, table, LeaseOptions::default()).unwrap();
    let options = WorkerOptions {
        poll_interval: Duration::from_secs(60),
        ..WorkerOptions::default()
    };
    let handler = Slow(host.clone());
    let result = host.run(require_send(run_worker(
        &queue, &handler, &options, &shutdown,
    )));
    (result, (host.now_micros() - NOW) / SECOND)
}

fn conflict_then_job() -> Vec<Response> {
    let job = [7.into(), 1.into(), "secret".into()];
    vec![
        Err(DbError::postgres("40001", "the row contains a secret")),
        Ok(rows(&["id", "attempt", "body"], &[&job])),
    ]
}

#[test]
fn a_worker_outlasts_a_transient_error_and_wakes_for_shutdown() {
    let (result, seconds) = work(conflict_then_job());
    assert_eq!((result.unwrap().settled, seconds), (1, 150));
}

#[test]
fn a_worker_stops_at_a_permanent_error() {
    let expected = (Err(ClaimError::Database(missing_table())), 0);
    assert_eq!(work(vec![Err(missing_table())]), expected);
}

#[test]
fn a_worker_whose_statements_have_worked_waits_a_minute_for_a_migration() {
    let missing = || Err(missing_table());
    let ended = (Ok(WorkerStats::default()), 150);
    assert_eq!(work(vec![no_job(), missing(), no_job()]), ended);
    assert_eq!(
        work(vec![no_job(), missing(), missing()]),
        (Err(ClaimError::Database(missing_table())), 120)
    );
    // A passing error does not show that the statements work.
    assert_eq!(
        work(vec![Err(lock_timeout()), missing()]),
        (Err(ClaimError::Database(missing_table())), 60)
    );
    // No migration explains a violated constraint.
    let violation = DbError::postgres("23514", "new row violates check constraint");
    assert_eq!(
        work(vec![no_job(), Err(violation.clone())]),
        (Err(ClaimError::Database(violation)), 60)
    );
}

#[test]
fn a_settled_job_shows_that_the_statements_work() {
    let job = || Ok(rows(&["id", "attempt"], &[&[7.into(), 1.into()]]));
    let missing = || Err(missing_table());
    // Each job is acknowledged separately after the next claim has failed. The failures are 80
    // seconds apart, but the job between them starts the minute afresh.
    let (result, seconds) = work(vec![job(), missing(), job(), missing()]);
    assert_eq!((result.unwrap().settled, seconds), (2, 150));
}

#[test]
fn a_worker_claims_nothing_from_a_server_that_is_too_old() {
    let claims = || vec![Err(missing_table())];
    let (result, seconds) = work_on(vec![Err(connection_lost()), version("9.4.26")], claims());
    assert!(
        matches!(result, Err(ClaimError::ServerTooOld { .. })),
        "{result:?}"
    );
    assert_eq!(seconds, 60, "the query is repeated after a pause");
}

#[test]
fn a_worker_starts_although_a_proxy_does_not_tell_the_version() {
    for answer in [
        version("unknown"),
        Err(DbError::postgres("42601", "syntax error")),
    ] {
        let (result, _) = work_on(vec![answer], conflict_then_job());
        assert_eq!(result.unwrap().settled, 1);
    }
}

#[derive(Clone, Default)]
struct Log(Arc<Lock<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.with(|log| log.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Calls `run`, and returns its result and its `tracing` output.
pub(super) fn with_traces<T>(run: impl FnOnce() -> T) -> (T, String) {
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_max_level(Level::TRACE);
    let subscriber = subscriber
        .with_target(false)
        .with_ansi(false)
        .without_time();
    // Register a second subscriber. With only one, `tracing` lets another test's thread disable a
    // call site for this test too.
    let _second = Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let subscriber = subscriber.with_writer(move || writer.clone()).finish();
    let result = tracing::subscriber::with_default(subscriber, run);
    let log = String::from_utf8(log.0.with(std::mem::take)).unwrap();
    (result, log)
}

#[test]
fn traces_name_the_job_and_contain_no_row_values() {
    let ((result, _), log) = with_traces(|| work(conflict_then_job()));
    result.unwrap();
    let claim = "claim{strategy=\"lease\" table=\"job\" limit=1}";
    assert_eq!(
        Vec::from_iter(log.lines().map(str::trim)),
        [
            &format!("WARN {claim}: claim failed error=database error: Serialization (40001)"),
            &format!("DEBUG {claim}: claimed job=7"),
            "DEBUG heartbeat{leases=1}: extended job=7",
            "DEBUG handle{job=7 attempt=1}: handled settlement=\"ack\"",
            "DEBUG settle{job=7 settlement=\"ack\"}: settled job=7 how=ack",
            "INFO worker stopped total.settled=1 total.redelivered=0 total.released=0",
        ]
    );
}
