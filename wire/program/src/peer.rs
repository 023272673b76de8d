//! Looks at the program's end of a TCP connection. See sock_diag(7).
//!
//! `/proc/net/tcp` has similar information, but reading it takes milliseconds. It is only the fallback
//! for finding the owner.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};

use socket2::{Domain, Protocol, Socket, Type};

const AF_INET: u8 = 2;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const INET_DIAG_INFO: u16 = 2;
const TCP_CLOSE_WAIT: u8 = 8;
const TCP_ESTABLISHED: u8 = 1;
const TCP_LISTEN: u8 = 10;
/// The index of the loopback interface in every network namespace.
const LOOPBACK_INTERFACE: u32 = 1;

/// How many times `/proc/net/tcp` is read before a socket counts as missing. A single reading can
/// skip a socket while other sockets are being opened or closed.
const TABLE_READINGS: usize = 3;

/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const MESSAGE_BYTES: usize = 72;
/// The offsets of `idiag_rqueue` and `idiag_wqueue` in `inet_diag_msg`.
const RECEIVE_QUEUE_OFFSET: usize = 56;
const SEND_QUEUE_OFFSET: usize = 60;
/// The offsets of `idiag_uid` and `idiag_inode` in `inet_diag_msg`.
const USER_OFFSET: usize = 64;
const INODE_OFFSET: usize = 68;
/// The offset of `tcpi_bytes_received` in `tcp_info`.
const BYTES_RECEIVED_OFFSET: usize = 128;

/// The state of the program's socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    /// Whether the program has begun to close its socket.
    pub(crate) is_closing: bool,
    /// Whether the program's socket has received the FIN that Rowlock sends when it closes the
    /// connection.
    pub(crate) has_received_end: bool,
    /// Bytes that have arrived, whether or not the program has read them.
    pub(crate) received: u64,
    /// Bytes that have arrived and that the program has not read.
    pub(crate) unread: u32,
    /// Bytes that the program has written and our socket has not acknowledged.
    pub(crate) unacknowledged: u32,
}

/// A netlink socket for queries about sockets.
#[derive(Debug)]
pub(crate) struct Diagnostics(Socket);

impl Diagnostics {
    /// Fails if the system lacks the interface.
    pub(crate) fn open() -> io::Result<Diagnostics> {
        if !cfg!(target_os = "linux") {
            return Err(ErrorKind::Unsupported.into());
        }
        let protocol = Protocol::from(NETLINK_SOCK_DIAG);
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
        // The kernel queues the response before the write of the request returns.
        socket.set_nonblocking(true)?;
        Ok(Diagnostics(socket))
    }

    /// Looks up the loopback socket that connects `client_port` to `server_port`.
    pub(crate) fn peer(&self, client_port: u16, server_port: u16) -> Option<Peer> {
        let client = SocketAddrV4::new(Ipv4Addr::LOCALHOST, client_port);
        let server = SocketAddrV4::new(Ipv4Addr::LOCALHOST, server_port);
        parse(&self.query(client, server).ok()?)
    }

    /// Returns the kernel's response about the socket that connects `client` to `server`. That may
    /// be an IPv6 socket with the corresponding mapped addresses.
    fn query(&self, client: SocketAddrV4, server: SocketAddrV4) -> io::Result<Vec<u8>> {
        let mut socket = &self.0;
        socket.write_all(&request(client, server))?;
        let mut response = vec![0; 1024];
        let length = socket.read(&mut response)?;
        response.truncate(length);
        Ok(response)
    }
}

/// A way to find out which user owns a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OwnerLookup {
    Diagnostics,
    /// `/proc/net/tcp` and `/proc/net/tcp6`, for kernels without sock_diag, such as gVisor.
    Table,
}

impl OwnerLookup {
    /// All lookups, the fastest first.
    pub(crate) const ALL: [OwnerLookup; 2] = [OwnerLookup::Diagnostics, OwnerLookup::Table];

    /// Returns the ID of the user who owns the socket that connects `client` to `server`, or `None`
    /// if no process has that socket open anymore.
    pub(crate) fn owner(
        self,
        client: SocketAddrV4,
        server: SocketAddrV4,
    ) -> io::Result<Option<u32>> {
        Ok(self.find(client, server)?.map(|ownership| ownership.user))
    }

    fn find(self, client: SocketAddrV4, server: SocketAddrV4) -> io::Result<Option<Ownership>> {
        let ownership = match self {
            OwnerLookup::Diagnostics => {
                parse_ownership(&Diagnostics::open()?.query(client, server)?)
            }
            OwnerLookup::Table => search_tables(client, server)?,
        };
        // A closed socket has no inode, and is reported as root's.
        Ok(ownership.filter(|ownership| ownership.inode != 0))
    }
}

/// Returns the inode number of the open loopback socket that connects `client_port` to `server_port`.
pub(crate) fn socket_inode(client_port: u16, server_port: u16) -> Option<u64> {
    let client = SocketAddrV4::new(Ipv4Addr::LOCALHOST, client_port);
    let server = SocketAddrV4::new(Ipv4Addr::LOCALHOST, server_port);
    let mut lookups = OwnerLookup::ALL.into_iter();
    Some(
        lookups
            .find_map(|lookup| lookup.find(client, server).ok()?)?
            .inode,
    )
}

#[derive(Debug, PartialEq, Eq)]
struct Ownership {
    user: u32,
    inode: u64,
}

fn search_tables(client: SocketAddrV4, server: SocketAddrV4) -> io::Result<Option<Ownership>> {
    for _ in 0..TABLE_READINGS {
        let found = find_in_table(&std::fs::read_to_string("/proc/net/tcp")?, client, server);
        let found = found.or_else(|| {
            // The file is missing if IPv6 is disabled.
            let table = std::fs::read_to_string("/proc/net/tcp6").ok()?;
            find_in_table(&table, client, server)
        });
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Finds a socket in the text of `/proc/net/tcp` or `/proc/net/tcp6`. See proc_net(5).
fn find_in_table(table: &str, client: SocketAddrV4, server: SocketAddrV4) -> Option<Ownership> {
    table.lines().find_map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, user, _, inode, ..] = columns[..] else {
            return None;
        };
        if parse_table_address(local)? != client || parse_table_address(remote)? != server {
            return None;
        }
        Some(Ownership {
            user: user.parse().ok()?,
            inode: inode.parse().ok()?,
        })
    })
}

/// Parses an IPv4 address, which may be mapped to IPv6. It is written as hexadecimal words of 32 bits
/// in the machine's byte order, a colon and the port.
fn parse_table_address(text: &str) -> Option<SocketAddrV4> {
    let (host, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..host.len()).step_by(8) {
        let word = u32::from_str_radix(host.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let host = match <[u8; 16]>::try_from(&bytes[..]) {
        Ok(octets) => Ipv6Addr::from(octets).to_ipv4_mapped()?,
        Err(_) => Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?),
    };
    Some(SocketAddrV4::new(host, u16::from_str_radix(port, 16).ok()?))
}

fn request(client: SocketAddrV4, server: SocketAddrV4) -> Vec<u8> {
    let padded = |address: SocketAddrV4| {
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&address.ip().octets());
        bytes
    };
    let fields: [&[u8]; 12] = [
        &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // sequence number and sender
        &[AF_INET, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &[0xff; 4], // any state
        &client.port().to_be_bytes(),
        &server.port().to_be_bytes(),
        &padded(client),
        &padded(server),
        // This finds a socket whether or not it is bound to the interface.
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &[0xff; 8], // no cookie
    ];
    fields.concat()
}

/// Returns the `inet_diag_msg` of a response and its attributes, unless it reports an error.
fn message(response: &[u8]) -> Option<&[u8]> {
    if u16::from_ne_bytes(field(response, 4)?) != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    response.get(HEADER_BYTES..)
}

fn parse_ownership(response: &[u8]) -> Option<Ownership> {
    let message = message(response)?;
    // If the connection is gone, the kernel describes any listener that has taken its port.
    if *message.get(1)? == TCP_LISTEN {
        return None;
    }
    Some(Ownership {
        user: u32::from_ne_bytes(field(message, USER_OFFSET)?),
        inode: u32::from_ne_bytes(field(message, INODE_OFFSET)?).into(),
    })
}

fn parse(response: &[u8]) -> Option<Peer> {
    let message = message(response)?;
    let state = *message.get(1)?;
    let is_closing = !matches!(state, TCP_ESTABLISHED | TCP_CLOSE_WAIT);
    let has_received_end = state == TCP_CLOSE_WAIT;
    let received = match attribute(message.get(MESSAGE_BYTES..)?, INET_DIAG_INFO) {
        Some(info) => u64::from_ne_bytes(field(info, BYTES_RECEIVED_OFFSET)?),
        None if is_closing => 0,
        None => return None,
    };
    let unread = u32::from_ne_bytes(field(message, RECEIVE_QUEUE_OFFSET)?);
    // A FIN occupies one sequence number, so the kernel counts it as a byte.
    Some(Peer {
        is_closing,
        has_received_end,
        received: received.saturating_sub(has_received_end.into()),
        unread: unread.saturating_sub(has_received_end.into()),
        unacknowledged: u32::from_ne_bytes(field(message, SEND_QUEUE_OFFSET)?),
    })
}

/// Finds an attribute in a sequence of `rtattr` structures.
fn attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let payload = attributes.get(4..length)?;
        if u16::from_ne_bytes(field(attributes, 2)?) == kind {
            return Some(payload);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_found_by_both_addresses_in_either_table() {
        let table = "\
            sl local_address rem_address st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode
            0: 0100007F:1538 0100007F:C350 01 0:0 00:0 0 0 0 11 1
            1: 0200007F:C350 0100007F:1538 01 0:0 00:0 0 1001 0 12 1
            2: 0000000000000000FFFF00000100007F:C350 0000000000000000FFFF00000100007F:1538 \
               01 0:0 00:0 0 1002 0 13 1";
        let user = |client: &str| {
            let server = "127.0.0.1:5432".parse().unwrap();
            find_in_table(table, client.parse().unwrap(), server).map(|found| found.user)
        };
        assert_eq!(user("127.0.0.2:50000"), Some(1001));
        assert_eq!(user("127.0.0.1:50000"), Some(1002));
        assert_eq!(user("127.0.0.1:50001"), None);
    }
}
