//! Sessions on a pooled connection and on a borrowed transaction.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rowlock_model::{
    BatchResult, DbError, Dialect, QueryResult, Session, TransactionStatus, Value,
};
use sqlx::Transaction;
use sqlx::pool::PoolConnection;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::Instrument;

use super::driver::{self, Driver, convert_error};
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
    /// The connection is with the Tokio task that runs the latest request. The task hands it back
    /// as its result.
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

/// A [`Session`] on a connection from a sqlx pool.
///
/// Each request runs in a Tokio task, so dropping its future neither cancels the statement nor
/// interrupts the driver. Dropping the session closes the connection. To return it to the pool, call
/// [`release`](Self::release).
#[derive(Debug)]
pub struct SqlxSession<DB: Driver> {
    dialect: Dialect,
    owner: Owner<DB>,
}

impl<DB: Driver> SqlxSession<DB> {
    pub(super) fn new(connection: PoolConnection<DB>, dialect: Dialect) -> Self {
        let owner = Owner::Session(Checkout {
            connection: Some(connection),
            state: SessionState::new(dialect, TransactionStatus::Idle),
        });
        SqlxSession { dialect, owner }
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
        tokio::spawn(async move {
            let (connection, state) = checkout.parts();
            let unlocked = driver::execute::<DB>(connection, state, unlock, &[]).await;
            if unlocked.is_ok() {
                checkout.return_to_pool();
            }
        });
    }

    /// Calls `run` with the connection in a new Tokio task, after all earlier requests have
    /// finished, and waits for its result. The task starts when this future is first polled, and
    /// continues even if this future is dropped.
    async fn request<T: Send + 'static>(
        &mut self,
        run: impl FnOnce(&mut Checkout<DB>) -> BoxFuture<'_, Result<T, DbError>> + Send + 'static,
    ) -> Result<T, DbError> {
        let mut previous = self.owner.take();
        let (sender, receiver) = oneshot::channel();
        let task = async move {
            let mut checkout = previous.take_when_idle().await?;
            // The caller may have stopped waiting.
            let _ = sender.send(run(&mut checkout).await);
            Some(checkout)
        };
        self.owner = Owner::Task(RequestTask(tokio::spawn(task.in_current_span())));
        if let Some(checkout) = self.owner.take_when_idle().await {
            self.owner = Owner::Session(checkout);
        }
        receiver.await.unwrap_or_else(|_| Err(closed()))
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
        let sql = sql.to_owned();
        let args = args.to_vec();
        self.request(move |checkout| {
            let (connection, state) = checkout.parts();
            async move { driver::execute::<DB>(connection, state, &sql, &args).await }.boxed()
        })
        .await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let sql = sql.to_owned();
        self.request(move |checkout| {
            let (connection, state) = checkout.parts();
            async move { driver::run::<DB>(connection, state, &sql, None).await }.boxed()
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
        driver::execute::<DB>(self.connection, &mut self.state, sql, args).await
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        reject_transaction_control(sql, self.dialect())?;
        driver::run::<DB>(self.connection, &mut self.state, sql, None).await
    }

    /// Does nothing, because the connection is borrowed.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}
