//! Runs commands on real SQLite.
//!
//! `LiveHarness` cannot leave a statement waiting in SQLite's busy handler, because SQLite does not
//! report such waits. This module drives the sessions directly, and confirms that a statement is
//! blocked by watching it for a moment. A statement that the script expects to complete is awaited
//! without limit, because SQLite ends every wait at the busy timeout.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rowlock_embedded::{Host, Session};
use rowlock_model::schedule::Statement;
use rowlock_real::{LiveHost, LiveSession, SqliteTarget};
use rowlock_scenarios::harness::StatementResult;
use tokio::task::JoinHandle;

use crate::Result;
use crate::output::{Output, Status, Wait};
use crate::script::{Action, Step};

/// How long a statement must run to confirm that it is blocked, if the script expects that.
const BLOCKED_AFTER: Duration = Duration::from_millis(200);

const SQLITE_BUSY: &str = "5";

/// Runs commands on a new database file and returns their output.
///
/// The driver reads the schema when it connects, which fails while the file is locked. Opening all
/// sessions in advance would leave them with a stale schema instead. If a session cannot be opened
/// on first use, the script therefore restarts and opens it one command earlier.
pub(super) fn run(steps: &[(Step, Output)]) -> Result<Vec<Output>> {
    let mut open_at = BTreeMap::new();
    for (index, (step, _)) in steps.iter().enumerate() {
        if let Action::Send(name, _) = &step.action {
            open_at.entry(name.as_str()).or_insert(index);
        }
    }
    let runtime = tokio::runtime::Runtime::new()?;
    loop {
        static RUNS: AtomicUsize = AtomicUsize::new(0);
        let number = RUNS.fetch_add(1, Ordering::Relaxed);
        let name = format!("golden-{}-{number}", std::process::id());
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
        std::fs::create_dir_all(&directory)?;
        let outputs = runtime.block_on(try_run(&directory, steps, &mut open_at));
        std::fs::remove_dir_all(&directory)?;
        if let Some(outputs) = outputs? {
            return Ok(outputs);
        }
    }
}

/// Runs commands, opening each session before the command whose index is in `open_at`. If the file
/// is locked at that point, lowers the index and returns `None`.
async fn try_run(
    directory: &Path,
    steps: &[(Step, Output)],
    open_at: &mut BTreeMap<&str, usize>,
) -> Result<Option<Vec<Output>>> {
    let target = SqliteTarget::file(directory.join("script.db")).throwaway();
    let host = LiveHost::new("golden", target);
    let mut run = Run::default();
    let mut outputs = Vec::new();
    for (index, (step, expected)) in steps.iter().enumerate() {
        for (name, at) in open_at.iter_mut().filter(|(_, at)| **at == index) {
            match host.connect().await {
                Ok(session) => run.idle.insert((*name).to_owned(), session),
                Err(error) if &*error.code == SQLITE_BUSY && index > 0 => {
                    *at -= 1;
                    run.close().await?;
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            };
        }
        outputs.push(run.step(step, expected).await?);
    }
    run.close().await?;
    Ok(Some(outputs))
}

/// The sessions of a script, by name.
#[derive(Default)]
struct Run {
    idle: BTreeMap<String, LiveSession>,
    busy: BTreeMap<String, JoinHandle<(LiveSession, StatementResult)>>,
}

impl Run {
    /// Closes the idle sessions, whose locks release the busy ones, and waits for those.
    async fn close(self) -> Result<()> {
        for session in self.idle.into_values() {
            session.close().await?;
        }
        for task in self.busy.into_values() {
            task.await?.0.close().await?;
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step, expected: &Output) -> Result<Output> {
        let mut output = Output::default();
        // The statement of this step is left out. If it blocks, only a later step can resume it.
        let waiting = Vec::from_iter(self.busy.keys().cloned());
        match &step.action {
            Action::Send(name, _) if self.busy.contains_key(name) => {
                output.status = Some(Status::NotSent);
            }
            Action::Send(name, statement) => {
                let sent = Instant::now();
                self.send(name, statement.clone())?;
                let should_block = matches!(expected.status, Some(Status::Blocked(_)));
                output.status = Some(if should_block && self.is_blocked(name, sent).await {
                    Status::Blocked(Wait::default())
                } else {
                    self.receive(name).await?
                });
            }
            Action::Kill(name) => {
                let session = self.idle.remove(name).ok_or("the session is not idle")?;
                session.close().await?;
            }
            Action::Clock(duration) => tokio::time::sleep(*duration).await,
            _ => return Err(format!("`{}` is not supported on SQLite", step.text).into()),
        }
        for name in waiting {
            let should_resume = expected.resumed.iter().any(|(other, _)| *other == name);
            if should_resume || self.busy[&name].is_finished() {
                let status = self.receive(&name).await?;
                output.resumed.push((name, status));
            }
        }
        Ok(output)
    }

    fn send(&mut self, name: &str, statement: Statement) -> Result<()> {
        let mut session = self.idle.remove(name).ok_or("the session is closed")?;
        let task = tokio::spawn(async move {
            let result = if statement.batch {
                StatementResult::Batch(session.batch_execute(&statement.sql).await)
            } else {
                StatementResult::Exec(session.execute(&statement.sql, &[]).await)
            };
            (session, result)
        });
        self.busy.insert(name.to_owned(), task);
        Ok(())
    }

    /// Returns false if the statement of a busy session is seen to complete within [`BLOCKED_AFTER`].
    ///
    /// A completion that is seen later does not count. Otherwise, a machine that stalls until the busy
    /// timeout has expired would make it seem that the statement never waited.
    async fn is_blocked(&self, name: &str, sent: Instant) -> bool {
        while !self.busy[name].is_finished() && sent.elapsed() < BLOCKED_AFTER {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        sent.elapsed() >= BLOCKED_AFTER
    }

    /// Waits for the result of a busy session.
    async fn receive(&mut self, name: &str) -> Result<Status> {
        let task = self.busy.remove(name).ok_or("the session is not busy")?;
        let (session, result) = task.await?;
        self.idle.insert(name.to_owned(), session);
        Ok(Status::Done(result, 0))
    }
}
