//! The code that runs a request on any sqlx driver.

use std::sync::Arc;

use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use rowlock_model::{
    BatchResult, Column, DbError, Dialect, ErrorClass, QueryResult, Row, TransactionStatus, Value,
    sql_text,
};
use sqlx::error::{BoxDynError, DatabaseError};
use sqlx::{Column as _, Database, Either, Row as _, TypeInfo, ValueRef};

use super::lend;
use super::script::Script;
use super::state::SessionState;
use crate::claim::POOL_CLOSED;

/// A sqlx database that the library supports: `Postgres`, `MySql` or `Sqlite`. This trait is sealed.
pub trait Driver: sealed::Driver {}

impl<DB: sealed::Driver> Driver for DB {}

pub(super) mod sealed {
    use super::*;

    /// The stream with which the server answers a request. For each statement, it yields the rows
    /// and then a summary with the number of affected rows.
    pub(in crate::sqlx) type Response<'c, DB> =
        BoxStream<'c, sqlx::Result<Either<<DB as Database>::QueryResult, <DB as Database>::Row>>>;

    pub trait Driver: Database {
        const DIALECT: Dialect;

        /// Sends a prepared statement, or plain text if `args` is `None`. Unless `is_named` is set,
        /// PostgreSQL does not keep the statement.
        fn send<'c>(
            connection: &'c mut Self::Connection,
            sql: &str,
            args: Option<&[Value]>,
            is_named: bool,
        ) -> Result<Response<'c, Self>, DbError>;

        /// Returns whether the connections of `pool` close the named statements that they prepare.
        fn closes_statements(_pool: &sqlx::Pool<Self>) -> bool {
            true
        }

        /// Like [`closes_statements`](Self::closes_statements), but may wrongly return false.
        fn is_known_to_close_statements(_connection: &Self::Connection) -> bool {
            true
        }

        /// Makes SQLite refuse or accept commits. The other databases have no such switch.
        fn forbid_commits(
            _connection: &mut Self::Connection,
            _forbids: bool,
        ) -> BoxFuture<'_, sqlx::Result<()>> {
            Box::pin(std::future::ready(Ok(())))
        }

        /// Implements [`Host::database_identity`](rowlock_model::Host::database_identity).
        fn database_identity(_pool: &sqlx::Pool<Self>) -> Option<Arc<str>> {
            None
        }

        fn rows_affected(summary: &Self::QueryResult) -> u64;

        /// Decodes a value that is not null.
        fn decode(value: Self::ValueRef<'_>) -> Result<Value, BoxDynError>;

        fn value(row: &Self::Row, index: usize) -> sqlx::Result<Self::ValueRef<'_>>;

        fn server_error(error: &dyn DatabaseError) -> DbError;
    }
}

/// Converts a driver error. Any failure that may have left the protocol in an unknown state counts
/// as a lost connection.
pub(super) fn convert_error<DB: Driver>(error: sqlx::Error) -> DbError {
    match error {
        sqlx::Error::Database(error) => DB::server_error(&*error),
        // Do not pass on sqlx's message, which may quote the URL with its password.
        sqlx::Error::Configuration(_) => DbError::new(
            ErrorClass::Other,
            "08001",
            "invalid connection options; check the database URL and the TLS settings of the pool",
        ),
        sqlx::Error::PoolClosed => DbError::new(POOL_CLOSED.0, POOL_CLOSED.1, "the pool is closed"),
        // The number of arguments is wrong. Do not report this as a lost connection, which callers
        // would retry in vain.
        sqlx::Error::Protocol(message) if message.contains("parameters were provided") => {
            DbError::new(ErrorClass::Invalid, "07001", message)
        }
        other => DbError::connection_lost(other.to_string()),
    }
}

/// Implements [`Session::execute`](rowlock_model::Session::execute).
pub(super) async fn execute<DB: Driver>(
    connection: &mut DB::Connection,
    state: &mut SessionState,
    script: &Script,
    args: &[Value],
) -> Result<QueryResult, DbError> {
    if script.commands.len() > 1 {
        let message = "cannot execute multiple statements; use `batch_execute`";
        return Err(DbError::new(ErrorClass::Invalid, "42601", message));
    }
    if state.is_lent
        && let Some(ended) = lend::end_transaction::<DB>(connection, state, script).await
    {
        return ended;
    }
    // Not every statement can be prepared, so one without arguments is sent as text. The exception
    // is a claim, which a worker repeats so often that planning it each time is a large cost.
    let is_named = state.names_statements();
    let is_claim = is_named && script.commands.iter().any(|command| command.is_claim);
    let args = (is_claim || !args.is_empty()).then_some(args);
    if is_named || args.is_none() || state.transaction != TransactionStatus::Idle {
        return single_result(run::<DB>(connection, state, script, args).await?);
    }
    // sqlx prepares and executes in two requests. Outside a transaction, a pooler could send them to
    // different server connections, where the unnamed statement is that of another client.
    let dialect = state.dialect;
    single_result(run::<DB>(connection, state, &Script::new("BEGIN", dialect), None).await?)?;
    let result = run::<DB>(connection, state, script, args)
        .await
        .and_then(single_result);
    let end = Script::new(if result.is_ok() { "COMMIT" } else { "ROLLBACK" }, dialect);
    let ended = run::<DB>(connection, state, &end, None)
        .await
        .and_then(single_result);
    result.and_then(|result| ended.map(|_| result))
}

/// Returns the result of a request that had one statement.
fn single_result(mut batch: BatchResult) -> Result<QueryResult, DbError> {
    match batch.error {
        Some(error) => Err(error),
        None => {
            let last = batch.replies.pop().unwrap_or_default();
            Ok(last.merge_preceding(batch.replies))
        }
    }
}

/// Sends one request, reads the whole response and updates `state`. An error from the server is
/// part of the result, unless it ends the session.
pub(super) async fn run<DB: Driver>(
    connection: &mut DB::Connection,
    state: &mut SessionState,
    script: &Script,
    args: Option<&[Value]>,
) -> Result<BatchResult, DbError> {
    if state.is_broken {
        return Err(DbError::connection_lost("the connection was lost"));
    }
    let statements = &script.commands;
    let mut response = DB::send(connection, &script.sql, args, state.names_statements())?;
    for statement in statements {
        state.record_sent(statement);
    }
    let mut batch = BatchResult::default();
    let mut rows = Vec::new();
    loop {
        match response.try_next().await {
            Ok(None) => break,
            Ok(Some(Either::Right(row))) => rows.push(row),
            Ok(Some(Either::Left(summary))) => {
                // A `CALL` has several results, so there can be more results than statements. The
                // extra ones are attributed to the last statement.
                let statement = statements.get(batch.replies.len()).or(statements.last());
                let mut tag =
                    statement.map_or_else(Arc::default, |command| Arc::clone(&command.tag));
                if statement.is_some_and(|command| state.record_success(command)) {
                    tag = "ROLLBACK".into();
                }
                // For a statement that does not write, SQLite repeats the row count of the most
                // recent write, so that count is ignored.
                let is_write = sql_text::Verb::of_tag(&tag).is_write();
                let has_count = is_write || state.dialect != Dialect::Sqlite;
                let columns = rows.first().map(columns::<DB>).unwrap_or_default();
                let decoded: Result<_, _> = rows.drain(..).map(|row| values::<DB>(&row)).collect();
                batch.replies.push(QueryResult {
                    columns,
                    // If a row cannot be decoded, keep reading the response, so that `state` is
                    // updated for every statement that the server has run.
                    rows: decoded.unwrap_or_else(|cause| {
                        let message = format!("cannot decode a row: {cause}");
                        batch.error = Some(DbError::new(ErrorClass::Invalid, "22000", message));
                        Arc::default()
                    }),
                    affected: if has_count {
                        DB::rows_affected(&summary)
                    } else {
                        0
                    },
                    tag,
                    notices: Arc::default(),
                });
            }
            Err(error) => {
                let error = record_failure::<DB>(state, error);
                if state.is_broken {
                    return Err(error);
                }
                batch.error = Some(error);
                break;
            }
        }
    }
    batch.status = state.transaction;
    Ok(batch)
}

/// Converts the error of a request, and updates `state`.
pub(super) fn record_failure<DB: Driver>(state: &mut SessionState, error: sqlx::Error) -> DbError {
    let from_server = matches!(error, sqlx::Error::Database(_));
    let error = convert_error::<DB>(error);
    state.record_error(&error);
    state.is_broken |= !from_server || error.class == ErrorClass::ConnectionLost;
    error
}

fn columns<DB: Driver>(row: &DB::Row) -> Arc<[Column]> {
    let column = |column: &DB::Column| Column {
        name: column.name().into(),
        type_name: column.type_info().name().to_lowercase().into(),
    };
    row.columns().iter().map(column).collect()
}

fn values<DB: Driver>(row: &DB::Row) -> Result<Row, BoxDynError> {
    let value = |index| match DB::value(row, index)? {
        value if value.is_null() => Ok(Value::Null),
        value => DB::decode(value),
    };
    (0..row.len()).map(value).collect()
}
