//! What a worker does with a job whose handler fails.

use std::fmt;
use std::time::Duration;

use rowlock_model::Isolation;

use super::settle::Settlement;
use super::table::{DeclarationError, Table};
use crate::retry::RetryPolicy;

/// How a worker runs and retries the jobs of a [`TransactionalHandler`](super::TransactionalHandler).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JobPolicy {
    /// The number of attempts after which a job moves to the dead letters, or `None` for no limit.
    /// Defaults to 20. A limit needs [`Table::attempt`], and a dead-letter group or table.
    pub max_attempts: Option<u32>,
    /// The longest delay before the second attempt. It doubles with each further attempt, and the
    /// actual delay is at least half of it. Defaults to one second. Unless it is zero, it needs
    /// [`Table::retry_after`].
    pub initial_backoff: Duration,
    /// The upper limit on any delay. Defaults to one hour.
    pub max_backoff: Duration,
    /// The time after which the handler's future is dropped and the attempt fails, or `None` for no
    /// limit. Defaults to ten minutes. This also ends a statement of the handler whose server has
    /// vanished. On a sqlx pool, a statement that still runs a second later is canceled.
    pub timeout: Option<Duration>,
    /// The isolation level of the handler's transaction, or `None` for the session's default.
    /// Defaults to READ COMMITTED. The row-lock strategy uses the level of its claim instead.
    pub isolation: Option<Isolation>,
}

impl Default for JobPolicy {
    fn default() -> JobPolicy {
        JobPolicy {
            max_attempts: Some(20),
            initial_backoff: Duration::from_secs(1),
            max_backoff: Duration::from_secs(3600),
            timeout: Some(Duration::from_secs(600)),
            isolation: Some(Isolation::ReadCommitted),
        }
    }
}

impl JobPolicy {
    /// Checks that `table` can store the outcomes of this policy.
    pub(super) fn validate(&self, table: &Table) -> Result<(), DeclarationError> {
        let reason = if self.max_attempts == Some(0) {
            "`JobPolicy::max_attempts` must be at least 1"
        } else if self.max_attempts.is_some() && table.attempt.is_none() {
            "a limit on attempts needs a column that counts them; call `Table::attempt`, or set \
             `JobPolicy::max_attempts` to `None`"
        } else if self.max_attempts.is_some() && table.dead_letter.is_none() {
            "a limit on attempts needs a place for the jobs that reach it; call \
             `Table::dead_letter_table` or `Table::dead_letter_group`, or set \
             `JobPolicy::max_attempts` to `None`"
        } else if !self.initial_backoff.is_zero() && table.retry_after.is_none() {
            "a backoff needs a column for the time of the next attempt; call `Table::retry_after`, \
             or set `JobPolicy::initial_backoff` to zero"
        } else {
            return Ok(());
        };
        Err(DeclarationError::Invalid(reason.into()))
    }

    /// Returns whether the attempt with this number is beyond the limit.
    pub(super) fn forbids(&self, attempt: i64) -> bool {
        self.max_attempts
            .is_some_and(|max| attempt > i64::from(max))
    }

    /// Returns the outcome of the failed attempt with this number. `random` is called for jitter.
    pub(super) fn after_failure(
        &self,
        table: &Table,
        attempt: i64,
        error: &JobError,
        random: impl FnOnce() -> u64,
    ) -> Settlement {
        let gives_up = error.is_permanent || self.forbids(attempt.saturating_add(1));
        if gives_up && table.dead_letter.is_some() {
            return Settlement::DeadLetter;
        }
        if self.initial_backoff.is_zero() {
            return Settlement::Retry;
        }
        let delays = RetryPolicy {
            initial_backoff: self.initial_backoff,
            max_backoff: self.max_backoff,
            ..RetryPolicy::default()
        };
        let attempt = u32::try_from(attempt.max(1)).unwrap_or(u32::MAX);
        Settlement::RetryAfter(delays.backoff(attempt, random()))
    }
}

/// The reason that an attempt at a job has failed.
///
/// Any error type and any string converts to it, so a handler can use `?`. The job is then retried.
#[derive(Debug)]
pub struct JobError {
    source: Box<dyn std::error::Error + Send + Sync>,
    is_permanent: bool,
}

impl JobError {
    /// Returns an error that another attempt cannot mend, such as an invalid payload. The job moves
    /// to the dead letters at once. If the table has no place for those, the job is retried.
    pub fn permanent(error: impl Into<JobError>) -> JobError {
        JobError {
            is_permanent: true,
            ..error.into()
        }
    }

    /// Returns whether the job is given up without another attempt.
    pub fn is_permanent(&self) -> bool {
        self.is_permanent
    }

    /// Returns the underlying error.
    pub fn source(&self) -> &(dyn std::error::Error + Send + Sync + 'static) {
        &*self.source
    }
}

impl<E: Into<Box<dyn std::error::Error + Send + Sync>>> From<E> for JobError {
    fn from(error: E) -> JobError {
        JobError {
            source: error.into(),
            is_permanent: false,
        }
    }
}

impl fmt::Display for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.source.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> Table {
        let table = Table::new("job", "id").attempt("attempt");
        table.retry_after("due").dead_letter_table("dead")
    }

    #[test]
    fn the_delay_doubles_up_to_its_limit_and_the_last_attempt_is_a_dead_letter() {
        let after =
            |attempt| JobPolicy::default().after_failure(&table(), attempt, &"no".into(), || 0);
        let half_of = |seconds| Settlement::RetryAfter(Duration::from_secs(seconds) / 2);
        assert_eq!([1, 2, 5, 19].map(after), [1, 2, 16, 3600].map(half_of));
        assert_eq!([20, 21, i64::MAX].map(after), [Settlement::DeadLetter; 3]);
    }

    #[test]
    fn a_permanent_failure_never_discards_a_job() {
        let policy = JobPolicy {
            max_attempts: None,
            initial_backoff: Duration::ZERO,
            ..JobPolicy::default()
        };
        let after = |table| policy.after_failure(&table, 1, &JobError::permanent("no"), || 0);
        assert_eq!(after(table()), Settlement::DeadLetter);
        assert_eq!(after(Table::new("job", "id")), Settlement::Retry);
    }

    #[test]
    fn the_table_must_have_what_the_policy_needs() {
        let policy = JobPolicy::default();
        assert_eq!(policy.validate(&table()), Ok(()));
        let bare = || Table::new("job", "id");
        for (table, remedy) in [
            (
                bare().retry_after("due").dead_letter_table("dead"),
                "Table::attempt",
            ),
            (
                bare().attempt("n").retry_after("due"),
                "Table::dead_letter_table",
            ),
            (
                bare().attempt("n").dead_letter_table("dead"),
                "Table::retry_after",
            ),
        ] {
            let message = policy.validate(&table).unwrap_err().to_string();
            assert!(message.contains(remedy), "{message}");
        }
    }
}
