//! The commands that Rowlock tells apart without parsing a statement.

use serde::{Deserialize, Serialize};

use super::Statement;
use crate::Dialect;

/// The command of a statement, or of a command tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Verb {
    /// `SELECT`, `VALUES` or `TABLE`.
    Select,
    /// `INSERT`, also as an upsert.
    Insert,
    /// `UPDATE`.
    Update,
    /// `DELETE`.
    Delete,
    /// `MERGE`.
    Merge,
    /// `REPLACE`.
    Replace,
    /// `COPY`, in either direction.
    Copy,
    /// `TRUNCATE`.
    Truncate,
    /// `CALL`.
    Call,
    /// Any other command. See also [`Statement::transaction_control`].
    Other,
}

const KEYWORDS: [(&str, Verb); 11] = [
    ("SELECT", Verb::Select),
    ("INSERT", Verb::Insert),
    ("UPDATE", Verb::Update),
    ("DELETE", Verb::Delete),
    ("MERGE", Verb::Merge),
    ("REPLACE", Verb::Replace),
    ("COPY", Verb::Copy),
    ("TRUNCATE", Verb::Truncate),
    ("CALL", Verb::Call),
    ("VALUES", Verb::Select),
    ("TABLE", Verb::Select),
];

impl Verb {
    /// Returns the command of the first statement in `sql`.
    pub fn of(sql: &str, dialect: Dialect) -> Verb {
        let first = Statement::batch(sql, dialect).next();
        first.map_or(Verb::Other, |statement| statement.verb())
    }

    /// Returns the command of a tag such as `UPDATE` or `INSERT 0 1`, or of a keyword in any case.
    pub fn of_tag(tag: &str) -> Verb {
        let first = tag.split_once(' ').map_or(tag, |(first, _)| first);
        let found = KEYWORDS
            .iter()
            .find(|(keyword, _)| keyword.eq_ignore_ascii_case(first));
        found.map_or(Verb::Other, |(_, verb)| *verb)
    }

    /// Returns the command's keyword in uppercase, or an empty string for [`Other`](Verb::Other).
    pub fn keyword(self) -> &'static str {
        let found = KEYWORDS.iter().find(|(_, verb)| *verb == self);
        found.map_or("", |(keyword, _)| keyword)
    }

    /// Returns whether the command writes rows and reports their number.
    ///
    /// `COPY` may only read, and `TRUNCATE` reports no number. [`Statement::writes`] covers both.
    pub fn is_write(self) -> bool {
        matches!(
            self,
            Verb::Insert | Verb::Update | Verb::Delete | Verb::Merge | Verb::Replace
        )
    }

    /// Returns whether the count in the command's tag, as in `UPDATE 3`, may be a number of written
    /// rows. That includes `COPY`, whose tag does not show whether it has read or written.
    pub fn is_write_or_copy(self) -> bool {
        self.is_write() || self == Verb::Copy
    }
}

/// A command that begins or ends a transaction, or that manages its savepoints. The names of
/// savepoints are [normalized](super::fold) to lowercase.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TransactionControl {
    /// `BEGIN` or `START TRANSACTION`.
    Begin,
    /// `COMMIT` or `END`.
    Commit {
        /// Whether `AND CHAIN` starts the next transaction at once.
        chains: bool,
    },
    /// `ROLLBACK` or `ABORT`.
    Rollback {
        /// Whether `AND CHAIN` starts the next transaction at once.
        chains: bool,
    },
    /// `SAVEPOINT`.
    Savepoint(String),
    /// `ROLLBACK TO SAVEPOINT`.
    RollbackTo(String),
    /// `RELEASE SAVEPOINT`.
    Release(String),
}
