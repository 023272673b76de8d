//! Implements [`FreeHarness`] for live servers.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::select_all;
use rowlock_model::schedule::SessionId;
use rowlock_model::{Dialect, Isolation, QueryResult, Session};
use rowlock_scenarios::harness::{Completion, Harness, HarnessError};
use rowlock_scenarios::replay::free::FreeHarness;

use super::delete_triggers::{DeleteTriggers, STORED_PROGRAMS};
use super::{LiveHarness, POLL, Server, harness_error, session_id, with_context};

/// A short `deadlock_timeout` for the rounds in which processes run without a schedule, so that a
/// deadlock does not make a round slow. It is not used if it could make a deadlock check precede a
/// timeout that the processes have set.
const DEADLOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a session whose client has disconnected may keep running before it is terminated.
const EXIT_GRACE: Duration = Duration::from_millis(200);

/// The maximum time that a terminated session may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Makes each write sleep for up to 3 ms after it takes its snapshot and before it stores each row.
/// A row-level trigger is avoided because it would lock the row earlier.
pub(crate) const POSTGRES_DELAYS: &str = r"
DO $do$
DECLARE name regclass;
BEGIN
    CREATE SCHEMA rowlock_delay;
    CREATE FUNCTION rowlock_delay.before_row() RETURNS boolean LANGUAGE plpgsql
        AS $$ BEGIN
            PERFORM pg_sleep((random() - 0.5) * 0.006)
                WHERE current_setting('session_replication_role') = 'origin';
            RETURN true;
        END $$;
    CREATE FUNCTION rowlock_delay.before_statement() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM pg_sleep((random() - 0.5) * 0.006); RETURN NULL; END $$;
    FOR name IN SELECT oid FROM pg_class WHERE relkind = 'r' AND oid >= 16384
        AND relpersistence <> 't'
    LOOP
        EXECUTE format('ALTER TABLE ONLY %s ADD CONSTRAINT rowlock_delay
            CHECK (rowlock_delay.before_row()) NO INHERIT NOT VALID', name);
        EXECUTE format('CREATE TRIGGER rowlock_delay BEFORE INSERT OR UPDATE OR DELETE ON %s
            EXECUTE FUNCTION rowlock_delay.before_statement()', name);
    END LOOP;
END
$do$";

/// A query that lists the tables of a MySQL database. Its result is the first argument of
/// [`mysql_delays`].
pub(crate) const MYSQL_TABLES: &str = "SELECT CAST(table_name AS CHAR) \
    FROM information_schema.tables WHERE table_schema = DATABASE() AND table_type = 'BASE TABLE'";

/// Returns statements that create triggers, which sleep for up to 2 ms before a row is written.
pub(crate) fn mysql_delays(tables: &QueryResult, deletes: &DeleteTriggers) -> Vec<String> {
    let mut statements = Vec::new();
    for (number, row) in tables.rows.iter().enumerate() {
        let name = row[0].to_string();
        let table = name.replace('`', "``");
        statements.extend(["INSERT"].iter().chain(deletes.events(&name)).map(|event| {
            format!(
                "CREATE TRIGGER rowlock_delay_{event}_{number} BEFORE {event} ON `{table}` \
                 FOR EACH ROW DO SLEEP(IF(@rowlock_restores, 0, RAND() * 0.002))"
            )
        }));
    }
    statements
}

impl LiveHarness {
    /// Adds triggers that delay each write by a random time, which makes races more likely. The
    /// delays are optional, so it is not an error if the server rejects the triggers. Does nothing
    /// on SQLite.
    fn add_delays(&mut self) -> Result<(), HarnessError> {
        let statements = match self.dialect() {
            Dialect::Postgres => vec![POSTGRES_DELAYS.to_owned()],
            Dialect::MySql | Dialect::MariaDb => {
                let deletes =
                    DeleteTriggers::new(&self.own_query(STORED_PROGRAMS)?, self.may_replace);
                mysql_delays(&self.own_query(MYSQL_TABLES)?, &deletes)
            }
            // Delays would not help on SQLite, where only one connection writes at a time.
            Dialect::Sqlite => Vec::new(),
        };
        for sql in statements {
            let _ = self.query(&sql)?;
        }
        Ok(())
    }

    fn own_query(&mut self, sql: &str) -> Result<QueryResult, HarnessError> {
        self.query(sql)?
            .map_err(with_context("cannot query the server"))
    }

    /// Returns the members of `backends` that are still connected.
    fn remaining_backends(&mut self, backends: &[i64]) -> Result<Vec<i64>, HarnessError> {
        let (table, column) = match self.dialect() {
            _ if backends.is_empty() => return Ok(Vec::new()),
            Dialect::Postgres => ("pg_stat_activity", "pid"),
            Dialect::MySql => ("performance_schema.processlist", "id"),
            Dialect::MariaDb => ("information_schema.processlist", "id"),
            Dialect::Sqlite => return Ok(Vec::new()),
        };
        let list: Vec<String> = backends.iter().map(ToString::to_string).collect();
        let list = list.join(", ");
        let sql = format!("SELECT {column} FROM {table} WHERE {column} IN ({list})");
        let result = self.own_query(&sql)?;
        let ids = result.rows.iter().filter_map(|row| row[0].as_int());
        Ok(ids.collect())
    }

    /// Waits until `backends` have exited, terminating those that remain after `grace`.
    fn await_exit(&mut self, backends: &[i64], grace: Duration) -> Result<(), HarnessError> {
        let start = Instant::now();
        let mut is_terminated = false;
        loop {
            let remaining = self.remaining_backends(backends)?;
            if remaining.is_empty() {
                return Ok(());
            }
            if start.elapsed() > EXIT_TIMEOUT {
                return Err(harness_error("a terminated session did not exit"));
            }
            if !is_terminated && start.elapsed() >= grace {
                is_terminated = true;
                for backend in remaining {
                    let sql = match self.dialect() {
                        Dialect::Postgres => format!("SELECT pg_terminate_backend({backend})"),
                        _ => format!("KILL {backend}"),
                    };
                    // The session may have exited in the meantime.
                    let _ = self.query(&sql)?;
                }
            }
            std::thread::sleep(POLL.0);
        }
    }
}

impl FreeHarness for LiveHarness {
    fn reset_free(&mut self, setup: &[String], delay_writes: bool) -> Result<(), HarnessError> {
        self.reset(setup)?;
        if let Server::Sqlite(server) = &mut self.server {
            server.use_native_busy_handler();
        }
        if delay_writes {
            self.add_delays()
        } else {
            Ok(())
        }
    }

    fn save_rows(&mut self) {
        self.saved_rows = self.copy_rows();
    }

    fn restore_rows(&mut self) -> bool {
        self.plans.unsent = self.plans.announced;
        self.clock().is_none_or(|clock| clock.reset().is_ok()) && self.copy_rows_back().is_some()
    }

    fn has_settable_clock(&self) -> bool {
        self.clock().is_some()
    }

    fn connect_free(
        &mut self,
        label: &str,
        isolation: Isolation,
        script: Option<&str>,
    ) -> Result<SessionId, HarnessError> {
        let id = self.connect(label, Some(isolation))?;
        let checks_early = matches!(&self.server,
            Server::Postgres(server) if server.can_scale(&[DEADLOCK_TIMEOUT]));
        let session = &mut self.sessions[usize::from(id.0)].session;
        self.runtime.block_on(async {
            if checks_early {
                let sql = format!("SET deadlock_timeout = {}", DEADLOCK_TIMEOUT.as_millis());
                // This fails for a user who is not a superuser, and the server's default applies.
                let _ = session.execute(&sql, &[]).await;
            }
            let Some(script) = script else {
                return Ok(id);
            };
            match session.batch_execute(script).await.map(|batch| batch.error) {
                Ok(None) => Ok(id),
                Ok(Some(error)) | Err(error) => {
                    Err(with_context("the connect script failed")(error))
                }
            }
        })
    }

    fn poll(&mut self, timeout: Duration) -> Option<Completion> {
        let mut waiting = Vec::new();
        for (i, slot) in self.sessions.iter_mut().enumerate() {
            if let Some(request) = &mut slot.busy {
                waiting.push(Box::pin(async move { (i, request.response().await) }));
            }
        }
        if waiting.is_empty() {
            std::thread::sleep(timeout);
            return None;
        }
        let first = select_all(waiting).map(|(first, _, _)| first);
        // Tokio rounds timeouts up to whole milliseconds, which is longer than many statements.
        let (i, result) = if timeout < Duration::from_millis(1) {
            std::thread::sleep(timeout.min(Duration::from_micros(100)));
            first.now_or_never()?
        } else {
            let first = async { tokio::time::timeout(timeout, first).await };
            self.runtime.block_on(first).ok()?
        };
        self.sessions[i].busy = None;
        Some(Completion {
            session: session_id(i),
            result,
        })
    }

    fn disconnect(&mut self, session: SessionId) -> Result<(), HarnessError> {
        let slot = self.slot(session)?;
        slot.session.abort();
        slot.disconnected = true;
        Ok(())
    }

    fn kill(&mut self, session: SessionId) -> Result<(), HarnessError> {
        if self.dialect() == Dialect::Sqlite {
            return self.disconnect(session);
        }
        let backend = self.slot(session)?.session.backend();
        self.await_exit(&[backend], Duration::ZERO)
    }

    fn await_disconnects(&mut self) -> Result<(), HarnessError> {
        let disconnected = self.sessions.iter().filter(|slot| slot.disconnected);
        let backends: Vec<i64> = disconnected.map(|slot| slot.session.backend()).collect();
        self.await_exit(&backends, EXIT_GRACE)
    }

    fn close_all(&mut self) -> Result<(), HarnessError> {
        let mut backends = Vec::new();
        for slot in self.sessions.drain(..) {
            slot.session.abort();
            backends.push(slot.session.backend());
        }
        self.await_exit(&backends, POLL.1)
    }
}
