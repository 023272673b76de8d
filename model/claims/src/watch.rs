//! Keeps track of whether the server still has a transaction in which other code runs statements.
//!
//! PostgreSQL keeps a failed transaction open, and rejects its statements. The other databases undo
//! either the failed statement or the whole transaction, depending on the error and on the server's
//! settings. After the latter, each further statement would commit on its own. So after any
//! statement that has not been seen to succeed, a [`Watch`] asks the server before it sends another.

use rowlock_codec::command::leading_tokens;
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

    /// Executes a statement, unless it would end the transaction or run outside of it.
    pub(crate) async fn execute(
        &mut self,
        session: &mut impl Session,
        sql: &str,
        args: &[Value],
    ) -> Result<QueryResult, DbError> {
        self.admit(session, sql).await?;
        let result = session.execute(sql, args).await;
        *self = Watch::after(session.dialect(), sql, result.as_ref().err());
        result
    }

    /// Like [`execute`](Self::execute), for several statements.
    pub(crate) async fn batch_execute(
        &mut self,
        session: &mut impl Session,
        sql: &str,
    ) -> Result<BatchResult, DbError> {
        self.admit(session, sql).await?;
        let result = session.batch_execute(sql).await;
        let error = result
            .as_ref()
            .map_or_else(Some, |batch| batch.error.as_ref());
        *self = Watch::after(session.dialect(), sql, error);
        result
    }

    async fn admit(&mut self, session: &mut impl Session, sql: &str) -> Result<(), DbError> {
        reject_transaction_control(sql, session.dialect())?;
        self.confirm(session).await?;
        // The statement runs even if its future is dropped, and nobody then sees its error.
        *self = Watch::InDoubt(None);
        Ok(())
    }

    /// Returns what is known after the statement `sql` has succeeded, or has failed with `error`.
    fn after(dialect: Dialect, sql: &str, error: Option<&DbError>) -> Watch {
        let Some(error) = error else {
            // A stored procedure can catch a deadlock, and then return normally.
            let is_call = leading_tokens(sql, dialect, 1) == ["CALL"];
            return if is_call {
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

/// Returns the error for a transaction that has ended for an unknown reason.
pub(crate) fn rolled_back() -> DbError {
    let message = "the transaction is no longer open, because one of its statements failed or was \
                   canceled";
    DbError::new(ErrorClass::TransactionAborted, "25P02", message)
}
