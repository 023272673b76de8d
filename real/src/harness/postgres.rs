//! The live harness for PostgreSQL. It resets the database between runs, detects blocked sessions
//! and controls deadlock victims, wake-up order and pooling.

use std::sync::Arc;
use std::time::Duration;

use rowlock_model::psql_script::{self, ServerRoles};
use rowlock_model::schedule::SessionId;
use rowlock_model::{DbError, Dialect, ErrorClass, Isolation, QueryResult, Session, Value};
use rowlock_scenarios::harness::{Blocked, HarnessError};
use rowlock_scenarios::replay::deadlines::{PlannedSql, Timeouts, can_scale};

use super::pooled::PoolController;
use super::suspend::SuspendedBackends;
use super::{DeadlockTimeouts, harness_error, with_context};
use crate::postgres::{PostgresConn, PostgresTarget};
use crate::proxy::settings::Settings;
use crate::sandbox::Sandbox;
use crate::server::{PostgresServer, warn_if_too_new};
use crate::session::{DriverConnection, LiveSession};
use crate::target::Target;

/// The lock timeout of the harness's own queries. It is short because a query that stayed in a lock
/// queue would block later requests.
const OBSERVER_LOCK_TIMEOUT: &str = "2s";

pub(crate) const POOLER_NEEDS_TEMPORARY_SERVER: &str = "a connection pooler needs a temporary \
    PostgreSQL server; unset ROWLOCK_POSTGRES_URL, and give no URL in `--on`";

/// A query for the timeouts that a server, a database, a role or a URL has changed, in milliseconds.
const CHANGED_TIMEOUTS: &str = "SELECT name, setting FROM pg_catalog.pg_settings \
     WHERE name LIKE '%timeout' AND setting <> boot_val";

/// A query for the roles that a setup or the server's administrator has created.
pub(crate) const EXISTING_ROLES: &str = "SELECT rolname::text FROM pg_catalog.pg_roles \
     WHERE oid >= 16384 AND rolname NOT IN ('postgres', 'rowlock_bypassrls')";

/// The part of the server that the harness may modify.
#[derive(Debug)]
enum Ownership {
    /// A throwaway server. A database is dropped and created for each run.
    Server {
        // Keeps the server alive.
        server: Arc<PostgresServer>,
        admin: Box<PostgresConn>,
    },
    /// A single disposable database, which is emptied for each run.
    Database,
}

#[derive(Debug)]
pub(crate) struct PostgresHarness {
    /// The suspended backends. Declared first so that they resume before the server stops, since
    /// shutdown waits for them.
    suspended: SuspendedBackends,
    /// The backends that are briefly suspended with a signal, so that another session is the first
    /// to run when a lock is released.
    deferred: SuspendedBackends,
    // Field order matters: sessions must be dropped before their server.
    observer: Option<PostgresConn>,
    ownership: Ownership,
    target: PostgresTarget,
    timeouts: DeadlockTimeouts,
    /// Whether the user may set `deadlock_timeout`.
    may_set_timeout: bool,
    /// The timeouts that every session starts with.
    pub(crate) default_timeouts: Timeouts,
    /// The timeouts of each process in this run, if they have been declared.
    planned_timeouts: Vec<Timeouts>,
    victims: Vec<SessionId>,
    version: String,
    /// The number of server connections in the pool, or 0 for no pooler.
    pool_size: u8,
    /// The pooler, started when the first session connects.
    pub(super) pooled: Option<PoolController>,
}

impl PostgresHarness {
    pub(crate) async fn on_server(
        server: Arc<PostgresServer>,
        timeouts: DeadlockTimeouts,
    ) -> Result<PostgresHarness, HarnessError> {
        let admin = server
            .admin_target("postgres")
            .connect()
            .await
            .map_err(with_context("cannot connect to the temporary server"))?;
        let version = admin.version();
        Ok(PostgresHarness {
            suspended: SuspendedBackends::default(),
            deferred: SuspendedBackends::default(),
            observer: None,
            target: server.target(&server.fresh_database_name()),
            ownership: Ownership::Server {
                server,
                admin: Box::new(admin),
            },
            timeouts,
            may_set_timeout: true,
            default_timeouts: Timeouts::default(),
            planned_timeouts: Vec::new(),
            victims: Vec::new(),
            version,
            pool_size: 0,
            pooled: None,
        })
    }

    /// Connects to an existing database. Nothing is written until the database is confirmed to be
    /// disposable.
    pub(crate) async fn on_url(
        target: &PostgresTarget,
        timeouts: DeadlockTimeouts,
    ) -> Result<PostgresHarness, HarnessError> {
        let mut observer = target
            .with_application_name("rowlock observer")
            .connect()
            .await
            .map_err(with_context("cannot connect to the server"))?;
        warn_if_too_new(Dialect::Postgres, &observer.version());
        let result = observer
            .execute(
                "SELECT pg_catalog.shobj_description(d.oid, 'pg_database'), r.rolsuper, d.datname \
                 FROM pg_catalog.pg_database d, pg_catalog.pg_roles r \
                 WHERE d.datname = pg_catalog.current_database() AND r.rolname = current_user",
                &[],
            )
            .await
            .map_err(with_context("cannot inspect the database"))?;
        let row = result
            .rows
            .first()
            .ok_or_else(|| harness_error("cannot look up the database"))?;
        let comment = row[0].as_str().unwrap_or("");
        let name = row[2].as_str().unwrap_or("").to_owned();
        if comment != Target::DISPOSABLE && !name.ends_with("_rowlock") {
            return Err(harness_error(format!(
                "database `{name}` is not marked as disposable: a run drops everything in \
                 it and terminates other sessions; to allow that: COMMENT ON DATABASE {} IS \
                 '{}'",
                quote_identifier(&name),
                Target::DISPOSABLE
            )));
        }
        bypass_row_security(&mut observer, target).await?;
        let changed = observer.execute(CHANGED_TIMEOUTS, &[]).await;
        let changed = changed.map_err(with_context("cannot read the server's settings"))?;
        let mut defaults = Settings::default();
        for row in changed.rows.iter() {
            defaults.assign(row[0].as_str().unwrap_or(""), row[1].as_str());
        }
        Ok(PostgresHarness {
            suspended: SuspendedBackends::default(),
            deferred: SuspendedBackends::default(),
            version: observer.version(),
            observer: Some(observer),
            ownership: Ownership::Database,
            target: target.clone(),
            timeouts,
            may_set_timeout: row[1].as_bool().unwrap_or(false),
            default_timeouts: defaults.timeouts,
            planned_timeouts: Vec::new(),
            victims: Vec::new(),
            pool_size: 0,
            pooled: None,
        })
    }

    /// Returns the connection target of the database.
    pub(crate) fn target(&self) -> &PostgresTarget {
        &self.target
    }

    /// Returns the server, if it is a temporary one.
    pub(crate) fn server(&self) -> Option<&Arc<PostgresServer>> {
        match &self.ownership {
            Ownership::Server { server, .. } => Some(server),
            Ownership::Database => None,
        }
    }

    pub(crate) fn may_set_deadlock_timeout(&self) -> bool {
        self.may_set_timeout
    }

    /// Derives the timeouts of each process, such as `lock_timeout`, from the SQL that it will run.
    /// Returns them if they keep the harness from choosing deadlock victims with
    /// `deadlock_timeout`, and otherwise `None`. See
    /// [`Harness::plan_deadlines`](rowlock_scenarios::harness::Harness::plan_deadlines).
    pub(super) fn plan_deadlines(&mut self, sql: &PlannedSql) -> Option<Vec<Timeouts>> {
        self.planned_timeouts = Settings::planned_timeouts(sql, self.default_timeouts);
        (!self.selects_victims()).then(|| self.planned_timeouts.clone())
    }

    /// Returns whether the sessions of this run may get the values in `wanted` as their
    /// `deadlock_timeout`. They may not if that could change whether a deadlock check or one of
    /// their own timeouts ends a wait first.
    pub(super) fn can_scale(&self, wanted: &[Duration]) -> bool {
        can_scale(&self.planned_timeouts, wanted)
    }

    /// Returns whether this run chooses the victim of a deadlock by giving it a shorter
    /// `deadlock_timeout` than the other sessions. That is not possible if the processes' own
    /// timeouts would interfere.
    fn selects_victims(&self) -> bool {
        self.can_scale(&[self.timeouts.victim, self.timeouts.other])
    }

    pub(super) fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    pub(crate) fn version(&self) -> String {
        self.version.clone()
    }

    pub(crate) async fn reset(&mut self, setup: &[String]) -> Result<(), HarnessError> {
        self.victims.clear();
        self.planned_timeouts.clear();
        self.pool_size = 0;
        self.pooled = None;
        match &mut self.ownership {
            Ownership::Server { server, admin } => {
                self.observer = None;
                let name = quote_identifier(self.target.database());
                let database = self.target.database();
                let prepared = list_prepared(admin, &format!("'{database}'")).await?;
                if !prepared.is_empty() {
                    // These statements run no code of the database, so the superuser may send them.
                    let inside = server.admin_target(database).connect().await;
                    let mut inside =
                        inside.map_err(with_context("cannot connect to the database"))?;
                    roll_back_prepared(&mut inside, &prepared).await?;
                }
                let mut script = vec![format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)")];
                script.extend(query_strings(admin, DROP_ROLES).await?);
                script.push(format!("CREATE DATABASE {name} OWNER postgres"));
                for sql in script {
                    admin
                        .execute(&sql, &[])
                        .await
                        .map_err(with_context("cannot create a fresh database"))?;
                }
                // Discard cached types, because the new database may reuse the old one's OIDs.
                self.target = self.target.with_database(self.target.database());
            }
            Ownership::Database => self.empty_database().await?,
        }
        if !setup.is_empty() {
            self.exempt_from_policies(true).await?;
            let result = self.run_setup(setup).await;
            self.exempt_from_policies(false).await?;
            result?;
        }
        if self.observer.is_none() {
            let mut observer = self
                .target
                .with_application_name("rowlock observer")
                .with_setting("lock_timeout", OBSERVER_LOCK_TIMEOUT)
                .connect()
                .await
                .map_err(with_context("cannot connect to the fresh database"))?;
            bypass_row_security(&mut observer, &self.target).await?;
            self.observer = Some(observer);
        }
        Ok(())
    }

    /// Sets whether all sessions on a sandboxed temporary server bypass row-level security. This is
    /// turned on only during the setup, so that the setup can insert the rows of every tenant.
    ///
    /// The setup cannot switch to a privileged role instead. That role would own the views that the
    /// setup creates, and these would then bypass the policies for the processes under test too.
    pub(crate) async fn exempt_from_policies(
        &mut self,
        is_exempt: bool,
    ) -> Result<(), HarnessError> {
        if let (Sandbox::On, Ownership::Server { admin, .. }) =
            (self.target.sandbox, &mut self.ownership)
        {
            let attribute = if is_exempt {
                "BYPASSRLS"
            } else {
                "NOBYPASSRLS"
            };
            let sql = format!("ALTER ROLE postgres {attribute}");
            let altered = admin.execute(&sql, &[]).await;
            altered.map_err(with_context("cannot change the role of the sessions"))?;
        }
        Ok(())
    }

    /// Terminates all other sessions of the database and drops everything in it.
    async fn empty_database(&mut self) -> Result<(), HarnessError> {
        let observer = self.observer()?;
        let prepared = list_prepared(observer, "current_database()").await?;
        roll_back_prepared(observer, &prepared).await?;
        observer
            .execute(
                "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity \
                 WHERE datname = current_database() AND pid <> pg_backend_pid() \
                 AND backend_type = 'client backend'",
                &[],
            )
            .await
            .map_err(with_context(
                "cannot terminate the sessions of an earlier run",
            ))?;
        let batch = observer.batch_execute(EMPTY_DATABASE).await;
        match batch.map(|batch| batch.error) {
            Ok(None) => Ok(()),
            Ok(Some(error)) | Err(error) => Err(with_context("cannot empty the database")(error)),
        }
    }

    async fn run_setup(&self, setup: &[String]) -> Result<(), HarnessError> {
        let mut session = self
            .target
            .with_application_name("rowlock setup")
            .connect()
            .await
            .map_err(with_context("cannot connect for the setup"))?;
        for script in setup {
            let roles = ServerRoles {
                existing: query_strings(&mut session, EXISTING_ROLES).await?,
                is_shared: self.server().is_none(),
            };
            let translation = psql_script::translate_on(script, setup, roles);
            if let Some(problem) = translation.problems.first() {
                return Err(HarnessError::setup(problem.clone()));
            }
            for message in translation.messages() {
                let (file, _) =
                    rowlock_model::setup_script::file_at(&translation.sql, message.start);
                let result =
                    super::run_setup_script(&mut session, &translation.sql[message.clone()]);
                result.await.map_err(|error| match message.start {
                    0 => error,
                    _ => harness_error(format!("{file}: {error}")),
                })?;
            }
        }
        session
            .close()
            .await
            .map_err(with_context("the setup session was lost"))
    }

    fn observer(&mut self) -> Result<&mut PostgresConn, HarnessError> {
        self.observer.as_mut().ok_or_else(|| {
            harness_error(
                "the database was used before it had been set up; this \
                is a bug in Rowlock, so please report it",
            )
        })
    }

    pub(super) async fn connect(
        &mut self,
        id: SessionId,
        label: &str,
        isolation: Option<Isolation>,
    ) -> Result<LiveSession, HarnessError> {
        if self.pool_size > 0 {
            return self.pooled_session(label, isolation).await;
        }
        let mut target = self.target.with_application_name(label);
        if let Some(isolation) = isolation {
            target = target.with_isolation(isolation);
        }
        if self.may_set_timeout && self.selects_victims() {
            target = target.with_setting("deadlock_timeout", &self.deadlock_timeout(id));
        }
        let link = target
            .connect()
            .await
            .map_err(with_context(&format!("session `{label}` cannot connect")))?;
        Ok(LiveSession::from_postgres(link))
    }

    /// Suspends exactly these backends, which must be waiting for a lock. Does nothing if backends
    /// cannot be suspended.
    pub(super) fn suspend(&mut self, backends: &[i64]) -> Result<(), HarnessError> {
        if self.can_suspend() {
            self.suspended.set(backends)
        } else {
            Ok(())
        }
    }

    /// Suspends these backends until [`resume_deferred`](Self::resume_deferred) is called, so that
    /// another session runs first. Backends that `suspend` has already stopped are left alone. Does
    /// nothing if backends cannot be suspended.
    pub(super) fn defer(&mut self, backends: &[i64]) -> Result<(), HarnessError> {
        let mut backends = backends.to_vec();
        backends.retain(|backend| !self.suspended.contains(*backend));
        if self.can_suspend() {
            self.deferred.set(&backends)
        } else {
            Ok(())
        }
    }

    /// Resumes the backends that `defer` has suspended to let another session run first. Returns
    /// whether there were any.
    pub(super) fn resume_deferred(&mut self) -> bool {
        let any = !self.deferred.is_empty();
        self.deferred.resume(|_| true);
        any
    }

    /// Resumes all suspended backends.
    pub(super) fn resume_all(&mut self) {
        self.suspended.resume(|_| true);
        self.deferred.resume(|_| true);
    }

    /// Returns whether the harness may suspend backends with a signal. The server must be a
    /// temporary one, and no pooler may be in use, because a backend is suspended only while it
    /// waits for a lock.
    pub(super) fn can_suspend(&self) -> bool {
        let ours = matches!(self.ownership, Ownership::Server { .. });
        ours && self.pool_size == 0
    }

    /// Routes sessions opened later through a pooler with `size` server connections.
    pub(super) fn set_pool_size(&mut self, size: u8) -> Result<(), HarnessError> {
        if size > 0 && !matches!(self.ownership, Ownership::Server { .. }) {
            return Err(harness_error(POOLER_NEEDS_TEMPORARY_SERVER));
        }
        self.pool_size = size;
        Ok(())
    }

    /// Opens a session through the pooler, starting the pooler if necessary.
    async fn pooled_session(
        &mut self,
        label: &str,
        isolation: Option<Isolation>,
    ) -> Result<LiveSession, HarnessError> {
        if self.pooled.is_none() {
            self.start_pooler(isolation).await?;
        }
        let pooled = self.pooled.as_ref();
        let target = pooled
            .ok_or_else(|| harness_error("there is no pooler"))?
            .target();
        let link = target.with_application_name(label).connect().await;
        let link = link.map_err(with_context(&format!("session `{label}` cannot connect")))?;
        Ok(LiveSession::from_postgres(link))
    }

    async fn start_pooler(&mut self, isolation: Option<Isolation>) -> Result<(), HarnessError> {
        let Ownership::Server { server, .. } = &self.ownership else {
            return Err(harness_error(POOLER_NEEDS_TEMPORARY_SERVER));
        };
        let mut prepare = if self.selects_victims() {
            format!("SET deadlock_timeout = {}", self.timeouts.other.as_millis())
        } else {
            "RESET deadlock_timeout".to_owned()
        };
        if let Some(isolation) = isolation {
            let name = isolation.name();
            prepare += &format!("; SET default_transaction_isolation = '{name}'");
        }
        let server = Arc::clone(server);
        let database = self.target.database().to_owned();
        let size = self.pool_size;
        self.pooled = Some(PoolController::start(server, &database, size, &prepare).await?);
        Ok(())
    }

    /// Releases the server connections of the given sessions if the server reports that their
    /// transactions have ended. Each session is paired with its backend process ID.
    pub(super) async fn free_connections(
        &mut self,
        completed: &[(SessionId, i64)],
    ) -> Result<(), HarnessError> {
        if completed.is_empty() {
            return Ok(());
        }
        let backends: Vec<String> = pids(completed).map(|pid| pid.to_string()).collect();
        let sql = format!(
            "SELECT pid FROM pg_stat_activity WHERE state = 'idle' AND pid = ANY ('{{{}}}'::int[])",
            backends.join(",")
        );
        let result = self.observer_query(&sql).await?;
        let idle: Vec<i64> = result
            .rows
            .iter()
            .filter_map(|row| row[0].as_int())
            .collect();
        let idle: Vec<SessionId> = completed
            .iter()
            .filter(|(_, pid)| idle.contains(pid))
            .map(|(session, _)| *session)
            .collect();
        match &mut self.pooled {
            Some(pooled) => pooled.reclaim(&idle).await,
            None => Ok(()),
        }
    }

    /// Returns the session's `deadlock_timeout` in the server's syntax.
    fn deadlock_timeout(&self, session: SessionId) -> String {
        let timeout = if self.victims.contains(&session) {
            self.timeouts.victim
        } else {
            self.timeouts.other
        };
        format!("{}ms", timeout.as_millis())
    }

    /// Returns how long to wait for a deadlock to be detected.
    pub(super) fn victim_timeout(&self) -> Result<Duration, HarnessError> {
        Ok(self.timeouts.victim + Duration::from_secs(10))
    }

    pub(super) async fn plan_victims(
        &mut self,
        victims: &[SessionId],
        open: Vec<(SessionId, &mut LiveSession)>,
    ) -> Result<(), HarnessError> {
        if !self.selects_victims() {
            return Ok(());
        }
        if self.pooled.is_some() {
            return if victims.is_empty() {
                Ok(())
            } else {
                Err(HarnessError::cannot_force(
                    "behind a pooler, Rowlock cannot choose which session a deadlock aborts",
                ))
            };
        }
        let before = std::mem::replace(&mut self.victims, victims.to_vec());
        if !self.may_set_timeout {
            return if victims.is_empty() {
                Ok(())
            } else {
                Err(HarnessError::cannot_force(
                    "Rowlock must connect as a superuser to choose which session a deadlock \
                     aborts, because it sets deadlock_timeout",
                ))
            };
        }
        for (id, session) in open {
            if before.contains(&id) == victims.contains(&id) {
                continue;
            }
            let sql = format!("SET deadlock_timeout = '{}'", self.deadlock_timeout(id));
            session
                .execute(&sql, &[])
                .await
                .map_err(with_context("cannot set a deadlock timeout"))?;
        }
        Ok(())
    }

    /// Returns the sessions in `busy` that are neither suspended nor reported as blocked by a
    /// session in `all`.
    pub(super) async fn running(
        &mut self,
        busy: &[(SessionId, i64)],
        all: &[(SessionId, i64)],
    ) -> Result<Vec<SessionId>, HarnessError> {
        let sql = blockers_query(pids(busy), self.possible_blockers(all));
        let result = self.observer_query(&sql).await?;
        let is_blocked = |pid: i64| result.rows.iter().any(|row| row[0] == Value::Int(pid));
        let is_held = |pid: i64| self.suspended.contains(pid) || self.deferred.contains(pid);
        let running = busy
            .iter()
            .filter(|(_, pid)| !is_blocked(*pid) && !is_held(*pid));
        Ok(running.map(|(session, _)| *session).collect())
    }

    pub(super) async fn blocked(
        &mut self,
        busy: &[(SessionId, i64)],
        all: &[(SessionId, i64)],
        labels: &[&str],
    ) -> Result<Vec<Blocked>, HarnessError> {
        if busy.is_empty() {
            return Ok(self.queued());
        }
        let sql = format!(
            "SELECT b.pid, b.blockers, l.locktype, l.mode, \
             CASE WHEN l.relation IS NOT NULL THEN l.relation::regclass::text END, \
             l.page, l.tuple, l.classid, l.objid, l.objsubid, holder.pid \
             FROM ({}) AS b \
             LEFT JOIN pg_locks l ON l.pid = b.pid AND NOT l.granted \
             LEFT JOIN pg_locks holder ON holder.granted AND holder.pid <> b.pid \
             AND holder.transactionid = l.transactionid",
            blockers_query(pids(busy), self.possible_blockers(all))
        );
        let result = self.observer_query(&sql).await?;
        let session_of = |pid: i64| all.iter().find(|(_, p)| *p == pid).map(|(s, _)| *s);
        let mut blocked: Vec<Blocked> = Vec::new();
        for row in result.rows.iter() {
            let Some(session) = row[0].as_int().and_then(session_of) else {
                continue;
            };
            let mut blockers: Vec<SessionId> = match &row[1] {
                Value::Array(pids) => pids
                    .iter()
                    .filter_map(|pid| session_of(pid.as_int()?))
                    .collect(),
                _ => Vec::new(),
            };
            blockers.sort();
            blockers.dedup();
            let holder = row[10]
                .as_int()
                .and_then(session_of)
                .and_then(|s| labels.get(usize::from(s.0)));
            blocked.push(Blocked {
                session,
                blockers,
                names_blockers: true,
                object: describe_lock(row, holder.copied()),
            });
        }
        blocked.extend(self.queued());
        blocked.sort_by_key(|b| b.session);
        blocked.dedup_by_key(|b| b.session);
        Ok(blocked)
    }

    /// Returns the backends that can block a session. With a pooler, idle backends are included.
    fn possible_blockers(&self, all: &[(SessionId, i64)]) -> Vec<i64> {
        match &self.pooled {
            None => pids(all).collect(),
            Some(pooled) => pooled.backends().collect(),
        }
    }

    /// Returns the sessions that are blocked because the pooler has no free server connection.
    fn queued(&self) -> Vec<Blocked> {
        let Some(pooled) = &self.pooled else {
            return Vec::new();
        };
        let (waiting, users) = pooled.waiting();
        let blocked = waiting.into_iter().map(|session| Blocked {
            session,
            blockers: users.clone(),
            names_blockers: true,
            object: "a server connection of the pooler".to_owned(),
        });
        blocked.collect()
    }

    async fn observer_query(&mut self, sql: &str) -> Result<QueryResult, HarnessError> {
        self.observer()?
            .execute(sql, &[])
            .await
            .map_err(with_context("cannot query the server for blocked sessions"))
    }

    pub(super) async fn terminate(&mut self, pid: i64) -> Result<(), HarnessError> {
        // A suspended backend would not handle the signal.
        self.suspended.resume(|backend| backend == pid);
        self.deferred.resume(|backend| backend == pid);
        self.observer()?
            .execute(&format!("SELECT pg_terminate_backend({pid}, 10000)"), &[])
            .await
            .map_err(with_context("cannot terminate a session"))?;
        Ok(())
    }

    /// Terminates the server connection of a pooled session, if it has one.
    pub(super) async fn terminate_pooled(
        &mut self,
        session: SessionId,
    ) -> Result<(), HarnessError> {
        let pooled = self.pooled.as_ref();
        if let Some(backend) = pooled.and_then(|pooled| pooled.backend(session)) {
            self.terminate(backend).await?;
        }
        match &mut self.pooled {
            Some(pooled) => pooled.remove_session(session).await,
            None => Ok(()),
        }
    }

    /// Returns the members of `backends` that have exited.
    pub(super) async fn exited_backends(
        &mut self,
        backends: &[i64],
    ) -> Result<Vec<i64>, HarnessError> {
        let list: Vec<String> = backends.iter().map(ToString::to_string).collect();
        let sql = format!(
            "SELECT pid FROM unnest('{{{}}}'::int[]) AS pid \
             WHERE NOT EXISTS (SELECT FROM pg_stat_activity a WHERE a.pid = pid.pid)",
            list.join(",")
        );
        let result = self.observer_query(&sql).await?;
        let pids = result.rows.iter().filter_map(|row| row[0].as_int());
        Ok(pids.collect())
    }

    pub(super) async fn query(
        &mut self,
        sql: &str,
    ) -> Result<Result<QueryResult, DbError>, HarnessError> {
        match self.observer()?.execute(sql, &[]).await {
            Err(error) if error.class == ErrorClass::ConnectionLost => Err(with_context(
                "Rowlock's own connection to the server was lost",
            )(error)),
            result => Ok(result),
        }
    }
}

async fn bypass_row_security(
    observer: &mut PostgresConn,
    target: &PostgresTarget,
) -> Result<(), HarnessError> {
    let result = observer.execute(&target.bypass_row_security(), &[]).await;
    result
        .map(drop)
        .map_err(with_context("cannot bypass row-level security"))
}

fn pids(sessions: &[(SessionId, i64)]) -> impl Iterator<Item = i64> {
    sessions.iter().map(|(_, pid)| *pid)
}

/// Returns a query for the backends in `waiters` that are blocked by one in `others`, or by a prepared
/// transaction, whose process ID is 0. Its columns are `pid` and the array `blockers`.
///
/// As in PostgreSQL's isolation tester, a wait for a background process does not count, because it
/// ends by itself. A wait for a safe snapshot counts, although it involves no lock.
pub(crate) fn blockers_query(
    waiters: impl IntoIterator<Item = i64>,
    others: impl IntoIterator<Item = i64>,
) -> String {
    let waiters: Vec<String> = waiters.into_iter().map(|pid| pid.to_string()).collect();
    let others: Vec<String> = others
        .into_iter()
        .chain([0])
        .map(|pid| pid.to_string())
        .collect();
    format!(
        "SELECT pid, blockers FROM \
         (SELECT pid, pg_blocking_pids(pid) || pg_safe_snapshot_blocking_pids(pid) AS blockers \
         FROM unnest('{{{}}}'::int[]) AS pid) AS waiter \
         WHERE blockers OPERATOR(pg_catalog.&&) '{{{}}}'::int[]",
        waiters.join(","),
        others.join(",")
    )
}

/// Describes the requested lock in a row of the query in [`PostgresHarness::blocked`].
fn describe_lock(row: &[Value], holder: Option<&str>) -> String {
    let text = |i: usize| match &row[i] {
        Value::Null => "?".to_owned(),
        value => value.to_string(),
    };
    match row[2].as_str() {
        Some("transactionid") => match holder {
            Some(label) => format!("the end of the transaction of {label}"),
            None => "the end of a transaction".to_owned(),
        },
        Some("tuple") => format!("row ({},{}) of {}", text(5), text(6), text(4)),
        Some("relation") => format!("table {} ({})", text(4), text(3)),
        // `objsubid` is 1 for a single 64-bit key and 2 for a pair of 32-bit keys.
        Some("advisory") if row[9] == Value::Int(1) => {
            let half = |i: usize| row[i].as_int().unwrap_or(0);
            format!("advisory lock {}", half(7) << 32 | half(8))
        }
        Some("advisory") => format!("advisory lock ({}, {})", text(7), text(8)),
        Some(other) => format!("{other} ({})", text(3)),
        None => "a safe snapshot".to_owned(),
    }
}

/// A query that generates statements to drop the roles created by earlier runs on a throwaway
/// server.
const DROP_ROLES: &str = "SELECT format('DROP ROLE %I', rolname) FROM pg_roles \
     WHERE oid >= 16384 AND rolname NOT IN ('postgres', 'rowlock_bypassrls') ORDER BY oid";

/// Runs a query and returns its first column as strings.
async fn query_strings(link: &mut PostgresConn, sql: &str) -> Result<Vec<String>, HarnessError> {
    let result = link.execute(sql, &[]).await;
    let result = result.map_err(with_context("cannot query the server"))?;
    let texts = result.rows.iter().filter_map(|row| row[0].as_str());
    Ok(texts.map(str::to_owned).collect())
}

/// Returns the quoted IDs of the prepared transactions in the database that an expression names.
async fn list_prepared(
    link: &mut PostgresConn,
    database: &str,
) -> Result<Vec<String>, HarnessError> {
    let sql =
        format!("SELECT quote_literal(gid) FROM pg_prepared_xacts WHERE database = {database}");
    query_strings(link, &sql).await
}

/// Rolls back the prepared transactions of earlier runs, which would otherwise hold their locks
/// forever.
async fn roll_back_prepared(link: &mut PostgresConn, ids: &[String]) -> Result<(), HarnessError> {
    for id in ids {
        let done = link.execute(&format!("ROLLBACK PREPARED {id}"), &[]).await;
        done.map_err(with_context("cannot roll back a prepared transaction"))?;
    }
    Ok(())
}

fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Restores the schemas and large objects of a database to their state after `CREATE DATABASE`.
const EMPTY_DATABASE: &str = r"
DO $$
DECLARE name text;
BEGIN
    FOR name IN SELECT extname FROM pg_extension WHERE extname <> 'plpgsql' LOOP
        EXECUTE format('DROP EXTENSION IF EXISTS %I CASCADE', name);
    END LOOP;
    FOR name IN SELECT nspname FROM pg_namespace
        WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
    LOOP
        EXECUTE format('DROP SCHEMA IF EXISTS %I CASCADE', name);
    END LOOP;
    PERFORM lo_unlink(oid) FROM pg_largeobject_metadata;
    CREATE SCHEMA public;
    GRANT USAGE ON SCHEMA public TO PUBLIC;
END
$$";
