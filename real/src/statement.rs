//! Derives from SQL text the information that SQLite and MySQL do not report: the command tag and,
//! for SQLite, the transaction status. Only words outside quotes and comments are considered.

use std::sync::Arc;

use rowlock_model::sql_text;
use rowlock_model::{Dialect, TransactionStatus};

/// Iterates over the words, semicolons and parentheses in `sql`.
fn tokens(sql: &str, dialect: Dialect) -> impl Iterator<Item = &str> {
    let mut at = 0;
    std::iter::from_fn(move || {
        while at < sql.len() {
            let rest = &sql[at..];
            let first = rest.chars().next()?;
            let length = if let Some(end) = sql_text::skip_quoted_or_comment(sql, at, dialect) {
                end - at
            } else if first.is_alphanumeric() || first == '_' {
                rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '$')
                    .unwrap_or(rest.len())
            } else {
                first.len_utf8()
            };
            at += length;
            let is_word = first.is_alphanumeric() || first == '_';
            if is_word || matches!(first, ';' | '(' | ')') {
                return Some(&rest[..length]);
            }
        }
        None
    })
}

/// Returns whether `sql` contains a word or parenthesis outside quotes and comments.
pub(crate) fn has_command(sql: &str, dialect: Dialect) -> bool {
    tokens(sql, dialect).any(|token| token != ";")
}

/// Returns the first `n` tokens of a statement in uppercase.
fn leading_tokens(sql: &str, dialect: Dialect, n: usize) -> Vec<String> {
    tokens(sql, dialect)
        .take(n)
        .map(|token| token.to_ascii_uppercase())
        .collect()
}

/// Returns the command tag that PostgreSQL would send for the statement.
pub(crate) fn command_tag(sql: &str, dialect: Dialect) -> Arc<str> {
    let first = leading_tokens(sql, dialect, 4);
    let Some(verb) = first.first() else {
        return "".into();
    };
    match verb.as_str() {
        "END" => "COMMIT".into(),
        // PostgreSQL's name for this command.
        "START" if first.get(1).is_some_and(|word| word == "TRANSACTION") => {
            "START TRANSACTION".into()
        }
        "CREATE" | "DROP" | "ALTER" => {
            let object = first[1..]
                .iter()
                .find(|w| !matches!(w.as_str(), "TEMP" | "TEMPORARY" | "UNIQUE" | "VIRTUAL"));
            match object {
                Some(object) => format!("{verb} {object}").into(),
                None => verb.as_str().into(),
            }
        }
        "LOCK" | "UNLOCK" => format!("{verb} TABLES").into(),
        "TRUNCATE" | "RENAME" => format!("{verb} TABLE").into(),
        "WITH" => verb_after_with(sql, dialect).into(),
        "VALUES" => "SELECT".into(),
        verb => verb.into(),
    }
}

/// Returns the main command of a `WITH` statement: the first command keyword outside parentheses.
fn verb_after_with(sql: &str, dialect: Dialect) -> &'static str {
    let mut depth = 0i32;
    for token in tokens(sql, dialect) {
        match token {
            "(" => depth += 1,
            ")" => depth -= 1,
            word if depth == 0 => {
                let verbs = ["SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE"];
                let verb = verbs.iter().find(|v| word.eq_ignore_ascii_case(v));
                if let Some(verb) = verb {
                    return verb;
                }
            }
            _ => {}
        }
    }
    "SELECT"
}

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
    fn command_tag_matches_postgres() {
        assert_eq!(
            &*command_tag("-- x\n create unique index i on t(a)", Dialect::Sqlite),
            "CREATE INDEX"
        );
        assert_eq!(
            &*command_tag("WITH a AS (SELECT 1) DELETE FROM t", Dialect::Sqlite),
            "DELETE"
        );
        assert_eq!(&*command_tag("END", Dialect::Sqlite), "COMMIT");
        assert_eq!(
            &*command_tag("start transaction read only", Dialect::MySql),
            "START TRANSACTION"
        );
    }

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
