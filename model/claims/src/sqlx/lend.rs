//! Lends sqlx's own connection to a handler, inside a transaction that the library has begun.
//!
//! The library cannot see the statements that the handler then runs, so three things protect them:
//!
//! * A savepoint marks the transaction. It is gone if the transaction has ended since.
//! * sqlx is told of the transaction, so that the handler's `begin` makes a savepoint, and its
//!   `commit` does not commit the job. The transaction must then end through sqlx too.
//! * On MySQL and MariaDB, autocommit is off. The statements after a deadlock then begin a new
//!   transaction, which is rolled back, and do not commit one by one. SQLite refuses all commits.

use futures_util::TryStreamExt;
use rowlock_model::{DbError, Dialect, QueryResult};
use sqlx::{AssertSqlSafe, SqlSafeStr, SqlStr};
use sqlx_core::transaction::TransactionManager;

use super::SqlxHost;
use super::driver::{self, Driver, record_failure};
use super::script::Script;
use super::state::SessionState;
use crate::claim::{JobTransaction, SET_MARK};

impl<DB: Driver> JobTransaction<SqlxHost<DB>> {
    /// Returns sqlx's connection inside this transaction, such as a `&mut PgConnection`. Run your
    /// queries on it, but do not send `COMMIT` or `ROLLBACK`. Its `begin` makes a savepoint.
    ///
    /// # Errors
    /// Fails if the transaction cannot begin, or if the server has rolled it back.
    pub async fn connection(&mut self) -> Result<&mut DB::Connection, DbError> {
        let (session, needs_mark) = self.lend().await?;
        session.lend(needs_mark).await
    }
}

fn has_autocommit(dialect: Dialect) -> bool {
    matches!(dialect, Dialect::MySql | Dialect::MariaDb)
}

/// Marks the open transaction, and prepares the connection for being lent.
pub(super) async fn mark<DB: Driver>(
    connection: &mut DB::Connection,
    state: &mut SessionState,
) -> Result<(), DbError> {
    if state.is_lent {
        let mark = Script::new(SET_MARK, state.dialect);
        return driver::run::<DB>(connection, state, &mark, None)
            .await?
            .error
            .map_or(Ok(()), Err);
    }
    state.is_lent = true;
    let sql = if has_autocommit(state.dialect) {
        AssertSqlSafe(format!("SET autocommit = 0; {SET_MARK}")).into_sql_str()
    } else {
        SqlStr::from_static(SET_MARK)
    };
    let begun = async {
        DB::forbid_commits(connection, true).await?;
        DB::TransactionManager::begin(connection, Some(sql)).await
    };
    let begun = begun.await;
    // After a failure, sqlx and the server may disagree on whether a transaction is open.
    state.is_broken |= begun.is_err();
    begun.map_err(|error| record_failure::<DB>(state, error))
}

/// Ends the transaction of a connection that was lent. Returns `None` unless `script` is a plain
/// `COMMIT` or `ROLLBACK`.
pub(super) async fn end_transaction<DB: Driver>(
    connection: &mut DB::Connection,
    state: &mut SessionState,
    script: &Script,
) -> Option<Result<QueryResult, DbError>> {
    let command = script.commands.first()?;
    let commits = command.words == ["COMMIT"];
    if !commits && command.words != ["ROLLBACK"] {
        return None;
    }
    if let Err(error) = DB::forbid_commits(connection, false).await {
        return Some(Err(record_failure::<DB>(state, error)));
    }
    // The depth is greater than 1 if the handler has leaked a nested transaction.
    while DB::TransactionManager::get_transaction_depth(connection) > 0 {
        let ended = if commits {
            DB::TransactionManager::commit(connection).await
        } else {
            DB::TransactionManager::rollback(connection).await
        };
        if let Err(error) = ended {
            return Some(Err(record_failure::<DB>(state, error)));
        }
    }
    let was_rolled_back = state.record_success(command);
    state.is_lent = false;
    if has_autocommit(state.dialect) {
        let restored = DB::send(connection, "SET autocommit = 1", None, false);
        let is_restored = match restored {
            Ok(response) => response.try_collect::<Vec<_>>().await.is_ok(),
            Err(_) => false,
        };
        state.is_broken |= !is_restored;
    }
    Some(Ok(QueryResult::tag(if was_rolled_back {
        "ROLLBACK"
    } else {
        &command.tag
    })))
}
