//! The live servers and databases that a run can target, and how to connect to them.

use std::str::FromStr;

use rowlock_model::{DbError, Dialect, ServerVersion};

use crate::error::UrlError;
use crate::mysql::MySqlTarget;
use crate::postgres::PostgresTarget;
use crate::server::Flavor;
use crate::server::clock::ServerClock;
use crate::session::LiveSession;
use crate::sqlite::{Journal, SqliteTarget};

/// A server to run on, as specified by `--on`.
///
/// * `postgres`: a throwaway server started from installed binaries.
/// * `mysql`, `mariadb`: likewise. `postgres:18` and `mariadb:11.8` select a version.
/// * `sqlite`, `sqlite:wal`: a temporary file with a rollback journal or a write-ahead log.
/// * `postgres://...`, `mysql://...`, `mariadb://...`: an existing database that is marked as
///   disposable; see [`Target::DISPOSABLE`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Target {
    /// A throwaway PostgreSQL server.
    Postgres,
    /// A throwaway PostgreSQL server of a specific version.
    PostgresVersion(String),
    /// A throwaway MySQL or MariaDB server, optionally of a specific version.
    MySql(Flavor, Option<String>),
    /// A temporary SQLite file.
    Sqlite(Journal),
    /// An existing PostgreSQL database.
    PostgresUrl(Box<PostgresTarget>),
    /// An existing database on a server that must be of the given dialect.
    MySqlUrl(Box<MySqlTarget>, Dialect),
}

/// The error for an invalid target. It may quote server names, but never URLs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TargetError {
    /// The name is not that of a known server.
    #[error(
        "unknown server `{0}`; expected postgres, mysql, mariadb (each with an optional :VERSION), \
         sqlite, sqlite:wal, or a URL (postgres://..., mysql://..., mariadb://...)"
    )]
    Unknown(String),
    /// The URL scheme is not supported.
    #[error(
        "URLs of the scheme `{0}` are not supported; expected postgres://..., mysql://... or \
         mariadb://..."
    )]
    Scheme(String),
    /// The URL is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
}

impl Target {
    /// The database comment that allows Rowlock to empty a database and terminate its sessions:
    /// `COMMENT ON DATABASE scratch IS 'rowlock: disposable'`. It must be the whole comment. A
    /// database whose name ends with `_rowlock` needs none. MySQL has no database comments, so only
    /// the name can be used there.
    pub const DISPOSABLE: &'static str = "rowlock: disposable";

    /// Returns the reason, for the user, why the target is no server whose clock Rowlock can set. This
    /// starts no server, and an installed one may still turn out to ignore that clock.
    pub fn clock_obstacle(&self) -> Option<&'static str> {
        match self {
            Target::Postgres | Target::PostgresVersion(_) => ServerClock::obstacle(),
            Target::MySql(..) => Some("Rowlock cannot set the clock of a MySQL or MariaDB server"),
            Target::PostgresUrl(_) | Target::MySqlUrl(..) => {
                Some("Rowlock does not change the clock of a server that it has not started")
            }
            Target::Sqlite(_) => Some("SQLite reads the clock of the process that it runs in"),
        }
    }

    /// Returns the version that the target requires of a throwaway PostgreSQL server, if it names one.
    pub(crate) fn postgres_version(&self) -> Option<&str> {
        match self {
            Target::PostgresVersion(version) => Some(version),
            _ => None,
        }
    }

    /// Returns the dialect of the target.
    pub fn dialect(&self) -> Dialect {
        match self {
            Target::Postgres | Target::PostgresVersion(_) | Target::PostgresUrl(_) => {
                Dialect::Postgres
            }
            Target::MySql(flavor, _) => flavor.dialect(),
            Target::MySqlUrl(_, dialect) => *dialect,
            Target::Sqlite(_) => Dialect::Sqlite,
        }
    }
}

/// A throwaway server of this version.
impl From<ServerVersion> for Target {
    fn from(version: ServerVersion) -> Target {
        let number = version.number().to_owned();
        match version {
            ServerVersion::Postgres(_) => Target::PostgresVersion(number),
            ServerVersion::MySql(_) => Target::MySql(Flavor::MySql, Some(number)),
            ServerVersion::MariaDb(_) => Target::MySql(Flavor::MariaDb, Some(number)),
            ServerVersion::Sqlite => Target::Sqlite(Journal::Rollback),
        }
    }
}

impl FromStr for Target {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<Target, TargetError> {
        match text {
            "sqlite" => return Ok(Target::Sqlite(Journal::Rollback)),
            "sqlite:wal" => return Ok(Target::Sqlite(Journal::Wal)),
            _ => {}
        }
        let (name, version) = match text.split_once(':') {
            Some((name, version)) => (name, Some(version)),
            None => (text, None),
        };
        let is_number = |text: &str| text.chars().all(|c| c.is_ascii_digit() || c == '.');
        if version.is_none_or(is_number) {
            let version = version.map(str::to_owned);
            match name {
                "postgres" => return Ok(version.map_or(Target::Postgres, Target::PostgresVersion)),
                "mysql" => return Ok(Target::MySql(Flavor::MySql, version)),
                "mariadb" => return Ok(Target::MySql(Flavor::MariaDb, version)),
                _ => {}
            }
        }
        match text.split_once("://") {
            Some(("postgres" | "postgresql", _)) => Ok(Target::PostgresUrl(Box::new(
                PostgresTarget::from_url(text)?,
            ))),
            Some(("mysql", _)) => Ok(Target::MySqlUrl(
                Box::new(MySqlTarget::from_url(text)?),
                Dialect::MySql,
            )),
            Some(("mariadb", _)) => Ok(Target::MySqlUrl(
                Box::new(MySqlTarget::from_url(text)?),
                Dialect::MariaDb,
            )),
            Some((scheme, _)) => Err(TargetError::Scheme(scheme.to_owned())),
            // Text containing `@` may be a URL without a scheme, and may contain a password.
            None if text.contains('@') => Err(UrlError::Malformed.into()),
            None => Err(TargetError::Unknown(text.to_owned())),
        }
    }
}

/// The parameters for opening a session on a live database.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Connector {
    /// Connects to PostgreSQL.
    Postgres(Box<PostgresTarget>),
    /// Opens an SQLite file.
    Sqlite(SqliteTarget),
    /// Connects to MySQL or MariaDB.
    MySql(Box<MySqlTarget>),
}

impl Connector {
    /// Opens a session. `application_name` is passed to servers that support it.
    ///
    /// # Errors
    /// Fails if the server is unreachable or rejects the connection.
    pub async fn connect(&self, application_name: Option<&str>) -> Result<LiveSession, DbError> {
        match self {
            Connector::Postgres(target) => {
                let link = match application_name {
                    Some(name) => target.with_application_name(name).connect().await?,
                    None => target.connect().await?,
                };
                Ok(LiveSession::from_postgres(link.with_statement_cache()))
            }
            // The MySQL protocol has no connection name.
            Connector::MySql(target) => Ok(LiveSession::from_mysql(target.connect().await?)),
            Connector::Sqlite(target) => Ok(LiveSession::from_sqlite(target.connect().await?)),
        }
    }
}

impl From<PostgresTarget> for Connector {
    fn from(target: PostgresTarget) -> Connector {
        Connector::Postgres(Box::new(target))
    }
}

impl From<MySqlTarget> for Connector {
    fn from(target: MySqlTarget) -> Connector {
        Connector::MySql(Box::new(target))
    }
}

impl From<SqliteTarget> for Connector {
    fn from(target: SqliteTarget) -> Connector {
        Connector::Sqlite(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_do_not_reveal_passwords() {
        for text in [
            "postgres://u:s3cret@[broken/db",
            "postgres://u:s3cret@host:port/db",
            "postgres://u:s3cret@host/db?sslmode=require",
            "postgres://u:1?s3cret=@host/db",
            "mysql://host/db?charset=s3cret!",
            "oracle://u:s3cret@host/db",
            "u:s3cret@host/db",
        ] {
            let error = text.parse::<Target>().unwrap_err();
            assert!(!format!("{error} {error:?}").contains("s3cret"), "{text}");
        }
        let target: Target = "postgres://u:s3cret@host/db".parse().unwrap();
        assert!(!format!("{target:?}").contains("s3cret"));
    }
}
