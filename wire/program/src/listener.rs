//! Listening sockets that other users of the machine cannot use.
//!
//! Rowlock's servers accept any password, because an application brings its own. To keep other
//! users out, they ask the kernel who owns the other end of a connection.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::OnceLock;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::network::warn_once;
use crate::peer::OwnerLookup;

/// How many connections to a Unix socket may wait to be accepted.
const BACKLOG: i32 = 128;

/// A TCP listener on 127.0.0.1 that accepts connections only from this user and from root.
///
/// Where the system does not tell who owns a socket, as on macOS, it accepts every connection.
#[derive(Debug)]
pub struct PrivateListener {
    listener: TcpListener,
    address: SocketAddrV4,
    lookup: Option<OwnerLookup>,
    admits_closed_peers: bool,
}

impl PrivateListener {
    /// Listens at `port`, or at a free one if it is 0.
    ///
    /// # Errors
    /// Fails if the port is in use, or if the operating system is out of resources.
    pub fn bind(port: u16) -> io::Result<PrivateListener> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        Ok(PrivateListener {
            address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.local_addr()?.port()),
            listener,
            lookup: working_lookup()?,
            admits_closed_peers: false,
        })
    }

    /// Makes the listener also accept a connection whose client has sent data and closed its socket
    /// before the connection was accepted. The kernel no longer reports the owner of such a socket,
    /// so the client may be another user, but it cannot read a reply.
    pub(crate) fn admitting_closed_peers(self) -> PrivateListener {
        PrivateListener {
            admits_closed_peers: true,
            ..self
        }
    }

    /// Returns the address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address.into()
    }

    /// Makes [`accept`](Self::accept) fail with [`ErrorKind::WouldBlock`] instead of waiting.
    ///
    /// # Errors
    /// Fails if the operating system refuses.
    pub fn set_nonblocking(&self) -> io::Result<()> {
        self.listener.set_nonblocking(true)
    }

    /// Returns the next permitted connection, and the address of its peer. Other connections are
    /// closed, with one warning on standard error for each user.
    ///
    /// # Errors
    /// As for [`TcpListener::accept`], except that an aborted connection is skipped.
    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            match self.listener.accept() {
                Ok((stream, peer)) if self.admits(&stream, peer)? => return Ok((stream, peer)),
                Err(error) if error.kind() != ErrorKind::ConnectionAborted => return Err(error),
                _ => {}
            }
        }
    }

    fn admits(&self, stream: &TcpStream, peer: SocketAddr) -> io::Result<bool> {
        let (Some(lookup), SocketAddr::V4(peer)) = (self.lookup, peer) else {
            return Ok(self.lookup.is_none());
        };
        match lookup.owner(peer, self.address)? {
            Some(owner) if owner == 0 || owner == current_user() => Ok(true),
            Some(owner) => {
                warn_once(format!(
                    "rejected a connection from another user of this machine (user ID {owner}); \
                     programs must run as the same user as Rowlock"
                ));
                Ok(false)
            }
            // The client has closed its socket, so its owner is unknown. Accept the connection if
            // it carries no data, as when a program tests whether the port is open. If it were
            // dropped, the numbers of the program's later connections would depend on timing.
            None => Ok(self.admits_closed_peers || is_silent(stream)?),
        }
    }
}

impl AsFd for PrivateListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}

/// Listens on a Unix socket that only this user and root can use, whatever its directory allows.
///
/// # Errors
/// Fails if the file exists or cannot be created.
pub fn bind_private_socket(file: &Path) -> io::Result<UnixListener> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(file)?)?;
    // Nobody can connect before it listens.
    fs::set_permissions(file, Permissions::from_mode(0o600))?;
    socket.listen(BACKLOG)?;
    Ok(OwnedFd::from(socket).into())
}

fn current_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns whether a stream has ended without a byte.
fn is_silent(stream: &TcpStream) -> io::Result<bool> {
    stream.set_nonblocking(true)?;
    let peeked = stream.peek(&mut [0]);
    stream.set_nonblocking(false)?;
    Ok(match peeked {
        Ok(count) => count == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    })
}

/// Returns the first method of finding the owner of a socket that works on this system, or `None`
/// if none does.
///
/// Each method is tried on a connection that this process makes to itself. Checking for an error
/// would not suffice, because a kernel that lacks an interface may answer as if the socket did not
/// exist.
fn working_lookup() -> io::Result<Option<OwnerLookup>> {
    static FOUND: OnceLock<Option<OwnerLookup>> = OnceLock::new();
    if !cfg!(target_os = "linux") {
        return Ok(None);
    }
    if let Some(found) = FOUND.get() {
        return Ok(*found);
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let stream = TcpStream::connect(listener.local_addr()?)?;
    let client = SocketAddrV4::new(Ipv4Addr::LOCALHOST, stream.local_addr()?.port());
    let server = SocketAddrV4::new(Ipv4Addr::LOCALHOST, stream.peer_addr()?.port());
    let found = OwnerLookup::ALL.into_iter().find(|lookup| {
        let owner = lookup.owner(client, server);
        owner.is_ok_and(|owner| owner == Some(current_user()))
    });
    if found.is_none() {
        let message = "on this system, Rowlock cannot find out which user has opened a connection, \
                       so other users of the machine can connect to Rowlock's ports; if you share \
                       the machine, do not run Rowlock with private data";
        warn_once(message.to_owned());
    }
    Ok(*FOUND.get_or_init(|| found))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write;
    use std::net::Shutdown;

    use super::*;

    /// Connects a client that sends `bytes`, passes its socket to `prepare`, which may close it,
    /// and returns whether `listener` then accepts the connection.
    fn is_accepted(
        listener: &PrivateListener,
        bytes: &[u8],
        prepare: fn(TcpStream) -> Option<TcpStream>,
    ) -> bool {
        let mut client = TcpStream::connect(listener.address()).unwrap();
        client.write_all(bytes).unwrap();
        let _client = prepare(client);
        // This second connection keeps `accept` from blocking forever if the first one is rejected.
        let last = TcpStream::connect(listener.address()).unwrap();
        let is_first = listener.accept().unwrap().1 != last.local_addr().unwrap();
        if is_first {
            listener.accept().unwrap();
        }
        is_first
    }

    #[test]
    fn the_bytes_of_a_peer_without_an_owner_are_refused() {
        let end_input = |client: TcpStream| client.shutdown(Shutdown::Write).ok().map(|()| client);
        for lookup in OwnerLookup::ALL {
            let mut listener = PrivateListener::bind(0).unwrap();
            if listener.lookup == Some(OwnerLookup::Table) && lookup != OwnerLookup::Table {
                continue;
            }
            listener.lookup = Some(lookup);
            assert!(is_accepted(&listener, b"query", Some));
            assert!(is_accepted(&listener, b"query", end_input));
            assert!(is_accepted(&listener, b"", |_| None));
            // The kernel reports user ID 0 for a closed socket.
            assert!(!is_accepted(&listener, b"query", |_| None));
            let listener = listener.admitting_closed_peers();
            assert!(is_accepted(&listener, b"call", |_| None));
        }
    }
}
