//! Keeps the requests of a scan away from the user's databases.
//!
//! A scan usually runs in a development environment, where the application is configured for a real
//! database. It also has other options than `rowlock run`, so its denials need their own advice.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread::{self, ThreadId};
use std::time::Instant;

use rowlock_scenarios::scenario::{ServiceAddress, Services};
use rowlock_supervisor::Address;

use crate::files::RecordedChanges;
use crate::identify::{Identity, identify};
use crate::service::Service;
use crate::{Denial, WireProtocol};

/// The usual ports of PostgreSQL, MySQL and their poolers. A longer port may contain one, as 15432 does.
const DATABASE_PORTS: [&str; 6] = ["5432", "5433", "6432", "3306", "3307", "6033"];

/// The pause after a fruitless attempt to identify a service, as a multiple of the time that it took.
/// A closed port is thus tried before every run, while a host that does not answer delays few.
const RETRY_FACTOR: u32 = 10;

static CURRENT: Mutex<Weak<Scanning>> = Mutex::new(Weak::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The error that ends a scan if a service that the user has allowed or ignored turns out to be a
/// database server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the service {service} is {kind}. A scan repeats each request many times, so it could change the \
     rows there. Remove it from the allowed and the trusted services, and let the application use the \
     database that Rowlock provides: the ORM's connection with pytest, or DATABASE_URL with --server. \
     Leave out routes that need a second database with --exclude (--rowlock-exclude with \
     pytest)"
)]
pub struct DatabaseService {
    service: ServiceAddress,
    kind: &'static str,
}

/// An address that was not found to be that of a database server.
#[derive(Debug)]
struct Examined {
    address: Address,
    /// When to try again, if nothing has answered there.
    retry_at: Option<Instant>,
}

/// A scan in progress. While it exists, every [`Denial`] gives the advice for a scan, and
/// no program starts if one of the scan's services is a database server.
#[derive(Debug, Default)]
pub struct Scanning {
    services: Services,
    databases: Mutex<Vec<ServiceAddress>>,
    examined: Mutex<Vec<Examined>>,
    refusal: OnceLock<DatabaseService>,
    /// For each thread of Rowlock, a denial that has ended a run of one of its programs.
    denial_by_thread: Mutex<HashMap<ThreadId, Denial>>,
    /// The file changes that the application made while the scan recorded its tests. The private
    /// view of the files for each race starts with them.
    pub(crate) changes: OnceLock<RecordedChanges>,
    /// The port at which the application serves HTTP, if it ignores the one that it is given.
    pub(crate) fixed_port: OnceLock<u16>,
}

impl Scanning {
    /// Begins a scan in this process, whose programs may use `services`. Each service that is
    /// already running is contacted at once, to check that it is not a database server. If one is,
    /// [`refusal`](Self::refusal) returns it.
    pub fn begin(services: &Services) -> Arc<Scanning> {
        let scanning = Arc::new(Scanning {
            services: services.clone(),
            ..Scanning::default()
        });
        scanning.examine(&Service::resolve(services));
        *lock(&CURRENT) = Arc::downgrade(&scanning);
        scanning
    }

    pub(crate) fn current() -> Option<Arc<Scanning>> {
        lock(&CURRENT).upgrade()
    }

    /// Returns the first service that has turned out to be a database server.
    pub fn refusal(&self) -> Option<DatabaseService> {
        self.refusal.get().cloned()
    }

    /// Records a denial that has ended a run on the calling thread. The first one is kept, but one
    /// that is due to forbidden user namespaces replaces it, because the scan must then not pass.
    pub(crate) fn add_denial(&self, denial: &Denial) {
        let mut denials = lock(&self.denial_by_thread);
        let id = thread::current().id();
        if denial.needs_namespaces() || !denials.contains_key(&id) {
            denials.insert(id, denial.clone());
        }
    }

    /// Calls `race`, and returns its result. If a denial has [ended the run](Denial::ends_run) of a
    /// program that it ran on the calling thread, also returns that denial. The caller cannot get
    /// it from the verdict of a search, which has it only as text.
    pub fn with_denial<T>(race: impl FnOnce() -> T) -> (T, Option<Denial>) {
        let take = || lock(&Scanning::current()?.denial_by_thread).remove(&thread::current().id());
        take();
        (race(), take())
    }

    fn refuse(&self, service: &ServiceAddress, kind: &'static str) {
        let service = service.clone();
        self.refusal
            .get_or_init(|| DatabaseService { service, kind });
    }

    fn service_names(&self) -> impl Iterator<Item = &ServiceAddress> {
        self.services.allowed.iter().chain(&self.services.trusted)
    }

    /// Contacts each of `services`, and records an error that ends the scan if one speaks the
    /// protocol of a database.
    ///
    /// This is called before each run of a program, because a server may start during the scan. An
    /// address that has answered is not contacted again. Services that Rowlock itself has added,
    /// such as its HTTP proxy, are never contacted.
    pub(crate) fn examine(&self, services: &[Arc<Service>]) {
        // Holding the lock keeps other threads from starting a program before the answer is known.
        let mut examined = lock(&self.examined);
        for service in services {
            if !self.service_names().any(|name| *name == service.name) {
                continue;
            }
            for address in service.destinations() {
                let start = Instant::now();
                examined.retain(|old| old.retry_at.is_none_or(|at| at > start));
                if self.refusal.get().is_some() || examined.iter().any(|old| old.address == address)
                {
                    continue;
                }
                match identify(&address) {
                    Identity::Database(WireProtocol::Postgres) => {
                        self.refuse(&service.name, "a PostgreSQL server");
                    }
                    Identity::Database(WireProtocol::MySql) => {
                        self.refuse(&service.name, "a MySQL or MariaDB server");
                    }
                    Identity::Other => examined.push(Examined {
                        address,
                        retry_at: None,
                    }),
                    Identity::Unknown => examined.push(Examined {
                        address,
                        retry_at: Some(Instant::now() + start.elapsed() * RETRY_FACTOR),
                    }),
                }
            }
        }
    }

    /// Registers the address of one of the user's own databases. If an allowed or trusted service
    /// has that address, under any name, the scan ends with an error, even if the database is not
    /// running.
    pub fn add_database(&self, address: ServiceAddress) {
        let mut databases = lock(&self.databases);
        if databases.contains(&address) {
            return;
        }
        let mut services = self.service_names();
        if let Some(service) = services.find(|service| is_same_server(&address, service)) {
            self.refuse(service, "the database server of your application");
        }
        databases.push(address);
    }

    /// Returns the local ports at which a program may look for its database: the default one, and those
    /// of the user's databases.
    pub(crate) fn database_ports(&self, protocol: WireProtocol) -> Vec<u16> {
        let local_port = |database: &ServiceAddress| match database {
            ServiceAddress::Host { host, port, .. } => {
                let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
                (is_loopback || host == "localhost").then_some(*port)
            }
            ServiceAddress::Path(_) => None,
        };
        let mut ports = vec![protocol.default_port()];
        ports.extend(lock(&self.databases).iter().filter_map(local_port));
        // Do not redirect the default port of the other kind of database. Its client would hang, as
        // when a MySQL client waits for a greeting from PostgreSQL, whereas a denied connection
        // explains the problem.
        let other = match protocol {
            WireProtocol::Postgres => WireProtocol::MySql,
            WireProtocol::MySql => WireProtocol::Postgres,
        };
        ports.retain(|port| *port != other.default_port());
        ports
    }

    /// Returns whether an address leads to one of the user's own databases that `add_database` has
    /// registered, even under another host name or through a Unix socket.
    fn is_database(&self, address: &ServiceAddress) -> bool {
        let databases = lock(&self.databases).clone();
        databases
            .iter()
            .any(|database| is_same_server(database, address))
    }

    /// Returns what the user can do about a connection to `address` that was denied during a scan.
    /// `is_pytest` selects the advice for the pytest plugin, whose options have other names.
    pub(crate) fn advice(&self, address: &Address, is_pytest: bool) -> &'static str {
        let is_database = match address {
            Address::Ip(to) => {
                let port = to.port().to_string();
                DATABASE_PORTS.iter().any(|usual| port.contains(usual))
                    || to.to_string().parse().is_ok_and(|to| self.is_database(&to))
            }
            Address::Path(path) => self.is_database(&ServiceAddress::Path(path.clone())),
            Address::Abstract(_) => false,
        };
        match (is_database, is_pytest) {
            (true, true) => {
                "that looks like a database, whose rows a race would change. Use the connection of \
                 the ORM, or leave the route out with `--rowlock-exclude`"
            }
            (true, false) => {
                "that looks like a database, whose rows a race would change. For MySQL, pass \
                 `--on mysql`. For another port of localhost, start the scan with that address in \
                 DATABASE_URL, and Rowlock redirects it to its temporary server. Otherwise use the \
                 DATABASE_URL that Rowlock sets, or leave the route out with `--exclude`"
            }
            (false, true) if address.is_name_server() => {
                "that is a name server, so the application has looked up a host name. If that host \
                 is a database, use the ORM's connection instead. Otherwise mock the call, or name \
                 a local fake with `--rowlock-allow-service HOST:PORT`"
            }
            (false, false) if address.is_name_server() => {
                "that is a name server, so the application has looked up a host name. If that host \
                 is a database, use the DATABASE_URL that Rowlock sets instead. Otherwise turn the \
                 call off, or name a local fake with `--allow-service HOST:PORT`"
            }
            (false, true) => {
                "if that address is a database, use the ORM's connection instead, which Rowlock \
                 redirects. For another kind of service, pass `--rowlock-trust-service ADDRESS` if \
                 it does not affect the result, as is usual for logs or metrics but not for a \
                 cache with locks or counters, or else `--rowlock-allow-service ADDRESS`. Every \
                 run then really calls the service, so use a local fake for mail or payments"
            }
            (false, false) => {
                "if that address is a database, use the DATABASE_URL that Rowlock sets instead. \
                 For a database on localhost, you can also start the scan with its address in \
                 DATABASE_URL, and Rowlock redirects the connections. For another kind of \
                 service, pass `--trust-service ADDRESS` if it does not affect the result, as is \
                 usual for logs or metrics but not for a cache with locks or counters, or else \
                 `--allow-service ADDRESS`. Every run \
                 then really calls the service, so use a local fake for mail or payments"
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
            let ours = resolve(a);
            let theirs = resolve(b);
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
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;
    use std::thread;

    use rowlock_supervisor::{Attempt, Target};

    use super::*;

    /// Returns a scan that ignores one service, without making it the scan of this process.
    fn scan_with(address: ServiceAddress) -> (Scanning, Vec<Arc<Service>>) {
        let services = Services {
            allowed: Vec::new(),
            trusted: vec![address],
        };
        let resolved = Service::resolve(&services);
        let scanning = Scanning {
            services,
            ..Scanning::default()
        };
        (scanning, resolved)
    }

    #[test]
    fn a_database_that_starts_during_the_scan_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cache.sock");
        let (scanning, services) = scan_with(ServiceAddress::Path(path.clone()));
        scanning.examine(&services);
        assert_eq!(scanning.refusal(), None);

        let retry_at = lock(&scanning.examined)[0].retry_at.unwrap();
        thread::sleep(retry_at.saturating_duration_since(Instant::now()));
        let listener = UnixListener::bind(path).unwrap();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.read_exact(&mut [0; 8]).unwrap();
            stream.write_all(b"N").unwrap();
        });
        scanning.examine(&services);
        let message = scanning.refusal().unwrap().to_string();
        assert!(message.contains("cache.sock is a PostgreSQL"), "{message}");
    }

    #[test]
    fn another_service_is_contacted_only_once() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (scanning, services) = scan_with(address.parse().unwrap());
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                stream.write_all(b"220 ready\r\n").unwrap();
            });
            scanning.examine(&services);
        });
        scanning.examine(&services);
        assert_eq!(scanning.refusal(), None);
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err());
    }

    #[test]
    fn the_first_denial_is_kept_unless_a_later_one_is_due_to_the_machine() {
        let scanning = Scanning::default();
        for (path, needs_namespaces, kept) in [
            ("a", false, "a"),
            ("b", false, "a"),
            ("c", true, "c"),
            ("d", false, "c"),
        ] {
            scanning.add_denial(&Denial {
                attempt: Attempt {
                    target: Target::File(path.into()),
                    is_essential: true,
                    needs_namespaces,
                },
                is_function: false,
                has_failed_to_start: false,
            });
            let denials = lock(&scanning.denial_by_thread);
            let target = &denials[&thread::current().id()].attempt.target;
            assert_eq!(*target, Target::File(kept.into()));
        }
    }

    #[test]
    fn the_advice_on_a_name_server_is_about_the_host_that_was_looked_up() {
        let address = Address::Ip("192.0.2.1:53".parse().unwrap());
        for is_pytest in [false, true] {
            let advice = Scanning::default().advice(&address, is_pytest);
            assert!(advice.contains("looked up a host name"), "{advice}");
            assert_eq!(advice.contains("--rowlock-"), is_pytest, "{advice}");
        }
    }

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
                assert_eq!(advice.contains("trust-service"), is_suggested, "{to}");
                assert_eq!(advice.contains("--rowlock-"), is_pytest, "{to}");
            }
        }
    }
}
