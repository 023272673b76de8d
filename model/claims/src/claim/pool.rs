//! A minimal connection pool.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use rowlock_model::{DbError, Host};

use crate::sync::{Lock, Permit, Semaphore};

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
}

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
                host,
                permits: Semaphore::new(max.max(1)),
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
}

impl<H: Host> Pooled<H> {
    /// Returns the host that opened the connection.
    pub fn host(&self) -> &H {
        &self.pool.host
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
    /// flight.
    pub fn put_back(mut self) {
        if let Some(session) = self.session.take()
            && !self.tainted
        {
            match &self.pool.host_pool {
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
