//! Errors from claiming a job or storing its outcome (settling it), and how a caller should recover
//! from them.

use std::sync::Arc;

use rowlock_model::{DbError, Dialect, ErrorClass};

use super::table::DeclarationError;
use super::version::Version;

/// The code of the error with which a host reports that its pool was closed. It is the standard's
/// SQLSTATE for a connection that does not exist, with a class other than `ConnectionLost`.
pub(crate) const POOL_CLOSED: (ErrorClass, &str) = (ErrorClass::Other, "08003");

/// The operation that was in progress when the connection was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// Claiming rows.
    Claim,
    /// Writing the outcome of a job, such as its acknowledgment or its release for a retry.
    Settle,
    /// Committing the transaction that wrote the outcome of a job.
    Commit,
}

/// An error from claiming a job, or from settling it, that is, storing an outcome such as an
/// acknowledgment or a retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClaimError {
    /// No connection could be opened, or the pool was closed. The operation had no effect.
    #[error("could not connect: {0}")]
    Connect(DbError),
    /// The database returned an error, and the operation had no effect. With the row-lock strategy
    /// the transaction is rolled back and its rows are free again; with the lease strategy the row
    /// stays leased.
    #[error(transparent)]
    Database(DbError),
    /// This worker no longer holds the job's lease, because another worker has taken the job over
    /// or the lease was released. The handler's work may be repeated. Do not try to acknowledge or
    /// retry the job again. This is also the error for settling a leased job a second time.
    #[error(
        "this worker no longer holds the job's lease, so another worker may process the job; stop \
         working on it"
    )]
    LeaseLost,
    /// Row-lock and advisory strategies: the statement that stores the job's outcome found no row.
    /// Either the lock was not held, or another session deleted the row without taking the lock. A
    /// row-lock batch also returns this for an index that is out of range or already settled.
    #[error(
        "cannot store the job's outcome, because its row no longer exists, or because the job is \
         already finished or is not in the batch"
    )]
    RowGone,
    /// An earlier statement of the job's transaction had failed, so the transaction was rolled back
    /// instead of committed. Nothing was stored, and the jobs will be delivered again.
    #[error(
        "the transaction was rolled back because one of its statements had failed; its jobs will \
         be delivered again"
    )]
    RolledBack,
    /// The connection was lost with a statement in flight, so the operation may or may not have
    /// taken effect. If it did not, the rows will be redelivered; none is lost.
    #[error(
        "the connection was lost, so the operation may or may not have taken effect; any \
         unfinished jobs will be delivered again: {error}"
    )]
    Ambiguous {
        /// The operation that was in progress.
        phase: Phase,
        /// The connection error.
        error: DbError,
    },
    /// The server version is too old for the claim strategy; see [`super::check_server`].
    #[error(
        "{product} {found} is too old for the {strategy} strategy: {floor} or newer is required"
    )]
    ServerTooOld {
        /// The database product.
        product: Dialect,
        /// The version that the server reports.
        found: Version,
        /// The minimum supported version.
        floor: Version,
        /// The name of the requested claim strategy.
        strategy: &'static str,
    },
    /// The queue is closed. With the advisory strategy, this is also the error for settling a job a
    /// second time.
    #[error("the queue is closed, or this job has already been acknowledged or released")]
    Closed,
    /// The table declaration is invalid or does not support the requested operation.
    #[error(transparent)]
    Declaration(#[from] DeclarationError),
    /// The database returned data that the queue cannot use, typically because the table does not
    /// match its declaration. Holds a description of the problem.
    #[error("the queue got an unexpected result from the database: {0}")]
    InvalidData(Arc<str>),
}

/// How the caller should proceed after a failed operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Recovery {
    /// Retry the same operation after a pause.
    TryAgain,
    /// Stop working on the job. It has been or will be delivered to a worker again, so its handler
    /// may run twice.
    Redelivered,
    /// Stop working on the job. It is unknown whether its outcome was stored, so it may or may not
    /// be delivered to a worker again.
    MaybeRedelivered,
    /// Retrying will not help: the program or the table must be fixed, or the queue is closed.
    GiveUp,
}

impl ClaimError {
    /// Returns how the caller should proceed after this error.
    pub fn recovery(&self) -> Recovery {
        match self {
            ClaimError::Connect(error) if (error.class, &*error.code) == POOL_CLOSED => {
                Recovery::GiveUp
            }
            ClaimError::Database(error) if is_mistake(error) => Recovery::GiveUp,
            ClaimError::Connect(_) | ClaimError::Database(_) => Recovery::TryAgain,
            ClaimError::LeaseLost | ClaimError::RowGone | ClaimError::RolledBack => {
                Recovery::Redelivered
            }
            ClaimError::Ambiguous {
                phase: Phase::Claim,
                ..
            } => Recovery::TryAgain,
            ClaimError::Ambiguous { .. } => Recovery::MaybeRedelivered,
            ClaimError::Closed
            | ClaimError::Declaration(_)
            | ClaimError::InvalidData(_)
            | ClaimError::ServerTooOld { .. } => Recovery::GiveUp,
        }
    }

    /// Returns whether a handler's work can be the reason that its acknowledgment or its commit has
    /// failed with this error. It is not if the library's own statement is invalid, and the attempt
    /// must not be called a failure if it may have committed.
    pub(super) fn fails_attempt(&self) -> bool {
        match self {
            ClaimError::Ambiguous { .. } => false,
            ClaimError::Database(error) => !error.is_invalid_sql(),
            _ => true,
        }
    }

    /// Returns whether the connection was lost.
    pub(super) fn is_connection_lost(&self) -> bool {
        match self {
            ClaimError::Ambiguous { .. } => true,
            ClaimError::Database(error) => error.class == ErrorClass::ConnectionLost,
            _ => false,
        }
    }

    /// Returns the error for a statement that should have stored the outcome of one locked job, but
    /// affected `rows` rows. Zero means that the row is gone, and more mean that its id is not
    /// unique.
    pub(super) fn unexpected_row_count(rows: u64) -> ClaimError {
        match rows {
            0 => ClaimError::RowGone,
            rows => ClaimError::InvalidData(
                format!(
                    "storing the outcome of a job affected {rows} rows, more than expected; make \
                     the id column unique"
                )
                .into(),
            ),
        }
    }

    /// Wraps a database error that occurred in the given phase. A lost connection makes the outcome
    /// ambiguous.
    pub(super) fn from_db_error(phase: Phase, error: DbError) -> ClaimError {
        match error.class {
            ErrorClass::ConnectionLost => ClaimError::Ambiguous { phase, error },
            _ => ClaimError::before_commit(error),
        }
    }

    /// Wraps the error of a statement in an open transaction. That is never ambiguous, because nothing
    /// is stored before the commit, and a lost connection rolls back.
    pub(super) fn before_commit(error: DbError) -> ClaimError {
        match error.class {
            ErrorClass::TransactionAborted => ClaimError::RolledBack,
            _ => ClaimError::Database(error),
        }
    }

    /// Wraps the error that has ended a transaction before its commit.
    pub(super) fn from_lost_transaction(cause: DbError) -> ClaimError {
        match cause.class {
            ErrorClass::ConnectionLost => ClaimError::Database(cause),
            _ => ClaimError::RolledBack,
        }
    }
}

/// Returns whether the server rejects a statement for what it says, such as an unknown column or a
/// value that violates a constraint. Every other error comes from the state of the server or of the
/// connection, such as a full disk or a switchover, and can pass.
fn is_mistake(error: &DbError) -> bool {
    error.is_invalid_sql() || error.is_about_rows() || error.class == ErrorClass::Unsupported
}

/// Returns whether a connection must be closed after `error`, because its next user could get the
/// same error where a new connection would not. For example, the connection may lead to a former
/// primary, or have a prepared statement that a migration has outdated.
pub(crate) fn spoils_connection(dialect: Dialect, error: &DbError) -> bool {
    // SQLite uses its generic code also for statements that do not fit the transaction's state.
    if dialect == Dialect::Sqlite && &*error.code == "1" {
        return false;
    }
    let concerns_one_transaction = matches!(
        error.class,
        ErrorClass::Serialization
            | ErrorClass::Deadlock
            | ErrorClass::Contention
            | ErrorClass::Cancelled
            | ErrorClass::TransactionAborted
    );
    !concerns_one_transaction && !is_mistake(error)
}
