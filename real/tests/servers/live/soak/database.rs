//! The database of a soak test, as its administrator sees it.

use std::path::PathBuf;

use libtest_mimic::Failed;
use rowlock_model::{Dialect, Host, QueryResult, Session, Value};
use rowlock_real::server::{Flavor, MySqlServer, PostgresServer};
use rowlock_real::{Connector, LiveHost, LiveSession, Sandbox, SqliteTarget};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::queue::Queue;
use crate::live::{NO_TIMEOUT, TestResult, run};

/// The name of the database on MySQL and MariaDB.
pub(super) const MYSQL_DATABASE: &str = "soak";

/// The owner of the data. No other test uses it, because this test may kill it.
enum Storage {
    Postgres(PostgresServer),
    MySql(MySqlServer),
    /// The directory of the database file.
    Sqlite(TempDir),
}

impl Storage {
    fn start(dialect: Dialect) -> Result<Storage, Failed> {
        let flavor = match dialect {
            Dialect::Postgres => return Ok(Storage::Postgres(PostgresServer::start()?)),
            Dialect::Sqlite => return Ok(Storage::Sqlite(tempfile::tempdir()?)),
            Dialect::MySql => Flavor::MySql,
            Dialect::MariaDb => Flavor::MariaDb,
        };
        let options = [
            // Each commit is written to the operating system, so it survives the server's death.
            "--innodb-flush-log-at-trx-commit=2".to_owned(),
            // The test does not use this schema, which makes every start slower.
            "--performance-schema=OFF".to_owned(),
        ];
        let server = MySqlServer::start_with(flavor, None, &options, Sandbox::Off)?;
        Ok(Storage::MySql(server))
    }

    fn path(&self) -> PathBuf {
        match self {
            Storage::Postgres(server) => server.directory().to_owned(),
            Storage::MySql(server) => server.socket(),
            Storage::Sqlite(directory) => directory.path().join("soak.db"),
        }
    }

    /// Opens a session that can write even while the workers cannot.
    async fn connect(&self) -> LiveSession {
        let connector: Connector = match self {
            Storage::Postgres(server) => server.target("postgres").into(),
            Storage::MySql(server) => server.target().into(),
            Storage::Sqlite(_) => SqliteTarget::file(self.path())
                .throwaway()
                .with_busy_timeout(NO_TIMEOUT)
                .into(),
        };
        let host = LiveHost::new("soak-admin", connector);
        let mut admin = host.connect().await.expect("a session");
        match self {
            Storage::Postgres(_) => {
                run(&mut admin, "SET default_transaction_read_only = off").await;
            }
            Storage::MySql(_) => {
                let create = format!("CREATE DATABASE IF NOT EXISTS {MYSQL_DATABASE}");
                run(&mut admin, &create).await;
                run(&mut admin, &format!("USE {MYSQL_DATABASE}")).await;
            }
            Storage::Sqlite(_) => {}
        }
        admin
    }
}

/// A database with the tables of every [`Queue`]. The administrator's session does not use sqlx or
/// the claim library, so the audit does not depend on the code that it checks.
pub(super) struct Database {
    pub(super) dialect: Dialect,
    admin: LiveSession,
    runtime: Runtime,
    storage: Storage,
}

impl Database {
    pub(super) fn create(dialect: Dialect) -> Result<Database, Failed> {
        let storage = Storage::start(dialect)?;
        let runtime = Runtime::new()?;
        let mut database = Database {
            dialect,
            admin: runtime.block_on(storage.connect()),
            runtime,
            storage,
        };
        for queue in Queue::ALL {
            database.create_tables(queue);
        }
        database.fill_table_cache();
        Ok(database)
    }

    /// Returns the socket (MySQL), the socket directory (PostgreSQL) or the database file (SQLite).
    pub(super) fn path(&self) -> PathBuf {
        self.storage.path()
    }

    pub(super) fn has_server(&self) -> bool {
        self.dialect != Dialect::Sqlite
    }

    /// Runs a statement that must succeed.
    pub(super) fn run(&mut self, sql: &str) -> QueryResult {
        self.runtime.block_on(run(&mut self.admin, sql))
    }

    /// Runs a query that returns `N` columns of integers.
    pub(super) fn integers<const N: usize>(&mut self, sql: &str) -> Vec<[i64; N]> {
        let integer = |value: &Value| value.to_string().parse().expect("an integer");
        let result = self.run(sql);
        let rows = result.rows.iter();
        rows.map(|row| std::array::from_fn(|column| integer(&row[column])))
            .collect()
    }

    /// Creates the table `T` of a queue's jobs, the table `T_effect` to which a transactional handler
    /// writes, and the table `T_finished` in which a trigger logs every completion of a job. The last
    /// two have no keys, so that they keep the duplicates that the audit looks for.
    fn create_tables(&mut self, queue: Queue) {
        let name = queue.table_name();
        let timestamp = match self.dialect {
            Dialect::Postgres => "timestamptz",
            // The library must work with and without fractions of a second.
            Dialect::MySql | Dialect::MariaDb if queue.deletes_jobs() => "DATETIME(6)",
            Dialect::MySql | Dialect::MariaDb => "DATETIME",
            Dialect::Sqlite => "INTEGER",
        };
        self.run(&format!(
            "CREATE TABLE {name} (id BIGINT PRIMARY KEY, attempt INT NOT NULL DEFAULT 1, \
             locked_until {timestamp} NULL, retry_after {timestamp} NULL, done_at {timestamp} NULL)"
        ));
        self.run(&format!(
            "CREATE TABLE {name}_effect (id BIGINT NOT NULL, part INT NOT NULL)"
        ));
        self.run(&format!(
            "CREATE TABLE {name}_finished (id BIGINT, attempt INT)"
        ));
        let insert = format!("INSERT INTO {name}_finished");
        let (event, log) = if queue.deletes_jobs() {
            ("DELETE", format!("{insert} VALUES (OLD.id, OLD.attempt)"))
        } else {
            self.run(&format!(
                "CREATE INDEX {name}_order ON {name} (done_at, id)"
            ));
            let row = "SELECT NEW.id, NEW.attempt FROM (SELECT 1) AS one";
            let log = format!("{insert} {row} WHERE NEW.done_at IS NOT NULL");
            ("UPDATE", log)
        };
        let action = match self.dialect {
            Dialect::Postgres => {
                self.run(&format!(
                    "CREATE FUNCTION {name}_log() RETURNS trigger LANGUAGE plpgsql AS \
                     $$ BEGIN {log}; RETURN NULL; END $$"
                ));
                format!("EXECUTE FUNCTION {name}_log()")
            }
            Dialect::MySql | Dialect::MariaDb => log,
            Dialect::Sqlite => format!("BEGIN {log}; END"),
        };
        self.run(&format!(
            "CREATE TRIGGER {name}_log AFTER {event} ON {name} FOR EACH ROW {action}"
        ));
    }

    /// On MariaDB, opens more instances of each job table than the workers will use at once.
    ///
    /// MariaDB parses a table's triggers for each instance. If `KILL` interrupts that, it caches the
    /// instance with a broken trigger, and other sessions' writes then fail with error 1064.
    fn fill_table_cache(&mut self) {
        if self.dialect != Dialect::MariaDb {
            return;
        }
        for queue in Queue::ALL {
            let name = queue.table_name();
            let instances: Vec<String> = (0..48).map(|n| format!("{name} AS t{n}")).collect();
            let instances = instances.join(", ");
            self.run(&format!("SELECT 1 FROM {instances} WHERE FALSE"));
        }
    }

    /// Creates a user who may read and write the tables, but is not exempt from `read_only`.
    pub(super) fn create_user(&mut self, user: &str) {
        let (account, tables) = match self.dialect {
            Dialect::Postgres => (user.to_owned(), "ALL TABLES IN SCHEMA public"),
            Dialect::MySql | Dialect::MariaDb => (format!("{user}@localhost"), "*"),
            Dialect::Sqlite => return,
        };
        self.run(&format!("CREATE USER {account}"));
        self.run(&format!(
            "GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO {account}"
        ));
    }

    /// Terminates all sessions of a user, and returns their number.
    pub(super) fn terminate_sessions(&mut self, user: &str) -> usize {
        if self.dialect == Dialect::Postgres {
            let result = self.run(&format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{user}'"
            ));
            let rows = result.rows.iter();
            return rows.filter(|row| row[0] == Value::Bool(true)).count();
        }
        let sql = format!("SELECT id FROM information_schema.processlist WHERE user = '{user}'");
        let mut terminated = 0;
        for [session] in self.integers(&sql) {
            let sql = format!("KILL {session}");
            // This fails if the session has already ended.
            let result = self.runtime.block_on(self.admin.execute(&sql, &[]));
            terminated += usize::from(result.is_ok());
        }
        terminated
    }

    /// Kills the server with `SIGKILL`, and waits until it has restarted.
    pub(super) fn kill_and_restart(&mut self) -> TestResult {
        match &mut self.storage {
            Storage::Postgres(server) => server.kill_and_restart()?,
            Storage::MySql(server) => server.kill_and_restart()?,
            Storage::Sqlite(_) => return Err("SQLite has no server".into()),
        }
        let reply = self.runtime.block_on(self.admin.execute("SELECT 1", &[]));
        assert!(reply.is_err(), "a session has survived the restart");
        self.admin = self.runtime.block_on(self.storage.connect());
        self.fill_table_cache();
        Ok(())
    }

    /// Makes the server reject or accept the writes of the workers, on their open sessions too.
    pub(super) fn set_read_only(&mut self, is_read_only: bool) {
        if self.dialect == Dialect::Postgres {
            self.run(&format!(
                "ALTER SYSTEM SET default_transaction_read_only = {is_read_only}"
            ));
            self.run("SELECT pg_reload_conf()");
        } else {
            self.run(&format!("SET GLOBAL read_only = {is_read_only}"));
        }
    }

    /// Returns the code of the error with which a read-only server rejects a write.
    pub(super) fn read_only_code(&self) -> &'static str {
        match self.dialect {
            Dialect::Postgres => "25006",
            _ => "1290",
        }
    }
}
