//! Receives the connections of a program to the services that it may use.
//!
//! The supervisor redirects a connection to an allowed loopback address to a listener of the
//! instance. A plain HTTP request becomes a [`Call`], which waits for the caller. Any other
//! connection is passed through to the service, so Rowlock does not control the order of its
//! traffic.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rowlock_scenarios::scenario::{ServiceAddress, Services};
use rowlock_supervisor::{Address, Route};
use rustix::event::{PollFd, PollFlags};

use crate::http::call::{Call, Parsed};
use crate::listener::PrivateListener;
use crate::sockets::Sockets;
use crate::{Activity, ConnectionId};

/// How long a program may leave a new connection to a service unused before Rowlock checks whether
/// the service speaks first, as an SMTP server does. Rowlock then waits equally long for that
/// greeting.
const GREETING_DELAY: Duration = Duration::from_millis(100);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A service whose name has been resolved.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) name: ServiceAddress,
    addresses: Vec<SocketAddr>,
    pub(crate) is_trusted: bool,
}

impl Service {
    /// Resolves the host names of `services`. The trusted services, which the user has declared
    /// irrelevant to the result, come first and take precedence over the allowed ones.
    pub(crate) fn resolve(services: &Services) -> Vec<Arc<Service>> {
        let resolve = |name: &ServiceAddress, is_trusted| {
            let addresses = match name {
                ServiceAddress::Host { host, port, .. } => (&**host, *port).to_socket_addrs().ok(),
                ServiceAddress::Path(_) => None,
            };
            Arc::new(Service {
                name: name.clone(),
                addresses: addresses.into_iter().flatten().collect(),
                is_trusted,
            })
        };
        let trusted = services.trusted.iter().map(|name| resolve(name, true));
        let allowed = services.allowed.iter().map(|name| resolve(name, false));
        trusted.chain(allowed).collect()
    }

    /// Returns whether a program may have to ask a name server for its address.
    pub(crate) fn needs_lookup(&self) -> bool {
        matches!(&self.name, ServiceAddress::Host { host, .. }
            if host != "localhost" && host.parse::<std::net::IpAddr>().is_err())
    }

    fn is_relayed(&self) -> bool {
        let is_local = |to: &SocketAddr| to.ip().is_loopback() || to.ip().is_unspecified();
        matches!(self.name, ServiceAddress::Host { may_be_http, .. } if may_be_http)
            && !self.is_trusted
            && self.addresses.iter().all(is_local)
    }

    /// Returns the addresses at which it may listen.
    pub(crate) fn destinations(&self) -> Vec<Address> {
        match &self.name {
            ServiceAddress::Path(path) => vec![Address::Path(path.clone())],
            ServiceAddress::Host { .. } => {
                self.addresses.iter().copied().map(Address::Ip).collect()
            }
        }
    }

    /// Returns the entries that the supervisor needs to let a program connect to this service. If
    /// `relay` is given, the connections are redirected to that listener of Rowlock.
    pub(crate) fn routes(&self, relay: Option<SocketAddr>) -> Vec<Route> {
        let route = |address, redirect| Route {
            address,
            redirect,
            is_trusted: self.is_trusted,
        };
        if let ServiceAddress::Path(path) = &self.name {
            return vec![route(Address::Path(path.clone()), None)];
        }
        let addresses = || self.addresses.iter().copied();
        let own = addresses().map(|to| route(Address::Ip(to), relay));
        // A program that knows the service as `localhost` may try ::1 first.
        let aliases = addresses()
            .filter(|to| to.ip() == Ipv4Addr::LOCALHOST)
            .map(|to| {
                let alias = Address::Ip((Ipv6Addr::LOCALHOST, to.port()).into());
                route(alias, relay.or(Some(to)))
            });
        own.chain(aliases).collect()
    }

    pub(crate) fn connect(&self) -> io::Result<TcpStream> {
        let mut result = Err(ErrorKind::AddrNotAvailable.into());
        for address in &self.addresses {
            result = result.or_else(|_| TcpStream::connect_timeout(address, CONNECT_TIMEOUT));
        }
        result
    }
}

/// A connection on which no complete request has arrived.
#[derive(Debug)]
struct Incoming {
    service: Arc<Service>,
    bytes: Vec<u8>,
    /// When the connection was opened, as long as the program has sent nothing on it and may be
    /// waiting for the service to speak first. It becomes `None` once bytes arrive or the service
    /// has been checked for a greeting.
    silent_since: Option<Instant>,
    has_continued: bool,
}

/// Intercepts the connections of one program instance to its local services. Plain HTTP requests
/// are collected in `calls`, and any other traffic is passed through to the service.
#[derive(Debug, Default)]
pub(crate) struct Relay {
    listeners: Vec<(PrivateListener, Arc<Service>)>,
    incoming: BTreeMap<ConnectionId, Incoming>,
    pub(crate) calls: Vec<(ConnectionId, Call)>,
    /// The distinct services that were used in another way than by plain HTTP.
    pub(crate) unscheduled: Vec<String>,
}

impl Relay {
    /// Opens a listener for each of the `services` whose HTTP requests are to be intercepted. Also
    /// returns the supervisor's routes for all `services`, including those that the program reaches
    /// directly.
    pub(crate) fn listen(services: &[Arc<Service>]) -> io::Result<(Relay, Vec<Route>)> {
        let mut relay = Relay::default();
        let mut routes = Vec::new();
        for service in services {
            let mut address = None;
            if service.is_relayed() {
                // A program may send a request and close the connection without waiting for the
                // response, after which its owner cannot be checked. Accepting it is safe, because
                // another user could connect to the service directly anyway.
                let listener = PrivateListener::bind(0)?.admitting_closed_peers();
                listener.set_nonblocking()?;
                address = Some(listener.address());
                relay.listeners.push((listener, Arc::clone(service)));
            }
            routes.extend(service.routes(address));
        }
        Ok((relay, routes))
    }

    pub(crate) fn interests(&self) -> impl Iterator<Item = PollFd<'_>> {
        self.listeners
            .iter()
            .map(|(listener, _)| PollFd::new(listener, PollFlags::IN))
    }

    /// Returns whether the program may be waiting for bytes directly from a service, which the
    /// caller does not control.
    pub(crate) fn may_be_awaited(&self) -> bool {
        !self.unscheduled.is_empty() || self.incoming.values().any(|c| c.silent_since.is_some())
    }

    /// Returns the service of each connection on which neither side has sent anything.
    pub(crate) fn silent_services(&self) -> impl Iterator<Item = &Service> {
        let silent = self.incoming.values().filter(|c| c.bytes.is_empty());
        silent.map(|incoming| &*incoming.service)
    }

    /// Returns a new, nonblocking connection to each service whose greeting the program may still be waiting for.
    /// The relay itself waits only for [`GREETING_DELAY`], so a later greeting never reaches the program.
    pub(crate) fn probe_greetings(&self) -> Vec<TcpStream> {
        let probes = self.silent_services().filter_map(|it| it.connect().ok());
        Vec::from_iter(probes.filter(|probe| probe.set_nonblocking(true).is_ok()))
    }

    /// Adds the new connections to `sockets`. Returns whether there were any.
    pub(crate) fn accept(&mut self, sockets: &mut Sockets) -> io::Result<bool> {
        let known = self.incoming.len();
        for (listener, service) in &self.listeners {
            loop {
                let (stream, peer) = match listener.accept() {
                    Ok(accepted) => accepted,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error),
                };
                let incoming = Incoming {
                    service: Arc::clone(service),
                    bytes: Vec::new(),
                    silent_since: Some(Instant::now()),
                    has_continued: false,
                };
                let id = sockets.add_relayed(stream, peer.port())?;
                self.incoming.insert(id, incoming);
            }
        }
        Ok(self.incoming.len() > known)
    }

    /// Processes and removes the activities on connections to services.
    pub(crate) fn intercept(&mut self, activities: &mut Vec<Activity>, sockets: &mut Sockets) {
        activities.retain(|activity| {
            match activity {
                Activity::Data(id, bytes) if id.is_relayed() => self.receive(*id, bytes, sockets),
                Activity::Closed(id) if id.is_relayed() => drop(self.incoming.remove(id)),
                _ => return true,
            }
            false
        });
        // In some protocols, such as SMTP, the server speaks first.
        let is_due = |since: &mut Instant| since.elapsed() >= GREETING_DELAY;
        let mut all = self.incoming.iter_mut();
        if let Some(id) = all.find_map(|(id, c)| c.silent_since.take_if(is_due).map(|_| *id))
            && let Ok(upstream) = self.incoming[&id].service.connect()
            && upstream.set_read_timeout(Some(GREETING_DELAY)).is_ok()
            && upstream.peek(&mut [0]).is_ok_and(|count| count > 0)
        {
            self.pass_through(id, Ok(upstream), sockets);
        }
    }

    fn receive(&mut self, id: ConnectionId, bytes: &[u8], sockets: &mut Sockets) {
        let Some(incoming) = self.incoming.get_mut(&id) else {
            return;
        };
        incoming.silent_since = None;
        incoming.bytes.extend(bytes);
        match Call::parse(&incoming.service, &incoming.bytes) {
            Parsed::Call(call) => {
                self.incoming.remove(&id);
                self.calls.push((id, call));
            }
            Parsed::AwaitsContinue if !incoming.has_continued => {
                incoming.has_continued = true;
                sockets.send(id, b"HTTP/1.1 100 Continue\r\n\r\n");
            }
            Parsed::AwaitsContinue | Parsed::Incomplete => {}
            Parsed::Other => {
                let upstream = incoming.service.connect();
                self.pass_through(id, upstream, sockets);
            }
        }
    }

    /// Stops intercepting a connection, and passes its traffic through to the service on
    /// `upstream`. If that fails, the program finds its connection closed.
    fn pass_through(
        &mut self,
        id: ConnectionId,
        upstream: io::Result<TcpStream>,
        sockets: &mut Sockets,
    ) {
        let Some(Incoming { service, bytes, .. }) = self.incoming.remove(&id) else {
            return;
        };
        let name = service.name.to_string();
        if !self.unscheduled.contains(&name) {
            self.unscheduled.push(name);
        }
        let program = sockets.release(id);
        let _ = upstream.and_then(|mut upstream| {
            upstream.write_all(&bytes)?;
            program.map_or(Ok(()), |program| join(program, upstream))
        });
    }
}

/// Copies bytes in both directions, on threads that end with the connection.
pub(crate) fn join(program: TcpStream, service: TcpStream) -> io::Result<()> {
    program.set_nonblocking(false)?;
    service.set_read_timeout(None)?;
    service.set_nodelay(true)?;
    let upward = (program.try_clone()?, service.try_clone()?);
    for (mut from, mut to) in [upward, (service, program)] {
        thread::Builder::new().name("relay".into()).spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        })?;
    }
    Ok(())
}
