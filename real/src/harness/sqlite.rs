//! The live harness for SQLite. All sessions of a run share one temporary file.
//!
//! The harness takes the place of SQLite's busy handler (see [`crate::busy`]), so it decides when
//! each waiting statement is attempted again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Isolation, QueryResult, Session};
use rowlock_scenarios::harness::{Blocked, HarnessError};
use tempfile::TempDir;

use super::{harness_error, with_context};
use crate::busy::{self, BusyControl, FileState};
use crate::directory::private_directory;
use crate::sandbox::Sandbox;
use crate::session::{DriverConnection, LiveSession};
use crate::sqlite::{Journal, SqliteTarget};

/// Substrings of which at least one occurs in any SQL that reads the clock, once that SQL has been
/// converted to lowercase and stripped of whitespace.
const CLOCK_FUNCTIONS: [&str; 6] = [
    "'now'",
    "current_",
    "date(",
    "time(",
    "julianday(",
    "unixepoch(",
];

#[derive(Debug)]
pub(super) struct SqliteHarness {
    directory: TempDir,
    journal: Journal,
    sandbox: Sandbox,
    /// The number of the current run. Each run uses its own file.
    run: u64,
    version: String,
    /// The state that the sessions share with the harness's replacement for the busy handler. It is
    /// `None` if the sessions use SQLite's own busy handler.
    file: Option<Arc<FileState>>,
    controls: BTreeMap<SessionId, BusyControl>,
    /// Whether any SQL of the current run may have read the clock.
    has_read_clock: bool,
    /// The sessions that are waiting for a lock, and that must not try again yet.
    pub(super) held: Vec<SessionId>,
    /// The session that tries again first, if several are waiting for a lock.
    pub(super) first: Option<SessionId>,
}

impl SqliteHarness {
    pub(super) async fn open(
        journal: Journal,
        sandbox: Sandbox,
    ) -> Result<SqliteHarness, HarnessError> {
        let directory = private_directory("sqlite").map_err(|cause| {
            harness_error(format!("cannot create a temporary directory: {cause}"))
        })?;
        let mut harness = SqliteHarness {
            directory,
            journal,
            sandbox,
            run: 0,
            version: String::new(),
            file: None,
            controls: BTreeMap::new(),
            has_read_clock: false,
            held: Vec::new(),
            first: None,
        };
        let link = harness
            .target()
            .connect()
            .await
            .map_err(with_context("cannot create a database file"))?;
        harness.version = link.version();
        Ok(harness)
    }

    pub(super) fn dialect(&self) -> Dialect {
        Dialect::Sqlite
    }

    pub(super) fn version(&self) -> String {
        self.version.clone()
    }

    fn target(&self) -> SqliteTarget {
        let file = self.directory.path().join(format!("run-{}.db", self.run));
        SqliteTarget::file(file)
            .throwaway()
            .with_sandbox(self.sandbox)
    }

    pub(super) async fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError> {
        self.file = Some(Arc::default());
        self.controls.clear();
        self.has_read_clock = false;
        self.held.clear();
        // Use a new file, because the last session may still be closing the old one.
        let old = self.directory.path().join(format!("run-{}.db", self.run));
        let _ = std::fs::remove_file(old);
        self.run += 1;
        let target = self.target();
        target
            .set_journal(self.journal)
            .await
            .map_err(with_context("cannot create a database file"))?;
        let mut session = target
            .connect()
            .await
            .map_err(with_context("cannot open the database file"))?;
        for script in setup {
            self.record_sql(script);
            let sql = rowlock_model::sqlite_script::translate(script).sql;
            super::run_setup_script(&mut session, &sql).await?;
        }
        session
            .close()
            .await
            .map_err(with_context("cannot close the database file"))
    }

    pub(super) async fn connect(
        &mut self,
        id: SessionId,
        _label: &str,
        isolation: Option<Isolation>,
    ) -> Result<LiveSession, HarnessError> {
        match isolation {
            None | Some(Isolation::Serializable) => {}
            Some(other) => {
                return Err(harness_error(format!(
                    "SQLite has no isolation level {other}; its sessions are serializable"
                )));
            }
        }
        let mut link = self
            .target()
            .connect()
            .await
            .map_err(with_context("cannot open the database file"))?;
        if let Some(file) = &self.file {
            let (handler, control) = busy::handler(file);
            link.set_busy_handler(handler);
            self.controls.insert(id, control);
        }
        Ok(LiveSession::from_sqlite(link))
    }

    /// Makes the sessions that are opened from now until the next reset use SQLite's own busy
    /// handler. The harness then does not control their waits for locks.
    pub(super) fn use_native_busy_handler(&mut self) {
        self.file = None;
    }

    /// Closes a session, aborting its statement if that is waiting.
    pub(super) async fn close(&mut self, id: SessionId, open: LiveSession) -> Result<(), DbError> {
        self.controls.remove(&id);
        let closed = open.close().await;
        if let Some(file) = &self.file {
            file.record_release();
        }
        closed
    }

    /// Notes whether `sql` may read the clock.
    pub(super) fn record_sql(&mut self, sql: &str) {
        let text = sql.split_whitespace().collect::<String>().to_lowercase();
        self.has_read_clock |= CLOCK_FUNCTIONS.iter().any(|name| text.contains(name));
    }

    /// Advances the virtual clock against which busy timeouts are measured. This also sleeps in
    /// real time if SQL in this run may have read the real clock, or if the sessions use SQLite's
    /// own busy handler.
    pub(super) fn advance(&mut self, by: Duration) -> Result<(), HarnessError> {
        if let Some(file) = &self.file {
            file.advance(by);
        }
        if self.has_read_clock || self.file.is_none() {
            super::wait_for_clock(by)?;
        }
        Ok(())
    }

    fn wait(&self, session: SessionId) -> Option<busy::Wait> {
        self.controls.get(&session)?.wait()
    }

    /// Returns the sessions in `busy` that are not waiting. If there are none, wakes one waiter
    /// that may be able to proceed and returns it, so that waiters never race with each other.
    pub(super) async fn running(
        &mut self,
        busy: &[(SessionId, i64)],
        _all: &[(SessionId, i64)],
    ) -> Result<Vec<SessionId>, HarnessError> {
        let (mut waiting, running): (Vec<_>, Vec<_>) = busy
            .iter()
            .map(|(session, _)| *session)
            .partition(|session| self.wait(*session).is_some());
        if !running.is_empty() {
            return Ok(running);
        }
        waiting.retain(|session| !self.held.contains(session));
        waiting.sort_by_key(|session| {
            let number = self.wait(*session).map(|wait| wait.number);
            (Some(*session) != self.first, number)
        });
        let woken = waiting.into_iter().find(|s| self.controls[s].wake_if_due());
        Ok(woken.into_iter().collect())
    }

    /// Returns the waiting sessions. SQLite does not tell which connections hold the locks.
    pub(super) async fn blocked(
        &mut self,
        busy: &[(SessionId, i64)],
        _all: &[(SessionId, i64)],
        _labels: &[&str],
    ) -> Result<Vec<Blocked>, HarnessError> {
        let waiting = busy.iter().filter(|(id, _)| self.wait(*id).is_some());
        let blocked = waiting.map(|(session, _)| Blocked {
            session: *session,
            blockers: Vec::new(),
            names_blockers: false,
            object: "the database file".to_owned(),
        });
        Ok(blocked.collect())
    }

    pub(super) async fn plan_victims(
        &mut self,
        _victims: &[SessionId],
        _open: Vec<(SessionId, &mut LiveSession)>,
    ) -> Result<(), HarnessError> {
        Ok(())
    }

    pub(super) fn victim_timeout(&self) -> Result<Duration, HarnessError> {
        Err(harness_error("SQLite has no deadlocks"))
    }

    pub(super) async fn query(
        &mut self,
        sql: &str,
    ) -> Result<Result<QueryResult, DbError>, HarnessError> {
        let mut link = self
            .target()
            .connect()
            .await
            .map_err(with_context("cannot open the database file"))?;
        let result = link.execute(sql, &[]).await;
        link.close()
            .await
            .map_err(with_context("cannot close the database file"))?;
        Ok(result)
    }
}
