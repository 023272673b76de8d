//! Tracks the state of a connection, such as whether a transaction is open. sqlx does not expose
//! that state, so it is derived from the statements sent on the connection.
//!
//! A statement with unknown effects is assumed to have changed the session. At worst, the
//! connection is then closed instead of reused, and the pool opens a new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rowlock_model::{DbError, Dialect, TransactionStatus};

use super::script::Command;
use crate::claim::spoils_connection;

/// What the statements so far have done to a connection.
#[derive(Debug)]
pub(super) struct SessionState {
    pub(super) dialect: Dialect,
    /// The status of the transaction, derived from the statements sent. It counts as open until a
    /// statement such as `COMMIT` or `ROLLBACK` ends it, even if the server has already rolled it
    /// back, as MySQL does after a deadlock.
    pub(super) transaction: TransactionStatus,
    /// Whether the connection accepts no more statements.
    pub(super) is_broken: bool,
    pub(super) may_hold_locks: bool,
    /// Whether a statement may have changed a setting, or created something that lasts as long as
    /// the session.
    is_altered: bool,
    /// Whether sqlx counts the open transaction as its own, because a handler got the connection.
    pub(super) is_lent: bool,
    /// Whether PostgreSQL's prepared statements have names. All sessions of a host share this.
    names_statements: Arc<AtomicBool>,
}

impl SessionState {
    pub(super) fn new(
        dialect: Dialect,
        transaction: TransactionStatus,
        names_statements: Arc<AtomicBool>,
    ) -> SessionState {
        SessionState {
            dialect,
            transaction,
            is_broken: false,
            may_hold_locks: false,
            is_altered: false,
            is_lent: false,
            names_statements,
        }
    }

    pub(super) fn names_statements(&self) -> bool {
        self.names_statements.load(Ordering::Relaxed)
    }

    /// Returns whether the connection can be reused: it works, has no open transaction, and its
    /// session state is unchanged. Advisory locks are not considered, because the caller can
    /// release them.
    pub(super) fn is_clean(&self) -> bool {
        self.transaction == TransactionStatus::Idle
            && !self.is_broken
            && !self.is_altered
            && !self.is_lent
    }

    /// Records that `command` was sent, and so may have changed the session's state or taken an
    /// advisory lock. A statement can have these effects even if it fails.
    pub(super) fn record_sent(&mut self, command: &Command) {
        let words = &command.words;
        let word = |index: usize| words.get(index).map_or("", String::as_str);
        let is_harmless = match word(0) {
            "SELECT" | "INSERT" | "UPDATE" | "DELETE" | "REPLACE" | "MERGE" | "WITH" | "VALUES"
            | "(" | "SHOW" | "NOTIFY" | "BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK"
            | "ABORT" | "SAVEPOINT" | "RELEASE" => true,
            // MySQL's `SET LOCAL` is a synonym for `SET SESSION`.
            "SET" if word(1) == "LOCAL" => self.dialect == Dialect::Postgres,
            "SET" => matches!(word(1), "TRANSACTION" | "CONSTRAINTS"),
            _ => false,
        };
        self.is_altered |= !is_harmless || command.changes_setting;
        self.may_hold_locks |= command.takes_session_lock;
    }

    /// Records a statement that succeeded. Returns whether it ended a failed transaction, which
    /// PostgreSQL rolls back even on `COMMIT`.
    pub(super) fn record_success(&mut self, command: &Command) -> bool {
        use TransactionStatus::{Failed, Idle, InTransaction};
        let words = &command.words;
        let has = |word: &str| words.iter().any(|w| w == word);
        let verb = words.first().map_or("", String::as_str);
        let ends = matches!(verb, "COMMIT" | "END" | "ROLLBACK" | "ABORT") && !has("TO");
        let had_failed = self.transaction == Failed;
        self.transaction = match verb {
            _ if ends && has("CHAIN") && !has("NO") => InTransaction,
            _ if ends => Idle,
            "BEGIN" | "START" | "SAVEPOINT" | "ROLLBACK" => InTransaction,
            // On MySQL, `SET TRANSACTION` applies to the next transaction. Count that transaction
            // as open, so that the setting does not reach the connection's next user.
            "SET" if has("TRANSACTION") && self.dialect != Dialect::Postgres => InTransaction,
            _ => self.transaction,
        };
        ends && had_failed
    }

    /// Records a statement that failed.
    pub(super) fn record_error(&mut self, error: &DbError) {
        self.is_altered |= spoils_connection(self.dialect, error);
        if self.dialect != Dialect::Postgres {
            return;
        }
        if self.transaction != TransactionStatus::Idle {
            self.transaction = TransactionStatus::Failed;
        }
        // The server lacks a named statement, already has one of that name, or has one with other
        // parameters. All three happen behind a pooler that does not track prepared statements.
        if matches!(&*error.code, "26000" | "42P05" | "08P01") {
            self.names_statements.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_clean_after(dialect: Dialect, script: &str) -> bool {
        let mut state = SessionState::new(dialect, TransactionStatus::Idle, Arc::default());
        for sql in script.split(';') {
            let command = Command::new(sql, dialect);
            state.record_sent(&command);
            state.record_success(&command);
        }
        state.is_clean()
    }

    #[test]
    fn only_finished_transactions_leave_a_connection_clean() {
        use Dialect::{MySql, Postgres, Sqlite};
        for (dialect, script, is_clean) in [
            (Postgres, "BEGIN; SET LOCAL a = 1; SELECT 1; COMMIT", true),
            (Postgres, "BEGIN; SAVEPOINT a; ROLLBACK TO a", false),
            (Postgres, "BEGIN; COMMIT AND CHAIN", false),
            (Postgres, "BEGIN; COMMIT WORK AND NO CHAIN", true),
            (Postgres, "SELECT 'set_config'", true),
            (
                Postgres,
                "SELECT pg_catalog.set_config($1, $2, false)",
                false,
            ),
            (Postgres, "/* a */ listen jobs", false),
            (MySql, "SET LOCAL sql_mode = ''", false),
            (MySql, "SET TRANSACTION READ ONLY", false),
            (MySql, "SET TRANSACTION READ ONLY; BEGIN; ROLLBACK", true),
            (MySql, "LOCK TABLES job WRITE", false),
            (Sqlite, "SAVEPOINT a", false),
            (Sqlite, "PRAGMA foreign_keys = off", false),
        ] {
            assert_eq!(is_clean_after(dialect, script), is_clean, "{script}");
        }
    }
}
