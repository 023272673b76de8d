//! The metadata that MySQL's protocol sends along with the rows and counts of a statement.
//!
//! The requests are those of [`protocol`](crate::protocol). See "Client/Server Protocol" in MySQL's
//! source documentation.

use std::sync::Arc;

/// The MySQL-specific part of a [`SessionReport`](crate::protocol::SessionReport).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MySqlReport {
    /// The status after the request.
    pub status: SessionStatus,
    /// One entry for each result of the request, in order. Each result set of a `CALL` has its own.
    pub results: Vec<ResultMetadata>,
    /// The number of parameters of a statement that was prepared.
    pub parameters: usize,
    /// The current database after the request.
    pub database: Arc<str>,
    /// The user databases, if the request has initialized the session. Empty if they have never changed.
    pub databases: Vec<Arc<str>>,
}

/// The status flags of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SessionStatus {
    /// Whether `autocommit` is on.
    pub is_autocommit: bool,
    /// Whether a transaction is open.
    pub is_in_transaction: bool,
    /// Whether a read-only transaction is open.
    pub is_read_only: bool,
}

/// The protocol-level information about one result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ResultMetadata {
    /// The columns. Empty if the statement has no result set.
    pub columns: Arc<[ColumnDefinition]>,
    /// The insert ID (`mysql_insert_id`), or 0.
    pub insert_id: i64,
    /// The information string (`mysql_info`). Empty if there is none or it is not modeled.
    pub info: Arc<str>,
    /// The status after the statement.
    pub status: SessionStatus,
}

/// A result column, as in a `ColumnDefinition41` packet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ColumnDefinition {
    /// The name or alias.
    pub name: Arc<str>,
    /// The name or alias of the column's table. Empty for an expression.
    pub table: Arc<str>,
    /// The names of the stored table and of its column, if it is one.
    pub origin: Option<(Arc<str>, Arc<str>)>,
    /// The type, as a value of `enum_field_types`.
    pub type_code: u8,
    /// Whether the values are text. Otherwise the character set is `binary`.
    pub is_text: bool,
    /// Whether the text is JSON, for which MariaDB has no type.
    pub is_json: bool,
    /// The maximum length of a value's text, in bytes.
    pub length: u32,
    /// The column definition flags, such as `NOT_NULL_FLAG`.
    pub flags: u16,
    /// The number of fractional digits, or 31 if it is not fixed.
    pub decimals: u8,
}
