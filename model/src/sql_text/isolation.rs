//! Finds the isolation level that a statement chooses.

use std::ops::Range;

use super::Token::{self, Symbol};
use super::{Statement, TransactionControl};
use crate::{Dialect, Isolation};

/// The isolation level that a statement such as `BEGIN` or `SET` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelChoice {
    /// The level.
    pub level: Isolation,
    /// Whether the level becomes the default of the session. Otherwise it applies to one
    /// transaction: the current one on PostgreSQL, and the next one on MySQL and MariaDB.
    pub is_for_session: bool,
    /// The bytes of the [source](Statement::source) that name the level.
    pub bytes: Range<usize>,
    notation: Notation,
}

/// The ways to write a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Notation {
    /// As in `ISOLATION LEVEL READ COMMITTED`.
    Keywords,
    /// As in `'read committed'`.
    PostgresValue,
    /// As in `'READ-COMMITTED'`.
    MySqlValue,
}

impl LevelChoice {
    /// Returns the text that chooses `level` if it replaces [`bytes`](Self::bytes).
    pub fn text_for(&self, level: Isolation) -> String {
        let keywords = level.name().to_uppercase();
        match self.notation {
            Notation::Keywords => keywords,
            Notation::PostgresValue => format!("'{level}'"),
            Notation::MySqlValue => format!("'{}'", keywords.replace(' ', "-")),
        }
    }
}

impl Statement<'_> {
    /// Returns the isolation level that the statement chooses for its own session or transaction.
    /// Returns `None` if it chooses none, or if the level is not a constant.
    pub fn level_choice(&self) -> Option<LevelChoice> {
        if self.transaction_control() == Some(TransactionControl::Begin) {
            return self.level_clause(false);
        }
        if !self.is(0, &["set"]) || self.is(1, &["global", "persist", "persist_only"]) {
            return None;
        }
        // PostgreSQL ignores `SESSION` in `SET SESSION TRANSACTION`.
        let is_for_session = match self.dialect() {
            Dialect::Postgres => self.has_phrase(&["session", "characteristics"]),
            _ => self.is(1, &["session", "local"]),
        };
        self.level_clause(is_for_session).or_else(|| {
            let mut items = self.list(1).into_iter();
            items.find_map(|item| self.level_assignment(item))
        })
    }

    /// Reads the clause `ISOLATION LEVEL`.
    fn level_clause(&self, is_for_session: bool) -> Option<LevelChoice> {
        let mut positions = 0..self.tokens().len();
        let start = positions.rfind(|at| self.is_phrase(*at, &["isolation", "level"]))? + 2;
        Isolation::ALL.into_iter().find_map(|level| {
            let words = Vec::from_iter(level.name().split(' '));
            self.is_phrase(start, &words).then(|| LevelChoice {
                level,
                is_for_session,
                bytes: self.bytes(start..start + words.len()),
                notation: Notation::Keywords,
            })
        })
    }

    /// Reads an item of `SET`, such as `default_transaction_isolation TO 'serializable'`.
    fn level_assignment(&self, item: Range<usize>) -> Option<LevelChoice> {
        let is_operator = |token: &Token| matches!(token, Symbol('=' | ':')) || token.is("to");
        let tokens = &self.tokens()[item.clone()];
        let (target, rest) = tokens.split_at(tokens.iter().position(is_operator)?);
        let (name, scope) = target.split_last()?;
        let value = match &rest[rest.iter().rposition(is_operator)? + 1..] {
            [Token::Text(value)] => value.as_deref()?,
            [value] => value.name()?,
            _ => return None,
        };
        let is_session = |word: &Token| word.is("session") || word.is("local");
        let name = name.name()?.to_ascii_lowercase();
        let (is_for_session, notation) = match (self.dialect(), &*name, scope) {
            (Dialect::Postgres, _, [.., Symbol('.')]) => return None,
            (Dialect::Postgres, "default_transaction_isolation", _) => {
                (true, Notation::PostgresValue)
            }
            (Dialect::Postgres, "transaction_isolation", _) => (false, Notation::PostgresValue),
            (Dialect::MySql | Dialect::MariaDb, "transaction_isolation" | "tx_isolation", _) => {
                // MySQL manual, "SET TRANSACTION Statement", "Transaction Characteristic Scope".
                let is_for_session = match scope {
                    [] => true,
                    [word] | [Symbol('@'), Symbol('@'), word, Symbol('.')] if is_session(word) => {
                        true
                    }
                    [Symbol('@'), Symbol('@')] => false,
                    _ => return None,
                };
                (is_for_session, Notation::MySqlValue)
            }
            _ => return None,
        };
        Some(LevelChoice {
            level: Isolation::of_setting(value)?,
            is_for_session,
            bytes: self.bytes(item.end - 1..item.end),
            notation,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes the choice of `sql`, and the text that would choose READ COMMITTED in its place.
    fn choice(sql: &str, dialect: Dialect) -> Option<String> {
        let choice = Statement::parse(sql, dialect)?.level_choice()?;
        let scope = if choice.is_for_session {
            "session"
        } else {
            "transaction"
        };
        let new = choice.text_for(Isolation::ReadCommitted);
        let old = &sql[choice.bytes];
        Some(format!("{scope} {}: {old} > {new}", choice.level))
    }

    #[test]
    fn postgres_chooses_levels() {
        let keywords = "transaction repeatable read: Repeatable  Read > READ COMMITTED";
        for (sql, expected) in [
            ("BEGIN ISOLATION LEVEL Repeatable  Read", Some(keywords)),
            (
                "start transaction read write, isolation level Repeatable  Read;",
                Some(keywords),
            ),
            (
                "SET SESSION TRANSACTION ISOLATION LEVEL Repeatable  Read",
                Some(keywords),
            ),
            (
                "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                Some("session serializable: SERIALIZABLE > READ COMMITTED"),
            ),
            (
                "SET default_transaction_isolation TO serializable",
                Some("session serializable: serializable > 'read committed'"),
            ),
            (
                "SET LOCAL transaction_isolation = 'REPEATABLE READ'",
                Some("transaction repeatable read: 'REPEATABLE READ' > 'read committed'"),
            ),
            ("BEGIN /* ISOLATION LEVEL SERIALIZABLE */", None),
            ("SET app.transaction_isolation = 'serializable'", None),
            ("SET default_transaction_isolation TO DEFAULT", None),
            ("SHOW TRANSACTION ISOLATION LEVEL", None),
            ("UPDATE t SET transaction_isolation = 'serializable'", None),
        ] {
            assert_eq!(choice(sql, Dialect::Postgres).as_deref(), expected, "{sql}");
        }
    }

    #[test]
    fn mysql_chooses_levels() {
        let session = "session repeatable read: 'REPEATABLE-READ' > 'READ-COMMITTED'";
        for (sql, expected) in [
            (
                "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                Some("transaction serializable: SERIALIZABLE > READ COMMITTED"),
            ),
            (
                "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
                Some("session serializable: SERIALIZABLE > READ COMMITTED"),
            ),
            (
                "SET autocommit = 0, tx_isolation := 'REPEATABLE-READ'",
                Some(session),
            ),
            (
                "SET @@session.transaction_isolation = 'REPEATABLE-READ'",
                Some(session),
            ),
            (
                "SET @@transaction_isolation = 'SERIALIZABLE'",
                Some("transaction serializable: 'SERIALIZABLE' > 'READ-COMMITTED'"),
            ),
            ("SET GLOBAL TRANSACTION ISOLATION LEVEL SERIALIZABLE", None),
            ("SET @@global.tx_isolation = 'SERIALIZABLE'", None),
            ("SET @tx_isolation = 'SERIALIZABLE'", None),
            ("SET tx_isolation = @serializable", None),
        ] {
            assert_eq!(choice(sql, Dialect::MySql).as_deref(), expected, "{sql}");
        }
    }
}
