//! One accepted connection: its socket, its protocol state and its session.

use std::io::{ErrorKind, Read, Write};

use bytes::{Buf, BytesMut};
use rowlock_engine::protocol::ClientRequest;
use rowlock_model::TransactionStatus;
use rowlock_model::schedule::SessionId;
use rowlock_program::Transport;
use rustix::event::{PollFd, PollFlags};

use super::socket::Stream;
use crate::ClientConnection;

/// How many bytes are read ahead while a request is blocked. Reading is how a disconnect is
/// detected, but it must not exhaust the memory.
const MAX_READ_AHEAD_BYTES: usize = 16 << 20;

/// The amount of unsent output above which a client's further requests wait, in bytes.
const MAX_UNSENT_BYTES: usize = 64 << 20;

pub(super) struct Client {
    stream: Box<dyn Stream>,
    transport: Box<dyn Transport>,
    pub(super) connection: Box<dyn ClientConnection>,
    /// The client's session on the simulated server, or `None` once that has ended. The socket
    /// stays open until the remaining output is sent.
    pub(super) session: Option<SessionId>,
    /// The process ID and the secret that a cancel request must name.
    pub(super) key: (i32, i32),
    /// The request that the server is executing.
    pub(super) request: Option<ClientRequest>,
    /// The client's first request, while the client is being moved to the engine of the database
    /// that it has named. The request is submitted there.
    pub(super) held_request: Option<ClientRequest>,
    pub(super) has_made_request: bool,
    /// The transaction status after the last request.
    pub(super) status: TransactionStatus,
    /// Whether the client has closed its side of the socket.
    pub(super) has_hung_up: bool,
    read_ahead_bytes: usize,
    unsent: BytesMut,
}

impl Client {
    pub(super) fn new(
        stream: Box<dyn Stream>,
        transport: Box<dyn Transport>,
        connection: Box<dyn ClientConnection>,
        session: Option<SessionId>,
        key: (i32, i32),
    ) -> Client {
        Client {
            stream,
            transport,
            connection,
            session,
            key,
            request: None,
            held_request: None,
            has_made_request: false,
            status: TransactionStatus::Idle,
            has_hung_up: false,
            read_ahead_bytes: 0,
            unsent: BytesMut::new(),
        }
    }

    pub(super) fn is_congested(&self) -> bool {
        self.unsent.len() > MAX_UNSENT_BYTES
    }

    fn is_waiting(&self) -> bool {
        self.request.is_some() || self.is_congested()
    }

    fn wants_input(&self) -> bool {
        let has_room = !self.is_waiting() || self.read_ahead_bytes < MAX_READ_AHEAD_BYTES;
        self.session.is_some() && !self.has_hung_up && has_room
    }

    /// Returns what to wait for on the socket.
    pub(super) fn interest(&self) -> Option<PollFd<'_>> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::IN, self.wants_input());
        flags.set(PollFlags::OUT, !self.unsent.is_empty());
        (!flags.is_empty()).then(|| PollFd::from_borrowed_fd(self.stream.as_fd(), flags))
    }

    /// Passes available input to the connection.
    pub(super) fn read(&mut self, buffer: &mut [u8]) {
        if !self.wants_input() {
            return;
        }
        match self.stream.read(buffer) {
            Err(error) if is_transient(error.kind()) => {}
            Ok(0) | Err(_) => self.has_hung_up = true,
            Ok(count) => {
                let mut plain = Vec::new();
                self.has_hung_up = self.transport.receive(&buffer[..count], &mut plain);
                self.connection.receive(&plain);
                self.read_ahead_bytes = if self.is_waiting() {
                    self.read_ahead_bytes + count
                } else {
                    0
                };
            }
        }
    }

    /// Sends as much output as the socket accepts.
    pub(super) fn write(&mut self) {
        self.transport.send(&self.connection.take_output());
        if self.session.is_none() {
            self.transport.close();
        }
        self.unsent.extend_from_slice(&self.transport.take_output());
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Err(error) if is_transient(error.kind()) => return,
                // The next read reports the disconnect, after any input that preceded it.
                Ok(0) | Err(_) => self.unsent.clear(),
                Ok(count) => self.unsent.advance(count),
            }
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.session.is_none() && self.unsent.is_empty()
    }
}

fn is_transient(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::Interrupted)
}
