//! The listening socket of an instance and its connections. Nothing here blocks.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use socket2::SockRef;

use crate::peer::{Diagnostics, socket_inode};
use crate::ready::Ready;
use crate::transport::{Plain, Transport};
use crate::{Activity, ConnectionId, Endpoint, PrivateListener, WireProtocol};

/// The most that one call reads from a stream, so that an endless writer cannot block the caller.
const READ_LIMIT_BYTES: usize = 1 << 20;

/// Whether data is pending on a program's connections. The variants are ordered so that `max` gives
/// the state of several connections together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Backlog {
    Empty,
    /// Bytes have reached the program, which has not read them. It may never do so: a notification
    /// can arrive on an unused connection of a pool.
    Unread,
    /// Bytes have not reached the other side yet.
    InTransit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    /// Closed by the caller, with output left to write.
    Flushing,
    /// The end of the stream was sent. The socket stays open until the program closes it, because
    /// otherwise the program would see either the end or a reset, depending on timing.
    ShutDown,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    /// The ports of the program's end and of ours.
    ports: (u16, u16),
    state: State,
    transport: Box<dyn Transport>,
    unwritten: VecDeque<u8>,
    written: u64,
}

impl Connection {
    fn new(
        stream: TcpStream,
        ports: (u16, u16),
        transport: Box<dyn Transport>,
    ) -> io::Result<Connection> {
        stream.set_nonblocking(true)?;
        // On macOS this fails if the program has already reset the connection.
        let _ = stream.set_nodelay(true);
        Ok(Connection {
            stream,
            ports,
            state: State::Open,
            transport,
            unwritten: VecDeque::new(),
            written: 0,
        })
    }

    /// Writes as much as possible, and returns whether that was anything.
    fn flush(&mut self) -> bool {
        let before = self.written;
        self.unwritten.extend(self.transport.take_output());
        while !self.unwritten.is_empty() {
            match self.stream.write(self.unwritten.as_slices().0) {
                Ok(count) => {
                    self.unwritten.drain(..count);
                    self.written += count as u64;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                // The program closed the connection, which the next read reports.
                Err(_) => self.unwritten.clear(),
            }
        }
        if self.state == State::Flushing && self.unwritten.is_empty() {
            let _ = self.stream.shutdown(Shutdown::Write);
            self.state = State::ShutDown;
        }
        self.written != before
    }

    /// Sends any delayed acknowledgment. Until it arrives, the program's bytes count as in
    /// transit, and Nagle's algorithm holds back its next small write.
    fn acknowledge(&self) {
        #[cfg(target_os = "linux")]
        let _ = SockRef::from(&self.stream).set_tcp_quickack(true);
    }

    fn backlog(&self, diagnostics: Option<&Diagnostics>) -> Backlog {
        if !self.unwritten.is_empty() {
            return Backlog::InTransit;
        }
        // Without diagnostics, rely on loopback delivering bytes before the write returns. Linux
        // does so unless it is flooded with packets.
        let Some(peer) = diagnostics.and_then(|d| d.peer(self.ports.0, self.ports.1)) else {
            return Backlog::Empty;
        };
        let is_delivered = peer.received >= self.written
            && peer.has_received_end == (self.state == State::ShutDown);
        if peer.is_closing || peer.unacknowledged > 0 || !is_delivered {
            Backlog::InTransit
        } else if peer.unread > 0 {
            Backlog::Unread
        } else {
            Backlog::Empty
        }
    }
}

#[derive(Debug)]
pub(crate) struct Sockets {
    listener: Arc<PrivateListener>,
    endpoint: Endpoint,
    diagnostics: Option<Diagnostics>,
    connections: BTreeMap<ConnectionId, Connection>,
    /// The latest connection to the database from each port of the program, even if it is closed.
    by_port: BTreeMap<u16, ConnectionId>,
    accepted: u32,
    outgoing: u32,
    relayed: u32,
}

impl Sockets {
    pub(crate) fn listen(protocol: WireProtocol) -> io::Result<Sockets> {
        let listener = PrivateListener::bind(0)?;
        listener.set_nonblocking()?;
        Ok(Sockets::new(Arc::new(listener), protocol))
    }

    /// Returns sockets without connections that accept new ones at the same port as these.
    pub(crate) fn with_same_listener(&self) -> Sockets {
        Sockets::new(Arc::clone(&self.listener), self.endpoint.protocol)
    }

    /// Closes the connections that have not been accepted yet.
    pub(crate) fn discard_pending(&self) {
        while self.listener.accept().is_ok() {}
    }

    fn new(listener: Arc<PrivateListener>, protocol: WireProtocol) -> Sockets {
        let port = listener.address().port();
        Sockets {
            listener,
            endpoint: Endpoint { protocol, port },
            diagnostics: Diagnostics::open().ok(),
            connections: BTreeMap::new(),
            by_port: BTreeMap::new(),
            accepted: 0,
            outgoing: 0,
            relayed: 0,
        }
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        self.endpoint
    }

    /// Returns the port of the program's end of a connection.
    pub(crate) fn client_port(&self, id: ConnectionId) -> Option<u16> {
        Some(self.connections.get(&id)?.ports.0)
    }

    /// Returns the inode number of the program's end of a connection, unless the program has closed it.
    pub(crate) fn client_inode(&self, id: ConnectionId) -> Option<u64> {
        let (client, server) = self.connections.get(&id)?.ports;
        socket_inode(client, server)
    }

    /// Returns whether the program has ever connected to its endpoint.
    pub(crate) fn has_accepted(&self) -> bool {
        self.accepted > 0
    }

    pub(crate) fn has_connections(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Adds a connection to a port on which the program listens.
    pub(crate) fn add_outgoing(&mut self, stream: TcpStream) -> io::Result<ConnectionId> {
        let ports = (stream.peer_addr()?.port(), stream.local_addr()?.port());
        let id = ConnectionId(ConnectionId::FIRST_OUTGOING + self.outgoing);
        self.outgoing += 1;
        let connection = Connection::new(stream, ports, Box::<Plain>::default())?;
        self.connections.insert(id, connection);
        Ok(id)
    }

    /// Adds a connection of the program, from `port`, that was meant for a service.
    pub(crate) fn add_relayed(&mut self, stream: TcpStream, port: u16) -> io::Result<ConnectionId> {
        let ports = (port, stream.local_addr()?.port());
        let id = ConnectionId(ConnectionId::FIRST_RELAYED + self.relayed);
        self.relayed += 1;
        let connection = Connection::new(stream, ports, Box::<Plain>::default())?;
        self.connections.insert(id, connection);
        Ok(id)
    }

    /// Stops serving a connection, and returns its socket unless it has ended.
    pub(crate) fn release(&mut self, id: ConnectionId) -> Option<TcpStream> {
        Some(self.connections.remove(&id)?.stream)
    }

    pub(crate) fn send(&mut self, id: ConnectionId, bytes: &[u8]) {
        if let Some(connection) = self.open_connection(id) {
            connection.transport.send(bytes);
            connection.flush();
        }
    }

    pub(crate) fn close(&mut self, id: ConnectionId) {
        if let Some(connection) = self.open_connection(id) {
            connection.transport.close();
            connection.state = State::Flushing;
            connection.flush();
        }
    }

    fn open_connection(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(&id)?;
        (connection.state == State::Open).then_some(connection)
    }

    /// Drops all connections, as if the program had closed them.
    pub(crate) fn disconnect(&mut self, activities: &mut Vec<Activity>) {
        for (id, connection) in std::mem::take(&mut self.connections) {
            if connection.state == State::Open {
                activities.push(Activity::Closed(id));
            }
        }
    }

    /// Accepts, writes and reads what it can. Returns whether there was any traffic.
    pub(crate) fn transfer(&mut self, activities: &mut Vec<Activity>) -> io::Result<bool> {
        self.transfer_ready(&Ready::among(self.interests()), activities)
    }

    /// Like [`transfer`](Self::transfer), for a caller that has polled the [`interests`](Self::interests).
    pub(crate) fn transfer_ready(
        &mut self,
        ready: &Ready,
        activities: &mut Vec<Activity>,
    ) -> io::Result<bool> {
        let mut has_traffic = ready.contains(&self.listener) && self.accept(activities)?;
        // A new connection has not been polled.
        let ready = if has_traffic { &Ready::Unknown } else { ready };
        self.connections.retain(|&id, connection| {
            if !ready.contains(&connection.stream) {
                return true;
            }
            has_traffic |= connection.flush();
            let mut bytes = Vec::new();
            let mut has_ended = read_available(&connection.stream, &mut bytes);
            has_traffic |= has_ended || !bytes.is_empty();
            let is_reported = connection.state == State::Open;
            if !bytes.is_empty() {
                connection.acknowledge();
                if is_reported {
                    let mut plain = Vec::new();
                    has_ended |= connection.transport.receive(&bytes, &mut plain);
                    connection.flush();
                    activities.extend((!plain.is_empty()).then_some(Activity::Data(id, plain)));
                }
            }
            if has_ended && is_reported {
                activities.push(Activity::Closed(id));
            }
            !has_ended
        });
        Ok(has_traffic)
    }

    fn accept(&mut self, activities: &mut Vec<Activity>) -> io::Result<bool> {
        let before = self.accepted;
        loop {
            let (stream, address) = match self.listener.accept() {
                Ok(accepted) => accepted,
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock => return Ok(self.accepted != before),
                    _ => return Err(error),
                },
            };
            let transport = self.endpoint.protocol.transport();
            let ports = (address.port(), self.endpoint.port);
            let connection = Connection::new(stream, ports, transport)?;
            let id = ConnectionId(self.accepted);
            self.accepted += 1;
            self.connections.insert(id, connection);
            self.by_port.insert(address.port(), id);
            activities.push(Activity::Connected(id));
        }
    }

    /// Returns each local port of the program with the latest connection that it has opened to the database from there.
    pub(crate) fn by_port(&self) -> impl Iterator<Item = (u16, ConnectionId)> {
        self.by_port.iter().map(|(port, id)| (*port, *id))
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let backlog = |c: &Connection| c.backlog(self.diagnostics.as_ref());
        let backlogs = self.connections.values().map(backlog);
        backlogs.max().unwrap_or(Backlog::Empty)
    }

    /// Returns the events after which `transfer` has work to do.
    pub(crate) fn interests(&self) -> Vec<PollFd<'_>> {
        // This leaves room for the pipes of the program.
        let mut interests = Vec::with_capacity(self.connections.len() + 8);
        interests.push(PollFd::new(&self.listener, PollFlags::IN));
        for connection in self.connections.values() {
            let mut flags = PollFlags::IN;
            flags.set(PollFlags::OUT, !connection.unwritten.is_empty());
            interests.push(PollFd::new(&connection.stream, flags));
        }
        interests
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        // A reset leaves no socket in TIME_WAIT, so thousands of runs do not use up the ports.
        for connection in self.connections.values() {
            let _ = SockRef::from(&connection.stream).set_linger(Some(Duration::ZERO));
        }
    }
}

/// Appends what a nonblocking stream holds to `bytes`. Returns whether the stream has ended.
pub(crate) fn read_available(mut stream: impl Read, bytes: &mut Vec<u8>) -> bool {
    // `read_to_end` would begin with several reads of a few bytes.
    let mut buffer = [0; 8 << 10];
    let limit = bytes.len() + READ_LIMIT_BYTES;
    while bytes.len() < limit {
        match stream.read(&mut buffer) {
            Ok(0) => return true,
            Ok(count) => bytes.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
    false
}
