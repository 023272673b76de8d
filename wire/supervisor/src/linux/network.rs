//! Checks the addresses that a program connects or sends to.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

use super::listeners::{self, UnixSocket};
use super::tracer::{Answer, Call, State};
use crate::{Address, Attempt, sys};

const DNS_PORT: u16 = 53;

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

impl State {
    /// Answers `connect`, `sendto`, `sendmsg` and `sendmmsg`.
    pub(super) fn check_destination(&mut self, call: &Call) -> nix::Result<Answer> {
        let Some(address) = destination(call)? else {
            return Ok(Answer::Proceed);
        };
        let Some(server) = &self.config.only_server else {
            if let Address::Ip(address) = address
                && !self.network.allowed.contains(&address)
            {
                self.network.allowed.push(address);
            }
            return Ok(Answer::Proceed);
        };
        let (is_allowed, is_connection) = match (&address, server) {
            (Address::Ip(to), Address::Ip(server))
                if is_local(to) && to.port() == server.port() =>
            {
                // `localhost` also stands for ::1, where another server may have the same port.
                return match to.ip() == server.ip() || to.ip() == Ipv4Addr::UNSPECIFIED {
                    true => Ok(Answer::Proceed),
                    false => Err(Errno::ECONNREFUSED),
                };
            }
            (Address::Ip(to), _) => {
                let is_udp =
                    sys::is_udp_socket(&format!("/proc/{}/fd/{}", call.tid, call.args[0] as i32));
                // `getaddrinfo` connects to port 0 to sort its results.
                let is_allowed = to.port() == 0
                    || (!is_udp && is_local(to) && listeners::own_port(&self.live(), to.port()));
                (is_allowed, !is_udp && to.port() != DNS_PORT)
            }
            // Database servers do not accept datagrams.
            _ if call.number != libc::SYS_connect => return Ok(Answer::Proceed),
            _ => {
                let socket = UnixSocket::new(call.tid, &address);
                let is_allowed = socket.is_at(Pid::this(), server)
                    || !socket.belongs_to_database()
                    || self.live().into_iter().any(|pid| socket.is_held_by(pid));
                (is_allowed, true)
            }
        };
        if is_allowed {
            return Ok(Answer::Proceed);
        }
        let attempt = Attempt {
            address,
            is_connection,
        };
        if !self.network.denied.contains(&attempt) {
            self.network.denied.push(attempt);
        }
        Err(Errno::ENETUNREACH)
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
