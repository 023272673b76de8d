//! The server versions that Rowlock simulates.
//!
//! A version is a release series, such as PostgreSQL 18 or MariaDB 11.8. It is listed here only if
//! its simulator has been compared with a real server of that series.

use std::fmt;
use std::str::FromStr;

use crate::dialect::{Dialect, UnknownName};

/// A major version of PostgreSQL. Newer versions compare as greater, and the default is the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PostgresVersion {
    /// PostgreSQL 15.
    V15,
    /// PostgreSQL 16.
    V16,
    /// PostgreSQL 17.
    V17,
    /// PostgreSQL 18.
    #[default]
    V18,
}

/// A release series of MySQL. Newer versions compare as greater, and the default is the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MySqlVersion {
    /// MySQL 8.0.
    V8_0,
    /// MySQL 8.4.
    V8_4,
    /// MySQL 9.7, which has no built-in `MD5()`, and checks foreign keys outside of InnoDB.
    #[default]
    V9_7,
}

/// A release series of MariaDB. Newer versions compare as greater, and the default is the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum MariaDbVersion {
    /// MariaDB 10.11.
    V10_11,
    /// MariaDB 11.8, in which `innodb_snapshot_isolation` is on by default.
    #[default]
    V11_8,
}

/// A database product and its version. It is displayed as `PostgreSQL 18`, for example.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ServerVersion {
    /// A version of PostgreSQL.
    Postgres(PostgresVersion),
    /// A version of MySQL.
    MySql(MySqlVersion),
    /// A version of MariaDB.
    MariaDb(MariaDbVersion),
    /// SQLite 3.51.
    Sqlite,
}

impl ServerVersion {
    /// All versions, grouped by product, oldest first.
    pub const ALL: [ServerVersion; 10] = [
        ServerVersion::Postgres(PostgresVersion::V15),
        ServerVersion::Postgres(PostgresVersion::V16),
        ServerVersion::Postgres(PostgresVersion::V17),
        ServerVersion::Postgres(PostgresVersion::V18),
        ServerVersion::MySql(MySqlVersion::V8_0),
        ServerVersion::MySql(MySqlVersion::V8_4),
        ServerVersion::MySql(MySqlVersion::V9_7),
        ServerVersion::MariaDb(MariaDbVersion::V10_11),
        ServerVersion::MariaDb(MariaDbVersion::V11_8),
        ServerVersion::Sqlite,
    ];

    /// Returns the versions of a product, oldest first.
    pub fn all_of(dialect: Dialect) -> impl Iterator<Item = ServerVersion> {
        let all = ServerVersion::ALL.into_iter();
        all.filter(move |version| version.dialect() == dialect)
    }

    /// Returns the version of `dialect` that has this number, such as `18` or `11.8`.
    ///
    /// # Errors
    /// Fails if that version is not simulated. The message lists those that are.
    pub fn from_number(dialect: Dialect, number: &str) -> Result<ServerVersion, VersionError> {
        let found = ServerVersion::all_of(dialect).find(|version| version.number() == number);
        found.ok_or_else(|| VersionError::Version {
            dialect,
            number: number.to_owned(),
        })
    }

    /// Returns the version that a real server belongs to, given its description, such as
    /// `PostgreSQL 15.18` or `11.8.9-MariaDB`. Returns `None` if that version is not simulated.
    pub fn from_release(dialect: Dialect, description: &str) -> Option<ServerVersion> {
        let release = description.trim_start_matches(|c: char| !c.is_ascii_digit());
        ServerVersion::all_of(dialect).find(|version| {
            let rest = release.strip_prefix(version.number());
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()))
        })
    }

    /// Returns the product.
    pub fn dialect(self) -> Dialect {
        match self {
            ServerVersion::Postgres(_) => Dialect::Postgres,
            ServerVersion::MySql(_) => Dialect::MySql,
            ServerVersion::MariaDb(_) => Dialect::MariaDb,
            ServerVersion::Sqlite => Dialect::Sqlite,
        }
    }

    /// Returns the version number, such as `18` or `11.8`.
    pub fn number(self) -> &'static str {
        match self {
            ServerVersion::Postgres(PostgresVersion::V15) => "15",
            ServerVersion::Postgres(PostgresVersion::V16) => "16",
            ServerVersion::Postgres(PostgresVersion::V17) => "17",
            ServerVersion::Postgres(PostgresVersion::V18) => "18",
            ServerVersion::MySql(MySqlVersion::V8_0) => "8.0",
            ServerVersion::MySql(MySqlVersion::V8_4) => "8.4",
            ServerVersion::MySql(MySqlVersion::V9_7) => "9.7",
            ServerVersion::MariaDb(MariaDbVersion::V10_11) => "10.11",
            ServerVersion::MariaDb(MariaDbVersion::V11_8) => "11.8",
            ServerVersion::Sqlite => "3.51",
        }
    }
}

fn product_name(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => "PostgreSQL",
        Dialect::MySql => "MySQL",
        Dialect::MariaDb => "MariaDB",
        Dialect::Sqlite => "SQLite",
    }
}

impl fmt::Display for ServerVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", product_name(self.dialect()), self.number())
    }
}

/// A database as files and the command line name it: `postgres`, or `postgres:18`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum DatabaseName {
    /// A product without a version.
    Product(Dialect),
    /// One version of a product.
    Version(ServerVersion),
}

impl DatabaseName {
    /// Returns the name of `version` if there is one, and the name of `dialect` otherwise.
    pub fn new(dialect: Dialect, version: Option<ServerVersion>) -> DatabaseName {
        version.map_or(DatabaseName::Product(dialect), DatabaseName::Version)
    }

    /// Returns the product.
    pub fn dialect(self) -> Dialect {
        match self {
            DatabaseName::Product(dialect) => dialect,
            DatabaseName::Version(version) => version.dialect(),
        }
    }

    /// Returns the version, if the name includes one.
    pub fn version(self) -> Option<ServerVersion> {
        match self {
            DatabaseName::Product(_) => None,
            DatabaseName::Version(version) => Some(version),
        }
    }

    /// Returns whether the name refers to `version`. A product's name refers to all its versions.
    pub fn includes(self, version: ServerVersion) -> bool {
        self.dialect() == version.dialect()
            && self.version().is_none_or(|required| required == version)
    }
}

impl fmt::Display for DatabaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DatabaseName::Product(dialect) => dialect.fmt(f),
            DatabaseName::Version(version) => {
                f.pad(&format!("{}:{}", version.dialect(), version.number()))
            }
        }
    }
}

impl FromStr for DatabaseName {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<DatabaseName, VersionError> {
        match text.split_once(':') {
            None => Ok(DatabaseName::Product(text.parse()?)),
            Some((name, number)) => {
                ServerVersion::from_number(name.parse()?, number).map(DatabaseName::Version)
            }
        }
    }
}

/// The error returned for a database or version that is not simulated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// The product is unknown.
    #[error(transparent)]
    Product(#[from] UnknownName),
    /// The product has no simulated version with this number.
    #[error(
        "unknown {} version `{number}`; expected one of: {}",
        product_name(*.dialect),
        numbers(*.dialect)
    )]
    Version {
        /// The database product whose version is unknown.
        dialect: Dialect,
        /// The number that was given.
        number: String,
    },
}

fn numbers(dialect: Dialect) -> String {
    let all = ServerVersion::all_of(dialect).map(ServerVersion::number);
    all.collect::<Vec<_>>().join(", ")
}

/// The version of each database product that is simulated if the user names the product without a
/// version. The default is the newest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefaultVersions {
    /// The version of PostgreSQL.
    pub postgres: PostgresVersion,
    /// The version of MySQL.
    pub mysql: MySqlVersion,
    /// The version of MariaDB.
    pub mariadb: MariaDbVersion,
}

impl DefaultVersions {
    /// The versions of the real servers on which Rowlock's own tests and corpus were recorded.
    pub const RECORDED: DefaultVersions = DefaultVersions {
        postgres: PostgresVersion::V15,
        mysql: MySqlVersion::V9_7,
        mariadb: MariaDbVersion::V10_11,
    };

    /// Returns the version that a name refers to.
    pub fn resolve(self, name: DatabaseName) -> ServerVersion {
        match name {
            DatabaseName::Version(version) => version,
            DatabaseName::Product(Dialect::Postgres) => ServerVersion::Postgres(self.postgres),
            DatabaseName::Product(Dialect::MySql) => ServerVersion::MySql(self.mysql),
            DatabaseName::Product(Dialect::MariaDb) => ServerVersion::MariaDb(self.mariadb),
            DatabaseName::Product(Dialect::Sqlite) => ServerVersion::Sqlite,
        }
    }

    /// Makes `version` the default of its product.
    #[must_use]
    pub fn with(self, version: ServerVersion) -> DefaultVersions {
        match version {
            ServerVersion::Postgres(postgres) => DefaultVersions { postgres, ..self },
            ServerVersion::MySql(mysql) => DefaultVersions { mysql, ..self },
            ServerVersion::MariaDb(mariadb) => DefaultVersions { mariadb, ..self },
            ServerVersion::Sqlite => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        for version in ServerVersion::ALL {
            let name = DatabaseName::Version(version);
            assert_eq!(name.to_string().parse(), Ok(name));
        }
    }

    #[test]
    fn a_release_belongs_to_its_series() {
        let series = |dialect, text| ServerVersion::from_release(dialect, text).map(|v| v.number());
        assert_eq!(series(Dialect::Postgres, "PostgreSQL 15.18"), Some("15"));
        assert_eq!(series(Dialect::Postgres, "PostgreSQL 14.15"), None);
        assert_eq!(series(Dialect::MySql, "MySQL 8.0.33"), Some("8.0"));
        assert_eq!(series(Dialect::MySql, "MySQL 8.3.0"), None);
        assert_eq!(series(Dialect::MariaDb, "11.8.9-MariaDB"), Some("11.8"));
        assert_eq!(series(Dialect::MariaDb, "MariaDB 11.80.1"), None);
    }
}
