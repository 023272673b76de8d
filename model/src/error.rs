//! Database errors and their portable classification.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The beginning of the message of an `unsupported` error.
const NOT_MODELED: &str = "not modeled: ";

/// A portable error category. Errors are grouped by how the caller should react, so that one retry
/// loop works for every server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ErrorClass {
    /// The transaction conflicted with another one. Retry the whole transaction (40001, 1020,
    /// SQLite 517).
    Serialization,
    /// The transaction was chosen as a deadlock victim. Retry the whole transaction (40P01, 1213,
    /// 1467, 3058).
    Deadlock,
    /// A lock was not available in time (`NOWAIT`, lock timeouts, `SQLITE_BUSY`). Whether to retry
    /// is up to the caller.
    Contention,
    /// A unique constraint was violated (23505, 1062, SQLite 1555 and 2067).
    Unique,
    /// A foreign key, not-null, check or exclusion constraint was violated (other 23xxx codes).
    Constraint,
    /// The statement was canceled or timed out (57014, 1317, 3024).
    Cancelled,
    /// The transaction has already failed and must be rolled back. The earlier error determines
    /// whether to retry (25P02).
    TransactionAborted,
    /// The connection was lost. A statement in flight may or may not have taken effect.
    ConnectionLost,
    /// The statement is invalid: bad syntax, an unknown name, or a wrong type or value.
    Invalid,
    /// The simulator does not support the statement. A real server never returns this.
    Unsupported,
    /// Any other error.
    Other,
}

impl ErrorClass {
    /// All classes, with their names in scenario files.
    pub const NAMED: [(&'static str, ErrorClass); 11] = [
        ("serialization", ErrorClass::Serialization),
        ("deadlock", ErrorClass::Deadlock),
        ("contention", ErrorClass::Contention),
        ("unique", ErrorClass::Unique),
        ("constraint", ErrorClass::Constraint),
        ("cancelled", ErrorClass::Cancelled),
        ("transaction-aborted", ErrorClass::TransactionAborted),
        ("connection-lost", ErrorClass::ConnectionLost),
        ("invalid", ErrorClass::Invalid),
        ("unsupported", ErrorClass::Unsupported),
        ("other", ErrorClass::Other),
    ];

    /// Returns the name used in scenario files.
    pub fn name(self) -> &'static str {
        Self::NAMED
            .iter()
            .find(|(_, class)| *class == self)
            .map_or("other", |(name, _)| name)
    }

    /// Classifies a PostgreSQL SQLSTATE (PostgreSQL manual, appendix A).
    pub fn from_sqlstate(code: &str) -> ErrorClass {
        match code {
            "40001" => ErrorClass::Serialization,
            "40P01" => ErrorClass::Deadlock,
            "55P03" => ErrorClass::Contention,
            "23505" => ErrorClass::Unique,
            "57014" => ErrorClass::Cancelled,
            "25P02" => ErrorClass::TransactionAborted,
            "57P01" | "57P02" | "57P03" | "57P05" | "25P03" | "25P04" => ErrorClass::ConnectionLost,
            _ => match code.get(..2) {
                Some("08") => ErrorClass::ConnectionLost,
                Some("23") => ErrorClass::Constraint,
                Some("42" | "22" | "21" | "0A" | "2B" | "3F" | "25") => ErrorClass::Invalid,
                _ => ErrorClass::Other,
            },
        }
    }
}

impl ErrorClass {
    /// Classifies a MySQL or MariaDB error number, falling back to its SQLSTATE (MySQL manual,
    /// "Server Error Message Reference"; MariaDB's "Error Codes").
    pub fn from_errno(number: u16, sqlstate: &str) -> ErrorClass {
        match number {
            // ER_CHECKREAD: under snapshot isolation, a row changed after the transaction's read
            // view was created.
            1020 => ErrorClass::Serialization,
            // MariaDB reports 1467 for a deadlock in the wait for an `AUTO_INCREMENT` value. A timeout
            // of that wait has the same number, so the error alone does not tell the two apart.
            1213 | 1467 | 3058 => ErrorClass::Deadlock,
            1205 | 3572 => ErrorClass::Contention,
            1062 | 1586 => ErrorClass::Unique,
            1048 | 1216 | 1217 | 1364 | 1451 | 1452 | 3819 | 4025 => ErrorClass::Constraint,
            1317 | 1969 | 3024 => ErrorClass::Cancelled,
            1053 | 1152 | 1158..=1161 | 1927 | 2006 | 2013 | 4031 => ErrorClass::ConnectionLost,
            _ => match sqlstate.get(..2) {
                Some("08") => ErrorClass::ConnectionLost,
                Some("23") => ErrorClass::Constraint,
                Some("21" | "22" | "25" | "42") => ErrorClass::Invalid,
                _ => ErrorClass::Other,
            },
        }
    }

    /// Classifies a SQLite extended result code (SQLite documentation, "Result and Error Codes").
    pub fn from_sqlite_code(code: u32) -> ErrorClass {
        match code {
            // SQLITE_BUSY_SNAPSHOT: the transaction reads a stale snapshot and cannot write.
            517 => ErrorClass::Serialization,
            1555 | 2067 => ErrorClass::Unique,
            _ => match code & 0xff {
                5 | 6 => ErrorClass::Contention,
                9 => ErrorClass::Cancelled,
                19 => ErrorClass::Constraint,
                1 | 8 | 18 | 20 | 21 | 25 => ErrorClass::Invalid,
                _ => ErrorClass::Other,
            },
        }
    }
}

impl fmt::Display for ErrorClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The `DETAIL` text that marks a syntax error as coming from a simulator's parser, which may
/// reject valid SQL. See [`DbError::is_parser_failure`].
const PARSER_FAILURE: &str = "the SQL is invalid or unsupported";

/// An error as reported by the server, with its portable [`ErrorClass`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error("{code}: {}", self.full_message())]
pub struct DbError {
    /// The error's category, which indicates how to react.
    pub class: ErrorClass,
    /// The SQLSTATE, MySQL error number or SQLite extended result code, as text: `40001`, `1213`,
    /// `517`.
    pub code: Arc<str>,
    /// The server's message, without the severity.
    pub message: Arc<str>,
    /// The server's DETAIL, if any.
    pub detail: Option<Arc<str>>,
    /// The violated constraint, if the server names one.
    pub constraint: Option<Arc<str>>,
    /// The byte offset of the error in the statement text, if known.
    pub position: Option<usize>,
    /// The five-character SQLSTATE of a MySQL or MariaDB error, whose `code` is a number. Not
    /// serialized. It is stored inline because many functions return this type, which should stay
    /// small.
    #[serde(skip)]
    pub state: Option<[u8; 5]>,
}

impl DbError {
    /// Creates a PostgreSQL error, deriving its class from the SQLSTATE.
    pub fn postgres(code: &str, message: impl Into<Arc<str>>) -> DbError {
        DbError::new(ErrorClass::from_sqlstate(code), code, message)
    }

    /// Creates a SQLite error, deriving its class from the extended result code.
    pub fn sqlite(code: u32, message: impl Into<Arc<str>>) -> DbError {
        DbError::new(
            ErrorClass::from_sqlite_code(code),
            &code.to_string(),
            message,
        )
    }

    /// Creates an error with no optional fields set.
    pub fn new(class: ErrorClass, code: &str, message: impl Into<Arc<str>>) -> DbError {
        DbError {
            class,
            code: code.into(),
            message: message.into(),
            detail: None,
            constraint: None,
            position: None,
            state: None,
        }
    }

    /// Creates a connection-lost error. A statement in flight may or may not have taken effect.
    pub fn connection_lost(message: impl Into<Arc<str>>) -> DbError {
        DbError::new(ErrorClass::ConnectionLost, "08006", message)
    }

    /// Creates an error for a feature that the simulator does not support, found at byte `position`
    /// of the statement.
    pub fn unsupported(feature: impl fmt::Display, position: Option<usize>) -> DbError {
        let mut error = DbError::new(
            ErrorClass::Unsupported,
            "unsupported",
            format!("{NOT_MODELED}{feature}"),
        );
        error.position = position;
        error
    }

    /// Returns the feature that was passed to [`DbError::unsupported`], or the whole message of any
    /// other error.
    pub fn feature(&self) -> &str {
        self.message.trim_start_matches(NOT_MODELED)
    }

    /// Returns the SQLSTATE, or `HY000` if the error has none.
    pub fn sqlstate(&self) -> &str {
        let sent = self.state.as_ref();
        match sent.and_then(|state| std::str::from_utf8(state).ok()) {
            Some(state) => state,
            None if self.code.len() == 5 => &self.code,
            None => "HY000",
        }
    }

    /// Returns whether the error indicates a mistake in the statement, such as bad syntax, an
    /// unknown name or a wrong type.
    ///
    /// This is true of the class [`ErrorClass::Invalid`], except for the errors that a correct
    /// statement can get from a race: those that depend on the data (a division by zero, a subquery
    /// with several rows), on the transaction state, or on an object that already exists.
    pub fn is_invalid_sql(&self) -> bool {
        /// Fragments of the messages with which SQLite rejects a correct statement because of the
        /// current data, schema or transaction state. All have the generic code `SQLITE_ERROR`.
        const SQLITE_STATES: [&str; 7] = [
            "transaction",
            "no such savepoint",
            "no such index",
            "already exists",
            "duplicate column",
            "integer overflow",
            "malformed JSON",
        ];
        let mentions = |words: &&str| self.message.contains(words);
        if self.class != ErrorClass::Invalid {
            return false;
        }
        match &*self.code {
            // SQLite reports most errors as SQLITE_ERROR (1), so the message decides. Test for
            // clear mistakes first, because their messages quote the statement, which may itself
            // contain a word such as "transaction". The codes 21 and 25 mean that parameters were
            // misused.
            "1" => {
                ["syntax error", "no such table", "no such column"]
                    .iter()
                    .any(mentions)
                    || !SQLITE_STATES.iter().any(mentions)
            }
            "21" | "25" => true,
            // MySQL and MariaDB: an object already exists or was already dropped, or a query that
            // must return one row returned several.
            "1007" | "1050" | "1051" | "1060" | "1061" | "1091" | "1304" | "1172" | "1242" => false,
            // One code reports a missing routine and a missing savepoint. The latter is gone after the
            // server has rolled back its transaction.
            "1305" => !self.message.starts_with("SAVEPOINT"),
            code if code.len() < 5 => {
                matches!(code, "1054" | "1064" | "1146")
                    || matches!(self.sqlstate().get(..2), Some("21" | "42"))
            }
            // PostgreSQL reports a position only for an error in the statement's text.
            _ if self.position.is_some() => true,
            "42P03" | "42P04" | "42P05" | "42P06" | "42P07" | "42701" | "42710" | "42723" => false,
            "0A000" => !mentions(&"cached plan"),
            code => matches!(code.get(..2), Some("42" | "3F")),
        }
    }

    /// Returns whether the server has rejected the values of a row, with a constraint violation or a
    /// data exception (SQLSTATE classes 23 and 22).
    pub fn is_about_rows(&self) -> bool {
        matches!(self.class, ErrorClass::Unique | ErrorClass::Constraint)
            || self.sqlstate().starts_with("22")
            // MariaDB reports a null in a column that becomes `NOT NULL` as truncated data.
            || &*self.code == "1265"
    }

    /// Returns whether a statement has failed because it gives no value to a `NOT NULL` column.
    pub fn is_not_null_violation(&self) -> bool {
        // The codes of PostgreSQL, of MySQL for a null and for a missing default, and of SQLite.
        self.class == ErrorClass::Constraint
            && matches!(&*self.code, "23502" | "1048" | "1364" | "1299")
    }

    /// Returns the name of the `CHECK` constraint that has rejected a row on PostgreSQL. The result is
    /// `None` for any other error, and on the other servers.
    pub fn violated_postgres_check(&self) -> Option<&str> {
        let is_check = self.class == ErrorClass::Constraint && &*self.code == "23514";
        self.constraint.as_deref().filter(|_| is_check)
    }

    /// Marks a syntax error from a simulator's parser, whose grammar is smaller than the server's.
    #[must_use]
    pub fn into_parser_failure(self) -> DbError {
        self.with_detail(PARSER_FAILURE)
    }

    /// Returns whether a simulator could not parse the statement, and cannot tell whether a real
    /// server would. The code and the message are those that the server gives for invalid syntax. A
    /// check in which such an error occurs never gets the verdict `holds`, even if the process
    /// handles the error.
    pub fn is_parser_failure(&self) -> bool {
        self.detail.as_deref() == Some(PARSER_FAILURE)
    }

    /// Returns the message to show to a user. That is the server's message, followed by a remark
    /// that the SQL may merely be unsupported if [`is_parser_failure`](Self::is_parser_failure) is
    /// true.
    pub fn full_message(&self) -> Cow<'_, str> {
        if self.is_parser_failure() {
            format!("{} ({PARSER_FAILURE})", self.message).into()
        } else {
            Cow::Borrowed(&self.message)
        }
    }

    /// Sets the SQLSTATE that accompanies a MySQL or MariaDB error number.
    #[must_use]
    pub fn with_sqlstate(mut self, state: &str) -> DbError {
        self.state = state.as_bytes().try_into().ok();
        self
    }

    /// Sets the byte offset of the error in the statement text.
    #[must_use]
    pub fn at(mut self, position: usize) -> DbError {
        self.position = Some(position);
        self
    }

    /// Sets the DETAIL field.
    #[must_use]
    pub fn with_detail(mut self, detail: impl Into<Arc<str>>) -> DbError {
        self.detail = Some(detail.into());
        self
    }

    /// Sets the name of the violated constraint.
    #[must_use]
    pub fn with_constraint(mut self, constraint: impl Into<Arc<str>>) -> DbError {
        self.constraint = Some(constraint.into());
        self
    }
}
