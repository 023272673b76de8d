//! Parses the URL of an existing database, such as `postgres://app:secret@db:5432/shop?sslmode=disable`.
//!
//! A replay drops everything in the database that it reaches, so the parsers never guess. They
//! reject an unknown parameter, because it might name another server or require encryption, and
//! they reject an invalid value instead of using the default. They skip only the parameters that are
//! known to tune a client library. No error repeats a value or a part of a password.

pub(crate) mod environment;
pub(crate) mod mysql;
mod password_file;
pub(crate) mod postgres;
#[cfg(test)]
mod tests;

use percent_encoding::percent_decode_str;
use url::{Host, Url};

use crate::error::UrlError;

/// The parameters that tune a client library, and so do not apply to Rowlock's own connections. An
/// application's `DATABASE_URL` often has some. A parameter belongs here only if it cannot select
/// the server, the database, the schema or the user, and cannot protect the connection.
///
/// Drivers differ in spelling, so `connect_timeout` also stands for `connectTimeout` and
/// `connect-timeout`.
const CLIENT_TUNING: [&str; 5] = [
    // Timeouts.
    "connect_timeout login_timeout read_timeout write_timeout socket_timeout timeout",
    // The detection of lost connections.
    "keepalives keepalives_count keepalives_idle keepalives_interval tcp_keepalive \
     tcp_user_timeout reconnect auto_reconnect",
    // Pools.
    "pool pool_size pool_timeout pool_max_conns pool_min_conns pool_max_conn_lifetime \
     pool_max_conn_idle_time connection_limit max_connection_lifetime max_idle_connection_lifetime",
    // Prepared statements. Prisma's `pgbouncer` turns off their cache.
    "statement_cache_capacity statement_cache_size prepared_statement_cache_size \
     prepared_statements prepare_threshold pgbouncer",
    // How the client presents itself, and how it decodes results.
    "fallback_application_name client_encoding encoding parse_time",
];

fn tunes_client(name: &str) -> bool {
    let letters = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let name = letters(name);
    let mut known = CLIENT_TUNING.iter().flat_map(|names| names.split(' '));
    known.any(|known| letters(known) == name)
}

/// A connection parameter from a URL, such as `host` or `sslmode`, after percent-decoding.
struct Parameter {
    name: String,
    value: String,
    /// Whether `name` could be a piece of a password in which a `?` or an `&` was not escaped.
    may_be_secret: bool,
}

/// Checks a URL parameter that the parser for the specific database has not recognized. It is
/// accepted only if Rowlock can safely ignore it, like `connect_timeout` or `ssl=false`. If
/// `may_be_secret` is true, the error does not include the parameter's name.
fn check_other(name: &str, value: &str, may_be_secret: bool) -> Result<(), UrlError> {
    match name {
        // The switches of node-postgres and of JDBC.
        "ssl" => permit_plain_text("ssl", value, &["false", "0"], &["true", "1"]),
        "useSSL" => permit_plain_text("useSSL", value, &["false"], &["true"]),
        _ if tunes_client(name) => Ok(()),
        _ => Err(UrlError::UnknownParameter(
            (!may_be_secret).then(|| name.escape_debug().to_string()),
        )),
    }
}

/// Splits a URL into decoded parameters, in the order in which they override each other.
///
/// The parts before the query become the parameters `host`, `port`, `user`, `password` and
/// `dbname`, as in libpq. For example, `postgres://app@db/shop?port=1` gives `host=db`, `user=app`,
/// `dbname=shop` and `port=1`.
fn parameters(text: &str, schemes: [&str; 2]) -> Result<Vec<Parameter>, UrlError> {
    let url = Url::parse(text).map_err(|_| UrlError::Malformed)?;
    if !schemes.contains(&url.scheme()) || !url.has_authority() {
        return Err(UrlError::Malformed);
    }
    // An unescaped `/` or `#` in a password ends the address early. `postgres://app:1/x@db/shop`
    // would otherwise lead to port 1 of a host called `app`.
    if url.path().contains('@') || url.fragment().is_some() {
        return Err(UrlError::Malformed);
    }
    let host = match url.host() {
        // Without the brackets, which a resolver does not accept.
        Some(Host::Ipv6(address)) => address.to_string(),
        _ => url.host_str().unwrap_or("").to_owned(),
    };
    let port = url.port().map_or_else(String::new, |port| port.to_string());
    let parts = [
        ("host", host.as_str()),
        ("port", port.as_str()),
        ("user", url.username()),
        ("password", url.password().unwrap_or("")),
        ("dbname", url.path().trim_start_matches('/')),
    ];
    let mut parameters = Vec::new();
    for (name, value) in parts {
        if !value.is_empty() {
            parameters.push(Parameter {
                name: name.to_owned(),
                value: decode(value)?,
                may_be_secret: false,
            });
        }
    }
    let query = url.query().unwrap_or("");
    // In `postgres://app:1?a=b@db/shop`, the query starts inside the password.
    let mut may_be_secret = query.contains('@');
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        // In a query, `+` stands for a space. `Url::query_pairs` knows that too, but it would
        // replace invalid UTF-8, and accept a name without a value.
        let pair = pair.replace('+', " ");
        let (name, value) = pair.split_once('=').ok_or(UrlError::Malformed)?;
        let name = decode(name)?;
        let is_password = name == "password";
        parameters.push(Parameter {
            name,
            value: decode(value)?,
            may_be_secret,
        });
        // In `?password=a&b=c`, the password may be `a&b=c`.
        may_be_secret |= is_password;
    }
    Ok(parameters)
}

fn decode(text: &str) -> Result<String, UrlError> {
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded.map_err(|_| UrlError::Malformed)?.into_owned())
}

/// Rejects an empty value, which usually comes from an unset shell variable, as in `?host=$PGDATA`.
fn not_empty(name: &'static str, value: String) -> Result<String, UrlError> {
    if value.is_empty() {
        Err(UrlError::InvalidValue(name))
    } else {
        Ok(value)
    }
}

/// Checks that `mode`, the value of an encryption parameter such as `sslmode`, permits an
/// unencrypted connection. `optional` lists the values that do, and `required` those that demand
/// encryption. Any other value is reported as an invalid value of the parameter `name`.
fn permit_plain_text(
    name: &'static str,
    mode: &str,
    optional: &[&str],
    required: &[&str],
) -> Result<(), UrlError> {
    let mode = mode.to_ascii_lowercase();
    if optional.contains(&mode.as_str()) {
        Ok(())
    } else if required.contains(&mode.as_str()) {
        Err(UrlError::Tls)
    } else {
        Err(UrlError::InvalidValue(name))
    }
}
