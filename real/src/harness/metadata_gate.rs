//! Pauses a schema change on MySQL or MariaDB between two metadata locks.
//!
//! No SQL runs between the locks, so the statement is stopped while it requests the first of them.
//! For that, another session (the *reader*) keeps the table open with `FOR UPDATE` in a
//! transaction. A waiting lock request blocks later statements just as a granted lock does, so
//! other sessions cannot tell the difference.
//!
//! An `ALTER TABLE` that copies its table or works in place locks the table before that work, and
//! again after it. To stop it at the second request, a second reader with a plain `SELECT` takes
//! over from the first reader.
//!
//! A reader does not block an upgradable lock, so a pause after such a lock is missed or comes
//! late. The comparison of the server's results with the schedule reveals that.

use std::time::Duration;

use rowlock_model::preemption::{LockStage, PausePoint, PreemptionPoint};
use rowlock_model::schedule::SessionId;
use rowlock_model::{Session, Value};
use rowlock_scenarios::harness::{HarnessError, Paused};

use super::poll::{await_queued, poll_until};
use super::with_context;
use crate::session::LiveSession;

const CANNOT_PAUSE: &str = "cannot pause a statement between metadata locks";

/// The maximum time to wait until a session has started to wait for a metadata lock, or until one
/// of Rowlock's own sessions has got such a lock.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How close a statement is to the metadata lock at which Rowlock is to pause it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The statement is an `ALTER TABLE` that is to pause at its final lock, after it has built the
    /// table. It will first wait for its initial lock, which must be granted.
    BeforeBuild,
    /// The statement's next wait for the table's metadata lock is the place at which it is to
    /// pause.
    BeforePause,
    Paused,
}

/// A statement that is to pause between two metadata locks, or has paused there.
#[derive(Debug)]
struct Pause {
    session: SessionId,
    backend: i64,
    point: PreemptionPoint,
    /// The table that Rowlock keeps locked in order to stop the statement.
    table: String,
    progress: Progress,
}

/// Pauses a MySQL or MariaDB statement between two of its metadata locks, by holding a conflicting
/// lock in another session. Only one statement can be paused at a time.
#[derive(Debug)]
pub(crate) struct MetadataGate {
    /// The session that keeps a table open in a transaction, so that the statement to be paused has
    /// to wait for the table's metadata lock.
    reader: LiveSession,
    next_reader: LiveSession,
    closed: Option<Pause>,
}

/// Returns a script that begins a transaction and reads `table`, so that the session keeps a
/// metadata lock on it. `table` may have the form `database.table`.
fn read_script(table: &str) -> String {
    let table = table.replace('`', "``").replacen('.', "`.`", 1);
    let seconds = WAIT_TIMEOUT.as_secs();
    format!("SET lock_wait_timeout = {seconds}; BEGIN; SELECT 1 FROM `{table}` LIMIT 0")
}

impl MetadataGate {
    /// Creates the pausing mechanism from two new sessions, which will hold the metadata locks. No
    /// statement is paused until `select` is called.
    pub(crate) fn new(reader: LiveSession, next_reader: LiveSession) -> MetadataGate {
        MetadataGate {
            reader,
            next_reader,
            closed: None,
        }
    }

    /// Arranges for a statement to pause at the first point in `selected` that lies between table
    /// locks, by locking its table. Each entry has a session, its backend ID and a point. This
    /// cancels any pause that was selected earlier. It does nothing while a statement is paused.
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

    /// Returns the session that is paused between metadata locks, if any. If an `ALTER TABLE` is
    /// waiting for its initial lock, but is to pause at its final one, this first lets it proceed
    /// to that lock.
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

    /// Lets a waiting `ALTER TABLE` get its initial metadata lock and build the table. Then waits
    /// until it is blocked at its final lock, for which a second session of Rowlock keeps the table
    /// open.
    async fn begin_build(&mut self, pause: &Pause) -> Result<(), HarnessError> {
        let read = self.next_reader.start_batch(&read_script(&pause.table));
        // If the `ALTER TABLE` works in place, the read of `next_reader` has to wait behind it. If
        // it copies the table, the read succeeds at once.
        let is_queued = async || self.is_waiting(self.next_reader.backend()).await;
        let read = await_queued(read, WAIT_TIMEOUT, is_queued).await?;
        self.release().await?;
        if let Some(read) = read {
            // If the read has failed, the `ALTER TABLE` simply does not pause.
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
