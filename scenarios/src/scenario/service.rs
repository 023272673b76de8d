//! The services that a program may use besides the database.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use super::reader::{Reader, Table};
use super::{Body, Case};

/// The ports that URLs imply.
const DEFAULT_PORTS: [(&str, u16); 11] = [
    ("amqp", 5672),
    ("amqps", 5671),
    ("http", 80),
    ("https", 443),
    ("mongodb", 27017),
    ("mysql", 3306),
    ("postgres", 5432),
    ("postgresql", 5432),
    ("redis", 6379),
    ("rediss", 6379),
    ("smtp", 25),
];

/// The address of a service. It is parsed from `HOST:PORT`, a URL or the absolute path of a Unix
/// socket, and keeps no credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceAddress {
    /// A host and a port.
    Host {
        /// A name or an IP address, without brackets.
        host: String,
        /// The port.
        port: u16,
        /// Whether the service may speak plain HTTP, which a URL with another scheme rules out.
        may_be_http: bool,
    },
    /// The path of a Unix socket.
    Path(PathBuf),
}

impl FromStr for ServiceAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<ServiceAddress, String> {
        if text.starts_with('/') {
            return Ok(ServiceAddress::Path(text.into()));
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let authority = authority.rsplit('@').next().unwrap_or_default();
        let default = DEFAULT_PORTS.iter().find(|(name, _)| *name == scheme);
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()),
            _ => (authority, default.map(|(_, port)| *port)),
        };
        match (host.trim_matches(['[', ']']), port) {
            (host, Some(port @ 1..)) if !host.is_empty() => Ok(ServiceAddress::Host {
                host: host.to_owned(),
                port,
                may_be_http: matches!(scheme, "" | "http"),
            }),
            // The text may hold a password.
            _ => Err("expected HOST:PORT, a URL or the absolute path of a Unix socket".to_owned()),
        }
    }
}

impl fmt::Display for ServiceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServiceAddress::Host { host, port, .. } if host.contains(':') => {
                write!(f, "[{host}]:{port}")
            }
            ServiceAddress::Host { host, port, .. } => write!(f, "{host}:{port}"),
            ServiceAddress::Path(path) => write!(f, "{}", path.display()),
        }
    }
}

/// The services that a program may connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Services {
    /// Those whose plain HTTP calls on the loopback interface are steps of the search. Any other use
    /// of them makes a check without a violation inconclusive.
    pub allowed: Vec<ServiceAddress>,
    /// Those that the user has declared irrelevant to the result.
    pub trusted: Vec<ServiceAddress>,
}

impl Services {
    /// Parses the keys `allow_services` and `trust_services` of a process.
    pub(super) fn read(table: &mut Table<'_>, reader: &mut Reader) -> Services {
        let [allowed, trusted] = ["allow_services", "trust_services"].map(|key| {
            let mut addresses = Vec::new();
            for text in table.texts(reader, key).unwrap_or_default() {
                match text.text.parse::<ServiceAddress>() {
                    Ok(address) => addresses.push(address),
                    Err(error) => reader.problem(text.span, error),
                }
            }
            addresses
        });
        Services { allowed, trusted }
    }
}

impl Case {
    fn services(&self) -> impl Iterator<Item = &Services> {
        self.processes
            .iter()
            .filter_map(|process| match &process.body {
                Body::External(external) => Some(&external.services),
                _ => None,
            })
    }

    /// Returns the services of the setup command: those of all programs, none of which is scheduled.
    pub fn setup_services(&self) -> Services {
        let all = self
            .services()
            .flat_map(|services| services.allowed.iter().chain(&services.trusted));
        Services {
            allowed: Vec::new(),
            trusted: all.cloned().collect(),
        }
    }

    /// Returns the distinct addresses of the services that were declared irrelevant, in order.
    pub fn trusted_services(&self) -> Vec<String> {
        let trusted = self.services().flat_map(|services| &services.trusted);
        let mut addresses: Vec<String> = trusted.map(ToString::to_string).collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_keeps_only_the_host_and_the_port() {
        let shown = |text: &str| text.parse::<ServiceAddress>().ok().map(|a| a.to_string());
        for (text, expected) in [
            ("localhost:80", "localhost:80"),
            ("redis://:s3cret@cache/0", "cache:6379"),
            ("http://[::1]/v1?key=a:b", "[::1]:80"),
            ("[::1]:8080", "[::1]:8080"),
            ("/run/cache.sock", "/run/cache.sock"),
        ] {
            assert_eq!(shown(text).as_deref(), Some(expected));
        }
        for text in ["localhost", ":80", "localhost:0", "other://host"] {
            assert_eq!(shown(text), None);
        }
    }
}
