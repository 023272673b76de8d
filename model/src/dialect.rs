//! Database products and transaction isolation levels.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A database product that Rowlock can simulate and replay schedules on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// Oracle MySQL (InnoDB).
    MySql,
    /// MariaDB (InnoDB).
    MariaDb,
    /// SQLite.
    Sqlite,
}

impl Dialect {
    /// All dialects, in report order.
    pub const ALL: [Dialect; 4] = [
        Dialect::Postgres,
        Dialect::MySql,
        Dialect::MariaDb,
        Dialect::Sqlite,
    ];

    /// Returns the name used in files and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Dialect::Postgres => "postgres",
            Dialect::MySql => "mysql",
            Dialect::MariaDb => "mariadb",
            Dialect::Sqlite => "sqlite",
        }
    }
}

impl fmt::Display for Dialect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The error returned when parsing an unknown dialect or isolation level.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown {kind} `{name}`; expected one of: {expected}")]
pub struct UnknownName {
    kind: &'static str,
    name: String,
    expected: &'static str,
}

impl FromStr for Dialect {
    type Err = UnknownName;

    fn from_str(s: &str) -> Result<Self, UnknownName> {
        Dialect::ALL
            .into_iter()
            .find(|d| d.name() == s)
            .ok_or_else(|| UnknownName {
                kind: "database",
                name: s.to_owned(),
                expected: "postgres, mysql, mariadb, sqlite",
            })
    }
}

/// A SQL-92 isolation level. Its exact semantics depend on the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Isolation {
    /// `READ UNCOMMITTED`.
    #[serde(rename = "read uncommitted")]
    ReadUncommitted,
    /// `READ COMMITTED`.
    #[serde(rename = "read committed")]
    ReadCommitted,
    /// `REPEATABLE READ`.
    #[serde(rename = "repeatable read")]
    RepeatableRead,
    /// `SERIALIZABLE`.
    #[serde(rename = "serializable")]
    Serializable,
}

impl Isolation {
    /// All levels, weakest first.
    pub const ALL: [Isolation; 4] = [
        Isolation::ReadUncommitted,
        Isolation::ReadCommitted,
        Isolation::RepeatableRead,
        Isolation::Serializable,
    ];

    /// Returns the lowercase name, as used in files and printed by servers.
    pub fn name(self) -> &'static str {
        match self {
            Isolation::ReadUncommitted => "read uncommitted",
            Isolation::ReadCommitted => "read committed",
            Isolation::RepeatableRead => "repeatable read",
            Isolation::Serializable => "serializable",
        }
    }

    /// Returns the level that the value of a server's setting names, such as `read committed` on
    /// PostgreSQL or `READ-COMMITTED` on MySQL.
    pub fn of_setting(value: &str) -> Option<Isolation> {
        value.to_ascii_lowercase().replace('-', " ").parse().ok()
    }
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Isolation {
    type Err = UnknownName;

    fn from_str(s: &str) -> Result<Self, UnknownName> {
        Isolation::ALL
            .into_iter()
            .find(|l| l.name() == s)
            .ok_or_else(|| UnknownName {
                kind: "isolation level",
                name: s.to_owned(),
                expected: "read uncommitted, read committed, repeatable read, serializable",
            })
    }
}
