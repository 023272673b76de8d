//! Finds out whether a service is a database server, by the protocol that it speaks.
//!
//! The port and the listening process are no reliable evidence, because a container, a tunnel or a
//! pooler may be in between. The program's own traffic cannot be examined either, because most of
//! it does not pass through Rowlock. So this module opens one connection. A service that speaks
//! first, as MySQL and SMTP servers do, is sent nothing. Any other service gets PostgreSQL's
//! `SSLRequest`, whose eight bytes contain no line break, and are therefore not a request in HTTP
//! or a command for Redis or memcached.

use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::time::Duration;

use rowlock_supervisor::Address;
use socket2::{SockAddr, Socket, Type};

use crate::WireProtocol;

/// PostgreSQL's `SSLRequest` message, which is sent to an unknown service to see whether it answers
/// like PostgreSQL. See "Message Formats" in the PostgreSQL manual.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// How long to wait for a service to speak first, as MySQL does, before sending it anything. A
/// greeting that arrives later is still recognized.
const GREETING_TIMEOUT: Duration = Duration::from_millis(200);

/// How long to wait for a reply before shutting down the sending side of the connection. The
/// shutdown unblocks a service that is waiting for the rest of a line. It is not done at once,
/// because it may make a tunnel discard the reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to keep waiting for a reply after shutting down the sending side of the connection.
/// Services other than databases close the connection at once. So this long timeout matters only
/// for a database behind a tunnel that first has to wake up.
const LAST_TIMEOUT: Duration = Duration::from_secs(30);

/// What answers at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Identity {
    /// A database server, or something that leads to one.
    Database(WireProtocol),
    /// Another kind of service.
    Other,
    /// Nothing has answered at the address. A server may still start there later.
    Unknown,
}

/// Connects to an address, and returns what answers.
pub(crate) fn identify(address: &Address) -> Identity {
    connect(address)
        .and_then(|socket| converse(&socket))
        .unwrap_or(Identity::Unknown)
}

fn connect(address: &Address) -> io::Result<Socket> {
    let address = match address {
        Address::Ip(address) => SockAddr::from(*address),
        Address::Path(path) => SockAddr::unix(path)?,
        Address::Abstract(name) => SockAddr::unix(format!("\0{name}"))?,
    };
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    socket.connect_timeout(&address, CONNECT_TIMEOUT)?;
    Ok(socket)
}

fn converse(socket: &Socket) -> io::Result<Identity> {
    match receive(socket, GREETING_TIMEOUT)? {
        // A forwarded port accepts the connection and closes it at once if nothing listens behind
        // it.
        Some(greeting) if greeting.is_empty() => return Ok(Identity::Unknown),
        Some(greeting) => return Ok(classify(&greeting)),
        None => {}
    }
    socket.send(&SSL_REQUEST)?;
    let mut reply = receive(socket, REPLY_TIMEOUT)?;
    if reply.is_none() {
        socket.shutdown(Shutdown::Write)?;
        reply = receive(socket, LAST_TIMEOUT)?;
    }
    Ok(reply.map_or(Identity::Unknown, |reply| classify(&reply)))
}

/// Returns the next bytes, of which there are none if the connection has ended, or `None` on timeout.
fn receive(mut socket: &Socket, timeout: Duration) -> io::Result<Option<Vec<u8>>> {
    socket.set_read_timeout(Some(timeout))?;
    // Closing a socket with unread bytes would reset the connection.
    let mut buffer = [0; 4096];
    loop {
        match socket.read(&mut buffer) {
            Ok(count) => return Ok(Some(buffer[..count].to_vec())),
            Err(error) => match error.kind() {
                ErrorKind::Interrupted => {}
                ErrorKind::WouldBlock => return Ok(None),
                ErrorKind::ConnectionReset => return Ok(Some(Vec::new())),
                _ => return Err(error),
            },
        }
    }
}

/// Identifies a service by its greeting, or by its reply to [`SSL_REQUEST`].
fn classify(bytes: &[u8]) -> Identity {
    match bytes {
        // An acceptance, a refusal, or an `ErrorResponse` that begins with its severity.
        [b'S' | b'N'] | [b'E', 0, 0, _, _, b'S', ..] => Identity::Database(WireProtocol::Postgres),
        // A packet with the sequence number 0 that is a handshake of version 10 or an error, or else a
        // notice of the X Protocol. See "Connection Phase" in the manual of MySQL's protocol.
        [_, _, 0, 0, 10 | 0xff | 11, ..] => Identity::Database(WireProtocol::MySql),
        _ => Identity::Other,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    use super::*;

    const POSTGRES: Identity = Identity::Database(WireProtocol::Postgres);
    const MYSQL: Identity = Identity::Database(WireProtocol::MySql);

    /// Returns the identity of a service that accepts one connection, and what `serve` returns.
    fn identify_stub<T: Send>(serve: impl FnOnce(TcpStream) -> T + Send) -> (Identity, T) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address::Ip(listener.local_addr().unwrap());
        thread::scope(|scope| {
            let stub = scope.spawn(|| serve(listener.accept().unwrap().0));
            (identify(&address), stub.join().unwrap())
        })
    }

    #[test]
    fn the_first_bytes_tell_a_database_from_other_services() {
        let cases: [(&[u8], Identity); 10] = [
            (b"S", POSTGRES),
            (b"N", POSTGRES),
            (b"E\0\0\0\x30SFATAL\0", POSTGRES),
            (b"\x49\0\0\0\x0a9.7.0\0", MYSQL),
            (b"\x17\0\0\0\xff\x10\x04Too many connections", MYSQL),
            (b"\x05\0\0\0\x0b\x08\x05\x1a\0", MYSQL),
            (b"SSH-2.0-OpenSSH\r\n", Identity::Other),
            (b"ERROR\r\n", Identity::Other),
            (b"HTTP/1.1 400 Bad Request\r\n", Identity::Other),
            (b"\0\0\x06\x04\0\0\0\0\0", Identity::Other),
        ];
        for (bytes, expected) in cases {
            assert_eq!(classify(bytes), expected, "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn a_service_that_waits_for_a_line_never_gets_one() {
        let (identity, received) = identify_stub(|mut stream| {
            let mut received = Vec::new();
            stream.read_to_end(&mut received).unwrap();
            received
        });
        assert_eq!(identity, Identity::Other);
        assert!(!received.contains(&b'\n'));
    }

    #[test]
    fn a_late_greeting_is_recognized() {
        let (identity, ()) = identify_stub(|mut stream| {
            stream.read_exact(&mut [0; SSL_REQUEST.len()]).unwrap();
            stream.write_all(b"\x49\0\0\0\x0a9.7.0\0").unwrap();
        });
        assert_eq!(identity, MYSQL);
    }

    #[test]
    fn a_database_that_wakes_up_slowly_is_recognized() {
        let (identity, ()) = identify_stub(|mut stream| {
            // The stream ends only when the wait for a prompt reply has timed out.
            let mut received = Vec::new();
            stream.read_to_end(&mut received).unwrap();
            assert_eq!(received, SSL_REQUEST);
            stream.write_all(b"N").unwrap();
        });
        assert_eq!(identity, POSTGRES);
    }
}
