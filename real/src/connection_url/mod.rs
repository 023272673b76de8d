//! Parses the URL of an existing database, such as `postgres://app:secret@db:5432/shop?sslmode=disable`.
//!
//! A replay drops everything in the database that it reaches, so the parsers never guess. They
//! reject an unknown parameter, because it might name another server or require encryption, and
//! they reject an invalid value instead of using the default. No error repeats a part of the URL.

pub(crate) mod environment;
pub(crate) mod mysql;
mod password_file;
pub(crate) mod postgres;
#[cfg(test)]
mod tests;

use percent_encoding::percent_decode_str;
use url::{Host, Url};

use crate::error::UrlError;

/// Splits a URL into decoded parameters, in the order in which they override each other.
///
/// The parts before the query become the parameters `host`, `port`, `user`, `password` and
/// `dbname`, as in libpq. For example, `postgres://app@db/shop?port=1` gives `host=db`, `user=app`,
/// `dbname=shop` and `port=1`.
fn parameters(text: &str, schemes: [&str; 2]) -> Result<Vec<(String, String)>, UrlError> {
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
            parameters.push((name.to_owned(), decode(value)?));
        }
    }
    let pairs = url.query().unwrap_or("").split('&');
    for pair in pairs.filter(|pair| !pair.is_empty()) {
        // In a query, `+` stands for a space. `Url::query_pairs` knows that too, but it would
        // replace invalid UTF-8, and accept a name without a value.
        let pair = pair.replace('+', " ");
        let (name, value) = pair.split_once('=').ok_or(UrlError::Malformed)?;
        parameters.push((decode(name)?, decode(value)?));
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

/// Checks that the mode of encryption in the parameter `name` permits a connection without it.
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
