//! Checks the addresses that a program connects or sends to.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::listeners::{self, UnixSocket};
use super::tracer::{Answer, Call, OnExit, State};
use crate::{Address, Attempt, DNS_PORT, Network, sys};

/// Returns the address that a call names, unless it has none or one of another family. A call whose
/// address cannot be read fails.
fn destination(call: &Call) -> nix::Result<Option<Address>> {
    let (memory, args) = (call.memory(), call.args);
    let (pointer, length) = match call.number {
        libc::SYS_connect => (args[1], args[2]),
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
        (libc::AF_UNIX, path) => (path.split(|byte| *byte == 0).next())
            .map(|path| Address::Path(OsStr::from_bytes(path).into())),
        _ => None,
    })
}

/// What becomes of a call that names an address.
enum Access {
    /// It reaches the program itself, this process or the operating system.
    Internal,
    /// It reaches someone else, which counts as the use of a service or not.
    External {
        is_service: bool,
    },
    Denied {
        is_connection: bool,
    },
}

/// Makes a `connect` lead to the IPv4 address `to`, by overwriting its address until it returns.
fn redirect(call: &Call, to: SocketAddr) -> nix::Result<Answer> {
    let (memory, pointer, IpAddr::V4(ip)) = (call.memory(), call.args[1], to.ip()) else {
        return Err(Errno::EAFNOSUPPORT);
    };
    let is_ipv6 = i32::from(u16::from_ne_bytes(memory.read(pointer)?)) == libc::AF_INET6;
    let (mut original, length) = ([0; 24], if is_ipv6 { 24 } else { 8 });
    memory.read_into(pointer, &mut original[..length])?;
    let mut changed = original;
    changed[2..4].copy_from_slice(&to.port().to_be_bytes());
    match is_ipv6 {
        true => changed[8..].copy_from_slice(&ip.to_ipv6_mapped().octets()),
        false => changed[4..8].copy_from_slice(&ip.octets()),
    }
    memory.write(pointer, &changed[..length])?;
    Ok(Answer::Change(
        *call,
        OnExit::RestoreAddress(original, length),
    ))
}

impl State {
    /// Answers `connect`, `sendto`, `sendmsg` and `sendmmsg`.
    pub(super) fn check_destination(&mut self, call: &Call) -> nix::Result<Answer> {
        let (Some(address), Some(network)) = (destination(call)?, &self.config.network) else {
            return Ok(Answer::Proceed);
        };
        let (access, answer) = match &address {
            Address::Ip(to) => self.check_ip(call, *to, network)?,
            // Database servers do not accept datagrams.
            _ if call.number != libc::SYS_connect => return Ok(Answer::Proceed),
            _ => (self.check_unix(call, &address, network), Answer::Proceed),
        };
        match access {
            Access::Internal => {}
            Access::External { is_service } => {
                self.network.has_peers = true;
                if is_service && !self.network.services.contains(&address) {
                    self.network.services.push(address);
                }
            }
            Access::Denied { is_connection } => {
                let attempt = Attempt {
                    address,
                    is_connection,
                };
                if !self.network.denied.contains(&attempt) {
                    self.network.denied.push(attempt);
                }
                return Err(Errno::ENETUNREACH);
            }
        }
        Ok(answer)
    }

    fn check_ip(
        &self,
        call: &Call,
        to: SocketAddr,
        network: &Network,
    ) -> nix::Result<(Access, Answer)> {
        if let Address::Ip(server) = network.server
            && is_local(&to)
            && to.port() == server.port()
        {
            // `localhost` also stands for ::1, where another server may have the same port.
            return match to.ip() == server.ip() || to.ip() == Ipv4Addr::UNSPECIFIED {
                true => Ok((Access::Internal, Answer::Proceed)),
                false => Err(Errno::ECONNREFUSED),
            };
        }
        let is_udp = sys::is_udp_socket(&format!("/proc/{}/fd/{}", call.tid, call.args[0] as i32));
        let is_connection = !is_udp && to.port() != DNS_PORT;
        let route = (network.routes.iter()).find(|route| route.address == Address::Ip(to));
        let external = Access::External {
            is_service: is_connection && !route.is_some_and(|route| route.is_ignored),
        };
        if let Some(target) = route.and_then(|route| route.redirect)
            && call.number == libc::SYS_connect
            && is_connection
        {
            // A redirection to another port leads to this process.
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
        let socket = UnixSocket::new(call.tid, address);
        let is_at = |address: &Address| socket.is_at(Pid::this(), address);
        if is_at(&network.server) {
            return Access::Internal;
        }
        if let Some(route) = network.routes.iter().find(|route| is_at(&route.address)) {
            let is_service = !route.is_ignored;
            return Access::External { is_service };
        }
        let is_database = socket.belongs_to_database();
        if !(is_database || socket.may_be_service())
            || self.live().into_iter().any(|pid| socket.is_held_by(pid))
        {
            return Access::Internal;
        }
        match is_database && !network.allows_all {
            true => Access::Denied {
                is_connection: true,
            },
            false => Access::External { is_service: true },
        }
    }

    /// Returns the processes of the program that have not ended.
    fn live(&self) -> Vec<Pid> {
        let processes = self.processes.iter().copied();
        processes
            .filter(|pid| self.threads.contains_key(pid))
            .collect()
    }
}

fn is_local(address: &SocketAddr) -> bool {
    address.ip().is_loopback() || address.ip().is_unspecified()
}
