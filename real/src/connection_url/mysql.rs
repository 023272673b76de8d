//! The URLs of MySQL and MariaDB, with the parameters of sqlx. They depend on no environment.

use super::{check_other, not_empty, parameters, permit_plain_text};
use crate::client::Endpoint;
use crate::error::UrlError;

/// The parameters that a URL gives for a connection to MySQL or MariaDB.
///
/// The character set, the collation and the time zone can be put into SQL without escaping.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub(crate) struct MySqlUrl {
    pub(crate) endpoint: Endpoint,
    pub(crate) user: String,
    pub(crate) password: Option<String>,
    pub(crate) database: Option<String>,
    pub(crate) charset: String,
    pub(crate) collation: Option<String>,
    pub(crate) time_zone: String,
}

impl MySqlUrl {
    /// Returns the defaults for a server at `endpoint`.
    pub(crate) fn new(endpoint: Endpoint, user: &str) -> MySqlUrl {
        MySqlUrl {
            endpoint,
            user: user.to_owned(),
            password: None,
            database: None,
            charset: "utf8mb4".to_owned(),
            collation: None,
            time_zone: "+00:00".to_owned(),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<MySqlUrl, UrlError> {
        let mut host = "localhost".to_owned();
        let mut port = 3306;
        let mut socket = None;
        let mut ssl_mode = None;
        let mut has_certificate = false;
        let mut url = MySqlUrl::new(Endpoint::Tcp(host.clone(), port), "root");
        for parameter in parameters(text, ["mysql", "mariadb"])? {
            let name = parameter.name;
            let value = parameter.value;
            match name.as_str() {
                "host" => host = not_empty("host", value)?,
                "port" => port = value.parse().map_err(|_| UrlError::InvalidValue("port"))?,
                "socket" => socket = Some(not_empty("socket", value)?),
                "user" => url.user = not_empty("user", value)?,
                "password" => url.password = Some(value),
                "dbname" => url.database = Some(not_empty("dbname", value)?),
                "charset" => url.charset = word("charset", value, "_")?,
                "collation" => url.collation = Some(word("collation", value, "_")?),
                // An unescaped `+` in a query is decoded as a space. No time zone contains a space,
                // so it must have been the sign of an offset such as `+02:00`.
                "timezone" | "time-zone" => {
                    url.time_zone = word("timezone", value.replace(' ', "+"), "_+-:/")?;
                }
                "ssl-mode" | "sslmode" => ssl_mode = Some(value),
                "ssl-ca" | "sslca" | "ssl-cert" | "sslcert" | "ssl-key" | "sslkey" => {
                    has_certificate = true;
                }
                _ => check_other(&name, &value, parameter.may_be_secret)?,
            }
        }
        match ssl_mode {
            Some(mode) => {
                let required = ["required", "verify_ca", "verify_identity"];
                permit_plain_text("ssl-mode", &mode, &["disabled", "preferred"], &required)?;
            }
            None if has_certificate => return Err(UrlError::Tls),
            None => {}
        }
        url.endpoint = match socket {
            Some(path) => Endpoint::Socket(path.into()),
            None => Endpoint::Tcp(host, port),
        };
        Ok(url)
    }
}

/// Accepts a value that consists of letters, digits and the characters in `punctuation`.
fn word(name: &'static str, value: String, punctuation: &str) -> Result<String, UrlError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if value.chars().all(is_allowed) {
        not_empty(name, value)
    } else {
        Err(UrlError::InvalidValue(name))
    }
}
