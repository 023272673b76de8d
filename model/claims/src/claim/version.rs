//! Minimum server versions for the claim strategies.

use std::fmt;
use std::str::FromStr;

use rowlock_model::{Dialect, Host, Session, Value};

use super::error::{ClaimError, Phase};
use super::pool::Pool;
use super::table::ClaimStrategy;
use crate::REPLY_LIMIT;

/// The numeric part of a server's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Version {
    /// The major version.
    pub major: u32,
    /// The minor version, or 0 if absent.
    pub minor: u32,
    /// The patch version, or 0 if absent.
    pub patch: u32,
}

impl Version {
    pub(super) const fn new(major: u32, minor: u32, patch: u32) -> Version {
        Version {
            major,
            minor,
            patch,
        }
    }

    /// Returns the oldest server version that supports a strategy.
    fn minimum(dialect: Dialect, strategy: ClaimStrategy) -> Version {
        match (dialect, strategy) {
            // Needs hashtextextended, which is newer than SKIP LOCKED.
            (Dialect::Postgres, ClaimStrategy::Advisory) => Version::new(11, 0, 0),
            (Dialect::Postgres, _) => Version::new(9, 5, 0),
            // Needs SKIP LOCKED.
            (Dialect::MySql, _) => Version::new(8, 0, 1),
            (Dialect::MariaDb, _) => Version::new(10, 6, 0),
            // Needs UPDATE .. RETURNING.
            (Dialect::Sqlite, _) => Version::new(3, 35, 0),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The error returned when a version string does not start with a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid version string")]
pub struct ParseVersionError;

impl FromStr for Version {
    type Err = ParseVersionError;

    /// Parses a version as a server reports it, such as `10.11.14-MariaDB-0+deb12u2`, `8.0.36-log`
    /// or `15.18 (Debian ..)`. Skips the `5.5.5-` prefix that MariaDB adds for old clients.
    fn from_str(text: &str) -> Result<Version, ParseVersionError> {
        let text = match text.strip_prefix("5.5.5-") {
            Some(rest) if rest.contains("MariaDB") => rest,
            _ => text,
        };
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
        let mut numbers = text[..end.unwrap_or(text.len())].split('.');
        let mut next = || numbers.next().and_then(|number| number.parse().ok());
        Ok(Version {
            major: next().ok_or(ParseVersionError)?,
            minor: next().unwrap_or(0),
            patch: next().unwrap_or(0),
        })
    }
}

/// Queries the server's version and checks that it supports the claim strategy. [`run_worker`](super::run_worker)
/// does this when it starts.
///
/// # Errors
/// Returns [`ClaimError::ServerTooOld`] for MySQL before 8.0.1 and MariaDB before 10.6 (no
/// `SKIP LOCKED`), PostgreSQL before 9.5 (before 11 for the advisory strategy), and SQLite before
/// 3.35.
pub async fn check_server<H: Host>(
    pool: &Pool<H>,
    dialect: Dialect,
    strategy: ClaimStrategy,
) -> Result<Version, ClaimError> {
    let mut session = pool.acquire().await.map_err(ClaimError::Connect)?;
    let sql = match dialect {
        Dialect::Postgres => "SHOW server_version",
        Dialect::MySql | Dialect::MariaDb => "SELECT VERSION() AS version",
        Dialect::Sqlite => "SELECT sqlite_version() AS version",
    };
    let found = server_version(&mut session.own(), sql).await?;
    session.put_back();
    let floor = Version::minimum(dialect, strategy);
    if found >= floor {
        Ok(found)
    } else {
        Err(ClaimError::ServerTooOld {
            product: dialect,
            found,
            floor,
            strategy: strategy.name(),
        })
    }
}

/// Returns the version that the query `sql` reports on `session`.
pub(super) async fn server_version(
    session: &mut impl Session,
    sql: &str,
) -> Result<Version, ClaimError> {
    session.limit_next_request(REPLY_LIMIT);
    let result = session.execute(sql, &[]).await;
    let result = result.map_err(|error| ClaimError::from_db_error(Phase::Claim, error))?;
    let text = result.scalar().and_then(Value::as_str).unwrap_or_default();
    text.parse().map_err(|_| {
        ClaimError::InvalidData(format!("`{text}` is not a valid server version").into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_servers_write_them() {
        let read = |text: &str| text.parse::<Version>().map(|v| v.to_string());
        assert_eq!(read("10.11.14-MariaDB-0+deb12u2").unwrap(), "10.11.14");
        assert_eq!(read("5.5.5-10.6.1-MariaDB-log").unwrap(), "10.6.1");
        assert_eq!(read("5.5.5-m3").unwrap(), "5.5.5");
        assert_eq!(read("8.0.36-log").unwrap(), "8.0.36");
        assert_eq!(read("15.18 (Debian 15.18-0+deb12u1)").unwrap(), "15.18.0");
        assert_eq!(read("17beta1").unwrap(), "17.0.0");
        assert_eq!(read("MariaDB"), Err(ParseVersionError));
        assert!("8.0.9".parse::<Version>().unwrap() < "8.0.10".parse().unwrap());
    }
}
