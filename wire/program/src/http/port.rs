//! Reserves a loopback port on which a server will listen.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

/// The ports from which one is chosen for an HTTP server under test. They lie below the ephemeral
/// ports of Linux and macOS, so the kernel does not hand one to another socket while the server
/// starts.
const PORTS: Range<u16> = 20_000..32_768;

/// The timeout for connecting to an HTTP server under test. It is reached only if the server's
/// backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A TCP port that was free, and that no other Rowlock process chooses until this is dropped.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) number: u16,
    /// A socket on the UDP port with the same number, which acts as a lock. Other Rowlock processes
    /// cannot bind it, and so skip this number, while the server can still bind the TCP port.
    _lock: UdpSocket,
}

impl Port {
    pub(super) fn reserve() -> io::Result<Port> {
        // Continue after the last port that was tried, because a recently used port is likely to
        // have connections in TIME_WAIT.
        static TRIED: AtomicUsize = AtomicUsize::new(0);
        let first = std::process::id() as usize % PORTS.len() * 101;
        let mut result = Err(io::ErrorKind::AddrInUse.into());
        for _ in PORTS {
            let offset = (first + TRIED.fetch_add(1, Ordering::Relaxed)) % PORTS.len();
            result = Port::lock(PORTS.start + offset as u16);
            if !matches!(&result, Err(error) if error.kind() == io::ErrorKind::AddrInUse) {
                break;
            }
        }
        result
    }

    fn lock(number: u16) -> io::Result<Port> {
        let lock = UdpSocket::bind(address(number))?;
        // Test the TCP port without `SO_REUSEADDR`, which `TcpListener` would set. The server might
        // not set that option, and must still be able to bind the port.
        Socket::new(Domain::IPV4, Type::STREAM, None)?.bind(&address(number).into())?;
        Ok(Port {
            number,
            _lock: lock,
        })
    }

    pub(super) fn connect(&self) -> io::Result<TcpStream> {
        connect(self.number)
    }
}

pub(super) fn connect(port: u16) -> io::Result<TcpStream> {
    TcpStream::connect_timeout(&address(port), CONNECT_TIMEOUT)
}

fn address(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
