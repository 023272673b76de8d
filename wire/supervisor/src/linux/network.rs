//! Checks the addresses that a program connects or sends to.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::OnceLock;
use std::{io, thread};

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::files::absolute_path;
use super::listeners::{self, SocketId};
use super::tracer::{Answer, Call, OnExit, State};
use crate::{Address, DNS_PORT, Network, REFUSALS_PER_TIMER, Target, sys};

/// Returns the socket address in the arguments of a system call. Returns `None` if the call has no
/// address, or if that is neither an IP address nor a Unix socket. Fails if the address cannot be
/// read from the program's memory.
pub(super) fn destination(call: &Call) -> nix::Result<Option<Address>> {
    let memory = call.memory();
    let args = call.args;
    let (pointer, length) = match call.number {
        libc::SYS_connect | libc::SYS_bind => (args[1], args[2]),
        libc::SYS_sendto => (args[4], args[5]),
        // `msg_name` and `msg_namelen` are the first fields of the first message.
        _ => (memory.read_word(args[1])?, memory.read_word(args[1] + 8)?),
    };
    if pointer == 0 {
        return Ok(None);
    }
    let mut bytes = [0; size_of::<libc::sockaddr_un>()];
    let length = bytes.len().min(length as u32 as usize);
    memory.read_into(pointer, &mut bytes[..length])?;
    let with_port = |ip: IpAddr| {
        let port = u16::from_be_bytes([bytes[2], bytes[3]]);
        Address::Ip(SocketAddr::new(ip.to_canonical(), port))
    };
    let ipv4: [u8; 4] = std::array::from_fn(|at| bytes[4 + at]);
    let ipv6: [u8; 16] = std::array::from_fn(|at| bytes[8 + at]);
    let family = i32::from(u16::from_ne_bytes([bytes[0], bytes[1]]));
    Ok(match (family, &bytes[2..length.max(2)]) {
        (libc::AF_INET, _) => Some(with_port(ipv4.into())),
        (libc::AF_INET6, _) => Some(with_port(ipv6.into())),
        (libc::AF_UNIX, [0, name @ ..]) => {
            let name = String::from_utf8_lossy(name);
            Some(Address::Abstract(name.trim_end_matches('\0').to_owned()))
        }
        (libc::AF_UNIX, path) => path
            .split(|byte| *byte == 0)
            .next()
            .map(|path| Address::Path(OsStr::from_bytes(path).into())),
        _ => None,
    })
}

/// The supervisor's decision about a system call that connects or sends to an address.
enum Access {
    /// The call is allowed, and reaches the program itself or Rowlock.
    Internal,
    /// The call is allowed, and reaches a socket outside the program and Rowlock. `is_service` says
    /// whether the address is to be reported as a service that the program has used.
    External { is_service: bool },
    /// The call fails with `ENETUNREACH`. `is_connection` is false for a datagram or a DNS query,
    /// whose failure programs usually tolerate.
    Denied { is_connection: bool },
    /// The call is on a Unix datagram socket. It appears to succeed, but the data is dropped. Such
    /// sockets are typically used for logging, and a logger would report an error or stop if the
    /// call failed.
    Discarded,
    /// The call names a Unix socket that does not exist.
    Missing,
    /// The socket is one that the C library uses for name lookups or for logging. The call does not
    /// reach it, and no denial is recorded. The library falls back on other means, such as reading
    /// `/etc/passwd`.
    System,
}

/// Makes a `connect` lead to `to`, by overwriting its address until it returns.
fn redirect(call: &Call, to: SocketAddr) -> nix::Result<Answer> {
    let memory = call.memory();
    let pointer = call.args[1];
    let is_ipv6 = i32::from(u16::from_ne_bytes(memory.read(pointer)?)) == libc::AF_INET6;
    let mut original = [0; 24];
    let length = if is_ipv6 { 24 } else { 8 };
    memory.read_into(pointer, &mut original[..length])?;
    let mut changed = original;
    changed[2..4].copy_from_slice(&to.port().to_be_bytes());
    match to.ip() {
        IpAddr::V4(ip) if is_ipv6 => changed[8..].copy_from_slice(&ip.to_ipv6_mapped().octets()),
        IpAddr::V4(ip) => changed[4..8].copy_from_slice(&ip.octets()),
        IpAddr::V6(ip) if is_ipv6 => changed[8..].copy_from_slice(&ip.octets()),
        IpAddr::V6(_) => return Err(Errno::EAFNOSUPPORT),
    }
    memory.write(pointer, &changed[..length])?;
    Ok(Answer::Change(
        *call,
        OnExit::RestoreAddress(original, length),
    ))
}

/// Returns the `sockaddr_un` of a socket that accepts datagrams and ignores them.
fn sink_address() -> Option<&'static [u8]> {
    static ADDRESS: OnceLock<Option<Vec<u8>>> = OnceLock::new();
    let open = || -> io::Result<Vec<u8>> {
        // This address overwrites another one in the program's memory, so it must be no longer than
        // a short path such as `/dev/log`.
        let name = format!("r{:06x}", std::process::id());
        let address = std::os::unix::net::SocketAddr::from_abstract_name(&name)?;
        let socket = UnixDatagram::bind_addr(&address)?;
        let drain = move || loop {
            let _ = socket.recv(&mut [0]);
        };
        thread::Builder::new().name("sink".into()).spawn(drain)?;
        let family = (libc::AF_UNIX as u16).to_ne_bytes();
        Ok([&family, b"\0".as_slice(), name.as_bytes()].concat())
    };
    ADDRESS.get_or_init(|| open().ok()).as_deref()
}

/// Makes a call on a Unix datagram socket succeed without reaching its address.
fn discard(call: &Call) -> nix::Result<Answer> {
    let memory = call.memory();
    match call.number {
        libc::SYS_connect => {
            let fits = |sink: &&[u8]| sink.len() <= call.args[2] as u32 as usize;
            let sink = sink_address().filter(fits).ok_or(Errno::ENETUNREACH)?;
            let mut original = [0; 24];
            memory.read_into(call.args[1], &mut original[..sink.len()])?;
            let is_written = memory.write(call.args[1], sink);
            is_written.map_err(|_| Errno::ENETUNREACH)?;
            let mut changed = *call;
            changed.args[2] = sink.len() as u64;
            let on_exit = OnExit::RestoreAddress(original, sink.len());
            Ok(Answer::Change(changed, on_exit))
        }
        libc::SYS_sendto => Ok(Answer::Return(call.args[2] as i64)),
        libc::SYS_sendmsg => {
            // `msg_iov` and `msg_iovlen` follow the address, and each `iovec` ends with its length.
            let buffers = memory.read_word(call.args[1] + 16)?;
            let count = memory.read_word(call.args[1] + 24)?;
            let mut total = 0_u64;
            for at in 0..count.min(libc::UIO_MAXIOV as u64) {
                total = total.wrapping_add(memory.read_word(buffers.wrapping_add(16 * at + 8))?);
            }
            Ok(Answer::Return(total as i64))
        }
        _ => Err(Errno::ENETUNREACH),
    }
}

impl State {
    /// Notes the Unix socket that a `bind` has created, and returns the result for the program.
    pub(super) fn end_bind(&mut self, call: &Call, result: i64) -> i64 {
        let Ok(Some(address)) = destination(call) else {
            return result;
        };
        if result == 0 {
            self.own_sockets.extend(self.socket_id(call.tid, &address));
        } else if let Address::Path(path) = address
            && let Some(path) = absolute_path(call.tid, libc::AT_FDCWD, &path)
        {
            // A socket address has no room for the longer path of a private copy, so `bind` is not
            // redirected, and the kernel has resolved the path among the real files.
            let copies = self
                .config
                .view
                .as_ref()
                .and_then(|view| view.private_files());
            if copies.is_some_and(|copies| copies.resolve(call.tid, &path, false).is_diverted) {
                self.deny_for_view(Target::File(path), self.is_working);
                return -i64::from(libc::EACCES);
            }
            return self.explain_failure(&path, result);
        }
        result
    }

    /// Answers `connect`, `sendto`, `sendmsg` and `sendmmsg`.
    pub(super) fn check_destination(&mut self, call: &Call) -> nix::Result<Answer> {
        if let Some(on_exit) = self.overwritten_address(call) {
            return Ok(Answer::Change(*call, on_exit));
        }
        let (Some(address), Some(network)) = (destination(call)?, &self.config.network) else {
            return Ok(Answer::Proceed);
        };
        if self.config.is_server_down
            && self.recent_refusals < REFUSALS_PER_TIMER
            && leads_to_server(&address, network)
        {
            self.recent_refusals += 1;
            self.usage.refusals += 1;
            return Err(Errno::ECONNREFUSED);
        }
        let (access, answer) = match &address {
            Address::Ip(to) => self.check_ip(call, *to, network)?,
            _ => (self.check_unix(call, &address, network), Answer::Proceed),
        };
        let is_service = matches!(access, Access::External { .. })
            || network.routes.iter().any(|route| route.address == address);
        if is_service
            && call.number == libc::SYS_connect
            && let Some(thread) = self.threads.get(&call.tid)
        {
            self.peer_sockets.add(thread.process, call.args[0] as i32);
        }
        match access {
            Access::Internal => {}
            Access::External { is_service } => {
                self.usage.has_peers = true;
                if is_service && !self.usage.services.contains(&address) {
                    self.usage.services.push(address);
                }
            }
            Access::Denied { is_connection } => {
                self.deny(Target::Socket(address), is_connection);
                return Err(Errno::ENETUNREACH);
            }
            Access::Discarded => {
                self.deny(Target::Socket(address), false);
                return discard(call);
            }
            Access::Missing => {
                self.deny(Target::Socket(address), false);
                return Err(Errno::ENOENT);
            }
            Access::System if listeners::is_datagram_socket(call) => return discard(call),
            Access::System => return Err(Errno::ENOENT),
        }
        Ok(answer)
    }

    /// Checks whether another thread of the process is in a redirected `connect` that uses the same
    /// address buffer as `call`. If so, the supervisor has already overwritten that buffer, and
    /// this returns the action that restores it.
    ///
    /// Only the last of these threads to return may restore the buffer. Otherwise the kernel could
    /// read the original address for the remaining threads.
    pub(super) fn overwritten_address(&self, call: &Call) -> Option<OnExit> {
        let process = self.threads.get(&call.tid)?.process;
        let siblings = self.threads.values().filter(|t| t.process == process);
        let mut pending = siblings.filter_map(|thread| thread.pending);
        let (_, on_exit) = pending.find(|(other, on_exit)| {
            (other.number, &other.args[1..3]) == (call.number, &call.args[1..3])
                && matches!(on_exit, OnExit::RestoreAddress(..))
        })?;
        Some(on_exit)
    }

    /// Returns the address to connect to instead of the local address `to`, if its port is
    /// redirected. That is the case if the port is one of `network.aliases`, or if the program
    /// asked to bind it and now listens on another port instead.
    fn substitute(&self, to: SocketAddr, network: &Network) -> Option<SocketAddr> {
        if let Some((_, port)) = network.aliases.iter().find(|alias| alias.0 == to.port()) {
            return Some((Ipv4Addr::LOCALHOST, *port).into());
        }
        let port = *self.usage.moved_ports.get(&to.port())?;
        listeners::own_port(&self.live(), port).then_some(SocketAddr::new(to.ip(), port))
    }

    fn check_ip(
        &self,
        call: &Call,
        to: SocketAddr,
        network: &Network,
    ) -> nix::Result<(Access, Answer)> {
        if let Some(Address::Ip(server)) = network.server
            && is_local(&to)
            && to.port() == server.port()
        {
            // `localhost` also resolves to ::1, where an unrelated server may listen on the same
            // port.
            return if to.ip() == server.ip() || to.ip() == Ipv4Addr::UNSPECIFIED {
                Ok((Access::Internal, Answer::Proceed))
            } else {
                Err(Errno::ECONNREFUSED)
            };
        }
        let is_udp = sys::is_udp_socket(&call.file_link());
        let is_connection = !is_udp && to.port() != DNS_PORT;
        if is_connection
            && is_local(&to)
            && let Some(target) = self.substitute(to, network)
        {
            // The real port may be that of the user's database, so a call that cannot be changed fails.
            let answer = (call.number == libc::SYS_connect).then(|| redirect(call, target));
            return Ok(match answer {
                Some(Ok(answer)) => (Access::Internal, answer),
                _ => (Access::Denied { is_connection }, Answer::Proceed),
            });
        }
        let route = network
            .routes
            .iter()
            .find(|route| route.address == Address::Ip(to));
        let external = Access::External {
            is_service: is_connection && !route.is_some_and(|route| route.is_trusted),
        };
        if let Some(target) = route.and_then(|route| route.redirect)
            && call.number == libc::SYS_connect
            && is_connection
        {
            // A redirection to another port leads to a listener of Rowlock. One that keeps the port
            // only changes ::1 to 127.0.0.1, and leads to the service itself.
            return Ok(match redirect(call, target) {
                Ok(answer) if target.port() != to.port() => (Access::Internal, answer),
                Ok(answer) => (external, answer),
                // The address is in read-only memory.
                Err(_) if target.is_ipv4() == to.is_ipv4() => (external, Answer::Proceed),
                Err(_) => (Access::Denied { is_connection }, Answer::Proceed),
            });
        }
        // `getaddrinfo` connects to port 0 to sort its results.
        let access = if to.port() == 0
            || (!is_udp && is_local(&to) && listeners::own_port(&self.live(), to.port()))
        {
            Access::Internal
        } else if route.is_some()
            || network.allows_all
            || (network.allows_lookups && to.port() == DNS_PORT)
        {
            external
        } else {
            Access::Denied { is_connection }
        };
        Ok((access, Answer::Proceed))
    }

    fn check_unix(&self, call: &Call, address: &Address, network: &Network) -> Access {
        let seen = self.socket_id(call.tid, address);
        if seen
            .as_ref()
            .is_some_and(|id| self.own_sockets.contains(id))
        {
            return Access::Internal;
        }
        // An overlay shows the file of a real socket under another identity, and connections to
        // that file do not reach the listener. So look up the real file.
        let real_path = match (address, &self.config.view) {
            (Address::Path(path), Some(view)) if view.has_overlay() => {
                let path = absolute_path(call.tid, libc::AT_FDCWD, path);
                path.and_then(|path| view.resolve(&path, true))
            }
            _ => None,
        };
        let real = match &real_path {
            Some(path) => SocketId::of_file(path),
            None => seen.clone(),
        };
        let is_at = |other: &Address| real.is_some() && SocketId::of(Pid::this(), other) == real;
        let route = network.routes.iter().find(|route| is_at(&route.address));
        let access = if network.server.as_ref().is_some_and(is_at) {
            Access::Internal
        } else if let Some(route) = route {
            Access::External {
                is_service: !route.is_trusted,
            }
        } else if listeners::is_system_socket(call.tid, address) {
            return Access::System;
        } else if real.is_none() {
            return Access::Missing;
        } else if network.allows_all {
            Access::External {
                is_service: !listeners::is_datagram_socket(call),
            }
        } else if listeners::is_datagram_socket(call) {
            return Access::Discarded;
        } else {
            return Access::Denied {
                is_connection: true,
            };
        };
        if seen != real && !real_path.is_some_and(|path| self.expose(&path)) {
            return Access::Denied {
                is_connection: true,
            };
        }
        access
    }

    /// Identifies the Unix socket at `address`, as a thread of the program sees it.
    fn socket_id(&self, tid: Pid, address: &Address) -> Option<SocketId> {
        let in_view = || {
            let Address::Path(path) = address else {
                return None;
            };
            let path = absolute_path(tid, libc::AT_FDCWD, path)?;
            let file = self.config.view.as_ref()?.metadata(&path, true)?;
            Some(SocketId::from(&file))
        };
        in_view().or_else(|| SocketId::of(tid, address))
    }

    /// Mounts the real socket file at `path` into the program's view, so that the program can
    /// connect to it. Returns whether that succeeded.
    fn expose(&self, path: &Path) -> bool {
        let view = self.config.view.as_ref();
        view.is_some_and(|view| view.expose(path).is_ok())
    }

    /// Returns the processes of the program that have not ended.
    pub(super) fn live(&self) -> Vec<Pid> {
        let processes = self.processes.iter().copied();
        processes
            .filter(|pid| self.threads.contains_key(pid))
            .collect()
    }
}

/// Returns whether `address` is that of the database server, or an alias for it.
pub(super) fn leads_to_server(address: &Address, network: &Network) -> bool {
    match (address, &network.server) {
        (Address::Ip(to), Some(Address::Ip(server))) => {
            let is_alias = network.aliases.contains(&(to.port(), server.port()));
            is_local(to) && (to.port() == server.port() || is_alias)
        }
        (_, server) => server.as_ref() == Some(address),
    }
}

fn is_local(address: &SocketAddr) -> bool {
    address.ip().is_loopback() || address.ip().is_unspecified()
}
