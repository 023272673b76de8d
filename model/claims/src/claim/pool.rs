//! A minimal connection pool.

use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{BatchResult, DbError, Dialect, Host, Isolation, QueryResult, Session, Value};

use super::error::spoils_connection;
use super::keys::KeyTable;
use super::sql::{Params, Statement};
use crate::REPLY_LIMIT;
use crate::retry::Begin;
use crate::sync::{Lock, Permit, Semaphore};
use crate::watch::batch_error;

/// A bounded pool of reusable connections. Waiters are served in FIFO order.
///
/// A connection returns to the pool only when its user declares it clean with [`Pooled::put_back`].
/// A dropped connection (after task cancellation or an early return) is closed, so that no
/// transaction, lock or partly read result reaches the next user.
#[derive(Debug)]
pub struct Pool<H: Host> {
    inner: Arc<Inner<H>>,
}

impl<H: Host> Clone for Pool<H> {
    fn clone(&self) -> Pool<H> {
        Pool {
            inner: Arc::clone(&self.inner),
        }
    }
}

struct Inner<H: Host> {
    host: H,
    permits: Semaphore,
    /// The permits for the transactions of handlers, which must leave a connection for the heartbeat.
    handler_permits: Semaphore,
    keys: KeyTable,
    claims: KeyTable,
    idle: Lock<Vec<H::Session>>,
    host_pool: Option<HostPool<H>>,
}

/// The functions that connect a `Pool` to an underlying pool, such as sqlx's, which the host takes
/// its connections from and which other code may share.
pub(crate) struct HostPool<H: Host> {
    /// Returns a reusable connection to the underlying pool.
    pub(crate) recycle: fn(H::Session),
    /// Tells a connection that it holds no advisory lock, so `recycle` need not release any.
    pub(crate) record_unlocked: fn(&mut H::Session),
    /// Returns whether connecting would wait for a connection to be released.
    pub(crate) is_exhausted: fn(&H) -> bool,
    /// Returns whether a connection may be used again without passing through the underlying pool.
    pub(crate) is_reusable: fn(&H, &H::Session) -> bool,
    /// Opens a connection outside the underlying pool, which may have none to spare.
    pub(crate) connect_outside: fn(&H) -> Connecting<'_, H>,
    /// A name that all pools of this process have if they connect in the same way.
    pub(crate) identity: Arc<str>,
}

/// The future that opens a connection.
pub(crate) type Connecting<'a, H> =
    Pin<Box<dyn Future<Output = Result<<H as Host>::Session, DbError>> + Send + 'a>>;

impl<H: Host> std::fmt::Debug for Inner<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pool")
    }
}

impl<H: Host> Pool<H> {
    /// Creates a pool of at most `max` connections (at least one), opened on demand through `host`.
    pub fn new(host: H, max: usize) -> Pool<H> {
        Pool::with_host_pool(host, max, None)
    }

    /// Like [`new`](Self::new). If `host_pool` is given, the pool keeps no idle connections itself,
    /// but returns them to that underlying pool.
    pub(crate) fn with_host_pool(host: H, max: usize, host_pool: Option<HostPool<H>>) -> Pool<H> {
        Pool {
            inner: Arc::new(Inner {
                keys: host
                    .database_identity()
                    .map(KeyTable::of_database)
                    .unwrap_or_default(),
                claims: host_pool
                    .as_ref()
                    .map(|pool| KeyTable::of_database(Arc::clone(&pool.identity)))
                    .unwrap_or_default(),
                host,
                permits: Semaphore::new(max.max(1)),
                handler_permits: Semaphore::new(max.max(2) - 1),
                idle: Lock::default(),
                host_pool,
            }),
        }
    }

    /// Creates a pool from existing connections of `host`. Its size is the number of connections
    /// given, and closed ones are replaced on demand.
    pub fn with_sessions(host: H, sessions: Vec<H::Session>) -> Pool<H> {
        let pool = Pool::new(host, sessions.len());
        pool.inner.idle.with(|idle| *idle = sessions);
        pool
    }

    /// Returns the host that opens the connections.
    pub fn host(&self) -> &H {
        &self.inner.host
    }

    /// Returns the number of idle connections. While no connection is in use and none has been
    /// closed, this equals the number of connections that the pool has opened.
    pub fn idle_count(&self) -> usize {
        self.inner.idle.with(|idle| idle.len())
    }

    /// Waits until a connection is available, and opens a new one if none is idle.
    ///
    /// # Errors
    /// Returns the error from connecting.
    pub async fn acquire(&self) -> Result<Pooled<H>, DbError> {
        let permit = self.inner.permits.acquire().await;
        self.open(permit).await
    }

    /// Like [`acquire`](Self::acquire), for a handler, which may keep the connection for long. Unless
    /// the pool has only one connection, handlers never get all of them.
    pub(super) async fn acquire_for_handler(&self) -> Result<Pooled<H>, DbError> {
        let permit = self.inner.handler_permits.acquire().await;
        let mut pooled = self.acquire().await?;
        permit.keep();
        pooled.is_for_handler = true;
        Ok(pooled)
    }

    /// Returns the advisory keys that are locked in memory on this pool's database.
    pub(super) fn keys(&self) -> &KeyTable {
        &self.inner.keys
    }

    /// Returns the table in which the lease queues of this process register their claims.
    pub(super) fn claims(&self) -> &KeyTable {
        &self.inner.claims
    }

    /// Returns the function that opens a connection beyond the limit of the pool, if there is one.
    pub(super) fn connect_outside(&self) -> Option<fn(&H) -> Connecting<'_, H>> {
        Some(self.inner.host_pool.as_ref()?.connect_outside)
    }

    /// Returns a connection, or `None` if that would require waiting for one to be released.
    ///
    /// # Errors
    /// Returns the error from connecting.
    pub async fn try_acquire(&self) -> Result<Option<Pooled<H>>, DbError> {
        if self.is_in_demand() {
            return Ok(None);
        }
        match self.inner.permits.try_acquire() {
            Some(permit) => self.open(permit).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns whether another task may be waiting for a connection.
    pub(super) fn is_in_demand(&self) -> bool {
        let host_pool = self.inner.host_pool.as_ref();
        self.inner.permits.has_waiters()
            || host_pool.is_some_and(|pool| (pool.is_exhausted)(&self.inner.host))
    }

    async fn open(&self, permit: Permit<'_>) -> Result<Pooled<H>, DbError> {
        let session = match self.inner.idle.with(Vec::pop) {
            Some(session) => session,
            None => self.inner.host.connect().await?,
        };
        permit.keep();
        Ok(Pooled {
            session: Some(session),
            pool: Arc::clone(&self.inner),
            tainted: false,
            is_for_handler: false,
            reply_limit: REPLY_LIMIT,
        })
    }
}

/// A connection checked out of a [`Pool`]. It is closed on drop unless returned with
/// [`Pooled::put_back`].
pub struct Pooled<H: Host> {
    /// The connection. It is `None` only between `put_back` and the drop that follows.
    session: Option<H::Session>,
    pool: Arc<Inner<H>>,
    /// Whether the connection must not be reused.
    tainted: bool,
    is_for_handler: bool,
    /// How long the library's own statements wait for a reply.
    pub(super) reply_limit: Duration,
}

impl<H: Host> Pooled<H> {
    /// Returns the host that opened the connection.
    pub fn host(&self) -> &H {
        &self.pool.host
    }

    /// Returns the session on which the library sends its own statements.
    pub(super) fn own(&mut self) -> OwnSession<'_, H> {
        OwnSession(self)
    }

    /// Executes one of the library's statements. `step` is a label that identifies it in the model
    /// checker's reports, and does not affect the execution.
    pub(super) async fn exec(
        &mut self,
        step: &str,
        statement: &Statement,
        params: &Params,
    ) -> Result<QueryResult, DbError> {
        self.host().name_step(step);
        statement.run(&mut self.own(), params).await
    }

    /// Like [`exec`](Self::exec), for a statement without arguments, such as `ROLLBACK`.
    pub(super) async fn control(&mut self, step: &str, sql: &str) -> Result<QueryResult, DbError> {
        self.host().name_step(step);
        self.own().execute(sql, &[]).await
    }

    /// Begins a transaction at `isolation`, or at the session's default level.
    pub(super) async fn begin(&mut self, isolation: Option<Isolation>) -> Result<(), DbError> {
        self.host().name_step("begin");
        let begin = Begin::new(self.dialect(), isolation);
        begin.send(&mut self.own()).await
    }

    /// Marks the connection to be closed instead of reused, even if it is put back.
    pub(super) fn close_when_dropped(&mut self) {
        self.tainted = true;
    }

    /// Records that the server has confirmed the release of every advisory lock of the connection.
    pub(super) fn record_unlocked(&mut self) {
        if let Some(host_pool) = &self.pool.host_pool
            && let Some(session) = &mut self.session
        {
            (host_pool.record_unlocked)(session);
        }
    }

    /// Returns the connection to the pool. It must have no open transaction, locks or statements in
    /// flight. It is closed instead if one of the library's statements has shown it to be unusable.
    pub fn put_back(mut self) {
        if let Some(session) = self.session.take()
            && !self.tainted
        {
            match &self.pool.host_pool {
                // The underlying pool pings a connection when it returns and when it leaves. A caller
                // that needs a connection again before the task has run saves both round trips.
                Some(host_pool) if (host_pool.is_reusable)(&self.pool.host, &session) => {
                    self.pool.idle.with(|idle| idle.push(session));
                    let pool = Arc::clone(&self.pool);
                    let recycle = host_pool.recycle;
                    self.pool.host.spawn(async move {
                        if let Some(session) = pool.idle.with(Vec::pop) {
                            recycle(session);
                        }
                    });
                }
                Some(host_pool) => (host_pool.recycle)(session),
                None => self.pool.idle.with(|idle| idle.push(session)),
            }
        }
    }
}

impl<H: Host> Drop for Pooled<H> {
    fn drop(&mut self) {
        // Close before releasing the permit, so that no more than `max` connections are ever open.
        self.session = None;
        self.pool.permits.restore();
        if self.is_for_handler {
            self.pool.handler_permits.restore();
        }
    }
}

/// A pooled connection while the library sends its own statements on it. Every wait for a reply is
/// limited, and an error that [spoils the connection](spoils_connection) keeps it from being reused.
pub(super) struct OwnSession<'a, H: Host>(&'a mut Pooled<H>);

impl<H: Host> OwnSession<'_, H> {
    fn limited(&mut self) -> &mut H::Session {
        let limit = self.0.reply_limit;
        self.0.limit_next_request(limit);
        self.0
    }

    fn record(&mut self, error: Option<&DbError>) {
        let dialect = self.dialect();
        self.0.tainted |= error.is_some_and(|error| spoils_connection(dialect, error));
    }
}

impl<H: Host> Session for OwnSession<'_, H> {
    fn dialect(&self) -> Dialect {
        self.0.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let result = self.limited().execute(sql, args).await;
        self.record(result.as_ref().err());
        result
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let result = self.limited().batch_execute(sql).await;
        self.record(batch_error(&result));
        result
    }

    /// Does nothing, because the connection is borrowed.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

impl<H: Host> Deref for Pooled<H> {
    type Target = H::Session;

    fn deref(&self) -> &H::Session {
        self.session
            .as_ref()
            .expect("the session is present until put_back")
    }
}

impl<H: Host> DerefMut for Pooled<H> {
    fn deref_mut(&mut self) -> &mut H::Session {
        self.session
            .as_mut()
            .expect("the session is present until put_back")
    }
}

impl<H: Host> std::fmt::Debug for Pooled<H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Pooled")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Call, FakeHost};

    /// Returns the number of connections that were opened for two uses, and that are open afterward.
    fn use_twice(
        is_reusable: fn(&FakeHost, &<FakeHost as Host>::Session) -> bool,
        pause: Option<Duration>,
    ) -> (usize, usize) {
        let host = FakeHost::new(0, |_: &Call| Ok(QueryResult::default()));
        let host_pool = HostPool {
            is_reusable,
            ..FakeHost::host_pool()
        };
        let pool = Pool::with_host_pool(host.clone(), 2, Some(host_pool));
        host.run(async {
            pool.acquire().await.unwrap().put_back();
            if let Some(pause) = pause {
                host.sleep(pause).await;
            }
            pool.acquire().await.unwrap().put_back();
            host.sleep(Duration::from_secs(1)).await;
        });
        (host.take_log().len(), host.open_sessions())
    }

    #[test]
    fn only_a_connection_that_is_needed_again_at_once_bypasses_the_underlying_pool() {
        assert_eq!(use_twice(|_, _| true, None), (1, 0));
        assert_eq!(
            use_twice(|_, _| true, Some(Duration::from_micros(1))),
            (2, 0)
        );
        assert_eq!(use_twice(|_, _| false, None), (2, 0));
    }
}
