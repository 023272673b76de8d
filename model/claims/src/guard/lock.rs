//! Acquiring, verifying and releasing the guard's advisory lock.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use rowlock_model::{DbError, ErrorClass, Host, QueryResult, Session, Value};
use tracing::{Instrument, debug, debug_span, warn};

use super::Mutation;
use super::Secrets;
use super::deadline::Deadline;
use super::error::{Cause, GuardError};
use super::key::Key;
use crate::REPLY_LIMIT;

const PREPARE: &str =
    "SELECT set_config('lock_timeout', $1, false), pg_is_in_recovery() AS standby";
const LOCK: &str = "SELECT pg_advisory_lock($1)";
const CHECK_OWNERSHIP: &str = "SELECT pg_backend_pid() AS pid, EXISTS (SELECT 1 FROM pg_locks \
     WHERE locktype = 'advisory' AND granted AND pid = pg_backend_pid() \
     AND classid::bigint = $1 AND objid::bigint = $2 AND objsubid = 1) AS held";
const UNLOCK: &str = "SELECT pg_advisory_unlock($1) AS unlocked, pg_backend_pid() AS pid";

/// Options for a write guard, the advisory lock that allows one writer at a time.
#[derive(Clone, Debug, Default)]
pub struct GuardOptions {
    /// How long to wait for the lock.
    pub deadline: Deadline,
    /// The secrets to mask in error messages.
    pub secrets: Secrets,
    /// A deliberate bug to inject, for testing that the model checker finds it. This is always
    /// `None` unless the `mutations` feature is enabled.
    pub mutation: Option<Mutation>,
}

/// The lifecycle state of a guard. A guard that has been released or given up cannot be locked
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The lock was acquired and is not known to be lost.
    Held,
    /// The lock was released cleanly.
    Released,
    /// The guard was given up without a confirmed release, for example after a failed ownership
    /// check. Its connection is closed, which frees the lock. This is also the state during a call
    /// that uses the connection, so that it applies if the call is canceled.
    Retired,
}

/// A write guard: the PostgreSQL advisory lock that allows one writer per configuration at a time.
/// It is held on a dedicated connection in autocommit mode.
///
/// Dropping the guard closes the connection, which releases the lock, but nothing then confirms
/// that the lock was held until the end. Canceling any of its methods has the same effect, so the
/// lock never stays on an orphaned connection.
pub struct Guard<S: Session> {
    /// The connection that holds the lock. `None` while a method is using it, and after the guard
    /// has been released or given up.
    session: Option<S>,
    /// The PID of the backend that acquired the lock.
    pid: Value,
    key: Key,
    state: State,
    options: GuardOptions,
    check_sql: Arc<str>,
}

impl<S: Session> std::fmt::Debug for Guard<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard")
            .field("key", &self.key)
            .field("state", &self.state)
            .finish_non_exhaustive()
    }
}

impl<S: Session> Guard<S> {
    /// Opens a [dedicated](Host::connect_dedicated) connection and acquires the lock for
    /// configuration `id` on it.
    ///
    /// # Errors
    /// Returns [`GuardError::Contention`] if the deadline passes, and [`GuardError::Unavailable`]
    /// for any other failure, which includes a connection to a standby. The connection is closed in
    /// both cases.
    pub async fn acquire<H: Host<Session = S>>(
        host: &H,
        id: &str,
        options: GuardOptions,
    ) -> Result<Guard<S>, GuardError> {
        host.name_step("connect");
        match host.connect_dedicated().await {
            Ok(session) => Guard::acquire_on(host, session, id, options).await,
            Err(error) => Err(GuardError::Unavailable(Cause::from_db_error(
                &error,
                &options.secrets,
            ))),
        }
    }

    /// Acquires the lock on an existing connection, which must be dedicated to the guard and not in
    /// a transaction.
    ///
    /// # Errors
    /// Same as [`acquire`](Self::acquire).
    pub async fn acquire_on<H: Host>(
        host: &H,
        mut session: S,
        id: &str,
        options: GuardOptions,
    ) -> Result<Guard<S>, GuardError> {
        let key = if mutated!(options.mutation, Mutation::SwappedKey) {
            Key::from_id(id).swapped()
        } else {
            Key::from_id(id)
        };
        let result = traced(
            key,
            "acquire",
            acquire_lock(host, &mut session, key, &options),
        )
        .await;
        match result {
            Ok(pid) => Ok(Guard {
                session: Some(session),
                pid,
                key,
                state: State::Held,
                check_sql: ownership_check_sql(options.mutation),
                options,
            }),
            Err(error) => {
                // Ignore errors from closing: the original error is the one to report.
                let _ = session.close().await;
                Err(error)
            }
        }
    }

    /// Verifies that this session still holds the lock, and still runs on the server process
    /// (backend) that acquired it. The check reads `pg_locks` and does not acquire the lock again.
    /// Any failure closes the connection, so the guard cannot be used afterward.
    ///
    /// # Errors
    /// Returns [`GuardError::Ownership`], as do all later calls.
    pub async fn require_ownership<H: Host>(&mut self, host: &H) -> Result<(), GuardError> {
        traced(self.key, "verify", self.check_ownership(host)).await
    }

    async fn check_ownership<H: Host>(&mut self, host: &H) -> Result<(), GuardError> {
        let lost = |cause| Err(GuardError::Ownership(cause));
        let Some(mut session) = self.take_session() else {
            return lost(self.not_held_cause());
        };
        host.name_step("prove");
        let result = session.execute(&self.check_sql, &self.check_args()).await;
        let cause = match result {
            Ok(query_result) => match parse_ownership_check(&query_result) {
                Some((pid, true)) if self.is_same_backend(pid) => {
                    self.session = Some(session);
                    self.state = State::Held;
                    return Ok(());
                }
                Some((pid, _)) if !self.is_same_backend(pid) => Cause::fixed(
                    "the connection now uses another PostgreSQL process than the one that took \
                     the lock; connect directly, not through a transaction-mode pooler",
                ),
                Some(_) => Cause::fixed("the server does not show the lock as held"),
                None => Cause::fixed("the server returned an unexpected result"),
            },
            Err(error) => Cause::from_db_error(&error, &self.options.secrets),
        };
        let _ = session.close().await;
        lost(cause)
    }

    /// Releases the lock and closes the connection. After a successful release, further calls do
    /// nothing.
    ///
    /// # Errors
    /// Returns [`GuardError::Release`] if the server does not confirm that this session held the
    /// lock, if closing fails, or if the connection was already closed, for example by a failed
    /// ownership check. Later calls also fail.
    pub async fn release<H: Host>(&mut self, host: &H) -> Result<(), GuardError> {
        traced(self.key, "release", self.unlock(host)).await
    }

    async fn unlock<H: Host>(&mut self, host: &H) -> Result<(), GuardError> {
        let unconfirmed = |cause| Err(GuardError::Release(cause));
        if self.state == State::Released {
            return Ok(());
        }
        let Some(mut session) = self.take_session() else {
            return unconfirmed(self.not_held_cause());
        };
        host.name_step("unlock");
        let result = session
            .execute(UNLOCK, &[Value::Int(self.key.value())])
            .await;
        let failure = match result {
            Ok(query_result) => match (query_result.first("unlocked"), query_result.first("pid")) {
                (Some(Value::Bool(true)), Some(pid)) if *pid == self.pid => None,
                (Some(Value::Bool(true)), Some(_)) => Some(Cause::fixed(
                    "the connection now uses another PostgreSQL process than the one that took \
                     the lock; connect directly, not through a transaction-mode pooler",
                )),
                _ => Some(Cause::fixed("the lock was no longer held")),
            },
            Err(error) => Some(Cause::from_db_error(&error, &self.options.secrets)),
        };
        host.name_step("close");
        let closed = session.close().await;
        match (failure, closed) {
            (None, Ok(())) => {
                self.state = State::Released;
                Ok(())
            }
            (Some(failure), _) => unconfirmed(failure),
            (None, Err(error)) => unconfirmed(Cause::from_db_error(&error, &self.options.secrets)),
        }
    }

    /// Gives up the guard by closing its connection, which frees the lock without an explicit
    /// unlock. This is intended for error paths, so it reports no error of its own.
    pub async fn retire(&mut self) {
        if let Some(session) = self.take_session() {
            let _ = session.close().await;
        }
    }

    /// Takes the connection out of the guard for one operation, or returns `None` if the lock is no
    /// longer held. The state is `Retired` (given up) until the operation restores it. If the
    /// operation is canceled, the connection is dropped and the guard stays unusable.
    fn take_session(&mut self) -> Option<S> {
        if self.state != State::Held {
            return None;
        }
        self.state = State::Retired;
        let mut session = self.session.take()?;
        session.limit_next_request(REPLY_LIMIT);
        Some(session)
    }

    fn not_held_cause(&self) -> Cause {
        Cause::fixed(match self.state {
            State::Released => "the guard was already released",
            State::Held | State::Retired => {
                "the guard's connection was already closed, after a failure, a cancellation or a \
                 call of `retire`"
            }
        })
    }

    fn is_same_backend(&self, pid: &Value) -> bool {
        *pid == self.pid || mutated!(self.options.mutation, Mutation::ProveWithoutPid)
    }

    fn check_args(&self) -> Vec<Value> {
        ownership_check_args(self.key, self.options.mutation)
    }
}

/// Runs one operation on a guard in a `tracing` span, and records its result. Only the fixed
/// message of an error is recorded, not its causes.
async fn traced<T>(
    key: Key,
    operation: &'static str,
    future: impl Future<Output = Result<T, GuardError>>,
) -> Result<T, GuardError> {
    let span = debug_span!("guard", key = key.value(), operation);
    let result = future.instrument(span.clone()).await;
    // The span is at debug level and so usually disabled. The warning therefore repeats the key.
    span.in_scope(|| match &result {
        Ok(_) => debug!("{operation} succeeded"),
        Err(error) => warn!(key = key.value(), %error, "{operation} failed"),
    });
    result
}

/// Returns the query that checks whether this session holds the guard's advisory lock. If
/// `mutation` selects a deliberate bug in that check, returns the faulty query instead.
fn ownership_check_sql(mutation: Option<Mutation>) -> Arc<str> {
    match mutation {
        _ if mutated!(mutation, Mutation::ProveByLocking) => {
            "SELECT pg_backend_pid() AS pid, pg_try_advisory_lock($1) AS held".into()
        }
        _ if mutated!(mutation, Mutation::ProveWithoutPid) => CHECK_OWNERSHIP
            .replace(" AND pid = pg_backend_pid()", "")
            .into(),
        _ if mutated!(mutation, Mutation::ProveWithoutKind) => {
            CHECK_OWNERSHIP.replace(" AND objsubid = 1", "").into()
        }
        _ => CHECK_OWNERSHIP.into(),
    }
}

fn ownership_check_args(key: Key, mutation: Option<Mutation>) -> Vec<Value> {
    if mutated!(mutation, Mutation::ProveByLocking) {
        return vec![Value::Int(key.value())];
    }
    let (high, low) = key.halves();
    vec![Value::Int(high.into()), Value::Int(low.into())]
}

/// Extracts the backend PID and whether the lock is held from the result of an ownership check.
fn parse_ownership_check(result: &QueryResult) -> Option<(&Value, bool)> {
    let held = result.first("held").and_then(Value::as_bool)?;
    Some((result.first("pid")?, held))
}

/// Sets the timeout, acquires the lock and verifies it. Returns the session's backend PID.
async fn acquire_lock<H: Host, S: Session>(
    host: &H,
    session: &mut S,
    key: Key,
    options: &GuardOptions,
) -> Result<Value, GuardError> {
    let secrets = &options.secrets;
    let unavailable =
        |error: DbError| GuardError::Unavailable(Cause::from_db_error(&error, secrets));
    let millis = if mutated!(options.mutation, Mutation::FloorDeadline) {
        Deadline::floored(f64::from(options.deadline.millis()) / 1000.0 - 0.0005).millis()
    } else {
        options.deadline.millis()
    };
    host.name_step("deadline");
    let timeout = [Value::from(millis.to_string().as_str())];
    session.limit_next_request(REPLY_LIMIT);
    let prepared = session.execute(PREPARE, &timeout).await;
    if prepared.map_err(unavailable)?.first("standby") == Some(&Value::Bool(true)) {
        return Err(GuardError::Unavailable(Cause::fixed(
            "the server is a standby, whose advisory locks exclude no writer on the primary; \
             connect to the primary",
        )));
    }
    host.name_step("lock");
    session.limit_next_request(Duration::from_millis(millis.into()) + REPLY_LIMIT);
    let locked = session.execute(LOCK, &[Value::Int(key.value())]).await;
    locked.map_err(|error| match (error.class, &*error.code) {
        // Require both the class and the code, so that only the server's own lock timeout counts as
        // contention.
        (ErrorClass::Contention, "55P03") => {
            GuardError::Contention(Cause::from_db_error(&error, secrets))
        }
        _ => unavailable(error),
    })?;
    host.name_step("prove");
    let text = ownership_check_sql(options.mutation);
    session.limit_next_request(REPLY_LIMIT);
    let result = session
        .execute(&text, &ownership_check_args(key, options.mutation))
        .await;
    let result = result.map_err(unavailable)?;
    match parse_ownership_check(&result) {
        Some((pid, true)) => Ok(pid.clone()),
        // Behind a transaction-mode pooler, the check may have run on another server connection
        // than the one that took the lock.
        _ => Err(GuardError::Unavailable(Cause::fixed(
            "the server does not show the lock that was just acquired; if the connection goes \
             through a transaction-mode pooler, connect directly instead",
        ))),
    }
}

/// The work to run while holding a write guard, the advisory lock that excludes other writers.
pub trait GuardedWork<S: Session>: Send {
    /// The result of the work.
    type Output: Send;
    /// The error type of the work.
    type Error: Send;

    /// Runs the work. Call `require_ownership` on `guard` along the way to check that the lock is
    /// still held.
    fn run(
        &mut self,
        guard: &mut Guard<S>,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;
}

/// An error from running work while holding a write guard, the advisory lock that excludes other
/// writers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GuardedError<E> {
    /// The guard was not acquired, and the work did not run.
    #[error(transparent)]
    NotAcquired(GuardError),
    /// The work failed. The guard may or may not have been held throughout.
    #[error("the guarded work failed")]
    Body(E),
    /// The work completed, but the release of the guard's lock was not confirmed. The lock may have
    /// been lost before the work finished, so another writer may have run at the same time.
    #[error(transparent)]
    Unconfirmed(GuardError),
}

/// Acquires the write guard (an advisory lock) for configuration `id`, runs `body`, and releases
/// the guard.
///
/// # Errors
/// Fails if the guard cannot be acquired, if the body fails, or if the release is not confirmed.
/// After an error from the body, the connection is closed and any error from closing it is ignored.
/// If the body ignores a failed ownership check and continues, the release fails.
pub async fn guarded<H: Host, B: GuardedWork<H::Session>>(
    host: &H,
    id: &str,
    options: GuardOptions,
    body: &mut B,
) -> Result<B::Output, GuardedError<B::Error>> {
    let acquired = Guard::acquire(host, id, options).await;
    let mut guard = acquired.map_err(GuardedError::NotAcquired)?;
    match body.run(&mut guard).await {
        Ok(output) => match guard.release(host).await {
            Ok(()) => Ok(output),
            Err(error) => Err(GuardedError::Unconfirmed(error)),
        },
        Err(error) => {
            guard.retire().await;
            Err(GuardedError::Body(error))
        }
    }
}
