//! The database of one test, with a queue of jobs and the tables that their handlers write.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rowlock_claims::claim::{ClaimStrategy, Table};
use rowlock_claims::sqlx::{Driver, SqlxHost};
use rowlock_model::{Dialect, Host, QueryResult, Session, Value};
use rowlock_real::server::Flavor;
use sqlx::mysql::{MySqlConnectOptions, MySqlSslMode};
use sqlx::pool::PoolOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::sqlite::{SqliteConnectOptions, SqliteSynchronous};
use sqlx::{AssertSqlSafe, Connection, Executor, MySql, Pool, Postgres, Sqlite};
use tempfile::TempDir;

use crate::live::{NO_TIMEOUT, POLL_INTERVAL, mariadb, run, session, shared_server};

pub(super) type ConnectOptions<DB> = <<DB as sqlx::Database>::Connection as Connection>::Options;

/// What the tests need from a driver besides what the library does.
pub(super) trait TestDriver: Driver {
    /// The kinds of server that the driver connects to.
    const DIALECTS: &[Dialect];

    /// Returns the options for the database `name` behind the socket, or in the file, at `path`.
    fn options(path: &Path, name: &str) -> ConnectOptions<Self>;

    /// Runs a statement with sqlx itself, so that the library does not see it.
    fn run_raw<'c>(
        connection: &'c mut Self::Connection,
        sql: &str,
    ) -> BoxFuture<'c, sqlx::Result<()>>;
}

fn run_raw<'c>(executor: impl Executor<'c> + 'c, sql: &str) -> BoxFuture<'c, sqlx::Result<()>> {
    let result = executor.execute(AssertSqlSafe(sql.to_owned()));
    result.map(|result| result.map(drop)).boxed()
}

impl TestDriver for Postgres {
    const DIALECTS: &[Dialect] = &[Dialect::Postgres];

    fn options(path: &Path, name: &str) -> PgConnectOptions {
        PgConnectOptions::new_without_pgpass()
            .socket(path.parent().expect("a socket is in a directory"))
            .port(5432)
            .username("postgres")
            .database(name)
    }

    fn run_raw<'c>(
        connection: &'c mut Self::Connection,
        sql: &str,
    ) -> BoxFuture<'c, sqlx::Result<()>> {
        run_raw(connection, sql)
    }
}

impl TestDriver for MySql {
    const DIALECTS: &[Dialect] = &[Dialect::MySql, Dialect::MariaDb];

    fn options(path: &Path, name: &str) -> MySqlConnectOptions {
        // A forwarder could not read an encrypted connection.
        let options = MySqlConnectOptions::new().ssl_mode(MySqlSslMode::Disabled);
        options.socket(path).database(name)
    }

    fn run_raw<'c>(
        connection: &'c mut Self::Connection,
        sql: &str,
    ) -> BoxFuture<'c, sqlx::Result<()>> {
        run_raw(connection, sql)
    }
}

impl TestDriver for Sqlite {
    const DIALECTS: &[Dialect] = &[Dialect::Sqlite];

    fn options(path: &Path, _name: &str) -> SqliteConnectOptions {
        SqliteConnectOptions::new()
            .filename(path)
            .create_if_missing(true)
            .synchronous(SqliteSynchronous::Off)
            .busy_timeout(NO_TIMEOUT)
    }

    fn run_raw<'c>(
        connection: &'c mut Self::Connection,
        sql: &str,
    ) -> BoxFuture<'c, sqlx::Result<()>> {
        run_raw(connection, sql)
    }
}

/// The name of the socket in the directory of a PostgreSQL server or a PgBouncer.
pub(super) const POSTGRES_SOCKET: &str = ".s.PGSQL.5432";

/// Returns the flavor of a server that speaks MySQL's protocol.
pub(super) fn flavor(dialect: Dialect) -> Flavor {
    match dialect {
        Dialect::MySql => Flavor::MySql,
        _ => Flavor::MariaDb,
    }
}

/// Returns the options of a pool of `size` connections, for which a task waits as long as it takes.
pub(super) fn pool_options<DB: TestDriver>(size: u32) -> PoolOptions<DB> {
    PoolOptions::new()
        .max_connections(size)
        .acquire_timeout(NO_TIMEOUT)
}

pub(super) async fn host_on<DB: TestDriver>(pool: &Pool<DB>) -> SqlxHost<DB> {
    let host = SqlxHost::new("test", pool.clone()).await;
    host.expect("the server accepts connections")
}

/// Waits until `condition` is true.
pub(super) async fn wait_until(mut condition: impl AsyncFnMut() -> bool) {
    while !condition().await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The number of connections in a pool that a test does not mean to exhaust.
pub(super) const AMPLE_CONNECTIONS: u32 = 10;

/// An empty database.
pub(super) struct Database<DB: TestDriver> {
    pub(super) dialect: Dialect,
    pub(super) name: String,
    /// The socket of the server, or the file of a SQLite database.
    pub(super) path: PathBuf,
    /// The pool of the code under test.
    pub(super) pool: Pool<DB>,
    /// The host on `pool`.
    pub(super) host: SqlxHost<DB>,
    /// The host on which the test prepares and inspects the tables.
    admin: SqlxHost<DB>,
    /// For SQLite, the directory of the file, which is removed on drop.
    directory: Option<Arc<TempDir>>,
}

impl<DB: TestDriver> Clone for Database<DB> {
    fn clone(&self) -> Self {
        Database {
            dialect: self.dialect,
            name: self.name.clone(),
            path: self.path.clone(),
            pool: self.pool.clone(),
            host: self.host.clone(),
            admin: self.admin.clone(),
            directory: self.directory.clone(),
        }
    }
}

impl<DB: TestDriver> Database<DB> {
    /// Creates a database on the shared server.
    pub(super) async fn create(dialect: Dialect) -> Self {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let name = format!("sqlx_{}", CREATED.fetch_add(1, Ordering::Relaxed));
        match dialect {
            Dialect::Postgres => {
                run(&mut session().await, &format!("CREATE DATABASE {name}")).await;
                Self::open(shared_server().directory().join(POSTGRES_SOCKET), &name).await
            }
            Dialect::MySql | Dialect::MariaDb => {
                mariadb::recreate_database(flavor(dialect), &name).await;
                Self::open(mariadb::socket(flavor(dialect)), &name).await
            }
            Dialect::Sqlite => {
                let directory = tempfile::tempdir().expect("a temporary directory");
                let mut db = Self::open(directory.path().join("db"), &name).await;
                db.directory = Some(Arc::new(directory));
                db
            }
        }
    }

    /// Connects to a database that exists.
    pub(super) async fn open(path: PathBuf, name: &str) -> Self {
        let new_pool =
            || pool_options::<DB>(AMPLE_CONNECTIONS).connect_lazy_with(DB::options(&path, name));
        let pool = new_pool();
        let admin = host_on(&new_pool()).await;
        Database {
            dialect: admin.dialect(),
            name: name.to_owned(),
            host: host_on(&pool).await,
            path,
            pool,
            admin,
            directory: None,
        }
    }

    pub(super) fn options(&self) -> ConnectOptions<DB> {
        DB::options(&self.path, &self.name)
    }

    /// Returns a pool of `size` connections, as another process would have.
    pub(super) fn new_pool(&self, size: u32) -> Pool<DB> {
        pool_options(size).connect_lazy_with(self.options())
    }

    pub(super) fn is_mysql(&self) -> bool {
        matches!(self.dialect, Dialect::MySql | Dialect::MariaDb)
    }

    pub(super) fn strategies(&self) -> &'static [ClaimStrategy] {
        use ClaimStrategy::{Advisory, Lease, RowLock};
        match self.dialect {
            Dialect::Sqlite => &[Lease, Advisory],
            _ => &[RowLock, Lease, Advisory],
        }
    }

    /// Runs statements that must succeed, and returns the result of the last one.
    pub(super) async fn run(&self, sql: &str) -> QueryResult {
        let mut session = self.admin.connect().await.expect("a connection");
        let mut batch = session.batch_execute(sql).await.expect(sql);
        assert_eq!(batch.error, None, "{sql}");
        session.release();
        batch.replies.pop().expect(sql)
    }

    /// Returns the first value of a query's result.
    pub(super) async fn value(&self, sql: &str) -> Value {
        self.run(sql).await.scalar().expect(sql).clone()
    }

    /// Returns the values of a query's result, which must be integers, row after row.
    pub(super) async fn ints(&self, sql: &str) -> Vec<i64> {
        let values = self.run(sql).await.rows.concat();
        values.iter().map(|v| v.as_int().expect(sql)).collect()
    }

    pub(super) async fn wait_for_row(&self, sql: &str) {
        while self.run(sql).await.rows.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the type of a column that stores times with microseconds.
    pub(super) fn time_type(&self) -> &'static str {
        match self.dialect {
            Dialect::Postgres => "timestamptz",
            Dialect::MySql | Dialect::MariaDb => "datetime(6)",
            Dialect::Sqlite => "integer",
        }
    }

    /// Creates the queue `job`, its table of dead letters, and the tables `effect` and `account`
    /// for the writes of handlers.
    pub(super) async fn create_tables(&self) {
        let time = self.time_type();
        self.run(&format!(
            "CREATE TABLE job (id bigint PRIMARY KEY, attempt int NOT NULL DEFAULT 1, \
                 due {time}, locked_until {time}, done {time}, kind varchar(20), body varchar(20));
             CREATE TABLE dead_job (id bigint, body varchar(20));
             CREATE TABLE effect (n bigint);
             CREATE TABLE account (id int PRIMARY KEY, balance int NOT NULL);
             INSERT INTO account VALUES (1, 0), (2, 0)"
        ))
        .await;
    }

    /// Removes all jobs and their effects, and adds new jobs with these IDs.
    pub(super) async fn reset(&self, ids: &[i64]) {
        // The rival of an earlier deadlock may still hold the second account, and be about to lock the first.
        let mut script = "DELETE FROM effect; DELETE FROM dead_job; DELETE FROM job; \
                          UPDATE account SET balance = 0 WHERE id = 2; UPDATE account SET balance = 0"
            .to_owned();
        for id in ids {
            script += &format!("; INSERT INTO job (id, body) VALUES ({id}, 'job {id}')");
        }
        self.run(&script).await;
    }

    /// Declares the table `job` for a strategy.
    pub(super) fn table(&self, strategy: ClaimStrategy) -> Table {
        let mut table = Table::new("job", "id")
            .attempt("attempt")
            .retry_after("due")
            .payload(["body"])
            .dead_letter_table("dead_job");
        if self.dialect == Dialect::Postgres {
            // A FIFO queue requires this.
            table = table.schema("public");
        }
        match strategy {
            ClaimStrategy::RowLock => table,
            ClaimStrategy::Lease => table.locked_until("locked_until"),
            ClaimStrategy::Advisory => table.advisory_lock("job-{id}"),
        }
    }

    /// Returns the IDs of the unfinished jobs.
    pub(super) async fn jobs(&self) -> Vec<i64> {
        let sql = "SELECT id FROM job WHERE done IS NULL ORDER BY id";
        self.ints(sql).await
    }

    pub(super) async fn dead_letters(&self) -> Vec<i64> {
        self.ints("SELECT id FROM dead_job ORDER BY id").await
    }

    /// Returns the numbers that [`effect`] has committed, in ascending order.
    pub(super) async fn effects(&self) -> Vec<i64> {
        self.ints("SELECT n FROM effect ORDER BY n").await
    }

    pub(super) async fn balances(&self) -> Vec<i64> {
        self.ints("SELECT balance FROM account ORDER BY id").await
    }

    /// Waits until every job is finished.
    pub(super) async fn drained(&self) {
        wait_until(async || self.jobs().await.is_empty()).await;
    }

    /// Returns the query for the number by which the server knows the session that runs it.
    pub(super) fn session_id_query(&self) -> &'static str {
        match self.dialect {
            Dialect::Postgres => "SELECT pg_backend_pid()",
            _ => "SELECT CONNECTION_ID()",
        }
    }

    /// Makes the server end a session, and waits until it has.
    pub(super) async fn kill(&self, session: &mut impl Session) {
        let result = session.execute(self.session_id_query(), &[]).await;
        let result = result.expect("the session is alive");
        let id = result.scalar().expect("an ID");
        let [kill, sessions] = match self.dialect {
            Dialect::Postgres => [
                format!("SELECT pg_terminate_backend({id})"),
                format!("SELECT 1 FROM pg_stat_activity WHERE pid = {id}"),
            ],
            _ => [
                format!("KILL {id}"),
                format!("SELECT 1 FROM information_schema.processlist WHERE id = {id}"),
            ],
        };
        self.run(&kill).await;
        while !self.run(&sessions).await.rows.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns a write that leaves the number `n` in the table `effect`.
pub(super) fn effect(n: i64) -> String {
    format!("INSERT INTO effect VALUES ({n})")
}
