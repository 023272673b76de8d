//! Holds a schema change on MySQL or MariaDB between two metadata locks.
//!
//! No SQL runs between the locks, so the statement is caught at the first of them: a further session
//! (the *reader*) keeps that table open `FOR UPDATE` in a transaction. A waiting request keeps out
//! later statements just as a granted one does, so other sessions cannot tell the difference.
//!
//! An `ALTER TABLE` that copies its table or works in place locks it before that work and again
//! after it. To catch it at the second request, a plain reader takes over from the first one.
//!
//! An upgradable lock waits for no reader, so a pause after it is missed or comes late, which the
//! comparison of the results reveals.

use std::time::Duration;

use rowlock_model::preemption::{LockStage, PausePoint, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Session, Value};
use rowlock_scenarios::harness::{HarnessError, Paused};

use super::poll::{await_queued, poll_until};
use super::with_context;
use crate::session::LiveSession;

const CANNOT_PAUSE: &str = "cannot pause a statement between metadata locks";

/// The maximum time that a session may take to start waiting, or a reader to get its table.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How far a statement has come toward its pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// It will wait for the table once before the request at which it pauses.
    BeforeBuild,
    /// Its next wait for the table is the pause.
    BeforePause,
    Paused,
}

/// The statement for which the gate is closed.
#[derive(Debug)]
struct Pause {
    session: SessionId,
    backend: i64,
    point: PreemptionPoint,
    /// The table on which it is caught.
    table: String,
    progress: Progress,
}

/// The means of pausing one statement at a time between metadata locks.
#[derive(Debug)]
pub(crate) struct MetadataGate {
    /// Holds the table while the gate is closed.
    reader: LiveSession,
    next_reader: LiveSession,
    closed: Option<Pause>,
}

/// Returns the script that keeps `table` open, where a dot separates it from its database.
fn read_script(table: &str) -> String {
    let table = table.replace('`', "``").replacen('.', "`.`", 1);
    let seconds = WAIT_TIMEOUT.as_secs();
    format!("SET lock_wait_timeout = {seconds}; BEGIN; SELECT 1 FROM `{table}` LIMIT 0")
}

impl MetadataGate {
    /// Creates an open gate from two new sessions.
    pub(crate) fn new(reader: LiveSession, next_reader: LiveSession) -> MetadataGate {
        MetadataGate {
            reader,
            next_reader,
            closed: None,
        }
    }

    /// Closes the gate for the first of these points that lies between table locks, and otherwise
    /// opens it. It stays as it is while a statement is paused.
    pub(crate) async fn select(
        &mut self,
        selected: &[(SessionId, i64, &PreemptionPoint)],
    ) -> Result<(), HarnessError> {
        if self.paused_session().is_some() {
            return Ok(());
        }
        if self.closed.take().is_some() {
            self.release().await?;
        }
        for (session, backend, point) in selected {
            let Some(locks) = &point.locks else {
                continue;
            };
            let table = &*locks.previous.table;
            let progress = match locks.previous.stage {
                LockStage::AfterBuild => Progress::BeforeBuild,
                LockStage::Initial | LockStage::Upgrade(_) | LockStage::IndexBuild => {
                    Progress::BeforePause
                }
            };
            let script = format!("{} FOR UPDATE", read_script(table));
            // If the table does not exist yet, the query fails and the statement does not pause.
            let read = self.reader.batch_execute(&script).await;
            read.map_err(with_context(CANNOT_PAUSE))?;
            self.closed = Some(Pause {
                session: *session,
                backend: *backend,
                point: (*point).clone(),
                table: table.to_owned(),
                progress,
            });
            break;
        }
        Ok(())
    }

    /// Returns the session that is paused, if any, after leading it as far as it has asked to go.
    pub(crate) async fn paused(&mut self) -> Result<Option<Paused>, HarnessError> {
        let Some(mut pause) = self.closed.take() else {
            return Ok(None);
        };
        if pause.progress == Progress::BeforeBuild && self.is_waiting(pause.backend).await? {
            self.begin_build(&pause).await?;
            pause.progress = Progress::BeforePause;
        }
        if pause.progress == Progress::BeforePause && self.is_waiting(pause.backend).await? {
            pause.progress = Progress::Paused;
        }
        let paused = (pause.progress == Progress::Paused).then(|| Paused {
            session: pause.session,
            before: PausePoint::Preemption(pause.point.clone()),
        });
        self.closed = Some(pause);
        Ok(paused)
    }

    /// Lets a session continue. Returns whether it was paused.
    pub(crate) async fn open(&mut self, session: SessionId) -> Result<bool, HarnessError> {
        if self.paused_session() != Some(session) {
            return Ok(false);
        }
        self.closed = None;
        self.release().await?;
        Ok(true)
    }

    fn paused_session(&self) -> Option<SessionId> {
        let pause = self.closed.as_ref()?;
        (pause.progress == Progress::Paused).then_some(pause.session)
    }

    /// Grants the first request of an `ALTER TABLE`, and awaits its second.
    async fn begin_build(&mut self, pause: &Pause) -> Result<(), HarnessError> {
        let read = self.next_reader.start_batch(&read_script(&pause.table));
        // The next reader queues behind an in-place build, and passes a copy.
        let is_queued = async || self.is_waiting(self.next_reader.backend()).await;
        let read = await_queued(read, WAIT_TIMEOUT, is_queued).await?;
        self.release().await?;
        if let Some(read) = read {
            // If it has failed, the statement does not pause.
            let _ = read.await;
        }
        std::mem::swap(&mut self.reader, &mut self.next_reader);
        poll_until(WAIT_TIMEOUT, async || self.is_waiting(pause.backend).await).await
    }

    async fn release(&mut self) -> Result<(), HarnessError> {
        let ended = self.reader.batch_execute("ROLLBACK").await;
        ended.map_err(with_context(CANNOT_PAUSE))?;
        Ok(())
    }

    async fn is_waiting(&mut self, backend: i64) -> Result<bool, HarnessError> {
        let sql = "SELECT 1 FROM information_schema.processlist \
                   WHERE id = ? AND state = 'Waiting for table metadata lock'";
        let result = self.reader.execute(sql, &[Value::Int(backend)]).await;
        Ok(!result.map_err(with_context(CANNOT_PAUSE))?.rows.is_empty())
    }
}
