//! A transaction that rolls back unless it is committed.

use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use rowlock_codec::command::{controls_transaction, is_rollback_to_savepoint, leading_tokens};
use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Isolation, QueryResult, Session, Value, sql_text,
};

use crate::REPLY_LIMIT;
use crate::retry::Begin;

/// An open transaction on any [`Session`]. It is a `Session` itself, and rolls back if it is dropped
/// without [`commit`](Self::commit): on an early return, a panic or a cancellation.
///
/// On every database, one failed statement fails the whole transaction, as it does on PostgreSQL.
/// After a statement has failed or its future has been dropped, nothing can be committed, and only
/// `ROLLBACK TO` a savepoint is accepted. Without this rule, MySQL would autocommit the statements
/// that follow a deadlock, because it has already rolled the transaction back.
///
/// Transactions do not nest, so statements that begin or end one are rejected. On MySQL and
/// MariaDB, statements that commit implicitly are rejected too, such as DDL, `TRUNCATE` and
/// `LOCK TABLES`.
///
/// ```
/// use rowlock_claims::query::query;
/// use rowlock_claims::transaction::Transaction;
/// use rowlock_claims::{DbError, Session};
///
/// async fn transfer(session: &mut impl Session, amount: i64) -> Result<(), DbError> {
///     let mut tx = Transaction::begin(session).await?;
///     let change = "UPDATE account SET balance = balance + $1 WHERE id = $2";
///     query(change).bind(-amount).bind(1).execute(&mut tx).await?;
///     query(change).bind(amount).bind(2).execute(&mut tx).await?;
///     tx.commit().await
/// }
/// ```
#[derive(Debug)]
#[must_use = "the transaction is rolled back when it is dropped"]
pub struct Transaction<'s, S: Session> {
    session: &'s mut S,
    is_open: bool,
    /// Whether the last statement failed, or was sent but its result never arrived because its
    /// future was dropped. While this is set, the transaction cannot commit.
    has_failed: bool,
    /// How long the caller's next statement may wait for its reply.
    limit: Option<Duration>,
}

impl<'s, S: Session> Transaction<'s, S> {
    /// Begins a transaction at the session's default isolation level. The session must not be in a
    /// transaction. On SQLite, this takes the write lock (`BEGIN IMMEDIATE`).
    ///
    /// # Errors
    /// Returns the error from the database.
    pub async fn begin(session: &'s mut S) -> Result<Self, DbError> {
        Self::start(session, None).await
    }

    /// Like [`begin`](Self::begin), at the given isolation level. SQLite is always serializable.
    ///
    /// # Errors
    /// Returns the error from the database.
    pub async fn begin_with(session: &'s mut S, isolation: Isolation) -> Result<Self, DbError> {
        Self::start(session, Some(isolation)).await
    }

    async fn start(session: &'s mut S, isolation: Option<Isolation>) -> Result<Self, DbError> {
        let begin = Begin::new(session.dialect(), isolation);
        // Create the `Transaction` before sending `BEGIN`. If this future is dropped, `BEGIN` still
        // takes effect, and dropping the `Transaction` then rolls it back.
        let transaction = Transaction {
            session,
            is_open: true,
            has_failed: false,
            limit: None,
        };
        begin.send(transaction.session).await?;
        Ok(transaction)
    }

    /// Commits the transaction.
    ///
    /// # Errors
    /// After an error of class [`ErrorClass::ConnectionLost`], the outcome is unknown. After any
    /// other, the transaction is rolled back. The class is [`ErrorClass::TransactionAborted`] if an
    /// earlier statement failed.
    pub async fn commit(mut self) -> Result<(), DbError> {
        if self.has_failed {
            return Err(aborted());
        }
        let result = end(self.session, "COMMIT").await?;
        self.is_open = false;
        match &*result.tag {
            "ROLLBACK" => Err(aborted()),
            _ => Ok(()),
        }
    }

    /// Rolls back and waits for the server's result. Dropping the transaction also rolls back, but
    /// does not wait.
    ///
    /// # Errors
    /// Returns the error from the database. Nothing is committed in any case.
    pub async fn rollback(mut self) -> Result<(), DbError> {
        self.is_open = false;
        end(self.session, "ROLLBACK").await.map(drop)
    }

    /// Checks that `sql` may be sent. It must not begin or end a transaction, and after a failed
    /// statement it must be a `ROLLBACK TO` a savepoint.
    ///
    /// The transaction is then marked as failed in advance, and the caller clears the mark when the
    /// statement succeeds. The mark therefore remains if the caller's future is dropped.
    fn admit(&mut self, sql: &str) -> Result<(), DbError> {
        let limit = self.limit.take();
        reject_transaction_control(sql, self.dialect())?;
        if self.has_failed && !is_rollback_to_savepoint(sql, self.dialect()) {
            return Err(aborted());
        }
        if let Some(limit) = limit {
            self.session.limit_next_request(limit);
        }
        self.has_failed = true;
        Ok(())
    }
}

/// Returns an error if `sql` would begin or end a transaction, including by an implicit commit on
/// MySQL or MariaDB. Code that runs inside a transaction must leave that to the code that began it.
pub(crate) fn reject_transaction_control(sql: &str, dialect: Dialect) -> Result<(), DbError> {
    if controls_transaction(sql, dialect) {
        let message = "this statement would begin or end a transaction inside an open one; call \
                       `commit` or `rollback` on the open transaction, or use a savepoint";
        return Err(DbError::new(ErrorClass::Invalid, "25000", message));
    }
    if matches!(dialect, Dialect::MySql | Dialect::MariaDb) {
        let mut statements = sql_text::statements_verbatim(sql, dialect).into_iter();
        if statements.any(|statement| commits_implicitly(statement, dialect)) {
            let message = "this statement would commit implicitly; run it outside the transaction";
            return Err(DbError::new(ErrorClass::Invalid, "25000", message));
        }
    }
    Ok(())
}

/// Returns whether a MySQL or MariaDB statement commits the open transaction as a side effect. See
/// "Statements That Cause an Implicit Commit" in the MySQL manual.
fn commits_implicitly(statement: &str, dialect: Dialect) -> bool {
    let words = leading_tokens(statement, dialect, 5);
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["CREATE" | "DROP", "TEMPORARY", "TABLE", ..]
        | ["CREATE", "OR", "REPLACE", "TEMPORARY", "TABLE"]
        | ["DROP", "PREPARE", ..]
        | [] => false,
        // `ANALYZE TABLE` commits. MariaDB also has `ANALYZE SELECT` and similar statements, which
        // only explain a query and do not commit.
        ["ANALYZE", next, ..] => {
            matches!(next, "TABLE" | "TABLES" | "LOCAL" | "NO_WRITE_TO_BINLOG")
        }
        [verb, ..] => {
            matches!(
                verb,
                "CREATE" | "ALTER" | "DROP" | "RENAME" | "TRUNCATE" | "LOCK"
            ) || matches!(
                verb,
                "GRANT" | "REVOKE" | "CHECK" | "OPTIMIZE" | "REPAIR" | "FLUSH"
            )
        }
    }
}

fn aborted() -> DbError {
    let message = "an earlier statement of the transaction failed or was canceled; roll back the \
                   transaction, or roll back to a savepoint";
    DbError::new(ErrorClass::TransactionAborted, "25P02", message)
}

impl<S: Session> Session for Transaction<'_, S> {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        self.admit(sql)?;
        let result = self.session.execute(sql, args).await?;
        self.has_failed = false;
        Ok(result)
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        self.admit(sql)?;
        let batch = self.session.batch_execute(sql).await?;
        self.has_failed = batch.error.is_some();
        Ok(batch)
    }

    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    /// Rolls back. The underlying session stays open.
    async fn close(self) -> Result<(), DbError> {
        self.rollback().await
    }
}

impl<S: Session> Drop for Transaction<'_, S> {
    fn drop(&mut self) {
        if self.is_open {
            queue_rollback(self.session);
        }
    }
}

/// Sends `COMMIT` or `ROLLBACK`, and waits for a limited time.
pub(crate) async fn end(session: &mut impl Session, sql: &str) -> Result<QueryResult, DbError> {
    session.limit_next_request(REPLY_LIMIT);
    session.execute(sql, &[]).await
}

/// Rolls back without waiting for the result, for a destructor, which cannot await.
pub(crate) fn queue_rollback(session: &mut impl Session) {
    // One poll is enough. A session queues a statement when its future is first polled, and runs it
    // even if the future is then dropped.
    let rollback = pin!(session.execute("ROLLBACK", &[]));
    let _ = rollback.poll(&mut Context::from_waker(Waker::noop()));
}

#[cfg(test)]
mod tests {
    use rowlock_model::Host;

    use super::*;
    use crate::fake::{Call, FakeHost};

    #[test]
    fn the_limit_of_a_rejected_statement_does_not_apply_to_the_next() {
        let host = FakeHost::new(0, |call: &Call| {
            assert!(call.sql != "SELECT 1" || call.limit.is_none(), "{call:?}");
            Ok(QueryResult::default())
        });
        host.run(async {
            let mut session = host.connect().await.unwrap();
            let mut tx = Transaction::begin(&mut session).await.unwrap();
            tx.limit_next_request(Duration::from_millis(1));
            tx.execute("COMMIT", &[]).await.unwrap_err();
            tx.execute("SELECT 1", &[]).await.unwrap();
        });
    }

    #[test]
    fn implicit_commits_are_rejected_on_mysql_and_mariadb() {
        let committing = [
            "create table t (a int)",
            "/* c */ ALTER TABLE t ADD b int",
            "DROP TABLE temporary",
            "SELECT 1; TRUNCATE t",
            "LOCK TABLES t WRITE",
            "ANALYZE TABLE t",
        ];
        let harmless = [
            "CREATE TEMPORARY TABLE t (a int)",
            "DROP TEMPORARY TABLE t",
            "SELECT '; DROP TABLE t' FROM t LOCK IN SHARE MODE",
        ];
        let admits = |sql, dialect| reject_transaction_control(sql, dialect).is_ok();
        for dialect in [Dialect::MySql, Dialect::MariaDb] {
            for sql in committing {
                assert!(!admits(sql, dialect), "{sql}");
                assert!(admits(sql, Dialect::Postgres), "{sql}");
            }
            for sql in harmless {
                assert!(admits(sql, dialect), "{sql}");
            }
        }
    }
}
