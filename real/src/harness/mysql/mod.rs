//! The stage on MySQL and MariaDB.
//!
//! Both find deadlocks by themselves, at once, and choose the victim by a fixed rule: a schedule
//! does not plan victims here. What the two say of who waits differs; see [`waits`].

mod waits;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, ErrorClass, Isolation, QueryResult, Value};
use rowlock_scenarios::harness::{Blocked, HarnessError};

use super::{harness_error, with_context};
use crate::mysql::{MySqlConn, MySqlTarget};
use crate::server::MySqlServer;
use crate::session::{DriverConnection, LiveSession};
use crate::target::Target;
use waits::WaitTracker;

/// The database of a run on a throwaway server, called as in the tests of MySQL and MariaDB.
const DATABASE: &str = "test";

/// The stage's own queries give up soon: it never joins a queue for longer, since those behind it
/// would wait for it.
const OBSERVER_SETTINGS: &[&str] = &[
    "SET SESSION lock_wait_timeout = 2",
    "SET SESSION innodb_lock_wait_timeout = 2",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
];

/// How long the server may take to end a session.
const END_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct MySqlHarness {
    // Sessions before the server that they are on.
    observer: MySqlConn,
    /// Kept for its life; `None` for a server that is not ours.
    _server: Option<Arc<MySqlServer>>,
    /// The database of the run.
    target: MySqlTarget,
    database: String,
    wait_tracker: WaitTracker,
}

impl MySqlHarness {
    pub(crate) async fn on_server(server: Arc<MySqlServer>) -> Result<MySqlHarness, HarnessError> {
        let mut observer = server
            .target()
            .connect()
            .await
            .map_err(with_context("cannot connect to the throwaway server"))?;
        configure_observer(&mut observer).await?;
        let queue = WaitTracker::new(&mut observer).await?;
        Ok(MySqlHarness {
            observer,
            target: server.target().with_database(DATABASE),
            _server: Some(server),
            database: DATABASE.to_owned(),
            wait_tracker: queue,
        })
    }

    /// On a database that is there already. Nothing but reading is done before its mark was seen.
    pub(crate) async fn on_url(
        target: &MySqlTarget,
        dialect: Dialect,
    ) -> Result<MySqlHarness, HarnessError> {
        let database = target
            .database()
            .ok_or_else(|| harness_error("the URL names no database"))?
            .to_owned();
        let mut observer = target
            .connect()
            .await
            .map_err(with_context("cannot connect to the server"))?;
        if observer.dialect() != dialect {
            return Err(harness_error(format!(
                "the server is {}",
                observer.version()
            )));
        }
        if !is_disposable(&mut observer, &database).await? {
            return Err(harness_error(format!(
                "database `{database}` is not marked as disposable: a run drops it, makes it anew, \
                 and ends the sessions of others in it; to allow that, give it a name that ends \
                 with `_rowlock`{}",
                match dialect {
                    Dialect::MariaDb => format!(
                        ", or: ALTER DATABASE {} COMMENT '{}'",
                        quote_identifier(&database),
                        Target::DISPOSABLE
                    ),
                    _ => String::new(),
                }
            )));
        }
        configure_observer(&mut observer).await?;
        let queue = WaitTracker::new(&mut observer).await?;
        Ok(MySqlHarness {
            observer,
            _server: None,
            target: target.clone(),
            database,
            wait_tracker: queue,
        })
    }

    pub(crate) fn dialect(&self) -> Dialect {
        self.observer.dialect()
    }

    pub(super) fn version(&self) -> String {
        self.observer.version()
    }

    pub(crate) async fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError> {
        self.terminate_others().await?;
        let name = quote_identifier(&self.database);
        // The character set of a database that somebody made for us stays.
        let create = match self
            .observer_query(&format!("SHOW CREATE DATABASE {name}"))
            .await
        {
            Ok(reply) => reply.rows[0][1].to_string(),
            Err(_) => format!("CREATE DATABASE {name}"),
        };
        for sql in [&format!("DROP DATABASE IF EXISTS {name}"), &create] {
            self.observer
                .execute(sql, &[])
                .await
                .map_err(with_context("cannot make an empty database"))?;
        }
        self.wait_tracker.clear();
        let sql = format!("USE {name}");
        self.observer
            .batch_execute(&sql)
            .await
            .map_err(with_context("cannot enter the empty database"))?;
        self.run_setup(setup).await
    }

    async fn run_setup(&self, setup: &[String]) -> Result<(), HarnessError> {
        if setup.is_empty() {
            return Ok(());
        }
        let mut session = self
            .target
            .connect()
            .await
            .map_err(with_context("cannot connect for the set-up"))?;
        for script in setup {
            super::run_setup_script(&mut session, script).await?;
        }
        session
            .close()
            .await
            .map_err(with_context("the set-up session was lost"))
    }

    /// Ends every session in the database of the run but our own.
    async fn terminate_others(&mut self) -> Result<(), HarnessError> {
        let sql = format!(
            "SELECT id FROM {} WHERE db = {} AND id <> CONNECTION_ID()",
            self.wait_tracker.processlist_table(),
            quote_text(&self.database)
        );
        let reply = self.observer_query(&sql).await?;
        for id in reply.rows.iter().filter_map(|row| row[0].as_int()) {
            self.terminate(id).await?;
        }
        Ok(())
    }

    /// Sessions from now on count the rows that an `UPDATE` matches, or those that it changes.
    pub(super) fn set_found_rows(&mut self, found_rows: bool) {
        self.target = self.target.with_found_rows(found_rows);
    }

    pub(super) async fn connect(
        &mut self,
        _id: SessionId,
        label: &str,
        isolation: Option<Isolation>,
    ) -> Result<LiveSession, HarnessError> {
        let target = match isolation {
            Some(isolation) => self.target.with_isolation(isolation),
            None => self.target.clone(),
        };
        let link = target
            .connect()
            .await
            .map_err(with_context(&format!("session `{label}` cannot connect")))?;
        Ok(LiveSession::from_mysql(link))
    }

    /// The server looks for deadlocks itself and chooses the victim: there is nothing to plan.
    pub(super) async fn plan_victims(
        &mut self,
        _victims: &[SessionId],
        _open: Vec<(SessionId, &mut LiveSession)>,
    ) -> Result<(), HarnessError> {
        Ok(())
    }

    /// How long to wait for a deadlock to be found.
    pub(super) fn victim_timeout(&self) -> Result<Duration, HarnessError> {
        Ok(Duration::from_secs(2))
    }

    /// Those of `busy` that the server does not call blocked.
    pub(super) async fn running(
        &mut self,
        busy: &[(SessionId, i64)],
        _all: &[(SessionId, i64)],
    ) -> Result<Vec<SessionId>, HarnessError> {
        let blocked = self.wait_tracker.blocked(&mut self.observer).await?;
        let running = |blocked: &[i64]| -> Vec<SessionId> {
            busy.iter()
                .filter(|(_, id)| !blocked.contains(id))
                .map(|(session, _)| *session)
                .collect()
        };
        if !running(&blocked).is_empty() {
            return Ok(running(&blocked));
        }
        // A thread of its own looks for cycles (MySQL), right after the wait began: until then
        // the victim of a deadlock looks like everybody else who waits.
        tokio::time::sleep(Duration::from_millis(5)).await;
        Ok(running(
            &self.wait_tracker.blocked(&mut self.observer).await?,
        ))
    }

    pub(super) async fn blocked(
        &mut self,
        busy: &[(SessionId, i64)],
        all: &[(SessionId, i64)],
        _labels: &[&str],
    ) -> Result<Vec<Blocked>, HarnessError> {
        if busy.is_empty() {
            self.wait_tracker.clear();
            return Ok(Vec::new());
        }
        let session_of = |id: i64| all.iter().find(|(_, i)| *i == id).map(|(s, _)| *s);
        let mut blocked = Vec::new();
        for wait in self.wait_tracker.waits(&mut self.observer).await? {
            let Some((session, _)) = busy.iter().find(|(_, id)| *id == wait.waiter) else {
                continue;
            };
            let mut blockers: Vec<SessionId> =
                wait.blockers.into_iter().filter_map(session_of).collect();
            blockers.sort();
            blockers.dedup();
            blocked.push(Blocked {
                session: *session,
                blockers,
                object: wait.object,
            });
        }
        blocked.sort_by_key(|b| b.session);
        blocked.dedup_by_key(|b| b.session);
        Ok(blocked)
    }

    async fn observer_query(&mut self, sql: &str) -> Result<QueryResult, HarnessError> {
        observer_query(&mut self.observer, sql).await
    }

    /// Ends a session and waits until its transaction and its locks are gone.
    pub(super) async fn terminate(&mut self, id: i64) -> Result<(), HarnessError> {
        match self.observer.execute(&format!("KILL {id}"), &[]).await {
            Ok(_) => {}
            // Gone already.
            Err(error) if &*error.code == "1094" => return Ok(()),
            Err(error) => return Err(with_context("cannot end a session")(error)),
        }
        let sql = format!(
            "SELECT 1 FROM {} WHERE id = {id}",
            self.wait_tracker.processlist_table()
        );
        let deadline = Instant::now() + END_TIMEOUT;
        while !self.observer_query(&sql).await?.rows.is_empty() {
            if Instant::now() > deadline {
                return Err(harness_error("a session that was killed does not end"));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    pub(super) async fn query(
        &mut self,
        sql: &str,
    ) -> Result<Result<QueryResult, DbError>, HarnessError> {
        match self.observer.execute(sql, &[]).await {
            Err(error) if error.class == ErrorClass::ConnectionLost => {
                Err(with_context("the observing session was lost")(error))
            }
            result => Ok(result),
        }
    }
}

async fn configure_observer(observer: &mut MySqlConn) -> Result<(), HarnessError> {
    for sql in OBSERVER_SETTINGS {
        observer
            .execute(sql, &[])
            .await
            .map_err(with_context("cannot prepare the observing session"))?;
    }
    Ok(())
}

/// MariaDB keeps a comment with a database; MySQL does not, so there the name must tell.
async fn is_disposable(observer: &mut MySqlConn, database: &str) -> Result<bool, HarnessError> {
    if database.ends_with("_rowlock") {
        return Ok(true);
    }
    if observer.dialect() != Dialect::MariaDb {
        return Ok(false);
    }
    let sql = format!(
        "SELECT schema_comment FROM information_schema.schemata WHERE schema_name = {}",
        quote_text(database)
    );
    let reply = observer_query(observer, &sql).await?;
    let comment = reply.scalar().and_then(Value::as_str).unwrap_or("");
    Ok(comment.contains(Target::DISPOSABLE))
}

/// A query of the stage itself.
async fn observer_query(observer: &mut MySqlConn, sql: &str) -> Result<QueryResult, HarnessError> {
    observer
        .execute(sql, &[])
        .await
        .map_err(with_context("cannot ask the server"))
}

fn quote_identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}
