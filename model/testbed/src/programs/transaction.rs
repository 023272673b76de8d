//! Follows the transactions of a producer, the program that adds jobs to the queue, to find out
//! whether it has committed its job.
//!
//! The number of written rows does not show that, because a producer may find that its job is a
//! duplicate, as with `ON CONFLICT DO NOTHING`. A job counts as added when a statement that can
//! write is committed.

use rowlock_model::sql_text::{PendingWrites, Statement};
use rowlock_model::{DbError, Dialect, ErrorClass, QueryResult};

use super::producer::Outcome;

/// Returns whether a statement writes rows, sends a notification, or runs code that may do so, as in
/// `SELECT add_job(1)`. The caller supplies this test, because it needs the names of the server's own functions.
pub type CanAddJob = fn(&Statement<'_>) -> bool;

/// A request of a producer that the server has finished.
#[derive(Clone, Copy, Debug)]
pub struct Finished<'a> {
    /// The SQL that the request has executed. It is empty if the request has only prepared a statement.
    pub sql: &'a str,
    /// The result of each statement that has succeeded.
    pub results: &'a [QueryResult],
    /// The error that has ended the request.
    pub error: Option<&'a DbError>,
    /// Whether the session is outside a transaction afterward. An unfinished pipeline counts as a transaction.
    pub is_idle: bool,
}

/// The open transaction of one session of a producer.
#[derive(Debug, Default)]
pub struct Transaction {
    writes: PendingWrites<()>,
}

impl Transaction {
    /// Records a request, and returns its outcome.
    pub fn record(
        &mut self,
        request: Finished<'_>,
        dialect: Dialect,
        can_add_job: CanAddJob,
    ) -> Outcome {
        let mut outcome = Outcome::Nothing;
        for (statement, result) in Statement::batch(request.sql, dialect).zip(request.results) {
            outcome = outcome.max(self.execute(&statement, &result.tag, can_add_job));
        }
        if request.is_idle && !self.writes.end().is_empty() && request.error.is_none() {
            outcome = Outcome::Committed;
        }
        outcome.max(request.error.map_or(Outcome::Nothing, Outcome::of_error))
    }

    /// Records a statement that has succeeded with this command tag.
    fn execute(&mut self, statement: &Statement<'_>, tag: &str, can_add_job: CanAddJob) -> Outcome {
        if let Some(control) = statement.transaction_control() {
            if self.writes.apply(control, tag).is_empty() {
                Outcome::Nothing
            } else {
                Outcome::Committed
            }
        } else if can_add_job(statement) {
            self.writes.push(());
            Outcome::Uncommitted
        } else if statement.searched_tables().is_empty() {
            Outcome::Nothing
        } else {
            Outcome::LookedUp
        }
    }
}

impl Outcome {
    /// Returns the outcome of a request that has failed with `error`.
    pub fn of_error(error: &DbError) -> Outcome {
        match error.class {
            ErrorClass::Unique => Outcome::Duplicate,
            _ => Outcome::Uncommitted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Committed, Duplicate, LookedUp, Nothing, Uncommitted};
    use super::*;

    const INSERT: &str = "INSERT INTO job VALUES (1)";

    /// Records a request with one statement. `reply` is its command tag, or the SQLSTATE of its error.
    fn record(
        transaction: &mut Transaction,
        sql: &str,
        reply: Result<&str, &str>,
        is_idle: bool,
    ) -> Outcome {
        let results = Vec::from_iter(reply.ok().map(QueryResult::tag));
        let error = reply.err().map(|code| DbError::postgres(code, "failed"));
        let request = Finished {
            sql,
            results: &results,
            error: error.as_ref(),
            is_idle,
        };
        transaction.record(request, Dialect::Postgres, |it| it.verb().is_write())
    }

    #[test]
    fn a_write_counts_when_its_transaction_commits() {
        let session = &mut Transaction::default();
        assert_eq!(record(session, INSERT, Ok("INSERT"), true), Committed);
        for (tag, expected) in [("COMMIT", Committed), ("ROLLBACK", Nothing)] {
            assert_eq!(record(session, "BEGIN", Ok("BEGIN"), false), Nothing);
            assert_eq!(record(session, INSERT, Ok("INSERT"), false), Uncommitted);
            assert_eq!(record(session, "COMMIT", Ok(tag), true), expected);
        }
    }

    #[test]
    fn an_error_discards_the_writes_of_a_pipeline() {
        let session = &mut Transaction::default();
        assert_eq!(record(session, INSERT, Ok("INSERT"), false), Uncommitted);
        assert_eq!(record(session, INSERT, Err("23505"), true), Duplicate);
        let query = "SELECT id FROM job";
        assert_eq!(record(session, query, Ok("SELECT"), true), LookedUp);
    }
}
