//! Looks at the program's end of a TCP connection. See sock_diag(7).
//!
//! `/proc/net/tcp` has similar information, but reading it takes milliseconds.

use std::io::{Read, Write};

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

/// The sizes of `nlmsghdr`, `inet_diag_req_v2` and `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const REQUEST_BYTES: usize = 56;
const MESSAGE_BYTES: usize = 72;
/// The offsets of `idiag_rqueue` and `idiag_wqueue` in `inet_diag_msg`.
const RECEIVE_QUEUE_OFFSET: usize = 56;
const SEND_QUEUE_OFFSET: usize = 60;
/// The offset of `tcpi_bytes_received` in `tcp_info`.
const BYTES_RECEIVED_OFFSET: usize = 128;

/// The state of the program's socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    /// Whether the program has begun to close it.
    pub(crate) is_closing: bool,
    /// Whether our end of the stream has arrived.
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
    /// Returns `None` if the system lacks the interface.
    pub(crate) fn open() -> Option<Diagnostics> {
        if !cfg!(target_os = "linux") {
            return None;
        }
        let protocol = Protocol::from(NETLINK_SOCK_DIAG);
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol)).ok()?;
        // The kernel queues the response before the write of the request returns.
        socket.set_nonblocking(true).ok()?;
        Some(Diagnostics(socket))
    }

    /// Looks up the loopback socket that connects `client_port` to `server_port`.
    pub(crate) fn peer(&self, client_port: u16, server_port: u16) -> Option<Peer> {
        (&self.0)
            .write_all(&request(client_port, server_port))
            .ok()?;
        let mut response = [0; 1024];
        let length = (&self.0).read(&mut response).ok()?;
        parse(&response[..length])
    }
}

fn request(client_port: u16, server_port: u16) -> Vec<u8> {
    let mut loopback = [0; 16];
    loopback[..4].copy_from_slice(&[127, 0, 0, 1]);
    let fields: [&[u8]; 12] = [
        &((HEADER_BYTES + REQUEST_BYTES) as u32).to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // sequence number and sender
        &[AF_INET, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &[0xff; 4], // any state
        &client_port.to_be_bytes(),
        &server_port.to_be_bytes(),
        &loopback,
        &loopback,
        &[0; 4],    // any interface
        &[0xff; 8], // no cookie
    ];
    fields.concat()
}

fn parse(response: &[u8]) -> Option<Peer> {
    if u16::from_ne_bytes(field(response, 4)?) != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    let message = response.get(HEADER_BYTES..)?;
    let state = *message.get(1)?;
    let is_closing = !matches!(state, TCP_ESTABLISHED | TCP_CLOSE_WAIT);
    let has_received_end = state == TCP_CLOSE_WAIT;
    let received = match attribute(message.get(MESSAGE_BYTES..)?, INET_DIAG_INFO) {
        Some(info) => u64::from_ne_bytes(field(info, BYTES_RECEIVED_OFFSET)?),
        None if is_closing => 0,
        None => return None,
    };
    let unread = u32::from_ne_bytes(field(message, RECEIVE_QUEUE_OFFSET)?);
    // The end of the stream occupies one sequence number.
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
