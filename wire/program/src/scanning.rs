//! Keeps the requests of a scan away from the user's databases.
//!
//! A scan has its own options, and unlike a check it runs beside a database that the application knows.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rowlock_scenarios::scenario::ServiceAddress;
use rowlock_supervisor::Address;

/// The usual ports of PostgreSQL, MySQL and their poolers. A longer port may contain one, as 15432 does.
const DATABASE_PORTS: [&str; 6] = ["5432", "5433", "6432", "3306", "3307", "6033"];

static CURRENT: Mutex<Weak<Scanning>> = Mutex::new(Weak::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A scan in progress. While it exists, every [`Denial`](crate::Denial) gives the advice for a scan.
#[derive(Debug, Default)]
pub struct Scanning {
    databases: Mutex<Vec<ServiceAddress>>,
}

impl Scanning {
    /// Begins a scan in this process.
    pub fn begin() -> Arc<Scanning> {
        let scanning = Arc::default();
        *lock(&CURRENT) = Arc::downgrade(&scanning);
        scanning
    }

    pub(crate) fn current() -> Option<Arc<Scanning>> {
        lock(&CURRENT).upgrade()
    }

    /// Adds an address of one of the user's databases. Returns whether it is new.
    pub fn add_database(&self, address: ServiceAddress) -> bool {
        let mut databases = lock(&self.databases);
        let is_new = !databases.contains(&address);
        databases.extend(is_new.then_some(address));
        is_new
    }

    /// Returns whether an address leads to one of those databases, under any name.
    pub fn is_database(&self, address: &ServiceAddress) -> bool {
        let databases = lock(&self.databases).clone();
        (databases.iter()).any(|database| is_same_server(database, address))
    }

    /// Returns what the user can do about a denied address. Only pytest has forked functions.
    pub(crate) fn advice(&self, address: &Address, is_pytest: bool) -> &'static str {
        let is_database = match address {
            Address::Ip(to) => {
                let port = to.port().to_string();
                DATABASE_PORTS.iter().any(|usual| port.contains(usual))
                    || to.to_string().parse().is_ok_and(|to| self.is_database(&to))
            }
            // No other Unix socket is ever denied.
            Address::Path(_) | Address::Abstract(_) => true,
        };
        match (is_database, is_pytest) {
            (true, true) => {
                "that looks like a database, whose rows a race would change. Use the connection of \
                 the ORM, or leave the route out with `--rowlock-ignore-route`"
            }
            (true, false) => {
                "that looks like a database, whose rows a race would change. Use the DATABASE_URL \
                 that Rowlock sets, or leave the route out with `--ignore-route`"
            }
            (false, true) => {
                "if it is a database, use the connection of the ORM. Only for another kind of \
                 service, pass `--rowlock-allow-service ADDRESS`. Every run then really \
                 calls it, so use a local stand-in for mail or payments"
            }
            (false, false) => {
                "if it is a database, use the DATABASE_URL that Rowlock sets. Only for another kind \
                 of service, pass `--allow-service ADDRESS`. Every run then really \
                 calls it, so use a local stand-in for mail or payments"
            }
        }
    }
}

fn is_same_server(database: &ServiceAddress, other: &ServiceAddress) -> bool {
    use ServiceAddress::{Host, Path};
    match (database, other) {
        (Path(a), Path(b)) => a == b || real_path(a).is_some_and(|a| Some(a) == real_path(b)),
        (Host { host, port, .. }, Path(path)) | (Path(path), Host { host, port, .. }) => {
            path.ends_with(format!(".s.PGSQL.{port}")) && resolve(host).into_iter().any(is_local)
        }
        (Host { port: a, .. }, Host { port: b, .. }) if a != b => false,
        (Host { host: a, .. }, Host { host: b, .. }) => {
            let (ours, theirs) = (resolve(a), resolve(b));
            let has_local = |all: &[IpAddr]| all.iter().copied().any(is_local);
            a == b
                || ours.iter().any(|ip| theirs.contains(ip))
                || has_local(&ours) && has_local(&theirs)
        }
    }
}

fn real_path(path: &Path) -> Option<std::path::PathBuf> {
    path.canonicalize().ok()
}

fn resolve(host: &str) -> Vec<IpAddr> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    Vec::from_iter(addresses.map(|address| address.ip().to_canonical()))
}

/// Returns whether an address belongs to this machine, whose servers may listen on all of them.
fn is_local(ip: IpAddr) -> bool {
    ip.is_loopback() || UdpSocket::bind(SocketAddr::new(ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_never_suggested_as_a_service() {
        let scanning = Scanning::default();
        scanning.add_database("localhost:7001".parse().unwrap());
        for (to, is_suggested) in [
            ("127.0.0.2:7001", false),
            ("192.0.2.1:15432", false),
            ("127.0.0.1:7002", true),
        ] {
            for is_pytest in [false, true] {
                let advice = scanning.advice(&Address::Ip(to.parse().unwrap()), is_pytest);
                assert_eq!(advice.contains("allow-service"), is_suggested, "{to}");
                assert_eq!(advice.contains("--rowlock-"), is_pytest, "{to}");
            }
        }
    }
}
