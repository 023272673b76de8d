//! Derives SQLite's transaction status from SQL text.

use rowlock_codec::command::leading_tokens;
use rowlock_model::{Dialect, TransactionStatus};

/// Tracks whether a transaction is open, based on the statements that succeeded.
#[derive(Debug, Default)]
pub(crate) struct TransactionTracker {
    begun: bool,
    /// The open savepoints. The outermost one starts a transaction if none is open.
    savepoints: Vec<String>,
}

impl TransactionTracker {
    /// Returns the current status. SQLite has no aborted transaction state.
    pub(crate) fn status(&self) -> TransactionStatus {
        match self.begun || !self.savepoints.is_empty() {
            true => TransactionStatus::InTransaction,
            false => TransactionStatus::Idle,
        }
    }

    /// Updates the state after a statement. `rolled_back` indicates that SQLite rolled back the
    /// whole transaction while running it.
    pub(crate) fn record_statement(&mut self, sql: &str, succeeded: bool, rolled_back: bool) {
        let words = leading_tokens(sql, Dialect::Sqlite, 4);
        let word = |i: usize| words.get(i).map_or("", String::as_str);
        if !succeeded {
            if rolled_back {
                *self = TransactionTracker::default();
            }
            return;
        }
        match word(0) {
            "BEGIN" => self.begun = true,
            "COMMIT" | "END" => *self = TransactionTracker::default(),
            "ROLLBACK" if words.iter().any(|w| w == "TO") => {
                let name = words.last().map_or("", String::as_str);
                if let Some(at) = self.savepoints.iter().rposition(|s| s == name) {
                    self.savepoints.truncate(at + 1);
                }
            }
            "ROLLBACK" => *self = TransactionTracker::default(),
            "SAVEPOINT" => self.savepoints.push(word(1).to_owned()),
            "RELEASE" => {
                let name = match word(1) {
                    "SAVEPOINT" => word(2),
                    name => name,
                };
                if let Some(at) = self.savepoints.iter().rposition(|s| s == name) {
                    self.savepoints.truncate(at);
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn savepoints_open_and_close_transactions() {
        let mut transaction = TransactionTracker::default();
        for (sql, open) in [
            ("SAVEPOINT a", true),
            ("SAVEPOINT b", true),
            ("ROLLBACK TO a", true),
            ("RELEASE a", false),
            ("BEGIN", true),
            ("SAVEPOINT a", true),
            ("RELEASE SAVEPOINT a", true),
            ("COMMIT", false),
        ] {
            transaction.record_statement(sql, true, false);
            let expected = match open {
                true => TransactionStatus::InTransaction,
                false => TransactionStatus::Idle,
            };
            assert_eq!(transaction.status(), expected, "after {sql}");
        }
    }
}
