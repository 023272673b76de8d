//! Provides a database with durable commits for the claim benchmark, usually on a temporary server.

use std::time::{Duration, Instant};

use rowlock_model::{Dialect, Host, QueryResult, Session, Value};
use rowlock_real::server::{MySqlServer, PostgresServer};
use rowlock_real::{
    LiveHarness, LiveHost, LiveSession, PostgresTarget, Sandbox, SqliteTarget, Target,
    private_directory,
};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::statistics::percentile;

/// The server of a benchmark. A temporary one is removed on drop.
enum Server {
    Postgres(PostgresServer),
    ExistingPostgres(Box<PostgresTarget>),
    MySql(MySqlServer),
    Sqlite(TempDir),
}

impl Server {
    async fn open(target: &Target) -> Result<Server, String> {
        let postgres = |version| PostgresServer::start_durable(version).map(Server::Postgres);
        match target {
            Target::Postgres => postgres(None).map_err(|e| e.to_string()),
            Target::PostgresVersion(version) => postgres(Some(version)).map_err(|e| e.to_string()),
            Target::PostgresUrl(database) => {
                // A harness refuses a database that is not disposable. It has a runtime of its own.
                let target = target.clone();
                let check = spawn_blocking(move || LiveHarness::open(&target).map(drop));
                let checked = check.await.map_err(|e| e.to_string())?;
                checked.map_err(|e| e.to_string())?;
                Ok(Server::ExistingPostgres(database.clone()))
            }
            Target::MySql(flavor, version) => {
                MySqlServer::start_with(*flavor, version.as_deref(), &[], Sandbox::Off)
                    .map(Server::MySql)
                    .map_err(|e| e.to_string())
            }
            Target::Sqlite(_) => private_directory("bench")
                .map(Server::Sqlite)
                .map_err(|e| e.to_string()),
            _ => Err("the benchmark can use an existing database only on PostgreSQL".to_owned()),
        }
    }
}

/// The database that a benchmark runs against.
pub struct BenchDatabase {
    /// The product.
    pub dialect: Dialect,
    server: Server,
    version: String,
}

impl std::fmt::Debug for BenchDatabase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BenchDatabase").field(&self.version).finish()
    }
}

impl BenchDatabase {
    /// Starts the temporary server that `target` names, or connects to its existing PostgreSQL database,
    /// and verifies that commits are durable. The tables `job` and `counter` are replaced.
    ///
    /// # Errors
    /// Fails if the server does not start, if an existing database is not marked as disposable, or if
    /// commits are not durable.
    pub async fn open(target: &Target) -> Result<BenchDatabase, String> {
        let dialect = target.dialect();
        let server = Server::open(target).await?;
        let mut database = BenchDatabase {
            dialect,
            server,
            version: String::new(),
        };
        if let Server::MySql(server) = &database.server {
            let mut admin = connect(&LiveHost::new("bench", server.target())).await?;
            run(&mut admin, "CREATE DATABASE bench").await?;
            run(&mut admin, "SET GLOBAL innodb_flush_log_at_trx_commit = 1").await?;
        }
        let mut admin = connect(&database.host("bench")).await?;
        if dialect == Dialect::Sqlite {
            run(&mut admin, "PRAGMA journal_mode = WAL").await?;
        }
        database.check_durability(&mut admin).await?;
        run(&mut admin, "DROP TABLE IF EXISTS counter").await?;
        run(&mut admin, "CREATE TABLE counter (n INT)").await?;
        run(&mut admin, "INSERT INTO counter VALUES (0)").await?;
        let (sql, product) = match dialect {
            Dialect::Postgres => ("SHOW server_version", "PostgreSQL"),
            Dialect::MySql => ("SELECT VERSION()", "MySQL"),
            Dialect::MariaDb => ("SELECT VERSION()", "MariaDB"),
            Dialect::Sqlite => ("SELECT sqlite_version()", "SQLite"),
        };
        let result = run(&mut admin, sql).await?;
        let version = result.scalar().and_then(Value::as_str).unwrap_or_default();
        let version = version.split([' ', '-']).next().unwrap_or_default();
        database.version = format!("{product} {version}");
        Ok(database)
    }

    /// Returns an error if the server acknowledges commits before flushing them to disk.
    async fn check_durability(&self, admin: &mut LiveSession) -> Result<(), String> {
        let (sql, durable) = match self.dialect {
            Dialect::Postgres => ("SHOW fsync", "on"),
            Dialect::MySql | Dialect::MariaDb => ("SELECT @@innodb_flush_log_at_trx_commit", "1"),
            Dialect::Sqlite => ("PRAGMA synchronous", "2"),
        };
        let result = run(admin, sql).await?;
        match result.scalar() {
            Some(value) if value.to_string() == durable => Ok(()),
            other => {
                let advice = match self.server {
                    Server::ExistingPostgres(_) => {
                        "; unset ROWLOCK_POSTGRES_URL to use a temporary server"
                    }
                    _ => "",
                };
                Err(format!(
                    "{sql} returned {other:?}, expected {durable}: commits would not be durable{advice}"
                ))
            }
        }
    }

    /// Returns the product name and version.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the URL with which sqlx connects to the database.
    ///
    /// # Errors
    /// Fails unless the server is a temporary one.
    pub fn url(&self) -> Result<String, String> {
        Ok(match &self.server {
            Server::ExistingPostgres(_) => return Err("the server is not temporary".to_owned()),
            Server::Postgres(server) => {
                let directory = server.directory().display();
                format!("postgres:///postgres?user=postgres&port=5432&host={directory}")
            }
            Server::MySql(server) => {
                let socket = server.socket();
                format!("mysql://root@localhost/bench?socket={}", socket.display())
            }
            Server::Sqlite(directory) => {
                format!("sqlite:{}", directory.path().join("bench.db").display())
            }
        })
    }

    /// Creates a host with the given name. Each worker uses its own.
    pub(crate) fn host(&self, name: &str) -> LiveHost {
        match &self.server {
            Server::Postgres(server) => LiveHost::new(name, server.target("postgres")),
            Server::ExistingPostgres(target) => LiveHost::new(name, (**target).clone()),
            Server::MySql(server) => LiveHost::new(name, server.target().with_database("bench")),
            Server::Sqlite(directory) => {
                let target = SqliteTarget::file(directory.path().join("bench.db"));
                LiveHost::new(name, target.with_busy_timeout(Duration::from_secs(30)))
            }
        }
    }

    /// Recreates the table `job`, without rows.
    pub(crate) async fn create_table(&self) -> Result<(), String> {
        let mut admin = connect(&self.host("bench")).await?;
        let timestamp_type = match self.dialect {
            Dialect::Postgres => "timestamptz",
            Dialect::MySql | Dialect::MariaDb => "DATETIME",
            Dialect::Sqlite => "INTEGER",
        };
        run(&mut admin, "DROP TABLE IF EXISTS job").await?;
        let table = format!(
            "CREATE TABLE job (id BIGINT PRIMARY KEY, attempt INT NOT NULL DEFAULT 1, \
             locked_until {timestamp_type} NULL, body VARCHAR(100))"
        );
        run(&mut admin, &table).await.map(drop)
    }

    /// Executes a statement on a new connection.
    ///
    /// # Errors
    /// Fails if the statement fails.
    pub async fn execute(&self, sql: &str) -> Result<QueryResult, String> {
        run(&mut connect(&self.host("bench")).await?, sql).await
    }

    /// Returns the median time that it takes to update one row and to commit. Most of that is
    /// usually the flush of the server's log.
    ///
    /// # Errors
    /// Fails if a statement fails.
    pub async fn commit_time(&self) -> Result<Duration, String> {
        let mut session = connect(&self.host("bench")).await?;
        let mut times = Vec::new();
        for _ in 0..51 {
            let started = Instant::now();
            run(&mut session, "UPDATE counter SET n = n + 1").await?;
            times.push(started.elapsed());
        }
        times.sort();
        Ok(percentile(&times, 50))
    }

    /// Returns a session that holds a snapshot until it is dropped, as a long report would.
    ///
    /// # Errors
    /// Fails if a statement fails.
    pub async fn open_snapshot(&self) -> Result<LiveSession, String> {
        let mut session = connect(&self.host("report")).await?;
        let begin = match self.dialect {
            Dialect::Postgres => "BEGIN ISOLATION LEVEL REPEATABLE READ",
            _ => "BEGIN",
        };
        run(&mut session, begin).await?;
        run(&mut session, "SELECT n FROM counter").await?;
        Ok(session)
    }
}

/// Opens a session on `host`.
pub(crate) async fn connect(host: &LiveHost) -> Result<LiveSession, String> {
    host.connect().await.map_err(|error| error.to_string())
}

/// Executes a statement, and includes its SQL in the error message if it fails.
pub(crate) async fn run(session: &mut LiveSession, sql: &str) -> Result<QueryResult, String> {
    let result = session.execute(sql, &[]).await;
    result.map_err(|error| format!("{sql}: {error}"))
}
