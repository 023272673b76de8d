//! A simple queue, and the parts from which the tests build its workers.

use std::time::Duration;

use rowlock_scripted::Process;
use rowlock_scripted::postgres::{Connection, Value};

use crate::check::{Check, Outcome};

/// The table of the jobs. A job can be leased once the time `due` has come.
pub(crate) const SCHEMA: &str = "CREATE TABLE job (
    id int PRIMARY KEY,
    created timestamptz DEFAULT now(),
    due timestamptz DEFAULT now(),
    attempts int DEFAULT 0,
    owner text
)";

pub(crate) const ENQUEUE: &str = "INSERT INTO job (id) VALUES ({n})";

pub(crate) const ENQUEUE_AND_NOTIFY: &str = "INSERT INTO job (id) VALUES ({n}); NOTIFY jobs";

pub(crate) const DELETE: &str = "DELETE FROM job WHERE id = $1";

/// Returns the check of the simple queue, without its workers.
pub(crate) fn queue() -> Check {
    queue_with("")
}

/// Like [`queue`], with further statements in the setup.
pub(crate) fn queue_with(setup: &str) -> Check {
    Check::new(&format!("{SCHEMA}; {setup}"), ENQUEUE)
}

/// Returns a statement that makes the `assignments` in the first `count` jobs which satisfy `condition`,
/// and returns their IDs.
pub(crate) fn claim(assignments: &str, condition: &str, count: u32) -> String {
    format!(
        "UPDATE job SET {assignments} WHERE id IN (SELECT id FROM job WHERE {condition} \
         ORDER BY id LIMIT {count} FOR UPDATE SKIP LOCKED) RETURNING id"
    )
}

/// Returns a statement that leases `count` jobs for an interval such as `30 seconds`.
pub(crate) fn lease(interval: &str, count: u32) -> String {
    let assignment = format!("due = now() + interval '{interval}'");
    claim(&assignment, "due <= now()", count)
}

/// Runs a statement, and returns the first column of its rows.
pub(crate) async fn ids(db: &mut Connection, sql: &str, values: &[Value<'_>]) -> Outcome<Vec<i64>> {
    let rows = db.execute(sql, values).await?.rows;
    Ok(rows.iter().map(|row| row.get(0)).collect())
}

/// Runs a statement without parameters, and returns whether it has returned or changed a row.
pub(crate) async fn run(db: &mut Connection, sql: &str) -> Outcome<bool> {
    Ok(db.execute(sql, &[]).await?.count > 0)
}

/// Sleeps for some seconds. Unlike a timer of zero seconds, a sleep of that length does nothing.
pub(crate) async fn sleep(process: &Process, seconds: f64) {
    if seconds > 0.0 {
        process.sleep(Duration::from_secs_f64(seconds)).await;
    }
}

/// Sleeps for some seconds, or until the program has got `SIGTERM`. Returns whether it has.
pub(crate) async fn is_stopped_within(process: &Process, seconds: f64) -> bool {
    let signal = process.wait_until(|| process.has_got_sigterm());
    let limit = Duration::from_secs_f64(seconds);
    process.timeout(limit, signal).await.is_some()
}

/// Connects to the database, and tries again every five seconds during an outage.
pub(crate) async fn connect_patiently(process: &Process) -> Connection {
    loop {
        match Connection::open(process).await {
            Ok(db) => return db,
            Err(_) => sleep(process, 5.0).await,
        }
    }
}

pub(crate) fn report_handled(process: &Process, job: i64) {
    process.report(format!("job {job} handled"));
}

/// Reports a job as handled, and then deletes it.
pub(crate) async fn finish(process: &Process, db: &mut Connection, job: i64) -> Outcome {
    report_handled(process, job);
    db.execute(DELETE, &[&job]).await.map(drop)
}

/// What a [`Poller`] does if it finds no job.
#[derive(Clone, Copy)]
pub(crate) enum Idle {
    /// It sleeps for this many seconds.
    Sleep(f64),
    /// It waits for a notification on the channel `jobs`, for at most this many seconds.
    Listen(f64),
    /// It exits, like a program that cron starts.
    Exit,
}

/// A worker with one connection, which claims jobs, handles them one by one, and exits after any error.
#[derive(Clone)]
pub(crate) struct Poller {
    /// The statements that it sends once, at its start.
    pub(crate) startup: &'static [&'static str],
    /// The statements that it sends before each claim.
    pub(crate) maintenance: &'static [&'static str],
    /// The statement that returns the IDs of the jobs to handle.
    pub(crate) claim: String,
    /// The number of sleeps in the handler, and the seconds that they take together.
    pub(crate) handler: (u32, f64),
    /// The statement that follows the handler, with the ID of the job as `$1`.
    pub(crate) acknowledgment: Option<&'static str>,
    pub(crate) idle: Idle,
}

impl Poller {
    /// Returns a worker that polls every five seconds, handles a job at once, and then deletes it.
    pub(crate) fn new(claim: impl Into<String>) -> Poller {
        Poller {
            startup: &[],
            maintenance: &[],
            claim: claim.into(),
            handler: (0, 0.0),
            acknowledgment: Some(DELETE),
            idle: Idle::Sleep(5.0),
        }
    }

    /// Returns the check of the simple queue with two of these workers.
    pub(crate) fn check(self) -> Check {
        self.add_to(queue(), 2)
    }

    /// Adds `count` of these workers to a check.
    pub(crate) fn add_to(self, check: Check, count: u8) -> Check {
        check.process("worker", count, move |process| self.clone().main(process))
    }

    pub(crate) async fn main(self, process: Process) -> Outcome {
        let db = &mut Connection::open(&process).await?;
        if matches!(self.idle, Idle::Listen(_)) {
            run(db, "LISTEN jobs").await?;
        }
        for sql in self.startup {
            run(db, sql).await?;
        }
        loop {
            for sql in self.maintenance {
                run(db, sql).await?;
            }
            let jobs = ids(db, &self.claim, &[]).await?;
            for job in &jobs {
                let (sleeps, seconds) = self.handler;
                for _ in 0..sleeps {
                    sleep(&process, seconds / f64::from(sleeps)).await;
                }
                report_handled(&process, *job);
                if let Some(sql) = self.acknowledgment {
                    db.execute(sql, &[job]).await?;
                }
            }
            match self.idle {
                _ if !jobs.is_empty() || db.take_notification() => {}
                Idle::Sleep(seconds) => sleep(&process, seconds).await,
                Idle::Listen(seconds) => {
                    let input = process.wait_until(|| db.is_readable());
                    let limit = Duration::from_secs_f64(seconds);
                    process.timeout(limit, input).await;
                }
                Idle::Exit => return Ok(()),
            }
        }
    }
}
