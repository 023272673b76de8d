//! PostgreSQL's URLs. See "Connection Strings" and "Environment Variables" in the libpq manual.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::environment::Environment;
use super::{check_other, not_empty, parameters, password_file, permit_plain_text};
use crate::client::Endpoint;
use crate::error::UrlError;
use crate::postgres::{DEFAULT_PORT, append_setting, socket_in};

/// The directories in which the usual packages of PostgreSQL put the server's socket.
const SOCKET_DIRECTORIES: [&str; 3] = ["/var/run/postgresql", "/private/tmp", "/tmp"];

/// The parameters that a URL and its environment give for a connection to PostgreSQL.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(crate) struct PostgresUrl {
    pub(crate) endpoint: Endpoint,
    pub(crate) user: String,
    pub(crate) password: Option<String>,
    pub(crate) database: String,
    pub(crate) application_name: Option<String>,
    /// The command-line options of each backend.
    pub(crate) options: String,
}

impl PostgresUrl {
    /// Parses a URL. A value that it omits comes from `environment`, or else has libpq's default.
    pub(crate) fn parse(
        text: &str,
        environment: &impl Environment,
    ) -> Result<PostgresUrl, UrlError> {
        let mut given = Parameters::from_url(text)?;
        given.add_variables(environment)?;
        given.check_encryption()?;

        let port = match given.port {
            Some(port) => port.parse().map_err(|_| UrlError::InvalidValue("port"))?,
            None => DEFAULT_PORT,
        };
        let host = given.host.or_else(|| given.hostaddr.clone());
        let host = host.unwrap_or_else(|| default_host(port, environment));
        let endpoint = match given.hostaddr {
            Some(address) if address.parse::<IpAddr>().is_ok() => Endpoint::Tcp(address, port),
            Some(_) => return Err(UrlError::InvalidValue("hostaddr")),
            None if host.starts_with('/') => Endpoint::Socket(socket_in(Path::new(&host), port)),
            None => Endpoint::Tcp(host.clone(), port),
        };
        let user = given.user.or_else(|| environment.user_name());
        let user = user.ok_or(UrlError::InvalidValue("user"))?;
        let database = given.dbname.unwrap_or_else(|| user.clone());
        let password = given.password.or_else(|| {
            let path = match given.passfile {
                Some(path) => PathBuf::from(path),
                None => environment.home_directory()?.join(".pgpass"),
            };
            let hosts: &[&str] = match endpoint {
                Endpoint::Socket(_) => &[&host, "localhost"],
                Endpoint::Tcp(..) => &[&host],
            };
            let contents = environment.read_private_file(&path)?;
            password_file::find(&contents, hosts, port, &database, &user)
        });
        Ok(PostgresUrl {
            endpoint,
            user,
            password,
            database,
            application_name: given.application_name,
            options: given.options.trim_start().to_owned(),
        })
    }
}

/// Returns the directory of a local server's socket, or else `localhost`.
fn default_host(port: u16, environment: &impl Environment) -> String {
    let has_socket = |directory: &&str| environment.exists(&socket_in(Path::new(directory), port));
    let directory = SOCKET_DIRECTORIES.into_iter().find(has_socket);
    directory.unwrap_or("localhost").to_owned()
}

/// The parameters that the user has given, under libpq's names.
#[derive(Default)]
struct Parameters {
    host: Option<String>,
    hostaddr: Option<String>,
    port: Option<String>,
    dbname: Option<String>,
    user: Option<String>,
    password: Option<String>,
    passfile: Option<String>,
    application_name: Option<String>,
    options: String,
    sslmode: Option<String>,
    gssencmode: Option<String>,
    channel_binding: Option<String>,
    /// Whether a certificate or a key for TLS is named.
    has_certificate: bool,
}

impl Parameters {
    fn from_url(text: &str) -> Result<Parameters, UrlError> {
        let mut given = Parameters::default();
        for parameter in parameters(text, ["postgres", "postgresql"])? {
            let name = parameter.name;
            let value = parameter.value;
            // The names with a hyphen, and `options[NAME]`, are those of sqlx.
            match name.as_str() {
                "host" => given.host = Some(not_empty("host", value)?),
                "hostaddr" => given.hostaddr = Some(value),
                "port" => given.port = Some(value),
                "dbname" => given.dbname = Some(not_empty("dbname", value)?),
                "user" => given.user = Some(not_empty("user", value)?),
                "password" => given.password = Some(value),
                "passfile" => given.passfile = Some(value),
                "application_name" => given.application_name = Some(value),
                "options" => given.options += &format!(" {value}"),
                "sslmode" | "ssl-mode" => given.sslmode = Some(value),
                "gssencmode" => given.gssencmode = Some(value),
                "channel_binding" => given.channel_binding = Some(value),
                "sslrootcert" | "ssl-root-cert" | "ssl-ca" | "sslcert" | "ssl-cert" | "sslkey"
                | "ssl-key" => given.has_certificate = true,
                // Prisma writes the default schema into its URLs. Any other schema is rejected,
                // because it suggests that a replay would spare the rest of the database.
                "schema" if value == "public" => {}
                _ => {
                    let setting = name.strip_prefix("options[");
                    match setting.and_then(|rest| rest.strip_suffix(']')) {
                        Some(setting) => append_setting(&mut given.options, setting, &value),
                        None => check_other(&name, &value, parameter.may_be_secret)?,
                    }
                }
            }
        }
        Ok(given)
    }

    /// Takes the parameters that the URL omits from libpq's environment variables.
    fn add_variables(&mut self, environment: &impl Environment) -> Result<(), UrlError> {
        let reject = |name| match environment.variable(name) {
            Some(_) => Err(UrlError::UnsupportedVariable(name)),
            None => Ok(()),
        };
        // These variables restrict the servers to which a client may send its password. Rowlock
        // does not implement them, and ignoring them would be unsafe.
        reject("PGREQUIREAUTH")?;
        reject("PGREQUIREPEER")?;
        // libpq lets `PGHOSTADDR` override the host of a URL. Here, a URL that names a server
        // always leads to that server.
        if self.host.is_none() && self.hostaddr.is_none() {
            reject("PGSERVICE")?;
            self.host = environment.variable("PGHOST");
            self.hostaddr = environment.variable("PGHOSTADDR");
        }
        for (parameter, name) in [
            (&mut self.port, "PGPORT"),
            (&mut self.dbname, "PGDATABASE"),
            (&mut self.user, "PGUSER"),
            (&mut self.password, "PGPASSWORD"),
            (&mut self.passfile, "PGPASSFILE"),
            (&mut self.application_name, "PGAPPNAME"),
            (&mut self.sslmode, "PGSSLMODE"),
            (&mut self.gssencmode, "PGGSSENCMODE"),
            (&mut self.channel_binding, "PGCHANNELBINDING"),
        ] {
            if parameter.is_none() {
                *parameter = environment.variable(name);
            }
        }
        // Of two values for one setting, the server takes the later one, which is the URL's.
        let options = environment.variable("PGOPTIONS").unwrap_or_default();
        self.options.insert_str(0, &options);
        Ok(())
    }

    /// Fails unless the parameters permit a connection without encryption.
    fn check_encryption(&self) -> Result<(), UrlError> {
        match &self.sslmode {
            Some(mode) => {
                let required = ["require", "verify-ca", "verify-full"];
                permit_plain_text("sslmode", mode, &["disable", "allow", "prefer"], &required)?;
            }
            None if self.has_certificate => return Err(UrlError::Tls),
            None => {}
        }
        for (name, mode) in [
            ("gssencmode", &self.gssencmode),
            ("channel_binding", &self.channel_binding),
        ] {
            if let Some(mode) = mode {
                permit_plain_text(name, mode, &["disable", "prefer"], &["require"])?;
            }
        }
        Ok(())
    }
}
