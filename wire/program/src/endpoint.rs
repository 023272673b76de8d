//! How a program finds its server.

use std::net::Ipv4Addr;
use std::process::Command;

use rowlock_supervisor::Address;

const HOST: &str = "127.0.0.1";

/// Inherited variables that could send a client to a real server, give it credentials for one, or
/// make it require encryption or authentication. See "Environment Variables" in the libpq manual.
const POSTGRES_VARIABLES: [&str; 20] = [
    "JDBC_DATABASE_PASSWORD",
    "PGCHANNELBINDING",
    "PGGSSENCMODE",
    "PGHOSTADDR",
    "PGLOADBALANCEHOSTS",
    "PGPASSFILE",
    "PGPASSWORD",
    "PGREQUIREAUTH",
    "PGREQUIREPEER",
    "PGREQUIRESSL",
    "PGSERVICE",
    "PGSERVICEFILE",
    "PGSSLCERT",
    "PGSSLCERTMODE",
    "PGSSLCRL",
    "PGSSLKEY",
    "PGSSLNEGOTIATION",
    "PGSSLROOTCERT",
    "PGSYSCONFDIR",
    "PGTARGETSESSIONATTRS",
];

/// The same for MySQL. See "Environment Variables" in the MySQL manual.
const MYSQL_VARIABLES: [&str; 7] = [
    "JDBC_DATABASE_PASSWORD",
    "MYSQL_GROUP_SUFFIX",
    "MYSQL_HOME",
    "MYSQL_PWD",
    "MYSQL_ROOT_PASSWORD",
    "MYSQL_UNIX_PORT",
    "MYSQL_URL",
];

/// The protocol that a server speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WireProtocol {
    /// That of PostgreSQL, in which the client speaks first.
    #[default]
    Postgres,
    /// That of MySQL and MariaDB, in which the server speaks first.
    MySql,
}

impl WireProtocol {
    /// Returns the port that clients assume unless they are told another.
    pub fn default_port(self) -> u16 {
        match self {
            WireProtocol::Postgres => 5432,
            WireProtocol::MySql => 3306,
        }
    }
}

/// The address of a server on 127.0.0.1 that needs no password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The protocol.
    pub protocol: WireProtocol,
    /// The TCP port.
    pub port: u16,
}

impl Endpoint {
    /// Returns the address of its socket.
    pub fn address(&self) -> Address {
        Address::Ip((Ipv4Addr::LOCALHOST, self.port).into())
    }

    /// Returns the connection URL. It has no query parameters, because drivers disagree on them.
    pub fn url(&self) -> String {
        match self.protocol {
            WireProtocol::Postgres => {
                format!("postgresql://postgres@{HOST}:{}/postgres", self.port)
            }
            WireProtocol::MySql => format!("mysql://root@{HOST}:{}/test", self.port),
        }
    }

    /// Returns the environment variables that direct common drivers to this server.
    pub fn environment(&self) -> Vec<(String, String)> {
        let (url, port) = (self.url(), &*self.port.to_string());
        let jdbc = match self.protocol {
            WireProtocol::Postgres => {
                format!("jdbc:postgresql://{HOST}:{port}/postgres?user=postgres&sslmode=disable")
            }
            WireProtocol::MySql => format!("jdbc:mysql://{HOST}:{port}/test?user=root"),
        };
        let specific: &[(&str, &str)] = match self.protocol {
            WireProtocol::Postgres => &[
                ("PGHOST", HOST),
                ("PGPORT", port),
                ("PGUSER", "postgres"),
                ("PGDATABASE", "postgres"),
                ("PGSSLMODE", "disable"),
            ],
            // The client library reads the first two. The others are a convention of applications.
            WireProtocol::MySql => &[
                ("MYSQL_HOST", HOST),
                ("MYSQL_TCP_PORT", port),
                ("MYSQL_PORT", port),
                ("MYSQL_USER", "root"),
                ("MYSQL_PASSWORD", ""),
                ("MYSQL_DATABASE", "test"),
            ],
        };
        let urls = [("DATABASE_URL", &*url), ("JDBC_DATABASE_URL", &*jdbc)];
        (urls.iter().chain(specific))
            .map(|&(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    /// Returns the names of the variables that a program must not inherit.
    pub(crate) fn removed_variables(&self) -> &'static [&'static str] {
        match self.protocol {
            WireProtocol::Postgres => &POSTGRES_VARIABLES,
            WireProtocol::MySql => &MYSQL_VARIABLES,
        }
    }

    /// Gives `command` the variables of [`Endpoint::environment`], and removes those that could
    /// override them or hold credentials, such as `PGSERVICE`, `PGHOSTADDR` and `PGPASSWORD`.
    pub fn configure(&self, command: &mut Command) {
        for name in self.removed_variables() {
            command.env_remove(name);
        }
        command.envs(self.environment());
        let own = std::env::var("DATABASE_URL").unwrap_or_default();
        command.envs(self.url_with_driver(&own).map(|url| ("DATABASE_URL", url)));
    }

    /// Returns the URL with the scheme of the user's `own`, if that names a driver for this server.
    /// SQLAlchemy selects its driver in this way, as in `postgresql+asyncpg://`.
    fn url_with_driver(&self, own: &str) -> Option<String> {
        let (url, scheme) = (self.url(), own.split_once("://")?.0);
        let (product, rest) = url.split_once("://")?;
        (scheme.split_once('+')?.0 == product).then(|| format!("{scheme}://{rest}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_driver_is_taken_from_the_users_url() {
        let (protocol, port) = (WireProtocol::Postgres, 7);
        let url = |own| Endpoint { protocol, port }.url_with_driver(own);
        assert_eq!(
            url("postgresql+asyncpg://ann:secret@db/shop").as_deref(),
            Some("postgresql+asyncpg://postgres@127.0.0.1:7/postgres")
        );
        assert_eq!(url("sqlite+aiosqlite:///shop.db"), None);
        assert_eq!(url("postgresql://ann:a+b@db/shop"), None);
    }
}
