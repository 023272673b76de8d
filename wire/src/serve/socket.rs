//! Non-blocking sockets that are reachable only by this user on this machine.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use rowlock_program::{Address, Endpoint, PrivateListener, WireProtocol, bind_private_socket};

/// A connected TCP or Unix socket.
pub(super) trait Stream: Read + Write + AsFd {}

impl<T: Read + Write + AsFd> Stream for T {}

/// A socket on which a [`Server`](super::Server) accepts connections.
#[derive(Debug)]
pub struct Listener(Socket, Endpoint);

#[derive(Debug)]
enum Socket {
    Tcp(PrivateListener),
    /// The listener and the directory of its file.
    Unix(UnixListener, PathBuf),
}

fn socket_file(directory: &Path, protocol: WireProtocol) -> PathBuf {
    directory.join(match protocol {
        WireProtocol::Postgres => format!(".s.PGSQL.{}", protocol.default_port()),
        WireProtocol::MySql => "mysql.sock".to_owned(),
    })
}

fn percent_encode(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes().iter();
    let encoded = bytes.map(|byte| match byte {
        b'-' | b'.' | b'_' => char::from(*byte).to_string(),
        _ if byte.is_ascii_alphanumeric() => char::from(*byte).to_string(),
        _ => format!("%{byte:02X}"),
    });
    encoded.collect()
}

/// Returns the URL of the Unix socket in `directory`, if the user's `DATABASE_URL` names a driver. Such
/// a URL is for SQLAlchemy, which takes the path from a parameter.
fn url_with_own_driver(directory: &Path, protocol: WireProtocol) -> Option<String> {
    let scheme = protocol.scheme_with_own_driver()?;
    Some(match protocol {
        WireProtocol::Postgres => {
            let host = percent_encode(directory);
            format!("{scheme}://postgres@/postgres?host={host}")
        }
        WireProtocol::MySql => {
            let file = percent_encode(&socket_file(directory, protocol));
            format!("{scheme}://root@localhost/test?unix_socket={file}")
        }
    })
}

impl Listener {
    /// Listens on a TCP port of 127.0.0.1. Port 0 selects a free port.
    ///
    /// # Errors
    /// Fails if the port is not available.
    pub fn tcp(protocol: WireProtocol, port: u16) -> io::Result<Listener> {
        let listener = PrivateListener::bind(port)?;
        listener.set_nonblocking()?;
        let port = listener.address().port();
        Ok(Listener(Socket::Tcp(listener), Endpoint { protocol, port }))
    }

    /// Listens on a Unix socket in `directory`, with the file name that clients expect. The file
    /// is removed when the listener is dropped.
    ///
    /// # Errors
    /// Fails if the file cannot be created, or if another server listens on it.
    pub fn unix(protocol: WireProtocol, directory: &Path) -> io::Result<Listener> {
        let directory = directory.canonicalize()?;
        let file = socket_file(&directory, protocol);
        // A server that was killed leaves its socket behind.
        if file
            .symlink_metadata()
            .is_ok_and(|found| found.file_type().is_socket())
            && UnixStream::connect(&file).is_err_and(|e| e.kind() == ErrorKind::ConnectionRefused)
        {
            std::fs::remove_file(&file)?;
        }
        let listener = bind_private_socket(&file)?;
        listener.set_nonblocking(true)?;
        let port = protocol.default_port();
        Ok(Listener(
            Socket::Unix(listener, directory),
            Endpoint { protocol, port },
        ))
    }

    /// Returns the URL with which a client connects.
    pub fn url(&self) -> String {
        let url = self.1.url();
        let host = Ipv4Addr::LOCALHOST.to_string();
        match (&self.0, self.1.protocol) {
            (Socket::Tcp(_), _) => url,
            (Socket::Unix(_, directory), WireProtocol::Postgres) => {
                url.replace(&host, &percent_encode(directory))
            }
            (Socket::Unix(_, directory), protocol) => {
                let file = percent_encode(&socket_file(directory, protocol));
                format!("{}?socket={file}", url.replace(&host, "localhost"))
            }
        }
    }

    /// Returns the port number. For a Unix socket, it is the protocol's default.
    pub fn port(&self) -> u16 {
        self.1.port
    }

    pub(super) fn endpoint(&self) -> Endpoint {
        self.1
    }

    pub(super) fn address(&self) -> Address {
        match &self.0 {
            Socket::Tcp(_) => self.1.address(),
            Socket::Unix(_, directory) => Address::Path(socket_file(directory, self.1.protocol)),
        }
    }

    /// Sets the environment variables that direct the drivers of `command` to this socket, as
    /// [`Endpoint::configure`] does.
    pub fn configure(&self, command: &mut Command) {
        self.1.configure(command);
        if let Socket::Unix(_, directory) = &self.0 {
            let url = url_with_own_driver(directory, self.1.protocol);
            command.env("DATABASE_URL", url.unwrap_or_else(|| self.url()));
            match self.1.protocol {
                WireProtocol::Postgres => command.env("PGHOST", directory),
                // The client library takes the host `localhost` to mean the socket.
                protocol => command
                    .env("MYSQL_HOST", "localhost")
                    .env("MYSQL_UNIX_PORT", socket_file(directory, protocol))
                    .env_remove("MYSQL_PORT")
                    .env_remove("MYSQL_TCP_PORT"),
            };
            // The JDBC driver cannot use a Unix socket.
            command.env_remove("JDBC_DATABASE_URL");
        }
    }

    pub(super) fn accept(&self) -> io::Result<Box<dyn Stream>> {
        match &self.0 {
            Socket::Tcp(listener) => {
                let (stream, _) = listener.accept()?;
                stream.set_nonblocking(true)?;
                stream.set_nodelay(true)?;
                Ok(Box::new(stream))
            }
            Socket::Unix(listener, _) => {
                let (stream, _) = listener.accept()?;
                stream.set_nonblocking(true)?;
                Ok(Box::new(stream))
            }
        }
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.0 {
            Socket::Tcp(listener) => listener.as_fd(),
            Socket::Unix(listener, _) => listener.as_fd(),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Socket::Unix(_, directory) = &self.0 {
            let _ = std::fs::remove_file(socket_file(directory, self.1.protocol));
        }
    }
}
