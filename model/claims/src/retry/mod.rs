//! The retry loop around a transaction.
//!
//! A transaction that lost against another one is run again, all of it, from its first statement.
//! Three things go wrong in loops that are written by hand, and are taken care of here:
//!
//! * state that the first attempt left in memory: [`Work::reset`] runs before every attempt;
//! * an error that the work swallows. What PostgreSQL answers to everything after it (25P02) is not the
//!   reason, and a `COMMIT` answered by `ROLLBACK` is a failure. The others let the work go on: MySQL and
//!   MariaDB after a deadlock, in no transaction at all, and after a lock wait timeout (1205) with one
//!   statement less, half of which would be committed. Such an attempt has failed, whatever the work says;
//! * a connection lost at `COMMIT`: whether it took effect is not known, and so it is not repeated.

use std::future::Future;
use std::time::Duration;

use rowlock_model::{
    BatchResult, DbError, Dialect, ErrorClass, Host, Isolation, QueryResult, Session, Value,
};

/// What a transaction does between its begin and its commit.
pub trait TransactionBody<S: Session>: Send {
    /// What it gives to the caller, once committed.
    type Output: Send;
    /// Why it may refuse by itself.
    type Error: Send;

    /// Forgets what an earlier attempt left in memory. Runs before every attempt, the first
    /// included.
    fn reset(&mut self);

    /// Runs the statements. Must neither begin nor end the transaction.
    fn run(
        &mut self,
        session: &mut TrackedSession<'_, S>,
    ) -> impl Future<Output = Result<Self::Output, BodyError<Self::Error>>> + Send;
}

/// Why the work of a transaction stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyError<R> {
    /// A statement was refused.
    Database(DbError),
    /// The work itself refuses; the transaction is rolled back and not repeated.
    Application(R),
}

impl<R> From<DbError> for BodyError<R> {
    fn from(error: DbError) -> BodyError<R> {
        BodyError::Database(error)
    }
}

/// Why a transaction was not committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError<R> {
    /// Refused by the work itself; rolled back.
    #[error("refused by the transaction itself")]
    Application(R),
    /// Refused by the database, and not because of another transaction; rolled back.
    #[error(transparent)]
    Database(DbError),
    /// Lost against other transactions in every attempt; rolled back. Try later.
    #[error("gave up after {attempts} attempts: {last}{}", conflict_detail(last))]
    Exhausted {
        /// How often it was tried.
        attempts: u32,
        /// The last error.
        last: DbError,
    },
    /// The connection was lost at the commit: it is not known whether it took effect.
    #[error("the connection was lost at the commit, the outcome is not known: {0}")]
    Ambiguous(DbError),
    /// A statement had failed, its error was not passed on, and the commit rolled back.
    #[error("the transaction had failed and was rolled back: {0}")]
    RolledBack(DbError),
}

/// The DETAIL of a conflict, in which the server says with what. That of a constraint is left out:
/// it has values in it.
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

/// How often, and after which pauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Attempts in all, at least one.
    pub attempts: u32,
    /// The longest pause before the second attempt; it doubles with each further one.
    pub initial_backoff: Duration,
    /// The longest pause at all.
    pub max_backoff: Duration,
    /// Whether a lock that was not to be had in time (`NOWAIT`, lock timeouts) is tried again.
    pub retry_on_contention: bool,
    /// A deliberate mistake, for checkers only.
    pub mutation: Option<Mutation>,
}

/// A mistake of retry loops that are written by hand. **Never for production.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Mutation {
    /// Let the work go on, and commit, after an error with which the attempt was lost.
    ContinueAfterError,
    /// Believe that `COMMIT` commits, whatever its answer.
    IgnoreCommitTag,
}

impl Mutation {
    /// Every mutation with the name that scenario files use.
    pub const NAMED: [(&'static str, Mutation); 2] = [
        ("go-on-after-error", Mutation::ContinueAfterError),
        ("ignore-commit-tag", Mutation::IgnoreCommitTag),
    ];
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
    /// What is repeated on this database: lost races everywhere (40001, 40P01; 1213, 3058, 1020;
    /// SQLite 517), and where the database has no other word for a writer in the way, that as well.
    ///
    /// | | PostgreSQL | MySQL, MariaDB | SQLite |
    /// | --- | --- | --- | --- |
    /// | a lock was not to be had in time | 55P03: no, somebody set a limit | 1205: yes | 5, 6: yes |
    ///
    /// 1205 undoes the statement only: the loop rolls back before it runs the work again.
    pub fn for_dialect(dialect: Dialect) -> RetryPolicy {
        RetryPolicy {
            retry_on_contention: dialect != Dialect::Postgres,
            ..RetryPolicy::default()
        }
    }

    /// Whether an attempt that failed with this error may succeed when it is repeated.
    pub fn should_retry(&self, class: ErrorClass) -> bool {
        match class {
            ErrorClass::Serialization | ErrorClass::Deadlock | ErrorClass::ConnectionLost => true,
            ErrorClass::Contention => self.retry_on_contention,
            _ => false,
        }
    }

    /// The pause after attempt `attempt` (from 1) has failed: exponential, with the upper half of
    /// it drawn from `random`, so that those who collided do not collide again.
    pub fn backoff(&self, attempt: u32, random: u64) -> Duration {
        let doublings = attempt.saturating_sub(1).min(20);
        let longest = self.initial_backoff.saturating_mul(1 << doublings);
        let longest = longest.min(self.max_backoff);
        let micros = u64::try_from(longest.as_micros()).unwrap_or(u64::MAX);
        let half = micros / 2;
        Duration::from_micros(half + random % (micros - half + 1))
    }
}

/// A session that remembers what went wrong since it was made.
#[derive(Debug)]
pub struct TrackedSession<'a, S> {
    session: &'a mut S,
    /// The last error but for 25P02, which only says that there was one before.
    cause: Option<DbError>,
    /// Not on PostgreSQL, which sees to it: the first error after which the transaction must not be
    /// committed.
    fatal: Option<DbError>,
    mutation: Option<Mutation>,
}

impl<'a, S: Session> TrackedSession<'a, S> {
    fn new(session: &'a mut S, mutation: Option<Mutation>) -> TrackedSession<'a, S> {
        TrackedSession {
            session,
            cause: None,
            fatal: None,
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
        let ignore_error = self.mutation == Some(Mutation::ContinueAfterError);
        if lost && !ignore_error && self.dialect() != Dialect::Postgres {
            self.fatal.get_or_insert_with(|| error.clone());
        }
    }

    /// The error with which MySQL or MariaDB has rolled back. There is no transaction any more, and what is
    /// sent now would be stored by itself.
    fn rollback_error(&self) -> Option<DbError> {
        let auto_rollback = matches!(self.dialect(), Dialect::MySql | Dialect::MariaDb);
        let lost = self.fatal.as_ref()?;
        (auto_rollback && lost.class != ErrorClass::Contention).then(|| lost.clone())
    }
}

impl<S: Session> Session for TrackedSession<'_, S> {
    fn dialect(&self) -> Dialect {
        self.session.dialect()
    }

    async fn execute(&mut self, sql: &str, args: &[Value]) -> Result<QueryResult, DbError> {
        if let Some(error) = self.rollback_error() {
            return Err(error);
        }
        let result = self.session.execute(sql, args).await;
        if let Err(error) = &result {
            self.record_error(error);
        }
        result
    }

    async fn batch_execute(&mut self, sql: &str) -> Result<BatchResult, DbError> {
        if let Some(error) = self.rollback_error() {
            return Err(error);
        }
        let result = self.session.batch_execute(sql).await;
        let error = match &result {
            Ok(batch) => batch.error.as_ref(),
            Err(error) => Some(error),
        };
        if let Some(error) = error {
            self.record_error(error);
        }
        result
    }

    /// The session belongs to the loop: nothing is closed.
    async fn close(self) -> Result<(), DbError> {
        Ok(())
    }
}

/// How a transaction begins: one message to the server.
#[derive(Clone, Debug)]
pub(crate) struct Begin {
    sql: String,
    /// More than one statement.
    is_script: bool,
}

impl Begin {
    /// At the session's default level if none is given.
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
            // Deferred transactions that write later fail without waiting (SQLITE_BUSY_SNAPSHOT).
            (Dialect::Sqlite, _) => "BEGIN IMMEDIATE".to_owned(),
        };
        Begin { sql, is_script }
    }

    /// Begins it.
    pub(crate) async fn send<S: Session>(&self, session: &mut S) -> Result<(), DbError> {
        if !self.is_script {
            return session.execute(&self.sql, &[]).await.map(drop);
        }
        match session.batch_execute(&self.sql).await?.error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

/// How one attempt ended without a commit.
enum AttemptError<R> {
    Application(R),
    /// The first error; the transaction is not committed.
    Error(DbError),
    /// The work said it was done, but the commit rolled back.
    RolledBack(DbError),
    Ambiguous(DbError),
}

/// Runs `work` in a transaction on `session` until it commits, at `isolation` or the session's
/// default. A connection lost before the commit is replaced by a new one.
///
/// # Errors
/// See [`TransactionError`]. No transaction is open on the session afterwards.
pub async fn transaction<H: Host, W: TransactionBody<H::Session>>(
    host: &H,
    session: &mut H::Session,
    policy: &RetryPolicy,
    isolation: Option<Isolation>,
    work: &mut W,
) -> Result<W::Output, TransactionError<W::Error>> {
    let mut attempt = 1;
    loop {
        let (last, gives_up) = match run_once(session, policy, isolation, work).await {
            Ok(output) => return Ok(output),
            Err(AttemptError::Application(app_error)) => {
                return Err(TransactionError::Application(app_error));
            }
            Err(AttemptError::Ambiguous(error)) => return Err(TransactionError::Ambiguous(error)),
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
        if attempt >= policy.attempts {
            return Err(TransactionError::Exhausted {
                attempts: attempt,
                last,
            });
        }
        host.sleep(policy.backoff(attempt, host.random())).await;
        if last.class == ErrorClass::ConnectionLost {
            *session = host.connect().await.map_err(TransactionError::Database)?;
        }
        attempt += 1;
    }
}

/// One attempt, ended one way or the other.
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
        cause, fatal: lost, ..
    } = tracked;
    let failed = match (result, lost) {
        (Err(BodyError::Application(app_error)), _) => AttemptError::Application(app_error),
        (_, Some(lost)) if policy.should_retry(lost.class) => AttemptError::Error(lost),
        (Ok(output), _) => return commit(session, policy, cause).await.map(|()| output),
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
    let ignore_tag = policy.mutation == Some(Mutation::IgnoreCommitTag);
    match session.execute("COMMIT", &[]).await {
        Ok(reply) if &*reply.tag == "ROLLBACK" && !ignore_tag => {
            Err(AttemptError::RolledBack(cause.unwrap_or_else(|| {
                DbError::postgres("25P02", "COMMIT was answered by ROLLBACK")
            })))
        }
        Ok(_) => Ok(()),
        Err(error) if error.class == ErrorClass::ConnectionLost => {
            Err(AttemptError::Ambiguous(error))
        }
        Err(error) => Err(roll_back(session, AttemptError::Error(error)).await),
    }
}

/// Rolls back, whatever the error was: some errors undo only the statement, and a transaction that
/// goes on after one of those would commit half of its work. A connection that is lost here was
/// lost before the commit, which is the same.
async fn roll_back<S: Session, R>(session: &mut S, failed: AttemptError<R>) -> AttemptError<R> {
    let lost = |error: &DbError| error.class == ErrorClass::ConnectionLost;
    if matches!(&failed, AttemptError::Error(error) if lost(error)) {
        return failed;
    }
    match (session.execute("ROLLBACK", &[]).await, failed) {
        // The session must not be used again: let the loop replace it.
        (Err(error), AttemptError::Error(_)) if lost(&error) => AttemptError::Error(error),
        (_, failed) => failed,
    }
}

#[cfg(all(test, not(loom)))]
mod tests;
