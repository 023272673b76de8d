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
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
mod script;
mod session;
#[cfg(feature = "sqlite")]
mod sqlite;
mod state;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rowlock_model::{DbError, Dialect, Elapsed, Host, Session, Task, Value};
use sqlx::Transaction;

use crate::claim::{ClaimError, HostPool, LeaseDelivery, Pool, Settlement};
use script::ScriptCache;

pub use driver::Driver;
pub use session::{SqlxSession, TransactionSession};

/// A [`Host`] that takes its connections from a sqlx pool, and its tasks and timers from Tokio.
#[derive(Debug)]
pub struct SqlxHost<DB: Driver> {
    pool: sqlx::Pool<DB>,
    name: Arc<str>,
    dialect: Dialect,
    scripts: ScriptCache,
}

impl<DB: Driver> Clone for SqlxHost<DB> {
    fn clone(&self) -> Self {
        SqlxHost {
            pool: self.pool.clone(),
            name: Arc::clone(&self.name),
            dialect: self.dialect,
            scripts: self.scripts.clone(),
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
        let mut host = SqlxHost {
            pool,
            name: name.into(),
            dialect: DB::DIALECT,
            scripts: ScriptCache::default(),
        };
        if host.dialect == Dialect::MySql {
            let mut session = host.connect().await?;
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
    /// no idle connections of its own, so the limits and health checks of the sqlx pool apply.
    pub fn claim_pool(&self) -> Pool<Self> {
        let max = self.pool.options().get_max_connections() as usize;
        let host_pool = HostPool {
            recycle: SqlxSession::release,
            record_unlocked: SqlxSession::record_unlocked,
            is_exhausted: Self::is_exhausted,
        };
        Pool::with_host_pool(self.clone(), max, Some(host_pool))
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
        // This future is large, and an unoptimized build copies it into the frame of every caller,
        // which can overflow the stack.
        let connection = Box::pin(self.pool.acquire()).await;
        let connection = connection.map_err(driver::convert_error::<DB>)?;
        Ok(SqlxSession::new(
            connection,
            self.dialect,
            self.scripts.clone(),
        ))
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

impl<DB: Driver> LeaseDelivery<SqlxHost<DB>> {
    /// Acknowledges the job (marks it as done) in your sqlx transaction, so that your writes and
    /// the acknowledgment commit together. This calls [`settle_in`](Self::settle_in) with a
    /// [`TransactionSession`], so it sends the same statement as the code that is model-checked.
    ///
    /// # Errors
    /// Returns [`ClaimError::LeaseLost`] if another worker has taken the job over. **Roll back on
    /// any error**, for example by dropping the transaction.
    pub async fn ack_in(&mut self, tx: &mut Transaction<'_, DB>) -> Result<(), ClaimError> {
        // `DB::DIALECT` is MySQL even on MariaDB. That does not matter here, because the queue has
        // already generated its SQL.
        let mut session = TransactionSession::new(tx, DB::DIALECT);
        self.settle_in(&mut session, Settlement::Ack).await
    }
}
