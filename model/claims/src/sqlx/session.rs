//! The session on a connection of a sqlx pool.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rowlock_model::{
    BatchResult, DbError, Dialect, QueryResult, Session, TransactionStatus, Value,
};
use sqlx::Connection as _;
use sqlx::pool::PoolConnection;
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::Instrument;

use super::driver::{self, Driver, convert_error};
use super::script::{Script, ScriptCache};
use super::state::SessionState;
use super::timer::Timer;
use super::{SqlxHost, lend};
use crate::REPLY_LIMIT;
use crate::claim::SET_MARK;

/// For how long a connection may go from one use to the next without the checks of its pool.
const MAX_UNCHECKED: Duration = Duration::from_secs(1);

/// A connection that the sqlx pool has opened.
pub(super) enum Connection<DB: Driver> {
    Pooled(PoolConnection<DB>),
    /// A connection that does not belong to the pool, with any permit that limits their number.
    Detached(DB::Connection, Option<OwnedSemaphorePermit>),
}

impl<DB: Driver> std::fmt::Debug for Connection<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connection")
    }
}

/// A connection checked out of the sqlx pool, with its tracked state. Dropping this closes the
/// connection, unless it has been removed from `connection`, as `return_to_pool` does.
#[derive(Debug)]
struct Checkout<DB: Driver> {
    connection: Option<Connection<DB>>,
    state: SessionState,
    timer: Timer,
    /// When the connection was taken from the pool.
    since: Instant,
}

impl<DB: Driver> Checkout<DB> {
    fn parts(&mut self) -> (&mut DB::Connection, &mut SessionState) {
        let connection = self.connection.as_mut();
        let connection = match connection.expect("the connection is present until it is given up") {
            Connection::Pooled(connection) => &mut **connection,
            Connection::Detached(connection, _) => connection,
        };
        (connection, &mut self.state)
    }

    /// The pool first pings the connection, and would wait forever if the server has vanished.
    async fn return_to_pool(mut self) {
        if let Some(Connection::Pooled(mut connection)) = self.connection.take() {
            let returned = connection.return_to_pool();
            let _ = tokio::time::timeout(REPLY_LIMIT, returned).await;
        }
    }
}

impl<DB: Driver> Drop for Checkout<DB> {
    fn drop(&mut self) {
        if let Some(Connection::Pooled(connection)) = &mut self.connection {
            connection.close_on_drop();
        }
    }
}

/// The current owner of a session's connection.
#[derive(Debug)]
enum Owner<DB: Driver> {
    Session(Checkout<DB>),
    /// The connection is with the Tokio task that finishes a request whose future was dropped. The
    /// task hands it back as its result.
    Task(RequestTask<DB>),
    /// The connection is closed.
    Nobody,
}

/// A task that is aborted on drop, which closes its connection.
#[derive(Debug)]
struct RequestTask<DB: Driver>(JoinHandle<Option<Checkout<DB>>>);

impl<DB: Driver> Drop for RequestTask<DB> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<DB: Driver> Owner<DB> {
    fn take(&mut self) -> Owner<DB> {
        std::mem::replace(self, Owner::Nobody)
    }

    /// Waits until all requests have finished, and takes the connection. Returns `None` if it is
    /// closed. If this future is dropped while it waits, the running request keeps the connection.
    async fn take_when_idle(&mut self) -> Option<Checkout<DB>> {
        if let Owner::Task(task) = self {
            let checkout = (&mut task.0).await;
            *self = Owner::Nobody;
            return checkout.ok().flatten();
        }
        match self.take() {
            Owner::Session(checkout) => Some(checkout),
            _ => None,
        }
    }
}

/// The connection after a request, unless it is closed, and the request's result.
type Completion<DB, T> = (Option<Checkout<DB>>, T);

/// A request in progress. It runs in the task of its caller, which is cheaper than a task of its
/// own, and moves to a new task only if it is dropped before it has finished.
struct Request<'s, DB: Driver, T: 'static> {
    owner: &'s mut Owner<DB>,
    /// The rest of the work, which owns the connection.
    unfinished: Option<BoxFuture<'static, Completion<DB, T>>>,
}

impl<DB: Driver, T> Future for Request<'_, DB, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Take the future, so that a panic in it closes the connection and does not spawn it.
        let mut future = self
            .unfinished
            .take()
            .expect("the request has not finished");
        let Poll::Ready((checkout, result)) = future.poll_unpin(context) else {
            self.unfinished = Some(future);
            return Poll::Pending;
        };
        *self.owner = checkout.map_or(Owner::Nobody, Owner::Session);
        Poll::Ready(result)
    }
}

impl<DB: Driver, T> Drop for Request<'_, DB, T> {
    fn drop(&mut self) {
        if let Some(future) = self.unfinished.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let task = future.map(|(checkout, _)| checkout);
            *self.owner = Owner::Task(RequestTask(runtime.spawn(task.in_current_span())));
        }
    }
}

/// A [`Session`] on a connection from a sqlx pool.
///
/// If the future of a request is dropped, a Tokio task finishes the request, so the statement is not
/// canceled and the driver is not interrupted. Dropping the session closes the connection. To return
/// it to the pool, call [`release`](Self::release). A lost connection gives up its place in the pool at
/// once, without waiting for the session to be dropped.
#[derive(Debug)]
pub struct SqlxSession<DB: Driver> {
    dialect: Dialect,
    owner: Owner<DB>,
    scripts: ScriptCache,
    /// How long the next request may wait for its reply.
    limit: Option<Duration>,
}

impl<DB: Driver> SqlxSession<DB> {
    pub(super) fn new(connection: Connection<DB>, host: &SqlxHost<DB>) -> Self {
        let names_statements = Arc::clone(&host.names_statements);
        let owner = Owner::Session(Checkout {
            connection: Some(connection),
            state: SessionState::new(host.dialect, TransactionStatus::Idle, names_statements),
            timer: Timer::default(),
            since: Instant::now(),
        });
        SqlxSession {
            dialect: host.dialect,
            owner,
            scripts: host.scripts.clone(),
            limit: None,
        }
    }

    /// Returns sqlx's connection, after [marking](lend::mark) the open transaction if `needs_mark`.
    pub(super) async fn lend(&mut self, needs_mark: bool) -> Result<&mut DB::Connection, DbError> {
        if needs_mark {
            self.limit_next_request(REPLY_LIMIT);
            let script = self.scripts.get(SET_MARK, self.dialect);
            self.request(script, |connection, state, _| {
                lend::mark::<DB>(connection, state).boxed()
            })
            .await?;
        }
        let checkout = self.owner.take_when_idle().await;
        self.owner = checkout.map_or(Owner::Nobody, Owner::Session);
        match &mut self.owner {
            Owner::Session(checkout) => Ok(checkout.parts().0),
            _ => Err(closed()),
        }
    }

    /// Returns whether the connection can be used again without returning to the pool first.
    pub(super) fn is_reusable(&self) -> bool {
        matches!(&self.owner, Owner::Session(checkout)
            if checkout.state.is_clean()
                && !checkout.state.may_hold_locks
                && checkout.since.elapsed() < MAX_UNCHECKED)
    }

    /// Records that the session holds no advisory lock, so `release` need not unlock any.
    pub(super) fn record_unlocked(&mut self) {
        if let Owner::Session(checkout) = &mut self.owner {
            checkout.state.may_hold_locks = false;
        }
    }

    /// Returns the connection to the sqlx pool if it is clean, and closes it otherwise.
    ///
    /// It is closed if the result of its last statement was not awaited, a transaction is open, or
    /// it has run anything other than queries, writes and transaction control, such as `SET`,
    /// `set_config`, `LISTEN` or `CALL`. If a statement called an advisory lock function, all
    /// advisory locks are released first.
    ///
    /// This is decided from the SQL text. Drop the session instead if a stored function or a trigger
    /// may have changed its state.
    pub fn release(self) {
        let Owner::Session(mut checkout) = self.owner else {
            return;
        };
        if !checkout.state.is_clean() {
            return;
        }
        let unlock = match self.dialect {
            Dialect::Postgres => "SELECT pg_advisory_unlock_all()",
            _ => "SELECT RELEASE_ALL_LOCKS()",
        };
        let unlock = checkout
            .state
            .may_hold_locks
            .then(|| self.scripts.get(unlock, self.dialect));
        tokio::spawn(async move {
            if let Some(unlock) = unlock {
                let (connection, state) = checkout.parts();
                let unlocked = driver::execute::<DB>(connection, state, &unlock, &[]);
                let mut timer = Timer::default();
                if !matches!(
                    unlock.within(Some(REPLY_LIMIT), &mut timer, unlocked).await,
                    Ok(Ok(_))
                ) {
                    return;
                }
            }
            checkout.return_to_pool().await;
        });
    }

    /// Calls `run` to send `script` after all earlier requests have finished, and waits for its
    /// result. Once this future has been polled, the request continues even if the future is dropped.
    async fn request<T: Send + 'static, F>(
        &mut self,
        script: Arc<Script>,
        run: F,
    ) -> Result<T, DbError>
    where
        F: for<'c> FnOnce(
                &'c mut DB::Connection,
                &'c mut SessionState,
                &'c Script,
            ) -> BoxFuture<'c, Result<T, DbError>>
            + Send
            + 'static,
    {
        let mut previous = self.owner.take();
        let limit = self.limit.take();
        let future = async move {
            let script = &*script;
            let mut timer = match &mut previous {
                Owner::Session(checkout) => std::mem::take(&mut checkout.timer),
                Owner::Task(_) | Owner::Nobody => Timer::default(),
            };
            let exchange = async move {
                let Some(mut checkout) = previous.take_when_idle().await else {
                    return (None, Err(closed()));
                };
                let (connection, state) = checkout.parts();
                let result = run(connection, state, script).await;
                (
                    Some(checkout).filter(|checkout| !checkout.state.is_broken),
                    result,
                )
            };
            let completion = script.within(limit, &mut timer, exchange).await;
            let (mut checkout, result) = completion.unwrap_or_else(|timeout| (None, Err(timeout)));
            if let Some(checkout) = &mut checkout {
                checkout.timer = timer;
            }
            (checkout, result)
        };
        let request = Request {
            owner: &mut self.owner,
            unfinished: Some(future.boxed()),
        };
        request.await
    }
}

fn closed() -> DbError {
    DbError::connection_lost("the session is closed")
}

impl<DB: Driver> Session for SqlxSession<DB> {
    fn dialect(&self) -> Dialect {
        self.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let script = self.scripts.get(sql, self.dialect);
        let args = args.to_vec();
        self.request(script, move |connection, state, script| {
            async move { driver::execute::<DB>(connection, state, script, &args).await }.boxed()
        })
        .await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let script = self.scripts.get(sql, self.dialect);
        self.request(script, |connection, state, script| {
            driver::run::<DB>(connection, state, script, None).boxed()
        })
        .await
    }

    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    async fn close(mut self) -> Result<(), DbError> {
        let checkout = self.owner.take_when_idle().await;
        let connection = checkout.and_then(|mut checkout| checkout.connection.take());
        let closing = match connection.ok_or_else(closed)? {
            Connection::Pooled(connection) => connection.close().boxed(),
            Connection::Detached(connection, permit) => {
                connection.close().inspect(|_| drop(permit)).boxed()
            }
        };
        match tokio::time::timeout(REPLY_LIMIT, closing).await {
            // The server may hang up before the client has sent TLS's closing message.
            Ok(Ok(()) | Err(sqlx::Error::Io(_))) => Ok(()),
            Ok(Err(error)) => Err(convert_error::<DB>(error)),
            Err(_) => Err(closed()),
        }
    }
}
