//! Sessions on a pooled connection and on a borrowed transaction.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rowlock_model::{
    BatchResult, DbError, Dialect, QueryResult, Session, TransactionStatus, Value,
};
use sqlx::Transaction;
use sqlx::pool::PoolConnection;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tracing::Instrument;

use super::driver::{self, Driver, convert_error};
use super::script::{Script, ScriptCache};
use super::state::SessionState;
use crate::transaction::reject_transaction_control;

/// A connection checked out of the sqlx pool, with its tracked state. Dropping this closes the
/// connection, unless it has been removed from `connection`, as `return_to_pool` does.
#[derive(Debug)]
struct Checkout<DB: Driver> {
    connection: Option<PoolConnection<DB>>,
    state: SessionState,
}

impl<DB: Driver> Checkout<DB> {
    fn parts(&mut self) -> (&mut DB::Connection, &mut SessionState) {
        let connection = self.connection.as_mut();
        let connection = connection.expect("the connection is present until it is given up");
        (connection, &mut self.state)
    }

    fn return_to_pool(mut self) {
        self.connection = None;
    }
}

impl<DB: Driver> Drop for Checkout<DB> {
    fn drop(&mut self) {
        if let Some(connection) = &mut self.connection {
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

/// The connection after a request and the request's result, or `None` if the session is closed.
type Completion<DB, T> = Option<(Checkout<DB>, T)>;

/// A request in progress. It runs in the task of its caller, which is cheaper than a task of its
/// own, and moves to a new task only if it is dropped before it has finished.
struct Request<'s, DB: Driver, T: 'static> {
    owner: &'s mut Owner<DB>,
    /// The rest of the work, which owns the connection.
    unfinished: Option<BoxFuture<'static, Completion<DB, T>>>,
}

impl<DB: Driver, T> Future for Request<'_, DB, T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        // Take the future, so that a panic in it closes the connection and does not spawn it.
        let mut future = self
            .unfinished
            .take()
            .expect("the request has not finished");
        let Poll::Ready(completion) = future.poll_unpin(context) else {
            self.unfinished = Some(future);
            return Poll::Pending;
        };
        Poll::Ready(completion.map(|(checkout, result)| {
            *self.owner = Owner::Session(checkout);
            result
        }))
    }
}

impl<DB: Driver, T> Drop for Request<'_, DB, T> {
    fn drop(&mut self) {
        if let Some(future) = self.unfinished.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let task = future.map(|completion| completion.map(|(checkout, _)| checkout));
            *self.owner = Owner::Task(RequestTask(runtime.spawn(task.in_current_span())));
        }
    }
}

/// A [`Session`] on a connection from a sqlx pool.
///
/// If the future of a request is dropped, a Tokio task finishes the request, so the statement is not
/// canceled and the driver is not interrupted. Dropping the session closes the connection. To return
/// it to the pool, call [`release`](Self::release).
#[derive(Debug)]
pub struct SqlxSession<DB: Driver> {
    dialect: Dialect,
    owner: Owner<DB>,
    scripts: ScriptCache,
}

impl<DB: Driver> SqlxSession<DB> {
    pub(super) fn new(
        connection: PoolConnection<DB>,
        dialect: Dialect,
        scripts: ScriptCache,
    ) -> Self {
        let owner = Owner::Session(Checkout {
            connection: Some(connection),
            state: SessionState::new(dialect, TransactionStatus::Idle),
        });
        SqlxSession {
            dialect,
            owner,
            scripts,
        }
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
        if !checkout.state.may_hold_locks {
            return checkout.return_to_pool();
        }
        let unlock = match self.dialect {
            Dialect::Postgres => "SELECT pg_advisory_unlock_all()",
            _ => "SELECT RELEASE_ALL_LOCKS()",
        };
        let unlock = self.scripts.get(unlock, self.dialect);
        tokio::spawn(async move {
            let (connection, state) = checkout.parts();
            let unlocked = driver::execute::<DB>(connection, state, &unlock, &[]).await;
            if unlocked.is_ok() {
                checkout.return_to_pool();
            }
        });
    }

    /// Calls `run` with the connection after all earlier requests have finished, and waits for its
    /// result. Once this future has been polled, the request continues even if the future is dropped.
    async fn request<T: Send + 'static>(
        &mut self,
        run: impl FnOnce(&mut Checkout<DB>) -> BoxFuture<'_, Result<T, DbError>> + Send + 'static,
    ) -> Result<T, DbError> {
        let mut previous = self.owner.take();
        let future = async move {
            let mut checkout = previous.take_when_idle().await?;
            let result = run(&mut checkout).await;
            Some((checkout, result))
        };
        let request = Request {
            owner: &mut self.owner,
            unfinished: Some(future.boxed()),
        };
        request.await.unwrap_or_else(|| Err(closed()))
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
        self.request(move |checkout| {
            let (connection, state) = checkout.parts();
            async move { driver::execute::<DB>(connection, state, &script, &args).await }.boxed()
        })
        .await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let script = self.scripts.get(sql, self.dialect);
        self.request(move |checkout| {
            let (connection, state) = checkout.parts();
            async move { driver::run::<DB>(connection, state, &script, None).await }.boxed()
        })
        .await
    }

    async fn close(mut self) -> Result<(), DbError> {
        let checkout = self.owner.take_when_idle().await;
        let connection = checkout
            .filter(|checkout| !checkout.state.is_broken)
            .and_then(|mut checkout| checkout.connection.take());
        match connection.ok_or_else(closed)?.close().await {
            // The server may hang up before the client has sent TLS's closing message.
            Ok(()) | Err(sqlx::Error::Io(_)) => Ok(()),
            Err(error) => Err(convert_error::<DB>(error)),
        }
    }
}

/// A [`Session`] that borrows a sqlx transaction, so that code written against the trait can take
/// part in it.
///
/// The transaction stays yours to commit or roll back, and statements that would begin or end one
/// are rejected. Dropping a future of this session is like dropping one of sqlx's own: the statement
/// may or may not run, so roll back afterward.
#[derive(Debug)]
pub struct TransactionSession<'t, DB: Driver> {
    connection: &'t mut DB::Connection,
    state: SessionState,
}

impl<'t, DB: Driver> TransactionSession<'t, DB> {
    /// Creates a session that runs its statements in `tx`. Pass the value of
    /// [`SqlxHost::dialect`](super::SqlxHost::dialect) as `dialect`.
    pub fn new(tx: &'t mut Transaction<'_, DB>, dialect: Dialect) -> Self {
        TransactionSession {
            connection: tx,
            state: SessionState::new(dialect, TransactionStatus::InTransaction),
        }
    }
}

impl<DB: Driver> Session for TransactionSession<'_, DB> {
    fn dialect(&self) -> Dialect {
        self.state.dialect
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        reject_transaction_control(sql, self.dialect())?;
        let script = Script::new(sql, self.dialect());
        driver::execute::<DB>(self.connection, &mut self.state, &script, args).await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        reject_transaction_control(sql, self.dialect())?;
        let script = Script::new(sql, self.dialect());
        driver::run::<DB>(self.connection, &mut self.state, &script, None).await
    }

    /// Does nothing, because the connection is borrowed.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}
