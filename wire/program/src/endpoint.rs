//! How a program finds its server.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use rowlock_model::Dialect;
use rowlock_supervisor::Address;

const HOST: &str = "127.0.0.1";

/// Inherited variables that could send a client to a real server, give it credentials for one, or
/// make it require encryption or authentication. See "Environment Variables" in the libpq manual.
const POSTGRES_VARIABLES: [&str; 19] = [
    "JDBC_DATABASE_PASSWORD",
    "PGCHANNELBINDING",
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

/// Inherited variables that could send a MySQL client to a real server, or give it credentials for
/// one. See "Environment Variables" in the MySQL manual.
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
    /// Returns the dialect in which its statements are split into tokens.
    pub(crate) fn dialect(self) -> Dialect {
        match self {
            WireProtocol::Postgres => Dialect::Postgres,
            WireProtocol::MySql => Dialect::MySql,
        }
    }

    /// Returns the port that clients assume unless they are told another.
    pub fn default_port(self) -> u16 {
        match self {
            WireProtocol::Postgres => 5432,
            WireProtocol::MySql => 3306,
        }
    }

    /// Returns the scheme for a URL if the user's `DATABASE_URL` names a driver for this protocol.
    /// SQLAlchemy selects its driver in this way, as in `postgresql+asyncpg://`.
    pub fn scheme_with_own_driver(self) -> Option<String> {
        self.scheme_with_driver_of(&std::env::var("DATABASE_URL").ok()?)
    }

    fn scheme_with_driver_of(self, url: &str) -> Option<String> {
        let (scheme, _) = url.split_once("://")?;
        match (self, scheme.split_once('+')?) {
            (WireProtocol::Postgres, ("postgresql" | "postgres", driver)) => {
                Some(format!("postgresql+{driver}"))
            }
            // SQLAlchemy's `mysql` accepts both servers, whereas its `mariadb` refuses MySQL.
            (WireProtocol::MySql, ("mysql" | "mariadb", driver)) => Some(format!("mysql+{driver}")),
            _ => None,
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

    /// Returns the URL that a program gets. On PostgreSQL it has a password, because some libraries refuse
    /// a URL without one. The server never asks for it, and it is too short to be masked as a secret.
    pub(crate) fn program_url(&self) -> String {
        match self.protocol {
            WireProtocol::Postgres => self.url().replacen('@', ":x@", 1),
            // The URL for MySQL has no password. The client would send it, and a real server
            // rejects a password for an account that has none.
            WireProtocol::MySql => self.url(),
        }
    }

    /// Returns the environment variables that direct common drivers to this server.
    pub fn environment(&self) -> Vec<(String, String)> {
        let url = self.program_url();
        let port = &*self.port.to_string();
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
                // Otherwise libpq asks the system's daemon for Kerberos tickets, and the supervisor
                // denies that connection. PGGSSENCMODE would prevent that too, but Go's driver lib/pq
                // refuses to connect if it is set.
                ("KRB5CCNAME", "MEMORY:"),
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
        urls.iter()
            .chain(specific)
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
        let url = self.program_url();
        if let Some(scheme) = self.protocol.scheme_with_own_driver()
            && let Some((_, rest)) = url.split_once("://")
        {
            command.env("DATABASE_URL", format!("{scheme}://{rest}"));
        }
    }
}

/// Returns the variables that direct a program to the SQLite file at an absolute path. The URL keeps the
/// scheme of the user's `inherited` one if that is for SQLite too, such as `sqlite+aiosqlite` or Prisma's `file`.
pub(crate) fn sqlite_variables(path: &Path, inherited: &str) -> [(&'static str, OsString); 3] {
    let file = path.display();
    let scheme = inherited.split_once(':').map(|(scheme, _)| scheme);
    // After the scheme, sqlx removes two slashes and SQLAlchemy removes three. Diesel turns the
    // rest into a `file:` URL, in which exactly two slashes would start a host name. With six
    // slashes, counting the one that starts the path, all three libraries get an absolute path.
    let url = match scheme {
        Some("file") => format!("file:{file}"),
        Some(scheme) if scheme.starts_with("sqlite") => format!("{scheme}://///{file}"),
        _ => format!("sqlite://///{file}"),
    };
    [
        ("DATABASE_URL", url.into()),
        ("DATABASE_PATH", path.into()),
        ("JDBC_DATABASE_URL", format!("jdbc:sqlite:{file}").into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_of_a_sqlite_file_keeps_only_a_scheme_for_sqlite() {
        for (inherited, url) in [
            ("", "sqlite://////tmp/a.db"),
            ("postgres://host/app", "sqlite://////tmp/a.db"),
            (
                "sqlite+aiosqlite:///app.db",
                "sqlite+aiosqlite://////tmp/a.db",
            ),
            ("file:./dev.db", "file:/tmp/a.db"),
        ] {
            assert_eq!(
                sqlite_variables(Path::new("/tmp/a.db"), inherited)[0],
                ("DATABASE_URL", url.into())
            );
        }
    }

    #[test]
    fn a_program_gets_a_password_for_postgres() {
        let endpoint = Endpoint {
            protocol: WireProtocol::Postgres,
            port: 1,
        };
        let url = "postgresql://postgres:x@127.0.0.1:1/postgres";
        let variable = ("DATABASE_URL".to_owned(), url.to_owned());
        assert!(endpoint.environment().contains(&variable));
    }

    #[test]
    fn a_program_does_not_get_the_variable_that_lib_pq_refuses() {
        let endpoint = Endpoint {
            protocol: WireProtocol::Postgres,
            port: 1,
        };
        let variables = endpoint.environment();
        assert!(variables.iter().all(|(name, _)| name != "PGGSSENCMODE"));
    }

    #[test]
    fn only_the_driver_is_taken_from_the_users_url() {
        let postgres = |url| WireProtocol::Postgres.scheme_with_driver_of(url);
        assert_eq!(
            postgres("postgresql+asyncpg://ann:secret@db/shop").as_deref(),
            Some("postgresql+asyncpg")
        );
        assert_eq!(postgres("sqlite+aiosqlite:///shop.db"), None);
        assert_eq!(postgres("postgresql://ann:a+b@db/shop"), None);
        assert_eq!(postgres("mariadb+pymysql://db/shop"), None);
        let scheme = WireProtocol::MySql.scheme_with_driver_of("mariadb+pymysql://db/shop");
        assert_eq!(scheme.as_deref(), Some("mysql+pymysql"));
    }
}
