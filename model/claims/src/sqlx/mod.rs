//! Runs the library on your own sqlx pool and Tokio.
//!
//! ```no_run
//! # #[cfg(feature = "postgres")]
//! # async fn example(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
//! use rowlock_claims::claim::{Lease, LeaseOptions, Table};
//! use rowlock_claims::sqlx::SqlxHost;
//!
//! let host = SqlxHost::new("mailer-1", pool.clone()).await?;
//! let table = Table::new("job", "id").attempt("attempt").locked_until("locked_until");
//! let queue = Lease::open(host.claim_pool(), host.dialect(), table, LeaseOptions::default())?;
//!
//! for mut delivery in queue.claim(10).await? {
//!     let id: i64 = delivery.job().try_get("id")?;
//!     let mut tx = pool.begin().await?;
//!     sqlx::query("INSERT INTO receipt VALUES ($1)").bind(id).execute(&mut *tx).await?;
//!     // Fails if another worker has taken the job over. Dropping `tx` then rolls back.
//!     delivery.ack_in(&mut tx).await?;
//!     tx.commit().await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Connections
//!
//! A [`SqlxSession`] takes a connection from the pool. Only [`SqlxSession::release`] returns it,
//! and only if it has no open transaction or changed session state. Dropping the session closes the
//! connection, as it does in the simulator.
//!
//! # Prepared statements
//!
//! On PostgreSQL, statements are prepared under a name and cached. They are sent without a name if the
//! pool's `statement_cache_capacity` is 0, and once the server has lost one, as happens behind a pooler
//! that does not track them. Each such statement then runs in a transaction.
//!
//! # Differences from the simulator
//!
//! * An empty result has no columns, no result has notices, and the names of types are sqlx's.
//! * On MySQL and MariaDB, an `UPDATE` counts the rows that it matched, even if it did not change
//!   them. The library works with either count. Check your own code with `MySql::with_found_rows`.
//! * On PostgreSQL, a statement with arguments is sent with a comment that lists their types,
//!   because sqlx caches prepared statements by their text alone.

#[cfg(any(feature = "mysql", feature = "sqlite"))]
mod arguments;
mod driver;
mod lend;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
mod script;
mod session;
#[cfg(feature = "sqlite")]
mod sqlite;
mod state;
mod timer;
mod transaction;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rowlock_model::{DbError, Dialect, Elapsed, Host, Session, Task, Value};
use sha2::{Digest, Sha256};
use sqlx::ConnectOptions;
use sqlx::pool::PoolConnection;
use tokio::sync::Semaphore;

use crate::claim::{HostPool, Pool};
use script::ScriptCache;
use session::Connection;

pub use driver::Driver;
pub use session::SqlxSession;
pub use transaction::TransactionSession;

/// A [`Host`] that takes its connections from a sqlx pool, and its tasks and timers from Tokio.
#[derive(Debug)]
pub struct SqlxHost<DB: Driver> {
    pool: sqlx::Pool<DB>,
    name: Arc<str>,
    dialect: Dialect,
    scripts: ScriptCache,
    /// Whether PostgreSQL's prepared statements have names.
    names_statements: Arc<AtomicBool>,
    /// The permits for dedicated connections.
    dedicated: Arc<Semaphore>,
}

impl<DB: Driver> Clone for SqlxHost<DB> {
    fn clone(&self) -> Self {
        SqlxHost {
            pool: self.pool.clone(),
            name: Arc::clone(&self.name),
            dialect: self.dialect,
            scripts: self.scripts.clone(),
            names_statements: Arc::clone(&self.names_statements),
            dedicated: Arc::clone(&self.dedicated),
        }
    }
}

impl<DB: Driver> SqlxHost<DB> {
    /// Creates a host for the process called `name`. The connections of `pool` must be in
    /// autocommit mode, which is the default.
    ///
    /// # Errors
    /// Fails only for a `MySqlPool`, if the query that distinguishes MySQL from MariaDB fails, for
    /// example because no connection can be opened.
    pub async fn new(name: impl Into<Arc<str>>, pool: sqlx::Pool<DB>) -> Result<Self, DbError> {
        let max = pool.options().get_max_connections() as usize;
        let mut host = SqlxHost {
            names_statements: Arc::new(DB::closes_statements(&pool).into()),
            dedicated: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            pool,
            name: name.into(),
            dialect: DB::DIALECT,
            scripts: ScriptCache::default(),
        };
        if host.dialect == Dialect::MySql {
            let mut session = host.connect().await?;
            session.limit_next_request(crate::REPLY_LIMIT);
            let result = session.execute("SELECT VERSION()", &[]).await?;
            session.release();
            let version = result.scalar().and_then(Value::as_str);
            if version.is_some_and(|version| version.contains("MariaDB")) {
                host.dialect = Dialect::MariaDb;
            }
        }
        Ok(host)
    }

    /// Returns the database product that the pool connects to.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// Wraps the sqlx pool in the [`Pool`] type that a job queue is opened with. The wrapper keeps
    /// no idle connections of its own, so the limits and health checks of the sqlx pool apply. Only a
    /// connection that is needed again at once skips those checks, for at most a second.
    pub fn claim_pool(&self) -> Pool<Self> {
        let max = self.pool.options().get_max_connections() as usize;
        let host_pool = HostPool {
            recycle: SqlxSession::release,
            record_unlocked: SqlxSession::record_unlocked,
            is_exhausted: Self::is_exhausted,
            is_reusable: |host: &Self, session| {
                session.is_reusable() && !host.pool.is_closed() && !host.is_exhausted()
            },
            connect_outside: |host| Box::pin(host.connect_outside()),
            // The options contain the password, so only their hash is kept.
            identity: hex::encode(Sha256::digest(format!("{:?}", self.pool.connect_options())))
                .into(),
        };
        Pool::with_host_pool(self.clone(), max, Some(host_pool))
    }

    /// Opens a connection with the options of the pool, but without its limit and its callbacks.
    async fn connect_outside(&self) -> Result<SqlxSession<DB>, DbError> {
        let connection = self.pool.connect_options().connect().await;
        let connection = connection.map_err(driver::convert_error::<DB>)?;
        Ok(SqlxSession::new(
            Connection::Detached(connection, None),
            self,
        ))
    }

    async fn acquire(&self) -> Result<PoolConnection<DB>, DbError> {
        // This future is large, and an unoptimized build copies it into the frame of every caller,
        // which can overflow the stack.
        let connection = Box::pin(self.pool.acquire()).await;
        connection.map_err(driver::convert_error::<DB>)
    }

    /// Returns whether every connection that the sqlx pool may open is in use, so that acquiring
    /// one would wait. sqlx's `try_acquire` cannot be used instead of this check, because it
    /// neither opens a new connection nor tests an idle one.
    fn is_exhausted(&self) -> bool {
        self.pool.num_idle() == 0 && self.pool.size() >= self.pool.options().get_max_connections()
    }
}

impl<DB: Driver> Host for SqlxHost<DB> {
    type Session = SqlxSession<DB>;
    type Task<T: Send + 'static> = TokioTask<T>;

    async fn connect(&self) -> Result<SqlxSession<DB>, DbError> {
        Ok(SqlxSession::new(
            Connection::Pooled(self.acquire().await?),
            self,
        ))
    }

    /// Takes a connection out of the pool for good, so that the pool can open another. A host has at
    /// most as many of these as the pool's `max_connections`, and waits for its `acquire_timeout`.
    async fn connect_dedicated(&self) -> Result<SqlxSession<DB>, DbError> {
        let permit = Arc::clone(&self.dedicated).acquire_owned();
        let timeout = self.pool.options().get_acquire_timeout();
        let Ok(Ok(permit)) = tokio::time::timeout(timeout, permit).await else {
            return Err(driver::convert_error::<DB>(sqlx::Error::PoolTimedOut));
        };
        let connection = self.acquire().await?.detach();
        Ok(SqlxSession::new(
            Connection::Detached(connection, Some(permit)),
            self,
        ))
    }

    fn database_identity(&self) -> Option<Arc<str>> {
        DB::database_identity(&self.pool)
    }

    #[expect(clippy::disallowed_methods, reason = "this host is not simulated")]
    fn now_micros(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |d| i64::try_from(d.as_micros()).unwrap_or(i64::MAX))
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn timeout<F: Future + Send>(
        &self,
        duration: Duration,
        future: F,
    ) -> Result<F::Output, Elapsed>
    where
        F::Output: Send,
    {
        let result = tokio::time::timeout(duration, future).await;
        result.map_err(|_| Elapsed)
    }

    fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> TokioTask<T> {
        TokioTask(tokio::spawn(future))
    }

    fn random(&self) -> u64 {
        // The standard library gives each `RandomState` a different key.
        RandomState::new().build_hasher().finish()
    }

    fn process_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }
}

/// A handle to a Tokio task. Dropping the handle lets the task keep running. If the task panicked,
/// joining it continues that panic in the caller.
#[derive(Debug)]
pub struct TokioTask<T>(tokio::task::JoinHandle<T>);

impl<T: Send + 'static> Task<T> for TokioTask<T> {
    async fn join(self) -> Option<T> {
        match self.0.await.map_err(|error| error.try_into_panic()) {
            Ok(value) => Some(value),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            Err(Err(_aborted)) => None,
        }
    }

    fn abort(&self) {
        self.0.abort();
    }
}
