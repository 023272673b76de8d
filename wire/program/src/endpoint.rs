//! How a program finds its server.

use std::process::Command;

const HOST: &str = "127.0.0.1";
const USER: &str = "postgres";
const DATABASE: &str = "postgres";

/// Inherited variables that could send a client to a real server, give it credentials for one, or
/// make it require encryption or authentication. See "Environment Variables" in the libpq manual.
pub(crate) const REMOVED_VARIABLES: [&str; 20] = [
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

/// The address of a server on 127.0.0.1 that needs no password.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The TCP port.
    pub port: u16,
}

impl Endpoint {
    /// Returns the connection URL. It has no query parameters, because drivers disagree on them.
    pub fn url(&self) -> String {
        format!("postgresql://{USER}@{HOST}:{}/{DATABASE}", self.port)
    }

    /// Returns the environment variables that direct common drivers to this server.
    pub fn environment(&self) -> Vec<(String, String)> {
        let port = self.port;
        let jdbc =
            format!("jdbc:postgresql://{HOST}:{port}/{DATABASE}?user={USER}&sslmode=disable");
        let variables = [
            ("DATABASE_URL", self.url()),
            ("PGHOST", HOST.to_owned()),
            ("PGPORT", port.to_string()),
            ("PGUSER", USER.to_owned()),
            ("PGDATABASE", DATABASE.to_owned()),
            ("PGSSLMODE", "disable".to_owned()),
            ("JDBC_DATABASE_URL", jdbc),
        ];
        variables
            .map(|(name, value)| (name.to_owned(), value))
            .into()
    }

    /// Gives `command` the variables of [`Endpoint::environment`], and removes those that could
    /// override them or hold credentials, such as `PGSERVICE`, `PGHOSTADDR` and `PGPASSWORD`.
    pub fn configure(&self, command: &mut Command) {
        for name in REMOVED_VARIABLES {
            command.env_remove(name);
        }
        command.envs(self.environment());
    }
}
