//! A retry loop for transactions.
//!
//! A transaction that fails because of a conflict is run again from its first statement. The loop
//! handles four things that such loops often get wrong:
//!
//! * State left in memory by an earlier attempt: [`TransactionBody::reset`] runs before every
//!   attempt.
//! * Errors that the transaction's body ignores. PostgreSQL rejects all later statements with
//!   25P02, which hides the cause, and turns `COMMIT` into `ROLLBACK`. MySQL and MariaDB let the
//!   body continue. After a deadlock, its statements run outside any transaction. After a lock wait
//!   timeout (1205), one statement is missing, so a commit would store partial work. The loop
//!   treats such an attempt as failed even if the body reports success. For a lock wait timeout,
//!   this requires [`RetryPolicy::retry_on_contention`].
//! * A connection lost during `COMMIT`: the outcome is unknown, so the transaction is not retried.
//! * A future that is dropped, for example by a timeout: the transaction is rolled back, so the
//!   session can be used again.

#[cfg(any(test, feature = "mutations"))]
mod mutation;

#[cfg(not(any(test, feature = "mutations")))]
use std::convert::Infallible as Mutation;
use std::future::Future;
use std::time::Duration;

use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Host, Isolation, QueryResult, Session, Value,
};
use tracing::{Instrument, debug_span, info, warn};

#[cfg(any(test, feature = "mutations"))]
pub use mutation::Mutation;

use crate::REPLY_LIMIT;
use crate::transaction::{end, queue_rollback};
use crate::watch::{Watch, batch_error};

/// The code that runs between a transaction's begin and its commit.
pub trait TransactionBody<S: Session>: Send {
    /// The value returned to the caller after the commit.
    type Output: Send;
    /// The application error with which the body can abort the transaction.
    type Error: Send;

    /// Clears any state left in memory by an earlier attempt. Called before every attempt,
    /// including the first.
    fn reset(&mut self);

    /// Runs the transaction's statements. Must not begin or end the transaction.
    fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> impl Future<Output = Result<Self::Output, BodyError<Self::Error>>> + Send;
}

/// The reason that a transaction body stopped early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyError<R> {
    /// A statement failed.
    Database(DbError),
    /// The body aborted with an application error. The transaction is rolled back and not retried.
    Application(R),
}

impl<R> From<DbError> for BodyError<R> {
    fn from(error: DbError) -> BodyError<R> {
        BodyError::Database(error)
    }
}

/// The reason that a transaction was not committed, or is not known to have been.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError<R> {
    /// The body aborted with an application error, and the transaction was rolled back.
    #[error("the transaction was aborted by the application")]
    Application(R),
    /// The database returned an error that is not a retryable conflict, and the transaction was
    /// rolled back.
    #[error(transparent)]
    Database(DbError),
    /// Every attempt failed with a retryable error, such as a serialization failure, a deadlock or
    /// a lost connection. Nothing was committed. Try again later.
    #[error("gave up after {attempts} attempts: {last}{}", conflict_detail(last))]
    Exhausted {
        /// The number of attempts made.
        attempts: u32,
        /// The error of the last attempt.
        last: DbError,
    },
    /// The connection was lost during the commit, which may or may not have taken effect.
    #[error(
        "the connection was lost during the commit, so check whether the transaction was \
         committed before you run it again: {0}"
    )]
    Ambiguous(DbError),
    /// A statement failed, the body ignored its error, and the commit rolled back.
    #[error(
        "the transaction was rolled back, because one of its statements failed and the error was \
         ignored: {0}"
    )]
    RolledBack(DbError),
}

/// Formats the DETAIL of a conflict error, which identifies the conflict. The DETAIL of other
/// errors is omitted because it can contain row values.
fn conflict_detail(error: &DbError) -> String {
    let conflict = matches!(
        error.class,
        ErrorClass::Serialization | ErrorClass::Deadlock
    );
    match &error.detail {
        Some(detail) if conflict => format!(" ({detail})"),
        _ => String::new(),
    }
}

/// How many times to retry a transaction, and how long to back off between attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The total number of attempts, at least one.
    pub attempts: u32,
    /// The maximum backoff before the second attempt. It doubles with each further attempt.
    pub initial_backoff: Duration,
    /// The upper limit on any backoff.
    pub max_backoff: Duration,
    /// Whether to retry when a lock is not available in time (`NOWAIT`, lock timeouts).
    pub retry_on_contention: bool,
    /// A deliberate bug to inject, for testing that the model checker finds it. This is always
    /// `None` unless the `mutations` feature is enabled.
    pub mutation: Option<Mutation>,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy {
            attempts: 10,
            initial_backoff: Duration::from_millis(40),
            max_backoff: Duration::from_secs(1),
            retry_on_contention: false,
            mutation: None,
        }
    }
}

impl RetryPolicy {
    /// Returns the default policy for a database. It always retries serialization failures and
    /// deadlocks (40001 and 40P01 on PostgreSQL; 1213, 1467, 3058 and 1020 on MySQL and MariaDB; 517 on
    /// SQLite). It also retries lock timeouts on the databases that report ordinary write
    /// contention that way.
    ///
    /// | | PostgreSQL | MySQL, MariaDB | SQLite |
    /// | --- | --- | --- | --- |
    /// | Retries if a lock is not available | no (55P03): the limit was set explicitly | yes (1205) | yes (5, 6) |
    ///
    /// Error 1205 rolls back only the statement, so the loop rolls back the transaction before
    /// retrying.
    pub fn for_dialect(dialect: Dialect) -> RetryPolicy {
        RetryPolicy {
            retry_on_contention: dialect != Dialect::Postgres,
            ..RetryPolicy::default()
        }
    }

    /// Returns whether an attempt that failed with an error of this class should be retried.
    pub fn should_retry(&self, class: ErrorClass) -> bool {
        match class {
            ErrorClass::Serialization | ErrorClass::Deadlock | ErrorClass::ConnectionLost => true,
            ErrorClass::Contention => self.retry_on_contention,
            _ => false,
        }
    }

    /// Returns the backoff after attempt number `attempt` (starting at 1) has failed. It grows
    /// exponentially, and `random` selects a point in the upper half of the range, so that
    /// conflicting transactions do not collide again.
    pub fn backoff(&self, attempt: u32, random: u64) -> Duration {
        let doublings = attempt.saturating_sub(1).min(20);
        let longest = self.initial_backoff.saturating_mul(1 << doublings);
        let longest = longest.min(self.max_backoff);
        let micros = u64::try_from(longest.as_micros()).unwrap_or(u64::MAX);
        let half = micros / 2;
        Duration::from_micros(half + random % (micros - half + 1))
    }
}

/// A session wrapper that records the errors of one transaction attempt.
#[derive(Debug)]
pub struct TrackedSession<'a, S> {
    session: &'a mut S,
    /// The last error of a statement, not counting PostgreSQL's 25P02 ("current transaction is
    /// aborted"), which only says that an earlier statement failed.
    cause: Option<DbError>,
    /// The first serialization failure, deadlock or lock timeout. The server has undone at least
    /// one statement, so the attempt is retried if the policy allows it, even if the body ignores
    /// the error. Always `None` on PostgreSQL, which itself aborts the transaction after a failed
    /// statement.
    fatal: Option<DbError>,
    watch: Watch,
    /// How long the body's next statement may wait for its reply.
    limit: Option<Duration>,
    mutation: Option<Mutation>,
}

impl<'a, S: Session> TrackedSession<'a, S> {
    fn new(session: &'a mut S, mutation: Option<Mutation>) -> TrackedSession<'a, S> {
        TrackedSession {
            session,
            cause: None,
            fatal: None,
            watch: Watch::Open,
            limit: None,
            mutation,
        }
    }

    fn record_error(&mut self, error: &DbError) {
        if error.class != ErrorClass::TransactionAborted {
            self.cause = Some(error.clone());
        }
        let lost = matches!(
            error.class,
            ErrorClass::Serialization | ErrorClass::Deadlock | ErrorClass::Contention
        );
        let ignore_error = mutated!(self.mutation, Mutation::ContinueAfterError);
        if ignore_error {
            self.watch = Watch::Open;
        } else if lost && self.dialect() != Dialect::Postgres {
            self.fatal.get_or_insert_with(|| error.clone());
        }
    }
}

impl<S: Session> Session for TrackedSession<'_, S> {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        let limit = self.limit.take();
        let result = self.watch.execute(self.session, sql, args, limit).await;
        if let Err(error) = &result {
            self.record_error(error);
        }
        result
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        let limit = self.limit.take();
        let result = self.watch.batch_execute(self.session, sql, limit).await;
        if let Some(error) = batch_error(&result) {
            self.record_error(error);
        }
        result
    }

    fn limit_next_request(&mut self, limit: Duration) {
        self.limit = Some(limit);
    }

    /// Does nothing, because the retry loop owns the session.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

/// The SQL that begins a transaction, sent in one round trip.
#[derive(Clone, Debug)]
pub(crate) struct Begin {
    sql: String,
    /// Whether `sql` contains more than one statement.
    is_script: bool,
}

impl Begin {
    /// Builds the SQL for `isolation`, or for the session's default level if that is `None`.
    pub(crate) fn new(dialect: Dialect, isolation: Option<Isolation>) -> Begin {
        let level = isolation.map(|level| level.name().to_uppercase());
        let mut is_script = false;
        let sql = match (dialect, level) {
            (Dialect::Postgres, None) => "BEGIN".to_owned(),
            (Dialect::Postgres, Some(level)) => format!("BEGIN ISOLATION LEVEL {level}"),
            (Dialect::MySql | Dialect::MariaDb, None) => "START TRANSACTION".to_owned(),
            (Dialect::MySql | Dialect::MariaDb, Some(level)) => {
                is_script = true;
                format!("SET TRANSACTION ISOLATION LEVEL {level}; START TRANSACTION")
            }
            // Take the write lock at the start. A deferred transaction that reads first and writes
            // later can fail without waiting (`SQLITE_BUSY_SNAPSHOT`).
            (Dialect::Sqlite, _) => "BEGIN IMMEDIATE".to_owned(),
        };
        Begin { sql, is_script }
    }

    /// Returns the statement or statements that begin the transaction.
    pub(crate) fn sql(&self) -> &str {
        &self.sql
    }

    /// Begins the transaction on `session`.
    pub(crate) async fn send<S: Session>(&self, session: &mut S) -> Result<(), DbError> {
        session.limit_next_request(REPLY_LIMIT);
        if !self.is_script {
            return session.execute(&self.sql, &[]).await.map(drop);
        }
        match session.batch_execute(&self.sql).await?.error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

/// How an attempt ended without a successful commit.
enum AttemptError<R> {
    Application(R),
    /// The error that failed the attempt. The transaction is not committed.
    Error(DbError),
    /// The body ignored a failed statement and reported success, but the server has rolled the
    /// transaction back. Holds the error of that statement.
    RolledBack(DbError),
    Ambiguous(DbError),
}

/// Runs `work` in a transaction on `session`, retrying according to `policy` until it commits. Uses
/// `isolation`, or the session's default level if that is `None`. A connection that is lost before
/// the commit is replaced with a new one.
///
/// # Errors
/// See [`TransactionError`]. No transaction is left open on the session, also if this future is
/// dropped.
pub async fn transaction<H: Host, W: TransactionBody<H::Session>>(
    host: &H,
    session: &mut H::Session,
    policy: &RetryPolicy,
    isolation: Option<Isolation>,
    work: &mut W,
) -> Result<W::Output, TransactionError<W::Error>> {
    let mut attempt = 1;
    loop {
        let span = debug_span!("transaction", attempt);
        let guard = RollbackOnDrop {
            session: &mut *session,
            is_armed: !mutated!(policy.mutation, Mutation::NoRollbackOnDrop),
        };
        let outcome = run_once(guard.session, policy, isolation, work);
        let outcome = outcome.instrument(span).await;
        guard.disarm();
        let (last, gives_up) = match outcome {
            Ok(output) => return Ok(output),
            Err(AttemptError::Application(app_error)) => {
                return Err(TransactionError::Application(app_error));
            }
            Err(AttemptError::Ambiguous(error)) => {
                warn!(attempt, "the outcome of a commit is unknown");
                return Err(TransactionError::Ambiguous(error));
            }
            Err(AttemptError::RolledBack(error)) => {
                if !policy.should_retry(error.class) {
                    return Err(TransactionError::RolledBack(error));
                }
                (error, false)
            }
            Err(AttemptError::Error(error)) => {
                let gives_up = !policy.should_retry(error.class);
                (error, gives_up)
            }
        };
        if gives_up {
            return Err(TransactionError::Database(last));
        }
        // The server's message is not recorded, because it can quote row values.
        let class = last.class;
        let code = &*last.code;
        if attempt >= policy.attempts {
            warn!(attempt, ?class, code, "giving up on the transaction");
            return Err(TransactionError::Exhausted {
                attempts: attempt,
                last,
            });
        }
        let backoff = policy.backoff(attempt, host.random());
        info!(attempt, ?class, code, ?backoff, "retrying the transaction");
        host.sleep(backoff).await;
        if last.class == ErrorClass::ConnectionLost {
            *session = host.connect().await.map_err(TransactionError::Database)?;
        }
        attempt += 1;
    }
}

/// Rolls back an attempt whose future is dropped, or whose body panics.
struct RollbackOnDrop<'s, S: Session> {
    session: &'s mut S,
    is_armed: bool,
}

impl<S: Session> RollbackOnDrop<'_, S> {
    fn disarm(mut self) {
        self.is_armed = false;
    }
}

impl<S: Session> Drop for RollbackOnDrop<'_, S> {
    fn drop(&mut self) {
        if self.is_armed {
            queue_rollback(self.session);
        }
    }
}

/// Runs one attempt, ending with a commit or a rollback.
async fn run_once<S: Session, W: TransactionBody<S>>(
    session: &mut S,
    policy: &RetryPolicy,
    isolation: Option<Isolation>,
    work: &mut W,
) -> Result<W::Output, AttemptError<W::Error>> {
    work.reset();
    let begun = Begin::new(session.dialect(), isolation).send(session).await;
    begun.map_err(AttemptError::Error)?;
    let mut tracked = TrackedSession::new(session, policy.mutation);
    let result = work.run(&mut tracked).await;
    let TrackedSession {
        cause,
        fatal: lost,
        mut watch,
        ..
    } = tracked;
    let failed = match (result, lost) {
        (Err(BodyError::Application(app_error)), _) => AttemptError::Application(app_error),
        (_, Some(lost)) if policy.should_retry(lost.class) => AttemptError::Error(lost),
        (Ok(output), _) => match watch.confirm(session).await {
            Ok(()) => return commit(session, policy, cause).await.map(|()| output),
            Err(error) if error.class == ErrorClass::ConnectionLost => AttemptError::Error(error),
            Err(error) => AttemptError::RolledBack(error),
        },
        (Err(BodyError::Database(error)), _) => AttemptError::Error(match error.class {
            ErrorClass::TransactionAborted => cause.unwrap_or(error),
            _ => error,
        }),
    };
    Err(roll_back(session, failed).await)
}

async fn commit<S: Session, R>(
    session: &mut S,
    policy: &RetryPolicy,
    cause: Option<DbError>,
) -> Result<(), AttemptError<R>> {
    let ignore_tag = mutated!(policy.mutation, Mutation::IgnoreCommitTag);
    match end(session, "COMMIT").await {
        Ok(result) if &*result.tag == "ROLLBACK" && !ignore_tag => {
            Err(AttemptError::RolledBack(cause.unwrap_or_else(|| {
                DbError::postgres("25P02", "the server answered COMMIT with ROLLBACK")
            })))
        }
        Ok(_) => Ok(()),
        Err(error) if error.class == ErrorClass::ConnectionLost => {
            Err(AttemptError::Ambiguous(error))
        }
        Err(error) => Err(roll_back(session, AttemptError::Error(error)).await),
    }
}

/// Rolls back after any error: some errors undo only the statement, and continuing after them would
/// commit partial work. Losing the connection here is equivalent to a rollback, because nothing was
/// committed.
async fn roll_back<S: Session, R>(session: &mut S, failed: AttemptError<R>) -> AttemptError<R> {
    let lost = |error: &DbError| error.class == ErrorClass::ConnectionLost;
    if matches!(&failed, AttemptError::Error(error) if lost(error)) {
        return failed;
    }
    match (end(session, "ROLLBACK").await, failed) {
        // The session is unusable. Report the connection error so that the loop replaces it.
        (Err(error), AttemptError::Error(_)) if lost(&error) => AttemptError::Error(error),
        (_, failed) => failed,
    }
}

#[cfg(test)]
mod tests;
