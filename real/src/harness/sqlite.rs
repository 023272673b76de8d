//! The live harness for SQLite. All sessions of a run share one temporary file.

use std::time::Duration;

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, Isolation, QueryResult};
use rowlock_scenarios::harness::{Blocked, HarnessError};
use tempfile::TempDir;

use super::{harness_error, with_context};
use crate::directory::private_directory;
use crate::session::{DriverConnection, LiveSession};
use crate::sqlite::{Journal, SqliteTarget};

#[derive(Debug)]
pub(super) struct SqliteHarness {
    directory: TempDir,
    journal: Journal,
    /// The number of the current run. Each run uses its own file.
    run: u64,
    version: String,
}

impl SqliteHarness {
    pub(super) async fn open(journal: Journal) -> Result<SqliteHarness, HarnessError> {
        let directory = private_directory("sqlite").map_err(|cause| {
            harness_error(format!("cannot create a temporary directory: {cause}"))
        })?;
        let mut harness = SqliteHarness {
            directory,
            journal,
            run: 0,
            version: String::new(),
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
        SqliteTarget::file(file).throwaway()
    }

    pub(super) async fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError> {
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
            super::run_setup_script(&mut session, script).await?;
        }
        session
            .close()
            .await
            .map_err(with_context("cannot close the database file"))
    }

    pub(super) async fn connect(
        &mut self,
        _id: SessionId,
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
        let link = self
            .target()
            .connect()
            .await
            .map_err(with_context("cannot open the database file"))?;
        Ok(LiveSession::from_sqlite(link))
    }

    /// Returns all busy sessions. With a busy timeout of 0, no session ever blocks.
    pub(super) async fn running(
        &mut self,
        busy: &[(SessionId, i64)],
        _all: &[(SessionId, i64)],
    ) -> Result<Vec<SessionId>, HarnessError> {
        Ok(busy.iter().map(|(session, _)| *session).collect())
    }

    pub(super) async fn blocked(
        &mut self,
        _busy: &[(SessionId, i64)],
        _all: &[(SessionId, i64)],
        _labels: &[&str],
    ) -> Result<Vec<Blocked>, HarnessError> {
        Ok(Vec::new())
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
