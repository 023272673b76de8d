//! Removes TLS from a connection, so that the simulator and the proxy see only plain bytes.
//!
//! A client of PostgreSQL asks for TLS with an `SSLRequest`, or begins with the handshake (PostgreSQL
//! manual, "SSL Session Encryption"). A server of MySQL offers it in its greeting, and the client
//! accepts with an `SSLRequest` ("Connection Phase" in MySQL's documentation of the protocol).

#[cfg(feature = "tls")]
mod tls;

use std::fmt::Debug;

use crate::WireProtocol;

/// The server's side of the encryption of one connection. It performs no I/O.
pub trait Transport: Debug + Send {
    /// Processes bytes from the client, and appends their content to `plain`. Returns whether the
    /// client has ended the stream or violated the protocol.
    fn receive(&mut self, bytes: &[u8], plain: &mut Vec<u8>) -> bool;

    /// Queues content for the client.
    fn send(&mut self, plain: &[u8]);

    /// Queues the announcement of the end of the stream, if the transport has one.
    fn close(&mut self) {}

    /// Returns and clears the bytes to send to the client. Any other method can add to them.
    fn take_output(&mut self) -> Vec<u8>;
}

/// A transport without encryption.
#[derive(Debug, Default)]
pub(crate) struct Plain(Vec<u8>);

impl Transport for Plain {
    fn receive(&mut self, bytes: &[u8], plain: &mut Vec<u8>) -> bool {
        plain.extend_from_slice(bytes);
        false
    }

    fn send(&mut self, plain: &[u8]) {
        self.0.extend_from_slice(plain);
    }

    fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }
}

impl WireProtocol {
    /// Returns the transport for a new connection. With the Cargo feature `tls`, it accepts a
    /// request for TLS. Otherwise the request is passed on, for the server to decline.
    pub fn transport(self) -> Box<dyn Transport> {
        #[cfg(feature = "tls")]
        return Box::new(tls::OptionalTls::new(self));
        #[cfg(not(feature = "tls"))]
        Box::<Plain>::default()
    }
}
