//! Keeps track of whether the server still has a transaction in which other code runs statements.
//!
//! PostgreSQL keeps a failed transaction open, and rejects its statements. The other databases undo
//! either the failed statement or the whole transaction, depending on the error and on the server's
//! settings. After the latter, each further statement would commit on its own. So after any
//! statement that has not been seen to succeed, a [`Watch`] asks the server before it sends another.

use std::time::Duration;

use rowlock_codec::command::leading_tokens;
use rowlock_model::sql_text::statements_verbatim;
use rowlock_model::{BatchResult, DbError, Dialect, ErrorClass, QueryResult, Session, Value};

use crate::REPLY_LIMIT;
use crate::transaction::reject_transaction_control;

/// What is known about one transaction.
#[derive(Clone, Debug, Default)]
pub(crate) enum Watch {
    /// The server has the transaction.
    #[default]
    Open,
    /// The server may have rolled the transaction back. Holds the last error, if one was seen.
    InDoubt(Option<DbError>),
    /// The transaction must not be continued, because of this error.
    Lost(DbError),
}

impl Watch {
    /// Returns the error that has ended the transaction, if that is known to have happened.
    pub(crate) fn cause_of_loss(&self) -> Option<&DbError> {
        match self {
            Watch::Lost(cause) => Some(cause),
            Watch::Open | Watch::InDoubt(_) => None,
        }
    }

    /// Makes sure that the server still has the transaction. This sends a request only in a doubt.
    ///
    /// # Errors
    /// Returns the error that has ended the transaction.
    pub(crate) async fn confirm(&mut self, session: &mut impl Session) -> Result<(), DbError> {
        if let Watch::InDoubt(cause) = self {
            // If this future is dropped, the transaction stays lost, because the question that it
            // has sent can change the answer to the next one.
            *self = Watch::Lost(cause.take().unwrap_or_else(rolled_back));
            match is_in_transaction(session).await {
                Ok(true) => *self = Watch::Open,
                Ok(false) => {}
                Err(error) => *self = Watch::Lost(error),
            }
        }
        self.cause_of_loss().cloned().map_or(Ok(()), Err)
    }

    /// Executes a statement, unless it would end the transaction or run outside of it. `limit` is for
    /// the reply to that statement, and not for a question that precedes it.
    pub(crate) async fn execute(
        &mut self,
        session: &mut impl Session,
        sql: &str,
        args: &[Value],
        limit: Option<Duration>,
    ) -> Result<QueryResult, DbError> {
        self.admit(session, sql, limit).await?;
        let result = session.execute(sql, args).await;
        *self = Watch::after(session.dialect(), sql, result.as_ref().err());
        result
    }

    /// Like [`execute`](Self::execute), for several statements.
    pub(crate) async fn batch_execute(
        &mut self,
        session: &mut impl Session,
        sql: &str,
        limit: Option<Duration>,
    ) -> Result<BatchResult, DbError> {
        self.admit(session, sql, limit).await?;
        let result = session.batch_execute(sql).await;
        let error = batch_error(&result);
        *self = Watch::after(session.dialect(), sql, error);
        result
    }

    async fn admit(
        &mut self,
        session: &mut impl Session,
        sql: &str,
        limit: Option<Duration>,
    ) -> Result<(), DbError> {
        reject_transaction_control(sql, session.dialect())?;
        self.confirm(session).await?;
        if let Some(limit) = limit {
            session.limit_next_request(limit);
        }
        // The statement runs even if its future is dropped, and nobody then sees its error.
        *self = Watch::InDoubt(None);
        Ok(())
    }

    /// Returns what is known after the request `sql` has succeeded, or has failed with `error`.
    fn after(dialect: Dialect, sql: &str, error: Option<&DbError>) -> Watch {
        let Some(error) = error else {
            // A stored procedure can catch a deadlock, and then return normally.
            let is_call = |statement: &&str| leading_tokens(statement, dialect, 1) == ["CALL"];
            return if statements_verbatim(sql, dialect).iter().any(is_call) {
                Watch::InDoubt(None)
            } else {
                Watch::Open
            };
        };
        match (dialect, error.class) {
            (_, ErrorClass::ConnectionLost)
            | (
                Dialect::MySql | Dialect::MariaDb,
                ErrorClass::Deadlock | ErrorClass::Serialization,
            ) => Watch::Lost(error.clone()),
            _ => Watch::InDoubt(Some(error.clone())),
        }
    }
}

/// Asks the server whether the transaction that was begun on `session` still exists.
async fn is_in_transaction(session: &mut impl Session) -> Result<bool, DbError> {
    match session.dialect() {
        Dialect::Postgres => Ok(true),
        // Outside a transaction, the savepoint is gone before it can be released.
        Dialect::MySql | Dialect::MariaDb => {
            let probe = "SAVEPOINT rowlock_probe; RELEASE SAVEPOINT rowlock_probe";
            session.limit_next_request(REPLY_LIMIT);
            Ok(session.batch_execute(probe).await?.error.is_none())
        }
        // SQLite refuses to begin a transaction inside another.
        Dialect::Sqlite => match session.execute("BEGIN", &[]).await {
            Ok(_) => session.execute("ROLLBACK", &[]).await.map(|_| false),
            Err(error) if error.class == ErrorClass::ConnectionLost => Err(error),
            Err(_) => Ok(true),
        },
    }
}

/// Returns the error that has stopped a batch, whether or not it has ended the session.
pub(crate) fn batch_error(result: &Result<BatchResult, DbError>) -> Option<&DbError> {
    result
        .as_ref()
        .map_or_else(Some, |batch| batch.error.as_ref())
}

/// Returns the error for a transaction that has ended for an unknown reason.
pub(crate) fn rolled_back() -> DbError {
    let message = "the transaction is no longer open, because one of its statements failed or was \
                   canceled";
    DbError::new(ErrorClass::TransactionAborted, "25P02", message)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use rowlock_model::Host;

    use super::*;
    use crate::fake::{Call, FakeHost, mysql_error};

    /// Returns a server on which the statement `UPDATE first` fails with `error`, if there is one,
    /// and which then still has the transaction if `survives` is true.
    fn server(dialect: Dialect, error: Option<DbError>, survives: bool) -> FakeHost {
        let host = FakeHost::new(0, move |call: &Call| match (call.sql.as_str(), &error) {
            ("UPDATE first", Some(error)) => Err(error.clone()),
            ("BEGIN", _) if survives => Err(DbError::sqlite(1, "cannot start a transaction")),
            (sql, _) if sql.contains("RELEASE") && !survives => Err(mysql_error(1305, "42000")),
            _ => Ok(QueryResult::default()),
        });
        host.set_dialect(dialect);
        host
    }

    /// Runs `first` and then a `DELETE`. Returns the result of the latter, and the first word of each
    /// request after `first`.
    fn run(host: &FakeHost, first: &str) -> (Result<(), DbError>, String) {
        let result = host.run(async {
            let mut session = host.connect().await.unwrap();
            let mut watch = Watch::Open;
            let _ = watch.batch_execute(&mut session, first, None).await;
            host.take_log();
            watch
                .execute(&mut session, "DELETE second", &[], None)
                .await
        });
        let log = host.take_log();
        let verbs = Vec::from_iter(log.iter().filter_map(|call| call.split(' ').nth(1)));
        (result.map(drop), verbs.join(" "))
    }

    #[test]
    fn after_an_error_a_statement_is_sent_only_if_the_transaction_has_survived() {
        let timeout = mysql_error(1205, "HY000");
        let full = DbError::sqlite(13, "database or disk is full");
        let deadlock = DbError::postgres("40P01", "deadlock detected");
        for (dialect, error, survives, requests) in [
            (Dialect::MySql, timeout.clone(), true, "SAVEPOINT DELETE"),
            (Dialect::MySql, timeout, false, "SAVEPOINT"),
            (Dialect::MySql, mysql_error(1213, "40001"), false, ""),
            (Dialect::MariaDb, mysql_error(1020, "HY000"), false, ""),
            (Dialect::Sqlite, full.clone(), true, "BEGIN DELETE"),
            (Dialect::Sqlite, full, false, "BEGIN ROLLBACK"),
            (Dialect::Postgres, deadlock, true, "DELETE"),
            (
                Dialect::Postgres,
                DbError::connection_lost("reset"),
                false,
                "",
            ),
        ] {
            let host = server(dialect, Some(error.clone()), survives);
            let result = if survives { Ok(()) } else { Err(error) };
            assert_eq!(
                run(&host, "UPDATE first"),
                (result, requests.into()),
                "{dialect}"
            );
        }
    }

    #[test]
    fn of_the_statements_that_succeed_only_a_call_raises_a_doubt() {
        let host = server(Dialect::MySql, None, false);
        assert_eq!(run(&host, "UPDATE first"), (Ok(()), "DELETE".into()));
        for call in ["call pay()", "UPDATE first; CALL pay()"] {
            assert_eq!(
                run(&host, call),
                (Err(rolled_back()), "SAVEPOINT".into()),
                "{call}"
            );
        }
    }

    #[test]
    fn a_statement_that_would_commit_is_not_sent() {
        let host = server(Dialect::MySql, None, true);
        host.run(async {
            let mut session = host.connect().await.unwrap();
            for sql in ["COMMIT", "TRUNCATE job"] {
                Watch::Open
                    .execute(&mut session, sql, &[], None)
                    .await
                    .unwrap_err();
            }
        });
        assert_eq!(host.take_log(), ["1 connect"]);
    }

    #[test]
    fn a_dropped_statement_raises_a_doubt_and_a_dropped_question_loses_the_transaction() {
        let host = server(Dialect::MySql, None, true);
        let mut session = host.run(host.connect()).unwrap();
        let mut context = Context::from_waker(Waker::noop());
        let mut watch = Watch::Open;
        assert!(
            pin!(watch.execute(&mut session, "UPDATE first", &[], None))
                .poll(&mut context)
                .is_pending()
        );
        assert!(matches!(watch, Watch::InDoubt(None)));
        assert!(
            pin!(watch.confirm(&mut session))
                .poll(&mut context)
                .is_pending()
        );
        assert_eq!(host.run(watch.confirm(&mut session)), Err(rolled_back()));
    }
}
