//! Finds the isolation level at which each statement of a session runs.
//!
//! The server is asked wherever it can answer. PostgreSQL cannot be asked in the middle of a batch
//! or a pipeline, and MySQL and MariaDB do not show a level that applies to only one transaction.
//! In those cases, the level is read from the statement that chooses it.

use rowlock_model::sql_text::Statement;
use rowlock_model::{Dialect, Isolation};

/// What is known about the isolation level of one session.
#[derive(Debug, Default)]
pub(super) struct SessionLevel {
    /// The server's last answer.
    reported: Option<Isolation>,
    /// Whether no `SET` has run since that answer.
    is_current: bool,
    /// The level that a statement has since chosen for one transaction.
    chosen: Option<Isolation>,
    /// Whether the transaction to which `chosen` applies has started.
    has_started: bool,
}

impl SessionLevel {
    /// Returns the level at which `sql`, the session's next request, runs. `is_idle` is whether the
    /// session is outside a transaction, and `ask` returns the level that the server reports now.
    pub(super) fn of_request(
        &mut self,
        sql: &str,
        dialect: Dialect,
        is_idle: bool,
        ask: impl FnOnce() -> Option<Isolation>,
    ) -> Option<Isolation> {
        if is_idle && std::mem::take(&mut self.has_started) {
            self.chosen = None;
        }
        // MySQL is asked only where necessary, because the question replaces the results of
        // `ROW_COUNT()` and `SHOW WARNINGS`, and could use up a level for the next transaction.
        let should_ask =
            dialect == Dialect::Postgres || (is_idle && !self.is_current && self.chosen.is_none());
        if should_ask && let Some(level) = ask() {
            *self = SessionLevel {
                reported: Some(level),
                is_current: true,
                ..SessionLevel::default()
            };
        }
        for statement in Statement::batch(sql, dialect) {
            let choice = statement.level_choice();
            if let Some(choice) = choice.filter(|choice| !choice.is_for_session) {
                self.chosen = Some(choice.level);
            }
            if statement.is(0, &["set"]) {
                self.is_current = false;
            } else {
                self.has_started = true;
            }
        }
        self.chosen.or(self.reported)
    }
}

#[cfg(test)]
mod tests {
    use Isolation::{ReadCommitted, RepeatableRead, Serializable};

    use super::*;

    #[test]
    fn the_answer_of_postgres_decides_unless_the_request_itself_chooses() {
        let mut session = SessionLevel::default();
        let mut level =
            |sql, is_idle, answer| session.of_request(sql, Dialect::Postgres, is_idle, || answer);
        let batch = "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 1";
        assert_eq!(level(batch, true, Some(ReadCommitted)), Some(Serializable));
        assert_eq!(level("SELECT 2", false, None), Some(Serializable));
        let answer = Some(RepeatableRead);
        assert_eq!(level("SELECT 3", false, answer), answer);
    }

    #[test]
    fn a_level_for_the_next_transaction_of_mysql_ends_with_it() {
        let mut session = SessionLevel::default();
        let choice = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED";
        session.of_request(choice, Dialect::MySql, true, || Some(RepeatableRead));
        let mut level = |sql, is_idle| {
            session.of_request(sql, Dialect::MySql, is_idle, || {
                assert_eq!(sql, "SELECT 2", "the server is asked only here");
                Some(RepeatableRead)
            })
        };
        assert_eq!(level("BEGIN", true), Some(ReadCommitted));
        assert_eq!(level("SELECT 1", false), Some(ReadCommitted));
        assert_eq!(level("COMMIT", false), Some(ReadCommitted));
        assert_eq!(level("SELECT 2", true), Some(RepeatableRead));
        assert_eq!(level("SELECT ROW_COUNT()", true), Some(RepeatableRead));
    }
}
